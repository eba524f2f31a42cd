//! Beginning, writing, ending, stopping and taking over.

use reqwest::Method;
use serde_json::json;
use support::client::Response;

use super::{Events, Reply, delta};
use crate::harness::{Client, TestServer};

#[tokio::test]
async fn a_reply_is_appended_once_although_every_request_is_repeated() {
    let client = Client::shared();
    let first = Reply::at(&client, "json").await;
    assert_eq!(first.end(json!({})).await.json, json!({"status": "completed", "seqs": [], "version": 1}));
    let before = client.get(&first.id).await;
    let options = json!({"format": "text", "metadata": {"model": "m"}, "estimator": "chars:1"});
    let reply = first.next("a%2Fb", options.clone()).await;
    assert_eq!(client.put(&reply.path, options).await.expect(200).json, json!({"next": 0, "status": "open"}));
    for (from, chunks, next) in [(0, json!(["a", "b"]), 2), (1, json!(["b", "c"]), 3), (3, json!([]), 3)] {
        for _ in 0..2 {
            assert_eq!(reply.write(from, chunks.clone()).await.expect(200).json, json!({"next": next}));
        }
    }
    for gap in [reply.write(4, json!(["e"])).await, reply.end(json!({"next": 4})).await] {
        gap.fails(409, "chunk_gap");
        assert_eq!(gap.json["next"], 3);
    }
    assert_eq!(reply.get("").await.json, json!({"status": "open", "next": 3}));
    let open = async || client.get(&format!("{}/replies", reply.id)).await.json["replies"].take();
    assert_eq!(open().await, json!([{"id": "a/b", "format": "text", "status": "open", "next": 3}]));
    let meanwhile = client.get(&reply.id).await;
    assert_eq!((&meanwhile.json, meanwhile.header("etag")), (&before.json, before.header("etag")));

    let end = || reply.end(json!({"next": 3}));
    for outcome in [end().await, end().await, reply.stop().await, reply.get("?wait=60").await] {
        assert_eq!(
            outcome.expect(200).json,
            json!({"status": "completed", "seqs": [2], "version": 2, "finish_reason": "stop"})
        );
    }
    let event = reply.event(2).await;
    assert_eq!((&event["role"], &event["parts"][0]["text"]), (&json!("assistant"), &json!("abc")));
    assert_eq!(event["metadata"], json!({"model": "m", "reply": {"finish_reason": "stop"}}));
    assert_eq!(open().await, json!([]));
}

#[tokio::test]
async fn a_stop_keeps_the_text_and_rejects_the_writer() {
    let reply = Reply::fresh("openai-chat").await;
    reply.write(0, json!([delta("Half", None)])).await.expect(200);
    let (waited, stopped) = tokio::join!(reply.get("?wait=60"), reply.stop());
    let outcome = json!({"status": "stopped", "seqs": [2], "version": 2, "finish_reason": "interrupted"});
    assert_eq!([&waited.json, &stopped.json, &reply.end(json!({})).await.json], [&outcome; 3]);
    let late = reply.write(1, json!([delta(" more", None)])).await;
    late.fails(409, "reply_ended");
    assert_eq!(late.json["status"], "stopped");
    assert_eq!(reply.text(2).await, "Half");
    assert_eq!(reply.event(2).await["metadata"]["interrupted"], "stopped");
}

#[tokio::test]
async fn a_stream_without_its_last_chunk_has_failed() {
    let reply = Reply::fresh("openai-chat").await;
    reply.write(0, json!([delta("Half", None)])).await.expect(200);
    assert_eq!(reply.end(json!({"next": 1})).await.json["status"], "failed");
    assert_eq!(reply.event(2).await["metadata"]["interrupted"], "failed");
}

#[tokio::test]
async fn a_takeover_fences_the_old_writer() {
    let old = Reply::fresh("text").await;
    old.write(0, json!(["a"])).await.expect(200);
    let new = old.next("r", json!({"format": "text", "take_over": true})).await;
    old.write(1, json!(["x"])).await.fails(409, "taken_over");
    old.end(json!({})).await.fails(409, "taken_over");
    new.write(1, json!(["b"])).await.expect(200);
    assert_eq!(new.end(json!({"failed": true})).await.json["status"], "failed");
    assert_eq!(new.text(2).await, "ab");
}

#[tokio::test]
async fn the_writer_may_supply_the_messages() {
    let reply = Reply::at(&Client::shared(), "json").await;
    reply.write(0, json!([1, null, {"a": []}])).await.expect(200);
    let messages = ["one", "two"].map(|text| json!({"role": "assistant", "content": text}));
    assert_eq!(reply.end(json!({"events": messages})).await.json["seqs"], json!([2, 3]));
    assert_eq!(reply.text(3).await, "two");
}

#[tokio::test]
async fn a_continued_message_is_rebuilt_for_readers_and_replaced() {
    let first = Reply::fresh("ai-sdk").await;
    let text = |id, text| {
        let delta = json!({"type": "text-delta", "id": id, "delta": text});
        [json!({"type": "text-start", "id": id}), delta, json!({"type": "text-end", "id": id})]
    };
    first.write(0, json!(text("0", "May I?"))).await.expect(200);
    first.write(3, json!([{"type": "finish"}])).await.expect(200);
    first.end(json!({})).await.expect(200);
    let path = format!("{}/replies/again", first.id);
    first.client.put(&path, json!({"format": "ai-sdk", "continues": 1})).await.fails(400, "invalid_request");
    let again = first.next("again", json!({"format": "ai-sdk", "continues": 2})).await;
    let next = again.get("").await.json["next"].as_u64().unwrap();
    again.write(next, json!(text("new", "Done."))).await.expect(200);
    again.write(next + 3, json!([{"type": "finish"}])).await.expect(200);
    assert_eq!(again.end(json!({})).await.json["seqs"], json!([3]));
    assert_eq!(Events::open(again.stream("as=text")).await.rest().await, ["May I?", "Done."]);
    let event = again.event(3).await;
    assert_eq!((&event["id"], &event["parts"][1]["text"]), (&json!("r"), &json!("Done.")));
    assert_eq!(again.event(2).await["taken_back"], true);
}

