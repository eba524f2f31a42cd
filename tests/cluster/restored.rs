//! A node whose volume was restored from an old copy, while the other nodes continued.

use crate::ONE_AT_A_TIME;
use crate::erased::erase;
use crate::fault::node_of;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::cluster::{Cluster, Shape};
use support::files::is_in_a_file;
use support::{until, word};

const NODES: usize = 3;

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_from_the_past_is_rejected_until_it_is_replaced() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::start(Shape::of(NODES)).expect("loopback needs nothing special");
    let client = cluster.client(0);
    client.create("kept").await;
    client.append("kept", "before the copy").await.expect(201);

    cluster.terminate(2);
    cluster.back_up(2);
    // The second start may only tell the cluster the restore marker that the copy has. The third tells a
    // newer one.
    for start_count in 2..=3 {
        cluster.terminate(2);
        cluster.spawn(2);
        cluster.wait_ready();
        cluster.wait_view("told of the start", |view| starts(view, "node-3") == Some(start_count)).await;
    }
    client.append("kept", "after the copy").await.expect(201);

    cluster.kill(2);
    cluster.restore(2);
    // The node is rejected at every start.
    for _ in 0..3 {
        cluster.spawn(2);
        cluster.wait_listening(2);
        cluster
            .wait_logged(2, &["peer_unreachable", "outdated_data", "keep it", "FASTPACA_REPLACE=true"])
            .await;
        assert_eq!(cluster.client(2).get("/health/ready").await.status, 503);
        cluster.kill(2);
    }
    for node in [0, 1] {
        let words = ["peer_refused", "outdated_data", "node-3", "FASTPACA_REPLACE=true"];
        cluster.wait_logged(node, &words).await;
    }
    client.append("kept", "without it").await.expect(201);
    lag_becomes(&cluster, &[0, 1], |lag| lag > 0.0).await;

    cluster.wipe(2);
    cluster.set(2, "FASTPACA_REPLACE", "true");
    cluster.spawn(2);
    cluster.wait_ready();
    // The node is ready only when another node may be stopped.
    let status = cluster.client(2).get("/v1/cluster").await.expect(200).json;
    let replaced = node_of(&status, "node-3").unwrap_or_else(|| panic!("no node-3 in {status}"));
    assert_eq!((&replaced["state"], &replaced["groups"]), (&json!("active"), &json!(256)), "{status}");
    let log = cluster.client(2).get("/v1/conversations/kept/events?consistency=local&min_version=3").await;
    assert_eq!(log.expect(200).json["events"].as_array().unwrap().len(), 3);
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
    lag_becomes(&cluster, &[0, 1, 2], |lag| lag == 0.0).await;
}

/// No restore marker reveals such a copy. The node is let in, lacks entries that it has acknowledged, and has
/// text whose erasure is done.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_made_since_the_last_restore_marker_gets_back_what_it_lacks_and_wipes_again() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster =
        Cluster::start(Shape { seals: true, ..Shape::of(NODES) }).expect("loopback needs nothing special");
    let client = cluster.client(1);
    let restored = cluster.client(2);
    let events_there = async |version: u64| {
        let path = format!("/v1/conversations/kept/events?consistency=local&min_version={version}");
        restored.ask_until(Method::GET, &path, None, |response| response.status == 200).await
    };
    client.create("kept").await;
    client.append("kept", "before the copy").await.expect(201);
    events_there(1).await;
    let (private, data) = (word(), cluster.members[2].node.data_dir().to_owned());
    client.create("private").await;
    client.append("private", &private).await.expect(201);
    until("the node has the text", async || is_in_a_file(&data, &private)).await;
    // A node may be ready before it writes its restore marker, and a copy without the marker is rejected.
    until("the node has written its restore marker", async || has_restore_marker(&cluster, 2)).await;
    cluster.back_up(2);
    client.append("kept", "after the copy").await.expect(201);
    events_there(2).await;
    let erasure = erase(&client, "/v1/conversations/private?erase=true").await;
    let is_done = |response: &Response| response.json["done_at"].is_string();
    client.ask_until(Method::GET, &format!("/v1/erasures/{erasure}"), None, is_done).await;

    cluster.kill(2);
    cluster.restore(2);
    cluster.spawn(2);
    cluster.wait_ready();
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
    until("the text is wiped again", async || !is_in_a_file(&data, &private)).await;
    // From here on, no append is committed without the restored node.
    cluster.terminate(0);
    client.append("kept", "with two nodes").await.expect(201);
    assert_eq!(events_there(3).await.json["events"].as_array().unwrap().len(), 3);
}

