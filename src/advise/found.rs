//! Explains the results of rules that have no formula, because a plan finds them by search.

use super::capacity::CAPACITY;
use super::tiers::tiers;
use super::timeline::TIMELINE;
use super::topology::NODES;
use super::units::count;
use super::{Plan, Rule};

/// A line for each value that the rule has given this plan.
pub(super) fn found(rule: &Rule, plan: &Plan) -> Vec<String> {
    if *rule == NODES {
        // Beyond three nodes, the size of a node decides their number. Also show the size with two fewer
        // nodes, to explain the choice.
        let fewer = (plan.nodes > 3).then(|| plan.nodes - 2);
        fewer.into_iter().chain([plan.nodes]).map(|nodes| size_of_each(plan, nodes)).collect()
    } else if *rule == CAPACITY {
        let line = |option: &super::Topology| {
            let users = count(option.capacity_users);
            let limit = option.limited_by;
            format!("{}: {users} users; with more, the {limit} is beyond its threshold", option.name)
        };
        plan.topologies.iter().map(line).collect()
    } else if *rule == TIMELINE {
        let line = |at: &super::Crossing| {
            format!("month {}, {} users: {} at {}", at.month, count(at.users), at.limit, at.value)
        };
        plan.growth.iter().map(line).collect()
    } else {
        Vec::new()
    }
}

fn size_of_each(plan: &Plan, nodes: u64) -> String {
    let tier = tiers(&plan.workload, &plan.factors, nodes).swap_remove(1);
    let users = count(plan.workload.users);
    let disk_gb = count(tier.disk_gb);
    let each = if nodes == 1 { "one node needs".to_owned() } else { format!("each of {nodes} nodes needs") };
    format!("for {users} users, {each} {} vCPU and {disk_gb} GB", tier.vcpu)
}
