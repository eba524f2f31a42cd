//! A node whose log goes to a pipe: it serves and exits while nobody reads, and accounts for every line.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::Command;
use std::thread;

use serde_json::Value;
use support::client::Client;
use support::ports::free_port;
use support::process::{Process, START_MAX, get, probe};
use support::{small_node, test_dir, until};
use tempfile::TempDir;

/// A line of the access log has the ID twice, once percent-encoded. So it takes over 2 KiB.
const ID_BYTES: usize = 512;
/// This many such lines overflow the pipe and the node's queue of 4 MiB.
const OVERFLOWING_LINES: u64 = 3_000;

/// Starts a node that logs every request to a pipe. Returns it with its address and the pipe's reading end.
async fn start(dir: &TempDir) -> (Process, SocketAddr, File) {
    let pipe = dir.path().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let node = small_node(dir)
        .with_env("FASTPACA_LISTEN", address.to_string())
        .with_env("FASTPACA_ACCESS_LOG", "all");
    let redirect = ["sh", "-c", r#"exec "$1" >"$0" 2>&1"#, pipe.to_str().unwrap()].map(String::from);
    let process = node.spawn_under(&redirect).unwrap();
    let reader = File::open(pipe).unwrap();
    until("it is ready", async || probe(address, "/health/ready").ok() == Some(200)).await;
    Client::at(address, START_MAX).create(&"x".repeat(ID_BYTES)).await;
    (process, address, reader)
}

fn long_path() -> String {
    format!("/v1/conversations/{}", "%78".repeat(ID_BYTES))
}

/// Makes the node log this many long lines.
fn log_lines(address: SocketAddr, lines: u64) {
    let path = long_path();
    for _ in 0..lines {
        assert_eq!(get(address, &path, START_MAX).unwrap().0, 200);
    }
}

/// Stops the node, and only then begins to read its log.
fn stop_and_read(mut process: Process, reader: File) -> Vec<Value> {
    process.terminate();
    let reading = thread::spawn(|| BufReader::new(reader).lines().map(Result::unwrap).collect::<Vec<_>>());
    assert!(process.wait_exit(START_MAX).unwrap().success());
    reading.join().unwrap().iter().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn count_long_lines(records: &[Value]) -> u64 {
    let path = long_path();
    records.iter().filter(|record| record["path"] == path).count() as u64
}

#[tokio::test]
async fn a_node_serves_and_exits_although_nobody_reads() {
    let dir = test_dir();
    let (mut process, address, _reader) = start(&dir).await;
    log_lines(address, OVERFLOWING_LINES);
    let client = Client::at(address, START_MAX);
    client.create("chat").await;
    client.append("chat", "Still there?").await.expect(201);
    assert!(client.metric("fastpaca_log_lines_dropped_total").await > 0.0);
    process.stop();
}

#[tokio::test]
async fn a_reader_that_pauses_receives_every_line_up_to_the_exit() {
    let dir = test_dir();
    let (process, address, reader) = start(&dir).await;
    log_lines(address, 1_000);
    let records = stop_and_read(process, reader);
    assert_eq!(count_long_lines(&records), 1_000);
    assert!(records.iter().any(|record| record["event"] == "shutdown_finished"));
}

#[tokio::test]
async fn the_log_says_how_many_lines_it_lacks() {
    let dir = test_dir();
    let (_process, address, reader) = start(&dir).await;
    log_lines(address, OVERFLOWING_LINES);
    // Otherwise the loop below would wait forever.
    assert!(Client::at(address, START_MAX).metric("fastpaca_log_lines_dropped_total").await > 0.0);
    let mut records: Vec<Value> = Vec::new();
    let mut lines = BufReader::new(reader).lines();
    while records.last().is_none_or(|record| record["event"] != "log_lines_dropped") {
        records.push(serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap());
    }
    let dropped = records.last().unwrap()["lines"].as_u64().unwrap();
    assert_eq!(
        Client::at(address, START_MAX).metric("fastpaca_log_lines_dropped_total").await,
        dropped as f64
    );
    // The node may also have dropped a line about its background work.
    assert!(count_long_lines(&records) + dropped >= OVERFLOWING_LINES, "{dropped}");
}
