//! Reads the batches of a segment in order, and verifies every byte except for padding.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::disk::DiskFile;
use super::format::{
    AnyHeader, BATCH_HEADER_BYTES, BLOCK_BYTES, BatchHeader, Damage, FRAME_HEADER_BYTES, FrameHeader,
    FrameKind, HeaderContext, Position, SegmentHeader,
};
use super::options::READ_AHEAD_BYTES;

/// A block that was never written. Most blocks of the last segment are like this, and comparing a whole block
/// is much faster than checking each byte.
static EMPTY: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];

/// A frame that recovery has read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub kind: FrameKind,
    /// The Raft group it belongs to.
    pub group: u16,
    /// Where the payload begins.
    pub position: Position,
    /// The verified payload. It shares memory with other frames, so copy it to keep it.
    pub payload: Bytes,
}

/// A batch that was read and verified.
#[derive(Debug)]
pub(super) struct Scanned {
    pub(super) base: Position,
    pub(super) header: BatchHeader,
    /// The CRC of the header. The header of the next batch must repeat it.
    pub(super) crc: u32,
    /// Where the last frame ends.
    pub(super) end: Position,
    pub(super) frames: Vec<Frame>,
}

/// Why a batch could not be read.
#[derive(Debug)]
pub(super) enum ScanError {
    /// The bytes at this offset are not what the journal wrote.
    Damaged { offset: u32, damage: Damage },
    /// The disk failed.
    Io(io::Error),
}

impl From<io::Error> for ScanError {
    fn from(error: io::Error) -> Self {
        ScanError::Io(error)
    }
}

fn damaged(at: Position, damage: Damage) -> ScanError {
    ScanError::Damaged { offset: at.offset, damage }
}

/// What the next batch must match to be the successor of the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    /// The CRC of the last batch's header.
    pub(super) chain: u32,
    /// The recovery epoch of the last batch. Epochs never fall.
    pub(super) epoch: u32,
}

pub(super) struct Scanner {
    file: Arc<dyn DiskFile>,
    segment: u32,
    /// Length of the file.
    len: u32,
    window: Bytes,
    window_at: u32,
}

impl Scanner {
    pub(super) fn new(file: Arc<dyn DiskFile>, segment: u32, len: u32) -> Self {
        Scanner { file, segment, len, window: Bytes::new(), window_at: 0 }
    }

    /// Reads the batch at a block boundary. Fails if it does not continue `link`.
    pub(super) fn next(&mut self, offset: u32, link: &mut Link) -> Result<Scanned, ScanError> {
        let batch = self.batch(offset)?;
        let before = link.epoch;
        if batch.header.epoch < before {
            let found = batch.header.epoch;
            return Err(damaged(batch.base, Damage::Epoch { before, found }));
        }
        if batch.header.chain != link.chain {
            return Err(damaged(batch.base, Damage::Chain));
        }
        *link = Link { chain: batch.crc, epoch: batch.header.epoch };
        Ok(batch)
    }

    /// Reads the batch at a block boundary, without regard to the one before it.
    pub(super) fn batch(&mut self, offset: u32) -> Result<Scanned, ScanError> {
        let base = Position::new(self.segment, offset);
        let head = self.get(offset, BATCH_HEADER_BYTES as u32)?;
        let (header, crc) = BatchHeader::decode(&head, base).map_err(|damage| damaged(base, damage))?;
        let room = self.len - offset - BATCH_HEADER_BYTES as u32;
        if header.frames_bytes > room {
            return Err(damaged(base, Damage::BatchLength));
        }
        let first = base.plus(BATCH_HEADER_BYTES);
        let bytes = self.get(first.offset, header.frames_bytes)?;
        let frames = decode_frames(&bytes, first, &header)?;
        Ok(Scanned { base, header, crc, end: first.plus(bytes.len()), frames })
    }

