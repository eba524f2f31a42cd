//! Protects elections from a replica that has just started. Such a replica is *in doubt*: its disk may have
//! lost acknowledged entries without its knowledge. So it asks the other voters where their logs end, before
//! it votes and before it calls an election. If another voter's log is longer than a candidate's, the replica
//! does not vote for that candidate. If it is longer than the replica's own, the replica calls no election.
//! The doubt ends when a leader has contacted the replica, or when all other voters have responded and none
//! has a longer log. See [`crate::raft::replication::losses`].
//!
//! This takes one round trip, and only in the first elections after a start. If nothing was lost it changes
//! nothing, because a majority rejects the shorter log anyway.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::Group;
use crate::raft::replication::rpc::Address;
use crate::raft::types::{LogId, ReplicaId};

/// The doubt ends after this time in any case, since the voter with the longest log may be unable to lead.
const DOUBT_MAX: Duration = Duration::from_secs(10);

impl Group {
    /// Ends the doubt, because a leader has found where its log and this replica's log agree. From now on the
    /// leader knows what this replica lacks.
    pub(in crate::raft) fn leader_made_contact(&self) {
        if !self.doubt_ended.load(Ordering::Relaxed) {
            self.doubt_ended.store(true, Ordering::Relaxed);
        }
    }

    /// Whether this replica has lost its whole log. Its vote names an elected leader, which must have sent it
    /// entries. Until a leader sends it entries again, it neither votes nor becomes a candidate.
    pub(in crate::raft) fn is_emptied(&self) -> bool {
        self.log.with(|log| log.last().is_none() && log.vote.is_some_and(|vote| vote.committed))
    }

    fn is_in_doubt(&self) -> bool {
        !self.doubt_ended.load(Ordering::Relaxed) && self.started.elapsed() < DOUBT_MAX
    }

    /// Whether another voter, which could lead, has a longer log than the candidate. Only asks while this
    /// replica is in doubt.
    pub(in crate::raft) async fn knows_longer_log(&self, candidate: ReplicaId, last: Option<LogId>) -> bool {
        if !self.is_in_doubt() {
            return false;
        }
        let (vote, own) = self.log.with(|log| (log.vote, log.last()));
        let Some(vote) = vote else { return false };
        let mut others = self.voters();
        others.retain(|replica, _| ![candidate, self.replica].contains(replica));
        let mut silent = others.len();
        others.retain(|_, node| self.node.liveness.may_lead(*node));
        let asked = others.into_iter().map(async |(replica, node)| {
            let to = Address { group: self.number(), replica };
            self.node.network.end_of(node, to, vote).await
        });
        let mut ends: FuturesUnordered<_> = asked.collect();
        while let Some(end) = ends.next().await {
            if end > last {
                return true;
            }
            silent -= usize::from(end.is_some());
        }
        if silent == 0 && last <= own {
            // All other voters have responded, and the candidate has reported where its log ends. None has a
            // longer log than this replica. So this replica has lost no entry that is committed or can still
            // be committed.
            self.doubt_ended.store(true, Ordering::Relaxed);
        }
        false
    }

    /// Calls an election, unless another voter in reach has a longer log.
    pub(in crate::raft) async fn call_election(&self) {
        // The last attempt may still be asking the others.
        let Ok(_only_one) = self.calling_election.try_lock() else { return };
        let last = self.log.with(|log| log.last());
        if !self.knows_longer_log(self.replica, last).await {
            // An error means that the group has stopped. That is reported elsewhere.
            let _ = self.raft.trigger().elect(true).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::raft::liveness::{Claims, Condition};
    use crate::raft::log::group_log::GroupLog;
    use crate::raft::replication::rpc::method;
    use crate::raft::testing::{Cluster, Fate, put};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_doubt_ends_when_all_other_voters_have_responded_and_none_has_more() {
        const CANDIDATE: ReplicaId = 3;
        const OTHER: u128 = 1;
        let mut cluster = Cluster::start().await;
        cluster.leader().write(0, put()).await;
        cluster.agree(1).await;
        // The leader does not reach the second replica after its restart.
        cluster.net.judge(|_, call| match call.method {
            method::APPEND | method::COMMITS => Fate::Rejected,
            _ => Fate::Served,
        });
        cluster.restart(1).await;
        let group = &cluster.node(1).group;
        let liveness = &cluster.node(1).liveness;
        let last = group.log.with(GroupLog::last);
        assert!(!group.knows_longer_log(CANDIDATE, last).await);
        assert!(!group.doubt_ended.load(Ordering::Relaxed), "one voter is out of reach");

        // Far in the future, so that the node counts as alive for the whole test.
        let later = Instant::now() + Duration::from_secs(3_600);
        liveness.set_linked(OTHER, true);
        liveness.responded(OTHER, later);
        liveness.heard(OTHER, 1, Condition::default(), Claims::new(), later);
        // On a busy machine a response may come too late.
        for _ in 0..20 {
            assert!(!group.knows_longer_log(CANDIDATE, last).await);
        }
        assert!(group.doubt_ended.load(Ordering::Relaxed));
        cluster.stop().await;
    }
}
