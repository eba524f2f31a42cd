//! The time of day: this machine's, unless the cluster's other nodes contradict it.
//!
//! `raft/leaders/clocks.rs` finds the cluster's time. It is carried forward on the monotonic clock, so a jump
//! of the machine's clock has no effect even before the next heartbeat.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Clocks that differ by less than this agree.
pub(crate) const TOLERANCE: Duration = Duration::from_secs(5);

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
/// The cluster's time at [`ORIGIN`]. 0 while there is no other node to compare with.
static CLUSTER_AT_ORIGIN_MS: AtomicU64 = AtomicU64::new(0);

/// Milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    let machine_ms = machine_ms();
    let cluster_ms = match CLUSTER_AT_ORIGIN_MS.load(Ordering::Relaxed) {
        0 => return machine_ms,
        at_origin_ms => at_origin_ms.saturating_add(ORIGIN.elapsed().as_millis() as u64),
    };
    if agree(machine_ms, cluster_ms) { machine_ms } else { cluster_ms }
}

/// Milliseconds since 1970 by this machine's clock, right or wrong.
pub(crate) fn machine_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

pub(crate) fn agree(one_ms: u64, other_ms: u64) -> bool {
    one_ms.abs_diff(other_ms) < TOLERANCE.as_millis() as u64
}

/// Sets the cluster's current time. With `None`, the machine's clock counts again.
pub(crate) fn follow(cluster_ms: Option<u64>) {
    let at_origin_ms = cluster_ms.unwrap_or(0).saturating_sub(ORIGIN.elapsed().as_millis() as u64);
    CLUSTER_AT_ORIGIN_MS.store(at_origin_ms, Ordering::Relaxed);
}
