//! Opens a journal: finds its end, repairs a torn tail, finds the newest checkpoint, and delivers the frames.
//!
//! How to tell a torn tail from damage: the header of a segment is synced before the first batch in that
//! segment is written, and only after everything in earlier segments is synced. So every segment must be
//! valid up to the end that the next valid header names. In the last segment an invalid batch is damage if
//! any batch header after it says that it had been synced. Otherwise it is the torn tail of a crash. The tail
//! is overwritten with zeros and synced. New batches replace it, with a new recovery epoch.
//!
//! Damage to the very last batch before a crash looks like a torn write, so that batch is cut off too. An
//! idle journal therefore writes one more batch, which proves that the previous batch was synced.
//! [`Options::synced_to`] serves as such a proof too.
//!
//! Opening fails at the first damage. An [`Inspection`] reads past it.

mod checkpoint;
mod inspection;
mod layout;
mod replay;
mod tail;

use std::sync::Arc;

use super::disk::{Disk, DiskFile};
use super::error::{OpenError, VisitError};
use super::format::{Damage, Position, SegmentHeader, segment_file};
use super::options::Options;
use super::queue::{Checkpoint, Start};
use super::scan::{Frame, ScanError};
use super::segments::SegmentStats;

use checkpoint::find_checkpoint;
pub use inspection::{Gap, Inspection};
use layout::Layout;
use replay::Replay;
use tail::Tail;

/// Which frames are delivered when a journal is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScanFrom {
    /// First the newest checkpoint, then all frames from its `scan_from` on that are not checkpoints. Without
    /// a checkpoint this is the same as `Beginning`.
    Checkpoint,
    /// All frames from the oldest segment on, including checkpoints.
    Beginning,
}

/// The end of a journal that was cut off, because a crash had left it unfinished.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TornTail {
    /// The segment file.
    pub file: String,
    /// Where the journal was cut, in bytes.
    pub offset: u32,
    /// How many bytes were overwritten with zeros.
    pub bytes: u32,
    /// What was wrong with the overwritten bytes.
    pub reason: String,
}

/// The result of opening a journal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovery {
    /// The new recovery epoch. Each opening begins one.
    pub epoch: u32,
    /// Where the last recovered frame ends.
    pub end: Position,
    /// The `scan_from` of the newest checkpoint.
    pub checkpoint: Option<Position>,
    /// The torn tail that was cut off, if there was one.
    pub torn_tail: Option<TornTail>,
    /// How many frames were delivered.
    pub frames: u64,
    /// How many bytes of payload were delivered.
    pub payload_bytes: u64,
}

/// A journal that is ready to be written to.
pub(super) struct Recovered {
    pub(super) recovery: Recovery,
    pub(super) start: Start,
    pub(super) segments: Vec<SegmentStats>,
    /// The active segment's file.
    pub(super) file: Arc<dyn DiskFile>,
    /// The CRC of the last batch's header.
    pub(super) chain: u32,
}

impl Recovered {
    /// The journal that continues after `tail`, in the segment with this header.
    fn after(
        tail: Tail,
        header: &SegmentHeader,
        prepared: u32,
        checkpoint: Option<Checkpoint>,
        segments: Vec<SegmentStats>,
    ) -> Self {
        let Tail { file, end, next_base: base, link, torn, .. } = tail;
        let epoch = link.epoch + 1;
        Recovered {
            recovery: Recovery {
                epoch,
                end,
                checkpoint: checkpoint.map(|at| at.scan_from),
                torn_tail: torn,
                frames: 0,
                payload_bytes: 0,
            },
            start: Start { base, limit: header.segment_bytes, end, epoch, prepared, checkpoint },
            segments,
            file,
            chain: link.chain,
        }
    }
}

type Visit<'a> = &'a mut dyn FnMut(Frame) -> Result<(), VisitError>;

pub(super) fn recover(
    options: &Options,
    disk: &dyn Disk,
    from: ScanFrom,
    visit: Visit<'_>,
) -> Result<Recovered, OpenError> {
    let mut layout = Layout::read(options, disk)?;
    if layout.headers.is_empty() {
        layout.found(options, disk)?;
    }
    let tail = Tail::find(disk, layout.last(), options.synced_to)?;
    let checkpoint = find_checkpoint(disk, &layout, &tail)?;
    let mut replay = Replay { disk, layout: &layout, tail: &tail, visit, frames: 0, payload_bytes: 0 };
    replay.run(from, checkpoint.as_ref())?;
    let Replay { frames, payload_bytes, .. } = replay;

    let segments = layout.stats(tail.next_base);
    let checkpoint = checkpoint.map(|found| found.at);
    let mut recovered = Recovered::after(tail, layout.last(), layout.prepared, checkpoint, segments);
    recovered.recovery = Recovery { frames, payload_bytes, ..recovered.recovery };
    Ok(recovered)
}

pub(super) fn corrupt(segment: u32, offset: u32, damage: &Damage) -> OpenError {
    OpenError::Corrupt { file: segment_file(segment), offset: u64::from(offset), reason: damage.to_string() }
}

/// The error for damage in a part of the journal that must be valid.
pub(super) fn reject(error: ScanError, segment: u32) -> OpenError {
    match error {
        ScanError::Damaged { offset, damage } => corrupt(segment, offset, &damage),
        ScanError::Io(source) => {
            OpenError::Io { action: format!("reading {}", segment_file(segment)), source }
        }
    }
}
