//! Compares numbers of nodes by capacity, fault tolerance and cost. All use the recommended topology's
//! machine, so that they are comparable.

use serde::Serialize;

use super::capacity::Capacity;
use super::catalogue::Catalogue;
use super::cost::Cost;
use super::factors::Factors;
use super::formula::formula;
use super::load::Load;
use super::postgres::Postgres;
use super::rule::Rule;
use super::tiers::{Tier, tiers};
use super::units::rate;
use super::workload::{BadInput, Nodes, Workload};

/// One choice of cluster size.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Topology {
    pub name: String,
    pub nodes: u64,
    pub archive: bool,
    pub pgbouncer: bool,
    /// The recommended tier of the advised topology.
    pub node: Tier,
    /// Users that it carries on the priced machine before a threshold of CPU, memory or disk is crossed.
    pub capacity_users: u64,
    /// The resource that limits it.
    pub limited_by: &'static str,
    pub requests_at_once: u64,
    pub survives: &'static str,
    pub costs: Vec<Cost>,
    pub chosen: bool,
}

pub const NODES: Rule = Rule {
    id: "topology.nodes",
    title: "how many nodes",
    words: Some(
        "auto: one up to 500 users, else three; then two more at a time, while a node would need more than 16 vCPU or a disk of more than 2,000 GB; beyond 63 nodes, the fewest clusters that can share the users, and more while splitting each in two would save over a third of its nodes. With --zones: at least three, and three more at a time",
    ),
    inputs: "--nodes, --zones, --users, tier.recommended",
    source: "one node stops for each of its restarts, and is lost with its disk; for some hundred people who work with it, two small machines more are cheap against that. \
             16 vCPU: a node that is lost takes its share along, so many middling ones lose less in one failure than a few large ones. \
             2,000 GB: a node whose disk is lost gets everything from the others again, as fast as the latency of their appends allows. That takes \
             hours with cores and disks to spare, and up to a day and a half at the lowest rate, 8 MiB/s from each of two nodes. Until then the loss of another node stops writes",
    departs: "two nodes are both needed for a write: they survive less than one. Each message is on three nodes, however many there are; beyond three they share the load and the disk.",
};

pub const CONCURRENCY: Rule = Rule {
    id: "topology.concurrency",
    title: "concurrent requests over all nodes",
    words: None,
    inputs: "nodes, FASTPACA_MAX_INFLIGHT_REQUESTS (1,024)",
    source: "each node counts the requests that it is serving, and responds with 503 beyond its limit",
    departs: "three nodes write every message together: they take more concurrent requests than one node, and no more messages a second. Beyond three they do.",
};

/// The most nodes of a cluster (docs/cluster.md).
pub const NODES_MAX: u64 = 64;
/// A workload that needs more clusters is rejected as a mistake.
const CLUSTERS_MAX: u64 = 100;
/// Beyond this many vCPUs, a plan adds nodes instead.
const NODE_VCPU_MAX: u64 = 16;
/// Beyond this disk size, a plan adds nodes instead.
pub const NODE_DISK_GB_MAX: u64 = 2_000;
/// Maximum number of users for which `--nodes auto` chooses one node.
pub const SINGLE_NODE_USERS_MAX: u64 = 500;

/// How many clusters the workload needs, and how many nodes each of them has.
pub fn clusters_and_nodes(workload: &Workload, factors: &Factors) -> Result<(u64, u64), BadInput> {
    match workload.nodes {
        Nodes::One => return Ok((1, 1)),
        Nodes::Three => return Ok((1, 3)),
        Nodes::Auto => {}
    }
    if workload.users <= SINGLE_NODE_USERS_MAX
        && !workload.zones
        && !is_too_large(&recommended(workload, factors, 1))
    {
        return Ok((1, 1));
    }
    for clusters in 1..=CLUSTERS_MAX {
        let share = share_of_one(workload, clusters);
        if let Some(nodes) = fewest_nodes(&share, factors)
            && (clusters == CLUSTERS_MAX || !is_worth_splitting(&share, factors, nodes))
        {
            return Ok((clusters, nodes));
        }
    }
    let largest = recommended(&share_of_one(workload, CLUSTERS_MAX), factors, NODES_MAX - 1);
    Err(if largest.vcpu > NODE_VCPU_MAX {
        let load = Load::of(workload);
        let appends = rate(load.appends_per_second_peak);
        let is_for_listings =
            workload.has_listings() && clusters_and_nodes(&workload.without_listings(), factors).is_ok();
        let (peak, options) = if is_for_listings {
            let listings = rate(load.listings_per_second_peak);
            let options = "--messages-per-day, --sidebars-share and --listings-per-message";
            (format!("{appends} appends and {listings} listings"), options)
        } else {
            (format!("{appends} appends"), "--messages-per-day")
        };
        let why = format!("the peak of {peak} is more than {CLUSTERS_MAX} clusters carry: check {options}");
        BadInput::Impossible { option: "users", why }
    } else {
        let days = workload.retention_days;
        let why = format!(
            "the messages of {days} days are more than {CLUSTERS_MAX} clusters hold: check --messages-per-day, or use --expires-in"
        );
        BadInput::Impossible { option: "retention-days", why }
    })
}

