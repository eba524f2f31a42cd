//! Erasing conversations of a group, and what is known of it afterwards.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::GroupStore;
use crate::clock::now_ms;
use crate::conversation::{
    ChunkWrite, Command, Conversation, ConversationId, DoneErasures, DonePortion, Erasure, ErasureRecord,
    ErasuresDone, FrameLocation, MAX_CHUNK_WRITES, MAX_OVERDUE, MAX_RESTORED_ERASURES, MAX_TRIMS,
    MAX_WATERMARKS, Outcome, Rejection, RestoredErasures,
};
use crate::store::index::runs::RunCounts;
use crate::store::state::GroupState;
use crate::store::state::erasures::ErasureLog;
use crate::store::state::records::LiveRecord;
use crate::store::{Applied, StoreError};

/// Erasure records read while the group's lock is held once.
const RECORDS_PER_LOCK: usize = 1_000;

/// Erasures of a group that are not done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OpenErasures {
    pub(crate) count: usize,
    /// When the oldest of them was ordered.
    pub(crate) since_ms: u64,
    /// The log index of the oldest and of the newest.
    pub(crate) from: u64,
    pub(crate) upto: u64,
}

/// What a group knows of one erasure.
#[derive(Debug, Clone)]
pub(crate) struct KnownErasure {
    pub(crate) record: ErasureRecord,
    /// The log index of the last entry that named what was erased.
    pub(crate) named_at: u64,
    /// Set once nothing is left of the erased data on any node or in the archive.
    pub(crate) done: Option<DonePortion>,
    /// See [`DoneErasures::assumes_no_archive`].
    pub(crate) assumes_no_archive: bool,
}

impl GroupStore {
    /// Removes a conversation that the entry at log index `at` erases. The next checkpoint removes it from
    /// the index.
    pub(super) fn erase(
        &self,
        state: &mut GroupState,
        id: &ConversationId,
        at: u64,
        erasure: Erasure,
    ) -> Result<(), StoreError> {
        let GroupState { records, unsaved, erasures, watchers, unarchived, .. } = state;
        let Some(mut live) = records.erase(id, &self.shared.record_memory) else { return Ok(()) };
        self.shared.lists.moved(self.group(), id, Some(&live.listed(&self.shared.lists)), None);
        let erased = live.conversation();
        let runs = RunCounts::of(erased);
        unsaved.erase(id, runs);
        self.shared.runs.forget_all(id, runs);
        watchers.erase(id);
        unarchived.erased(id, erased.unarchived());
        self.note_erased(erasures, id, at, erasure, erased.archived_version().is_some())
    }

    /// Notes that the entry at log index `at` has erased a conversation. One that stays for its forks is
    /// noted again when [`Self::erase`] removes it: only then can it leave the disk. See
    /// [`Self::settled_erasures`].
    pub(super) fn note_erased(
        &self,
        erasures: &mut ErasureLog,
        id: &ConversationId,
        at: u64,
        erasure: Erasure,
        is_archived: bool,
    ) -> Result<(), StoreError> {
        // A snapshot of release 0.5.0 or earlier may contain an old state of a conversation together with its
        // later erasures. So this erasure may be recorded already.
        if erasures.newest_of(id, &self.index)?.is_none_or(|(known, _)| known < at) {
            let named_ms = erasure.at_ms;
            let record = ErasureRecord { id: id.digest(), seq: 0, erasure, named_ms, is_archived };
            self.note_erasure(erasures, at, record);
        }
        Ok(())
    }

    /// Returns the log index up to which erasures are *settled*: no fork needs the erased data any more. A
    /// conversation that a later entry has erased may remain for its forks. Until it is removed, its erasure
    /// is not done, and the archive must not delete its rows: forks may have to read them.
    ///
    /// `None` until the index is verified after a start, since an unverified index may lack such a
    /// conversation.
    pub(crate) fn settled_erasures(&self) -> Result<Option<u64>, StoreError> {
        let mut settled = self.newest_erasure()?;
        if !self.state.lock().progress.is_verified() {
            return Ok(None);
        }
        // Look for hidden conversations after reading the newest erasure, so that none up to that index is
        // missed.
        let pinned = if self.may_be_pinned() { self.pinned(usize::MAX)? } else { Vec::new() };
        for id in pinned {
            let hidden_by = self.read_also_hidden(&id, |c, _| c.hidden_by())?.flatten();
            settled = hidden_by.map_or(settled, |index| settled.min(index - 1));
        }
        Ok(Some(settled))
    }

