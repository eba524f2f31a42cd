//! A committed entry that no replica can apply halts its group, and nothing else.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastpaca::conversation::ConversationId;
use fastpaca::journal::{FrameKind, Journal, NewFrame, Options, RealDisk, ScanFrom};
use fastpaca::shards::placement::group_of;
use reqwest::Method;
use serde_json::json;
use support::client::{Response, message};
use support::cluster::{Cluster, Shape};

use crate::ONE_AT_A_TIME;
use crate::disaster::{is_incomplete, succeeds};

/// The term, leader and index of an entry, as its frame has them after the version and the kind.
type LogId = [u8; 24];

/// Opens the journal of a stopped node. Also returns the last entry of a group.
fn open(data_dir: &Path, group: u16) -> (Journal, LogId) {
    let node_id = std::fs::read_to_string(data_dir.join("node-id")).unwrap();
    let options = Options::new(uuid::Uuid::parse_str(node_id.trim()).unwrap().as_u128());
    let disk = Arc::new(RealDisk::open(&data_dir.join("journal")).unwrap());
    let mut last = None;
    let opened = Journal::open(options, disk, ScanFrom::Beginning, &mut |frame| {
        if (frame.kind, frame.group) == (FrameKind::Entry, group) {
            last = frame.payload[2..26].try_into().ok();
        }
        Ok(())
    });
    (opened.unwrap().0, last.unwrap())
}

/// Appends a command that does not decode to all logs of a group, as if its leader had just replicated it. No
/// request can do that. Returns false if the logs do not end alike.
async fn append_undecodable(cluster: &Cluster, group: u16) -> bool {
    let journals: Vec<_> = cluster.members.iter().map(|member| open(member.node.data_dir(), group)).collect();
    let last = journals[0].1;
    if journals.iter().any(|(_, own)| *own != last) {
        return false;
    }
    let (leader, index) = last.split_at(16);
    let next = (u64::from_le_bytes(index.try_into().unwrap()) + 1).to_le_bytes();
    let entry = NewFrame { kind: FrameKind::Entry, group, payload: &[&[1, 1], leader, &next, &[0xFF; 9]] };
    for (journal, _) in journals {
        journal.append(&[entry], None).await.unwrap();
        journal.shutdown();
    }
    true
}

async fn only_its_group_halts(size: usize) {
    let _alone = ONE_AT_A_TIME.lock().await;
    let Some(mut cluster) = Cluster::start(Shape::of(size)) else { return };
    let group = group_of(&ConversationId::parse("halted").unwrap());
    for id in ["halted", "served"] {
        cluster.client(0).create(id).await;
    }
    succeeds(&cluster, 0, &["backup", "nightly"]);
    loop {
        assert_eq!(cluster.compare_digests().await, [""; 0]);
        (0..size).for_each(|node| cluster.kill(node));
        let is_appended = append_undecodable(&cluster, group).await;
        cluster.start_all();
        cluster.wait_ready();
        if is_appended {
            break;
        }
    }

    // First the group halts while it runs, then during recovery.
    for is_restarted in [false, true] {
        if is_restarted {
            (0..size).for_each(|node| cluster.terminate(node));
            cluster.start_all();
            cluster.wait_ready();
        }
        let event = json!({"event": message("hello")});
        let names_group = |response: &Response| {
            let text = response.json["message"].as_str().unwrap_or_default();
            assert_eq!(response.status, 503, "{response:?}");
            response.error() == "unavailable" && text.contains(&format!("group {group} is halted"))
        };
        let mut halted = 0;
        for client in (0..size).map(|node| cluster.client(node)) {
            client.ask_until(Method::GET, "/v1/conversations/halted", None, names_group).await;
            client
                .ask_until(Method::POST, "/v1/conversations/halted/events", Some(&event), names_group)
                .await;
            let is_stored = |response: &Response| response.status == 201;
            client.ask_until(Method::POST, "/v1/conversations/served/events", Some(&event), is_stored).await;
            let health =
                client.ask_until(Method::GET, "/health/ready", None, |response| response.status == 200).await;
            if health.json["reason"] == format!("groups halted on this node: {group}") {
                halted += 1;
                while client.metric("fastpaca_groups_halted").await != 1.0 {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
        // The last replica may never learn that the entry is committed.
        assert!(halted * 2 > size, "{halted} replicas are halted");
    }
    the_other_groups_are_saved(&cluster, group).await;
}

async fn the_other_groups_are_saved(cluster: &Cluster, group: u16) {
    // The last replica may still serve what it has applied.
    let mut node = 0;
    while cluster.client(node).metric("fastpaca_groups_halted").await == 0.0 {
        node += 1;
    }
    let named = format!("left out group {group}: ");
    for (arguments, saved) in [
        (&["backup", "ordinary"][..], "ordinary: 1 conversations"),
        (&["backup", "verify", "ordinary"], "incomplete: 1 conversations"),
        (&["export", "--all"], r#"{"conversation":{"id":"served""#),
        (&["erasures", "--since", "2026-01-01"], r#"{"erasures":0,"missing":"#),
    ] {
        let began = Instant::now();
        let said = is_incomplete(cluster, node, arguments);
        assert!(said.contains(saved) && said.contains(&named) && said.contains("is halted"), "{said}");
        assert!(began.elapsed() < Duration::from_secs(25), "{arguments:?} waits for the halted group");
    }
    if cluster.members.len() == 1 {
        assert!(is_incomplete(cluster, node, &["backup", "--local", "rescue"]).contains(&named));
    }
    let said = succeeds(cluster, node, &["backup", "--local", "--fill-from", "nightly", "filled"]);
    assert!(said.contains("filled: 2 conversations"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undecodable_entry_halts_only_its_group_on_one_node() {
    only_its_group_halts(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undecodable_entry_halts_only_its_group_on_three_nodes() {
    only_its_group_halts(3).await;
}
