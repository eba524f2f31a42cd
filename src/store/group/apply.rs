//! Applying the committed entries of a group's log.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::MutexGuard;

use super::GroupStore;
use crate::conversation::{
    Command, Conversation, ConversationId, Due, ErasuresDone, FrameLocation, GroupCommand, Location, Outcome,
    OverdueConversation, OverdueConversations, Trims, Watermarks,
};
use crate::store::lists::Listed;
use crate::store::state::GroupState;
use crate::store::state::records::LiveRecord;
use crate::store::{Applied, CONVERSATION_GROUPS, StoreError, Topic};

/// What is known of a conversation outside its record, as it was before a command. All of it is empty if the
/// conversation did not exist.
#[derive(Default)]
struct Before {
    listed: Option<Listed>,
    unarchived: u64,
    due: BTreeSet<Due>,
}

impl GroupStore {
    /// Applies an entry that is not a command. `membership` is set if the entry changes it.
    pub(crate) fn note(&self, at: Applied, membership: Option<Bytes>) {
        let mut state = self.state.lock();
        state.progress.advance(at);
        if let Some(membership) = membership {
            state.progress.set_membership(membership);
        }
    }

    /// Tells whether this replica has proposed the entries that are applied next. Only then are their events
    /// counted, so that a cluster counts each one once.
    pub(crate) fn set_proposed_here(&self, is_proposed_here: bool) {
        self.is_proposed_here.store(is_proposed_here, Ordering::Relaxed);
        if is_proposed_here {
            // Clients usually read next where they appended.
            self.expect_reads();
        }
    }

    /// Applies a committed command whose encoding begins at `frame` in the journal. Returns `None` if the
    /// state came from a snapshot that already had this entry's effect.
    pub(crate) fn apply(
        &self,
        at: Applied,
        encoded: Bytes,
        frame: FrameLocation,
    ) -> Result<Option<Outcome>, StoreError> {
        let entry = GroupCommand::decode(encoded, frame).map_err(|e| StoreError::Command {
            group: self.group(),
            index: at.index,
            reason: e.to_string(),
        })?;
        match entry {
            GroupCommand::Command(command, locations) => self.apply_command(at, &command, &locations),
            GroupCommand::Watermarks(watermarks) => self.apply_watermarks(at, &watermarks).map(Some),
            GroupCommand::Trims(trims) => self.apply_trims(at, &trims).map(Some),
            GroupCommand::ErasuresDone(done) => self.apply_done(at, &done).map(Some),
            GroupCommand::AbsentArchive(_) => self.apply_absent_archive(at).map(Some),
            GroupCommand::RestoredErasures(restored) => self.restore_erasures(at, &restored).map(Some),
            GroupCommand::Overdue(overdue) => self.apply_overdue(at, &overdue).map(Some),
            GroupCommand::Chunks(writes) => self.apply_chunks(at, &writes).map(Some),
        }
    }

    fn apply_command(
        &self,
        at: Applied,
        command: &Command,
        locations: &[Location],
    ) -> Result<Option<Outcome>, StoreError> {
        let mut state = self.begin_entry([&command.id])?;
        self.load(&mut state, &command.id)?;
        let outcome = self.execute(&mut state, at.index, command, locations)?;
        self.end_entry(&mut state, at);
        Ok(outcome)
    }

    fn execute(
        &self,
        state: &mut GroupState,
        index: u64,
        command: &Command,
        locations: &[Location],
    ) -> Result<Option<Outcome>, StoreError> {
        let id = &command.id;
        let GroupState { records, unsaved, erasures, watchers, unarchived, due, .. } = state;
        let view = self.view(unsaved, erasures);
        let lists = &self.shared.lists;
        let (live, before, mut effects) = match records.get_mut(id) {
            // The state came from a snapshot that was taken after this entry and has its effect.
            Some(live) if live.conversation().changed_index() >= index => return Ok(None),
            Some(live) => {
                let before = Before {
                    listed: Some(live.listed(lists)),
                    unarchived: live.conversation().unarchived(),
                    due: live.conversation().due(),
                };
                let effects = live.apply(index, command, locations, view)?;
                (live, before, effects)
            }
            None => {
                let erased = view.newest_erasure(id)?;
                // A snapshot that was taken after this entry, and after the conversation's erasure, already
                // has its effect.
                if erased.is_some_and(|(by, _)| by >= index) {
                    return Ok(None);
                }
                match LiveRecord::create(index, command, locations, view)? {
                    (Some(created), effects) => {
                        (records.insert(id.clone(), created), Before::default(), effects)
                    }
                    (None, effects) => {
                        if let Some((_, record)) = erased {
                            // The entry has written the erased ID to the log again, so it needs another wipe.
                            self.note_erasure(erasures, index, record.named_again(command.now_ms));
                        }
                        return Ok(Some(effects.outcome));
                    }
                }
            }
        };
        if let Some(erasure) = effects.erased {
            due.moved(id, before.due, BTreeSet::new());
            self.erase(state, id, index, erasure)?;
            return Ok(Some(effects.outcome));
        }
        live.count_changed_bytes(&self.shared.record_memory, command);
        if effects.changed {
            lists.moved(self.group(), id, before.listed.as_ref(), Some(&live.listed(lists)));
            let is_due = live.conversation().due();
            self.note_due(&is_due);
            due.moved(id, before.due, is_due);
            match effects.hidden {
                Some(erasure) => {
                    watchers.erase(id);
                    self.note_erased(erasures, id, index, erasure, false)?;
                }
                None if live.conversation().is_hidden() => {}
                None => {
                    watchers.tell(Topic::Version, id, live.conversation().version());
                    watchers.tell(Topic::Replies, id, index);
                }
            }
            unarchived.lag_changed(id, before.unarchived, live.conversation().unarchived());
            self.cache_new_bodies(command, locations);
        }
        if let (events @ 1.., bytes) = effects.appended
            && self.is_proposed_here.load(Ordering::Relaxed)
            && self.group() < CONVERSATION_GROUPS
        {
            self.shared.metrics.appended_events_total.inc_by(events);
            self.shared.metrics.appended_bytes_total.inc_by(bytes);
        }
        if let Some(record) = effects.redacted_event {
            self.note_erasure(erasures, index, record);
        }
        for run in effects.replaced_events.drain(..) {
            self.shared.runs.forget_outlines(id, run.first_seq());
            unsaved.replace(&self.shared.runs, id, run);
        }
        effects.replaced_changes.drain(..).for_each(|run| unsaved.replace(&self.shared.runs, id, run));
        Ok(Some(unsaved.absorb(id, effects)))
    }

