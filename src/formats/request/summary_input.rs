//! Writes stored messages of any format as plain text, for the model that summarises them.
//!
//! ```text
//! [summary of earlier messages]
//! The user plans a trip to Lisbon.
//!
//! [user]
//! Will it rain?
//!
//! [assistant calls weather]
//! {"city":"Lisbon"}
//!
//! [result of weather]
//! Sunny, 24 degrees
//! ```
//!
//! Only labels begin a line with `[`, so a message cannot pose as another speaker. Reasoning, interface parts
//! and redacted messages are left out, and media other than text files are only named.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::de::IgnoredAny;

use super::block::{Block, Input, MessagePart, Output, ToolResult};
use super::media::{Kind, Media};
use super::read::{Content, Reader, Speaker};
use super::{Shown, Target, Unready};
use crate::Format;
use crate::json::fields::{content, json_as_text};
use crate::reduce::converted::ConvertedTools;
use crate::reduce::{ends, without_binary_media};
use crate::stored::redacted::is_redacted;
use fastpaca_conversation::{Source, SourceKind, SummaryInputLimits};

/// The target that messages are read for. With it, the reader interprets the most parts instead of copying
/// them, and keeps speakers' names.
fn plainest() -> Target {
    Target { strict: true, names: true, ..Format::OpenaiChat.into() }
}

/// Longest name of a tool or a file, in characters.
const NAME_CHARS_MAX: usize = 100;
/// Tokens of the marker in a shortened text.
const MARKER_TOKENS: u64 = 12;
/// Before a text is counted, it is cut to this many bytes for each token of its limit.
const BYTES_PER_TOKEN_MAX: u64 = 16;

/// A summary input while it is written.
pub struct SummaryInput<C> {
    limits: SummaryInputLimits,
    /// Counts the tokens of a text.
    count: C,
    converted: ConvertedTools,
    shows_times: bool,
    passages: Vec<Passage>,
    /// The names of tools, by the id of their call.
    tools: BTreeMap<String, String>,
}

struct Passage {
    label: String,
    tool: Option<ToolPart>,
    text: String,
    tokens: u64,
}

/// The call or result that a passage shows, with the call's ID. The ID is empty in a format without IDs.
#[derive(Clone, Debug)]
pub(crate) enum ToolPart {
    Call(String),
    Result(String),
}

impl<C: Fn(&str) -> u64> SummaryInput<C> {
    pub fn new(limits: SummaryInputLimits, count: C, converted: ConvertedTools) -> SummaryInput<C> {
        SummaryInput {
            limits,
            count,
            converted,
            shows_times: true,
            passages: Vec::new(),
            tools: BTreeMap::new(),
        }
    }

    /// Leaves out the lines of [timed](crate::stored::timed) messages, so that a search does not match them.
    pub(crate) fn without_times(self) -> SummaryInput<C> {
        SummaryInput { shows_times: false, ..self }
    }

    /// Adds the next message, given its stored form.
    pub fn add(&mut self, source: &Source, body: &[u8]) -> Result<(), Unready> {
        if is_redacted(body) {
            return Ok(());
        }
        let body = &*self.converted.hide_outputs(body);
        // This also finds files in the JSON of a tool result.
        let reduced = std::str::from_utf8(body).ok().and_then(without_binary_media);
        let body = reduced.as_ref().map_or(body, |(reduced, _)| reduced.as_bytes());
        let mut reader = Reader::new(plainest(), 0).with_times(self.shows_times);
        let (message, content) = reader.next(&Shown { seq: source.seq, to_seq: None, body })?;
        let (label, tokens_max) = match (source.kind, message.speaker) {
            (SourceKind::Summary, _) => ("summary of earlier messages", self.limits.whole),
            (SourceKind::Task, _) => ("user, for context only", self.limits.task),
            (_, Speaker::System) => ("system", self.limits.whole),
            (_, Speaker::User) => ("user", self.limits.whole),
            (_, Speaker::Assistant) => ("assistant", self.limits.whole),
            (_, Speaker::Tool) => ("tool", self.limits.tool),
        };
        let parts = match content {
            Content::Text(text) => vec![MessagePart::made(Block::Text(String::from_utf8_lossy(text)))],
            Content::Pieces(parts) => parts,
        };
        let is_tool = |part: &MessagePart<'_>| matches!(part.block, Block::Call(_) | Block::ToolResult(_));
        let begins_step = |part: &MessagePart<'_>| matches!(part.block, Block::Step | Block::Steering);
        let has_steering = parts.iter().any(|part| matches!(part.block, Block::Steering));
        let continues = |one: &MessagePart<'_>, next: &MessagePart<'_>| {
            !(is_tool(one) || is_tool(next) || has_steering && begins_step(next))
        };
        for parts in parts.chunk_by(continues) {
            match &parts[0].block {
                Block::Call(call) => {
                    let name = short_name(&call.name);
                    let input = match &call.input {
                        Input::Json(json) => readable(json),
                        Input::Encoded(text) | Input::Free(text) => readable_text(text),
                    };
                    let id = call.id.as_deref().unwrap_or_default().to_owned();
                    let tool = Some(ToolPart::Call(id.clone()));
                    self.push(format!("assistant calls {name}"), tool, &input, self.limits.tool);
                    self.tools.insert(id, name);
                }
                Block::ToolResult(result) => self.result(result),
                first => {
                    let label = if matches!(first, Block::Steering) { "user" } else { label };
                    let text = words(parts);
                    if !text.is_empty() {
                        self.push(label.to_owned(), None, &text, tokens_max);
                    }
                }
            }
        }
        Ok(())
    }

