//! One running replica of a Raft group. Writes and reads of the group go through it.
//!
//! - [`bootstrap`]: how a new group gets its first leader.
//! - [`leadership`]: which replica leads.
//! - [`members`]: which replicas belong to the group.
//! - [`read_index`]: how a read is confirmed.
//! - [`missing`]: acknowledged entries that a replica has lost.
//! - [`bodies`]: how damaged messages come from other replicas.
//! - [`doubt`]: how a replica that has just started avoids harm if it lost data.
//! - [`healing`]: how a replica takes part again after its node has found that it lost data.

mod bodies;
mod bootstrap;
pub(super) mod candidates;
mod doubt;
pub(super) mod healing;
mod leadership;
mod members;
mod missing;
mod read_barrier;
mod read_index;

use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, ForwardReason, RaftError};
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Config, Raft, RaftMetrics, SnapshotPolicy};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::warn;

pub(super) use self::bootstrap::first_entry;
pub(super) use self::leadership::leader_node;
pub use self::members::{Members, MembershipError};
use self::read_barrier::ReadBarrier;
pub use self::read_barrier::ReadFailure;
pub(super) use self::read_index::{read_indexes, read_indexes_from};
use super::liveness::Liveness;
use super::log::log_store::LogStore;
use super::replication::network::Network;
use super::runtime::TO_STATE_MACHINE;
use super::state_machine::StateMachine;
use super::types::{AppliedProposal, LogId, Proposal, ReplicaId, TypeConfig};
use crate::conversation::Outcome;
use crate::store::{Failure, GroupStore};
use crate::trace::{self, Kind, Span};

/// The lease: a voter that has heard from a leader votes for no other one within this time.
pub(super) const LEASE_MS: u64 = 600;
/// How long a pre-vote may take. openraft requires this to be shorter than the lease.
const PRE_VOTE_MS: u64 = LEASE_MS - 10;
/// How often a write is tried, with a renewed lease before each new attempt. On an overloaded machine the
/// lease may expire again right after a quorum has responded.
const LEASE_RENEWALS_MAX: usize = 4;
/// How long a read waits at most until this node has applied what the leader confirmed.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);

/// Why a write through Raft has no outcome.
#[derive(Debug, Clone, thiserror::Error)]
pub enum WriteFailure {
    /// The command was rejected before it was appended. It has no effect.
    #[error("this node does not lead its group")]
    NotLeader,
    /// The command may have been applied, or may still be.
    #[error("{0}")]
    Unknown(String),
}

/// Why a replica could not be started.
#[derive(Debug, thiserror::Error)]
#[error("starting Raft group {group}: {reason}")]
pub struct NotStarted {
    group: u16,
    reason: String,
}

/// What all groups of a node share.
pub(crate) struct NodeContext {
    pub(crate) node_id: u128,
    pub(crate) config: Arc<Config>,
    pub(crate) network: Network,
    pub(crate) liveness: Arc<Liveness>,
    pub(crate) failure: Failure,
}

/// One replica of a Raft group, running on this node.
pub struct Group {
    pub(crate) raft: Raft<TypeConfig, StateMachine>,
    pub(crate) store: Arc<GroupStore>,
    pub(crate) log: LogStore,
    /// A reference to this group, for tasks that outlive the call that started them.
    this: Weak<Self>,
    replica: ReplicaId,
    node: Arc<NodeContext>,
    machine_ended: CancellationToken,
    leases: Arc<ReadBarrier>,
    reads: Arc<ReadBarrier>,
    /// The latest metrics of openraft's core. Never borrow them twice at the same time: this deadlocks with
    /// the core, which writes them.
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    /// The version of the metrics for which [`Group::is_current`] last returned true.
    current_with: AtomicU64,
    /// When this replica, as the leader, last asked another one to take over, and the term in which it did.
    handing_over: Mutex<Option<(u64, Instant)>>,
    /// See [`Group::missing_upto`].
    missing_upto: Mutex<Option<LogId>>,
    started: Instant,
    /// Whether it is settled that this replica lost nothing, or that a leader knows what it lost. See
    /// [`doubt`].
    doubt_ended: AtomicBool,
    /// Held while this replica calls an election.
    calling_election: tokio::sync::Mutex<()>,
}

