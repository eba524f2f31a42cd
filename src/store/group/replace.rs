//! Deleting and replacing a group's whole state.

use std::sync::atomic::Ordering;

use super::GroupStore;
use crate::store::StoreError;
use crate::store::index::group_index::GroupIndex;
use crate::store::index::meta::Meta;
use crate::store::index::runs::RunCaches;

impl GroupStore {
    /// Deletes the group's state in memory and in the index. The caller syncs the index.
    pub(crate) fn reset(&self) -> Result<(), StoreError> {
        let _index = self.index_lock.lock();
        let mut state = self.state.lock();
        self.unlist_all(&state);
        state.reset(&self.shared.record_memory);
        self.is_halted.store(false, Ordering::Release);
        // Reset the hints. Otherwise a later replica would not report expiries that follow the last known
        // one.
        self.look_for_due();
        self.shared.wipes.forget(self.group());
        self.shared.runs.clear();
        self.index.clear()?;
        self.shared.lists.group_saved(self.group(), None);
        Ok(())
    }

    /// Deletes the state of a removed replica. Reads fail with [`StoreError::Retired`] until [`Self::begin`].
    pub(crate) fn retire(&self) -> Result<(), StoreError> {
        self.state.lock().condition.set_retired(true);
        self.reset()
    }

    /// Starts a new replica after [`Self::retire`].
    pub(crate) fn begin(&self) {
        self.state.lock().condition.set_retired(false);
    }

    /// Empties the memory, lets `write` change the group's part of the index, and continues from the new
    /// state. `write` receives the current meta record, and returns the new one. Nothing can be read
    /// meanwhile, nor afterwards if `write` fails.
    ///
    /// Set `is_whole` if `write` replaces all records, and `is_new` if no file contains earlier data of this
    /// replica.
    pub(in crate::store) fn replace(
        &self,
        is_whole: bool,
        is_new: bool,
        write: impl FnOnce(&GroupIndex, &RunCaches, Meta) -> Result<Meta, StoreError>,
    ) -> Result<(), StoreError> {
        let _index = self.index_lock.lock();
        let previous = {
            let mut state = self.state.lock();
            if is_whole {
                self.unlist_all(&state);
            }
            state.begin_install(&self.shared.record_memory)
        };
        // Invalidate the saved lists first. If a crash interrupts the change, they must not seem to match the
        // records.
        self.shared.lists.group_saved(self.group(), None);
        self.shared.lists.save()?;
        let saved = write(&self.index, &self.shared.runs, previous)?;
        self.shared.lists.group_saved(self.group(), saved.applied);
        // An unlocked read may still hold a run that `write` has replaced. This keeps that read from caching
        // the run.
        self.shared.runs.note_replacement();
        if is_new {
            self.shared.wipes.skip(self.group(), self.index.done_erasures()?.upto());
        }
        let erasures = self.load_erasures()?;
        self.look_for_due();
        self.state.lock().end_install(saved, erasures, is_whole);
        Ok(())
    }
}
