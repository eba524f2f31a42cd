//! `fastpaca scrub` and `fastpaca repair`: find damage and differences between replicas on all nodes now, and
//! deal with messages that no replica has.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgGroup, Args};
use http::Method;
use serde_json::Value;
use tokio::task::coop::consume_budget;

use super::backup::continuous::{AtArgs, ScratchArgs, fetch};
use super::cluster::disk_state;
use crate::backup::chain::Link;
use crate::backup::repair::offer_piece;
use crate::cli::client::NodeArgs;
use crate::cli::show::{number, on_one_line};
use crate::cli::signals::unless_stopped;
use crate::cli::{EXIT_INCOMPLETE, Failed, remark, show};
use crate::client::quorum::STATUS_PATH;
use crate::client::{Client, encoded};
use crate::config::Config;
use crate::progress;
use crate::shards::TaskReport;

/// How often the nodes are asked whether they have finished.
const POLL: Duration = Duration::from_millis(250);

/// After sending this many bytes of a backup, wait for the nodes to write them. A node buffers only twice as
/// many.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// The reports of the members, by their names.
pub(super) type Reports = BTreeMap<String, TaskReport>;

#[derive(Debug, Args)]
pub(crate) struct ScrubArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Do not scrub: only show what the nodes have found so far.
    #[arg(long)]
    list: bool,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("how").required(true).args(["from", "from_backup", "give_up"])))]
#[command(mut_arg("at", |at| at.conflicts_with_all(["from_backup", "give_up"])))]
pub(crate) struct RepairArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Take the lost messages from a destination of `fastpaca backups run`. Nothing else changes.
    #[arg(long, value_name = "DESTINATION")]
    from: Option<String>,
    #[command(flatten)]
    at: AtArgs,
    #[command(flatten)]
    scratch: ScratchArgs,
    /// Take the lost messages from these backups, full or incremental. Nothing else changes.
    #[arg(long, value_name = "PATH", num_args = 1..)]
    from_backup: Vec<PathBuf>,
    /// Replace the lost messages and summaries of these conversations by placeholders. This cannot be undone.
    #[arg(long, value_name = "ID", num_args = 1..)]
    give_up: Vec<String>,
}

pub(crate) async fn scrub(args: &ScrubArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    if args.list {
        return report(&client, &client.read(STATUS_PATH).await?).await;
    }
    // Errors are ignored here, because the final report names any node that cannot be reached.
    delegate(&client, Method::POST, "/internal/scrub", Bytes::new()).await?;
    report(&client, &until_idle(&client, "scrubbing").await?).await
}

pub(crate) async fn repair(args: &RepairArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    if let Some(destination) = &args.from {
        let repairing = async {
            let fetched = fetch(destination, &args.at, &args.scratch, config).await?;
            repair_from(&client, &fetched.paths).await
        };
        unless_stopped(repairing).await
    } else if args.from_backup.is_empty() {
        give_up_all(&client, &args.give_up).await
    } else {
        repair_from(&client, &args.from_backup).await
    }
}

async fn repair_from(client: &Client, backups: &[PathBuf]) -> Result<String, Failed> {
    offer(client, backups).await?;
    report(client, &until_idle(client, "repairing").await?).await
}

/// Runs a task on every member.
pub(super) async fn delegate(
    client: &Client,
    method: Method,
    path: &str,
    body: Bytes,
) -> Result<Reports, Failed> {
    let reports = client.patiently(method, path, body).await?;
    Ok(serde_json::from_slice(&reports).map_err(|error| format!("{path}: {error}"))?)
}

/// The errors in the reports, such as `node-2: out of reach`.
pub(super) fn errors(reports: &Reports) -> Vec<String> {
    reports.iter().filter_map(|(name, report)| Some(format!("{name}: {}", report.error.as_ref()?))).collect()
}

async fn list_lost(client: &Client) -> Result<Reports, Failed> {
    delegate(client, Method::GET, "/internal/lost", Bytes::new()).await
}

/// Sends the nodes the backups' pieces of the conversations with lost messages. Each node takes what it is
/// missing.
///
/// The files are not read as a chain, because a backup taken after the damage omits exactly these
/// conversations.
async fn offer(client: &Client, paths: &[PathBuf]) -> Result<(), Failed> {
    // After a start, a node knows what it has lost only once its first repair is over.
    until_idle(client, "looking for lost messages").await?;
    let reports = list_lost(client).await?;
    let files: Vec<Link> = paths.iter().map(|path| Link::open(path)).collect::<Result<_, _>>()?;
    let mut taken = 0;
    let mut waiting_bytes = 0;
    for mut file in files {
        let bar = progress::bytes("reading", file.size());
        while let Some(excerpt) = file.next()? {
            // Lets the caller notice a signal.
            consume_budget().await;
            bar.set_position(file.offset());
            if !reports.values().any(|report| report.lost.contains_key(&excerpt.id)) {
                continue;
            }
            for piece in excerpt.commands {
                if waiting_bytes > WAITING_BYTES_MAX {
                    until_idle(client, "repairing").await?;
                    waiting_bytes = 0;
                }
                waiting_bytes += piece.command.len();
                taken += offer_piece(client, piece.command).await?;
            }
        }
        bar.finish_and_clear();
    }
    Ok(show::put(format!("messages taken from the backup: {taken}\n").as_bytes())?)
}

