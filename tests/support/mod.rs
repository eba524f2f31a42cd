//! Code that integration tests share: the server as a process, clients, faults, and a record of what was
//! acknowledged.

#![allow(dead_code)] // Every test is its own crate and uses only a part of this.

pub(crate) mod client;
pub(crate) mod clock;
pub(crate) mod cluster;
pub(crate) mod faults;
pub(crate) mod files;
pub(crate) mod golden;
pub(crate) mod ids;
pub(crate) mod ledger;
pub(crate) mod netns;
pub(crate) mod ports;
pub(crate) mod postgres;
pub(crate) mod process;
pub(crate) mod python;
pub(crate) mod recording;
pub(crate) mod rich;
pub(crate) mod rng;
pub(crate) mod stream;

use process::{Node, START_MAX};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use uuid::Uuid;

/// A directory for the servers of one test, on the disk of the build directory instead of a tmpfs. It is kept
/// if `FASTPACA_TEST_KEEP` is set.
pub(crate) fn test_dir() -> TempDir {
    tempfile::Builder::new()
        .prefix("test-")
        .disable_cleanup(std::env::var_os("FASTPACA_TEST_KEEP").is_some())
        .tempdir_in(env!("CARGO_TARGET_TMPDIR"))
        .expect("the build directory is writable")
}

/// A server in this directory with [`small_settings`].
pub(crate) fn small_node(dir: &TempDir) -> Node {
    small_settings(Node::in_dir(dir.path()))
}

/// Settings with small files, so that a short test fills segments and makes checkpoints, and the server
/// starts quickly.
pub(crate) fn small_settings(node: Node) -> Node {
    node.with_env("FASTPACA_BODY_MAX_BYTES", "256KiB")
        .with_env("FASTPACA_BATCH_BODY_MAX_BYTES", "256KiB")
        .with_env("FASTPACA_SEGMENT_BYTES", "1MiB")
        .with_env("FASTPACA_CHECKPOINT_BYTES", "1MiB")
        .with_env("FASTPACA_CHECKPOINT_INTERVAL_MS", "1000")
        .with_env("FASTPACA_DISK_RESERVE_BYTES", "1MiB")
        .with_env("FASTPACA_TOKEN_ESTIMATOR", "chars:4")
}

/// The number of cycles of a test: `FASTPACA_TEST_CYCLES`, or else the number for CI.
pub(crate) fn cycles(in_ci: u64) -> u64 {
    match std::env::var("FASTPACA_TEST_CYCLES") {
        Ok(cycles) => cycles.parse().expect("FASTPACA_TEST_CYCLES is a number"),
        Err(_) => in_ci,
    }
}

/// Waits until something is so. Panics with its description if it takes longer than [`START_MAX`].
pub(crate) async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + START_MAX;
    while !is_so().await {
        assert!(Instant::now() < deadline, "waited for: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// A word that is nowhere else.
pub(crate) fn word() -> String {
    Uuid::new_v4().simple().to_string()
}

/// Creates the conversations `name-0`, `name-1` and so on.
pub(crate) async fn create_conversations(client: &client::Client, name: &str, count: usize) -> Vec<String> {
    let ids: Vec<String> = (0..count).map(|number| format!("{name}-{number}")).collect();
    for id in &ids {
        client.create(id).await;
    }
    ids
}
