//! What remains of a replica after it was removed.

use crate::raft::log::codec::{Checkpoint, GroupCheckpoint};
use crate::raft::log::group_log::GroupLog;
use crate::raft::snapshots::snapshot;
use crate::raft::testing::{
    check_lists, crash, dump, dump_all, fill, group_of, lose_index, put, start, start_as, stop, write,
};
use crate::store::Failure;

/// A removed replica leaves nothing that the next replica, which has another id, could take for its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_replica_is_forgotten_for_good() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    fill(&node, 0, 4).await;
    node.checkpoint().await;
    let before = dump_all(&node, 4);
    node.unhost(1).await.unwrap();
    assert!(node.group(1).is_none());
    let empty = node.host(1, 2).await.unwrap();
    assert_eq!((empty.replica(), empty.applied_index()), (2, 0));
    drop(empty);
    let again = node.bootstrap(1, 2, &[(2, 7)].into()).await.unwrap();
    again.led().await.unwrap();
    let (vote, replica) = again.log.with(|log| (log.vote, log.replica));
    assert_eq!((vote.unwrap().leader_id.node_id, replica), (2, 2));
    write(&node, 1, put()).await;
    let mut expected = before.clone();
    expected[1] = dump_all(&node, 4)[1].clone();
    assert_ne!(expected[1], before[1]);
    assert_eq!(dump_all(&node, 4), expected);
    check_lists(&node).await;
    drop(again);
    crash(node).await;

    for (rebuilds, lost) in [(0, false), (1, true)] {
        if lost {
            lose_index(dir.path());
        }
        let node = start_as(dir.path(), Failure::default(), 2).await;
        assert_eq!(node.shared.metrics.index_rebuilds.get(), rebuilds);
        assert_eq!(dump_all(&node, 4), expected);
        check_lists(&node).await;
        stop(node).await;
    }
}

/// A checkpoint that is written while a replica is being removed still contains that replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_checkpoint_says_about_a_removed_replica_does_not_count() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    fill(&node, 0, 4).await;
    let before = dump_all(&node, 4);
    let group = group_of(&node, 1);
    let said = group.log.with(|log| GroupCheckpoint {
        group: 1,
        replica: log.replica,
        vote: log.vote,
        committed: log.committed,
        purged: log.purged,
        last: log.last(),
        applied: None,
    });
    assert!(said.committed.is_some());
    let journal = group.log.journal().clone();
    let from = group.log.with(GroupLog::first_retained).unwrap();
    drop(group);
    node.unhost(1).await.unwrap();
    let stale = Checkpoint { boot_id: "this boot".into(), groups: vec![said] };
    journal.checkpoint(from, &stale.encode()).await.unwrap();
    drop(journal);
    crash(node).await;

    lose_index(dir.path());
    let node = start(dir.path()).await;
    assert_eq!(node.shared.metrics.index_rebuilds.get(), 1);
    // Starting a test node creates group 1 again.
    let after = dump_all(&node, 4);
    assert_eq!([0, 2, 3].map(|n| &after[n]), [0, 2, 3].map(|n| &before[n]));
    assert_ne!(after[1], before[1]);
    node.shutdown().await;
}

/// Other groups make recovery begin in the middle of what the journal has of a removed replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_entries_of_a_removed_replica_ask_for_no_rebuild() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    fill(&node, 0, 4).await;
    // Recovery reads the first entries of a group until every group was purged.
    while node.hosted().iter().any(|group| group.log.with(|log| log.purged.is_none())) {
        for n in 0..4 {
            write(&node, n, put()).await;
        }
        node.checkpoint().await;
    }
    for n in [0, 1, 1] {
        write(&node, n, put()).await;
    }
    let before = dump_all(&node, 4);
    node.unhost(1).await.unwrap();
    node.checkpoint().await;
    crash(node).await;

    let node = start(dir.path()).await;
    assert_eq!(node.shared.metrics.index_rebuilds.get(), 0);
    let after = dump_all(&node, 4);
    assert_eq!([0, 2, 3].map(|n| &after[n]), [0, 2, 3].map(|n| &before[n]));
    assert_eq!(after[1], "absent");
    node.shutdown().await;
}

/// Recovery meets the snapshot that a replica began with, and only then the frame that says it was removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_snapshot_of_a_removed_replica_asks_for_no_rebuild() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    fill(&node, 0, 1).await;
    node.checkpoint().await;
    // Recovery begins with this entry.
    write(&node, 0, put()).await;
    let from = group_of(&node, 0);
    let to = group_of(&node, 1);
    let sent = from.raft.get_snapshot().await.unwrap().unwrap();
    snapshot::install(&to.store, &to.log, &sent.meta, sent.snapshot).await.unwrap();
    drop((from, to));
    node.unhost(1).await.unwrap();
    node.checkpoint().await;
    crash(node).await;

    let node = start(dir.path()).await;
    assert_eq!(node.shared.metrics.index_rebuilds.get(), 0);
    assert_eq!(dump(&group_of(&node, 1).store, 0), "absent");
    node.shutdown().await;
}
