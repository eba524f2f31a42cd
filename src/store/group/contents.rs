//! Reads all that the store has of a conversation, or all IDs and erasures of a group, as of one moment.
//!
//! Both reads hold `index_lock`, so that no checkpoint changes the index. They lock the state only briefly,
//! to copy what the index lacks. So entries can be applied while the rest is read.

use std::sync::Arc;

use super::GroupStore;
use crate::conversation::{
    ChangeRun, Conversation, ConversationId, DoneErasures, ErasureRecord, EventRun, HistoryError,
};
use crate::store::StoreError;
use crate::store::event_ids::id_runs::{IdRun, id_runs_of};
use crate::store::idempotency::key_runs::{KeyRecord, key_runs_of};
use crate::store::index::runs::{FullRun, RunCounts};
use crate::store::state::erasures::ErasureLog;
use crate::store::state::view::{GroupView, ids_missing, keys_missing};

/// A conversation without the bodies of its messages. It takes about 100 bytes of memory for each message.
pub(in crate::store) struct Contents {
    pub(in crate::store) state: Conversation,
    pub(in crate::store) event_runs: Vec<EventRun>,
    pub(in crate::store) change_runs: Vec<ChangeRun>,
    pub(in crate::store) keys: Vec<KeyRecord>,
    /// The IDs of the events, by the number of their run. Runs without IDs are omitted.
    pub(in crate::store) event_ids: Vec<(u64, IdRun)>,
}

/// What a group has besides the contents of its conversations.
pub(in crate::store) struct Overview {
    /// The last applied log index.
    pub(in crate::store) applied: u64,
    /// Sorted. It may include conversations that were erased since the last checkpoint.
    pub(in crate::store) ids: Vec<ConversationId>,
    /// `None` if nothing was ever erased.
    pub(in crate::store) done: Option<DoneErasures>,
    pub(in crate::store) erasures: Vec<(u64, ErasureRecord)>,
}

impl GroupStore {
    /// Returns the last applied log index, and the conversation at that moment, also if it is hidden. Caches
    /// nothing.
    pub(in crate::store) fn contents(
        &self,
        id: &ConversationId,
    ) -> Result<(u64, Option<Contents>), StoreError> {
        self.ensure_verified()?;
        let _index = self.index_lock.lock();
        let state = self.lock_readable()?;
        let applied = state.progress.applied().map_or(0, |at| at.index);
        let Some(record) = self.record_uncached(&state, id)? else { return Ok((applied, None)) };
        let record = record.into_owned();
        let unsaved = state.unsaved.of(id, RunCounts::of(&record));
        drop(state);
        let contents = Contents::read(id, record, &self.view(&unsaved, &ErasureLog::default()))?;
        Ok((applied, Some(contents)))
    }

    /// Returns the group's conversation IDs, and its erasures after the log index `erased_after`.
    pub(in crate::store) fn overview(&self, erased_after: u64) -> Result<Overview, StoreError> {
        self.ensure_verified()?;
        let _index = self.index_lock.lock();
        let state = self.lock_readable()?;
        let applied = state.progress.applied().map_or(0, |at| at.index);
        let mut ids: Vec<ConversationId> = state.records.created_from("").cloned().collect();
        let log = state.erasures.clone();
        drop(state);
        for head in self.index.heads_from("") {
            ids.push(head?.id);
        }
        ids.sort_unstable();
        ids.dedup();
        let erasures = log.records_from(erased_after + 1, usize::MAX, &self.index)?;
        Ok(Overview { applied, ids, done: (!log.is_unused()).then(|| log.done().clone()), erasures })
    }
}

impl Contents {
    fn read(id: &ConversationId, state: Conversation, view: &GroupView<'_>) -> Result<Self, HistoryError> {
        let numbers = state.key_numbers();
        let mut keys = Vec::new();
        for run in key_runs_of(numbers.clone()) {
            let counted = view.key_run(id, run)?.into_iter().filter(|(number, _)| numbers.contains(number));
            keys.extend(counted.map(|(number, (digest, record))| (number, digest, record.encode())));
        }
        if keys.len() as u64 != numbers.end - numbers.start {
            return Err(keys_missing(id));
        }
        let mut event_ids = Vec::new();
        if state.events_with_id() > 0 {
            for number in id_runs_of(state.recorded_seqs()) {
                event_ids.push((number, view.id_run(id, number)?));
            }
            event_ids.retain(|(_, run)| run.len() > 0);
        }
        if event_ids.iter().map(|(_, run)| run.len()).sum::<u64>() != state.events_with_id() {
            return Err(ids_missing(id));
        }
        let event_runs = runs(id, view, state.event_runs())?;
        let change_runs = runs(id, view, 0..state.full_change_runs())?;
        Ok(Self { state, event_runs, change_runs, keys, event_ids })
    }
}

fn runs<R: FullRun>(
    id: &ConversationId,
    view: &GroupView<'_>,
    numbers: impl Iterator<Item = u64>,
) -> Result<Vec<R>, HistoryError> {
    numbers.map(|number| view.run_uncached(id, number).map(Arc::unwrap_or_clone)).collect()
}
