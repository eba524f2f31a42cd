//! Kubernetes: the nodes as a StatefulSet, with a headless service for each other and one for clients.
//!
//! The headless service resolves to all pods, since nodes must find each other before any of them is ready.
//! The pods are spread over machines and zones, so that they do not fail together. A single node has the same
//! rules, which take effect when it grows into a cluster.
//!
//! In the template, a line that ends with `#cluster`, `#zones` or `#archive` is only for such a plan.

use super::{PORT, POSTGRES_URL, Site, common_settings, made_for};
use crate::advise::Plan;
use crate::advise::units::MIB;

pub(super) fn manifests(plan: &Plan, site: &Site) -> String {
    let container = &plan.container;
    let filled = format!(
        include_str!("kubernetes.yaml"),
        api_key = site.api_key,
        cluster_secret = site.cluster_secret,
        postgres_url = POSTGRES_URL,
        port = PORT,
        nodes = plan.nodes,
        without_spread = if plan.workload.zones { "DoNotSchedule" } else { "ScheduleAnyway" },
        image = site.image,
        settings = settings(plan),
        cpus = container.cpu_limit,
        memory = container.memory_limit_bytes / MIB,
        cpus_requested = container.cpu_reservation,
        memory_requested = container.memory_reservation_bytes / MIB,
        disk = container.disk_gb,
    );
    let mut text = made_for(plan);
    for line in filled.lines() {
        let (line, applies) = match line.rsplit_once(" #") {
            Some((line, "cluster")) => (line, plan.nodes > 1),
            Some((line, "zones")) => (line, plan.workload.zones),
            Some((line, "archive")) => (line, plan.postgres.is_some()),
            _ => (line, true),
        };
        if applies {
            text.extend([line, "\n"]);
        }
    }
    text
}

/// More entries of the container's `env`.
fn settings(plan: &Plan) -> String {
    let mut text = String::new();
    for (name, value) in common_settings(plan, &["FASTPACA_DATA_DIR"]) {
        text.push_str(&format!("\n            - name: {name}\n              value: \"{value}\""));
    }
    text
}
