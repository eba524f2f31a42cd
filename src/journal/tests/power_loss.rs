//! Power loss and killed processes at any moment, with many seeds. Each journal is restarted several times. A
//! failure prints its seed. `FASTPACA_SEED=n` runs only that seed.

use super::rig::Rig;
use super::*;
use crate::journal::sim::{Op, Rng, SimDisk, Survival};
use crate::testing::for_seeds;

const SEEDS: u64 = 600;
const RUNS: usize = 5;

#[test]
fn nothing_acknowledged_is_lost_and_nothing_is_invented() {
    for_seeds(SEEDS, |seed| {
        World::new(seed).run();
        String::new()
    });
}

/// An append, as the test remembers it.
#[derive(Clone)]
struct Append {
    payloads: Vec<Vec<u8>>,
    positions: Vec<Position>,
}

/// What must be there after a crash.
struct World {
    rng: Rng,
    disk: SimDisk,
    /// The appends known to be on disk from earlier runs, then those queued in this run.
    appends: Vec<Append>,
    /// How many of them were acknowledged in this run, or recovered.
    acknowledged: usize,
    /// The newest acknowledged checkpoint: its `scan_from` and its payload.
    checkpoint: Option<(Position, Vec<u8>)>,
    /// All checkpoints that were begun. After a crash, any of them may be the newest one.
    begun: Vec<(Position, Vec<u8>)>,
    next: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        World {
            rng: Rng::new(seed),
            disk: SimDisk::new(),
            appends: Vec::new(),
            acknowledged: 0,
            checkpoint: None,
            begun: Vec::new(),
            next: 0,
        }
    }

    fn run(mut self) {
        for _ in 0..RUNS {
            self.interrupt_opening();
            let rig = Rig::open(&self.disk, ScanFrom::Beginning).expect("opens after a crash");
            self.check_beginning(&rig);
            drop(rig);
            let rig = Rig::open(&self.disk, ScanFrom::Checkpoint).expect("opens again");
            self.check_checkpoint(&rig);
            self.live(rig);
            self.crash();
        }
    }

    /// Sometimes opening the journal is interrupted too, or fails. This must do no harm.
    fn interrupt_opening(&mut self) {
        if self.rng.chance(50) {
            self.disk.lose_power_after(self.rng.below(6));
            let _ = Rig::open(&self.disk, ScanFrom::Checkpoint);
            self.crash();
        }
        if self.rng.chance(30) {
            let nth = 1 + self.rng.below(4);
            let op = self.random_op();
            self.disk.fail(op, nth, io::ErrorKind::Other);
            let _ = Rig::open(&self.disk, ScanFrom::Checkpoint);
            self.disk = self.disk.after_kill();
        }
    }

    fn random_op(&mut self) -> Op {
        const OPS: [Op; 9] = [
            Op::Create,
            Op::Open,
            Op::Rename,
            Op::Remove,
            Op::SyncDir,
            Op::Allocate,
            Op::Write,
            Op::Sync,
            Op::Read,
        ];
        OPS[self.rng.below(OPS.len() as u64) as usize]
    }

    fn live(&mut self, mut rig: Rig) {
        if self.rng.chance(80) {
            self.disk.lose_power_after(self.rng.below(60));
        } else {
            let nth = 1 + self.rng.below(12);
            let op = self.random_op();
            self.disk.fail(op, nth, io::ErrorKind::Other);
        }
        let first = self.appends.len();
        for _ in 0..self.rng.below(120) {
            match self.rng.below(100) {
                0..55 => self.append(&mut rig),
                55..85 => drop(rig.write()),
                85..93 => rig.prepare(),
                93..95 => self.roll(&mut rig),
                95..98 => self.take_checkpoint(&mut rig),
                _ => self.remove_segments(&mut rig),
            }
        }
        self.count_acknowledged(&rig, first);
    }

    fn append(&mut self, rig: &mut Rig) {
        let frames = 1 + self.rng.below(3);
        let payloads: Vec<Vec<u8>> = (0..frames)
            .map(|_| {
                self.next += 1;
                let len = match self.rng.below(10) {
                    0 => self.rng.below(9000),
                    _ => self.rng.below(800),
                };
                let mut payload = self.next.to_le_bytes().to_vec();
                payload.resize(8 + len as usize, self.next as u8);
                payload
            })
            .collect();
        let queued = if self.rng.chance(25) {
            rig.append_lazily(&payloads)
        } else {
            rig.append(self.appends.len() as u64, &payloads)
        };
        if let Ok(positions) = queued {
            for (payload, at) in payloads.iter().zip(&positions) {
                // What is queued can be read immediately, unless the disk has just failed.
                if rig.journal.poisoned().is_none() {
                    let read = rig.journal.read(at.segment, at.offset, payload.len() as u32).unwrap();
                    assert_eq!(&read, payload);
                }
            }
            self.appends.push(Append { payloads, positions });
        }
    }

    fn roll(&mut self, rig: &mut Rig) {
        if let Some(segment) = rig.roll() {
            let last = self.appends.last().and_then(|append| append.positions.last());
            assert!(
                last.is_none_or(|last| last.segment < segment),
                "{last:?} is not before segment {segment}"
            );
        }
    }

    fn take_checkpoint(&mut self, rig: &mut Rig) {
        // The new checkpoint begins at the journal's end, or where the last one began.
        let from = if self.rng.chance(50) {
            rig.journal.end()
        } else {
            self.checkpoint.as_ref().map_or(Position::ZERO, |c| c.0)
        };
        self.next += 1;
        let payload = self.next.to_le_bytes().repeat(1 + self.rng.below(200) as usize);
        self.begun.push((from, payload.clone()));
        if rig.checkpoint(from, &payload) {
            self.checkpoint = Some((from, payload));
        }
    }

    fn remove_segments(&mut self, rig: &mut Rig) {
        if let Some((from, _)) = &self.checkpoint {
            let _ = rig.journal.remove_segments_before(from.segment, &[].into());
        }
    }

    /// Acknowledgements come in the order of the appends. After a failure there are none.
    fn count_acknowledged(&mut self, rig: &Rig, first: usize) {
        let acks = rig.acks.lock();
        assert!(acks.is_sorted_by_key(|&(number, _)| number), "{acks:?}");
        assert!(acks.is_sorted_by_key(|&(_, ok)| !ok), "{acks:?}");
        if let Some(&(last, _)) = acks.iter().rfind(|(_, ok)| *ok) {
            assert!(last as usize >= first);
            self.acknowledged = last as usize + 1;
        }
    }

    fn crash(&mut self) {
        let survival = [Survival::None, Survival::All, Survival::Prefix, Survival::AnySectors];
        let survival = survival[self.rng.below(4) as usize];
        self.disk = if self.rng.chance(25) {
            self.disk.after_kill()
        } else {
            self.disk.after_power_loss(&mut self.rng, survival)
        };
    }

    /// All appends up to some point must be there, at their positions. That point is not before the last
    /// acknowledged append, and no append is there in part.
    fn check_beginning(&mut self, rig: &Rig) {
        let oldest = rig.journal.stats().oldest_segment;
        let found: Vec<&Frame> = rig.frames.iter().filter(|f| f.kind == FrameKind::Entry).collect();
        let mut found = found.into_iter();
        let mut kept = 0;
        for append in &self.appends {
            let present = append.positions[0].segment < oldest;
            if !present {
                let Some(first) = found.next() else { break };
                assert_eq!(
                    (first.position, &first.payload[..]),
                    (append.positions[0], &append.payloads[0][..])
                );
                for (at, payload) in append.positions.iter().zip(&append.payloads).skip(1) {
                    let frame = found.next().expect("an append is recovered whole");
                    assert_eq!((frame.position, &frame.payload[..]), (*at, &payload[..]));
                }
            }
            kept += 1;
        }
        assert!(found.next().is_none(), "recovered more than was appended");
        assert!(
            kept >= self.acknowledged,
            "{} appends were acknowledged, {kept} are there",
            self.acknowledged
        );
        self.appends.truncate(kept);
        self.acknowledged = kept;
    }

    /// The newest acknowledged checkpoint or a later one must be there, followed by exactly the frames that
    /// it does not cover.
    fn check_checkpoint(&mut self, rig: &Rig) {
        let (head, tail) = match rig.recovery.checkpoint {
            None => (None, &rig.frames[..]),
            Some(from) => (Some((from, rig.frames[0].payload.to_vec())), &rig.frames[1..]),
        };
        if head != self.checkpoint {
            let begun = |wanted| self.begun.iter().position(|c| Some(c) == wanted);
            let found = begun(head.as_ref());
            let acknowledged = begun(self.checkpoint.as_ref());
            assert!(
                found.is_some() && found > acknowledged,
                "checkpoint {found:?} instead of {acknowledged:?}"
            );
        }
        let from = head.as_ref().map_or(Position::ZERO, |c| c.0);
        let expected = self.appends.iter().flat_map(|a| a.positions.iter().zip(&a.payloads));
        let expected: Vec<_> = expected.filter(|(at, _)| **at >= from).collect();
        assert_eq!(tail.len(), expected.len());
        for (frame, (at, payload)) in tail.iter().zip(expected) {
            assert_eq!((frame.position, &frame.payload[..]), (*at, &payload[..]));
        }
        self.checkpoint = head;
    }
}
