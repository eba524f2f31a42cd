//! Reads stored messages into the neutral form, in one pass over each.
//!
//! There is one reader for all formats, because providers differ more in names than in meaning. The reader
//! knows the format of the request, and leaves out with a note what that format cannot carry.

mod extra_fields;
pub(crate) mod media;
mod native;
mod part;
mod prose;
mod reasoning;
mod result_content;
mod tools;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::mem;

use self::prose::{Prose, append_text, last_text};
use super::block::{Block, MessagePart};
use super::note::{Change, Notes};
use super::{Section, Shown, Target, Unready};
use crate::Format;
use crate::json::fields::{Object, is_blank, scalar};
use crate::json::{Walk, fields_of, get_field, string_len};
use crate::providers::ai_sdk::async_tools;
use crate::providers::ai_sdk::v4::{self, Outside};
use crate::stored::shape::Shape;
use crate::stored::timed;
use crate::stored::{SentAs, Stored};
pub(crate) use fastpaca_conversation::Speaker;
use fastpaca_conversation::{ToolRef, inspect_part};

/// What a request needs to know about a message besides its content.
#[derive(Clone, Debug)]
pub(crate) struct Message<'a> {
    pub(crate) seq: u64,
    /// The length of its stored form.
    pub(crate) bytes: usize,
    pub(crate) speaker: Speaker,
    /// Whether it is a system message with the role `developer`.
    pub(crate) developer: bool,
    /// Whether it is a system message that only works in that role, such as one that adds a tool.
    pub(crate) is_directive: bool,
    /// Whether it is a system message that only loads tools, and the model accepts that.
    pub(crate) loads_tools: bool,
    /// Whether it is from a summary.
    pub(crate) summary: bool,
    /// Whether the message with the previous seq is shown too. Also false if this message was redacted and
    /// nothing of it is left, so that the next turn counts it as missing.
    pub(crate) follows: bool,
    /// Whether the message differs from what its provider returned.
    pub(crate) is_changed: bool,
    /// Whether its parts were sent as a list in `content`.
    pub(crate) listed: bool,
    /// Whether its parts begin with an empty text.
    pub(crate) begins_empty: bool,
    /// The extra fields that go into the request, each after a comma.
    pub(crate) fields: Cow<'a, str>,
}

#[derive(Clone, Debug)]
pub(crate) enum Content<'a> {
    /// A single text that is not only whitespace, as a JSON string. Its UTF-8 was checked when it was
    /// appended.
    Text(&'a [u8]),
    Pieces(Vec<MessagePart<'a>>),
}

/// The message that is being read.
#[derive(Default, Debug)]
pub(crate) struct Source<'a> {
    pub(crate) seq: u64,
    /// Its stored form. Empty for a message of one text.
    body: &'a str,
    /// Its extra fields: all fields after its metadata, except the server's own `sent_format` and `sent_as`.
    extra: &'a str,
    sent_as: Option<SentAs>,
    sent_format: Option<Format>,
    /// Computed on first use, because few messages need it.
    shape: Option<Shape>,
    /// See [`Source::is_result`]. Computed on first use.
    is_result: Option<bool>,
    is_directive: bool,
    loads_tools: bool,
    /// Whether it is a `UIMessage` with [asynchronous tools](async_tools).
    has_async_tools: bool,
}

