//! `fastpaca export`: writes whole conversations as lines of JSON, for other tools and other clusters.
//!
//! A line with `conversation` begins a conversation and has its settings and edits. Its events follow, one
//! per line. Use a backup for an exact copy.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::PathBuf;

use clap::Args;
use indicatif::ProgressBar;
use tokio::time::sleep;

use super::edits::Edits;
use super::events::{NDJSON, RANGE_PATIENCE};
use crate::cli::answers::{Conversation, Described};
use crate::cli::client::{ATTEMPTS_APART, ATTEMPTS_MAX, Client, ClientError, NodeArgs, path_of};
use crate::cli::listing::{Amount, Listing};
use crate::cli::{Failed, progress, quorum, show};
use crate::config::Config;
use crate::files;

/// The header that says at which version the exported conversation began. Older nodes do not send it.
const FIRST_VERSION: &str = "fastpaca-first-version";

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// IDs of the conversations.
    #[arg(required_unless_present_any = ["all", "prefix"])]
    ids: Vec<String>,
    /// Every conversation.
    #[arg(long, conflicts_with_all = ["ids", "prefix"])]
    all: bool,
    /// Every conversation with this ID prefix.
    #[arg(long, conflicts_with = "ids")]
    prefix: Option<String>,
    /// Write to this file instead of standard output.
    #[arg(short, long, value_name = "PATH")]
    output: Option<PathBuf>,
}

pub(crate) async fn run(args: &ExportArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    if args.ids.is_empty() {
        quorum::require(&client).await?;
    }
    let mut out = Out::to(args.output.as_ref())?;
    if !args.ids.is_empty() {
        let bar = progress::counting("exporting", None);
        for id in &args.ids {
            let described = client.read(&path_of(id)).await.map_err(|error| error.about(id))?;
            one(&client, &described, &mut out, &bar).await?;
        }
        out.finish()?;
        return Ok(String::new());
    }
    let listing = || {
        let listing = Listing::of(&client);
        args.prefix.iter().fold(listing, |listing, prefix| listing.with("prefix", prefix))
    };
    let total = if progress::is_seen() { Some(Amount::of(listing()).await?.events) } else { None };
    let bar = progress::counting("exporting", total);
    let mut pages = listing();
    while let Some(page) = pages.next().await? {
        for described in page {
            one(&client, &described, &mut out, &bar).await?;
        }
    }
    bar.finish_and_clear();
    out.finish()?;
    Ok(String::new())
}

/// Exports one conversation, up to the last event that it had when it was described.
async fn one(client: &Client, described: &Described, out: &mut Out, bar: &ProgressBar) -> Result<(), String> {
    let (id, last_seq) = (&described.conversation.id, described.conversation.last_seq);
    let beginning = beginning(client, described).await?;
    out.write(show::line(beginning.as_bytes()).as_bytes())?;
    let (mut next, mut attempts) = (1, 0);
    while next <= last_seq {
        let before = next;
        match events(client, &described.conversation, &mut next, out, bar).await {
            // The events that were there are gone, and another conversation has the id.
            Ok(()) if next == before => {
                let id = show::on_one_line(id);
                return Err(format!("{id}: the conversation was erased during the export"));
            }
            Ok(()) => {}
            // Continues after the last line that was received.
            Err(FailedAt::Node(error)) if attempts < ATTEMPTS_MAX && client.may_pass(&error) => {
                attempts = if next > before { 0 } else { attempts + 1 };
                sleep(ATTEMPTS_APART).await;
            }
            Err(FailedAt::Node(error)) => return Err(error.about(id).into()),
            Err(FailedAt::Here(error)) => return Err(error),
        }
    }
    Ok(())
}

/// The line that begins a conversation.
async fn beginning(client: &Client, described: &Described) -> Result<String, String> {
    let Conversation { id, version, .. } = &described.conversation;
    let edits = Edits::of(client, id, *version).await.map_err(|error| error.about(id))?;
    let more = edits.fields().map_err(|error| error.to_string())?;
    let fields = described.text.get().strip_suffix('}').ok_or("the conversation is no object")?;
    Ok(format!(r#"{{"conversation":{fields}{more}}}}}"#))
}

/// Which side caused a failure.
pub(crate) enum FailedAt {
    Node(ClientError),
    /// A file could not be read or written.
    Here(String),
}

/// Exports the events from `next` on. `next` advances with each event, so that a retry continues after it.
/// Exports nothing of a later conversation with the same id.
async fn events(
    client: &Client,
    Conversation { id, version, last_seq, .. }: &Conversation,
    next: &mut u64,
    out: &mut Out,
    bar: &ProgressBar,
) -> Result<(), FailedAt> {
    let range = format!("{}/events?from_seq={next}&to_seq={last_seq}", path_of(id));
    let mut lines = client.lines(&range, NDJSON).await.map_err(FailedAt::Node)?;
    let first_version = lines.headers.get(FIRST_VERSION).and_then(|value| value.to_str().ok()?.parse().ok());
    if first_version > Some(*version) {
        return Ok(());
    }
    while let Some(line) = lines.next(RANGE_PATIENCE).await.map_err(FailedAt::Node)? {
        out.write(&[&line[..], b"\n"].concat()).map_err(FailedAt::Here)?;
        *next += 1;
        bar.inc(1);
    }
    Ok(())
}

/// A file, or standard output if `None`.
struct Out(Option<(BufWriter<File>, PathBuf)>);

impl Out {
    fn to(path: Option<&PathBuf>) -> Result<Out, String> {
        let Some(path) = path else { return Ok(Out(None)) };
        let file = files::private()
            .truncate(true)
            .open(path)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Out(Some((BufWriter::new(file), path.clone()))))
    }

    fn write(&mut self, line: &[u8]) -> Result<(), String> {
        match &mut self.0 {
            None => show::put(line),
            Some((file, path)) => {
                file.write_all(line).map_err(|error| format!("{}: {error}", path.display()))
            }
        }
    }

    fn finish(self) -> Result<(), String> {
        match self.0 {
            None => Ok(()),
            Some((mut file, path)) => file.flush().map_err(|error| format!("{}: {error}", path.display())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::testing::node_with;

    #[tokio::test]
    async fn an_export_ends_if_a_shorter_conversation_takes_the_id() {
        let (client, asked) =
            node_with(&[(200, r#"{"has_ids":false,"edits":[]}"#), (200, "{}\n"), (200, "")]);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut out = Out::to(Some(&dir.path().join("export"))).expect("a file");
        let described = r#"{"id":"a","status":"active","version":3,"last_seq":3,"token_budget":1,
            "policy":{"strategy":"manual"},"created_at":"1","updated_at":"2"}"#;
        let described = serde_json::from_str(described).expect("a conversation");
        let said =
            one(&client, &described, &mut out, &ProgressBar::hidden()).await.expect_err("it has one event");
        assert!(said.contains("erased during the export"), "{said}");
        assert!(asked.lock()[2].contains("from_seq=2&to_seq=3"), "{asked:?}");
    }
}
