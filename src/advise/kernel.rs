//! Limits of the kernel on a node's machine, and of a node's container.

use serde::Serialize;

use super::formula::formula;
use super::load::Load;
use super::rule::Rule;
use super::settings::NodeLimits;
use super::tiers::{Needs, Tier};
use super::units::{GIB, doubling};
use super::workload::Workload;
use crate::config::RESERVED_FILES;

/// Limits of one machine.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Kernel {
    pub open_files: u64,
    pub somaxconn: u64,
    /// Connection limit of the load balancer.
    pub balancer_connections: u64,
    pub body_max_bytes: u64,
    pub sysctl: Vec<Sysctl>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Sysctl {
    pub key: &'static str,
    pub value: String,
    pub why: &'static str,
}

pub const OPEN_FILES: Rule = Rule {
    id: "kernel.open_files",
    title: "open files of the process",
    words: None,
    inputs: "settings.connections",
    source: "each connection is an open file; 1,024 are for segments (128 stay open), the index and links",
    departs: "the server raises its soft limit to the hard one by itself, so only the hard one matters.",
};

pub const BACKLOG: Rule = Rule {
    id: "kernel.backlog",
    title: "somaxconn and tcp_max_syn_backlog",
    words: None,
    inputs: "load.streams, load.active_users, nodes, settings.connections",
    source: "when a node is lost, all of its clients come to the others simultaneously; beyond the backlog their connections are refused",
    departs: "",
};

const PORT_RANGE: &str = "10000 65535";

pub const PORTS: Rule = Rule {
    id: "kernel.ports",
    title: "ip_local_port_range",
    words: Some(PORT_RANGE),
    inputs: "none",
    source: "a connection needs a port of the side that dials; the range holds 55,535 of them to one address",
    departs: "only the load balancer dials so often.",
};

pub const CONTAINER: Rule = Rule {
    id: "container.limits",
    title: "limits and reservations of a container or unit",
    words: None,
    inputs: "tier.recommended, tier.needs",
    source: "half a GiB is left to the system, a quarter on small machines. A node is sure to need its memory, and seldom its cores: reserved are all of the one and a quarter of the other",
    departs: "",
};

/// A container's limits and reservations.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Container {
    pub cpu_limit: u64,
    pub cpu_reservation: f64,
    pub memory_limit_bytes: u64,
    pub memory_reservation_bytes: u64,
    pub disk_gb: u64,
}

impl Kernel {
    pub fn of(workload: &Workload, load: &Load, nodes: u64, limits: &NodeLimits) -> Kernel {
        let mut kernel = Kernel::default();
        let nodes = nodes as f64;
        formula! { OPEN_FILES, RESERVED_FILES:
            kernel.open_files =
                doubling(2.0 * (limits.max_connections as f64 + RESERVED_FILES as f64), 65536.0);
        }
        formula! { BACKLOG:
            returning = load.open_streams / nodes + load.active_users / nodes;
            kernel.somaxconn = doubling(f64::min(returning, limits.max_connections as f64), 1024.0);
            "kernel.sysctl.net.ipv4.tcp_max_syn_backlog." value = 2.0 * kernel.somaxconn as f64;
        }
        let files_max = doubling(4.0 * kernel.open_files as f64, 1_048_576.0);
        let waiting = "connections that wait to be accepted, as after the loss of another node";
        let sysctl = [
            ("net.core.somaxconn", kernel.somaxconn.to_string(), waiting),
            ("net.ipv4.tcp_max_syn_backlog", value.to_string(), "connections that are being made"),
            ("net.ipv4.ip_local_port_range", PORT_RANGE.into(), "ports to dial from; for the load balancer"),
            ("fs.file-max", files_max.to_string(), "open files of the whole machine"),
        ];
        Kernel {
            // Each client connection needs a second one to a node.
            balancer_connections: doubling(2.0 * (load.open_streams + load.active_users), 4_096.0) as u64,
            body_max_bytes: (8u64 << 20).max(workload.message_bytes * 2),
            sysctl: sysctl.map(|(key, value, why)| Sysctl { key, value, why }).into(),
            ..kernel
        }
    }
}

impl Container {
    pub fn of(recommended: &Tier, needs: &Needs) -> Container {
        let mut container = Container { disk_gb: recommended.disk_gb, ..Container::default() };
        formula! { CONTAINER, GIB:
            gib = GIB as f64;
            container.cpu_limit = recommended.vcpu as f64;
            container.cpu_reservation = container.cpu_limit as f64 / 4.0;
            memory = recommended.memory_gib as f64 * gib;
            container.memory_limit_bytes = memory - f64::min(memory / 4.0, gib / 2.0);
            container.memory_reservation_bytes =
                f64::min(needs.resident_bytes, container.memory_limit_bytes as f64);
        }
        container
    }
}
