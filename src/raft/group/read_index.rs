//! Confirms linearizable reads: the leader asks the voters whether it still leads, after the reads have
//! arrived.
//!
//! openraft's own method does not suffice. It looks at when a follower was last heard, and can take a late
//! response to an append request for the response to a heartbeat that was never sent. A leader that was
//! stopped for longer than its lease could find such responses unread, and confirm a read although another
//! replica leads by now.
//!
//! The result is a log index that includes everything that any client has seen on any replica. A follower may
//! apply a commit before the leader does. A read or a stream there then shows it first. So the index covers
//! what is applied here *and* every commit that a follower was told of. A reader waits until its replica has
//! applied the log up to that index.
//!
//! A voter reports whether it has voted for a later leader. It writes a vote to disk before granting it. So
//! once a majority has reported no later vote, no other leader was elected before those reports.
//!
//! A listing reads all groups together. A node then asks each other node at most once, for all groups that it
//! leads: see [`read_indexes`]. For the groups that it follows, the node sends its own votes to the leader:
//! see [`read_indexes_from`]. The node reads these votes after the listing has arrived, so they count as its
//! confirmations. Among three voters, the leader then has a majority without asking another node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use tokio::time::timeout;

use super::leadership::{LeaderView, is_quorum};
use super::{Group, ReadFailure};
use crate::peer::CallError;
use crate::raft::replication::network::Confirmation;
use crate::raft::replication::rpc::Address;
use crate::raft::types::{ReplicaId, Vote};

/// How long a quorum may take to renew the lease.
const LEASE_ROUND_MAX: Duration = Duration::from_secs(2);
/// How long a combined round for many groups waits for the voters. Groups that are still unconfirmed then ask
/// separately.
const TOGETHER_MAX: Duration = Duration::from_millis(250);
/// How long a combined round waits before it also asks the last node, which a majority usually does not need.
const SPARE_NODE_DELAY: Duration = Duration::from_millis(25);

/// A read index that voters are asked to confirm.
struct Round {
    index: u64,
    view: LeaderView,
    /// The voters that have confirmed, including the leader.
    confirmed_by: Vec<ReplicaId>,
    /// Whether `confirmed_by` is a majority.
    is_confirmed: bool,
}

impl Round {
    fn new(index: u64, view: LeaderView) -> Self {
        let leader = view.vote.leader_id.node_id;
        let mut round = Self { index, view, confirmed_by: Vec::new(), is_confirmed: false };
        round.confirm(leader);
        round
    }

    /// The other voters, each with its node.
    fn others(&self) -> impl Iterator<Item = (ReplicaId, u128)> {
        let members = self.view.members.membership();
        members.nodes().filter_map(move |(replica, host)| {
            let is_other_voter = *replica != self.view.vote.leader_id.node_id
                && members.get_joint_config().iter().any(|voters| voters.contains(replica));
            is_other_voter.then_some((*replica, host.node_id))
        })
    }

    fn confirm(&mut self, voter: ReplicaId) {
        self.confirmed_by.push(voter);
        let voters = self.view.members.membership().get_joint_config();
        self.is_confirmed = is_quorum(voters, |voter| self.confirmed_by.contains(voter));
    }
}

impl Group {
    /// On the leader: returns a log index for a linearizable read. A replica that has applied this index
    /// reflects every write that was acknowledged before this call, and everything that a client had seen on
    /// any replica.
    pub async fn read_index(&self) -> Result<u64, ReadFailure> {
        if !self.is_leader() {
            return Err(ReadFailure::NotLeader);
        }
        if let Some(applied) = self.applied_alone() {
            // Learners may have applied commits that this leader has not applied yet.
            return Ok(applied.max(self.log.send_delays.highest_told()));
        }
        self.reads.confirm(&self.this, Self::ask_voters).await
    }

    /// On the leader: a read index for a follower that had this vote after its read arrived. `None` if leader
    /// and follower together are not a majority, or if either has voted for a later leader.
    pub(in crate::raft) fn read_index_for(&self, follower: ReplicaId, vote: Vote) -> Option<u64> {
        let mut round = self.begin_round().filter(|round| vote <= round.view.vote)?;
        round.confirm(follower);
        self.end_round(&round).ok().filter(|_| round.is_confirmed)
    }

    /// This replica's address and vote. `None` if it is silent, since it may have lost a later vote.
    fn own_vote(&self) -> Option<(Address, Vote)> {
        if self.log.is_silent() {
            return None;
        }
        let vote = self.log.with(|log| log.vote.filter(|_| log.replica == self.replica()))?;
        Some((Address { group: self.number(), replica: self.replica() }, vote))
    }

