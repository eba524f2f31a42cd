//! A group halts on an entry that it cannot apply. The other groups go on, and its data is kept.

use std::time::Duration;

use bytes::Bytes;

use super::super::ReclaimError;
use super::{CONVERSATIONS, churn, filled, oldest};
use crate::conversation::Command;
use crate::raft::node::Node;
use crate::raft::testing::{
    GROUPS, append, check_lists, crash, dump, dump_all, group_of, id, lose_index, put, start, start_with,
    stop, write,
};
use crate::raft::types::Proposal;
use crate::raft::{HostError, WriteFailure};
use crate::store::{Failure, StoreError};

/// Halts group 0 with a panic, after the entry has changed the state. The next start can apply the entry, as
/// a version with a fix would.
async fn halt_by_panic(node: &Node) {
    let group = group_of(node, 0);
    group.store.panic_in_next_entry();
    let command = Command::new(id(4), 1_000, append(&["half applied".into()], None));
    let failed = group.write(command.encode()).await;
    assert!(matches!(&failed, Err(WriteFailure::Unknown(why)) if why.contains("halted")), "{failed:?}");
    assert_eq!(node.halted(), [0]);
    assert!(matches!(group.store.read(&id(4), |_, _| ()), Err(StoreError::Broken { group: 0 })));
}

/// The conversations of the groups that go on.
fn others() -> impl Iterator<Item = usize> {
    (0..CONVERSATIONS).filter(|n| n % usize::from(GROUPS) != 0)
}

fn dump_others(node: &Node) -> Vec<String> {
    others().map(|n| dump(&group_of(node, n).store, n)).collect()
}

async fn write_to_others(node: &Node) {
    for n in others() {
        write(node, n, put()).await;
        write(node, n, append(&["meanwhile".into()], None)).await;
    }
    node.checkpoint().await;
}

/// The state that [`halt_by_panic`] leads to without the panic.
async fn without_panic() -> [String; 2] {
    let dir = tempfile::tempdir().unwrap();
    let node = filled(dir.path()).await;
    write(&node, 4, append(&["not in a checkpoint".into()], None)).await;
    write(&node, 4, append(&["half applied".into()], None)).await;
    let dumps = [0, 4].map(|n| dump(&group_of(&node, n).store, n));
    node.shutdown().await;
    dumps
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_halted_group_loses_nothing_and_goes_on_once_its_entry_can_be_applied() {
    let dir = tempfile::tempdir().unwrap();
    let node = filled(dir.path()).await;
    write(&node, 4, append(&["not in a checkpoint".into()], None)).await;
    let oldest_before = oldest(&node);

    // The group halts after a round has written its local snapshot, and before the checkpoint of that round.
    let slots = &node.reclaimer.slots;
    let next_local_snapshot = slots.get(1).unwrap().turn.lock().await;
    let halting = async {
        let written = &node.shared.metrics.reclaim_written_bytes_total;
        while written.get() == 0 || slots.get(0).unwrap().log.has_local_snapshot() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        halt_by_panic(&node).await;
        drop(next_local_snapshot);
    };
    let (reclaimed, ()) = tokio::join!(node.reclaim(), halting);
    assert!(matches!(reclaimed, Err(ReclaimError::Halted(0))), "{reclaimed:?}");
    assert!(matches!(node.wipe().await, Err(ReclaimError::Halted(0))));
    assert_eq!(oldest(&node), oldest_before);

    for _ in 0..2 {
        write_to_others(&node).await;
    }
    assert!(!node.reclaimer.failure.is_raised());
    let others = dump_others(&node);
    stop(node).await;

    let node = start(dir.path()).await;
    assert_eq!((node.halted(), node.shared.metrics.index_rebuilds.get()), (vec![], 0));
    assert_eq!([0, 4].map(|n| dump(&group_of(&node, n).store, n)), without_panic().await);
    assert_eq!(dump_others(&node), others);
    check_lists(&node).await;
    churn(&node, 1).await;
    let before = dump_all(&node, CONVERSATIONS);
    node.reclaim().await.unwrap().expect("most of it is dead");
    assert_eq!(dump_all(&node, CONVERSATIONS), before);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_starts_with_an_entry_that_does_not_decode() {
    let dir = tempfile::tempdir().unwrap();
    let node = filled(dir.path()).await;
    // So a rebuild begins with local snapshots.
    node.reclaim().await.unwrap().expect("most of it is dead");
    let group = group_of(&node, 0);
    let applied = group.store.applied();
    let undecodable = Proposal { command: Bytes::from_static(&[0xFF; 9]), at: None };
    group.raft.client_write(undecodable).await.unwrap_err();
    drop(group);
    assert!(matches!(node.host(0, 1).await, Err(HostError::Halted(0))));
    write_to_others(&node).await;
    let mut expected = dump_others(&node);
    crash(node).await;

    for has_index in [true, false, true] {
        if !has_index {
            lose_index(dir.path());
        }
        let failure = Failure::default();
        let node = start_with(dir.path(), failure.clone()).await;
        assert_eq!(node.halted(), [0]);
        assert_eq!(node.reclaimer.slots.get(0).unwrap().store.applied(), applied, "nothing is skipped");
        assert_eq!(dump_others(&node), expected);
        write_to_others(&node).await;
        expected = dump_others(&node);
        assert!(!failure.is_raised());
        stop(node).await;
    }

    // A replica that is removed takes its halt with it, although the journal still has the entry.
    let node = start(dir.path()).await;
    node.unhost(0).await.unwrap();
    assert!(node.halted().is_empty());
    crash(node).await;
    let node = start(dir.path()).await;
    assert!(node.halted().is_empty());
    assert_eq!(dump_others(&node), expected);
    node.shutdown().await;
}
