//! Diagnoses why the billed input grows more slowly than the requests, in a
//! [`Stall`](fastpaca_conversation::Stall).
//!
//! - The billed input stays constant while text is added: the model's server truncates requests without an
//!   error, as Ollama does beyond its context size.
//! - The billed input grows with the text, but not with the reasoning: the model does not read its old
//!   reasoning.
//!
//! A missed warning is better than a false one. So only text counts, which every model reads. Calls are
//! compared only if they went to the same model, and no fallback step rewrote their messages.

use fastpaca_conversation::{BILLED_PERCENT_MAX, STALLED_REPLIES_MIN};
use serde::{Deserialize, Serialize};

use crate::family::ThinkTags;
use crate::receipt::manifest::{Recorded, StoredCall};
use crate::reduce::converted::ConvertedTools;
use crate::reduce::without_reasoning;
use crate::tokens::{BilledInput, text_tokens};

/// The smallest context size that any server has.
const CONTEXT_TOKENS_MIN: u64 = 1_024;
/// A server that cuts requests keeps at least this share of its context full.
const FULL_PERCENT_MIN: u64 = 60;
/// The text must have grown by this many tokens, and by this many times as much as the billed input.
const TEXT_TOKENS_MIN: u64 = 256;
const GROWTH_FACTOR: u64 = 4;
/// What a chat template may add to the text between two calls.
const FRAMING_TOKENS_MAX: u64 = 64;
/// The minimum number of calls that shows unread reasoning. With fewer, the billed input may follow the text
/// by chance.
const REASONING_CALLS_MIN: usize = 5;
/// Less unread reasoning is not worth a warning.
const REASONING_TOKENS_MIN: u64 = 1_024;

/// What the newest replies show about a server that cuts requests. All counts include instructions and tools.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Truncation {
    /// The tokens of the newest request, and its billed input.
    pub sent_tokens: u64,
    pub billed_tokens: u64,
    /// The likely context size.
    pub context_tokens: u64,
}

/// What the stored messages say about a call.
pub struct Call {
    sent: u64,
    billed: u64,
    /// The tokens of its instructions and tools, if they were posted.
    reserved: Option<u64>,
    recorded: Option<Recorded>,
    /// Whether it may have had reasoning that the newest request lacked.
    has_dropped_reasoning: bool,
    /// The text tokens of the messages that the next request has added. `reasoning` counts their unsigned
    /// reasoning.
    text: u64,
    reasoning: u64,
}

impl Call {
    /// `followed_by` has the bodies that the next request has added, and their counts in the window. `None`
    /// if the `reply` has no usage.
    pub fn read<'a>(
        reply: &[u8],
        followed_by: impl Iterator<Item = (&'a [u8], u32)>,
        has_dropped_reasoning: bool,
    ) -> Option<Call> {
        let BilledInput { input_tokens, reserved_tokens, window_tokens } =
            BilledInput::of(str::from_utf8(reply).ok()?)?;
        let mut call = Call {
            sent: window_tokens? + reserved_tokens.unwrap_or(0),
            billed: input_tokens.into(),
            reserved: reserved_tokens,
            recorded: StoredCall::of(reply).receipt.as_deref().and_then(Recorded::in_receipt),
            has_dropped_reasoning,
            text: 0,
            reasoning: 0,
        };
        for (body, token_count) in followed_by {
            // The window may have shortened the message.
            let text_of = |body: &[u8]| text_tokens(&String::from_utf8_lossy(body)).min(token_count.into());
            // The model has read the conversion of a tool's output, but the window counts the output.
            call.text += text_of(&ConvertedTools::default().hide_outputs(body));
            if without_reasoning(&String::from_utf8_lossy(body), ThinkTags::Reasoning).is_some() {
                call.reasoning += u64::from(token_count) - text_of(body);
            }
        }
        Some(call)
    }
}

/// A run of comparable calls, newest first.
#[derive(Clone, Copy)]
struct Series<'c>(&'c [Call]);

