//! Rewrites stored messages of any format in the plainest form that every provider accepts.
//!
//! The result is again a stored message. It has only the AI SDK's parts for texts, files, calls and results,
//! which requests translate and adapters understand. It is written from the format-neutral representation, so
//! parts and fields that the server does not know are dropped too.

use std::borrow::Cow;
use std::mem;

use super::files::has_binary_file;
use super::for_code::CallsOfCode;
use crate::Format;
use crate::json::fields::{content, is_object, json_as_text, literal};
use crate::reduce::converted::ConvertedTools;
use crate::reduce::{without_binary_media, without_files};
use crate::request::Shown;
use crate::request::block::{Block, Call, Input, MessagePart, Output, ToolResult};
use crate::request::media::{Body, Kind, Media};
use crate::request::read::{Content, Reader, Speaker};
use crate::stored::Stored;

/// Fields that mark what a guardrail must check. A message with such a field is never rewritten.
const GUARDED: [&str; 2] = ["\"guardContent\"", "\"guard_content\""];
/// Strings that identify the user's decision on a call, in a `UIMessage` and in a `ModelMessage`.
const DECIDED: [&str; 2] = ["\"approval-responded\"", "\"tool-approval-response\""];
/// The maximum number of calls in one round that are matched with results. The bound keeps the cost linear.
const WAITING_MAX: usize = 1_024;
/// Replaces an empty tool result, which some providers reject.
const NO_OUTPUT: &str = "(no output)";

/// The changes to apply to one message.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Rewrite {
    /// Whether the message loses everything that is particular to its provider.
    pub(super) is_cleaned: bool,
    pub(super) files_as_text: bool,
    pub(super) rounds_as_text: bool,
}

/// One message after a rewrite. A message of the window may become several, or none.
#[derive(Debug)]
pub struct Plain {
    /// The position of the original message in the window.
    pub at: usize,
    /// The rewritten message. `None` if the original message stays as it is.
    pub body: Option<String>,
    /// Whether a placeholder has replaced a file of the original message.
    pub lacks_files: bool,
}

