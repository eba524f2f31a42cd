//! The faults of a cluster under load, and how each is repaired.

use crate::damaged::{Harm, newest_segment, scrub_until_whole, sealed_files};
use crate::demotion::led;
use crate::run::group_of;
use fastpaca::peer::PROTOCOLS;
use reqwest::Method;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use support::client::{Response, message};
use support::cluster::Cluster;
use support::faults::{Injected, can_trace};
use support::rng::Rng;

/// Longer than a leader's lease and an election together. A leader that is silent for this long has been
/// replaced.
const LONG: Duration = Duration::from_secs(3);
/// A starved node is stopped for the first time, then runs for the second, in turns.
const STARVED: Duration = Duration::from_millis(6);
const FED: Duration = Duration::from_millis(4);

/// The lowest and the highest protocol version that a node speaks.
pub(crate) type Versions = (u16, u16);
/// The range of the next version of this build: one protocol version more.
pub(crate) const NEXT_PROTOCOLS: Versions = (PROTOCOLS.0, PROTOCOLS.1 + 1);

/// The node that a fault is for, chosen when the fault happens.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    /// The leader of the first conversation's group.
    Leader,
    /// Any other node.
    Follower,
    Any,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// SIGKILL, then a new start.
    Kill(Target),
    /// SIGKILL for all nodes at the same time, then a new start.
    KillAll,
    /// SIGSTOP for longer than a lease, then SIGCONT.
    Pause(Target),
    /// The node runs less than half of the time, so it does everything later than the others.
    Starve(Target),
    /// The node receives nothing and can send nothing.
    Isolate(Target),
    /// The node receives nothing.
    Deafen(Target),
    /// The node can send nothing.
    Mute(Target),
    /// All links lose this percentage of packets and delay the others.
    Lossy {
        percent: u8,
        delay_ms: u32,
    },
    /// The node's wall clock is wrong by this many seconds.
    ClockJump(Target, i64),
    FillDisk(Target),
    /// The node's syncs do not return.
    HangDisk(Target),
    /// All sealed files of the other two nodes are damaged or unreadable, and one of those nodes is killed.
    DamageAllBut(usize),
    /// The next node's sealed files are damaged, and the third node loses its disk and is replaced.
    ReplaceWithDamageAllBut(usize),
    /// The node loses its disk and is replaced. Its snapshots take so long that clients change much
    /// meanwhile.
    ReplaceSlowly(usize),
    /// SIGKILL, then a new start with this damage near the end of the journal.
    KillAndDamage(Target, Harm),
    /// The node is demoted. Once it leads nothing, the next node is killed, so that majorities need the
    /// demoted one.
    DemoteAndKillNext(Target),
    /// Each node in turn is stopped gracefully and started again.
    RollingRestart,
    /// The node is stopped gracefully and started again as the next version.
    Upgrade(usize),
    /// A node joins while other nodes are killed.
    GrowWhileKilling,
    /// A node is drained and removed while another one is killed.
    ShrinkWhileKilling,
}

impl Fault {
    /// How long clients work without rests from the beginning of the fault, so that it hits open requests.
    pub(crate) fn full_load(self) -> Duration {
        match self {
            Fault::Starve(_) => LONG,
            _ => Duration::from_millis(300),
        }
    }

    /// How long the fault must last to have an effect.
    pub(crate) fn holds(self) -> Duration {
        match self {
            Fault::Pause(_) | Fault::Isolate(_) | Fault::Deafen(_) | Fault::Mute(_) => LONG,
            _ => Duration::ZERO,
        }
    }
}

/// Applies faults to a cluster.
pub(crate) struct Nemesis {
    pub(crate) cluster: Cluster,
    /// The groups of the clients' conversations. [`Target::Leader`] is the leader of the first.
    pub(crate) groups: Vec<u16>,
    pub(crate) rng: Rng,
    /// Makes a node's disk hang until it is dropped.
    pub(crate) injected: Option<Injected>,
}

