//! The settings of a plan: every `FASTPACA_*` variable that should differ from its default, and why.
//!
//! The variables come from [`crate::config`], so a plan never recommends one that this build lacks.

use serde::Serialize;

use super::disk::trimmed;
use super::factors::Factors;
use super::formula::formula;
use super::kernel::Container;
use super::load::Load;
use super::rule::Rule;
use super::tiers::{MEMORY_SHARE_MAX, Needs, Tier};
use super::units::{MIB, doubling, percent, setting_size};
use super::workload::Workload;
use crate::config::ReadCaches;

/// Placeholder for a value that each installation chooses.
pub const PER_SITE: &str = "(your own)";

/// The settings that a build accepts, with their defaults.
#[derive(Debug, Clone)]
pub struct Known(Vec<(String, Option<&'static str>)>);

impl Known {
    /// The settings of this build.
    pub fn this_build() -> Known {
        Known(crate::config::variables())
    }

    pub fn knows(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| known == name)
    }

    fn default(&self, name: &str) -> Option<&'static str> {
        self.0.iter().find(|(known, _)| known == name).and_then(|(_, default)| *default)
    }
}

/// A setting that differs from its default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Setting {
    pub name: &'static str,
    pub value: String,
    pub default: String,
    pub why: String,
}

/// A node's limits, including those left at their defaults.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct NodeLimits {
    pub streams: u64,
    pub max_connections: u64,
    pub record_cache_bytes: u64,
    pub message_cache_bytes: u64,
    pub window_cache_bytes: u64,
    pub index_cache_bytes: u64,
}

pub const STREAM_LIMIT: Rule = Rule {
    id: "settings.streams",
    title: "FASTPACA_STREAM_MAX_CONNECTIONS",
    words: None,
    inputs: "load.streams, --sidebars-share, nodes",
    source: "with one node lost the others stay below the threshold `streams`; 512 is the default. Sidebars use tokens, which get three quarters of the limit",
    departs: "",
};

pub const CONNECTION_LIMIT: Rule = Rule {
    id: "settings.connections",
    title: "FASTPACA_MAX_CONNECTIONS and ..._PER_ADDRESS",
    words: None,
    inputs: "load.streams, load.active_users, nodes",
    source: "as if every active user had a connection in addition to the stream. Behind a load balancer all of them come from one address",
    departs: "a backend usually keeps far fewer connections than it has users.",
};

pub const MESSAGE_CACHE: Rule = Rule {
    id: "settings.message_cache",
    title: "FASTPACA_MESSAGE_CACHE_BYTES",
    words: None,
    inputs: "load.active_users, --window-messages, --messages-per-conversation, --message-bytes",
    source: "a window whose messages are cached is served without reading the disk, for a fraction of the CPU (docs/benchmarks.md). 160 bytes are what the cache keeps in addition to a body",
    departs: "beyond 4 GiB the page cache serves as well. The plan leaves it unset if the default for the node's memory is as large, and fits.",
};

pub const WINDOW_CACHE: Rule = Rule {
    id: "settings.window_cache",
    title: "FASTPACA_WINDOW_CACHE_BYTES",
    words: None,
    inputs: "load.active_users, --windows-per-message, --window-messages, --message-bytes",
    source: "a turn reuses most of the last response of its conversation, if that is still cached (docs/decisions/022)",
    departs: "the plan leaves it unset if the default for the node's memory is as large, and fits.",
};

pub const RECORD_CACHE: Rule = Rule {
    id: "settings.record_cache",
    title: "FASTPACA_RECORD_CACHE_BYTES",
    words: None,
    inputs: "load.active_users",
    source: "a record holds settings, the last idempotency keys and the open run of up to 128 message locations: about 2 KiB",
    departs: "",
};

/// The largest cache that is advised; beyond it the page cache serves as well.
const CACHE_MAX: f64 = (4096 * MIB) as f64;
const CACHE_DEFAULT: f64 = (48 * MIB) as f64;
/// What the message cache keeps in addition to a body.
pub const BODY_OVERHEAD_BYTES: f64 = 160.0;

