//! Appends, windows, compactions and slow streams at the same time. Memory must not grow, no response may be
//! an error, and the logs must be complete.

use serde_json::json;
use std::time::{Duration, Instant};
use support::client::{Client, message};
use support::ledger::Ledger;
use support::process::resident_bytes;
use support::stream::{Next, Stream};
use support::{create_conversations, small_node, test_dir};

/// `FASTPACA_TEST_SOAK_SECONDS` replaces this.
const SECONDS: u64 = 120;

/// How much memory may still grow after the first third, because of caches.
const GROWTH_MAX: f64 = 1.25;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: cargo test --test faults -- --ignored"]
async fn everything_concurrently() {
    let seconds =
        std::env::var("FASTPACA_TEST_SOAK_SECONDS").map_or(SECONDS, |seconds| seconds.parse().unwrap());
    let dir = test_dir();
    // With small caches, a third of the time is enough to fill them.
    let node = small_node(&dir)
        .with_env("FASTPACA_RECORD_CACHE_BYTES", "4MiB")
        .with_env("FASTPACA_MESSAGE_CACHE_BYTES", "4MiB")
        .with_env("FASTPACA_WINDOW_CACHE_BYTES", "4MiB")
        .with_env("FASTPACA_INDEX_CACHE_BYTES", "4MiB");
    let process = node.start().unwrap();
    let client = Client::of(&process);
    let conversations = create_conversations(&client, "soak", 200).await;
    let end = Instant::now() + Duration::from_secs(seconds);

    let ledger = Ledger::default();
    let writers = ledger.write(&client, &conversations, 8);
    let readers: Vec<_> =
        (0..4).map(|reader| tokio::spawn(read(client.clone(), conversations.clone(), reader, end))).collect();
    let mut streams = Vec::new();
    for id in conversations.iter().take(8) {
        let stream = Stream::open(&process, id, 0).await.unwrap();
        streams.push(tokio::spawn(follow(stream, client.clone(), id.clone(), end)));
    }
    tokio::time::sleep(Duration::from_secs(seconds / 3)).await;
    let early = resident_bytes(process.pid()).unwrap();
    while Instant::now() < end {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let late = resident_bytes(process.pid()).unwrap();
    writers.stop().await;
    for task in readers.into_iter().chain(streams) {
        task.await.unwrap();
    }
    eprintln!("resident {early} bytes after a third, {late} at the end; {:?}", ledger.counts());
    assert!(
        late as f64 <= early as f64 * GROWTH_MAX,
        "resident {early} bytes after a third, {late} at the end"
    );
    let counts = ledger.counts();
    assert_eq!((counts.not_applied, counts.unknown, counts.lost), (0, 0, 0), "{counts:?}");
    ledger.check_logs(&client).await;
}

/// Reads windows and pages. Sometimes it compacts, which does not change the logs.
async fn read(client: Client, conversations: Vec<String>, reader: usize, end: Instant) {
    let mut round = reader;
    while Instant::now() < end {
        let path = format!("/v1/conversations/{}", conversations[round * 7 % conversations.len()]);
        client.get(&format!("{path}/window")).await.expect(200);
        client.get(&format!("{path}/tail?limit=50")).await.expect(200);
        let last_seq = client.get(&path).await.expect(200).json["last_seq"].as_u64().unwrap();
        if round.is_multiple_of(50) && last_seq > 0 {
            let body = json!({"from_seq": 1, "to_seq": last_seq, "replacement": [message("so far")]});
            client.post(&format!("{path}/compact"), &body).await.expect(200);
        }
        round += 4;
    }
}

/// Reads a stream more slowly than it is written. Every version must arrive once and in order, up to the last
/// one written before `end`.
async fn follow(mut stream: Stream, client: Client, id: String, end: Instant) {
    let mut version = 0;
    let mut target = None;
    while target.is_none_or(|target| version < target) {
        if target.is_none() && Instant::now() >= end {
            let response = client.get(&format!("/v1/conversations/{id}")).await.expect(200).json;
            target = response["version"].as_u64();
            continue;
        }
        let wait = end.saturating_duration_since(Instant::now());
        let next = match target {
            None => match tokio::time::timeout(wait, stream.next_whenever()).await {
                Ok(next) => next,
                Err(_) => continue,
            },
            Some(_) => stream.next().await,
        };
        let Next::Frame(frame) = next else {
            panic!("a stream ended unexpectedly after version {version}: {next:?}")
        };
        let came = frame["version"].as_u64().unwrap();
        assert!(came == version + 1 || frame["type"] == "window", "after version {version} came {frame}");
        version = version.max(came);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
