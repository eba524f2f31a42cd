//! Appends copies of earlier events. The middle of a transcript changes in one way only: a rewind, and then
//! any mix of new messages and copies. A switch, an edit and a sync are all planned this way.
//!
//! A copy is the same message. It has the body, ID, time, pin and pairing of the event that it is made from,
//! and a [relation](crate::record::relations) lets redactions and patched metadata reach it. It points at
//! that event's body, which keeps the command small however much it copies.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

use super::apply::{Applying, ChangeTo};
use super::plan::Plan;
use super::write::Write;
use crate::codec::{CodecError, Reader, Writer, read_list, write_list};
use crate::messages::codec::{FrameLocation, read_body, write_body};
use crate::messages::kinds::is_whole_exchange;
use crate::messages::message::{CallRef, Location, MessageMeta, NewMessage, ToolLink};
use crate::messages::pairing::PAIR_REACH;
use crate::messages::part::{PartKind, PartMeta, ToolRef};
use crate::record::history::{Events, Log};
use crate::record::rejection::{Rejection, Stopped};
use crate::record::relations::{RelationKind, Relations};
use crate::record::runs::{ChangeKind, EventRun, HistoryError};
use crate::record::transcript::Transcript;

/// Maximum number of messages that an edit or a switch may copy. The Raft group applies nothing else while it
/// copies.
pub(crate) const COPIES_MAX: u64 = 100_000;

/// The events that a write appends again.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Copies {
    /// In the order in which they are appended.
    pub ranges: Vec<CopiedRange>,
    pub from_bodies: FromBodies,
    /// `Copy` or `Moved`, if the copies reproduce a relation that another log has recorded. Otherwise the
    /// kind is derived from the tree.
    pub declared: Option<RelationKind>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopiedRange {
    /// How many of the write's messages come before it.
    pub after_messages: usize,
    pub from_seq: u64,
    pub to_seq: u64,
}

/// What apply cannot know without the bodies of the copied events. The proposer has read them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FromBodies {
    /// The digests of the IDs in tool calls and results, by original and part.
    pub call_ids: BTreeMap<(u64, u32), u64>,
    /// Bodies that only the archive has, by original. The command carries them, because the copies are in the
    /// window, and a window must not depend on the archive.
    pub trimmed: BTreeMap<u64, Bytes>,
    /// The version at which the `trimmed` bodies were read.
    pub read_version: u64,
}

/// A copy, or the message of an edit, ready to be appended.
pub(crate) struct PlannedCopy {
    /// The message. For a copy, its body is empty, and `location` points at the stored one.
    pub(crate) message: NewMessage,
    /// The tool links of the message's parts. `None` if a result has lost its call, and must be paired like a
    /// new result.
    pub(super) links: Option<Vec<ToolLink>>,
    pub(super) location: Location,
    pub(super) inserted_at_ms: u64,
}

/// Plans the copies of one command.
pub(crate) struct Copier<'a> {
    change: &'a ChangeTo<'a>,
    events: Events<'a>,
    relations: &'a Relations,
    call_ids: &'a BTreeMap<(u64, u32), u64>,
    /// Where the entry has the trimmed bodies, by original.
    brought: BTreeMap<u64, Location>,
    /// Whether a result is paired again if its call is no longer in the transcript.
    pairs_anew: bool,
    /// An event that the command has edited, and the new position of each of its calls.
    pub(super) edited: Option<(u64, BTreeMap<u32, u32>)>,
}

impl Copies {
    /// Adds an event that comes after this many messages.
    pub fn push(&mut self, after_messages: usize, seq: u64) {
        match self.ranges.last_mut() {
            Some(last) if (last.after_messages, last.to_seq + 1) == (after_messages, seq) => {
                last.to_seq = seq
            }
            _ => self.ranges.push(CopiedRange { after_messages, from_seq: seq, to_seq: seq }),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }
}

impl FromBodies {
    /// Maximum number of bytes of trimmed bodies. They are replicated with the command.
    pub const BYTES_MAX: usize = 2 << 20;

    /// Adds a trimmed body that was read at `read_version`, if there is room. Room is limited, so callers
    /// should add the newest bodies first.
    pub fn add_trimmed(&mut self, original: u64, body: Bytes, read_version: u64) {
        if self.trimmed.values().chain([&body]).map(Bytes::len).sum::<usize>() <= FromBodies::BYTES_MAX {
            self.trimmed.insert(original, body);
            self.read_version = read_version;
        }
    }

