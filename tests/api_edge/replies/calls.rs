//! A model call in two requests: a begin that appends and returns the request, and an outcome with its
//! messages. And a stop for the whole turn.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::said;

use super::delta;
use super::pipes::events;
use crate::harness::{Client, fresh};

const BRIEF: &str = "Be brief.";

/// A conversation of the shared server, which need not exist.
struct Chat {
    client: Client,
    id: String,
}

/// A reply that has begun with a `call`.
struct Call {
    path: String,
    begun: Value,
}

fn message(text: &str) -> Value {
    said("user", text)
}

fn call() -> Value {
    json!({"model": "gpt-4o", "context_tokens": 16_000, "instructions": BRIEF})
}

fn asks() -> Value {
    let call = json!({"id": "c", "type": "function", "function": {"name": "stock", "arguments": "{}"}});
    json!({"role": "assistant", "tool_calls": [call]})
}

fn result() -> Value {
    json!({"role": "tool", "tool_call_id": "c", "content": "seven left"})
}

impl Chat {
    fn fresh() -> Chat {
        Chat { client: Client::shared(), id: fresh("call") }
    }

    async fn send(&self, method: Method, path: &str, body: Value) -> Response {
        self.client.send(method, &format!("{}{path}", self.id), body).await
    }

    async fn get(&self, path: &str) -> Value {
        self.client.get(&format!("{}{path}", self.id)).await.expect(200).json
    }

    /// `body` is added to a format and a call.
    async fn try_begin(&self, reply: &str, body: Value) -> Response {
        let mut whole = json!({"format": "openai-chat", "call": call()});
        body.as_object().unwrap().iter().for_each(|(name, value)| whole[name] = value.clone());
        self.send(Method::PUT, &format!("/replies/{reply}"), whole).await
    }

    async fn begin(&self, reply: &str, body: Value) -> Call {
        let begun = self.try_begin(reply, body).await;
        assert!(begun.is_success(), "{begun:?}");
        assert_eq!(begun.header("fastpaca-ignored"), "");
        Call { path: format!("{}/replies/{reply}", self.id), begun: begun.json }
    }

    /// Creates the conversation, and lets the model call a tool. Returns the version of the outcome.
    async fn run_tool(&self) -> Value {
        let first = self.begin("r1", json!({"create": {}, "events": [message("Is A-19 in stock?")]})).await;
        self.end(&first, json!({"events": [asks()]})).await["version"].take()
    }

    async fn end(&self, call: &Call, body: Value) -> Value {
        self.client.send(Method::POST, &call.url("end"), body).await.expect(200).json
    }

    async fn pipe(&self, call: &Call, chunks: &[Value]) -> Value {
        let request = self.client.request(Method::POST, &call.url("chunks"));
        Response::of(request.header("content-type", "text/event-stream").body(events(chunks)))
            .await
            .expect(200)
            .json
    }

    async fn stop(&self) -> Value {
        self.send(Method::POST, "/replies/current/stop", json!({})).await.expect(200).json
    }

    async fn queue(&self, text: &str) -> Response {
        self.send(Method::POST, "/events", json!({"event": message(text), "if_replying": "queue"})).await
    }
}

impl Call {
    fn url(&self, action: &str) -> String {
        let text = |name: &str| self.begun[name].as_str().unwrap();
        let parameters = [("writer", text("writer")), ("receipt", text("receipt")), ("messages", "true")];
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
        format!("{}/{action}?{query}", self.path)
    }

    /// The content of each message of the request.
    fn contents(&self) -> Value {
        self.begun["request"]["messages"].as_array().unwrap().iter().map(|it| it["content"].clone()).collect()
    }
}

#[tokio::test]
async fn a_turn_with_one_tool_round_takes_four_requests() {
    let chat = Chat::fresh();
    let first = chat.begin("r1", json!({"create": {}, "events": [message("Is A-19 in stock?")]})).await;
    assert_eq!((&first.begun["seqs"], &first.begun["created"]), (&json!([1]), &json!(true)));
    assert_eq!(first.contents(), json!([BRIEF, "Is A-19 in stock?"]));
    let mut calls = asks();
    calls["tool_calls"][0]["index"] = 0.into();
    let chunk = json!({"choices": [{"index": 0, "delta": calls, "finish_reason": "tool_calls"}]});
    let outcome = chat.pipe(&first, &[chunk]).await;
    assert_eq!(outcome["messages"][0]["tool_calls"], asks()["tool_calls"]);

    let second = chat.begin("r2", json!({"events": [result()], "if_transcript": outcome["version"]})).await;
    assert_eq!(second.contents()[3], "seven left");
    let outcome = chat.pipe(&second, &[delta("Yes.", Some("stop"))]).await;
    assert_eq!(outcome["messages"], json!([{"role": "assistant", "content": "Yes."}]));

    for (seq, call) in [(2, first), (4, second)] {
        assert_eq!(
            chat.get(&format!("/events/{seq}")).await["metadata"]["window"]["receipt"],
            call.begun["receipt"]
        );
    }
    let created = chat.get("").await;
    assert_eq!((&created["policy"]["strategy"], &created["token_budget"]), (&json!("auto"), &json!(16_000)));
}

