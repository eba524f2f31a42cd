//! Decides the whole effect of a write before anything changes: what it rewinds, and for each message
//! whether it is appended or is there already.
//!
//! A *revision* is an event with the ID of a message. One ID may have several, of which most are rewound. A
//! write has one of three results:
//!
//! - It *repeats* an earlier write, and then rewinds and appends nothing. So a late retry cannot undo what
//!   came after its first attempt.
//! - It is applied, and then each of its messages is in the transcript. The exception is `replace` without
//!   `rewind_to`, which clients use to send a whole history again. There, an outdated message resolves to its
//!   newer revision, a redacted message is left out, and so is a rewound message if the conversation has
//!   continued since.
//! - It is rejected.

use std::collections::BTreeMap;
use std::ops::Range;

use super::apply::{ChangeTo, Effects};
use super::copies::PlannedCopy;
use super::outcome::{Outcome, Written};
use super::rewind::RewindPlan;
use super::write::Write;
use crate::record::event_ids::EventId;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::relations::{Relation, RelationKind, Relations};
use crate::record::runs::ChangeKind;
use crate::record::transcript::Transcript;
use crate::{Conversation, NewMessage};

/// What a write does to the log.
#[derive(Default)]
pub(crate) struct Plan {
    /// The last seq that the write keeps, if it asks for a rewind. There may be nothing after it.
    pub(crate) keeps: Option<u64>,
    pub(crate) rewound: Option<RewindPlan>,
    /// The seq of each message and copy, in order.
    seqs: Vec<u64>,
    token_counts: Vec<u32>,
    appended: Vec<Appended>,
    /// How many of the write's messages have a seq.
    placed: usize,
    relations: Relations,
    /// The IDs of the new events, each with its seq.
    new_ids: Vec<(u64, EventId)>,
    /// The seq of the last event, once the new ones are appended.
    last_seq: u64,
    /// Pairs of an original and the seq of the new revision that takes over its patched metadata.
    moved_patches: Vec<(u64, u64)>,
}

enum Appended {
    /// The messages at these positions.
    New(Range<usize>),
    Copy(PlannedCopy),
}

impl Plan {
    pub(crate) fn new(conversation: &Conversation) -> Plan {
        Plan { last_seq: conversation.last_seq, ..Plan::default() }
    }

    /// Resolves the write's next message to the existing event at `seq`.
    pub(crate) fn reuse(&mut self, seq: u64) {
        self.placed += 1;
        self.seqs.push(seq);
    }

    pub(crate) fn next_seq(&self) -> u64 {
        self.last_seq + 1
    }

    /// Plans to append the write's next message. Returns its seq.
    pub(crate) fn append(&mut self, own: Option<EventId>) -> u64 {
        let position = self.placed;
        self.placed += 1;
        match self.appended.last_mut() {
            Some(Appended::New(range)) if range.end == position => range.end += 1,
            _ => self.appended.push(Appended::New(position..position + 1)),
        }
        self.add_event(own)
    }

    pub(crate) fn append_copy(
        &mut self,
        copy: PlannedCopy,
        (kind, of_seq): (RelationKind, u64),
        own: Option<EventId>,
    ) {
        self.appended.push(Appended::Copy(copy));
        let seq = self.add_event(own);
        match self.relations.0.last_mut() {
            Some(last) if (last.kind, last.to_seq + 1, last.last_named() + 1) == (kind, seq, of_seq) => {
                last.to_seq = seq
            }
            _ => self.relations.add(Relation { kind, from_seq: seq, to_seq: seq, of_seq }),
        }
    }

    fn add_event(&mut self, own: Option<EventId>) -> u64 {
        self.last_seq += 1;
        self.seqs.push(self.last_seq);
        self.new_ids.extend(own.map(|own| (self.last_seq, own)));
        self.last_seq
    }

    /// Places all messages of a write. `existing` finds the event for the message at a position, if it is
    /// not to be appended. A message that is in the write twice is appended once.
    pub(crate) fn assign_seqs(
        &mut self,
        write: &Write,
        mut existing: impl FnMut(usize) -> Result<Option<u64>, Stopped>,
    ) -> Result<(), Stopped> {
        let mut appended = BTreeMap::new();
        for position in 0..write.messages.len() {
            let own = write.event_id(position);
            let Some(digests) = own.filter(|_| !write.keep_ids).map(EventId::to_bytes) else {
                self.append(own);
                continue;
            };
            match existing(position)?.or_else(|| appended.get(&digests).copied()) {
                Some(seq) => self.reuse(seq),
                None => _ = appended.insert(digests, self.append(own)),
            }
        }
        Ok(())
    }

