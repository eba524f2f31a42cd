//! `fastpaca erase` and `fastpaca erasures`: erase conversations or redact one message, and report when the
//! content is physically deleted.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use http::Method;
use jiff::Timestamp;
use serde::Deserialize;
use tokio::time::sleep;

use super::delete::is_confirmed;
use super::event_name::EventName;
use crate::cli::arguments::{pair, time};
use crate::cli::client::NodeArgs;
use crate::cli::operator::backup::erasures;
use crate::cli::{Failed, remark, show};
use crate::client::listing::Listing;
use crate::client::responses::parse;
use crate::client::{Client, ClientError, path_of};
use crate::config::Config;

/// The interval at which an erasure's progress is polled. An erasure can take hours.
const ASKED_APART: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(crate) struct EraseArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// IDs of the conversations.
    #[arg(value_name = "ID", required_unless_present = "metadata", conflicts_with = "metadata")]
    ids: Vec<String>,
    /// All conversations with this value in their metadata. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    metadata: Vec<(String, String)>,
    /// Redact only this message, named by its seq or message ID. Digits that could name two messages are
    /// rejected.
    #[arg(long, value_name = "SEQ", group = "message", conflicts_with = "metadata")]
    event: Option<String>,
    /// Redact only the message with this seq.
    #[arg(long, value_name = "SEQ", group = "message", conflicts_with = "metadata")]
    event_seq: Option<u64>,
    /// Redact only the message with this message ID.
    #[arg(long, value_name = "MESSAGE", group = "message", conflicts_with = "metadata")]
    event_id: Option<String>,
    /// Wait until the data is gone from every node and the archive.
    #[arg(long)]
    wait: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ErasuresArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The number that `erase` printed.
    #[arg(required_unless_present = "since")]
    number: Option<u64>,
    /// Instead, list all erasures that the cluster remembers, for `restore --erasures`. Exits with 3 if any
    /// since this time may be missing. The list has hashed IDs.
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with_all = ["number", "wait", "json"])]
    since: Option<Timestamp>,
    /// Wait until it is done.
    #[arg(long)]
    wait: bool,
    /// Print the response as JSON.
    #[arg(long, conflicts_with = "wait")]
    json: bool,
}

/// The response to an erasure.
#[derive(Debug, Deserialize)]
struct Erasing {
    erasure: u64,
    /// Summaries that may still repeat the content of a redacted message.
    #[serde(default)]
    summaries: Vec<Summary>,
    #[serde(default)]
    ended_summaries: Vec<Summary>,
    #[serde(default)]
    redacted_results: Vec<u64>,
    #[serde(default)]
    quoted_by: Vec<u64>,
}

#[derive(Debug, Deserialize)]
struct Summary {
    from_seq: u64,
    to_seq: u64,
}

