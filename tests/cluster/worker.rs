//! A client that behaves like a good application. It may ask any node. If a write was not applied or its
//! outcome is unknown, it repeats it at another node with the same idempotency key. It remembers the newest
//! version that it was told.

mod agent;
mod editor;
mod quotes;

use crate::history::{History, Operation, Outcome, Request, Time};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use support::client::{Client, Response, message, text_of};
use support::cluster::Addresses;
use support::rng::Rng;

/// Longest wait for the response to a write. It is shorter than the server's own timeout, so the client may
/// not learn an outcome that the server knows, but never the other way round.
const WRITTEN_MAX: Duration = Duration::from_secs(5);

/// Longest wait for the response to a read. It is short, so that a node that hangs always has requests that
/// were sent just before.
const READ_MAX: Duration = Duration::from_millis(500);

/// How long an operation is retried.
const GIVE_UP: Duration = Duration::from_secs(90);

/// Delay before the next attempt. It is multiplied by a random number from one to four.
const RETRY: Duration = Duration::from_millis(10);

/// While a run waits for timers or for a recovery, all clients work only for the first quarter of each such
/// period, which saves CPU. They rest together, so that their operations overlap as much as without rests.
const PERIOD: Duration = Duration::from_millis(200);

const BATCH_MAX: usize = 5;
/// Maximum number of events of a tail.
const TAIL: usize = 5;
/// Maximum number of events of any page.
const PAGE: usize = 1_000;
/// Maximum number of events of a fork, so that copying does not take most of the time.
const FORKED_MAX: u64 = 100;

/// How many of the conversations are erased now and then, each by the client with its number.
///
/// - Only this client forks it. If a source is erased while it waits for a fork that never comes, its id
///   stays taken for minutes. So the client does not erase it for [`PIN_MAX`] after a fork has failed.
/// - Its idempotency keys are erased, too. So only appends to the others are repeated later.
const ERASED: usize = 4;

/// Longest time for which a source waits for a fork. Each new leader begins its three minutes again.
const PIN_MAX: Duration = Duration::from_secs(900);

/// How many of its newest appends a client may repeat. A conversation remembers the newest 1,000 keys, and
/// forgets older ones after ten minutes, or when a clock jumps.
const REPEATABLE: usize = 100;

/// The settings of a conversation whose window has everything since the last compaction.
pub(crate) fn settings() -> Value {
    json!({"token_budget": 1_000_000, "policy": {"strategy": "manual"}})
}

/// Number of requests of all clients, by their result.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) responded: AtomicUsize,
    /// The connection was rejected.
    pub(crate) unreachable: AtomicUsize,
    /// The server responded that it did not apply the request.
    pub(crate) rejected: AtomicUsize,
    /// The connection broke, or no response arrived in time.
    pub(crate) cut_off: AtomicUsize,
    /// The server responded that the outcome is unknown.
    pub(crate) unknown: AtomicUsize,
}

/// State that all clients of a run share.
pub(crate) struct Run {
    pub(crate) ids: Vec<String>,
    pub(crate) addresses: Addresses,
    pub(crate) history: History,
    pub(crate) counts: Counts,
    /// Responses that the API does not allow.
    pub(crate) findings: Mutex<Vec<String>>,
    /// The time of the history before which no client rests. See [`PERIOD`].
    pub(crate) busy_until: AtomicU64,
    pub(crate) stop: AtomicBool,
}

impl Run {
    /// Keeps the clients from resting for this long.
    pub(crate) fn stay_busy(&self, duration: Duration) {
        self.busy_until.store(self.history.now() + duration.as_nanos() as Time, Ordering::Relaxed);
    }

    /// Waits for the end of a rest, if there is one.
    pub(crate) async fn rest(&self) {
        let now = self.history.now();
        let into = Duration::from_nanos(now % PERIOD.as_nanos() as Time);
        if into >= PERIOD / 4 && now >= self.busy_until.load(Ordering::Relaxed) {
            tokio::time::sleep(PERIOD - into).await;
        }
    }
}

