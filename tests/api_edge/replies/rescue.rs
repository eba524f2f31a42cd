//! Turns that outlive their worker: `due`, `attempts` and `tool_seconds`. A worker dies here by sending
//! nothing more. The stories that wait for a timer run side by side.

use std::time::Instant;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::{calling, said, tool_result, user};
use support::until;

use super::{Reply, delta};
use crate::harness::{Client, TestServer, fresh};

struct Chat {
    client: Client,
    id: String,
}

fn merged(mut body: Value, more: Value) -> Value {
    more.as_object().unwrap().iter().for_each(|(name, value)| body[name] = value.clone());
    body
}

async fn list(client: &Client, query: &str) -> Response {
    Response::of(client.raw(Method::GET, &format!("/v1/conversations?{query}"))).await
}

impl Chat {
    fn fresh() -> Chat {
        Chat { client: Client::shared(), id: fresh("rescue") }
    }

    async fn append(&self, event: Value, more: Value) -> Response {
        self.client.post(&self.id, merged(json!({"create": {}, "event": event}), more)).await
    }

    async fn get(&self, path: &str) -> Value {
        self.client.get(&format!("{}/{path}", self.id)).await.expect(200).json
    }

    async fn try_begin(&self, reply: &str, more: Value) -> Response {
        let call = json!({"model": "gpt-4o", "context_tokens": 8_000, "format": "openai-chat"});
        let options = json!({"format": "openai-chat", "call": call,
                             "attempts": 2, "idle_seconds": 5, "tool_seconds": 5});
        self.client.put(&format!("{}/replies/{reply}", self.id), merged(options, more)).await
    }

    /// Also returns the roles of the request's messages.
    async fn begin(&self, reply: &str, more: Value) -> (Reply, String) {
        let begun = self.try_begin(reply, more).await.expect(201).json;
        let messages = begun["request"]["messages"].as_array().unwrap();
        let roles = Vec::from_iter(messages.iter().filter_map(|message| message["role"].as_str()));
        let path = format!("{}/replies/{reply}", self.id);
        let writer = begun["writer"].as_str().unwrap().to_owned();
        (Reply { client: self.client.clone(), id: self.id.clone(), path, writer }, roles.join(" "))
    }

    /// Begins the first reply with the user's message.
    async fn start(&self, format: &str) -> Reply {
        let event = user("Refund A-19.");
        self.begin("first", json!({"format": format, "create": {}, "event": event})).await.0
    }

    /// Waits until the chat is listed in this state, and returns its row.
    async fn becomes(&self, state: &str) -> Value {
        let mut row = Value::Null;
        let query = format!("queue={state}&prefix={}", self.id);
        until(state, async || {
            let rows = list(&self.client, &query).await.expect(200).json["conversations"].take();
            row =
                rows.as_array().unwrap().iter().find(|row| row["id"] == self.id).cloned().unwrap_or_default();
            !row.is_null()
        })
        .await;
        row
    }

    /// The parts of each of the assistant's messages.
    async fn answers(&self) -> Vec<Value> {
        let events = self.get("events").await["events"].take();
        let answers = events.as_array().unwrap().iter().filter(|event| event["role"] == "assistant");
        answers.map(|event| event["parts"].clone()).collect()
    }
}

#[tokio::test]
async fn due_chats_are_listed_oldest_first_and_claimed_once() {
    let prefix = fresh("oldest");
    let chats = ["b", "c", "a"].map(|name| Chat { client: Client::shared(), id: format!("{prefix}-{name}") });
    let asks = json!({"due": true, "idempotency_key": "m1"});
    for chat in &chats {
        let sent = chat.append(user("Hello"), asks.clone()).await.expect(201).json;
        assert_eq!(
            chat.append(user("Hello"), asks.clone()).await.expect(200).json["version"],
            sent["version"]
        );
        let sent_at = Instant::now();
        until("the next millisecond", async || sent_at.elapsed().as_millis() > 1).await;
    }
    let oldest = &chats[0];
    let titled = format!("{}/metadata", oldest.id);
    oldest.client.send(Method::PATCH, &titled, json!({"title": "Keeps its place"})).await.expect(200);

    let query = format!("queue=due&order=oldest&prefix={prefix}&limit=2");
    let first = list(&oldest.client, &query).await.expect(200).json;
    let cursor = first["next_cursor"].as_str().unwrap();
    let second = list(&oldest.client, &format!("{query}&cursor={cursor}")).await.expect(200).json;
    let rows = [&first, &second].into_iter().flat_map(|page| page["conversations"].as_array().unwrap());
    assert_eq!(
        Vec::from_iter(rows.map(|row| row["id"].as_str().unwrap())),
        chats.each_ref().map(|chat| &chat.id)
    );

    let claim = json!({"if_transcript": first["conversations"][0]["version"], "idle_seconds": 600});
    let names = ["w", "x", "y", "z"];
    let claims = join_all(names.map(|name| oldest.try_begin(name, claim.clone()))).await;
    assert_eq!(claims.iter().filter(|claim| claim.status == 201).count(), 1);
    assert_eq!(list(&oldest.client, &query).await.json["conversations"][0]["id"], chats[1].id);

    oldest.append(user("Hello"), asks).await.expect(200);
    assert_eq!(oldest.get("queue").await["queue"], Value::Null, "a late retry asks for nothing");
}

