//! Lists of conversations, newest first: one of all, and one for each value of an indexed metadata key.
//! Each exists twice: by the last change, and by creation.
//!
//! The lists are only hints, and the records are authoritative. A position counts only if the conversation
//! still has that time, see [`super::GroupStore::describe_at`]. A crash can leave stale positions, since the
//! saved lists may be ahead of a group's checkpoint. Reads forget those that they meet, and a wipe forgets
//! all.
//!
//! An append moves a conversation to the top of its lists. Each of them would cost the index a write and a
//! removal. So the lists are a small log-structured merge tree, which all groups of the node share:
//! - Changes are collected in memory, in order.
//! - After each checkpoint they are written to the index as a *run* (see [`run`]).
//! - A few runs are merged into one (see [`saving`]).
//! - A read merges what is in memory with the runs (see [`merge`]). It leaps over long stretches that were
//!   removed (see [`gaps`]).
//!
//! The lists can be made again from the records. That happens at a start if they do not belong to what the
//! index has of the groups: after an upgrade, a change of the indexed keys, or a crash in a checkpoint. Until
//! it is done they cannot be read.

mod change_log;
mod entry;
mod gaps;
mod listed;
mod merge;
mod run;
mod saving;
mod waiters;

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use self::change_log::ChangeLog;
pub(crate) use self::change_log::ChangedLists;
pub(crate) use self::entry::Label;
use self::entry::ListEntry;
pub use self::entry::ListPosition;
use self::gaps::{Gap, Gaps, Steps};
pub(in crate::store) use self::listed::{KnownLabels, Listed};
use self::merge::Merge;
use self::run::{ListChange, Run};
pub(crate) use self::waiters::ListSubscription;
use self::waiters::Waiters;
use super::StoreError;
use super::index::{Applied, Index};
use crate::conversation::ConversationId;

/// Added (true) and removed (false) entries.
type Changes = BTreeMap<ListEntry, bool>;

/// What is listed.
#[derive(Debug, Clone)]
pub struct ListSettings {
    /// The metadata keys that have a list for each value.
    pub metadata_keys: Vec<String>,
    /// The groups from this number on hold no conversations of clients.
    pub groups: u16,
}

/// The lists of a node.
pub(crate) struct Lists {
    engine: Arc<dyn Index>,
    /// Set by [`Lists::open`]. Before that, all groups are listed and no metadata is.
    settings: OnceLock<ListSettings>,
    state: Mutex<State>,
    /// The number of the next run. The lock is held while runs are written, merged or checked.
    next_run: Mutex<u32>,
    waiters: Arc<Waiters>,
    change_log: ChangeLog,
}

struct State {
    completeness: Completeness,
    /// Changed since the last save.
    fresh: Changes,
    /// The entries of `fresh` that were removed and added again. So a run may have them, too.
    readded: BTreeSet<ListEntry>,
    /// What a running save is writing.
    saving: Arc<Changes>,
    /// Newest first.
    runs: Arc<Vec<Run>>,
    /// The gaps found since the last save. They contain IDs of erased conversations, so they must not be kept
    /// for long.
    gaps: Gaps,
    /// The applied position of each group in the index. The saved runs correspond to these positions.
    groups: BTreeMap<u16, Option<Applied>>,
}

/// Whether the lists have every conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Completeness {
    Complete,
    /// The lists were complete when the node stopped. The index may have lost a part of them since, without
    /// an error.
    Unchecked,
    /// Conversations that did not change since the start are missing.
    Partial,
}

impl Lists {
    pub(super) fn new(engine: Arc<dyn Index>) -> Self {
        let state = State {
            completeness: Completeness::Complete,
            fresh: Changes::new(),
            readded: BTreeSet::new(),
            saving: Arc::default(),
            runs: Arc::default(),
            gaps: Gaps::default(),
            groups: BTreeMap::new(),
        };
        Self {
            engine,
            settings: OnceLock::new(),
            state: Mutex::new(state),
            next_run: Mutex::new(0),
            waiters: Arc::default(),
            change_log: ChangeLog::default(),
        }
    }

