//! `fastpaca backups reapply-erasures`: erases and redacts again what a rollback has brought back.
//!
//! The command destroys only data that an erasure identifies for certain, and reports the doubtful cases. It
//! cannot distinguish a rollback from a copy of the cluster that has written to the same destination, so it
//! asks for confirmation at a terminal.

use std::collections::BTreeSet;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use http::Method;

use super::open;
use crate::backup::continuous::erasures::add_erasures;
use crate::backup::erased::lost::{self, Finding, Presence};
use crate::backup::erased::{Erased, timestamp};
use crate::cli::conversations::delete::is_confirmed;
use crate::cli::{EXIT_INCOMPLETE, Failed, remark, show};
use crate::client::missing::Missing;
use crate::client::rescue::Rescue;
use crate::client::{Client, path_of};
use crate::conversation::RestoredErasure;

/// The maximum number of erasures that the confirmation prompt lists.
const EXAMPLES_MAX: usize = 20;

#[derive(Debug, Args)]
pub(super) struct ReapplyArgs {
    /// A destination of `fastpaca backups run`.
    #[arg(required_unless_present = "erasures")]
    destination: Option<String>,
    /// Apply this list, which `fastpaca erasures --since` wrote. May be repeated.
    #[arg(long, value_name = "FILE")]
    erasures: Vec<PathBuf>,
    /// Only print what would be erased or redacted.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn run(args: &ReapplyArgs, client: &Client) -> Result<String, Failed> {
    let mut erased = Erased::of_files(&args.erasures)?;
    if let Some(destination) = &args.destination {
        add_erasures(&open(destination)?, &mut erased).await?;
    }
    erased.warnings().for_each(|warning| remark(&warning));
    let rescue = Rescue::begin(client).await?;
    let findings = lost::find(&rescue, &erased.into_set()).await?;

    // Pairs of ID and seq, where seq 0 means the whole conversation. The finding for a whole conversation
    // precedes those for its redactions.
    let mut covered = BTreeSet::<(&str, u64)>::new();
    let mut due = Vec::new();
    for finding @ Finding { id, erasure, presence, .. } in &findings {
        if *presence == Presence::Present && !covered.contains(&(id, 0)) && covered.insert((id, erasure.seq))
        {
            due.push(finding);
        }
    }
    if args.dry_run {
        due.iter().try_for_each(|finding| show::put_line(describe(finding).as_bytes()))?;
    } else if due.is_empty() || args.yes || is_confirmed(&question(&due))? {
        for Finding { id, erasure, .. } in &due {
            erase(client, id, erasure.seq).await?;
        }
    } else {
        return Err("nothing was erased".to_owned().into());
    }

    let mut open = 0;
    for Finding { id, erasure, presence, .. } in &findings {
        let why = match (presence, erasure.seq) {
            (Presence::Absent | Presence::Present, _) => continue,
            (_, seq) if covered.contains(&(id, 0)) || covered.contains(&(id, seq)) => continue,
            (Presence::Unknown, _) => "it cannot be read".to_owned(),
            (Presence::Doubt, 0) => "it may be the conversation that was erased".to_owned(),
            (Presence::Doubt, seq) => {
                format!("event {seq} or a queued message may be the one that was redacted")
            }
        };
        remark(&show::on_one_line(&format!("{id}: kept in doubt: {why}")));
        open += 1;
    }
    let verb = if args.dry_run { "would apply" } else { "applied" };
    show::put_line(format!("{verb} {} erasures again", due.len()).as_bytes())?;
    Missing::of_groups(rescue.lost(|_| true)).check("the check")?;
    if open > 0 {
        let why =
            format!("{open} erasures are in doubt: check those conversations, and use `fastpaca erase`");
        return Err(Failed { why, code: EXIT_INCOMPLETE });
    }
    Ok(String::new())
}

fn question(due: &[&Finding]) -> String {
    let mut lines = Vec::from_iter(due.iter().take(EXAMPLES_MAX).map(|finding| describe(finding)));
    if due.len() > EXAMPLES_MAX {
        lines.push(format!("and {} more, which --dry-run lists", due.len() - EXAMPLES_MAX));
    }
    let conversations = due.iter().filter(|finding| finding.erasure.seq == 0).count();
    format!(
        "{}\nUnless this cluster's volumes were rolled back, a copy of the cluster has made these erasures, and \
         the data is live.\nErase {conversations} conversations and redact {} messages for good?",
        lines.join("\n"),
        due.len() - conversations
    )
}

/// Returns a line about a lost erasure.
pub(super) fn describe(finding: &Finding) -> String {
    let used = if finding.is_used_since { ", but has newer messages here" } else { "" };
    describe_erasure(&finding.id, &finding.erasure) + used
}

pub(super) fn describe_erasure(id: &str, RestoredErasure { seq, at_ms, .. }: &RestoredErasure) -> String {
    let what = if *seq == 0 { "erased".to_owned() } else { format!("event {seq} redacted") };
    format!("{}: {what} at {:.3}", show::on_one_line(id), timestamp(*at_ms))
}

async fn erase(client: &Client, id: &str, seq: u64) -> Result<(), String> {
    let (path, report) = match seq {
        0 => (format!("{}?erase=true", path_of(id)), format!("{id}: erased again")),
        _ => (format!("{}/events/{seq}", path_of(id)), format!("{id}: event {seq} is redacted again")),
    };
    client.patiently(Method::DELETE, &path, Bytes::new()).await.map_err(|error| error.about(id))?;
    remark(&show::on_one_line(&report));
    Ok(())
}
