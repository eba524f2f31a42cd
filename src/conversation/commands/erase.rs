//! Erasing a conversation, and redacting the message of one event.
//!
//! After the erasure of a conversation its ID is free again. The versions of the next generation start above
//! those of the earlier ones, so a cursor or an ETag of an earlier generation never matches the new one.
//!
//! A redacted event stays in the log, with its seq, time, role, ID, token counts and links. A placeholder
//! replaces its message, also in windows of older versions. If the message is sent again, the write gets its
//! first outcome.

use super::apply::{Applying, ChangeTo, Effects};
use super::command::{Action, Command};
use super::outcome::Outcome;
use crate::Conversation;
use crate::messages::message::{MessageMeta, NewMessage};
use crate::record::event_ids::EventId;
use crate::record::idempotency::IdempotencyRecord;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::{ChangeKind, ChangeRun, EventRun, HistoryError, MAX_COUNT, Summary, run_of};
use crate::retention::erasure::{Erasure, ErasureRecord};
use crate::retention::identity::Identity;

/// Applies `Erase` and `Expire`: the store removes the conversation. A retry gets the same outcome.
pub(crate) fn erase(
    conversation: Option<&mut Conversation>,
    entry: &Applying<'_>,
) -> Result<Effects, Stopped> {
    let before = entry.outside.erasure(&entry.command.id)?;
    let Some(conversation) = conversation else {
        // An erasure that came from a restore has no Raft index in this cluster, so it counts as not found.
        let Erasure { index, .. } = before.filter(|before| before.index > 0).ok_or(Rejection::NotFound)?;
        return Ok(Effects::of(Outcome::Erased { index }));
    };
    // A conversation that was restored may have lower versions than one that was erased before.
    let next_version = before.map_or(0, |before| before.next_version).max(conversation.version() + 1);
    let identity = if conversation.is_hidden() {
        before.and_then(|before| before.identity)
    } else {
        entry.identity_of(conversation)?
    };
    let erasure = Erasure {
        identity,
        next_version: next_version.min(MAX_COUNT),
        index: entry.index,
        at_ms: entry.command.now_ms,
        expired: match entry.command.action {
            Action::Erase => false,
            Action::Expire => true,
            // The last pin has ended, which removes a conversation that was hidden before.
            _ => before.is_some_and(|before| before.expired),
        },
    };
    Ok(Effects {
        changed: true,
        erased: Some(erasure),
        ..Effects::of(Outcome::Erased { index: entry.index })
    })
}

impl Applying<'_> {
    /// What an erasure records of the conversation.
    fn identity_of(&self, conversation: &Conversation) -> Result<Option<Identity>, HistoryError> {
        let Command { id, rules, .. } = self.command;
        rules.identifies_erased().then(|| conversation.identity(id, self.outside)).transpose()
    }
}

/// See [`ChangeTo::replacing`].
#[derive(Default)]
pub(super) struct Replacing {
    /// The full runs that have one of the events, with their new messages.
    pub(super) runs: Vec<EventRun>,
    /// See [`ChangeTo::request_of`].
    pub(super) requests: Vec<(u64, [u8; 16], IdempotencyRecord)>,
    pub(super) event_ids: Vec<(u64, EventId)>,
}

