//! A message stays the same message when edits and switches give it new seqs.
//!
//! The walk names messages by any seq that they have had. Its model knows nothing of copies: only each
//! message's name, and what has happened to it. `FASTPACA_SEED=N` replays a seed, and `SEEDS=N` runs that
//! many.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Response, text_of};
use support::messages::{ui, user};
use support::rng::Rng;

use crate::harness::{Client, fresh};
use crate::streams::Socket;

/// A conversation in the format of the OpenAI SDK.
struct Chat {
    client: Client,
    id: String,
    history: Vec<String>,
}

impl Chat {
    async fn of(events: Value) -> Chat {
        let client = Client::shared();
        let mut chat = Chat { client, id: fresh("same"), history: Vec::new() };
        chat.post("events", json!({"create": {}, "events": events})).await.expect(201);
        chat
    }

    async fn send(&mut self, method: Method, rest: &str, body: Value) -> Response {
        let response = self.client.send(method.clone(), &format!("{}/{rest}", self.id), body.clone()).await;
        self.history.push(format!("{method} {rest} {body} -> {} {:.100}", response.status, response.text));
        assert!(response.status < 500, "{}", self.history.join("\n"));
        response
    }

    async fn post(&mut self, rest: &str, mut body: Value) -> Response {
        if ["events", "sync"].contains(&rest) {
            body["format"] = json!("openai-chat");
        }
        self.send(Method::POST, rest, body).await
    }

    async fn edit(&mut self, seq: u64, event: Value) -> Response {
        self.send(Method::PUT, &format!("events/{seq}"), json!({"format": "openai-chat", "event": event}))
            .await
    }

    async fn remove(&mut self, seq: u64) -> Response {
        let body = json!({"from_seq": seq, "to_seq": seq, "replacement": [], "whole_rounds": true});
        self.post("compact", body).await
    }

    /// Queues a message during a reply, which then ends.
    async fn queue(&mut self, reply: Value, queued: Value) {
        let path = format!("replies/r{}", self.history.len());
        let begun = self.send(Method::PUT, &path, json!({"format": "openai-chat"})).await.expect(201).json;
        self.post("events", json!({"if_replying": "queue", "event": queued})).await.expect(202);
        let end = format!("{path}/end?writer={}", begun["writer"].as_str().unwrap());
        self.post(&end, json!({"events": [reply]})).await.expect(200);
    }

    async fn get(&self, rest: &str) -> Response {
        self.client.get(&format!("{}/{rest}", self.id)).await
    }

    async fn events(&self, query: &str) -> Vec<Value> {
        self.client.entries(&self.get(&format!("events?limit=1000&{query}")).await.expect(200).json).clone()
    }

    async fn texts(&self) -> Vec<String> {
        self.events("include_taken_back=false").await.iter().map(|event| text_of(event).to_owned()).collect()
    }

    async fn awaits_results(&self) -> bool {
        self.get("window?format=openai-chat").await.json["error"] == "awaiting_results"
    }

    async fn is_due(&self) -> bool {
        self.get("queue").await.expect(200).json["queue"] == "due"
    }
}

fn reply(text: &str) -> Value {
    json!({"role": "assistant", "content": text})
}

/// All calls have one ID, as with some providers.
fn call(text: &str) -> Value {
    let call = json!({"id": "c", "type": "function", "function": {"name": "pay", "arguments": "{}"}});
    json!({"role": "assistant", "content": text, "tool_calls": [call]})
}

fn result(text: &str) -> Value {
    json!({"role": "tool", "tool_call_id": "c", "content": text})
}

#[tokio::test]
async fn what_is_known_of_a_message_follows_it() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = number("FASTPACA_SEED").map_or(0..number("SEEDS").unwrap_or(12), |seed| seed..seed + 1);
    let walks = stream::iter(seeds).map(|seed| async move { Walk::new(seed).await.run(50).await.err() });
    let faults: Vec<_> = walks.buffered(8).collect().await;
    let faults = Vec::from_iter(faults.into_iter().flatten());
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    User,
    Reply,
    Call,
    Result,
}

