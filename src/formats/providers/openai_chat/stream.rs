//! Reads the chunks of Chat Completions. Of several choices, the first is the reply.
//!
//! Servers that imitate the API repeat roles and ids, leave out indexes, and change the type of `content`
//! midway. So texts are joined by the name of their field, and everything else is taken once.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::mem;

use crate::formats::json::items;
use crate::formats::providers::Stream;
use crate::formats::reply::Progress;
use crate::formats::reply::draft::{Draft, PARTS_MAX, concatenated, field, given, index, kind};

pub(super) const STREAM: Stream = Stream {
    begins_anew: |_| false,
    progress,
    text_delta,
    assemble,
    names_events: false,
    ends_with_done: true,
};

/// Objects that are nested deeper are replaced, not merged.
const DEPTH_MAX: usize = 4;

fn choice(chunk: &str) -> Option<&str> {
    items(field(chunk, &["choices"])?).find(|choice| index(choice, "index") == 0)
}

fn progress(chunk: &str) -> Option<Progress> {
    let reason = choice(chunk).and_then(|choice| field(choice, &["finish_reason"]));
    match reason {
        _ if field(chunk, &["error"]).is_some() => Some(Progress::Failed),
        Some(r#""error""#) => Some(Progress::Failed),
        None | Some(r#""""#) => None,
        Some(_) => Some(Progress::Complete),
    }
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    let delta = field(choice(chunk)?, &["delta"])?;
    let content = field(delta, &["content"]).unwrap_or_default();
    let listed = items(content).filter(|part| kind(part) == "text").filter_map(|part| field(part, &["text"]));
    Some(concatenated([content].into_iter().chain(listed).chain(field(delta, &["refusal"]))))
}

fn assemble(chunks: &[&str], is_interrupted: bool) -> Vec<Draft> {
    let mut reply =
        Reply { message: Draft::of(r#"{"role":"assistant","content":null}"#), ..Reply::default() };
    for choice in chunks.iter().filter_map(|chunk| choice(chunk)) {
        given(field(choice, &["delta"]).unwrap_or_default())
            .for_each(|(name, value)| reply.add(&name, value));
        reply.has_ended |= matches!(field(choice, &["finish_reason"]), Some(r#""tool_calls""# | r#""stop""#));
        if reply.calls.len() + reply.parts.len() + reply.details.len() > PARTS_MAX {
            break;
        }
    }
    if is_interrupted {
        reply.drop_unfinished();
    }
    let Reply { mut message, parts, details, calls, .. } = reply;
    for (name, list) in [("content", parts), ("reasoning_details", details), ("tool_calls", calls)] {
        if !list.is_empty() {
            *message.at(name) = Draft::List(list);
        }
    }
    vec![message]
}

#[derive(Default)]
struct Reply {
    message: Draft,
    /// The content, once a chunk has had it as a list. Mistral sends reasoning so.
    parts: Vec<Draft>,
    /// OpenRouter's `reasoning_details`.
    details: Vec<Draft>,
    calls: Vec<Draft>,
    /// The position in `calls` for each `index`.
    positions: BTreeMap<usize, usize>,
    /// Whether the model has said all that it wanted to.
    has_ended: bool,
}

impl Reply {
    fn add(&mut self, name: &str, value: &str) {
        match name {
            "tool_calls" => items(value).for_each(|piece| self.add_call(piece)),
            "reasoning_details" => items(value).for_each(|piece| self.add_detail(piece)),
            "content" if value.starts_with('[') => {
                let before = mem::replace(self.message.at(name), Draft::of("null"));
                self.add_text(before.json().unwrap_or_default());
                items(value).for_each(|part| add_part(&mut self.parts, part));
            }
            "content" if !self.parts.is_empty() => self.add_text(value),
            _ if is_joined(name) || value.starts_with(['{', '[']) => {
                merge(self.message.at(name), name, value, 0)
            }
            // The rest describes the chunk, as Groq's `channel` and Mistral's `index` do.
            _ => {}
        }
    }

    fn add_text(&mut self, text: &str) {
        if text.starts_with('"') && text != r#""""# {
            add_part(&mut self.parts, &format!(r#"{{"type":"text","text":{text}}}"#));
        }
    }

    fn add_call(&mut self, piece: &str) {
        let id = field(piece, &["id"]).filter(|id| *id != r#""""#);
        let is_named = ["function", "custom"]
            .iter()
            .any(|kind| field(piece, &[kind, "name"]).is_some_and(|name| name != r#""""#));
        let new = self.calls.len();
        let position = self.positions.entry(index(piece, "index")).or_insert(new);
        // Some servers give all calls the same index, or none.
        let known = self.calls.get(*position).and_then(|call| call.get("id")).filter(|id| *id != r#""""#);
        if is_named && id.zip(known).is_some_and(|(id, known)| id != known) {
            *position = new;
        }
        if *position == new {
            self.calls.push(Draft::Absent);
        }
        let call = &mut self.calls[*position];
        merge(call, "", piece, 0);
        call.remove("index");
        if !call.has("type") {
            call.set("type", r#""function""#);
        }
    }

    fn add_detail(&mut self, piece: &str) {
        let continues = |last: &&mut Draft| {
            last.kind() == kind(piece) && last.get("index") == field(piece, &["index"]) && !is_signed(last)
        };
        match self.details.last_mut().filter(continues) {
            Some(last) => merge(last, "", piece, 0),
            None => self.details.push(Draft::of(piece)),
        }
    }

    fn drop_unfinished(&mut self) {
        let has_ended = self.has_ended;
        let is_whole = |function: &mut Draft| function.at("arguments").whole_input(has_ended).is_some();
        self.calls
            .retain_mut(|call| if call.has("custom") { has_ended } else { is_whole(call.at("function")) });
        if self.message.has("function_call") && !is_whole(self.message.at("function_call")) {
            self.message.remove("function_call");
        }
        self.parts.retain(|part| part.kind() != "thinking" || is_signed(part));
        self.details.retain(is_signed);
        if self.details.is_empty() {
            ["reasoning", "reasoning_content"].into_iter().for_each(|name| self.message.remove(name));
        }
    }
}

fn is_signed(reasoning: &Draft) -> bool {
    reasoning.has("signature") || reasoning.has("data")
}

/// Adds a part to a list, or to its last part if that is of the same kind.
fn add_part(parts: &mut Vec<Draft>, part: &str) {
    let kind = kind(part);
    if !matches!(&*kind, "text" | "thinking") {
        return parts.push(Draft::of(part));
    }
    if parts.last().is_none_or(|last| last.kind() != kind) {
        parts.push(Draft::Absent);
    }
    let Some(last) = parts.last_mut() else { return };
    for (name, value) in given(part) {
        match &*name {
            // It describes the chunk.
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
        || name.starts_with("reasoning")
}

/// Adds the next piece of the field `name`.
fn merge(so_far: &mut Draft, name: &str, piece: &str, depth: usize) {
    if piece.starts_with('{') && depth < DEPTH_MAX {
        given(piece).for_each(|(name, piece)| merge(so_far.at(&name), &name, piece, depth + 1));
    } else if piece.starts_with('[') || is_joined(name) {
        so_far.append(piece);
    } else if so_far.is_empty() {
        *so_far = Draft::of(piece);
    }
}
