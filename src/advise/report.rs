//! Formats a plan as a report: the summary first, then the reasons. Further details are in the JSON form, in
//! the files of `--write`, and in `explain`.

use super::check::span;
use super::cost::amount;
use super::document::{Document, Section};
use super::offers::shortlist;
use super::settings::PER_SITE;
use super::tiers::Tier;
use super::topology::{NODES_MAX, clusters_and_nodes, is_too_large};
use super::units::{bits_per_second, bytes, count, memory, number, percent, setting_size};
use super::workload::{PRESETS, Workload};
use super::{Plan, Rule, cpu, disk, memory, network};

/// The whole plan.
pub fn report(plan: &Plan) -> Document {
    let mut document = Document::new(title(plan));
    document.push(Section::new("").labelled(plan.summary.lines()));
    if plan.clusters > 1 {
        document.push(clusters_section(plan));
    }
    document.push(load_section(plan));
    document.push(size_section(plan));
    document.push(offer_section(plan));
    document.push(topology_section(plan));
    document.push(growth_section(plan));
    if plan.postgres.is_some() {
        document.push(postgres_section(plan));
    }
    document.push(settings_section(plan));
    document.push(Section::new("Before going live").checklist(plan.checklist.clone()));
    document.push(more_section(plan));
    document
}

/// The report's title. It names the preset only if the number of users is the preset's.
fn title(plan: &Plan) -> String {
    let users = count(plan.total_users);
    let preset = &plan.workload.preset;
    let is_as_preset = Workload::preset(preset).is_some_and(|preset| preset.users == plan.total_users);
    if is_as_preset { format!("{users} users ({preset})") } else { format!("{users} users") }
}

fn clusters_section(plan: &Plan) -> Section {
    let without_listings = Workload { users: plan.total_users, ..plan.workload.without_listings() };
    let is_for_listings =
        clusters_and_nodes(&without_listings, &plan.factors).is_ok_and(|(fewer, _)| fewer < plan.clusters);
    let (reason, remedy) = if is_for_listings {
        (
            "One cluster carries hardly more listings if it has more nodes".to_owned(),
            "A lower --sidebars-share or --listings-per-message may need fewer",
        )
    } else {
        (
            format!("One cluster has at most {NODES_MAX} nodes"),
            "Fewer --messages-per-day or --expires-in may make one enough",
        )
    };
    Section::new("Several clusters").paragraph(format!(
        "{reason}, so your application must assign each user to one of {}. The rest of this plan \
         describes one cluster with {} users. {remedy}.",
        plan.clusters,
        count(plan.workload.users),
    ))
}

fn load_section(plan: &Plan) -> Section {
    let w = &plan.workload;
    let l = &plan.load;
    let read = match w.windows_per_message {
        0.0 => "no window".to_owned(),
        1.0 => "a window".to_owned(),
        windows => format!("{} windows", number(windows)),
    };
    let is_alike = |other: &Workload| other.users == plan.total_users && other.preset != w.preset;
    let other = PRESETS.into_iter().filter_map(Workload::preset).find(is_alike);
    let other = other.filter(|other| other.retention_days != w.retention_days).map(|other| {
        format!(
            " `--preset {}` has as many users, but disks for {} days (--retention-days).",
            other.preset, other.retention_days
        )
    });
    let listings = w.has_listings().then(|| {
        format!(
            " Of those streams, {} are sidebars. The peak has {} listings a second.",
            count(l.open_sidebars.ceil() as u64),
            number(l.listings_per_second_peak)
        )
    });
    Section::new("The load").paragraph(format!(
        "{} of the users are active concurrently. They write {} messages a second in the busy hours and {} at the peak, {} bytes each, \
         read {read} for each, and keep {} streams open.{} A day adds {} messages, and {} to {} disk.{}",
        count(l.active_users.ceil() as u64),
        number(l.appends_per_second_mean),
        number(l.appends_per_second_peak),
        count(w.message_bytes),
        count(l.open_streams.ceil() as u64),
        listings.unwrap_or_default(),
        number(l.messages_per_day),
        bytes(plan.node.disk.bytes_per_day),
        if plan.nodes == 1 { "the" } else { "each node's" },
        other.unwrap_or_default(),
    ))
}

