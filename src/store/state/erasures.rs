//! What a group remembers of its erasures: a record of each, which ones are done, and the changes that the
//! index does not have yet.
//!
//! Records are read from the index when they are needed. Only an open erasure takes memory, about 24 bytes
//! until it is done. A group without erasures looks nothing up.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::conversation::{ConversationId, DoneErasures, ErasureRecord, ErasuresDone, IdDigest};
use crate::store::index::IndexError;
use crate::store::index::erasures::{done_key, erasure_key, newest_key};
use crate::store::index::group_index::GroupIndex;
use crate::store::index::records::Writer;

/// The erasures of a group.
#[derive(Clone, Default)]
pub(in crate::store) struct ErasureLog {
    done: DoneErasures,
    /// The erasures that are not done: the log index of each entry, and the time of it.
    open: BTreeMap<u64, u64>,
    /// Waits for the next checkpoint.
    unsaved: NewErasures,
    /// What a running checkpoint is writing.
    writing: Option<Arc<NewErasures>>,
}

/// What one checkpoint writes of a group's erasures.
#[derive(Clone, Default)]
pub(in crate::store) struct NewErasures {
    /// By the log index of the entry. One entry may be about several conversations.
    records: BTreeMap<(u64, IdDigest), ErasureRecord>,
    /// The log index of the newest record of each conversation.
    newest: HashMap<IdDigest, u64>,
    /// Which erasures are done, if that has changed since the last checkpoint.
    done: Option<DoneErasures>,
}

impl ErasureLog {
    /// Loads the state of the group's erasures from the index.
    pub(in crate::store) fn load(index: &GroupIndex) -> Result<Self, IndexError> {
        let done = index.done_erasures()?;
        let open = index.erasures_from(done.upto().saturating_add(1));
        let open = open.map(|record| record.map(|(at, record)| (at, record.named_ms)));
        Ok(Self { open: open.collect::<Result<_, _>>()?, done, ..Self::default() })
    }

    /// Whether nothing was ever erased here.
    pub(in crate::store) fn is_unused(&self) -> bool {
        self.open.is_empty() && self.done.is_empty()
    }

    /// Whether there is a record to look up.
    pub(in crate::store) fn has_records(&self) -> bool {
        !self.open.is_empty() || self.done.upto() > self.done.forgotten()
    }

    /// An upper bound of the log indexes of the group's erasures.
    pub(in crate::store) fn newest(&self) -> u64 {
        self.open.last_key_value().map_or(0, |(at, _)| *at).max(self.done.upto())
    }

    pub(in crate::store) fn done(&self) -> &DoneErasures {
        &self.done
    }

