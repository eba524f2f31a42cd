//! Reading a group's conversations under its lock.

use std::borrow::Cow;
use std::iter;
use std::sync::Arc;

use super::GroupStore;
use crate::conversation::{ApplyContext, Conversation, ConversationId, HistoryError};
use crate::store::StoreError;
use crate::store::event_ids::id_runs::{IdRun, id_runs_of};
use crate::store::idempotency::key_runs::{KeyRecord, key_runs_of};
use crate::store::index::runs::FullRun;
use crate::store::state::GroupState;
use crate::store::state::view::{GroupView, ids_missing, keys_missing};

/// How many ids [`GroupStore::all_ids`] reads at a time.
const IDS_AT_A_TIME: usize = 256;

/// A conversation's record, and what the store has of it other than the record and the full runs.
pub(in crate::store) struct Contents {
    pub(in crate::store) state: Conversation,
    pub(in crate::store) keys: Vec<KeyRecord>,
    /// Each with the number of its run. None is empty.
    pub(in crate::store) event_ids: Vec<(u64, IdRun)>,
}

impl GroupStore {
    /// Calls `look` with a conversation, under the group's lock. Returns `None` if the conversation does not
    /// exist, or is hidden.
    pub(crate) fn read<T>(
        &self,
        id: &ConversationId,
        look: impl FnOnce(&Conversation, &dyn ApplyContext) -> T,
    ) -> Result<Option<T>, StoreError> {
        let found = self.read_also_hidden(id, |conversation, context| {
            (!conversation.is_hidden()).then(|| look(conversation, context))
        });
        Ok(found?.flatten())
    }

    /// As [`Self::read`], but also finds a conversation that is erased and stays for the forks that copy from
    /// it.
    pub(crate) fn read_also_hidden<T>(
        &self,
        id: &ConversationId,
        look: impl FnOnce(&Conversation, &dyn ApplyContext) -> T,
    ) -> Result<Option<T>, StoreError> {
        let mut state = self.lock_verified_for([id])?;
        self.load(&mut state, id)?;
        let GroupState { records, unsaved, erasures, .. } = &mut *state;
        let Some(conversation) = records.touch(id) else { return Ok(None) };
        let result = look(conversation, &self.view(unsaved, erasures));
        records.sweep_after_loads(&self.shared.record_memory);
        Ok(Some(result))
    }

    /// As [`Self::read`], but caches nothing. For reads of many conversations, which must not evict those
    /// that are in use.
    pub(crate) fn peek<T>(
        &self,
        id: &ConversationId,
        look: impl FnOnce(&Conversation, &dyn ApplyContext) -> T,
    ) -> Result<Option<T>, StoreError> {
        let state = self.lock_verified_for([id])?;
        let view = self.view(&state.unsaved, &state.erasures).without_filling_cache();
        let conversation = self.record_uncached(&state, id)?;
        Ok(conversation.filter(|conversation| !conversation.is_hidden()).map(|c| look(&c, &view)))
    }

