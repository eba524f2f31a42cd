//! Lists of erasures: a restore leaves out what they name, and nothing that has taken its ID or seq.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use support::client::{Client, message, text_of};
use support::messages::{recall_round, recalling_reply};
use support::process::Process;
use support::{small_node, test_dir};

use super::{back_up, erase, restore};
use crate::run::{asking, fails, json_of, succeeds, text};

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_brings_back_nothing_that_was_erased() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let [client, restored] = [&old, &new].map(Client::of);
    for id in ["anna", "bert", "carl"] {
        client.create(id).await;
        client.append(id, "my passport").await.expect(201);
        client.append(id, "thank you").await.expect(201);
    }
    let backup = dirs[0].path().join("backup");
    let erasures = dirs[0].path().join("erasures");
    succeeds(&mut back_up(&old, &backup));
    erase(&client, "anna?erase=true").await;
    erase(&client, "bert/events/1").await;
    // The backup does not have this one.
    client.append("bert", "my address").await.expect(201);
    erase(&client, "bert/events/3").await;
    let list = succeeds(&mut asking(&old, &["erasures", "--since", "2026-01-01"]));
    assert!(list.lines().count() == 4 && !list.contains("anna"), "{list}");
    fs::write(&erasures, &list).unwrap();

    let restore_all = || succeeds(restore(&new, &backup).arg("--erasures").arg(&erasures));
    let said = "restored 2 conversations with 6 versions and 0 idempotency keys; left out as erased: 1\n";
    // The second one compares what the first one has written.
    for _ in 0..2 {
        assert_eq!(restore_all(), said);
    }
    assert_eq!(restored.get("/v1/conversations/anna").await.status, 404);
    let log = restored.log("bert").await;
    assert_eq!((&log[0]["erased"], text_of(&log[1])), (&json!(true), "thank you"));
    assert_eq!(restored.everything("carl").await, client.everything("carl").await);
    assert_eq!(restored.get("/v1/conversations/bert").await.json["version"], 3, "it is erased once");

    // What the new cluster has itself erased stays erased.
    erase(&restored, "carl?erase=true").await;
    assert!(restore_all().ends_with("left out as erased: 2\n"));
    assert_eq!(restored.get("/v1/conversations/carl").await.status, 404);
    // Another event than the one that was erased.
    restored.append("bert", "hello").await.expect(201);
    let said = fails(restore(&new, &backup).arg("--erasures").arg(&erasures), 1);
    assert!(said.contains("bert: it was written to") && said.contains("[3]"), "{said}");
    assert_eq!(text_of(&restored.log("bert").await[2]), "hello");
    // A list that was cut off might lack somebody.
    fs::write(&erasures, list.lines().next().unwrap()).unwrap();
    let said = fails(restore(&new, &backup).arg("--erasures").arg(&erasures), 1);
    assert!(said.contains("erasures: it is cut off"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_repeats_what_a_redaction_did_to_summaries_and_recall_results() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let [client, restored] = [&old, &new].map(Client::of);
    let chat = "/v1/conversations/anna";
    client.create("anna").await;
    client.append("anna", "my passport").await.expect(201);
    let recalled = client.get(&format!("{chat}/recall?seq=1")).await.expect(200).json;
    client
        .post(&format!("{chat}/events"), &json!({"events": recall_round(&recalled["text"])}))
        .await
        .expect(201);
    client
        .post(&format!("{chat}/events"), &json!({"event": recalling_reply(&recalled["text"])}))
        .await
        .expect(201);
    client.post(&format!("{chat}/compact"), &json!({"summary": "Her passport"})).await.expect(200);
    let [backup, erasures] = ["backup", "erasures"].map(|name| dirs[0].path().join(name));
    succeeds(&mut back_up(&old, &backup));
    erase(&client, "anna/events/1").await;
    fs::write(&erasures, succeeds(&mut asking(&old, &["erasures", "--since", "2026-01-01"]))).unwrap();

    succeeds(restore(&new, &backup).arg("--erasures").arg(&erasures));
    for path in ["events", "window", "window?at_version=4"].map(|path| format!("{chat}/{path}")) {
        let read = restored.get(&path).await.expect(200).json;
        assert!(!read.to_string().contains("passport"), "{read}");
        assert_eq!(read, client.get(&path).await.json);
    }
}

/// The quote is stored after the first redaction, and the backup is taken before the second.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_removes_a_quote_that_a_repeated_redaction_has_reached() {
    let dirs = [(); 2].map(|()| test_dir());
    let [old, new] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let [client, restored] = [&old, &new].map(Client::of);
    let events = "/v1/conversations/anna/events";
    client.create("anna").await;
    client.append("anna", "my passport").await.expect(201);
    let recalled = client.get("/v1/conversations/anna/recall?seq=1").await.expect(200).json;
    erase(&client, "anna/events/1").await;
    client.post(events, &json!({"event": recalling_reply(&recalled["text"])})).await.expect(201);
    let [backup, erasures] = ["backup", "erasures"].map(|name| dirs[0].path().join(name));
    succeeds(&mut back_up(&old, &backup));
    erase(&client, "anna/events/1").await;
    fs::write(&erasures, succeeds(&mut asking(&old, &["erasures", "--since", "2026-01-01"]))).unwrap();

    for _ in 0..2 {
        succeeds(restore(&new, &backup).arg("--erasures").arg(&erasures));
        let read = restored.get(events).await.expect(200);
        assert!(!read.text.contains("passport") && read.text.contains("Sunny"), "{}", read.text);
        assert_eq!(read.json, client.get(events).await.json);
    }
}

