//! Encodes the commands of replies, their part of the record, and what other nodes are told of them.

use bytes::Bytes;

use super::chunks::Chunks;
use super::read::{RepliesPage, RepliesQuery, ReplyOptions};
use super::state::{Details, Piece, Replies, Reply};
use super::{
    BeginReply, ChangeReply, EndReply, MAX_REPLY_ID_BYTES, ReplyEnd, ReplyId, ReplyInfo, ReplyStatus,
    ReplyStep,
};
use crate::encoding::codec::{CodecError, Reader, Writer};
use crate::encoding::commands::{read_some, write_some};
use crate::{FrameLocation, Location, Write};

/// First byte of a query and of a page.
const FORMAT: u8 = 1;

const END: u8 = 0;
const STOP: u8 = 1;
const ABANDON: u8 = 2;
const FINISH: u8 = 3;
const PACK: u8 = 4;
const FORGET: u8 = 5;
/// The same steps, followed by a note.
const END_WITH_NOTE: u8 = 6;
const FINISH_WITH_NOTE: u8 = 7;

const ALL: u8 = 0;
const ONE: u8 = 1;
const CHUNKS: u8 = 2;
const OPTIONS: u8 = 3;
const LAST: u8 = 4;

impl BeginReply {
    /// What stays in the journal, in order: the [`ReplyOptions`] and the first chunks.
    pub fn bodies(&self) -> [Chunks; 2] {
        let estimator = self.estimator.as_deref().unwrap_or_default().as_bytes();
        [Chunks::new(&[estimator, self.metadata.as_deref().unwrap_or_default()]), Chunks::new(&self.chunks)]
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        write_reply_id(out, &self.reply);
        out.bytes(self.format.as_bytes());
        out.varint(self.idle_seconds.into());
        write_number(out, self.continues);
        out.flag(self.take_over);
        self.bodies().iter().for_each(|body| body.write_to(out));
    }

    pub(crate) fn read_from(
        input: &mut Reader,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<BeginReply, CodecError> {
        let (reply, format) = (read_reply_id(input)?, read_format(input)?);
        let (idle_seconds, continues, take_over) = (input.varint_u32()?, read_number(input)?, input.flag()?);
        let ReplyOptions { estimator, metadata, .. } =
            ReplyOptions::from_chunks(read_chunks(input, base, locations)?.iter());
        let chunks = read_chunks(input, base, locations)?.iter().collect();
        Ok(BeginReply { reply, format, estimator, metadata, idle_seconds, continues, chunks, take_over })
    }
}

impl ChangeReply {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        write_reply_id(out, &self.reply);
        write_number(out, self.begun);
        match &self.step {
            ReplyStep::End(EndReply { writer, next, failed, events, note }) => {
                out.u8(if note.is_some() { END_WITH_NOTE } else { END });
                out.varint(*writer);
                write_number(out, *next);
                out.flag(*failed);
                write_some(out, events, |out, events| events.write_to(out));
            }
            ReplyStep::Stop => out.u8(STOP),
            ReplyStep::Abandon { heard } => {
                out.u8(ABANDON);
                out.varint(*heard);
            }
            ReplyStep::Finish { status, events, report } => {
                out.u8(if report.is_some() { FINISH_WITH_NOTE } else { FINISH });
                out.u8(*status as u8);
                events.write_to(out);
            }
            ReplyStep::Pack { from, chunks } => {
                out.u8(PACK);
                out.varint(*from);
                chunks.write_to(out);
            }
            ReplyStep::Forget => out.u8(FORGET),
        }
        self.note().into_iter().for_each(|note| Chunks::new(&[note]).write_to(out));
    }

