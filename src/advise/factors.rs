//! What work costs on a machine: the factors that turn a load into cores and bytes. The JSON form and
//! `explain` call them `figures`.
//!
//! Most built-in factors were measured with this project's benches on one machine. Estimates are marked here,
//! and in the rules that use them. `fastpaca advise calibrate` replaces the factors that depend most on the
//! machine.

use serde::{Deserialize, Serialize};

use super::cpu::append_us;
use super::rule::Rule;
use super::units::MIB;
use super::workload::{BadInput, toml_fault};

/// Times are CPU time of one core, in microseconds.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Factors {
    pub measured_on: String,
    pub measured_at: String,
    /// Cost of an append under load.
    pub append_busy_us: f64,
    /// Extra cost of an append that shares its batch and wake-ups with no other.
    pub append_wake_us: f64,
    /// Appends that arrive within this time share their wake-ups.
    pub append_wake_seconds: f64,
    /// Extra cost of an append that finds threads and caches cold.
    pub append_cold_us: f64,
    /// Idle time after which threads and caches are cold.
    pub append_cold_seconds: f64,
    pub append_us_per_kib: f64,
    pub tokens_per_core_second: f64,
    /// Cost of the first read of a version.
    pub window_us: f64,
    pub window_us_per_kib: f64,
    pub window_cold_us: f64,
    pub window_cold_seconds: f64,
    pub window_repeat_us: f64,
    pub frame_us: f64,
    pub idle_cores: f64,
    pub cluster_idle_cores: f64,
    /// An append's CPU on all three nodes of a cluster, as a multiple of a single node's.
    pub cluster_append_factor: f64,
    /// Extra cost of a read's quorum check, on all nodes together.
    pub cluster_read_us: f64,
    /// Cost of one node's part of a listing.
    pub listing_us: f64,
    /// Cost of confirming the leaders for one node's part of a listing, on all nodes together.
    pub listing_round_us: f64,
    /// Listings that reach a node within this time share a confirmation.
    pub listing_round_seconds: f64,

    /// Journal overhead of a message.
    pub frame_bytes: f64,
    /// Batches are aligned to blocks of this size.
    pub block_bytes: f64,
    /// Appends that arrive within this time of one another share a batch.
    pub batch_seconds: f64,
    /// If no other append follows within this time, the commit is noted in a block of its own.
    pub quiet_seconds: f64,
    /// Journal bytes that remain after reclaiming, apart from message bodies: the records of a local
    /// snapshot.
    pub live_bytes_per_conversation: f64,
    pub live_bytes_per_message: f64,
    pub index_bytes_per_conversation: f64,
    pub index_bytes_per_message: f64,
    /// Days until a message is sealed: its conversation must fall idle, and then stay idle for
    /// FASTPACA_SEAL_AFTER_MS.
    pub unsealed_days: f64,
    /// Bytes of sealed files for each byte of the messages in them.
    pub sealed_bytes_per_byte: f64,
    /// Bytes that reach the disk for each byte that a wipe copies. Segments are filled with zeros first.
    pub wipe_writes_per_byte: f64,
    pub wipe_bytes_per_second: f64,
    /// CPU of the nodes and the command together, for a full backup of 1 GB of messages.
    pub backup_seconds_per_gb: f64,
    pub fsync_p50_ms: f64,
    pub fsync_p99_ms: f64,

    pub base_bytes: f64,
    pub vocabulary_bytes: f64,
    pub ring_bytes_max: f64,
    pub ring_bytes_per_append: f64,
    pub record_bytes_per_conversation: f64,
    /// Resident bytes for every byte that a cache counts.
    pub heap_factor: f64,
    pub stream_bytes: f64,
    pub connection_bytes: f64,
    pub work_bytes: f64,
    pub checkpoint_bytes_per_append_second: f64,

    /// Overhead of an append's request: headers and the JSON around the message.
    pub request_bytes: f64,
    pub read_request_bytes: f64,
    /// Size of an append's response.
    pub answer_bytes: f64,
    /// Size of a response's headers.
    pub head_bytes: f64,
    /// Overhead of a stream's frame.
    pub frame_head_bytes: f64,
}

pub const FACTORS: Rule = Rule {
    id: "figures",
    title: "what work costs on a machine",
    words: Some(
        "most are measured, some are estimates (see below); `fastpaca advise plan --format json` shows all of them, `fastpaca advise calibrate` measures those that depend on the machine",
    ),
    inputs: "--calibration",
    source: "`cargo bench --bench advise -- points`, held to the server by `make advise-proof` (docs/advise-reference.md), on two cores of an AMD EPYC or an Intel Xeon. \
              A cluster's costs are from `make bench-cluster` on two cores of an Intel Xeon, measured for release 0.2.0. Its reads were measured on another machine, and scaled by the cost of an append on each. \
              Estimates, not measured: unsealed_days, stream_bytes, connection_bytes, work_bytes, checkpoint_bytes_per_append_second, and fsync_p50_ms and fsync_p99_ms until a calibration",
    departs: "an append at 20 a second costs ten times what it costs at 20,000: measurements of a server under full load, which is what benchmarks usually give, \
              are too small for a calm one. How a cluster's costs fall with its rate has not been measured; they are taken to fall as one node's do.",
};

