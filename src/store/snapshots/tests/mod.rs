//! Copies of a group that keeps changing: entries of every kind are applied between any two blocks. A replica
//! that installs the copy and applies the rest of the log must end with the same digest, and the same reads.

mod forks;
mod traffic;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;

use self::traffic::{KINDS, NAMES, Traffic, kind_of};
use crate::conversation::{EventRange, FrameLocation, GroupCommand, plan_events};
use crate::journal::sim::{Rng, SimDisk};
use crate::journal::{FrameKind, Journal, NewFrame, Options, ScanFrom};
use crate::store::testing::{Fixture, id};
use crate::store::{Applied, Extent, GroupStore, Receiver, Survey, Vacated};

const SEEDS: u64 = 40;
/// Only so many blocks of a copy are followed by entries, since entries make conversations grow.
const BUSY_BLOCKS: usize = 60;

type Frames = Vec<(FrameLocation, Bytes)>;

/// The replicas share one journal, which their index records refer to.
struct World {
    rng: Rng,
    journal: Journal,
    log: Frames,
    kinds: BTreeSet<usize>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut options = Options::new(7);
        (options.segment_bytes, options.reserve_bytes) = (1 << 20, 0);
        let (journal, _) =
            Journal::open(options, Arc::new(SimDisk::new()), ScanFrom::Beginning, &mut |_| Ok(())).unwrap();
        World { rng: Rng::new(seed), journal, log: Vec::new(), kinds: BTreeSet::new() }
    }

    fn replica(&self) -> Fixture {
        let replica = Fixture::new(0);
        replica.store.shared.attach(self.journal.clone());
        replica
    }

    fn write(&self, payload: Bytes) -> (FrameLocation, Bytes) {
        let frame = NewFrame { kind: FrameKind::Import, group: 0, payload: &[&payload] };
        let at = wait(|| self.journal.try_append(&[frame], None).ok())[0];
        self.journal.block_until_synced(self.journal.end()).unwrap();
        (at.into(), payload)
    }

    /// Applies the entries of the log that the store lacks.
    fn catch_up(&self, store: &GroupStore) {
        let applied = store.applied().map_or(0, |at| at.index);
        for (index, (at, entry)) in (1..).zip(&self.log).skip(applied as usize) {
            store.apply(Applied { term: 1, leader: 1, index }, entry.clone(), *at).unwrap();
        }
    }

    fn commit(&mut self, store: &GroupStore, entries: Vec<Bytes>) {
        for entry in entries {
            self.kinds
                .insert(kind_of(&GroupCommand::decode(entry.clone(), FrameLocation::default()).unwrap()));
            self.log.push(self.write(entry));
        }
        self.catch_up(store);
    }

    fn go_on(&mut self, store: &GroupStore, steps_max: u64) {
        for _ in 0..self.rng.below(steps_max + 1) {
            let entries = Traffic { store, rng: &mut self.rng }.next();
            self.commit(store, entries);
            if self.rng.chance(5) {
                store.checkpoint().unwrap();
            }
        }
    }

    /// A replica with three long conversations. The fourth ID is free.
    fn leader(&mut self) -> Fixture {
        let leader = self.replica();
        for name in &NAMES[1..] {
            let entries = Traffic { store: &leader.store, rng: &mut self.rng }.long(name);
            self.commit(&leader.store, entries);
        }
        leader
    }

    /// Writes a block of a copy to the journal, and lets the group go on.
    fn take_block(&mut self, store: &GroupStore, block: Bytes, blocks: &mut Frames) -> FrameLocation {
        blocks.push(self.write(block));
        if blocks.len() <= BUSY_BLOCKS {
            self.go_on(store, 3);
        }
        blocks[blocks.len() - 1].0
    }

    fn check(&mut self, leader: &GroupStore, copy: &GroupStore, seed: u64) {
        for _ in 0..2 {
            self.catch_up(copy);
            assert_eq!(
                NAMES.map(|name| read(copy, name)),
                NAMES.map(|name| read(leader, name)),
                "FASTPACA_SEED={seed}"
            );
            assert_eq!(
                copy.logical_digest().unwrap(),
                leader.logical_digest().unwrap(),
                "FASTPACA_SEED={seed}"
            );
            self.go_on(leader, 10);
        }
        copy.checkpoint().unwrap();
        copy.verify().unwrap();
    }
}

