//! Traces: the steps of a request on each node, for a collector that speaks OTLP.
//!
//! Without a call of [`start`], tracing is off and costs one read of a global. A request begins a trace, or
//! continues the one in its `traceparent` header. Its steps are child spans, which find their parent through
//! the task that they run in. A node that forwards a write sends the trace's context along.
//!
//! There are no metrics or logs over OTLP, no sampling by outcome, and no TLS: the collector is expected on
//! the same machine.

mod export;

use std::cell::Cell;
use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{self, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pin_project_lite::pin_project;
use serde_json::Value;

use self::export::Exporter;

static TRACER: OnceLock<Tracer> = OnceLock::new();

tokio::task_local! {
    /// The span that the task belongs to.
    static CURRENT: Context;
}

struct Tracer {
    exporter: Exporter,
    /// One in this many requests without a `traceparent` header is traced.
    one_in: u64,
    requests: AtomicU64,
}

/// Identifies a span to its children on this node or another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Context {
    pub trace: u128,
    pub span: u64,
}

/// The kind of a span, with OTLP's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Internal = 1,
    Server = 2,
    Client = 3,
}

/// A timed operation. It ends when it is dropped.
pub(crate) struct Span {
    pub context: Context,
    parent: Option<u64>,
    name: String,
    kind: Kind,
    begun: SystemTime,
    ended: Option<SystemTime>,
    attributes: Vec<(&'static str, Value)>,
    failed: bool,
}

/// Starts sending this node's spans to `endpoint` (`http://HOST:PORT`). A second call has no effect.
pub(crate) fn start(endpoint: &str, node: &str, one_in: u64) {
    if TRACER.get().is_none() {
        let tracer =
            Tracer { exporter: Exporter::start(endpoint, node), one_in, requests: AtomicU64::new(0) };
        let _ = TRACER.set(tracer);
    }
}

/// Begins the span of a request, if it is traced: a `traceparent` header decides, or else the sampling rate.
pub(crate) fn request(name: &str, traceparent: Option<&str>) -> Option<Span> {
    let tracer = TRACER.get()?;
    match traceparent.and_then(parse) {
        Some((caller, sampled)) => sampled.then(|| Span::new(name, Kind::Server, Some(caller))),
        None => {
            let turn = tracer.requests.fetch_add(1, Ordering::Relaxed) % tracer.one_in == 0;
            turn.then(|| Span::new(name, Kind::Server, None))
        }
    }
}

/// Begins a child of the task's span, if there is one.
pub(crate) fn begin(name: &str, kind: Kind) -> Option<Span> {
    TRACER.get()?;
    let parent = CURRENT.try_with(|context| *context).ok()?;
    Some(Span::new(name, kind, Some(parent)))
}

/// Begins a child of another node's span.
pub(crate) fn received(name: &str, caller: Option<Context>) -> Option<Span> {
    TRACER.get()?;
    caller.map(|caller| Span::new(name, Kind::Server, Some(caller)))
}

/// Whether tracing was started.
pub(crate) fn is_on() -> bool {
    TRACER.get().is_some()
}

/// Runs `work` as part of a span, if there is one.
pub(crate) fn within<F: Future>(span: Option<&Span>, work: F) -> Within<F> {
    Within { span: span.map(|span| span.context), work }
}

pin_project! {
    /// The future that [`within`] returns. An async function would take twice the memory of `work`, and would
    /// move it.
    pub(crate) struct Within<F> {
        span: Option<Context>,
        #[pin]
        work: F,
    }
}

impl<F: Future> Future for Within<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        match this.span {
            Some(span) => CURRENT.sync_scope(*span, || this.work.poll(cx)),
            None => this.work.poll(cx),
        }
    }
}

impl Span {
    fn new(name: &str, kind: Kind, parent: Option<Context>) -> Span {
        let trace =
            parent.map_or_else(|| u128::from(random()) << 64 | u128::from(random()), |parent| parent.trace);
        Span {
            context: Context { trace, span: random() },
            parent: parent.map(|parent| parent.span),
            name: name.to_owned(),
            kind,
            begun: SystemTime::now(),
            ended: None,
            attributes: Vec::new(),
            failed: false,
        }
    }

    pub(crate) fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        self.attributes.push((key, value.into()));
    }

    pub(crate) fn fail(&mut self) {
        self.failed = true;
    }

    /// Sets the times of an operation that was measured elsewhere.
    pub(crate) fn at(&mut self, begun: SystemTime, ended: SystemTime) {
        self.begun = begun;
        self.ended = Some(ended);
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        if let Some(tracer) = TRACER.get() {
            tracer.exporter.send(self);
        }
    }
}

/// Parses a `traceparent` header (W3C Trace Context, version 00 and compatible later ones). Returns the
/// context, and whether the caller records the trace.
fn parse(header: &str) -> Option<(Context, bool)> {
    let mut parts = header.trim().split('-');
    let mut hex = |digits: usize| {
        let part = parts.next()?;
        let valid = part.len() == digits && part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        valid.then(|| u128::from_str_radix(part, 16).ok()).flatten()
    };
    let version = hex(2)?;
    let trace = hex(32)?;
    let span = hex(16)?;
    let flags = hex(2)?;
    let context = Context { trace, span: u64::try_from(span).ok()? };
    (version != 0xff && trace != 0 && span != 0).then_some((context, flags & 1 == 1))
}

/// A random id. It is never 0, which is invalid for spans. Not for secrets: each thread has its own sequence,
/// with a seed from the system.
fn random() -> u64 {
    thread_local! {
        // If the system has no randomness, the time is the seed.
        static STATE: Cell<u64> = Cell::new(getrandom::u64().unwrap_or_else(|_| nanos(SystemTime::now())));
    }
    // SplitMix64.
    let state = STATE.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    STATE.set(state);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)).max(1)
}

/// Nanoseconds since 1970.
fn nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_nanos() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_is_only_taken_from_a_valid_header() {
        let header = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let context =
            Context { trace: 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736, span: 0x00f0_67aa_0ba9_02b7 };
        assert_eq!(parse(header), Some((context, true)));
        assert_eq!(parse(&header.replace("-01", "-00")), Some((context, false)));
        // Later versions may have more fields.
        assert_eq!(parse(&format!("{}-more", header.replacen("00", "01", 1))), Some((context, true)));
        for bad in [
            "",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-+bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn nothing_is_traced_unless_started() {
        assert!(request("GET", None).is_none());
        assert!(begin("raft", Kind::Internal).is_none() && !is_on());
        assert_ne!(random(), random());
    }
}