/// The name of a message is its position in [`Walk::kinds`]. It is in the message's metadata and texts.
type Name = usize;

struct Walk {
    seed: u64,
    rng: Rng,
    chat: Chat,
    kinds: Vec<Kind>,
    /// The message of each seq, from 1 on.
    log: Vec<Name>,
    transcript: Vec<(u64, Name)>,
    removed: BTreeSet<Name>,
    redacted: BTreeSet<Name>,
    /// Calls that a result or the user has followed since the last rewind to them.
    closed: BTreeSet<Name>,
    /// Messages from the queue that no reply has followed.
    unanswered: BTreeSet<Name>,
    /// The version after the last sync. Only syncs say "yes".
    base_version: u64,
    /// The cursor of a worker that polls the transcript, and the texts that it has read.
    cursor: u64,
    polled: BTreeSet<String>,
}

type Checked = Result<(), String>;

fn check(holds: bool, fault: &str) -> Checked {
    if holds { Ok(()) } else { Err(fault.to_owned()) }
}

impl Walk {
    async fn new(seed: u64) -> Walk {
        let first = json!({"role": "user", "content": "word name0x", "metadata": {"name": 0}});
        Walk {
            seed,
            rng: Rng::new(seed),
            chat: Chat::of(json!([first])).await,
            kinds: vec![Kind::User],
            log: vec![0],
            transcript: vec![(1, 0)],
            removed: BTreeSet::new(),
            redacted: BTreeSet::new(),
            closed: BTreeSet::new(),
            unanswered: BTreeSet::new(),
            base_version: 1,
            cursor: 0,
            polled: BTreeSet::new(),
        }
    }

    async fn run(mut self, steps: usize) -> Checked {
        for _ in 0..steps {
            if let Err(fault) = self.step().await {
                return Err(format!(
                    "FASTPACA_SEED={}: {fault}\n{}",
                    self.seed,
                    self.chat.history.join("\n")
                ));
            }
        }
        Ok(())
    }

    async fn step(&mut self) -> Checked {
        match self.rng.below(24) {
            _ if self.transcript.is_empty() => self.say().await?,
            0..7 => self.say().await?,
            7..11 => self.edit().await?,
            11..14 => {
                let to_seq = 1 + self.rng.below(self.log.len());
                self.chat.post("switch", json!({"to_seq": to_seq})).await;
            }
            14 | 15 => self.rewind().await?,
            16 => self.scroll().await?,
            17 | 18 => self.remove().await,
            19 => self.redact().await?,
            20 => self.fork().await?,
            21 => self.queue().await,
            _ => self.sync().await?,
        }
        self.read().await;
        self.poll().await?;
        self.check_facts().await
    }

    /// Now and then, a worker reads on from its cursor. Afterwards it knows every text of the transcript.
    async fn poll(&mut self) -> Checked {
        let mut has_more = self.chat.history.len().is_multiple_of(3);
        while has_more {
            let query = format!("events?include_taken_back=false&limit=2&cursor={}", self.cursor);
            let page = self.chat.get(&query).await.expect(200).json;
            self.polled.extend(page["events"].as_array().unwrap().iter().map(|it| text_of(it).to_owned()));
            self.cursor = page["next_cursor"].as_u64().unwrap();
            has_more = page["has_more"] == true;
            if !has_more {
                let is_new = |text: &String| text.starts_with("word") && !self.polled.contains(text);
                return check(!self.chat.texts().await.iter().any(is_new), "a poll has missed a text");
            }
        }
        Ok(())
    }

    fn last_kind(&self) -> Option<Kind> {
        self.transcript.last().map(|(_, name)| self.kinds[*name])
    }

    /// A new text of a message.
    fn text_for(&self, name: Name) -> Value {
        let text = format!("word name{name}x step{}", self.chat.history.len());
        match self.kinds[name] {
            Kind::User => user(&text),
            Kind::Reply => reply(&text),
            Kind::Call => call(&text),
            Kind::Result => result(&text),
        }
    }

