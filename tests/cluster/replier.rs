//! A client that streams one reply after another into a conversation of its own, at any node. It writes,
//! takes over, ends and stops them, while a reader follows each. It checks that the reader saw every chunk
//! once and in order, and that the log has each reply once, with all text that was acknowledged or read.
//! It also queues messages and withdraws some. The others must follow the reply, once and in order.
//! Between replies, it sometimes rates a message and switches between its versions.

use crate::worker::Run;
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use support::client::{Client, Response, message, text_of};
use support::cluster::Addresses;
use support::rng::Rng;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Longest wait for a response, or for a chunk, before another node is tried.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(30);
/// How long a request is retried, and how long a reader may take to catch up.
const GIVE_UP: Duration = Duration::from_secs(120);

macro_rules! ensure {
    ($holds:expr, $($finding:tt)+) => {
        if !$holds {
            return Err(format!($($finding)+));
        }
    };
}

pub(crate) struct Replier {
    run: Arc<Run>,
    path: String,
    rng: Rng,
    clients: HashMap<SocketAddr, Client>,
    /// The last event that was checked.
    seq: u64,
    /// Whether an attempt of the last request got no response. That attempt may still be applied, later than
    /// the requests after it.
    was_repeated: bool,
}

impl Replier {
    pub(crate) fn new(run: Arc<Run>, number: usize, rng: Rng) -> Replier {
        let path = format!("/v1/conversations/replies-{number}");
        Replier { run, path, rng, clients: HashMap::new(), seq: 0, was_repeated: false }
    }

    /// Works until the run stops. Returns the number of replies, or what is wrong.
    pub(crate) async fn work(mut self) -> Result<usize, String> {
        self.send(Method::PUT, "", json!({"policy": "auto"})).await?;
        let mut turns = 0;
        while !self.run.stop.load(Ordering::Relaxed) {
            let name = format!("r{turns}");
            self.turn(&name).await.map_err(|finding| format!("{}/replies/{name}: {finding}", self.path))?;
            if self.seq > 0 && self.rng.below(4) == 0 {
                self.try_another(&name)
                    .await
                    .map_err(|finding| format!("{} after {name}: {finding}", self.path))?;
            }
            turns += 1;
        }
        let late = self.new_events().await?;
        ensure!(late.is_empty(), "{} got events after its last reply: {late:?}", self.path);
        Ok(turns)
    }

    async fn turn(&mut self, name: &str) -> Result<(), String> {
        let path = format!("/replies/{name}");
        // The replicas must also agree on the hints that are stored for these.
        let metadata =
            json!({"job": name, "window": {"billed_tokens": 40 + self.seq, "pinned": name.ends_with('3')}});
        let idle = dies(name).then_some(5);
        let begin = |take_over| json!({"format": "text", "metadata": metadata, "take_over": take_over, "idle_seconds": idle});
        let mut begun = self.send(Method::PUT, &path, begin(false)).await?;
        let (text, total) = watch::channel(None);
        let stream = format!("{}{path}/stream", self.path);
        let rng = self.rng.split(self.seq);
        let reader = tokio::spawn(read(self.run.addresses.clone(), stream, rng, total));

        let mut acknowledged = BTreeMap::new();
        let mut writer = None;
        let mut may_be_fenced = false;
        // A repeated beginning names no writer, so that is a reason to take over, too.
        for round in 0..1 + self.rng.below(2) {
            if round > 0 || begun.json["writer"].is_null() {
                begun = self.send(Method::PUT, &path, begin(true)).await?;
                may_be_fenced |= self.was_repeated;
            }
            let (Some(new), Some(mut next)) = (begun.json["writer"].as_str(), begun.json["next"].as_u64())
            else {
                ensure!(has_ended(&begun), "the beginning: {begun:?}");
                break;
            };
            ensure!(acknowledged.keys().all(|number| *number < next), "chunks were lost: {begun:?}");
            if let Some(old) = writer.replace(new.to_owned()) {
                let fenced = format!("{path}/chunks?writer={old}&from={next}");
                let fenced = self.send(Method::POST, &fenced, json!({"chunks": ["fenced "]})).await?;
                ensure!(fenced.error() == "taken_over" || fenced.status == 404, "the old writer: {fenced:?}");
            }
            for _ in 0..self.rng.below(8) {
                let numbers = next..next + self.rng.below(4) as u64;
                let chunks: Vec<String> = numbers.clone().map(|number| format!("{new}.{number} ")).collect();
                let to = format!("{path}/chunks?writer={new}&from={next}");
                let written = self.send(Method::POST, &to, json!({"chunks": chunks})).await?;
                if has_ended(&written) || may_be_fenced && written.error() == "taken_over" {
                    break;
                }
                next = numbers.end;
                ensure!(written.json["next"] == next, "chunks {numbers:?}: {written:?}");
                acknowledged.extend(numbers.zip(chunks));
            }
        }
        let queued = self.queue(name).await?;
        let asks = self.end(&path, writer.filter(|_| !may_be_fenced)).await?;

        let mut events = self.new_events().await?;
        if asks {
            ensure!(
                events.pop().is_some_and(|last| last["role"] == "user"),
                "the user message is not the last"
            );
        }
        let joined = events.split_off(events.len().saturating_sub(queued.len()));
        ensure!(joined.iter().map(text_of).eq(&queued), "queued {queued:?}, but {joined:?} have joined");
        let is_ours = |event: &Value| {
            let metadata = &event["metadata"];
            let report = &event["metadata"]["reply"];
            let has_reason = metadata["interrupted"] != "failed" || report["error"]["message"] == path;
            metadata["job"] == name && report["finish_reason"].is_string() && has_reason
        };
        ensure!(events.len() <= 1 && events.iter().all(is_ours), "the log has {events:?}");
        let said = events.first().map_or("", text_of);
        let chunks: Vec<&str> = said.split_inclusive(' ').collect();
        let is_kept =
            |(number, chunk): (&u64, &String)| chunks.get(*number as usize) == Some(&chunk.as_str());
        ensure!(acknowledged.iter().all(is_kept), "{said:?} lacks some of {acknowledged:?}");
        text.send_replace(Some(chunks.len()));
        let read = timeout(GIVE_UP, reader).await.map_err(|_| "the reader does not end")?.unwrap()?;
        ensure!(read.len() <= chunks.len() && read == chunks[..read.len()], "read {read:?} of {said:?}");
        Ok(())
    }

