//! Three sizes of a node: the minimum, the recommended one, and one with room for twice the load.

use serde::Serialize;

use super::cost::Need;
use super::cpu::{At, Cpu};
use super::disk::{DISK_SHARE_MAX, Disk};
use super::factors::Factors;
use super::formula::formula;
use super::load::Load;
use super::memory::Memory;
use super::network::Network;
use super::rule::Rule;
use super::units::{GB, GIB, disk_size, doubling, machine_size};
use super::workload::Workload;

/// A size of a node. Everything is per node.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Tier {
    pub name: &'static str,
    pub vcpu: u64,
    pub memory_gib: u64,
    pub disk_gb: u64,
    pub network_mbit: u64,
    /// Share of the vCPUs in use, at the load that the tier is sized for.
    pub cpu_share: f64,
    pub memory_share: f64,
    pub disk_share: f64,
}

/// The demand on one node.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Demand {
    pub nodes: u64,
    pub cpu_mean: Cpu,
    pub cpu_peak: Cpu,
    pub cpu_peak_one_lost: Cpu,
    pub memory: Memory,
    pub disk: Disk,
    pub network: Network,
    pub needs: Needs,
}

/// The totals by which sizes are chosen.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Needs {
    pub cores_peak: f64,
    /// The peak while one node of several is lost, or one zone.
    pub cores_one_lost: f64,
    pub resident_bytes: f64,
    /// The node's resident memory, plus that of the rest of the machine.
    pub memory_bytes: f64,
    pub disk_bytes: f64,
    /// The busier direction, at the peak.
    pub network_mbit: f64,
}

pub const NEEDS: Rule = Rule {
    id: "tier.needs",
    title: "what sizes are chosen by",
    words: None,
    inputs: "cpu.*, memory.*, network.node",
    source: "the sums of what the rules say of each part. A cluster must carry its peak with one node lost, or with --zones, one zone",
    departs: "",
};

pub const MINIMUM: Rule = Rule {
    id: "tier.minimum",
    title: "the least that carries the load",
    words: None,
    inputs: "tier.needs, disk.projection",
    source: "the levels `now` of the thresholds: a node of this size is about to be too small",
    departs: "",
};

pub const RECOMMENDED: Rule = Rule {
    id: "tier.recommended",
    title: "the size to take",
    words: None,
    inputs: "tier.needs, disk.projection, --retention-days, --growth-per-month",
    source: "the levels `soon` of the thresholds, so that `advise check` is content. The disk has room for users who come while it fills, half a year at most. 2 vCPU \
             and 4 GiB are the least: one core keeps serving while another is busy with a checkpoint, and the rest of the memory caches the disk",
    departs: "while dead space is reclaimed, a disk near the end of its days may be 90 % full for minutes, a large one for hours. `advise check` says then that the node is making room.",
};

pub const HIGH: Rule = Rule {
    id: "tier.high",
    title: "room for twice as much",
    words: None,
    inputs: "tier.recommended",
    source: "twice the users never take more than twice the machine: a request costs less on a busy node",
    departs: "",
};

/// The usable shares of a machine: the thresholds' levels `soon`.
pub const CPU_SHARE_MAX: f64 = 0.7;
pub const MEMORY_SHARE_MAX: f64 = 0.8;

impl Tier {
    pub fn need(&self) -> Need {
        Need { vcpu: self.vcpu, memory_gib: self.memory_gib, disk_gb: self.disk_gb }
    }

    pub fn memory_bytes(&self) -> f64 {
        self.memory_gib as f64 * GIB as f64
    }

    pub fn disk_bytes(&self) -> f64 {
        self.disk_gb as f64 * GB as f64
    }

    /// Fills in the shares of this tier that the load uses.
    fn used_by(self, needs: &Needs, cores: f64, growth: f64) -> Tier {
        Tier {
            cpu_share: cores / self.vcpu as f64,
            memory_share: needs.memory_bytes / self.memory_bytes(),
            disk_share: growth * needs.disk_bytes / self.disk_bytes(),
            ..self
        }
    }
}

