//! Applies the commands of replies that have begun. Only finishing makes a version, see `finish`.

use super::{ChangeReply, EndReply, ReplyStep};
use crate::commands::apply::{ChangeTo, Effects};
use crate::record::rejection::Stopped;
use crate::replies::chunks::{ChunkWrite, Chunks};
use crate::replies::state::{MAX_PIECES, OUTCOME_KEPT_MS, Piece, Reply};
use crate::replies::{MAX_REPLY_BYTES, MAX_REPLY_BYTES_OF_PROTOCOL_7, ReplyInfo, ReplyStatus};
use crate::{Conversation, ConversationId, ErasureRecord, EventId, Location, Outcome, Rejection};

impl ChangeTo<'_> {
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
        let status = end.status();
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
    pub(super) fn check_open(&self) -> Result<(), Rejection> {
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
