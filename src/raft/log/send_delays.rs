//! Decides how long a leader waits before it sends a follower new entries and commits. A commit needs only a
//! majority, so sending everything to every follower immediately makes no commit safer, but costs a quarter
//! of an append's CPU.
//!
//! - Followers that commits depend on get each entry immediately. They hear of its commit with the next
//!   entry, or after [`DELAY_MAX`].
//! - One follower may be *spare*: commits do not need it while the others keep up. It gets entries in
//!   batches, either when [`GATHERED_MAX`] of them are waiting or in its group's time slot, once per
//!   [`PERIOD`]. `Group::is_spare` identifies the spare follower.
//! - Nothing is delayed for a follower whose node has clients that follow a conversation of the group.
//! - All delays end early when some follower may be needed or read: when another follower cannot be reached,
//!   when commits stall, when the members change, when a reader on another node needs the newest state, and
//!   when the lead is handed over.
//!
//! `docs/decisions/013-leaders-delay-what-they-send.md` has the savings and the costs.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::raft::types::{LogId, ReplicaId, Vote};

/// Longest delay before a follower is sent new entries or commits. The spare follower waits up to [`PERIOD`].
const DELAY_MAX: Duration = Duration::from_millis(250);
/// The spare follower gets one batch per `PERIOD`. Groups are offset, so that they do not all send at the
/// same time and keep appends waiting.
const PERIOD: Duration = Duration::from_secs(1);
/// How many different offsets there are. If there are more groups, some share an offset.
const SLOTS: u16 = 256;
/// The spare follower gets its batch early when this many entries are waiting for it.
const GATHERED_MAX: u64 = 32;
/// After a commit had to wait for a delayed follower, no follower is treated as spare for this long.
const SPARE_PAUSE: Duration = Duration::from_secs(1);
/// Another follower keeps up with the spare follower if its latency is at most `KEEPS_UP_FACTOR` times the
/// spare follower's, plus `KEEPS_UP_MARGIN`.
const KEEPS_UP_FACTOR: u32 = 4;
const KEEPS_UP_MARGIN: Duration = Duration::from_millis(5);

/// Whether commits can do without a follower.
type IsSpare = Box<dyn Fn(ReplicaId) -> bool + Send + Sync>;

/// Decides how long the leader of a group waits before it sends something to a follower. See the module.
#[derive(Default)]
pub(crate) struct SendDelays {
    schedule: OnceLock<Schedule>,
    state: Mutex<State>,
    /// The highest index that any follower was told is committed.
    told: AtomicU64,
}

/// The arguments of [`SendDelays::begin`], and the time of that call.
struct Schedule {
    start: Instant,
    group: u16,
    is_spare: IsSpare,
}

#[derive(Default)]
struct State {
    /// Index of the last entry in the leader's log.
    last: u64,
    /// Index of the last committed entry.
    committed: u64,
    /// How long each follower takes to respond to a request: a moving average.
    latencies: Vec<(ReplicaId, Duration)>,
    delays: Vec<Delay>,
    /// Until this time no follower is treated as spare, because a commit recently had to wait for a delayed
    /// follower.
    none_spare_until: Option<Instant>,
    /// The leadership that is being handed over. No more sends are delayed during this leadership.
    handed_over: Option<Vote>,
}

/// A follower that waits for its next request.
struct Delay {
    replica: ReplicaId,
    /// The delay ends when the log reaches this index.
    upto: u64,
    wake: oneshot::Sender<()>,
}

impl SendDelays {
    /// Enables delays. Nothing is delayed before this call. Call it once.
    pub(in crate::raft) fn begin(&self, group: u16, is_spare: IsSpare) {
        let _ = self.schedule.set(Schedule { start: Instant::now(), group, is_spare });
    }

    /// The log has grown up to index `last`.
    pub(in crate::raft) fn appended(&self, last: u64) {
        let mut state = self.state.lock();
        state.last = last;
        state.end_delays(|delay| delay.upto <= last);
    }

    /// The log has a new membership, so commits may depend on other followers than before.
    pub(in crate::raft) fn members_changed(&self) {
        let mut state = self.state.lock();
        state.latencies.clear();
        state.pause_spare(Instant::now());
    }

    /// The log is committed up to this index.
    pub(in crate::raft) fn committed(&self, committed: u64) {
        self.state.lock().committed = committed;
    }

    /// A follower will be told that the log is committed up to this entry. Call it before the message is
    /// sent.
    pub(in crate::raft) fn will_tell(&self, committed: Option<LogId>) {
        self.told.fetch_max(committed.map_or(0, |id| id.index), Ordering::AcqRel);
    }

    /// The highest index that any follower was told is committed. That follower may have applied it before
    /// the leader has.
    pub(in crate::raft) fn highest_told(&self) -> u64 {
        self.told.load(Ordering::Acquire)
    }

