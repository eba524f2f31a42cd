//! Replays the journal's frames. This restores the log of each group, and applies to the index what it lacks.
//!
//! A frame may repeat what a checkpoint has already recorded. So replaying never goes back: votes, committed
//! and purged positions only rise, and an entry at an existing index replaces that entry and all after it.
//!
//! The scan begins at the earliest position that any group needs. So it also meets frames of removed
//! replicas, whose state is no longer in the index. Missing state in the index is an error only if no later
//! `Replica` frame restarts the group's log.
//!
//! If the journal's oldest segments were removed, a rebuild cannot begin with a group's first entry. The
//! group then waits for a local snapshot (see [`super::local_snapshot`]) that needs none of the missing
//! segments, and continues from there. The group also installs each later local snapshot, because older ones
//! may refer to sealed files that were removed since.
//!
//! A group that halts on an entry applies nothing more, but its log is still restored. So the checkpoints of
//! this run keep the entries for a version that can apply them.

use std::sync::Arc;

use bytes::Bytes;
use tracing::info;

use super::RecoverySettings;
use super::local_snapshot::{self, LOCAL_SNAPSHOT};
use crate::conversation::FrameLocation;
use crate::journal::{FIRST_SEGMENT, Frame, FrameKind, Payloads, Position};
use crate::raft::log::codec::{self, Checkpoint, GroupCheckpoint, ImportBegin, RecordError};
use crate::raft::log::group_log::GroupLog;
use crate::raft::snapshots::snapshot::{self, Installed};
use crate::raft::state_machine::apply_entry;
use crate::raft::types::{self, LogId, ReplicaId};
use crate::store::{Applied, Extent, GroupStore, StoreError};

/// While the index is rebuilt, it is flushed each time this many bytes of the journal were read. This bounds
/// the memory that a rebuild needs.
const REBUILD_FLUSH_BYTES: u64 = 64 << 20;

/// Committed entries are applied in portions with about this many bytes of commands.
const COMMIT_BYTES: usize = 4 << 20;

/// Why replaying stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplayError {
    /// The index must be emptied and rebuilt from the beginning of the journal.
    #[error("{0}")]
    Rebuild(String),
    /// The journal has lost entries that it once had.
    #[error("{0}")]
    Lost(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("journal frame of group {group}: {source}")]
    Record { group: u16, source: RecordError },
}

/// A snapshot whose commit has not been read yet.
struct UncommittedSnapshot {
    base: Option<u64>,
    frames: Vec<(Position, u32)>,
}

/// A local snapshot whose commit has not been read yet.
struct LocalSnapshot {
    floor: u32,
    frames: Vec<(Position, u32)>,
}

/// The state of replaying the journal.
pub(super) struct Replay {
    payloads: Payloads,
    boot_id: String,
    rebuilding: bool,
    /// Whether the frames before the first replayed frame are damaged, so that the logs may lack entries that
    /// they once had.
    is_after_damage: bool,
    /// The journal's oldest segment.
    oldest: u32,
    /// The groups in the order of their numbers.
    groups: Vec<GroupReplay>,
    /// The boot id in the newest checkpoint that was read.
    checkpoint_boot: Option<String>,
    /// The position of the newest frame that was read.
    newest: Position,
    bytes_since_flush: u64,
}

/// What the frames that were read so far say about one group.
struct GroupReplay {
    store: Arc<GroupStore>,
    log: GroupLog,
    /// The snapshot whose `ImportBegin` frame was read last.
    import: Option<UncommittedSnapshot>,
    /// The local snapshot whose `ImportBegin` frame was read last.
    local_snapshot: Option<LocalSnapshot>,
    /// The last committed entry according to the checkpoint. It is applied only at the end of the replay: the
    /// checkpoint is read before the frames that it covers, and those frames may contain entries that were
    /// replaced later.
    claim: Option<LogId>,
    /// The newest entry that the log is known to have had, from a checkpoint or a snapshot.
    had: Option<LogId>,
    /// Describes what the index lacks, compared with the checkpoint or the frames that were read. This causes
    /// a rebuild, unless a later frame shows that the replica was removed.
    lack: Option<String>,
    /// The index had a state of this group before any frame of the current log was read.
    was_saved: bool,
    /// The group waits for its state: the oldest segments are missing, and no local snapshot was read yet.
    is_waiting: bool,
    /// Whether a `Replica` frame was read, which restarts the group's log for another replica.
    is_begun: bool,
}

