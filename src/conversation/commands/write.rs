//! An append that may also create the conversation, change its metadata, rewind it and close it. The write is
//! atomic.
//!
//! `plan` decides what is rewound and appended. A write that brings nothing new changes nothing and succeeds,
//! whatever its guard requires.

use bytes::Bytes;

use super::apply::{Applying, ChangeTo, Effects};
use super::command::{Idempotency, Put};
use super::copies::Copies;
use super::encoding::commands::{read_idempotency, write_idempotency};
use super::outcome::{Outcome, Written};
use super::retries::returned_seqs;
use super::{rewind, times};
use crate::Conversation;
use crate::codec::{CodecError, Reader, Writer};
use crate::messages::codec::{FrameLocation, read_messages, write_messages};
use crate::messages::message::{Location, NewMessage};
use crate::record::description::Status;
use crate::record::event_ids::{EventId, read_event_ids, write_event_ids};
use crate::record::idempotency::IdempotencyRecord;
use crate::record::metadata::merged;
use crate::record::obligation::Obligation;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::{ChangeKind, ChangeRun};

/// Everything that one write does.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Write {
    pub messages: Vec<NewMessage>,
    /// One for each message. Empty if no message has an id of its own.
    pub event_ids: Vec<Option<EventId>>,
    pub idempotency: Option<Idempotency>,
    /// Creates the conversation with these settings. They are ignored if it exists already.
    pub create: Option<Put>,
    /// Merged into the metadata as by `PatchMetadata`.
    pub metadata: Option<Bytes>,
    /// Tombstones the conversation after everything else.
    pub close: bool,
    /// Rewinds to this seq before it appends, as `Rewind` does.
    pub rewind_to: Option<i64>,
    /// A message with a known id and new content rewinds that event and all after it, and is appended. Only
    /// the logs of release 0.9.0 and earlier, and its nodes during an upgrade, have such commands.
    pub replace: bool,
    /// Queues the messages if a user message among them would have to wait. The number is the newest event
    /// that the proposer knows to be an interrupted reply, or 0. Such a write neither rewinds nor closes.
    pub queue: Option<u64>,
    /// Appends every message, even if its id is known. Used when copying a log.
    pub keep_ids: bool,
    /// Earlier events to append again, between the messages. If there are any, every message is appended too,
    /// and the outcome has the seqs of both.
    pub copies: Copies,
    /// Makes a reply due, unless the write is a retry. Such a write does not close. Implies `takes_turn`.
    pub due: bool,
    /// An open reply is in the write's way, as if it had a user message.
    pub takes_turn: bool,
}

/// For this long after a client has erased a conversation, no write creates it again. The write's sender may
/// not know of the erasure, and would bring back a part of what was erased.
const STAYS_ERASED_MS: u64 = 10 * 60 * 1_000;

/// Applies a write.
///
/// The caller has not checked the guard, because a retry gets its first outcome whatever the guard requires.
pub(crate) fn apply(
    conversation: Option<&mut Conversation>,
    write: &Write,
    entry: &Applying<'_>,
) -> Result<Effects, Stopped> {
    let Some(conversation) = conversation else { return create(write, entry) };
    let redacted = conversation.redacted_event_in(write, entry)?;
    let mut change = entry.change_to(conversation);
    let redacted = redacted.or(write.copies.from_bodies.redacted_since(change.log())?);
    let effects = change.write(write, false).or_else(Stopped::effects)?;
    // The Raft log contains the whole command even if it is rejected, so a redacted text in it must be wiped.
    Ok(if effects.redacted_event.is_some() { effects } else { change.repeating(redacted, effects) })
}

/// Creates the conversation, if the write asks for that, and applies the rest of the write to it.
fn create(write: &Write, entry: &Applying<'_>) -> Result<Effects, Stopped> {
    entry.check_guard(None)?;
    let mut created = create_unless_erased(write.create.as_ref(), entry)?;
    let effects = entry.change_to(&mut created).write(write, true)?;
    Ok(Effects { created: Some(Box::new(created)), changed: true, ..effects })
}

