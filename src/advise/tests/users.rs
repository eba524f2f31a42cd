//! Checks plans for typical users: a founder with 300 users, and an engineer who plans for 50,000.

use super::properties::plan;
use crate::advise::catalogue::Catalogue;
use crate::advise::document::{Block, COLUMNS};
use crate::advise::factors::Factors;
use crate::advise::settings::Known;
use crate::advise::tiers::{Demand, tiers};
use crate::advise::topology::is_too_large;
use crate::advise::workload::{Given, Nodes, PRESETS, Workload};
use crate::advise::{Plan, RULES, offers, report, rule};

fn preset(name: &str) -> Workload {
    Workload::preset(name).unwrap()
}

fn founder() -> Plan {
    plan(Workload { users: 300, ..preset("small-team") }).unwrap()
}

/// Dead space is reclaimed: the journal holds twice what is unsealed, not every padded block that was ever
/// written.
#[test]
fn three_hundred_users_need_no_large_disk() {
    let plan = founder();
    let disk = &plan.node.disk;
    assert!(disk.journal_bytes < 0.5 * disk.written_bytes, "{disk:?}");
    assert!(plan.tiers[1].disk_gb <= 50, "{:?}", plan.tiers);
    let cost = &plan.chosen().unwrap().costs[0];
    assert!(cost.high < 10.0, "{cost:?}");
    let larger = Workload { message_bytes: 1_200, ..plan.workload.clone() };
    let larger = super::properties::plan(larger).unwrap().node.disk;
    assert!(larger.sealed_bytes > 1.5 * disk.sealed_bytes, "{larger:?}");
    assert!(larger.bytes_per_day > 1.4 * disk.bytes_per_day, "{larger:?}");
}

/// Predictions of growth also account for reclaiming.
#[test]
fn the_disk_lasts_for_the_days_that_it_is_sized_for() {
    for users in [3_000, 10_000, 30_000] {
        let plan = plan(Workload { users, ..preset("small-team") }).unwrap();
        let full =
            plan.growth.iter().find(|crossing| crossing.limit == "disk").map(|crossing| crossing.month);
        // 90 days are three months; the size is rounded up.
        assert!(full.is_some_and(|month| (4..=12).contains(&month)), "{users}: {:?}", plan.growth);
    }
}

#[test]
fn the_price_is_that_of_all_that_was_asked_for() {
    for name in PRESETS {
        for postgres in [false, true] {
            let plan = plan(Workload { postgres, ..preset(name) }).unwrap();
            let chosen = plan.chosen().unwrap();
            // A provider without volumes may have room for the nodes, but not for the database.
            let complete = chosen.costs.iter().filter(|cost| cost.without.is_empty());
            assert!(complete.clone().count() >= 3, "{name}: {:?}", chosen.costs);
            assert!(plan.cost().unwrap().without.is_empty(), "{name}: {:?}", chosen.costs);
            for cost in complete {
                assert!(!cost.date.is_empty() && (cost.database_low > 0.0) == postgres, "{name}: {cost:?}");
                let disk = cost.volume_gb * plan.nodes;
                assert!(cost.low >= disk as f64 * cost.volume_gb_month, "{name}: {cost:?}");
            }
        }
    }
    // Five users are not sold 8 CPUs.
    let plan = plan(preset("development")).unwrap();
    let aws = plan.offers.iter().find(|offer| offer.provider == "aws" && offer.nearest).unwrap();
    assert!(aws.vcpu <= 2 && aws.memory_gib <= 4, "{aws:?}");
}

#[test]
fn every_machine_that_is_offered_carries_the_load() {
    for name in PRESETS {
        let plan = plan(preset(name)).unwrap();
        assert!(plan.offers.iter().filter(|offer| offer.nearest).count() >= 3, "{name}: {:?}", plan.offers);
        assert!(plan.offers.iter().all(|offer| offer.capacity_users >= plan.workload.users), "{name}");
        // The nearest machine has the price that the plan quotes.
        for cost in &plan.chosen().unwrap().costs {
            let nearest =
                plan.offers.iter().find(|offer| offer.nearest && offer.provider == cost.provider).unwrap();
            assert_eq!((nearest.low, nearest.high), (cost.low, cost.high), "{name}");
        }
    }
}

