//! Lets a turn outlive its worker. A turn opts in by an append with `due`, or by a begin with `attempts`. It
//! then ends with an answer, a stop or the state `failed`. `record::obligation` has its state.
//!
//! | Event | Effect |
//! | --- | --- |
//! | a write with `due` | due, without losses |
//! | a reply begins | the turn is that reply's |
//! | the reply completes with calls, or began over calls and the model said nothing | a lease, or else a pause |
//! | the reply completes otherwise; a stop | done |
//! | the reply is abandoned, or the lease expires | one more loss, and due |
//! | the last loss; the reply fails or is too large | failed, and the open calls are given up |
//! | outside a reply: a rewind, or a message of the assistant | done, unless that only stores results |
//! | outside a reply: a removal or a redaction leaves nothing to answer | done |
//!
//! - A loss adds no version. So a worker that was only slow goes on, unless another has claimed the turn.
//! - Any other end of a reply moves the transcript, so that only one claim of a version succeeds.
//! - Progress keeps the count of losses. Otherwise a chat that kills each worker would be billed forever.

use super::apply::{ChangeTo, Effects};
use super::write::Write;
use crate::Conversation;
use crate::messages::kinds::is_silent;
use crate::messages::message::{MessageMeta, ToolLink};
use crate::messages::part::ToolRef;
use crate::messages::side::Side;
use crate::record::description::Status;
use crate::record::obligation::{Attempt, Lease, Obligation, Rescue, Stage};
use crate::record::queue::QueueChange;
use crate::record::runs::{ChangeKind, ChangeRun, HistoryError};
use crate::replies::ReplyStatus;

/// What the end of a reply means for its turn.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Verdict {
    Done,
    RunsTools(Rescue),
    /// The worker is lost, and another may try.
    Lost,
    /// The worker is lost, and it had the last attempt.
    LostLast,
    Failed,
}

impl Conversation {
    /// The losses that the next reply takes over. After a failure, a reply begins a new series of attempts.
    pub(super) fn losses_so_far(&self) -> u32 {
        if self.stage() == Some(Stage::Failed) { 0 } else { self.losses() }
    }

    /// Whether the model has said anything since an attempt began. Its writer may append messages itself.
    pub(super) fn has_spoken_in(&self, attempt: Attempt) -> bool {
        let unanswered = self.queue.as_ref().and_then(|queue| queue.unanswered.as_ref());
        unanswered.is_some_and(|unanswered| unanswered.replied_seq > attempt.after_seq)
    }

    /// Whether calls that were made during an attempt await their results.
    pub(super) fn has_calls_of(&self, attempt: Attempt) -> bool {
        self.open_calls().any(|seq| seq > attempt.after_seq)
    }

    /// Judges an attempt whose events are appended.
    pub(super) fn verdict(&self, attempt: Attempt, status: ReplyStatus) -> Verdict {
        let Some(rescue) = attempt.rescue else { return Verdict::Done };
        // A late result may have resolved the calls meanwhile. The turn is not answered then either.
        let was_blocked = attempt.is_over_calls && !self.has_spoken_in(attempt);
        match status {
            ReplyStatus::Completed if was_blocked || self.has_calls_of(attempt) => Verdict::RunsTools(rescue),
            ReplyStatus::Completed | ReplyStatus::Stopped | ReplyStatus::Open => Verdict::Done,
            ReplyStatus::Abandoned if self.losses() + 1 < rescue.attempts => Verdict::Lost,
            ReplyStatus::Abandoned => Verdict::LostLast,
            ReplyStatus::Failed | ReplyStatus::TooLarge => Verdict::Failed,
        }
    }

    /// The obligation, if a write that rewinds only stores tool results. The AI SDK keeps results in the
    /// message that has their calls, so it has to replace that message.
    pub(super) fn obligation_kept_by(&self, write: &Write) -> Option<Obligation> {
        let obligation = self.obligation()?;
        let last_part = write.messages.last()?.parts.iter().rfind(|part| !is_silent(&part.kind))?;
        let stores_results = last_part.tool != ToolRef::None && !write.begins_turn();
        (stores_results && self.open_calls().next().is_some()).then_some(obligation)
    }

    /// Whether a message of the assistant ends with neither a call nor a result, and leaves no call open.
    fn is_answer(&self, seq: u64, event: &MessageMeta) -> bool {
        let last_part = event.parts.listed().unwrap_or_default().iter().rfind(|part| !is_silent(&part.kind));
        last_part.is_none_or(|part| part.tool == ToolLink::None) && self.open_calls().all(|call| call != seq)
    }

