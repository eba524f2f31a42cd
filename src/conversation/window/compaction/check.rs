//! Finds the harm that a summary would do, before it is proposed.
//!
//! These rules are not checked when a command is applied, because they depend on how windows are planned,
//! which may change between releases. So they never affect restores, forks or old log entries.

use serde::{Deserialize, Serialize};

use crate::messages::kinds::{is_reasoning, is_silent};
use crate::messages::message::NewMessage;
use crate::messages::part::PartKind;
use crate::record::history::Log;
use crate::record::runs::{History, Summary};
use crate::window::view::View;
use crate::window::{PlanError, Planner, Segment, WindowQuery, plan_window};
use crate::{CompactRange, Conversation, ConversationId};

/// What the rules need to know about a summary.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SummaryDraft {
    from_seq: u64,
    to_seq: Option<u64>,
    tokens: u64,
    /// Whether the summary has no part that a model is shown.
    pub is_blank: bool,
    /// Whether the summary has a `read_version`. If so, applying the command detects a changed range.
    is_guarded: bool,
}

impl SummaryDraft {
    pub fn of(range: CompactRange, replacement: &[NewMessage], is_guarded: bool) -> SummaryDraft {
        let mut parts = replacement.iter().flat_map(|message| &message.parts);
        SummaryDraft {
            from_seq: range.from.unwrap_or(1),
            to_seq: range.to,
            tokens: replacement.iter().map(|message| u64::from(message.token_count)).sum(),
            is_blank: !parts.any(|part| is_visible(&part.kind)),
            is_guarded,
        }
    }
}

/// Why a summary is rejected. The client reads this text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Harm {
    #[error("The summary has no visible text, so the model would lose what it replaces")]
    Blank,
    #[error("Every message in the range was rewound, so the summary would bring back what was cleared")]
    Cleared,
    #[error(
        "The summary of {from_seq} to {to_seq} is empty or does not fit the budget, and this one does not fix \
         that: write a shorter summary of that range, or raise token_budget"
    )]
    Repeated { from_seq: u64, to_seq: u64 },
}

/// The harm that a summary would do to the conversation as it is now. `None` for an invalid range, which is
/// rejected when the command is applied.
pub fn check_summary(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    draft: &SummaryDraft,
) -> Result<Option<Harm>, PlanError> {
    let view = View::current(Log::new(conversation, id, history));
    let from_seq = draft.from_seq;
    let to_seq = draft.to_seq.unwrap_or(view.last_seq);
    if from_seq == 0 || from_seq > to_seq || to_seq > view.last_seq {
        return Ok(None);
    }
    let mut replaced = view.summaries.iter().filter(|old| from_seq <= old.to_seq && old.from_seq <= to_seq);
    if draft.is_blank && replaced.any(has_text) {
        return Ok(Some(Harm::Blank));
    }
    let Some(old) = view.covering(to_seq) else { return Ok(None) };
    if old.is_gap() {
        let brings_back = old.from_seq <= from_seq && !draft.is_blank;
        return Ok((brings_back && !draft.is_guarded).then_some(Harm::Cleared));
    }
    // A range that begins with the leading system message is moved to begin after it.
    let second = view.first_seq() + 1;
    if from_seq.max(second) != old.from_seq.max(second) {
        return Ok(None);
    }
    let segment = Segment::Summary { from_seq: old.from_seq, to_seq: old.to_seq };
    let query = WindowQuery::default();
    let planner = Planner::new(&view, query, u64::MAX)?;
    let by_turns = planner.plan()?.parts;
    // With `"pairing": "off"`, the window that clients see is not the one that plans are made from.
    let is_left_out = by_turns.is_left_out(old.from_seq)
        || !plan_window(conversation, id, history, &query, u64::MAX)?.segments.contains(&segment);
    if !is_left_out && has_text(old) {
        return Ok(None);
    }
    // A client that cannot see the old summary asks its model again and again.
    let is_no_better = if to_seq < old.to_seq {
        !draft.is_guarded
    } else {
        let room = by_turns.selection.room_for_summaries();
        let old_tokens: u64 = old.replacement.iter().map(|meta| u64::from(meta.token_count)).sum();
        draft.is_blank || draft.tokens > room || is_left_out && draft.tokens >= old_tokens
    };
    Ok(is_no_better.then_some(Harm::Repeated { from_seq: old.from_seq, to_seq: old.to_seq }))
}

fn has_text(summary: &Summary) -> bool {
    let mut parts = summary.replacement.iter().map(|meta| meta.parts.listed());
    parts.any(|parts| parts.is_none_or(|parts| parts.iter().any(|part| is_visible(&part.kind))))
}

/// Whether later windows show a part of this kind. They drop the reasoning of finished rounds.
fn is_visible(kind: &PartKind) -> bool {
    !is_silent(kind) && !is_reasoning(kind)
}
