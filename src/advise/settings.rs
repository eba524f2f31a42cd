//! The settings of a plan: every `FASTPACA_*` variable whose value shall differ from its default, and why.
//!
//! Which variables there are is told by [`crate::config`]: a setting that this build does not know is never
//! advised.

use serde::Serialize;

use super::disk::untrimmed_share;
use super::load::{Load, nodes_left};
use super::rule::Rule;
use super::units::{MIB, doubling, setting_size};
use super::workload::Workload;

/// The value of what every installation says for itself.
pub const PER_SITE: &str = "(your own)";

/// What this build can be told: variables and their defaults.
#[derive(Debug, Clone)]
pub struct Known(Vec<(String, Option<&'static str>)>);

impl Known {
    /// Those of this build.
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

/// The limits of a node, defaults or not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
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
    formula: "limits.streams = min(doubling(open_streams / max(nodes - 1, 1) / 0.8, 512), 1000000)",
    inputs: "load.streams, nodes",
    source: "with one node lost the others stay below the threshold `streams`; 512 is the default",
    departs: "",
};

pub const CONNECTION_LIMIT: Rule = Rule {
    id: "settings.connections",
    title: "FASTPACA_MAX_CONNECTIONS and ..._PER_ADDRESS",
    formula: "limits.max_connections = min(doubling((open_streams + active_users) / max(nodes - 1, 1) / 0.8, 4096), 1000000)",
    inputs: "load.streams, load.active_users, nodes",
    source: "as if every active user had a connection beside the stream. Behind a load balancer all of them come from one address",
    departs: "a backend usually keeps far fewer connections than it has users.",
};

pub const MESSAGE_CACHE: Rule = Rule {
    id: "settings.message_cache",
    title: "FASTPACA_MESSAGE_CACHE_BYTES",
    formula: "needed = conversations_active × min(window_messages, messages_per_conversation) × (message_bytes + 160); \
              limits.message_cache_bytes = min(doubling(min(needed, 4294967296), 50331648), 4294967296)",
    inputs: "load.active_users, --window-messages, --messages-per-conversation, --message-bytes",
    source: "a window whose messages are cached is answered without reading the disk, for a fraction of the CPU (docs/benchmarks.md). 160 bytes are what the cache keeps beside a body",
    departs: "beyond 4 GiB the page cache serves as well.",
};

pub const WINDOW_CACHE: Rule = Rule {
    id: "settings.window_cache",
    title: "FASTPACA_WINDOW_CACHE_BYTES",
    formula: "window = min(window_messages, messages_per_conversation) × (message_bytes + 90) + 200; \
              needed = if(windows_per_message > 0, conversations_active × window, 0); \
              limits.window_cache_bytes = min(doubling(min(needed, 4294967296), 50331648), 4294967296)",
    inputs: "load.active_users, --windows-per-message, --window-messages, --message-bytes",
    source: "a turn reuses most of the last response of its conversation, if that is still cached (docs/decisions/022)",
    departs: "",
};

pub const RECORD_CACHE: Rule = Rule {
    id: "settings.record_cache",
    title: "FASTPACA_RECORD_CACHE_BYTES",
    formula: "limits.record_cache_bytes = min(doubling(min(conversations_active × 2048, 4294967296), 50331648), 4294967296)",
    inputs: "load.active_users",
    source: "a record holds settings, the last idempotency keys and the open run of up to 128 message locations: about 2 KiB",
    departs: "",
};

/// The largest cache that is advised; beyond it the page cache serves as well.
const CACHE_MAX: u64 = 4 << 30;
const RECORD_BYTES: f64 = 2_048.0;
/// What the message cache keeps beside a body.
pub const BODY_OVERHEAD_BYTES: f64 = 160.0;
/// What the answer of a window has for each message beside its bytes.
pub const WINDOW_MESSAGE_OVERHEAD_BYTES: f64 = 90.0;
/// Of a limit, what the load may take.
const SHARE_MAX: f64 = 0.8;

impl NodeLimits {
    /// What each of `nodes` must allow.
    pub fn of(workload: &Workload, load: &Load, nodes: u64) -> NodeLimits {
        let left = nodes_left(nodes);
        let streams = load.open_streams / left;
        let connections = (load.open_streams + load.active_users) / left;
        let cached = workload.window_messages.min(workload.messages_per_conversation) as f64;
        let bodies =
            load.conversations_active * cached * (workload.message_bytes as f64 + BODY_OVERHEAD_BYTES);
        let is_read = workload.windows_per_message > 0.0;
        let windows = if is_read { load.conversations_active * window_bytes(workload) } else { 0.0 };
        let cache = |needed: f64, default_mib: u64| {
            (doubling(needed.min(CACHE_MAX as f64), (default_mib * MIB) as f64) as u64).min(CACHE_MAX)
        };
        NodeLimits {
            streams: (doubling(streams / SHARE_MAX, 512.0) as u64).min(1_000_000),
            max_connections: (doubling(connections / SHARE_MAX, 4_096.0) as u64).min(1_000_000),
            record_cache_bytes: cache(load.conversations_active * RECORD_BYTES, 48),
            message_cache_bytes: cache(bodies, 48),
            window_cache_bytes: cache(windows, 48),
            index_cache_bytes: 32 * MIB,
        }
    }
}

/// Bytes of the answer to a window.
pub fn window_bytes(workload: &Workload) -> f64 {
    let messages = workload.window_messages.min(workload.messages_per_conversation) as f64;
    messages * (workload.message_bytes as f64 + WINDOW_MESSAGE_OVERHEAD_BYTES) + 200.0
}

/// All that differ from their defaults.
pub fn settings(workload: &Workload, nodes: u64, limits: &NodeLimits, known: &Known) -> Vec<Setting> {
    let mut all = Advised { known, settings: Vec::new() };
    let own = || PER_SITE.to_owned();
    all.add(
        "FASTPACA_API_KEY",
        own(),
        "without it everybody who reaches the port can read and write everything".into(),
    );
    all.add(
        "FASTPACA_NODE_NAME",
        own(),
        "names in logs, metrics and `fastpaca cluster` that people know; one for each node".into(),
    );
    all.add(
        "FASTPACA_DATA_DIR",
        own(),
        "a disk of its own: /data in a container, /var/lib/fastpaca under systemd".into(),
    );
    if nodes > 1 {
        all.add(
            "FASTPACA_CLUSTER_SEED",
            own(),
            "where the nodes find each other: the same list on all of them".into(),
        );
        all.add(
            "FASTPACA_CLUSTER_SECRET",
            own(),
            "otherwise it is derived from the API key, and changes with it".into(),
        );
    }
    if nodes > 3 {
        let size = (nodes / 2 + 1).max(3);
        all.add(
            "FASTPACA_CLUSTER_SIZE",
            size.to_string(),
            format!("more than half of {nodes} nodes must meet to found the cluster"),
        );
    }
    limit_settings(&mut all, workload, nodes, limits);
    if workload.postgres {
        all.add("FASTPACA_POSTGRES_URL", own(), "the archive's database, or PgBouncer in front of it".into());
    }
    if let Some(keep) = workload.tail_keep {
        let why = if untrimmed_share(workload) < 1.0 {
            "--tail-keep: the disks are sized for what stays of each conversation"
        } else {
            "--tail-keep: it saves nothing here, as conversations this short are never trimmed"
        };
        all.add("FASTPACA_TAIL_KEEP", keep.to_string(), why.into());
    }
    all.settings
}

fn limit_settings(all: &mut Advised<'_>, workload: &Workload, nodes: u64, limits: &NodeLimits) {
    let lost = if nodes > 1 { ", one of the nodes being lost" } else { "" };
    all.add(
        "FASTPACA_STREAM_MAX_CONNECTIONS",
        limits.streams.to_string(),
        format!("open streams stay below 80 % of it{lost}"),
    );
    all.add(
        "FASTPACA_MAX_CONNECTIONS",
        limits.max_connections.to_string(),
        format!("streams and clients stay below 80 % of it{lost}"),
    );
    let from_one_address = if nodes > 1 {
        limits.max_connections
    } else {
        limits.max_connections.min(2_048).max(limits.max_connections / 2)
    };
    let why = if nodes > 1 {
        "all connections come from the load balancer"
    } else {
        "half of FASTPACA_MAX_CONNECTIONS from one backend"
    };
    all.add("FASTPACA_MAX_CONNECTIONS_PER_ADDRESS", from_one_address.to_string(), why.into());
    let caches = [
        (
            "FASTPACA_RECORD_CACHE_BYTES",
            limits.record_cache_bytes,
            "records of all active conversations stay in memory",
        ),
        (
            "FASTPACA_MESSAGE_CACHE_BYTES",
            limits.message_cache_bytes,
            "messages of all active windows stay in memory",
        ),
        (
            "FASTPACA_WINDOW_CACHE_BYTES",
            limits.window_cache_bytes,
            "the last response of each active conversation stays in memory, for its next turn to reuse",
        ),
    ];
    for (name, bytes, why) in caches {
        all.add(name, setting_size(bytes), why.into());
    }
    // A request is a little more than its message.
    let body = doubling(1.25 * workload.message_bytes as f64 + 1_024.0, (8u64 << 20) as f64) as u64;
    let (body, batch) = (body.min(64 << 20), body.min(64 << 20));
    all.add("FASTPACA_BODY_MAX_BYTES", setting_size(body), "a request with one message must fit".into());
    all.add("FASTPACA_BATCH_BODY_MAX_BYTES", setting_size(batch), "at least FASTPACA_BODY_MAX_BYTES".into());
    all.add(
        "FASTPACA_SEGMENT_BYTES",
        setting_size((64 << 20).max(2 * batch)),
        "at least twice FASTPACA_BATCH_BODY_MAX_BYTES".into(),
    );
}

struct Advised<'a> {
    known: &'a Known,
    settings: Vec<Setting>,
}

impl Advised<'_> {
    /// Unless it is the default, or this build has no such setting.
    fn add(&mut self, name: &'static str, value: String, why: String) {
        let default = self.known.default(name);
        if self.known.knows(name) && default != Some(value.as_str()) {
            let default = default.unwrap_or("unset").to_owned();
            self.settings.push(Setting { name, value, default, why });
        }
    }
}
