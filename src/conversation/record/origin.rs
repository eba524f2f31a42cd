//! What the record of a fork says about its source, and what it still lacks.

use std::iter::StepBy;
use std::ops::Range;

use super::runs::{EVENT_RUN, MAX_COUNT};
use crate::codec::{CodecError, Reader, Writer};
use crate::id::IdDigest;
use crate::{Conversation, ConversationId};

/// What a fork is a copy of.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ForkSource {
    pub reference: SourceRef,
    /// The last event that is copied.
    pub at_seq: u64,
}

/// How a fork refers to its source.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum SourceRef {
    /// By the source's id. No longer proposed, but found in data that nodes of protocol 4 wrote. A planned
    /// fork also has this form until its pin is filled in.
    Id {
        id: ConversationId,
        /// The first version of the source's generation. It differs if the id was erased and created again.
        first_version: u64,
    },
    /// By the source's Raft group, and the numbers of pins on the source.
    Pin {
        group: u16,
        /// The first pin of the source's generation, which identifies that generation.
        first_pin: u64,
        pin: u64,
    },
}

impl ForkSource {
    /// Whether both mean the same events of the same conversation. `pin` is ignored, because each fork
    /// request gets its own pin, even a retry.
    fn is_same(&self, other: &ForkSource) -> bool {
        let sources_are_same = match (&self.reference, &other.reference) {
            (
                SourceRef::Pin { group, first_pin, .. },
                SourceRef::Pin { group: other_group, first_pin: other_first, .. },
            ) => (group, first_pin) == (other_group, other_first),
            (reference, other) => reference == other,
        };
        sources_are_same && self.at_seq == other.at_seq
    }
}

/// What a fork lacks of its source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Uncopied {
    /// The records of events before this seq, which begins a run.
    pub records_before: u64,
    /// The bodies of events before this seq.
    pub bodies_before: u64,
    /// Redactions after this version of the source are not copied yet.
    pub erased_after: u64,
}

impl Uncopied {
    pub const NOTHING: Uncopied = Uncopied { records_before: 1, bodies_before: 1, erased_after: 0 };
}

/// Where a conversation comes from, if it is a fork.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The fork has a reference to its source. An id is kept only until copying has finished, but a reference
    /// by pin is kept permanently.
    Known { source: ForkSource, uncopied: Uncopied },
    /// Nothing is missing. The source's id is not kept, since the source may be erased.
    Forgotten { source: IdDigest, at_seq: u64 },
}

impl Origin {
    pub(crate) fn new(source: &ForkSource, uncopied: Uncopied) -> Origin {
        let is_copied = (uncopied.records_before, uncopied.bodies_before) == (1, 1);
        match &source.reference {
            SourceRef::Id { id, .. } if is_copied => {
                Origin::Forgotten { source: id.digest(), at_seq: source.at_seq }
            }
            _ => {
                let uncopied = if is_copied { Uncopied::NOTHING } else { uncopied };
                Origin::Known { source: source.clone(), uncopied }
            }
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let id = match self {
            Origin::Known { source: ForkSource { reference: SourceRef::Id { id, .. }, .. }, .. } => {
                id.as_str().len()
            }
            _ => 0,
        };
        size_of::<Origin>() + id
    }
}

impl Conversation {
    /// The source, if this is a fork that has not finished copying.
    pub fn copied_from(&self) -> Option<&ForkSource> {
        match self.generation.origin.as_deref() {
            Some(Origin::Known { source, uncopied }) if *uncopied != Uncopied::NOTHING => Some(source),
            _ => None,
        }
    }

    pub(crate) fn uncopied(&self) -> Uncopied {
        match self.generation.origin.as_deref() {
            Some(Origin::Known { uncopied, .. }) => *uncopied,
            _ => Uncopied::NOTHING,
        }
    }

    /// The last event that a fork has from its source. `None` for other conversations, and after a restore.
    pub(crate) fn forked_at(&self) -> Option<u64> {
        self.generation.origin.as_deref().map(|origin| match origin {
            Origin::Known { source, .. } => source.at_seq,
            Origin::Forgotten { at_seq, .. } => *at_seq,
        })
    }

