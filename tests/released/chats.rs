//! Conversations with replies, replaced messages, copies, redactions, edits, queues, checkpoints and lost
//! workers, for `keep.rs`.
//!
//! Some of these requests collide, and a version may reject them or get them wrong. Either way, later
//! versions must apply its log to the same result. So only a failure of the server fails here.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Client;
use support::messages::{calling, recalling_reply, ui};

/// The ID of the message that the chats save, continue and redact.
pub(crate) const MESSAGE: &str = "m";
/// The text of the reply `r` that [`leave_open`] leaves open.
pub(crate) const UNFINISHED: &str = "Half an answer";
/// The text of the message that [`leave_open`] leaves queued.
pub(crate) const QUEUED: &str = "One more thing";
/// The key of the lazy entry among the checkpoints.
pub(crate) const LAZY_KEY: &str = "00000000000000b1";

struct Chat<'a> {
    client: &'a Client,
    id: String,
}

impl Chat<'_> {
    /// A conversation with one user message.
    async fn new(client: &Client, id: String) -> Chat<'_> {
        client.create(&id).await;
        let chat = Chat { client, id };
        chat.say("user", "question").await;
        chat
    }

    async fn send(&self, method: Method, route: &str, body: Value) -> Value {
        let path = format!("/v1/conversations/{}/{route}", self.id);
        let response = self.client.request(method, &path, Some(&body)).await.unwrap();
        assert!(response.status < 500, "{path}: {response:?}");
        response.json
    }

    async fn post(&self, route: &str, body: Value) -> Value {
        self.send(Method::POST, route, body).await
    }

    async fn say(&self, role: &str, text: &str) {
        self.post("events", json!({"event": {"role": role, "content": text}})).await;
    }

    /// Saves [`MESSAGE`], and returns its seq.
    async fn save(&self, role: &str, text: &str, mut options: Value) -> Value {
        options["format"] = json!("ai-sdk");
        options["event"] = ui(MESSAGE, role, text);
        self.post("events", options).await["seq"].take()
    }

    async fn redact(&self, event: &str) {
        self.send(Method::DELETE, &format!("events/{event}"), json!({})).await;
    }

    /// Begins a reply and streams [`MESSAGE`] into it. Returns the route that ends it.
    async fn stream(&self, reply: &str, text: &str, continues: Value) -> String {
        let begin = json!({"format": "ai-sdk", "continues": continues, "idle_seconds": 600});
        let begun = self.send(Method::PUT, &format!("replies/{reply}"), begin).await;
        let writer = begun["writer"].as_str().unwrap_or("0");
        let next = &begun["next"];
        let chunks = json!([
            {"type": "start", "messageId": MESSAGE}, {"type": "text-start", "id": "t"},
            {"type": "text-delta", "id": "t", "delta": text}, {"type": "text-end", "id": "t"}, {"type": "finish"},
        ]);
        self.post(&format!("replies/{reply}/chunks?writer={writer}&from={next}"), json!({"chunks": chunks}))
            .await;
        format!("replies/{reply}/end?writer={writer}")
    }

    async fn reply(&self, reply: &str, text: &str, continues: Value) {
        self.post(&self.stream(reply, text, continues).await, json!({})).await;
    }

    async fn edit(&self, event: &str, message: Value) {
        let body = json!({"format": "ai-sdk", "event": message});
        let edited = self.send(Method::PUT, &format!("events/{event}"), body).await;
        assert_eq!(edited["changed"], true, "{edited}");
    }

    /// Queues a user message, and returns its number.
    async fn queue(&self, id: &str, text: &str) -> u64 {
        let body = json!({"format": "ai-sdk", "event": ui(id, "user", text), "if_replying": "queue"});
        let response = self.post("events", body).await;
        response["queued"].as_u64().unwrap_or_else(|| panic!("{response}"))
    }

    async fn call_tool(&self) {
        self.post("events", json!({"event": calling("c", "stock")})).await;
    }

    /// Ends a reply with a tool call, which starts a lease.
    async fn run_tool(&self, tool_seconds: u32) {
        let begin = json!({"format": "openai-chat", "attempts": 2, "tool_seconds": tool_seconds});
        let begun = self.send(Method::PUT, "replies/r", begin).await;
        let end = format!("replies/r/end?writer={}", begun["writer"].as_str().unwrap());
        assert_eq!(self.post(&end, json!({"events": [calling("c", "stock")]})).await["status"], "completed");
    }

    /// Removes and adds entries of the checkpoints, at their current cursor.
    async fn write_checkpoints(&self, mut change: Value) {
        let path = format!("/v1/conversations/{}/checkpoints", self.id);
        change["cursor"] = self.client.get(&path).await.expect(200).json["cursor"].take();
        self.client.post(&path, &change).await.expect(200);
    }
}

