//! `fastpaca delete`: deletes a conversation.

use std::io::{self, IsTerminal, Write};

use bytes::Bytes;
use clap::Args;
use http::Method;

use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::path_of;
use crate::client::responses::Conversation;
use crate::config::Config;

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// ID of the conversation.
    id: String,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

pub(crate) async fn run(args: &DeleteArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    let path = path_of(&args.id);
    let there: Conversation = client.read(&path).await.map_err(|error| error.about(&args.id))?;
    let prompt = format!("Delete {} with {} events for good?", show::on_one_line(&there.id), there.last_seq);
    if !args.yes && !is_confirmed(&prompt)? {
        return Err("nothing was deleted".to_owned().into());
    }
    client.patiently(Method::DELETE, &path, Bytes::new()).await.map_err(|error| error.about(&args.id))?;
    Ok(format!("{} is deleted: it can be read, and takes no more writes\n", show::on_one_line(&there.id)))
}

/// Asks for confirmation of an irreversible action. Without a terminal, returns true without asking.
pub(crate) fn is_confirmed(prompt: &str) -> Result<bool, String> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(true);
    }
    let asked = write!(io::stderr(), "{prompt} [y/N] ");
    let mut typed = String::new();
    asked.and_then(|()| io::stdin().read_line(&mut typed)).map_err(|error| error.to_string())?;
    Ok(matches!(typed.trim().to_lowercase().as_str(), "y" | "yes"))
}
