//! The runbooks of `docs/cluster.md` for lost disks, step by step.

use std::path::{Path, PathBuf};
use std::process::Output;

use fastpaca::conversation::ConversationId;
use fastpaca::shards::placement::group_of;
use memchr::memmem;
use serde_json::{Value, json};
use support::client::Response;
use support::cluster::{Cluster, Shape};
use support::files::files;
use support::messages::user;
use support::process::{program, server};

use crate::ONE_AT_A_TIME;
use crate::damaged::Harm;

fn url(cluster: &Cluster, node: usize) -> String {
    format!("http://{}", cluster.addresses().all()[node])
}

pub(crate) fn run(cluster: &Cluster, node: usize, arguments: &[&str]) -> Output {
    let mut command = program(&server());
    command.args(arguments).env("FASTPACA_URL", url(cluster, node)).current_dir(cluster.dir());
    command.output().unwrap()
}

/// Runs a command whose result is incomplete. Returns its output, followed by its errors.
#[track_caller]
pub(crate) fn is_incomplete(cluster: &Cluster, node: usize, arguments: &[&str]) -> String {
    let Output { status, stdout, stderr } = run(cluster, node, arguments);
    let said = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert!(status.code() == Some(3) && said.contains("is incomplete"), "{arguments:?}: {said}");
    said
}

#[track_caller]
pub(crate) fn succeeds(cluster: &Cluster, node: usize, arguments: &[&str]) -> String {
    let output = run(cluster, node, arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn ids(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("chat-{n:03}")).collect()
}

async fn append_to_all(cluster: &Cluster, ids: &[String], text: &str) {
    let client = cluster.client(0);
    let body = json!({"create": {}, "event": {"role": "user", "content": text}, "idempotency_key": text});
    for id in ids {
        let path = format!("/v1/conversations/{id}/events");
        let appended = client
            .ask_until(reqwest::Method::POST, &path, Some(&body), |response| response.status != 503)
            .await;
        assert!(appended.status < 300, "{id}: {}", appended.json);
    }
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new(), "every replica has applied it");
}

/// Kills these nodes, deletes their disks, and returns the status once a survivor has noticed.
async fn lose(cluster: &mut Cluster, nodes: &[usize]) -> Value {
    for node in nodes {
        cluster.kill(*node);
        cluster.wipe(*node);
    }
    settled(cluster, nodes.len()).await
}

async fn settled(cluster: &Cluster, lost: usize) -> Value {
    let is_settled = |view: &Value| {
        let down = view["nodes"].as_array().unwrap().iter().filter(|node| node["link"] == "down").count();
        let without_quorum = view["groups_without_quorum"].as_array().unwrap().len();
        down == lost && without_quorum > 0 && view["groups_without_leader"] == without_quorum
    };
    cluster.wait_view("without a quorum", is_settled).await;
    cluster.view().await.unwrap()
}

/// The last steps of the runbook: all nodes start empty, and the backup is restored.
fn rebuild(cluster: &mut Cluster, backup: &str) {
    for node in cluster.running_members() {
        cluster.terminate(node);
        let data = cluster.members[node].node.data_dir();
        std::fs::rename(data, Path::new(&format!("{}.old", data.display()))).unwrap();
    }
    cluster.start_all();
    cluster.wait_ready();
    succeeds(cluster, 1, &["restore", "--from-backup", backup]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_of_three_disks_leads_back_to_three_nodes() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::start(Shape::of(3)).expect("loopback needs nothing special");
    let ids = ids(10);
    // More versions than one excerpt holds.
    let many = vec![user("long"); 600];
    for _ in 0..2 {
        let body = json!({"create": {}, "events": many});
        cluster.client(0).post("/v1/conversations/chat-000/events", &body).await.expect(201);
    }
    append_to_all(&cluster, &ids, "kept").await;
    let mut before = Vec::new();
    for id in &ids {
        before.push(cluster.client(0).everything(id).await);
    }
    lose(&mut cluster, &[1, 2]).await;

    for command in [&["backup", "ordinary"][..], &["export", "--all"], &["list"]] {
        let output = run(&cluster, 0, command);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), said.lines().count()), (Some(1), 1), "{command:?}: {said}");
        assert!(said.contains("unreachable: node-2, node-3") && said.contains("backup --local"), "{said}");
    }
    assert!(succeeds(&cluster, 0, &["cluster", "status"]).contains("256 groups have no quorum"));

    // The survivor may have been restarted, too.
    cluster.kill(0);
    cluster.spawn(0);
    settled(&cluster, 2).await;
    let said = succeeds(&cluster, 0, &["backup", "--local", "rescue"]);
    assert!(said.contains("10 conversations") && said.contains("256 of 256 groups had no leader"), "{said}");
    assert!(succeeds(&cluster, 0, &["backup", "verify", "rescue"]).contains("may be missing"));

    rebuild(&mut cluster, "rescue");
    for (id, before) in ids.iter().zip(before) {
        assert_eq!(cluster.client(2).everything(id).await, before, "{id}");
    }
    append_to_all(&cluster, &ids, "after").await;
}