impl NodeLimits {
    /// The limits that each of `nodes` needs.
    pub fn of(workload: &Workload, load: &Load, nodes: u64) -> NodeLimits {
        let mut limits = NodeLimits { index_cache_bytes: 32 * MIB, ..NodeLimits::default() };
        let nodes = nodes as f64;
        let lost = workload.nodes_lost(nodes);
        let usable = workload.stream_share_max();
        formula! { STREAM_LIMIT, lost, usable:
            limits.streams =
                f64::min(doubling(load.open_streams / f64::max(nodes - lost, 1.0) / usable, 512.0), 1e6);
        }
        formula! { CONNECTION_LIMIT, lost:
            limits.max_connections = f64::min(doubling(
                (load.open_streams + load.active_users) / f64::max(nodes - lost, 1.0) / 0.8, 4096.0), 1e6);
        }
        formula! { RECORD_CACHE, CACHE_MAX, CACHE_DEFAULT:
            limits.record_cache_bytes = f64::min(
                doubling(f64::min(load.conversations_active * 2048.0, CACHE_MAX), CACHE_DEFAULT), CACHE_MAX);
        }
        formula! { MESSAGE_CACHE, CACHE_MAX, CACHE_DEFAULT, BODY_OVERHEAD_BYTES:
            needed = load.conversations_active
                * f64::min(workload.window_messages as f64, workload.messages_per_conversation as f64)
                * (workload.message_bytes as f64 + BODY_OVERHEAD_BYTES);
            limits.message_cache_bytes =
                f64::min(doubling(f64::min(needed, CACHE_MAX), CACHE_DEFAULT), CACHE_MAX);
        }
        let window = window_bytes(&WINDOW_CACHE, workload);
        formula! { WINDOW_CACHE, CACHE_MAX, CACHE_DEFAULT:
            needed =
                if workload.windows_per_message > 0.0 { load.conversations_active * window } else { 0.0 };
            limits.window_cache_bytes =
                f64::min(doubling(f64::min(needed, CACHE_MAX), CACHE_DEFAULT), CACHE_MAX);
        }
        limits
    }
}

/// The size of a window's response, as a step of `rule`. The response adds 90 bytes to each message.
pub(super) fn window_bytes(rule: &Rule, workload: &Workload) -> f64 {
    formula! { rule:
        window = f64::min(workload.window_messages as f64, workload.messages_per_conversation as f64)
            * (workload.message_bytes as f64 + 90.0) + 200.0;
    }
    window
}

/// The cache sizes that a node of this size has by default. Zero if the full caches would leave too little
/// memory, so that the plan sets them explicitly.
pub(super) fn unset_caches(
    factors: &Factors,
    needs: &Needs,
    size: &Tier,
    container: &Container,
) -> ReadCaches {
    let unset = ReadCaches::for_memory(container.memory_limit_bytes);
    let full = needs.memory_bytes + factors.heap_factor * (unset.message_bytes + unset.window_bytes) as f64;
    if full <= MEMORY_SHARE_MAX * size.memory_bytes() { unset } else { ReadCaches::default() }
}

