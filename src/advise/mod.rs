//! Sizing and scaling guidance. It derives machines, settings, limits and costs from a workload, and
//! recommends actions from a running system's metrics.
//!
//! This module is pure: `cli/advise` reads nodes, Prometheus, files and this machine. Every value follows
//! from a [`Rule`](rule::Rule), whose formula `explain` prints. Quantities have their unit in their name.
//!
//! Reading order: [`workload`] and [`factors`] (what goes in), [`load`], [`cpu`], [`memory`], [`disk`],
//! [`network`] (what one node has to carry), [`tiers`] and [`topology`] (what carries it), [`cost`] and
//! [`offers`] (what that costs), [`Plan`], [`summary`] and [`report`] (the output); [`thresholds`] with
//! [`alerts`] and [`check`] for systems that run.
//!
//! Model calls, other databases and the application are deliberately not modelled.

pub mod alerts;
pub mod capacity;
pub mod catalogue;
pub mod check;
mod checklist;
pub mod compare;
pub mod cost;
pub mod cpu;
pub mod disk;
pub mod document;
pub mod factors;
pub mod facts;
pub mod files;
pub mod formula;
mod found;
pub mod kernel;
pub mod load;
pub mod memory;
pub mod network;
pub mod offers;
pub mod postgres;
pub mod report;
pub mod rule;
pub mod scaling;
pub mod settings;
pub mod summary;
pub mod thresholds;
pub mod tiers;
pub mod timeline;
pub mod today;
pub mod topology;
pub mod trial;
pub mod units;
pub mod workload;

#[cfg(test)]
mod tests;

use serde::Serialize;

use catalogue::{Catalogue, Provider};
use cost::Cost;
use factors::Factors;
use kernel::{Container, Kernel};
use load::Load;
use offers::Offer;
use postgres::Postgres;
use rule::Rule;
use settings::{Known, NodeLimits, Setting};
use summary::Summary;
use tiers::{Demand, Tier};
use timeline::Crossing;
use topology::Topology;
use workload::{BadInput, Workload};

/// The version of the JSON form of a [`Plan`]: raised when a field changes its meaning or is removed.
pub const SCHEMA_VERSION: u64 = 1;

/// The resources that a workload needs.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Plan {
    pub schema_version: u64,
    #[serde(rename = "answer")]
    pub summary: Summary,
    /// Users of all clusters together.
    pub total_users: u64,
    /// The number of clusters: more than one if the largest cluster is too small. The fields below describe
    /// one cluster.
    pub clusters: u64,
    pub workload: Workload,
    #[serde(rename = "figures")]
    pub factors: Factors,
    pub load: Load,
    /// Size of the recommended topology.
    pub nodes: u64,
    /// The demand on one of its nodes.
    pub node: Demand,
    /// Node sizes: minimum, recommended, high-performance.
    pub tiers: Vec<Tier>,
    pub topologies: Vec<Topology>,
    /// Machines that carry the load, by provider.
    pub offers: Vec<Offer>,
    pub limits: NodeLimits,
    pub settings: Vec<Setting>,
    pub postgres: Option<Postgres>,
    pub kernel: Kernel,
    pub container: Container,
    pub growth: Vec<Crossing>,
    pub checklist: Vec<String>,
    pub providers: Vec<Provider>,
}

/// Every rule, in the order in which a plan uses them.
pub const RULES: &[&Rule] = &[
    &workload::SIZES,
    &load::ACTIVE_USERS,
    &load::APPENDS,
    &load::WINDOWS,
    &load::LISTINGS,
    &load::STREAMS,
    &load::DAY,
    &load::KEPT,
    &factors::FACTORS,
    &cpu::IDLE,
    &cpu::APPEND,
    &cpu::TOKENS,
    &cpu::WINDOWS,
    &cpu::STREAMS,
    &cpu::LISTINGS,
    &memory::BASE,
    &memory::RAFT,
    &memory::CACHES,
    &memory::STREAMS,
    &memory::WORK,
    &memory::SYSTEM,
    &disk::JOURNAL,
    &disk::RECLAIMING,
    &disk::INDEX,
    &disk::PROJECTION,
    &disk::ERASING,
    &disk::BACKUP,
    &network::NETWORK,
    &tiers::NEEDS,
    &tiers::MINIMUM,
    &tiers::RECOMMENDED,
    &tiers::HIGH,
    &topology::NODES,
    &capacity::CAPACITY,
    &topology::CONCURRENCY,
    &cost::COST,
    &settings::STREAM_LIMIT,
    &settings::CONNECTION_LIMIT,
    &settings::RECORD_CACHE,
    &settings::MESSAGE_CACHE,
    &settings::WINDOW_CACHE,
    &postgres::WHEN,
    &postgres::REPLICAS,
    &postgres::POOL,
    &postgres::PGBOUNCER,
    &postgres::DATABASE,
    &postgres::FLUSH,
    &kernel::OPEN_FILES,
    &kernel::BACKLOG,
    &kernel::PORTS,
    &kernel::CONTAINER,
    &timeline::TIMELINE,
    &scaling::SETTING,
    &scaling::DISK,
    &scaling::MACHINE,
    &scaling::THREE_NODES,
    &scaling::ZONES,
    &scaling::MORE_NODES,
    &scaling::FEWER_NODES,
    &checklist::BACKUP,
    &checklist::COMPLIANCE,
    &thresholds::THRESHOLD,
    &check::TREE,
    &check::LASTING,
    &trial::TRIAL,
];

