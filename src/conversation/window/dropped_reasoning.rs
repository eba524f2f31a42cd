//! Plans for a model that drops unsigned reasoning once the user has spoken again.
//!
//! Unsigned reasoning is visible only in message bodies. So the caller plans with a [`History`] whose counts
//! exclude it before the [`newest_user_message`], and then removes it from the bodies that the plan lists.
//! The replay of [`auto`](super::auto) counts the reasoning for as long as requests contained it, so that
//! cuts do not move.

use super::assemble::merged;
use super::discounts::Discounts;
use super::pinned::Pinned;
use super::turns::{Line, Turns};
use super::view::View;
use super::{LeftOut, PlanError, PlannedMessage, Reason, WindowPlan};
use crate::messages::side::Side;
use crate::record::history::Log;
use crate::record::log::version_of_event;
use crate::record::runs::{History, HistoryError};
use crate::{Conversation, ConversationId};

/// The seq of the user message that begins the newest turn at a version. 0 if there is none.
pub fn newest_user_message(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    at_version: Option<u64>,
) -> Result<u64, PlanError> {
    let view = View::at(at_version, Log::new(conversation, id, history))?;
    Ok(newest_user_line(&view)?.map_or(0, |line| line.seq))
}

pub(super) fn newest_user_line(view: &View<'_>) -> Result<Option<Line>, HistoryError> {
    let pinned = Pinned::default();
    let discounts = Discounts { pinned: &pinned, cleared_before: 0 };
    Turns::new(view, view.log.events(), discounts, 1, 1).skip_to_user_message()
}

/// Lists the messages that lose their reasoning in `without_reasoning`, and removes messages that have no
/// other content from the plan.
pub(super) fn leave_out(plan: &mut WindowPlan, log: Log<'_>, explain: bool) -> Result<(), HistoryError> {
    let loses_reasoning = |message: &PlannedMessage| {
        message.to_seq.is_none() && log.history.dropped_reasoning(message.seq).is_some()
    };
    if !plan.messages.iter().any(loses_reasoning) {
        return Ok(());
    }
    if let Some(cut) = &mut plan.cut
        && let Some(seq) = last_dropped_by(&plan.messages, log)?
    {
        cut.version = cut.version.max(version_of_event(log, seq)?);
    }
    let mut left_out = Vec::new();
    plan.messages.retain(|message| {
        if !loses_reasoning(message) {
            return true;
        }
        let is_left = message.token_count > 0;
        if is_left {
            plan.without_reasoning.push(message.seq);
        }
        let next_range = plan.left_out.get(plan.left_out.partition_point(|range| range.to_seq < message.seq));
        if explain && next_range.is_none_or(|range| range.from_seq > message.seq) {
            let reason = if is_left { Reason::PartsSkipped } else { Reason::MessageSkipped };
            left_out.push(LeftOut { from_seq: message.seq, to_seq: message.seq, reason });
        }
        is_left
    });
    plan.without_reasoning.sort_unstable();
    left_out.append(&mut plan.left_out);
    plan.left_out = merged(left_out);
    Ok(())
}

/// The seq of the newest user message that caused the reasoning of a tool round to be dropped. Only that
/// reasoning was part of earlier requests.
fn last_dropped_by(messages: &[PlannedMessage], log: Log<'_>) -> Result<Option<u64>, HistoryError> {
    let mut events = log.events();
    let mut user_seq = None;
    let mut precedes_result = false;
    // The first message may be a system message in an old run, which a window otherwise need not read.
    for message in messages.iter().skip(1).rev().filter(|message| message.to_seq.is_none()) {
        match events.get(message.seq)?.side() {
            Some(Side::User) => (user_seq, precedes_result) = (Some(message.seq), false),
            Some(Side::Results) => precedes_result = true,
            _ if precedes_result && log.history.dropped_reasoning(message.seq).is_some() => {
                return Ok(user_seq);
            }
            _ => {}
        }
    }
    Ok(None)
}
