//! Why work on backups has failed. Callers decide by the variant, never by the message.

use std::io;
use std::path::{Path, PathBuf};

use crate::client::ClientError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    /// `attempt` says what was tried, such as `cannot list s3://chats`.
    #[error("{attempt}: {}", .error.text)]
    Storage { attempt: String, error: StorageError },
    #[error(
        "the scratch directory {} is full. It must hold two full backups, or the chain to restore: make room, or \
         name another with --scratch",
        .0.display()
    )]
    ScratchFull(PathBuf),
    /// `destination` is quoted for a shell.
    #[error(
        "{destination} belongs to cluster {owner:032x}, so cluster {cluster:032x} is not backed up. If it replaces \
         that cluster, finish `fastpaca restore --from {destination}`, and then run `fastpaca backups adopt \
         {destination}`. Otherwise give it a destination of its own"
    )]
    OtherOwner { destination: String, owner: u128, cluster: u128 },
    /// A backup was stored, but as one that only its number selects. `destination` is quoted for a shell.
    #[error(
        "the cluster is behind backup {newest}, so only `--at {number}` selects its new backup. If it is a copy, \
         take the destination away from it. If it is the original, as after a rollback, run `fastpaca backups \
         adopt --force {destination}`"
    )]
    Behind { destination: String, newest: u64, number: u64 },
    #[error("node {node} runs a newer release than this command: upgrade the command")]
    NewerRelease { node: String },
    /// A backup was stored, but lacks what the cluster could not read.
    #[error("backup {number} is incomplete: {lack}")]
    Incomplete { number: u64, lack: String },
    #[error("the list {list} is damaged: {why}. Move it out of the destination to continue without it")]
    DamagedList { list: String, why: Invalid },
    #[error("{}: at offset {offset}: {why}", .path.display())]
    DamagedBackup { path: PathBuf, offset: u64, why: Invalid },
    /// A local file cannot be read or written.
    #[error("{}: {error}", .path.display())]
    File { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Cluster(#[from] ClientError),
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// A failure that no caller needs to distinguish. Nothing converts to it implicitly.
    #[error("{0}")]
    Other(String),
}

/// Why excerpts, erasures or blocks fail their checks. A caller that knows their file names it instead, in
/// [`BackupError::DamagedBackup`] or [`BackupError::DamagedList`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Invalid(pub(crate) String);

/// Why a destination's directory or bucket has failed. The text contains no secret.
#[derive(Debug)]
pub(crate) struct StorageError {
    pub(crate) fault: StorageFault,
    pub(crate) text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StorageFault {
    /// The credentials are wrong, or lack a permission.
    Denied,
    NotFound,
    Unreachable,
    Full,
    Other,
}

impl BackupError {
    pub(crate) fn other(why: impl ToString) -> BackupError {
        BackupError::Other(why.to_string())
    }

    pub(crate) fn file(path: &Path, error: io::Error) -> BackupError {
        BackupError::File { path: path.to_owned(), error }
    }

    /// The row of "When a round fails" in the manual, as the runner logs it.
    pub(crate) fn cause(&self) -> &'static str {
        match self {
            BackupError::Storage { error, .. } => match error.fault {
                StorageFault::Denied => "storage_denied",
                StorageFault::NotFound => "storage_not_found",
                StorageFault::Unreachable => "storage_unreachable",
                StorageFault::Full => "storage_full",
                StorageFault::Other => "storage_rejected",
            },
            BackupError::ScratchFull(_) => "scratch_full",
            BackupError::OtherOwner { .. } => "other_owner",
            BackupError::Behind { .. } => "behind",
            BackupError::NewerRelease { .. } => "newer_release",
            BackupError::Incomplete { .. } => "incomplete",
            BackupError::DamagedList { .. } => "damaged_list",
            BackupError::Cluster(_) => "cluster",
            BackupError::DamagedBackup { .. }
            | BackupError::File { .. }
            | BackupError::Invalid(_)
            | BackupError::Other(_) => "other",
        }
    }
}

impl StorageFault {
    pub(crate) fn because(self, text: impl Into<String>) -> StorageError {
        StorageError { fault: self, text: text.into() }
    }
}

impl Invalid {
    pub(crate) fn because(why: impl ToString) -> Invalid {
        Invalid(why.to_string())
    }
}

impl From<Invalid> for String {
    fn from(Invalid(why): Invalid) -> String {
        why
    }
}

impl From<BackupError> for String {
    fn from(error: BackupError) -> String {
        error.to_string()
    }
}
