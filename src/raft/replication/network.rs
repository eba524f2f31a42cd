//! Raft's calls to replicas on other nodes.
//!
//! A call that fails grants nothing. If the other node certainly did not serve it, openraft gets
//! `Unreachable` and backs off. If it may have been served, openraft gets a network error and retries a few
//! times immediately.

use std::future::Future;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{self, BoxFuture, Either};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, v2::RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio::task::unconstrained;
use tracing::{info, warn};

use super::commits::{Commit, Commits, Told};
use super::log_ends::LogEnds;
use super::losses::{Acknowledged, Rejections};
use super::rpc::bodies::{self, BodiesRequest};
use super::rpc::{self, Address, AppendResponse, Appended, Barrier, method};
use super::send_snapshot;
use super::snapshot_pace::SnapshotPace;
use crate::metrics::{Metrics, Retried};
use crate::peer::{CallError, Lane, Peers};
use crate::raft::log::codec::RecordError;
use crate::raft::log::log_store::LogStore;
use crate::raft::snapshots::snapshot::{GroupSnapshot, Snapshot};
use crate::raft::types::{Host, LogId, ReplicaId, TypeConfig, Vote};
use crate::store::OwnCopy;

/// How many append requests to one replica may be in flight.
const APPENDS_IN_FLIGHT: usize = 8;
/// How long a replica may take to write entries or its vote to disk. After that the link counts as broken.
const WRITE_LIMIT: Duration = Duration::from_secs(5);
/// How long a replica may take to say whether it has voted for a later leader.
const CONFIRM_LIMIT: Duration = Duration::from_secs(2);
/// How long a replica may take to say where its log ends. A candidate waits for its vote meanwhile.
const END_LIMIT: Duration = Duration::from_millis(250);
/// First and longest wait after a replica could not be reached.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// Carries Raft's calls to other nodes.
pub trait RaftTransport: Send + Sync + 'static {
    /// Calls `method` on the node `to` and waits at most `limit` for the response. Calls on one lane arrive
    /// in the order in which their futures are first polled.
    fn call(
        &self,
        to: u128,
        lane: Lane,
        method: u16,
        body: Vec<Bytes>,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>>;
}

/// The transport of a node that has no peers.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoPeers;

impl RaftTransport for NoPeers {
    fn call(
        &self,
        _to: u128,
        _lane: Lane,
        _method: u16,
        _body: Vec<Bytes>,
        _limit: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(async { Err(CallError::NotSent("this node has no peers".into())) })
    }
}

impl RaftTransport for Peers {
    fn call(
        &self,
        to: u128,
        lane: Lane,
        method: u16,
        body: Vec<Bytes>,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(async move { Peers::call(self, to, lane, method, &body, limit).await })
    }
}

/// A replica's response when it is asked whether a leader still leads.
pub(crate) enum Confirmation {
    /// The replica has not voted for a later leader.
    Confirmed,
    /// The replica has voted for a later leader.
    Denied,
    /// The replica did not respond, or does not run on that node.
    Missed,
}

/// Sends calls for all groups of this node. The groups share one limit for sending snapshots.
#[derive(Clone)]
pub(crate) struct Network {
    transport: Arc<dyn RaftTransport>,
    commits: Commits,
    pub(in crate::raft) snapshot_pace: Arc<SnapshotPace>,
    metrics: Metrics,
}

impl Network {
    /// `snapshot_bytes_per_second` limits the total rate at which this node sends snapshots to other nodes.
    pub(crate) fn new(
        transport: Arc<dyn RaftTransport>,
        snapshot_bytes_per_second: Option<u64>,
        metrics: Metrics,
    ) -> Self {
        let commits = Commits::new(transport.clone(), metrics.clone());
        let snapshot_pace = Arc::new(SnapshotPace::new(snapshot_bytes_per_second));
        Self { transport, commits, snapshot_pace, metrics }
    }

    /// Asks a replica on another node whether it has voted for a later leader than this one.
    pub(crate) async fn confirm(&self, node: u128, to: Address, leader: Vote) -> Confirmation {
        let body = vec![rpc::encode_confirm(to, leader)];
        let response = self.transport.call(node, Lane::Log, method::CONFIRM, body, CONFIRM_LIMIT).await;
        match response.map(|response| rpc::decode_confirm_response(&response)) {
            Ok(Ok(true)) => Confirmation::Confirmed,
            Ok(Ok(false)) => Confirmation::Denied,
            _ => Confirmation::Missed,
        }
    }

