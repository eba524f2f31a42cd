//! Checkpoints: write to the index what was applied since the last checkpoint, then a journal frame that says
//! where recovery may start.
//!
//! The order matters:
//!
//! 1. The journal is synced past everything that the records of a group refer to.
//! 2. The records are written to the index and synced.
//! 3. The checkpoint frame is written.
//! 4. The [witness](super::witness) is replaced.
//!
//! A crash in between leaves an index that is ahead of the newest checkpoint frame, which does no harm.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::RaftMetrics;
use tokio::sync::Mutex;
use tokio::task::JoinError;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::RecoverySettings;
use super::witness::Witness;
use crate::clock::now_ms;
use crate::journal::{AppendError, Journal, Options, Position, SegmentStats};
use crate::peer::Beats;
use crate::raft::log::codec::{Checkpoint, GroupCheckpoint};
use crate::raft::log::group_log::GroupLog;
use crate::raft::slots::{Slot, Slots};
use crate::raft::types::{self, TypeConfig};
use crate::store::{Failure, GroupStore, SharedStore, StoreError};

/// How often the service checks whether a checkpoint is due.
const POLL: Duration = Duration::from_millis(250);
/// Once nothing was written for this long, a checkpoint is due early. So a node becomes idle soon after a
/// burst of writes, and its next start has little to replay.
const QUIET: Duration = Duration::from_secs(2);
/// An early checkpoint is due at `1 / EARLY_PARTS` of the usual bytes.
const EARLY_PARTS: u64 = 16;
/// The entries in this many bytes at the end of the journal are kept for replicas that have fallen behind. A
/// replica that needs older ones gets a snapshot.
const RETAINED_BYTES: u64 = 128 << 20;
/// On a small disk, the retained entries take at most `1 / RETAINED_PARTS` of the journal's size plus the
/// free space. Otherwise nothing could be reclaimed on such a disk.
const RETAINED_PARTS: u64 = 8;
/// How long openraft may take to name the checkpoint as its snapshot, which needs no IO. A group that takes
/// longer is purged the next time.
const SNAPSHOT_MAX: Duration = Duration::from_secs(1);

