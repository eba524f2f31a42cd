//! The index on disk: one sled engine, and a second one while the index moves.
//!
//! sled keeps removed records in its files for an unknown time. To be rid of them, the index moves: all
//! records are copied to a new engine, and the old files are deleted.
//!
//! Guarantees:
//!
//! - Reads, writes and syncs go on while the index moves. A write waits at most until [`PORTION_BYTES`] are
//!   copied or the new engine is synced.
//! - After a crash there is one whole index. Opening it deletes what is left of another one.
//! - If the copy fails, the index stays where it is.
//!
//! The index is in `index/`, or in `index.2/` if the file `index.moved` exists. The copy becomes the index
//! when that file is created or removed. A version that does not know the file rebuilds the index from the
//! journal.
//!
//! Both engines may use the whole cache size, so a move takes up to that much more memory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread::sleep;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tracing::warn;

use super::sled_engine::{SledEngine, failed};
use super::{Batch, Copied, Index, IndexError, Records};
use crate::files;

/// How many bytes of records are copied while writers wait. Small in tests, to get many portions.
const PORTION_BYTES: usize = if cfg!(test) { 1 << 10 } else { 256 << 10 };
/// How often it is checked whether the last reader of the old engine has finished.
const READERS_POLL: Duration = Duration::from_millis(20);

/// The index in sled.
pub struct SledIndex {
    paths: IndexPaths,
    cache_bytes: u64,
    /// Where records are read and written.
    engine: RwLock<Arc<SledEngine>>,
    /// The new engine, while the index moves. Writers take this lock shared. Copying a portion and replacing
    /// the engine take it exclusively.
    successor: RwLock<Option<Successor>>,
    /// Held while the index moves, so that only one move runs at a time.
    moving: Mutex<()>,
}

impl SledIndex {
    /// Opens or creates the index at `dir`. Its files may be stored alongside that directory.
    pub fn open(dir: &Path, cache_bytes: u64) -> Result<Self, IndexError> {
        let paths = IndexPaths::of(dir);
        let (current, other) = paths.in_use();
        if other.exists()
            && let Err(error) = files::remove_dir(other)
        {
            // The next move tries again, and fails if the directory is still there.
            warn!(event = "index_leftover", dir = %other.display(), %error);
        }
        let engine = Arc::new(SledEngine::open(current, cache_bytes)?);
        Ok(Self {
            paths,
            cache_bytes,
            engine: RwLock::new(engine),
            successor: RwLock::default(),
            moving: Mutex::default(),
        })
    }

    /// Sets the files of the index at `dir` aside, for a later investigation. Only the last ones are kept.
    /// The next [`Self::open`] creates an empty index. Durable on return.
    pub fn set_aside(dir: &Path) -> io::Result<()> {
        let paths = IndexPaths::of(dir);
        let (current, other) = paths.in_use();
        files::remove_dir(other)?;
        if current.exists() {
            files::remove_dir(&paths.distrusted)?;
            files::rename(current, &paths.distrusted)?;
        }
        if paths.moved.exists() { paths.swap() } else { Ok(()) }
    }

    /// The directories that may have an index of `dir`, the one in use first.
    pub(crate) fn directories(dir: &Path) -> [PathBuf; 3] {
        let paths = IndexPaths::of(dir);
        let (current, other) = paths.in_use();
        [current, other, &paths.distrusted].map(Path::to_owned)
    }

    fn engine(&self) -> Arc<SledEngine> {
        self.engine.read().clone()
    }

    /// Copies all records. Meanwhile, writers change both engines.
    fn copy_all(&self, copied: Copied<'_>) -> Result<(), IndexError> {
        while let Some(bytes) = self.copy_some()? {
            copied(bytes)?;
        }
        Ok(())
    }

    /// Copies the next portion and returns its size, or `None` if there is no more.
    fn copy_some(&self) -> Result<Option<usize>, IndexError> {
        let mut held = self.successor.write();
        let Some(successor) = &mut *held else { return Ok(None) };
        successor.check()?;
        let Some(from) = successor.rest.take() else { return Ok(None) };
        let mut bytes = 0;
        for record in self.engine().scan(&[], &from) {
            let (mut key, value) = record?;
            successor.engine.set(&key, Some(&value)).map_err(of_copy)?;
            bytes += key.len() + value.len();
            if bytes >= PORTION_BYTES {
                // The smallest key after this one.
                key.push(0);
                successor.rest = Some(key);
                break;
            }
        }
        Ok(Some(bytes))
    }

