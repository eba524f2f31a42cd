//! `fastpaca fork`: begins a conversation as a copy of another one.

use clap::Args;
use http::Method;
use serde_json::json;

use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::responses::{Conversation, parse};
use crate::client::{ClientError, path_of};
use crate::config::Config;

#[derive(Debug, Args)]
pub(crate) struct ForkArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The conversation to copy.
    id: String,
    /// ID of the new conversation.
    new: String,
    /// The last event that is copied [default: the newest].
    #[arg(long, value_name = "SEQ")]
    at: Option<u64>,
    /// Print the response as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: &ForkArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    let of_source = |error: ClientError| error.about(&args.id);
    let at_seq = match args.at {
        Some(seq) => seq,
        None => client.read::<Conversation>(&path_of(&args.id)).await.map_err(of_source)?.last_seq,
    };
    let body = json!({"fork_of": {"id": args.id, "at_seq": at_seq}}).to_string();
    let path = path_of(&args.new);
    // May be retried: the same fork again changes nothing.
    let response = client.patiently(Method::PUT, &path, body.into()).await.map_err(|error| match error {
        ClientError::Rejected { status: 400 | 404, .. } => of_source(error),
        error => error.about(&args.new),
    })?;
    let forked: Conversation = parse(&response, &path)?;
    if forked.last_seq < at_seq {
        let new = show::on_one_line(&args.new);
        let node = client.name();
        return Err(format!(
            "{new}: {node} cannot fork yet, and has put it without events: upgrade all nodes"
        )
        .into());
    }
    Ok(if args.json { show::line(&response) } else { show::conversation(&forked) })
}