pub(crate) struct Worker {
    run: Arc<Run>,
    number: usize,
    rng: Rng,
    /// Number of names that were given to appends and forks.
    names: usize,
    /// The newest version that the client was told, by conversation.
    versions: HashMap<usize, u64>,
    acknowledged: VecDeque<Acknowledged>,
    clients: HashMap<(SocketAddr, Duration), Client>,
    /// When a node last got a request to fork the conversation of this client, and did not carry it out.
    fork_failed: Option<Instant>,
    edited: Option<editor::Edited>,
    /// The paths of the logs in which a recalled message was redacted.
    redacted: Vec<String>,
}

/// An acknowledged append, with the position in its response.
#[derive(Clone)]
struct Acknowledged {
    conversation: usize,
    request: Request,
    body: Value,
    first_seq: u64,
}

/// The result of an attempt.
enum Attempt {
    Responded(Response),
    NotApplied,
    Unknown,
}

impl Worker {
    pub(crate) fn new(run: Arc<Run>, number: usize, rng: Rng) -> Worker {
        Worker {
            run,
            number,
            rng,
            names: 0,
            versions: HashMap::new(),
            acknowledged: VecDeque::new(),
            clients: HashMap::new(),
            fork_failed: None,
            edited: None,
            redacted: Vec::new(),
        }
    }

    /// Runs until the run is stopped.
    pub(crate) async fn work(mut self) {
        while !self.run.stop.load(Ordering::Relaxed) {
            self.run.rest().await;
            let conversation = self.rng.below(self.run.ids.len());
            match self.rng.below(100) {
                0..1 => self.checkpoint(conversation).await,
                1..2 => self.retain(conversation).await,
                2..3 => _ = self.run_agent().await,
                3..4 => _ = self.claim_turn().await,
                4..5 => _ = self.redact_recalled().await,
                5..39 => self.append(conversation, 1).await,
                39..42 => _ = self.edit().await,
                42..43 => self.overflow(conversation).await,
                43..52 => {
                    let count = 2 + self.rng.below(BATCH_MAX - 1);
                    self.append(conversation, count).await;
                }
                52..56 => self.compact(conversation).await,
                56..59 => self.rewind(conversation).await,
                59..60 if conversation >= ERASED => self.fork(conversation).await,
                // Fewer than half of the clients do this, and often another write comes first.
                60..62 if self.number < ERASED => self.start_over().await,
                62..74 => drop(self.read(conversation, Request::Read).await),
                74..78 => drop(self.read(conversation, Request::ReadWindow).await),
                78..86 => drop(self.read(conversation, Request::ReadTail { limit: TAIL }).await),
                86..95 => {
                    let min_version = self.versions.get(&conversation).copied();
                    drop(self.read(conversation, Request::ReadLocal { min_version }).await);
                    // Read again immediately, usually at another node: no node may lack what another one has
                    // shown.
                    drop(self.read(conversation, Request::Read).await);
                }
                95..97 => drop(self.read(conversation, Request::ReadLocal { min_version: None }).await),
                _ => self.append_again().await,
            }
        }
        for log in std::mem::take(&mut self.redacted) {
            self.check_redacted(&log).await;
        }
    }

    async fn append(&mut self, conversation: usize, count: usize) {
        let key = self.name();
        let texts: Vec<String> = (0..count).map(|part| format!("{key}.{part}")).collect();
        let mut body = match &texts[..] {
            [text] => json!({"event": message(text)}),
            texts => json!({"events": texts.iter().map(|text| message(text)).collect::<Vec<_>>()}),
        };
        body["idempotency_key"] = json!(key);
        let path = self.events_path(conversation);
        let request = Request::Append { key, texts };
        let mut operation = self.begin(conversation, request.clone());
        if let Some(response) = self.ask(&mut operation, Method::POST, &path, Some(&body)).await {
            operation.outcome = self.appended(&operation, &response);
            if let Outcome::Appended { first_seq, .. } = operation.outcome
                && conversation >= ERASED
            {
                self.acknowledged.push_back(Acknowledged { conversation, request, body, first_seq });
                if self.acknowledged.len() > REPEATABLE {
                    self.acknowledged.pop_front();
                }
            }
        }
        self.end(operation);
    }