impl Nemesis {
    /// Applies a fault. Returns the affected node, which [`Nemesis::heal`] needs.
    pub(crate) async fn apply(&mut self, fault: Fault) -> usize {
        match fault {
            Fault::Kill(target) => self.on(target, Cluster::kill).await,
            Fault::KillAll => {
                (0..self.cluster.members.len()).for_each(|node| self.cluster.kill(node));
                0
            }
            Fault::Pause(target) => self.on(target, |cluster, node| cluster.pause(node)).await,
            Fault::Starve(target) => {
                let node = self.choose(target).await;
                let end = Instant::now() + LONG;
                while Instant::now() < end {
                    self.cluster.pause(node);
                    tokio::time::sleep(STARVED).await;
                    self.cluster.resume(node);
                    tokio::time::sleep(FED).await;
                }
                node
            }
            Fault::Isolate(target) => self.on(target, |cluster, node| cut(cluster, node, true, true)).await,
            Fault::Deafen(target) => self.on(target, |cluster, node| cut(cluster, node, true, false)).await,
            Fault::Mute(target) => self.on(target, |cluster, node| cut(cluster, node, false, true)).await,
            Fault::Lossy { percent, delay_ms } => {
                let network = self.cluster.network.as_ref().expect("the shape has hosts");
                network.lose(percent);
                if !network.delay(delay_ms, delay_ms / 2) {
                    eprintln!("this kernel has no netem: packets are lost, but not delayed");
                }
                0
            }
            Fault::ClockJump(target, seconds) => {
                self.on(target, |cluster, node| clock(cluster, node, seconds)).await
            }
            Fault::FillDisk(target) => {
                let node = self.on(target, |cluster, node| cluster.fill_disk(node)).await;
                // The fault has no effect before the node notices it.
                self.cluster.wait_full(node, true).await;
                node
            }
            Fault::HangDisk(target) => {
                let node = self.choose(target).await;
                self.injected = Some(self.cluster.hang_disk(node));
                node
            }
            Fault::DamageAllBut(spared) => {
                let unreadable = (spared + 1) % 3;
                let killed = (spared + 2) % 3;
                let files = self.damage(unreadable).await;
                self.injected = can_trace().then(|| self.cluster.fail_reads(unreadable, &files));
                self.damage(killed).await;
                self.cluster.kill(killed);
                killed
            }
            Fault::ReplaceWithDamageAllBut(spared) => {
                let replaced = (spared + 2) % 3;
                self.damage((spared + 1) % 3).await;
                self.lose_disk(replaced)
            }
            Fault::ReplaceSlowly(node) => {
                self.slow_down_snapshots().await;
                self.lose_disk(node)
            }
            Fault::KillAndDamage(target, harm) => {
                let node = self.on(target, Cluster::kill).await;
                let (segment, used) = newest_segment(&self.cluster, node);
                let at = used - 1 - self.rng.below(used.min(100_000));
                harm.apply(&segment, at as u64).expect("nobody else changes it");
                node
            }
            Fault::DemoteAndKillNext(target) => {
                let node = self.choose(target).await;
                let name = self.cluster.members[node].name.clone();
                self.operate(node, "/v1/cluster/demote").await;
                self.cluster.wait_view("led by the others", |view| led(view, &name) == Some(0)).await;
                self.cluster.kill((node + 1) % self.cluster.members.len());
                node
            }
            Fault::RollingRestart => {
                self.restart_each();
                0
            }
            Fault::Upgrade(node) => {
                let name = self.cluster.members[node].name.clone();
                self.cluster
                    .wait_view("of this version", |view| protocol_of(view, &name) == Some(PROTOCOLS))
                    .await;
                self.cluster.terminate(node);
                speak(&mut self.cluster, node, NEXT_PROTOCOLS);
                self.cluster.spawn(node);
                node
            }
            Fault::GrowWhileKilling => self.grow().await,
            Fault::ShrinkWhileKilling => self.shrink().await,
        }
    }

