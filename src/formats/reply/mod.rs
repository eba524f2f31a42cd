//! Understands the chunks of a streamed reply: their text, their framing, and the messages they add up to.
//!
//! A chunk is the text of one valid JSON value, a [`Signal`], or empty. Chunks that a format does not know
//! are ignored. What is particular to a format is in the `stream.rs` of its provider.

mod assembly;
pub(super) mod attempts;
mod cut;
pub(super) mod draft;
pub(super) mod report;
mod signal;
pub(super) mod sources;

use std::borrow::Cow;
use std::ops::Range;

pub use self::assembly::{Assembled, Assembly};
pub use self::attempts::Attempts;
use self::attempts::Effect;
use self::draft::{field, kind};
pub use self::signal::Signal;
use crate::Format;
use crate::json::fields::literal;
use crate::json::string;
use crate::providers::is_preliminary;
pub use crate::providers::rebuilding_chunks;

/// What the chunks of a reply are.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ReplyFormat {
    /// The events of a provider's stream.
    Of(Format),
    /// Strings, which add up to one text.
    Text,
    /// Any JSON, which is relayed but never assembled.
    Json,
}

impl ReplyFormat {
    /// Persisted by index: append only, never reorder.
    pub const ALL: [ReplyFormat; 9] = [
        ReplyFormat::Text,
        ReplyFormat::Json,
        ReplyFormat::Of(Format::OpenaiChat),
        ReplyFormat::Of(Format::OpenaiResponses),
        ReplyFormat::Of(Format::Anthropic),
        ReplyFormat::Of(Format::Gemini),
        ReplyFormat::Of(Format::Bedrock),
        ReplyFormat::Of(Format::AiSdk),
        ReplyFormat::Of(Format::GeminiInteractions),
    ];

