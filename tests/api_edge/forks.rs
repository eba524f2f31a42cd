//! Forks: conversations that begin as a copy of another one, and then go on by themselves.

use reqwest::Method;
use reqwest::header::IF_NONE_MATCH;
use serde_json::{Value, json};
use support::client::Response;

use crate::harness::{Client, fresh};

async fn fork(client: &Client, source: &str, at_seq: u64, id: &str) -> Response {
    client.put(id, json!({"fork_of": {"id": source, "at_seq": at_seq}})).await
}

async fn erase(client: &Client, id: &str) {
    Response::of(client.request(Method::DELETE, &format!("{id}?erase=true"))).await.expect(202);
}

/// The whole log, page by page.
async fn log(client: &Client, id: &str) -> Vec<Value> {
    let mut events = Vec::new();
    loop {
        let path = format!("{}?limit=1000&cursor={}", client.log(id), events.len());
        let page = client.get(&path).await.expect(200).json;
        events.extend_from_slice(client.entries(&page));
        if page["has_more"] == false {
            return events;
        }
    }
}

/// What a model is shown.
async fn shown(client: &Client, id: &str) -> Value {
    let window = client.get(&format!("{id}/window")).await.expect(200).json;
    window["messages"].clone()
}

#[tokio::test]
async fn a_fork_continues_independently() {
    let client = Client::shared();
    let source = fresh("source");
    let id = fresh("fork");
    let settings = json!({"metadata": {"user": "42"}, "token_budget": 900, "expires_in_seconds": 3_600});
    client.put(&source, settings).await.expect(201);
    client.say_all(&source, ["one", "two", "three", "four"].map(String::from)).await;
    let before = (log(&client, &source).await, shown(&client, &source).await);

    let forked = fork(&client, &source, 3, &id).await.expect(201).json;
    let fields = ["last_seq", "metadata", "token_budget", "expires_in_seconds"];
    let state = fields.map(|field| forked[field].clone());
    assert_eq!(state, [json!(3), json!({"user": "42"}), json!(900), json!(3_600)]);
    assert_eq!(log(&client, &id).await, before.0[..3]);
    assert_eq!(shown(&client, &id).await.as_array().unwrap()[..], before.1.as_array().unwrap()[..3]);
    let appended = client.say(&id, "another", 1).await.json;
    assert_eq!(appended["seq"], 4);
    client.put(&id, json!({"metadata": {}, "if_version": appended["version"]})).await.expect(200);
    assert_eq!((log(&client, &source).await, shown(&client, &source).await), before);

    // It is there now, however often it is asked for.
    fork(&client, &source, 3, &id).await.expect(200);
    fork(&client, &source, 2, &id).await.fails(409, "exists");
    let only_new = client.request(Method::PUT, &id).header(IF_NONE_MATCH, "*");
    let only_new = only_new.json(&json!({"fork_of": {"id": source, "at_seq": 3}}));
    Response::of(only_new).await.fails(412, "precondition_failed");
}

#[tokio::test]
async fn what_cannot_be_forked_is_rejected() {
    let client = Client::shared();
    let source = fresh("source");
    let id = fresh("fork");
    fork(&client, &source, 0, &id).await.fails(404, "not_found");
    client.create(&source).await;
    client.say(&source, "one", 1).await;
    fork(&client, &source, 2, &id).await.fails(400, "invalid_range");
    fork(&client, &source, 1, &source).await.fails(409, "exists");
    let settings = json!({"fork_of": {"id": source, "at_seq": 1}, "token_budget": 5});
    client.put(&id, settings).await.fails(400, "invalid_request");
    client.get(&id).await.fails(404, "not_found");
    erase(&client, &source).await;
    fork(&client, &source, 1, &id).await.fails(404, "not_found");
}

#[tokio::test]
async fn source_and_fork_can_each_be_erased() {
    let client = Client::shared();
    let [source, first, second] = ["source", "first", "second"].map(fresh);
    client.create(&source).await;
    for batch in 0..3 {
        client.say_all(&source, (0..500).map(|n| format!("event {batch}.{n}"))).await;
    }
    let events = log(&client, &source).await;
    let window = shown(&client, &source).await;
    fork(&client, &source, 1_500, &first).await.expect(201);
    fork(&client, &source, 1_500, &second).await.expect(201);
    // Most of them are not copied yet.
    erase(&client, &source).await;
    client.get(&source).await.fails(404, "not_found");
    erase(&client, &first).await;
    client.get(&first).await.fails(404, "not_found");
    assert_eq!(shown(&client, &second).await, window);
    assert_eq!(log(&client, &second).await, events);
    client.create(&source).await;
    assert_eq!(log(&client, &second).await, events);
    assert_eq!(client.get(&source).await.json["last_seq"], 0);
}

/// A request waits until the fork has what it is about.
#[tokio::test]
async fn what_one_of_them_forgets_the_other_may_keep() {
    let client = Client::shared();
    let source = fresh("source");
    let id = fresh("fork");
    client.create(&source).await;
    client.say_all(&source, ["one", "two", "three"].map(String::from)).await;
    let before = log(&client, &source).await;
    fork(&client, &source, 3, &id).await.expect(201);
    Response::of(client.request(Method::DELETE, &format!("{id}/events/2"))).await.expect(202);
    let left = log(&client, &id).await;
    assert_eq!((&left[0], &left[1]["erased"], &left[2]), (&before[0], &json!(true), &before[2]));
    assert_eq!(log(&client, &source).await, before);
}

/// The page of a chat sends everything that it shows.
#[tokio::test]
async fn a_fork_knows_the_messages_of_its_source() {
    let client = Client::shared();
    let source = fresh("source");
    let id = fresh("fork");
    client.create(&source).await;
    let message =
        |n: u32| json!({"id": format!("msg-{n}"), "role": "user", "parts": [{"type": "text", "text": "hi"}]});
    let messages: Vec<Value> = (0..900).map(message).collect();
    let append = async |id: &str, messages: &[Value]| {
        client.post(id, json!({"events": messages, "format": "ai-sdk"})).await
    };
    append(&source, &messages).await.expect(201);
    fork(&client, &source, 900, &id).await.expect(201);
    let shown = [message(0), message(899), message(900)];
    assert_eq!(append(&id, &shown).await.expect(201).json["seqs"], json!([1, 900, 901]));
}

#[tokio::test]
async fn a_fork_with_too_large_summaries_is_told_so() {
    let server = crate::harness::TestServer::start(|config| {
        config.body_max_bytes = 256 << 10;
        config.batch_body_max_bytes = 256 << 10;
    });
    let client = Client::new(server.address);
    client.create("source").await;
    for seq in 1..=3 {
        client.say("source", "hello", 1).await;
        let summary = json!({"role": "user", "content": "x".repeat(200 << 10), "token_count": 1});
        let range = json!({"from_seq": seq, "to_seq": seq, "replacement": [summary]});
        client.send(Method::POST, "source/compact", range).await.expect(200);
    }
    let message = fork(&client, "source", 3, "fork").await.fails(413, "too_large");
    assert!(message.contains("summaries") && !message.contains("window"), "{message}");
}
