//! Replicas of one group in one process. Tests can cut the connections between them, make chosen calls fail,
//! and see all calls.

use std::collections::{HashMap, HashSet};
use std::future::poll_fn;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::Config;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use openraft::storage::RaftLogStorage;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    PATIENCE, append, append_with_ids, compact, dump, id, journal_options, narrow, newest_first, numbered,
    open_disk, put, recovery_settings, trim, watermark,
};
use crate::conversation::{Action, Command};
use crate::journal::{Disk, Journal};
use crate::metrics::Metrics;
use crate::peer::{CallError, Lane, Rejected};
use crate::raft::group::{self, Group, Members, NodeContext};
use crate::raft::liveness::Liveness;
use crate::raft::log::log_store::LogStore;
use crate::raft::recovery;
use crate::raft::replication::network::{Network, RaftTransport};
use crate::raft::replication::rpc::{self, Address, method};
use crate::raft::service::{Hosted, RaftService};
use crate::raft::types::{Entry, LeaderId, Proposal, Vote};
use crate::store::{Failure, GroupStore, Label, SharedStore};

const GROUP: u16 = 0;

/// What happens to a call.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Fate {
    Served,
    /// Served, but the response is lost.
    Lost,
    /// Served, but the response only arrives when [`Net::deliver`] is called.
    Late,
    Rejected,
}

/// A call from one node to another.
pub(crate) struct Call {
    pub(crate) from: u128,
    pub(crate) to: u128,
    pub(crate) method: u16,
    pub(crate) body: Bytes,
}

impl Call {
    /// The entries in an append request. Empty for other calls.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        if self.method != method::APPEND {
            return Vec::new();
        }
        let (_, reader) = Address::split("append", &self.body).unwrap();
        rpc::decode_append(&self.body, reader).unwrap().entries
    }
}

type Judge = Box<dyn FnMut(&Net, &Call) -> Fate + Send>;

/// The network between the nodes.
#[derive(Default)]
pub(crate) struct Net {
    services: Mutex<HashMap<u128, Arc<RaftService>>>,
    cut: Mutex<HashSet<u128>>,
    judge: Mutex<Option<Judge>>,
    delivered: CancellationToken,
    /// The calls that were served, with their responses.
    seen: Mutex<Vec<(Call, Bytes)>>,
}

impl Net {
    pub(crate) fn judge(&self, judge: impl FnMut(&Self, &Call) -> Fate + Send + 'static) {
        *self.judge.lock() = Some(Box::new(judge));
    }

    /// From now on this service serves the calls to a node.
    pub(crate) fn serve(&self, node: u128, service: RaftService) {
        self.services.lock().insert(node, Arc::new(service));
    }

    /// Cuts off a node: it can neither be called nor call others.
    pub(crate) fn cut(&self, node: u128) {
        self.cut.lock().insert(node);
    }

    /// Delivers all late responses. Later ones are no longer delayed.
    pub(crate) fn deliver(&self) {
        self.delivered.cancel();
    }

    /// Calls `of` for each served call of this method and its response, and returns the results.
    pub(crate) fn seen<T>(&self, method: u16, of: impl Fn(&Call, &Bytes) -> T) -> Vec<T> {
        let seen = self.seen.lock();
        seen.iter()
            .filter(|(call, _)| call.method == method)
            .map(|(call, response)| of(call, response))
            .collect()
    }

    fn route(&self, call: &Call) -> Result<(Arc<RaftService>, Fate), CallError> {
        let is_cut = {
            let cut = self.cut.lock();
            cut.contains(&call.from) || cut.contains(&call.to)
        };
        if is_cut {
            return Err(CallError::NotSent("cut off".into()));
        }
        let service = self.services.lock().get(&call.to).cloned();
        let service = service.ok_or_else(|| CallError::NotSent("down".into()))?;
        let fate = self.judge.lock().as_mut().map_or(Fate::Served, |judge| judge(self, call));
        Ok((service, fate))
    }

    async fn call(&self, call: Call, limit: Duration) -> Result<Bytes, CallError> {
        let (service, fate) = self.route(&call)?;
        if fate == Fate::Rejected {
            return Err(CallError::Rejected("as the test wants".into()));
        }
        let served = serve(service, call.method, call.body.clone());
        let served = timeout(limit, served).await.unwrap_or_else(|_| Err(CallError::Lost("late".into())));
        match fate {
            Fate::Lost => return Err(CallError::Lost("as the test wants".into())),
            Fate::Late => self.delivered.cancelled().await,
            Fate::Served | Fate::Rejected => {}
        }
        let response = served?;
        self.seen.lock().push((call, response.clone()));
        Ok(response)
    }
}

