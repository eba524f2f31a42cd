//! The members of a group, their replication progress, and membership changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, RaftMetrics};
use tokio::time::timeout;

use super::Group;
use crate::raft::types::{Host, Membership, ReplicaId, TypeConfig};

/// A replica may become a voter or the leader if it lacks at most this many entries.
const CAUGHT_UP_LAG_MAX: u64 = 256;
/// How long a change of the members may take to be committed. There must be a limit: openraft never returns
/// if the change removes the leader itself and another leader takes over meanwhile.
const CHANGE_MAX: Duration = Duration::from_secs(10);

/// A membership change failed. It may have taken effect anyway, which the group's membership shows.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MembershipError(String);

/// The members of a group: replica id to node id.
pub type Members = BTreeMap<ReplicaId, u128>;

impl Group {
    /// The voters of the newest configuration. While the members change, those of both sets.
    pub fn voters(&self) -> Members {
        self.members(|membership, replica| {
            membership.get_joint_config().iter().any(|voters| voters.contains(replica))
        })
    }

    /// The learners of the newest configuration.
    pub fn learners(&self) -> Members {
        self.members(|membership, replica| {
            membership.non_write_voter_ids().any(|learner| learner == *replica)
        })
    }

    /// Whether no change of the members is in progress: the newest configuration is committed and has one set
    /// of voters.
    pub fn is_settled(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        metrics.membership_config == metrics.committed_membership_config
            && metrics.membership_config.membership().get_joint_config().len() == 1
    }

    /// Whether this replica is the only voter.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.is_sole_voter_in(&self.metrics.borrow_watched())
    }

    pub(super) fn is_sole_voter_in(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        let sets = metrics.membership_config.membership().get_joint_config();
        let is_alone = |voters: &BTreeSet<ReplicaId>| voters.len() == 1 && voters.contains(&self.replica);
        // The list of voter sets is empty while the membership is unknown.
        !sets.is_empty() && sets.iter().all(is_alone)
    }

    /// On the leader: how many entries a replica still has to receive. `None` if that is not known.
    pub fn lag_of(&self, replica: ReplicaId) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?.get(&replica)?.as_ref()?.index;
        Some(metrics.last_log_index?.saturating_sub(matched))
    }

    /// On the leader: how many entries the slowest replica still has to receive.
    pub(crate) fn largest_lag(&self) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let last = metrics.last_log_index?;
        let matched = metrics.replication.as_ref()?.values().map(|id| id.as_ref().map_or(0, |id| id.index));
        Some(last.saturating_sub(matched.min()?))
    }

    /// On the leader: whether a replica responds and lacks only a few entries.
    pub fn has_caught_up(&self, replica: ReplicaId) -> bool {
        let host = || {
            let metrics = self.metrics.borrow_watched();
            metrics.membership_config.membership().get_node(&replica).map(|host| host.node_id)
        };
        replica == self.replica
            || host().is_some_and(|node| self.node.liveness.serves(node, self.number()))
                && self.lag_of(replica).is_some_and(|lag| lag <= CAUGHT_UP_LAG_MAX)
    }

    /// On the leader: adds replicas that receive the log but do not vote.
    pub async fn add_learners(&self, learners: &Members) -> Result<(), MembershipError> {
        for (replica, node_id) in learners {
            self.renew_lease().await;
            let added = self.raft.add_learner(*replica, Host { node_id: *node_id }, false);
            committed(added).await?;
        }
        Ok(())
    }

    /// On the leader: changes the members to these, with a joint configuration in between unless only one
    /// voter comes or goes. The new voters must already be members.
    pub async fn replace_members(&self, voters: &Members, learners: &Members) -> Result<(), MembershipError> {
        if self.voters() != *voters {
            // A voter that becomes a learner must stay a member.
            let demoted = self.voters().keys().any(|replica| learners.contains_key(replica));
            let change = ChangeMembers::ReplaceAllVoters(voters.keys().copied().collect());
            self.change(change, demoted).await?;
        }
        let surplus: BTreeSet<_> =
            self.learners().into_keys().filter(|replica| !learners.contains_key(replica)).collect();
        if surplus.is_empty() {
            return Ok(());
        }
        self.change(ChangeMembers::RemoveNodes(surplus), false).await
    }

    /// On the leader: completes a joint change whose leader failed between the two steps. Voters that the
    /// change removes stay as learners until the next change.
    pub async fn finish_change(&self) -> Result<(), MembershipError> {
        let is_joint = {
            let metrics = self.metrics.borrow_watched();
            metrics.membership_config.membership().get_joint_config().len() > 1
        };
        if is_joint { self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await } else { Ok(()) }
    }

    fn members(&self, wanted: impl Fn(&Membership, &ReplicaId) -> bool) -> Members {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let nodes = membership.nodes().filter(|(replica, _)| wanted(membership, replica));
        nodes.map(|(replica, host)| (*replica, host.node_id)).collect()
    }

    async fn change(
        &self,
        change: ChangeMembers<ReplicaId, Host>,
        keep_removed_voters: bool,
    ) -> Result<(), MembershipError> {
        self.renew_lease().await;
        committed(self.raft.change_membership(change, keep_removed_voters)).await
    }
}

/// Waits until a change of the members is committed, but not longer than [`CHANGE_MAX`].
async fn committed<T, E: Display>(change: impl Future<Output = Result<T, E>>) -> Result<(), MembershipError> {
    match timeout(CHANGE_MAX, change).await {
        Ok(changed) => changed.map(drop).map_err(|error| MembershipError(error.to_string())),
        Err(_) => Err(MembershipError("the change was not committed in time".into())),
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::raft::testing::{Cluster, Fate, PATIENCE};

    /// Once the change is committed, the old leader is no longer a member. So it is not told of the commit.
    #[tokio::test]
    async fn a_deposed_leader_responds_to_a_change_that_leaves_it_out() {
        let cluster = Cluster::start().await;
        let remaining: Members = [(2, 2), (3, 3)].into();
        let mut is_final = false;
        cluster.net.judge(move |_, call| {
            is_final |= call.entries().iter().any(|entry| match &entry.payload {
                EntryPayload::Membership(membership) => membership.get_joint_config().len() == 1,
                _ => false,
            });
            if is_final && call.from == 1 { Fate::Lost } else { Fate::Served }
        });
        let leader = cluster.leader();
        let before = leader.last_index();
        let change = tokio::spawn({
            let leader = leader.group.clone();
            let remaining = remaining.clone();
            async move { leader.replace_members(&remaining, &Members::new()).await }
        });
        for i in [1, 2] {
            cluster.node(i).has(before + 1).await;
        }
        cluster.depose().await;
        cluster.net.judge(|_, _| Fate::Served);
        let wait = leader.group.raft.wait(Some(PATIENCE));
        wait.metrics(|m| !m.state.is_leader(), "hear of it").await.unwrap();
        cluster.node(1).reaches(before + 2).await;
        assert_eq!(cluster.node(1).group.voters(), remaining);

        // With the clock paused, the timeout of the change passes immediately.
        tokio::time::pause();
        let changed = timeout(PATIENCE, change).await.expect("there is an end to it").unwrap();
        assert!(changed.unwrap_err().to_string().contains("in time"));
        tokio::time::resume();
        cluster.stop().await;
    }
}
