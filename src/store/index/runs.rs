//! The two kinds of full runs, and where they are kept in memory: those that the index does not have yet,
//! and a cache of others.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::IndexError;
use super::keys::{self, Kind};
use super::records::Writer;
use crate::conversation::{
    ChangeRun, CodecError, Conversation, ConversationId, EVENT_RUN, EventRun, Location, Outline, STRETCH_RUNS,
};

/// A conversation and the number of one of its runs.
pub(in crate::store) type RunKey = (ConversationId, u64);
type RunMap<R> = HashMap<RunKey, Arc<R>>;
type RunCache<R> = Cache<RunKey, Arc<R>, RunWeight<R>>;

/// A full run, of messages or of changes. Both kinds are looked up, replaced, imported and written in the
/// same way.
pub(in crate::store) trait FullRun: Clone + 'static {
    const KIND: Kind;

    /// The number that identifies the run within its conversation.
    fn number(&self) -> u64;
    /// How many runs of this kind a conversation has, up to and including this one.
    fn upto(&self) -> RunCounts;
    /// Whether the conversation has reached the run with this number.
    fn is_full_in(conversation: &Conversation, number: u64) -> bool;
    fn encode(&self) -> Bytes;
    fn decode(bytes: Bytes) -> Result<Self, CodecError>;
    /// Calls `visit` with each location, which it may change.
    fn visit_locations(&mut self, visit: &mut dyn FnMut(&mut Location));
    /// The time of its newest message.
    fn newest_ms(&self) -> u64;

    /// The runs of this kind among all unsaved ones.
    fn unsaved(runs: &UnsavedRuns) -> &RunMap<Self>;
    fn unsaved_mut(runs: &mut UnsavedRuns) -> &mut RunMap<Self>;
    /// The cache for runs of this kind.
    fn cache(caches: &RunCaches) -> &RunCache<Self>;
}

impl FullRun for EventRun {
    const KIND: Kind = Kind::EventRun;

    fn number(&self) -> u64 {
        self.first_seq()
    }

    fn upto(&self) -> RunCounts {
        RunCounts { events: self.first_seq().div_ceil(EVENT_RUN), changes: 0 }
    }

    fn is_full_in(conversation: &Conversation, first_seq: u64) -> bool {
        first_seq.div_ceil(EVENT_RUN) <= conversation.full_event_runs()
    }

    fn encode(&self) -> Bytes {
        EventRun::encode(self)
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        EventRun::decode(bytes)
    }

    fn visit_locations(&mut self, visit: &mut dyn FnMut(&mut Location)) {
        EventRun::visit_locations(self, visit);
    }

    fn newest_ms(&self) -> u64 {
        self.metas().iter().map(|meta| meta.inserted_at_ms).max().unwrap_or(0)
    }

    fn unsaved(runs: &UnsavedRuns) -> &RunMap<Self> {
        &runs.events
    }

    fn unsaved_mut(runs: &mut UnsavedRuns) -> &mut RunMap<Self> {
        &mut runs.events
    }

    fn cache(caches: &RunCaches) -> &RunCache<Self> {
        &caches.events
    }
}

impl FullRun for ChangeRun {
    const KIND: Kind = Kind::ChangeRun;

    fn number(&self) -> u64 {
        ChangeRun::number(self)
    }

    fn upto(&self) -> RunCounts {
        RunCounts { events: 0, changes: ChangeRun::number(self) + 1 }
    }

    fn is_full_in(conversation: &Conversation, number: u64) -> bool {
        number < conversation.full_change_runs()
    }

    fn encode(&self) -> Bytes {
        ChangeRun::encode(self)
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        ChangeRun::decode(bytes)
    }

    fn visit_locations(&mut self, visit: &mut dyn FnMut(&mut Location)) {
        ChangeRun::visit_locations(self, visit);
    }

    /// Changes have no times. The summaries of a full run are hardly read, so they count as old.
    fn newest_ms(&self) -> u64 {
        0
    }

    fn unsaved(runs: &UnsavedRuns) -> &RunMap<Self> {
        &runs.changes
    }

    fn unsaved_mut(runs: &mut UnsavedRuns) -> &mut RunMap<Self> {
        &mut runs.changes
    }

