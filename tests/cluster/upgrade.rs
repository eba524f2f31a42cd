//! Versions with a common protocol version, and versions without one.

use crate::ONE_AT_A_TIME;
use crate::fault::{NEXT_PROTOCOLS, protocol_of, speak};
use fastpaca::peer::PROTOCOLS;
use reqwest::Method;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use support::client::{Client, Response, message};
use support::cluster::{Cluster, Shape};
use support::ledger::{Counts, Ledger};
use support::process::Node;
use support::{create_conversations, word};
use tokio::task::block_in_place;

const NODES: usize = 3;
/// The commit of the last release.
const LAST_RELEASE: &str = "3d3df420";

#[tokio::test(flavor = "multi_thread")]
async fn links_speak_the_newest_version_that_both_ends_know() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    let (oldest, newest) = PROTOCOLS;
    let spoken = [(oldest, oldest), PROTOCOLS, NEXT_PROTOCOLS];
    for (node, versions) in spoken.into_iter().enumerate() {
        speak(&mut cluster, node, versions);
    }
    cluster.start_all();
    cluster.wait_ready();
    let links = [(0, 1, oldest), (0, 2, oldest), (1, 2, newest)];
    for (node, other, version) in
        links.into_iter().flat_map(|(a, b, version)| [(a, b, version), (b, a, version)])
    {
        let other = format!("\"node-{}\"", other + 1);
        let version = format!("\"protocol\":{version}");
        cluster.wait_logged(node, &["peer_link_up", &other, &version]).await;
    }
    for (name, versions) in ["node-1", "node-2", "node-3"].into_iter().zip(spoken) {
        cluster.wait_view("known", |view| protocol_of(view, name) == Some(versions)).await;
    }
    for node in 0..NODES {
        cluster.client(node).create("users%2F7").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_that_is_too_new_is_rejected_until_others_are_upgraded() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    cluster.start_all();
    cluster.wait_ready();
    let client = cluster.client(0);
    client.create("kept").await;

    cluster.terminate(2);
    let (oldest, newest) = PROTOCOLS;
    let first_new = newest + 1;
    let last_new = newest + 2;
    speak(&mut cluster, 2, (first_new, last_new));
    cluster.spawn(2);
    cluster.wait_listening(2);
    let [old, new] =
        [(oldest, newest), (first_new, last_new)].map(|(from, to)| format!("versions {from} to {to}"));
    let reason = ["no_common_protocol", &old, &new, "node-1", "node-3"];
    for node in [0, 2] {
        cluster.wait_logged(node, &reason).await;
    }
    assert_eq!(cluster.client(2).get("/health/ready").await.status, 503);
    client.append("kept", "without it").await.expect(201);

    cluster.terminate(2);
    for node in 0..NODES {
        if node != 2 {
            cluster.terminate(node);
        }
        speak(&mut cluster, node, (newest, first_new));
        cluster.spawn(node);
        cluster.wait_ready();
    }
    let log = cluster.client(2).get("/v1/conversations/kept/events").await;
    assert_eq!(log.expect(200).json["events"].as_array().unwrap().len(), 1);
    cluster.client(2).create("users%2F7").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_keeps_out_the_last_release() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    cluster.start_all();
    cluster.wait_ready();
    cluster.terminate(2);
    cluster.wipe(2);
    speak(&mut cluster, 2, (PROTOCOLS.0, PROTOCOLS.0));
    cluster.spawn(2);
    cluster.wait_logged(2, &["join_refused", "node-3", &format!("speaks protocol {}", PROTOCOLS.0)]).await;
}

