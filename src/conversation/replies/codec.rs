//! Encodes replies, for the record and for other nodes.

use super::state::{Details, Piece, Replies, Reply};
use super::{MAX_REPLY_ID_BYTES, ReplyEnd, ReplyId, ReplyInfo, ReplyStatus};
use crate::Location;
use crate::codec::{
    CodecError, Reader, Writer, read_list, read_number, read_some, write_list, write_number, write_some,
};

impl ReplyInfo {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        write_reply_id(out, &self.id);
        out.bytes(self.format.as_bytes());
        for number in [self.begun, self.writer, self.next, self.bytes, self.idle_seconds.into()] {
            out.varint(number);
        }
        out.u8(self.status as u8);
        write_some(out, &self.end, |out, end| {
            write_list(out, &end.seqs, |out, seq| out.varint(*seq));
            out.varint(end.version);
        });
        out.flag(self.has_chunks);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<ReplyInfo, CodecError> {
        Ok(ReplyInfo {
            id: read_reply_id(input)?,
            format: read_format(input)?,
            begun: input.varint()?,
            writer: input.varint()?,
            next: input.varint()?,
            bytes: input.varint()?,
            idle_seconds: input.varint_u32()?,
            status: read_status(input)?,
            end: read_some(input, |input| {
                Ok(ReplyEnd { seqs: read_list(input, Reader::varint)?, version: input.varint()? })
            })?,
            has_chunks: input.flag()?,
        })
    }
}

impl Replies {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        write_list(out, &self.list, |out, reply| {
            reply.info.write_to(out);
            write_some(out, &reply.options, write_location);
            write_number(out, reply.continues);
            out.varint(reply.heard);
            out.varint(reply.since_ms);
            write_list(out, &reply.pieces, |out, piece| {
                out.varint(piece.from);
                write_location(out, &piece.location);
            });
            out.count(reply.packed);
            write_number(out, reply.redacted);
        });
        if self.has_details() {
            self.write_details(out);
        }
    }

    /// Whether the record needs more than nodes up to peer protocol 7 can read.
    pub(crate) fn has_details(&self) -> bool {
        self.last.is_some() || self.list.iter().any(|reply| reply.details.is_some())
    }

    fn write_details(&self, out: &mut Writer) {
        for reply in &self.list {
            write_some(out, &reply.details, |out, details| {
                out.varint(details.began_at);
                out.varint(details.versions_made);
                write_some(out, &details.note, write_location);
            });
        }
        write_some(out, &self.last, |out, last| {
            last.0.write_to(out);
            write_location(out, &last.1);
        });
    }

    pub(crate) fn read_details(&mut self, input: &mut Reader) -> Result<(), CodecError> {
        for reply in &mut self.list {
            reply.details = read_some(input, |input| {
                let began_at = input.varint()?;
                let versions_made = input.varint()?;
                Ok(Details { began_at, versions_made, note: read_some(input, read_location)? })
            })?;
        }
        self.last =
            read_some(input, |input| Ok(Box::new((ReplyInfo::read_from(input)?, read_location(input)?))))?;
        if self.has_details() { Ok(()) } else { Err(CodecError::Invalid("details of replies")) }
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Replies, CodecError> {
        Ok(Replies { list: read_list(input, read_reply)?, last: None })
    }
}

fn read_reply(input: &mut Reader) -> Result<Reply, CodecError> {
    let reply = Reply {
        info: ReplyInfo::read_from(input)?,
        options: read_some(input, read_location)?,
        continues: read_number(input)?,
        heard: input.varint()?,
        since_ms: input.varint()?,
        pieces: read_list(input, |input| {
            Ok(Piece { from: input.varint()?, location: read_location(input)? })
        })?,
        packed: input.varint_u32()? as usize,
        redacted: read_number(input)?,
        details: None,
    };
    let is_in_order = reply.pieces.is_sorted_by(|a, b| a.from < b.from);
    if !is_in_order || reply.packed > reply.pieces.len() {
        return Err(CodecError::Invalid("pieces of a reply"));
    }
    Ok(reply)
}

pub(crate) fn write_reply_id(out: &mut Writer, id: &ReplyId) {
    out.bytes(id.as_str().as_bytes());
}

pub(crate) fn read_reply_id(input: &mut Reader) -> Result<ReplyId, CodecError> {
    ReplyId::parse(input.text()?).map_err(|_| CodecError::Invalid("reply id"))
}

pub(crate) fn read_status(input: &mut Reader) -> Result<ReplyStatus, CodecError> {
    let ordinal = input.u8()?;
    let status = ReplyStatus::ALL.get(usize::from(ordinal)).copied();
    status.ok_or(CodecError::UnknownOrdinal { what: "status of a reply", value: ordinal.into() })
}

pub(crate) fn read_format(input: &mut Reader) -> Result<String, CodecError> {
    let format = input.text()?;
    if format.len() > MAX_REPLY_ID_BYTES {
        return Err(CodecError::Invalid("format of a reply"));
    }
    Ok(format.to_owned())
}

pub(crate) fn write_location(out: &mut Writer, location: &Location) {
    [location.segment, location.offset, location.len]
        .into_iter()
        .for_each(|number| out.varint(number.into()));
    out.fixed_u32(location.crc);
}

pub(crate) fn read_location(input: &mut Reader) -> Result<Location, CodecError> {
    let segment = input.varint_u32()?;
    let offset = input.varint_u32()?;
    let len = input.varint_u32()?;
    Ok(Location { segment, offset, len, crc: input.fixed_u32()? })
}
