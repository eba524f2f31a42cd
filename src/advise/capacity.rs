//! How many users a machine can serve, and which resource limits it.

use super::cost::Need;
use super::disk::DISK_SHARE_MAX;
use super::factors::Factors;
use super::rule::Rule;
use super::tiers::{CPU_SHARE_MAX, Demand, MEMORY_SHARE_MAX};
use super::units::{GB, GIB};
use super::workload::Workload;

pub const CAPACITY: Rule = Rule {
    id: "topology.capacity",
    title: "users that a machine carries",
    words: Some(
        "the most users whose load leaves CPU (one node lost) below 70 %, memory and disk below 80 % of the machine, with room on the disk for reclaiming",
    ),
    inputs: "the machine, cpu.*, memory.*, disk.reclaiming, --retention-days",
    source: "the levels `soon` of the thresholds: with more users `advise check` would say to act",
    departs: "users are those of `--users`, active and not, and their messages those of --retention-days",
};

/// The highest number of users, and the limit that more would cross.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    pub users: u64,
    pub limited_by: &'static str,
}

pub const CPU: &str = "CPU";
pub const MEMORY: &str = "memory";
pub const DISK: &str = "disk";

/// Upper bound of the search.
const USERS_MAX: f64 = 1e10;

impl Need {
    /// The first limit that this load crosses on a machine of this size.
    pub fn crossed_by(&self, demand: &Demand) -> Option<&'static str> {
        let needs = &demand.needs;
        let limits = [
            (DISK, demand.disk.to_have_bytes(DISK_SHARE_MAX), self.disk_gb as f64 * GB as f64),
            (CPU, needs.cores_one_lost / CPU_SHARE_MAX, self.vcpu as f64),
            (MEMORY, needs.memory_bytes / MEMORY_SHARE_MAX, self.memory_gib as f64 * GIB as f64),
        ];
        limits.into_iter().find(|(_, needed, there)| needed > there).map(|(limit, ..)| limit)
    }

    /// The most users that `nodes` machines of this size can serve. Uses binary search, which works because
    /// demand never falls as users are added.
    pub fn capacity(&self, workload: &Workload, factors: &Factors, nodes: u64) -> Capacity {
        /// Enough steps to resolve one user in [`USERS_MAX`].
        const HALVINGS: u32 = 40;
        let crossed = |users: f64| {
            let workload = Workload { users: users.max(1.0) as u64, ..workload.clone() };
            self.crossed_by(&Demand::of(&workload, factors, nodes))
        };
        let mut low = 0.0;
        let mut high = USERS_MAX;
        let mut limited_by = CPU;
        for _ in 0..HALVINGS {
            let middle = (low + high) / 2.0;
            match crossed(middle) {
                Some(limit) => {
                    high = middle;
                    limited_by = limit;
                }
                None => low = middle,
            }
        }
        Capacity { users: low as u64, limited_by }
    }
}
