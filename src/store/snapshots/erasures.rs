//! Erasures in snapshots and local snapshots.
//!
//! Blocks only say what exists. A conversation that was erased is simply missing, and its receiver may still
//! get older entries of the log about it. To know better than to apply them, it needs the erasure.
//!
//! A transfer can break off after any conversation and go on from another node. So erasures are sent before
//! the conversations that follow them. [`super::install`] imports both.

use super::block::Block;
use super::export::Emit;
use crate::conversation::{DoneErasures, ErasureRecord};
use crate::store::{GroupStore, StoreError};

/// Erasures in one block.
const ERASURES_PER_BLOCK: usize = if cfg!(test) { 2 } else { 1_000 };
/// Conversations in one block of those that exist.
const GENERATIONS_PER_BLOCK: usize = if cfg!(test) { 3 } else { 10_000 };

/// Which erasures the receiver of a group's state has been sent.
pub(super) struct ToldErasures {
    /// As it was at the beginning. What was done later comes by the log: it may have made the group forget an
    /// erasure that entries before it depend on.
    done: DoneErasures,
    upto: u64,
}

impl ToldErasures {
    /// Sends all that is remembered of erasures after log index `after`. A group that never erased anything
    /// sends nothing, so that nodes of versions without erasures can read it.
    pub(super) fn begin(store: &GroupStore, after: u64, emit: Emit<'_>) -> Result<Self, StoreError> {
        let (told, records, is_unused) = store.with_erasures(|erasures, index| {
            let told = Self { done: erasures.done().clone(), upto: erasures.newest() };
            Ok((told, erasures.records_from(after + 1, usize::MAX, index)?, erasures.is_unused()))
        })?;
        if !is_unused {
            told.send(&records, emit)?;
        }
        Ok(told)
    }

    /// Sends the erasures since the last call. None of them is forgotten yet: they are remembered for days.
    pub(super) fn follow(&mut self, store: &GroupStore, emit: Emit<'_>) -> Result<(), StoreError> {
        let newest = store.newest_erasure()?;
        if newest > self.upto {
            let records = store.erasures_from(self.upto + 1, usize::MAX)?;
            self.upto = records.last().map_or(newest, |(at, _)| newest.max(*at));
            self.send(&records, emit)?;
        }
        Ok(())
    }

    fn send(&self, records: &[(u64, ErasureRecord)], emit: Emit<'_>) -> Result<(), StoreError> {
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

impl GroupStore {
    /// Sends which conversations exist, for a receiver that has others from an older state.
    pub(super) fn export_generations(&self, emit: Emit<'_>) -> Result<(), StoreError> {
        let mut generations = Vec::new();
        for id in self.all_ids(None) {
            let id = id?;
            let first_version = self.read_also_hidden(&id, |c, _| c.first_version())?;
            generations.extend(first_version.map(|first_version| (id.digest(), first_version)));
            if generations.len() == GENERATIONS_PER_BLOCK {
                emit(Block::Generations { generations: std::mem::take(&mut generations), is_last: false })?;
            }
        }
        emit(Block::Generations { generations, is_last: true })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::conversation::{Action, Command, ErasuresDone, FrameLocation, Policy, Put};
    use crate::store::testing::{Fixture, id};
    use crate::store::{Applied, Resume, completes};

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
                8 => log.push(
                    ErasuresDone { upto_index: log.len() as u64 / 2, at_ms: 1, left_with: Vec::new() }
                        .encode(),
                ),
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
            target.store().install(base, at(snapshot), Bytes::new(), &mut blocks).unwrap();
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
