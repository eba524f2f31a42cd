//! The stored form of chunks, and the log entry that carries the chunks of many replies.

use bytes::{BufMut, Bytes};

use super::ReplyId;
use super::codec::read_reply_id;
use crate::codec::{CodecError, Reader, Writer};
use crate::messages::codec::{read_body, write_body};
use crate::{ConversationId, FrameLocation, Location};

/// First byte of an entry with chunks.
pub(crate) const FORMAT: u8 = 0xB0;
/// Maximum number of writes that a leader joins into one entry.
pub const MAX_CHUNK_WRITES: usize = 512;
/// Each chunk is stored after its length.
const LENGTH_BYTES: usize = 4;

/// Consecutive chunks in one range of bytes. Their content is opaque here.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Chunks {
    stored: Bytes,
    count: u64,
}

impl Chunks {
    pub fn new<C: AsRef<[u8]>>(chunks: &[C]) -> Chunks {
        let bytes = chunks.iter().map(|chunk| Chunks::stored_len(chunk.as_ref())).sum();
        let mut stored = Vec::with_capacity(bytes);
        for chunk in chunks {
            stored.put_u32_le(chunk.as_ref().len() as u32);
            stored.put_slice(chunk.as_ref());
        }
        Chunks { stored: stored.into(), count: chunks.len() as u64 }
    }

    /// The bytes that a chunk takes when it is stored.
    pub fn stored_len(chunk: &[u8]) -> usize {
        LENGTH_BYTES + chunk.len()
    }

    pub fn decode(stored: Bytes) -> Result<Chunks, CodecError> {
        let mut rest = &stored[..];
        let mut count = 0;
        while !rest.is_empty() {
            rest = split_first(rest).ok_or(CodecError::Truncated)?.1;
            count += 1;
        }
        Ok(Chunks { stored, count })
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn stored(&self) -> &Bytes {
        &self.stored
    }

    /// The chunks, without copying them.
    pub fn iter(&self) -> impl Iterator<Item = Bytes> {
        let mut rest = &self.stored[..];
        std::iter::from_fn(move || {
            let chunk;
            (chunk, rest) = split_first(rest)?;
            Some(self.stored.slice_ref(chunk))
        })
    }

    /// Where the chunks after the first `skipped` are, if all are at `location`.
    pub(crate) fn location_after(&self, skipped: u64, location: Location) -> Location {
        if skipped == 0 {
            return location;
        }
        let before: usize = self.iter().take(skipped as usize).map(|chunk| Chunks::stored_len(&chunk)).sum();
        let rest = &self.stored[before..];
        let offset = location.offset + before as u32;
        Location { offset, len: rest.len() as u32, crc: crc32c::crc32c(rest), ..location }
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        write_body(out, &self.stored);
    }

    pub(crate) fn read_from(
        input: &mut Reader,
        base: FrameLocation,
    ) -> Result<(Chunks, Location), CodecError> {
        let (stored, location) = read_body(input, base)?;
        Ok((Chunks::decode(stored)?, location))
    }
}

/// The first chunk, and what follows it.
fn split_first(stored: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = stored.split_first_chunk::<LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}

/// Adds chunks to a reply. Chunks whose numbers the reply already has are skipped. Without chunks, this is a
/// heartbeat.
///
/// An entry has many of these writes, for any conversations of its group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChunkWrite {
    pub id: ConversationId,
    pub reply: ReplyId,
    pub writer: u64,
    /// The number of the first chunk.
    pub from: u64,
    pub chunks: Chunks,
}

impl ChunkWrite {
    /// Encodes an entry with only this write.
    pub fn encode(&self) -> Bytes {
        let id = self.id.as_str().as_bytes();
        let reply = self.reply.as_str().as_bytes();
        let mut out = Writer::new(FORMAT, 32 + id.len() + reply.len() + self.chunks.stored.len());
        out.bytes(id);
        out.bytes(reply);
        out.varint(self.writer);
        out.varint(self.from);
        self.chunks.write_to(&mut out);
        out.finish()
    }

    /// Whether an encoded entry has chunks.
    pub fn is_entry(encoded: &[u8]) -> bool {
        encoded.first() == Some(&FORMAT)
    }

    /// The conversation of the first write in an encoded entry. `None` for other entries.
    pub fn id_of(encoded: &Bytes) -> Option<ConversationId> {
        Reader::new(encoded.clone(), FORMAT).ok()?.id().ok()
    }

    /// Whether an encoded entry begins with the first chunk of a reply.
    pub fn is_first(encoded: &Bytes) -> bool {
        let peek = || {
            let mut input = Reader::new(encoded.clone(), FORMAT)?;
            let _id = input.bytes()?;
            let _reply = input.bytes()?;
            let _writer = input.varint()?;
            input.varint()
        };
        peek() == Ok(0)
    }

    /// Joins encoded entries into one that has all their writes, in order.
    pub fn join<'a>(entries: impl Iterator<Item = &'a Bytes> + Clone) -> Bytes {
        let mut out = Writer::new(FORMAT, entries.clone().map(Bytes::len).sum());
        entries.for_each(|entry| out.raw(&entry[1..]));
        out.finish()
    }

    /// Reads the writes of an entry, each with the location of its chunks. `base` is that of the entry.
    pub(crate) fn decode(
        bytes: Bytes,
        base: FrameLocation,
    ) -> Result<Vec<(ChunkWrite, Location)>, CodecError> {
        let mut input = Reader::new(bytes, FORMAT)?;
        let mut writes = Vec::new();
        while input.expect_end().is_err() {
            let id = input.id()?;
            let reply = read_reply_id(&mut input)?;
            let writer = input.varint()?;
            let from = input.varint()?;
            let (chunks, location) = Chunks::read_from(&mut input, base)?;
            writes.push((ChunkWrite { id, reply, writer, from, chunks }, location));
        }
        Ok(writes)
    }
}
