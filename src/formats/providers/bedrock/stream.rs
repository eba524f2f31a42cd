//! Reads the decoded events of Bedrock's `ConverseStream`: objects with one field, whose name is the kind.
//! Bytes are base64.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::providers::{Response, Stream};
use crate::reply::Progress;
use crate::reply::attempts::{Cue, Effect};
use crate::reply::draft::{PartialJson, field, given, index, is_full};
use crate::reply::report::{Finish, Report, Usage};

pub(super) const STREAM: Stream =
    Stream { cue, text_delta, assemble, event_name: None, ends_with_done: false };

fn cue(chunk: &str) -> Cue<'_> {
    let mut cue = Cue::default();
    for (event, _) in given(chunk) {
        match &*event {
            "messageStart" => cue.effect = Effect::Start,
            "contentBlockStart" | "contentBlockDelta" => cue.effect = Effect::Output,
            "messageStop" => cue.progress = Some(Progress::Complete),
            _ if event.ends_with("Exception") => cue.progress = Some(Progress::Failed),
            _ => {}
        }
    }
    cue
}

fn text_delta(chunk: &str) -> Option<Cow<'_, str>> {
    field(chunk, &["contentBlockDelta", "delta", "text"]).map(Cow::Borrowed)
}

#[derive(Default)]
struct Block {
    draft: PartialJson,
    citations: PartialJson,
    has_stopped: bool,
}

fn assemble(response: &Response<'_>, report: &mut Report) -> Vec<PartialJson> {
    let mut blocks: BTreeMap<usize, Block> = BTreeMap::new();
    for (event, body) in response.chunks.iter().flat_map(|chunk| given(chunk)) {
        let at = index(body, "contentBlockIndex");
        let fields = |name| given(field(body, &[name]).unwrap_or_default());
        match &*event {
            "messageStop" => report.set_reason(field(body, &["stopReason"])),
            "metadata" => {
                report.usage = field(body, &["usage"]).map(Usage::read);
                report.set_model(field(body, &["trace", "promptRouter", "invokedModelId"]));
            }
            _ if !blocks.contains_key(&at)
                && is_full(blocks.len(), || field(body, &["delta", "text"]).is_some()) => {}
            "contentBlockStart" => fields("start")
                .for_each(|(kind, value)| blocks.entry(at).or_default().draft.set(&kind, value)),
            "contentBlockDelta" => {
                fields("delta").for_each(|(kind, value)| blocks.entry(at).or_default().add(&kind, value))
            }
            "contentBlockStop" => _ = blocks.entry(at).and_modify(|block| block.has_stopped = true),
            _ => {}
        }
    }
    let last = blocks.keys().next_back().copied();
    let content = blocks.into_iter().filter_map(|(at, block)| {
        block.finish(response.is_interrupted, report.finish_reason, Some(at) == last)
    });
    vec![PartialJson::of(r#"{"role":"assistant"}"#).with("content", PartialJson::List(content.collect()))]
}

impl Block {
    fn add(&mut self, kind: &str, delta: &str) {
        match kind {
            "citation" => self.citations.push(delta),
            "toolResult" => self.draft.at(kind).at("content").append(delta),
            "toolUse" => given(delta).for_each(|(name, piece)| self.draft.at(kind).at(&name).append(piece)),
            "reasoningContent" => given(delta).for_each(|(name, piece)| match &*name {
                "text" | "signature" => self.draft.at(kind).at("reasoningText").at(&name).append(piece),
                _ => self.draft.at(kind).at(&name).append_base64(piece),
            }),
            "image" => {
                let source = given(field(delta, &["source"]).unwrap_or_default());
                source.for_each(|(name, piece)| {
                    self.draft.at(kind).at("source").at(&name).append_base64(piece)
                });
            }
            _ => self.draft.at(kind).append(delta),
        }
    }

    fn finish(self, is_interrupted: bool, ending: Finish, is_last: bool) -> Option<PartialJson> {
        let Block { mut draft, citations, has_stopped } = self;
        let is_whole = if draft.is_empty() {
            return None;
        } else if draft.has("toolUse") {
            let input = draft.at("toolUse").at("input");
            *input = input.whole_input()?;
            // A block that the token limit has truncated also gets a stop event, so the event alone proves
            // nothing.
            let is_confirmed = !is_last || ending.confirms_last_call(!input.is_empty());
            return (ending.is_natural() || has_stopped && is_confirmed).then_some(draft);
        } else if draft.has("toolResult") && !ending.is_natural() {
            // The result of a provider-run tool can be truncated, like a call, so it needs the same check.
            let has_content = draft.at("toolResult").has("content");
            return (has_stopped && (!is_last || ending.confirms_last_call(has_content))).then_some(draft);
        } else if draft.has("reasoningContent") {
            let reasoning = draft.at("reasoningContent");
            if reasoning.has("reasoningText") {
                let words = reasoning.at("reasoningText");
                // Bedrock requires `text`, even if the model has withheld its reasoning.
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
            let cited =
                PartialJson::wrapping("content", PartialJson::List(vec![draft])).with("citations", citations);
            draft = PartialJson::wrapping("citationsContent", cited);
        }
        (is_whole || !is_interrupted).then_some(draft)
    }
}
