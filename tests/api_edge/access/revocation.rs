//! What happens to the open requests of a key when the keys file changes.

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use super::{Guarded, ROOT, get, keys_file, secret, token};
use crate::harness::PATIENCE;
use crate::replies::Reply;
use crate::replies::pipes::last_words;

const WRITER: (&str, &str) = ("writer", r#"rights = ["write"]"#);

impl Guarded {
    pub(super) fn set_keys(&self, keys: &[(&str, &str)]) {
        fastpaca::files::replace(&self.file, keys_file(keys).as_bytes()).unwrap();
    }
}

async fn until(condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, polling).await.unwrap();
}

#[tokio::test]
async fn removing_a_key_ends_its_long_running_requests() {
    let node = Guarded::start(&[WRITER], |config| config.segment_bytes = 64 << 20);
    let root = node.client(ROOT);
    let backend = node.client(secret("writer"));
    let reply = Reply::at(&backend, "text").await;
    let id = &reply.id;
    let browser = node.client(token("writer", json!({"conversation": id})));
    // More than the socket buffers hold.
    root.create("long").await;
    for _ in 0..24 {
        root.say("long", &"x".repeat(1_000_000), 1).await;
    }
    let export = backend.request(Method::GET, "long/events").header("accept", "application/x-ndjson");
    let export = export.send().await.unwrap();
    let pipe = reply.open_pipe("data: before\n\n").await;
    let stream = browser.request(Method::GET, &format!("{id}/replies/r/stream")).send().await.unwrap();
    let paths = [format!("{id}/events?cursor=1&wait=50"), format!("{id}/replies/r?wait=50")];
    let waits = join_all(paths.iter().flat_map(|path| [backend.get(path), browser.get(path)]));
    let removal = async {
        let all_wait = |metrics: &str| {
            ["\nfastpaca_streams 3\n", "\nfastpaca_reply_readers 3\n"]
                .iter()
                .all(|line| metrics.contains(line))
        };
        until(async || all_wait(&get(&root, "/metrics").await.text)).await;
        node.set_keys(&[]);
    };

    for response in tokio::join!(waits, removal).0 {
        response.fails(401, "unauthorized");
    }
    assert_eq!(last_words(pipe).await["error"], "unauthorized");
    assert!(stream.bytes().await.is_err() && export.bytes().await.is_err());
    assert_eq!(root.get(&format!("{id}/replies/r")).await.json["next"], 1, "the reply stays open");
}

#[tokio::test]
async fn a_new_rate_limit_applies_to_known_tokens_and_ends_no_pipe() {
    let node = Guarded::start(&[WRITER], |_| {});
    let reply = Reply::at(&node.client(secret("writer")), "text").await;
    let browser = node.client(token("writer", json!({"conversation": reply.id})));
    browser.get(&reply.id).await.expect(200);
    let mut pipe = reply.open_pipe("data: before\n\n").await;

    node.set_keys(&[("writer", "rights = [\"write\"]\nrequests_per_second = 1")]);
    until(async || browser.get(&reply.id).await.text.contains("This key has sent too many")).await;
    pipe.write_all(b"0\r\n\r\n").await.unwrap();
    let outcome = node.client(ROOT).get(&format!("{}/replies/r?wait=50", reply.id)).await;
    assert_eq!(outcome.json["status"], "completed");
}
