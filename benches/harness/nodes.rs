//! The servers under measurement: a single node, or a cluster of nodes that share only a list of addresses.

use crate::Error;
use crate::driver::block_on;
use crate::http::Connection;
use crate::load::{Endpoints, Id};
use fastpaca::conversation::ConversationId;
use fastpaca::shards::placement::{GROUPS, group_of};
use serde_json::Value;
use std::fs::{File, Metadata};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use support::ports::free_port;
use support::process::{self, Node, Process, START_MAX};
use tempfile::TempDir;

/// The usual size.
pub(crate) const NODES: usize = 3;

/// Shared by all nodes. The value does not matter.
const SECRET: &str = "a-secret-of-the-bench";

/// The path at which a node returns the digests of its replicas.
const DIGESTS_PATH: &str = "/internal/digests";

/// Leaderships count as balanced if no node is further than this from its share.
const UNEVEN_MAX: u64 = 8;
/// The cluster counts as settled if nothing changes for this long.
const SETTLED: Duration = Duration::from_secs(3);
/// Longest wait for the cluster to settle.
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// Time between two checks of the nodes.
pub(crate) const LOOK: Duration = Duration::from_millis(100);

/// Longer than a server takes to time out a request, or to compute the digests of all its data.
const RESPONSE_MAX: Duration = Duration::from_secs(120);

/// A single node with its own directory.
pub(crate) struct Single {
    pub(crate) process: Process,
    pub(crate) node: Node,
    /// The last field, so that the directory is removed after the server has ended.
    pub(crate) dir: TempDir,
}

impl Single {
    /// Starts a node whose settings `change` may change, and waits until it is ready.
    pub(crate) fn start(dir: TempDir, change: impl FnOnce(Node) -> Node) -> Result<Single, Error> {
        let node = change(Node::in_dir(dir.path()));
        Ok(Single { process: node.start()?, node, dir })
    }

    pub(crate) fn at(&self) -> Endpoints {
        Endpoints { addresses: vec![self.process.address()], pids: vec![self.process.pid()] }
    }

    /// Stops the node with SIGTERM, and starts it on the same data with these additional settings.
    pub(crate) fn restart(&mut self, settings: &[(&str, &str)]) -> Result<(), Error> {
        self.process.terminate();
        self.process.wait_exit(START_MAX).ok_or("the server does not stop")?;
        self.node = with_settings(self.node.clone(), settings);
        self.process = self.node.start()?;
        Ok(())
    }

    pub(crate) fn evict_files(&self) -> Result<(), Error> {
        evict_files(self.dir.path())
    }

    pub(crate) fn resident_bytes(&self) -> Result<u64, Error> {
        Ok(process::resident_bytes(self.process.pid())?)
    }
}

pub(crate) fn with_settings(node: Node, settings: &[(&str, &str)]) -> Node {
    settings.iter().fold(node, |node, (name, value)| node.with_env(name, value))
}

