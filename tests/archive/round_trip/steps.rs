//! Random requests. Ids of calls and messages are few, and sizes and positions lie on both sides of their
//! limits, so that rare combinations occur often.

use fastpaca::conversation::{
    Action, EVENT_RUN, GroupCommand, MAX_METADATA_BYTES, MAX_PARTS, MAX_PATCHES_BYTES, MAX_PENDING_CALLS,
    MAX_SUMMARIES,
};
use futures_util::{StreamExt, stream};
use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Client, Response, message};
use support::messages::recalling_reply;
use support::rng::Rng;

#[derive(Clone, Copy, Debug)]
enum Step {
    Put,
    Patch,
    Append,
    /// An append with ids of messages, which may also create the conversation, change its metadata and
    /// rewind it.
    Write,
    /// An append that comes near a limit.
    Burst,
    Summarise,
    TakeOut,
    Rewind,
    Redact,
    /// A redaction of a message that a reply has recalled.
    RedactQuote,
    /// Adds, replaces or prunes entries of checkpoints. Large ones take several pages of a backup.
    Checkpoint,
    Fork,
    Delete,
    Erase,
    Expire,
    /// A whole reply, so that its events are in the log before anything is compared.
    Reply,
    /// Two whole replies, written at the same time.
    SideBySide,
    /// Messages that are queued behind a call. They may stay there.
    Queue,
    /// A begin that appends, whose reply calls a tool. The turn may have `attempts`, and may be stopped.
    Turn,
    Switch,
    /// A sync of the first messages, of which one is edited.
    Edit,
    EditInPlace,
    /// A relation as an import declares it, whether it is true or not.
    Relate,
    PatchEvent,
    Overflow,
    /// A retention period, or its cancellation. No backup or archive may turn it into an expiry.
    Retain,
}

/// Each step, and how often it is picked.
const WEIGHTS: &[(Step, usize)] = &[
    (Step::Put, 4),
    (Step::Patch, 3),
    (Step::Append, 24),
    (Step::Write, 8),
    (Step::Burst, 4),
    (Step::Summarise, 14),
    (Step::TakeOut, 5),
    (Step::Rewind, 16),
    (Step::Redact, 5),
    (Step::RedactQuote, 4),
    (Step::Checkpoint, 10),
    (Step::Fork, 10),
    (Step::Delete, 1),
    (Step::Erase, 1),
    (Step::Expire, 1),
    (Step::Reply, 5),
    (Step::SideBySide, 2),
    (Step::Queue, 10),
    (Step::Turn, 5),
    (Step::Switch, 12),
    (Step::Edit, 6),
    (Step::EditInPlace, 8),
    (Step::Relate, 4),
    (Step::PatchEvent, 5),
    (Step::Overflow, 3),
    (Step::Retain, 3),
];

/// The step that leads to each command. A new command does not compile here until it has one. `None` is for
/// those that the test itself causes, by archiving, trimming, wiping and restoring.
const _: fn(&GroupCommand) -> Option<Step> = |entry| match entry {
    GroupCommand::Command(command, _) => match command.action {
        Action::Put(_) => Some(Step::Put),
        Action::PatchMetadata { .. } | Action::PatchUntouched { .. } => Some(Step::Patch),
        Action::Append { .. } => Some(Step::Append),
        Action::Write(_) => Some(Step::Write),
        Action::Summarise { .. } => Some(Step::Summarise),
        Action::Rewind { .. } => Some(Step::Rewind),
        Action::Redact { .. } => Some(Step::Redact),
        Action::RedactQuote(_) => Some(Step::RedactQuote),
        Action::Pin { .. } | Action::Fork(_) | Action::Fill(_) | Action::Unpin(_) => Some(Step::Fork),
        Action::WriteCheckpoints(_) => Some(Step::Checkpoint),
        Action::Tombstone => Some(Step::Delete),
        Action::Erase => Some(Step::Erase),
        Action::Expire => Some(Step::Expire),
        Action::BeginReply(_) | Action::ChangeReply(_) => Some(Step::Reply),
        Action::StopTurn => Some(Step::Turn),
        // It takes seconds, so `owed` causes it once.
        Action::ExpireLease { .. } => None,
        Action::TakeQueued(_) | Action::Withdraw { .. } => Some(Step::Queue),
        Action::Switch(_) => Some(Step::Switch),
        Action::Edit(_) => Some(Step::EditInPlace),
        Action::RemoveRounds { .. } => Some(Step::TakeOut),
        Action::Relate(_) => Some(Step::Relate),
        Action::PatchEvent(_) => Some(Step::PatchEvent),
        Action::Overflow { .. } => Some(Step::Overflow),
        Action::Retain(_) => Some(Step::Retain),
        Action::Restore(_) => None,
        // Only damage leads to it, so `tests/cli/disks.rs` has its round trip.
        Action::GiveUpSummary { .. } => None,
    },
    GroupCommand::Chunks(_) => Some(Step::Reply),
    GroupCommand::Overdue(_) => Some(Step::Expire),
    // It is rejected while there is an archive, so `tests/archive/absent.rs` has its round trip.
    GroupCommand::AbsentArchive(_) => None,
    GroupCommand::Watermarks(_)
    | GroupCommand::Trims(_)
    | GroupCommand::ErasuresDone(_)
    | GroupCommand::RestoredErasures(_) => None,
};

