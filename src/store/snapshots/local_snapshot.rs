//! Writes a group's whole state to this node's journal again, so that older segments can be removed.
//!
//! A local snapshot is made of the same blocks as a snapshot (see [`super::block`]). But a snapshot carries
//! all messages, while a local snapshot only carries those in segments before the floor. These are written to
//! the journal first, and the records get their new locations, which the next checkpoint saves in the index.
//! So all locations in a local snapshot are valid in this journal, and stay valid when the segments before
//! the floor are removed.
//!
//! The index is verified first: records that it lost must not disappear from the journal, too.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;

use super::block::{Block, VisitLocations, by_block, keys_and_ids};
use super::erasures::ToldErasures;
use crate::conversation::{ChangeRun, ConversationId, EVENT_RUN, EventRun, FrameLocation, Location};
use crate::store::group::Contents;
use crate::store::index::runs::SealedRun;
use crate::store::{GroupStore, StoreError};

/// Bytes of message bodies to collect into one block. A larger message gets a block of its own.
const BODIES_BLOCK_BYTES: usize = if cfg!(test) { 4 << 10 } else { 256 << 10 };
/// How many times to move the messages of one record. Once is enough unless the record was replaced
/// meanwhile, since new messages are always above the floor.
const ATTEMPTS_MAX: usize = 4;

/// Writes a block to the journal and returns where it begins.
pub(crate) type Write<'a> = &'a mut dyn FnMut(Bytes) -> Result<FrameLocation, StoreError>;

/// From the old segment and offset of a message to its new location.
type Moves = HashMap<(u32, u32), Location>;

impl GroupStore {
    /// Writes the state so that no location is before segment `floor`. Changes made meanwhile may be in it or
    /// not; each conversation's changed index tells. Does IO.
    pub(crate) fn write_local_snapshot(&self, floor: u32, write: Write<'_>) -> Result<(), StoreError> {
        self.verify()?;
        let mut local_snapshot =
            LocalSnapshotWriter { store: self, floor, write, moved: Moves::new(), by_content: None };
        let mut told = ToldErasures::begin(self, 0, &mut |block| local_snapshot.write(&block))?;
        for id in self.all_ids(None) {
            local_snapshot.conversation(&id?)?;
        }
        // A local snapshot counts only as a whole, so later erasures may come at the end.
        told.follow(self, &mut |block| local_snapshot.write(&block))
    }
}

struct LocalSnapshotWriter<'a> {
    store: &'a GroupStore,
    floor: u32,
    write: Write<'a>,
    /// What was moved of the current conversation. Copies in later runs share the bodies of their originals.
    moved: Moves,
    /// The first old location of each length and checksum, if the conversation has copies.
    by_content: Option<HashMap<(u32, u32), Location>>,
}