/// The survivor was down between two backups. It has more than the first, and less than the second.
#[tokio::test(flavor = "multi_thread")]
async fn a_rescue_takes_the_newer_of_a_replica_and_the_earlier_backup() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::start(Shape::of(3)).expect("loopback needs nothing special");
    let saved = |cluster: &Cluster, node, arguments: &[&str]| {
        let summary = succeeds(cluster, node, &[&["backup", "--json"], arguments].concat());
        let summary: Value = serde_json::from_str(&summary).unwrap();
        ["conversations", "versions"].map(|count| summary[count].as_u64().unwrap())
    };
    let ids = ids(6);
    append_to_all(&cluster, &ids[..2], "first").await;
    assert_eq!(saved(&cluster, 0, &["first"]), [2, 4]);
    append_to_all(&cluster, &ids[..3], "second").await;
    cluster.terminate(2);
    // Of the survivor's conversations, one is erased, one stays, and one grows. Three are new.
    let erase = format!("/v1/conversations/{}?erase=true", ids[0]);
    let is_erased = |response: &Response| response.status != 503;
    cluster.client(0).ask_until(reqwest::Method::DELETE, &erase, None, is_erased).await;
    append_to_all(&cluster, &ids[2..], "third").await;
    assert_eq!(saved(&cluster, 0, &["third"]), [5, 12]);

    (0..2).for_each(|node| cluster.kill(node));
    cluster.spawn(2);
    settled(&cluster, 2).await;
    assert_eq!(saved(&cluster, 2, &["--local", "--fill-from", "third", "from-backup"]), [5, 12]);
    assert_eq!(saved(&cluster, 2, &["--local", "--fill-from", "first", "from-replica"]), [3, 8]);
    assert!(succeeds(&cluster, 2, &["backup", "verify", "from-backup"]).contains("is whole"));
}

/// Two nodes have lost their newest writes, so they cannot heal from the third alone.
#[tokio::test(flavor = "multi_thread")]
async fn a_rescue_through_a_healing_node_reads_the_whole_one() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::prepare(Shape::of(3), 0).expect("loopback needs nothing special");
    for node in 0..3 {
        cluster.set(node, "FASTPACA_CHECKPOINT_INTERVAL_MS", "3600000");
        cluster.set(node, "FASTPACA_CHECKPOINT_BYTES", "64GiB");
    }
    cluster.start_all();
    cluster.wait_ready();
    // This makes the last index checkpoint.
    for node in [1, 2] {
        cluster.terminate(node);
        cluster.spawn(node);
        cluster.wait_ready();
    }
    let ids = ids(10);
    let word = support::word();
    append_to_all(&cluster, &ids[..1], &word).await;
    append_to_all(&cluster, &ids, "later").await;
    // After a kill, it might not know that the last write is committed.
    cluster.terminate(0);
    for node in [1, 2] {
        cluster.kill(node);
        let find = |file: PathBuf| Some((memmem::find(&std::fs::read(&file).ok()?, word.as_bytes())?, file));
        let journal = cluster.members[node].node.data_dir().join("journal");
        let (at, segment) = files(&journal).into_iter().find_map(find).unwrap();
        Harm::Flip.apply(&segment, at as u64).unwrap();
    }
    cluster.start_all();
    let are_up = |view: &Value| view["nodes"].as_array().unwrap().iter().all(|node| node["link"] != "down");
    for node in 0..3 {
        cluster.wait_listening(node);
        let is_settled = |response: &Response| response.status == 200 && are_up(&response.json);
        let client = cluster.client(node);
        client.ask_until(reqwest::Method::GET, "/v1/cluster", None, is_settled).await;
        support::until("the replicas run", async || client.metric("fastpaca_groups_hosted").await >= 256.0)
            .await;
    }
    let said = succeeds(&cluster, 1, &["backup", "--local", "whole"]);
    assert!(said.contains(": 10 conversations") && !said.contains("LOST"), "{said}");

    cluster.kill(0);
    cluster.wait_view("without the whole node", |view| !are_up(view)).await;
    let said = is_incomplete(&cluster, 1, &["backup", "--local", "damaged"]);
    assert!(said.contains("LOST entries") && said.contains("salvage"), "{said}");
    is_incomplete(&cluster, 1, &["backup", "verify", "damaged"]);
}

