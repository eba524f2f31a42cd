//! The state of one group's Raft log: which entries the journal holds, and where.
//!
//! An example. The log ends at index 6, and the state machine has applied it up to index 4:
//!
//! ```text
//! index  term  kind        frame at  payload
//!     0     1                                     purged: a checkpoint covers it
//!     1     1                                     purged
//!     2     1                                     purged, so `purged` is (term 1, index 2)
//!     3     1  command       7:4144  in the journal only, since it is applied
//!     4     1  membership    7:4320  in memory: memberships are small and always kept
//!     5     2  command       7:8240  in memory     committed, so `committed` is (term 2, index 5)
//!     6     2  command       8:4144  in memory     the end of the log, which is `last()`
//! ```
//!
//! Invariants:
//!
//! - Entries follow each other without a gap, and the first one follows `purged`. Only while recovery replays
//!   the journal may entries be missing. It checks the result with [`GroupLog::is_whole`].
//! - Log ids rise: an entry never has a lower term than the entry before it.
//! - Frames lie in the journal in the order of the entries.
//! - An entry at an existing index replaces that entry and all after it.
//! - The vote never goes back.
//!
//! `committed` may lie past the end of the log. Readers must use the lower of the two.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use super::codec::{self, ENTRY_HEADER_BYTES, EntryKind};
use crate::journal::Position;
use crate::raft::types::{Entry, LogId, Membership, Proposal, ReplicaId, Vote};

/// The state of one group's log. See the module for an example and the invariants.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupLog {
    /// The replica that this log belongs to. 0 while the node hosts no replica of the group.
    pub(crate) replica: ReplicaId,
    pub(crate) vote: Option<Vote>,
    /// Whether a newer vote is being synced. openraft handles nothing else meanwhile, and shows the old term.
    pub(crate) is_saving_vote: bool,
    pub(crate) committed: Option<LogId>,
    /// Whether `committed` has changed since it was last written to the journal.
    pub(super) has_unnoted_commit: bool,
    /// The last entry that was removed from the log, because a checkpoint or a snapshot covers it.
    pub(crate) purged: Option<LogId>,
    /// The entries after `purged`.
    entries: VecDeque<Retained>,
    /// Lower bound of the frames being written. Their contents are not in this state yet.
    pub(super) writing_from: Option<Position>,
    /// The position of the first frame of a snapshot that is being received.
    pub(super) import_from: Option<Position>,
    /// The position of the first frame of a snapshot that is installed, but not yet durable in the index.
    pub(super) installed_from: Option<Position>,
    pub(in crate::raft) local_snapshot: LocalSnapshotState,
}

/// Whether a group's local snapshot may be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::raft) enum LocalSnapshotState {
    #[default]
    Allowed,
    /// A local snapshot is being written. Meanwhile the log is not purged: recovery needs the entries after
    /// the local snapshot.
    Running,
    /// A snapshot is being installed.
    Barred,
}

/// An entry of the log: its log id, where its frame lies, and what is in memory of its payload.
#[derive(Debug, Clone)]
pub(super) struct Retained {
    log_id: LogId,
    /// First byte of the frame's payload.
    frame: Position,
    body: Body,
}

#[derive(Debug, Clone)]
enum Body {
    Blank,
    Membership(Membership),
    Command {
        /// In memory until the entry is applied. After that it is read from the journal.
        bytes: Option<Bytes>,
        len: u32,
    },
}

impl GroupLog {
    /// The empty log of a replica.
    pub(crate) fn of(replica: ReplicaId) -> Self {
        Self { replica, ..Self::default() }
    }

    /// Takes a vote from the journal, unless a higher one is known.
    pub(crate) fn raise_vote(&mut self, vote: Vote) {
        if self.vote.is_none_or(|held| held < vote) {
            self.vote = Some(vote);
        }
    }

