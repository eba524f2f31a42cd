//! Turns observations into findings, ordered by urgency, and an overall level.

use std::cmp::Reverse;

use serde::Serialize;

use super::cause::action;
use super::{Down, Lasting, Observed, Seen, Unseen};
use crate::advise::thresholds::{Level, Scope, Signal, THRESHOLDS, Threshold, of};

/// The result of a check.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Verdict {
    /// `None` if all observed values are fine, but an essential one is missing.
    pub level: Option<Level>,
    /// The findings, most urgent first.
    pub findings: Vec<Finding>,
    pub headroom: Vec<Headroom>,
    pub unknown: Vec<Unknown>,
}

/// A problem that needs action.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Finding {
    pub threshold: &'static str,
    pub of: String,
    pub level: Level,
    pub value: f64,
    pub limit: f64,
    /// The value has lasted for the threshold's duration, which may be zero.
    pub sustained: bool,
    pub what: String,
    pub action: String,
    /// The value's source, if that is not the node's current metrics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// A threshold that is not exceeded, with the margin of its worst node.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Headroom {
    pub threshold: &'static str,
    pub of: String,
    pub value: f64,
    pub limit: f64,
    pub shown: String,
    pub shown_limit: String,
    /// The value's source, if that is not the node's current metrics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// A value that could not be read.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Unknown {
    pub threshold: &'static str,
    pub of: String,
    pub why: String,
    pub essential: bool,
}

/// Compares all values with their thresholds.
pub fn judge(observed: &Observed) -> Verdict {
    let mut verdict = Verdict::default();
    verdict.findings.extend(observed.down.iter().map(|down| lost(down, observed.down.len())));
    verdict.unknown.extend(observed.silent.iter().map(silent));
    // If no node responds, report only that, without a line for each threshold.
    let thresholds: &[Threshold] =
        if observed.values.is_empty() && !verdict.unknown.is_empty() { &[] } else { THRESHOLDS };
    for threshold in thresholds {
        judge_one(threshold, observed, &mut verdict);
    }
    verdict.findings.sort_by_key(|finding| Reverse(finding.level));
    let worst = verdict.findings.first().map(|finding| finding.level);
    let blind = verdict.unknown.iter().any(|unknown| unknown.essential);
    verdict.level = worst.or(if blind { None } else { Some(Level::Fine) });
    verdict
}

fn judge_one(threshold: &Threshold, observed: &Observed, verdict: &mut Verdict) {
    let values: Vec<&Seen> = observed.values.iter().filter(|seen| seen.signal == threshold.signal).collect();
    if values.is_empty() && threshold.optional {
        return;
    }
    let mut fine: Option<(&Seen, f64)> = None;
    for seen in &values {
        match &seen.value {
            Ok(value) if threshold.level(*value) == Level::Fine => {
                if fine.is_none_or(|(_, other)| threshold.is_worse(*value, other)) {
                    fine = Some((seen, *value));
                }
            }
            // Nodes that are down already have their own findings.
            Ok(_) if threshold.signal == Signal::NodeDown => {}
            Ok(value) => verdict.findings.push(finding(threshold, seen, *value, observed)),
            // Skip an idle node, since other nodes may have traffic.
            Err(Unseen::NoTraffic) => {}
            Err(why) => verdict.unknown.push(unknown(threshold, &seen.of, &why.to_string())),
        }
    }
    if let Some((seen, value)) = fine {
        verdict.headroom.push(headroom(threshold, seen, value));
    }
    let of = if threshold.scope == Scope::Cluster { "cluster" } else { "every node" };
    if values.is_empty() {
        verdict.unknown.push(unknown(threshold, of, "it was not sampled"));
    } else if values.iter().all(|seen| seen.value == Err(Unseen::NoTraffic)) {
        let of = if let [only] = values.as_slice() { &only.of } else { of };
        let idle = unknown(threshold, of, &Unseen::NoTraffic.to_string());
        verdict.unknown.push(Unknown { essential: false, ..idle });
    }
}

