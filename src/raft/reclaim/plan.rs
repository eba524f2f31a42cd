//! Decides which segments to reclaim, in how many rounds, and whether it is worth it. This is pure code.
//!
//! Segments must follow each other without a gap, so only the oldest ones can be removed. Their live data
//! must be written again, with a local snapshot of all records. These writes need room before any space is
//! freed. So segments are removed in rounds: each round removes as many of the oldest as there is room for,
//! and the space that it frees is room for the next round. Each round writes its own local snapshot, so a
//! plan has as few rounds as possible.
//!
//! All rounds together must gain a certain share of the space that they free, so the bytes that reclaiming
//! writes are bounded by the bytes that it frees. A journal that is mostly dead shrinks wherever its dead
//! bytes are, since reclaiming may cover all old segments. Only a wipe or a repair has to reach a given
//! segment, regardless of the gain.
//!
//! Idle bodies count as gained, since they are sealed and then leave the segments for good. They still need
//! room, at their full size: how well they compress is not known yet.

use super::sealed::Obsolete;
use crate::journal::SegmentStats;
use crate::store::Survey;

/// An upper bound, in percent, on how much larger a record is in a local snapshot, with its frame, than on
/// its own.
const LOCAL_SNAPSHOT_OVERHEAD_PERCENT: u64 = 15;

/// The room is divided into this many parts, and one part stays free. The size of a round is only an
/// estimate, and clients write at the same time, for hours if the round is large. An interrupted round also
/// needs room to start over.
const ROOM_KEPT_PARTS: u64 = 4;

/// The disk counts as short of space once there is room for fewer rounds than this, beyond the reserve. A
/// round is estimated as one local snapshot and one segment.
const ROUNDS_AHEAD: u64 = 4;
/// The minimum gain, in percent of the removed segments' space, on a disk that is short of space. Waiting for
/// a larger gain could leave no room for a round.
const SHORT_DEAD_PERCENT: u64 = 20;

/// How far reclaiming should go.
#[derive(Debug, Clone, Copy)]
pub(super) enum Aim {
    /// Reclaim up to the segment at which the gain beyond this percentage of the freed space is largest. So
    /// the range never ends with segments that gain less than this percentage.
    Gain(u64),
    /// Reclaim all segments before this one, regardless of the gain.
    Floor(u32),
}

/// What is known about the journal and its disk.
#[derive(Debug, Clone)]
pub(super) struct Journal {
    /// All segments, oldest first.
    pub(super) segments: Vec<SegmentStats>,
    pub(super) survey: Survey,
    /// The sealed files that the next round removes.
    pub(super) obsolete: Obsolete,
    /// Recovery needs this segment and all after it.
    pub(super) needed_from: u32,
    /// How many bytes fit into the files that exist.
    pub(super) prepared_bytes: u64,
    pub(super) free_bytes: u64,
    /// Below this many free bytes, appends are rejected.
    pub(super) reserve_bytes: u64,
}

/// What it takes to remove the oldest segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Plan {
    /// All segments before this one are removed.
    pub(super) floor: u32,
    pub(super) rounds: u32,
    /// The size of the removed segments' files, in bytes.
    pub(super) frees: u64,
    /// About how many bytes must be written to remove the segments.
    pub(super) writes: u64,
    /// The part of `writes` that is sealed.
    pub(super) seals: u64,
}

impl Journal {
    /// How many bytes would be written to reclaim the whole journal in one round: all live messages and a
    /// local snapshot.
    pub(super) fn live_bytes(&self) -> u64 {
        self.survey.live.values().sum::<u64>() + self.local_snapshot_bytes()
    }

    pub(super) fn local_snapshot_bytes(&self) -> u64 {
        self.survey.record_bytes * (100 + LOCAL_SNAPSHOT_OVERHEAD_PERCENT) / 100
    }

    fn largest_segment(&self) -> u64 {
        self.segments.iter().map(|segment| u64::from(segment.file_bytes)).max().unwrap_or(0)
    }

    /// Whether there will soon be no room for a round.
    pub(super) fn is_short(&self) -> bool {
        let round = self.local_snapshot_bytes() + self.largest_segment();
        self.free_bytes < self.reserve_bytes.saturating_add(ROUNDS_AHEAD * round)
    }

    /// The minimum gain, in percent of the removed segments' space: `dead_percent`, or less if the disk is
    /// short of space.
    pub(super) fn must_gain(&self, dead_percent: u64) -> u64 {
        if self.is_short() { dead_percent.min(SHORT_DEAD_PERCENT) } else { dead_percent }
    }

