//! What operators do about disks: lost messages on a single node, and a new node without room.

use std::fs;

use reqwest::Method;
use support::client::{Client, text_of};
use support::files::{files, is_in_a_file};
use support::process::START_MAX;
use support::{sealing, small_node, test_dir, until, word};

use crate::run::{asking, fails, succeeds, text};

#[tokio::test(flavor = "multi_thread")]
async fn lost_messages_come_from_a_backup_or_are_given_up() {
    let dir = test_dir();
    let node = sealing(small_node(&dir));
    let mut server = node.start().unwrap();
    let client = Client::of(&server);
    let [saved, redacted, unsaved] = [(); 3].map(|()| word());
    client.create("old").await;
    client.append("old", &saved).await.expect(201);
    client.append("old", &redacted).await.expect(201);
    let backup = dir.path().join("backup");
    succeeds(asking(&server, &["backup"]).arg(&backup));
    client.request(Method::DELETE, "/v1/conversations/old/events/2", None).await.unwrap().expect(202);
    client.create("new").await;
    client.append("new", &unsaved).await.expect(201);
    client.wipe_until_sealed().await;
    assert!(succeeds(&mut asking(&server, &["scrub"])).ends_with(": no damage\n"));

    server.stop();
    let mut sealed = files(node.data_dir());
    sealed.retain(|file| file.extension().is_some_and(|extension| extension == "sealed"));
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
    client.wipe().await;

    // The backup has no placeholder for the redacted message, and its text must not return.
    let repaired = asking(&server, &["repair", "--from-backup"]).arg(&backup).output().unwrap();
    assert!(text(&repaired.stdout).starts_with("messages taken from the backup: 1\n"), "{repaired:?}");
    let said = succeeds(&mut asking(&server, &["repair", "--give-up", "old", "new"]));
    assert_eq!(said, "old: redacted event 2\nnew: redacted event 1\n");
    let old = client.log("old").await;
    let new = client.log("new").await;
    assert_eq!([text_of(&old[0]), text_of(&old[2]), text_of(&new[1])], [&saved, "Later.", "Later."]);
    assert!(old[1]["erased"] == true && new[0]["erased"] == true && new[0]["role"] == "user");
    assert!(fails(&mut asking(&server, &["repair", "--give-up", "old"]), 1).contains("no message is known"));

    until("the files are gone", async || client.metric("fastpaca_damaged_files").await == 0.0).await;
    client.wipe().await;
    assert!(!is_in_a_file(node.data_dir(), &redacted) && !is_in_a_file(node.data_dir(), &unsaved));
    succeeds(&mut asking(&server, &["scrub"]));
    succeeds(asking(&server, &["backup"]).arg(dir.path().join("whole")));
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