/// Some groups keep their quorum, some keep one replica, and some keep none.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: `make soak` runs it"]
async fn two_of_five_disks_and_an_earlier_backup_lead_back_to_five_nodes() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::start(Shape::of(5)).expect("loopback needs nothing special");
    let ids = ids(60);
    append_to_all(&cluster, &ids, "old").await;
    succeeds(&cluster, 0, &["backup", "nightly"]);
    append_to_all(&cluster, &ids, "new").await;
    let mut hosts = Vec::new();
    let mut survivors = Vec::new();
    for node in 0..5 {
        let replicas = cluster.client(node).get("/internal/digests").await.expect(200).json;
        if replicas["groups"]["0"].is_null() { &mut survivors } else { &mut hosts }.push(node);
    }
    let status = lose(&mut cluster, &hosts).await;
    let is_in = |list: &str, id: &str| {
        status[list].as_array().unwrap().contains(&json!(group_of(&ConversationId::parse(id).unwrap())))
    };
    let lost = ids.iter().filter(|id| is_in("groups_without_replica", id)).count();
    let leaderless = ids.iter().filter(|id| is_in("groups_without_quorum", id)).count();
    assert!(0 < lost && lost < leaderless && leaderless < ids.len(), "{lost}, {leaderless}");

    let said = is_incomplete(&cluster, survivors[0], &["backup", "ordinary"]);
    assert!(said.contains(&format!(": {} conversations", ids.len() - leaderless)), "{said}");
    let said = is_incomplete(&cluster, survivors[0], &["export", "--all"]);
    assert_eq!(said.matches(r#"{"conversation":"#).count(), ids.len() - leaderless, "{said}");
    let said = is_incomplete(&cluster, survivors[0], &["backup", "--local", "partial"]);
    assert!(
        said.contains(&format!(": {} conversations", ids.len() - lost)) && said.contains("MISSING"),
        "{said}"
    );
    let said = succeeds(&cluster, survivors[1], &["backup", "--local", "--fill-from", "nightly", "rescue"]);
    assert!(said.contains(": 60 conversations") && !said.contains("MISSING"), "{said}");

    rebuild(&mut cluster, "rescue");
    for id in &ids {
        let events = if is_in("groups_without_replica", id) { 1 } else { 2 };
        assert_eq!(cluster.client(4).log(id).await.len(), events, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_node_of_a_grown_cluster_is_replaced_and_bootstraps_no_other() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::start(Shape::of(1)).expect("loopback needs nothing special");
    append_to_all(&cluster, &ids(1), "kept").await;
    for _ in 0..2 {
        let node = cluster.prepare_another();
        cluster.set(node, "FASTPACA_CLUSTER_SEED", &url(&cluster, 0));
        cluster.spawn(node);
    }
    cluster.wait_ready();
    cluster.wait_logged(0, &["seeds_missing", "FASTPACA_CLUSTER_SEED"]).await;
    cluster.wait_view("at rest", |view| view["moving"] == 0 && view["nodes"][2]["groups"] == 256).await;

    cluster.kill(0);
    cluster.wipe(0);
    cluster.set(0, "FASTPACA_REPLACE", "true");
    cluster.spawn(0);
    cluster.wait_logged(0, &["start_failed", "FASTPACA_CLUSTER_SEED is not"]).await;
    cluster.kill(0);

    cluster.set(0, "FASTPACA_CLUSTER_SEED", &url(&cluster, 1));
    cluster.spawn(0);
    cluster.wait_ready();
    assert_eq!(cluster.client(0).log("chat-000").await.len(), 1);
}
