//! What backups keep of a conversation's history, and the digests by which it is compared with an archive.
//!
//! Backups keep excerpts as MessagePack maps, so new fields need `#[serde(default)]`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::conversation::{CheckpointCursor, ToolLinks};
use crate::shards::message_pack;

/// A part of a conversation's history, as commands that write it again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Excerpt {
    pub id: String,
    pub commands: Vec<RestoringCommand>,
    /// Where the next excerpt begins. `None` if there is no more.
    pub next: Option<Cursor>,
}

/// An encoded [`Command`](crate::conversation::Command) that restores some versions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RestoringCommand {
    /// The version before the first one that it restores. `None` if it creates the conversation.
    pub after: Option<u64>,
    /// The last version that it restores.
    pub upto: u64,
    /// [`digest_of_digests`](crate::shards::digest_of_digests) of the restored versions, the higher half
    /// first.
    pub digest: (u64, u64),
    /// How many idempotency keys it restores.
    pub keys: u64,
    pub command: Bytes,
    /// If the command creates the conversation, its first version. Omitted if that is 0, as it is for the
    /// first generation of an ID.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub first_version: u64,
    /// The tool links of its events, by seq. They are not in the command, so that older versions can read it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<(u64, ToolLinks)>,
}

/// A position in a conversation's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Cursor {
    /// The next version to read.
    pub version: u64,
    /// The number of the next idempotency key to read.
    pub key: u64,
    /// How many idempotency keys have been read so far.
    pub keys: u64,
    /// Set once some checkpoints of a graph were read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoints: Option<CheckpointCursor>,
    /// Whether the reader accepts copies without their bodies. Release 0.3.0 cannot restore such copies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_copies: bool,
}

/// The digests of consecutive versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestPage {
    /// The version of the conversation's creation.
    #[serde(default)]
    pub first_version: u64,
    /// The conversation's version when the digests were computed.
    pub version: u64,
    pub archived_version: Option<u64>,
    /// One for each version from the first one asked for, or from the creation if that is later.
    #[serde(with = "message_pack::halves")]
    pub digests: Vec<u128>,
}

/// Some conversations of a group in the order of their IDs, each with a digest of its record. Every change of
/// a conversation changes that digest, and replicas agree on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InventoryPage {
    pub conversations: Vec<(String, u64)>,
    /// The ID after which the next page begins. `None` after the last.
    pub next: Option<String>,
}

impl Excerpt {
    pub fn encode(&self) -> Bytes {
        message_pack::encode(self)
    }

    /// # Errors
    /// If these bytes are not an excerpt. The text is for people.
    pub fn decode(bytes: &[u8]) -> Result<Excerpt, String> {
        message_pack::decode(bytes).map_err(|error| error.to_string())
    }
}

impl RestoringCommand {
    /// The first version that it restores, if it restores any.
    pub fn first(&self) -> u64 {
        self.after.map_or(self.first_version, |after| after + 1)
    }

    pub fn digest(&self) -> u128 {
        u128::from(self.digest.0) << 64 | u128::from(self.digest.1)
    }
}

pub(in crate::shards) fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let command = RestoringCommand {
            after: None,
            upto: 7,
            digest: (1, 2),
            keys: 3,
            command: Bytes::from_static(b"c"),
            first_version: 0,
            links: Vec::new(),
        };
        let next = Some(Cursor { version: 8, key: 9, keys: 10, ..Cursor::default() });
        let excerpt = Excerpt { id: "a".to_owned(), commands: vec![command], next };
        let golden: &[u8] =
            b"\x83\xa2id\xa1a\xa8commands\x91\x85\xa5after\xc0\xa4upto\x07\xa6digest\x92\x01\x02\
            \xa4keys\x03\xa7command\xc4\x01c\xa4next\x83\xa7version\x08\xa3key\x09\xa4keys\x0a";
        assert_eq!(excerpt.encode(), golden);
        assert_eq!(Excerpt::decode(golden).as_ref(), Ok(&excerpt));
        let mut linked = excerpt;
        linked.commands[0].links.push((4, ToolLinks(Bytes::from_static(b"\x01\x03\x01\x00"))));
        let links: &[u8] = b"\xa5links\x91\x92\x04\xc4\x04\x01\x03\x01\x00";
        assert!(linked.encode().windows(links.len()).any(|bytes| bytes == links));
        assert_eq!(Excerpt::decode(&linked.encode()), Ok(linked));
        for len in 0..golden.len() {
            assert!(Excerpt::decode(&golden[..len]).is_err(), "{len}");
        }
    }
}
