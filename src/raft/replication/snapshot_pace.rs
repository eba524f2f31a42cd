//! How fast this node sends snapshots: at a configured rate, or as fast as the latency of its writes allows.
//!
//! The adaptive rate is set once per [`WINDOW`]. It rises while the slowest writes take about as long as at
//! the lowest rate, and falls when they take longer. A transfer can last for hours, while the load changes.
//! So one window in [`WINDOWS_PER_BASELINE`] runs at the lowest rate, and measures that baseline again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::pace::Pace;

/// The lowest adaptive rate, in bytes per second. Even an overloaded cluster must get its replicas back.
const RATE_MIN: f64 = (8 << 20) as f64;
const WINDOW: Duration = Duration::from_millis(250);
const WINDOWS_PER_BASELINE: u32 = 10;
/// The weight of the newest measurement in the baseline.
const BASELINE_WEIGHT: f64 = 0.5;
/// The factor by which writes may be slower than the baseline. The rate oscillates around this limit, so the
/// limit is well below the factor of 1.5 that the 99th percentile should stay within.
const SLOWDOWN_MAX: f64 = 1.3;
const INCREASE: f64 = 1.25;
const DECREASE: f64 = 0.7;
/// The rate rises only if this share of it was used. If the rate rose far above the link's capacity, a
/// decrease would have no effect.
const USED_MIN: f64 = 0.3;
/// Maximum number of writes that are measured in one window.
const SAMPLES_MAX: usize = 1 << 14;
/// When nothing was sent for this long, writes are no longer measured, and the next transfer starts afresh.
const IDLE: Duration = Duration::from_secs(5);

/// Limits the total rate at which this node sends snapshots to other nodes.
pub(crate) struct SnapshotPace {
    pace: Pace,
    is_adaptive: bool,
    /// Whether there is a controller. Without a transfer, a write only reads this flag.
    is_measuring: AtomicBool,
    controller: Mutex<Option<Controller>>,
}

impl SnapshotPace {
    /// Without `bytes_per_second`, the rate adapts.
    pub(crate) fn new(bytes_per_second: Option<u64>) -> Self {
        Self {
            pace: Pace::new(bytes_per_second.unwrap_or(RATE_MIN as u64)),
            is_adaptive: bytes_per_second.is_none(),
            is_measuring: AtomicBool::new(false),
            controller: Mutex::default(),
        }
    }

    /// Waits until `bytes` may be sent.
    pub(crate) async fn take(&self, bytes: usize) {
        if self.is_adaptive {
            let now = Instant::now();
            let mut held = self.controller.lock();
            held.take_if(|controller| controller.is_idle(now));
            let controller = held.get_or_insert_with(|| Controller::new(now));
            self.pace.set(controller.rate_at(now) as u64);
            controller.bytes += bytes;
            self.is_measuring.store(true, Ordering::Relaxed);
        }
        self.pace.take(bytes).await;
    }

    /// Call it before a write. If it returns a time, pass that to [`Self::end_write`].
    pub(crate) fn begin_write(&self) -> Option<Instant> {
        self.is_measuring.load(Ordering::Relaxed).then(Instant::now)
    }

    pub(crate) fn end_write(&self, begun: Instant) {
        let now = Instant::now();
        let mut held = self.controller.lock();
        held.take_if(|controller| controller.is_idle(now));
        match &mut *held {
            Some(controller) if controller.latencies.len() < SAMPLES_MAX => {
                controller.latencies.push((now - begun).as_secs_f32());
            }
            Some(_) => {}
            None => self.is_measuring.store(false, Ordering::Relaxed),
        }
    }
}

/// Finds the rate during one series of transfers.
struct Controller {
    /// The rate in bytes per second, outside the windows that measure the baseline.
    rate: f64,
    /// The [`tail`] latency at the lowest rate. `None` until a write was seen there.
    baseline: Option<f64>,
    window: u32,
    window_begun: Instant,
    /// The latencies of the writes in this window, in seconds.
    latencies: Vec<f32>,
    /// The bytes that were sent in this window.
    bytes: usize,
}