fn recommended(workload: &Workload, factors: &Factors, nodes: u64) -> Tier {
    tiers(workload, factors, nodes).swap_remove(1)
}

/// The size of the smallest cluster that carries the workload.
fn fewest_nodes(workload: &Workload, factors: &Factors) -> Option<u64> {
    let mut sizes = (3..NODES_MAX).step_by(workload.nodes_per_step() as usize);
    sizes.find(|nodes| !is_too_large(&recommended(workload, factors, *nodes)))
}

/// Whether two clusters would carry the workload with less than two thirds of these nodes. Every node works
/// for each listing, so a cluster that listings keep busy gains little from dozens of nodes.
pub fn is_worth_splitting(workload: &Workload, factors: &Factors, nodes: u64) -> bool {
    fewest_nodes(&share_of_one(workload, 2), factors).is_some_and(|in_each| 3 * in_each < nodes)
}

/// The workload of one of several clusters that share the users evenly.
pub fn share_of_one(workload: &Workload, clusters: u64) -> Workload {
    Workload { users: workload.users.div_ceil(clusters), ..workload.clone() }
}

/// What these nodes cost at each provider, with the database of an archive if there is one.
pub fn costs(
    workload: &Workload,
    catalogue: &Catalogue,
    node: &Tier,
    (nodes, archive): (u64, bool),
) -> Vec<Cost> {
    let database = archive.then(|| Postgres::of(&Load::of(workload), nodes).need());
    catalogue.providers.iter().filter_map(|provider| provider.cost(nodes, node.need(), database)).collect()
}

/// Whether several smaller nodes would be better than one of this size.
pub fn is_too_large(node: &Tier) -> bool {
    node.vcpu > NODE_VCPU_MAX || node.disk_gb > NODE_DISK_GB_MAX
}

/// Every topology, with the chosen one marked. Capacities refer to the machine `bought`.
pub fn options(
    workload: &Workload,
    factors: &Factors,
    catalogue: &Catalogue,
    chosen: u64,
    bought: &Tier,
) -> Vec<Topology> {
    let node = tiers(workload, factors, chosen).swap_remove(1);
    let more = if chosen > 3 { chosen } else { 3 + workload.nodes_per_step() };
    let mut wanted = vec![(1, false), (3, false), (3, true), (more, workload.postgres)];
    if !wanted.contains(&(chosen, workload.postgres)) {
        wanted.insert(1, (chosen, workload.postgres));
    }
    let option = |(nodes, archive): (u64, bool)| {
        let postgres = archive.then(|| Postgres::of(&Load::of(workload), nodes));
        let pgbouncer = postgres.as_ref().is_some_and(|postgres| postgres.pgbouncer.is_some());
        let Capacity { users, limited_by } = bought.need().capacity(workload, factors, nodes);
        let base = if nodes == 1 { "one node".to_owned() } else { format!("{nodes} nodes") };
        Topology {
            name: match (archive, pgbouncer) {
                (true, true) => format!("{base} + Postgres behind PgBouncer"),
                (true, false) => format!("{base} + Postgres"),
                (false, _) => base,
            },
            nodes,
            archive,
            pgbouncer,
            node: node.clone(),
            capacity_users: users,
            limited_by,
            requests_at_once: requests_at_once(nodes),
            survives: survives(nodes, archive, workload.zones),
            costs: costs(workload, catalogue, &node, (nodes, archive)),
            chosen: (nodes, archive) == (chosen, workload.postgres),
        }
    };
    wanted.into_iter().map(option).collect()
}

pub(super) fn requests_at_once(nodes: u64) -> u64 {
    let limit = crate::config::defaults().max_inflight_requests;
    formula! { CONCURRENCY, limit: "chosen." requests_at_once = nodes as f64 * limit as f64; }
    requests_at_once as u64
}

fn survives(nodes: u64, archive: bool, zones: bool) -> &'static str {
    match (nodes, archive) {
        (1, false) => "a crash or power cut; not the loss of its disk",
        (1, true) => "a crash; the loss of its disk, but for what the archive lacked",
        (_, false) if zones => "the loss of any one zone, with its disks",
        (_, true) if zones => "the loss of any one zone; of all, but for what the archive lacked",
        (2..=3, false) => "the loss of any one node, with its disk",
        (2..=3, true) => "the loss of any one node; of all, but for what the archive lacked",
        (_, false) => "the loss of any one node, and of a second one for most groups",
        (_, true) => "the loss of one node, often of two; of all, but for what the archive lacked",
    }
}
