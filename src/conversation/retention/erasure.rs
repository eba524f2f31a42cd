//! What erasures and redactions leave behind, until no node and no archive holds their content.

use bytes::Bytes;

use super::identity::Identity;
use crate::ConversationId;
use crate::codec::{CodecError, Reader, Writer};
use crate::id::IdDigest;
use crate::record::runs::HistoryError;

/// What an erased conversation leaves behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Erasure {
    /// The first version of the id's next generation. All versions of earlier generations are below it.
    pub next_version: u64,
    /// The Raft index of the entry that erased the conversation. 0 if another cluster did.
    pub index: u64,
    pub at_ms: u64,
    /// Whether the conversation expired, rather than being erased by a client.
    pub expired: bool,
    /// What was destroyed. `None` under the rules of release 0.6.0 and earlier.
    pub identity: Option<Identity>,
}

/// What a group keeps of an erasure, under the Raft index of an entry.
///
/// Usually that is the entry that erased the conversation. But a later entry may still contain the erased id.
/// That entry gets a record of its own, since the id must be wiped from the disk again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ErasureRecord {
    /// Stands for the id of the conversation.
    pub id: IdDigest,
    /// The event that was redacted, or 0 for the whole conversation. For a redaction, `erasure.next_version`
    /// is the version from which the event has its placeholder.
    pub seq: u64,
    pub erasure: Erasure,
    /// The time of the entry that this record is for.
    pub named_ms: u64,
    /// Whether the archive had any part of the conversation.
    pub is_archived: bool,
}

const RECORD_FORMAT: u8 = 1;
/// Bits of the flags of a record.
const ARCHIVED: u8 = 1;
const EXPIRED: u8 = 1 << 1;
/// The identity follows the flags.
const IDENTIFIED: u8 = 1 << 2;

impl ErasureRecord {
    /// The record for a later entry that names the same conversation.
    pub fn named_again(&self, at_ms: u64) -> ErasureRecord {
        ErasureRecord { named_ms: at_ms.max(self.erasure.at_ms), is_archived: false, ..*self }
    }

    /// The record for a command that brings the message of a redacted event once more.
    pub(crate) fn of_repeated_event(id: &ConversationId, seq: u64, at_ms: u64) -> ErasureRecord {
        let erasure = Erasure { at_ms, ..Erasure::default() };
        ErasureRecord { id: id.digest(), seq, erasure, named_ms: at_ms, is_archived: false }
    }

    /// Whether the entry redacted nothing, and only wrote a redacted message to the log again.
    pub fn is_repeated_event(&self) -> bool {
        !self.was_erased_here() && self.erasure.next_version == 0
    }

    /// `false` for a repeated event, and for an erasure that a restore has brought from another cluster.
    pub fn was_erased_here(&self) -> bool {
        self.erasure.index > 0
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new(RECORD_FORMAT, 48);
        out.raw(&self.id);
        out.varint(self.seq);
        out.varint(self.erasure.next_version);
        out.varint(self.erasure.index);
        out.varint(self.erasure.at_ms);
        out.varint(self.named_ms);
        let of = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let Erasure { expired, identity, .. } = self.erasure;
        out.u8(of(self.is_archived, ARCHIVED) | of(expired, EXPIRED) | of(identity.is_some(), IDENTIFIED));
        identity.inspect(|identity| identity.write_to(&mut out));
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<ErasureRecord, CodecError> {
        let mut input = Reader::new(bytes, RECORD_FORMAT)?;
        let id = input.digest()?;
        let seq = input.varint()?;
        let next_version = input.varint()?;
        let index = input.varint()?;
        let at_ms = input.varint()?;
        let named_ms = input.varint()?;
        let flags = input.u8()?;
        if flags & !(ARCHIVED | EXPIRED | IDENTIFIED) != 0 {
            return Err(CodecError::Invalid("flags"));
        }
        let identity = (flags & IDENTIFIED != 0).then(|| Identity::read_from(&mut input)).transpose()?;
        input.expect_end()?;
        let erasure = Erasure { next_version, index, at_ms, expired: flags & EXPIRED != 0, identity };
        Ok(ErasureRecord { id, seq, erasure, named_ms, is_archived: flags & ARCHIVED != 0 })
    }
}

/// Looks up what erasures have left behind.
pub trait Erasures {
    /// The newest erasure of this id, as long as it is remembered.
    fn erasure(&self, id: &ConversationId) -> Result<Option<Erasure>, HistoryError>;
}

/// Maximum number of nodes that one entry names. A cluster remembers no more removed nodes.
pub const MAX_LEFT_WITH: usize = 64;

/// First byte of an encoded [`ErasuresDone`].
pub(crate) const FORMAT_DONE: u8 = 0x85;
/// The first byte if the entry assumes that no archive exists. It came with peer protocol 19.
pub(crate) const FORMAT_DONE_WITHOUT_ARCHIVE: u8 = 0x8d;

/// Marks a group's erasures as done: no node and no archive holds any of the erased data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ErasuresDone {
    /// The erasures up to this Raft index.
    pub upto_index: u64,
    pub at_ms: u64,
    /// Names of nodes that left the cluster before they had wiped their data.
    pub left_with: Vec<String>,
    /// Some of the erasures are done only because of an [`AbsentArchive`](crate::AbsentArchive) entry.
    pub assumes_no_archive: bool,
}

impl ErasuresDone {
    /// The entry for erasures that all nodes and the archive have confirmed.
    pub fn new(upto_index: u64, at_ms: u64) -> ErasuresDone {
        ErasuresDone { upto_index, at_ms, left_with: Vec::new(), assumes_no_archive: false }
    }

    fn format(assumes_no_archive: bool) -> u8 {
        if assumes_no_archive { FORMAT_DONE_WITHOUT_ARCHIVE } else { FORMAT_DONE }
    }

    /// # Panics
    /// If it names more than [`MAX_LEFT_WITH`] nodes. Replicas could not read that.
    pub fn encode(&self) -> Bytes {
        assert!(self.left_with.len() <= MAX_LEFT_WITH, "a cluster remembers no more removed nodes");
        let mut out = Writer::new(Self::format(self.assumes_no_archive), 24);
        out.varint(self.upto_index);
        out.varint(self.at_ms);
        out.count(self.left_with.len());
        self.left_with.iter().for_each(|name| out.bytes(name.as_bytes()));
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<ErasuresDone, CodecError> {
        let assumes_no_archive = bytes.first() == Some(&FORMAT_DONE_WITHOUT_ARCHIVE);
        let mut input = Reader::new(bytes, Self::format(assumes_no_archive))?;
        let upto_index = input.varint()?;
        let at_ms = input.varint()?;
        let count = input.count()?;
        if count > MAX_LEFT_WITH {
            return Err(CodecError::Invalid("number of nodes"));
        }
        let left_with = (0..count).map(|_| input.text().map(str::to_owned)).collect::<Result<_, _>>()?;
        input.expect_end()?;
        Ok(ErasuresDone { upto_index, at_ms, left_with, assumes_no_archive })
    }
}