    /// A follower took this long to respond to a request.
    pub(in crate::raft) fn responded(&self, replica: ReplicaId, took: Duration) {
        let mut state = self.state.lock();
        match state.latencies.iter_mut().find(|(known, _)| *known == replica) {
            Some((_, usual)) => *usual = (*usual * 7 + took) / 8,
            None => state.latencies.push((replica, took)),
        }
    }

    /// Ends all delays: every follower is sent now what it lacks.
    pub(in crate::raft) fn end_all(&self) {
        self.state.lock().end_delays(|_| true);
    }

    /// Ends all delays, and allows no new ones in this leadership: one of the followers will take over the
    /// lead.
    pub(in crate::raft) fn hand_over(&self, leader: Vote) {
        let mut state = self.state.lock();
        state.handed_over = Some(leader);
        state.end_delays(|_| true);
    }

    /// Waits until a follower that was sent all entries up to index `sent` should get its next request.
    pub(in crate::raft) async fn wait(&self, leader: Vote, replica: ReplicaId, sent: u64) {
        let Some(schedule) = self.schedule.get() else { return };
        let slot = (schedule.is_spare)(replica).then(|| schedule.until_slot(Instant::now()));
        let Some((mut woken, mut left)) = self.begin_delay(leader, replica, sent, slot) else { return };
        let mut last = sent;
        while !left.is_zero() {
            let step = left.min(DELAY_MAX);
            if timeout(step, &mut woken).await.is_ok() {
                return;
            }
            left -= step;
            if step == DELAY_MAX {
                match self.state.lock().check_commits(last, Instant::now()) {
                    Some(newest) => last = newest,
                    None => return,
                }
            }
        }
    }

    /// Delays the next request to a follower. Returns what ends the delay early and how long it lasts at
    /// most, or `None` if the request should go immediately. For a follower that commits do not need, `slot`
    /// is the time until the group next sends it a batch.
    fn begin_delay(
        &self,
        leader: Vote,
        replica: ReplicaId,
        sent: u64,
        slot: Option<Duration>,
    ) -> Option<(oneshot::Receiver<()>, Duration)> {
        let mut state = self.state.lock();
        if state.last > sent || state.handed_over == Some(leader) {
            return None;
        }
        let slot = slot.filter(|_| !state.is_needed(replica, Instant::now()));
        let (entries, longest) = slot.map_or((1, DELAY_MAX), |slot| (GATHERED_MAX, slot));
        let (wake, woken) = oneshot::channel();
        state.delays.retain(|delay| delay.replica != replica);
        state.delays.push(Delay { replica, upto: sent + entries, wake });
        Some((woken, longest))
    }
}

impl Schedule {
    /// How long until the group's next slot.
    fn until_slot(&self, now: Instant) -> Duration {
        let offset = PERIOD * u32::from(self.group % SLOTS) / u32::from(SLOTS);
        let since = now.duration_since(self.start) + PERIOD - offset;
        PERIOD - Duration::from_nanos((since.as_nanos() % PERIOD.as_nanos()) as u64)
    }
}

impl State {
    /// Checks for stalled commits after each [`DELAY_MAX`] of a delay. `last` was the log's last index when
    /// that interval began. Returns the current last index. If entry `last` is still not committed, ends all
    /// delays and returns `None`.
    fn check_commits(&mut self, last: u64, now: Instant) -> Option<u64> {
        if self.committed < last {
            self.pause_spare(now);
            return None;
        }
        Some(self.last)
    }

    /// Commits may need every follower: ends all delays, and treats no follower as spare for a while.
    fn pause_spare(&mut self, now: Instant) {
        self.none_spare_until = Some(now + SPARE_PAUSE);
        self.end_delays(|_| true);
    }

    /// Whether commits would take much longer without this follower, because too few of the others keep up
    /// with it.
    fn is_needed(&self, replica: ReplicaId, now: Instant) -> bool {
        if self.none_spare_until.is_some_and(|until| now < until) {
            return true;
        }
        let known = self.latencies.iter().find(|(known, _)| *known == replica);
        let own = known.map_or(Duration::ZERO, |(_, own)| *own);
        let others = self.latencies.iter().filter(|(known, _)| *known != replica);
        let limit = own * KEEPS_UP_FACTOR + KEEPS_UP_MARGIN;
        let keeping_up = others.clone().filter(|(_, latency)| *latency <= limit);
        // A majority of all voters consists of the leader and more than half of the other followers.
        keeping_up.count() * 2 <= others.count()
    }