/// All rows use one machine size, so that more nodes never appear to have less capacity.
#[test]
fn topologies_can_be_compared() {
    for name in PRESETS {
        let plan = plan(preset(name)).unwrap();
        for option in &plan.topologies {
            assert_eq!(option.node, plan.tiers[1], "{name}");
        }
        let carried =
            |nodes| plan.topologies.iter().find(|option| option.nodes == nodes).unwrap().capacity_users;
        let more = plan.topologies.iter().map(|option| option.nodes).max().unwrap();
        assert!(carried(more) >= carried(3), "{name}: {:?}", plan.topologies);
    }
}

/// If the user asks for three nodes, their disks may be too large to refill in time.
#[test]
fn no_plan_has_a_node_that_is_too_large_without_a_word() {
    let warns = |nodes| {
        let plan = plan(Workload { users: 200_000, nodes, ..preset("small-team") }).unwrap();
        report::report(&plan).text(false).contains("larger than it should be")
    };
    assert_eq!([Nodes::Three, Nodes::Auto].map(warns), [true, false]);
}

/// 5.1 cores need a machine of 6, not of 8.
#[test]
fn sizes_are_those_that_machines_have() {
    let sizes = |users| {
        let plan = plan(Workload { users, nodes: Nodes::Three, ..preset("large") }).unwrap();
        plan.tiers.iter().map(|tier| (tier.vcpu, tier.memory_gib, tier.disk_gb)).collect::<Vec<_>>()
    };
    let all: Vec<_> = (1..60).flat_map(|step| sizes(step * 10_000)).collect();
    for size in [3, 6, 12] {
        assert!(all.iter().any(|(vcpu, ..)| *vcpu == size), "{size} vCPU");
    }
    assert!(all.iter().any(|(_, _, disk)| !disk.is_power_of_two() && disk % 40 != 0), "{all:?}");
}

#[test]
fn the_summary_comes_first_in_six_lines() {
    for name in PRESETS {
        for (nodes, postgres) in [(Nodes::Auto, false), (Nodes::One, true), (Nodes::Three, true)] {
            let plan = plan(Workload { nodes, postgres, ..preset(name) }).unwrap();
            let document = report::report(&plan);
            assert!(
                matches!(document.sections[0].blocks.as_slice(), [Block::Labelled(lines)] if lines.len() == 6)
            );
            let text = document.text(false);
            let lines: Vec<&str> = text.lines().skip(2).take(7).collect();
            for (line, label) in lines.iter().zip([
                "It assumes",
                "What to run",
                "What it costs",
                "What decides",
                "It survives",
                "When to change",
                "",
            ]) {
                assert!(line.starts_with(label) && line.chars().count() <= COLUMNS, "{name}: {text}");
            }
            assert_eq!(lines[6], "", "no label takes two lines: {text}");
            assert!(text.lines().count() <= 100, "{name}: {} lines", text.lines().count());
        }
    }
}

/// Rules give their own reasons, and cite no other product's guide.
#[test]
fn no_foreign_guide_is_named() {
    for rule in RULES {
        for text in [rule.title, rule.words.unwrap_or(""), rule.inputs, rule.source, rule.departs] {
            for name in ["StudyGuru", "Orion", "Flow-Like", "LoonFlow", "guide"] {
                assert!(!text.contains(name), "{}: {text}", rule.id);
            }
        }
    }
}

/// Growth and capacity refer to the priced machine, and added nodes remove the limit that they are added for.
#[test]
fn growth_is_that_of_the_priced_machine() {
    let plan = plan(Workload { users: 200_000, ..preset("large") }).unwrap();
    let priced = offers::priced(&plan.offers, plan.cost().unwrap()).unwrap();
    assert!(priced.vcpu > plan.recommended().vcpu, "{priced:?}");
    assert_eq!(plan.chosen().unwrap().capacity_users, priced.capacity_users);
    let first = &plan.growth[0];
    let leading = |text: &str| text.split(' ').next().unwrap().parse::<f64>().unwrap();
    assert!(first.limit == "disk" && first.value.contains(" TB of "), "{first:?}");
    let each_gb = leading(&first.value) * 1e3 * 3.0 / leading(&first.action);
    assert!(each_gb < plan.bought().disk_gb as f64, "{first:?}");
    let explained = rule::explain(RULES, Some("growth"), &plan).unwrap();
    assert!(
        explained.text(false).contains(&format!("Found: month 2, 220,500 users: disk at {}", first.value))
    );
}

