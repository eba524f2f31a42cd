//! Copies a group's conversations for a snapshot or a local snapshot, while the group keeps applying entries.
//!
//! A copy is not a point-in-time view. Its receiver applies the log from an earlier index on, and must arrive
//! at the same state as all other replicas. That holds because of one rule: **all that a copy contains about
//! one conversation's ID is read at one moment.** That is its record, runs, keys and event IDs, and the
//! records of its erasures. Apply skips the entries up to that moment, which it derives from the
//! `changed_index` of the record or, if there is no record, from the newest erasure. Later entries find
//! exactly what they found on the other replicas.
//!
//! So a copy lists the IDs and the erasures at its beginning. A conversation that is created later is left to
//! the log. A later erasure is included only if its conversation is read after it.

use std::collections::HashMap;

use super::block::Block;
use crate::conversation::{ConversationId, DoneErasures, ErasureRecord, IdDigest};
use crate::store::group::{Contents, Overview};
use crate::store::{GroupStore, StoreError};

/// Erasures in one block.
const ERASURES_PER_BLOCK: usize = if cfg!(test) { 2 } else { 1_000 };

/// Called with each block of a copy.
pub(super) type Emit<'a> = &'a mut dyn FnMut(Block) -> Result<(), StoreError>;

/// A copy of a group that is under way.
pub(super) struct GroupCopy<'a> {
    store: &'a GroupStore,
    /// Which erasures were done when the copy began. Later completions reach the receiver through the log:
    /// they may have made the group forget an erasure that earlier entries depend on.
    done: DoneErasures,
    /// The erasures since the beginning that are not in the copy, up to the log index `collected_upto`.
    later: HashMap<IdDigest, Vec<(u64, ErasureRecord)>>,
    collected_upto: u64,
}

impl<'a> GroupCopy<'a> {
    /// Emits the erasures after the log index `after`, and returns the sorted IDs that belong into the copy.
    pub(super) fn begin(
        store: &'a GroupStore,
        after: u64,
        emit: Emit<'_>,
    ) -> Result<(Self, Vec<ConversationId>), StoreError> {
        let Overview { applied, ids, done, erasures } = store.overview(after)?;
        let has_erased = done.is_some();
        let copy =
            Self { store, done: done.unwrap_or_default(), later: HashMap::new(), collected_upto: applied };
        if has_erased {
            copy.emit_erasures(&erasures, emit)?;
        }
        Ok((copy, ids))
    }

    /// Reads a conversation, and emits its erasures up to that moment. `None` if it no longer exists.
    pub(super) fn read(
        &mut self,
        id: &ConversationId,
        emit: Emit<'_>,
    ) -> Result<Option<Contents>, StoreError> {
        let (applied, contents) = self.store.contents(id)?;
        if self.store.newest_erasure()? > self.collected_upto {
            // None of these erasures is forgotten yet, since that takes a wipe on every node.
            let erasures = self.store.erasures_from(self.collected_upto + 1, usize::MAX)?;
            for (at, record) in erasures.into_iter().take_while(|(at, _)| *at <= applied) {
                self.later.entry(record.id).or_default().push((at, record));
            }
        }
        self.collected_upto = applied;
        if let Some(erasures) = self.later.remove(&id.digest()) {
            self.emit_erasures(&erasures, emit)?;
        }
        Ok(contents)
    }

