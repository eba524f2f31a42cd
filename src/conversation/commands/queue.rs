//! Queues user messages, and lets them join the transcript.
//!
//! A message is *held* while a reply is open, or a tool call of the current turn awaits its result. The
//! command that ends the hold also appends the messages, so no crash can come in between. That command's
//! outcome has the version before the messages, so its sender sees them as later appends by another client.
//! `interrupted_calls` decides which calls still await a result.
//!
//! ```text
//! 1  user       Plan three days.
//!               Make it five.         queued during the first reply
//! 2  assistant  call                  the reply has ended, but the call holds the queue
//! 3  tool       result
//! 4  user       Make it five.         joins in the same command as 3
//! ```

use super::apply::{ChangeTo, Effects};
use super::command::{Action, Idempotency};
use super::outcome::{Outcome, Written};
use super::plan::Plan;
use super::replies::turns::begins_turn;
use super::write::Write;
use crate::Conversation;
use crate::codec::{CodecError, Reader, Writer, read_some, write_some};
use crate::messages::message::{Location, NewMessage};
use crate::record::event_ids::EventId;
use crate::record::idempotency::IdempotencyRecord;
use crate::record::queue::{Joined, Queue, QueueChange, QueueState, Queued};
use crate::record::rejection::{QueueRejection, Rejection, Stopped};
use crate::record::runs::{Change, ChangeKind, HistoryError};
use crate::replies::ReplyId;
use crate::replies::codec::{read_reply_id, write_reply_id};
use crate::retention::erasure::ErasureRecord;

/// Lets the queued messages join now.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TakeQueued {
    /// The open reply that takes the messages, and its writer. The command is rejected if any other reply is
    /// open.
    pub by: Option<(ReplyId, u64)>,
    /// Gives up the tool calls that await a result. Without it, the command is rejected while there are any.
    pub interrupts: bool,
}

/// The queue after a write, and the number of the write's messages in it.
pub(super) struct QueuePlan {
    queue: Queue,
    number: u64,
}

impl Write {
    /// Whether it has a user message together with a tool call or a result. Such a write cannot be queued:
    /// the message would wait for the result that is queued with it.
    pub fn mixes_turn_and_tools(&self) -> bool {
        self.begins_turn() && self.uses_tools()
    }

    /// The position of its first user message, if that has no ID and the write only appends. Apply cannot
    /// tell whether such a message is one that waits in the queue.
    pub fn first_turn_without_id(&self) -> Option<usize> {
        let only_appends = !self.may_rewind() && self.copies.is_empty();
        self.messages.iter().position(begins_turn).filter(|at| only_appends && self.event_id(*at).is_none())
    }
}

impl IdempotencyRecord {
    /// Whether the request was queued and then withdrawn. `version` is then the number that it had in the
    /// queue.
    pub(super) fn is_withdrawn(&self) -> bool {
        self.count == 0 && self.body == IdempotencyRecord::ERASED
    }
}

impl Conversation {
    /// The queued message of the request with this key.
    pub(super) fn queued_under(&self, key: [u8; 16]) -> Option<&Queued> {
        self.queue.as_ref()?.messages().find(|queued| queued.request.is_some_and(|own| own.key == key))
    }

    /// How many versions the last join has made, if it came after this version of the record.
    pub(crate) fn joined_since(&self, version: u64) -> u64 {
        let joined = self.joined().filter(|joined| joined.last_at >= version);
        joined.map_or(0, |joined| 1 + joined.seqs.end - joined.seqs.start)
    }

    /// Adds messages of a restored queue, except those that an earlier attempt has added.
    pub(super) fn restore_queued(
        &mut self,
        queued: &[Queued],
        locations: &[Location],
    ) -> Result<(), Rejection> {
        let known = self.queued().last().map_or(0, |(last, _)| last.number);
        // An archive's queue may be newer than its log, so skip messages that were queued after the restored
        // version.
        let numbers = known + 1..=self.version();
        for (queued, location) in queued.iter().zip(locations).filter(|(it, _)| numbers.contains(&it.number))
        {
            self.queue.get_or_insert_default().push(queued.clone(), *location);
        }
        if self.queue.as_ref().is_some_and(|queue| !queue.is_within_limits()) {
            return Err(QueueRejection::Full.into());
        }
        Ok(())
    }
}