impl Demand {
    pub fn of(workload: &Workload, factors: &Factors, nodes: u64) -> Demand {
        let load = Load::of(workload);
        let disk = Disk::of(workload, &load, factors, nodes);
        let memory = Memory::of(workload, &load, factors, nodes, &disk);
        let network = Network::of(workload, &load, factors, nodes);
        // `explain` prints the formulas of the first case only, so `PeakOneLost` must come first.
        let [cpu_peak_one_lost, cpu_peak, cpu_mean] =
            [At::PeakOneLost, At::Peak, At::Mean].map(|at| Cpu::of(workload, &load, factors, nodes, at));
        let mut needs = Needs {
            resident_bytes: memory.resident_bytes(),
            disk_bytes: disk.total_bytes,
            ..Needs::default()
        };
        formula! { NEEDS:
            needs.cores_peak = cpu_peak.idle_cores + cpu_peak.append_cores + cpu_peak.token_cores
                + cpu_peak.window_cores + cpu_peak.stream_cores + cpu_peak.listing_cores;
            needs.cores_one_lost = cpu_peak_one_lost.idle_cores + cpu_peak_one_lost.append_cores
                + cpu_peak_one_lost.token_cores + cpu_peak_one_lost.window_cores
                + cpu_peak_one_lost.stream_cores + cpu_peak_one_lost.listing_cores;
            needs.memory_bytes = needs.resident_bytes + memory.system_bytes;
            sent = network.clients_out_bytes_per_second + network.streams_out_bytes_per_second;
            busier = f64::max(sent, network.clients_in_bytes_per_second) + network.peers_bytes_per_second;
            needs.network_mbit = busier * 8.0 / 1e6;
        }
        Demand { nodes, cpu_mean, cpu_peak, cpu_peak_one_lost, memory, disk, network, needs }
    }
}

/// The three sizes of one of `nodes`: minimum, recommended, high-performance.
pub fn tiers(workload: &Workload, factors: &Factors, nodes: u64) -> Vec<Tier> {
    let Demand { needs, disk, .. } = Demand::of(workload, factors, nodes);
    let [mut minimum, mut recommended, mut high_performance] =
        ["minimum", "recommended", "high-performance"].map(|name| Tier { name, ..Tier::default() });
    formula! { MINIMUM, GIB:
        "tiers." minimum.vcpu = machine_size(needs.cores_peak / 0.8);
        "tiers." minimum.memory_gib = machine_size(needs.memory_bytes / 0.85 / GIB as f64);
        disk_bytes = f64::max(needs.disk_bytes / 0.9, needs.disk_bytes + disk.reclaim_bytes);
        "tiers." minimum.disk_gb = f64::max(disk_size(disk_bytes / 1e9), 20.0);
        "tiers." minimum.network_mbit = doubling(2.0 * needs.network_mbit, 100.0);
    }
    // `growth` is the factor by which new users multiply the stored messages, within six months at most.
    // Recent messages grow more, because the last month's users write them. They are on disk up to three
    // times: twice in the journal, and in a wipe's copy.
    formula! { RECOMMENDED, CPU_SHARE_MAX, MEMORY_SHARE_MAX, DISK_SHARE_MAX, GIB:
        months = f64::min(workload.retention_days as f64 / 30.0, 6.0);
        monthly = f64::max(workload.growth_per_month, 0.000001);
        growth = f64::max(((1.0 + monthly).powf(months) - 1.0) / (monthly * months), 1.0);
        "tiers." recommended.vcpu = f64::max(machine_size(needs.cores_one_lost / CPU_SHARE_MAX), 2.0);
        "tiers." recommended.memory_gib =
            f64::max(machine_size(needs.memory_bytes / MEMORY_SHARE_MAX / GIB as f64), 4.0);
        disk_bytes = f64::max(needs.disk_bytes / DISK_SHARE_MAX, needs.disk_bytes + disk.reclaim_bytes);
        last_growth = f64::max((1.0 + monthly).powf(months) / (1.0 + monthly), growth);
        grown_disk_bytes = growth * disk_bytes + (last_growth - growth) * 3.0 * disk.recent_bytes;
        "tiers." recommended.disk_gb = f64::max(disk_size(grown_disk_bytes / 1e9), 40.0);
        "tiers." recommended.network_mbit = doubling(4.0 * needs.network_mbit, 1000.0);
    }
    formula! { HIGH:
        "tiers." high_performance.vcpu = 2.0 * recommended.vcpu as f64;
        "tiers." high_performance.memory_gib = 2.0 * recommended.memory_gib as f64;
        "tiers." high_performance.disk_gb = 2.0 * recommended.disk_gb as f64;
        "tiers." high_performance.network_mbit = 2.0 * recommended.network_mbit as f64;
    }
    let twice = Demand::of(&Workload { users: 2 * workload.users, ..workload.clone() }, factors, nodes).needs;
    vec![
        minimum.used_by(&needs, needs.cores_peak, 1.0),
        recommended.used_by(&needs, needs.cores_one_lost, growth),
        high_performance.used_by(&twice, twice.cores_one_lost, growth),
    ]
}