/// Why a checkpoint failed. The node cannot continue, because the index or the journal is broken.
#[derive(Debug, thiserror::Error)]
enum CheckpointError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("checkpoint: {0}")]
    Append(#[from] AppendError),
    /// The changes that were being written are no longer in memory.
    #[error("checkpoint: {0}")]
    Panicked(#[from] JoinError),
}

/// Writes checkpoints of all groups of the node, one at a time.
pub(crate) struct Checkpointer {
    journal: Journal,
    shared: Arc<SharedStore>,
    slots: Arc<Slots>,
    node_id: u128,
    boot_id: String,
    index_dir: PathBuf,
    segment_bytes: u32,
    /// Whether the next checkpoint must write its frame, even if nothing has changed.
    is_demanded: AtomicBool,
    turn: Mutex<()>,
    /// The value of [`Checkpointer::journal_bytes`] at the last checkpoint.
    covered_bytes: AtomicU64,
}

impl Checkpointer {
    pub(crate) fn new(
        journal: Journal,
        shared: Arc<SharedStore>,
        slots: Arc<Slots>,
        settings: &RecoverySettings,
        options: &Options,
    ) -> Self {
        Self {
            journal,
            shared,
            slots,
            node_id: options.node_id,
            boot_id: settings.boot_id.clone(),
            index_dir: settings.index_dir.clone(),
            segment_bytes: options.segment_bytes,
            is_demanded: AtomicBool::new(false),
            turn: Mutex::default(),
            covered_bytes: AtomicU64::new(0),
        }
    }

    /// Writes a checkpoint when the journal has grown by `bytes_due`, and after `interval` if anything was
    /// written. Fewer bytes are enough while nothing is written, or changed records take too much memory.
    pub(crate) async fn serve(
        self: Arc<Self>,
        bytes_due: u64,
        interval: Duration,
        beats: Beats,
        failure: Failure,
        stop: CancellationToken,
    ) {
        let mut last = Instant::now();
        let mut seen = 0;
        let mut quiet_since = Instant::now();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = failure.raised() => return,
                () = beats.wait(POLL) => {}
            }
            // The reclaimer may make a checkpoint between the two readings.
            let grown = self.journal_bytes().saturating_sub(self.covered_bytes.load(Ordering::Relaxed));
            if grown != seen {
                seen = grown;
                quiet_since = Instant::now();
            }
            let is_early = quiet_since.elapsed() >= QUIET || self.shared.needs_checkpoint();
            let enough = if is_early { bytes_due / EARLY_PARTS } else { bytes_due };
            if grown >= enough || (grown > 0 && last.elapsed() >= interval) {
                self.checkpoint(&failure).await;
                last = Instant::now();
            }
        }
    }

    /// Writes a checkpoint of everything that has changed. If this fails, the node stops.
    pub(crate) async fn checkpoint(self: &Arc<Self>, failure: &Failure) {
        self.purge_before(Position::ZERO, failure).await;
    }

    /// Writes a checkpoint, and also purges the applied log entries before `cutoff`, so that lagging replicas
    /// need a snapshot. Raft may purge the entries a little later, and only the next checkpoint lets recovery
    /// start after them. So repeat this call until a checkpoint does.
    pub(crate) async fn purge_before(self: &Arc<Self>, cutoff: Position, failure: &Failure) {
        let _turn = self.turn.lock().await;
        if failure.is_raised() {
            // The last checkpoint may have failed half-way. The next one would then skip changes that count
            // as written but are not.
            return;
        }
        let started = Instant::now();
        match self.run(cutoff).await {
            Ok(()) => {
                self.covered_bytes.store(self.journal_bytes(), Ordering::Relaxed);
                self.shared.metrics.checkpoint_seconds.observe(started.elapsed().as_secs_f64());
                self.shared.metrics.checkpoint_time_seconds.set(now_ms() as f64 / 1e3);
            }
            Err(CheckpointError::Store(error)) => failure.raise_store_error(&error),
            Err(error @ CheckpointError::Panicked(_)) => failure.raise(error.to_string(), true),
            Err(error) => failure.raise(error.to_string(), false),
        }
    }

    async fn run(self: &Arc<Self>, cutoff: Position) -> Result<(), CheckpointError> {
        let imported: Vec<&Slot> = self.slots.iter().filter(|slot| slot.log.is_imported()).collect();
        let this = self.clone();
        let has_imported = !imported.is_empty();
        let is_written = tokio::task::spawn_blocking(move || this.write_index(has_imported)).await??;
        imported.iter().for_each(|slot| slot.log.import_durable());
        let (scan_from, checkpoint) = self.describe();
        let is_demanded = self.is_demanded.swap(false, Ordering::Relaxed);
        if is_written || is_demanded || self.lets_start_later(scan_from, cutoff) {
            self.journal.checkpoint(scan_from, &checkpoint.encode()).await?;
            let this = self.clone();
            tokio::task::spawn_blocking(move || this.write_witness(false)).await?;
        }
        self.purge(cutoff).await;
        Ok(())
    }

    /// Makes the next checkpoint write its frame, even if nothing has changed.
    pub(crate) fn demand(&self) {
        self.is_demanded.store(true, Ordering::Relaxed);
    }

    /// Replaces the witness. `is_final` means that the journal is shut down. After a failure the previous
    /// witness stays, and is still valid. Blocks on the disk.
    pub(crate) fn write_witness(&self, is_final: bool) {
        // In this order: the logs then have the effect of all frames before `covers`, and of none after
        // `end`.
        let next = self.journal.next_position();
        let unsettled = self.slots.iter().filter_map(|slot| slot.log.with(GroupLog::first_unsettled));
        let covers = unsettled.fold(next, Position::min);
        let (scan_from, logs) = self.describe();
        let end = self.journal.end();
        let scan_from = scan_from.min(covers);
        let witness = Witness { node_id: self.node_id, end, covers, scan_from, is_final, logs };
        if let Err(error) = self.journal.block_until_synced(end).and_then(|()| witness.write(&self.index_dir))
        {
            warn!(event = "witness_not_saved", %error);
        }
    }

    /// Removes log entries that the index covers. The newest ones are kept, because other replicas may still
    /// need them, unless they lie before `cutoff`.
    async fn purge(&self, cutoff: Position) {
        let end = self.journal.end();
        let cutoff = cutoff.max(retained_from(&self.journal.segments(), self.journal.stats().free_bytes));
        for slot in self.slots.iter() {
            let (Some(group), Some(persisted)) = (slot.group(), slot.store.persisted()) else { continue };
            let cutoff = if group.is_sole_voter() { end } else { cutoff };
            if slot.log.has_local_snapshot() {
                continue;
            }
            let Some(upto) = slot.log.with(|log| log.last_before(cutoff, persisted.index)) else { continue };
            // openraft purges only what its snapshot covers, so it must first name the new checkpoint as its
            // snapshot. An error here means that the group has stopped, which is reported elsewhere.
            let _ = group.raft.trigger().snapshot().await;
            let wait = group.raft.wait(Some(SNAPSHOT_MAX));
            let named = |m: &RaftMetrics<TypeConfig>| m.snapshot.is_some_and(|id| id.index >= upto);
            if wait.metrics(named, "name the checkpoint").await.is_ok() {
                let _ = group.raft.trigger().purge_log(upto).await;
            }
        }
    }

    /// Writes the changes of every group to the index, which may also have an installed snapshot that is not
    /// on disk yet. Returns whether there was anything to write. Durable on return.
    fn write_index(&self, has_imported: bool) -> Result<bool, StoreError> {
        let changed = GroupStore::checkpoint_all(self.slots.iter().map(|slot| &*slot.store))?;
        let is_written = changed || has_imported;
        if is_written {
            self.shared.index.sync()?;
        }
        Ok(is_written)
    }

    /// Whether a new checkpoint frame is useful although nothing has changed. Without such frames, a node
    /// that receives no writes could not remove segments. A frame is useful if recovery can start in a later
    /// segment than the last frame allows. It is also useful if recovery should start at `cutoff`, since a
    /// checkpoint frame must follow that position.
    fn lets_start_later(&self, scan_from: Position, cutoff: Position) -> bool {
        let said = self.journal.stats().checkpoint.unwrap_or(Position::ZERO);
        said.segment < scan_from.segment || said < cutoff
    }

    /// Where recovery must start reading, and the content of the checkpoint frame.
    fn describe(&self) -> (Position, Checkpoint) {
        // Read the journal's end before the groups' state, so that frames appended in between lie after
        // `end`.
        let end = self.journal.end();
        let mut scan_from = end;
        let groups = self.slots.iter().map(|slot| {
            slot.log.with(|log| {
                scan_from = scan_from.min(log.first_retained().unwrap_or(end));
                GroupCheckpoint {
                    group: slot.store.group(),
                    replica: log.replica,
                    vote: log.vote,
                    committed: log.committed,
                    purged: log.purged,
                    last: log.last(),
                    applied: slot.store.persisted().map(types::log_id),
                }
            })
        });
        let groups = groups.collect();
        (scan_from, Checkpoint { boot_id: self.boot_id.clone(), groups })
    }

    /// About how many bytes were written to the journal since it was created, in removed segments too.
    fn journal_bytes(&self) -> u64 {
        let end = self.journal.end();
        u64::from(end.segment) * u64::from(self.segment_bytes) + u64::from(end.offset)
    }
}

