//! Reads the AI SDK's stream of UI message chunks. They add up to the `UIMessage` that `useChat` shows.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::async_tools::{LATE, RUNNING};
use super::rebuild::chunks_of;
use crate::json::fields::{Object, content, inner};
use crate::json::{fields_of, get_field, items};
use crate::providers::{Response, Stream};
use crate::reply::Progress;
use crate::reply::attempts::Cue;
use crate::reply::draft::{PartialJson, field, fields, is_full, kind};
use crate::reply::report::{Finish, Report};

pub(super) const STREAM: Stream =
    Stream { cue, text_delta, assemble, event_name: None, ends_with_done: true };

/// Chunks that become parts unchanged. So do those of the types `data-*`.
pub(super) const WHOLE_PARTS: [&str; 6] =
    ["file", "reasoning-file", "source-url", "source-document", "custom", "steering-message"];
/// Chunks that change the part of a call.
const TOOL_CHUNKS: [&str; 9] = [
    "tool-input-start",
    "tool-input-delta",
    "tool-input-available",
    "tool-input-error",
    "tool-approval-request",
    "tool-approval-response",
    "tool-output-available",
    "tool-output-error",
    "tool-output-denied",
];
/// Fields that a tool's part and the chunks of its input have in common.
pub(super) const TOOL_FIELDS: [&str; 4] = ["toolCallId", "title", "toolMetadata", "providerExecuted"];
/// The fields of an approval, each by its name in the chunk and in the part.
pub(super) const APPROVAL_REQUEST: &[(&str, &str)] = &[
    ("approvalId", "id"),
    ("approvalDescriptor", "descriptor"),
    ("inputSchemaInput", "inputSchemaInput"),
    ("reason", "requestReason"),
    ("isAutomatic", "isAutomatic"),
    ("signature", "signature"),
];
pub(super) const APPROVAL_RESPONSE: &[(&str, &str)] =
    &[("approvalId", "id"), ("approved", "approved"), ("reason", "reason")];
/// Names in the `providerMetadata` of reasoning that can be sent back to its provider.
const ENCRYPTED_FIELDS: [&str; 4] = ["ignature\"", "\"redacted", "EncryptedContent\"", "\"itemId\""];
/// Metadata that is nested deeper is replaced, not merged.
const DEPTH_MAX: usize = 16;

/// A chunk's effect depends on earlier chunks, so [`Steps`](super::steps::Steps) sets it.
fn cue(chunk: &str) -> Cue<'_> {
    let progress = match &*kind(chunk) {
        "error" => Some(Progress::Failed),
        "finish" if field(chunk, &["finishReason"]) == Some(r#""error""#) => Some(Progress::Failed),
        "finish" => Some(Progress::Complete),
        // An application may merge the streams of several calls, each with a `finish` of its own.
        "start" | "start-step" | "abort" => Some(Progress::Unfinished),
        _ => None,
    };
    Cue { progress, ..Cue::default() }
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    if kind(chunk) == "text-delta" { field(chunk, &["delta"]).map(Cow::Borrowed) } else { None }
}

