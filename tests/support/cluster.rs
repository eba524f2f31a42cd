//! Several servers that form a cluster, and everything that tests do to them from outside.
//!
//! Each server keeps its address across restarts. A cluster of one is started without seeds, like any single
//! node. If a test fails, the ends of the logs are printed and the directory is kept.

use super::client::{Client, Response};
use super::clock::Clock;
use super::faults::{Injected, SmallDisk, calls, can_trace, delayed};
use super::files::copy_dir;
use super::netns::{self, Network};
use super::ports::free_port;
use super::process::{Node, Process, START_MAX};
use super::{sealing, small_settings, test_dir};
use reqwest::Method;
use serde_json::Value;
use std::collections::HashMap;
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Shared by all nodes. The value does not matter.
const SECRET: &str = "shared-by-the-nodes-of-a-test";

/// The path at which a node returns the digest of every group that it hosts, and the applied index:
/// `{"groups": {"17": {"applied": 42, "digest": "9f.."}}}`.
const DIGESTS_PATH: &str = "/internal/digests";

/// Longest wait for a response that must arrive. Longer than the server's own timeouts.
const RESPONSE_MAX: Duration = Duration::from_secs(60);

/// Longest wait for the status of the cluster.
const VIEW_MAX: Duration = Duration::from_secs(5);

/// Longest wait until all replicas have applied the same entries after the last write.
const ALIKE_MAX: Duration = Duration::from_secs(60);

/// Size of a disk that can be filled.
const DISK_BYTES: u64 = 96 << 20;

/// The reserve on such a disk, in which the server rejects appends.
const DISK_RESERVE_BYTES: u64 = 8 << 20;

/// Duration of a sync on a slow disk.
const SLOW_SYNC: Duration = Duration::from_millis(200);

/// The kind of cluster that a test needs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shape {
    pub size: usize,
    /// Each node has its own host. Their only seed is a name that resolves to all of them.
    pub hosts: bool,
    /// The wall clocks can be changed.
    pub clocks: bool,
    /// The disks can be filled.
    pub disks: bool,
    /// Is added to [`DISK_BYTES`], for runs whose own data would fill the disks.
    pub more_disk_bytes: u64,
    /// Each sync takes [`SLOW_SYNC`]. Not possible together with `hosts`.
    pub slow_syncs: bool,
    /// Erasures are soon followed by a wipe, which seals all conversations.
    pub seals: bool,
}

impl Shape {
    pub fn of(size: usize) -> Shape {
        Shape { size, ..Shape::default() }
    }
}

/// The addresses of all servers, which clients share with the cluster. Servers that join later are added.
#[derive(Clone, Debug, Default)]
pub struct Addresses(Arc<Mutex<Vec<SocketAddr>>>);

impl Addresses {
    pub fn all(&self) -> Vec<SocketAddr> {
        self.0.lock().expect("nobody panics with the lock").clone()
    }

    fn add(&self, address: SocketAddr) {
        self.0.lock().expect("nobody panics with the lock").push(address);
    }
}

#[derive(Debug)]
pub struct Member {
    pub name: String,
    pub node: Node,
    address: SocketAddr,
    process: Option<Process>,
    pub clock: Option<Clock>,
    disk: Option<SmallDisk>,
}

pub struct Cluster {
    shape: Shape,
    pub members: Vec<Member>,
    pub network: Option<Network>,
    addresses: Addresses,
    /// The directory. It is kept if a test fails.
    dir: Option<TempDir>,
}

impl Cluster {
    /// Prepares a cluster without starting it. `spare` more nodes can be added later. Returns `None` and
    /// prints a line if this machine cannot run the shape.
    pub fn prepare(shape: Shape, spare: usize) -> Option<Cluster> {
        let network = if shape.hosts { Some(Network::of(shape.size + spare)?) } else { None };
        let mut cluster = Cluster {
            shape,
            members: Vec::new(),
            network,
            addresses: Addresses::default(),
            dir: Some(test_dir()),
        };
        for _ in 0..shape.size {
            cluster.prepare_member()?;
        }
        let seeds = cluster.seeds();
        for index in 0..shape.size {
            cluster.give_seeds(index, &seeds);
        }
        Some(cluster)
    }

