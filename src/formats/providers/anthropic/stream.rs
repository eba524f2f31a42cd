//! Reads the events of Anthropic Messages. They add up to the whole response, with its model and usage.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::formats::json::members;
use crate::formats::providers::Stream;
use crate::formats::reply::Progress;
use crate::formats::reply::draft::{Draft, PARTS_MAX, field, given, index, kind};

pub(super) const STREAM: Stream = Stream {
    begins_anew: |chunk| kind(chunk) == "message_start",
    progress,
    text_delta,
    assemble,
    names_events: true,
    ends_with_done: false,
};

fn progress(chunk: &str) -> Option<Progress> {
    match &*kind(chunk) {
        "message_stop" => Some(Progress::Complete),
        "error" => Some(Progress::Failed),
        _ => None,
    }
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    let (name, expected) = match &*kind(chunk) {
        "content_block_start" => ("content_block", "text"),
        "content_block_delta" => ("delta", "text_delta"),
        _ => return None,
    };
    field(field(chunk, &[name]).filter(|piece| kind(piece) == expected)?, &["text"]).map(Cow::Borrowed)
}

#[derive(Default)]
struct Block {
    draft: Draft,
    /// The input of a tool, as the text that has come so far.
    input: Draft,
    has_stopped: bool,
}

fn assemble(chunks: &[&str], is_interrupted: bool) -> Vec<Draft> {
    let mut message = Draft::Absent;
    let mut blocks: BTreeMap<usize, Block> = BTreeMap::new();
    for chunk in chunks {
        let get = |name| field(chunk, &[name]).filter(|json| json.starts_with('{')).unwrap_or("{}");
        let at = index(chunk, "index");
        match &*kind(chunk) {
            "message_start" => message = Draft::of(get("message")),
            "message_delta" => {
                members(get("delta")).for_each(|field| message.set(&field.name, field.value));
                given(get("usage")).for_each(|(name, value)| message.at("usage").set(&name, value));
                message.copy(chunk, &["context_management"]);
            }
            "content_block_start" => {
                _ = blocks.insert(at, Block { draft: Draft::of(get("content_block")), ..Block::default() })
            }
            "content_block_delta" => blocks.entry(at).or_default().add(get("delta")),
            "content_block_stop" => blocks.entry(at).or_default().has_stopped = true,
            _ => {}
        }
        if blocks.len() > PARTS_MAX {
            break;
        }
    }
    message.set("role", r#""assistant""#);
    // A call that the provider's own code makes is already in the first event.
    message
        .at("content")
        .list()
        .extend(blocks.into_values().filter_map(|block| block.finish(is_interrupted)));
    vec![message]
}

impl Block {
    fn add(&mut self, delta: &str) {
        let kind = kind(delta);
        if self.draft.is_absent() && kind == "text_delta" {
            self.draft.set("type", r#""text""#);
        }
        for (name, value) in given(delta) {
            match (&*kind, &*name) {
                (_, "type") => {}
                ("input_json_delta", "partial_json") => self.input.append(value),
                ("citations_delta", "citation") => self.draft.at("citations").push(value),
                ("signature_delta", "signature") => self.draft.set(&name, value),
                ("text_delta" | "thinking_delta" | "compaction_delta", _) => {
                    self.draft.at(&name).append(value)
                }
                _ => {}
            }
        }
    }

    fn finish(self, is_interrupted: bool) -> Option<Draft> {
        let Block { mut draft, input, has_stopped } = self;
        let is_whole = match draft.kind() {
            "" => return None,
            "text" => draft.has("text"),
            "thinking" => draft.has("signature"),
            "compaction" => has_stopped,
            _ if input.is_empty() => has_stopped || draft.has("input") || !draft.kind().ends_with("tool_use"),
            _ => {
                let whole = input.whole_input(has_stopped);
                let is_whole = whole.is_some();
                *draft.at("input") = whole.unwrap_or_else(|| input.partial_input());
                is_whole
            }
        };
        (is_whole || !is_interrupted).then_some(draft)
    }
}