impl Factors {
    /// The factors that this project has measured or estimated.
    pub fn built_in() -> Factors {
        Factors {
            measured_on: "2 cores of an AMD EPYC or an Intel Xeon, ext4 on a virtio disk, Linux 6.18 and 7.3 (this project's benches)"
                .to_owned(),
            measured_at: "December 2026".to_owned(),
            append_busy_us: 70.0,
            append_wake_us: 406.0,
            append_wake_seconds: 1.0 / 600.0,
            append_cold_us: 428.0,
            append_cold_seconds: 1.0 / 15.0,
            append_us_per_kib: 6.5,
            tokens_per_core_second: 25_000_000.0,
            window_us: 57.0,
            window_us_per_kib: 1.0,
            window_cold_us: 0.0,
            window_cold_seconds: 0.01,
            window_repeat_us: 86.0,
            frame_us: 66.0,
            idle_cores: 0.002_5,
            cluster_idle_cores: 0.007,
            cluster_append_factor: 3.1,
            // Measured as 86 µs on a machine where a cluster's append takes 307 µs, compared with 291 µs on
            // the reference machine. Scaling that, and subtracting the 10 µs of a single node's read, gives
            // 72 µs.
            cluster_read_us: 72.0,
            // The next three factors are fitted to the listings on three nodes in docs/benchmarks.md.
            listing_us: 250.0,
            listing_round_us: 830.0,
            listing_round_seconds: 0.0008,
            frame_bytes: 250.0,
            block_bytes: 4_096.0,
            batch_seconds: 0.000_5,
            quiet_seconds: 0.2,
            live_bytes_per_conversation: 50.0,
            live_bytes_per_message: 28.0,
            index_bytes_per_conversation: 800.0,
            index_bytes_per_message: 35.0,
            // An estimate: a day of use, and the default day of idleness.
            unsealed_days: 2.0,
            // `cargo bench --bench peers -- idle` measures the next two factors.
            sealed_bytes_per_byte: 0.33,
            wipe_writes_per_byte: 2.0,
            // The default of FASTPACA_RECLAIM_BYTES_PER_SECOND.
            wipe_bytes_per_second: (32 * MIB) as f64,
            backup_seconds_per_gb: 44.0,
            // Estimates, until a calibration.
            fsync_p50_ms: 0.15,
            fsync_p99_ms: 0.5,
            base_bytes: 37.6e6,
            vocabulary_bytes: 10.6e6,
            ring_bytes_max: 75e6,
            ring_bytes_per_append: 250.0,
            record_bytes_per_conversation: 600.0,
            heap_factor: 1.1,
            // The next four are estimates.
            stream_bytes: 30e3,
            connection_bytes: 20e3,
            work_bytes: (4 * MIB) as f64,
            checkpoint_bytes_per_append_second: 2_000.0,
            request_bytes: 145.0,
            read_request_bytes: 63.0,
            answer_bytes: 190.0,
            head_bytes: 200.0,
            frame_head_bytes: 232.0,
        }
    }

    /// Replaces the machine-dependent factors with those of a calibration.
    #[must_use]
    pub fn calibrated(mut self, by: &Calibration) -> Factors {
        self.measured_on.clone_from(&by.measured_on);
        self.measured_at.clone_from(&by.measured_at);
        let kib = by.message_bytes / 1_024.0;
        // The measured cost of an append on an otherwise idle node, relative to this model's prediction.
        let alone = by.append_alone_us / append_us(&self, by.append_alone_per_second, by.message_bytes);
        self.append_busy_us = (1e6 / by.appends_per_core_second - self.append_us_per_kib * kib).max(1.0);
        self.append_wake_us *= alone;
        self.append_cold_us *= alone;
        self.window_us = (1e6 / by.windows_per_core_second - self.window_us_per_kib * by.window_kib).max(1.0);
        self.window_cold_us *= alone;
        self.window_repeat_us = 1e6 / by.repeated_windows_per_core_second;
        self.tokens_per_core_second = by.tokens_per_core_second;
        // `frame_bytes` is equal on every machine, so it needs no calibration.
        self.fsync_p50_ms = by.fsync_p50_ms;
        self.fsync_p99_ms = by.fsync_p99_ms;
        self
    }
}

