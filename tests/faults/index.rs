//! The index is disposable: if it is deleted, truncated or overwritten, it is rebuilt from the journal, and
//! every response stays the same.

use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use support::client::{Client, message};
use support::files::files;
use support::process::{Node, START_MAX};
use support::{small_node, test_dir};

const CONVERSATIONS: usize = 12;

/// Fills conversations with settings, policies, compactions, metadata, tombstones, idempotency keys and many
/// events.
pub(super) async fn fill(client: &Client) {
    for number in 0..CONVERSATIONS {
        let path = format!("/v1/conversations/index-{number}");
        let policy = match number % 3 {
            0 => json!({"strategy": "last_n", "config": {"limit": 40}}),
            1 => json!({"strategy": "skip_parts", "config": {"skip_kinds": ["tool"], "limit": 30}}),
            _ => json!({"strategy": "manual"}),
        };
        client.put(&path, &json!({"policy": policy, "metadata": {"number": number}})).await.expect(201);
        for batch in 0..4 {
            let events: Vec<Value> =
                (0..90).map(|event| message(&format!("{number} {batch} {event}"))).collect();
            let body = json!({"events": events, "idempotency_key": format!("batch-{batch}")});
            client.post(&format!("{path}/events"), &body).await.expect(201);
        }
        if number % 2 == 0 {
            let body = json!({"from_seq": 1, "to_seq": 100, "replacement": [message("a summary")]});
            client.post(&format!("{path}/compact"), &body).await.expect(200);
        }
        if number % 5 == 4 {
            client.request(reqwest::Method::DELETE, &path, None).await.unwrap();
        }
    }
}

/// Reads everything from the server, and repeats appends whose keys it must still know.
async fn said(client: &Client) -> Value {
    client.check_listings().await;
    let mut said = vec![client.get("/v1/conversations?limit=1000").await.expect(200).json];
    for number in 0..CONVERSATIONS {
        said.push(client.everything(&format!("index-{number}")).await);
        if number % 5 != 4 {
            let events: Vec<Value> = (0..90).map(|event| message(&format!("{number} 2 {event}"))).collect();
            let body = json!({"events": events, "idempotency_key": "batch-2"});
            said.push(
                client
                    .post(&format!("/v1/conversations/index-{number}/events"), &body)
                    .await
                    .expect(200)
                    .json,
            );
        }
    }
    said.into()
}

/// Requests that read everything.
pub(super) fn all_requests() -> Vec<String> {
    let mut paths = vec!["/v1/conversations?limit=1000".to_owned()];
    for number in 0..CONVERSATIONS {
        let path = format!("/v1/conversations/index-{number}");
        paths.push(format!("{path}/window?explain=true"));
        paths.push(format!("{path}/events?limit=1000"));
        paths.push(path);
    }
    paths
}

fn cut_in_half(file: &Path) {
    let bytes = fs::read(file).unwrap();
    fs::write(file, &bytes[..bytes.len() / 2]).unwrap();
}

/// Replaces the contents by reproducible noise of the same length.
fn overwrite(file: &Path) {
    let len = fs::metadata(file).unwrap().len();
    let noise: Vec<u8> = (0..len).map(|at| (at.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 56) as u8).collect();
    fs::write(file, noise).unwrap();
}

/// Fills a node and stops it gracefully. Returns its responses. A graceful stop writes a checkpoint, so the
/// next start would use the index if it did not notice the damage.
async fn live_once(node: &Node) -> Value {
    let mut process = node.start().unwrap();
    let client = Client::of(&process);
    fill(&client).await;
    let said = said(&client).await;
    process.stop();
    said
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_index_changes_no_response() {
    let dir = test_dir();
    let node = small_node(&dir);
    let before = live_once(&node).await;
    let index = node.data_dir().join("index");
    assert!(!files(&index).is_empty(), "no index at {}", index.display());

    let damages: [(&str, &dyn Fn()); 6] = [
        ("untouched", &|| ()),
        ("deleted", &|| fs::remove_dir_all(&index).unwrap()),
        ("emptied", &|| files(&index).iter().for_each(|file| fs::write(file, b"").unwrap())),
        ("cut in half", &|| files(&index).iter().for_each(|file| cut_in_half(file))),
        ("garbage", &|| files(&index).iter().for_each(|file| overwrite(file))),
        ("replaced by a file", &|| {
            fs::remove_dir_all(&index).unwrap();
            fs::write(&index, b"not a directory").unwrap();
        }),
    ];
    for (name, damage) in damages {
        damage();
        let mut process = node.start().unwrap_or_else(|error| panic!("index {name}: {error}"));
        let client = Client::of(&process);
        let rebuilt = client.metric("fastpaca_index_rebuilds_total").await;
        assert_eq!(
            rebuilt > 0.0,
            name != "untouched",
            "with the index {name}, it was rebuilt {rebuilt} times"
        );
        let after = said(&client).await;
        assert!(
            after == before,
            "with the index {name}, the responses differ:\n{after}\nrather than\n{before}"
        );
        process.stop();
    }
}

/// The storage engine can lose a record without an error. The node counts the records in the background and
/// stops if one is missing.
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_record_stops_the_node_and_the_next_start_rebuilds_the_index() {
    let dir = test_dir();
    let node = small_node(&dir);
    let before = live_once(&node).await;
    {
        let index = sled::open(node.data_dir().join("index")).unwrap();
        let keys = index.iter().keys().map(Result::unwrap);
        let key = keys.into_iter().find(|key| key.windows(7).any(|part| part == b"index-3")).unwrap();
        assert!(index.remove(key).unwrap().is_some());
    }

    let mut process = node.spawn().unwrap();
    let status = process.wait_exit(START_MAX).expect("it does not serve on from such an index");
    assert!(!status.success(), "a supervisor would not start it again");
    assert!(process.log().contains("stopped_by_failure"), "{}", process.log_end());
    let process = node.start().unwrap();
    let client = Client::of(&process);
    assert_eq!(client.metric("fastpaca_index_rebuilds_total").await, 1.0);
    assert_eq!(said(&client).await, before);
}
