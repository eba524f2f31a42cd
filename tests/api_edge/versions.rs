//! Versions and patched metadata: the sizes, limits and open replies that the model in `tree.rs` leaves out.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Response, text_of};

use crate::harness::{Client, fresh};

struct Chat {
    client: Client,
    id: String,
}

impl Chat {
    /// A user message with the ID `q`, and a reply with the ID `a`.
    async fn new() -> Chat {
        let chat = Chat { client: Client::shared(), id: fresh("versions") };
        let events = [("q", "user"), ("a", "assistant")]
            .map(|(id, role)| json!({"id": id, "role": role, "parts": [{"type": "text", "text": id}]}));
        chat.post("events", json!({"create": {}, "format": "ai-sdk", "events": events})).await.expect(201);
        chat
    }

    async fn get(&self, rest: &str) -> Value {
        self.client.get(&format!("{}{rest}", self.id)).await.expect(200).json
    }

    async fn post(&self, rest: &str, body: Value) -> Response {
        self.client.send(Method::POST, &format!("{}/{rest}", self.id), body).await
    }

    async fn patch(&self, event: &str, keys: Value) -> Response {
        self.client.send(Method::PATCH, &format!("{}/events/{event}/metadata", self.id), keys).await
    }

    /// Begins a reply that has its ID as its text.
    async fn begin(&self, reply: &str) {
        let body = json!({"format": "text", "if_replying": "proceed"});
        let begun = self.client.put(&format!("{}/replies/{reply}", self.id), body).await.expect(201).json;
        let path = format!("replies/{reply}/chunks?from=0&writer={}", begun["writer"].as_str().unwrap());
        self.post(&path, json!({"chunks": [reply]})).await.expect(200);
    }

    async fn window(&self) -> Vec<String> {
        self.get("/window").await["messages"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| text_of(it).into())
            .collect()
    }

    /// All events of the transcript, without their seqs.
    async fn transcript(&self) -> Vec<Value> {
        let mut events = Vec::new();
        let mut page = json!({"next_cursor": 0, "has_more": true});
        while page["has_more"] == true {
            let cursor = &page["next_cursor"];
            page = self.get(&format!("/events?include_taken_back=false&limit=1000&cursor={cursor}")).await;
            events.append(page["events"].as_array_mut().unwrap());
        }
        events.iter_mut().for_each(|event| event["seq"] = Value::Null);
        events
    }
}

#[tokio::test]
async fn a_switch_copies_more_than_an_append_holds() {
    let chat = Chat::new().await;
    for batch in 0..3 {
        chat.client.say_all(&chat.id, (0..400).map(|n| format!("{batch}.{n} {}", "x".repeat(7_200)))).await;
    }
    let before = chat.transcript().await;
    let other = json!({"rewind_to": 1, "event": {"role": "assistant", "content": "other"}});
    chat.post("events", other).await.expect(201);

    let switched = chat.post("switch", json!({"to_seq": 2})).await.expect(200).json;
    assert_eq!((&switched["seq"], &switched["changed"]), (&json!(1_204), &json!(true)));
    assert!(before.len() == 1_202 && chat.transcript().await == before, "the copies differ");
    let last = chat.get("/tail?limit=1&versions=true").await["events"][0].take();
    assert_eq!((&last["seq"], &last["copy_of"]), (&json!(2_404), &json!(1_202)));
    let retried = chat.post("switch", json!({"to_seq": 2})).await.expect(200).json;
    assert_eq!(retried, json!({"version": switched["version"], "seq": 1_204, "changed": false}));
}

#[tokio::test]
async fn a_rejected_switch_changes_nothing_and_stops_no_reply() {
    let chat = Chat::new().await;
    chat.post("rewind", json!({"to_seq": 1})).await.expect(200);
    chat.begin("new").await;
    for (body, status, error) in [
        (json!({"to_seq": 2}), 409, "replying"),
        (json!({"to_seq": 2, "if_replying": "proceed"}), 400, "invalid_request"),
        (json!({"to_seq": 2, "if_replying": "stop", "if_version": 2}), 409, "conflict"),
        (json!({"to_seq": 0, "if_replying": "stop"}), 400, "invalid_range"),
        (json!({"to_seq": 9, "if_replying": "stop"}), 400, "invalid_range"),
    ] {
        chat.post("switch", body).await.fails(status, error);
    }
    assert_eq!(chat.window().await, ["q"]);

    chat.post("switch", json!({"to_seq": 2, "if_replying": "stop", "if_version": 3})).await.expect(200);
    assert_eq!(chat.window().await, ["q", "a"]);
    assert_eq!(chat.get("/events/a?versions=true").await["versions"], json!([4, 3]));
    chat.post("compact", json!({"from_seq": 1, "to_seq": 1, "replacement": []})).await.expect(200);
    chat.post("switch", json!({"to_seq": 1})).await.fails(400, "invalid_range");
}

#[tokio::test]
async fn a_choice_holds_against_a_reply_that_is_still_open() {
    let chat = Chat::new().await;
    chat.client.say(&chat.id, "compare", 1).await;
    chat.begin("fast").await;
    chat.begin("slow").await;
    chat.post("replies/fast/stop", json!({})).await.expect(200);
    chat.post("switch", json!({"to_seq": 4})).await.fails(409, "replying");
    chat.post("switch", json!({"to_seq": 4, "if_replying": "stop"})).await.expect(200);
    assert_eq!(chat.get("/replies").await["replies"], json!([]));
    assert_eq!(chat.window().await, ["q", "a", "compare", "fast"]);
}

