//! The time of day: this machine's, unless the cluster has confirmed another one.
//!
//! `raft/leaders/clocks.rs` finds the cluster's time. It is carried forward on the monotonic clock, so a jump
//! of the machine's clock has no effect even before the next heartbeat.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Clocks that differ by less than this agree.
pub(crate) const TOLERANCE: Duration = Duration::from_secs(5);

static CONFIRMED: Carried = Carried(AtomicU64::new(0));
/// The latest clock of the other nodes, while no time is confirmed.
static LATEST: Carried = Carried(AtomicU64::new(0));

/// Milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    let machine_ms = machine_ms();
    CONFIRMED.get().filter(|confirmed_ms| !agree(machine_ms, *confirmed_ms)).unwrap_or(machine_ms)
}

/// The latest time on another node, if that time is later than this machine's and no time is confirmed yet.
/// It may be the correct time instead of [`now_ms`].
pub(crate) fn later_ms() -> Option<u64> {
    LATEST.get().filter(|latest_ms| *latest_ms >= machine_ms() + TOLERANCE.as_millis() as u64)
}

/// Milliseconds since 1970 by this machine's clock, right or wrong.
pub(crate) fn machine_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

pub(crate) fn agree(one_ms: u64, other_ms: u64) -> bool {
    one_ms.abs_diff(other_ms) < TOLERANCE.as_millis() as u64
}

/// Sets the current times on which [`now_ms`] and [`later_ms`] are based.
pub(crate) fn follow(confirmed_ms: Option<u64>, latest_ms: Option<u64>) {
    CONFIRMED.set(confirmed_ms);
    LATEST.set(latest_ms);
}

/// A time that advances with the monotonic clock. It holds its value at `ORIGIN`, or 0 if it is unset.
struct Carried(AtomicU64);

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

impl Carried {
    fn get(&self) -> Option<u64> {
        let at_origin_ms = self.0.load(Ordering::Relaxed);
        (at_origin_ms > 0).then(|| at_origin_ms.saturating_add(ORIGIN.elapsed().as_millis() as u64))
    }

    fn set(&self, time_ms: Option<u64>) {
        let at_origin_ms = time_ms.unwrap_or(0).saturating_sub(ORIGIN.elapsed().as_millis() as u64);
        self.0.store(at_origin_ms, Ordering::Relaxed);
    }
}