/// The position from which entries are kept for other replicas. It is always the start of a segment.
fn retained_from(segments: &[SegmentStats], free_bytes: u64) -> Position {
    let held: u64 = segments.iter().map(|segment| u64::from(segment.file_bytes)).sum();
    let wanted = RETAINED_BYTES.min(held.saturating_add(free_bytes) / RETAINED_PARTS);
    let mut newer = 0;
    let first = segments.iter().rev().find(|segment| {
        newer += u64::from(segment.used_bytes);
        newer >= wanted
    });
    first.map_or(Position::ZERO, |segment| Position { segment: segment.segment, offset: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_segments_are_kept_for_other_replicas() {
        let segment = |segment| SegmentStats { segment, used_bytes: 64 << 20, file_bytes: 64 << 20 };
        let kept_from = |segments: Vec<_>, free_bytes| retained_from(&segments, free_bytes).segment;
        assert_eq!(kept_from((5..25).map(segment).collect(), 1 << 40), 23);
        assert_eq!(kept_from((5..25).map(segment).collect(), u64::MAX), 23);
        assert_eq!(kept_from((5..9).map(segment).collect(), 0), 8, "of a full disk, an eighth");
        assert_eq!(retained_from(&[segment(5)], 1 << 40), Position::ZERO, "there is no more");
        let larger = SegmentStats { used_bytes: 900 << 20, file_bytes: 1 << 30, ..segment(25) };
        assert_eq!(kept_from((5..25).map(segment).chain([larger]).collect(), 1 << 40), 25);
    }
}
