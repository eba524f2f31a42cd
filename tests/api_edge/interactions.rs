//! An agent on Gemini's Interactions API, whose messages are steps.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::{Client, fresh};
use crate::replies::Reply;

const FORMAT: &str = "gemini-interactions";

fn says(kind: &str, text: &str) -> Value {
    json!({"type": kind, "content": [{"type": "text", "text": text}]})
}

/// A question, and a round of a tool. Google may use the call's ID again in a later round.
fn round(port: &str) -> [Value; 4] {
    [
        says("user_input", &format!("Tides in {port}?")),
        json!({"type": "thought", "signature": "c2ln"}),
        json!({"type": "function_call", "id": "a", "name": "tide", "arguments": {"port": port}}),
        json!({"type": "function_result", "call_id": "a", "name": "tide", "result": "High."}),
    ]
}

async fn input(client: &Client, id: &str) -> Value {
    client.get(&format!("{id}/window?format={FORMAT}")).await.expect(200).json["request"]["input"].take()
}

#[tokio::test]
async fn a_streamed_call_waits_for_its_result_and_returns_with_its_thought() {
    let client = Client::shared();
    let reply = Reply::at(&client, FORMAT).await;
    let [_, thought, call, result] = round("Brest");
    let usage = json!({"total_input_tokens": 50, "total_output_tokens": 9, "total_thought_tokens": 30});
    let chunks = json!([
        {"event_type": "interaction.created", "interaction": {"id": "", "model": "gemini-3-flash"}},
        {"event_type": "step.start", "index": 0, "step": {"type": "thought"}},
        {"event_type": "step.delta", "index": 0, "delta": {"type": "thought_signature", "signature": "c2ln"}},
        {"event_type": "step.start", "index": 1, "step": call},
        {"event_type": "interaction.completed", "interaction": {"status": "requires_action", "usage": usage}},
    ]);
    assert!(reply.write(0, chunks).await.is_success());
    let outcome = reply.end(json!({})).await.expect(200).json;
    assert_eq!(
        json!([outcome["finish_reason"], outcome["usage"]["output_tokens"]]),
        json!(["tool_calls", 39])
    );

    let window = client.get(&format!("{}/window?format={FORMAT}", reply.id)).await;
    window.fails(409, "awaiting_results");
    client.post(&reply.id, json!({"format": FORMAT, "event": result})).await.expect(201);
    assert_eq!(input(&client, &reply.id).await.as_array().unwrap()[1..], [thought, call, result]);
}

#[tokio::test]
async fn a_sync_appends_only_new_steps_although_a_calls_id_recurs() {
    let client = Client::shared();
    let id = fresh("steps");
    let path = format!("{id}/sync");
    let sync = async |steps: &[Value]| {
        let body = json!({"create": {}, "format": FORMAT, "messages": steps});
        client.send(Method::POST, &path, body).await.json["appended"].take()
    };
    let steps = [&round("Brest")[..], &[says("model_output", "At noon.")], &round("Cork")].concat();
    assert_eq!(sync(&steps[..4]).await, json!([1, 2, 3, 4]));
    assert_eq!(sync(&steps).await, json!([5, 6, 7, 8, 9]));
    assert_eq!(sync(&steps).await, json!([]));
    let log = client.get(&format!("{id}/events?format={FORMAT}")).await.expect(200).json;
    assert!(client.entries(&log).iter().map(|event| &event["message"]).eq(&steps), "{log}");
}

#[tokio::test]
async fn a_round_stays_valid_after_redactions() {
    let client = Client::shared();
    let id = fresh("steps");
    let mut steps = round("Brest");
    client.post(&id, json!({"create": {}, "events": steps})).await.expect(201);
    for seq in [2, 4] {
        assert!(client.send(Method::DELETE, &format!("{id}/events/{seq}"), Value::Null).await.is_success());
    }
    steps[1]["signature"] = json!("skip_thought_signature_validator");
    steps[3]["result"] = json!("erased");
    assert_eq!(input(&client, &id).await, json!(steps));
}

#[tokio::test]
async fn a_blocked_request_is_not_retried_but_an_invalid_one_is() {
    let client = Client::shared();
    let id = fresh("steps");
    client.post(&id, json!({"create": {}, "events": round("Brest")})).await.expect(201);
    let receipt = client.get(&format!("{id}/window?format={FORMAT}")).await.json["receipt"].take();
    for (code, reason) in
        [("content_blocked", "content"), ("recitation", "content"), ("invalid_request", "invalid")]
    {
        let error = json!({"error": {"code": code, "message": "The request has failed."}});
        let body = json!({"receipt": receipt, "status": 400, "error": error});
        let advice = client.send(Method::POST, &format!("{id}/recovery"), body).await.expect(200).json;
        assert_eq!((&advice["reason"], advice["retry"].is_null()), (&json!(reason), reason == "content"));
    }
}

#[tokio::test]
async fn the_widget_of_google_search_takes_no_room() {
    let client = Client::shared();
    let id = fresh("widget");
    let widget: String = (0..200).map(|n| format!(".c{n} {{ margin: {n}px; }}\n")).collect();
    let turn = |n: usize| {
        let call = format!("s{n}");
        [
            says("user_input", &format!("Question {n}")),
            json!({"type": "google_search_call", "id": call, "arguments": {}, "signature": "c2ln"}),
            json!({"type": "google_search_result", "call_id": call, "signature": "c2ln",
                "result": [{"search_suggestions": widget}]}),
            says("model_output", "At noon."),
        ]
    };
    let events = Vec::from_iter((0..8).flat_map(turn).chain([says("user_input", "And back?")]));
    let body = json!({"create": {"token_budget": 4_000}, "format": FORMAT, "events": events});
    client.post(&id, body).await.expect(201);
    for model in ["", "&model=gemini-3.8-flash"] {
        let window = client.get(&format!("{id}/window?format={FORMAT}{model}")).await.expect(200).json;
        assert_eq!(window["request"]["input"], json!(events));
    }
}
