//! Reads the members of a message as it was sent.

use std::borrow::Cow;

use super::{EMPTY_METADATA, Format, NO_METADATA, NULL_METADATA, Refused, string};
use crate::conversation::MAX_PARTS;
use crate::formats::date::is_date;
use crate::formats::json::{Member, integer, members};
use crate::formats::stored::format_in;
use crate::formats::{bare, shape};

/// Most members that a message may have beside its parts and its date.
const BESIDE_MAX: usize = 64;

/// Members that the server adds when a message is read. They are ignored when it is sent again.
const STAMPS: [&str; 4] = ["seq", "to_seq", "inserted_at", "taken_back"];

/// A field by which a whole response of a provider is known, and what to append instead.
const RESPONSES: [(&str, &str); 6] = [
    ("choices", "`choices[0].message`"),
    ("candidates", "`candidates[0].content`"),
    ("stopReason", "`output.message`"),
    ("output", "the items of `output`"),
    ("finish_reason", "`message`"),
    ("finishReason", "`content`"),
];

/// The members of a message. `role`, `parts`, `sent_as` and `token_count` count as absent if they are `null`.
/// SDKs do write `null` in `content`, `tool_calls` and `metadata`.
#[derive(Default)]
pub(super) struct Sent<'a> {
    role: Option<&'a str>,
    pub(super) parts: Option<&'a str>,
    pub(super) content: Option<Member<'a>>,
    pub(super) tool_calls: Option<Member<'a>>,
    pub(super) sent_as: Option<&'a str>,
    pub(super) sent_format: Option<Format>,
    metadata: Option<&'a str>,
    token_count: Option<&'a str>,
    pub(super) part_tokens: Vec<(u32, u32)>,
    /// Whether the message was read from a conversation: it has members that the server adds.
    is_stamped: bool,
    pub(super) beside: Vec<Member<'a>>,
}

impl<'a> Sent<'a> {
    pub(super) fn read(json: &'a str) -> Result<Sent<'a>, Refused> {
        if !json.starts_with('{') {
            return Err(Refused(" must be an object".to_owned()));
        }
        let mut sent = Sent::default();
        let mut seen = 0_u8;
        for member in members(json) {
            let (place, bit) = match &*member.name {
                "role" => (&mut sent.role, 1),
                "parts" => (&mut sent.parts, 2),
                "sent_as" => (&mut sent.sent_as, 4),
                "metadata" => (&mut sent.metadata, 8),
                "token_count" => (&mut sent.token_count, 16),
                "sent_format" if format_in(member.value).is_some() => {
                    sent.sent_format = format_in(member.value);
                    continue;
                }
                "part_tokens" if token_pairs(member.value).is_some() => {
                    sent.part_tokens = token_pairs(member.value).unwrap_or_default();
                    continue;
                }
                name if STAMPS.contains(&name) => {
                    sent.is_stamped = true;
                    continue;
                }
                _ => {
                    sent.keep(member)?;
                    continue;
                }
            };
            if seen & bit != 0 {
                return Err(twice(&member));
            }
            seen |= bit;
            *place = Some(member.value);
        }
        for place in [&mut sent.role, &mut sent.parts, &mut sent.sent_as, &mut sent.token_count] {
            *place = place.filter(|json| *json != "null");
        }
        Ok(sent)
    }

    fn keep(&mut self, member: Member<'a>) -> Result<(), Refused> {
        let place = match &*member.name {
            "content" => &mut self.content,
            "tool_calls" => &mut self.tool_calls,
            _ => return self.keep_beside(member),
        };
        match place {
            Some(_) => Err(twice(&member)),
            None => {
                *place = Some(member);
                Ok(())
            }
        }
    }

    fn keep_beside(&mut self, member: Member<'a>) -> Result<(), Refused> {
        if self.beside.iter().any(|kept| kept.name == member.name) {
            return Err(twice(&member));
        }
        let others = self.beside.iter().filter(|kept| !is_date(kept)).count();
        if others == BESIDE_MAX && !is_date(&member) {
            let text = format!(
                " must not have more than {BESIDE_MAX} members beside its parts; `metadata` takes any number"
            );
            return Err(Refused(text));
        }
        self.beside.push(member);
        Ok(())
    }

    pub(super) fn beside(&self, name: &str) -> Option<&'a str> {
        self.beside.iter().find(|member| member.name == name).map(|member| member.value)
    }

