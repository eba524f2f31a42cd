//! What the leader of a group does with the writes of replies before it proposes them.
//!
//! An entry costs far more than a chunk. So the writers of a group get their responses together, once per
//! interval, and the interval grows with the load. Each keeps one write in flight, so their next writes
//! arrive together too, and share an entry. Delaying the responses instead of the entry halves a chunk's time
//! to its readers. After a pause, and for the first chunk of a reply, nothing waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

use super::attached::Attached;
use super::local::LocalReplica;
use super::placement::META_GROUP;
use crate::conversation::{
    Action, CHUNK_PAGE_BYTES, ChunkWrite, Command, FrameLocation, MAX_CHUNK_WRITES, Outcome, Rejection,
};
use crate::peer::Beats;
use crate::raft::WriteFailure;

/// Most open replies of one group.
const OPEN_PER_GROUP_MAX: usize = 256;

/// Bounds of the time between two responses to a writer.
const INTERVAL_MIN: Duration = Duration::from_millis(40);
const INTERVAL_MAX: Duration = Duration::from_millis(240);
/// What a write in progress adds to the interval, for each replica of its group. Between the bounds, a node
/// thus stores about 500 writes a second.
const INTERVAL_PER_REPLICA: Duration = Duration::from_millis(2);
/// An entry waits for more writes for up to one of this many parts of the interval.
const GATHER_PARTS: u32 = 4;
/// A writer that sends this much in one write has more waiting. Pacing would only slow it down.
const BULK_BYTES: usize = CHUNK_PAGE_BYTES / 2;
/// Waits end at common times, so that the entries of many groups share a sync and a packet.
const GRID: Duration = Duration::from_millis(20);
/// How long to wait for an entry's outcome before it counts as unknown.
const COMMIT_MAX: Duration = Duration::from_secs(10);

type Written = Result<Outcome, WriteFailure>;

/// The writes of replies that wait at this node, for the groups that it leads.
pub(super) struct ReplyLanes {
    lanes: Vec<Arc<Lane>>,
    /// The writes in progress, each counted once for every replica of its group.
    load: AtomicU32,
}

#[derive(Default)]
struct Lane {
    gathered: Mutex<Gathered>,
    /// Held from counting the open replies until the beginning is applied.
    beginning: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Gathered {
    /// A task will propose these. Proposals are limited in bytes, which bounds this queue.
    waiting: Vec<Waiting>,
    /// The end of the newest interval.
    respond_at: Option<Instant>,
}

struct Waiting {
    /// An entry with one write.
    entry: Bytes,
    outcome: oneshot::Sender<Written>,
}

impl ReplyLanes {
    pub(super) fn new() -> Self {
        Self { lanes: (0..=META_GROUP).map(|_| Arc::default()).collect(), load: AtomicU32::new(0) }
    }
}

impl Attached {
    /// Proposes an entry with one write of chunks, together with others.
    pub(super) async fn write_chunks_here(&self, replica: &Arc<dyn LocalReplica>, entry: Bytes) -> Written {
        if ChunkWrite::is_first(&entry) || entry.len() >= BULK_BYTES {
            self.metrics().reply_entries_total.inc();
            return replica.write(entry).await;
        }
        let ReplyLanes { lanes, load } = &self.reply_lanes;
        let lane = &lanes[usize::from(replica.group())];
        let counted = Counted::new(load, self.placement().hosts(replica.group()).len().max(1) as u32);
        let ((outcome, written), now) = (oneshot::channel(), Instant::now());
        let respond_at = {
            let mut gathered = lane.gathered.lock();
            if gathered.waiting.is_empty() {
                let propose_at = gathered.schedule(now, counted.interval(), self.local.beats());
                let entries_total = self.metrics().reply_entries_total.clone();
                tokio::spawn(propose(lane.clone(), replica.clone(), propose_at, move || entries_total.inc()));
            }
            gathered.waiting.push(Waiting { entry, outcome });
            gathered.respond_at.unwrap_or(now)
        };
        let outcome = written
            .await
            .map_err(|_| WriteFailure::Unknown("the entry got no response in time".into()))??;
        // A writer that is rejected has to abort its model call, which must not wait.
        if matches!(&outcome, Outcome::Chunks(results) if results.iter().all(Result::is_ok)) {
            wait_until(respond_at).await;
        }
        Ok(outcome)
    }

