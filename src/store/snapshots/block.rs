//! A group's state as a sequence of self-contained blocks, which snapshots and local snapshots are made of.
//!
//! The bodies of a document (a record or a full run) come first, in blocks of bounded size, then the
//! document itself. A receiver gives its messages new locations in the order of `visit_locations`, such as
//! [`crate::conversation::Conversation::visit_locations`].

use bytes::{BufMut, Bytes, BytesMut};

use crate::conversation::Reader;
use crate::conversation::{CodecError, ConversationId, DoneErasures, ErasureRecord, IdDigest, Location};
use crate::store::event_ids::id_runs::IdRun;
use crate::store::idempotency::key_runs::KeyRecord;

const VERSION: u8 = 1;
/// Idempotency records in one block.
const KEYS_PER_BLOCK: usize = 1_000;

/// Calls a function with every message location of a document. The function may replace the location.
pub(super) type VisitLocations<'a> = &'a mut dyn FnMut(&mut dyn FnMut(&mut Location));

/// One piece of a snapshot. Ordinals are sent and persisted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Block {
    /// Bodies of the next messages of the document that follows. A body is empty if it was already sent for
    /// another message of the conversation with the same location, or if no replica can read it.
    Bodies(Vec<Bytes>),
    /// Replaces [`Block::Bodies`] in the journal of a receiver that has [sealed](super::arrivals) them. It is
    /// never sent.
    Sealed(Vec<Location>),
    Conversation {
        id: ConversationId,
        record: Bytes,
    },
    EventRun {
        id: ConversationId,
        run: Bytes,
    },
    ChangeRun {
        id: ConversationId,
        run: Bytes,
    },
    Keys {
        id: ConversationId,
        records: Vec<KeyRecord>,
    },
    /// What the group remembers of erasures, by log index.
    Erasures {
        done: DoneErasures,
        records: Vec<(u64, ErasureRecord)>,
    },
    /// The digest and the first version of conversations that exist. With the last of these blocks the
    /// receiver knows all of them.
    Generations {
        generations: Vec<(IdDigest, u64)>,
        is_last: bool,
    },
    /// The ids of the events in one run of messages.
    EventIds {
        id: ConversationId,
        number: u64,
        run: Bytes,
    },
}

impl Block {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(VERSION);
        match self {
            Self::Bodies(bodies) => {
                out.reserve(5 + bodies.iter().map(|body| 8 + body.len()).sum::<usize>());
                out.put_u8(1);
                out.put_u32_le(bodies.len() as u32);
                for body in bodies {
                    out.put_u32_le(crc32c::crc32c(body));
                    put_bytes(&mut out, body);
                }
            }
            Self::Sealed(locations) => {
                out.put_u8(9);
                out.put_u32_le(locations.len() as u32);
                for at in locations {
                    [at.segment, at.offset, at.len, at.crc]
                        .into_iter()
                        .for_each(|field| out.put_u32_le(field));
                }
            }
            Self::Conversation { id, record } => put_document(&mut out, 2, id, record),
            Self::EventRun { id, run } => put_document(&mut out, 3, id, run),
            Self::ChangeRun { id, run } => put_document(&mut out, 4, id, run),
            Self::Keys { id, records } => {
                out.put_u8(5);
                put_bytes(&mut out, id.as_str().as_bytes());
                out.put_u32_le(records.len() as u32);
                for (number, digest, record) in records {
                    out.put_u64_le(*number);
                    out.put_slice(digest);
                    put_bytes(&mut out, record);
                }
            }
            Self::Erasures { done, records } => {
                out.put_u8(6);
                put_bytes(&mut out, &done.encode());
                out.put_u32_le(records.len() as u32);
                for (at, record) in records {
                    out.put_u64_le(*at);
                    put_bytes(&mut out, &record.encode());
                }
            }
            Self::Generations { generations, is_last } => {
                out.put_u8(7);
                out.put_u8((*is_last).into());
                out.put_u32_le(generations.len() as u32);
                for (id, first_version) in generations {
                    out.put_slice(id);
                    out.put_u64_le(*first_version);
                }
            }
            Self::EventIds { id, number, run } => {
                put_document(&mut out, 8, id, run);
                out.put_u64_le(*number);
            }
        }
        out.freeze()
    }

    /// Decodes a block. For bodies, also returns the offset of each in the encoding, and its checksum.
    pub(in crate::store) fn decode(block: &Bytes) -> Result<(Self, Vec<(u32, u32)>), CodecError> {
        let mut reader = Reader::new(block.clone(), VERSION)?;
        let kind = reader.u8()?;
        let block = match kind {
            1 => {
                let mut bodies = Vec::new();
                let mut offsets = Vec::new();
                for _ in 0..reader.fixed_u32()? {
                    let crc = reader.fixed_u32()?;
                    let body = read_bytes(&mut reader)?;
                    offsets.push(((reader.position() - body.len()) as u32, crc));
                    bodies.push(body);
                }
                return Ok((Self::Bodies(bodies), offsets));
            }
            2 => Self::Conversation { id: read_id(&mut reader)?, record: read_bytes(&mut reader)? },
            3 => Self::EventRun { id: read_id(&mut reader)?, run: read_bytes(&mut reader)? },
            4 => Self::ChangeRun { id: read_id(&mut reader)?, run: read_bytes(&mut reader)? },
            5 => {
                let id = read_id(&mut reader)?;
                let mut records = Vec::new();
                for _ in 0..reader.fixed_u32()? {
                    records.push((reader.fixed_u64()?, reader.digest()?, read_bytes(&mut reader)?));
                }
                Self::Keys { id, records }
            }
            6 => {
                let done = DoneErasures::decode(read_bytes(&mut reader)?)?;
                let mut records = Vec::new();
                for _ in 0..reader.fixed_u32()? {
                    records.push((reader.fixed_u64()?, ErasureRecord::decode(read_bytes(&mut reader)?)?));
                }
                Self::Erasures { done, records }
            }
            7 => {
                let is_last = reader.u8()? != 0;
                let mut generations = Vec::new();
                for _ in 0..reader.fixed_u32()? {
                    generations.push((reader.digest()?, reader.fixed_u64()?));
                }
                Self::Generations { generations, is_last }
            }
            8 => {
                let id = read_id(&mut reader)?;
                let run = read_bytes(&mut reader)?;
                Self::EventIds { id, run, number: reader.fixed_u64()? }
            }
            9 => {
                let mut locations = Vec::new();
                for _ in 0..reader.fixed_u32()? {
                    locations.push(Location {
                        segment: reader.fixed_u32()?,
                        offset: reader.fixed_u32()?,
                        len: reader.fixed_u32()?,
                        crc: reader.fixed_u32()?,
                    });
                }
                Self::Sealed(locations)
            }
            other => return Err(CodecError::UnknownOrdinal { what: "block", value: other.into() }),
        };
        Ok((block, Vec::new()))
    }
}