fn unknown(threshold: &Threshold, of: &str, why: &str) -> Unknown {
    Unknown {
        threshold: threshold.id,
        of: of.to_owned(),
        why: why.to_owned(),
        essential: threshold.essential,
    }
}

fn headroom(threshold: &Threshold, seen: &Seen, value: f64) -> Headroom {
    let limit = threshold.first_limit();
    Headroom {
        threshold: threshold.id,
        of: seen.of.clone(),
        value,
        limit,
        shown: threshold.show(value),
        shown_limit: threshold.show(limit),
        by: seen.by.clone(),
    }
}

fn finding(threshold: &Threshold, seen: &Seen, value: f64, observed: &Observed) -> Finding {
    let sustained = seen.lasting == Lasting::Sustained || threshold.minutes == 0;
    let level = match threshold.level(value) {
        // The threshold needs a lasting value, and this one was only momentary.
        Level::Now if !sustained && threshold.soon.is_some() => Level::Soon,
        level => level,
    };
    let limit = match threshold.level(value) {
        Level::Now => threshold.now.unwrap_or_default(),
        _ => threshold.soon.unwrap_or_default(),
    };
    let beyond = threshold.worse.beyond();
    Finding {
        threshold: threshold.id,
        of: seen.of.clone(),
        level,
        value,
        limit,
        sustained,
        what: format!("{}, {beyond} {}", threshold.stating(value), threshold.show(limit)),
        action: action(threshold.signal, &seen.of, observed),
        by: seen.by.clone(),
    }
}

/// The finding for one of `all_down` lost members, with the steps to bring it back.
fn lost(down: &Down, all_down: usize) -> Finding {
    let since = down.seconds.map_or(String::new(), |seconds| format!(" for {seconds} s"));
    let named = down.name.as_ref().map_or(String::new(), |name| format!(" ({name})"));
    let members = down.members;
    let left = down.members.saturating_sub(all_down);
    let others = match (members, all_down) {
        (0 | 1, _) => String::new(),
        (_, 1) => format!("; the cluster's other {left} may lose no further one meanwhile"),
        _ => format!("; with {left} of {members} nodes left, groups without a majority take no writes"),
    };
    let service = down.name.as_deref().unwrap_or("NAME");
    Finding {
        threshold: of(Signal::NodeDown).id,
        of: down.name.clone().unwrap_or_else(|| down.address.clone()),
        level: Level::Now,
        value: 1.0,
        limit: 0.0,
        sustained: true,
        what: format!("{}{named} has not responded{since}: {}{others}", down.address, down.why),
        action: format!(
            "Start it again: `systemctl start fastpaca` on its machine, or `docker compose up -d {service}`. If its disk is lost: `fastpaca cluster status`, and docs/cluster.md on how to replace it"
        ),
        by: None,
    }
}

/// The entry for a node that did not respond to the check. No other node reports it as down, so the fault may
/// be on the path to it.
fn silent(node: &Down) -> Unknown {
    let action = "If the address is right and clients do not reach it either, start it now: \
                  `systemctl start fastpaca`, or `docker compose up -d`";
    unknown(of(Signal::NodeDown), &node.address, &format!("{}. {action}", node.why))
}

#[cfg(test)]
mod tests {
    use super::super::{Machine, report};
    use super::*;

    fn reading(signal: Signal, value: f64, lasting: Lasting) -> Seen {
        Seen { lasting, ..Seen::new(signal, "n1", Ok(value)) }
    }

    /// A value that is far from every limit.
    fn fine(row: &Threshold) -> f64 {
        if row.is_worse(0.0, 1.0) { row.first_limit() * 2.0 } else { row.first_limit().min(0.5) }
    }

    fn all_fine() -> Observed {
        let values = THRESHOLDS.iter().map(|row| reading(row.signal, fine(row), Lasting::Sustained));
        Observed { values: values.collect(), ..Observed::default() }
    }

    fn set(observed: &mut Observed, seen: Seen) {
        observed.values.retain(|other| other.signal != seen.signal);
        observed.values.push(seen);
    }

