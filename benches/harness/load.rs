//! The load generator: a separate process that sends requests to one server, or to all nodes of a cluster
//! equally. Each connection sends the next request when the last one is answered.
//!
//! It reads a [`Load`] as JSON from standard input, prints [`MEASURING`] when the warm-up is over, and prints
//! an [`Outcome`] as JSON at the end. One thread serves all connections, so it takes at most one core from
//! the server.

use crate::Error;
use crate::http::Connection;
use crate::text::{Random, append_body};
use fastpaca::formats::Format;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::io::Write;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The line that ends the warm-up.
pub(crate) const MEASURING: &str = "measuring";

/// Number of different request bodies, sent in turn. More of them would fill the generator's CPU cache.
const BODIES: u64 = 64;

/// Conversations on a page of a listing.
pub(crate) const LISTED: usize = 20;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Load {
    /// The connections are spread over these addresses.
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) connections: usize,
    pub(crate) extent: Extent,
    pub(crate) request: Request,
    pub(crate) conversations: Conversations,
    pub(crate) order: Order,
}

/// A generator's work, with the keys or tokens to send. Without them, it is the same JSON as the work alone.
#[derive(Serialize, Deserialize)]
pub(crate) struct Signed<T> {
    #[serde(flatten)]
    pub(crate) work: T,
    /// Reads take turns with these.
    #[serde(default)]
    pub(crate) reads_with: Vec<String>,
    pub(crate) writes_with: Option<String>,
}

impl<T> Signed<T> {
    pub(crate) fn reader(&self, number: usize) -> Option<&String> {
        self.reads_with.get(number.checked_rem(self.reads_with.len())?)
    }

    /// Adds the credential to the request with this number, after its first line.
    pub(crate) fn sign(&self, number: usize, request: &mut Vec<u8>) {
        let bearer =
            if request.starts_with(b"GET") { self.reader(number) } else { self.writes_with.as_ref() };
        let Some(bearer) = bearer else { return };
        let end = request.iter().position(|byte| *byte == b'\r').unwrap_or_default();
        request.splice(end..end, format!("\r\nauthorization: Bearer {bearer}").into_bytes());
    }
}

/// The conversations that requests address, by number.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Conversations {
    Range { first: u64, count: u64 },
    These(Vec<u64>),
}

impl Conversations {
    /// The conversations `0..count`.
    pub(crate) fn first(count: u64) -> Conversations {
        Conversations::Range { first: 0, count }
    }

    fn len(&self) -> u64 {
        match self {
            Conversations::Range { count, .. } => *count,
            Conversations::These(numbers) => numbers.len() as u64,
        }
    }

    fn at(&self, index: u64) -> u64 {
        match self {
            Conversations::Range { first, .. } => first + index,
            Conversations::These(numbers) => numbers[index as usize],
        }
    }
}

/// The id of the conversation with this number.
pub(crate) struct Id(pub(crate) u64);

impl std::fmt::Display for Id {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "c{:07}", self.0)
    }
}

/// The length of the load.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Extent {
    Time { warmup: Duration, measure: Duration },
    Requests(u64),
}

impl Extent {
    /// The time for one measurement of these requests, after a warm-up. `longest` is for many connections
    /// that append: they fill the journal so fast that a checkpoint is due every few seconds, and a
    /// measurement without one would look too good. Everything else is the same in each second, and gets a
    /// third.
    pub(crate) fn timed(request: Request, connections: usize, longest: Duration) -> Extent {
        let meets_checkpoints = matches!(request, Request::Append { events: 1, .. }) && connections > 1;
        Extent::Time { warmup: longest / 6, measure: if meets_checkpoints { longest } else { longest / 3 } }
    }
}

