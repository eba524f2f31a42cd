//! `since` and `if_transcript`.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Response, message};

use crate::harness::{Client, fresh};

/// A valid request to every route of a conversation, with its query and its body. `W` stands for a writer.
pub(crate) const REQUESTS: &[(&str, &str, &str)] = &[
    ("GET ", "", ""),
    ("PUT ", "", r#"{"token_budget": 900}"#),
    ("DELETE ", "erase=true", ""),
    ("PATCH /metadata", "", r#"{"title": "Old"}"#),
    ("PUT /retention", "", r#"{"seconds": 86400, "grace_seconds": 86400}"#),
    ("DELETE /retention", "", ""),
    ("POST /events", "", r#"{"create": {}, "event": {"role": "assistant", "content": "Late"}}"#),
    ("GET /events", "", ""),
    ("GET /tail", "", ""),
    (
        "POST /sync",
        "",
        r#"{"format": "openai-chat", "messages": [{"role": "user", "content": "Other"}], "rewind": true, "if_replying": "stop"}"#,
    ),
    ("GET /transcript", "format=openai-chat", ""),
    ("GET /fingerprint", "", ""),
    ("GET /window", "", ""),
    ("POST /window", "", "{}"),
    ("POST /overflow", "", r#"{"receipt": "0c1e09aa.1.4000"}"#),
    ("POST /recovery", "", r#"{"receipt": "0c1e09aa.1.4000", "status": 429, "error": "Slow down"}"#),
    ("GET /recall", "q=new", ""),
    ("GET /others", "metadata.user=ana&q=new", ""),
    ("POST /others/expand", "metadata.user=ana", r#"{"references": []}"#),
    ("GET /compaction", "", ""),
    ("POST /compaction", "", "{}"),
    ("POST /compact", "", r#"{"summary": "So far.", "force": true}"#),
    ("POST /rewind", "", r#"{"to_seq": 0, "if_replying": "stop"}"#),
    ("POST /switch", "", r#"{"to_seq": 1}"#),
    ("GET /edits", "", ""),
    ("POST /edits", "", r#"{"type": "alternative", "from_seq": 2, "to_seq": 2, "of_seq": 1}"#),
    ("GET /stream", "", ""),
    ("GET /events/{seq}", "", ""),
    ("PUT /events/{seq}", "", r#"{"event": {"role": "user", "content": "Edited"}, "if_replying": "stop"}"#),
    ("DELETE /events/{seq}", "", ""),
    ("PATCH /events/{seq}/metadata", "", r#"{"rating": 1}"#),
    ("GET /events/{seq}/files/{file}", "", ""),
    ("GET /events/{seq}/sent", "", ""),
    ("GET /checkpoints", "", ""),
    (
        "POST /checkpoints",
        "",
        r#"{"cursor": "0000000000000000-0", "add": [{"key": "0000000000000001", "data": "AAAA"}]}"#,
    ),
    ("GET /queue", "", ""),
    ("POST /queue/take", "reply=r&writer=W", ""),
    ("DELETE /queue/{queued}", "", ""),
    ("GET /replies", "", ""),
    ("PUT /replies/{reply}", "", r#"{"format": "text", "take_over": true}"#),
    ("GET /replies/{reply}", "", ""),
    ("POST /replies/{reply}/chunks", "writer=W&from=0", r#"{"chunks": ["Late"]}"#),
    ("POST /replies/{reply}/end", "writer=W", "{}"),
    ("POST /replies/{reply}/stop", "", ""),
    ("POST /replies/current/stop", "", ""),
    ("GET /replies/{reply}/stream", "", ""),
];

/// A conversation that has replaced another one, with two messages and an open reply.
struct Cleared {
    client: Client,
    id: String,
    writer: String,
    /// The last version of the old conversation, and the current one of the new.
    old: u64,
    new: u64,
}

impl Cleared {
    async fn at(client: &Client) -> Cleared {
        let id = fresh("cleared");
        client.create(&id).await;
        let old = version(client.say(&id, "Old", 1).await);
        client.send(Method::DELETE, &format!("{id}?erase=true"), json!({})).await.expect(202);
        client.put(&id, json!({"metadata": {"user": "ana"}})).await.expect(201);
        let new = version(client.say_all(&id, ["New".into(), "Newer".into()]).await);
        let begun = client.put(&format!("{id}/replies/r"), json!({"format": "text"})).await.expect(201).json;
        Cleared { client: client.clone(), id, writer: begun["writer"].as_str().unwrap().into(), old, new }
    }

    /// Returns the status and the error's code. It does not wait for the end of a stream.
    async fn ask(&self, (route, query, body): (&str, &str, &str), condition: &str) -> (u16, String) {
        let (method, path) = route.split_once(' ').unwrap();
        let names = [("{seq}", "1"), ("{file}", &"0".repeat(32)), ("{queued}", "1"), ("{reply}", "r")];
        let path = names.iter().fold(path.to_owned(), |path, (name, value)| path.replace(name, value));
        let path = format!("{}{path}?{condition}&{}", self.id, query.replace('W', &self.writer));
        let request = self.client.request(method.parse().unwrap(), &path).body(body.to_owned());
        let response = request.header("accept", "application/json, text/event-stream").send().await.unwrap();
        assert_eq!(response.headers().get("fastpaca-ignored"), None, "{route}");
        match response.status().as_u16() {
            status @ ..400 => (status, String::new()),
            status => (status, Response::read(response).await.unwrap().error().to_owned()),
        }
    }

    async fn state(&self) -> Vec<Value> {
        let listing = Response::of(
            self.client.raw(Method::GET, &format!("/v1/conversations?prefix={}&limit=1", self.id)),
        );
        let mut state = vec![listing.await.json["conversations"].take()];
        for path in ["events", "replies", "checkpoints"] {
            state.push(self.client.get(&format!("{}/{path}", self.id)).await.json);
        }
        state
    }
}

fn version(response: Response) -> u64 {
    response.json["version"].as_u64().unwrap_or_else(|| panic!("{response:?}"))
}

#[tokio::test]
async fn every_route_rejects_a_stale_since_and_changes_nothing() {
    let routes =
        fastpaca::api::route_names().into_iter().filter(|route| route.contains("/v1/conversations/"));
    let routes = BTreeSet::from_iter(routes.map(|route| route.replace("/v1/conversations/{id}", "")));
    assert_eq!(routes, REQUESTS.iter().map(|(route, ..)| route.to_string()).collect());

    let client = Client::shared();
    for &request in REQUESTS {
        let chat = Cleared::at(&client).await;
        let before = chat.state().await;
        let stale = format!("since={}", chat.old);
        assert_eq!(chat.ask(request, &stale).await, (409, "erased".into()), "{request:?}");
        assert_eq!(chat.state().await, before, "{request:?}");

        let (status, error) = chat.ask(request, &format!("since={}", chat.new)).await;
        assert!(status < 500 && error != "erased", "{request:?} gets {status} {error}");

        client.request(Method::DELETE, &format!("{}?erase=true", chat.id)).send().await.unwrap();
        assert_eq!(chat.ask(request, &stale).await, (409, "erased".into()), "{request:?}");
        client.get(&chat.id).await.fails(404, "not_found");
    }
}

#[tokio::test]
async fn every_write_that_takes_if_version_takes_if_transcript() {
    let client = Client::shared();
    let mut checked = 0;
    for &request in
        REQUESTS.iter().filter(|(route, ..)| !route.starts_with("GET") && !route.contains("window"))
    {
        let chat = Cleared::at(&client).await;
        let (route, query, body) = request;
        let path = route.split_once(' ').unwrap().1;
        // These reject both conditions, or need them only if they have something to change.
        if ["/compaction", "/others/expand", "/recovery", "/replies/{reply}"].contains(&path)
            || path.ends_with("/stop")
            || path.ends_with("/chunks")
            || path == "/switch"
        {
            continue;
        }
        let before = chat.state().await;
        let outdated = chat.new - 1;
        assert_eq!(chat.ask(request, &format!("if_version={outdated}")).await.1, "conflict", "{route}");
        assert_eq!(chat.ask(request, &format!("if_transcript={outdated}")).await.1, "moved_on", "{route}");
        let mut json: Value = serde_json::from_str(body).unwrap_or(json!({}));
        if path.ends_with("/metadata") {
            json = json!({"metadata": json});
        }
        json["if_transcript"] = outdated.into();
        if route != "DELETE /retention" {
            assert_eq!(chat.ask((route, query, &json.to_string()), "").await.1, "moved_on", "{route}");
        }
        assert_eq!(chat.ask(request, &format!("if_transcript={}", chat.old)).await.1, "erased", "{route}");
        assert_eq!(chat.state().await, before, "{route}");
        checked += 1;
    }
    assert!(checked > 15, "{checked}");
}

#[tokio::test]
async fn only_a_change_of_the_transcript_fails_if_transcript() {
    let note = json!({"event": {"role": "user", "parts": [{"type": "data-progress", "data": 50}]}});
    let changes = [
        (Method::POST, "/events", note, None),
        (Method::PATCH, "/metadata", json!({"title": "Stock"}), None),
        (Method::PATCH, "/events/1/metadata", json!({"rating": 5}), None),
        (Method::PUT, "", json!({"token_budget": 900}), None),
        (Method::POST, "/compact", json!({"to_seq": 1, "summary": "So far.", "force": true}), None),
        (Method::POST, "/overflow", json!({"receipt": "0c1e09aa.1.4000"}), None),
        (Method::POST, "/events", json!({"event": message("Never mind")}), Some(false)),
        (Method::POST, "/rewind", json!({"to_seq": 1}), Some(true)),
        (Method::POST, "/compact", json!({"to_seq": 1, "replacement": []}), Some(true)),
        (Method::PUT, "/events/1", json!({"event": message("Edited")}), Some(true)),
        (Method::DELETE, "/events/1", json!({}), Some(true)),
    ];
    let client = Client::shared();
    for (method, path, body, rewritten) in changes.clone() {
        let id = fresh("transcript");
        client.create(&id).await;
        let seen = version(client.say_all(&id, ["One".into(), "Two".into()]).await);
        assert!(client.send(method, &format!("{id}{path}"), body).await.is_success(), "{path}");
        let current = version(client.get(&id).await);
        assert!(current > seen, "{path}");
        let write = json!({"event": message("Next"), "if_transcript": seen, "idempotency_key": "next"});
        let response = client.post(&id, write.clone()).await;
        if let Some(rewritten) = rewritten {
            response.fails(409, "moved_on");
            assert_eq!(response.json["rewritten"], rewritten, "{path}");
            assert_eq!(response.json["current_version"], current, "{path}");
        } else {
            let seq = response.expect(201).json["seq"].take();
            assert_eq!(client.post(&id, write).await.expect(200).json["seq"], seq, "a retry succeeds");
        }
    }
}

#[tokio::test]
async fn of_concurrent_writes_for_one_transcript_only_one_succeeds() {
    let client = Client::shared();
    let id = fresh("race");
    client.create(&id).await;
    let write = |n| client.post(&id, json!({"event": message(&format!("{n}")), "if_transcript": 0}));
    let mut statuses = Vec::from_iter(join_all((0..8).map(write)).await.iter().map(|it| it.status));
    statuses.sort_unstable();
    assert_eq!(statuses, [201, 409, 409, 409, 409, 409, 409, 409]);
}

#[tokio::test]
async fn a_retry_does_not_reach_the_next_conversation() {
    let client = Client::shared();
    let chat = Cleared::at(&client).await;
    let body = json!({"event": {"role": "assistant", "content": "Once"}, "idempotency_key": "once"});
    client.post(&chat.id, body.clone()).await.expect(201);
    let path = format!("{}/events?since={}", chat.id, chat.old);
    let retry = client.send(Method::POST, &path, body).await;
    retry.fails(409, "erased");
    assert_eq!(retry.json.get("retry_after_ms"), None);
}

#[tokio::test]
async fn a_fork_checks_its_source() {
    let client = Client::shared();
    let chat = Cleared::at(&client).await;
    for mut fork_of in [json!({"id": chat.id, "at_seq": 1}), json!({"id": chat.id, "at_version": chat.new})] {
        let id = fresh("fork");
        fork_of["since"] = chat.old.into();
        client.put(&id, json!({"fork_of": fork_of})).await.fails(409, "erased");
        client.get(&id).await.fails(404, "not_found");
        fork_of["since"] = chat.new.into();
        client.put(&id, json!({"fork_of": fork_of})).await.expect(201);
    }
}

#[tokio::test]
async fn a_long_poll_ends_with_erased_and_a_stream_with_its_frame() {
    let client = Client::shared();
    let chat = Cleared::at(&client).await;
    let since = format!("since={}", chat.new);
    let stream = client.request(Method::GET, &format!("{}/stream?{since}", chat.id));
    let stream = crate::replies::Events::open(stream).await;
    let poll = format!("{}/events?cursor=2&wait=60&{since}", chat.id);
    let erase = format!("{}?erase=true&{since}", chat.id);
    let (polled, erased) = tokio::join!(client.get(&poll), client.send(Method::DELETE, &erase, json!({})));
    erased.expect(202);
    polled.fails(409, "erased");
    assert_eq!(stream.rest().await.pop().unwrap()["type"], "erased");
}