    fn result(&mut self, result: &ToolResult<'_>) {
        let called = || self.tools.get(result.id.as_deref().unwrap_or_default()).cloned();
        let name = result.name.as_deref().map(short_name).or_else(called).unwrap_or_else(|| "a tool".into());
        let output = match &result.output {
            Output::Text(text) => readable_text(text),
            Output::Json(json) => readable(json),
            Output::Pieces(parts) => words(parts),
        };
        let label = format!("{} of {name}", if result.failed { "error" } else { "result" });
        let tool = ToolPart::Result(result.id.as_deref().unwrap_or_default().to_owned());
        self.push(label, Some(tool), &output, self.limits.tool);
    }

    fn push(&mut self, label: String, tool: Option<ToolPart>, text: &str, tokens_max: u64) {
        let (text, tokens) = self.within(text.trim_end(), tokens_max);
        self.passages.push(Passage { label, tool, text, tokens });
    }

    /// Keeps the passages for whose label and text `keeps` holds.
    pub(crate) fn retain(&mut self, keeps: impl Fn(&str, &str) -> bool) {
        self.passages.retain(|passage| keeps(&passage.label, &passage.text));
    }

    /// The call or result of each passage, and so of each line of the text that begins with `[`.
    pub(crate) fn tool_parts(&self) -> Vec<Option<ToolPart>> {
        self.passages.iter().map(|passage| passage.tool.clone()).collect()
    }

    /// Shortens a text to its beginning and end, with at most `tokens_max` together. Also returns the token
    /// count.
    fn within(&self, text: &str, tokens_max: u64) -> (String, u64) {
        let mut bytes = (text.len() as u64).min(tokens_max * BYTES_PER_TOKEN_MAX);
        loop {
            let kept =
                if bytes < text.len() as u64 { ends(text, bytes as usize, None) } else { text.to_owned() };
            let tokens = (self.count)(&kept);
            if tokens <= tokens_max || bytes == 0 {
                return (kept, tokens);
            }
            bytes = bytes * tokens_max.saturating_sub(MARKER_TOKENS) / tokens;
        }
    }

    /// The text, within its limit. If the messages are too long, the longest are shortened to a common size.
    pub fn finish(self) -> String {
        let whole = self.write(u64::MAX);
        let mut excess = (self.count)(&whole).saturating_sub(self.limits.whole);
        if excess == 0 && whole.len() as u64 <= self.limits.whole * BYTES_PER_TOKEN_MAX {
            return whole;
        }
        // Add a margin, because the counts of separate texts do not add up exactly.
        excess += self.limits.whole / 100;
        let saved = |size: u64| self.passages.iter().map(|it| it.tokens.saturating_sub(size)).sum::<u64>();
        let mut enough = 2 * MARKER_TOKENS;
        let mut too_large = self.limits.whole + 1;
        while too_large - enough > 1 {
            let middle = enough.midpoint(too_large);
            if saved(middle) >= excess { enough = middle } else { too_large = middle }
        }
        // One round may have so many calls that their labels alone are too long.
        self.within(&self.write(enough), self.limits.whole).0
    }

    fn write(&self, passage_tokens_max: u64) -> String {
        let mut out = String::new();
        for Passage { label, text, tokens, .. } in &self.passages {
            let shortened = (*tokens > passage_tokens_max).then(|| self.within(text, passage_tokens_max).0);
            out.extend([if out.is_empty() { "[" } else { "\n\n[" }, label, "]\n"]);
            for line in shortened.as_ref().unwrap_or(text).split_inclusive(['\n', '\r']) {
                out.extend([if line.starts_with('[') { " " } else { "" }, line]);
            }
        }
        out
    }
}

/// The texts and media among `parts`, each on a line of its own unless it continues a text.
fn words(parts: &[MessagePart<'_>]) -> String {
    let mut words = String::new();
    for part in parts {
        let text = match &part.block {
            Block::Text(text) => unquoted(text),
            Block::Media(media) => Cow::Owned(described(media)),
            _ => continue,
        };
        words.extend([if words.is_empty() || part.continues { "" } else { "\n" }, &text]);
    }
    words
}

fn described(media: &Media<'_>) -> String {
    let kind = match media.kind {
        Kind::Image => "image",
        Kind::Document => "file",
        Kind::Audio => "audio",
        Kind::Video => "video",
    };
    let name = media.name.as_deref().map(|name| format!(": {}", short_name(name))).unwrap_or_default();
    match media.content() {
        Some(text) => format!("({kind}{name})\n{}", unquoted(&text)),
        None => format!("({kind}{name})"),
    }
}

/// Shortens a name, and removes control characters and brackets, so that it fits into a label.
fn short_name(name: &str) -> String {
    let is_plain = |char: &char| !char.is_control() && !matches!(char, '[' | ']');
    name.chars().filter(is_plain).take(NAME_CHARS_MAX).collect()
}

fn unquoted(literal: &str) -> Cow<'_, str> {
    content(literal).unwrap_or(Cow::Borrowed(literal))
}

/// The text of a call or a result. Escapes in JSON are decoded, since a search would miss escaped letters.
fn readable_text(literal: &str) -> String {
    let text = unquoted(literal);
    let is_escaped_json = text.contains("\\u") && serde_json::from_str::<IgnoredAny>(&text).is_ok();
    if is_escaped_json { readable(&text) } else { text.into_owned() }
}

fn readable(json: &str) -> String {
    unquoted(&json_as_text(json)).into_owned()
}
