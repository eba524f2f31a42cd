//! The monthly cost of nodes and their database, on each provider's cheapest sufficient machines.

use serde::Serialize;

use super::catalogue::{MachinePlan, Provider};
use super::formula::formula;
use super::rule::Rule;

/// Minimum size of a machine.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Need {
    pub vcpu: u64,
    pub memory_gib: u64,
    pub disk_gb: u64,
}

/// A monthly price range, with what it includes and what it leaves out.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Cost {
    pub provider: String,
    pub currency: String,
    pub low: f64,
    pub high: f64,
    /// The machine of a node.
    pub machine: String,
    /// The priced parts, such as `3 × CAX21`.
    pub of: String,
    /// Parts for which the catalogue has no price.
    pub without: Vec<String>,
    /// When the prices were seen.
    pub date: String,
    /// Price of one machine, without a volume.
    pub machine_low: f64,
    pub machine_high: f64,
    /// Size of a node's extra volume, if the machine's own disk is too small or absent.
    pub volume_gb: u64,
    pub volume_gb_month: f64,
    pub database_low: f64,
    pub database_high: f64,
}

pub const COST: Rule = Rule {
    id: "topology.cost",
    title: "what a topology costs a month",
    words: None,
    inputs: "tier.recommended, postgres.database, --provider, --catalog",
    source: "of each provider the cheapest machine with the vCPU, memory and disk of the recommended tier. Where its own disk is too small, it gets a volume for all of the data. \
             A database is a managed one, or one more machine where the provider sells none",
    departs: "taxes, traffic, backups and load balancers are not in it. Prices have their date in the table; `--catalog FILE` has yours instead.",
};

/// A machine with the disk that it needs.
struct Bought<'a> {
    plan: &'a MachinePlan,
    volume_gb: u64,
    volume_gb_month: f64,
    /// GB without a known price.
    unpriced_gb: u64,
}

impl Bought<'_> {
    fn volume(&self) -> f64 {
        self.volume_gb as f64 * self.volume_gb_month
    }

    fn low(&self) -> f64 {
        self.plan.price_low + self.volume()
    }

    fn high(&self) -> f64 {
        self.plan.price_high + self.volume()
    }

    fn name(&self) -> String {
        match self.volume_gb {
            0 => self.plan.name.clone(),
            gb => format!("{} with {} GB", self.plan.name, super::units::count(gb)),
        }
    }
}

/// The cheapest sufficient plan. Plans whose disk has no known price come last.
fn cheapest(plans: &[MachinePlan], need: Need, disk_gb_month: Option<f64>) -> Option<Bought<'_>> {
    let bought = |plan| with_disk(plan, need.disk_gb, disk_gb_month);
    let fits = |plan: &&MachinePlan| plan.vcpu >= need.vcpu && plan.memory_gib >= need.memory_gib;
    let is_unpriced = |one: &Bought<'_>| one.unpriced_gb > 0;
    plans.iter().filter(fits).filter_map(bought).min_by(|one, other| {
        is_unpriced(one).cmp(&is_unpriced(other)).then(one.high().total_cmp(&other.high()))
    })
}

/// `None` if the machine's disk is too small, and the provider sells no volumes.
fn with_disk(plan: &MachinePlan, disk_gb: u64, disk_gb_month: Option<f64>) -> Option<Bought<'_>> {
    let bought = |volume_gb, unpriced_gb| {
        let volume_gb_month = disk_gb_month.unwrap_or(0.0);
        Some(Bought { plan, volume_gb, volume_gb_month, unpriced_gb })
    };
    match (plan.disk_gb, disk_gb_month) {
        (Some(own), _) if own >= disk_gb => bought(0, 0),
        (_, Some(_)) => bought(disk_gb, 0),
        (None, None) => bought(0, disk_gb),
        (Some(_), None) => None,
    }
}

impl Provider {
    /// The cost of this many nodes, and of a database if one is needed. `None` if no machine is large enough.
    pub fn cost(&self, nodes: u64, need: Need, database: Option<Need>) -> Option<Cost> {
        let node = cheapest(&self.plans, need, self.disk_gb_month)?;
        let mut of = if nodes == 1 { node.name() } else { format!("{nodes} × {}", node.name()) };
        let mut without = Vec::new();
        if node.unpriced_gb > 0 {
            without.push(format!("{} GB of disk a node", node.unpriced_gb));
        }
        let mut database_low = 0.0;
        let mut database_high = 0.0;
        if let Some(need) = database {
            let managed = self.databases();
            let own =
                || cheapest(&self.plans, need, self.disk_gb_month).map(|machine| (machine, " for Postgres"));
            let managed = cheapest(&managed, need, self.database_disk_gb_month).map(|machine| (machine, ""));
            match managed.or_else(own) {
                Some((database, what_for)) => {
                    database_low = database.low();
                    database_high = database.high();
                    of.push_str(&format!(", {}{what_for}", database.name()));
                    if database.unpriced_gb > 0 {
                        without.push(format!("{} GB of disk of the database", database.unpriced_gb));
                    }
                }
                None => without.push("the database".to_owned()),
            }
        }
        let parts = Cost {
            provider: self.name.clone(),
            currency: self.currency.clone(),
            machine: node.plan.name.clone(),
            of,
            without,
            date: self.date.clone(),
            machine_low: node.plan.price_low,
            machine_high: node.plan.price_high,
            volume_gb: node.volume_gb,
            volume_gb_month: node.volume_gb_month,
            database_low,
            database_high,
            ..Cost::default()
        };
        Some(parts.summed(nodes))
    }
}

/// The cost that a plan quotes: that of the first provider with the fewest missing prices. The plan's
/// capacity and growth refer to this machine too.
pub fn preferred(costs: &[Cost]) -> Option<&Cost> {
    costs.iter().min_by_key(|cost| cost.without.len())
}

impl Cost {
    /// Sets `low` and `high` from the prices of the parts.
    pub(super) fn summed(self, nodes: u64) -> Cost {
        let mut cost = self;
        let nodes = nodes as f64;
        formula! { COST:
            cost.low = nodes * (cost.machine_low + cost.volume_gb as f64 * cost.volume_gb_month)
                + cost.database_low;
            cost.high = nodes * (cost.machine_high + cost.volume_gb as f64 * cost.volume_gb_month)
                + cost.database_high;
        }
        cost
    }

    /// Formats the cost, as in `EUR 13.50` or `USD 150 to 200`.
    pub fn amount(&self) -> String {
        self.amount_of(1)
    }

    /// The amount for this many clusters.
    pub fn amount_of(&self, clusters: u64) -> String {
        amount(&self.currency, self.low * clusters as f64, self.high * clusters as f64)
    }

    /// A suffix that names the unpriced parts. Empty if there are none.
    pub fn lacking(&self) -> String {
        self.without.iter().map(|what| format!(", without {what}")).collect()
    }
}

/// Formats a price range. Amounts of 100 or more are rounded to whole units.
pub fn amount(currency: &str, low: f64, high: f64) -> String {
    let money = |value: f64| {
        let is_whole = value >= 100.0 || (value - value.round()).abs() < 0.005;
        if is_whole { super::units::count(value.round() as u64) } else { format!("{value:.2}") }
    };
    if money(low) == money(high) {
        format!("{currency} {}", money(low))
    } else {
        format!("{currency} {} to {}", money(low), money(high))
    }
}
