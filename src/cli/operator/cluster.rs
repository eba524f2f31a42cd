//! `fastpaca cluster`: shows the cluster and changes its members, by asking one of its nodes.

use bytes::Bytes;
use clap::{Args, Subcommand};
use http::Method;
use serde::Deserialize;
use serde_json::Value;

use super::can_stop::{self, CanStopArgs};
use super::disks::{delegate, errors};
use crate::cli::client::NodeArgs;
use crate::cli::show::on_one_line;
use crate::cli::{Failed, show};
use crate::client::quorum::{Availability, STATUS_PATH as PATH};
use crate::client::{ATTEMPTS_APART, Client, encoded};
use crate::config::Config;

/// How often the status is read while waiting for it to show an upgrade's progress.
const SEEN_ATTEMPTS: usize = 3;

/// What is asked, and of whom.
#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    node: NodeArgs,

    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show nodes, groups and leaders.
    Status {
        /// Print the response as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Move a node's replicas to the others.
    Drain {
        /// Name of the node.
        name: String,
    },
    /// Let a drained node hold replicas again.
    Undrain {
        /// Name of the node.
        name: String,
    },
    /// Move a slow node's leaderships to the others. It keeps its replicas.
    Demote {
        /// Name of the node.
        name: String,
    },
    /// Let a demoted node lead again.
    Undemote {
        /// Name of the node.
        name: String,
    },
    /// End the membership of a node that was drained or is lost.
    Remove {
        /// Name of the node.
        name: String,
    },
    /// Ask whether a node can be stopped without costing any group its majority: exit code 0, or 1 with the
    /// reason.
    CanStop(CanStopArgs),
    /// Keep an upgrade from becoming final, so that it can still be rolled back.
    HoldUpgrade,
    /// Make an upgrade final now, also one that is held.
    FinishUpgrade,
}

/// Sends the request and returns the text to print.
pub(crate) async fn run(args: &ClusterArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    match &args.command {
        ClusterCommand::Status { json } => {
            let status = client.exchange(Method::GET, PATH, Bytes::new()).await?;
            Ok(show::response(&status, PATH, *json, |status| table(&status))?)
        }
        ClusterCommand::Drain { name } => {
            let status = client.ask(Method::POST, &format!("{PATH}/drain?name={}", encoded(name))).await?;
            let left = node(&status, name).map_or(0, |node| number(&node["groups"]));
            Ok(format!("{name} is draining: {left} groups are still on it\n"))
        }
        ClusterCommand::Undrain { name } => {
            client.ask(Method::POST, &format!("{PATH}/undrain?name={}", encoded(name))).await?;
            Ok(format!("{name} is active\n"))
        }
        ClusterCommand::Demote { name } => {
            let path = format!("{PATH}/demote?name={}", encoded(name));
            // If the slow node leads the meta group, the first attempt may only move that leadership.
            client.patiently(Method::POST, &path, Bytes::new()).await?;
            Ok(format!("{name} is demoted: its leaderships move to the other nodes\n"))
        }
        ClusterCommand::Undemote { name } => {
            client.ask(Method::POST, &format!("{PATH}/undemote?name={}", encoded(name))).await?;
            Ok(format!("{name} may lead again\n"))
        }
        ClusterCommand::Remove { name } => {
            client.ask(Method::DELETE, &format!("{PATH}/nodes/{}", encoded(name))).await?;
            Ok(format!("{name} is no member any more\n"))
        }
        ClusterCommand::CanStop(args) => Ok(can_stop::run(args, &client).await?),
        ClusterCommand::HoldUpgrade => {
            hold_upgrade(&client).await?;
            Ok("the upgrade is held: requests that need the new version get 503\n".to_owned())
        }
        ClusterCommand::FinishUpgrade => {
            finish_upgrade(&client).await?;
            Ok("the upgrade is final\n".to_owned())
        }
    }
}

async fn hold_upgrade(client: &Client) -> Result<(), Failed> {
    let reports = delegate(client, Method::POST, "/internal/hold-upgrade", Bytes::new()).await?;
    // The upgrade is held if at least one node holds it.
    if reports.values().all(|report| report.error.is_some()) {
        return Err(errors(&reports).join("; ").into());
    }
    Ok(())
}

