//! Tells whether the tool calls that a transcript ends with are *closed*: they have no result there, but must
//! not run, because they have run already or the user has refused them.
//!
//! The transcript alone cannot tell. An edit, a switch, a removal or a redaction may have taken away what
//! answered the calls:
//!
//! ```text
//! 1  user       Pay teh bill.
//! 2  assistant  call
//! 3  user       Pay the bill.    an edit of 1
//! 4  moved, of 2
//! 5  tool       paid
//! 6  copy of 1                   a switch back
//! 7  copy of 2                   has no result, but has run as 4
//! ```
//!
//! So this reads what has followed each [form](super::identity) of the message with the calls. A rewind that
//! a client has asked for opens them again, since that is how a tool is retried. So does a fork at them,
//! which lacks what followed. It reads only the history, so a restored copy gives the same answer.

use std::collections::BTreeSet;

use super::history::Log;
use super::relations::{RelationKind, Relations};
use super::runs::{History, HistoryError};
use super::transcript::{ChangedRange, Transcript};
use crate::messages::kinds::needs_result;
use crate::messages::message::{MessageMeta, RoleKind, ToolLink};
use crate::messages::pairing::MAX_PENDING_CALLS;
use crate::messages::part::REDACTED_PART;
use crate::messages::side::{Side, user_speaks};
use crate::{Conversation, ConversationId};

/// Most events of the last round that are read: each call may be a message, with its reasoning and its
/// result.
const ROUND_EVENTS_MAX: usize = 4 * MAX_PENDING_CALLS;

/// What an event does to the calls before it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// It is a result or an approval. The other calls of the round go on waiting.
    ToSome,
    /// The user has spoken, or the model has gone on.
    ToAll,
}

/// A change that takes events out of the transcript.
struct Cut {
    after_seq: u64,
    range: (u64, u64),
    /// A client has asked for this rewind. It is no part of an edit or a switch.
    is_explicit: bool,
    /// It is the rewind of an edit in place, which appends all the events again.
    is_edit: bool,
}

impl Conversation {
    /// Whether the transcript at a version ends with calls that lack a result, and must not run.
    pub fn has_closed_calls(
        &self,
        id: &ConversationId,
        history: &dyn History,
        version: u64,
    ) -> Result<bool, HistoryError> {
        Log::new(self, id, history).has_closed_calls(self.inner(version))
    }
}

