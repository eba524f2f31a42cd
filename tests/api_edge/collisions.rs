//! Features that meet: message IDs, rewinds, replies, stops, redactions, forks and retries, in random order.
//! There are only a few IDs and texts, so they collide all the time.
//!
//! The test has no copy of the server's rules. It checks what a user would: after a success the transcript
//! has what was sent and has lost nothing else, and after a rejection nothing has changed.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::process::Node;
use support::rng::Rng;

use crate::harness::Client;

const IDS: [&str; 3] = ["a", "b", "c"];
const TEXTS: [&str; 3] = ["x", "y", "z"];
const CHATS: u64 = 32;
const STEPS: usize = 50;

#[tokio::test]
async fn a_write_does_all_that_it_says_or_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let server = Node::in_dir(dir.path()).with_env("FASTPACA_TOKEN_ESTIMATOR", "chars:4").start().unwrap();
    let client = Client::new(server.address());
    let seeds = match std::env::var("FASTPACA_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => {
            let cycles = std::env::var("FASTPACA_TEST_CYCLES").map_or(1, |cycles| cycles.parse().unwrap());
            (0..CHATS * cycles).collect()
        }
    };
    let mut faults = Vec::new();
    for seeds in seeds.chunks(CHATS as usize) {
        let runs = join_all(seeds.iter().map(|seed| User::new(&client, *seed).run())).await;
        faults.extend(runs.into_iter().filter_map(Result::err));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
}

#[derive(Clone, PartialEq, Debug)]
struct Event {
    seq: u64,
    id: String,
    /// `None` if it is redacted.
    text: Option<String>,
}

/// What a user can see of a conversation.
#[derive(Clone, PartialEq, Debug, Default)]
struct Seen {
    version: u64,
    transcript: Vec<Event>,
    /// With the rewound events.
    log: Vec<Event>,
    open: Value,
}

impl Seen {
    /// The events that a rewind keeps.
    fn kept(&self, to_seq: i64) -> &[Event] {
        let count = match u64::try_from(to_seq) {
            Ok(to_seq) => self.transcript.iter().filter(|event| event.seq <= to_seq).count(),
            Err(_) => self.transcript.len().saturating_sub(to_seq.unsigned_abs() as usize),
        };
        &self.transcript[..count]
    }

    fn was_redacted(&self, id: &str) -> bool {
        self.log.iter().any(|event| event.id == id && event.text.is_none())
    }
}

fn has(events: &[Event], (id, text): (&str, &str)) -> bool {
    events.iter().any(|event| event.id == id && event.text.as_deref() == Some(text))
}

/// A reply that the user has begun.
struct Open {
    path: String,
    writer: String,
    continues: Option<u64>,
    text: Option<&'static str>,
    /// The length of the log when it began.
    began_after: u64,
    saw_redaction: bool,
}

/// Describes a promise that was broken.
type Checked = Result<(), String>;

fn check(holds: bool, fault: &str) -> Checked {
    if holds { Ok(()) } else { Err(fault.to_owned()) }
}

struct User<'a> {
    client: &'a Client,
    seed: u64,
    rng: Rng,
    chat: String,
    before: Seen,
    after: Seen,
    open: Vec<Open>,
    /// Requests with an idempotency key that have succeeded.
    keyed: Vec<(String, Value)>,
    history: Vec<String>,
}

