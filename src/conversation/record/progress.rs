//! How far a conversation is archived and trimmed. This can be read from the first bytes of an encoded
//! record.

use super::runs::EVENT_RUN;
use super::state::unarchived;
use crate::Conversation;

/// How far a conversation is written, archived and trimmed. The fields are as in its record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveProgress {
    pub(crate) first_version: u64,
    pub(crate) version: u64,
    pub(crate) last_seq: u64,
    pub(crate) archived_version: Option<u64>,
    pub(crate) trimmed_seq: u64,
}

impl ArchiveProgress {
    /// See [`Conversation::first_version`].
    pub fn first_version(&self) -> u64 {
        self.first_version
    }

    /// The archive holds everything up to this version. `None`: it holds nothing yet.
    pub fn archived_version(&self) -> Option<u64> {
        self.archived_version.map(|version| self.first_version + version)
    }

    /// Number of versions that the archive lacks.
    pub fn unarchived(&self) -> u64 {
        unarchived(self.version, self.archived_version)
    }

    /// Whether there may be a run to trim. This is a quick check: it ignores the window and takes every
    /// archived version for a message.
    pub fn may_be_trimmed(&self, keep: u64) -> bool {
        let archived = self.archived_version.unwrap_or(0).min(self.last_seq);
        archived.min(self.last_seq.saturating_sub(keep)) >= self.trimmed_seq + EVENT_RUN
    }
}

impl Conversation {
    pub fn archive_progress(&self) -> ArchiveProgress {
        ArchiveProgress {
            first_version: self.generation.first_version,
            version: self.version,
            last_seq: self.last_seq,
            archived_version: self.archived_version,
            trimmed_seq: self.trimmed_seq,
        }
    }
}
