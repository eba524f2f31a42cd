//! Forks that are read while they are copied, with every node killed in turn and the source erased.

use crate::ONE_AT_A_TIME;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Client, Response, message};
use support::cluster::{Cluster, Shape};

const NODES: usize = 3;
const BATCHES: usize = 100;
const BATCH: usize = 100;
/// So long that copying goes on while nodes are killed.
const TEXT_BYTES: usize = 2_000;
const FORKS: [&str; 3] = ["fork-1", "fork-2", "fork-3"];

/// Asks until the response is not `503`: a new leader takes a moment.
async fn ask(client: &Client, method: Method, path: &str, body: Option<&Value>) -> Response {
    client.ask_until(method, path, body, |response| response.status != 503).await
}

async fn read(client: &Client, path: &str) -> Value {
    ask(client, Method::GET, path, None).await.expect(200).json
}

async fn window(client: &Client, id: &str) -> Value {
    read(client, &format!("/v1/conversations/{id}/window")).await["messages"].take()
}

async fn log(client: &Client, id: &str) -> Vec<Value> {
    let mut events = Vec::new();
    loop {
        let path = format!("/v1/conversations/{id}/events?limit=1000&cursor={}", events.len());
        let page = read(client, &path).await;
        events.extend_from_slice(page["events"].as_array().expect("events is an array"));
        if page["has_more"] == json!(false) {
            return events;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forks_read_the_same_while_they_are_copied_and_nodes_are_killed() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::start(Shape::of(NODES)).expect("loopback needs nothing special");
    let client = cluster.client(0);
    let source = "/v1/conversations/source";
    client.put(source, &json!({"token_budget": 1_000_000, "metadata": {"user": "42"}})).await.expect(201);
    for batch in 0..BATCHES {
        let text = |n: usize| format!("{batch}.{n} {}", "x".repeat(TEXT_BYTES));
        let events: Vec<Value> = (0..BATCH).map(|n| message(&text(n))).collect();
        client.post(&format!("{source}/events"), &json!({"events": events})).await.expect(201);
    }
    let events = log(&client, "source").await;
    let shown = window(&client, "source").await;
    assert_eq!(events.len(), BATCHES * BATCH);

    for fork in FORKS {
        let fork_of = json!({"fork_of": {"id": "source", "at_seq": events.len()}});
        let forked = client.put(&format!("/v1/conversations/{fork}"), &fork_of).await.expect(201).json;
        assert_eq!((&forked["last_seq"], &forked["metadata"]["user"]), (&json!(events.len()), &json!("42")));
    }
    ask(&client, Method::DELETE, &format!("{source}?erase=true"), None).await.expect(202);
    for (node, late) in FORKS.into_iter().enumerate() {
        cluster.kill(node);
        let other = cluster.client((node + 1) % NODES);
        for fork in FORKS {
            assert!(window(&other, fork).await == shown, "the window of {fork} without node {node}");
        }
        assert!(log(&other, late).await == events, "the log of {late} without node {node}");
        cluster.spawn(node);
        cluster.wait_ready();
    }

    // Its id is free once all forks have everything.
    ask(&client, Method::PUT, source, Some(&json!({}))).await.expect(201);
    for (node, fork) in FORKS.iter().enumerate() {
        let client = cluster.client(node);
        assert!(window(&client, fork).await == shown, "the window of {fork}");
        assert!(log(&client, fork).await == events, "the log of {fork}");
    }
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
}
