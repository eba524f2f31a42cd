//! Exports a group's state for another replica.
//!
//! Messages travel with their bodies, since the receiver's journal will hold them elsewhere. A body that no
//! replica can read is left out, so that it keeps no other conversation from being replicated.
//!
//! Only the conversations are sent that have changed after the last log index that the receiver has applied.
//! [`super::copy`] keeps them consistent with the log, and [`super::install`] imports the blocks.

use std::collections::HashSet;

use super::block::{Block, VisitLocations, by_block, keys_and_ids};
use super::copy::{Emit, GroupCopy};
use crate::conversation::{Conversation, ConversationId, Location};
use crate::store::group::Contents;
use crate::store::{GroupStore, StoreError};

/// Bytes of message bodies to collect into one block before it is sent. A larger message gets a block of its
/// own. With one more message, a block must still fit into the smallest segment of a journal.
const BODIES_BLOCK_BYTES: usize = 256 << 10;
/// Maximum number of conversations in one [`Block::Generations`].
const GENERATIONS_PER_BLOCK: usize = if cfg!(test) { 3 } else { 10_000 };

/// What the receiver has from an interrupted transfer of the same group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Resume {
    /// The conversations that have arrived are as of this log index or later.
    pub(crate) since: u64,
    /// The receiver has all conversations up to this ID. `None` if it has all conversations.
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
        let (mut copy, ids) = GroupCopy::begin(self.store, base.unwrap_or(0), emit)?;
        let arrived = match resume {
            None => 0,
            Some(Resume { upto: None, .. }) => ids.len(),
            Some(Resume { upto: Some(upto), .. }) => ids.partition_point(|id| id <= upto),
        };
        let since = resume.map(|resume| resume.since);
        let (arrived, rest) = ids.split_at(arrived);
        let mut generations = Vec::new();
        for (id, since) in rest.iter().map(|id| (id, base)).chain(arrived.iter().map(|id| (id, since))) {
            let unchanged = |c: &Conversation| (Some(c.changed_index()) <= since).then(|| c.first_version());
            let generation = match self.store.read_also_hidden(id, |c, _| unchanged(c))?.flatten() {
                None => copy.read(id, emit)?.map(|it| self.conversation(id, it, emit)).transpose()?,
                unchanged => unchanged,
            };
            generations.extend(generation.map(|first_version| (id, first_version)));
        }
        // What the receiver has already is as of this log index or later.
        let held = base.or(since);
        if held.is_some() && Some(self.store.newest_erasure()?) > held {
            emit_generations(&generations, emit)?;
        }
        Ok(())
    }

    /// Emits the blocks of one conversation. Returns the first version of its generation.
    fn conversation(
        &self,
        id: &ConversationId,
        contents: Contents,
        emit: Emit<'_>,
    ) -> Result<u64, StoreError> {
        let Contents { mut state, event_runs, change_runs, keys, event_ids } = contents;
        let sent = &mut state.has_relations().then(HashSet::new);
        for mut run in event_runs {
            self.emit_bodies(id, &mut |visit| run.visit_locations(visit), sent, emit)?;
            emit(Block::EventRun { id: id.clone(), run: run.encode() })?;
        }
        for mut run in change_runs {
            self.emit_bodies(id, &mut |visit| run.visit_locations(visit), sent, emit)?;
            emit(Block::ChangeRun { id: id.clone(), run: run.encode() })?;
        }
        keys_and_ids(id, &keys, &event_ids).try_for_each(&mut *emit)?;
        self.emit_bodies(id, &mut |visit| state.visit_locations(visit), sent, emit)?;
        emit(Block::Conversation { id: id.clone(), record: state.encode() })?;
        Ok(state.first_version())
    }

    /// Emits the bodies of a document. `sent` holds the positions of the bodies already emitted, so that
    /// copies share a body. It is `None` for a conversation without relations, whose bodies are all emitted.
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
            // Fail unless the receiver has confirmed that it lacks the body too: it may have the last good
            // copy, which the snapshot would replace.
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

/// Tells a receiver with an older state which conversations the copy has, so that it removes the others.
fn emit_generations(generations: &[(&ConversationId, u64)], emit: Emit<'_>) -> Result<(), StoreError> {
    for some in generations.chunks(GENERATIONS_PER_BLOCK) {
        let generations = some.iter().map(|(id, first_version)| (id.digest(), *first_version)).collect();
        emit(Block::Generations { generations, is_last: false })?;
    }
    emit(Block::Generations { generations: Vec::new(), is_last: true })
}