/// The settings that differ from their defaults. A cache is set only if it must be larger than `unset`.
pub fn settings(
    workload: &Workload,
    nodes: u64,
    limits: &NodeLimits,
    unset: ReadCaches,
    known: &Known,
) -> Vec<Setting> {
    let mut all = Advised { known, settings: Vec::new() };
    all.own("FASTPACA_API_KEY", "without it everybody who reaches the port can read and write everything");
    all.own(
        "FASTPACA_NODE_NAME",
        "names in logs, metrics and `fastpaca cluster` that people know; one for each node",
    );
    all.own("FASTPACA_DATA_DIR", "a disk of its own: /data in a container, /var/lib/fastpaca under systemd");
    if nodes > 1 {
        all.own("FASTPACA_CLUSTER_SEED", "where the nodes find each other: the same list on all of them");
        all.own("FASTPACA_CLUSTER_SECRET", "otherwise it is derived from the API key, and changes with it");
    }
    if workload.zones {
        all.own("FASTPACA_ZONE", "the zone of this node, so that each group has its replicas in three zones");
    }
    if nodes > 3 {
        let size = (nodes / 2 + 1).max(3);
        all.add(
            "FASTPACA_CLUSTER_SIZE",
            size,
            format!("more than half of {nodes} nodes must meet to bootstrap the cluster"),
        );
    }
    limit_settings(&mut all, workload, nodes, limits, unset);
    if workload.postgres {
        all.own("FASTPACA_POSTGRES_URL", "the archive's database, or PgBouncer in front of it");
    }
    if let Some(keep) = workload.tail_keep {
        let why = if trimmed(workload) > 0.0 {
            "--tail-keep: the disks are sized for what stays of each conversation"
        } else {
            "--tail-keep: it saves nothing here, as conversations this short are never trimmed"
        };
        all.add("FASTPACA_TAIL_KEEP", keep, why);
    }
    all.settings
}

fn limit_settings(
    all: &mut Advised<'_>,
    workload: &Workload,
    nodes: u64,
    limits: &NodeLimits,
    unset: ReadCaches,
) {
    let lost = if nodes > 1 { ", one of the nodes being lost" } else { "" };
    all.add(
        "FASTPACA_STREAM_MAX_CONNECTIONS",
        limits.streams,
        format!("open streams stay below {} of it{lost}", percent(workload.stream_share_max())),
    );
    all.add(
        "FASTPACA_MAX_CONNECTIONS",
        limits.max_connections,
        format!("streams and clients stay below 80 % of it{lost}"),
    );
    let (from_one_address, why) = if nodes > 1 {
        (limits.max_connections, "all connections come from the load balancer")
    } else {
        (limits.max_connections / 2, "half of FASTPACA_MAX_CONNECTIONS from one backend")
    };
    all.add("FASTPACA_MAX_CONNECTIONS_PER_ADDRESS", from_one_address, why);
    let why = "records of all active conversations stay in memory";
    all.add("FASTPACA_RECORD_CACHE_BYTES", setting_size(limits.record_cache_bytes), why);
    if limits.message_cache_bytes > unset.message_bytes {
        let why = "messages of all active windows stay in memory";
        all.add("FASTPACA_MESSAGE_CACHE_BYTES", setting_size(limits.message_cache_bytes), why);
    }
    if limits.window_cache_bytes > unset.window_bytes {
        let why = "the last response of each active conversation stays in memory, for its next turn to reuse";
        all.add("FASTPACA_WINDOW_CACHE_BYTES", setting_size(limits.window_cache_bytes), why);
    }
    // A request is slightly larger than its message.
    let body = doubling(1.25 * workload.message_bytes as f64 + 1_024.0, (8u64 << 20) as f64) as u64;
    let body = body.min(64 << 20);
    all.add("FASTPACA_BODY_MAX_BYTES", setting_size(body), "a request with one message must fit");
    all.add("FASTPACA_BATCH_BODY_MAX_BYTES", setting_size(body), "at least FASTPACA_BODY_MAX_BYTES");
    all.add(
        "FASTPACA_SEGMENT_BYTES",
        setting_size((64 << 20).max(2 * body)),
        "at least twice FASTPACA_BATCH_BODY_MAX_BYTES",
    );
}

struct Advised<'a> {
    known: &'a Known,
    settings: Vec<Setting>,
}

impl Advised<'_> {
    /// Adds a setting whose value each installation chooses.
    fn own(&mut self, name: &'static str, why: &str) {
        self.add(name, PER_SITE, why);
    }

    /// Adds a setting, unless the value is its default or this build lacks it.
    fn add(&mut self, name: &'static str, value: impl ToString, why: impl Into<String>) {
        let value = value.to_string();
        let why = why.into();
        let default = self.known.default(name);
        if self.known.knows(name) && default != Some(value.as_str()) {
            let default = default.unwrap_or("unset").to_owned();
            self.settings.push(Setting { name, value, default, why });
        }
    }
}