fn lacks(group: u16, index: u64) -> String {
    format!("group {group}: the index ends before log index {index}, which the scanned journal lacks")
}

impl GroupReplay {
    fn new(store: Arc<GroupStore>, is_waiting: bool) -> Self {
        let was_saved = store.persisted().is_some();
        Self {
            store,
            log: GroupLog::default(),
            import: None,
            local_snapshot: None,
            claim: None,
            had: None,
            lack: None,
            was_saved,
            is_waiting,
            is_begun: false,
        }
    }

    /// The last log index that the index has.
    fn applied(&self) -> Option<u64> {
        self.store.applied().map(|at| at.index)
    }

    /// Handles an `ImportBegin` frame: decides which frames of an interrupted snapshot stay valid.
    fn begin_import(&mut self, begin: &ImportBegin) {
        let kept = begin.kept as usize;
        let mut frames = match self.import.take() {
            // The first frames of this snapshot were written before the scan's start. So the index already
            // contains the snapshot.
            before if kept > 0 && before.as_ref().is_none_or(|before| before.frames.len() < kept) => return,
            before => before.map_or(Vec::new(), |before| before.frames),
        };
        frames.truncate(kept);
        self.import = Some(UncommittedSnapshot { base: begin.base, frames });
    }

    fn entry(&mut self, frame: &Frame) -> Result<(), RecordError> {
        // Until its local snapshot is read, a waiting group keeps no payloads in memory (`u64::MAX`): it can
        // apply nothing yet, and the local snapshot covers most entries. A group that lacks something or has
        // halted applies nothing more.
        let is_stuck = self.is_waiting || self.lack.is_some() || self.store.is_halted();
        let applied = if is_stuck { Some(u64::MAX) } else { self.applied() };
        self.log.replay_entry(frame.position, &frame.payload, applied)
    }

    /// Restarts the group's log for another replica. The index was emptied before this frame was written. So
    /// a state that was found in the index is newer than the frame and is kept, except in a rebuild. A state
    /// that came from the replay belongs to the previous replica, and is reset.
    fn adopt(&mut self, replica: ReplicaId, rebuilding: bool) -> Result<(), StoreError> {
        if rebuilding || !self.was_saved || self.store.is_halted() {
            self.store.reset()?;
        }
        *self = Self { log: GroupLog::of(replica), is_begun: true, ..Self::new(self.store.clone(), false) };
        Ok(())
    }

    /// Installs a committed snapshot, unless the index already contains it.
    fn install(&mut self, at: Applied, membership: Bytes, payloads: &Payloads) -> Result<(), ReplayError> {
        let import = self.import.take();
        self.had = self.had.max(Some(types::log_id(at)));
        let here = self.applied();
        if here < Some(at.index) && !self.store.is_halted() {
            let Some(UncommittedSnapshot { base, frames }) = import else { return Ok(()) };
            // Skip the snapshot if the index is incomplete, since a later frame or a rebuild will empty the
            // index. A waiting group skips an incremental snapshot too, since a local snapshot with the whole
            // state will follow.
            if self.lack.is_some() || base.is_some() && self.is_waiting {
                return Ok(());
            }
            if base > here {
                self.lack = Some(lacks(self.store.group(), here.map_or(0, |here| here + 1)));
                return Ok(());
            }
            let installed = Installed { extent: Extent::after(base), applied: at, membership, frames };
            installed.load(&self.store, &|at, len| payloads.read(at, len))?;
            self.is_waiting = false;
        }
        // After installing a snapshot openraft purges the log up to it. The next entries in the journal
        // follow the snapshot.
        self.log.purge(types::log_id(at));
        Ok(())
    }

