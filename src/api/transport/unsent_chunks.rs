//! Records which chunks of HTTP/2 responses hyper still has to send, and aborts responses that stall for too
//! long.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::AbortHandle;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The responses of one connection with chunks that hyper has not sent yet, by request number.
#[derive(Default)]
pub(super) struct UnsentChunks(Mutex<HashMap<u64, UnsentResponse>>);

struct UnsentResponse {
    /// The number of chunks that hyper has received but not sent. Never 0: the entry is removed instead.
    chunks: u32,
    /// When a chunk was last sent. Until then, when the first one was handed out.
    since: Instant,
    /// Aborts the task that makes and sends the response. `None` once hyper has the whole response, or the
    /// response was aborted.
    end: Option<AbortHandle>,
}

/// What [`UnsentChunks::end_stalled`] found.
pub(super) struct Checked {
    /// Responses of which no chunk was sent for too long.
    pub stalled: u64,
    /// Whether there are responses that can only be ended by closing the connection.
    pub is_stuck: bool,
}

impl UnsentChunks {
    /// Records that hyper has received a chunk of a response. `end` aborts the response's task.
    pub(super) fn add(&self, number: u64, end: Option<&AbortHandle>) {
        let new = || UnsentResponse { chunks: 0, since: Instant::now(), end: end.cloned() };
        self.0.lock().entry(number).or_insert_with(new).chunks += 1;
    }

    /// Records that hyper has sent or discarded a chunk of a response.
    pub(super) fn remove(&self, number: u64) {
        let mut responses = self.0.lock();
        let Some(response) = responses.get_mut(&number) else { return };
        response.chunks -= 1;
        response.since = Instant::now();
        if response.chunks == 0 {
            responses.remove(&number);
        }
    }

    /// Records that hyper has received the last chunk of a response, so aborting its task no longer ends it.
    pub(super) fn set_complete(&self, number: u64) {
        if let Some(response) = self.0.lock().get_mut(&number) {
            response.end = None;
        }
    }

    /// Aborts the responses of which no chunk was sent for as long as `timeout`.
    pub(super) fn end_stalled(&self, timeout: Duration) -> Checked {
        let now = Instant::now();
        let mut checked = Checked { stalled: 0, is_stuck: false };
        for response in self.0.lock().values_mut() {
            if response.since + timeout <= now {
                match response.end.take() {
                    Some(end) => end.abort(),
                    None => checked.is_stuck = true,
                }
                checked.stalled += 1;
                response.since = now;
            }
        }
        checked
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}