fn assemble(response: &Response<'_>, report: &mut Report) -> Vec<PartialJson> {
    let mut reply = Reply { message: PartialJson::of(r#"{"id":"","role":"assistant"}"#), ..Reply::default() };
    let rebuilt = chunks_of(response.stored).map_or(0, |chunks| chunks.len());
    let (rebuilding, new) = response.chunks.split_at(rebuilt.min(response.chunks.len()));
    rebuilding.iter().for_each(|chunk| reply.add(chunk));
    if rebuilt > 0 {
        reply.restore(response.stored);
    }
    new.iter().for_each(|chunk| reply.add(chunk));
    reply.message.copy(response.stored, &["id"]);
    report.set_reason(reply.reason);
    reply.drop_unfinished(response.is_interrupted, report.finish_reason);
    reply.parts.retain(|part| !part.is_absent());
    vec![reply.message.with("parts", PartialJson::List(reply.parts))]
}

#[derive(Default)]
struct Reply<'c> {
    message: PartialJson,
    /// A part that is removed becomes absent, so that positions stay valid.
    parts: Vec<PartialJson>,
    /// The position of a part, by the kind of its id and the id.
    positions: BTreeMap<(Cow<'c, str>, &'c str), usize>,
    /// The inputs of tools as the text that has come so far, by the position of their part.
    inputs: BTreeMap<usize, PartialJson>,
    /// The positions of the `step-start` parts, in order.
    step_starts: Vec<usize>,
    /// The position at which the current step begins.
    step: usize,
    /// The parts before this position come from model calls that finished without an error.
    settled: usize,
    /// The parts before this position are those of the continued message.
    stored: usize,
    has_failed: bool,
    /// The finish reason, as JSON.
    reason: Option<&'c str>,
}

impl<'c> Reply<'c> {
    /// Replaces what the chunks have rebuilt with the continued message, because chunks cannot carry all
    /// fields.
    fn restore(&mut self, stored: &str) {
        self.message = PartialJson::of(stored).with("parts", PartialJson::Absent);
        let parts: Vec<PartialJson> =
            items(field(stored, &["parts"]).unwrap_or_default()).map(PartialJson::of).collect();
        // Chunks merge parts that have the same ID, so restore the stored parts only if the counts match.
        if parts.len() == self.parts.len() {
            self.parts = parts;
        }
        self.stored = self.parts.len();
    }

    fn add(&mut self, chunk: &'c str) {
        let kind = kind(chunk);
        match &*kind {
            "start" | "finish" | "message-metadata" => {
                if kind != "message-metadata" {
                    self.reason = field(chunk, &["finishReason"]);
                }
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
                self.reason = None;
                let at = self.push(PartialJson::of(r#"{"type":"step-start"}"#));
                self.step_starts.extend(at);
                self.step = self.parts.len();
            }
            "finish-step" => self.finish_step(chunk),
            "reset-step" => {
                self.parts[self.step.max(self.stored)..].fill(PartialJson::Absent);
                self.step = self.parts.len();
            }
            "error" => self.has_failed = true,
            "text-start" | "text-delta" | "text-end" => _ = self.add_words("text", &kind, chunk),
            "reasoning-start" | "reasoning-delta" | "reasoning-end" => {
                self.add_words("reasoning", &kind, chunk);
            }
            tool if TOOL_CHUNKS.contains(&tool) => _ = self.add_to_tool(tool, chunk),
            data if data.starts_with("data-") && field(chunk, &["transient"]) == Some("true") => {}
            data if data.starts_with("data-") => {
                match field(chunk, &["id"]).map(|id| (id, self.position(kind.clone(), id))) {
                    Some((_, Some(at))) => {
                        self.parts[at].set("data", get_field(chunk, "data").unwrap_or("null"))
                    }
                    Some((id, None)) => _ = self.begin(kind, id, PartialJson::of(chunk)),
                    None => _ = self.push(PartialJson::of(chunk)),
                }
            }
            whole if WHOLE_PARTS.contains(&whole) => _ = self.push(PartialJson::of(chunk)),
            "" | "abort" => {}
            // A chunk of a newer SDK is kept as a data part, which every page accepts and no model reads.
            _ => {
                let part = PartialJson::of(r#"{"type":"data-unknown-chunk"}"#);
                self.push(part.with("data", PartialJson::of(chunk)));
            }
        }
    }

    /// Ends a step, and records its [asynchronous tools](super::async_tools) as the SDK does.
    fn finish_step(&mut self, chunk: &'c str) {
        if !self.has_failed {
            self.settled = self.parts.len();
        }
        // A merged stream may have begun another step, so each acknowledgement goes to the step of its call.
        for acknowledgement in items(field(chunk, &[RUNNING]).unwrap_or_default()) {
            let call = field(acknowledgement, &["toolCallId"]).and_then(|id| self.position("tool", id));
            if let Some(step) = call.and_then(|call| self.step_before(call)) {
                step.at(RUNNING).push(acknowledgement);
            }
        }
        if let Some(ids) = field(chunk, &[LATE])
            && let Some(step) = self.step_before(self.parts.len())
        {
            step.at(LATE).append(ids);
        }
    }

    /// The last `step-start` part before this position.
    fn step_before(&mut self, position: usize) -> Option<&mut PartialJson> {
        let earlier = self.step_starts.partition_point(|at| *at < position);
        self.parts.get_mut(*self.step_starts[..earlier].last()?)
    }

    fn position(&self, kind: impl Into<Cow<'c, str>>, id: &'c str) -> Option<usize> {
        self.positions.get(&(kind.into(), id)).copied().filter(|at| !self.parts[*at].is_absent())
    }

    /// Adds a part, and returns its position. `None` if there are too many.
    fn push(&mut self, part: PartialJson) -> Option<usize> {
        let at = self.parts.len();
        let is_kept_first = || part.kind() == "text" || part.has("toolCallId");
        (!is_full(at, is_kept_first)).then(|| self.parts.push(part)).map(|()| at)
    }

    fn begin(&mut self, kind: impl Into<Cow<'c, str>>, id: &'c str, part: PartialJson) -> Option<usize> {
        self.push(part).inspect(|at| _ = self.positions.insert((kind.into(), id), *at))
    }

    /// `None` if there are too many parts.
    fn add_words(&mut self, kind: &'static str, event: &str, chunk: &'c str) -> Option<()> {
        let [id, delta] = fields(chunk, ["id", "delta"]);
        let id = id.unwrap_or_default();
        let at = self.position(kind, id).filter(|_| !event.ends_with("-start")).or_else(|| {
            let mut part = PartialJson::Json(format!(r#"{{"type":"{kind}","text":"","state":"streaming"}}"#));
            part.copy(chunk, if kind == "reasoning" { &["id"] } else { &[] });
            self.begin(kind, id, part)
        })?;
        let part = &mut self.parts[at];
        part.copy(chunk, &["providerMetadata", "citations"]);
        if let Some(text) = delta.filter(|text| text.starts_with('"')) {
            part.at("text").append(text);
        }
        if event.ends_with("-end") {
            part.set("state", r#""done""#);
        }
        Some(())
    }

    /// `None` if the chunk names no known call.
    fn add_to_tool(&mut self, event: &str, chunk: &'c str) -> Option<()> {
        // Results may be large and many, so the chunk is read only once.
        let fields = Object::read(chunk)?;
        let get = |name| fields.any(&[name]);
        let with_null = |name| fields.iter().find(|(field, _)| *field == name).map(|(_, value)| value);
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
        TOOL_FIELDS.into_iter().for_each(|name| _ = get(name).map(|value| part.set(name, value)));
        if let Some(metadata) = get("providerMetadata") {
            let is_result = state.starts_with("output");
            part.set(if is_result { "resultProviderMetadata" } else { "callProviderMetadata" }, metadata);
        }
        if event.starts_with("tool-approval") {
            let id = get("approvalId")?;
            let fields = if event == "tool-approval-request" { APPROVAL_REQUEST } else { APPROVAL_RESPONSE };
            for (name, stored) in fields {
                _ = get(name).map(|value| part.at("approval").set(stored, value));
            }
            self.positions.insert(("approval".into(), id), at);
            return Some(());
        }
        for name in ["output", "errorText", "preliminary"] {
            *part.at(name) = with_null(name).map(PartialJson::of).unwrap_or_default();
        }
        if let Some(input) = with_null("input") {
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
        self.begin("tool", id, PartialJson::Json(part))
    }

    fn drop_unfinished(&mut self, is_interrupted: bool, ending: Finish) {
        // Iterate backwards, because unsigned reasoning is kept if it led to a call.
        let mut is_last = true;
        let mut led_to_call = false;
        for (at, part) in self.parts.iter_mut().enumerate().skip(self.stored).rev() {
            let state = part.get("state").map(inner);
            let is_call = part.has("toolCallId");
            let stays = match part.kind() {
                "text" => part.has("text") || state == Some("done") || !is_interrupted,
                "reasoning" if is_interrupted && at >= self.settled && !led_to_call => {
                    let metadata = part.get("providerMetadata").unwrap_or_default();
                    state == Some("done") && ENCRYPTED_FIELDS.iter().any(|field| metadata.contains(field))
                }
                // The SDK has validated the input against its schema, so even an empty input is complete.
                _ if is_last && matches!(state, Some("input-available" | "approval-requested")) => {
                    ending.confirms_last_call(true)
                }
                _ => state != Some("input-streaming"),
            };
            is_last &= !is_call && !matches!(part.kind(), "text" | "reasoning" | "step-start");
            led_to_call = is_call && stays || led_to_call && part.kind() != "step-start";
            if !stays {
                *part = PartialJson::Absent;
            } else if state == Some("streaming") && is_interrupted {
                part.set("state", r#""done""#);
            }
        }
        let is_void = |part: &mut PartialJson| part.is_absent() || part.kind() == "step-start";
        while is_interrupted && self.parts.len() > self.stored && self.parts.pop_if(is_void).is_some() {}
    }
}

/// The JSON that was streamed as a text, if it is whole.
fn parsed(text: &PartialJson) -> Option<Cow<'_, str>> {
    content(text.json()?).filter(|json| serde_json::from_str::<serde::de::IgnoredAny>(json).is_ok())
}

/// Merges objects field by field. Any other value replaces what was there.
fn merge(so_far: &mut PartialJson, json: &str, depth: usize) {
    if json.starts_with('{') && depth < DEPTH_MAX && !so_far.is_empty() {
        fields_of(json).for_each(|field| merge(so_far.at(&field.name), field.value, depth + 1));
    } else {
        *so_far = PartialJson::of(json);
    }
}
