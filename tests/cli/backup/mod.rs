//! Backups: taken under load, interrupted, damaged, and restored.

mod chains;
mod continuous;
mod erasures;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use reqwest::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use support::client::{Client, message, text_of};
use support::cluster::{Cluster, Shape};
use support::ids::any_ids;
use support::process::Process;
use support::rich::{encoded, fill};
use support::{create_conversations, small_node, test_dir};

use crate::run::{asking, command, fails, succeeds};

fn back_up(server: &Process, path: &Path) -> Command {
    let mut command = asking(server, &["backup"]);
    command.arg(path);
    command
}

fn restore(server: &Process, path: &Path) -> Command {
    let mut command = asking(server, &["restore", "--from-backup"]);
    command.arg(path);
    command
}

fn verify(path: &Path) -> Command {
    let mut command = command(&["backup", "verify"]);
    command.arg(path);
    command
}

/// The body of a response, exactly as it was sent.
async fn bytes(server: &Process, path: &str, accept: &str) -> Vec<u8> {
    let response = Client::of(server).bytes(path, accept).await;
    response.unwrap_or_else(|status| panic!("{path}: {status}"))
}

/// The first frame of every version up to `upto`, from a stream that starts at the beginning. It is read as
/// server-sent events, since the websocket client of the tests rejects frames over 16 MiB.
async fn replay(server: &Process, id: &str, upto: u64) -> Vec<Value> {
    let http = support::client::http_client().build().unwrap();
    let url = server.url(&format!("/v1/conversations/{}/stream?cursor=0", encoded(id)));
    let mut response = http.get(url).header("accept", "text/event-stream").send().await.unwrap();
    let (mut text, mut frames): (String, Vec<Value>) = Default::default();
    while frames.len() < upto as usize {
        let chunk = response.chunk().await.unwrap().expect("the stream goes on");
        text.push_str(std::str::from_utf8(&chunk).unwrap());
        while let Some((line, rest)) = text.split_once('\n') {
            let frame: Option<Value> =
                line.strip_prefix("data:").map(|data| serde_json::from_str(data).unwrap());
            text = rest.to_owned();
            frames.extend(frame.filter(|frame| frame["version"] == frames.len() as u64 + 1));
        }
    }
    frames.truncate(upto as usize);
    frames
}

/// Checks that clients see the same conversation on both servers.
async fn is_the_same(id: &str, here: &Process, there: &Process) {
    let path = format!("/v1/conversations/{}", encoded(id));
    let described: Value = serde_json::from_slice(&bytes(here, &path, "application/json").await).unwrap();
    let version = described["version"].as_u64().unwrap();
    let mut paths = vec![path.clone(), format!("{path}/window?explain=true")];
    paths.extend([version / 2, version].map(|at| format!("{path}/fingerprint?at_version={at}")));
    paths.extend(
        [0, version / 3, version / 2, version]
            .map(|at| format!("{path}/window?explain=true&at_version={at}")),
    );
    for path in paths {
        let [here, there] = [here, there].map(|server| bytes(server, &path, "application/json"));
        assert_eq!(here.await, there.await, "{path}");
    }
    let events = format!("{path}/events?from_seq=1");
    let [exported, again] = [here, there].map(|server| bytes(server, &events, "application/x-ndjson"));
    assert_eq!(exported.await, again.await, "{id}");
    assert_eq!(replay(here, id, version).await, replay(there, id, version).await, "{id}");
}