/// The conversation that the n-th request addresses.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Order {
    /// One after the other, then from the start again.
    InTurn,
    /// In random order.
    Scattered,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Creates a conversation whose window is its newest `window` messages.
    Create {
        window: usize,
    },
    /// Creates a conversation of a user. This number of users take turns.
    CreateFor {
        users: u64,
    },
    Append {
        events: usize,
        message_bytes: usize,
        own_token_count: bool,
    },
    Window,
    /// Reads a window with a budget that no other request has, so that the answer is not cached. `format` is
    /// an index in [`Format::ALL`]. Each measurement of one server needs its own `turn`.
    NewWindow {
        format: Option<usize>,
        turn: u64,
    },
    /// Reads the plan of the next summary, which must be due.
    Plan {
        input_tokens: u64,
    },
    /// Reads a conversation's settings and state, which is the cheapest linearizable read.
    Describe,
    /// Reads the newest 20 events.
    Tail,
    /// Lists the [`LISTED`] newest conversations.
    Newest,
    /// Lists those of the user of the conversation that it addresses.
    NewestOf {
        users: u64,
    },
    /// Creates a conversation as a copy of another one's first events.
    Fork {
        of: u64,
        events: u64,
    },
    /// Rewinds this many of the newest events.
    Rewind {
        events: u64,
    },
    /// Reads the newest page of the events that still stand.
    Transcript,
    /// Erases a conversation.
    Erase,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) requests: u64,
    /// Answers with an unexpected status.
    pub(crate) failures: u64,
    pub(crate) first_failure: Option<String>,
    pub(crate) seconds: f64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
    pub(crate) max_us: u64,
    /// Size of the last answer's body in bytes.
    pub(crate) answer_bytes: usize,
}

pub(crate) fn run_from_stdin() -> Result<(), Error> {
    let signed: Rc<Signed<Load>> = serde_json::from_reader(std::io::stdin().lock())?;
    let open =
        async |address| Ok(HttpClient { signed: Some(signed.clone()), ..HttpClient::open(address).await? });
    print_outcome(run(signed.work.clone(), open))
}

/// Runs a load on this thread and prints its outcome.
pub(crate) fn print_outcome(run: impl Future<Output = Result<Outcome, Error>>) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = tokio::task::LocalSet::new().block_on(&runtime, run)?;
    println!("{}", serde_json::to_string(&outcome)?);
    Ok(())
}

/// A connection, whatever protocol it speaks.
pub(crate) trait Client {
    /// Sends the request with this number and waits for the answer.
    async fn exchange(&mut self, shared: &Shared, number: u64) -> Result<Answer, Error>;
}

#[derive(Default)]
pub(crate) struct Answer {
    /// Size of the body.
    bytes: usize,
    /// What the server said, if it was not the expected answer.
    failure: Option<String>,
}

pub(crate) struct HttpClient {
    connection: Connection,
    request: Vec<u8>,
    signed: Option<Rc<Signed<Load>>>,
}

impl HttpClient {
    pub(crate) async fn open(address: SocketAddr) -> Result<HttpClient, Error> {
        Ok(HttpClient { connection: Connection::open(address).await?, request: Vec::new(), signed: None })
    }
}

impl Client for HttpClient {
    async fn exchange(&mut self, shared: &Shared, number: u64) -> Result<Answer, Error> {
        shared.render(number, &mut self.request);
        if let Some(signed) = &self.signed {
            signed.sign(number as usize, &mut self.request);
        }
        let (status, body) = self.connection.exchange(&self.request).await?;
        let said = || format!("{status} {}", String::from_utf8_lossy(&body[..body.len().min(200)]));
        let failure = (!shared.load.request.expects(status)).then(said);
        Ok(Answer { bytes: body.len(), failure })
    }
}

/// State that all connections share. They run on one thread, so cells suffice.
pub(crate) struct Shared {
    load: Load,
    bodies: Vec<Vec<u8>>,
    /// The number of the next request.
    next: Cell<u64>,
    stop: Cell<bool>,
}

/// What one connection saw during the measurement.
struct Seen {
    latency_us: Histogram<u64>,
    outcome: Outcome,
}