    fn end_delays(&mut self, is_over: impl Fn(&Delay) -> bool) {
        for delay in self.delays.extract_if(.., |delay| is_over(delay)) {
            // Sending fails if the delay has already timed out.
            let _ = delay.wake.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::LeaderId;

    const LEADER: Vote = Vote { leader_id: LeaderId { term: 2, node_id: 1 }, committed: true };
    const FIRST: ReplicaId = 2;
    const SPARE: ReplicaId = 3;

    /// The delays in a group of three. Both followers have responded equally fast.
    fn two_followers() -> SendDelays {
        let delays = SendDelays::default();
        delays.responded(FIRST, Duration::ZERO);
        delays.responded(SPARE, Duration::ZERO);
        delays
    }

    fn is_over(woken: &mut oneshot::Receiver<()>) -> bool {
        woken.try_recv().is_ok()
    }

    #[test]
    fn a_delay_ends_with_its_entry() {
        let delays = two_followers();
        delays.appended(5);
        assert!(delays.begin_delay(LEADER, FIRST, 4, None).is_none());
        assert!(delays.begin_delay(LEADER, SPARE, 4, Some(PERIOD)).is_none());
        let (mut first, _) = delays.begin_delay(LEADER, FIRST, 5, None).unwrap();
        let (mut spare, _) = delays.begin_delay(LEADER, SPARE, 5, Some(PERIOD)).unwrap();
        delays.appended(6);
        assert!(is_over(&mut first) && !is_over(&mut spare));
        delays.appended(5 + GATHERED_MAX);
        assert!(is_over(&mut spare));
    }

    #[test]
    fn a_follower_is_not_spare_alongside_a_slow_one() {
        let delays = two_followers();
        let ends_with_one = |last| {
            let (mut spare, _) = delays.begin_delay(LEADER, SPARE, last, Some(PERIOD)).unwrap();
            delays.appended(last + 1);
            is_over(&mut spare)
        };
        delays.responded(FIRST, Duration::from_millis(20));
        delays.responded(SPARE, Duration::from_millis(10));
        assert!(!ends_with_one(0));
        for _ in 0..20 {
            delays.responded(FIRST, Duration::from_millis(100));
        }
        assert!(ends_with_one(1));
    }

    #[test]
    fn with_five_voters_two_others_must_keep_up() {
        let delays = two_followers();
        let is_needed = || delays.state.lock().is_needed(SPARE, Instant::now());
        for slow in [4, 5] {
            delays.responded(slow, Duration::from_millis(100));
        }
        assert!(is_needed(), "one other and the leader are no majority");
        for _ in 0..50 {
            delays.responded(4, Duration::ZERO);
        }
        assert!(!is_needed());
    }

    #[test]
    fn new_members_end_all_delays_and_none_is_spare_until_others_have_responded() {
        let delays = two_followers();
        let (mut spare, _) = delays.begin_delay(LEADER, SPARE, 1, Some(PERIOD)).unwrap();
        delays.members_changed();
        assert!(is_over(&mut spare));
        let later = Instant::now() + SPARE_PAUSE;
        assert!(delays.state.lock().is_needed(SPARE, later));
        delays.responded(FIRST, Duration::ZERO);
        assert!(!delays.state.lock().is_needed(SPARE, later));
    }

    #[test]
    fn no_follower_is_spare_for_a_while_after_a_commit_had_to_wait() {
        let delays = two_followers();
        let begin_delay = || delays.begin_delay(LEADER, SPARE, 4, Some(PERIOD)).unwrap();
        let now = Instant::now();
        let check_commits = |last| delays.state.lock().check_commits(last, now);
        delays.appended(2);
        delays.committed(1);
        assert_eq!(check_commits(1), Some(2), "the last one is new");
        delays.committed(2);
        delays.appended(4);
        assert_eq!(check_commits(2), Some(4));
        let (mut spare, longest) = begin_delay();
        assert_eq!(longest, PERIOD);
        assert_eq!(check_commits(4), None);
        assert!(is_over(&mut spare), "the spare follower is needed");
        assert_eq!(begin_delay().1, DELAY_MAX);
        assert!(!delays.state.lock().is_needed(SPARE, now + SPARE_PAUSE));
    }

    #[test]
    fn groups_have_their_slots_one_after_the_other() {
        let start = Instant::now();
        let next = |group, ms| {
            let schedule = Schedule { start, group, is_spare: Box::new(|_| true) };
            schedule.until_slot(start + Duration::from_millis(ms)).as_millis()
        };
        assert_eq!([0, 64, 128, 192].map(|group| next(group, 0)), [1000, 250, 500, 750]);
        assert_eq!([0, 249, 250, 251, 5_000].map(|ms| next(64, ms)), [250, 1, 1000, 999, 250]);
    }

    #[test]
    fn delays_end_on_demand_and_a_leader_that_hands_over_begins_none() {
        let delays = two_followers();
        let (mut first, _) = delays.begin_delay(LEADER, FIRST, 1, None).unwrap();
        delays.end_all();
        assert!(is_over(&mut first));
        let (mut first, _) = delays.begin_delay(LEADER, FIRST, 1, None).unwrap();
        delays.hand_over(LEADER);
        assert!(is_over(&mut first));
        assert!(delays.begin_delay(LEADER, FIRST, 1, None).is_none());
        let next = Vote { leader_id: LeaderId { term: 3, node_id: 1 }, committed: true };
        assert!(delays.begin_delay(next, FIRST, 1, None).is_some());
    }
}
