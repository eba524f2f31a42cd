//! A load: one kind of request to one server, or to all nodes of a cluster equally, in a closed loop.
//!
//! The load generator is a separate process. It reads a [`Load`], prints [`MEASURING`] when the warm-up is
//! over, and prints an [`Outcome`] at the end.

use crate::Error;
use crate::driver::{Extent, Outcome, Response, closed_loop};
use crate::http::{self, Connection};
use crate::nodes::group_of_number;
use crate::run::{Assistant, Measured, Role, assist};
use crate::text::{Random, append_body, prose};
use fastpaca::formats::Format;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;
use support::process::cpu_time;

/// The line that ends the warm-up.
const MEASURING: &str = "measuring";
/// Number of different request bodies, sent in turn. More of them would fill the generator's CPU cache.
const BODIES: u64 = 64;
/// Conversations on a page of a listing.
pub(crate) const LISTED: u64 = 20;
/// The usual number of connections, size of a message's JSON in bytes, and number of events in a batch.
pub(crate) const CONNECTIONS: usize = 64;
pub(crate) const MESSAGE_BYTES: usize = 600;
pub(crate) const BATCH: usize = 100;

/// The servers under a load: where requests go, and the processes whose CPU is measured.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Endpoints {
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) pids: Vec<u32>,
}

impl Endpoints {
    /// A load of one request to each conversation, in turn. The connections are spread over the addresses.
    pub(crate) fn load(&self, request: Request, to: impl Into<Conversations>, connections: usize) -> Load {
        let conversations = to.into();
        let at = self.clone();
        let extent = Extent::Requests(conversations.len());
        let keys = Keys::default();
        Load {
            at,
            connections,
            extent,
            request,
            conversations,
            is_scattered: false,
            keys,
            leaders: Vec::new(),
        }
    }

    /// Creates conversations whose window is their newest 50 messages.
    pub(crate) fn create(&self, these: impl Into<Conversations>, connections: usize) -> Result<(), Error> {
        self.load(Request::Create { window: 50 }, these, connections).send()
    }

    /// The same processes, with all requests going to one node.
    pub(crate) fn through(&self, node: usize) -> Endpoints {
        Endpoints { addresses: vec![self.addresses[node]], pids: self.pids.clone() }
    }

    /// The CPU time that each process has used so far.
    pub(crate) fn cpu_times(&self) -> Result<Vec<Duration>, Error> {
        self.pids.iter().map(|pid| Ok(cpu_time(*pid)?)).collect()
    }

    /// Waits for `length`, and returns the CPU that each process used meanwhile, as a share of one core.
    pub(crate) fn cores_used(&self, length: Duration) -> Result<Vec<f64>, Error> {
        let begin = std::time::Instant::now();
        let before = self.cpu_times()?;
        std::thread::sleep(length);
        let used = self.cpu_since(&before)?;
        let length = begin.elapsed();
        Ok(used.iter().map(|used| used.div_duration_f64(length)).collect())
    }

    pub(crate) fn cpu_since(&self, before: &[Duration]) -> Result<Vec<Duration>, Error> {
        Ok(self.cpu_times()?.iter().zip(before).map(|(after, before)| *after - *before).collect())
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) at: Endpoints,
    pub(crate) connections: usize,
    pub(crate) extent: Extent,
    pub(crate) request: Request,
    pub(crate) conversations: Conversations,
    /// Requests address the conversations in random order instead of in turn.
    pub(crate) is_scattered: bool,
    /// The node that gets the requests of each conversation. If empty, each client stays with one node.
    pub(crate) leaders: Vec<usize>,
    pub(crate) keys: Keys,
}

impl Load {
    /// Sends this number of requests in all.
    pub(crate) fn requests(self, requests: u64) -> Load {
        Load { extent: Extent::Requests(requests), ..self }
    }

    pub(crate) fn scattered(self) -> Load {
        Load { is_scattered: true, ..self }
    }

