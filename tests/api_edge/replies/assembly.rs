//! What the message of a reply means for later requests.

use reqwest::Method;
use serde_json::json;

use super::{Reply, delta};

#[tokio::test]
async fn a_call_that_the_token_limit_cut_awaits_no_result() {
    let reply = Reply::fresh("openai-chat").await;
    let call = |index: u8, arguments: &str| {
        let call = json!({"index": index, "id": format!("c{index}"), "function": {"name": "drop", "arguments": arguments}});
        json!({"choices": [{"delta": {"tool_calls": [call]}}]})
    };
    let chunks = [
        call(0, r#"{"table":"drafts"}"#),
        call(1, r#"{"table":"orders","where":"id = 4"#),
        delta("", Some("length")),
    ];
    reply.write(0, json!(chunks)).await.expect(200);
    assert_eq!(reply.end(json!({})).await.json["status"], "completed");
    let report = json!({"finish_reason": "length", "provider_finish_reason": "length"});
    assert_eq!(reply.event(2).await["metadata"], json!({"reply": report}));
    let window = reply.client.get(&format!("{}/window?format=openai-chat", reply.id)).await;
    window.fails(409, "awaiting_results");
    assert_eq!(window.json["tool_call_ids"], json!(["c0"]));
}

#[tokio::test]
async fn a_message_is_a_duplicate_with_or_without_its_report() {
    let reply = Reply::fresh("ai-sdk").await;
    let chunks =
        json!([{"type": "text-delta", "id": "0", "delta": "Hi"}, {"type": "finish", "finishReason": "stop"}]);
    reply.write(0, chunks).await.expect(200);
    reply.end(json!({})).await.expect(200);
    let client = &reply.client;
    let log = reply.client.log(&reply.id);
    let with = client.get(&format!("{log}/2?format=ai-sdk")).await.json["message"].take();
    assert_eq!(with["metadata"]["reply"]["finish_reason"], "stop");
    let without = json!({"id": "r", "role": "assistant", "parts": with["parts"]});
    for message in [&with, &without] {
        client.send(Method::POST, &log, json!({"format": "ai-sdk", "event": message})).await.expect(200);
    }
    let mut copy = without;
    copy["id"] = json!("copy");
    client.send(Method::POST, &log, json!({"format": "ai-sdk", "event": copy})).await.expect(201);
    let counts =
        [reply.event(2).await, reply.event(3).await].map(|event| event["token_count"].as_u64().unwrap());
    assert_eq!(counts[0], counts[1]);
}