/// Serves a call as a peer does: calls are polled first in the order of their arrival, and run to the end
/// even if the caller gives up.
async fn serve(service: Arc<RaftService>, method: u16, body: Bytes) -> Result<Bytes, CallError> {
    let mut call = Box::pin(async move { service.handle(method, body).await });
    let served = match poll_fn(|cx| Poll::Ready(call.as_mut().poll(cx))).await {
        Poll::Ready(served) => served,
        Poll::Pending => tokio::spawn(call).await.unwrap_or_else(|_| Err(Rejected("panicked".into()))),
    };
    served.map_err(|Rejected(text)| CallError::Rejected(text))
}

struct Loopback {
    from: u128,
    net: Arc<Net>,
}

impl RaftTransport for Loopback {
    fn call(
        &self,
        to: u128,
        _lane: Lane,
        method: u16,
        body: Vec<Bytes>,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        let call = Call { from: self.from, to, method, body: body.concat().into() };
        Box::pin(self.net.call(call, limit))
    }
}

fn command(n: usize, action: Action) -> Bytes {
    Command::new(id(n), 1_000, action).encode()
}

#[derive(Default)]
struct Replicas(Mutex<Option<Arc<Group>>>);

impl Hosted for Replicas {
    fn group(&self, _group: u16) -> Option<Arc<Group>> {
        self.0.lock().clone()
    }

    fn may_grant_pre_vote(&self, _group: u16) -> bool {
        true
    }
}

/// A node with one replica.
pub(crate) struct TestNode {
    pub(crate) id: u128,
    pub(crate) group: Arc<Group>,
    pub(crate) journal: Journal,
    replicas: Arc<Replicas>,
    pub(crate) shared: Arc<SharedStore>,
    pub(crate) liveness: Arc<Liveness>,
    pub(crate) net: Arc<Net>,
}

impl TestNode {
    /// Recovers a node's files and opens the log of its replica.
    async fn open(dir: &Path, id: u128) -> (Arc<GroupStore>, LogStore, Arc<SharedStore>) {
        let disk: Arc<dyn Disk> = open_disk(dir);
        let settings = recovery_settings(dir, 1);
        let mut recovered = recovery::recover(&settings, &journal_options(), &disk, &Metrics::new()).unwrap();
        let (store, log) = recovered.groups.remove(0);
        let log = LogStore::new(GROUP, recovered.journal, log);
        if log.with(|log| log.replica) == 0 {
            log.adopt(id as u64).await.unwrap();
        }
        (store, log, recovered.shared)
    }

    async fn start(
        dir: &Path,
        id: u128,
        net: &Arc<Net>,
        config: &Arc<Config>,
        first_voters: Option<&Members>,
    ) -> Self {
        let (store, log, shared) = Self::open(dir, id).await;
        if let Some(voters) = first_voters {
            log.begin_with(group::first_entry(voters)).await.unwrap();
        }
        let journal = log.journal().clone();
        let liveness = Arc::<Liveness>::default();
        let context = NodeContext {
            node_id: id,
            config: config.clone(),
            network: Network::new(
                Arc::new(Loopback { from: id, net: net.clone() }),
                None,
                shared.metrics.clone(),
            ),
            liveness: liveness.clone(),
            failure: Failure::default(),
        };
        let group = Group::start(store, log, &Arc::new(context)).await.unwrap();
        let replicas = Arc::new(Replicas(Mutex::new(Some(group.clone()))));
        net.serve(id, RaftService::new(replicas.clone()));
        Self { id, group, journal, replicas, shared, liveness, net: net.clone() }
    }

    /// Stops the node without a checkpoint, as a crash would. Returns once its files are closed.
    async fn kill(self) {
        let Self { id, group, journal, replicas, shared, net, .. } = self;
        net.services.lock().remove(&id);
        replicas.0.lock().take();
        group.shutdown().await;
        drop((group, replicas));
        close(journal, shared).await;
    }

    pub(crate) async fn write(&self, n: usize, action: Action) {
        self.propose(command(n, action)).await;
    }

    /// Proposes a write without waiting for its result.
    pub(crate) async fn begin_write(&self, n: usize, action: Action) {
        let proposal = Proposal { command: command(n, action), at: None };
        self.group.raft.client_write_ff(proposal, None).await.unwrap();
    }

    /// Keeps the replica from applying entries until the returned guard is dropped.
    pub(crate) async fn hold_up(&self) -> DropGuard {
        hold_up(&self.group).await
    }

    async fn propose(&self, command: Bytes) {
        self.group.raft.client_write(Proposal { command, at: None }).await.unwrap();
    }

