//! The line that begins a conversation in an export: its id, settings and times.

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;

use super::Naming;
use crate::cli::client::{Client, ClientError, path_of};
use crate::cli::conversations::edits::{Edit, Edits, Kind, Range};
use crate::cli::responses::{Conversation, parse};
use crate::formats::date::date;
use crate::formats::json::fields_of;

/// A line that begins a conversation. It has no other field: an event may also have a field `conversation`,
/// but always has others.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Beginning<'a> {
    #[serde(borrow)]
    conversation: &'a RawValue,
}

impl Beginning<'_> {
    /// Returns the description of the conversation, or `None` if the line does not begin one.
    pub(super) fn read(line: &str) -> Option<&str> {
        // serde also reads a struct from an array of its fields, which must not count here.
        let object = line.trim_start().starts_with('{').then_some(line)?;
        serde_json::from_str(object).ok().map(|Beginning { conversation }| conversation.get())
    }
}

/// The fields of a conversation that an import uses.
#[derive(Deserialize)]
pub(super) struct ConversationFields<'a> {
    #[serde(borrow)]
    id: Option<&'a RawValue>,
    status: Option<&'a RawValue>,
    token_budget: Option<&'a RawValue>,
    trigger_ratio: Option<&'a RawValue>,
    policy: Option<&'a RawValue>,
    metadata: Option<&'a RawValue>,
    pub(super) created_at: Option<&'a RawValue>,
    pub(super) updated_at: Option<&'a RawValue>,
    expires_in_seconds: Option<&'a RawValue>,
    expires_at: Option<&'a RawValue>,
    #[serde(default, rename = "taken_back")]
    rewound: Vec<Range>,
    edits: Option<Vec<Edit>>,
    #[serde(default)]
    has_ids: bool,
    /// The ID of the transcript's last message, if lines name their parents.
    pub(super) leaf: Option<String>,
    pub(super) queued: Option<&'a RawValue>,
    /// Only read to reject them.
    #[serde(alias = "events")]
    messages: Option<Vec<IgnoredAny>>,
}

impl<'a> ConversationFields<'a> {
    pub(super) fn read(described: &'a str) -> Result<ConversationFields<'a>, String> {
        if !described.starts_with('{') {
            return Err("`conversation` must be an object".to_owned());
        }
        let fields: ConversationFields =
            serde_json::from_str(described).map_err(|error| error.to_string())?;
        if let Some(edit) = fields.edits.iter().flatten().find(|edit| !fits(edit)) {
            return Err(format!(
                "the edit after event {} is about other events than those before it",
                edit.after_seq
            ));
        }
        if !fields.edits.iter().flatten().is_sorted_by_key(|edit| edit.after_seq) {
            return Err("`edits` must be in the order of their `after_seq`".to_owned());
        }
        match fields.messages {
            Some(_) => Err("the messages must follow the line with `conversation`, a line each".to_owned()),
            None => Ok(fields),
        }
    }

    pub(super) fn id(&self) -> Result<String, String> {
        let id = self.id.and_then(|id| serde_json::from_str(id.get()).ok());
        id.ok_or_else(|| "the conversation has no `id` that is a string".to_owned())
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.status.is_some_and(|status| status.get() == "\"tombstoned\"")
    }

    pub(super) fn has_edits(&self) -> bool {
        !self.rewound.is_empty() || self.edits.iter().flatten().next().is_some()
    }

    /// What is to be repeated between the events. Older exports have only `taken_back`.
    pub(super) fn take_edits(&mut self) -> Edits {
        let ranges = || self.rewound.iter().copied().map(Edit::from).collect();
        Edits { has_ids: self.has_ids, edits: self.edits.take().unwrap_or_else(ranges) }
    }

    /// Its metadata, with the user that the options name and one more key. `None` if there is none at all.
    pub(super) fn metadata(&self, naming: &Naming, more: Option<(&str, String)>) -> Option<String> {
        let user = naming.user.as_deref().map(|user| ("user", Value::from(user).to_string()));
        let added = Vec::from_iter(user.into_iter().chain(more));
        let given = self.metadata.map(RawValue::get);
        // The server rejects what is no object.
        if added.is_empty() || given.is_some_and(|given| !given.starts_with('{')) {
            return given.map(str::to_owned);
        }
        let kept = fields_of(given.unwrap_or_default())
            .filter(|field| added.iter().all(|(name, _)| field.name != *name));
        let added = added.iter().map(|(name, value)| format!(r#""{name}":{value}"#));
        Some(format!(
            "{{{}}}",
            Vec::from_iter(kept.map(|field| field.text.to_owned()).chain(added)).join(",")
        ))
    }

    /// The body of the request that applies these settings.
    pub(super) fn body(&self, metadata: Option<String>) -> String {
        let fields = [
            ("token_budget", self.token_budget),
            ("trigger_ratio", self.trigger_ratio),
            ("policy", self.policy),
        ];
        let given = fields.into_iter().filter_map(|(name, value)| Some(format!("\"{name}\":{}", value?)));
        let created_at = written(self.created_at).map(|at| format!(r#""created_at":{at}"#));
        let metadata = metadata.map(|metadata| format!(r#""metadata":{metadata}"#));
        format!("{{{}}}", given.chain(metadata).chain(created_at).collect::<Vec<_>>().join(","))
    }

    /// Whether the server has this conversation, and something other than events has changed it since. An old
    /// expiry must not end it then.
    pub(super) async fn is_outdated(&self, client: &Client, id: &str) -> Result<bool, ClientError> {
        let Some(exported_at) = written(self.updated_at) else { return Ok(false) };
        let path = path_of(id);
        let Conversation { version, last_seq, updated_at, .. } =
            match client.patiently(Method::GET, &path, Bytes::new()).await {
                Err(ClientError::Rejected { status: 404, .. }) => return Ok(false),
                response => parse(&response?, &path)?,
            };
        Ok(version > last_seq && format!("{updated_at:?}") > exported_at)
    }

    /// When the conversation expires, as a field of a request.
    pub(super) fn expiry(&self) -> Option<String> {
        let fields = [("expires_in_seconds", self.expires_in_seconds), ("expires_at", self.expires_at)];
        fields.into_iter().find_map(|(name, value)| Some(format!(r#""{name}":{}"#, value?)))
    }
}

fn fits(edit: &Edit) -> bool {
    edit.kind == Kind::Settings || (1..=edit.to_seq).contains(&edit.from_seq) && edit.to_seq <= edit.after_seq
}

/// A date as JSON, in the form in which the server writes it. Other products also write seconds since 1970.
pub(super) fn written(value: Option<&RawValue>) -> Option<String> {
    Some(format!(r#""{:.3}""#, date(value?.get())?))
}
