//! Decides when a replica calls an election.
//!
//! Each heartbeat between two nodes lists the groups that its sender leads, with their terms. A replica
//! *suspects* its leader if no heartbeat repeated that claim within the election timeout. The suspicion is
//! immediate if the link to the leader's node breaks. It begins after [`SETTLE`] if the node sends heartbeats
//! without the claim, as it does after a restart. The replica then calls elections, at times that differ by
//! rank, so that the replicas of a group do not compete. Safety does not depend on any of this.
//!
//! Votes are synced, so on a slow disk each wait for another replica's election is longer by [`SYNCS`].
//! Otherwise replicas would end each other's elections, and no transfer of the lead would succeed.

use std::time::{Duration, Instant};

use crate::raft::group::LEASE_MS;
use crate::raft::liveness::{ELECTION_TIMEOUT, HEARTBEAT, Liveness};

/// Time between the first attempts of two replicas with consecutive ranks, if no leader can still have a
/// lease.
const STAGGER: Duration = Duration::from_millis(400);
/// Pause before the same replica tries again. It doubles each time, up to `RETRY_DOUBLINGS_MAX` times: on a
/// starved machine responses come late, and the next attempt must not come before them.
const RETRY: Duration = Duration::from_millis(350);
const RETRY_DOUBLINGS_MAX: u32 = 3;
/// For this long after suspecting the leader, the replica tries at every tick. The leader's lease ends within
/// this time, and before that openraft does nothing.
const EAGER: Duration = Duration::from_millis(LEASE_MS + 200);
/// After a vote, a group has this long to elect a leader. The time doubles with each vote that yields no
/// leader, up to `SETTLE_DOUBLINGS_MAX` times, since other nodes' disks may be slower than this node's.
const SETTLE: Duration = Duration::from_millis(300);
const SETTLE_DOUBLINGS_MAX: u32 = 3;
/// How many syncs may pass until a replica sees the next step of an election: one at the candidate and one
/// here, each after a sync that was in progress.
const SYNCS: u32 = 4;
/// The longest sync time that election timeouts allow for. A slower disk is unlikely to be typical of the
/// other nodes.
const SYNC_MAX: Duration = Duration::from_secs(1);

/// What one replica knows of its group's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) term: u64,
    /// The node that leads, if it is known.
    pub(crate) leader: Option<u128>,
    /// Whether this replica is the leader.
    pub(crate) here: bool,
}

/// Decides when one replica calls an election.
#[derive(Debug)]
pub(crate) struct ElectionTimer {
    seen: Option<Leadership>,
    /// When the leader last claimed the lead, or when the leadership last changed.
    alive: Instant,
    /// Whether the leader claimed the lead in its last heartbeat.
    is_claimed: bool,
    suspected: Option<Instant>,
    attempt: Option<Instant>,
    /// How many attempts failed since the suspicion began, apart from those during a lease.
    retries: u32,
    /// How many votes there were since the group last had a leader.
    votes: u32,
    /// The time of [`SYNCS`] on this node's disk.
    syncs: Duration,
}