    /// The log id of the last entry, purged or not.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id).or(self.purged)
    }

    /// Where the frame of the last retained entry lies.
    pub(super) fn last_frame(&self) -> Option<Position> {
        self.entries.back().map(|entry| entry.frame)
    }

    /// Whether this log is known to contain the entry. False for purged entries other than the last.
    pub(in crate::raft) fn has(&self, log_id: &LogId) -> bool {
        let retained = self.range(log_id.index, log_id.index + 1).next();
        self.purged == Some(*log_id) || retained.is_some_and(|entry| entry.log_id == *log_id)
    }

    /// Where recovery has to begin, so that it sees every retained entry, the frames of a snapshot that is
    /// not durable in the index, and the frames being written. `None` if it needs nothing from the journal.
    pub(crate) fn first_retained(&self) -> Option<Position> {
        let entry = self.entries.front().map(|entry| entry.frame);
        entry.into_iter().chain(self.first_unsettled()).min()
    }

    /// The position of the first frame that this state may not reflect yet.
    pub(crate) fn first_unsettled(&self) -> Option<Position> {
        [self.writing_from, self.import_from, self.installed_from].into_iter().flatten().min()
    }

    /// Gives up the entries up to the one that the index has applied, because the journal may have lost them.
    pub(crate) fn begin_after(&mut self, applied: LogId) {
        self.purge(applied);
        self.committed = self.committed.max(Some(applied));
    }

    /// The last entry up to index `upto` whose frame lies before `cutoff`.
    pub(crate) fn last_before(&self, cutoff: Position, upto: u64) -> Option<u64> {
        let old = |entry: &&Retained| entry.frame < cutoff && entry.log_id.index <= upto;
        self.entries.iter().take_while(old).last().map(|entry| entry.log_id.index)
    }

    /// Adds an entry from a frame that recovery has read. Payloads of entries up to `applied` are not kept in
    /// memory.
    pub(crate) fn replay_entry(
        &mut self,
        frame: Position,
        payload: &Bytes,
        applied: Option<u64>,
    ) -> Result<(), codec::RecordError> {
        let (log_id, kind, body) = codec::decode_entry(payload)?;
        let body = match kind {
            EntryKind::Blank => Body::Blank,
            EntryKind::Membership => Body::Membership(codec::decode_membership(&body)?),
            EntryKind::Command => {
                let len = body.len() as u32;
                Body::Command { len, bytes: (Some(log_id.index) > applied).then_some(body) }
            }
        };
        if self.purged.is_some_and(|purged| log_id.index <= purged.index) {
            return Ok(());
        }
        self.truncate_from(log_id.index);
        self.push(Retained { log_id, frame, body });
        Ok(())
    }

    /// Adds an entry whose frame was just queued in the journal, with the body of that frame.
    pub(in crate::raft) fn append(&mut self, entry: Entry, frame: Position, body: Bytes) {
        let log_id = entry.log_id;
        let body = match entry.payload {
            EntryPayload::Blank => Body::Blank,
            EntryPayload::Membership(membership) => Body::Membership(membership),
            EntryPayload::Normal(_) => Body::Command { len: body.len() as u32, bytes: Some(body) },
        };
        self.truncate_from(log_id.index);
        debug_assert!(
            self.last().is_none_or(|last| last.index + 1 == log_id.index),
            "a gap before {log_id:?}"
        );
        debug_assert!(self.last() < Some(log_id), "{log_id:?} is not after {:?}", self.last());
        self.push(Retained { log_id, frame, body });
    }

    /// Removes all entries after `last`, or all entries if it is `None`.
    pub(crate) fn truncate_after(&mut self, last: Option<LogId>) {
        self.truncate_from(last.map_or(0, |id| id.index + 1));
    }

    /// Removes all entries up to `upto`.
    pub(crate) fn purge(&mut self, upto: LogId) {
        while self.entries.front().is_some_and(|entry| entry.log_id.index <= upto.index) {
            self.entries.pop_front();
        }
        // Shrink the buffer, or each group would keep the memory of its largest burst.
        self.entries.shrink_to(2 * self.entries.len());
        if self.purged.is_none_or(|purged| purged.index < upto.index) {
            self.purged = Some(upto);
        }
        let purged = self.purged.map(|purged| purged.index);
        debug_assert!(self.entries.front().is_none_or(|first| purged < Some(first.log_id.index)));
    }

    /// The index of the first retained entry at or after `from`, if it is known to be committed.
    pub(crate) fn first_committed_from(&self, from: u64) -> Option<u64> {
        let end = self.committed.map_or(0, |id| id.index + 1);
        self.range(from, end).next().map(|entry| entry.log_id.index)
    }

    /// Whether no entry is missing between `purged` and the end of the log.
    pub(crate) fn is_whole(&self) -> bool {
        let after = self.purged.map_or(0, |purged| purged.index + 1);
        (after..).zip(&self.entries).all(|(index, entry)| entry.log_id.index == index)
    }

    /// The retained entries from index `from` on that are known to be committed. Stops after the entry with
    /// which their commands reach `bytes`. `read` gets the payloads that are not in memory.
    pub(crate) fn committed_from(
        &self,
        from: u64,
        bytes: usize,
        read: impl Fn(Position, u32) -> io::Result<Bytes>,
    ) -> io::Result<Vec<Entry>> {
        let end = self.committed.map_or(0, |id| id.index + 1);
        let mut taken = 0;
        let until_enough = self.range(from, end).take_while(|entry| {
            let is_taken = taken < bytes;
            taken += entry.command_bytes();
            is_taken
        });
        until_enough.cloned().map(|entry| entry.load(&read)).collect()
    }

    /// Drops the payloads of the entries `from..=upto` from memory. The journal still has them.
    pub(crate) fn forget_payloads(&mut self, from: u64, upto: u64) {
        let Some(first) = self.entries.front().map(|entry| entry.log_id.index) else { return };
        let range = from.saturating_sub(first) as usize
            ..((upto + 1).saturating_sub(first) as usize).min(self.entries.len());
        for index in range {
            if let Body::Command { bytes, .. } = &mut self.entries[index].body {
                *bytes = None;
            }
        }
    }

    fn push(&mut self, entry: Retained) {
        let last = self.entries.back();
        debug_assert!(
            last.is_none_or(|last| last.log_id.index < entry.log_id.index && last.frame < entry.frame)
        );
        self.entries.push_back(entry);
    }

    fn truncate_from(&mut self, index: u64) {
        while self.entries.back().is_some_and(|entry| entry.log_id.index >= index) {
            self.entries.pop_back();
        }
    }

    /// The retained entries with an index in `from..end`.
    pub(super) fn range(&self, from: u64, end: u64) -> impl Iterator<Item = &Retained> {
        let first = self.entries.front().map_or(0, |entry| entry.log_id.index);
        let stop = (end.saturating_sub(first) as usize).min(self.entries.len());
        let start = (from.saturating_sub(first) as usize).min(stop);
        self.entries.range(start..stop)
    }
}

impl Retained {
    /// The whole entry. `read` gets the payload of its frame if the command is not in memory.
    pub(in crate::raft) fn load(
        self,
        read: impl Fn(Position, u32) -> io::Result<Bytes>,
    ) -> io::Result<Entry> {
        let payload = match self.body {
            Body::Blank => EntryPayload::Blank,
            Body::Membership(membership) => EntryPayload::Membership(membership),
            Body::Command { bytes, len } => {
                let at = Position { offset: self.frame.offset + ENTRY_HEADER_BYTES as u32, ..self.frame };
                let from_disk = || {
                    let payload = read(self.frame, ENTRY_HEADER_BYTES as u32 + len)?;
                    Ok::<_, io::Error>(payload.slice(ENTRY_HEADER_BYTES..))
                };
                let command = bytes.map_or_else(from_disk, Ok)?;
                EntryPayload::Normal(Proposal { command, at: Some(at) })
            }
        };
        Ok(Entry::new(self.log_id, payload))
    }

    pub(super) fn command_bytes(&self) -> usize {
        match &self.body {
            Body::Command { len, .. } => *len as usize,
            _ => 0,
        }
    }
}
