//! Messages that wait for a turn to end: `if_replying: "queue"`.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::{calling, tool_result};

use super::{Events, Reply, delta};

impl Reply {
    async fn ask(&self, method: Method, rest: &str, body: Value) -> Response {
        self.client.send(method, &format!("{}/{rest}", self.id), body).await
    }

    /// The text is also the idempotency key.
    async fn queue(&self, text: &str) -> Response {
        let event = json!({"role": "user", "content": text});
        self.client
            .post(&self.id, json!({"event": event, "if_replying": "queue", "idempotency_key": text}))
            .await
    }

    async fn withdraw(&self, number: u64) -> Response {
        self.ask(Method::DELETE, &format!("queue/{number}"), json!({})).await
    }

    async fn take(&self, query: &str) -> Response {
        self.ask(Method::POST, &format!("queue/take?{query}"), json!({})).await
    }

    /// The texts in the `events` or in the `queue`. Messages without text are `-`.
    async fn texts(&self, of: &str) -> String {
        let page = self.client.get(&format!("{}/{of}", self.id)).await.expect(200).json;
        let list = page["events"].as_array().or(page["messages"].as_array()).unwrap();
        let text = |message: &Value| {
            let text = message["parts"][0]["text"].as_str().filter(|_| message["role"] != "tool");
            text.unwrap_or("-").to_owned()
        };
        list.iter().map(text).collect::<Vec<_>>().join(" ")
    }

    /// The state of the queue, as a worker finds it.
    async fn listed(&self) -> Option<&'static str> {
        for state in ["awaits_reply", "awaits_results", "due"] {
            let url = format!("/v1/conversations?queue={state}&prefix={}&consistency=linearizable", self.id);
            let page = Response::of(self.client.raw(Method::GET, &url)).await.expect(200).json;
            if let Some(row) =
                page["conversations"].as_array().unwrap().iter().find(|row| row["id"] == self.id)
            {
                assert_eq!(row["queue"], state);
                return Some(state);
            }
        }
        None
    }
}

fn call() -> Value {
    calling("a", "find")
}

fn result() -> Value {
    tool_result("a", "7")
}

#[tokio::test]
async fn messages_join_once_and_in_order_when_the_reply_ends() {
    let reply = Reply::fresh("text").await;
    let stream = reply.client.request(Method::GET, &format!("{}/stream?cursor=1", reply.id));
    let mut frames = Events::open(stream).await;
    let queued = reply.queue("one").await.expect(202).json;
    assert_eq!(queued, json!({"queued": 2, "version": 2, "queue": "awaits_reply"}));
    reply.queue("two").await.expect(202);
    assert_eq!(reply.queue("one").await.expect(202).json["deduped"], true);
    assert_eq!((reply.texts("events").await, reply.texts("queue").await), ("Hello".into(), "one two".into()));
    assert_eq!(reply.write(0, json!(["Hi"])).await.json, json!({"next": 1, "waiting": 2}));
    assert_eq!(reply.listed().await, Some("awaits_reply"));

    let outcome = reply.end(json!({})).await.expect(200).json;
    assert_eq!([&outcome["version"], &outcome["due_version"]], [4, 7]);
    assert_eq!(reply.texts("events").await, "Hello Hi one two");
    assert_eq!(reply.queue("two").await.expect(200).json["seq"], 4);
    reply.withdraw(2).await.fails(409, "joined");

    let mut changes = Vec::new();
    while changes.len() < 3 {
        changes.extend(
            frames.next().await.filter(|frame| frame["type"] == "queue").map(|it| it["change"].clone()),
        );
    }
    assert_eq!(changes, ["added", "added", "joined"]);

    // Of two workers that find the turn, one gets it.
    assert_eq!(reply.listed().await, Some("due"));
    let claim = json!({"format": "text", "if_version": 7});
    let next = reply.next("next", claim.clone()).await;
    reply.ask(Method::PUT, "replies/other", claim).await.fails(409, "replying");
    assert_eq!(reply.listed().await, None);
    next.write(0, json!(["Both"])).await.expect(200);
    assert_eq!(next.end(json!({})).await.json["due_version"], Value::Null);
    reply.queue("nothing to wait for").await.expect(201);
}

#[tokio::test]
async fn a_reply_stays_due_through_edits_until_no_joined_message_is_left() {
    let reply = Reply::fresh("text").await;
    reply.write(0, json!(["Hi"])).await.expect(200);
    reply.queue("one").await.expect(202);
    reply.queue("two").await.expect(202);
    let edit = |text: &str| json!({"event": {"role": "user", "content": text}, "if_replying": "stop"});
    // The stop appends 2 to 4, which are then copied to 6 to 8.
    assert_eq!(reply.ask(Method::PUT, "events/1", edit("Hey")).await.expect(200).json["seq"], 5);
    assert_eq!(reply.ask(Method::PUT, "events/7", edit("first")).await.expect(200).json["seq"], 9);
    assert_eq!(reply.texts("events?include_taken_back=false").await, "Hey Hi first two");
    assert_eq!(reply.listed().await, Some("due"));
    reply.ask(Method::DELETE, "events/10", json!({})).await.expect(202);
    assert_eq!(reply.listed().await, Some("due"));
    reply
        .ask(Method::POST, "compact", json!({"from_seq": 9, "to_seq": 9, "replacement": []}))
        .await
        .expect(200);
    assert_eq!(reply.listed().await, None);
}

