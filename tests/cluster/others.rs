//! Recall across chats that other nodes host, also while some of their groups are down.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Client, Response, message};
use support::cluster::{Cluster, Shape};
use support::until;

use crate::ONE_AT_A_TIME;

/// Without two of them, some groups have a majority and others do not.
const NODES: usize = 5;
const CHATS: usize = 150;

async fn search(client: &Client, calling: usize) -> Response {
    let query = "metadata.user=7&q=passport&max_tokens=9000";
    client.get(&format!("/v1/conversations/chat-{calling}/others?{query}")).await
}

async fn expand(client: &Client, calling: usize, found: &Value) -> Value {
    let path = format!("/v1/conversations/chat-{calling}/others/expand?metadata.user=7");
    client.post(&path, &json!({"references": [found["result"]]})).await.expect(200).json
}

fn count(hits: &Value) -> usize {
    hits.as_array().unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_finds_all_chats_and_says_which_it_cannot_reach() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::start(Shape::of(NODES)).expect("loopback needs nothing special");
    cluster.wait_view("nothing moves", |view| view["moving"] == 0).await;
    let client = cluster.client(0);
    for number in 0..CHATS {
        let event = message(&format!("Passport {number}"));
        let body = json!({"create": {"metadata": {"user": 7}}, "event": event, "idempotency_key": "first"});
        let path = format!("/v1/conversations/chat-{number}/events");
        assert!(client.ask_until(Method::POST, &path, Some(&body), |it| it.status < 500).await.is_success());
    }
    let found = search(&client, 0).await.expect(200).json;
    assert_eq!((count(&found["hits"]), &found["partial"]), (CHATS - 1, &json!(false)));
    // No node expands from a state that lacks an acknowledged redaction.
    for node in 1..NODES {
        let path = format!("/v1/conversations/chat-{node}/events/1");
        crate::erased::erase(&client, &path).await;
        assert_eq!(count(&expand(&cluster.client(node), 0, &found).await["hits"][0]), CHATS - 1 - node);
        assert_eq!(count(&search(&cluster.client(node), 0).await.json["hits"]), CHATS - 1 - node);
    }

    let whole = expand(&client, 0, &found).await;
    cluster.kill(3);
    cluster.kill(4);
    let searches = (0..NODES).map(|calling| search(&client, calling));
    let responses = futures_util::future::join_all(searches).await;
    let calling = responses.iter().position(|response| response.status == 200).expect("a group has a leader");
    let partial = search(&client, calling).await.expect(200).json;
    assert!(
        partial["partial"] == true && partial["result"].as_str().unwrap().contains("partial"),
        "{partial}"
    );
    let expanded = expand(&client, calling, &partial).await;
    assert!((1..count(&partial["hits"])).contains(&count(&expanded["hits"][0])), "{expanded}");
    assert!(expanded["texts"][0].as_str().unwrap().ends_with("[not available at the moment]"));
    assert!(expanded["partial"] == true && expanded["lacks"].is_string());

    assert_eq!(expand(&client, calling, &partial).await, expanded, "no group has waited for another");

    cluster.spawn(3);
    cluster.spawn(4);
    cluster.wait_ready();
    until("all excerpts are back", async || expand(&client, 0, &found).await == whole).await;
}
