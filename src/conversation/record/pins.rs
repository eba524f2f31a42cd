//! Pins say which forks still copy from a conversation.
//!
//! A pin begins before its fork is created, and ends when the fork has copied everything or is erased. Until
//! then the source is kept, even if it is erased: it is then *hidden*, so that only its forks still see it.
//!
//! Source and fork often belong to different groups, and to different nodes. If one of them is erased, only
//! the nodes of its own group wipe their files. So the other group must never store its id. That group stores
//! the group number and the pin's number instead, which identify the conversation (see `due`).

use super::origin::{ForkSource, SourceRef};
use crate::codec::{CodecError, Reader, Writer};
use crate::{Conversation, ConversationId};

/// Maximum number of forks that copy from one conversation at the same time.
pub const MAX_PINS: usize = 64;

/// Says that a fork still copies from a conversation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ForkPin {
    pub fork: ForkRef,
    /// The last event that is copied.
    pub at_seq: u64,
    /// The Raft index of the entry that began the pin, or the time in ms if the fork is known by its id. Each
    /// fork request gets its own pin, so that no request ends another's.
    pub number: u64,
}

/// How a source refers to its fork.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ForkRef {
    /// By the fork's id. No longer proposed, but found in data that nodes of protocol 4 wrote.
    Id(ConversationId),
    /// The group that the fork is in, or will be in.
    In(u16),
}

impl ForkRef {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        match self {
            ForkRef::Id(id) => out.bytes(id.as_str().as_bytes()),
            ForkRef::In(group) => {
                out.bytes(b"");
                out.raw(&group.to_le_bytes());
            }
        }
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<ForkRef, CodecError> {
        Ok(match input.id_unless_empty()? {
            Some(id) => ForkRef::Id(id),
            None => ForkRef::In(input.fixed_u16()?),
        })
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            ForkRef::Id(id) => id.as_str().len(),
            ForkRef::In(_) => 0,
        }
    }
}

impl ForkPin {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        self.fork.write_to(out);
        out.varint(self.at_seq);
        out.varint(self.number);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<ForkPin, CodecError> {
        Ok(ForkPin { fork: ForkRef::read_from(input)?, at_seq: input.varint()?, number: input.varint()? })
    }
}

impl Conversation {
    /// The forks that still copy from this conversation.
    pub fn pins(&self) -> &[ForkPin] {
        &self.generation.pins
    }

    /// The reference by which the fork of `pin` identifies this conversation. `id` and `group` are this
    /// conversation's.
    pub fn source_of(&self, pin: &ForkPin, id: &ConversationId, group: u16) -> ForkSource {
        let reference = match pin.fork {
            ForkRef::Id(_) => SourceRef::Id { id: id.clone(), first_version: self.first_version() },
            ForkRef::In(_) => SourceRef::Pin { group, first_pin: self.generation.first_pin, pin: pin.number },
        };
        ForkSource { reference, at_seq: pin.at_seq }
    }

    /// Whether it is erased, and only stays for the forks that copy from it.
    pub fn is_hidden(&self) -> bool {
        self.generation.hidden.is_some()
    }

    /// The Raft index of the entry that has erased it, if it is hidden.
    pub fn hidden_by(&self) -> Option<u64> {
        self.generation.hidden.map(|hidden| hidden.index)
    }
}