    /// Whether the local state can serve a linearizable read without a read index. Asks no other node, so
    /// this can be true only for a group's sole voter.
    ///
    /// A listing calls this for all groups, so the result is cached until the metrics change. The cache is
    /// not used if another replica was told of a commit, since that replica may be ahead.
    pub(crate) fn is_current(&self) -> bool {
        let told = self.log.send_delays.highest_told();
        let version = self.metrics.version();
        if told == 0 && self.current_with.load(Ordering::Relaxed) == version {
            return true;
        }
        let is_current = self.applied_alone().is_some_and(|applied| applied >= told);
        if is_current {
            self.current_with.store(version, Ordering::Relaxed);
        }
        is_current
    }

    /// The applied index, if this replica leads as the only voter. Then it has applied everything that it
    /// acknowledged, and no other replica can lead. Once it has applied an entry of this term, it has also
    /// applied what an earlier process acknowledged.
    fn applied_alone(&self) -> Option<u64> {
        let term = {
            let metrics = self.metrics.borrow_watched();
            let leads_alone = metrics.state.is_leader() && self.is_sole_voter_in(&metrics);
            leads_alone.then_some(metrics.current_term)?
        };
        self.store.applied().filter(|at| at.term == term).map(|at| at.index)
    }

    /// Makes openraft hear from a quorum, so that it accepts writes again. This is not enough to confirm a
    /// read.
    pub(super) async fn renew_lease(&self) -> bool {
        self.leases.confirm(&self.this, Self::hear_from_quorum).await.is_ok()
    }

    async fn hear_from_quorum(self: Arc<Self>) -> Result<u64, ReadFailure> {
        match timeout(LEASE_ROUND_MAX, self.raft.get_read_linearizer(ReadPolicy::ReadIndex)).await {
            Ok(Ok(linearizer)) => Ok(linearizer.read_log_id().index()),
            _ => Err(ReadFailure::NotLeader),
        }
    }

    /// Begins a round that confirms a read index. `None` if this replica does not lead.
    fn begin_round(&self) -> Option<Round> {
        let view = self.leader_view()?;
        // Once an entry of this leadership is applied here, so is everything that earlier leaders
        // acknowledged. This leader applies a write before it acknowledges it. Without such an entry the
        // reader must wait for the whole log. The view comes from metrics, which may lag behind even the
        // commits that followers were told of.
        let known = self.applied_in(&view).map_or(view.last, |at| at.index);
        let index = known.max(self.log.send_delays.highest_told());
        Some(Round::new(index, view))
    }

    /// The index of a round that a majority has confirmed, unless this replica has voted for a later leader
    /// meanwhile.
    fn end_round(&self, round: &Round) -> Result<u64, ReadFailure> {
        let is_mine = self.log.with(|log| log.vote <= Some(round.view.vote));
        if is_mine { Ok(round.index) } else { Err(ReadFailure::NotLeader) }
    }

    async fn ask_voters(self: Arc<Self>) -> Result<u64, ReadFailure> {
        let mut round = self.begin_round().ok_or(ReadFailure::NotLeader)?;
        let group = self.number();
        let vote = round.view.vote;
        let others: Vec<(ReplicaId, u128)> = round.others().collect();
        let asked = others.into_iter().map(async |(replica, node)| {
            let to = Address { group, replica };
            (replica, self.node.network.confirm(node, to, vote).await)
        });
        let mut responses: FuturesUnordered<_> = asked.collect();
        let mut is_deposed = false;
        while !round.is_confirmed {
            match responses.next().await {
                Some((replica, Confirmation::Confirmed)) => round.confirm(replica),
                Some((_, Confirmation::Denied)) => {
                    is_deposed = true;
                    // The heartbeat makes the core notice the later leader too. An error means that the group
                    // has stopped, which is reported elsewhere.
                    let _ = self.raft.trigger().heartbeat().await;
                }
                Some((_, Confirmation::Missed)) => {}
                None if is_deposed => return Err(ReadFailure::NotLeader),
                None => {
                    return Err(ReadFailure::Unavailable("a quorum did not confirm the read in time".into()));
                }
            }
        }
        self.end_round(&round)
    }
}