    /// Repeats an append that was acknowledged earlier. Every node must recognise it.
    async fn append_again(&mut self) {
        if self.acknowledged.is_empty() {
            return;
        }
        let Acknowledged { conversation, request, body, first_seq } =
            self.rng.pick(self.acknowledged.make_contiguous()).clone();
        let path = self.events_path(conversation);
        let mut operation = self.begin(conversation, request);
        let Some(response) = self.ask(&mut operation, Method::POST, &path, Some(&body)).await else { return };
        let known = matches!(
            self.appended(&operation, &response),
            Outcome::Appended { first_seq: again, .. } if again == first_seq
        );
        if response.json["deduped"] != true || !known {
            self.find(format!("{operation:?} was at {first_seq} and got {response:?}"));
        }
    }

    fn events_path(&self, conversation: usize) -> String {
        format!("/v1/conversations/{}/events", self.run.ids[conversation])
    }

    fn appended(&self, operation: &Operation, response: &Response) -> Outcome {
        let first_seq = response.json["seq"].as_u64().or(response.json["first_seq"].as_u64());
        match (response.status, first_seq) {
            (200 | 201, Some(first_seq)) => {
                Outcome::Appended { first_seq, version: response.json["version"].as_u64() }
            }
            _ => self.failed(operation, response),
        }
    }

    /// Replaces all events that a previous read saw by a summary.
    async fn compact(&mut self, conversation: usize) {
        let Some(Outcome::Saw { version, last_seq }) = self.read(conversation, Request::Read).await else {
            return;
        };
        if last_seq == 0 {
            return;
        }
        let summary = message(&format!("so far, by {} at {version}", self.number));
        // A `read_version` makes it another command. `force` lets it cover a log that was all rewound.
        let read_version = *self.rng.pick(&[None, Some(version)]);
        let body = json!({"from_seq": 1, "to_seq": last_seq, "replacement": [summary], "if_version": version,
                          "read_version": read_version, "force": read_version.is_none()});
        self.change(conversation, Request::Compact { if_version: version }, "compact", &body).await;
    }

    /// Writes an entry of a graph's checkpoints at one node, and reads it at another. Entries add no version,
    /// so the history leaves them out. The digests of the replicas have them.
    async fn checkpoint(&mut self, conversation: usize) {
        let path = format!("/v1/conversations/{}/checkpoints", self.run.ids[conversation]);
        let Some(seen) = self.served(Method::GET, &path, None).await else { return };
        let key = format!("{:08x}{:08x}", self.number, self.rng.below(1 << 30));
        let entry = json!({"key": key, "data": key});
        let body = json!({"cursor": seen["cursor"], "add": [entry]});
        let Some(written) = self.served(Method::POST, &path, Some(&body)).await else { return };
        let cursor = written["cursor"].as_str().unwrap_or_default();
        let Some(read) = self.served(Method::GET, &format!("{path}?cursor={cursor}&keys={key}"), None).await
        else {
            return;
        };
        // An erasure resets the entries.
        assert!(read["reset"] == true || read["entries"] == json!([entry]), "{entry} became {read}");
    }

    /// Gives the conversation a retention period that outlasts the run. That adds no version, so the history
    /// leaves it out. The digests of the replicas have it.
    async fn retain(&mut self, conversation: usize) {
        let path = format!("/v1/conversations/{}/retention", self.run.ids[conversation]);
        let days = 1 + self.rng.below(3);
        let keys = [format!("key-{}", self.rng.below(3))];
        let period = json!({"seconds": days * 86_400, "grace_seconds": 86_400, "keys": keys});
        self.served(Method::PUT, &path, Some(&period)).await;
    }

    /// The body of a successful response of any node. There is no second attempt.
    async fn served(&mut self, method: Method, path: &str, body: Option<&Value>) -> Option<Value> {
        let address = *self.rng.pick(&self.run.addresses.all());
        let client = self.clients.entry((address, READ_MAX)).or_insert_with(|| Client::at(address, READ_MAX));
        client
            .request(method, path, body)
            .await
            .ok()
            .filter(Response::is_success)
            .map(|response| response.json)
    }