#[test]
fn a_price_says_what_it_lacks() {
    let plan = plan(Workload { users: 200_000, postgres: true, ..preset("small-team") }).unwrap();
    assert!(plan.summary.cost.contains("without the database"), "{}", plan.summary.cost);
    assert!(report::report(&plan).text(false).contains("The price lacks it"));
}

fn asked(options: &[(&'static str, &str)]) -> Plan {
    let options = options.iter().map(|(option, value)| (*option, (*value).to_owned())).collect();
    plan(Given { options, ..Given::default() }.workload().unwrap()).unwrap()
}

#[test]
fn a_plan_says_what_it_assumes_and_how_a_preset_differs() {
    let guessed = asked(&[("users", "50000")]);
    assert_eq!(
        guessed.summary.assumes,
        "432 messages per user and day (--messages-per-day), 90 days on disk"
    );
    let text = report::report(&guessed).text(false).replace('\n', " ");
    assert!(text.contains("`--preset large` has as many users, but disks for 30 days"), "{text}");
    let given = asked(&[("users", "50000"), ("messages-per-day", "20")]);
    assert!(
        given.summary.assumes.starts_with("20 messages") && given.cost().unwrap().high < 50.0,
        "{:?}",
        given.summary
    );
}

#[test]
fn a_million_users_get_several_clusters_or_one_with_expiry() {
    let several = asked(&[("users", "1000000"), ("retention-days", "365")]);
    assert!(several.clusters > 1 && several.clusters * several.workload.users >= 1_000_000);
    assert!(
        several.summary.run.starts_with(&format!("{} clusters of {} nodes", several.clusters, several.nodes))
    );
    assert!(several.summary.cost.starts_with(&several.cost().unwrap().amount_of(several.clusters)));
    let expiring = asked(&[("users", "1000000"), ("expires-in", "7d")]);
    assert_eq!((expiring.clusters, expiring.workload.retention_days), (1, 8));
    assert!(expiring.summary.assumes.ends_with("expiry after 7 days"), "{:?}", expiring.summary);
}

#[test]
fn sidebars_split_the_users_only_if_that_saves_a_third_of_the_nodes() {
    let mut split = 0;
    for users in (100_000..=1_000_000).step_by(20_000) {
        let plan = asked(&[("users", &users.to_string()), ("sidebars-share", "3")]);
        if plan.clusters > 1 {
            split += 1;
            let whole = Workload { users, ..plan.workload.clone() };
            for nodes in (3..64).step_by(2) {
                let is_wasteful = 2 * nodes >= 3 * plan.clusters * plan.nodes;
                let node = &tiers(&whole, &plan.factors, nodes)[1];
                assert!(is_wasteful || is_too_large(node), "{users} users on {nodes} nodes");
            }
        }
    }
    assert!(split > 0);
    // One cluster would need 43 nodes.
    let plan = asked(&[("users", "375000"), ("sidebars-share", "1")]);
    assert_eq!((plan.clusters, plan.nodes), (2, 5));
}

#[test]
fn neither_many_clusters_nor_growth_add_nodes_that_only_repeat_listings() {
    let zoned = |users, share| asked(&[("users", users), ("sidebars-share", share), ("zones", "true")]);
    // The fewest clusters that carry this are 55, of 54 nodes each.
    let plan = zoned("20000000", "1");
    assert!(plan.clusters * plan.nodes < 1_200, "{} clusters of {}", plan.clusters, plan.nodes);
    // These 12 nodes would have to become 51.
    let growth = zoned("390000", "0.5").growth;
    let cpu = growth.iter().find(|crossing| crossing.limit == "CPU").unwrap();
    assert!(cpu.action.starts_with("a second cluster"), "{cpu:?}");
}

#[test]
fn a_plan_blames_listings_only_if_they_are_the_limit() {
    let text = |users, option, value| {
        report::report(&asked(&[("users", users), (option, value)])).text(false).replace('\n', " ")
    };
    let split = text("400000", "sidebars-share", "1");
    assert!(split.contains("A lower --sidebars-share") && !split.contains("at most 64"), "{split}");
    assert!(split.contains("60,000 are sidebars"), "{split}");
    let by_disk = text("10000000", "listings-per-message", "0.001");
    assert!(by_disk.contains("at most 64 nodes") && !by_disk.contains("--sidebars-share"), "{by_disk}");

    let growing = asked(&[("users", "200000"), ("sidebars-share", "1")]);
    assert!(growing.growth.iter().any(|it| it.action.ends_with("with listings")), "{:?}", growing.growth);
    let too_many = plan(Workload { listings_per_message: 1e6, ..preset("medium") }).unwrap_err().to_string();
    assert!(too_many.contains("--listings-per-message"), "{too_many}");

    let streaming = |users, chunks_per_message| {
        plan(Workload { users, chunks_per_message, listings_per_message: 0.001, ..preset("medium") })
    };
    let growth = streaming(13_000_000, 150.0).unwrap().growth;
    assert!(growth.iter().all(|it| !it.action.contains("listings")), "{growth:?}");
    let too_many = streaming(5_000_000, 100_000.0).unwrap_err().to_string();
    assert!(!too_many.contains("listings"), "{too_many}");
}

#[test]
fn sidebars_fit_the_share_of_tokens() {
    let plan = asked(&[("users", "1350"), ("nodes", "1"), ("sidebars-share", "1"), ("streams-share", "0")]);
    assert_eq!((plan.load.open_sidebars.round(), plan.limits.streams), (405.0, 1_024));
    // With one node lost, each has 382.5 of the 384 streams that tokens may use.
    let sidebars = [("users", "2550"), ("sidebars-share", "1"), ("streams-share", "0")];
    let growth = asked(&[&sidebars[..], &[("growth-per-month", "0.01")]].concat()).growth;
    assert_eq!(growth.iter().find(|it| it.limit == "streams").map(|it| it.month), Some(1));
}

#[test]
fn a_node_does_at_most_one_part_of_each_listing() {
    let workload = Workload { zones: true, listings_per_message: 1.0, ..preset("medium") };
    let cores = |nodes| Demand::of(&workload, &Factors::built_in(), nodes).cpu_peak_one_lost.listing_cores;
    assert_eq!(cores(54), cores(6));
}

#[test]
fn a_report_has_one_limit_for_its_machine() {
    let plan = founder();
    let text = report::report(&plan).text(false);
    let month = format!("month {}", plan.growth[0].month);
    for row in ["When to change", "hetzner       CAX11", "* one node"] {
        assert!(text.lines().any(|line| line.starts_with(row) && line.contains(&month)), "{row}: {text}");
    }
    assert!(!text.contains(&format!(" {} ", plan.chosen().unwrap().capacity_users)), "{text}");
}

/// The first provider has no machine for this database, so another one is priced.
#[test]
fn price_and_growth_are_of_one_provider() {
    let mut catalogue = Catalogue::built_in();
    catalogue.providers[0].plans.truncate(2);
    let workload = Workload { postgres: true, ..preset("large") };
    let plan = Plan::of(workload, Factors::built_in(), catalogue, &Known::this_build()).unwrap();
    let cost = plan.cost().unwrap();
    assert_eq!((plan.offers[0].provider.as_str(), cost.provider.as_str()), ("hetzner", "aws"));
    let offer = plan.offers.iter().find(|offer| offer.provider == cost.provider && offer.nearest).unwrap();
    assert_eq!(plan.chosen().unwrap().capacity_users, offer.capacity_users);
    let text = report::report(&plan).text(false);
    for part in [format!("a month, on {}", offer.machine), format!("Prices are those of {}", cost.provider)] {
        assert!(text.contains(&part), "{part}: {text}");
    }
}

#[test]
fn sidebars_take_cpu_and_count_as_streams() {
    let three = Workload { nodes: Nodes::Three, ..preset("medium") };
    let without = plan(three.clone()).unwrap();
    let with = plan(Workload { sidebars_share: 2.0, ..three }).unwrap();
    assert_eq!(without.node.cpu_peak.listing_cores, 0.0);
    // 1,500 users are active, and append 250 messages a second at the peak.
    assert_eq!(with.load.open_streams, 750.0 + 3_000.0);
    assert_eq!(with.load.listings_per_second_peak.round(), 2.0 * 250.0 + 55.0);
    assert!(with.limits.streams > without.limits.streams);
    // Each of two nodes serves 277 listings of 250 µs, which share 227 confirmations of 830 µs.
    assert_eq!(format!("{:.2}", with.node.cpu_peak_one_lost.listing_cores), "0.26");
    assert!(with.node.needs.cores_one_lost > without.node.needs.cores_one_lost + 0.25);
}
