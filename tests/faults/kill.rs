//! Kills the server repeatedly with SIGKILL, under concurrent load and during its start. No acknowledged
//! event is lost or doubled, and every idempotency key keeps its response.

use std::time::Duration;

use support::client::Client;
use support::ledger::Ledger;
use support::{create_conversations, cycles, small_node, test_dir};

const WRITERS: u64 = 8;

#[tokio::test(flavor = "multi_thread")]
async fn killed_under_load_and_while_starting() {
    let dir = test_dir();
    let node = small_node(&dir);
    let ledger = Ledger::default();
    let conversations = create_conversations(&Client::of(&node.start().unwrap()), "crash", 40).await;
    let cycles = cycles(3);
    let mut lost = 0;
    for cycle in 0..cycles {
        // Kill the server during its start, at a different moment in each cycle.
        let mut starting = node.spawn().unwrap();
        tokio::time::sleep(Duration::from_millis(cycle * 67 % 500)).await;
        starting.kill();

        let mut process = node.start().unwrap();
        let client = Client::of(&process);
        ledger.check_logs(&client).await;
        ledger.replay_keys(&client, 7).await;
        let writers = ledger.write(&client, &conversations, WRITERS);
        ledger.acknowledged_more(&writers, 50 + (cycle as usize * 97) % 300).await;
        process.kill();
        writers.ended().await;
        lost += ledger.counts().lost;
    }
    let process = node.start().unwrap();
    ledger.check(&Client::of(&process)).await;
    let present = ledger.counts().acknowledged;
    eprintln!(
        "{cycles} cycles of two kills: {present} appends present once and in order, {lost} of them without a response at first"
    );
}

/// Kills a node right after it has bootstrapped, so that its first checkpoints happen while it creates its
/// replicas.
#[tokio::test(flavor = "multi_thread")]
async fn killed_just_after_bootstrap() {
    for _ in 0..cycles(4) {
        let dir = test_dir();
        let node = small_node(&dir).with_env("FASTPACA_CHECKPOINT_INTERVAL_MS", "250");
        let mut process = node.start().unwrap();
        let ids = create_conversations(&Client::of(&process), "young", 64).await;
        process.kill();
        let process = node.start().unwrap();
        let client = Client::of(&process);
        for id in &ids {
            assert!(client.log(id).await.is_empty(), "{id}");
        }
    }
}
