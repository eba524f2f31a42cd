//! A full disk: appends are rejected and not applied, and reads continue. The node says so, and is ready all
//! the same, since no other could take the appends. When there is space again, everything recovers. The node
//! itself makes some, as long as the journal holds anything that is no longer needed.

use reqwest::Method;
use serde_json::json;
use std::fs;
use std::time::{Duration, Instant};
use support::client::{Client, text_of};
use support::faults::SmallDisk;
use support::process::START_MAX;
use support::{small_node, test_dir};

const DISK_BYTES: u64 = 96 << 20;
const RESERVE_BYTES: u64 = 8 << 20;

/// Longest time without room for changes.
const NOTICE_MAX: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn rejects_appends_reads_on_and_recovers() {
    let dir = test_dir();
    let Some(disk) = SmallDisk::mount(&dir.path().join("disk"), DISK_BYTES) else { return };
    let data_dir = disk.path().join("data");
    let reserve = RESERVE_BYTES.to_string();
    let node = small_node(&dir).with_data_dir(&data_dir).with_env("FASTPACA_DISK_RESERVE_BYTES", reserve);
    let process = node.start().unwrap();
    let client = Client::of(&process);
    client.create("full").await;
    let mut texts = Vec::new();
    for number in 0..20 {
        texts.push(format!("before {number}"));
        client.append("full", texts.last().unwrap()).await.expect(201);
    }

    let filler = disk.path().join("filler");
    fs::write(&filler, vec![0; (disk.free_bytes() - RESERVE_BYTES / 2) as usize]).unwrap();
    client.readiness_becomes(200, "degraded").await;
    assert_eq!(client.get("/health/live").await.status, 200);
    let rejected = client.append("full", "while full").await;
    assert_eq!((rejected.status, rejected.error()), (503, "unavailable"));
    let log = client.log("full").await;
    assert_eq!(log.iter().map(text_of).collect::<Vec<_>>(), texts);
    client.get("/v1/conversations/full/window").await.expect(200);

    fs::remove_file(&filler).unwrap();
    client.readiness_becomes(200, "ok").await;
    texts.push("after".into());
    client.append("full", "after").await.expect(201);

    drop(process);
    let process = node.start().unwrap();
    let log = Client::of(&process).log("full").await;
    assert_eq!(log.iter().map(text_of).collect::<Vec<_>>(), texts);
}