    /// Emits at least one block, since each also says which erasures are done.
    fn emit_erasures(&self, records: &[(u64, ErasureRecord)], emit: Emit<'_>) -> Result<(), StoreError> {
        let mut rest = records;
        loop {
            let (records, more) = rest.split_at(rest.len().min(ERASURES_PER_BLOCK));
            emit(Block::Erasures { done: self.done.clone(), records: records.to_vec() })?;
            if more.is_empty() {
                return Ok(());
            }
            rest = more;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::conversation::{Action, Command, ErasuresDone, FrameLocation, Policy, Put};
    use crate::store::testing::{Fixture, id};
    use crate::store::{Applied, Extent, Resume, completes};

    /// The entries of a log that creates, changes and erases a few conversations. They have no messages,
    /// since there is no journal here.
    fn log_of(steps: &[(u8, u8)]) -> Vec<Bytes> {
        let policy = Bytes::from_static(br#"{"strategy":"last_n","config":{"limit":9}}"#);
        let policy = Policy::parse(policy).unwrap();
        let mut log: Vec<Bytes> = Vec::new();
        for (step, name) in steps {
            let changes = match step {
                0..3 => 1,
                // Enough to fill runs of changes.
                3 | 4 => 150,
                _ => 0,
            };
            let command = |action| Command::new(id(&format!("c{name}")), 1, action).encode();
            for n in 0..changes {
                let put =
                    Put { token_budget: Some(1_000 + n), policy: Some(policy.clone()), ..Put::default() };
                log.push(command(Action::Put(put)));
            }
            match step {
                5..8 => log.push(command(Action::Erase)),
                8 => log.push(ErasuresDone::new(log.len() as u64 / 2, 1).encode()),
                _ => {}
            }
        }
        log
    }

    /// A replica that has applied a part of the log.
    struct Replica<'a> {
        log: &'a [Bytes],
        fixture: Fixture,
    }

    impl<'a> Replica<'a> {
        fn new(log: &'a [Bytes], upto: u64) -> Self {
            let replica = Self { log, fixture: Fixture::new(0) };
            replica.apply(upto);
            replica.store().checkpoint().unwrap();
            replica
        }

        fn store(&self) -> &GroupStore {
            &self.fixture.store
        }

        fn applied(&self) -> u64 {
            self.store().applied().map_or(0, |at| at.index)
        }

        fn apply(&self, upto: u64) {
            for index in self.applied() + 1..=upto.min(self.log.len() as u64) {
                let entry = self.log[index as usize - 1].clone();
                self.store().apply(at(index), entry, FrameLocation::default()).unwrap();
            }
        }

        /// Exports up to `blocks_max` blocks. After each of them the replica applies some more entries.
        fn export(
            &self,
            base: Option<u64>,
            resume: Option<&Resume>,
            pace: u64,
            blocks_max: usize,
        ) -> Vec<Bytes> {
            let mut blocks = Vec::new();
            let to = crate::store::Receiver { node: 0, base, resume: resume.cloned() };
            let exported = self.store().export(&to, &mut |block| {
                if blocks.len() == blocks_max {
                    return Err(StoreError::Block { group: 0 });
                }
                blocks.push(block.encode());
                self.apply(self.applied() + pace);
                Ok(())
            });
            assert!(exported.is_ok() || blocks.len() == blocks_max, "{exported:?}");
            blocks
        }

        fn digest(&self) -> (u64, u128) {
            self.store().logical_digest().unwrap().expect("the state is that of the applied index")
        }
    }

    fn at(index: u64) -> Applied {
        Applied { term: 1, leader: 1, index }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

        /// The first sender is lost after some blocks, and the second one may be behind it.
        #[test]
        fn replicas_agree_after_a_snapshot_that_crossed_erasures(
            steps in proptest::collection::vec((0..9_u8, 0..5_u8), 1..40),
            (base, first, second) in (0..100_u64, 0..100_u64, 0..100_u64),
            pace in 0..60_u64,
            blocks_max in 0..40_usize,
        ) {
            let log = log_of(&steps);
            let end = log.len() as u64;
            let share = |percent: u64| end * percent / 100;
            let target = Replica::new(&log, share(base));
            let here = target.applied();
            let base = (here > 0).then_some(here);
            let first = Replica::new(&log, share(first).max(here));
            let second = Replica::new(&log, share(second).max(here + 1).min(end));
            prop_assume!(second.applied() > here);

            // As `raft/snapshots/import.rs` does it: only whole conversations are kept.
            let since = first.applied();
            let mut blocks = first.export(base, None, pace, blocks_max);
            let last = blocks.iter().rposition(|block| completes(block).is_some());
            let upto = last.and_then(|last| completes(&blocks[last]));
            blocks.truncate(last.map_or(0, |last| last + 1));
            let resume = upto.map(|upto| Resume { since, upto: Some(upto) });
            let snapshot = second.applied();
            blocks.extend(second.export(base, resume.as_ref(), pace, usize::MAX));

            let mut blocks = blocks.into_iter().map(|block| Ok((FrameLocation::default(), block)));
            target.store().install(Extent::after(base), at(snapshot), Bytes::new(), &mut blocks).unwrap();
            target.store().verify().unwrap();
            target.apply(end);
            second.apply(end);
            prop_assert_eq!(target.digest(), second.digest());
            target.store().checkpoint().unwrap();
            target.store().verify().unwrap();
            prop_assert_eq!(target.digest(), second.digest());
        }
    }
}