fn wait<T>(mut poll: impl FnMut() -> Option<T>) -> T {
    loop {
        match poll() {
            Some(value) => return value,
            None => std::thread::yield_now(),
        }
    }
}

/// The description of a conversation, and its messages as far as they are here.
fn read(store: &GroupStore, name: &str) -> Option<(String, Vec<Bytes>)> {
    let id = id(name);
    let all = EventRange {
        from_seq: 1,
        to_seq: u64::MAX,
        newest_first: false,
        limit: usize::MAX,
        limit_bytes: u64::MAX,
    };
    let reading = store.reading();
    let seen = store.read_also_hidden(&id, |c, history| {
        (format!("{:?}", c.describe()), plan_events(c, &id, history, &all))
    });
    let (description, events) = seen.unwrap()?;
    let locations: Vec<_> =
        events.iter().flatten().map(|event| event.location).filter(|at| at.is_local()).collect();
    Some((description, store.bodies(&reading, &id, &locations).unwrap()))
}

/// Runs a test with each seed, and checks that every kind of entry has occurred.
fn with_seeds(test: impl Fn(&mut World, u64)) {
    let chosen = std::env::var("FASTPACA_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    let mut kinds = BTreeSet::new();
    for seed in chosen.map_or(0..SEEDS, |seed| seed..seed + 1) {
        let mut world = World::new(seed);
        test(&mut world, seed);
        kinds.append(&mut world.kinds);
        world.journal.shutdown();
    }
    assert!(chosen.is_some() || kinds == BTreeSet::from_iter(0..KINDS), "{kinds:?}");
}

#[test]
fn a_replica_that_a_snapshot_has_filled_has_the_same_history() {
    with_seeds(|world, seed| {
        let (leader, follower) = (world.leader(), world.replica());
        let leader = &leader.store;
        world.go_on(leader, 10);
        if seed % 2 == 1 {
            world.catch_up(&follower.store);
            world.go_on(leader, 10);
        }
        // As in Raft, the snapshot is named after an earlier index than the copy begins at.
        let at = leader.applied().unwrap();
        world.go_on(leader, 3);
        let base = follower.store.applied().map(|at| at.index);
        let mut blocks = Frames::new();
        let exported = leader.export(&Receiver { base, ..Receiver::default() }, &mut |block| {
            world.take_block(leader, block.encode(), &mut blocks);
            Ok(())
        });
        exported.unwrap();
        follower
            .store
            .install(Extent::after(base), at, Bytes::new(), &mut blocks.into_iter().map(Ok))
            .unwrap();
        world.check(leader, &follower.store, seed);
    });
}

#[test]
fn an_index_that_is_rebuilt_from_a_local_snapshot_has_the_same_history() {
    with_seeds(|world, seed| {
        let (live, rebuilt) = (world.leader(), world.replica());
        let live = &live.store;
        world.go_on(live, 10);
        let mut rolling = Box::pin(world.journal.roll());
        let floor = wait(|| (&mut rolling).now_or_never()).unwrap();
        drop(rolling);
        let at = live.applied().unwrap();
        let mut blocks = Frames::new();
        let write = &mut |block| Ok(world.take_block(live, block, &mut blocks));
        live.write_local_snapshot(&Vacated::new(floor, BTreeSet::new()), write).unwrap();
        rebuilt.store.install_local_snapshot(at, Bytes::new(), &mut blocks.into_iter().map(Ok)).unwrap();
        // Nothing may need the older segments any more.
        for store in [live, &rebuilt.store] {
            let mut survey = Survey::default();
            store.checkpoint().unwrap();
            store.survey(&mut survey, &mut |_| Ok(())).unwrap();
            assert_eq!(survey.live.range(..floor).next(), None, "FASTPACA_SEED={seed}");
        }
        world.check(live, &rebuilt.store, seed);
    });
}