/// Makes an upgrade final. If this fails, an upgrade that was held is held again.
async fn finish_upgrade(client: &Client) -> Result<(), Failed> {
    let mut status: Value = client.read(PATH).await?;
    // A node that was just upgraded is ready a moment before the cluster state has its new version.
    for _ in 0..SEEN_ATTEMPTS {
        if !names(&status["upgrade"]["waits_for"]).is_empty() {
            tokio::time::sleep(ATTEMPTS_APART).await;
            status = client.read(PATH).await?;
        }
    }
    let upgrade = &status["upgrade"];
    if !names(&upgrade["waits_for"]).is_empty() {
        return Err(upgrade_state(upgrade).into());
    }
    let Err(Failed { why, code }) = release_upgrade(client).await else { return Ok(()) };
    if names(&upgrade["held_by"]).is_empty() {
        return Err(Failed { why, code });
    }
    let why = match hold_upgrade(client).await {
        Ok(()) => format!("{why} (the upgrade is held again)"),
        Err(failed) => format!("{why} (the upgrade could not be held again: {})", failed.why),
    };
    Err(Failed { why, code })
}

/// Ends the hold on all nodes, and waits until the upgrade is final.
async fn release_upgrade(client: &Client) -> Result<(), Failed> {
    let reports = delegate(client, Method::POST, "/internal/finish-upgrade", Bytes::new()).await?;
    let mut state = String::new();
    // The node learns of the new cluster state a moment later.
    for _ in 0..SEEN_ATTEMPTS {
        let status: Value = client.read(PATH).await?;
        if status["upgrade"].is_null() {
            return Ok(());
        }
        state = upgrade_state(&status["upgrade"]);
        tokio::time::sleep(ATTEMPTS_APART).await;
    }
    Err([vec![state], errors(&reports)].concat().join(" ").into())
}

fn node<'a>(status: &'a Value, name: &str) -> Option<&'a Value> {
    status["nodes"].as_array()?.iter().find(|node| node["name"] == name)
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => on_one_line(text),
        other => other.to_string(),
    }
}

/// Formats the status for people.
fn table(status: &Value) -> String {
    let heads = ["NAME", "STATE", "LINK", "GROUPS", "LEADERS", "LAG", "RTT", "ADDRESS", "ZONE"];
    let has_zones = status["nodes"].as_array().into_iter().flatten().any(|node| node["zone"].is_string());
    let columns = if has_zones { heads.len() } else { heads.len() - 1 };
    let mut rows = vec![heads.map(str::to_owned)];
    for node in status["nodes"].as_array().into_iter().flatten() {
        let rtt = node["rtt_us"].as_f64().map_or("-".to_owned(), |us| format!("{:.1} ms", us / 1_000.0));
        let [name, state, groups, leaders, lag, address, zone] =
            ["name", "state", "groups", "leaders", "lag", "address", "zone"].map(|field| text(&node[field]));
        rows.push([name, state, link(node), groups, leaders, lag, rtt, address, zone]);
    }
    let widths: Vec<usize> =
        (0..columns).map(|at| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0)).collect();
    let mut out = format!(
        "cluster {}, version {}: {} groups, {} without leader, {} moving\n\n",
        text(&status["cluster_id"]),
        number(&status["version"]),
        number(&status["groups"]),
        number(&status["groups_without_leader"]),
        number(&status["moving"]),
    );
    for row in rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        out.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
        out.push('\n');
    }
    for node in status["nodes"].as_array().into_iter().flatten() {
        if let Some(why) = node["link_error"].as_str() {
            out.push_str(&format!("\n{}: {}\n", text(&node["name"]), on_one_line(why)));
        }
        if node["demotion"].is_object() {
            let [since, detail] = ["since", "detail"].map(|field| text(&node["demotion"][field]));
            out.push_str(&format!("\n{}: demoted since {since}. {detail}\n", text(&node["name"])));
        }
        if let Some(damage) = disk_state(&node["disk"]) {
            out.push_str(&format!("\n{}: {damage}\n", text(&node["name"])));
        }
    }
    if status["zones"].is_object() {
        out.push_str(&format!("\n{}\n", zone_state(&status["zones"])));
    }
    if status["upgrade"].is_object() {
        out.push_str(&format!("\n{}\n", upgrade_state(&status["upgrade"])));
    }
    if let Some(problem) = Availability::deserialize(status).ok().and_then(|status| status.problem()) {
        out.push_str(&format!("\n{problem}\n"));
    }
    out
}

