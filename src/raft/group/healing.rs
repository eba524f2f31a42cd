//! How a replica takes part again after its node may have lost entries or votes. Decision 031 has the
//! alternatives.
//!
//! 1. The replica is *silent*: it serves no Raft call, and calls no election. To its group, it appears to
//!    have crashed.
//! 2. Its node asks the leader to commit a *barrier*, a blank entry. That takes a majority without this
//!    replica. From then on, no election can be won with a vote that the replica has forgotten. Every entry
//!    that was committed with the replica's help lies before the barrier.
//! 3. The replica adopts that leader's vote, and *catches up*. It acknowledges entries as usual. But it is no
//!    candidate, and votes for no candidate that lacks the barrier.
//! 4. Once the barrier is on the replica's disk, the replica is *whole*. A restart before all groups are
//!    whole begins at step 1.
//!
//! If the node is not a member at the barrier, its earlier votes and acknowledgements do not matter, and it
//! skips steps 3 and 4.
//!
//! # Why that is safe
//!
//! Until step 3, the group has run as Raft allows, with one crashed replica. The barrier was proposed after
//! the restart, so a majority *without* this replica has it. That settles both kinds of promise:
//!
//! - **Entries.** The leader has every committed entry, and all that the replica may have acknowledged to it
//!   lies before the barrier. From step 3 on, the replica votes as if it had the leader's log up to there.
//! - **Votes.** Suppose that the replica has forgotten a vote for a candidate that ranks above this leader.
//!   That candidate needs a vote from the barrier's majority. A voter that gave that vote first would have
//!   rejected the barrier. A voter that received the barrier first rejects the candidate, whose log is older.
//!   So the candidate never wins, and the forgotten vote has no effect. A vote for a lower-ranking candidate
//!   is superseded by the vote for the leader.

use std::time::Duration;

use tokio::time::timeout;

use super::Group;
use crate::peer::Rejected;
use crate::raft::log::codec;
use crate::raft::log::log_store::Healing;
use crate::raft::replication::commits::{self, Commit};
use crate::raft::replication::rpc::Barrier;
use crate::raft::types::Vote;

/// How long a barrier may take to be committed.
const COMMIT_MAX: Duration = Duration::from_secs(4);

impl Group {
    pub(in crate::raft) fn is_healing(&self) -> bool {
        self.log.healing() != Healing::Whole
    }

    /// On the leader: commits a barrier for a node that heals.
    pub(in crate::raft) async fn commit_barrier(&self, node: u128) -> Result<Barrier, Rejected> {
        let rejected = |why: &dyn ToString| Rejected(why.to_string());
        // Check for a majority first. Otherwise each failed attempt would leave an entry in the log.
        if !self.leads_majority() || !self.renew_lease().await {
            return Err(rejected(&"this replica does not lead a majority"));
        }
        let written = timeout(COMMIT_MAX, self.raft.write_blank()).await.map_err(|late| rejected(&late))?;
        let entry = written.map_err(|error| rejected(&error))?.log_id;
        // Use the applied membership, since an uncommitted change may be undone.
        let members =
            codec::membership_of(&self.store.applied_state().1).map_err(|error| rejected(&error))?;
        let there = members.nodes().filter(|(_, host)| host.node_id == node);
        let replica = there.map(|(replica, _)| *replica).max();
        self.log.barriers.lock().extend(replica.map(|replica| (replica, entry.index)));
        Ok(Barrier { entry, replica })
    }

    /// Ends the silence of this replica. The barrier must have been asked for while it was silent.
    pub(in crate::raft) async fn catch_up_to(&self, barrier: Barrier) {
        if barrier.replica != Some(self.replica) {
            return;
        }
        let vote = Vote { leader_id: barrier.entry.leader_id, committed: true };
        // The log lacks the entry, so this only raises the vote. An error means that the group has stopped.
        let _ = self.raft.append_entries(commits::as_request(Commit { vote, upto: barrier.entry })).await;
        if self.log.with(|log| log.vote) >= Some(vote) {
            self.log.set_healing(Healing::CatchingUp { replica: self.replica, barrier: barrier.entry });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::replication::rpc::method;
    use crate::raft::testing::{Cluster, Fate, append, lose_from, put};

    const LOST: &str = "on one disk of three";

    /// The second replica has lost an entry that only the leader has besides.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_replica_that_heals_neither_votes_nor_counts_until_a_majority_has_committed_without_it() {
        let mut cluster = Cluster::start().await;
        cluster.leader().write(0, put()).await;
        cluster.agree(1).await;
        cluster.cut(2);
        cluster.leader().write(0, append(&[LOST.to_owned()], None)).await;
        cluster.kill(1).await;
        lose_from(cluster.dirs[1].path(), LOST);
        cluster.cut(1);
        cluster.launch(1).await;
        let healing = cluster.node(1).group.clone();
        healing.log.set_healing(Healing::Silent);
        cluster.heal(1);

        let leader = cluster.leader().group.clone();
        let committed = leader.applied_index();
        cluster.leader().begin_write(1, put()).await;
        assert!(leader.read_index().await.is_err(), "it confirms no leader");
        assert!(leader.commit_barrier(2).await.is_err());
        assert_eq!(leader.applied_index(), committed, "it acknowledges nothing");
        assert_eq!(cluster.try_vote(1, 0).await, None, "it votes for nobody");

        // The third replica returns. The second one gets no entries yet.
        cluster.net.judge(|_, call| match (call.to, call.method) {
            (2, method::APPEND) => Fate::Rejected,
            _ => Fate::Served,
        });
        cluster.heal(2);
        cluster.leader().reaches(committed + 1).await;
        cluster.leader().liveness.assume_alive(3);
        let barrier = leader.commit_barrier(2).await.unwrap();
        assert_eq!((barrier.replica, leader.commit_barrier(9).await.unwrap().replica), (Some(2), None));
        healing.catch_up_to(barrier).await;
        assert_eq!(healing.missing_upto(), Some(barrier.entry));
        assert!(!cluster.votes_for(1, 1).await, "a log without the barrier is too short");

        cluster.net.judge(|_, _| Fate::Served);
        cluster.agree(2).await;
        assert_eq!(cluster.leader().shared.metrics.lost_entries_total.get(), 0, "healing raises no alert");
        assert_eq!(healing.missing_upto(), None);
        assert!(cluster.votes_for(1, 2).await);
        drop((healing, leader));
        cluster.stop().await;
    }
}