/// Read indexes of many groups, in the same order. Asks another node once for all groups that are led
/// here. `None` for a group that this does not settle: it has to be asked separately.
pub(in crate::raft) async fn read_indexes(groups: &[Option<Arc<Group>>]) -> Vec<Option<u64>> {
    let mut rounds: Vec<Option<Round>> =
        groups.iter().map(|group| group.as_ref().and_then(|group| group.begin_round())).collect();
    // After a timeout, the rounds that were confirmed so far still count.
    let _ = timeout(TOGETHER_MAX, ask_together(groups, &mut rounds)).await;
    let end = |(group, round): (&Option<Arc<Group>>, Option<Round>)| {
        let round = round.filter(|round| round.is_confirmed)?;
        group.as_ref()?.end_round(&round).ok()
    };
    groups.iter().zip(rounds).map(end).collect()
}

/// Read indexes of groups that another node leads, in the same order. Takes one call to that node. `None` if
/// the votes of the replicas here do not confirm them all.
pub(in crate::raft) async fn read_indexes_from(
    leader: u128,
    groups: &[Option<Arc<Group>>],
    limit: Duration,
) -> Result<Option<Vec<u64>>, CallError> {
    let votes: Option<Vec<_>> = groups.iter().map(|group| group.as_ref()?.own_vote()).collect();
    let (Some(votes), Some(first)) = (votes, groups.iter().flatten().next()) else { return Ok(None) };
    first.node.network.read_indexes(leader, &votes, limit).await
}

/// The confirmations that one node is asked for.
#[derive(Default)]
struct Batch {
    requests: Vec<(Address, Vote)>,
    /// For each request, the position of its round.
    positions: Vec<usize>,
}

/// Returns once a majority has confirmed every round, or all nodes have responded.
async fn ask_together(groups: &[Option<Arc<Group>>], rounds: &mut [Option<Round>]) {
    let Some(first) = groups.iter().flatten().next() else { return };
    let here = &first.node;
    let mut batches: BTreeMap<u128, Batch> = BTreeMap::new();
    for (at, (group, round)) in groups.iter().zip(&*rounds).enumerate() {
        let (Some(group), Some(round)) = (group, round) else { continue };
        for (replica, node) in round.others() {
            let batch = batches.entry(node).or_default();
            batch.requests.push((Address { group: group.number(), replica }, round.view.vote));
            batch.positions.push(at);
        }
    }
    // Three voters have a majority without any one node. Leave out an unresponsive node if there is one, or
    // else a demoted one.
    let demoted = here.liveness.demoted();
    let usefulness = |node: &u128| (here.liveness.is_responsive(*node), !demoted.contains(node));
    let spare = batches.keys().copied().min_by_key(usefulness);
    let spare = spare.and_then(|node| batches.remove_entry(&node));
    let ask = |(node, batch): (u128, Batch)| async move {
        let confirmed = here.network.confirm_all(node, &batch.requests).await;
        (batch, confirmed)
    };
    let mut responses: FuturesUnordered<_> = batches.into_iter().map(ask).collect();
    if timeout(SPARE_NODE_DELAY, count_responses(&mut responses, rounds)).await != Ok(true) {
        responses.extend(spare.map(ask));
        count_responses(&mut responses, rounds).await;
    }
}

