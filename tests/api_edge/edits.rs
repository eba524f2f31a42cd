//! Edits in place. `tree.rs` combines them with everything else.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Response, text_of};
use support::messages::{tool_call, tool_result};

use crate::harness::{Client, fresh};

async fn chat(client: &Client, format: &str, events: Value) -> String {
    let id = fresh("edited");
    client.post(&id, json!({"create": {}, "format": format, "events": events})).await.expect(201);
    id
}

async fn edit(client: &Client, id: &str, name: &str, body: Value) -> Response {
    client.send(Method::PUT, &format!("{}/{name}", client.log(id)), body).await
}

async fn page(client: &Client, id: &str) -> Vec<Value> {
    let page = client.get(&format!("{}?include_taken_back=false&versions=true", client.log(id))).await;
    client.entries(&page.json).clone()
}

fn texts(events: &[Value]) -> Vec<&str> {
    events.iter().map(text_of).collect()
}

#[tokio::test]
async fn an_edit_replaces_one_message_and_the_later_ones_stay_as_they_are() {
    let client = Client::shared();
    let events = json!([
        {"role": "user", "content": "Plan Rom."},
        {"id": "a1", "role": "assistant", "content": "The Form.", "created_at": 17, "metadata": {"by": "x"}},
        {"id": "q2", "role": "user", "content": "And then?"},
    ]);
    let id = chat(&client, "openai-chat", events).await;
    for name in ["a1", "q2"] {
        client
            .send(Method::PATCH, &format!("{}/{name}/metadata", client.log(&id)), json!({"rating": 5}))
            .await;
    }
    let before = page(&client, &id).await;
    let body = json!({"event": {"role": "assistant", "content": "The Forum."}});
    for (name, changed) in [("2", true), ("2", false), ("a1", false)] {
        let edited = edit(&client, &id, name, body.clone()).await.expect(200).json;
        assert_eq!(edited, json!({"version": 10, "seq": 4, "changed": changed}));
    }
    let after = page(&client, &id).await;
    assert_eq!(texts(&after), ["Plan Rom.", "The Forum.", "And then?"]);
    for field in ["id", "created_at", "metadata"] {
        assert_eq!([&after[1][field], &after[2][field]], [&before[1][field], &before[2][field]]);
    }
    assert_eq!(
        (&after[1]["versions"], &after[2]["inserted_at"]),
        (&json!([2, 4]), &before[2]["inserted_at"])
    );
    let window = client.get(&format!("{id}/window")).await.json;
    assert_eq!(texts(window["messages"].as_array().unwrap()), texts(&after));

    client.send(Method::POST, &format!("{id}/switch"), json!({"to_seq": 2})).await.expect(200);
    let restored = page(&client, &id).await;
    assert_eq!((texts(&restored), &restored[1]["metadata"]), (texts(&before), &before[1]["metadata"]));

    client.send(Method::DELETE, &format!("{}/a1", client.log(&id)), json!({})).await.expect(202);
    edit(&client, &id, "a1", body).await.fails(400, "invalid_range");
    assert!(!client.get(&client.log(&id)).await.text.contains("The For"));
}

#[tokio::test]
async fn a_key_recognises_a_retry_after_later_edits() {
    let client = Client::shared();
    let id = chat(&client, "openai-chat", json!([{"id": "q", "role": "user", "content": "one"}])).await;
    let to = |text, key| json!({"event": {"role": "user", "content": text}, "idempotency_key": key});
    edit(&client, &id, "q", to("two", "a")).await.expect(200);
    edit(&client, &id, "q", to("three", "b")).await.expect(200);
    let again = edit(&client, &id, "q", to("two", "a")).await.expect(200).json;
    assert_eq!(again, json!({"version": 4, "seq": 2, "changed": false}));
    edit(&client, &id, "q", to("four", "a")).await.fails(409, "idempotency_conflict");
    edit(&client, &id, "q?if_version=4", to("four", "c")).await.fails(409, "conflict");
    edit(&client, &id, "1", to("four", "c")).await.fails(400, "invalid_range");
    edit(&client, &id, "9", to("four", "c")).await.fails(404, "not_found");
    assert_eq!(texts(&page(&client, &id).await), ["three"]);
}

#[tokio::test]
async fn an_edit_keeps_role_id_and_tool_calls() {
    let client = Client::shared();
    let tool =
        |id, state| json!({"type": "tool-pay", "toolCallId": id, "state": state, "input": {}, "output": 1});
    let reply = |parts: Value| json!({"role": "assistant", "parts": parts});
    let paid = tool("a", "output-available");
    let approved = tool("b", "approval-responded");
    let mut first = reply(json!([paid, approved]));
    first["id"] = json!("m");
    let id = chat(&client, "ai-sdk", json!([first])).await;
    for (event, lost) in [
        (json!({"role": "user", "parts": [paid, approved]}), "role"),
        (json!({"id": "n", "role": "assistant", "parts": [paid, approved]}), "ID"),
        (reply(json!([approved])), "tool calls"),
        (reply(json!([tool("c", "output-available"), approved])), "tool calls"),
        (reply(json!([tool("a", "input-available"), approved])), "tool calls"),
        (reply(json!([paid, tool("b", "approval-requested")])), "approvals"),
    ] {
        let rejected = edit(&client, &id, "m", json!({"event": event, "format": "ai-sdk"})).await;
        assert!(rejected.fails(400, "invalid_request").contains(lost), "{rejected:?}");
    }
    let event = reply(json!([{"type": "text", "text": "I pay."}, paid, approved]));
    edit(&client, &id, "m", json!({"event": event, "format": "ai-sdk"})).await.expect(200);
    assert_eq!(page(&client, &id).await[0]["versions"], Value::Null, "the old one could run the tool again");
}

