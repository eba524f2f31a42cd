//! Finds the cluster's time from the clocks of all nodes, which they report in their heartbeats.
//!
//! The time is that of the majority. Without one, as when two nodes differ, it is that of a *confirmed*
//! clock: one that has not jumped since it last agreed with a majority. Among equals the latest clock wins,
//! because what is dated too late expires too late, and not too early.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::clock::agree;

/// The clock of a node counts for this long after its last heartbeat. This node may have been out of reach
/// for a moment, and must not trust its own clock alone after that.
const KEPT: Duration = Duration::from_secs(60);
/// A heartbeat's time counts only if its node has responded to a call of at most this age. Otherwise the
/// heartbeat may have waited in a buffer, as it does while this process is paused.
const FRESH: Duration = Duration::from_secs(3);

/// What a clock showed. Of two readings, the greater one wins a tie.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reading {
    pub(super) is_confirmed: bool,
    /// Milliseconds since 1970.
    pub(super) time_ms: u64,
}

impl Reading {
    fn after(self, passed: Duration) -> Reading {
        Reading { time_ms: self.time_ms.saturating_add(passed.as_millis() as u64), ..self }
    }
}

/// The result of comparing the clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Comparison {
    pub(super) own: Reading,
    /// `None` if there is no other clock.
    pub(super) cluster_ms: Option<u64>,
    /// Whether no majority agrees with this node's clock. If only two nodes differ, both count as wrong.
    pub(super) is_wrong: bool,
    /// Whether a majority has the cluster's time, also counting the nodes whose clocks are not known yet.
    pub(super) is_agreed: bool,
}

/// The clocks of the other nodes.
pub(super) struct Clocks {
    started: Instant,
    peers: HashMap<u128, Peer>,
    /// The last time that had a majority.
    agreed: Option<(Instant, Reading)>,
}

struct Peer {
    seen: Instant,
    /// When the last call was sent that it has responded to.
    responded: Option<Instant>,
    reading: Option<(Instant, Reading)>,
}

impl Clocks {
    pub(super) fn new(started: Instant) -> Self {
        Self { started, peers: HashMap::new(), agreed: None }
    }

    /// A node has come into reach.
    pub(super) fn linked(&mut self, node: u128, now: Instant) {
        self.seen(node, now);
    }

    /// A node has responded to a call that was `sent` then.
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

    /// `own_ms` is the time of this node's clock.
    pub(super) fn compare(&mut self, own_ms: u64, now: Instant) -> Comparison {
        self.peers.retain(|_, peer| now.saturating_duration_since(peer.seen) < KEPT);
        let current = |(at, reading): (Instant, Reading)| reading.after(now.saturating_duration_since(at));
        let is_confirmed = self.agreed.is_some_and(|agreed| agree(current(agreed).time_ms, own_ms));
        let own = Reading { is_confirmed, time_ms: own_ms };
        let others = self.peers.values().filter_map(|peer| peer.reading.map(current));
        // This node's own is first, so that it is chosen if it has a majority.
        let all: Vec<Reading> = [own].into_iter().chain(others).collect();
        let support = |one: &Reading| all.iter().filter(|other| agree(one.time_ms, other.time_ms)).count();
        let majority = all.iter().find(|reading| support(reading) * 2 > all.len()).copied();
        let is_alone = all.len() == 1;
        // A node that has run alone must not take the time of the first one that joins it.
        let has_run = now.saturating_duration_since(self.started) >= KEPT;
        let was_single = has_run && self.agreed.is_none() && self.peers.is_empty();
        if let Some(majority) = majority.filter(|_| !is_alone || was_single) {
            self.agreed = Some((now, majority));
        }
        let chosen = majority.or_else(|| all.iter().max().copied());
        Comparison {
            own,
            cluster_ms: chosen.filter(|_| !is_alone).map(|chosen| chosen.time_ms),
            is_wrong: majority != Some(own),
            is_agreed: majority.is_some_and(|majority| support(&majority) * 2 > self.peers.len() + 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: u64 = 10_000_000;
    const HOUR: u64 = 3_600_000;

    fn tell(clocks: &mut Clocks, node: u128, time_ms: u64, is_confirmed: bool, now: Instant) {
        clocks.responded(node, now);
        clocks.heard(node, Reading { is_confirmed, time_ms }, now);
    }

    /// The cluster's time, whether the own clock is wrong, and whether the time is agreed.
    fn verdict(clocks: &mut Clocks, own_ms: u64, now: Instant) -> (Option<u64>, bool, bool) {
        let Comparison { cluster_ms, is_wrong, is_agreed, .. } = clocks.compare(own_ms, now);
        (cluster_ms, is_wrong, is_agreed)
    }

    #[test]
    fn a_wrong_clock_follows_the_majority() {
        let start = Instant::now();
        let clocks = &mut Clocks::new(start);
        assert_eq!(verdict(clocks, 5, start), (None, false, true), "it is alone");
        tell(clocks, 2, RIGHT, false, start);
        tell(clocks, 3, RIGHT, false, start);
        assert_eq!(verdict(clocks, RIGHT + 4_999, start), (Some(RIGHT + 4_999), false, true));
        for wrong in [RIGHT - HOUR, RIGHT - 5_000, RIGHT + 5_000] {
            assert_eq!(verdict(clocks, wrong, start), (Some(RIGHT), true, true));
        }
        // Clocks go on while nothing is heard, and count for a while.
        assert_eq!(verdict(clocks, 5, start + KEPT / 2), (Some(RIGHT + 30_000), true, true));
        assert_eq!(verdict(clocks, 5, start + KEPT), (None, false, true));
    }

    #[test]
    fn of_two_clocks_the_one_that_has_not_jumped_wins() {
        let start = Instant::now();
        let clocks = &mut Clocks::new(start);
        tell(clocks, 2, RIGHT, true, start);
        assert_eq!(verdict(clocks, RIGHT, start), (Some(RIGHT), false, true));
        assert_eq!(verdict(clocks, RIGHT + HOUR, start), (Some(RIGHT), true, false));
        tell(clocks, 2, RIGHT + HOUR, false, start);
        assert_eq!(verdict(clocks, RIGHT, start), (Some(RIGHT), true, false));

        let restarted = &mut Clocks::new(start);
        verdict(restarted, RIGHT - HOUR, start);
        tell(restarted, 2, RIGHT, false, start);
        assert_eq!(verdict(restarted, RIGHT - HOUR, start), (Some(RIGHT), true, false), "the later one");

        let single = &mut Clocks::new(start);
        verdict(single, RIGHT, start + KEPT);
        tell(single, 2, RIGHT + HOUR, false, start + KEPT);
        assert_eq!(verdict(single, RIGHT, start + KEPT), (Some(RIGHT), true, false));
    }

    #[test]
    fn heartbeats_that_waited_during_a_pause_do_not_count() {
        let start = Instant::now();
        let clocks = &mut Clocks::new(start);
        let resumed = start + Duration::from_secs(30);
        for node in [2, 3] {
            tell(clocks, node, RIGHT, true, start);
            clocks.heard(node, Reading { is_confirmed: true, time_ms: RIGHT + 250 }, resumed);
        }
        assert_eq!(verdict(clocks, RIGHT + 30_000, resumed), (Some(RIGHT + 30_000), false, true));
    }

    #[test]
    fn no_time_is_agreed_until_the_clock_of_a_linked_node_is_known() {
        let start = Instant::now();
        let clocks = &mut Clocks::new(start);
        clocks.linked(2, start);
        assert_eq!(verdict(clocks, RIGHT + HOUR, start), (None, false, false));
    }
}
