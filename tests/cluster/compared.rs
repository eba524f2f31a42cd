//! The nodes compare their replicas, and the runbook `replicas_differ` ends a difference.

use std::path::Path;

use reqwest::Method;
use serde_json::{Value, json};
use support::client::{message, text_of};
use support::cluster::{Cluster, Shape};
use support::files::unpack;
use support::until;

use crate::ONE_AT_A_TIME;
use crate::disaster::{run, succeeds};
use crate::fault::{groups_of, is_moving, node_of};

/// The data of two nodes of release 0.5.0. While the second received `chat` in a snapshot, a message was
/// queued behind an open tool call, a note was appended, and the call was redacted. It replayed these with
/// another result. `control` got the same writes after the snapshot.
const SPLIT: &str = "tests/cluster/split-by-0.5.0.tar.zst";
const ONE_SIDED: &str = "acknowledged, but applied on one node only";

/// Has all running nodes compare all groups. Describes what they found, and what they could not compare.
pub(crate) async fn alarms(cluster: &Cluster) -> Vec<String> {
    let running = cluster.running_members();
    let client = cluster.client(running[0]);
    client.request(Method::POST, "/internal/scrub", None).await.unwrap().expect(200);
    let is_idle = |node: &Value| node["disk"]["busy"] == false;
    let mut alarms = Vec::new();
    for node in running {
        let (client, name) = (cluster.client(node), &cluster.members[node].name);
        let has_ended = async || {
            let status = client.get("/v1/cluster").await.json;
            node_of(&status, name).is_some_and(is_idle)
        };
        until("the comparisons have ended", has_ended).await;
        let report = &client.get("/internal/lost").await.expect(200).json[name];
        if report["differing"] != json!({}) || report["uncompared"] != json!({}) {
            alarms.push(format!("{name} reports {report}"));
        }
        alarms.extend(
            cluster.log(node).lines().filter(|line| line.contains("replicas_differ")).map(Into::into),
        );
    }
    alarms
}

#[tokio::test(flavor = "multi_thread")]
async fn a_difference_of_an_earlier_release_is_found_and_ended_without_a_loss() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::prepare(Shape::of(2), 0).expect("loopback needs nothing special");
    unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join(SPLIT), cluster.dir());
    (0..2).for_each(|node| cluster.set(node, "FASTPACA_RECLAIM_INTERVAL_MS", "500"));
    cluster.start_all();
    cluster.wait_ready();
    let client = cluster.client(0);
    // Nobody has asked for a scrub yet.
    cluster.wait_logged(0, &["replicas_differ", "node-2"]).await;
    let is_counted = async || client.metric("fastpaca_differing_conversations").await == 2.0;
    until("the conversation and its redaction are counted", is_counted).await;
    let output = run(&cluster, 0, &["scrub"]);
    let said = String::from_utf8(output.stdout).unwrap();
    let differing: Vec<&str> = said.lines().filter(|line| line.starts_with("differs")).collect();
    let expected = ["(erasures of group 210)", "chat"].map(|it| format!("differs\t{it}\tnode-1 and node-2"));
    assert_eq!(differing, expected);
    assert_eq!(output.status.code(), Some(3));

    // No comparison can end the difference while the other node is down.
    cluster.kill(1);
    cluster.kill(0);
    cluster.spawn(0);
    cluster.wait_listening(0);
    let report = cluster.client(0).get_served("/internal/lost").await.json;
    assert!(report["node-1"]["differing"]["node-2"].to_string().contains("before a restart"), "{report}");
    cluster.spawn(1);
    cluster.wait_ready();
    let client = cluster.client(0);
    assert!(client.metric("fastpaca_differing_conversations").await > 0.0);

    // Only the first node's replica has this version. So whichever node leads, only that replica applies it.
    let version = client.get_served("/v1/conversations/chat?consistency=local").await.json["version"].take();
    let body = json!({"event": message(ONE_SIDED), "if_version": version});
    assert!([201, 409].contains(&client.post("/v1/conversations/chat/events", &body).await.status));
    let has_it = [0, 1].map(|node| succeeds(&cluster, node, &["export", "chat"]).contains(ONE_SIDED));
    assert_eq!(has_it, [true, false], "each node exports its own side");

    let name = cluster.members[0].name.clone();
    succeeds(&cluster, 0, &["cluster", "drain", &name]);
    cluster.wait_view("drained", |view| groups_of(view, &name) == Some(0)).await;
    succeeds(&cluster, 0, &["cluster", "undrain", &name]);
    cluster.wait_view("filled", |view| groups_of(view, &name) == Some(256) && !is_moving(view)).await;
    client.append("chat", ONE_SIDED).await.expect(201);
    succeeds(&cluster, 0, &["scrub"]);
    for node in 0..2 {
        let client = cluster.client(node);
        assert_eq!(client.metric("fastpaca_differing_conversations").await, 0.0);
        let log = client.log("chat").await;
        assert_eq!((log.len(), text_of(&log[258])), (259, ONE_SIDED));
    }
}