    /// Ends an obligation that nobody can meet: the conversation was deleted, or a redaction ended its reply.
    pub(super) fn end_void_obligation(&mut self) {
        let is_void = match self.stage() {
            None => false,
            Some(_) if self.status != Status::Active => true,
            Some(Stage::Replying(attempt)) => {
                self.replies.unfinished().all(|reply| reply.info.begun != attempt.begun)
            }
            Some(_) => false,
        };
        if is_void {
            self.end_obligation();
        }
    }
}

impl ChangeTo<'_> {
    /// Makes a reply due. This is a version, so that a restore finds it in the history.
    pub(super) fn make_due(&mut self) -> Vec<ChangeRun> {
        self.conversation.set_obligation(Stage::Due { since_ms: self.at_ms }, 0);
        self.record(ChangeKind::Queue(QueueChange::Due))
    }

    /// Whether removing or redacting these events takes the last user message that awaits an answer.
    pub(super) fn empties_turn(&self, is_taken: impl Fn(u64) -> bool) -> Result<bool, HistoryError> {
        if matches!(self.conversation.stage(), None | Some(Stage::Replying(_))) {
            return Ok(false);
        }
        let transcript = self.log().transcript()?;
        let is_redacted = self.is_redacted()?;
        let mut events = self.log().events();
        let mut takes_message = false;
        let mut seq = transcript.last_upto(u64::MAX);
        while seq > 0 {
            let event = events.get(seq)?;
            match event.side() {
                side if is_taken(seq) => takes_message |= side == Some(Side::User),
                _ if is_redacted(seq) => {}
                None | Some(Side::System) => {}
                Some(Side::Assistant) if self.conversation.is_answer(seq, event) => break,
                Some(Side::User | Side::Assistant | Side::Results) => return Ok(false),
            }
            seq = transcript.last_upto(seq - 1);
        }
        Ok(takes_message)
    }

    /// Ends a turn that has nothing to answer. This is a version, so that a restore finds it in the history.
    pub(super) fn end_empty_turn(&mut self) -> Vec<ChangeRun> {
        self.record(ChangeKind::Queue(QueueChange::Answered))
    }

    /// Gives the turn to the reply that is about to open. The calls up to `given_up` will get no result.
    pub(super) fn begin_attempt(&mut self, rescue: Option<Rescue>, losses: u32, given_up: u64) {
        let conversation = &mut *self.conversation;
        // A reply beside another one leaves the turn to that one.
        if rescue.is_none() && conversation.obligation().is_none() || conversation.open_replies() > 0 {
            return;
        }
        conversation.queue.get_or_insert_default();
        conversation.interrupt_calls(given_up);
        let is_over_calls = conversation.open_calls().next().is_some();
        let attempt =
            Attempt { begun: self.entry.index, rescue, after_seq: conversation.last_seq, is_over_calls };
        conversation.set_obligation(Stage::Replying(attempt), losses);
    }

    pub(super) fn end_attempt(&mut self, verdict: Verdict) {
        let conversation = &mut *self.conversation;
        let losses = conversation.losses();
        match verdict {
            Verdict::RunsTools(Rescue { attempts, tool_seconds: Some(seconds) }) => {
                let lease = Lease { begun: self.entry.index, seconds };
                conversation.set_obligation(Stage::Leased { lease, attempts }, losses);
            }
            Verdict::RunsTools(_) if losses > 0 => conversation.set_obligation(Stage::Paused, losses),
            Verdict::RunsTools(_) | Verdict::Done => conversation.end_obligation(),
            Verdict::Lost => conversation.set_obligation(Stage::Due { since_ms: self.at_ms }, losses + 1),
            Verdict::LostLast => conversation.set_obligation(Stage::Failed, losses + 1),
            Verdict::Failed => conversation.set_obligation(Stage::Failed, losses),
        }
    }

    /// Counts a loss, unless the lease that began at the index `begun` has ended.
    pub(super) fn expire_lease(&mut self, begun: u64) -> Effects {
        let attempts = match self.conversation.stage() {
            Some(Stage::Leased { lease, attempts }) if lease.begun == begun => attempts,
            _ => return self.wrote(0, false),
        };
        let losses = self.conversation.losses() + 1;
        let mut full_changes = Vec::new();
        if losses < attempts {
            self.conversation.set_obligation(Stage::Due { since_ms: self.at_ms }, losses);
            self.conversation.changed_index = self.entry.index;
        } else {
            full_changes = self.give_up_turn();
            self.conversation.set_obligation(Stage::Failed, losses);
        }
        Effects { full_changes, ..self.wrote(0, true) }
    }
}