/// Runs a load over connections that `open` opens.
pub(crate) async fn run<C: Client + 'static>(
    load: Load,
    open: impl AsyncFn(SocketAddr) -> Result<C, Error>,
) -> Result<Outcome, Error> {
    let shared =
        Rc::new(Shared { bodies: load.request.bodies(), load, next: Cell::new(0), stop: Cell::new(false) });
    let measuring = Rc::new(Cell::new(matches!(shared.load.extent, Extent::Requests(_))));
    let mut clients = Vec::new();
    for address in shared.load.addresses.iter().cycle().take(shared.load.connections) {
        let client = open(*address).await?;
        clients.push(tokio::task::spawn_local(drive(client, Rc::clone(&shared), Rc::clone(&measuring))));
    }
    if let Extent::Time { warmup, .. } = shared.load.extent {
        tokio::time::sleep(warmup).await;
    }
    println!("{MEASURING}");
    std::io::stdout().flush()?;
    let begin = Instant::now();
    measuring.set(true);
    if let Extent::Time { measure, .. } = shared.load.extent {
        tokio::time::sleep(measure).await;
        shared.stop.set(true);
    }
    let seconds_timed = begin.elapsed().as_secs_f64();
    let mut total = Seen::new()?;
    for client in clients {
        total.add(client.await??)?;
    }
    let timed = matches!(shared.load.extent, Extent::Time { .. });
    Ok(total.finish(if timed { seconds_timed } else { begin.elapsed().as_secs_f64() }))
}

/// One client: sends a request, waits for the answer, then sends the next one.
async fn drive(
    mut client: impl Client,
    shared: Rc<Shared>,
    measuring: Rc<Cell<bool>>,
) -> Result<Seen, Error> {
    let mut seen = Seen::new()?;
    while let Some(number) = shared.take() {
        let counted = measuring.get();
        let begin = Instant::now();
        let answer = client.exchange(&shared, number).await?;
        // An answer after the end does not count, because the measured time does not include it.
        if !counted || shared.stop.get() {
            continue;
        }
        seen.latency_us.record(begin.elapsed().as_micros() as u64)?;
        seen.outcome.requests += 1;
        seen.outcome.answer_bytes = answer.bytes;
        if let Some(failure) = answer.failure {
            seen.outcome.failures += 1;
            seen.outcome.first_failure.get_or_insert(failure);
        }
    }
    Ok(seen)
}

impl Shared {
    fn take(&self) -> Option<u64> {
        let number = self.next.get();
        let over = match self.load.extent {
            Extent::Time { .. } => self.stop.get(),
            Extent::Requests(limit) => number >= limit,
        };
        self.next.set(number + 1);
        (!over).then_some(number)
    }

    /// The conversation that the request with this number addresses.
    pub(crate) fn conversation(&self, number: u64) -> Id {
        let count = self.load.conversations.len();
        Id(self.load.conversations.at(match self.load.order {
            Order::InTurn => number % count,
            Order::Scattered => Random::new(number).below(count),
        }))
    }

    /// The body of the request with this number.
    pub(crate) fn body(&self, number: u64) -> &[u8] {
        &self.bodies[(number % self.bodies.len() as u64) as usize]
    }

    fn render(&self, number: u64, into: &mut Vec<u8>) {
        into.clear();
        let conversation = self.conversation(number);
        let path = format_args!("/v1/conversations/{conversation}");
        let newest = format_args!("/v1/conversations?order=updated&limit={LISTED}");
        let written = match self.load.request {
            Request::Window => write!(into, "GET {path}/window HTTP/1.1\r\nhost: bench\r\n\r\n"),
            Request::NewWindow { format, turn } => {
                let budget = 1_000_000 * (1 + turn) + number;
                let format = format.map(|index| format!("&format={}", Format::ALL[index].name()));
                let query = format!("budget_tokens={budget}{}", format.unwrap_or_default());
                write!(into, "GET {path}/window?{query} HTTP/1.1\r\nhost: bench\r\n\r\n")
            }
            Request::Transcript => {
                write!(
                    into,
                    "GET {path}/events?order=desc&include_taken_back=false HTTP/1.1\r\nhost: bench\r\n\r\n"
                )
            }
            Request::Rewind { .. } => self.render_body(into, format_args!("POST {path}/rewind"), number),
            Request::Plan { input_tokens } => {
                write!(
                    into,
                    "GET {path}/compaction?input_tokens={input_tokens} HTTP/1.1\r\nhost: bench\r\n\r\n"
                )
            }
            Request::Describe => write!(into, "GET {path} HTTP/1.1\r\nhost: bench\r\n\r\n"),
            Request::Tail => write!(into, "GET {path}/tail?limit=20 HTTP/1.1\r\nhost: bench\r\n\r\n"),
            Request::Newest => write!(into, "GET {newest} HTTP/1.1\r\nhost: bench\r\n\r\n"),
            Request::Erase => write!(into, "DELETE {path}?erase=true HTTP/1.1\r\nhost: bench\r\n\r\n"),
            Request::NewestOf { users } => {
                let user = conversation.0 % users;
                write!(into, "GET {newest}&metadata.user=u{user} HTTP/1.1\r\nhost: bench\r\n\r\n")
            }
            Request::Create { .. } | Request::CreateFor { .. } | Request::Fork { .. } => {
                self.render_body(into, format_args!("PUT {path}"), number)
            }
            Request::Append { .. } => self.render_body(into, format_args!("POST {path}/events"), number),
        };
        written.expect("a Vec takes all that is written to it");
    }

