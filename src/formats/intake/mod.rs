//! Reads a message in the shape of any SDK and turns it into the stored form.
//!
//! The fields of a message show which SDK it comes from. Nothing is dropped: fields that the stored form does
//! not define are kept as they were sent, as *extra fields*. A message is rejected only if it cannot be
//! stored, or clearly belongs to another format than the one named. The error names the field.
//!
//! The text is not parsed into a tree, and it is copied only where a part needs a `type`.

mod digest;
pub mod edit;
pub mod event_id;
pub mod hints;
mod parts;
mod role;
mod sent;
mod step;

use std::borrow::Cow;

use bytes::Bytes;

pub use self::digest::digest_of;
use self::event_id::event_id;
use self::hints::hints;
pub(super) use self::parts::CONFIG_ALONE;
use self::parts::Found;
pub use self::parts::Part;
use self::role::Role;
use self::sent::Sent;
use crate::Format;
use crate::json::{self, string};
use crate::others::mark_references;
use crate::providers::ai_sdk::v4::Outside;
use crate::stored::ADDED_PART;
use crate::stored::date::is_date;
use crate::stored::shape::{self, Shape};
use crate::stored::timed;
use crate::stored::{EMPTY_METADATA, NO_METADATA, NULL_METADATA, SentAs, Stored, text_alone};
use crate::tokens::BilledInput;
use fastpaca_conversation::{EventId, Hints, PartFacts, PartKind, Speaker};

/// Why a message is rejected. The text begins with a field's name, such as `.role must be ...`, so that it
/// can follow the name of the message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Rejected(String);

/// A received message. It borrows from the request whatever is stored unchanged.
#[derive(Clone, Debug)]
pub struct Message<'a> {
    pub role: Cow<'a, str>,
    pub parts: Vec<Part<'a>>,
    /// Token count given by the client.
    pub token_count: Option<u32>,
    /// For a copy of a stored message: the tokens of each part, and of the marker that may replace it.
    pub part_tokens: Vec<(u32, u32)>,
    /// The message's own id. `None` if it has none, or was read without a `format`.
    pub event_id: Option<EventId>,
    sent_role: Role<'a>,
    /// The list of parts, if it is stored as it was sent.
    parts_json: Option<&'a str>,
    metadata: &'a str,
    /// The extra fields, each with name and value.
    extra_fields: Vec<&'a str>,
    sent_as: Option<SentAs>,
    sent_format: Option<Format>,
    /// How many of the parts a node of version 0.1.0 would keep. `None` if it would reject the message.
    kept_by_first: Option<usize>,
}