    fn install_local_snapshot(
        &mut self,
        local_snapshot: LocalSnapshot,
        at: Applied,
        membership: Bytes,
        payloads: &Payloads,
    ) -> Result<(), StoreError> {
        let mut blocks = local_snapshot.frames.into_iter().map(|(at, len)| {
            let bytes = payloads.read(at, len)?;
            Ok((FrameLocation::from(at), bytes))
        });
        self.store.install_local_snapshot(at, membership, &mut blocks)?;
        self.is_waiting = false;
        self.log.committed = self.log.committed.max(Some(types::log_id(at)));
        Ok(())
    }

    /// Applies one portion of the committed entries from index `from` on. Returns the index after it, if
    /// there are more.
    fn apply_some(&mut self, from: u64, payloads: &Payloads) -> Result<Option<u64>, StoreError> {
        let entries = self.log.committed_from(from, COMMIT_BYTES, |at, len| payloads.read(at, len))?;
        let Some(last) = entries.last() else { return Ok(None) };
        let next = last.log_id.index + 1;
        for entry in entries {
            apply_entry(&self.store, entry)?;
        }
        self.log.forget_payloads(from, next - 1);
        Ok(self.log.first_committed_from(next).map(|_| next))
    }

    /// Checks that index and log agree, once everything up to `committed` should be applied.
    fn check(&self, committed: Option<LogId>) -> Result<(), ReplayError> {
        let group = self.store.group();
        let applied = self.applied();
        if committed.map(|id| id.index) > applied && !self.store.is_halted() {
            return Err(ReplayError::Rebuild(lacks(group, applied.map_or(0, |index| index + 1))));
        }
        let last = self.log.last().map(|id| id.index);
        if applied > last {
            let (applied, last) = (applied.unwrap_or(0), last.unwrap_or(0));
            let why = format!(
                "group {group}: the index has applied entry {applied}, and the journal ends at {last}"
            );
            // The journal is synced before the index, so a crash cannot cause this. But an old index may have
            // the state of a replica that was removed since.
            return Err(if self.log.replica == 0 {
                ReplayError::Rebuild(why)
            } else {
                ReplayError::Lost(why)
            });
        }
        Ok(())
    }

    /// Checks that the index and the frames after some damage have all entries that the log had.
    fn check_nothing_lost(&self) -> Result<(), ReplayError> {
        if self.log.is_whole() && self.log.last() >= self.had {
            return Ok(());
        }
        let (group, next) = (self.store.group(), self.applied().map_or(0, |index| index + 1));
        Err(ReplayError::Lost(format!("group {group}: entries from log index {next} on are missing")))
    }
}

impl Replay {
    /// `oldest` is the journal's oldest segment.
    pub(in crate::raft) fn new(
        settings: &RecoverySettings,
        payloads: Payloads,
        oldest: u32,
        stores: Vec<Arc<GroupStore>>,
        rebuilding: bool,
    ) -> Self {
        let is_waiting = rebuilding && oldest > FIRST_SEGMENT;
        Self {
            payloads,
            boot_id: settings.boot_id.clone(),
            rebuilding,
            is_after_damage: false,
            oldest,
            groups: stores.into_iter().map(|store| GroupReplay::new(store, is_waiting)).collect(),
            checkpoint_boot: None,
            newest: Position::ZERO,
            bytes_since_flush: 0,
        }
    }

    /// Replays frames that follow damage. `logs` has the effect of all earlier frames, whose entries count
    /// only as far as the index has applied them.
    pub(super) fn after_damage(
        settings: &RecoverySettings,
        payloads: Payloads,
        stores: Vec<Arc<GroupStore>>,
        logs: Checkpoint,
    ) -> Result<Self, ReplayError> {
        let mut replay =
            Self { is_after_damage: true, ..Self::new(settings, payloads, FIRST_SEGMENT, stores, false) };
        for said in &logs.groups {
            // Use the applied position from `logs`. The index's current position would hide an index that is
            // ahead of the journal.
            if let (Some(group), Some(applied)) =
                (replay.groups.get_mut(usize::from(said.group)), said.applied)
            {
                group.log.begin_after(applied);
            }
        }
        replay.checkpoint(logs)?;
        Ok(replay)
    }