    /// Applies the archive watermarks of one entry under one lock, so that a checkpoint has all of them or
    /// none. Skips conversations that do not exist, and those that a snapshot brought in a newer state.
    fn apply_watermarks(&self, at: Applied, watermarks: &Watermarks) -> Result<Outcome, StoreError> {
        let watermarks = watermarks.as_slice();
        let mut state = self.begin_entry(watermarks.iter().map(|watermark| &watermark.id))?;
        let mut moved = 0;
        for watermark in watermarks {
            self.load(&mut state, &watermark.id)?;
            let GroupState { records, erasures, unarchived, .. } = &mut *state;
            let Some(live) = records.get_mut(&watermark.id) else {
                self.note_late_name(erasures, &watermark.id, at.index, true)?;
                continue;
            };
            if live.conversation().changed_index() < at.index {
                let lacked = live.conversation().unarchived();
                let is_further =
                    live.mark_archived(&self.shared.record_memory, at.index, watermark.archived_version);
                unarchived.lag_changed(&watermark.id, lacked, live.conversation().unarchived());
                moved += u32::from(is_further);
            }
        }
        self.end_entry(&mut state, at);
        Ok(Outcome::WatermarksMoved { moved })
    }

    /// Applies the trims of one entry under one lock. Skips conversations that do not exist, and those that a
    /// snapshot brought in a newer state.
    fn apply_trims(&self, at: Applied, trims: &Trims) -> Result<Outcome, StoreError> {
        let mut state = self.begin_entry(trims.as_slice().iter().map(|trim| &trim.id))?;
        let mut events = 0;
        for trim in trims.as_slice() {
            let id = &trim.id;
            self.load(&mut state, id)?;
            let GroupState { records, unsaved, erasures, .. } = &mut *state;
            let Some(live) = records.get_mut(id) else {
                self.note_late_name(erasures, id, at.index, true)?;
                continue;
            };
            if live.conversation().changed_index() < at.index {
                let before = live.conversation().trimmed_seq();
                let view = self.view(unsaved, erasures);
                let runs = live.trim(&self.shared.record_memory, at.index, &view, trims.keep(), trim)?;
                events += live.conversation().trimmed_seq() - before;
                runs.into_iter().for_each(|run| unsaved.replace(&self.shared.runs, id, run));
            }
        }
        self.end_entry(&mut state, at);
        Ok(Outcome::Trimmed { events })
    }

    /// Notes that erasures are done.
    fn apply_done(&self, at: Applied, done: &ErasuresDone) -> Result<Outcome, StoreError> {
        let mut state = self.begin_entry([])?;
        let erasures = state.erasures.finish(at.index, done);
        self.may_have_erased.store(state.erasures.has_records(), Ordering::Relaxed);
        self.end_entry(&mut state, at);
        Ok(Outcome::ErasuresDone { erasures })
    }

    /// Notes that earlier erasures need not wait for an archive. The leader finishes them with a later entry.
    fn apply_absent_archive(&self, at: Applied) -> Result<Outcome, StoreError> {
        let mut state = self.begin_entry([])?;
        state.erasures.declare_archive_absent(at.index);
        self.end_entry(&mut state, at);
        Ok(Outcome::ErasuresDone { erasures: 0 })
    }

    /// Erases the overdue conversations of one entry. Those that were given more time meanwhile stay.
    fn apply_overdue(&self, at: Applied, overdue: &OverdueConversations) -> Result<Outcome, StoreError> {
        let mut state = self.begin_entry(overdue.as_slice().iter().map(|conversation| &conversation.id))?;
        let has_time = |conversation: &Conversation| {
            conversation.due_ms().is_none_or(|due_ms| due_ms > overdue.now_ms())
        };
        let mut conversations = 0;
        for OverdueConversation { id, .. } in overdue.as_slice() {
            self.load(&mut state, id)?;
            if !state.records.get(id).is_some_and(has_time) {
                let outcome = self.execute(&mut state, at.index, &overdue.command(id), &[])?;
                conversations += u32::from(outcome == Some(Outcome::Erased { index: at.index }));
            }
        }
        self.end_entry(&mut state, at);
        Ok(Outcome::Ended { conversations })
    }

    /// Locks the state to apply an entry that changes these conversations. If [`Self::end_entry`] does not
    /// follow, because of an error or a panic, the state in memory is broken and can no longer be read.
    pub(super) fn begin_entry<'a>(
        &self,
        ids: impl IntoIterator<Item = &'a ConversationId>,
    ) -> Result<MutexGuard<'_, GroupState>, StoreError> {
        let mut state = self.lock_verified_for(ids)?;
        state.condition.begin_entry();
        Ok(state)
    }

    pub(super) fn end_entry(&self, state: &mut GroupState, at: Applied) {
        state.condition.end_entry();
        state.progress.advance(at);
        state.records.sweep_after_loads(&self.shared.record_memory);
    }
}