    /// Whether the lists contain every conversation, so that they can be read.
    pub(crate) fn are_complete(&self) -> bool {
        self.state.lock().completeness == Completeness::Complete
    }

    /// Makes the lists incomplete, as they are after an upgrade.
    #[cfg(test)]
    pub(crate) fn make_incomplete(&self) {
        self.state.lock().completeness = Completeness::Partial;
    }

    /// Saves a position that no conversation has, as a crash may leave one.
    #[cfg(test)]
    pub(crate) fn add_stale(&self, id: &ConversationId) {
        self.state.lock().add(Label::ALL.entry(1, id));
        self.save().unwrap();
        self.engine.sync().unwrap();
    }

    /// The metadata keys that have a list for each value.
    pub(crate) fn keys(&self) -> &[String] {
        self.settings.get().map_or(&[], |settings| settings.metadata_keys.as_slice())
    }

    /// Subscribes to the changes in the list of a metadata value, or in the list of queues.
    pub(crate) fn subscribe(&self, label: Label) -> ListSubscription {
        self.waiters.subscribe(label)
    }

    /// Wakes the subscribers of lists that have changed on another node.
    pub(crate) fn wake(&self, labels: impl IntoIterator<Item = Label>) {
        self.waiters.wake(labels.into_iter());
    }

    pub(crate) fn change_log(&self) -> &ChangeLog {
        &self.change_log
    }

    /// Records that a conversation of this group was created, changed or erased.
    pub(in crate::store) fn moved(
        &self,
        group: u16,
        id: &ConversationId,
        from: Option<&Listed>,
        to: Option<&Listed>,
    ) {
        if self.settings.get().is_some_and(|settings| group >= settings.groups) {
            return;
        }
        if from != to {
            let mut state = self.state.lock();
            from.into_iter().flat_map(|from| from.entries(id, to)).for_each(|entry| state.remove(entry));
            to.into_iter().flat_map(|to| to.entries(id, from)).for_each(|entry| state.add(entry));
        }
        // A conversation can change without moving, for example when it gets a title or a reply begins.
        let changed = || from.into_iter().chain(to).flat_map(Listed::filter_labels);
        self.waiters.wake(changed());
        self.change_log.record(group, changed());
    }

    /// Removes a position that the conversation does not have. Call it under the lock of the conversation's
    /// group, so that it does not get that position meanwhile.
    pub(in crate::store) fn forget(&self, label: Label, position: &ListPosition) {
        self.state.lock().remove(label.entry(position.time_ms(), position.id()));
    }

    /// Returns up to `limit` positions of a list, from the first after `after`. Fewer if the list ends.
    pub(crate) fn positions(
        &self,
        label: Label,
        after: Option<&ListPosition>,
        limit: usize,
    ) -> Result<Vec<ListPosition>, StoreError> {
        let entry = |position: &ListPosition| label.entry(position.time_ms(), position.id());
        let mut found = Vec::new();
        let mut next = Some(after.map_or_else(|| label.beginning(), entry));
        while found.len() < limit
            && let Some(from) = next
        {
            next = self.read_some(label, &from, limit, &mut found)?;
        }
        Ok(found)
    }

