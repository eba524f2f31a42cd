//! Exports a group's state for another replica.
//!
//! Messages travel with their bodies, since the receiver's journal will hold them elsewhere. A body that no
//! replica can read is left out, so that it keeps no other conversation from being replicated.
//!
//! Blocks are not a view of one moment: a conversation may be newer than the snapshot says. Its
//! `changed_index` tells apply which entries it already holds. It also tells which conversations changed
//! after the last log index that a receiver has applied: only those are sent. [`super::erasures`] tells what
//! is no longer there. [`super::install`] imports the blocks.

use std::collections::HashSet;

use super::block::{Block, VisitLocations, by_block, keys_and_ids};
use super::erasures::ToldErasures;
use crate::conversation::{ChangeRun, ConversationId, EventRun, Location};
use crate::store::group::Contents;
use crate::store::{GroupStore, StoreError};

/// Bytes of message bodies to collect into one block before it is sent. A larger message gets a block of its
/// own. With one more message, a block must still fit into the smallest segment of a journal.
const BODIES_BLOCK_BYTES: usize = 256 << 10;

/// Called with each block of an export.
pub(super) type Emit<'a> = &'a mut dyn FnMut(Block) -> Result<(), StoreError>;

/// What the receiver has from an interrupted transfer of the same group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Resume {
    /// Its conversations are as of this log index or later.
    pub(crate) since: u64,
    /// The greatest conversation id that it has, with all before it. `None` if it has all conversations.
    pub(crate) upto: Option<ConversationId>,
}

/// The replica that an export is for. By default it has nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct Receiver {
    pub(crate) node: u128,
    /// The last log index that it has applied.
    pub(crate) base: Option<u64>,
    pub(crate) resume: Option<Resume>,
}

impl GroupStore {
    /// Calls `emit` with the blocks of all conversations that the receiver lacks, or that have changed since
    /// it got them. Reads message bodies, so it blocks.
    pub(crate) fn export(&self, to: &Receiver, emit: Emit<'_>) -> Result<(), StoreError> {
        self.exports
            .run(|| Exporter { store: self, receiver: to.node }.all(to.base, to.resume.as_ref(), emit))
    }
}

struct Exporter<'a> {
    store: &'a GroupStore,
    receiver: u128,
}

impl Exporter<'_> {
    fn all(&self, base: Option<u64>, resume: Option<&Resume>, emit: Emit<'_>) -> Result<(), StoreError> {
        let _reading = self.store.reading();
        let told = &mut ToldErasures::begin(self.store, base.unwrap_or(0), emit)?;
        match resume {
            None => self.range(None, None, base, told, emit)?,
            Some(Resume { since, upto }) => {
                if upto.is_some() {
                    self.range(upto.as_ref(), None, base, told, emit)?;
                }
                self.range(None, upto.as_ref(), Some(*since), told, emit)?;
            }
        }
        // What the receiver has already is as of this log index or later.
        let held = base.or(resume.map(|resume| resume.since));
        if held.is_some() && Some(self.store.newest_erasure()?) > held {
            self.store.export_generations(emit)?;
        }
        told.follow(self.store, emit)
    }

    /// Exports conversations with an id in `(after, upto]` that changed after log index `since`.
    fn range(
        &self,
        after: Option<&ConversationId>,
        upto: Option<&ConversationId>,
        since: Option<u64>,
        told: &mut ToldErasures,
        emit: Emit<'_>,
    ) -> Result<(), StoreError> {
        for id in self.store.all_ids(after) {
            let id = id?;
            if upto.is_some_and(|upto| id > *upto) {
                break;
            }
            let changed = self.store.read_also_hidden(&id, |c, _| c.changed_index())?;
            if changed.is_some() && changed > since {
                self.conversation(&id, told, emit)?;
            }
        }
        Ok(())
    }

    /// If the conversation is erased before all of it is sent, its record is left out, which comes last. The
    /// receiver then removes what has arrived.
    fn conversation(
        &self,
        id: &ConversationId,
        told: &mut ToldErasures,
        emit: Emit<'_>,
    ) -> Result<(), StoreError> {
        let Some(Contents { mut state, keys, event_ids }) = self.store.contents(id)? else { return Ok(()) };
        // The transfer may break off after this conversation. The receiver must then know of all erasures
        // before this state: those of earlier generations, and of conversations that would have come before.
        told.follow(self.store, emit)?;
        let generation = state.first_version();
        let sent = &mut state.has_relations().then(HashSet::new);
        for first_seq in state.event_runs() {
            let run = self.store.run_in_generation::<EventRun>(id, generation, first_seq)?;
            let Some(run) = run else { return Ok(()) };
            let mut run = EventRun::clone(&run);
            self.emit_bodies(id, &mut |visit| run.visit_locations(visit), sent, emit)?;
            emit(Block::EventRun { id: id.clone(), run: run.encode() })?;
        }
        for number in 0..state.full_change_runs() {
            let Some(run) = self.store.run_in_generation::<ChangeRun>(id, generation, number)? else {
                return Ok(());
            };
            let mut run = ChangeRun::clone(&run);
            self.emit_bodies(id, &mut |visit| run.visit_locations(visit), sent, emit)?;
            emit(Block::ChangeRun { id: id.clone(), run: run.encode() })?;
        }
        keys_and_ids(id, &keys, &event_ids).try_for_each(&mut *emit)?;
        self.emit_bodies(id, &mut |visit| state.visit_locations(visit), sent, emit)?;
        emit(Block::Conversation { id: id.clone(), record: state.encode() })
    }

    /// `sent` has the positions of the conversation's bodies so far, unless every copy needs its own.
    fn emit_bodies(
        &self,
        id: &ConversationId,
        visit: VisitLocations<'_>,
        sent: &mut Option<HashSet<(u32, u32)>>,
        emit: Emit<'_>,
    ) -> Result<(), StoreError> {
        let mut locations = Vec::new();
        visit(&mut |at| {
            let is_new = sent.as_mut().is_none_or(|sent| sent.insert((at.segment, at.offset)));
            locations.push(if is_new { *at } else { Location::default() });
        });
        by_block(&locations, BODIES_BLOCK_BYTES).try_for_each(|block| {
            let new: Vec<Location> = block.iter().copied().filter(|at| *at != Location::default()).collect();
            let found = self.store.bodies_uncached(id, &new)?;
            // The receiver may have the last good copy, which the snapshot would replace. A receiver of
            // release 0.3.0, which accepts no gap, never says that it has none.
            let is_uncertain = found.is_transient || found.unreachable.contains(&self.receiver);
            if let Some(error) = found.lack(&new).filter(|_| is_uncertain) {
                return Err(error);
            }
            let mut bodies = found.bodies.into_iter();
            let body =
                |at: &Location| if *at == Location::default() { None } else { bodies.next().flatten() };
            emit(Block::Bodies(block.iter().map(body).map(Option::unwrap_or_default).collect()))
        })
    }
}
