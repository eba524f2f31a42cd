//! Applies the commands of replies. Only finishing makes a version, see `finish`.

use super::turns::IfReplying;
use super::{BeginReply, ChangeReply, EndReply, ReplyStep};
use crate::commands::apply::{ChangeTo, Effects};
use crate::record::queue::QueueState;
use crate::record::rejection::Stopped;
use crate::replies::chunks::{ChunkWrite, Chunks};
use crate::replies::state::{Details, MAX_PIECES, OUTCOME_KEPT_MS, Piece, Reply};
use crate::replies::{
    MAX_OPEN_REPLIES, MAX_REPLY_BYTES, MAX_REPLY_BYTES_OF_PROTOCOL_7, ReplyInfo, ReplyStatus,
};
use crate::{Conversation, ConversationId, ErasureRecord, EventId, Location, Outcome, Rejection};

impl ChangeTo<'_> {
    /// Begins a reply, or takes it over. The entry's locations are those of [`BeginReply::bodies`].
    pub(crate) fn begin_reply(&mut self, begin: &BeginReply) -> Result<Effects, Stopped> {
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
        self.may_write(None)?;
        entry.command.guard.check(Some(&*self.conversation))?;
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
        self.check_turn(begin.continues)?;
        if self.conversation.open_replies() >= MAX_OPEN_REPLIES {
            return Err(Rejection::TooManyReplies.into());
        }
        // After a restore, the queue may have messages that nothing holds. Let them join before the reply.
        let mut joined = self.wrote(0, false);
        if self.conversation.queue_state() == Some(QueueState::Due) {
            self.join(&mut joined)?;
        }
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
            options: Some(entry.locations[0]),
            continues: begin.continues,
            heard: entry.index,
            since_ms: entry.command.now_ms,
            pieces: Vec::new(),
            packed: 0,
            redacted: None,
            details: self.rules().records_reply_details().then_some(details),
        };
        reply.add(&Chunks::new(&begin.chunks), 0, entry.locations[1]);
        if entry.command.guard.if_replying == IfReplying::Beside && self.conversation.open_replies() > 0 {
            self.conversation.annotations.get_or_insert_default().has_replies_side_by_side = true;
        }
        self.conversation.replies.forget_last();
        self.conversation.replies.list.push(reply);
        let Effects { outcome, changed, .. } = self.replied(self.conversation.replies.list.len() - 1, true);
        Ok(Effects { outcome, changed, ..joined })
    }

    pub(crate) fn change_reply(&mut self, change: &ChangeReply) -> Result<Effects, Stopped> {
        let replies = &self.conversation.replies;
        let is_meant = |at: &usize| change.begun.is_none_or(|begun| begun == replies.list[*at].info.begun);
        let at = replies.position(&change.reply).filter(is_meant).ok_or(Rejection::NoSuchReply)?;
        let reply = &replies.list[at];
        let is_open = reply.check_open().is_ok();
        let is_unfinished = reply.is_unfinished();
        let redacted = if self.entry.locations.is_empty() { None } else { reply.redacted };
        let note = change.note().and(self.entry.locations.last().copied());
        let effects = match &change.step {
            ReplyStep::End(end) => self.end(at, end, note).or_else(Stopped::effects)?,
            ReplyStep::Stop if is_open => self.close(at, ReplyStatus::Stopped),
            ReplyStep::Abandon { heard } if is_open && reply.heard <= *heard => {
                self.close(at, ReplyStatus::Abandoned)
            }
            ReplyStep::Finish { status, events, .. } if !is_open && is_unfinished => {
                self.finish(at, *status, events, note)?
            }
            ReplyStep::Pack { from, chunks } => {
                let changed = self.conversation.replies.list[at].pack(*from, chunks, self.entry.locations[0]);
                self.replied(at, changed)
            }
            ReplyStep::Forget if !is_unfinished && reply.due_ms() <= self.entry.command.now_ms => {
                self.forget(at)
            }
            _ => self.replied(at, false),
        };
        Ok(self.repeating(redacted, effects))
    }

    fn end(&mut self, at: usize, end: &EndReply, note: Option<Location>) -> Result<Effects, Stopped> {
        let ReplyInfo { writer, next, status, .. } = self.conversation.replies.list[at].info;
        if end.writer != writer {
            return Err(Rejection::TakenOver.into());
        }
        if status != ReplyStatus::Open {
            return Ok(self.replied(at, false));
        }
        if end.next.is_some_and(|sent| sent > next) {
            return Err(Rejection::ChunkGap { next }.into());
        }
        let status = if end.failed { ReplyStatus::Failed } else { ReplyStatus::Completed };
        if let Some(events) = &end.events {
            return self.finish(at, status, events, note);
        }
        self.conversation.replies.list[at].details.iter_mut().for_each(|details| details.note = note);
        Ok(self.close(at, status))
    }

    fn close(&mut self, at: usize, status: ReplyStatus) -> Effects {
        self.conversation.replies.list[at].info.status = status;
        self.replied(at, true)
    }

    /// The id that the client gave an event.
    pub(crate) fn own_id(&self, seq: u64) -> Result<Option<EventId>, Stopped> {
        if self.conversation.events_with_id() == 0 {
            return Ok(None);
        }
        if self.conversation.lacks_records() {
            return Err(Rejection::BeingCopied.into());
        }
        Ok(self.entry.outside.event_ids(&self.entry.command.id, seq..seq + 1)?.pop().map(|(_, own)| own))
    }

    fn forget(&mut self, at: usize) -> Effects {
        let reply = &mut self.conversation.replies.list[at];
        reply.drop_chunks();
        let is_over = reply.since_ms.saturating_add(OUTCOME_KEPT_MS) <= self.entry.command.now_ms;
        let effects = self.replied(at, true);
        if is_over {
            self.conversation.replies.list.remove(at);
        }
        effects
    }

    /// Returns the state of a reply as the outcome.
    pub(super) fn replied(&mut self, at: usize, changed: bool) -> Effects {
        if changed {
            self.conversation.changed_index = self.entry.index;
        }
        let reply = Box::new(self.conversation.replies.list[at].info.clone());
        Effects { changed, ..Effects::of(Outcome::Replied { reply, changed }) }
    }
}

