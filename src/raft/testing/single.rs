//! A single node, which leads all of its groups. It runs on real files unless told otherwise.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::{
    append, append_with_ids, compact, dump, id, journal_options, narrow, newest_first, numbered, open_disk,
    put, recovery_settings, trim, watermark,
};
use crate::conversation::{Action, Command, Outcome};
use crate::journal::{Disk, Options};
use crate::metrics::Metrics;
use crate::raft::group::Group;
use crate::raft::node::{Node, NodeSettings};
use crate::raft::reclaim::ReclaimSettings;
use crate::raft::replication::network::NoPeers;
use crate::store::{Failure, Label, StoreError};

pub(crate) const GROUPS: u16 = 4;
pub(crate) const REPLICA: u64 = 1;

pub(crate) async fn start(dir: &Path) -> Node {
    start_with(dir, Failure::default()).await
}

pub(crate) async fn start_with(dir: &Path, failure: Failure) -> Node {
    start_as(dir, failure, REPLICA).await
}

/// Starts a node on which replica `replica_of_1` holds group 1. [`REPLICA`] holds the other groups.
pub(crate) async fn start_as(dir: &Path, failure: Failure, replica_of_1: u64) -> Node {
    start_on(open_disk(dir), dir, journal_options(), failure, replica_of_1).await
}

pub(crate) fn node_settings(dir: &Path, journal: Options) -> NodeSettings {
    let interval = Duration::from_secs(3_600);
    let reclaim = ReclaimSettings {
        bytes_per_second: 1 << 30,
        dead_percent: 50,
        interval,
        seal_after: Duration::from_secs(24 * 3_600),
        erase_within: Duration::from_secs(24 * 3_600),
        scrub_interval: Duration::ZERO,
        group_of: |id| id.as_str().rsplit('-').next().unwrap().parse::<u16>().unwrap() % GROUPS,
    };
    NodeSettings {
        node_id: 7,
        recovery: recovery_settings(dir, GROUPS),
        journal,
        checkpoint_bytes: u64::MAX,
        checkpoint_interval: interval,
        snapshot_bytes_per_second: None,
        reclaim,
    }
}

/// As [`start_as`], with the journal on another disk.
pub(crate) async fn start_on(
    disk: Arc<dyn Disk>,
    dir: &Path,
    journal: Options,
    failure: Failure,
    replica_of_1: u64,
) -> Node {
    let settings = node_settings(dir, journal);
    let node = Node::start(settings, disk, NoPeers, Metrics::new(), failure).await.unwrap();
    // Once the node has started, it must have applied everything that was acknowledged before.
    for group in node.hosted() {
        assert!(group.is_leader() && group.unapplied() == 0, "group {}", group.number());
        let index = group.read_index().await.unwrap();
        group.wait_applied(index).await.unwrap();
    }
    for group in (0..GROUPS).filter(|group| !node.halted().contains(group)) {
        let replica_id = if group == 1 { replica_of_1 } else { REPLICA };
        let replica = node.bootstrap(group, replica_id, &[(replica_id, 7)].into()).await.unwrap();
        replica.led().await.unwrap();
    }
    node
}

/// Stops a node as a signal does. On return, its files can be opened again.
pub(crate) async fn stop(node: Node) {
    node.shutdown().await;
    gone(node).await;
}

/// Stops a node without a checkpoint, as a crash would. On return, its files can be opened again.
pub(crate) async fn crash(node: Node) {
    node.stop_without_checkpoint().await;
    gone(node).await;
}

/// Waits until the last task of a stopped node has released the index.
async fn gone(node: Node) {
    let index = Arc::downgrade(&node.shared.index);
    drop(node);
    while index.strong_count() > 0 {
        tokio::task::yield_now().await;
    }
}

pub(crate) fn group_of(node: &Node, n: usize) -> Arc<Group> {
    node.group(n as u16 % GROUPS).unwrap()
}

/// Writes to conversation `n`, which belongs to group `n % GROUPS`.
pub(crate) async fn write(node: &Node, n: usize, action: Action) -> Outcome {
    let command = Command::new(id(n), 1_000, action);
    group_of(node, n).write(command.encode()).await.unwrap()
}

pub(crate) fn dump_all(node: &Node, conversations: usize) -> Vec<String> {
    (0..conversations).map(|n| dump(&group_of(node, n).store, n)).collect()
}

/// Checks that the lists have every conversation of the node, and no other. Waits until they are complete.
pub(crate) async fn check_lists(node: &Node) {
    let listed = loop {
        match node.shared.lists.positions(Label::ALL, None, 10_000) {
            Err(StoreError::IncompleteLists) => tokio::task::yield_now().await,
            listed => break listed.unwrap(),
        }
    };
    let groups = node.hosted();
    assert_eq!(listed, newest_first(groups.iter().map(|group| &*group.store)));
}

/// Creates conversations with full runs, idempotency keys, ids of events, a summary and a tombstone. Some
/// of them are trimmed.
pub(crate) async fn fill(node: &Node, from: usize, to: usize) {
    for n in from..to {
        write(node, n, put()).await;
        let texts = numbered(&format!("message {n}"), 150);
        write(node, n, append(&texts, Some(1))).await;
        write(node, n, compact("summary")).await;
        write(node, n, append_with_ids(&texts[..n % 5 + 1], Some(2))).await;
        // Some are marked up to their current version, some move on from an earlier watermark, and some are
        // never marked.
        let group_mates = (0..=n).rev().step_by(usize::from(GROUPS)).filter(|n| n % 3 > 0);
        let watermarks = watermark(group_mates.map(|n| (n, 150 + n as u64 % 2)));
        let marked = group_of(node, n).write(watermarks).await.unwrap();
        assert!(matches!(marked, Outcome::WatermarksMoved { .. }), "{marked:?}");
        if n % 2 == 1 {
            write(node, n, narrow()).await;
            let trimmed = group_of(node, n).write(trim(n)).await.unwrap();
            assert_eq!(trimmed, Outcome::Trimmed { events: if n % 3 > 0 { 128 } else { 0 } });
        }
    }
    write(node, from, Action::Tombstone).await;
}
