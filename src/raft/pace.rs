//! Limits how fast this node sends snapshots, and how fast reclaiming reads and writes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How far callers may run ahead of the pace. A timer has a resolution of a millisecond, so waiting for each
/// small portion would cap the portions per second, regardless of the pace.
const AHEAD_MAX: Duration = Duration::from_millis(5);

/// Lets through a limited number of bytes per second.
pub(crate) struct Pace {
    bytes_per_second: AtomicU64,
    /// When the next bytes may pass, given what was let through so far.
    free_at: Mutex<Option<Instant>>,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.into(), free_at: Mutex::default() }
    }

    /// Changes how many bytes per second may pass from now on.
    pub(crate) fn set(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
    }

    /// Waits until `bytes` may pass. Callers get their turn in the order of their calls.
    pub(crate) async fn take(&self, bytes: usize) {
        let start = {
            let mut free_at = self.free_at.lock();
            let now = Instant::now();
            let start = free_at.map_or(now, |at| at.max(now));
            let bytes_per_second = self.bytes_per_second.load(Ordering::Relaxed);
            let cost = Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
            *free_at = Some(start + cost);
            start
        };
        if start > Instant::now() + AHEAD_MAX {
            tokio::time::sleep_until(start - AHEAD_MAX).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_pace_does_not_depend_on_the_size_of_portions() {
        for portion in [50, 1_000, 1_500, 100_000] {
            let pace = Pace::new(1_000_000);
            let begun = Instant::now();
            for _ in 0..=3_000_000 / portion {
                pace.take(portion).await;
            }
            let elapsed = begun.elapsed();
            assert!(elapsed.abs_diff(Duration::from_secs(3)) <= AHEAD_MAX, "{portion} bytes: {elapsed:?}");
        }
    }
}