    /// Makes the whole copy the index. Returns the old engine.
    fn replace_engine(&self, new: Arc<SledEngine>) -> Result<Arc<SledEngine>, IndexError> {
        // Sync once before taking the lock, so that most of the copy reaches the disk before writers have to
        // wait.
        new.sync().map_err(of_copy)?;
        let mut held = self.successor.write();
        held.take().map_or(Ok(()), |successor| successor.check())?;
        new.sync().map_err(of_copy)?;
        // If this fails, it is unknown which index the next start would find. It must rebuild the index.
        self.paths.swap().map_err(|e| IndexError::Engine(format!("moving the index: {e}")))?;
        Ok(std::mem::replace(&mut *self.engine.write(), new))
    }
}

impl Index for SledIndex {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, IndexError> {
        self.engine().get(key)
    }

    fn scan<'a>(&'a self, prefix: &[u8], from: &[u8]) -> Records<'a> {
        self.engine().scan(prefix, from)
    }

    fn write(&self, batch: Batch) -> Result<(), IndexError> {
        // Each group writes its records one batch after the other, and so do the lists. So both engines get
        // the changes of a record in the same order.
        let successor = self.successor.read();
        self.engine().write(&batch)?;
        if let Some(successor) = &*successor {
            successor.follow(&batch);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), IndexError> {
        self.engine().sync()
    }

    fn renew(&self, copied: Copied<'_>) -> Result<(), IndexError> {
        let _once_at_a_time = self.moving.lock();
        let (_, target) = self.paths.in_use();
        remove(target)?;
        let new = Arc::new(SledEngine::open(target, self.cache_bytes).map_err(of_copy)?);
        *self.successor.write() = Some(Successor::new(new.clone()));
        let replaced = self.copy_all(copied).and_then(|()| self.replace_engine(new));
        let old = replaced.inspect_err(|_| {
            *self.successor.write() = None;
            // Frees the disk. If it fails, the next move or the next start tries again.
            let _ = remove(target);
        })?;
        delete(old, copied)?;
        remove(&self.paths.distrusted)
    }

    fn disk_bytes(&self) -> u64 {
        // Does not wait while a portion is copied.
        let successor = self.successor.try_read();
        let more = successor.and_then(|held| held.as_ref().map(|successor| successor.engine.disk_bytes()));
        self.engine().disk_bytes() + more.unwrap_or(0)
    }
}

/// The new engine while records are copied to it.
struct Successor {
    engine: Arc<SledEngine>,
    /// Records from this key on are not copied yet. `None` once all are.
    rest: Option<Vec<u8>>,
    /// Why a write could not be repeated in the new engine.
    failure: OnceLock<IndexError>,
}

impl Successor {
    fn new(engine: Arc<SledEngine>) -> Self {
        Self { engine, rest: Some(Vec::new()), failure: OnceLock::new() }
    }

    /// Repeats changes to records that are already copied. The others are copied later, with these changes.
    fn follow(&self, batch: &Batch) {
        for (key, value) in &batch.ops {
            if self.rest.as_ref().is_some_and(|rest| key >= rest) {
                continue;
            }
            if let Err(error) = self.engine.set(key, value.as_deref()) {
                let _ = self.failure.set(of_copy(error));
                return;
            }
        }
    }

    /// Fails if a change is missing.
    fn check(&self) -> Result<(), IndexError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}

/// An error that concerns only the copy. The index itself is sound and needs no rebuild.
fn of_copy(error: IndexError) -> IndexError {
    IndexError::Denied(format!("moving the index: {error}"))
}

/// Waits until the last reader of an engine is gone, closes it, and deletes its files.
fn delete(mut engine: Arc<SledEngine>, copied: Copied<'_>) -> Result<(), IndexError> {
    let dir = engine.dir().to_owned();
    loop {
        match Arc::try_unwrap(engine) {
            Ok(unused) => break drop(unused),
            Err(shared) => engine = shared,
        }
        copied(0)?;
        sleep(READERS_POLL);
    }
    remove(&dir)
}

/// Deletes a directory that the index does not use, if it exists.
fn remove(dir: &Path) -> Result<(), IndexError> {
    files::remove_dir(dir).map_err(|e| of_copy(failed(&e, format!("removing {}: {e}", dir.display()))))
}

/// The sibling directories and files that an index may use.
struct IndexPaths {
    first: PathBuf,
    second: PathBuf,
    /// Exists while the index is in the second directory.
    moved: PathBuf,
    distrusted: PathBuf,
}

impl IndexPaths {
    fn of(dir: &Path) -> Self {
        Self {
            first: dir.to_owned(),
            second: dir.with_extension("2"),
            moved: dir.with_extension("moved"),
            distrusted: dir.with_extension("distrusted"),
        }
    }

    /// The directory that holds the index, and the unused one.
    fn in_use(&self) -> (&Path, &Path) {
        if self.moved.exists() { (&self.second, &self.first) } else { (&self.first, &self.second) }
    }

