//! Overdue conversations: those whose expiry has passed. One entry of a group's log erases many of them.
//!
//! Apply ends a conversation only if it is due by its own record and by the time in the entry.

use bytes::Bytes;

use crate::ConversationId;
use crate::codec::{CodecError, Reader, Writer};

/// Maximum number of conversations in one entry. Applying it loads the record of each under the group's lock.
pub const MAX_OVERDUE: usize = 512;

/// First byte of the entry. `Expire` ends the conversations.
pub(crate) const FORMAT: u8 = 0x86;
/// First byte of an entry that a node of an earlier build wrote. `Erase` ends the conversations.
pub(crate) const FORMAT_ERASING: u8 = 0x84;
/// First byte of an entry whose expiries also record identities. The layout is that of [`FORMAT`]. Added in
/// peer protocol 18.
pub(crate) const FORMAT_IDENTIFYING: u8 = 0x8b;

/// A conversation whose expiry has passed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OverdueConversation {
    pub id: ConversationId,
    /// When it was to end, as the proposing node saw it.
    pub due_ms: u64,
}

/// Ends overdue conversations of one group. They are sorted by id, and each occurs once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OverdueConversations {
    format: u8,
    now_ms: u64,
    conversations: Vec<OverdueConversation>,
}

impl OverdueConversations {
    /// `now_ms` is the proposer's clock.
    ///
    /// # Panics
    /// If there are more than [`MAX_OVERDUE`], or if one conversation occurs twice.
    pub fn new(now_ms: u64, mut conversations: Vec<OverdueConversation>) -> OverdueConversations {
        conversations.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        assert!(conversations.len() <= MAX_OVERDUE, "the caller splits what is more");
        assert!(
            conversations.windows(2).all(|pair| pair[0].id < pair[1].id),
            "each conversation is there once"
        );
        OverdueConversations { format: FORMAT, now_ms, conversations }
    }

    /// Whether its conversations count as erased by a client, rather than as expired.
    pub(crate) fn erases(&self) -> bool {
        self.format == FORMAT_ERASING
    }

    /// Makes the erasures record the [identities](crate::Identity) of the conversations.
    pub fn identify_erased(&mut self) {
        self.format = FORMAT_IDENTIFYING;
    }

    pub(crate) fn identifies_erased(&self) -> bool {
        self.format == FORMAT_IDENTIFYING
    }

    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub fn as_slice(&self) -> &[OverdueConversation] {
        &self.conversations
    }

    pub fn encode(&self) -> Bytes {
        let ids: usize = self.conversations.iter().map(|overdue| overdue.id.as_str().len() + 8).sum();
        let mut out = Writer::new(self.format, 12 + ids);
        out.varint(self.now_ms);
        out.count(self.conversations.len());
        for overdue in &self.conversations {
            out.bytes(overdue.id.as_str().as_bytes());
            out.varint(overdue.due_ms);
        }
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<OverdueConversations, CodecError> {
        let format = match bytes.first() {
            Some(&format @ (FORMAT_ERASING | FORMAT_IDENTIFYING)) => format,
            _ => FORMAT,
        };
        let mut input = Reader::new(bytes, format)?;
        let now_ms = input.varint()?;
        let count = input.count()?;
        if count > MAX_OVERDUE {
            return Err(CodecError::Invalid("number of overdue conversations"));
        }
        let mut conversations: Vec<OverdueConversation> = Vec::new();
        for _ in 0..count {
            let id = input.id()?;
            if conversations.last().is_some_and(|last| last.id >= id) {
                return Err(CodecError::Invalid("order of overdue conversations"));
            }
            conversations.push(OverdueConversation { id, due_ms: input.varint()? });
        }
        input.expect_end()?;
        Ok(OverdueConversations { format, now_ms, conversations })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Action, FrameLocation, GroupCommand};

    fn overdue(id: &str, due_ms: u64) -> OverdueConversation {
        OverdueConversation { id: ConversationId::parse(id).unwrap(), due_ms }
    }

    #[test]
    fn golden_bytes() {
        let encoded =
            OverdueConversations::new(1_700_000_000_123, vec![overdue("b", 300), overdue("a", 0)]).encode();
        assert_eq!(&encoded[..], b"\x86\xfb\xd0\x95\xff\xbc\x31\x02\x01a\x00\x01b\xac\x02");
        for len in 0..encoded.len() {
            assert!(GroupCommand::decode(encoded.slice(..len), FrameLocation::default()).is_err(), "{len}");
        }
        for bytes in [&b"\x86\x00\x02\x01b\x00\x01a\x00"[..], b"\x86\x00\x02\x01a\x00\x01a\x00"] {
            assert!(OverdueConversations::decode(Bytes::from_static(bytes)).is_err());
        }
        let older = Bytes::from_static(b"\x84\x09\x01\x01a\x05");
        let read = OverdueConversations::decode(older.clone()).unwrap();
        assert_eq!(
            (read.as_slice(), read.now_ms(), read.command(&read.as_slice()[0].id).action),
            (&[overdue("a", 5)][..], 9, Action::Erase)
        );
        assert_eq!(read.encode(), older);
        let mut identifying = OverdueConversations::new(9, vec![overdue("a", 5)]);
        identifying.identify_erased();
        assert_eq!(&identifying.encode()[..], b"\x8b\x09\x01\x01a\x05");
        assert_eq!(OverdueConversations::decode(identifying.encode()), Ok(identifying));
    }

    proptest! {
        #[test]
        fn overdue_conversations_survive_encoding(
            now_ms: u64, due in proptest::collection::btree_map("[a-z]{1,9}", any::<u64>(), 0..40),
        ) {
            let due = due.iter().map(|(id, due_ms)| overdue(id, *due_ms)).collect();
            let all = OverdueConversations::new(now_ms, due);
            let decoded = GroupCommand::decode(all.encode(), FrameLocation::default());
            prop_assert_eq!(decoded, Ok(GroupCommand::Overdue(all)));
        }
    }
}
