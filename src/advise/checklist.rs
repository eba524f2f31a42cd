//! The checklist for going live.

use super::Plan;
use super::rule::Rule;

pub(super) const BACKUP: Rule = Rule {
    id: "backup",
    title: "what to keep in case all nodes are lost",
    words: Some(
        "continuous backups to a bucket with `fastpaca backups run`, and a restore drill. `fastpaca advise plan --write DIR --backups DESTINATION` adds them to the files. \
         With an archive, also back up its database",
    ),
    inputs: "--postgres",
    source: "three nodes survive the loss of one, not a mistake or a fire that takes all of them (docs/backup.md, docs/archive.md). How long a backup takes: disk.backup",
    departs: "a snapshot of one node's volume is no backup of a cluster: it lacks the node's later votes and entries, so the cluster rejects it. \
              If it is too recent to be detected, it may lose acknowledged writes (docs/cluster.md). You can restore copies of all nodes' volumes that were made while all were \
              stopped, or an atomic snapshot of a single node (docs/backup.md).",
};

pub(super) const COMPLIANCE: Rule = Rule {
    id: "compliance",
    title: "what auditors and people whose data it is ask for",
    words: Some(
        "`fastpaca export ID...` for one person's conversations, `fastpaca export --all` on a schedule where records must be kept apart; what nodes write to standard error \
              forwarded to where those who run them cannot change it; `fastpaca erase` for what a person wants erased",
    ),
    inputs: "the rules that you are under",
    source: "an export is whole conversations as lines of JSON, which any tool reads and `fastpaca import` loads again. A node logs one JSON object a line and keeps no log of its own",
    departs: "deleting a conversation only ends writing. Erasing removes it from all nodes and the archive within FASTPACA_ERASE_WITHIN_MS (a day), but not from backups and \
              exports. What that writes: disk.erasing.",
};

/// Returns the items in the order in which to do them.
pub(super) fn checklist(plan: &Plan) -> Vec<String> {
    let tier = plan.recommended();
    let several = plan.nodes > 1;
    let mut items = vec![format!(
        "Machines: {} × {} vCPU, {} GiB, {} GB of SSD or NVMe that fastpaca has for itself",
        plan.nodes,
        tier.vcpu,
        tier.memory_gib,
        super::units::count(tier.disk_gb)
    )];
    let mut add = |item: &str| items.push(item.to_owned());
    if several {
        add("Nodes on separate hardware in one region, less than 5 ms apart; port 4000 open between them");
        add(if plan.workload.zones {
            "The same number of nodes in each of three zones; `fastpaca cluster status` shows their zones"
        } else {
            "To survive the loss of a zone, plan with --zones (advise explain scaling.zones)"
        });
    }
    add("Settings and kernel limits: what `fastpaca advise plan --write DIR` writes");
    add("FASTPACA_API_KEY from a secret store; TLS at the load balancer or by FASTPACA_TLS_CERT");
    if several {
        add("`fastpaca cluster status` shows all nodes, 0 groups without leader");
        add("Load balancer: asks /health/ready, lets streams pass, reads for longer than 90 s");
    }
    if plan.postgres.is_some() {
        add("Postgres: max_connections and shared_buffers as above, its own backups");
    }
    add("`fastpaca backups run` and a restore drill, not snapshots of volumes (advise explain backup)");
    add("`fastpaca export` on a schedule, if records must be kept apart (advise explain compliance)");
    add("Logs: each node's standard error, lines of JSON, forwarded to where you search and keep them");
    add(
        "Prometheus scrapes /metrics of every node; `fastpaca advise alerts` loaded, one alert provoked and received",
    );
    items.push(format!(
        "Load test at {} appends and {} windows: `fastpaca advise load --node URL`, with the options of this plan",
        super::units::rate(plan.load.appends_per_second_peak),
        super::units::rate(plan.load.windows_per_second_peak)
    ));
    let mut add = |item: &str| items.push(item.to_owned());
    if several {
        add("A node killed (kill -9) during the load test: clients retried, nothing was lost");
    }
    add("Clients send an idempotency_key with every append, and resume streams from their cursor");
    add("`fastpaca advise check --prometheus URL` on a schedule, its exit code watched");
    items
}