impl ElectionTimer {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            seen: None,
            alive: now,
            is_claimed: false,
            suspected: None,
            attempt: None,
            retries: 0,
            votes: 0,
            syncs: Duration::ZERO,
        }
    }

    /// Sets how long a sync takes.
    pub(crate) fn allow_for(&mut self, sync: Duration) {
        self.syncs = SYNCS * sync.min(SYNC_MAX);
    }

    pub(crate) fn is_suspicious(&self) -> bool {
        self.suspected.is_some()
    }

    /// Whether no election is near: this replica leads, or its leader has just claimed the lead.
    pub(crate) fn is_steady(&self, now: Instant) -> bool {
        let is_heard = self.is_claimed && now.saturating_duration_since(self.alive) <= 2 * HEARTBEAT;
        self.suspected.is_none() && self.seen.is_some_and(|seen| seen.here || is_heard)
    }

    /// Whether the leader that was known at the last [`Self::tick`] still leads, as far as heartbeats tell. A
    /// tick may be left out then.
    pub(crate) fn has_leader(&mut self, now: Instant, group: u16, liveness: &Liveness) -> bool {
        let known = self.seen.filter(|seen| seen.leader.is_some() && self.suspected.is_none());
        known.is_some_and(|leadership| !self.suspects(now, group, leadership, liveness))
    }

    /// Called at every tick. Returns whether the replica should call an election now. `rank` is the replica's
    /// position in the election order, and is only computed when needed.
    pub(crate) fn tick(
        &mut self,
        now: Instant,
        group: u16,
        rank: impl FnOnce() -> u32,
        leadership: Leadership,
        liveness: &Liveness,
    ) -> bool {
        if self.seen != Some(leadership) {
            let first = self.seen.is_none();
            self.seen = Some(leadership);
            // After a start, the replica waits a full election timeout for the existing leader to claim the
            // lead.
            self.alive = if first { now + ELECTION_TIMEOUT - SETTLE } else { now };
            self.votes = if leadership.leader.is_some() { 0 } else { self.votes + 1 };
        }
        if !self.suspects(now, group, leadership, liveness) {
            self.suspected = None;
            self.attempt = None;
            self.retries = 0;
            return false;
        }
        let since = *self.suspected.get_or_insert(now);
        let rank = rank();
        // Without a known leader there is no lease to wait for.
        let may_be_leased = leadership.leader.is_some() && now < since + EAGER;
        let doublings = self.retries.saturating_sub(1).min(RETRY_DOUBLINGS_MAX);
        let retry = if may_be_leased { Duration::ZERO } else { RETRY * 2_u32.pow(doublings) + self.syncs };
        // The first replica in the order may have to wait until the lease ends. If the next one tried
        // meanwhile, they would only split the votes.
        let may_have_lease = leadership.leader.is_some_and(|leader| !liveness.is_linked(leader));
        let turn = if may_have_lease { EAGER } else { STAGGER };
        let first = since + (turn + self.syncs) * rank;
        let is_due = now >= self.attempt.map_or(first, |attempt| attempt + retry + STAGGER * rank);
        if is_due {
            self.attempt = Some(now);
            self.retries += u32::from(!may_be_leased);
        }
        is_due
    }

    fn suspects(&mut self, now: Instant, group: u16, leadership: Leadership, liveness: &Liveness) -> bool {
        self.is_claimed = false;
        if leadership.here {
            return false;
        }
        let Some(leader) = leadership.leader else {
            let doublings = self.votes.saturating_sub(1).min(SETTLE_DOUBLINGS_MAX);
            return now.saturating_duration_since(self.alive) > SETTLE * 2_u32.pow(doublings) + self.syncs;
        };
        let claim = liveness.heard_claim(leader, group, leadership.term);
        self.is_claimed = claim.is_some_and(|(_, is_claimed)| is_claimed);
        let transfer = if self.is_claimed { Duration::ZERO } else { self.syncs };
        match claim {
            Some((heard, true)) => self.alive = self.alive.max(heard),
            // The leader is alive, but has stopped claiming the lead in more than one heartbeat. It has asked
            // another replica to take over, which should lead by now.
            Some((heard, false)) if heard > self.alive + SETTLE + transfer => return true,
            _ => {}
        }
        !liveness.is_linked(leader) && now >= self.alive
            || now.saturating_duration_since(self.alive) > ELECTION_TIMEOUT + transfer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::liveness::{Claims, Condition};

    const LEADER: u128 = 7;
    const GROUP: u16 = 3;

    struct Rig {
        start: Instant,
        liveness: Liveness,
        timer: ElectionTimer,
        leadership: Leadership,
        rank: u32,
    }

    impl Rig {
        fn new(rank: u32) -> Rig {
            let start = Instant::now();
            let liveness = Liveness::default();
            liveness.set_linked(LEADER, true);
            let leadership = Leadership { term: 1, leader: Some(LEADER), here: false };
            Rig { start, liveness, timer: ElectionTimer::new(start), leadership, rank }
        }

        /// A replica that has just heard its leader's claim, at 5 s.
        fn following(rank: u32, sync_ms: u64) -> Rig {
            let mut rig = Rig::new(rank);
            rig.timer.allow_for(Duration::from_millis(sync_ms));
            assert!(!rig.due_at(0));
            rig.claim_at(5_000);
            assert!(!rig.due_at(5_000));
            rig
        }

        fn claim_at(&self, ms: u64) {
            let at = self.start + Duration::from_millis(ms);
            self.liveness.heard(LEADER, 1, Condition::default(), Claims::from([(GROUP, 1)]), at);
        }

        fn due_at(&mut self, ms: u64) -> bool {
            let now = self.start + Duration::from_millis(ms);
            self.timer.tick(now, GROUP, || self.rank, self.leadership, &self.liveness)
        }
    }

    #[test]
    fn a_leader_that_repeats_its_claim_is_left_alone() {
        let mut rig = Rig::new(0);
        for ms in (0..20_000).step_by(100) {
            rig.claim_at(ms);
            assert!(!rig.due_at(ms), "at {ms}");
        }
        assert!(!rig.timer.is_suspicious());
    }

    #[test]
    fn silence_is_suspicious_after_the_timeout_and_retried() {
        let mut rig = Rig::new(0);
        rig.claim_at(0);
        assert!(!rig.due_at(0));
        rig.claim_at(5_000);
        let due: Vec<u64> = (5_000..8_000).step_by(100).filter(|ms| rig.due_at(*ms)).collect();
        assert_eq!(due.first(), Some(&6_300));
        assert!(due.len() > 2, "{due:?}");
    }

    #[test]
    fn ticks_that_are_left_out_delay_no_election() {
        let mut rig = Rig::new(0);
        rig.claim_at(0);
        assert!(!rig.due_at(0));
        let has_leader = |rig: &mut Rig, ms| {
            rig.timer.has_leader(rig.start + Duration::from_millis(ms), GROUP, &rig.liveness)
        };
        rig.claim_at(5_000);
        assert!(has_leader(&mut rig, 5_100) && has_leader(&mut rig, 6_200));
        assert!(!has_leader(&mut rig, 6_300) && rig.due_at(6_300));
        assert!(!has_leader(&mut rig, 6_400), "it is suspected");
    }

    #[test]
    fn a_replica_is_steady_while_its_leader_repeats_its_claim() {
        let mut rig = Rig::new(0);
        let is_steady_at = |rig: &mut Rig, ms| {
            assert!(!rig.due_at(ms));
            rig.timer.is_steady(rig.start + Duration::from_millis(ms))
        };
        assert!(!is_steady_at(&mut rig, 0), "it has not heard of its leader");
        rig.claim_at(5_000);
        assert!(is_steady_at(&mut rig, 5_000) && is_steady_at(&mut rig, 5_500));
        assert!(!is_steady_at(&mut rig, 5_600), "its leader is late");
        rig.claim_at(6_000);
        assert!(is_steady_at(&mut rig, 6_000));
        let at = rig.start + Duration::from_millis(6_250);
        rig.liveness.heard(LEADER, 1, Condition::default(), Claims::new(), at);
        assert!(!is_steady_at(&mut rig, 6_250), "its leader claims the lead no more");
        rig.leadership = Leadership { term: 2, leader: None, here: false };
        assert!(!is_steady_at(&mut rig, 6_300), "it has no leader");
        rig.leadership.here = true;
        assert!(is_steady_at(&mut rig, 6_400), "it leads");
    }

    #[test]
    fn a_broken_link_is_suspicious_immediately_and_ranks_take_turns() {
        let first = |rank| {
            let mut rig = Rig::following(rank, 0);
            rig.liveness.set_linked(LEADER, false);
            (5_001..9_000).find(|ms| rig.due_at(*ms)).unwrap()
        };
        assert_eq!((first(0), first(1), first(2)), (5_001, 5_801, 6_601));
    }

    #[test]
    fn every_tick_is_an_attempt_until_the_lease_has_ended() {
        let mut rig = Rig::new(0);
        assert!(!rig.due_at(0));
        rig.claim_at(5_000);
        rig.liveness.set_linked(LEADER, false);
        let due: Vec<u64> = (5_000..7_000).step_by(100).filter(|ms| rig.due_at(*ms)).collect();
        let (eager, later) = due.split_at(8);
        assert!(eager.iter().copied().eq((5_000..5_800).step_by(100)), "{due:?}");
        assert_eq!(later, [6_100, 6_500], "the next one comes after twice the pause");
    }

    #[test]
    fn a_leader_that_claims_no_more_is_suspected_once_a_transfer_would_have_ended() {
        for (sync_ms, expected) in [(0, 5_500), (400, 7_000), (60_000, 9_500)] {
            let mut rig = Rig::following(0, sync_ms);
            let due = (5_250..).step_by(250).find(|ms| {
                let at = rig.start + Duration::from_millis(*ms);
                rig.liveness.heard(LEADER, 1, Condition::default(), Claims::new(), at);
                rig.due_at(*ms)
            });
            assert_eq!(due, Some(expected));
        }
    }

    #[test]
    fn a_slow_disk_delays_only_attempts_that_could_end_another_election() {
        let rig = |rank| Rig::following(rank, 200);
        let first = |mut rig: Rig| (5_000..).step_by(10).find(|ms| rig.due_at(*ms)).unwrap();
        assert_eq!((first(rig(0)), first(rig(1))), (6_210, 6_210 + 400 + 800), "the leader is silent");
        let leadership = Leadership { term: 2, leader: None, here: false };
        assert_eq!(first(Rig { leadership, ..rig(0) }), 5_310 + 800, "it has voted");
    }

    #[test]
    fn a_claim_of_another_term_or_an_older_process_does_not_count() {
        let mut rig = Rig::new(0);
        rig.liveness.heard(LEADER, 2, Condition::default(), Claims::from([(GROUP, 9)]), rig.start);
        rig.claim_at(4_000);
        let due = (0..4_100).step_by(100).find(|ms| rig.due_at(*ms));
        assert!(due.is_some());
    }

    #[test]
    fn a_new_leadership_gets_time_to_settle() {
        let mut rig = Rig::following(0, 0);
        rig.leadership = Leadership { term: 2, leader: None, here: false };
        assert_eq!((5_000..9_000).step_by(10).find(|ms| rig.due_at(*ms)), Some(5_310));
        rig.leadership = Leadership { term: 3, leader: None, here: true };
        assert!(!(6_000..9_000).step_by(10).any(|ms| rig.due_at(ms)));
    }

    #[test]
    fn votes_without_a_leader_get_more_time() {
        let mut rig = Rig::new(0);
        let mut waited = Vec::new();
        let mut now = 0;
        for term in 2..=6 {
            rig.leadership = Leadership { term, leader: None, here: false };
            let due = (now..).step_by(10).find(|ms| rig.due_at(*ms)).unwrap();
            waited.push(due - now);
            now = due;
        }
        // The first time is longer, because the process has just started and waits for the existing leader.
        assert_eq!(waited, [1_210, 610, 1_210, 2_410, 2_410]);
        rig.leadership = Leadership { term: 7, leader: Some(LEADER), here: false };
        rig.claim_at(now);
        assert!(!rig.due_at(now));
        rig.leadership = Leadership { term: 8, leader: None, here: false };
        assert_eq!((now..).step_by(10).find(|ms| rig.due_at(*ms)), Some(now + 310));
    }
}