    fn cache(caches: &RunCaches) -> &RunCache<Self> {
        &caches.changes
    }
}

/// How many full runs a conversation has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::store) struct RunCounts {
    pub(in crate::store) events: u64,
    pub(in crate::store) changes: u64,
}

impl RunCounts {
    pub(in crate::store) fn of(conversation: &Conversation) -> Self {
        Self { events: conversation.full_event_runs(), changes: conversation.full_change_runs() }
    }

    pub(in crate::store) fn max(self, other: Self) -> Self {
        Self { events: self.events.max(other.events), changes: self.changes.max(other.changes) }
    }

    /// The numbers of the runs of messages that `self` counts and `first` does not.
    pub(in crate::store) fn events_after(self, first: Self) -> impl Iterator<Item = u64> {
        (first.events..self.events).map(|run| 1 + run * EVENT_RUN)
    }

    /// The numbers of the runs of changes that `self` counts and `first` does not.
    pub(in crate::store) fn changes_after(self, first: Self) -> impl Iterator<Item = u64> {
        first.changes..self.changes
    }
}

/// The key of a run in the index.
pub(in crate::store) fn key<R: FullRun>(group: u16, (id, number): &RunKey) -> Vec<u8> {
    keys::numbered(group, R::KIND, id, *number)
}

/// Full runs of one group that wait for a checkpoint.
#[derive(Default)]
pub(in crate::store) struct UnsavedRuns {
    events: RunMap<EventRun>,
    changes: RunMap<ChangeRun>,
}

impl UnsavedRuns {
    pub(in crate::store) fn get<R: FullRun>(&self, at: &RunKey) -> Option<&Arc<R>> {
        R::unsaved(self).get(at)
    }

    pub(in crate::store) fn insert<R: FullRun>(&mut self, id: &ConversationId, run: R) {
        let at = (id.clone(), run.number());
        R::unsaved_mut(self).insert(at, Arc::new(run));
    }

    /// Copies the unsaved runs of one conversation. `runs` is how many full runs the conversation has.
    pub(in crate::store) fn of(&self, id: &ConversationId, runs: RunCounts) -> Self {
        Self {
            events: select(&self.events, id, runs.events_after(RunCounts::default())),
            changes: select(&self.changes, id, runs.changes_after(RunCounts::default())),
        }
    }

    /// Drops the unsaved runs of one conversation. `runs` is how many full runs the conversation has.
    pub(in crate::store) fn forget(&mut self, id: &ConversationId, runs: RunCounts) {
        for number in runs.events_after(RunCounts::default()) {
            self.events.remove(&(id.clone(), number));
        }
        for number in runs.changes_after(RunCounts::default()) {
            self.changes.remove(&(id.clone(), number));
        }
    }

    pub(in crate::store) fn write(&self, group: u16, writer: &mut Writer<'_>) -> Result<(), IndexError> {
        write_all(&self.events, group, writer)?;
        write_all(&self.changes, group, writer)
    }
}

fn select<R>(runs: &RunMap<R>, id: &ConversationId, numbers: impl Iterator<Item = u64>) -> RunMap<R> {
    let keys = numbers.map(|number| (id.clone(), number));
    keys.filter_map(|at| runs.get(&at).cloned().map(|run| (at, run))).collect()
}

fn write_all<R: FullRun>(runs: &RunMap<R>, group: u16, writer: &mut Writer<'_>) -> Result<(), IndexError> {
    runs.iter().try_for_each(|(at, run)| writer.put(&key::<R>(group, at), &run.encode()))
}

/// Caches of full runs and of their outlines, for all groups.
pub(in crate::store) struct RunCaches {
    events: RunCache<EventRun>,
    changes: RunCache<ChangeRun>,
    /// Outlines of full runs, with which a window is planned without reading the runs. The key is the first
    /// seq; its highest bit is set if the outline covers more than one run.
    outlines: RunCache<Outline>,
    /// See [`Self::replacements`].
    replacements: AtomicU64,
}

