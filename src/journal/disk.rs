//! The few operations that the journal needs from a disk, and the real disk. A disk is one flat directory of
//! files.
//!
//! The journal only uses a disk through [`Disk`] and [`DiskFile`]. So the simulated disk in [`super::sim`]
//! can lose power, fill up or fail at any of these calls. Nothing here buffers, retries or interprets errors.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

use super::error::{IoContext, OpenError};
use crate::{files, platform};

pub(super) const LOCK_FILE: &str = "LOCK";
/// A read that bypasses the page cache needs an offset, a length and a buffer that are multiples of this.
const ALIGNMENT: usize = 4096;

/// A flat directory of files.
pub trait Disk: Send + Sync {
    /// Creates an empty file and opens it. If the file exists, it is emptied.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file for reads that bypass the page cache, as far as the system allows. The cache
    /// keeps its pages, which may be the last good copy.
    fn open_uncached(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.open(name)
    }
    /// Gives a file another name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file. Handles that are already open stay readable.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// The names of all files, in no particular order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Makes all earlier creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Bytes that can still be allocated.
    fn free_bytes(&self) -> io::Result<u64>;
}

/// One open file.
pub trait DiskFile: Send + Sync {
    /// Reserves space for `len` bytes, or fails with [`io::ErrorKind::StorageFull`].
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Fills `buffer` from `offset`. Fails if the file ends before that.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Makes the file's bytes, and the metadata needed to read them, durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Whether an error means that the disk is full, and not that it is broken.
pub(super) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Turns a failed read into `None` if the file is at fault: it is missing, too short or unreadable. Only a
/// lack of memory or of file descriptors remains an error.
pub(crate) fn unless_damaged<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    let is_shortage = |errno| [Errno::MFILE, Errno::NFILE, Errno::NOMEM].contains(&errno);
    match read {
        Err(error) if Errno::from_io_error(&error).is_some_and(is_shortage) => Err(error),
        read => Ok(read.ok()),
    }
}

/// Whether an operation has found its file. A missing one is no error.
pub(super) fn was_found<T>(done: io::Result<T>) -> io::Result<bool> {
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        done => done.map(|_| true),
    }
}

/// A directory in the file system. It is locked while this value exists, so that no other process can open
/// it.
pub struct RealDisk {
    path: PathBuf,
    /// Used to sync the directory itself.
    directory: File,
    /// Holds the `flock`. The system releases it when the process ends, for whatever reason.
    _lock: File,
}

impl RealDisk {
    /// Opens the directory and locks it against other processes. Creates it if necessary, for its owner only.
    pub fn open(path: &Path) -> Result<RealDisk, OpenError> {
        files::create_private_dir(path).during(|| format!("creating {}", path.display()))?;
        let lock_path = path.join(LOCK_FILE);
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&lock_path)
            .during(|| format!("opening {}", lock_path.display()))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => {
                return Err(OpenError::Locked(path.display().to_string()));
            }
            Err(fs::TryLockError::Error(source)) => {
                return Err(source).during(|| format!("locking {}", lock_path.display()));
            }
        }
        let directory = File::open(path).during(|| format!("opening {}", path.display()))?;
        if let Some(parent) = path.parent().filter(|p| !p.as_os_str().is_empty()) {
            // The directory itself may have just been created.
            File::open(parent)
                .and_then(|parent| parent.sync_all())
                .during(|| format!("syncing {}", parent.display()))?;
        }
        Ok(RealDisk { path: path.to_owned(), directory, _lock: lock })
    }
}

impl Disk for RealDisk {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new()
            .create(true)
            .truncate(true)
            .read(true)
            .write(true)
            .open(self.path.join(name))?;
        Ok(Arc::new(RealFile::cached(file)))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(self.path.join(name))?;
        Ok(Arc::new(RealFile::cached(file)))
    }

    fn open_uncached(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = File::open(self.path.join(name))?;
        let is_uncached = platform::bypass_cache(&file, true).is_ok();
        Ok(Arc::new(RealFile { file, is_uncached }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        file_names(&self.path)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.directory.sync_all()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::fstatvfs(&self.directory)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

pub(super) fn file_names(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        // The journal's own file names are all valid UTF-8.
        if let Ok(name) = entry?.file_name().into_string() {
            names.push(name);
        }
    }
    Ok(names)
}

pub(super) struct RealFile {
    file: File,
    is_uncached: bool,
}

impl RealFile {
    pub(super) fn cached(file: File) -> Self {
        Self { file, is_uncached: false }
    }

    fn read_aligned(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let skipped = (offset % ALIGNMENT as u64) as usize;
        let needed = skipped + buffer.len();
        let len = needed.next_multiple_of(ALIGNMENT);
        let mut memory = vec![0; len + ALIGNMENT];
        let start = memory.as_ptr().align_offset(ALIGNMENT);
        let aligned = &mut memory[start..start + len];
        let mut read = 0;
        while read < needed {
            match self.file.read_at(&mut aligned[read..], offset - skipped as u64 + read as u64) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(more) => read += more,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        buffer.copy_from_slice(&aligned[skipped..needed]);
        Ok(())
    }
}

impl DiskFile for RealFile {
    fn allocate(&self, len: u64) -> io::Result<()> {
        // On a file system that cannot do this, writing the zeros reserves the space.
        platform::allocate(&self.file, len)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if self.is_uncached {
            match self.read_aligned(buffer, offset) {
                // The device needs a larger alignment. Fall back to cached reads, so that the error is not
                // mistaken for damage.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    platform::bypass_cache(&self.file, false)?;
                }
                read => return read,
            }
        }
        self.file.read_exact_at(buffer, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_process_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let held = RealDisk::open(&path).unwrap();
        let rejected = RealDisk::open(&path).err().unwrap();
        assert!(matches!(rejected, OpenError::Locked(_)), "{rejected}");
        drop(held);
        RealDisk::open(&path).unwrap();
    }

    #[test]
    fn files_behave() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path()).unwrap();
        let file = disk.create("a").unwrap();
        file.allocate(8192).unwrap();
        file.write_at(b"hello", 100).unwrap();
        file.sync_data().unwrap();
        disk.rename("a", "b").unwrap();
        disk.sync_dir().unwrap();
        let mut buffer = [0; 5];
        disk.open("b").unwrap().read_at(&mut buffer, 100).unwrap();
        assert_eq!(&buffer, b"hello");
        let uncached = disk.open_uncached("b").unwrap();
        uncached.read_at(&mut buffer, 101).unwrap();
        assert_eq!(&buffer, b"ello\0");
        assert!(uncached.read_at(&mut buffer, 8190).is_err());
        assert!(disk.open("a").is_err());
        assert!(disk.free_bytes().unwrap() > 0);
        disk.remove("b").unwrap();
        assert_eq!(disk.list().unwrap(), [LOCK_FILE]);
        assert!(file.read_at(&mut buffer, 1 << 20).is_err());
    }
}