/// Removes the files below a directory from the kernel's page cache, which only drops pages that are synced.
pub(crate) fn evict_files(dir: &Path) -> Result<(), Error> {
    rustix::fs::sync();
    for path in support::files::files(dir) {
        rustix::fs::fadvise(File::open(path)?, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}

/// Sums a size over the files below a directory. Files that are removed meanwhile are skipped.
pub(crate) fn bytes_below(dir: &Path, size: fn(&Metadata) -> u64) -> u64 {
    support::files::files(dir).iter().filter_map(|file| file.metadata().ok()).map(|file| size(&file)).sum()
}

pub(crate) struct Cluster {
    nodes: Vec<Node>,
    addresses: Vec<SocketAddr>,
    processes: Vec<Option<Process>>,
    /// The last field, so that the directory is removed after the servers have ended.
    _dir: TempDir,
}

impl Cluster {
    /// Starts three empty nodes and waits until they form a cluster and are ready.
    pub(crate) fn start(dir: TempDir) -> Result<Cluster, Error> {
        Cluster::start_of(NODES, dir, |node| node)
    }

    /// Like [`Cluster::start`], with any number of nodes, whose settings `change` may change.
    pub(crate) fn start_of(
        size: usize,
        dir: TempDir,
        change: impl Fn(Node) -> Node,
    ) -> Result<Cluster, Error> {
        let addresses: Vec<SocketAddr> = (0..size).map(|_| ([127, 0, 0, 1], free_port()).into()).collect();
        let nodes = (0..size).map(|index| change(configured(dir.path(), &addresses, index))).collect();
        let processes = (0..size).map(|_| None).collect();
        let mut cluster = Cluster { nodes, addresses, processes, _dir: dir };
        for index in 0..size {
            cluster.spawn(index)?;
        }
        for process in cluster.processes.iter_mut().flatten() {
            process.wait_ready(START_MAX)?;
        }
        cluster.settle()?;
        Ok(cluster)
    }

    /// The addresses and processes of all nodes. All of them must be running.
    pub(crate) fn at(&self) -> Endpoints {
        let pids = self.processes.iter().flatten().map(Process::pid).collect();
        Endpoints { addresses: self.addresses.clone(), pids }
    }

    /// The addresses of all nodes but one.
    pub(crate) fn others(&self, index: usize) -> Vec<SocketAddr> {
        self.addresses.iter().copied().filter(|address| *address != self.addresses[index]).collect()
    }

    pub(crate) fn spawn(&mut self, index: usize) -> Result<(), Error> {
        let mut process = self.nodes[index].spawn()?;
        process.wait_listening(START_MAX)?;
        self.processes[index] = Some(process);
        Ok(())
    }

    pub(crate) fn wait_ready(&mut self, index: usize) -> Result<(), Error> {
        Ok(self.process(index)?.wait_ready(START_MAX)?)
    }

    pub(crate) fn is_ready(&mut self, index: usize) -> Result<bool, Error> {
        let process = self.process(index)?;
        if !process.is_running() {
            return Err(format!("node-{} has ended:\n{}", index + 1, process.log_end()).into());
        }
        Ok(process.probe("/health/ready") == Some(200))
    }

    /// Ends the node with SIGKILL.
    pub(crate) fn kill(&mut self, index: usize) -> Result<(), Error> {
        self.process(index)?.kill();
        self.processes[index] = None;
        Ok(())
    }

    /// Ends the node with SIGTERM and waits for its exit. Returns how long that took.
    pub(crate) fn stop(&mut self, index: usize) -> Result<Duration, Error> {
        let begin = Instant::now();
        let process = self.process(index)?;
        process.terminate();
        let status = process.wait_exit(START_MAX).ok_or("the node does not end")?;
        if !status.success() {
            return Err(format!("the node ended with {status}:\n{}", process.log_end()).into());
        }
        self.processes[index] = None;
        Ok(begin.elapsed())
    }

    pub(crate) fn data_dir(&self, index: usize) -> &Path {
        self.nodes[index].data_dir()
    }

    /// Deletes the data of a stopped node, and lets it replace its former self at the next start.
    pub(crate) fn wipe(&mut self, index: usize) -> Result<(), Error> {
        std::fs::remove_dir_all(self.nodes[index].data_dir())?;
        self.nodes[index] = self.nodes[index].clone().with_env("FASTPACA_REPLACE", "true");
        Ok(())
    }

    fn process(&mut self, index: usize) -> Result<&mut Process, Error> {
        self.processes[index].as_mut().ok_or_else(|| format!("node-{} does not run", index + 1).into())
    }

    /// A node's metric, summed over its labels unless `name` includes them; 0 if there is none.
    pub(crate) fn metric(&self, index: usize, name: &str) -> Result<f64, Error> {
        Ok(metric(&get(self.addresses[index], "/metrics")?, name).unwrap_or_default())
    }

    /// The number of groups that each running node leads, including the group of the cluster state.
    pub(crate) fn leaderships(&self) -> Result<Vec<u64>, Error> {
        self.running().map(|index| Ok(self.metric(index, "fastpaca_group_leaders")? as u64)).collect()
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|index| self.processes[*index].is_some())
    }

    /// Waits until the leaderships are balanced and do not change any more. Returns how long they changed.
    /// Gives up after [`SETTLE_MAX`] and accepts the cluster as it is.
    pub(crate) fn settle(&self) -> Result<Duration, Error> {
        let begin = Instant::now();
        let mut last = Vec::new();
        let mut since = begin;
        loop {
            let leaders = self.leaderships()?;
            let even = u64::from(GROUPS) / leaders.len() as u64;
            let is_even = leaders.iter().all(|count| count.abs_diff(even) <= UNEVEN_MAX);
            if leaders != last {
                last = leaders;
                since = Instant::now();
            }
            if (is_even && since.elapsed() > SETTLED) || begin.elapsed() > SETTLE_MAX {
                return Ok(since - begin);
            }
            std::thread::sleep(LOOK);
        }
    }

    /// The node that leads each conversation group, by group number. Waits until every group has a leader.
    pub(crate) fn leaders(&self) -> Result<Vec<usize>, Error> {
        let begin = Instant::now();
        loop {
            let named = self.status()?["leaders_by_group"].take();
            let leader = |group: u16| {
                let name = named[group.to_string()].as_str()?;
                (0..self.nodes.len()).find(|index| name == node_name(*index))
            };
            if let Some(leaders) = (0..GROUPS).map(leader).collect() {
                return Ok(leaders);
            }
            if begin.elapsed() > SETTLE_MAX {
                return Err(format!("groups are without a leader: {named}").into());
            }
            std::thread::sleep(LOOK);
        }
    }

    /// Number of groups whose members are still being changed.
    pub(crate) fn moving(&self) -> Result<u64, Error> {
        self.status()?["moving"].as_u64().ok_or_else(|| "no count of groups that move".into())
    }

    /// The status of the cluster, from the first node.
    fn status(&self) -> Result<Value, Error> {
        get_json(self.addresses[0], "/v1/cluster")
    }

    /// Waits until all nodes have the same digests of all groups. There must be no writes meanwhile. Returns
    /// how long it took.
    pub(crate) fn wait_alike(&self) -> Result<Duration, Error> {
        let begin = Instant::now();
        loop {
            let digests = self.addresses.iter().map(|address| get_json(*address, DIGESTS_PATH));
            let digests = digests.collect::<Result<Vec<Value>, Error>>()?;
            if digests.windows(2).all(|two| two[0]["groups"] == two[1]["groups"]) {
                return Ok(begin.elapsed());
            }
            if begin.elapsed() > START_MAX {
                return Err(format!("replicas differ: {digests:?}").into());
            }
            std::thread::sleep(LOOK);
        }
    }
}

/// Sends a `GET` on a new connection. A status other than 200 is an error.
fn get(address: SocketAddr, path: &str) -> Result<String, Error> {
    match process::get(address, path, RESPONSE_MAX)? {
        (200, body) => Ok(body),
        (status, body) => Err(format!("GET {path}: {status} {body}").into()),
    }
}

pub(crate) fn get_json(address: SocketAddr, path: &str) -> Result<Value, Error> {
    Ok(serde_json::from_str(&get(address, path)?)?)
}

/// Has all nodes of a cluster begin a scrub.
pub(crate) fn begin_scrub(address: SocketAddr) -> Result<(), Error> {
    block_on(async {
        Connection::open(address).await?.call(format_args!("POST /internal/scrub"), "", b"").await?;
        Ok(())
    })
}

pub(crate) fn is_scrubbing(address: SocketAddr) -> Result<bool, Error> {
    let status = get_json(address, "/v1/cluster")?;
    Ok(status["nodes"].as_array().into_iter().flatten().any(|node| node["disk"]["busy"] == true))
}

/// Finds a metric in the text of `/metrics`. It is summed over its labels, unless `name` includes them.
pub(crate) fn metric(text: &str, name: &str) -> Option<f64> {
    let samples =
        text.lines().filter_map(|line| line.strip_prefix(name)).filter(|rest| rest.starts_with([' ', '{']));
    samples.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok()).reduce(|sum, value| sum + value)
}

fn node_name(index: usize) -> String {
    format!("node-{}", index + 1)
}

fn configured(dir: &Path, addresses: &[SocketAddr], index: usize) -> Node {
    let name = node_name(index);
    let seeds: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
    let node = Node::in_dir(&dir.join(&name))
        .with_env("FASTPACA_NODE_NAME", name)
        .with_env("FASTPACA_LISTEN", addresses[index].to_string())
        .with_env("FASTPACA_CLUSTER_SECRET", SECRET);
    // With a seed, a single node would wait for others.
    if seeds.len() == 1 { node } else { node.with_env("FASTPACA_CLUSTER_SEED", seeds.join(",")) }
}

/// The group of the conversation with this number.
pub(crate) fn group_of_number(number: u64) -> usize {
    usize::from(group_of(
        &ConversationId::parse(&Id(number).to_string()).expect("letters and digits are an id"),
    ))
}

/// For each group, in order: the lowest conversation number that belongs to it.
pub(crate) fn one_of_each_group() -> Vec<u64> {
    let lowest = |group| (0..).find(|number| group_of_number(*number) == group);
    (0..usize::from(GROUPS)).filter_map(lowest).collect()
}
