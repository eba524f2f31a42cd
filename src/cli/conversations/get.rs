//! `fastpaca get`: shows a conversation without its messages.

use bytes::Bytes;
use clap::Args;
use http::Method;

use crate::cli::client::NodeArgs;
use crate::cli::{Failed, remark, show};
use crate::client::path_of;
use crate::client::retention::Retention;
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
    let client = args.node.client(config)?;
    let response = client.patiently(Method::GET, &path, Bytes::new()).await;
    let response = response.map_err(|error| error.about(&args.id))?;
    let mut shown = show::response(&response, &path, args.json, |described| show::details(&described))?;
    if !args.json {
        // This needs all groups, but a conversation must be shown while another one's group is down.
        match Retention::of(&client, &args.id, "local").await {
            Ok(retention) => shown.extend(retention.as_ref().map(show::retention)),
            Err(error) => remark(&format!("it is unknown whether it has a retention period: {error}")),
        }
    }
    Ok(shown)
}
