//! Reads the events of OpenAI Responses. Each item becomes a message.
//!
//! Finished items arrive whole, and the last event repeats them all. So deltas matter only for a text that
//! was interrupted. Items are known by `output_index`, because some servers change their ids in every event.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::formats::json::items;
use crate::formats::providers::Stream;
use crate::formats::reply::Progress;
use crate::formats::reply::draft::{Draft, PARTS_MAX, field, index, kind};

pub(super) const STREAM: Stream = Stream {
    begins_anew: |chunk| kind(chunk) == "response.created",
    progress,
    text_delta,
    assemble,
    names_events: true,
    ends_with_done: false,
};

const MESSAGE: &str = r#"{"type":"message","role":"assistant","content":[]}"#;
const TEXT: &str = r#"{"type":"output_text","annotations":[],"text":""}"#;
const REFUSAL: &str = r#"{"type":"refusal","refusal":""}"#;

fn progress(chunk: &str) -> Option<Progress> {
    match &*kind(chunk) {
        // A response is incomplete if the model has run out of tokens. The stream is not.
        "response.completed" | "response.incomplete" => Some(Progress::Complete),
        "response.failed" | "response.error" | "error" => Some(Progress::Failed),
        _ => field(chunk, &["error"]).map(|_| Progress::Failed),
    }
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    let is_text = matches!(&*kind(chunk), "response.output_text.delta" | "response.refusal.delta");
    field(chunk, &["delta"]).filter(|_| is_text).map(Cow::Borrowed)
}

#[derive(Default)]
struct Item {
    draft: Draft,
    is_done: bool,
}

fn assemble(chunks: &[&str], is_interrupted: bool) -> Vec<Draft> {
    let mut output: BTreeMap<usize, Item> = BTreeMap::new();
    for chunk in chunks {
        let event = kind(chunk);
        if matches!(&*event, "response.completed" | "response.incomplete") {
            // Some servers repeat nothing here.
            let all = items(field(chunk, &["response", "output"]).unwrap_or_default());
            let all = all.map(|item| Item { draft: Draft::of(item), is_done: true });
            output = Some(all.enumerate().collect::<BTreeMap<_, _>>())
                .filter(|all| !all.is_empty())
                .unwrap_or(output);
        } else if event.starts_with("response.") {
            output.entry(index(chunk, "output_index")).or_default().add(&event, chunk);
        }
        if output.len() > PARTS_MAX {
            break;
        }
    }
    let mut kept: Vec<Draft> = output.into_values().filter_map(|item| item.finish(is_interrupted)).collect();
    while is_interrupted && kept.last().is_some_and(is_unsigned) {
        kept.pop();
    }
    kept
}

fn is_unsigned(item: &Draft) -> bool {
    item.kind() == "reasoning" && !item.has("encrypted_content")
}

impl Item {
    fn add(&mut self, event: &str, chunk: &str) {
        let get = |name| field(chunk, &[name]);
        match (event, get("item"), get("part"), get("delta"), get("annotation")) {
            ("response.output_item.added" | "response.output_item.done", Some(item), ..) => {
                *self = Item { draft: Draft::of(item), is_done: event.ends_with("done") };
            }
            _ if self.is_done => {}
            ("response.content_part.added" | "response.content_part.done", _, Some(part), ..) => {
                *self.part(chunk, TEXT) = Draft::of(part);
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
    fn part(&mut self, chunk: &str, empty: &str) -> &mut Draft {
        if self.draft.is_absent() {
            self.draft = Draft::of(MESSAGE);
        }
        let part = self.draft.at("content").item(index(chunk, "content_index"));
        if part.is_absent() {
            *part = Draft::of(empty);
        }
        part
    }

    fn finish(self, is_interrupted: bool) -> Option<Draft> {
        let Item { mut draft, is_done } = self;
        if draft.kind() == "message" {
            if !is_done {
                draft.set("status", if is_interrupted { r#""incomplete""# } else { r#""completed""# });
            }
            return Some(draft);
        }
        // Reasoning that only refers to what OpenAI has stored stays, since later items are bound to it.
        let is_half =
            draft.get("status") == Some(r#""incomplete""#) || is_unsigned(&draft) && draft.has("content");
        (is_done && !(is_interrupted && is_half)).then_some(draft)
    }
}