    /// Call this if an entry without a time names a conversation that does not exist. If it was erased
    /// before, its name must leave the disk once more. If the entry `is_about_archive`, the archive may have
    /// received something meanwhile.
    pub(super) fn note_late_name(
        &self,
        erasures: &mut ErasureLog,
        id: &ConversationId,
        at: u64,
        is_about_archive: bool,
    ) -> Result<(), StoreError> {
        if let Some((known, record)) = erasures.newest_of(id, &self.index)?
            && known < at
        {
            // Releases up to 0.6.0 treated every such entry as being about the archive. Their erasures have
            // no identity.
            let is_archived = is_about_archive || record.erasure.identity.is_none();
            let again = record.named_again(record.erasure.at_ms);
            self.note_erasure(erasures, at, ErasureRecord { is_archived, ..again });
        }
        Ok(())
    }

    /// Notes that the entry at log index `at` has erased something, or names what was erased before. It must
    /// leave the disk.
    pub(super) fn note_erasure(&self, erasures: &mut ErasureLog, at: u64, record: ErasureRecord) {
        erasures.add(at, record);
        self.may_have_erased.store(true, Ordering::Relaxed);
        // The proposer's clock may be fast.
        self.shared.wipes.schedule(record.named_ms.min(now_ms()), self.group(), at);
    }

    /// Applies an entry with erasures of another cluster. They need no wipe, so they are done immediately,
    /// unless older ones are open: erasures are done in order.
    pub(super) fn restore_erasures(
        &self,
        at: Applied,
        restored: &RestoredErasures,
    ) -> Result<Outcome, StoreError> {
        let mut state = self.begin_entry([])?;
        let log = &mut state.erasures;
        let must_wait = log.open().next().is_some_and(|(oldest, _)| oldest < at.index);
        for mut record in restored.records() {
            if record.seq == 0
                && let Some((known_at, known)) = log.newest_of_digest(&record.id, &self.index)?
            {
                // A record with an identity stands only for its own conversation, so no other one replaces
                // it.
                let is_covered = record.erasure.identity.is_none()
                    && known.erasure.next_version >= record.erasure.next_version;
                if known_at > at.index || is_covered {
                    continue;
                }
                // The newest record says where the next generation begins.
                record.erasure.next_version = record.erasure.next_version.max(known.erasure.next_version);
            }
            if must_wait {
                self.note_erasure(log, at.index, record);
            } else {
                log.add(at.index, record);
            }
        }
        log.lack_until(restored.forgotten_ms);
        let upto_index = if must_wait { 0 } else { at.index };
        let erasures = log.finish(at.index, &ErasuresDone::new(upto_index, restored.now_ms));
        self.may_have_erased.store(log.has_records(), Ordering::Relaxed);
        self.end_entry(&mut state, at);
        Ok(Outcome::ErasuresDone { erasures })
    }

    /// Reads from the index what was erased, at the start or after a snapshot.
    pub(super) fn load_erasures(&self) -> Result<ErasureLog, StoreError> {
        let erasures = ErasureLog::load(&self.index)?;
        self.may_have_erased.store(erasures.has_records(), Ordering::Relaxed);
        erasures.open().for_each(|(at, named_ms)| self.shared.wipes.schedule(named_ms, self.group(), at));
        // Schedule done erasures too: files restored from an older copy may still contain what was wiped
        // everywhere since.
        let done = erasures.done();
        if done.upto() > 0 {
            let done_ms = done.portion_of(done.upto()).map_or(done.forgotten_ms(), |newest| newest.at_ms);
            self.shared.wipes.schedule(done_ms, self.group(), done.upto());
        }
        Ok(erasures)
    }

    /// Whether any erasure is remembered. Cheap, for callers that ask at every write.
    pub(crate) fn may_have_erased(&self) -> bool {
        self.may_have_erased.load(Ordering::Relaxed)
    }

    /// Whether a conversation was erased with a version greater than `version`, and has no new generation.
    pub(crate) fn was_erased_beyond(&self, id: &ConversationId, version: u64) -> Result<bool, StoreError> {
        if !self.may_have_erased() {
            return Ok(false);
        }
        let mut state = self.lock_verified_for([id])?;
        self.load(&mut state, id)?;
        let newest = self.view(&state.unsaved, &state.erasures).newest_erasure(id)?;
        let is_beyond = newest.is_some_and(|(_, record)| record.erasure.next_version > version);
        Ok(is_beyond && state.records.get(id).is_none_or(Conversation::is_hidden))
    }

