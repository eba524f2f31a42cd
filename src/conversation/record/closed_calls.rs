//! Tells which of a transcript's last tool calls are *closed*: they have no result there, but must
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
//! So this module reads what has followed each [form](super::identity) of a message with calls. A client's
//! rewind to the calls reopens them, since that is how a tool is retried. A fork at the calls also reopens
//! them, because it lacks what followed. Only the history is read, so a restored copy gives the same result.
//!
//! The model may reply to a closed call with another call. Nothing lies between the two, so they look like
//! one round, but only the newer one awaits a result.

use std::collections::BTreeSet;

use super::gaps::Gaps;
use super::history::Log;
use super::relations::RelationKind;
use super::runs::{History, HistoryError};
use super::transcript::{ChangedRange, Transcript};
use crate::messages::kinds::needs_result;
use crate::messages::message::{MessageMeta, RoleKind, StoredPart, ToolLink};
use crate::messages::pairing::MAX_PENDING_CALLS;
use crate::messages::part::REDACTED_PART;
use crate::messages::side::{Side, user_speaks};
use crate::{Conversation, ConversationId};

/// Maximum number of events of the last round that are read: each call may be a message, with its reasoning
/// and its result.
const ROUND_EVENTS_MAX: usize = 4 * MAX_PENDING_CALLS;

/// The value of [`ClosedCalls::upto_seq`] if no call is closed.
pub(crate) const NO_CALL: u64 = 0;
/// The value of [`ClosedCalls::upto_seq`] if every call is closed.
pub(crate) const ALL_CALLS: u64 = u64::MAX;

/// What an event does to the calls before it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// The event is a result or an approval. The other calls of the round keep waiting.
    ToSome,
    /// The event ends the round: the user has sent a message, or the model has continued.
    ToAll,
}

/// A change that takes events out of the transcript.
struct Loss {
    after_seq: u64,
    range: (u64, u64),
    /// The last event of the transcript before that range.
    kept: u64,
    /// Whether a client requested this rewind directly, and not as part of an edit or a switch.
    is_explicit: bool,
    /// Whether this rewind belongs to an edit in place, which appends all the events again.
    is_edit: bool,
}

/// Which calls of the last round are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Checked {
    /// Only the newest call, for commands before peer protocol 16. Any rewind that keeps the call also
    /// reopens it.
    Newest,
    All,
}

/// The calls of the last round that lack a result, and must not run.
#[derive(Default, Debug)]
pub struct ClosedCalls {
    /// The seq and the part index of each call.
    pub calls: Vec<(u64, usize)>,
    /// Every call up to this seq is closed. [`NO_CALL`] and [`ALL_CALLS`] are the extremes.
    pub upto_seq: u64,
}

impl Conversation {
    /// Returns the closed calls of the transcript at a version.
    pub fn closed_calls(
        &self,
        id: &ConversationId,
        history: &dyn History,
        version: u64,
    ) -> Result<ClosedCalls, HistoryError> {
        Log::new(self, id, history).closed_calls(self.inner(version), Checked::All)
    }
}

