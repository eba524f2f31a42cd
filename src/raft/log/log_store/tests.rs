//! The log on a journal: openraft's own storage suite, when a leader hears of entries on a follower, and what
//! a checkpoint sees while a frame is being written.

use std::sync::Arc;
use std::time::Duration;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use super::*;
use crate::journal::ScanFrom;
use crate::journal::sim::SimDisk;
use crate::metrics::Metrics;
use crate::raft::state_machine::StateMachine;
use crate::raft::testing::{Cluster, PATIENCE, REPLICA, journal_options, open_disk, put, recovery_settings};
use crate::raft::types::LeaderId;
use crate::store::{Failure, GroupStore, SharedStore, SledIndex};

struct SuiteBuilder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for SuiteBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let disk = open_disk(dir.path());
        let (journal, _) =
            Journal::open(journal_options(), disk, ScanFrom::Beginning, &mut |_| Ok(())).unwrap();
        let settings = recovery_settings(dir.path(), 1);
        let index = SledIndex::open(&settings.index_dir, settings.index_cache_bytes).unwrap();
        let shared = Arc::new(SharedStore::new(Arc::new(index), Metrics::new(), settings.caches));
        shared.attach(journal.clone());
        let store = Arc::new(GroupStore::open(0, shared).unwrap());
        let log = LogStore::new(0, journal, GroupLog::default());
        let machine = StateMachine::new(store, log.clone(), Failure::default());
        Ok((dir, log, machine))
    }
}

#[test]
fn passes_the_storage_suite_of_openraft() {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(Suite::test_all(SuiteBuilder))
        .unwrap();
}

/// The follower's openraft is told earlier that the entry is there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_needs_a_follower_waits_for_the_disk_of_that_follower() {
    let cluster = Cluster::start().await;
    cluster.leader().write(0, put()).await;
    cluster.cut(2);
    // The follower's journal writes nothing more until this completion returns.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (hold, held) = tokio::sync::oneshot::channel();
    let wait: Completion = Box::new(move |_| {
        hold.send(()).unwrap();
        let _ = released.recv();
    });
    let log = &cluster.node(1).group.log;
    log.write(FrameKind::Committed, &codec::encode_log_id(None), Some(wait)).await.unwrap();
    held.await.unwrap();

    let last = cluster.leader().group.applied_index() + 1;
    cluster.leader().begin_write(1, put()).await;
    cluster.node(1).has(last).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(cluster.leader().group.applied_index() < last);
    drop(release);
    cluster.leader().reaches(last).await;
    cluster.stop().await;
}

/// A checkpoint that is made while a frame is being written must not make recovery start after that frame.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_begins_before_what_is_being_written() {
    let disk = SimDisk::new();
    let (journal, _) =
        Journal::open(journal_options(), Arc::new(disk.clone()), ScanFrom::Beginning, &mut |_| Ok(()))
            .unwrap();
    let log = LogStore::new(0, journal.clone(), GroupLog::default());
    let vote = Vote { leader_id: LeaderId { term: 2, node_id: REPLICA }, committed: true };
    for write in 0..3 {
        let held = disk.hold_syncs();
        let mut log = log.clone();
        // This frame is not on disk yet. An earlier checkpoint may say all the same that recovery starts
        // after it.
        log.write(FrameKind::Committed, &codec::encode_log_id(None), None).await.unwrap();
        let look = log.clone();
        let end = journal.end();
        let written = tokio::spawn(async move {
            match write {
                0 => log.adopt(REPLICA).await.unwrap(),
                1 => log.save_vote(&vote).await.unwrap(),
                _ => log.truncate_after(None).await.unwrap(),
            }
        });
        let from = async {
            loop {
                match look.with(GroupLog::first_retained) {
                    Some(from) if from < journal.end() => return from,
                    _ => tokio::task::yield_now().await,
                }
            }
        };
        let from = tokio::time::timeout(PATIENCE, from).await;
        let from = from.unwrap_or_else(|_| panic!("write {write} is not seen"));
        assert!(from >= end, "recovery would go back to what may be gone");
        assert!(!written.is_finished());
        drop(held);
        written.await.unwrap();
        assert_eq!(look.with(GroupLog::first_retained), None, "write {write}");
    }
    assert_eq!(log.with(|log| (log.replica, log.vote)), (REPLICA, Some(vote)));
}
