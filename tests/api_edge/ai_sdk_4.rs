//! The files and calls that messages of AI SDK 4 have outside their parts.

use serde_json::{Value, json};
use support::messages::{said, user};

use crate::harness::{Client, fresh};

fn calling(text: &str, result: &str) -> Value {
    let call =
        json!({"state": "result", "toolCallId": "c1", "toolName": "stock", "args": {}, "result": result});
    json!({"id": "reply", "role": "assistant", "content": text, "toolInvocations": [call]})
}

fn showing(parts: Value) -> Value {
    let file = json!({"contentType": "image/png", "url": "https://example.com/part.png"});
    json!({"id": "asks", "role": "user", "content": "", "parts": parts, "experimental_attachments": [file]})
}

/// The text of the request, and the number of its notes.
async fn request(policy: &Value, events: Value, query: &str) -> (String, u64) {
    let (client, id) = (Client::shared(), fresh("sdk-4"));
    let create = json!({"policy": policy, "token_budget": 4_000});
    client.post(&id, json!({"create": create, "format": "ai-sdk", "events": events})).await.expect(201);
    let window = client.get(&format!("{id}/window?format=openai-chat&{query}")).await.expect(200).json;
    (window["request"].to_string(), window["omitted"].as_u64().unwrap_or(0))
}

fn around(message: Value) -> Value {
    json!([user("In stock?"), message, said("assistant", "Yes."), user("How many?")])
}

#[tokio::test]
async fn a_message_without_text_reaches_the_model() {
    for (message, wanted) in [
        (calling("", "8128 left"), "8128"),
        (showing(json!([{"type": "text", "text": ""}])), "part.png"),
        (showing(json!([])), "part.png"),
    ] {
        let (request, notes) = request(&json!("auto"), around(message), "").await;
        assert!(request.contains(wanted) && notes == 0, "{request}");
    }
}

/// As releases up to 0.5.0 stored it, which counted only the text. The result has about 2,400 tokens.
fn uncounted(stock: &str) -> Value {
    let mut message = calling("Wait.", &format!("{stock} left. ").repeat(480));
    message["id"] = json!(stock);
    message["token_count"] = json!(6);
    message
}

#[tokio::test]
async fn uncounted_content_is_sent_while_the_budget_has_room() {
    let mut picture = showing(json!([{"type": "text", "text": "This one."}]));
    picture["token_count"] = json!(3);
    for (message, wanted) in [(picture, "part.png"), (uncounted("8128"), "8128")] {
        let (sent, notes) = request(&json!("auto"), around(message), "").await;
        assert!(sent.contains(wanted) && notes == 0, "{sent}");
    }
}

#[tokio::test]
async fn what_the_model_must_respond_to_is_sent_or_rejected() {
    let mut picture = showing(json!([{"type": "text", "text": "This one."}]));
    picture["token_count"] = json!(3);
    let filling = json!({"role": "assistant", "content": "Yes.", "token_count": 3_950});
    let full = json!([user("In stock?"), filling, picture, uncounted("8128")]);
    let (sent, notes) = request(&json!({"strategy": "budget", "config": {}}), full, "").await;
    assert!(sent.contains("part.png") && sent.contains("8128") && notes == 0, "{sent}");

    let (client, id) = (Client::shared(), fresh("sdk-4"));
    let create = json!({"policy": "auto", "token_budget": 4_000});
    let events = [user("In stock?"), calling("", &"8128 left. ".repeat(5_000))];
    client.post(&id, json!({"create": create, "format": "ai-sdk", "events": events})).await.expect(201);
    client.get(&format!("{id}/window?format=openai-chat")).await.fails(409, "over_budget");
}

#[tokio::test]
async fn nothing_escapes_the_budget() {
    let auto = json!("auto");
    let both = json!([user("In stock?"), uncounted("8128"), user("Now?"), uncounted("4711"), user("Why?")]);
    let (sent, notes) = request(&auto, both, "").await;
    assert!(sent.contains("4711") && !sent.contains("8128") && notes == 1, "{sent}");
    let (sent, notes) = request(&auto, around(uncounted("8128")), "budget_tokens=1000").await;
    assert!(sent.contains("Wait.") && !sent.contains("8128") && notes == 1, "{sent}");
    assert!(request(&auto, around(uncounted("8128")), "model=gpt-4o").await.0.contains("8128"));

    let oversized = calling("Wait.", &"8128 left. ".repeat(5_000));
    assert!(request(&auto, around(oversized), "").await.0.len() < 16_000);
}

#[tokio::test]
async fn nothing_escapes_the_policy() {
    let skipping =
        |kind: &str| json!({"strategy": "skip_parts", "config": {"skip_kinds": [kind], "limit": 100}});
    let stripping = json!({"strategy": "strip_tool_results", "config": {"limit": 100}});
    for policy in [stripping, skipping("tool")] {
        let (sent, notes) = request(&policy, around(calling("Wait.", "8128 left")), "").await;
        assert!(sent.contains("Wait.") && !sent.contains("8128") && notes == 1, "{sent}");
        let open = json!([user("In stock?"), calling("", "8128 left")]);
        assert!(request(&policy, open, "").await.0.contains("8128"), "an open round stays");
    }
    let picture = around(showing(json!([{"type": "text", "text": "This one."}])));
    assert!(!request(&skipping("file"), picture.clone(), "").await.0.contains("part.png"));
    assert!(request(&skipping("tool"), picture, "").await.0.contains("part.png"));
}