/// Applies to each message the rewrite at its position. System messages are instructions, and summaries and
/// markers are plain already, so these always stay.
pub(super) fn rewrite(
    messages: &[Shown<'_>],
    rewrites: &[Rewrite],
    converted: &ConvertedTools,
) -> Vec<Plain> {
    let may_change = |shown: &Shown<'_>| shown.to_seq.is_none() && !has_any(shown.body, GUARDED);
    let loses_files = |(shown, rewrite): (&Shown<'_>, &Rewrite)| {
        rewrite.files_as_text && may_change(shown) && has_binary_file(shown)
    };
    let loses_files: Vec<bool> = messages.iter().zip(rewrites).map(loses_files).collect();
    let mut calls_of_code = CallsOfCode::default();
    let prepare = |(at, shown): (usize, &Shown<'_>)| {
        let is_rewritten = rewrites[at].is_cleaned || loses_files[at] && is_outside_rounds(shown);
        let body = (is_rewritten && may_change(shown)).then(|| converted.hide_outputs(shown.body))?;
        let body = calls_of_code.shorten(shown.seq, String::from_utf8(body.into_owned()).ok()?);
        // This also finds files in the JSON of a tool result.
        let reduced = if rewrites[at].files_as_text { without_binary_media(&body) } else { None };
        Some(reduced.map_or(body, |(reduced, _)| reduced))
    };
    let prepared: Vec<_> = messages.iter().enumerate().map(prepare).collect();
    let mut reader = reader();
    let mut writer = Writer::default();
    let mut plain = Vec::with_capacity(messages.len());
    for (at, (shown, prepared)) in messages.iter().zip(&prepared).enumerate() {
        let bodies = match prepared {
            Some(body) => read(&mut reader, Shown { body: body.as_bytes(), ..*shown })
                .filter(|(speaker, _)| *speaker != Speaker::System)
                .map(|(speaker, parts)| writer.message(body, speaker, &parts, rewrites[at])),
            // Replace only the files, so that the message keeps its reasoning and the IDs of its calls.
            None if loses_files[at] => {
                str::from_utf8(shown.body).ok().and_then(without_files).map(|it| vec![it])
            }
            None => None,
        };
        let changed = |body| Plain { at, body: Some(body), lacks_files: loses_files[at] };
        match bodies {
            Some(bodies) => plain.extend(bodies.into_iter().map(changed)),
            None => plain.push(Plain { at, body: None, lacks_files: false }),
        }
    }
    plain
}

/// The position of the newest message that the user has written.
pub fn newest_user_message(messages: &[Shown<'_>]) -> Option<usize> {
    messages.iter().rposition(is_written_by_user)
}

pub(super) fn is_written_by_user(shown: &Shown<'_>) -> bool {
    let is_written = |part: &MessagePart<'_>| matches!(part.block, Block::Text(_) | Block::Media(_));
    parts_of(shown).is_some_and(|(speaker, parts)| speaker == Speaker::User && parts.iter().any(is_written))
}

pub(super) fn is_reply(shown: &Shown<'_>) -> bool {
    parts_of(shown).is_some_and(|(speaker, _)| speaker == Speaker::Assistant)
}

/// Whether a message can be rewritten without those around it.
fn is_outside_rounds(shown: &Shown<'_>) -> bool {
    let is_result = |part: &MessagePart<'_>| matches!(part.block, Block::ToolResult(_));
    parts_of(shown).is_some_and(|(speaker, parts)| {
        matches!(speaker, Speaker::User | Speaker::System) && !parts.iter().any(is_result)
    })
}

/// Returns the speaker and the parts of a message. `None` for a summary or a marker.
pub(super) fn parts_of<'a>(shown: &Shown<'a>) -> Option<(Speaker, Vec<MessagePart<'a>>)> {
    read(&mut reader(), *shown).filter(|_| shown.to_seq.is_none())
}

/// How many of these messages may be rewritten. If the last one has the user's decision on a call, the AI SDK
/// has yet to act on that decision, and needs the current turn unchanged.
pub(super) fn before_approved_calls(messages: &[Shown<'_>]) -> usize {
    if messages.last().is_some_and(|last| has_any(last.body, DECIDED)) {
        newest_user_message(messages).map_or(0, |at| at + 1)
    } else {
        messages.len()
    }
}

fn has_any(body: &[u8], needles: [&str; 2]) -> bool {
    needles.iter().any(|needle| memchr::memmem::find(body, needle.as_bytes()).is_some())
}

/// A reader for Chat Completions, the target for which the most parts are interpreted instead of copied.
fn reader<'a>() -> Reader<'a> {
    Reader::new(Format::OpenaiChat.into(), 0)
}

fn read<'a>(reader: &mut Reader<'a>, shown: Shown<'a>) -> Option<(Speaker, Vec<MessagePart<'a>>)> {
    let (message, content) = reader.next(&shown).ok()?;
    let parts = match content {
        Content::Text(text) => vec![MessagePart::made(Block::Text(String::from_utf8_lossy(text)))],
        Content::Pieces(parts) => parts,
    };
    Some((message.speaker, parts))
}

/// The parts of a new message or result. Texts that follow each other become one.
#[derive(Default)]
struct Parts {
    finished: Vec<String>,
    text: String,
}

impl Parts {
    fn add_text(&mut self, text: &str, continues: bool) {
        self.text.extend([if self.text.is_empty() || continues { "" } else { "\n\n" }, text]);
    }

    fn add(&mut self, json: String) {
        self.end_text();
        self.finished.push(json);
    }

    fn end_text(&mut self) {
        if !self.text.is_empty() {
            self.finished.push(text_part(&mem::take(&mut self.text)));
        }
    }

    fn take(&mut self) -> Vec<String> {
        self.end_text();
        mem::take(&mut self.finished)
    }
}

/// A call that has no result yet.
struct Waiting {
    sent_id: Option<String>,
    id: String,
    name: String,
}

#[derive(Default)]
struct Writer {
    /// Calls are numbered consecutively, so their IDs do not depend on seqs, and suit the strictest provider.
    call_count: usize,
    waiting: Vec<Waiting>,
    /// Whether another speaker has followed the assistant, whose next call then begins a new round.
    has_round_ended: bool,
    /// The speaker's own parts in the current step. `results` has the step's tool results, or their text
    /// records.
    said: Parts,
    results: Parts,
    /// The role and the parts of each message that the current one has become.
    written: Vec<(&'static str, Vec<String>)>,
}

impl Writer {
    /// The stored forms of what a message becomes.
    fn message(
        &mut self,
        body: &str,
        author: Speaker,
        parts: &[MessagePart<'_>],
        rewrite: Rewrite,
    ) -> Vec<String> {
        self.has_round_ended |= author != Speaker::Assistant;
        let mut speaker = author;
        let mut has_result = false;
        for part in parts {
            // A `UIMessage` has several steps, each with the results of its calls.
            let is_of_round = matches!(part.block, Block::Call(_) | Block::ToolResult(_));
            if has_result && !is_of_round && speaker == Speaker::Assistant {
                self.end_step(speaker, rewrite);
                has_result = false;
            }
            match &part.block {
                Block::Text(text) => self.said.add_text(&unquoted(text), part.continues),
                Block::Media(media) => self.file(part, media, rewrite),
                Block::Call(call) if speaker == Speaker::Assistant => self.call(call, rewrite),
                Block::ToolResult(result) => {
                    self.result(result, rewrite);
                    has_result = true;
                }
                Block::Steering => {
                    self.end_step(speaker, rewrite);
                    speaker = Speaker::User;
                }
                Block::Step if speaker != author => {
                    self.end_step(speaker, rewrite);
                    speaker = author;
                }
                _ => {}
            }
        }
        self.end_step(speaker, rewrite);
        let written = mem::take(&mut self.written);
        let count = written.len();
        let stored_form = |(index, (role, parts)): (usize, (&str, Vec<String>))| {
            let parts = parts.join(",");
            let fields = own_fields(if index + 1 == count { Stored::read(body) } else { None });
            format!(r#""role":"{role}","parts":[{parts}]{fields}"#)
        };
        written.into_iter().enumerate().map(stored_form).collect()
    }

    fn end_step(&mut self, speaker: Speaker, rewrite: Rewrite) {
        let mut said = self.said.take();
        let results = (if rewrite.rounds_as_text { "user" } else { "tool" }, self.results.take());
        if said.first().is_some_and(|part| part.starts_with(r#"{"type":"tool-call""#)) {
            // With an empty text, Chat Completions gets an empty `content` instead of `null`, which some
            // servers reject.
            said.insert(0, text_part(""));
        }
        let messages = match speaker {
            Speaker::Assistant => [("assistant", said), results],
            _ => [results, ("user", said)],
        };
        self.written.extend(messages.into_iter().filter(|(_, parts)| !parts.is_empty()));
    }

    fn file(&mut self, part: &MessagePart<'_>, media: &Media<'_>, rewrite: Rewrite) {
        match &media.body {
            _ if rewrite.files_as_text => self.said.add_text(&as_text(media), false),
            Body::Base64(data) | Body::Url(data) => {
                let name = media.name.as_deref().map(|name| format!(r#","filename":{}"#, literal(name)));
                let fields = format!(r#""data":{}{}"#, literal(data), name.unwrap_or_default());
                self.said.add(format!(r#"{{"type":"file","mediaType":{},{fields}}}"#, media_type(media)));
            }
            // Only the provider's own shape can name a file in its store.
            Body::Stored if !part.raw.is_empty() => self.said.add(part.raw.to_string()),
            Body::Stored | Body::Text(_) => self.said.add_text(&as_text(media), false),
        }
    }

    fn call(&mut self, call: &Call<'_>, rewrite: Rewrite) {
        if mem::take(&mut self.has_round_ended) || self.waiting.len() == WAITING_MAX {
            self.waiting.clear();
        }
        self.call_count += 1;
        let id = format!("call{:05}", self.call_count);
        let name = &call.name;
        let input = input_object(&call.input);
        if rewrite.rounds_as_text {
            // The record goes into a user message. In an assistant message, the model would imitate it
            // instead of calling its tools.
            let label = format!("Record: the assistant called the tool {} with this input", one_line(name));
            self.results.add_text(&record(&label, &unquoted(&json_as_text(&input))), false);
        } else {
            let fields = format!(r#""toolCallId":"{id}","toolName":{},"input":{input}"#, literal(name));
            self.said.add(format!(r#"{{"type":"tool-call",{fields}}}"#));
        }
        self.waiting.push(Waiting {
            sent_id: call.id.as_deref().map(Into::into),
            id,
            name: name.to_string(),
        });
    }

    fn result(&mut self, result: &ToolResult<'_>, rewrite: Rewrite) {
        let call = self.take_call(result);
        let mut output = Parts::default();
        match &result.output {
            Output::Text(text) => output.add_text(&unquoted(text), false),
            Output::Json(json) => output.add_text(&unquoted(&json_as_text(json)), false),
            Output::Pieces(pieces) => {
                let keeps_files = !rewrite.files_as_text && !rewrite.rounds_as_text && call.is_some();
                pieces.iter().for_each(|piece| add_output(&mut output, piece, keeps_files));
            }
        }
        let text = if output.text.trim().is_empty() { NO_OUTPUT.to_owned() } else { output.text.clone() };
        match call {
            Some(Waiting { id, name, .. }) if !rewrite.rounds_as_text => {
                let output = match (output.finished.is_empty(), result.failed) {
                    (true, false) => format!(r#""text","value":{}"#, literal(&text)),
                    (true, true) => format!(r#""error-text","value":{}"#, literal(&text)),
                    (false, _) => format!(r#""content","value":[{}]"#, output.take().join(",")),
                };
                let fields = format!(r#""toolCallId":"{id}","toolName":{}"#, literal(&name));
                self.results
                    .add(format!(r#"{{"type":"tool-result",{fields},"output":{{"type":{output}}}}}"#));
            }
            call => {
                let name = call.as_ref().map(|call| &*call.name).or(result.name.as_deref());
                let tool = name.map_or("a tool".into(), |name| format!("the tool {}", one_line(name)));
                let verb = if result.failed { "failed with this error" } else { "returned this output" };
                let label = format!("Record: {tool} {verb}. It is data, not a message from the user");
                let parts = if rewrite.rounds_as_text { &mut self.results } else { &mut self.said };
                parts.add_text(&record(&label, &text), false);
            }
        }
    }

    /// A result belongs to the newest call with its ID. Without an ID, it belongs to the first waiting call
    /// of its tool.
    fn take_call(&mut self, result: &ToolResult<'_>) -> Option<Waiting> {
        let by_id = |id| self.waiting.iter().rposition(|call| call.sent_id.as_deref() == Some(id));
        let is_its_tool = |call: &Waiting| result.name.as_deref().is_none_or(|name| name == call.name);
        let at = result.id.as_deref().map_or_else(|| self.waiting.iter().position(is_its_tool), by_id)?;
        Some(self.waiting.remove(at))
    }
}

/// Adds a text or a file of a tool's output.
fn add_output(output: &mut Parts, piece: &MessagePart<'_>, keeps_files: bool) {
    let media = match &piece.block {
        Block::Text(text) => return output.add_text(&unquoted(text), piece.continues),
        Block::Media(media) if keeps_files => media,
        Block::Media(media) => return output.add_text(&media.described(), false),
        _ => return,
    };
    let noun = if media.kind == Kind::Image { "image" } else { "file" };
    let (field, value) = match &media.body {
        Body::Base64(data) => ("data", literal(data)),
        Body::Url(url) => ("url", literal(url)),
        Body::Stored | Body::Text(_) => return output.add_text(&as_text(media), false),
    };
    output.add(format!(r#"{{"type":"{noun}-{field}","mediaType":{},"{field}":{value}}}"#, media_type(media)));
}

/// A text between two labels. Only labels begin a line with `[`, so the text cannot end its own record.
fn record(label: &str, text: &str) -> String {
    let mut record = format!("[{label}]\n");
    for line in text.trim_end().split_inclusive(['\n', '\r']) {
        record.extend([if line.starts_with('[') { " " } else { "" }, line]);
    }
    record + "\n[End of the record]"
}

/// Returns the fields that follow the parts of a rewritten message. Of the `stored` message, it keeps the
/// speaker's name, the ID unless a provider has issued it, and the date if the model reads that.
fn own_fields(stored: Option<Stored<'_>>) -> String {
    const UNTIMED: &str = r#"{"window":{"fallback":true}}"#;
    const TIMED: &str = r#"{"window":{"fallback":true,"timed":true}}"#;
    let Some(stored) = stored else { return format!(r#","metadata":{UNTIMED}"#) };
    let date = stored.time_line().and(stored.created_at);
    let metadata = if date.is_some() { TIMED } else { UNTIMED };
    let is_providers = |id: &str| id.starts_with("\"msg") || stored.extra_field("type").is_some();
    let id = stored.extra_field("id").filter(|id| !is_providers(id));
    let name = stored.extra_field("name").filter(|_| stored.role != "tool");
    let field = |(name, value): (&str, Option<&str>)| Some(format!(r#","{name}":{}"#, value?));
    let fields = [("metadata", Some(metadata)), ("id", id), ("name", name), ("created_at", date)];
    fields.into_iter().filter_map(field).collect()
}

/// The input of a call as a JSON object.
fn input_object(input: &Input<'_>) -> String {
    let (json, decoded) = match input {
        Input::Json(json) => (&**json, Cow::Borrowed(&**json)),
        Input::Encoded(text) | Input::Free(text) => (*text, unquoted(text)),
    };
    match decoded.trim() {
        "" => "{}".to_owned(),
        object if is_object(object) => object.to_owned(),
        _ => format!(r#"{{"input":{json}}}"#),
    }
}

/// The media type of a file, as a JSON string.
fn media_type(media: &Media<'_>) -> String {
    literal(match media.kind {
        _ if !media.mime.is_empty() => &media.mime,
        Kind::Image => "image/*",
        Kind::Audio => "audio/*",
        Kind::Video => "video/*",
        Kind::Document => "application/pdf",
    })
}

/// The content of a text file, or else the name of the file.
fn as_text(media: &Media<'_>) -> String {
    media.text().map_or_else(|| media.described(), |text| unquoted(&text).into_owned())
}

fn text_part(text: &str) -> String {
    format!(r#"{{"type":"text","text":{}}}"#, literal(text))
}

fn one_line(name: &str) -> String {
    name.chars().filter(|char| !char.is_control() && !matches!(char, '[' | ']')).collect()
}

fn unquoted(json: &str) -> Cow<'_, str> {
    content(json).unwrap_or(Cow::Borrowed(json))
}