    /// Sends scattered requests for one measurement, after a warm-up. Single appends by many connections run
    /// for `longest`: they make a checkpoint due every few seconds, and a measurement without one would look
    /// too good. Other loads are the same in each second, and run for a third of it.
    pub(crate) fn timed(self, longest: Duration) -> Load {
        let is_long = matches!(self.request, Request::Append { events: 1, .. }) && self.connections > 1;
        let measure = if is_long { longest } else { longest / 3 };
        Load { extent: Extent::Time { warmup: longest / 6, measure }, ..self.scattered() }
    }

    /// Sends each request to the leader of its conversation, as the packages do. `of_group` has the leaders.
    pub(crate) fn at_leaders(self, of_group: &[usize]) -> Load {
        let numbers = (0..self.conversations.len()).map(|index| self.conversations.at(index).0);
        Load { leaders: numbers.map(|number| of_group[group_of_number(number)]).collect(), ..self }
    }

    /// Runs the load only for its effect on the server.
    pub(crate) fn send(&self) -> Result<(), Error> {
        self.measure().map(drop)
    }

    /// Runs the load. An unexpected response is an error, because it would make the values meaningless.
    pub(crate) fn measure(&self) -> Result<Measured, Error> {
        self.measure_as(Role::Load, self)
    }

    /// Like [`Load::measure`], with the generator of another role, which reads `input`.
    pub(crate) fn measure_as(&self, role: Role, input: &impl Serialize) -> Result<Measured, Error> {
        let mut generator = Assistant::start(role, &[])?;
        generator.send(input)?;
        let line = generator.line()?;
        if line != MEASURING {
            return Err(format!("the load generator printed {line:?}").into());
        }
        let servers_before = self.at.cpu_times()?;
        let load_before = cpu_time(generator.pid())?;
        let outcome: Outcome = serde_json::from_str(&generator.line()?)?;
        let cpu_of_each = self.at.cpu_since(&servers_before)?;
        // The generator may have ended, but /proc has its CPU time until it is dropped.
        let load_cpu = cpu_time(generator.pid())? - load_before;
        if let Outcome { first_failure: Some(first), failures, requests, .. } = &outcome {
            return Err(format!("{failures} of {requests} requests failed, the first with {first}").into());
        }
        Ok(Measured { outcome, cpu_of_each, load_cpu })
    }

    /// Runs the load in this process, in any protocol. `exchange` gets a connection and a request's number,
    /// conversation and body.
    pub(crate) async fn generate<C>(
        &self,
        open: impl AsyncFn(SocketAddr) -> Result<C, Error>,
        exchange: impl AsyncFn(&mut C, u64, Id, &[u8]) -> Result<Response, Error>,
    ) -> Result<Outcome, Error> {
        let bodies = self.request.bodies();
        let count = self.conversations.len();
        let mut clients = Vec::new();
        for address in self.at.addresses.iter().cycle().take(self.connections) {
            let mut connections = Vec::new();
            let alone = [*address];
            for address in if self.leaders.is_empty() { &alone[..] } else { &self.at.addresses[..] } {
                connections.push(open(*address).await?);
            }
            clients.push(connections);
        }
        let operation = async |connections: &mut Vec<C>, number: u64| {
            let index = if self.is_scattered { Random::new(number).below(count) } else { number % count };
            let body = &bodies[number as usize % bodies.len()];
            let client = &mut connections[self.leaders.get(index as usize).copied().unwrap_or(0)];
            exchange(client, number, self.conversations.at(index), body).await
        };
        let running = closed_loop(self.extent, &mut clients, operation);
        Ok(tokio::try_join!(announce(self.extent.warmup()), running)?.1)
    }
}

/// Tells the bench when the warm-up is over.
pub(crate) async fn announce(warmup: Duration) -> Result<(), Error> {
    if !warmup.is_zero() {
        tokio::time::sleep(warmup).await;
    }
    println!("{MEASURING}");
    Ok(())
}

