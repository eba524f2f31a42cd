//! Encodes the commands of replies.

use bytes::Bytes;

use crate::codec::{CodecError, Reader, Writer, read_number, read_some, write_number, write_some};
use crate::commands::replies::{BeginReply, ChangeReply, EndReply, ReplyStep};
use crate::commands::write::Write;
use crate::messages::codec::FrameLocation;
use crate::messages::message::Location;
use crate::record::replies::ReplyOptions;
use crate::replies::ReplyStatus;
use crate::replies::chunks::Chunks;
use crate::replies::codec::{read_format, read_reply_id, read_status, write_reply_id};

const END: u8 = 0;
const STOP: u8 = 1;
const ABANDON: u8 = 2;
const FINISH: u8 = 3;
const PACK: u8 = 4;
const FORGET: u8 = 5;
/// This ordinal and the next have the layouts of `END` and `FINISH`, followed by a note.
const END_WITH_NOTE: u8 = 6;
const FINISH_WITH_NOTE: u8 = 7;

impl BeginReply {
    /// What stays in the journal after the messages of the write, in order: the [`ReplyOptions`] and the
    /// first chunks.
    pub fn bodies(&self) -> [Chunks; 2] {
        let estimator = self.estimator.as_deref().unwrap_or_default().as_bytes();
        [Chunks::new(&[estimator, self.metadata.as_deref().unwrap_or_default()]), Chunks::new(&self.chunks)]
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        self.write.iter().for_each(|write| write.write_to(out));
        write_reply_id(out, &self.reply);
        out.bytes(self.format.as_bytes());
        out.varint(self.idle_seconds.into());
        write_number(out, self.continues);
        out.flag(self.take_over);
        self.bodies().iter().for_each(|body| body.write_to(out));
    }

    pub(crate) fn read_from(
        input: &mut Reader,
        has_write: bool,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<BeginReply, CodecError> {
        let write = has_write.then(|| Write::read_from(input, base, locations)).transpose()?;
        if write.as_ref().is_some_and(|it| it.close || it.queue.is_some() || !it.copies.is_empty()) {
            return Err(CodecError::Invalid("write that begins a reply"));
        }
        let reply = read_reply_id(input)?;
        let format = read_format(input)?;
        let idle_seconds = input.varint_u32()?;
        let continues = read_number(input)?;
        let take_over = input.flag()?;
        let ReplyOptions { estimator, metadata, .. } =
            ReplyOptions::from_chunks(read_chunks(input, base, locations)?.iter());
        let chunks = read_chunks(input, base, locations)?.iter().collect();
        Ok(BeginReply {
            reply,
            format,
            estimator,
            metadata,
            idle_seconds,
            continues,
            chunks,
            take_over,
            write,
            rescue: None,
        })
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
        let reply = read_reply_id(input)?;
        let begun = read_number(input)?;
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

fn read_chunks(
    input: &mut Reader,
    base: FrameLocation,
    locations: &mut Vec<Location>,
) -> Result<Chunks, CodecError> {
    let (chunks, location) = Chunks::read_from(input, base)?;
    locations.push(location);
    Ok(chunks)
}