/// The cluster is lost and restored from Tuesday's backup. Later, Monday's is needed.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_remembers_the_erasures() {
    let dirs = [(); 3].map(|()| test_dir());
    let second_node = small_node(&dirs[1]);
    let first = small_node(&dirs[0]).start().unwrap();
    let client = Client::of(&first);
    for id in ["anna", "bert"] {
        client.create(id).await;
        client.append(id, "my passport").await.expect(201);
        client.append(id, "my address").await.expect(201);
    }
    let [monday, tuesday, later] = ["monday", "tuesday", "later"].map(|name| dirs[0].path().join(name));
    succeeds(&mut back_up(&first, &monday));
    for path in ["anna?erase=true", "bert/events/1", "bert/events/2"] {
        erase(&client, path).await;
    }
    succeeds(&mut back_up(&first, &tuesday));
    let list = |server: &Process| succeeds(&mut asking(server, &["erasures", "--since", "2026-01-01"]));

    let mut second = second_node.start().unwrap();
    for _ in 0..2 {
        succeeds(&mut restore(&second, &tuesday));
    }
    second.kill();
    let second = second_node.start().unwrap();
    // The last line names the cluster.
    let sorted = |list: String| BTreeSet::from_iter(list.lines().rev().skip(1).map(str::to_owned));
    assert_eq!(sorted(list(&second)), sorted(list(&first)));
    let again = Client::of(&second).put("/v1/conversations/anna", &json!({})).await.expect(201);
    assert_eq!(again.json["version"], 3, "the versions of the ID continue");

    fs::write(&later, list(&second)).unwrap();
    let third = small_node(&dirs[2]).start().unwrap();
    succeeds(restore(&third, &monday).arg("--erasures").arg(&later));
    assert_eq!(Client::of(&third).get("/v1/conversations/anna").await.status, 404);
    assert!(Client::of(&third).log("bert").await.iter().all(|event| event["erased"] == true));
}

fn save_list(server: &Process, path: &Path) {
    fs::write(path, succeeds(&mut asking(server, &["erasures", "--since", "2999-01-01"]))).unwrap();
}

/// Restores a backup with these lists, and returns the warnings.
fn restore_with(server: &Process, backup: &Path, lists: &[&Path]) -> String {
    let lists = lists.iter().flat_map(|list| [Path::new("--erasures"), list]);
    let output = restore(server, backup).args(lists).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    text(&output.stderr)
}

async fn texts(server: &Process, id: &str) -> Vec<String> {
    let shown =
        |event: &Value| if event["erased"] == true { "(redacted)" } else { text_of(event) }.to_owned();
    Client::of(server).log(id).await.iter().map(shown).collect()
}

