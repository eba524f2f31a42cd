//! Reads the events of OpenAI Responses. Each item becomes a message.
//!
//! Finished items arrive whole, and the last event repeats them all. So deltas matter only for a text that
//! was interrupted, or that the last event leaves out, as Ollama's does before a call.
//!
//! Items are identified by their `output_index` and their type, because some servers change an item's ID in
//! every event. Ollama gives several items the same index, and llama.cpp sends no index.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::json::fields::is_empty;
use crate::json::items;
use crate::providers::{Response, Stream};
use crate::reply::Progress;
use crate::reply::attempts::{Cue, Effect};
use crate::reply::draft::{PartialJson, as_index, field, fields, is_full, kind};
use crate::reply::report::{Finish, Report, Usage};

pub(super) const STREAM: Stream =
    Stream { cue, text_delta, assemble, event_name: Some("type"), ends_with_done: false };

/// How many items with the same index are searched for the one that an event is about.
const SAME_INDEX_MAX: usize = 64;

const MESSAGE: &str = r#"{"type":"message","role":"assistant","content":[]}"#;
const TEXT: &str = r#"{"type":"output_text","annotations":[],"text":""}"#;
const REFUSAL: &str = r#"{"type":"refusal","refusal":""}"#;

fn cue(chunk: &str) -> Cue<'_> {
    let (effect, progress) = match &*kind(chunk) {
        "response.created" => (Effect::Start, None),
        // `response.incomplete` means that the model ran out of tokens. The stream itself is complete.
        "response.completed" | "response.incomplete" => (Effect::Nothing, Some(Progress::Complete)),
        "response.failed" | "response.error" | "error" => (Effect::Nothing, Some(Progress::Failed)),
        "response.output_item.added" | "response.output_item.done" => (Effect::Output, None),
        delta if delta.ends_with(".delta") => (Effect::Output, None),
        _ => (Effect::Nothing, field(chunk, &["error"]).map(|_| Progress::Failed)),
    };
    Cue { effect, progress, ..Cue::default() }
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    let is_text = matches!(&*kind(chunk), "response.output_text.delta" | "response.refusal.delta");
    if is_text { field(chunk, &["delta"]).map(Cow::Borrowed) } else { None }
}

/// A chunk, with the JSON of the fields that assembly reads.
struct Event<'c> {
    chunk: &'c str,
    kind: Cow<'c, str>,
    output_index: usize,
    content_index: usize,
    item: Option<&'c str>,
    part: Option<&'c str>,
    delta: Option<&'c str>,
    annotation: Option<&'c str>,
    response: Option<&'c str>,
}

impl<'c> Event<'c> {
    fn read(chunk: &'c str) -> Event<'c> {
        let names = ["output_index", "content_index", "item", "part", "delta", "annotation", "response"];
        let [output_index, content_index, item, part, delta, annotation, response] = fields(chunk, names);
        Event {
            chunk,
            kind: kind(chunk),
            output_index: as_index(output_index),
            content_index: as_index(content_index),
            item,
            part,
            delta,
            annotation,
            response,
        }
    }
}

#[derive(Default)]
struct Item {
    draft: PartialJson,
    is_done: bool,
    /// Whether readers have received any of the item's text.
    has_deltas: bool,
    /// The item's type, from its first event. `id` is that event's `call_id`, or else its `id`.
    kind: String,
    id: Option<String>,
}

/// The items so far, by their index and then in the order of their arrival.
#[derive(Default)]
struct Output(BTreeMap<(usize, usize), Item>);

impl Output {
    /// The item that an event changes. `None` if there is no room for it, or the event does not matter.
    fn item(&mut self, event: &Event<'_>) -> Option<&mut Item> {
        let is_of = |prefix| event.kind.starts_with(prefix);
        let whole = event.item.filter(|_| is_of("response.output_item."));
        let is_of_message = match event.part {
            Some(part) => is_of("response.content_part.") && kind(part) != "reasoning_text",
            None => is_of("response.output_text.") || is_of("response.refusal."),
        };
        let wanted = whole.map(kind).or(is_of_message.then_some("message".into()))?;
        let at = event.output_index;
        let newest = self.0.range((at, 0)..=(at, usize::MAX)).rev().take(SAME_INDEX_MAX);
        let mut alike = newest.filter(|(_, item)| item.kind == wanted);
        let call_id = whole.and_then(|whole| field(whole, &["call_id"]));
        let id = call_id.or_else(|| field(whole?, &["id"]));
        let found = match whole {
            None => alike.next(),
            Some(_) => {
                let same = alike.clone().find(|(_, item)| id.is_some() && item.id.as_deref() == id);
                let oldest_open = || alike.clone().filter(|(_, item)| !item.is_done).last();
                let repeated = || alike.clone().next().filter(|_| call_id.is_none());
                if event.kind.ends_with("done") { same.or_else(oldest_open).or_else(repeated) } else { same }
            }
        };
        let has_room = || !is_full(self.0.len(), || text_delta(event.chunk).is_some());
        let key = found.map(|(key, _)| *key).or_else(|| has_room().then_some((at, self.0.len())))?;
        let new = || Item { kind: wanted.into(), id: id.map(String::from), ..Item::default() };
        Some(self.0.entry(key).or_insert_with(new))
    }

