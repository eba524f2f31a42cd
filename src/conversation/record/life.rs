//! What belongs to one life of a conversation's id. Many conversations have nothing of it: they are the first
//! under their id, do not expire, have to do with no fork, and their messages bring no ids.
//!
//! Versions in a record count from 0 in every life. `first_version` is added wherever one leaves the record,
//! and taken off wherever one enters it.

use super::runs::MAX_COUNT;
use super::times::Expiry;
use crate::Conversation;
use crate::encoding::codec::{CodecError, Reader, Writer};
use crate::encoding::commands::{read_some, write_some};
use crate::fork::Origin;
use crate::fork::loans::{Loan, MAX_LOANS};
use crate::retention::erasure::Hidden;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Life {
    /// The version of the creation, as it is counted outside the record. Above all versions of earlier lives.
    pub(crate) first_version: u64,
    pub(crate) expiry: Option<Expiry>,
    /// The forks that still copy from this conversation, in order. At most [`MAX_LOANS`].
    pub(crate) loans: Vec<Loan>,
    /// The number of the first loan whose fork is not known by its id, or 0. Forks know this life by it.
    pub(crate) first_loan: u64,
    /// Set if the conversation is a fork.
    pub(crate) origin: Option<Box<Origin>>,
    /// Set if the conversation is erased, but some fork still needs it.
    pub(crate) hidden: Option<Hidden>,
    /// Number of events with an id of their own. The store has the ids.
    pub(crate) events_with_id: u64,
}

impl Life {
    /// `first_version` comes first, so that [`Conversation::peek`] finds it. `first_loan` is left out: older
    /// formats lack it.
    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.first_version);
        write_some(out, &self.expiry, |out, expiry| expiry.write_to(out));
        out.count(self.loans.len());
        self.loans.iter().for_each(|loan| loan.write_to(out));
        write_some(out, &self.origin, |out, origin| origin.write_to(out));
        write_some(out, &self.hidden, |out, hidden| hidden.write_to(out));
        out.varint(self.events_with_id);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Life, CodecError> {
        let first_version = Life::read_first_version(input)?;
        let expiry = read_some(input, Expiry::read_from)?;
        let count = input.count()?;
        if count > MAX_LOANS {
            return Err(CodecError::Invalid("number of loans"));
        }
        let loans = (0..count).map(|_| Loan::read_from(input)).collect::<Result<Vec<_>, _>>()?;
        if !loans.windows(2).all(|pair| pair[0] < pair[1]) {
            return Err(CodecError::Invalid("order of loans"));
        }
        let origin = read_some(input, |input| Origin::read_from(input).map(Box::new))?;
        let hidden = read_some(input, Hidden::read_from)?;
        let events_with_id = input.varint()?;
        Ok(Life { first_version, expiry, loans, first_loan: 0, origin, hidden, events_with_id })
    }

    pub(crate) fn read_first_version(input: &mut Reader) -> Result<u64, CodecError> {
        match input.varint()? {
            first_version if first_version <= MAX_COUNT => Ok(first_version),
            _ => Err(CodecError::Invalid("first version")),
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let origin = self.origin.as_ref().map_or(0, |origin| origin.heap_bytes());
        let forks: usize = self.loans.iter().map(|loan| loan.fork.heap_bytes()).sum();
        self.loans.capacity() * size_of::<Loan>() + forks + origin
    }
}

impl Conversation {
    /// The version of the conversation's creation. It is not 0 if the id had an earlier life.
    pub fn first_version(&self) -> u64 {
        self.life.first_version
    }

    /// A version of this record, as it is counted outside.
    pub(crate) fn outer(&self, version: u64) -> u64 {
        self.life.first_version.saturating_add(version)
    }

    /// The version of this record that others call `version`. One of an earlier life counts as the creation.
    pub(crate) fn inner(&self, version: u64) -> u64 {
        version.saturating_sub(self.life.first_version)
    }
}
