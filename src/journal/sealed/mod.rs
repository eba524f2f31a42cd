//! Sealed files: small immutable files of compressed message bodies, in the directory of the segments.
//!
//! A file is written once and is durable before any record refers to it. It is never changed, only removed,
//! so a power loss cannot tear earlier data. No record refers to a file that a crash left unfinished. As with
//! segments, the journal's owner knows which files are still needed.
//!
//! Sealed files are numbered from [`FIRST_SEALED`] on, so one [`Position`] can name a body in either kind of
//! file. [`format`] has the bytes.
//!
//! A number is never used twice, even if its file was lost: records may still refer to that file, and a wipe
//! would count their text as the new file's. So the [`marker`] reserves numbers before they are used.

mod format;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

pub use self::format::{Draft, SEALED_FILE_BYTES, block_of, text_bytes};
use super::disk::{Disk, DiskFile, unless_damaged, was_found};
use super::format::{
    BLOCK_BYTES, FIRST_SEALED, MARKER_SEGMENT, NO_FILE, Position, decode_marker, marker, parse_sealed_file,
    segment_file, unfinished_file,
};
use super::shared::JournalState;

/// Most blocks are no longer than this, and take one call to read.
const FIRST_READ_BYTES: u64 = 16 << 10;
/// How many numbers the marker reserves at a time. A start skips those that were not used.
const RESERVED_NUMBERS: u32 = 4_096;

/// The size of one sealed file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SealedStats {
    pub file_bytes: u64,
    /// The sum of [`text_bytes`] over its bodies. `None` if its header is damaged.
    pub text_bytes: Option<u64>,
}

/// The sealed files of a journal. Any thread may read and write; only one at a time may remove.
pub struct SealedFiles {
    disk: Arc<dyn Disk>,
    journal: Arc<JournalState>,
    state: Mutex<State>,
    /// The numbers below this one are reserved on the disk. Locked while the marker is written.
    reserved: Mutex<u32>,
}

struct State {
    /// The size of each file. A value is `None` until the file's header was read, which a start does not wait
    /// for.
    files: BTreeMap<u32, Option<SealedStats>>,
    /// See [`SealedFiles::hide`].
    hidden: BTreeSet<u32>,
    next: u32,
    /// Whether the [`marker`] is on the disk.
    is_marked: bool,
}

impl SealedFiles {
    pub(super) fn open(disk: Arc<dyn Disk>, journal: Arc<JournalState>) -> io::Result<Self> {
        let names = disk.list()?;
        let files: BTreeMap<_, _> =
            names.iter().filter_map(|name| Some((parse_sealed_file(name)?, None))).collect();
        let after_last = files.last_key_value().map_or(FIRST_SEALED, |(last, _)| last.saturating_add(1));
        let is_marked = !files.is_empty() || names.contains(&segment_file(MARKER_SEGMENT));
        let next = match unless_damaged(read_marker(&*disk))?.flatten() {
            Some(unused) => unused.max(after_last),
            // Without a readable marker, skip a whole reservation of numbers, because the newest files may be
            // missing.
            None if is_marked => after_last.saturating_add(RESERVED_NUMBERS),
            None => FIRST_SEALED,
        };
        let state = State { files, hidden: BTreeSet::new(), next, is_marked };
        Ok(Self { disk, journal, state: Mutex::new(state), reserved: Mutex::new(0) })
    }

    /// Whether this journal has ever had a sealed file.
    pub fn were_written(&self) -> bool {
        self.state.lock().is_marked
    }

    /// Prevents the reuse of a number that a record refers to. The marker may be older than the record, as in
    /// a copy of a running node's data.
    pub fn never_reuse(&self, number: u32) {
        let mut state = self.state.lock();
        state.next = state.next.max(number.saturating_add(1));
    }

    /// Begins another file.
    pub fn draft(&self) -> io::Result<Draft> {
        let mut state = self.state.lock();
        let number = state.next;
        if number == NO_FILE {
            return Err(io::Error::other("no file number is left"));
        }
        state.next += 1;
        Draft::new(number)
    }