    /// Completes the plan with the token counts. Messages that are there already keep theirs.
    pub(crate) fn counted(mut self, write: &Write, change: &ChangeTo<'_>) -> Result<Plan, Stopped> {
        let mut events = change.log().events();
        if !write.copies.is_empty() {
            self.token_counts =
                self.all_appended(&write.messages).map(|message| message.token_count).collect();
            return Ok(self);
        }
        for (seq, message) in self.seqs.iter().zip(&write.messages) {
            let is_new = *seq > change.conversation.last_seq;
            self.token_counts.push(if is_new { message.token_count } else { events.get(*seq)?.token_count });
        }
        Ok(self)
    }

    /// Makes each new revision take over the patched metadata of the previous one. Used for writes that
    /// replace messages.
    pub(crate) fn keep_patches(&mut self, change: &ChangeTo<'_>) -> Result<(), Stopped> {
        if change.conversation.patches().is_empty() {
            return Ok(());
        }
        let id = &change.entry.command.id;
        let outside = change.entry.outside;
        for (seq, own) in &self.new_ids {
            if self.relations.at(*seq).is_none()
                && let Some((before, _)) = outside.events_with(id, own.id)?.pop()
            {
                self.moved_patches.push((change.conversation.relations(id, outside)?.original(before), *seq));
            }
        }
        Ok(())
    }

    pub(crate) fn new_messages<'m>(&self, all: &'m [NewMessage]) -> impl Iterator<Item = &'m NewMessage> {
        self.appended.iter().flat_map(|appended| match appended {
            Appended::New(range) => &all[range.clone()],
            Appended::Copy(_) => &[],
        })
    }

    /// The positions of the new messages within the write.
    pub(crate) fn new_positions(&self) -> impl Iterator<Item = usize> {
        self.appended.iter().flat_map(|appended| match appended {
            Appended::New(range) => range.clone(),
            Appended::Copy(_) => 0..0,
        })
    }

    /// The new messages and the copies.
    pub(crate) fn all_appended<'m>(&'m self, all: &'m [NewMessage]) -> impl Iterator<Item = &'m NewMessage> {
        self.appended.iter().flat_map(|appended| match appended {
            Appended::New(range) => &all[range.clone()],
            Appended::Copy(copy) => std::slice::from_ref(&copy.message),
        })
    }

    /// The number of relations that the plan records. Each creates a version.
    pub(crate) fn relation_count(&self) -> usize {
        self.relations.0.len()
    }
}

/// The revisions of one message's ID, oldest first.
pub(crate) struct Revisions {
    own: EventId,
    all: Vec<Revision>,
    /// The revision that the write has caused itself, by stopping a reply. It is not in `all`.
    stopped: Option<Revision>,
}

#[derive(Clone, Copy)]
pub(crate) struct Revision {
    pub(crate) seq: u64,
    content: u64,
    is_gap: bool,
}

impl Revision {
    fn is_redacted(self) -> bool {
        self.content == EventId::ERASED
    }
}

impl Revisions {
    /// The revisions that are in the transcript up to `upto_seq`, newest first.
    fn in_transcript(&self, upto_seq: u64) -> impl Iterator<Item = Revision> {
        self.all.iter().rev().copied().filter(move |revision| !revision.is_gap && revision.seq <= upto_seq)
    }

    /// The seq of the newest revision in the transcript that has the message's content.
    pub(crate) fn equal(&self, upto_seq: u64) -> Option<u64> {
        self.in_transcript(upto_seq)
            .find(|revision| revision.content == self.own.content)
            .map(|revision| revision.seq)
    }

    pub(crate) fn redacted(&self) -> impl Iterator<Item = u64> {
        self.all.iter().filter(|revision| revision.is_redacted()).map(|revision| revision.seq)
    }

    /// The revision that the ID names: the newest in the transcript, or else the newest of all.
    fn current(&self) -> Option<Revision> {
        self.in_transcript(u64::MAX).next().or(self.all.last().copied())
    }

    fn is_redacted(&self) -> bool {
        self.current().is_some_and(Revision::is_redacted)
    }

    /// The revisions that an earlier attempt of the same write may have made. The content of a redacted
    /// revision is unknown, so it matches any content.
    fn repeated(&self, replace: bool) -> impl Iterator<Item = Revision> {
        let is_redacted = self.is_redacted();
        let is_same = move |revision: &Revision| {
            revision.content == self.own.content || is_redacted && revision.is_redacted()
        };
        self.all.iter().copied().filter(is_same).filter(move |revision| replace || !revision.is_gap)
    }

