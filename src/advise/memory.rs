//! Resident memory of a node, component by component.

use serde::Serialize;

use super::figures::Figures;
use super::load::{Load, nodes_left};
use super::rule::Rule;
use super::settings::{BODY_OVERHEAD_BYTES, NodeLimits, window_bytes};
use super::units::MIB;
use super::workload::Workload;

/// A component and what it takes at most once everything is warm.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Component {
    pub name: &'static str,
    pub bytes: f64,
    pub rule: &'static str,
}

/// What a node takes, and what the rest of its machine does.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Memory {
    pub components: Vec<Component>,
    /// The kernel, an agent that watches, page cache for the index and the newest segments.
    pub system_bytes: f64,
}

pub const BASE: Rule = Rule {
    id: "memory.base",
    title: "the process with all groups and nothing in them, and the tokenizer's vocabulary",
    formula: "memory.process_and_its_groups = base_bytes; \
              memory.tokenizers_vocabulary = if(tokens_per_message > 0, vocabulary_bytes, 0)",
    inputs: "--tokens-per-message, figures",
    source: "a server with all groups and nothing in them: `cargo bench --bench advise -- points`",
    departs: "clients that send their own token_count, and FASTPACA_TOKEN_ESTIMATOR=chars:4, save the vocabulary.",
};

pub const RAFT: Rule = Rule {
    id: "memory.raft",
    title: "Raft's rings",
    formula: "share = min(3 / nodes, 1); \
              memory.rafts_rings = min(messages_kept × share × ring_bytes_per_append, ring_bytes_max × share)",
    inputs: "load.kept, nodes, figures",
    source: "every group keeps its newest 4,096 commands and 8,192 responders, which fill by use and never beyond (docs/decisions/002)",
    departs: "",
};

pub const CACHES: Rule = Rule {
    id: "memory.caches",
    title: "caches of records, messages, windows and the index",
    formula: "share = min(3 / nodes, 1); \
              memory.conversation_records = heap_factor × min(conversations_kept × share × record_bytes_per_conversation, record_cache_bytes); \
              memory.message_bodies = heap_factor × min(messages_kept × share × (message_bytes + 160), message_cache_bytes); \
              window = min(window_messages, messages_per_conversation) × (message_bytes + 90) + 200; \
              read = if(windows_per_message > 0, conversations_active / max(nodes - 1, 1) × window, 0); \
              memory.windows = heap_factor × min(read, window_cache_bytes); \
              memory.pages_of_the_index = heap_factor × min(disk.index_bytes, index_cache_bytes)",
    inputs: "settings.*_cache, load.*, disk.index, figures",
    source: "each cache fills up to its setting, or until it has all there is. heap_factor is what the allocator takes beside: `cargo bench --bench advise -- points`",
    departs: "while a node removes what was erased from its files it has a second index: up to FASTPACA_INDEX_CACHE_BYTES more for a time, which is not in the figure.",
};

pub const STREAMS: Rule = Rule {
    id: "memory.streams",
    title: "connections and streams",
    formula: "left = max(nodes - 1, 1); \
              memory.streams = open_streams / left × stream_bytes; \
              memory.connections = active_users / left × connection_bytes",
    inputs: "load.streams, load.active_users, nodes, figures",
    source: "buffers of a stream and of a connection, with one node of several lost. Both figures are estimates, not measured",
    departs: "this is for readers that keep up. One that does not holds up to 300 KiB, and larger messages take up to 512 MiB more until they are sent, \
              and as much while they are read from disk (docs/limits.md). `fastpaca advise check` shows what a running node takes.",
};

pub const WORK: Rule = Rule {
    id: "memory.work",
    title: "requests under way, the journal's queue, a checkpoint",
    formula: "memory.work_under_way = appends_per_second_peak / max(nodes - 1, 1) × checkpoint_bytes_per_append_second + work_bytes",
    inputs: "load.appends, nodes, figures",
    source: "bodies of requests, the journal's buffers, and what changed since the last checkpoint. Both figures are estimates, not measured; the journal's queue is bounded by 32 MiB and mostly empty",
    departs: "",
};

