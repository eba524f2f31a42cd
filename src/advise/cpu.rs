//! A node's CPU use: the cost of each kind of work, and the node's share of that work.

use serde::Serialize;

use super::factors::Factors;
use super::formula::formula;
use super::load::Load;
use super::rule::Rule;
use super::settings::window_bytes;
use super::workload::Workload;

/// Cores of one node, by what they are used for.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Cpu {
    pub idle_cores: f64,
    pub append_cores: f64,
    pub token_cores: f64,
    pub window_cores: f64,
    pub stream_cores: f64,
    pub listing_cores: f64,
}

pub const APPEND: Rule = Rule {
    id: "cpu.append",
    title: "CPU of appends",
    words: None,
    inputs: "load.appends, --message-bytes, nodes, figures",
    source: "what arrives while a batch is written shares its fsync and its wake-ups, so a request costs less on a busy node: `cargo bench --bench advise -- points`. \
              In a cluster three nodes do the work: `make bench-cluster` measures the CPU of all of them, and that of one alone",
    departs: "the factor depends on the machine. It was up to 5.3 on others.",
};

pub const TOKENS: Rule = Rule {
    id: "cpu.tokens",
    title: "CPU of counting tokens",
    words: None,
    inputs: "load.appends, --tokens-per-message, figures",
    source: "the same appends with and without counts of their own: `cargo bench --bench advise -- points`",
    departs: "",
};

pub const WINDOWS: Rule = Rule {
    id: "cpu.windows",
    title: "CPU of windows",
    words: None,
    inputs: "load.windows, --window-messages, --message-bytes, figures",
    source: "the first read of a version builds the response, later ones find it: `cargo bench --bench advise -- points`. \
              In a cluster a majority confirms each read: `make bench-cluster`, measured for release 0.2.0 and scaled to the reference machine",
    departs: "",
};

pub const STREAMS: Rule = Rule {
    id: "cpu.streams",
    title: "CPU of streams and of streaming replies",
    words: None,
    inputs: "load.streams, --chunks-per-message, nodes, figures",
    source: "the same appends with a stream on half of their conversations: `cargo bench --bench advise -- points`. \
              A reply of 50 chunks a second is written chunk by chunk, or in batches of up to 12 under load, each counted as a small append and a frame to one reader",
    departs: "beyond some hundred replies, batches share entries and cost less. A node with more than two cores writes smaller batches, and so uses more. The disk, network and connections of replies are not counted.",
};

pub const LISTINGS: Rule = Rule {
    id: "cpu.listings",
    title: "CPU of listings and sidebars",
    words: None,
    inputs: "load.listings, nodes, figures",
    source: "a listing reads all groups, so each node does a part of it, and confirms that it still leads its groups. Concurrent listings share that confirmation: \
              `cargo bench --bench peers -- listing`, on one and on three nodes",
    departs: "beyond three nodes, each node takes part in every listing, so more nodes hardly lower this cost. That estimate is high: check it with `cargo bench --bench cluster -- product`. \
              The figures are for pages of 20 chats, by an indexed key. Calibration does not change them, and the network's figures omit these pages.",
};

pub const IDLE: Rule = Rule {
    id: "cpu.idle",
    title: "CPU of a node with nothing to do",
    words: None,
    inputs: "nodes, figures",
    source: "`make bench` for one node, measured for release 0.3.0, and `make bench-cluster` for three, measured for release 0.2.0",
    departs: "",
};

/// The load case: which rates apply, and how many nodes serve them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    Mean,
    Peak,
    /// The peak while one node of several is lost, or one zone.
    PeakOneLost,
}

/// The CPU time of an append at `rate` appends a second.
pub(super) fn append_us(factors: &Factors, rate: f64, message_bytes: f64) -> f64 {
    formula! { APPEND:
        wake = factors.append_wake_us / (1.0 + rate * factors.append_wake_seconds);
        cold = factors.append_cold_us / (1.0 + rate * factors.append_cold_seconds);
        us = factors.append_busy_us + wake + cold + factors.append_us_per_kib * message_bytes / 1024.0;
    }
    us
}

