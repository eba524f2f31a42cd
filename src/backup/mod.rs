//! Backups: their files, how they are taken, and what a restore must leave out. The commands that use this
//! library, with their arguments, output and logs, are in `cli/operator/backup/`.
//!
//! Reading order: `file` is the format on disk, `walk` checks that the contents are complete and in order,
//! and `take` writes a backup. `survey` restores one in memory, and `erased` keeps a restore from bringing
//! back what was erased. `pick` finds the conversations that an operator exports from a backup.
//! An incremental backup compares an `inventory` with the previous one, and is read as part of a `chain`.
//! `local` writes a backup of a cluster that has lost its quorum, with the help of an `earlier` one.
//! `continuous` takes backups in rounds, and manages their files in a destination.

pub(crate) mod chain;
pub(crate) mod continuous;
mod earlier;
pub(crate) mod erased;
mod error;
pub(crate) mod expiries;
pub(crate) mod file;
mod inventory;
pub(crate) mod local;
pub(crate) mod pick;
pub(crate) mod repair;
pub(crate) mod survey;
pub(crate) mod take;
pub(crate) mod walk;

pub(crate) use self::error::{BackupError, Invalid, StorageError, StorageFault};

/// The route that receives the pieces of restored conversations, and their erasures.
pub(crate) const RESTORE_PATH: &str = "/internal/restore";
