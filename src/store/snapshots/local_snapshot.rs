//! Writes a group's whole state to this node's journal again, so that older segments can be removed.
//!
//! A local snapshot is made of the same blocks as a snapshot (see [`super::block`]). But a snapshot carries
//! all messages, while a local snapshot only carries those in the files that will be removed. These are
//! written to the journal first, and the records get their new locations, which the next checkpoint saves in
//! the index. So all locations in a local snapshot are valid in this journal, and stay valid without those
//! files.
//!
//! The index is verified first: records that it lost must not disappear from the journal, too.

use bytes::Bytes;

use super::block::{Block, VisitLocations, keys_and_ids};
use super::erasures::ToldErasures;
use super::moves::{Moves, Vacated};
use crate::conversation::{ChangeRun, ConversationId, EVENT_RUN, EventRun, FrameLocation, Location};
use crate::journal::Position;
use crate::store::group::Contents;
use crate::store::index::runs::FullRun;
use crate::store::{GroupStore, StoreError};

/// How many times to move the messages of one record. Once is enough unless the record was replaced
/// meanwhile, since new messages are always above the floor.
const ATTEMPTS_MAX: usize = 4;

/// Writes a block to the journal and returns where it begins.
pub(crate) type Write<'a> = &'a mut dyn FnMut(Bytes) -> Result<FrameLocation, StoreError>;

impl GroupStore {
    /// Writes the state so that no location is in `vacated`. Changes made meanwhile may be in it or not; each
    /// conversation's changed index tells. Does IO.
    pub(crate) fn write_local_snapshot(&self, vacated: &Vacated, write: Write<'_>) -> Result<(), StoreError> {
        self.verify()?;
        let mut told = ToldErasures::begin(self, 0, &mut |block| write(block.encode()).map(drop))?;
        for id in self.all_ids(None) {
            let id = id?;
            let moves = Moves::new(&id);
            LocalSnapshotWriter { store: self, vacated, write: &mut *write, moves }.conversation(&id)?;
        }
        // A local snapshot counts only as a whole, so later erasures may come at the end.
        told.follow(self, &mut |block| write(block.encode()).map(drop))
    }
}

/// Writes one conversation.
struct LocalSnapshotWriter<'a> {
    store: &'a GroupStore,
    vacated: &'a Vacated,
    write: Write<'a>,
    moves: Moves,
}

impl LocalSnapshotWriter<'_> {
    /// If the conversation is erased before all of it is written, its record is left out. An import then
    /// removes what was written.
    fn conversation(&mut self, id: &ConversationId) -> Result<(), StoreError> {
        self.relocate_record(id)?;
        let Some(Contents { mut state, keys, event_ids }) = self.store.contents(id)? else { return Ok(()) };
        let generation = state.first_version();
        for first_seq in state.event_runs() {
            let run = self.relocated_run::<EventRun>(id, generation, first_seq)?;
            let Some(run) = run else { return Ok(()) };
            self.write(&Block::EventRun { id: id.clone(), run })?;
            self.moves.end_run();
        }
        for number in 0..state.full_change_runs() {
            let Some(run) = self.relocated_run::<ChangeRun>(id, generation, number)? else { return Ok(()) };
            self.write(&Block::ChangeRun { id: id.clone(), run })?;
        }
        if state.full_change_runs() + state.full_event_runs() > 0 {
            self.relocate_returned(id, generation, state.full_event_runs())?;
        }
        keys_and_ids(id, &keys, &event_ids).try_for_each(|block| self.write(&block))?;
        self.check_moved(&mut |visit| state.visit_locations(visit))?;
        self.write(&Block::Conversation { id: id.clone(), record: state.encode() })
    }

    /// Moves what has come out of full runs before their messages were moved: a summary that a rewind has
    /// brought back, or the copies of a switch. Those may have filled more runs than the `moved` ones.
    fn relocate_returned(
        &mut self,
        id: &ConversationId,
        generation: u64,
        mut moved: u64,
    ) -> Result<(), StoreError> {
        for _ in 0..ATTEMPTS_MAX {
            self.relocate_record(id)?;
            let Some(mut state) = self.store.read_also_hidden(id, |c, _| c.clone())? else { return Ok(()) };
            let mut is_clean = self.check_moved(&mut |visit| state.visit_locations(visit)).is_ok();
            for first_seq in state.event_runs().filter(|first_seq| *first_seq > moved * EVENT_RUN) {
                let Some(run) = self.store.run_in_generation::<EventRun>(id, generation, first_seq)? else {
                    return Ok(());
                };
                if run.metas().iter().any(|meta| self.vacated.has(&meta.location)) {
                    // Until it is moved, another switch may copy from it.
                    is_clean = false;
                    self.relocated_run::<EventRun>(id, generation, first_seq)?;
                }
            }
            if is_clean {
                return Ok(());
            }
            moved = state.full_event_runs();
        }
        Err(self.not_moved())
    }

    fn write(&mut self, block: &Block) -> Result<(), StoreError> {
        (self.write)(block.encode())?;
        Ok(())
    }

    fn relocate_record(&mut self, id: &ConversationId) -> Result<(), StoreError> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(mut state) = self.store.read_also_hidden(id, |c, _| c.clone())? else { return Ok(()) };
            if state.has_relations() {
                self.moves.expect_copies();
            }
            if !self.copy_bodies(&mut |visit| state.visit_locations(visit))? {
                return Ok(());
            }
            if !self.store.relocate_in_record(id, &mut |location| self.moves.relocate(location))? {
                return Ok(());
            }
        }
        Err(self.not_moved())
    }

    /// Moves the messages of a full run, and returns it encoded. `None` if the conversation is no longer in
    /// the generation that began with `first_version`.
    fn relocated_run<R: FullRun>(
        &mut self,
        id: &ConversationId,
        first_version: u64,
        number: u64,
    ) -> Result<Option<Bytes>, StoreError> {
        let Some(run) = self.store.run_in_generation::<R>(id, first_version, number)? else {
            return Ok(None);
        };
        let mut run = R::clone(&run);
        if self.copy_bodies(&mut |visit| run.visit_locations(visit))? {
            // This reads the run again, since it may have been replaced.
            let relocate = &mut |location: &mut Location| self.moves.relocate(location);
            let Some(moved) = self.store.relocate_in_run(id, first_version, number, relocate)? else {
                return Ok(None);
            };
            run = moved;
        }
        self.check_moved(&mut |visit| run.visit_locations(visit))?;
        Ok(Some(run.encode()))
    }

    /// Copies the bodies of a document that must move to the end of the journal, unless they are there
    /// already. Returns whether it has any.
    fn copy_bodies(&mut self, visit: VisitLocations<'_>) -> Result<bool, StoreError> {
        let leaving = self.vacated.bodies(visit);
        let has_any = !leaving.is_empty();
        self.moves.copy(self.store, self.vacated, leaving, &mut |bodies| {
            let block = Block::Bodies(bodies).encode();
            let (_, offsets) =
                Block::decode(&block).map_err(|_| StoreError::Block { group: self.store.group() })?;
            let FrameLocation { segment, offset: start } = (self.write)(block)?;
            Ok(offsets.into_iter().map(|(offset, _)| Position { segment, offset: start + offset }).collect())
        })?;
        Ok(has_any)
    }

    fn check_moved(&self, visit: VisitLocations<'_>) -> Result<(), StoreError> {
        if self.vacated.bodies(visit).is_empty() { Ok(()) } else { Err(self.not_moved()) }
    }

    fn not_moved(&self) -> StoreError {
        StoreError::NotMoved { group: self.store.group() }
    }
}