    /// The outcome of an encoded command that names an erased conversation and creates no new generation of
    /// it. Such a command need not be proposed, and then the name does not get into the log again. `None` for
    /// all other commands, and where nothing is erased.
    pub(crate) fn outcome_if_erased(&self, encoded: &Bytes) -> Result<Option<Outcome>, StoreError> {
        if !self.may_have_erased() {
            return Ok(None);
        }
        let Some(id) = Command::id_of(encoded).or_else(|| ChunkWrite::id_of(encoded)) else {
            return Ok(None);
        };
        let mut state = self.lock_verified_for([&id])?;
        self.load(&mut state, &id)?;
        let view = self.view(&state.unsaved, &state.erasures);
        if state.records.contains(&id) || view.newest_erasure(&id)?.is_none() {
            return Ok(None);
        }
        if ChunkWrite::is_entry(encoded) {
            return Ok(Some(Outcome::Rejected(Rejection::NotFound)));
        }
        let Ok((command, locations)) = Command::decode(encoded.clone(), FrameLocation::default()) else {
            return Ok(None);
        };
        let next = state.progress.applied().map_or(1, |at| at.index + 1);
        let (created, effects) = LiveRecord::create(next, &command, &locations, view)?;
        Ok(created.is_none().then_some(effects.outcome))
    }

    /// What is known of the erasure that the entry at this log index has made. `None` if there is none that
    /// is remembered. May read all later erasure records of the group.
    pub(crate) fn known_erasure(&self, index: u64) -> Result<Option<KnownErasure>, StoreError> {
        let first = self.lock_readable()?.erasures.records_from(index, 1, &self.index)?.pop();
        let Some((_, mut record)) =
            first.filter(|(at, record)| (*at, record.erasure.index) == (index, index))
        else {
            return Ok(None);
        };
        let mut named_at = index;
        if let Some((at, again)) = self.last_named_again(&record)? {
            named_at = at;
            record.named_ms = again.named_ms;
            record.is_archived |= again.is_archived;
        }
        let all_done = self.done_erasures()?;
        let done = all_done.portion_of(named_at).cloned();
        let assumes_no_archive = all_done.assumes_no_archive(index) || all_done.assumes_no_archive(named_at);
        Ok(Some(KnownErasure { record, named_at, done, assumes_no_archive }))
    }

    /// The newest entry that wrote erased data to the log again: the conversation's id, or the redacted
    /// message. The erasure is open until that entry is wiped, too.
    fn last_named_again(&self, erased: &ErasureRecord) -> Result<Option<(u64, ErasureRecord)>, StoreError> {
        if erased.seq == 0 {
            let newest = self.lock_readable()?.erasures.newest_of_digest(&erased.id, &self.index)?;
            return Ok(newest.filter(|(_, newest)| newest.erasure.index == erased.erasure.index));
        }
        // A request can repeat several messages, and its record names only one. So any repeat in the
        // conversation counts.
        let mut after = erased.erasure.index;
        let mut newest = None;
        loop {
            let page = self.erasures_from(after + 1, RECORDS_PER_LOCK)?;
            let Some((last, _)) = page.last() else { return Ok(newest) };
            after = *last;
            let is_repeat =
                |(_, record): &(u64, ErasureRecord)| record.id == erased.id && record.is_repeated_event();
            newest = page.into_iter().rfind(is_repeat).or(newest);
        }
    }

    /// Records of erasures by entries from this log index on, oldest first. At least `limit`, if there are as
    /// many, and all of an entry.
    pub(crate) fn erasures_from(
        &self,
        from: u64,
        limit: usize,
    ) -> Result<Vec<(u64, ErasureRecord)>, StoreError> {
        let state = self.lock_readable()?;
        // `surplus` exceeds the number of records of any one entry, so the last entry is read completely.
        let surplus = MAX_OVERDUE + MAX_WATERMARKS + MAX_TRIMS + MAX_CHUNK_WRITES + MAX_RESTORED_ERASURES;
        let mut records = state.erasures.records_from(from, limit.saturating_add(surplus), &self.index)?;
        if let Some((last, _)) = records.get(limit.saturating_sub(1)).copied() {
            records.truncate(records.partition_point(|(at, _)| *at <= last));
        }
        Ok(records)
    }

    /// The group's erasures that are not done yet. `None` if there are none.
    pub(crate) fn open_erasures(&self) -> Option<OpenErasures> {
        if !self.may_have_erased() {
            return None;
        }
        let state = self.state.lock();
        let mut open = state.erasures.open();
        let count = open.len();
        let (from, first_ms) = open.next()?;
        let (upto, since_ms) = open.fold((from, first_ms), |(_, oldest), (at, ms)| (at, oldest.min(ms)));
        Some(OpenErasures { count, since_ms, from, upto })
    }

    /// Which erasures are done.
    pub(crate) fn done_erasures(&self) -> Result<DoneErasures, StoreError> {
        Ok(self.lock_readable()?.erasures.done().clone())
    }

    /// An upper bound of the log indexes of the group's erasures.
    pub(crate) fn newest_erasure(&self) -> Result<u64, StoreError> {
        Ok(self.lock_readable()?.erasures.newest())
    }
}
