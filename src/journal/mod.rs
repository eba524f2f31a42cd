//! The node's journal: append-only segment files with the log, the votes and the checkpoints of all Raft
//! groups. One fsync makes the writes of all groups durable.
//!
//! Guarantees:
//!
//! - When a completion gets `Ok`, its frames *and everything queued before them* survive a power loss.
//!   Completions are called in the order of the appends.
//! - The frames of one append are recovered all or none, at the positions that the append returned.
//! - After an error of a write or fsync nothing more is written. Every pending and later append fails, and
//!   [`Options::on_poison`] is called. An fsync is never repeated.
//! - Opening a journal delivers exactly what was written, in order, at least up to the last completed append.
//!   Otherwise opening fails, and the error names file and offset. There is one exception: damage to the very
//!   last batch before a crash looks like a torn write, so that batch is cut off. To close this gap, a
//!   journal that is idle for [`Options::idle_delay`] writes a watermark, which proves the last batch.
//! - A damaged journal opens only through an [`Inspection`], which says what is missing.
//!
//! The journal does not interpret payloads. It never decides to remove a segment: its owner knows which ones
//! are still needed, and calls [`Journal::remove_segments_before`]. Before that, the owner may move what it
//! needs of them into compressed [`sealed`] files.
//!
//! Reading order: [`format`] (bytes), [`batch`], [`queue`] and [`shared`] (memory), [`writer`] and
//! [`preparer`] (the two threads), [`gather`] (when a batch waits for more appends), [`recovery`] (opening),
//! [`disk`] and [`sim`] (the real and the simulated disk).

mod batch;
pub mod disk;
mod error;
mod format;
mod gather;
mod options;
mod preparer;
mod queue;
mod recovery;
mod salvage;
mod scan;
pub mod sealed;
mod segments;
mod shared;
#[cfg(test)]
pub(crate) mod sim;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

pub use batch::{Completion, NewFrame};
pub use disk::{Disk, DiskFile, RealDisk};
pub(crate) use error::REMEDY;
pub use error::{AppendError, OpenError, VisitError};
pub(crate) use format::FRAME_HEADER_BYTES;
pub(crate) use format::segment_file;
#[cfg(test)]
pub(crate) use format::set_aside_file;
pub use format::{FIRST_SEALED, FIRST_SEGMENT, FrameKind, NO_FILE, Position};
pub use options::{BatchReport, OnBatch, OnPoison, Options};
pub use queue::Space;
pub use recovery::{Gap, Inspection, Recovery, ScanFrom, TornTail};
pub use salvage::Remains;
pub use scan::Frame;
pub use segments::SegmentStats;

use disk::unless_damaged;
use error::IoContext;
use format::FrameHeader;
use gather::Gather;
use preparer::Preparer;
use queue::Request;
use recovery::Recovered;
use scan::{ScanError, Scanner};
use sealed::{SEALED_FILE_BYTES, SealedFiles};
use segments::Segments;
use shared::{JournalState, poison_error};
use writer::Writer;

/// A handle to the journal. Clones share the journal. Dropping the last one shuts it down.
#[derive(Clone)]
pub struct Journal {
    inner: Arc<OpenJournal>,
}

struct OpenJournal {
    shared: Arc<JournalState>,
    segments: Arc<Segments>,
    sealed: SealedFiles,
    disk: Arc<dyn Disk>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Held while segments are removed, so that only one removal runs at a time.
    removing: Mutex<()>,
}

/// Reads payloads directly from their files. Visitors need this during recovery, when there is no [`Journal`]
/// yet.
pub struct Payloads {
    disk: Arc<dyn Disk>,
    /// The file read last.
    open: Mutex<Option<(u32, Arc<dyn DiskFile>)>>,
}

impl Payloads {
    /// Reads the journal on `disk`.
    pub fn of(disk: Arc<dyn Disk>) -> Self {
        Payloads { disk, open: Mutex::default() }
    }

    /// Reads a payload or a part of it. Does not verify the bytes.
    pub fn read(&self, at: Position, len: u32) -> io::Result<Bytes> {
        let mut open = self.open.lock();
        let file = match &*open {
            Some((segment, file)) if *segment == at.segment => Arc::clone(file),
            _ => self.disk.open(&format::segment_file(at.segment))?,
        };
        let mut buffer = vec![0; len as usize];
        file.read_at(&mut buffer, u64::from(at.offset))?;
        *open = Some((at.segment, file));
        Ok(buffer.into())
    }
}

