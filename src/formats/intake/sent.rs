//! Reads the fields of a message as it was sent.

use std::borrow::Cow;

use super::role::Role;
use super::{EMPTY_METADATA, Format, NO_METADATA, NULL_METADATA, Rejected, string};
use crate::json::fields::Object;
use crate::json::{Field, fields_of, integer};
use crate::stored::date::is_date;
use crate::stored::format_in;
use crate::stored::required::is_complete;
use crate::stored::{bare, shape};
use fastpaca_conversation::MAX_PARTS;

/// The most extra fields that a message may have. Its date does not count.
const EXTRA_FIELDS_MAX: usize = 64;

/// Fields that the server adds when a message is read. They are ignored when it is sent again.
const STAMPS: [&str; 4] = ["seq", "to_seq", "inserted_at", "taken_back"];

/// Fields that identify a provider's whole response, each with what the client should append instead.
const RESPONSES: [(&str, &str); 7] = [
    ("choices", "`choices[0].message`"),
    ("candidates", "`candidates[0].content`"),
    ("stopReason", "`output.message`"),
    ("output", "the items of `output`"),
    ("steps", "the items of `steps`"),
    ("finish_reason", "`message`"),
    ("finishReason", "`content`"),
];

/// The fields of a message. `role`, `parts`, `sent_as` and `token_count` count as absent if they are `null`.
/// SDKs do write `null` in `content`, `tool_calls` and `metadata`.
#[derive(Default)]
pub(super) struct Sent<'a> {
    role: Option<&'a str>,
    pub(super) parts: Option<&'a str>,
    pub(super) content: Option<Field<'a>>,
    pub(super) tool_calls: Option<Field<'a>>,
    pub(super) sent_as: Option<&'a str>,
    pub(super) sent_format: Option<Format>,
    metadata: Option<&'a str>,
    token_count: Option<&'a str>,
    pub(super) part_tokens: Vec<(u32, u32)>,
    /// Whether the message was read from a conversation: it has fields that the server adds.
    is_stamped: bool,
    /// Whether the message is in the stored form, as in an export.
    pub(super) is_copy: bool,
    pub(super) extra_fields: Vec<Field<'a>>,
}

impl<'a> Sent<'a> {
    pub(super) fn read(json: &'a str) -> Result<Sent<'a>, Rejected> {
        if !json.starts_with('{') {
            return Err(Rejected(" must be an object".to_owned()));
        }
        let mut sent = Sent::default();
        let mut seen = 0_u8;
        for field in fields_of(json) {
            let (slot, bit) = match &*field.name {
                "role" => (&mut sent.role, 1),
                "parts" => (&mut sent.parts, 2),
                "sent_as" => (&mut sent.sent_as, 4),
                "metadata" => (&mut sent.metadata, 8),
                "token_count" => (&mut sent.token_count, 16),
                "sent_format" if format_in(field.value).is_some() => {
                    sent.sent_format = format_in(field.value);
                    continue;
                }
                "part_tokens" if token_pairs(field.value).is_some() => {
                    sent.part_tokens = token_pairs(field.value).unwrap_or_default();
                    continue;
                }
                name if STAMPS.contains(&name) => {
                    sent.is_stamped = true;
                    continue;
                }
                _ => {
                    sent.keep(field)?;
                    continue;
                }
            };
            if seen & bit != 0 {
                return Err(twice(&field));
            }
            seen |= bit;
            *slot = Some(field.value);
        }
        for slot in [&mut sent.role, &mut sent.parts, &mut sent.sent_as, &mut sent.token_count] {
            *slot = slot.filter(|json| *json != "null");
        }
        // An application's own rows may have any one of these fields.
        let has_stamp_or_count = sent.is_stamped || sent.token_count.is_some();
        sent.is_copy = has_stamp_or_count && sent.parts.is_some() && sent.metadata.is_some();
        Ok(sent)
    }

    fn keep(&mut self, field: Field<'a>) -> Result<(), Rejected> {
        let slot = match &*field.name {
            "content" => &mut self.content,
            "tool_calls" => &mut self.tool_calls,
            _ => return self.keep_extra_field(field),
        };
        match slot {
            Some(_) => Err(twice(&field)),
            None => {
                *slot = Some(field);
                Ok(())
            }
        }
    }

    fn keep_extra_field(&mut self, field: Field<'a>) -> Result<(), Rejected> {
        if self.extra_fields.iter().any(|kept| kept.name == field.name) {
            return Err(twice(&field));
        }
        let others = self.extra_fields.iter().filter(|kept| !is_date(kept)).count();
        if others == EXTRA_FIELDS_MAX && !is_date(&field) {
            let text = format!(
                " must not have more than {EXTRA_FIELDS_MAX} fields other than its parts; `metadata` takes any number"
            );
            return Err(Rejected(text));
        }
        self.extra_fields.push(field);
        Ok(())
    }

    pub(super) fn extra_field(&self, name: &str) -> Option<&'a str> {
        self.extra_fields.iter().find(|field| field.name == name).map(|field| field.value)
    }