    /// Repairs the fault and waits until every node is ready.
    pub(crate) async fn heal(&mut self, fault: Fault, node: usize) {
        match fault {
            Fault::Kill(_) => self.cluster.spawn(node),
            Fault::ReplaceSlowly(_) => {
                self.cluster.spawn(node);
                self.cluster.wait_ready();
                self.cluster.wait_view("at rest", |view| !is_moving(view)).await;
            }
            Fault::KillAll => self.cluster.start_all(),
            Fault::DemoteAndKillNext(_) => {
                self.cluster.start_all();
                self.operate(node, "/v1/cluster/undemote").await;
            }
            Fault::Pause(_) => self.cluster.resume(node),
            Fault::Isolate(_) | Fault::Deafen(_) | Fault::Mute(_) | Fault::Lossy { .. } => {
                self.cluster.network.as_ref().expect("the shape has hosts").heal();
            }
            Fault::ClockJump(..) => clock(&mut self.cluster, node, 0),
            Fault::FillDisk(_) => {
                self.cluster.empty_disk(node);
                self.cluster.wait_full(node, false).await;
            }
            Fault::HangDisk(_) => self.injected = None,
            Fault::DamageAllBut(_) | Fault::ReplaceWithDamageAllBut(_) | Fault::KillAndDamage(..) => {
                self.cluster.spawn(node);
                self.cluster.wait_ready();
                scrub_until_whole(&self.cluster).await;
                self.injected = None;
            }
            Fault::Upgrade(node) => {
                let name = self.cluster.members[node].name.clone();
                self.cluster
                    .wait_view("upgraded", |view| protocol_of(view, &name) == Some(NEXT_PROTOCOLS))
                    .await;
            }
            Fault::Starve(_)
            | Fault::RollingRestart
            | Fault::GrowWhileKilling
            | Fault::ShrinkWhileKilling => {}
        }
        self.cluster.wait_ready();
    }

    /// Whether more than half of the nodes work normally during the fault.
    pub(crate) fn leaves_majority(&self, fault: Fault) -> bool {
        self.cluster.members.len() > 2 && !matches!(fault, Fault::KillAll)
    }

    async fn on(&mut self, target: Target, act: impl FnOnce(&mut Cluster, usize)) -> usize {
        let node = self.choose(target).await;
        act(&mut self.cluster, node);
        node
    }

    /// Repeats an operator's request to a node until it succeeds.
    async fn operate(&self, node: usize, path: &str) {
        self.cluster.client(node).ask_until(Method::POST, path, None, Response::is_success).await;
    }

    async fn choose(&mut self, target: Target) -> usize {
        let leader = self.cluster.leader_of(self.groups[0]).await;
        let nodes: Vec<usize> = match (target, leader) {
            (Target::Leader, Some(leader)) => vec![leader],
            (Target::Follower, Some(leader)) if self.cluster.members.len() > 1 => {
                (0..self.cluster.members.len()).filter(|&node| node != leader).collect()
            }
            _ => (0..self.cluster.members.len()).collect(),
        };
        *self.rng.pick(&nodes)
    }

    /// Harms most sealed files of a node, once it has some. Returns all of them.
    async fn damage(&mut self, node: usize) -> Vec<PathBuf> {
        let mut files = Vec::new();
        support::until("the node has sealed files", async || {
            files = sealed_files(&self.cluster, node);
            !files.is_empty()
        })
        .await;
        for file in &files {
            if let Some(harm) = Harm::ALL.get(self.rng.below(4)) {
                // The node may have removed the file by now.
                harm.apply(file, self.rng.next_u64()).ok();
            }
        }
        files
    }

    fn lose_disk(&mut self, node: usize) -> usize {
        self.cluster.kill(node);
        self.cluster.wipe(node);
        self.cluster.set(node, "FASTPACA_REPLACE", "true");
        node
    }

    /// Sets the lowest rate, and adds a large conversation to each group that the clients use. Its ID is
    /// first in order, so the clients' conversations are sent well after the snapshot has begun.
    async fn slow_down_snapshots(&mut self) {
        let client = self.cluster.client(0);
        let body = json!({"create": {}, "event": message(&"ballast ".repeat(25_000))});
        for group in &self.groups {
            let id = (0..).map(|n| format!("0-{n}")).find(|id| group_of(id) == *group).unwrap();
            for _ in 0..3 {
                let path = format!("/v1/conversations/{id}/events");
                client.ask_until(Method::POST, &path, Some(&body), Response::is_success).await;
            }
        }
        for node in 0..self.cluster.members.len() {
            self.cluster.set(node, "FASTPACA_SNAPSHOT_BYTES_PER_SECOND", "1MiB");
        }
        self.restart_each();
    }