impl ChangeTo<'_> {
    /// Replaces the message of an event with a placeholder, in each of these `instances`, and removes its
    /// patched metadata. The placeholder's token counts are ignored.
    ///
    /// Each instance gets a new version, even if the event is redacted already.
    pub(crate) fn redact(
        &mut self,
        seq: u64,
        instances: &[u64],
        placeholder: &NewMessage,
        ends_summaries: bool,
    ) -> Result<Effects, Stopped> {
        self.has_event(seq)?;
        let entry = self.entry;
        let identity = self.identity_of_event(instances[0])?;
        let mut events = self.log().events();
        let mut placeholders = Vec::new();
        for &instance in instances {
            let Some(redacted) = events.get(instance)?.with_body_of(placeholder, entry.locations[0]) else {
                if instance != seq {
                    // A client has wrongly declared this instance a copy, so it is another message.
                    continue;
                }
                let message = format!("event {seq} has more or fewer parts than its placeholder");
                return Err(Rejection::InvalidRange { message, covering: None }.into());
            };
            placeholders.push((instance, redacted));
        }
        let Replacing { runs, requests, mut event_ids } = self.replacing(&placeholders)?;
        event_ids.iter_mut().for_each(|(_, own)| own.content = EventId::ERASED);
        let redacted = Vec::from_iter(placeholders.iter().map(|(seq, _)| *seq));
        let ended = if ends_summaries { self.summaries_repeating(&redacted)? } else { None };
        let summaries = match &ended {
            Some(ended) => ended.ranges(),
            None if ends_summaries => Vec::new(),
            None => self.summaries_covering(instances),
        };
        let empties_turn = self.empties_turn(|seq| redacted.contains(&seq))?;

        // The record changes from here on.
        let replaced_changes = ended.map(|ended| self.end_summaries(ended)).unwrap_or_default();
        self.conversation.redact_checkpoints(&event_ids, entry);
        let mut full_changes = Vec::new();
        for (seq, redacted) in placeholders {
            let conversation = &mut *self.conversation;
            if let Some(annotations) = &mut conversation.annotations {
                annotations.patches.0.remove(&seq);
            }
            conversation.lose_joined(seq..=seq);
            if conversation.awaited_calls().any(|call| call == seq) {
                conversation.interrupt_calls(seq);
            }
            full_changes.extend(self.replace_message(seq, redacted, ChangeKind::Redacted { seq }));
        }
        if empties_turn {
            full_changes.extend(self.end_empty_turn());
        }
        Ok(Effects {
            changed: true,
            replaced_events: runs,
            replaced_changes,
            full_changes,
            idempotency_put: requests,
            event_ids,
            ..self.redacted_outcome(instances[0], summaries, identity)
        })
    }

    pub(super) fn identity_of_event(&self, seq: u64) -> Result<Option<Identity>, HistoryError> {
        let event_ms = self.log().events().get(seq)?.inserted_at_ms;
        Ok(self.entry.identity_of(self.conversation)?.map(|of| Identity { event_ms, ..of }))
    }

    /// Reads what changes outside the record when these events get new messages. They are sorted by seq.
    pub(super) fn replacing(&self, messages: &[(u64, MessageMeta)]) -> Result<Replacing, HistoryError> {
        let Applying { command: Command { id, .. }, outside, .. } = *self.entry;
        let first_open = self.conversation.open_first_seq();
        let Replacing { mut runs, mut requests, mut event_ids } = Replacing::default();
        for &(seq, ref message) in messages {
            if seq < first_open && runs.last().is_none_or(|run| run.first_seq() != run_of(seq)) {
                runs.push(EventRun::clone(&*outside.event_run(id, run_of(seq))?));
            }
            if let Some(meta) = runs.last_mut().and_then(|run| run.meta_mut(seq)) {
                meta.clone_from(message);
            }
            requests.extend(self.request_of(seq)?);
            if self.conversation.events_with_id() > 0 {
                event_ids.extend(outside.event_ids(id, seq..seq + 1)?);
            }
        }
        Ok(Replacing { runs, requests, event_ids })
    }

    /// Puts an event's new message into the record, records the `change`, and drops the chunks of its reply.
    pub(super) fn replace_message(
        &mut self,
        seq: u64,
        message: MessageMeta,
        change: ChangeKind,
    ) -> Vec<ChangeRun> {
        let conversation = &mut *self.conversation;
        if let (1, Some(leading)) = (seq, &mut conversation.leading_system) {
            **leading = message.clone();
        }
        if let Some(at) = seq.checked_sub(conversation.open_first_seq()) {
            conversation.open[at as usize] = message;
        }
        let full_changes = self.record(change);
        let version = self.conversation.version();
        self.conversation.replies.redact(seq, version, self.entry.command.now_ms);
        full_changes
    }

    /// The ranges of the summaries in force that cover one of these events.
    fn summaries_covering(&self, seqs: &[u64]) -> Vec<(u64, u64)> {
        let covers = |summary: &&Summary| {
            !summary.is_gap() && seqs.iter().any(|seq| (summary.from_seq..=summary.to_seq).contains(seq))
        };
        let summaries = self.conversation.summaries.iter().filter(covers);
        summaries.map(|summary| (summary.from_seq, summary.to_seq)).collect()
    }

    /// The erasure record names the `original`, since every backup that has the message has that instance.
    pub(super) fn redacted_outcome(
        &self,
        original: u64,
        summaries: Vec<(u64, u64)>,
        identity: Option<Identity>,
    ) -> Effects {
        let Applying { index, command, .. } = *self.entry;
        let at_ms = command.now_ms;
        let conversation = &*self.conversation;
        let version = conversation.version();
        let record = ErasureRecord {
            id: command.id.digest(),
            seq: original,
            erasure: Erasure { next_version: version, index, at_ms, expired: false, identity },
            named_ms: at_ms,
            is_archived: conversation.archived_version.is_some(),
        };
        Effects {
            redacted_event: Some(record),
            ..Effects::of(Outcome::Redacted { index, version, summaries })
        }
    }

    /// Rejects a seq that no event has.
    pub(crate) fn has_event(&self, seq: u64) -> Result<(), Rejection> {
        if (1..=self.conversation.last_seq).contains(&seq) {
            return Ok(());
        }
        Err(Rejection::InvalidRange { message: format!("there is no event {seq}"), covering: None })
    }

    /// The idempotency record of the request that appended an event, with its number and key. The request's
    /// digest is erased, because it would identify the redacted content.
    fn request_of(&self, seq: u64) -> Result<Option<(u64, [u8; 16], IdempotencyRecord)>, HistoryError> {
        let id = &self.entry.command.id;
        // Requests are numbered in the order of their events.
        let mut numbers = self.conversation.keys.numbers();
        while !numbers.is_empty() {
            let number = numbers.start + (numbers.end - numbers.start) / 2;
            let missing = || HistoryError::Missing { what: "idempotency key", key: number, id: id.clone() };
            let (key, request) = self.entry.outside.nth(id, number)?.ok_or_else(missing)?;
            if seq < request.first_seq {
                numbers.end = number;
            } else if seq > request.last_seq() {
                numbers.start = number + 1;
            } else {
                let request = IdempotencyRecord { body: IdempotencyRecord::ERASED, ..request };
                return Ok(Some((number, key, request)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{
        ConversationId, EVENT_RUN, ErasuresDone, FrameLocation, GroupCommand, Idempotency, PartKind, Rules,
        Write, Written,
    };

    #[test]
    fn golden_bytes() {
        let done =
            ErasuresDone { left_with: vec!["node-3".into()], ..ErasuresDone::new(300, 1_700_000_000_123) };
        let encoded = done.encode();
        assert_eq!(&encoded[..], b"\x85\xac\x02\xfb\xd0\x95\xff\xbc\x31\x01\x06node-3");
        for len in 0..encoded.len() {
            assert!(GroupCommand::decode(encoded.slice(..len), FrameLocation::default()).is_err(), "{len}");
        }
        let erasure = Erasure { next_version: 300, index: 7, at_ms: 9, ..Erasure::default() };
        let record = ErasureRecord { id: [5; 16], seq: 0, erasure, named_ms: 10, is_archived: true };
        let encoded = record.encode();
        assert_eq!(encoded, [&[1][..], &[5; 16], b"\x00\xac\x02\x07\x09\x0a\x01"].concat());
        assert_eq!(ErasureRecord::decode(encoded.clone()), Ok(record));
        let expired = ErasureRecord { erasure: Erasure { expired: true, ..erasure }, ..record };
        assert_eq!(expired.encode().last(), Some(&3));
        assert_eq!(ErasureRecord::decode(expired.encode()), Ok(expired));
        let identity = Some(Identity { created_ms: 1, first_event_ms: 2, event_ms: 3 });
        let identified = ErasureRecord { erasure: Erasure { identity, ..erasure }, ..record };
        assert!(identified.encode().ends_with(b"\x0a\x05\x01\x02\x03"));
        assert_eq!(ErasureRecord::decode(identified.encode()), Ok(identified));
        assert!((0..encoded.len()).all(|len| ErasureRecord::decode(encoded.slice(..len)).is_err()));
        let abc = ConversationId::parse("abc").unwrap().digest();
        assert_eq!(abc, 0xba78_16bf_8f01_cfea_4141_40de_5dae_2223_u128.to_be_bytes(), "FIPS 180-2, B.1");
    }

    #[test]
    fn a_new_generation_begins_above_the_old_one() {
        let mut real = Harness::new();
        assert_eq!(real.apply(Action::Erase), Outcome::Rejected(Rejection::NotFound));
        for first_version in [0, 4, 8] {
            let created = real.apply(put());
            assert!(
                matches!(&created, Outcome::Settled { created: true, description, .. }
                    if (description.version, description.last_seq) == (first_version, 0)),
                "{created:?}"
            );
            real.apply(append(vec![text(1); 2]));
            real.apply(Action::Tombstone);
            let Outcome::Erased { index } = real.apply(Action::Erase) else { panic!("it exists") };
            assert_eq!(index, real.index);
            // Whatever comes late changes nothing.
            assert_eq!(real.apply(Action::Erase), Outcome::Erased { index });
            assert_eq!(real.apply(append(vec![text(1)])), Outcome::Rejected(Rejection::NotFound));
        }
    }

    #[test]
    fn only_the_newest_rules_record_what_was_erased() {
        let identity = Identity { created_ms: 7, first_event_ms: 7, event_ms: 0 };
        for (rules, expected) in [(Rules::Protocol16, None), (Rules::Protocol18, Some(identity))] {
            let mut real = Harness { rules, now_ms: 7, ..Harness::new() };
            real.apply(put());
            real.apply(append(vec![text(1)]));
            real.now_ms += 1;
            real.apply(Action::Erase);
            assert_eq!(real.store.erasure.unwrap().identity, expected);
        }
    }

    #[test]
    fn a_redacted_message_is_recognised_when_it_is_sent_again() {
        let mut real = Harness::new();
        real.apply(put());
        let write = |body, content| {
            Action::Write(Box::new(Write {
                messages: vec![text(5)],
                event_ids: vec![Some(EventId { id: 7, content })],
                idempotency: Some(Idempotency { key: [body; 16], body: [body; 16] }),
                ..Write::default()
            }))
        };
        let written = |version, deduped| {
            let seqs = vec![1];
            let token_counts = vec![5];
            Outcome::Written(Written { seqs, token_counts, version, created: false, deduped })
        };
        assert_eq!(real.apply(write(1, 8)), written(1, false));
        assert_eq!(real.apply(write(2, 9)), Outcome::Rejected(Rejection::EventIdTaken { seq: 1 }));
        real.apply(append(vec![text(1); EVENT_RUN as usize]));
        let mut placeholder = NewMessage { body: Bytes::from_static(b"(erased)"), ..text(0) };
        placeholder.parts[0].kind = PartKind::new("data-erased").unwrap();
        for version in [EVENT_RUN + 2, EVENT_RUN + 3] {
            let outcome = real.apply(Action::Redact {
                seq: 1,
                placeholder: placeholder.clone(),
                at_version: None,
                ends_summaries: false,
            });
            let index = real.index;
            let summaries = Vec::new();
            assert_eq!(outcome, Outcome::Redacted { index, version, summaries });
        }
        // By its key, whatever it says now, and by its own id.
        let Action::Write(mut other) = write(1, 9) else { unreachable!("it is a write") };
        other.idempotency = Some(Idempotency { key: [1; 16], body: [3; 16] });
        assert_eq!(real.apply(Action::Write(other)), written(1, true));
        assert_eq!(real.apply(write(2, 9)), written(EVENT_RUN + 3, true));
    }

    #[test]
    fn an_event_is_redacted_only_in_the_generation_in_which_it_was_read() {
        let mut real = Harness::of_generation(9);
        real.apply(put());
        real.apply(append(vec![text(1)]));
        let read_at = |version| Action::Redact {
            seq: 1,
            placeholder: text(0),
            at_version: Some(version),
            ends_summaries: false,
        };
        assert_eq!(real.apply(read_at(8)), Outcome::Rejected(Rejection::NotFound));
        let redacted = real.apply(read_at(10));
        assert!(matches!(redacted, Outcome::Redacted { version: 11, .. }), "{redacted:?}");
    }

    proptest! {
        #[test]
        fn done_erasures_survive_encoding(
            upto_index: u64, at_ms: u64, left_with in proptest::collection::vec("[a-z0-9-]{0,20}", 0..9),
            assumes_no_archive: bool,
        ) {
            let done = ErasuresDone { upto_index, at_ms, left_with, assumes_no_archive };
            let decoded = GroupCommand::decode(done.encode(), FrameLocation::default());
            prop_assert_eq!(decoded, Ok(GroupCommand::ErasuresDone(done)));
        }
    }
}