#[tokio::test]
async fn a_pipe_records_an_overflow_before_any_output_and_no_other_error() {
    let overflow =
        json!({"code": "context_length_exceeded", "message": "Your input exceeds the context window."});
    let outage = json!({"code": "server_error", "message": "Try again."});
    let created = json!({"type": "response.created", "response": {"id": "resp_1"}});
    let failed = |error: &Value| {
        let response = json!({"instructions": "Explain context_length_exceeded.", "error": error});
        json!({"type": "response.failed", "response": response})
    };
    let role = json!({"choices": [{"index": 0, "delta": {"role": "assistant"}}]});
    for (format, chunks, shrinks) in [
        ("openai-responses", [created.clone(), failed(&overflow)], true),
        ("openai-responses", [created, failed(&outage)], false),
        ("openai-chat", [role, json!({"error": overflow})], true),
        ("openai-chat", [delta("Half", None), json!({"error": overflow})], false),
    ] {
        let chat = Chat::fresh();
        let turn = [message("Go on."), said("assistant", &"word ".repeat(400))];
        let mut history: Vec<Value> = turn.iter().cycle().take(40).cloned().collect();
        history.push(message("Hello?"));
        let first = chat.begin("r1", json!({"format": format, "create": {}, "events": history})).await;
        assert_eq!(chat.pipe(&first, &chunks).await["status"], "failed");
        let second = chat.begin("r2", json!({"format": format, "events": [message("Hello?")]})).await;
        let tokens = |call: &Call| call.begun["input_tokens"].as_u64().unwrap();
        assert_eq!(tokens(&second) < tokens(&first), shrinks, "{chunks:?}");
    }
}

#[tokio::test]
async fn end_records_the_receipt_of_chunks_and_of_a_whole_response() {
    let chat = Chat::fresh();
    let streamed = chat.begin("r1", json!({"create": {}, "event": message("One")})).await;
    let path = format!("/replies/r1/chunks?writer={}&from=0", streamed.begun["writer"].as_str().unwrap());
    chat.send(Method::POST, &path, json!({"chunks": [delta("Two", Some("stop"))]})).await.expect(200);
    assert_eq!(chat.end(&streamed, json!({"next": 1})).await["messages"][0]["content"], "Two");

    let whole = chat.begin("r2", json!({"event": message("Three")})).await;
    let response = json!({"role": "assistant", "content": "Four"});
    assert_eq!(chat.end(&whole, json!({"events": [response]})).await["messages"], json!([response]));

    let failed = chat.begin("r3", json!({"event": message("Five")})).await;
    let outcome = chat.end(&failed, json!({"error": "Overloaded"})).await;
    assert_eq!((&outcome["error"]["message"], &outcome["messages"]), (&json!("Overloaded"), &json!([])));
    for (seq, call) in [(2, streamed), (4, whole)] {
        assert_eq!(
            chat.get(&format!("/events/{seq}")).await["metadata"]["window"]["receipt"],
            call.begun["receipt"]
        );
    }
}

#[tokio::test]
async fn the_instructions_come_before_the_summary_in_every_format() {
    let text = |text: &str| json!({"type": "text", "text": text});
    for (format, pointer, expected) in [
        ("openai-chat", "/messages/0", json!({"role": "system", "content": "Be brief.\n\nStored."})),
        ("openai-responses", "/instructions", json!(BRIEF)),
        ("anthropic", "/system/0/text", json!(BRIEF)),
        ("gemini", "/systemInstruction/parts", json!([{"text": BRIEF}, {"text": "Stored."}])),
        ("gemini-interactions", "/system_instruction", json!("Be brief.\n\nStored.")),
        ("bedrock", "/system/0", json!({"text": BRIEF})),
        ("ai-sdk", "/system", json!("Be brief.\n\nStored.")),
    ] {
        let chat = Chat::fresh();
        // Enough for the response to have sections, which the second read reuses.
        let roles = ["user", "assistant"].into_iter().cycle().take(81);
        let later = roles.map(|role| json!({"role": role, "content": "word ".repeat(50)}));
        let log = Vec::from_iter([json!({"role": "system", "content": "Stored."})].into_iter().chain(later));
        let create = json!({"policy": {"strategy": "auto", "config": {"cache_breakpoints": "off"}}});
        chat.send(Method::POST, "/events", json!({"create": create, "events": log})).await.expect(201);
        let call = json!({"context_tokens": 16_000, "instructions": BRIEF});
        let plain =
            chat.send(Method::POST, &format!("/window?format={format}"), call.clone()).await.expect(200);
        assert!(!plain.text.contains(BRIEF), "{format}");
        let path = format!("/window?format={format}&with_instructions=true");
        let merged = chat.send(Method::POST, &path, call.clone()).await.expect(200).json;
        assert_eq!(merged["request"].pointer(pointer), Some(&expected), "{format}: {}", merged["request"]);
        assert_eq!(merged["request"].to_string().matches("Stored.").count(), 1, "{format}");
        let begun = chat.begin("r", json!({"format": format, "call": call})).await.begun;
        assert_eq!(
            (&begun["request"], &begun["receipt"]),
            (&merged["request"], &plain.json["receipt"]),
            "{format}"
        );
    }

    let chat = Chat::fresh();
    let long = "Be brief. ".repeat(2_000);
    let call = json!({"model": "claude-sonnet-4-5", "context_tokens": 99_000, "instructions": long, "cacheTtl": "1h"});
    let begin = json!({"format": "anthropic", "create": {}, "event": message("Hi"), "call": call});
    let mut marked = text(&long);
    marked["cache_control"] = json!({"type": "ephemeral", "ttl": "1h"});
    assert_eq!(chat.begin("r", begin).await.begun["request"]["system"], json!([marked]));
}