/// Describes the damage and repairs on a node's disk. `None` if there are none.
pub(super) fn disk_state(disk: &Value) -> Option<String> {
    let counts = [
        ("files repaired since its start", number(&disk["repaired_files"])),
        ("damaged files", number(&disk["damaged_files"])),
        ("lost conversations", number(&disk["lost_conversations"])),
    ];
    let counts = counts.into_iter().filter(|(_, count)| *count > 0);
    let mut facts: Vec<String> = counts.map(|(what, count)| format!("{what}: {count}")).collect();
    facts.extend(
        disk["repair_error"].as_str().map(|why| format!("the last repair failed: {}", on_one_line(why))),
    );
    (!facts.is_empty()).then(|| facts.join(", "))
}

fn names(list: &Value) -> String {
    Vec::from_iter(list.as_array().into_iter().flatten().map(text)).join(", ")
}

/// Says how many groups the loss of a zone could stop, and what to do about it.
fn zone_state(zones: &Value) -> String {
    let risk = match number(&zones["groups_at_risk"]) {
        0 => "Every group is placed to survive the loss of one zone.".to_owned(),
        1 => "The loss of one zone could stop 1 group.".to_owned(),
        groups => format!("The loss of one zone could stop up to {groups} groups."),
    };
    match zones["advice"].as_str() {
        Some(advice) => format!("{risk} {}", on_one_line(advice)),
        None => risk,
    }
}

fn upgrade_state(upgrade: &Value) -> String {
    let waits_for = names(&upgrade["waits_for"]);
    let is_held = !names(&upgrade["held_by"]).is_empty();
    if !waits_for.is_empty() {
        let held = if is_held { " It is also held." } else { "" };
        format!("The upgrade is not final: it waits for {waits_for}.{held}")
    } else if is_held {
        "The upgrade is held, until `fastpaca cluster finish-upgrade`.".to_owned()
    } else if let Some(at) = upgrade["final_at"].as_str() {
        format!("The upgrade becomes final at {at}, or with the first request that needs the new version.")
    } else {
        "The upgrade is not final yet.".to_owned()
    }
}

/// The state of the link. For a node that is down, adds for how long: `down 12s`.
fn link(node: &Value) -> String {
    match (node["link"].as_str(), node["link_seconds"].as_u64()) {
        (Some("down"), Some(seconds)) => format!("down {seconds}s"),
        (link, _) => link.unwrap_or("-").to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_lines_up() {
        let status = json!({
            "cluster_id": "0a", "version": 7, "groups": 256, "groups_without_leader": 0, "moving": 2,
            "nodes": [
                {"name": "node-1", "state": "active", "link": "up", "link_seconds": null, "rtt_us": null,
                 "groups": 256, "leaders": 128, "lag": 0, "address": "10.0.0.1:4000"},
                {"name": "b", "state": "draining", "link": "down", "link_seconds": 12, "rtt_us": 1_250,
                 "groups": 9, "leaders": 0, "lag": null, "address": "10.0.0.2:4000", "link_error": "refused"},
            ],
        });
        let expected = "\
cluster 0a, version 7: 256 groups, 0 without leader, 2 moving

NAME    STATE     LINK      GROUPS  LEADERS  LAG  RTT     ADDRESS
node-1  active    up        256     128      0    -       10.0.0.1:4000
b       draining  down 12s  9       0        -    1.2 ms  10.0.0.2:4000

b: refused
";
        assert_eq!(table(&status), expected);
    }
}
