//! Starts Redis, etcd and NATS: on loopback, with their data in the given directory, and synced to disk
//! before each response. Everything else is as by default.

use crate::Error;
use crate::load::Endpoints;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use support::ports::free_port;
use support::process::probe;

/// Longest wait for a server to start.
const START_MAX: Duration = Duration::from_secs(60);
/// Longest wait for servers to end, before they are killed. Nodes of etcd would first look for new leaders.
const END_MAX: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(20);

/// The running servers of one system. Dropping the value ends them.
#[derive(Default)]
pub(crate) struct Servers {
    processes: Vec<Child>,
    pub(crate) addresses: Vec<SocketAddr>,
}

impl Servers {
    pub(crate) fn redis(dir: &Path) -> Result<Servers, Error> {
        let address = free_address();
        let mut command = Command::new("redis-server");
        command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]).arg("--dir").arg(dir);
        // Snapshots would only come on top of the log.
        command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
        // Redis rewrites its log whenever the log has doubled. A new server would spend much of a short
        // measurement on that, unlike one that has run for a while.
        command.args(["--auto-aof-rewrite-percentage", "0"]);
        Servers::start(dir, vec![(address, command)], accepts)
    }

    pub(crate) fn etcd(dir: &Path, nodes: usize) -> Result<Servers, Error> {
        let peers: Vec<String> = (0..nodes).map(|_| format!("http://{}", free_address())).collect();
        let members: Vec<String> =
            peers.iter().enumerate().map(|(node, url)| format!("node-{node}={url}")).collect();
        let command = |(node, peer): (usize, &String)| {
            let address = free_address();
            let client = format!("http://{address}");
            let mut command = Command::new("etcd");
            command.args(["--name", &format!("node-{node}")]);
            command.arg("--data-dir").arg(dir.join(format!("node-{node}")));
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
            command.args(["--initial-cluster", &members.join(",")]);
            // By default, etcd rejects writes from 2 GB on. 8 GB is the most that its documentation advises.
            command.args(["--quota-backend-bytes", "8589934592"]);
            (address, command)
        };
        let commands = peers.iter().enumerate().map(command).collect();
        Servers::start(dir, commands, |address| probe(address, "/health").is_ok_and(|status| status == 200))
    }

    pub(crate) fn nats(dir: &Path, nodes: usize) -> Result<Servers, Error> {
        let peers: Vec<SocketAddr> = (0..nodes).map(|_| free_address()).collect();
        let routes: Vec<String> = peers.iter().map(|peer| format!("\"nats://{peer}\"")).collect();
        let mut commands = Vec::new();
        for (node, peer) in peers.iter().enumerate() {
            let address = free_address();
            let data = dir.join(format!("node-{node}"));
            let mut settings = format!(
                "server_name: node-{node}\nlisten: \"{address}\"\n\
                 jetstream {{ store_dir: \"{}\", sync_interval: always }}\n",
                data.display()
            );
            if nodes > 1 {
                let routes = routes.join(", ");
                settings += &format!("cluster {{ name: bench, listen: \"{peer}\", routes: [{routes}] }}\n");
            }
            let file = dir.join(format!("node-{node}.conf"));
            fs::write(&file, settings)?;
            let mut command = Command::new("nats-server");
            command.arg("--config").arg(file);
            commands.push((address, command));
        }
        Servers::start(dir, commands, accepts)
    }

    /// Starts the servers and waits until each is ready at its address.
    fn start(
        dir: &Path,
        commands: Vec<(SocketAddr, Command)>,
        is_ready: fn(SocketAddr) -> bool,
    ) -> Result<Servers, Error> {
        let mut servers = Servers::default();
        let path = dir.join("log");
        for (address, mut command) in commands {
            let log = File::options().append(true).create(true).open(&path)?;
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            servers.processes.push(command.spawn()?);
            servers.addresses.push(address);
        }
        let begin = Instant::now();
        while !servers.addresses.iter().all(|address| is_ready(*address)) {
            let ended = servers.processes.iter_mut().any(|process| !matches!(process.try_wait(), Ok(None)));
            if ended || begin.elapsed() > START_MAX {
                return Err(format!("a server did not start:\n{}", fs::read_to_string(&path)?).into());
            }
            std::thread::sleep(POLL);
        }
        Ok(servers)
    }

    pub(crate) fn at(&self) -> Endpoints {
        Endpoints { addresses: self.addresses.clone(), pids: self.processes.iter().map(Child::id).collect() }
    }
}

impl Drop for Servers {
    /// Ends the servers with SIGTERM, because Redis then ends its own child processes too.
    fn drop(&mut self) {
        for process in &self.processes {
            // An error means that the process has already ended.
            kill_process(Pid::from_child(process), Signal::TERM).ok();
        }
        let begin = Instant::now();
        for process in &mut self.processes {
            while matches!(process.try_wait(), Ok(None)) && begin.elapsed() < END_MAX {
                std::thread::sleep(POLL);
            }
            process.kill().ok();
            process.wait().ok();
        }
    }
}

fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], free_port()).into()
}

fn accepts(address: SocketAddr) -> bool {
    TcpStream::connect(address).is_ok()
}