impl ChangeTo<'_> {
    /// The effects of a write that was queued before, unless its messages have joined the log since.
    pub(super) fn queued_before(&self, write: &Write) -> Result<Option<Effects>, Stopped> {
        let (Some(request), Some(_)) = (write.idempotency, write.queue) else { return Ok(None) };
        if let Some(queued) = self.conversation.queued_under(request.key) {
            return Ok((queued.request == Some(request)).then(|| self.queued(queued.number, false)));
        }
        if self.conversation.keys.is_empty() {
            return Ok(None);
        }
        let first = self.entry.outside.get(&self.entry.command.id, &request.key)?;
        Ok(first.filter(IdempotencyRecord::is_withdrawn).map(|first| {
            let effects = self.queued(self.conversation.outer(first.version), false);
            self.repeat_outcome(&first, effects.outcome)
        }))
    }

    /// Puts the new messages of a write into a copy of the queue, as the version `number`. `None` if they
    /// need not wait.
    pub(super) fn plan_queued(
        &self,
        write: &Write,
        plan: &Plan,
        number: u64,
    ) -> Result<Option<QueuePlan>, Stopped> {
        let Some(interrupted) = write.queue.filter(|_| plan.new_messages(&write.messages).any(begins_turn))
        else {
            return Ok(None);
        };
        let mut queue = self.conversation.queue.as_deref().cloned().unwrap_or_default();
        queue.interrupted_upto = queue.interrupted_upto.max(self.interrupted_when_queuing(interrupted)?);
        if self.conversation.hold(queue.interrupted_upto).is_none() {
            return Ok(None);
        }
        if self.rules().tracks_unanswered() {
            queue.track();
        }
        let before = queue.waiting.len();
        let mut first_number = number;
        for at in plan.new_positions() {
            let event_id = write.event_id(at);
            let message = write.messages[at].clone();
            let has_id = |queued: &&Queued| queued.event_id.zip(event_id).is_some_and(|(a, b)| a.id == b.id);
            let known = if write.keep_ids { None } else { queue.messages().find(has_id) };
            match known.map(|known| (known.number, known.event_id)) {
                Some((number, same)) if same == event_id => first_number = number,
                Some(_) => return Err(QueueRejection::IdTaken.into()),
                None => {
                    let queued_at_ms = self.at_ms;
                    let request = write.idempotency;
                    queue.push(
                        Queued { number, queued_at_ms, request, event_id, message },
                        self.entry.locations[at],
                    );
                }
            }
        }
        if !queue.is_within_limits() {
            return Err(QueueRejection::Full.into());
        }
        let number = if queue.waiting.len() > before { number } else { first_number };
        Ok(Some(QueuePlan { queue, number }))
    }

    pub(super) fn enqueue(&mut self, QueuePlan { queue, number }: QueuePlan) -> Effects {
        if queue.waiting.len() == self.conversation.queued().len() {
            return self.queued(number, false);
        }
        self.conversation.queue = Some(Box::new(queue));
        let full_changes = self.record(ChangeKind::Queue(QueueChange::Added));
        Effects { full_changes, ..self.queued(number, true) }
    }

    fn queued(&self, number: u64, changed: bool) -> Effects {
        let version = self.conversation.version();
        let state = self.conversation.queue_state();
        Effects { changed, ..Effects::of(Outcome::Queued { number, version, state, changed }) }
    }

    /// Keeps a user message from overtaking queued messages that only tool calls hold. The message would
    /// interrupt those calls, so the proposer must let the queued messages join first. A write that itself
    /// contains a queued message is exempt, because it has chosen that message's position.
    pub(super) fn check_none_queued<'m>(
        &self,
        mut messages: impl Iterator<Item = &'m NewMessage>,
        event_ids: &[Option<EventId>],
    ) -> Result<(), Rejection> {
        let queued = self.conversation.queued();
        let version = self.conversation.version();
        let overtakes = !queued.is_empty()
            && self.conversation.open_replies() == 0
            && messages.any(begins_turn)
            && !queued
                .iter()
                .any(|(queued, _)| queued.event_id.is_some() && event_ids.contains(&queued.event_id));
        if overtakes { Err(QueueRejection::TakeFirst { version }.into()) } else { Ok(()) }
    }

    /// Rejects a rewind that stops replies, if that stop makes queued messages join: the rewind would remove
    /// them. An edit is allowed, because it copies them.
    pub(super) fn check_rewinds_none_queued(&self) -> Result<(), Rejection> {
        let command = self.entry.command;
        let conversation = &*self.conversation;
        if matches!(command.action, Action::Edit(_)) {
            return Ok(());
        }
        let would_join =
            command.stops_replies() && conversation.open_replies() > 0 && !conversation.queued().is_empty();
        let stopped_at = command.guard.stopped_at.map(|version| conversation.inner(version));
        let have_joined = stopped_at.is_some_and(|version| conversation.joined_since(version) > 0);
        if would_join || have_joined { Err(QueueRejection::WouldRewind.into()) } else { Ok(()) }
    }

    /// Updates the queue, and lets its messages join if nothing holds them. Runs after every command that has
    /// changed a conversation with a queue.
    pub(super) fn tend_queue(&mut self, effects: &mut Effects) -> Result<(), HistoryError> {
        // A restored conversation keeps the version of its backup, and a withdrawal ends no hold.
        let is_exempt = matches!(self.entry.command.action, Action::Restore(_) | Action::Withdraw { .. });
        if is_exempt || effects.erased.is_some() {
            return Ok(());
        }
        self.conversation.end_void_obligation();
        self.drop_appended(effects);
        self.interrupt_closed_calls(effects)?;
        if self.conversation.state_of_messages() == Some(QueueState::Due) {
            self.join(effects)?;
        }
        Ok(())
    }

    /// Takes the messages out of the queue that the command has appended itself, or redacted by their ID.
    fn drop_appended(&mut self, effects: &mut Effects) {
        let Some(queue) = &mut self.conversation.queue else { return };
        let is_appended = |own: EventId| {
            let is_same =
                |new: &EventId| new.id == own.id && [own.content, EventId::ERASED].contains(&new.content);
            effects.event_ids.iter().any(|(_, new)| is_same(new))
        };
        let dropped = queue.waiting.extract_if(.., |(queued, _)| queued.event_id.is_some_and(is_appended));
        for queued in dropped.map(|(queued, _)| queued.number).collect::<Vec<_>>() {
            effects.full_changes.extend(self.record(ChangeKind::Queue(QueueChange::Withdrawn { queued })));
        }
        self.conversation.drop_empty_queue();
    }

    /// Appends all queued messages.
    pub(super) fn join(&mut self, effects: &mut Effects) -> Result<(), HistoryError> {
        let Some(mut queue) = self.conversation.queue.take_if(|queue| !queue.waiting.is_empty()) else {
            return Ok(());
        };
        let last_at = self.conversation.version;
        queue.obligation.take_if(|obligation| !obligation.outlasts_join());
        let first_seq = self.conversation.last_seq + 1;
        effects.full_changes.extend(self.record(ChangeKind::Queue(QueueChange::Joined)));
        for request in std::mem::take(&mut queue.waiting).chunk_by(|a, b| a.0.number == b.0.number) {
            self.remember_queued(request[0].0.request, request.len(), effects, |record| record)?;
            for (Queued { message, event_id, .. }, location) in request {
                effects.full_events.extend(self.append_messages(std::slice::from_ref(message), &[*location]));
                if let Some(unanswered) = queue.unanswered.as_mut().filter(|_| begins_turn(message)) {
                    unanswered.add(self.conversation.last_seq);
                }
                effects.event_ids.extend(event_id.map(|own| (self.conversation.last_seq, own)));
                self.conversation.generation.events_with_id += u64::from(event_id.is_some());
                effects.appended = (effects.appended.0 + 1, effects.appended.1 + u64::from(location.len));
            }
        }
        let first_at = queue.joined.as_ref().map_or(last_at, |earlier| earlier.first_at);
        queue.joined = Some(Joined { first_at, last_at, seqs: first_seq..self.conversation.last_seq + 1 });
        self.conversation.queue = Some(queue);
        effects.changed = true;
        Ok(())
    }

    /// Remembers the key of a request that leaves the queue with this number of events.
    fn remember_queued(
        &mut self,
        request: Option<Idempotency>,
        events: usize,
        effects: &mut Effects,
        complete: impl FnOnce(IdempotencyRecord) -> IdempotencyRecord,
    ) -> Result<(), HistoryError> {
        match self.remember(request, events, events, complete) {
            Ok(remembered) => {
                effects.idempotency_put.extend(remembered.put);
                effects.idempotency_remove.extend(remembered.remove);
            }
            // If there are too many keys, drop this key. The message was already accepted, so it cannot be
            // rejected now.
            Err(Stopped::Rejected(_)) => {}
            Err(Stopped::History(error)) => return Err(error),
        }
        Ok(())
    }

    /// Lets the queued messages join. The outcome has the events of the last unanswered join, so a retry gets
    /// them too.
    pub(super) fn take_queued(&mut self, take: &TakeQueued) -> Result<Effects, Stopped> {
        self.may_write(None)?;
        let conversation = &*self.conversation;
        if let Some((id, writer)) = &take.by {
            let at = conversation.replies.position(id).ok_or(Rejection::NoSuchReply)?;
            conversation.replies.list[at].check_writer(*writer)?;
        }
        let open = conversation.replies.unfinished().map(|reply| &reply.info.id);
        let replies: Vec<_> =
            open.filter(|id| take.by.as_ref().is_none_or(|(own, _)| own != *id)).cloned().collect();
        if let Some(queue) = conversation.queue.as_ref().filter(|queue| !queue.waiting.is_empty()) {
            if !replies.is_empty() {
                return Err(Rejection::Replying { replies }.into());
            }
            if !take.interrupts && conversation.awaited_calls().any(|seq| seq > queue.interrupted_upto) {
                return Err(QueueRejection::AwaitsResults.into());
            }
        }
        let mut effects = self.queued(0, false);
        self.join(&mut effects)?;
        let seqs = self.conversation.joined().map_or(0..0, |joined| joined.seqs.clone()).collect();
        let version = self.conversation.version();
        let deduped = !effects.changed;
        let written = Written { seqs, token_counts: Vec::new(), version, created: false, deduped };
        Ok(Effects { outcome: Outcome::Written(written), ..effects })
    }

    /// Removes the messages of one request from the queue, and has them wiped from the disk.
    pub(super) fn withdraw(&mut self, number: u64) -> Result<Effects, Stopped> {
        let found = self.conversation.queued().iter().find(|(queued, _)| queued.number == number);
        let Some(request) = found.map(|(queued, _)| queued.request) else {
            return self.withdrawn_before(number);
        };
        self.conversation
            .queue
            .iter_mut()
            .for_each(|queue| queue.waiting.retain(|(it, _)| it.number != number));
        self.conversation.drop_empty_queue();
        let full_changes = self.record(ChangeKind::Queue(QueueChange::Withdrawn { queued: number }));
        let id = &self.entry.command.id;
        let seq = self.conversation.last_seq + 1;
        let redacted_event = Some(ErasureRecord::of_repeated_event(id, seq, self.at_ms));
        let mut effects = Effects { full_changes, redacted_event, ..self.queued(number, true) };
        let version = self.conversation.inner(number);
        let body = IdempotencyRecord::ERASED;
        self.remember_queued(request, 0, &mut effects, |record| IdempotencyRecord {
            version,
            body,
            ..record
        })?;
        Ok(effects)
    }

    /// Handles the withdrawal of a message that is not in the queue. A retry succeeds, but the withdrawal is
    /// rejected if the message has joined or never existed.
    fn withdrawn_before(&self, number: u64) -> Result<Effects, Stopped> {
        let first = self.conversation.inner(number).min(self.conversation.version);
        let mut changes = self.log().changes(first..)?.map(|read| read.map(|(_, change)| change));
        let added = Change { version: first, kind: ChangeKind::Queue(QueueChange::Added) };
        if self.conversation.has_version(number) && changes.next().transpose()? == Some(added) {
            for change in changes {
                match change?.kind {
                    ChangeKind::Queue(QueueChange::Withdrawn { queued }) if queued == number => {
                        return Ok(self.queued(number, false));
                    }
                    ChangeKind::Queue(QueueChange::Joined) => return Err(QueueRejection::Joined.into()),
                    _ => {}
                }
            }
        }
        Err(QueueRejection::Unknown.into())
    }
}

impl TakeQueued {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        write_some(out, &self.by, |out, (reply, writer)| {
            write_reply_id(out, reply);
            out.varint(*writer);
        });
        out.flag(self.interrupts);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<TakeQueued, CodecError> {
        let by = read_some(input, |input| Ok((read_reply_id(input)?, input.varint()?)))?;
        Ok(TakeQueued { by, interrupts: input.flag()? })
    }
}
