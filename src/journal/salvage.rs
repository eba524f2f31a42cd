//! Reads what is intact of a journal that may be too damaged to open. Changes no file.
//!
//! The checksum of a frame's header covers the frame's position, so a frame can be verified without the
//! header of its segment or the rest of its batch. Batches are chained, so the next batch reveals a batch
//! that is missing altogether. A lost end is detected only if a file is short or missing.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::disk::{Disk, DiskFile, LOCK_FILE, RealFile, file_names, unless_damaged};
use super::error::{IoContext, OpenError};
use super::format::{
    AnyHeader, BATCH_HEADER_BYTES, BLOCK_BYTES, BatchHeader, FIRST_SEALED, FIRST_SEGMENT, FORMAT_VERSION,
    FRAME_HEADER_BYTES, FrameHeader, FrameKind, HeaderContext, Position, SegmentHeader, parse_segment_file,
    segment_file,
};
use super::options::{READ_AHEAD_BYTES, SEGMENT_BYTES_MAX};
use super::queue::Start;
use super::sealed::SealedFiles;
use super::segments::Segments;
use super::shared::JournalState;
use super::{Frame, Journal, OpenJournal, Options};

const BLOCK: usize = BLOCK_BYTES as usize;
/// If the header of a batch is lost, the scan tries this many later recovery epochs too, to find its frames.
const EPOCHS_AHEAD: u32 = 2;

/// What a scan finds, in the order of the journal.
#[derive(Debug)]
pub enum Remains {
    /// An intact frame. A checkpoint's payload omits the `scan_from` that the journal prepended.
    Intact(Frame),
    /// A frame whose payload is damaged.
    Damaged { at: Position, kind: FrameKind, group: u16 },
    /// Any number of frames may be missing. `to` is where the next frame begins, if there is one.
    Gap { from: Position, to: Option<Position> },
}

impl Journal {
    /// Opens the journal in a directory without recovering it. Only reads work. No node can start there while
    /// the journal is open.
    pub fn read_only(dir: &Path) -> Result<Journal, OpenError> {
        let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk::open(dir)?);
        let listing = || format!("listing {}", dir.display());
        // Put the end past all segments, so that every position counts as written and is read from the files.
        let end = Position::new(FIRST_SEALED, 0);
        let start = Start { base: end, limit: 0, end, epoch: 0, prepared: 0, checkpoint: None };
        let options = Options::new(0);
        let segments = Segments::open(disk.clone(), Vec::new(), options.open_segments_max).during(listing)?;
        let shared = Arc::new(JournalState::new(options, &start));
        let sealed = SealedFiles::open(disk.clone(), shared.clone()).during(listing)?;
        let segments = Arc::new(segments);
        let (threads, removing) = (Mutex::default(), Mutex::default());
        Ok(Journal { inner: Arc::new(OpenJournal { shared, segments, sealed, disk, threads, removing }) })
    }

    /// The numbers of the segment files, whatever their state.
    pub fn segment_files(&self) -> Result<BTreeSet<u32>, OpenError> {
        let names = self.inner.disk.list().during(|| "listing the journal".to_owned())?;
        Ok(names.iter().filter_map(|name| parse_segment_file(name)).collect())
    }

    /// Scans all segments, and returns where the last frame ends. Holds one segment in memory.
    pub fn scan_remains(&self, visit: &mut dyn FnMut(Remains)) -> Result<Position, OpenError> {
        let numbers = self.segment_files()?;
        let end = Position::new(numbers.first().copied().unwrap_or(FIRST_SEGMENT), 0);
        let mut scan = Scan { visit, chain: None, epoch: 0, gap_from: None, end };
        for (position, &number) in numbers.iter().enumerate() {
            if position > 0 && !numbers.contains(&(number - 1)) {
                scan.gap_from.get_or_insert(Position::new(number - 1, 0));
            }
            let file = segment_file(number);
            let bytes = readable_bytes(&*self.inner.disk, &file).during(|| format!("reading {file}"))?;
            let mut is_short = false;
            match SegmentHeader::decode(&bytes) {
                Ok(AnyHeader::Newer(found)) => {
                    return Err(OpenError::NewerFormat { file, found, newest: FORMAT_VERSION });
                }
                Ok(AnyHeader::Current(header)) => {
                    scan.follow(header.previous_chain, header.epoch);
                    is_short = bytes.len() < header.segment_bytes as usize;
                }
                // Assume a gap: the chain cannot reveal batches that are missing before the first batch that
                // is found.
                Err(_) if scan.chain.is_none() => _ = scan.gap_from.get_or_insert(scan.end),
                Err(_) => {}
            }
            scan.segment(number, &bytes, is_short);
        }
        scan.end_gap(None);
        Ok(scan.end)
    }
}