    pub(crate) fn read_from(
        input: &mut Reader,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<ChangeReply, CodecError> {
        let (reply, begun) = (read_reply_id(input)?, read_number(input)?);
        let ordinal = input.u8()?;
        let read_note = |input: &mut Reader, locations: &mut Vec<Location>| match ordinal {
            END | FINISH => Ok(None),
            _ => match read_chunks(input, base, locations)? {
                note if note.count() == 1 => Ok(note.iter().next()),
                _ => Err(CodecError::Invalid("note of a reply")),
            },
        };
        let step = match ordinal {
            END | END_WITH_NOTE => ReplyStep::End(EndReply {
                writer: input.varint()?,
                next: read_number(input)?,
                failed: input.flag()?,
                events: read_some(input, |input| Write::read_from(input, base, locations))?,
                note: read_note(input, locations)?,
            }),
            STOP => ReplyStep::Stop,
            ABANDON => ReplyStep::Abandon { heard: input.varint()? },
            FINISH | FINISH_WITH_NOTE => match read_status(input)? {
                ReplyStatus::Open => return Err(CodecError::Invalid("status of a finished reply")),
                status => ReplyStep::Finish {
                    status,
                    events: Write::read_from(input, base, locations)?,
                    report: read_note(input, locations)?,
                },
            },
            PACK => ReplyStep::Pack { from: input.varint()?, chunks: read_chunks(input, base, locations)? },
            FORGET => ReplyStep::Forget,
            other => return Err(CodecError::UnknownOrdinal { what: "step of a reply", value: other.into() }),
        };
        Ok(ChangeReply { reply, begun, step })
    }

    /// The note or report that the step brings. Its location is the last one of the entry.
    pub(crate) fn note(&self) -> Option<&Bytes> {
        match &self.step {
            ReplyStep::End(EndReply { note, .. }) | ReplyStep::Finish { report: note, .. } => note.as_ref(),
            _ => None,
        }
    }

    /// The events that the step brings.
    pub fn events(&self) -> Option<&Write> {
        match &self.step {
            ReplyStep::End(end) => end.events.as_ref(),
            ReplyStep::Finish { events, .. } => Some(events),
            _ => None,
        }
    }
}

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
                let (began_at, versions_made) = (input.varint()?, input.varint()?);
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

impl RepliesQuery {
    pub fn encode(&self) -> Bytes {
        let (kind, id, from) = match self {
            RepliesQuery::All => (ALL, None, None),
            RepliesQuery::One(id) => (ONE, Some(id), None),
            RepliesQuery::Chunks(id, from) => (CHUNKS, Some(id), Some(*from)),
            RepliesQuery::Options(id) => (OPTIONS, Some(id), None),
            RepliesQuery::Last => (LAST, None, None),
        };
        let mut out = Writer::new(FORMAT, 64);
        out.u8(kind);
        id.into_iter().for_each(|id| write_reply_id(&mut out, id));
        from.into_iter().for_each(|from| out.varint(from));
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<RepliesQuery, CodecError> {
        let input = &mut Reader::new(bytes, FORMAT)?;
        let query = match input.u8()? {
            ALL => RepliesQuery::All,
            ONE => RepliesQuery::One(read_reply_id(input)?),
            CHUNKS => RepliesQuery::Chunks(read_reply_id(input)?, input.varint()?),
            OPTIONS => RepliesQuery::Options(read_reply_id(input)?),
            LAST => RepliesQuery::Last,
            other => {
                return Err(CodecError::UnknownOrdinal { what: "query of replies", value: other.into() });
            }
        };
        input.expect_end().map(|()| query)
    }
}

impl RepliesPage {
    pub fn encode(&self) -> Bytes {
        let mut out =
            Writer::new(FORMAT, 128 + self.chunks.iter().map(|chunk| chunk.len() + 2).sum::<usize>());
        out.varint(self.version);
        out.varint(self.changed_index);
        write_list(&mut out, &self.replies, |out, reply| reply.write_to(out));
        write_list(&mut out, &self.chunks, |out, chunk| out.bytes(chunk));
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<RepliesPage, CodecError> {
        let input = &mut Reader::new(bytes, FORMAT)?;
        let page = RepliesPage {
            version: input.varint()?,
            changed_index: input.varint()?,
            replies: read_list(input, ReplyInfo::read_from)?,
            chunks: read_list(input, Reader::bytes)?,
        };
        input.expect_end().map(|()| page)
    }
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

pub(crate) fn write_list<T>(out: &mut Writer, items: &[T], write: impl Fn(&mut Writer, &T)) {
    out.count(items.len());
    items.iter().for_each(|item| write(out, item));
}

pub(crate) fn read_list<T>(
    input: &mut Reader,
    read: impl Fn(&mut Reader) -> Result<T, CodecError>,
) -> Result<Vec<T>, CodecError> {
    (0..input.count()?).map(|_| read(input)).collect()
}

fn read_format(input: &mut Reader) -> Result<String, CodecError> {
    let format = input.text()?;
    if format.len() > MAX_REPLY_ID_BYTES {
        return Err(CodecError::Invalid("format of a reply"));
    }
    Ok(format.to_owned())
}

fn read_chunks(
    input: &mut Reader,
    base: FrameLocation,
    locations: &mut Vec<Location>,
) -> Result<Chunks, CodecError> {
    let (chunks, location) = Chunks::read_from(input, base)?;
    locations.push(location);
    Ok(chunks)
}

fn write_number(out: &mut Writer, number: Option<u64>) {
    write_some(out, &number, |out, number| out.varint(*number));
}

fn read_number(input: &mut Reader) -> Result<Option<u64>, CodecError> {
    read_some(input, Reader::varint)
}

fn write_location(out: &mut Writer, location: &Location) {
    [location.segment, location.offset, location.len]
        .into_iter()
        .for_each(|number| out.varint(number.into()));
    out.fixed_u32(location.crc);
}

fn read_location(input: &mut Reader) -> Result<Location, CodecError> {
    let (segment, offset, len) = (input.varint_u32()?, input.varint_u32()?, input.varint_u32()?);
    Ok(Location { segment, offset, len, crc: input.fixed_u32()? })
}
