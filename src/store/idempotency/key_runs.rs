//! Idempotency keys in the index. Keys with neighbouring numbers share a record, called a run.
//!
//! A run is rewritten whenever one of its keys is added or removed. That costs less than two records for each
//! key, one under its number and one to find the number. A conversation in memory knows the numbers of its
//! keys (see [`super::known_keys`]).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::known_keys::KeyDigest;
use crate::conversation::IdempotencyRecord;

/// Keys in a run: run `n` holds the numbers from `n * KEY_RUN` on. Persisted.
const KEY_RUN: u64 = 32;

const VERSION: u8 = 1;

/// By number: the key's digest and what is remembered of its request.
pub(in crate::store) type Keys = BTreeMap<u64, (KeyDigest, IdempotencyRecord)>;

/// A key as snapshots and local snapshots carry it: its number, its digest, and what is remembered of its
/// request, encoded.
pub(in crate::store) type KeyRecord = (u64, KeyDigest, Bytes);

/// What is remembered under a number. `None` if it was removed.
pub(in crate::store) type Numbered = Option<(KeyDigest, IdempotencyRecord)>;

/// The run that holds the key with this number.
pub(in crate::store) fn key_run_of(number: u64) -> u64 {
    number / KEY_RUN
}

/// The runs that hold the keys with these numbers.
pub(in crate::store) fn key_runs_of(numbers: Range<u64>) -> Range<u64> {
    key_run_of(numbers.start)..numbers.end.div_ceil(KEY_RUN)
}

/// The numbers that a run can hold.
pub(in crate::store) fn numbers_of(run: u64) -> Range<u64> {
    run * KEY_RUN..(run + 1) * KEY_RUN
}

/// The keys of one run, by number. All numbers must belong to that run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct KeyRun {
    keys: Keys,
}

impl KeyRun {
    /// Applies additions and removals.
    pub(in crate::store) fn follow(&mut self, changes: impl IntoIterator<Item = (u64, Numbered)>) {
        for (number, key) in changes {
            match key {
                Some(key) => self.keys.insert(number, key),
                None => self.keys.remove(&number),
            };
        }
    }

    pub(in crate::store) fn get(&self, number: u64) -> Option<&(KeyDigest, IdempotencyRecord)> {
        self.keys.get(&number)
    }

    /// Returns no bytes if there are no keys.
    pub(in crate::store) fn encode(&self) -> Vec<u8> {
        let runs = self.keys.keys().map(|number| key_run_of(*number));
        debug_assert_eq!(runs.clone().min(), runs.max(), "all keys belong to one run");
        let mut out = Vec::new();
        if !self.keys.is_empty() {
            out.push(VERSION);
        }
        for (number, (digest, record)) in &self.keys {
            let record = record.encode();
            out.push((number % KEY_RUN) as u8);
            out.extend_from_slice(digest);
            out.push(record.len() as u8);
            out.extend_from_slice(&record);
        }
        out
    }

    /// Decodes the run with this number. `None` if the bytes are malformed.
    pub(in crate::store) fn decode(run: u64, bytes: &Bytes) -> Option<Self> {
        let mut rest = match bytes.split_first() {
            None => return Some(Self::default()),
            Some((&VERSION, rest)) => rest,
            Some(_) => return None,
        };
        let mut keys = Keys::new();
        while let Some((&offset, tail)) = rest.split_first() {
            let (digest, tail) = tail.split_first_chunk::<16>()?;
            let (&len, tail) = tail.split_first()?;
            let (record, tail) = tail.split_at_checked(len.into())?;
            let record = IdempotencyRecord::decode(bytes.slice_ref(record)).ok()?;
            let number = run.checked_mul(KEY_RUN)?.checked_add(offset.into())?;
            let is_again = keys.insert(number, (*digest, record)).is_some();
            if is_again || key_run_of(number) != run {
                return None;
            }
            rest = tail;
        }
        Some(Self { keys })
    }
}

impl IntoIterator for KeyRun {
    type Item = (u64, (KeyDigest, IdempotencyRecord));
    type IntoIter = std::collections::btree_map::IntoIter<u64, (KeyDigest, IdempotencyRecord)>;

    fn into_iter(self) -> Self::IntoIter {
        self.keys.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record(version: u64) -> IdempotencyRecord {
        IdempotencyRecord {
            first_seq: 1,
            count: 1,
            version,
            body: [3; 16],
            at_ms: u64::MAX,
            created: false,
            rewound: None,
        }
    }

    proptest! {
        #[test]
        fn survives_a_round_trip(
            run in 0..1_u64 << 40,
            keys in proptest::collection::btree_map(0..KEY_RUN, (any::<[u8; 16]>(), any::<u64>()), 0..40),
        ) {
            let mut whole = KeyRun::default();
            whole.follow(keys.into_iter().map(|(n, (digest, version))| {
                (run * KEY_RUN + n, Some((digest, record(version))))
            }));
            prop_assert_eq!(KeyRun::decode(run, &whole.encode().into()), Some(whole));
        }

        #[test]
        fn arbitrary_bytes_never_panic(run in any::<u64>(), bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = KeyRun::decode(run, &bytes.into());
        }
    }

    #[test]
    fn every_number_has_its_run() {
        for numbers in [0..0, 0..1, 31..32, 31..33, 32..33, 64..200] {
            let runs = key_runs_of(numbers.clone());
            assert!(numbers.clone().all(|number| runs.contains(&key_run_of(number))));
            assert!(runs.clone().all(|run| numbers_of(run).any(|number| numbers.contains(&number))));
        }
        assert_eq!(key_runs_of(40..40).count(), 1);
    }

    #[test]
    fn removed_keys_are_gone() {
        let mut run = KeyRun::default();
        run.follow([(32, Some(([1; 16], record(1)))), (33, Some(([2; 16], record(2))))]);
        run.follow([(32, None), (40, None)]);
        assert_eq!(run.get(32), None);
        assert_eq!(run.get(33), Some(&([2; 16], record(2))));
        run.follow([(33, None)]);
        assert_eq!(run, KeyRun::default());
    }

    #[test]
    fn a_run_takes_one_chunk() {
        let mut run = KeyRun::default();
        let large = IdempotencyRecord {
            first_seq: 1 << 40,
            count: u32::MAX,
            version: u64::MAX,
            created: true,
            ..record(0)
        };
        run.follow((0..KEY_RUN).map(|number| (number, Some(([7; 16], large)))));
        assert!(run.encode().len() <= crate::store::index::value::CHUNK_BYTES);
    }

    #[test]
    fn golden_bytes() {
        let mut run = KeyRun::default();
        run.follow([(65, Some(([9; 16], record(300))))]);
        let mut expected = vec![1, 1];
        expected.extend_from_slice(&[9; 16]);
        expected.extend_from_slice(&[31, 1, 1, 1, 0xAC, 2]);
        expected.extend_from_slice(&[3; 16]);
        expected.extend_from_slice(&[0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 1]);
        assert_eq!(run.encode(), expected);
        assert_eq!(KeyRun::decode(2, &expected.into()), Some(run));
    }
}
