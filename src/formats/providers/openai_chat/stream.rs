//! Reads the chunks of Chat Completions. Of several choices, the first is the reply.
//!
//! Servers that imitate the API repeat roles and ids, leave out indexes, and change the type of `content`
//! midway. So texts are joined by the name of their field, and everything else is taken once.

use std::borrow::Cow;
use std::mem;

use super::calls::{Calls, is_whole};
use crate::json::fields::is_empty;
use crate::json::items;
use crate::providers::{Response, Stream};
use crate::reply::Progress;
use crate::reply::attempts::{Cue, Effect};
use crate::reply::draft::{PartialJson, as_index, concatenated, field, fields, given, is_full, kind};
use crate::reply::report::{Finish, Report, Usage, count};
use crate::reply::sources::Source;

pub(super) const STREAM: Stream =
    Stream { cue, text_delta, assemble, event_name: None, ends_with_done: true };

/// Objects that are nested deeper are replaced, not merged.
const DEPTH_MAX: usize = 4;

/// The first choice of a chunk. Each field is JSON.
#[derive(Default)]
struct Choice<'c> {
    delta: &'c str,
    reason: Option<&'c str>,
    /// The reason that the provider has given to a gateway.
    native_reason: Option<&'c str>,
}

impl<'c> Choice<'c> {
    fn first_of(choices: &'c str) -> Option<Choice<'c>> {
        items(choices).find_map(|choice| {
            let [index, delta, reason, native_reason] =
                fields(choice, ["index", "delta", "finish_reason", "native_finish_reason"]);
            let reason = reason.filter(|reason| !is_empty(reason));
            (as_index(index) == 0).then(|| Choice { delta: delta.unwrap_or_default(), reason, native_reason })
        })
    }
}

fn cue(chunk: &str) -> Cue<'_> {
    let mut cue = Cue::default();
    let mut choice = Choice::default();
    let mut has_failed = false;
    let mut has_output = false;
    for (name, value) in given(chunk) {
        match &*name {
            "id" => cue.id = Some(value),
            "choices" => choice = Choice::first_of(value).unwrap_or_default(),
            "usage" => cue.looks_final = !is_empty(value) && count(value, "completion_tokens") != Some(0),
            "error" => has_failed = true,
            "object" => has_failed |= value == r#""error""#,
            _ => {}
        }
    }
    has_failed |= choice.reason == Some(r#""error""#);
    cue.progress = choice.reason.map(|_| Progress::Complete);
    for (name, value) in given(choice.delta).filter(|(_, value)| !is_empty(value)) {
        match &*name {
            "role" => cue.has_role = true,
            // OpenAI ends audio output with a chunk that has `expires_at`, and sends no finish reason.
            "audio" if given(value).all(|(name, _)| !is_joined(&name)) => {
                cue.looks_final |= field(value, &["expires_at"]).is_some();
            }
            _ => has_output |= is_joined(&name) || value.starts_with(['{', '[']),
        }
    }
    if has_output || cue.has_role && cue.progress.is_none() && !cue.looks_final {
        cue.effect = Effect::Output;
    }
    Cue { progress: if has_failed { Some(Progress::Failed) } else { cue.progress }, ..cue }
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    let choice = Choice::first_of(field(chunk, &["choices"])?)?;
    let [content, refusal] = fields(choice.delta, ["content", "refusal"]);
    let content = content.unwrap_or_default();
    let listed = items(content).filter(|part| kind(part) == "text").filter_map(|part| field(part, &["text"]));
    Some(concatenated([content].into_iter().chain(listed).chain(refusal)))
}

fn assemble(response: &Response<'_>, report: &mut Report) -> Vec<PartialJson> {
    let mut reply =
        Reply { message: PartialJson::of(r#"{"role":"assistant","content":null}"#), ..Reply::default() };
    reply.add_chunks(response.chunks, report);

    let ending = report.finish_reason;
    // A natural finish reason confirms that the calls are complete, even if the model has written invalid
    // JSON.
    let is_vouched = reply.reason.is_some() && ending.is_natural();
    let (calls, has_lost_call) = mem::take(&mut reply.calls).finished(ending, is_vouched);
    // Without a finish reason, an incomplete call is the only sign that the response was truncated.
    if has_lost_call && reply.reason.is_none() && ending.is_natural() {
        report.finish_reason = Finish::Other;
    }
    if reply.message.has("function_call")
        && !is_vouched
        && !is_whole(reply.message.at("function_call"), ending, true)
    {
        reply.message.remove("function_call");
    }
    // Keep unsigned reasoning if there are calls: DeepSeek never signs its reasoning, and rejects a call
    // without it.
    if response.is_interrupted && calls.is_empty() && !reply.message.has("function_call") {
        reply.drop_unsigned();
    }
    let Reply { mut message, parts, details, mut thinking, .. } = reply;
    thinking.iter_mut().for_each(|block| block.remove("index"));
    if !thinking.is_empty() && message.has("provider_specific_fields") {
        // LiteLLM repeats the pieces of `thinking_blocks` in this field.
        message.at("provider_specific_fields").remove("thinking_blocks");
    }
    let lists = [
        ("content", parts),
        ("reasoning_details", details),
        ("thinking_blocks", thinking),
        ("tool_calls", calls),
    ];
    for (name, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
        *message.at(name) = PartialJson::List(list);
    }
    vec![message]
}

#[derive(Default)]
struct Reply<'c> {
    message: PartialJson,
    /// The parts of the content, once a chunk has sent `content` as a list. Mistral sends reasoning that way.
    parts: Vec<PartialJson>,
    /// OpenRouter's `reasoning_details`.
    details: Vec<PartialJson>,
    /// LiteLLM's `thinking_blocks`.
    thinking: Vec<PartialJson>,
    calls: Calls<'c>,
    /// The finish reason, as JSON.
    reason: Option<&'c str>,
}

impl<'c> Reply<'c> {
    /// Adds the choices of the chunks, and records their other fields.
    fn add_chunks(&mut self, chunks: &[&'c str], report: &mut Report) {
        let mut model = None;
        let mut counts = None;
        let mut results = None;
        let mut urls = None;
        for (name, value) in
            chunks.iter().flat_map(|chunk| given(chunk)).filter(|(_, value)| !is_empty(value))
        {
            match &*name {
                "choices" => Choice::first_of(value).into_iter().for_each(|choice| self.add_choice(&choice)),
                "model" => model = Some(value),
                "usage" => counts = Some(value),
                "x_groq" => counts = counts.or(field(value, &["usage"])),
                // Perplexity repeats both lists in every chunk. Its text cites their entries by position, as
                // in `[2]`.
                "search_results" => results = Some(value),
                "citations" => urls = Some(value),
                _ => {}
            }
        }
        report.set_reason(self.reason);
        report.set_model(model);
        report.usage = counts.map(Usage::read);
        items(results.or(urls).unwrap_or_default())
            .filter_map(Source::read)
            .for_each(|it| report.sources.list(it));
    }

    fn add_choice(&mut self, &Choice { delta, reason, native_reason }: &Choice<'c>) {
        // Gateways may report a token limit as `tool_calls`, or follow it with a `stop` of their own.
        let is_cut = |reason: &&str| Finish::of(reason) == Finish::Length;
        let native = reason.and(native_reason).filter(is_cut);
        let reason = reason.filter(is_cut).or(native).or(reason);
        let is_open = self.reason.is_none_or(|reason| Finish::of(reason).is_natural());
        for (name, value) in given(delta) {
            if name != "tool_calls" {
                self.add(&name, value);
            } else if !is_empty(value) {
                self.calls.add(value, reason.is_some());
                // A finish reason that arrived before these calls does not confirm them.
                if is_open {
                    self.reason = None;
                }
            }
        }
        if is_open {
            self.reason = reason.or(self.reason);
        }
    }

    fn add(&mut self, name: &str, value: &str) {
        match name {
            "reasoning_details" => items(value).for_each(|piece| add_reasoning(&mut self.details, piece)),
            "thinking_blocks" => items(value).for_each(|piece| add_reasoning(&mut self.thinking, piece)),
            "content" if value.starts_with('[') => {
                let before = mem::replace(self.message.at(name), PartialJson::of("null"));
                self.add_text(before.json().unwrap_or_default());
                items(value).for_each(|part| add_part(&mut self.parts, part));
            }
            "content" if !self.parts.is_empty() => self.add_text(value),
            _ if is_joined(name) || name == "name" || value.starts_with(['{', '[']) => {
                merge(self.message.at(name), name, value, 0)
            }
            // Other fields describe the chunk, not the message, such as Groq's `channel` and Mistral's
            // `index`.
            _ => {}
        }
    }

    fn add_text(&mut self, text: &str) {
        if text.starts_with('"') && text != r#""""# {
            add_part(&mut self.parts, &format!(r#"{{"type":"text","text":{text}}}"#));
        }
    }

    fn drop_unsigned(&mut self) {
        self.parts.retain(|part| part.kind() != "thinking" || is_signed(part));
        self.details.retain(is_signed);
        self.thinking.retain(is_signed);
        if self.details.is_empty() && self.thinking.is_empty() {
            ["reasoning", "reasoning_content"].into_iter().for_each(|name| self.message.remove(name));
        }
    }
}

/// Adds a piece to a list of reasoning blocks. A signature ends a block.
fn add_reasoning(blocks: &mut Vec<PartialJson>, piece: &str) {
    let has_room = !is_full(blocks.len(), || false);
    let continues = |last: &&mut PartialJson| {
        last.kind() == kind(piece) && last.get("index") == field(piece, &["index"]) && !is_signed(last)
    };
    match blocks.last_mut().filter(continues) {
        Some(last) => {
            // LiteLLM may repeat the whole text with its signature.
            if is_signed(&PartialJson::of(piece)) && last.get("thinking") == field(piece, &["thinking"]) {
                last.remove("thinking");
            }
            merge(last, "", piece, 0);
        }
        None if has_room => blocks.push(PartialJson::of(piece)),
        None => {}
    }
}

fn is_signed(reasoning: &PartialJson) -> bool {
    reasoning.has("signature") || reasoning.has("data")
}

/// Adds a part to a list, or to its last part if that is of the same kind.
fn add_part(parts: &mut Vec<PartialJson>, part: &str) {
    let kind = kind(part);
    if is_full(parts.len(), || kind == "text") {
        return;
    } else if !matches!(&*kind, "text" | "thinking") {
        return parts.push(PartialJson::of(part));
    }
    if parts.last().is_none_or(|last| last.kind() != kind) {
        parts.push(PartialJson::Absent);
    }
    let Some(last) = parts.last_mut() else { return };
    for (name, value) in given(part) {
        match &*name {
            // `closed` describes the chunk, not the part.
            "closed" => {}
            "thinking" if value.starts_with('[') => {
                items(value)
                    .filter(|inner| self::kind(inner) != "thinking")
                    .for_each(|inner| add_part(last.at("thinking").list(), inner));
            }
            "thinking" => last.at("thinking").append(value),
            _ => merge(last.at(&name), &name, value, 0),
        }
    }
}

/// Whether the string in this field comes in pieces.
fn is_joined(name: &str) -> bool {
    matches!(name, "content" | "refusal" | "text" | "summary" | "arguments" | "input" | "data" | "transcript")
        || name == "thinking"
        || name.starts_with("reasoning")
}

/// Adds the next piece of the field `name`.
pub(super) fn merge(so_far: &mut PartialJson, name: &str, piece: &str, depth: usize) {
    if piece.starts_with('{') && depth < DEPTH_MAX {
        given(piece).for_each(|(name, piece)| merge(so_far.at(&name), &name, piece, depth + 1));
    } else if name == "data" {
        so_far.append_base64(piece);
    } else if piece.starts_with('[') || is_joined(name) {
        so_far.append(piece);
    } else if so_far.is_empty() {
        *so_far = PartialJson::of(piece);
    }
}