    /// Notes the IDs in the parts of a message.
    pub fn add_calls(&mut self, original: u64, parts: impl Iterator<Item = ToolRef>) {
        for (part, tool) in (0..).zip(parts) {
            if let ToolRef::Call(Some(id)) | ToolRef::Exchange(Some(id)) | ToolRef::Result(Some(id)) = tool {
                self.call_ids.insert((original, part), id);
            }
        }
    }

    /// A message among the `trimmed` ones that was redacted after its body was read. The log entry has
    /// written that body to the disk again, so it must be wiped.
    pub(crate) fn redacted_since(&self, log: Log<'_>) -> Result<Option<u64>, HistoryError> {
        if self.trimmed.is_empty() {
            return Ok(None);
        }
        let redacted = log.redacted(log.conversation.inner(self.read_version).saturating_add(1)..)?;
        Ok(redacted.into_iter().find(|seq| self.trimmed.contains_key(seq)))
    }
}

impl<'a> Copier<'a> {
    pub(crate) fn new(
        change: &'a ChangeTo<'a>,
        from_bodies: &'a FromBodies,
        pairs_anew: bool,
    ) -> Result<Copier<'a>, Stopped> {
        // A fork must finish copying first, because bodies that arrive later would not reach the copies.
        if change.conversation.copied_from().is_some() {
            return Err(Rejection::BeingCopied.into());
        }
        let log = change.log();
        // The trimmed bodies are the last bodies of the entry.
        let brought =
            from_bodies.trimmed.keys().rev().copied().zip(change.entry.locations.iter().rev().copied());
        Ok(Copier {
            change,
            events: log.events(),
            relations: log.relations()?,
            call_ids: &from_bodies.call_ids,
            brought: brought.collect(),
            pairs_anew,
            edited: None,
        })
    }

    /// Adds copies of these events to a plan. `relate` tells what each one is a copy of, and `place` where an
    /// event's message is in the transcript afterwards.
    pub(crate) fn copy(
        &mut self,
        plan: &mut Plan,
        seqs: Range<u64>,
        mut relate: impl FnMut(u64) -> (RelationKind, u64),
        place: impl Fn(u64) -> Option<u64>,
    ) -> Result<(), HistoryError> {
        let Applying { command, outside, .. } = *self.change.entry;
        let has_ids = self.change.conversation.events_with_id() > 0;
        let ids = if has_ids { outside.event_ids(&command.id, seqs.clone())? } else { Vec::new() };
        let mut ids = ids.into_iter().peekable();
        for seq in seqs {
            let meta = self.events.get(seq)?;
            let original = self.relations.original(seq);
            let new_seq = plan.next_seq();
            let relink = |CallRef { back, part }| {
                let call = seq.checked_sub(back.into())?;
                let back = new_seq.checked_sub(place(call)?)?;
                let part = match &self.edited {
                    Some((edited, parts)) if *edited == call => *parts.get(&part)?,
                    _ => part,
                };
                (back <= PAIR_REACH).then_some(CallRef { back: back as u32, part })
            };
            let (message, links) =
                copy_of(meta, |part| self.call_ids.get(&(original, part)).copied(), relink);
            let was_paired = meta
                .parts
                .listed()
                .unwrap_or_default()
                .iter()
                .map(|part| part.tool != ToolLink::Result(None));
            let has_lost_call =
                was_paired.zip(&links).any(|(was, link)| was && *link == ToolLink::Result(None));
            let is_its_body = |at: &Location| (at.len, at.crc) == (meta.location.len, meta.location.crc);
            let copy = PlannedCopy {
                message,
                links: if self.pairs_anew && has_lost_call { None } else { Some(links) },
                location: self.brought.get(&original).copied().filter(is_its_body).unwrap_or(meta.location),
                inserted_at_ms: meta.inserted_at_ms,
            };
            plan.append_copy(copy, relate(seq), ids.next_if(|(of, _)| *of == seq).map(|(_, own)| own));
        }
        Ok(())
    }
}