/// A row for each resource: what the load takes, and the three sizes.
fn size_section(plan: &Plan) -> Section {
    let needs = &plan.node.needs;
    let tiers = &plan.tiers;
    let row = |what: &str, takes: String, size: fn(&Tier) -> String, used: f64, rule: Rule| {
        let [minimum, recommended, high] = [0, 1, 2].map(|at| size(&tiers[at]));
        [what.to_owned(), takes, minimum, recommended, high, percent(used), rule.id.to_owned()]
    };
    let vcpu = |tier: &Tier| format!("{} vCPU", tier.vcpu);
    let gib = |tier: &Tier| format!("{} GiB", tier.memory_gib);
    let gb = |tier: &Tier| format!("{} GB", count(tier.disk_gb));
    let link = |tier: &Tier| bits_per_second(tier.network_mbit as f64 * 125_000.0);
    let tier = plan.recommended();
    let traffic = bits_per_second(needs.network_mbit * 125_000.0);
    let rows = vec![
        row("CPU", format!("{} cores", number(needs.cores_one_lost)), vcpu, tier.cpu_share, cpu::APPEND),
        row("memory", memory(needs.memory_bytes), gib, tier.memory_share, memory::CACHES),
        row("disk", bytes(needs.disk_bytes), gb, needs.disk_bytes / tier.disk_bytes(), disk::RECLAIMING),
        row("network", traffic, link, needs.network_mbit / tier.network_mbit as f64, network::NETWORK),
    ];
    let section = Section::new(if plan.nodes == 1 { "Size of the node" } else { "Size of each node" })
        .table(["", "takes", "minimum", "recommended", "for twice", "used", "explain"], rows);
    let disk = &plan.node.disk;
    let days = plan.workload.retention_days;
    let lost = if plan.nodes > 1 { "with one node lost" } else { "at the peak" };
    let section = section.paragraph(format!(
        "CPU is {lost}. Disk is after {days} days; reclaiming and erasing need {} more. Erasing \
         writes {} to {} in {} to {}; a full backup takes {} of one core.",
        bytes(disk.reclaim_bytes),
        bytes(disk.erase_bytes),
        bytes(disk.erase_bytes_most),
        span(disk.erase_seconds.ceil()),
        span(disk.erase_seconds_most.ceil()),
        span(disk.backup_seconds.ceil()),
    ));
    if is_too_large(tier) {
        section.paragraph(
            "Each node is larger than it should be: `--nodes auto` takes more of them (advise explain topology.nodes).",
        )
    } else {
        section
    }
}

fn offer_section(plan: &Plan) -> Section {
    let nodes = if plan.nodes == 1 { "one node".to_owned() } else { format!("{} nodes", plan.nodes) };
    let section = Section::new(format!("Machines for {nodes}, a month, without taxes"));
    // With `--provider`, list all its machines.
    let list = match plan.workload.provider {
        Some(_) => plan.offers.iter().collect(),
        None => shortlist(&plan.offers),
    };
    if list.is_empty() {
        return section
            .paragraph("No machine of the catalogue is large enough: `--catalog FILE` takes yours.");
    }
    let rows = list.into_iter().map(|offer| {
        [
            offer.provider.clone(),
            offer.machine.clone(),
            format!("{} vCPU, {} GiB, {} GB", offer.vcpu, offer.memory_gib, count(offer.disk_gb)),
            offer.amount(),
            offer.date.clone(),
            plan.first_limit(plan.nodes, &offer.in_place_of(plan.recommended())),
        ]
    });
    section.table(["provider", "machine", "each", "all nodes", "prices of", "first limit"], rows.collect())
}