    /// Adds positions after the entry `from` to `found`, until that has `limit`. Returns the entry from which
    /// to go on, or `None` at the end of the list.
    fn read_some(
        &self,
        label: Label,
        from: &ListEntry,
        limit: usize,
        found: &mut Vec<ListPosition>,
    ) -> Result<Option<ListEntry>, StoreError> {
        // Read at least enough changes to find a gap, even for a small page.
        let fresh_max = limit.max(gaps::STEPS_MIN);
        let Sources { fresh, saving, runs, gap } = self.state.lock().sources(from, fresh_max)?;
        let gap = gap.filter(|gap| label.has(&gap.after));
        if let Some(gap) = &gap
            && gap.after <= *from
        {
            return Ok(Some(gap.upto.clone()));
        }
        // If there are that many fresh changes, there may be more after the last of them.
        let fresh_upto = fresh.get(fresh_max - 1).map(|(entry, _)| entry.clone());
        let upto = fresh_upto.into_iter().chain(gap.map(|gap| gap.after)).min();
        let mut merge = Merge::new();
        merge.add(from.clone(), fresh.into_iter().map(Ok));
        let being_saved = saving.range::<[u8], _>((Excluded(&**from), Unbounded));
        merge.add(from.clone(), being_saved.map(|(entry, is_added)| Ok((entry.clone(), *is_added))));
        for run in runs.iter() {
            merge.add(label.since(run.newest_ms).max(from.clone()), run.read(&*self.engine, from));
        }
        let before = found.len();
        let mut next = upto.clone();
        let mut steps = Steps::after(from.clone());
        for change in merge {
            let (entry, is_added) = change?;
            if upto.as_ref().is_some_and(|upto| entry > *upto) {
                break;
            }
            if !label.has(&entry) || found.len() == limit {
                next = None;
                break;
            }
            if is_added {
                found.push(entry::decode(&entry)?.1);
                steps.listed(entry);
            } else {
                steps.removed(entry);
            }
        }
        let mut state = self.state.lock();
        if !Arc::ptr_eq(&runs, &state.runs) {
            // The runs were replaced, and may have been removed while they were read.
            found.truncate(before);
            return Ok(Some(from.clone()));
        }
        // Remember the gaps only if no save has begun. Otherwise an entry may have been added in a gap, and
        // no longer be among the fresh changes.
        if Arc::ptr_eq(&saving, &state.saving) {
            steps.finish().into_iter().for_each(|gap| state.remember(gap));
        }
        Ok(next)
    }
}

/// What a read merges, newest first.
struct Sources {
    /// The first unsaved changes after the entry at which the read begins.
    fresh: Vec<ListChange>,
    saving: Arc<Changes>,
    runs: Arc<Vec<Run>>,
    /// The first gap that ends after the entry at which the read begins.
    gap: Option<Gap>,
}

impl State {
    fn add(&mut self, entry: ListEntry) {
        self.gaps.fill(&entry);
        match self.fresh.entry(entry) {
            btree_map::Entry::Vacant(slot) => {
                slot.insert(true);
            }
            btree_map::Entry::Occupied(mut change) => {
                if !change.insert(true) {
                    self.readded.insert(change.key().clone());
                }
            }
        }
    }

    fn remove(&mut self, entry: ListEntry) {
        // What was added since the last save is in no run, so nothing needs to hide it there.
        let is_in_no_run = self.fresh.remove(&entry) == Some(true) && !self.readded.remove(&entry);
        if !is_in_no_run {
            self.fresh.insert(entry, false);
        }
    }

    /// Remembers a gap, unless something was added there since it was found.
    fn remember(&mut self, gap: Gap) {
        let mut changes = self.fresh.range::<[u8], _>((Excluded(&*gap.after), Included(&*gap.upto)));
        if changes.all(|(_, is_added)| !is_added) {
            self.gaps.add(gap);
        }
    }

    /// Copies `limit` fresh changes at most, since applied entries wait for the lock.
    fn sources(&self, from: &ListEntry, limit: usize) -> Result<Sources, StoreError> {
        if self.completeness != Completeness::Complete {
            return Err(StoreError::IncompleteLists);
        }
        let fresh = self.fresh.range::<[u8], _>((Excluded(&**from), Unbounded));
        let fresh = fresh.take(limit).map(|(entry, is_added)| (entry.clone(), *is_added)).collect();
        let gap = self.gaps.next(from);
        Ok(Sources { fresh, saving: self.saving.clone(), runs: self.runs.clone(), gap })
    }
}