/// The bytes of a file, with zeros for the blocks that the disk cannot read.
fn readable_bytes(disk: &dyn Disk, name: &str) -> io::Result<Bytes> {
    let file = disk.open(name)?;
    let mut bytes = vec![0; file.len()?.min(SEGMENT_BYTES_MAX.into()) as usize];
    for (start, window) in (0..).step_by(READ_AHEAD_BYTES).zip(bytes.chunks_mut(READ_AHEAD_BYTES)) {
        if file.read_at(window, start).is_ok() {
            continue;
        }
        for (offset, block) in (start..).step_by(BLOCK).zip(window.chunks_mut(BLOCK)) {
            if unless_damaged(file.read_at(block, offset))?.is_none() {
                block.fill(0);
            }
        }
    }
    Ok(bytes.into())
}

struct Scan<'a> {
    visit: &'a mut dyn FnMut(Remains),
    /// The CRC of the last batch's header, which the next batch repeats if no batch is missing in between.
    chain: Option<u32>,
    epoch: u32,
    /// Where damage was found after the last frame.
    gap_from: Option<Position>,
    end: Position,
}

impl Scan<'_> {
    fn segment(&mut self, number: u32, bytes: &Bytes, is_short: bool) {
        let position = |offset: usize| Position::new(number, offset as u32);
        let mut at = BLOCK;
        let mut batch_end = at;
        while at < bytes.len() {
            if at >= batch_end && at.is_multiple_of(BLOCK) {
                if let Ok((header, crc)) = BatchHeader::decode(&bytes[at..], position(at)) {
                    self.follow(header.chain, header.epoch);
                    self.chain = Some(crc);
                    at += BATCH_HEADER_BYTES;
                    batch_end = at + header.frames_bytes as usize;
                    continue;
                }
                if bytes[at..].starts_with(&[0; BLOCK]) {
                    at += BLOCK;
                    continue;
                }
            }
            let taken = self.frame(position(at), bytes);
            if taken.is_none() && (at < batch_end || bytes[at] != 0) {
                self.gap_from.get_or_insert(position(at));
            }
            at += taken.unwrap_or(1);
            if at == batch_end {
                at = at.next_multiple_of(BLOCK);
            }
        }
        // A short file has lost only zeros if an unused block follows its last batch.
        let is_cut = is_short && bytes.len() < batch_end.next_multiple_of(BLOCK) + BLOCK;
        if is_cut || batch_end > bytes.len().max(BLOCK) {
            self.gap_from.get_or_insert(position(bytes.len()));
        }
    }

    /// Follows the `chain` of a segment or batch header. Records a gap if it does not match the last batch.
    fn follow(&mut self, chain: u32, epoch: u32) {
        if self.chain.is_some_and(|last| last != chain) {
            self.gap_from.get_or_insert(self.end.align_up());
        }
        self.chain = Some(chain);
        self.epoch = epoch;
    }

    /// Reports the frame that begins here, and returns its size. `None` if there is no intact header.
    fn frame(&mut self, at: Position, bytes: &Bytes) -> Option<usize> {
        let decode =
            |epoch| FrameHeader::decode(&bytes[at.offset as usize..], HeaderContext { position: at, epoch });
        let mut epochs = self.epoch..=self.epoch.saturating_add(EPOCHS_AHEAD);
        let FrameHeader { len, payload_crc, kind, group } = epochs.find_map(|epoch| decode(epoch).ok())?;
        let position = at.plus(FRAME_HEADER_BYTES);
        let range = position.offset as usize..position.offset as usize + len as usize;
        // The payload is out of range if the file is cut off, or if damaged bytes match a header's checksum
        // by chance.
        let payload = bytes.slice_ref(bytes.get(range)?);
        self.end_gap(Some(at));
        self.end = position.plus(payload.len());
        let own_bytes = if kind == FrameKind::Checkpoint { position.encode().len() } else { 0 };
        (self.visit)(if crc32c::crc32c(&payload) == payload_crc && payload.len() >= own_bytes {
            let (position, payload) = (position.plus(own_bytes), payload.slice(own_bytes..));
            Remains::Intact(Frame { kind, group, position, payload })
        } else {
            Remains::Damaged { at, kind, group }
        });
        Some(FRAME_HEADER_BYTES + len as usize)
    }

    fn end_gap(&mut self, to: Option<Position>) {
        if let Some(from) = self.gap_from.take() {
            (self.visit)(Remains::Gap { from, to });
        }
    }
}

