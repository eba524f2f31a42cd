//! Makes another branch of the [tree](crate::record::tree) the transcript.
//!
//! A switch rewinds to where the two part, and appends copies of the rest of the branch. So readers need to
//! know only rewinds and appends. A copy points at the body of its original, which keeps the command small
//! however long the branch is.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::apply::{Applying, ChangeTo, Effects};
use super::outcome::{Outcome, Written};
use crate::codec::{CodecError, Reader, Writer};
use crate::messages::kinds::is_whole_exchange;
use crate::messages::message::{CallRef, MessageMeta, NewMessage, ToolLink};
use crate::messages::pairing::PAIR_REACH;
use crate::messages::part::{PartKind, PartMeta, ToolRef};
use crate::record::rejection::{Rejection, Stopped};
use crate::record::relations::{Relation, RelationKind, Relations};
use crate::record::runs::ChangeKind;
use crate::record::transcript::Transcript;
use crate::record::tree::{Span, spans};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Switch {
    /// An event of the branch.
    pub to_seq: u64,
    /// The digests of the IDs of the branch's newest tool calls, by original and part. Only their bodies have
    /// them, and results that are appended later name them.
    pub call_ids: BTreeMap<(u64, u32), u64>,
}

/// A branch whose events can be found by their position in it, counted from 0.
struct Path {
    /// Each with the position of its first event.
    spans: Vec<(u64, Span)>,
    len: u64,
}

impl Path {
    fn new(transcript: &Transcript<'_>, relations: &Relations) -> Path {
        let mut path = Path { spans: Vec::new(), len: 0 };
        for span in spans(1, transcript.last_seq, &transcript.skipped, relations) {
            path.spans.push((path.len, span));
            path.len += span.len;
        }
        path
    }

    /// The rest of the span that has this position. `None` beyond the end.
    fn span_from(&self, position: u64) -> Option<Span> {
        let (first, span) =
            self.spans[..self.spans.partition_point(|(first, _)| *first <= position)].last()?;
        let passed = Some(position - first).filter(|passed| *passed < span.len)?;
        Some(Span { seq: span.seq + passed, original: span.original + passed, len: span.len - passed })
    }

    fn position_of(&self, seq: u64) -> Option<u64> {
        let (first, span) = self.spans[..self.spans.partition_point(|(_, span)| span.seq <= seq)].last()?;
        (seq - span.seq < span.len).then(|| first + (seq - span.seq))
    }

    /// How many of the first messages both have.
    fn common(&self, other: &Path) -> u64 {
        let mut common = 0;
        while let Some((own, other)) = self.span_from(common).zip(other.span_from(common))
            && own.original == other.original
        {
            common += own.len.min(other.len);
        }
        common
    }
}

