//! A directory that cannot start is salvaged, and the backup is restored into a new node.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use fastpaca::conversation::ConversationId;
use fastpaca::shards::placement::group_of;
use memchr::memmem;
use reqwest::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use support::client::{Client, text_of};
use support::files::{files, unpacked};
use support::process::{Node, Process, START_MAX};
use support::{sealing, small_node, test_dir, until};
use tempfile::TempDir;

use crate::run::{asking, command, fails, succeeds, text};

/// IDs of one group, so that a lost entry of one conversation comes before entries of the others.
fn ids_of_one_group<const N: usize>() -> [String; N] {
    let ids = (0..).map(|number| format!("chat-{number}"));
    let mut ids = ids.filter(|id| group_of(&ConversationId::parse(id).unwrap()) == 7);
    [(); N].map(|()| ids.next().unwrap())
}

async fn write(client: &Client, id: &str, texts: &[&str]) {
    client.create(id).await;
    for text in texts {
        client.append(id, text).await.expect(201);
    }
}

async fn delete(client: &Client, path: &str) {
    client.request(Method::DELETE, &format!("/v1/conversations/{path}"), None).await.unwrap().expect(202);
}

/// Everything that clients see of each conversation.
async fn contents(server: &Process) -> BTreeMap<String, Value> {
    let client = Client::of(server);
    let listed = client.get("/v1/conversations?limit=1000").await.expect(200).json;
    let mut contents = BTreeMap::new();
    for conversation in listed["conversations"].as_array().unwrap() {
        let id = conversation["id"].as_str().unwrap();
        contents.insert(id.to_owned(), client.everything(id).await);
    }
    contents
}

fn texts(contents: &Value) -> Vec<&str> {
    contents["log"].as_array().unwrap().iter().map(text_of).collect()
}

/// Changes the segment that has this text. `change` gets its bytes and the text's offset.
fn damage(node: &Node, text: &str, change: impl Fn(&mut Vec<u8>, usize)) {
    let found = files(&node.data_dir().join("journal")).into_iter().find_map(|path| {
        let bytes = fs::read(&path).unwrap();
        Some((memmem::find(&bytes, text.as_bytes())?, bytes, path))
    });
    let (at, mut bytes, path) = found.unwrap_or_else(|| panic!("no file has {text}"));
    change(&mut bytes, at);
    fs::write(path, bytes).unwrap();
}

fn flip(node: &Node, text: &str) {
    damage(node, text, |bytes, at| bytes[at] ^= 4);
}

fn remove_index(node: &Node) {
    for name in ["index", "index.2"] {
        fastpaca::files::remove_dir(&node.data_dir().join(name)).unwrap();
    }
}

struct Salvaged {
    code: i32,
    listing: String,
    backup: PathBuf,
    restored: BTreeMap<String, Value>,
    _dir: TempDir,
}

impl Salvaged {
    fn lists(&self, state: &str, id: &str) -> bool {
        self.listing.contains(&format!("{state}\t{id}\t"))
    }
}

