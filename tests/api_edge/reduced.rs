//! Windows that fit only because messages are reduced: oversized tool results, and old media.

use reqwest::Method;
use serde_json::{Value, json};
use support::messages::user;

use crate::harness::{Client, TestServer, fresh};

pub(crate) const FORMATS: [&str; 7] =
    ["openai-chat", "openai-responses", "anthropic", "gemini", "gemini-interactions", "bedrock", "ai-sdk"];

async fn window(client: &Client, id: &str, query: &str) -> Value {
    client.get(&format!("{id}/window?{query}")).await.expect(200).json
}

/// A call and its result in the shape of each provider.
fn rounds(log: &str) -> [Value; 8] {
    rounds_with(&json!({}), log)
}

fn rounds_with(input: &Value, log: &str) -> [Value; 8] {
    let function = json!({"name": "read_log", "arguments": input.to_string()});
    let of_sdk = |kind: &str| json!({"type": kind, "toolCallId": "c1", "toolName": "read_log"});
    let with = |mut part: Value, name: &str, value: Value| {
        part[name] = value;
        part
    };
    let exchange =
        json!({"type": "tool-read_log", "toolCallId": "c1", "state": "output-available", "input": input});
    [
        json!([
            {"role": "assistant", "tool_calls": [{"id": "c1", "type": "function", "function": function}]},
            {"role": "tool", "tool_call_id": "c1", "content": log},
        ]),
        json!([
            {"type": "function_call", "call_id": "c1", "name": "read_log", "arguments": input.to_string()},
            {"type": "function_call_output", "call_id": "c1", "output": log},
        ]),
        json!([
            {"role": "assistant", "content": [{"type": "tool_use", "id": "c1", "name": "read_log", "input": input}]},
            {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "c1", "content": log}]},
        ]),
        json!([
            {"role": "model", "parts": [{"functionCall": {"name": "read_log", "args": input}}]},
            {"role": "user", "parts": [{"functionResponse": {"name": "read_log", "response": {"log": log}}}]},
        ]),
        json!([
            {"role": "assistant", "content": [{"toolUse": {"toolUseId": "c1", "name": "read_log", "input": input}}]},
            {"role": "user", "content": [{"toolResult": {"toolUseId": "c1", "content": [{"text": log}]}}]},
        ]),
        json!([
            {"role": "assistant", "content": [with(of_sdk("tool-call"), "input", input.clone())]},
            {"role": "tool", "content": [with(of_sdk("tool-result"), "output", json!({"type": "text", "value": log}))]},
        ]),
        json!([
            {"type": "function_call", "id": "c1", "name": "read_log", "arguments": input},
            {"type": "function_result", "call_id": "c1", "result": [{"type": "text", "text": log}]},
        ]),
        json!([{"id": "m1", "role": "assistant", "parts": [with(exchange, "output", json!(log))]}]),
    ]
}

#[tokio::test]
async fn an_oversized_result_is_shortened_in_every_format_and_the_task_stays() {
    let client = Client::shared();
    let log = format!("build started\n{}error: no linker", "module compiled\n".repeat(4_000));
    for round in rounds(&log) {
        let id = fresh("oversized");
        let task = user("Why did the nightly build fail?");
        client.post(&id, json!({"create": {}, "event": task})).await.expect(201);
        client.post(&id, json!({"events": round})).await.expect(201);
        for _ in 0..2 {
            for query in FORMATS.map(|format| format!("format={format}")).iter().chain([&String::new()]) {
                let shown = window(&client, &id, &format!("explain=true&{query}")).await;
                let text = shown.to_string();
                for words in ["nightly build", "read_log", "build started", "characters omitted", "no linker"]
                {
                    assert!(text.contains(words), "{words} in {query}: {text:.1000}");
                }
                assert!(shown["notes"].to_string().contains("is shortened to 2000"), "{}", shown["notes"]);
                assert!((7_000..9_500).contains(&text.len()), "four characters are a token: {}", text.len());
            }
            client.say(&id, "Go on.", 3).await;
        }
        let stored = client.get(&format!("{id}/events")).await.expect(200).json;
        assert!(stored.to_string().len() > log.len(), "the log keeps all of it");
    }
}

#[tokio::test]
async fn oversized_arguments_are_shortened_in_every_format_and_stay_an_object() {
    let client = Client::shared();
    let input = json!({"path": "build.log", "text": format!("first line\n{}last line", "a \"line\"\n".repeat(9_000))});
    let result = "written ".repeat(2_500);
    for round in rounds_with(&input, &result).into_iter().take(6) {
        let id = fresh("arguments");
        client
            .post(&id, json!({"create": {}, "event": {"role": "user", "content": "Write it."}}))
            .await
            .expect(201);
        client.post(&id, json!({"events": round})).await.expect(201);
        let shown = window(&client, &id, "format=anthropic").await;
        let input = &shown["request"]["messages"][1]["content"][0]["input"];
        let text = input["text"].as_str().unwrap_or_else(|| panic!("{input:.500}"));
        assert!(
            text.starts_with("first line")
                && text.contains("characters omitted")
                && text.ends_with("last line")
        );
        assert!(input["path"] == "build.log" && text.len() < 9_000, "{}", text.len());
        assert!(
            shown["request"]["messages"][2].to_string().contains(&result),
            "the result fits, so it is whole"
        );
    }
}

