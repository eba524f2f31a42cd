//! Versions with a common protocol version, and versions without one.

use crate::ONE_AT_A_TIME;
use crate::fault::{NEXT_PROTOCOLS, protocol_of, speak};
use fastpaca::peer::{KNOWS_AUTO, KNOWS_REPORTS, KNOWS_TREES, PROTOCOLS};
use reqwest::Method;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use support::client::{Client, message};
use support::cluster::{Cluster, Shape};
use support::ledger::{Counts, Ledger};
use support::process::Node;
use support::{create_conversations, word};
use tokio::task::block_in_place;

const NODES: usize = 3;
/// The commit of the last release.
const LAST_RELEASE: &str = "bca511c8";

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
    // The oldest one would stop at a log entry with a policy that it does not know.
    for node in 0..NODES {
        let rejected = cluster.client(node).put("/v1/conversations/7", &json!({"policy": "auto"})).await;
        assert_eq!((rejected.status, rejected.error()), (503, "unavailable"), "{rejected:?}");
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
async fn what_older_nodes_cannot_read_waits_until_they_are_upgraded() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    let older = (PROTOCOLS.0, KNOWS_TREES - 1);
    speak(&mut cluster, 2, older);
    cluster.start_all();
    cluster.wait_ready();
    cluster.wait_view("known", |view| protocol_of(view, "node-3") == Some(older)).await;
    let client = cluster.client(0);
    let path = "/v1/conversations/kept";
    let events = format!("{path}/events");
    client.create("kept").await;
    client.append("kept", "Hello.").await.expect(201);
    let rated =
        client.request(Method::PATCH, &format!("{events}/1/metadata"), Some(&json!({"a": 1}))).await.unwrap();
    let mut of_trees = vec![rated, client.post(&format!("{path}/switch"), &json!({"to_seq": 1})).await];
    for read in [
        "?q=a",
        "?not.metadata.a=1",
        "/kept/events?versions=true",
        "/kept/events?branch=1",
        "/kept/tail?media=link",
    ] {
        of_trees.push(client.get(&format!("/v1/conversations{read}")).await);
    }
    for rejected in of_trees {
        assert!(rejected.expect(503).json["message"].as_str().unwrap().contains("node-3 speaks protocol"));
    }

    cluster.terminate(2);
    speak(&mut cluster, 2, PROTOCOLS);
    cluster.spawn(2);
    cluster.wait_ready();
    cluster.wait_view("upgraded", |view| protocol_of(view, "node-3") == Some(PROTOCOLS)).await;
    client.post(&format!("{path}/switch"), &json!({"to_seq": 1})).await.expect(200);

    // From then on, no older node can join.
    cluster.terminate(2);
    cluster.wipe(2);
    speak(&mut cluster, 2, older);
    cluster.spawn(2);
    let speaks = format!("speaks protocol {}", older.1);
    cluster.wait_logged(2, &["join_refused", "node-3", &speaks]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_go_on_without_reports_until_all_nodes_know_them() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    let older = (PROTOCOLS.0, KNOWS_REPORTS - 1);
    speak(&mut cluster, 2, older);
    cluster.start_all();
    cluster.wait_ready();
    cluster.wait_view("known", |view| protocol_of(view, "node-3") == Some(older)).await;
    let client = cluster.client(0);
    client.create("chat").await;
    let fail = async |name: &str| {
        let path = format!("/v1/conversations/chat/replies/{name}");
        let begun = client.put(&path, &json!({"format": "text"})).await.expect(201).json;
        let end = format!("{path}/end?writer={}", begun["writer"].as_str().unwrap());
        assert_eq!(
            client.post(&end, &json!({"error": "overloaded"})).await.expect(200).json["status"],
            "failed"
        );
        client.get("/v1/conversations/chat/replies").await.expect(200).json["last"]["error"]["message"]
            .clone()
    };
    assert_eq!(fail("mixed").await, Value::Null);
    let restart = json!({"format": "text", "restart": true});
    let rejected = client.put("/v1/conversations/chat/replies/again", &restart).await;
    assert!(rejected.status == 503 && rejected.json.to_string().contains("node-3"), "{rejected:?}");

    cluster.terminate(2);
    speak(&mut cluster, 2, PROTOCOLS);
    cluster.spawn(2);
    cluster.wait_ready();
    cluster.wait_view("upgraded", |view| protocol_of(view, "node-3") == Some(PROTOCOLS)).await;
    assert_eq!(fail("upgraded").await, "overloaded");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_queued_while_an_older_node_is_a_member() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    let older = (PROTOCOLS.0, fastpaca::peer::KNOWS_QUEUES - 1);
    speak(&mut cluster, 2, older);
    cluster.start_all();
    cluster.wait_ready();
    cluster.wait_view("known", |view| protocol_of(view, "node-3") == Some(older)).await;
    let client = cluster.client(0);
    let path = "/v1/conversations/chat";
    client.create("chat").await;
    let body = json!({"event": {"role": "user", "content": "Hi."}, "if_replying": "queue"});
    let rejected = client.post(&format!("{path}/events"), &body).await;
    assert!(rejected.status == 503 && rejected.json.to_string().contains("node-3"), "{rejected:?}");
    assert_eq!(client.get(&format!("{path}/queue")).await.expect(200).json["messages"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_is_accepted_while_pins_and_auto_wait_for_all_nodes() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    let older = (PROTOCOLS.0, KNOWS_AUTO - 1);
    speak(&mut cluster, 2, older);
    cluster.start_all();
    cluster.wait_ready();
    cluster.wait_view("known", |view| protocol_of(view, "node-3") == Some(older)).await;
    let client = cluster.client(0);
    let path = "/v1/conversations/chat";
    let reply =
        |metadata: Value| json!({"event": {"role": "assistant", "content": "Hi.", "metadata": metadata}});
    client.create("chat").await;
    client.post(&format!("{path}/events"), &reply(json!({"usage": {"prompt_tokens": 9}}))).await.expect(201);
    let new_requests = async || {
        [
            client.put(path, &json!({"policy": "auto"})).await,
            client.post(&format!("{path}/events"), &reply(json!({"window": {"pinned": true}}))).await,
            client.post(&format!("{path}/window"), &json!({"context_tokens": 9_000})).await,
        ]
    };
    for rejected in new_requests().await {
        assert!(rejected.status == 503 && rejected.json.to_string().contains("node-3"), "{rejected:?}");
    }

    cluster.terminate(2);
    speak(&mut cluster, 2, PROTOCOLS);
    cluster.spawn(2);
    cluster.wait_ready();
    cluster.wait_view("upgraded", |view| protocol_of(view, "node-3") == Some(PROTOCOLS)).await;
    assert_eq!(new_requests().await.map(|response| response.status), [200, 201, 200]);
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_and_the_order_by_creation_wait_for_all_nodes() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = prepared();
    let older = (PROTOCOLS.0, fastpaca::peer::KNOWS_CREATION_ORDER - 1);
    speak(&mut cluster, 2, older);
    cluster.start_all();
    cluster.wait_ready();
    cluster.wait_view("known", |view| protocol_of(view, "node-3") == Some(older)).await;
    let client = cluster.client(0);
    let path = "/v1/conversations/chat";
    client.create("chat").await;
    client.append("chat", "Helo.").await.expect(201);
    let removal = json!({"from_seq": 1, "to_seq": 1, "replacement": [], "whole_rounds": true});
    for rejected in [
        client.put(&format!("{path}/events/1"), &json!({"event": message("Hello.")})).await,
        client.post(&format!("{path}/compact"), &removal).await,
        client.get("/v1/conversations?order=created").await,
    ] {
        assert!(rejected.status == 503 && rejected.json.to_string().contains("node-3"), "{rejected:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_sealed_until_the_upgrade_is_final() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let shape = Shape { seals: true, ..Shape::of(NODES) };
    let mut cluster = Cluster::prepare(shape, 0).expect("loopback needs nothing special");
    let older = (PROTOCOLS.0, fastpaca::peer::KNOWS_SEALING - 1);
    speak(&mut cluster, 2, older);
    cluster.start_all();
    cluster.wait_ready();
    let client = cluster.client(0);
    client.create("kept").await;
    client.append("kept", "Hello.").await.expect(201);
    client.wipe().await;
    assert_eq!(client.metric("fastpaca_sealed_message_bytes_total").await, 0.0);

    cluster.terminate(2);
    speak(&mut cluster, 2, PROTOCOLS);
    cluster.spawn(2);
    cluster.wait_ready();
    client.wipe_until_sealed().await;
    cluster.terminate(2);
    cluster.wipe(2);
    speak(&mut cluster, 2, older);
    cluster.spawn(2);
    cluster.wait_logged(2, &["join_refused", "node-3", &format!("speaks protocol {}", older.1)]).await;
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
fn last_release() -> String {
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