pub(super) fn checkpoint_key(number: usize) -> String {
    format!("{number:016x}")
}

/// A conversation, its forks, and theirs.
pub(super) struct Family<'a> {
    client: &'a Client,
    name: String,
    members: usize,
    rng: Rng,
}

impl<'a> Family<'a> {
    pub(super) fn new(client: &'a Client, name: String, rng: Rng) -> Family<'a> {
        Family { client, name, members: 1, rng }
    }

    pub(super) async fn run(&mut self, steps: usize) {
        let all: Vec<Step> = WEIGHTS.iter().flat_map(|(step, weight)| vec![*step; *weight]).collect();
        for _ in 0..steps {
            let step = *self.rng.pick(&all);
            // Newer members are picked more often, so that there are forks of forks.
            let member = self.rng.below(self.members).max(self.rng.below(self.members));
            self.take(step, format!("{}-{member}", self.name)).await;
        }
    }

    async fn take(&mut self, step: Step, id: String) {
        let client = self.client;
        let described = send(client, Method::GET, &id, Value::Null).await;
        if described.status == 404 {
            let events = json!({"events": self.events(12)});
            send(client, Method::PUT, &id, json!({})).await.expect(201);
            send(client, Method::POST, &format!("{id}/events"), events).await.expect(201);
            return;
        }
        let last_seq = described.json["last_seq"].as_u64().unwrap();
        let (method, path, body) = match step {
            Step::Put => (Method::PUT, id.clone(), self.settings()),
            Step::Patch => {
                let bytes = *self.rng.pick(&[1, MAX_METADATA_BYTES - 8, MAX_METADATA_BYTES - 7]);
                let touch = self.rng.pick(&[true, false]);
                (Method::PATCH, format!("{id}/metadata?touch={touch}"), json!({"a": "x".repeat(bytes)}))
            }
            Step::Append => {
                let key = format!("key-{}", self.rng.below(40));
                (
                    Method::POST,
                    format!("{id}/events"),
                    json!({"events": self.events(6), "idempotency_key": key, "due": self.rng.below(4) == 0}),
                )
            }
            Step::Write => {
                let text = format!("save {}", self.rng.below(3));
                let named = |n| json!({"id": format!("m{n}"), "role": "user", "parts": [{"type": "text", "text": text}]});
                let events = [named(self.rng.below(4)), named(4 + self.rng.below(4))];
                let metadata = json!({"a": self.rng.below(3)});
                let mut body =
                    json!({"events": events, "format": "ai-sdk", "create": {}, "metadata": metadata});
                match self.rng.below(4) {
                    0 => body["rewind_to"] = json!(self.seq(last_seq)),
                    // A revision, as a sync stores it.
                    1 | 2 => {
                        body["rewind_to"] = json!(self.seq(last_seq) / 2);
                        body["keep_ids"] = json!(true);
                    }
                    _ => body["keep_ids"] = json!(self.rng.below(2) == 0),
                }
                (Method::POST, format!("{id}/events"), body)
            }
            Step::Burst => (Method::POST, format!("{id}/events"), json!({"events": self.burst(last_seq)})),
            Step::Summarise => {
                let from_seq = if self.rng.below(2) == 0 { 1 } else { self.seq(last_seq) };
                let to_seq = self.seq(last_seq).max(from_seq);
                let version = described.json["version"].as_u64().unwrap();
                let read_version = *self.rng.pick(&[None, None, Some(version), Some(version / 2)]);
                let body = json!({"from_seq": from_seq, "to_seq": to_seq, "replacement": self.events(2),
                                  "read_version": read_version, "force": self.rng.below(2) == 0});
                (Method::POST, format!("{id}/compact"), body)
            }
            Step::TakeOut => {
                let from_seq = self.seq(last_seq);
                let to_seq = from_seq + self.rng.below(3) as u64;
                let body = json!({"from_seq": from_seq, "to_seq": to_seq, "replacement": [],
                                  "whole_rounds": self.rng.below(2) == 0});
                (Method::POST, format!("{id}/compact"), body)
            }
            Step::Rewind => {
                let to_seq = if self.rng.below(4) == 0 {
                    self.seq(last_seq) as i64
                } else {
                    -1 - self.rng.below(3) as i64
                };
                let key = (self.rng.below(2) == 0).then(|| format!("undo-{}", self.rng.below(40)));
                (Method::POST, format!("{id}/rewind"), json!({"to_seq": to_seq, "idempotency_key": key}))
            }
            Step::Redact => (Method::DELETE, format!("{id}/events/{}", self.seq(last_seq)), Value::Null),
            Step::RedactQuote => {
                let seq = self.seq(last_seq);
                let recalled =
                    send(client, Method::GET, &format!("{id}/recall?seq={seq}"), Value::Null).await;
                let reply = json!({"event": recalling_reply(&recalled.json["text"])});
                send(client, Method::POST, &format!("{id}/events"), reply).await;
                (Method::DELETE, format!("{id}/events/{seq}"), Value::Null)
            }
            Step::Checkpoint => {
                let path = format!("{id}/checkpoints");
                let cursor = send(client, Method::GET, &path, Value::Null).await.json["cursor"].take();
                let remove =
                    Vec::from_iter((self.rng.below(3) == 0).then(|| checkpoint_key(self.rng.below(6))));
                let add = [(); 3].map(|()| {
                    let data = self.rng.pick(&["AAAA", "BBBB"]).repeat(*self.rng.pick(&[1, 9, 50_000]));
                    let key = checkpoint_key(self.rng.below(6));
                    let lazy = self.rng.below(2) == 0;
                    json!({"key": key, "data": data, "lazy": lazy, "copy_of": format!("m{}", self.rng.below(9))})
                });
                (Method::POST, path, json!({"cursor": cursor, "remove": remove, "add": add}))
            }
            Step::Fork => {
                let body = json!({"fork_of": {"id": id, "at_seq": self.seq(last_seq)}});
                self.members += 1;
                (Method::PUT, format!("{}-{}", self.name, self.members - 1), body)
            }
            Step::Delete => (Method::DELETE, id.clone(), Value::Null),
            Step::Erase => (Method::DELETE, format!("{id}?erase=true"), Value::Null),
            Step::Expire => (Method::PUT, id.clone(), json!({"expires_at": "2001-01-01T00:00:00Z"})),
            Step::Switch => (Method::POST, format!("{id}/switch"), json!({"to_seq": self.seq(last_seq)})),
            Step::Edit => {
                let path = format!("{id}/events?include_taken_back=false&limit=40");
                let mut messages = send(client, Method::GET, &path, Value::Null).await.json["events"].take();
                if let Some(list) = messages.as_array_mut().filter(|list| !list.is_empty()) {
                    let at = self.rng.below(list.len());
                    list[at] = self.event();
                }
                (
                    Method::POST,
                    format!("{id}/sync"),
                    json!({"format": "ai-sdk", "rewind": true, "messages": messages}),
                )
            }
            Step::EditInPlace => {
                let path = format!("{id}/events/{}", self.seq(last_seq));
                let mut event = send(client, Method::GET, &path, Value::Null).await.json;
                // A new first part moves the calls.
                if let Some(parts) = event["parts"].as_array_mut() {
                    parts.insert(0, json!({"type": "text", "text": "edited"}));
                }
                let key = (self.rng.below(2) == 0).then(|| format!("edit-{}", self.rng.below(40)));
                (Method::PUT, path, json!({"event": event, "idempotency_key": key}))
            }
            Step::Relate => {
                let append = self.rng.below(2) == 0;
                let kind = self.rng.pick(&["copy", "moved", "edited", "alternative"]);
                let from_seq = if append { last_seq + 1 } else { self.seq(last_seq) };
                let body = json!({"type": kind, "from_seq": from_seq, "to_seq": from_seq + self.rng.below(2) as u64,
                                  "of_seq": self.seq(from_seq), "append": append});
                (Method::POST, format!("{id}/edits"), body)
            }
            Step::PatchEvent => {
                let values = [json!(1), Value::Null, json!("\0"), json!("x".repeat(MAX_PATCHES_BYTES - 16))];
                let path = format!("{id}/events/{}/metadata", self.seq(last_seq));
                (Method::PATCH, path, json!({"a": self.rng.pick(&values)}))
            }
            Step::Overflow => (Method::POST, format!("{id}/overflow"), json!({"receipt": self.receipt()})),
            Step::Retain if self.rng.below(4) == 0 => {
                (Method::DELETE, format!("{id}/retention"), Value::Null)
            }
            Step::Retain => {
                let period = json!({"seconds": 86_400, "grace_seconds": 86_400, "keys": ["a"]});
                (Method::PUT, format!("{id}/retention"), period)
            }
            Step::Queue => {
                let path = format!("{id}/events");
                send(client, Method::POST, &path, json!({"event": call(0)})).await;
                let parts = json!([{"type": "text", "text": "later"}, {"type": "data-x"}]);
                let named = json!({"id": format!("m{}", self.rng.below(16)), "role": "user", "parts": parts});
                let first = json!({"event": named, "format": "ai-sdk", "if_replying": "queue"});
                let number =
                    send(client, Method::POST, &path, first).await.json["queued"].as_u64().unwrap_or(0);
                let key = format!("queued-{}", self.rng.below(40));
                let second = json!({"event": message(&key), "idempotency_key": key, "if_replying": "queue"});
                send(client, Method::POST, &path, second).await;
                match self.rng.below(4) {
                    0 => (Method::POST, format!("{id}/queue/take?interrupt=true"), json!({})),
                    1 => (Method::DELETE, format!("{id}/queue/{number}"), Value::Null),
                    _ => return,
                }
            }
            Step::Turn => {
                let path = format!("{id}/replies/t{}", self.rng.below(1_000));
                let rewind_to = (self.rng.below(3) == 0).then(|| self.seq(last_seq));
                let seen =
                    described.json["version"].as_u64().unwrap().saturating_sub(self.rng.below(2) as u64);
                let begin = json!({"format": "text", "events": self.events(2), "rewind_to": rewind_to,
                                   "if_transcript": seen, "attempts": self.rng.pick(&[None, Some(2)])});
                let begun = send(client, Method::PUT, &path, begin).await.json;
                let end = format!("{path}/end?writer={}", begun["writer"].as_str().unwrap_or("0"));
                send(client, Method::POST, &end, json!({"events": [call(0)]})).await;
                (Method::POST, format!("{id}/replies/current/stop?since={seen}"), json!({}))
            }
            Step::SideBySide => {
                let paths = ["a", "b"].map(|name| format!("{id}/replies/{name}{}", self.rng.below(1_000)));
                let mut ends = Vec::new();
                for path in &paths {
                    let begun =
                        send(client, Method::PUT, path, json!({"format": "text", "if_replying": "proceed"}))
                            .await;
                    ends.push(format!("{path}/end?writer={}", begun.json["writer"].as_str().unwrap_or("0")));
                }
                send(client, Method::POST, &ends[1], json!({"events": self.events(2)})).await;
                (Method::POST, ends.remove(0), json!({"events": self.events(2)}))
            }
            Step::Reply => {
                let path = format!("{id}/replies/r{}", self.rng.below(1_000));
                let continues = (self.rng.below(2) == 0).then(|| self.seq(last_seq));
                let begin = json!({"format": "ai-sdk", "continues": continues});
                let begun = send(client, Method::PUT, &path, begin).await.json;
                let writer = begun["writer"].as_str().unwrap_or("0");
                let from = &begun["next"];
                let chunks = [
                    json!({"fastpaca_receipt": self.receipt()}),
                    json!({"type": "start", "messageId": format!("m{}", self.rng.below(8))}),
                    json!({"type": "text-delta", "id": "t", "delta": "a word"}),
                    json!({"type": "finish"}),
                ];
                let chunks = json!({"chunks": chunks[..self.rng.below(5)]});
                send(client, Method::POST, &format!("{path}/chunks?writer={writer}&from={from}"), chunks)
                    .await;
                if self.rng.below(3) == 0 {
                    send(client, Method::POST, &format!("{id}/events"), json!({"event": result(0)})).await;
                }
                if self.rng.below(3) == 0 {
                    let masked = json!({"event": message("masked"), "if_replying": "proceed"});
                    send(client, Method::PUT, &format!("{id}/events/{}", self.seq(last_seq)), masked).await;
                }
                let end = format!("{path}/end?writer={writer}");
                match self.rng.below(4) {
                    0 => (Method::POST, format!("{path}/stop"), json!({})),
                    1 => (Method::POST, end, json!({"error": "overloaded"})),
                    2 => (Method::POST, end, json!({})),
                    _ => {
                        let edit = json!({"event": message("edit"), "rewind_to": -1, "if_replying": "stop"});
                        send(client, Method::POST, &format!("{id}/events"), edit).await;
                        (Method::POST, end, json!({}))
                    }
                }
            }
        };
        let response = send(client, method, &path, body).await;
        if matches!(step, Step::Expire) && response.status == 200 {
            let path = format!("/v1/conversations/{id}");
            client.ask_until(Method::GET, &path, None, |response| response.status == 404).await;
        }
    }

    /// A seq of the log, often one of the last. Sometimes it is just outside.
    fn seq(&mut self, last_seq: u64) -> u64 {
        match self.rng.below(16) {
            0 => *self.rng.pick(&[0, last_seq + 1]),
            1..5 => last_seq,
            5..10 => last_seq.saturating_sub(self.rng.below(8) as u64),
            _ => 1 + self.rng.below(last_seq.max(1) as usize) as u64,
        }
    }

    fn receipt(&mut self) -> String {
        format!("0c1e09aa.{}.{}", 1 + self.rng.below(20), self.rng.pick(&[0, 200, u32::MAX]))
    }

    fn settings(&mut self) -> Value {
        let policies = [
            json!({"strategy": "last_n", "config": {"limit": 12}}),
            json!({"strategy": "last_n", "config": {"limit": 30, "pairing": "off"}}),
            json!({"strategy": "last_n", "config": {"limit": 40, "cut_to": 0.5}}),
            json!({"strategy": "skip_parts"}),
            json!({"strategy": "strip_tool_results"}),
            json!({"strategy": "manual"}),
            json!({"strategy": "auto"}),
        ];
        let budget = *self.rng.pick(&[300, 8_000, (1_u64 << 53) - 1, 1 << 53]);
        let expires = *self.rng.pick(&[None, Some(86_400)]);
        json!({"policy": self.rng.pick(&policies), "token_budget": budget, "expires_in_seconds": expires})
    }

    fn events(&mut self, most: usize) -> Vec<Value> {
        let mut events: Vec<Value> = (0..=self.rng.below(most)).map(|_| self.event()).collect();
        match self.rng.below(8) {
            0 => events[0]["metadata"] = json!({"window": {"pinned": true}}),
            1 | 2 => events[0]["metadata"] = json!({"usage": {"input_tokens": self.rng.below(400)}}),
            3 => events[0]["metadata"] = json!({"window": {"billed_tokens": 300, "receipt": self.receipt()}}),
            _ => {}
        }
        events
    }

    fn event(&mut self) -> Value {
        let n = self.rng.below(2);
        let text = format!("text {}", self.rng.below(1_000));
        let id = format!("call_{n}");
        let of_assistant = |parts: Value| json!({"role": "assistant", "parts": parts});
        match self.rng.below(16) {
            0..3 => message(&text),
            3..5 => json!({"role": "assistant", "content": text}),
            5 => json!({"role": "system", "content": text}),
            6..9 => call(n),
            9..12 => result(n),
            12 => of_assistant(json!([{"type": "tool_call", "name": "unnamed"}])),
            13 => json!({"role": "tool", "content": text}),
            14 => of_assistant(json!([
                {"type": "tool-find", "toolCallId": id, "state": "output-available", "input": {}, "output": text},
            ])),
            _ => of_assistant(json!([
                {"type": "server_tool_use", "id": id, "name": "web_search", "input": {}},
                {"type": "web_search_tool_result", "tool_use_id": id, "content": []},
            ])),
        }
    }

    fn burst(&mut self, last_seq: u64) -> Vec<Value> {
        let around = self.rng.below(3);
        let rest_of_run = (2 * EVENT_RUN - last_seq % EVENT_RUN) as usize;
        match self.rng.below(5) {
            0 => vec![message("many"); 999 + around],
            1 => (0..MAX_PENDING_CALLS - 1 + around).map(|n| call(2 + n)).collect(),
            2 => vec![
                json!({"role": "user", "parts": vec![json!({"type": "data-x"}); MAX_PARTS - 1 + around]}),
            ],
            _ => (1..rest_of_run + around).map(|_| self.event()).collect(),
        }
    }
}

pub(super) fn call(n: usize) -> Value {
    let function = json!({"name": "stock", "arguments": "{}"});
    let call = json!({"id": format!("call_{n}"), "type": "function", "function": function});
    json!({"role": "assistant", "content": null, "tool_calls": [call]})
}

pub(super) fn result(n: usize) -> Value {
    json!({"role": "tool", "tool_call_id": format!("call_{n}"), "content": "41"})
}

/// What chance does not reach: a conversation with more rewound ranges than may be in force at a time, a fork
/// of it, and a fork of that which ends inside their summary. Its bodies are larger than a journal segment.
pub(super) async fn crowd(client: &Client) {
    let ranges = MAX_SUMMARIES as u64 / 2 + 2;
    let events = vec![message(&"x".repeat(600)); 260];
    send(client, Method::PUT, "crowd", json!({})).await.expect(201);
    for first_seq in [1, 1_041] {
        for _ in 0..4 {
            send(client, Method::POST, "crowd/events", json!({"events": events})).await.expect(201);
        }
        let take_out = |n| {
            let seq = first_seq + 2 * n;
            send(
                client,
                Method::POST,
                "crowd/compact",
                json!({"from_seq": seq, "to_seq": seq, "replacement": []}),
            )
        };
        let responses = stream::iter(0..ranges).map(take_out).buffer_unordered(16);
        responses.for_each(async |response| drop(response.expect(200).json)).await;
        // The redaction below ends these summaries, so the forks inherit all the ranges that they covered.
        let summary = json!({"replacement": [message("summary")]});
        send(client, Method::POST, "crowd/compact", summary).await.expect(200);
    }
    send(client, Method::DELETE, "crowd/events/2", Value::Null).await.expect(202);
    for (id, source, at_seq) in [("crowd-1", "crowd", 2_080), ("crowd-2", "crowd-1", 2_078)] {
        send(client, Method::PUT, id, json!({"fork_of": {"id": source, "at_seq": at_seq}})).await.expect(201);
    }
}

/// A conversation whose queue is not empty at the end.
pub(super) async fn waiting(client: &Client) {
    send(client, Method::POST, "waiting/events", json!({"event": call(0), "create": {}})).await.expect(201);
    for text in ["one", "two"] {
        let body = json!({"events": [message(text), message("and more")], "if_replying": "queue"});
        send(client, Method::POST, "waiting/events", body).await.expect(202);
    }
}

/// A conversation `owed-STAGE` in each stage of a turn that has opted in.
pub(super) async fn owed(client: &Client) {
    let asks = json!({"event": message("Hello"), "create": {}, "due": true});
    send(client, Method::POST, "owed-due/events", asks).await.expect(201);
    let calls = json!({"events": [call(0)]});
    for (stage, tool_seconds, end) in
        [("leased", 3_600, &calls), ("lost", 5, &calls), ("failed", 5, &json!({"failed": true}))]
    {
        let path = format!("owed-{stage}/replies/r");
        let begin = json!({"format": "text", "create": {}, "event": message("Hello"), "attempts": 2,
                           "tool_seconds": tool_seconds});
        let begun = send(client, Method::PUT, &path, begin).await.expect(201).json;
        let path = format!("{path}/end?writer={}", begun["writer"].as_str().unwrap());
        send(client, Method::POST, &path, end.clone()).await.expect(200);
    }
    let queue = async || send(client, Method::GET, "owed-lost/queue", Value::Null).await.json;
    support::until("the lease expires", async || queue().await["losses"] == 1).await;
}

/// A conversation with more separate rewound ranges than it may have summaries.
pub(super) async fn regenerated(client: &Client) {
    let turn = json!({"events": [message("kept"), message("discarded")], "rewind_to": -1, "create": {}});
    let regenerate = |_| send(client, Method::POST, "regenerated/events", turn.clone());
    let responses = stream::iter(0..MAX_SUMMARIES + 10).map(regenerate).buffer_unordered(16);
    responses.for_each(async |response| drop(response.expect(201).json)).await;
}

/// Sends a request below `/v1/conversations/`. It may be rejected, but must not fail.
async fn send(client: &Client, method: Method, path: &str, body: Value) -> Response {
    let path = format!("/v1/conversations/{path}");
    let body = Some(&body).filter(|body| !body.is_null());
    let response =
        client.ask_until(method, &path, body, |response| response.json["error"] != "unavailable").await;
    assert!(response.status < 500, "{path}: {response:?}");
    response
}