impl Group {
    /// Starts the replica that the log belongs to. If it is the only voter, it elects itself.
    pub(crate) async fn start(
        store: Arc<GroupStore>,
        log: LogStore,
        node: &Arc<NodeContext>,
    ) -> Result<Arc<Self>, NotStarted> {
        let number = store.group();
        let started = Self::run(store, log, node).await;
        started.map_err(|error| NotStarted { group: number, reason: error.to_string() })
    }

    async fn run(
        store: Arc<GroupStore>,
        mut log: LogStore,
        node: &Arc<NodeContext>,
    ) -> Result<Arc<Self>, Box<dyn Error + Send + Sync>> {
        let replica = log.with(|log| log.replica);
        // The log may have belonged to another replica before, with its own `SendDelays`.
        log.send_delays = Arc::default();
        let machine = StateMachine::new(store.clone(), log.clone(), node.failure.clone());
        let machine_ended = machine.ended();
        let config = node.config.clone();
        let network = node.network.of(log.clone());
        let raft = Raft::new(replica, config, network, log.clone(), machine).await?;
        let group = Arc::new_cyclic(|this| Self {
            metrics: raft.metrics(),
            current_with: AtomicU64::new(u64::MAX),
            raft,
            store,
            log,
            this: this.clone(),
            replica,
            node: node.clone(),
            machine_ended,
            leases: Arc::default(),
            reads: Arc::default(),
            handing_over: Mutex::default(),
            missing_upto: Mutex::default(),
            started: Instant::now(),
            doubt_ended: AtomicBool::new(false),
            calling_election: tokio::sync::Mutex::default(),
        });
        let this = group.this.clone();
        group.store.set_replicas(this.clone());
        let is_spare = move |replica| this.upgrade().is_some_and(|group| group.is_spare(replica));
        group.log.send_delays.begin(group.number(), Box::new(is_spare));
        // A replica without entries knows no members, even if it has already voted.
        if group.log.with(|log| log.last().is_some()) {
            // The core publishes the membership a little after it has loaded it.
            let known = |m: &RaftMetrics<TypeConfig>| m.membership_config.voter_ids().next().is_some();
            group.raft.wait(None).metrics(known, "membership").await?;
        }
        if !group.is_healing() && (group.is_sole_voter() || group.calls_first_election()) {
            // Elect at once: there is no earlier leader whose timeout this replica would have to wait for.
            group.raft.trigger().elect(false).await?;
        }
        Ok(group)
    }

    pub fn number(&self) -> u16 {
        self.store.group()
    }

    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// Appends a command. Returns the outcome once the command is committed and applied here.
    pub async fn write(&self, command: Bytes) -> Result<Outcome, WriteFailure> {
        if !self.has_quorum_in_reach() {
            // This replica may still believe that it leads, but it cannot commit. A client can safely retry
            // after a rejection, but not after a proposal that hangs.
            return Err(WriteFailure::NotLeader);
        }
        let mut span = trace::begin("raft", Kind::Internal);
        if let Some(span) = &mut span {
            span.set("fastpaca.group", self.number());
        }
        let replicating = self.replicate(command);
        trace::within(span.as_ref(), replicating).await.inspect_err(|_| span.iter_mut().for_each(Span::fail))
    }