    /// Asks several replicas on another node, in one call, whether they have voted for a later leader.
    /// Returns whether each replica has confirmed its leader. The result is empty if the node did not
    /// respond, or runs a release that does not know this call.
    pub(crate) async fn confirm_all(&self, node: u128, requests: &[(Address, Vote)]) -> Vec<bool> {
        let body = vec![rpc::encode_votes(requests)];
        let response = self.transport.call(node, Lane::Log, method::CONFIRM_ALL, body, CONFIRM_LIMIT).await;
        let response = response.ok().and_then(|response| rpc::decode_confirm_all_response(&response).ok());
        response.unwrap_or_default()
    }

    /// Sends the votes of replicas here to their leader, and returns its read indexes in the same order.
    /// `None` if the votes do not confirm every group.
    pub(crate) async fn read_indexes(
        &self,
        leader: u128,
        votes: &[(Address, Vote)],
        limit: Duration,
    ) -> Result<Option<Vec<u64>>, CallError> {
        let body = vec![rpc::encode_votes(votes)];
        let response =
            match self.transport.call(leader, Lane::Control, method::READ_INDEXES, body, limit).await {
                Err(CallError::Rejected(_)) => return Ok(None),
                response => response?,
            };
        Ok(rpc::decode_read_indexes(&response, votes.len()).ok())
    }

    /// Asks a replica on another node where its log ends. `None` if it does not respond.
    pub(crate) async fn end_of(&self, node: u128, to: Address, vote: Vote) -> Option<LogId> {
        // Send a pre-vote request that cannot succeed, since its candidate has no log. The response still
        // reports where the replica's log ends.
        let body = vec![rpc::encode_vote(to, &VoteRequest::new(vote, None))];
        let response = self.transport.call(node, Lane::Control, method::PRE_VOTE, body, END_LIMIT).await;
        rpc::decode_vote_response(&response.ok()?).ok()?.last_log_id
    }

    /// Asks the leader of a group to commit a blank entry, the *barrier*. The node `healing` may have lost
    /// entries, and is whole again once it has stored the barrier. Returns `None` if none is committed.
    pub(crate) async fn barrier(&self, leader: u128, group: u16, healing: u128) -> Option<Barrier> {
        let body = vec![Barrier::encode_request(group, healing)];
        let response = self.transport.call(leader, Lane::Log, method::BARRIER, body, WRITE_LIMIT).await;
        Barrier::decode(&response.ok()?).ok()
    }

    /// Asks a replica on another node for its copies of some bodies.
    pub(crate) async fn bodies(
        &self,
        node: u128,
        to: Address,
        request: &BodiesRequest,
        limit: Duration,
    ) -> Result<Vec<OwnCopy>, CallError> {
        let response =
            self.transport.call(node, Lane::Bulk, method::BODIES, vec![request.encode(to)], limit).await?;
        bodies::decode_response(&response).map_err(|error| CallError::Lost(error.to_string()))
    }

    /// Tells a replica on another node of a commit, soon. Must be called within a tokio runtime.
    pub(crate) fn tell(&self, node: u128, to: Address, commit: Commit) {
        self.commits.tell(node, to, commit);
    }

    /// The factory of one group's clients.
    pub(crate) fn of(&self, log: LogStore) -> NetworkFactory {
        NetworkFactory { log, ends: Arc::default(), acknowledged: Arc::default(), network: self.clone() }
    }
}

/// Makes the clients with which one group calls its replicas on other nodes.
#[derive(Clone)]
pub(crate) struct NetworkFactory {
    log: LogStore,
    ends: Arc<LogEnds>,
    acknowledged: Arc<Acknowledged>,
    network: Network,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Client;