#[tokio::test]
async fn a_lost_worker_leaves_its_turn_to_another() {
    tokio::join!(
        half_a_text_is_dropped_until_the_last_attempt(),
        a_lost_tool_is_handed_over_with_its_lease(),
        a_complete_stream_counts_unless_it_calls_a_tool(),
        finished_responses_stay(),
        started_calls_of_the_ai_sdk_stay(),
    );
}

async fn half_a_text_is_dropped_until_the_last_attempt() {
    let chat = Chat::fresh();
    chat.start("text").await.write(0, json!(["You will cert"])).await.expect(200);
    let row = chat.becomes("due").await;
    assert_eq!((&row["losses"], &chat.get("queue").await["losses"]), (&json!(1), &json!(1)));
    assert_eq!(chat.get("replies").await, json!({"replies": []}), "a page shows no error");

    let (second, roles) = chat.begin("second", json!({"if_transcript": row["version"]})).await;
    assert_eq!(roles, "user");
    second.write(0, json!([delta("No", None)])).await.expect(200);
    assert_eq!(chat.becomes("failed").await["losses"], 2);
    assert_eq!(chat.answers().await, [json!([{"type": "text", "text": "No"}])]);

    chat.append(user("Try again."), json!({"due": true})).await.expect(201);
    assert_eq!(chat.becomes("due").await["losses"], Value::Null);
}

async fn a_lost_tool_is_handed_over_with_its_lease() {
    let chat = Chat::fresh();
    let lost = chat.start("openai-chat").await.end(json!({"events": [calling("c", "refund")]})).await.json;
    chat.append(user("Any news?"), json!({"if_replying": "queue", "due": true})).await.expect(202);
    let claim = json!({"if_transcript": chat.becomes("due").await["version"]});
    let claimed = chat.try_begin("claim", claim.clone()).await;
    claimed.fails(409, "awaiting_results");
    chat.try_begin("rival", claim).await.fails(409, "moved_on");

    let with_result =
        |version: &Value| json!({"if_transcript": version, "event": tool_result("c", "Unknown")});
    chat.try_begin("slow", with_result(&lost["version"])).await.fails(409, "moved_on");
    let (reply, roles) = chat.begin("second", with_result(&claimed.json["version"])).await;
    assert_eq!(roles, "user assistant tool user");
    let outcome = reply.end(json!({"events": [said("assistant", "I am checking.")]})).await.expect(200).json;
    assert_eq!(outcome["queue"], Value::Null);
}

async fn a_complete_stream_counts_unless_it_calls_a_tool() {
    let [answered, called] = [Chat::fresh(), Chat::fresh()];
    let reply = answered.start("openai-chat").await;
    reply.write(0, json!([delta("No.", Some("stop"))])).await.expect(200);
    let calls =
        json!([{"index": 0, "id": "c", "type": "function", "function": {"name": "f", "arguments": "{}"}}]);
    let chunk =
        json!({"choices": [{"index": 0, "delta": {"tool_calls": calls}, "finish_reason": "tool_calls"}]});
    called.start("openai-chat").await.write(0, json!([chunk])).await.expect(200);

    let outcome = reply.get("?wait=60").await.expect(200).json;
    assert_eq!((&outcome["status"], &outcome["queue"]), (&json!("completed"), &Value::Null));
    assert_eq!(reply.event(2).await["metadata"]["interrupted"], Value::Null);

    let row = called.becomes("due").await;
    called.append(user("Any news?"), json!({"if_replying": "queue"})).await.expect(202);
    called.try_begin("claim", json!({"if_transcript": row["version"]})).await.fails(409, "awaiting_results");
}

async fn finished_responses_stay() {
    let chat = Chat::fresh();
    chat.start("openai-chat").await.write(0, json!([delta("One.", Some("stop"))])).await.expect(200);
    let restart = json!({"format": "openai-chat", "restart": true});
    let second = Reply::begin(&chat.client, &chat.id, "first", restart).await;
    second.write(2, json!([delta("Tw", None)])).await.expect(200);
    chat.becomes("due").await;
    assert_eq!(chat.answers().await, [json!([{"type": "text", "text": "One."}])]);
}

