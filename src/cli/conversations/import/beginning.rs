//! The line that begins a conversation in an export: its id, settings and times.

use jiff::Timestamp;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;

use super::dates;
use super::destination::{Existing, Options};
use super::expiry::Expiry;
use crate::cli::conversations::edits::{Edit, Edits, Kind, Range};
use crate::formats::json::{fields_of, get_field, string};

/// The settings of a new conversation, unless the file or the options have others. The packages choose this
/// policy too. The budget fits the context of most models, and a read can name its own.
const DEFAULT_SETTINGS: [(&str, &str); 2] =
    [("policy", r#"{"strategy":"auto"}"#), ("token_budget", "100000")];

const SLIDING_EXPIRY_OVER: &str = "has expired, so the cluster erases it at once. To keep it, import it again \
    with --include-erased, and --drop-expiry or --restart-expiry";
const FIXED_EXPIRY_OVER: &str = "has expired, so the cluster erases it at once. To keep it, import it again \
    with --include-erased and --drop-expiry";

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
    /// Set by `fastpaca backups export` if the conversation was erased, or has expired.
    pub(super) erased_at: Option<IgnoredAny>,
    /// Whether the conversation had graph checkpoints. Set by `fastpaca backups export`, which cannot export
    /// them.
    #[serde(default)]
    pub(super) had_checkpoints: bool,
    /// Messages inside the conversation's line. They are parsed only in order to reject such a line.
    #[serde(alias = "events")]
    messages: Option<Vec<IgnoredAny>>,
}

impl<'a> ConversationFields<'a> {
    pub(super) fn read(described: &'a str) -> Result<ConversationFields<'a>, String> {
        if !described.starts_with('{') {
            return Err("`conversation` must be an object".to_owned());
        }
        let mut fields: ConversationFields =
            serde_json::from_str(described).map_err(|error| error.to_string())?;
        fields.read_camel_case(described)?;
        for date in [fields.created_at, fields.updated_at].into_iter().flatten() {
            dates::read(date.get())?;
        }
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

    /// Fills the missing fields from their camelCase forms. An expiry is rejected instead: earlier releases
    /// ignored it, so a repeated import would begin to erase conversations.
    fn read_camel_case(&mut self, described: &'a str) -> Result<(), String> {
        let given = |name| get_field(described, name).filter(|json| *json != "null");
        for (field, name) in [
            (&mut self.created_at, "createdAt"),
            (&mut self.updated_at, "updatedAt"),
            (&mut self.token_budget, "tokenBudget"),
            (&mut self.trigger_ratio, "triggerRatio"),
        ] {
            *field = field.or_else(|| serde_json::from_str(given(name)?).ok());
        }
        let has_expiry = self.expires_at.or(self.expires_in_seconds).is_some();
        if !has_expiry && given("expiresAt").or(given("expiresInSeconds")).is_some() {
            return Err(
                "write `expires_at` and `expires_in_seconds`, not `expiresAt` and `expiresInSeconds`"
                    .to_owned(),
            );
        }
        Ok(())
    }

    pub(super) fn id(&self) -> Result<String, String> {
        let id = self.id.and_then(|id| serde_json::from_str(id.get()).ok());
        id.ok_or_else(|| "the conversation has no `id` that is a string".to_owned())
    }

    /// The `user` in its metadata.
    pub(super) fn user(&self) -> Option<String> {
        let metadata = self.metadata.map(RawValue::get).filter(|metadata| metadata.starts_with('{'))?;
        let user = get_field(metadata, "user").filter(|user| *user != "null")?;
        Some(string(user).unwrap_or(user.into()).into_owned())
    }

    pub(super) fn updated(&self) -> Option<Timestamp> {
        dates::read(self.updated_at?.get()).ok()?
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.status.is_some_and(|status| status.get() == "\"tombstoned\"")
    }

    pub(super) fn has_edits(&self) -> bool {
        !self.rewound.is_empty() || self.edits.iter().flatten().next().is_some()
    }

    /// Takes the edits to replay between the events. Older exports have only the ranges in `taken_back`.
    pub(super) fn take_edits(&mut self) -> Edits {
        let ranges = || self.rewound.iter().copied().map(Edit::from).collect();
        Edits { has_ids: self.has_ids, edits: self.edits.take().unwrap_or_else(ranges) }
    }

    /// Returns the metadata, with `user` from the options and the key `more` added. `None` if there is no
    /// metadata.
    pub(super) fn metadata(&self, options: &Options, more: Option<(&str, String)>) -> Option<String> {
        let user = options.user.as_deref().map(|user| ("user", Value::from(user).to_string()));
        let added = Vec::from_iter(user.into_iter().chain(more));
        let given = self.metadata.map(RawValue::get);
        // Metadata that is not an object is passed on unchanged, for the server to reject.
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

    /// The body of the request that applies these settings, and those of the options. `expiry` is a field.
    pub(super) fn body(
        &self,
        options: &Options,
        metadata: Option<String>,
        expiry: Option<String>,
        is_new: bool,
    ) -> String {
        let in_file = [self.token_budget, self.trigger_ratio, self.policy];
        let settings = options.settings.fields().into_iter().zip(in_file).map(|((name, given), in_file)| {
            let default =
                DEFAULT_SETTINGS.iter().find(|(of, _)| is_new && *of == name).map(|(_, json)| *json);
            (name, given.or_else(|| in_file.map(RawValue::get).or(default).map(str::to_owned)))
        });
        // Default to `updated_at`, because the server never sets the last change earlier than the creation.
        let created_at = written(self.created_at).or_else(|| written(self.updated_at.filter(|_| is_new)));
        let fields = settings.chain([("metadata", metadata), ("created_at", created_at)]);
        let fields = fields.filter_map(|(name, value)| Some(format!(r#""{name}":{}"#, value?)));
        format!("{{{}}}", Vec::from_iter(fields.chain(expiry)).join(","))
    }

    /// Whether the existing conversation has had changes other than appends, and was changed after the
    /// export. The import must then neither undo those changes nor apply an outdated expiry.
    pub(super) fn is_outdated_by(&self, existing: &Existing) -> bool {
        let exported_at = written(self.updated_at);
        existing.version > existing.last_seq
            && exported_at.is_some()
            && exported_at < written(Some(&existing.updated_at))
    }

    pub(super) fn expiry(&self, options: &Options) -> Option<Expiry> {
        Expiry::read(self.expires_in_seconds, self.expires_at).filter(|_| !options.drop_expiry)
    }

    /// The expiry as a field of a request, if it is set [early](super::expiry).
    pub(super) fn early_expiry(&self, options: &Options) -> Option<String> {
        self.expiry_field(options).filter(|_| self.expiry(options).is_some_and(Expiry::is_set_early))
    }

    fn expiry_field(&self, options: &Options) -> Option<String> {
        let fields = [("expires_in_seconds", self.expires_in_seconds), ("expires_at", self.expires_at)];
        let field = fields.into_iter().find_map(|(name, value)| Some(format!(r#""{name}":{}"#, value?)));
        field.filter(|_| !options.drop_expiry)
    }

    /// Returns the fields of each request that sets the expiry, or the date of the last change.
    pub(super) fn times(&self, options: &Options) -> Vec<String> {
        let updated_at = written(self.updated_at).filter(|_| !self.is_deleted());
        let updated_at = updated_at.map(|at| format!(r#""updated_at":{at}"#));
        let restarts = options.restart_expiry && self.expires_in_seconds.is_some();
        match (self.expiry_field(options), updated_at) {
            // In one request, `expires_in_seconds` counts from `updated_at`.
            (Some(expiry), Some(at)) if !restarts => vec![format!("{at},{expiry}")],
            (expiry, updated_at) => expiry.into_iter().chain(updated_at).collect(),
        }
    }

    /// Returns a warning if the cluster will erase the conversation as soon as its [times](Self::times) are
    /// set.
    pub(super) fn expiry_warning(&self, options: &Options) -> Option<&'static str> {
        let (due, warning) = match self.expiry(options)? {
            Expiry::Sliding(_) if options.restart_expiry || self.is_deleted() => return None,
            Expiry::Sliding(lifetime) => (self.updated()?.checked_add(lifetime).ok()?, SLIDING_EXPIRY_OVER),
            Expiry::Fixed(at) => (at, FIXED_EXPIRY_OVER),
        };
        (due <= Timestamp::now()).then_some(warning)
    }
}

fn fits(edit: &Edit) -> bool {
    edit.kind == Kind::Settings || (1..=edit.to_seq).contains(&edit.from_seq) && edit.to_seq <= edit.after_seq
}

/// A date as JSON, in the form in which the server writes it.
pub(super) fn written(value: Option<&RawValue>) -> Option<String> {
    Some(format!(r#""{:.3}""#, dates::read(value?.get()).ok()??))
}
