//! Finds the cluster's time from the clocks of all nodes, which they report in their heartbeats.
//!
//! Only a majority of the members *confirms* a time. [`Time`] lists which time a node uses with and without a
//! majority.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use crate::clock::agree;

/// The clock of a node counts for this long after its last heartbeat. This node may have been out of reach
/// for a moment, and must not trust its own clock alone after that.
const KEPT: Duration = Duration::from_secs(60);
/// A heartbeat's time counts only if its node has responded to a call of at most this age. Otherwise the
/// heartbeat may have waited in a buffer, as it does while this process is paused.
const FRESH: Duration = Duration::from_secs(3);
/// A node that has just started or joined needs some heartbeats to hear from a majority.
const GRACE: Duration = Duration::from_secs(5);

/// One reading of a node's clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    /// Whether the reading agrees with the confirmed time on its node.
    pub(super) is_confirmed: bool,
    /// Milliseconds since 1970.
    pub(super) time_ms: u64,
}

impl Reading {
    fn after(self, passed: Duration) -> Reading {
        Reading { time_ms: self.time_ms.saturating_add(passed.as_millis() as u64), ..self }
    }
}

/// What a node knows of the time. Data expires only in the states `Alone` and `Agreed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Time {
    /// This node is the only member, so its clock counts, even if the clock jumps.
    Alone,
    /// A majority of the members has this time now.
    Agreed(u64),
    /// The last confirmed time, carried forward. A node that has restarted takes this time from another node.
    Carried(u64),
    /// No time is confirmed. The node dates writes by its own clock. An expiry counts from the latest clock,
    /// because expiring too late destroys nothing.
    Unconfirmed { latest_ms: u64 },
    /// No other clock is known yet.
    Unknown,
}

/// The result of comparing the clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Comparison {
    pub(super) own: Reading,
    pub(super) time: Time,
    /// Whether this node's clock agrees with at most half of the known ones, itself included.
    pub(super) is_wrong: bool,
    /// Whether the time has been carried for longer than it takes to hear the clocks of the members.
    pub(super) has_lost_majority: bool,
}

/// The clocks of the other nodes.
#[derive(Default)]
pub(super) struct Clocks {
    /// `None` until the cluster state is known.
    other_members: Option<BTreeSet<u128>>,
    peers: HashMap<u128, Peer>,
    confirmed: Option<(Instant, Reading)>,
    /// Since when the time has been [`Time::Carried`] while the members were known.
    carried_since: Option<Instant>,
}

struct Peer {
    seen: Instant,
    /// When the latest call that the node has responded to was sent.
    responded: Option<Instant>,
    reading: Option<(Instant, Reading)>,
}

impl Clocks {
    pub(super) fn set_other_members(&mut self, members: BTreeSet<u128>) {
        self.other_members = Some(members);
    }

    /// Records that a node has responded to a call that was sent at `sent`.
    pub(super) fn responded(&mut self, node: u128, sent: Instant) {
        self.seen(node, sent).responded = Some(sent);
    }

    /// A node's heartbeat has arrived.
    pub(super) fn heard(&mut self, node: u128, reading: Reading, now: Instant) {
        let peer = self.seen(node, now);
        if peer.responded.is_some_and(|sent| now.saturating_duration_since(sent) < FRESH) {
            peer.reading = Some((now, reading));
        }
    }

    fn seen(&mut self, node: u128, at: Instant) -> &mut Peer {
        let peer = self.peers.entry(node).or_insert(Peer { seen: at, responded: None, reading: None });
        peer.seen = peer.seen.max(at);
        peer
    }