impl ChangeTo<'_> {
    /// The outcome has the seq that the event has in the transcript afterwards.
    pub(crate) fn switch(&mut self, switch: &Switch) -> Result<Effects, Stopped> {
        self.may_write(None)?;
        self.has_event(switch.to_seq)?;
        // Bodies that arrive later would not reach the copies.
        if self.conversation.copied_from().is_some() {
            return Err(Rejection::BeingCopied.into());
        }
        let Applying { command, outside, .. } = *self.entry;
        let (id, conversation) = (&command.id, &*self.conversation);
        let relations = conversation.relations(id, outside)?;
        let branch = conversation.tree(id, outside)?.branch(switch.to_seq);
        let target = Path::new(&branch, relations);
        let current = Path::new(&self.log().transcript()?, relations);
        let (common, first_copy) = (target.common(&current), conversation.last_seq + 1);
        // Where an event of the branch is after the switch.
        let moved = |seq: u64| match target.position_of(seq)? {
            position if position < common => Some(current.span_from(position)?.seq),
            position => Some(first_copy + (position - common)),
        };
        let Some(seq) = moved(relations.newest_instance(switch.to_seq)) else {
            let message = format!("event {} was removed by a compaction", switch.to_seq);
            return Err(Rejection::InvalidRange { message, covering: None }.into());
        };

        let mut events = self.log().events();
        let (mut copies, mut copied, mut event_ids) = (Vec::new(), Vec::<Relation>::new(), Vec::new());
        while let Some(span) = target.span_from(common + copies.len() as u64) {
            let from_seq = first_copy + copies.len() as u64;
            for step in 0..span.len {
                let meta = events.get(span.seq + step)?;
                let call_id = |part| switch.call_ids.get(&(span.original + step, part)).copied();
                let back = |back: u32| {
                    let back = from_seq + step - moved((span.seq + step).checked_sub(back.into())?)?;
                    (back <= PAIR_REACH).then_some(back as u32)
                };
                copies.push((copy_of(meta, call_id, back), meta.location, meta.inserted_at_ms));
            }
            if conversation.events_with_id() > 0 {
                let ids = outside.event_ids(id, span.seq..span.seq + span.len)?;
                event_ids.extend(ids.into_iter().map(|(seq, own)| (from_seq + (seq - span.seq), own)));
            }
            let (kind, to_seq) = (RelationKind::Copy, from_seq + span.len - 1);
            match copied.last_mut() {
                Some(last) if last.last_original() + 1 == span.original => last.to_seq = to_seq,
                _ => copied.push(Relation { kind, from_seq, to_seq, of_seq: span.original }),
            }
        }
        let keeps = common.checked_sub(1).and_then(|last| current.span_from(last)).map_or(0, |last| last.seq);
        let rewound = self.rewound_after(Some(keeps))?;
        let changed = rewound.is_some() || !copies.is_empty();
        // A reply that began before this event would end in the branch, although another one was chosen.
        let rival = conversation
            .replies
            .oldest_open_version()
            .map(|began| self.log().last_seq_at(began))
            .transpose()?;
        if changed || rival.is_some_and(|after_seq| after_seq < seq) {
            self.check_no_reply(Some(keeps))?;
        }

        // Nothing is rejected from here on.
        let mut sealed_changes = rewound.map(|rewound| self.apply_rewind(rewound)).unwrap_or_default();
        let (mut sealed_events, now_ms) = (Vec::new(), self.at_ms);
        for ((message, links), location, inserted_at_ms) in copies {
            self.at_ms = inserted_at_ms;
            let appended = self.append_linked(&[message], &[location], |calls, seq, message| {
                calls.relink(seq, message, &links)
            });
            sealed_events.extend(appended);
        }
        self.at_ms = now_ms;
        self.conversation.generation.events_with_id += event_ids.len() as u64;
        sealed_changes.extend(copied.into_iter().flat_map(|copy| self.record(ChangeKind::Related(copy))));
        Ok(Effects { sealed_events, sealed_changes, event_ids, ..self.wrote(seq, changed) })
    }

    /// Records a relation for a client that copies a log. One that is known changes nothing.
    pub(crate) fn relate(&mut self, relation: Relation) -> Result<Effects, Stopped> {
        self.may_write(None)?;
        self.has_event(relation.to_seq)?;
        let known = self.conversation.relations(&self.entry.command.id, self.entry.outside)?;
        if known.at(relation.from_seq) == Some(&relation) {
            return Ok(self.wrote(relation.from_seq, false));
        }
        let last_named = if relation.is_copy() { relation.last_original() } else { relation.of_seq };
        let mut named = known.since(relation.of_seq).iter().take_while(|other| other.from_seq <= last_named);
        if !known.since(relation.from_seq).is_empty() || named.any(Relation::is_copy) {
            let message = "relations must be recorded in order, and name originals".to_owned();
            return Err(Rejection::InvalidRange { message, covering: None }.into());
        }
        let sealed_changes = self.record(ChangeKind::Related(relation));
        Ok(Effects { sealed_changes, ..self.wrote(relation.from_seq, true) })
    }

    /// The outcome of a command that is about one event.
    pub(crate) fn wrote(&self, seq: u64, changed: bool) -> Effects {
        let version = self.conversation.version();
        let written =
            Written { seqs: vec![seq], token_counts: vec![0], version, created: false, deduped: !changed };
        Effects { changed, ..Effects::of(Outcome::Written(written)) }
    }
}

/// A message as it is appended again, without its body, and the links of its parts. `back` converts the
/// distance from a result to its call.
fn copy_of(
    meta: &MessageMeta,
    call_id: impl Fn(u32) -> Option<u64>,
    back: impl Fn(u32) -> Option<u32>,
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
                (ToolRef::None, ToolLink::Result(back(call.back).map(|back| CallRef { back, ..call })))
            }
            ToolLink::Result(None) | ToolLink::None => (ToolRef::None, part.tool),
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

impl Switch {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.to_seq);
        out.count(self.call_ids.len());
        for ((seq, part), digest) in &self.call_ids {
            out.varint(*seq);
            out.varint((*part).into());
            out.fixed_u64(*digest);
        }
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Switch, CodecError> {
        let (to_seq, count) = (input.varint()?, input.count()?);
        let call_ids = (0..count).map(|_| Ok(((input.varint()?, input.varint_u32()?), input.fixed_u64()?)));
        Ok(Switch { to_seq, call_ids: call_ids.collect::<Result<_, CodecError>>()? })
    }
}