#[tokio::test]
async fn a_begin_stores_all_or_nothing_and_a_repeated_one_stores_nothing() {
    let chat = Chat::fresh();
    let begin = json!({"create": {}, "events": [message("One")]});
    for call in
        [json!({"context_tokens": 0}), json!({"cache_ttl": "2h"}), json!({"instructions": [1]}), json!(1)]
    {
        let invalid = json!({"create": {}, "events": [message("One")], "call": call});
        chat.try_begin("r1", invalid).await.fails(400, "invalid_request");
    }
    for invalid in
        [json!({"if_replying": "queue"}), json!({"format": "text"}), json!({"events": [{"parts": 1}]})]
    {
        let mut body = begin.clone();
        invalid.as_object().unwrap().iter().for_each(|(name, value)| body[name] = value.clone());
        chat.try_begin("r1", body).await.fails(400, "invalid_request");
    }
    chat.client.get(&chat.id).await.fails(404, "not_found");

    let first = chat.begin("r1", begin.clone()).await;
    assert_eq!(chat.try_begin("r1", begin).await.expect(200).json, json!({"next": 0, "status": "open"}));
    let taken = chat.begin("r1", json!({"events": [message("One")], "take_over": true})).await;
    assert_eq!(taken.begun["request"], first.begun["request"]);
    for event in [message("Two"), result()] {
        chat.try_begin("r2", json!({"event": event})).await.fails(409, "replying");
    }
    assert_eq!(chat.get("").await["last_seq"], 1);

    let regenerated =
        chat.begin("r2", json!({"rewind_to": 0, "event": message("Uno"), "if_replying": "stop"})).await;
    assert_eq!(regenerated.contents(), json!([BRIEF, "Uno"]));
    let misspelt = json!({"if_replying": "stop", "call": {"instruction": BRIEF, "names": true}});
    assert_eq!(chat.try_begin("r3", misspelt).await.expect(201).header("fastpaca-ignored"), "instruction");
}

#[tokio::test]
async fn a_reply_without_a_request_does_not_block_its_conversation() {
    let chat = Chat::fresh();
    chat.run_tool().await;
    chat.try_begin("r2", json!({})).await.fails(409, "awaiting_results");
    assert_eq!(chat.get("/replies/r2").await["status"], "completed");
    assert_eq!(chat.queue("And A-20?").await.expect(202).json["queue"], "awaits_results");

    let joined = chat.begin("r3", json!({"events": [result()]})).await;
    assert_eq!(joined.contents(), json!([BRIEF, "Is A-19 in stock?", null, "seven left", "And A-20?"]));
    chat.pipe(&joined, &[delta("Yes.", Some("stop"))]).await;
    let mut pinned = message(&"word ".repeat(20_000));
    pinned["metadata"] = json!({"window": {"pinned": true}});
    let too_long = json!({"events": [pinned]});
    chat.try_begin("r4", too_long).await.fails(409, "over_budget");
    let outcome = chat.get("/replies/r4").await;
    assert_eq!((&outcome["status"], &outcome["error"]["code"]), (&json!("failed"), &json!("over_budget")));
}

