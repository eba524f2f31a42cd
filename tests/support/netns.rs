//! Simulated hosts on one machine: network namespaces that are connected by a bridge. Each has its own
//! address, and one name resolves to all of them. Links between hosts can be cut in one or both directions,
//! and can lose packets. The test itself is connected to the bridge and always reaches every host.
//!
//! The names of all resources contain the test's process id. They are removed when the value is dropped.
//! Resources of a killed test are removed by the next one.

use super::skip::{has, skip};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};

/// The name that resolves to the addresses of all hosts, on every host.
pub const NAME: &str = "fastpaca.test";

/// Prefix of all namespaces and links. It is short, because names of interfaces have at most 15 bytes.
const PREFIX: &str = "fpt";

/// The port of every server. Each has its own host.
const PORT: u16 = 4000;

const BRIDGE: &str = "bridge";

const TABLE: &str = "inet faults";

/// Number of networks in this process, so that parallel tests use different ones.
static NETWORKS: AtomicU8 = AtomicU8::new(0);

/// A bridge with its hosts.
#[derive(Debug)]
pub struct Network {
    tag: String,
    subnet: [u8; 2],
    hosts: usize,
}

impl Network {
    /// Returns `None` and prints a line if namespaces are not allowed.
    pub fn of(hosts: usize) -> Option<Network> {
        if !has("nft") || !has("curl") {
            return None;
        }
        clear_stale();
        let number = NETWORKS.fetch_add(1, Ordering::Relaxed);
        let pid = std::process::id();
        // An address range in 10.64.0.0/10 that depends on the process id and the number, so that parallel
        // runs rarely collide.
        let subnet = [64 + (number & 63), (pid & 0xff) as u8];
        let network = Network { tag: format!("{PREFIX}{pid}-{}", letter(number)), subnet, hosts };
        if let Err(error) = network.build() {
            eprintln!("network namespaces cannot be made here: {error}");
            skip("Run as root with iproute2, to make network namespaces.");
            return None;
        }
        Some(network)
    }

    /// The bridge has its own namespace, so that the machine's firewall does not filter it.
    fn build(&self) -> Result<(), String> {
        let switch = self.switch();
        let uplink = &self.tag;
        run(&["ip", "netns", "add", &switch])?;
        in_namespace(&switch, &["ip", "link", "add", BRIDGE, "type", "bridge"])?;
        in_namespace(&switch, &["ip", "link", "set", BRIDGE, "up"])?;
        run(&["ip", "link", "add", uplink, "type", "veth", "peer", "name", "uplink", "netns", &switch])?;
        in_namespace(&switch, &["ip", "link", "set", "uplink", "master", BRIDGE, "up"])?;
        run(&["ip", "addr", "add", &format!("{}/24", self.address(254)), "dev", uplink])?;
        run(&["ip", "link", "set", uplink, "up"])?;
        (0..self.hosts).try_for_each(|host| self.build_host(host))
    }

    fn build_host(&self, host: usize) -> Result<(), String> {
        let switch = self.switch();
        let namespace = self.namespace(host);
        let port = format!("host{host}");
        run(&["ip", "netns", "add", &namespace])?;
        let pair = ["type", "veth", "peer", "name", "eth0", "netns", &namespace];
        in_namespace(&switch, &[&["ip", "link", "add", &port][..], &pair].concat())?;
        in_namespace(&switch, &["ip", "link", "set", &port, "master", BRIDGE, "up"])?;
        let address = format!("{}/24", self.ip(host));
        self.inside(host, &["ip", "addr", "add", &address, "dev", "eth0"])?;
        self.inside(host, &["ip", "link", "set", "eth0", "up"])?;
        self.inside(host, &["ip", "link", "set", "lo", "up"])?;
        self.nft(host, &format!("add table {TABLE}"))?;
        self.nft(host, &format!("add chain {TABLE} heard {{ type filter hook input priority 0; }}"))?;
        let names: String = (0..self.hosts).map(|host| format!("{} {NAME}\n", self.ip(host))).collect();
        let etc = self.etc(host);
        fs::create_dir_all(&etc).map_err(|error| error.to_string())?;
        fs::write(etc.join("hosts"), names).map_err(|error| error.to_string())
    }

    /// Arguments that start a server on this host.
    pub fn program(&self, host: usize) -> Vec<String> {
        ["ip", "netns", "exec", &self.namespace(host)].map(String::from).into()
    }