#[tokio::test]
async fn a_policy_may_reject_oversized_results() {
    let client = Client::shared();
    let id = fresh("rejected");
    client.put(&id, json!({"policy": {"config": {"oversized_results": "reject"}}})).await.expect(201);
    client.say(&id, "Why?", 3).await;
    let [round, ..] = rounds(&"module compiled\n".repeat(4_000));
    client.post(&id, json!({"events": round})).await.expect(201);
    client.get(&format!("{id}/window?format=anthropic")).await.fails(409, "over_budget");
}

/// A server whose windows may have 12 MiB, which is room for six of these photos.
fn server_and_photo() -> (TestServer, Value) {
    let server = TestServer::start(|config| {
        config.batch_body_max_bytes = 2 << 20;
        config.body_max_bytes = 2 << 20;
        config.upload_bytes_per_second = Some(1 << 30);
    });
    let url = format!("data:image/jpeg;base64,{}", "/9j/".repeat(475_000));
    let content =
        json!([{"type": "text", "text": "And this?"}, {"type": "image_url", "image_url": {"url": url}}]);
    (server, json!({"event": {"role": "user", "content": content}}))
}

fn placeholders(window: &Value) -> usize {
    let messages = window.get("messages").unwrap_or(&window["request"]["messages"]).as_array().unwrap();
    let has_placeholder = |message: &&Value| {
        let parts = message.get("parts").unwrap_or(&message["content"]);
        parts[0]["text"] == "And this?" && parts[1] == json!({"type": "text", "text": "[image omitted]"})
    };
    messages.iter().take_while(has_placeholder).count()
}

#[tokio::test]
async fn the_oldest_photos_become_placeholders() {
    let (server, photo) = server_and_photo();
    let client = Client::new(server.address);
    let id = fresh("photos");
    client.put(&id, json!({"token_budget": 100_000})).await.expect(201);
    for _ in 0..8 {
        client.post(&id, photo.clone()).await.expect(201);
    }
    let native = window(&client, &id, "").await;
    assert_eq!((placeholders(&native), &native["omitted"]), (2, &json!(2)));
    let request = window(&client, &id, "format=openai-chat&explain=true").await;
    assert_eq!((placeholders(&request), &request["cut_version"]), (2, &json!(8)));
    assert_eq!((&request["notes"][0]["seq"], &request["notes"][1]["seq"]), (&json!(1), &json!(2)));
    client.send(Method::DELETE, &format!("{id}/events/1"), json!({})).await;
    let redacted = window(&client, &id, "").await;
    assert_eq!((placeholders(&redacted), &redacted["messages"][0]["seq"]), (1, &json!(2)));
}

#[tokio::test]
async fn with_cut_to_photos_go_in_batches() {
    let (server, photo) = server_and_photo();
    let client = Client::new(server.address);
    let id = fresh("batches");
    client
        .put(&id, json!({"token_budget": 100_000, "policy": {"config": {"cut_to": 0.6}}}))
        .await
        .expect(201);
    let mut seen = Vec::new();
    for count in 1..=11 {
        client.post(&id, photo.clone()).await.expect(201);
        if [6, 7, 10, 11].contains(&count) {
            let request = window(&client, &id, "format=openai-chat").await;
            seen.push((placeholders(&request), request["cut_version"].as_u64().unwrap()));
        }
    }
    assert_eq!(seen, [(0, 0), (4, 7), (4, 7), (8, 11)]);
}

#[tokio::test]
async fn an_old_request_stays_the_same_when_cut_to_changes() {
    let client = Client::shared();
    let id = fresh("old-request");
    let settings = |cut_to: f64| json!({"token_budget": 1_000_000, "policy": {"config": {"cut_to": cut_to}}});
    client.put(&id, settings(0.5)).await.expect(201);
    let image = json!({"type": "image_url", "image_url": {"url": "https://example.com/a.png"}});
    // One more than Anthropic takes.
    let events = vec![json!({"role": "user", "content": [image]}); 101];
    client.post(&id, json!({"events": events})).await.expect(201);
    let images = async |query| window(&client, &id, query).await.to_string().matches(r#""image""#).count();
    assert_eq!(images("format=anthropic").await, 50);
    client.put(&id, settings(0.9)).await.expect(200);
    assert_eq!(images("format=anthropic").await, 90);
    assert_eq!(images("format=anthropic&at_version=101").await, 50);
}

#[tokio::test]
async fn a_request_may_name_its_estimator() {
    let client = Client::shared();
    let id = fresh("estimator");
    let message = user("twelve chars");
    let append =
        |estimator: Value| client.post(&id, json!({"create": {}, "event": message, "estimator": estimator}));
    assert_eq!(append(Value::Null).await.expect(201).json["token_estimate"], 3 + 1 + 3);
    assert_eq!(append(json!("chars:1")).await.expect(201).json["token_estimate"], 3 + 4 + 12);
    assert!(append(json!("llama")).await.fails(400, "invalid_request").starts_with("estimator must be"));
    let summary = json!({"replacement": [message], "estimator": "chars:2"});
    client.send(Method::POST, &format!("{id}/compact"), summary).await.expect(200);
    assert_eq!(window(&client, &id, "").await["used_tokens"], 3 + 2 + 6);
}