    /// Returns the texts of the messages that it has not withdrawn. Sometimes it then falls silent, like a
    /// writer that was killed, until the server has ended the reply.
    async fn queue(&mut self, name: &str) -> Result<Vec<String>, String> {
        let mut texts = Vec::new();
        for n in 0..self.rng.below(4) {
            let text = format!("{name}.{n}");
            let body = json!({"event": message(&text), "if_replying": "queue", "idempotency_key": text});
            let sent = self.send(Method::POST, "/events", body).await?;
            ensure!(sent.status < 300, "the queued message: {sent:?}");
            if let Some(number) = sent.json["queued"].as_u64().filter(|_| self.rng.below(4) == 0) {
                let withdrawn = self.send(Method::DELETE, &format!("/queue/{number}"), Value::Null).await?;
                if withdrawn.status == 200 {
                    continue;
                }
                ensure!(withdrawn.error() == "joined", "the withdrawal: {withdrawn:?}");
            }
            texts.push(text);
        }
        let deadline = Instant::now() + GIVE_UP;
        while dies(name)
            && self.send(Method::GET, "/queue", Value::Null).await?.json["queue"] == "awaits_reply"
        {
            ensure!(Instant::now() < deadline, "{texts:?} are still queued");
            sleep(RETRY).await;
        }
        Ok(texts)
    }

    /// Replaces the last event, rates the old one, and switches back to it.
    async fn try_another(&mut self, name: &str) -> Result<(), String> {
        let old = self.seq;
        let other = json!({"event": message("another"), "rewind_to": -1, "idempotency_key": name});
        self.send(Method::POST, "/events", other).await?;
        let rated = self.send(Method::PATCH, &format!("/events/{old}/metadata"), json!({name: 1})).await?;
        // Without a version, a late attempt would rewind the next reply.
        let version = self.send(Method::GET, "", Value::Null).await?.json["version"].take();
        let switched =
            self.send(Method::POST, "/switch", json!({"to_seq": old, "if_version": version})).await?;
        let was_done = self.was_repeated && switched.error() == "conflict";
        ensure!(switched.json["seq"] == old + 2 || was_done, "the switch: {switched:?}");
        let events = self.new_events().await?;
        let is_back =
            |copy: &Value| copy["metadata"][name] == 1 && copy["metadata"] == rated.json["metadata"];
        let is_done_once =
            matches!(&events[..], [other, copy] if other["taken_back"] == true && is_back(copy));
        ensure!(is_done_once, "the log has {events:?}");
        Ok(())
    }

