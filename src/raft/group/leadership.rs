//! Which replica leads a group, which others could lead it, and how the lead is handed over.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};
use tokio::time::timeout;

use super::candidates::rank;
use super::{Group, NotStarted};
use crate::raft::replication::commits::Commit;
use crate::raft::replication::rpc::Address;
use crate::raft::types::{LeaderId, LogId, ReplicaId, StoredMembership, TypeConfig, Vote};

/// How long the replica that was asked to take over may take. It has to sync the end of the log and two
/// votes.
const TRANSFER_MAX: Duration = Duration::from_millis(100);

/// Before a replica is asked to take over, the leader waits until it lacks at most this many entries, but no
/// longer than `HEIR_WAIT_MAX`.
const HEIR_LAG_MAX: u64 = 4;
const HEIR_WAIT_MAX: Duration = Duration::from_millis(100);

/// After handing over the lead, a replica may still have to respond to writes that it accepted before, for up
/// to this long.
const RESPONSES_MAX: Duration = Duration::from_secs(1);

/// How a leader sees its group. The replica may not know yet that another one leads.
pub(super) struct LeaderView {
    pub(super) vote: Vote,
    /// The last index of the leader's log. The log contains at least the leader's own first entry.
    pub(super) last: u64,
    pub(super) members: Arc<StoredMembership>,
}

impl Group {
    /// Whether this replica leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    /// The node that leads, if this node knows it and can reach it.
    pub fn leader(&self) -> Option<u128> {
        let node = leader_node(&self.metrics.borrow_watched())?;
        let is_known = if node == self.node.node_id {
            !self.should_not_lead()
        } else {
            self.node.liveness.is_linked(node)
        };
        is_known.then_some(node)
    }

    /// Whether this replica leads and has a majority in reach, so that it can commit.
    pub fn leads_majority(&self) -> bool {
        self.is_leader() && self.has_quorum_in_reach()
    }

