//! Handles retries in the AI SDK's stream. One message contains all calls of the model, each as a *step*, and
//! the results of their tools. So a new attempt replaces only a part of the message.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use crate::reply::attempts::Effect;
use crate::reply::draft::{field, kind};

/// Distinguishes a `start` chunk that begins a new attempt from the `start` of a stream that the application
/// merges in.
#[derive(Clone, Default, Debug)]
pub(crate) struct Steps {
    is_in_step: bool,
    /// Whether a text, reasoning or the input of a call is under way.
    is_streaming: bool,
    /// Calls of this step that have no result yet. Such a tool may merge in the stream of a sub-agent.
    running: usize,
    /// The hash of the `messageId`.
    id: Option<u64>,
}

impl Steps {
    pub(crate) fn effect_of(&mut self, chunk: &str, has_failed: bool) -> Effect {
        match &*kind(chunk) {
            "start" => {
                let id = field(chunk, &["messageId"]).map(|id| xxh3_64(id.as_bytes()));
                let is_other = id.zip(self.id).is_some_and(|(id, known)| id != known);
                self.id = id.or(self.id);
                return match self.is_in_step || self.is_streaming {
                    _ if has_failed => Effect::Start,
                    true if self.running == 0 || is_other => Effect::Start,
                    true => Effect::Nothing,
                    false => Effect::Settled,
                };
            }
            "finish-step" | "finish" => {
                *self = Steps { id: self.id, ..Steps::default() };
                return Effect::Settled;
            }
            "start-step" => self.is_in_step = true,
            "tool-input-available" => {
                self.is_streaming = false;
                self.running += 1;
            }
            "tool-approval-request" => self.running = self.running.saturating_sub(1),
            _ if self.running > 0 && is_result(chunk) => self.running -= 1,
            "text-end" | "reasoning-end" | "tool-input-error" => self.is_streaming = false,
            "text-start" | "text-delta" | "reasoning-start" | "reasoning-delta" => self.is_streaming = true,
            "tool-input-start" | "tool-input-delta" => self.is_streaming = true,
            _ => {}
        }
        Effect::Output
    }
}

pub(crate) fn is_preliminary(chunk: &str) -> bool {
    kind(chunk) == "tool-output-available" && field(chunk, &["preliminary"]) == Some("true")
}

/// Whether a chunk has the final result of a tool that was asked to run.
fn is_result(chunk: &str) -> bool {
    kind(chunk).starts_with("tool-output-") && !is_preliminary(chunk)
}

/// What stays of the chunks that a new attempt replaces: the calls that have a result, as a finished step.
/// The reasoning before them stays too, because providers reject a call without it. With `keeps_started`, so
/// do the calls whose tool may be running.
pub(crate) fn surviving_chunks<'c>(replaced: &[&'c str], keeps_started: bool) -> Vec<&'c str> {
    let call_of = |chunk: &'c str| field(chunk, &["toolCallId"]);
    let keeps_call = |chunk: &str| is_result(chunk) || keeps_started && kind(chunk) == "tool-input-available";
    let calls: BTreeSet<&str> =
        replaced.iter().filter(|chunk| keeps_call(chunk)).filter_map(|chunk| call_of(chunk)).collect();
    let is_of_kept_call = |chunk: &'c str| call_of(chunk).is_some_and(|id| calls.contains(id));
    let last_call =
        replaced.iter().rposition(|chunk| kind(chunk) == "tool-input-available" && is_of_kept_call(chunk));
    let stays = |(at, chunk): &(usize, &'c str)| match &*kind(chunk) {
        "start" | "tool-approval-response" => true,
        "start-step" | "reasoning-start" | "reasoning-delta" => Some(*at) < last_call,
        // Keep every `reasoning-end`, which carries the signature and may arrive after the call.
        "reasoning-end" => last_call.is_some(),
        tool => tool.starts_with("tool-") && is_of_kept_call(chunk),
    };
    let kept = replaced.iter().copied().enumerate().filter(stays).map(|(_, chunk)| chunk);
    kept.chain([r#"{"type":"finish-step"}"#]).collect()
}
