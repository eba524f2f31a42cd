//! Reclaiming on a simulated disk that loses power or fails at any moment. A node restarts several times,
//! with and without its index. A failure prints its seed. `FASTPACA_SEED=n` runs only that seed.
//!
//! Some disks are so small that live data has no room to be written again in one round. There reclaiming has
//! to work in rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::super::ReclaimError;
use super::settle;
use crate::conversation::{Action, Command, Outcome};
use crate::journal::sim::{Rng, SimDisk, Survival};
use crate::journal::{Disk, Options};
use crate::raft::node::Node;
use crate::raft::testing::{
    append, crash, dump_all, group_of, id, journal_options, locations, put, start_on, write,
};
use crate::store::Failure;

const SEEDS: u64 = 10;
const GENERATIONS: usize = 4;
const CONVERSATIONS: u64 = 10;

const SEGMENT_BYTES: u32 = 64 << 10;
/// A small disk. The reserve is what reclaiming has once the disk is full.
const SMALL_DISK_BYTES: u64 = 28 * SEGMENT_BYTES as u64;
const RESERVE_BYTES: u64 = 8 * SEGMENT_BYTES as u64;
/// Messages on a small disk take about this much. Reclaiming may use most of the reserve, but not so much.
const SMALL_LIVE_BYTES: usize = 450_000;
/// Eight of these messages fill three blocks of the journal.
const LONG_TEXT_BYTES: usize = 1_350;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_whenever_the_power_goes() {
    lose_power(None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_on_a_small_disk() {
    lose_power(Some(SMALL_DISK_BYTES)).await;
}

async fn lose_power(capacity: Option<u64>) {
    let only: Option<u64> = std::env::var("FASTPACA_SEED").ok().map(|seed| seed.parse().unwrap());
    let seeds = if capacity.is_some() { SEEDS / 2 } else { SEEDS };
    // A small disk has no room for a second index, so wipes only write its journal again.
    let is_enough = |passes: usize, wipes: usize| passes > 10 && (wipes > 10 || capacity.is_some());
    let mut passes = 0;
    let mut wipes = 0;
    // How much a node does before the power fails depends on the machine. So use more seeds until there were
    // enough passes and wipes.
    for seed in only.map_or(0..seeds * 5, |seed| seed..seed + 1) {
        if only.is_none() && seed >= seeds && is_enough(passes, wipes) {
            break;
        }
        eprintln!("FASTPACA_SEED={seed}");
        let mut world = World::new(seed, capacity);
        world.run().await;
        passes += world.passes;
        wipes += world.wipes;
    }
    assert!(
        only.is_some() || is_enough(passes, wipes),
        "only {passes} passes and {wipes} wipes did anything"
    );
}

/// The acknowledged messages, and the one write that may or may not have succeeded.
struct World {
    rng: Rng,
    disk: SimDisk,
    logs: BTreeMap<u64, Vec<String>>,
    unknown: Option<(u64, Vec<String>)>,
    next: u64,
    passes: usize,
    wipes: usize,
    /// Size of the disk, if it is small.
    capacity: Option<u64>,
}

fn options() -> Options {
    Options { segment_bytes: SEGMENT_BYTES, ..journal_options() }
}

fn small_options() -> Options {
    Options { reserve_bytes: RESERVE_BYTES, space_interval: Duration::from_millis(10), ..options() }
}

impl World {
    fn new(seed: u64, capacity: Option<u64>) -> Self {
        let rng = Rng::new(seed);
        let disk = SimDisk::new();
        World { rng, disk, logs: BTreeMap::new(), unknown: None, next: 0, passes: 0, wipes: 0, capacity }
    }

    async fn run(&mut self) {
        let mut dir = tempfile::tempdir().unwrap();
        for _ in 0..GENERATIONS {
            let node = self.start(dir.path()).await;
            self.check(&node);
            if self.rng.chance(50) {
                // Restart once more without the index, from the journal alone.
                let before = dump_all(&node, CONVERSATIONS as usize);
                crash(node).await;
                dir = tempfile::tempdir().unwrap();
                let node = self.start(dir.path()).await;
                assert_eq!(dump_all(&node, CONVERSATIONS as usize), before);
                self.live(&node).await;
                crash(node).await;
            } else {
                self.live(&node).await;
                crash(node).await;
            }
            let survival = [Survival::None, Survival::All, Survival::Prefix, Survival::AnySectors];
            let survival = survival[self.rng.below(4) as usize];
            self.disk = if self.rng.chance(30) {
                self.disk.after_kill()
            } else {
                self.disk.after_power_loss(&mut self.rng, survival)
            };
            // Sometimes keep the index. If it contains something that the disk has lost, it is distrusted and
            // rebuilt. Sometimes lose it.
            if self.rng.chance(50) {
                dir = tempfile::tempdir().unwrap();
            }
        }
        dir = tempfile::tempdir().unwrap();
        let node = self.start(dir.path()).await;
        self.check(&node);
        crash(node).await;
    }

    async fn start(&mut self, dir: &Path) -> Node {
        // A pass that was cut short leaves less room. An operator would make some before the next start.
        self.enlarge_disk(RESERVE_BYTES / 2);
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let options = if self.capacity.is_some() { small_options() } else { options() };
        let node = start_on(disk, dir, options, Failure::default(), 1).await;
        if self.rng.chance(60) {
            node.allow_sealing();
        }
        node
    }

    /// Makes a small disk larger if it has fewer free bytes than this.
    fn enlarge_disk(&mut self, free_bytes: u64) {
        let Some(capacity) = &mut self.capacity else { return };
        self.disk.set_capacity(Some(*capacity));
        *capacity += free_bytes.saturating_sub(self.disk.free_bytes().unwrap());
        self.disk.set_capacity(Some(*capacity));
    }

    async fn live(&mut self, node: &Node) {
        if self.rng.chance(85) {
            self.disk.lose_power_after(self.rng.below(400));
        }
        for _ in 0..40 + self.rng.below(60) {
            let works = match self.rng.below(100) {
                _ if !node.has_space() => self.make_room(node).await,
                0..50 => self.append(node).await,
                50..85 => self.replace_metadata(node).await,
                85..93 => {
                    node.checkpoint().await;
                    true
                }
                93..97 => {
                    let reclaimed = node.reclaim().await;
                    self.passes += usize::from(matches!(reclaimed, Ok(Some(_))));
                    reclaimed.is_ok()
                }
                _ => self.wipe(node).await,
            };
            if !works || self.disk.has_lost_power() || node.journal.poisoned().is_some() {
                return;
            }
        }
    }

    /// Reclaims on a full disk, and makes it larger if the node asks for that.
    async fn make_room(&mut self, node: &Node) -> bool {
        // After two checkpoints with writes in between, recovery needs hardly any old segments.
        for _ in 0..2 {
            node.checkpoint().await;
            if propose(node, 0, put()).await.is_none() {
                return false;
            }
        }
        let free_bytes = self.disk.free_bytes().unwrap();
        match node.reclaim().await {
            Ok(Some(_)) => self.passes += 1,
            Ok(None) => self.enlarge_disk(2 * RESERVE_BYTES),
            Err(ReclaimError::NoRoom { missing_bytes }) => self.enlarge_disk(free_bytes + missing_bytes),
            Err(_) => return false,
        }
        true
    }

    async fn append(&mut self, node: &Node) -> bool {
        let live_bytes: usize = self.logs.values().flatten().map(String::len).sum();
        if self.capacity.is_some() && live_bytes > SMALL_LIVE_BYTES {
            return self.replace_metadata(node).await;
        }
        let n = self.rng.below(CONVERSATIONS);
        let known = self.logs.contains_key(&n);
        if !known && propose(node, n, put()).await.is_none() {
            return false;
        }
        let (count, length) = if self.capacity.is_some() { (8, LONG_TEXT_BYTES as u64) } else { (40, 300) };
        let texts: Vec<String> = (0..1 + self.rng.below(count))
            .map(|_| {
                self.next += 1;
                format!("{} {}", self.next, "m".repeat(self.rng.below(length) as usize))
            })
            .collect();
        match propose(node, n, append(&texts, None)).await {
            Some(Outcome::Appended { .. }) => {
                self.logs.entry(n).or_default().extend(texts);
                true
            }
            Some(other) => panic!("{other:?}"),
            None => {
                self.unknown = Some((n, texts));
                false
            }
        }
    }

    async fn replace_metadata(&mut self, node: &Node) -> bool {
        let Some((&n, _)) = self.logs.iter().next_back() else { return true };
        self.next += 1;
        let filling = if self.capacity.is_some() { 2_000 } else { 12_000 };
        propose(node, n, metadata(self.next, filling)).await.is_some()
    }

    /// After a wipe, the journal has no metadata that was replaced before.
    async fn wipe(&mut self, node: &Node) -> bool {
        match node.wipe().await {
            Ok(()) => self.wipes += 1,
            Err(error) => return matches!(error, ReclaimError::NoRoom { .. }),
        }
        let current = |n| {
            let store = &group_of(node, n).store;
            store.read(&id(n), |c, _| numbers_in(c.metadata())).unwrap().unwrap_or_default()
        };
        let current: BTreeSet<u64> = (0..CONVERSATIONS as usize).flat_map(current).collect();
        let Ok(files) = self.disk.list() else { return false };
        let files = files.into_iter().filter_map(|name| self.disk.contents(&name));
        let found: BTreeSet<u64> = files.flat_map(|bytes| numbers_in(&bytes)).collect();
        assert_eq!(found, current);
        true
    }

    /// Every acknowledged message must be there, in order. Beyond those there may only be the write whose
    /// outcome is unknown.
    fn check(&mut self, node: &Node) {
        for n in 0..CONVERSATIONS {
            let found = texts(node, n as usize);
            let mut expected = self.logs.get(&n).cloned().unwrap_or_default();
            if found != expected
                && let Some((_, lost)) = self.unknown.take_if(|(unknown, _)| *unknown == n)
            {
                expected.extend(lost);
            }
            assert_eq!(found, expected, "conversation {n}");
            if !found.is_empty() {
                self.logs.insert(n, found);
            }
        }
        self.unknown = None;
        for group in node.hosted() {
            group.store.ensure_verified().unwrap();
        }
    }
}

/// Replaces the metadata of a conversation.
fn metadata(number: u64, filling: usize) -> Action {
    let patch = format!(r#"{{"filling":"set-{number}-{}"}}"#, "x".repeat(filling));
    Action::PatchMetadata { patch: patch.into() }
}

/// The outcome, or `None` if the disk has failed.
async fn propose(node: &Node, n: u64, action: Action) -> Option<Outcome> {
    let command = Command::new(id(n as usize), 1_000, action);
    let group = group_of(node, n as usize);
    tokio::time::timeout(Duration::from_secs(5), group.write(command.encode())).await.ok()?.ok()
}

/// The numbers of all metadata in these bytes.
fn numbers_in(bytes: &[u8]) -> BTreeSet<u64> {
    let begins = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"set-"));
    let digits = |at: usize| bytes[at + 4..].iter().take_while(|byte| byte.is_ascii_digit());
    begins
        .filter_map(|at| digits(at).map(|byte| char::from(*byte)).collect::<String>().parse().ok())
        .collect()
}

fn texts(node: &Node, n: usize) -> Vec<String> {
    let store = &group_of(node, n).store;
    let reading = store.reading();
    let bodies = store.bodies(&reading, &id(n), &locations(store, n, u64::MAX)).unwrap();
    bodies
        .iter()
        .map(|body| {
            let body = std::str::from_utf8(body).unwrap();
            let text = body.split(r#""text":""#).nth(1).unwrap();
            text.split('"').next().unwrap().to_owned()
        })
        .collect()
}

/// Fills a small disk: first with messages, then with metadata that is replaced again and again. So nothing
/// can be gained before all messages were written again.
async fn full_node(disk: &SimDisk, dir: &Path) -> Node {
    let node = node_with_messages(disk, dir).await;
    replace_until_full(&node, 0).await;
    node
}

async fn node_with_messages(disk: &SimDisk, dir: &Path) -> Node {
    disk.set_capacity(Some(SMALL_DISK_BYTES));
    let node = start_on(Arc::new(disk.clone()), dir, small_options(), Failure::default(), 1).await;
    for n in 0..CONVERSATIONS as usize {
        write(&node, n, put()).await;
    }
    for batch in 0..SMALL_LIVE_BYTES / (8 * LONG_TEXT_BYTES) {
        let texts: Vec<String> =
            (0..8).map(|i| format!("{batch}.{i} {}", "m".repeat(LONG_TEXT_BYTES - 10))).collect();
        write(&node, batch % CONVERSATIONS as usize, append(&texts, None)).await;
    }
    node
}

/// Replaces metadata until the disk is full. Returns the next number.
async fn replace_until_full(node: &Node, from: u64) -> u64 {
    let mut number = from;
    while node.has_space() {
        write(node, (number % CONVERSATIONS) as usize, metadata(number, 2_000)).await;
        number += 1;
    }
    number
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_disk_takes_appends_for_ever() {
    let disk = SimDisk::new();
    let dir = tempfile::tempdir().unwrap();
    let node = full_node(&disk, dir.path()).await;
    let mut number = 0;
    for _ in 0..3 {
        settle(&node).await;
        node.reclaim().await.unwrap();
        let has_space = async {
            while !node.has_space() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), has_space).await.expect("space was reclaimed");
        number = replace_until_full(&node, number).await;
    }
    let before = dump_all(&node, CONVERSATIONS as usize);
    crash(node).await;
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(disk.after_kill());
    let node = start_on(disk, dir.path(), options(), Failure::default(), 1).await;
    assert_eq!(dump_all(&node, CONVERSATIONS as usize), before, "rebuilt from what is left");
    crash(node).await;
}

/// Clients are faster than the reclaimer: they take all the room they can get after a round was planned.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fast_clients_do_not_foil_a_round() {
    let disk = SimDisk::new();
    let dir = tempfile::tempdir().unwrap();
    let node = node_with_messages(&disk, dir.path()).await;
    let mut number = 0;
    while node.journal.stats().free_bytes > RESERVE_BYTES + 5 * u64::from(SEGMENT_BYTES) {
        write(&node, (number % CONVERSATIONS) as usize, metadata(number, 2_000)).await;
        number += 1;
    }
    settle(&node).await;
    let reclaimer = node.reclaimer.clone();
    // The round waits for this lock before it writes anything.
    let held = reclaimer.slots.iter().next().unwrap().turn.lock().await;
    let passing = tokio::spawn({
        let reclaimer = reclaimer.clone();
        async move { reclaimer.pass().await }
    });
    tokio::time::sleep(Duration::from_millis(500)).await;
    replace_until_full(&node, number).await;
    drop(held);
    let reclaimed = passing.await.unwrap().unwrap();
    assert!(reclaimed.is_some_and(|reclaimed| reclaimed.segments > 0));
    drop(reclaimer);
    crash(node).await;
}

/// Changes of the disk after which the power fails. A whole pass makes about 200.
const CUTS: [u64; 6] = [10, 40, 70, 100, 130, 160];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_round_may_be_cut_short() {
    let full = SimDisk::new();
    let dir = tempfile::tempdir().unwrap();
    crash(full_node(&full, dir.path()).await).await;
    let mut rng = Rng::new(1);
    let mut cut_short = 0;
    let survivals = [Survival::None, Survival::Prefix, Survival::All];
    for (cut, survival) in CUTS.into_iter().zip(survivals.into_iter().cycle()) {
        let disk = full.after_kill();
        let dir = tempfile::tempdir().unwrap();
        disk.set_capacity(Some(SMALL_DISK_BYTES));
        let node = start_on(Arc::new(disk.clone()), dir.path(), small_options(), Failure::default(), 1).await;
        settle(&node).await;
        let before = dump_all(&node, CONVERSATIONS as usize);
        disk.lose_power_after(cut);
        cut_short += usize::from(node.reclaim().await.is_err());
        crash(node).await;

        let disk = disk.after_power_loss(&mut rng, survival);
        let dir = tempfile::tempdir().unwrap();
        let node = start_on(Arc::new(disk), dir.path(), options(), Failure::default(), 1).await;
        assert_eq!(dump_all(&node, CONVERSATIONS as usize), before, "cut after {cut} changes");
        settle(&node).await;
        let before = dump_all(&node, CONVERSATIONS as usize);
        node.reclaim().await.unwrap();
        assert_eq!(dump_all(&node, CONVERSATIONS as usize), before, "a later pass goes on");
        crash(node).await;
    }
    assert!(cut_short > 0, "the power never failed during a pass");
}