    /// The name that clients write in `format`.
    pub fn name(self) -> &'static str {
        match self {
            ReplyFormat::Of(format) => format.name(),
            ReplyFormat::Text => "text",
            ReplyFormat::Json => "json",
        }
    }

    pub fn parse(name: &str) -> Option<ReplyFormat> {
        ReplyFormat::ALL.into_iter().find(|format| format.name() == name)
    }

    /// The number under which it is stored.
    pub fn tag(self) -> u8 {
        ReplyFormat::ALL.iter().take_while(|format| **format != self).count() as u8
    }

    pub fn from_tag(tag: u8) -> Option<ReplyFormat> {
        ReplyFormat::ALL.get(usize::from(tag)).copied()
    }

    /// The format in which its assembled messages are appended.
    pub fn of_messages(self) -> Option<Format> {
        if let ReplyFormat::Of(format) = self { Some(format) } else { None }
    }

    /// Whether a chunk has the JSON type that the format requires.
    pub fn accepts(self, chunk: &str) -> bool {
        match self {
            ReplyFormat::Of(_) => chunk.trim_ascii_start().starts_with('{'),
            ReplyFormat::Text => chunk.trim_ascii_start().starts_with('"'),
            ReplyFormat::Json => true,
        }
    }

    /// The text that a chunk adds for the user to read, as a JSON string. Reasoning does not count.
    pub fn text_delta(self, chunk: &str) -> Option<Cow<'_, str>> {
        let chunk = chunk.trim_ascii();
        let text = match self {
            ReplyFormat::Of(format) => (format.provider().stream.text_delta)(chunk)?,
            ReplyFormat::Text => Cow::Borrowed(chunk),
            ReplyFormat::Json => return None,
        };
        (text.starts_with('"') && text != "\"\"").then_some(text)
    }

    /// Whether a chunk is a preliminary tool result of the AI SDK, which the next result of its call
    /// supersedes.
    pub fn is_preliminary(self, chunk: &str) -> bool {
        self == ReplyFormat::Of(Format::AiSdk) && is_preliminary(chunk.trim_ascii())
    }

    /// Whether a chunk adds to a message. Other chunks may precede a model call that is later repeated.
    fn is_output(self, chunk: &str) -> bool {
        match self.of_messages() {
            Some(Format::AiSdk) => !matches!(&*kind(chunk), "start" | "start-step" | "message-metadata"),
            _ => true,
        }
    }

    /// Whether the provider reports an error in this chunk.
    fn is_error(self, chunk: &str) -> bool {
        self.of_messages().and_then(|format| (format.provider().stream.cue)(chunk).progress)
            == Some(Progress::Failed)
    }

    /// The error that the provider reports in this chunk, as JSON. It lacks the response around it, which
    /// repeats the request's instructions.
    pub fn error_in(self, chunk: &str) -> Option<&str> {
        self.is_error(chunk).then(|| field(chunk, &["response", "error"]).unwrap_or(chunk))
    }

    /// Whether a chunk has some of the model's output, and does not merely open or close a response.
    pub fn has_content(self, chunk: &str) -> bool {
        let Some(format) = self.of_messages().filter(|format| *format != Format::AiSdk) else {
            return self.is_output(chunk);
        };
        let cue = (format.provider().stream.cue)(chunk);
        let only_opens = format == Format::OpenaiChat && cue.has_role && self.text_delta(chunk).is_none();
        cue.effect == Effect::Output && !only_opens
    }

    /// Appends a chunk as a server-sent event, as the provider frames it. `reply` must have no line break.
    pub fn write_event(self, out: &mut Vec<u8>, reply: &str, number: u64, chunk: &str) {
        for piece in ["id: ", reply, ":", itoa::Buffer::new().format(number), "\n"] {
            out.extend_from_slice(piece.as_bytes());
        }
        let name = self.of_messages().and_then(|format| format.provider().stream.event_name);
        let name = name.and_then(|name| string(field(chunk.trim_ascii(), &[name])?));
        if let Some(name) = name.filter(|name| !name.is_empty()) {
            write_line(out, "event: ", &name);
        }
        write_line(out, "data: ", chunk);
        out.push(b'\n');
    }

    /// Appends the event that tells a reader to discard the chunks with these numbers.
    pub fn write_restart(self, out: &mut Vec<u8>, Range { start, end }: Range<u64>) {
        let data = match self {
            // `useChat` rejects unknown chunks. `reset-step` makes it discard the current step.
            ReplyFormat::Of(Format::AiSdk) => r#"{"type":"reset-step"}"#.to_owned(),
            _ => format!(r#"{{"type":"restart","from":{start},"next":{end}}}"#),
        };
        out.extend_from_slice(format!("event: restart\ndata: {data}\n\n").as_bytes());
    }

    /// Appends what follows the last chunk. `interrupted` is the reply's status, unless that is `completed`.
    pub fn write_end(self, out: &mut Vec<u8>, interrupted: Option<&str>) {
        if let (ReplyFormat::Of(Format::AiSdk), Some(status)) = (self, interrupted) {
            let abort = format!("data: {{\"type\":\"abort\",\"reason\":{}}}\n\n", literal(status));
            out.extend_from_slice(abort.as_bytes());
        }
        if self.of_messages().is_some_and(|format| format.provider().stream.ends_with_done) {
            out.extend_from_slice(b"data: [DONE]\n\n");
        }
    }
}

/// Appends one line of a server-sent event. Line breaks would end the line, so they become spaces, which are
/// equivalent in JSON.
fn write_line(out: &mut Vec<u8>, name: &str, value: &str) {
    out.extend_from_slice(name.as_bytes());
    let start = out.len();
    out.extend_from_slice(value.as_bytes());
    memchr::memchr2_iter(b'\r', b'\n', value.as_bytes()).for_each(|at| out[start + at] = b' ');
    out.push(b'\n');
}

/// How far a stream has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// The format's last chunk is missing.
    Unfinished,
    Complete,
    /// The stream has reported an error. Only a new attempt clears this state.
    Failed,
}

#[cfg(test)]
pub(super) mod tests;
