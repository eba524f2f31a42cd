//! Compact encodings of the most frequent calls: forwarded writes and read indexes.
//!
//! Little-endian. The first byte is the version. Decoders never panic, whatever the bytes.

use bytes::{BufMut, Bytes, BytesMut};

use crate::conversation::Reader;
use crate::conversation::{CodecError, Outcome};
use crate::shards::routing::links::{ReadIndex, WriteOutcome};
use crate::shards::{Unavailable, UnknownOutcome};
use crate::trace::Context;

const FORMAT: u8 = 1;
/// Format of a traced write.
const TRACED: u8 = 2;

/// Longest text in a response.
const TEXT_BYTES_MAX: usize = 1_024;

const REPLY: u8 = 0;
const NOT_LEADER: u8 = 1;
const NOT_APPLIED: u8 = 2;
const UNKNOWN: u8 = 3;
const FULL: u8 = 4;

/// Encodes a command for the leader of a group. The second part is the command itself, not copied.
pub(in crate::shards) fn forward_write(group: u16, command: &Bytes) -> Vec<Bytes> {
    let mut head = BytesMut::with_capacity(3);
    head.put_u8(FORMAT);
    head.put_u16_le(group);
    vec![head.freeze(), command.clone()]
}

/// Like [`forward_write`], with the caller's trace context before the command.
pub(in crate::shards) fn forward_traced_write(group: u16, caller: Context, command: &Bytes) -> Vec<Bytes> {
    let mut head = BytesMut::with_capacity(27);
    head.put_u8(TRACED);
    head.put_u16_le(group);
    head.put_u128_le(caller.trace);
    head.put_u64_le(caller.span);
    vec![head.freeze(), command.clone()]
}

/// Returns the group, the command and the caller's trace context.
pub(in crate::shards) fn read_forward_write(
    body: Bytes,
) -> Result<(u16, Bytes, Option<Context>), CodecError> {
    let (mut input, format) = Reader::up_to(body, TRACED)?;
    let group = input.fixed_u16()?;
    let caller = if format == TRACED {
        Some(Context { trace: input.fixed_u128()?, span: input.fixed_u64()? })
    } else {
        None
    };
    Ok((group, input.rest(), caller))
}

impl WriteOutcome {
    pub(in crate::shards) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        out.put_u8(FORMAT);
        match self {
            WriteOutcome::Outcome(outcome) => {
                out.put_u8(REPLY);
                out.put_slice(&outcome.encode());
            }
            WriteOutcome::NotLeader(leader) => {
                out.put_u8(NOT_LEADER);
                put_node(&mut out, *leader);
            }
            WriteOutcome::NotApplied(why) => {
                out.put_u8(NOT_APPLIED);
                put_text(&mut out, &why.to_string());
            }
            WriteOutcome::Unknown(why) => {
                out.put_u8(UNKNOWN);
                put_text(&mut out, &why.to_string());
            }
            WriteOutcome::Full => out.put_u8(FULL),
        }
        out.freeze()
    }

    pub(in crate::shards) fn decode(bytes: Bytes) -> Result<WriteOutcome, CodecError> {
        let mut input = Reader::new(bytes, FORMAT)?;
        let outcome = match input.u8()? {
            REPLY => return Outcome::decode(input.rest()).map(WriteOutcome::Outcome),
            NOT_LEADER => WriteOutcome::NotLeader(node(&mut input)?),
            NOT_APPLIED => WriteOutcome::NotApplied(Unavailable::Reported(text(&mut input)?)),
            UNKNOWN => WriteOutcome::Unknown(UnknownOutcome::Reported(text(&mut input)?)),
            FULL => WriteOutcome::Full,
            other => return Err(CodecError::UnknownOrdinal { what: "outcome", value: other.into() }),
        };
        input.expect_end()?;
        Ok(outcome)
    }
}

const INDEX: u8 = 0;
const INDEX_NOT_LEADER: u8 = 1;
const INDEX_FAILED: u8 = 2;

/// Encodes the groups whose read index is asked for.
pub(in crate::shards) fn groups(groups: &[u16]) -> Bytes {
    let mut out = BytesMut::with_capacity(3 + groups.len() * 2);
    out.put_u8(FORMAT);
    out.put_u16_le(groups.len() as u16);
    groups.iter().for_each(|group| out.put_u16_le(*group));
    out.freeze()
}

pub(in crate::shards) fn read_groups(bytes: Bytes) -> Result<Vec<u16>, CodecError> {
    let mut input = Reader::new(bytes, FORMAT)?;
    let count = input.fixed_u16()?;
    let groups = (0..count).map(|_| input.fixed_u16()).collect::<Result<_, _>>()?;
    input.expect_end()?;
    Ok(groups)
}

/// Encodes the responses, in the order of the groups.
pub(in crate::shards) fn indexes(indexes: &[ReadIndex]) -> Bytes {
    let mut out = BytesMut::with_capacity(3 + indexes.len() * 9);
    out.put_u8(FORMAT);
    out.put_u16_le(indexes.len() as u16);
    for index in indexes {
        match index {
            ReadIndex::At(index) => {
                out.put_u8(INDEX);
                out.put_u64_le(*index);
            }
            ReadIndex::NotLeader(leader) => {
                out.put_u8(INDEX_NOT_LEADER);
                put_node(&mut out, *leader);
            }
            ReadIndex::Failed(why) => {
                out.put_u8(INDEX_FAILED);
                put_text(&mut out, &why.to_string());
            }
        }
    }
    out.freeze()
}

pub(in crate::shards) fn read_indexes(bytes: Bytes) -> Result<Vec<ReadIndex>, CodecError> {
    let mut input = Reader::new(bytes, FORMAT)?;
    let count = input.fixed_u16()?;
    let one = |input: &mut Reader| {
        Ok(match input.u8()? {
            INDEX => ReadIndex::At(input.fixed_u64()?),
            INDEX_NOT_LEADER => ReadIndex::NotLeader(node(input)?),
            INDEX_FAILED => ReadIndex::Failed(Unavailable::Reported(text(input)?)),
            other => return Err(CodecError::UnknownOrdinal { what: "read index", value: other.into() }),
        })
    };
    let indexes = (0..count).map(|_| one(&mut input)).collect::<Result<_, _>>()?;
    input.expect_end()?;
    Ok(indexes)
}

/// Writes a node's id, or 0 for `None`.
fn put_node(out: &mut BytesMut, node: Option<u128>) {
    out.put_u128_le(node.unwrap_or(0));
}

fn put_text(out: &mut BytesMut, text: &str) {
    let text = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    out.put_u16_le(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn node(input: &mut Reader) -> Result<Option<u128>, CodecError> {
    let node = input.fixed_u128()?;
    Ok((node != 0).then_some(node))
}

fn text(input: &mut Reader) -> Result<String, CodecError> {
    let len = input.fixed_u16()?;
    String::from_utf8(input.shared(len.into())?.into()).map_err(|_| CodecError::Invalid("text"))
}
