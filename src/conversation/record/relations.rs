//! Relations record what the order of the log cannot show: that events are copies of earlier ones, that a
//! reply was written side by side with the one before it, that a message edits another, or that a rewound
//! message version was removed.
//!
//! An event that is not a copy is an *original*. An original and its copies are the *instances* of one
//! message. A message has a *node* in the [tree](super::tree) for each chat that has led to it:
//!
//! ```text
//! 1  user       Plan Rom.          1 ── 2      nodes: 2 and 4
//! 2  assistant  The Forum.         3 ── 4      instances of one message: 2, 4 and 6
//! 3  user       Plan Rome.         an edit of 1, which keeps the reply
//! 4  moved, of 2
//! 5  copy of 1                     a switch back
//! 6  copy of 2
//! ```

use serde::{Deserialize, Serialize};

use super::gaps::Gaps;
use super::history::Log;
use super::runs::{ChangeKind, History, HistoryError, MAX_COUNT};
use crate::codec::{CodecError, Reader, Writer};
use crate::{Conversation, ConversationId};

/// How the events from `from_seq` to `to_seq` relate to earlier ones. Nodes exchange it, so the names must
/// not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Relation {
    pub kind: RelationKind,
    pub from_seq: u64,
    pub to_seq: u64,
    pub of_seq: u64,
}

/// The ordinals are persisted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RelationKind {
    /// The events are copies of consecutive nodes, beginning with `of_seq`.
    Copy = 0,
    /// The events are a reply that was written side by side with the reply that begins at `of_seq`.
    Alternative = 1,
    /// The events are copies of consecutive originals, beginning with `of_seq`. They follow other messages
    /// than their originals do, so they are new nodes.
    Moved = 2,
    /// The events were rewound earlier, and now belong to no branch. `of_seq` equals `from_seq`.
    Removed = 3,
    /// The single event has replaced the node `of_seq` in place. Both are message versions, although they
    /// have the same ID.
    Edited = 4,
}

impl RelationKind {
    const ALL: [RelationKind; 5] = [Self::Copy, Self::Alternative, Self::Moved, Self::Removed, Self::Edited];