    async fn new_client(&mut self, target: ReplicaId, host: &Host) -> Client {
        Client {
            network: self.network.clone(),
            log: self.log.clone(),
            ends: self.ends.clone(),
            acknowledged: self.acknowledged.clone(),
            rejections: Rejections::default(),
            node: host.node_id,
            to: Address { group: self.log.group, replica: target },
            has_listeners: AtomicBool::new(true),
            snapshot_rejected: AtomicBool::new(false),
        }
    }
}

/// Sends the calls of one group to one of its replicas on another node.
pub(crate) struct Client {
    network: Network,
    /// The log of the group on this node.
    log: LogStore,
    ends: Arc<LogEnds>,
    acknowledged: Arc<Acknowledged>,
    rejections: Rejections,
    pub(super) node: u128,
    pub(in crate::raft) to: Address,
    /// Whether a client may be following a conversation of the group on that node.
    has_listeners: AtomicBool,
    /// Whether a rejection of a snapshot was logged.
    snapshot_rejected: AtomicBool,
}

impl Client {
    pub(in crate::raft) fn pace(&self) -> &SnapshotPace {
        &self.network.snapshot_pace
    }

    async fn call(
        &self,
        lane: Lane,
        method: u16,
        body: Vec<Bytes>,
        limit: Duration,
    ) -> Result<Bytes, RPCError<TypeConfig>> {
        self.network.transport.call(self.node, lane, method, body, limit).await.map_err(failed)
    }

    /// Sends one request of a snapshot. openraft makes a client for each transfer and retries with it, so a
    /// rejection is logged once per transfer.
    pub(super) async fn call_for_snapshot(
        &self,
        method: u16,
        body: Vec<Bytes>,
        limit: Duration,
    ) -> Result<Bytes, RPCError<TypeConfig>> {
        let response = self.network.transport.call(self.node, Lane::Bulk, method, body, limit).await;
        if let Err(CallError::Rejected(reason)) = &response
            && !self.snapshot_rejected.swap(true, Ordering::Relaxed)
        {
            let Address { group, replica } = self.to;
            let node = Host { node_id: self.node };
            info!(event = "snapshot_refused", group, replica, %node, %reason, "it is tried again");
        }
        response.map_err(failed)
    }

    /// Tells the replica of a commit, soon.
    fn tell(&self, commit: Commit) {
        self.log.send_delays.will_tell(Some(commit.upto));
        self.network.commits.tell(self.node, self.to, commit);
    }

    async fn append(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
        lane: Lane,
    ) -> Result<Appended, RPCError<TypeConfig>> {
        self.log.send_delays.will_tell(rpc.leader_commit);
        let body = rpc::encode_append(self.to, rpc);
        let response = self.call(lane, method::APPEND, body, WRITE_LIMIT).await?;
        rpc::decode_append_response(&response).map_err(undecodable)
    }

    /// Sends one request of a stream. Returns its response, and whether the stream continues after it.
    async fn append_of_stream(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
        lane: Lane,
        told: &Mutex<Told>,
    ) -> Streamed {
        let last = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        let asked = Instant::now();
        if let Some(known) = self.ends.known_response(self.to.replica, &rpc) {
            let response =
                result_of(known, &rpc).and_then(|result| self.acknowledged(rpc.vote, result, asked));
            let is_success = matches!(response, Ok(Ok(_)));
            return (response, if is_success { ControlFlow::Continue(()) } else { ControlFlow::Break(()) });
        }
        let response = match self.append(&rpc, lane).await {
            Ok(Appended { response, has_listeners, next }) => {
                self.log.send_delays.responded(self.to.replica, asked.elapsed());
                let had_listeners = self.has_listeners.swap(has_listeners, Ordering::Relaxed);
                if has_listeners && !had_listeners {
                    // End the delays, since the delay after this request may have begun before the response
                    // reported the listeners.
                    self.log.send_delays.end_all();
                }
                if let (AppendResponse::Conflict, Some(lacking)) = (&response, rpc.prev_log_id) {
                    self.lacks(lacking, next, &rpc).await;
                }
                result_of(response, &rpc).and_then(|result| self.acknowledged(rpc.vote, result, asked))
            }
            Err(error) => {
                self.count_retry(Retried::Entries);
                // Commits may need the other followers now.
                self.log.send_delays.end_all();
                Err(error)
            }
        };
        match &response {
            Ok(Ok(upto)) if *upto == last => {
                if let Some(commit) = told.lock().responded(rpc.vote, last, rpc.leader_commit) {
                    self.tell(commit);
                }
                (response, ControlFlow::Continue(()))
            }
            _ => (response, ControlFlow::Break(())),
        }
    }

