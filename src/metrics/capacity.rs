//! The resources that the process may use: cores, memory and disk. Together with the metrics of usage, they
//! show how much is left.

use std::path::{Path, PathBuf};

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Gauge, Registry};

use super::gauge;
use crate::platform;
use crate::workers::available_cores;

/// Cores and memory are read once. The disk's size can change, so it is read with each collection.
struct Capacity {
    cores: Gauge,
    memory_bytes: Gauge,
    disk_bytes: Gauge,
    data_dir: PathBuf,
}

pub(super) fn register(registry: &Registry, data_dir: &Path) {
    let room = Capacity {
        cores: gauge(
            "fastpaca_available_cores",
            "Cores that this process may use: the quota of its control group, or else all of the machine.",
        ),
        memory_bytes: gauge(
            "fastpaca_available_memory_bytes",
            "Memory that this process may use: the limit of its control group, or else all of the machine.",
        ),
        disk_bytes: gauge(
            "fastpaca_disk_size_bytes",
            "Size of the disk of the data directory, without what is reserved for the superuser.",
        ),
        data_dir: data_dir.to_owned(),
    };
    room.cores.set(available_cores() as f64);
    room.memory_bytes.set(platform::usable_memory_bytes().unwrap_or(0.0));
    super::register(registry, room);
}

impl Capacity {
    fn gauges(&self) -> [&Gauge; 3] {
        [&self.cores, &self.memory_bytes, &self.disk_bytes]
    }
}

impl Collector for Capacity {
    fn desc(&self) -> Vec<&Desc> {
        self.gauges().into_iter().flat_map(|gauge| gauge.desc()).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        if let Ok(disk) = rustix::fs::statvfs(&self.data_dir) {
            // Blocks reserved for the superuser are neither free nor usable by this process.
            let blocks = disk.f_blocks - disk.f_bfree + disk.f_bavail;
            self.disk_bytes.set(blocks as f64 * disk.f_frsize as f64);
        }
        self.gauges().into_iter().flat_map(|gauge| gauge.collect()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_available_resources_are_measured() {
        let registry = Registry::new();
        register(&registry, Path::new("/"));
        let families = registry.gather();
        assert_eq!(families.len(), 3);
        for family in families {
            let value = family.get_metric()[0].get_gauge().get_value();
            assert!(value >= 1.0, "{} {value}", family.name());
        }
    }
}