/// The generator of loads over HTTP.
pub(crate) fn run_from_stdin() -> Result<(), Error> {
    assist(async |load: Load| {
        let exchange = async |connection: &mut Connection, number: u64, id: Id, body: &[u8]| {
            let (method, expected) = load.request.method();
            let key = if method == "GET" { load.keys.reader(number as usize) } else { load.keys.writer() };
            let path = std::fmt::from_fn(|f| load.request.path(f, number, &id));
            let (status, body) = connection.send(format_args!("{method} {path}"), key, body).await?;
            let failure = (!expected.contains(&status)).then(|| http::describe(status, body));
            Ok(Response { bytes: body.len(), failure })
        };
        load.generate(async |address| Ok(Connection::open(address).await?), exchange).await
    })
}

/// The keys or tokens of a load, as header lines. By default, there are none.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Keys {
    /// Reads take turns with these.
    readers: Vec<String>,
    writer: String,
}

impl Keys {
    pub(crate) fn new(readers: &[impl AsRef<str>], writer: &str) -> Keys {
        let header = |bearer: &str| format!("authorization: Bearer {bearer}\r\n");
        Keys { readers: readers.iter().map(|key| header(key.as_ref())).collect(), writer: header(writer) }
    }

    pub(crate) fn reader(&self, number: usize) -> &str {
        number.checked_rem(self.readers.len()).map_or("", |index| &self.readers[index])
    }

    pub(crate) fn writer(&self) -> &str {
        &self.writer
    }
}

/// The conversations that requests address, by number.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Conversations {
    Range(Range<u64>),
    These(Vec<u64>),
}

impl From<Range<u64>> for Conversations {
    fn from(range: Range<u64>) -> Conversations {
        Conversations::Range(range)
    }
}

impl Conversations {
    fn len(&self) -> u64 {
        match self {
            Conversations::Range(range) => range.end - range.start,
            Conversations::These(numbers) => numbers.len() as u64,
        }
    }

    fn at(&self, index: u64) -> Id {
        match self {
            Conversations::Range(range) => Id(range.start + index),
            Conversations::These(numbers) => Id(numbers[index as usize]),
        }
    }
}

/// The ID of the conversation with this number.
pub(crate) struct Id(pub(crate) u64);

impl std::fmt::Display for Id {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "c{:07}", self.0)
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Creates a conversation whose window is its newest `window` messages.
    Create { window: u64 },
    /// Creates a conversation of a user. This number of users take turns.
    CreateFor { users: u64 },
    /// Appends events, for which the server counts tokens unless they have their own count.
    Append { events: usize, message_bytes: usize, own_token_count: bool },
    /// Reads the window.
    Window,
    /// Reads a window with a budget that no other request has, so that the response is not cached. `format`
    /// is an index in [`Format::ALL`]. Each measurement of one server needs its own `turn`.
    NewWindow { format: Option<usize>, turn: u64 },
    /// Reads the plan of the next summary, which must be due.
    Plan { input_tokens: u64 },
    /// Reads a conversation's settings and state, which is the cheapest linearizable read.
    Describe,
    /// Reads the newest 20 events.
    Tail,
    /// Lists the [`LISTED`] newest conversations.
    Newest,
    /// Lists those of the user of the conversation that it addresses.
    NewestOf { users: u64 },
    /// Creates a conversation as a copy of another one's first events.
    Fork { of: u64, events: u64 },
    /// Rewinds this many of the newest events.
    Rewind { events: u64 },
    /// Reads the newest page of the events that were not rewound.
    Transcript,
    /// Reads the first 1,000 events, as they are stored or in the format of [`Request::Sync`].
    Page { in_format: bool },
    /// Syncs the first messages of a chat, which are the same for all conversations.
    Sync { messages: usize },
    /// Erases a conversation.
    Erase,
}

/// The usual append.
pub(crate) const APPEND: Request = Request::append(1, MESSAGE_BYTES);
/// The same without a token count.
pub(crate) const APPEND_UNCOUNTED: Request = Request::uncounted(1, MESSAGE_BYTES);

