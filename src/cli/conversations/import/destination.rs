//! The cluster that an import writes to, and the options that say how conversations are stored there.

use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::expiry::Expiry;
use super::marker::checksums;
use super::report::Stopped;
use crate::backup::erased::Erased;
use crate::cli::conversations::put::SettingsArgs;
use crate::cli::remark;
use crate::client::{Client, ClientError, encoded, path_of};
use crate::conversation::ConversationId;
use crate::formats::json::{fields_of, get_field};
use crate::shards::IdUse;

#[derive(Debug, Args)]
pub(super) struct Options {
    /// Put this before the ID of each conversation.
    #[arg(long)]
    pub(super) prefix: Option<String>,
    /// Set `user` in the metadata of each conversation.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(super) user: Option<String>,
    #[command(flatten)]
    pub(super) settings: SettingsArgs,
    /// Also leave out the conversations in this list, which `fastpaca erasures --since` wrote. May be
    /// repeated.
    #[arg(long, value_name = "FILE")]
    erasures: Vec<PathBuf>,
    /// Import conversations again although they were erased here, or have expired.
    #[arg(long, conflicts_with = "erasures")]
    pub(super) include_erased: bool,
    /// Count each conversation's `expires_in_seconds` from now, instead of from its last change.
    #[arg(long)]
    pub(super) restart_expiry: bool,
    /// Import the conversations without their `expires_in_seconds` and `expires_at`.
    #[arg(long, conflicts_with = "restart_expiry")]
    pub(super) drop_expiry: bool,
}

impl Options {
    pub(super) fn id(&self, in_file: &str) -> String {
        format!("{}{in_file}", self.prefix.as_deref().unwrap_or_default())
    }

    /// The settings that were given, as fields of a request.
    pub(super) fn given_settings(&self) -> Vec<String> {
        let fields = self.settings.fields().into_iter();
        fields.filter_map(|(name, value)| Some(format!(r#""{name}":{}"#, value?))).collect()
    }
}

/// A conversation as it is before the import.
#[derive(Deserialize)]
pub(super) struct Existing {
    pub(super) status: String,
    pub(super) version: u64,
    pub(super) last_seq: u64,
    pub(super) token_budget: u64,
    trigger_ratio: Value,
    policy: Value,
    metadata: Option<Box<RawValue>>,
    expires_in_seconds: Option<Box<RawValue>>,
    expires_at: Option<Box<RawValue>>,
    pub(super) created_at: Box<RawValue>,
    pub(super) updated_at: Box<RawValue>,
}

impl Existing {
    pub(super) fn metadata(&self) -> &str {
        self.metadata.as_deref().map_or("{}", RawValue::get)
    }

    pub(super) fn expiry(&self) -> Option<Expiry> {
        Expiry::read(self.expires_in_seconds.as_deref(), self.expires_at.as_deref())
    }

    /// Whether it has this metadata, apart from what imports note there.
    pub(super) fn has_metadata(&self, metadata: &str) -> bool {
        metadata.starts_with('{') && checksums(metadata) == checksums(self.metadata())
    }

    /// Whether it has the settings and the metadata in the body of a `PUT`. Of a policy, which has several
    /// spellings, only the strategy is compared.
    pub(super) fn has_settings(&self, body: &str) -> bool {
        let given = |name| serde_json::from_str::<Value>(get_field(body, name)?).ok();
        given("token_budget").is_none_or(|budget| budget == self.token_budget)
            && given("trigger_ratio").is_none_or(|ratio| ratio.as_f64() == self.trigger_ratio.as_f64())
            && given("policy").is_none_or(|it| *it.get("strategy").unwrap_or(&it) == self.policy["strategy"])
            && get_field(body, "metadata").is_none_or(|metadata| self.has_metadata(metadata))
    }

    /// Adds this conversation's `user` to new metadata that names none. Otherwise a forgotten `--user` would
    /// hide the conversation from its owner's listing, and from the erasure of that user's data.
    pub(super) fn keep_user(&self, metadata: String) -> String {
        let lacks_user = metadata.starts_with('{') && get_field(&metadata, "user").is_none();
        let Some(user) = fields_of(self.metadata()).find(|field| lacks_user && field.name == "user") else {
            return metadata;
        };
        let fields = fields_of(&metadata).map(|field| field.text).chain([user.text]);
        format!("{{{}}}", Vec::from_iter(fields).join(","))
    }
}

pub(super) struct Destination<'a> {
    pub(super) client: &'a Client,
    pub(super) options: &'a Options,
    erased: Erased,
}

impl<'a> Destination<'a> {
    pub(super) fn new(client: &'a Client, options: &'a Options) -> Result<Destination<'a>, String> {
        let erased = Erased::of_files(&options.erasures)?;
        erased.warnings().for_each(|warning| remark(&warning));
        Ok(Destination { client, options, erased })
    }

    /// Looks up the conversation. `None` if it must be created. Fails with [`Stopped::Erased`] if it was
    /// erased and must not be created again.
    pub(super) async fn find(&self, id: &str) -> Result<Option<Existing>, Stopped> {
        let parsed = ConversationId::parse(id).map_err(|error| Stopped::Unfit(error.to_string()))?;
        if self.options.include_erased {
            return self.read(id).await;
        }
        // Asked for each conversation, because users go on erasing while a long import runs.
        match self.client.read(&format!("/internal/ids/{}", encoded(id))).await {
            // If it is gone by now, it has just been erased.
            Ok(IdUse::Taken) => self.read(id).await?.map(Some).ok_or(Stopped::Erased),
            Ok(IdUse::Free) if !self.erased.has(&parsed, 0) => Ok(None),
            Ok(IdUse::Free | IdUse::Erased) => Err(Stopped::Erased),
            Err(ClientError::Rejected { status: 404, .. }) => Err(Stopped::Failed(format!(
                "{} does not tell whether a conversation was erased: upgrade it, or let /internal/ids/ pass your \
                 proxy. --include-erased imports without that check",
                self.client.name()
            ))),
            Err(error) => Err(error.about(id).into()),
        }
    }

    async fn read(&self, id: &str) -> Result<Option<Existing>, Stopped> {
        match self.client.read(&path_of(id)).await {
            Err(ClientError::Rejected { status: 404, .. }) => Ok(None),
            existing => Ok(Some(existing.map_err(|error| error.about(id))?)),
        }
    }
}