    /// Creates a conversation with full runs, idempotency keys, ids of events and a summary, or adds more
    /// to it.
    pub(crate) async fn fill(&self, n: usize) {
        self.write(n, put()).await;
        for key in 0..3 {
            let texts = numbered(&format!("message {n}.{key}"), 50);
            let append = if key == 1 { append_with_ids } else { append };
            self.write(n, append(&texts, Some(key))).await;
        }
        self.write(n, compact("summary")).await;
        self.propose(watermark([(n, 140)].into_iter())).await;
        if n % 2 == 1 {
            self.write(n, narrow()).await;
            self.propose(trim(n)).await;
            assert_eq!(self.group.store.read(&id(n), |c, _| c.trimmed_seq()).unwrap(), Some(128));
        }
    }

    /// The end of the log. Not from openraft's metrics: a write may return before they show its entry.
    pub(crate) fn last_index(&self) -> u64 {
        self.group.log.with(|log| log.last()).unwrap().index
    }

    /// Waits until this node leads and accepts writes.
    async fn leads(&self) {
        let wait = self.group.raft.wait(Some(PATIENCE));
        // The leader has no lease before it has heard from another voter.
        wait.metrics(|m| m.state.is_leader() && m.last_quorum_acked.is_some(), "lead").await.unwrap();
    }

    /// Waits until the log contains the entry at `index`.
    pub(crate) async fn has(&self, index: u64) {
        let wait = self.group.raft.wait(Some(PATIENCE));
        wait.metrics(|m| m.last_log_index >= Some(index), "receive").await.unwrap();
    }

    /// Waits until the entry at `index` is applied.
    pub(crate) async fn reaches(&self, index: u64) {
        let wait = self.group.raft.wait(Some(PATIENCE));
        wait.applied_index_at_least(Some(index), "catch up").await.unwrap();
    }

    pub(crate) async fn checkpoint(&self) {
        let store = self.group.store.clone();
        tokio::task::spawn_blocking(move || store.checkpoint_synced()).await.unwrap().unwrap();
    }

    /// Purges the whole log, so that replicas that lack some of it need a snapshot.
    pub(crate) async fn purge(&self) {
        self.checkpoint().await;
        let raft = &self.group.raft;
        raft.trigger().snapshot().await.unwrap();
        let upto = self.last_index();
        let wait = raft.wait(Some(PATIENCE));
        wait.metrics(|m| m.snapshot.is_some_and(|at| at.index >= upto), "snapshot").await.unwrap();
        raft.trigger().purge_log(upto).await.unwrap();
        let wait = raft.wait(Some(PATIENCE));
        wait.metrics(|m| m.purged.is_some_and(|at| at.index >= upto), "purge").await.unwrap();
    }

    pub(crate) fn dumps(&self, conversations: usize) -> Vec<String> {
        let store = &self.group.store;
        let digest = |n| store.read(&id(n), |c, _| c.logical_digest()).unwrap();
        (0..conversations).map(|n| format!("{:?} {}", digest(n), dump(store, n))).collect()
    }
}

/// Keeps a replica from applying entries until the returned guard is dropped.
pub(crate) async fn hold_up(group: &Group) -> DropGuard {
    let busy = CancellationToken::new();
    let held = CancellationToken::new();
    let until = busy.clone();
    let holds = held.clone();
    let holding = group.raft.external_state_machine_request(move |_| {
        Box::pin(async move {
            holds.cancel();
            until.cancelled().await;
        })
    });
    holding.await.unwrap();
    held.cancelled().await;
    busy.drop_guard()
}

/// Returns once the files are closed.
async fn close(journal: Journal, shared: Arc<SharedStore>) {
    tokio::task::spawn_blocking(move || journal.shutdown()).await.unwrap();
    let index = Arc::downgrade(&shared.index);
    drop(shared);
    while index.strong_count() > 0 {
        tokio::task::yield_now().await;
    }
}

pub(crate) struct Cluster {
    pub(crate) dirs: Vec<TempDir>,
    pub(crate) net: Arc<Net>,
    config: Arc<Config>,
    nodes: Vec<Option<TestNode>>,
}

impl Cluster {
    /// Starts three replicas. The first one leads.
    pub(crate) async fn start() -> Self {
        // There are no heartbeats in these tests, so the lease must last for a whole test.
        let election_timeout_min = 60_000;
        let election_timeout_max = 120_000;
        let config = Config { election_timeout_min, election_timeout_max, ..Config::clone(&group::config()) };
        Self::of(3, config.into()).await
    }

    /// Starts `size` replicas. The first one leads.
    pub(crate) async fn of(size: u64, config: Arc<Config>) -> Self {
        let cluster = Self::bootstrap(size, config, Arc::default()).await;
        cluster.leader().leads().await;
        cluster.leader().reaches(cluster.leader().last_index()).await;
        cluster
    }

