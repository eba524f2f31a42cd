//! What operators do about disks: lost messages on a single node, and a new node without room.

use std::fs;
use std::path::{Path, PathBuf};

use reqwest::Method;
use serde_json::json;
use support::client::{Client, text_of};
use support::files::{files, is_in_a_file};
use support::process::START_MAX;
use support::{sealing, small_node, test_dir, until, word};

use crate::run::{asking, fails, succeeds, text};

fn sealed_files(data_dir: &Path) -> Vec<PathBuf> {
    let mut sealed = files(data_dir);
    sealed.retain(|file| file.extension().is_some_and(|extension| extension == "sealed"));
    sealed
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_messages_come_from_a_backup_or_are_given_up() {
    let dir = test_dir();
    let node = sealing(small_node(&dir));
    let mut server = node.start().unwrap();
    let client = Client::of(&server);
    let [saved, redacted, redacted_while_lost, unsaved] = [(); 4].map(|()| word());
    client.create("old").await;
    client.append("old", &saved).await.expect(201);
    client.append("old", &redacted).await.expect(201);
    client.append("old", &redacted_while_lost).await.expect(201);
    let backup = dir.path().join("backup");
    succeeds(asking(&server, &["backup"]).arg(&backup));
    client.request(Method::DELETE, "/v1/conversations/old/events/2", None).await.unwrap().expect(202);
    client.create("new").await;
    client.append("new", &unsaved).await.expect(201);
    client.append("new", "Also unsaved.").await.expect(201);
    client.wipe_until_sealed().await;
    assert!(succeeds(&mut asking(&server, &["scrub"])).ends_with(": no damage\n"));

    server.stop();
    let sealed = sealed_files(node.data_dir());
    let [flipped, missing] = &sealed[..] else { panic!("each conversation takes one file: {sealed:?}") };
    let mut bytes = fs::read(flipped).unwrap();
    bytes[50] ^= 1;
    fs::write(flipped, bytes).unwrap();
    fs::remove_file(missing).unwrap();
    let server = node.start().unwrap();
    let client = Client::of(&server);
    until("the missing file is noticed", async || client.metric("fastpaca_lost_conversations").await == 1.0)
        .await;
    for id in ["old", "new"] {
        client.append(id, "Later.").await.expect(201);
    }
    let scrubbed = asking(&server, &["scrub"]).output().unwrap();
    let listed = text(&scrubbed.stdout);
    assert_eq!(scrubbed.status.code(), Some(3));
    assert!(listed.contains("lost\tnew\t") && listed.contains("lost\told\t"), "{listed}");
    assert!(client.get("/health/ready").await.expect(200).text.contains("damaged"));
    let found = client.get("/v1/conversations?q=later").await.expect(200).json;
    assert_eq!(found["conversations"].as_array().unwrap().len(), 2);
    assert_eq!(client.get("/v1/conversations/new/events?q=absent").await.expect(200).json["damaged"], true);
    for search in [&["list", "--search", "absent"][..], &["events", "new", "--search", "absent"]] {
        let warned = text(&asking(&server, search).output().unwrap().stderr);
        assert!(warned.contains("not searched, because they are damaged"), "{search:?}: {warned}");
    }
    let failed = client.get("/v1/conversations/old/events/1").await.expect(500);
    assert!(failed.json["error"] == "internal" && failed.text.contains("fastpaca scrub"), "{}", failed.text);
    client.wipe().await;
    let redaction = client.request(Method::DELETE, "/v1/conversations/old/events/3", None).await.unwrap();
    let erasure = format!("/v1/erasures/{}", redaction.expect(202).json["erasure"]);
    until("the erasure says why it waits", async || client.get(&erasure).await.text.contains("damaged"))
        .await;

    // The later backup lacks both conversations. The first one has the text of both redacted messages.
    let later = dir.path().join("later");
    let left_out = asking(&server, &["backup", "--since"]).args([&backup, &later]).output().unwrap();
    assert!(text(&left_out.stderr).contains("left out old: A message is damaged"), "{left_out:?}");
    let repaired = asking(&server, &["repair", "--from-backup"]).args([&backup, &later]).output().unwrap();
    assert!(text(&repaired.stdout).starts_with("messages taken from the backup: 2\n"), "{repaired:?}");
    let given_up = asking(&server, &["repair", "--give-up", "old", "new"]).output().unwrap();
    assert_eq!(given_up.status.code(), Some(1), "the first has nothing to give up");
    assert_eq!(text(&given_up.stdout), "new: redacted event 1\nnew: redacted event 2\n");
    let old = client.log("old").await;
    let new = client.log("new").await;
    assert_eq!([text_of(&old[0]), text_of(&old[3]), text_of(&new[2])], [&saved, "Later.", "Later."]);
    assert!([&old[1], &old[2], &new[0]].iter().all(|it| it["erased"] == true && it["role"] == "user"));
    assert!(fails(&mut asking(&server, &["repair", "--give-up", "old"]), 1).contains("no message is known"));

    until("the files are gone", async || client.metric("fastpaca_damaged_files").await == 0.0).await;
    client.wipe().await;
    assert!(![redacted, redacted_while_lost, unsaved].iter().any(|word| is_in_a_file(node.data_dir(), word)));
    succeeds(&mut asking(&server, &["scrub"]));
    succeeds(asking(&server, &["backup"]).arg(dir.path().join("whole")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_summary_is_given_up_and_a_lost_checkpoint_is_not() {
    let dirs = [test_dir(), test_dir()];
    let node = sealing(small_node(&dirs[0]));
    let mut server = node.start().unwrap();
    let client = Client::of(&server);
    for id in ["chat", "graph"] {
        client.create(id).await;
        client.append(id, "Hello.").await.expect(201);
    }
    let summary = json!({"from_seq": 1, "to_seq": 1, "summary": "A greeting."});
    client.post("/v1/conversations/chat/compact", &summary).await.expect(200);
    let checkpoints = "/v1/conversations/graph/checkpoints";
    let cursor = client.get(checkpoints).await.expect(200).json["cursor"].clone();
    let entry = json!({"key": "0000000000000001", "data": "c3RhdGU="});
    assert!(client.post(checkpoints, &json!({"cursor": cursor, "add": [entry]})).await.is_success());
    client.wipe_until_sealed().await;
    server.stop();
    sealed_files(node.data_dir()).iter().for_each(|file| fs::remove_file(file).unwrap());

    let mut server = node.start().unwrap();
    let client = Client::of(&server);
    client.get("/v1/conversations/graph/events").await.expect(500);
    assert!(fails(&mut asking(&server, &["repair", "--give-up", "graph"]), 3).contains("a graph checkpoint"));
    assert_eq!(client.get("/v1/conversations/graph").await.expect(200).json["version"], 1);
    client.request(Method::DELETE, "/v1/conversations/graph?erase=true", None).await.unwrap().expect(202);
    client.get("/v1/conversations/chat/window").await.expect(500);
    let given_up = succeeds(&mut asking(&server, &["repair", "--give-up", "chat"]));
    assert_eq!(given_up, "chat: redacted event 1\nchat: messages of summaries replaced: 1\n");
    let expected = client.everything("chat").await;
    until("the files are gone", async || client.metric("fastpaca_damaged_files").await == 0.0).await;
    client.wipe().await;

    let backup = dirs[1].path().join("backup");
    succeeds(asking(&server, &["backup"]).arg(&backup));
    let restored = small_node(&dirs[1]).start().unwrap();
    succeeds(asking(&restored, &["restore", "--from-backup"]).arg(&backup));
    server.stop();
    fs::write(node.data_dir().join("index.rebuild"), "a test").unwrap();
    for server in [restored, node.start().unwrap()] {
        assert_eq!(Client::of(&server).everything("chat").await, expected);
    }
}

/// A slow pace stands for a large index, which the node reads after its start to learn what is lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_repair_right_after_a_start_finds_the_lost_messages() {
    let dir = test_dir();
    let node = sealing(small_node(&dir));
    let mut server = node.start().unwrap();
    let client = Client::of(&server);
    client.create("chat").await;
    for _ in 0..4 {
        client.append("chat", &"word ".repeat(30_000)).await.expect(201);
    }
    let backup = dir.path().join("backup");
    succeeds(asking(&server, &["backup"]).arg(&backup));
    client.wipe_until_sealed().await;
    sealed_files(node.data_dir()).iter().for_each(|file| fs::remove_file(file).unwrap());
    server.stop();
    let mut server = node.start().unwrap();
    assert_eq!(asking(&server, &["scrub"]).output().unwrap().status.code(), Some(3));
    server.stop();

    let server = node.with_env("FASTPACA_RECLAIM_BYTES_PER_SECOND", "256KiB").start().unwrap();
    let said = succeeds(asking(&server, &["repair", "--from-backup"]).arg(&backup));
    assert!(said.starts_with("messages taken from the backup: 4\n"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_without_room_waits_and_says_so() {
    let dirs = [test_dir(), test_dir()];
    let old = sealing(small_node(&dirs[0])).start().unwrap();
    let client = Client::of(&old);
    client.create("chat").await;
    client.append("chat", "Hello.").await.expect(201);
    client.wipe_until_sealed().await;

    let node = small_node(&dirs[1])
        .with_env("FASTPACA_NODE_NAME", "new")
        .with_env("FASTPACA_CLUSTER_SEED", old.address().to_string());
    let mut new = node.clone().with_env("FASTPACA_DISK_RESERVE_BYTES", "1000GiB").spawn().unwrap();
    new.wait_listening(START_MAX).unwrap();
    until("it has rejected a snapshot", async || new.log().contains("snapshot_lacks_room")).await;
    assert!(Client::of(&new).get("/health/ready").await.expect(503).text.contains("no disk space"));
    client.append("chat", "Meanwhile.").await.expect(201);

    new.kill();
    let new = node.start().unwrap();
    assert_eq!(Client::of(&new).log("chat").await.len(), 2);
    assert!(Client::of(&new).metric("fastpaca_sealed_disk_bytes").await > 0.0, "it was sealed on arrival");
}
