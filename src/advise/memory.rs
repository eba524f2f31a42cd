//! Resident memory of a node, component by component.

use serde::Serialize;

use super::disk::Disk;
use super::factors::Factors;
use super::formula::formula;
use super::load::Load;
use super::rule::Rule;
use super::settings::{BODY_OVERHEAD_BYTES, NodeLimits, window_bytes};
use super::workload::Workload;

/// A component, and its peak memory with warm caches.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Component {
    pub name: &'static str,
    pub bytes: f64,
    pub rule: &'static str,
}

/// Memory of a node, and of the rest of its machine.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Memory {
    pub components: Vec<Component>,
    /// The kernel, a monitoring agent, and page cache for the index and the newest segments.
    pub system_bytes: f64,
}

pub const BASE: Rule = Rule {
    id: "memory.base",
    title: "the process with all groups and nothing in them, and the tokenizer's vocabulary",
    words: None,
    inputs: "--tokens-per-message, figures",
    source: "a server with all groups and nothing in them: `cargo bench --bench advise -- points`",
    departs: "clients that send their own token_count, and FASTPACA_TOKEN_ESTIMATOR=chars:4, save the vocabulary.",
};

pub const RAFT: Rule = Rule {
    id: "memory.raft",
    title: "Raft's rings, which locate the entries of its logs",
    words: None,
    inputs: "load.kept, nodes, figures",
    source: "the groups know where the entries in the newest 128 MiB of the journal are. Measured as the growth of a node over 1.2 million tiny appends",
    departs: "",
};

pub const CACHES: Rule = Rule {
    id: "memory.caches",
    title: "caches of records, messages, windows and the index",
    words: None,
    inputs: "settings.*_cache, load.*, disk.index, figures",
    source: "each cache fills up to its setting, or until it has all there is. heap_factor is what the allocator adds: `cargo bench --bench advise -- points`",
    departs: "where the plan leaves them unset, the caches of messages and windows may grow to 3/32 of the node's memory, for which it has room. \
              While a node removes what was erased from its files it has a second index: up to FASTPACA_INDEX_CACHE_BYTES more for a time, which is not included.",
};

pub const STREAMS: Rule = Rule {
    id: "memory.streams",
    title: "connections and streams",
    words: None,
    inputs: "load.streams, load.active_users, nodes, figures",
    source: "buffers of a stream and of a connection, with one node of several lost. Both values are estimates, not measured",
    departs: "this is for readers that keep up. One that does not holds up to 300 KiB, and larger messages take up to 512 MiB more until they are sent, \
              and as much while they are read from disk (docs/limits.md). `fastpaca advise check` shows what a running node takes.",
};

pub const WORK: Rule = Rule {
    id: "memory.work",
    title: "requests under way, the journal's queue, a checkpoint",
    words: None,
    inputs: "load.appends, nodes, figures",
    source: "bodies of requests, the journal's buffers, and what changed since the last checkpoint. Both values are estimates, not measured; the journal's queue is bounded by 32 MiB and mostly empty",
    departs: "",
};

pub const SYSTEM: Rule = Rule {
    id: "memory.system",
    title: "the rest of the machine",
    words: None,
    inputs: "disk.index",
    source: "300 MiB for the kernel and an agent that watches, and a page cache for a tenth of the index. An estimate, to be held to `fastpaca advise check`",
    departs: "what else runs on the machine comes on top: let it run elsewhere.",
};

impl Memory {
    /// The memory of one of `nodes`, once its disk holds `disk`.
    pub fn of(workload: &Workload, load: &Load, factors: &Factors, nodes: u64, disk: &Disk) -> Memory {
        let limits = NodeLimits::of(workload, load, nodes);
        let nodes = nodes as f64;
        let lost = workload.nodes_lost(nodes);
        formula! { BASE:
            "memory." process_and_its_groups = factors.base_bytes;
            "memory." tokenizers_vocabulary =
                if workload.tokens_per_message > 0 { factors.vocabulary_bytes } else { 0.0 };
        }
        formula! { RAFT:
            share = f64::min(3.0 / nodes, 1.0);
            "memory." rafts_rings = f64::min(load.messages_kept * share * factors.ring_bytes_per_append,
                factors.ring_bytes_max);
        }
        formula! { CACHES, BODY_OVERHEAD_BYTES:
            share = f64::min(3.0 / nodes, 1.0);
            "memory." conversation_records = factors.heap_factor * f64::min(
                load.conversations_kept * share * factors.record_bytes_per_conversation,
                limits.record_cache_bytes as f64);
            "memory." message_bodies = factors.heap_factor * f64::min(
                load.messages_kept * share * (workload.message_bytes as f64 + BODY_OVERHEAD_BYTES),
                limits.message_cache_bytes as f64);
        }
        let window = window_bytes(&CACHES, workload);
        formula! { CACHES, lost:
            read = if workload.windows_per_message > 0.0 {
                load.conversations_active / f64::max(nodes - lost, 1.0) * window
            } else { 0.0 };
            "memory." windows = factors.heap_factor * f64::min(read, limits.window_cache_bytes as f64);
            "memory." pages_of_the_index =
                factors.heap_factor * f64::min(disk.index_bytes, limits.index_cache_bytes as f64);
        }
        formula! { STREAMS, lost:
            left = f64::max(nodes - lost, 1.0);
            "memory." streams = load.open_streams / left * factors.stream_bytes;
            "memory." connections = load.active_users / left * factors.connection_bytes;
        }
        formula! { WORK, lost:
            "memory." work_under_way = load.appends_per_second_peak / f64::max(nodes - lost, 1.0)
                * factors.checkpoint_bytes_per_append_second + factors.work_bytes;
        }
        formula! { SYSTEM:
            "memory." system_bytes = 314572800.0 + f64::min(disk.index_bytes / 10.0, 2147483648.0);
        }
        let component = |name, bytes, rule: Rule| Component { name, bytes, rule: rule.id };
        let components = vec![
            component("process and its groups", process_and_its_groups, BASE),
            component("tokenizer's vocabulary", tokenizers_vocabulary, BASE),
            component("Raft's rings", rafts_rings, RAFT),
            component("conversation records", conversation_records, CACHES),
            component("message bodies", message_bodies, CACHES),
            component("windows", windows, CACHES),
            component("pages of the index", pages_of_the_index, CACHES),
            component("streams", streams, STREAMS),
            component("connections", connections, STREAMS),
            component("work under way", work_under_way, WORK),
        ];
        Memory { components, system_bytes }
    }

    /// Resident memory of the process.
    pub fn resident_bytes(&self) -> f64 {
        self.components.iter().map(|component| component.bytes).sum()
    }

    pub fn total_bytes(&self) -> f64 {
        self.resident_bytes() + self.system_bytes
    }
}
