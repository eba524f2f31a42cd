//! Attempts to serve a request: until when they are made, and why one failed.

use std::time::Duration;

use tokio::time::Instant;

use crate::shards::Unavailable;

/// How long a request is usually retried at most, even if its own deadline is later.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// How long a request may take.
#[derive(Debug, Clone, Copy)]
pub(in crate::shards) struct Deadline {
    /// No new attempt begins after this.
    pub retry_until: Instant,
    /// The caller stops waiting for a response at this time.
    pub respond_by: Instant,
}

impl Deadline {
    pub(in crate::shards) fn after(limit: Duration) -> Self {
        Self::with_retries(limit, limit.min(RETRY_MAX))
    }

    /// A deadline that allows new attempts for the duration `retries`.
    pub(in crate::shards) fn with_retries(limit: Duration, retries: Duration) -> Self {
        let now = Instant::now();
        Self { retry_until: now + retries, respond_by: now + limit }
    }

    pub(in crate::shards) fn left(&self) -> Duration {
        self.respond_by.saturating_duration_since(Instant::now())
    }
}

/// An attempt that failed without an effect. Another one may succeed.
#[derive(Debug, Clone)]
pub(in crate::shards) struct Missed {
    pub why: Unavailable,
    /// The group's leader, according to the node that was asked.
    pub leader: Option<u128>,
}

impl From<Unavailable> for Missed {
    fn from(why: Unavailable) -> Self {
        Self { why, leader: None }
    }
}
