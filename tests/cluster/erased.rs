//! Erasures in a cluster: what was erased is in no file of any node afterwards, also of one that was away.

use crate::ONE_AT_A_TIME;
use reqwest::Method;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use support::client::{Client, message};
use support::cluster::{Cluster, Shape};
use support::files::words_in;
use support::word;

const NODES: usize = 3;
/// On how many nodes each conversation is, if there are enough.
const REPLICAS: usize = 3;
/// Longest wait until files are wiped, on a busy machine.
const WIPED_MAX: Duration = Duration::from_secs(300);

/// The words that are in a file of a node.
pub(crate) fn found<'a>(cluster: &Cluster, node: usize, words: &'a [String]) -> Vec<&'a str> {
    words_in(cluster.members[node].node.data_dir(), words)
}

/// Waits until an erasure is as wanted. Writes to another conversation meanwhile.
pub(crate) async fn erasure_becomes(
    client: &Client,
    number: &Value,
    wanted: impl Fn(&Value) -> bool,
) -> Value {
    let deadline = Instant::now() + WIPED_MAX;
    loop {
        let erasure = client.get(&format!("/v1/erasures/{number}")).await;
        if erasure.status == 200 && wanted(&erasure.json) {
            return erasure.json;
        }
        assert!(Instant::now() < deadline, "{erasure:?}");
        client.append("kept", "said meanwhile").await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Erases something, and returns the number of the erasure. A node that led the group may be down, so the
/// first responses may be that there is no leader.
pub(crate) async fn erase(client: &Client, path: &str) -> Value {
    let response = client.ask_until(Method::DELETE, path, None, |response| response.status != 503).await;
    response.expect(202).json["erasure"].clone()
}

/// One node is down during the erasure, and while the others wipe their files. They also purge their logs, so
/// that it learns of the erasure from a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_left_on_any_node_also_not_on_one_that_was_away() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::prepare(Shape { seals: true, ..Shape::of(NODES) }, 0)
        .expect("loopback needs nothing special");
    cluster.start_all();
    cluster.wait_ready();
    let client = cluster.client(0);

    let words = [(); 6].map(|()| word());
    let [id, name, text, event_id, summary, passport] = &words;
    let path = format!("/v1/conversations/{id}");
    client.put(&path, &json!({"metadata": {"name": name}})).await.expect(201);
    client.create("kept").await;
    let kept = word();
    client.append("kept", &kept).await.expect(201);
    client.append("kept", passport).await.expect(201);
    let event = json!({"id": event_id, "role": "user", "parts": [{"type": "text", "text": text}]});
    let events = json!({"event": event, "format": "ai-sdk", "idempotency_key": "job-1"});
    client.post(&format!("{path}/events"), &events).await.expect(201);
    let compaction = json!({"replacement": [message(summary)]});
    client.post(&format!("{path}/compact"), &compaction).await.expect(200);
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
    for node in 0..NODES {
        assert_eq!(found(&cluster, node, &words), words, "node {node}: the test must find what it looks for");
    }

    cluster.kill(2);
    let number = erase(&client, &format!("{path}?erase=true")).await;
    let of_event = erase(&client, "/v1/conversations/kept/events/2").await;
    for node in [0, 1] {
        let late =
            cluster.client(node).post(&format!("{path}/events"), &json!({"event": message("late")})).await;
        assert_eq!((late.status, late.error()), (404, "not_found"));
    }
    let waits_only_for_the_third = |erasure: &Value| {
        let obstacles = erasure["waits_for"].as_array().map_or(&[][..], Vec::as_slice);
        matches!(obstacles, [only] if only["node"] == "node-3")
    };
    for (number, of) in [(&number, "conversation"), (&of_event, "event")] {
        let erasure = erasure_becomes(&client, number, waits_only_for_the_third).await;
        assert_eq!((&erasure["of"], &erasure["done_at"]), (&json!(of), &json!(null)));
    }
    for node in [0, 1] {
        assert_eq!(found(&cluster, node, &words), [""; 0], "node {node}");
    }
    assert_eq!(found(&cluster, 2, &words), words, "it has not heard of the erasure");

    cluster.spawn(2);
    for number in [&number, &of_event] {
        let erasure = erasure_becomes(&client, number, |erasure| !erasure["done_at"].is_null()).await;
        assert_eq!((&erasure["waits_for"], &erasure["left_with"]), (&json!([]), &json!([])));
    }
    cluster.wait_ready();
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
    for node in 0..NODES {
        assert_eq!(found(&cluster, node, &words), [""; 0], "node {node}");
        assert_eq!(found(&cluster, node, std::slice::from_ref(&kept)), [&kept], "node {node}");
        let there = cluster.client(node).get(&format!("{path}?consistency=local")).await;
        assert_eq!(there.status, 404);
        let log = cluster.client(node).log("kept").await;
        assert_eq!(log[0]["parts"][0]["text"], json!(kept));
        assert_eq!((&log[1]["seq"], &log[1]["erased"]), (&json!(2), &json!(true)));
    }
    // A new generation begins above the old one, with any leader of the group.
    let new = client.put(&path, &json!({})).await.expect(201).json;
    assert_eq!((&new["version"], &new["last_seq"]), (&json!(3), &json!(0)));
}

/// A conversation and its fork are on different nodes here. If one of them is erased, only its own nodes wipe
/// their files. So no other node may have its id.
#[tokio::test(flavor = "multi_thread")]
async fn only_its_own_nodes_have_the_id_of_a_source_or_a_fork() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let nodes = REPLICAS + 2;
    let mut cluster = Cluster::prepare(Shape::of(nodes), 0).expect("loopback needs nothing special");
    (0..nodes).for_each(|node| cluster.set(node, "FASTPACA_ERASE_WITHIN_MS", "1000"));
    cluster.start_all();
    cluster.wait_ready();
    let client = cluster.client(0);
    client.create("kept").await;
    // Enough that some are on other nodes than their fork.
    let [sources, forks] = [(); 2].map(|()| [(); 8].map(|()| word()));
    for (source, fork) in sources.iter().zip(&forks) {
        client.create(source).await;
        client.append(source, "hello").await.expect(201);
        let path = format!("/v1/conversations/{fork}");
        let fork_of = json!({"fork_of": {"id": source, "at_seq": 1}});
        let forked = client.ask_until(Method::PUT, &path, Some(&fork_of), |response| response.status != 503);
        forked.await.expect(201);
    }
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
    for id in sources.iter().chain(&forks) {
        let has_it = |node: &usize| !found(&cluster, *node, std::slice::from_ref(id)).is_empty();
        assert_eq!((0..nodes).filter(has_it).count(), REPLICAS, "{id}, a source or a fork");
    }

    // The erasure of a source waits until its fork has everything.
    let mut numbers = Vec::new();
    for source in &sources {
        numbers.push(erase(&client, &format!("/v1/conversations/{source}?erase=true")).await);
    }
    for number in &numbers {
        erasure_becomes(&client, number, |erasure| !erasure["done_at"].is_null()).await;
    }
    for node in 0..nodes {
        assert_eq!(found(&cluster, node, &sources), [""; 0], "node {node}");
    }
    for fork in &forks {
        assert_eq!(client.log(fork).await.len(), 1);
    }
}
