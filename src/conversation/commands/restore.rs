//! Applies one piece of a [restored](crate::restore) conversation.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::apply::{ApplyContext, Applying, ChangeTo, Effects};
use super::outcome::Outcome;
use super::pending_history::PendingHistory;
use super::rewind::RewindPlan;
use crate::messages::message::{Location, NewMessage};
use crate::record::annotations::{MAX_PATCHES_BYTES, Patches};
use crate::record::description::Status;
use crate::record::event_ids::EventId;
use crate::record::history::Log;
use crate::record::idempotency::{IdempotencyRecord, MAX_KEYS};
use crate::record::in_force::{summaries_lifting, summaries_without};
use crate::record::metadata;
use crate::record::queue::QueueChange;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::{ChangeKind, CompactRange, EventRun, HistoryError};
use crate::record::state::Counted;
use crate::record::unanswered::Phase;
use crate::restore::{Recorded, Restore, RestoredKeys, RestoredSummary, RestoredVersion};
use crate::{Conversation, ConversationId};

/// Applies a piece as a whole, or rejects it.
pub(super) fn apply(
    conversation: Option<&mut Conversation>,
    restore: &Restore,
    entry: &Applying<'_>,
) -> Result<Effects, Stopped> {
    let current = conversation.as_deref();
    let version = current.map(Conversation::version);
    let held = current.map_or(0, |conversation| conversation.keys.len());
    let follows = restore.keys.as_ref().is_none_or(|keys| keys.after == held);
    if version != restore.after || !follows {
        let expected = restore.after.unwrap_or(0);
        let rejection =
            version.map_or(Rejection::NotFound, |current| Rejection::Conflict { expected, current });
        return Err(rejection.into());
    }
    let mut effects = Effects::of(Outcome::Restored { version: version.unwrap_or(0) });
    // Changes a copy, so that a piece that is rejected half-way leaves the conversation as it was.
    let restored = restored(current.cloned(), restore, entry, &mut effects)?;
    if is_any_known(&entry.command.id, restore, entry.outside)? {
        return Err(invalid("a restored idempotency key is known already").into());
    }
    effects.outcome = Outcome::Restored { version: restored.version() };
    effects.changed = !restore.versions.is_empty() || restore.keys.is_some() || restore.end.is_some();
    effects.changed |= restore.checkpoints.is_some();
    effects.changed |= !restore.queued.is_empty();
    match conversation {
        Some(conversation) => *conversation = restored,
        None => effects.created = Some(Box::new(restored)),
    }
    Ok(effects)
}

/// The conversation after the piece.
fn restored(
    conversation: Option<Conversation>,
    restore: &Restore,
    entry: &Applying<'_>,
    effects: &mut Effects,
) -> Result<Conversation, Stopped> {
    let index = entry.index;
    let mut locations = entry.locations;
    let mut versions = restore.versions.iter();
    let mut conversation = match conversation {
        Some(conversation) => conversation,
        None => {
            let Some(RestoredVersion::Change(ChangeKind::Created(settings))) = versions.next() else {
                return Err(misplaced().into());
            };
            let metadata = Bytes::from_static(b"{}");
            Conversation::new(restore.first_version, index, entry.command.now_ms, settings.clone(), metadata)
        }
    };
    let before = conversation.last_seq;
    for version in versions {
        let at_ms = conversation.updated_at_ms;
        let mut change = ChangeTo { conversation: &mut conversation, entry, at_ms };
        change.restore(version, restore.recorded.as_ref(), &mut locations, effects)?;
    }
    if let Some(checkpoints) = &restore.checkpoints {
        conversation.restore_checkpoints(checkpoints, locations, entry)?;
    }
    check_event_ids(&restore.event_ids, before + 1..=conversation.last_seq)?;
    conversation.generation.events_with_id += restore.event_ids.len() as u64;
    effects.event_ids.clone_from(&restore.event_ids);
    if !restore.queued.is_empty() {
        conversation.restore_queued(&restore.queued, locations)?;
        conversation.interrupt_calls(restore.interrupted_upto.min(conversation.last_seq));
        if let Some(queue) = conversation.queue.as_mut().filter(|_| entry.command.rules.tracks_unanswered()) {
            queue.track();
        }
        conversation.changed_index = index;
    }
    if let Some(keys) = &restore.keys {
        check_keys(keys, conversation.last_seq)?;
        effects.idempotency_put = conversation.keys.restore(&keys.keys);
        conversation.changed_index = index;
    }
    if let Some(end) = &restore.end {
        conversation.metadata = metadata::checked(&end.metadata)?;
        conversation.updated_at_ms = end.updated_at_ms;
        conversation.changed_index = index;
        conversation.generation.expiry = restore.expiry;
        conversation.generation.retention = None;
        if Patches::bytes(restore.patches.0.values()) > MAX_PATCHES_BYTES {
            return Err(invalid("more patched metadata is restored than a conversation may have").into());
        }
        conversation.inherit_patches(&restore.patches);
        if let Some(unanswered) = conversation.unanswered() {
            unanswered.phase = Phase::Live;
            conversation.drop_empty_queue();
        }
    }
    Ok(conversation)
}

