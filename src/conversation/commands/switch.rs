//! Makes another branch of the [tree](crate::record::tree) the transcript.
//!
//! A switch rewinds to where the two branches diverge, and appends [copies](super::copies) of the rest of the
//! new branch. So readers need to know only rewinds and appends.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::apply::{Applying, ChangeTo, Effects};
use super::copies::{COPIES_MAX, Copier, FromBodies};
use super::outcome::{Outcome, Written};
use super::plan::Plan;
use super::remove::Along;
use crate::codec::{CodecError, Reader, Writer};
use crate::messages::codec::FrameLocation;
use crate::messages::message::{Location, ToolLink};
use crate::record::rejection::{Rejection, Stopped};
use crate::record::relations::{Relation, RelationKind, Relations};
use crate::record::runs::ChangeKind;
use crate::record::transcript::Transcript;
use crate::record::tree::{Span, spans};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Switch {
    /// An event of the branch.
    pub to_seq: u64,
    /// Data that the proposer has read from the bodies of the branch's newest events.
    pub from_bodies: FromBodies,
    /// Whether the switch avoids restoring an old revision of a reply whose tool calls have progressed since.
    /// Switches of peer protocol 10 lack this rule, and carry no trimmed bodies.
    pub knows_revisions: bool,
}

/// A branch whose events can be found by their position in it, counted from 0.
struct Path {
    /// The branch's spans, each with the position of its first event.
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
        Some(Span { seq: span.seq + passed, node: span.node + passed, len: span.len - passed })
    }

    fn position_of(&self, seq: u64) -> Option<u64> {
        let (first, span) = self.spans[..self.spans.partition_point(|(_, span)| span.seq <= seq)].last()?;
        (seq - span.seq < span.len).then(|| first + (seq - span.seq))
    }

    /// The length of the common prefix of two branches, in messages.
    fn common(&self, other: &Path) -> u64 {
        let mut common = 0;
        while let Some((own, other)) = self.span_from(common).zip(other.span_from(common))
            && own.node == other.node
        {
            common += own.len.min(other.len);
        }
        common
    }
}

