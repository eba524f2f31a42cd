//! Segments are reclaimed under load while the server is killed at exact points, and while the power fails.
//! Afterwards everything that was acknowledged is there, with the index and without it. Also checks that the
//! disk space is really freed.

use crate::kill_points::was_killed;
use reqwest::Method;
use serde_json::json;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};
use support::client::Client;
use support::faults::{Injected, calls, can_change_boot, can_trace, under_new_boot};
use support::ledger::Ledger;
use support::process::{Node, Process, START_MAX};
use support::recording::{Recording, Unsynced, strace_to};
use support::{create_conversations, cycles, small_node, test_dir, until};
use tempfile::TempDir;
use tokio::task::JoinHandle;

const CONVERSATIONS: usize = 8;
/// Fewest bytes that are reclaimed in a run that no fault ends earlier.
const RECLAIMED_MIN: f64 = 3.0 * 1_048_576.0;
const RECLAIMS_MAX: Duration = Duration::from_secs(300);

/// A server that looks for segments to reclaim all the time.
fn reclaiming_node(dir: &TempDir) -> Node {
    small_node(dir).with_env("FASTPACA_RECLAIM_INTERVAL_MS", "100")
}

/// Replaces the metadata of a conversation again and again with 40 KB, until the server ends.
fn churn(client: &Client) -> JoinHandle<()> {
    let client = client.clone();
    tokio::spawn(async move {
        client.create("churned").await;
        for number in 0u64.. {
            let patch = json!({"number": number, "filling": "x".repeat(40_000)});
            let response =
                client.request(Method::PATCH, "/v1/conversations/churned/metadata", Some(&patch)).await;
            if !response.is_ok_and(|response| response.status == 200) {
                return;
            }
        }
    })
}

async fn reclaimed(client: &Client) -> f64 {
    client.metric("fastpaca_reclaimed_bytes_total").await
}