/// The new conversation that a write asks for with these settings.
pub(super) fn create_unless_erased(
    settings: Option<&Put>,
    entry: &Applying<'_>,
) -> Result<Conversation, Stopped> {
    let command = entry.command;
    let settings = settings.ok_or(Rejection::NotFound)?;
    if let Some(erasure) = entry.outside.erasure(&command.id)?.filter(|erasure| !erasure.expired) {
        let retry_after_ms = (erasure.at_ms + STAYS_ERASED_MS).saturating_sub(command.now_ms);
        if retry_after_ms > 0 {
            return Err(Rejection::Erased { retry_after_ms }.into());
        }
    }
    entry.create(settings)
}

impl ChangeTo<'_> {
    /// Applies the parts of the write that are not done yet. `created` is set if the same write has just
    /// created the conversation.
    pub(crate) fn write(&mut self, write: &Write, created: bool) -> Result<Effects, Stopped> {
        self.write_if(write, created, |_, _| Ok(()))
    }

    /// Applies a write as the first part of a command. `check` may reject the rest of that command before
    /// anything has changed. It gets the last event that the write relies on, if that names one.
    pub(super) fn write_if(
        &mut self,
        write: &Write,
        created: bool,
        check: fn(&Self, Option<u64>) -> Result<(), Rejection>,
    ) -> Result<Effects, Stopped> {
        let entry = self.entry;
        if let Some(effects) = self.queued_before(write)? {
            return Ok(effects);
        }
        if let Some(first) = self.applied_before(write.idempotency)? {
            check(self, None)?;
            let seqs = returned_seqs(write, first.first_seq..=first.last_seq(), entry)?;
            let token_counts = self.token_counts(seqs.iter().copied())?;
            let version = self.conversation.outer(first.version);
            let written = Written { seqs, token_counts, version, created: first.created, deduped: true };
            return Ok(self.repeat_outcome(&first, Outcome::Written(written)));
        }
        let mut plan = self.plan(write, created)?.counted(write, self)?;
        // A sync replaces a message by rewinding it.
        if write.replace || write.keep_ids && plan.rewound.is_some() {
            plan.keep_patches(self)?;
        }
        let appended = plan.all_appended(&write.messages).count();
        let rewinds = plan.rewound.is_some();
        let patch = write.metadata.as_ref();
        let metadata = patch.map_or(Ok(None), |patch| merged(&self.conversation.metadata, patch));
        let closes = write.close && self.conversation.status == Status::Active;
        // Other writes need no key: if they are sent again, their messages are found by their ids.
        let key = if appended > 0 || rewinds || plan.keeps.is_some() { write.idempotency } else { None };
        let is_deduped = !created && appended == 0 && !rewinds && metadata == Ok(None) && !closes;
        if !is_deduped {
            self.check_writable(created)?;
        }
        let metadata = metadata?;
        if closes || rewinds {
            self.check_no_reply(plan.keeps)?;
        }
        let number = self.conversation.version() + 1 + u64::from(metadata.is_some());
        if let Some(queued) = self.plan_queued(write, &plan, number)? {
            let changed = metadata.is_some();
            let full_changes = self.set_metadata(metadata);
            let mut effects = self.enqueue(queued);
            effects.full_changes.splice(..0, full_changes);
            return Ok(Effects { changed: changed || effects.changed, ..effects });
        }
        self.check_turn_of(plan.all_appended(&write.messages), plan.keeps)?;
        let is_news = appended > 0 || rewinds;
        if is_news && write.needs_turn() {
            self.check_turn(plan.keeps)?;
        }
        check(self, plan.keeps)?;
        if !rewinds {
            self.check_none_queued(plan.all_appended(&write.messages), &write.event_ids)?;
        }
        let makes_due = is_news && write.due;
        let versions = appended
            + plan.relation_count()
            + [metadata.is_some(), rewinds, makes_due, closes].into_iter().filter(|is| *is).count();
        let remembered =
            self.remember(key, appended, versions, |record| IdempotencyRecord { created, ..record })?;
        let kept = self.conversation.obligation_kept_by(write).filter(|_| rewinds);
        // Nothing is rejected from here on.
        let mut full_changes = self.set_metadata(metadata);
        let mut effects = self.carry_out(plan, &write.messages);
        full_changes.append(&mut effects.full_changes);
        if let Some(Obligation { stage, losses }) = kept {
            self.conversation.set_obligation(stage, losses);
        }
        if makes_due {
            full_changes.extend(self.make_due());
        }
        if closes {
            full_changes.extend(self.tombstone().full_changes);
        }
        if let Outcome::Written(written) = &mut effects.outcome {
            written.version = self.conversation.version();
            written.created = created;
            written.deduped = is_deduped;
        }
        Ok(Effects {
            changed: !is_deduped || remembered.put.is_some(),
            full_changes,
            idempotency_put: remembered.put.into_iter().collect(),
            idempotency_remove: remembered.remove,
            ..effects
        })
    }

    fn set_metadata(&mut self, metadata: Option<Bytes>) -> Vec<ChangeRun> {
        let Some(metadata) = metadata else { return Vec::new() };
        self.conversation.replace_metadata(metadata);
        self.record(ChangeKind::Metadata)
    }

    /// Rejects if the conversation is tombstoned, or a precondition fails. If the write has `created` the
    /// conversation, its preconditions were checked before the creation.
    pub(super) fn check_writable(&self, created: bool) -> Result<(), Stopped> {
        if !created {
            self.may_write(None)?;
            self.entry.check_guard(Some(&*self.conversation))?;
        }
        Ok(())
    }
}