/// The first cluster is lost. Its successor is restored without the list, and reuses an ID and seqs.
#[tokio::test(flavor = "multi_thread")]
async fn a_list_reaches_only_what_was_destroyed() {
    let dirs = [(); 5].map(|()| test_dir());
    let [first, second, third, fourth, fifth] = dirs.each_ref().map(|dir| small_node(dir).start().unwrap());
    let [monday, tuesday, list, old_list, inherited] =
        ["monday", "tuesday", "list", "old-list", "inherited"].map(|name| dirs[0].path().join(name));
    let client = Client::of(&first);
    for id in ["chat", "erased", "waiting"] {
        client.create(id).await;
        client.append(id, "my passport").await.expect(201);
    }
    succeeds(&mut back_up(&first, &monday));
    client.create("visitor").await;
    for id in ["chat", "visitor", "waiting"] {
        client.append(id, "my address").await.expect(201);
    }
    for path in
        ["chat/events/2", "chat/events/1", "waiting/events/2", "visitor?erase=true", "erased?erase=true"]
    {
        erase(&client, path).await;
    }
    save_list(&first, &list);

    restore_with(&second, &monday, &[]);
    let client = Client::of(&second);
    client.put("/v1/conversations/visitor", &json!({"created_at": "2020-01-01T00:00:00Z"})).await.expect(201);
    client.append("visitor", "a second visit").await.expect(201);
    client.append("chat", "innocent").await.expect(201);
    client.put("/v1/conversations/waiting/replies/r1", &json!({"format": "text"})).await.expect(201);
    let queued = json!({"event": message("innocent"), "if_replying": "queue"});
    client.post("/v1/conversations/waiting/events", &queued).await.expect(202);
    succeeds(&mut back_up(&second, &tuesday));

    let said = restore_with(&third, &tuesday, &[&list]);
    assert!(!said.contains("in doubt") && !said.contains("withdrawn"), "{said}");
    assert!(said.contains("chat: events [1] are redacted again"), "{said}");
    assert_eq!(texts(&third, "chat").await, ["(redacted)", "innocent"]);
    assert_eq!(texts(&third, "visitor").await, ["a second visit"]);
    assert_eq!(Client::of(&third).get("/v1/conversations/erased").await.status, 404);
    // Its own backups must not lose the visitor.
    save_list(&third, &inherited);
    let is_erasure = |line: &&str| line.contains("digest") && !line.contains("seq");
    assert_eq!(fs::read_to_string(&inherited).unwrap().lines().filter(is_erasure).count(), 1);

    // The same list, as release 0.6.0 would have written it.
    let of_old_release = |line: &str| {
        let mut line = json_of(line);
        let is_new = |key: &str| ["identity", "cluster_id", "taken_at", "forgotten_ms"].contains(&key);
        line.as_object_mut().unwrap().retain(|key, _| !is_new(key));
        format!("{line}\n")
    };
    fs::write(&old_list, String::from_iter(fs::read_to_string(&list).unwrap().lines().map(of_old_release)))
        .unwrap();
    let said = restore_with(&fourth, &tuesday, &[&old_list]);
    for named in [
        "erased: left out in doubt",
        "visitor: left out in doubt",
        "chat: events [1, 2] are redacted in doubt",
    ] {
        assert!(
            said.lines().any(|line| line.contains(named) && line.ends_with("old-list")),
            "{named}: {said}"
        );
    }
    assert_eq!(Client::of(&fourth).get("/v1/conversations/visitor").await.status, 404);
    assert!(said.contains("waiting: its 1 queued messages are withdrawn"), "{said}");
    restore_with(&fourth, &tuesday, &[]);
    assert_eq!(texts(&fourth, "visitor").await, ["a second visit"]);

    // The versions of an ID in doubt continue, so the list does not reach its next conversation.
    restore_with(&fifth, &monday, &[&old_list]);
    let next = Client::of(&fifth).put("/v1/conversations/erased", &json!({})).await.expect(201);
    assert_eq!(next.json["version"], 2);
}

/// Each generation of an ID has its own identity, so the newest erasure does not stand for the others.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_remembers_every_erased_generation() {
    let dirs = [(); 3].map(|()| test_dir());
    let [first, second, third] = [0, 1, 2].map(|at| small_node(&dirs[at]).start().unwrap());
    let [monday, tuesday, list] = ["monday", "tuesday", "list"].map(|name| dirs[0].path().join(name));
    let client = Client::of(&first);
    for generation in 0..3 {
        client.create("visitor").await;
        client.append("visitor", "my passport").await.expect(201);
        if generation == 0 {
            succeeds(&mut back_up(&first, &monday));
        }
        erase(&client, "visitor?erase=true").await;
    }
    succeeds(&mut back_up(&first, &tuesday));
    restore_with(&second, &tuesday, &[]);
    save_list(&second, &list);
    restore_with(&third, &monday, &[&list]);
    for server in [&second, &third] {
        let created = Client::of(server).put("/v1/conversations/visitor", &json!({})).await.expect(201);
        assert_eq!(created.json["version"], 6);
    }
}
