//! Projects growth: the month in which each limit of the priced machine is crossed, and what to do then.
//! Users grow monthly, and their messages stay on disk until they expire.

use serde::Serialize;

use super::capacity::{CPU, DISK, MEMORY};
use super::disk::{DISK_SHARE_MAX, Disk, could_trim_more};
use super::factors::Factors;
use super::load::Load;
use super::memory::Memory;
use super::rule::Rule;
use super::scaling;
use super::settings::NodeLimits;
use super::tiers::{CPU_SHARE_MAX, Demand, MEMORY_SHARE_MAX, Tier};
use super::topology::{NODE_DISK_GB_MAX, NODES_MAX, is_worth_splitting};
use super::units::{bytes, percent};
use super::workload::Workload;

/// Length of the projection.
pub const MONTHS: u32 = 36;
/// Added nodes must suffice for this long, because adding the next ones takes a month or two.
const RESPITE_MONTHS: u32 = 3;
/// Days in a month.
const DAYS: u64 = 30;

/// A limit that is crossed.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Crossing {
    pub month: u32,
    pub users: u64,
    pub limit: &'static str,
    pub value: String,
    pub action: String,
    /// The rule that has the action's steps.
    pub steps: &'static str,
}

pub const TIMELINE: Rule = Rule {
    id: "growth.timeline",
    title: "when growth crosses a limit",
    words: Some(
        "users × (1 + growth_per_month)^month, and the load of that many; on the disk, which begins empty, 30 days of messages for every month, by the users at its \
              beginning, less what has expired, and what reclaiming and sealing leave of them; a limit is crossed in the first month at whose end CPU (one node lost) is above 70 %, memory or disk \
              above 80 % of the machine that is priced, reclaiming has no room left, or streams are above 80 % of their setting (75 % with sidebars)",
    ),
    inputs: "--growth-per-month, --expires-in, load.day, disk.reclaiming, disk.index, topology.cost, settings.streams",
    source: "the levels `soon` of the thresholds: in that month `advise check` begins to say so",
    departs: "it takes a month or two to order, move and try: begin in the month before.",
};

/// Every limit that growth crosses within [`MONTHS`], the earliest first.
pub fn timeline(
    workload: &Workload,
    factors: &Factors,
    nodes: u64,
    tier: &Tier,
    limits: &NodeLimits,
) -> Vec<Crossing> {
    let crossed = |month, nodes| crossed(month, workload, factors, nodes, tier, limits);
    let mut crossings: Vec<Crossing> = Vec::new();
    for month in 1..=MONTHS {
        for (limit, value) in crossed(month, nodes) {
            if !crossings.iter().any(|crossing| crossing.limit == limit) {
                let are_enough = |nodes: &u64| {
                    crossed(month + RESPITE_MONTHS, *nodes).iter().all(|(other, _)| *other != limit)
                };
                let later = after(workload, month + RESPITE_MONTHS);
                let (steps, action) =
                    action(limit, workload, tier, || more_nodes(limit, &later, factors, nodes, are_enough));
                let users = after(workload, month).users;
                crossings.push(Crossing { month, users, limit, value, action, steps });
            }
        }
    }
    crossings
}

/// The workload after this many months of growth.
fn after(workload: &Workload, months: u32) -> Workload {
    let growth = (1.0 + workload.growth_per_month).powi(months as i32);
    let users = (workload.users as f64 * growth).min(1e12) as u64;
    Workload { users, ..workload.clone() }
}

/// The disk of a node that was empty `months` ago: what was written since then, and has not expired.
fn disk_after(months: u32, workload: &Workload, factors: &Factors, nodes: u64) -> Disk {
    let mut days_left = workload.days_on_disk().unwrap_or(u64::MAX);
    let mut stored = Disk::default();
    for month in (0..months).rev() {
        let month = Workload { retention_days: days_left.min(DAYS), ..after(workload, month) };
        let disk = Disk::of(&month, &Load::of(&month), factors, nodes);
        stored.written_bytes += disk.written_bytes;
        stored.live_bytes += disk.live_bytes;
        stored.body_bytes += disk.body_bytes;
        // Only the newest month has recent messages, and no earlier month had more.
        stored.recent_bytes = stored.recent_bytes.max(disk.recent_bytes);
        stored.index_bytes += disk.index_bytes;
        days_left -= month.retention_days;
        if days_left == 0 {
            break;
        }
    }
    stored.fullest(factors, nodes, u64::from(months) * DAYS)
}

