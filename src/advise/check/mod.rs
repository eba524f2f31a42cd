//! Compares a running system with the thresholds: the logic of `fastpaca advise check`.
//!
//! This module does no IO. The caller passes [`Observed`]: the values of the nodes and the cluster, how long
//! each has lasted, and the other load on their machines.

mod cause;
mod disk;
mod members;
mod report;
mod sample;
mod values;
mod verdict;

pub use disk::{DAYS_MAX, span};
pub use members::{Asked, cluster_values};
pub use report::{WHAT_TO_DO, report};
pub use sample::{NodeSamples, Sample};
pub use values::{machine_of, node_values};
pub use verdict::{Verdict, judge};

use std::collections::BTreeMap;

use super::rule::Rule;
use super::thresholds::Signal;

/// All observations of a system.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Observed {
    pub values: Vec<Seen>,
    pub machines: Vec<Machine>,
    /// Members that no other node reaches.
    pub down: Vec<Down>,
    /// Nodes that did not respond to this check, but that no other node reports as down.
    pub silent: Vec<Down>,
    /// The cluster's own remedy for groups that would not survive the loss of a zone.
    pub zone_advice: Option<String>,
    /// The cluster's own account of each demoted node, by its name.
    pub demotions: BTreeMap<String, String>,
}

/// One observed value.
#[derive(Debug, Clone, PartialEq)]
pub struct Seen {
    pub signal: Signal,
    /// The node, or `cluster`.
    pub of: String,
    pub value: Result<f64, Unseen>,
    pub lasting: Lasting,
    /// The value's source, if that is not the node's current metrics.
    pub by: Option<String>,
}

/// Why there is no value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unseen {
    /// Without requests there is no latency to judge.
    #[error("no traffic: cannot tell")]
    NoTraffic,
    #[error("{0}")]
    Missing(String),
}

/// How long a value has been at least as bad as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lasting {
    /// Prometheus shows such a value for the threshold's whole duration.
    Sustained,
    /// Seen only between two samples.
    Momentary,
}

/// A machine's usage by the node and by all processes. A field is `None` if the node does not report it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Machine {
    pub of: String,
    /// Shares of the machine's cores: all use including steal time, the node's use, and steal time.
    pub all_cpu: Option<f64>,
    pub own_cpu: Option<f64>,
    pub stolen_cpu: Option<f64>,
    /// Shares of the machine's memory.
    pub all_memory: Option<f64>,
    pub own_memory: Option<f64>,
    /// Writes to the node's data disk.
    pub own_written_bytes_per_second: Option<f64>,
    pub all_written_bytes_per_second: Option<f64>,
    /// The node is copying live data out of old segments, in order to remove them.
    pub is_reclaiming: bool,
}

/// A node that does not respond.
#[derive(Debug, Clone, PartialEq)]
pub struct Down {
    /// Its name in the cluster, where that is known.
    pub name: Option<String>,
    pub address: String,
    pub seconds: Option<u64>,
    pub why: String,
    /// The size of its cluster, including this node.
    pub members: usize,
}

impl Seen {
    /// A momentary value.
    pub fn new(signal: Signal, of: &str, value: Result<f64, Unseen>) -> Seen {
        Seen { signal, of: of.to_owned(), value, lasting: Lasting::Momentary, by: None }
    }
}

pub const TREE: Rule = Rule {
    id: "check.tree",
    title: "the order of the checks, and which value explains which",
    words: Some(
        "nodes that do not respond; memory, the node's and the machine's; latency, and its cause: a machine that others keep busy, a CPU quota, fsync and who else \
              writes to that disk, the node's own CPU, memory, what is turned away, the way between nodes, else the requests themselves; errors; disk, and when it is full; \
              streams and connections; the archive's backlog, and what it does not take; leaders and links",
    ),
    inputs: "check.thresholds",
    source: "this server: an append waits for an fsync on a majority of nodes, and for a core. On a machine without a free core every other time grows as well, which is why \
             the CPU of all processes comes first.",
    departs: "",
};

pub const LASTING: Rule = Rule {
    id: "check.lasting",
    title: "how a value counts that was sampled only once",
    words: Some(
        "with --prometheus, a value counts if it was beyond its limit for all of the minutes of its threshold; without, between two samples, and what must last \
              then counts as \"act soon\" at most",
    ),
    inputs: "--prometheus, --interval, check.thresholds",
    source: "a busy moment is no reason to buy a machine; five minutes of it are",
    departs: "",
};