/// Reads the messages of a window, one after the other.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    pub(crate) notes: Notes<'a>,
    /// Whether the request keeps signed reasoning, which is bound to the messages before it.
    pub(crate) has_signed_reasoning: bool,
    pub(crate) target: Target,
    /// The seq up to which signed reasoning is invalid. See [`RequestInput`](super::RequestInput).
    rebound: u64,
    /// Whether [timed] messages get the line with their time.
    shows_times: bool,
    /// The current message's time line, until it is added to the content.
    time_line: Option<String>,
    /// The seq of the previous message. 0 after a summary, which no message follows directly.
    last_seq: u64,
    pub(crate) source: Source<'a>,
    /// The ids of calls that a provider ran itself, to tell their results from those of the client's tools.
    served: BTreeSet<Cow<'a, str>>,
    /// A buffer for the fields of a part, reused to avoid allocations.
    part: Object<'a>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(target: Target, rebound: u64) -> Reader<'a> {
        let (notes, source, served, part) = Default::default();
        Reader {
            notes,
            has_signed_reasoning: false,
            target,
            rebound,
            shows_times: false,
            time_line: None,
            last_seq: 0,
            source,
            served,
            part,
        }
    }

    /// Sets whether [timed] messages get the line with their time. Off by default, since only a model reads
    /// that line.
    pub(crate) fn with_times(self, shows_times: bool) -> Reader<'a> {
        Reader { shows_times, ..self }
    }

    /// Skips the messages of a reused section. Returns whether it directly follows the previous message.
    pub(crate) fn skip_section(&mut self, section: &Section) -> bool {
        let follows = section.first_seq == self.last_seq + 1;
        self.last_seq = section.last_seq;
        self.has_signed_reasoning |= section.has_signed_reasoning;
        follows
    }

    #[inline]
    pub(crate) fn next(&mut self, shown: &Shown<'a>) -> Result<(Message<'a>, Content<'a>), Unready> {
        let mut message = Message {
            seq: shown.seq,
            bytes: shown.body.len(),
            speaker: Speaker::User,
            developer: false,
            is_directive: false,
            loads_tools: false,
            summary: shown.to_seq.is_some(),
            follows: shown.seq == self.last_seq + 1,
            is_changed: false,
            listed: false,
            begins_empty: false,
            fields: Cow::Borrowed(""),
        };
        // The messages that a summary replaces are not shown. So the next message does not follow directly.
        self.last_seq = if message.summary { 0 } else { shown.seq };
        let mut content = match self.one_text(shown.body, &mut message) {
            Some(content) => content,
            None => {
                let body = std::str::from_utf8(shown.body);
                let body = body.map_err(|error| Unready::Damaged { seq: shown.seq, error })?;
                Content::Pieces(self.any_parts(body, &mut message))
            }
        };
        if !self.source.extra.is_empty() {
            self.extra_fields(&mut message, &mut content);
        }
        message.listed = self.source.sent_as == Some(SentAs::Content);
        if self.target.format == Format::GeminiInteractions {
            // Only a `system_input` step shows that the model accepts instructions among the messages.
            self.source.is_directive = self.source.is_step();
        }
        message.is_directive = self.source.is_directive && message.speaker == Speaker::System;
        message.loads_tools = self.source.loads_tools && message.speaker == Speaker::System;
        Ok((message, content))
    }

    /// The fast path for a message with a single text, as most are. Returns `None` for any other message,
    /// which [`Self::any_parts`] then reads.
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
            // In OpenAI Responses, the texts in a `content` list of these roles have the type `input_text`.
            Speaker::System | Speaker::User => {
                input.is_none() || self.source.sent_as == Some(SentAs::Content)
            }
        };
        let is_plain = fits && (is_visible(text[1]) || !is_blank(std::str::from_utf8(text).ok()?));
        is_plain.then_some(Content::Text(text))
    }

    /// Reads any message.
    fn any_parts(&mut self, body: &'a str, message: &mut Message<'a>) -> Vec<MessagePart<'a>> {
        // The order of fields in the stored form is fixed, so no names have to be compared.
        let mut walk = Walk::new(body);
        let role = walk.get_field(r#""role":"#).and_then(scalar).unwrap_or_default();
        (message.speaker, message.developer) = speaker(role.as_bytes()).unwrap_or_else(|| {
            self.notes.about(message.seq, Change::UnknownRole, role.clone());
            (Speaker::User, false)
        });
        walk.pass(r#","parts":"#);
        message.begins_empty = walk.rest().starts_with(r#"[{"type":"text","text":""}"#);
        // The server's own fields at the end of the message say how to read its parts, so read them first.
        self.source = Source::new(message.seq, body, body);
        let own_bytes = body.len() - self.source.extra.len();
        self.source.extra = "";
        let mut pieces = self.pieces(&mut walk, message.speaker);
        let metadata = walk.get_field(r#","metadata":"#).unwrap_or_default();
        self.source.extra =
            walk.rest().get(..walk.rest().len().saturating_sub(own_bytes)).unwrap_or_default();
        let had_whitespace = self.drop_whitespace(&mut pieces);
        let extra = self.source.extra;
        if self.shows_times {
            self.time_line = timed::line(&role, metadata, || get_field(extra, "created_at"));
        }
        if self.source.has_async_tools && message.speaker == Speaker::Assistant {
            pieces = async_tools::replay(pieces);
        }
        let names_call =
            || [extra, metadata].iter().any(|fields| get_field(fields, "tool_call_id").is_some());
        if pieces.is_empty() && get_field(extra, "erased") == Some("true") {
            // This redacted message has no content left, which occurs only with `"pairing": "off"`. It counts
            // as missing.
            message.follows = false;
        } else if message.speaker == Speaker::Tool && (had_whitespace || !pieces.is_empty() || names_call()) {
            self.tool_message(&mut pieces, metadata, message);
        } else if had_whitespace && pieces.is_empty() && self.source.outside(message.speaker).is_none() {
            self.notes.add(message.seq, Change::EmptyMessage);
        }
        pieces
    }

    /// Reads the list of parts at the position of `walk`.
    fn pieces(&mut self, walk: &mut Walk<'a>, speaker: Speaker) -> Vec<MessagePart<'a>> {
        let mut pieces = Vec::new();
        if !walk.enter(b'[') {
            walk.value();
            return pieces;
        }
        let mut part = mem::take(&mut self.part);
        let mut prose = Prose::new(self.source.format().is_some_and(Format::is_googles));
        while walk.has_item() {
            let start = walk.next_start();
            let first = pieces.len();
            if let Some(text) = plain_text(walk) {
                pieces.push(MessagePart::made(Block::Text(Cow::Borrowed(text))));
            } else if part.refill(walk) {
                if speaker == Speaker::Assistant && part.is("type", r#""fallback""#) {
                    abandon(&mut pieces);
                }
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

    /// Removes texts that are empty or only whitespace, which providers reject. Returns whether there were
    /// any. Whitespace between two texts is kept: Claude writes it between citations. Only Bedrock rejects it
    /// as a part of its own.
    fn drop_whitespace(&mut self, pieces: &mut Vec<MessagePart<'a>>) -> bool {
        fn text<'p>(piece: Option<&'p MessagePart<'_>>) -> Option<&'p str> {
            if let Block::Text(text) = &piece?.block { Some(text) } else { None }
        }
        if !pieces.iter().any(|piece| text(Some(piece)).is_some_and(is_blank)) {
            return false;
        }
        let mut rest = mem::take(pieces).into_iter().peekable();
        while let Some(piece) = rest.next() {
            let Some(whitespace) = text(Some(&piece)).filter(|text| is_blank(text)) else {
                pieces.push(piece);
                continue;
            };
            if let Some(next) = rest.peek_mut()
                && whitespace != "\"\""
            {
                next.continues &= piece.continues;
            }
            let has_words = |piece: Option<&MessagePart<'_>>| {
                piece.and_then(last_text).is_some_and(|text| !is_blank(text))
            };
            if whitespace == "\"\"" || !has_words(pieces.last()) || !has_words(rest.peek()) {
                continue;
            }
            let format = self.target.format;
            if format != Format::Bedrock && self.source.only_format() == Some(format) {
                pieces.push(piece);
            } else if let Some(last) = pieces.last_mut() {
                append_text(last, whitespace);
            }
        }
        true
    }
}

impl<'a> Source<'a> {
    /// `end` is a suffix of the stored form. The server's own fields are split off it, and the rest becomes
    /// `extra`.
    fn new(seq: u64, body: &'a str, end: &'a str) -> Source<'a> {
        let (end, sent_as) = last_field(end, r#","sent_as":"#, SentAs::parse);
        let (extra, sent_format) = last_field(end, r#","sent_format":"#, Format::parse);
        Source { seq, body, extra, sent_as, sent_format, ..Source::default() }
    }

    /// The format of the message, if the client named it or the way its parts were sent shows it.
    fn format(&self) -> Option<Format> {
        self.sent_format.or(match self.sent_as {
            Some(SentAs::BareParts) => Some(Format::Gemini),
            Some(SentAs::BareContent) => Some(Format::Bedrock),
            Some(SentAs::Item) => Some(Format::OpenaiResponses),
            Some(SentAs::Step | SentAs::StepContent) => Some(Format::GeminiInteractions),
            _ => None,
        })
    }

    fn is_step(&self) -> bool {
        self.sent_as.is_some_and(SentAs::is_step)
    }

    fn shape(&mut self) -> Option<Shape> {
        self.shape = self.shape.or_else(|| Some(Shape::of(&Stored::read(self.body)?)));
        self.shape
    }

    /// Whether the parts together are the result of a tool, as in a `tool` message of Chat Completions.
    fn is_result(&mut self) -> bool {
        let is_content = |part: &&str| {
            inspect_part(part).is_ok_and(|facts| facts.tool == ToolRef::None && !facts.kind.decides_a_call())
        };
        let is_result = |stored: Stored<'_>| {
            Speaker::of(stored.role.as_bytes()) == Some(Speaker::Tool) && stored.parts.iter().all(is_content)
        };
        *self.is_result.get_or_insert_with(|| Stored::read(self.body).is_some_and(is_result))
    }

    /// What a message of AI SDK 4 has outside its parts.
    fn outside(&self, speaker: Speaker) -> Option<Outside<'a>> {
        // `body` is empty for a message of one text.
        let is_one_text = || Stored::read(self.body).is_none_or(|stored| v4::is_one_text(&stored.parts));
        Outside::of(speaker, is_one_text, fields_of(self.extra))
    }

    /// The format of the message, if it is known or only one format has this shape.
    fn only_format(&mut self) -> Option<Format> {
        self.format().or_else(|| self.shape()?.only())
    }
}

/// Removes the reasoning and the calls of a model that has declined to finish its reply. Claude rejects them
/// before a `fallback` block, and nobody runs such a call.
fn abandon(pieces: &mut [MessagePart<'_>]) {
    for piece in pieces.iter_mut().filter(|piece| matches!(piece.block, Block::Thought(_) | Block::Call(_))) {
        piece.block = Block::Removed;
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

/// Whether a text that begins with this byte certainly has more than whitespace: the byte begins neither
/// whitespace nor an escape.
fn is_visible(byte: u8) -> bool {
    matches!(byte, b'!' | b'#'..=b'[' | b']'..=b'~' | 0xc3..=0xe0 | 0xe4..)
}

/// The fast path for a part with only a text, as most are: advances `walk` past it and returns the text.
/// [`Reader::part`] would read the same, but takes longer.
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
        let text = |parts: &str, extra: &str| {
            let body = format!(r#""role":"user","parts":{parts},"metadata":{{}}{extra}"#);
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
    fn whitespace_and_escapes_do_not_count_as_visible() {
        for char in ('\0'..=char::MAX).filter(|char| char.is_whitespace() || matches!(char, '"' | '\\')) {
            assert!(!is_visible(char.to_string().as_bytes()[0]), "{char:?}");
        }
    }
}