    /// Records what a response acknowledges. A stale response becomes an error, so that openraft asks again.
    fn acknowledged(&self, leader: Vote, response: AppendResult<TypeConfig>, asked: Instant) -> StreamItem {
        if let Ok(Some(upto)) = response {
            let noted = self.acknowledged.has(leader, self.to.replica, upto, asked);
            noted.map_err(|stale| NetworkError::new(&stale))?;
        }
        Ok(response)
    }

    /// The replica lacks an entry. Either the leader is still searching for where the logs agree, or the
    /// replica has lost entries that it had acknowledged.
    async fn lacks(&self, lacking: LogId, next: Option<u64>, rpc: &AppendEntriesRequest<TypeConfig>) {
        let Address { group, replica } = self.to;
        if let Some(upto) = self.acknowledged.lost(rpc.vote, replica, lacking) {
            let from = next.unwrap_or(lacking.index).min(lacking.index);
            let entries = upto.index + 1 - from;
            // Report no loss for a healing node: it has discarded these entries itself, and has logged why.
            if self.log.barriers.lock().get(&replica).is_none_or(|barrier| upto.index > *barrier) {
                self.network.metrics.lost_entries_total.inc_by(entries);
                let node = Host { node_id: self.node };
                warn!(event = "acknowledged_entries_lost", group, replica, %node, from, entries, "they are sent again");
            }
            // The replica's log no longer ends where it did when it voted.
            self.ends.forget(replica, rpc.vote.leader_id.term);
            if let Some(committed) = rpc.leader_commit {
                self.tell(Commit { vote: rpc.vote, upto: committed.min(upto) });
            }
        }
        let pause = self.rejections.pause(lacking);
        if !pause.is_zero() {
            self.count_retry(Retried::Entries);
        }
        tokio::time::sleep(pause).await;
    }

    fn count_retry(&self, what: Retried) {
        self.network.metrics.retries_of(what).inc();
    }

    async fn ask_for_vote(
        &self,
        method: u16,
        rpc: &VoteRequest<TypeConfig>,
        limit: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = vec![rpc::encode_vote(self.to, rpc)];
        let response = self.call(Lane::Control, method, body, limit).await?;
        rpc::decode_vote_response(&response).map_err(undecodable)
    }

    /// Whether a request of a stream must be sent. If not, its commit reaches the follower through
    /// [`Commits`].
    fn sends(&self, rpc: &AppendEntriesRequest<TypeConfig>, told: &Mutex<Told>) -> bool {
        let said = told.lock().asks(rpc);
        if let Err(Some(commit)) = said {
            self.tell(commit);
        }
        said.is_ok()
    }
}

type StreamItem = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;
type Streamed = (StreamItem, ControlFlow<()>);

fn result_of(response: AppendResponse, rpc: &AppendEntriesRequest<TypeConfig>) -> StreamItem {
    let invalid = || NetworkError::from_string("a conflict without a log id to conflict with").into();
    response.result(rpc).ok_or_else(invalid)
}

fn lane_of(rpc: &AppendEntriesRequest<TypeConfig>) -> Lane {
    let sizes = rpc.entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.command.len(),
        _ => 0,
    });
    Lane::for_command(sizes.max().unwrap_or(0))
}

fn failed(error: CallError) -> RPCError<TypeConfig> {
    match error {
        CallError::NotSent(_) | CallError::Rejected(_) => Unreachable::from_string(error).into(),
        CallError::Lost(_) => NetworkError::from_string(error).into(),
    }
}