    /// The plan that achieves `aim`. `None` if nothing is worth reclaiming, or if there is no room for all
    /// rounds.
    pub(super) fn goal(&self, aim: Aim) -> Option<Plan> {
        self.goal_with(self.free_bytes, aim)
    }

    /// What a plan gains beyond this percentage of the freed space.
    fn surplus(&self, plan: &Plan, dead_percent: u64) -> i128 {
        let may_write_percent = i128::from(100 - dead_percent.min(100));
        let frees = plan.frees + self.obsolete.dead_bytes;
        i128::from(frees) * may_write_percent - i128::from(plan.writes - plan.seals) * 100
    }

    /// Whether reclaiming is worthwhile, either now or with more room on the disk.
    pub(super) fn would_pay(&self, dead_percent: u64) -> bool {
        let aim = Aim::Gain(dead_percent);
        self.goal(aim).is_some() || self.missing_bytes(aim).is_some()
    }

    fn goal_with(&self, free_bytes: u64, aim: Aim) -> Option<Plan> {
        let mut plans = self.plans(free_bytes).into_iter();
        match aim {
            Aim::Gain(dead_percent) => {
                let gainful = plans.filter(|plan| self.surplus(plan, dead_percent) > 0);
                // `max_by_key` returns the last of equal plans. Reverse them to get the shortest plan, which
                // writes least.
                gainful.rev().max_by_key(|plan| self.surplus(plan, dead_percent))
            }
            Aim::Floor(floor) => plans.find(|plan| plan.floor == floor),
        }
    }

    /// The next round on the way to `goal`. `None` if there is no room for one, or if recovery needs the
    /// oldest segment.
    pub(super) fn round(&self, goal: u32) -> Option<Plan> {
        let plans = self.plans(self.free_bytes).into_iter();
        plans.take_while(|plan| plan.rounds == 1 && plan.floor <= goal).last()
    }

    /// When [`Self::goal`] finds no plan: how many more bytes must be free before it does. `None` if no
    /// amount of free space would help.
    pub(super) fn missing_bytes(&self, aim: Aim) -> Option<u64> {
        let segment = self.largest_segment().max(1);
        let suffice = |segments: u64| self.goal_with(self.free_bytes + segments * segment, aim).is_some();
        // Six times the live data is enough to reclaim everything in one round, including the room that a
        // round leaves free.
        let mut too_few = 0;
        let mut enough = 6 * self.live_bytes() / segment + 2;
        if !suffice(enough) {
            return None;
        }
        while too_few + 1 < enough {
            let middle = u64::midpoint(too_few, enough);
            if suffice(middle) {
                enough = middle;
            } else {
                too_few = middle;
            }
        }
        Some(enough * segment)
    }

    /// The plans for removing the oldest segment, the two oldest, and so on, as far as there is room.
    fn plans(&self, free_bytes: u64) -> Vec<Plan> {
        let local_snapshot = self.local_snapshot_bytes();
        let mut room = self.room(free_bytes);
        let mut budget = may_write(self.room_of_round(room));
        let mut all = Plan { floor: 0, rounds: 1, frees: 0, writes: local_snapshot, seals: 0 };
        let mut round = all;
        let mut plans = Vec::new();
        for segment in self.segments.iter().filter(|segment| segment.segment < self.needed_from) {
            let live = self.survey.live.get(&segment.segment).copied().unwrap_or(0);
            if round.frees > 0 && round.writes + live > budget {
                room = room - round.writes + round.frees;
                budget = may_write(self.room_of_round(room));
                round = Plan { frees: 0, writes: local_snapshot, ..round };
                all = Plan { rounds: all.rounds + 1, writes: all.writes + local_snapshot, ..all };
            }
            if round.writes + live > budget {
                break;
            }
            all.floor = segment.segment + 1;
            for plan in [&mut round, &mut all] {
                plan.frees += u64::from(segment.file_bytes);
                plan.writes += live;
            }
            all.seals += self.survey.idle.get(&segment.segment).copied().unwrap_or(0);
            plans.push(all);
        }
        plans
    }

    /// How much of the room one round may count on. Clients can fill all but the reserve while the round
    /// writes. So a round uses at most half of the reserve, and an interrupted round leaves the other half to
    /// start over. On a disk with plenty of room a round may be larger, and is abandoned before it needs the
    /// reserve.
    fn room_of_round(&self, room: u64) -> u64 {
        let within = room.min(room_for(self.reserve_bytes / 2));
        let safe = within.max(room.saturating_sub(self.reserve_bytes.saturating_mul(2)));
        // If the local snapshot exceeds the safe limit, use all the room. A round that clients' writes may
        // abort is better than no round.
        let least = room_for(self.local_snapshot_bytes() + self.largest_segment());
        if safe < least { room } else { safe }
    }

