//! Whether this node should get traffic, and the task that lets its replicas catch up and tells other nodes.

use std::mem;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::handle::{Shards, ShardsState};
use super::routing::attached::Attached;
use super::routing::attempt::Deadline;
use super::routing::local::{Local, LocalReplica};
use super::types::errors::Unavailable;
use crate::peer::Beats;

/// How often to look for replicas that have not caught up yet.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long one attempt to catch up may take. Replicas that are far behind are tried again in the next
/// attempt.
const ROUND_MAX: Duration = Duration::from_secs(2);
/// How long a group may be without a leader before a ready node becomes unready. All nodes of a group see its
/// election at the same time, so a load balancer would drop them together. Requests wait for the new leader
/// meanwhile.
const ELECTION_MAX: Duration = Duration::from_secs(5);

/// Whether this node should get traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// The node should get traffic although some requests may fail, because they would fail at other nodes
    /// too.
    Limited(String),
    Starting(String),
    Draining,
    Degraded(String),
}

impl Shards {
    /// Whether this node should get traffic.
    ///
    /// The node becomes ready once it has all the groups that it should have, and each of them has a leader
    /// and has caught up. Later it is degraded if a group has no majority in reach, or no leader for longer
    /// than an election takes. Replicas that it gets later count only once they have caught up; until then,
    /// other nodes serve their groups. Groups with a halted replica do not count.
    ///
    /// A node without disk space is degraded only while another node is ready and has space. Otherwise taking
    /// it out of service would only block reads.
    pub fn readiness(&self) -> Readiness {
        let readiness = self.readiness_with_space();
        if let (Readiness::Starting(lack), Ok(attached)) = (&readiness, self.attached())
            && !attached.local.has_space()
        {
            return Readiness::Starting(format!("{lack}, and no disk space is left: make the disk larger"));
        }
        if readiness != Readiness::Ready {
            return readiness;
        }
        self.state.was_ready.store(true, Ordering::Relaxed);
        let Ok(attached @ Attached { local, .. }) = self.attached() else { return readiness };
        if !local.has_space() {
            let reason = no_space(&**local);
            let others = local.others_take_appends();
            return if others { Readiness::Degraded(reason) } else { Readiness::Limited(reason) };
        }
        let halted: Vec<String> = local.halted().iter().map(u16::to_string).collect();
        if !halted.is_empty() {
            return Readiness::Limited(format!("groups halted on this node: {}", halted.join(", ")));
        }
        match attached.metrics().lost_conversations.get() {
            0 => readiness,
            lost => {
                Readiness::Limited(format!("conversations with damaged messages that no replica has: {lost}"))
            }
        }
    }

    /// What [`Shards::readiness`] would be if this node's disk had space. Other nodes are told this. If they
    /// were told that full nodes are unready, full nodes would depend on each other.
    fn readiness_with_space(&self) -> Readiness {
        if self.state.failure.is_raised() {
            return Readiness::Degraded(Unavailable::Failed.to_string());
        }
        let flags = [&self.state.rejects_writes, &self.state.moving_out, &self.state.leaving];
        if flags.iter().any(|flag| flag.load(Ordering::Relaxed)) {
            return Readiness::Draining;
        }
        let attached = match self.attached() {
            Ok(attached) => attached,
            Err(why) => return Readiness::Starting(why.to_string()),
        };
        if attached.local.disk_hangs() {
            return Readiness::Degraded("the disk takes no writes, and reports no error".into());
        }
        let was_ready = self.state.was_ready.load(Ordering::Relaxed);
        let share = || self.state.lacking_share.get().filter(|_| !was_ready).and_then(|lacking| lacking());
        match share().or_else(|| self.lack(attached, was_ready)) {
            None => Readiness::Ready,
            Some(lack) if was_ready => Readiness::Degraded(lack),
            Some(lack) => Readiness::Starting(lack),
        }
    }
}

/// Describes a full disk, including how much space must be freed if the journal cannot even shrink.
fn no_space(local: &dyn Local) -> String {
    let why = "no disk space is left for appends";
    match local.missing_to_reclaim().div_ceil(1 << 20) {
        0 => why.to_owned(),
        missing => format!("{why}, and {missing} MiB more must be free before any can be reclaimed"),
    }
}

impl Shards {
    /// Why the replicas here cannot serve, if so. Checks all replicas or, if the node was ready before, those
    /// that have caught up once.
    fn lack(&self, attached: &Attached, was_ready: bool) -> Option<String> {
        let hosted = attached.local.hosted();
        if hosted.is_empty() {
            return Some("the node has not joined a cluster yet".into());
        }
        if attached.placement().is_empty() {
            return Some("the node does not know yet which nodes host what".into());
        }
        let mut electing = self.state.electing.lock();
        let was_electing = mem::take(&mut *electing);
        let mut leaderless = None;
        let mut cut_off = None;
        let mut behind = None;
        for replica in &hosted {
            let group = replica.group();
            let is_caught_up = attached.is_caught_up(&**replica);
            if was_ready && !is_caught_up {
                continue;
            }
            // Each replica is asked for its leader only once. This is most of what the check costs.
            let first = match replica.leader() {
                None => {
                    let since = was_electing.get(&group).copied().unwrap_or_else(Instant::now);
                    electing.insert(group, since);
                    if was_ready && since.elapsed() < ELECTION_MAX && replica.has_majority() {
                        continue;
                    }
                    &mut leaderless
                }
                Some(leader) if leader == attached.local.node_id() && !replica.has_majority() => &mut cut_off,
                Some(_) if !is_caught_up => &mut behind,
                Some(_) => continue,
            };
            // A halted group fails alike on all nodes. It must not keep clients away from the other groups.
            if first.is_none() && attached.halted_replicas(group) == 0 {
                *first = Some(group);
            }
        }
        let lacks = [
            (leaderless, "has no leader"),
            (cut_off, "is led here, and most of its nodes cannot be reached"),
            (behind, "has not caught up yet"),
        ];
        lacks.into_iter().find_map(|(group, what)| Some(format!("group {} {what}", group?)))
    }
}

impl Attached {
    /// Replicas that have a leader and are not known to have caught up.
    fn unproven(&self) -> Vec<Arc<dyn LocalReplica>> {
        let mut hosted = self.local.hosted();
        hosted.retain(|replica| !self.is_caught_up(&**replica) && replica.leader().is_some());
        hosted
    }
}

/// Lets each new replica catch up once, so that reads may use it, and tells other nodes whether this one is
/// ready. Ends when the shards are dropped.
pub(super) async fn prove_replicas(shards: Weak<ShardsState>, beats: Beats) {
    loop {
        let Some(inner) = shards.upgrade().map(Shards::of) else { return };
        if let Ok(attached) = inner.attached() {
            attached.local.show_ready(inner.readiness_with_space() == Readiness::Ready);
            let unproven = attached.unproven();
            if !unproven.is_empty() {
                // Replicas that fail are tried again in the next round.
                let _ = attached.refresh_all(&unproven, &Deadline::after(ROUND_MAX)).await;
            }
        }
        drop(inner);
        beats.wait(POLL_INTERVAL).await;
    }
}
