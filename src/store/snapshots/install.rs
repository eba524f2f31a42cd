//! Imports the blocks of a snapshot, either as the whole state or over the older state of this replica.
//!
//! The blocks lie in this node's journal, so an import that a crash interrupted is repeated from there.
//! - As the whole state: the group's index is emptied first and gets its meta record with the last batch.
//! - Over an older state: every batch leaves index and tally in agreement, and changes a conversation's
//!   record together with its keys. So a crash leaves the older state with some conversations newer. The
//!   start repeats the import before it applies any later entry.

use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::Bytes;

use super::block::{Block, VisitLocations};
use crate::conversation::{
    ChangeRun, Conversation, ConversationId, DoneErasures, ErasureRecord, EventRun, FrameLocation, IdDigest,
    IdempotencyRecord, Location,
};
use crate::journal::NO_FILE;
use crate::store::damage::Damage;
use crate::store::event_ids::id_runs::{IdRun, id_runs_of};
use crate::store::idempotency::key_runs::{KeyRun, Keys, key_runs_of, numbers_of};
use crate::store::index::erasures;
use crate::store::index::group_index::{GroupIndex, RECORDS_PER_BATCH};
use crate::store::index::keys::{self, Kind};
use crate::store::index::meta::Meta;
use crate::store::index::records::{Tally, Writer};
use crate::store::index::runs::{self, FullRun, RunCaches, RunCounts};
use crate::store::lists::Lists;
use crate::store::state::due;
use crate::store::state::erasures::forget;
use crate::store::{Applied, GroupStore, StoreError};

/// Blocks with their locations in the journal.
pub(crate) type Blocks<'a> = &'a mut dyn Iterator<Item = Result<(FrameLocation, Bytes), StoreError>>;

/// What the blocks of a snapshot contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// What changed after this log index, which the replica must have applied.
    After(u64),
    /// The group's whole state.
    Whole,
    /// The whole state, for a replica that never had an entry. No file has what was erased from that state.
    First,
}

impl Extent {
    pub(crate) fn after(base: Option<u64>) -> Extent {
        base.map_or(Extent::Whole, Extent::After)
    }
}

impl GroupStore {
    /// Imports blocks that lie at the given locations in this node's journal.
    pub(crate) fn install(
        &self,
        extent: Extent,
        applied: Applied,
        membership: Bytes,
        blocks: Blocks<'_>,
    ) -> Result<(), StoreError> {
        self.import(extent, false, applied, membership, blocks)
    }

    /// Imports a local snapshot: the group's whole state, whose locations are already valid in this journal.
    pub(crate) fn install_local_snapshot(
        &self,
        applied: Applied,
        membership: Bytes,
        blocks: Blocks<'_>,
    ) -> Result<(), StoreError> {
        self.import(Extent::Whole, true, applied, membership, blocks)
    }

    fn import(
        &self,
        extent: Extent,
        keeps_locations: bool,
        applied: Applied,
        membership: Bytes,
        blocks: Blocks<'_>,
    ) -> Result<(), StoreError> {
        if let Extent::After(base) = extent {
            if self.applied().is_none_or(|at| at.index < base) {
                return Err(StoreError::Block { group: self.group() });
            }
            // Save what is only in memory, since `replace` drops it.
            while self.checkpoint()? {}
        }
        let had_state = self.applied().is_some();
        let is_whole = !matches!(extent, Extent::After(_));
        let lists = self.lists();
        self.replace(is_whole, extent == Extent::First, |index, caches, previous| {
            if is_whole {
                index.clear()?;
                if had_state {
                    // The cached runs of an ID may belong to another generation of it.
                    caches.clear();
                }
            }
            let tally = if is_whole { Tally::default() } else { previous.tally };
            let mut importer = Importer {
                index,
                lists,
                caches,
                damage: &self.shared.damage,
                writer: index.writer(tally),
                previous: (!is_whole).then_some(previous),
                keeps_locations,
                body_locations: Vec::new(),
                arrived: HashMap::new(),
                keys: None,
                event_ids: None,
                in_batch: HashSet::new(),
                arriving: None,
                done: None,
                generations: HashSet::new(),
            };
            for block in blocks {
                let (frame, bytes) = block?;
                importer.block(frame, &bytes)?;
            }
            importer.end()?;
            let meta = Meta { applied: Some(applied), membership, ..Meta::default() };
            Ok(index.commit(importer.writer, meta)?)
        })?;
        Ok(lists.save_if_large()?)
    }
}