/// Bits of the flags after the messages. They say what follows, in this order. So later versions can add to
/// the end.
const HAS_EVENT_IDS: u64 = 1;
const HAS_KEY: u64 = 1 << 1;
const CREATES: u64 = 1 << 2;
const HAS_METADATA: u64 = 1 << 3;
const CLOSES: u64 = 1 << 4;
const REWINDS: u64 = 1 << 5;
const REPLACES: u64 = 1 << 6;
const KEEPS_IDS: u64 = 1 << 7;
const HAS_COPIES: u64 = 1 << 8;
const QUEUES: u64 = 1 << 11;
const DECLARES_COPIES: u64 = 1 << 13;
/// This flag and the next were added in peer protocol 22.
const MAKES_DUE: u64 = 1 << 14;
const TAKES_TURN: u64 = 1 << 15;
const KNOWN: u64 = DECLARES_COPIES
    | MAKES_DUE
    | TAKES_TURN
    | HAS_COPIES
    | HAS_EVENT_IDS
    | HAS_KEY
    | CREATES
    | HAS_METADATA
    | CLOSES
    | REWINDS
    | REPLACES
    | KEEPS_IDS
    | QUEUES;

impl Write {
    pub fn may_rewind(&self) -> bool {
        self.rewind_to.is_some() || self.replace
    }

    pub(crate) fn needs_turn(&self) -> bool {
        self.due || self.takes_turn
    }

    pub fn changes_transcript(&self) -> bool {
        !self.messages.is_empty() || !self.copies.is_empty() || self.may_rewind()
    }

    /// Whether [`Action::Append`](crate::Action::Append), which is shorter and faster, can express this
    /// write.
    pub fn is_plain(&self) -> bool {
        self.flags() & !HAS_KEY == 0
    }

    pub(crate) fn event_id(&self, position: usize) -> Option<EventId> {
        self.event_ids.get(position).copied().flatten()
    }

    fn flags(&self) -> u64 {
        let of = |is_set: bool, flag: u64| if is_set { flag } else { 0 };
        of(!self.event_ids.is_empty(), HAS_EVENT_IDS)
            | of(self.idempotency.is_some(), HAS_KEY)
            | of(self.create.is_some(), CREATES)
            | of(self.metadata.is_some(), HAS_METADATA)
            | of(self.close, CLOSES)
            | of(self.rewind_to.is_some(), REWINDS)
            | of(self.replace, REPLACES)
            | of(self.queue.is_some(), QUEUES)
            | of(self.keep_ids, KEEPS_IDS)
            | of(self.due, MAKES_DUE)
            | of(self.takes_turn, TAKES_TURN)
            | of(self.copies.declared.is_some(), DECLARES_COPIES)
            | of(!self.copies.is_empty(), HAS_COPIES)
    }