impl Log<'_> {
    /// The closed calls at `version`, which is one of the record's internal versions.
    pub(crate) fn closed_calls(self, version: u64, checked: Checked) -> Result<ClosedCalls, HistoryError> {
        let transcript = Transcript::at(self, version)?;
        let mut waiting = self.waiting(&transcript, checked)?;
        let Some(&(newest, _)) = waiting.first() else { return Ok(ClosedCalls::default()) };
        let losses = self.ordered_losses(version, transcript.last_seq)?;
        while let Some(&(seq, _)) = waiting.first() {
            if self.is_closed(seq, &losses, &transcript, checked)? {
                let upto_seq = if seq == newest { ALL_CALLS } else { seq };
                return Ok(ClosedCalls { calls: waiting, upto_seq });
            }
            waiting.retain(|(other, _)| *other != seq);
        }
        Ok(ClosedCalls::default())
    }

    /// Whether the calls of the event `waiting` were answered, and no later rewind to the calls has reopened
    /// them.
    fn is_closed(
        self,
        waiting: u64,
        losses: &[Loss],
        transcript: &Transcript<'_>,
        checked: Checked,
    ) -> Result<bool, HistoryError> {
        let relations = self.relations()?;
        let first_written = |seq: u64| relations.texts(seq).last();
        let mut forms = relations.forms(waiting).into_iter().peekable();
        let mut events = self.events();
        // `call` is the form that is in the transcript, `shown` the answers that follow it there, and `lost`
        // the answers that have left the transcript.
        let mut call = None;
        let mut shown: Vec<(u64, Answer)> = Vec::new();
        let mut lost = Vec::new();
        let mut seq = 1;
        for loss in losses {
            while seq <= loss.after_seq {
                let is_round_over = shown.last().is_some_and(|(_, answer)| *answer == Answer::ToAll);
                if forms.next_if_eq(&seq).is_some() {
                    call = Some(seq);
                    lost.append(&mut shown);
                } else if call.is_none() || is_round_over {
                    seq = forms.peek().map_or(u64::MAX, |next| *next).min(loss.after_seq + 1);
                    continue;
                } else if let Some(answer) = answer_of(events.get(seq)?, !shown.is_empty()) {
                    shown.push((seq, answer));
                }
                seq += 1;
            }
            let is_lost = |seq: u64| (loss.range.0..=loss.range.1).contains(&seq);
            call.take_if(|call| is_lost(*call));
            if loss.is_edit {
                shown.retain(|(seq, _)| !is_lost(*seq));
            } else {
                lost.extend(shown.extract_if(.., |(seq, _)| is_lost(*seq)));
            }
            if loss.is_explicit && call.is_some() {
                // A rewind to a message that was written after an answer does not reopen the calls.
                lost.retain(|(seq, _)| {
                    checked == Checked::All && first_written(*seq) < first_written(loss.kept)
                });
            }
        }
        let mut answers = shown.iter().chain(&lost);
        let results: BTreeSet<u64> = lost.iter().map(|(seq, _)| relations.original(*seq)).collect();
        Ok(answers.any(|(_, answer)| *answer == Answer::ToAll)
            || results.into_iter().any(|result| relations.current(result, transcript).is_none()))
    }

    /// The seq and the part of each call of the last round that has no result, newest first. There are none
    /// if the user has spoken since.
    pub(crate) fn waiting(
        self,
        transcript: &Transcript<'_>,
        checked: Checked,
    ) -> Result<Vec<(u64, usize)>, HistoryError> {
        let mut events = self.events();
        let mut waiting = Vec::new();
        let mut resolved = BTreeSet::new();
        let mut is_in_output = false;
        let mut seq = transcript.last_upto(u64::MAX);
        for _ in 0..ROUND_EVENTS_MAX {
            if seq == 0 || checked == Checked::Newest && !waiting.is_empty() {
                break;
            }
            let meta = events.get(seq)?;
            match meta.side() {
                Some(Side::Assistant) if !is_approval(meta) => is_in_output = true,
                Some(Side::User) => break,
                Some(Side::Results) if checked == Checked::All && self.are_calls_redacted(meta, seq)? => {}
                Some(_) if is_in_output => break,
                _ => {}
            }
            for (position, part) in meta.parts.listed().unwrap_or_default().iter().enumerate().rev() {
                if let ToolLink::Result(Some(call)) = part.tool {
                    resolved.insert((seq.saturating_sub(call.back.into()), call.part as usize));
                } else if needs_result(part) && !resolved.contains(&(seq, position)) {
                    waiting.push((seq, position));
                }
            }
            seq = transcript.last_upto(seq - 1);
        }
        Ok(waiting)
    }

    /// Whether the event at `seq` has only results of redacted calls. Requests omit such results, so they do
    /// not end a round.
    fn are_calls_redacted(self, results: &MessageMeta, seq: u64) -> Result<bool, HistoryError> {
        let mut events = self.events();
        let mut are_redacted = false;
        for call in results.calls_of_results(seq) {
            are_redacted = events.get(call)?.parts.listed().unwrap_or_default().iter().any(is_redacted);
            if !are_redacted {
                break;
            }
        }
        Ok(are_redacted && !user_speaks(results.role, results.parts.listed().unwrap_or_default()))
    }

    /// The losses up to a version, in order. The last one is empty, and follows the last event.
    fn ordered_losses(self, version: u64, last_seq: u64) -> Result<Vec<Loss>, HistoryError> {
        let relations = self.relations()?;
        let mut losses = Vec::new();
        let mut gaps = Gaps::default();
        for (after_seq, change) in self.losses()?.iter().take_while(|(_, change)| change.version <= version) {
            let Some(range) = change.kind.gap() else { continue };
            let is_explicit = matches!(change.kind.range(), Some(ChangedRange::Rewound(_)));
            let kept = gaps.at_or_before(range.0.saturating_sub(1));
            gaps.insert(range);
            losses.push(Loss { after_seq: *after_seq, range, kept, is_explicit, is_edit: false });
        }
        // An edit or a switch appends a related event directly after its rewind.
        for at_one_seq in losses.chunk_by_mut(|loss, next| loss.after_seq == next.after_seq) {
            let Some(last) = at_one_seq.last_mut().filter(|last| last.after_seq < last_seq) else { continue };
            let next = relations.at(last.after_seq + 1);
            last.is_edit = last.is_explicit && next.is_some_and(|next| next.kind == RelationKind::Edited);
            last.is_explicit &= next.is_none_or(|next| !next.repeats());
        }
        losses.push(Loss { after_seq: last_seq, range: (0, 0), kept: 0, is_explicit: false, is_edit: false });
        Ok(losses)
    }
}

/// How an event answers the calls before it, if at all. `follows_answer` is set if a result or an approval
/// lies between the calls and the event.
fn answer_of(meta: &MessageMeta, follows_answer: bool) -> Option<Answer> {
    let parts = meta.parts.listed().unwrap_or_default();
    // The content of a redacted message is unknown, so it counts as the user refusing the calls.
    let is_refusal = parts.iter().any(|part| is_redacted(part) && part.tool == ToolLink::None);
    match meta.side() {
        _ if is_refusal && meta.role != RoleKind::System => Some(Answer::ToAll),
        None | Some(Side::System) => None,
        Some(Side::User) => Some(Answer::ToAll),
        Some(Side::Results) if user_speaks(meta.role, parts) => Some(Answer::ToAll),
        Some(Side::Results) => Some(Answer::ToSome),
        Some(Side::Assistant) if is_approval(meta) => Some(Answer::ToSome),
        Some(Side::Assistant) => follows_answer.then_some(Answer::ToAll),
    }
}

fn is_redacted(part: &StoredPart) -> bool {
    part.kind.as_str() == REDACTED_PART
}

/// Whether a message is the user's decision on a call. The AI SDK sends it as a tool message, but it is not a
/// result.
fn is_approval(meta: &MessageMeta) -> bool {
    meta.parts.listed().unwrap_or_default().iter().any(|part| part.kind.as_str() == "tool-approval-response")
}