impl<'a> Message<'a> {
    /// Reads a message from the text of one valid JSON value. If `format` is given, the message must not have
    /// the shape of another one.
    pub fn read(json: &'a str, format: Option<Format>) -> Result<Message<'a>, Rejected> {
        Message::of_sent(json, &Sent::read(json)?, format)
    }

    /// Reads a message that the server has stored, although it lacks the fields that a read adds.
    pub fn read_stored(json: &'a str) -> Result<Message<'a>, Rejected> {
        let mut sent = Sent::read(json)?;
        sent.is_copy = true;
        Message::of_sent(json, &sent, None)
    }

    fn of_sent(json: &'a str, sent: &Sent<'a>, format: Option<Format>) -> Result<Message<'a>, Rejected> {
        let mut message = if sent.is_step(format) {
            Message::of_step(json, sent)?
        } else if sent.is_item(json, format) {
            sent.check_item(format)?;
            Message::of_item(json, sent)?
        } else {
            Message::of_fields(sent, format)?
        };
        message.token_count = sent.token_count()?;
        // Ignore the parts' token counts if they no longer match the message, as after an edit of the copy.
        let in_parts: u64 = sent.part_tokens.iter().map(|(tokens, _)| u64::from(*tokens)).sum();
        let fits = message.token_count.is_some_and(|total| in_parts <= total.into());
        if fits && sent.part_tokens.len() == message.parts.len() {
            message.part_tokens.clone_from(&sent.part_tokens);
        }
        let call = sent.extra_field("tool_call_id");
        PartFacts::link_to_call(&mut message.parts, &message.role, call, message.metadata);
        mark_references(message.parts.iter_mut().map(|part| (&*part.json, &mut part.facts)), &message.role);
        message.show_outside_to_planner();
        match format {
            Some(format) => message.name_format(format)?,
            // A copy of a stored message keeps its format.
            None => message.sent_format = sent.sent_format,
        }
        Ok(message)
    }

    fn of_fields(sent: &Sent<'a>, format: Option<Format>) -> Result<Message<'a>, Rejected> {
        let sent_role = sent.role(format)?;
        let role = sent_role.stored();
        sent.check_layout(format)?;
        let Found { parts, json, sent_as, kept_by_first, mut extra_fields } =
            parts::find(sent, &role, format)?;
        let metadata = sent.metadata()?;
        extra_fields.extend(sent.extra_fields.iter().map(|field| field.text));
        Ok(Message {
            role,
            parts,
            token_count: None,
            part_tokens: Vec::new(),
            event_id: None,
            sent_role,
            parts_json: json,
            metadata,
            extra_fields,
            sent_as,
            sent_format: None,
            kept_by_first,
        })
    }

    /// A provider's item is the only part of its message.
    fn of_item(json: &'a str, sent: &Sent<'a>) -> Result<Message<'a>, Rejected> {
        let part = parts::one(sent.item(json), "", 0)?;
        let sent_role = sent.role_of_item();
        Ok(Message {
            role: sent_role.stored(),
            parts: vec![part],
            token_count: None,
            part_tokens: Vec::new(),
            event_id: None,
            sent_role,
            parts_json: None,
            metadata: sent.metadata()?,
            extra_fields: sent.date().into_iter().collect(),
            sent_as: Some(SentAs::Item),
            sent_format: None,
            kept_by_first: None,
        })
    }

    /// Makes the planner keep an AI SDK 4 message that has files or calls outside its parts. The planner
    /// skips a message without content, so the message's only part is recorded as a text.
    fn show_outside_to_planner(&mut self) {
        if self.extra_fields.is_empty() || self.parts.len() > 1 || self.outside().is_none() {
            return;
        }
        if self.parts.is_empty() {
            self.parts.extend(parts::one(ADDED_PART.into(), "", 0));
            self.parts_json = None;
        }
        if let Some(only) = self.parts.first_mut().filter(|only| text_alone(&only.json).is_some()) {
            only.facts.kind = PartKind::TEXT;
        }
    }

    /// Checks that the message can have this format, and records the format unless the shape shows it. Also
    /// finds the message's own id.
    fn name_format(&mut self, format: Format) -> Result<(), Rejected> {
        let mut body = String::with_capacity(self.body_bytes());
        self.write(|piece| body.push_str(piece));
        let stored = Stored::read(&body).ok_or_else(|| Rejected(" cannot be read".to_owned()))?;
        let shape = Shape::of(&stored);
        let is_plain = || stored.parts.iter().all(|part| text_alone(part).is_some());
        if !shape.fits(format) || shape.only().is_none() && !is_plain() {
            if let Some(path) = shape::foreign(&stored, format) {
                return Err(sent::foreign(&path, format));
            }
            self.sent_format = Some(format);
        }
        self.event_id = self.id_in(stored);
        Ok(())
    }

    /// Sets the message's own ID, even if the message was read without a format. A copy of a redacted message
    /// stays redacted: its content digest matches any content.
    pub fn find_id(&mut self) {
        let mut body = String::with_capacity(self.body_bytes());
        self.write(|piece| body.push_str(piece));
        self.event_id = Stored::read(&body).and_then(|stored| self.id_in(stored));
        if self.extra_fields.contains(&r#""erased":true"#) {
            self.event_id.iter_mut().for_each(|own| own.content = EventId::ERASED);
        }
    }

    /// The ID in this message's stored form. Its digest covers the role as it was sent.
    fn id_in(&self, stored: Stored<'_>) -> Option<EventId> {
        event_id(&Stored { role: self.sent_role.sent().into(), ..stored })
    }

    /// Whether this is an item of OpenAI Responses that is not a message.
    pub fn is_item(&self) -> bool {
        self.sent_as == Some(SentAs::Item)
    }

    /// The message without its own date.
    pub fn undated(mut self) -> Message<'a> {
        self.extra_fields.retain(|field| !json::fields_of(field).any(|field| is_date(&field)));
        self
    }