/// The node missed its own removal, and no leader sends it log entries any more.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_removed_in_its_absence_stops() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::start(Shape::of(NODES + 1)).expect("loopback needs nothing special");
    cluster.pause(3);
    let client = cluster.client(0);
    let is_removed = |response: &Response| response.status == 204;
    client.ask_until(Method::DELETE, "/v1/cluster/nodes/node-4", None, is_removed).await;
    // It stops whether it continues or is started again.
    cluster.resume(3);
    for _ in 0..2 {
        cluster.wait_logged(3, &["stopped_by_failure", "this node was removed from the cluster"]).await;
        cluster.kill(3);
        cluster.spawn(3);
    }
}

/// What the node knows about the others is older than everything on their disks.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_returns_after_the_others_were_restarted_but_only_with_its_journal() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::start(Shape::of(NODES)).expect("loopback needs nothing special");
    cluster.client(0).create("kept").await;
    cluster.kill(2);
    does_not_start_without_its_journal(&mut cluster).await;
    for start_count in 2..=4 {
        for node in [0, 1] {
            cluster.terminate(node);
            cluster.spawn(node);
            cluster.wait_ready_of(|node| node != 2);
            let name = cluster.members[node].name.clone();
            let is_told = |view: &Value| starts(view, &name) == Some(start_count);
            cluster.wait_view("told of the start", is_told).await;
        }
    }
    cluster.client(0).append("kept", "without it").await.expect(201);
    cluster.spawn(2);
    cluster.wait_ready();
    let log = cluster.client(2).get("/v1/conversations/kept/events?consistency=local").await;
    assert_eq!(log.expect(200).json["events"].as_array().unwrap().len(), 1);
}

/// Tries to start the third node, which must be down, without its journal. Then puts the journal back.
async fn does_not_start_without_its_journal(cluster: &mut Cluster) {
    let journal = cluster.members[2].node.data_dir().join("journal");
    let elsewhere = journal.with_extension("elsewhere");
    std::fs::rename(&journal, &elsewhere).unwrap();
    std::fs::create_dir(&journal).unwrap();
    cluster.spawn(2);
    cluster
        .wait_logged(2, &["start_failed", "there is no journal in", "keep it", "FASTPACA_REPLACE=true"])
        .await;
    cluster.kill(2);
    std::fs::remove_dir_all(&journal).unwrap();
    std::fs::rename(&elsewhere, &journal).unwrap();
}

/// Waits until the largest lag of a replica, over all groups that these nodes lead, fulfils the condition.
async fn lag_becomes(cluster: &Cluster, nodes: &[usize], wanted: impl Fn(f64) -> bool) {
    until("the lag of the replicas changes", async || {
        let mut lag = 0.0_f64;
        for node in nodes {
            lag = lag.max(cluster.client(*node).metric("fastpaca_replica_lag_entries").await);
        }
        wanted(lag)
    })
    .await;
}

/// Whether a node has a restore marker on its disk.
fn has_restore_marker(cluster: &Cluster, node: usize) -> bool {
    let path = cluster.members[node].node.data_dir().join("cluster.json");
    let file = std::fs::read(path).expect("a member has the file");
    let saved: Value = serde_json::from_slice(&file).expect("the file is replaced in one step");
    !saved["marks"][0].is_null()
}

/// How often a node was started, as far as the cluster knows.
fn starts(view: &Value, name: &str) -> Option<u64> {
    node_of(view, name)?["incarnation"].as_u64()
}
