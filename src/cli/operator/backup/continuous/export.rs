//! `fastpaca backups export`: writes some conversations of a backup as `fastpaca export` does.
//!
//! It [picks](crate::backup::pick) the conversations, restores them into a [`TemporaryNode`], and exports
//! them from there. So the code that repeats redactions in a restore also repeats them here, with all their
//! copies, and the output has no second implementation. The destination is only read.
//!
//! The destination lacks the redactions since the last round, so the command also asks the cluster. After a
//! disaster there is none, so a cluster that does not respond causes only a warning. One that rejects the
//! request, as for a wrong key, stops the export.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

use clap::{ArgGroup, Args};
use http::Method;
use jiff::Timestamp;
use tokio::task::coop::consume_budget;

use super::super::restore::{Writers, add_saved_erasures};
use super::ScratchArgs;
use super::period::PeriodArgs;
use super::selected::{AtArgs, Selected};
use super::temporary_node::TemporaryNode;
use crate::backup::BackupError;
use crate::backup::chain::Chain;
use crate::backup::continuous::erasures::add_erasures;
use crate::backup::erased::{Erased, list, timestamp};
use crate::backup::pick::{Picked, Picks, Selection};
use crate::backup::survey::edited;
use crate::cli::arguments::{pair, warn_if_empty};
use crate::cli::conversations::export::{self, OutputArgs};
use crate::cli::show::on_one_line;
use crate::cli::{Failed, remark};
use crate::client::{Client, ClientError, path_of};
use crate::config::Config;
use crate::conversation::{ConversationId, Expiry};
use crate::progress;

#[derive(Debug, Args)]
#[command(group(
    ArgGroup::new("selection").required(true).multiple(true)
        .args(["ids", "prefix", "metadata", "all", "erased_after"])
))]
pub(super) struct ExportArgs {
    /// A destination of `fastpaca backups run`.
    destination: String,
    /// IDs of the conversations.
    #[arg(value_name = "ID", conflicts_with_all = ["prefix", "metadata", "all"])]
    ids: Vec<String>,
    /// Every conversation with this ID prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Every conversation with this value in its metadata. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    metadata: Vec<(String, String)>,
    /// Every conversation.
    #[arg(long, conflicts_with_all = ["prefix", "metadata"])]
    all: bool,
    #[command(flatten)]
    period: PeriodArgs,
    /// Export the conversations that are named by ID, whenever they were erased or have expired.
    #[arg(long, conflicts_with_all = ["prefix", "metadata", "all", "erased_after"])]
    include_erased: bool,
    #[command(flatten)]
    at: AtArgs,
    /// Also apply this list, which `fastpaca erasures --since` wrote. May be repeated.
    #[arg(long, value_name = "FILE")]
    erasures: Vec<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    scratch: ScratchArgs,
}

impl ExportArgs {
    fn selection(&self) -> Selection {
        let otherwise = if self.include_erased { 0..u64::MAX } else { 0..0 };
        Selection {
            ids: self.ids.iter().cloned().collect(),
            prefix: self.prefix.clone().unwrap_or_default(),
            metadata: self.metadata.clone(),
            erased_within_ms: self.period.range_ms().unwrap_or(otherwise),
            only_erased: self.ids.is_empty()
                && self.prefix.is_none()
                && self.metadata.is_empty()
                && !self.all,
        }
    }
}

pub(super) async fn run(args: &ExportArgs, cluster: &Client, config: &Config) -> Result<String, Failed> {
    warn_if_empty(args.prefix.as_deref());
    let mut erased = Erased::of_files(&args.erasures)?;
    let selected = Selected::of(&args.destination, args.at.at).await?;
    selected.announce("reading", "");
    let fetched = selected.fetch(args.scratch.create(config)?).await?;
    add_erasures(&selected.destination, &mut erased).await?;
    let unanswered = add_latest_erasures(cluster, &mut erased).await?;
    erased.warnings().for_each(|warning| remark(&warning));

    let chain = Chain::open(&fetched.paths)?;
    let saved = add_saved_erasures(&chain, &mut erased);
    let bar = progress::bytes("reading", chain.size());
    let mut picks = args.selection().pick(chain, &mut erased, &bar).await?;
    bar.finish_and_clear();
    // This error is raised only now, because picking gives a more precise error for a damaged backup.
    let undone = erased.undone(&saved?.0);
    report(&picks);
    if let Some(why) = unanswered {
        remark(&on_one_line(&format!(
            "warning: the cluster did not report its latest erasures and redactions: {why}. If it is running, \
             name it with --url and export again, or redacted text may return"
        )));
    }
    if picks.conversations.is_empty() {
        picks.missing.name_all();
        return Err(format!(
            "backup {} has no such conversation to export. If it was erased, select a backup from before the \
             erasure with --at, and pass --erased-after or --include-erased",
            selected.backup.number
        )
        .into());
    }

    let node = TemporaryNode::start(fetched.scratch.subdirectory("node"), config).await?;
    restore(node.client()?, Chain::open(&fetched.paths)?, erased, &mut picks).await?;
    date_back(&node.client()?, &picks).await?;
    undone.iter().for_each(|warning| remark(&on_one_line(warning)));
    let Picks { conversations, missing, .. } = picks;
    let described = conversations.iter().map(|(id, picked)| (id.as_str(), fields_of(picked)));
    export::with_fields(&node.client()?, described, missing, &args.output, config).await?;
    remark(&format!("exported {} conversations", conversations.len()));
    Ok(String::new())
}