impl ChangeTo<'_> {
    /// Applies a switch. The outcome has the seq that the target event has in the transcript afterwards.
    pub(crate) fn switch(&mut self, switch: &Switch) -> Result<Effects, Stopped> {
        let redacted = switch.from_bodies.redacted_since(self.log())?;
        let effects = match self.plan_switch(switch) {
            Ok((plan, seq)) => {
                let effects = self.carry_out(plan, &[]);
                Effects { outcome: self.wrote(seq, effects.changed).outcome, ..effects }
            }
            Err(stopped) => stopped.effects()?,
        };
        Ok(self.repeating(redacted, effects))
    }

    fn plan_switch(&self, switch: &Switch) -> Result<(Plan, u64), Stopped> {
        let Applying { command, outside, .. } = *self.entry;
        let id = &command.id;
        let conversation = &*self.conversation;
        self.entry.check_guard(Some(conversation))?;
        self.may_write(None)?;
        self.has_event(switch.to_seq)?;
        let mut copier = Copier::new(self, &switch.from_bodies, false)?;
        let tree = conversation.tree(id, outside)?;
        let relations = conversation.relations(id, outside)?;
        let later_revision = if switch.knows_revisions { tree.later_revision(switch.to_seq)? } else { None };
        let to_seq = later_revision.unwrap_or(switch.to_seq);
        let branch = tree.branch(to_seq);
        let target = Path::new(&branch, relations);
        let current = Path::new(&self.log().transcript()?, relations);
        let common = target.common(&current);
        self.limit_copies(target.len - common > COPIES_MAX)?;
        let first_copy = conversation.last_seq + 1;
        // Where an event of the branch is after the switch.
        let moved = |seq: u64| match target.position_of(seq)? {
            position if position < common => Some(current.span_from(position)?.seq),
            position => Some(first_copy + (position - common)),
        };
        let Some(seq) = moved(relations.newest_of_node(to_seq)) else {
            let message = format!("event {} was removed by a compaction", switch.to_seq);
            return Err(Rejection::InvalidRange { message, covering: None }.into());
        };

        let has_revisions =
            switch.knows_revisions && common < target.len && conversation.events_with_id() > 0;
        let later_revisions = if has_revisions { tree.later_revisions()? } else { BTreeMap::new() };
        let mut plan = Plan::new(conversation);
        while let Some(span) = target.span_from(common + (plan.next_seq() - first_copy)) {
            let seqs = span.seq..span.seq + span.len;
            self.check_revisions(&later_revisions, seqs.clone())?;
            copier.copy(&mut plan, seqs, |seq| (RelationKind::Copy, relations.node(seq)), moved)?;
        }
        let keeps = common.checked_sub(1).and_then(|last| current.span_from(last)).map_or(0, |last| last.seq);
        plan.rewound = self.rewound_after(Some(keeps))?;
        let changed = plan.rewound.is_some() || common < target.len;
        // An open reply that began before the target event would be appended to the branch, although the
        // client has chosen another reply there.
        let rival = conversation
            .replies
            .oldest_open_version()
            .map(|began| self.log().last_seq_at(began))
            .transpose()?;
        if changed || rival.is_some_and(|after_seq| after_seq < seq) {
            self.check_no_reply(Some(keeps))?;
        }
        Ok((plan, seq))
    }

    /// Rejects if a message with tool calls was stored again since, on any branch. Its old revision may wait
    /// for an approval that was given, and the tool would run twice.
    fn check_revisions(&self, later_revisions: &BTreeMap<u64, u64>, seqs: Range<u64>) -> Result<(), Stopped> {
        let relations = self.log().relations()?;
        let mut events = self.log().events();
        for seq in seqs {
            if let Some(later) = later_revisions.get(&relations.original(seq))
                && events
                    .get(seq)?
                    .parts
                    .listed()
                    .unwrap_or_default()
                    .iter()
                    .any(|part| part.tool == ToolLink::Call)
            {
                let message = format!(
                    "this branch has event {seq}, whose tool calls have gone further since: switch to {later}, \
                     and edit the messages that should differ"
                );
                return Err(Rejection::InvalidRange { message, covering: None }.into());
            }
        }
        Ok(())
    }

    /// Records a relation. One that is known changes nothing.
    pub(crate) fn relate(&mut self, relation: Relation) -> Result<Effects, Stopped> {
        self.may_write(None)?;
        self.has_event(relation.to_seq)?;
        if relation.kind == RelationKind::Removed && self.rules().follows_copies() {
            return self.remove_versions(relation, Along::Texts);
        }
        let is_known = match relation.kind {
            RelationKind::Removed => self.check_removal(relation)?,
            _ => self.check_order(relation)?,
        };
        let full_changes = if is_known { Vec::new() } else { self.record(ChangeKind::Related(relation)) };
        Ok(Effects { full_changes, ..self.wrote(relation.from_seq, !is_known) })
    }

    /// Rejects a relation that is out of order, or that refers to a copy. Returns whether it is recorded
    /// already.
    fn check_order(&self, relation: Relation) -> Result<bool, Stopped> {
        let known = self.log().relations()?;
        if known.at(relation.from_seq) == Some(&relation) {
            return Ok(true);
        }
        let last_named = if relation.is_copy() { relation.last_named() } else { relation.of_seq };
        let mut named = known.since(relation.of_seq).iter().take_while(|other| other.from_seq <= last_named);
        // A moved message is a node, but not an original. So a copy may refer to it, but another move may
        // not.
        let is_wrong = |named: &Relation| {
            named.kind == RelationKind::Copy || named.is_copy() && relation.kind == RelationKind::Moved
        };
        if !known.since(relation.from_seq).is_empty() || named.any(is_wrong) {
            let message = "relations must be recorded in order, and name originals".to_owned();
            return Err(Rejection::InvalidRange { message, covering: None }.into());
        }
        Ok(false)
    }

    /// Rejects if the transcript has one of the messages. Returns whether all are removed already.
    pub(super) fn check_removal(&self, Relation { from_seq, to_seq, .. }: Relation) -> Result<bool, Stopped> {
        let Applying { command, outside, .. } = *self.entry;
        let tree = self.conversation.tree(&command.id, outside)?;
        let relations = self.conversation.relations(&command.id, outside)?;
        let originals: BTreeSet<u64> = (from_seq..=to_seq).map(|seq| relations.original(seq)).collect();
        let transcript = self.log().transcript()?;
        if let Some(seq) = transcript.after(0).find(|seq| originals.contains(&relations.original(*seq))) {
            let message = format!("the transcript has one of these messages as event {seq}: remove that one");
            return Err(Rejection::InvalidRange { message, covering: None }.into());
        }
        Ok((from_seq..=to_seq).all(|seq| tree.is_removed(seq)))
    }

    /// The outcome of a command that is about one event.
    pub(crate) fn wrote(&self, seq: u64, changed: bool) -> Effects {
        let version = self.conversation.version();
        let written =
            Written { seqs: vec![seq], token_counts: vec![0], version, created: false, deduped: !changed };
        Effects { changed, ..Effects::of(Outcome::Written(written)) }
    }
}

impl Switch {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.to_seq);
        self.from_bodies.write_to(out, self.knows_revisions);
    }

    pub(crate) fn read_from(
        input: &mut Reader,
        knows_revisions: bool,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<Switch, CodecError> {
        let to_seq = input.varint()?;
        Ok(Switch {
            to_seq,
            from_bodies: FromBodies::read_from(input, knows_revisions, base, locations)?,
            knows_revisions,
        })
    }
}
