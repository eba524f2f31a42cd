//! Marks say how far the archive has copied each conversation. They are replicated, but are not part of the
//! history: a mark changes no version.
//!
//! One entry of a group's log carries the marks of many conversations, so they cost little: one entry and a
//! share of one fsync. A mark never goes back. So it does no harm to apply one twice, late, or from a former
//! leader.

use bytes::Bytes;

use crate::encoding::codec::{CodecError, Reader, Writer};
use crate::{Conversation, ConversationId};

/// Most marks in one entry. Applying it loads the record of each conversation under the group's lock.
pub const MAX_MARKS: usize = 512;

/// First byte of encoded marks. Commands begin with their format version, which is far smaller.
pub(crate) const FORMAT: u8 = 0x81;

/// How far the archive has copied a conversation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ArchiveMark {
    pub id: ConversationId,
    /// The archive holds everything up to this version.
    pub archived_version: u64,
}

/// Marks of conversations of one group. They are sorted by id, and each conversation occurs once.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ArchiveMarks(Vec<ArchiveMark>);

impl ArchiveMarks {
    /// If a conversation has several marks, the highest one is kept.
    ///
    /// # Panics
    /// If there are more than [`MAX_MARKS`].
    pub fn new(mut marks: Vec<ArchiveMark>) -> ArchiveMarks {
        marks.sort_unstable_by(|a, b| a.id.cmp(&b.id).then(b.archived_version.cmp(&a.archived_version)));
        marks.dedup_by(|later, kept| later.id == kept.id);
        assert!(marks.len() <= MAX_MARKS, "the caller splits what is more");
        ArchiveMarks(marks)
    }

    pub fn as_slice(&self) -> &[ArchiveMark] {
        &self.0
    }

    pub fn encode(&self) -> Bytes {
        let ids: usize = self.0.iter().map(|mark| mark.id.as_str().len() + 8).sum();
        let mut out = Writer::new(FORMAT, 4 + ids);
        out.count(self.0.len());
        for mark in &self.0 {
            out.bytes(mark.id.as_str().as_bytes());
            out.varint(mark.archived_version);
        }
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<ArchiveMarks, CodecError> {
        let mut input = Reader::new(bytes, FORMAT)?;
        let count = input.count()?;
        if count > MAX_MARKS {
            return Err(CodecError::Invalid("number of marks"));
        }
        let mut marks: Vec<ArchiveMark> = Vec::new();
        for _ in 0..count {
            let id = input.id()?;
            if marks.last().is_some_and(|last| last.id >= id) {
                return Err(CodecError::Invalid("order of marks"));
            }
            marks.push(ArchiveMark { id, archived_version: input.varint()? });
        }
        input.expect_end()?;
        Ok(ArchiveMarks(marks))
    }
}

impl Conversation {
    /// Applies a mark from the entry at Raft index `index`. Returns false if the archive was that far
    /// already.
    pub fn mark_archived(&mut self, index: u64, version: u64) -> bool {
        // What is marked of an earlier life says nothing of this one.
        let Some(version) = version.checked_sub(self.life.first_version) else { return false };
        // The archive cannot hold versions that do not exist. A mark beyond `version` would make later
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

    fn mark(id: &str, archived_version: u64) -> ArchiveMark {
        ArchiveMark { id: ConversationId::parse(id).unwrap(), archived_version }
    }

    #[test]
    fn golden_bytes() {
        let encoded = ArchiveMarks::new(vec![mark("b", 300), mark("a", 0)]).encode();
        assert_eq!(&encoded[..], b"\x81\x02\x01a\x00\x01b\xac\x02");
    }

    #[test]
    fn marks_go_forward_only_and_change_no_version() {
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
        assert_ne!(conversation.logical_digest(), digest, "replicas must agree on marks too");
    }

    #[test]
    fn the_furthest_of_several_marks_counts() {
        let marks = ArchiveMarks::new(vec![mark("a", 3), mark("b", 1), mark("a", 7), mark("a", 5)]);
        assert_eq!(marks.as_slice(), [mark("a", 7), mark("b", 1)]);
    }

    #[test]
    fn unsorted_and_truncated_marks_are_refused() {
        for bytes in [&b"\x81\x02\x01b\x00\x01a\x00"[..], b"\x81\x02\x01a\x00\x01a\x00", b"\x81\x01\x00\x00"]
        {
            assert!(ArchiveMarks::decode(Bytes::from_static(bytes)).is_err());
        }
        let encoded = ArchiveMarks::new(vec![mark("a", 1), mark("b", 1_000)]).encode();
        for len in 0..encoded.len() {
            assert!(GroupCommand::decode(encoded.slice(..len), FrameLocation::default()).is_err(), "{len}");
        }
    }

    proptest! {
        #[test]
        fn marks_survive_encoding(versions in proptest::collection::btree_map("[a-z]{1,9}", any::<u64>(), 0..40)) {
            let marks = ArchiveMarks::new(versions.iter().map(|(id, version)| mark(id, *version)).collect());
            prop_assert_eq!(GroupCommand::decode(marks.encode(), FrameLocation::default()), Ok(GroupCommand::Marks(marks)));
        }
    }
}
