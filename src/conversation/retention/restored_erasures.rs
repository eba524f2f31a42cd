//! The erasures of another cluster, which a restore brings along. The restored cluster then lists them for
//! restores of older backups, and continues the versions of their IDs.
//!
//! The erased content was never in this cluster, so nothing has to be wiped from the nodes or the archive.

use bytes::Bytes;

use super::erasure::{Erasure, ErasureRecord};
use super::identity::Identity;
use crate::codec::{CodecError, Reader, Writer, read_list, read_some, write_list, write_some};
use crate::id::IdDigest;
use crate::record::runs::MAX_COUNT;

/// First byte of an encoded [`RestoredErasures`].
pub(crate) const FORMAT: u8 = 0x88;
/// First byte of an encoded [`RestoredErasures`] in which an erasure has an identity. Added in peer protocol
/// 18.
pub(crate) const FORMAT_IDENTIFIED: u8 = 0x8a;

/// Maximum number of erasures of one entry.
pub const MAX_RESTORED_ERASURES: usize = 512;

/// Some erasures of one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoredErasures {
    /// The Raft group, from 0 to 255. It is explicit, because it cannot be derived from the digests of the
    /// IDs.
    pub group: u8,
    pub now_ms: u64,
    /// Erasures up to this time may be missing, because the other cluster had forgotten them.
    pub forgotten_ms: u64,
    /// Sorted by ID. A group keeps one record for each entry and ID, so no ID occurs twice.
    pub erasures: Vec<RestoredErasure>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct RestoredErasure {
    pub id: IdDigest,
    /// The event that was redacted, or 0 for the whole conversation.
    pub seq: u64,
    /// See [`Erasure::next_version`].
    pub below_version: u64,
    pub at_ms: u64,
    pub identity: Option<Identity>,
}

impl RestoredErasures {
    pub fn records(&self) -> impl Iterator<Item = ErasureRecord> {
        self.erasures.iter().map(|&RestoredErasure { id, seq, below_version, at_ms, identity }| {
            // Lists of erasures do not record whether a client asked for one. So each counts as an expiry,
            // after which writes may create the conversation again immediately.
            let erasure = Erasure { next_version: below_version, index: 0, at_ms, expired: true, identity };
            ErasureRecord { id, seq, erasure, named_ms: self.now_ms, is_archived: false }
        })
    }

    fn has_identities(&self) -> bool {
        self.erasures.iter().any(|erasure| erasure.identity.is_some())
    }

    pub fn encode(&self) -> Bytes {
        let format = if self.has_identities() { FORMAT_IDENTIFIED } else { FORMAT };
        let mut out = Writer::new(format, 24 + 32 * self.erasures.len());
        out.u8(self.group);
        out.varint(self.now_ms);
        out.varint(self.forgotten_ms);
        write_list(&mut out, &self.erasures, |out, erasure| {
            out.raw(&erasure.id);
            out.varint(erasure.seq);
            out.varint(erasure.below_version);
            out.varint(erasure.at_ms);
            if format == FORMAT_IDENTIFIED {
                write_some(out, &erasure.identity, |out, identity| identity.write_to(out));
            }
        });
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<RestoredErasures, CodecError> {
        let has_identities = bytes.first() == Some(&FORMAT_IDENTIFIED);
        let mut input = Reader::new(bytes, if has_identities { FORMAT_IDENTIFIED } else { FORMAT })?;
        let group = input.u8()?;
        let now_ms = input.varint()?;
        let forgotten_ms = input.varint()?;
        let erasures = read_list(&mut input, |input| {
            Ok(RestoredErasure {
                id: input.digest()?,
                seq: input.varint()?,
                below_version: input.varint()?,
                at_ms: input.varint()?,
                identity: if has_identities { read_some(input, Identity::read_from)? } else { None },
            })
        })?;
        input.expect_end()?;
        let is_valid = erasures.len() <= MAX_RESTORED_ERASURES
            && erasures.is_sorted_by(|one, next| one.id < next.id)
            && erasures.iter().all(|erasure| (1..=MAX_COUNT).contains(&erasure.below_version));
        if !is_valid {
            return Err(CodecError::Invalid("restored erasures"));
        }
        Ok(RestoredErasures { group, now_ms, forgotten_ms, erasures })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let erasure = RestoredErasure { id: [5; 16], seq: 2, below_version: 300, at_ms: 7, identity: None };
        let restored = RestoredErasures { group: 3, now_ms: 9, forgotten_ms: 4, erasures: vec![erasure] };
        let encoded = restored.encode();
        assert_eq!(encoded, [&b"\x88\x03\x09\x04\x01"[..], &[5; 16], b"\x02\xac\x02\x07"].concat());
        assert_eq!(RestoredErasures::decode(encoded.clone()).as_ref(), Ok(&restored));
        assert!((0..encoded.len()).all(|len| RestoredErasures::decode(encoded.slice(..len)).is_err()));
        let identity = Some(Identity { created_ms: 1, first_event_ms: 2, event_ms: 3 });
        let identified =
            RestoredErasures { erasures: vec![RestoredErasure { identity, ..erasure }], ..restored };
        assert_eq!(identified.encode(), [b"\x8a", &encoded[1..], b"\x01\x01\x02\x03"].concat());
        assert_eq!(RestoredErasures::decode(identified.encode()), Ok(identified));
        let twice = RestoredErasures { erasures: vec![erasure; 2], ..restored };
        assert!(RestoredErasures::decode(twice.encode()).is_err());
    }
}
