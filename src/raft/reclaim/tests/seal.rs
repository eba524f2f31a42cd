//! Sealing: what moves into sealed files, what erasing a sealed conversation costs, and what damage, a full
//! disk and a power loss do.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use support::files::{is_in_a_file, unpacked};

use super::super::ReclaimError;
use super::{CONVERSATIONS, churn, digests, filled, oldest, settle};
use crate::clock::now_ms;
use crate::conversation::{Action, Command, Outcome, Switch};
use crate::journal::sim::{Op, Rng, SimDisk, Survival};
use crate::journal::{Disk, FIRST_SEALED, Options};
use crate::raft::node::Node;
use crate::raft::testing::{
    GROUPS, append, crash, dump, dump_all, group_of, id, journal_options, locations, lose_index, numbered,
    put, start, start_on, stop, write,
};
use crate::store::{Failure, StoreError};

/// The files that hold the messages of a conversation.
pub(super) fn files_of(node: &Node, n: usize) -> BTreeSet<u32> {
    locations(&group_of(node, n).store, n, u64::MAX).iter().map(|body| body.segment).collect()
}

pub(super) fn is_sealed(node: &Node, n: usize) -> bool {
    files_of(node, n).first().is_some_and(|file| *file >= FIRST_SEALED)
}

pub(super) fn sealed_files(node: &Node) -> BTreeSet<u32> {
    node.journal.sealed().stats().unwrap().into_keys().collect()
}

/// Creates a conversation whose messages have `word` and compress to about half.
async fn say(node: &Node, n: usize, word: &str, count: usize) {
    let mut rng = Rng::new(n as u64);
    let mut text = || (0..12).fold(word.to_owned(), |text, _| format!("{text} {:x}", rng.next_u64()));
    write(node, n, put()).await;
    write(node, n, append(&Vec::from_iter((0..count).map(|_| text())), None)).await;
}

/// Stops a node, and starts it without its index.
async fn rebuilt(node: Node, dir: &Path) -> Node {
    crash(node).await;
    lose_index(dir);
    start(dir).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sealed_conversations_read_as_before_and_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = filled(dir.path()).await;
    node.wipe().await.unwrap();
    assert_eq!(sealed_files(&node), [].into(), "the upgrade is not final");
    for round in 0..3 {
        node.allow_sealing();
        churn(&node, 40).await;
        settle(&node).await;
        let before = (dump_all(&node, CONVERSATIONS), digests(&node));
        node.reclaim().await.unwrap().unwrap();
        assert!(is_sealed(&node, 2), "round {round}");
        assert_eq!((dump_all(&node, CONVERSATIONS), digests(&node)), before);

        write(&node, 2, append(&numbered(&format!("round {round}"), 100), None)).await;
        let before = dump_all(&node, CONVERSATIONS);
        crash(node).await;
        node = start(dir.path()).await;
        assert_eq!(dump_all(&node, CONVERSATIONS), before);
        node = rebuilt(node, dir.path()).await;
        assert_eq!(dump_all(&node, CONVERSATIONS), before);
    }
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_an_active_conversation_only_full_runs_of_old_messages_are_sealed() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    node.allow_sealing();
    say(&node, 2, "old", 200).await;
    let recent = Command::new(id(2), now_ms(), append(&numbered("new", 100), None));
    group_of(&node, 2).write(recent.encode()).await.unwrap();
    node.wipe().await.unwrap();
    let bodies = locations(&group_of(&node, 2).store, 2, u64::MAX);
    assert_eq!(bodies.iter().filter(|body| body.segment >= FIRST_SEALED).count(), 128);
    assert_eq!(bodies.iter().position(|body| body.segment < FIRST_SEALED), Some(128));
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wipe_rewrites_only_the_files_that_have_something_erased() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    node.allow_sealing();
    for n in 0..80 {
        say(&node, n, if n == 42 { "quince" } else { "medlar" }, 20).await;
    }
    // Its copies share their bodies. If these counted twice, they would hide the erased ones in the same
    // file.
    write(&node, 38, Action::rewind(0, None)).await;
    write(&node, 38, Action::Switch(Switch { to_seq: 1, ..Switch::default() })).await;
    node.wipe().await.unwrap();
    let files = sealed_files(&node);
    let erased = files_of(&node, 42);
    assert!(files.len() >= 16 && erased.len() == 1 && is_in_a_file(dir.path(), "quince"), "{files:?}");

    node.wipe().await.unwrap();
    assert_eq!(sealed_files(&node), files, "nothing was erased");
    write(&node, 42, Action::Erase).await;
    let before = dump_all(&node, 80);
    node.wipe().await.unwrap();
    assert!(!is_in_a_file(dir.path(), "quince"));
    assert_eq!(&files - &sealed_files(&node), erased);
    assert!((0..80).all(|n| n == 42 || is_sealed(&node, n)));
    let node = rebuilt(node, dir.path()).await;
    assert_eq!(dump_all(&node, 80), before);

    // Sealing is not allowed yet after this start, so the neighbours return to the segments.
    node.unhost(1).await.unwrap();
    write(&node, 38, Action::Erase).await;
    let before = dump(&group_of(&node, 34).store, 34);
    node.wipe().await.unwrap();
    let in_use = (0..80).filter(|n| n % 4 != 1).flat_map(|n| files_of(&node, n));
    assert_eq!(sealed_files(&node), in_use.filter(|file| *file >= FIRST_SEALED).collect());
    assert_eq!(dump(&group_of(&node, 34).store, 34), before);
    stop(node).await;
}

