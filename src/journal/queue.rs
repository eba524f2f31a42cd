//! The queue of batches that are not on disk yet. An example, with one batch in each state:
//!
//! ```text
//! segment 7   ... | writing | full    |
//! segment 8   open: frames are added here
//! ```
//!
//! Invariants:
//!
//! - Batches are in the order of the journal: the one being written, then `full`, then `open`.
//! - A batch lies in one segment and begins at a block boundary. When the next append does not fit into the
//!   segment any more, the open batch moves to `full`.
//! - Only one batch is being written at a time.
//! - `queued_bytes` is the size of all frames in these batches.
//!
//! This is plain memory without locks, threads or IO. [`super::shared`] puts it under a mutex.

use std::collections::VecDeque;
use std::sync::Arc;

use super::batch::{Batch, Completion, Measured, NewFrame, Sealed};
use super::format::{BLOCK_BYTES, FRAME_HEADER_BYTES, FrameKind, Position};

/// How much disk space there is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Space {
    /// More than the reserve.
    Ample,
    /// Only the reserve is left. The reserve is for frames that were already accepted, for votes, and for the
    /// writes that free space.
    Low,
    /// The next segment could not be created.
    Exhausted,
}

/// A batch that the writer has taken, with its completions.
pub(super) struct Taken {
    pub(super) batch: Arc<Sealed>,
    pub(super) completions: Vec<Completion>,
}

pub(super) struct Queue {
    epoch: u32,
    /// The file length of new segments.
    segment_bytes: u32,
    /// New frames are added to this batch.
    open: Batch,
    /// The length of the file in which `open` lies.
    open_limit: u32,
    /// Batches that filled their segment and wait to be written, oldest first.
    full: VecDeque<Batch>,
    /// The batch being written. Readers find its bytes here until they are in the file.
    writing: Option<Arc<Sealed>>,
    /// Where the last queued frame ends.
    pub(super) end: Position,
    /// How many bytes the frames in `open`, `full` and `writing` take.
    pub(super) queued_bytes: usize,
    /// The highest segment whose file is ready.
    pub(super) prepared: u32,
    pub(super) space: Space,
    pub(super) free_bytes: u64,
    /// No more appends are accepted.
    pub(super) closing: bool,
    /// The writer sleeps until it is woken, without a timer.
    pub(super) writer_sleeps: bool,
}

/// The state of the queue after recovery.
pub(super) struct Start {
    /// Where the next batch goes.
    pub(super) base: Position,
    /// The length of that segment's file.
    pub(super) limit: u32,
    /// Where the last recovered frame ends.
    pub(super) end: Position,
    pub(super) epoch: u32,
    /// The highest segment whose file exists.
    pub(super) prepared: u32,
    pub(super) checkpoint: Option<Checkpoint>,
}

/// The newest synced checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Checkpoint {
    /// The position of the batch that contains the checkpoint.
    pub(super) batch: Position,
    pub(super) scan_from: Position,
}

/// What one append adds to the queue.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) drafts: &'a [NewFrame<'a>],
    /// The measurements of the drafts, in the same order.
    pub(super) measured: &'a [Measured],
    /// The `scan_from` of the checkpoint, if the draft is a checkpoint frame.
    pub(super) checkpoint: Option<Position>,
}

impl Request<'_> {
    pub(super) fn disk_bytes(&self) -> u64 {
        self.drafts.iter().map(NewFrame::disk_bytes).sum()
    }
}

impl Queue {
    pub(super) fn new(start: &Start, segment_bytes: u32) -> Self {
        Queue {
            epoch: start.epoch,
            segment_bytes,
            open: Batch::new(start.base, start.epoch, Vec::new()),
            open_limit: start.limit,
            full: VecDeque::new(),
            writing: None,
            end: start.end,
            queued_bytes: 0,
            prepared: start.prepared,
            space: Space::Ample,
            free_bytes: 0,
            closing: false,
            writer_sleeps: false,
        }
    }

    // ---- appending

    /// Makes sure that `bytes` of frames fit into the open batch. If its segment is full, begins a batch in
    /// the next segment. Returns false if that segment's file is not ready yet.
    pub(super) fn make_room(&mut self, bytes: u64) -> bool {
        u64::from(self.open.end().offset) + bytes <= u64::from(self.open_limit) || self.begin_segment()
    }

    /// Makes sure that frames from now on lie in a segment without earlier ones, and returns its number.
    /// `None` if that segment's file is not ready yet.
    pub(super) fn roll(&mut self) -> Option<u32> {
        let is_unused = self.open.base.offset == BLOCK_BYTES && self.open.is_empty();
        (is_unused || self.begin_segment()).then_some(self.open.base.segment)
    }

    /// Begins a batch in the next segment. Returns false if that segment's file is not ready yet.
    fn begin_segment(&mut self) -> bool {
        let next = self.open.base.segment + 1;
        if self.prepared < next {
            return false;
        }
        let full = self.reopen(Position::new(next, BLOCK_BYTES), Vec::new());
        if !full.is_empty() {
            self.full.push_back(full);
        }
        self.open_limit = self.segment_bytes;
        true
    }