#[tokio::test]
async fn a_call_holds_messages_until_its_result_or_until_it_is_given_up() {
    for way in ["result", "take", "append"] {
        let reply = Reply::fresh("text").await;
        reply.queue("one").await.expect(202);
        assert_eq!(reply.end(json!({"events": [call()]})).await.json["queue"], "awaits_results");
        reply.queue("two").await.expect(202);
        assert_eq!(reply.listed().await, Some("awaits_results"));
        reply.take("").await.fails(409, "awaiting_results");
        let (response, expected) = match way {
            "result" => (reply.client.post(&reply.id, json!({"event": result()})).await, "Hello - - one two"),
            "take" => (reply.take("interrupt=true").await, "Hello - one two"),
            _ => {
                let event = json!({"role": "user", "content": "three"});
                (reply.client.post(&reply.id, json!({"event": event})).await, "Hello - one two three")
            }
        };
        assert!(response.is_success(), "{way}: {}", response.text);
        assert_eq!(reply.texts("events").await, expected);
    }
}

#[tokio::test]
async fn the_call_of_a_stopped_reply_holds_nothing() {
    for is_queued_first in [true, false] {
        let reply = Reply::fresh("text").await;
        reply.client.post(&reply.id, json!({"event": call()})).await.expect(201);
        if is_queued_first {
            reply.queue("one").await.expect(202);
        }
        reply.stop().await.expect(200);
        assert!(reply.queue("one").await.is_success());
        assert_eq!(reply.texts("events").await, "Hello - one");
    }
}

#[tokio::test]
async fn the_turn_is_due_if_the_writer_dies() {
    let first = Reply::fresh("text").await;
    first.end(json!({})).await.expect(200);
    let dying = first.next("dying", json!({"format": "text", "idle_seconds": 5})).await;
    dying.write(0, json!(["Half"])).await.expect(200);
    dying.queue("one").await;
    Events::open(dying.stream("")).await.rest().await;
    assert_eq!(dying.texts("events").await, "Hello Half one");
}

#[tokio::test]
async fn a_writer_takes_messages_between_rounds() {
    let reply = Reply::fresh("openai-chat").await;
    let own = format!("reply=r&writer={}", reply.writer);
    reply.queue("one").await.expect(202);
    reply.take("").await.fails(409, "replying");
    reply.client.post(&reply.id, json!({"event": call()})).await.expect(201);
    reply.take(&own).await.fails(409, "awaiting_results");
    reply.client.post(&reply.id, json!({"event": result()})).await.expect(201);
    for _ in 0..2 {
        assert_eq!(reply.take(&own).await.expect(200).json, json!({"version": 6, "seqs": [4]}));
    }
    reply.write(0, json!([delta("Done", Some("stop"))])).await.expect(200);
    reply.queue("two").await.expect(202);
    reply.take(&own).await.fails(409, "unsaved_output");
    reply.end(json!({})).await.expect(200);
    assert_eq!(reply.texts("events").await, "Hello - - one Done two");
}

#[tokio::test]
async fn a_withdrawn_message_stays_withdrawn() {
    let reply = Reply::fresh("text").await;
    reply.queue("one").await.expect(202);
    reply.queue("two").await.expect(202);
    assert_eq!(reply.withdraw(2).await.expect(200).json["version"], 4);
    assert_eq!(reply.withdraw(2).await.expect(200).json["deduped"], true);
    reply.withdraw(1).await.fails(404, "not_found");
    assert_eq!(reply.queue("one").await.expect(202).json["deduped"], true);
    reply.stop().await.expect(200);
    assert_eq!(reply.texts("events").await, "Hello two");
}

#[tokio::test]
async fn what_cannot_wait_is_rejected() {
    let reply = Reply::fresh("text").await;
    let event = json!({"role": "user", "content": "one"});
    for (rest, body) in [
        ("events", json!({"event": event, "rewind_to": 0, "if_replying": "queue"})),
        ("events", json!({"events": [result(), event], "if_replying": "queue"})),
        ("rewind", json!({"to_seq": 0, "if_replying": "queue"})),
        ("rewind?if_replying=queue", json!({"to_seq": 0})),
    ] {
        reply.ask(Method::POST, rest, body).await.fails(400, "invalid_request");
    }
    reply
        .client
        .post(&reply.id, json!({"events": vec![event; 32], "if_replying": "queue"}))
        .await
        .expect(202);
    reply.queue("more").await.fails(409, "queue_full");
    reply.ask(Method::POST, "rewind", json!({"to_seq": 0, "if_replying": "stop"})).await.fails(409, "queued");
    assert_eq!(reply.get("").await.json["status"], "open");
}