    /// Prepares and starts a cluster, and waits until every node is ready.
    pub fn start(shape: Shape) -> Option<Cluster> {
        let mut cluster = Cluster::prepare(shape, 0)?;
        cluster.start_all();
        cluster.wait_ready();
        Some(cluster)
    }

    fn prepare_member(&mut self) -> Option<()> {
        let index = self.members.len();
        let name = format!("node-{}", index + 1);
        let dir = self.dir().join(&name);
        std::fs::create_dir_all(&dir).expect("a test writes to its own directory");
        let mut node = small_settings(Node::in_dir(&dir)).with_env("FASTPACA_NODE_NAME", &name);
        let address = match &self.network {
            Some(network) => network.socket(index),
            None => SocketAddr::from(([127, 0, 0, 1], free_port())),
        };
        node = match &self.network {
            Some(network) => node
                .with_program(network.program(index))
                .with_reached_at(address)
                .with_env("FASTPACA_LISTEN", format!("0.0.0.0:{}", address.port())),
            None => node.with_env("FASTPACA_LISTEN", address.to_string()),
        };
        if self.shape.slow_syncs {
            if !can_trace() {
                return None;
            }
            node = node.with_program(delayed(calls::SYNC, SLOW_SYNC));
        }
        if self.shape.seals {
            node = sealing(node);
        }
        let mut clock = None;
        if self.shape.clocks {
            let (shiftable, shifted) = Clock::of(node, &dir)?;
            clock = Some(shiftable);
            node = shifted;
        }
        let mut disk = None;
        if self.shape.disks {
            let small = SmallDisk::mount(&dir.join("disk"), DISK_BYTES + self.shape.more_disk_bytes)?;
            node = node
                .with_data_dir(&small.path().join("data"))
                .with_env("FASTPACA_DISK_RESERVE_BYTES", DISK_RESERVE_BYTES.to_string());
            disk = Some(small);
        }
        self.addresses.add(address);
        self.members.push(Member { name, node, address, process: None, clock, disk });
        Some(())
    }

    fn seeds(&self) -> String {
        match &self.network {
            Some(_) => format!("{}:{}", netns::NAME, self.members[0].address.port()),
            None => {
                let all = self.members.iter().map(|member| member.address.to_string());
                all.collect::<Vec<_>>().join(",")
            }
        }
    }

    fn give_seeds(&mut self, index: usize, seeds: &str) {
        if self.shape.size > 1 {
            self.set(index, "FASTPACA_CLUSTER_SEED", seeds);
            self.set(index, "FASTPACA_CLUSTER_SECRET", SECRET);
            self.set(index, "FASTPACA_CLUSTER_SIZE", &self.shape.size.to_string());
        }
    }

    /// Changes a setting of a node from its next start on.
    pub fn set(&mut self, index: usize, name: &str, value: &str) {
        let member = &mut self.members[index];
        member.node = member.node.clone().with_env(name, value);
    }

    /// Starts an additional node, whose seeds are the first nodes.
    pub fn add(&mut self) -> usize {
        let seeds = self.seeds();
        let index = self.prepare_another();
        self.give_seeds(index, &seeds);
        self.spawn(index);
        index
    }

    /// Prepares an additional node, without seeds, and returns its index.
    pub fn prepare_another(&mut self) -> usize {
        self.prepare_member().expect("the first members could be prepared");
        self.members.len() - 1
    }

    pub fn dir(&self) -> &Path {
        self.dir.as_ref().expect("it is taken when the cluster ends").path()
    }

    pub fn addresses(&self) -> Addresses {
        self.addresses.clone()
    }

    pub fn client(&self, index: usize) -> Client {
        Client::at(self.members[index].address, RESPONSE_MAX)
    }

    pub fn start_all(&mut self) {
        (0..self.members.len()).for_each(|index| self.spawn(index));
    }

    /// Starts a node if it does not run. Does not wait for it.
    pub fn spawn(&mut self, index: usize) {
        let member = &mut self.members[index];
        if member.process.as_mut().is_none_or(|process| !process.is_running()) {
            member.process =
                Some(member.node.spawn().unwrap_or_else(|error| panic!("{}: {error}", member.name)));
        }
    }