fn invalid(message: &str) -> Rejection {
    Rejection::InvalidRange { message: message.to_owned(), covering: None }
}

fn misplaced() -> Rejection {
    invalid("a restored conversation begins with its creation")
}

/// Checks that each id is that of another event of the same piece, in order.
fn check_event_ids(ids: &[(u64, EventId)], restored: RangeInclusive<u64>) -> Result<(), Rejection> {
    let rise = ids.windows(2).all(|pair| pair[0].0 < pair[1].0);
    if rise && ids.iter().all(|(seq, _)| restored.contains(seq)) {
        Ok(())
    } else {
        Err(invalid("a restored id is that of no event in the same piece"))
    }
}

/// Checks that the messages of all requests exist, and that the conversation does not get too many keys.
fn check_keys(RestoredKeys { after, keys }: &RestoredKeys, last_seq: u64) -> Result<(), Rejection> {
    let is_there = |record: &IdempotencyRecord| record.last_seq() <= last_seq;
    if !keys.iter().all(|(_, record)| is_there(record)) {
        return Err(invalid("a restored idempotency key stands for events that are not there"));
    }
    if after.saturating_add(keys.len() as u64) > MAX_KEYS {
        return Err(invalid("more idempotency keys are restored than a conversation may have"));
    }
    Ok(())
}

