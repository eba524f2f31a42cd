//! Data that released versions stored can be opened, and gives the same responses.
//!
//! Each version has a folder, named after its commit. `node.tar.zst` is the data of a node that was killed,
//! `backup.fastpaca` is a backup of it, and `answers.jsonl.zst` has the responses of that version to reads.
//! From 0.8.0 on, `destination.tar.zst` has a chain of continuous backups with its lists of erasures.
//! Later responses may have more fields, but must have the same ones with the same values. `corrected.rs`
//! has the exceptions.
//!
//! `keep.rs` makes such a folder.

#![allow(clippy::unwrap_used)] // Tests fail by panics.

mod chats;
mod corrected;
mod keep;

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use support::client::Client;
use support::files::unpack;
use support::process::{Node, Process, program};

/// The folders, oldest first.
const VERSIONS: &[&str] = &[
    "dfc9853", "36387b45", "92a75b47", "34919eec", "ceda333e", "46cd3286", "15d0ac49", "bca511c8",
    "7e4addac", "83b2dbbf", "e6496f85", "4159311e", "4d2435fc", "d7f50305", "0d48c307", "b20c622a",
    "84a4724e",
];
/// Release 0.3.0. From it on, the data of every version has sealed files.
const FIRST_THAT_SEALS: &str = "7e4addac";

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released")
}

fn versions() -> Vec<PathBuf> {
    let entries = fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path());
    let versions: Vec<PathBuf> = entries.filter(|path| path.is_dir()).collect();
    assert_eq!(versions.len(), VERSIONS.len(), "every folder is among the VERSIONS");
    versions
}

fn has_sealed_files(dir: &Path) -> bool {
    let mut entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.any(|path| {
        if path.is_dir() {
            has_sealed_files(&path)
        } else {
            path.extension().is_some_and(|it| it == "sealed")
        }
    })
}

/// Starts a node on the data of that version. Without its index, it applies the whole log again.
fn start_from(version: &Path, dir: &Path, is_rebuilt: bool) -> Process {
    unpack(&version.join("node.tar.zst"), dir);
    let data = dir.join("one");
    if is_rebuilt {
        fs::remove_dir_all(data.join("index")).unwrap();
    }
    Node::in_dir(dir).with_data_dir(&data).start().unwrap()
}

/// Describes the first path at which the new response lacks or changes something.
fn difference(old: &Value, new: &Value, at: &str) -> Option<String> {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => old.iter().find_map(|(key, value)| {
            let at = format!("{at}.{key}");
            new.get(key).map_or_else(|| Some(format!("{at} is gone")), |new| difference(value, new, &at))
        }),
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            let mut both = old.iter().zip(new).enumerate();
            both.find_map(|(n, (old, new))| difference(old, new, &format!("{at}[{n}]")))
        }
        // A receipt now goes on with a manifest. The rest of it must be the same.
        (Value::String(old), Value::String(new)) if at.ends_with(".receipt") && !old.contains(':') => {
            let (head, attempt) = new.split_at(new.find('~').unwrap_or(new.len()));
            let new = [head.split(':').next().unwrap(), attempt].concat();
            (*old != new).then(|| format!("{at}: {old} became {new}"))
        }
        _ => (old != new).then(|| format!("{at}: {old} became {new}")),
    }
}

/// Removes what a backup does not keep: a retention period, that a reply is due to messages that have joined
/// from the queue, a turn's losses and failure, and the cursor of checkpoints, which is opaque.
fn remove_unrestored(response: &mut Value) {
    let Some(fields) = response.as_object_mut() else { return };
    fields.remove("retention");
    fields.remove("losses");
    if fields.get("queue").is_some_and(|queue| queue == "due" || queue == "failed") {
        fields.remove("queue");
    }
    if fields.contains_key("entries") {
        fields.remove("cursor");
    }
    if let Some(Value::Array(conversations)) = fields.get_mut("conversations") {
        conversations.iter_mut().for_each(remove_unrestored);
    }
}

async fn check_recorded_responses(server: &Process, version: &Path) {
    check_responses(server, version, |_| ()).await;
}

async fn check_responses(server: &Process, version: &Path, adjust: fn(&mut Value)) {
    let responses = File::open(version.join("answers.jsonl.zst")).unwrap();
    let responses = BufReader::new(zstd::Decoder::new(responses).unwrap());
    let corrected = corrected::after(version.file_name().unwrap().to_str().unwrap());
    let http = support::client::http_client().build().unwrap();
    let mut held = 0;
    let mut differing = Vec::new();
    for line in responses.lines() {
        let mut asked: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let path = asked["path"].as_str().unwrap().to_owned();
        // The alias was removed. Each of its recorded reads repeats that of a window.
        if path.starts_with("/v1/contexts/") || corrected.iter().any(|part| path.contains(part)) {
            continue;
        }
        let request = match asked.get("body") {
            Some(body) => http.post(server.url(&path)).json(body),
            None => http.get(server.url(&path)),
        };
        let response = request.send().await.unwrap();
        assert_eq!(u64::from(response.status().as_u16()), asked["status"].as_u64().unwrap_or(200), "{path}");
        let response: Value = response.json().await.unwrap();
        adjust(&mut asked["answer"]);
        differing.extend(difference(&asked["answer"].take(), &response, &path));
        held += 1;
    }
    assert!(differing.is_empty(), "{differing:#?}");
    assert!(held > 100, "only {held} responses were compared");
}

#[tokio::test]
async fn the_data_of_a_killed_node_opens() {
    for version in versions() {
        let dir = tempfile::tempdir().unwrap();
        unpack(&version.join("node.tar.zst"), dir.path());
        let node = Node::in_dir(dir.path()).with_data_dir(&dir.path().join("one"));
        check_recorded_responses(&node.start().unwrap(), &version).await;
    }
}

