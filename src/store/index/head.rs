//! The first chunk of a conversation's record. It tells the conversation's id and how far the archive is,
//! without the rest of the record.

use super::{IndexError, keys, value};
use crate::conversation::{ArchiveProgress, Conversation, ConversationId, PROGRESS_BYTES};

/// The first chunk of a conversation's record in the index.
pub(in crate::store) struct Head {
    pub(in crate::store) id: ConversationId,
    key: Vec<u8>,
    record: Vec<u8>,
}

impl Head {
    /// Returns `None` for a later chunk of a record.
    pub(super) fn of(key: Vec<u8>, record: Vec<u8>) -> Option<Self> {
        let (logical, _) = value::split_key(&key).filter(|(_, chunk)| *chunk == 0)?;
        let id = keys::id_of_head(logical)?;
        Some(Self { id, key, record })
    }

    /// Reads the conversation's version, and how much of it is archived and trimmed.
    pub(in crate::store) fn progress(&self) -> Result<ArchiveProgress, IndexError> {
        let (_, payload) = value::decode(&self.key, &self.record)?;
        let beginning = &payload[..payload.len().min(PROGRESS_BYTES)];
        Conversation::peek(beginning.to_vec().into())
            .map_err(|_| IndexError::corrupt(&self.key, "undecodable record"))
    }
}
