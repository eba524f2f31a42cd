//! Restarts a node on its files, with and without its index.

use std::path::Path;
use std::sync::Arc;

use super::{RecoverySettings, recover, request_rebuild};
use crate::conversation::Outcome;
use crate::journal::Disk;
use crate::metrics::Metrics;
use crate::raft::testing::{
    GROUPS, append, check_lists, crash, dump_all, fill, group_of, id, journal_options, lose_index, numbered,
    open_disk, recovery_settings, start, start_with, stop, write,
};
use crate::store::{Batch, Failure, Index, SledIndex, StoreError, head_key};

/// How many conversations the recovery test reads. The last one is never created.
const CONVERSATIONS: usize = 19;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_recovers_with_and_without_its_index() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    fill(&node, 0, 6).await;
    node.checkpoint().await;
    fill(&node, 6, 12).await;
    // Checkpoints must work while entries are written.
    let writing = async {
        for n in (12..18).rev() {
            fill(&node, n, n + 1).await;
        }
    };
    let checkpointing = async {
        for _ in 0..5 {
            node.checkpoint().await;
            tokio::task::yield_now().await;
        }
    };
    tokio::join!(writing, checkpointing);
    let before = dump_all(&node, CONVERSATIONS);
    assert_eq!(before[CONVERSATIONS - 1], "absent");
    check_lists(&node).await;
    // This is not a shutdown: what came after the last checkpoint is only in the journal.
    crash(node).await;

    let node = start(dir.path()).await;
    assert_eq!(node.shared.metrics.index_rebuilds.get(), 0);
    assert_eq!(dump_all(&node, CONVERSATIONS), before);
    check_lists(&node).await;
    let again = write(&node, 7, append(&numbered("message 7", 150), Some(1))).await;
    assert!(
        matches!(again, Outcome::Appended { first_seq: 1, last_seq: 150, deduped: true, .. }),
        "{again:?}"
    );
    stop(node).await;

    lose_index(dir.path());
    let node = start(dir.path()).await;
    assert_eq!(node.shared.metrics.index_rebuilds.get(), 1);
    assert_eq!(dump_all(&node, CONVERSATIONS), before);
    check_lists(&node).await;
    stop(node).await;

    let node = start(dir.path()).await;
    assert_eq!(node.shared.metrics.index_rebuilds.get(), 0);
    assert_eq!(dump_all(&node, CONVERSATIONS), before);
    for group in node.hosted() {
        group.store.ensure_verified().unwrap();
    }
    node.shutdown().await;
}

/// Removes conversation 1 from the index of a stopped node.
fn lose_a_record(dir: &Path) {
    let index = SledIndex::open(&dir.join("index"), 1 << 20).unwrap();
    let mut batch = Batch::default();
    batch.remove(head_key(1, &id(1)));
    index.write(batch).unwrap();
}

/// Recovers after a reboot and then crashes. A lost record shows whether recovery has verified the index.
fn is_verified_after_a_reboot(dir: &Path) -> bool {
    lose_a_record(dir);
    let settings = RecoverySettings { boot_id: "next boot".into(), ..recovery_settings(dir, GROUPS) };
    let disk: Arc<dyn Disk> = open_disk(dir);
    let recovered = recover(&settings, &journal_options(), &disk, &Metrics::new()).unwrap();
    recovered.journal.shutdown();
    recovered.rebuilt.is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_reboot_the_index_is_verified_first_unless_the_last_run_stopped_cleanly() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let note = dir.join("index.synced");
    let node = start(dir).await;
    fill(&node, 0, 4).await;
    stop(node).await;
    let old_note = std::fs::read(&note).unwrap();
    assert!(!is_verified_after_a_reboot(dir));
    assert!(is_verified_after_a_reboot(dir), "the note counts only once");

    crash(start(dir).await).await;
    assert!(is_verified_after_a_reboot(dir));

    let node = start(dir).await;
    fill(&node, 4, 5).await;
    crash(node).await;
    std::fs::write(&note, old_note).unwrap();
    assert!(is_verified_after_a_reboot(dir), "an older version has run and left the note");
}

/// The index may lose records without an error. So the node must never report "not found" just because the
/// index has no record.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_that_lost_a_record_stops_the_node_and_asks_for_a_rebuild() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    fill(&node, 0, 4).await;
    let before = dump_all(&node, 4);
    stop(node).await;
    lose_a_record(dir.path());

    let failure = Failure::default();
    let node = start_with(dir.path(), failure.clone()).await;
    let rejected = group_of(&node, 1).store.read(&id(1), |c, _| c.version());
    assert!(matches!(rejected, Err(StoreError::Disagrees { group: 1, .. })), "{rejected:?}");
    let reason = failure.raised().await;
    assert!(reason.rebuild_index, "{reason:?}");
    stop(node).await;

    request_rebuild(&dir.path().join("index"), &reason.text);
    let node = start(dir.path()).await;
    assert_eq!(node.shared.metrics.index_rebuilds.get(), 1);
    assert_eq!(dump_all(&node, 4), before);
    node.shutdown().await;
}