    /// Adds frames and returns where their payloads begin. Call [`Queue::make_room`] first.
    pub(super) fn push(&mut self, request: &Request<'_>, done: Option<Completion>) -> Vec<Position> {
        let mut positions = Vec::with_capacity(request.drafts.len());
        for (draft, &measured) in request.drafts.iter().zip(request.measured) {
            positions.push(self.push_frame(draft, measured));
        }
        if request.checkpoint.is_some() {
            self.open.checkpoint = request.checkpoint;
        }
        if let Some(done) = done {
            self.open.completions.push(done);
            self.open.urgent = true;
        }
        positions
    }

    fn push_frame(&mut self, draft: &NewFrame<'_>, measured: Measured) -> Position {
        let position = self.open.push(draft, measured);
        self.queued_bytes += measured.len as usize + FRAME_HEADER_BYTES;
        self.end = self.open.end();
        debug_assert!(self.end.offset <= self.open_limit, "a frame must fit into its segment");
        position
    }

    /// Adds a watermark: a frame without content, whose batch proves that the one before was synced. Returns
    /// false if there is no room.
    pub(super) fn push_watermark(&mut self) -> bool {
        let watermark = NewFrame { kind: FrameKind::Watermark, group: 0, payload: &[] };
        let fits = self.make_room(watermark.disk_bytes());
        if fits {
            self.push_frame(&watermark, watermark.measure());
        }
        fits
    }

    /// Where the next frame begins, if it fits into the open batch.
    pub(super) fn next_position(&self) -> Position {
        self.open.end()
    }

    /// How many bytes of frames fit into the files that exist.
    pub(super) fn prepared_bytes(&self) -> u64 {
        let ahead = u64::from(self.prepared.saturating_sub(self.open.base.segment));
        let left = self.open_limit.saturating_sub(self.open.end().offset);
        u64::from(left) + ahead * u64::from(self.segment_bytes - BLOCK_BYTES)
    }

    /// The segment whose file should be created now. One segment should always be ready ahead of the open
    /// one.
    pub(super) fn wants_segment(&self) -> Option<u32> {
        (self.prepared <= self.open.base.segment).then_some(self.prepared + 1)
    }

    // ---- writing

    /// Whether nothing waits to be written.
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.full.is_empty()
    }

    /// Whether a batch should be written without waiting for more frames.
    pub(super) fn is_urgent(&self) -> bool {
        self.open.urgent || !self.full.is_empty()
    }

    /// How many appends are waiting for the open batch.
    pub(super) fn waiting(&self) -> usize {
        self.open.completions.len()
    }

    /// Makes the frames before `position` urgent. Returns whether this changed anything, so that the writer
    /// must be woken.
    pub(super) fn hurry(&mut self, position: Position) -> bool {
        let lazy = !self.open.is_empty() && !self.open.urgent && position > self.open.base;
        self.open.urgent |= lazy;
        lazy
    }

    /// Takes the oldest batch. There must be one. `buffer` is reused for the next batch.
    pub(super) fn take(&mut self, chain: u32, watermark: Position, buffer: Vec<u8>) -> Taken {
        debug_assert!(!self.is_empty(), "there must be a batch to take");
        let batch = match self.full.pop_front() {
            Some(full) => full,
            // The next batch begins at the first block boundary after this one.
            None => self.reopen(self.open.end().align_up(), buffer),
        };
        let (sealed, completions) = batch.seal(chain, watermark);
        let batch = Arc::new(sealed);
        self.writing = Some(Arc::clone(&batch));
        Taken { batch, completions }
    }

    /// Releases the batch that was being written, once it is on disk.
    pub(super) fn let_go(&mut self, batch: &Sealed) {
        debug_assert_eq!(
            self.writing.as_ref().map(|w| w.base),
            Some(batch.base),
            "one batch is written at a time"
        );
        self.writing = None;
        self.queued_bytes -= batch.frames_bytes();
    }

    /// Takes the completions of all batches that the writer has not taken yet, in order.
    pub(super) fn take_completions(&mut self) -> Vec<Completion> {
        let mut waiting = Vec::new();
        for batch in self.full.iter_mut().chain([&mut self.open]) {
            waiting.append(&mut batch.completions);
        }
        waiting
    }

    fn reopen(&mut self, base: Position, buffer: Vec<u8>) -> Batch {
        std::mem::replace(&mut self.open, Batch::new(base, self.epoch, buffer))
    }

    // ---- reading

    /// Reads a range that lies in a batch which the writer has not taken yet.
    pub(super) fn read(&self, at: Position, len: u32) -> Option<&[u8]> {
        self.full.iter().chain([&self.open]).find_map(|batch| batch.read(at, len))
    }

    /// The batch being written, if the range lies in it.
    pub(super) fn writing(&self, at: Position, len: u32) -> Option<Arc<Sealed>> {
        self.writing.clone().filter(|batch| batch.contains(at, len))
    }
}
