//! Flips one bit in the journal or the index. Every response must be the same as before, or an error with a
//! log line that names the file. It must never be a different response.

use super::index::{all_requests, fill};
use reqwest::Method;
use std::fs;
use std::path::Path;
use support::client::{Client, Response};
use support::files::{copy_dir, files};
use support::process::{Node, Process, START_MAX, StartError};
use support::{cycles, small_node, test_dir};

/// Number of flips per file in CI.
const FLIPS_IN_CI: u64 = 6;

/// The result of a start with damaged files.
#[derive(Debug, PartialEq)]
enum Found {
    /// All responses were the same.
    Nothing,
    /// Some responses were errors, or the server ended. The log names the damaged file.
    Named,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_changes_no_response_silently() {
    let dir = test_dir();
    let node = small_node(&dir);
    let mut process = node.start().unwrap();
    fill(&Client::of(&process)).await;
    let before = responses(&Client::of(&process)).await;
    process.stop();

    let mut named = 0;
    let damaged = ["journal", "index"].map(|part| files(&node.data_dir().join(part)));
    for file in damaged.iter().flatten() {
        let name = file.strip_prefix(node.data_dir()).unwrap();
        // The file ends with unused space, which is zero.
        let used = fs::read(file).unwrap().iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let flips = cycles(FLIPS_IN_CI) as usize;
        for flip in (0..flips.min(used)).map(|flip| used * (2 * flip + 1) / (2 * flips.min(used))) {
            let found = start_flipped(node.data_dir(), name, flip, &before).await;
            eprintln!("{} at {flip} of {used}: {found:?}", name.display());
            assert!(found == Found::Nothing || !name.starts_with("index"), "the index is not worth an error");
            named += usize::from(found == Found::Named);
        }
    }
    assert!(named > 0, "no flip was noticed at all");
}

/// Starts a server with a copy of the files, in which one bit of one file is flipped.
async fn start_flipped(data_dir: &Path, name: &Path, byte: usize, before: &[Response]) -> Found {
    let dir = test_dir();
    let node: Node = small_node(&dir);
    copy_dir(data_dir, node.data_dir());
    let damaged = node.data_dir().join(name);
    let mut bytes = fs::read(&damaged).unwrap();
    bytes[byte] ^= 1 << (byte % 8);
    fs::write(&damaged, bytes).unwrap();

    let mut process = node.spawn().unwrap();
    if !name.starts_with("index") {
        return live(&mut process, before, &name.file_name().unwrap().to_string_lossy()).await;
    }
    // If damage of the index is only found while the server runs, the server stops, and the next start
    // rebuilds the index.
    if live(&mut process, before, r#""rebuild_index":true"#).await == Found::Named {
        let status = process.wait_exit(START_MAX).expect("it does not go on with such an index");
        assert!(!status.success(), "a supervisor would not start it again");
        process = node.spawn().unwrap();
        return live(&mut process, before, "").await;
    }
    Found::Nothing
}

/// Compares the responses of a server that was just started, until it ends. If anything differs, its log must
/// contain `word`.
async fn live(process: &mut Process, before: &[Response], word: &str) -> Found {
    let found = match process.wait_ready(START_MAX) {
        Ok(()) => compare(&Client::of(process), before).await,
        Err(StartError::Exited(status, _)) if !status.success() => Found::Named,
        Err(error) => panic!("{error}"),
    };
    assert!(
        found == Found::Nothing || process.log().contains(word),
        "not a word of {word}:\n{}",
        process.log_end()
    );
    found
}

async fn compare(client: &Client, before: &[Response]) -> Found {
    let mut found = Found::Nothing;
    for (path, before) in all_requests().iter().zip(before) {
        match client.request(Method::GET, path, None).await {
            Ok(after) if after == *before => {}
            Ok(after) => {
                assert_eq!(after.status, 500, "{path}: {after:?} rather than {before:?}");
                found = Found::Named;
            }
            Err(_) => return Found::Named,
        }
    }
    found
}

async fn responses(client: &Client) -> Vec<Response> {
    let mut responses = Vec::new();
    for path in all_requests() {
        responses.push(client.get(&path).await);
    }
    responses
}
