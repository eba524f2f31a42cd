//! Reclaiming on real files: what is removed, what stays, and which readers it waits for.

mod halted;
mod repair;
mod seal;
mod sim;
mod wipe;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::round::Round;
use super::*;
use crate::conversation::{Action, Command, CompactRange, Location, Outcome, Switch};
use crate::journal::FrameKind;
use crate::raft::node::Node;
use crate::raft::recovery::local_snapshot::LocalSnapshotGuard;
use crate::raft::testing::{
    GROUPS, append, compact, crash, dump_all, fill, group_of, id, locations, lose_index, numbered, put,
    start, write,
};
use crate::store::Vacated;

const CONVERSATIONS: usize = 9;

/// Replaces the metadata of conversations many times. About every 17 times fill a segment.
pub(super) async fn churn(node: &Node, times: usize) {
    for n in 0..times {
        let patch = format!(r#"{{"n":{n},"filling":"{}"}}"#, "x".repeat(60_000));
        write(node, n % CONVERSATIONS, Action::PatchMetadata { patch: patch.into() }).await;
    }
}

/// Writes two checkpoints with some entries in between. The second one lets recovery start where the first
/// one ended.
pub(super) async fn settle(node: &Node) {
    node.checkpoint().await;
    for group in 0..usize::from(GROUPS) {
        write(node, group, put()).await;
    }
    node.checkpoint().await;
}

fn before(floor: u32) -> Vacated {
    Vacated::new(floor, [].into())
}

fn digests(node: &Node) -> Vec<(u64, u128)> {
    node.hosted().iter().map(|group| group.store.logical_digest().unwrap().unwrap()).collect()
}

fn oldest(node: &Node) -> u32 {
    node.journal.stats().oldest_segment
}

/// The number of the oldest segment that has a file.
fn oldest_file(dir: &Path) -> u32 {
    let names = std::fs::read_dir(dir.join("journal")).unwrap().map(|entry| entry.unwrap().file_name());
    let number = |name: std::ffi::OsString| name.to_str()?.strip_suffix(".segment")?.parse().ok();
    names.filter_map(number).min().unwrap()
}

async fn filled(dir: &Path) -> Node {
    let node = start(dir).await;
    fill(&node, 0, CONVERSATIONS - 1).await;
    // Long enough for several full runs. All of them stay.
    let texts = numbered("of the long one", 400);
    write(&node, 2, append(&texts, Some(9))).await;
    churn(&node, 60).await;
    settle(&node).await;
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reclaiming_loses_no_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = filled(dir.path()).await;
    for round in 0..3 {
        let before = dump_all(&node, CONVERSATIONS);
        let digests_before = digests(&node);
        let oldest_before = oldest(&node);
        let reclaimed = node.reclaim().await.unwrap().expect("most of it is dead");
        assert!(reclaimed.segments >= 2 && oldest(&node) >= oldest_before + 2, "{reclaimed:?}");
        assert_eq!(oldest_file(dir.path()), oldest(&node), "the files are gone");
        assert_eq!(dump_all(&node, CONVERSATIONS), before);
        assert_eq!(digests(&node), digests_before);
        for group in node.hosted() {
            group.store.ensure_verified().unwrap();
        }
        // What is written after a local snapshot must survive too, with or without a checkpoint.
        write(&node, round, append(&[format!("after local snapshot {round}")], None)).await;
        let before = dump_all(&node, CONVERSATIONS);
        crash(node).await;
        node = start(dir.path()).await;
        assert_eq!(node.shared.metrics.index_rebuilds.get(), 0);
        assert_eq!(dump_all(&node, CONVERSATIONS), before);
        crash(node).await;

        lose_index(dir.path());
        node = start(dir.path()).await;
        assert_eq!(node.shared.metrics.index_rebuilds.get(), 1);
        assert_eq!(dump_all(&node, CONVERSATIONS), before);
        let texts = numbered("of the long one", 400);
        let again = write(&node, 2, append(&texts, Some(9))).await;
        assert!(matches!(again, Outcome::Appended { deduped: true, .. }), "{again:?}");
        churn(&node, 40).await;
        settle(&node).await;
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sample_decides_whether_the_whole_index_is_surveyed() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    for n in 0..usize::from(GROUPS) {
        write(&node, n, put()).await;
    }
    for n in 0..16 * usize::from(GROUPS) {
        write(&node, n % usize::from(GROUPS), append(&["x".repeat(60_000)], None)).await;
    }
    settle(&node).await;
    let reclaimer = &node.reclaimer;
    // Keeps the wipe for the erasures below from surveying, too.
    let passing = reclaimer.passing.lock().await;
    let surveyed = || reclaimer.surveyed.swap(0, Ordering::Relaxed);
    assert_eq!(reclaimer.reclaim_what_pays(1).await.unwrap(), None, "all of it is live");
    assert_eq!(surveyed(), 1);
    let estimate = node.shared.metrics.journal_live_bytes.get() as u64;
    let live = reclaimer.look().await.unwrap().live_bytes();
    assert!(estimate.abs_diff(live) < live / 100, "{estimate} for {live}");
    assert_eq!(surveyed(), usize::from(GROUPS));

    for n in 0..usize::from(GROUPS) {
        write(&node, n, Action::Erase).await;
        write(&node, n, put()).await;
    }
    settle(&node).await;
    assert!(reclaimer.reclaim_what_pays(1).await.unwrap().is_some());
    assert_eq!(surveyed(), 1 + usize::from(GROUPS), "only a whole survey is planned with");
    drop(passing);
    node.shutdown().await;
}

/// The log grows while a local snapshot is written, and checkpoints would purge the entries that the local
/// snapshot needs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_reads_and_checkpoints_work_while_reclaiming() {
    let dir = tempfile::tempdir().unwrap();
    let node = Arc::new(filled(dir.path()).await);
    let over = Arc::new(AtomicBool::new(false));
    let reads = std::sync::atomic::AtomicUsize::new(0);
    let reclaiming = async {
        let mut segments = 0;
        for _ in 0..6 {
            segments += node.reclaim().await.unwrap().map_or(0, |reclaimed| reclaimed.segments);
            churn(&node, 30).await;
            settle(&node).await;
        }
        over.store(true, Ordering::Relaxed);
        segments
    };
    let writing = async {
        let mut n = 0;
        while !over.load(Ordering::Relaxed) {
            write(&node, n % CONVERSATIONS, append(&[format!("while reclaiming {n}")], None)).await;
            n += 1;
        }
    };
    let reader = {
        let node = node.clone();
        let over = over.clone();
        tokio::task::spawn_blocking(move || {
            let mut rounds = 0;
            while !over.load(Ordering::Relaxed) {
                dump_all(&node, CONVERSATIONS);
                rounds += 1;
            }
            rounds
        })
    };
    let (segments, ()) = tokio::join!(reclaiming, writing);
    reads.store(reader.await.unwrap(), Ordering::Relaxed);
    assert!(segments >= 6 && reads.load(Ordering::Relaxed) > 0, "{segments} segments");

    let before = dump_all(&node, CONVERSATIONS);
    crash(Arc::into_inner(node).unwrap()).await;
    lose_index(dir.path());
    let node = start(dir.path()).await;
    assert_eq!(dump_all(&node, CONVERSATIONS), before);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_segment_is_kept_until_earlier_readers_have_finished() {
    let dir = tempfile::tempdir().unwrap();
    let node = Arc::new(filled(dir.path()).await);
    let store = group_of(&node, 2).store.clone();
    let locations = || locations(&store, 2, 5);
    let reading = store.reading();
    let old = locations();
    assert!(old.iter().all(|location| location.segment == 1));
    let pass = tokio::spawn({
        let node = node.clone();
        async move { node.reclaim().await.unwrap().unwrap() }
    });
    while locations().iter().any(|location| location.segment == 1) {
        tokio::task::yield_now().await;
    }
    // Read from the disk, because the cache may still have the messages.
    let direct = |location: &Location| node.journal.read(location.segment, location.offset, location.len);
    assert!(old.iter().all(|location| crc32c::crc32c(&direct(location).unwrap()) == location.crc));
    assert_eq!(oldest(&node), 1);
    drop(reading);
    pass.await.unwrap();
    assert!(oldest(&node) > 1);
    assert!(direct(&old[0]).is_err(), "an old location is an error, never other bytes");
    let reading = store.reading();
    assert_eq!(store.bodies(&reading, &id(2), &locations()).unwrap().len(), 5);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_a_removed_replica_is_reclaimed() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    let texts: Vec<String> = (0..40).map(|i| format!("{i} {}", "long".repeat(200))).collect();
    for n in 0..60 {
        // These conversations are all in group 1.
        write(&node, 1 + n * usize::from(GROUPS), put()).await;
        write(&node, 1 + n * usize::from(GROUPS), append(&texts, None)).await;
    }
    write(&node, 0, put()).await;
    settle(&node).await;
    assert_eq!(node.reclaim().await.unwrap(), None, "all of it is live");
    node.unhost(1).await.unwrap();
    for group in [0, 2, 3] {
        write(&node, group, put()).await;
    }
    node.checkpoint().await;
    let reclaimed = node.reclaim().await.unwrap().unwrap();
    assert!(reclaimed.segments >= 1, "{reclaimed:?}");
    let before = dump_all(&node, 1);
    crash(node).await;
    lose_index(dir.path());
    let node = start(dir.path()).await;
    assert_eq!(dump_all(&node, 1), before);
    assert_eq!(dump_all(&node, 2)[1], "absent");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_local_snapshot_is_not_committed_after_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let node = filled(dir.path()).await;
    let log = group_of(&node, 3).log.clone();
    let guard = LocalSnapshotGuard::begin(&log).unwrap();
    assert!(LocalSnapshotGuard::begin(&log).is_none(), "one at a time");
    log.forbid_local_snapshot();
    assert!(!guard.commit(b"").await.unwrap(), "the snapshot's state is not in it");
    let rejected = node.reclaim().await;
    assert!(matches!(rejected, Err(ReclaimError::Installing(3))), "{rejected:?}");
    assert_eq!(oldest(&node), 1);
    log.end_import();
    assert!(node.reclaim().await.unwrap().is_some());
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_that_a_snapshot_deletes_during_a_local_snapshot_is_not_damage() {
    let dir = tempfile::tempdir().unwrap();
    let node = filled(dir.path()).await;
    let group = group_of(&node, 2);
    let guard = LocalSnapshotGuard::begin(&group.log).unwrap();
    let write = async |guard: LocalSnapshotGuard| {
        let reclaimer = node.reclaimer.clone();
        let store = group.store.clone();
        let round = Round { vacated: before(2), ..Round::default() };
        tokio::task::spawn_blocking(move || reclaimer.write_blocks(&store, &round, guard)).await.unwrap()
    };
    let guard = write(guard).await.unwrap().expect("nothing came in between");

    // This is the state that the beginning of an installation leaves.
    let index = &node.shared.index;
    let mut batch = crate::store::Batch::default();
    for record in index.scan(&group.store.group().to_be_bytes(), &group.store.group().to_be_bytes()) {
        batch.remove(record.unwrap().0);
    }
    index.write(batch).unwrap();
    group.log.forbid_local_snapshot();
    assert!(write(guard).await.unwrap().is_none());
    group.log.end_import();
    let guard = LocalSnapshotGuard::begin(&group.log).unwrap();
    assert!(write(guard).await.is_err_and(|error| error.wants_rebuild()), "no snapshot took it away");
    node.stop_without_checkpoint().await;
}

/// When a summary is rewound, an older one comes into the record again, with the location that it had in a
/// run of changes. If that is in a segment that goes, the summary would be lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_summary_that_stands_again_during_a_round_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    write(&node, 2, put()).await;
    write(&node, 2, append(&numbered("message", 150), None)).await;
    write(&node, 2, compact("older")).await;
    // These changes push the summary out of the record.
    for n in 0..130 {
        let patch = format!(r#"{{"n":{n}}}"#);
        write(&node, 2, Action::PatchMetadata { patch: patch.into() }).await;
    }
    let Action::Summarise { replacement, .. } = compact("newer") else { panic!("it compacts") };
    let range = CompactRange { from: None, to: None };
    write(&node, 2, Action::summarise(range, replacement, None, None)).await;

    let floor = node.journal.roll().await.unwrap();
    let group = group_of(&node, 2);
    let guard = LocalSnapshotGuard::begin(&group.log).unwrap();
    let mut rewind = Some(Command::new(id(2), 1_000, Action::rewind(100, None)).encode());
    let snapshotted = tokio::task::spawn_blocking(move || {
        let handle = Handle::current();
        let written = group.store.write_local_snapshot(&before(floor), &mut |block: Bytes| {
            // The first run of messages comes after the record was read, and before any run of changes.
            let is_event_run = block[1] == 3;
            if let Some(rewind) = rewind.take_if(|_| is_event_run) {
                let outcome = handle.block_on(group.write(rewind)).unwrap();
                assert!(matches!(outcome, Outcome::Rewound { from_seq: 101, .. }), "{outcome:?}");
            }
            Ok(handle.block_on(guard.write(FrameKind::Import, &block))?.into())
        });
        written.unwrap();
        assert!(rewind.is_none(), "the local snapshot has no run of messages");
    });
    snapshotted.await.unwrap();
    let least = group_of(&node, 2).store.read(&id(2), |c, _| {
        assert_eq!(c.summaries()[0].to_seq, 2, "the older summary stands again");
        let mut record = c.clone();
        let mut least = u32::MAX;
        record.visit_locations(&mut |at| least = least.min(at.segment));
        least
    });
    assert!(least.unwrap() >= Some(floor));
    node.shutdown().await;
}

/// A switch copies locations out of full runs, which a local snapshot may not have moved yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_copies_of_a_switch_during_a_round_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    write(&node, 2, put()).await;
    write(&node, 2, append(&numbered("message", 400), None)).await;
    write(&node, 2, Action::rewind(1, None)).await;

    let floor = node.journal.roll().await.unwrap();
    let group = group_of(&node, 2);
    let guard = LocalSnapshotGuard::begin(&group.log).unwrap();
    let switch = Action::Switch(Switch { to_seq: 2, ..Switch::default() });
    let mut switch = Some(Command::new(id(2), 1_000, switch).encode());
    let snapshotted = tokio::task::spawn_blocking(move || {
        let handle = Handle::current();
        let written = group.store.write_local_snapshot(&before(floor), &mut |block: Bytes| {
            let is_event_run = block[1] == 3;
            if let Some(switch) = switch.take_if(|_| is_event_run) {
                handle.block_on(group.write(switch)).unwrap();
            }
            Ok(handle.block_on(guard.write(FrameKind::Import, &block))?.into())
        });
        written.unwrap();
    });
    snapshotted.await.unwrap();
    let events = group_of(&node, 2).store.read(&id(2), |c, history| c.messages(&id(2), history, 1..=799));
    assert!(events.unwrap().unwrap().unwrap().iter().all(|event| event.location.segment >= floor));
    node.shutdown().await;
}