/// The number of the oldest segment on a disk.
pub fn oldest_segment(disk: &dyn Disk) -> io::Result<Option<u32>> {
    Ok(disk.list()?.iter().filter_map(|name| format::parse_segment_file(name)).min())
}

/// The most that [`Journal::can_spare_reserve`] holds back, however large the reserve is.
const RESERVE_KEPT_MAX: u64 = 128 << 20;

/// The state of the journal at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stats {
    /// Everything before this position survives a power loss.
    pub synced: Position,
    /// Where the last queued frame ends.
    pub end: Position,
    /// How many bytes are queued but not synced yet.
    pub queued_bytes: usize,
    /// How much disk space is left.
    pub space: Space,
    /// Free bytes on the disk at the last check.
    pub free_bytes: u64,
    /// [`Options::reserve_bytes`]. With fewer free bytes, the disk counts as having no space for data.
    pub reserve_bytes: u64,
    /// How many bytes can be appended before another file is needed.
    pub prepared_bytes: u64,
    /// The oldest segment.
    pub oldest_segment: u32,
    /// The segment being written.
    pub active_segment: u32,
    /// The `scan_from` of the newest synced checkpoint.
    pub checkpoint: Option<Position>,
}

/// The parts of an open journal, before its threads are started.
struct JournalParts {
    inner: OpenJournal,
    writer: Writer,
    preparer: Preparer,
    recovery: Recovery,
}

fn assemble(
    options: Options,
    disk: Arc<dyn Disk>,
    start: ScanFrom,
    visit: &mut dyn FnMut(Frame) -> Result<(), VisitError>,
) -> Result<JournalParts, OpenError> {
    options.validate()?;
    let recovered = recovery::recover(&options, &*disk, start, visit)?;
    assemble_recovered(options, disk, recovered)
}

fn assemble_recovered(
    options: Options,
    disk: Arc<dyn Disk>,
    recovered: Recovered,
) -> Result<JournalParts, OpenError> {
    let segments = Segments::open(Arc::clone(&disk), recovered.segments, options.open_segments_max);
    let segments = Arc::new(segments.during(|| "listing the segments".to_owned())?);
    let shared = Arc::new(JournalState::new(options, &recovered.start));
    let writer = Writer {
        shared: Arc::clone(&shared),
        segments: Arc::clone(&segments),
        disk: Arc::clone(&disk),
        file: recovered.file,
        segment: recovered.start.base.segment,
        end: recovered.start.end,
        chain: recovered.chain,
        unproven: false,
        spare: Vec::new(),
        gather: Gather::default(),
    };
    let mut preparer = Preparer { shared: Arc::clone(&shared), disk: Arc::clone(&disk), exhausted: false };
    preparer.look_at_space();
    let sealed = SealedFiles::open(Arc::clone(&disk), Arc::clone(&shared));
    let sealed = sealed.during(|| "listing the sealed files".to_owned())?;
    let inner = OpenJournal {
        shared,
        segments,
        sealed,
        disk,
        threads: Mutex::new(Vec::new()),
        removing: Mutex::new(()),
    };
    Ok(JournalParts { inner, writer, preparer, recovery: recovered.recovery })
}

impl Journal {
    /// Opens the journal on `disk`, or creates it if there is none. Calls `visit` for the frames that `start`
    /// selects. Blocks until recovery is done.
    pub fn open(
        options: Options,
        disk: Arc<dyn Disk>,
        start: ScanFrom,
        visit: &mut dyn FnMut(Frame) -> Result<(), VisitError>,
    ) -> Result<(Journal, Recovery), OpenError> {
        Self::run(assemble(options, disk, start, visit)?)
    }

    /// Opens a damaged journal to continue after what is intact. If [`Inspection::damaged`] has the last
    /// segment, a new one begins. The damaged segments stay until their owner removes them.
    pub fn resume(
        options: Options,
        disk: Arc<dyn Disk>,
        inspection: Inspection,
    ) -> Result<Journal, OpenError> {
        options.validate()?;
        let recovered = inspection.resume(&options, &*disk)?;
        Ok(Self::run(assemble_recovered(options, disk, recovered)?)?.0)
    }

    fn run(parts: JournalParts) -> Result<(Journal, Recovery), OpenError> {
        let journal = Journal { inner: Arc::new(parts.inner) };
        let writer = parts.writer;
        let preparer = parts.preparer;
        // If the second thread cannot be started, dropping `journal` ends the first one.
        journal.spawn("journal-writer", || writer.run())?;
        journal.spawn("journal-prepare", || preparer.run())?;
        Ok((journal, parts.recovery))
    }

