//! Code that integration tests and benches share: the server as a process, clients, faults, and a record of
//! what was acknowledged.

#![allow(clippy::unwrap_used, clippy::print_stderr)] // Tests fail by panics, and report on stderr.

pub mod client;
pub mod clock;
pub mod cluster;
pub mod faults;
pub mod files;
pub mod golden;
pub mod ids;
pub mod installed;
pub mod jwt;
pub mod ledger;
pub mod messages;
pub mod netns;
pub mod ports;
pub mod postgres;
pub mod process;
pub mod recording;
pub mod rich;
pub mod rng;
pub mod skip;
pub mod stream;

use process::{Node, START_MAX};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use uuid::Uuid;

/// The root of the repository.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in tests/support")
}

/// The directory of the running test's profile, such as `target/debug`. Cargo tells only the tests
/// themselves, not the crates that they use.
fn profile_dir() -> PathBuf {
    let test = std::env::current_exe().expect("the test's program has a path");
    test.ancestors().nth(2).expect("tests are in PROFILE/deps").to_owned()
}

/// A directory for the servers of one test, on the disk of the build directory instead of a tmpfs. It is kept
/// if `FASTPACA_TEST_KEEP` is set.
pub fn test_dir() -> TempDir {
    let parent = profile_dir().with_file_name("tmp");
    std::fs::create_dir_all(&parent).expect("the build directory is writable");
    tempfile::Builder::new()
        .prefix("test-")
        .disable_cleanup(std::env::var_os("FASTPACA_TEST_KEEP").is_some())
        .tempdir_in(parent)
        .expect("the build directory is writable")
}

/// A server in this directory with [`small_settings`].
pub fn small_node(dir: &TempDir) -> Node {
    small_settings(Node::in_dir(dir.path()))
}

/// Settings with small files, so that a short test fills segments and makes checkpoints, and the server
/// starts quickly.
pub fn small_settings(node: Node) -> Node {
    node.with_env("FASTPACA_BODY_MAX_BYTES", "256KiB")
        .with_env("FASTPACA_BATCH_BODY_MAX_BYTES", "256KiB")
        .with_env("FASTPACA_SEGMENT_BYTES", "1MiB")
        .with_env("FASTPACA_CHECKPOINT_BYTES", "1MiB")
        .with_env("FASTPACA_CHECKPOINT_INTERVAL_MS", "1000")
        .with_env("FASTPACA_DISK_RESERVE_BYTES", "1MiB")
        .with_env("FASTPACA_TOKEN_ESTIMATOR", "chars:4")
}

/// Settings with which a wipe soon follows each erasure, and seals all conversations.
pub fn sealing(node: Node) -> Node {
    node.with_env("FASTPACA_ERASE_WITHIN_MS", "1000").with_env("FASTPACA_SEAL_AFTER_MS", "0")
}

/// The number of cycles of a test: `FASTPACA_TEST_CYCLES`, or else the number for CI.
pub fn cycles(in_ci: u64) -> u64 {
    match std::env::var("FASTPACA_TEST_CYCLES") {
        Ok(cycles) => cycles.parse().expect("FASTPACA_TEST_CYCLES is a number"),
        Err(_) => in_ci,
    }
}

/// Waits until something is so. Panics with its description if it takes longer than [`START_MAX`].
pub async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + START_MAX;
    while !is_so().await {
        assert!(Instant::now() < deadline, "waited for: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// A word that is nowhere else.
pub fn word() -> String {
    Uuid::new_v4().simple().to_string()
}

/// Creates the conversations `name-0`, `name-1` and so on.
pub async fn create_conversations(client: &client::Client, name: &str, count: usize) -> Vec<String> {
    let ids: Vec<String> = (0..count).map(|number| format!("{name}-{number}")).collect();
    for id in &ids {
        client.create(id).await;
    }
    ids
}