impl<'c> Series<'c> {
    /// Every series that begins with the newest call, shortest first.
    fn all(calls: &'c [Call]) -> impl Iterator<Item = Series<'c>> {
        let model = |call: &'c Call| call.recorded.as_ref().map(|it| (&it.model, it.format));
        let is_rewritten =
            |call: &Call| call.recorded.as_ref().and_then(|it| it.step).is_some_and(|it| it.rewrites());
        let count =
            calls.iter().take_while(|call| model(call) == model(&calls[0]) && !is_rewritten(call)).count();
        let lengths = (STALLED_REPLIES_MIN..=count).filter(|length| !calls[length - 1].has_dropped_reasoning);
        lengths.map(|length| Series(&calls[..length]))
    }

    fn sum(self, of: fn(&Call) -> u64) -> u64 {
        self.0.iter().map(of).sum()
    }

    /// Each call with the one before it.
    fn steps(self) -> impl Iterator<Item = (&'c Call, &'c Call)> {
        self.0.iter().zip(&self.0[1..])
    }

    fn most_billed(self) -> u64 {
        self.0.iter().map(|call| call.billed).fold(0, u64::max)
    }

    fn billed_growth(self) -> u64 {
        self.most_billed() - self.0[self.0.len() - 1].billed
    }

    /// How much growth a change of the instructions may have hidden. `None` if they have changed, and their
    /// size is unknown because they were not posted.
    fn hidden_growth(self) -> Option<u64> {
        let preamble = |call: &Call| (call.reserved, call.recorded.as_ref().and_then(|it| it.preamble));
        if self.steps().all(|(call, before)| preamble(call) == preamble(before)) {
            return Some(0);
        }
        self.0.iter().try_fold(0, |most, call| Some(call.reserved?.max(most)))
    }

    fn is_truncated(self) -> bool {
        let Some(hidden) = self.hidden_growth() else { return false };
        let most = self.most_billed();
        let text = self.sum(|call| call.text);
        let least_sent = self.0[self.0.len() - 1].sent + text;
        // Some servers report only what was not cached, which is about what a request has added.
        let is_whole_input =
            |(call, before): (&Call, &Call)| 2 * call.billed > 3 * call.sent.saturating_sub(before.sent);
        // A single lagging step may come from a file that the model has read only once, so two are required.
        let has_lagged = |(call, before): &(&Call, &Call)| {
            GROWTH_FACTOR * call.billed.saturating_sub(before.billed) < before.text
        };
        most >= CONTEXT_TOKENS_MIN
            && text >= hidden + TEXT_TOKENS_MIN.max(GROWTH_FACTOR * self.billed_growth())
            && 100 * self.0[0].billed <= BILLED_PERCENT_MAX * least_sent
            && self.0.iter().all(|call| 100 * call.billed >= FULL_PERCENT_MIN * most)
            && self.steps().all(is_whole_input)
            && self.steps().filter(has_lagged).count() >= 2
    }

    fn unread_reasoning(self) -> Option<u64> {
        let (text, reasoning) = (self.sum(|call| call.text), self.sum(|call| call.reasoning));
        // Require steady growth. A usage that omits cached tokens rises and falls with each turn's size
        // instead.
        let follows_text = |(call, before): (&Call, &Call)| {
            let growth = call.billed.saturating_sub(before.billed);
            2 * growth > before.text && growth <= 2 * before.text + FRAMING_TOKENS_MAX
        };
        let is_unread = self.0.len() >= REASONING_CALLS_MIN
            && reasoning >= REASONING_TOKENS_MIN.max(text)
            && self.steps().all(follows_text)
            && 2 * (self.billed_growth() + self.hidden_growth()?) <= text + reasoning;
        is_unread.then_some(reasoning)
    }
}

/// `calls` begins with the newest. `next_tokens` is the size of the next request, which may have been cut.
pub fn truncation(calls: &[Call], next_tokens: u64) -> Option<Truncation> {
    let most = Series::all(calls).filter(|series| series.is_truncated()).map(Series::most_billed).max()?;
    // Servers drop whole messages, so the billed input stays a little below a context size, which is usually
    // a power of two.
    let round = most.next_power_of_two();
    let context_tokens = if 4 * round <= 5 * most { round } else { most.next_multiple_of(256) };
    let Call { sent, billed, .. } = calls[0];
    (next_tokens > most).then_some(Truncation { sent_tokens: sent, billed_tokens: billed, context_tokens })
}

/// The tokens of recent reasoning that the billed input lacks.
pub fn unread_reasoning(calls: &[Call]) -> Option<u64> {
    Series::all(calls).last()?.unread_reasoning()
}