/// Turns blocks into index records.
struct Importer<'a> {
    index: &'a GroupIndex,
    lists: &'a Lists,
    caches: &'a RunCaches,
    damage: &'a Damage,
    writer: Writer<'a>,
    /// For an import over an older state: its meta record. Each batch but the last writes it again, with the
    /// new tally.
    previous: Option<Meta>,
    /// The documents' locations are already valid in this journal.
    keeps_locations: bool,
    /// Locations of the bodies that belong to the next document.
    body_locations: Vec<Location>,
    /// The bodies of the current conversation, by their position in the sender's journal.
    arrived: HashMap<(u32, u32), Location>,
    /// Keys of the next conversation.
    keys: Option<(ConversationId, Keys)>,
    /// The event IDs that were written so far for the next conversation.
    event_ids: Option<(ConversationId, WrittenIds)>,
    /// Conversations in the current batch. None may be written twice in one.
    in_batch: HashSet<ConversationId>,
    /// The conversation whose runs are arriving, and which runs have arrived.
    arriving: Option<(ConversationId, RunCounts)>,
    /// Which erasures are done.
    done: Option<DoneErasures>,
    /// The conversations that the snapshot's [`Block::Generations`] have named so far.
    generations: HashSet<(IdDigest, u64)>,
}

/// Ids of events that are in the index, or in the current batch.
#[derive(Default)]
struct WrittenIds {
    runs: BTreeSet<u64>,
    count: u64,
}