/// Creates conversations whose replies have all ended. Returns their IDs.
pub(crate) async fn finished(client: &Client, prefix: &str) -> Vec<String> {
    let mut ids = Vec::new();
    let mut new = async |name: &str| {
        ids.push(format!("{prefix}-{name}"));
        Chat::new(client, format!("{prefix}-{name}")).await
    };
    let plain = || json!({});
    // Stores a revision of the second message, as a sync does.
    let revise = || json!({"rewind_to": 1, "keep_ids": true});
    let edit = |to_seq: u64| json!({"rewind_to": to_seq, "idempotency_key": to_seq.to_string()});

    let chat = new("completed").await;
    chat.reply("r", "answer", Value::Null).await;

    let chat = new("failed").await;
    chat.post(&chat.stream("r", "answer", Value::Null).await, json!({"failed": true})).await;

    let chat = new("stopped").await;
    chat.stream("r", "answer", Value::Null).await;
    chat.post("replies/r/stop", plain()).await;

    let chat = new("stopped-by-a-rewind").await;
    chat.stream("r", "answer", Value::Null).await;
    chat.post("rewind", json!({"to_seq": -1, "if_replying": "stop"})).await;

    let chat = new("continued").await;
    chat.reply("r", "Paid.", chat.save("assistant", "May I pay?", plain()).await).await;

    let chat = new("edited").await;
    chat.save("user", "first", plain()).await;
    chat.save("user", "second", revise()).await;
    chat.say("assistant", "answer").await;
    chat.save("user", "third", edit(1)).await;

    let chat = new("redacted").await;
    chat.reply("r", "secret", Value::Null).await;
    chat.save("assistant", "another secret", revise()).await;
    chat.redact(MESSAGE).await;

    let chat = new("copied").await;
    for text in ["first", "edited"] {
        let messages =
            [ui(text, "user", text), ui(MESSAGE, "assistant", "secret"), ui("next", "user", "next")];
        chat.post("sync", json!({"format": "ai-sdk", "rewind": true, "messages": messages})).await;
    }
    chat.post("switch", json!({"to_seq": 2})).await;
    chat.send(Method::PATCH, "events/3/metadata", json!({"rating": 1})).await;
    chat.post("compact", json!({"from_seq": 1, "to_seq": 1, "replacement": []})).await;
    chat.redact(MESSAGE).await;

    let chat = new("overflowed").await;
    let call = json!({"model": "claude-opus-5-5"});
    let receipt = chat.post("window?format=anthropic", call.clone()).await["receipt"].take();
    let content =
        json!([{"type": "thinking", "thinking": "", "signature": "s"}, {"type": "text", "text": "Yes."}]);
    let reply =
        json!({"role": "assistant", "content": content, "metadata": {"window": {"receipt": receipt}}});
    chat.post("events", json!({"event": reply})).await;
    chat.say("user", "another question").await;
    let receipt = chat.post("window?format=anthropic", call).await["receipt"].take();
    chat.post("overflow", json!({"receipt": receipt})).await;

    let chat = new("edited-in-place").await;
    chat.save("assistant", "Helo.", plain()).await;
    chat.say("user", "a later turn").await;
    chat.send(Method::PATCH, "events/2/metadata", json!({"rating": 1})).await;
    chat.post("compact", json!({"from_seq": 1, "to_seq": 2, "summary": "A greeting."})).await;
    chat.edit(MESSAGE, ui(MESSAGE, "assistant", "Hello.")).await;
    chat.post("compact", json!({"from_seq": 1, "to_seq": 1, "replacement": [], "whole_rounds": true})).await;

    let chat = new("edited-in-place-and-redacted").await;
    chat.save("user", "secret", plain()).await;
    chat.say("assistant", "answer").await;
    chat.edit("2", ui(MESSAGE, "user", "another secret")).await;
    chat.post("switch", json!({"to_seq": 2})).await;
    chat.redact(MESSAGE).await;

    let chat = new("queue-joined").await;
    let end = chat.stream("r", "answer", Value::Null).await;
    chat.queue("first", "first").await;
    let withdrawn = chat.queue("withdrawn", "withdrawn").await;
    chat.queue("second", "second").await;
    chat.send(Method::DELETE, &format!("queue/{withdrawn}"), plain()).await;
    chat.post(&end, plain()).await;

    let chat = new("queue-awaiting-results").await;
    chat.call_tool().await;
    chat.queue(MESSAGE, "waiting").await;

    let chat = new("queue-taken").await;
    chat.call_tool().await;
    chat.queue(MESSAGE, "taken").await;
    assert_eq!(chat.post("queue/take?interrupt=true", plain()).await["seqs"], json!([3]));

    let chat = new("checkpointed").await;
    chat.save("assistant", "secret", plain()).await;
    let entries = json!([
        {"key": "00000000000000a1", "data": "cmVtb3ZlZA=="},
        {"key": "00000000000000a2", "data": "cmVwbGFjZWQ="},
        {"key": "00000000000000a3", "data": "c2VjcmV0", "copy_of": MESSAGE},
        {"key": LAZY_KEY, "data": "bGF6eQ==", "lazy": true},
    ]);
    chat.write_checkpoints(json!({"add": entries})).await;
    chat.write_checkpoints(json!({"add": [{"key": "00000000000000a2", "data": "a2VwdA=="}]})).await;
    chat.write_checkpoints(json!({"remove": ["00000000000000a1"]})).await;
    chat.redact(MESSAGE).await;

    let chat = new("turn-stopped").await;
    let events = [json!({"role": "user", "content": "And B-7?"})];
    let begin = json!({"format": "openai-chat", "events": events, "if_transcript": 1});
    let begun = chat.send(Method::PUT, "replies/r", begin).await;
    assert_eq!(begun["seqs"], json!([2]), "{begun}");
    chat.post("replies/current/stop", plain()).await;
    chat.call_tool().await;
    chat.post("replies/current/stop", plain()).await;

    let chat = new("summary-ended").await;
    chat.save("assistant", "secret", plain()).await;
    chat.say("user", "a later turn").await;
    chat.post("compact", json!({"from_seq": 1, "to_seq": 2, "summary": "A secret."})).await;
    chat.redact(MESSAGE).await;

    let chat = new("retained").await;
    let period = json!({"seconds": 36_500 * 86_400_u64, "grace_seconds": 86_400, "keys": ["pinned"]});
    assert_eq!(chat.send(Method::PUT, "retention", period).await["id"], chat.id);

    let chat = new("interactions").await;
    let steps = json!([
        {"type": "thought", "signature": "c2ln"},
        {"type": "function_call", "id": "c", "name": "stock", "arguments": {}},
        {"type": "function_result", "call_id": "c", "name": "stock", "result": "7"},
        {"type": "model_output", "content": [{"type": "text", "text": "Seven."}]},
    ]);
    let appended = chat.post("events", json!({"format": "gemini-interactions", "events": steps})).await;
    assert_eq!(appended["last_seq"], 5, "{appended}");

    let chat = new("quote-redacted").await;
    let recalled = client.get(&format!("/v1/conversations/{}/recall?seq=1", chat.id)).await.expect(200).json;
    let mut reply = recalling_reply(&recalled["text"]);
    reply["id"] = json!(MESSAGE);
    chat.post("events", json!({"format": "ai-sdk", "event": reply})).await;
    let redacted = chat.send(Method::DELETE, "events/1", plain()).await;
    assert_eq!(redacted["redacted_results"], json!([2]), "{redacted}");

    let chat = new("summary-lifted").await;
    chat.say("assistant", "answer").await;
    chat.say("user", "a later turn").await;
    chat.post("compact", json!({"from_seq": 2, "to_seq": 2, "summary": "An answer."})).await;
    chat.post("compact", json!({"from_seq": 1, "to_seq": 1, "replacement": []})).await;

    let chat = new("stopped-by-an-answer").await;
    chat.stream("r", "answer", Value::Null).await;
    let answer = json!({"role": "assistant", "content": "A human's answer"});
    assert_eq!(chat.post("events", json!({"event": answer, "if_replying": "stop"})).await["seq"], 3);

    // These lose their workers at the same time.
    let silent = new("turn-abandoned").await;
    silent.send(Method::PUT, "replies/r", json!({"format": "json", "attempts": 2, "idle_seconds": 5})).await;
    let failed = new("turn-failed").await;
    failed.send(Method::PUT, "replies/r", json!({"format": "json", "attempts": 1, "idle_seconds": 5})).await;
    let expired = new("turn-lease-expired").await;
    expired.run_tool(5).await;
    for (chat, state) in [(silent, "due"), (failed, "failed"), (expired, "due")] {
        let path = format!("/v1/conversations/{}/queue", chat.id);
        support::until("the worker is lost", async || client.get(&path).await.json["queue"] == state).await;
    }

    new("turn-leased").await.run_tool(3_600).await;

    let chat = new("turn-due").await;
    chat.post("events", json!({"event": {"role": "user", "content": "Hello?"}, "due": true})).await;

    // The rest collide.
    let chat = new("edit-after-a-redacted-save").await;
    chat.save("user", "secret", plain()).await;
    chat.save("user", "clean", edit(1)).await;
    chat.redact("2").await;
    chat.say("assistant", "answer").await;
    chat.save("user", "edited", edit(2)).await;

    let chat = new("edit-back-to-a-rewound-save").await;
    chat.save("assistant", "first", plain()).await;
    chat.post("rewind", json!({"to_seq": 1})).await;
    chat.say("assistant", "second").await;
    chat.save("assistant", "first", edit(1)).await;

    let chat = new("reply-after-a-redacted-save").await;
    chat.save("assistant", "secret", plain()).await;
    let clean = chat.save("assistant", "clean", revise()).await;
    chat.redact("2").await;
    chat.reply("r", "Paid.", clean).await;

    let chat = new("reply-equal-to-a-rewound-one").await;
    chat.reply("r1", "Paid.", chat.save("assistant", "May I pay?", plain()).await).await;
    chat.post("rewind", json!({"to_seq": 1})).await;
    chat.reply("r2", "Paid.", chat.save("assistant", "May I pay?", plain()).await).await;

    let chat = new("reply-with-a-redacted-id").await;
    chat.reply("r1", "secret", Value::Null).await;
    chat.redact("2").await;
    chat.say("user", "another question").await;
    chat.reply("r2", "answer", Value::Null).await;

    let chat = new("append-during-a-continuation").await;
    let end = chat.stream("r", "Paid.", chat.save("assistant", "May I pay?", plain()).await).await;
    chat.say("system", "meanwhile").await;
    chat.post(&end, plain()).await;

    let chat = new("continuation-of-a-superseded-save").await;
    let superseded = chat.save("assistant", "first", plain()).await;
    chat.save("assistant", "second", revise()).await;
    chat.say("user", "a later turn").await;
    chat.reply("r", "continued", superseded).await;

    let chat = new("saved-during-its-reply").await;
    let end = chat.stream("r", "secret", Value::Null).await;
    chat.save("assistant", "secret", plain()).await;
    chat.post(&end, plain()).await;
    chat.redact(MESSAGE).await;

    let chat = new("end-with-a-taken-id").await;
    chat.post("events", json!({"format": "ai-sdk", "event": ui("taken", "assistant", "first")})).await;
    let events = [ui("taken", "assistant", "second"), ui(MESSAGE, "assistant", "third")];
    chat.post(&chat.stream("r", "answer", Value::Null).await, json!({"events": events})).await;
    ids
}

/// Creates `{prefix}-new`, `{prefix}-continuing` and `{prefix}-queued`, each with an open reply.
pub(crate) async fn leave_open(client: &Client, prefix: &str) {
    Chat::new(client, format!("{prefix}-new")).await.stream("r", UNFINISHED, Value::Null).await;
    let chat = Chat::new(client, format!("{prefix}-continuing")).await;
    chat.stream("r", UNFINISHED, chat.save("assistant", "May I pay?", json!({})).await).await;
    let chat = Chat::new(client, format!("{prefix}-queued")).await;
    chat.stream("r", UNFINISHED, Value::Null).await;
    chat.queue("queued", QUEUED).await;
}
