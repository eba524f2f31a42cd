//! What the leader of a group does with the writes of replies before it proposes them.
//!
//! An entry costs far more than a chunk. So the waiting chunks of a group go into one entry per interval, and
//! the interval grows with the number of busy groups. After a pause, and for the first chunk of a reply,
//! nothing waits.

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
    Action, CHUNK_PAGE_BYTES, ChunkWrite, Command, FrameLocation, IfReplying, MAX_CHUNK_WRITES, Outcome,
    Refusal,
};
use crate::metrics::Metrics;
use crate::peer::Beats;
use crate::raft::WriteFailure;

/// Most open replies of one group.
const OPEN_PER_GROUP_MAX: usize = 256;

/// Bounds of the time between two entries with chunks in one group.
const INTERVAL_MIN: Duration = Duration::from_millis(40);
const INTERVAL_MAX: Duration = Duration::from_millis(250);
/// What each replica of a busy group adds to the interval. Between the bounds, a node thus stores about 500
/// entries a second.
const INTERVAL_PER_REPLICA: Duration = Duration::from_millis(2);
/// Intervals end at common times, so that the entries of many groups share a sync and a packet.
const GRID: Duration = Duration::from_millis(20);
/// How long to wait for an entry's outcome before the next entry is proposed anyway.
const COMMIT_MAX: Duration = Duration::from_secs(10);

type Written = Result<Outcome, WriteFailure>;

/// The writes of replies that wait at this node, for the groups that it leads.
pub(super) struct ReplyLanes {
    lanes: Vec<Arc<Lane>>,
    /// Number of replicas, on all nodes, of the groups whose lane is running.
    busy_replicas: Arc<AtomicU32>,
}

#[derive(Default)]
struct Lane {
    /// `None` unless a task is running for the lane. Proposals are limited in bytes, which bounds this queue.
    waiting: Mutex<Option<Vec<Waiting>>>,
    /// Held from counting the open replies until the beginning is applied.
    beginning: tokio::sync::Mutex<()>,
}

struct Waiting {
    /// An entry with one write.
    entry: Bytes,
    outcome: oneshot::Sender<Written>,
}

impl ReplyLanes {
    pub(super) fn new() -> Self {
        Self { lanes: (0..=META_GROUP).map(|_| Arc::default()).collect(), busy_replicas: Arc::default() }
    }
}

impl Attached {
    /// Proposes an entry with one write of chunks, together with others.
    pub(super) async fn write_chunks_here(&self, replica: &Arc<dyn LocalReplica>, entry: Bytes) -> Written {
        if ChunkWrite::is_first(&entry) {
            self.metrics().reply_entries_total.inc();
            return replica.write(entry).await;
        }
        let lane = &self.reply_lanes.lanes[usize::from(replica.group())];
        let (outcome, written) = oneshot::channel();
        let is_running = {
            let mut waiting = lane.waiting.lock();
            let is_running = waiting.is_some();
            waiting.get_or_insert_default().push(Waiting { entry, outcome });
            is_running
        };
        if !is_running {
            let task = LaneTask {
                lane: lane.clone(),
                replica: replica.clone(),
                replicas: self.placement().hosts(replica.group()).len().max(1) as u32,
                busy_replicas: self.reply_lanes.busy_replicas.clone(),
                beats: self.local.beats(),
                metrics: self.metrics().clone(),
            };
            tokio::spawn(task.run());
        }
        written
            .await
            .unwrap_or_else(|_| Err(WriteFailure::Unknown("the entry was not answered in time".into())))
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
            let must_wait = |open| open > 0 && guard.if_replying != IfReplying::Proceed;
            store.read(&id, |c, _| !c.has_reply(&begin.reply) && !must_wait(c.open_replies())).ok()?
        };
        if store.open_replies().is_ok_and(|open| open >= OPEN_PER_GROUP_MAX) && adds_one() == Some(true) {
            return Ok(Outcome::Refused(Refusal::TooManyReplies));
        }
        replica.write(command).await
    }
}

/// Proposes the waiting chunks of one group, until an interval passes without any.
struct LaneTask {
    lane: Arc<Lane>,
    replica: Arc<dyn LocalReplica>,
    replicas: u32,
    busy_replicas: Arc<AtomicU32>,
    beats: Beats,
    metrics: Metrics,
}

impl LaneTask {
    async fn run(self) {
        self.busy_replicas.fetch_add(self.replicas, Ordering::Relaxed);
        while let Some((batch, is_all)) = self.next_batch() {
            let interval = interval(self.busy_replicas.load(Ordering::Relaxed));
            let due = self.beats.after(Instant::now() + interval - GRID / 2, GRID);
            if !self.propose(batch).await {
                // The writers look for the leader again, and may find a new replica here.
                let left = self.lane.waiting.lock().take().unwrap_or_default();
                left.into_iter().for_each(|write| drop(write.outcome.send(Err(WriteFailure::NotLeader))));
                break;
            }
            if is_all {
                sleep_until(due).await;
            }
        }
        self.busy_replicas.fetch_sub(self.replicas, Ordering::Relaxed);
    }

    /// Takes the writes for one entry, and tells whether those are all. Ends the lane if none is waiting.
    fn next_batch(&self) -> Option<(Vec<Waiting>, bool)> {
        let mut lane = self.lane.waiting.lock();
        let mut waiting = lane.take().filter(|waiting| !waiting.is_empty())?;
        let mut bytes = 0;
        let fitting = waiting.iter().take(MAX_CHUNK_WRITES).take_while(|write| {
            bytes += write.entry.len();
            bytes <= CHUNK_PAGE_BYTES
        });
        let rest = lane.insert(waiting.split_off(fitting.count().max(1)));
        // A writer that has filled an entry sends more at once. Waiting would only slow it down.
        Some((waiting, rest.is_empty() && bytes < CHUNK_PAGE_BYTES / 2))
    }

    /// Proposes one entry, and gives each write its part of the outcome. Returns false if that has failed.
    async fn propose(&self, batch: Vec<Waiting>) -> bool {
        self.metrics.reply_entries_total.inc();
        let entry = ChunkWrite::join(batch.iter().map(|write| &write.entry));
        let senders = batch.into_iter().map(|write| write.outcome).collect::<Vec<_>>();
        match timeout(COMMIT_MAX, self.replica.write(entry)).await {
            Ok(Ok(Outcome::Chunks(results))) => {
                for (sender, result) in senders.into_iter().zip(results) {
                    let _ = sender.send(Ok(Outcome::Chunks(vec![result])));
                }
                return true;
            }
            Ok(Err(failure)) => {
                senders.into_iter().for_each(|sender| drop(sender.send(Err(failure.clone()))))
            }
            // Dropping the senders tells that the outcome is unknown.
            Ok(Ok(_)) | Err(_) => {}
        }
        false
    }
}

fn interval(busy_replicas: u32) -> Duration {
    (INTERVAL_PER_REPLICA * busy_replicas).clamp(INTERVAL_MIN, INTERVAL_MAX)
}
