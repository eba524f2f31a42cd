//! `fastpaca rewind`: rewinds the newest events.

use clap::Args;
use http::Method;
use serde_json::Value;

use crate::cli::arguments::field;
use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::path_of;
use crate::config::Config;

#[derive(Debug, Args)]
pub(crate) struct RewindArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// ID of the conversation.
    id: String,
    /// The last event to keep: 0 rewinds everything, -1 only the newest event.
    #[arg(allow_negative_numbers = true)]
    seq: i64,
    /// Only if the conversation is at this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// What to do if a reply is open [default: reject].
    #[arg(long, value_name = "WHAT", value_parser = ["reject", "stop"])]
    if_replying: Option<String>,
    /// Idempotency key: the same rewind under the same key is made once.
    #[arg(long)]
    key: Option<String>,
    /// Print the response as JSON, with the rewound events.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: &RewindArgs, config: &Config) -> Result<String, Failed> {
    let options = field("if_version", args.if_version)
        + &field("if_replying", args.if_replying.as_deref())
        + &field("idempotency_key", args.key.as_deref());
    let body = format!(r#"{{"to_seq":{}{options}}}"#, args.seq);
    let path = format!("{}/rewind", path_of(&args.id));
    // Sent only once: a second -1 would rewind one more event.
    let response = args.node.client(config)?.exchange(Method::POST, &path, body.into()).await;
    let response = response.map_err(|error| error.about(&args.id))?;
    Ok(show::response(&response, &path, args.json, |response: Value| {
        let [from, to, version] =
            ["from_seq", "to_seq", "version"].map(|field| show::number(&response[field]));
        match to.checked_sub(from) {
            None => "there was nothing to rewind\n".to_owned(),
            Some(0) => format!("rewound #{from}: version {version}\n"),
            Some(_) => format!("rewound #{from} to #{to}: version {version}\n"),
        }
    })?)
}
