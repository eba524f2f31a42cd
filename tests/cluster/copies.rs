//! A message's body is on each disk once, however many copies of it a conversation has.

use std::path::Path;

use memchr::memmem;
use serde_json::json;
use support::client::{Client, message};
use support::cluster::{Cluster, Shape};
use support::files::contents;
use support::process::{Node, program, server};
use support::{sealing, small_settings, test_dir, until};

use crate::ONE_AT_A_TIME;

const CHAT: &str = "/v1/conversations/chat";
/// The texts of the two branches.
const TEXTS: [&str; 3] = ["first-question", "first-reply", "second-question"];

#[tokio::test(flavor = "multi_thread")]
async fn switches_wipes_forks_snapshots_and_restores_keep_each_body_once() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster =
        Cluster::prepare(Shape { seals: true, ..Shape::of(3) }, 0).expect("loopback needs nothing special");
    cluster.start_all();
    cluster.wait_ready();
    let client = cluster.client(0);
    let [question, reply, edited] = TEXTS.map(message);
    client
        .post(&format!("{CHAT}/events"), &json!({"create": {}, "events": [question, reply]}))
        .await
        .expect(201);
    client.post(&format!("{CHAT}/events"), &json!({"rewind_to": 0, "event": edited})).await.expect(201);
    for to_seq in [2, 3].repeat(500) {
        assert!(client.post(&format!("{CHAT}/switch"), &json!({"to_seq": to_seq})).await.is_success());
    }
    client.wipe().await;
    assert_eq!(counts(cluster.members[0].node.data_dir()), [1; 3]);

    let at_seq = client.get(CHAT).await.expect(200).json["last_seq"].take();
    assert_eq!(at_seq, 1_503);
    client
        .put("/v1/conversations/fork", &json!({"fork_of": {"id": "chat", "at_seq": at_seq}}))
        .await
        .expect(201);
    let dir = cluster.members[0].node.data_dir().to_owned();
    until("the fork has its bodies", async || counts(&dir).iter().all(|count| *count > 1)).await;
    assert_eq!(counts(&dir), [2; 3]);

    // The wipe has purged the logs, so the new node gets snapshots.
    cluster.kill(2);
    cluster.wipe(2);
    cluster.set(2, "FASTPACA_REPLACE", "true");
    cluster.spawn(2);
    cluster.wait_ready();
    cluster.wait_logged(2, &["snapshot_begins"]).await;
    assert_eq!(cluster.compare_digests().await, Vec::<String>::new());
    assert_eq!(counts(cluster.members[2].node.data_dir()), [2; 3]);

    // A backup has a body for each copy. They become one when the journal is next reclaimed.
    let dir = test_dir();
    let node = sealing(small_settings(Node::in_dir(dir.path())));
    let restored = node.start().unwrap();
    let backup = dir.path().join("backup");
    let url = format!("http://{}", cluster.addresses().all()[0]);
    for (arguments, url) in [(&["backup"][..], url), (&["restore", "--from-backup"], restored.url(""))] {
        let output =
            program(&server()).args(arguments).arg(&backup).env("FASTPACA_URL", url).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let there = Client::of(&restored);
    there.wipe().await;
    assert_eq!(counts(node.data_dir()), [2; 3]);
    assert_eq!(there.log("chat").await, client.log("chat").await);
}

/// How often each text is in the files of a node.
fn counts(dir: &Path) -> [usize; 3] {
    let contents = contents(dir);
    TEXTS.map(|text| contents.iter().map(|bytes| memmem::find_iter(bytes, text).count()).sum())
}
