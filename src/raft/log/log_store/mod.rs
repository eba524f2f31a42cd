//! The Raft log of one group, stored in the node's shared journal.
//!
//! The journal has the bytes, and [`GroupLog`] knows where they are. A completion means that the write and
//! everything before it in the journal is on disk, which is more than openraft requires.
//!
//! There is one exception. On a follower, openraft is told that new entries are on disk before they are. This
//! saves a step of its core. **So a response that tells a leader of entries must wait for
//! [`LogStore::synced`].** Nothing else that openraft does on a follower relies on the disk:
//!
//! - Before a replica grants a vote or becomes a candidate, its vote is synced, and so is everything before
//!   it in the journal. So no vote and no new leader relies on entries that a power loss could take.
//! - Committed entries are applied without waiting for the disk in any case. A checkpoint syncs the journal
//!   before it writes the index.
//! - Conflicting entries are removed by a later frame, which is synced before the entries are dropped from
//!   memory.
//!
//! A leader's own entries are reported when they are on disk, because commits count them.

use std::collections::HashMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::task::yield_now;

use super::codec::{self, ENTRY_HEADER_BYTES, ENTRY_OVERHEAD_BYTES, ImportBegin};
use super::group_log::{GroupLog, LocalSnapshotState, Retained};
use super::log_reader::LogReader;
use super::send_delays::SendDelays;
use crate::journal::{Completion, FRAME_HEADER_BYTES, FrameKind, Journal, NewFrame, Position};
use crate::raft::types::{Entry, LogId, ReplicaId, TypeConfig, Vote};

/// openraft may hand over many entries in one call. They are split into appends of about this many bytes,
/// since one append must fit into a segment.
const APPEND_BYTES_MAX: u64 = 4 << 20;

/// How far a replica has healed since its node may have lost entries or votes. See `group/healing.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Healing {
    #[default]
    Whole,
    Silent,
    CatchingUp {
        replica: ReplicaId,
        barrier: LogId,
    },
}

/// The log of one group. openraft's core, its readers and the state machine each have a clone. All clones
/// share one state.
#[derive(Clone)]
pub(crate) struct LogStore {
    pub(in crate::raft) group: u16,
    journal: Journal,
    pub(in crate::raft) state: Arc<Mutex<GroupLog>>,
    pub(in crate::raft) send_delays: Arc<SendDelays>,
    /// The healing state is separate from `state`, since it also applies to a replica that the log is
    /// assigned to later.
    healing: Arc<Mutex<Healing>>,
    /// On the leader: the log index of the newest barrier that it has committed for each healing replica.
    pub(in crate::raft) barriers: Arc<Mutex<HashMap<ReplicaId, u64>>>,
}

impl LogStore {
    pub(crate) fn new(group: u16, journal: Journal, recovered: GroupLog) -> Self {
        let state = Arc::new(Mutex::new(recovered));
        Self {
            group,
            journal,
            state,
            send_delays: Arc::default(),
            healing: Arc::default(),
            barriers: Arc::default(),
        }
    }

    pub(crate) fn healing(&self) -> Healing {
        *self.healing.lock()
    }

    pub(crate) fn set_healing(&self, healing: Healing) {
        *self.healing.lock() = healing;
    }

    /// Whether the replica must take no part in its group, because it may have forgotten a vote or an
    /// acknowledged entry.
    pub(crate) fn is_silent(&self) -> bool {
        self.healing() == Healing::Silent
    }

    /// Whether the disk has been busy with one write for so long that callers should not wait for it.
    pub(crate) fn disk_hangs(&self) -> bool {
        self.journal.hangs()
    }

    /// Reads the log's state under its lock.
    pub(crate) fn with<T>(&self, f: impl FnOnce(&GroupLog) -> T) -> T {
        f(&self.state.lock())
    }

    /// The state machine has applied the entries `from..=upto`, so their payloads need not stay in memory.
    pub(crate) fn applied(&self, from: u64, upto: u64) {
        self.state.lock().forget_payloads(from, upto);
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Empties the log and assigns it to another replica, or to none if `replica` is 0. Durable on return.
    pub(crate) async fn adopt(&self, replica: ReplicaId) -> io::Result<()> {
        let _writing = self.writing();
        self.write_synced(FrameKind::Replica, &codec::encode_replica(replica)).await?;
        *self.state.lock() = GroupLog::of(replica);
        Ok(())
    }

    /// Writes the first entry of a new group, unless the log has entries. The replica must not be running.
    /// Durable on return.
    pub(in crate::raft) async fn begin_with(&self, first: Entry) -> io::Result<()> {
        if self.with(GroupLog::last).is_none() {
            self.append_batch(vec![Encoded::new(first)], Some(Box::new(|_| {}))).await?;
        }
        self.synced().await
    }

    /// Returns a guard to hold while writing a frame and updating the state, so that a concurrent checkpoint
    /// does not make recovery start after the frame. A group can have only one such guard at a time, which is
    /// enough because openraft makes one call at a time.
    fn writing(&self) -> Writing<'_> {
        let mut state = self.state.lock();
        // Read the journal's end and set `writing_from` under the same lock. A checkpoint that reads the
        // state later sees `writing_from`, and an earlier checkpoint makes recovery start before this frame.
        // An older position would be wrong: recovery may already start after it, and its segment may be gone.
        state.writing_from = Some(self.journal.end());
        Writing(self)
    }

