//! How much of the machine all processes use. A comparison with this process's metrics shows whether this
//! process or another one exhausts the machine.
//!
//! Read with each collection. What the system does not report stays 0.

use std::path::{Path, PathBuf};

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, Registry};

use super::{advance, counter, gauge};
use crate::platform;

/// CPU and memory of the machine.
struct Host {
    cores: Gauge,
    cpu_seconds: Counter,
    stolen_cpu_seconds: Counter,
    memory_bytes: Gauge,
    memory_available_bytes: Gauge,
}

/// What this process shares with others: the CPU quota of its control group, and the disk of its data.
struct QuotaAndDisk {
    cpu_periods: Counter,
    throttled_cpu_periods: Counter,
    written_bytes: Counter,
    disk_written_bytes: Counter,
    disk_busy_seconds: Counter,
    data_dir: PathBuf,
}

pub(super) fn register(registry: &Registry, data_dir: &Path) {
    register_host(registry);
    let shared = QuotaAndDisk {
        cpu_periods: counter(
            "fastpaca_cpu_periods_total",
            "Periods for which the control group of this process had a CPU quota.",
        ),
        throttled_cpu_periods: counter(
            "fastpaca_throttled_cpu_periods_total",
            "Periods in which the CPU quota was used up, so that the process had to wait.",
        ),
        written_bytes: counter(
            "fastpaca_written_bytes_total",
            "Bytes that this process has written to disks.",
        ),
        disk_written_bytes: counter(
            "fastpaca_disk_written_bytes_total",
            "Bytes that all processes wrote to the disk of the data directory; 0 if the system does not tell.",
        ),
        disk_busy_seconds: counter(
            "fastpaca_disk_busy_seconds_total",
            "Time that the disk of the data directory was busy for any process, in seconds; 0 if the system does not tell.",
        ),
        data_dir: data_dir.to_owned(),
    };
    super::register(registry, shared);
}

/// Registers the metrics that are the same for all processes of the machine.
fn register_host(registry: &Registry) {
    let host = Host {
        cores: gauge("fastpaca_host_cores", "Cores of the machine."),
        cpu_seconds: counter(
            "fastpaca_host_cpu_seconds_total",
            "CPU time that all processes of the machine have used, in seconds.",
        ),
        stolen_cpu_seconds: counter(
            "fastpaca_host_stolen_cpu_seconds_total",
            "CPU time that the machine needed and its hypervisor gave to others, in seconds.",
        ),
        memory_bytes: gauge("fastpaca_host_memory_bytes", "Memory of the machine."),
        memory_available_bytes: gauge(
            "fastpaca_host_memory_available_bytes",
            "Memory of the machine that processes can still get without swapping.",
        ),
    };
    super::register(registry, host);
}

impl Host {
    fn parts(&self) -> [&dyn Collector; 5] {
        [
            &self.cores,
            &self.cpu_seconds,
            &self.stolen_cpu_seconds,
            &self.memory_bytes,
            &self.memory_available_bytes,
        ]
    }
}

impl Collector for Host {
    fn desc(&self) -> Vec<&Desc> {
        self.parts().into_iter().flat_map(|part| part.desc()).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        if let Some(cpu) = platform::cpu() {
            self.cores.set(cpu.cores);
            advance(&self.cpu_seconds, cpu.used_seconds);
            advance(&self.stolen_cpu_seconds, cpu.stolen_seconds);
        }
        if let Some(memory) = platform::memory() {
            self.memory_bytes.set(memory.total_bytes);
            self.memory_available_bytes.set(memory.available_bytes);
        }
        self.parts().into_iter().flat_map(|part| part.collect()).collect()
    }
}

impl QuotaAndDisk {
    fn counters(&self) -> [&Counter; 5] {
        [
            &self.cpu_periods,
            &self.throttled_cpu_periods,
            &self.written_bytes,
            &self.disk_written_bytes,
            &self.disk_busy_seconds,
        ]
    }
}

impl Collector for QuotaAndDisk {
    fn desc(&self) -> Vec<&Desc> {
        self.counters().into_iter().flat_map(|counter| counter.desc()).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        if let Some((periods, throttled)) = platform::quota_periods() {
            advance(&self.cpu_periods, periods);
            advance(&self.throttled_cpu_periods, throttled);
        }
        if let Some(written) = platform::written_bytes() {
            advance(&self.written_bytes, written);
        }
        if let Some((written_bytes, busy_seconds)) = platform::disk_use(&self.data_dir) {
            advance(&self.disk_written_bytes, written_bytes);
            advance(&self.disk_busy_seconds, busy_seconds);
        }
        self.counters().into_iter().flat_map(|counter| counter.collect()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_is_measured() {
        let registry = Registry::new();
        register(&registry, &std::env::temp_dir());
        let families = registry.gather();
        let value = |name: &str| {
            let family = families.iter().find(|family| family.name() == name).expect(name);
            let metric = &family.get_metric()[0];
            metric.get_gauge().get_value() + metric.get_counter().get_value()
        };
        let has_cpu = platform::cpu().is_some();
        assert_eq!(value("fastpaca_host_cores") >= 1.0, has_cpu);
        assert_eq!(value("fastpaca_host_cpu_seconds_total") > 0.0, has_cpu);
        let all = value("fastpaca_host_memory_bytes");
        let available = value("fastpaca_host_memory_available_bytes");
        assert!(all > available && available > 0.0, "{available} of {all}");
    }
}