/// Adds responses to their rounds until all rounds are confirmed. Returns false if the responses end first.
async fn count_responses(
    responses: &mut (impl Stream<Item = (Batch, Vec<bool>)> + Unpin),
    rounds: &mut [Option<Round>],
) -> bool {
    while !rounds.iter().flatten().all(|round| round.is_confirmed) {
        let Some((batch, confirmed)) = responses.next().await else { return false };
        for (((to, _), at), is_confirmed) in batch.requests.into_iter().zip(batch.positions).zip(confirmed) {
            if is_confirmed && let Some(round) = &mut rounds[at] {
                round.confirm(to.replica);
            }
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::replication::rpc::method;
    use crate::raft::testing::{Cluster, Fate, put};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_read_is_confirmed_only_for_a_leader_with_a_majority() {
        let cluster = Cluster::start().await;
        cluster.leader().write(0, put()).await;
        // All replicas need the entry, so that any of them may be elected.
        cluster.agree(1).await;
        let leader = &cluster.leader().group;
        let applied = || leader.store.applied().unwrap().index;
        assert_eq!(leader.read_index().await.unwrap(), applied());
        cluster.cut(1);
        assert_eq!(leader.read_index().await.unwrap(), applied(), "two of three are enough");
        cluster.heal(1);
        assert!(matches!(cluster.node(1).group.read_index().await, Err(ReadFailure::NotLeader)));

        cluster.cut(0);
        assert!(matches!(leader.read_index().await, Err(ReadFailure::Unavailable(_))));
        cluster.depose().await;
        assert!(leader.is_leader(), "as far as it knows");
        cluster.heal(0);
        assert!(matches!(leader.read_index().await, Err(ReadFailure::NotLeader)));
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn each_node_is_asked_once_for_many_groups() {
        let cluster = Cluster::start().await;
        cluster.leader().write(0, put()).await;
        cluster.agree(1).await;
        // The same group several times, which the voters cannot tell from several groups.
        let leader = cluster.leader().group.clone();
        let follower = cluster.node(1).group.clone();
        let groups = [Some(leader.clone()), None, Some(follower), Some(leader.clone())];
        let applied = leader.store.applied().map(|at| at.index);
        assert_eq!(read_indexes(&groups).await, [applied, None, None, applied]);
        assert!(cluster.net.seen(method::CONFIRM_ALL, |_, _| ()).len() <= 2);
        assert!(cluster.net.seen(method::CONFIRM, |_, _| ()).is_empty());
        for follower in [1, 2] {
            cluster.cut(follower);
            assert_eq!(read_indexes(&groups[..1]).await, [applied], "two of three are enough");
            cluster.heal(follower);
        }

        cluster.cut(0);
        assert_eq!(read_indexes(&groups[..1]).await, [None]);
        cluster.depose().await;
        cluster.heal(0);
        assert!(leader.is_leader(), "as far as it knows");
        assert_eq!(read_indexes(&groups[..1]).await, [None]);
        drop((groups, leader));
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_follower_confirms_its_own_read_unless_it_knows_a_later_leader() {
        let cluster = Cluster::start().await;
        cluster.leader().write(0, put()).await;
        cluster.agree(1).await;
        let ask = async |node| {
            let groups = [Some(cluster.node(2).group.clone())];
            read_indexes_from(node, &groups, Duration::from_secs(30)).await.unwrap()
        };
        let leader = &cluster.leader().group;
        assert_eq!(ask(1).await, Some(vec![leader.store.applied().unwrap().index]));
        assert!(cluster.net.seen(method::CONFIRM_ALL, |_, _| ()).is_empty());
        assert_eq!(ask(2).await, None, "that node does not lead");
        let (own, vote) = leader.own_vote().unwrap();
        for replica in [own.replica, 99] {
            assert_eq!(leader.read_index_for(replica, vote), None, "it takes a second voter");
        }

        cluster.cut(0);
        cluster.depose().await;
        assert!(leader.is_leader(), "as far as it knows");
        let (follower, vote) = cluster.node(2).group.own_vote().unwrap();
        assert_eq!(leader.read_index_for(follower.replica, vote), None);
        cluster.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_read_falls_behind_what_a_follower_has_shown() {
        for voters in [[1, 2, 3].as_slice(), &[1]] {
            let cluster = Cluster::start().await;
            let leader = cluster.leader();
            let (voters, learners) =
                (1..=3).map(|id| (id, id.into())).partition(|(id, _)| voters.contains(id));
            leader.group.replace_members(&voters, &learners).await.unwrap();
            leader.write(0, put()).await;
            cluster.agree(1).await;
            assert_eq!(leader.group.is_sole_voter(), voters.len() == 1);

            let busy = leader.hold_up().await;
            let last = leader.last_index() + 1;
            leader.begin_write(1, put()).await;
            cluster.node(1).reaches(last).await;
            assert!(leader.group.applied_index() < last);
            assert_eq!(leader.group.read_index().await.unwrap(), last);
            drop(busy);
            leader.group.wait_applied(last).await.unwrap();
            cluster.stop().await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn responses_that_were_read_late_confirm_no_read() {
        let cluster = Cluster::start().await;
        cluster.leader().write(0, put()).await;
        cluster.agree(1).await;
        // The leader's requests arrive, but the responses are late, and other nodes cannot reach the leader.
        cluster.net.judge(|_, call| match (call.from, call.to, call.method) {
            (1, _, method::APPEND) => Fate::Late,
            (_, 1, _) => Fate::Rejected,
            _ => Fate::Served,
        });
        let last = cluster.leader().last_index() + 1;
        cluster.leader().begin_write(1, put()).await;
        for i in [1, 2] {
            cluster.node(i).has(last).await;
        }
        cluster.depose().await;
        cluster.node(1).write(2, put()).await;

        cluster.net.deliver();
        cluster.leader().reaches(last).await;
        let deposed = &cluster.leader().group;
        assert!(deposed.is_leader(), "as far as it knows");
        assert!(matches!(deposed.read_index().await, Err(ReadFailure::NotLeader)));
        cluster.stop().await;
    }
}
