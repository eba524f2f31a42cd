//! Reads one part of a message: what it means, and whether it can be copied into the request.

use std::borrow::Cow;

use super::super::block::{Block, MessagePart};
use super::super::media::Body;
use super::super::note::Change;
use super::Reader;
use super::media::{kind_of_part, mcp_blob, media};
use super::reasoning::is_reasoning;
use super::result_content::is_accepted;
use crate::Format;
use crate::json::fields::{Object, is_blank, is_spelling, json_as_text};
use crate::json::{fields_of, get_field, items};
use crate::providers::ai_sdk::async_tools::RUNNING;
use crate::stored::bare::{self, SENT_TYPE};
use crate::stored::shape;
use crate::stored::{self, SentAs};
use fastpaca_conversation::REDACTED_PART;

/// Fields that say nothing to a model, so that a translation drops them without a note.
const ENVELOPE: [&str; 8] = ["type", SENT_TYPE, "id", "status", "state", "index", "caller", "created_by"];
/// Wrappers that are nested deeper are shown as JSON. Each level scans its content again.
const DEPTH_MAX: u8 = 4;

/// Where a nested text or file is: inside a result or a wrapper.
#[derive(Clone, Copy)]
pub(super) struct Nesting {
    /// Whether the part around it is copied.
    pub(super) is_native: bool,
    pub(super) depth: u8,
}

impl<'a> Reader<'a> {
    /// Reads a part, and adds to `out` what goes into the request: nothing, the part, or the content of a
    /// wrapper.
    pub(super) fn part(&mut self, raw: &'a str, part: &mut Object<'a>, out: &mut Vec<MessagePart<'a>>) {
        let seq = self.source.seq;
        let kind = part.text(&["type"]).unwrap_or_default();
        let is_item = matches!(self.source.sent_as, Some(SentAs::Item | SentAs::Step)) && kind != "text"
            || self.source.sent_as.is_none() && shape::is_item(&kind);
        if !is_item && self.interface_part(raw, kind.clone(), part, out) {
            return;
        }
        let is_native = self.is_native(&kind, part);
        let stored = raw;
        let raw = if is_native { self.for_request(raw, &kind, part) } else { Cow::Borrowed(raw) };
        let sent_type = part.text(&[SENT_TYPE]);
        part.open(&kind);
        let block = match self.tool(&kind, sent_type, part, is_native, is_item) {
            Some(block) => block,
            None if is_reasoning(&kind, part) => match self.thought(&kind, part, is_native) {
                Ok(thought) => Block::Thought(thought),
                Err(change) => return self.notes.add(seq, change),
            },
            // Gemini sometimes sends an empty part, but rejects such a part in a request.
            None if kind == "thoughtSignature" && !is_signed(part) => return,
            // Gemini also signs empty texts, and a signed text must stay.
            None if is_native
                && kind == "text"
                && is_signed(part)
                && part.literal(&["text"]).is_some_and(is_blank) =>
            {
                Block::Opaque
            }
            None if is_native && is_wrapper(&kind, part) => Block::Opaque,
            None => match self.content(&kind, part, Nesting { is_native, depth: 0 }, out) {
                Ok(Some(block)) => block,
                Ok(None) => return,
                Err(Unknown) if !is_item && self.becomes_text(&kind, part, is_native) => {
                    return out.push(self.part_as_text(stored, kind));
                }
                Err(Unknown) if is_native => {
                    self.source.is_directive |= kind != "cachePoint";
                    Block::Opaque
                }
                Err(Unknown) => return self.notes.about(seq, Change::ForeignPart, kind),
            },
        };
        match block {
            _ if is_native => {}
            Block::Served(_) => return self.notes.add(seq, Change::ForeignTool),
            Block::Permission { .. } | Block::Permitted { .. } | Block::Opaque => {
                return self.notes.about(seq, Change::ForeignPart, kind);
            }
            _ => self.note_unread(part),
        }
        let fields = || if let Cow::Owned(raw) = &raw { fields_of(raw).count() } else { part.iter().count() };
        let is_plain = kind == "text" && fields() == 2;
        out.push(MessagePart {
            raw,
            is_native: is_native && !is_plain,
            is_item: is_item && is_native,
            ..MessagePart::made(block)
        });
    }

    /// Whether a part that is neither a text nor a file is sent as JSON text. See
    /// [`result_content`](super::result_content).
    fn becomes_text(&mut self, kind: &str, part: &Object<'a>, is_native: bool) -> bool {
        if self.source.is_result() {
            !(is_native && is_accepted(self.target.format, part))
        } else {
            !is_native && kind == "resource_link"
        }
    }

    /// Reads the parts that only a `UIMessage` has. Returns whether this is one.
    fn interface_part(
        &mut self,
        raw: &'a str,
        kind: Cow<'a, str>,
        part: &mut Object<'a>,
        out: &mut Vec<MessagePart<'a>>,
    ) -> bool {
        match &*kind {
            "step-start" => {
                self.source.has_async_tools |= self.target.replays_async_tools() && part.has(RUNNING);
                out.push(MessagePart { raw: Cow::Borrowed(raw), ..MessagePart::made(Block::Step) });
            }
            "steering-message" => {
                out.push(MessagePart::made(Block::Steering));
                for raw in items(part.any(&["parts"]).unwrap_or_default()) {
                    let is_content = matches!(&*stored::kind(raw), "text" | "file");
                    if let Some(mut content) = Object::read(raw).filter(|_| is_content) {
                        self.part(raw, &mut content, out);
                    }
                }
                out.push(MessagePart::made(Block::Step));
            }
            REDACTED_PART => {}
            "tool-call" | "tool-result" | "tool-approval-request" | "tool-approval-response"
                if !part.has("state") =>
            {
                return false;
            }
            tool if tool == "dynamic-tool" || tool.starts_with("tool-") => self.ui_tool(tool, part, out),
            other if other == "source" || other.starts_with("data-") || other.starts_with("source-") => {
                self.notes.about(self.source.seq, Change::InterfacePart, kind);
            }
            _ => return false,
        }
        true
    }