    /// Begins the frames of a snapshot in the journal, or continues those of an interrupted transfer.
    /// Recovery reads all of them until [`LogStore::import_durable`] is called. Returns where they begin.
    pub(crate) async fn begin_import(&self, begin: &ImportBegin) -> io::Result<Position> {
        let from = {
            // Set `import_from` before the frame is written. Otherwise a concurrent checkpoint could make
            // recovery start after the frame.
            let mut state = self.state.lock();
            let kept = state.import_from.filter(|_| begin.kept > 0);
            *state.import_from.insert(kept.unwrap_or(self.journal.end()))
        };
        self.write(FrameKind::ImportBegin, &begin.encode(), None).await?;
        Ok(from)
    }

    /// Appends blocks of a snapshot.
    pub(crate) async fn write_import(&self, blocks: &[Bytes]) -> io::Result<Vec<Position>> {
        let mut positions = Vec::with_capacity(blocks.len());
        // Use one append per block, since the blocks may not fit into one segment together.
        for block in blocks {
            let draft = NewFrame { kind: FrameKind::Import, group: self.group, payload: &[block] };
            positions.extend(self.journal.append(&[draft], None).await.map_err(io::Error::other)?);
        }
        Ok(positions)
    }

    /// The snapshot whose frames begin at `from` will not be installed.
    pub(crate) fn abandon_import(&self, from: Position) {
        let mut state = self.state.lock();
        state.import_from = state.import_from.filter(|at| *at != from);
    }

    /// The snapshot is installed: the index contains it.
    pub(crate) fn end_import(&self) {
        let mut state = self.state.lock();
        state.local_snapshot = LocalSnapshotState::Allowed;
        let from = state.import_from.take();
        state.installed_from = state.installed_from.or(from);
    }

    /// The position of the first frame of a snapshot that is being received.
    pub(crate) fn import_from(&self) -> Option<Position> {
        self.state.lock().import_from
    }

    /// Whether a snapshot is installed but not yet durable in the index.
    pub(crate) fn is_imported(&self) -> bool {
        self.state.lock().installed_from.is_some()
    }

    /// The index durably contains the installed snapshot.
    pub(crate) fn import_durable(&self) {
        self.state.lock().installed_from = None;
    }

    /// Writes the commit position to the journal, if it has changed. The frame waits for the next batch. If a
    /// crash loses the frame, only the end of the log has to be committed again.
    pub(in crate::raft) fn note_commit(&self) {
        // Hold the lock until the frame is queued, so that it cannot follow a `Replica` frame, which restarts
        // the log for another replica.
        let mut state = self.state.lock();
        if !state.has_unnoted_commit || state.writing_from.is_some() {
            return;
        }
        let committed = codec::encode_log_id(state.committed.as_ref());
        let draft = NewFrame { kind: FrameKind::Committed, group: self.group, payload: &[&committed] };
        // If the journal has no room, the next call tries again.
        state.has_unnoted_commit = self.journal.try_append(&[draft], None).is_err();
    }

    /// Writes one frame. `done` is used as in [`Journal::append`].
    pub(crate) async fn write(
        &self,
        kind: FrameKind,
        payload: &[u8],
        done: Option<Completion>,
    ) -> io::Result<Position> {
        let draft = NewFrame { kind, group: self.group, payload: &[payload] };
        let positions = self.journal.append(&[draft], done).await.map_err(io::Error::other)?;
        Ok(positions[0])
    }

