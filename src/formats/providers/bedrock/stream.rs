//! Reads the decoded events of Bedrock's `ConverseStream`: objects with one field, whose name is the kind.
//! Bytes are base64.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::formats::providers::Stream;
use crate::formats::reply::Progress;
use crate::formats::reply::draft::{Draft, PARTS_MAX, field, given, index};

pub(super) const STREAM: Stream = Stream {
    begins_anew: |chunk| field(chunk, &["messageStart"]).is_some(),
    progress,
    text_delta,
    assemble,
    names_events: false,
    ends_with_done: false,
};

fn progress(chunk: &str) -> Option<Progress> {
    given(chunk).find_map(|(event, _)| match &*event {
        "messageStop" => Some(Progress::Complete),
        _ => event.ends_with("Exception").then_some(Progress::Failed),
    })
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    field(chunk, &["contentBlockDelta", "delta", "text"]).map(Cow::Borrowed)
}

#[derive(Default)]
struct Block {
    draft: Draft,
    citations: Draft,
    has_stopped: bool,
}

fn assemble(chunks: &[&str], is_interrupted: bool) -> Vec<Draft> {
    let mut blocks: BTreeMap<usize, Block> = BTreeMap::new();
    for (event, body) in chunks.iter().flat_map(|chunk| given(chunk)) {
        let block = blocks.entry(index(body, "contentBlockIndex")).or_default();
        let fields = |name| given(field(body, &[name]).unwrap_or_default());
        match &*event {
            "contentBlockStart" => fields("start").for_each(|(kind, value)| block.draft.set(&kind, value)),
            "contentBlockDelta" => fields("delta").for_each(|(kind, value)| block.add(&kind, value)),
            "contentBlockStop" => block.has_stopped = true,
            _ => {}
        }
        if blocks.len() > PARTS_MAX {
            break;
        }
    }
    let content = blocks.into_values().filter_map(|block| block.finish(is_interrupted)).collect();
    vec![Draft::of(r#"{"role":"assistant"}"#).with("content", Draft::List(content))]
}

impl Block {
    fn add(&mut self, kind: &str, delta: &str) {
        match kind {
            "citation" => self.citations.push(delta),
            "toolResult" => self.draft.at(kind).at("content").append(delta),
            "toolUse" => given(delta).for_each(|(name, piece)| self.draft.at(kind).at(&name).append(piece)),
            "reasoningContent" => given(delta).for_each(|(name, piece)| match &*name {
                "text" | "signature" => self.draft.at(kind).at("reasoningText").at(&name).append(piece),
                _ => self.draft.at(kind).at(&name).append(piece),
            }),
            "image" => {
                let source = given(field(delta, &["source"]).unwrap_or_default());
                source.for_each(|(name, piece)| self.draft.at(kind).at("source").at(&name).append(piece));
            }
            _ => self.draft.at(kind).append(delta),
        }
    }

    fn finish(self, is_interrupted: bool) -> Option<Draft> {
        let Block { mut draft, citations, has_stopped } = self;
        let is_whole = if draft.is_empty() {
            return None;
        } else if draft.has("toolUse") {
            let input = draft.at("toolUse").at("input");
            let whole = input.whole_input(has_stopped);
            let is_whole = whole.is_some();
            *input = whole.unwrap_or_else(|| input.partial_input());
            is_whole
        } else if draft.has("reasoningContent") {
            let reasoning = draft.at("reasoningContent");
            if reasoning.has("reasoningText") {
                let words = reasoning.at("reasoningText");
                // The text is required, even if the model has held it back.
                words.at("text").append(r#""""#);
                words.has("signature")
            } else {
                has_stopped
            }
        } else if draft.get("text").is_some() {
            draft.has("text")
        } else {
            has_stopped
        };
        if !citations.is_absent() {
            let cited = Draft::wrapping("content", Draft::List(vec![draft])).with("citations", citations);
            draft = Draft::wrapping("citationsContent", cited);
        }
        (is_whole || !is_interrupted).then_some(draft)
    }
}
