//! Which erasures of a group are done, and for how long they are remembered after that.
//!
//! An erasure is forgotten 30 days after it is done, and earlier in a group with very many. Open ones are
//! never forgotten. An id whose erasure is forgotten begins at version 0 again.
//!
//! An erasure that is done only because an operator [declared the archive absent](crate::AbsentArchive) is
//! never forgotten either, so that an archive which returns is still erased. Erasures are forgotten in order,
//! so the group then also keeps all later ones.
//!
//! All replicas decide this identically, because only entries of the log change this state.

use bytes::Bytes;

use super::erasure::ErasuresDone;
use crate::codec::{CodecError, Reader, Writer};

/// How long an erasure is remembered once it is done.
pub const ERASURES_KEPT_MS: u64 = 30 * 24 * 3_600 * 1_000;
/// Maximum number of done erasures that a group remembers, unless more were done in one step.
const KEPT_MAX: u64 = 16_384;
/// Maximum number of portions. If there are more, the oldest are joined.
const PORTIONS_MAX: usize = 128;

const FORMAT: u8 = 1;
/// Adds the declaration of an absent archive, and a flag for each portion. It came with peer protocol 19.
const FORMAT_ABSENT_ARCHIVE: u8 = 2;

/// The done erasures of a group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DoneErasures {
    /// Erasures up to this Raft index are forgotten.
    forgotten: u64,
    /// When the newest forgotten erasure was done.
    forgotten_ms: u64,
    /// Oldest first. Together they reach from `forgotten` to the newest done erasure.
    portions: Vec<DonePortion>,
    /// The Raft index of the entry that changed this last.
    changed_index: u64,
    /// The Raft index of the newest entry that declared the archive absent, or 0.
    archive_absent_at: u64,
}

/// Erasures that one entry has marked as done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DonePortion {
    /// The portion has the erasures after the previous portion, up to this Raft index.
    upto_index: u64,
    count: u64,
    /// The time by which no node and no archive held any of the erased data.
    pub at_ms: u64,
    /// Names of nodes that left the cluster before they had wiped their data.
    pub left_with: Vec<String>,
    /// See [`ErasuresDone::assumes_no_archive`].
    assumes_no_archive: bool,
}

impl DoneErasures {
    /// Whether the group remembers no done erasure, and has never forgotten one.
    pub fn is_empty(&self) -> bool {
        *self == DoneErasures::default()
    }

    /// Erasures up to this Raft index are forgotten.
    pub fn forgotten(&self) -> u64 {
        self.forgotten
    }

    /// All that was erased after this time is remembered.
    pub fn forgotten_ms(&self) -> u64 {
        self.forgotten_ms
    }

    /// Notes that erasures up to this time may be unknown, because another cluster made them.
    pub fn lack_until(&mut self, at_ms: u64) {
        self.forgotten_ms = self.forgotten_ms.max(at_ms);
    }

    /// Erasures up to this Raft index are done.
    pub fn upto(&self) -> u64 {
        self.portions.last().map_or(self.forgotten, |newest| newest.upto_index)
    }

    /// The Raft index of the entry that changed this last.
    pub fn changed_index(&self) -> u64 {
        self.changed_index
    }

    /// What is known of a done erasure. `None` if it is open or forgotten.
    pub fn portion_of(&self, index: u64) -> Option<&DonePortion> {
        let mut remembered = self.portions.iter().filter(|_| index > self.forgotten);
        remembered.find(|portion| index <= portion.upto_index)
    }

    /// Applies the entry at Raft index `index`, which declares the archive absent. Changes nothing if a
    /// snapshot has already brought the effect of this entry.
    pub fn declare_archive_absent(&mut self, index: u64) {
        self.archive_absent_at = self.archive_absent_at.max(index);
        self.changed_index = self.changed_index.max(index);
    }

    /// Whether the archive was declared absent after the erasure at this Raft index.
    pub fn is_archive_absent_for(&self, index: u64) -> bool {
        index < self.archive_absent_at
    }

    /// Whether the erasure at this Raft index is done because the archive was declared absent.
    pub fn assumes_no_archive(&self, index: u64) -> bool {
        self.is_archive_absent_for(index)
            && self.portion_of(index).is_some_and(|portion| portion.assumes_no_archive)
    }