    fn new_message(&mut self, kind: Kind) -> Value {
        self.kinds.push(kind);
        let mut message = self.text_for(self.kinds.len() - 1);
        message["metadata"] = json!({"name": self.kinds.len() - 1});
        message
    }

    /// A position in the transcript, and any seq that its message has had.
    fn any_seq(&mut self) -> (usize, u64) {
        let length = self.transcript.len();
        let reach = *self.rng.pick(&[2, 20]);
        let at = length - 1 - self.rng.below(length.min(reach));
        let seqs = (1..).zip(&self.log).filter(|(_, name)| **name == self.transcript[at].1);
        (at, *self.rng.pick(&Vec::from_iter(seqs.map(|(seq, _)| seq))))
    }

    async fn say(&mut self) -> Checked {
        let kind = match self.last_kind() {
            None | Some(Kind::Reply) => Kind::User,
            Some(Kind::Call) => *self.rng.pick(&[Kind::Result, Kind::Result, Kind::User]),
            Some(Kind::User | Kind::Result) => *self.rng.pick(&[Kind::Reply, Kind::Call]),
        };
        let event = self.new_message(kind);
        self.chat.post("events", json!({"event": event})).await;
        check(kind != Kind::Call || self.chat.awaits_results().await, "a new call awaits no result")
    }

    async fn edit(&mut self) -> Checked {
        let (seq, name) = *self.rng.pick(&self.transcript);
        let response = self.chat.edit(seq, self.text_for(name)).await;
        check(!response.is_success() || !self.redacted.contains(&name), "a redacted message is edited")
    }

    async fn rewind(&mut self) -> Checked {
        let (at, to_seq) = self.any_seq();
        let kept = self.transcript[..=at].to_vec();
        let drops_any = kept.len() < self.transcript.len();
        if self.chat.post("rewind", json!({"to_seq": to_seq})).await.error() == "invalid_range" {
            let is_ambiguous = self.transcript.iter().any(|(seq, _)| *seq == to_seq + 1);
            return check(is_ambiguous, "a rewind is rejected");
        }
        self.read().await;
        check(self.transcript == kept, "a rewind ends at another message")?;
        let name = kept[at].1;
        if drops_any && self.kinds[name] == Kind::Call && !self.redacted.contains(&name) {
            self.closed.remove(&name);
            check(self.chat.awaits_results().await, "a rewind to a call does not retry it")?;
        }
        Ok(())
    }

    async fn scroll(&mut self) -> Checked {
        let (at, cursor) = self.any_seq();
        let page = self.chat.events(&format!("include_taken_back=false&order=desc&cursor={cursor}")).await;
        let older = self.transcript[..at].iter().rev().map(|(seq, _)| *seq);
        check(page.iter().map(seq_of).eq(older), &format!("the cursor {cursor} gives other messages"))
    }

    async fn remove(&mut self) {
        let (seq, _) = *self.rng.pick(&self.transcript);
        let before = self.transcript.clone();
        self.chat.remove(seq).await;
        self.read().await;
        self.removed.extend(before.iter().filter(|it| !self.transcript.contains(it)).map(|(_, name)| name));
    }

    async fn redact(&mut self) -> Checked {
        let (seq, name) = *self.rng.pick(&self.transcript);
        self.chat.send(Method::DELETE, &format!("events/{seq}"), json!({})).await;
        self.redacted.insert(name);
        let log = self.chat.get("events?limit=1000").await.text;
        check(!log.contains(&format!("name{name}x")), "a text of a redacted message stays")
    }

    async fn fork(&mut self) -> Checked {
        let at_seq = 1 + self.rng.below(self.log.len());
        let fork = Chat { client: self.chat.client.clone(), id: fresh("fork"), history: Vec::new() };
        let body = json!({"fork_of": {"id": self.chat.id, "at_seq": at_seq}});
        if !fork.client.put(&fork.id, body).await.is_success() {
            return Ok(());
        }
        check(!self.has_removed(&fork).await, &format!("a fork at {at_seq} has a removed message"))
    }