    /// Whether two messages differ at most in the spaces around their roles.
    pub fn is_like(&self, other: Message<'a>) -> bool {
        let is_same_role = self.role.trim() == other.role.trim();
        let other = Message { sent_role: self.sent_role.clone(), ..other };
        is_same_role && digest_of(std::slice::from_ref(self)) == digest_of(&[other])
    }

    /// The bytes to store: the fields of an object without its braces.
    pub fn body(&self) -> Bytes {
        let mut body = Vec::with_capacity(self.body_bytes());
        self.write(|piece| body.extend_from_slice(piece.as_bytes()));
        body.into()
    }

    pub fn body_bytes(&self) -> usize {
        let mut bytes = 0;
        self.write(|piece| bytes += piece.len());
        bytes
    }

    /// The texts in extra fields that a model is shown.
    pub fn extra_text(&self) -> impl Iterator<Item = Cow<'a, str>> {
        crate::stored::extra_text(self.extra_fields.iter().copied(), self.sent_as)
    }

    /// The line that a model reads before the message, if it is [timed](crate::stored::timed).
    pub(crate) fn time_line(&self) -> Option<String> {
        let created_at = || self.extra_fields.iter().find_map(|field| json::get_field(field, "created_at"));
        timed::line(&self.role, self.metadata, created_at)
    }

    /// What a message of AI SDK 4 has outside its parts.
    pub(crate) fn outside(&self) -> Option<Outside<'a>> {
        let is_one_text = || matches!(&self.parts[..], [only] if text_alone(&only.json).is_some());
        let extra_fields = self.extra_fields.iter().flat_map(|field| json::fields_of(field));
        Outside::of(Speaker::of(self.role.as_bytes())?, is_one_text, extra_fields)
    }

    /// The planner's hints. Equals the result of [`hints_of`](crate::intake::hints::hints_of) for the
    /// message's body.
    pub fn hints(&self) -> Hints {
        if self.metadata == NO_METADATA && self.extra_fields.is_empty() {
            return Hints::NONE;
        }
        let extra_fields = self.extra_fields.iter().flat_map(|field| json::fields_of(field));
        let parts = self.parts.iter().map(|part| &*part.json);
        hints(BilledInput::read(&self.role, self.metadata, extra_fields, parts), self.metadata)
    }

    /// Size of the texts whose tokens must be counted. If the client gave a token count, these are only the
    /// text markers of tool calls, and the parts if there are several, because they share the count.
    pub fn countable_bytes(&self) -> usize {
        let markers: usize =
            self.parts.iter().filter_map(|part| part.facts.marker.as_ref()).map(String::len).sum();
        let parts = || self.parts.iter().map(|part| part.json.len()).sum::<usize>();
        match (self.token_count, self.parts.len()) {
            (None, _) => {
                let extra: usize = self.extra_text().map(|words| words.len()).sum();
                let outside = self.outside().map_or(0, |outside| outside.json().len());
                self.role.len() + extra + outside + parts() + markers
            }
            (Some(_), 0 | 1) => markers,
            (Some(_), _) => parts() + markers,
        }
    }

    /// Passes the stored form to `piece`, one piece after the other. Readers rely on the order of its
    /// fields.
    fn write(&self, mut piece: impl FnMut(&str)) {
        [r#""role":"#, &self.sent_role.stored_json(), r#","parts":"#].into_iter().for_each(&mut piece);
        self.write_parts(&mut piece);
        [r#","metadata":"#, self.metadata].into_iter().for_each(&mut piece);
        for field in &self.extra_fields {
            [",", field].into_iter().for_each(&mut piece);
        }
        if let Some(format) = self.sent_format {
            [r#","sent_format":""#, format.name(), "\""].into_iter().for_each(&mut piece);
        }
        if let Some(sent_as) = self.sent_as {
            [r#","sent_as":""#, sent_as.name(), "\""].into_iter().for_each(&mut piece);
        }
    }

    /// Passes the list of parts to `piece`.
    fn write_parts(&self, piece: &mut dyn FnMut(&str)) {
        if let Some(json) = self.parts_json {
            return piece(json);
        }
        piece("[");
        for (index, part) in self.parts.iter().enumerate() {
            if index > 0 {
                piece(",");
            }
            piece(&part.json);
        }
        piece("]");
    }
}

#[cfg(test)]
mod tests;