    /// Whether an entry with this time would forget some erasures.
    pub fn can_forget(&self, now_ms: u64) -> bool {
        if self.portions.first().is_some_and(|oldest| oldest.assumes_no_archive) {
            return false;
        }
        let is_old = |oldest: &DonePortion| oldest.at_ms.saturating_add(ERASURES_KEPT_MS) < now_ms;
        let total: u64 = self.portions.iter().map(|portion| portion.count).sum();
        self.portions.first().is_some_and(is_old) || (total > KEPT_MAX && self.portions.len() > 1)
    }

    /// Applies the entry at Raft index `index`. `count` is the number of open erasures that it marks as done.
    /// Changes nothing if a snapshot has already brought the effect of this entry.
    pub fn finish(&mut self, index: u64, done: &ErasuresDone, count: u64) {
        if index <= self.changed_index {
            return;
        }
        self.changed_index = index;
        if count > 0 {
            let ErasuresDone { upto_index, at_ms, left_with, assumes_no_archive } = done.clone();
            self.portions.push(DonePortion { upto_index, count, at_ms, left_with, assumes_no_archive });
        }
        while self.can_forget(done.at_ms) {
            let oldest = self.portions.remove(0);
            self.forgotten = oldest.upto_index;
            self.forgotten_ms = self.forgotten_ms.max(oldest.at_ms);
        }
        if self.portions.len() > PORTIONS_MAX {
            let oldest = self.portions.remove(0);
            let next = &mut self.portions[0];
            next.count += oldest.count;
            next.assumes_no_archive |= oldest.assumes_no_archive;
            next.left_with.extend(oldest.left_with);
            next.left_with.sort_unstable();
            next.left_with.dedup();
        }
    }

