//! The format of a sealed file. There is no IO here. All integers are little-endian.
//!
//! ```text
//! header   magic[8] | file number u32 | text bytes u64 | CRC32C of these
//! block    CRC32C u32 (seeded; of the rest) | compressed bytes u32 | text bytes u32 | one zstd frame
//! block    ...
//! ```
//!
//! The *text* of a block is its bodies, each after its length as a u32. The CRC of a block is seeded with the
//! block's position, so a block that was written elsewhere is not valid.
//!
//! The [`Position`] of a body has the file's number as its segment. Its offset has the offset of the block in
//! the upper 20 bits, and the body's ordinal within that block in the lower 12.

use std::io;

use bytes::{Buf, BufMut, Bytes};
use zstd::bulk::Compressor;

use crate::journal::Position;

pub(super) const HEADER_BYTES: usize = 24;
pub(super) const BLOCK_HEADER_BYTES: usize = 12;
/// A file ends with the block that takes it to this size. Erasing a conversation rewrites the rest of its
/// file, while smaller files would each need a sync and an inode. Small in tests, to get many files.
pub const SEALED_FILE_BYTES: usize = if cfg!(test) { 8 << 10 } else { 1 << 20 };

const MAGIC: [u8; 8] = *b"FPSEALED";
const ORDINAL_BITS: u32 = 12;
const LENGTH_BYTES: usize = 4;
/// A block ends with the body that takes its text to this size. Reading one body decompresses all of it.
const BLOCK_TEXT_MAX: usize = if cfg!(test) { 16 << 10 } else { 256 << 10 };
/// Conversations with less text than this share a block, since they would hardly compress alone.
const BLOCK_TEXT_MIN: usize = 8 << 10;
/// Limits the work of rewriting a file whose text compresses extremely well.
const FILE_TEXT_MAX: u64 = 16 * SEALED_FILE_BYTES as u64;
const LEVEL: i32 = 3;

const _: () = assert!(SEALED_FILE_BYTES <= 1 << (u32::BITS - ORDINAL_BITS));

/// How many bytes of a file's text a body of this length takes.
pub fn text_bytes(len: u32) -> u64 {
    u64::from(len) + LENGTH_BYTES as u64
}

/// The position of a body's block, and the body's ordinal within it.
pub fn block_of(body: Position) -> (Position, usize) {
    let ordinal = body.offset % (1 << ORDINAL_BITS);
    (Position::new(body.segment, body.offset >> ORDINAL_BITS), ordinal as usize)
}

/// A sealed file that is being filled in memory.
pub struct Draft {
    number: u32,
    /// Room for the header, and the finished blocks.
    bytes: Vec<u8>,
    /// The size of the text in the finished blocks.
    text_bytes: u64,
    /// The text of the open block, and how many bodies it has.
    text: Vec<u8>,
    bodies: u32,
    compressor: Compressor<'static>,
}

impl Draft {
    pub(super) fn new(number: u32) -> io::Result<Self> {
        let compressor = Compressor::new(LEVEL)?;
        Ok(Self {
            number,
            bytes: vec![0; HEADER_BYTES],
            text_bytes: 0,
            text: Vec::new(),
            bodies: 0,
            compressor,
        })
    }

    /// The number that its file will have.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Whether no more bodies may be added. The open block of a full draft is empty.
    pub fn is_full(&self) -> bool {
        self.bytes.len() >= SEALED_FILE_BYTES || self.text_bytes >= FILE_TEXT_MAX
    }

    /// Adds a body, and returns where it will be.
    ///
    /// # Panics
    /// If the draft is full.
    pub fn add(&mut self, body: &[u8]) -> io::Result<Position> {
        assert!(!self.is_full(), "the offset of another block would not fit into a position");
        let position = Position::new(self.number, (self.bytes.len() as u32) << ORDINAL_BITS | self.bodies);
        self.text.put_u32_le(body.len() as u32);
        self.text.put_slice(body);
        self.bodies += 1;
        if self.text.len() >= BLOCK_TEXT_MAX || self.bodies == 1 << ORDINAL_BITS {
            self.end_block()?;
        }
        Ok(position)
    }

    /// Marks the end of a conversation. Ends the block unless it is small, so that reading one conversation
    /// decompresses little of the others.
    pub fn end_conversation(&mut self) -> io::Result<()> {
        if self.text.len() >= BLOCK_TEXT_MIN { self.end_block() } else { Ok(()) }
    }

    fn end_block(&mut self) -> io::Result<()> {
        if self.bodies == 0 {
            return Ok(());
        }
        let compressed = self.compressor.compress(&self.text)?;
        let start = self.bytes.len();
        self.bytes.put_u32_le(0);
        self.bytes.put_u32_le(compressed.len() as u32);
        self.bytes.put_u32_le(self.text.len() as u32);
        self.bytes.put_slice(&compressed);
        let crc = block_crc(Position::new(self.number, start as u32), &self.bytes[start + 4..]);
        self.bytes[start..start + 4].copy_from_slice(&crc.to_le_bytes());
        self.text_bytes += self.text.len() as u64;
        self.text.clear();
        self.bodies = 0;
        Ok(())
    }

    /// Returns the content of the file, and the size of its text.
    pub(super) fn finish(mut self) -> io::Result<(Vec<u8>, u64)> {
        self.end_block()?;
        self.bytes[..HEADER_BYTES].copy_from_slice(&encode_header(self.number, self.text_bytes));
        Ok((self.bytes, self.text_bytes))
    }
}

fn encode_header(number: u32, text_bytes: u64) -> Vec<u8> {
    let mut header = MAGIC.to_vec();
    header.put_u32_le(number);
    header.put_u64_le(text_bytes);
    header.put_u32_le(crc32c::crc32c(&header));
    header
}

/// The size of a file's text. `None` if the header is damaged, or is that of another file.
pub(super) fn decode_header(number: u32, header: &[u8]) -> Option<u64> {
    let text_bytes = header.get(MAGIC.len() + 4..)?.try_get_u64_le().ok()?;
    (encode_header(number, text_bytes) == header).then_some(text_bytes)
}

/// The length of the block that begins with these bytes, unverified.
pub(super) fn block_len(beginning: &[u8]) -> Option<u64> {
    let compressed = beginning.get(4..)?.try_get_u32_le().ok()?;
    Some(BLOCK_HEADER_BYTES as u64 + u64::from(compressed))
}

/// The bodies of a block, which share one buffer. `None` if the block is damaged.
pub(super) fn decode_block(at: Position, mut block: &[u8]) -> Option<Vec<Bytes>> {
    if block.try_get_u32_le().ok()? != block_crc(at, block) {
        return None;
    }
    let _compressed = block.try_get_u32_le().ok()?;
    let text_bytes = block.try_get_u32_le().ok()?;
    let mut text = Bytes::from(zstd::bulk::decompress(block, text_bytes as usize).ok()?);
    let mut bodies = Vec::new();
    while !text.is_empty() {
        let len = text.try_get_u32_le().ok()? as usize;
        if len > text.len() {
            return None;
        }
        bodies.push(text.split_to(len));
    }
    Some(bodies)
}

fn block_crc(at: Position, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&at.encode()), bytes)
}
