//! The handle by which the rest of the node uses its shards, and the state that it shares.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::bodies::archive::{Archive, ColdStore};
use super::bodies::memory::ResponseMemory;
use super::fence::Fences;
use super::others::OthersState;
use super::protocol::RequiredProtocol;
use super::reads::recount::CountCache;
use super::reads::reduced::PlaceholderCache;
use super::reads::turns::ScanTurns;
use super::replies::Assembly;
use super::routing::attached::Attached;
use super::routing::limits::ServedLimits;
use super::routing::placement::group_of;
use super::types::errors::Unavailable;
use super::upkeep::erasures::ErasureUpkeep;
use super::upkeep::hold::Hold;
use crate::conversation::ConversationId;
use crate::store::Failure;
use crate::tokens::Estimator;

/// Maximum number of bytes of commands that are proposed here and have no outcome yet. More proposals wait.
pub(super) const PROPOSED_BYTES_MAX: usize = 64 << 20;
/// Upper bound of what the headers of a segment, a batch, a frame and an entry add to a command.
const SEGMENT_OVERHEAD_BYTES: usize = 8 << 10;

/// The shards of a node. Cheap to clone.
#[derive(Clone)]
pub struct Shards {
    pub(super) state: Arc<ShardsState>,
    pub(super) fences: Fences,
}

pub(super) struct ShardsState {
    /// Set once recovery is done. Before that, the API serves health checks only.
    pub attached: OnceLock<Attached>,
    pub proposed_bytes: Semaphore,
    /// Reads the bodies of trimmed messages.
    pub archive: Archive,
    /// For bodies that are read from the disk for responses in progress.
    pub response_memory: ResponseMemory,
    pub placeholders: PlaceholderCache,
    pub counts: Arc<CountCache>,
    pub scan_turns: ScanTurns,
    pub others: OthersState,
    window_bytes_max: OnceLock<u64>,
    fork_bytes_max: OnceLock<u64>,
    command_bytes_max: OnceLock<usize>,
    /// Limits of what is served for other nodes.
    pub served: ServedLimits,
    pub protocol: RequiredProtocol,
    pub erasing: ErasureUpkeep,
    pub hold: OnceLock<Arc<Hold>>,
    /// When each unfinished request for a fork began.
    pub forking: Mutex<Vec<Instant>>,
    pub assembly: Assembly,
    pub request_timeout: Duration,
    /// An operator has told this node, the only one of its cluster, to take no more writes.
    pub rejects_writes: AtomicBool,
    /// This node's replicas are moving to other nodes. It goes on serving.
    pub moving_out: AtomicBool,
    /// Held while digests are computed, since that reads the whole state.
    pub digesting: Arc<tokio::sync::Mutex<()>>,
    /// The process is about to stop. Requests that have arrived are still served.
    pub leaving: AtomicBool,
    pub was_ready: AtomicBool,
    /// The groups that had no leader at the last check of readiness, and since when.
    pub electing: Mutex<BTreeMap<u16, Instant>>,
    /// Returns what this node still has to get from the cluster before it is ready for the first time.
    pub lacking_share: OnceLock<Box<dyn Fn() -> Option<String> + Send + Sync>>,
    pub failure: Failure,
}

impl Shards {
    /// Creates shards that are starting until [`Shards::attach`]. `request_timeout` limits how long a read
    /// waits for a quorum, and how long a proposal may stay pending before its outcome counts as unknown.
    /// `estimator` is the one that counts new messages by default.
    pub fn new(failure: Failure, request_timeout: Duration, estimator: Estimator) -> Self {
        let state = ShardsState {
            attached: OnceLock::new(),
            proposed_bytes: Semaphore::new(PROPOSED_BYTES_MAX),
            archive: Archive::new(),
            response_memory: ResponseMemory::new(request_timeout),
            placeholders: PlaceholderCache::new(),
            counts: Arc::new(CountCache::new(estimator)),
            scan_turns: ScanTurns::new(crate::workers::available_cores()),
            others: OthersState::new(),
            window_bytes_max: OnceLock::new(),
            fork_bytes_max: OnceLock::new(),
            command_bytes_max: OnceLock::new(),
            served: ServedLimits::new(),
            protocol: RequiredProtocol::default(),
            erasing: ErasureUpkeep::default(),
            hold: OnceLock::new(),
            forking: Mutex::default(),
            assembly: Assembly::default(),
            request_timeout,
            rejects_writes: AtomicBool::new(false),
            moving_out: AtomicBool::new(false),
            digesting: Arc::default(),
            leaving: AtomicBool::new(false),
            was_ready: AtomicBool::new(false),
            electing: Mutex::default(),
            lacking_share: OnceLock::new(),
            failure,
        };
        Self::of(Arc::new(state))
    }