/// Waits until this many bytes were reclaimed, or the server has ended.
async fn reclaims(client: &Client, process: &mut Process, bytes: f64) {
    let deadline = tokio::time::Instant::now() + RECLAIMS_MAX;
    while process.is_running() && reclaimed(client).await < bytes {
        let late = tokio::time::Instant::now() > deadline;
        assert!(!late, "nothing is reclaimed; the log ends:\n{}", process.log_end());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The number of segments, and the number of the oldest one.
fn segments(node: &Node) -> (usize, u32) {
    let names = fs::read_dir(node.data_dir().join("journal")).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let numbers: Vec<u32> =
        names.filter_map(|name| Some(name.strip_suffix(".segment")?.parse().unwrap())).collect();
    (numbers.len(), numbers.into_iter().min().unwrap())
}

fn lose_index(data_dir: &Path) {
    fs::remove_dir_all(data_dir.join("index")).unwrap();
}

/// Nothing is appended or erased by then, and all of the data is live.
#[tokio::test(flavor = "multi_thread")]
async fn conversations_are_sealed_once_they_are_idle() {
    let dir = test_dir();
    let node = reclaiming_node(&dir).with_env("FASTPACA_SEAL_AFTER_MS", "3000");
    let mut process = node.start().unwrap();
    let client = Client::of(&process);
    let conversations = create_conversations(&client, "idle", CONVERSATIONS).await;
    for (number, id) in conversations.iter().cycle().take(100).enumerate() {
        client.append(id, &format!("Hello {number}. ").repeat(5_000)).await.expect(201);
    }
    let before = client.everything(&conversations[0]).await;
    reclaims(&client, &mut process, RECLAIMED_MIN).await;
    // The first pass may run while only some of the conversations are idle.
    until("2 MB are sealed", async || client.metric("fastpaca_sealed_message_bytes_total").await > 2e6).await;
    assert!((1.0..1e5).contains(&client.metric("fastpaca_sealed_disk_bytes").await));
    process.kill();

    lose_index(node.data_dir());
    assert_eq!(Client::of(&node.start().unwrap()).everything(&conversations[0]).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_space_is_freed_and_nothing_is_lost() {
    let dir = test_dir();
    let node = small_node(&dir).with_env("FASTPACA_RECLAIM_DEAD_PERCENT", "100");
    let ledger = Ledger::default();
    let mut process = node.start().unwrap();
    let client = Client::of(&process);
    let conversations = create_conversations(&client, "kept", CONVERSATIONS).await;
    let writers = ledger.write(&client, &conversations, 2);
    let churning = churn(&client);
    until("there are segments to reclaim", async || segments(&node).0 >= 8).await;
    writers.stop().await;
    churning.abort();
    assert_eq!(reclaimed(&client).await, 0.0, "it is turned off");
    process.stop();

    let (before, oldest_before) = segments(&node);
    let mut process = reclaiming_node(&dir).start().unwrap();
    let client = Client::of(&process);
    // Reclaiming only runs after appends.
    client.create("another").await;
    reclaims(&client, &mut process, RECLAIMED_MIN).await;
    let everything = everything(&client, &conversations).await;
    let (after, oldest_after) = segments(&node);
    // Reclaiming writes to the journal itself, which may begin a new segment.
    assert!(oldest_after >= oldest_before + 3, "from {oldest_before} to {oldest_after}");
    assert!(after < before, "{after} segments after {before}");
    assert!(client.metric("fastpaca_journal_live_bytes").await > 0.0);
    process.kill();

    for lost in [false, true] {
        if lost {
            lose_index(node.data_dir());
        }
        let mut process = reclaiming_node(&dir).start().unwrap();
        let client = Client::of(&process);
        assert_eq!(client.metric("fastpaca_index_rebuilds_total").await > 0.0, lost);
        assert_eq!(self::everything(&client, &conversations).await, everything);
        ledger.check_logs(&client).await;
        ledger.check_keys_as_of(&client, 3, SystemTime::now()).await;
        process.kill();
    }
}

async fn everything(client: &Client, conversations: &[String]) -> Vec<serde_json::Value> {
    let mut everything = vec![client.everything("churned").await];
    for id in conversations {
        everything.push(client.everything(id).await);
    }
    everything
}

/// Maximum number of kills on one data directory. The more it holds, the later a server reclaims, and the
/// more is appended until then.
const KILLS_MAX: usize = 6;

/// Kills the server at these points of these calls, while segments are reclaimed.
async fn killed_at(calls: &str, points: &[u64]) {
    if !can_trace() {
        return;
    }
    let all: Vec<u64> = points.iter().copied().cycle().take(cycles(points.len() as u64) as usize).collect();
    for points in all.chunks(KILLS_MAX) {
        killed_once_at_each(calls, points).await;
    }
}

async fn killed_once_at_each(calls: &str, points: &[u64]) {
    let dir = test_dir();
    let node = reclaiming_node(&dir);
    let ledger = Ledger::default();
    let conversations =
        create_conversations(&Client::of(&node.start().unwrap()), "point", CONVERSATIONS).await;
    let mut kills = 0;
    for (run, point) in points.iter().enumerate() {
        let mut process = node.start().unwrap();
        let client = Client::of(&process);
        let writers = ledger.write(&client, &conversations, 2);
        let churning = churn(&client);
        reclaims(&client, &mut process, 1.0).await;
        let injected = Injected::into(&process, calls, &format!("signal=SIGKILL:when={point}"));
        let ended = tokio::time::timeout(RECLAIMS_MAX, async {
            while !writers.all_ended() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        let ended = ended.await.is_ok();
        drop(injected);
        let status = process.kill();
        assert!(
            !ended || was_killed(status),
            "it ended without being killed; its log ends:\n{}",
            process.log_end()
        );
        kills += usize::from(ended);
        writers.ended().await;
        churning.await.unwrap();
        if run % 2 == 1 {
            lose_index(node.data_dir());
        }
        let process = node.start().unwrap();
        ledger.check_logs(&Client::of(&process)).await;
    }
    let process = node.start().unwrap();
    ledger.replay_keys(&Client::of(&process), 3).await;
    eprintln!("{calls}: {kills} kills, {:?}, {:?}", ledger.counts(), segments(&node));
    assert_eq!(kills, points.len(), "a kill did not come");
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_at_a_write_while_reclaiming() {
    killed_at(calls::WRITE, &[3, 40]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_at_a_sync_while_reclaiming() {
    killed_at(calls::SYNC, &[2, 25]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_at_the_removal_of_a_segment() {
    killed_at(calls::UNLINK, &[1, 2]).await;
}

/// Number of power cuts in CI.
const CUTS_IN_CI: u64 = 6;

#[tokio::test(flavor = "multi_thread")]
async fn a_power_cut_while_reclaiming() {
    if !can_trace() || !can_change_boot() {
        return;
    }
    let dir = test_dir();
    let node = reclaiming_node(&dir);
    let ledger = Ledger::default();
    let mut recording = Recording::of(node.data_dir());
    let log = dir.path().join("recorded");
    let mut process = node.spawn_under(&strace_to(&log)).unwrap();
    process.wait_ready(START_MAX).unwrap();
    let client = Client::of(&process);
    let conversations = create_conversations(&client, "power", CONVERSATIONS).await;
    let created = SystemTime::now();
    let writers = ledger.write(&client, &conversations, 2);
    let churning = churn(&client);
    reclaims(&client, &mut process, RECLAIMED_MIN).await;
    process.kill();
    writers.ended().await;
    churning.await.unwrap();
    recording.add(&log);

    let cuts = cycles(CUTS_IN_CI) as usize;
    for cut in 0..cuts {
        // Segments are reclaimed in the second half of the record.
        let half = recording.moments() / 2;
        let moment = half + (half - 1) * (2 * cut + 1) / (2 * cuts);
        let unsynced = if cut % 2 == 0 { Unsynced::Lost } else { Unsynced::Torn { seed: cut as u64 } };
        let dir = test_dir();
        let node = reclaiming_node(&dir);
        recording.restore(moment, unsynced, node.data_dir());
        if cut % 3 == 0 {
            lose_index(node.data_dir());
        }
        eprintln!(
            "cut {cut} of {cuts}, before operation {moment}, unsynced {unsynced:?}, {:?}",
            segments(&node)
        );
        let mut process = node.spawn_under(&under_new_boot(dir.path())).unwrap();
        process.wait_ready(START_MAX).unwrap();
        let lost_from = recording.time_of(moment);
        if lost_from > created {
            ledger.check_logs_as_of(&Client::of(&process), lost_from).await;
            ledger.check_keys_as_of(&Client::of(&process), 5, lost_from).await;
        }
    }
}
