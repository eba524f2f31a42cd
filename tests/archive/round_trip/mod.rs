//! Whatever the server accepts survives every form that it is stored in.
//!
//! A node gets random sequences of all commands. Then its responses are compared with those after a rebuild
//! from local snapshots, those of a restored backup and a restored archive, those of an imported export,
//! and those of a node that joins and gets snapshots. `FASTPACA_SEED=N` runs other sequences, and
//! `FASTPACA_TEST_CYCLES=N` runs N times as many. With an even seed, the archive and the export are compact.

mod chains;
mod steps;

use std::collections::BTreeMap;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Client;
use support::postgres::Postgres;
use support::process::Node;
use support::rng::Rng;
use support::{cycles, small_node, test_dir};

use self::steps::{Family, call, checkpoint_key, crowd, owed, regenerated, result, waiting};
use crate::world::{World, fastpaca};

const FAMILIES: u64 = 8;
const STEPS: usize = 60;

/// The responses to reads, by path. Those that fail have their status.
type Responses = BTreeMap<String, Result<String, u16>>;

#[tokio::test(flavor = "multi_thread")]
async fn random_commands_survive_snapshots_local_snapshots_backups_and_archives() {
    let seed: u64 = std::env::var("FASTPACA_SEED").map_or(2, |seed| seed.parse().unwrap());
    let is_compact = seed.is_multiple_of(2);
    eprintln!("FASTPACA_SEED={seed} replays this run");
    let Some(postgres) = Postgres::start() else { return };
    let url = postgres.url();
    let mut world = World::over(postgres, url, |node| {
        let node = of_cluster(node, "first").with_env("FASTPACA_TAIL_KEEP", "20");
        node.with_env("FASTPACA_ARCHIVE_COMPACT", is_compact.to_string())
    });
    let client = world.client.clone();
    let families = (0..FAMILIES * cycles(1))
        .map(async |n| Family::new(&client, format!("family-{n}"), Rng::new(seed).split(n)).run(STEPS).await);
    tokio::join!(join_all(families), crowd(&client), regenerated(&client), waiting(&client), owed(&client));
    world.caught_up().await;
    world
        .until("events are trimmed", async || client.metric("fastpaca_trimmed_events_total").await > 0.0)
        .await;
    let original = responses(&client, "").await;
    assert!(original.len() > 100, "only {} responses", original.len());
    let entries = checkpoints(&client).await;
    assert!(entries.len() > 10, "only {} reads have checkpoints", entries.len());

    let references = world.postgres.sql("SELECT count(*) > 0 FROM fastpaca.events WHERE body = ''");
    assert_eq!(references.trim(), if is_compact { "t" } else { "f" });
    check_import(&world, is_compact).await;

    rebuild_from_local_snapshots(&mut world).await;
    assert_eq!(owed_states(&world.client).await, json!(["due", "failed", null, "due"]));
    compare(&entries, &checkpoints(&world.client).await, "images");
    compare(&original, &responses(&world.client, "").await, "images");

    let dirs = [(); 2].map(|()| test_dir());
    let [from_backup, from_archive] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let file = dirs[0].path().join("backup");
    let file = file.to_str().unwrap();
    for arguments in [
        &["backup", "--url", &world.process.url(""), file][..],
        &["backup", "verify", file],
        &["restore", "--url", &from_backup.url(""), "--from-backup", file],
        &["restore", "--url", &from_archive.url(""), "--from-postgres"],
    ] {
        let output = fastpaca(arguments, &world.url);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    }
    compare(&entries, &checkpoints(&Client::of(&from_backup)).await, "the backup");
    compare(&Responses::new(), &checkpoints(&Client::of(&from_archive)).await, "the archive");
    let continued = continue_all(&world.client).await;
    for (restored, what) in [(from_backup, "the backup"), (from_archive, "the archive")] {
        let client = Client::of(&restored);
        // A restore forgets the turns that are past their first model call.
        assert_eq!(owed_states(&client).await, json!(["due", null, null, null]), "from {what}");
        compare(&original, &responses(&client, "").await, what);
        compare(&continued, &continue_all(&client).await, what);
    }

    check_snapshots(&world).await;
}