const STREAMS: &str = "streams";

/// The limits that are crossed after `months`, with the usage at that time.
fn crossed(
    months: u32,
    workload: &Workload,
    factors: &Factors,
    nodes: u64,
    tier: &Tier,
    limits: &NodeLimits,
) -> Vec<(&'static str, String)> {
    let disk = disk_after(months, workload, factors, nodes);
    let workload = &after(workload, months);
    let demand = Demand::of(workload, factors, nodes);
    let load = Load::of(workload);
    let memory = Memory::of(workload, &load, factors, nodes, &disk);
    let left = f64::max(nodes as f64 - workload.nodes_lost(nodes as f64), 1.0);
    let shares = [
        (CPU, demand.needs.cores_one_lost / tier.vcpu as f64, CPU_SHARE_MAX),
        (MEMORY, memory.total_bytes() / tier.memory_bytes(), MEMORY_SHARE_MAX),
        (STREAMS, load.open_streams / left / limits.streams as f64, workload.stream_share_max()),
    ];
    let mut crossed = Vec::new();
    if disk.to_have_bytes(DISK_SHARE_MAX) > tier.disk_bytes() {
        // Report the size during reclaiming if that does not fit on the disk, and otherwise the size at rest.
        let reclaiming = disk.total_bytes + disk.reclaim_bytes;
        let value = if reclaiming > tier.disk_bytes() {
            format!("{} of {}, reclaiming", bytes(reclaiming), bytes(tier.disk_bytes()))
        } else {
            format!("{} of {}", bytes(disk.total_bytes), bytes(tier.disk_bytes()))
        };
        crossed.push((DISK, value));
    }
    for (limit, share, most) in shares {
        if share > most {
            let of = if limit == STREAMS { "the setting" } else { "the node's" };
            crossed.push((limit, format!("{} of {of}", percent(share))));
        }
    }
    crossed
}

/// Advises the fewest nodes beyond `nodes` that are enough for [`RESPITE_MONTHS`]. `later` is the workload at
/// the end of that time.
fn more_nodes(
    limit: &str,
    later: &Workload,
    factors: &Factors,
    nodes: u64,
    are_enough: impl Fn(&u64) -> bool,
) -> String {
    let step = later.nodes_per_step();
    // Up to three nodes, each stores everything, so capacity grows only beyond that.
    let enough = (nodes.max(3) + step..NODES_MAX).step_by(step as usize).find(are_enough);
    if limit == CPU && later.has_listings() && is_worth_splitting(later, factors, enough.unwrap_or(NODES_MAX))
    {
        return "a second cluster, since more nodes hardly help with listings".to_owned();
    }
    match enough {
        Some(nodes) => format!("{nodes} nodes, enough for {RESPITE_MONTHS} more months"),
        None => format!("a second cluster, since one has at most {NODES_MAX} nodes"),
    }
}

