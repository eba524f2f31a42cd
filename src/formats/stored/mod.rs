//! Reads the stored form of a message.

pub mod approvals;
pub(crate) mod bare;
pub mod callers;
pub mod date;
pub mod original;
pub mod redacted;
pub(crate) mod required;
pub(crate) mod shape;
pub(crate) mod step;
pub mod timed;

use std::borrow::Cow;

use self::bare::SENT_TYPE;
use self::date::is_date;
use crate::Format;
use crate::json::{Field, fields_of, items, string};

/// Where a message had its parts, if the message itself does not show it. See the table in
/// [`formats`](crate).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SentAs {
    Content,
    BareContent,
    BareParts,
    Item,
    Step,
    StepContent,
    Beside,
}

impl SentAs {
    const ALL: [SentAs; 7] = [
        SentAs::Content,
        SentAs::BareContent,
        SentAs::BareParts,
        SentAs::Item,
        SentAs::Step,
        SentAs::StepContent,
        SentAs::Beside,
    ];

    /// The name in the stored form.
    pub fn name(self) -> &'static str {
        match self {
            SentAs::Content => "content",
            SentAs::BareContent => "bare_content",
            SentAs::BareParts => "bare_parts",
            SentAs::Item => "item",
            SentAs::Step => "step",
            SentAs::StepContent => "step_content",
            SentAs::Beside => "beside",
        }
    }

    pub fn parse(name: &str) -> Option<SentAs> {
        SentAs::ALL.into_iter().find(|sent_as| sent_as.name() == name)
    }

    /// Whether the message was a step of Gemini's Interactions API.
    pub fn is_step(self) -> bool {
        matches!(self, SentAs::Step | SentAs::StepContent)
    }

    /// Whether the parts were sent without a `type`.
    pub fn is_bare(self) -> bool {
        matches!(self, SentAs::BareContent | SentAs::BareParts)
    }
}

/// Extra fields that hold a model's text. The names are JSON, with their quotes.
const EXTRA_TEXT_FIELDS: [&str; 3] = [r#""refusal""#, r#""reasoning_content""#, r#""reasoning""#];

/// Stored `metadata` of a message that had none. To a JSON parser, the next two constants mean the same.
pub(crate) const NO_METADATA: &str = "{}";
/// Stored `metadata` of a `UIMessage` that was sent with an empty object.
pub(crate) const EMPTY_METADATA: &str = "{ }";
/// Stored `metadata` of a `UIMessage` that was sent with `null`.
pub(crate) const NULL_METADATA: &str = "{  }";

/// The part that is stored for a message of AI SDK 4 with files and without parts, which the planner would
/// otherwise skip. The space before the brace distinguishes it from a part that a client sent.
pub(crate) const ADDED_PART: &str = r#"{"type":"text","text":"" }"#;
/// The type of the part of a system message of Kimi that has no content, and only loads tools.
pub(crate) const LOADED_TOOLS: &str = "loaded_tools";

/// The fields of a stored message. Every value is as it was written.
#[derive(Clone, Debug)]
pub struct Stored<'a> {
    pub role: Cow<'a, str>,
    pub role_json: &'a str,
    /// The parts, each an object with a `type`.
    pub parts: Vec<&'a str>,
    pub metadata: &'a str,
    pub sent_as: Option<SentAs>,
    /// The format that the client named, if the shape of the message does not show it.
    pub sent_format: Option<Format>,
    /// The message's own date, as JSON.
    pub created_at: Option<&'a str>,
    /// Whether it is the placeholder of a redacted message.
    pub is_redacted: bool,
    /// The extra fields: all that are not listed above.
    pub extra_fields: Vec<Field<'a>>,
}

impl<'a> Stored<'a> {
    /// Reads a stored message. `None` if `body` is not one.
    pub fn read(body: &'a str) -> Option<Stored<'a>> {
        let mut role_json = None;
        let mut parts = None;
        let mut sent_as = None;
        let mut created_at = None;
        let mut metadata = NO_METADATA;
        let mut is_redacted = false;
        let mut sent_format = None;
        let mut extra_fields = Vec::new();
        for field in fields_of(body) {
            match &*field.name {
                "role" => role_json = Some(field.value),
                "parts" => parts = Some(field.value),
                "metadata" => metadata = field.value,
                "sent_as" => sent_as = Some(SentAs::parse(&string(field.value)?)?),
                "sent_format" if format_in(field.value).is_some() => sent_format = format_in(field.value),
                "erased" if field.value == "true" => is_redacted = true,
                _ if is_date(&field) => created_at = Some(field.value),
                _ => extra_fields.push(field),
            }
        }
        let role_json = role_json?;
        let parts = items(parts?).collect();
        let role = string(role_json)?;
        Some(Stored {
            role,
            role_json,
            parts,
            metadata,
            sent_as,
            sent_format,
            created_at,
            is_redacted,
            extra_fields,
        })
    }

    /// Its parts, without one that the server has added for the planner.
    pub(crate) fn sent_parts(&self) -> &[&'a str] {
        if self.parts == [ADDED_PART] { &[] } else { &self.parts }
    }

    /// The line that a model reads before the message, if it is [timed](crate::stored::timed).
    pub(crate) fn time_line(&self) -> Option<String> {
        timed::line(&self.role, self.metadata, || self.created_at)
    }

    /// The value of an extra field.
    pub fn extra_field(&self, name: &str) -> Option<&'a str> {
        self.extra_fields.iter().find(|field| field.name == name).map(|field| field.value)
    }
}

/// The texts that a model is shown among these extra fields. Each field is given as written, with name and
/// value.
pub(crate) fn extra_text<'a>(
    fields: impl Iterator<Item = &'a str>,
    sent_as: Option<SentAs>,
) -> impl Iterator<Item = Cow<'a, str>> {
    // With `SentAs::Beside`, the first part repeats the text, so it is counted there.
    fields.filter(move |_| sent_as != Some(SentAs::Beside)).filter_map(|field| {
        let (name, value) = field.split_once(':')?;
        let is_shown = EXTRA_TEXT_FIELDS.contains(&name.trim_ascii_end());
        if is_shown { string(value.trim_ascii_start()) } else { None }
    })
}

/// The format that a JSON value names.
pub(crate) fn format_in(json: &str) -> Option<Format> {
    Format::parse(&string(json)?)
}

/// The `type` of a part. Empty if it has none.
pub fn kind(part: &str) -> Cow<'_, str> {
    let mut fields = fields_of(part).filter(|field| field.name == "type");
    fields.next().and_then(|field| string(field.value)).unwrap_or_default()
}

/// The text of a part that has no other fields, as JSON.
pub fn text_alone(part: &str) -> Option<&str> {
    let mut fields = fields_of(part);
    let kind = fields.next()?;
    let text = fields.next()?;
    let alone =
        kind.value == r#""text""# && kind.name == "type" && text.name == "text" && fields.next().is_none();
    (alone && text.value.starts_with('"')).then_some(text.value)
}

/// Whether a part comes from `tool_calls`. Such parts are after those of the content.
pub fn is_call(part: &str) -> bool {
    let kind = kind(part);
    matches!(&*kind, "function" | "custom")
        && fields_of(part).any(|field| field.name == kind || field.name == SENT_TYPE)
}
