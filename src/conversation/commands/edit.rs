//! Replaces a message in the middle of the transcript: a rewind, the new message, and
//! [copies](super::copies) of all that followed it.
//!
//! ```text
//! before    1 user    2 call    3 result    4 reply
//! after     1 user    5 call    6 RESULT    7 reply      5 copies 2, 6 edits 3, and 7 moves 4
//! ```
//!
//! The new message has the calls and results of the old one, and takes over their links. So no call loses its
//! result. The rewind includes the calls of all results after it, because a link cannot reach far back.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::apply::{Applying, ChangeTo, Effects};
use super::command::Idempotency;
use super::copies::{COPIES_MAX, Copier, FromBodies, PlannedCopy};
use super::encoding::commands::{read_idempotency, write_idempotency};
use super::outcome::{Outcome, Written};
use super::plan::Plan;
use crate::codec::{CodecError, Reader, Writer, read_some, write_some};
use crate::messages::codec::{FrameLocation, read_one_message, write_messages};
use crate::messages::message::{CallRef, Location, MessageMeta, NewMessage, ToolLink};
use crate::messages::part::ToolRef;
use crate::record::annotations::{MAX_PATCHES_BYTES, Patches};
use crate::record::event_ids::EventId;
use crate::record::queue::Joined;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::relations::{RelationKind, Relations};
use crate::record::transcript::Transcript;

#[derive(Clone, PartialEq, Debug)]
pub struct EditEvent {
    /// Any instance of the message.
    pub seq: u64,
    /// The version at which that event was read. Rejected if the ID has begun a new generation since.
    pub at_version: u64,
    pub message: NewMessage,
    /// The digest of the new content. It is recorded if the message has an ID.
    pub content: u64,
    pub idempotency: Option<Idempotency>,
    /// Its `call_ids` are empty, because the record has the IDs of the calls that still matter.
    pub from_bodies: FromBodies,
}

enum Target {
    /// This event of the transcript is replaced.
    Replaced(u64),
    /// This event has the new content already.
    Unchanged(u64),
    Redacted(u64),
}

fn invalid(message: String) -> Stopped {
    Rejection::InvalidRange { message, covering: None }.into()
}

