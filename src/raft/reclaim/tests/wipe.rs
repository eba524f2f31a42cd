//! Wipes on real files: what is gone afterwards, what stays, and what holds one up.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use support::files::is_in_a_file;
use tokio::time::timeout;

use super::super::wipe::retry_pause;
use super::{churn, settle};
use crate::clock::now_ms;
use crate::conversation::{Action, Command, Outcome};
use crate::raft::node::Node;
use crate::raft::testing::{
    PATIENCE, append, check_lists, crash, dump, dump_all, fill, group_of, hold_up, id, lose_index, put,
    start, stop, write,
};
use crate::raft::types::Proposal;
use crate::store::WipeReport;

const CONVERSATIONS: usize = 9;

fn set(fruit: &str) -> Action {
    Action::PatchMetadata { patch: format!(r#"{{"fruit":"{fruit}"}}"#).into() }
}

async fn filled(dir: &Path) -> Node {
    let node = start(dir).await;
    fill(&node, 0, CONVERSATIONS - 1).await;
    node
}

/// Waits until the report of a node has something.
async fn reported<T>(node: &Node, what: impl Fn(WipeReport) -> Option<T>) -> T {
    let found = async {
        loop {
            match what(node.wipe_report()) {
                Some(found) => return found,
                None => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    timeout(PATIENCE, found).await.expect("it is never reported")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_replaced_is_in_no_file_and_everything_else_stays() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = filled(dir.path()).await;
    for (round, old) in ["quince", "medlar", "sorb"].into_iter().enumerate() {
        write(&node, 2, set(old)).await;
        node.checkpoint().await;
        write(&node, 2, set("kept")).await;
        let before = dump_all(&node, CONVERSATIONS);
        assert!(is_in_a_file(&dir.path().join("journal"), old));
        assert!(is_in_a_file(dir.path(), "kept"));

        // Nothing else is written, so the wipe itself has to get the last segment out of use.
        node.wipe().await.unwrap();
        assert!(!is_in_a_file(dir.path(), old), "{old} is still there");
        assert_eq!(dump_all(&node, CONVERSATIONS), before);
        check_lists(&node).await;
        for group in node.hosted() {
            group.store.ensure_verified().unwrap();
        }
        write(&node, round, append(&[format!("after wipe {round}")], None)).await;
        let before = dump_all(&node, CONVERSATIONS);
        crash(node).await;

        if round > 0 {
            lose_index(dir.path());
        }
        node = start(dir.path()).await;
        assert_eq!(node.shared.metrics.index_rebuilds.get(), u64::from(round > 0));
        assert_eq!(dump_all(&node, CONVERSATIONS), before);
        check_lists(&node).await;
    }
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_erased_is_in_no_file_and_stays_erased() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = filled(dir.path()).await;
    write(&node, 2, set("quince")).await;
    node.checkpoint().await;
    // The key of a record may be shortened in the index, so look for the name where it is whole.
    let name = id(2).to_string();
    assert!([&*name, "quince", "message 2.7"].iter().all(|word| is_in_a_file(dir.path(), word)));
    let Outcome::Erased { index } = write(&node, 2, Action::Erase).await else { panic!("it exists") };
    assert!(!node.wipe_report().has_wiped(2, index) && node.wipe_report().due_at.is_some());
    for is_late in [false, true] {
        if is_late {
            // Its name gets into the log once more.
            write(&node, 2, Action::Tombstone).await;
            assert!(node.wipe_report().due_at.is_some() && is_in_a_file(dir.path(), &name));
        }
        node.wipe().await.unwrap();
        for word in [&*name, "quince", "message 2.7"] {
            assert!(!is_in_a_file(dir.path(), word), "{word} is still there");
        }
        assert!(node.wipe_report().has_wiped(2, index) && node.wipe_report().due_at.is_none());
        let before = dump_all(&node, CONVERSATIONS);
        assert_eq!(before[2], "absent");
        crash(node).await;
        lose_index(dir.path());
        node = start(dir.path()).await;
        assert_eq!(dump_all(&node, CONVERSATIONS), before);
        assert_eq!(node.wipe_report().due_at, None, "it is known to be gone");
    }
    assert_eq!(write(&node, 2, Action::Erase).await, Outcome::Erased { index });
    let created = write(&node, 2, put()).await;
    assert!(
        matches!(created, Outcome::Settled { created: true, description, .. } if description.version > 150)
    );
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_a_crash_has_left_in_the_lists_is_in_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let node = filled(dir.path()).await;
    let erased = id(777);
    node.shared.lists.add_stale(&erased);
    node.checkpoint().await;
    assert!(is_in_a_file(dir.path(), erased.as_str()));
    node.wipe().await.unwrap();
    assert!(!is_in_a_file(dir.path(), erased.as_str()));
    check_lists(&node).await;
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wipe_writes_no_more_than_it_frees() {
    let dir = tempfile::tempdir().unwrap();
    let node = filled(dir.path()).await;
    churn(&node, 40).await;
    settle(&node).await;
    node.wipe().await.unwrap();
    let metrics = &node.shared.metrics;
    let written = metrics.reclaim_written_bytes_total.get();
    let freed = metrics.reclaimed_bytes_total.get();
    assert!(0 < written && written <= freed, "{written} bytes were written and {freed} freed");
    stop(node).await;
}

/// Reads, appends and checkpoints go on, and a later start finds all of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_node_works_on_during_wipes() {
    let dir = tempfile::tempdir().unwrap();
    let node = filled(dir.path()).await;
    let writing = async {
        for n in 0..300 {
            write(&node, n % CONVERSATIONS, append(&[format!("meanwhile {n}")], None)).await;
            if n % 20 == 0 {
                node.checkpoint().await;
                assert_eq!(dump_all(&node, CONVERSATIONS).len(), CONVERSATIONS);
            }
        }
    };
    let wiping = async {
        for _ in 0..3 {
            node.wipe().await.unwrap();
        }
    };
    tokio::join!(writing, wiping);
    let before = dump_all(&node, CONVERSATIONS);
    crash(node).await;
    lose_index(dir.path());
    let node = start(dir.path()).await;
    assert_eq!(dump_all(&node, CONVERSATIONS), before);
    stop(node).await;
}

/// Otherwise the entry would be in no local snapshot, and its segment would be gone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wipe_waits_for_entries_that_are_not_applied() {
    let dir = tempfile::tempdir().unwrap();
    let node = Arc::new(filled(dir.path()).await);
    let group = group_of(&node, 2);
    let held = hold_up(&group).await;
    let last = || group.log.with(|log| log.last().map(|last| last.index));
    let before = last();
    let command = Command::new(id(2), 1_000, append(&["late".to_owned()], None));
    let proposal = Proposal { command: command.encode(), at: None };
    group.raft.client_write_ff(proposal, None).await.unwrap();
    while last() == before {
        tokio::task::yield_now().await;
    }
    let oldest = node.journal.stats().oldest_segment;
    let wiping = tokio::spawn({
        let node = node.clone();
        async move { node.wipe().await }
    });
    let why = reported(&node, |report| report.waits_for).await;
    assert!(why.contains("group 2 "), "{why}");
    assert_eq!(node.journal.stats().oldest_segment, oldest);
    drop(held);
    wiping.await.unwrap().unwrap();
    assert!(node.journal.stats().oldest_segment > oldest);
    assert_eq!(node.wipe_report().waits_for, None);
    let before = dump_all(&node, CONVERSATIONS);
    assert!(before[2].contains("late"));
    drop(group);
    crash(Arc::into_inner(node).unwrap()).await;
    lose_index(dir.path());
    let node = start(dir.path()).await;
    assert_eq!(dump_all(&node, CONVERSATIONS), before);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_removed_replica_left_is_scheduled_and_wiped() {
    let dir = tempfile::tempdir().unwrap();
    let node = filled(dir.path()).await;
    write(&node, 1, put()).await;
    write(&node, 1, append(&["quince".to_owned()], None)).await;
    assert_eq!(node.wipe_report().due_at, None);
    // The next start meets this entry once more. The replica that comes then has not applied it.
    let erase = Command::new(id(5), now_ms(), Action::Erase);
    group_of(&node, 5).write(erase.encode()).await.unwrap();
    node.unhost(1).await.unwrap();
    let others = |node: &Node| [0, 2, 3].map(|n| dump(&group_of(node, n).store, n));
    let before = others(&node);
    stop(node).await;

    // Starting a test node creates group 1 again, as another replica would come back.
    let node = start(dir.path()).await;
    let report = node.wipe_report();
    assert!(report.due_at.is_some() && !report.has_wiped(1, 0) && is_in_a_file(dir.path(), "quince"));
    node.wipe().await.unwrap();
    let report = node.wipe_report();
    assert!(report.due_at.is_none() && report.has_wiped(1, 0) && !is_in_a_file(dir.path(), "quince"));
    assert_eq!(others(&node), before);
    stop(node).await;
}

#[test]
fn a_failed_wipe_is_tried_again_within_the_promised_time() {
    let pauses = |erase_within| [0, 1, 99].map(|failures| retry_pause(failures, erase_within).as_secs());
    assert_eq!(pauses(Duration::from_secs(24 * 3_600)), [5, 10, 3_600]);
    assert_eq!(pauses(Duration::from_secs(60)), [5, 6, 6]);
    assert_eq!(pauses(Duration::from_secs(1)), [1, 1, 1]);
}
