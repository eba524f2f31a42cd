//! What can go wrong in the store.

use std::io;

use super::damage::file_name;
use super::index::IndexError;
use crate::conversation::HistoryError;

/// Errors of the store. None is a client's fault, and after none of them may the affected state be served.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("history of a conversation: {0}")]
    History(#[from] HistoryError),
    #[error("group {group}: the index holds {found} records where {expected} were written")]
    Disagrees { group: u16, expected: u64, found: u64 },
    #[error("group {group}: the command at log index {index} does not decode: {reason}")]
    Command { group: u16, index: u64, reason: String },
    #[error("group {group}: applying the command at log index {index} panicked")]
    Panicked { group: u16, index: u64 },
    #[error("message bytes in {file} at offset {offset} are damaged or missing", file = file_name(*segment))]
    Damaged {
        segment: u32,
        offset: u32,
        /// Whether another replica may still supply the message, so that a retry may succeed.
        is_transient: bool,
    },
    #[error("group {group} is being replaced by a snapshot")]
    Installing { group: u16 },
    #[error("group {group} is no longer hosted here")]
    Retired { group: u16 },
    #[error("group {group}: a committed log entry could not be applied")]
    Broken { group: u16 },
    #[error("group {group}: a block of a snapshot is malformed")]
    Block { group: u16 },
    #[error("group {group}: messages are still located in files that should be removed")]
    NotMoved { group: u16 },
    #[error("the lists of conversations are not complete yet after the start")]
    IncompleteLists,
    #[error("journal: {0}")]
    Journal(#[from] io::Error),
}

impl StoreError {
    /// Whether the state cannot be read here at present: a snapshot is replacing it, its replica was removed,
    /// an entry could not be applied, or the lists lack conversations.
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(
            self,
            Self::Installing { .. } | Self::Retired { .. } | Self::Broken { .. } | Self::IncompleteLists
        )
    }

    /// Whether the index is wrong, so that the next start must rebuild it from the journal.
    pub(crate) fn wants_rebuild(&self) -> bool {
        match self {
            Self::Index(IndexError::Denied(_)) | Self::History(HistoryError::NotCopied) => false,
            other => matches!(other, Self::Index(_) | Self::History(_) | Self::Disagrees { .. }),
        }
    }
}
