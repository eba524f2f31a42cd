//! Seals a group's idle bodies: moves them out of files that will be removed, into new sealed files.
//!
//! A record or a run is *idle* if its conversation's last change, or its own newest message, is old enough.
//! So the old messages of a long conversation are sealed while it goes on. A body that was sealed before is
//! sealed again, idle or not.
//!
//! A document gets its new locations only once their files are durable. Conversations may change meanwhile,
//! and sealing need not notice: the [local snapshot](super::local_snapshot) that follows moves every body
//! that is left.

use bytes::Bytes;

use super::block::VisitLocations;
use super::moves::{Moves, Vacated};
use crate::conversation::{ChangeRun, ConversationId, EventRun};
use crate::journal::sealed::{Draft, SealedFiles};
use crate::journal::{FIRST_SEALED, Position};
use crate::store::index::runs::FullRun;
use crate::store::{GroupStore, StoreError};

/// The number of bytes that reading a record is charged for pacing.
const RECORD_BYTES: usize = 512;

/// Called with the number of bytes that were read. It may wait, or end the sealing with an error.
type Pace<'a> = &'a mut dyn FnMut(usize) -> Result<(), StoreError>;

/// Gives one document its new locations.
type Relocate<'a> = Box<dyn FnOnce() -> Result<(), StoreError> + 'a>;

impl GroupStore {
    /// Seals the bodies in `vacated` that have been idle since `idle_before_ms`. Does IO.
    pub(crate) fn seal(
        &self,
        files: &SealedFiles,
        vacated: &Vacated,
        idle_before_ms: u64,
        pace: Pace<'_>,
    ) -> Result<(), StoreError> {
        let mut output = Output { store: self, files, draft: None, waiting: Vec::new(), pace };
        for id in self.all_ids() {
            let id = id?;
            let moves = Moves::new(&id);
            Sealer { store: self, vacated, idle_before_ms, moves, output: &mut output }.conversation(&id)?;
            output.end_conversation()?;
        }
        output.flush()
    }
}

/// Seals one conversation.
struct Sealer<'a, 'o> {
    store: &'a GroupStore,
    vacated: &'a Vacated,
    idle_before_ms: u64,
    moves: Moves,
    output: &'o mut Output<'a>,
}

impl Sealer<'_, '_> {
    fn conversation(&mut self, id: &ConversationId) -> Result<(), StoreError> {
        let store = self.store;
        let Some(mut state) = store.read_also_hidden(id, |c, _| c.clone())? else { return Ok(()) };
        if state.has_relations() {
            self.moves.expect_copies();
        }
        for first_seq in state.event_runs() {
            self.run::<EventRun>(id, state.first_version(), first_seq)?;
            self.moves.end_run();
        }
        for number in 0..state.full_change_runs() {
            self.run::<ChangeRun>(id, state.first_version(), number)?;
        }
        if let Some(moves) =
            self.document(state.updated_at_ms(), &mut |visit| state.visit_locations(visit))?
        {
            let id = id.clone();
            let relocate = move || store.relocate_in_record(&id, &mut |at| moves.relocate(at));
            self.output.waiting.push(Box::new(relocate));
        }
        Ok(())
    }

    fn run<R: FullRun>(
        &mut self,
        id: &ConversationId,
        generation: u64,
        number: u64,
    ) -> Result<(), StoreError> {
        let store = self.store;
        let Some(run) = store.run_in_generation::<R>(id, generation, number)? else { return Ok(()) };
        let mut run = R::clone(&run);
        if let Some(moves) = self.document(run.newest_ms(), &mut |visit| run.visit_locations(visit))? {
            let id = id.clone();
            let relocate =
                move || store.relocate_in_run::<R>(&id, generation, number, &mut |at| moves.relocate(at));
            self.output.waiting.push(Box::new(relocate));
        }
        Ok(())
    }

    /// Seals the bodies of a record or a run. Returns its moves, if it has any.
    fn document(&mut self, newest_ms: u64, visit: VisitLocations<'_>) -> Result<Option<Moves>, StoreError> {
        let leaving = self.vacated.bodies(visit);
        let is_idle = newest_ms <= self.idle_before_ms;
        let sealed = leaving.iter().copied().filter(|body| is_idle || body.segment >= FIRST_SEALED).collect();
        self.moves.copy(self.store, self.vacated, sealed, &mut |bodies| self.output.add(&bodies))?;
        // A document that is not idle may share bodies with one that is.
        Ok(Some(self.moves.of(&leaving)).filter(|moves| !moves.is_empty()))
    }
}

/// Fills one sealed file after the other.
struct Output<'a> {
    store: &'a GroupStore,
    files: &'a SealedFiles,
    draft: Option<Draft>,
    /// The documents whose last bodies are in the draft.
    waiting: Vec<Relocate<'a>>,
    pace: Pace<'a>,
}

impl Output<'_> {
    fn add(&mut self, bodies: &[Bytes]) -> Result<Vec<Position>, StoreError> {
        let bytes = bodies.iter().map(Bytes::len).sum();
        (self.pace)(bytes)?;
        self.store.shared.metrics.sealed_message_bytes_total.inc_by(bytes as u64);
        let mut positions = Vec::with_capacity(bodies.len());
        for body in bodies {
            if self.draft.as_ref().is_some_and(Draft::is_full) {
                self.flush()?;
            }
            let draft = match &mut self.draft {
                Some(draft) => draft,
                none => none.insert(self.files.draft()?),
            };
            positions.push(draft.add(body)?);
        }
        Ok(positions)
    }

    fn end_conversation(&mut self) -> Result<(), StoreError> {
        (self.pace)(RECORD_BYTES)?;
        Ok(self.draft.as_mut().map_or(Ok(()), Draft::end_conversation)?)
    }

    /// Writes the draft, and then relocates the documents that have waited for it.
    fn flush(&mut self) -> Result<(), StoreError> {
        if let Some(draft) = self.draft.take() {
            let file_bytes = self.files.write(draft)?;
            let metrics = &self.store.shared.metrics;
            metrics.reclaim_written_bytes_total.inc_by(file_bytes);
            metrics.sealed_disk_bytes.add(file_bytes as i64);
        }
        self.waiting.drain(..).try_for_each(|relocate| relocate())
    }
}
