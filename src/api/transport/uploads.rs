//! Paces appends of large messages, so that they leave time for small ones.
//!
//! A message is one log entry. While a large one is sent to the replicas and synced, the appends of all other
//! conversations wait behind it, on the link and in the journal. Pacing keeps these stalls short and rare.

use std::time::Duration;

use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::time::{Instant, sleep_until};

use crate::api::error::ApiError;
use crate::conversation::NewMessage;
use crate::metrics::Metrics;
use crate::workers::available_cores;

/// Larger messages are paced.
const UPLOAD_BYTES_MIN: usize = 1 << 20;
/// How far uploads may run ahead of the pace, so that occasional ones do not wait.
const BURST: Duration = Duration::from_millis(500);
/// The default pace.
const BYTES_PER_SECOND: u64 = 8 << 20;
/// The pace for each core of a busy node. Small appends then keep most of the CPU.
const BUSY_BYTES_PER_CORE_SECOND: u64 = 1 << 20;
/// A node is busy while this many writes are in progress: that many would wait behind an upload.
const BUSY_WRITES: i64 = 8;

/// The pace of large messages on this node.
pub(crate) struct Uploads {
    bytes_per_second: u64,
    busy_bytes_per_second: u64,
    writes: IntGauge,
    wait_max: Duration,
    /// When the uploads admitted so far would be complete at the current pace.
    due: Mutex<Instant>,
}

impl Uploads {
    /// An upload waits for at most two thirds of `request_timeout`. The rest is for replicating it.
    /// A `configured` pace holds whether or not the node is busy.
    pub(crate) fn new(configured: Option<u64>, request_timeout: Duration, metrics: &Metrics) -> Uploads {
        let busy_default = BYTES_PER_SECOND.min(available_cores() as u64 * BUSY_BYTES_PER_CORE_SECOND);
        Uploads {
            bytes_per_second: configured.unwrap_or(BYTES_PER_SECOND),
            busy_bytes_per_second: configured.unwrap_or(busy_default),
            writes: metrics.proposals_inflight.clone(),
            wait_max: request_timeout * 2 / 3,
            due: Mutex::new(Instant::now()),
        }
    }

    /// Rejects a large body while no upload would be admitted, so that it is neither kept nor parsed.
    pub(crate) fn check_room(&self, body_bytes: usize) -> Result<(), ApiError> {
        if body_bytes > UPLOAD_BYTES_MIN { self.reserve(0).map(drop) } else { Ok(()) }
    }

    /// Waits until these messages may be proposed. Fails immediately if that would take too long.
    pub(crate) async fn admit(&self, messages: &[NewMessage]) -> Result<(), ApiError> {
        let sizes = messages.iter().map(|message| message.body.len());
        let bytes: usize = sizes.filter(|bytes| *bytes > UPLOAD_BYTES_MIN).sum();
        if bytes > 0 {
            // Boxed, so that this rarely needed timer does not enlarge the future of every append.
            Box::pin(sleep_until(self.reserve(bytes)?)).await;
        }
        Ok(())
    }

    /// Returns when an upload of this size may begin.
    fn reserve(&self, bytes: usize) -> Result<Instant, ApiError> {
        let mut due = self.due.lock();
        let now = Instant::now();
        let wait = due.saturating_duration_since(now + BURST);
        if wait > self.wait_max {
            let why = "too many large messages are waiting (FASTPACA_UPLOAD_BYTES_PER_SECOND)";
            return Err(ApiError::Unavailable(why.into()));
        }
        let is_busy = self.writes.get() >= BUSY_WRITES;
        let rate = if is_busy { self.busy_bytes_per_second } else { self.bytes_per_second };
        let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
        *due = now.max(*due) + cost;
        // A burst reaches all nodes together. At equal intervals they would then stay in step, and the stalls
        // of their uploads would add up. So each upload begins early by a random part of its interval.
        let random = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
        Ok(now + wait.saturating_sub(cost.mul_f64(random)))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::conversation::RoleKind;

    #[tokio::test(start_paused = true)]
    async fn large_messages_take_turns_and_small_ones_never_wait() {
        let uploads = Uploads::new(None, Duration::from_secs(3), &Metrics::new());
        let waits = [4, 8, 8, 8, 8].map(|mib: usize| {
            uploads.reserve(mib << 20).ok().map(|start| (start - Instant::now()).as_millis())
        });
        assert!(matches!(waits, [Some(0), Some(0), Some(0..=1_000), Some(1_000..=2_000), None]), "{waits:?}");
        assert!(uploads.check_room(UPLOAD_BYTES_MIN).is_ok() && uploads.check_room(8 << 20).is_err());
        let body = vec![0; UPLOAD_BYTES_MIN].into();
        let small = NewMessage {
            body,
            token_count: 0,
            role: RoleKind::User,
            parts: Vec::new(),
            hints: Default::default(),
        };
        assert_eq!(uploads.admit(&vec![small; 8]).now_or_never(), Some(Ok(())));
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(uploads.reserve(8 << 20), Ok(Instant::now()), "a rejected upload costs nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn other_writes_slow_the_default_pace_only() {
        let metrics = Metrics::new();
        metrics.proposals_inflight.set(BUSY_WRITES);
        let cost = |configured| {
            let uploads = Uploads::new(configured, Duration::from_secs(30), &metrics);
            uploads.reserve(8 << 20).unwrap();
            uploads.due.into_inner() - Instant::now()
        };
        let cores = available_cores().min(8) as f64;
        assert_eq!(cost(None), Duration::from_secs_f64(8.0 / cores));
        assert_eq!(cost(Some(8 << 20)), Duration::from_secs(1));
    }
}
