//! Erasing where several clusters share a database: restored ones, and unrelated ones.

use std::process::Output;

use reqwest::Method;
use serde_json::json;
use support::client::{Client, message};
use support::process::Process;
use support::{small_node, test_dir, until, word};
use tempfile::TempDir;

use crate::world::{World, archive_settings, fastpaca, lag, text};

/// Another single-node cluster that archives into the world's database.
struct Neighbour {
    process: Process,
    client: Client,
    _dir: TempDir,
}

impl Neighbour {
    fn start(world: &World) -> Neighbour {
        let dir = test_dir();
        let settings = archive_settings(&world.url).into_iter();
        let node = settings.fold(small_node(&dir), |node, (name, value)| node.with_env(name, value));
        let process = node.with_env("FASTPACA_ERASE_WITHIN_MS", "2000").start().unwrap();
        Neighbour { client: Client::of(&process), process, _dir: dir }
    }

    fn run(&self, world: &World, arguments: &[&str]) -> Output {
        fastpaca(&[arguments, &["--url", &self.process.url("")]].concat(), &world.url)
    }

    async fn caught_up(&self) {
        until("the archive catches up", async || lag(&self.client).await == 0).await;
    }

    async fn waits_for(&self, erasure: &str, cluster: &str) {
        let retire = format!("fastpaca archive retire {}", cluster.replace('-', ""));
        let names_it = |status: &serde_json::Value| status["waits_for"].to_string().contains(&retire);
        let status = self.client.ask_until(Method::GET, erasure, None, |status| names_it(&status.json)).await;
        assert!(status.json["done_at"].is_null());
    }

    async fn is_done(&self, erasure: &str) {
        self.client.ask_until(Method::GET, erasure, None, |status| status.json["done_at"].is_string()).await;
    }
}

/// Erases or redacts. Returns the path of the erasure.
pub(crate) async fn erase(client: &Client, what: &str) -> String {
    let erased = client.request(Method::DELETE, &format!("/v1/conversations/{what}"), None).await.unwrap();
    format!("/v1/erasures/{}", erased.expect(202).json["erasure"])
}

fn events_with(world: &World, word: &str) -> String {
    world.postgres.sql(&format!("SELECT count(*) FROM fastpaca.events WHERE body LIKE '%{word}%'"))
}

/// Creates a conversation with one message. Returns its text.
pub(crate) async fn chat(client: &Client, id: &str) -> String {
    let said = word();
    client.create(id).await;
    client.append(id, &said).await.expect(201);
    said
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_after_a_restore_waits_until_the_old_cluster_is_retired() {
    let Some(mut world) = World::start() else { return };
    let erased = chat(&world.client, "erased").await;
    let kept = chat(&world.client, "kept").await;
    world.archive_is_the_log().await;
    let old = world.cluster_id().await;
    world.process.kill();

    let new = Neighbour::start(&world);
    assert!(new.run(&world, &["restore", "--from-postgres"]).status.success());
    let erasure = erase(&new.client, "erased?erase=true").await;
    new.waits_for(&erasure, &old).await;
    assert_eq!(events_with(&world, &erased), "1");
    // The id is free meanwhile.
    chat(&new.client, "erased").await;
    new.caught_up().await;

    let own = new.client.get("/v1/cluster").await.expect(200).json["cluster_id"].as_str().unwrap().to_owned();
    let rejected = new.run(&world, &["archive", "retire", &own, "--force"]);
    assert!(text(&rejected.stderr).contains("id of the running cluster"), "{rejected:?}");
    let retired = new.run(&world, &["archive", "retire", &old]);
    assert!(text(&retired.stdout).starts_with("deleted 2 conversations"), "{retired:?}");
    new.is_done(&erasure).await;
    assert_eq!([&erased, &kept].map(|word| events_with(&world, word)), ["0", "1"]);
    assert!(new.run(&world, &["archive", "verify"]).status.success());
}

/// After the restore, the new cluster reaches the same versions with other contents.
#[tokio::test(flavor = "multi_thread")]
async fn retiring_deletes_no_lost_summary_or_queued_message() {
    let Some(mut world) = World::start() else { return };
    let queue = async |client: &Client, id: &str, text: &str| {
        client
            .put(&format!("/v1/conversations/{id}/replies/r1"), &json!({"format": "text"}))
            .await
            .expect(201);
        let queued = json!({"event": message(text), "if_replying": "queue"});
        client.post(&format!("/v1/conversations/{id}/events"), &queued).await.expect(202);
    };
    let go_on = async |client: &Client, text: &str| {
        queue(client, "queued", text).await;
        let summary = json!({"to_seq": 1, "replacement": [message(text)]});
        client.post("/v1/conversations/summarised/compact", &summary).await.expect(200);
    };
    for id in ["joined", "queued", "summarised"] {
        chat(&world.client, id).await;
    }
    queue(&world.client, "joined", "saved").await;
    let dir = test_dir();
    let backup = dir.path().join("backup").display().to_string();
    assert!(fastpaca(&["backup", &backup, "--url", &world.process.url("")], &world.url).status.success());
    go_on(&world.client, "lost").await;
    world.caught_up().await;
    let old = world.cluster_id().await;
    world.process.kill();

    let new = Neighbour::start(&world);
    assert!(new.run(&world, &["restore", "--from-backup", &backup]).status.success());
    go_on(&new.client, "next").await;
    new.client.append("joined", "after the queued one").await.expect(201);
    new.caught_up().await;
    let rejected = new.run(&world, &["archive", "retire", &old]);
    assert!(text(&rejected.stderr).ends_with(":\nqueued\nsummarised\n"), "{rejected:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_test_copy_deletes_nothing_of_the_live_cluster() {
    let Some(world) = World::start() else { return };
    for id in ["erased", "redacted", "kept"] {
        chat(&world.client, id).await;
    }
    let live = world.cluster_id().await;
    let dir = test_dir();
    let backup = dir.path().join("backup").display().to_string();
    assert!(fastpaca(&["backup", &backup, "--url", &world.process.url("")], &world.url).status.success());
    world.client.append("kept", "after the backup").await.expect(201);
    world.caught_up().await;
    let copy = Neighbour::start(&world);
    assert!(copy.run(&world, &["restore", "--from-backup", &backup]).status.success());
    copy.caught_up().await;

    for what in ["erased?erase=true", "redacted/events/1"] {
        let erasure = erase(&copy.client, what).await;
        copy.waits_for(&erasure, &live).await;
        let rejected = copy.run(&world, &["archive", "retire", &live]);
        assert!(text(&rejected.stderr).ends_with(":\nkept\n"), "{rejected:?}");
        world.archive_is_the_log().await;
        erase(&world.client, what).await;
        copy.is_done(&erasure).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_id_in_an_unrelated_cluster_holds_nothing_up() {
    let Some(world) = World::start() else { return };
    let theirs = chat(&world.client, "chat").await;
    world.caught_up().await;
    let other = Neighbour::start(&world);
    let ours = chat(&other.client, "chat").await;
    other.caught_up().await;
    other.is_done(&erase(&other.client, "chat?erase=true").await).await;
    assert_eq!([&ours, &theirs].map(|word| events_with(&world, word)), ["0", "1"]);
}
