//! Notices that a model's server cuts requests without an error, as Ollama does beyond its context size.
//!
//! The billed input then stands still, below requests that keep growing. A low billed input alone proves
//! nothing, since the model may have a better tokenizer, or read fewer tokens for a file. Nor does slow
//! growth, since the model may drop its reasoning. So the records only show a [`Stall`]. The caller confirms
//! it if the bodies have enough text that every model reads.
//!
//! This changes no window: the usage may still be wrong.

use serde::{Deserialize, Serialize};

use super::{PlannedMessage, WindowPlan};
use crate::messages::hints::Receipt;
use crate::messages::side::Side;
use crate::record::history::Log;
use crate::record::runs::HistoryError;

/// How many of a window's newest messages are searched.
const MESSAGES_MAX: usize = 32;
/// How many replies in a row must have been billed for less than [`BILLED_PERCENT_MAX`] of their request.
const REPLIES_MIN: usize = 3;
const BILLED_PERCENT_MAX: u64 = 95;
/// An earlier reply that was billed for more has the usage of several requests.
const SUM_PERCENT_MIN: u64 = 160;
/// No server has a smaller context.
const CONTEXT_TOKENS_MIN: u64 = 1_024;
/// The requests must have grown by this many tokens, and by this many times as much as the billed input.
const GROWTH_MIN: u64 = 256;
const GROWTH_FACTOR: u64 = 4;

/// What the newest replies show about a server that cuts requests. All counts include instructions and tools.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Truncation {
    /// The tokens of the newest request, and its billed input.
    pub sent_tokens: u64,
    pub billed_tokens: u64,
    /// The likely context size.
    pub context_tokens: u64,
}

/// The billed input has hardly grown, although these messages were added to the requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stall {
    pub added: Vec<PlannedMessage>,
    billed_growth: u64,
    truncation: Truncation,
}

impl Stall {
    /// `read_tokens` are the tokens of the `added` messages that any model reads.
    pub fn confirmed(&self, read_tokens: u64) -> Option<Truncation> {
        is_stalled(self.billed_growth, read_tokens).then_some(self.truncation)
    }
}

fn is_stalled(billed_growth: u64, growth: u64) -> bool {
    growth >= GROWTH_MIN.max(GROWTH_FACTOR * billed_growth)
}

/// A request that has led to a reply.
#[derive(Clone, Copy)]
struct Call {
    /// The position in the window at which its reply begins.
    end: usize,
    receipt: Receipt,
    sent: u64,
    billed: u64,
    /// Whether it may have had reasoning that the newest request lacked.
    has_dropped_reasoning: bool,
}

impl Call {
    /// Falls from one call to a later one if the request has grown [`GROWTH_FACTOR`] times as much as the
    /// billed input.
    fn lead(&self) -> i64 {
        (GROWTH_FACTOR * self.billed) as i64 - self.sent as i64
    }
}

/// `reserved` are the tokens of the instructions and tools.
pub(super) fn stall(plan: &WindowPlan, log: Log<'_>, reserved: u64) -> Result<Option<Stall>, HistoryError> {
    let calls = newest_calls(&plan.messages, log, reserved)?;
    // The stall begins at the call after which the requests have outgrown the billed input most.
    let comparable =
        calls.iter().enumerate().skip(REPLIES_MIN - 1).filter(|(_, it)| !it.has_dropped_reasoning);
    let oldest = comparable.max_by_key(|(_, call)| call.lead());
    let Some(calls) = oldest.map(|(oldest, _)| &calls[..=oldest]) else { return Ok(None) };
    let (newest, oldest) = (calls[0], calls[calls.len() - 1]);
    let most_billed = calls.iter().map(|call| call.billed).fold(0, u64::max);
    // Some servers report only what was not cached, which is about what a request has added.
    let is_whole_input = |pair: &[Call]| 2 * pair[0].billed > 3 * pair[0].sent.saturating_sub(pair[1].sent);
    // One such step may be a change of the model.
    let has_lagged = |pair: &&[Call]| pair[0].lead() < pair[1].lead();
    let billed_growth = most_billed - oldest.billed;
    let is_suspect = most_billed >= CONTEXT_TOKENS_MIN
        && plan.used_tokens + reserved > most_billed
        && calls.windows(2).all(is_whole_input)
        && calls.windows(2).filter(has_lagged).count() >= 2
        && is_stalled(billed_growth, newest.sent.saturating_sub(oldest.sent));
    let truncation = Truncation {
        sent_tokens: newest.sent,
        billed_tokens: newest.billed,
        context_tokens: context(most_billed),
    };
    Ok(is_suspect.then(|| Stall {
        added: plan.messages[oldest.end..newest.end].into(),
        billed_growth,
        truncation,
    }))
}

/// The newest calls, newest first, while each had fewer messages than the next. There are fewer than
/// [`REPLIES_MIN`] unless that many were billed too little.
fn newest_calls(messages: &[PlannedMessage], log: Log<'_>, reserved: u64) -> Result<Vec<Call>, HistoryError> {
    let mut events = log.events();
    let mut calls = Vec::<Call>::new();
    // A reply may be several messages, of which one has the usage.
    let mut usage = None;
    let mut is_older_turn = false;
    // The first message may be a system message in an old run, which a window otherwise need not read.
    let newest = messages.iter().enumerate().skip(1).rev().take(MESSAGES_MAX);
    for (position, message) in newest.take_while(|(_, message)| message.to_seq.is_none()) {
        let meta = events.get(message.seq)?;
        if meta.side() == Some(Side::Assistant) {
            usage = usage.or(meta.hints.window().zip(meta.hints.billed_for_messages(reserved)));
            continue;
        }
        let is_users = meta.side() == Some(Side::User);
        if let Some((receipt, billed)) = usage.take() {
            let (sent, billed) = (u64::from(receipt.tokens) + reserved, billed + reserved);
            let was_cut = calls.last().is_some_and(|next| { next.receipt.messages } <= { receipt.messages });
            let percent_max = if calls.len() < REPLIES_MIN { BILLED_PERCENT_MAX } else { SUM_PERCENT_MIN };
            if was_cut || 100 * billed > percent_max * sent {
                break;
            }
            let has_dropped_reasoning = is_older_turn && !is_users;
            calls.push(Call { end: position + 1, receipt, sent, billed, has_dropped_reasoning });
        }
        is_older_turn |= is_users && !calls.is_empty();
    }
    Ok(calls)
}

/// Servers drop whole messages, so the billed input stays a little below a context size, which is usually a
/// power of two.
fn context(most_billed: u64) -> u64 {
    let round = most_billed.next_power_of_two();
    if 4 * round <= 5 * most_billed { round } else { most_billed.next_multiple_of(256) }
}
