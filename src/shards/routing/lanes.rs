//! What the leader of a group does with the writes of replies before it proposes them.
//!
//! An entry costs far more than a chunk. So the writers of a group get their responses together, once per
//! interval. Each keeps one write in flight, so their next writes arrive together too, and share an entry.
//! Delaying the responses instead of the entry halves a chunk's time to its readers. After a pause, and for
//! the first chunk of a reply, nothing waits.
//!
//! With CPU to spare, the interval is shorter than the time between two chunks of a model, so each is written
//! immediately. It grows with the writers for each core, and with the time that commits take.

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
use crate::metrics::Metrics;
use crate::peer::Beats;
use crate::raft::WriteFailure;
use crate::workers::available_cores;

/// Maximum number of open replies of one group.
const OPEN_PER_GROUP_MAX: usize = 256;

/// Bounds of the time between two responses to a writer.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_millis(240);
/// What a write in progress adds to the interval of a node with one core, for each replica of its group.
/// Between the bounds, a core thus stores about 2,000 writes a second.
const INTERVAL_PER_REPLICA: Duration = Duration::from_micros(500);
/// The interval lasts at least as long as this many commits. Commits slow down with any bottleneck: the CPU,
/// the disk or another node.
const INTERVAL_COMMITS: u32 = 3;
/// About how many commits the moving average of the commit time covers.
const AVERAGED_COMMITS: u32 = 64;
/// An entry waits for the other writers of its group for up to `1 / GATHER_PARTS` of the interval.
const GATHER_PARTS: u32 = 4;
/// A writer that sends this much in one write has more waiting. Pacing would only slow it down.
const BULK_BYTES: usize = CHUNK_PAGE_BYTES / 2;
/// Waits end on a common grid of times, so that the entries of many groups share a sync and a packet. Short
/// intervals use a grid with half this spacing.
const GRID: Duration = Duration::from_millis(20);
/// How long to wait for an entry's outcome before it counts as unknown.
const COMMIT_MAX: Duration = Duration::from_secs(10);

type Written = Result<Outcome, WriteFailure>;

/// The writes of replies that wait at this node, for the groups that it leads.
pub(super) struct ReplyLanes {
    lanes: Vec<Arc<Lane>>,
    /// The writes in progress, each counted once for every replica of its group.
    load: AtomicU32,
    cores: u32,
    commits: Arc<Commits>,
}

/// What the entries of all lanes have in common.
struct Commits {
    /// The moving average of an entry's time from proposal to outcome.
    usual: Mutex<Duration>,
    metrics: Metrics,
}

#[derive(Default)]
struct Lane {
    gathered: Mutex<Gathered>,
    /// Held from counting the open replies until the beginning is applied.
    beginning: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Gathered {
    /// The writes that a task will propose next. Proposals are limited in bytes, which bounds this queue.
    waiting: Vec<Waiting>,
    /// How often `waiting` was taken. A task that finds another count than at its start is late, and takes
    /// nothing.
    taken: u64,
    /// The end of the newest interval.
    respond_at: Option<Instant>,
    /// How many writes have arrived in the newest interval.
    writes: usize,
    /// How many writes arrived in the previous interval. Once as many have arrived again, the lane stops
    /// waiting for more.
    expected: usize,
}

struct Waiting {
    /// An entry with one write.
    entry: Bytes,
    outcome: oneshot::Sender<Written>,
}

impl ReplyLanes {
    pub(super) fn new(metrics: &Metrics) -> Self {
        Self {
            lanes: (0..=META_GROUP).map(|_| Arc::default()).collect(),
            load: AtomicU32::new(0),
            cores: available_cores() as u32,
            commits: Arc::new(Commits { usual: Mutex::default(), metrics: metrics.clone() }),
        }
    }

