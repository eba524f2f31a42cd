//! Retries requests that need data which is still being copied to a fork. The data arrives soon, so few
//! clients see an error.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::shards::{ReadError, Unavailable};

/// How long a request waits. The records of a million events take about a second.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Pauses between attempts, doubling each time.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(320);

/// The deadline and backoff for retrying a request about a conversation that may be a fork.
pub(in crate::shards) struct CopyWait {
    until: Instant,
    pause: Duration,
}

impl CopyWait {
    pub(in crate::shards) fn begin() -> Self {
        Self { until: Instant::now() + WAIT_MAX, pause: PAUSE_MIN }
    }

    /// Whether another attempt may be made.
    pub(in crate::shards) fn goes_on(&self) -> bool {
        Instant::now() < self.until
    }

    /// Whether a read should be tried again after this error.
    pub(in crate::shards) fn may_help(&self, error: &ReadError) -> bool {
        matches!(error, ReadError::Unavailable(Unavailable::BeingCopied)) && self.goes_on()
    }

    /// Waits before the next attempt.
    pub(in crate::shards) async fn pause(&mut self) {
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }
}