impl Reply {
    /// Rejects unless the reply takes chunks.
    fn check_open(&self) -> Result<(), Rejection> {
        match self.info.status {
            ReplyStatus::Open => Ok(()),
            status => Err(Rejection::ReplyEnded { status }),
        }
    }

    /// Rejects unless the reply takes chunks from this writer.
    pub(crate) fn check_writer(&self, writer: u64) -> Result<(), Rejection> {
        if writer == self.info.writer { self.check_open() } else { Err(Rejection::TakenOver) }
    }

    /// Replaces the first pieces that are not packed yet with one piece. Returns false if the chunks
    /// are not exactly those of some such pieces.
    fn pack(&mut self, from: u64, chunks: &Chunks, location: Location) -> bool {
        let loose = &self.pieces[self.packed..];
        let upto = from.saturating_add(chunks.count());
        let count = loose.partition_point(|piece| piece.from < upto);
        let next = loose.get(count).map_or(self.info.next, |piece| piece.from);
        if count == 0 || loose[0].from != from || next != upto {
            return false;
        }
        self.pieces.splice(self.packed..self.packed + count, [Piece { from, location }]);
        self.packed += 1;
        true
    }
}

/// What a [`ChunkWrite`] has done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChunksWritten {
    /// The number of chunks that the reply has now.
    pub next: Result<u64, Rejection>,
    /// Whether the record changed. A write that is rejected as too large closes the reply.
    pub changed: bool,
    /// Set if the write has brought the text of a redacted event to the disk again.
    pub redacted_event: Option<ErasureRecord>,
}

impl Conversation {
    /// Applies one write of the entry at Raft index `index`. Its chunks are at `location`.
    pub fn write_chunks(&mut self, index: u64, write: &ChunkWrite, location: Location) -> ChunksWritten {
        let Some(at) = self.replies.position(&write.reply) else {
            let rejection = if self.is_hidden() { Rejection::NotFound } else { Rejection::NoSuchReply };
            return ChunksWritten { next: Err(rejection), changed: false, redacted_event: None };
        };
        let reply = &mut self.replies.list[at];
        let status = reply.info.status;
        let next = reply.write(index, write, location);
        let changed = next.is_ok() || reply.info.status != status;
        if changed {
            self.changed_index = index;
        }
        let redacted_event = reply.repeated_event(&write.id, self.updated_at_ms);
        ChunksWritten { next, changed, redacted_event: redacted_event.filter(|_| write.chunks.count() > 0) }
    }
}

impl Reply {
    fn write(&mut self, index: u64, write: &ChunkWrite, location: Location) -> Result<u64, Rejection> {
        self.check_writer(write.writer)?;
        let next = self.info.next;
        let known = next.checked_sub(write.from).ok_or(Rejection::ChunkGap { next })?;
        if known < write.chunks.count() {
            let added = write.chunks.location_after(known, location).len;
            let bytes_max =
                if self.details.is_some() { MAX_REPLY_BYTES } else { MAX_REPLY_BYTES_OF_PROTOCOL_7 };
            if self.info.bytes + u64::from(added) > bytes_max || self.pieces.len() >= MAX_PIECES {
                self.info.status = ReplyStatus::TooLarge;
                self.check_open()?;
            }
            self.add(&write.chunks, known, location);
        }
        self.heard = index;
        Ok(self.info.next)
    }

    fn repeated_event(&self, id: &ConversationId, at_ms: u64) -> Option<ErasureRecord> {
        self.redacted.map(|seq| ErasureRecord::of_repeated_event(id, seq, at_ms))
    }
}
