//! Writing a group's changes to the index.

use std::sync::atomic::Ordering;

use super::GroupStore;
use crate::store::StoreError;
use crate::store::index::keys;
use crate::store::lists::Lists;

impl GroupStore {
    /// Writes all changes since the last checkpoint to the index, atomically with the applied position.
    /// Returns false if nothing changed. The caller syncs the index.
    pub(crate) fn checkpoint(&self) -> Result<bool, StoreError> {
        let _index = self.index_lock.lock();
        let mut state = self.state.lock();
        state.condition.check_applied(self.group())?;
        let Some(meta) = state.progress.begin_checkpoint() else { return Ok(false) };
        // A client that follows a conversation reads the next message.
        self.is_read.store(state.watchers.any_lately(), Ordering::Relaxed);
        let changes = state.unsaved.begin_checkpoint();
        let erasures = state.erasures.begin_checkpoint();
        let due = state.due.begin_checkpoint();
        let records = state.records.begin_checkpoint(&self.shared.record_memory);
        let referred = self.shared.bodies.journal().map(|journal| (journal, journal.end()));
        drop(state);

        // The records hold locations of messages, so the messages must be on disk before the records are.
        if let Some((journal, end)) = referred {
            journal.block_until_synced(end)?;
        }
        let mut writer = self.index.writer(meta.tally);
        changes.erase(&self.index, &mut writer)?;
        erasures.write(&self.index, &mut writer)?;
        for (id, record) in &records {
            writer.put(&keys::head(self.group(), id), record)?;
        }
        changes.write(self.group(), &mut writer)?;
        due.write(self.group(), &mut writer)?;
        let saved = self.index.commit(writer, meta)?;
        self.shared.lists.group_saved(self.group(), saved.applied);

        let mut state = self.state.lock();
        state.progress.end_checkpoint(saved);
        state.unsaved.end_checkpoint();
        state.erasures.end_checkpoint();
        state.due.end_checkpoint();
        state.records.end_checkpoint(&records);
        state.records.sweep(&self.shared.record_memory);
        Ok(true)
    }

    /// Makes a checkpoint of each of these groups, and saves the lists that they share. Returns false if
    /// nothing changed. The caller syncs the index.
    ///
    /// Leaves out a group that failed to apply an entry. The index keeps its earlier state, and the journal
    /// keeps the entries since then.
    pub(crate) fn checkpoint_all<'a>(groups: impl Iterator<Item = &'a Self>) -> Result<bool, StoreError> {
        let groups: Vec<&Self> = groups.collect();
        let mut changed = None;
        for group in &groups {
            match group.checkpoint() {
                Ok(true) => changed = Some(&group.shared.lists),
                Ok(false) | Err(StoreError::Broken { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        // A group's own sweep spares what it has just written, which may be several times the limit.
        for group in groups {
            group.state.lock().records.sweep(&group.shared.record_memory);
        }
        changed.map_or(Ok(()), Lists::save)?;
        Ok(changed.is_some())
    }

    /// Makes everything written to the index durable.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        Ok(self.shared.index.sync()?)
    }

    /// Makes a checkpoint of this group, durable on return.
    pub(crate) fn checkpoint_synced(&self) -> Result<(), StoreError> {
        if Self::checkpoint_all([self].into_iter())? { self.sync() } else { Ok(()) }
    }
}