/// The output of `fastpaca advise calibrate`. CPU figures are for one core.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Calibration {
    pub version: u64,
    /// A description of the machine.
    pub measured_on: String,
    pub measured_at: String,
    pub message_bytes: f64,
    pub fsync_p50_ms: f64,
    pub fsync_p99_ms: f64,
    pub tokens_per_core_second: f64,
    pub appends_per_core_second: f64,
    /// Rate of sequential appends from one client.
    pub append_alone_per_second: f64,
    pub append_alone_us: f64,
    pub window_kib: f64,
    pub windows_per_core_second: f64,
    pub repeated_windows_per_core_second: f64,
    pub stored_bytes_per_message_busy: f64,
    pub stored_bytes_per_message_alone: f64,
}

impl Calibration {
    /// Version of the file format.
    pub const VERSION: u64 = 1;

    pub fn parse(file: &str, text: &str) -> Result<Calibration, BadInput> {
        let reject = |why: String| BadInput::File { file: file.to_owned(), why };
        let calibration: Calibration =
            toml::from_str(text).map_err(|error| reject(toml_fault(text, &error)))?;
        if calibration.version != Calibration::VERSION {
            return Err(reject(format!(
                "version {}: expected {}",
                calibration.version,
                Calibration::VERSION
            )));
        }
        match calibration.values().iter().find(|(_, value)| !(value.is_finite() && *value > 0.0)) {
            Some((name, value)) => Err(reject(format!("{name} = {value}: expected a number above 0"))),
            None => Ok(calibration),
        }
    }

    pub fn to_toml(&self) -> String {
        let body = toml::to_string(self).expect("numbers and words are TOML");
        format!(
            "# Made by `fastpaca advise calibrate`; for `fastpaca advise plan --calibration FILE`.\n{body}"
        )
    }

    fn values(&self) -> [(&'static str, f64); 12] {
        [
            ("message_bytes", self.message_bytes),
            ("fsync_p50_ms", self.fsync_p50_ms),
            ("fsync_p99_ms", self.fsync_p99_ms),
            ("tokens_per_core_second", self.tokens_per_core_second),
            ("appends_per_core_second", self.appends_per_core_second),
            ("append_alone_per_second", self.append_alone_per_second),
            ("append_alone_us", self.append_alone_us),
            ("window_kib", self.window_kib),
            ("windows_per_core_second", self.windows_per_core_second),
            ("repeated_windows_per_core_second", self.repeated_windows_per_core_second),
            ("stored_bytes_per_message_busy", self.stored_bytes_per_message_busy),
            ("stored_bytes_per_message_alone", self.stored_bytes_per_message_alone),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_calibration_comes_back_as_it_was_written() {
        let written = Calibration {
            version: Calibration::VERSION,
            measured_on: "a machine".into(),
            measured_at: "2026-11-21".into(),
            message_bytes: 600.0,
            fsync_p50_ms: 0.2,
            fsync_p99_ms: 1.0,
            tokens_per_core_second: 5e6,
            appends_per_core_second: 10_000.0,
            append_alone_per_second: 3_000.0,
            append_alone_us: 300.0,
            window_kib: 33.6,
            windows_per_core_second: 8_000.0,
            repeated_windows_per_core_second: 40_000.0,
            stored_bytes_per_message_busy: 800.0,
            stored_bytes_per_message_alone: 4_096.0,
        };
        assert_eq!(Calibration::parse("c.toml", &written.to_toml()).unwrap(), written);
        let factors = Factors::built_in().calibrated(&written);
        assert_eq!(factors.frame_bytes, Factors::built_in().frame_bytes, "padding is no overhead");
        let busy = append_us(&factors, 1e12, 600.0);
        assert!((busy - 100.0).abs() < 0.1, "{busy}");
        for (from, to) in [
            ("version = 1", "version = 2"),
            ("5000000", "nan"),
            ("200.0", "oops"),
            ("fsync_p99_ms = 1.0", "fsync_p99_ms = -1.0"),
        ] {
            let text = written.to_toml().replace(from, to);
            if text != written.to_toml() {
                assert!(
                    Calibration::parse("c.toml", &text).unwrap_err().to_string().starts_with("c.toml: "),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn a_calm_append_costs_more_than_a_busy_one_and_all_of_them_still_more() {
        let factors = Factors::built_in();
        let mut before = (f64::MAX, 0.0);
        for rate in [0.1, 1.0, 10.0, 100.0, 1_000.0, 10_000.0, 100_000.0] {
            let us = append_us(&factors, rate, 600.0);
            assert!(us < before.0 && us * rate > before.1);
            before = (us, us * rate);
        }
    }
}