impl Importer<'_> {
    fn block(&mut self, frame: FrameLocation, bytes: &Bytes) -> Result<(), StoreError> {
        let group = self.index.group();
        let bad = || StoreError::Block { group };
        let (block, offsets) = Block::decode(bytes).map_err(|_| bad())?;
        match block {
            Block::Bodies(bodies) => {
                let located = bodies.iter().zip(offsets).map(|(body, (offset, crc))| Location {
                    segment: frame.segment,
                    offset: frame.offset + offset,
                    len: body.len() as u32,
                    crc,
                });
                self.body_locations.extend(located);
                return Ok(());
            }
            Block::Sealed(locations) => {
                let empty = Location { segment: frame.segment, offset: frame.offset, ..Location::default() };
                self.body_locations
                    .extend(locations.into_iter().map(|at| if at.len == 0 { empty } else { at }));
                return Ok(());
            }
            Block::Conversation { id, record } => {
                let mut state = Conversation::decode(record).map_err(|_| bad())?;
                self.relocate(&id, &mut |visit| state.visit_locations(visit))?;
                self.arrived = HashMap::new();
                return self.conversation(id, &state);
            }
            Block::EventRun { id, run } => self.run::<EventRun>(id, run)?,
            Block::ChangeRun { id, run } => self.run::<ChangeRun>(id, run)?,
            Block::Keys { id, records } => {
                let (_, keys) = match self.keys.take() {
                    Some((of, keys)) if of == id => self.keys.insert((of, keys)),
                    _ => self.keys.insert((id, Keys::new())),
                };
                for (number, digest, record) in records {
                    keys.insert(number, (digest, IdempotencyRecord::decode(record).map_err(|_| bad())?));
                }
                return Ok(());
            }
            Block::Erasures { done, records } => return self.erasures(done, &records),
            Block::Generations { generations, is_last } => {
                self.generations.extend(generations);
                return if is_last { self.remove_others() } else { Ok(()) };
            }
            Block::EventIds { id, number, run } => self.id_run(id, number, &run)?,
        }
        self.flush_if_large()
    }

    fn run<R: FullRun>(&mut self, id: ConversationId, run: Bytes) -> Result<(), StoreError> {
        let mut run = R::decode(run).map_err(|_| self.malformed())?;
        self.relocate(&id, &mut |visit| run.visit_locations(visit))?;
        self.flush_if_repeated(&id)?;
        self.drop_arriving_but(&id)?;
        let so_far = self.arriving.take().map_or(RunCounts::default(), |(_, runs)| runs);
        self.arriving = Some((id.clone(), so_far.max(run.upto())));
        let at = (id, run.number());
        // A cached run has the old locations.
        self.caches.forget::<R>(&at);
        Ok(self.writer.put(&runs::key::<R>(self.index.group(), &at), &run.encode())?)
    }

    /// Writes the ids of the events in one run of messages.
    fn id_run(&mut self, id: ConversationId, number: u64, run: &Bytes) -> Result<(), StoreError> {
        let count = IdRun::decode(number, run).map_or(0, |ids| ids.len());
        if count == 0 {
            return Err(self.malformed());
        }
        self.flush_if_repeated(&id)?;
        self.writer.put(&keys::numbered(self.index.group(), Kind::EventIds, &id, number), run)?;
        let mut written = of_conversation(self.event_ids.take(), &id);
        written.runs.insert(number);
        written.count += count;
        self.event_ids = Some((id, written));
        Ok(())
    }

    /// Writes a conversation's record with its keys. It comes last: the conversation's runs are written
    /// already, and so are the ids of its events.
    fn conversation(&mut self, id: ConversationId, state: &Conversation) -> Result<(), StoreError> {
        let group = self.index.group();
        self.flush_if_repeated(&id)?;
        self.drop_arriving_but(&id)?;
        let old = self.index.conversation(&id)?;
        if let Some(old) = &old {
            // A message may have been redacted since, which changes the outlines.
            self.caches.forget_all(&id, RunCounts::of(old));
        }
        self.remove_runs_beyond(&id, state, old.as_ref())?;
        let key = keys::head(group, &id);
        let numbers = state.key_numbers();
        let mut keys = of_conversation(self.keys.take(), &id);
        keys.retain(|number, _| numbers.contains(number));
        let event_ids = of_conversation(self.event_ids.take(), &id);
        if keys.len() as u64 != numbers.end - numbers.start || event_ids.count != state.events_with_id() {
            return Err(self.malformed());
        }
        let run_key = |run| keys::numbered(group, Kind::KeyRun, &id, run);
        for run in key_runs_of(numbers.clone()) {
            let mut here = KeyRun::default();
            here.follow(keys.range(numbers_of(run)).map(|(number, key)| (*number, Some(*key))));
            // Replaces the old run, whatever it was. A run without keys is removed.
            self.writer.update(&run_key(run), |_| Some(here.encode()))?;
        }
        let before = old.as_ref().map(|old| self.lists.listed(old));
        self.lists.moved(group, &id, before.as_ref(), Some(&self.lists.listed(state)));
        let was_due = old.as_ref().map(Conversation::due).unwrap_or_default();
        due::replace(group, &id, &was_due, &state.due(), &mut self.writer)?;
        if let Some(old) = old {
            let forgotten =
                key_runs_of(old.key_numbers()).filter(|run| !key_runs_of(numbers.clone()).contains(run));
            for run in forgotten {
                self.writer.remove(&run_key(run))?;
            }
            let seqs = if old.events_with_id() > 0 { 1..old.last_seq() + 1 } else { 0..0 };
            for run in id_runs_of(seqs).filter(|run| !event_ids.runs.contains(run)) {
                self.writer.remove(&keys::numbered(group, Kind::EventIds, &id, run))?;
            }
        }
        self.writer.put(&key, &state.encode())?;
        self.in_batch.insert(id);
        self.flush_if_large()
    }

    /// Removes the runs beyond those that `state` counts. They belong to an earlier generation: either the
    /// one in the record `old`, or one that was erased while it was sent.
    fn remove_runs_beyond(
        &mut self,
        id: &ConversationId,
        state: &Conversation,
        old: Option<&Conversation>,
    ) -> Result<(), StoreError> {
        let group = self.index.group();
        let arrived = self.arriving.take().map_or(RunCounts::default(), |(_, runs)| runs);
        let here = RunCounts::of(state);
        let there = arrived.max(old.map(RunCounts::of).unwrap_or_default());
        let events =
            there.events_after(here).map(|number| runs::key::<EventRun>(group, &(id.clone(), number)));
        let changes =
            there.changes_after(here).map(|number| runs::key::<ChangeRun>(group, &(id.clone(), number)));
        let beyond: Vec<Vec<u8>> = events.chain(changes).collect();
        if !beyond.is_empty() || old.is_some_and(|old| old.first_version() != state.first_version()) {
            self.caches.forget_all(id, there);
            // These runs may have arrived in the current batch.
            self.flush()?;
        }
        Ok(beyond.iter().try_for_each(|key| self.writer.remove(key))?)
    }

    /// Removes the conversation whose runs have arrived, unless it is `id`. Its record did not follow, so it
    /// was erased while a node of release 0.5.0 or earlier sent it.
    fn drop_arriving_but(&mut self, id: &ConversationId) -> Result<(), StoreError> {
        if self.arriving.as_ref().is_none_or(|(arriving, _)| arriving == id) {
            Ok(())
        } else {
            self.drop_arriving()
        }
    }

    fn drop_arriving(&mut self) -> Result<(), StoreError> {
        let Some((id, runs)) = self.arriving.take() else { return Ok(()) };
        self.caches.forget_all(&id, runs);
        self.flush()?;
        self.remove(&id)?;
        self.flush()
    }

    /// Removes the conversations that no longer exist, or of which only a later generation does.
    fn remove_others(&mut self) -> Result<(), StoreError> {
        self.drop_arriving()?;
        self.flush()?;
        let generations = std::mem::take(&mut self.generations);
        let mut gone = Vec::new();
        for head in self.index.heads_from("") {
            let head = head?;
            if !generations.contains(&(head.id.digest(), head.progress()?.first_version())) {
                gone.push(head.id);
            }
        }
        for id in gone {
            self.remove(&id)?;
            self.flush_if_large()?;
        }
        self.flush()
    }

    /// Removes a conversation. The current batch must contain nothing of it.
    fn remove(&mut self, id: &ConversationId) -> Result<(), StoreError> {
        if let Some(old) = self.index.conversation(id)? {
            let group = self.index.group();
            self.lists.moved(group, id, Some(&self.lists.listed(&old)), None);
            due::replace(group, id, &old.due(), &BTreeSet::new(), &mut self.writer)?;
            self.caches.forget_all(id, RunCounts::of(&old));
        }
        Ok(self.index.erase(&mut self.writer, id)?)
    }

    /// Adds records of erasures to those that are here.
    fn erasures(&mut self, done: DoneErasures, records: &[(u64, ErasureRecord)]) -> Result<(), StoreError> {
        // A resumed transfer repeats some records, and a key may appear only once in a batch.
        self.flush()?;
        let group = self.index.group();
        let mut newest = HashMap::new();
        for (at, record) in records {
            self.writer.put(&erasures::erasure_key(group, *at, &record.id), &record.encode())?;
            if record.seq == 0 {
                newest.insert(record.id, *at);
            }
        }
        for (id, at) in newest {
            if self.index.newest_erasure_of(&id)? < Some(at) {
                self.writer.put(&erasures::newest_key(group, &id), &at.to_le_bytes())?;
            }
        }
        self.done = Some(done);
        self.flush()
    }

    /// Finishes the import. Call it after the last block.
    fn end(&mut self) -> Result<(), StoreError> {
        self.drop_arriving()?;
        let Some(done) = self.done.take() else { return Ok(()) };
        self.flush()?;
        self.writer.put(&erasures::done_key(self.index.group()), &done.encode())?;
        Ok(forget(self.index, &mut self.writer, done.forgotten(), |_| false)?)
    }

    /// Starts a new batch if the conversation is in the current one. A resumed transfer may bring a
    /// conversation twice.
    fn flush_if_repeated(&mut self, id: &ConversationId) -> Result<(), StoreError> {
        if self.in_batch.contains(id) { self.flush() } else { Ok(()) }
    }

    /// Gives a document's messages the locations of the bodies that came before it. Fails if the two do not
    /// match.
    fn relocate(&mut self, id: &ConversationId, visit: VisitLocations<'_>) -> Result<(), StoreError> {
        let mut body_locations = std::mem::take(&mut self.body_locations).into_iter();
        if self.keeps_locations {
            return Ok(());
        }
        let mut complete = true;
        visit(&mut |location| {
            let there = (location.segment, location.offset);
            let stored = match body_locations.next() {
                Some(empty) if empty.len == 0 && location.len > 0 => {
                    self.arrived.get(&there).copied().or_else(|| {
                        self.damage.note(NO_FILE, None);
                        Some(nowhere(id, location))
                    })
                }
                stored => stored,
            };
            match stored.filter(|stored| (stored.len, stored.crc) == (location.len, location.crc)) {
                Some(stored) => *location = stored,
                None => complete = false,
            }
            self.arrived.insert(there, *location);
        });
        if complete && body_locations.next().is_none() { Ok(()) } else { Err(self.malformed()) }
    }

    fn flush_if_large(&mut self) -> Result<(), StoreError> {
        if self.writer.operations() >= RECORDS_PER_BATCH { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        let full = std::mem::replace(&mut self.writer, self.index.writer(Tally::default()));
        let tally = match &self.previous {
            None => full.commit_partial()?,
            Some(previous) => self.index.commit(full, previous.clone())?.tally,
        };
        self.writer = self.index.writer(tally);
        self.in_batch.clear();
        Ok(())
    }

    fn malformed(&self) -> StoreError {
        StoreError::Block { group: self.index.group() }
    }
}