/// Salvages and restores. Checks that the directory stays as it is, and that only the backup is left.
async fn salvage(node: &Node, erasures: Option<&Path>) -> Salvaged {
    let all_bytes =
        || Vec::from_iter(files(node.data_dir()).into_iter().map(|it| (fs::read(&it).unwrap(), it)));
    let before = all_bytes();
    let dir = test_dir();
    let backup = dir.path().join("salvaged");
    let mut salvage = command(&[Path::new("salvage"), node.data_dir(), &backup]);
    let output =
        salvage.args(erasures.iter().flat_map(|list| [Path::new("--erasures"), list])).output().unwrap();
    assert!(all_bytes() == before, "the directory has changed");
    assert_eq!(files(dir.path()), std::slice::from_ref(&backup), "{output:?}");
    let server = small_node(&dir).start().unwrap();
    let is_incomplete =
        text(&output.stdout).contains("lost\t") || text(&output.stderr).contains("left out group");
    let restoring = asking(&server, &["restore", "--from-backup"]).arg(&backup).output().unwrap();
    assert_eq!(restoring.status.code(), Some(if is_incomplete { 3 } else { 0 }), "{restoring:?}");
    let restored = contents(&server).await;
    drop(server);
    Salvaged {
        code: output.status.code().unwrap(),
        listing: text(&output.stdout),
        backup,
        restored,
        _dir: dir,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sealed_files_and_local_snapshots_are_salvaged() {
    let dir = test_dir();
    let node = sealing(small_node(&dir));
    let mut server = node.start().unwrap();
    let client = Client::of(&server);
    let [first, cut, last] = ids_of_one_group();
    for id in [&first, &cut, &last] {
        write(&client, id, &["one", "two"]).await;
    }
    let summary = json!({"from_seq": 1, "to_seq": 1, "summary": "A number."});
    client.post(&format!("/v1/conversations/{first}/compact"), &summary).await.expect(200);
    client
        .put(&format!("/v1/conversations/{cut}"), &json!({"metadata": {"a": "<record>"}}))
        .await
        .expect(200);
    client.wipe_until_sealed().await;
    client.append(&first, "after the snapshot").await.expect(201);
    let mut expected = contents(&server).await;
    let elsewhere = dir.path().join("backup");
    let rejected = |backup: &Path| fails(&mut command(&[Path::new("salvage"), node.data_dir(), backup]), 1);
    assert!(rejected(&elsewhere).contains("in use"));
    server.stop();
    assert!(rejected(&node.data_dir().join("backup")).contains("outside the data directory"));

    // The index still has the record.
    flip(&node, "<record>");
    fs::write(node.data_dir().join("cluster.json"), "{").unwrap();
    let salvaged = salvage(&node, None).await;
    assert_eq!((salvaged.code, &salvaged.restored), (0, &expected), "{}", salvaged.listing);
    assert!(!succeeds(command(&["backup", "verify"]).arg(&salvaged.backup)).contains("unknown"));

    remove_index(&node);
    let salvaged = salvage(&node, None).await;
    let next = expected.keys().find(|id| **id > cut).cloned();
    expected.remove(&cut);
    // Nothing shows whether the damaged block was one of the next conversation's.
    if let Some(next) = next {
        assert!(salvaged.lists("lost", &next), "{}", salvaged.listing);
        expected.remove(&next);
    }
    assert_eq!((salvaged.code, &salvaged.restored), (3, &expected), "{}", salvaged.listing);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_entry_costs_only_its_conversation_and_brings_nothing_back() {
    let dir = test_dir();
    let node = small_node(&dir);
    let mut server = node.start().unwrap();
    let client = Client::of(&server);
    let [holed, shifted, uncreated, redacted, erased, listed, later] = ids_of_one_group();
    write(&client, "elsewhere", &["untouched"]).await;
    write(&client, &holed, &["before", "<hole>", "after"]).await;
    write(&client, &shifted, &["<shift>", "secret 1", "public"]).await;
    delete(&client, &format!("{shifted}/events/2")).await;
    let marked = json!({"metadata": {"a": "<creation>"}});
    client.put(&format!("/v1/conversations/{uncreated}"), &marked).await.expect(201);
    client.append(&uncreated, "orphan").await.expect(201);
    write(&client, &redacted, &["secret 2", "public"]).await;
    delete(&client, &format!("{redacted}/events/1")).await;
    write(&client, &erased, &["secret 3"]).await;
    delete(&client, &format!("{erased}?erase=true")).await;
    write(&client, &listed, &["secret 4"]).await;
    delete(&client, &format!("{listed}?erase=true")).await;
    write(&client, &later, &["new"]).await;
    let expected = contents(&server).await;
    let list = dir.path().join("erasures");
    fs::write(&list, succeeds(&mut asking(&server, &["erasures", "--since", "2020-01-01"]))).unwrap();
    server.stop();
    remove_index(&node);
    ["<shift>", "<creation>"].iter().for_each(|text| flip(&node, text));
    damage(&node, "<hole>", |bytes, at| bytes[at / 4096 * 4096..][..4096].fill(0));
    // The erasure is the last entry that names its conversation.
    damage(&node, "secret 4", |bytes, _| {
        let at = memmem::rfind(bytes, listed.as_bytes()).unwrap();
        bytes[at] ^= 4;
    });
    let mut refused = node.spawn().unwrap();
    assert!(!refused.wait_exit(START_MAX).unwrap().success());
    assert!(refused.log().contains("fastpaca salvage"), "{}", refused.log_end());

    let salvaged = salvage(&node, Some(&list)).await;
    let Salvaged { listing, restored, .. } = &salvaged;
    assert_eq!(salvaged.code, 3);
    assert_eq!(restored.len(), 4, "{listing}");
    for id in ["elsewhere", &redacted, &later] {
        assert_eq!(restored[id], expected[id], "{id}");
    }
    assert_eq!(texts(&restored[&holed]), ["before", "after"]);
    assert!(salvaged.lists("in doubt", &holed) && !listing.contains("elsewhere"), "{listing}");
    assert!(salvaged.lists("lost", &shifted) && salvaged.lists("lost", &uncreated), "{listing}");
    let file = unpacked(fs::read(&salvaged.backup).unwrap());
    assert!(memmem::find(&file, b"secret").is_none() && memmem::find(&file, b"untouched").is_some());
    let verified = command(&["backup", "verify"]).arg(&salvaged.backup).output().unwrap();
    for said in [listing, &text(&verified.stderr)] {
        assert!(said.contains("An erasure may be among the lost entries"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_that_only_the_index_knows_is_kept() {
    let dir = test_dir();
    let node = small_node(&dir);
    let mut server = node.start().unwrap();
    let client = Client::of(&server);
    write(&client, "private", &["a passport number"]).await;
    write(&client, "chat", &["kept", "<lost from here on>"]).await;
    delete(&client, "private?erase=true").await;
    server.stop();
    damage(&node, "<lost from here on>", |bytes, at| bytes.truncate(at));

    let salvaged = salvage(&node, None).await;
    assert!(salvaged.code == 3 && salvaged.lists("damaged", "chat"), "{}", salvaged.listing);
    assert_eq!(Vec::from_iter(salvaged.restored.keys()), ["chat"]);
    let log = &salvaged.restored["chat"]["log"];
    assert!(text_of(&log[0]) == "kept" && log[1]["erased"] == true && log[1]["role"] == "user", "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_salvage_leaves_no_temporary_files() {
    let dir = test_dir();
    let node = small_node(&dir);
    let mut server = node.start().unwrap();
    write(&Client::of(&server), "chat", &["one"]).await;
    server.stop();

    // The command cannot end before the signal, because its output is full.
    let (mut output, _unread) = UnixStream::pair().unwrap();
    output.set_nonblocking(true).unwrap();
    while output.write(b"-").is_ok() {}
    output.set_nonblocking(false).unwrap();
    let destination = test_dir();
    let backup = destination.path().join("salvaged");
    let temporary_dirs = || {
        let paths = fs::read_dir(destination.path()).unwrap().map(|entry| entry.unwrap().path());
        Vec::from_iter(paths.filter(|path| *path != backup))
    };
    let mut salvage = command(&[Path::new("salvage"), node.data_dir(), &backup]);
    let mut salvage = salvage.stdout(OwnedFd::from(output)).spawn().unwrap();
    until("a copy of the index", async || temporary_dirs().iter().any(|dir| dir.join("indexes").exists()))
        .await;
    kill_process(Pid::from_child(&salvage), Signal::TERM).unwrap();
    assert_eq!(salvage.wait().unwrap().code(), Some(1));
    assert_eq!(temporary_dirs(), Vec::<PathBuf>::new());
}