    fn with(signal: Signal, value: f64, lasting: Lasting) -> Verdict {
        let mut observed = all_fine();
        set(&mut observed, reading(signal, value, lasting));
        judge(&observed)
    }

    #[test]
    fn fine_is_fine_with_headroom_in_every_dimension() {
        let verdict = judge(&all_fine());
        assert_eq!(verdict.level, Some(Level::Fine), "{verdict:?}");
        assert_eq!((verdict.headroom.len(), verdict.findings.len()), (THRESHOLDS.len(), 0));
        assert!(report(&verdict).text(false).starts_with("No scaling needed\n"));
    }

    #[test]
    fn every_threshold_has_its_say() {
        for row in THRESHOLDS.iter().filter(|row| row.signal != Signal::NodeDown) {
            for (limit, level) in [(row.soon, Level::Soon), (row.now, Level::Now)] {
                let Some(limit) = limit else { continue };
                let step = if row.is_worse(0.0, 1.0) { -1e-6 } else { 1e-6 };
                let verdict = with(row.signal, limit + limit.max(1.0) * step, Lasting::Sustained);
                assert_eq!(verdict.level, Some(level), "{}", row.id);
                assert_eq!(verdict.findings[0].threshold, row.id);
            }
        }
    }

    #[test]
    fn a_moment_is_no_reason_for_haste_but_a_full_disk_is() {
        assert_eq!(with(Signal::Cpu, 0.99, Lasting::Momentary).level, Some(Level::Soon));
        assert_eq!(with(Signal::Cpu, 0.99, Lasting::Sustained).level, Some(Level::Now));
        let disk = with(Signal::DiskUsed, 0.95, Lasting::Momentary);
        assert_eq!((disk.level, disk.findings[0].sustained), (Some(Level::Now), true));
        assert_eq!(with(Signal::GroupsWithoutLeader, 2.0, Lasting::Momentary).level, Some(Level::Now));
    }

    /// The action for this threshold.
    fn action_of(verdict: &Verdict, threshold: &str) -> String {
        let found = verdict.findings.iter().find(|finding| finding.threshold == threshold);
        found.unwrap_or_else(|| panic!("no {threshold} in {verdict:?}")).action.clone()
    }

    #[test]
    fn latency_names_its_cause() {
        let mut observed = all_fine();
        let sustained = |signal, value| reading(signal, value, Lasting::Sustained);
        set(&mut observed, sustained(Signal::AppendLatencyP95, 300.0));
        assert!(action_of(&judge(&observed), "append_latency").contains("look at the requests"));
        set(&mut observed, sustained(Signal::Cpu, 0.75));
        assert!(action_of(&judge(&observed), "append_latency").starts_with("because: CPU"));
        set(&mut observed, sustained(Signal::FsyncP99, 40.0));
        assert!(action_of(&judge(&observed), "append_latency").starts_with("because: journal fsync"));
    }

    #[test]
    fn a_machine_that_others_keep_busy_is_the_cause() {
        let mut observed = all_fine();
        for (signal, value) in [
            (Signal::AppendLatencyP95, 488.0),
            (Signal::FsyncP99, 60.0),
            (Signal::HostCpu, 0.99),
            (Signal::Cpu, 0.0968),
        ] {
            set(&mut observed, reading(signal, value, Lasting::Momentary));
        }
        let machine = Machine {
            of: "n1".into(),
            all_cpu: Some(0.99),
            own_cpu: Some(0.0968),
            stolen_cpu: Some(0.0),
            own_written_bytes_per_second: Some(2e6),
            all_written_bytes_per_second: Some(2.1e6),
            ..Machine::default()
        };
        observed.machines = vec![machine.clone()];
        let verdict = judge(&observed);
        assert_eq!(verdict.level, Some(Level::Soon));
        let latency = action_of(&verdict, "append_latency");
        assert!(latency.starts_with("because: CPU of all processes on the machine is 99 %: this node uses 9.68 %, other processes 89.3 %"), "{latency}");
        assert!(action_of(&verdict, "fsync").contains("See host_cpu first"));
        // Other processes' writes explain a slow disk.
        observed.machines = vec![Machine { all_written_bytes_per_second: Some(3e8), ..machine.clone() }];
        assert!(
            action_of(&judge(&observed), "fsync").starts_with("other processes write 298 MB/s to this disk")
        );
        observed.machines = vec![Machine { own_cpu: Some(0.01), stolen_cpu: Some(0.9), ..machine }];
        assert!(action_of(&judge(&observed), "host_cpu").contains("hypervisor withholds 90 %"));
    }

