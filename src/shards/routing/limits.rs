//! Limits of calls in flight between nodes, in both directions. More calls wait, or fail.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{timeout, timeout_at};

use super::attempt::Deadline;
use crate::shards::Unavailable;

/// Maximum number of requests that are forwarded to other nodes and have no response yet. More wait. A
/// connection serves a limited number of concurrent calls, including those of the Raft log. Two nodes that
/// forward many requests to each other must never reach that limit.
const FORWARDED_WRITES_MAX: usize = 256;
const FORWARDED_READS_MAX: usize = 256;
/// Maximum number of forwarded chunks of replies. They wait at the leader for their entry, and must not hold
/// up other writes.
const FORWARDED_CHUNKS_MAX: usize = 768;
/// Maximum number of forwarded reads of a fork's source, which a read of the fork waits for. With one limit
/// for both, nodes could wait for each other for ever.
const FORWARDED_SOURCE_READS_MAX: usize = 64;
/// Maximum number of waits of this node at other hosts. Watchers beyond that poll.
const FORWARDED_WAITS_MAX: usize = 256;

/// Maximum number of bytes of other nodes' commands in progress. More wait. This limit is separate from that
/// of this node's own proposals, which may wait for another node: with one limit for both, two nodes could
/// wait for each other for ever.
const SERVED_WRITE_BYTES_MAX: usize = 64 << 20;
/// Maximum number of concurrent reads of other nodes, each counted until its response is sent. Each may have
/// a page in memory. More wait.
const SERVED_READS_MAX: usize = 64;
/// Maximum number of concurrent reads of a fork's source for other nodes.
const SERVED_SOURCE_READS_MAX: usize = 32;
/// Maximum number of concurrent waits of other nodes, including those that their caller has given up. A
/// connection can serve more calls than this, so that Raft's calls always get through. More are rejected.
const SERVED_WAITS_MAX: usize = 512;

/// Limits of what this node asks of others.
pub(in crate::shards) struct CallLimits {
    writes: Semaphore,
    chunks: Semaphore,
    reads: Semaphore,
    source_reads: Semaphore,
    waits: Semaphore,
}

impl CallLimits {
    pub(super) fn new() -> Self {
        Self {
            writes: Semaphore::new(FORWARDED_WRITES_MAX),
            chunks: Semaphore::new(FORWARDED_CHUNKS_MAX),
            reads: Semaphore::new(FORWARDED_READS_MAX),
            source_reads: Semaphore::new(FORWARDED_SOURCE_READS_MAX),
            waits: Semaphore::new(FORWARDED_WAITS_MAX),
        }
    }

    /// Waits until one more write may be sent to another node.
    pub(super) async fn acquire_write(
        &self,
        has_chunks: bool,
        deadline: &Deadline,
    ) -> Result<SemaphorePermit<'_>, Unavailable> {
        acquire(if has_chunks { &self.chunks } else { &self.writes }, deadline).await
    }

    /// Waits until one more read may be sent to another node.
    pub(in crate::shards) async fn acquire_read(
        &self,
        deadline: &Deadline,
    ) -> Result<SemaphorePermit<'_>, Unavailable> {
        acquire(&self.reads, deadline).await
    }

    /// Waits until one more read of a fork's source may be sent to another node.
    pub(in crate::shards) async fn acquire_source_read(
        &self,
        deadline: &Deadline,
    ) -> Result<SemaphorePermit<'_>, Unavailable> {
        acquire(&self.source_reads, deadline).await
    }

    /// Returns a permit to wait at another host. `None` if this node has reached its limit of such waits.
    pub(in crate::shards) fn try_acquire_wait(&self) -> Option<SemaphorePermit<'_>> {
        self.waits.try_acquire().ok()
    }
}

async fn acquire<'a>(calls: &'a Semaphore, deadline: &Deadline) -> Result<SemaphorePermit<'a>, Unavailable> {
    let permit = timeout_at(deadline.respond_by, calls.acquire()).await;
    permit.ok().and_then(Result::ok).ok_or(Unavailable::TooManyForwarded)
}

/// Limits of what this node serves for others.
pub(in crate::shards) struct ServedLimits {
    write_bytes: Semaphore,
    reads: Arc<Semaphore>,
    source_reads: Arc<Semaphore>,
    waits: Semaphore,
}

impl ServedLimits {
    pub(in crate::shards) fn new() -> Self {
        Self {
            write_bytes: Semaphore::new(SERVED_WRITE_BYTES_MAX),
            reads: Arc::new(Semaphore::new(SERVED_READS_MAX)),
            source_reads: Arc::new(Semaphore::new(SERVED_SOURCE_READS_MAX)),
            waits: Semaphore::new(SERVED_WAITS_MAX),
        }
    }

    /// Waits until a command of this many bytes may be served.
    pub(in crate::shards) async fn acquire_write(
        &self,
        bytes: usize,
        wait_max: Duration,
    ) -> Result<SemaphorePermit<'_>, Unavailable> {
        let weight = bytes.min(SERVED_WRITE_BYTES_MAX) as u32;
        let permit = timeout(wait_max, self.write_bytes.acquire_many(weight)).await;
        permit.ok().and_then(Result::ok).ok_or(Unavailable::LeaderBusy)
    }

    /// Whether a write of another node is in progress.
    pub(in crate::shards) fn has_writes(&self) -> bool {
        self.write_bytes.available_permits() < SERVED_WRITE_BYTES_MAX
    }

    /// Waits until one more read may be served.
    pub(in crate::shards) async fn acquire_read(
        &self,
        wait_max: Duration,
    ) -> Result<OwnedSemaphorePermit, Unavailable> {
        let permit = timeout(wait_max, self.reads.clone().acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or(Unavailable::HostBusy)
    }

    /// Waits until one more read of a fork's source may be served.
    pub(in crate::shards) async fn acquire_source_read(
        &self,
        wait_max: Duration,
    ) -> Result<OwnedSemaphorePermit, Unavailable> {
        let permit = timeout(wait_max, self.source_reads.clone().acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or(Unavailable::HostBusy)
    }

    /// Returns a permit to serve another node's wait. `None` if too many waits are in progress here.
    pub(in crate::shards) fn try_acquire_wait(&self) -> Option<SemaphorePermit<'_>> {
        self.waits.try_acquire().ok()
    }
}