    /// Ends the reply in one of the possible ways. Returns whether a user message was appended after it.
    async fn end(&mut self, path: &str, writer: Option<String>) -> Result<bool, String> {
        let way = self.rng.below(4);
        if way == 0 {
            let user_message =
                json!({"event": message("wait"), "if_replying": "stop", "idempotency_key": path});
            let appended = self.send(Method::POST, "/events", user_message).await?;
            ensure!(appended.status < 300, "the user message: {appended:?}");
            return Ok(true);
        }
        let stop = format!("{path}/stop");
        let first = match writer {
            Some(writer) if way != 1 => format!("{path}/end?writer={writer}"),
            _ => stop.clone(),
        };
        let ended = self.send(Method::POST, &first, json!({"error": (way == 2).then_some(path)})).await?;
        let again = self.send(Method::POST, &stop, json!({})).await?;
        ensure!(again.status == 200 || has_ended(&again), "the stop: {again:?}");
        let is_same = ["status", "seqs", "version"].iter().all(|name| ended.json[name] == again.json[name]);
        ensure!(is_same || has_ended(&ended) || has_ended(&again), "ended twice: {ended:?}, {again:?}");
        Ok(false)
    }

    async fn new_events(&mut self) -> Result<Vec<Value>, String> {
        let page = self.send(Method::GET, &format!("/events?cursor={}", self.seq), Value::Null).await?;
        let events = page.json["events"].as_array().ok_or_else(|| format!("the log: {page:?}"))?.clone();
        self.seq += events.len() as u64;
        Ok(events)
    }

    /// Repeats a request at any node until it is accepted or rejected. All of them are safe to repeat.
    async fn send(&mut self, method: Method, path: &str, body: Value) -> Result<Response, String> {
        let path = format!("{}{path}", self.path);
        let body = Some(&body).filter(|body| !body.is_null());
        let deadline = Instant::now() + GIVE_UP;
        self.was_repeated = false;
        self.run.rest().await;
        loop {
            let address = *self.rng.pick(&self.run.addresses.all());
            let client = self.clients.entry(address).or_insert_with(|| Client::at(address, SILENCE_MAX));
            match client.request(method.clone(), &path, body).await {
                Ok(response) if response.status <= 500 => return Ok(response),
                failed => ensure!(Instant::now() < deadline, "{method} {path}: {failed:?}"),
            }
            self.was_repeated = true;
            sleep(RETRY).await;
        }
    }
}

/// Whether the writer of this reply dies while messages are queued.
fn dies(name: &str) -> bool {
    name == "r2" || name.ends_with("50")
}

/// Whether a request came too late. A long fault or a jump of a clock abandons a reply, and may forget it.
fn has_ended(response: &Response) -> bool {
    response.error() == "reply_ended" || response.status == 404
}

/// Reads a reply with as many connections as it takes, until it has `total` chunks or the reply is forgotten.
async fn read(
    addresses: Addresses,
    path: String,
    mut rng: Rng,
    mut total: watch::Receiver<Option<usize>>,
) -> Result<Vec<String>, String> {
    let http = support::client::http_client().read_timeout(SILENCE_MAX).build().unwrap();
    let mut chunks = Vec::new();
    while total.borrow_and_update().is_none_or(|total| chunks.len() < total) && total.has_changed().is_ok() {
        let url = format!("http://{}{path}?from={}", rng.pick(&addresses.all()), chunks.len());
        match timeout(SILENCE_MAX, http.get(url).send()).await {
            Ok(Ok(response)) if response.status() == 404 => break,
            Ok(Ok(response)) if response.status() == 200 => {
                let upto = chunks.len() + 1 + rng.below(12);
                read_on(response, &mut chunks, upto).await?;
            }
            _ => {}
        }
        sleep(RETRY).await;
    }
    Ok(chunks)
}

/// Reads one connection until it ends or there are `upto` chunks.
async fn read_on(
    mut response: reqwest::Response,
    chunks: &mut Vec<String>,
    upto: usize,
) -> Result<(), String> {
    let mut received = String::new();
    while chunks.len() < upto
        && let Ok(Some(bytes)) = response.chunk().await
    {
        received.push_str(std::str::from_utf8(&bytes).unwrap());
        while let Some(end) = received.find("\n\n") {
            let event: String = received.drain(..end + 2).collect();
            let field = |name| event.lines().find_map(|line| line.strip_prefix(name)).map(str::trim_start);
            let Some((id, data)) = field("id:").zip(field("data:")) else { continue };
            ensure!(id.ends_with(&format!(":{}", chunks.len())), "chunk {id} came after {chunks:?}");
            chunks.push(serde_json::from_str(data).map_err(|error| format!("{event:?}: {error}"))?);
        }
    }
    Ok(())
}