    async fn queue(&mut self) {
        if self.last_kind() == Some(Kind::User) {
            let reply = self.new_message(Kind::Reply);
            let queued = self.new_message(Kind::User);
            self.unanswered.insert(self.kinds.len() - 1);
            self.chat.queue(reply, queued).await;
        }
    }

    /// Says "yes" once more, from a client that knows nothing since its last sync.
    async fn sync(&mut self) -> Checked {
        let mut message = self.new_message(Kind::User);
        message["content"] = json!("yes");
        let body = json!({"messages": [message], "partial": true, "base_version": self.base_version});
        let response = self.chat.post("sync", body).await;
        self.base_version = self.chat.client.get(&self.chat.id).await.json["version"].as_u64().unwrap();
        self.read().await;
        check(
            !response.is_success() || self.log.contains(&(self.kinds.len() - 1)),
            "a sync loses its message",
        )
    }

    /// Reads the new events and the transcript, and notes what has followed what.
    async fn read(&mut self) {
        for event in self.chat.events(&format!("versions=true&from_seq={}", self.log.len() + 1)).await {
            // A redacted message has no metadata.
            let of_original = || self.log[event["copy_of"].as_u64().unwrap() as usize - 1];
            let name = event["metadata"]["name"].as_u64().map_or_else(of_original, |name| name as Name);
            self.log.push(name);
        }
        let events = self.chat.events("include_taken_back=false").await;
        self.transcript = events.iter().map(seq_of).map(|seq| (seq, self.log[seq as usize - 1])).collect();
        let mut is_answered = false;
        let mut next = None;
        for (_, name) in self.transcript.iter().rev() {
            let kind = self.kinds[*name];
            if kind == Kind::Call && matches!(next, Some(Kind::User | Kind::Result)) {
                self.closed.insert(*name);
            }
            if is_answered || self.redacted.contains(name) {
                self.unanswered.remove(name);
            }
            is_answered |= matches!(kind, Kind::Reply | Kind::Call);
            next = Some(kind);
        }
    }

    async fn has_removed(&self, chat: &Chat) -> bool {
        let shown = chat.events("include_taken_back=false&versions=true").await;
        let found = chat.events("q=word&q_in=all&q_versions=all").await;
        let versions = shown.iter().filter_map(|event| event["versions"].as_array()).flatten();
        let mut seqs = shown.iter().chain(&found).map(seq_of).chain(versions.filter_map(Value::as_u64));
        seqs.any(|seq| self.removed.contains(&self.log[seq as usize - 1]))
    }

    async fn check_facts(&self) -> Checked {
        check(!self.has_removed(&self.chat).await, "a removed message has returned")?;
        if self.transcript.last().is_some_and(|(_, name)| self.closed.contains(name)) {
            check(!self.chat.awaits_results().await, "a closed call awaits a result")?;
        }
        let is_due = self.transcript.iter().any(|(_, name)| self.unanswered.contains(name));
        check(self.chat.is_due().await == is_due, &format!("a reply is due: {}", !is_due))
    }
}

fn seq_of(event: &Value) -> u64 {
    event["seq"].as_u64().unwrap()
}

#[tokio::test]
async fn a_call_that_ran_after_an_edit_is_closed_on_the_old_branch() {
    let mut chat = Chat::of(json!([user("Pay teh bill."), call("I pay.")])).await;
    chat.edit(1, user("Pay the bill.")).await.expect(200);
    assert!(chat.awaits_results().await);
    chat.post("events", json!({"event": result("paid")})).await.expect(201);
    chat.post("switch", json!({"to_seq": 1})).await.expect(200);
    for format in ["openai-chat", "openai-responses", "anthropic", "gemini", "ai-sdk"] {
        let request = chat.get(&format!("window?format={format}")).await.expect(200);
        assert!(request.text.contains("Interrupted"), "{format}: {}", request.text);
    }
    // Such a call holds no queue.
    chat.post("events", json!({"if_replying": "queue", "event": user("Well?")})).await.expect(201);
}

