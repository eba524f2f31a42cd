//! Conversation ids. Clients choose them, so they are checked once where they enter and trusted everywhere
//! else.
//!
//! Almost any text may be an id. `new_id` has further restrictions for new conversations.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest, Sha256};

/// Longest id in bytes, after percent-decoding.
pub const MAX_ID_BYTES: usize = 512;
/// Longest id that version 0.1.0 accepts.
const PLAIN_BYTES_MAX: usize = 256;

/// The name that a client gave a conversation: 1 to [`MAX_ID_BYTES`] bytes without control characters. Cheap
/// to clone.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConversationId(Arc<str>);

/// Why a text is not a conversation id. The client reads this text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidId {
    #[error("a conversation id must not be empty")]
    Empty,
    #[error("a conversation id is at most {MAX_ID_BYTES} bytes long, this one has {0}")]
    TooLong(usize),
    #[error("a conversation id must not contain the control character {0:?}")]
    Control(char),
}

impl Serialize for ConversationId {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for ConversationId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(from)?).map_err(de::Error::custom)
    }
}

impl ConversationId {
    /// Checks an id. It must be percent-decoded already.
    pub fn parse(text: &str) -> Result<ConversationId, InvalidId> {
        if text.is_empty() {
            return Err(InvalidId::Empty);
        }
        if text.len() > MAX_ID_BYTES {
            return Err(InvalidId::TooLong(text.len()));
        }
        match text.chars().find(|c| c.is_control()) {
            None => Ok(ConversationId(Arc::from(text))),
            Some(c) => Err(InvalidId::Control(c)),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether release 0.1.0 accepts this id. A node of that release stops at a log entry with any other id.
    pub(super) fn is_plain(&self) -> bool {
        let is_accepted = |c: char| !c.is_ascii() || c.is_ascii_alphanumeric() || "._:~@-".contains(c);
        self.0.len() <= PLAIN_BYTES_MAX && self.0.chars().all(is_accepted)
    }
}

impl fmt::Display for ConversationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ConversationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

impl Borrow<str> for ConversationId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// Stands for a conversation's id where the id itself must not remain.
pub type IdDigest = [u8; 16];

impl ConversationId {
    /// The first half of the id's SHA-256.
    pub fn digest(&self) -> IdDigest {
        let mut digest = [0; 16];
        digest.copy_from_slice(&Sha256::digest(self.as_str().as_bytes())[..16]);
        digest
    }

    /// A short digest that identifies the conversation in errors and logs. They outlive erasures, so they
    /// must not contain the id.
    pub fn alias(&self) -> String {
        let [a, b, c, d, e, f, g, h, ..] = self.digest();
        format!("{:016x}", u64::from_be_bytes([a, b, c, d, e, f, g, h]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_is_an_id() {
        for (id, is_plain) in [
            ("a", true),
            ("A-z_0.~@-:9", true),
            ("привет", true),
            ("\u{feff}", true),
            ("whatsapp:+4915112345678", false),
            ("users/7", false),
            ("100 %", false),
            ("\"a\\b\"", false),
            (&"x".repeat(256), true),
            (&"x".repeat(512), false),
        ] {
            let parsed = ConversationId::parse(id).unwrap();
            assert_eq!((parsed.as_str(), parsed.is_plain()), (id, is_plain));
        }
    }

    #[test]
    fn names_what_is_wrong() {
        assert_eq!(ConversationId::parse(""), Err(InvalidId::Empty));
        assert_eq!(ConversationId::parse(&"é".repeat(257)), Err(InvalidId::TooLong(514)));
        for c in ['\0', '\n', '\u{1f}', '\u{7f}', '\u{85}', '\u{9f}'] {
            assert_eq!(ConversationId::parse(&format!("a{c}b")), Err(InvalidId::Control(c)));
        }
    }
}