    async fn overflow(&mut self, conversation: usize) {
        let Some(Outcome::Saw { version, .. }) = self.read(conversation, Request::Read).await else { return };
        // Each version has its own limit, so that no report is taken for a retry.
        let body =
            json!({"receipt": format!("0c1e09aa.1.{}", 4_000_000 + 2 * version), "if_version": version});
        self.change(conversation, Request::Overflow { if_version: version }, "overflow", &body).await;
    }

    /// Rewinds some of the newest events of the window, and sometimes appends a replacement.
    async fn rewind(&mut self, conversation: usize) {
        let Some(Outcome::SawWindow { version, seqs }) = self.read(conversation, Request::ReadWindow).await
        else {
            return;
        };
        if seqs.is_empty() {
            return;
        }
        let to_seq = self.rng.pick(&seqs[seqs.len().saturating_sub(BATCH_MAX)..]) - 1;
        let mut body = json!({"if_version": version});
        if self.rng.below(2) == 0 {
            body["idempotency_key"] = json!(self.name());
        }
        if self.rng.below(2) == 0 {
            body["to_seq"] = json!(to_seq);
            return self
                .change(conversation, Request::Rewind { if_version: version, to_seq }, "rewind", &body)
                .await;
        }
        let text = format!("{}.0", self.name());
        body["rewind_to"] = json!(to_seq);
        body["event"] = message(&text);
        let request = Request::Regenerate { if_version: version, to_seq, texts: vec![text] };
        self.change(conversation, request, "events", &body).await;
    }

    /// Changes the window as the client has seen it. It is not repeated after an unknown outcome, because a
    /// conflict could then be caused by its own first attempt.
    async fn change(&mut self, conversation: usize, request: Request, action: &str, body: &Value) {
        let path = format!("/v1/conversations/{}/{action}", self.run.ids[conversation]);
        let mut operation = self.begin(conversation, request);
        operation.outcome = Outcome::NotApplied;
        let deadline = Instant::now() + GIVE_UP;
        while Instant::now() < deadline {
            match self.attempt(&mut operation, Method::POST, &path, Some(body)).await {
                Attempt::Responded(response) => {
                    operation.outcome = self.changed(&operation, &response);
                    break;
                }
                Attempt::Unknown => {
                    operation.outcome = Outcome::Unknown;
                    break;
                }
                Attempt::NotApplied => self.pause().await,
            }
        }
        self.end(operation);
    }

    fn changed(&self, operation: &Operation, response: &Response) -> Outcome {
        let version = response.json["version"].as_u64();
        let current = response.json["current_version"].as_u64();
        match (response.status, response.error(), version, current) {
            (200 | 201, _, Some(version), _) => Outcome::Changed { version },
            (409, "conflict", _, Some(version)) => Outcome::Conflict { version },
            // `if_version` is judged first, so only an erased conversation makes a summary stale here.
            (409, "stale_summary", ..) => Outcome::Missing,
            _ => self.failed(operation, response),
        }
    }

    /// Erases the conversation of this client as it has just read it, and creates it again.
    async fn start_over(&mut self) {
        let conversation = self.number;
        if self.rng.below(2) == 0 {
            // It is still being copied when its source is erased.
            self.fork(conversation).await;
        }
        if self.fork_failed.is_some_and(|at| at.elapsed() < PIN_MAX) {
            return;
        }
        let Some(Outcome::Saw { version, last_seq }) = self.read(conversation, Request::Read).await else {
            return;
        };
        let whole = Request::ReadTail { limit: PAGE };
        let Some(Outcome::SawTail(log)) = self.read(conversation, whole).await else { return };
        if log.len() as u64 != last_seq {
            return;
        }
        let path = format!("/v1/conversations/{}", self.run.ids[conversation]);
        let erasure = format!("{path}?erase=true&if_version={version}");
        let mut operation = self.begin(conversation, Request::StartOver { if_version: version, log });
        if let Some(response) = self.ask(&mut operation, Method::DELETE, &erasure, None).await {
            // No other client erases it. So if it is missing after an unknown outcome, that attempt was
            // applied.
            let is_erased =
                response.status == 202 || (response.status == 404 && operation.outcome == Outcome::Unknown);
            operation.outcome = if is_erased {
                self.create_again(&mut operation, &path).await
            } else {
                self.changed(&operation, &response)
            };
        }
        self.end(operation);
    }

