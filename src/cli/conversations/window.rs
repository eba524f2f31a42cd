//! `fastpaca window`: prints the messages that a model should see, or those that it was sent.

use bytes::Bytes;
use clap::Args;
use clap::builder::PossibleValuesParser;
use http::Method;

use crate::cli::arguments::number;
use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::path_of;
use crate::client::responses::{SentResponse, parse};
use crate::config::Config;
use crate::formats::Format;

#[derive(Debug, Args)]
pub(crate) struct WindowArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// ID of the conversation.
    id: String,
    /// Token budget of this window [default: that of the conversation].
    #[arg(long, value_name = "TOKENS", value_parser = number)]
    budget: Option<u64>,
    /// The window as it was at this version [default: the current one].
    #[arg(long, value_name = "VERSION")]
    at_version: Option<u64>,
    /// Print the next request for a provider's API, as JSON.
    #[arg(long, ignore_case = true, value_parser = PossibleValuesParser::new(Format::ALL.map(Format::name)))]
    format: Option<String>,
    /// Also satisfy strict chat templates, such as those of vLLM and llama.cpp.
    #[arg(long, requires = "format")]
    strict: bool,
    /// Put each message's `name` in front of its text if the format has no field for it.
    #[arg(long, requires = "format")]
    names: bool,
    /// Print what the reply with this seq was sent instead.
    #[arg(long, value_name = "SEQ", conflicts_with_all = ["budget", "at_version", "format"])]
    sent: Option<u64>,
    /// Say what was left out, and why.
    #[arg(long)]
    explain: bool,
    /// Print the response as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: &WindowArgs, config: &Config) -> Result<String, Failed> {
    if let Some(seq) = args.sent {
        return sent(args, seq, config).await;
    }
    let mut path = format!("{}/window?explain={}", path_of(&args.id), args.explain);
    for (name, value) in [("budget_tokens", args.budget), ("at_version", args.at_version)] {
        path.extend(value.map(|value| format!("&{name}={value}")));
    }
    path.extend(args.format.as_ref().map(|format| format!("&format={}", format.to_ascii_lowercase())));
    for (name, is_set) in [("strict", args.strict), ("names", args.names)] {
        path.extend(is_set.then(|| format!("&{name}=true")));
    }
    let response = args.node.client(config)?.patiently(Method::GET, &path, Bytes::new()).await;
    let response = response.map_err(|error| error.about(&args.id))?;
    Ok(show::response(&response, &path, args.json || args.format.is_some(), |response| {
        show::window(&response)
    })?)
}

/// Prints what the reply at `seq` was sent. With `--json`, each page is one line.
async fn sent(args: &WindowArgs, seq: u64, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    let mut out = String::new();
    let mut next_cursor = Some(0);
    while let Some(cursor) = next_cursor {
        let path = format!("{}/events/{seq}/sent?cursor={cursor}", path_of(&args.id));
        let response = client.patiently(Method::GET, &path, Bytes::new()).await?;
        let page: SentResponse<'_> = parse(&response, &path)?;
        next_cursor = page.next_cursor;
        out.push_str(&if args.json { show::line(&response) } else { show::sent(&page) });
    }
    Ok(out)
}