    pub(in crate::raft) fn frame(&mut self, frame: Frame) -> Result<(), ReplayError> {
        self.newest = self.newest.max(frame.position);
        let group = frame.group & !LOCAL_SNAPSHOT;
        let bad = |source| ReplayError::Record { group, source };
        let at = usize::from(group);
        if frame.group & LOCAL_SNAPSHOT != 0 {
            self.local_snapshot_frame(at, &frame, bad)
        } else if frame.kind == FrameKind::Checkpoint {
            self.checkpoint(Checkpoint::decode(&frame.payload).map_err(bad)?)
        } else if at < self.groups.len() {
            self.group_frame(at, &frame, bad)?;
            self.flush_if_due(frame.payload.len())
        } else {
            Ok(())
        }
    }

    fn group_frame(
        &mut self,
        at: usize,
        frame: &Frame,
        bad: impl Fn(RecordError) -> ReplayError + Copy,
    ) -> Result<(), ReplayError> {
        let group = &mut self.groups[at];
        match frame.kind {
            FrameKind::Entry => group.entry(frame).map_err(bad)?,
            FrameKind::Vote => group.log.raise_vote(codec::decode_vote(&frame.payload).map_err(bad)?),
            FrameKind::TruncateAfter => {
                group.log.truncate_after(codec::decode_log_id(&frame.payload).map_err(bad)?);
            }
            FrameKind::PurgeTo => {
                if let Some(upto) = codec::decode_log_id(&frame.payload).map_err(bad)? {
                    self.commit(at, Some(upto))?;
                    self.groups[at].log.purge(upto);
                }
            }
            FrameKind::Committed => {
                self.commit(at, codec::decode_log_id(&frame.payload).map_err(bad)?)?;
            }
            FrameKind::Replica => {
                group.adopt(codec::decode_replica(&frame.payload).map_err(bad)?, self.rebuilding)?;
            }
            FrameKind::ImportBegin => {
                group.begin_import(&ImportBegin::decode(&frame.payload).map_err(bad)?);
            }
            FrameKind::Import => {
                if let Some(import) = &mut group.import {
                    import.frames.push((frame.position, frame.payload.len() as u32));
                }
            }
            FrameKind::ImportCommit => {
                let (applied, membership) = snapshot::decode_commit(&frame.payload).map_err(bad)?;
                group.install(applied, membership, &self.payloads)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Reads a frame of a local snapshot. Only a rebuild needs it, and only if the local snapshot needs none
    /// of the missing segments.
    fn local_snapshot_frame(
        &mut self,
        at: usize,
        frame: &Frame,
        bad: impl Fn(RecordError) -> ReplayError + Copy,
    ) -> Result<(), ReplayError> {
        let Some(group) = self.groups.get_mut(at) else { return Ok(()) };
        if !self.rebuilding || group.store.is_halted() {
            return Ok(());
        }
        match frame.kind {
            FrameKind::ImportBegin => {
                let floor = local_snapshot::decode_begin(&frame.payload).map_err(bad)?;
                group.local_snapshot = Some(LocalSnapshot { floor, frames: Vec::new() });
            }
            FrameKind::Import => {
                if let Some(local_snapshot) = &mut group.local_snapshot {
                    local_snapshot.frames.push((frame.position, frame.payload.len() as u32));
                }
            }
            FrameKind::ImportCommit => {
                let (applied, membership) = snapshot::decode_commit(&frame.payload).map_err(bad)?;
                if let Some(local_snapshot) =
                    group.local_snapshot.take().filter(|local_snapshot| local_snapshot.floor >= self.oldest)
                {
                    group.install_local_snapshot(local_snapshot, applied, membership, &self.payloads)?;
                    // Apply the entries that were committed while the local snapshot was being written.
                    self.commit(at, None)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Records that the log is committed up to `committed`, and applies the committed entries that the index
    /// lacks.
    fn commit(&mut self, at: usize, committed: Option<LogId>) -> Result<(), ReplayError> {
        let group = &mut self.groups[at];
        group.log.committed = group.log.committed.max(committed);
        if group.lack.is_some() || group.store.is_halted() {
            return Ok(());
        }
        let mut next = group.applied().map_or(0, |index| index + 1);
        match group.log.first_committed_from(next) {
            None => return Ok(()),
            Some(first) if first == next => {}
            Some(_) if group.is_waiting => return Ok(()),
            Some(_) => {
                group.lack = Some(lacks(group.store.group(), next));
                return Ok(());
            }
        }
        group.is_waiting = false;
        loop {
            let group = &mut self.groups[at];
            next = match group.apply_some(next, &self.payloads) {
                Ok(Some(rest)) => rest,
                Ok(None) => return Ok(()),
                // A halted group does not stop the replay, unless a wrong record in the index is the cause:
                // then a rebuild may get further.
                Err(error) if group.store.is_halted() && (self.rebuilding || !error.wants_rebuild()) => {
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            };
            // Entries remain only after a full portion, so count a full portion's bytes.
            self.flush_if_due(COMMIT_BYTES)?;
        }
    }

    fn checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), ReplayError> {
        self.checkpoint_boot = Some(checkpoint.boot_id);
        checkpoint.groups.iter().try_for_each(|said| self.group_checkpoint(said))
    }

    fn group_checkpoint(&mut self, said: &GroupCheckpoint) -> Result<(), ReplayError> {
        let at = usize::from(said.group);
        let Some(group) = self.groups.get_mut(at) else { return Ok(()) };
        if group.is_begun && group.log.replica != said.replica {
            // The checkpoint was written while the log was being reassigned, and describes the previous
            // replica.
            return Ok(());
        }
        group.log.replica = said.replica;
        if let Some(vote) = said.vote {
            group.log.raise_vote(vote);
        }
        if self.rebuilding {
            self.commit(at, said.committed)?;
        } else if group.store.persisted() < said.applied.as_ref().map(types::applied) {
            group.lack = Some(format!("group {at}: the index is older than its checkpoint"));
        }
        let group = &mut self.groups[at];
        group.claim = said.committed;
        group.had = said.last;
        if let Some(purged) = said.purged {
            group.log.purge(purged);
        }
        Ok(())
    }

    fn flush_if_due(&mut self, bytes: usize) -> Result<(), ReplayError> {
        self.bytes_since_flush += bytes as u64;
        if self.bytes_since_flush >= REBUILD_FLUSH_BYTES {
            self.bytes_since_flush = 0;
            info!(event = "replay_progress", rebuilding = self.rebuilding);
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), StoreError> {
        GroupStore::checkpoint_all(self.groups.iter().map(|group| &*group.store)).map(drop)
    }

    /// Applies what is left, and checks that index and journal agree. `stopped_at` is where the journal ended
    /// at a [clean stop](super::clean_stop).
    pub(super) fn finish(
        mut self,
        stopped_at: Option<Position>,
    ) -> Result<Vec<(Arc<GroupStore>, GroupLog)>, ReplayError> {
        if let Some(why) = self.groups.iter_mut().find_map(|group| group.lack.take()) {
            return Err(ReplayError::Rebuild(why));
        }
        for at in 0..self.groups.len() {
            let group = &self.groups[at];
            if self.is_after_damage {
                group.check_nothing_lost()?;
            } else if !group.log.is_whole() {
                return Err(ReplayError::Rebuild(format!("group {at}: its log has a hole")));
            }
            let committed = group.log.committed.max(group.claim);
            self.commit(at, committed)?;
            self.groups[at].check(committed)?;
        }
        let is_rebooted = self.checkpoint_boot.as_ref().is_some_and(|boot| *boot != self.boot_id);
        let is_synced = stopped_at.is_some_and(|end| self.newest < end);
        if self.rebuilding {
            // Flush, because Raft uses the state in the index as its snapshot, which must cover every entry
            // that was purged from the log.
            self.flush()?;
            if let Some(any) = self.groups.first() {
                any.store.sync()?;
            }
        } else if is_rebooted && !is_synced {
            info!(event = "index_verify_started", reason = "the machine was restarted without a clean stop");
            for group in &self.groups {
                group.store.ensure_verified()?;
            }
        }
        Ok(self.groups.into_iter().map(|group| (group.store, group.log)).collect())
    }
}
