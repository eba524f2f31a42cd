//! How much of the machine all processes use. Compared with the metrics of this process, it shows whether
//! this process or another one uses the machine up.
//!
//! Read from `/proc`, `/sys` and the control group with each collection. What the system does not tell stays
//! 0.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, Registry};

use super::capacity::{MEMINFO, meminfo_bytes, own_group};
use super::process::TICKS_PER_SECOND;
use super::{advance, counter, gauge};

/// The unit of `/sys/dev/block/*/stat`, whatever the disk's own sectors are.
const SECTOR_BYTES: f64 = 512.0;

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
    /// The kernel's statistics of the disk. `None` if it keeps none, as for a network file system.
    disk: Option<PathBuf>,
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
        disk: disk_account(data_dir),
    };
    super::register(registry, shared);
}

/// Registers the metrics that are the same for all processes of the machine.
pub(super) fn register_host(registry: &Registry) {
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
        if let Some(cpu) = fs::read_to_string("/proc/stat").ok().as_deref().and_then(Cpu::parse) {
            self.cores.set(cpu.cores);
            advance(&self.cpu_seconds, cpu.used_seconds);
            advance(&self.stolen_cpu_seconds, cpu.stolen_seconds);
        }
        if let Ok(meminfo) = fs::read_to_string(MEMINFO) {
            self.memory_bytes.set(meminfo_bytes(&meminfo, "MemTotal").unwrap_or(0.0));
            self.memory_available_bytes.set(meminfo_bytes(&meminfo, "MemAvailable").unwrap_or(0.0));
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
        if let Some((periods, throttled)) = quota_periods() {
            advance(&self.cpu_periods, periods);
            advance(&self.throttled_cpu_periods, throttled);
        }
        if let Some(written) =
            fs::read_to_string("/proc/self/io").ok().and_then(|io| named(&io, "write_bytes:"))
        {
            advance(&self.written_bytes, written);
        }
        let disk = self.disk.as_ref().and_then(|account| fs::read_to_string(account).ok());
        if let Some((written_bytes, busy_seconds)) = disk.as_deref().and_then(disk_use) {
            advance(&self.disk_written_bytes, written_bytes);
            advance(&self.disk_busy_seconds, busy_seconds);
        }
        self.counters().into_iter().flat_map(|counter| counter.collect()).collect()
    }
}

/// The machine's CPU since it was started.
#[derive(Debug, PartialEq)]
struct Cpu {
    cores: f64,
    used_seconds: f64,
    stolen_seconds: f64,
}

impl Cpu {
    /// From `/proc/stat`.
    fn parse(stat: &str) -> Option<Cpu> {
        let all = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
        let ticks: Vec<f64> = all.split_whitespace().filter_map(|field| field.parse().ok()).collect();
        // Time of guests is part of the user's.
        let &[user, nice, system, _idle, _waiting, interrupts, soft_interrupts, stolen, ..] =
            ticks.as_slice()
        else {
            return None;
        };
        let cores = stat.lines().filter(|line| line.starts_with("cpu")).count() - 1;
        Some(Cpu {
            cores: cores as f64,
            used_seconds: (user + nice + system + interrupts + soft_interrupts) / TICKS_PER_SECOND,
            stolen_seconds: stolen / TICKS_PER_SECOND,
        })
    }
}

/// The number of periods with a CPU quota, and of those in which it was used up, from the nearest control
/// group that has a quota.
fn quota_periods() -> Option<(f64, f64)> {
    let accounts = [
        format!("/sys/fs/cgroup/{}/cpu.stat", own_group()),
        "/sys/fs/cgroup/cpu.stat".to_owned(),
        "/sys/fs/cgroup/cpu/cpu.stat".to_owned(),
    ];
    accounts.iter().find_map(|account| {
        let text = fs::read_to_string(account).ok()?;
        let periods = named(&text, "nr_periods").filter(|periods| *periods > 0.0)?;
        Some((periods, named(&text, "nr_throttled")?))
    })
}

/// The value after this name, in a file with one name and value per line.
fn named(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

/// The file with the kernel's statistics of the disk that this directory is on. If that is a partition, it is
/// the file of the whole disk.
fn disk_account(data_dir: &Path) -> Option<PathBuf> {
    // The directory may not exist yet.
    let there = data_dir.ancestors().chain([Path::new(".")]).find_map(|dir| fs::metadata(dir).ok());
    let device = there?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let device = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    let whole = if device.join("partition").exists() { device.join("..") } else { device };
    Some(whole.join("stat")).filter(|account| account.exists())
}

/// The bytes written to a disk, and the seconds that it was busy.
fn disk_use(stat: &str) -> Option<(f64, f64)> {
    let fields: Vec<f64> = stat.split_whitespace().filter_map(|field| field.parse().ok()).collect();
    Some((fields.get(6)? * SECTOR_BYTES, fields.get(9)? / 1e3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_tells_how_busy_it_is() {
        let stat = "cpu  1000 200 300 99999 50 10 20 400 700 0\ncpu0 1 1 1 1 1 1 1 1 0 0\ncpu1 1 1 1 1 1 1 1 1 0 0\nintr 5\n";
        assert_eq!(Cpu::parse(stat), Some(Cpu { cores: 2.0, used_seconds: 15.3, stolen_seconds: 4.0 }));
        assert_eq!(Cpu::parse("cpu  1 2 3\n"), None);
        assert_eq!(
            disk_use(" 31478 6349 2331242 11306 11886 8926 2048 14061 0 9908 28447\n"),
            Some((1_048_576.0, 9.908))
        );
        let quota = "usage_usec 5\nnr_periods 40\nnr_throttled 10\nthrottled_usec 7\n";
        assert_eq!((named(quota, "nr_periods"), named(quota, "nr_throttled")), (Some(40.0), Some(10.0)));
    }

    #[test]
    fn this_machine_does() {
        let registry = Registry::new();
        register(&registry, &std::env::temp_dir());
        let families = registry.gather();
        let value = |name: &str| {
            let family = families.iter().find(|family| family.name() == name).expect(name);
            let metric = &family.get_metric()[0];
            metric.get_gauge().get_value() + metric.get_counter().get_value()
        };
        assert!(value("fastpaca_host_cores") >= 1.0);
        assert!(value("fastpaca_host_cpu_seconds_total") > 0.0);
        let (all, available) =
            (value("fastpaca_host_memory_bytes"), value("fastpaca_host_memory_available_bytes"));
        assert!(all > available && available > 0.0, "{available} of {all}");
    }
}