#[tokio::test]
async fn a_result_is_shortened_or_removed_with_its_call() {
    let client = Client::shared();
    let call = tool_call("c", "f", "{}");
    let parts = json!([{"type": "text", "text": "long"}, {"type": "text", "text": "longer"}]);
    let events = json!([
        {"role": "user", "content": "Look."},
        {"role": "assistant", "content": null, "tool_calls": [call]},
        {"role": "tool", "tool_call_id": "c", "content": parts},
        {"role": "assistant", "content": "Done."},
    ]);
    let id = chat(&client, "openai-chat", events.clone()).await;
    let summary = json!({"to_seq": 4, "summary": "It was long.", "force": true});
    client.send(Method::POST, &format!("{id}/compact"), summary).await.expect(200);
    let short = tool_result("c", "short");
    let seq = edit(&client, &id, "3", json!({"event": short})).await.expect(200).json["seq"].take();
    let request =
        async || client.get(&format!("{id}/window?format=openai-chat")).await.json["request"].take();
    assert_eq!(request().await["messages"], json!([events[0], events[1], short, events[3]]));

    let removal = json!({"from_seq": seq, "to_seq": seq, "replacement": [], "whole_rounds": true});
    for _ in 0..2 {
        client.send(Method::POST, &format!("{id}/compact"), removal.clone()).await.expect(200);
        assert_eq!(request().await["messages"], json!([events[0], events[3]]));
    }
}

#[tokio::test]
async fn a_writer_edits_its_turn_while_its_reply_stays_open_and_holds_the_queue() {
    let client = Client::shared();
    let user = |text| json!({"role": "user", "content": text});
    let id = chat(&client, "openai-chat", json!([user("Card 4111"), user("Pay.")])).await;
    let reply = format!("{id}/replies/r");
    let begun = client.put(&reply, json!({"format": "text"})).await.json;
    let writer = begun["writer"].as_str().unwrap();
    let chunks = format!("{reply}/chunks?writer={writer}&from=0");
    client.send(Method::POST, &chunks, json!({"chunks": ["Paid."]})).await.expect(200);
    let queued = json!({"event": user("Thanks."), "if_replying": "queue"});
    client.post(&id, queued).await.expect(202);

    let masked = json!({"event": user("Card ****"), "if_replying": "proceed"});
    edit(&client, &id, "1", masked).await.expect(200);
    assert_eq!(texts(&page(&client, &id).await), ["Card ****", "Pay."]);
    let ended = client.send(Method::POST, &format!("{reply}/end?writer={writer}"), json!({})).await.json;
    assert_eq!((&ended["status"], &ended["queue"]), (&json!("completed"), &json!("due")));
    assert_eq!(texts(&page(&client, &id).await), ["Card ****", "Pay.", "Paid.", "Thanks."]);
}

#[tokio::test]
async fn an_edit_waits_for_open_replies_and_for_a_choice_between_them() {
    let client = Client::shared();
    let id = chat(&client, "openai-chat", json!([{"role": "user", "content": "Rom?"}])).await;
    let begin = async |name: &str| {
        let path = format!("{id}/replies/{name}");
        let begun = client.put(&path, json!({"format": "text", "if_replying": "proceed"})).await.json;
        let chunks =
            format!("{path}/chunks?writer={}&from={}", begun["writer"].as_str().unwrap(), begun["next"]);
        client.send(Method::POST, &chunks, json!({"chunks": [name]})).await.expect(200);
    };
    let to =
        |text, if_replying| json!({"event": {"role": "user", "content": text}, "if_replying": if_replying});
    begin("Yes").await;
    edit(&client, &id, "1", to("Rome?", "reject")).await.fails(409, "replying");
    edit(&client, &id, "1", to("Rome?", "queue")).await.fails(400, "invalid_request");
    edit(&client, &id, "1", to("Rome?", "stop")).await.expect(200);
    assert_eq!(texts(&page(&client, &id).await), ["Rome?", "Yes"]);

    begin("A").await;
    begin("B").await;
    edit(&client, &id, "3", to("Roma?", "proceed")).await.fails(409, "replying");
    for name in ["A", "B"] {
        client.send(Method::POST, &format!("{id}/replies/{name}/stop"), json!({})).await.expect(200);
    }
    assert!(
        edit(&client, &id, "3", to("Roma?", "reject")).await.fails(400, "invalid_range").contains("switch")
    );
    client.send(Method::POST, &format!("{id}/switch"), json!({"to_seq": 6})).await.expect(200);
    edit(&client, &id, "3", to("Roma?", "reject")).await.expect(200);
    assert_eq!(texts(&page(&client, &id).await), ["Roma?", "Yes", "B"]);
}
