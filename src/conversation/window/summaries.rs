//! Prepares the summaries of a window. A window shows a summary whole or not at all.

use super::PlannedMessage;
use super::first_rules::edits::{CallFate, Editor, Rules, Surroundings};
use super::view::View;
use crate::messages::message::{MessageMeta, RoleKind};
use crate::record::runs::{HistoryError, Summary};

pub(super) struct PlannedSummary {
    pub(super) from_seq: u64,
    pub(super) to_seq: u64,
    pub(super) messages: Vec<PlannedMessage>,
    pub(super) tokens: u64,
    /// Whether the summary begins the transcript and its first message is a system message.
    pub(super) leads: bool,
    /// Whether requests move a part of the summary before all other messages, wherever its range is.
    pub(super) moves_to_front: bool,
}

/// The summaries in force, in the order of the log. Each has the messages that `is_shown` accepts, edited by
/// the policy. Rewound ranges are not included.
pub(super) fn plan_summaries(
    view: &View<'_>,
    is_shown: fn(&MessageMeta) -> bool,
) -> Result<Vec<PlannedSummary>, HistoryError> {
    let summaries = view.summaries.iter().filter(|summary| !summary.is_gap());
    summaries.map(|summary| plan_summary(view, summary, is_shown)).collect()
}

fn plan_summary(
    view: &View<'_>,
    summary: &Summary,
    is_shown: fn(&MessageMeta) -> bool,
) -> Result<PlannedSummary, HistoryError> {
    let mut editor = Editor::new(Rules::of(&view.settings.policy));
    let mut around = Within { messages: &summary.replacement, rules: Rules::of(&view.settings.policy) };
    let mut messages = Vec::with_capacity(summary.replacement.len());
    for (index, meta) in summary.replacement.iter().enumerate().rev() {
        let edited = editor.edit(index as u64 + 1, meta, &mut around)?;
        if !edited.emptied && is_shown(meta) {
            messages.push(PlannedMessage {
                seq: summary.from_seq,
                to_seq: Some(summary.to_seq),
                location: meta.location,
                token_count: edited.token_count,
                inserted_at_ms: meta.inserted_at_ms,
                edit: edited.edit,
            });
        }
    }
    messages.reverse();
    let begins_with_system = summary.replacement.first().is_some_and(|meta| meta.role == RoleKind::System);
    Ok(PlannedSummary {
        from_seq: summary.from_seq,
        to_seq: summary.to_seq,
        tokens: messages.iter().map(|message| u64::from(message.token_count)).sum(),
        messages,
        leads: summary.from_seq == view.first_seq() && begins_with_system,
        moves_to_front: summary.replacement.iter().any(moves_to_front),
    })
}

/// Whether requests move this message of a summary before the conversation. A system message joins the system
/// prompt, and Claude's compaction block must come first. `formats/request/` moves exactly these two kinds.
fn moves_to_front(meta: &MessageMeta) -> bool {
    let parts = meta.parts.listed().unwrap_or_default();
    meta.role == RoleKind::System || parts.iter().any(|part| part.kind.as_str() == "compaction")
}

/// All messages of a replacement. Links between them count positions from 1.
struct Within<'a> {
    messages: &'a [MessageMeta],
    rules: Rules<'a>,
}

impl Surroundings for Within<'_> {
    fn call(&mut self, seq: u64, part: u32) -> Result<CallFate, HistoryError> {
        let message = self.messages.get((seq - 1) as usize);
        Ok(message.map_or(CallFate::Unknown, |message| self.rules.fate(message, part)))
    }

    fn resolved_in_summary(&mut self, _: u64, _: u32) -> Result<bool, HistoryError> {
        Ok(false)
    }
}
