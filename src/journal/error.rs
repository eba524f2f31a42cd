//! The errors of the journal. Each variant calls for a different reaction from the caller.

use std::io;

use super::format::Position;

/// Why [`Journal::append`](super::Journal::append) queued nothing. In all cases nothing is written and the
/// completion is not called.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The queue or the prepared disk space is full at the moment. Only
    /// [`Journal::try_append`](super::Journal::try_append) returns this. `append` waits instead.
    #[error("the journal's queue is full for the moment")]
    Busy,
    /// The frames do not fit into one segment.
    #[error("{bytes} bytes of frames exceed the {max} bytes one append may carry")]
    TooLarge {
        /// How many bytes the frames take on disk.
        bytes: u64,
        /// How many bytes fit into an empty segment.
        max: u64,
    },
    /// A write or an fsync has failed. The process must be restarted.
    #[error("the journal is poisoned: {0}")]
    Poisoned(String),
    /// [`Journal::shutdown`](super::Journal::shutdown) was called.
    #[error("the journal is shut down")]
    Closed,
}

/// The error that a visitor of recovered frames may return.
pub type VisitError = Box<dyn std::error::Error + Send + Sync>;

/// What to do about a node that cannot start with its damaged files.
pub(crate) const REMEDY: &str = "Nothing was changed. \
    Move the data directory aside and keep it, since it may have the last copy of a message. \
    In a cluster, run `fastpaca scrub` on another node, then start this one with FASTPACA_REPLACE=true. \
    A single node starts with a new directory, and is filled with `fastpaca restore`";

/// Why a journal could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An option has a value that the format does not allow.
    #[error("journal option {0}")]
    InvalidOption(&'static str),
    /// Another process holds the directory.
    #[error("{0} is in use by another process")]
    Locked(String),
    /// The directory belongs to another node.
    #[error("{file} belongs to node {found:032x}, but this is node {expected:032x}")]
    ForeignNode {
        /// The segment file with the other id.
        file: String,
        /// The id in [`Options`](super::Options).
        expected: u128,
        /// The id in the segment's header.
        found: u128,
    },
    /// A later release has written this file.
    #[error(
        "{file} has journal format {found}, and this release reads formats up to {newest}: \
         start the release that wrote it, or a later one"
    )]
    NewerFormat {
        /// The segment file.
        file: String,
        /// The format version in it.
        found: u16,
        /// The newest version that this release can read.
        newest: u16,
    },
    /// Bytes that were synced are not what was written.
    #[error("{file} is corrupt at offset {offset}: {reason}. {REMEDY}")]
    Corrupt {
        /// The segment file.
        file: String,
        /// The offset in the file, in bytes.
        offset: u64,
        /// What is wrong there.
        reason: String,
    },
    /// The visitor returned an error for a frame.
    #[error("the frame at {position} was rejected: {source}")]
    Visit {
        /// Where the frame's payload begins.
        position: Position,
        /// The visitor's error.
        source: VisitError,
    },
    /// The disk failed.
    #[error("{action} failed: {source}")]
    Io {
        /// What failed, with the name of the file.
        action: String,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// Adds to an IO error what was being done, as an [`OpenError::Io`].
pub(super) trait IoContext<T> {
    fn during(self, action: impl FnOnce() -> String) -> Result<T, OpenError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn during(self, action: impl FnOnce() -> String) -> Result<T, OpenError> {
        self.map_err(|source| OpenError::Io { action: action(), source })
    }
}
