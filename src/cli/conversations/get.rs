//! `fastpaca get`: shows a conversation without its messages.

use bytes::Bytes;
use clap::Args;
use http::Method;

use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::path_of;
use crate::config::Config;

#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// ID of the conversation.
    id: String,
    /// Print the response as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: &GetArgs, config: &Config) -> Result<String, Failed> {
    let path = path_of(&args.id);
    let response = args.node.client(config)?.patiently(Method::GET, &path, Bytes::new()).await;
    let response = response.map_err(|error| error.about(&args.id))?;
    Ok(show::response(&response, &path, args.json, |described| show::details(&described))?)
}
