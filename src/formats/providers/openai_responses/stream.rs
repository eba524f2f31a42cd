//! Reads the events of OpenAI Responses. Each item becomes a message.
//!
//! Finished items arrive whole, and the last event repeats them all. So deltas matter only for a text that
//! was interrupted. Items are known by `output_index`, because some servers change their ids in every event.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::json::items;
use crate::providers::{Response, Stream};
use crate::reply::Progress;
use crate::reply::attempts::{Cue, Effect};
use crate::reply::draft::{PartialJson, field, index, is_full, kind};
use crate::reply::report::{Finish, Report, Usage};

pub(super) const STREAM: Stream =
    Stream { cue, text_delta, assemble, names_events: true, ends_with_done: false };

const MESSAGE: &str = r#"{"type":"message","role":"assistant","content":[]}"#;
const TEXT: &str = r#"{"type":"output_text","annotations":[],"text":""}"#;
const REFUSAL: &str = r#"{"type":"refusal","refusal":""}"#;

fn cue(chunk: &str) -> Cue<'_> {
    let (effect, progress) = match &*kind(chunk) {
        "response.created" => (Effect::Start, None),
        // A response is incomplete if the model has run out of tokens. The stream is not.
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

#[derive(Default)]
struct Item {
    draft: PartialJson,
    is_done: bool,
}

fn assemble(response: &Response<'_>, report: &mut Report) -> Vec<PartialJson> {
    let mut output: BTreeMap<usize, Item> = BTreeMap::new();
    for chunk in response.chunks {
        let event = kind(chunk);
        let at = index(chunk, "output_index");
        let has_room = output.contains_key(&at) || !is_full(output.len(), || text_delta(chunk).is_some());
        if event.starts_with("response.") && has_room {
            output.entry(at).or_default().add(&event, chunk);
        }
        let Some(whole) = field(chunk, &["response"]) else { continue };
        describe(&event, whole, report);
        let mut all = items(field(whole, &["output"]).unwrap_or_default()).peekable();
        // Some servers repeat nothing here.
        if matches!(&*event, "response.completed" | "response.incomplete") && all.peek().is_some() {
            output.clear();
            for item in all {
                if !is_full(output.len(), || kind(item) == "message") {
                    output.insert(output.len(), Item { draft: PartialJson::of(item), is_done: true });
                }
            }
        }
    }
    // From the end, because unsigned reasoning stays only with what it led to.
    let mut kept = Vec::<PartialJson>::new();
    let mut has_call = false;
    for (position, item) in output.into_values().rev().enumerate() {
        let Some(item) = item.finish(report.finish_reason, position == 0) else { continue };
        // Reasoning that only refers to what OpenAI has stored stays, since later items are bound to it.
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
    fn add(&mut self, event: &str, chunk: &str) {
        let get = |name| field(chunk, &[name]);
        match (event, get("item"), get("part"), get("delta"), get("annotation")) {
            ("response.output_item.added" | "response.output_item.done", Some(item), ..) => {
                *self = Item { draft: PartialJson::of(item), is_done: event.ends_with("done") };
            }
            _ if self.is_done => {}
            ("response.content_part.added" | "response.content_part.done", _, Some(part), ..) => {
                *self.part(chunk, TEXT) = PartialJson::of(part);
            }
            ("response.output_text.delta", _, _, Some(text), _) => {
                self.part(chunk, TEXT).at("text").append(text)
            }
            ("response.refusal.delta", _, _, Some(text), _) => {
                self.part(chunk, REFUSAL).at("refusal").append(text)
            }
            ("response.output_text.annotation.added", .., Some(annotation)) => {
                self.part(chunk, TEXT).at("annotations").push(annotation);
            }
            _ => {}
        }
    }

    /// The part that an event is about. It is `empty` if no event has announced it.
    fn part(&mut self, chunk: &str, empty: &str) -> &mut PartialJson {
        if self.draft.is_absent() {
            self.draft = PartialJson::of(MESSAGE);
        }
        let part = self.draft.at("content").item(index(chunk, "content_index"));
        if part.is_absent() {
            *part = PartialJson::of(empty);
        }
        part
    }

    fn finish(self, ending: Finish, is_last: bool) -> Option<PartialJson> {
        let Item { mut draft, is_done } = self;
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
            // Servers that imitate the API mark every call as completed, wherever it was cut.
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
