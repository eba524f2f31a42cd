//! Several workloads side by side.

use super::Plan;
use super::cost::Cost;
use super::document::{Document, Section};
use super::units::{count, number};

/// A row for each plan, the fewest users first, with its price.
pub fn compare(plans: &[Plan]) -> Document {
    let mut plans: Vec<&Plan> = plans.iter().collect();
    plans.sort_by_key(|plan| plan.total_users);
    let rows = plans.into_iter().map(|plan| {
        let tier = plan.recommended();
        let price = |cost: &Cost| format!("{} ({})", cost.amount_of(plan.clusters), cost.provider);
        [
            plan.workload.preset.clone(),
            count(plan.total_users),
            number(plan.workload.messages_per_user_day()),
            plan.workload.retention_days.to_string(),
            (plan.clusters * plan.nodes).to_string(),
            format!("{} vCPU, {} GiB, {} GB", tier.vcpu, tier.memory_gib, count(tier.disk_gb)),
            plan.cost().map_or_else(|| "-".to_owned(), price),
        ]
    });
    let mut document = Document::new("The workloads side by side");
    document.push(
        Section::new("")
            .table(["preset", "users", "messages/day", "days", "nodes", "each", "a month"], rows.collect())
            .paragraph(
                "Messages are per user (--messages-per-day). Disks are sized for this many days (--retention-days). Options apply \
                 to all rows. `fastpaca advise plan --preset NAME` has the whole plan of one.",
            ),
    );
    document
}