pub const SYSTEM: Rule = Rule {
    id: "memory.system",
    title: "the rest of the machine",
    formula: "memory.system_bytes = 314572800 + min(disk.index_bytes / 10, 2147483648)",
    inputs: "disk.index",
    source: "300 MiB for the kernel and an agent that watches, and a page cache for a tenth of the index. An estimate, to be held to `fastpaca advise check`",
    departs: "what else runs on the machine comes on top: let it run elsewhere.",
};

/// What has been written by the time that memory is looked at.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Written {
    pub messages: f64,
    /// Entries of Raft's log: a batch is one.
    pub entries: f64,
    pub conversations: f64,
}

impl Memory {
    /// Of one of `nodes`, once the days that its disk is sized for are over.
    pub fn of(workload: &Workload, load: &Load, figures: &Figures, nodes: u64, index_bytes: f64) -> Memory {
        let limits = NodeLimits::of(workload, load, nodes);
        let written = Written {
            messages: load.messages_kept,
            entries: load.messages_kept,
            conversations: load.conversations_kept,
        };
        Memory::after(workload, load, figures, (nodes, &limits), written, index_bytes)
    }

    /// The same after so much was written.
    pub fn after(
        workload: &Workload,
        load: &Load,
        figures: &Figures,
        (nodes, limits): (u64, &NodeLimits),
        written: Written,
        index_bytes: f64,
    ) -> Memory {
        let left = nodes_left(nodes);
        let share = super::disk::replica_share(nodes);
        let messages = written.messages * share;
        let bodies = messages * (workload.message_bytes as f64 + BODY_OVERHEAD_BYTES);
        let windows = load.conversations_active / left * window_bytes(workload);
        let windows = if workload.windows_per_message > 0.0 { windows } else { 0.0 };
        let records = written.conversations * share * figures.record_bytes_per_conversation;
        let cache = |limit: u64, kept: f64| kept.min(limit as f64) * figures.heap_factor;
        let counts_tokens = workload.tokens_per_message > 0;
        let streams = load.open_streams / left * figures.stream_bytes;
        let connections = load.active_users / left * figures.connection_bytes;
        let component = |name, bytes, rule: &Rule| Component { name, bytes, rule: rule.id };
        let components = vec![
            component("process and its groups", figures.base_bytes, &BASE),
            component(
                "tokenizer's vocabulary",
                if counts_tokens { figures.vocabulary_bytes } else { 0.0 },
                &BASE,
            ),
            component(
                "Raft's rings",
                (written.entries * share * figures.ring_bytes_per_append).min(figures.ring_bytes_max * share),
                &RAFT,
            ),
            component("conversation records", cache(limits.record_cache_bytes, records), &CACHES),
            component("message bodies", cache(limits.message_cache_bytes, bodies), &CACHES),
            component("windows", cache(limits.window_cache_bytes, windows), &CACHES),
            component("pages of the index", cache(limits.index_cache_bytes, index_bytes), &CACHES),
            component("streams", streams, &STREAMS),
            component("connections", connections, &STREAMS),
            component(
                "work under way",
                load.appends_per_second_peak / left * figures.checkpoint_bytes_per_append_second
                    + figures.work_bytes,
                &WORK,
            ),
        ];
        Memory {
            components,
            system_bytes: (300 * MIB) as f64 + (index_bytes / 10.0).min((2048 * MIB) as f64),
        }
    }

    /// Resident memory of the process.
    pub fn resident_bytes(&self) -> f64 {
        self.components.iter().map(|component| component.bytes).sum()
    }

    pub fn total_bytes(&self) -> f64 {
        self.resident_bytes() + self.system_bytes
    }
}
