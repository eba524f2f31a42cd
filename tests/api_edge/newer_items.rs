//! The items of OpenAI Responses for video, the clock, programs and subagents stay paired as a window fills.

use serde_json::{Value, json};
use support::messages::user;

use crate::harness::{Client, fresh};

const FRAME: &str = "iVBORw0KGgo/+1aZ";

fn function(id: &str) -> [Value; 2] {
    [
        json!({"type": "function_call", "call_id": id, "name": "look", "arguments": "{}"}),
        json!({"type": "function_call_output", "call_id": id, "output": "It is there. ".repeat(10)}),
    ]
}

fn video(id: &str, execution: &str) -> [Value; 2] {
    let image = format!("data:image/png;base64,{}", FRAME.repeat(50));
    [
        json!({"type": "video_read_call", "id": format!("vr_{id}"), "call_id": id, "execution": execution}),
        json!({"type": "video_read_call_output", "call_id": id, "execution": execution,
            "output": {"frames": [{"image_url": image, "timestamp_seconds": 1.5}]}}),
    ]
}

/// A call that OpenAI runs itself, and its output.
fn hosted(kind: &str) -> [Value; 2] {
    [
        json!({"type": kind, "id": "call", "call_id": "h"}),
        json!({"type": format!("{kind}_output"), "id": "output", "call_id": "h", "output": "Done."}),
    ]
}

/// A chat with these items between two user messages.
async fn chat(policy: Value, items: &[Value]) -> String {
    let id = fresh("items");
    let events = [&[user("Look.")], items, &[json!({"role": "assistant", "content": "Yes."}), user("And?")]];
    let body = json!({"create": {"policy": policy}, "format": "openai-responses", "events": events.concat()});
    Client::shared().post(&id, body).await.expect(201);
    id
}

/// The calls and outputs of a request.
async fn tool_items(id: &str, budget: u32) -> Vec<Value> {
    let path = format!("{id}/window?format=openai-responses&budget_tokens={budget}");
    let window = Client::shared().get(&path).await.expect(200).json;
    assert!(!window.to_string().contains("[result of"), "an output has lost its call: {window}");
    let input = window["request"]["input"].as_array().unwrap();
    input.iter().filter(|item| item["call_id"].is_string()).cloned().collect()
}

#[tokio::test]
async fn a_response_is_never_cut_between_its_calls() {
    let [[a, of_a], [b, of_b]] = [video("a", "client"), video("b", "client")];
    let mut responses = vec![vec![a, b, of_a, of_b]];
    for [call, output] in [video("h", "server"), hosted("clock_call"), hosted("multi_agent_call")] {
        let [[a, of_a], [b, of_b]] = [function("a"), function("b")];
        responses.push(vec![a, call, output, b, of_a, of_b]);
    }
    for items in responses {
        let id = chat(json!({"strategy": "last_n", "config": {"limit": 100}}), &items).await;
        assert_eq!(tool_items(&id, 8_000).await, items);
        // The limit of messages cuts at every position in turn.
        for limit in 3..items.len() + 2 {
            let id = chat(json!({"strategy": "last_n", "config": {"limit": limit}}), &items).await;
            assert_eq!(tool_items(&id, 8_000).await, [Value::Null; 0], "{limit}");
        }
    }
}

#[tokio::test]
async fn a_clip_that_does_not_fit_stays_the_output_of_its_call() {
    let [call, output] = video("a", "client");
    let id = fresh("items");
    let events = [user("Look."), call.clone(), output];
    let body = json!({"create": {"policy": "auto"}, "format": "openai-responses", "events": events});
    Client::shared().post(&id, body).await.expect(201);
    let output = json!({"type": "video_read_call_output", "call_id": "a", "execution": "client",
        "output": "[video omitted]"});
    assert_eq!(tool_items(&id, 500).await, [call, output]);
}

#[tokio::test]
async fn no_call_remains_of_an_output_that_the_policy_strips() {
    for items in [video("a", "client"), video("a", "server"), hosted("clock_call"), hosted("program")] {
        let policy = json!({"strategy": "skip_parts", "config": {"skip_kinds": ["tool_result"]}});
        assert_eq!(tool_items(&chat(policy, &items).await, 8_000).await, [Value::Null; 0]);
    }
}

#[tokio::test]
async fn another_provider_gets_the_frames_of_a_clip_as_images() {
    let id = chat(json!("auto"), &video("a", "client")).await;
    let window = Client::shared().get(&format!("{id}/window?format=anthropic")).await.expect(200).json;
    let source = json!({"type": "base64", "media_type": "image/png", "data": FRAME.repeat(50)});
    assert_eq!(
        window["request"]["messages"][2]["content"][0]["content"],
        json!([{"type": "text", "text": "[at 1.5 s]"}, {"type": "image", "source": source}])
    );
}
