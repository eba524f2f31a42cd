//! Changing where a group's messages lie in the journal, after they were copied there.

use super::GroupStore;
use crate::conversation::{ConversationId, Location};
use crate::store::StoreError;
use crate::store::index::runs::FullRun;

impl GroupStore {
    /// Calls `relocate` with each location in a conversation's record. Does nothing if the conversation does
    /// not exist.
    pub(in crate::store) fn relocate_in_record(
        &self,
        id: &ConversationId,
        relocate: &mut dyn FnMut(&mut Location),
    ) -> Result<(), StoreError> {
        let mut state = self.lock_verified_for([id])?;
        self.load(&mut state, id)?;
        let Some(live) = state.records.get_mut(id) else { return Ok(()) };
        live.relocate(&self.shared.record_memory, relocate);
        state.progress.note_change();
        Ok(())
    }

    /// Calls `relocate` with each location in a full run. Does nothing if the conversation is no longer in
    /// the generation that began with `first_version`: what was erased must not get back into the index.
    pub(in crate::store) fn relocate_in_run<R: FullRun>(
        &self,
        id: &ConversationId,
        first_version: u64,
        number: u64,
        relocate: &mut dyn FnMut(&mut Location),
    ) -> Result<(), StoreError> {
        let mut state = self.lock_readable()?;
        let Some(run) = self.locked_run::<R>(&mut state, id, first_version, number)? else { return Ok(()) };
        let mut run = R::clone(&run);
        run.visit_locations(relocate);
        state.unsaved.replace(&self.shared.runs, id, run);
        state.progress.note_change();
        Ok(())
    }
}