    async fn create_again(&mut self, operation: &mut Operation, path: &str) -> Outcome {
        let erased_at = self.run.history.now();
        match self.ask(operation, Method::PUT, path, Some(&settings())).await {
            Some(response) if matches!(response.status, 200 | 201) => Outcome::StartedOver { erased_at },
            Some(response) => self.failed(operation, &response),
            None => {
                self.find(format!("{operation:?}: the id was not free again within {GIVE_UP:?}"));
                Outcome::Unknown
            }
        }
    }

    /// Forks the conversation, and reads the fork immediately, when most of it is not copied yet.
    async fn fork(&mut self, conversation: usize) {
        let Some(Outcome::Saw { last_seq, .. }) = self.read(conversation, Request::Read).await else {
            return;
        };
        let at_seq = self.rng.below(last_seq.min(FORKED_MAX) as usize + 1) as u64;
        let name = self.name();
        let source = &self.run.ids[conversation];
        let id = format!("{source}-fork-{name}");
        let path = format!("/v1/conversations/{id}");
        let body = json!({"fork_of": {"id": source, "at_seq": at_seq}});
        let mut operation = self.begin(conversation, Request::Fork { id, at_seq });
        if let Some(response) = self.ask(&mut operation, Method::PUT, &path, Some(&body)).await {
            operation.outcome = match response.status {
                200 | 201 => self.forked(&mut operation, &path).await,
                _ => self.failed(&operation, &response),
            };
        }
        self.end(operation);
    }

    async fn forked(&mut self, operation: &mut Operation, path: &str) -> Outcome {
        let page = format!("{path}/events?limit={PAGE}");
        match self.ask(operation, Method::GET, &page, None).await {
            Some(response) => match response.json["events"].as_array() {
                Some(events) => Outcome::Forked(events.iter().map(seq_and_text).collect()),
                None => self.failed(operation, &response),
            },
            None => Outcome::Unknown,
        }
    }

