//! Encodes new messages within a log entry.
//!
//! Each body is one contiguous range of bytes. So the location of the entry gives the location of each body.

use bytes::Bytes;

use super::hints::{read_head, write_head};
use super::message::{Location, NewMessage, read_kind, write_kind};
use super::part::{PartMeta, ToolRef};
use crate::codec::{CodecError, Reader, Writer};

/// Fewest bytes of an encoded message, and of one part. They bound how much memory is reserved before
/// reading.
const MIN_MESSAGE_BYTES: usize = 8;
const MIN_PART_BYTES: usize = 4;

/// Where the first byte of an encoded command is in the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FrameLocation {
    pub segment: u32,
    pub offset: u32,
}

const TOOL_NONE: u8 = 0;
const TOOL_CALL: u8 = 1;
const TOOL_RESULT: u8 = 2;
const TOOL_EXCHANGE: u8 = 3;
/// Bit of the ordinal. Set if the digest of a tool call's id follows.
const TOOL_HAS_ID: u8 = 0x80;

pub(crate) fn write_messages(out: &mut Writer, messages: &[NewMessage]) {
    out.count(messages.len());
    for message in messages {
        write_head(out, message.role, message.hints, 0);
        out.varint(message.token_count.into());
        write_body(out, &message.body);
        out.count(message.parts.len());
        for part in &message.parts {
            write_kind(out, &part.kind);
            out.varint(part.tokens.into());
            out.varint(part.marker_tokens.into());
            write_tool(out, part.tool);
        }
    }
}

fn write_tool(out: &mut Writer, tool: ToolRef) {
    let (ordinal, digest) = match tool {
        ToolRef::None => (TOOL_NONE, None),
        ToolRef::Call(digest) => (TOOL_CALL, digest),
        ToolRef::Result(digest) => (TOOL_RESULT, digest),
        ToolRef::Exchange(digest) => (TOOL_EXCHANGE, digest),
    };
    match digest {
        None => out.u8(ordinal),
        Some(digest) => {
            out.u8(ordinal | TOOL_HAS_ID);
            out.fixed_u64(digest);
        }
    }
}

pub(crate) fn read_messages(
    input: &mut Reader,
    base: FrameLocation,
    locations: &mut Vec<Location>,
) -> Result<Vec<NewMessage>, CodecError> {
    let count = input.count()?;
    let mut messages = Vec::with_capacity(input.plausible(count, MIN_MESSAGE_BYTES));
    locations.reserve(messages.capacity());
    for _ in 0..count {
        let (role, hints, 0) = read_head(input)? else { return Err(CodecError::Invalid("role")) };
        let token_count = input.varint_u32()?;
        let (body, location) = read_body(input, base)?;
        let parts = read_parts(input)?;
        locations.push(location);
        messages.push(NewMessage { body, token_count, role, parts, hints });
    }
    Ok(messages)
}

/// Writes a message body with its checksum.
pub(crate) fn write_body(out: &mut Writer, body: &Bytes) {
    out.fixed_u32(crc32c::crc32c(body));
    out.bytes(body);
}

/// Reads a message body, and returns where it lies in the journal.
pub(crate) fn read_body(input: &mut Reader, base: FrameLocation) -> Result<(Bytes, Location), CodecError> {
    let crc = input.fixed_u32()?;
    let len = input.count()?;
    let offset = u32::try_from(input.position()).ok().and_then(|at| base.offset.checked_add(at));
    let (Some(offset), Ok(len_u32)) = (offset, u32::try_from(len)) else {
        return Err(CodecError::Invalid("message location"));
    };
    Ok((input.shared(len)?, Location { segment: base.segment, offset, len: len_u32, crc }))
}

/// Reads a list that must have exactly one message.
pub(crate) fn read_one_message(
    input: &mut Reader,
    base: FrameLocation,
    locations: &mut Vec<Location>,
) -> Result<NewMessage, CodecError> {
    match <[NewMessage; 1]>::try_from(read_messages(input, base, locations)?) {
        Ok([message]) => Ok(message),
        Err(_) => Err(CodecError::Invalid("number of messages")),
    }
}

fn read_parts(input: &mut Reader) -> Result<Vec<PartMeta>, CodecError> {
    let count = input.count()?;
    let mut parts = Vec::with_capacity(input.plausible(count, MIN_PART_BYTES));
    for _ in 0..count {
        parts.push(PartMeta {
            kind: read_kind(input)?,
            tokens: input.varint_u32()?,
            marker_tokens: input.varint_u32()?,
            tool: read_tool(input)?,
        });
    }
    Ok(parts)
}

fn read_tool(input: &mut Reader) -> Result<ToolRef, CodecError> {
    let head = input.u8()?;
    let digest = if head & TOOL_HAS_ID != 0 { Some(input.fixed_u64()?) } else { None };
    match (head & !TOOL_HAS_ID, digest) {
        (TOOL_NONE, None) => Ok(ToolRef::None),
        (TOOL_CALL, digest) => Ok(ToolRef::Call(digest)),
        (TOOL_RESULT, digest) => Ok(ToolRef::Result(digest)),
        (TOOL_EXCHANGE, digest) => Ok(ToolRef::Exchange(digest)),
        _ => Err(CodecError::UnknownOrdinal { what: "tool reference", value: head.into() }),
    }
}