/// A directory that may be mounted read-only.
struct ReadOnlyDisk {
    path: PathBuf,
    /// Holds a shared `flock`, unless the directory has no lock file.
    _lock: Option<File>,
}

impl ReadOnlyDisk {
    fn open(path: &Path) -> Result<Self, OpenError> {
        let lock = File::open(path.join(LOCK_FILE)).ok();
        if let Some(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock_shared) {
            return Err(OpenError::Locked(path.display().to_string()));
        }
        Ok(Self { path: path.to_owned(), _lock: lock })
    }
}

fn rejected<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Disk for ReadOnlyDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile::cached(File::open(self.path.join(name))?)))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        file_names(&self.path)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn create(&self, _: &str) -> io::Result<Arc<dyn DiskFile>> {
        rejected()
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        rejected()
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        rejected()
    }

    fn sync_dir(&self) -> io::Result<()> {
        rejected()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::journal::{NewFrame, RealDisk, ScanFrom};

    /// The positions of the intact entries, and whether damage was reported.
    fn scanned(dir: &Path) -> (Vec<Position>, bool) {
        let (mut intact, mut is_damaged) = (Vec::new(), false);
        let mut visit = |remains| match remains {
            Remains::Intact(frame) if frame.kind == FrameKind::Entry => intact.push(frame.position),
            Remains::Intact(_) => {}
            _ => is_damaged = true,
        };
        Journal::read_only(dir).unwrap().scan_remains(&mut visit).unwrap();
        (intact, is_damaged)
    }

    #[test]
    fn damage_costs_only_the_frames_that_it_hits_and_is_reported() {
        const LEN: usize = 1_500;
        let dir = tempfile::tempdir().unwrap();
        let options = Options { segment_bytes: 8 * BLOCK_BYTES, reserve_bytes: 0, ..Options::new(7) };
        let disk = Arc::new(RealDisk::open(dir.path()).unwrap());
        let (journal, _) = Journal::open(options, disk, ScanFrom::Beginning, &mut |_| Ok(())).unwrap();
        let frame = NewFrame { kind: FrameKind::Entry, group: 0, payload: &[&[b'x'; LEN]] };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut written = Vec::new();
        for count in [1, 4, 2, 7, 1, 5] {
            written.extend(runtime.block_on(journal.append(&vec![frame; count], None)).unwrap());
            journal.block_until_synced(journal.end()).unwrap();
        }
        drop(journal);
        assert!(written.last().unwrap().segment > 1);
        assert_eq!(scanned(dir.path()), (written.clone(), false));

        let path = dir.path().join(segment_file(1));
        let whole = fs::read(&path).unwrap();
        let flips = (0..whole.len()).filter(|at| at % BLOCK < 64 || at % 499 == 0).map(|at| (at..at + 1, 1));
        let pages = (0..whole.len()).step_by(BLOCK).map(|at| (at..at + BLOCK, 0));
        let cuts = (0..whole.len()).step_by(3_001).map(|at| (at..whole.len(), 2));
        for (range, how) in flips.chain(pages).chain(cuts) {
            let mut bytes = whole.clone();
            match how {
                0 => bytes[range.clone()].fill(0),
                1 => bytes[range.start] ^= 1,
                _ => bytes.truncate(range.start),
            }
            fs::write(&path, bytes).unwrap();
            let is_hit = |at: &Position| {
                let offset = at.offset as usize;
                at.segment == 1 && offset - FRAME_HEADER_BYTES < range.end && range.start < offset + LEN
            };
            let spared: Vec<Position> = written.iter().copied().filter(|at| !is_hit(at)).collect();
            let (intact, is_damaged) = scanned(dir.path());
            assert_eq!(intact, spared, "{range:?}");
            assert!(is_damaged || spared == written, "{range:?}");
        }
        fs::write(&path, whole).unwrap();

        // No later batch shows what the newest segment has lost.
        let newest = *written.last().unwrap();
        let path = dir.path().join(segment_file(newest.segment));
        let whole = fs::read(&path).unwrap();
        for len in (BLOCK..newest.offset as usize).step_by(BLOCK / 4) {
            fs::write(&path, &whole[..len]).unwrap();
            assert!(scanned(dir.path()).1, "cut to {len} bytes");
        }
        fs::remove_file(&path).unwrap();
        fs::write(dir.path().join(segment_file(newest.segment + 1)), [0; 2 * BLOCK]).unwrap();
        assert!(scanned(dir.path()).1, "only the prepared segment is left");
    }
}
