//! Three sizes of a node: the least that carries the load, the one to take, and one with room for twice as
//! much.

use serde::Serialize;

use super::cost::Need;
use super::cpu::{At, Cpu};
use super::disk::{DISK_SHARE_MAX, Disk};
use super::figures::Figures;
use super::load::Load;
use super::memory::Memory;
use super::network::Network;
use super::rule::Rule;
use super::units::{GB, GIB, disk_size, doubling, machine_size};
use super::workload::Workload;

/// A size of a node. Everything is per node.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Tier {
    pub name: &'static str,
    pub vcpu: u64,
    pub memory_gib: u64,
    pub disk_gb: u64,
    pub network_mbit: u64,
    /// Of the vCPU, at the load that the tier is made for.
    pub cpu_share: f64,
    pub memory_share: f64,
    pub disk_share: f64,
}

/// What one node must carry.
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

/// What sizes are chosen by, all parts together.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Needs {
    pub cores_peak: f64,
    /// The peak while one node of several is lost.
    pub cores_one_lost: f64,
    pub resident_bytes: f64,
    /// With what the rest of the machine takes.
    pub memory_bytes: f64,
    pub disk_bytes: f64,
    /// The busier direction, at the peak.
    pub network_mbit: f64,
}

pub const NEEDS: Rule = Rule {
    id: "tier.needs",
    title: "what sizes are chosen by",
    formula: "needs.cores_peak = cpu_peak.idle_cores + cpu_peak.append_cores + cpu_peak.token_cores + cpu_peak.window_cores + cpu_peak.stream_cores; \
              needs.cores_one_lost = cpu_peak_one_lost.idle_cores + cpu_peak_one_lost.append_cores + cpu_peak_one_lost.token_cores + \
              cpu_peak_one_lost.window_cores + cpu_peak_one_lost.stream_cores; \
              needs.memory_bytes = needs.resident_bytes + memory.system_bytes; \
              sent = network.clients_out_bytes_per_second + network.streams_out_bytes_per_second; \
              busier = max(sent, network.clients_in_bytes_per_second) + network.peers_bytes_per_second; \
              needs.network_mbit = busier × 8 / 1000000",
    inputs: "cpu.*, memory.*, network.node",
    source: "the sums of what the rules say of each part. A cluster must carry its peak with one node lost",
    departs: "",
};

pub const MINIMUM: Rule = Rule {
    id: "tier.minimum",
    title: "the least that carries the load",
    formula: "tiers.minimum.vcpu = size(needs.cores_peak / 0.8); \
              tiers.minimum.memory_gib = size(needs.memory_bytes / 0.85 / 1073741824); \
              disk_bytes = max(needs.disk_bytes / 0.9, needs.disk_bytes + disk.reclaim_bytes); \
              tiers.minimum.disk_gb = max(disk(disk_bytes / 1000000000), 20); \
              tiers.minimum.network_mbit = doubling(2 × needs.network_mbit, 100)",
    inputs: "tier.needs, disk.projection",
    source: "the levels `now` of the thresholds: a node of this size is about to be too small",
    departs: "",
};

pub const RECOMMENDED: Rule = Rule {
    id: "tier.recommended",
    title: "the size to take",
    formula: "months = min(retention_days / 30, 6); \
              monthly = max(growth_per_month, 0.000001); \
              growth = max(((1 + monthly) ^ months - 1) / (monthly × months), 1); \
              tiers.recommended.vcpu = max(size(needs.cores_one_lost / 0.7), 2); \
              tiers.recommended.memory_gib = max(size(needs.memory_bytes / 0.8 / 1073741824), 4); \
              disk_bytes = max(needs.disk_bytes / 0.8, needs.disk_bytes + disk.reclaim_bytes); \
              tiers.recommended.disk_gb = max(disk(growth × disk_bytes / 1000000000), 40); \
              tiers.recommended.network_mbit = doubling(4 × needs.network_mbit, 1000)",
    inputs: "tier.needs, disk.projection, --retention-days, --growth-per-month",
    source: "the levels `soon` of the thresholds, so that `advise check` is content. The disk has room for users who come while it fills, half a year at most. 2 vCPU \
             and 4 GiB are the least: one core keeps serving while another is busy with a checkpoint, and the rest of the memory caches the disk",
    departs: "while dead space is reclaimed, a disk near the end of its days may be 90 % full for minutes, a large one for hours. `advise check` says then that the node is making room.",
};

pub const HIGH: Rule = Rule {
    id: "tier.high",
    title: "room for twice as much",
    formula: "tiers.high_performance.vcpu = 2 × tiers.recommended.vcpu; \
              tiers.high_performance.memory_gib = 2 × tiers.recommended.memory_gib; \
              tiers.high_performance.disk_gb = 2 × tiers.recommended.disk_gb; \
              tiers.high_performance.network_mbit = 2 × tiers.recommended.network_mbit",
    inputs: "tier.recommended",
    source: "twice the users never take more than twice the machine: a request costs less on a busy node",
    departs: "",
};

