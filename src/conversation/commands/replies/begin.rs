//! Begins a reply, or takes it over.
//!
//! A begin may bring a write. In one step, it then checks everything, applies the write, lets the queue
//! join, and opens the reply. So no message is stored without its reply, and no other message comes between
//! the two. The reply's ID identifies a retry, which appends nothing.

use super::BeginReply;
use super::turns::IfReplying;
use crate::commands::apply::{Applying, ChangeTo, Effects};
use crate::commands::write::create_unless_erased;
use crate::record::closed_calls::NO_CALL;
use crate::record::queue::QueueState;
use crate::record::rejection::Stopped;
use crate::replies::chunks::Chunks;
use crate::replies::state::{Details, Reply};
use crate::replies::{MAX_OPEN_REPLIES, ReplyInfo, ReplyStatus};
use crate::{Conversation, EventId, Outcome, Rejection, Written};

/// Applies a begin. The caller has not checked the guard, because a retry succeeds whatever that requires.
pub(crate) fn apply(
    conversation: Option<&mut Conversation>,
    begin: &BeginReply,
    entry: &Applying<'_>,
) -> Result<Effects, Stopped> {
    match (conversation, &begin.write) {
        (Some(conversation), None) => entry.change_to(conversation).begin_reply(begin, false),
        (Some(conversation), Some(write)) => {
            let redacted = conversation.redacted_event_in(write, entry)?;
            let mut change = entry.change_to(conversation);
            let effects = change.begin_reply(begin, false).or_else(Stopped::effects)?;
            // As for any write, a redacted text in the entry must be wiped, even if nothing was appended.
            Ok(change.repeating(redacted, effects))
        }
        (None, None) => Err(Rejection::NotFound.into()),
        (None, Some(write)) => {
            entry.check_guard(None)?;
            let mut created = create_unless_erased(write.create.as_ref(), entry)?;
            let effects = entry.change_to(&mut created).begin_reply(begin, true)?;
            Ok(Effects { created: Some(Box::new(created)), ..effects })
        }
    }
}

impl ChangeTo<'_> {
    /// `created` is set if the same command has just created the conversation.
    fn begin_reply(&mut self, begin: &BeginReply, created: bool) -> Result<Effects, Stopped> {
        let entry = self.entry;
        // Recognise a retry before checking the preconditions, so that the retry does not stop any reply.
        if let Some(at) = self.conversation.replies.position(&begin.reply) {
            let reply = &mut self.conversation.replies.list[at];
            if begin.take_over {
                reply.check_open()?;
                reply.info.writer = entry.index;
                reply.heard = entry.index;
            }
            return Ok(self.replied(at, begin.take_over));
        }
        self.check_writable(created)?;
        if let Some(seq) = begin.continues {
            self.has_event(seq)?;
            if self.own_id(seq)?.is_some_and(|own| own.content == EventId::ERASED) {
                let message = format!("event {seq} was redacted");
                let rejected =
                    Stopped::from(Rejection::InvalidRange { message, covering: None }).effects()?;
                return Ok(self.repeating(Some(seq), rejected));
            }
            // Replacing an outdated revision would rewind all turns after it.
            if self.rules().continues_only_transcript() && !self.log().transcript()?.contains(seq) {
                let message = format!("event {seq} was rewound or replaced, so it cannot be continued");
                return Err(Rejection::InvalidRange { message, covering: None }.into());
            }
        }
        let given_up = if begin.rescue.is_some() { self.ended_upto()? } else { NO_CALL };
        let mut losses = self.conversation.losses_so_far();
        let mut effects = match &begin.write {
            Some(write) => {
                let mut effects = self.write_if(write, created, Self::check_may_begin)?;
                if write.due {
                    losses = self.conversation.losses_so_far();
                }
                self.tend_queue(&mut effects)?;
                effects
            }
            None => {
                self.check_may_begin(begin.continues)?;
                self.wrote(0, false)
            }
        };
        // After a restore, the queue may have messages that nothing holds. Let them join before the reply.
        if self.conversation.state_of_messages() == Some(QueueState::Due) {
            self.join(&mut effects)?;
        }
        self.begin_attempt(begin.rescue, losses, given_up);
        self.open(begin);
        let outcome =
            match (self.replied(self.conversation.replies.list.len() - 1, true).outcome, effects.outcome) {
                (Outcome::Replied { reply, .. }, Outcome::Written(written)) if begin.write.is_some() => {
                    Outcome::Begun {
                        reply,
                        written: Written { version: self.conversation.version(), ..written },
                    }
                }
                (replied, _) => replied,
            };
        Ok(Effects { outcome, changed: true, ..effects })
    }

    /// `keeps` is the last event that the command relies on, if it names one.
    fn check_may_begin(&self, keeps: Option<u64>) -> Result<(), Rejection> {
        self.check_turn(keeps)?;
        if self.conversation.open_replies() >= MAX_OPEN_REPLIES {
            return Err(Rejection::TooManyReplies);
        }
        Ok(())
    }

    fn open(&mut self, begin: &BeginReply) {
        let entry = self.entry;
        let &[.., options, chunks] = entry.locations else {
            unreachable!("a begin ends with its two bodies")
        };
        // Finishing a reply that continues a message replaces the events after that message. It must keep
        // those that joined from the queue, so the reply counts as begun before the join.
        let began_at =
            if begin.continues.is_some() { self.conversation.joined().map(|it| it.first_at) } else { None };
        let info = ReplyInfo {
            id: begin.reply.clone(),
            format: begin.format.clone(),
            begun: entry.index,
            writer: entry.index,
            next: 0,
            bytes: 0,
            idle_seconds: begin.idle_seconds,
            status: ReplyStatus::Open,
            end: None,
            has_chunks: true,
        };
        let details =
            Details { began_at: began_at.unwrap_or(self.conversation.version), versions_made: 0, note: None };
        let mut reply = Reply {
            info,
            options: Some(options),
            continues: begin.continues,
            heard: entry.index,
            since_ms: entry.command.now_ms,
            pieces: Vec::new(),
            packed: 0,
            redacted: None,
            details: self.rules().records_reply_details().then_some(details),
        };
        reply.add(&Chunks::new(&begin.chunks), 0, chunks);
        if entry.command.guard.if_replying == IfReplying::Beside && self.conversation.open_replies() > 0 {
            self.conversation.annotations.get_or_insert_default().has_replies_side_by_side = true;
        }
        self.conversation.replies.forget_last();
        self.conversation.replies.list.push(reply);
    }
}