impl Plan {
    /// The plan for a workload on a build with these settings.
    pub fn of(
        workload: Workload,
        factors: Factors,
        catalogue: Catalogue,
        known: &Known,
    ) -> Result<Plan, BadInput> {
        workload.check()?;
        let catalogue = catalogue.only(workload.provider.as_deref())?;
        let (clusters, nodes) = topology::clusters_and_nodes(&workload, &factors)?;
        let total_users = workload.users;
        let workload = topology::share_of_one(&workload, clusters);
        let load = Load::of(&workload);
        let node = Demand::of(&workload, &factors, nodes);
        let tiers = tiers::tiers(&workload, &factors, nodes);
        let limits = NodeLimits::of(&workload, &load, nodes);
        let postgres = workload.postgres.then(|| Postgres::of(&load, nodes));
        let offers = offers::offers(&workload, &factors, &catalogue, nodes, &tiers[1]);
        let costs = topology::costs(&workload, &catalogue, &tiers[1], (nodes, workload.postgres));
        let bought = bought(&offers, cost::preferred(&costs), &tiers[1]);
        let container = Container::of(&tiers[1], &node.needs);
        let unset = settings::unset_caches(&factors, &node.needs, &tiers[1], &container);
        let mut plan = Plan {
            schema_version: SCHEMA_VERSION,
            summary: Summary::default(),
            total_users,
            clusters,
            offers,
            topologies: topology::options(&workload, &factors, &catalogue, nodes, &bought),
            settings: settings::settings(&workload, nodes, &limits, unset, known),
            kernel: Kernel::of(&workload, &load, nodes, &limits),
            container,
            growth: timeline::timeline(&workload, &factors, nodes, &bought, &limits),
            checklist: Vec::new(),
            providers: catalogue.providers,
            workload,
            factors,
            load,
            nodes,
            node,
            tiers,
            limits,
            postgres,
        };
        plan.checklist = checklist::checklist(&plan);
        plan.summary = Summary::of(&plan);
        Ok(plan)
    }

    /// Runs every formula again with the inputs of this plan, so that [`formula::Formulas`] can record them.
    fn run_formulas(&self) {
        tiers::tiers(&self.workload, &self.factors, self.nodes);
        topology::requests_at_once(self.nodes);
        self.cost().cloned().unwrap_or_default().summed(self.nodes);
        Postgres::of(&self.load, self.nodes);
        Kernel::of(&self.workload, &self.load, self.nodes, &self.limits);
        Container::of(self.recommended(), &self.node.needs);
    }

    /// The recommended node size.
    pub fn recommended(&self) -> &Tier {
        &self.tiers[1]
    }

    /// The price of one cluster.
    pub fn cost(&self) -> Option<&Cost> {
        cost::preferred(&self.chosen()?.costs)
    }

    /// The size of the machine that is priced.
    pub fn bought(&self) -> Tier {
        bought(&self.offers, self.cost(), self.recommended())
    }

    /// Says when this many nodes of this size reach their first limit, at the plan's growth.
    pub fn first_limit(&self, nodes: u64, size: &Tier) -> String {
        let limits = NodeLimits::of(&self.workload, &self.load, nodes);
        match timeline::timeline(&self.workload, &self.factors, nodes, size, &limits).first() {
            Some(first) => format!("month {} ({})", first.month, first.limit),
            None => format!("after month {}", timeline::MONTHS),
        }
    }

    /// The topology that is advised.
    pub fn chosen(&self) -> Option<&Topology> {
        self.topologies.iter().find(|topology| topology.chosen)
    }
}

fn bought(offers: &[Offer], cost: Option<&Cost>, recommended: &Tier) -> Tier {
    let priced = cost.and_then(|cost| offers::priced(offers, cost));
    priced.map_or_else(|| recommended.clone(), |offer| offer.in_place_of(recommended))
}