async fn started_calls_of_the_ai_sdk_stay() {
    let chat = Chat::fresh();
    let chunks = json!([
        {"type": "start"},
        {"type": "start-step"},
        {"type": "tool-input-available", "toolCallId": "c", "toolName": "refund", "input": {}},
        {"type": "tool-input-start", "toolCallId": "half", "toolName": "mail"},
        {"type": "text-start", "id": "t"},
        {"type": "text-delta", "id": "t", "delta": "You will cert"},
    ]);
    chat.start("ai-sdk").await.write(0, chunks).await.expect(200);
    let row = chat.becomes("due").await;
    let stored = json!(chat.answers().await).to_string();
    assert!(
        stored.contains("tool-refund") && !stored.contains("half") && !stored.contains("cert"),
        "{stored}"
    );
    let claimed = chat.try_begin("claim", json!({"if_transcript": row["version"]})).await;
    claimed.fails(409, "awaiting_results");
    assert_eq!(claimed.json["tool_call_ids"], json!(["c"]));

    // The result replaces the assistant's message, but is no answer.
    let part = json!({"type": "tool-refund", "toolCallId": "c", "input": {},
                      "state": "output-available", "output": 1});
    let messages = json!([{"id": "first", "role": "assistant", "parts": [{"type": "step-start"}, part]}]);
    let sync = json!({"format": "ai-sdk", "messages": messages});
    assert!(chat.client.send(Method::POST, &format!("{}/sync", chat.id), sync).await.is_success());
    assert!(json!(chat.answers().await).to_string().contains("output-available"));
    assert_eq!(chat.becomes("failed").await["losses"], 2, "the lease has stayed");
}

#[tokio::test]
async fn the_queue_shows_a_turn_whose_tools_run() {
    let chat = Chat::fresh();
    chat.start("openai-chat").await.end(json!({"events": [calling("c", "refund")]})).await.expect(200);
    assert_eq!(chat.get("queue").await["losses"], 0);
    chat.client.send(Method::POST, &format!("{}/replies/current/stop", chat.id), json!({})).await.expect(200);
    assert_eq!(chat.get("queue").await["losses"], Value::Null);
}

#[tokio::test]
async fn a_reported_failure_is_not_retried_and_a_stop_dismisses_it() {
    let chat = Chat::fresh();
    let outcome = chat.start("text").await.end(json!({"error": "Rate limit"})).await.expect(200).json;
    assert_eq!(outcome["queue"], "failed");
    assert_eq!(chat.becomes("failed").await["losses"], Value::Null);
    chat.client.send(Method::POST, &format!("{}/replies/current/stop", chat.id), json!({})).await.expect(200);
    assert_eq!(chat.get("queue").await["queue"], Value::Null);
}

#[tokio::test]
async fn options_that_cannot_keep_the_promise_are_rejected() {
    let chat = Chat::fresh();
    for more in [json!({"due": true, "if_replying": "proceed"}), json!({"due": true, "close": true})] {
        chat.append(user("Hello"), more).await.fails(400, "invalid_request");
    }
    let invalid = [
        json!({"attempts": 0}),
        json!({"attempts": 21}),
        json!({"attempts": null}),
        json!({"tool_seconds": 4}),
        json!({"tool_seconds": 3_601}),
        json!({"if_replying": "proceed"}),
    ];
    for more in invalid {
        chat.try_begin("r", merged(json!({"create": {}}), more)).await.fails(400, "invalid_request");
    }
    list(&chat.client, "order=oldest").await.fails(400, "invalid_request");

    chat.start("text").await;
    chat.append(tool_result("c", "Approved."), json!({"due": true})).await.fails(409, "replying");
}

#[tokio::test]
async fn due_and_failed_chats_are_counted() {
    let server = TestServer::start(|_| {});
    let [due, failed] =
        ["due", "failed"].map(|id| Chat { client: Client::new(server.address), id: id.into() });
    due.append(user("Hello"), json!({"due": true})).await.expect(201);
    failed.start("text").await.end(json!({"failed": true})).await.expect(200);
    let client = support::client::Client::at(server.address, crate::harness::PATIENCE);
    until("the oldest has waited", async || client.metric("fastpaca_oldest_due_seconds").await > 0.0).await;
    for name in ["fastpaca_due_conversations", "fastpaca_failed_conversations"] {
        assert_eq!(client.metric(name).await, 1.0, "{name}");
    }
}