impl ChangeTo<'_> {
    /// Applies an edit. The outcome has the seq of the new message.
    pub(crate) fn edit(&mut self, edit: &EditEvent) -> Result<Effects, Stopped> {
        let mut redacted = edit.from_bodies.redacted_since(self.log())?;
        let effects = self.edit_once(edit, &mut redacted).or_else(Stopped::effects)?;
        Ok(self.repeating(redacted, effects))
    }

    /// Sets `redacted` if the entry may have brought a redacted text to the disk again.
    fn edit_once(&mut self, edit: &EditEvent, redacted: &mut Option<u64>) -> Result<Effects, Stopped> {
        let written = |seq, version, deduped| {
            let seqs = vec![seq];
            let token_counts = vec![edit.message.token_count];
            Outcome::Written(Written { seqs, token_counts, version, created: false, deduped })
        };
        if edit.at_version < self.conversation.first_version() {
            return Err(Rejection::NotFound.into());
        }
        if let Some(first) = self.applied_before(edit.idempotency)? {
            let relations = self.relations()?.since(first.first_seq);
            let own = relations.iter().find(|relation| relation.kind == RelationKind::Edited);
            let own = own.filter(|own| own.from_seq <= first.last_seq());
            let seq = own.ok_or(Rejection::IdempotencyConflict)?.from_seq;
            return Ok(
                self.repeat_outcome(&first, written(seq, self.conversation.outer(first.version), true))
            );
        }
        // If the target is missing, report a failed precondition first: the change that it detects is often
        // the cause.
        let old_seq = match self.target(edit).or_else(|e| self.check_writable(false).and(Err(e)))? {
            Target::Replaced(seq) => seq,
            Target::Unchanged(seq) => {
                return Ok(Effects::of(written(seq, self.conversation.version(), true)));
            }
            Target::Redacted(seq) => {
                *redacted = Some(seq);
                return Err(EditEvent::of_redacted(seq).into());
            }
        };
        self.check_writable(false)?;
        let (plan, new_seq) = self.plan_edit(edit, old_seq)?;
        let patch = self.patch_to_share(old_seq)?;
        let joined = self.joined_after(&plan)?;
        self.check_no_reply(Some(old_seq))?;
        let appended = (plan.next_seq() - 1 - self.conversation.last_seq) as usize;
        let versions = 1 + appended + plan.relation_count();
        let remembered = self.remember(edit.idempotency, appended, versions, |record| record)?;

        let effects = self.carry_out(plan, &[]);
        if joined.is_some() {
            self.conversation.queue.get_or_insert_default().joined = joined;
        }
        if let Some(patch) = patch {
            self.conversation.annotations.get_or_insert_default().patches.0.insert(new_seq, patch);
        }
        Ok(Effects {
            outcome: written(new_seq, self.conversation.version(), false),
            appended: (1, edit.message.body.len() as u64),
            idempotency_put: remembered.put.into_iter().collect(),
            idempotency_remove: remembered.remove,
            ..effects
        })
    }

    fn relations(&self) -> Result<&Relations, Stopped> {
        Ok(self.log().relations()?)
    }

    fn target(&self, edit: &EditEvent) -> Result<Target, Stopped> {
        self.has_event(edit.seq)?;
        let log = self.log();
        let relations = self.relations()?;
        let new = self.entry.locations[0];
        let transcript = log.transcript()?;
        let is_redacted = self.is_redacted()?;
        let mut events = log.events();
        let shown = |seq: u64| relations.instance_in(seq, &transcript);
        let mut is_same =
            |seq| events.get(seq).map(|at| (at.location.len, at.location.crc) == (new.len, new.crc));

        // An earlier attempt may have rewound the event. A request with a key is no retry here, because its
        // key would have been found.
        let may_be_retry = edit.idempotency.is_none();
        if !transcript.contains(edit.seq) {
            for seq in relations.edits_of(edit.seq).rev() {
                if may_be_retry && is_redacted(seq) {
                    return Ok(Target::Redacted(seq));
                }
                if is_same(seq)? && (may_be_retry || shown(seq).is_some()) {
                    return Ok(Target::Unchanged(shown(seq).unwrap_or(seq)));
                }
            }
        }
        match shown(edit.seq) {
            None => Err(invalid(format!(
                "event {} is not in the transcript: it was edited or rewound, so read the transcript again",
                edit.seq
            ))),
            Some(seq) if is_redacted(seq) => Ok(Target::Redacted(seq)),
            Some(seq) if is_same(seq)? => Ok(Target::Unchanged(seq)),
            Some(seq) => Ok(Target::Replaced(seq)),
        }
    }

    /// Plans the rewind, the new message and the copies. Also returns the seq of the new message.
    fn plan_edit(&self, edit: &EditEvent, old_seq: u64) -> Result<(Plan, u64), Stopped> {
        let Applying { command, outside, locations, .. } = *self.entry;
        let relations = self.relations()?;
        let transcript = self.log().transcript()?;
        let newest_kept = transcript.skipped.before_newest(COPIES_MAX, transcript.last_seq);
        self.limit_copies(old_seq <= newest_kept)?;
        let mut from_bodies = edit.from_bodies.clone();
        let calls = self.conversation.calls.ids();
        from_bodies.call_ids.extend(calls.map(|(seq, part, id)| ((relations.original(seq), part), id)));
        let mut copier = Copier::new(self, &from_bodies, false)?;

        let first_seq = self.first_to_rewind(&transcript, old_seq)?;
        // Reject an edit before side-by-side replies. Their copies would follow each other, so no switch
        // could choose between them any more.
        if let Some(reply) = relations.since(first_seq).iter().find(|relation| {
            relation.is_alternative()
                && transcript.contains(relation.from_seq)
                && transcript.contains(relation.of_seq)
        }) {
            let one = reply.of_seq;
            let other = reply.from_seq;
            return Err(invalid(format!("replies {one} and {other} are side by side: switch to one first")));
        }
        let mut plan = Plan::new(self.conversation);
        let seqs = Vec::from_iter(transcript.after(first_seq - 1));
        let first_copy = plan.next_seq();
        let place = |seq: u64| seqs.binary_search(&seq).ok().map(|at| first_copy + at as u64);
        let relate = |seq: u64| match seq < old_seq {
            true => (RelationKind::Copy, relations.node(seq)),
            false => (RelationKind::Moved, relations.original(seq)),
        };
        let mut new_seq = 0;
        for run in seqs.chunk_by(|a, b| a + 1 == *b && ![*a, *b].contains(&old_seq)) {
            if run != [old_seq] {
                copier.copy(&mut plan, run[0]..run[0] + run.len() as u64, relate, place)?;
                continue;
            }
            new_seq = plan.next_seq();
            let back = |back: u32| u32::try_from(new_seq - place(old_seq.checked_sub(back.into())?)?).ok();
            let (links, parts) = inherited_links(self.log().events().get(old_seq)?, &edit.message, back)
                .ok_or_else(|| {
                    invalid(format!("an edit must keep the calls and results of event {old_seq}"))
                })?;
            copier.edited = Some((old_seq, parts));
            let message = edit.message.clone();
            let location = locations[0];
            let inserted_at_ms = self.at_ms;
            let own = outside.event_ids(&command.id, old_seq..old_seq + 1)?.pop();
            plan.append_copy(
                PlannedCopy { message, links: Some(links), location, inserted_at_ms },
                (RelationKind::Edited, relations.node(old_seq)),
                own.map(|(_, own)| EventId { content: edit.content, ..own }),
            );
        }
        plan.rewound = self.rewound_after(Some(first_seq - 1))?;
        Ok((plan, new_seq))
    }

    /// The first event that an edit of `seq` must rewind: the newest one up to `seq` such that no result from
    /// there on belongs to an earlier call.
    fn first_to_rewind(&self, transcript: &Transcript<'_>, seq: u64) -> Result<u64, Stopped> {
        let mut first = seq;
        let mut at = transcript.last_upto(u64::MAX);
        let mut events = self.log().events();
        while at >= first {
            first = events
                .get(at)?
                .calls_of_results(at)
                .filter(|call| transcript.contains(*call))
                .fold(first, u64::min);
            at = transcript.last_upto(at - 1);
        }
        Ok(first)
    }

    /// The queued messages that still await a reply, with the seqs that the plan gives them.
    fn joined_after(&self, plan: &Plan) -> Result<Option<Joined>, Stopped> {
        let Some(joined) = self.conversation.joined() else { return Ok(None) };
        let transcript = self.log().transcript()?;
        let Range { start, end } = joined.seqs.clone();
        if plan.rewound.as_ref().is_none_or(|rewound| start <= rewound.upto_seq) {
            return Ok(Some(joined.clone()));
        }
        let place = |seq: u64| plan.next_seq() - transcript.after(seq - 1).count() as u64;
        Ok(Some(Joined { seqs: place(start)..place(end), ..joined.clone() }))
    }

    /// The patched metadata of the message at `seq`. The edited message gets a copy, and the old message
    /// version keeps its own.
    fn patch_to_share(&self, seq: u64) -> Result<Option<Bytes>, Stopped> {
        let patches = self.conversation.patches();
        let patch = patches.get(self.relations()?.original(seq));
        if Patches::bytes(patches.0.values().chain(patch)) > MAX_PATCHES_BYTES {
            return Err(Patches::too_large().into());
        }
        Ok(patch.cloned())
    }
}

