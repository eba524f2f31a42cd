//! `explain` runs the formulas with the plan's inputs, and prints the plan's values.

use std::collections::BTreeSet;

use super::properties::plan;
use crate::advise::facts::Facts;
use crate::advise::formula::Formulas;
use crate::advise::topology::NODE_DISK_GB_MAX;
use crate::advise::workload::{Nodes, PRESETS, Workload};
use crate::advise::{Plan, RULES, rule};

/// A plan of every kind: presets, numbers of nodes, with and without an archive, trimmed, with large
/// messages, and very large.
fn plans() -> Vec<Plan> {
    let preset = |name: &str| Workload::preset(name).unwrap();
    let mut workloads: Vec<Workload> = PRESETS.into_iter().map(preset).collect();
    for nodes in [Nodes::One, Nodes::Three] {
        workloads.push(Workload { nodes, postgres: true, ..preset("medium") });
    }
    workloads.push(Workload { sidebars_share: 2.0, listings_per_message: 0.5, ..preset("large") });
    workloads.push(Workload { chunks_per_message: 150.0, ..preset("1k-users") });
    let long = Workload { messages_per_conversation: 1_000, windows_per_message: 2.5, ..preset("1k-users") };
    workloads.push(Workload { tail_keep: Some(200), postgres: true, ..long.clone() });
    workloads.push(Workload { message_bytes: 2_500, tokens_per_message: 0, growth_per_month: 0.3, ..long });
    workloads.push(Workload { expires_in_days: Some(30), retention_days: 31, ..preset("large") });
    let huge = Workload { users: 400_000, retention_days: 120, postgres: true, ..preset("large") };
    assert!(plan(huge.clone()).unwrap().nodes >= 9);
    workloads.push(Workload { zones: true, ..huge.clone() });
    workloads.push(huge);
    workloads.into_iter().map(|workload| plan(workload).unwrap()).collect()
}

#[test]
fn the_formula_of_every_rule_gives_the_values_of_the_plan() {
    let plans: Vec<_> =
        plans().into_iter().map(|plan| (Facts::of(&plan), Formulas::of(&plan), plan)).collect();
    for rule in RULES {
        let mut made = BTreeSet::new();
        let mut found = BTreeSet::new();
        for (facts, formulas, plan) in &plans {
            for step in formulas.worked(rule).map(|worked| worked.steps).unwrap_or_default() {
                // Names without a dot are intermediate values.
                if !step.name.contains('.') {
                    continue;
                }
                if let Some(planned) = facts.get(step.name) {
                    let near = (step.value - planned).abs() <= 1.0_f64.min(planned.abs() * 1e-6) + 1e-12;
                    let of = &plan.workload;
                    assert!(
                        near,
                        "{}: {} = {}, the plan has {planned}: {of:?}",
                        rule.id, step.name, step.value
                    );
                    found.insert(step.name);
                }
                made.insert(step.name);
            }
        }
        assert_eq!(made, found, "{}: the plan has no such value", rule.id);
        assert_eq!(found.is_empty(), rule.words.is_some(), "{}: {}", rule.id, plans[0].1.text(rule));
    }
}

/// The table formats each value as the plan does.
#[test]
fn people_read_the_value_too() {
    let plan = plan(Workload::preset("1k-users").unwrap()).unwrap();
    let text = |id| rule::explain(RULES, Some(id), &plan).unwrap().text(false);
    let active = text("load.active_users");
    assert!(active.contains("load.active_users  300  max(users × peak_share, 1)"), "{active}");
    assert!(active.contains("Inputs: peak_share = 0.3, users = 1,000"), "{active}");
    let cores = super::super::units::number(plan.node.cpu_peak_one_lost.append_cores);
    // In the units of the plan.
    let disk = super::super::units::bytes(plan.node.needs.disk_bytes);
    let projection = text("disk.projection");
    let line = projection.lines().find(|line| line.starts_with("needs.disk_bytes "));
    assert!(line.is_some_and(|line| line.contains(&format!(" {disk} "))), "{projection}");
    assert!(text("cpu.append").contains(&format!("append_cores  {cores}  ")), "{}", text("cpu.append"));
}

#[test]
fn presets_are_what_their_rule_says() {
    let rule = RULES.iter().find(|rule| rule.id == "workload.presets").unwrap();
    for (name, words) in [
        ("development", "development 5,"),
        ("small-team", "small-team 50,"),
        ("1k-users", "1k-users 1,000,"),
        ("medium", "medium 5,000 "),
        ("large", "large 50,000,"),
    ] {
        let workload = Workload::preset(name).unwrap();
        assert!(
            words.contains(&super::super::units::count(workload.users))
                && rule.words.unwrap().contains(words),
            "{name}"
        );
        assert_eq!(workload.retention_days, if matches!(name, "development" | "large") { 30 } else { 90 });
    }
}

#[test]
fn nodes_are_added_for_cores_and_for_disks() {
    let nodes = |users, retention_days| {
        let workload = Workload { users, retention_days, ..Workload::preset("1k-users").unwrap() };
        plan(workload).unwrap()
    };
    assert_eq!([nodes(500, 90), nodes(501, 90)].map(|plan| plan.nodes), [1, 3]);
    let many_days = nodes(10_000, 1_500);
    assert!(many_days.nodes > 3 && many_days.tiers[1].disk_gb <= NODE_DISK_GB_MAX, "{:?}", many_days.tiers);
    assert!(many_days.tiers[1].vcpu <= 4, "it was the disk");
    let fewer = Workload { nodes: Nodes::Three, ..many_days.workload.clone() };
    assert!(plan(fewer).unwrap().tiers[1].disk_gb > NODE_DISK_GB_MAX, "no more nodes than are needed");
    let too_many = Workload { retention_days: 36_500, users: 1_000_000, ..nodes(10_000, 90).workload };
    let line = plan(too_many).unwrap_err().to_string();
    assert!(line.starts_with("--retention-days: the messages of 36500 days"), "{line}");
}

/// One more user in 500, and a threshold is crossed.
#[test]
fn a_capacity_is_the_most_that_fits() {
    for preset in PRESETS {
        let plan = plan(Workload::preset(preset).unwrap()).unwrap();
        for offer in &plan.offers {
            let machine = offer.in_place_of(plan.recommended()).need();
            let crossed = |users| {
                let workload = Workload { users, ..plan.workload.clone() };
                let demand = crate::advise::tiers::Demand::of(&workload, &plan.factors, plan.nodes);
                machine.crossed_by(&demand)
            };
            assert_eq!(crossed(offer.capacity_users), None, "{preset}: {offer:?}");
            assert_eq!(
                crossed(offer.capacity_users + offer.capacity_users / 500 + 1),
                Some(offer.limited_by)
            );
        }
    }
}