    /// Returns when another replica may have become the leader.
    pub async fn leader_changed(&self) {
        let mut metrics = self.metrics.clone();
        let seen = leader_and_term(&metrics.borrow_watched());
        while leader_and_term(&metrics.borrow_watched()) == seen {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns once this replica leads the group and has applied its log.
    pub(crate) async fn led(&self) -> Result<(), NotStarted> {
        let caught_up = |m: &RaftMetrics<TypeConfig>| {
            m.state.is_leader() && m.last_applied.map(|id| id.index) >= m.last_log_index
        };
        let led = self.raft.wait(None).metrics(caught_up, "lead and apply").await;
        led.map(drop).map_err(|e| NotStarted { group: self.number(), reason: e.to_string() })
    }

    /// Whether enough voters respond to this node for a proposal to be committed.
    pub(crate) fn has_quorum_in_reach(&self) -> bool {
        self.has_quorum(|node| self.node.liveness.serves(node, self.number()))
    }

    /// Whether this replica and the voters on nodes for which `counts` is true are a majority.
    fn has_quorum(&self, counts: impl Fn(u128) -> bool) -> bool {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        is_quorum(membership.get_joint_config(), |voter| {
            *voter == self.replica || membership.get_node(voter).is_some_and(|host| counts(host.node_id))
        })
    }

    /// Whether this replica leads and says so in heartbeats. Replicas that hear this claim elect no other
    /// leader. So a leader stops claiming the lead in these cases:
    ///
    /// - It has lost its majority. The replicas that it still reaches must be free to elect a leader with the
    ///   others.
    /// - It has asked another replica to take over. If that replica does not, the replicas hold an election.
    /// - Its disk hangs.
    pub(crate) fn claims_lead(&self) -> bool {
        let is_followed = || self.has_quorum(|node| !self.node.liveness.is_lost(node));
        self.is_leader() && self.handed_over_at().is_none() && !self.should_not_lead() && is_followed()
    }

    /// Whether another voter should lead because this node's disk hangs.
    fn should_not_lead(&self) -> bool {
        self.log.disk_hangs() && !self.is_sole_voter()
    }

    /// Whether this replica leads, but has just asked another replica to take over.
    pub fn is_handing_over(&self) -> bool {
        self.is_leader() && self.handed_over_at().is_some_and(|at| at.elapsed() < TRANSFER_MAX)
    }

    fn handed_over_at(&self) -> Option<Instant> {
        let (term, at) = (*self.handing_over.lock())?;
        (term == self.term()).then_some(at)
    }

    /// Whether another voter could take over the lead right now.
    pub fn could_lead(&self, replica: ReplicaId) -> bool {
        let host = || self.voters().get(&replica).copied();
        replica != self.replica
            && host().is_some_and(|node| self.node.liveness.may_lead(node))
            && self.has_caught_up(replica)
    }

    /// The voter that is the best one to take over the lead right now. A demoted one is the last resort.
    pub fn heir(&self) -> Option<ReplicaId> {
        let heirs = self.voters().into_keys().filter(|replica| self.could_lead(*replica));
        heirs.min_by_key(|replica| (self.is_demoted(*replica), self.lag_of(*replica)))
    }

    /// Whether a voter is on a demoted node.
    pub fn is_demoted(&self, voter: ReplicaId) -> bool {
        self.voters().get(&voter).is_some_and(|node| self.node.liveness.demoted().contains(node))
    }

    /// Asks another voter to take over the lead. This may be repeated, even if that voter leads already.
    pub async fn transfer(&self, to: ReplicaId) {
        let Some(LeaderView { vote, .. }) = self.leader_view() else { return };
        let hand_over = || *self.handing_over.lock() = Some((vote.leader_id.term, Instant::now()));
        hand_over();
        self.log.send_delays.hand_over(vote);
        // After the transfer request below, no write succeeds until the new leader has the whole log. So let
        // the target catch up first. A target that does not catch up in time is asked anyway, and may reject.
        let _ = timeout(HEIR_WAIT_MAX, self.has_nearly_all(to)).await;
        hand_over();
        // An error means that the group has stopped. That is reported elsewhere.
        let _ = self.raft.trigger().transfer_leader(to).await;
    }

    /// On the leader: returns once a replica lacks only a few entries.
    async fn has_nearly_all(&self, replica: ReplicaId) {
        let mut metrics = self.metrics.clone();
        while self.is_leader() && self.lag_of(replica).is_none_or(|lag| lag > HEIR_LAG_MAX) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// On the leader: immediately sends every follower the entries that it lacks, because a follower is about
    /// to serve a read or to take over the lead.
    pub fn hasten(&self) {
        self.log.send_delays.end_all();
    }

    /// On a follower: whether something on this node waits for commits. That is so if a client follows a
    /// conversation of the group, or if this replica has just handed over the lead and may have writes to
    /// respond to.
    pub(in crate::raft) fn has_listeners(&self) -> bool {
        let handed_over = *self.handing_over.lock();
        handed_over.is_some_and(|(_, at)| at.elapsed() < RESPONSES_MAX) || self.store.has_listeners()
    }

    /// On the leader: whether this follower is *spare*, meaning that commits do not need it, because enough
    /// other voters have all the entries that it has. Only the last voter in the election order can be spare,
    /// so the first voter always receives entries immediately.
    pub(in crate::raft) fn is_spare(&self, replica: ReplicaId) -> bool {
        let metrics = self.metrics.borrow_watched();
        let (rank, rivals) = rank(&metrics, self.number(), replica, &self.node.liveness.demoted());
        if rank as usize + 1 != rivals {
            return false;
        }
        let membership = metrics.membership_config.membership();
        let matched = |replica: &ReplicaId| *metrics.replication.as_ref()?.get(replica)?;
        let is_well = |voter: &ReplicaId| {
            membership.get_node(voter).is_some_and(|host| self.node.liveness.may_lead(host.node_id))
        };
        is_quorum(membership.get_joint_config(), |voter| {
            let is_up = *voter == self.replica || is_well(voter);
            *voter != replica && is_up && matched(voter) >= matched(&replica)
        })
    }

    /// On the leader: contacts the replicas on a node. It tells each of them which of its entries are
    /// committed, sends a heartbeat, and ends openraft's backoff for replicas that could not be reached. A
    /// replica that lost data while it was away learns which acknowledged entries it must have, and its
    /// response shows what it lacks.
    pub(crate) async fn contact(&self, node: u128) {
        // An error means that the group has stopped. That is reported elsewhere.
        let _ = self.raft.trigger().reset_backoff([]).await;
        let Some(view) = self.leader_view() else { return };
        // Until an entry of this leadership is applied, there is no commit to report. openraft sends the
        // leader's first entry to all replicas in any case.
        let Some(committed) = self.applied_in(&view) else { return };
        let others = view.members.membership().nodes().filter(|(replica, _)| **replica != self.replica);
        for (&replica, _) in others.filter(|(_, host)| host.node_id == node) {
            if let Some(upto) = self.matched_in(&view, replica).min(Some(committed)) {
                let to = Address { group: self.number(), replica };
                self.node.network.tell(node, to, Commit { vote: view.vote, upto });
            }
        }
        let _ = self.raft.trigger().heartbeat().await;
    }

    /// Whether every replica on a node has responded to a request that was sent after `since`. Also true if
    /// this replica does not lead.
    pub(crate) fn has_response_from(&self, node: u128, since: Instant) -> bool {
        let metrics = self.metrics.borrow_watched();
        let Some(responded) = &metrics.heartbeat else { return true };
        let membership = metrics.membership_config.membership();
        let mut there = membership.nodes().filter(|(_, host)| host.node_id == node);
        there.all(|(replica, _)| {
            responded.get(replica).is_some_and(|at| at.is_some_and(|at| at.elapsed() <= since.elapsed()))
        })
    }

    /// How this replica sees its group as the leader. `None` if it does not lead, as far as it knows.
    pub(super) fn leader_view(&self) -> Option<LeaderView> {
        let metrics = self.metrics.borrow_watched();
        if !metrics.state.is_leader() {
            return None;
        }
        let leader_id = LeaderId { term: metrics.current_term, node_id: self.replica };
        Some(LeaderView {
            vote: Vote { leader_id, committed: true },
            last: metrics.last_log_index?,
            members: metrics.membership_config.clone(),
        })
    }

    /// The last entry that a follower is known to have, unless this leadership has ended.
    fn matched_in(&self, view: &LeaderView, replica: ReplicaId) -> Option<LogId> {
        let metrics = self.metrics.borrow_watched();
        let matched = *metrics.replication.as_ref()?.get(&replica)?;
        matched.filter(|_| metrics.current_term == view.vote.leader_id.term)
    }

    /// The last entry applied here, if it was written in this leadership.
    pub(super) fn applied_in(&self, view: &LeaderView) -> Option<LogId> {
        let leader_id = view.vote.leader_id;
        let applied = self.store.applied()?;
        let is_own = (applied.term, applied.leader) == (leader_id.term, leader_id.node_id);
        is_own.then_some(LogId { leader_id, index: applied.index })
    }
}

/// The replica that leads, according to a replica's metrics. After a restart a former leader still names
/// itself there, but does not lead.
pub(crate) fn leader_replica(metrics: &RaftMetrics<TypeConfig>) -> Option<ReplicaId> {
    metrics.current_leader.filter(|leader| *leader != metrics.id || metrics.state.is_leader())
}

/// The node of [`leader_replica`].
pub(crate) fn leader_node(metrics: &RaftMetrics<TypeConfig>) -> Option<u128> {
    let leader = leader_replica(metrics)?;
    metrics.membership_config.membership().get_node(&leader).map(|host| host.node_id)
}

/// Whether the voters for which `counts` is true are a majority of every set of voters.
pub(super) fn is_quorum(configs: &[BTreeSet<ReplicaId>], counts: impl Fn(&ReplicaId) -> bool) -> bool {
    configs.iter().all(|voters| voters.iter().filter(|voter| counts(voter)).count() * 2 > voters.len())
}

fn leader_and_term(metrics: &RaftMetrics<TypeConfig>) -> (Option<ReplicaId>, u64) {
    (leader_replica(metrics), metrics.current_term)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use futures_util::poll;

    use super::HEIR_LAG_MAX;
    use crate::raft::liveness::{Claims, Condition};
    use crate::raft::replication::rpc::method;
    use crate::raft::testing::{Cluster, Fate, put};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn contacting_a_node_tells_it_what_is_committed() {
        let cluster = Cluster::start().await;
        let (tx, mut rejected) = tokio::sync::mpsc::unbounded_channel();
        cluster.net.judge(move |_, call| {
            if call.method != method::COMMITS {
                return Fate::Served;
            }
            tx.send(call.to).unwrap();
            Fate::Rejected
        });
        cluster.leader().write(0, put()).await;
        let last = cluster.leader().last_index();
        // One follower acknowledged the entry before it was committed, so it must be told of the commit
        // separately.
        let node = rejected.recv().await.unwrap();
        cluster.net.judge(|_, _| Fate::Served);
        cluster.leader().group.contact(node).await;
        cluster.node(node as usize - 1).reaches(last).await;
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_replica_that_hands_over_the_lead_is_told_of_commits_immediately() {
        let cluster = Cluster::start().await;
        let group = &cluster.leader().group;
        assert!(!group.has_listeners());
        group.transfer(2).await;
        assert!(group.has_listeners());
        cluster.node(1).group.led().await.unwrap();
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_transfer_waits_until_the_next_leader_has_nearly_the_whole_log() {
        let cluster = Cluster::start().await;
        let group = &cluster.leader().group;
        cluster.cut(1);
        for _ in 0..=HEIR_LAG_MAX {
            cluster.leader().write(0, put()).await;
        }
        let mut waiting = Box::pin(group.has_nearly_all(2));
        assert!(poll!(waiting.as_mut()).is_pending());
        cluster.heal(1);
        group.contact(2).await;
        waiting.await;
        assert!(group.lag_of(2).unwrap() <= HEIR_LAG_MAX);
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn one_follower_is_spare_while_the_other_is_alive_and_has_all_its_entries() {
        let cluster = Cluster::start().await;
        let group = &cluster.leader().group;
        let followers = [2, 3];
        let spares = || followers.into_iter().filter(|replica| group.is_spare(*replica)).collect::<Vec<_>>();
        let liveness = &group.node.liveness;
        let come = async |expected: &[u64]| {
            while spares() != expected {
                tokio::task::yield_now().await;
            }
        };
        assert!(spares().is_empty());
        for node in followers {
            liveness.set_linked(node.into(), true);
            // Far in the future, so that the nodes count as alive for the whole test.
            let later = Instant::now() + Duration::from_secs(3_600);
            liveness.responded(node.into(), later);
            liveness.heard(node.into(), 1, Condition::default(), Claims::new(), later);
        }
        // In group 0 the voter with the highest id is the last one in the election order.
        let [other, spare] = followers;
        come(&[spare]).await;

        cluster.cut(other as usize - 1);
        cluster.leader().write(0, put()).await;
        come(&[]).await;
        cluster.heal(other as usize - 1);
        come(&[spare]).await;
        liveness.set_demoted(vec![other.into()]);
        come(&[other]).await;
        assert_eq!(group.heir(), Some(spare));
        liveness.set_linked(spare.into(), false);
        assert!(spares().is_empty());
        assert_eq!(group.heir(), Some(other), "a demoted node is the last heir");
        liveness.assume_alive(spare.into());
        liveness.set_demoted(Vec::new());
        come(&[spare]).await;
        liveness.set_linked(other.into(), false);
        assert!(spares().is_empty());
        cluster.stop().await;
    }
}
