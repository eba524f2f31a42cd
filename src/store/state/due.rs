//! When the conversations of a group are due, as far as the index does not have it yet.
//!
//! The index has one key for each time of each conversation (see [`Conversation::due`]). A checkpoint
//! changes these keys together with the records, so they always agree.
//!
//! [`Conversation::due`]: crate::conversation::Conversation::due

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::conversation::{ConversationId, Due};
use crate::store::index::IndexError;
use crate::store::index::keys;
use crate::store::index::records::Writer;

type Times = BTreeSet<Due>;

/// Conversations whose times have changed since the last checkpoint.
#[derive(Default)]
pub(in crate::store) struct DueTimes {
    /// Waits for the next checkpoint.
    newest: Changes,
    /// What a running checkpoint is writing.
    writing: Arc<Changes>,
}

/// What one checkpoint writes.
#[derive(Default)]
pub(in crate::store) struct Changes(HashMap<ConversationId, DueChange>);

struct DueChange {
    /// The times that the index has before this change is written.
    saved: Times,
    now: Times,
}

impl DueTimes {
    /// A command has changed when a conversation is due. A conversation that does not exist is never due.
    pub(in crate::store) fn moved(&mut self, id: &ConversationId, before: Times, now: Times) {
        if before == now {
            return;
        }
        match self.newest.0.get_mut(id) {
            Some(change) => change.now = now,
            None => drop(self.newest.0.insert(id.clone(), DueChange { saved: before, now })),
        }
    }

    /// Whether the index may have other times for this conversation than it has now.
    pub(in crate::store) fn has_changed(&self, id: &ConversationId) -> bool {
        self.newest.0.contains_key(id) || self.writing.0.contains_key(id)
    }

    /// The conversations that have changed, each with its times within a range.
    pub(in crate::store) fn within(&self, times: &RangeInclusive<Due>) -> BTreeSet<(Due, ConversationId)> {
        let older = self.writing.0.iter().filter(|(id, _)| !self.newest.0.contains_key(*id));
        let changed = self.newest.0.iter().chain(older);
        let due = changed
            .flat_map(|(id, change)| change.now.range(times.clone()).map(move |due| (*due, id.clone())));
        due.collect()
    }

    /// Returns the changes to write. They can still be read here until [`Self::end_checkpoint`].
    pub(in crate::store) fn begin_checkpoint(&mut self) -> Arc<Changes> {
        self.writing = Arc::new(std::mem::take(&mut self.newest));
        self.writing.clone()
    }

    pub(in crate::store) fn end_checkpoint(&mut self) {
        self.writing = Arc::default();
    }
}

impl Changes {
    pub(in crate::store) fn write(&self, group: u16, writer: &mut Writer<'_>) -> Result<(), IndexError> {
        let mut changes = self.0.iter();
        changes.try_for_each(|(id, change)| replace(group, id, &change.saved, &change.now, writer))
    }
}

/// Writes the times of a conversation in place of those that the index has.
pub(in crate::store) fn replace(
    group: u16,
    id: &ConversationId,
    saved: &Times,
    now: &Times,
    writer: &mut Writer<'_>,
) -> Result<(), IndexError> {
    saved.difference(now).try_for_each(|due| writer.remove(&keys::due(group, due.key(), id)))?;
    now.difference(saved).try_for_each(|due| writer.put(&keys::due(group, due.key(), id), &[]))
}