/// All ids of a server, in pages whose cursors stand in the URL as they are.
async fn listed(client: &Client) -> Vec<String> {
    let mut ids = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = client.get(&format!("/v1/conversations?limit=3{cursor}")).await.expect(200).json;
        let conversations = page["conversations"].as_array().unwrap().iter();
        ids.extend(conversations.map(|one| one["id"].as_str().unwrap().to_owned()));
        match page["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return ids,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_id_survives_paths_cursors_and_a_backup() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let [client, restored] = [&old, &new].map(Client::of);
    let ids = any_ids(200);
    for id in &ids {
        client.create(&encoded(id)).await;
        client.append(&encoded(id), id).await.expect(201);
    }
    let path = dirs[0].path().join("backup");
    succeeds(&mut back_up(&old, &path));
    // The second one compares what the first one has written.
    for _ in 0..2 {
        succeeds(&mut restore(&new, &path));
    }
    for client in [&client, &restored] {
        assert_eq!(listed(client).await, ids);
        for id in &ids {
            assert_eq!(text_of(&client.log(&encoded(id)).await[0]), id);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_base_that_a_restore_has_lost_applies_to_no_other_messages() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let sync = async |server: &Process, text: &str, base: Option<&Value>| {
        let body = json!({
            "format": "openai-chat", "create": {}, "messages": [{"role": "user", "content": text}], "fingerprint": true,
            "base_version": base.map(|it| &it["version"]), "base_fingerprint": base.map(|it| &it["fingerprint"]),
            "partial": base.is_some(),
        });
        Client::of(server).post("/v1/conversations/chat/sync", &body).await
    };
    let kept = sync(&old, "continue", None).await.expect(201).json;
    let path = dirs[0].path().join("backup");
    succeeds(&mut back_up(&old, &path));
    let lost = sync(&old, "lost", Some(&kept)).await.expect(201).json;
    let restored = restore(&new, &path).output().unwrap();
    assert!(String::from_utf8_lossy(&restored.stderr).contains("share token without `fingerprint`"));

    let ahead = json!({"version": lost["version"]});
    assert_eq!(sync(&new, "continue", Some(&ahead)).await.expect(409).json["unknown_base"], true);
    assert_eq!(sync(&new, "other", Some(&kept)).await.expect(201).json["version"], lost["version"]);
    assert_eq!(sync(&new, "continue", Some(&lost)).await.expect(409).json["unknown_base"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_equals_the_original() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&old);
    let mut ids = fill(&client, "r").await;
    ids.extend(create_conversations(&client, "empty", 2).await);
    ids.push("ünïcode~1".to_owned());
    client.create(&encoded("ünïcode~1")).await;
    client.append(&encoded("ünïcode~1"), "äöü").await.expect(201);
    // More idempotency keys than one excerpt holds.
    let keyed =
        |n: u32| json!({"event": message(&format!("keyed {n}")), "idempotency_key": format!("key-{n}")});
    ids.push("keyed".to_owned());
    client.create("keyed").await;
    for n in 0..1_030 {
        client.post("/v1/conversations/keyed/events", &keyed(n)).await.expect(201);
    }

    let path = dirs[0].path().join("backup");
    let said = succeeds(&mut back_up(&old, &path));
    let sum = "6 conversations with 1410 versions and 1030 idempotency keys";
    assert!(said.contains(sum), "{said}");
    assert!(fails(&mut back_up(&old, &path), 1).contains("exists already"));
    assert!(succeeds(&mut verify(&path)).contains(&format!("is whole: {sum}")));
    assert_eq!(succeeds(&mut restore(&new, &path)), format!("restored {sum}\n"));
    for id in &ids {
        is_the_same(id, &old, &new).await;
    }
    // The restored cluster knows every key and gives the same response for it.
    let restored = Client::of(&new);
    for n in [0, 500, 999, 1_000, 1_029] {
        let body = keyed(n);
        let [before, again] =
            [&client, &restored].map(|client| client.post("/v1/conversations/keyed/events", &body));
        let again = again.await.expect(200).json;
        assert_eq!((&again["deduped"], &again), (&json!(true), &before.await.expect(200).json));
    }
    let other = json!({"event": message("another"), "idempotency_key": "key-7"});
    assert_eq!(restored.post("/v1/conversations/keyed/events", &other).await.error(), "idempotency_conflict");

    // A second restore changes nothing. Conversations that have changed since then are left alone.
    assert_eq!(succeeds(&mut restore(&new, &path)), format!("restored {sum}\n"));
    is_the_same("keyed", &old, &new).await;
    restored.append("r-rich", "goes on").await.expect(201);
    assert!(
        fails(&mut restore(&new, &path), 1)
            .contains("r-rich: it is at version 187 in the cluster, with other versions")
    );
    restored.create("stranger").await;
    assert!(
        fails(&mut restore(&new, &path), 1).contains("the cluster holds stranger, which the backup does not")
    );
    // All contents of the cluster are compared before anything is written.
    let another = test_dir();
    let mine = small_node(&another).start().unwrap();
    Client::of(&mine).create("keyed").await;
    Client::of(&mine).append("keyed", "my own").await.expect(201);
    assert!(
        fails(&mut restore(&mine, &path), 1).contains("keyed: it is at version 1 in the cluster, with other")
    );
    let there = Client::of(&mine).get("/v1/conversations").await.expect(200).json;
    assert_eq!(there["conversations"].as_array().unwrap().len(), 1, "{there}");
    // Old keys are still removed, which requires that restored keys are numbered in order.
    for n in 2_000..2_200 {
        restored.post("/v1/conversations/keyed/events", &keyed(n)).await.expect(201);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_knows_messages_by_their_ids() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let [client, restored] = [&old, &new].map(Client::of);
    client.create("chat").await;
    let named = |id: usize, text: &str| json!({"id": format!("m{id}"), "role": "user", "parts": [{"type": "text", "text": text}]});
    let append = async |client: &Client, events: Vec<Value>| {
        let body = json!({"events": events, "format": "ai-sdk"});
        client.post("/v1/conversations/chat/events", &body).await
    };
    let all: Vec<Value> = (0..600).map(|id| named(id, "hello")).collect();
    append(&client, all.clone()).await.expect(201);
    client.append("chat", "without an id").await.expect(201);
    let path = dirs[0].path().join("backup");
    succeeds(&mut back_up(&old, &path));
    // The second one compares what the first one has written.
    for _ in 0..2 {
        succeeds(&mut restore(&new, &path));
    }
    let known = append(&restored, all).await.expect(200).json;
    assert_eq!((&known["deduped"], &known["last_seq"]), (&json!(true), &json!(600)));
    let rejected = append(&restored, vec![named(7, "another")]).await;
    assert_eq!((rejected.error(), &rejected.json["seq"]), ("event_id_taken", &json!(8)));
    let found = restored.get("/v1/conversations/chat/events/m599").await.expect(200).json;
    assert_eq!(found["seq"], 600);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_messages_and_summaries_are_restored() {
    const LARGE: usize = 17 << 20;
    let dirs = [(); 3].map(|()| test_dir());
    let large = |dir| {
        let node = small_node(dir).with_env("FASTPACA_BODY_MAX_BYTES", "18MiB");
        let node = node.with_env("FASTPACA_BATCH_BODY_MAX_BYTES", "18MiB");
        node.with_env("FASTPACA_SEGMENT_BYTES", "64MiB").start().unwrap()
    };
    let [old, new] = [0, 1].map(|at| large(&dirs[at]));
    let client = Client::of(&old);
    client.create("large").await;
    let large = |letter: &str| json!({"role": "user", "content": letter.repeat(LARGE), "token_count": 1});
    client.post("/v1/conversations/large/events", &json!({"event": large("a")})).await.expect(201);
    client.append("large", "small").await.expect(201);
    let summary = json!({"from_seq": 1, "to_seq": 1, "replacement": [large("b")]});
    client.post("/v1/conversations/large/compact", &summary).await.expect(200);

    // Enough that some share a worker of the restore with the large one.
    let others = create_conversations(&client, "other", 60).await;

    let path = dirs[0].path().join("backup");
    succeeds(&mut back_up(&old, &path));
    succeeds(&mut restore(&new, &path));
    is_the_same("large", &old, &new).await;
    // A command that does not fit in the other server's segments is rejected, and does no harm.
    let small = small_node(&dirs[2]).start().unwrap();
    let output = restore(&small, &path).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains("restored 60 conversations") && said.contains("missing or incomplete: 1"),
        "{said}"
    );
    assert!(said.contains("large: The request body is larger than 983040 bytes"), "{said}");
    assert_eq!(listed(&Client::of(&small)).await.len(), others.len() + 1);
    Client::of(&small).append("large", "goes on").await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_conversations_are_restored_only_if_their_clocks_restart() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let [client, restored] = [&old, &new].map(Client::of);
    let chat = "/v1/conversations/chat";
    let path = dirs[0].path().join("backup");
    // Its last write was nearly an hour ago.
    let written = jiff::Timestamp::now() - jiff::SignedDuration::from_secs(3_595);
    client.put(chat, &json!({"expires_in_seconds": 3_600, "created_at": written.to_string(), "updated_at": written.to_string()})).await.expect(201);
    succeeds(&mut back_up(&old, &path));
    client.ask_until(Method::GET, chat, None, |response| response.status == 404).await;

    let said = succeeds(&mut restore(&new, &path));
    assert!(said.starts_with("restored 0 ") && said.contains("left out as expired: 1"), "{said}");
    assert!(succeeds(restore(&new, &path).arg("--restart-expiry")).starts_with("restored 1 "));
    // Once a conversation that expires later is gone, the old time has had its effect, if any.
    let later = "/v1/conversations/later";
    restored.put(later, &json!({"expires_in_seconds": 1})).await.expect(201);
    restored.ask_until(Method::GET, later, None, |response| response.status == 404).await;
    assert_eq!(restored.get(chat).await.expect(200).json["expires_in_seconds"], 3_600);
}

/// Intake adds a `type` to each of these parts, so the command is more than twice as large as the request.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_fits_into_no_segment_is_rejected() {
    let dir = test_dir();
    let server = small_node(&dir).with_env("FASTPACA_BATCH_BODY_MAX_BYTES", "512KiB").start().unwrap();
    let events = vec![json!({"role": "model", "parts": vec![json!({"text": "a"}); 1_000]}); 40];
    let client = Client::of(&server);
    let rejected =
        client.post("/v1/conversations/chat/events", &json!({"create": {}, "events": events})).await;
    assert!(rejected.expect(413).json["message"].as_str().unwrap().contains("as it is stored"));
    client.create("chat").await;
}

/// Appends with keys to the conversations in turn, and compacts sometimes, until `stop` is set.
async fn load(client: Client, ids: Vec<String>, stop: Arc<AtomicBool>) {
    for n in 0.. {
        let id = &ids[n % ids.len()];
        let event = json!({"event": message(&format!("load {n}")), "idempotency_key": format!("load-{n}")});
        client.post(&format!("/v1/conversations/{id}/events"), &event).await.expect(201);
        if n % 50 == 49 {
            let summary = json!({"replacement": [message("so far")]});
            client.post(&format!("/v1/conversations/{id}/compact"), &summary).await.expect(200);
        }
        if stop.load(Ordering::Relaxed) {
            return;
        }
    }
}

/// Checks that every restored conversation equals the original one at some version.
async fn is_of_prefixes(ids: &[String], restored: &Process, original: &Process) {
    for id in ids {
        let path = format!("/v1/conversations/{id}");
        let described: Value =
            serde_json::from_slice(&bytes(restored, &path, "application/json").await).unwrap();
        let [version, last_seq] = ["version", "last_seq"].map(|field| described[field].as_u64().unwrap());
        let window = format!("{path}/window?explain=true&at_version={version}");
        let events = format!("{path}/events?from_seq=1&to_seq={last_seq}");
        for (path, accept) in [(window, "application/json"), (events, "application/x-ndjson")] {
            let [prefix, whole] = [restored, original].map(|server| bytes(server, &path, accept));
            assert_eq!(prefix.await, whole.await, "{path}");
        }
        assert_eq!(replay(restored, id, version).await, replay(original, id, version).await, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_under_load_has_a_prefix_of_every_conversation() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&old);
    let ids = create_conversations(&client, "busy", 12).await;
    let stop = Arc::new(AtomicBool::new(false));
    let loads: Vec<_> =
        ids.chunks(4).map(|ids| tokio::spawn(load(client.clone(), ids.to_vec(), stop.clone()))).collect();
    while client.log(&ids[0]).await.len() < 40 {}
    let paths: Vec<PathBuf> = (0..3).map(|n| dirs[0].path().join(format!("{n}.backup"))).collect();
    for path in &paths {
        succeeds(&mut back_up(&old, path));
    }
    stop.store(true, Ordering::Relaxed);
    for load in loads {
        load.await.unwrap();
    }
    succeeds(&mut restore(&new, &paths[2]));
    is_of_prefixes(&ids, &new, &old).await;
    // The restored cluster knows the key of the last restored event.
    let log = Client::of(&new).log(&ids[0]).await;
    let last = support::client::text_of(log.last().unwrap()).to_owned();
    let key = last.replace(' ', "-");
    let again = json!({"event": message(&last), "idempotency_key": key});
    let response =
        Client::of(&new).post(&format!("/v1/conversations/{}/events", ids[0]), &again).await.expect(200).json;
    assert_eq!(response["deduped"], true);
}

/// Fills conversations with text that does not compress, so that the backup has several blocks.
async fn fill_much(client: &Client, conversations: usize) -> Vec<String> {
    let ids = create_conversations(client, "much", conversations).await;
    let mut state = 7_u64;
    for id in &ids {
        let text: String = std::iter::repeat_with(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            char::from(b'0' + ((state >> 33) % 64) as u8).escape_default().last().unwrap()
        })
        .take(200_000)
        .collect();
        for _ in 0..3 {
            client.append(id, &text).await.expect(201);
        }
    }
    ids
}

/// Waits until the condition holds or the command has ended.
fn wait_until(child: &mut std::process::Child, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_so() && child.try_wait().unwrap().is_none() {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_backups_and_restores_are_resumed() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let ids = fill_much(&Client::of(&old), 40).await;
    let path = dirs[0].path().join("b");
    let partial = dirs[0].path().join("b.partial");
    let size = || fs::metadata(&partial).map_or(0, |metadata| metadata.len());

    // The backup is killed after it has written some blocks. The last block is incomplete.
    let mut child = back_up(&old, &path).spawn().unwrap();
    wait_until(&mut child, || size() > 5 << 20);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(!path.exists(), "it was killed too late to show anything");
    let said = fails(&mut verify(&partial), 1);
    assert!(said.contains("b.partial: at offset ") && said.contains("the file ends"), "{said}");
    assert!(fails(&mut restore(&new, &partial), 1).contains("b.partial: at offset "));
    let torn = fs::OpenOptions::new().write(true).open(&partial).unwrap();
    torn.set_len(size() - 100).unwrap();
    let said = succeeds(&mut back_up(&old, &path));
    assert!(
        said.contains("40 conversations with 160 versions") && said.contains("going on with what was there"),
        "{said}"
    );
    assert!(!partial.exists());

    // The restore is killed after it has written some conversations.
    let mut child = restore(&new, &path).spawn().unwrap();
    let begun = || new.probe(&format!("/v1/conversations/{}", ids[5])) == Some(200);
    wait_until(&mut child, begun);
    child.kill().unwrap();
    child.wait().unwrap();
    succeeds(&mut restore(&new, &path));
    for id in [&ids[0], &ids[5], &ids[39]] {
        is_the_same(id, &old, &new).await;
    }
    for id in &ids {
        let path = format!("/internal/versions?id={id}");
        let [here, there] = [&old, &new].map(|server| bytes(server, &path, "*/*"));
        assert_eq!(here.await, there.await);
    }
}

async fn erase(client: &Client, path: &str) {
    client.request(Method::DELETE, &format!("/v1/conversations/{path}"), None).await.unwrap().expect(202);
}

/// Takes a backup of two conversations, and does something once it has read the beginning of the first.
/// Returns their IDs, and the summary.
async fn back_up_around(
    old: &Process,
    path: &Path,
    meanwhile: impl AsyncFnOnce(&str),
) -> (Vec<String>, Value) {
    let client = Client::of(old);
    let ids = fill_much(&client, 2).await;
    let long = text_of(&client.log(&ids[0]).await[0]).to_owned();
    for _ in 0..150 {
        client.append(&ids[0], &long).await.expect(201);
    }
    let size = || fs::metadata(path.with_extension("partial")).map_or(0, |metadata| metadata.len());
    let mut child = back_up(old, path).arg("--json").stdout(Stdio::piped()).spawn().unwrap();
    wait_until(&mut child, || size() > 50_000);
    let process = Pid::from_child(&child);
    kill_process(process, Signal::STOP).unwrap();
    meanwhile(&ids[0]).await;
    kill_process(process, Signal::CONT).unwrap();
    let output = tokio::task::spawn_blocking(move || child.wait_with_output().unwrap()).await.unwrap();
    assert!(output.status.success());
    (ids, serde_json::from_slice(&output.stdout).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_redacted_after_the_backup_has_read_it_is_not_restored() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let path = dirs[0].path().join("b");
    let redact = async |id: &str| erase(&Client::of(&old), &format!("{id}/events/1")).await;
    let (ids, _) = back_up_around(&old, &path, redact).await;
    succeeds(&mut restore(&new, &path));
    let event = Client::of(&new).get(&format!("/v1/conversations/{}/events/1", ids[0])).await;
    assert_eq!(event.json["erased"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_goes_on_while_conversations_are_erased() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&old);
    let path = dirs[0].path().join("b");
    let start_over = async |id: &str| {
        erase(&client, &format!("{id}?erase=true")).await;
        // A new generation does not pass for the rest of the old one.
        client.create(id).await;
    };
    let (ids, summary) = back_up_around(&old, &path, start_over).await;
    assert_eq!((&summary["conversations"], &summary["erasures"]), (&json!(2), &json!(1)));
    assert!(
        summary["versions"].as_u64().unwrap() < 150,
        "it was erased too late to show anything: {summary}"
    );

    succeeds(&mut verify(&path));
    assert!(succeeds(&mut restore(&new, &path)).ends_with("left out as erased: 1\n"));
    assert_eq!(Client::of(&new).get(&format!("/v1/conversations/{}", ids[0])).await.status, 404);
    is_the_same(&ids[1], &old, &new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conversations_of_later_generations_keep_their_versions() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&old);
    for id in fill(&client, "life").await {
        erase(&client, &format!("{id}?erase=true")).await;
    }
    let ids = fill(&client, "life").await;
    let path = dirs[0].path().join("backup");
    succeeds(&mut back_up(&old, &path));
    // The second one compares what the first one has written.
    for _ in 0..2 {
        let said = succeeds(&mut restore(&new, &path));
        assert!(said.starts_with("restored 2 conversations with 375 versions"), "{said}");
    }
    for id in ids {
        assert_eq!(Client::of(&new).everything(&id).await, client.everything(&id).await);
        let path = format!("/internal/versions?id={id}");
        let [here, there] = [&old, &new].map(|server| bytes(server, &path, "*/*"));
        assert_eq!(here.await, there.await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_backup_is_rejected() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&old);
    fill(&client, "d").await;
    let path = dirs[0].path().join("whole");
    succeeds(&mut back_up(&old, &path));
    let whole = fs::read(&path).unwrap();
    let damaged = dirs[0].path().join("damaged");
    let rejected = |bytes: &[u8], what: &str| {
        fs::write(&damaged, bytes).unwrap();
        let said = fails(&mut verify(&damaged), 1);
        assert!(
            said.contains("damaged: at offset ") || said.contains("damaged: this is no backup"),
            "{what}: {said}"
        );
    };
    for at in (0..whole.len()).step_by(whole.len() / 24).chain([17, 20, 40, whole.len() - 1]) {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        rejected(&bytes, &format!("bit flipped at {at}"));
    }
    for len in (0..whole.len()).step_by(whole.len() / 12).chain([whole.len() - 1]) {
        rejected(&whole[..len], &format!("cut off at {len}"));
    }
    rejected(&[whole.as_slice(), b"x"].concat(), "bytes after the end");
    let said = fails(&mut restore(&new, &damaged), 1);
    assert!(said.contains("something follows the end of the backup"), "{said}");
    assert_eq!(Client::of(&new).get("/v1/conversations").await.json["conversations"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_backed_up_through_one_node() {
    let Some(cluster) = Cluster::start(Shape::of(3)) else { return };
    let client = cluster.client(0);
    let mut ids = fill(&client, "three").await;
    ids.extend(create_conversations(&client, "more", 30).await);
    for id in &ids[2..] {
        client.append(id, "some words").await.expect(201);
    }
    let dir = test_dir();
    let path = dir.path().join("backup");
    let url = format!("http://{}", cluster.addresses().all()[1]);
    let said = succeeds(command(&["backup", "--url", &url]).arg(&path));
    assert!(said.contains("32 conversations with 435 versions"), "{said}");
    let new = small_node(&dir).start().unwrap();
    succeeds(&mut restore(&new, &path));
    let restored = Client::of(&new);
    for id in &ids {
        assert_eq!(restored.everything(id).await, client.everything(id).await);
    }
}

/// First a node that leads a third of the groups is killed, then the node that the backup asks.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_continues_while_nodes_are_killed() {
    let Some(mut cluster) = Cluster::start(Shape::of(3)) else { return };
    let client = cluster.client(0);
    let ids = fill_much(&client, 40).await;
    let dir = test_dir();
    let path = dir.path().join("b");
    let partial = dir.path().join("b.partial");
    let url = format!("http://{}", cluster.addresses().all()[1]);
    let taken = || fs::metadata(&partial).map_or(0, |metadata| metadata.len());

    let mut child = command(&["backup", "--url", &url]).arg(&path).spawn().unwrap();
    wait_until(&mut child, || taken() > 1 << 20);
    cluster.kill(2);
    wait_until(&mut child, || taken() > 3 << 20);
    cluster.kill(1);
    assert!(child.try_wait().unwrap().is_none(), "the nodes died too late to show anything");
    cluster.spawn(1);
    let ended = tokio::task::spawn_blocking(move || child.wait().unwrap()).await.unwrap();
    assert!(ended.success());

    let new = small_node(&dir).start().unwrap();
    succeeds(&mut restore(&new, &path));
    let restored = Client::of(&new);
    for id in &ids {
        assert_eq!(restored.everything(id).await, client.everything(id).await);
    }
}

/// Backups of this format must remain readable in all later versions.
#[test]
fn a_backup_of_the_first_format_is_read() {
    let dir = test_dir();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/golden/format-1.backup");
    assert!(
        succeeds(&mut verify(&path))
            .contains("is whole: 3 conversations with 377 versions and 1 idempotency keys")
    );
    let server = small_node(&dir).start().unwrap();
    succeeds(&mut restore(&server, &path));
    let found = succeeds(&mut asking(&server, &["window", "golden-rich", "--json"]));
    assert_eq!(serde_json::from_str::<Value>(&found).unwrap()["version"], 186);
}
