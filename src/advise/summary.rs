//! The summary of a plan in six lines: what it assumes, what to run, what it costs, what decides it, what it
//! survives, when to change.

use serde::Serialize;

use super::Plan;
use super::document::COLUMNS;
use super::units::{bytes, count, memory, number, percent};

/// The summary of a plan. Each field is one line of text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Summary {
    pub assumes: String,
    pub run: String,
    pub cost: String,
    pub decided_by: String,
    pub survives: String,
    pub change: String,
}

impl Summary {
    pub fn of(plan: &Plan) -> Summary {
        Summary {
            assumes: assumes(plan),
            run: run(plan),
            cost: cost(plan),
            decided_by: decided_by(plan),
            survives: plan.chosen().map_or_else(String::new, |chosen| chosen.survives.to_owned()),
            change: change(plan),
        }
    }

    /// Each line with its label.
    pub fn lines(&self) -> Vec<(&'static str, String)> {
        vec![
            ("It assumes", self.assumes.clone()),
            ("What to run", self.run.clone()),
            ("What it costs", self.cost.clone()),
            ("What decides", self.decided_by.clone()),
            ("It survives", self.survives.clone()),
            ("When to change", self.change.clone()),
        ]
    }
}

/// Width of a line after its label.
const ROOM: usize = COLUMNS - 16;

/// States the two inputs that affect the price most, and that a preset can only guess.
fn assumes(plan: &Plan) -> String {
    let workload = &plan.workload;
    let kept = match workload.expires_in_days {
        Some(days) if days < workload.retention_days => format!("expiry after {days} days"),
        _ => format!("{} days on disk", workload.retention_days),
    };
    format!(
        "{} messages per user and day (--messages-per-day), {kept}",
        number(workload.messages_per_user_day())
    )
}

fn run(plan: &Plan) -> String {
    let tier = plan.recommended();
    let nodes = match (plan.clusters, plan.nodes) {
        (1, 1) => "one node:".to_owned(),
        (1, nodes) => format!("{nodes} nodes, each"),
        (clusters, nodes) => format!("{clusters} clusters of {nodes} nodes, each"),
    };
    let postgres = plan.postgres.as_ref().map_or_else(String::new, |postgres| {
        format!("; Postgres: {} vCPU, {} GiB", postgres.vcpu, postgres.memory_gib)
    });
    format!(
        "{nodes} {} vCPU, {} GiB of memory, {} GB of disk{postgres}",
        tier.vcpu,
        tier.memory_gib,
        count(tier.disk_gb)
    )
}

fn cost(plan: &Plan) -> String {
    let Some(cost) = plan.cost() else {
        return "no provider of the catalogue has such a machine: --catalog FILE takes yours".to_owned();
    };
    let amount = cost.amount_of(plan.clusters);
    let price = format!("{amount} a month at {}, {}{}", cost.provider, cost.date, cost.lacking());
    let whole = format!("{price}: {}", cost.of);
    if plan.clusters == 1 && whole.chars().count() <= ROOM { whole } else { price }
}

/// Names the resource that most exceeds the smallest recommended size.
fn decided_by(plan: &Plan) -> String {
    let tier = plan.recommended();
    let needs = &plan.node.needs;
    let days = plan.workload.retention_days;
    let disk = format!("the disk: {days} days of messages take {} on a node", bytes(needs.disk_bytes));
    let cpu = format!("the CPU: the peak takes {} cores of a node", number(needs.cores_one_lost));
    let ram = format!("the memory: a node takes {}", memory(needs.memory_bytes));
    let above = [
        (tier.disk_gb as f64 / 40.0, disk),
        (tier.vcpu as f64 / 2.0, cpu),
        (tier.memory_gib as f64 / 4.0, ram),
    ];
    let most = above.into_iter().max_by(|one, other| one.0.total_cmp(&other.0));
    match most {
        Some((above, what)) if above > 1.0 => what,
        _ => format!(
            "nothing: the smallest node is enough (CPU {}, memory {}, disk {} used)",
            percent(tier.cpu_share),
            percent(tier.memory_share),
            percent(tier.disk_share)
        ),
    }
}

fn change(plan: &Plan) -> String {
    match plan.growth.first() {
        Some(next) => format!(
            "month {}, at {} users, for more {}: advise explain {}",
            next.month,
            count(next.users * plan.clusters),
            next.limit,
            next.steps
        ),
        None => format!(
            "not within {} months of {} more users each",
            super::timeline::MONTHS,
            percent(plan.workload.growth_per_month)
        ),
    }
}