    /// Reads a text or a file. The content of a wrapper is added to `out` instead.
    fn content(
        &mut self,
        kind: &str,
        part: &mut Object<'a>,
        nesting: Nesting,
        out: &mut Vec<MessagePart<'a>>,
    ) -> Result<Option<Block<'a>>, Unknown> {
        if is_wrapper(kind, part) && nesting.depth < DEPTH_MAX {
            part.open("source");
            let before = out.len();
            let inside = Nesting { is_native: false, depth: nesting.depth + 1 };
            if let Some(guarded) = part.any(&["guardContent"]) {
                self.nested(guarded, inside, out);
            } else if let Some(content) = part.any(&["content"]) {
                let alone = content.starts_with('"').then_some(content);
                alone.into_iter().chain(items(content)).for_each(|item| _ = self.nested(item, inside, out));
                if !nesting.is_native {
                    self.note_unread(part);
                }
            }
            return if out.len() > before { Ok(None) } else { Err(Unknown) };
        }
        if kind == "resource"
            && let Some(media) = mcp_blob(part)
        {
            return Ok(Some(Block::Media(Box::new(media))));
        }
        if let Some(media_kind) = kind_of_part(kind) {
            ["source", "s3Location", "data"].into_iter().for_each(|name| _ = part.open(name));
            let media = media(media_kind, part);
            // A tool may also return a list of files without their content, which is data like any other.
            let is_data = matches!(media.body, Body::Stored)
                && !part.has("file_id")
                && (nesting.depth > 0 || !nesting.is_native && self.source.is_result());
            return if is_data { Err(Unknown) } else { Ok(Some(Block::Media(Box::new(media)))) };
        }
        // Another product's part with a `text` has more that its tool wants the model to read.
        let is_text = kind.contains("text") || matches!(kind, "refusal" | "resource");
        if !is_text && (nesting.depth > 0 || self.source.is_result()) {
            return Err(Unknown);
        }
        let text = part.literal(if kind == "refusal" { &["refusal"] } else { &["text"] });
        text.map(|text| Some(Block::Text(Cow::Borrowed(text)))).ok_or(Unknown)
    }

    /// Reads an item of a result or a wrapper. Anything but a text or a file is shown as its JSON. Returns
    /// whether it is or has a text or a file.
    pub(super) fn nested(&mut self, raw: &'a str, nesting: Nesting, out: &mut Vec<MessagePart<'a>>) -> bool {
        let Some(mut part) = Object::read(raw) else {
            let text = if raw.starts_with('"') { Cow::Borrowed(raw) } else { Cow::Owned(json_as_text(raw)) };
            out.push(MessagePart::made(Block::Text(text)));
            return false;
        };
        let kind = part.text(&["type"]).unwrap_or_else(|| bare::bedrock(raw));
        // The AI SDK no longer accepts `media`, nor a tagged link from JSON.
        let is_outdated = kind == "media" || kind == "file" && raw.contains("\"url\"");
        let is_native = nesting.is_native && !(is_outdated && self.target.format == Format::AiSdk);
        part.open(&kind);
        let (block, is_known) = match self.content(&kind, &mut part, nesting, out) {
            Ok(Some(block)) => (block, true),
            Ok(None) => return true,
            Err(Unknown) => match part.any(&["json"]).filter(|_| kind == "json") {
                Some(json) => (Block::Text(Cow::Owned(json_as_text(json))), true),
                None if is_native => (Block::Text(Cow::Owned(json_as_text(raw))), false),
                None => {
                    let (block, had_file) = self.json_text(raw);
                    out.push(MessagePart { raw: Cow::Borrowed(raw), ..MessagePart::made(block) });
                    return had_file;
                }
            },
        };
        if is_known && !nesting.is_native && kind != "json" {
            self.note_unread(&part);
        }
        out.push(MessagePart { raw: Cow::Borrowed(raw), is_native, ..MessagePart::made(block) });
        is_known
    }

    /// Notes the fields of a translated part that the reader has not used.
    pub(crate) fn note_unread(&mut self, part: &Object<'a>) {
        for name in
            part.unread().filter(|name| !ENVELOPE.contains(&name.as_ref()) && !name.starts_with("parsed"))
        {
            self.notes.about(self.source.seq, Change::ForeignField, name.clone());
        }
    }
}

/// The error for a part that is neither a text nor a file.
struct Unknown;

/// Whether a part holds texts and files as its content.
fn is_wrapper(kind: &str, part: &Object<'_>) -> bool {
    match kind {
        "search_result" | "searchResult" | "citationsContent" | "guardContent" => true,
        "compaction" => part.has("content"),
        "document" => {
            let source = part.iter().find(|(name, _)| *name == "source").map_or("", |(_, source)| source);
            get_field(source, "content").is_some()
        }
        _ => false,
    }
}

fn is_signed(part: &Object<'_>) -> bool {
    part.iter().any(|(name, value)| is_spelling(name, "thoughtSignature") && value != "null")
}