    fn restart_each(&mut self) {
        for node in 0..self.cluster.members.len() {
            self.cluster.terminate(node);
            self.cluster.spawn(node);
            self.cluster.wait_ready();
        }
    }

    async fn grow(&mut self) -> usize {
        let others = self.cluster.members.len();
        let new = self.cluster.add();
        let name = self.cluster.members[new].name.clone();
        // First a node that gives groups away, then the new one that receives them.
        for victim in [self.rng.below(others), new] {
            self.cluster
                .wait_view("growing", |view| is_moving(view) && groups_of(view, &name) > Some(0))
                .await;
            self.cluster.kill(victim);
            self.cluster.spawn(victim);
        }
        self.cluster.wait_ready();
        self.cluster.wait_view("grown", |view| groups_of(view, &name) > Some(0)).await;
        new
    }

    async fn shrink(&mut self) -> usize {
        let leaving = self.cluster.members.len() - 1;
        let name = self.cluster.members[leaving].name.clone();
        self.cluster.drain(leaving).await;
        self.cluster.wait_view("shrinking", is_moving).await;
        let victim = self.rng.below(leaving);
        self.cluster.kill(victim);
        self.cluster.spawn(victim);
        // A draining node still serves, but is not ready.
        self.cluster.wait_ready_of(|node| node != leaving);
        self.cluster.wait_view("drained", |view| groups_of(view, &name) == Some(0)).await;
        let client = self.cluster.client(victim);
        let path = format!("/v1/cluster/nodes/{name}");
        client.request(Method::DELETE, &path, None).await.expect("the node runs").expect(204);
        self.cluster.wait_view("without it", |view| groups_of(view, &name).is_none()).await;
        self.cluster.kill(leaving);
        leaving
    }
}

/// A node in the status of the cluster.
pub(crate) fn node_of<'a>(view: &'a Value, name: &str) -> Option<&'a Value> {
    view["nodes"].as_array()?.iter().find(|node| node["name"] == name)
}

/// The first of the ids `name-0`, `name-1` and so on whose group this node leads.
pub(crate) async fn led_by(cluster: &Cluster, node: usize, name: &str) -> String {
    let mut number = 0;
    loop {
        let id = format!("{name}-{number}");
        if cluster.leader_of(group_of(&id)).await == Some(node) {
            return id;
        }
        number += 1;
    }
}

/// The range of protocol versions that a node has, in the status of the cluster.
pub(crate) fn protocol_of(view: &Value, name: &str) -> Option<Versions> {
    let version = |end: usize| node_of(view, name)?["protocol"][end].as_u64()?.try_into().ok();
    Some((version(0)?, version(1)?))
}

/// Sets the protocol versions that a node speaks from its next start on.
pub(crate) fn speak(cluster: &mut Cluster, node: usize, (oldest, newest): Versions) {
    cluster.set(node, "TEST_FASTPACA_PROTOCOLS", &format!("{oldest}-{newest}"));
}

/// Whether groups are moving between nodes.
pub(crate) fn is_moving(view: &Value) -> bool {
    view["moving"].as_u64() > Some(0)
}

/// The number of groups that a node hosts, in the status of the cluster.
pub(crate) fn groups_of(view: &Value, name: &str) -> Option<u64> {
    node_of(view, name)?["groups"].as_u64()
}

fn cut(cluster: &mut Cluster, node: usize, deaf: bool, mute: bool) {
    let network = cluster.network.as_ref().expect("the shape has hosts");
    for other in (0..cluster.members.len()).filter(|&other| other != node) {
        if deaf {
            network.cut(other, node);
        }
        if mute {
            network.cut(node, other);
        }
    }
}

fn clock(cluster: &mut Cluster, node: usize, seconds: i64) {
    cluster.members[node].clock.as_ref().expect("the shape has clocks").shift(seconds);
}