    /// If the conversation is a fork that knows its source by a pin: the source's group, and the pin.
    pub(crate) fn source_pin(&self) -> Option<(u16, u64)> {
        match self.generation.origin.as_deref() {
            Some(Origin::Known {
                source: ForkSource { reference: SourceRef::Pin { group, pin, .. }, .. },
                ..
            }) => Some((*group, *pin)),
            _ => None,
        }
    }

    /// Whether it is a fork that does not have the records of all its events yet.
    pub fn lacks_records(&self) -> bool {
        self.uncopied().records_before > 1
    }

    pub(crate) fn is_fork_of(&self, other: &ForkSource) -> bool {
        match (self.generation.origin.as_deref(), &other.reference) {
            (Some(Origin::Known { source, .. }), _) => source.is_same(other),
            (Some(Origin::Forgotten { .. }), SourceRef::Id { id, .. }) => {
                self.was_fork_of(id.digest(), other.at_seq)
            }
            _ => false,
        }
    }

    /// Whether it is a copy of the first `at_seq` events of a conversation with this id, and has forgotten
    /// that id since.
    pub fn was_fork_of(&self, source: IdDigest, at_seq: u64) -> bool {
        self.generation.origin.as_deref() == Some(&Origin::Forgotten { source, at_seq })
    }

    /// The seqs of the events whose records are present. A fork receives the oldest records later.
    pub fn recorded_seqs(&self) -> Range<u64> {
        self.uncopied().records_before..self.last_seq + 1
    }

    /// The first seq of each full run of messages that is present.
    pub fn event_runs(&self) -> StepBy<Range<u64>> {
        let end = 1 + self.full_event_runs() * EVENT_RUN;
        (self.uncopied().records_before..end).step_by(EVENT_RUN as usize)
    }
}

impl ForkSource {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        match &self.reference {
            SourceRef::Id { id, first_version } => {
                out.bytes(id.as_str().as_bytes());
                out.varint(*first_version);
            }
            SourceRef::Pin { group, first_pin, pin } => {
                out.bytes(b"");
                out.raw(&group.to_le_bytes());
                out.varint(*first_pin);
                out.varint(*pin);
            }
        }
        out.varint(self.at_seq);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<ForkSource, CodecError> {
        let reference = match input.id_unless_empty()? {
            Some(id) => SourceRef::Id { id, first_version: input.varint()? },
            None => {
                SourceRef::Pin { group: input.fixed_u16()?, first_pin: input.varint()?, pin: input.varint()? }
            }
        };
        let at_seq = input.varint()?;
        let is_too_high =
            matches!(reference, SourceRef::Id { first_version, .. } if first_version > MAX_COUNT);
        if at_seq > MAX_COUNT || is_too_high {
            return Err(CodecError::Invalid("source of a fork"));
        }
        Ok(ForkSource { reference, at_seq })
    }
}

const KNOWN: u8 = 0;
const FORGOTTEN: u8 = 1;

impl Origin {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        match self {
            Origin::Known { source, uncopied } => {
                out.u8(KNOWN);
                source.write_to(out);
                uncopied.write_to(out);
            }
            Origin::Forgotten { source, at_seq } => {
                out.u8(FORGOTTEN);
                out.raw(source);
                out.varint(*at_seq);
            }
        }
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Origin, CodecError> {
        Ok(match input.u8()? {
            KNOWN => {
                Origin::Known { source: ForkSource::read_from(input)?, uncopied: Uncopied::read_from(input)? }
            }
            FORGOTTEN => Origin::Forgotten { source: input.digest()?, at_seq: input.varint()? },
            other => return Err(CodecError::UnknownOrdinal { what: "origin", value: other.into() }),
        })
    }
}

impl Uncopied {
    pub(crate) fn write_to(self, out: &mut Writer) {
        out.varint(self.records_before);
        out.varint(self.bodies_before);
        out.varint(self.erased_after);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Uncopied, CodecError> {
        Ok(Uncopied {
            records_before: read_seq(input)?,
            bodies_before: read_seq(input)?,
            erased_after: input.varint()?,
        })
    }
}

pub(crate) fn read_seq(input: &mut Reader) -> Result<u64, CodecError> {
    match input.varint()? {
        seq @ 1..=MAX_COUNT => Ok(seq),
        _ => Err(CodecError::Invalid("seq")),
    }
}
