//! Reads the events of Anthropic Messages. They add up to the whole response, with its model and usage.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::json::fields_of;
use crate::providers::{Response, Stream};
use crate::reply::Progress;
use crate::reply::attempts::{Cue, Effect};
use crate::reply::draft::{PartialJson, as_index, field, fields, given, is_full, kind};
use crate::reply::report::{Finish, Report, Usage};

pub(super) const STREAM: Stream =
    Stream { cue, text_delta, assemble, event_name: Some("type"), ends_with_done: false };

fn cue(chunk: &str) -> Cue<'_> {
    let (effect, progress) = match &*kind(chunk) {
        "message_start" => (Effect::Start, None),
        "content_block_start" | "content_block_delta" => (Effect::Output, None),
        "message_stop" => (Effect::Nothing, Some(Progress::Complete)),
        "error" => (Effect::Nothing, Some(Progress::Failed)),
        _ => (Effect::Nothing, None),
    };
    Cue { effect, progress, ..Cue::default() }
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
    draft: PartialJson,
    /// The input of a tool, as the text that has come so far.
    input: PartialJson,
    has_stopped: bool,
    /// The `incomplete` flag of the block's `content_block_stop`. It is sent only if the request asked for
    /// it.
    is_incomplete: Option<bool>,
}

fn assemble(response: &Response<'_>, report: &mut Report) -> Vec<PartialJson> {
    let mut message = PartialJson::Absent;
    // The block that follows an incomplete block has the same index, so the key also includes the number of
    // incomplete blocks so far.
    let mut blocks = BTreeMap::<(usize, usize), Block>::new();
    let mut incomplete = 0;
    for chunk in response.chunks {
        let get = |name| field(chunk, &[name]).filter(|json| json.starts_with('{')).unwrap_or("{}");
        let [index, delta] = fields(chunk, ["index", "delta"]);
        let delta = delta.filter(|json| json.starts_with('{')).unwrap_or("{}");
        let at = (incomplete, as_index(index));
        match &*kind(chunk) {
            "message_start" => message = PartialJson::of(get("message")),
            "message_delta" => {
                fields_of(delta).for_each(|field| message.set(&field.name, field.value));
                given(get("usage")).for_each(|(name, value)| message.at("usage").set(&name, value));
                message.copy(chunk, &["context_management", "input_transformations"]);
            }
            _ if !blocks.contains_key(&at) && is_full(blocks.len(), || text_delta(chunk).is_some()) => {}
            "content_block_start" => {
                // A block with `to.model` reports that another model has taken over.
                message.copy(field(get("content_block"), &["to"]).unwrap_or_default(), &["model"]);
                blocks.insert(at, Block { draft: PartialJson::of(get("content_block")), ..Block::default() });
            }
            "content_block_delta" => blocks.entry(at).or_default().add(delta),
            "content_block_stop" => {
                let block = blocks.entry(at).or_default();
                block.has_stopped = true;
                block.is_incomplete = field(chunk, &["incomplete"]).map(|flag| flag == "true");
                incomplete += usize::from(block.is_incomplete == Some(true));
            }
            _ => {}
        }
    }
    report.set_reason(message.get("stop_reason"));
    report.set_details(message.get("stop_details"));
    report.set_model(message.get("model"));
    report.usage = message.has("usage").then(|| Usage::read(&message.at("usage").to_string()));

    let ending = report.finish_reason;
    let last = blocks.keys().next_back().copied();
    let finished = blocks
        .into_iter()
        .filter_map(|(at, block)| block.finish(response.is_interrupted, ending, Some(at) == last));
    let has_invalid_calls = message.get("stop_reason") == Some(r#""schema_enforcement_failed""#);
    message.set("role", r#""assistant""#);
    // A call that the provider's own code makes is already in the first event.
    let content = message.at("content").list();
    content.extend(finished);
    content.retain(|block| !(has_invalid_calls && block.kind() == "tool_use"));
    vec![message]
}

impl Block {
    fn add(&mut self, delta: &str) {
        let kind = kind(delta);
        if self.draft.is_absent() && kind == "text_delta" {
            self.draft.set("type", r#""text""#);
        }
        // Other fields describe the stream, as `estimated_tokens` does. Anthropic rejects them in a block.
        for (name, value) in given(delta) {
            match (&*kind, &*name) {
                ("input_json_delta", "partial_json") => self.input.append(value),
                ("citations_delta", "citation") => self.draft.at("citations").push(value),
                ("signature_delta", "signature") => self.draft.set(&name, value),
                ("text_delta", "text")
                | ("thinking_delta", "thinking")
                | ("compaction_delta", "content" | "encrypted_content") => self.draft.at(&name).append(value),
                _ => {}
            }
        }
    }

    fn finish(self, is_interrupted: bool, ending: Finish, is_last: bool) -> Option<PartialJson> {
        let Block { mut draft, input, has_stopped, is_incomplete } = self;
        let stays = match draft.kind() {
            "" => false,
            // Readers have seen the text, so it stays even if it is incomplete.
            "text" => draft.has("text") || !is_interrupted,
            _ if is_incomplete == Some(true) => false,
            "thinking" => draft.has("signature") || !is_interrupted,
            "compaction" => has_stopped || !is_interrupted,
            kind if kind.ends_with("tool_use") || !input.is_empty() => {
                if !input.is_empty() {
                    *draft.at("input") = input.whole_input()?;
                }
                // A block that the token limit has truncated also gets a stop event, so the event alone
                // proves nothing.
                let is_confirmed =
                    !is_last || is_incomplete == Some(false) || ending.confirms_last_call(draft.has("input"));
                ending.is_natural() || has_stopped && is_confirmed
            }
            _ => true,
        };
        stays.then_some(draft)
    }
}
