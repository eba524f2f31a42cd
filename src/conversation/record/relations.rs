//! What the order of the log cannot show: that events are copies of earlier ones, or that a reply was written
//! side by side with the one before it.
//!
//! An event that is not a copy is an *original*. An original and its copies are the *instances* of one
//! message.

use serde::{Deserialize, Serialize};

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
    /// They are copies of as many originals from `of_seq` on.
    Copy = 0,
    /// They are a reply that was written side by side with the one that begins at `of_seq`.
    Alternative = 1,
}

impl RelationKind {
    pub fn name(self) -> &'static str {
        match self {
            RelationKind::Copy => "copy",
            RelationKind::Alternative => "alternative",
        }
    }
}

impl Relation {
    /// Whether it refers only to earlier events, so that following relations always ends.
    pub fn is_valid(&self) -> bool {
        let Relation { from_seq, to_seq, of_seq, .. } = *self;
        let is_ordered = 0 < of_seq && of_seq < from_seq && from_seq <= to_seq && to_seq <= MAX_COUNT;
        is_ordered && (!self.is_copy() || self.last_original() < from_seq)
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.kind == RelationKind::Copy
    }

    /// The original of the last copy.
    pub(crate) fn last_original(&self) -> u64 {
        self.of_seq + (self.to_seq - self.from_seq)
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.u8(self.kind as u8);
        [self.from_seq, self.to_seq, self.of_seq].into_iter().for_each(|seq| out.varint(seq));
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Relation, CodecError> {
        let kind = match input.u8()? {
            0 => RelationKind::Copy,
            1 => RelationKind::Alternative,
            other => return Err(CodecError::UnknownOrdinal { what: "relation", value: other.into() }),
        };
        let relation =
            Relation { kind, from_seq: input.varint()?, to_seq: input.varint()?, of_seq: input.varint()? };
        if relation.is_valid() { Ok(relation) } else { Err(CodecError::Invalid("relation")) }
    }
}

/// All relations of a conversation, by position. No event has two.
#[derive(Clone, Debug, Default)]
pub struct Relations(pub(crate) Vec<Relation>);

impl Relations {
    /// The relations of the events from `seq` on.
    pub(crate) fn since(&self, seq: u64) -> &[Relation] {
        &self.0[self.0.partition_point(|relation| relation.to_seq < seq)..]
    }

    pub(crate) fn at(&self, seq: u64) -> Option<&Relation> {
        self.since(seq).first().filter(|relation| relation.from_seq <= seq)
    }

    /// The original of an event, which may be the event itself.
    pub fn original(&self, seq: u64) -> u64 {
        self.at(seq).filter(|at| at.is_copy()).map_or(seq, |copy| copy.of_seq + (seq - copy.from_seq))
    }

    /// All instances of an event's message, oldest first.
    pub fn instances(&self, seq: u64) -> Vec<u64> {
        let original = self.original(seq);
        let has_it =
            |copy: &&Relation| copy.is_copy() && (copy.of_seq..=copy.last_original()).contains(&original);
        let copies = self.since(original).iter().filter(has_it);
        let copies = copies.map(|copy| copy.from_seq + (original - copy.of_seq));
        std::iter::once(original).chain(copies).collect()
    }

    pub(crate) fn newest_instance(&self, seq: u64) -> u64 {
        self.instances(seq).pop().unwrap_or(seq)
    }
}

impl Conversation {
    /// They are found in the changes, once, and then kept in memory.
    pub fn relations(&self, id: &ConversationId, history: &dyn History) -> Result<&Relations, HistoryError> {
        let Some(annotations) = self.annotations.as_ref().filter(|annotations| annotations.has_relations)
        else {
            return Ok(const { &Relations(Vec::new()) });
        };
        annotations.relations.get_or_find(|| {
            let mut found = Vec::new();
            for change in Log::new(self, id, history).changes(..)? {
                if let ChangeKind::Related(relation) = change?.1.kind {
                    found.push(relation);
                }
            }
            Ok(Relations(found))
        })
    }
}