impl Request {
    /// Appends events that have their own token counts.
    pub(crate) const fn append(events: usize, message_bytes: usize) -> Request {
        Request::Append { events, message_bytes, own_token_count: true }
    }

    /// Appends events whose tokens the server must count.
    pub(crate) const fn uncounted(events: usize, message_bytes: usize) -> Request {
        Request::Append { events, message_bytes, own_token_count: false }
    }

    /// The method, and the statuses that mean success.
    fn method(self) -> (&'static str, &'static [u16]) {
        match self {
            Request::Create { .. } | Request::CreateFor { .. } => ("PUT", &[200, 201]),
            Request::Fork { .. } => ("PUT", &[201]),
            Request::Append { .. } | Request::Sync { .. } => ("POST", &[201]),
            Request::Rewind { .. } => ("POST", &[200]),
            Request::Erase => ("DELETE", &[202]),
            _ => ("GET", &[200]),
        }
    }

    /// Writes the path and the query of the request with this number.
    fn path(self, f: &mut std::fmt::Formatter<'_>, number: u64, id: &Id) -> std::fmt::Result {
        let path = format_args!("/v1/conversations/{id}");
        let newest = format_args!("/v1/conversations?order=updated&limit={LISTED}");
        match self {
            Request::Create { .. } | Request::CreateFor { .. } | Request::Fork { .. } | Request::Describe => {
                f.write_fmt(path)
            }
            Request::Append { .. } => write!(f, "{path}/events"),
            Request::Window => write!(f, "{path}/window"),
            Request::NewWindow { format, turn } => {
                write!(f, "{path}/window?budget_tokens={}", 1_000_000 * (1 + turn) + number)?;
                format.map_or(Ok(()), |index| write!(f, "&format={}", Format::ALL[index].name()))
            }
            Request::Plan { input_tokens } => write!(f, "{path}/compaction?input_tokens={input_tokens}"),
            Request::Tail => write!(f, "{path}/tail?limit=20"),
            Request::Newest => f.write_fmt(newest),
            Request::NewestOf { users } => write!(f, "{newest}&metadata.user=u{}", id.0 % users),
            Request::Rewind { .. } => write!(f, "{path}/rewind"),
            Request::Transcript => write!(f, "{path}/events?order=desc&include_taken_back=false"),
            Request::Page { in_format: false } => write!(f, "{path}/events?limit=1000"),
            Request::Page { in_format: true } => write!(f, "{path}/events?limit=1000&format=openai-chat"),
            Request::Sync { .. } => write!(f, "{path}/sync"),
            Request::Erase => write!(f, "{path}?erase=true"),
        }
    }

    /// The bodies that requests take turns with. A request without a body has an empty one.
    pub(crate) fn bodies(self) -> Vec<Vec<u8>> {
        match self {
            Request::Rewind { events } => vec![format!(r#"{{"to_seq":-{events}}}"#).into()],
            Request::Sync { messages } => {
                let mut random = Random::new(0);
                let message = |role| json!({"role": role, "content": prose(&mut random, MESSAGE_BYTES)});
                let messages: Vec<_> =
                    ["user", "assistant"].iter().cycle().take(messages).map(message).collect();
                vec![json!({"format": "openai-chat", "messages": messages}).to_string().into()]
            }
            Request::CreateFor { users } => {
                (0..users).map(|user| format!(r#"{{"metadata":{{"user":"u{user}"}}}}"#).into()).collect()
            }
            Request::Fork { of, events } => {
                vec![format!(r#"{{"fork_of":{{"id":"{}","at_seq":{events}}}}}"#, Id(of)).into()]
            }
            Request::Create { window } => {
                let policy = format!(r#"{{"strategy":"last_n","config":{{"limit":{window}}}}}"#);
                vec![format!(r#"{{"policy":{policy},"token_budget":1000000}}"#).into()]
            }
            Request::Append { events, message_bytes, own_token_count } => (0..BODIES)
                .map(|seed| append_body(&mut Random::new(seed), events, message_bytes, own_token_count))
                .collect(),
            _ => vec![Vec::new()],
        }
    }
}
