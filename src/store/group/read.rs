//! Reading a group's conversations under its lock.

use std::borrow::Cow;
use std::iter;
use std::sync::Arc;

use super::GroupStore;
use crate::conversation::{ApplyContext, Conversation, ConversationId};
use crate::store::StoreError;
use crate::store::index::runs::FullRun;
use crate::store::state::GroupState;

/// How many ids [`GroupStore::all_ids`] reads at a time.
const IDS_AT_A_TIME: usize = 256;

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

    /// Calls `look` with a conversation under the group's lock, even if it is hidden: erased, but kept for
    /// the forks that copy from it.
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

    /// Calls `look` with a conversation under the group's lock, and caches nothing. For reads of many
    /// conversations, which must not evict those that are in use. `None` if the conversation does not exist,
    /// or is hidden.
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
    #[cfg(test)]
    pub(in crate::store) fn with_view<T>(
        &self,
        look: impl FnOnce(&super::GroupView<'_>) -> Result<T, crate::conversation::HistoryError>,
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
        self.locked_run(&mut *self.lock_readable()?, id, first_version, number)
    }

    /// Like [`Self::run_in_generation`], for a caller that holds the lock.
    pub(super) fn locked_run<R: FullRun>(
        &self,
        state: &mut GroupState,
        id: &ConversationId,
        first_version: u64,
        number: u64,
    ) -> Result<Option<Arc<R>>, StoreError> {
        // A restore after an erasure begins the same generation again, without its runs.
        let lacks_it = |conversation: &Conversation| !R::is_full_in(conversation, number);
        if !self.is_in_generation(state, id, first_version)? || state.records.get(id).is_some_and(lacks_it) {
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
        if !state.erasures.is_unused() {
            self.load(state, id)?;
        }
        Ok(state.is_in_generation(id, first_version))
    }

    /// All conversations, in id order. The group's lock is not held in between, so what is created or erased
    /// meanwhile may be among them or not.
    pub(crate) fn all_ids(&self) -> impl Iterator<Item = Result<ConversationId, StoreError>> {
        let mut last = None;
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
        let from = after.map_or(prefix, |a| a.max(prefix));
        // The first may be `after` itself.
        let created = state.records.created_from(from).take(limit.saturating_add(1));
        let mut ids: Vec<ConversationId> = created.filter(|id| wanted(id)).cloned().collect();
        let mut indexed = 0;
        for head in self.index.heads_from(from) {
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