/// Erasure and expiry are what frees space, so they use the reserve, but never all of it.
#[tokio::test(flavor = "multi_thread")]
async fn erasure_and_expiry_use_half_of_the_reserve() {
    let dir = test_dir();
    let Some(disk) = SmallDisk::mount(&dir.path().join("disk"), DISK_BYTES) else { return };
    let node = small_node(&dir)
        .with_data_dir(&disk.path().join("data"))
        .with_env("FASTPACA_DISK_RESERVE_BYTES", (DISK_BYTES / 2).to_string());
    let process = node.start().unwrap();
    let client = Client::of(&process);
    for id in ["erased", "redacted", "kept"] {
        client.create(id).await;
        client.append(id, "hello").await.expect(201);
    }
    let leave_free = |name: &str, bytes: u64| {
        fs::write(disk.path().join(name), vec![0; (disk.free_bytes() - bytes) as usize]).unwrap();
    };
    let delete = async |path: &str| {
        client.request(Method::DELETE, &format!("/v1/conversations/{path}"), None).await.unwrap()
    };

    // No earlier request has made the cluster require the protocol that erasing needs.
    leave_free("filler", DISK_BYTES * 3 / 8);
    client.readiness_becomes(200, "degraded").await;
    assert_eq!(client.append("kept", "while full").await.status, 503);
    delete("erased?erase=true").await.expect(202);
    delete("redacted/events/1").await.expect(202);

    fs::remove_file(disk.path().join("filler")).unwrap();
    client.readiness_becomes(200, "ok").await;
    client.put("/v1/conversations/brief", &json!({"expires_in_seconds": 3})).await.expect(201);
    leave_free("filler", DISK_BYTES * 3 / 8);
    client.ask_until(Method::GET, "/v1/conversations/brief", None, |response| response.status == 404).await;

    leave_free("more", DISK_BYTES / 8);
    let again = "/v1/conversations/redacted/events/1";
    client.ask_until(Method::DELETE, again, None, |response| response.status == 503).await;
    assert_eq!(client.log("kept").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_reply_prevents_neither_expiry_nor_erasure() {
    let dir = test_dir();
    let Some(disk) = SmallDisk::mount(&dir.path().join("disk"), DISK_BYTES) else { return };
    let node = small_node(&dir)
        .with_data_dir(&disk.path().join("data"))
        .with_env("FASTPACA_DISK_RESERVE_BYTES", (DISK_BYTES / 2).to_string());
    let process = node.start().unwrap();
    let client = Client::of(&process);
    for (id, seconds) in [("kept", 3_600), ("erased", 3_600), ("brief", 4)] {
        let path = format!("/v1/conversations/{id}");
        client.put(&path, &json!({"expires_in_seconds": seconds})).await.expect(201);
        let begun =
            client.put(&format!("{path}/replies/r"), &json!({"format": "text", "idle_seconds": 5})).await;
        let chunks = format!(
            "{path}/replies/r/chunks?from=0&writer={}",
            begun.expect(201).json["writer"].as_str().unwrap()
        );
        client.post(&chunks, &json!({"chunks": ["half an answer"]})).await.expect(200);
    }
    let filler = disk.path().join("filler");
    fs::write(&filler, vec![0; (disk.free_bytes() - DISK_BYTES * 3 / 8) as usize]).unwrap();
    client.readiness_becomes(200, "degraded").await;
    client.request(Method::DELETE, "/v1/conversations/erased?erase=true", None).await.unwrap().expect(202);
    client.ask_until(Method::GET, "/v1/conversations/brief", None, |response| response.status == 404).await;
    // An expiry can be brought forward, but not renewed, and it creates no conversation.
    for (id, seconds, status) in [("kept", 1_800, 200), ("kept", 1_800, 503), ("new", 1, 503)] {
        client
            .put(&format!("/v1/conversations/{id}"), &json!({"expires_in_seconds": seconds}))
            .await
            .expect(status);
    }

    // A conversation that has time left keeps the text of its reply.
    fs::remove_file(&filler).unwrap();
    let stop = "/v1/conversations/kept/replies/r/stop";
    client.ask_until(Method::POST, stop, Some(&json!({})), |response| response.status == 200).await;
    assert_eq!(text_of(&client.log("kept").await[0]), "half an answer");
}

/// Appends fill the disk themselves. The rejection names the reason, and no acknowledged event is lost.
#[tokio::test(flavor = "multi_thread")]
async fn filled_by_its_own_appends() {
    let dir = test_dir();
    let Some(disk) = SmallDisk::mount(&dir.path().join("disk"), DISK_BYTES) else { return };
    let data_dir = disk.path().join("data");
    let reserve = RESERVE_BYTES.to_string();
    let node = small_node(&dir).with_data_dir(&data_dir).with_env("FASTPACA_DISK_RESERVE_BYTES", reserve);
    let mut process = node.start().unwrap();
    let client = Client::of(&process);
    client.create("full").await;
    let text = "x".repeat(100 << 10);
    let mut acknowledged = 0;
    let rejected = loop {
        let response = client.append("full", &format!("{acknowledged} {text}")).await;
        if response.status != 201 {
            break response;
        }
        acknowledged += 1;
        assert!(acknowledged < DISK_BYTES / text.len() as u64, "the disk holds more than it can");
    };
    assert_eq!((rejected.status, rejected.error()), (503, "unavailable"));
    assert!(process.is_running());
    let log = client.log("full").await;
    assert_eq!(log.len() as u64, acknowledged);

    // A node starts even if its disk is full.
    process.kill();
    let mut process = node.spawn().unwrap();
    process.wait_listening(START_MAX).unwrap();
    let client = Client::of(&process);
    client.readiness_becomes(200, "degraded").await;
    client.ask_until(Method::GET, "/v1/conversations/full", None, |response| response.status == 200).await;
    assert_eq!(client.log("full").await.len() as u64, acknowledged);
}

/// Messages that stay, about half of the disk. They come first, so that everything in the oldest segments is
/// still needed.
const KEPT: usize = 450;
/// Replacements of metadata, with 40 KB each: more than the rest of the disk holds.
const REPLACEMENTS: usize = 1_600;

/// There is never room to write everything again that is needed, so the journal can only shrink in turns.
#[tokio::test(flavor = "multi_thread")]
async fn half_full_with_messages_it_takes_changes_for_ever() {
    let dir = test_dir();
    let Some(disk) = SmallDisk::mount(&dir.path().join("disk"), DISK_BYTES) else { return };
    let node = small_node(&dir)
        .with_data_dir(&disk.path().join("data"))
        .with_env("FASTPACA_DISK_RESERVE_BYTES", RESERVE_BYTES.to_string())
        .with_env("FASTPACA_RECLAIM_INTERVAL_MS", "100");
    let process = node.start().unwrap();
    let client = Client::of(&process);
    client.create("kept").await;
    client.create("changed").await;
    let text = "x".repeat(100 << 10);
    for number in 0..KEPT {
        client.append("kept", &format!("{number} {text}")).await.expect(201);
    }
    let mut rejected_since = None;
    let mut replaced = 0;
    while replaced < REPLACEMENTS {
        let patch = json!({"number": replaced, "filling": "x".repeat(40_000)});
        let path = "/v1/conversations/changed/metadata";
        let response = client.request(Method::PATCH, path, Some(&patch)).await.unwrap();
        if response.status == 200 {
            replaced += 1;
            rejected_since = None;
            continue;
        }
        assert_eq!((response.status, response.error()), (503, "unavailable"));
        let since = *rejected_since.get_or_insert_with(Instant::now);
        assert!(since.elapsed() < NOTICE_MAX, "{replaced} changes, then none:\n{}", process.log_end());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(client.log("kept").await.len(), KEPT);
}
