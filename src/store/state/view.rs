//! The full runs, idempotency keys and ids of events of a group, wherever they are. Also the other state
//! that apply needs.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use super::erasures::ErasureLog;
use super::unsaved::Unsaved;
use crate::conversation::{
    ChangeRun, Conversation, ConversationId, Erasure, ErasureRecord, Erasures, EventId, EventIds, EventRun,
    History, HistoryError, IdempotencyIndex, IdempotencyRecord, Outline,
};
use crate::store::event_ids::id_runs::{IdRun, id_runs_of};
use crate::store::event_ids::known_ids::KnownIds;
use crate::store::idempotency::key_runs::{KeyRun, key_run_of, key_runs_of};
use crate::store::idempotency::known_keys::{KeyDigest, KnownKeys};
use crate::store::index::group_index::GroupIndex;
use crate::store::index::runs::{FullRun, RunCaches, RunKey};

/// All full runs, idempotency keys and ids of events of a group. A lookup takes the newest version there
/// is:
/// 1. not yet saved,
/// 2. being written by a checkpoint,
/// 3. in the cache or the index.
pub(in crate::store) struct GroupView<'a> {
    unsaved: &'a Unsaved,
    erasures: &'a ErasureLog,
    caches: &'a RunCaches,
    index: &'a GroupIndex,
    /// The keys of the conversation that is looked at, with their numbers, if they are known.
    known: Option<&'a KnownKeys>,
    /// The ids of that conversation's events, if they are known.
    known_ids: Option<&'a KnownIds>,
    /// Whether runs that are read from the index go into the cache.
    fills_cache: bool,
}

impl<'a> GroupView<'a> {
    pub(in crate::store) fn new(
        unsaved: &'a Unsaved,
        erasures: &'a ErasureLog,
        caches: &'a RunCaches,
        index: &'a GroupIndex,
    ) -> Self {
        Self { unsaved, erasures, caches, index, known: None, known_ids: None, fills_cache: true }
    }

    pub(in crate::store) fn without_filling_cache(self) -> Self {
        Self { fills_cache: false, ..self }
    }

    /// Adds the known keys of the one conversation that will be looked at.
    pub(super) fn with_keys(self, known: &'a KnownKeys) -> Self {
        Self { known: Some(known), ..self }
    }

    /// Adds the known ids of events of the one conversation that will be looked at.
    pub(super) fn with_event_ids(self, known: &'a KnownIds) -> Self {
        Self { known_ids: Some(known), ..self }
    }

    /// Reads all idempotency keys of a conversation and returns their numbers. `numbers` is the range that
    /// they must fill; one that is missing is an error.
    pub(super) fn numbers_of_keys(
        &self,
        id: &ConversationId,
        numbers: Range<u64>,
    ) -> Result<HashMap<KeyDigest, u64>, HistoryError> {
        let mut all = HashMap::new();
        let mut found = 0;
        for run in key_runs_of(numbers.clone()) {
            let keys = self.key_run(id, run)?.into_iter().filter(|(number, _)| numbers.contains(number));
            all.extend(keys.inspect(|_| found += 1).map(|(number, (key, _))| (key, number)));
        }
        if found == numbers.end - numbers.start { Ok(all) } else { Err(keys_missing(id)) }
    }

    /// Reads one run of idempotency keys.
    pub(in crate::store) fn key_run(&self, id: &ConversationId, number: u64) -> Result<KeyRun, HistoryError> {
        let mut run = self.index.key_run(id, number)?;
        self.unsaved.update_keys(id, number, &mut run);
        Ok(run)
    }

    /// The newest record of the conversation's erasures, and the log index that it is for.
    pub(in crate::store) fn newest_erasure(
        &self,
        id: &ConversationId,
    ) -> Result<Option<(u64, ErasureRecord)>, HistoryError> {
        self.erasures.newest_of(id, self.index).map_err(|error| HistoryError::Storage(error.to_string()))
    }

    /// Reads the ids of all events of a conversation. One that is missing is an error.
    pub(super) fn ids_of_events(
        &self,
        id: &ConversationId,
        conversation: &Conversation,
    ) -> Result<Vec<(u64, EventId)>, HistoryError> {
        let ids = self.event_ids(id, 1..conversation.last_seq() + 1)?;
        if ids.len() as u64 == conversation.events_with_id() { Ok(ids) } else { Err(ids_missing(id)) }
    }

    /// Reads the ids of one run of messages.
    pub(in crate::store) fn id_run(&self, id: &ConversationId, number: u64) -> Result<IdRun, HistoryError> {
        let mut run = self.index.id_run(id, number)?;
        self.unsaved.update_ids(id, number, &mut run);
        Ok(run)
    }

    fn run<R: FullRun>(&self, id: &ConversationId, number: u64) -> Result<Arc<R>, HistoryError> {
        let at = (id.clone(), number);
        if let Some(run) = self.run_in_memory(&at) {
            return Ok(run);
        }
        let run = self.index.run::<R>(&at)?;
        if self.fills_cache {
            self.caches.insert(at, run.clone());
        }
        Ok(run)
    }

