//! Nodes form one cluster in any order of starts. Nodes that do not belong to it are rejected.

use crate::ONE_AT_A_TIME;
use serde_json::Value;
use support::cluster::{Cluster, Shape};

const NODES: usize = 3;

/// Three nodes that are not started.
fn prepared() -> Cluster {
    Cluster::prepare(Shape::of(NODES), 0).expect("loopback needs nothing special")
}

/// Checks that every node is ready, and that all see the same nodes in the same cluster.
async fn is_one_cluster(cluster: &mut Cluster) {
    cluster.wait_ready();
    cluster.wait_view("complete", |view| names(view).len() == NODES).await;
    let mut seen = Vec::new();
    for node in 0..NODES {
        let view = cluster.client(node).get("/v1/cluster").await.expect(200).json;
        assert!(view["cluster_id"].is_string(), "node {} does not tell its cluster: {view}", node + 1);
        seen.push((view["cluster_id"].clone(), names(&view)));
    }
    assert!(seen.iter().all(|view| *view == seen[0]), "more than one cluster: {seen:?}");
}

fn names(view: &Value) -> Vec<String> {
    let nodes = view["nodes"].as_array().into_iter().flatten();
    let mut names: Vec<String> = nodes.filter_map(|node| Some(node["name"].as_str()?.to_owned())).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_again_and_again_before_there_is_a_cluster() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    for round in 0..6 {
        cluster.start_all();
        cluster.wait_listening(round % NODES);
        cluster.kill(round % NODES);
        if round % 2 == 1 {
            cluster.kill((round + 1) % NODES);
        }
    }
    cluster.start_all();
    is_one_cluster(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_lost_during_the_first_elections() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    cluster.start_all();
    cluster.wait_logged(2, &["cluster_membership", "founded"]).await;
    cluster.wait_logged(0, &["cluster_membership", "founded"]).await;
    cluster.kill(2);
    cluster.wait_view("led", |view| names(view).len() == NODES && view["groups_without_leader"] == 0).await;
    cluster.spawn(2);
    is_one_cluster(&mut cluster).await;
}

/// Two of three nodes never bootstrap a cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_is_down_at_first() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    for node in [0, 1] {
        cluster.spawn(node);
        cluster.wait_listening(node);
    }
    let down = cluster.addresses().all()[2].to_string();
    for node in [0, 1] {
        cluster.wait_logged(node, &["founding_waits", "not every seed responds", &down]).await;
        assert_eq!(cluster.client(node).get("/health/ready").await.status, 503, "two nodes do not found");
    }
    cluster.spawn(2);
    is_one_cluster(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_is_rejected_unless_it_replaces_itself() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    cluster.start_all();
    is_one_cluster(&mut cluster).await;
    let client = cluster.client(0);
    client.create("kept").await;
    client.append("kept", "before").await.expect(201);

    cluster.kill(2);
    cluster.wipe(2);
    cluster.spawn(2);
    cluster.wait_logged(2, &["data is not here", "FASTPACA_REPLACE=true"]).await;
    cluster.wait_listening(2);
    assert_eq!(cluster.client(2).get("/health/ready").await.status, 503, "it is not let in");
    cluster.kill(2);
    cluster.set(2, "FASTPACA_REPLACE", "true");
    cluster.spawn(2);
    is_one_cluster(&mut cluster).await;
    let warnings =
        Vec::from_iter(cluster.log(2).lines().filter(|line| line.contains("WARN")).map(String::from));
    assert_eq!(warnings, [""; 0]);
    let report = client.get("/internal/lost").await.json;
    assert!(!report.to_string().contains("out of reach"), "the old node is compared with: {report}");
    let log = cluster.client(2).get("/v1/conversations/kept/events?consistency=local&min_version=1").await;
    assert_eq!(log.expect(200).json["events"].as_array().unwrap().len(), 1);
}