    /// Compares the known clocks to find the cluster's time. `own_ms` is the time of this node's clock.
    pub(super) fn compare(&mut self, own_ms: u64, now: Instant) -> Comparison {
        self.peers.retain(|_, peer| now.saturating_duration_since(peer.seen) < KEPT);
        let current = |(at, reading): (Instant, Reading)| reading.after(now.saturating_duration_since(at));
        let is_member =
            |node: &u128| self.other_members.as_ref().is_none_or(|members| members.contains(node));
        let others = self.peers.iter().filter(|(node, _)| is_member(node));
        let others = others.filter_map(|(_, peer)| peer.reading.map(current));
        // This node's own reading is first, so that it is chosen if it has a majority.
        let all: Vec<Reading> =
            [Reading { is_confirmed: false, time_ms: own_ms }].into_iter().chain(others).collect();
        let support = |one: &Reading| all.iter().filter(|other| agree(one.time_ms, other.time_ms)).count();
        let members = self.other_members.as_ref().map(|others| others.len() + 1);
        let majority = members.and_then(|members| all.iter().find(|reading| support(reading) * 2 > members));
        let confirmed = majority.copied().or(self.confirmed.map(current));
        let confirmed = confirmed.or_else(|| all.iter().find(|reading| reading.is_confirmed).copied());
        // Keep the stored time while it is carried. Storing it again would lose a fraction of a millisecond
        // at each comparison.
        if majority.is_some() || self.confirmed.is_none() {
            self.confirmed = confirmed.map(|confirmed| (now, confirmed));
        }
        let time = match (confirmed, all[1..].iter().map(|reading| reading.time_ms).max()) {
            _ if members == Some(1) => Time::Alone,
            (Some(confirmed), _) if majority.is_some() => Time::Agreed(confirmed.time_ms),
            (Some(confirmed), _) => Time::Carried(confirmed.time_ms),
            (None, Some(latest_ms)) => Time::Unconfirmed { latest_ms: latest_ms.max(own_ms) },
            (None, None) => Time::Unknown,
        };
        let is_confirmed = confirmed.is_some_and(|confirmed| agree(confirmed.time_ms, own_ms));
        let own = Reading { is_confirmed, time_ms: own_ms };
        let is_carried = members.is_some() && matches!(time, Time::Carried(_));
        self.carried_since = is_carried.then(|| self.carried_since.unwrap_or(now));
        let has_lost_majority = self.carried_since.is_some_and(|since| since + GRACE <= now);
        Comparison { own, time, is_wrong: support(&own) * 2 <= all.len(), has_lost_majority }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: u64 = 10_000_000;
    const HOUR: u64 = 3_600_000;

    fn among(others: &[u128]) -> Clocks {
        Clocks { other_members: Some(others.iter().copied().collect()), ..Clocks::default() }
    }

    fn tell(clocks: &mut Clocks, node: u128, time_ms: u64, is_confirmed: bool, now: Instant) {
        clocks.responded(node, now);
        clocks.heard(node, Reading { is_confirmed, time_ms }, now);
    }

    /// The time, and whether the own clock is wrong.
    fn verdict(clocks: &mut Clocks, own_ms: u64, now: Instant) -> (Time, bool) {
        let Comparison { time, is_wrong, .. } = clocks.compare(own_ms, now);
        (time, is_wrong)
    }

    #[test]
    fn a_wrong_clock_follows_the_majority() {
        let start = Instant::now();
        let clocks = &mut among(&[2, 3]);
        assert_eq!(verdict(clocks, 5, start), (Time::Unknown, false));
        tell(clocks, 2, RIGHT, false, start);
        tell(clocks, 3, RIGHT, false, start);
        assert_eq!(verdict(clocks, RIGHT + 4_999, start), (Time::Agreed(RIGHT + 4_999), false));
        for wrong in [RIGHT - HOUR, RIGHT - 5_000, RIGHT + 5_000] {
            assert_eq!(verdict(clocks, wrong, start), (Time::Agreed(RIGHT), true));
        }
        // Clocks go on while nothing is heard, and count for a while.
        assert_eq!(verdict(clocks, 5, start + KEPT / 2), (Time::Agreed(RIGHT + 30_000), true));
        assert_eq!(verdict(clocks, 5, start + KEPT), (Time::Carried(RIGHT + 60_000), false));
    }

    /// Each node runs for two minutes before the next one starts.
    #[test]
    fn no_order_of_starts_confirms_a_wrong_clock() {
        const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        for (order, wrong) in ORDERS.iter().flat_map(|order| [(order, RIGHT - HOUR), (order, RIGHT + HOUR)]) {
            let start = Instant::now();
            let mut nodes = [among(&[1, 2]), among(&[0, 2]), among(&[0, 1])];
            for second in 0..360 {
                let running = &order[..=second / 120];
                let passed_ms = second as u64 * 1_000;
                let now = start + Duration::from_millis(passed_ms);
                let right_ms = RIGHT + passed_ms;
                for &node in running {
                    let own_ms = if node == 0 { wrong + passed_ms } else { right_ms };
                    let Comparison { own, time, .. } = nodes[node].compare(own_ms, now);
                    let has_heard = second % 120 > 0;
                    let right_ones = running.iter().filter(|node| **node != 0).count();
                    let expected = match (running.len(), right_ones) {
                        (1, _) => Time::Unknown,
                        (_, 1) => Time::Unconfirmed { latest_ms: right_ms.max(wrong + passed_ms) },
                        _ => Time::Agreed(right_ms),
                    };
                    assert!(!has_heard || time == expected, "{order:?}, node {node}, {second} s: {time:?}");
                    assert!(node != 0 || !own.is_confirmed);
                    for &other in running.iter().filter(|other| **other != node) {
                        tell(&mut nodes[other], node as u128, own.time_ms, own.is_confirmed, now);
                    }
                }
            }
        }
    }

    #[test]
    fn without_a_majority_the_last_confirmed_time_goes_on() {
        let start = Instant::now();
        let clocks = &mut among(&[2]);
        tell(clocks, 2, RIGHT, true, start);
        assert_eq!(verdict(clocks, RIGHT, start), (Time::Agreed(RIGHT), false));
        assert_eq!(verdict(clocks, RIGHT + HOUR, start), (Time::Carried(RIGHT), true));

        let restarted = &mut among(&[2]);
        tell(restarted, 2, RIGHT + HOUR, false, start);
        assert_eq!(verdict(restarted, RIGHT, start), (Time::Unconfirmed { latest_ms: RIGHT + HOUR }, true));
        tell(restarted, 2, RIGHT - HOUR, true, start);
        assert_eq!(verdict(restarted, RIGHT, start), (Time::Carried(RIGHT - HOUR), true));
    }

    #[test]
    fn a_node_that_joins_has_lost_no_majority() {
        let start = Instant::now();
        let clocks = &mut Clocks::default();
        let has_lost = |clocks: &mut Clocks, seconds| {
            clocks.compare(RIGHT + seconds * 1_000, start + Duration::from_secs(seconds)).has_lost_majority
        };
        tell(clocks, 2, RIGHT, true, start);
        assert!(!has_lost(clocks, 0) && !has_lost(clocks, 20), "the members are not known yet");
        clocks.set_other_members([2, 3, 4].into());
        assert!(!has_lost(clocks, 20) && !has_lost(clocks, 24));
        assert!(has_lost(clocks, 25), "two of four stay silent");
        tell(clocks, 3, RIGHT + 26_000, true, start + Duration::from_secs(26));
        assert!(!has_lost(clocks, 26));
    }

    #[test]
    fn only_members_count() {
        let start = Instant::now();
        let clocks = &mut among(&[]);
        tell(clocks, 2, RIGHT + HOUR, false, start);
        tell(clocks, 3, RIGHT + HOUR, false, start);
        assert_eq!(verdict(clocks, RIGHT, start), (Time::Alone, false));
        clocks.set_other_members([2].into());
        assert_eq!(verdict(clocks, RIGHT, start), (Time::Carried(RIGHT), true));
    }

    #[test]
    fn heartbeats_that_waited_during_a_pause_do_not_count() {
        let start = Instant::now();
        let clocks = &mut among(&[2, 3]);
        let resumed = start + Duration::from_secs(30);
        for node in [2, 3] {
            tell(clocks, node, RIGHT, true, start);
            clocks.heard(node, Reading { is_confirmed: true, time_ms: RIGHT + 250 }, resumed);
        }
        assert_eq!(verdict(clocks, RIGHT + 30_000, resumed), (Time::Agreed(RIGHT + 30_000), false));
    }
}