impl Cpu {
    /// The cores of one of `nodes`. The formulas are named for [`At::PeakOneLost`], which `explain` prints.
    #[expect(unused_variables, reason = "`frames` and `chunks` are for readers of `explain`")]
    pub fn of(workload: &Workload, load: &Load, factors: &Factors, nodes: u64, at: At) -> Cpu {
        let (appends_per_second_peak, windows_per_second_peak, listings_per_second_peak) = match at {
            At::Mean => {
                (load.appends_per_second_mean, load.windows_per_second_mean, load.listings_per_second_mean)
            }
            At::Peak | At::PeakOneLost => {
                (load.appends_per_second_peak, load.windows_per_second_peak, load.listings_per_second_peak)
            }
        };
        let stream_frames_per_second_peak =
            load.stream_frames_per_second_peak * appends_per_second_peak / load.appends_per_second_peak;
        let nodes = nodes as f64;
        let lost = if at == At::PeakOneLost { workload.nodes_lost(nodes) } else { 0.0 };
        formula! { IDLE:
            "cpu_peak_one_lost." idle_cores =
                if nodes > 1.0 { factors.cluster_idle_cores } else { factors.idle_cores };
        }
        formula! { APPEND, lost:
            rate = appends_per_second_peak / f64::max(nodes - lost, 1.0);
            factor = if nodes > 1.0 { factors.cluster_append_factor } else { 1.0 };
        }
        let us = append_us(factors, rate, workload.message_bytes as f64);
        formula! { APPEND: "cpu_peak_one_lost." append_cores = rate * (us * factor) / 1e6; }
        formula! { TOKENS, lost:
            "cpu_peak_one_lost." token_cores = appends_per_second_peak * workload.tokens_per_message as f64
                / factors.tokens_per_core_second / f64::max(nodes - lost, 1.0);
        }
        let window = window_bytes(&WINDOWS, workload);
        formula! { WINDOWS, lost:
            rate = appends_per_second_peak / f64::max(nodes - lost, 1.0);
            reads = windows_per_second_peak / f64::max(nodes - lost, 1.0);
            first = f64::min(reads, rate);
            confirm = if nodes > 1.0 { factors.cluster_read_us } else { 0.0 };
            kib = window / 1024.0;
            first_us = factors.window_us + factors.window_cold_us / (1.0 + rate * factors.window_cold_seconds)
                + factors.window_us_per_kib * kib + confirm;
            again = f64::max(windows_per_second_peak - appends_per_second_peak, 0.0)
                / f64::max(nodes - lost, 1.0) * (factors.window_repeat_us + confirm);
            "cpu_peak_one_lost." window_cores = first * first_us / 1e6 + again / 1e6;
        }
        // At 50 chunks a second, a batch has from 1 to 12 chunks. In between, a leader stretches its interval
        // so that a node with two cores stores 4,000 batches a second.
        formula! { STREAMS, lost:
            serving = f64::max(nodes - lost, 1.0);
            all_chunks = appends_per_second_peak * workload.chunks_per_message;
            all_batches = f64::min(all_chunks,
                f64::max(4000.0 * serving / f64::min(nodes, 3.0), all_chunks / 12.0));
            frames = stream_frames_per_second_peak / serving;
            chunks = all_chunks / serving;
            batches = all_batches / serving;
            wake = factors.append_wake_us / (1.0 + batches * factors.append_wake_seconds);
            cold = factors.append_cold_us / (1.0 + batches * factors.append_cold_seconds);
            batch_us = (factors.append_busy_us + wake + cold)
                * if nodes > 1.0 { factors.cluster_append_factor } else { 1.0 };
            "cpu_peak_one_lost." stream_cores =
                (stream_frames_per_second_peak + all_batches) / serving * factors.frame_us / 1e6
                    + batches * batch_us / 1e6;
        }
        formula! { LISTINGS, lost:
            serving = f64::max(nodes - lost, 1.0);
            parts = listings_per_second_peak * f64::min(f64::max(nodes - 2.0, 1.0) / serving, 1.0);
            rounds = if nodes > 1.0 { parts / (1.0 + parts * factors.listing_round_seconds) } else { 0.0 };
            "cpu_peak_one_lost." listing_cores =
                (parts * factors.listing_us + rounds * factors.listing_round_us) / 1e6;
        }
        Cpu { idle_cores, append_cores, token_cores, window_cores, stream_cores, listing_cores }
    }

    pub fn total_cores(&self) -> f64 {
        self.idle_cores
            + self.append_cores
            + self.token_cores
            + self.window_cores
            + self.stream_cores
            + self.listing_cores
    }
}