impl Controller {
    fn new(now: Instant) -> Self {
        let latencies = Vec::new();
        Self { rate: RATE_MIN, baseline: None, window: 0, window_begun: now, latencies, bytes: 0 }
    }

    fn is_idle(&self, now: Instant) -> bool {
        now - self.window_begun > IDLE
    }

    fn measures_baseline(&self) -> bool {
        self.window.is_multiple_of(WINDOWS_PER_BASELINE)
    }

    fn rate_at(&mut self, now: Instant) -> f64 {
        if now - self.window_begun >= WINDOW {
            self.adjust();
            self.latencies.clear();
            self.window += 1;
            self.window_begun = now;
            self.bytes = 0;
        }
        if self.measures_baseline() { RATE_MIN } else { self.rate }
    }

    fn adjust(&mut self) {
        let tail = tail(&mut self.latencies);
        if self.measures_baseline() {
            if let Some(tail) = tail {
                let before = self.baseline.unwrap_or(tail);
                self.baseline = Some(before + (tail - before) * BASELINE_WEIGHT);
            }
        } else if tail.zip(self.baseline).is_some_and(|(tail, baseline)| tail > baseline * SLOWDOWN_MAX) {
            self.rate = (self.rate * DECREASE).max(RATE_MIN);
        } else if self.bytes as f64 >= self.rate * WINDOW.as_secs_f64() * USED_MIN {
            self.rate *= INCREASE;
        }
    }
}

/// The mean of the slowest tenth. A window has too few writes for a steady 99th percentile, and a lower
/// percentile would miss stalls.
fn tail(latencies: &mut [f32]) -> Option<f64> {
    let count = latencies.len().div_ceil(10);
    let last = count.checked_sub(1)?;
    latencies.select_nth_unstable_by(last, |a, b| b.total_cmp(a));
    Some(f64::from(latencies[..count].iter().sum::<f32>()) / count as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: f64 = (1 << 20) as f64;
    const REQUEST_BYTES: usize = 512 << 10;

    /// Sends for a minute over a link that carries 500 MiB/s, with a write after each request. `latency_ms`
    /// is given the current rate in MiB/s. Returns the mean rate.
    async fn send(pace: &SnapshotPace, latency_ms: impl Fn(f64) -> f64) -> f64 {
        let begun = Instant::now();
        let mut sent = 0.0;
        while begun.elapsed() < Duration::from_secs(60) {
            let asked = Instant::now();
            pace.take(REQUEST_BYTES).await;
            tokio::time::sleep_until(asked + Duration::from_millis(1)).await;
            sent += REQUEST_BYTES as f64 / MIB;
            if let Some(now) = pace.begin_write() {
                let rate = pace.controller.lock().as_mut().unwrap().rate_at(now) / MIB;
                pace.end_write(now - Duration::from_secs_f64(latency_ms(rate) / 1e3));
            }
        }
        sent / begun.elapsed().as_secs_f64()
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_follows_what_writes_tolerate() {
        let pace = SnapshotPace::new(None);
        let unharmed = send(&pace, |_| 2.0).await;
        assert!(unharmed > 350.0, "{unharmed}");
        let contended = send(&pace, |rate| if rate > 60.0 { 4.0 } else { 2.0 }).await;
        assert!((35.0..70.0).contains(&contended), "{contended}");
        let overloaded = send(&pace, |rate| if rate > 8.0 { 4.0 } else { 2.0 }).await;
        assert!((7.9..11.0).contains(&overloaded), "{overloaded}");
        let slow_for_another_reason = send(&pace, |_| 20.0).await;
        assert!(slow_for_another_reason > 300.0, "{slow_for_another_reason}");

        let begun = pace.begin_write().unwrap();
        tokio::time::sleep(2 * IDLE).await;
        pace.end_write(begun);
        assert_eq!(pace.begin_write(), None, "writes are measured only during transfers");
    }

    #[tokio::test(start_paused = true)]
    async fn a_configured_rate_is_fixed() {
        for mib in [2, 50] {
            let rate = send(&SnapshotPace::new(Some(mib << 20)), |_| unreachable!()).await;
            assert!((rate - mib as f64).abs() < 0.1, "{rate}");
        }
    }
}
