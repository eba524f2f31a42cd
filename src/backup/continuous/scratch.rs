//! Local space for the backups that are being written or restored: a private subdirectory, which is removed
//! when the command ends. If the command is killed, the next one removes it.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::lock;
use super::name::Name;
use crate::backup::BackupError;

const PREFIX: &str = "fastpaca-scratch-";
const LOCK: &str = "fastpaca.lock";

pub(crate) struct Scratch {
    parent: PathBuf,
    /// Declared before `dir`, so that it is closed first: NFS cannot remove an open file.
    _lock: File,
    dir: TempDir,
}

impl Scratch {
    pub(crate) fn create(parent: &Path) -> Result<Scratch, BackupError> {
        Scratch::try_create(parent).map_err(|error| {
            BackupError::Other(format!(
                "the scratch directory {} cannot be used: {error}. Name another with --scratch",
                parent.display()
            ))
        })
    }

    fn try_create(parent: &Path) -> io::Result<Scratch> {
        fs::create_dir_all(parent)?;
        for entry in fs::read_dir(parent)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with(PREFIX)
                && lock::is_abandoned(&entry.path().join(LOCK))
            {
                // Another command may be removing it too.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        let dir = tempfile::Builder::new()
            .prefix(PREFIX)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)?;
        let mut lock = lock::create(&dir.path().join(LOCK))?;
        writeln!(lock, "{}", std::process::id())?;
        Ok(Scratch { parent: parent.to_owned(), _lock: lock, dir })
    }

    /// Creates another scratch directory beside this one, if their disk has at least `free_bytes` free.
    pub(super) fn sibling(&self, free_bytes: u64) -> Option<Scratch> {
        let disk = rustix::fs::statvfs(&self.parent).ok()?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < free_bytes {
            return None;
        }
        Scratch::try_create(&self.parent).ok()
    }

    pub(super) fn path(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn path_of(&self, name: &Name) -> PathBuf {
        self.dir.path().join(name.to_string())
    }

    pub(crate) fn subdirectory(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Removes all files but the copy of one backup.
    pub(crate) fn clear_except(&mut self, kept: Option<Name>) -> Result<(), BackupError> {
        let lock = self.dir.path().join(LOCK);
        // The system removes old temporary files, even while the runner is running.
        if !lock.exists() {
            *self = Scratch::create(&self.parent)?;
            return Ok(());
        }
        let kept = kept.map(|name| self.path_of(&name));
        let failed = |error| BackupError::file(self.dir.path(), error);
        for entry in fs::read_dir(self.dir.path()).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            if path != lock && Some(&path) != kept.as_ref() {
                fs::remove_file(path).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Replaces the error of a write that found no space here by its cause and remedy.
    pub(crate) fn explain(&self, error: BackupError) -> BackupError {
        match error {
            BackupError::File { path, error } if path.starts_with(self.dir.path()) && is_full(&error) => {
                BackupError::ScratchFull(self.parent.clone())
            }
            error => error,
        }
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