/// The fourth node hosts only some groups, so it forwards the fenced reads of the others.
#[tokio::test(flavor = "multi_thread")]
async fn preconditions_hold_at_every_stage_of_an_upgrade_and_do_not_make_it_final() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::prepare(Shape::of(NODES), 1).expect("loopback needs nothing special");
    speak(&mut cluster, 0, (PROTOCOLS.0, PROTOCOLS.0));
    cluster.start_all();
    cluster.wait_ready();
    let fourth = cluster.add();
    cluster.wait_ready();
    let client = cluster.client(fourth);
    check_preconditions(&client).await;
    client.create("due").await;
    let events = "/v1/conversations/due/events";
    let due = json!({"event": message("Hello"), "due": true, "idempotency_key": "due"});
    let oldest = "/v1/conversations?queue=due&order=oldest";
    for early in [client.post(events, &due).await, client.get(oldest).await] {
        assert!(early.fails(503, "unavailable").contains("node-1"), "{}", early.text);
    }

    cluster.terminate(0);
    speak(&mut cluster, 0, PROTOCOLS);
    cluster.spawn(0);
    cluster.wait_ready();
    cluster.wait_view("upgraded", |view| protocol_of(view, "node-1") == Some(PROTOCOLS)).await;
    check_preconditions(&client).await;
    assert!(!cluster.view().await.unwrap()["upgrade"].is_null(), "the upgrade is not final");

    client.ask_until(Method::POST, events, Some(&due), Response::is_success).await;
    cluster.wait_view("final", |view| view["upgrade"].is_null()).await;
    assert_eq!(client.get_served(oldest).await.json["conversations"][0]["id"], "due");
    check_preconditions(&client).await;
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
}

async fn check_preconditions(client: &Client) {
    // A leader may be moving, but no error may ask for a newer node.
    let ask = async |method, path: &str, body: Option<&Value>| {
        let is_settled = |it: &Response| it.status != 503 || it.text.contains("protocol");
        client.ask_until(method, path, body, is_settled).await
    };
    for _ in 0..12 {
        let path = format!("/v1/conversations/{}", word());
        let append = async |query: &str, event: Value| {
            let body = json!({"event": event, "idempotency_key": word()});
            ask(Method::POST, &format!("{path}/events?{query}"), Some(&body)).await
        };
        ask(Method::PUT, &path, None).await;
        append("since=0", json!({"role": "user", "parts": [{"type": "data-progress"}]})).await.expect(201);
        append("if_transcript=0", message("first")).await.expect(201);
        append("if_transcript=0", message("second")).await.fails(409, "moved_on");
        ask(Method::GET, &format!("{path}/events?since=0"), None).await.expect(200);
        ask(Method::DELETE, &format!("{path}?erase=true"), None).await;
        ask(Method::PUT, &path, None).await;
        append("since=2", message("late")).await.fails(409, "erased");
        ask(Method::GET, &format!("{path}/events?since=2"), None).await.fails(409, "erased");
    }
}

/// The cluster state still names the old protocol for every node when they start again.
#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_release_is_upgraded_by_restarting_all_nodes_and_then_seals() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let shape = Shape { seals: true, ..Shape::of(NODES) };
    let mut cluster = Cluster::prepare(shape, 0).expect("loopback needs nothing special");
    let earlier = (1, 11);
    (0..NODES).for_each(|node| speak(&mut cluster, node, earlier));
    cluster.start_all();
    cluster.wait_ready();
    let client = cluster.client(0);
    client.create("kept").await;
    client.append("kept", "Hello.").await.expect(201);
    client.wipe().await;
    assert_eq!(client.metric("fastpaca_sealed_message_bytes_total").await, 0.0);

    for node in 0..NODES {
        cluster.terminate(node);
        speak(&mut cluster, node, PROTOCOLS);
    }
    cluster.start_all();
    cluster.wait_ready();
    client.put("/v1/conversations/kept", &json!({"policy": "auto"})).await.expect(200);
    client.wipe_until_sealed().await;

    // The way back to the last release is still open, but not to the earlier one.
    cluster.terminate(2);
    speak(&mut cluster, 2, (PROTOCOLS.0, PROTOCOLS.0));
    cluster.spawn(2);
    cluster.wait_ready();
    cluster.terminate(2);
    speak(&mut cluster, 2, earlier);
    cluster.spawn(2);
    cluster.wait_logged(2, &["no_common_protocol", "versions 1 to 11"]).await;
}

