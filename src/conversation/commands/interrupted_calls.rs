//! Decides whether a tool call can still get a result.
//!
//! Queued messages wait for the calls that can. Calls are given up from the oldest on, so one seq is enough,
//! `Queue::interrupted_upto`: no call up to it will get a result. That seq only rises.
//!
//! | A call gets no result if | Checked when | By |
//! | --- | --- | --- |
//! | its reply was stopped, has failed or was abandoned | the reply ends; a message is queued | `replies::finish`; `broken_off_upto`, and the proposer once the record has forgotten the reply |
//! | its turn was stopped, or has lost its last lease | that is applied; a message is queued | `give_up_turn`; `stopped_upto` |
//! | it was redacted | the redaction is applied; a message is queued | `erase`; `redacted_upto` |
//! | it has run or was denied, and that answer has left the transcript | a message is queued; a command copies or removes events | [`Log::closed_calls`] |
//! | it lies before the last round, or before a result that has lost its call | the same | `passed_upto` |
//! | it is a placeholder that a fork has inherited | the same | `placeholders_upto` |
//!
//! Under older [rules](super::rules), the last three rows apply in part or not at all. The first does not
//! apply to an abandoned reply whose turn [another worker takes up](super::obligation).

use super::apply::{ChangeTo, Effects};
use super::command::Action;
use super::pending_history::PendingHistory;
use crate::messages::kinds::needs_result;
use crate::record::closed_calls::{ALL_CALLS, Checked, NO_CALL};
use crate::record::description::Status;
use crate::record::history::Log;
use crate::record::queue::{QueueChange, QueueState};
use crate::record::rejection::Stopped;
use crate::record::runs::{ChangeKind, ChangeRun, HistoryError};
use crate::replies::ReplyStatus;

