//! Reading a conversation without holding its group's lock, so that entries are applied meanwhile, however
//! long it takes.
//!
//! A record in memory is never changed while a reader has it: apply then changes a copy. Each full run is
//! looked up under the lock, which is held only for a moment.

use std::cell::Cell;
use std::sync::Arc;

use super::GroupStore;
use crate::conversation::{
    ChangeRun, Conversation, ConversationId, EventRun, History, HistoryError, Outline,
};
use crate::store::StoreError;
use crate::store::index::runs::{FullRun, RunCaches, RunKey};

/// The result of [`GroupStore::read_unlocked`].
#[derive(Debug, PartialEq)]
pub(crate) enum UnlockedRead<T> {
    /// `None` if the conversation does not exist.
    Done(Option<T>),
    /// The read needs more full runs than allowed.
    TooManyRuns,
}

impl GroupStore {
    /// Calls `look` with a conversation as it is at present. Reads at most `reads_max` full runs for it,
    /// from the index or to make outlines. `look` may be called twice.
    pub(crate) fn read_unlocked<T>(
        &self,
        id: &ConversationId,
        reads_max: usize,
        look: impl Fn(&Conversation, &dyn History) -> T,
    ) -> Result<UnlockedRead<T>, StoreError> {
        let conversation = {
            let mut state = self.lock_verified_for([id])?;
            self.load(&mut state, id)?;
            let conversation = state.records.touch(id).filter(|conversation| !conversation.is_hidden());
            let Some(conversation) = conversation.cloned() else {
                return Ok(UnlockedRead::Done(None));
            };
            state.records.sweep_after_loads(&self.shared.record_memory);
            conversation
        };
        let history = UnlockedHistory {
            store: self,
            first_version: conversation.first_version(),
            reads_left: Cell::new(reads_max),
            has_read: Cell::new(false),
            failure: Cell::new(None),
        };
        let result = look(&conversation, &history);
        match history.failure.get() {
            // If the conversation was erased meanwhile, the runs may be those of a new generation.
            None if history.has_read.get() && !self.is_still_in_generation(id, history.first_version)? => {
                self.read(id, |conversation, view| look(conversation, view)).map(UnlockedRead::Done)
            }
            None => Ok(UnlockedRead::Done(Some(result))),
            Some(RunFailure::TooManyRuns) => Ok(UnlockedRead::TooManyRuns),
            // The group's whole state may have been replaced meanwhile. Read again under the lock: a run not
            // found there is really missing.
            Some(RunFailure::Missing) => {
                self.read(id, |conversation, view| look(conversation, view)).map(UnlockedRead::Done)
            }
        }
    }

    fn is_still_in_generation(&self, id: &ConversationId, first_version: u64) -> Result<bool, StoreError> {
        let mut state = self.lock_readable()?;
        self.is_in_generation(&mut state, id, first_version)
    }
}

struct UnlockedHistory<'a> {
    store: &'a GroupStore,
    /// The first version of the generation that is read.
    first_version: u64,
    reads_left: Cell<usize>,
    has_read: Cell<bool>,
    failure: Cell<Option<RunFailure>>,
}

/// Why `look` did not get a run.
#[derive(Clone, Copy)]
enum RunFailure {
    TooManyRuns,
    Missing,
}

impl UnlockedHistory<'_> {
    fn run<R: FullRun>(&self, id: &ConversationId, number: u64) -> Result<Arc<R>, HistoryError> {
        let at = (id.clone(), number);
        let replacements = self.store.shared.runs.replacements();
        if let Some(run) = self.run_in_memory(&at) {
            return Ok(run);
        }
        self.count_read()?;
        let run = self.load::<R>(&at)?;
        self.cache(id, replacements, |caches| caches.insert(at, run.clone()));
        Ok(run)
    }

    /// Calls `insert` to cache what was read since `replacements` were counted, unless that is out of date.
    ///
    /// A run that was replaced since must not get back into the cache. During an install, and after an
    /// erasure, the index may still have old runs that were already removed from the cache.
    fn cache(&self, id: &ConversationId, replacements: u64, insert: impl FnOnce(&RunCaches)) {
        let caches = &self.store.shared.runs;
        let state = self.store.state.lock();
        let is_replaced = caches.replacements() != replacements || state.condition.is_installing();
        if !is_replaced && state.is_in_generation(id, self.first_version) {
            insert(caches);
        }
    }

    fn run_in_memory<R: FullRun>(&self, at: &RunKey) -> Option<Arc<R>> {
        self.has_read.set(true);
        let state = self.store.state.lock();
        self.store.view(&state.unsaved, &state.erasures).run_in_memory(at)
    }

    fn load<R: FullRun>(&self, at: &RunKey) -> Result<Arc<R>, HistoryError> {
        self.store.index.run(at).inspect_err(|_| self.failure.set(Some(RunFailure::Missing)))
    }

    fn count_read(&self) -> Result<(), HistoryError> {
        let Some(left) = self.reads_left.get().checked_sub(1) else {
            self.failure.set(Some(RunFailure::TooManyRuns));
            return Err(HistoryError::Storage("too much to read in one call".into()));
        };
        self.reads_left.set(left);
        Ok(())
    }
}

impl History for UnlockedHistory<'_> {
    fn event_run(&self, id: &ConversationId, first_seq: u64) -> Result<Arc<EventRun>, HistoryError> {
        self.run(id, first_seq)
    }

    fn change_run(&self, id: &ConversationId, number: u64) -> Result<Arc<ChangeRun>, HistoryError> {
        self.run(id, number)
    }

    fn outline(&self, id: &ConversationId, first_seq: u64, runs: u64) -> Result<Arc<Outline>, HistoryError> {
        self.has_read.set(true);
        let caches = &self.store.shared.runs;
        if let Some(outline) = caches.outline(id, first_seq, runs) {
            return Ok(outline);
        }
        let replacements = caches.replacements();
        let uncached = |first_seq| {
            self.count_read()?;
            let at = (id.clone(), first_seq);
            self.run_in_memory::<EventRun>(&at).map_or_else(|| self.load(&at), Ok)
        };
        let outline = Arc::new(Outline::of_runs(first_seq, runs, uncached)?);
        self.cache(id, replacements, |caches| caches.keep_outline(id, first_seq, runs, outline.clone()));
        Ok(outline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::EVENT_RUN;
    use crate::store::testing::{Fixture, id};

    #[test]
    fn an_unlocked_read_is_limited() {
        let mut fixture = Fixture::new(0);
        fixture.put(0);
        for key in 0..3 * EVENT_RUN {
            fixture.append(0, key);
        }
        let look = |reads_max| {
            let tokens =
                |_: &_, history: &dyn History| history.outline(&id("c0"), 1, 2).map(|outline| outline.tokens);
            fixture.store.read_unlocked(&id("c0"), reads_max, tokens).unwrap()
        };
        assert_eq!(look(1), UnlockedRead::TooManyRuns);
        assert_eq!(look(2), UnlockedRead::Done(Some(Ok(2 * EVENT_RUN))));
        // The outline is cached.
        assert_eq!(look(0), UnlockedRead::Done(Some(Ok(2 * EVENT_RUN))));
    }
}
