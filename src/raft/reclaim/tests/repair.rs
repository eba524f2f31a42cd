//! Damage on the simulated disk: what a repair does with a good replica, and what goes on without one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::seal::{SIMULATED, files_of, is_sealed, sealed_files, start_filled, start_sealing};
use super::{churn, digests, oldest, settle};
use crate::conversation::{Action, ConversationId, Location};
use crate::journal::sealed::block_of;
use crate::journal::sim::{Rng, SimDisk, Survival};
use crate::journal::{Disk, FIRST_SEALED, NO_FILE, Position, segment_file, set_aside_file};
use crate::raft::node::Node;
use crate::raft::snapshots::snapshot::install;
use crate::raft::testing::{
    GROUPS, PATIENCE, append, crash, dump, dump_all, group_of, id, locations, put, write,
};
use crate::store::{Found, Replicas, StoreError};

/// Stands in for a replica that has all bodies.
struct GoodReplica(HashMap<(u32, u32), Bytes>);

impl GoodReplica {
    fn like(node: &Node) -> Arc<Self> {
        let bodies = (0..SIMULATED).flat_map(|n| read(node, n).unwrap());
        Arc::new(Self(bodies.map(|body| ((body.len() as u32, crc32c::crc32c(&body)), body)).collect()))
    }

    fn serve(self: &Arc<Self>, node: &Node) {
        let replica = Arc::downgrade(self);
        node.hosted().iter().for_each(|group| group.store.set_replicas(replica.clone()));
    }
}

impl Replicas for GoodReplica {
    fn fill(&self, _: &ConversationId, locations: &[Location], found: &mut Found) {
        found.bodies = locations.iter().map(|at| self.0.get(&(at.len, at.crc)).cloned()).collect();
    }
}

/// Reads a conversation's bodies, without the cache of bodies.
fn read(node: &Node, n: usize) -> Result<Vec<Bytes>, StoreError> {
    let store = &group_of(node, n).store;
    let reading = store.reading();
    let locations = locations(store, n, u64::MAX);
    let found = store.scanned_bodies(&reading, &id(n), &locations)?;
    match found.lack(&locations) {
        Some(error) => Err(error),
        None => Ok(found.bodies.into_iter().flatten().collect()),
    }
}

/// Where in its file a conversation's first body begins, or the sealed block that has it.
fn first_body(node: &Node, n: usize) -> Position {
    let Location { segment, offset, .. } = locations(&group_of(node, n).store, n, 1)[0];
    let position = Position { segment, offset };
    if segment < FIRST_SEALED { position } else { block_of(position).0 }
}

/// Flips a bit of a conversation's first body, and returns the file. A second call restores it.
fn flip(disk: &SimDisk, node: &Node, n: usize) -> u32 {
    let Position { segment, offset } = first_body(node, n);
    let name = if node.journal.set_aside().contains(&segment) { set_aside_file } else { segment_file };
    disk.flip_bit(&name(segment), offset as usize + 50, 0);
    node.shared.forget_before(FIRST_SEALED);
    segment
}

