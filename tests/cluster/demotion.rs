//! A demoted node leads nothing while another one can. `src/cluster/tests/demotion.rs` plays the rules by
//! which a node is demoted automatically.

use std::time::Duration;

use serde_json::Value;
use support::cluster::{Cluster, Shape};
use support::until;
use tokio::time::sleep;

use crate::ONE_AT_A_TIME;
use crate::disaster::succeeds;
use crate::fault::{led_by, node_of};

/// The group of the cluster state.
const META_GROUP: u16 = 256;

/// How many groups a node leads, including the meta group. `None` unless all groups have a leader.
pub(crate) fn led(view: &Value, name: &str) -> Option<usize> {
    let leaders = view["leaders_by_group"].as_object().filter(|leaders| leaders.len() == 257)?;
    Some(leaders.values().filter(|leader| **leader == name).count())
}

fn reason<'a>(view: &'a Value, name: &str) -> Option<&'a str> {
    node_of(view, name)?["demotion"]["reason"].as_str()
}

/// Returns the leader of the meta group, and its name.
async fn meta_leader(cluster: &Cluster) -> (usize, String) {
    let mut leader = None;
    until("the meta group has a leader", async || {
        leader = cluster.leader_of(META_GROUP).await;
        leader.is_some()
    })
    .await;
    (leader.unwrap(), cluster.members[leader.unwrap()].name.clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_demotes_a_node_which_stays_ready_and_remains_the_last_heir() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::prepare(Shape::of(3), 0).expect("loopback needs nothing special");
    cluster.start_all();
    cluster.wait_ready();

    let (node, name) = meta_leader(&cluster).await;
    let [second, third] = [1, 2].map(|offset| (node + offset) % 3);
    let id = led_by(&cluster, node, "demoted").await;
    let client = cluster.client(node);
    client.create(&id).await;

    succeeds(&cluster, second, &["cluster", "demote", &name]);
    cluster.wait_view("led by the others", |view| led(view, &name) == Some(0)).await;
    cluster.wait_logged(node, &["node_demoted", &name, "operator"]).await;
    assert_eq!(client.metric(r#"fastpaca_demoted{reason="operator"}"#).await, 1.0);
    let status = succeeds(&cluster, second, &["cluster", "status"]);
    assert!(status.contains(&format!("{name}: demoted since 20")), "{status}");

    // The demotion survives a restart, and the node still counts for a majority.
    cluster.terminate(node);
    cluster.spawn(node);
    cluster.wait_ready();
    cluster.kill(third);
    let survivor = cluster.members[second].name.clone();
    cluster.wait_view("led by the survivor", |view| led(view, &survivor) == Some(257)).await;
    cluster.client(second).append(&id, "one of two").await.expect(201);

    cluster.spawn(third);
    cluster.wait_ready();
    succeeds(&cluster, second, &["cluster", "undemote", &name]);
    cluster.wait_view("leading again", |view| led(view, &name) > Some(0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_starved_leader_of_the_meta_group_is_demoted() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let cluster = Cluster::start(Shape::of(3)).expect("loopback needs nothing special");
    let (node, name) = meta_leader(&cluster).await;
    // Too short for a failover.
    let starve = async {
        loop {
            cluster.pause(node);
            sleep(Duration::from_millis(350)).await;
            cluster.resume(node);
            sleep(Duration::from_millis(100)).await;
        }
    };
    let is_demoted = |view: &Value| reason(view, &name) == Some("slow") && led(view, &name) == Some(0);
    tokio::select! {
        () = starve => {}
        () = cluster.wait_view("demoted", is_demoted) => cluster.resume(node),
    }
    cluster.wait_logged(node, &["node_demoted", &name, "of its responses took over 100 ms"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_keeps_freezing_is_demoted() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let cluster = Cluster::start(Shape::of(3)).expect("loopback needs nothing special");
    let flap = async {
        loop {
            cluster.pause(2);
            sleep(Duration::from_millis(2_500)).await;
            cluster.resume(2);
            sleep(Duration::from_millis(2_500)).await;
        }
    };
    tokio::select! {
        () = flap => {}
        () = cluster.wait_view("demoted", |view| reason(view, "node-3") == Some("flapping")) => cluster.resume(2),
    }
    cluster.wait_view("led by the others", |view| led(view, "node-3") == Some(0)).await;
}
