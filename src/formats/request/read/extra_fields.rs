//! Decides which of a message's extra fields go into the request. Extra fields are those other than its role,
//! parts and metadata.

use std::borrow::Cow;

use super::super::Target;
use super::super::block::{Block, MessagePart};
use super::super::note::Change;
use super::tools::RESULT_FIELDS;
use super::{Content, Message, Reader, Speaker};
use crate::Format;
use crate::json::fields::{content, inner, is_empty, literal};
use crate::json::{Field, fields_of, get_field};
use crate::providers::ai_sdk::v4::WITHHELD;
use crate::stored::date::is_date;
use crate::stored::shape::{self, Purpose};
use crate::stored::{SentAs, kind};

impl<'a> Reader<'a> {
    pub(super) fn extra_fields(&mut self, message: &mut Message<'a>, own_content: &mut Content<'a>) {
        let extra = self.source.extra;
        if message.speaker == Speaker::Assistant
            && self.source.sent_as == Some(SentAs::Content)
            && shape::is_response(|name| get_field(extra, name))
        {
            return;
        }
        let outside = self.source.outside(message.speaker);
        if let Some(outside) = outside {
            self.add_outside(outside, own_content);
        }
        let is_read = |field: &Field<'_>| outside.is_some_and(|outside| field.name == outside.field());
        let mut kept = String::new();
        for field in fields_of(extra).filter(|field| field.value != "null" && !is_read(field)) {
            if field.name == "name" {
                kept.extend(self.name(field.value, message.speaker, own_content));
            } else if self.keeps(&field, message.speaker) {
                kept.extend([",", field.text]);
            }
        }
        message.fields = Cow::Owned(kept);
        // A timed message has metadata, so it never takes the fast path of `Content::Text`.
        if let (Some(line), Content::Pieces(pieces)) = (self.time_line.take(), own_content) {
            put_time_first(&line, pieces);
        }
    }

    /// Whether a field goes into the request. Adds a note if leaving it out loses information.
    fn keeps(&mut self, field: &Field<'a>, speaker: Speaker) -> bool {
        let source = &mut self.source;
        let format = self.target.format;
        let name = &*field.name;
        let is_value = || source.sent_as == Some(SentAs::Beside) && !field.value.starts_with(['"', '[']);
        if name == "content" && speaker != Speaker::Tool && is_value() {
            self.notes.add(source.seq, Change::ContentAsText);
        }
        let is_part = match name {
            "content" | "tool_call_id" => true,
            // These fields were read as parts. OpenAI rejects them in a message without content, and stores
            // audio only briefly.
            "refusal" | "audio" | "function_call" => source.sent_as == Some(SentAs::Beside),
            "tools" if speaker == Speaker::System => source.sent_as == Some(SentAs::Beside),
            _ => speaker == Speaker::Tool && RESULT_FIELDS.iter().any(|names| names.contains(&name)),
        };
        if is_part || name == "erased" || is_date(field) {
            return false;
        }
        let change = match shape::of_field(name, field.value) {
            _ if field.value == WITHHELD => Change::Unplanned,
            Some((_, Purpose::Bookkeeping)) => return false,
            // OpenAI rejects ids that are not like its own, such as that of a `UIMessage`.
            Some((_, Purpose::Envelope)) if name == "id" => {
                let is_own = || field.value.starts_with("\"msg") || get_field(source.extra, "type").is_some();
                return format == Format::OpenaiResponses && is_own();
            }
            Some((_, Purpose::Envelope)) => return format == Format::OpenaiResponses,
            // Mistral rejects fields that it does not know, even empty ones.
            _ if self.target.strict && is_empty(field.value) => return false,
            Some((formats, Purpose::Request)) if formats.has(format) => {
                source.is_directive |= format == Format::Anthropic;
                return true;
            }
            // Drop a system message's unknown fields here, since the fallback's steps never rewrite system
            // messages.
            None if self.target.is_fallback && speaker == Speaker::System => Change::ForeignField,
            None if source.sent_format == Some(format) => return true,
            None if source.is_step() && format == Format::GeminiInteractions => return true,
            None if source.sent_format.is_none() && !source.is_step() => Change::UnnamedField,
            _ => Change::ForeignField,
        };
        if !is_empty(field.value) {
            self.notes.about(source.seq, change, field.name.clone());
        }
        false
    }

    /// Returns the `name` field for the request, if its format has one. Otherwise puts the name before the
    /// text, or notes that it is left out.
    fn name(&mut self, json: &'a str, speaker: Speaker, own_content: &mut Content<'a>) -> Option<String> {
        let seq = self.source.seq;
        let name = content(json).filter(|name| !name.is_empty())?;
        let Target { format, strict, names, is_fallback, .. } = self.target;
        let has_field = format == Format::OpenaiChat && (!strict || speaker == Speaker::Tool);
        // A strict request and a fallback join the messages of several speakers, so a `name` field would be
        // wrong.
        if has_field && (!is_fallback || speaker == Speaker::Tool) {
            let is_rejected = |char: char| char.is_whitespace() || "<|\\/>".contains(char);
            let accepted = name.replace(is_rejected, "_");
            if accepted != name {
                self.notes.about(seq, Change::Name, name);
            }
            return Some(format!(r#","name":{}"#, literal(&accepted)));
        }
        match speaker {
            Speaker::Tool => {}
            _ if names || has_field => put_name_first(inner(json), own_content),
            _ => self.notes.add(seq, Change::SpeakerName),
        }
        None
    }
}

/// Puts `NAME: ` before the first text, or before the media of a message that has none.
fn put_name_first(name: &str, own_content: &mut Content<'_>) {
    if let Content::Text(text) = *own_content {
        *own_content = Content::Pieces(vec![MessagePart::made(Block::Text(String::from_utf8_lossy(text)))]);
    }
    if let Content::Pieces(pieces) = own_content
        && let Some(first) = pieces.iter().position(is_text_or_media)
    {
        put_before(&format!("{name}: "), "", pieces, first);
    }
}

/// Puts the line of a [timed](crate::stored::timed) message before its first text or file.
fn put_time_first(line: &str, pieces: &mut Vec<MessagePart<'_>>) {
    // With a guardrail on Bedrock, the user's text is inside a part that is copied whole.
    let is_content = |piece: &MessagePart<'_>| is_text_or_media(piece) || kind(&piece.raw) == "guardContent";
    if let Some(first) = pieces.iter().position(is_content) {
        put_before(line, "\\n", pieces, first);
    }
}

fn is_text_or_media(piece: &MessagePart<'_>) -> bool {
    matches!(piece.block, Block::Text(_) | Block::Media(_))
}

/// Joins a label to the text at position `at`, or inserts it as a text before any other part. The label and
/// the separator must be escaped for JSON.
fn put_before(label: &str, separator: &str, pieces: &mut Vec<MessagePart<'_>>, at: usize) {
    let piece = &mut pieces[at];
    if let Block::Text(text) = &piece.block {
        let text = format!("\"{label}{separator}{}\"", inner(text));
        piece.set(&["text"], Some(&text));
        piece.block = Block::Text(Cow::Owned(text));
    } else {
        pieces.insert(at, MessagePart::made(Block::Text(Cow::Owned(format!("\"{label}\"")))));
    }
}