    /// # Panics
    /// If there are ids, but not one for each message. Replicas could not read that.
    pub(crate) fn write_to(&self, out: &mut Writer) {
        write_messages(out, &self.messages);
        out.varint(self.flags());
        if !self.event_ids.is_empty() {
            assert_eq!(self.event_ids.len(), self.messages.len(), "an id or none for every message");
            write_event_ids(out, &self.event_ids);
        }
        if let Some(idempotency) = &self.idempotency {
            write_idempotency(out, idempotency);
        }
        if let Some(put) = &self.create {
            put.write_settings_to(out);
            times::write_to(put, out);
        }
        if let Some(metadata) = &self.metadata {
            out.bytes(metadata);
        }
        self.queue.iter().for_each(|interrupted| out.varint(*interrupted));
        if let Some(to_seq) = self.rewind_to {
            out.varint(rewind::encoded(to_seq));
        }
        if !self.copies.is_empty() {
            self.copies.write_to(out);
        }
    }

    pub(crate) fn read_from(
        input: &mut Reader,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<Write, CodecError> {
        let messages = read_messages(input, base, locations)?;
        let flags = input.varint()?;
        if flags & !KNOWN != 0 {
            return Err(CodecError::UnknownOrdinal { what: "part of a write", value: flags });
        }
        let has = |flag: u64| flags & flag != 0;
        let event_ids = if has(HAS_EVENT_IDS) { read_event_ids(input)? } else { Vec::new() };
        if has(HAS_EVENT_IDS) && (event_ids.is_empty() || event_ids.len() != messages.len()) {
            return Err(CodecError::Invalid("number of event ids"));
        }
        let count = messages.len();
        Ok(Write {
            messages,
            event_ids,
            idempotency: if has(HAS_KEY) { Some(read_idempotency(input)?) } else { None },
            create: if has(CREATES) { Some(times::read_from(input)?) } else { None },
            metadata: if has(HAS_METADATA) { Some(input.bytes()?) } else { None },
            queue: has(QUEUES).then(|| input.varint()).transpose()?,
            close: has(CLOSES),
            rewind_to: if has(REWINDS) { Some(rewind::decoded(input.varint()?)) } else { None },
            replace: has(REPLACES),
            keep_ids: has(KEEPS_IDS),
            due: has(MAKES_DUE),
            takes_turn: has(TAKES_TURN),
            copies: if has(HAS_COPIES) {
                Copies::read_from(input, count, has(DECLARES_COPIES), base, locations)?
            } else {
                Copies::default()
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, put, text};
    use crate::{Action, Erasure, Guard, Revisions, Status};

    fn apply_to(real: &mut Harness, write: &Write) -> Outcome {
        real.apply(Action::Write(Box::new(write.clone())))
    }

    fn creating() -> Write {
        Write { messages: vec![text(5)], create: Some(Put::default()), ..Write::default() }
    }

    #[test]
    fn one_write_creates_says_and_ends() {
        let mut real = Harness::new();
        let write = Write {
            idempotency: Some(Idempotency { key: [1; 16], body: [2; 16] }),
            create: Some(Put { token_budget: Some(9), ..Put::default() }),
            metadata: Some(Bytes::from_static(br#"{"a":1}"#)),
            close: true,
            ..creating()
        };
        let unasked = Write { create: None, ..write.clone() };
        assert_eq!(apply_to(&mut real, &unasked), Outcome::Rejected(Rejection::NotFound));
        let first =
            Written { seqs: vec![1], token_counts: vec![5], version: 3, created: true, deduped: false };
        assert_eq!(apply_to(&mut real, &write), Outcome::Written(first.clone()));
        let described = real.current().describe();
        assert_eq!((described.token_budget, &described.metadata[..]), (9, &br#"{"a":1}"#[..]));
        assert_eq!(described.status, Status::Tombstoned);
        let again = Outcome::Written(Written { deduped: true, ..first });
        assert_eq!(apply_to(&mut real, &write), again);
        // Whatever it requires.
        let guard = Guard { none_of: Some(Revisions::Any), ..Guard::default() };
        assert_eq!(real.apply_if(guard, Action::Write(Box::new(write.clone()))), again);
        let other = Write { idempotency: Some(Idempotency { key: [1; 16], body: [3; 16] }), ..write };
        assert_eq!(apply_to(&mut real, &other), Outcome::Rejected(Rejection::IdempotencyConflict));
        assert_eq!(apply_to(&mut real, &creating()), Outcome::Rejected(Rejection::Tombstoned));
    }

    /// A client may leave out the `format` by which ids are read. The digest of the request stays the same.
    #[test]
    fn a_write_that_is_repeated_without_ids_is_told_what_was_appended() {
        let mut real = Harness::new();
        let ids = [1, 2].map(|id| Some(EventId { id, content: 1 }));
        apply_to(&mut real, &Write { event_ids: vec![ids[0]], ..creating() });
        let first = Write {
            messages: vec![text(5); 2],
            event_ids: ids.to_vec(),
            idempotency: Some(Idempotency { key: [1; 16], body: [2; 16] }),
            ..Write::default()
        };
        let written = |seqs: &[u64], deduped| {
            let seqs = seqs.to_vec();
            let token_counts = vec![5; seqs.len()];
            Outcome::Written(Written { seqs, token_counts, version: 2, created: false, deduped })
        };
        assert_eq!(apply_to(&mut real, &first), written(&[1, 2], false));
        assert_eq!(apply_to(&mut real, &first), written(&[1, 2], true));
        let without_ids = Write { event_ids: Vec::new(), ..first };
        assert_eq!(apply_to(&mut real, &without_ids), written(&[2], true));
    }

    /// The harness checks that a rejection changes nothing.
    #[test]
    fn a_write_is_applied_as_a_whole_or_not_at_all() {
        let mut real = Harness::new();
        let long = format!(r#"{{"a":"{}"}}"#, "x".repeat(70_000));
        let too_long = Write { metadata: Some(long.into()), close: true, ..creating() };
        let rejected =
            |outcome| assert!(matches!(outcome, Outcome::Rejected(Rejection::InvalidMetadata { .. })));
        rejected(apply_to(&mut real, &too_long));
        assert!(real.conversation.is_none());
        real.apply(put());
        rejected(apply_to(&mut real, &too_long));
        assert_eq!((real.current().last_seq(), real.current().status()), (0, Status::Active));
    }

    #[test]
    fn known_messages_do_not_keep_a_conversation_from_being_closed() {
        let mut real = Harness::new();
        let own = Some(EventId { id: 1, content: 1 });
        let said = Write { event_ids: vec![own], ..creating() };
        let closing = Write { close: true, ..said.clone() };
        let outcome = |version, created, deduped| {
            Outcome::Written(Written { seqs: vec![1], token_counts: vec![5], version, created, deduped })
        };
        assert_eq!(apply_to(&mut real, &said), outcome(1, true, false));
        assert_eq!(apply_to(&mut real, &said), outcome(1, false, true));
        assert_eq!(apply_to(&mut real, &closing), outcome(2, false, false));
        for again in [&said, &closing] {
            assert_eq!(apply_to(&mut real, again), outcome(2, false, true));
        }
        let new = Write { event_ids: vec![Some(EventId { id: 2, content: 1 })], ..closing };
        assert_eq!(apply_to(&mut real, &new), Outcome::Rejected(Rejection::Tombstoned));
    }

    #[test]
    fn what_was_erased_a_moment_ago_is_not_created_again() {
        let mut real = Harness::of_generation(1_000);
        let at_ms = real.now_ms - 1_000;
        real.store.erasure = Some(Erasure { next_version: 1_000, at_ms, ..Erasure::default() });
        let retry_after_ms = STAYS_ERASED_MS - 1_000;
        let rejected = Outcome::Rejected(Rejection::Erased { retry_after_ms });
        assert_eq!(apply_to(&mut real, &creating()), rejected);
        real.now_ms += retry_after_ms;
        let outcome = apply_to(&mut real, &creating());
        assert!(
            matches!(outcome, Outcome::Written(Written { version: 1_001, created: true, .. })),
            "{outcome:?}"
        );
    }
}