    async fn replicate(&self, command: Bytes) -> Result<Outcome, WriteFailure> {
        let snapshot_pace = &self.node.network.snapshot_pace;
        let measured = snapshot_pace.begin_write();
        for _ in 0..LEASE_RENEWALS_MAX {
            match self.raft.client_write(Proposal { command: command.clone(), at: None }).await {
                Ok(response) => {
                    if let Some(begun) = measured {
                        snapshot_pace.end_write(begun);
                    }
                    let AppliedProposal { outcome, times } = response.data;
                    if let (Some((begun, ended)), Some(mut span)) =
                        (times, trace::begin("apply", Kind::Internal))
                    {
                        span.at(begun, ended);
                    }
                    return outcome.ok_or_else(|| WriteFailure::Unknown("no outcome".into()));
                }
                // Only this error guarantees that nothing was appended. `LogEntryDiscarded` also names a
                // leader, but gives no such guarantee.
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                    // An idle leader must hear from a quorum before it may write. This is rare and its future
                    // is large, so it is boxed.
                    if to.reason != ForwardReason::LeaseExpired || !Box::pin(self.renew_lease()).await {
                        return Err(WriteFailure::NotLeader);
                    }
                }
                Err(_) if self.store.is_halted() => {
                    let why =
                        format!("group {} halted on a log entry that it could not apply", self.number());
                    return Err(WriteFailure::Unknown(why));
                }
                Err(error) => return Err(WriteFailure::Unknown(error.to_string())),
            }
        }
        Err(WriteFailure::NotLeader)
    }

    /// Returns once this replica has applied the entry at `index`. Fails after `CATCH_UP_MAX`.
    pub async fn wait_applied(&self, index: u64) -> Result<(), ReadFailure> {
        if self.applied_index() >= index {
            return Ok(());
        }
        let wait = self.raft.wait(Some(CATCH_UP_MAX));
        let applied = wait.applied_index_at_least(Some(index), "confirmed read").await;
        applied.map(drop).map_err(|_| ReadFailure::Unavailable("this node has not caught up in time".into()))
    }

    /// The highest term this replica has seen.
    pub fn term(&self) -> u64 {
        self.metrics.borrow_watched().current_term
    }

    /// How many entries are known to be committed but are not applied here yet.
    pub fn unapplied(&self) -> u64 {
        let metrics = self.metrics.borrow_watched();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        index(metrics.cluster_committed).saturating_sub(index(metrics.last_applied))
    }

    /// The latest metrics of openraft's core.
    pub(crate) fn metrics(&self) -> &WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>> {
        &self.metrics
    }

    /// Why the core has stopped. `None` if it is running, was asked to stop, or its group is halted.
    pub(crate) fn broken(&self) -> Option<String> {
        match &self.metrics.borrow_watched().running_state {
            Ok(()) | Err(Fatal::Stopped) => None,
            Err(fatal) => (!self.store.is_halted()).then(|| fatal.to_string()),
        }
    }

    pub(crate) fn applied_index(&self) -> u64 {
        self.store.applied().map_or(0, |at| at.index)
    }

    /// Stops the replica. When this returns, it applies nothing any more.
    pub(crate) async fn shutdown(&self) {
        if let Err(error) = self.raft.shutdown().await {
            warn!(event = "raft_shutdown_failed", group = self.number(), %error);
        }
        self.machine_ended.cancelled().await;
    }
}

/// The configuration of openraft. It has no timers for single groups, since the node drives heartbeats and
/// elections. `election_timeout_min` limits a pre-vote, and `election_timeout_max` is the lease.
pub(crate) fn config() -> Arc<Config> {
    let config = Config {
        cluster_name: "fastpaca".to_owned(),
        heartbeat_interval: PRE_VOTE_MS / 4,
        election_timeout_min: PRE_VOTE_MS,
        election_timeout_max: LEASE_MS,
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        enable_leader_restore: Some(false),
        enable_pre_vote: Some(true),
        // Lets the leader resend entries that a follower has lost. See `losses`.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::Never,
        // The checkpointer decides what is purged, by bytes and not by the number of entries.
        max_in_snapshot_log_to_keep: u64::MAX,
        state_machine_channel_size: Some(TO_STATE_MACHINE as u64),
        ..Config::default()
    };
    Arc::new(config.validate().expect("the configuration is constant"))
}
