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
use super::copy::GroupCopy;
use super::moves::{Moves, Vacated};
use crate::conversation::{ConversationId, FrameLocation, Location};
use crate::journal::Position;
use crate::store::group::Contents;
use crate::store::index::runs::FullRun;
use crate::store::{GroupStore, StoreError};

/// Maximum number of times to read a conversation until all its messages are moved. The second read usually
/// finds them all moved, since new messages are above the floor. But a switch or a rewind may meanwhile take
/// a message out of a run that is not moved yet.
const ATTEMPTS_MAX: usize = 6;

/// Writes a block to the journal and returns where it begins.
pub(crate) type Write<'a> = &'a mut dyn FnMut(Bytes) -> Result<FrameLocation, StoreError>;

impl GroupStore {
    /// Writes the state so that no location is in `vacated`. Changes made meanwhile may be in it or not, see
    /// [`super::copy`]. Does IO.
    pub(crate) fn write_local_snapshot(&self, vacated: &Vacated, write: Write<'_>) -> Result<(), StoreError> {
        self.verify()?;
        let (mut copy, ids) = GroupCopy::begin(self, 0, &mut |block| write(block.encode()).map(drop))?;
        for id in &ids {
            let moves = Moves::new(id);
            LocalSnapshotWriter { store: self, id, vacated, write: &mut *write, moves }.run(&mut copy)?;
        }
        Ok(())
    }
}

/// Writes one conversation.
struct LocalSnapshotWriter<'a> {
    store: &'a GroupStore,
    id: &'a ConversationId,
    vacated: &'a Vacated,
    write: Write<'a>,
    moves: Moves,
}

impl LocalSnapshotWriter<'_> {
    /// Moves the messages until a read of the conversation refers to no vacated file, then writes the state
    /// of that read.
    fn run(&mut self, copy: &mut GroupCopy<'_>) -> Result<(), StoreError> {
        for _ in 0..ATTEMPTS_MAX {
            self.relocate_record()?;
            let Some(mut contents) = copy.read(self.id, &mut |block| self.write(&block))? else {
                return Ok(());
            };
            let generation = contents.state.first_version();
            let mut was_moved =
                self.vacated.bodies(&mut |visit| contents.state.visit_locations(visit)).is_empty();
            for run in &mut contents.event_runs {
                was_moved &= !self.relocate_run(generation, run)?;
                self.moves.end_run();
            }
            for run in &mut contents.change_runs {
                was_moved &= !self.relocate_run(generation, run)?;
            }
            if was_moved {
                return self.write_contents(&contents);
            }
        }
        Err(StoreError::NotMoved { group: self.store.group() })
    }

    fn write_contents(&mut self, contents: &Contents) -> Result<(), StoreError> {
        let id = self.id;
        for run in &contents.event_runs {
            self.write(&Block::EventRun { id: id.clone(), run: run.encode() })?;
        }
        for run in &contents.change_runs {
            self.write(&Block::ChangeRun { id: id.clone(), run: run.encode() })?;
        }
        keys_and_ids(id, &contents.keys, &contents.event_ids).try_for_each(|block| self.write(&block))?;
        self.write(&Block::Conversation { id: id.clone(), record: contents.state.encode() })
    }

    fn write(&mut self, block: &Block) -> Result<(), StoreError> {
        (self.write)(block.encode()).map(drop)
    }

    fn relocate_record(&mut self) -> Result<(), StoreError> {
        let Some(mut state) = self.store.read_also_hidden(self.id, |c, _| c.clone())? else { return Ok(()) };
        if state.has_relations() {
            self.moves.expect_copies();
        }
        if self.copy_bodies(&mut |visit| state.visit_locations(visit))? {
            self.store.relocate_in_record(self.id, &mut |location| self.moves.relocate(location))?;
        }
        Ok(())
    }

    /// Moves the messages of a run in the store, unless the generation that began with `first_version` has
    /// ended. Returns whether the run had any to move.
    fn relocate_run<R: FullRun>(&mut self, first_version: u64, run: &mut R) -> Result<bool, StoreError> {
        let has_any = self.copy_bodies(&mut |visit| run.visit_locations(visit))?;
        if has_any {
            let relocate = &mut |location: &mut Location| self.moves.relocate(location);
            self.store.relocate_in_run::<R>(self.id, first_version, run.number(), relocate)?;
        }
        Ok(has_any)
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
}