/// Of what is there, what may be used, and the least that is advised.
struct Aim {
    name: &'static str,
    cpu_share: f64,
    memory_share: f64,
    disk_share: f64,
    network_factor: f64,
    /// vCPU, GiB, GB, Mbit/s.
    floor: (f64, f64, f64, f64),
}

const MINIMUM_AIM: Aim = Aim {
    name: "minimum",
    cpu_share: 0.80,
    memory_share: 0.85,
    disk_share: 0.90,
    network_factor: 2.0,
    floor: (1.0, 1.0, 20.0, 100.0),
};
const RECOMMENDED_AIM: Aim = Aim {
    name: "recommended",
    cpu_share: CPU_SHARE_MAX,
    memory_share: MEMORY_SHARE_MAX,
    disk_share: DISK_SHARE_MAX,
    network_factor: 4.0,
    floor: (2.0, 4.0, 40.0, 1_000.0),
};

/// What of its machine a node may use: the levels `soon` of the thresholds.
pub const CPU_SHARE_MAX: f64 = 0.7;
pub const MEMORY_SHARE_MAX: f64 = 0.8;

/// The disk has room for the users who come within this many months, at most.
const GROWTH_MONTHS_MAX: f64 = 6.0;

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

    /// With the shares that this load takes of it.
    fn used_by(self, demand: &Demand, cores: f64, growth: f64) -> Tier {
        Tier {
            cpu_share: cores / self.vcpu as f64,
            memory_share: demand.needs.memory_bytes / self.memory_bytes(),
            disk_share: growth * demand.needs.disk_bytes / self.disk_bytes(),
            ..self
        }
    }
}

impl Demand {
    pub fn of(workload: &Workload, figures: &Figures, nodes: u64) -> Demand {
        let load = Load::of(workload);
        let disk = Disk::of(workload, &load, figures, nodes);
        let cpu = |at| Cpu::of(workload, &load, figures, nodes, at);
        let memory = Memory::of(workload, &load, figures, nodes, disk.index_bytes);
        let network = Network::of(workload, &load, figures, nodes);
        let (cpu_peak, cpu_peak_one_lost) = (cpu(At::Peak), cpu(At::PeakOneLost));
        let needs = Needs {
            cores_peak: cpu_peak.total_cores(),
            cores_one_lost: cpu_peak_one_lost.total_cores(),
            resident_bytes: memory.resident_bytes(),
            memory_bytes: memory.total_bytes(),
            disk_bytes: disk.total_bytes(),
            network_mbit: network.busier_bytes_per_second() * 8.0 / 1e6,
        };
        Demand { nodes, cpu_mean: cpu(At::Mean), cpu_peak, cpu_peak_one_lost, memory, disk, network, needs }
    }
}

/// The three sizes of one of `nodes`: minimum, recommended, high-performance.
pub fn tiers(workload: &Workload, figures: &Figures, nodes: u64) -> Vec<Tier> {
    let demand = Demand::of(workload, figures, nodes);
    let minimum = MINIMUM_AIM.tier(&demand, demand.needs.cores_peak, 1.0);
    let growth = growth(workload);
    let recommended = RECOMMENDED_AIM.tier(&demand, demand.needs.cores_one_lost, growth);
    let twice = Demand::of(&scaled(workload, 2.0), figures, nodes);
    let high = Tier {
        name: "high-performance",
        vcpu: recommended.vcpu * 2,
        memory_gib: recommended.memory_gib * 2,
        disk_gb: recommended.disk_gb.saturating_mul(2),
        network_mbit: recommended.network_mbit * 2,
        ..recommended.clone()
    };
    let high = high.used_by(&twice, twice.needs.cores_one_lost, growth);
    vec![minimum, recommended, high]
}

/// Of the messages kept, how many there are if the users become more meanwhile, for each that there is
/// without.
fn growth(workload: &Workload) -> f64 {
    let months = (workload.retention_days as f64 / 30.0).min(GROWTH_MONTHS_MAX);
    let monthly = workload.growth_per_month.max(0.000_001);
    (((1.0 + monthly).powf(months) - 1.0) / (monthly * months)).max(1.0)
}

impl Aim {
    fn tier(&self, demand: &Demand, cores: f64, growth: f64) -> Tier {
        let needs = &demand.needs;
        let space = demand.disk.to_have_bytes(self.disk_share);
        let (vcpu, gib, gb, mbit) = self.floor;
        let tier = Tier {
            name: self.name,
            vcpu: machine_size(cores / self.cpu_share).max(vcpu) as u64,
            memory_gib: machine_size(needs.memory_bytes / self.memory_share / GIB as f64).max(gib) as u64,
            disk_gb: disk_size(growth * space / GB as f64).max(gb) as u64,
            network_mbit: doubling(self.network_factor * needs.network_mbit, mbit) as u64,
            cpu_share: 0.0,
            memory_share: 0.0,
            disk_share: 0.0,
        };
        tier.used_by(demand, cores, growth)
    }
}

/// The same users, more or fewer of them. Fractions of users are for arithmetic only.
pub fn scaled(workload: &Workload, factor: f64) -> Workload {
    let users = (workload.users as f64 * factor).ceil().max(1.0);
    Workload { users: users as u64, ..workload.clone() }
}
