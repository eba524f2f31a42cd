//! Starts with a damaged journal on the simulated disk, which loses power at every step.

use std::path::Path;
use std::sync::Arc;

use tempfile::TempDir;

use super::is_healing;
use crate::journal::sim::{Rng, SimDisk, Survival};
use crate::journal::{Disk, Options, Position, segment_file};
use crate::metrics::Metrics;
use crate::raft::node::{Node, NodeStartError};
use crate::raft::recovery::{RecoveryError, RecoverySettings, recover};
use crate::raft::replication::network::NoPeers;
use crate::raft::testing::{
    GROUPS, append, crash, dump, group_of, id, journal_options, locations, lose_index, node_settings, put,
    recovery_settings, start_on, stop, write,
};
use crate::store::Failure;

const CONVERSATIONS: usize = 6;
/// The conversation whose message is hit. It is written last.
const HIT: usize = CONVERSATIONS - 1;
const SURVIVALS: [Survival; 4] = [Survival::None, Survival::All, Survival::Prefix, Survival::AnySectors];

fn options() -> Options {
    Options { segment_bytes: 256 << 10, ..journal_options() }
}

/// A stopped node.
struct Stopped {
    disk: SimDisk,
    dir: TempDir,
    /// Where the message of [`HIT`] lies.
    hit: Position,
    /// All other conversations.
    others: Vec<String>,
}

impl Stopped {
    /// Without a clean stop, the index has all conversations but [`HIT`].
    async fn new(is_clean: bool) -> Self {
        let (disk, dir) = (SimDisk::new(), tempfile::tempdir().unwrap());
        let node = start_on(Arc::new(disk.clone()), dir.path(), options(), Failure::default(), 1).await;
        for n in 0..CONVERSATIONS {
            if n == HIT {
                node.checkpoint().await;
            }
            write(&node, n, put()).await;
            write(&node, n, append(&[format!("message {n}")], None)).await;
        }
        let at = locations(&group_of(&node, HIT).store, HIT, 1)[0];
        let others = others(&node);
        if is_clean {
            stop(node).await
        } else {
            crash(node).await
        }
        Self { disk, dir, hit: Position { segment: at.segment, offset: at.offset }, others }
    }

    /// A copy in which `harm` has changed the segment of [`HIT`]. It also gets the offset of that message.
    fn harmed(&self, harm: impl Fn(&mut Vec<u8>, usize)) -> (SimDisk, TempDir) {
        let (disk, dir) = (self.disk.after_kill(), tempfile::tempdir().unwrap());
        disk.tamper(&segment_file(self.hit.segment), |bytes| harm(bytes, self.hit.offset as usize));
        copy(self.dir.path(), dir.path());
        (disk, dir)
    }
}

fn flip(bytes: &mut [u8], at: usize) {
    bytes[at] ^= 1;
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() { copy(&from, &to) } else { _ = std::fs::copy(from, to).unwrap() }
    }
}

fn others(node: &Node) -> Vec<String> {
    (0..HIT).map(|n| dump(&group_of(node, n).store, n)).collect()
}

async fn try_start(disk: &SimDisk, dir: &Path) -> Result<Node, NodeStartError> {
    let disk = Arc::new(disk.clone());
    Node::start(node_settings(dir, options()), disk, NoPeers, Metrics::new(), Failure::default()).await
}

fn contents(disk: &SimDisk) -> Vec<Option<Vec<u8>>> {
    disk.list().unwrap().iter().map(|name| disk.contents(name)).collect()
}