    /// Starts `size` replicas, and does not wait for the election that the first one calls.
    pub(crate) async fn bootstrap(size: u64, config: Arc<Config>, net: Arc<Net>) -> Self {
        let dirs: Vec<TempDir> = (0..size).map(|_| tempfile::tempdir().unwrap()).collect();
        let voters: Members = (1..=size).map(|id| (id, id.into())).collect();
        let mut nodes = Vec::new();
        // The first replica starts last, so that the others get its request for votes.
        for (dir, id) in dirs.iter().zip(voters.values()).rev() {
            nodes.insert(0, Some(TestNode::start(dir.path(), *id, &net, &config, Some(&voters)).await));
        }
        Self { dirs, net, config, nodes }
    }

    pub(crate) fn node(&self, i: usize) -> &TestNode {
        self.nodes[i].as_ref().expect("it runs")
    }

    pub(crate) fn leader(&self) -> &TestNode {
        self.node(0)
    }

    /// Fills these conversations, one after the other.
    pub(crate) async fn fill(&self, conversations: Range<usize>) {
        for n in conversations {
            self.leader().fill(n).await;
        }
    }

    pub(crate) async fn launch(&mut self, i: usize) {
        self.nodes[i] =
            Some(TestNode::start(self.dirs[i].path(), i as u128 + 1, &self.net, &self.config, None).await);
    }

    pub(crate) async fn kill(&mut self, i: usize) {
        self.nodes[i].take().expect("it runs").kill().await;
    }

    pub(crate) async fn restart(&mut self, i: usize) {
        self.kill(i).await;
        self.launch(i).await;
    }

    /// Deletes everything on a stopped node except for its last vote.
    pub(crate) async fn lose_all_but_vote(&self, i: usize, vote: Vote) {
        let dir = self.dirs[i].path();
        for part in ["journal", "index"] {
            std::fs::remove_dir_all(dir.join(part)).unwrap();
        }
        let (store, mut log, shared) = TestNode::open(dir, i as u128 + 1).await;
        log.save_vote(&vote).await.unwrap();
        let journal = log.journal().clone();
        drop((store, log));
        close(journal, shared).await;
    }

    /// Whether one node would vote for another. Leases do not matter, as if the leader itself had asked the
    /// candidate to take over.
    pub(crate) async fn votes_for(&self, voter: usize, candidate: usize) -> bool {
        self.try_vote(voter, candidate).await.expect("it responds")
    }

    /// Like [`Self::votes_for`]. `None` if the voter rejects the call.
    pub(crate) async fn try_vote(&self, voter: usize, candidate: usize) -> Option<bool> {
        let voter = voter as u64 + 1;
        let from = candidate as u64 + 1;
        let (vote, last) = self.node(candidate).group.log.with(|log| (log.vote.unwrap(), log.last()));
        let leader_id = LeaderId { term: vote.leader_id.term + 1, node_id: from };
        let mut request = VoteRequest::new(Vote { leader_id, committed: false }, last);
        request.leadership_transfer_from = self.node(voter as usize - 1).group.log.with(|log| log.vote);
        let body = rpc::encode_vote(Address { group: GROUP, replica: voter }, &request);
        let call = Call { from: from.into(), to: voter.into(), method: method::VOTE, body };
        let response = self.net.call(call, PATIENCE).await.ok()?;
        Some(rpc::decode_vote_response(&response).unwrap().vote_granted)
    }

    pub(crate) fn cut(&self, i: usize) {
        self.net.cut(i as u128 + 1);
    }

    pub(crate) fn heal(&self, i: usize) {
        self.net.cut.lock().remove(&(i as u128 + 1));
    }

    /// Makes the other nodes elect the second one, whatever the first one hears of it.
    pub(crate) async fn depose(&self) {
        let (vote, last) = self.leader().group.log.with(|log| (log.vote.unwrap(), log.last()));
        for i in [2, 1] {
            let raft = &self.node(i).group.raft;
            raft.handle_transfer_leader(TransferLeaderRequest::new(vote, 2, last)).await.unwrap().unwrap();
        }
        self.node(1).leads().await;
    }

    /// Waits until all nodes have applied the whole log, and checks that they contain the same.
    pub(crate) async fn agree(&self, conversations: usize) -> Vec<String> {
        let last = self.leader().last_index();
        self.leader().reaches(last).await;
        let expected = self.leader().dumps(conversations);
        for node in self.nodes.iter().flatten() {
            node.reaches(last).await;
            assert_eq!(node.dumps(conversations), expected, "node {}", node.id);
            node.group.store.ensure_verified().unwrap();
            // The lists are not completed here after a restart.
            if let Ok(listed) = node.shared.lists.positions(Label::ALL, None, 10_000) {
                assert_eq!(listed, newest_first([&*node.group.store].into_iter()), "node {}", node.id);
            }
        }
        expected
    }

    pub(crate) async fn stop(self) {
        for node in self.nodes.into_iter().flatten() {
            node.kill().await;
        }
    }
}
