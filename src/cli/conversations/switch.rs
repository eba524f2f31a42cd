//! `fastpaca switch`: makes the branch through an event the transcript.

use clap::Args;
use http::Method;
use serde_json::Value;

use crate::cli::arguments::field;
use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::path_of;
use crate::config::Config;

#[derive(Debug, Args)]
pub(crate) struct SwitchArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// ID of the conversation.
    id: String,
    /// An event of the branch, as `fastpaca events --versions` lists them.
    seq: u64,
    /// Only if the conversation is at this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// What to do if a reply is open [default: reject].
    #[arg(long, value_name = "WHAT", value_parser = ["reject", "stop"])]
    if_replying: Option<String>,
    /// Print the response as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: &SwitchArgs, config: &Config) -> Result<String, Failed> {
    let options = field("if_version", args.if_version) + &field("if_replying", args.if_replying.as_deref());
    let body = format!(r#"{{"to_seq":{}{options}}}"#, args.seq);
    let path = format!("{}/switch", path_of(&args.id));
    let response = args.node.client(config)?.exchange(Method::POST, &path, body.into()).await;
    let response = response.map_err(|error| error.about(&args.id))?;
    Ok(show::response(&response, &path, args.json, |response: Value| {
        let [seq, version] = ["seq", "version"].map(|field| show::number(&response[field]));
        format!("#{} is in the transcript as #{seq}: version {version}\n", args.seq)
    })?)
}