#[tokio::test]
async fn a_stop_while_a_tool_runs_ends_the_turn() {
    let chat = Chat::fresh();
    let version = chat.run_tool().await;
    let window = chat.get("/window").await["messages"].take();
    let stopped = chat.stop().await;
    assert_eq!(chat.get("/window").await["messages"], window);
    let late = chat.try_begin("r2", json!({"events": [result()], "if_transcript": version})).await;
    late.fails(409, "moved_on");
    assert_eq!(
        (&late.json["rewritten"], &late.json["current_version"]),
        (&json!(false), &stopped["version"])
    );

    let kept = json!({"event": result(), "if_transcript": stopped["version"]});
    let version = chat.send(Method::POST, "/events", kept).await.expect(201).json["version"].take();
    assert_eq!(chat.stop().await, json!({"version": version}), "nothing is left to stop");
}

#[tokio::test]
async fn the_late_result_of_an_interrupted_turn_does_not_end_the_next_turn() {
    let chat = Chat::fresh();
    chat.run_tool().await;
    let second = chat.begin("r2", json!({"event": message("And B-7?")})).await;
    let mut calls = asks();
    calls["tool_calls"][0]["id"] = "d".into();
    let version = chat.end(&second, json!({"events": [calls]})).await["version"].take();
    let append = async |event: &Value| {
        chat.send(Method::POST, "/events", json!({"event": event, "if_transcript": version})).await
    };
    append(&result()).await.expect(201);

    let own = json!({"role": "tool", "tool_call_id": "d", "content": "none left"});
    let third = chat.begin("r3", json!({"event": own, "if_transcript": version})).await;
    let contents = third.contents();
    assert_eq!((&contents[6], &contents[7][0]["text"]), (&json!("none left"), &json!("[result of stock]")));
    append(&own).await.fails(409, "moved_on");
}

#[tokio::test]
async fn after_a_stop_the_queue_waits_for_no_tool() {
    let early = Chat::fresh();
    early.run_tool().await;
    early.queue("Never mind").await.expect(202);
    let due_version = early.stop().await["due_version"].take();
    let answer = early.begin("r2", json!({"if_transcript": due_version})).await;
    assert_eq!(answer.contents().as_array().unwrap().last().unwrap(), "Never mind");

    let late = Chat::fresh();
    late.run_tool().await;
    late.stop().await;
    late.queue("Never mind").await.expect(201);
}

#[tokio::test]
async fn a_stop_of_the_turn_stops_its_open_replies() {
    let chat = Chat::fresh();
    chat.send(Method::POST, "/replies/current/stop", json!({})).await.fails(404, "not_found");
    let first = chat.begin("r1", json!({"create": {}, "event": message("One")})).await;
    let second = chat.begin("r2", json!({"if_replying": "proceed"})).await;
    chat.stop().await;
    for call in [first, second] {
        assert_eq!(chat.end(&call, json!({})).await["status"], "stopped");
    }
}

#[tokio::test]
async fn a_redaction_during_a_tool_costs_the_result_only_if_it_hits_the_call() {
    for (seq, rewritten) in [(1, false), (2, true)] {
        let chat = Chat::fresh();
        let version = chat.run_tool().await;
        assert!(chat.send(Method::DELETE, &format!("/events/{seq}"), json!({})).await.is_success());
        let late = chat.try_begin("r2", json!({"events": [result()], "if_transcript": version})).await;
        late.fails(409, "moved_on");
        assert_eq!(late.json["rewritten"], rewritten, "{seq}");
    }
}

#[tokio::test]
async fn a_call_for_a_future_version_stores_nothing() {
    let chat = Chat::fresh();
    chat.send(Method::PUT, "", json!({})).await.expect(201);
    for name in ["at_version", "min_version"] {
        let body = json!({"event": message("Hello"), "call": {"model": "gpt-4o", name: 99}});
        assert!(chat.try_begin("r", body).await.fails(400, "invalid_request").contains(name));
        assert_eq!(chat.get("").await["version"], 0);
    }
}

#[tokio::test]
async fn a_person_takes_over_from_the_model_only_with_an_explicit_stop() {
    let cases = [
        (json!("stop"), said("assistant", "I am taking over."), "stopped", ""),
        (json!("reject"), said("assistant", "I am taking over."), "open", "if_replying"),
        (json!("queue"), said("assistant", "I am taking over."), "open", "if_replying"),
        (json!("proceed"), said("assistant", "The writer's own output"), "open", ""),
        (Value::Null, said("assistant", "The writer's own output"), "open", ""),
        (json!("stop"), asks(), "open", ""),
    ];
    for (if_replying, event, status, ignored) in cases {
        let chat = Chat::fresh();
        chat.begin("r", json!({"create": {}, "event": message("I want a person.")})).await;
        let body = json!({"event": event, "if_replying": if_replying});
        let appended = chat.send(Method::POST, "/events", body).await.expect(201);
        assert_eq!(appended.header("fastpaca-ignored"), ignored, "{if_replying}");
        assert_eq!(chat.get("/replies/r").await["status"], status, "{if_replying}");
    }
}