#[tokio::test]
async fn the_data_is_sealed_and_needs_no_index() {
    for version in versions() {
        let dir = tempfile::tempdir().unwrap();
        unpack(&version.join("node.tar.zst"), dir.path());
        let node = support::sealing(Node::in_dir(dir.path()).with_data_dir(&dir.path().join("one")));
        let mut server = node.start().unwrap();
        Client::of(&server).wipe_until_sealed().await;
        server.kill();
        fs::write(node.data_dir().join("index.rebuild"), "").unwrap();
        check_recorded_responses(&node.start().unwrap(), &version).await;
    }
}

#[tokio::test]
async fn sealed_files_are_read_without_the_index() {
    for version in VERSIONS.iter().skip_while(|version| **version != FIRST_THAT_SEALS) {
        let version = folder().join(version);
        let dir = tempfile::tempdir().unwrap();
        unpack(&version.join("node.tar.zst"), dir.path());
        let data = dir.path().join("one");
        assert!(has_sealed_files(&data), "{version:?}");
        fs::write(data.join("index.rebuild"), "").unwrap();
        let server = Node::in_dir(dir.path()).with_data_dir(&data).start().unwrap();
        check_recorded_responses(&server, &version).await;
    }
}

#[tokio::test]
async fn no_incremental_backup_follows_one_without_an_inventory() {
    let version = folder().join("92a75b47");
    let dir = tempfile::tempdir().unwrap();
    let server = start_from(&version, dir.path(), false);
    let mut backup = program(env!("CARGO_BIN_EXE_fastpaca"));
    backup.args(["backup", "--url", &server.url("")]).arg(dir.path().join("next"));
    let output = backup.arg("--since").arg(version.join("backup.fastpaca")).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("no backup can follow it, because an older version"), "{error}");
    assert_eq!(output.status.code(), Some(1));
}

#[tokio::test]
async fn the_log_of_92a75b47_applies_as_it_did_and_its_open_replies_end() {
    let version = folder().join("92a75b47");
    for is_rebuilt in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let server = start_from(&version, dir.path(), is_rebuilt);
        if is_rebuilt {
            check_recorded_responses(&server, &version).await;
        }
        let client = Client::of(&server);
        for id in ["open-saved-new", "open-saved-continuing", "open-logged-new", "open-logged-continuing"] {
            let path = format!("/v1/conversations/{id}");
            client.post(&format!("{path}/replies/r/stop"), &json!({})).await.expect(200);
            let window = client.get(&format!("{path}/window")).await.expect(200).json;
            let [_, reply] = window["messages"].as_array().unwrap().as_slice() else { panic!("{window}") };
            assert!(reply.to_string().contains(chats::UNFINISHED), "{id}: {reply}");
            assert_eq!(reply.to_string().contains("May I pay?"), id.ends_with("continuing"), "{id}: {reply}");
        }
    }
}

#[tokio::test]
async fn the_log_of_bca511c8_applies_as_it_did_and_its_queued_messages_join() {
    let version = folder().join("bca511c8");
    for is_rebuilt in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let server = start_from(&version, dir.path(), is_rebuilt);
        if is_rebuilt {
            check_recorded_responses(&server, &version).await;
        }
        let client = Client::of(&server);
        for id in ["open-saved-queued", "open-logged-queued"] {
            let path = format!("/v1/conversations/{id}");
            client.post(&format!("{path}/replies/r/stop"), &json!({})).await.expect(200);
            let log = client.log(id).await;
            let [_, reply, queued] = log.as_slice() else { panic!("{log:?}") };
            assert!(reply.to_string().contains(chats::UNFINISHED), "{id}: {reply}");
            assert!(queued.to_string().contains(chats::QUEUED), "{id}: {queued}");
        }
    }
}

/// That version committed a fork which it could not decode, and never started again.
#[tokio::test]
async fn the_fork_that_stopped_36387b45_is_completed() {
    let dir = tempfile::tempdir().unwrap();
    unpack(&folder().join("36387b45/node.tar.zst"), dir.path());
    let server = Node::in_dir(dir.path()).with_data_dir(&dir.path().join("one")).start().unwrap();
    let client = Client::of(&server);
    assert_eq!(client.log("uncovered").await, client.log("kept-crowd-fork").await[..2_008]);
    let window = client.get("/v1/conversations/uncovered/window?explain=true").await.expect(200).json;
    let rewound = window["left_out"].as_array().unwrap().iter().filter(|out| out["reason"] == "taken_back");
    assert!(rewound.count() > 1_000);
}

/// Restores a new node from `source`, and compares its responses with the version's.
async fn check_restore(version: &Path, flag: &str, source: &Path) {
    let dir = tempfile::tempdir().unwrap();
    let server = Node::in_dir(dir.path()).start().unwrap();
    let mut restore = program(env!("CARGO_BIN_EXE_fastpaca"));
    let restored = restore.args(["restore", "--url", &server.url(""), flag]).arg(source).output().unwrap();
    assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
    check_responses(&server, version, remove_unrestored).await;
}

#[tokio::test]
async fn a_backup_is_restored() {
    for version in versions() {
        check_restore(&version, "--from-backup", &version.join("backup.fastpaca")).await;
    }
}

#[tokio::test]
async fn a_destination_is_restored() {
    let mut versions = versions();
    versions.retain(|version| version.join("destination.tar.zst").exists());
    assert!(!versions.is_empty());
    for version in versions {
        let dir = tempfile::tempdir().unwrap();
        unpack(&version.join("destination.tar.zst"), dir.path());
        check_restore(&version, "--from", &dir.path().join("destination")).await;
    }
}
