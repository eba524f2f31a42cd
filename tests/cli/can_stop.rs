//! `fastpaca cluster can-stop` against real nodes.

use support::cluster::{Cluster, Shape};
use support::{small_node, test_dir};

use crate::run::{asking, command, fails, succeeds};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_be_stopped_only_while_the_others_keep_every_majority() {
    let mut cluster = Cluster::start(Shape::of(3)).expect("loopback needs nothing special");
    let url = cluster.addresses().all()[0].to_string();
    let can_stop = |more: &[&str]| command(&[&["cluster", "can-stop", "--url", &url], more].concat());
    assert_eq!(succeeds(&mut can_stop(&["--wait=120"])), "any one node can be stopped\n");
    assert!(fails(&mut can_stop(&["node-9"]), 1).contains("no node of that name"));

    cluster.kill(2);
    cluster.wait_view("node-3 is down", |view| view["nodes"][2]["link"] == "down").await;
    assert_eq!(succeeds(&mut can_stop(&["node-3", "--wait=120"])), "node-3 can be stopped\n");
    assert_eq!(fails(&mut can_stop(&[]), 1), "fastpaca: do not stop any node: node-3 is down\n");
    assert_eq!(fails(&mut can_stop(&["node-2"]), 1), "fastpaca: do not stop node-2: node-3 is down\n");

    cluster.spawn(2);
    assert_eq!(succeeds(&mut can_stop(&["node-2", "--wait=120"])), "node-2 can be stopped\n");
    cluster.client(2).get("/health/ready").await.expect(200);
}

#[test]
fn a_single_node_is_its_own_majority() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    assert!(fails(&mut asking(&server, &["cluster", "can-stop"]), 1).contains("fewer than three replicas"));
}
