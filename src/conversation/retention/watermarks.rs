//! Watermarks say how far the archive has copied each conversation. They are replicated, but are not part of
//! the history: a watermark changes no version.
//!
//! One entry of a group's log carries the watermarks of many conversations, so they cost little: one entry
//! and a share of one fsync. A watermark never goes back. So it does no harm to apply one twice, late, or
//! from a former leader.

use bytes::Bytes;

use crate::codec::{CodecError, Reader, Writer};
use crate::{Conversation, ConversationId};

/// Maximum number of watermarks in one entry. Applying it loads the record of each conversation under the
/// group's lock.
pub const MAX_WATERMARKS: usize = 512;

/// First byte of encoded watermarks. Commands begin with their format version, which is far smaller.
pub(crate) const FORMAT: u8 = 0x81;

/// How far the archive has copied a conversation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Watermark {
    pub id: ConversationId,
    /// The archive holds everything up to this version.
    pub archived_version: u64,
}

/// Watermarks of conversations of one group. They are sorted by id, and each conversation occurs once.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Watermarks(Vec<Watermark>);

impl Watermarks {
    /// If a conversation has several watermarks, the highest one is kept.
    ///
    /// # Panics
    /// If there are more than [`MAX_WATERMARKS`].
    pub fn new(mut watermarks: Vec<Watermark>) -> Watermarks {
        watermarks.sort_unstable_by(|a, b| a.id.cmp(&b.id).then(b.archived_version.cmp(&a.archived_version)));
        watermarks.dedup_by(|later, kept| later.id == kept.id);
        assert!(watermarks.len() <= MAX_WATERMARKS, "the caller splits what is more");
        Watermarks(watermarks)
    }

    pub fn as_slice(&self) -> &[Watermark] {
        &self.0
    }

    pub fn encode(&self) -> Bytes {
        let ids: usize = self.0.iter().map(|watermark| watermark.id.as_str().len() + 8).sum();
        let mut out = Writer::new(FORMAT, 4 + ids);
        out.count(self.0.len());
        for watermark in &self.0 {
            out.bytes(watermark.id.as_str().as_bytes());
            out.varint(watermark.archived_version);
        }
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<Watermarks, CodecError> {
        let mut input = Reader::new(bytes, FORMAT)?;
        let count = input.count()?;
        if count > MAX_WATERMARKS {
            return Err(CodecError::Invalid("number of watermarks"));
        }
        let mut watermarks: Vec<Watermark> = Vec::new();
        for _ in 0..count {
            let id = input.id()?;
            if watermarks.last().is_some_and(|last| last.id >= id) {
                return Err(CodecError::Invalid("order of watermarks"));
            }
            watermarks.push(Watermark { id, archived_version: input.varint()? });
        }
        input.expect_end()?;
        Ok(Watermarks(watermarks))
    }
}

impl Conversation {
    /// Applies a watermark from the entry at Raft index `index`. Returns false if the archive was that far
    /// already.
    pub fn mark_archived(&mut self, index: u64, version: u64) -> bool {
        // A watermark of an earlier generation does not apply to this one.
        let Some(version) = version.checked_sub(self.generation.first_version) else { return false };
        // The archive cannot hold versions that do not exist. A watermark beyond `version` would make later
        // versions look archived.
        let version = Some(version.min(self.version));
        let further = version > self.archived_version;
        if further {
            self.archived_version = version;
            self.changed_index = index;
        }
        further
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{FrameLocation, GroupCommand};

    fn watermark(id: &str, archived_version: u64) -> Watermark {
        Watermark { id: ConversationId::parse(id).unwrap(), archived_version }
    }

    #[test]
    fn golden_bytes() {
        let encoded = Watermarks::new(vec![watermark("b", 300), watermark("a", 0)]).encode();
        assert_eq!(&encoded[..], b"\x81\x02\x01a\x00\x01b\xac\x02");
    }

    #[test]
    fn watermarks_only_advance_and_change_no_version() {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append(vec![text(1), text(1)]));
        let conversation = real.conversation.as_mut().unwrap();
        assert_eq!(conversation.archived_version(), None);
        let digest = conversation.logical_digest();
        for (index, version, archived) in [(10, 0, 0), (11, 1, 1), (12, 0, 1), (13, 1, 1), (14, 99, 2)] {
            let before = conversation.clone();
            let moved = conversation.mark_archived(index, version);
            assert_eq!(moved, *conversation != before);
            assert_eq!(conversation.archived_version(), Some(archived));
            assert_eq!(conversation.changed_index() == index, moved);
            assert_eq!(conversation.version(), 2);
            assert_eq!(Conversation::decode(conversation.encode()).as_ref(), Ok(&*conversation));
        }
        assert_ne!(conversation.logical_digest(), digest, "replicas must agree on watermarks too");
    }

    #[test]
    fn the_highest_of_several_watermarks_counts() {
        let watermarks =
            Watermarks::new(vec![watermark("a", 3), watermark("b", 1), watermark("a", 7), watermark("a", 5)]);
        assert_eq!(watermarks.as_slice(), [watermark("a", 7), watermark("b", 1)]);
    }

    #[test]
    fn unsorted_and_truncated_watermarks_are_rejected() {
        for bytes in [&b"\x81\x02\x01b\x00\x01a\x00"[..], b"\x81\x02\x01a\x00\x01a\x00", b"\x81\x01\x00\x00"]
        {
            assert!(Watermarks::decode(Bytes::from_static(bytes)).is_err());
        }
        let encoded = Watermarks::new(vec![watermark("a", 1), watermark("b", 1_000)]).encode();
        for len in 0..encoded.len() {
            assert!(GroupCommand::decode(encoded.slice(..len), FrameLocation::default()).is_err(), "{len}");
        }
    }

    proptest! {
        #[test]
        fn watermarks_survive_encoding(versions in proptest::collection::btree_map("[a-z]{1,9}", any::<u64>(), 0..40)) {
            let watermarks = Watermarks::new(versions.iter().map(|(id, version)| watermark(id, *version)).collect());
            prop_assert_eq!(GroupCommand::decode(watermarks.encode(), FrameLocation::default()), Ok(GroupCommand::Watermarks(watermarks)));
        }
    }
}