    /// Writes a file, and returns its size. It is durable on return.
    pub fn write(&self, draft: Draft) -> io::Result<u64> {
        let number = draft.number();
        self.reserve(number)?;
        let (bytes, text_bytes) = draft.finish()?;
        // List the file before writing it, so that a partial file is found and removed after a failure.
        self.state.lock().files.insert(number, None);
        if let Err(error) = self.create(&segment_file(number), &bytes) {
            let _ = self.remove([number]);
            return Err(error);
        }
        self.journal.sync_dir(&*self.disk)?;
        self.journal.measure_free_bytes(&*self.disk);
        let stats = SealedStats { file_bytes: bytes.len() as u64, text_bytes: Some(text_bytes) };
        self.state.lock().files.insert(number, Some(stats));
        Ok(stats.file_bytes)
    }

    /// Reserves a number durably. The marker also makes releases without sealing reject the journal.
    fn reserve(&self, number: u32) -> io::Result<()> {
        let mut reserved = self.reserved.lock();
        if number >= *reserved {
            let unused = number.saturating_add(RESERVED_NUMBERS);
            let unfinished = unfinished_file(MARKER_SEGMENT);
            self.create(&unfinished, &marker(unused))?;
            self.disk.rename(&unfinished, &segment_file(MARKER_SEGMENT))?;
            self.journal.sync_dir(&*self.disk)?;
            self.state.lock().is_marked = true;
            *reserved = unused;
        }
        Ok(())
    }

    fn create(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let file = self.disk.create(name)?;
        file.write_at(bytes, 0)?;
        file.sync_data()
    }

    /// Leaves a file out of [`Self::stats`] until it is revealed. So it does not count as unused while the
    /// records that refer to it are still on their way.
    pub fn hide(&self, number: u32) {
        self.state.lock().hidden.insert(number);
    }

    /// Reverses [`Self::hide`] for a file.
    pub fn reveal(&self, number: u32) {
        self.state.lock().hidden.remove(&number);
    }

    /// The bodies of a block. `None` if the block is damaged or unreadable, or if its file is missing.
    pub fn read_block(&self, at: Position) -> io::Result<Option<Vec<Bytes>>> {
        let file = self.disk.open(&segment_file(at.segment));
        Ok(unless_damaged(file.and_then(|file| Self::block_in(&*file, at)))?.flatten())
    }

    /// Like [`Self::read_block`], but bypasses the page cache.
    pub fn read_block_uncached(&self, at: Position) -> io::Result<Option<Vec<Bytes>>> {
        let file = self.disk.open_uncached(&segment_file(at.segment));
        Ok(unless_damaged(file.and_then(|file| Self::block_in(&*file, at)))?.flatten())
    }

    fn block_in(file: &dyn DiskFile, at: Position) -> io::Result<Option<Vec<Bytes>>> {
        let offset = u64::from(at.offset);
        let rest = file.len()?.saturating_sub(offset);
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

    /// Whether a file is certainly not on the disk.
    pub fn is_missing(&self, number: u32) -> bool {
        matches!(was_found(self.disk.open(&segment_file(number))), Ok(false))
    }

    /// All files that are not hidden, by number. The first call reads their headers.
    pub fn stats(&self) -> io::Result<BTreeMap<u32, SealedStats>> {
        let known = {
            let state = self.state.lock();
            let mut known = state.files.clone();
            known.retain(|number, _| !state.hidden.contains(number));
            known
        };
        let mut all = BTreeMap::new();
        for (number, stats) in known {
            let stats = match stats {
                Some(stats) => stats,
                None => {
                    let unreadable = SealedStats { file_bytes: 0, text_bytes: None };
                    let stats = unless_damaged(self.read_header(number))?.unwrap_or(unreadable);
                    self.state.lock().files.entry(number).and_modify(|known| *known = Some(stats));
                    stats
                }
            };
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

    /// Removes files, unless they are gone already, and returns how many bytes they took. Durable on return.
    pub fn remove(&self, numbers: impl IntoIterator<Item = u32>) -> io::Result<u64> {
        let mut bytes = None;
        for number in numbers {
            was_found(self.disk.remove(&segment_file(number)))?;
            let stats = self.state.lock().files.remove(&number).flatten();
            *bytes.get_or_insert(0) += stats.map_or(0, |stats| stats.file_bytes);
        }
        if bytes.is_some() {
            self.journal.sync_dir(&*self.disk)?;
        }
        Ok(bytes.unwrap_or(0))
    }
}

fn read_marker(disk: &dyn Disk) -> io::Result<Option<u32>> {
    let mut block = [0; BLOCK_BYTES as usize];
    disk.open(&segment_file(MARKER_SEGMENT))?.read_at(&mut block, 0)?;
    Ok(decode_marker(&block))
}
