//! Reads stored messages into the neutral form, in one pass over each.
//!
//! There is one reader for all formats, since providers differ in names more than in meaning. It knows the
//! format of the request: what that format cannot carry is left out here, with a note.

mod beside;
mod media;
mod native;
mod part;
mod prose;
mod reasoning;
mod tools;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::mem;

use self::prose::Prose;
use super::block::{Block, MessagePart};
use super::note::{Change, Notes};
use super::{Section, Shown, Target, Unready};
pub(crate) use crate::conversation::Speaker;
use crate::formats::Format;
use crate::formats::fields::{Object, inner, is_blank, scalar};
use crate::formats::json::{Walk, member, string_len};
use crate::formats::shape::Shape;
use crate::formats::stored::{SentAs, Stored};

/// What a request needs to know about a message besides its content.
#[derive(Clone, Debug)]
pub(crate) struct Message<'a> {
    pub(crate) seq: u64,
    /// The length of its stored form.
    pub(crate) bytes: usize,
    pub(crate) speaker: Speaker,
    /// Whether the system speaks in the role `developer`.
    pub(crate) developer: bool,
    /// Whether it is a system message that only works in that role, such as one that adds a tool.
    pub(crate) is_directive: bool,
    /// Whether it is from a summary.
    pub(crate) summary: bool,
    /// Whether the message directly before it is shown too. False if this one was erased and nothing is left
    /// of it. Then the next message follows nothing either.
    pub(crate) follows: bool,
    /// Whether its parts were sent as a list in `content`.
    pub(crate) listed: bool,
    /// Whether its parts begin with an empty text.
    pub(crate) begins_empty: bool,
    /// The fields beside its content that go into the request, each after a comma.
    pub(crate) fields: Cow<'a, str>,
}

#[derive(Clone, Debug)]
pub(crate) enum Content<'a> {
    /// Only a text, which is not blank. As a JSON string, whose UTF-8 was checked when it came.
    Text(&'a [u8]),
    Pieces(Vec<MessagePart<'a>>),
}

/// The message that is being read.
#[derive(Default, Debug)]
pub(crate) struct Source<'a> {
    pub(crate) seq: u64,
    /// Its stored form. Empty for a message of one text.
    body: &'a str,
    /// All fields after its metadata, without the server's own `sent_format` and `sent_as`.
    beside: &'a str,
    sent_as: Option<SentAs>,
    sent_format: Option<Format>,
    /// Found when it is first needed, which is seldom.
    shape: Option<Shape>,
    is_directive: bool,
}

