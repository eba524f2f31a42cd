//! The IDs of events in the index. The IDs of one run of messages share a record, which has the number of
//! that run: the seq of its first message. The record may exist before the run is full, and does not exist if
//! no message of the run has an ID.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::conversation::{EVENT_RUN, EventId, run_of};

const VERSION: u8 = 1;

/// The runs that hold the ids of events with these seqs, which begin at 1.
pub(in crate::store) fn id_runs_of(seqs: Range<u64>) -> impl Iterator<Item = u64> {
    let first = if seqs.is_empty() { seqs.end } else { run_of(seqs.start) };
    (first..seqs.end).step_by(EVENT_RUN as usize)
}

/// The seqs of the events whose ids a run can hold.
pub(in crate::store) fn seqs_of(run: u64) -> Range<u64> {
    run..run + EVENT_RUN
}

/// The ids of one run, by seq. All seqs must belong to that run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct IdRun {
    ids: BTreeMap<u64, EventId>,
}

impl IdRun {
    /// Adds IDs, replacing any ID that an event already has.
    pub(in crate::store) fn follow(&mut self, ids: impl IntoIterator<Item = (u64, EventId)>) {
        self.ids.extend(ids);
    }

    pub(in crate::store) fn len(&self) -> u64 {
        self.ids.len() as u64
    }

    pub(in crate::store) fn iter(&self) -> impl Iterator<Item = (u64, EventId)> {
        self.ids.iter().map(|(seq, own)| (*seq, *own))
    }

    /// Returns no bytes if there are no ids.
    pub(in crate::store) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(1 + 17 * self.ids.len());
        if !self.ids.is_empty() {
            out.push(VERSION);
        }
        for (seq, own) in &self.ids {
            out.push((seq - run_of(*seq)) as u8);
            out.extend_from_slice(&own.to_bytes());
        }
        out
    }

    /// Decodes the run that begins with event `run`. `None` if the bytes are malformed.
    pub(in crate::store) fn decode(run: u64, bytes: &[u8]) -> Option<Self> {
        let mut rest = match bytes.split_first() {
            None => return Some(Self::default()),
            Some((&VERSION, rest)) => rest,
            Some(_) => return None,
        };
        let mut ids = BTreeMap::new();
        while let Some((&offset, tail)) = rest.split_first() {
            let (own, tail) = tail.split_first_chunk::<16>()?;
            let seq = run.checked_add(offset.into())?;
            let is_again = ids.insert(seq, EventId::from_bytes(*own)).is_some();
            if is_again || u64::from(offset) >= EVENT_RUN {
                return None;
            }
            rest = tail;
        }
        Some(Self { ids })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn own(id: u64) -> EventId {
        EventId { id, content: !id }
    }

    proptest! {
        #[test]
        fn survives_a_round_trip(
            run in 0..1_u64 << 40, ids in proptest::collection::btree_map(0..EVENT_RUN, any::<u64>(), 0..40),
        ) {
            let first = run * EVENT_RUN + 1;
            let mut whole = IdRun::default();
            whole.follow(ids.into_iter().map(|(offset, id)| (first + offset, own(id))));
            prop_assert_eq!(IdRun::decode(first, &whole.encode()), Some(whole));
        }

        #[test]
        fn arbitrary_bytes_never_panic(run in any::<u64>(), bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = IdRun::decode(run, &bytes);
        }
    }

    #[test]
    fn every_seq_has_its_run() {
        for seqs in [1..1, 1..2, 5..129, 128..130, 129..130, 200..600, 257..257] {
            let runs: Vec<u64> = id_runs_of(seqs.clone()).collect();
            let mut expected: Vec<u64> = seqs.map(run_of).collect();
            expected.dedup();
            assert_eq!(runs, expected);
            assert!(runs.iter().all(|run| seqs_of(*run).all(|seq| run_of(seq) == *run)));
        }
    }

    #[test]
    fn a_run_takes_one_chunk() {
        let mut run = IdRun::default();
        run.follow((1..=EVENT_RUN).map(|seq| (seq, own(seq))));
        assert!(run.encode().len() <= crate::store::index::value::CHUNK_BYTES);
    }

    #[test]
    fn golden_bytes() {
        let mut run = IdRun::default();
        run.follow([(131, EventId { id: 1, content: 2 })]);
        let expected = [&[1_u8, 2][..], &1_u64.to_be_bytes(), &2_u64.to_be_bytes()].concat();
        assert_eq!(run.encode(), expected);
        assert!(IdRun::default().encode().is_empty());
    }
}