    fn interval(&self) -> Duration {
        let by_load = INTERVAL_PER_REPLICA * self.load.load(Ordering::Relaxed) / self.cores;
        let by_commits = *self.commits.usual.lock() * INTERVAL_COMMITS;
        by_load.max(by_commits).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }
}

impl Commits {
    async fn write(&self, replica: &dyn LocalReplica, entry: Bytes) -> Option<Written> {
        self.metrics.reply_entries_total.inc();
        let begun = Instant::now();
        let written = timeout(COMMIT_MAX, replica.write(entry)).await.ok();
        // Capped, so that one group's election does not slow the writers of all others.
        let took = begun.elapsed().min(INTERVAL_MAX);
        let mut usual = self.usual.lock();
        *usual = (*usual * (AVERAGED_COMMITS - 1) + took) / AVERAGED_COMMITS;
        written
    }
}

impl Attached {
    /// Proposes an entry with one write of chunks, together with others.
    pub(super) async fn write_chunks_here(&self, replica: &Arc<dyn LocalReplica>, entry: Bytes) -> Written {
        if ChunkWrite::is_first(&entry) || entry.len() >= BULK_BYTES {
            self.metrics().reply_entries_total.inc();
            return replica.write(entry).await;
        }
        let ReplyLanes { lanes, load, commits, .. } = &self.reply_lanes;
        let lane = &lanes[usize::from(replica.group())];
        let _counted = Counted::new(load, self.placement().hosts(replica.group()).len().max(1) as u32);
        let (outcome, written) = oneshot::channel();
        let now = Instant::now();
        let interval = self.reply_lanes.interval();
        let beats = self.local.beats();
        let respond_at = {
            let mut gathered = lane.gathered.lock();
            if let Some(at) = gathered.add(Waiting { entry, outcome }, now, interval, beats) {
                tokio::spawn(propose(lane.clone(), replica.clone(), gathered.taken, at, commits.clone()));
            }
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

    /// Proposes the beginning of a reply, unless the group has too many open replies.
    ///
    /// The limit cannot be checked when the entry is applied: after a snapshot, other conversations may be
    /// ahead of the entry.
    pub(super) async fn begin_reply_here(&self, replica: &dyn LocalReplica, command: Bytes) -> Written {
        let _turn = self.reply_lanes.lanes[usize::from(replica.group())].beginning.lock().await;
        let store = replica.store();
        let adds_one = || {
            let (Command { id, guard, action, .. }, _) =
                Command::decode(command.clone(), FrameLocation::default()).ok()?;
            let Action::BeginReply(begin) = action else { return None };
            let must_wait = |open| open > 0 && !guard.if_replying.proceeds();
            let adds =
                store.read(&id, |c, _| !c.has_reply(&begin.reply) && !must_wait(c.open_replies())).ok()?;
            adds.or(begin.write.map(|write| write.create.is_some()))
        };
        if store.open_replies().is_ok_and(|open| open >= OPEN_PER_GROUP_MAX) && adds_one() == Some(true) {
            return Ok(Outcome::Rejected(Rejection::TooManyReplies));
        }
        replica.write(command).await
    }
}

impl Gathered {
    /// Adds a write, and begins an interval unless one is running. Returns when to propose the waiting
    /// writes, unless a task will do so in time.
    fn add(&mut self, write: Waiting, now: Instant, interval: Duration, beats: Beats) -> Option<Instant> {
        let grid = if interval < GRID * GATHER_PARTS { GRID / 2 } else { GRID };
        let within = |wait: Duration| beats.after(now + wait.saturating_sub(grid), grid);
        let is_first = self.waiting.is_empty();
        self.waiting.push(write);
        if is_first {
            match self.respond_at.filter(|last| now < *last + interval) {
                None => {
                    self.respond_at = Some(now);
                    self.expected = 0;
                    self.writes = 0;
                }
                Some(last) if last <= now => {
                    self.respond_at = Some(within(interval));
                    self.expected = self.writes;
                    self.writes = 0;
                }
                Some(_) => {}
            }
        }
        self.writes += 1;
        if is_first {
            Some(if self.writes < self.expected { within(interval / GATHER_PARTS) } else { now })
        } else {
            (self.writes == self.expected).then_some(now)
        }
    }

    fn take(&mut self, taken: u64) -> Vec<Waiting> {
        if self.taken != taken {
            return Vec::new();
        }
        self.taken += 1;
        std::mem::take(&mut self.waiting)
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
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.load.fetch_sub(self.replicas, Ordering::Relaxed);
    }
}

/// Proposes the writes that a lane has gathered by `at`, and gives each its part of the outcome.
async fn propose(
    lane: Arc<Lane>,
    replica: Arc<dyn LocalReplica>,
    taken: u64,
    at: Instant,
    commits: Arc<Commits>,
) {
    wait_until(at).await;
    let mut waiting = lane.gathered.lock().take(taken);
    while !waiting.is_empty() {
        let mut bytes = 0;
        let fitting = waiting.iter().take(MAX_CHUNK_WRITES).take_while(|write| {
            bytes += write.entry.len();
            bytes <= CHUNK_PAGE_BYTES
        });
        let count = fitting.count();
        let entry = ChunkWrite::join(waiting[..count].iter().map(|write| &write.entry));
        let written = commits.write(&*replica, entry).await;
        let senders = waiting.drain(..count).map(|write| write.outcome);
        match written {
            Some(Ok(Outcome::Chunks(results))) => senders
                .zip(results)
                .for_each(|(sender, result)| drop(sender.send(Ok(Outcome::Chunks(vec![result]))))),
            Some(Err(failure)) => senders.for_each(|sender| drop(sender.send(Err(failure.clone())))),
            // Dropping the senders tells that the outcome is unknown.
            Some(Ok(_)) | None => {}
        }
    }
}

/// Sleeps until `time`. Returns immediately if that has passed, whereas a timer would round it up to the next
/// millisecond.
async fn wait_until(time: Instant) {
    if Instant::now() < time {
        sleep_until(time).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_grows_with_the_writers_of_a_core_and_with_slow_commits() {
        let interval_ms = |cores, load, commit_ms| {
            let lanes = ReplyLanes { cores, load: AtomicU32::new(load), ..ReplyLanes::new(&Metrics::new()) };
            *lanes.commits.usual.lock() = Duration::from_millis(commit_ms);
            lanes.interval().as_millis()
        };
        assert_eq!([20, 200, 2_000].map(|load| interval_ms(2, load, 1)), [10, 50, 240]);
        assert_eq!(interval_ms(8, 2_000, 1), 125);
        assert_eq!([20, 200].map(|commit_ms| interval_ms(2, 20, commit_ms)), [60, 240]);
    }
}