    #[test]
    fn a_disk_that_is_full_while_room_is_made_says_so() {
        let mut observed = all_fine();
        set(&mut observed, reading(Signal::DiskUsed, 0.91, Lasting::Momentary));
        let mut action = |is_reclaiming| {
            observed.machines = vec![Machine { of: "n1".into(), is_reclaiming, ..Machine::default() }];
            action_of(&judge(&observed), "disk")
        };
        assert!(action(true).starts_with("the node is making room"));
        assert!(action(false).starts_with("make the disk larger"));
    }

    #[test]
    fn a_lost_node_is_one_row_with_what_to_do() {
        let down = Down {
            name: Some("node-3".into()),
            address: "10.0.0.3:4000".into(),
            seconds: Some(12),
            why: "Connection refused".into(),
            members: 3,
        };
        let mut observed = Observed { down: vec![down.clone()], ..all_fine() };
        set(&mut observed, Seen::new(Signal::NodeDown, "cluster", Ok(1.0)));
        set(&mut observed, reading(Signal::Cpu, 0.75, Lasting::Momentary));
        let verdict = judge(&observed);
        assert_eq!((verdict.level, verdict.findings.len(), verdict.unknown.len()), (Some(Level::Now), 2, 0));
        let first = &verdict.findings[0];
        assert_eq!((first.threshold, first.of.as_str()), ("node_down", "node-3"));
        assert!(first.what.contains("10.0.0.3:4000") && first.action.contains("docker compose up -d node-3"));
        let two = judge(&Observed { down: vec![down.clone(); 2], ..all_fine() });
        assert!(two.findings[0].what.contains("with 1 of 3 nodes left"), "{two:?}");
        // No other node can confirm the outage, so the fault may be on the path.
        let unreached =
            Observed { silent: vec![Down { name: None, members: 1, ..down }], ..Observed::default() };
        let verdict = judge(&unreached);
        assert_eq!((verdict.level, verdict.unknown.len()), (None, 1));
        assert!(verdict.unknown[0].why.contains("start it now"), "{verdict:?}");
    }

    #[test]
    fn no_traffic_is_no_headroom() {
        let mut observed = all_fine();
        set(&mut observed, Seen::new(Signal::AppendLatencyP95, "n1", Err(Unseen::NoTraffic)));
        let verdict = judge(&observed);
        assert_eq!(verdict.level, Some(Level::Fine));
        assert_eq!(verdict.unknown[0].why, "no traffic: cannot tell");
        assert!(verdict.headroom.iter().all(|room| room.threshold != "append_latency"));
        // One node with traffic is enough to judge latency.
        observed.values.push(Seen::new(Signal::AppendLatencyP95, "n2", Ok(3.0)));
        assert!(judge(&observed).unknown.is_empty());
    }

    #[test]
    fn what_is_not_seen_is_not_fine() {
        let mut observed = all_fine();
        observed.values.retain(|seen| seen.signal != Signal::Memory);
        assert_eq!(judge(&observed).level, None);
        set(&mut observed, Seen::new(Signal::Memory, "n1", Err(Unseen::Missing("no such metric".into()))));
        let verdict = judge(&observed);
        assert_eq!(verdict.level, None);
        assert!(report(&verdict).text(false).contains("no such metric"));
        // A finding takes precedence over a missing value.
        set(&mut observed, reading(Signal::DiskFull, 1.0, Lasting::Momentary));
        assert_eq!(judge(&observed).level, Some(Level::Now));
    }
}