    pub(crate) async fn write_synced(&self, kind: FrameKind, payload: &[u8]) -> io::Result<()> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        let done: Completion = Box::new(move |result| drop(tx.send(result)));
        self.write(kind, payload, Some(done)).await?;
        rx.await.map_err(|_| io::Error::other("the journal stopped"))?
    }

    /// Writes entries as one append, then makes them readable.
    async fn append_batch(&self, batch: Vec<Encoded>, done: Option<Completion>) -> io::Result<()> {
        let _writing = self.writing();
        let parts: Vec<[&[u8]; 2]> = batch.iter().map(|e| [&e.header[..], &e.body[..]]).collect();
        let drafts: Vec<NewFrame<'_>> = parts
            .iter()
            .map(|payload| NewFrame { kind: FrameKind::Entry, group: self.group, payload })
            .collect();
        let frames = self.journal.append(&drafts, done).await.map_err(io::Error::other)?;
        let regroups = batch.iter().any(|e| matches!(e.entry.payload, EntryPayload::Membership(_)));
        let mut state = self.state.lock();
        for (Encoded { entry, body, .. }, frame) in batch.into_iter().zip(frames) {
            state.append(entry, frame, body);
        }
        let last = state.last().map_or(0, |id| id.index);
        drop(state);
        self.send_delays.appended(last);
        if regroups {
            self.send_delays.members_changed();
        }
        Ok(())
    }

    /// Waits until all entries of the log are on disk. Only then may a leader be told that they are here.
    pub(in crate::raft) async fn synced(&self) -> io::Result<()> {
        match self.with(GroupLog::last_frame) {
            Some(last) => self.journal.until_synced(last).await,
            None => Ok(()),
        }
    }

    /// Whether the entry comes from a leader on another node. The first entry of a group has no leader.
    fn is_replicated(&self, entry: &Entry) -> bool {
        let leader = entry.log_id.leader_id.node_id;
        leader != 0 && leader != self.with(|log| log.replica)
    }

    /// Reads entries from index `start` up to but not including `end`. Stops before a request with them would
    /// exceed `bytes_max`, but returns at least one entry.
    pub(super) fn read_some(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let mut bytes = 0;
        let fits = |entry: &&Retained| {
            let is_first = bytes == 0;
            bytes += ENTRY_OVERHEAD_BYTES + entry.command_bytes();
            is_first || bytes <= bytes_max
        };
        let entries: Vec<Retained> = self.state.lock().range(start, end).take_while(fits).cloned().collect();
        self.load(entries)
    }

    /// Loads entries. Payloads that are not in memory are read from the journal.
    fn load(&self, entries: Vec<Retained>) -> io::Result<Vec<Entry>> {
        let read = |at, len| self.journal.read_payload(at, len);
        entries.into_iter().map(|entry| entry.load(read)).collect()
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let entries: Vec<Retained> = self.state.lock().range(from, end).cloned().collect();
        self.load(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.state.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.state.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last() })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader::new(self.clone())
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let _writing = self.writing();
        self.state.lock().is_saving_vote = true;
        self.write_synced(FrameKind::Vote, &codec::encode_vote(vote)).await?;
        let mut state = self.state.lock();
        state.vote = Some(*vote);
        state.is_saving_vote = false;
        Ok(())
    }

    /// Updates only the state in memory. [`LogStore::note_commit`] writes the journal frame later.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        {
            let mut state = self.state.lock();
            state.committed = committed;
            state.has_unnoted_commit = true;
        }
        self.send_delays.committed(committed.map_or(0, |id| id.index));
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let state = self.state.lock();
        Ok(state.committed.min(state.last()))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let room = self.journal.append_bytes_max().min(APPEND_BYTES_MAX);
        let mut batches = batches(entries.into_iter().map(Encoded::new), room);
        let Some(last) = batches.pop() else { return Ok(()) };
        for batch in batches {
            self.append_batch(batch, None).await?;
        }
        if !last.last().is_some_and(|newest| self.is_replicated(&newest.entry)) {
            return self.append_batch(last, Some(Box::new(|result| callback.io_completed(result)))).await;
        }
        // Pass an empty completion, because frames with a completion are written immediately.
        self.append_batch(last, Some(Box::new(|_| {}))).await?;
        callback.io_completed(Ok(()));
        // Yield to the openraft task that forwards the completion, so that the core handles the completion in
        // the same step.
        yield_now().await;
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let _writing = self.writing();
        self.write_synced(FrameKind::TruncateAfter, &codec::encode_log_id(last.as_ref())).await?;
        self.state.lock().truncate_after(last);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.write(FrameKind::PurgeTo, &codec::encode_log_id(Some(&upto)), None).await?;
        self.state.lock().purge(upto);
        Ok(())
    }
}

/// Splits entries into appends of at most `room` bytes each. A larger entry gets an append of its own.
fn batches(entries: impl Iterator<Item = Encoded>, room: u64) -> Vec<Vec<Encoded>> {
    let mut batches: Vec<Vec<Encoded>> = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        bytes += entry.disk_bytes();
        match batches.last_mut() {
            Some(batch) if bytes <= room => batch.push(entry),
            _ => {
                bytes = entry.disk_bytes();
                batches.push(vec![entry]);
            }
        }
    }
    batches
}

/// See [`LogStore::writing`].
struct Writing<'a>(&'a LogStore);

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.0.state.lock().writing_from = None;
    }
}

/// An entry with the payload of its frame.
struct Encoded {
    entry: Entry,
    header: [u8; ENTRY_HEADER_BYTES],
    body: Bytes,
}

impl Encoded {
    fn disk_bytes(&self) -> u64 {
        (FRAME_HEADER_BYTES + ENTRY_HEADER_BYTES + self.body.len()) as u64
    }

    fn new(entry: Entry) -> Self {
        let (header, body) = codec::encode_entry(&entry);
        Self { entry, header, body }
    }
}

#[cfg(test)]
mod tests;