    /// Verifies the segment's header and its batches before `end`. `go_on` gets the size of each batch, and
    /// ends the scan by returning false.
    pub(super) fn verify(&mut self, end: u32, go_on: &mut dyn FnMut(usize) -> bool) -> Result<(), ScanError> {
        let start = Position::new(self.segment, 0);
        let header = SegmentHeader::decode(&self.get(0, BLOCK_BYTES)?);
        let AnyHeader::Current(header) = header.map_err(|damage| damaged(start, damage))? else {
            return Err(damaged(start, Damage::Missing));
        };
        let found = self.file.len()?;
        if found != u64::from(self.len) {
            return Err(damaged(start, Damage::FileLength { expected: self.len, found }));
        }
        let mut link = Link { chain: header.previous_chain, epoch: header.epoch };
        let mut offset = BLOCK_BYTES;
        while offset < end {
            let next = self.next(offset, &mut link)?.end.align_up().offset;
            if !go_on((next - offset) as usize) {
                break;
            }
            offset = next;
        }
        Ok(())
    }

    /// Looks for valid batch headers at or after `offset`, in batches that are not older than `epoch`.
    /// Returns the newest watermark in them, and where the last byte is that is not zero.
    pub(super) fn survey(&mut self, offset: u32, epoch: u32) -> io::Result<Survey> {
        let mut survey = Survey::default();
        for at in (offset..self.len).step_by(BLOCK_BYTES as usize) {
            let block = self.get(at, BLOCK_BYTES)?;
            let last = if *block == EMPTY { None } else { block.iter().rposition(|&byte| byte != 0) };
            let Some(last) = last else { continue };
            survey.used_to = at + last as u32 + 1;
            if let Ok((header, _)) = BatchHeader::decode(&block, Position::new(self.segment, at))
                && header.epoch >= epoch
            {
                survey.batches += 1;
                survey.watermark = survey.watermark.max(header.watermark);
            }
        }
        Ok(survey)
    }

    /// Reads a range of the file, from the window in memory if possible. The range must lie within `len`.
    fn get(&mut self, offset: u32, len: u32) -> io::Result<Bytes> {
        let window_end = self.window_at + self.window.len() as u32;
        if offset < self.window_at || offset + len > window_end {
            let ahead = (READ_AHEAD_BYTES as u32).min(self.len - offset);
            let mut buffer = vec![0; ahead.max(len) as usize];
            self.file.read_at(&mut buffer, u64::from(offset))?;
            self.window = buffer.into();
            self.window_at = offset;
        }
        let from = (offset - self.window_at) as usize;
        Ok(self.window.slice(from..from + len as usize))
    }
}

/// What follows the last valid batch.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Survey {
    /// How many valid batch headers there are.
    pub(super) batches: usize,
    /// The newest watermark in the valid batch headers.
    pub(super) watermark: Position,
    /// The offset after the last byte that is not zero. 0 if there is none.
    pub(super) used_to: u32,
}

/// Verifies the frames of a batch, which begin at `first` and must fill `bytes`.
fn decode_frames(bytes: &Bytes, first: Position, header: &BatchHeader) -> Result<Vec<Frame>, ScanError> {
    // The header's CRC is valid, but a wrong count must not become a huge allocation.
    let most = bytes.len() / FRAME_HEADER_BYTES;
    let mut frames = Vec::with_capacity(most.min(header.frame_count as usize));
    let mut at = 0;
    while at < bytes.len() {
        let context = HeaderContext { position: first.plus(at), epoch: header.epoch };
        let frame =
            FrameHeader::decode(&bytes[at..], context).map_err(|damage| damaged(context.position, damage))?;
        let begin = at + FRAME_HEADER_BYTES;
        let end = begin
            .checked_add(frame.len as usize)
            .filter(|&end| end <= bytes.len())
            .ok_or_else(|| damaged(context.position, Damage::FrameLength))?;
        let payload = bytes.slice(begin..end);
        let position = first.plus(begin);
        if crc32c::crc32c(&payload) != frame.payload_crc {
            return Err(damaged(position, Damage::PayloadChecksum));
        }
        frames.push(Frame { kind: frame.kind, group: frame.group, position, payload });
        at = end;
    }
    if frames.len() != header.frame_count as usize {
        return Err(damaged(first, Damage::FrameCount));
    }
    Ok(frames)
}
