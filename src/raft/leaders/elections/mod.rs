//! The node's single election timer. It checks every replica at each tick and calls the elections that are
//! due.
//!
//! Polling hundreds of replicas for their leader would be most of an idle node's work. So while a replica's
//! known leader keeps claiming the lead, the replica is polled only at some ticks. While no election is near
//! in any group, the node sleeps between these ticks. A broken link or a changed claim wakes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use tokio_util::sync::CancellationToken;

use super::election_timer::{ElectionTimer, Leadership};
use crate::peer::Beats;
use crate::raft::group::candidates::{rank, voters};
use crate::raft::group::{Group, leader_node};
use crate::raft::liveness::Liveness;
use crate::raft::slots::Slots;
use crate::store::Failure;

/// Time between two checks.
const TICK: Duration = Duration::from_millis(100);
/// While its leader claims the lead, a replica is polled only at every n-th tick, for a new leader or a
/// failure.
const ASKED_EVERY: u32 = 5;
/// Time between two checks while no election is near in any group. Then every replica is asked.
const REST: Duration = TICK.saturating_mul(ASKED_EVERY);

/// How near a replica's next election is.
#[derive(Debug, PartialEq, Eq)]
enum Election {
    Due,
    Near,
    Far,
}

/// The election timers of all replicas on a node.
pub(crate) struct Elections {
    slots: Arc<Slots>,
    liveness: Arc<Liveness>,
    /// For each group: whether its leader is suspected, so that this node may grant a candidate a pre-vote.
    suspicious: Vec<AtomicBool>,
    failure: Failure,
}

impl Elections {
    pub(crate) fn new(slots: Arc<Slots>, liveness: Arc<Liveness>, failure: Failure) -> Self {
        let suspicious = slots.iter().map(|_| AtomicBool::new(false)).collect();
        Self { slots, liveness, suspicious, failure }
    }

    /// Whether this node may grant a pre-vote. It may not while the group's leader is alive, while this node
    /// leads the group and reaches a quorum, or while it is saving its vote in another election.
    pub(crate) fn may_grant_pre_vote(&self, group: u16) -> bool {
        let Some(replica) = self.slots.get(group).and_then(|slot| slot.group()) else { return false };
        if replica.log.with(|log| log.is_saving_vote) {
            return false;
        }
        if replica.is_leader() {
            return !replica.claims_lead() || !replica.has_quorum_in_reach();
        }
        self.suspicious.get(usize::from(group)).is_some_and(|flag| flag.load(Ordering::Relaxed))
    }

    pub(crate) async fn serve(self: Arc<Self>, beats: Beats, stop: CancellationToken) {
        let mut timers: Vec<(u64, ElectionTimer)> = Vec::new();
        timers.resize_with(self.slots.iter().count(), || (0, ElectionTimer::new(Instant::now())));
        let mut are_steady = false;
        for tick in 0_u32.. {
            let asks_all = tokio::select! {
                () = stop.cancelled() => return,
                () = beats.wait(if are_steady { REST } else { TICK }) => are_steady,
                () = self.liveness.changed(), if are_steady => false,
            };
            let now = Instant::now();
            are_steady = true;
            for (number, (slot, (replica, timer))) in (0_u16..).zip(self.slots.iter().zip(&mut timers)) {
                let is_asked = asks_all || tick % ASKED_EVERY == u32::from(number) % ASKED_EVERY;
                if !is_asked && timer.has_leader(now, number, &self.liveness) {
                    are_steady &= timer.is_steady(now);
                    continue;
                }
                let Some(group) = slot.group() else { continue };
                if *replica != group.replica() {
                    *replica = group.replica();
                    *timer = ElectionTimer::new(now);
                }
                if let Some(reason) = group.broken() {
                    // A core that has panicked or met a storage error serves no calls, and is not started
                    // again.
                    self.failure.raise(format!("Raft group {}: {reason}", group.number()), false);
                    return;
                }
                let election = self.check(&group, timer, now);
                are_steady &= election == Election::Far;
                if election == Election::Due {
                    // Spawn a task, because the replica may ask other nodes before it calls the election.
                    tokio::spawn(async move { group.call_election().await });
                }
            }
        }
    }

    /// Checks whether a replica's leader is alive, and notes whether it is suspected.
    fn check(&self, group: &Group, timer: &mut ElectionTimer, now: Instant) -> Election {
        let number = group.number();
        // Call no election while a vote is being saved. It would begin after that vote, and would disrupt the
        // election that the vote belongs to.
        if group.log.with(|log| log.is_saving_vote) {
            self.suspicious[usize::from(number)].store(false, Ordering::Relaxed);
            return Election::Near;
        }
        timer.allow_for(group.log.journal().sync_time());
        let (leadership, may_stand) = {
            let metrics = group.metrics().borrow_watched();
            let leader = leader_node(&metrics);
            let here = metrics.state.is_leader();
            let may_stand = voters(&metrics).any(|id| *id == group.replica());
            (Leadership { term: metrics.current_term, leader, here }, may_stand)
        };
        // Learners and removed replicas call no elections, nor does a replica that lost entries it had
        // acknowledged, or whose turn in a new group has not come.
        let has_lost = group.is_healing() || group.missing_upto().is_some();
        if !may_stand || has_lost || group.awaits_first_candidate() {
            let is_lost = leadership.leader.is_none_or(|node| !self.liveness.is_responsive(node));
            self.suspicious[usize::from(number)].store(is_lost, Ordering::Relaxed);
            return if is_lost { Election::Near } else { Election::Far };
        }
        let rank = || {
            let demoted = self.liveness.demoted();
            rank(&group.metrics().borrow_watched(), number, group.replica(), &demoted).0
        };
        let is_due = timer.tick(now, number, rank, leadership, &self.liveness);
        self.suspicious[usize::from(number)].store(timer.is_suspicious(), Ordering::Relaxed);
        if is_due {
            Election::Due
        } else if timer.is_steady(now) {
            Election::Far
        } else {
            Election::Near
        }
    }
}

#[cfg(test)]
mod tests;