    /// A conversation's newest record, from memory or else from the index.
    pub(super) fn record_uncached<'s>(
        &self,
        state: &'s GroupState,
        id: &ConversationId,
    ) -> Result<Option<Cow<'s, Conversation>>, StoreError> {
        Ok(match state.records.get(id) {
            Some(conversation) => Some(Cow::Borrowed(conversation)),
            None if state.unsaved.is_erased(id) => None,
            None => self.index.conversation(id)?.map(Cow::Owned),
        })
    }

    /// Finds the events with this id. Returns their seqs, oldest first, and the conversation's version.
    /// `None` if the conversation does not exist.
    pub(crate) fn find_event(
        &self,
        id: &ConversationId,
        event_id: u64,
    ) -> Result<Option<(Vec<u64>, u64)>, StoreError> {
        let mut state = self.lock_verified_for([id])?;
        self.load(&mut state, id)?;
        let GroupState { records, unsaved, erasures, .. } = &mut *state;
        let live = records.get_mut(id).filter(|live| !live.conversation().is_hidden());
        let Some(live) = live else { return Ok(None) };
        let seqs = live.find_event(id, event_id, self.view(unsaved, erasures))?;
        live.count_bytes(&self.shared.record_memory, id);
        let version = live.conversation().version();
        records.sweep_after_loads(&self.shared.record_memory);
        Ok(Some((seqs, version)))
    }

    /// Calls `look` with the group's full runs, idempotency keys and ids of events, under the group's lock.
    pub(in crate::store) fn with_view<T>(
        &self,
        look: impl FnOnce(&GroupView<'_>) -> Result<T, HistoryError>,
    ) -> Result<T, StoreError> {
        let state = self.lock_readable()?;
        Ok(look(&self.view(&state.unsaved, &state.erasures))?)
    }

    /// Returns a full run of a conversation, uncached. `None` if the conversation is no longer in the
    /// generation that began with `first_version`.
    pub(in crate::store) fn run_in_generation<R: FullRun>(
        &self,
        id: &ConversationId,
        first_version: u64,
        number: u64,
    ) -> Result<Option<Arc<R>>, StoreError> {
        let mut state = self.lock_readable()?;
        if !self.is_in_generation(&mut state, id, first_version)? {
            return Ok(None);
        }
        Ok(Some(self.view(&state.unsaved, &state.erasures).run_uncached(id, number)?))
    }

    /// Whether a conversation is still in the generation that began with this version.
    pub(super) fn is_in_generation(
        &self,
        state: &mut GroupState,
        id: &ConversationId,
        first_version: u64,
    ) -> Result<bool, StoreError> {
        if state.erasures.has_records() {
            self.load(state, id)?;
        }
        Ok(state.is_in_generation(id, first_version))
    }

    /// Returns a conversation's record with all its idempotency records and ids of events. If some were
    /// removed since the record was read, or the conversation was erased, all are read again.
    pub(in crate::store) fn contents(&self, id: &ConversationId) -> Result<Option<Contents>, StoreError> {
        loop {
            let Some(state) = self.read_also_hidden(id, |c, _| c.clone())? else { return Ok(None) };
            let numbers = state.key_numbers();
            let mut keys = Vec::new();
            for run in key_runs_of(numbers.clone()) {
                let run = self.with_view(|view| view.key_run(id, run))?.into_iter();
                let counted = run.filter(|(number, _)| numbers.contains(number));
                keys.extend(counted.map(|(number, (digest, record))| (number, digest, record.encode())));
            }
            let event_ids = self.id_runs(id, &state)?;
            if numbers.is_empty() && state.events_with_id() == 0 {
                return Ok(Some(Contents { state, keys, event_ids }));
            }
            let has_keys = keys.len() as u64 == numbers.end - numbers.start;
            let has_ids = event_ids.iter().map(|(_, run)| run.len()).sum::<u64>() == state.events_with_id();
            let generation = state.first_version();
            let compare = |c: &Conversation| (c.first_version() == generation, c.key_numbers() == numbers);
            match self.read_also_hidden(id, |c, _| compare(c))? {
                Some((true, _)) if has_keys && has_ids => {
                    return Ok(Some(Contents { state, keys, event_ids }));
                }
                Some((true, true)) => {
                    let missing = if has_keys { ids_missing(id) } else { keys_missing(id) };
                    return Err(missing.into());
                }
                _ => {}
            }
        }
    }

    /// Returns the ids of the events that `state` has. More may have come since it was read.
    pub(in crate::store) fn id_runs(
        &self,
        id: &ConversationId,
        state: &Conversation,
    ) -> Result<Vec<(u64, IdRun)>, StoreError> {
        let mut runs = Vec::new();
        if state.events_with_id() == 0 {
            return Ok(runs);
        }
        let seqs = state.recorded_seqs();
        for number in id_runs_of(seqs.clone()) {
            let mut run = self.with_view(|view| view.id_run(id, number))?;
            run.cut(seqs.end);
            if run.len() > 0 {
                runs.push((number, run));
            }
        }
        Ok(runs)
    }

    /// All conversations whose id is greater than `after`, in id order. The group's lock is not held in
    /// between, so what is created or erased meanwhile may be among them or not.
    pub(crate) fn all_ids(
        &self,
        after: Option<&ConversationId>,
    ) -> impl Iterator<Item = Result<ConversationId, StoreError>> {
        let mut last = after.cloned();
        let mut ids = Vec::new().into_iter();
        let mut next = move || -> Result<Option<ConversationId>, StoreError> {
            if ids.as_slice().is_empty() {
                let after = last.as_ref().map(ConversationId::as_str);
                ids = self.ids_after("", after, IDS_AT_A_TIME)?.into_iter();
            }
            Ok(ids.next().inspect(|id| last = Some(id.clone())))
        };
        iter::from_fn(move || next().transpose())
    }

    /// Returns up to `limit` conversations whose id starts with `prefix` and is greater than `after`, in id
    /// order.
    pub(crate) fn ids_after(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<ConversationId>, StoreError> {
        self.ensure_verified()?;
        let state = self.lock_readable()?;
        let wanted =
            |id: &ConversationId| id.as_str().starts_with(prefix) && after.is_none_or(|a| id.as_str() > a);
        let mut ids: Vec<ConversationId> =
            state.records.unsaved_ids().filter(|id| wanted(id)).cloned().collect();
        let mut indexed = 0;
        for head in self.index.heads_from(after.map_or(prefix, |a| a.max(prefix))) {
            let id = head?.id;
            if !id.as_str().starts_with(prefix) {
                break;
            }
            if wanted(&id) && !state.unsaved.is_erased(&id) {
                ids.push(id);
                indexed += 1;
            }
            if indexed == limit {
                break;
            }
        }
        ids.sort_unstable();
        ids.dedup();
        ids.truncate(limit);
        Ok(ids)
    }
}