    /// How many bytes can be appended before the disk is full. A round also writes new locations of messages
    /// to the index, which takes about as much as a local snapshot.
    fn room(&self, free_bytes: u64) -> u64 {
        let segment = self.largest_segment();
        let segments =
            free_bytes.saturating_sub(self.local_snapshot_bytes()).checked_div(segment).unwrap_or(0);
        self.prepared_bytes + segments * segment
    }
}

/// How many bytes may be written into this room before any are freed.
fn may_write(room: u64) -> u64 {
    room - room / ROOM_KEPT_PARTS
}

/// How much room there must be to write this many bytes.
pub(super) fn room_for(bytes: u64) -> u64 {
    bytes + bytes / (ROOM_KEPT_PARTS - 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Aim::{Floor, Gain};
    use super::*;

    /// The oldest segment is 5. Each takes 100 bytes.
    fn journal(live: &[u64], record_bytes: u64, needed_from: u32, free_bytes: u64) -> Journal {
        let segment = |segment| SegmentStats { segment, used_bytes: 100, file_bytes: 100 };
        Journal {
            segments: (5..).take(live.len()).map(segment).collect(),
            survey: Survey {
                live: (5..).zip(live.iter().copied()).collect(),
                record_bytes,
                ..Survey::default()
            },
            obsolete: Obsolete::default(),
            needed_from,
            prepared_bytes: 0,
            free_bytes,
            reserve_bytes: 0,
        }
    }

    #[test]
    fn the_beginning_that_gains_most_is_taken() {
        let goal = |live: &[u64], record_bytes, needed_from| {
            let goal = journal(live, record_bytes, needed_from, 1_000).goal(Gain(50));
            goal.map(|plan| (plan.floor, plan.frees, plan.writes))
        };
        assert_eq!(goal(&[0, 0, 90, 90], 0, 99), Some((7, 200, 0)), "the rest gains too little");
        assert_eq!(goal(&[10, 90, 0, 0], 0, 99), Some((9, 400, 100)), "over what is live in between");
        assert_eq!(goal(&[0, 0, 0, 0], 0, 7), Some((7, 200, 0)), "recovery needs the others");
        assert_eq!(goal(&[60, 60, 60], 0, 99), None, "less than half is dead");
        assert_eq!(goal(&[0, 0], 100, 99), None, "the local snapshot alone takes more than half");
        assert_eq!(goal(&[0, 0, 0], 100, 99), Some((8, 300, 115)));
        assert_eq!(goal(&[], 0, 99), None);
    }

    #[test]
    fn idle_bodies_and_dead_sealed_files_count_as_gained() {
        let mut all_live = journal(&[90, 90, 90], 0, 99, 1_000);
        assert_eq!(all_live.goal(Gain(50)), None);
        all_live.survey.idle = [(5, 90), (6, 80)].into();
        let plan = Plan { floor: 7, rounds: 1, frees: 200, writes: 180, seals: 170 };
        assert_eq!(all_live.goal(Gain(50)), Some(plan));
        all_live.survey.idle.clear();
        all_live.obsolete.dead_bytes = 500;
        assert_eq!(all_live.goal(Gain(50)).map(|plan| plan.floor), Some(6), "as few segments as possible");
    }

    #[test]
    fn never_for_nothing() {
        let live = journal(&[100, 0], 0, 6, 1_000);
        assert_eq!(live.goal(Gain(0)), None, "all of it is live");
        let half = Journal { needed_from: 7, ..live };
        assert_eq!(half.goal(Gain(0)), Some(Plan { floor: 7, rounds: 1, frees: 200, writes: 100, seals: 0 }));
        assert_eq!((half.goal(Gain(50)), half.goal(Gain(100))), (None, None));
    }

    #[test]
    fn what_does_not_fit_in_one_round_is_done_in_several() {
        // Messages that are all live, and dead bytes after them. A local snapshot takes 23 bytes.
        let live = [80, 80, 80, 0, 0, 0, 0, 0, 0, 0];
        let in_one_round = journal(&live, 20, 99, 1_000).goal(Gain(50));
        assert_eq!(in_one_round, Some(Plan { floor: 15, rounds: 1, frees: 1_000, writes: 263, seals: 0 }));
        let small = journal(&live, 20, 99, 300);
        assert_eq!(
            small.goal(Gain(50)),
            Some(Plan { floor: 15, rounds: 3, frees: 1_000, writes: 309, seals: 0 })
        );
        assert_eq!(small.round(15), Some(Plan { floor: 6, rounds: 1, frees: 100, writes: 103, seals: 0 }));
        assert_eq!(small.round(5), None, "it is reached");
    }

    #[test]
    fn a_disk_without_room_for_one_round_lacks_some() {
        let full = journal(&[80, 80, 80, 0, 0, 0, 0, 0, 0, 0], 20, 99, 100);
        assert_eq!((full.goal(Gain(50)), full.round(15)), (None, None));
        assert_eq!(full.missing_bytes(Gain(50)), Some(200));
        let freed = Journal { free_bytes: 300, ..full };
        assert!(freed.goal(Gain(50)).is_some());
        let prepared = Journal { free_bytes: 0, prepared_bytes: 200, ..freed };
        assert!(prepared.goal(Gain(50)).is_some(), "files that exist are room, too");
        assert_eq!(journal(&[90; 9], 20, 99, 0).missing_bytes(Gain(50)), None, "nothing is worth it");
    }

    #[test]
    fn a_disk_that_runs_short_asks_for_less() {
        let journal = |free_bytes| Journal { reserve_bytes: 600, ..journal(&[60; 9], 0, 99, free_bytes) };
        assert_eq!(journal(1_000).must_gain(50), 50);
        let short = journal(999);
        assert_eq!((short.must_gain(50), short.must_gain(10)), (20, 10));
        assert!(short.goal(Gain(50)).is_none() && short.goal(Gain(short.must_gain(50))).is_some());
    }

    #[test]
    fn clients_cannot_take_the_room_of_a_round() {
        let round = |record_bytes, free_bytes| {
            let journal = journal(&[80; 8], record_bytes, 99, free_bytes);
            let round = Journal { reserve_bytes: 600, ..journal }.round(99);
            round.map(|plan| (plan.floor, plan.writes))
        };
        assert_eq!(round(0, 1_000), Some((8, 240)), "half of the reserve");
        assert_eq!(round(0, 600), Some((8, 240)), "the same once clients have taken the rest");
        assert_eq!(round(0, 300), Some((7, 160)), "and there is room after a round that was cut short");
        assert_eq!(round(0, 10_000), Some((13, 640)), "all in one round if there is plenty");
        assert_eq!(
            round(500, 1_600),
            Some((7, 735)),
            "the local snapshot alone takes more than half of the reserve"
        );
    }

    #[test]
    fn a_floor_is_reached_whatever_that_gains() {
        let journal = |needed_from, free_bytes| journal(&[10, 90, 90, 0], 20, needed_from, free_bytes);
        let goal = |free_bytes| {
            let goal = journal(99, free_bytes).goal(Floor(8));
            goal.map(|plan| (plan.floor, plan.rounds, plan.frees, plan.writes))
        };
        assert_eq!(goal(1_000), Some((8, 1, 300, 213)), "all in one round, live or not");
        assert_eq!(goal(300), Some((8, 2, 300, 236)));
        assert_eq!((goal(100), journal(99, 100).missing_bytes(Floor(8))), (None, Some(100)));
        let needed = journal(7, 1_000);
        assert!(needed.goal(Floor(8)).is_none() && needed.missing_bytes(Floor(8)).is_none());
    }

    #[test]
    fn what_has_room_may_be_written() {
        assert!((0..100).all(|bytes| may_write(room_for(bytes)) == bytes));
    }

    proptest! {
        #[test]
        fn the_rounds_of_a_goal_lead_there_and_write_less_than_they_free(
            live in proptest::collection::vec(0u64..120, 0..30),
            record_bytes in 0u64..500,
            free_bytes in 0u64..3_000,
            dead_percent in 0u64..120,
            floor in proptest::option::of(6u32..30),
        ) {
            let mut journal = journal(&live, record_bytes, 25, free_bytes);
            let aim = floor.map_or(Gain(dead_percent), Floor);
            let Some(goal) = journal.goal(aim) else { return Ok(()) };
            prop_assert!(goal.floor <= 25);
            match floor {
                Some(floor) => prop_assert_eq!(goal.floor, floor),
                None => prop_assert!(goal.writes * 100 <= goal.frees * (100 - dead_percent.min(100))),
            }
            let mut rounds = 0;
            let mut writes = 0;
            while journal.segments.first().is_some_and(|oldest| oldest.segment < goal.floor) {
                let round = journal.round(goal.floor).expect("there is room for it");
                let room = journal.room(journal.free_bytes);
                prop_assert!(round.writes <= room);
                rounds += 1;
                writes += round.writes;
                journal.prepared_bytes = room - round.writes + round.frees;
                journal.free_bytes = 0;
                journal.segments.retain(|segment| segment.segment >= round.floor);
            }
            prop_assert_eq!((rounds, writes), (goal.rounds, goal.writes));
        }
    }
}