    fn spawn(&self, name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), OpenError> {
        let thread = thread::Builder::new()
            .name(name.to_owned())
            .spawn(run)
            .during(|| format!("starting the thread {name}"))?;
        self.inner.threads.lock().push(thread);
        Ok(())
    }

    /// Queues frames and returns where their payloads begin. Recovery delivers all of these frames or none.
    /// Waits while the queue is full, but never for the disk itself.
    ///
    /// With `Ok`, `done` is called exactly once, on the writer thread: when these frames and all queued
    /// before them are on disk, or when they can no longer be written. With `Err`, nothing was queued and
    /// `done` was dropped.
    ///
    /// Without `done` the frames are *lazy*: they are written with the next batch, or after
    /// [`Options::idle_delay`].
    ///
    /// # Panics
    /// If a frame has a kind that only the journal writes: `Checkpoint` or `Watermark`.
    pub async fn append(
        &self,
        frames: &[NewFrame<'_>],
        done: Option<Completion>,
    ) -> Result<Vec<Position>, AppendError> {
        let measured = self.measure(frames)?;
        let request = Request { drafts: frames, measured: &measured, checkpoint: None };
        self.inner.shared.enqueue_when_room(request, done).await
    }

    /// Like [`Journal::append`], but returns [`AppendError::Busy`] instead of waiting. May be called from any
    /// thread.
    ///
    /// # Panics
    /// If a frame has a kind that only the journal writes: `Checkpoint` or `Watermark`.
    pub fn try_append(
        &self,
        frames: &[NewFrame<'_>],
        mut done: Option<Completion>,
    ) -> Result<Vec<Position>, AppendError> {
        let measured = self.measure(frames)?;
        let request = Request { drafts: frames, measured: &measured, checkpoint: None };
        self.inner.shared.enqueue(&request, &mut done)
    }

    /// Begins a new segment and returns its number. All frames that were queued before lie in earlier
    /// segments, and all later ones in this one or after it. Does nothing if the newest segment has no frames
    /// yet. Waits while there is no disk space for another segment.
    pub async fn roll(&self) -> Result<u32, AppendError> {
        self.inner.shared.roll_when_ready().await
    }

    /// How many bytes one append may take on disk.
    pub(crate) fn append_bytes_max(&self) -> u64 {
        self.inner.shared.options.append_bytes_max()
    }

    /// Whether the disk has been busy with one batch for so long that callers should not wait for it.
    pub fn hangs(&self) -> bool {
        self.inner.shared.writing_for() > self.inner.shared.options.hangs_after
    }

    /// How long the disk currently takes to write and sync a batch. A single slow batch does not count.
    pub(crate) fn sync_time(&self) -> Duration {
        self.inner.shared.sync_time()
    }

    /// Whether there is free disk space outside the reserve. If not, callers should reject every write that
    /// can be rejected. Frames that are appended anyway use the reserve, and wait once the reserve is used
    /// up.
    pub fn has_space(&self) -> bool {
        self.inner.shared.has_space()
    }

    fn measure(&self, frames: &[NewFrame<'_>]) -> Result<Vec<batch::Measured>, AppendError> {
        for frame in frames {
            let internal = matches!(frame.kind, FrameKind::Checkpoint | FrameKind::Watermark);
            assert!(!internal, "{:?} frames are the journal's own", frame.kind);
        }
        self.check_size(frames)?;
        Ok(frames.iter().map(NewFrame::measure).collect())
    }

    fn check_size(&self, frames: &[NewFrame<'_>]) -> Result<(), AppendError> {
        let bytes = frames.iter().map(NewFrame::disk_bytes).sum();
        let max = self.inner.shared.options.append_bytes_max();
        if bytes > max {
            return Err(AppendError::TooLarge { bytes, max });
        }
        Ok(())
    }

    /// Writes a checkpoint and waits until it is on disk. The next recovery delivers `payload` first, and
    /// then everything from `scan_from` on. `scan_from` must not be after [`Journal::end`]. Returns where the
    /// payload begins.
    pub async fn checkpoint(&self, scan_from: Position, payload: &[u8]) -> Result<Position, AppendError> {
        let shared = &self.inner.shared;
        assert!(scan_from <= shared.end(), "a checkpoint cannot start at {scan_from}, in the future");
        let encoded = scan_from.encode();
        let draft = NewFrame { kind: FrameKind::Checkpoint, group: 0, payload: &[&encoded, payload] };
        self.check_size(&[draft])?;
        let request = Request { drafts: &[draft], measured: &[draft.measure()], checkpoint: Some(scan_from) };
        let (tell, told) = oneshot::channel();
        // Sending fails if the caller has given up.
        let done: Completion = Box::new(move |result| drop(tell.send(result)));
        let positions = shared.enqueue_when_room(request, Some(done)).await?;
        match told.await {
            Ok(Ok(())) => Ok(positions[0].plus(encoded.len())),
            _ => Err(AppendError::Poisoned(shared.poisoned().unwrap_or_default().to_owned())),
        }
    }

    /// Everything before this position survives a power loss.
    pub fn synced(&self) -> Position {
        self.inner.shared.synced()
    }

    /// Where the last queued frame ends.
    pub fn end(&self) -> Position {
        self.inner.shared.end()
    }

    /// Where the next frame begins at the earliest. Unlike [`Journal::end`], this is past the last batch's
    /// padding.
    pub(crate) fn next_position(&self) -> Position {
        self.inner.shared.next_position()
    }

    /// Waits until the frame at `position` is on disk. Does not make a lazy frame urgent.
    pub async fn until_synced(&self, position: Position) -> io::Result<()> {
        self.inner.shared.until_synced(position).await
    }

    /// Blocks the thread until everything before `position` is on disk, lazy frames included.
    pub fn block_until_synced(&self, position: Position) -> io::Result<()> {
        self.inner.shared.block_until_synced(position)
    }

    /// Reads a payload or a part of it, whether it is on disk or still queued. Can also read any other range
    /// of a segment that is synced. Blocks on the disk if the range is not in the page cache. Does not verify
    /// the bytes: the caller has a checksum for them.
    pub fn read(&self, segment: u32, offset: u32, len: u32) -> io::Result<Bytes> {
        let at = Position { segment, offset };
        let shared = &self.inner.shared;
        let end = u64::from(offset) + u64::from(len);
        let is_written = |written: Position| at.pack() + u64::from(len) <= written.pack();
        if !is_written(shared.written()) {
            if let Some(bytes) = shared.read_queued(at, len) {
                return Ok(bytes);
            }
            // The range may have been written, and removed from the queue, since the first check.
            if !is_written(shared.written()) {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    format!("nothing is written at {at} for {len} bytes"),
                ));
            }
        }
        if end > u64::from(u32::MAX) {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        }
        let mut buffer = vec![0; len as usize];
        self.inner.segments.file(segment)?.read_at(&mut buffer, u64::from(offset))?;
        Ok(buffer.into())
    }

    /// Reads a whole payload. If it is on disk, verifies it with the checksum in its frame header.
    pub fn read_payload(&self, at: Position, len: u32) -> io::Result<Bytes> {
        let shared = &self.inner.shared;
        if at.pack() + u64::from(len) > shared.written().pack()
            && let Some(payload) = shared.read_queued(at, len)
        {
            return Ok(payload);
        }
        let header_bytes = FRAME_HEADER_BYTES as u32;
        let mut payload = self.read(at.segment, at.offset - header_bytes, header_bytes + len)?;
        let header = payload.split_to(FRAME_HEADER_BYTES);
        if !FrameHeader::is_of(&header, &payload) {
            let file = segment_file(at.segment);
            let offset = at.offset;
            let text = format!("{file} is damaged at offset {offset}: an entry is not what was written");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(payload)
    }

    /// Reads the synced part of a segment, bypassing the page cache, and returns the offset of its first
    /// damage. `go_on` receives the size of each read, and ends the scan by returning false.
    pub fn find_damage(&self, segment: u32, go_on: &mut dyn FnMut(usize) -> bool) -> io::Result<Option<u32>> {
        let stats = || self.segments().into_iter().find(|stats| stats.segment == segment);
        let synced = self.synced();
        let Some(SegmentStats { used_bytes, file_bytes, .. }) = stats().filter(|_| segment <= synced.segment)
        else {
            return Ok(None);
        };
        let end = Position::new(segment, used_bytes).min(synced).offset;
        // Open the file by name, because a cached handle stays readable after the file was deleted.
        let file = self.inner.disk.open_uncached(&segment_file(segment)).map_err(ScanError::from);
        let offset = match file.and_then(|file| Scanner::new(file, segment, file_bytes).verify(end, go_on)) {
            Ok(()) => return Ok(None),
            Err(ScanError::Damaged { offset, .. }) => offset,
            Err(ScanError::Io(error)) => unless_damaged(Err(error))?.unwrap_or(0),
        };
        // Report no damage if the segment was removed during the scan.
        Ok(stats().map(|_| offset))
    }

    /// The segments that have left the journal, and are kept for the damaged messages in them.
    pub fn set_aside(&self) -> BTreeSet<u32> {
        self.inner.segments.set_aside()
    }

    /// Removes the segments before `segment`, oldest first, and returns how many. Fails if the newest synced
    /// checkpoint needs one of them. Blocks on the disk.
    ///
    /// The segments in `kept` are set aside instead, and stay readable until a later call omits them from
    /// `kept`.
    pub fn remove_segments_before(&self, segment: u32, kept: &BTreeSet<u32>) -> io::Result<usize> {
        let OpenJournal { shared, segments, disk, .. } = &*self.inner;
        let _one_at_a_time = self.inner.removing.lock();
        if let Some(reason) = shared.poisoned() {
            return Err(poison_error(reason));
        }
        let needed = match *shared.checkpoint.lock() {
            Some(checkpoint) => checkpoint.scan_from.segment.min(shared.synced().segment),
            None => 0,
        };
        if segment > needed {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("recovery needs segments from {needed} on, not from {segment} on"),
            ));
        }
        for unneeded in segments.set_aside().difference(kept) {
            segments.remove_set_aside(*unneeded)?;
            shared.sync_dir(&**disk)?;
        }
        let mut removed = 0;
        while let Some((oldest, _)) = segments.range().filter(|&(oldest, _)| oldest < segment) {
            segments.remove(oldest, kept.contains(&oldest))?;
            // Synced after each removal, so that a crash leaves no gap between segments.
            shared.sync_dir(&**disk)?;
            removed += 1;
        }
        shared.measure_free_bytes(&**disk);
        Ok(removed)
    }

    /// Whether a small entry that will free disk space may use the reserve. Part of the reserve always stays
    /// for votes and for reclaiming, so no number of such entries can stop the node.
    pub fn can_spare_reserve(&self) -> bool {
        let options = &self.inner.shared.options;
        let (_, space, free_bytes) = self.inner.shared.levels();
        space != Space::Exhausted && free_bytes >= (options.reserve_bytes / 2).min(RESERVE_KEPT_MAX)
    }

    /// The sealed files.
    pub fn sealed(&self) -> &SealedFiles {
        &self.inner.sealed
    }

    /// Whether there is room for sealed files. They may use part of the reserve, since sealing frees disk
    /// space, but they cannot use the room in prepared segments.
    pub fn can_seal(&self) -> bool {
        let (_, _, free_bytes) = self.inner.shared.levels();
        self.can_spare_reserve() && free_bytes >= 2 * SEALED_FILE_BYTES as u64
    }

    /// Every segment, oldest first.
    pub fn segments(&self) -> Vec<SegmentStats> {
        self.inner.segments.stats()
    }

    /// The current state of the journal.
    pub fn stats(&self) -> Stats {
        let shared = &self.inner.shared;
        let (queued_bytes, space, free_bytes) = shared.levels();
        let (oldest_segment, active_segment) = self.inner.segments.range().unwrap_or_default();
        Stats {
            synced: shared.synced(),
            end: shared.end(),
            queued_bytes,
            space,
            free_bytes,
            reserve_bytes: shared.options.reserve_bytes,
            prepared_bytes: shared.prepared_bytes(),
            oldest_segment,
            active_segment,
            checkpoint: shared.checkpoint.lock().map(|c| c.scan_from),
        }
    }

    /// Why the journal is unusable. `None` if it works.
    pub fn poisoned(&self) -> Option<String> {
        self.inner.shared.poisoned().map(str::to_owned)
    }

    /// Rejects further appends, writes what is queued, and waits until the threads have ended.
    pub fn shutdown(&self) {
        self.inner.shutdown();
    }
}

impl OpenJournal {
    fn shutdown(&self) {
        self.shared.close();
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            // A completion may own the last handle. Then this runs on the writer thread, which cannot wait
            // for itself.
            if thread.thread().id() != thread::current().id() && thread.join().is_err() {
                tracing::error!(event = "journal_thread_panicked", "a journal thread panicked");
            }
        }
    }
}

impl Drop for OpenJournal {
    fn drop(&mut self) {
        self.shutdown();
    }
}
