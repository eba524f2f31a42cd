//! A destination in the file system. The directory is never created: if it is missing, its volume is probably
//! not mounted, and the backups would land on the wrong disk.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::PathBuf;

use bytes::Bytes;
use tokio::task::yield_now;

use super::super::lock;
use super::{Catalog, MAKE_ROOM, Name, PART_BYTES, next_part, parts};
use crate::backup::{StorageError, StorageFault};
use crate::files;

/// The suffix of a file's name until the file is complete.
const UNFINISHED: &str = ".upload";

pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    pub(super) fn list(&self) -> io::Result<Catalog> {
        let mut catalog = Catalog::default();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            let Some(name) = entry.file_name().to_str().and_then(Name::parse) else { continue };
            match fs::metadata(entry.path()) {
                // A runner has just pruned it.
                Err(error) if error.kind() == ErrorKind::NotFound && !entry.path().is_symlink() => {}
                found => catalog.insert(name, found?.len()),
            }
        }
        Ok(catalog)
    }

    pub(super) async fn write(&self, name: &Name, source: &mut dyn Read, size: u64) -> io::Result<()> {
        self.remove_abandoned()?;
        let unfinished = self.0.join(format!("{name}{UNFINISHED}"));
        let mut file = lock::create(&unfinished)?;
        if rustix::process::geteuid().is_root() {
            // Even root may be unable to change the owner. If a runner then cannot read the file, its error
            // says so.
            let _ = self.give_to_runner(&file);
        }
        let written = async {
            for part in parts(size, PART_BYTES) {
                file.write_all(&next_part(source, part)?)?;
                // Lets the caller notice a signal.
                yield_now().await;
            }
            file.sync_all()?;
            files::rename(&unfinished, &self.path_of(name))
        };
        // If the removal fails too, the next write repeats it.
        written.await.inspect_err(|_| _ = fs::remove_file(&unfinished))
    }

    /// Gives a file the same owner as the newest stored file. Files are private, so a single command that is
    /// run as root would otherwise stop a runner that runs as another user.
    fn give_to_runner(&self, file: &File) -> io::Result<()> {
        let Some(newest) = self.list()?.files().next_back() else { return Ok(()) };
        let newest = fs::symlink_metadata(self.path_of(&newest))?;
        fchown(file, Some(newest.uid()), Some(newest.gid()))
    }

    /// Removes the unfinished files of runners that were killed.
    fn remove_abandoned(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            let name =
                entry.file_name().to_str().and_then(|name| Name::parse(name.strip_suffix(UNFINISHED)?));
            if name.is_some() && lock::is_abandoned(&entry.path()) {
                files::remove(&entry.path())?;
            }
        }
        Ok(())
    }

    pub(super) fn read(&self, name: &Name, part: Range<u64>) -> io::Result<Bytes> {
        let mut file = File::open(self.path_of(name))?;
        file.seek(SeekFrom::Start(part.start))?;
        next_part(&mut file, part).map(Bytes::from)
    }

    pub(super) fn delete(&self, name: &Name) -> io::Result<()> {
        files::remove(&self.path_of(name))
    }

    fn path_of(&self, name: &Name) -> PathBuf {
        self.0.join(name.to_string())
    }
}

pub(super) fn describe(error: io::Error) -> StorageError {
    match error.kind() {
        ErrorKind::NotFound => StorageFault::NotFound.because("it does not exist"),
        ErrorKind::NotADirectory => StorageFault::NotFound
            .because("it is not a directory. A single file is restored with --from-backup"),
        ErrorKind::PermissionDenied => StorageFault::Denied
            .because(format!("user {} has no permission", rustix::process::geteuid().as_raw())),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            StorageFault::Full.because(format!("its disk is full: {MAKE_ROOM}"))
        }
        _ => StorageFault::Other.because(error.to_string()),
    }
}
