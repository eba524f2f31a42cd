//! The metrics of `fastpaca backups run`. It is a process of its own, so it has a registry of its own.

use prometheus::{Gauge, IntCounter, Registry};

use crate::clock::now_ms;

#[derive(Clone)]
pub(crate) struct BackupMetrics {
    registry: Registry,
    pub(crate) newest: Gauge,
    pub(crate) newest_full: Gauge,
    pub(crate) oldest: Gauge,
    pub(crate) interval: Gauge,
    pub(crate) rest: Gauge,
    pub(crate) failing: Gauge,
    pub(crate) keep: Gauge,
    pub(crate) lost_erasures: Gauge,
    pub(crate) stored_bytes: Gauge,
    pub(crate) failures: IntCounter,
}

impl BackupMetrics {
    pub(crate) fn new() -> BackupMetrics {
        let registry = Registry::new();
        let gauge = |name: &str, help: &str| {
            let gauge = Gauge::new(name, help).expect("the name is valid");
            registry.register(Box::new(gauge.clone())).expect("the name is unique");
            gauge
        };
        gauge("fastpaca_backup_start_timestamp_seconds", "When the runner started.")
            .set(now_ms() as f64 / 1e3);
        let failures =
            IntCounter::new("fastpaca_backup_failures_total", "Rounds that failed or were incomplete.");
        let failures = failures.expect("the name is valid");
        registry.register(Box::new(failures.clone())).expect("the name is unique");
        BackupMetrics {
            newest: gauge(
                "fastpaca_backup_newest_timestamp_seconds",
                "When this cluster's newest complete backup began, or 0.",
            ),
            newest_full: gauge(
                "fastpaca_backup_newest_full_timestamp_seconds",
                "When this cluster's newest complete full backup began, or 0.",
            ),
            oldest: gauge("fastpaca_backup_oldest_timestamp_seconds", "When the oldest backup began, or 0."),
            interval: gauge("fastpaca_backup_interval_seconds", "The value of --every."),
            rest: gauge("fastpaca_backup_rest_seconds", "By how much a rest postpones the next round."),
            failing: gauge(
                "fastpaca_backup_failing_seconds",
                "The time from the first to the last of the consecutive failed rounds, or 0.",
            ),
            keep: gauge("fastpaca_backup_keep_seconds", "The value of --keep."),
            lost_erasures: gauge(
                "fastpaca_backup_lost_erasures",
                "Erasures and redactions whose data is in the cluster again.",
            ),
            stored_bytes: gauge(
                "fastpaca_backup_stored_bytes",
                "Size of all backups and lists in the destination.",
            ),
            failures,
            registry,
        }
    }

    /// Returns the metrics in Prometheus's text format.
    pub(crate) fn render(&self) -> String {
        super::exposition(&self.registry)
    }
}