/// Reads the messages of a window, one after the other.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    pub(crate) notes: Notes<'a>,
    /// Whether the request has reasoning that is bound to what comes before it.
    pub(crate) has_sealed: bool,
    pub(crate) target: Target,
    /// See [`Window`](super::Window).
    rebound: u64,
    /// Seq of the last message. 0 if the next one does not follow it directly.
    end: u64,
    pub(crate) source: Source<'a>,
    /// The ids of calls that a provider ran itself. They tell their results from those of the client.
    served: BTreeSet<Cow<'a, str>>,
    /// Memory for the fields of a part.
    part: Object<'a>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(target: Target, rebound: u64) -> Reader<'a> {
        let (notes, source, served, part) = Default::default();
        Reader { notes, has_sealed: false, target, rebound, end: 0, source, served, part }
    }

    /// Goes on behind a section. Returns whether it directly follows the last message.
    pub(crate) fn pass(&mut self, section: &Section) -> bool {
        self.has_sealed |= section.has_signed;
        mem::replace(&mut self.end, *section.seqs.end()) + 1 == *section.seqs.start()
    }

    #[inline]
    pub(crate) fn next(&mut self, shown: &Shown<'a>) -> Result<(Message<'a>, Content<'a>), Unready> {
        let mut message = Message {
            seq: shown.seq,
            bytes: shown.body.len(),
            speaker: Speaker::User,
            developer: false,
            is_directive: false,
            summary: shown.to_seq.is_some(),
            follows: shown.seq == self.end + 1,
            listed: false,
            begins_empty: false,
            fields: Cow::Borrowed(""),
        };
        // The messages that a summary replaces are not shown. So the next message does not follow directly.
        self.end = if message.summary { 0 } else { shown.seq };
        let mut content = match self.one_text(shown.body, &mut message) {
            Some(content) => content,
            None => {
                let body = std::str::from_utf8(shown.body);
                let body = body.map_err(|error| Unready::Damaged { seq: shown.seq, error })?;
                Content::Pieces(self.any_parts(body, &mut message))
            }
        };
        if !self.source.beside.is_empty() {
            self.beside(&mut message, &mut content);
        }
        message.listed = self.source.sent_as == Some(SentAs::Content);
        message.is_directive = self.source.is_directive && message.speaker == Speaker::System;
        Ok((message, content))
    }

    /// Reads a message that says one text, as most do. `None` for any other one, which [`Self::any_parts`]
    /// reads.
    fn one_text(&mut self, body: &'a [u8], message: &mut Message<'a>) -> Option<Content<'a>> {
        let rest = body.strip_prefix(br#""role":""#)?;
        let (role, rest) = rest.split_at(rest.iter().position(|byte| matches!(byte, b'"' | b'\\'))?);
        let rest = rest.strip_prefix(br#"","parts":[{"type":""#)?;
        let input = rest.strip_prefix(br#"input_text","text":"#);
        let rest = input.or_else(|| rest.strip_prefix(br#"text","text":"#))?;
        let (text, rest) = rest.split_at(string_len(rest).filter(|_| rest[0] == b'"')?);
        self.source = match rest.strip_prefix(br#"}],"metadata":{}"#)? {
            [] => Source { seq: message.seq, ..Source::default() },
            tail => Source::new(message.seq, "", std::str::from_utf8(tail).ok()?),
        };
        (message.speaker, message.developer) = speaker(role)?;
        let fits = match message.speaker {
            Speaker::Tool => false,
            Speaker::Assistant => input.is_none(),
            // In a list of OpenAI Responses, their texts have the type `input_text`.
            Speaker::System | Speaker::User => {
                input.is_none() || self.source.sent_as == Some(SentAs::Content)
            }
        };
        let says = fits && (is_visible(text[1]) || !is_blank(std::str::from_utf8(text).ok()?));
        says.then_some(Content::Text(text))
    }

    /// Reads any message.
    fn any_parts(&mut self, body: &'a str, message: &mut Message<'a>) -> Vec<MessagePart<'a>> {
        // The order of members in the stored form is fixed, so no names have to be compared.
        let mut walk = Walk::new(body);
        let role = walk.member(r#""role":"#).and_then(scalar).unwrap_or_default();
        (message.speaker, message.developer) = speaker(role.as_bytes()).unwrap_or_else(|| {
            self.notes.about(message.seq, Change::UnknownRole, role.clone());
            (Speaker::User, false)
        });
        walk.pass(r#","parts":"#);
        message.begins_empty = walk.rest().starts_with(r#"[{"type":"text","text":""}"#);
        // The end of the message says how to read its parts.
        self.source = Source::new(message.seq, body, body);
        let own_bytes = body.len() - self.source.beside.len();
        self.source.beside = "";
        let mut pieces = self.pieces(&mut walk, message.speaker);
        let metadata = walk.member(r#","metadata":"#).unwrap_or_default();
        self.source.beside =
            walk.rest().get(..walk.rest().len().saturating_sub(own_bytes)).unwrap_or_default();
        let has_blank = self.drop_blanks(&mut pieces);
        let beside = self.source.beside;
        let names_call = || [beside, metadata].iter().any(|fields| member(fields, "tool_call_id").is_some());
        if pieces.is_empty() && member(beside, "erased") == Some("true") {
            // Only windows with `"pairing": "off"` have such a message. It counts as left out.
            message.follows = false;
        } else if message.speaker == Speaker::Tool && (has_blank || !pieces.is_empty() || names_call()) {
            self.tool_message(&mut pieces, metadata, message);
        } else if has_blank && pieces.is_empty() {
            self.notes.add(message.seq, Change::EmptyMessage);
        }
        pieces
    }

    /// Reads the list of parts that is next.
    fn pieces(&mut self, walk: &mut Walk<'a>, speaker: Speaker) -> Vec<MessagePart<'a>> {
        let mut pieces = Vec::new();
        if !walk.enter(b'[') {
            walk.value();
            return pieces;
        }
        let mut part = mem::take(&mut self.part);
        let mut prose = Prose::new(self.source.format() == Some(Format::Gemini));
        while walk.has_item() {
            let (start, first) = (walk.next_start(), pieces.len());
            if let Some(text) = plain_text(walk) {
                pieces.push(MessagePart::made(Block::Text(Cow::Borrowed(text))));
            } else if part.refill(walk) {
                self.part(walk.since(start), &mut part, &mut pieces);
            } else {
                walk.value();
            }
            if speaker == Speaker::Assistant {
                prose.add(walk.since(start), &mut pieces, first);
            }
        }
        self.part = part;
        pieces
    }

    /// Removes blank texts, which providers reject. Returns whether there were any. White space between two
    /// texts is part of what was said: Claude writes it between citations, and accepts it back.
    fn drop_blanks(&mut self, pieces: &mut Vec<MessagePart<'a>>) -> bool {
        fn text<'p>(piece: Option<&'p MessagePart<'_>>) -> Option<&'p str> {
            if let Block::Text(text) = &piece?.block { Some(text) } else { None }
        }
        if !pieces.iter().any(|piece| text(Some(piece)).is_some_and(is_blank)) {
            return false;
        }
        let mut rest = mem::take(pieces).into_iter().peekable();
        while let Some(piece) = rest.next() {
            let Some(blank) = text(Some(&piece)).filter(|text| is_blank(text)) else {
                pieces.push(piece);
                continue;
            };
            if let Some(next) = rest.peek_mut().filter(|_| blank != "\"\"") {
                next.continues &= piece.continues;
            }
            let Some(before) = text(pieces.last())
                .filter(|_| blank != "\"\"" && text(rest.peek()).is_some_and(|next| !is_blank(next)))
            else {
                continue;
            };
            let joined = format!("\"{}{}\"", inner(before), inner(blank));
            if self.source.only_format() == Some(self.target.format) {
                pieces.push(piece);
            } else if let Some(last) = pieces.last_mut() {
                last.set(&["text"], Some(&joined));
                last.block = Block::Text(Cow::Owned(joined));
            }
        }
        true
    }
}

impl<'a> Source<'a> {
    /// `end` is the end of the stored form. What is before the server's own fields becomes `beside`.
    fn new(seq: u64, body: &'a str, end: &'a str) -> Source<'a> {
        let (end, sent_as) = last_field(end, r#","sent_as":"#, SentAs::parse);
        let (beside, sent_format) = last_field(end, r#","sent_format":"#, Format::parse);
        Source { seq, body, beside, sent_as, sent_format, shape: None, is_directive: false }
    }

    /// The format of the message, if the client named it or the place of its parts shows it.
    fn format(&self) -> Option<Format> {
        self.sent_format.or(match self.sent_as {
            Some(SentAs::BareParts) => Some(Format::Gemini),
            Some(SentAs::BareContent) => Some(Format::Bedrock),
            Some(SentAs::Item) => Some(Format::OpenaiResponses),
            _ => None,
        })
    }

    fn shape(&mut self) -> Option<Shape> {
        self.shape = self.shape.or_else(|| Some(Shape::of(&Stored::read(self.body)?)));
        self.shape
    }

    /// The format of the message, if it can be of only one.
    fn only_format(&mut self) -> Option<Format> {
        self.format().or_else(|| self.shape()?.only())
    }
}

/// Splits off the last field, if it has this name and a string that `parse` accepts.
fn last_field<'a, T>(fields: &'a str, name: &str, parse: fn(&str) -> Option<T>) -> (&'a str, Option<T>) {
    let split = || {
        let open = fields.strip_suffix('"')?;
        let (before, value) = open.split_at(memchr::memrchr(b'"', open.as_bytes())?);
        Some((before.strip_suffix(name)?, Some(parse(&value[1..])?)))
    };
    split().unwrap_or((fields, None))
}

/// Who speaks in this role, and whether that is the role `developer`. `None` for an unknown role.
#[inline]
fn speaker(role: &[u8]) -> Option<(Speaker, bool)> {
    Some((Speaker::of(role)?, role.eq_ignore_ascii_case(b"developer")))
}

/// Whether a text that begins with this byte cannot be blank: it begins neither white space nor an escape.
fn is_visible(byte: u8) -> bool {
    matches!(byte, b'!' | b'#'..=b'[' | b']'..=b'~' | 0xc3..=0xe0 | 0xe4..)
}

/// Passes the part that is next, if it is only a text, as most are. Returns the text. [`Reader::part`] would
/// read the same, but takes longer.
fn plain_text<'a>(walk: &mut Walk<'a>) -> Option<&'a str> {
    let mut ahead = walk.clone();
    let text = ahead.pass(r#"{"type":"text","text":"#).then(|| ahead.value())?;
    let is_alone = text.starts_with('"') && ahead.pass("}");
    is_alone.then(|| {
        *walk = ahead;
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_of_one_text_has_no_parts() {
        let text = |parts: &str, beside: &str| {
            let body = format!(r#""role":"user","parts":{parts},"metadata":{{}}{beside}"#);
            let shown = Shown { seq: 1, to_seq: None, body: body.as_bytes() };
            match Reader::new(Format::OpenaiChat.into(), 0).next(&shown).unwrap() {
                (_, Content::Text(text)) => Some(String::from_utf8(text.to_vec()).unwrap()),
                _ => None,
            }
        };
        let part = r#"[{"type":"text","text":"a \"b\" é"}]"#;
        assert_eq!(text(part, "").unwrap(), r#""a \"b\" é""#);
        assert_eq!(text(part, r#","name":"x""#), text(part, ""));
        for other in [
            r#"[{"type":"text","text":"a","n":""}]"#,
            r#"[{"type":"text","text":"a"},{"type":"text","text":"b"}]"#,
            r#"[{"type":"text","text":null}]"#,
            r#"[{"type":"text","text":" "}]"#,
            r#"[{"type": "text","text":"a"}]"#,
            "[]",
            "null",
        ] {
            assert_eq!(text(other, ""), None, "{other}");
        }
    }

    #[test]
    fn white_space_and_escapes_are_not_taken_for_visible() {
        for char in ('\0'..=char::MAX).filter(|char| char.is_whitespace() || matches!(char, '"' | '\\')) {
            assert!(!is_visible(char.to_string().as_bytes()[0]), "{char:?}");
        }
    }
}