    /// The entries whose erasures are not done, oldest first: the log index and the time of each.
    pub(in crate::store) fn open(&self) -> impl ExactSizeIterator<Item = (u64, u64)> + '_ {
        self.open.iter().map(|(at, named_ms)| (*at, *named_ms))
    }

    /// The newest record of an erased conversation, and the log index that it is for.
    pub(in crate::store) fn newest_of(
        &self,
        id: &ConversationId,
        index: &GroupIndex,
    ) -> Result<Option<(u64, ErasureRecord)>, IndexError> {
        if self.has_records() { self.newest_of_digest(&id.digest(), index) } else { Ok(None) }
    }

    /// The newest record of the erased conversation with this ID digest, and the log index that it is for.
    pub(in crate::store) fn newest_of_digest(
        &self,
        id: &IdDigest,
        index: &GroupIndex,
    ) -> Result<Option<(u64, ErasureRecord)>, IndexError> {
        let at = match self.not_in_index().find_map(|new| new.newest.get(id)) {
            Some(at) => Some(*at),
            None => index.newest_erasure_of(id)?,
        };
        let Some(at) = at.filter(|at| *at > self.done.forgotten()) else { return Ok(None) };
        let record = match self.not_in_index().find_map(|new| new.records.get(&(at, *id))) {
            Some(record) => Some(*record),
            None => index.erasure(at, id)?,
        };
        Ok(record.map(|record| (at, record)))
    }

    /// Up to `limit` records for entries from this log index on, oldest first.
    pub(in crate::store) fn records_from(
        &self,
        from: u64,
        limit: usize,
        index: &GroupIndex,
    ) -> Result<Vec<(u64, ErasureRecord)>, IndexError> {
        let from = from.max(self.done.forgotten() + 1);
        let mut found = BTreeMap::new();
        for record in index.erasures_from(from).take(limit) {
            let (at, record) = record?;
            found.insert((at, record.id), record);
        }
        for new in self.not_in_index() {
            let records = new.records.range((from, IdDigest::default())..).take(limit);
            found.extend(records.map(|(key, record)| (*key, *record)));
        }
        Ok(found.into_iter().take(limit).map(|((at, _), record)| (at, record)).collect())
    }

    /// Adds a record for the entry at this log index. Does nothing if a snapshot has brought a later state,
    /// in which the erasure is already done.
    pub(in crate::store) fn add(&mut self, at: u64, record: ErasureRecord) {
        if at > self.done.upto() {
            self.open.insert(at, record.named_ms);
            self.unsaved.records.insert((at, record.id), record);
            if record.seq == 0 {
                self.unsaved.newest.insert(record.id, at);
            }
        }
    }

    /// Applies the entry at log index `at`, which marks erasures as done. Returns the number of erasing
    /// entries that it finishes. Does nothing if a snapshot has brought the effect of this entry.
    pub(in crate::store) fn finish(&mut self, at: u64, done: &ErasuresDone) -> u32 {
        if at <= self.done.changed_index() {
            return 0;
        }
        let still_open = self.open.split_off(&done.upto_index.saturating_add(1));
        let finished = std::mem::replace(&mut self.open, still_open).len();
        self.done.finish(at, done, finished as u64);
        self.unsaved.done = Some(self.done.clone());
        finished as u32
    }

    /// See [`DoneErasures::declare_archive_absent`].
    pub(in crate::store) fn declare_archive_absent(&mut self, at: u64) {
        self.done.declare_archive_absent(at);
        self.unsaved.done = Some(self.done.clone());
    }

    /// See [`DoneErasures::lack_until`]. Call [`Self::finish`] afterwards, which saves it.
    pub(in crate::store) fn lack_until(&mut self, at_ms: u64) {
        self.done.lack_until(at_ms);
    }

    fn not_in_index(&self) -> impl Iterator<Item = &NewErasures> {
        [Some(&self.unsaved), self.writing.as_deref()].into_iter().flatten()
    }

    /// Returns what to write. It can be read here until [`Self::end_checkpoint`].
    pub(in crate::store) fn begin_checkpoint(&mut self) -> Arc<NewErasures> {
        let new = Arc::new(std::mem::take(&mut self.unsaved));
        self.writing = Some(new.clone());
        new
    }

    pub(in crate::store) fn end_checkpoint(&mut self) {
        self.writing = None;
    }
}

impl NewErasures {
    /// Adds the new records to a batch, and removes the records that are forgotten.
    pub(in crate::store) fn write(
        &self,
        index: &GroupIndex,
        writer: &mut Writer<'_>,
    ) -> Result<(), IndexError> {
        let group = index.group();
        let forgotten = self.done.as_ref().map_or(0, DoneErasures::forgotten);
        for ((at, id), record) in self.records.range((forgotten + 1, IdDigest::default())..) {
            writer.put(&erasure_key(group, *at, id), &record.encode())?;
        }
        for (id, at) in self.newest.iter().filter(|(_, at)| **at > forgotten) {
            writer.put(&newest_key(group, id), &at.to_le_bytes())?;
        }
        let Some(done) = &self.done else { return Ok(()) };
        writer.put(&done_key(group), &done.encode())?;
        forget(index, writer, forgotten, |id| self.newest.get(id).is_some_and(|at| *at > forgotten))
    }
}

