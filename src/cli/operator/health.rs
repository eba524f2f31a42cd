//! `fastpaca health`: checks whether a node serves. The exit code tells containers and supervisors.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use http::Method;
use serde::Deserialize;

use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::responses::parse;
use crate::config::Config;

/// A node that takes longer counts as unhealthy.
const RESPONSE_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    #[command(flatten)]
    node: NodeArgs,

    /// Ask only whether the process serves, not whether the node should get traffic.
    #[arg(long)]
    live: bool,

    /// Print the response as JSON.
    #[arg(long)]
    json: bool,
}

/// The response of a healthy node.
#[derive(Debug, Deserialize)]
pub(super) struct Health {
    pub(super) status: String,
    /// Set if the node is degraded but should still receive traffic.
    pub(super) reason: Option<String>,
}

/// Returns the text to print. An error says why the node is unhealthy.
pub(crate) async fn run(args: &HealthArgs, config: &Config) -> Result<String, Failed> {
    // The health endpoints need no key.
    let client = args.node.client(config)?.without_key().within(RESPONSE_MAX);
    let path = if args.live { "/health/live" } else { "/health/ready" };
    let response = client.exchange(Method::GET, path, Bytes::new()).await?;
    if args.json {
        return Ok(show::line(&response));
    }
    let Health { status, reason } = parse(&response, path)?;
    Ok(match reason {
        Some(reason) => format!("{}: {}\n", show::on_one_line(&status), show::on_one_line(&reason)),
        None => format!("{}\n", show::on_one_line(&status)),
    })
}
