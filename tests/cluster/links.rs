//! One link between two nodes is cut: every group still works, and the cluster can still be changed.

use crate::ONE_AT_A_TIME;
use crate::fault::groups_of;
use serde_json::Value;
use support::cluster::{Cluster, Shape};
use support::until;

const NODES: usize = 4;
const GROUPS: u64 = 256;
/// Maximum number of groups that move at the same time.
const MOVES_MAX: u64 = 8;
/// The group of the cluster state.
const META_GROUP: u16 = 256;

/// The leader of the cluster state gets no reports from the node that it cannot reach. It hands the
/// leadership to a node that reaches all others.
#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_state_is_led_by_a_node_that_reaches_all_others() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let shape = Shape { hosts: true, ..Shape::of(NODES) };
    let Some(cluster) = Cluster::start(shape) else { return };
    let former = leader(&cluster).await;
    let unheard = (former + 1) % NODES;
    let network = cluster.network.as_ref().unwrap();
    network.cut(former, unheard);
    network.cut(unheard, former);
    let mut successor = former;
    until("another node leads the state", async || {
        successor = leader(&cluster).await;
        successor != former
    })
    .await;
    assert_ne!(successor, unheard, "it would reach no more than the one before");

    let drained = (0..NODES).find(|node| ![former, unheard].contains(node)).unwrap();
    let name = cluster.members[drained].name.clone();
    cluster.drain(drained).await;
    // Not all groups can move: some have their leader at one end of the link, and their only possible target
    // at the other.
    let share = GROUPS * 3 / NODES as u64;
    let moves = |view: &Value| groups_of(view, &name).is_some_and(|left| left < share - MOVES_MAX);
    cluster.wait_view("moving", moves).await;
    assert_eq!(leader(&cluster).await, successor, "nothing else has changed since");
    cluster.network.as_ref().unwrap().heal();
    cluster.wait_view("drained", |view| groups_of(view, &name) == Some(0)).await;
}

async fn leader(cluster: &Cluster) -> usize {
    let mut leader = None;
    until("the state has a leader", async || {
        leader = cluster.leader_of(META_GROUP).await;
        leader.is_some()
    })
    .await;
    leader.unwrap()
}
