//! What apply has produced since the last checkpoint, other than conversation records: full runs,
//! idempotency keys and ids of events.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use crate::conversation::{ConversationId, Effects, EventId, Outcome, run_of};
use crate::store::event_ids::id_runs::{IdRun, seqs_of};
use crate::store::idempotency::key_runs::{KeyRun, Numbered, key_run_of, numbers_of};
use crate::store::index::IndexError;
use crate::store::index::group_index::GroupIndex;
use crate::store::index::keys::{self, Kind};
use crate::store::index::records::Writer;
use crate::store::index::runs::{FullRun, RunCaches, RunCounts, RunKey, UnsavedRuns};

/// Full runs, idempotency keys and ids of events that the index does not have yet.
#[derive(Default)]
pub(in crate::store) struct Unsaved {
    /// Waits for the next checkpoint.
    newest: Changes,
    /// What a running checkpoint is writing. It is read from here until it is in the index.
    writing: Option<Arc<Changes>>,
}

/// What one checkpoint writes.
#[derive(Default)]
pub(in crate::store) struct Changes {
    /// Conversations that were erased. Their older changes and their records in the index are obsolete. Newer
    /// changes belong to another generation.
    erased: HashSet<ConversationId>,
    runs: UnsavedRuns,
    /// By number. `None` stands for a key that was removed.
    keys: HashMap<ConversationId, BTreeMap<u64, Numbered>>,
    /// By seq.
    event_ids: HashMap<ConversationId, BTreeMap<u64, EventId>>,
}

impl Unsaved {
    /// Keeps the effects of a command and returns its outcome.
    pub(in crate::store) fn absorb(&mut self, id: &ConversationId, effects: Effects) -> Outcome {
        let Changes { runs, keys, event_ids, .. } = &mut self.newest;
        effects.full_events.into_iter().for_each(|run| runs.insert(id, run));
        effects.full_changes.into_iter().for_each(|run| runs.insert(id, run));
        if !effects.idempotency_put.is_empty() || !effects.idempotency_remove.is_empty() {
            let keys = keys.entry(id.clone()).or_default();
            keys.extend(effects.idempotency_remove.into_iter().map(|(number, _)| (number, None)));
            let put = effects.idempotency_put.into_iter();
            keys.extend(put.map(|(number, key, record)| (number, Some((key, record)))));
        }
        if !effects.event_ids.is_empty() {
            event_ids.entry(id.clone()).or_default().extend(effects.event_ids);
        }
        effects.outcome
    }

    /// Keeps a run in place of an existing one with the same number. The index has the old one until the next
    /// checkpoint.
    pub(in crate::store) fn replace<R: FullRun>(&mut self, caches: &RunCaches, id: &ConversationId, run: R) {
        caches.forget::<R>(&(id.clone(), run.number()));
        self.newest.runs.insert(id, run);
    }

    /// Drops the unsaved data of an erased conversation. `of_it` is how many full runs it has.
    pub(in crate::store) fn erase(&mut self, id: &ConversationId, of_it: RunCounts) {
        let Changes { erased, runs, keys, event_ids } = &mut self.newest;
        runs.forget(id, of_it);
        keys.remove(id);
        event_ids.remove(id);
        erased.insert(id.clone());
    }

    /// Copies the unsaved data of one conversation. `runs` is how many full runs it has.
    pub(in crate::store) fn of(&self, id: &ConversationId, runs: RunCounts) -> Self {
        let writing = self.writing.as_ref().map(|writing| Arc::new(writing.of(id, runs)));
        Self { newest: self.newest.of(id, runs), writing }
    }

    /// Whether the index may still have something under this id that was erased.
    pub(in crate::store) fn is_erased(&self, id: &ConversationId) -> bool {
        self.newest_first(id).any(|changes| changes.erased.contains(id))
    }

    pub(super) fn run<R: FullRun>(&self, at: &RunKey) -> Option<Arc<R>> {
        self.newest_first(&at.0).find_map(|changes| changes.runs.get(at)).cloned()
    }