/// The end of the journal is lost, which takes the most steps: a new segment must begin.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_power_may_fail_at_every_step_of_a_start_with_covered_damage_and_of_its_repair() {
    let stopped = Stopped::new(true).await;
    let mut rng = Rng::new(1);
    for cut in 0.. {
        let (disk, dir) = stopped.harmed(|bytes, at| bytes.truncate(at));
        disk.lose_power_after(cut);
        let mut is_repaired = false;
        if let Ok(node) = try_start(&disk, dir.path()).await {
            is_repaired = node.reclaimer.repair().await.is_ok() && !disk.has_lost_power();
            crash(node).await;
        }
        let disk = disk.after_power_loss(&mut rng, SURVIVALS[cut as usize % SURVIVALS.len()]);
        let node = try_start(&disk, dir.path()).await.unwrap_or_else(|error| panic!("cut {cut}: {error}"));
        node.reclaimer.repair().await.unwrap();
        assert_eq!(others(&node), stopped.others, "cut {cut}");
        assert_eq!(Vec::from_iter(node.lost_conversations().map(|(id, _)| id)), [id(HIT)], "cut {cut}");
        crash(node).await;
        if is_repaired {
            lose_index(dir.path());
            let node = try_start(&disk, dir.path()).await.expect("the index is disposable again");
            assert_eq!(others(&node), stopped.others);
            assert!(cut > 20, "only {cut} steps");
            return crash(node).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_that_the_index_does_not_cover_is_rejected_every_time() {
    let crashed = Stopped::new(false).await;
    let without_index = Stopped::new(true).await.harmed(|bytes, at| flip(bytes, at));
    lose_index(without_index.1.path());
    let without_witness = Stopped::new(true).await.harmed(|bytes, at| bytes[at / 4096 * 4096..].fill(0));
    std::fs::remove_file(without_witness.1.path().join("witness")).unwrap();
    let cases = [
        (crashed.harmed(|bytes, at| flip(bytes, at)), "may have held acknowledged writes"),
        (crashed.harmed(|bytes, at| bytes.truncate(at)), "end is lost"),
        (without_index, "The index cannot make up for it"),
        (without_witness, "the index has applied entry"),
    ];
    for ((disk, dir), words) in cases {
        let before = contents(&disk);
        for _ in 0..2 {
            let error = try_start(&disk, dir.path()).await.err().expect(words).to_string();
            assert!(error.contains(words) && error.contains("Nothing was changed"), "{error}");
        }
        assert!(contents(&disk).starts_with(&before) && !dir.path().join("index.distrusted").exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_crash_the_entries_after_covered_damage_are_replayed() {
    let crashed = Stopped::new(false).await;
    let (disk, dir) = crashed.harmed(|_, _| {});
    // The first batch, which has no message, and a segment header.
    disk.flip_bit(&segment_file(1), 4096 + 40, 0);
    disk.flip_bit(&segment_file(crashed.hit.segment), 100, 0);
    let node = try_start(&disk, dir.path()).await.unwrap();
    node.reclaimer.repair().await.unwrap();
    assert_eq!(others(&node), crashed.others);
    assert_eq!(locations(&group_of(&node, HIT).store, HIT, 1).len(), 1);
    assert_eq!((node.disk_status().damaged_files, node.disk_status().lost_conversations), (0, 0));
    crash(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_a_cluster_remembers_that_it_must_heal_wherever_the_power_fails() {
    let crashed = Stopped::new(false).await;
    let mut rng = Rng::new(2);
    let recover_member = |disk: &SimDisk, dir: &Path| -> Result<(), RecoveryError> {
        let settings = RecoverySettings { expects_peers: true, ..recovery_settings(dir, GROUPS) };
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        recover(&settings, &options(), &disk, &Metrics::new()).map(|recovered| recovered.journal.shutdown())
    };
    for cut in 0.. {
        let (disk, dir) = crashed.harmed(|bytes, at| bytes.truncate(at));
        // It would show that the groups have no other voter.
        lose_index(dir.path());
        disk.lose_power_after(cut);
        let is_done = recover_member(&disk, dir.path()).is_ok();
        let disk = disk.after_power_loss(&mut rng, SURVIVALS[cut as usize % SURVIVALS.len()]);
        recover_member(&disk, dir.path()).unwrap_or_else(|error| panic!("cut {cut}: {error}"));
        assert!(is_healing(&dir.path().join("index")), "cut {cut}");
        if is_done {
            let node = try_start(&disk, dir.path()).await.unwrap();
            assert!(node.healing().is_some() && node.hosted().iter().all(|group| !group.is_leader()));
            assert!(node.wipe().await.is_err(), "its files stay");
            return crash(node).await;
        }
    }
}