/// Adds what a running cluster remembers, as one more list. If none is running, returns the error.
async fn add_latest_erasures(cluster: &Client, erased: &mut Erased) -> Result<Option<ClientError>, String> {
    match list::of_cluster(cluster, Timestamp::now()).await {
        Ok(latest) => Ok(erased.add_list("the cluster's list".to_owned(), latest).map(|()| None)?),
        Err(BackupError::Cluster(
            error @ (ClientError::Unreachable { .. }
            | ClientError::NoResponse { .. }
            | ClientError::Outage(_)
            | ClientError::Rejected { status: 404 | 500.., .. }),
        )) => Ok(Some(error)),
        Err(error) => Err(format!(
            "nothing was exported, because the cluster's latest redactions cannot be read: {error}. Name the \
             cluster with --url, and use its own key or one with the right `backup`"
        )),
    }
}

/// Reports the erased conversations that are exported, and counts the conversations that are left out.
fn report(Picks { conversations, ended_otherwise, unsaved, .. }: &Picks) {
    for (id, Picked { end, verdict, .. }) in conversations {
        if let Some(end) = end {
            let lack = if end.has_later_changes { ", and this backup lacks its last changes" } else { "" };
            remark(&on_one_line(&format!("{id}: it {end}{lack}")));
        }
        if let Some(text) = verdict.remark() {
            remark(&on_one_line(&format!("{id}: {text}")));
        }
    }
    if *ended_otherwise > 0 {
        remark(&format!("left out as erased or expired: {ended_otherwise}"));
    }
    if !unsaved.is_empty() {
        remark(&format!(
            "warning: this backup lacks {} conversations that were erased in that period. Another --at may \
             have them",
            unsaved.len()
        ));
    }
    let graphs = conversations.values().filter(|picked| picked.has_checkpoints).count();
    if graphs > 0 {
        remark(&format!("warning: the graph checkpoints of {graphs} conversations are left out"));
    }
}

/// Restores the picked conversations, and repeats their redactions. A rejected conversation is recorded as
/// missing.
async fn restore(client: Client, mut chain: Chain, erased: Erased, picks: &mut Picks) -> Result<(), String> {
    let bar = progress::bytes("restoring", chain.size());
    let writers = Writers::start(Arc::new(client), erased, true);
    let mut left = picks.conversations.len();
    while left > 0
        && let Some(mut excerpt) = chain.next()?
    {
        // Lets the caller notice a signal, and the writers proceed.
        consume_budget().await;
        bar.set_position(chain.offset());
        let Some(picked) = picks.conversations.get_mut(&excerpt.id) else { continue };
        for stored in &mut excerpt.commands {
            stored.command = edited(stored, |_, piece| {
                picked.replay.complete(piece, &stored.links);
                // The node would erase an expired conversation. `fields_of` puts the expiry into the export.
                piece.expiry = None;
            })?;
        }
        left -= usize::from(excerpt.next.is_none());
        let id = ConversationId::parse(&excerpt.id).map_err(|error| error.to_string())?;
        if !writers.send(id, excerpt).await {
            break;
        }
    }
    let (_, rejected) = writers.finish().await?;
    bar.finish_and_clear();
    for (id, why) in rejected {
        picks.conversations.remove(id.as_str());
        picks.missing.conversations.insert(id.as_str().to_owned(), why);
    }
    Ok(())
}

/// Gives the conversations their saved `updated_at` again. Otherwise a repeated redaction would move one to
/// the top of its owner's list, and the import would not warn of its expiry, which counts from that time.
async fn date_back(client: &Client, picks: &Picks) -> Result<(), ClientError> {
    for (id, picked) in &picks.conversations {
        let Some(updated_at_ms) = picked.updated_at_ms else { continue };
        let body = format!(r#"{{"updated_at":"{:.3}"}}"#, timestamp(updated_at_ms));
        match client.patiently(Method::PUT, &path_of(id), body.into()).await {
            // A deleted conversation cannot be changed, and its import gives it a new date.
            Ok(_) | Err(ClientError::Rejected { status: 409, .. }) => {}
            Err(error) => return Err(error.about(id)),
        }
    }
    Ok(())
}

/// Returns the fields of the conversation's first line that the temporary node does not know, each after a
/// comma.
fn fields_of(picked: &Picked) -> String {
    let mut fields = match picked.expiry {
        Some(Expiry { after_ms: Some(after_ms), .. }) => {
            format!(r#","expires_in_seconds":{}"#, after_ms / 1_000)
        }
        Some(Expiry { due_ms, .. }) => format!(r#","expires_at":"{:.3}""#, timestamp(due_ms)),
        None => String::new(),
    };
    if let Some(end) = picked.end {
        let _ = write!(fields, r#","erased_at":"{:.3}""#, timestamp(end.at_ms));
    }
    if picked.has_checkpoints {
        fields.push_str(r#","had_checkpoints":true"#);
    }
    fields
}