    /// Proposes the beginning of a reply, unless the group has too many open ones.
    ///
    /// Apply cannot judge that: after a snapshot, other conversations may be ahead of the entry.
    pub(super) async fn begin_reply_here(&self, replica: &dyn LocalReplica, command: Bytes) -> Written {
        let _turn = self.reply_lanes.lanes[usize::from(replica.group())].beginning.lock().await;
        let store = replica.store();
        let adds_one = || {
            let (Command { id, guard, action, .. }, _) =
                Command::decode(command.clone(), FrameLocation::default()).ok()?;
            let Action::BeginReply(begin) = action else { return None };
            let must_wait = |open| open > 0 && !guard.if_replying.proceeds();
            store.read(&id, |c, _| !c.has_reply(&begin.reply) && !must_wait(c.open_replies())).ok()?
        };
        if store.open_replies().is_ok_and(|open| open >= OPEN_PER_GROUP_MAX) && adds_one() == Some(true) {
            return Ok(Outcome::Rejected(Rejection::TooManyReplies));
        }
        replica.write(command).await
    }
}

impl Gathered {
    /// Begins an interval, unless one is running. Returns when the next entry is to be proposed.
    fn schedule(&mut self, now: Instant, interval: Duration, beats: Beats) -> Instant {
        let within = |wait: Duration| beats.after(now + wait.saturating_sub(GRID), GRID);
        let Some(last) = self.respond_at.filter(|last| now < *last + interval) else {
            self.respond_at = Some(now);
            return now;
        };
        if last <= now {
            self.respond_at = Some(within(interval));
        }
        within(interval / GATHER_PARTS)
    }
}

/// Counts a write in the load while it is in progress.
struct Counted<'a> {
    load: &'a AtomicU32,
    replicas: u32,
}

impl Counted<'_> {
    fn new(load: &AtomicU32, replicas: u32) -> Counted<'_> {
        load.fetch_add(replicas, Ordering::Relaxed);
        Counted { load, replicas }
    }

    fn interval(&self) -> Duration {
        (INTERVAL_PER_REPLICA * self.load.load(Ordering::Relaxed)).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.load.fetch_sub(self.replicas, Ordering::Relaxed);
    }
}

/// Proposes the writes that a lane has gathered by `at`, and gives each its part of the outcome.
async fn propose(lane: Arc<Lane>, replica: Arc<dyn LocalReplica>, at: Instant, count_entry: impl Fn()) {
    wait_until(at).await;
    let mut waiting = std::mem::take(&mut lane.gathered.lock().waiting);
    while !waiting.is_empty() {
        let mut bytes = 0;
        let fitting = waiting.iter().take(MAX_CHUNK_WRITES).take_while(|write| {
            bytes += write.entry.len();
            bytes <= CHUNK_PAGE_BYTES
        });
        let count = fitting.count();
        let entry = ChunkWrite::join(waiting[..count].iter().map(|write| &write.entry));
        count_entry();
        let written = timeout(COMMIT_MAX, replica.write(entry)).await;
        let senders = waiting.drain(..count).map(|write| write.outcome);
        match written {
            Ok(Ok(Outcome::Chunks(results))) => senders
                .zip(results)
                .for_each(|(sender, result)| drop(sender.send(Ok(Outcome::Chunks(vec![result]))))),
            Ok(Err(failure)) => senders.for_each(|sender| drop(sender.send(Err(failure.clone())))),
            // Dropping the senders tells that the outcome is unknown.
            Ok(Ok(_)) | Err(_) => {}
        }
    }
}

/// Unlike a timer, this does not round a time that has passed up to the next millisecond.
async fn wait_until(time: Instant) {
    if Instant::now() < time {
        sleep_until(time).await;
    }
}
