//! Holds expiries back after a long stop.
//!
//! A node may start from an old copy of its volume, whose conversations were in use after the copy was made.
//! And nobody can use a conversation while its node is down. So after a stop of over an hour, the expiries
//! that are overdue at the start wait for a week, in which a write renews them.
//!
//! A file has the times of these starts, so a restart does not extend the week. For example, a conversation
//! that is due on day 7 is held by a start on day 9. It ends on day 16, despite a restart on day 12.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::clock::now_ms;
use crate::files;

const FILE: &str = "stops.json";
const LONG_STOP_MS: u64 = 3_600_000;
const HOLD_MS: u64 = 7 * 86_400_000;

/// The long stops that this node knows: its own, and those of [other nodes](super::hold). By default there
/// are none, and nothing is held.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct LongStops {
    /// When the node last ran.
    running_at_ms: u64,
    /// The starts after long stops: those of the last week, and the one before them.
    pub(super) starts_ms: BTreeSet<u64>,
}

impl LongStops {
    /// Reads the file in a data directory, and counts this start. A node with data but without a readable
    /// file may have been stopped for any time.
    pub(super) fn at_start(data_dir: &Path, has_data: bool) -> LongStops {
        if !has_data {
            return LongStops::default();
        }
        let saved = fs::read(data_dir.join(FILE)).ok().and_then(|json| serde_json::from_slice(&json).ok());
        LongStops::started(saved.unwrap_or_default(), now_ms())
    }

    fn started(mut self, now_ms: u64) -> LongStops {
        if now_ms.saturating_sub(self.running_at_ms) > LONG_STOP_MS {
            self.starts_ms.insert(now_ms);
        }
        self.forget_released(now_ms);
        self
    }

    /// Adds the starts of other nodes. Returns whether that has changed anything.
    pub(super) fn add(&mut self, starts_ms: BTreeSet<u64>, now_ms: u64) -> bool {
        let before = self.starts_ms.clone();
        self.starts_ms.extend(starts_ms);
        self.forget_released(now_ms);
        self.starts_ms != before
    }

    fn forget_released(&mut self, now_ms: u64) {
        let released_ms = self.held(now_ms).start;
        self.starts_ms.retain(|start_ms| *start_ms >= released_ms);
    }

    /// The due times that are held at `now_ms`.
    pub(super) fn held(&self, now_ms: u64) -> Range<u64> {
        let last_start = |upto_ms: u64| self.starts_ms.range(..=upto_ms).next_back().copied().unwrap_or(0);
        last_start(now_ms.saturating_sub(HOLD_MS))..last_start(now_ms)
    }

    /// When the next hold ends. `u64::MAX` if there is none.
    pub(super) fn next_release_ms(&self, now_ms: u64) -> u64 {
        let mut releases = self.starts_ms.iter().map(|start_ms| start_ms.saturating_add(HOLD_MS));
        releases.find(|release_ms| *release_ms > now_ms).unwrap_or(u64::MAX)
    }

    /// Saves the starts, and that the node runs now.
    pub(super) async fn save(mut self, data_dir: &Path) {
        self.running_at_ms = now_ms();
        let (path, json) = (data_dir.join(FILE), serde_json::to_vec(&self));
        let saved = tokio::task::spawn_blocking(move || files::replace(&path, &json?)).await;
        // The node can go on: an outdated file only makes its next start hold more.
        if let Err(error) = saved.unwrap_or_else(|error| Err(io::Error::other(error))) {
            warn!(event = "stops_not_saved", %error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    fn restarted(stops: LongStops, stopped_ms: u64, started_ms: u64) -> LongStops {
        LongStops { running_at_ms: stopped_ms, ..stops }.started(started_ms)
    }

    #[test]
    fn each_long_stop_holds_its_own_expiries_for_a_week() {
        let stops = restarted(LongStops::default(), DAY, DAY + LONG_STOP_MS);
        assert!(stops.held(2 * DAY).is_empty(), "a short stop");
        let stops = restarted(restarted(stops, 2 * DAY, 9 * DAY), 10 * DAY, 12 * DAY);
        assert_eq!((stops.held(16 * DAY - 1), stops.next_release_ms(12 * DAY)), (0..12 * DAY, 16 * DAY));
        assert_eq!((stops.held(16 * DAY), stops.next_release_ms(16 * DAY)), (9 * DAY..12 * DAY, 19 * DAY));
        assert!(stops.held(19 * DAY).is_empty());
        let stops = restarted(stops, 20 * DAY, 30 * DAY);
        assert_eq!((stops.held(30 * DAY), stops.starts_ms.len()), (12 * DAY..30 * DAY, 2));
    }

    #[test]
    fn the_stops_of_other_nodes_hold_no_longer_than_they_do_there() {
        let mut stops = LongStops::default();
        assert!(!stops.add(BTreeSet::new(), 12 * DAY), "an ordinary join");
        assert!(stops.add([9 * DAY].into(), 12 * DAY));
        assert_eq!((stops.held(12 * DAY), stops.next_release_ms(12 * DAY)), (0..9 * DAY, 16 * DAY));
        assert!(stops.held(16 * DAY).is_empty() && !stops.add([DAY].into(), 16 * DAY));
    }

    #[test]
    fn a_start_with_a_clock_that_was_ahead_holds_nothing_now() {
        let stops = restarted(LongStops::default(), DAY, 900 * DAY);
        assert!(restarted(stops, 900 * DAY, 2 * DAY).held(3 * DAY).is_empty());
    }

    #[test]
    fn only_a_node_with_data_holds_without_a_file() {
        let dir = tempfile::tempdir().unwrap();
        assert!(LongStops::at_start(dir.path(), true).held(now_ms()).contains(&DAY));
        assert!(LongStops::at_start(dir.path(), false).held(now_ms()).is_empty());
    }
}
