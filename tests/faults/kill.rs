//! Kills a node right after it has bootstrapped, so that its first checkpoints happen while it creates its
//! replicas. `kill_points.rs` kills one during its start and under load.

use support::client::Client;
use support::{create_conversations, cycles, small_node, test_dir};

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
