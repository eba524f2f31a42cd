//! What a node does for a conversation that other nodes lead or host.

use crate::ONE_AT_A_TIME;
use reqwest::Method;
use serde_json::json;
use support::client::{Client, Response};
use support::cluster::{Cluster, Shape};

/// One more than a group has replicas.
const NODES: usize = 4;

async fn get(client: &Client, path: &str) -> Response {
    client.ask_until(Method::GET, path, None, |response| response.status < 500).await.expect(200)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_names_the_leader_and_renders_the_same_turns() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let cluster = Cluster::start(Shape::of(NODES)).expect("loopback needs nothing special");
    cluster.wait_view("nothing moves", |view| view["moving"] == 0).await;
    let clients: Vec<Client> = (0..NODES).map(|node| cluster.client(node)).collect();
    clients[0].create("chat").await;

    let said = |number: u32| {
        let role = ["user", "assistant"][number as usize % 2];
        json!({"id": format!("m{number}"), "role": role, "content": format!("{number} {}", "word ".repeat(100))})
    };
    let mut labels = Vec::new();
    for numbers in [0..41, 41..43, 43..45] {
        let body = json!({"events": numbers.map(said).collect::<Vec<_>>()});
        let path = "/v1/conversations/chat/events";
        let is_done = |response: &Response| response.status < 500;
        assert!(clients[0].ask_until(Method::POST, path, Some(&body), is_done).await.is_success());
        let version = get(&clients[0], "/v1/conversations/chat").await.json["version"].take();
        let path = "/v1/conversations/chat/window?format=anthropic";
        // A window of a given version reuses nothing.
        let whole = get(&clients[0], &format!("{path}&at_version={version}")).await.text;
        labels.clear();
        for client in &clients {
            let response = get(client, path).await;
            assert_eq!(response.text, whole);
            labels.push(response.header("fastpaca-node").to_owned());
        }
    }

    // Leaders may still be moving to their preferred nodes, so the nodes need not agree at first.
    let group = crate::run::group_of("chat");
    for client in &clients {
        let mut attempts = 0..100;
        loop {
            let named = get(client, "/v1/conversations/chat").await;
            let named = labels
                .iter()
                .position(|label| named.headers.get("fastpaca-leader").is_some_and(|of| of == label));
            if named.is_some() && named == cluster.leader_of(group).await {
                break;
            }
            attempts.next().unwrap_or_else(|| panic!("node {named:?} does not lead, of {labels:?}"));
        }
    }
}