    fn was_stored(&self) -> bool {
        self.repeated(true).next().is_some()
    }

    /// The event that the message replaces in a write with `replace`.
    fn replaced(&self, write: &Write) -> Result<Option<u64>, Rejection> {
        // A client that interrupts a reply may send its own copy of it.
        let stopped =
            self.stopped.filter(|revision| revision.content != self.own.content).map(|revision| revision.seq);
        let Some(current) = self.current() else { return Ok(stopped) };
        // The message may be the one that was redacted. It must not return unless the client sends both
        // `rewind_to` and an idempotency key.
        let insists = write.rewind_to.is_some() && write.idempotency.is_some();
        if !insists && !self.was_stored() && self.redacted().next().is_some() {
            return Err(Rejection::EventIdTaken { seq: current.seq });
        }
        let is_outdated = write.rewind_to.is_none() && self.was_stored();
        if current.is_redacted() || is_outdated || self.equal(u64::MAX).is_some() {
            return Ok(None);
        }
        Ok(if current.is_gap { stopped } else { Some(current.seq) })
    }

    /// The event that the message stands for, if `upto_seq` is the last one that the write keeps. `None` if
    /// the message is appended.
    fn existing(&self, write: &Write, upto_seq: u64) -> Result<Option<u64>, Rejection> {
        if let Some(seq) = self.equal(upto_seq) {
            return Ok(Some(seq));
        }
        if !write.replace {
            return match self.in_transcript(upto_seq).next() {
                Some(other) if !other.is_redacted() => Err(Rejection::EventIdTaken { seq: other.seq }),
                redacted => Ok(redacted.map(|revision| revision.seq)),
            };
        }
        match self.current() {
            Some(current) if !current.is_gap && current.seq <= upto_seq => Ok(Some(current.seq)),
            Some(current) if current.is_redacted() && write.rewind_to.is_none() => Ok(Some(current.seq)),
            Some(current) if current.is_redacted() => Err(Rejection::EventIdTaken { seq: current.seq }),
            // A stale history must not bring back a rewound message once the conversation has continued.
            Some(current) if current.seq < upto_seq && write.rewind_to.is_none() && self.was_stored() => {
                Ok(Some(current.seq))
            }
            _ => Ok(None),
        }
    }
}