impl User<'_> {
    fn new(client: &Client, seed: u64) -> User<'_> {
        User {
            client,
            seed,
            rng: Rng::new(seed),
            chat: format!("chat-{seed}"),
            before: Seen::default(),
            after: Seen::default(),
            open: Vec::new(),
            keyed: Vec::new(),
            history: Vec::new(),
        }
    }

    async fn run(mut self) -> Checked {
        self.client.create(&self.chat).await;
        self.after = self.look().await;
        for _ in 0..STEPS {
            let checked = match self.rng.below(20) {
                0..8 => self.append().await,
                8 | 9 => self.rewind().await,
                10..14 => self.begin().await,
                14..16 => self.end().await,
                16 => self.redact().await,
                17 => self.fork().await,
                _ => self.retry().await,
            };
            let seed = self.seed;
            let history = &self.history;
            checked.map_err(|fault| {
                let before = &self.before.transcript;
                let after = &self.after.transcript;
                format!(
                    "FASTPACA_SEED={seed}: {fault}\n{}\nbefore: {before:?}\nafter: {after:?}",
                    history.join("\n")
                )
            })?;
        }
        Ok(())
    }

    async fn look(&self) -> Seen {
        let get = async |rest| self.client.get(&format!("{}{rest}", self.chat)).await.expect(200).json;
        let version = get("").await["version"].as_u64().unwrap();
        let mut seen = Seen { version, open: get("/replies").await["replies"].take(), ..Seen::default() };
        for stored in get("/events?limit=1000").await["events"].as_array().unwrap() {
            let texts = stored["parts"].as_array().unwrap().iter().filter_map(|part| part["text"].as_str());
            let event = Event {
                seq: stored["seq"].as_u64().unwrap(),
                id: stored["id"].as_str().unwrap_or_default().to_owned(),
                text: (stored["erased"] != true).then(|| texts.collect()),
            };
            seen.transcript.extend((stored["taken_back"] != true).then(|| event.clone()));
            seen.log.push(event);
        }
        seen
    }

    /// Sends a request, and looks at the conversation. `None` if it was rejected.
    async fn send(&mut self, method: Method, rest: &str, body: Value) -> Result<Option<Response>, String> {
        let response = self.client.send(method.clone(), &format!("{}/{rest}", self.chat), body.clone()).await;
        self.history.push(format!("{method} {rest} {body} -> {} {:.120}", response.status, response.text));
        let seen = self.look().await;
        self.before = std::mem::replace(&mut self.after, seen);
        check(response.status < 500, "the server failed")?;
        if !response.is_success() {
            return check(self.before == self.after, "a rejected request changed something").map(|()| None);
        }
        if body["idempotency_key"].is_string() {
            self.keyed.push((rest.to_owned(), body));
        }
        Ok(Some(response))
    }

    fn chance(&mut self, in_ten: usize) -> bool {
        self.rng.below(10) < in_ten
    }

    /// A seq of the log, often one of the last.
    fn seq(&mut self) -> u64 {
        let last_seq = self.after.log.len();
        let reach = *self.rng.pick(&[1, 3, 20]);
        last_seq.saturating_sub(self.rng.below(reach)) as u64
    }

    fn rewind_target(&mut self) -> i64 {
        if self.chance(4) {
            -1 - self.rng.below(2) as i64
        } else {
            self.seq().saturating_sub(self.rng.below(2) as u64) as i64
        }
    }

    /// Adds the conditions that any write may have.
    fn guarded(&mut self, mut body: Value, has_key: bool) -> Value {
        body["if_replying"] = json!(self.rng.pick(&["stop", "stop", "stop", "reject", "proceed"]));
        body["if_version"] = json!(self.chance(3).then_some(self.after.version));
        body["idempotency_key"] = json!(has_key.then(|| format!("key-{}", self.history.len())));
        body
    }

    /// Forgets the replies that the last request has stopped, and returns them.
    fn stopped(&mut self) -> Vec<Open> {
        let listed = self.after.open.as_array().unwrap().iter();
        let open: BTreeSet<_> =
            listed.map(|reply| format!("replies/{}", reply["id"].as_str().unwrap())).collect();
        self.open.extract_if(.., |reply| !open.contains(&reply.path)).collect()
    }

    /// Checks that these events stay, unless a reply has replaced them as it announced.
    fn check_stay(&self, events: &[Event], ended: &[Open]) -> Checked {
        let is_replaced = |event: &&Event| {
            ended.iter().any(|reply| {
                reply.continues.is_some_and(|seq| (seq..=reply.began_after).contains(&event.seq))
            })
        };
        let is_lost = |event: &Event| !self.after.transcript.contains(event);
        check(!events.iter().filter(|event| !is_replaced(event)).any(is_lost), "an event is lost")
    }

    async fn append(&mut self) -> Checked {
        let first = self.rng.below(IDS.len());
        let ids = (0..=usize::from(self.chance(2))).map(|next| IDS[(first + next) % IDS.len()]);
        let sent: Vec<_> = ids.map(|id| (id, *self.rng.pick(&TEXTS))).collect();
        let events = sent.iter().map(|(id, text)| {
            let role = if *id == "a" { "user" } else { "assistant" };
            json!({"id": id, "role": role, "parts": [{"type": "text", "text": text, "state": "done"}]})
        });
        let has_key = self.chance(6);
        let to_seq = self.chance(4).then(|| self.rewind_target());
        let body = json!({"format": "ai-sdk", "events": Vec::from_iter(events), "rewind_to": to_seq});
        let body = self.guarded(body, has_key);
        let Some(response) = self.send(Method::POST, "events", body).await? else { return Ok(()) };
        let stopped = self.stopped();
        let before = &self.before;
        let after = &self.after;

        // Nothing brings a redacted message back.
        let is_known = |message: &(&str, &str)| has(&before.log, *message) || before.was_redacted(message.0);
        let is_there = |message: &(&str, &str)| {
            let is_save = |event: &Event| event.id == message.0;
            let is_redacted = after.transcript.iter().any(|event| is_save(event) && event.text.is_none());
            has(&after.transcript, *message)
                || is_redacted
                || !stopped.is_empty() && has(&before.transcript, *message) && to_seq.is_none()
        };
        if response.status == 200 {
            let may_be_retry = to_seq.is_some() && !has_key;
            check(before == after, "a duplicate changed something")?;
            return check(
                sent.iter().all(|one| is_there(one) || may_be_retry && is_known(one)),
                "a new message was dropped",
            );
        }
        check(sent.iter().all(is_there), "a message was acknowledged and is not in the transcript")?;
        let is_new = |message: &&(&str, &str)| before.transcript.iter().all(|event| event.id != message.0);
        if let Some(last) = sent.last().filter(is_new) {
            check(
                has(after.kept(i64::MAX).rchunks(1).next().unwrap(), *last),
                "the transcript does not end with the message",
            )?;
        }

        let kept = before.kept(to_seq.unwrap_or(i64::MAX));
        self.check_stay(kept, if to_seq.is_some() { &[] } else { &stopped })?;
        let rewound = &before.transcript[kept.len()..];
        check(rewound.iter().all(|event| !after.transcript.contains(event)), "rewind_to left an event")
    }

    async fn rewind(&mut self) -> Checked {
        let to_seq = self.rewind_target();
        let has_key = self.chance(5);
        let body = self.guarded(json!({"to_seq": to_seq}), has_key);
        let Some(_) = self.send(Method::POST, "rewind", body).await? else { return Ok(()) };
        self.stopped();
        check(self.after.transcript == self.before.kept(to_seq), "the rewind kept other events than it named")
    }

    async fn begin(&mut self) -> Checked {
        let path = format!("replies/r{}", self.history.len());
        let continues = self.chance(5).then(|| self.seq());
        // A reply that the server abandons on a busy machine would look like the effect of a later request.
        let body = json!({"format": "ai-sdk", "continues": continues, "idle_seconds": 600});
        let body = self.guarded(body, false);
        let Some(begun) = self.send(Method::PUT, &path, body).await? else { return Ok(()) };
        let stopped = self.stopped();
        self.check_stay(&self.before.transcript, &stopped)?;
        let continued = self.after.transcript.iter().find(|event| Some(event.seq) == continues);
        check(continued.is_some() == continues.is_some(), "the reply continues an outdated save")?;
        let id = continued.map_or_else(|| self.rng.pick(&IDS).to_string(), |event| event.id.clone());
        let writer = begun.json["writer"].as_str().unwrap().to_owned();
        let text = self.chance(8).then(|| *self.rng.pick(&TEXTS));
        if let Some(text) = text {
            let chunks = json!([{"type": "start", "messageId": id}, {"type": "text-start", "id": "t"},
                {"type": "text-delta", "id": "t", "delta": text}, {"type": "text-end", "id": "t"}, {"type": "finish"}]);
            let write = format!("{path}/chunks?writer={writer}&from={}", begun.json["next"]);
            self.send(Method::POST, &write, json!({"chunks": chunks})).await?.unwrap();
        }
        let began_after = self.after.log.len() as u64;
        self.open.push(Open { path, writer, continues, text, began_after, saw_redaction: false });
        Ok(())
    }

    async fn end(&mut self) -> Checked {
        if self.open.is_empty() {
            return Ok(());
        }
        let reply = self.open.remove(self.rng.below(self.open.len()));
        let how = if self.chance(7) { format!("end?writer={}", reply.writer) } else { "stop".into() };
        let ended = self.send(Method::POST, &format!("{}/{how}", reply.path), json!({})).await?;
        let outcome = ended.ok_or("the reply cannot end")?.json;
        let may_be_dropped = reply.saw_redaction && outcome["status"] != "completed";
        if let Some(text) = reply.text.filter(|_| !may_be_dropped) {
            let continued = self.before.log.iter().find(|event| Some(event.seq) == reply.continues);
            let whole = continued.and_then(|event| event.text.clone()).unwrap_or_default() + text;
            let stored = self.after.transcript.iter().find(|event| outcome["seqs"][0] == event.seq);
            let is_stored = stored.is_some_and(|event| event.text == Some(whole));
            check(is_stored, "the reply has ended and its text is not in the transcript")?;
            let follows =
                |event: &Event| Some(event.seq) > stored.map(|it| it.seq) && event.seq <= reply.began_after;
            check(
                !self.after.transcript.iter().any(follows),
                "the reply is not at the end of the transcript",
            )?;
        }
        self.check_stay(&self.before.transcript, &[reply])
    }

    async fn redact(&mut self) -> Checked {
        let name = if self.chance(5) { self.rng.pick(&IDS).to_string() } else { self.seq().to_string() };
        let Some(_) = self.send(Method::DELETE, &format!("events/{name}"), json!({})).await? else {
            return Ok(());
        };
        self.stopped();
        self.open.iter_mut().for_each(|reply| reply.saw_redaction = true);
        let is_named = |event: &&Event| event.id == name || event.seq.to_string() == name;
        check(
            self.after.log.iter().filter(is_named).all(|event| event.text.is_none()),
            "the redaction missed a copy",
        )
    }

    /// Goes on in a fork of the whole transcript.
    async fn fork(&mut self) -> Checked {
        let fork = format!("chat-{}-{}", self.seed, self.history.len());
        let Some(last) = self.after.transcript.last().filter(|_| fork != self.chat) else { return Ok(()) };
        let fork_of = json!({"id": self.chat, "at_seq": last.seq});
        self.client.put(&fork, json!({"fork_of": fork_of})).await.expect(201);
        self.history.push(format!("fork {fork_of}"));
        self.chat = fork;
        self.open = Vec::new();
        self.keyed = Vec::new();
        let seen = self.look().await;
        self.before = std::mem::replace(&mut self.after, seen);
        check(self.after.transcript == self.before.transcript, "the fork has another transcript")
    }

    async fn retry(&mut self) -> Checked {
        // A write without a rewind is not remembered by its key if it changed nothing.
        self.keyed.retain(|(route, body)| route == "rewind" || body["rewind_to"].is_i64());
        if self.keyed.is_empty() {
            return Ok(());
        }
        let (route, body) = self.rng.pick(&self.keyed).clone();
        let is_accepted = self.send(Method::POST, &route, body).await?.is_some();
        check(is_accepted && self.before == self.after, "a retry was rejected or changed something")
    }
}