/// Scrubs, and waits for the repair.
async fn scrub(node: &Node) {
    node.scrub();
    let ended = async {
        while node.disk_status().is_busy {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, ended).await.expect("the scrub ends");
    assert_eq!(node.disk_status().repair_error, None);
}

fn lost(node: &Node) -> Vec<ConversationId> {
    node.lost_conversations().map(|(id, _)| id).collect()
}

/// The groups that wait for a damaged file.
fn held(node: &Node) -> Vec<u16> {
    node.wipe_report().held.into_keys().collect()
}

/// Another conversation in the same sealed file.
fn neighbour(node: &Node, n: usize) -> usize {
    (0..SIMULATED).find(|other| *other != n && files_of(node, *other) == files_of(node, n)).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_finds_each_kind_of_damage_and_a_replica_repairs_it() {
    let disk = SimDisk::new();
    let dir = tempfile::tempdir().unwrap();
    let node = start_filled(&disk, dir.path()).await;
    node.wipe().await.unwrap();
    scrub(&node).await;
    assert_eq!(node.shared.metrics.damaged_reads_total.get(), 0);
    let before = (dump_all(&node, SIMULATED), digests(&node));
    let replica = GoodReplica::like(&node);
    replica.serve(&node);

    let [flipped, cut, gone] = [0, 1, 2].map(|n| *files_of(&node, n).first().unwrap());
    flip(&disk, &node, 0);
    disk.tamper(&segment_file(cut), |bytes| bytes.truncate(100));
    disk.remove(&segment_file(gone)).unwrap();
    // No body is there, but a start without the index would need that batch.
    let segment = oldest(&node);
    disk.flip_bit(&segment_file(segment), 4_096 + 40, 0);
    scrub(&node).await;
    let status = node.disk_status();
    assert_eq!((status.damaged_files, status.repaired_files, status.lost_conversations), (0, 4, 0));
    assert!(sealed_files(&node).is_disjoint(&[flipped, cut, gone].into()) && oldest(&node) > segment);

    drop(replica);
    assert_eq!((dump_all(&node, SIMULATED), digests(&node)), before);
    crash(node).await;
    let dir = tempfile::tempdir().unwrap();
    let node = start_sealing(&disk.after_kill(), dir.path()).await;
    assert_eq!(dump_all(&node, SIMULATED), before.0);
    crash(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_is_still_cached_is_repaired_without_a_replica() {
    for is_in_sealed_file in [false, true] {
        let disk = SimDisk::new();
        let dir = tempfile::tempdir().unwrap();
        let node = start_filled(&disk, dir.path()).await;
        let bodies = if is_in_sealed_file {
            node.wipe().await.unwrap();
            // This fills only the cache of blocks.
            read(&node, 13).unwrap()
        } else {
            let store = &group_of(&node, 13).store;
            store.bodies(&store.reading(), &id(13), &locations(store, 13, u64::MAX)).unwrap()
        };
        let Position { segment, offset } = first_body(&node, 13);
        assert_eq!(segment >= FIRST_SEALED, is_in_sealed_file);
        disk.flip_bit(&segment_file(segment), offset as usize + 50, 0);
        scrub(&node).await;
        let status = node.disk_status();
        assert_eq!((status.damaged_files, status.repaired_files, status.lost_conversations), (0, 1, 0));
        crash(node).await;

        let node = start_sealing(&disk.after_kill(), dir.path()).await;
        assert_eq!(read(&node, 13).unwrap(), bodies);
        crash(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_block_holds_up_only_the_erasures_that_need_its_file() {
    let disk = SimDisk::new();
    let dir = tempfile::tempdir().unwrap();
    let node = start_filled(&disk, dir.path()).await;
    node.wipe().await.unwrap();
    let bodies = read(&node, 2).unwrap();
    let near = neighbour(&node, 2);
    let far = (2..SIMULATED).step_by(GROUPS.into()).find(|n| ![2, near].contains(n)).unwrap();
    let file = flip(&disk, &node, 2);
    let error = read(&node, 2).unwrap_err().to_string();
    assert!(
        error.contains(&format!("{} at offset {}", segment_file(file), first_body(&node, 2).offset)),
        "{error}"
    );
    assert_eq!(read(&node, near).unwrap().len(), 32);

    let written = node.shared.metrics.reclaim_written_bytes_total.get();
    scrub(&node).await;
    assert_eq!(lost(&node), [id(2)]);
    assert_eq!(node.shared.metrics.reclaim_written_bytes_total.get(), written, "nothing would help");
    write(&node, far, Action::Erase).await;
    node.wipe().await.unwrap();
    assert!(held(&node).is_empty(), "that was in another file of the group");

    write(&node, near, Action::Erase).await;
    write(&node, 1, Action::Erase).await;
    let applied = |n| group_of(&node, n).store.applied().unwrap().index;
    node.wipe().await.unwrap();
    let report = node.wipe_report();
    assert_eq!(report.held, [(2, segment_file(file))].into());
    assert!(report.has_wiped(1, applied(1)) && !report.has_wiped(2, applied(2)));
    assert_eq!(report.due_at, None, "another wipe would not help");

    // A backup has the messages, and others that the conversation does not lack.
    let offered = [bodies.clone(), read(&node, 0).unwrap()].concat();
    assert_eq!(group_of(&node, 2).store.offer(&id(2), &offered).unwrap(), 32);
    node.reclaimer.repair().await.unwrap();
    assert!(lost(&node).is_empty() && disk.contents(&segment_file(file)).is_none());
    assert_eq!(read(&node, 2).unwrap(), bodies);
    node.wipe().await.unwrap();
    assert!(node.wipe_report().has_wiped(2, applied(2)));
    crash(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_segment_with_a_lost_message_is_set_aside_until_the_error_passes() {
    let disk = SimDisk::new();
    let dir = tempfile::tempdir().unwrap();
    let node = start_filled(&disk, dir.path()).await;
    let before = dump(&group_of(&node, 13).store, 13);
    let bodies = read(&node, 13).unwrap();
    let segment = flip(&disk, &node, 13);
    churn(&node, 9).await;
    settle(&node).await;
    node.wipe().await.unwrap();
    assert_eq!(node.journal.set_aside(), [segment].into());
    assert!(oldest(&node) > segment && is_sealed(&node, 1));
    assert_eq!(held(&node).len(), usize::from(GROUPS), "any group may have erased data there");
    crash(node).await;

    let disk = disk.after_kill();
    let dir = tempfile::tempdir().unwrap();
    let node = start_sealing(&disk, dir.path()).await;
    node.reclaimer.repair().await.unwrap();
    assert_eq!(lost(&node), [id(13)]);
    flip(&disk, &node, 13);
    scrub(&node).await;
    assert!(lost(&node).is_empty() && disk.contents(&set_aside_file(segment)).is_none());
    assert_eq!((read(&node, 13).unwrap(), dump(&group_of(&node, 13).store, 13)), (bodies, before));
    crash(node).await;
}

/// Copies all groups from one node to another, as snapshots that are sealed on arrival.
async fn refill(from: &Node, to: &Node) -> Result<(), StoreError> {
    from.checkpoint().await;
    to.compress_snapshots();
    for n in 0..usize::from(GROUPS) {
        let snapshot = group_of(from, n).raft.get_snapshot().await.unwrap().unwrap();
        let group = group_of(to, n);
        install(&group.store, &group.log, &snapshot.meta, snapshot.snapshot).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_sealed_as_it_arrives_and_goes_around_a_lost_block() {
    let [from_disk, to_disk] = [SimDisk::new(), SimDisk::new()];
    let [from_dir, to_dir, rebuilt_dir] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let from = start_filled(&from_disk, from_dir.path()).await;
    from.wipe().await.unwrap();
    let before = dump_all(&from, SIMULATED);
    let replica = GoodReplica::like(&from);
    flip(&from_disk, &from, 2);
    let to = start_sealing(&to_disk, to_dir.path()).await;
    refill(&from, &to).await.unwrap();
    assert_eq!(digests(&to), digests(&from));
    assert!((0..SIMULATED).all(|n| is_sealed(&to, n) && read(&to, n).is_ok() == (n != 2)));
    assert_eq!(files_of(&to, 2), [NO_FILE].into());
    crash(to).await;

    let to = start_sealing(&to_disk.after_kill(), rebuilt_dir.path()).await;
    to.reclaimer.repair().await.unwrap();
    assert_eq!(lost(&to), [id(2)]);
    replica.serve(&to);
    to.reclaimer.repair().await.unwrap();
    drop(replica);
    assert_eq!((dump_all(&to, SIMULATED), to.disk_status().damaged_files), (before, 0));
    crash(to).await;
    crash(from).await;
}

const SURVIVALS: [Survival; 4] = [Survival::None, Survival::All, Survival::Prefix, Survival::AnySectors];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_power_may_fail_at_every_step_of_a_refill() {
    let from_dir = tempfile::tempdir().unwrap();
    let from = start_filled(&SimDisk::new(), from_dir.path()).await;
    let expected = dump_all(&from, SIMULATED);
    for cut in 0.. {
        eprintln!("the power fails after {cut} changes");
        let disk = SimDisk::new();
        let dir = tempfile::tempdir().unwrap();
        let to = start_sealing(&disk, dir.path()).await;
        disk.lose_power_after(cut);
        let is_finished = refill(&from, &to).await.is_ok();
        crash(to).await;

        let disk = disk.after_power_loss(&mut Rng::new(cut), SURVIVALS[cut as usize % 4]);
        let dir = tempfile::tempdir().unwrap();
        let to = start_sealing(&disk, dir.path()).await;
        for (found, expected) in dump_all(&to, SIMULATED).iter().zip(&expected) {
            assert!(found == expected || found == "absent" && !is_finished);
        }
        crash(to).await;
        if is_finished {
            break;
        }
    }
    crash(from).await;
}

/// One sealed file can be repaired, and a segment has a message that is lost. After each cut, the next repair
/// must finish, and the lost message must still be there for the day when its sector can be read again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_power_may_fail_at_every_step_of_a_repair() {
    let original = SimDisk::new();
    let dir = tempfile::tempdir().unwrap();
    let node = start_filled(&original, dir.path()).await;
    node.wipe().await.unwrap();
    let replica = GoodReplica::like(&node);
    write(&node, SIMULATED, put()).await;
    write(&node, SIMULATED, append(&["only here ".repeat(9)], None)).await;
    let before = dump_all(&node, SIMULATED + 1);
    crash(node).await;
    for cut in 0.. {
        eprintln!("the power fails after {cut} changes");
        let disk = original.after_kill();
        let mut dir = tempfile::tempdir().unwrap();
        let mut rng = Rng::new(cut);
        let node = start_sealing(&disk, dir.path()).await;
        replica.serve(&node);
        let sealed = flip(&disk, &node, 1);
        let Position { segment, offset } = first_body(&node, SIMULATED);
        flip(&disk, &node, SIMULATED);
        disk.lose_power_after(cut);
        assert!(read(&node, 1).is_ok() && read(&node, SIMULATED).is_err());
        let is_finished = node.reclaimer.repair().await.is_ok() && !disk.has_lost_power();
        crash(node).await;

        let disk = disk.after_power_loss(&mut rng, SURVIVALS[cut as usize % 4]);
        let names = [segment_file(segment), set_aside_file(segment)];
        let kept = names.iter().find(|name| disk.contents(name).is_some()).expect("the last copy is kept");
        assert!(!is_finished || *kept == names[1] && disk.contents(&segment_file(sealed)).is_none());
        disk.flip_bit(kept, offset as usize + 50, 0);
        if rng.chance(50) {
            dir = tempfile::tempdir().unwrap();
        }
        let node = start_sealing(&disk, dir.path()).await;
        replica.serve(&node);
        assert_eq!(dump_all(&node, SIMULATED + 1), before);
        node.reclaimer.repair().await.unwrap();
        node.hosted()
            .iter()
            .for_each(|group| group.store.set_replicas(std::sync::Weak::<GoodReplica>::new()));
        node.shared.forget_before(FIRST_SEALED);
        assert_eq!((dump_all(&node, SIMULATED + 1), node.disk_status().damaged_files), (before.clone(), 0));
        crash(node).await;
        if is_finished {
            assert!(cut > 15, "a repair has more steps");
            return;
        }
    }
}