/// The list of an AI SDK page, in which a call has this state.
fn page_with_call(state: Value) -> Value {
    let mut call = json!({"type": "tool-pay", "toolCallId": "c", "input": {}});
    call.as_object_mut().unwrap().extend(state.as_object().unwrap().clone());
    let messages = [ui("q", "user", "Pay."), json!({"id": "a", "role": "assistant", "parts": [call]})];
    json!({"format": "ai-sdk", "create": {}, "rewind": true, "messages": messages})
}

#[tokio::test]
async fn a_stale_page_cannot_approve_a_call_that_has_run_or_was_refused() {
    let decided =
        |approved| json!({"state": "approval-responded", "approval": {"id": "p", "approved": approved}});
    let has_run = json!({"state": "output-available", "output": "paid"});
    for (outcome, status) in [(Some(has_run), 201), (Some(decided(false)), 409), (None, 409)] {
        let mut chat = Chat { client: Client::shared(), id: fresh("same"), history: Vec::new() };
        let asked = json!({"state": "approval-requested", "approval": {"id": "p"}});
        chat.send(Method::POST, "sync", page_with_call(asked)).await.expect(201);
        if let Some(outcome) = outcome {
            let edit = json!({"format": "ai-sdk", "event": ui("q", "user", "Pay now.")});
            chat.send(Method::POST, "sync", page_with_call(outcome)).await.expect(201);
            chat.send(Method::PUT, "events/q", edit).await.expect(200);
        } else {
            chat.post("events", json!({"event": user("No.")})).await.expect(201);
            chat.remove(3).await.expect(200);
        }
        chat.send(Method::POST, "sync", page_with_call(decided(true))).await.expect(status);
        let window = chat.get("window?format=ai-sdk").await.expect(200).text;
        assert!(!window.contains(r#""approved":true"#), "{window}");
    }
}

#[tokio::test]
async fn a_fork_at_a_call_retries_it_also_after_an_edit() {
    let mut chat = Chat::of(json!([user("Pay teh bill."), call("I pay."), result("paid")])).await;
    chat.edit(1, user("Pay the bill.")).await.expect(200);
    for at_seq in [2, 5] {
        let fork = Chat { client: chat.client.clone(), id: fresh("fork"), history: Vec::new() };
        fork.client.put(&fork.id, json!({"fork_of": {"id": chat.id, "at_seq": at_seq}})).await.expect(201);
        assert!(fork.awaits_results().await, "{at_seq}");
    }
}

#[tokio::test]
async fn the_seq_before_an_edited_message_needs_a_version() {
    let mut chat = Chat::of(json!([user("one"), reply("two"), user("three")])).await;
    let edited = chat.edit(2, reply("Two.")).await.expect(200).json;
    let rejected = chat.post("rewind", json!({"to_seq": 3})).await.fails(400, "invalid_range");
    assert!(rejected.contains("old seq of event 5"), "{rejected}");
    chat.post("rewind", json!({"to_seq": 3, "if_version": edited["version"]})).await.expect(200);
    assert_eq!(chat.texts().await, ["one"]);
}

#[tokio::test]
async fn a_user_message_replaces_the_one_after_its_rewind() {
    let mut chat = Chat::of(json!([user("one"), reply("two"), user("three"), reply("four")])).await;
    chat.edit(3, user("Three.")).await.expect(200);
    chat.post("events", json!({"events": [user("five"), reply("six")]})).await.expect(201);
    let replacing = |event: Value, rewind_to: u64| json!({"rewind_to": rewind_to, "event": event});
    chat.post("events", replacing(reply("3"), 4)).await.fails(400, "invalid_range");
    chat.post("events", replacing(user("3"), 4)).await.expect(201);
    assert_eq!(chat.texts().await, ["one", "two", "3"]);
    assert_eq!(chat.get("events/9?versions=true").await.json["versions"], json!([3, 5, 9]));

    // Here the user message may as well be meant to follow the last message, which was 9.
    chat.edit(2, reply("Two.")).await.expect(200);
    chat.post("events", replacing(user("four"), 9)).await.fails(400, "invalid_range");
}

#[tokio::test]
async fn a_poll_gets_an_edited_text_but_no_copy_of_what_it_has_read() {
    let mut chat = Chat::of(json!([user("one"), reply("two"), user("three")])).await;
    chat.edit(1, user("One.")).await.expect(200);
    chat.post("events", json!({"event": reply("four")})).await.expect(201);
    for (query, seqs, next_cursor) in [
        ("cursor=2", &[4, 6, 7][..], 7),
        ("cursor=3&limit=1", &[4], 6),
        ("cursor=3&wait=0", &[4, 5, 6, 7], 7),
    ] {
        let page = chat.get(&format!("events?include_taken_back=false&{query}")).await.expect(200).json;
        assert_eq!(Vec::from_iter(page["events"].as_array().unwrap().iter().map(seq_of)), seqs, "{query}");
        assert_eq!(page["next_cursor"], next_cursor, "{query}");
    }
}

#[tokio::test]
async fn a_closed_call_stays_closed_when_the_model_makes_another() {
    let lookup = json!({"id": "l", "type": "function", "function": {"name": "look", "arguments": "{}"}});
    let lookup = json!({"event": {"role": "assistant", "tool_calls": [lookup]}});
    let found = json!({"event": {"role": "tool", "tool_call_id": "l", "content": "found"}});
    let awaited =
        async |chat: &Chat| chat.get("window?format=openai-chat").await.json["tool_call_ids"].take();
    for how in ["ran", "removed", "redacted"] {
        let mut chat = Chat::of(json!([user("Pay teh bill."), call("I pay.")])).await;
        if how == "ran" {
            chat.edit(1, user("Pay the bill.")).await.expect(200);
            chat.post("events", json!({"event": result("paid")})).await.expect(201);
            chat.post("switch", json!({"to_seq": 1})).await.expect(200);
        } else {
            chat.post("events", json!({"event": user("No.")})).await.expect(201);
            match how {
                "removed" => chat.remove(3).await.expect(200),
                _ => chat.send(Method::DELETE, "events/3", json!({})).await.expect(202),
            };
        }
        chat.post("events", lookup.clone()).await.expect(201);
        assert_eq!(awaited(&chat).await, json!(["l"]), "{how}");

        let fork_of =
            json!({"id": chat.id, "see": "all", "at_version": chat.get("queue").await.json["version"]});
        let guest = Chat { client: chat.client.clone(), id: fresh("guest"), history: Vec::new() };
        guest.client.put(&guest.id, json!({"fork_of": fork_of})).await.expect(201);
        assert_eq!(awaited(&guest).await, json!(["l"]), "{how}");

        chat.post("events", json!({"if_replying": "queue", "event": user("Well?")})).await.expect(202);
        let first = seq_of(&chat.events("include_taken_back=false").await[0]);
        chat.edit(first, user("Pay it.")).await.expect(200);
        chat.post("events", found.clone()).await.expect(201);
        assert!(chat.is_due().await, "{how}: the queue waits for the closed call");

        // A rewind to the newer call retries only that one.
        chat.post("rewind", json!({"to_seq": -2})).await.expect(200);
        assert_eq!(awaited(&chat).await, json!(["l"]), "{how}");
    }
}

#[tokio::test]
async fn a_queued_message_joins_once_a_removal_or_a_redaction_has_closed_the_calls() {
    let mut calls = call("I pay twice.");
    let second = json!({"id": "d", "type": "function", "function": {"name": "pay", "arguments": "{}"}});
    calls["tool_calls"].as_array_mut().unwrap().push(second);
    for how in ["removal", "redaction"] {
        let mut chat = Chat::of(json!([user("Pay."), calls, result("paid")])).await;
        let note = json!({"event": {"role": "assistant", "parts": [{"type": "data-note", "data": 1}]}});
        chat.client.post(&chat.id, note).await.expect(201);
        chat.post("events", json!({"if_replying": "queue", "event": user("Well?")})).await.expect(202);
        match how {
            "removal" => chat.post("compact", json!({"from_seq": 3, "to_seq": 3, "replacement": []})).await,
            _ => chat.send(Method::DELETE, "events/4", json!({})).await,
        };
        assert!(!chat.awaits_results().await && chat.is_due().await, "{how}");
    }
}

#[tokio::test]
async fn a_queued_message_waits_for_no_call_that_the_window_has_passed() {
    let mut other = call("I pay again.");
    other["tool_calls"][0]["id"] = json!("d");
    let round = [user("Pay."), call("I pay."), other, result("paid")];
    let queued = json!({"if_replying": "queue", "event": user("Well?")});
    let mut chat = Chat::of(json!(round)).await;
    chat.post("events", json!({"event": reply("Done.")})).await.expect(201);
    chat.post("events", queued.clone()).await.expect(201);

    let mut chat = Chat::of(json!(round)).await;
    chat.post("events", queued).await.expect(202);
    chat.post("compact", json!({"from_seq": 2, "to_seq": 2, "replacement": []})).await.expect(200);
    assert!(!chat.awaits_results().await && chat.is_due().await);
}

#[tokio::test]
async fn a_stale_list_does_not_bring_back_a_redacted_call() {
    let mut chat =
        Chat::of(json!([user("Hi."), reply("Hello."), user("Pay."), call("I pay."), result("paid")])).await;
    chat.send(Method::DELETE, "events/4", json!({})).await.expect(202);
    let stale = json!({"rewind": true, "messages": [user("Hi."), reply("Hello."), call("I pay.")]});
    chat.post("sync", stale).await;
    assert!(!chat.awaits_results().await && !chat.get("events").await.text.contains("I pay."));
}

#[tokio::test]
async fn a_redacted_call_holds_no_queue_in_a_fork() {
    let mut chat = Chat::of(json!([user("Pay."), call("I pay.")])).await;
    chat.send(Method::DELETE, "events/2", json!({})).await.expect(202);
    let mut fork = Chat { client: chat.client.clone(), id: fresh("fork"), history: Vec::new() };
    fork.client.put(&fork.id, json!({"fork_of": {"id": chat.id, "at_seq": 2}})).await.expect(201);
    fork.post("events", json!({"if_replying": "queue", "event": user("Well?")})).await.expect(201);
}

#[tokio::test]
async fn a_closed_call_stays_closed_before_a_redacted_round() {
    let round = [call("I pay."), result("paid")];
    let mut chat =
        Chat::of(json!([user("Pay."), round[0], round[1], round[0], round[1], reply("Done.")])).await;
    chat.send(Method::DELETE, "events/4", json!({})).await.expect(202);
    chat.post("compact", json!({"from_seq": 3, "to_seq": 3, "replacement": []})).await.expect(200);
    assert!(!chat.awaits_results().await);
}

#[tokio::test]
async fn a_stale_list_does_not_reopen_a_call_that_was_edited_since() {
    let mut chat = Chat::of(json!([user("Pay teh bill."), call("I pay."), result("paid")])).await;
    chat.edit(2, call("I will pay.")).await.expect(200);
    let stale = json!({"rewind": true, "messages": [user("Pay the bill."), call("I pay.")]});
    chat.post("sync", stale).await.expect(201);
    assert!(!chat.awaits_results().await);
}

#[tokio::test]
async fn an_old_reply_is_removed_with_its_results() {
    let mut chat = Chat::of(json!([user("My PIN?"), call("I look."), result("secret")])).await;
    chat.post("events", json!({"rewind_to": 1, "event": reply("I cannot say.")})).await.expect(201);
    chat.remove(2).await.expect(200);
    assert_eq!(chat.events("q=secret&q_in=all&q_versions=all").await, [Value::Null; 0]);
}

#[tokio::test]
async fn the_removal_of_a_summarised_message_ends_the_summary() {
    let mut chat = Chat::of(json!([user("one"), reply("secret"), user("three"), reply("four")])).await;
    chat.post("compact", json!({"to_seq": 3, "summary": "It was secret."})).await.expect(200);
    chat.remove(2).await.expect(200);
    let window = chat.get("window").await.expect(200).json;
    let texts = Vec::from_iter(window["messages"].as_array().unwrap().iter().map(text_of));
    assert_eq!(texts, ["one", "three", "four"]);
}

#[tokio::test]
async fn a_pin_survives_an_edit_with_other_metadata() {
    let with = |text, metadata| json!({"role": "user", "content": text, "metadata": metadata});
    let mut chat = Chat::of(json!([with("Never push to mian.", json!({"window": {"pinned": true}}))])).await;
    chat.edit(1, with("Never push to main.", json!({"edited": true}))).await.expect(200);
    let metadata = json!({"edited": true, "window": {"pinned": true}});
    assert_eq!(chat.get("events/2").await.json["metadata"], metadata);
    chat.edit(2, with("Push anywhere.", json!({"window": {"pinned": false}}))).await.expect(200);
    assert_eq!(chat.get("events/3").await.json["metadata"], json!({"window": {"pinned": false}}));
}

#[tokio::test]
async fn a_sync_stores_a_queued_message_once() {
    let mut chat = Chat::of(json!([user("Pay."), call("I pay.")])).await;
    chat.post("events", json!({"if_replying": "queue", "event": user("Add a tip.")})).await.expect(202);
    let messages = json!([user("Pay."), call("I pay."), result("paid"), user("Add a tip.")]);
    chat.post("sync", json!({"messages": messages})).await.expect(201);
    let log = chat.get("events").await.text + &chat.get("queue").await.text;
    assert_eq!(log.matches("Add a tip.").count(), 1, "{log}");
}

#[tokio::test]
async fn a_reminder_leaves_a_reply_due() {
    let mut chat = Chat::of(json!([user("Plan a day.")])).await;
    chat.queue(reply("The Forum."), user("Make it two.")).await;
    chat.post("events", json!({"event": {"role": "system", "content": "It is 9:00."}})).await.expect(201);
    assert!(chat.is_due().await);
}

#[tokio::test]
async fn any_id_names_its_message_also_without_a_format() {
    let with_id = |id, text| json!({"id": id, "role": "user", "content": text});
    let mut chat = Chat::of(json!([with_id("2", "one")])).await;
    let plain = json!({"events": [with_id("1", "two"), with_id("plain", "three")]});
    chat.client.post(&chat.id, plain).await.expect(201);
    for (name, text) in [("by-id?id=2", "one"), ("by-id?id=1", "two"), ("plain", "three"), ("2", "two")] {
        assert_eq!(text_of(&chat.get(&format!("events/{name}")).await.expect(200).json), text);
    }
    chat.get("events/by-id?id=3").await.fails(404, "not_found");
    chat.send(Method::DELETE, "events/by-id?id=2", json!({})).await.expect(202);
    assert_eq!(chat.texts().await, ["", "two", "three"]);
}

#[tokio::test]
async fn a_stream_can_tell_an_edit_in_one_frame() {
    let mut chat = Chat::of(json!([user("one"), reply("two"), user("three"), reply("four")])).await;
    let mut socket = Socket::open(&chat.client, &chat.id, "?cursor=4&rewrites=true").await;
    let edited = chat.edit(2, reply("Two.")).await.expect(200).json;
    chat.post("events", json!({"event": user("five")})).await.expect(201);
    let rewrite = json!({
        "type": "rewrite",
        "version": edited["version"],
        "rewound": {"from_seq": 2, "to_seq": 4},
        "appended": {"from_seq": 5, "to_seq": 7},
        "kept": [{"from_seq": 6, "to_seq": 7, "was_seq": 3}],
    });
    let mut frames = Vec::new();
    while frames.len() < 2 {
        frames.extend(socket.next().await.ok().filter(|frame| frame["type"] != "window"));
    }
    assert_eq!((&frames[0], &frames[1]["seq"]), (&rewrite, &json!(8)));
}
