//! Recognises a request that is sent again, and gives it its first outcome.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::apply::{Applying, ChangeTo, Effects};
use super::command::Idempotency;
use super::outcome::Outcome;
use super::write::Write;
use crate::Conversation;
use crate::record::event_ids::EventId;
use crate::record::idempotency::{IdempotencyRecord, Remembered};
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::HistoryError;
use crate::retention::erasure::ErasureRecord;

impl ChangeTo<'_> {
    /// What is remembered of this request, if it was applied before. If so, it must not be applied again.
    pub(crate) fn applied_before(
        &self,
        request: Option<Idempotency>,
    ) -> Result<Option<IdempotencyRecord>, Stopped> {
        // A retry of a queued request is recognised earlier, so this is another request with the same key.
        if request.is_some_and(|request| self.conversation.queued_under(request.key).is_some()) {
            return Err(Rejection::IdempotencyConflict.into());
        }
        let Some(request) = request else { return Ok(None) };
        if self.conversation.keys.is_empty() {
            return Ok(None);
        }
        let first = self.entry.outside.get(&self.entry.command.id, &request.key)?;
        let is_same =
            |first: IdempotencyRecord| [request.body, IdempotencyRecord::ERASED].contains(&first.body);
        if first.is_some_and(|first| first.is_withdrawn() || !is_same(first)) {
            return Err(Rejection::IdempotencyConflict.into());
        }
        Ok(first)
    }

    /// The effects of a request that was applied before: it gets its first outcome again.
    pub(crate) fn repeat_outcome(&self, first: &IdempotencyRecord, outcome: Outcome) -> Effects {
        let is_erased = first.body == IdempotencyRecord::ERASED;
        let id = &self.entry.command.id;
        let redacted_event =
            is_erased.then(|| ErasureRecord::of_repeated_event(id, first.first_seq, self.at_ms));
        Effects { redacted_event, ..Effects::of(outcome) }
    }

    /// Notes that the entry has brought the text of a redacted event to the disk again.
    pub(crate) fn repeating(&self, redacted: Option<u64>, effects: Effects) -> Effects {
        let record =
            redacted.map(|seq| ErasureRecord::of_repeated_event(&self.entry.command.id, seq, self.at_ms));
        Effects { redacted_event: record.or(effects.redacted_event), ..effects }
    }

    /// The token counts of these events, which must exist.
    pub(crate) fn token_counts(&self, seqs: impl IntoIterator<Item = u64>) -> Result<Vec<u32>, HistoryError> {
        let mut events = self.log().events();
        seqs.into_iter().map(|seq| events.get(seq).map(|meta| meta.token_count)).collect()
    }

    /// Remembers a request that is about to add this number of messages and versions. `complete` adds what
    /// only the caller knows.
    pub(crate) fn remember(
        &mut self,
        request: Option<Idempotency>,
        messages: usize,
        versions: usize,
        complete: impl FnOnce(IdempotencyRecord) -> IdempotencyRecord,
    ) -> Result<Remembered, Stopped> {
        let Some(request) = request else { return Ok(Remembered::default()) };
        let conversation = &mut *self.conversation;
        let record = complete(IdempotencyRecord {
            first_seq: conversation.last_seq + 1,
            count: messages as u32,
            version: conversation.version + versions as u64,
            body: request.body,
            at_ms: self.at_ms,
            created: false,
            rewound: None,
        });
        let id = &self.entry.command.id;
        let outside = self.entry.outside;
        let remembered = conversation.keys.remember(id, request.key, record, outside)?;
        conversation.changed_index = self.entry.index;
        Ok(remembered)
    }
}

impl Conversation {
    /// A redacted event whose message a write may bring once more.
    pub(crate) fn redacted_event_in(
        &self,
        write: &Write,
        entry: &Applying<'_>,
    ) -> Result<Option<u64>, HistoryError> {
        for own in write.event_ids.iter().flatten() {
            let revisions = if write.may_rewind() || entry.command.rules.reads_all_revisions() {
                entry.outside.events_with(&entry.command.id, own.id)?
            } else {
                self.event_under(own.id, entry)?.into_iter().collect()
            };
            if let Some((seq, _)) =
                revisions.iter().rfind(|(_, revision)| revision.content == EventId::ERASED)
            {
                return Ok(Some(*seq));
            }
        }
        Ok(None)
    }
}

/// The seqs that a write returned when it appended the events `appended`.
pub(crate) fn returned_seqs(
    write: &Write,
    appended: RangeInclusive<u64>,
    entry: &Applying<'_>,
) -> Result<Vec<u64>, HistoryError> {
    let first_seq = *appended.start();
    let last_seq = *appended.end();
    // Without ids, there is no way to find the existing events that the first request returned.
    let is_all_appended = !write.copies.is_empty() || last_seq + 1 - first_seq == write.messages.len() as u64;
    if write.event_ids.is_empty() || is_all_appended {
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
        // Every message has an event, unless this is another request under the same key. Such a request gets
        // here only if a message of the first request was redacted, which erases the digest that
        // distinguishes them.
        Ok(found.unwrap_or(first_seq.min(last_seq)))
    };
    write.event_ids.iter().map(seq).collect()
}