    /// The role as JSON and as text.
    pub(super) fn role(&self, format: Option<Format>) -> Result<(&'a str, Cow<'a, str>), Refused> {
        let role = self.role.and_then(|json| Some((json, string(json)?)));
        if let Some(role) = role.filter(|(_, role)| !role.is_empty()) {
            return Ok(role);
        }
        if format == Some(Format::Gemini) && self.parts.is_some() && self.role.is_none() {
            // Gemini's default.
            return Ok((r#""user""#, Cow::Borrowed("user")));
        }
        Err(match RESPONSES.iter().find(|(field, _)| self.beside(field).is_some()) {
            Some((_, message)) => Refused(format!(" is a response, not a message: append {message}")),
            None => must_be(".role", "a non-empty string"),
        })
    }

    /// The metadata to store. For a `UIMessage`, white space in the stored object tells whether it was sent
    /// as `{}` or `null`.
    pub(super) fn metadata(&self) -> Result<&'a str, Refused> {
        let is_ui = !self.is_stamped && self.parts.is_some() && self.beside("id").is_some();
        match self.metadata {
            None => Ok(NO_METADATA),
            Some("null") if is_ui => Ok(NULL_METADATA),
            Some("null") => Ok(NO_METADATA),
            Some("{}") if is_ui => Ok(EMPTY_METADATA),
            Some(json) if json.starts_with('{') => Ok(json),
            Some(_) => Err(must_be(".metadata", "an object")),
        }
    }

    pub(super) fn token_count(&self) -> Result<Option<u32>, Refused> {
        let expected = || must_be(".token_count", &format!("a whole number from 0 to {}", u32::MAX));
        self.token_count.map(|json| integer(json).ok_or_else(expected)).transpose()
    }

    /// The `type` of an item. Empty if it has none.
    pub(super) fn kind(&self) -> Cow<'a, str> {
        self.beside("type").and_then(string).unwrap_or_default()
    }

    /// Whether this is an item of OpenAI Responses that is not a message.
    pub(super) fn is_item(&self, format: Option<Format>) -> bool {
        let is_message = self.parts.is_some() || self.role.is_some() && self.content.is_some();
        let is_named = format == Some(Format::OpenaiResponses);
        match &*self.kind() {
            _ if is_message => false,
            "message" => false,
            // The `type` of a reference is optional.
            "" => is_named && self.role.is_none() && self.beside.len() == 1 && self.beside("id").is_some(),
            kind => {
                let has_id = self.beside("id").or(self.beside("call_id")).is_some();
                is_named || shape::is_item(kind) || has_id && self.role.is_none() && self.content.is_none()
            }
        }
    }

    /// Checks that the parts are where the format has them. A message that was read from a conversation has
    /// them where the server put them, so it is not checked.
    pub(super) fn check_place(&self, format: Option<Format>) -> Result<(), Refused> {
        let Some(format) = format.filter(|_| !self.is_stamped && self.sent_as.is_none()) else {
            return Ok(());
        };
        match (format, self.parts, &self.content) {
            (Format::Gemini, _, Some(_)) => Err(foreign("content", format)),
            (Format::AiSdk, Some(_), _) if self.beside("id").is_none() => {
                Err(Refused(".id is required by ai-sdk beside `parts`".to_owned()))
            }
            (Format::Gemini | Format::AiSdk, ..) => Ok(()),
            (_, Some(_), _) => Err(foreign("parts", format)),
            _ => Ok(()),
        }
    }

    /// The message's own date, with its name.
    pub(super) fn date(&self) -> Option<&'a str> {
        self.beside.iter().find(|member| is_date(member)).map(|member| member.text)
    }

    /// The item without the members that belong to the server.
    pub(super) fn item(&self, json: &'a str) -> Cow<'a, str> {
        let own = |member: &Member<'_>| {
            matches!(&*member.name, "metadata" | "token_count")
                || member.name == "role" && member.value == "null"
                || STAMPS.contains(&&*member.name)
                || is_date(member)
        };
        let is_typed = !self.kind().is_empty();
        if is_typed && !members(json).any(|member| own(&member)) {
            return Cow::Borrowed(json);
        }
        let kept: Vec<&str> = members(json).filter(|member| !own(member)).map(|member| member.text).collect();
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

pub(super) fn must_be(field: &str, expected: &str) -> Refused {
    Refused(format!("{field} must be {expected}"))
}

pub(super) fn foreign(path: &str, format: Format) -> Refused {
    Refused(format!(".{path} belongs to another format than {}", format.name()))
}

fn twice(member: &Member<'_>) -> Refused {
    Refused(format!(".{} is given twice", member.name))
}