/// The links for the parts of `new`, and the new position of each call. `None` unless `new` has the calls and
/// results of `old`, in that order. One result may consist of any number of parts. `back` converts the
/// distance from a result to its call.
fn inherited_links(
    old: &MessageMeta,
    new: &NewMessage,
    back: impl Fn(u32) -> Option<u32>,
) -> Option<(Vec<ToolLink>, BTreeMap<u32, u32>)> {
    let old = (0..).zip(old.parts.listed().unwrap_or_default()).map(|(at, part)| (at, part.tool));
    let mut old = Vec::from_iter(old.filter(|(_, link)| *link != ToolLink::None));
    old.dedup_by(|(_, next), (_, link)| next == link && matches!(link, ToolLink::Result(Some(_))));
    let mut old = old.into_iter();
    let mut links = Vec::new();
    let mut calls = BTreeMap::new();
    let mut last = (ToolRef::None, ToolLink::None);
    for (position, part) in (0..).zip(&new.parts) {
        let is_continued = matches!(last, (ToolRef::Result(Some(_)), ToolLink::Result(Some(_))));
        let link = match part.tool {
            ToolRef::None => ToolLink::None,
            tool if is_continued && tool == last.0 => last.1,
            tool => match (tool, old.next()?) {
                (ToolRef::Call(_) | ToolRef::Exchange(_), (at, ToolLink::Call)) => {
                    calls.insert(at, position);
                    ToolLink::Call
                }
                (ToolRef::Result(_) | ToolRef::Exchange(_), (_, ToolLink::Result(call))) => {
                    ToolLink::Result(call.and_then(|call| match call.back {
                        0 => Some(CallRef { back: 0, part: *calls.get(&call.part)? }),
                        _ => Some(CallRef { back: back(call.back)?, ..call }),
                    }))
                }
                _ => return None,
            },
        };
        if part.tool != ToolRef::None {
            last = (part.tool, link);
        }
        links.push(link);
    }
    old.next().is_none().then_some((links, calls))
}

impl EditEvent {
    /// The rejection of an edit whose event was redacted.
    pub fn of_redacted(seq: u64) -> Rejection {
        let message = format!("event {seq} was redacted, so it cannot be edited");
        Rejection::InvalidRange { message, covering: None }
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.seq);
        out.varint(self.at_version);
        write_messages(out, std::slice::from_ref(&self.message));
        out.fixed_u64(self.content);
        write_some(out, &self.idempotency, write_idempotency);
        self.from_bodies.write_to(out, true);
    }

    pub(crate) fn read_from(
        input: &mut Reader,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<EditEvent, CodecError> {
        Ok(EditEvent {
            seq: input.varint()?,
            at_version: input.varint()?,
            message: read_one_message(input, base, locations)?,
            content: input.fixed_u64()?,
            idempotency: read_some(input, read_idempotency)?,
            from_bodies: FromBodies::read_from(input, true, base, locations)?,
        })
    }
}
