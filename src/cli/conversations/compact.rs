//! `fastpaca compact`: replaces a range of the window by a summary.

use std::path::PathBuf;

use clap::Args;
use http::Method;
use serde_json::{Value, json, value::RawValue};

use super::summarise::PlanArgs;
use crate::cli::client::NodeArgs;
use crate::cli::input::{read_text, standard_input};
use crate::cli::{Failed, show};
use crate::client::path_of;
use crate::config::Config;
use crate::formats::json::{get_field, items, string};

/// An empty summary is rejected, because the window would not show the replaced messages any more.
const EMPTY: &str = "the summary is empty, and would hide what it replaces: nothing was compacted";

#[derive(Debug, Args)]
pub(crate) struct CompactArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// ID of the conversation.
    id: String,
    /// The summary [default: standard input].
    text: Option<String>,
    /// First event that it replaces [default: the first].
    #[arg(long, value_name = "SEQ")]
    from: Option<u64>,
    /// Last event that it replaces [default: the last, but a summary spares unanswered user messages].
    #[arg(long, value_name = "SEQ")]
    to: Option<u64>,
    /// Role of the summary.
    #[arg(long, default_value = "system")]
    role: String,
    /// A JSON array of messages instead of a text.
    #[arg(long, value_name = "PATH", conflicts_with = "text")]
    file: Option<PathBuf>,
    /// Remove the range from the window, without a summary.
    #[arg(long, conflicts_with_all = ["text", "file", "role"])]
    nothing: bool,
    /// Only if the conversation is at this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// Skip the protections, such as that against a second summary that does not fit the budget.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    planned: PlanArgs,
    /// Print the response as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: &CompactArgs, config: &Config) -> Result<String, Failed> {
    if args.planned.is_given() {
        return args.planned.run(&args.node.client(config)?, &args.id, args.json).await;
    }
    let replacement = match (&args.file, &args.text) {
        _ if args.nothing => "[]".to_owned(),
        (Some(path), _) => {
            messages(&read_text(Some(path))?).map_err(|error| format!("{}: {error}", path.display()))?
        }
        (None, Some(text)) => summary(&args.role, text)?,
        (None, None) => summary(&args.role, &standard_input()?)?,
    };
    // Built as text, so that JSON from the user is sent exactly as it was given.
    let mut body = format!(r#"{{"replacement":{replacement}"#);
    for (name, value) in [("from_seq", args.from), ("to_seq", args.to), ("if_version", args.if_version)] {
        body.extend(value.map(|value| format!(r#","{name}":{value}"#)));
    }
    body.push_str(if args.force { r#","force":true}"# } else { "}" });
    let path = format!("{}/compact", path_of(&args.id));
    // Sent only once: without `if_version` the server cannot tell a retry from a second compaction.
    let response = args.node.client(config)?.exchange(Method::POST, &path, body.into()).await;
    let response = response.map_err(|error| error.about(&args.id))?;
    Ok(show::response(&response, &path, args.json, |response: Value| {
        format!("version {}\n", show::number(&response["version"]))
    })?)
}

fn summary(role: &str, text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err(EMPTY.to_owned());
    }
    Ok(json!([{"role": role, "content": text}]).to_string())
}

/// Checks the text of a file with messages and returns it as JSON.
fn messages(text: &str) -> Result<String, String> {
    let value: &RawValue = serde_json::from_str(text).map_err(|error| {
        format!("{error}: expected a JSON array of messages; a text is read from standard input")
    })?;
    if items(value.get()).all(says_nothing) && value.get().starts_with('[') {
        return Err(EMPTY.to_owned());
    }
    Ok(value.get().to_owned())
}

/// Whether a message has neither text nor anything else.
fn says_nothing(message: &str) -> bool {
    let is_blank = |text: &str| string(text).is_some_and(|text| text.trim().is_empty());
    let has_blank_text = |part: &str| get_field(part, "text").is_some_and(is_blank);
    let content = get_field(message, "content").or_else(|| get_field(message, "parts"));
    content.is_some_and(|it| is_blank(it) || it.starts_with('[') && items(it).all(has_blank_text))
        && get_field(message, "tool_calls").is_none()
}
