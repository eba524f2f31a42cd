//! Sealed files: small immutable files of compressed message bodies, in the directory of the segments.
//!
//! A file is written once and is durable before anything refers to it. It is never changed, only removed, so
//! a power loss cannot tear what was there before. A file that a crash left unfinished is one that nothing
//! refers to. As with segments, the journal's owner knows which files are still needed.
//!
//! Sealed files are numbered from [`FIRST_SEALED`] on, so one [`Position`] can name a body in either kind of
//! file. [`format`] has the bytes.

mod format;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

pub use self::format::{Draft, SEALED_FILE_BYTES, block_of, text_bytes};
use super::disk::Disk;
use super::format::{
    FIRST_SEALED, MARKER_SEGMENT, Position, marker, parse_sealed_file, segment_file, unfinished_file,
};
use super::shared::JournalState;

/// Most blocks are no longer than this, and take one call to read.
const FIRST_READ_BYTES: u64 = 16 << 10;

/// The size of one sealed file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SealedStats {
    pub file_bytes: u64,
    /// The sum of [`text_bytes`] over its bodies. `None` if its header is damaged.
    pub text_bytes: Option<u64>,
}

/// The sealed files of a journal. Any thread may read; only one at a time may write or remove.
pub struct SealedFiles {
    disk: Arc<dyn Disk>,
    journal: Arc<JournalState>,
    state: Mutex<State>,
}

struct State {
    /// `None` until a file's header was read, which a start does not wait for.
    files: BTreeMap<u32, Option<SealedStats>>,
    /// Numbers are not used again while the process runs, since caches have them.
    next: u32,
    /// Whether the [`marker`] is on the disk.
    is_marked: bool,
}

impl SealedFiles {
    pub(super) fn open(disk: Arc<dyn Disk>, journal: Arc<JournalState>) -> io::Result<Self> {
        let names = disk.list()?;
        let files: BTreeMap<_, _> =
            names.iter().filter_map(|name| Some((parse_sealed_file(name)?, None))).collect();
        let next = files.last_key_value().map_or(FIRST_SEALED, |(last, _)| last.saturating_add(1));
        let is_marked = names.contains(&segment_file(MARKER_SEGMENT));
        Ok(Self { disk, journal, state: Mutex::new(State { files, next, is_marked }) })
    }

    /// Whether this journal has ever had a sealed file.
    pub fn were_written(&self) -> bool {
        self.state.lock().is_marked
    }

    /// Begins another file.
    pub fn draft(&self) -> io::Result<Draft> {
        let mut state = self.state.lock();
        let number = state.next;
        state.next = number.checked_add(1).ok_or_else(|| io::Error::other("no file number is left"))?;
        Draft::new(number)
    }

    /// Writes a file, and returns its size. It is durable on return.
    pub fn write(&self, draft: Draft) -> io::Result<u64> {
        self.mark()?;
        let number = draft.number;
        let (bytes, text_bytes) = draft.finish()?;
        // Listed first, so that whatever a failure leaves of it is found and removed.
        self.state.lock().files.insert(number, None);
        if let Err(error) = self.create(&segment_file(number), &bytes) {
            let _ = self.remove([number]);
            return Err(error);
        }
        self.sync_dir()?;
        let stats = SealedStats { file_bytes: bytes.len() as u64, text_bytes: Some(text_bytes) };
        self.state.lock().files.insert(number, Some(stats));
        Ok(stats.file_bytes)
    }

    /// Makes releases that cannot read sealed files reject the journal.
    fn mark(&self) -> io::Result<()> {
        if !self.were_written() {
            let unfinished = unfinished_file(MARKER_SEGMENT);
            self.create(&unfinished, &marker())?;
            self.disk.rename(&unfinished, &segment_file(MARKER_SEGMENT))?;
            self.sync_dir()?;
            self.state.lock().is_marked = true;
        }
        Ok(())
    }

    fn create(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let file = self.disk.create(name)?;
        file.write_at(bytes, 0)?;
        file.sync_data()
    }

    /// The bodies of a block. `None` if the block is damaged or its file is missing.
    pub fn read_block(&self, at: Position) -> io::Result<Option<Vec<Bytes>>> {
        let file = match self.disk.open(&segment_file(at.segment)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let offset = u64::from(at.offset);
        let rest = file.len()?.saturating_sub(offset);
        if rest == 0 {
            return Ok(None);
        }
        let mut block = vec![0; rest.min(FIRST_READ_BYTES) as usize];
        file.read_at(&mut block, offset)?;
        let Some(len) = format::block_len(&block).filter(|len| *len <= rest) else { return Ok(None) };
        let read = block.len();
        block.resize(len as usize, 0);
        if block.len() > read {
            file.read_at(&mut block[read..], offset + read as u64)?;
        }
        Ok(format::decode_block(at, &block))
    }

    /// All files, by number. The first call reads their headers.
    pub fn stats(&self) -> io::Result<BTreeMap<u32, SealedStats>> {
        let known = self.state.lock().files.clone();
        let mut all = BTreeMap::new();
        for (number, stats) in known {
            let stats = match stats.map_or_else(|| self.read_header(number), Ok) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                stats => stats?,
            };
            self.state.lock().files.insert(number, Some(stats));
            all.insert(number, stats);
        }
        Ok(all)
    }

    fn read_header(&self, number: u32) -> io::Result<SealedStats> {
        let file = self.disk.open(&segment_file(number))?;
        let file_bytes = file.len()?;
        let mut header = vec![0; file_bytes.min(format::HEADER_BYTES as u64) as usize];
        file.read_at(&mut header, 0)?;
        Ok(SealedStats { file_bytes, text_bytes: format::decode_header(number, &header) })
    }

    /// Removes files, unless they are gone already. Durable on return.
    pub fn remove(&self, numbers: impl IntoIterator<Item = u32>) -> io::Result<()> {
        let mut has_removed = false;
        for number in numbers {
            match self.disk.remove(&segment_file(number)) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed?,
            }
            self.state.lock().files.remove(&number);
            has_removed = true;
        }
        if has_removed { self.sync_dir() } else { Ok(()) }
    }

    /// After a failure it is unknown which names are on the disk, also those of segments.
    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir().inspect_err(|error| {
            self.journal.poison(format!("syncing the journal's directory: {error}"), Vec::new());
        })
    }
}