impl ChangeTo<'_> {
    /// Rejects an edit or a switch that `exceeds` [`COPIES_MAX`]. Older rules have no such limit.
    pub(super) fn limit_copies(&self, exceeds: bool) -> Result<(), Stopped> {
        if exceeds && self.rules().limits_copies() {
            let message = format!(
                "an edit or a switch moves at most {COPIES_MAX} messages: fork the conversation there instead"
            );
            return Err(Rejection::InvalidRange { message, covering: None }.into());
        }
        Ok(())
    }

    /// Returns a predicate for whether an event was redacted, or is a copy of a redacted event.
    pub(super) fn is_redacted(&self) -> Result<impl Fn(u64) -> bool, HistoryError> {
        let relations = self.rules().follows_copies().then(|| self.log().relations()).transpose()?;
        let original = move |seq: u64| relations.map_or(seq, |relations| relations.original(seq));
        let mut redacted = BTreeSet::new();
        for (_, change) in self.log().losses()?.iter() {
            if let ChangeKind::Redacted { seq } = change.kind {
                redacted.insert(original(seq));
            }
        }
        Ok(move |seq| redacted.contains(&original(seq)))
    }

    /// Plans the messages of a write with its copies between them, after the event `last_kept`.
    pub(crate) fn plan_with_copies(
        &self,
        write: &Write,
        last_kept: u64,
        plan: &mut Plan,
    ) -> Result<(), Stopped> {
        let Copies { ranges, from_bodies, declared } = &write.copies;
        let mut copier = Copier::new(self, from_bodies, *declared != Some(RelationKind::Copy))?;
        let relations = copier.relations;
        let transcript = self.log().transcript()?;
        let tree = || self.conversation.tree(&self.entry.command.id, self.entry.outside);
        let tree = declared.is_none().then(tree).transpose()?;

        let mut places = BTreeMap::new();
        let mut count = 0;
        for range in ranges {
            self.has_event(range.to_seq)?;
            for seq in range.from_seq..=range.to_seq {
                if places
                    .insert(relations.original(seq), plan.next_seq() + range.after_messages as u64 + count)
                    .is_some()
                {
                    let message = format!("the message of event {seq} is copied twice");
                    return Err(Rejection::InvalidRange { message, covering: None }.into());
                }
                count += 1;
            }
        }
        let kept = Transcript { last_seq: last_kept, skipped: transcript.skipped };
        let place = |seq: u64| {
            places.get(&relations.original(seq)).copied().or_else(|| relations.instance_in(seq, &kept))
        };

        // While the copies follow an existing branch, they are recorded as copies of its nodes. After that
        // they are moves.
        let mut parent = Some(relations.node(last_kept));
        let mut position = 0;
        for range in ranges {
            for at in position..range.after_messages {
                plan.append(write.event_id(at));
                parent = None;
            }
            position = range.after_messages;
            let relate = |seq: u64| {
                parent = match declared {
                    Some(kind) => (*kind == RelationKind::Copy).then(|| relations.node(seq)),
                    None => parent.and_then(|parent| tree.as_ref()?.node_below(parent, seq)),
                };
                parent
                    .map_or((RelationKind::Moved, relations.original(seq)), |node| (RelationKind::Copy, node))
            };
            copier.copy(plan, range.from_seq..range.to_seq + 1, relate, place)?;
        }
        for at in position..write.messages.len() {
            plan.append(write.event_id(at));
        }
        Ok(())
    }

    pub(crate) fn append_copy(&mut self, copy: PlannedCopy) -> Vec<EventRun> {
        let PlannedCopy { message, links, location, inserted_at_ms } = copy;
        let now_ms = std::mem::replace(&mut self.at_ms, inserted_at_ms);
        let full = self.append_linked(&[message], &[location], |calls, seq, message| match &links {
            Some(links) => calls.relink(seq, message, links),
            None => calls.link(seq, message),
        });
        self.at_ms = now_ms;
        full
    }
}

