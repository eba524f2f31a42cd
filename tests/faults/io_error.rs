//! A disk that fails under load: a failed write or fsync ends the process. Pending appends get the response
//! that their outcome is unknown, and no acknowledged event is lost.

use std::time::Duration;

use support::client::Client;
use support::faults::{Injected, calls, can_trace};
use support::ledger::Ledger;
use support::{create_conversations, small_node, test_dir};

/// Far more time than flushing, responding and exiting take.
const EXIT_MAX: Duration = Duration::from_secs(30);

/// The thread that writes and syncs the journal.
const JOURNAL_WRITER: &str = "journal-writer";

/// The call hangs for this long before it fails. The journal also writes without an append, so otherwise no
/// client might be waiting.
const HANG: Duration = Duration::from_secs(1);

async fn broken_under_load(calls: &str, error: &str) {
    if !can_trace() {
        return;
    }
    let dir = test_dir();
    let node = small_node(&dir);
    let ledger = Ledger::default();
    let mut process = node.start().unwrap();
    let client = Client::of(&process);
    let conversations = create_conversations(&client, "broken", 16).await;
    let writers = ledger.write(&client, &conversations, 16);
    ledger.acknowledged_more(&writers, 50).await;
    let fault = format!("error={error}:delay_enter={}:when=20+", HANG.as_micros());
    let injected = Injected::into_thread(&process, JOURNAL_WRITER, calls, &fault);
    let Some(status) = process.wait_exit(EXIT_MAX) else {
        panic!("a server whose disk broke still runs; its log ends:\n{}", process.log_end());
    };
    drop(injected);
    writers.ended().await;
    assert!(status.code().is_some_and(|code| code != 0), "it ended with {status}");
    let counts = ledger.counts();
    let log = process.log_end();

    let process = node.start().unwrap();
    ledger.check(&Client::of(&process)).await;
    assert!(counts.unknown > 0, "no pending append got a response: {counts:?}; the log ends:\n{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_sync() {
    broken_under_load("fdatasync", "EIO").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_write() {
    broken_under_load(calls::WRITE, "EIO").await;
}