    /// Repeats a request until it gets a response. If none arrives, the outcome says whether it may have been
    /// applied.
    async fn ask(
        &mut self,
        operation: &mut Operation,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Option<Response> {
        operation.outcome = Outcome::NotApplied;
        let deadline = Instant::now() + GIVE_UP;
        while Instant::now() < deadline {
            match self.attempt(operation, method.clone(), path, body).await {
                Attempt::Responded(response) => return Some(response),
                Attempt::Unknown => operation.outcome = Outcome::Unknown,
                Attempt::NotApplied => {}
            }
            self.pause().await;
        }
        None
    }

    /// Repeats a read until it gets a response. Only the last attempt is recorded, because it is unknown what
    /// the earlier ones saw. Returns `None` if no response arrived.
    async fn read(&mut self, conversation: usize, request: Request) -> Option<Outcome> {
        let id = &self.run.ids[conversation];
        let path = match &request {
            Request::ReadTail { limit } => format!("/v1/conversations/{id}/tail?limit={limit}"),
            Request::ReadWindow => format!("/v1/conversations/{id}/window"),
            Request::ReadLocal { min_version: Some(version) } => {
                format!("/v1/conversations/{id}?consistency=local&min_version={version}")
            }
            Request::ReadLocal { .. } => format!("/v1/conversations/{id}?consistency=local"),
            _ => format!("/v1/conversations/{id}"),
        };
        let deadline = Instant::now() + GIVE_UP;
        while Instant::now() < deadline {
            let mut operation = self.begin(conversation, request.clone());
            if let Attempt::Responded(response) = self.attempt(&mut operation, Method::GET, &path, None).await
            {
                operation.outcome = self.saw(&operation, &response);
                let outcome = operation.outcome.clone();
                self.end(operation);
                return Some(outcome);
            }
            self.pause().await;
        }
        None
    }

    fn saw(&self, operation: &Operation, response: &Response) -> Outcome {
        let version = response.json["version"].as_u64();
        let last_seq = response.json["last_seq"].as_u64();
        match (response.status, &operation.request, version, last_seq, response.json["events"].as_array()) {
            (200, Request::ReadTail { .. }, _, _, Some(events)) => {
                Outcome::SawTail(events.iter().map(seq_and_text).collect())
            }
            (200, Request::ReadWindow, Some(version), _, _) => {
                Outcome::SawWindow { version, seqs: events_in(&response.json) }
            }
            (200, _, Some(version), Some(last_seq), _) => Outcome::Saw { version, last_seq },
            _ => self.failed(operation, response),
        }
    }

    /// The outcome of a response that is no success. The checker knows when a conversation may be missing.
    fn failed(&self, operation: &Operation, response: &Response) -> Outcome {
        if response.status == 404 {
            return Outcome::Missing;
        }
        self.find(format!("{operation:?} got {response:?}"));
        Outcome::Unknown
    }

    fn find(&self, finding: String) {
        self.run.findings.lock().expect("nobody panics with the lock").push(finding);
    }

    /// Sends a request to any node. The first attempt of a write always goes to the same node, so that the
    /// writes of other clients continue if this node hangs.
    async fn attempt(
        &mut self,
        operation: &mut Operation,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Attempt {
        let addresses = self.run.addresses.all();
        let is_write = method != Method::GET;
        let is_first = operation.attempts == 0;
        operation.node = match is_write && is_first {
            true => self.number % addresses.len(),
            false => self.rng.below(addresses.len()),
        };
        operation.attempts += 1;
        let address = addresses[operation.node];
        let limit = if is_write { WRITTEN_MAX } else { READ_MAX };
        let client = self.clients.entry((address, limit)).or_insert_with(|| Client::at(address, limit));
        let response = client.request(method, path, body).await;
        let forks = is_write && matches!(operation.request, Request::Fork { .. });
        let has_failed =
            response.as_ref().map_or_else(|error| !error.is_connect(), |response| response.status == 503);
        if forks && has_failed && operation.conversation < ERASED {
            self.fork_failed = Some(Instant::now());
        }
        let counts = &self.run.counts;
        let (count, attempt) = match response {
            Err(error) if error.is_connect() => (&counts.unreachable, Attempt::NotApplied),
            Err(_) => (&counts.cut_off, Attempt::Unknown),
            Ok(response) => match (response.status, response.error()) {
                (503, "unknown_outcome") => (&counts.unknown, Attempt::Unknown),
                (503 | 429, _) => (&counts.rejected, Attempt::NotApplied),
                // A node's own replica may not have a conversation yet that was just created at another node.
                (404, _) if matches!(operation.request, Request::ReadLocal { .. }) => {
                    (&counts.rejected, Attempt::NotApplied)
                }
                _ => (&counts.responded, Attempt::Responded(response)),
            },
        };
        count.fetch_add(1, Ordering::Relaxed);
        attempt
    }

    /// A name that no other append or fork of the run has.
    fn name(&mut self) -> String {
        self.names += 1;
        format!("{}-{}", self.number, self.names)
    }

    fn begin(&self, conversation: usize, request: Request) -> Operation {
        Operation {
            client: self.number,
            conversation,
            node: 0,
            called: self.run.history.now(),
            returned: 0,
            request,
            outcome: Outcome::Unknown,
            attempts: 0,
        }
    }

    fn end(&mut self, mut operation: Operation) {
        operation.returned = self.run.history.now();
        if let Some(version) = operation.outcome.version() {
            let newest = self.versions.entry(operation.conversation).or_default();
            *newest = version.max(*newest);
        }
        self.run.history.push(operation);
    }

    async fn pause(&mut self) {
        let factor = 1 + self.rng.below(4) as u32;
        tokio::time::sleep(RETRY * factor).await;
    }
}

/// The seq and the text of an event of the log.
pub(crate) fn seq_and_text(event: &Value) -> (u64, String) {
    (event["seq"].as_u64().unwrap_or_default(), text_of(event).to_owned())
}

/// The seqs of the events in a window. A summary has a `to_seq`, too.
fn events_in(window: &Value) -> Vec<u64> {
    let messages = window["messages"].as_array().into_iter().flatten();
    let events = messages.filter(|message| message["to_seq"].is_null());
    events.filter_map(|event| event["seq"].as_u64()).collect()
}