#[tokio::test]
async fn each_new_event_is_counted_once() {
    let server = TestServer::start(|_| ());
    let reply = Reply::at(&Client::new(server.address), "text").await;
    reply.write(0, json!(["a"])).await.expect(200);
    for _ in 0..2 {
        reply.end(json!({})).await.expect(200);
    }
    let client = &reply.client;
    let log = reply.client.log(&reply.id);
    let said = |id, text| json!({"id": id, "role": "user", "parts": [{"type": "text", "text": text}]});
    for (events, rewind_to) in [
        (json!([said("a", "1")]), None),
        (json!([said("a", "1"), said("b", "2")]), None),
        (json!([said("b", "3")]), Some(3)),
    ] {
        let body = json!({"format": "ai-sdk", "events": events, "rewind_to": rewind_to});
        client.send(Method::POST, &log, body.clone()).await.expect(201);
        client.send(Method::POST, &log, body).await.expect(200);
    }
    let metrics = Response::of(client.raw(Method::GET, "/metrics")).await.text;
    assert!(metrics.contains("\nfastpaca_appended_events_total 5\n"), "{metrics}");
}

#[tokio::test]
async fn wrong_requests_name_their_fault() {
    let reply = Reply::fresh("text").await;
    let client = &reply.client;
    let replies = format!("{}/replies", reply.id);
    for (options, field) in [
        (json!({}), "format"),
        (json!({"format": "openai"}), "openai-chat"),
        (json!({"format": "text", "idle_seconds": 4}), "idle_seconds"),
        (json!({"format": "text", "metadata": []}), "metadata"),
        (json!({"format": "text", "estimator": "none"}), "estimator"),
        (json!({"format": "text", "continues": 1}), "continues"),
        (json!({"format": "text", "if_replying": "queue"}), "if_replying"),
    ] {
        let message = client.put(&format!("{replies}/other"), options).await.fails(400, "invalid_request");
        assert!(message.contains(field), "{message}");
    }
    for id in ["current", "a%0Ab", "%ff", &"x".repeat(129)] {
        client.put(&format!("{replies}/{id}"), json!({"format": "text"})).await.fails(400, "invalid_id");
    }
    let post = async |rest: &str| {
        client.send(Method::POST, &format!("{replies}/{rest}"), json!({"chunks": ["a"]})).await
    };
    post("current/end").await.fails(400, "invalid_id");
    post("other/stop").await.fails(404, "not_found");
    assert!(post("r/chunks?from=0").await.fails(400, "invalid_request").starts_with("writer"));
    let without_from = post(&format!("r/chunks?writer={}", reply.writer)).await;
    assert!(without_from.fails(400, "invalid_request").starts_with("from"));
    assert!(reply.write(0, json!(["a", {}])).await.fails(400, "invalid_request").starts_with("chunks[1]"));
    client.put("absent/replies/r", json!({"format": "text"})).await.fails(404, "not_found");
    assert_eq!(reply.get("").await.json["next"], 0);
}

#[tokio::test]
async fn limits_reject_or_cut_and_free_their_slots() {
    let server =
        TestServer::start(|config| (config.body_max_bytes, config.reply_max_connections) = (4_096, 1));
    let reply = Reply::at(&Client::new(server.address), "text").await;
    reply.write(0, json!(["x".repeat(4_096)])).await.fails(413, "too_large");
    reply.write(0, json!(["x".repeat(3_000), "y".repeat(3_000)])).await.expect(200);

    let reader = Events::open(reply.stream("")).await;
    reply.get("/stream").await.fails(503, "too_many_streams");
    reply.get("?wait=1").await.fails(503, "too_many_streams");
    Events::open(reply.client.request(Method::GET, &format!("{}/stream", reply.id))).await;

    assert_eq!(reply.end(json!({})).await.json["status"], "too_large");
    assert_eq!(reader.rest().await.len(), 2);
    assert!(reply.text(2).await.as_str().unwrap().contains("xy"));
    reply.get("/stream").await.expect(200);

    let concurrent = json!({"format": "text", "if_replying": "proceed"});
    for number in 0..8 {
        reply.next(&number.to_string(), concurrent.clone()).await;
    }
    reply.client.put(&format!("{}/replies/8", reply.id), concurrent).await.fails(429, "rate_limited");
}

#[tokio::test]
async fn an_end_with_if_version_leaves_the_reply_open_after_another_write_and_can_be_repeated() {
    let reply = Reply::fresh("text").await;
    let note = json!({"events": [{"role": "system", "content": "Meanwhile."}]});
    reply.client.post(&reply.id, note).await.expect(201);
    let events = json!([{"role": "assistant", "content": "Hi."}]);
    reply.end(json!({"events": events, "if_version": 1})).await.fails(409, "conflict");
    assert_eq!(reply.get("").await.json["status"], "open");
    for _ in 0..2 {
        let outcome = reply.end(json!({"events": events, "if_version": 2})).await.expect(200).json;
        assert_eq!(super::ended(&outcome), json!({"status": "completed", "seqs": [3], "version": 3}));
    }
}