fn of_cluster(node: Node, name: &str) -> Node {
    node.with_env("FASTPACA_NODE_NAME", name).with_env("FASTPACA_CLUSTER_SECRET", "shared-by-both-nodes")
}

async fn check_import(world: &World, is_compact: bool) {
    let dir = test_dir();
    let imported = small_node(&dir).start().unwrap();
    let file = dir.path().join("export");
    let file = file.to_str().unwrap();
    let from = world.process.url("");
    let mut export = vec!["export", "--url", &from, "--all", "--output", file];
    export.extend(is_compact.then_some("--compact"));
    for arguments in [&export[..], &["import", "--url", &imported.url(""), file]] {
        let output = fastpaca(arguments, &world.url);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    }
    compare(&messages(&world.client).await, &messages(&Client::of(&imported)).await, "the export");
}

/// What an import keeps of each event and each queued message. Versions and times are new.
async fn messages(client: &Client) -> Responses {
    let fields = ["role", "parts", "metadata", "token_count", "taken_back", "erased", "versions", "copy_of"];
    let kept = |event: &Value| Ok(json!(fields.map(|name| &event[name])).to_string());
    let mut messages = Responses::new();
    for (path, _) in conversations(client).await {
        let log =
            client.bytes(&format!("{path}/events?versions=true"), "application/x-ndjson").await.unwrap();
        let events = serde_json::Deserializer::from_slice(&log).into_iter::<Value>().map(Result::unwrap);
        let queue = client.get(&format!("{path}/queue")).await.json["messages"].take();
        let queue = queue.as_array().unwrap();
        // An import queues each message again. The message joins if a later round follows the awaited call.
        let all = events.chain(queue.iter().cloned());
        messages.extend((1..).zip(all).map(|(at, it)| (format!("{path} message {at}"), kept(&it))));
        if path.ends_with("/waiting") {
            messages.insert(format!("{path}/queue"), Ok(queue.len().to_string()));
        }
    }
    messages
}

/// Has a wipe replace the logs by local snapshots, and restarts the node without its index.
async fn rebuild_from_local_snapshots(world: &mut World) {
    world.client.create("erased").await;
    let erased = world.client.request(Method::DELETE, "/v1/conversations/erased?erase=true", None).await;
    let erasure = format!("/v1/erasures/{}", erased.unwrap().expect(202).json["erasure"]);
    world.process.kill();
    world.node = support::sealing(world.node.clone());
    world.restart();
    world
        .until("the wipe is done", async || world.client.get(&erasure).await.json["done_at"].is_string())
        .await;
    world.process.kill();
    std::fs::write(world.node.data_dir().join("index.rebuild"), "").unwrap();
    world.restart();
    assert_eq!(world.client.metric("fastpaca_index_rebuilds_total").await, 1.0);
}

/// Adds a node. The logs were purged, so it gets snapshots.
async fn check_snapshots(world: &World) {
    let expected = responses(&world.client, "").await;
    let dir = test_dir();
    let node = of_cluster(small_node(&dir), "second").with_env("FASTPACA_POSTGRES_URL", &world.url);
    let joined = node.with_env("FASTPACA_CLUSTER_SEED", world.process.address().to_string()).start().unwrap();
    let client = Client::of(&joined);
    let digests = async |client: &Client| client.get("/internal/digests").await.json["groups"].take();
    world
        .until("both nodes have the same state", async || {
            digests(&client).await == digests(&world.client).await
        })
        .await;
    assert!(joined.log().contains("snapshot_begins"));
    compare(&expected, &responses(&client, "consistency=local&").await, "snapshots");
    compare(&checkpoints(&world.client).await, &checkpoints(&client).await, "snapshots");
}

