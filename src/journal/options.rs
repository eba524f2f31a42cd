//! The settings of a journal, and its fixed limits.

use std::sync::Arc;
use std::time::Duration;

use super::error::OpenError;
use super::format::{BATCH_HEADER_BYTES, BLOCK_BYTES, Position};

/// How many bytes are read at a time while a segment is scanned.
pub(super) const READ_AHEAD_BYTES: usize = 1 << 20;
/// How many bytes of zeros are written and synced at a time while a segment is prepared.
pub(super) const ZERO_CHUNK_BYTES: usize = 1 << 20;
/// Buffers that have grown larger than this are not reused.
pub(super) const BUFFER_KEEP_BYTES_MAX: usize = 8 << 20;

const SEGMENT_BYTES_MIN: u32 = 4 * BLOCK_BYTES;
pub(super) const SEGMENT_BYTES_MAX: u32 = 1 << 30;

/// A batch that was written and synced, for metrics.
#[derive(Clone, Copy, Debug)]
pub struct BatchReport {
    /// Bytes written, with headers and padding.
    pub bytes: usize,
    /// Frames in the batch.
    pub frames: u32,
    /// Time the fsync took.
    pub sync: Duration,
}

/// Called for each batch that is on disk. It runs on the journal's own thread, so it must be fast.
pub type OnBatch = Arc<dyn Fn(&BatchReport) + Send + Sync>;

/// Called once, with the reason, after a write or fsync has failed and every waiting append was told.
pub type OnPoison = Arc<dyn Fn(&str) + Send + Sync>;

/// Settings of a journal.
#[derive(Clone)]
pub struct Options {
    /// The node that this journal belongs to. A journal of another node is not opened.
    pub node_id: u128,
    /// How far the journal is known to have been synced. A journal that ends before this position is damaged.
    pub synced_to: Position,
    /// Length of new segment files: a multiple of 4096, from 16 KiB to 1 GiB.
    pub segment_bytes: u32,
    /// Appends wait while more bytes than this are queued and not synced yet.
    pub queue_bytes_max: usize,
    /// How many segment files are kept open for reading.
    pub open_segments_max: usize,
    /// If less disk space than this is free, [`Journal::has_space`](super::Journal::has_space) is false.
    pub reserve_bytes: u64,
    /// After this long without appends, lazy frames are written, or a watermark that proves the last batch.
    pub idle_delay: Duration,
    /// How often the free disk space is checked.
    pub space_interval: Duration,
    /// How long the disk may take for a batch before the disk counts as hanging.
    pub hangs_after: Duration,
    /// Called for each batch.
    pub on_batch: OnBatch,
    /// Called when the journal has become unusable. Usually ends the process.
    pub on_poison: OnPoison,
}

impl Options {
    /// The default settings of a node.
    pub fn new(node_id: u128) -> Self {
        Options {
            node_id,
            synced_to: Position::ZERO,
            segment_bytes: 64 << 20,
            queue_bytes_max: 32 << 20,
            open_segments_max: 128,
            reserve_bytes: 256 << 20,
            idle_delay: Duration::from_millis(200),
            space_interval: Duration::from_secs(1),
            hangs_after: Duration::from_secs(3),
            on_batch: Arc::new(|_| {}),
            on_poison: Arc::new(|_| {}),
        }
    }

    /// How many bytes one append may take on disk.
    pub(super) fn append_bytes_max(&self) -> u64 {
        u64::from(self.segment_bytes - BLOCK_BYTES) - BATCH_HEADER_BYTES as u64
    }

    pub(super) fn validate(&self) -> Result<(), OpenError> {
        let range = SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX;
        if !range.contains(&self.segment_bytes) || !self.segment_bytes.is_multiple_of(BLOCK_BYTES) {
            return Err(OpenError::InvalidOption(
                "segment_bytes must be a multiple of 4096 from 16384 to 1073741824",
            ));
        }
        if self.queue_bytes_max == 0 {
            return Err(OpenError::InvalidOption("queue_bytes_max must not be 0"));
        }
        Ok(())
    }
}
