//! Records which calls were made and which were served, and checks what must hold for them.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Arc, LazyLock};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::*;

/// The methods: what the service does with a call.
pub(super) const ECHO: u16 = 1;
pub(super) const SLOW: u16 = 2;
pub(super) const REJECT: u16 = 3;
pub(super) const PANIC: u16 = 4;

const REJECTION: &str = "as asked";
const HEAD_BYTES: usize = 8 + 16;

/// Random bytes. The body of each call is a piece of them.
static BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut rng = Rng::new(0);
    (0..BYTES_COUNT / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
});
const BYTES_COUNT: usize = 512 << 10;
const OFFSET_MAX: usize = 4 << 10;

/// One call that was made.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) to: u128,
    pub(super) method: u16,
    /// All calls of one burst were made by one task, in the order of their ids.
    pub(super) burst: u64,
    pub(super) outcome: Option<Result<Bytes, CallError>>,
}

#[derive(Clone)]
pub(super) struct Ledger(Arc<Mutex<LedgerState>>);

struct LedgerState {
    start: Instant,
    calls: BTreeMap<u64, Call>,
    /// The call and the node that served it, in the order of being served.
    served: Vec<(u64, u128)>,
    findings: Vec<String>,
    trace: String,
}

impl Ledger {
    pub(super) fn new() -> Ledger {
        let calls = BTreeMap::new();
        let served = Vec::new();
        let findings = Vec::new();
        let inner = LedgerState { start: Instant::now(), calls, served, findings, trace: String::new() };
        Ledger(Arc::new(Mutex::new(inner)))
    }

    /// Records a call that is about to be made. Returns its id.
    pub(super) fn begin(&self, from: u128, lane: Lane, call: Call) -> u64 {
        let mut inner = self.0.lock();
        let id = inner.calls.len() as u64;
        inner.log(&format!("{id} is for {} from {from}: method {}, {lane:?}", call.to, call.method));
        inner.calls.insert(id, call);
        id
    }

    /// Records the outcome of a call. A call that was given up has none.
    pub(super) fn end(&self, id: u64, outcome: Result<Bytes, CallError>) {
        let mut inner = self.0.lock();
        inner.log(&format!("{id} ended: {}", brief(&outcome)));
        inner.calls.get_mut(&id).unwrap().outcome = Some(outcome);
    }

    pub(super) fn note(&self, what: &str) {
        self.0.lock().log(what);
    }

    pub(super) fn add_finding(&self, finding: String) {
        self.0.lock().findings.push(finding);
    }

    /// Checks all calls. Returns the trace, or panics with it if something is wrong:
    /// - A call that got a response or a rejection was served exactly once.
    /// - A call that was not sent was never served, any other at most once.
    /// - Successful calls of one burst were served in order.
    pub(super) fn check(&self) -> String {
        let inner = self.0.lock();
        let mut findings = inner.findings.clone();
        let mut times: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (at, (id, node)) in inner.served.iter().enumerate() {
            times.entry(*id).or_default().push(at);
            if inner.calls[id].to != *node {
                findings.push(format!("{id} was served by the wrong node"));
            }
        }
        let mut last_of_burst: BTreeMap<u64, usize> = BTreeMap::new();
        for (id, call) in &inner.calls {
            let served = times.get(id).map_or(&[][..], Vec::as_slice);
            let is_sound = match &call.outcome {
                Some(Ok(body)) => served.len() == 1 && *body == response_to(*id, call.method),
                Some(Err(CallError::Rejected(why))) => served.len() == 1 && why == REJECTION,
                Some(Err(CallError::NotSent(_))) => served.is_empty(),
                Some(Err(CallError::Lost(_))) | None => served.len() <= 1,
            };
            if !is_sound {
                findings.push(format!("{id} was served {} times: {call:?}", served.len()));
            }
            if let (Some(Ok(_)), [at]) = (&call.outcome, served)
                && last_of_burst.insert(call.burst, *at).is_some_and(|last| last > *at)
            {
                findings.push(format!("{id} overtook a call before it"));
            }
        }
        assert!(findings.is_empty(), "{}\n{}", findings.join("\n"), inner.trace);
        inner.trace.clone()
    }
}

impl LedgerState {
    fn log(&mut self, what: &str) {
        let at = self.start.elapsed().as_millis();
        writeln!(self.trace, "{at:>6} {what}").unwrap();
    }
}

fn brief(outcome: &Result<Bytes, CallError>) -> String {
    match outcome {
        Ok(body) => format!("{} bytes", body.len()),
        Err(error) => error.to_string(),
    }
}

/// The body of a call: its id, its sender, and bytes that depend on the id.
pub(super) fn body_of(id: u64, from: u128, size: usize) -> Bytes {
    let mut body = BytesMut::with_capacity(HEAD_BYTES + size);
    body.put_u64(id);
    body.put_u128(from);
    let offset = id as usize * 13 % OFFSET_MAX;
    body.put_slice(&BYTES[offset..offset + size]);
    body.freeze()
}

/// The response to a call. Some responses are large, some are empty.
fn response_to(id: u64, method: u16) -> Bytes {
    let size = Rng::new(id).below(4) * Rng::new(id + 1).below(100_000);
    body_of(id, method.into(), if id.is_multiple_of(5) { size as usize } else { (id % 7) as usize })
}

/// The service of a node.
pub(super) struct Server {
    pub(super) node: u128,
    pub(super) ledger: Ledger,
}

impl Service for Server {
    fn call<'a>(&'a self, from: &'a Remote, method: u16, body: Bytes) -> ResponseFuture<'a> {
        let id = u64::from_be_bytes(body[..8].try_into().unwrap());
        {
            let mut inner = self.ledger.0.lock();
            inner.served.push((id, self.node));
            inner.log(&format!("{id} served at {}", self.node));
            if body != body_of(id, from.node_id, body.len() - HEAD_BYTES) {
                inner.findings.push(format!("{id} arrived with another body"));
            }
        }
        Box::pin(async move {
            match method {
                ECHO => {}
                SLOW => sleep(Duration::from_millis(Rng::new(id).below(3_000))).await,
                REJECT => return Err(Rejected(REJECTION.to_owned())),
                // `resume_unwind` does not call the panic hook, so nothing is printed.
                _ => resume_unwind(Box::new("as asked")),
            }
            Ok(response_to(id, method))
        })
    }
}
