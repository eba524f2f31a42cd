//! Metrics of the process, read with each collection. What the system does not report stays 0.

use std::sync::LazyLock;

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, Registry};

use super::{advance, counter, gauge};
use crate::platform;

/// Counts the log lines that were lost. It is global, because a process has only one log.
pub(crate) static DROPPED_LOG_LINES: LazyLock<Counter> = LazyLock::new(|| {
    counter(
        "fastpaca_log_lines_dropped_total",
        "Log lines that were dropped, because the reader of standard error had stalled or a write failed.",
    )
});

struct Process {
    cpu_seconds: Counter,
    resident_bytes: Gauge,
    open_files: Gauge,
    threads: Gauge,
    start_time: Gauge,
}

pub(super) fn register(registry: &Registry) {
    let process = Process {
        cpu_seconds: counter("process_cpu_seconds_total", "User and system CPU time."),
        resident_bytes: gauge("process_resident_memory_bytes", "Resident memory."),
        open_files: gauge("process_open_fds", "Open file descriptors."),
        threads: gauge("process_threads", "Threads."),
        start_time: gauge("process_start_time_seconds", "Start of the process, Unix time."),
    };
    process.start_time.set(platform::start_time().unwrap_or(0.0));
    super::register(registry, process);
    super::register(registry, DROPPED_LOG_LINES.clone());
}

impl Process {
    fn parts(&self) -> [&dyn Collector; 5] {
        [&self.cpu_seconds, &self.resident_bytes, &self.open_files, &self.threads, &self.start_time]
    }
}

impl Collector for Process {
    fn desc(&self) -> Vec<&Desc> {
        self.parts().into_iter().flat_map(|part| part.desc()).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        advance(&self.cpu_seconds, platform::process_cpu_time().as_secs_f64());
        if let Some(usage) = platform::usage() {
            self.threads.set(usage.threads);
            self.resident_bytes.set(usage.resident_bytes);
        }
        if let Some(files) = platform::open_files() {
            self.open_files.set(files as f64);
        }
        self.parts().into_iter().flat_map(|part| part.collect()).collect()
    }
}