/// Gives up the lost messages of each conversation, and continues after a failure. Returns the last failure.
async fn give_up_all(client: &Client, ids: &[String]) -> Result<String, Failed> {
    let mut last_failure = None;
    for id in ids {
        if let Err(failed) = give_up(client, id).await
            && let Some(earlier) = last_failure.replace(failed)
        {
            remark(&earlier.why);
        }
    }
    last_failure.map_or(Ok(String::new()), Err)
}

async fn give_up(client: &Client, id: &str) -> Result<(), Failed> {
    let path = format!("/internal/give-up?id={}", encoded(id));
    let reports = delegate(client, Method::POST, &path, Bytes::new()).await?;
    let id = on_one_line(id);
    let Some(done) = reports.values().find(|report| report.has_judged_lost()) else {
        let errors = errors(&reports);
        let why =
            if errors.is_empty() { "no message is known to be lost".to_owned() } else { errors.join("; ") };
        return Err(format!("{id}: nothing was given up: {why}").into());
    };
    for seq in &done.redacted {
        show::put(format!("{id}: redacted event {seq}\n").as_bytes())?;
    }
    if done.summaries > 0 {
        show::put(format!("{id}: messages of summaries replaced: {}\n", done.summaries).as_bytes())?;
    }
    if done.others > 0 {
        let what = "a reply, a queued message or a graph checkpoint";
        let why = format!(
            "{id}: nothing was given up: {what} is lost, which only erasing the conversation removes"
        );
        return Err(Failed { why, code: EXIT_INCOMPLETE });
    }
    Ok(())
}

/// Waits until no node scrubs or repairs any more, and returns the status of the cluster.
async fn until_idle(client: &Client, doing: &'static str) -> Result<Value, Failed> {
    let bar = progress::counting(doing, Some(100));
    loop {
        let status: Value = client.read(STATUS_PATH).await?;
        let busy = nodes(&status).filter(|node| node["disk"]["busy"] == true);
        let Some(percent) = busy.map(|node| number(&node["disk"]["scrub_percent"])).min() else {
            bar.finish_and_clear();
            return Ok(status);
        };
        bar.set_position(percent.max(bar.position()));
        tokio::time::sleep(POLL).await;
    }
}

/// Prints the state of each disk, the conversations that no replica has whole, and those on which replicas
/// differ. Fails unless all is well.
async fn report(client: &Client, status: &Value) -> Result<String, Failed> {
    let reports = list_lost(client).await?;
    let mut text = String::new();
    for node in nodes(status).filter(|node| node["disk"].is_object()) {
        let name = on_one_line(node["name"].as_str().unwrap_or_default());
        text += &format!("{name}: {}\n", disk_state(&node["disk"]).unwrap_or_else(|| "no damage".to_owned()));
    }
    let mut lost = BTreeMap::<&str, Vec<String>>::new();
    for (name, report) in &reports {
        for (id, files) in &report.lost {
            lost.entry(id).or_default().push(format!("{name}: {}", files.join(", ")));
        }
    }
    for (id, files) in &lost {
        text += &format!("lost\t{}\t{}\n", on_one_line(id), on_one_line(&files.join("; ")));
    }
    let differing = differing(&reports);
    for (id, pairs) in &differing {
        let pairs = Vec::from_iter(pairs.iter().map(|[one, other]| format!("{one} and {other}")));
        text += &format!("differs\t{}\t{}\n", on_one_line(id), on_one_line(&pairs.join("; ")));
    }
    for (name, report) in &reports {
        for (why, groups) in &report.uncompared {
            text += &on_one_line(&format!("{name}: {} groups were not compared with {why}", groups.len()));
            text.push('\n');
        }
    }
    show::put(text.as_bytes())?;
    let mut problems = errors(&reports);
    if !differing.is_empty() {
        let runbook = "see replicas_differ in docs/operations.md";
        problems.push(format!("conversations on which replicas differ: {} ({runbook})", differing.len()));
    }
    if !lost.is_empty() {
        let runbook = "see lost_messages in docs/operations.md";
        problems
            .push(format!("conversations that no replica in reach has whole: {} ({runbook})", lost.len()));
    } else if nodes(status).any(|node| number(&node["disk"]["damaged_files"]) > 0) {
        problems.push("some files are not repaired yet (see disk_damage in docs/operations.md)".to_owned());
    }
    if problems.is_empty() {
        return Ok(String::new());
    }
    Err(Failed { why: problems.join("; "), code: EXIT_INCOMPLETE })
}

/// For each conversation, the pairs of nodes that differ on it. Usually both nodes of a pair report that.
fn differing(reports: &Reports) -> BTreeMap<&str, BTreeSet<[&str; 2]>> {
    let mut differing = BTreeMap::<_, BTreeSet<_>>::new();
    for (name, report) in reports {
        for (other, ids) in &report.differing {
            let pair = [name.min(other).as_str(), name.max(other).as_str()];
            ids.iter().for_each(|id| _ = differing.entry(id.as_str()).or_default().insert(pair));
        }
    }
    differing
}

fn nodes(status: &Value) -> impl Iterator<Item = &Value> {
    status["nodes"].as_array().into_iter().flatten()
}