/// How far an erasure is.
#[derive(Debug, Deserialize)]
struct Erasure {
    erasure: u64,
    due_at: String,
    /// The field is required, so that other JSON does not pass for an erasure that is not done.
    #[serde(deserialize_with = "Option::deserialize")]
    done_at: Option<String>,
    waits_for: Vec<Obstacle>,
    left_with: Vec<String>,
    #[serde(default)]
    assumes_no_archive: bool,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Obstacle {
    Node { node: String, why: String },
    Archive { archive: String },
    Forks { forks: String },
}

pub(crate) async fn erase(args: &EraseArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    if args.event.is_some() || args.event_seq.is_some() || args.event_id.is_some() {
        return redact(&client, args).await;
    }
    let mut left = if args.metadata.is_empty() { args.ids.clone() } else { with(&client, args).await? };
    let prompt = match left.as_slice() {
        [] => return Ok("there is nothing to erase\n".to_owned()),
        [id] => format!("Erase {} for good?", show::on_one_line(id)),
        ids => format!("Erase {} conversations for good?", ids.len()),
    };
    if !args.yes && !is_confirmed(&prompt)? {
        return Err("nothing was erased".to_owned().into());
    }
    let mut erasures = Vec::new();
    let mut missing = None;
    while !left.is_empty() {
        for id in &left {
            match erase_one(&client, id).await {
                // A conversation that was selected by metadata has been erased by another client meanwhile.
                Err(ClientError::Rejected { status: 404, .. }) if !args.metadata.is_empty() => {}
                // A named conversation does not exist. Erase the remaining ones, and fail at the end.
                Err(error @ ClientError::Rejected { status: 404, .. }) => {
                    if let Some(earlier) = missing.replace(error) {
                        remark(&earlier.to_string());
                    }
                }
                erasure => {
                    let number = erasure?;
                    // Print the number now, so that it is known even if a later erasure fails.
                    show::put_line(format!("{}: erasure {number}", show::on_one_line(id)).as_bytes())?;
                    erasures.push(number);
                }
            }
        }
        // List again, because more matching conversations may have been created meanwhile.
        left = if args.metadata.is_empty() { Vec::new() } else { with(&client, args).await? };
    }
    if args.wait {
        for erasure in erasures {
            show::put(done(&client, erasure).await?.as_bytes())?;
        }
    }
    match missing {
        Some(error) => Err(error.into()),
        None => Ok(String::new()),
    }
}

/// Redacts one message.
async fn redact(client: &Client, args: &EraseArgs) -> Result<String, Failed> {
    let [id] = args.ids.as_slice() else {
        return Err("--event is about one conversation: name no other".to_owned().into());
    };
    let event = match (args.event_seq, &args.event_id, &args.event) {
        (Some(seq), ..) => EventName::Seq(seq),
        (_, Some(event_id), _) => EventName::Id(event_id),
        (.., either) => EventName::of(client, id, either.as_deref().unwrap_or_default()).await?,
    };
    let name = format!("{event} of {}", show::on_one_line(id));
    if !args.yes && !is_confirmed(&format!("Redact {name} permanently?"))? {
        return Err("nothing was erased".to_owned().into());
    }
    let path = event.path(id);
    let response = client.patiently(Method::DELETE, &path, Bytes::new()).await;
    let Erasing { erasure, summaries, ended_summaries, redacted_results, quoted_by } =
        parse(&response.map_err(|error| error.about(id))?, &path)?;
    show::put_line(format!("{name}: erasure {erasure}").as_bytes())?;
    for Summary { from_seq, to_seq } in summaries {
        remark(&format!("the summary of #{from_seq} to #{to_seq} may still repeat it"));
    }
    for Summary { from_seq, to_seq } in ended_summaries {
        remark(&format!("the summary of #{from_seq} to #{to_seq} was ended, since it may have repeated it"));
    }
    for seq in redacted_results {
        remark(&format!("#{seq} quoted it in a result of the recall tool, which was redacted too"));
    }
    for seq in quoted_by {
        remark(&format!(
            "#{seq} still quotes it in a result of the recall tool: finish the upgrade, and redact again"
        ));
    }
    Ok(if args.wait { done(client, erasure).await? } else { String::new() })
}

/// The ids of all conversations that have the metadata.
async fn with(client: &Client, args: &EraseArgs) -> Result<Vec<String>, ClientError> {
    let mut listing = Listing::of(client).with_metadata(&args.metadata);
    let mut ids = Vec::new();
    while let Some(page) = listing.next().await? {
        ids.extend(page.into_iter().map(|described| described.conversation.id));
    }
    Ok(ids)
}

/// Erases a conversation, and returns the erasure's number.
async fn erase_one(client: &Client, id: &str) -> Result<u64, ClientError> {
    let path = format!("{}?erase=true", path_of(id));
    // May be retried: the response is the same again.
    let response = client.patiently(Method::DELETE, &path, Bytes::new()).await;
    let response = response.map_err(|error| error.about(id))?;
    Ok(parse::<Erasing>(&response, &path)?.erasure)
}

pub(crate) async fn erasures(args: &ErasuresArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    let Some(number) = args.number else {
        erasures::print(&client, args.since.unwrap_or_default()).await?;
        return Ok(String::new());
    };
    if args.wait {
        return Ok(done(&client, number).await?);
    }
    let path = path_to(number);
    let response = client.patiently(Method::GET, &path, Bytes::new()).await?;
    Ok(show::response(&response, &path, args.json, |erasure: Erasure| erasure.shown())?)
}

/// Waits until an erasure is done, and says what it waits for. Returns the text to print then.
async fn done(client: &Client, number: u64) -> Result<String, ClientError> {
    let mut said = Vec::new();
    loop {
        let erasure: Erasure = client.read(&path_to(number)).await?;
        if erasure.done_at.is_some() {
            return Ok(erasure.shown());
        }
        let names: Vec<String> =
            erasure.waits_for.iter().map(|obstacle| obstacle.name().to_owned()).collect();
        if names != said {
            remark(erasure.shown().trim_end());
            said = names;
        }
        sleep(ASKED_APART).await;
    }
}

fn path_to(number: u64) -> String {
    format!("/v1/erasures/{number}")
}

impl Erasure {
    fn shown(&self) -> String {
        let Erasure { erasure, due_at, done_at, .. } = self;
        let mut text = match done_at {
            Some(done_at) => format!("erasure {erasure} is done: nothing was left at {done_at}\n"),
            None => format!("erasure {erasure} will be done by {due_at}\n"),
        };
        for obstacle in &self.waits_for {
            let (Obstacle::Node { why, .. }
            | Obstacle::Archive { archive: why }
            | Obstacle::Forks { forks: why }) = obstacle;
            text.push_str(&format!(
                "    {}: {}\n",
                show::on_one_line(obstacle.name()),
                show::on_one_line(why)
            ));
        }
        if self.assumes_no_archive {
            text.push_str("    the archive: not checked, since an operator declared that none exists\n");
        }
        for node in &self.left_with {
            let node = show::on_one_line(node);
            text.push_str(&format!(
                "    {node} was removed from the cluster before that: destroy its data\n"
            ));
        }
        text
    }
}

impl Obstacle {
    fn name(&self) -> &str {
        match self {
            Obstacle::Node { node, .. } => node,
            Obstacle::Archive { .. } => "the archive",
            Obstacle::Forks { .. } => "its forks",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_read_what_an_erasure_waits_for() {
        let open = br#"{"erasure":7,"of":"conversation","erased_at":"then","due_at":"soon","done_at":null,
            "waits_for":[{"node":"b","why":"out of reach for 3 h"},{"archive":"no right"},
            {"forks":"one is still being copied"}],"left_with":["c"]}"#;
        let open: Erasure = parse(open, "").expect("an erasure");
        assert_eq!(
            open.shown(),
            "erasure 7 will be done by soon\n    b: out of reach for 3 h\n    the archive: no right\n    \
             its forks: one is still being copied\n    c was removed from the cluster before that: destroy its data\n"
        );
        let done = br#"{"erasure":7,"due_at":"soon","done_at":"now","waits_for":[],"left_with":[]}"#;
        let done: Erasure = parse(done, "").expect("an erasure");
        assert_eq!(done.shown(), "erasure 7 is done: nothing was left at now\n");
    }
}
