//! A listing that waits: what ends its wait, what it requires, and what a token learns from it.

use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::until;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{Guarded, KEYS, ROOT, get, token};
use crate::harness::Client;

fn start() -> Guarded {
    Guarded::start(&KEYS, |config| {
        config.indexed_metadata = vec!["user".into(), "team".into()];
        config.stream_max_connections = 1;
    })
}

async fn list(client: &Client, query: &str, etag: &str) -> Response {
    let request = client.raw(Method::GET, &format!("/v1/conversations?{query}"));
    Response::of(request.header("if-none-match", etag)).await
}

impl Guarded {
    /// Reads a list, and returns once the server has accepted a request that waits for it to change.
    async fn wait_for(&self, client: &Client, query: &str) -> JoinHandle<Response> {
        let first = list(client, query, "").await.expect(200);
        let request = client.raw(Method::GET, &format!("/v1/conversations?{query}&wait=60"));
        let response = Response::of(request.header("if-none-match", first.header("etag")));
        self.has_streams(0).await;
        let waiting = tokio::spawn(async { timeout(Duration::from_secs(30), response).await.unwrap() });
        self.has_streams(1).await;
        waiting
    }

    async fn has_streams(&self, count: usize) {
        let line = format!("\nfastpaca_streams {count}\n");
        until(&line, async || get(&self.client(ROOT), "/metrics").await.text.contains(&line)).await;
    }
}

async fn rows(waiting: JoinHandle<Response>) -> Value {
    waiting.await.unwrap().expect(200).json["conversations"].take()
}

#[tokio::test]
async fn a_wait_ends_when_a_row_changes_leaves_or_arrives() {
    let node = start();
    let root = node.client(ROOT);
    root.put("a", json!({"metadata": {"user": 1, "team": 1}})).await;
    let query = "metadata.team=1&metadata.user=1";

    let waiting = node.wait_for(&root, query).await;
    root.put("b", json!({"metadata": {"user": 2, "team": 1}})).await;
    root.send(Method::PATCH, "a/metadata?touch=false", json!({"title": "Rome"})).await.expect(200);
    assert_eq!(rows(waiting).await[0]["metadata"]["title"], "Rome");

    let waiting = node.wait_for(&root, query).await;
    root.send(Method::PUT, "a/replies/r", json!({"format": "text"})).await.expect(201);
    assert_eq!(rows(waiting).await[0]["replying"], true);

    let waiting = node.wait_for(&root, query).await;
    root.send(Method::PATCH, "a/metadata", json!({"user": 2})).await.expect(200);
    assert_eq!(rows(waiting).await, json!([]));

    let waiting = node.wait_for(&root, "queue=due").await;
    root.post("a", json!({"event": {"role": "user", "content": "Hi"}, "if_replying": "queue"})).await;
    root.send(Method::POST, "a/replies/r/stop", json!({})).await.expect(200);
    assert_eq!(rows(waiting).await[0]["id"], "a");
}

#[tokio::test]
async fn the_etag_of_a_token_covers_only_what_it_sees() {
    let node = start();
    let root = node.client(ROOT);
    let browser = node.client(token("acme", json!({"prefix": "acme/", "metadata": ["user"]})));
    for id in ["acme%2Fa", "acme%2Fb"] {
        root.put(id, json!({"metadata": {"user": 1}})).await;
    }
    let query = "order=updated&metadata.user=1&limit=1";
    let first = list(&browser, &format!("{query}&wait=60"), "").await.expect(200);
    assert!(first.json["next_cursor"].is_string());
    assert_eq!(first.header("cache-control"), "no-store");
    root.put("other%2Fa", json!({"metadata": {"user": 1}})).await;
    assert_eq!(
        list(&browser, query, first.header("etag")).await.expect(304).header("etag"),
        first.header("etag")
    );

    let foreign = "prefix=other/&metadata.user=1";
    let empty = list(&browser, foreign, "").await.expect(200);
    assert_eq!(empty.json["conversations"], json!([]));
    let begun = Instant::now();
    list(&browser, &format!("{foreign}&wait=1"), empty.header("etag")).await.expect(304);
    assert!(begun.elapsed() >= Duration::from_secs(1), "a client would repeat this without a pause");
}

#[tokio::test]
async fn a_wait_needs_an_index_and_counts_as_a_long_poll() {
    let mut node = start();
    let root = node.client(ROOT);
    for (query, cause) in [
        ("wait=1", "FASTPACA_INDEXED_METADATA"),
        ("wait=1&metadata.title=a", "FASTPACA_INDEXED_METADATA"),
        ("wait=1&metadata.user=1&q=a", "q or cursor"),
        ("wait=61&metadata.user=1", "from 0 to 60"),
    ] {
        let response = list(&root, query, "").await.expect(400);
        assert!(response.text.contains(cause), "{query}: {}", response.text);
    }
    let browser = node.client(token("acme", json!({"prefix": "acme/", "metadata": ["user"]})));
    let waiting = node.wait_for(&browser, "metadata.user=1").await;
    list(&root, "metadata.user=1&wait=1", "").await.fails(503, "too_many_streams");
    list(&root, "wait=0", "").await.expect(200);
    node.set_keys(&[]);
    waiting.await.unwrap().fails(401, "unauthorized");

    let waiting = node.wait_for(&root, "metadata.user=1").await;
    node.server.stop();
    waiting.await.unwrap().expect(304);
}
