//! Wipes: what was replaced before is in no file of the server afterwards, whatever happens on the way. A
//! wipe is due because the server is told that it once had a replica which moved away.

use reqwest::Method;
use serde_json::json;
use std::fs;
use std::time::{Duration, SystemTime};
use support::client::Client;
use support::faults::{can_change_boot, can_trace, under_new_boot};
use support::files::words_in;
use support::ledger::Ledger;
use support::process::{Node, Process, START_MAX};
use support::recording::{Recording, Unsynced, strace_to};
use support::{create_conversations, cycles, sealing, small_node, test_dir};
use tempfile::TempDir;

const WORDS: [&str; 2] = ["quince", "medlar"];
/// Said in a conversation that is erased.
const ERASED: [&str; 1] = ["loquat"];
const CONVERSATIONS: usize = 8;
const APPENDS: usize = 60;
const WIPES_MAX: Duration = Duration::from_secs(300);
/// Number of interruptions in CI.
const CUTS_IN_CI: u64 = 9;

fn wiping_node(dir: &TempDir) -> Node {
    sealing(small_node(dir))
}

/// Leaves a wipe pending for the next start.
fn schedule_wipe(node: &Node) {
    fs::write(node.data_dir().join("wiped.json"), r#"{"removed":{"0":1}}"#).unwrap();
}

async fn wiped(client: &Client, process: &mut Process) {
    let deadline = tokio::time::Instant::now() + WIPES_MAX;
    while client.metric("fastpaca_wipes_total").await < 1.0 {
        let late = tokio::time::Instant::now() > deadline;
        assert!(process.is_running() && !late, "nothing is wiped; the log ends:\n{}", process.log_end());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Fills conversations, and replaces the first of the words in their metadata by the second.
async fn fill(client: &Client, ledger: &Ledger) -> Vec<String> {
    let conversations = create_conversations(client, "wiped", CONVERSATIONS).await;
    for fruit in WORDS {
        for id in &conversations {
            let path = format!("/v1/conversations/{id}/metadata");
            client.request(Method::PATCH, &path, Some(&json!({"fruit": fruit}))).await.unwrap().expect(200);
        }
        let writers = ledger.write(client, &conversations, 2);
        ledger.acknowledged_more(&writers, APPENDS).await;
        writers.stop().await;
    }
    conversations
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_replaced_leaves_the_disk_under_load() {
    let dir = test_dir();
    let node = wiping_node(&dir);
    let ledger = Ledger::default();
    let mut process = node.start().unwrap();
    let conversations = fill(&Client::of(&process), &ledger).await;
    process.kill();
    assert_eq!(words_in(node.data_dir(), &WORDS), WORDS);

    schedule_wipe(&node);
    let mut process = node.start().unwrap();
    let client = Client::of(&process);
    let writers = ledger.write(&client, &conversations, 2);
    wiped(&client, &mut process).await;
    writers.stop().await;
    ledger.check_logs(&client).await;
    process.kill();
    assert_eq!(words_in(node.data_dir(), &WORDS), WORDS[1..]);

    for lost in [false, true] {
        if lost {
            fs::remove_dir_all(node.data_dir().join("index.2")).unwrap();
        }
        let process = node.start().unwrap();
        let client = Client::of(&process);
        assert_eq!(client.metric("fastpaca_index_rebuilds_total").await > 0.0, lost);
        ledger.check_logs(&client).await;
        ledger.check_keys_as_of(&client, 3, SystemTime::now()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_messages_leave_the_disk_if_they_are_withdrawn_or_erased() {
    let dir = test_dir();
    let node = wiping_node(&dir);
    let process = node.start().unwrap();
    let client = Client::of(&process);
    for (id, texts) in [("kept", &WORDS[..]), ("erased", &ERASED)] {
        client.create(id).await;
        client
            .put(&format!("/v1/conversations/{id}/replies/r"), &json!({"format": "text"}))
            .await
            .expect(201);
        for text in texts {
            let body = json!({"event": {"role": "user", "content": text}, "if_replying": "queue"});
            client.post(&format!("/v1/conversations/{id}/events"), &body).await.expect(202);
        }
    }
    let all = [WORDS[0], WORDS[1], ERASED[0]];
    for (path, left) in [("kept/queue/1", &all[1..]), ("erased?erase=true", &all[1..2])] {
        let removed =
            client.request(Method::DELETE, &format!("/v1/conversations/{path}"), None).await.unwrap();
        assert!(removed.is_success(), "{removed:?}");
        let deadline = tokio::time::Instant::now() + WIPES_MAX;
        while words_in(node.data_dir(), &all).iter().any(|word| !left.contains(word)) {
            assert!(tokio::time::Instant::now() < deadline, "{path} is not wiped");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    client.post("/v1/conversations/kept/replies/r/stop", &json!({})).await.expect(200);
    assert_eq!(client.get("/v1/conversations/kept/events/1").await.json["parts"][0]["text"], WORDS[1]);
}

/// Kills and power cuts at the removals, renames and syncs of a wipe. The next start has everything but what
/// was erased, and wipes again.
#[tokio::test(flavor = "multi_thread")]
async fn a_wipe_that_was_cut_short_is_made_up_for() {
    if !can_trace() || !can_change_boot() {
        return;
    }
    let dir = test_dir();
    let node = wiping_node(&dir);
    let ledger = Ledger::default();
    let mut recording = Recording::of(node.data_dir());
    let logs = ["first", "second"].map(|name| dir.path().join(name));
    let mut process = node.spawn_under(&strace_to(&logs[0])).unwrap();
    process.wait_ready(START_MAX).unwrap();
    let client = Client::of(&process);
    fill(&client, &ledger).await;
    client.create("erased").await;
    client.append("erased", ERASED[0]).await.expect(201);
    process.kill();
    recording.add(&logs[0]);

    schedule_wipe(&node);
    let mut process = node.spawn_under(&strace_to(&logs[1])).unwrap();
    process.wait_ready(START_MAX).unwrap();
    let begun = SystemTime::now();
    let client = Client::of(&process);
    let path = "/v1/conversations/erased?erase=true";
    client.ask_until(Method::DELETE, path, None, |response| response.status != 503).await.expect(202);
    let erased_at = SystemTime::now();
    wiped(&client, &mut process).await;
    process.kill();
    recording.add(&logs[1]);

    let moments = recording.decisive_moments(begun);
    assert!(moments.len() > 20, "only {} moments", moments.len());
    let cuts = moments.len().min(cycles(CUTS_IN_CI) as usize);
    for cut in 0..cuts {
        let moment = moments[moments.len() * (2 * cut + 1) / (2 * cuts)];
        let unsynced = [Unsynced::Kept, Unsynced::Lost, Unsynced::Torn { seed: cut as u64 }][cut % 3];
        eprintln!("cut {cut} of {cuts}, before operation {moment}, unsynced {unsynced:?}");
        let dir = test_dir();
        let node = wiping_node(&dir);
        recording.restore(moment, unsynced, node.data_dir());
        schedule_wipe(&node);
        let mut process = node.spawn_under(&under_new_boot(dir.path())).unwrap();
        process.wait_ready(START_MAX).unwrap();
        let client = Client::of(&process);
        ledger.check_logs(&client).await;
        wiped(&client, &mut process).await;
        ledger.check_logs(&client).await;
        process.kill();
        assert_eq!(words_in(node.data_dir(), &WORDS), WORDS[1..]);
        if recording.time_of(moment) >= erased_at {
            assert_eq!(words_in(node.data_dir(), &ERASED), [""; 0]);
        }
    }
}

/// A repeated request is deduplicated, but the journal has all of it.
#[tokio::test(flavor = "multi_thread")]
async fn a_redacted_message_that_is_sent_again_reopens_its_erasure() {
    let dir = test_dir();
    let node = wiping_node(&dir);
    let process = node.start().unwrap();
    let client = Client::of(&process);
    let said =
        |id: &str, text: &str| json!({"id": id, "role": "user", "parts": [{"type": "text", "text": text}]});
    let events = [said("a", "hello"), said("b", ERASED[0])];
    let by_key = json!({"create": {}, "events": events, "idempotency_key": "k", "format": "ai-sdk"});
    let by_id = json!({"events": [said("b", ERASED[0]), said("c", "new")], "format": "ai-sdk"});
    let log = "/v1/conversations/chat/events";
    client.post(log, &by_key).await.expect(201);
    let erased = client.request(Method::DELETE, &format!("{log}/2"), None).await.unwrap().expect(202).json;
    let erasure = format!("/v1/erasures/{}", erased["erasure"]);
    let mut done_before = json!(null);
    for repeat in [None, Some(&by_key), Some(&by_id)] {
        if let Some(request) = repeat {
            assert!(client.post(log, request).await.status < 300);
        }
        let done = client.ask_until(Method::GET, &erasure, None, |status| status.json["done_at"].is_string());
        let done = done.await.expect(200).json["done_at"].take();
        assert_ne!(done, done_before);
        assert_eq!(words_in(node.data_dir(), &ERASED), [""; 0]);
        done_before = done;
    }
}