#[tokio::test]
async fn a_sync_takes_a_copy_for_the_event_of_its_base() {
    let chat = Chat { client: Client::shared(), id: fresh("versions") };
    let sync = async |texts: &[&str], mut body: Value| {
        let message = |text: &&str| json!({"role": if text.starts_with('q') { "user" } else { "assistant" }, "content": text});
        body["format"] = json!("openai-chat");
        body["messages"] = texts.iter().map(message).collect();
        chat.post("sync", body).await.json
    };
    let base = sync(&["q1", "a1", "q2"], json!({"create": {}})).await["version"].take();
    for _ in 0..2 {
        let other = json!({"rewind_to": 1, "event": {"role": "assistant", "content": "other"}});
        chat.post("events", other).await.expect(201);
        chat.post("switch", json!({"to_seq": 2})).await.expect(200);
    }
    let same = sync(&["q1", "a1", "q2"], json!({"base_version": base})).await;
    assert_eq!([&same["skipped"], &same["unseen"], &same["seq"]], [&json!([]), &json!(0), &json!(9)]);
    let partial = sync(&[], json!({"base_version": base, "partial": true})).await;
    assert_eq!(partial["unseen"], 0, "{partial}");
    let edited = sync(&["q1", "a1", "q3"], json!({"base_version": base, "rewind": true})).await;
    assert_eq!((&edited["skipped"], &edited["unseen"]), (&json!([]), &json!(0)));
    assert_eq!(chat.window().await, ["q1", "a1", "q3"]);
}

#[tokio::test]
async fn a_rating_changes_only_the_version_and_the_page() {
    let chat = Chat::new().await;
    let before = chat.get("").await;
    let window = chat.get("/window").await;
    let message = chat.get("/events/a?format=ai-sdk").await["message"].take();
    let rated = chat.patch("a", json!({"rating": 5})).await.expect(200).json;
    assert_eq!(rated, json!({"version": 3, "seq": 2, "metadata": {"rating": 5}}));

    let as_sent = chat.get("/events/a?format=ai-sdk").await;
    assert_eq!((&as_sent["message"], &as_sent["metadata"]), (&message, &rated["metadata"]));
    chat.post("events", json!({"format": "ai-sdk", "event": message})).await.expect(200);
    let read = chat.get("/events").await["events"].take();
    chat.post("events", json!({"format": "ai-sdk", "events": read})).await.expect(200);
    chat.post("sync", json!({"format": "ai-sdk", "messages": read})).await.expect(200);
    assert_eq!(chat.get("").await["updated_at"], before["updated_at"]);
    assert_eq!(chat.get("/window").await["messages"], window["messages"]);
}

#[tokio::test]
async fn a_rating_follows_a_message_that_a_sync_advances() {
    let chat = Chat { client: Client::shared(), id: fresh("versions") };
    let history = |call: Value| {
        let question = json!({"id": "q", "role": "user", "parts": [{"type": "text", "text": "q"}]});
        let messages = json!([question, {"id": "a", "role": "assistant", "parts": [call]}]);
        json!({"create": {}, "format": "ai-sdk", "messages": messages})
    };
    let mut call = json!({"type": "tool-f", "toolCallId": "c", "state": "input-available", "input": {}});
    chat.post("sync", history(call.clone())).await.expect(201);
    chat.patch("a", json!({"rating": 5})).await.expect(200);
    call["state"] = json!("output-available");
    call["output"] = json!(1);
    chat.post("sync", history(call)).await.expect(201);
    let saved = chat.get("/events/a").await;
    assert_eq!((&saved["seq"], &saved["metadata"]["rating"]), (&json!(3), &json!(5)));
}

#[tokio::test]
async fn patched_metadata_has_reserved_keys_and_a_limit() {
    let chat = Chat::new().await;
    for key in ["reply", "interrupted", "langchain", "openai_agents", "pydantic_ai"] {
        chat.patch("a", json!({key: null})).await.fails(400, "invalid_request");
    }
    chat.patch("3", json!({"rating": 1})).await.fails(404, "not_found");
    chat.client.say(&chat.id, "third", 1).await;
    let large = json!({"note": "x".repeat(50 << 10)});
    chat.patch("1", large.clone()).await.expect(200);
    chat.patch("2", large.clone()).await.expect(200);
    chat.patch("3", large.clone()).await.fails(413, "too_large");
    chat.patch("1", json!({"note": null})).await.expect(200);
    chat.patch("3", large).await.expect(200);
}

#[tokio::test]
async fn a_failed_regenerate_leaves_a_way_back_and_a_version_can_be_removed() {
    let chat = Chat::new().await;
    for text in ["bad", "better"] {
        chat.post("events", json!({"rewind_to": 1, "event": {"role": "assistant", "content": text}}))
            .await
            .expect(201);
    }
    chat.post("rewind", json!({"to_seq": 1})).await.expect(200);
    let next = async || {
        chat.get("/events?include_taken_back=false&versions=true").await["events"][0]["next_versions"].take()
    };
    assert_eq!(next().await, json!([2, 3, 4]));
    chat.post("compact", json!({"from_seq": 3, "to_seq": 3, "replacement": []})).await.expect(200);
    assert_eq!(next().await, json!([2, 4]));
    chat.post("switch", json!({"to_seq": 4})).await.expect(200);
    assert_eq!(next().await, Value::Null);
}

#[tokio::test]
async fn a_patch_neither_pins_nor_unpins() {
    let chat = Chat::new().await;
    let pinned = json!({"role": "user", "content": "Rules.", "metadata": {"window": {"pinned": true}}});
    chat.post("events", json!({"event": pinned})).await.expect(201);
    for (event, window) in
        [("a", json!({"pinned": true})), ("3", json!({"pinned": false})), ("3", Value::Null)]
    {
        chat.patch(event, json!({"window": window})).await.fails(400, "invalid_request");
    }
}