    /// Makes the unused directory the one that holds the index. Durable on return.
    fn swap(&self) -> io::Result<()> {
        if self.moved.exists() {
            files::remove(&self.moved)
        } else {
            files::note(&self.moved, b"The index is in the directory index.2 beside this file.\n")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use support::files::is_in_a_file;

    use super::*;
    use crate::testing::{Rng, for_seeds};

    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    fn open(dir: &Path) -> SledIndex {
        SledIndex::open(&dir.join("index"), 1 << 20).unwrap()
    }

    fn put(index: &SledIndex, words: &[&str]) {
        let mut batch = Batch::default();
        words.iter().for_each(|word| batch.put((*word).into(), format!("value of {word}").into()));
        index.write(batch).unwrap();
    }

    fn contents(index: &SledIndex) -> Model {
        index.scan(b"", b"").map(Result::unwrap).collect()
    }

    #[test]
    fn what_was_removed_is_in_no_file_after_a_move() {
        let dir = tempfile::tempdir().unwrap();
        let index = open(dir.path());
        // There, back, and there again.
        for (round, lost) in ["quince", "medlar", "sorb"].into_iter().enumerate() {
            put(&index, &["kept", lost]);
            index.sync().unwrap();
            let mut batch = Batch::default();
            batch.remove(lost.into());
            index.write(batch).unwrap();
            index.sync().unwrap();
            let distrusted = dir.path().join("index.distrusted");
            fs::create_dir(&distrusted).unwrap();
            fs::write(distrusted.join("db"), lost).unwrap();
            assert!(is_in_a_file(&dir.path().join(["index", "index.2"][round % 2]), lost));

            index.renew(&mut |_| Ok(())).unwrap();
            assert!(!is_in_a_file(dir.path(), lost), "{lost} is still there");
            assert_eq!(contents(&index), Model::from([(b"kept".to_vec(), b"value of kept".to_vec())]));
        }
    }

    fn change(index: &SledIndex, rng: &mut Rng, model: &mut Model) {
        let mut batch = Batch::default();
        for _ in 0..1 + rng.below(4) {
            let key = format!("{:02}", rng.below(60)).into_bytes();
            if rng.chance(30) {
                model.remove(&key);
                batch.remove(key);
            } else {
                let value = vec![rng.below(256) as u8; rng.below(400) as usize];
                model.insert(key.clone(), value.clone());
                batch.put(key, value);
            }
        }
        index.write(batch).unwrap();
    }

    #[test]
    fn reads_and_writes_go_on_while_it_moves() {
        for_seeds(12, |seed| {
            let dir = tempfile::tempdir().unwrap();
            let index = open(dir.path());
            let mut rng = Rng::new(seed);
            let mut model = Model::new();
            (0..100).for_each(|_| change(&index, &mut rng, &mut model));
            for _ in 0..2 {
                let mut portions = 0;
                let moved = index.renew(&mut |_| {
                    portions += 1;
                    change(&index, &mut rng, &mut model);
                    assert_eq!(contents(&index), model);
                    Ok(())
                });
                moved.unwrap();
                assert!(portions > 2, "{portions}");
                assert_eq!(contents(&index), model);
            }
            index.sync().unwrap();
            drop(index);
            assert_eq!(contents(&open(dir.path())), model);
            String::new()
        });
    }

    #[test]
    fn a_move_that_fails_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let index = open(dir.path());
        put(&index, &["kept"]);
        let rejected = index.renew(&mut |_| Err(IndexError::Denied("as the test wants".into())));
        assert!(matches!(rejected, Err(IndexError::Denied(_))), "{rejected:?}");
        put(&index, &["later"]);
        assert_eq!(contents(&index).len(), 2);
        assert!(!dir.path().join("index.2").exists());
    }

    #[test]
    fn opening_finds_the_whole_index_and_deletes_the_other() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second, moved, distrusted] =
            ["index", "index.2", "index.moved", "index.distrusted"].map(|name| dir.path().join(name));
        let leave = |left: &Path| {
            fs::create_dir(left).unwrap();
            fs::write(left.join("db"), b"half of it").unwrap();
        };
        let index = open(dir.path());
        put(&index, &["kept"]);
        index.sync().unwrap();
        drop(index);

        // It was killed while it copied the index.
        leave(&second);
        let index = open(dir.path());
        assert!(!second.exists());
        assert_eq!(contents(&index).len(), 1);
        index.renew(&mut |_| Ok(())).unwrap();
        assert!(!first.exists() && second.exists() && moved.exists());
        drop(index);

        // It was killed before it had deleted the old index.
        leave(&first);
        let index = open(dir.path());
        assert!(!first.exists());
        assert_eq!(contents(&index).len(), 1);
        drop(index);

        leave(&first);
        SledIndex::set_aside(&first).unwrap();
        assert!(!first.exists() && !second.exists() && !moved.exists() && distrusted.exists());
        assert_eq!(contents(&open(dir.path())).len(), 0);
    }
}
