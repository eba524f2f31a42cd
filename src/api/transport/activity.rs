//! The state that a connection's HTTP service shares with the underlying stream, whose timeouts depend on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use super::response_budget::Shortage;
use super::unsent_chunks::UnsentChunks;

/// The requests and responses of one connection.
#[derive(Default)]
pub(crate) struct Activity {
    /// Requests whose head has arrived completely.
    started: AtomicU64,
    /// Requests whose response is not complete yet.
    running: AtomicU32,
    /// The connection was upgraded to another protocol, which has its own rules for silence.
    upgraded: AtomicBool,
    /// The connection has a reserved slot, and has shown that it may use it.
    entitled: AtomicBool,
    /// The HTTP/2 responses with chunks that the peer has not accepted yet.
    pub(super) unsent: UnsentChunks,
    shortage: Shortage,
}

impl Activity {
    pub(crate) fn new(shortage: Shortage) -> Activity {
        Activity { shortage, ..Activity::default() }
    }

    /// Records a complete request head. The response is complete when the returned value is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> Running {
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        self.running.fetch_add(1, Ordering::Relaxed);
        Running { activity: self.clone(), number }
    }

    pub(crate) fn set_upgraded(&self) {
        self.upgraded.store(true, Ordering::Relaxed);
    }

    pub(crate) fn set_entitled(&self) {
        self.entitled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn was_entitled(&self) -> bool {
        self.entitled.load(Ordering::Relaxed)
    }

    pub(crate) fn is_upgraded(&self) -> bool {
        self.upgraded.load(Ordering::Relaxed)
    }

    /// Whether other clients need the response memory that this connection may hold. Never true for
    /// connections from other nodes, which hold none.
    pub(super) fn must_make_room(&self) -> bool {
        !self.was_entitled() && self.shortage.is_current()
    }

    /// The number of requests whose head has arrived completely.
    pub(super) fn started(&self) -> u64 {
        self.started.load(Ordering::Relaxed)
    }

    /// Whether a request is being served.
    pub(super) fn is_busy(&self) -> bool {
        self.running.load(Ordering::Relaxed) > 0
    }
}

/// A request that is being served.
pub(crate) struct Running {
    activity: Arc<Activity>,
    /// The number of the request on its connection.
    pub(crate) number: u64,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.activity.running.fetch_sub(1, Ordering::Relaxed);
    }
}