    /// Replaces the items with those of the last event. If that event has no text, the streamed text is kept,
    /// and placed before the calls.
    fn replace<'j>(&mut self, all: impl Iterator<Item = &'j str>) {
        let mut finished = Vec::new();
        for item in all {
            if !is_full(finished.len(), || kind(item) == "message") {
                finished.push(Item { draft: PartialJson::of(item), is_done: true, ..Item::default() });
            }
        }
        let streamed = std::mem::take(&mut self.0).into_values().filter(|item| item.has_deltas);
        if !finished.iter().any(|item| item.draft.kind() == "message" && item.draft.has("content")) {
            let after_reasoning = finished.iter().take_while(|item| item.draft.kind() == "reasoning").count();
            finished.splice(after_reasoning..after_reasoning, streamed);
        }
        self.0 = finished.into_iter().enumerate().map(|(at, item)| ((at, at), item)).collect();
    }
}

fn assemble(response: &Response<'_>, report: &mut Report) -> Vec<PartialJson> {
    let mut output = Output::default();
    for chunk in response.chunks {
        let event = Event::read(chunk);
        if let Some(item) = output.item(&event) {
            item.add(&event);
        }
        let Some(whole) = event.response else { continue };
        describe(&event.kind, whole, report);
        let mut all = items(field(whole, &["output"]).unwrap_or_default()).peekable();
        // Some servers send an empty `output` in the last event.
        if matches!(&*event.kind, "response.completed" | "response.incomplete") && all.peek().is_some() {
            output.replace(all);
        }
    }
    // Iterate backwards, because unsigned reasoning is kept only together with the output that it led to.
    let mut kept = Vec::<PartialJson>::new();
    let mut has_call = false;
    for (position, item) in output.0.into_values().rev().enumerate() {
        let Some(item) = item.finish(report.finish_reason, position == 0) else { continue };
        // Reasoning that only refers to an item stored at OpenAI is kept, since later items are bound to it.
        let is_stranded = is_unsigned(&item) && (kept.is_empty() || item.has("content") && !has_call);
        let is_half = item.kind() == "reasoning" && item.get("status") == Some(r#""incomplete""#);
        if !(response.is_interrupted && (is_stranded || is_half)) {
            has_call |= item.has("call_id");
            kept.push(item);
        }
    }
    kept.reverse();
    kept
}

/// Notes what an event says about the whole response.
fn describe(event: &str, response: &str, report: &mut Report) {
    report.set_model(field(response, &["model"]));
    report.usage = field(response, &["usage"]).map(Usage::read);
    // Gateways send `response.completed` for an incomplete response too.
    let reason = field(response, &["incomplete_details", "reason"]).filter(|reason| *reason != r#""""#);
    match event {
        "response.completed" => report.set_reason(
            reason.or(field(response, &["status"]).filter(|status| *status != r#""in_progress""#)),
        ),
        "response.incomplete" => report.set_reason(reason.or(Some(r#""incomplete""#))),
        _ => {}
    }
}

fn is_unsigned(item: &PartialJson) -> bool {
    item.kind() == "reasoning" && !item.has("encrypted_content")
}

impl Item {
    fn add(&mut self, event: &Event<'_>) {
        match (&*event.kind, event.item, event.part, event.delta, event.annotation) {
            ("response.output_item.added" | "response.output_item.done", Some(item), ..) => {
                self.draft = PartialJson::of(item);
                self.is_done = event.kind.ends_with("done");
            }
            _ if self.is_done => {}
            ("response.content_part.added" | "response.content_part.done", _, Some(part), ..) => {
                *self.part(event, TEXT) = PartialJson::of(part);
            }
            ("response.output_text.delta", _, _, Some(text), _) => {
                self.part(event, TEXT).at("text").append(text);
                self.has_deltas |= !is_empty(text);
            }
            ("response.refusal.delta", _, _, Some(text), _) => {
                self.part(event, REFUSAL).at("refusal").append(text);
                self.has_deltas |= !is_empty(text);
            }
            ("response.output_text.annotation.added", .., Some(annotation)) => {
                self.part(event, TEXT).at("annotations").push(annotation);
            }
            _ => {}
        }
    }

    /// The part that an event is about. It is `empty` if no event has announced it.
    fn part(&mut self, event: &Event<'_>, empty: &str) -> &mut PartialJson {
        if self.draft.is_absent() {
            self.draft = PartialJson::of(MESSAGE);
        }
        let part = self.draft.at("content").item(event.content_index);
        if part.is_absent() {
            *part = PartialJson::of(empty);
        }
        part
    }

    fn finish(self, ending: Finish, is_last: bool) -> Option<PartialJson> {
        let Item { mut draft, is_done, .. } = self;
        let stays = match (draft.kind(), draft.get("status")) {
            ("message", _) => {
                if !is_done {
                    draft.set(
                        "status",
                        if ending.is_natural() { r#""completed""# } else { r#""incomplete""# },
                    );
                }
                true
            }
            _ if !is_done => false,
            ("reasoning", _) => true,
            (_, Some(r#""incomplete""#)) if draft.has("call_id") => false,
            _ if ending.is_natural() => true,
            (_, Some(r#""incomplete""# | r#""in_progress""#)) => false,
            // Servers that imitate the API mark even a truncated call as completed, so check its arguments.
            ("function_call", _) => {
                let input = draft.get("arguments").map(PartialJson::of).unwrap_or_default();
                let has_input = !input.is_empty();
                input.whole_input().is_some() && (!is_last || ending.confirms_last_call(has_input))
            }
            _ => !(is_last && draft.has("call_id")) || ending.confirms_last_call(true),
        };
        stays.then_some(draft)
    }
}