impl Log<'_> {
    /// `version` is one of the record.
    pub(crate) fn has_closed_calls(self, version: u64) -> Result<bool, HistoryError> {
        let transcript = Transcript::at(self, version)?;
        let Some(waiting) = self.newest_waiting(&transcript)? else { return Ok(false) };
        let relations = self.relations()?;
        let mut forms = relations.forms(waiting).into_iter().peekable();
        let mut events = self.events();
        // The form that is in the transcript, the answers that follow it there, and those that have left.
        let mut call = None;
        let mut shown: Vec<(u64, Answer)> = Vec::new();
        let mut lost = Vec::new();
        let mut seq = 1;
        for cut in self.cuts(version, transcript.last_seq, relations)? {
            while seq <= cut.after_seq {
                let is_round_over = shown.last().is_some_and(|(_, answer)| *answer == Answer::ToAll);
                if forms.next_if_eq(&seq).is_some() {
                    call = Some(seq);
                    lost.append(&mut shown);
                } else if call.is_none() || is_round_over {
                    seq = forms.peek().map_or(u64::MAX, |next| *next).min(cut.after_seq + 1);
                    continue;
                } else if let Some(answer) = answer_of(events.get(seq)?, !shown.is_empty()) {
                    shown.push((seq, answer));
                }
                seq += 1;
            }
            let is_cut = |seq: u64| (cut.range.0..=cut.range.1).contains(&seq);
            call.take_if(|call| is_cut(*call));
            if cut.is_edit {
                shown.retain(|(seq, _)| !is_cut(*seq));
            } else {
                lost.extend(shown.extract_if(.., |(seq, _)| is_cut(*seq)));
            }
            if cut.is_explicit && call.is_some() {
                lost.clear();
            }
        }
        let mut answers = shown.iter().chain(&lost);
        let results: BTreeSet<u64> = lost.iter().map(|(seq, _)| relations.original(*seq)).collect();
        Ok(answers.any(|(_, answer)| *answer == Answer::ToAll)
            || results.into_iter().any(|result| relations.current(result, &transcript).is_none()))
    }

    /// The newest message of the last round that has a call without a result, unless the user has spoken
    /// since.
    fn newest_waiting(self, transcript: &Transcript<'_>) -> Result<Option<u64>, HistoryError> {
        let mut events = self.events();
        let mut resolved = BTreeSet::new();
        let mut is_in_output = false;
        let mut seq = transcript.last_upto(u64::MAX);
        for _ in 0..ROUND_EVENTS_MAX {
            if seq == 0 {
                break;
            }
            let meta = events.get(seq)?;
            match meta.side() {
                Some(Side::Assistant) if !is_approval(meta) => is_in_output = true,
                Some(Side::User) => break,
                Some(_) if is_in_output => break,
                _ => {}
            }
            for (position, part) in meta.parts.listed().unwrap_or_default().iter().enumerate().rev() {
                if let ToolLink::Result(Some(call)) = part.tool {
                    resolved.insert((seq.saturating_sub(call.back.into()), call.part as usize));
                } else if needs_result(part) && !resolved.contains(&(seq, position)) {
                    return Ok(Some(seq));
                }
            }
            seq = transcript.last_upto(seq - 1);
        }
        Ok(None)
    }

    /// The cuts up to a version, in order. The last one is empty, and follows the last event.
    fn cuts(self, version: u64, last_seq: u64, relations: &Relations) -> Result<Vec<Cut>, HistoryError> {
        let mut cuts = Vec::new();
        for change in self.changes(..=version)? {
            let (after_seq, change) = change?;
            let is_explicit = matches!(change.kind.range(), Some(ChangedRange::Rewound(_)));
            cuts.extend(change.kind.gap().map(|range| Cut { after_seq, range, is_explicit, is_edit: false }));
        }
        // An edit or a switch appends a related event directly after its rewind.
        for at_one_seq in cuts.chunk_by_mut(|cut, next| cut.after_seq == next.after_seq) {
            let Some(last) = at_one_seq.last_mut().filter(|last| last.after_seq < last_seq) else { continue };
            let next = relations.at(last.after_seq + 1);
            last.is_edit = last.is_explicit && next.is_some_and(|next| next.kind == RelationKind::Edited);
            last.is_explicit &= next.is_none_or(|next| !next.repeats());
        }
        cuts.push(Cut { after_seq: last_seq, range: (0, 0), is_explicit: false, is_edit: false });
        Ok(cuts)
    }
}

/// `follows_answer`: a result or an approval lies between the calls and this event.
fn answer_of(meta: &MessageMeta, follows_answer: bool) -> Option<Answer> {
    let parts = meta.parts.listed().unwrap_or_default();
    // Nothing tells what a redacted message said, so it counts as a refusal.
    let is_redacted =
        parts.iter().any(|part| part.kind.as_str() == REDACTED_PART && part.tool == ToolLink::None);
    match meta.side() {
        _ if is_redacted && meta.role != RoleKind::System => Some(Answer::ToAll),
        None | Some(Side::System) => None,
        Some(Side::User) => Some(Answer::ToAll),
        Some(Side::Results) if user_speaks(meta.role, parts) => Some(Answer::ToAll),
        Some(Side::Results) => Some(Answer::ToSome),
        Some(Side::Assistant) if is_approval(meta) => Some(Answer::ToSome),
        Some(Side::Assistant) => follows_answer.then_some(Answer::ToAll),
    }
}

/// The AI SDK sends the user's decision on a call as a message of the tool, which is no result.
fn is_approval(meta: &MessageMeta) -> bool {
    meta.parts.listed().unwrap_or_default().iter().any(|part| part.kind.as_str() == "tool-approval-response")
}
