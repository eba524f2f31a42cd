//! `fastpaca put`: creates a conversation, or changes its settings.

use clap::Args;
use http::Method;
use serde_json::json;

use crate::cli::arguments::{MetadataArgs, number, object, seconds};
use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::path_of;
use crate::config::Config;

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// ID of the conversation.
    id: String,
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    metadata: MetadataArgs,
    /// Erase the conversation this long after its last write: seconds, or such as 15min, 12h, 30d. `never`
    /// keeps it.
    #[arg(long, value_name = "DURATION|never", value_parser = lifetime, conflicts_with = "expires_at")]
    expires_in: Option<String>,
    /// Erase the conversation at this time, even if it is still written to.
    #[arg(long, value_name = "DATE")]
    expires_at: Option<String>,
    /// Only if the conversation is at this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// Print the response as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(super) struct SettingsArgs {
    /// Token budget of its windows.
    #[arg(long, value_name = "TOKENS", value_parser = number)]
    token_budget: Option<u64>,
    /// How full the window gets before it asks for compaction, from 0 to 1.
    #[arg(long, value_name = "RATIO")]
    trigger_ratio: Option<f64>,
    /// What the window keeps: a strategy such as auto, or {"strategy": ..., "config": {...}}.
    #[arg(long, value_name = "NAME|JSON", value_parser = policy)]
    policy: Option<String>,
}

impl SettingsArgs {
    /// The name of each setting in a request, and its JSON if it was given.
    pub(super) fn fields(&self) -> [(&'static str, Option<String>); 3] {
        [
            ("token_budget", self.token_budget.map(|tokens| tokens.to_string())),
            ("trigger_ratio", self.trigger_ratio.map(|ratio| ratio.to_string())),
            ("policy", self.policy.clone()),
        ]
    }
}

pub(crate) async fn run(args: &PutArgs, config: &Config) -> Result<String, Failed> {
    // Built as text, so that JSON from the user is sent exactly as it was given.
    let fields = [
        ("metadata", args.metadata.object()),
        ("expires_in_seconds", args.expires_in.clone()),
        ("expires_at", args.expires_at.as_ref().map(|date| json!(date).to_string())),
        ("if_version", args.if_version.map(|version| version.to_string())),
    ];
    let fields = args.settings.fields().into_iter().chain(fields);
    let given = fields.filter_map(|(name, value)| Some(format!("\"{name}\":{}", value?)));
    let body = format!("{{{}}}", given.collect::<Vec<_>>().join(","));
    let client = args.node.client(config)?;
    let path = path_of(&args.id);
    let response = match args.if_version {
        // Sent only once: a retry would find the version that the first attempt has made.
        Some(_) => client.exchange(Method::PUT, &path, body.into()).await,
        // May be retried: the same settings again change nothing.
        None => client.patiently(Method::PUT, &path, body.into()).await,
    };
    let response = response.map_err(|error| error.about(&args.id))?;
    Ok(show::response(&response, &path, args.json, |response| show::conversation(&response))?)
}

/// Accepts the name of a strategy, or a complete policy as JSON.
fn policy(given: &str) -> Result<String, String> {
    if given.trim_start().starts_with('{') {
        return object(given);
    }
    Ok(json!({"strategy": given}).to_string())
}

/// Accepts a duration, or `never`, and returns the JSON for it.
fn lifetime(given: &str) -> Result<String, String> {
    if given.eq_ignore_ascii_case("never") {
        return Ok("null".to_owned());
    }
    seconds(given).map(|seconds| seconds.to_string())
}
