//! Damaged sealed files on all nodes: clients notice nothing, nodes can be replaced, erasures finish, and the
//! replicas end whole.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use reqwest::Method;
use serde_json::Value;
use support::client::text_of;
use support::cluster::{Cluster, Shape};
use support::files::{files, unpacked, words_in};
use support::{until, word};

use crate::ONE_AT_A_TIME;
use crate::erased::{erase, erasure_becomes};
use crate::run::group_of;

/// What happens to a file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Harm {
    Flip,
    Truncate,
    Delete,
}

impl Harm {
    pub(crate) const ALL: [Harm; 3] = [Harm::Flip, Harm::Truncate, Harm::Delete];

    /// Harms a file at this byte, modulo its length. Fails if its node has removed it meanwhile.
    pub(crate) fn apply(self, path: &Path, at: u64) -> io::Result<()> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let at = at % file.metadata()?.len().max(1);
        match self {
            Harm::Flip => {
                let mut byte = [0];
                file.read_exact_at(&mut byte, at)?;
                file.write_all_at(&[byte[0] ^ 4], at)
            }
            Harm::Truncate => file.set_len(at),
            Harm::Delete => fs::remove_file(path),
        }
    }
}

pub(crate) fn sealed_files(cluster: &Cluster, node: usize) -> Vec<PathBuf> {
    let mut files = files(cluster.members[node].node.data_dir());
    files.retain(|file| file.extension().is_some_and(|extension| extension == "sealed"));
    files
}

/// The newest segment of a stopped node that is in use, and how many of its bytes are.
pub(crate) fn newest_segment(cluster: &Cluster, node: usize) -> (PathBuf, usize) {
    let files = files(cluster.members[node].node.data_dir()).into_iter();
    let segments = files.filter(|file| file.extension().is_some_and(|extension| extension == "segment"));
    let used = |file: PathBuf| {
        Some((file.clone(), fs::read(file).unwrap().iter().rposition(|byte| *byte != 0)? + 1))
    };
    segments.filter_map(used).max().expect("it has written something")
}

/// Scrubs all nodes, and waits until they have repaired all that they found.
pub(crate) async fn scrub_until_whole(cluster: &Cluster) {
    let has_begun = async || {
        let reports =
            cluster.client(0).request(Method::POST, "/internal/scrub", None).await.unwrap().expect(200).json;
        reports.as_object().unwrap().values().all(|report| report["error"].is_null())
    };
    until("all nodes scrub", has_begun).await;
    let is_whole = |node: &Value| node["disk"]["busy"] == false && node["disk"]["damaged_files"] == 0;
    cluster.wait_view("whole", |view| view["nodes"].as_array().unwrap().iter().all(is_whole)).await;
}

/// Harms the block of the one sealed file that has this word.
fn harm(cluster: &Cluster, node: usize, word: &str, harm: Harm) {
    let has_word =
        |file: &PathBuf| memchr::memmem::find(&unpacked(fs::read(file).unwrap()), word.as_bytes()).is_some();
    let file = sealed_files(cluster, node).into_iter().find(has_word).expect("it is sealed");
    harm.apply(&file, 50).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_good_copy_of_each_message_is_enough() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster =
        Cluster::start(Shape { seals: true, ..Shape::of(3) }).expect("loopback needs nothing special");
    let client = cluster.client(0);
    client.create("kept").await;
    // All in one group, and each in a file of its own, but the last two together.
    let ids = (0..).map(|n| format!("chat-{n}")).filter(|id| group_of(id) == 7);
    let chats: Vec<(String, String)> = ids.map(|id| (id, word())).take(4).collect();
    for (n, (id, text)) in chats.iter().enumerate() {
        client.create(id).await;
        client.append(id, text).await.expect(201);
        if n != 2 {
            client.wipe_until_sealed().await;
        }
    }

    // No leader has all that the replacement needs.
    harm(&cluster, 0, &chats[0].1, Harm::Flip);
    harm(&cluster, 1, &chats[1].1, Harm::Truncate);
    cluster.kill(2);
    cluster.wipe(2);
    cluster.set(2, "FASTPACA_REPLACE", "true");
    cluster.spawn(2);
    cluster.wait_ready();
    scrub_until_whole(&cluster).await;

    // The erasure needs a file that is damaged on two nodes.
    let (erased, kept) = chats.split_last().unwrap();
    harm(&cluster, 1, &erased.1, Harm::Flip);
    harm(&cluster, 2, &erased.1, Harm::Delete);
    let erasure = erase(&client, &format!("/v1/conversations/{}?erase=true", erased.0)).await;
    erasure_becomes(&client, &erasure, |erasure| erasure["done_at"].is_string()).await;
    for member in &cluster.members {
        assert!(words_in(member.node.data_dir(), &[&erased.1]).is_empty());
    }

    for (node, (_, text)) in kept.iter().enumerate() {
        harm(&cluster, node, text, Harm::ALL[node]);
    }
    for node in 0..3 {
        for (id, text) in kept {
            assert_eq!(text_of(&cluster.client(node).log(id).await[0]), text);
        }
    }
    scrub_until_whole(&cluster).await;
    let texts: Vec<&String> = kept.iter().map(|(_, text)| text).collect();
    for member in &cluster.members {
        assert_eq!(words_in(member.node.data_dir(), &texts).len(), 3);
    }
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
}

/// A node serves local reads before its links are up. Until then it cannot know that a message is lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_just_started_reports_no_loss() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster =
        Cluster::start(Shape { seals: true, ..Shape::of(3) }).expect("loopback needs nothing special");
    let (client, text) = (cluster.client(0), word());
    client.create("chat").await;
    client.append("chat", &text).await.expect(201);
    client.wipe_until_sealed().await;
    cluster.terminate(0);
    harm(&cluster, 0, &text, Harm::Flip);
    (1..3).for_each(|node| cluster.pause(node));
    cluster.spawn(0);

    let (client, path) = (cluster.client(0), "/v1/conversations/chat/events?consistency=local");
    until("the node listens", async || client.request(Method::GET, path, None).await.is_ok()).await;
    let early = client.ask_until(Method::GET, path, None, |response| response.text.contains("damaged")).await;
    assert_eq!((early.status, early.error()), (503, "unavailable"), "{early:?}");
    (1..3).for_each(|node| cluster.resume(node));
    assert_eq!(text_of(&client.get_served(path).await.expect(200).json["events"][0]), text);
}