/// The local snapshots of the interrupted round stay in the journal, and refer to the file that goes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_ends_with_the_newest_local_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    node.allow_sealing();
    say(&node, 12, "kept", 2).await;
    say(&node, 16, "erased", 20).await;
    node.wipe().await.unwrap();
    let shared = files_of(&node, 12);
    for n in 0..CONVERSATIONS {
        write(&node, n, put()).await;
    }
    churn(&node, 40).await;
    let floor = node.journal.roll().await.unwrap();
    settle(&node).await;
    settle(&node).await;

    let last = group_of(&node, 3).log.clone();
    last.forbid_local_snapshot();
    assert!(matches!(node.reclaim().await, Err(ReclaimError::Installing(3))));
    last.end_import();
    drop(last);
    write(&node, 16, Action::Erase).await;
    node.checkpoint().await;
    node.reclaim().await.unwrap().unwrap();
    assert!(oldest(&node) == floor && sealed_files(&node).is_disjoint(&shared));
    let before = dump_all(&node, 17);
    let node = rebuilt(node, dir.path()).await;
    assert_eq!(dump_all(&node, 17), before);
    stop(node).await;
}

fn options() -> Options {
    Options { segment_bytes: 64 << 10, ..journal_options() }
}

pub(super) async fn start_sealing(disk: &SimDisk, dir: &Path) -> Node {
    let node = start_on(Arc::new(disk.clone()), dir, options(), Failure::default(), 1).await;
    node.allow_sealing();
    node
}

/// So many conversations that each group fills two sealed files. Every third one has the word "quince".
pub(super) const SIMULATED: usize = 4 * GROUPS as usize;

pub(super) async fn start_filled(disk: &SimDisk, dir: &Path) -> Node {
    let node = start_sealing(disk, dir).await;
    for n in 0..SIMULATED {
        say(&node, n, if n % 3 == 0 { "quince" } else { "medlar" }, 32).await;
    }
    node
}

fn has_quince(disk: &SimDisk) -> bool {
    let files = disk.list().unwrap().into_iter().filter_map(|name| disk.contents(&name));
    files.map(unpacked).any(|bytes| memchr::memmem::find(&bytes, b"quince").is_some())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_stops_sealing_and_loses_nothing() {
    let disk = SimDisk::new();
    let dir = tempfile::tempdir().unwrap();
    let node = start_filled(&disk, dir.path()).await;
    settle(&node).await;
    settle(&node).await;
    let before = dump_all(&node, SIMULATED);
    // After the marker and two files, so that some conversations are sealed.
    disk.fail(Op::Create, 4, std::io::ErrorKind::StorageFull);
    let failed = node.reclaim().await.unwrap_err();
    assert!(matches!(&failed, ReclaimError::Store(StoreError::Journal(_))), "{failed:?}");
    assert!(is_sealed(&node, 0) && !is_sealed(&node, 3));
    assert_eq!((oldest(&node), dump_all(&node, SIMULATED)), (1, before.clone()));

    node.reclaim().await.unwrap().unwrap();
    assert!(is_sealed(&node, 3));
    crash(node).await;
    let dir = tempfile::tempdir().unwrap();
    let node = start_sealing(&disk.after_kill(), dir.path()).await;
    assert_eq!(dump_all(&node, SIMULATED), before);
    crash(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_power_may_fail_at_every_step_of_sealing() {
    let disk = SimDisk::new();
    let dir = tempfile::tempdir().unwrap();
    crash(start_filled(&disk, dir.path()).await).await;
    cut_every_step_of_a_wipe(&disk).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_power_may_fail_at_every_step_of_erasing_sealed_conversations() {
    let disk = SimDisk::new();
    let dir = tempfile::tempdir().unwrap();
    let node = start_filled(&disk, dir.path()).await;
    node.wipe().await.unwrap();
    erase_quinces(&node).await;
    crash(node).await;
    cut_every_step_of_a_wipe(&disk).await;
}

async fn erase_quinces(node: &Node) {
    for n in (0..SIMULATED).step_by(3) {
        assert!(matches!(write(node, n, Action::Erase).await, Outcome::Erased { .. }));
    }
}

/// Cuts the power after each change of the disk in turn, until a wipe finishes. Then the node must have what
/// it had, with its index or without, and the next wipe must leave nothing that was erased.
async fn cut_every_step_of_a_wipe(original: &SimDisk) {
    let survivals = [Survival::None, Survival::All, Survival::Prefix, Survival::AnySectors];
    for cut in 0.. {
        eprintln!("the power fails after {cut} changes");
        let disk = original.after_kill();
        let mut dir = tempfile::tempdir().unwrap();
        let mut rng = Rng::new(cut);
        let node = start_sealing(&disk, dir.path()).await;
        let before = dump_all(&node, SIMULATED);
        assert!(has_quince(&disk));
        disk.lose_power_after(cut);
        let is_finished = node.wipe().await.is_ok();
        crash(node).await;

        let survival = survivals[rng.below(4) as usize];
        let disk = disk.after_power_loss(&mut rng, survival);
        if is_finished {
            assert_eq!(has_quince(&disk), before[0] != "absent");
        }
        if rng.chance(50) {
            dir = tempfile::tempdir().unwrap();
        }
        let node = start_sealing(&disk, dir.path()).await;
        assert_eq!(dump_all(&node, SIMULATED), before);
        erase_quinces(&node).await;
        node.wipe().await.unwrap();
        assert!(!has_quince(&disk));
        assert!(is_sealed(&node, 1) && dump(&group_of(&node, 1).store, 1) == before[1]);
        crash(node).await;
        if is_finished {
            assert!(cut > 30, "a wipe has more steps");
            return;
        }
    }
}