pub(in crate::raft) fn undecodable(error: RecordError) -> RPCError<TypeConfig> {
    Unreachable::new(&error).into()
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = GroupSnapshot;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> StreamItem {
        result_of(self.append(&rpc, lane_of(&rpc)).await?.response, &rpc)
    }

    /// The pipeline of requests to one follower:
    ///
    /// 1. After a request with entries the next one may be delayed, see [`crate::raft::log::send_delays`].
    /// 2. Requests that only tell of a commit are taken out. They get no response, and the commit is sent by
    ///    `commits`.
    /// 3. Up to [`APPENDS_IN_FLIGHT`] requests are in flight. Responses come in the order of the requests.
    ///    Lanes keep no order between them, so a request on the bulk lane is in flight alone.
    /// 4. The stream ends with the first response that is not a full success.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, StreamItem>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let client = &*self;
        let told = Arc::new(Mutex::new(Told::default()));
        let asked = told.clone();
        let paced = stream::unfold((input, None), move |(mut input, sent)| async move {
            if let Some((leader, sent)) = sent
                && !client.has_listeners.load(Ordering::Relaxed)
            {
                client.log.send_delays.wait(leader, client.to.replica, sent).await;
            }
            let rpc = input.next().await?;
            // Only requests with entries are followed by a delay. Heartbeats are not.
            let sent = rpc.entries.last().map(|entry| (rpc.vote, entry.log_id.index));
            Some((rpc, (input, sent)))
        });
        let sent = paced.filter_map(move |rpc| future::ready(client.sends(&rpc, &asked).then_some(rpc)));
        let shared = Arc::new((told, RwLock::new(())));
        let append = move |rpc| {
            let shared = shared.clone();
            async move {
                let (told, flight) = &*shared;
                let lane = lane_of(&rpc);
                // Disable tokio's cooperative budget, since a request that yielded here could be overtaken.
                let _turn = match lane {
                    Lane::Bulk => Either::Left(unconstrained(flight.write()).await),
                    _ => Either::Right(unconstrained(flight.read()).await),
                };
                client.append_of_stream(rpc, lane, told).await
            }
        };
        let responses = sent.map(append).buffered(APPENDS_IN_FLIGHT).boxed();
        let until_broken = stream::unfold(Some(responses), |responses| async {
            let mut responses = responses?;
            let (response, flow) = responses.next().await?;
            Some((response, flow.is_continue().then_some(responses)))
        });
        Box::pin(async move { Ok(until_broken.boxed()) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // Wait longer than openraft's own limit: openraft still counts a late vote while the election is
        // running.
        let response = self.ask_for_vote(method::VOTE, &rpc, WRITE_LIMIT).await?;
        if let Some(last) = response.last_log_id.filter(|_| response.vote_granted)
            && self.log.with(|log| log.has(&last))
        {
            self.ends.voted(self.to.replica, rpc.vote.leader_id.term, last.index);
        }
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_for_vote(method::PRE_VOTE, &rpc, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.ends.forget(self.to.replica, vote.leader_id.term);
        let upto = snapshot.meta.last_log_id;
        let asked = Instant::now();
        let sent = tokio::select! {
            closed = cancel => return Err(closed.into()),
            sent = send_snapshot::snapshot(self, vote, snapshot) => sent,
        };
        let sent = sent.and_then(|sent| self.acknowledged(vote, Ok(upto), asked).map(|_| sent));
        Ok(sent.inspect_err(|_| self.count_retry(Retried::Snapshot))?)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = vec![rpc::encode_transfer(self.to, &rpc)];
        let response = self.call(Lane::Control, method::TRANSFER_LEADER, body, option.hard_ttl()).await?;
        rpc::decode_transfer_response(&response).map_err(undecodable)
    }

    fn backoff(&self) -> Option<Backoff> {
        let (first, longest) = BACKOFF;
        let waits = std::iter::successors(Some(first), move |wait| Some((*wait * 2).min(longest)));
        Some(Backoff::new(waits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::testing::Cluster;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn replicas_follow_and_one_that_was_cut_off_catches_up_by_the_log() {
        let cluster = Cluster::start().await;
        cluster.fill(0..3).await;
        cluster.agree(3).await;
        cluster.cut(2);
        cluster.fill(2..5).await;
        while cluster.leader().shared.metrics.retries_of(Retried::Entries).get() == 0 {
            tokio::task::yield_now().await;
        }
        cluster.heal(2);
        cluster.agree(5).await;
        assert!(cluster.net.seen(method::SNAPSHOT_BEGIN, |_, _| ()).is_empty(), "no snapshot was needed");
        cluster.stop().await;
    }
}
