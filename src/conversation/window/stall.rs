//! Finds recent calls whose billed input has grown much less than their requests.
//!
//! Such a stall has many harmless causes, such as files that the model reads cheaply. The records cannot
//! distinguish them, so the caller judges a [`Stall`] by the message bodies. A stall never changes a window.

use super::{PlannedMessage, WindowPlan};
use crate::messages::hints::{Hints, Receipt};
use crate::messages::message::Location;
use crate::messages::side::Side;
use crate::record::history::{Events, Log};
use crate::record::runs::HistoryError;

/// How many of a window's newest messages are searched.
const MESSAGES_MAX: usize = 32;
/// How many replies in a row must have been billed for less than [`BILLED_PERCENT_MAX`] of their request.
pub const STALLED_REPLIES_MIN: usize = 3;
pub const BILLED_PERCENT_MAX: u64 = 95;
/// An earlier reply that was billed for more than this percentage of its request is assumed to report the
/// usage of several requests.
const SUM_PERCENT_MIN: u64 = 160;
/// The requests must have grown by this many tokens, and twice as much as the billed input.
const GROWTH_MIN: u64 = 256;

/// The newest model calls, newest first. The list ends at the last cut: each request had fewer messages than
/// the next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stall {
    pub calls: Vec<StalledCall>,
}

type SeqAndLocation = (u64, Location);

/// A request that has led to a reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StalledCall {
    /// The message that carries the call's usage.
    pub reply: SeqAndLocation,
    /// The messages that the next call's request added to this call's. Empty for the newest call.
    pub followed_by: Vec<PlannedMessage>,
    /// Whether this call's request may have had reasoning that the newest request lacked.
    pub has_dropped_reasoning: bool,
}

/// What the records say about a call.
#[derive(Clone, Copy)]
struct Call {
    /// The position in the window at which its reply begins.
    end: usize,
    reply: SeqAndLocation,
    receipt: Receipt,
    sent: u64,
    billed: u64,
    has_dropped_reasoning: bool,
}

/// Finds a stall among the window's newest calls. `reserved` is the token count of the instructions and
/// tools.
pub(super) fn find(plan: &WindowPlan, log: Log<'_>, reserved: u64) -> Result<Option<Stall>, HistoryError> {
    let calls = newest_calls(&plan.messages, log, reserved)?;
    let has_lagged = |older: &Call| {
        let billed_growth = calls[0].billed.saturating_sub(older.billed);
        calls[0].sent.saturating_sub(older.sent) >= GROWTH_MIN.max(2 * billed_growth)
    };
    if !calls.iter().skip(STALLED_REPLIES_MIN - 1).any(has_lagged) {
        return Ok(None);
    }
    let with_next = calls.iter().zip(calls[..1].iter().chain(&calls));
    let calls = with_next.map(|(call, next)| StalledCall {
        reply: call.reply,
        followed_by: plan.messages[call.end..next.end].into(),
        has_dropped_reasoning: call.has_dropped_reasoning,
    });
    Ok(Some(Stall { calls: calls.collect() }))
}

/// The newest calls, newest first. Returns fewer than [`STALLED_REPLIES_MIN`] unless that many in a row were
/// billed for less than [`BILLED_PERCENT_MAX`] of their request.
fn newest_calls(messages: &[PlannedMessage], log: Log<'_>, reserved: u64) -> Result<Vec<Call>, HistoryError> {
    let mut events = log.events();
    let mut calls = Vec::<Call>::new();
    // A reply may be several messages, of which one has the usage.
    let mut reply = None;
    let mut is_older_turn = false;
    // The first message may be a system message in an old run, which a window otherwise need not read.
    let newest = messages.iter().enumerate().skip(1).rev().take(MESSAGES_MAX);
    for (position, message) in newest.take_while(|(_, message)| message.to_seq.is_none()) {
        let side = events.get(message.seq)?.side();
        if side == Some(Side::Assistant) {
            if reply.is_none() {
                reply = with_usage(&mut events, message.seq, messages[position - 1].seq)?;
            }
            continue;
        }
        let is_users = side == Some(Side::User);
        if let Some((reply, hints)) = reply.take()
            && let Some((receipt, billed)) = hints.window().zip(hints.billed_for_messages(reserved))
        {
            let (sent, billed) = (u64::from(receipt.tokens) + reserved, billed + reserved);
            let was_cut = calls.last().is_some_and(|next| { next.receipt.messages } <= { receipt.messages });
            let percent_max =
                if calls.len() < STALLED_REPLIES_MIN { BILLED_PERCENT_MAX } else { SUM_PERCENT_MIN };
            if was_cut || 100 * billed > percent_max * sent {
                break;
            }
            let has_dropped_reasoning = is_older_turn && !is_users;
            calls.push(Call { end: position + 1, reply, receipt, sent, billed, has_dropped_reasoning });
        }
        is_older_turn |= is_users && !calls.is_empty();
    }
    Ok(calls)
}

/// Finds the message that carries the usage of the response at `seq`. It may be an earlier item of the
/// response, after `shown_before`, that the window leaves out: a response may begin with its reasoning.
fn with_usage(
    events: &mut Events<'_>,
    seq: u64,
    shown_before: u64,
) -> Result<Option<(SeqAndLocation, Hints)>, HistoryError> {
    let Some(receipt) = events.get(seq)?.hints.window() else { return Ok(None) };
    for seq in (shown_before + 1..=seq).rev().take(MESSAGES_MAX) {
        let meta = events.get(seq)?;
        if meta.hints.window() != Some(receipt) {
            break;
        }
        if meta.hints.billed_tokens > 0 {
            return Ok(Some(((seq, meta.location), meta.hints)));
        }
    }
    Ok(None)
}