    pub(super) fn has_role(&self) -> bool {
        self.role.is_some()
    }

    /// The role of a message that is not an item. It is never guessed.
    pub(super) fn role(&self, format: Option<Format>) -> Result<Role<'a>, Rejected> {
        let kind = self.extra_field("type").filter(|_| shape::names_speaker(&self.kind()));
        let has_content = self.content.is_some() || self.parts.is_some();
        // Gemini's default role is `user`.
        let default = (format == Some(Format::Gemini) && self.parts.is_some()).then_some(r#""user""#);
        let json = self.role.or(kind.filter(|_| has_content)).or(default);
        json.and_then(|json| Role::read(json, self.is_copy)).ok_or_else(|| self.why_no_role())
    }

    /// The role of an item. If it has none of its own, a result gets `tool`, and any other item `assistant`.
    pub(super) fn role_of_item(&self) -> Role<'a> {
        let kind = self.kind();
        let is_result = kind.ends_with("_output") || kind == "mcp_approval_response";
        let own = self.role.and_then(|json| Role::read(json, self.is_copy));
        own.unwrap_or(if is_result { Role::TOOL } else { Role::ASSISTANT })
    }

    fn why_no_role(&self) -> Rejected {
        // A tool's result has an `output` too.
        let is_result = self.extra_field("call_id").or(self.extra_field("callId")).is_some();
        let response = RESPONSES.iter().find(|(field, _)| self.extra_field(field).is_some());
        if let Some((_, message)) = response.filter(|_| !is_result) {
            return Rejected(format!(" is a response, not a message: append {message}"));
        }
        let kind = self.kind();
        let why = if self.role.is_some() || kind.is_empty() || kind == "message" {
            return must_be(".role", "a non-empty string");
        } else if self.extra_field("lc").is_some() && self.extra_field("kwargs").is_some() {
            "this is a serialised object of LangChain, so send its `kwargs` with a `role`"
        } else if shape::names_speaker(&kind) {
            "`type` stands for it only if the text is in `content` or `parts`"
        } else {
            "`type` names neither a speaker nor a known item. For a provider's newer item, name its `format`"
        };
        Rejected(format!(".role is missing: {why}"))
    }

    /// The metadata to store. For a `UIMessage`, whitespace in the stored object tells whether it was sent as
    /// `{}` or `null`.
    pub(super) fn metadata(&self) -> Result<&'a str, Rejected> {
        let is_ui = !self.is_stamped && self.parts.is_some() && self.extra_field("id").is_some();
        match self.metadata {
            None => Ok(NO_METADATA),
            Some("null") if is_ui => Ok(NULL_METADATA),
            Some("null") => Ok(NO_METADATA),
            Some("{}") if is_ui => Ok(EMPTY_METADATA),
            Some(json) if json.starts_with('{') => Ok(json),
            Some(_) => Err(must_be(".metadata", "an object")),
        }
    }

    pub(super) fn token_count(&self) -> Result<Option<u32>, Rejected> {
        let expected = || must_be(".token_count", &format!("a whole number from 0 to {}", u32::MAX));
        self.token_count.map(|json| integer(json).ok_or_else(expected)).transpose()
    }

    /// The `type` of an item. Empty if it has none.
    pub(super) fn kind(&self) -> Cow<'a, str> {
        self.extra_field("type").and_then(string).unwrap_or_default()
    }

    /// Whether this is a provider's item that is not a message, and so needs no role. Unless the client names
    /// the format, the item must be a known one.
    pub(super) fn is_item(&self, json: &str, format: Option<Format>) -> bool {
        let is_message = self.parts.is_some() || self.role.is_some() && self.content.is_some();
        let is_named = format == Some(Format::OpenaiResponses);
        match &*self.kind() {
            // LiteLLM gives its reasoning a role, and the content of a message.
            "reasoning" if is_named && self.parts.is_none() => true,
            _ if is_message => false,
            "message" | "text" => false,
            // The `type` of a reference is optional.
            "" => {
                is_named
                    && self.role.is_none()
                    && self.extra_fields.len() == 1
                    && self.extra_field("id").is_some()
            }
            kind if is_named => shape::can_be_item(kind, self.extra_field("id")),
            kind => {
                shape::is_item(kind)
                    && is_complete(Format::OpenaiResponses, kind, &Object::read(json).unwrap_or_default())
            }
        }
    }

    /// Rejects the items of the OpenAI Agents SDK for JavaScript. They resemble those of the Responses API,
    /// but use `callId`, so their calls could not be paired with results.
    pub(super) fn check_item(&self, format: Option<Format>) -> Result<(), Rejected> {
        let is_of_agents = self.extra_field("callId").is_some() && self.extra_field("call_id").is_none();
        if is_of_agents && format == Some(Format::OpenaiResponses) && !self.is_stamped {
            let why = ".callId is from the Agents SDK for JavaScript: openai-responses has `call_id`";
            return Err(Rejected(why.to_owned()));
        }
        Ok(())
    }

    /// Checks that the parts are where the format has them. A message that was read from a conversation has
    /// them where the server put them, so it is not checked.
    pub(super) fn check_layout(&self, format: Option<Format>) -> Result<(), Rejected> {
        let Some(format) = format.filter(|_| !self.is_stamped && self.sent_as.is_none()) else {
            return Ok(());
        };
        match (format, self.parts, &self.content) {
            (Format::Gemini, _, Some(_)) => Err(foreign("content", format)),
            (Format::AiSdk, Some(_), _) if self.extra_field("id").is_none() => {
                Err(Rejected(".id is required by ai-sdk alongside `parts`".to_owned()))
            }
            (Format::Gemini | Format::AiSdk, ..) => Ok(()),
            (_, Some(_), _) => Err(foreign("parts", format)),
            _ => Ok(()),
        }
    }

    /// The message's date field as written, including the field's name.
    pub(super) fn date(&self) -> Option<&'a str> {
        self.extra_fields.iter().find(|field| is_date(field)).map(|field| field.text)
    }

    /// The item without the fields that belong to the server.
    pub(super) fn item(&self, json: &'a str) -> Cow<'a, str> {
        let own = |field: &Field<'_>| {
            matches!(&*field.name, "metadata" | "token_count")
                || field.name == "role" && field.value == "null"
                || STAMPS.contains(&&*field.name)
                || is_date(field)
        };
        let is_typed = !self.kind().is_empty();
        if is_typed && !fields_of(json).any(|field| own(&field)) {
            return Cow::Borrowed(json);
        }
        let kept: Vec<&str> = fields_of(json).filter(|field| !own(field)).map(|field| field.text).collect();
        let item = format!("{{{}}}", kept.join(","));
        Cow::Owned(if is_typed { item } else { bare::retyped(&item, "item_reference") })
    }
}

/// Reads `part_tokens` as the server writes it. With any other value, it is an ordinary field.
fn token_pairs(json: &str) -> Option<Vec<(u32, u32)>> {
    const BYTES_MAX: usize = 32 * MAX_PARTS;
    let pairs: Vec<_> = serde_json::from_str(Some(json).filter(|json| json.len() <= BYTES_MAX)?).ok()?;
    (!pairs.is_empty()).then_some(pairs)
}

pub(super) fn must_be(field: &str, expected: &str) -> Rejected {
    Rejected(format!("{field} must be {expected}"))
}

pub(super) fn foreign(path: &str, format: Format) -> Rejected {
    Rejected(format!(".{path} belongs to another format than {}", format.name()))
}

fn twice(field: &Field<'_>) -> Rejected {
    Rejected(format!(".{} is given twice", field.name))
}
