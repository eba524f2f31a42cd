//! The catalogue's machines that suit the recommended nodes, with the capacity and cost of each.

use serde::Serialize;

use super::capacity::Capacity;
use super::catalogue::{Catalogue, MachinePlan, Provider};
use super::cost::{Cost, Need, amount};
use super::factors::Factors;
use super::tiers::Tier;
use super::workload::Workload;

/// All nodes on machines of one kind.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Offer {
    pub provider: String,
    pub machine: String,
    pub vcpu: u64,
    pub memory_gib: u64,
    pub disk_gb: u64,
    /// Users that the nodes can serve on this machine, and the limit that more would cross.
    pub capacity_users: u64,
    pub limited_by: &'static str,
    /// The monthly price of all nodes.
    pub currency: String,
    pub low: f64,
    pub high: f64,
    pub date: String,
    /// Whether this is its provider's cheapest machine that meets the recommended tier.
    pub nearest: bool,
}

/// Every machine of the catalogue that carries the load, by provider, the cheapest first.
pub fn offers(
    workload: &Workload,
    factors: &Factors,
    catalogue: &Catalogue,
    nodes: u64,
    tier: &Tier,
) -> Vec<Offer> {
    let of_provider = |provider: &Provider| {
        let nearest = provider.cost(nodes, tier.need(), None).map(|cost| cost.machine);
        let offer = |plan: &MachinePlan| {
            let need = Need { vcpu: plan.vcpu, memory_gib: plan.memory_gib, disk_gb: tier.disk_gb };
            let alone = Provider { plans: vec![plan.clone()], ..provider.clone() };
            let cost = alone.cost(nodes, need, None)?;
            let own_gb = if cost.volume_gb == 0 { plan.disk_gb } else { None };
            let disk_gb = own_gb.unwrap_or(tier.disk_gb);
            let Capacity { users, limited_by } = Need { disk_gb, ..need }.capacity(workload, factors, nodes);
            (users >= workload.users).then(|| Offer {
                provider: provider.name.clone(),
                machine: plan.name.clone(),
                vcpu: plan.vcpu,
                memory_gib: plan.memory_gib,
                disk_gb,
                capacity_users: users,
                limited_by,
                currency: cost.currency.clone(),
                low: cost.low,
                high: cost.high,
                date: cost.date.clone(),
                nearest: nearest.as_ref() == Some(&plan.name),
            })
        };
        let mut offers: Vec<Offer> = provider.plans.iter().filter_map(offer).collect();
        offers.sort_by(|one, other| one.high.total_cmp(&other.high));
        offers
    };
    catalogue.providers.iter().flat_map(of_provider).collect()
}

/// The machine that this cost is for. It is often larger than the recommended tier.
pub fn priced<'a>(offers: &'a [Offer], cost: &Cost) -> Option<&'a Offer> {
    offers.iter().find(|offer| offer.nearest && offer.provider == cost.provider)
}

impl Offer {
    /// The recommended tier with the sizes of this machine.
    pub fn in_place_of(&self, tier: &Tier) -> Tier {
        Tier { vcpu: self.vcpu, memory_gib: self.memory_gib, disk_gb: self.disk_gb, ..tier.clone() }
    }

    pub fn amount(&self) -> String {
        amount(&self.currency, self.low, self.high)
    }
}

/// Each provider's nearest machine, and the next one with clearly more capacity.
pub fn shortlist(offers: &[Offer]) -> Vec<&Offer> {
    /// A larger machine is listed if it carries at least this many times as much.
    const MORE: f64 = 1.5;
    let mut list = Vec::new();
    for nearest in offers.iter().filter(|offer| offer.nearest) {
        let carries_more = |offer: &&Offer| {
            offer.provider == nearest.provider
                && offer.high >= nearest.high
                && offer.capacity_users as f64 >= MORE * nearest.capacity_users as f64
        };
        list.push(nearest);
        list.extend(offers.iter().find(carries_more));
    }
    list
}
