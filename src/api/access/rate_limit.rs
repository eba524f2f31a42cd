//! Limits how many requests per second a node, a key or a user may have.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::api::error::ApiError;

/// A rate limit that allows bursts, in one atomic word without locks: the generic cell rate algorithm (ITU-T
/// I.371).
pub(crate) struct RateLimit {
    start: Instant,
    /// The time that one admission costs.
    interval_ns: u64,
    /// How far admissions may run ahead of an even pace.
    burst_ns: u64,
    /// When the next admission would be due at an even pace, counted from `start`.
    due_ns: AtomicU64,
}

impl RateLimit {
    /// Admits `per_second` on average and bursts of up to `burst`.
    pub(crate) fn new(per_second: u64, burst: u64) -> RateLimit {
        let interval_ns = 1_000_000_000 / per_second.max(1);
        let burst_ns = interval_ns.saturating_mul(burst.max(1));
        RateLimit { start: Instant::now(), interval_ns, burst_ns, due_ns: AtomicU64::new(0) }
    }

    /// Admits one request, or fails with `message` and the time to wait before a retry.
    pub(crate) fn check(&self, message: &'static str) -> Result<(), ApiError> {
        self.admit_at(self.now_ns()).map_err(|wait| ApiError::RateLimited {
            message,
            retry_after_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        })
    }

    /// Admits one event, or returns false.
    pub(crate) fn admits(&self) -> bool {
        self.admit_at(self.now_ns()).is_ok()
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn admit_at(&self, now_ns: u64) -> Result<(), Duration> {
        let next = |due_ns: u64| {
            let due_ns = due_ns.max(now_ns).saturating_add(self.interval_ns);
            (due_ns - now_ns <= self.burst_ns).then_some(due_ns)
        };
        self.due_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).map(drop).map_err(|due_ns| {
            Duration::from_nanos(
                due_ns.saturating_add(self.interval_ns).saturating_sub(now_ns + self.burst_ns),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_NS: u64 = 1_000_000_000;

    #[test]
    fn a_burst_passes_then_the_pace_holds() {
        let limit = RateLimit::new(10, 5);
        let admitted = (0..100).filter(|_| limit.admit_at(0).is_ok()).count();
        assert_eq!(admitted, 5);
        assert_eq!(limit.admit_at(0), Err(Duration::from_millis(100)));
        assert_eq!(limit.admit_at(SECOND_NS / 10), Ok(()));
        assert!(limit.admit_at(SECOND_NS / 10).is_err());
        let admitted = (0..100).filter(|_| limit.admit_at(10 * SECOND_NS).is_ok()).count();
        assert_eq!(admitted, 5, "idle time does not add up beyond the burst");
    }
}