impl ChangeTo<'_> {
    /// Plans a write. `created` is set if the same write has just created the conversation.
    pub(crate) fn plan(&self, write: &Write, created: bool) -> Result<Plan, Stopped> {
        if !self.rules().reads_all_revisions() {
            return self.plan_as_protocol_7(write, created);
        }
        let transcript = self.transcript()?;
        let mut plan = Plan::new(self.conversation);
        let revisions = self.revisions(write, &transcript)?;
        let keeps =
            write.rewind_to.map(|to_seq| self.last_seq_kept(to_seq, write.messages.first())).transpose();
        if let Some(seqs) = repetition(write, keeps.as_ref().ok().copied().flatten(), &revisions, &transcript)
        {
            seqs.into_iter().for_each(|seq| plan.reuse(seq));
            return Ok(plan);
        }
        plan.keeps = keeps?;
        if write.replace {
            for revisions in revisions.iter().flatten() {
                plan.keeps =
                    revisions.replaced(write)?.map(|seq| seq - 1).into_iter().chain(plan.keeps).min();
            }
        }
        // If the range is invalid, report a failed precondition first: the change that it detects is often
        // the cause.
        plan.rewound =
            self.rewound_after(plan.keeps).or_else(|e| self.check_writable(created).and(Err(e)))?;
        let keeps = plan.keeps.unwrap_or(u64::MAX);
        let last_kept = transcript.last_upto(keeps);
        if !write.copies.is_empty() {
            self.plan_with_copies(write, last_kept, &mut plan)
                .or_else(|e| self.check_writable(created).and(Err(e)))?;
            return Ok(plan);
        }
        let rewound_by_now = self.log().transcript()?.skipped;
        plan.assign_seqs(write, |position| {
            let Some(revisions) = &revisions[position] else { return Ok(None) };
            let stopped = revisions.stopped.filter(|revision| revision.seq <= keeps);
            Ok(match (revisions.existing(write, last_kept)?, stopped) {
                // The stopped reply has continued this message.
                (Some(seq), Some(stopped)) if rewound_by_now.contains(seq) => Some(stopped.seq),
                (None, Some(stopped)) if stopped.content == revisions.own.content => Some(stopped.seq),
                (existing, _) => existing,
            })
        })?;
        Ok(plan)
    }

    /// The revisions for each message of a write that has an ID.
    pub(crate) fn revisions(
        &self,
        write: &Write,
        of: &Transcript<'_>,
    ) -> Result<Vec<Option<Revisions>>, Stopped> {
        let revisions_of = |own: EventId| {
            let events = self.entry.outside.events_with(&self.entry.command.id, own.id)?;
            let revision = |(seq, stored): (u64, EventId)| Revision {
                seq,
                content: stored.content,
                is_gap: of.skipped.contains(seq),
            };
            let (all, mut later): (Vec<_>, _) =
                events.into_iter().map(revision).partition(|revision| revision.seq <= of.last_seq);
            let revisions = Revisions { own, all, stopped: later.pop() };
            // A fork gets its older records later. Until then, it can only recognise a plain duplicate.
            if self.conversation.lacks_records()
                && (write.may_rewind() || revisions.equal(u64::MAX).is_none())
            {
                return Err(Rejection::BeingCopied.into());
            }
            Ok(revisions)
        };
        (0..write.messages.len())
            .map(|position| write.event_id(position).map(revisions_of).transpose())
            .collect()
    }

    /// Rewinds and appends as planned. This cannot fail, so a plan is applied as a whole.
    pub(crate) fn carry_out(&mut self, plan: Plan, all: &[NewMessage]) -> Effects {
        let changed = plan.rewound.is_some() || !plan.appended.is_empty();
        let sizes = plan.new_messages(all).map(|message| message.body.len() as u64);
        let appended = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
        let Plan { rewound, seqs, token_counts, appended: events, relations, new_ids, moved_patches, .. } =
            plan;
        let mut full_changes = rewound.map(|rewound| self.apply_rewind(rewound)).unwrap_or_default();
        let mut full_events = Vec::new();
        for event in events {
            full_events.extend(match event {
                Appended::New(range) => {
                    self.append_messages(&all[range.clone()], &self.entry.locations[range])
                }
                Appended::Copy(copy) => self.append_copy(copy),
            });
        }
        full_changes.extend(relations.0.into_iter().flat_map(|copy| self.record(ChangeKind::Related(copy))));
        for (from, to) in moved_patches {
            let patches = &mut self.conversation.annotations.get_or_insert_default().patches.0;
            let patch = patches.remove(&from);
            patches.extend(patch.map(|patch| (to, patch)));
        }
        self.conversation.generation.events_with_id += new_ids.len() as u64;
        let version = self.conversation.version();
        let written = Written { seqs, token_counts, version, created: false, deduped: !changed };
        let effects = Effects::of(Outcome::Written(written));
        Effects { changed, appended, full_events, full_changes, event_ids: new_ids, ..effects }
    }
}

/// The seqs of a write's messages, if their IDs show that it repeats an earlier write that may rewind.
/// `keeps` is the current seq of the event that it rewinds to.
fn repetition(
    write: &Write,
    keeps: Option<u64>,
    revisions: &[Option<Revisions>],
    transcript: &Transcript<'_>,
) -> Option<Vec<u64>> {
    let is_repeated = |revisions: &&Revisions| revisions.repeated(write.replace).next().is_some();
    let revisions: Vec<&Revisions> =
        revisions.iter().map(|revisions| revisions.as_ref().filter(is_repeated)).collect::<Option<_>>()?;
    let is_repetition = match write.rewind_to {
        None => write.replace,
        // The key was not found, so this is the first attempt.
        Some(_) if write.idempotency.is_some() => false,
        // One of the messages directly follows a rewind that this write could have made.
        Some(to_seq) => {
            revisions.iter().flat_map(|revisions| revisions.repeated(write.replace)).any(|revision| {
                let before = revision.seq - 1;
                let kept = transcript.last_upto(revision.seq - 1);
                let is_there = |seq: u64| (kept..before).contains(&seq);
                kept < before
                    && (u64::try_from(to_seq).ok().is_none_or(is_there) || keeps.is_some_and(is_there))
            })
        }
    };
    let seq = |revisions: &Revisions| {
        revisions.equal(u64::MAX).or(revisions.current().map(|revision| revision.seq))
    };
    revisions
        .into_iter()
        .map(seq)
        .collect::<Option<_>>()
        .filter(|_| is_repetition && !write.keep_ids && write.copies.is_empty())
}