/// The states of the conversations that `owed` has made, in the order of their IDs.
async fn owed_states(client: &Client) -> Value {
    let listing = client.get_served("/v1/conversations?prefix=owed-").await.expect(200).json;
    listing["conversations"].as_array().unwrap().iter().map(|row| row["queue"].clone()).collect()
}

fn compare(expected: &Responses, found: &Responses, what: &str) {
    for (path, response) in expected {
        assert_eq!(found.get(path), Some(response), "{path} from {what}");
    }
    assert_eq!(found.len(), expected.len(), "from {what}");
}

/// The path and the version of each conversation.
async fn conversations(client: &Client) -> Vec<(String, u64)> {
    let listing = client.get("/v1/conversations?limit=1000").await.expect(200).json;
    let listed = listing["conversations"].as_array().unwrap().iter();
    let path = |id: &str| format!("/v1/conversations/{id}");
    listed.map(|one| (path(one["id"].as_str().unwrap()), one["version"].as_u64().unwrap())).collect()
}

/// Reads every conversation in several ways. `options` begins each query.
async fn responses(client: &Client, options: &str) -> Responses {
    let mut responses = Responses::new();
    for (path, version) in conversations(client).await {
        let windows = ["explain=true", "format=openai-chat", "format=anthropic&budget_tokens=150"];
        let earlier =
            [version / 2, version.saturating_sub(2)].map(|at| format!("explain=true&at_version={at}"));
        let windows = windows.map(str::to_owned).into_iter().chain(earlier);
        let reads = windows.map(|query| ("/window", query, "application/json"));
        let others = [
            ("", "", "application/json"),
            ("/events", "versions=true", "application/x-ndjson"),
            ("/events", "branch=2&order=desc&limit=20", "application/json"),
        ];
        for (read, query, accept) in
            reads.chain(others.map(|(read, query, accept)| (read, query.into(), accept)))
        {
            let response = client.bytes(&format!("{path}{read}?{options}{query}"), accept).await;
            assert!(!matches!(response, Err(500..)), "{path}{read}?{query}: {response:?}");
            responses.insert(
                format!("{path}{read}?{query}"),
                response.map(|body| String::from_utf8(body).unwrap()),
            );
        }
        // A backup does not have every state of a queue. See `owed_states`.
        let queued = client.get(&format!("{path}/queue?{options}")).await.json["messages"].to_string();
        responses.insert(format!("{path}/queue"), Ok(queued));
    }
    responses
}

/// The entries of all checkpoints, without and with the data of lazy ones. Cursors do not survive a restore.
async fn checkpoints(client: &Client) -> Responses {
    let mut responses = Responses::new();
    for (path, _) in conversations(client).await {
        for keys in [String::new(), Vec::from_iter((0..6).map(checkpoint_key)).join(",")] {
            let path = format!("{path}/checkpoints?keys={keys}");
            let entries = client.get_served(&path).await.expect(200).json["entries"].take();
            responses.extend((entries != json!([])).then(|| (path, Ok(entries.to_string()))));
        }
    }
    responses
}

/// Continues every conversation, and returns the requests for a model after each step. They depend on what no
/// read shows: the calls that wait for a result, the summaries that a rewind brings back, and earlier saves
/// of an id.
async fn continue_all(client: &Client) -> Responses {
    let mut requests = Responses::new();
    for (path, _) in conversations(client).await {
        let events = json!({"events": [call(0), result(0)]});
        let saved = json!({"id": "m1", "role": "user", "parts": [{"type": "text", "text": "save 1"}]});
        let again = json!({"event": saved, "format": "ai-sdk"});
        let rewind = json!({"to_seq": -6});
        let switch = json!({"to_seq": 2});
        for (step, body) in
            [("events", events), ("rewind", rewind), ("events?again", again), ("switch", switch)]
        {
            let write = format!("{path}/{step}");
            let window = format!("{path}/window?format=openai-chat");
            let status = client.post(&write, &body).await.status;
            let request = client.get(&window).await.json["request"].to_string();
            requests.insert(write, Ok(format!("{status} {request}")));
        }
    }
    requests
}
