//! The state of one *generation* of a conversation's id: its life from a creation to an erasure. Many
//! conversations have only the defaults: they are the first under their id, do not expire, are not involved
//! in a fork, and have no message ids.
//!
//! Versions in a record count from 0 in every generation. `first_version` is added wherever one leaves the
//! record, and taken off wherever one enters it.

use super::origin::Origin;
use super::pins::{ForkPin, MAX_PINS};
use super::runs::MAX_COUNT;
use super::times::{Expiry, RetentionKeys};
use crate::Conversation;
use crate::codec::{CodecError, Reader, Writer, read_some, write_some};

const NO_EXPIRY: u8 = 0;
const OWN_EXPIRY: u8 = 1;
/// The expiry is an operator's retention period. Added in peer protocol 20.
const RETENTION_PERIOD: u8 = 2;
/// A retention period, followed by its keys. Added in peer protocol 21.
const RETENTION_PERIOD_WITH_KEYS: u8 = 3;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Generation {
    /// The version of the creation, as it is counted outside the record. Above all versions of earlier
    /// generations.
    pub(crate) first_version: u64,
    pub(crate) expiry: Option<Expiry>,
    /// Set if `expiry` is an operator's retention period, and not the application's own.
    pub(crate) retention: Option<RetentionKeys>,
    /// The forks that still copy from this conversation, in order. At most [`MAX_PINS`].
    pub(crate) pins: Vec<ForkPin>,
    /// The number of the first pin whose fork is not known by its id, or 0. Forks identify this generation by
    /// that number.
    pub(crate) first_pin: u64,
    /// Set if the conversation is a fork.
    pub(crate) origin: Option<Box<Origin>>,
    /// Set if the conversation is erased, but some fork still needs it.
    pub(crate) hidden: Option<Hidden>,
    /// Number of events with an id of their own. The store has the ids.
    pub(crate) events_with_id: u64,
}

impl Generation {
    /// `first_version` comes first, so that [`Conversation::peek`] finds it. `first_pin` is left out: older
    /// formats lack it.
    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.first_version);
        match (&self.expiry, &self.retention) {
            (None, _) => out.u8(NO_EXPIRY),
            (Some(expiry), Some(keys)) if !keys.is_empty() => {
                out.u8(RETENTION_PERIOD_WITH_KEYS);
                expiry.write_to(out);
                keys.write_to(out);
            }
            (Some(expiry), retention) => {
                out.u8(if retention.is_some() { RETENTION_PERIOD } else { OWN_EXPIRY });
                expiry.write_to(out);
            }
        }
        out.count(self.pins.len());
        self.pins.iter().for_each(|pin| pin.write_to(out));
        write_some(out, &self.origin, |out, origin| origin.write_to(out));
        write_some(out, &self.hidden, |out, hidden| hidden.write_to(out));
        out.varint(self.events_with_id);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Generation, CodecError> {
        let first_version = Generation::read_first_version(input)?;
        let (expiry, retention) = match input.u8()? {
            NO_EXPIRY => (None, None),
            OWN_EXPIRY => (Some(Expiry::read_from(input)?), None),
            RETENTION_PERIOD => (Some(Expiry::read_from(input)?), Some(RetentionKeys::default())),
            RETENTION_PERIOD_WITH_KEYS => {
                (Some(Expiry::read_from(input)?), Some(RetentionKeys::read_from(input)?))
            }
            other => return Err(CodecError::UnknownOrdinal { what: "expiry", value: other.into() }),
        };
        let count = input.count()?;
        if count > MAX_PINS {
            return Err(CodecError::Invalid("number of pins"));
        }
        let pins = (0..count).map(|_| ForkPin::read_from(input)).collect::<Result<Vec<_>, _>>()?;
        if !pins.windows(2).all(|pair| pair[0] < pair[1]) {
            return Err(CodecError::Invalid("order of pins"));
        }
        let origin = read_some(input, |input| Origin::read_from(input).map(Box::new))?;
        let hidden = read_some(input, Hidden::read_from)?;
        let events_with_id = input.varint()?;
        Ok(Generation {
            first_version,
            expiry,
            retention,
            pins,
            first_pin: 0,
            origin,
            hidden,
            events_with_id,
        })
    }

    pub(crate) fn read_first_version(input: &mut Reader) -> Result<u64, CodecError> {
        match input.varint()? {
            first_version if first_version <= MAX_COUNT => Ok(first_version),
            _ => Err(CodecError::Invalid("first version")),
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let origin = self.origin.as_ref().map_or(0, |origin| origin.heap_bytes());
        let forks: usize = self.pins.iter().map(|pin| pin.fork.heap_bytes()).sum();
        let keys = self.retention.as_ref().map_or(0, RetentionKeys::heap_bytes);
        self.pins.capacity() * size_of::<ForkPin>() + forks + origin + keys
    }
}

impl Conversation {
    /// The version of the conversation's creation. It is not 0 if the id had an earlier generation.
    pub fn first_version(&self) -> u64 {
        self.generation.first_version
    }

    /// Whether the conversation has not been erased since this version. The version may lie ahead, because a
    /// restore lowers versions.
    pub fn exists_since(&self, version: u64) -> bool {
        !self.is_hidden() && self.first_version() <= version
    }

    /// Converts an internal version, which counts from 0 in each generation, to the version that clients see.
    pub(crate) fn outer(&self, version: u64) -> u64 {
        self.generation.first_version.saturating_add(version)
    }

    /// Converts a version that clients see to the record's internal one. A version of an earlier generation
    /// counts as the creation.
    pub(crate) fn inner(&self, version: u64) -> u64 {
        version.saturating_sub(self.generation.first_version)
    }
}

/// The erasure of a conversation that forks still copy from. The conversation is hidden immediately, and
/// removed when they have finished.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hidden {
    /// The Raft index of the entry that hid the conversation.
    pub index: u64,
    pub at_ms: u64,
}

impl Hidden {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.index);
        out.varint(self.at_ms);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Hidden, CodecError> {
        Ok(Hidden { index: input.varint()?, at_ms: input.varint()? })
    }
}
