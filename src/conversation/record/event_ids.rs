//! The ids that clients give their messages.
//!
//! A message that is sent again under its ID resolves to the existing event. `commands::plan` has the rules.
//!
//! IDs are kept as digests, alongside the log. The store has them all.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::gaps::Gaps;
use super::history::Events;
use super::runs::{History, HistoryError};
use crate::codec::{CodecError, Reader, Writer, read_some, write_some};
use crate::{Conversation, ConversationId, EventRef};

/// A message's own id. Sent again with the same content, it is the same event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EventId {
    /// Digest of the id.
    pub id: u64,
    /// Digest of the whole message. It tells a repeated message from another one under the same id.
    pub content: u64,
}

/// Looks up events by the ids that clients gave them.
pub trait EventIds: History {
    /// The events with this id (see [`EventId::digest`]) and their seqs, oldest first. Called only while a
    /// command with ids is applied, never by reads.
    fn events_with(&self, id: &ConversationId, event_id: u64) -> Result<Vec<(u64, EventId)>, HistoryError>;
    /// The ids of the events with these seqs, in order. Events without an id are left out.
    fn event_ids(&self, id: &ConversationId, seqs: Range<u64>) -> Result<Vec<(u64, EventId)>, HistoryError>;
}

/// Fewest bytes of an encoded id, present or not.
const MIN_ID_BYTES: usize = 1;

impl EventId {
    /// The digest for the content of a redacted event. No message has it.
    pub const ERASED: u64 = 0;

    /// The digest of an id. Digests are persisted, so this function must never change.
    pub fn digest(id: &str) -> u64 {
        xxh3_64(id.as_bytes())
    }

    /// `content` is a digest of the message.
    pub fn new(id: &str, content: u64) -> EventId {
        let content = if content == EventId::ERASED { 1 } else { content };
        EventId { id: EventId::digest(id), content }
    }

    /// Both digests, as the index and the archive keep them.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.id) << 64 | u128::from(self.content)).to_be_bytes()
    }

    pub fn from_bytes(bytes: [u8; 16]) -> EventId {
        let both = u128::from_be_bytes(bytes);
        EventId { id: (both >> 64) as u64, content: both as u64 }
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.fixed_u64(self.id);
        out.fixed_u64(self.content);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<EventId, CodecError> {
        Ok(EventId { id: input.fixed_u64()?, content: input.fixed_u64()? })
    }
}

/// Writes the ids of consecutive messages.
pub(crate) fn write_event_ids(out: &mut Writer, ids: &[Option<EventId>]) {
    out.count(ids.len());
    ids.iter().for_each(|id| write_some(out, id, |out, id| id.write_to(out)));
}

pub(crate) fn read_event_ids(input: &mut Reader) -> Result<Vec<Option<EventId>>, CodecError> {
    let count = input.count()?;
    let mut ids = Vec::with_capacity(input.plausible(count, MIN_ID_BYTES));
    for _ in 0..count {
        ids.push(read_some(input, EventId::read_from)?);
    }
    Ok(ids)
}

impl Conversation {
    /// Number of events with an id of their own.
    pub fn events_with_id(&self) -> u64 {
        self.generation.events_with_id
    }

    /// The newest originals without a recorded ID, up to a number of originals and of bytes. A message that
    /// was appended without its format has its ID only in its body.
    pub fn events_without_id(
        &self,
        id: &ConversationId,
        outside: &dyn EventIds,
        limit: usize,
        mut limit_bytes: u64,
    ) -> Result<Vec<EventRef>, HistoryError> {
        let mut found = Vec::new();
        if self.events_with_id() == self.last_seq {
            return Ok(found);
        }
        let copies = self.relations(id, outside)?.0.iter().filter(|relation| relation.is_copy());
        let copies: Gaps = copies.map(|copy| (copy.from_seq, copy.to_seq)).collect();
        let mut events = Events::new(self, id, outside);
        let first_seq = copies.before_newest(limit as u64, self.last_seq) + 1;
        for (from_seq, to_seq) in Vec::from_iter(copies.outside((first_seq, self.last_seq))).into_iter().rev()
        {
            let has_ids = self.events_with_id() > 0;
            let mut named = if has_ids { outside.event_ids(id, from_seq..to_seq + 1)? } else { Vec::new() };
            for seq in (from_seq..=to_seq).rev().filter(|seq| named.pop_if(|(of, _)| of == seq).is_none()) {
                let event = events.get(seq)?.event(seq);
                let Some(left) = limit_bytes.checked_sub(event.location.len.into()) else { return Ok(found) };
                limit_bytes = left;
                found.push(event);
            }
        }
        Ok(found)
    }
}