    /// Waits until every started node is ready.
    pub fn wait_ready(&mut self) {
        self.wait_ready_of(|_| true);
    }

    /// Like [`Cluster::wait_ready`], for some of the nodes.
    pub fn wait_ready_of(&mut self, wanted: impl Fn(usize) -> bool) {
        for (_, member) in self.members.iter_mut().enumerate().filter(|(node, _)| wanted(*node)) {
            let Some(process) = &mut member.process else { continue };
            if let Err(error) = process.wait_ready(START_MAX) {
                panic!("{} is not ready: {error}", member.name);
            }
        }
    }

    /// Waits until a node has noticed that its disk is full, or no longer full.
    pub async fn wait_full(&self, index: usize, full: bool) {
        let has_noticed = |response: &Response| (response.json["status"] != "ok") == full;
        self.client(index).ask_until(Method::GET, "/health/ready", None, has_noticed).await;
    }

    /// Drains a node. That is rejected while the leader of the cluster state cannot write.
    pub async fn drain(&self, index: usize) {
        let is_taken = |response: &Response| response.status == 200;
        self.client(index).ask_until(Method::POST, "/v1/cluster/drain", None, is_taken).await;
    }

    /// Waits until a node listens. It need not be ready.
    pub fn wait_listening(&mut self, index: usize) {
        let process = self.members[index].process.as_mut().expect("only what was started is waited for");
        process.wait_listening(START_MAX).unwrap_or_else(|error| panic!("{error}"));
    }

    pub fn kill(&mut self, index: usize) {
        if let Some(mut process) = self.members[index].process.take() {
            process.kill();
        }
    }

    pub fn pause(&self, index: usize) {
        self.running(index).pause();
    }

    pub fn resume(&self, index: usize) {
        self.running(index).resume();
    }

    /// Stops a node gracefully and waits until it has ended, which must be with success.
    pub fn terminate(&mut self, index: usize) {
        if let Some(mut process) = self.members[index].process.take() {
            process.stop();
        }
    }

    fn running(&self, index: usize) -> &Process {
        self.members[index].process.as_ref().expect("only what runs is stopped and continued")
    }

    /// Deletes all data of a node, which must not run.
    pub fn wipe(&mut self, index: usize) {
        assert!(self.members[index].process.is_none(), "a running node is not wiped");
        std::fs::remove_dir_all(self.members[index].node.data_dir()).expect("the data is there");
    }

    /// Copies the data of a node. If it runs, it stands still meanwhile, as for a snapshot of its volume.
    pub fn back_up(&self, index: usize) {
        let Member { process, node, .. } = &self.members[index];
        process.iter().for_each(Process::pause);
        copy_dir(node.data_dir(), &self.backup(index));
        process.iter().for_each(Process::resume);
    }

    /// Replaces the data of a node, which must not run, by the copy.
    pub fn restore(&mut self, index: usize) {
        self.wipe(index);
        copy_dir(&self.backup(index), self.members[index].node.data_dir());
    }

    fn backup(&self, index: usize) -> PathBuf {
        self.dir().join(format!("{}-backup", self.members[index].name))
    }

    /// What a node has logged since it was last started.
    pub fn log(&self, index: usize) -> String {
        self.running(index).log()
    }