fn topology_section(plan: &Plan) -> Section {
    let provider = plan.cost().map(|cost| cost.provider.clone());
    let size = plan.bought();
    let rows = plan.topologies.iter().map(|option| {
        let cost = option.costs.iter().find(|cost| Some(&cost.provider) == provider.as_ref());
        [
            format!("{}{}", if option.chosen { "* " } else { "" }, option.name),
            plan.first_limit(option.nodes, &size),
            cost.map_or_else(|| "-".to_owned(), |cost| cost.amount() + &cost.lacking()),
            option.survives.to_owned(),
        ]
    });
    let section = Section::new("Other numbers of such nodes (* = this plan)")
        .table(["nodes", "first limit", "a month", "survives"], rows.collect());
    let whose = provider.map_or_else(String::new, |provider| format!("Prices are those of {provider}. "));
    section.paragraph(format!("{whose}When Postgres pays: `fastpaca advise explain postgres.when`."))
}

fn growth_section(plan: &Plan) -> Section {
    let on = plan.cost().map_or_else(String::new, |cost| format!(", on {}", cost.machine));
    let section = Section::new(format!("Growth of {} a month{on}", percent(plan.workload.growth_per_month)));
    if plan.growth.is_empty() {
        let months = super::timeline::MONTHS;
        return section.paragraph(format!("No limit is crossed within {months} months."));
    }
    let rows = plan.growth.iter().map(|crossing| {
        [
            crossing.month.to_string(),
            count(crossing.users),
            crossing.limit.to_owned(),
            crossing.value.clone(),
            format!("{}: advise explain {}", crossing.action, crossing.steps),
        ]
    });
    section.table(["month", "users", "limit", "reached", "then"], rows.collect())
}

fn postgres_section(plan: &Plan) -> Section {
    let Some(postgres) = &plan.postgres else { return Section::default() };
    let pooler = postgres.pgbouncer.as_ref().map_or_else(
        || "No PgBouncer is needed.".to_owned(),
        |pooler| {
            format!(
                "PgBouncer in front: max_client_conn {}, default_pool_size {}.",
                pooler.max_client_conn, pooler.default_pool_size
            )
        },
    );
    let section = Section::new("Postgres").paragraph(format!(
        "{} vCPU, {} GiB, {} GB of disk; max_connections {} for {} × {} of the nodes, shared_buffers {}. {pooler} \
         Replicas for analytics: `fastpaca advise explain postgres.replicas`.",
        postgres.vcpu,
        postgres.memory_gib,
        count(postgres.disk_gb),
        postgres.max_connections,
        plan.nodes,
        postgres.pool_per_node,
        setting_size(postgres.shared_buffers_bytes),
    ));
    let Some(cost) = plan.cost() else { return section };
    let provider = &cost.provider;
    let database = amount(&cost.currency, cost.database_low, cost.database_high);
    section.paragraph(if cost.database_high > 0.0 {
        format!("The price is for {}. The database takes {database} of it.", cost.of)
    } else {
        format!("The price lacks it: the catalogue has no machine of {provider} that is as large.")
    })
}

fn settings_section(plan: &Plan) -> Section {
    let own: Vec<&str> = plan
        .settings
        .iter()
        .filter(|setting| setting.value == PER_SITE)
        .map(|setting| setting.name)
        .collect();
    let rows = plan.settings.iter().filter(|setting| setting.value != PER_SITE);
    let rows = rows.map(|setting| [setting.name.to_owned(), setting.value.clone(), setting.why.clone()]);
    Section::new("Settings")
        .paragraph(format!("Your own: {}.", own.join(", ")))
        .table(["variable", "value", "why"], rows.collect())
}

fn more_section(plan: &Plan) -> Section {
    let factors = &plan.factors;
    Section::new("More").list(vec![
        "`fastpaca advise explain RULE` takes the same options and works a figure out".into(),
        "`--write DIR` writes the files, `--provider NAME` shows all of its machines, `--format json` every figure".into(),
        format!(
            "Measured on {}, {}; `fastpaca advise calibrate` measures yours",
            factors.measured_on, factors.measured_at
        ),
    ])
}
