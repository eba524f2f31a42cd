//! Appends the events of a reply.
//!
//! No client can correct and retry this write, so it is never rejected. It loses neither the reply's messages
//! nor what others wrote while the reply was open.

use crate::commands::apply::{ChangeTo, Effects};
use crate::commands::obligation::Verdict;
use crate::commands::plan::Plan;
use crate::record::rejection::Stopped;
use crate::record::unanswered::Unanswered;
use crate::replies::{ReplyEnd, ReplyInfo, ReplyStatus};
use crate::{
    ChangeKind, CompactRange, Counted, Gaps, Location, Outcome, QueueChange, Rejection, Relation,
    RelationKind, Write,
};

impl ChangeTo<'_> {
    pub(super) fn finish(
        &mut self,
        at: usize,
        mut status: ReplyStatus,
        events: &Write,
        report: Option<Location>,
    ) -> Result<Effects, Stopped> {
        let reply = &self.conversation.replies.list[at];
        let version_before = self.conversation.version;
        let continues = reply.continues;
        let attempt = self.conversation.attempt_of(reply.info.begun);
        let was_abandoned = reply.info.status == ReplyStatus::Abandoned;
        let began_at = reply.details.as_ref().map(|details| details.began_at);
        // The client may have appended the message itself, and redacted it since.
        let (redacted, mut appended) = match began_at {
            Some(began_at) => self.append_reply(events, continues, began_at)?,
            None => (
                self.conversation.redacted_event_in(events, self.entry)?,
                self.append_reply_as_protocol_7(events, continues)?,
            ),
        };
        let seqs = match &appended.outcome {
            Outcome::Written(written) => written.seqs.clone(),
            _ => Vec::new(),
        };
        if began_at.is_some() && redacted.is_some() {
            status = ReplyStatus::Stopped;
        }
        // A lost worker's stream may be complete. That ends the turn, unless somebody must run its calls.
        if was_abandoned
            && status == ReplyStatus::Completed
            && attempt.is_some_and(|attempt| self.conversation.has_calls_of(attempt))
        {
            status = ReplyStatus::Abandoned;
        }
        let verdict = attempt.map(|attempt| self.conversation.verdict(attempt, status));
        let is_retried = verdict == Some(Verdict::Lost);
        // An abandoned reply does not count as an answer. So if its writer dies without output, the reply to
        // joined messages is due again.
        let is_answer = status != ReplyStatus::Abandoned || verdict == Some(Verdict::LostLast);
        let is_empty = attempt.is_some_and(|attempt| !self.conversation.has_spoken_in(attempt))
            || self.rules().records_empty_replies()
                && self.conversation.unanswered().is_some_and(|unanswered| unanswered.is_due());
        if is_answer && is_empty {
            appended.full_changes.extend(self.record(ChangeKind::Queue(QueueChange::Answered)));
        }
        let has_events = !seqs.is_empty();
        let versions_made = self.conversation.version - version_before;
        let end = ReplyEnd { seqs, version: self.conversation.version() };
        if status != ReplyStatus::Completed && !is_retried {
            self.conversation.interrupt_calls(self.conversation.last_seq);
        }
        // After a loss, the obligation stands for the joined messages, so that a stop ends them too.
        if is_answer || is_retried {
            self.conversation.unanswered().into_iter().for_each(Unanswered::answer);
        }
        if is_answer {
            self.conversation.forget_joined();
        }
        if let Some(verdict) = verdict {
            self.end_attempt(verdict);
        }
        let replies = &mut self.conversation.replies;
        let reply = &mut replies.list[at];
        reply.finish(status, end, self.entry.command.now_ms);
        if let Some(details) = &mut reply.details {
            details.versions_made = versions_made;
            reply.options = if redacted.is_none() { report } else { None };
        }
        if redacted.is_some() {
            reply.drop_chunks();
            reply.redacted = redacted;
        }
        if let Some(report) = reply.options
            && !has_events
            && !is_retried
        {
            replies.last = Some(Box::new((ReplyInfo { has_chunks: false, ..reply.info.clone() }, report)));
        }
        let Effects { outcome, changed, .. } = self.replied(at, true);
        self.conversation.replies.make_room();
        Ok(self.repeating(redacted, Effects { outcome, changed, ..appended }))
    }

    /// Appends each message, even if another event has its ID, so that redacting by that ID reaches it. There
    /// are two exceptions for a client that stores the message itself: it is not stored twice, and it does
    /// not come back if it was redacted while the reply was open. Also returns the seq of such a redacted
    /// event.
    fn append_reply(
        &mut self,
        events: &Write,
        continues: Option<u64>,
        began_at: u64,
    ) -> Result<(Option<u64>, Effects), Stopped> {
        let transcript = self.log().transcript()?;
        let last_before = transcript.last_upto(self.log().last_seq_at(began_at)?);
        let continued = continues.filter(|seq| transcript.contains(*seq));
        let is_stored_for_reply = |seq: u64| seq > last_before || seq == last_before && continued.is_none();

        let revisions = self.revisions(events, &transcript)?;
        let redactions = self.log().redacted(began_at + 1..)?;
        // A continued message has replaced its older revisions, so their redaction does not concern it.
        let is_redacted_meanwhile = |seq: &u64| Some(*seq) > continues && redactions.contains(seq);
        let mut plan = Plan::new(self.conversation);
        let mut redacted = None;
        plan.assign_seqs(events, |position| {
            let Some(revisions) = &revisions[position] else { return Ok(None) };
            let found = revisions.redacted().find(is_redacted_meanwhile);
            redacted = redacted.or(found);
            Ok(found.or(revisions.equal(u64::MAX).filter(|seq| is_stored_for_reply(*seq))))
        })?;
        let mut plan = plan.counted(events, self)?;

        if continued.is_some() {
            plan.keep_patches(self)?;
        }
        let mut full_changes = Vec::new();
        let replaced = continued.filter(|_| plan.new_messages(&events.messages).next().is_some());
        let alternative =
            self.first_alternative(last_before, &transcript.skipped)?.filter(|_| continues.is_none());
        let has_newer_events = transcript.last_upto(transcript.last_seq) > last_before;
        // If the continued message cannot be removed, both stay.
        match replaced {
            None => {}
            // A rewind would remove the newer events too, so only the range before them is taken out.
            Some(seq) if has_newer_events => {
                let range = CompactRange { from: Some(seq), to: Some(last_before) };
                if let Ok(range) = self.compactable(range, &[], Counted::Summaries) {
                    full_changes = self.summarise(range, &[], &[]);
                }
            }
            Some(seq) => match self.rewound_after(Some(seq - 1)) {
                Err(Stopped::Rejected(rejection)) if rejection != Rejection::BeingCopied => {}
                rewound => plan.rewound = rewound?,
            },
        }
        let from_seq = self.conversation.last_seq + 1;
        let mut effects = self.carry_out(plan, &events.messages);
        effects.full_changes.extend(full_changes);
        let kind = RelationKind::Alternative;
        let to_seq = self.conversation.last_seq;
        if let Some(of_seq) = alternative
            && from_seq <= to_seq
        {
            let relation = Relation { kind, from_seq, to_seq, of_seq };
            effects.full_changes.extend(self.record(ChangeKind::Related(relation)));
        }
        Ok((redacted, effects))
    }

    /// The first event after `last_before`, if all events after it are from other replies that also began
    /// after `last_before`.
    fn first_alternative(&self, last_before: u64, rewound: &Gaps) -> Result<Option<u64>, Stopped> {
        let conversation = &*self.conversation;
        if !conversation.annotations.as_ref().is_some_and(|annotations| annotations.has_replies_side_by_side)
        {
            return Ok(None);
        }
        let first = rewound.at_or_after(last_before + 1);
        let mut count = 0;
        for reply in &conversation.replies.list {
            if let (Some(end), Some(details)) = (&reply.info.end, &reply.details)
                && rewound.at_or_before(self.log().last_seq_at(details.began_at)?) == last_before
            {
                count += end.seqs.iter().filter(|seq| **seq >= first).count() as u64;
            }
        }
        Ok((count > 0 && first + count == conversation.last_seq + 1).then_some(first))
    }
}