    /// The unsaved state of the idempotency key with this number. `None` if the index has the newest state.
    pub(super) fn key(&self, id: &ConversationId, number: u64) -> Option<Numbered> {
        self.newest_first(id).find_map(|changes| changes.keys.get(id)?.get(&number).copied())
    }

    /// Brings the run of keys with this number up to date. `run` is as the index has it.
    pub(super) fn update_keys(&self, id: &ConversationId, number: u64, run: &mut KeyRun) {
        if self.is_erased(id) {
            *run = KeyRun::default();
        }
        for changes in self.newest_first(id).rev() {
            let keys = changes.keys.get(id).into_iter().flat_map(|keys| keys.range(numbers_of(number)));
            run.follow(keys.map(|(number, key)| (*number, *key)));
        }
    }

    /// Brings the ids of one run of messages up to date. `run` is as the index has it.
    pub(super) fn update_ids(&self, id: &ConversationId, number: u64, run: &mut IdRun) {
        if self.is_erased(id) {
            *run = IdRun::default();
        }
        for changes in self.newest_first(id).rev() {
            let ids = changes.event_ids.get(id).into_iter().flat_map(|ids| ids.range(seqs_of(number)));
            run.follow(ids.map(|(seq, own)| (*seq, *own)));
        }
    }

    /// The changes that count for a conversation.
    fn newest_first(&self, id: &ConversationId) -> impl DoubleEndedIterator<Item = &Changes> {
        let writing = self.writing.as_deref().filter(|_| !self.newest.erased.contains(id));
        [Some(&self.newest), writing].into_iter().flatten()
    }

    /// Returns what to write. It can be read here until [`Self::end_checkpoint`].
    pub(in crate::store) fn begin_checkpoint(&mut self) -> Arc<Changes> {
        let changes = Arc::new(std::mem::take(&mut self.newest));
        self.writing = Some(changes.clone());
        changes
    }

    pub(in crate::store) fn end_checkpoint(&mut self) {
        self.writing = None;
    }
}

impl Changes {
    fn of(&self, id: &ConversationId, runs: RunCounts) -> Self {
        Self {
            erased: self.erased.get(id).cloned().into_iter().collect(),
            runs: self.runs.of(id, runs),
            keys: self.keys.get(id).map(|keys| (id.clone(), keys.clone())).into_iter().collect(),
            event_ids: self.event_ids.get(id).map(|ids| (id.clone(), ids.clone())).into_iter().collect(),
        }
    }

    /// Removes what was erased. Call it before anything else is written: a new generation may follow in the
    /// same batch.
    pub(in crate::store) fn erase(
        &self,
        index: &GroupIndex,
        writer: &mut Writer<'_>,
    ) -> Result<(), IndexError> {
        self.erased.iter().try_for_each(|id| index.erase(writer, id))
    }

    pub(in crate::store) fn write(&self, group: u16, writer: &mut Writer<'_>) -> Result<(), IndexError> {
        self.runs.write(group, writer)?;
        for (id, keys) in &self.keys {
            let keys: Vec<_> = keys.iter().map(|(number, key)| (*number, *key)).collect();
            for changes in keys.chunk_by(|(a, _), (b, _)| key_run_of(*a) == key_run_of(*b)) {
                let number = key_run_of(changes[0].0);
                let key = keys::numbered(group, Kind::KeyRun, id, number);
                writer.update(&key, |old| {
                    let mut run = KeyRun::decode(number, &old)?;
                    run.follow(changes.iter().copied());
                    Some(run.encode())
                })?;
            }
        }
        for (id, ids) in &self.event_ids {
            let ids: Vec<_> = ids.iter().map(|(seq, own)| (*seq, *own)).collect();
            for added in ids.chunk_by(|(a, _), (b, _)| run_of(*a) == run_of(*b)) {
                let number = run_of(added[0].0);
                let key = keys::numbered(group, Kind::EventIds, id, number);
                writer.update(&key, |old| {
                    let mut run = IdRun::decode(number, &old)?;
                    run.follow(added.iter().copied());
                    Some(run.encode())
                })?;
            }
        }
        Ok(())
    }
}