/// Removes the records for entries up to this log index. `is_newer` tells whether the batch writes a newer
/// one of a conversation.
pub(in crate::store) fn forget(
    index: &GroupIndex,
    writer: &mut Writer<'_>,
    upto: u64,
    is_newer: impl Fn(&IdDigest) -> bool,
) -> Result<(), IndexError> {
    for record in index.erasures_from(0) {
        let (at, ErasureRecord { id, .. }) = record?;
        if at > upto {
            break;
        }
        writer.remove(&erasure_key(index.group(), at, &id))?;
        if !is_newer(&id) && index.newest_erasure_of(&id)? == Some(at) {
            writer.remove(&newest_key(index.group(), &id))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::Erasure;
    use crate::store::SledIndex;
    use crate::store::index::meta::Meta;

    struct Saved {
        index: GroupIndex,
        meta: Meta,
        _dir: tempfile::TempDir,
    }

    impl Saved {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let index = SledIndex::open(&dir.path().join("index"), 1 << 20).unwrap();
            Self { index: GroupIndex::new(1, Arc::new(index)), meta: Meta::default(), _dir: dir }
        }

        fn save(&mut self, log: &mut ErasureLog) {
            let new = log.begin_checkpoint();
            let mut writer = self.index.writer(self.meta.tally);
            new.write(&self.index, &mut writer).unwrap();
            self.meta = self.index.commit(writer, self.meta.clone()).unwrap();
            log.end_checkpoint();
            assert_eq!(self.index.count().unwrap(), self.meta.tally);
        }

        /// What a log tells of an id: the log index of its newest record, and where its next generation
        /// begins.
        fn newest(&self, log: &ErasureLog, name: u8) -> Option<(u64, u64)> {
            let newest = log.newest_of_digest(&[name; 16], &self.index).unwrap();
            newest.map(|(at, record)| (at, record.erasure.next_version))
        }

        fn all(&self, log: &ErasureLog) -> Vec<u64> {
            log.records_from(0, 100, &self.index).unwrap().into_iter().map(|(at, _)| at).collect()
        }
    }

    fn record(name: u8, next_version: u64) -> ErasureRecord {
        let erasure = Erasure { next_version, at_ms: 5, ..Erasure::default() };
        ErasureRecord { id: [name; 16], seq: 0, erasure, named_ms: 5, is_archived: false }
    }

    fn done(upto_index: u64, at_ms: u64) -> ErasuresDone {
        ErasuresDone::new(upto_index, at_ms)
    }

    #[test]
    fn records_are_found_in_memory_and_in_the_index() {
        let mut saved = Saved::new();
        let mut log = ErasureLog::default();
        assert!(log.is_unused() && !log.has_records());
        log.add(3, record(1, 10));
        log.add(3, record(2, 20));
        for step in 0..3 {
            let newest = [1, 2, 3].map(|name| saved.newest(&log, name));
            assert_eq!(newest, [Some((3, 10)), Some((3, 20)), None], "step {step}");
            assert_eq!((saved.all(&log), log.open().len()), (vec![3, 3], 1));
            match step {
                0 => saved.save(&mut log),
                _ => log = ErasureLog::load(&saved.index).unwrap(),
            }
        }
        log.add(7, record(1, 30));
        // A message of this conversation was redacted. That begins no new generation.
        log.add(8, ErasureRecord { seq: 4, ..record(2, 0) });
        assert_eq!([1, 2].map(|name| saved.newest(&log, name)), [Some((7, 30)), Some((3, 20))]);
        assert_eq!(log.records_from(4, 1, &saved.index).unwrap(), [(7, record(1, 30))]);
        assert_eq!((saved.all(&log), log.newest()), (vec![3, 3, 7, 8], 8));
    }

    #[test]
    fn done_erasures_are_forgotten_at_last() {
        const MONTH_MS: u64 = 31 * 24 * 3_600_000;
        let mut saved = Saved::new();
        let mut log = ErasureLog::default();
        for (at, name) in [(3, 1), (4, 2), (5, 3)] {
            log.add(at, record(name, at));
        }
        saved.save(&mut log);
        assert_eq!(log.finish(6, &done(4, 1)), 2);
        assert_eq!((log.open().collect::<Vec<_>>(), log.newest()), (vec![(5, 5)], 5));
        assert_eq!(saved.newest(&log, 1), Some((3, 3)), "it is still remembered");
        // A snapshot has brought this state, and then comes an entry that it had the effect of.
        log.add(4, record(2, 4));
        assert_eq!(log.open().len(), 1);

        log.add(7, record(2, 40));
        assert_eq!(log.finish(8, &done(4, MONTH_MS)), 0);
        for _ in 0..2 {
            assert_eq!(saved.all(&log), [5, 7]);
            assert_eq!([1, 2, 3].map(|name| saved.newest(&log, name)), [None, Some((7, 40)), Some((5, 5))]);
            saved.save(&mut log);
            log = ErasureLog::load(&saved.index).unwrap();
        }
        assert_eq!(log.finish(9, &done(7, MONTH_MS)), 2);
        assert_eq!(log.finish(10, &done(7, 3 * MONTH_MS)), 0);
        saved.save(&mut log);
        assert!(saved.all(&log).is_empty());
        assert!(!log.has_records() && !log.is_unused());
    }
}
