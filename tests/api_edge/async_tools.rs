//! Claude's asynchronous tools in the AI SDK: a call is acknowledged first, and gets its result later.

use serde_json::{Value, json};
use support::messages::{said, user};

use crate::harness::{Client, fresh};
use crate::replies::Reply;

fn result(tool: &str, text: &str) -> Value {
    json!({"type": "tool-result", "toolCallId": tool, "toolName": tool, "output": {"type": "text", "value": text}})
}

fn acknowledgement() -> Value {
    let mut running = result("build", "running");
    running["providerOptions"] = json!({"anthropic": {"status": "running"}});
    running
}

fn call(kind: &str, tool: &str) -> Value {
    json!({"type": kind, "toolCallId": tool, "toolName": tool, "input": {}})
}

/// The messages that the SDK has sent to the model during the reply.
fn as_sent() -> [Value; 4] {
    [
        json!({"role": "assistant", "content": [call("tool-call", "build")]}),
        json!({"role": "tool", "content": [acknowledgement()]}),
        json!({"role": "assistant", "content": [call("tool-call", "wait")]}),
        json!({"role": "tool", "content": [result("wait", "ready"), result("build", "built")]}),
    ]
}

fn chunks() -> Vec<Value> {
    let output = |tool, text| json!({"type": "tool-output-available", "toolCallId": tool, "output": text});
    vec![
        json!({"type": "start-step"}),
        call("tool-input-available", "build"),
        json!({"type": "finish-step", "runningToolResults": [acknowledgement()]}),
        json!({"type": "start-step"}),
        call("tool-input-available", "wait"),
        output("wait", "ready"),
        output("build", "built"),
        json!({"type": "finish-step", "lateToolCallIds": ["build"]}),
        json!({"type": "start-step"}),
        json!({"type": "text-delta", "id": "0", "delta": "Done."}),
        json!({"type": "finish", "finishReason": "stop"}),
    ]
}

/// Streams a reply, and returns the ID of its conversation.
async fn streamed(client: &Client, chunks: &[Value]) -> String {
    let reply = Reply::at(client, "ai-sdk").await;
    reply.write(0, json!(chunks)).await.expect(200);
    reply.end(json!({})).await.expect(200);
    reply.id
}

/// The messages of the next turn's request, without the first user message.
async fn next_request(client: &Client, id: &str, query: &str) -> Vec<Value> {
    client.say(id, "Thanks.", 2).await;
    let window = client.get(&format!("{id}/window?{query}")).await.expect(200).json;
    window["request"]["messages"].as_array().unwrap()[1..].to_vec()
}

#[tokio::test]
async fn the_next_turn_repeats_what_the_model_has_read() {
    let client = Client::shared();
    let appended = fresh("async");
    let events = [&[user("Build it.")][..], &as_sent(), &[said("assistant", "Done.")]].concat();
    client.post(&appended, json!({"create": {}, "format": "ai-sdk", "events": events})).await.expect(201);
    for id in [appended, streamed(&client, &chunks()).await, streamed(&client, &chunks()[..7]).await] {
        assert_eq!(next_request(&client, &id, "format=ai-sdk").await[..4], as_sent());
    }
}

#[tokio::test]
async fn a_tool_that_never_finished_is_reported_as_interrupted() {
    let client = Client::shared();
    let id = streamed(&client, &chunks()[..6]).await;
    let messages = next_request(&client, &id, "format=ai-sdk").await;
    assert_eq!(messages[..3], as_sent()[..3]);
    let late = &messages[3]["content"][1];
    assert_eq!([&late["toolCallId"], &late["output"]["type"]], ["build", "error-text"]);
}

#[tokio::test]
async fn other_models_get_one_result_for_each_call() {
    let client = Client::shared();
    let id = streamed(&client, &chunks()).await;
    for query in ["format=ai-sdk&model=gpt-5.5", "format=openai-chat"] {
        let messages = json!(next_request(&client, &id, query).await);
        assert!(messages[1].to_string().contains("built") && !messages.to_string().contains("running"));
    }
}
