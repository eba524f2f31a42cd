//! One turn at a time: `if_replying`.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::{tool_result, user};

use super::{Reply, ended};

/// The three requests that begin a turn, each with these further fields.
async fn turn(reply: &Reply, kind: &str, mut fields: Value) -> Response {
    let (method, rest, name, value) = match kind {
        "append" => (Method::POST, "events", "event", user("Next")),
        "rewind" => (Method::POST, "rewind", "to_seq", json!(0)),
        _ => (Method::PUT, "replies/other", "format", json!("text")),
    };
    fields[name] = value;
    reply.client.send(method, &format!("{}/{rest}", reply.id), fields).await
}

#[tokio::test]
async fn a_new_turn_is_rejected_or_stops_the_reply() {
    for kind in ["append", "rewind", "begin"] {
        let reply = Reply::fresh("text").await;
        reply.write(0, json!(["Half"])).await.expect(200);
        for fields in [json!({}), json!({"if_replying": "reject"})] {
            let rejected = turn(&reply, kind, fields).await;
            rejected.fails(409, "replying");
            assert_eq!(rejected.json["replies"], json!(["r"]), "{kind}");
        }
        turn(&reply, kind, json!({"if_replying": "stop", "if_version": 7})).await.fails(409, "conflict");
        assert_eq!(reply.get("").await.json["status"], "open", "{kind}");
        let done = turn(&reply, kind, json!({"if_replying": "stop", "if_version": 1})).await;
        assert!(done.is_success(), "{kind}: {}", done.text);
        assert_eq!(
            ended(&reply.get("").await.json),
            json!({"status": "stopped", "seqs": [2], "version": 2}),
            "{kind}"
        );
    }
}

#[tokio::test]
async fn turns_may_proceed_and_other_appends_pass() {
    let reply = Reply::fresh("text").await;
    let proceed = json!({"if_replying": "proceed"});
    turn(&reply, "append", proceed.clone()).await.expect(201);
    turn(&reply, "begin", proceed.clone()).await.expect(201);
    turn(&reply, "rewind", proceed).await.fails(400, "invalid_request");
    let result = tool_result("a", "7");
    reply.client.post(&reply.id, json!({"event": result})).await.expect(201);
    reply.write(0, json!(["Late"])).await.expect(200);
    assert_eq!(reply.end(json!({})).await.json["seqs"], json!([4]));
}

#[tokio::test]
async fn a_retried_append_stops_nothing() {
    let first = Reply::fresh("text").await;
    let append = json!({"if_replying": "stop", "idempotency_key": "k"});
    let seq = turn(&first, "append", append.clone()).await.expect(201).json["seq"].take();
    let second = first.next("second", json!({"format": "text"})).await;
    assert_eq!(turn(&first, "append", append).await.json["seq"], seq);
    assert_eq!(second.get("").await.json["status"], "open");
}
