//! The calling side of one dialled connection. It matches responses to calls, and knows for each call without
//! a response whether it may have been served.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::connection::{Handler, length};
use super::frame::{Frame, Reassembly, Violation};
use super::outbox::{Gate, Kind, Outbox};
use super::{CallError, Lane};

/// Maximum number of calls of one connection that wait for responses.
const CALLS_MAX: usize = 8_192;

type CallResult = Result<Bytes, CallError>;

pub(crate) struct Caller {
    pub(crate) outbox: Outbox,
    /// The calls that wait for a response, by ID. `None` once the connection is gone.
    waiting: Mutex<Option<BTreeMap<u64, oneshot::Sender<CallResult>>>>,
    next_id: AtomicU64,
    /// Largest body that the other side accepts.
    body_bytes_max: usize,
}

impl Caller {
    pub(crate) fn new(lane: Lane, body_bytes_max: usize) -> Caller {
        Caller {
            outbox: Outbox::new(lane.queue_bytes_max()),
            waiting: Mutex::new(Some(BTreeMap::new())),
            next_id: AtomicU64::new(1),
            body_bytes_max,
        }
    }

    /// Queues a call. Waits until there is room for it.
    pub(crate) async fn send(
        &self,
        method: u16,
        body: &[Bytes],
        deadline: Instant,
    ) -> Result<Waiting<'_>, CallError> {
        let bytes = length(body);
        if bytes > self.body_bytes_max {
            let text = format!("a body of {bytes} bytes; the node takes {}", self.body_bytes_max);
            return Err(CallError::NotSent(text));
        }
        let room = timeout_at(deadline, self.outbox.room(bytes)).await;
        let room = room.map_err(|_| not_sent("the queue to the node is full"))?.map_err(|_| link_down())?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let gate = Arc::new(Gate::default());
        let call = Waiting { caller: self, id, gate: gate.clone(), outcome: self.register(id)? };
        self.outbox.push(id, Kind::Request { method, gate }, body, room).map_err(|_| link_down())?;
        Ok(call)
    }

    fn register(&self, id: u64) -> Result<oneshot::Receiver<CallResult>, CallError> {
        let mut waiting = self.waiting.lock();
        let calls = waiting.as_mut().ok_or_else(link_down)?;
        if calls.len() >= CALLS_MAX {
            return Err(not_sent("too many calls wait for the node"));
        }
        let (sender, outcome) = oneshot::channel();
        calls.insert(id, sender);
        Ok(outcome)
    }

    fn settle(&self, id: u64, outcome: CallResult) {
        let waiting = self.waiting.lock().as_mut().and_then(|calls| calls.remove(&id));
        // The caller may have given up since.
        let _ = waiting.map(|sender| sender.send(outcome));
    }

    /// Fails all calls that wait, and all later ones.
    pub(crate) fn close(&self) {
        self.outbox.close();
        let calls = self.waiting.lock().take();
        drop(calls);
    }
}

/// A call that waits for its response. Dropping it gives the call up.
pub(crate) struct Waiting<'a> {
    caller: &'a Caller,
    id: u64,
    gate: Arc<Gate>,
    outcome: oneshot::Receiver<CallResult>,
}

impl Waiting<'_> {
    pub(crate) async fn outcome(mut self, deadline: Instant) -> Result<Bytes, CallError> {
        let why = match timeout_at(deadline, &mut self.outcome).await {
            Ok(Ok(outcome)) => return outcome,
            Ok(Err(_)) => "the link broke",
            Err(_) => "no response in time",
        };
        let why = why.to_owned();
        Err(if self.gate.shut() { CallError::NotSent(why) } else { CallError::Lost(why) })
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.gate.shut();
        if let Some(calls) = self.caller.waiting.lock().as_mut() {
            calls.remove(&self.id);
        }
    }
}

fn not_sent(why: &str) -> CallError {
    CallError::NotSent(why.to_owned())
}

fn link_down() -> CallError {
    not_sent("the link is down")
}

/// Receives the responses.
pub(crate) struct ResponseReader {
    caller: Arc<Caller>,
    bodies: Reassembly<()>,
    rtt_us: Arc<AtomicU64>,
}

impl ResponseReader {
    /// `body_bytes_max` is the largest body that this node accepts. `rtt_us` is updated with every pong.
    pub(crate) fn new(
        caller: Arc<Caller>,
        lane: Lane,
        body_bytes_max: usize,
        rtt_us: Arc<AtomicU64>,
    ) -> ResponseReader {
        // The other side's queue holds at most `queue_bytes_max`, or a single larger body.
        let bytes_max = body_bytes_max + lane.queue_bytes_max() as usize;
        ResponseReader { caller, bodies: Reassembly::new(body_bytes_max, bytes_max, CALLS_MAX), rtt_us }
    }
}

impl Handler for ResponseReader {
    async fn on_frame(&mut self, frame: Frame) -> Result<(), Violation> {
        let (id, body) = match frame {
            Frame::Response { id, total, chunk } => (id, self.bodies.begin(id, (), total, chunk)?),
            Frame::More { id, chunk } => (id, self.bodies.more(id, &chunk)?),
            Frame::Rejection { id, text } => {
                self.caller.settle(id, Err(CallError::Rejected(text)));
                return Ok(());
            }
            Frame::Failure { id, text } => {
                self.caller.settle(id, Err(CallError::Lost(text)));
                return Ok(());
            }
            _ => return Err(Violation::UnknownKind),
        };
        if let Some(((), body)) = body {
            self.caller.settle(id, Ok(body));
        }
        Ok(())
    }

    fn on_rtt(&mut self, rtt: Duration) {
        self.rtt_us.store(rtt.as_micros() as u64, Ordering::Relaxed);
    }
}
