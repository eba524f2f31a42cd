//! CPU of a node: what each kind of work costs, and how much of it a node gets.

use serde::Serialize;

use super::figures::Figures;
use super::load::{Load, nodes_left};
use super::rule::Rule;
use super::workload::Workload;

/// A model's 50 chunks a second, in a leader's shortest and longest interval.
const CHUNKS_PER_BATCH: (f64, f64) = (2.0, 12.0);
/// In between, a leader stretches the interval so that a node stores this many batches a second.
const BATCHES_PER_SECOND: f64 = 500.0;

/// Cores of one node, by what they are used for.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Cpu {
    pub idle_cores: f64,
    pub append_cores: f64,
    pub token_cores: f64,
    pub window_cores: f64,
    pub stream_cores: f64,
}

pub const APPEND: Rule = Rule {
    id: "cpu.append",
    title: "CPU of appends",
    formula: "rate = appends_per_second_peak / max(nodes - 1, 1); \
              factor = if(nodes > 1, cluster_append_factor, 1); \
              wake = append_wake_us / (1 + rate × append_wake_seconds); \
              cold = append_cold_us / (1 + rate × append_cold_seconds); \
              us = append_busy_us + wake + cold + append_us_per_kib × message_bytes / 1024; \
              cpu_peak_one_lost.append_cores = rate × us × factor / 1000000",
    inputs: "load.appends, --message-bytes, nodes, figures",
    source: "what arrives while a batch is written shares its fsync and its wake-ups, so a request costs less on a busy node: `cargo bench --bench advise -- points`. \
              In a cluster three nodes do the work: `make bench-cluster` measures the CPU of all of them beside that of one alone",
    departs: "the factor depends on the machine. It was up to 5.3 on others.",
};

pub const TOKENS: Rule = Rule {
    id: "cpu.tokens",
    title: "CPU of counting tokens",
    formula: "cpu_peak_one_lost.token_cores = appends_per_second_peak × tokens_per_message / tokens_per_core_second / max(nodes - 1, 1)",
    inputs: "load.appends, --tokens-per-message, figures",
    source: "the same appends with and without counts of their own: `cargo bench --bench advise -- points`",
    departs: "",
};

pub const WINDOWS: Rule = Rule {
    id: "cpu.windows",
    title: "CPU of windows",
    formula: "rate = appends_per_second_peak / max(nodes - 1, 1); \
              reads = windows_per_second_peak / max(nodes - 1, 1); \
              first = min(reads, rate); \
              confirm = if(nodes > 1, cluster_read_us, 0); \
              kib = (min(window_messages, messages_per_conversation) × (message_bytes + 90) + 200) / 1024; \
              first_us = window_us + window_cold_us / (1 + rate × window_cold_seconds) + window_us_per_kib × kib + confirm; \
              again = (reads - first) × (window_repeat_us + confirm); \
              cpu_peak_one_lost.window_cores = (first × first_us + again) / 1000000",
    inputs: "load.windows, --window-messages, --message-bytes, figures",
    source: "the first read of a version makes the answer, later ones find it: `cargo bench --bench advise -- points`. \
              In a cluster a majority confirms each read: docs/benchmarks.md, brought to the machine of the figures",
    departs: "",
};

pub const STREAMS: Rule = Rule {
    id: "cpu.streams",
    title: "CPU of streams and of streaming replies",
    formula: "frames = stream_frames_per_second_peak / max(nodes - 1, 1); \
              chunks = appends_per_second_peak × chunks_per_message / max(nodes - 1, 1); \
              batches = min(chunks / 2, max(500 / min(nodes, 3), chunks / 12)); \
              wake = append_wake_us / (1 + batches × append_wake_seconds); \
              cold = append_cold_us / (1 + batches × append_cold_seconds); \
              batch_us = (append_busy_us + wake + cold) × if(nodes > 1, cluster_append_factor, 1); \
              cpu_peak_one_lost.stream_cores = ((frames + batches) × frame_us + batches × batch_us) / 1000000",
    inputs: "load.streams, --chunks-per-message, nodes, figures",
    source: "the same appends with a stream on half of their conversations: `cargo bench --bench advise -- points`. \
              A reply of 50 chunks a second is written in batches of 2, or of up to 12 under load, each counted as a small append and a frame to one reader. \
              For 20 and for 200 replies, that is a fifth to a third above `cargo bench --bench peers -- replies`",
    departs: "beyond some hundred replies, batches share entries: 1,000 replies on three nodes cost less than half of this. The disk, network and connections of replies are not counted.",
};

pub const IDLE: Rule = Rule {
    id: "cpu.idle",
    title: "CPU of a node with nothing to do",
    formula: "cpu_peak_one_lost.idle_cores = if(nodes > 1, cluster_idle_cores, idle_cores)",
    inputs: "nodes, figures",
    source: "docs/benchmarks.md: `make bench` for one node, `make bench-cluster` for three",
    departs: "",
};

/// Which rates and how many nodes serve them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    Mean,
    Peak,
    /// The peak while one node of several is lost.
    PeakOneLost,
}

impl Cpu {
    /// Of one of `nodes`.
    pub fn of(workload: &Workload, load: &Load, figures: &Figures, nodes: u64, at: At) -> Cpu {
        let (appends, windows) = match at {
            At::Mean => (load.appends_per_second_mean, load.windows_per_second_mean),
            At::Peak | At::PeakOneLost => (load.appends_per_second_peak, load.windows_per_second_peak),
        };
        let serving = if at == At::PeakOneLost { nodes_left(nodes) } else { nodes as f64 };
        let (factor, confirm_us) =
            if nodes > 1 { (figures.cluster_append_factor, figures.cluster_read_us) } else { (1.0, 0.0) };
        let kib = workload.message_bytes as f64 / 1_024.0;
        let append_us = figures.append_us(appends / serving, kib) * factor;
        let window_kib = super::settings::window_bytes(workload) / 1_024.0;
        let first = windows.min(appends);
        let first_us = figures.window_us(appends / serving, window_kib) + confirm_us;
        let repeat_us = figures.window_repeat_us + confirm_us;
        let cores = |per_second: f64, us: f64| per_second / serving * us / 1e6;
        let frames = load.stream_frames_per_second_peak * appends / load.appends_per_second_peak;
        let (chunks, (fewest, most)) = (appends * workload.chunks_per_message, CHUNKS_PER_BATCH);
        let paced = BATCHES_PER_SECOND * serving / nodes.min(3) as f64;
        let batches = paced.clamp(chunks / most, chunks / fewest);
        let batch_us = figures.append_us(batches / serving, 0.0) * factor;
        Cpu {
            idle_cores: if nodes > 1 { figures.cluster_idle_cores } else { figures.idle_cores },
            append_cores: cores(appends, append_us),
            token_cores: appends * workload.tokens_per_message as f64
                / figures.tokens_per_core_second
                / serving,
            window_cores: cores(first, first_us) + cores(windows - first, repeat_us),
            stream_cores: cores(frames + batches, figures.frame_us) + cores(batches, batch_us),
        }
    }

    pub fn total_cores(&self) -> f64 {
        self.idle_cores + self.append_cores + self.token_cores + self.window_cores + self.stream_cores
    }
}
