//! Compares this node's clock with those of the others, which tell the time in their heartbeats.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A clock that is this far from those of most nodes is wrong.
const OFF_BY: Duration = Duration::from_secs(5);
/// The clock of a node counts for this long after its last heartbeat. This node may have been out of reach
/// for a moment, and must not trust its own clock alone after that.
const KEPT: Duration = Duration::from_secs(60);

/// The clocks of the other nodes.
#[derive(Default)]
pub(super) struct Clocks(Mutex<HashMap<u128, Heard>>);

struct Heard {
    at: Instant,
    /// What the clock showed then, in ms since 1970.
    time_ms: u64,
}

impl Clocks {
    /// A heartbeat arrived that tells the time at its node.
    pub(super) fn heard(&self, node: u128, time_ms: u64, at: Instant) {
        self.0.lock().insert(node, Heard { at, time_ms });
    }

    /// Whether a clock that shows `time_ms` is far from those of most nodes. If only two nodes differ,
    /// either may be right, so both count as wrong.
    pub(super) fn contradict(&self, time_ms: u64, now: Instant) -> bool {
        let since = |heard: &Heard| now.saturating_duration_since(heard.at);
        let agrees = |heard: &&Heard| {
            let there = heard.time_ms.saturating_add(since(heard).as_millis() as u64);
            there.abs_diff(time_ms) < OFF_BY.as_millis() as u64
        };
        let mut clocks = self.0.lock();
        clocks.retain(|_, heard| since(heard) < KEPT);
        let agree = clocks.values().filter(agrees).count();
        // This node's own clock counts, too.
        (agree + 1) * 2 <= clocks.len() + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_wrong_if_most_others_say_so() {
        let clocks = Clocks::default();
        let start = Instant::now();
        let is_wrong = |time_ms, seconds| clocks.contradict(time_ms, start + Duration::from_secs(seconds));
        assert!(!is_wrong(0, 0), "it is alone");
        clocks.heard(2, 100_000, start);
        assert!(!is_wrong(104_999, 0) && !is_wrong(95_001, 0));
        assert!(is_wrong(105_000, 0) && is_wrong(95_000, 0), "one of the two is wrong");
        clocks.heard(3, 200_000, start);
        assert!(!is_wrong(100_000, 0) && !is_wrong(200_000, 0) && is_wrong(150_000, 0));
        clocks.heard(3, 100_000, start);
        assert!(!is_wrong(100_000, 0) && is_wrong(200_000, 0));

        // Clocks go on while nothing is heard, and count for a while.
        assert!(!is_wrong(130_000, 30) && is_wrong(100_000, 30));
        assert!(!is_wrong(100_000, 60));
    }
}