    fn render_body(&self, into: &mut Vec<u8>, line: std::fmt::Arguments, number: u64) -> std::io::Result<()> {
        let body = self.body(number);
        let len = body.len();
        write!(into, "{line} HTTP/1.1\r\nhost: bench\r\n")?;
        write!(into, "content-type: application/json\r\ncontent-length: {len}\r\n\r\n")?;
        into.write_all(body)
    }
}

impl Request {
    fn bodies(self) -> Vec<Vec<u8>> {
        match self {
            Request::Window
            | Request::NewWindow { .. }
            | Request::Plan { .. }
            | Request::Describe
            | Request::Tail
            | Request::Newest
            | Request::NewestOf { .. }
            | Request::Transcript
            | Request::Erase => Vec::new(),
            Request::Rewind { events } => vec![format!(r#"{{"to_seq":-{events}}}"#).into()],
            Request::CreateFor { users } => {
                (0..users).map(|user| format!(r#"{{"metadata":{{"user":"u{user}"}}}}"#).into()).collect()
            }
            Request::Fork { of, events } => {
                vec![format!(r#"{{"fork_of":{{"id":"{}","at_seq":{events}}}}}"#, Id(of)).into()]
            }
            Request::Create { window } => {
                vec![format!(r#"{{"policy":{{"strategy":"last_n","config":{{"limit":{window}}}}},"token_budget":1000000}}"#).into()]
            }
            Request::Append { events, message_bytes, own_token_count } => (0..BODIES)
                .map(|seed| append_body(&mut Random::new(seed), events, message_bytes, own_token_count))
                .collect(),
        }
    }

    fn expects(self, status: u16) -> bool {
        match self {
            Request::Create { .. } | Request::CreateFor { .. } => status == 201 || status == 200,
            Request::Append { .. } | Request::Fork { .. } => status == 201,
            Request::Erase => status == 202,
            Request::Window
            | Request::NewWindow { .. }
            | Request::Plan { .. }
            | Request::Describe
            | Request::Tail
            | Request::Newest
            | Request::Rewind { .. }
            | Request::Transcript
            | Request::NewestOf { .. } => status == 200,
        }
    }
}

impl Seen {
    fn new() -> Result<Seen, Error> {
        Ok(Seen { latency_us: Histogram::new(3)?, outcome: Outcome::default() })
    }

    fn add(&mut self, other: Seen) -> Result<(), Error> {
        self.latency_us.add(other.latency_us)?;
        self.outcome.requests += other.outcome.requests;
        self.outcome.failures += other.outcome.failures;
        self.outcome.answer_bytes = self.outcome.answer_bytes.max(other.outcome.answer_bytes);
        if self.outcome.first_failure.is_none() {
            self.outcome.first_failure = other.outcome.first_failure;
        }
        Ok(())
    }

    fn finish(self, seconds: f64) -> Outcome {
        Outcome {
            seconds,
            p50_us: self.latency_us.value_at_quantile(0.50),
            p99_us: self.latency_us.value_at_quantile(0.99),
            max_us: self.latency_us.max(),
            ..self.outcome
        }
    }
}
