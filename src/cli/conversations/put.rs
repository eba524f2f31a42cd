//! `fastpaca put`: creates a conversation, or changes its settings.

use bytes::Bytes;
use clap::Args;
use http::Method;
use serde_json::json;

use crate::cli::arguments::{MetadataArgs, field, number, object, seconds};
use crate::cli::client::NodeArgs;
use crate::cli::{Failed, show};
use crate::client::responses::{Conversation, parse};
use crate::client::retention::Retention;
use crate::client::{Client, ClientError, path_of};
use crate::config::Config;

/// The JSON of `--expires-in never`.
const NEVER: &str = "null";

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
    /// cancels its expiry, and fails if a retention period would still erase it.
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
    let client = args.node.client(config)?;
    let path = path_of(&args.id);
    let whole = args.body(args.metadata.object());
    let response = match (args.metadata.object(), args.if_version) {
        (Some(_), Some(_)) if args.metadata.is_pairs() => args.merge(&client, &path).await,
        // A new conversation gets its metadata in the same request, so it never exists without its owner.
        (Some(_), None) => {
            match write(&client.only_creating(), Method::PUT, &path, whole.clone(), None).await {
                Err(ClientError::Rejected { status: 412, .. }) if args.metadata.is_pairs() => {
                    args.merge(&client, &path).await
                }
                Err(ClientError::Rejected { status: 412, .. }) => {
                    write(&client.only_updating(), Method::PUT, &path, whole, None).await
                }
                created => created,
            }
        }
        (_, if_version) => write(&client, Method::PUT, &path, whole, if_version).await,
    };
    let response = response.map_err(|error| error.about(&args.id))?;
    if args.expires_in.as_deref() == Some(NEVER) {
        check_no_retention(&client, &args.id).await?;
    }
    Ok(show::response(&response, &path, args.json, |response| show::conversation(&response))?)
}

impl PutArgs {
    /// The body of a `PUT`. It is built as text, so that JSON from the user is sent exactly as it was given.
    fn body(&self, metadata: Option<String>) -> String {
        let fields = [
            ("metadata", metadata),
            ("expires_in_seconds", self.expires_in.clone()),
            ("expires_at", self.expires_at.as_ref().map(|date| json!(date).to_string())),
            ("if_version", self.if_version.map(|version| version.to_string())),
        ];
        let fields = self.settings.fields().into_iter().chain(fields);
        let given = fields.filter_map(|(name, value)| Some(format!("\"{name}\":{}", value?)));
        format!("{{{}}}", given.collect::<Vec<_>>().join(","))
    }

    /// Changes the settings of an existing conversation, and then merges the metadata into its own.
    async fn merge(&self, client: &Client, path: &str) -> Result<Bytes, ClientError> {
        let settled = write(client, Method::PUT, path, self.body(None), self.if_version).await?;
        let Conversation { version, .. } = parse(&settled, path)?;
        let if_version = self.if_version.and(Some(version));
        let metadata = self.metadata.object().unwrap_or_default();
        let patch = format!(r#"{{"metadata":{metadata}{}}}"#, field("if_version", if_version));
        write(client, Method::PATCH, &format!("{path}/metadata"), patch, if_version).await
    }
}

/// Sends a write. `if_version` is the condition in its body.
async fn write(
    client: &Client,
    method: Method,
    path: &str,
    body: String,
    if_version: Option<u64>,
) -> Result<Bytes, ClientError> {
    match if_version {
        // Sent only once: a retry would find the version that the first attempt has made.
        Some(_) => client.exchange(method, path, body.into()).await,
        // May be retried: the same settings again change nothing.
        None => client.patiently(method, path, body.into()).await,
    }
}

async fn check_no_retention(client: &Client, id: &str) -> Result<(), Failed> {
    let Some(Retention { expires_at, .. }) = Retention::of(client, id, "linearizable").await? else {
        return Ok(());
    };
    let (id, at) = (show::on_one_line(id), show::on_one_line(&expires_at));
    Err(Failed::from(format!(
        "{id}: a retention period still erases it at {at}. To keep it, pass --expires-in 36500d, or give it \
         metadata that `fastpaca expire --except-metadata` names"
    )))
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
        return Ok(NEVER.to_owned());
    }
    seconds(given).map(|seconds| seconds.to_string())
}
