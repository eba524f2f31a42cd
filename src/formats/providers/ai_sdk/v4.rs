//! Reads the content that a message of AI SDK 4 has outside its parts: the files of the user, and in messages
//! from before version 4.2, the calls of the assistant. The message is stored as it was sent.
//!
//! The planner knows only parts. So a window [withholds](crate::reduce::Unplanned) this content unless the
//! window's policy and budget allow it.

use std::borrow::Cow;
use std::sync::LazyLock;

use memchr::memmem::Finder;

use crate::json::fields::{Object, with_field};
use crate::json::{Field, get_field, items};
use crate::request::block::{Block, MessagePart};
use crate::request::media::Kind;
use crate::request::read::{Content, Reader, Speaker, media};
use crate::stored::bare::with_type;
use crate::stored::{Stored, text_alone};

const ATTACHMENTS: &str = "experimental_attachments";
const INVOCATIONS: &str = "toolInvocations";
/// The value that replaces withheld content.
pub(crate) const WITHHELD: &str = r#""withheld by the window""#;

/// The content of one extra field.
#[derive(Clone, Copy)]
pub(crate) enum Outside<'a> {
    Attachments(&'a str),
    Invocations(&'a str),
}

impl<'a> Outside<'a> {
    /// Finds the attachments or tool invocations among a message's extra fields. `None` if a model sees
    /// neither.
    pub(crate) fn of(
        speaker: Speaker,
        is_one_text: impl FnOnce() -> bool,
        extra_fields: impl Iterator<Item = Field<'a>>,
    ) -> Option<Outside<'a>> {
        let mut found = None;
        let mut has_content = false;
        for Field { name, value, .. } in extra_fields {
            match (speaker, &*name) {
                (Speaker::User, ATTACHMENTS) => found = Some(Outside::Attachments(value)),
                (Speaker::Assistant, INVOCATIONS) => found = Some(Outside::Invocations(value)),
                (_, "content") => has_content = value.starts_with('"'),
                _ => {}
            }
        }
        // A message that was sent with parts has its calls there too, unless a policy has removed them.
        let is_repeated = matches!(found?, Outside::Invocations(_)) && (has_content || !is_one_text());
        found.filter(|outside| !is_repeated && objects(outside.json()).next().is_some())
    }

    pub(crate) fn of_stored(stored: &Stored<'a>) -> Option<Outside<'a>> {
        let speaker = Speaker::of(stored.role.as_bytes())?;
        Outside::of(speaker, || is_one_text(&stored.parts), stored.extra_fields.iter().cloned())
    }

    pub(crate) fn field(self) -> &'static str {
        match self {
            Outside::Attachments(_) => ATTACHMENTS,
            Outside::Invocations(_) => INVOCATIONS,
        }
    }

    /// The JSON of the array.
    pub(crate) fn json(self) -> &'a str {
        let (Outside::Attachments(list) | Outside::Invocations(list)) = self;
        list
    }

    /// The JSON of parts with the same content, for counting its tokens.
    pub(crate) fn as_parts(self) -> impl Iterator<Item = String> {
        objects(self.json()).map(move |item| match self {
            Outside::Attachments(_) => file_part(item),
            Outside::Invocations(_) => with_type(item, "dynamic-tool"),
        })
    }
}

impl<'a> Reader<'a> {
    /// Adds files after the text, and calls before it, as the SDK's `convertToCoreMessages` does.
    pub(crate) fn add_outside(&mut self, outside: Outside<'a>, content: &mut Content<'a>) {
        let mut pieces = match content {
            Content::Text(text) => vec![MessagePart::made(Block::Text(String::from_utf8_lossy(text)))],
            Content::Pieces(pieces) => std::mem::take(pieces),
        };
        match outside {
            Outside::Attachments(list) => add_files(list, &mut pieces),
            Outside::Invocations(list) => _ = pieces.splice(..0, self.steps(list)),
        }
        *content = Content::Pieces(pieces);
    }

    fn steps(&mut self, invocations: &'a str) -> Vec<MessagePart<'a>> {
        let mut pieces = Vec::new();
        let mut calls = items(invocations).filter_map(Object::read).peekable();
        while let Some(mut call) = calls.next() {
            let step = call.any(&["step"]);
            self.ui_tool("tool-invocation", &mut call, &mut pieces);
            if calls.peek().is_none_or(|next| next.any(&["step"]) != step) {
                pieces.push(MessagePart::made(Block::Step));
            }
        }
        pieces
    }
}

/// Whether a stored message may have content outside its parts. Far faster than parsing the message.
pub(crate) fn may_have_outside(body: &[u8]) -> bool {
    static FIELDS: LazyLock<[Finder<'_>; 2]> = LazyLock::new(|| [ATTACHMENTS, INVOCATIONS].map(Finder::new));
    FIELDS.iter().any(|field| field.find(body).is_some())
}

pub(crate) fn is_one_text(parts: &[&str]) -> bool {
    matches!(parts, [only] if text_alone(only).is_some())
}

fn add_files<'a>(attachments: &'a str, pieces: &mut Vec<MessagePart<'a>>) {
    let own = pieces.len();
    for item in objects(attachments) {
        let attachment = Object::read(item).unwrap_or_default();
        let file = media::typed_by(&["contentType"], Kind::Document, &attachment);
        // A migration to a later version may have kept the field alongside the new parts.
        let is_same =
            |piece: &MessagePart<'_>| matches!(&piece.block, Block::Media(it) if it.body == file.body);
        if !pieces[..own].iter().any(is_same) {
            let block = Block::Media(Box::new(file));
            pieces.push(MessagePart { raw: Cow::Owned(file_part(item)), ..MessagePart::made(block) });
        }
    }
}

fn file_part(attachment: &str) -> String {
    with_field(&with_type(attachment, "file"), &["mediaType"], get_field(attachment, "contentType"))
}

fn objects(list: &str) -> impl Iterator<Item = &str> {
    items(list).filter(|item| item.starts_with('{'))
}