    pub fn encode(&self) -> Bytes {
        let needs_new_format =
            self.archive_absent_at > 0 || self.portions.iter().any(|portion| portion.assumes_no_archive);
        let format = if needs_new_format { FORMAT_ABSENT_ARCHIVE } else { FORMAT };
        let mut out = Writer::new(format, 24 + 16 * self.portions.len());
        out.varint(self.changed_index);
        out.varint(self.forgotten);
        out.varint(self.forgotten_ms);
        out.count(self.portions.len());
        for DonePortion { upto_index, count, at_ms, left_with, assumes_no_archive } in &self.portions {
            out.varint(*upto_index);
            out.varint(*count);
            out.varint(*at_ms);
            out.count(left_with.len());
            left_with.iter().for_each(|name| out.bytes(name.as_bytes()));
            if needs_new_format {
                out.flag(*assumes_no_archive);
            }
        }
        if needs_new_format {
            out.varint(self.archive_absent_at);
        }
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<DoneErasures, CodecError> {
        let (mut input, format) = Reader::up_to(bytes, FORMAT_ABSENT_ARCHIVE)?;
        let changed_index = input.varint()?;
        let forgotten = input.varint()?;
        let forgotten_ms = input.varint()?;
        let count = input.count()?;
        if count > PORTIONS_MAX {
            return Err(CodecError::Invalid("number of portions"));
        }
        let portions =
            (0..count).map(|_| DonePortion::read_from(&mut input, format)).collect::<Result<_, _>>()?;
        let archive_absent_at = if format == FORMAT_ABSENT_ARCHIVE { input.varint()? } else { 0 };
        input.expect_end()?;
        Ok(DoneErasures { forgotten, forgotten_ms, portions, changed_index, archive_absent_at })
    }
}

impl DonePortion {
    fn read_from(input: &mut Reader, format: u8) -> Result<DonePortion, CodecError> {
        let upto_index = input.varint()?;
        let count = input.varint()?;
        let at_ms = input.varint()?;
        let names = input.count()?;
        let left_with = (0..names).map(|_| input.text().map(str::to_owned)).collect::<Result<_, _>>()?;
        let assumes_no_archive = format == FORMAT_ABSENT_ARCHIVE && input.flag()?;
        Ok(DonePortion { upto_index, count, at_ms, left_with, assumes_no_archive })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(upto_index: u64, at_ms: u64) -> ErasuresDone {
        ErasuresDone::new(upto_index, at_ms)
    }

    #[test]
    fn an_erasure_is_remembered_for_thirty_days() {
        let mut erasures = DoneErasures::default();
        erasures.finish(20, &ErasuresDone { left_with: vec!["node-3".into()], ..done(10, 1_000) }, 2);
        erasures.finish(30, &done(25, 2_000), 1);
        // A snapshot had the effect of this entry.
        erasures.finish(30, &done(25, 2_000), 1);
        let at = |erasures: &DoneErasures, index| erasures.portion_of(index).map(|portion| portion.at_ms);
        assert_eq!(
            [7, 10, 11, 25, 26].map(|index| at(&erasures, index)),
            [Some(1_000), Some(1_000), Some(2_000), Some(2_000), None]
        );
        assert_eq!(erasures.portion_of(9).map(|portion| portion.left_with.len()), Some(1));
        assert_eq!(DoneErasures::decode(erasures.encode()).as_ref(), Ok(&erasures));

        assert!(
            !erasures.can_forget(1_000 + ERASURES_KEPT_MS) && erasures.can_forget(1_001 + ERASURES_KEPT_MS)
        );
        erasures.finish(40, &done(25, 1_001 + ERASURES_KEPT_MS), 0);
        assert_eq!((erasures.forgotten(), erasures.upto(), erasures.changed_index()), (10, 25, 40));
        assert_eq!(erasures.forgotten_ms(), 1_000);
        assert_eq!([10, 11].map(|index| at(&erasures, index)), [None, Some(2_000)]);
        erasures.finish(50, &done(25, 9_000 + ERASURES_KEPT_MS), 0);
        assert_eq!((erasures.forgotten(), erasures.upto()), (25, 25));
        assert!(!erasures.is_empty());
    }

    #[test]
    fn a_group_with_very_many_forgets_the_oldest() {
        let mut erasures = DoneErasures::default();
        erasures.finish(20, &done(10, 1), 2 * KEPT_MAX);
        assert_eq!(erasures.forgotten(), 0, "nothing could ask for them yet");
        erasures.finish(30, &done(25, 2), 1);
        assert_eq!(erasures.forgotten(), 10);
        for n in 3..1_000 {
            erasures.finish(10 * n + 10, &done(10 * n, n), 1);
        }
        assert_eq!((erasures.forgotten(), erasures.portions.len()), (10, PORTIONS_MAX));
        assert!(erasures.portion_of(30).is_some_and(|portion| portion.at_ms >= 3), "it was done by then");
        assert_eq!(DoneErasures::decode(erasures.encode()).as_ref(), Ok(&erasures));
    }

    #[test]
    fn erasures_that_assume_no_archive_are_never_forgotten() {
        let mut erasures = DoneErasures::default();
        erasures.finish(5, &done(4, 1), 1);
        erasures.declare_archive_absent(10);
        assert_eq!([9, 11].map(|index| erasures.is_archive_absent_for(index)), [true, false]);
        assert!(!erasures.assumes_no_archive(9), "it is not done yet");
        erasures.finish(12, &ErasuresDone { assumes_no_archive: true, ..done(11, 2) }, 2);
        assert_eq!([4, 9, 11].map(|index| erasures.assumes_no_archive(index)), [false, true, false]);
        let encoded = erasures.encode();
        assert_eq!(&encoded[..], b"\x02\x0c\x00\x00\x02\x04\x01\x01\x00\x00\x0b\x02\x02\x00\x01\x0a");
        assert_eq!(DoneErasures::decode(encoded).as_ref(), Ok(&erasures));

        for n in 2..1_000 {
            erasures.finish(10 * n + 1, &done(10 * n, n * ERASURES_KEPT_MS), KEPT_MAX);
        }
        assert_eq!((erasures.forgotten(), erasures.portions.len()), (4, PORTIONS_MAX));
        assert_eq!([9, 20].map(|index| erasures.assumes_no_archive(index)), [true, false]);
    }

    #[test]
    fn golden_bytes() {
        let mut erasures = DoneErasures::default();
        erasures.finish(300, &ErasuresDone { left_with: vec!["b".into()], ..done(7, 9) }, 2);
        let encoded = erasures.encode();
        assert_eq!(&encoded[..], b"\x01\xac\x02\x00\x00\x01\x07\x02\x09\x01\x01b");
        assert!((0..encoded.len()).all(|len| DoneErasures::decode(encoded.slice(..len)).is_err()));
    }
}
