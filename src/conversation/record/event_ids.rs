//! The ids that clients give their messages.
//!
//! An id stands for one event of its conversation. A message that is sent again is the event that is there
//! already. Only the id of an event that was taken back is free again.
//!
//! Ids are kept as digests, beside the log. The store has them all.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use xxhash_rust::xxh3::xxh3_64;

use super::history::Events;
use super::runs::{HistoryError, Summary};
use crate::commands::apply::{Applying, Stopped};
use crate::commands::outcome::Refusal;
use crate::commands::write::Write;
use crate::encoding::codec::{CodecError, Reader, Writer};
use crate::encoding::commands::{read_some, write_some};
use crate::{Conversation, ConversationId};

/// A message's own id. Sent again with the same content, it is the same event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EventId {
    /// Digest of the id.
    pub id: u64,
    /// Digest of the whole message. It tells a repeated message from another one under the same id.
    /// [`EventId::ERASED`] is the same as any other.
    pub content: u64,
}

/// Looks up events by the ids that clients gave them.
pub trait EventIds {
    /// The events with this id (see [`EventId::digest`]) and their seqs, oldest first. They are asked for
    /// only while a command with ids is applied, never by reads.
    fn events_with(&self, id: &ConversationId, event_id: u64) -> Result<Vec<(u64, EventId)>, HistoryError>;
    /// The ids of the events with these seqs, in order. Events without an id are left out.
    fn event_ids(&self, id: &ConversationId, seqs: Range<u64>) -> Result<Vec<(u64, EventId)>, HistoryError>;
}

/// Fewest bytes of an encoded id, present or not.
const MIN_ID_BYTES: usize = 1;

impl EventId {
    /// The digest for the content of an event that was erased. No message has it.
    pub const ERASED: u64 = 0;

    /// Every later version must compute the same.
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

    pub(crate) fn has_same_content(self, other: EventId) -> bool {
        self.content == other.content || [self.content, other.content].contains(&EventId::ERASED)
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
        self.life.events_with_id
    }

    /// Whether a plain write may use the id of this event again: it was taken back, and no summary covers it.
    fn frees_its_id(&self, seq: u64) -> bool {
        let at = self.summaries.partition_point(|summary| summary.to_seq < seq);
        let covering = self.summaries.get(at).filter(|summary| summary.from_seq <= seq);
        covering.is_some_and(Summary::is_taken_back)
    }

    /// The event that has this id now.
    fn event_under(
        &self,
        event_id: u64,
        entry: &Applying<'_>,
    ) -> Result<Option<(u64, EventId)>, HistoryError> {
        let newest = entry.outside.events_with(&entry.command.id, event_id)?.pop();
        Ok(newest.filter(|(seq, _)| !self.frees_its_id(*seq)))
    }

    /// An event that was erased, and whose message a write brings once more.
    pub(crate) fn erased_event_in(
        &self,
        write: &Write,
        entry: &Applying<'_>,
    ) -> Result<Option<u64>, HistoryError> {
        for own in write.event_ids.iter().flatten() {
            let saves = if write.may_rewind() {
                entry.outside.events_with(&entry.command.id, own.id)?
            } else {
                self.event_under(own.id, entry)?.into_iter().collect()
            };
            if let Some((seq, _)) = saves.iter().rfind(|(_, save)| save.content == EventId::ERASED) {
                return Ok(Some(*seq));
            }
        }
        Ok(None)
    }
}

/// The messages of a write, each as an event: one that is there already, or a new one.
#[derive(Default)]
pub(crate) struct Matched {
    /// One for each message, in order.
    pub(crate) seqs: Vec<u64>,
    pub(crate) token_counts: Vec<u32>,
    /// The positions of the messages to append.
    pub(crate) new: Vec<Range<usize>>,
    /// The ids of the new events, each with its seq.
    pub(crate) new_ids: Vec<(u64, EventId)>,
}

impl Matched {
    /// Refuses if an event with another content has the id of a message. The events after `upto_seq` are
    /// about to be rewound.
    pub(crate) fn of(
        write: &Write,
        upto_seq: u64,
        conversation: &Conversation,
        entry: &Applying<'_>,
    ) -> Result<Matched, Stopped> {
        let mut events = Events::new(conversation, &entry.command.id, entry.outside);
        let mut matched = Matched::default();
        // The same message may be in the write twice.
        let mut added: BTreeMap<u64, (u64, EventId)> = BTreeMap::new();
        let mut last_seq = conversation.last_seq;
        for (position, message) in write.messages.iter().enumerate() {
            let own = write.event_ids.get(position).copied().flatten();
            let known = match own.filter(|_| !write.keep_ids) {
                None => None,
                Some(own) => match added.get(&own.id) {
                    Some(known) => Some(*known),
                    None if write.may_rewind() => conversation.kept_under(own, write, upto_seq, entry)?,
                    None => conversation.event_under(own.id, entry)?,
                },
            };
            // It may be the id of an event whose record comes later.
            if own.is_some() && known.is_none() && conversation.lacks_records() {
                return Err(Refusal::BeingCopied.into());
            }
            if let (Some(own), Some((seq, known))) = (own, known) {
                if !own.has_same_content(known) {
                    return Err(Refusal::EventIdTaken { seq }.into());
                }
                let is_added = seq > conversation.last_seq;
                let tokens = if is_added { message.token_count } else { events.get(seq)?.token_count };
                matched.seqs.push(seq);
                matched.token_counts.push(tokens);
                continue;
            }
            last_seq += 1;
            if let Some(own) = own {
                added.insert(own.id, (last_seq, own));
                matched.new_ids.push((last_seq, own));
            }
            match matched.new.last_mut() {
                Some(range) if range.end == position => range.end += 1,
                _ => matched.new.push(position..position + 1),
            }
            matched.seqs.push(last_seq);
            matched.token_counts.push(message.token_count);
        }
        Ok(matched)
    }
}

/// The seqs with which a write was answered that appended the events `appended`.
pub(crate) fn seqs_answered(
    write: &Write,
    appended: RangeInclusive<u64>,
    entry: &Applying<'_>,
) -> Result<Vec<u64>, HistoryError> {
    let (first_seq, last_seq) = (*appended.start(), *appended.end());
    // Without ids, nothing tells which older events the first request has named.
    if write.event_ids.is_empty() || last_seq + 1 - first_seq == write.messages.len() as u64 {
        return Ok(appended.collect());
    }
    let id = &entry.command.id;
    let named = entry.outside.event_ids(id, first_seq..last_seq + 1)?;
    let by_id: BTreeMap<u64, u64> = named.iter().map(|(seq, own)| (own.id, *seq)).collect();
    let mut nameless = appended.filter(|seq| named.binary_search_by_key(seq, |(named, _)| *named).is_err());
    let seq = |own: &Option<EventId>| {
        let found = match own {
            None => nameless.next(),
            Some(own) => match by_id.get(&own.id) {
                Some(seq) => Some(*seq),
                None => entry.outside.events_with(id, own.id)?.pop().map(|(seq, _)| seq),
            },
        };
        // Every message has its event, unless this is another request under the same key. It gets here only
        // if something of the first one was erased: then nothing tells them apart.
        Ok(found.unwrap_or(first_seq.min(last_seq)))
    };
    write.event_ids.iter().map(seq).collect()
}