impl RunCaches {
    /// Creates caches for about `bytes` in total.
    pub(in crate::store) fn new(bytes: usize) -> Self {
        let for_events = bytes / 4 * 3;
        let for_changes = bytes / 4;
        Self {
            events: new_cache(for_events, EventRun::heap_bytes),
            changes: new_cache(for_changes, ChangeRun::heap_bytes),
            outlines: new_cache(for_changes / 4, Outline::heap_bytes),
            replacements: AtomicU64::new(0),
        }
    }

    pub(in crate::store) fn get<R: FullRun>(&self, at: &RunKey) -> Option<Arc<R>> {
        R::cache(self).get(at)
    }

    pub(in crate::store) fn insert<R: FullRun>(&self, at: RunKey, run: Arc<R>) {
        R::cache(self).insert(at, run);
    }

    /// Removes a run that is being replaced. Lookups try the caches before the index, and would find the old
    /// run.
    pub(in crate::store) fn forget<R: FullRun>(&self, at: &RunKey) {
        self.note_replacement();
        R::cache(self).remove(at);
    }

    /// Removes the outlines that cover a run in which messages are being replaced.
    pub(in crate::store) fn forget_outlines(&self, id: &ConversationId, first_seq: u64) {
        const STRETCH: u64 = STRETCH_RUNS * EVENT_RUN;
        let stretch = (first_seq - 1) / STRETCH * STRETCH + 1;
        self.outlines.remove(&outline_key(id, first_seq, false));
        self.outlines.remove(&outline_key(id, stretch, true));
    }

    /// Removes all cached runs and outlines of a conversation that has `runs` full runs. Its ID may begin a
    /// new generation, whose runs have the same numbers.
    pub(in crate::store) fn forget_all(&self, id: &ConversationId, runs: RunCounts) {
        self.note_replacement();
        for number in runs.events_after(RunCounts::default()) {
            self.events.remove(&(id.clone(), number));
            for several in [false, true] {
                self.outlines.remove(&outline_key(id, number, several));
            }
        }
        for number in runs.changes_after(RunCounts::default()) {
            self.changes.remove(&(id.clone(), number));
        }
    }

    /// Removes everything, because a group is reset. The caches are keyed by conversation, not by replica.
    pub(in crate::store) fn clear(&self) {
        self.note_replacement();
        self.outlines.clear();
        self.events.clear();
        self.changes.clear();
    }

    /// Keeps runs that are being loaded out of the caches.
    pub(in crate::store) fn note_replacement(&self) {
        self.replacements.fetch_add(1, Ordering::AcqRel);
    }

    /// How many times runs were replaced or groups reset. If that changes while a run is loaded, it must not
    /// be cached.
    pub(in crate::store) fn replacements(&self) -> u64 {
        self.replacements.load(Ordering::Acquire)
    }

    /// Returns the outline of `runs` full runs from `first_seq` on, if it is cached.
    pub(in crate::store) fn outline(
        &self,
        id: &ConversationId,
        first_seq: u64,
        runs: u64,
    ) -> Option<Arc<Outline>> {
        self.outlines.get(&outline_key(id, first_seq, runs > 1))
    }

    /// Caches the outline of `runs` full runs from `first_seq` on.
    pub(in crate::store) fn keep_outline(
        &self,
        id: &ConversationId,
        first_seq: u64,
        runs: u64,
        outline: Arc<Outline>,
    ) {
        self.outlines.insert(outline_key(id, first_seq, runs > 1), outline);
    }
}

/// The key of an outline, of one run or of several.
fn outline_key(id: &ConversationId, first_seq: u64, several: bool) -> RunKey {
    (id.clone(), if several { first_seq | 1 << 63 } else { first_seq })
}

/// Creates a cache for about `bytes` in total.
fn new_cache<R>(bytes: usize, heap_bytes: fn(&R) -> usize) -> RunCache<R> {
    Cache::with_weighter(bytes / 8192 + 16, bytes as u64, RunWeight(heap_bytes))
}

/// Weighs a run by the heap memory it takes.
pub(in crate::store) struct RunWeight<R>(fn(&R) -> usize);

impl<R> Clone for RunWeight<R> {
    fn clone(&self) -> Self {
        Self(self.0)
    }
}

impl<R> Weighter<RunKey, Arc<R>> for RunWeight<R> {
    fn weight(&self, _: &RunKey, run: &Arc<R>) -> u64 {
        (self.0)(run) as u64 + 128
    }
}