    pub fn socket(&self, host: usize) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.ip(host)), PORT)
    }

    /// Drops all packets from `from` to `to`. The other direction still works.
    pub fn cut(&self, from: usize, to: usize) {
        let rule = format!("add rule {TABLE} heard ip saddr {} drop", self.ip(from));
        self.nft(to, &rule).expect("rules can be added to a host that was built");
    }

    /// Every host loses this percentage of the packets from other hosts. Use [`Network::cut`] to lose all of
    /// them.
    pub fn lose(&self, percent: u8) {
        assert!(percent < 100, "the rule takes no more than 99");
        for (to, from) in self.pairs() {
            let from = self.ip(from);
            let rule =
                format!("add rule {TABLE} heard ip saddr {from} numgen random mod 100 < {percent} drop");
            self.nft(to, &rule).expect("rules can be added to a host that was built");
        }
    }

    /// Delays everything that the hosts send, also to the test. Returns false if the kernel has no netem.
    pub fn delay(&self, delay_ms: u32, jitter_ms: u32) -> bool {
        let delay = format!("{delay_ms}ms");
        let jitter = format!("{jitter_ms}ms");
        let netem = ["tc", "qdisc", "replace", "dev", "eth0", "root", "netem", "delay", &delay, &jitter];
        (0..self.hosts).all(|host| self.inside(host, &netem).is_ok())
    }

    /// Removes all cuts, losses and delays.
    pub fn heal(&self) {
        for host in 0..self.hosts {
            let rules = format!("flush chain {TABLE} heard");
            self.nft(host, &rules).expect("rules can be taken from a host that was built");
            // An error means that there was no delay.
            self.inside(host, &["tc", "qdisc", "del", "dev", "eth0", "root"]).ok();
        }
    }

    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> {
        let hosts = self.hosts;
        (0..hosts).flat_map(move |to| (0..hosts).map(move |from| (to, from))).filter(|(to, from)| to != from)
    }

    fn namespace(&self, host: usize) -> String {
        format!("{}{}", self.tag, host + 1)
    }

    /// The namespace of the bridge.
    fn switch(&self) -> String {
        format!("{}0", self.tag)
    }

    fn ip(&self, host: usize) -> Ipv4Addr {
        self.address(host as u8 + 1)
    }

    fn address(&self, last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, self.subnet[0], self.subnet[1], last)
    }

    fn etc(&self, host: usize) -> PathBuf {
        PathBuf::from("/etc/netns").join(self.namespace(host))
    }

    fn nft(&self, host: usize, command: &str) -> Result<(), String> {
        self.inside(host, &["nft", command])
    }

    fn inside(&self, host: usize, command: &[&str]) -> Result<(), String> {
        in_namespace(&self.namespace(host), command)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        clear(&self.tag);
    }
}

/// A letter for each network of a process. With more than 26 networks, a name would be used twice and the
/// network could not be created.
fn letter(number: u8) -> char {
    char::from(b'a' + number % 26)
}

/// Removes the resources of tests that are not running any more.
fn clear_stale() {
    for name in names("/run/netns").into_iter().chain(names("/etc/netns")).chain(names("/sys/class/net")) {
        let Some(rest) = name.strip_prefix(PREFIX) else { continue };
        let Some((pid, _)) = rest.split_once('-') else { continue };
        if !PathBuf::from(format!("/proc/{pid}")).exists() {
            clear(&format!("{PREFIX}{pid}-"));
        }
    }
}

fn clear(tag: &str) {
    for name in names("/run/netns").into_iter().filter(|name| name.starts_with(tag)) {
        run(&["ip", "netns", "del", &name]).ok();
    }
    for name in names("/etc/netns").into_iter().filter(|name| name.starts_with(tag)) {
        fs::remove_dir_all(PathBuf::from("/etc/netns").join(name)).ok();
    }
    for name in names("/sys/class/net").into_iter().filter(|name| name.starts_with(tag)) {
        run(&["ip", "link", "del", &name]).ok();
    }
}

fn names(dir: &str) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

fn in_namespace(namespace: &str, command: &[&str]) -> Result<(), String> {
    run(&[&["ip", "netns", "exec", namespace], command].concat())
}

fn run(command: &[&str]) -> Result<(), String> {
    let output = Command::new(command[0]).args(&command[1..]).output();
    let output = output.map_err(|error| format!("{}: {error}", command[0]))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{}: {}", command.join(" "), String::from_utf8_lossy(&output.stderr).trim())),
    }
}
