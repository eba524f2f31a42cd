//! One sled database, which is the engine of the index in one directory.
//!
//! The wrapper turns sled's panics into errors, and makes [`SledEngine::sync`] really durable. sled keeps
//! removed records in its files for an unknown time; [`super::engines`] deals with that.

use std::fs::File;
use std::io;
use std::iter;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::{Batch, IndexError, Records};
use crate::files;

/// How long to wait for the lock on the engine's files. sled's threads may hold it for a moment after the
/// last handle was dropped.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(10);
const LOCK_POLL: Duration = Duration::from_millis(2);

/// sled 0.34 in one directory.
pub(super) struct SledEngine {
    db: sled::Db,
    dir: PathBuf,
}

impl SledEngine {
    /// Opens or creates the engine's files in `dir`.
    pub(super) fn open(dir: &Path, cache_bytes: u64) -> Result<Self, IndexError> {
        let created = files::create_private_dir(dir);
        created.map_err(|e| failed(&e, format!("creating {}: {e}", dir.display())))?;
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(cache_bytes)
            .mode(sled::Mode::HighThroughput)
            .flush_every_ms(None);
        let started = Instant::now();
        loop {
            match catch_panics(|| config.open())? {
                Err(error) if is_held(&error) && started.elapsed() < LOCK_WAIT_MAX => sleep(LOCK_POLL),
                opened => return Ok(Self { db: opened.map_err(engine)?, dir: dir.to_path_buf() }),
            }
        }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, IndexError> {
        let found = catch_panics(|| self.db.get(key))?.map_err(engine)?;
        Ok(found.map(|value| value.to_vec()))
    }

    /// Like [`super::Index::scan`]. The engine stays open until the scan is dropped.
    pub(super) fn scan(self: Arc<Self>, prefix: &[u8], from: &[u8]) -> Records<'static> {
        let prefix = prefix.to_vec();
        let mut open = Some((self.db.range(from.to_vec()..), self));
        Box::new(iter::from_fn(move || {
            let next = catch_panics(|| open.as_mut()?.0.next()).transpose()?;
            match next.and_then(|record| record.map_err(engine)) {
                Ok((key, value)) if key.starts_with(&prefix) => Some(Ok((key.to_vec(), value.to_vec()))),
                last => {
                    open = None;
                    last.err().map(Err)
                }
            }
        }))
    }

    /// Applies a batch atomically.
    pub(super) fn write(&self, batch: &Batch) -> Result<(), IndexError> {
        let mut sled_batch = sled::Batch::default();
        for (key, value) in &batch.ops {
            match value {
                Some(value) => sled_batch.insert(&key[..], &value[..]),
                None => sled_batch.remove(&key[..]),
            }
        }
        catch_panics(|| self.db.apply_batch(sled_batch))?.map_err(engine)
    }

    /// Writes or removes one record. Unlike a batch, which blocks all of sled's readers in the process, this
    /// blocks no reader.
    pub(super) fn set(&self, key: &[u8], value: Option<&[u8]>) -> Result<(), IndexError> {
        let set = || match value {
            Some(value) => self.db.insert(key, value),
            None => self.db.remove(key),
        };
        catch_panics(set)?.map(drop).map_err(engine)
    }

    /// Returns once everything written before is on disk.
    pub(super) fn sync(&self) -> Result<(), IndexError> {
        catch_panics(|| self.db.flush())?.map_err(engine)?;
        // sled's flush ends with sync_file_range, which persists no metadata and does not report lost writes.
        sync_tree(&self.dir).map_err(|e| failed(&e, format!("fsync of {}: {e}", self.dir.display())))
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.db.size_on_disk().unwrap_or(0)
    }
}

/// Turns a panic into an error. On damaged files, any call to sled may panic.
fn catch_panics<T>(call: impl FnOnce() -> T) -> Result<T, IndexError> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|_| IndexError::Engine("sled panicked".into()))
}

/// Whether the error says that the files are locked. Only this process can hold the lock, since it has locked
/// the data directory.
fn is_held(error: &sled::Error) -> bool {
    // sled has no error kind for this.
    matches!(error, sled::Error::Io(error) if error.to_string().starts_with("could not acquire lock"))
}

fn engine(error: sled::Error) -> IndexError {
    match &error {
        sled::Error::Io(source) => failed(source, error.to_string()),
        _ => IndexError::Engine(error.to_string()),
    }
}

pub(super) fn failed(source: &io::Error, text: String) -> IndexError {
    const DENIALS: [Errno; 5] = [Errno::NOSPC, Errno::DQUOT, Errno::MFILE, Errno::NFILE, Errno::NOMEM];
    let is_denied = DENIALS.iter().any(|errno| source.raw_os_error() == Some(errno.raw_os_error()));
    if is_denied { IndexError::Denied(text) } else { IndexError::Engine(text) }
}

fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        } else {
            match File::open(entry.path()) {
                Ok(file) => file.sync_all()?,
                // sled replaces its snapshot files in the background.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(e),
            }
        }
    }
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_scan_in_order_and_survive_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let index = SledEngine::open(dir.path(), 1 << 20).unwrap();
        let mut batch = Batch::default();
        for key in ["b1", "a2", "a1", "c"] {
            batch.put(key.into(), key.to_uppercase().into());
        }
        index.write(&batch).unwrap();
        let mut batch = Batch::default();
        batch.remove("a1".into());
        batch.put("a3".into(), "A3".into());
        index.write(&batch).unwrap();
        index.sync().unwrap();
        drop(index);

        let index = Arc::new(SledEngine::open(dir.path(), 1 << 20).unwrap());
        let keys: Vec<_> =
            index.clone().scan(b"a", b"a").map(|r| String::from_utf8(r.unwrap().0).unwrap()).collect();
        assert_eq!(keys, ["a2", "a3"]);
        assert_eq!(index.get(b"b1").unwrap().unwrap(), b"B1");
        assert_eq!(index.get(b"a1").unwrap(), None);
    }

    #[test]
    fn a_lack_of_resources_is_no_damage() {
        let error = |errno: Errno| engine(sled::Error::Io(errno.into()));
        assert!(matches!(error(Errno::NOSPC), IndexError::Denied(_)));
        assert!(matches!(error(Errno::MFILE), IndexError::Denied(_)));
        assert!(matches!(error(Errno::IO), IndexError::Engine(_)));
        assert!(matches!(engine(sled::Error::Unsupported("x".into())), IndexError::Engine(_)));
    }

    #[test]
    fn opening_waits_for_the_lock_on_the_files() {
        let dir = tempfile::tempdir().unwrap();
        drop(SledEngine::open(dir.path(), 1 << 20).unwrap());
        let held = File::open(dir.path().join("db")).unwrap();
        held.lock().unwrap();
        std::thread::scope(|threads| {
            let opened = threads.spawn(|| SledEngine::open(dir.path(), 1 << 20));
            sleep(20 * LOCK_POLL);
            assert!(!opened.is_finished());
            held.unlock().unwrap();
            opened.join().unwrap().unwrap();
        });
    }

    #[test]
    fn garbage_never_panics_and_never_yields_records() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("db"), [0xA5; 10_000]).unwrap();
        std::fs::write(dir.path().join("conf"), b"nonsense").unwrap();
        if let Ok(index) = SledEngine::open(dir.path(), 1 << 20) {
            assert_eq!(Arc::new(index).scan(b"", b"").count(), 0);
        }
    }
}