/// The location of a body that no replica could read. It keeps length and checksum, so that a later repair
/// can bring the body. The offset only tells it from other such bodies.
fn nowhere(id: &ConversationId, body: &Location) -> Location {
    let offset = crc32c::crc32c_append(body.crc, id.as_str().as_bytes()) ^ body.len;
    Location { segment: NO_FILE, offset, ..*body }
}

/// Returns the collected value if it belongs to the conversation `id`, and an empty one otherwise.
fn of_conversation<T: Default>(brought: Option<(ConversationId, T)>, id: &ConversationId) -> T {
    brought.filter(|(of, _)| of == id).map(|(_, what)| what).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::block::keys_and_ids;
    use super::*;
    use crate::conversation::{EVENT_RUN, History, KEPT_KEYS, KEPT_MS};
    use crate::store::UnlockedRead;
    use crate::store::group::Contents;
    use crate::store::testing::{Fixture, id};

    fn append_keys(fixture: &mut Fixture) {
        for key in 0..KEPT_KEYS + 100 {
            fixture.append(0, key);
        }
    }

    /// The conversation as blocks, with its keys and ids first, and the applied position.
    fn local_snapshot(fixture: &Fixture) -> (Applied, Vec<Bytes>) {
        let id = id("c0");
        let Contents { state, event_runs, keys, event_ids, .. } =
            fixture.store.contents(&id).unwrap().1.unwrap();
        let record = Block::Conversation { id: id.clone(), record: state.encode() };
        let runs = event_runs.iter().map(|run| Block::EventRun { id: id.clone(), run: run.encode() });
        let blocks = keys_and_ids(&id, &keys, &event_ids).chain(runs).chain([record]);
        let blocks = blocks.map(|block| block.encode()).collect();
        (fixture.store.applied().unwrap(), blocks)
    }

    fn import(
        store: &GroupStore,
        base: Option<Applied>,
        at: Applied,
        blocks: &[Bytes],
    ) -> Result<(), StoreError> {
        let mut blocks = blocks.iter().map(|block| Ok((FrameLocation::default(), block.clone())));
        store.import(Extent::after(base.map(|base| base.index)), true, at, Bytes::new(), &mut blocks)
    }

    #[test]
    fn keys_forgotten_since_are_gone_after_an_install_over_an_older_state() {
        let mut source = Fixture::new(1 << 20);
        let target = Fixture::new(1 << 20);
        source.put(0);
        append_keys(&mut source);
        let (base, blocks) = local_snapshot(&source);
        import(&target.store, None, base, &blocks).unwrap();
        target.store.verify().unwrap();

        source.now_ms += KEPT_MS + 2;
        source.append(0, 5_000);
        let (at, blocks) = local_snapshot(&source);
        import(&target.store, Some(base), at, &blocks).unwrap();
        target.store.verify().unwrap();
        let [expected, found] =
            [&source, &target].map(|fixture| fixture.store.contents(&id("c0")).unwrap().1.unwrap().keys);
        assert!(expected[0].0 > 64, "no run was forgotten");
        assert_eq!(found, expected);
    }

    #[test]
    fn an_install_replaces_the_ids_of_events() {
        let mut source = Fixture::new(1 << 20);
        let target = Fixture::new(1 << 20);
        source.put(0);
        for event_id in 0..2 * EVENT_RUN + 9 {
            source.append_with_id(0, event_id);
        }
        let (base, blocks) = local_snapshot(&source);
        import(&target.store, None, base, &blocks).unwrap();
        let ids = |store: &GroupStore| store.contents(&id("c0")).unwrap().1.unwrap().event_ids;
        assert_eq!(ids(&source.store).len(), 3);
        assert_eq!(ids(&target.store), ids(&source.store));

        // The conversation as it would be in a later generation of its id.
        let mut later = Fixture::new(1 << 20);
        later.put(0);
        later.append(0, 1);
        later.append_with_id(0, 1);
        let (_, blocks) = local_snapshot(&later);
        import(&target.store, Some(base), base, &blocks).unwrap();
        target.store.verify().unwrap();
        assert_eq!(ids(&target.store), ids(&later.store));
        assert_eq!(target.store.find_event(&id("c0"), 1).unwrap(), Some((vec![2], 2)));
        assert_eq!(target.store.find_event(&id("c0"), 2).unwrap(), Some((vec![], 2)));
        let (_, blocks) = local_snapshot(&source);
        let rejected = import(&target.store, None, base, &blocks[1..]);
        assert!(matches!(rejected, Err(StoreError::Block { .. })), "{rejected:?}");
    }

    /// The cached run would keep its old locations after their segments were reclaimed.
    #[test]
    fn an_unlocked_read_during_an_install_does_not_cache_an_old_run() {
        let mut fixture = Fixture::new(1 << 20);
        fixture.put(0);
        for key in 0..EVENT_RUN {
            fixture.append(0, key);
        }
        let store = &fixture.store;
        let id = id("c0");
        assert!(store.checkpoint().unwrap());
        let old = store.with_view(|view| view.run_uncached::<EventRun>(&id, 1)).unwrap();
        let mut new = EventRun::clone(&old);
        new.visit_locations(&mut |location| location.segment += 1);
        assert_ne!(new, *old);
        let (at, mut blocks) = local_snapshot(&fixture);
        blocks.retain(|block| !matches!(Block::decode(block), Ok((Block::EventRun { .. }, _))));
        blocks.insert(0, Block::EventRun { id: id.clone(), run: new.encode() }.encode());

        let installed = store.read_unlocked(&id, 1, |_, history| {
            let mut blocks = blocks.iter().enumerate().map(|(n, block)| {
                // The new run has been imported, but is not in the index yet.
                if n == 1 {
                    assert_eq!(history.event_run(&id, 1).unwrap(), old);
                }
                Ok((FrameLocation::default(), block.clone()))
            });
            store.import(Extent::After(at.index), true, at, Bytes::new(), &mut blocks)
        });
        assert!(matches!(installed, Ok(UnlockedRead::Done(Some(Ok(()))))), "{installed:?}");
        assert_eq!(*store.with_view(|view| view.event_run(&id, 1)).unwrap(), new);
    }

    #[test]
    fn a_bad_record_in_the_index_is_no_fault_of_the_snapshot() {
        let mut source = Fixture::new(1 << 20);
        let target = Fixture::new(1 << 20);
        source.put(0);
        let (at, blocks) = local_snapshot(&source);
        import(&target.store, None, at, &blocks).unwrap();
        let spoilt = target.store.replace(false, false, |index, _, meta| {
            let mut writer = index.writer(meta.tally);
            writer.put(&keys::head(0, &id("c0")), b"undecodable")?;
            Ok(index.commit(writer, meta)?)
        });
        spoilt.unwrap();
        let rejected = import(&target.store, Some(at), at, &blocks).unwrap_err();
        assert!(rejected.wants_rebuild(), "{rejected}");
    }

    #[test]
    fn a_conversation_without_all_of_its_keys_is_malformed() {
        let mut source = Fixture::new(1 << 20);
        let target = Fixture::new(1 << 20);
        source.put(0);
        append_keys(&mut source);
        let (at, mut blocks) = local_snapshot(&source);
        blocks.remove(0);
        let rejected = import(&target.store, None, at, &blocks);
        assert!(matches!(rejected, Err(StoreError::Block { .. })), "{rejected:?}");
    }
}