/// Returns the rule that has the steps, and a short description of the action.
fn action(
    limit: &str,
    workload: &Workload,
    tier: &Tier,
    more: impl Fn() -> String,
) -> (&'static str, String) {
    let trimming = match workload.tail_keep {
        _ if !could_trim_more(workload) => "",
        None => ", or FASTPACA_TAIL_KEEP with an archive (--tail-keep)",
        Some(_) => ", or a smaller FASTPACA_TAIL_KEEP",
    };
    let expiry = if workload.expires_in_days.is_some() { "earlier expiry" } else { "expiry" };
    let less_data = format!(", or {expiry} (--expires-in){trimming}");
    match limit {
        STREAMS => (scaling::SETTING.id, "FASTPACA_STREAM_MAX_CONNECTIONS twice as high".to_owned()),
        DISK if tier.disk_gb * 2 > NODE_DISK_GB_MAX => (scaling::MORE_NODES.id, more() + &less_data),
        DISK => (scaling::DISK.id, format!("a disk twice as large{less_data}")),
        _ if tier.vcpu >= 16 => (scaling::MORE_NODES.id, more()),
        _ => (scaling::MACHINE.id, "a machine twice as large".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A message of 750 bytes takes 300 once it is sealed, and none of the index. 1,000 users who send one a
    /// minute for 10 hours send 13.5 GB in a month of 30 days, which take 5.4 GB. The last two days' 0.9 GB
    /// take twice their size instead, which adds 1.44 GB. The reserve is 384 MiB, 0.403 GB.
    fn disk_of_100_gb(change: impl FnOnce(&mut Workload)) -> Vec<Crossing> {
        let factors = Factors {
            frame_bytes: 250.0,
            block_bytes: 1_000.0,
            quiet_seconds: 1e9,
            index_bytes_per_conversation: 0.0,
            index_bytes_per_message: 0.0,
            live_bytes_per_conversation: 0.0,
            live_bytes_per_message: 0.0,
            unsealed_days: 2.0,
            sealed_bytes_per_byte: 0.4,
            ..Factors::built_in()
        };
        let mut workload = Workload {
            peak_share: 1.0,
            messages_per_user_minute: 1.0,
            peak_factor: 1.0,
            busy_hours_per_day: 10.0,
            message_bytes: 750,
            streams_share: 0.0,
            growth_per_month: 0.0,
            ..Workload::preset("1k-users").unwrap()
        };
        change(&mut workload);
        let tier = Tier { vcpu: 64, memory_gib: 1_024, disk_gb: 100, ..Tier::default() };
        let limits = NodeLimits::of(&workload, &Load::of(&workload), 1);
        timeline(&workload, &factors, 1, &tier, &limits)
    }

    #[track_caller]
    fn assert_only(crossings: &[Crossing], month: u32, users: u64, value: &str) {
        let seen: Vec<_> = crossings
            .iter()
            .map(|crossing| (crossing.limit, crossing.month, crossing.users, crossing.value.as_str()))
            .collect();
        assert_eq!(seen, [(DISK, month, users, value)]);
    }

    #[test]
    fn what_is_written_gathers_on_the_disk() {
        // 14 × 5.4 + 1.44 + 0.403 = 77.4 GB are not yet 80 %, but a month later 82.8 are.
        let value = "82.8 GB of 100 GB";
        assert_only(&disk_of_100_gb(|_| {}), 15, 1_000, value);
        // `retention_days` sizes the disk, but deletes nothing.
        assert_only(&disk_of_100_gb(|workload| workload.retention_days = 1), 15, 1_000, value);
        // With twice the users each month: (1 + 2 + 4 + 8) × 5.4 + 8 × 1.44 + 0.403 = 92.9 GB. A wipe needs
        // 8 × 0.9 GB and a segment more, which do not fit.
        let doubling = disk_of_100_gb(|workload| workload.growth_per_month = 1.0);
        assert_only(&doubling[..1], 4, 16_000, "100 GB of 100 GB, reclaiming");
    }

    #[test]
    fn expiry_bounds_the_disk() {
        assert!(disk_of_100_gb(|_| {})[0].action.contains("or expiry (--expires-in)"));
        // Messages stay a day longer, so these are 14 and 15 months.
        assert_eq!(disk_of_100_gb(|workload| workload.expires_in_days = Some(419)), []);
        let later = disk_of_100_gb(|workload| workload.expires_in_days = Some(449));
        assert_only(&later, 15, 1_000, "82.8 GB of 100 GB");
    }

    #[test]
    fn trimming_is_advised_where_it_gains_something() {
        let action = |messages_per_conversation, tail_keep| {
            let crossings = disk_of_100_gb(|workload| {
                workload.messages_per_conversation = messages_per_conversation;
                workload.tail_keep = tail_keep;
            });
            crossings[0].action.clone()
        };
        assert!(!action(50, None).contains("FASTPACA_TAIL_KEEP"), "what is this short is never trimmed");
        assert!(action(512, None).ends_with(", or FASTPACA_TAIL_KEEP with an archive (--tail-keep)"));
        assert!(action(512, Some(256)).ends_with(", or a smaller FASTPACA_TAIL_KEEP"));
        // Half of the messages stay: 30 × 2.7 + 0.72 + 0.403 = 82.1 GB.
        assert_only(
            &disk_of_100_gb(|workload| {
                workload.messages_per_conversation = 512;
                workload.tail_keep = Some(256);
            }),
            30,
            1_000,
            "82.1 GB of 100 GB",
        );
    }
}