impl ChangeTo<'_> {
    /// Stops the turn, once its proposer has stopped the open replies.
    pub(super) fn stop_turn(&mut self) -> Result<Effects, Stopped> {
        self.check_no_reply(None)?;
        let conversation = &*self.conversation;
        let has_turn = conversation.awaited_calls().next().is_some() || conversation.obligation().is_some();
        if conversation.status != Status::Active || !has_turn {
            return Ok(self.wrote(0, false));
        }
        let full_changes = self.give_up_turn();
        Ok(Effects { full_changes, ..self.wrote(0, true) })
    }

    /// Gives up the awaited calls. This adds a version, so that a worker's next write fails on
    /// `if_transcript`. The tools' results are still accepted.
    pub(super) fn give_up_turn(&mut self) -> Vec<ChangeRun> {
        self.conversation.interrupt_calls(self.conversation.last_seq);
        self.record(ChangeKind::Queue(QueueChange::Stopped))
    }

    /// The seq up to which calls will get no result, for a message that is about to be queued.
    pub(super) fn interrupted_when_queuing(&self, seen_by_proposer: u64) -> Result<u64, HistoryError> {
        if self.conversation.awaited_calls().next().is_none() {
            return Ok(NO_CALL);
        }
        let closed = if self.rules().follows_copies() { self.closed_upto(self.log())? } else { NO_CALL };
        let seen_by_proposer = seen_by_proposer.min(self.conversation.last_seq);
        Ok(closed.max(self.redacted_upto()?).max(self.ended_upto()?).max(seen_by_proposer))
    }

    /// The seq up to which calls get no result by the first two rows of the module's table.
    pub(super) fn ended_upto(&self) -> Result<u64, HistoryError> {
        // A turn that has lost a worker goes on. The queue has noted what was given up before that turn.
        let goes_on = self.conversation.losses_so_far() > 0;
        match self.conversation.awaited_calls().min() {
            Some(oldest) if !goes_on => Ok(self.broken_off_upto()?.max(self.stopped_upto(oldest)?)),
            _ => Ok(NO_CALL),
        }
    }

    /// Gives up the calls that the queue waits for, if this command has closed them.
    pub(super) fn interrupt_closed_calls(&mut self, effects: &Effects) -> Result<(), HistoryError> {
        let checks_losses = self.rules().checks_all_calls();
        let action = &self.entry.command.action;
        let may_close = match action {
            Action::Switch(_) => true,
            Action::Edit(_)
            | Action::Rewind { .. }
            | Action::RemoveRounds { .. }
            | Action::Summarise { .. }
            | Action::Redact { .. } => checks_losses,
            _ => action.write().is_some_and(|it| !it.copies.is_empty() || checks_losses && it.may_rewind()),
        };
        let conversation = &mut *self.conversation;
        let waits = conversation.state_of_messages() == Some(QueueState::AwaitsResults);
        // Skip a fork that lacks records. It rejects new copies, but a retry can still get here.
        if may_close && waits && conversation.unanswered().is_some() && !conversation.lacks_records() {
            let history = PendingHistory { effects, stored: self.entry.outside };
            let closed_upto = self.closed_upto(Log { history: &history, ..self.log() })?;
            self.conversation.interrupt_calls(closed_upto);
        }
        Ok(())
    }

    /// The log's last seq when the newest incomplete reply ended, if the record still has that reply.
    fn broken_off_upto(&self) -> Result<u64, HistoryError> {
        let replies = &self.conversation.replies;
        let remembered =
            replies.list.iter().map(|reply| &reply.info).chain(replies.last.iter().map(|last| &last.0));
        let broken_off = remembered.filter(|reply| reply.status != ReplyStatus::Completed);
        let ended_at = broken_off.filter_map(|reply| Some(reply.end.as_ref()?.version)).max();
        ended_at.map_or(Ok(NO_CALL), |version| self.log().last_seq_at(self.conversation.inner(version)))
    }

    /// The log's last seq at the newest stop of a turn, if that came after the event `oldest`.
    fn stopped_upto(&self, oldest: u64) -> Result<u64, HistoryError> {
        for change in self.log().changes(..)?.rev() {
            match change? {
                (last_seq, _) if last_seq < oldest => break,
                (last_seq, it) if it.kind == ChangeKind::Queue(QueueChange::Stopped) => return Ok(last_seq),
                _ => {}
            }
        }
        Ok(NO_CALL)
    }

    /// The newest awaited call that was redacted.
    fn redacted_upto(&self) -> Result<u64, HistoryError> {
        let is_redacted = self.is_redacted()?;
        Ok(self.conversation.awaited_calls().filter(|seq| is_redacted(*seq)).max().unwrap_or(NO_CALL))
    }

    /// The seq up to which calls get no result by the last three rows of the module's table.
    fn closed_upto(&self, log: Log<'_>) -> Result<u64, HistoryError> {
        let version = self.conversation.version;
        let upto_seq = if self.rules().checks_all_calls() {
            let closed = log.closed_calls(version, Checked::All)?.upto_seq;
            closed.max(passed_upto(log)?).max(self.placeholders_upto(log)?)
        } else {
            log.closed_calls(version, Checked::Newest)?.upto_seq
        };
        Ok(upto_seq.min(self.conversation.last_seq))
    }

    /// The newest awaited event whose calls were replaced by a placeholder. A fork's changes do not list the
    /// redactions that it has inherited, so the event itself must be read.
    fn placeholders_upto(&self, log: Log<'_>) -> Result<u64, HistoryError> {
        let mut events = log.events();
        let mut upto_seq = NO_CALL;
        for seq in self.conversation.awaited_calls() {
            if !events.get(seq)?.parts.listed().unwrap_or_default().iter().any(needs_result) {
                upto_seq = upto_seq.max(seq);
            }
        }
        Ok(upto_seq)
    }
}

/// A window awaits no result for the calls up to this seq. They lie before the last round, or before a result
/// that has lost its call, which a window shows as a user message.
fn passed_upto(log: Log<'_>) -> Result<u64, HistoryError> {
    let transcript = log.transcript()?;
    let Some(&(oldest, _)) = log.waiting(&transcript, Checked::All)?.last() else { return Ok(ALL_CALLS) };
    let mut events = log.events();
    let mut upto_seq = oldest - 1;
    for seq in transcript.after(oldest) {
        if events.get(seq)?.calls_of_results(seq).any(|call| !transcript.contains(call)) {
            upto_seq = seq;
        }
    }
    Ok(upto_seq)
}
