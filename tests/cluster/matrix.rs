//! Each kind of damage to each kind of file of a stopped node. No response may be silently wrong. A node of
//! three heals, and a single node loses only what was hit. Otherwise the node is rejected, and its log names
//! the remedy.
//!
//! `--nocapture` prints the matrix. CI runs a part of it, and `make soak` all.

use std::fs;
use std::path::{Path, PathBuf};

use reqwest::Method;
use support::client::{Client, text_of};
use support::cluster::{Cluster, Shape};
use support::files::{copy_dir, files, unpacked};
use support::process::{program, server};
use support::{cycles, small_node, test_dir, until, word};

use crate::ONE_AT_A_TIME;
use crate::damaged::scrub_until_whole;

const PAGE: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    /// Its messages are in no index checkpoint after a kill.
    NewestSegment,
    OlderSegment,
    Sealed,
    Index,
    File(&'static str),
}

const KINDS: [Kind; 9] = [
    Kind::NewestSegment,
    Kind::OlderSegment,
    Kind::Sealed,
    Kind::Index,
    Kind::File("witness"),
    Kind::File("index.synced"),
    Kind::File("wiped.json"),
    Kind::File("cluster.json"),
    Kind::File("node-id"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    Flip,
    ZeroPage,
    Truncate,
    OlderCopy,
    Delete,
}

const HARMS: [Harm; 5] = [Harm::Flip, Harm::ZeroPage, Harm::Truncate, Harm::OlderCopy, Harm::Delete];

fn all_cases() -> impl Iterator<Item = (Kind, Harm)> {
    KINDS.into_iter().flat_map(|kind| HARMS.map(|harm| (kind, harm)))
}

/// A conversation with one message, which is also found in the files by its text.
struct Chat {
    id: String,
    text: String,
}

impl Chat {
    async fn create(client: &Client) -> Chat {
        let chat = Chat { id: word(), text: word() };
        client.create(&chat.id).await;
        client.append(&chat.id, &chat.text).await.expect(201);
        chat
    }

    /// The file of the journal that has its message, and where that is in the file's unpacked bytes.
    fn find(&self, data: &Path) -> Option<(PathBuf, usize)> {
        files(&data.join("journal")).into_iter().rev().find_map(|file| {
            let at = memchr::memmem::find(&unpacked(fs::read(&file).ok()?), self.text.as_bytes())?;
            Some((file, at))
        })
    }

    /// Whether the node has the message. If not, it must say that it is damaged.
    async fn is_readable(&self, client: &Client) -> bool {
        let response = client.get_served(&format!("/v1/conversations/{}/events", self.id)).await;
        if response.status == 500 && response.text.contains("damaged") {
            return false;
        }
        assert_eq!(text_of(&response.expect(200).json["events"][0]), self.text);
        true
    }
}

/// The last node of a cluster, and what it was given.
struct Victim {
    cluster: Cluster,
    node: usize,
    /// Several, since a repair takes one out of its sealed file.
    sealed: Vec<Chat>,
    older: Chat,
    newest: Chat,
    erased: Chat,
}

impl Victim {
    async fn start(size: usize) -> Victim {
        let mut cluster = Cluster::start(Shape { seals: true, ..Shape::of(size) }).expect("on loopback");
        let node = size - 1;
        let client = cluster.client(node);
        let mut sealed = Vec::new();
        for _ in 0..2 * HARMS.len() {
            sealed.push(Chat::create(&client).await);
        }
        client.wipe_until_sealed().await;
        // From here on, nothing moves unless it is repaired.
        cluster.set(node, "FASTPACA_ERASE_WITHIN_MS", "86400000");
        cluster.set(node, "FASTPACA_SEAL_AFTER_MS", "86400000");
        cluster.set(node, "FASTPACA_CHECKPOINT_INTERVAL_MS", "600000");
        cluster.terminate(node);
        cluster.spawn(node);
        cluster.wait_ready();
        let [older, newest, erased] = [(); 3].map(|()| Chat { id: word(), text: word() });
        Victim { cluster, node, sealed, older, newest, erased }
    }

    fn data(&self) -> PathBuf {
        self.cluster.members[self.node].node.data_dir().to_owned()
    }

    fn copy(&self, name: &str) -> PathBuf {
        self.cluster.dir().join(name)
    }

    fn save(&self, name: &str) {
        fs::remove_dir_all(self.copy(name)).ok();
        copy_dir(&self.data(), &self.copy(name));
    }

    fn put_back(&mut self, name: &str) {
        self.cluster.kill(self.node);
        self.cluster.wipe(self.node);
        copy_dir(&self.copy(name), &self.data());
    }

    /// Writes to two segments, takes the older copy on the way, and stops the node.
    async fn fill_and_stop(&mut self, is_killed: bool) {
        let client = self.cluster.client(self.node);
        self.erased = Chat::create(&client).await;
        self.older = Chat::create(&client).await;
        let segment_of = |chat: &Chat| chat.find(&self.data()).map(|(file, _)| file);
        let filler = Chat::create(&client).await;
        loop {
            client.append(&filler.id, &"filler ".repeat(20_000)).await.expect(201);
            let probe = Chat::create(&client).await;
            until("the node has the message", async || segment_of(&probe).is_some()).await;
            if segment_of(&probe) != segment_of(&self.older) {
                break;
            }
        }
        self.cluster.terminate(self.node);
        self.save("older");
        self.cluster.spawn(self.node);
        self.cluster.wait_ready();
        self.newest = Chat::create(&client).await;
        let path = format!("/v1/conversations/{}?erase=true", self.erased.id);
        client.request(Method::DELETE, &path, None).await.unwrap().expect(202);
        // A read waits until the node has the entries. The second one proves the batch of the first.
        assert!(
            self.newest.is_readable(&client).await && Chat::create(&client).await.is_readable(&client).await
        );
        if is_killed {
            self.cluster.kill(self.node)
        } else {
            self.cluster.terminate(self.node)
        }
        self.save("stopped");
    }

    fn harm(&self, kind: Kind, harm: Harm) {
        let data = self.data();
        let middle = |file: PathBuf| (file.clone(), fs::metadata(file).unwrap().len() as usize / 2);
        let (file, at) = match kind {
            Kind::NewestSegment => self.newest.find(&data).unwrap(),
            Kind::OlderSegment => self.older.find(&data).unwrap(),
            Kind::Sealed => {
                let mut files = self.sealed.iter().filter_map(|chat| Some(chat.find(&data)?.0));
                middle(files.find(|file| file.extension().is_some_and(|kind| kind == "sealed")).unwrap())
            }
            Kind::Index => {
                middle(data.join(if data.join("index.moved").exists() { "index.2/db" } else { "index/db" }))
            }
            Kind::File(name) => middle(data.join(name)),
        };
        let mut bytes = fs::read(&file).unwrap();
        match harm {
            Harm::Flip => bytes[at] ^= 4,
            Harm::ZeroPage => bytes.iter_mut().skip(at / PAGE * PAGE).take(PAGE).for_each(|byte| *byte = 0),
            Harm::Truncate => bytes.truncate(at),
            Harm::OlderCopy => {
                bytes =
                    fs::read(self.copy("older").join(file.strip_prefix(&data).unwrap())).unwrap_or_default();
            }
            Harm::Delete => return fs::remove_file(file).unwrap(),
        }
        fs::write(file, bytes).unwrap();
    }

    /// Salvages the directory of a single node that was rejected, and restores that elsewhere.
    async fn check_salvage(&self, kind: Kind) {
        let dir = test_dir();
        let backup = dir.path().join("salvaged");
        let salvage = program(&server()).arg("salvage").arg(self.data()).arg(&backup).output().unwrap();
        assert!(matches!(salvage.status.code(), Some(0 | 3)), "{salvage:?}");
        let restored = small_node(&dir).start().unwrap();
        let mut restore = program(&server());
        restore.args(["restore", "--url", &restored.url(""), "--from-backup"]).arg(&backup);
        let restore = restore.output().unwrap();
        assert!(restore.status.success(), "{restore:?}");
        let client = Client::of(&restored);
        let newest = (kind != Kind::NewestSegment).then_some(&self.newest);
        for chat in self.sealed.iter().chain([&self.older]).chain(newest) {
            assert!(chat.is_readable(&client).await);
        }
    }

    /// Starts the node, checks its responses, and says what has become of it.
    async fn outcome(&mut self) -> &'static str {
        let (node, client) = (self.node, self.cluster.client(self.node));
        self.cluster.spawn(node);
        let is_ready = async || {
            client.request(Method::GET, "/health/ready", None).await.is_ok_and(|health| health.status == 200)
        };
        let rejection = || {
            let log = self.cluster.log(node);
            let is_rejection = |line: &&str| line.contains("start_failed") || line.contains("outdated_data");
            log.lines().find(is_rejection).map(str::to_owned)
        };
        let mut is_stopped = false;
        until("it is ready or rejected", async || {
            is_stopped = self.cluster.log(node).contains("stopped_by_failure");
            is_stopped || rejection().is_some() || is_ready().await
        })
        .await;
        if let Some(line) = rejection() {
            assert!(
                line.contains("FASTPACA_REPLACE") || line.contains("docs/operations.md"),
                "no remedy: {line}"
            );
            return "rejected";
        }
        let is_verified = async || {
            let log = self.cluster.log(node);
            is_stopped = log.contains("stopped_by_failure");
            is_stopped || log.contains("index_verified")
        };
        until("the index is verified", is_verified).await;
        if is_stopped {
            assert!(self.cluster.log(node).contains(r#""rebuild_index":true"#), "{}", self.cluster.log(node));
            self.cluster.kill(node);
            self.cluster.spawn(node);
            self.cluster.wait_ready();
        }
        assert_eq!(client.get_served(&format!("/v1/conversations/{}", self.erased.id)).await.status, 404);
        let mut is_whole = true;
        for chat in self.sealed.iter().chain([&self.older, &self.newest]) {
            is_whole &= chat.is_readable(&client).await;
        }
        if !is_whole {
            let shows_loss = async || client.get("/health/ready").await.json["status"] != "ok";
            until("its health shows the loss", shows_loss).await;
            "loses a message"
        } else if self.cluster.log(node).contains("this node heals") {
            "heals"
        } else {
            "whole"
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_starts_or_says_what_it_has_lost() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut victim = Victim::start(1).await;
    victim.fill_and_stop(false).await;
    let is_in_ci = |(kind, harm): &(Kind, Harm)| {
        !matches!(kind, Kind::File(_) | Kind::Index) || matches!(harm, Harm::ZeroPage | Harm::Delete)
    };
    for (kind, harm) in all_cases().filter(|case| is_in_ci(case) || cycles(1) > 1) {
        victim.put_back("stopped");
        victim.harm(kind, harm);
        let outcome = victim.outcome().await;
        eprintln!("one node, {kind:?}, {harm:?}: {outcome}");
        if outcome == "rejected" {
            victim.cluster.kill(victim.node);
            victim.check_salvage(kind).await;
        }
        match kind {
            Kind::File("node-id" | "cluster.json") => assert_ne!(outcome, "loses a message"),
            Kind::File(_) | Kind::Index => assert_eq!(outcome, "whole"),
            // These files were complete when the copy was made.
            Kind::OlderSegment | Kind::Sealed if harm == Harm::OlderCopy => assert_eq!(outcome, "whole"),
            Kind::NewestSegment | Kind::OlderSegment | Kind::Sealed => assert_eq!(outcome, "loses a message"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_that_was_killed_is_rejected_if_the_index_lacks_what_was_hit() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut victim = Victim::start(1).await;
    victim.fill_and_stop(true).await;
    // An older copy that has all of the last index checkpoint looks like a crash.
    for harm in [Harm::Flip, Harm::ZeroPage, Harm::Truncate, Harm::Delete] {
        victim.put_back("stopped");
        victim.harm(Kind::NewestSegment, harm);
        assert_eq!(victim.outcome().await, "rejected", "{harm:?}");
        victim.cluster.kill(victim.node);
        victim.check_salvage(Kind::NewestSegment).await;
    }
}

/// `is_killed` says for each case whether the node is killed or stops cleanly.
async fn one_of_three(cases: impl IntoIterator<Item = (Kind, Harm, bool)>) -> Vec<&'static str> {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut victim = Victim::start(3).await;
    let mut outcomes = Vec::new();
    for (kind, harm, is_killed) in cases {
        victim.fill_and_stop(is_killed).await;
        victim.harm(kind, harm);
        let outcome = victim.outcome().await;
        eprintln!("one of three, {kind:?}, {harm:?}, killed {is_killed}: {outcome}");
        if outcome == "rejected" {
            assert!(matches!(kind, Kind::File("node-id" | "cluster.json")));
            victim.put_back("stopped");
            victim.cluster.spawn(victim.node);
            victim.cluster.wait_ready();
        }
        assert_ne!(outcome, "loses a message");
        scrub_until_whole(&victim.cluster).await;
        assert_eq!(victim.cluster.compare_digests().await, Vec::<String>::new());
        outcomes.push(outcome);
    }
    outcomes
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_three_heals_from_a_damaged_segment() {
    let cases = [(Kind::NewestSegment, Harm::Truncate, true), (Kind::OlderSegment, Harm::ZeroPage, false)];
    assert_eq!(one_of_three(cases).await, ["heals", "whole"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: `make soak` runs it"]
async fn one_of_three_heals_from_all_damage_or_is_rejected() {
    let stopped = all_cases().map(|(kind, harm)| (kind, harm, false));
    one_of_three(HARMS.map(|harm| (Kind::NewestSegment, harm, true)).into_iter().chain(stopped)).await;
}
