//! Reads the AI SDK's stream of UI message chunks. They add up to the `UIMessage` that `useChat` shows.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::formats::fields::{content, inner};
use crate::formats::json::{member, members};
use crate::formats::providers::Stream;
use crate::formats::reply::Progress;
use crate::formats::reply::draft::{Draft, PARTS_MAX, field, kind};

pub(super) const STREAM: Stream = Stream {
    begins_anew: |_| false,
    progress,
    text_delta,
    assemble,
    names_events: false,
    ends_with_done: true,
};

/// Chunks that are parts as they are, besides `data-*`.
pub(super) const WHOLE_PARTS: [&str; 5] =
    ["file", "reasoning-file", "source-url", "source-document", "custom"];
/// Fields that a tool's part and the chunks of its input have in common.
pub(super) const TOOL_FIELDS: [&str; 4] = ["toolCallId", "title", "toolMetadata", "providerExecuted"];
/// Names in the `providerMetadata` of reasoning that a provider takes back.
const SEALS: [&str; 4] = ["ignature\"", "\"redacted", "EncryptedContent\"", "\"itemId\""];
/// Metadata that is nested deeper is replaced, not merged.
const DEPTH_MAX: usize = 16;

fn progress(chunk: &str) -> Option<Progress> {
    match &*kind(chunk) {
        "error" => Some(Progress::Failed),
        "finish" if field(chunk, &["finishReason"]) == Some(r#""error""#) => Some(Progress::Failed),
        "finish" => Some(Progress::Complete),
        // An application may merge the streams of several calls, each with a `finish` of its own.
        "start" | "start-step" | "abort" => Some(Progress::Unfinished),
        _ => None,
    }
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    field(chunk, &["delta"]).filter(|_| kind(chunk) == "text-delta").map(Cow::Borrowed)
}

fn assemble(chunks: &[&str], is_interrupted: bool) -> Vec<Draft> {
    let mut reply = Reply { message: Draft::of(r#"{"id":"","role":"assistant"}"#), ..Reply::default() };
    for chunk in chunks {
        reply.add(chunk);
        if reply.parts.len() > PARTS_MAX {
            break;
        }
    }
    if is_interrupted {
        reply.drop_unfinished();
    }
    reply.parts.retain(|part| !part.is_absent());
    vec![reply.message.with("parts", Draft::List(reply.parts))]
}

#[derive(Default)]
struct Reply<'c> {
    message: Draft,
    /// A part that is taken back becomes absent, so that positions stay valid.
    parts: Vec<Draft>,
    /// The position of a part, by the kind of its id and the id.
    positions: BTreeMap<(Cow<'c, str>, &'c str), usize>,
    /// The inputs of tools as the text that has come so far, by the position of their part.
    inputs: BTreeMap<usize, Draft>,
    /// The position at which the current step begins.
    step: usize,
    /// The parts before this position are from calls of the model that have ended well.
    settled: usize,
    has_failed: bool,
}

impl<'c> Reply<'c> {
    fn add(&mut self, chunk: &'c str) {
        let kind = kind(chunk);
        match &*kind {
            "start" | "finish" | "message-metadata" => {
                if let Some(id) = field(chunk, &["messageId"]) {
                    self.message.set("id", id);
                }
                if let Some(metadata) =
                    field(chunk, &["messageMetadata"]).filter(|json| json.starts_with('{'))
                {
                    merge(self.message.at("metadata"), metadata, 0);
                }
            }
            "start-step" => {
                self.parts.push(Draft::of(r#"{"type":"step-start"}"#));
                self.step = self.parts.len();
            }
            "finish-step" if !self.has_failed => self.settled = self.parts.len(),
            "reset-step" => {
                self.parts[self.step..].fill(Draft::Absent);
                self.step = self.parts.len();
            }
            "error" => self.has_failed = true,
            "text-start" | "text-delta" | "text-end" => self.add_words("text", &kind, chunk),
            "reasoning-start" | "reasoning-delta" | "reasoning-end" => {
                self.add_words("reasoning", &kind, chunk)
            }
            tool if tool.starts_with("tool-") => _ = self.add_to_tool(tool, chunk),
            data if data.starts_with("data-") && field(chunk, &["transient"]) != Some("true") => {
                match field(chunk, &["id"]).map(|id| (id, self.position(kind.clone(), id))) {
                    Some((_, Some(at))) => {
                        self.parts[at].set("data", member(chunk, "data").unwrap_or("null"))
                    }
                    Some((id, None)) => _ = self.begin(kind, id, Draft::of(chunk)),
                    None => self.parts.push(Draft::of(chunk)),
                }
            }
            whole if WHOLE_PARTS.contains(&whole) => self.parts.push(Draft::of(chunk)),
            _ => {}
        }
    }

    fn position(&self, kind: impl Into<Cow<'c, str>>, id: &'c str) -> Option<usize> {
        self.positions.get(&(kind.into(), id)).copied().filter(|at| !self.parts[*at].is_absent())
    }

    fn begin(&mut self, kind: impl Into<Cow<'c, str>>, id: &'c str, part: Draft) -> usize {
        self.positions.insert((kind.into(), id), self.parts.len());
        self.parts.push(part);
        self.parts.len() - 1
    }

    fn add_words(&mut self, kind: &'static str, event: &str, chunk: &'c str) {
        let id = field(chunk, &["id"]).unwrap_or_default();
        let at = self.position(kind, id).filter(|_| !event.ends_with("-start")).unwrap_or_else(|| {
            let mut part = Draft::Json(format!(r#"{{"type":"{kind}","text":"","state":"streaming"}}"#));
            part.copy(chunk, if kind == "reasoning" { &["id"] } else { &[] });
            self.begin(kind, id, part)
        });
        let part = &mut self.parts[at];
        part.copy(chunk, &["providerMetadata"]);
        if let Some(text) = field(chunk, &["delta"]).filter(|text| text.starts_with('"')) {
            part.at("text").append(text);
        }
        if event.ends_with("-end") {
            part.set("state", r#""done""#);
        }
    }

    /// `None` if the chunk names no known call.
    fn add_to_tool(&mut self, event: &str, chunk: &'c str) -> Option<()> {
        let get = |name| field(chunk, &[name]);
        let at = match event {
            "tool-approval-response" => self.position("approval", get("approvalId")?)?,
            "tool-input-start" | "tool-input-available" | "tool-input-error" => self.call(chunk)?,
            _ => self.position("tool", get("toolCallId")?)?,
        };
        let state = match event {
            "tool-input-delta" => {
                return get("inputTextDelta").map(|text| self.inputs.entry(at).or_default().append(text));
            }
            "tool-input-start" => "input-streaming",
            "tool-input-available" => "input-available",
            "tool-approval-request" => "approval-requested",
            "tool-approval-response" => "approval-responded",
            "tool-output-available" => "output-available",
            "tool-input-error" | "tool-output-error" => "output-error",
            "tool-output-denied" => "output-denied",
            _ => return None,
        };
        let part = &mut self.parts[at];
        part.set("state", &format!("\"{state}\""));
        let streamed = self.inputs.remove(&at);
        if let Some(input) = streamed.as_ref().and_then(parsed) {
            part.set("input", input.trim());
        }
        part.copy(chunk, &TOOL_FIELDS);
        if let Some(metadata) = get("providerMetadata") {
            let is_result = state.starts_with("output");
            part.set(if is_result { "resultProviderMetadata" } else { "callProviderMetadata" }, metadata);
        }
        if event.starts_with("tool-approval") {
            let id = get("approvalId")?;
            part.at("approval").set("id", id);
            part.at("approval").copy(chunk, &["approved", "reason", "isAutomatic", "signature"]);
            self.positions.insert(("approval".into(), id), at);
            return Some(());
        }
        for name in ["output", "errorText", "preliminary"] {
            *part.at(name) = member(chunk, name).map(Draft::of).unwrap_or_default();
        }
        if let Some(input) = member(chunk, "input") {
            // The input of a tool with a schema has that schema's type, so an invalid one is kept apart.
            let is_raw = event == "tool-input-error" && part.kind() != "dynamic-tool";
            part.remove("input");
            part.set(if is_raw { "rawInput" } else { "input" }, input);
        }
        Some(())
    }

    /// The position of the call whose input a chunk has. Each step may use the ids of earlier ones again.
    fn call(&mut self, chunk: &'c str) -> Option<usize> {
        let id = field(chunk, &["toolCallId"])?;
        if let Some(at) = self.position("tool", id).filter(|at| *at >= self.step) {
            return Some(at);
        }
        let name = field(chunk, &["toolName"])?;
        let part = match field(chunk, &["dynamic"]) {
            Some("true") => format!(r#"{{"type":"dynamic-tool","toolName":{name},"toolCallId":{id}}}"#),
            _ => format!(r#"{{"type":"tool-{}","toolCallId":{id}}}"#, inner(name)),
        };
        Some(self.begin("tool", id, Draft::Json(part)))
    }

    fn drop_unfinished(&mut self) {
        for (at, part) in self.parts.iter_mut().enumerate() {
            let state = part.get("state").map(inner);
            let stays = match part.kind() {
                "text" => part.has("text") || state == Some("done"),
                "reasoning" if at >= self.settled => {
                    let metadata = part.get("providerMetadata").unwrap_or_default();
                    state == Some("done") && SEALS.iter().any(|seal| metadata.contains(seal))
                }
                _ => state != Some("input-streaming"),
            };
            if !stays {
                *part = Draft::Absent;
            } else if state == Some("streaming") {
                part.set("state", r#""done""#);
            }
        }
        while self.parts.last().is_some_and(|part| part.is_absent() || part.kind() == "step-start") {
            self.parts.pop();
        }
    }
}

/// The JSON that was streamed as a text, if it is whole.
fn parsed(text: &Draft) -> Option<Cow<'_, str>> {
    content(text.json()?).filter(|json| serde_json::from_str::<serde::de::IgnoredAny>(json).is_ok())
}

/// Merges objects field by field. Any other value replaces what was there.
fn merge(so_far: &mut Draft, json: &str, depth: usize) {
    if json.starts_with('{') && depth < DEPTH_MAX && !so_far.is_empty() {
        members(json).for_each(|field| merge(so_far.at(&field.name), field.value, depth + 1));
    } else {
        *so_far = Draft::of(json);
    }
}