impl LocalSnapshotWriter<'_> {
    /// If the conversation is erased before all of it is written, its record is left out. An import then
    /// removes what was written.
    fn conversation(&mut self, id: &ConversationId) -> Result<(), StoreError> {
        (self.moved, self.by_content) = (Moves::new(), None);
        self.relocate_record(id)?;
        let Some(Contents { mut state, keys, event_ids }) = self.store.contents(id)? else { return Ok(()) };
        let generation = state.first_version();
        for first_seq in state.event_runs() {
            let run = self.relocated_run::<EventRun>(id, generation, first_seq)?;
            let Some(run) = run else { return Ok(()) };
            self.write(&Block::EventRun { id: id.clone(), run })?;
            if self.by_content.is_none() {
                self.moved.clear();
            }
        }
        for number in 0..state.sealed_change_runs() {
            let Some(run) = self.relocated_run::<ChangeRun>(id, generation, number)? else { return Ok(()) };
            self.write(&Block::ChangeRun { id: id.clone(), run })?;
        }
        if state.sealed_change_runs() + state.sealed_event_runs() > 0 {
            self.relocate_returned(id, generation, state.sealed_event_runs())?;
        }
        keys_and_ids(id, &keys, &event_ids).try_for_each(|block| self.write(&block))?;
        self.check_above_floor(&mut |visit| state.visit_locations(visit))?;
        self.write(&Block::Conversation { id: id.clone(), record: state.encode() })
    }

    /// Moves what has come out of sealed runs before their messages were moved: a summary that a rewind has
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
            let mut is_clean = self.check_above_floor(&mut |visit| state.visit_locations(visit)).is_ok();
            for first_seq in state.event_runs().filter(|first_seq| *first_seq > moved * EVENT_RUN) {
                let Some(run) = self.store.run_in_generation::<EventRun>(id, generation, first_seq)? else {
                    return Ok(());
                };
                if run.metas().iter().any(|meta| is_below(&meta.location, self.floor)) {
                    // Until it is moved, another switch may copy from it.
                    is_clean = false;
                    self.relocated_run::<EventRun>(id, generation, first_seq)?;
                }
            }
            if is_clean {
                return Ok(());
            }
            moved = state.sealed_event_runs();
        }
        Err(self.below_floor())
    }

    fn write(&mut self, block: &Block) -> Result<(), StoreError> {
        (self.write)(block.encode())?;
        Ok(())
    }

    fn relocate_record(&mut self, id: &ConversationId) -> Result<(), StoreError> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(mut state) = self.store.read_also_hidden(id, |c, _| c.clone())? else { return Ok(()) };
            if state.has_relations() {
                self.by_content.get_or_insert_default();
            }
            if !self.copy_bodies(&mut |visit| state.visit_locations(visit))? {
                return Ok(());
            }
            if !self.store.relocate_in_record(id, &mut |location| relocate(&self.moved, location))? {
                return Ok(());
            }
        }
        Err(self.below_floor())
    }

    /// Moves the messages of a sealed run, and returns it encoded. `None` if the conversation is no longer in
    /// the generation that began with `first_version`.
    fn relocated_run<R: SealedRun>(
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
            let relocate = &mut |location: &mut Location| relocate(&self.moved, location);
            let Some(moved) = self.store.relocate_in_run(id, first_version, number, relocate)? else {
                return Ok(None);
            };
            run = moved;
        }
        self.check_above_floor(&mut |visit| run.visit_locations(visit))?;
        Ok(Some(run.encode()))
    }

    /// Copies the messages of a document that lie before the floor to the end of the journal, unless they are
    /// there already. Returns whether it has any.
    fn copy_bodies(&mut self, visit: VisitLocations<'_>) -> Result<bool, StoreError> {
        let mut low = Vec::new();
        visit(&mut |location| {
            if is_below(location, self.floor) {
                low.push(*location);
            }
        });
        let has_any = !low.is_empty();
        low.retain(|location| !self.moved.contains_key(&(location.segment, location.offset)));
        low.sort_unstable_by_key(|location| (location.segment, location.offset));
        low.dedup();
        let duplicates = self.take_duplicates(&mut low)?;
        for moved in by_block(&low, BODIES_BLOCK_BYTES) {
            let block = Block::Bodies(self.store.bodies_uncached(moved)?).encode();
            let (_, offsets) =
                Block::decode(&block).map_err(|_| StoreError::Block { group: self.store.group() })?;
            let frame = (self.write)(block)?;
            for (old, (offset, crc)) in moved.iter().zip(offsets) {
                let segment = frame.segment;
                let new = Location { segment, offset: frame.offset + offset, len: old.len, crc };
                self.moved.insert((old.segment, old.offset), new);
            }
        }
        for (duplicate, first) in duplicates {
            let new = self.moved[&(first.segment, first.offset)];
            self.moved.insert((duplicate.segment, duplicate.offset), new);
        }
        Ok(has_any)
    }

    /// Takes the bodies that equal an earlier one out of `bodies`, and returns each with that one. A restore
    /// brings a body for each copy, and so did the forks and wipes of earlier releases.
    fn take_duplicates(
        &mut self,
        bodies: &mut Vec<Location>,
    ) -> Result<Vec<(Location, Location)>, StoreError> {
        let Some(by_content) = &mut self.by_content else { return Ok(Vec::new()) };
        let mut duplicates = Vec::new();
        for body in std::mem::take(bodies) {
            match by_content.entry((body.len, body.crc)) {
                Entry::Vacant(entry) => _ = entry.insert(body),
                Entry::Occupied(first) => {
                    let pair = self.store.bodies_uncached(&[*first.get(), body])?;
                    if pair[0] == pair[1] {
                        duplicates.push((body, *first.get()));
                        continue;
                    }
                }
            }
            bodies.push(body);
        }
        Ok(duplicates)
    }

    fn check_above_floor(&self, visit: VisitLocations<'_>) -> Result<(), StoreError> {
        let mut is_above = true;
        visit(&mut |location| is_above &= !is_below(location, self.floor));
        if is_above { Ok(()) } else { Err(self.below_floor()) }
    }

    fn below_floor(&self) -> StoreError {
        StoreError::BelowFloor { group: self.store.group(), floor: self.floor }
    }
}

/// Trimmed messages have no location in this journal. Their segment is 0; real segments begin at 1.
fn is_below(location: &Location, floor: u32) -> bool {
    (1..floor).contains(&location.segment)
}

fn relocate(moves: &Moves, location: &mut Location) {
    if let Some(new) = moves.get(&(location.segment, location.offset)) {
        *location = *new;
    }
}