/// Clients of the other nodes do not notice it. The way back stays open, since they ask for nothing that the
/// last release lacks.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it compiles the last release, which takes minutes: `make soak` runs it"]
async fn the_last_release_is_upgraded_and_put_back_under_load() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let program = block_in_place(last_release);
    let mut cluster = prepared();
    let upgraded: Vec<Node> = cluster.members.iter().map(|member| member.node.clone()).collect();
    let released: Vec<Node> = upgraded.iter().map(|node| node.clone().with_server(&program)).collect();
    for (member, node) in cluster.members.iter_mut().zip(&released) {
        member.node = node.clone();
    }
    block_in_place(|| {
        cluster.start_all();
        cluster.wait_ready();
    });
    let ids = create_conversations(&cluster.client(0), "kept", 8).await;
    let ledger = Ledger::default();
    for (way, nodes) in [("upgraded", &upgraded), ("put back", &released), ("upgraded again", &upgraded)] {
        let forks = replace_under_load(&mut cluster, nodes, &ledger, &ids).await;
        for (id, log) in &forks {
            assert_eq!(&cluster.client(0).log(id).await, log, "{way}: {id}");
        }
        let Counts { acknowledged, not_applied, unknown, lost } = ledger.counts();
        assert_eq!((not_applied, unknown, lost), (0, 0, 0), "{way}: every append is acknowledged");
        ledger.check(&cluster.client(0)).await;
        assert_eq!(cluster.compare_digests().await, Vec::<String>::new(), "{way}");
        eprintln!("{way}: {acknowledged} appends so far and {} forks, none rejected or lost", forks.len());
    }
}

/// Restarts one member after the other as its entry of `nodes`, while clients append, fork and erase at the
/// next member. Returns the forks with their logs.
async fn replace_under_load(
    cluster: &mut Cluster,
    nodes: &[Node],
    ledger: &Ledger,
    ids: &[String],
) -> Vec<(String, Vec<Value>)> {
    let mut forks = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        let client = cluster.client((index + 1) % NODES);
        let stop = Arc::new(AtomicBool::new(false));
        let writers = ledger.write(&client, ids, 4);
        let forking = tokio::spawn(fork_and_erase(client, stop.clone()));
        ledger.acknowledged_more(&writers, 200).await;
        block_in_place(|| {
            cluster.terminate(index);
            cluster.members[index].node = node.clone();
            cluster.spawn(index);
            cluster.wait_ready();
        });
        ledger.acknowledged_more(&writers, 200).await;
        writers.stop().await;
        stop.store(true, Ordering::Relaxed);
        forks.extend(forking.await.unwrap());
    }
    forks
}

/// Until `stop` is set: creates a conversation with two nested summaries and a redacted message, forks
/// it, and erases it. Every request must succeed. Returns the forks with the logs of their sources.
async fn fork_and_erase(client: Client, stop: Arc<AtomicBool>) -> Vec<(String, Vec<Value>)> {
    let erase = async |path: &str| client.request(Method::DELETE, path, None).await.unwrap().expect(202).json;
    let mut forks = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let source = word();
        let fork = word();
        let path = format!("/v1/conversations/{source}");
        let events = json!({"create": {}, "events": vec![message("hello"); 5]});
        client.post(&format!("{path}/events"), &events).await.expect(201);
        for to_seq in 1..=2 {
            let summary = json!({"to_seq": to_seq, "replacement": [message("summary")]});
            client.post(&format!("{path}/compact"), &summary).await.expect(200);
        }
        erase(&format!("{path}/events/5")).await;
        let log = client.log(&source).await;
        let fork_of = json!({"fork_of": {"id": source, "at_seq": 5}});
        client.put(&format!("/v1/conversations/{fork}"), &fork_of).await.expect(201);
        erase(&format!("{path}?erase=true")).await;
        forks.push((fork, log));
    }
    forks
}

/// The path of the last release's program: `FASTPACA_TEST_LAST_RELEASE`, or else it is compiled.
pub(crate) fn last_release() -> String {
    if let Ok(program) = std::env::var("FASTPACA_TEST_LAST_RELEASE") {
        return program;
    }
    let run = |command: &mut Command| {
        let status = command.status().unwrap();
        assert!(status.success(), "{command:?} ended with {status}");
    };
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(LAST_RELEASE);
    fs::create_dir_all(&folder).unwrap();
    run(Command::new("sh").args(["-c", "git archive $0 | tar -x -C \"$1\"", LAST_RELEASE]).arg(&folder));
    let build = ["build", "--locked", "--target-dir", "target"];
    run(Command::new(env!("CARGO")).args(build).current_dir(&folder));
    folder.join("target/debug/fastpaca").to_str().unwrap().to_owned()
}

fn prepared() -> Cluster {
    Cluster::prepare(Shape::of(NODES), 0).expect("loopback needs nothing special")
}