    /// A handle without a fence.
    pub(super) fn of(state: Arc<ShardsState>) -> Self {
        Self { state, fences: Fences::default() }
    }

    /// Sets where trimmed messages are read from. Only the first call counts.
    pub fn set_cold_store(&self, store: Arc<dyn ColdStore>) {
        self.state.archive.set(store);
    }

    /// Rejects windows that take more than `bytes_max` in a response between nodes. Only the first call
    /// counts.
    pub fn bound_windows(&self, bytes_max: u64) {
        let _ = self.state.window_bytes_max.set(bytes_max);
    }

    /// Holds the expiries that long stops have made overdue. Call it before [`Shards::attach`].
    pub fn hold_expiries(&self, hold: Arc<Hold>) {
        let _ = self.state.hold.set(hold);
    }

    /// Empties the cache of reduced messages, which may still contain erased content.
    pub fn forget_placeholders(&self) {
        self.state.placeholders.clear();
    }

    /// Rejects forks whose initial state exceeds `bytes_max`, since that state is one log entry. Only the
    /// first call counts.
    pub fn bound_forks(&self, bytes_max: u64) {
        let _ = self.state.fork_bytes_max.set(bytes_max);
    }

    /// Rejects commands that do not fit into a journal segment of this size. Only the first call counts.
    pub fn bound_commands(&self, segment_bytes: usize) {
        let _ = self.state.command_bytes_max.set(segment_bytes.saturating_sub(SEGMENT_OVERHEAD_BYTES));
    }

    pub(super) fn command_bytes_max(&self) -> usize {
        self.state.command_bytes_max.get().copied().unwrap_or(usize::MAX)
    }

    pub(super) fn fork_bytes_max(&self) -> u64 {
        self.state.fork_bytes_max.get().copied().unwrap_or(u64::MAX)
    }

    /// The most bytes of messages in one response.
    pub fn window_bytes_max(&self) -> u64 {
        self.state.window_bytes_max.get().copied().unwrap_or(u64::MAX)
    }

    /// Stops or resumes accepting writes; reads go on. For the only node of a cluster.
    pub fn reject_writes(&self, reject: bool) {
        self.state.rejects_writes.store(reject, Ordering::Relaxed);
    }

    pub fn rejects_writes(&self) -> bool {
        self.state.rejects_writes.load(Ordering::Relaxed)
    }

    /// Makes the node unready while its replicas move to other nodes. It goes on serving by forwarding
    /// requests.
    pub fn set_moving_out(&self, moving_out: bool) {
        self.state.moving_out.store(moving_out, Ordering::Relaxed);
        if moving_out {
            // If the drain is cancelled, the node is ready again once it has all the groups that it should
            // have.
            self.state.was_ready.store(false, Ordering::Relaxed);
        }
    }

    /// Keeps the node from becoming ready until `lacking` returns `None`. Only the first call counts.
    pub fn require_share(&self, lacking: impl Fn() -> Option<String> + Send + Sync + 'static) {
        let _ = self.state.lacking_share.set(Box::new(lacking));
    }

    /// Marks the node as about to stop.
    pub fn leave(&self) {
        self.state.leaving.store(true, Ordering::Relaxed);
    }

    /// Whether the node is about to stop.
    pub fn is_leaving(&self) -> bool {
        self.state.leaving.load(Ordering::Relaxed)
    }

    /// The IDs of this node and of the conversation's likely leader, which serves it without forwarding.
    /// `None` on a single node, and during an election.
    pub fn node_and_leader(&self, id: &ConversationId) -> Option<[u128; 2]> {
        let attached = self.attached().ok()?;
        Some([attached.local.node_id(), attached.likely_leader(group_of(id))?])
    }

    pub(super) fn attached(&self) -> Result<&Attached, Unavailable> {
        self.state.attached.get().ok_or(Unavailable::Starting)
    }
}