    /// Returns a run that is in memory, unsaved or cached.
    pub(in crate::store) fn run_in_memory<R: FullRun>(&self, at: &RunKey) -> Option<Arc<R>> {
        self.unsaved.run(at).or_else(|| self.caches.get(at))
    }

    /// Reads a run without caching it, for callers that read everything once.
    pub(in crate::store) fn run_uncached<R: FullRun>(
        &self,
        id: &ConversationId,
        number: u64,
    ) -> Result<Arc<R>, HistoryError> {
        let at = (id.clone(), number);
        match self.unsaved.run(&at) {
            Some(run) => Ok(run),
            None => self.index.run(&at),
        }
    }
}

impl History for GroupView<'_> {
    fn event_run(&self, id: &ConversationId, first_seq: u64) -> Result<Arc<EventRun>, HistoryError> {
        self.run(id, first_seq)
    }

    fn change_run(&self, id: &ConversationId, number: u64) -> Result<Arc<ChangeRun>, HistoryError> {
        self.run(id, number)
    }

    fn outline(&self, id: &ConversationId, first_seq: u64, runs: u64) -> Result<Arc<Outline>, HistoryError> {
        if let Some(outline) = self.caches.outline(id, first_seq, runs) {
            return Ok(outline);
        }
        let uncached = |first_seq| self.run_uncached::<EventRun>(id, first_seq);
        let outline = Arc::new(Outline::of_runs(first_seq, runs, uncached)?);
        self.caches.keep_outline(id, first_seq, runs, outline.clone());
        Ok(outline)
    }
}

impl IdempotencyIndex for GroupView<'_> {
    fn get(&self, id: &ConversationId, key: &KeyDigest) -> Result<Option<IdempotencyRecord>, HistoryError> {
        let numbers = self.known.and_then(KnownKeys::numbers);
        let numbers = numbers
            .ok_or_else(|| HistoryError::Storage(format!("the keys of {} were not read", id.alias())))?;
        let Some(number) = numbers.get(key) else { return Ok(None) };
        match self.nth(id, *number)? {
            Some((_, record)) => Ok(Some(record)),
            None => Err(keys_missing(id)),
        }
    }

    fn nth(
        &self,
        id: &ConversationId,
        number: u64,
    ) -> Result<Option<(KeyDigest, IdempotencyRecord)>, HistoryError> {
        match self.unsaved.key(id, number) {
            Some(key) => Ok(key),
            None => Ok(self.key_run(id, key_run_of(number))?.get(number).copied()),
        }
    }
}

impl EventIds for GroupView<'_> {
    fn events_with(&self, id: &ConversationId, event_id: u64) -> Result<Vec<(u64, EventId)>, HistoryError> {
        let found = self.known_ids.and_then(|known| known.events_with(event_id));
        found.ok_or_else(|| {
            HistoryError::Storage(format!("the ids of events of {} were not read", id.alias()))
        })
    }

    fn event_ids(&self, id: &ConversationId, seqs: Range<u64>) -> Result<Vec<(u64, EventId)>, HistoryError> {
        let mut ids = Vec::new();
        for run in id_runs_of(seqs.clone()) {
            ids.extend(self.id_run(id, run)?.iter().filter(|(seq, _)| seqs.contains(seq)));
        }
        Ok(ids)
    }
}

impl Erasures for GroupView<'_> {
    fn erasure(&self, id: &ConversationId) -> Result<Option<Erasure>, HistoryError> {
        Ok(self.newest_erasure(id)?.map(|(_, record)| record.erasure))
    }
}

pub(in crate::store) fn keys_missing(id: &ConversationId) -> HistoryError {
    HistoryError::Storage(format!("idempotency keys of {} are missing", id.alias()))
}

pub(in crate::store) fn ids_missing(id: &ConversationId) -> HistoryError {
    HistoryError::Storage(format!("ids of events of {} are missing", id.alias()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::{Action, Put};
    use crate::store::testing::{Fixture, id};

    /// A stream's settings events look at all changes before them, so these must come from the cache.
    #[test]
    fn runs_of_changes_are_read_from_the_index_once() {
        let mut fixture = Fixture::new(0);
        fixture.put(0);
        for budget in 1..=300 {
            let token_budget = Some(budget);
            let action = Action::Put(Put { token_budget, ..Put::default() });
            fixture.command("c0", action);
        }
        assert!(fixture.store.checkpoint().unwrap());
        let run = || fixture.store.with_view(|view| view.change_run(&id("c0"), 1)).unwrap();
        let first = run();
        assert!(Arc::ptr_eq(&first, &run()));
        let passing = fixture.store.with_view(|view| view.run_uncached::<ChangeRun>(&id("c0"), 1));
        assert_eq!(passing.unwrap(), first);
        fixture.store.reset().unwrap();
        assert!(fixture.store.with_view(|view| view.change_run(&id("c0"), 1)).is_err());
    }
}