    pub fn name(self) -> &'static str {
        match self {
            RelationKind::Copy => "copy",
            RelationKind::Alternative => "alternative",
            RelationKind::Moved => "moved",
            RelationKind::Removed => "removed",
            RelationKind::Edited => "edited",
        }
    }

    pub fn named(name: &str) -> Option<RelationKind> {
        RelationKind::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

impl Relation {
    /// Whether it refers only to earlier events, so that following relations always ends.
    pub fn is_valid(&self) -> bool {
        let Relation { from_seq, to_seq, of_seq, .. } = *self;
        let is_range = 0 < of_seq && of_seq <= from_seq && from_seq <= to_seq && to_seq <= MAX_COUNT;
        is_range
            && match self.kind {
                RelationKind::Copy | RelationKind::Moved => self.last_named() < from_seq,
                RelationKind::Alternative => of_seq < from_seq,
                RelationKind::Removed => of_seq == from_seq,
                RelationKind::Edited => of_seq < from_seq && from_seq == to_seq,
            }
    }

    pub fn is_copy(&self) -> bool {
        matches!(self.kind, RelationKind::Copy | RelationKind::Moved)
    }

    /// Whether the events are new [forms](super::identity) of earlier messages: copies or an edit.
    pub(crate) fn repeats(&self) -> bool {
        self.is_copy() || self.kind == RelationKind::Edited
    }

    pub(crate) fn is_alternative(&self) -> bool {
        self.kind == RelationKind::Alternative
    }

    /// The last event that the relation refers to: the source of its last copy.
    pub fn last_named(&self) -> u64 {
        self.of_seq + (self.to_seq - self.from_seq)
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.u8(self.kind as u8);
        [self.from_seq, self.to_seq, self.of_seq].into_iter().for_each(|seq| out.varint(seq));
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Relation, CodecError> {
        let ordinal = input.u8()?;
        let unknown = CodecError::UnknownOrdinal { what: "relation", value: ordinal.into() };
        let kind = *RelationKind::ALL.get(usize::from(ordinal)).ok_or(unknown)?;
        let relation =
            Relation { kind, from_seq: input.varint()?, to_seq: input.varint()?, of_seq: input.varint()? };
        if relation.is_valid() { Ok(relation) } else { Err(CodecError::Invalid("relation")) }
    }
}

/// The relations of a conversation, sorted by seq. No event has two. Removals are not included, because the
/// tree tracks them.
#[derive(Clone, Debug, Default)]
pub struct Relations(pub(crate) Vec<Relation>);

impl Relations {
    pub(crate) fn add(&mut self, relation: Relation) {
        if relation.kind != RelationKind::Removed {
            self.0.push(relation);
        }
    }

    /// The relations of the events from `seq` on.
    pub(crate) fn since(&self, seq: u64) -> &[Relation] {
        &self.0[self.0.partition_point(|relation| relation.to_seq < seq)..]
    }

    pub(crate) fn at(&self, seq: u64) -> Option<&Relation> {
        self.since(seq).first().filter(|relation| relation.from_seq <= seq)
    }

    /// The event that `seq` is a copy of by a relation of this kind. Otherwise `seq`.
    fn source(&self, kind: RelationKind, seq: u64) -> u64 {
        self.at(seq).filter(|at| at.kind == kind).map_or(seq, |copy| copy.of_seq + (seq - copy.from_seq))
    }

    /// `seq`, and then its copies of this kind.
    fn with_copies(&self, kind: RelationKind, seq: u64) -> impl DoubleEndedIterator<Item = u64> {
        let has_it =
            move |copy: &&Relation| copy.kind == kind && (copy.of_seq..=copy.last_named()).contains(&seq);
        let copies =
            self.since(seq).iter().filter(has_it).map(move |copy| copy.from_seq + (seq - copy.of_seq));
        std::iter::once(seq).chain(copies)
    }

    /// These nodes, and all events that are copies of them.
    pub(crate) fn events_of(&self, nodes: &Gaps) -> Vec<(u64, u64)> {
        let copies = self.0.iter().filter(|relation| relation.kind == RelationKind::Copy);
        let copies = copies.flat_map(|copy| copied_ranges(copy, nodes));
        let mut ranges = Vec::from_iter(copies.chain(nodes.ranges().iter().copied()));
        ranges.sort_unstable();
        ranges
    }

    /// The node of an event, which may be the event itself.
    pub(crate) fn node(&self, seq: u64) -> u64 {
        self.source(RelationKind::Copy, seq)
    }

    /// The original of an event, which may be the event itself.
    pub fn original(&self, seq: u64) -> u64 {
        self.source(RelationKind::Moved, self.node(seq))
    }

    /// Whether an event's message has replaced another in place.
    pub(crate) fn is_edit(&self, seq: u64) -> bool {
        self.at(self.original(seq)).is_some_and(|relation| relation.kind == RelationKind::Edited)
    }

    /// The messages that have replaced an event's message in place, oldest first.
    pub(crate) fn edits_of(&self, seq: u64) -> impl DoubleEndedIterator<Item = u64> {
        let original = self.original(seq);
        let edits = self.since(original).iter().filter(|relation| relation.kind == RelationKind::Edited);
        edits.filter(move |edit| self.original(edit.of_seq) == original).map(|edit| edit.from_seq)
    }

    /// Whether an edit or a sync has changed an event's message, or what precedes it, since it was written.
    pub(crate) fn is_rewritten(&self, seq: u64) -> bool {
        self.node(seq) != self.original(seq) || self.is_edit(seq)
    }

    /// All nodes of an event's message, oldest first.
    pub(crate) fn nodes(&self, seq: u64) -> impl DoubleEndedIterator<Item = u64> {
        self.with_copies(RelationKind::Moved, self.original(seq))
    }

    /// The events of an event's node, oldest first.
    pub(crate) fn of_node(&self, seq: u64) -> impl DoubleEndedIterator<Item = u64> {
        self.with_copies(RelationKind::Copy, self.node(seq))
    }

    pub(crate) fn newest_of_node(&self, seq: u64) -> u64 {
        self.of_node(seq).next_back().unwrap_or(seq)
    }
}

/// The copies that a relation makes of the events in a set.
pub(super) fn copied_ranges(copy: &Relation, set: &Gaps) -> impl Iterator<Item = (u64, u64)> {
    let first = copy.of_seq;
    let last = copy.last_named();
    let offset = copy.from_seq - copy.of_seq;
    let overlapping = set.since(first).iter().take_while(move |(from, _)| *from <= last);
    overlapping.map(move |(from, to)| (first.max(*from) + offset, last.min(*to) + offset))
}

impl<'a> Log<'a> {
    pub(crate) fn relations(self) -> Result<&'a Relations, HistoryError> {
        self.conversation.relations(self.id, self.history)
    }
}

impl Conversation {
    /// The conversation's relations. They are read from the changes once, and then cached.
    pub fn relations(&self, id: &ConversationId, history: &dyn History) -> Result<&Relations, HistoryError> {
        let Some(annotations) = self.annotations.as_ref().filter(|annotations| annotations.has_relations)
        else {
            return Ok(const { &Relations(Vec::new()) });
        };
        annotations.relations.get_or_find(|| {
            let mut found = Relations::default();
            for change in Log::new(self, id, history).changes(..)? {
                if let ChangeKind::Related(relation) = change?.1.kind {
                    found.add(relation);
                }
            }
            Ok(found)
        })
    }
}