    /// Waits until a running node has logged a line that contains all of these words.
    pub async fn wait_logged(&self, index: usize, words: &[&str]) {
        let deadline = Instant::now() + START_MAX;
        let has = |line: &str| words.iter().all(|word| line.contains(word));
        while !self.running(index).log().lines().any(has) {
            assert!(Instant::now() < deadline, "{} does not log {words:?}", self.members[index].name);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Fills a node's disk until only half of the server's reserve is left. It writes small pieces, because
    /// the server writes too.
    pub fn fill_disk(&self, index: usize) {
        let disk = self.members[index].disk.as_ref().expect("the shape has disks");
        let mut filler = File::create(disk.path().join("filler")).expect("a file takes no space yet");
        let piece = [0; 64 << 10];
        while disk.free_bytes() > DISK_RESERVE_BYTES / 2 {
            filler.write_all(&piece).expect("there is more than half of the reserve");
        }
    }

    /// Makes the syncs of a node hang until the returned value is dropped.
    pub fn hang_disk(&self, index: usize) -> Injected {
        Injected::into(self.running(index), calls::SYNC, "delay_enter=600000000")
    }

    /// Makes the reads of these files fail, until the result is dropped.
    pub fn fail_reads(&self, index: usize, files: &[PathBuf]) -> Injected {
        Injected::unreadable(self.running(index), files)
    }

    pub fn empty_disk(&self, index: usize) {
        let disk = self.members[index].disk.as_ref().expect("the shape has disks");
        // An error means that the disk was not filled.
        std::fs::remove_file(disk.path().join("filler")).ok();
    }

    /// The response to `GET /v1/cluster`, from any node that responds.
    pub async fn view(&self) -> Option<Value> {
        for index in 0..self.members.len() {
            if let Some(view) = self.get(index, "/v1/cluster").await {
                return Some(view);
            }
        }
        None
    }

    async fn get(&self, index: usize, path: &str) -> Option<Value> {
        let client = Client::at(self.members[index].address, VIEW_MAX);
        let response = client.request(Method::GET, path, None).await.ok()?;
        (response.status == 200).then_some(response.json)
    }

    /// The node that leads a group; `None` if the status of the cluster does not say.
    pub async fn leader_of(&self, group: u16) -> Option<usize> {
        let view = self.view().await?;
        let leader = leader_in(&view, group)?;
        self.members.iter().position(|member| member.name == leader)
    }

    /// The nodes that are running.
    pub fn running_members(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|&index| self.members[index].process.is_some()).collect()
    }

    /// Describes the differences between replicas, after all running nodes have applied the same entries.
    pub async fn compare_digests(&self) -> Vec<String> {
        let deadline = Instant::now() + ALIKE_MAX;
        loop {
            match self.digests_differ().await {
                Ok(differences) => return differences,
                Err(why) if Instant::now() > deadline => return vec![why],
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }

    /// Describes the groups whose replicas differ. An error says why they cannot be compared yet.
    async fn digests_differ(&self) -> Result<Vec<String>, String> {
        let mut known: HashMap<String, (usize, Value)> = HashMap::new();
        let mut differences = Vec::new();
        for index in self.running_members() {
            let node = index + 1;
            let response = self.get(index, DIGESTS_PATH).await;
            let response = response.ok_or_else(|| format!("node {node} does not tell its digests"))?;
            for (group, replica) in response["groups"].as_object().expect("groups is an object") {
                let (other, first) = known.entry(group.clone()).or_insert_with(|| (index, replica.clone()));
                let other = *other + 1;
                if first["applied"] != replica["applied"] {
                    return Err(format!(
                        "nodes {other} and {node} have not applied the same of group {group}"
                    ));
                }
                if first["digest"] != replica["digest"] {
                    differences.push(format!("group {group} differs between nodes {other} and {node}"));
                }
            }
        }
        if known.is_empty() { Err("no node tells a digest".into()) } else { Ok(differences) }
    }

    /// Waits until the status of the cluster fulfils a condition.
    pub async fn wait_view(&self, what: &str, wanted: impl Fn(&Value) -> bool) {
        let deadline = Instant::now() + START_MAX;
        loop {
            let view = self.view().await;
            if view.as_ref().is_some_and(&wanted) {
                return;
            }
            assert!(Instant::now() < deadline, "not {what} in time: {view:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// The name of a group's leader, from `leaders_by_group`. A single node leads all groups.
fn leader_in(view: &Value, group: u16) -> Option<&str> {
    let by_group = view["leaders_by_group"][group.to_string()].as_str();
    match view["nodes"].as_array()?.as_slice() {
        [only] => only["name"].as_str(),
        _ => by_group,
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for member in &self.members {
            match &member.process {
                Some(process) => eprintln!("--- {}'s log ends:\n{}", member.name, process.log_end()),
                None => eprintln!("--- {} does not run", member.name),
            }
        }
        if let Some(dir) = self.dir.take() {
            eprintln!("kept: {}", dir.keep().display());
        }
    }
}