/// The conversation whose record this encoded block is, if it is one. The record is the last block of a
/// conversation.
pub(crate) fn completes(block: &Bytes) -> Option<ConversationId> {
    let mut reader = Reader::new(block.clone(), VERSION).ok()?;
    if reader.u8() != Ok(2) {
        return None;
    }
    read_id(&mut reader).ok()
}

/// The log index of the newest erasure of a whole conversation in this encoded block.
pub(crate) fn newest_erased(block: &Bytes) -> Option<u64> {
    let decoded = (block.get(1) == Some(&6)).then(|| Block::decode(block).ok())??;
    let (Block::Erasures { records, .. }, _) = decoded else { return None };
    records.iter().filter(|(_, record)| record.seq == 0).map(|(at, _)| *at).max()
}

/// The blocks with a conversation's idempotency keys and the ids of its events.
pub(super) fn keys_and_ids(
    id: &ConversationId,
    keys: &[KeyRecord],
    event_ids: &[(u64, IdRun)],
) -> impl Iterator<Item = Block> {
    let keys = keys.chunks(KEYS_PER_BLOCK);
    let keys = keys.map(move |records| Block::Keys { id: id.clone(), records: records.to_vec() });
    let event_ids = event_ids.iter().map(move |(number, run)| Block::EventIds {
        id: id.clone(),
        number: *number,
        run: run.encode().into(),
    });
    keys.chain(event_ids)
}

/// Splits messages into portions of about one block each.
pub(crate) fn by_block(locations: &[Location], block_bytes: usize) -> impl Iterator<Item = &[Location]> {
    let mut size = 0;
    locations.chunk_by(move |at, _| {
        size += at.len as usize;
        let more = size < block_bytes;
        if !more {
            size = 0;
        }
        more
    })
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

fn put_document(out: &mut BytesMut, kind: u8, id: &ConversationId, document: &[u8]) {
    out.put_u8(kind);
    put_bytes(out, id.as_str().as_bytes());
    put_bytes(out, document);
}

fn read_bytes(reader: &mut Reader) -> Result<Bytes, CodecError> {
    let len = reader.fixed_u32()?;
    reader.shared(len as usize)
}

fn read_id(reader: &mut Reader) -> Result<ConversationId, CodecError> {
    let bytes = read_bytes(reader)?;
    let id = std::str::from_utf8(&bytes).ok().and_then(|text| ConversationId::parse(text).ok());
    id.ok_or(CodecError::Invalid("conversation id"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::Erasure;

    #[test]
    fn golden_bytes() {
        let erasure = Erasure { next_version: 3, index: 4, at_ms: 5, ..Erasure::default() };
        let record = ErasureRecord { id: [9; 16], seq: 0, erasure, named_ms: 6, is_archived: true };
        let erasures = Block::Erasures { done: DoneErasures::default(), records: vec![(4, record)] };
        let done = DoneErasures::default().encode();
        let record = record.encode();
        let done_bytes = [done.len() as u8, 0, 0, 0];
        let record_bytes = [record.len() as u8, 0, 0, 0];
        let expected = [
            &[VERSION, 6][..],
            &done_bytes[..],
            &done[..],
            &[1, 0, 0, 0][..],
            &[4, 0, 0, 0, 0, 0, 0, 0][..],
            &record_bytes[..],
            &record[..],
        ];
        let generations = Block::Generations { generations: vec![([8; 16], 7)], is_last: true };
        let expected_generations =
            [&[VERSION, 7, 1, 1, 0, 0, 0][..], &[8; 16], &[7, 0, 0, 0, 0, 0, 0, 0]].concat();
        let sealed = Block::Sealed(vec![Location { segment: 1, offset: 2, len: 3, crc: 4 }]);
        let expected_sealed = vec![VERSION, 9, 1, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0];
        for (block, expected) in
            [(erasures, expected.concat()), (generations, expected_generations), (sealed, expected_sealed)]
        {
            let encoded = block.encode();
            assert_eq!(encoded, expected);
            assert_eq!(Block::decode(&encoded), Ok((block, Vec::new())));
            assert!((0..encoded.len()).all(|len| Block::decode(&encoded.slice(..len)).is_err()));
        }
    }
}
