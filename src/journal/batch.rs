//! A batch: frames that are written and synced together.
//!
//! An append encodes its frames directly into [`Batch::bytes`], so each payload is copied once. The writer
//! passes that buffer to the disk as it is.

use std::io;

use super::format::{
    BATCH_HEADER_BYTES, BLOCK_BYTES, BatchHeader, FRAME_HEADER_BYTES, FrameHeader, FrameKind, HeaderContext,
    Position,
};

/// Called on the writer thread, when everything up to and including an append is on disk, or with the error
/// that poisoned the journal. It must be fast, because the next batch waits for it.
pub type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A frame to append. The payload is the concatenation of its slices.
#[derive(Clone, Copy, Debug)]
pub struct NewFrame<'a> {
    /// Any kind but `Checkpoint` and `Watermark`, which the journal writes itself.
    pub kind: FrameKind,
    /// The Raft group. The journal does not interpret it.
    pub group: u16,
    /// The payload's pieces.
    pub payload: &'a [&'a [u8]],
}

/// The length and the checksum of a frame's payload. They are computed before the append takes the queue's
/// lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measured {
    pub(super) len: u32,
    pub(super) crc: u32,
}

impl NewFrame<'_> {
    /// How many bytes the frame takes on disk. As a `u64` the sum cannot overflow.
    pub(super) fn disk_bytes(&self) -> u64 {
        let payload: u64 = self.payload.iter().map(|piece| piece.len() as u64).sum();
        payload + FRAME_HEADER_BYTES as u64
    }

    /// Only call this for a frame that fits into a segment.
    pub(super) fn measure(&self) -> Measured {
        let mut measured = Measured { len: 0, crc: 0 };
        for piece in self.payload {
            measured.len += piece.len() as u32;
            measured.crc = crc32c::crc32c_append(measured.crc, piece);
        }
        measured
    }
}

/// Frames of one segment that will be written together. More can be added.
pub(super) struct Batch {
    pub(super) base: Position,
    epoch: u32,
    /// Space for the header, then the frames.
    bytes: Vec<u8>,
    pub(super) frames: u32,
    pub(super) completions: Vec<Completion>,
    /// An append is waiting for this batch, so it is written without waiting for more frames.
    pub(super) urgent: bool,
    /// The `scan_from` of the last checkpoint frame in the batch.
    pub(super) checkpoint: Option<Position>,
}

impl Batch {
    pub(super) fn new(base: Position, epoch: u32, mut buffer: Vec<u8>) -> Self {
        debug_assert_eq!(base, base.align_up());
        buffer.clear();
        buffer.resize(BATCH_HEADER_BYTES, 0);
        Batch {
            base,
            epoch,
            bytes: buffer,
            frames: 0,
            completions: Vec::new(),
            urgent: false,
            checkpoint: None,
        }
    }

    /// A batch without frames may still have a completion to call.
    pub(super) fn is_empty(&self) -> bool {
        self.frames == 0 && self.completions.is_empty()
    }

    /// Where the last frame ends.
    pub(super) fn end(&self) -> Position {
        self.base.plus(self.bytes.len())
    }

    /// How many bytes the frames take, with their headers.
    pub(super) fn frames_bytes(&self) -> usize {
        self.bytes.len() - BATCH_HEADER_BYTES
    }

    /// Adds a frame and returns where its payload begins.
    pub(super) fn push(&mut self, draft: &NewFrame<'_>, measured: Measured) -> Position {
        let header = FrameHeader {
            len: measured.len,
            payload_crc: measured.crc,
            kind: draft.kind,
            group: draft.group,
        };
        let context = HeaderContext { position: self.end(), epoch: self.epoch };
        self.bytes.extend_from_slice(&header.encode(context));
        let payload_at = self.end();
        for piece in draft.payload {
            self.bytes.extend_from_slice(piece);
        }
        self.frames += 1;
        payload_at
    }

    /// Writes the header and pads the batch to full blocks. Only now is the checksum of the previous batch
    /// known, which the header contains.
    pub(super) fn seal(mut self, chain: u32, watermark: Position) -> (Sealed, Vec<Completion>) {
        let header = BatchHeader {
            epoch: self.epoch,
            frames_bytes: self.frames_bytes() as u32,
            frame_count: self.frames,
            chain,
            watermark,
        };
        let (header, crc) = header.encode(self.base);
        self.bytes[..BATCH_HEADER_BYTES].copy_from_slice(&header);
        let sealed = Sealed {
            base: self.base,
            end: self.end(),
            frames: self.frames,
            crc,
            urgent: self.urgent,
            checkpoint: self.checkpoint,
            bytes: {
                let padded = self.bytes.len().next_multiple_of(BLOCK_BYTES as usize);
                self.bytes.resize(padded, 0);
                self.bytes
            },
        };
        (sealed, self.completions)
    }

    /// Reads a range, if it lies in this batch.
    pub(super) fn read(&self, at: Position, len: u32) -> Option<&[u8]> {
        range_of(self.base, &self.bytes, at, len)
    }
}

/// A batch as it is written to disk. Readers may hold it meanwhile.
pub(super) struct Sealed {
    pub(super) base: Position,
    /// Where the last frame ends, before the padding.
    pub(super) end: Position,
    pub(super) frames: u32,
    /// The CRC of the header. The header of the next batch repeats it.
    pub(super) crc: u32,
    pub(super) urgent: bool,
    pub(super) checkpoint: Option<Position>,
    /// Header, frames, padding.
    pub(super) bytes: Vec<u8>,
}

impl Sealed {
    /// How many bytes of the queue's limit this batch uses.
    pub(super) fn frames_bytes(&self) -> usize {
        (self.end.offset - self.base.offset) as usize - BATCH_HEADER_BYTES
    }

    pub(super) fn contains(&self, at: Position, len: u32) -> bool {
        self.read(at, len).is_some()
    }

    pub(super) fn read(&self, at: Position, len: u32) -> Option<&[u8]> {
        range_of(self.base, &self.bytes, at, len)
    }
}

fn range_of(base: Position, bytes: &[u8], at: Position, len: u32) -> Option<&[u8]> {
    if at.segment != base.segment {
        return None;
    }
    let from = at.offset.checked_sub(base.offset)? as usize;
    bytes.get(from..from.checked_add(len as usize)?)
}