/// A message as it is appended again, without its body, and the links of its parts. `relink` finds the
/// call of a result again.
fn copy_of(
    meta: &MessageMeta,
    call_id: impl Fn(u32) -> Option<u64>,
    relink: impl Fn(CallRef) -> Option<CallRef>,
) -> (NewMessage, Vec<ToolLink>) {
    let text =
        (PartMeta { kind: PartKind::TEXT, tokens: 0, marker_tokens: 0, tool: ToolRef::None }, ToolLink::None);
    let listed = (0..).zip(meta.parts.listed().unwrap_or_default()).map(|(position, part)| {
        let (tool, link) = match part.tool {
            ToolLink::Call if is_whole_exchange(&part.kind) => {
                (ToolRef::Exchange(call_id(position)), part.tool)
            }
            ToolLink::Call => (ToolRef::Call(call_id(position)), part.tool),
            ToolLink::Result(Some(call)) => {
                (ToolRef::Result(call_id(position)), ToolLink::Result(relink(call)))
            }
            ToolLink::Result(None) => (ToolRef::Result(call_id(position)), part.tool),
            ToolLink::None => (ToolRef::None, part.tool),
        };
        (
            PartMeta {
                kind: part.kind.clone(),
                tokens: part.tokens,
                marker_tokens: part.marker_tokens,
                tool,
            },
            link,
        )
    });
    let (parts, links) = listed.chain(meta.parts.listed().is_none().then_some(text)).unzip();
    let MessageMeta { token_count, role, hints, .. } = *meta;
    (NewMessage { body: Bytes::new(), token_count, role, parts, hints }, links)
}

impl Copies {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        write_list(out, &self.ranges, |out, range| {
            out.count(range.after_messages);
            out.varint(range.from_seq);
            out.varint(range.to_seq);
        });
        self.from_bodies.write_to(out, true);
        if let Some(kind) = self.declared {
            out.u8(kind as u8);
        }
    }

    /// `messages` is the number of the write's messages.
    pub(crate) fn read_from(
        input: &mut Reader,
        messages: usize,
        is_declared: bool,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<Copies, CodecError> {
        let ranges = read_list(input, |input| {
            Ok(CopiedRange {
                after_messages: input.varint_u32()? as usize,
                from_seq: input.varint()?,
                to_seq: input.varint()?,
            })
        })?;
        let fits = |range: &CopiedRange| {
            range.after_messages <= messages && (1..=range.to_seq).contains(&range.from_seq)
        };
        if ranges.is_empty()
            || !ranges.iter().all(fits)
            || !ranges.is_sorted_by_key(|range| range.after_messages)
        {
            return Err(CodecError::Invalid("copies"));
        }
        let from_bodies = FromBodies::read_from(input, true, base, locations)?;
        let declared = is_declared.then(|| {
            let ordinal = input.u8()?;
            let mut kinds = [RelationKind::Copy, RelationKind::Moved].into_iter();
            kinds.find(|kind| *kind as u8 == ordinal).ok_or(CodecError::Invalid("relation of copies"))
        });
        Ok(Copies { ranges, from_bodies, declared: declared.transpose()? })
    }
}

impl FromBodies {
    /// `with_trimmed` is false for a switch of peer protocol 10, whose format has no trimmed bodies.
    pub(crate) fn write_to(&self, out: &mut Writer, with_trimmed: bool) {
        out.count(self.call_ids.len());
        for ((seq, part), digest) in &self.call_ids {
            out.varint(*seq);
            out.varint((*part).into());
            out.fixed_u64(*digest);
        }
        if with_trimmed {
            out.varint(self.read_version);
            out.count(self.trimmed.len());
            for (original, body) in &self.trimmed {
                out.varint(*original);
                write_body(out, body);
            }
        }
    }

    pub(crate) fn read_from(
        input: &mut Reader,
        with_trimmed: bool,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<FromBodies, CodecError> {
        let call_ids =
            read_list(input, |input| Ok(((input.varint()?, input.varint_u32()?), input.fixed_u64()?)))?;
        let mut read = FromBodies { call_ids: call_ids.into_iter().collect(), ..FromBodies::default() };
        if with_trimmed {
            read.read_version = input.varint()?;
            for _ in 0..input.count()? {
                let original = input.varint()?;
                let (body, location) = read_body(input, base)?;
                if read.trimmed.last_key_value().is_some_and(|(last, _)| *last >= original) {
                    return Err(CodecError::Invalid("order of trimmed bodies"));
                }
                read.trimmed.insert(original, body);
                locations.push(location);
            }
        }
        Ok(read)
    }
}