/// Whether a key is remembered already, or is twice in this piece. A key can only be stored once: when one of
/// the two expires, the other would be lost.
fn is_any_known(
    id: &ConversationId,
    restore: &Restore,
    outside: &dyn ApplyContext,
) -> Result<bool, HistoryError> {
    let Some(RestoredKeys { keys, .. }) = &restore.keys else { return Ok(false) };
    let mut sorted: Vec<&[u8; 16]> = keys.iter().map(|(key, _)| key).collect();
    sorted.sort_unstable();
    if sorted.windows(2).any(|pair| pair[0] == pair[1]) {
        return Ok(true);
    }
    for key in sorted {
        if outside.get(id, key)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

impl ChangeTo<'_> {
    fn restore(
        &mut self,
        version: &RestoredVersion,
        recorded: Option<&Recorded>,
        locations: &mut &[Location],
        effects: &mut Effects,
    ) -> Result<(), Stopped> {
        let mut take = |count: usize| {
            let (taken, rest) = locations.split_at(count);
            *locations = rest;
            taken
        };
        let change = match version {
            RestoredVersion::Events { inserted_at_ms, messages } => {
                self.at_ms = *inserted_at_ms;
                effects.full_events.extend(self.restore_events(messages, take(messages.len()), recorded));
                return Ok(());
            }
            RestoredVersion::Copy { of_seq, inserted_at_ms, message } => {
                self.has_event(*of_seq)?;
                // The location of its empty body is not needed.
                take(1);
                let history = PendingHistory { effects, stored: self.entry.outside };
                let original = Log { history: &history, ..self.log() }.events().get(*of_seq)?.location;
                self.at_ms = *inserted_at_ms;
                // Snapshots look for shared bodies only if this flag is set, and the copy's relation may come
                // in a later piece.
                self.conversation.annotations.get_or_insert_default().has_relations = true;
                let full = self.restore_events(std::slice::from_ref(message), &[original], recorded);
                effects.full_events.extend(full);
                return Ok(());
            }
            RestoredVersion::Change(change) => change,
        };
        let full = match change {
            ChangeKind::Created(_) => return Err(misplaced().into()),
            ChangeKind::Settings(settings) => {
                self.conversation.settings = settings.clone();
                self.record(ChangeKind::Settings(settings.clone()))
            }
            ChangeKind::Metadata => self.record(ChangeKind::Metadata),
            ChangeKind::EndedSummary => self.record(ChangeKind::EndedSummary),
            ChangeKind::Queue(QueueChange::Due) => {
                let full = self.make_due();
                self.conversation.unanswered().into_iter().for_each(|it| it.phase = Phase::Restoring);
                full
            }
            ChangeKind::Queue(change) => {
                let full = self.record(ChangeKind::Queue(*change));
                if *change == QueueChange::Joined && self.rules().tracks_unanswered() {
                    self.conversation.queue.get_or_insert_default().track().phase = Phase::RestoringJoin;
                }
                full
            }
            ChangeKind::Compaction(RestoredSummary { from_seq, to_seq, replacement, .. })
                if self.rules().follows_copies()
                    && replacement.is_empty()
                    && (1..=*to_seq).contains(from_seq)
                    && self.cut_summary(*from_seq, *to_seq).is_some() =>
            {
                self.has_event(*to_seq)?;
                let history = PendingHistory { effects, stored: self.entry.outside };
                let range = (*from_seq, *to_seq);
                let summaries = summaries_without(range, None, Log { history: &history, ..self.log() })?;
                self.remove_summarised(range, summaries)
            }
            ChangeKind::Compaction(RestoredSummary { from_seq, to_seq, inserted_at_ms, replacement }) => {
                // The time is stored with a summary's messages, so an empty summary has none.
                if !replacement.is_empty() {
                    self.at_ms = *inserted_at_ms;
                }
                let asked = CompactRange { from: Some(*from_seq), to: Some(*to_seq) };
                let range = match recorded {
                    None => self.compactable(asked, replacement, Counted::AlsoRewinds)?,
                    Some(_) => self.recorded_range(*from_seq, *to_seq)?,
                };
                self.summarise(range, replacement, take(replacement.len()))
            }
            ChangeKind::Tombstoned => {
                self.conversation.status = Status::Tombstoned;
                self.record(ChangeKind::Tombstoned)
            }
            ChangeKind::Rewound { from_seq, to_seq } => {
                let entry = self.entry;
                let history = PendingHistory { effects, stored: entry.outside };
                let counted = recorded.map_or(Counted::AlsoRewinds, |recorded| recorded.counted);
                let upto_seq = from_seq.saturating_sub(1);
                let rewound = RewindPlan::plan(upto_seq, counted, Log { history: &history, ..self.log() })?;
                if *from_seq == 0 || rewound.to_seq != *to_seq || to_seq < from_seq {
                    return Err(invalid("a restored conversation rewound events that are not there").into());
                }
                self.apply_rewind(rewound)
            }
            ChangeKind::Redacted { seq } => {
                self.has_event(*seq)?;
                self.record(ChangeKind::Redacted { seq: *seq })
            }
            &ChangeKind::RedactedQuote { seq, of_seq } => {
                self.has_event(seq)?;
                self.has_event(of_seq)?;
                self.record(ChangeKind::RedactedQuote { seq, of_seq })
            }
            &ChangeKind::LiftedSummaries { from_seq } => {
                let history = PendingHistory { effects, stored: self.entry.outside };
                let summaries = summaries_lifting(from_seq, Log { history: &history, ..self.log() })?;
                self.lift_summaries(from_seq, summaries)
            }
            ChangeKind::Related(relation) => {
                self.has_event(relation.to_seq)?;
                self.record(ChangeKind::Related(*relation))
            }
            ChangeKind::Patched { seq } => {
                self.has_event(*seq)?;
                self.record(ChangeKind::Patched { seq: *seq })
            }
            ChangeKind::Overflow { max_tokens } => {
                self.record(ChangeKind::Overflow { max_tokens: *max_tokens })
            }
        };
        effects.full_changes.extend(full);
        Ok(())
    }

    fn restore_events(
        &mut self,
        messages: &[NewMessage],
        locations: &[Location],
        recorded: Option<&Recorded>,
    ) -> Vec<EventRun> {
        match recorded {
            None => self.append_messages(messages, locations),
            Some(recorded) => self
                .append_linked(messages, locations, |calls, seq, message| recorded.link(calls, seq, message)),
        }
    }

    /// The range of a summary as it was recorded. Unlike a client's, it is neither widened nor counted
    /// against the limits: a fork's history has all rewound ranges first, and the summaries that cover them
    /// afterwards.
    fn recorded_range(&mut self, from_seq: u64, to_seq: u64) -> Result<(u64, u64), Rejection> {
        if from_seq == 0 || from_seq > to_seq || to_seq > self.conversation.last_seq {
            return Err(invalid("a restored summary covers events that are not there"));
        }
        self.split_before(from_seq)?;
        self.split_before(to_seq + 1)?;
        Ok((from_seq, to_seq))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::collection::vec;
    use proptest::prelude::{Strategy, prop_oneof, proptest};
    use proptest::sample::select;

    use super::*;
    use crate::testing::{FIRST_VERSIONS, Harness, append, put, text};
    use crate::{Action, MAX_SUMMARIES, RestoreEnd};

    fn original() -> Harness {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append((0..140).map(text).collect()));
        let range = CompactRange { from: Some(3), to: Some(9) };
        real.apply(Action::summarise(range, vec![text(7)], None, None));
        real.apply(Action::PatchMetadata { patch: Bytes::from_static(br#"{"n":1.50}"#) });
        real.apply(Action::Tombstone);
        real
    }

    fn pieces(at_ms: u64) -> [Restore; 3] {
        let events = |from, to| RestoredVersion::Events {
            inserted_at_ms: at_ms,
            messages: (from..to).map(text).collect(),
        };
        let compaction = RestoredVersion::Change(ChangeKind::Compaction(RestoredSummary {
            from_seq: 3,
            to_seq: 9,
            inserted_at_ms: at_ms,
            replacement: vec![text(7)],
        }));
        let end = RestoreEnd { metadata: Bytes::from_static(br#"{"n":1.50}"#), updated_at_ms: at_ms };
        let rest = vec![
            events(100, 140),
            compaction,
            RestoredVersion::Change(ChangeKind::Metadata),
            RestoredVersion::Change(ChangeKind::Tombstoned),
        ];
        [
            Restore {
                versions: vec![RestoredVersion::Change(ChangeKind::Created(Arc::default()))],
                ..Restore::default()
            },
            Restore { after: Some(0), versions: vec![events(0, 100)], ..Restore::default() },
            Restore { after: Some(100), versions: rest, end: Some(end), ..Restore::default() },
        ]
    }

    #[test]
    fn a_restored_conversation_equals_the_original() {
        let real = original();
        let mut restored = Harness::new();
        for (piece, version) in pieces(real.now_ms).into_iter().zip([0, 100, 143]) {
            assert_eq!(restored.apply(Action::Restore(piece.clone())), Outcome::Restored { version });
            // A piece that is sent again is rejected, because the conversation has moved on.
            let again = restored.apply(Action::Restore(piece));
            assert!(
                matches!(again, Outcome::Rejected(Rejection::Conflict { current, .. }) if current == version)
            );
        }
        let mut current = restored.current().clone();
        // The Raft index differs between clusters.
        current.changed_index = real.current().changed_index;
        assert_eq!(current.logical_digest(), real.current().logical_digest());
        assert_eq!(current.describe(), real.current().describe());
    }

    #[test]
    fn a_later_generation_comes_back_with_its_versions() {
        let mut restored = Harness::new();
        let [created, events, _] = pieces(1);
        let created = restored.apply(Action::Restore(Restore { first_version: 1_000, ..created }));
        assert_eq!(created, Outcome::Restored { version: 1_000 });
        let conflict = Rejection::Conflict { expected: 0, current: 1_000 };
        assert_eq!(restored.apply(Action::Restore(events.clone())), Outcome::Rejected(conflict));
        let appended = restored.apply(Action::Restore(Restore { after: Some(1_000), ..events }));
        assert_eq!(appended, Outcome::Restored { version: 1_100 });
    }

    /// The older summary is in a run of changes that the same piece fills.
    #[test]
    fn what_was_rewound_stays_so() {
        let mut real = Harness::new();
        let mut restored = Harness::new();
        real.apply(put());
        real.apply(append((0..140).map(text).collect()));
        let compact = |from, to, replacement| {
            let range = CompactRange { from: Some(from), to: Some(to) };
            Action::summarise(range, replacement, None, None)
        };
        real.apply(compact(3, 9, vec![text(7)]));
        real.apply(compact(1, 20, vec![text(7)]));
        for n in 0..130 {
            real.apply(Action::PatchMetadata { patch: format!(r#"{{"n":{n}}}"#).into() });
        }
        real.apply(Action::rewind(15, None));
        real.apply(append(vec![text(1)]));
        real.apply(compact(12, 13, Vec::new()));

        let at_ms = real.now_ms;
        let events = |messages| RestoredVersion::Events { inserted_at_ms: at_ms, messages };
        let compaction = |from_seq, to_seq, inserted_at_ms, replacement| {
            RestoredVersion::Change(ChangeKind::Compaction(RestoredSummary {
                from_seq,
                to_seq,
                inserted_at_ms,
                replacement,
            }))
        };
        let mut versions = vec![
            RestoredVersion::Change(ChangeKind::Created(Arc::default())),
            events((0..140).map(text).collect()),
            compaction(3, 9, at_ms, vec![text(7)]),
            compaction(1, 20, at_ms, vec![text(7)]),
        ];
        versions.extend(vec![RestoredVersion::Change(ChangeKind::Metadata); 130]);
        versions.push(RestoredVersion::Change(ChangeKind::Rewound { from_seq: 16, to_seq: 140 }));
        versions.push(events(vec![text(1)]));
        // Messages have a time, and this summary has none.
        versions.push(compaction(12, 13, 0, Vec::new()));
        let end = RestoreEnd { metadata: Bytes::from_static(br#"{"n":129}"#), updated_at_ms: at_ms };
        let piece = Restore { versions, end: Some(end), ..Restore::default() };
        let version = real.current().version();
        assert_eq!(restored.apply(Action::Restore(piece)), Outcome::Restored { version });
        let mut current = restored.current().clone();
        current.changed_index = real.current().changed_index;
        assert_eq!(current.logical_digest(), real.current().logical_digest());
        assert!(real.current().full_change_runs() > 0);

        for (from_seq, to_seq) in [(0, 9), (5, 9), (12, 11), (200, 200)] {
            let versions = vec![RestoredVersion::Change(ChangeKind::Rewound { from_seq, to_seq })];
            let piece = Restore { after: Some(version), versions, ..Restore::default() };
            let rejected = restored.apply(Action::Restore(piece));
            assert!(matches!(rejected, Outcome::Rejected(Rejection::InvalidRange { .. })), "{rejected:?}");
        }
    }

    fn key(number: u8) -> ([u8; 16], IdempotencyRecord) {
        let body = [1; 16];
        let at_ms = 5;
        let record = IdempotencyRecord {
            first_seq: 1,
            count: 140,
            version: 140,
            body,
            at_ms,
            created: false,
            rewound: None,
        };
        ([number; 16], record)
    }

    fn keys_piece(after: u64, keys: Vec<([u8; 16], IdempotencyRecord)>) -> Action {
        let keys = Some(RestoredKeys { after, keys });
        Action::Restore(Restore { after: Some(143), keys, ..Restore::default() })
    }

    #[test]
    fn restored_keys_are_remembered() {
        let mut restored = Harness::new();
        pieces(1).into_iter().for_each(|piece| drop(restored.apply(Action::Restore(piece))));
        let rejected = |outcome: Outcome| assert!(matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
        let is_restored = |outcome: Outcome| assert_eq!(outcome, Outcome::Restored { version: 143 });
        rejected(restored.apply(keys_piece(1, vec![key(1)])));
        is_restored(restored.apply(keys_piece(0, vec![key(1), key(2)])));
        // Rejected: the same piece again, a key that is remembered, the same key twice, a key for messages
        // that do not exist.
        rejected(restored.apply(keys_piece(0, vec![key(1), key(2)])));
        rejected(restored.apply(keys_piece(2, vec![key(2)])));
        rejected(restored.apply(keys_piece(2, vec![key(3), key(3)])));
        let mut beyond = key(3);
        beyond.1.count = 141;
        rejected(restored.apply(keys_piece(2, vec![beyond])));
        is_restored(restored.apply(keys_piece(2, vec![key(3)])));
        assert_eq!(restored.current().key_numbers(), 0..3);
        let again = |key: [u8; 16], body| Action::Append {
            messages: vec![text(1)],
            idempotency: Some(crate::Idempotency { key, body }),
            if_version: None,
        };
        let known = restored.apply(again([3; 16], [1; 16]));
        assert!(matches!(known, Outcome::Appended { first_seq: 1, last_seq: 140, deduped: true, .. }));
        let other = restored.apply(again([3; 16], [2; 16]));
        assert_eq!(other, Outcome::Rejected(Rejection::IdempotencyConflict));
    }

    #[test]
    fn pieces_that_do_not_fit_are_rejected() {
        let mut restored = Harness::new();
        let [created, events, rest] = pieces(1);
        let rejected = |outcome: Outcome| assert!(matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
        rejected(restored.apply(Action::Restore(events)));
        rejected(restored.apply(Action::Restore(Restore { after: None, ..rest.clone() })));
        rejected(restored.apply(Action::Restore(Restore::default())));
        restored.apply(Action::Restore(created.clone()));
        rejected(restored.apply(Action::Restore(Restore { after: Some(0), ..created })));
        let beyond = rest.versions[1].clone();
        rejected(restored.apply(Action::Restore(Restore {
            after: Some(0),
            versions: vec![beyond],
            ..Restore::default()
        })));
    }

    /// Restores a conversation with these versions in one piece, and returns the outcome.
    fn restored_by(versions: Vec<RestoredVersion>, metadata: &'static str) -> Outcome {
        let created = RestoredVersion::Change(ChangeKind::Created(Arc::default()));
        let versions = std::iter::once(created).chain(versions).collect();
        let end = RestoreEnd { metadata: Bytes::from_static(metadata.as_bytes()), updated_at_ms: 1 };
        Harness::new().apply(Action::Restore(Restore { versions, end: Some(end), ..Restore::default() }))
    }

    fn events(count: usize) -> RestoredVersion {
        RestoredVersion::Events { inserted_at_ms: 1, messages: vec![text(1); count] }
    }

    fn compaction(from_seq: u64, to_seq: u64) -> RestoredVersion {
        RestoredVersion::Change(ChangeKind::Compaction(RestoredSummary {
            from_seq,
            to_seq,
            inserted_at_ms: 1,
            replacement: vec![text(1)],
        }))
    }

    /// The originals are in a stored run, in a run that the same piece fills, and in the open one.
    #[test]
    fn a_copy_gets_the_body_of_its_original() {
        let mut restored = Harness::new();
        let copy = |of_seq| RestoredVersion::Copy {
            of_seq,
            inserted_at_ms: 1,
            message: NewMessage { body: Bytes::new(), ..text(1) },
        };
        let mut apply = |after, versions| {
            restored.apply(Action::Restore(Restore { after, versions, ..Restore::default() }))
        };
        apply(None, vec![RestoredVersion::Change(ChangeKind::Created(Arc::default())), events(130)]);
        let rejected = apply(Some(130), vec![copy(131)]);
        assert!(matches!(rejected, Outcome::Rejected(Rejection::InvalidRange { .. })), "{rejected:?}");
        let originals = [5, 140, 260];
        let versions = [events(130)].into_iter().chain(originals.map(copy)).collect();
        assert_eq!(apply(Some(130), versions), Outcome::Restored { version: 263 });
        let mut events = restored.log().events();
        for (seq, original) in (261..).zip(originals) {
            let location = events.get(original).unwrap().location;
            assert_eq!(events.get(seq).unwrap().location, location);
        }
    }

    #[test]
    fn a_summary_that_cuts_another_is_rejected() {
        let cut = restored_by(vec![events(20), compaction(1, 10), compaction(5, 15)], "{}");
        let Outcome::Rejected(Rejection::InvalidRange { covering, .. }) = cut else { panic!("{cut:?}") };
        assert_eq!(covering, Some((1, 10)));
        let around = restored_by(vec![events(20), compaction(5, 10), compaction(5, 15)], "{}");
        assert_eq!(around, Outcome::Restored { version: 22 });
    }

    #[test]
    fn no_more_summaries_are_restored_than_a_conversation_may_have() {
        let with = |summaries: usize| {
            let single = (1..=summaries as u64).map(|seq| compaction(seq, seq));
            restored_by(std::iter::once(events(summaries)).chain(single).collect(), "{}")
        };
        assert_eq!(with(MAX_SUMMARIES), Outcome::Restored { version: 2 * MAX_SUMMARIES as u64 });
        assert_eq!(with(MAX_SUMMARIES + 1), Outcome::Rejected(Rejection::TooManySummaries));
    }

    #[test]
    fn restored_metadata_is_an_object() {
        for metadata in ["", "[]", "{"] {
            let outcome = restored_by(Vec::new(), metadata);
            assert!(matches!(outcome, Outcome::Rejected(Rejection::InvalidMetadata { .. })), "{metadata:?}");
        }
    }

    fn version() -> impl Strategy<Value = RestoredVersion> {
        prop_oneof![
            2 => (1..90usize).prop_map(events),
            3 => (0..150u64, 0..60u64).prop_map(|(from, length)| compaction(from, from + length)),
        ]
    }

    /// The command with which a client would have written this version.
    fn command(version: &RestoredVersion) -> Action {
        match version {
            RestoredVersion::Events { messages, .. } => append(messages.clone()),
            RestoredVersion::Change(ChangeKind::Compaction(RestoredSummary {
                from_seq,
                to_seq,
                replacement,
                ..
            })) => Action::summarise(
                CompactRange { from: Some(*from_seq), to: Some(*to_seq) },
                replacement.clone(),
                None,
                None,
            ),
            other => unreachable!("{other:?} is not generated"),
        }
    }

    proptest! {
        /// The harness also checks that records decode again and that a rejection changes nothing.
        #[test]
        fn a_restore_obeys_the_same_rules_as_commands(
            first_version in select(&FIRST_VERSIONS[..]), pieces in vec(vec(version(), 1..5), 1..12),
        ) {
            let mut client = Harness::of_generation(first_version);
            let mut restored = Harness::new();
            client.apply(put());
            let versions = vec![RestoredVersion::Change(ChangeKind::Created(Arc::default()))];
            restored.apply(Action::Restore(Restore { first_version, versions, ..Restore::default() }));
            for versions in pieces {
                let outcomes: Vec<Outcome> =
                    versions.iter().map(|version| client.apply(command(version))).collect();
                let after = Some(restored.current().version());
                let piece = Restore { after, versions, ..Restore::default() };
                let outcome = restored.apply(Action::Restore(piece));
                if let Some(rejected) = outcomes.iter().find(|outcome| matches!(outcome, Outcome::Rejected(_))) {
                    assert_eq!(&outcome, rejected);
                    break;
                }
                let ranges = |harness: &Harness| -> Vec<_> {
                    let summaries = harness.current().summaries().iter();
                    summaries.map(|summary| (summary.from_seq, summary.to_seq)).collect()
                };
                assert_eq!(outcome, Outcome::Restored { version: client.current().version() });
                assert_eq!(ranges(&restored), ranges(&client));
            }
        }
    }
}
