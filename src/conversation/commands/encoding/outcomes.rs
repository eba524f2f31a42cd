//! Encodes outcomes, which the leader sends to the node that received the request.

use bytes::Bytes;

use crate::codec::{CodecError, Reader, Writer, read_list, read_some, write_list, write_some};
use crate::commands::outcome::{Outcome, Written};
use crate::record::checkpoints::CheckpointCursor;
use crate::record::description::{Description, Status};
use crate::record::origin::Uncopied;
use crate::record::queue::QueueState;
use crate::record::rejection::{QueueRejection, Rejection};
use crate::replies::ReplyInfo;
use crate::replies::codec::{read_reply_id, read_status, write_reply_id};

const FORMAT: u8 = 1;

const SETTLED: u8 = 0;
const APPENDED: u8 = 1;
const COMPACTED: u8 = 2;
const TOMBSTONED: u8 = 3;
const REJECTED: u8 = 4;
const WATERMARKS_MOVED: u8 = 5;
const RESTORED: u8 = 6;
const TRIMMED: u8 = 7;
const SETTLED_OF_GENERATION: u8 = 8;
const WRITTEN: u8 = 9;
const ERASED: u8 = 10;
const REDACTED: u8 = 11;
const REWOUND: u8 = 12;
const PINNED: u8 = 13;
const UNPINNED: u8 = 14;
const FILLED: u8 = 15;
const ENDED: u8 = 16;
const ERASURES_DONE: u8 = 17;
const PINNED_BY_NUMBER: u8 = 18;
const REPLIED: u8 = 48;
const CHUNKS: u8 = 49;
const BEGUN: u8 = 50;
const QUEUED: u8 = 72;
const CHECKPOINTED: u8 = 80;

const NOT_FOUND: u8 = 0;
const CONFLICT: u8 = 1;
const IS_TOMBSTONED: u8 = 2;
const IDEMPOTENCY_CONFLICT: u8 = 3;
const INVALID_RANGE: u8 = 4;
const TOO_MANY_SUMMARIES: u8 = 5;
const TOO_MANY_KEYS: u8 = 6;
const INVALID_METADATA: u8 = 7;
const PRECONDITION_FAILED: u8 = 8;
const ERASED_LATELY: u8 = 9;
const EVENT_ID_TAKEN: u8 = 10;
const CONVERSATION_EXISTS: u8 = 11;
const TOO_MANY_PINS: u8 = 12;
const BEING_COPIED: u8 = 13;
const ERASED_SINCE: u8 = 14;
const MOVED_ON: u8 = 15;
const STALE_SUMMARY: u8 = 40;
const REPLYING: u8 = 48;
const REPLY_ENDED: u8 = 49;
const TAKEN_OVER: u8 = 50;
const CHUNK_GAP: u8 = 51;
const NO_SUCH_REPLY: u8 = 52;
const TOO_MANY_REPLIES: u8 = 53;
const STOP_FIRST: u8 = 54;
const STALE_CHECKPOINTS: u8 = 80;
const TOO_MANY_CHECKPOINTS: u8 = 81;
const TAKE_FIRST: u8 = 72;
/// Followed by the position in [`OF_QUEUES`].
const OF_QUEUE: u8 = 73;

const OF_QUEUES: [QueueRejection; 7] = {
    use QueueRejection::{AwaitsResults, Full, IdTaken, Joined, Unknown, UnsavedOutput, WouldRewind};
    [Full, IdTaken, Unknown, Joined, AwaitsResults, WouldRewind, UnsavedOutput]
};

impl Outcome {
    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new(FORMAT, 64);
        match self {
            Outcome::Settled { created, changed, description } => {
                let is_of_generation = has_generation(description);
                out.u8(if is_of_generation { SETTLED_OF_GENERATION } else { SETTLED });
                out.flag(*created);
                out.flag(*changed);
                write_description(&mut out, description);
                if is_of_generation {
                    write_generation(&mut out, description);
                }
            }
            Outcome::Appended { first_seq, last_seq, version, token_counts, deduped } => {
                out.u8(APPENDED);
                out.varint(*first_seq);
                out.varint(*last_seq);
                out.varint(*version);
                out.flag(*deduped);
                out.count(token_counts.len());
                token_counts.iter().for_each(|count| out.varint((*count).into()));
            }
            Outcome::Compacted { version } => {
                out.u8(COMPACTED);
                out.varint(*version);
            }
            Outcome::Tombstoned { changed } => {
                out.u8(TOMBSTONED);
                out.flag(*changed);
            }
            Outcome::WatermarksMoved { moved } => {
                out.u8(WATERMARKS_MOVED);
                out.varint((*moved).into());
            }
            Outcome::Trimmed { events } => {
                out.u8(TRIMMED);
                out.varint(*events);
            }
            Outcome::Restored { version } => {
                out.u8(RESTORED);
                out.varint(*version);
            }
            Outcome::Written(written) => {
                out.u8(WRITTEN);
                write_written(&mut out, written);
            }
            Outcome::Checkpointed(cursor) => {
                out.u8(CHECKPOINTED);
                out.fixed_u64(cursor.epoch);
                out.varint(cursor.number);
            }
            Outcome::Erased { index } => {
                out.u8(ERASED);
                out.varint(*index);
            }
            Outcome::Redacted { index, version, summaries } => {
                out.u8(REDACTED);
                out.varint(*index);
                out.varint(*version);
                write_ranges(&mut out, summaries);
            }
            Outcome::Rewound { version, from_seq, to_seq, earlier } => {
                out.u8(REWOUND);
                [version, from_seq, to_seq].into_iter().for_each(|number| out.varint(*number));
                write_ranges(&mut out, earlier);
            }
            Outcome::Pinned { version, number, first_pin } => {
                let is_first_known = *first_pin > 0;
                out.u8(if is_first_known { PINNED_BY_NUMBER } else { PINNED });
                out.varint(*version);
                out.varint(*number);
                if is_first_known {
                    out.varint(*first_pin);
                }
            }
            Outcome::Unpinned { left } => {
                out.u8(UNPINNED);
                out.varint((*left).into());
            }
            Outcome::Filled(uncopied) => {
                out.u8(FILLED);
                uncopied.write_to(&mut out);
            }
            Outcome::Ended { conversations } => {
                out.u8(ENDED);
                out.varint((*conversations).into());
            }
            Outcome::ErasuresDone { erasures } => {
                out.u8(ERASURES_DONE);
                out.varint((*erasures).into());
            }
            Outcome::Replied { reply, changed } => {
                out.u8(REPLIED);
                reply.write_to(&mut out);
                out.flag(*changed);
            }
            Outcome::Begun { reply, written } => {
                out.u8(BEGUN);
                reply.write_to(&mut out);
                write_written(&mut out, written);
            }
            Outcome::Chunks(results) => {
                out.u8(CHUNKS);
                write_list(&mut out, results, |out, result| {
                    out.u8(result.as_ref().map_or(0, |(_, queued)| if *queued == 0 { 1 } else { 2 }));
                    match result {
                        Ok((next, 0)) => out.varint(*next),
                        Ok((next, queued)) => {
                            [*next, u64::from(*queued)].into_iter().for_each(|it| out.varint(it))
                        }
                        Err(rejection) => write_rejection(out, rejection),
                    }
                });
            }
            Outcome::Queued { number, version, state, changed } => {
                out.u8(QUEUED);
                out.varint(*number);
                out.varint(*version);
                QueueState::write_to(*state, &mut out);
                out.flag(*changed);
            }
            Outcome::Rejected(rejection) => {
                out.u8(REJECTED);
                write_rejection(&mut out, rejection);
            }
        }
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<Outcome, CodecError> {
        let mut input = Reader::new(bytes, FORMAT)?;
        let outcome = match input.u8()? {
            SETTLED => Outcome::Settled {
                created: input.flag()?,
                changed: input.flag()?,
                description: read_description(&mut input)?,
            },
            SETTLED_OF_GENERATION => Outcome::Settled {
                created: input.flag()?,
                changed: input.flag()?,
                description: read_description_of_generation(&mut input)?,
            },
            APPENDED => read_appended(&mut input)?,
            COMPACTED => Outcome::Compacted { version: input.varint()? },
            TOMBSTONED => Outcome::Tombstoned { changed: input.flag()? },
            WATERMARKS_MOVED => Outcome::WatermarksMoved { moved: input.varint_u32()? },
            TRIMMED => Outcome::Trimmed { events: input.varint()? },
            RESTORED => Outcome::Restored { version: input.varint()? },
            WRITTEN => Outcome::Written(read_written(&mut input)?),
            CHECKPOINTED => {
                Outcome::Checkpointed(CheckpointCursor { epoch: input.fixed_u64()?, number: input.varint()? })
            }
            ERASED => Outcome::Erased { index: input.varint()? },
            REDACTED => Outcome::Redacted {
                index: input.varint()?,
                version: input.varint()?,
                summaries: read_ranges(&mut input)?,
            },
            REWOUND => Outcome::Rewound {
                version: input.varint()?,
                from_seq: input.varint()?,
                to_seq: input.varint()?,
                earlier: read_ranges(&mut input)?,
            },
            PINNED => Outcome::Pinned { version: input.varint()?, number: input.varint()?, first_pin: 0 },
            PINNED_BY_NUMBER => Outcome::Pinned {
                version: input.varint()?,
                number: input.varint()?,
                first_pin: input.varint()?,
            },
            UNPINNED => Outcome::Unpinned { left: input.varint_u32()? },
            FILLED => Outcome::Filled(Uncopied::read_from(&mut input)?),
            ENDED => Outcome::Ended { conversations: input.varint_u32()? },
            ERASURES_DONE => Outcome::ErasuresDone { erasures: input.varint_u32()? },
            REPLIED => Outcome::Replied {
                reply: Box::new(ReplyInfo::read_from(&mut input)?),
                changed: input.flag()?,
            },
            BEGUN => Outcome::Begun {
                reply: Box::new(ReplyInfo::read_from(&mut input)?),
                written: read_written(&mut input)?,
            },
            CHUNKS => Outcome::Chunks(read_list(&mut input, |input| {
                Ok(match input.u8()? {
                    0 => Err(read_rejection(input)?),
                    1 => Ok((input.varint()?, 0)),
                    2 => Ok((input.varint()?, input.varint_u32()?)),
                    _ => return Err(CodecError::Invalid("flag")),
                })
            })?),
            QUEUED => Outcome::Queued {
                number: input.varint()?,
                version: input.varint()?,
                state: QueueState::read_from(&mut input)?,
                changed: input.flag()?,
            },
            REJECTED => Outcome::Rejected(read_rejection(&mut input)?),
            other => return Err(CodecError::UnknownOrdinal { what: "outcome", value: other.into() }),
        };
        input.expect_end()?;
        Ok(outcome)
    }
}

fn read_appended(input: &mut Reader) -> Result<Outcome, CodecError> {
    let first_seq = input.varint()?;
    let last_seq = input.varint()?;
    let version = input.varint()?;
    let deduped = input.flag()?;
    let count = input.count()?;
    let token_counts = (0..count).map(|_| input.varint_u32()).collect::<Result<_, _>>()?;
    Ok(Outcome::Appended { first_seq, last_seq, version, token_counts, deduped })
}

fn write_written(out: &mut Writer, written: &Written) {
    let Written { seqs, token_counts, version, created, deduped } = written;
    out.varint(*version);
    out.flag(*created);
    out.flag(*deduped);
    out.count(seqs.len());
    seqs.iter().for_each(|seq| out.varint(*seq));
    out.count(token_counts.len());
    token_counts.iter().for_each(|count| out.varint((*count).into()));
}

fn read_written(input: &mut Reader) -> Result<Written, CodecError> {
    let version = input.varint()?;
    let created = input.flag()?;
    let deduped = input.flag()?;
    let count = input.count()?;
    let seqs = (0..count).map(|_| input.varint()).collect::<Result<_, _>>()?;
    let count = input.count()?;
    let token_counts = (0..count).map(|_| input.varint_u32()).collect::<Result<_, _>>()?;
    Ok(Written { seqs, token_counts, version, created, deduped })
}

fn write_ranges(out: &mut Writer, ranges: &[(u64, u64)]) {
    out.count(ranges.len());
    for (from_seq, to_seq) in ranges {
        out.varint(*from_seq);
        out.varint(*to_seq);
    }
}

fn read_ranges(input: &mut Reader) -> Result<Vec<(u64, u64)>, CodecError> {
    let count = input.count()?;
    (0..count).map(|_| Ok((input.varint()?, input.varint()?))).collect()
}

/// Whether a description has fields that only later versions know.
fn has_generation(description: &Description) -> bool {
    let Description { first_version, expires_at_ms, expires_after_ms, .. } = description;
    *first_version > 0 || expires_at_ms.is_some() || expires_after_ms.is_some()
}

fn write_generation(out: &mut Writer, description: &Description) {
    out.varint(description.first_version);
    write_some(out, &description.expires_at_ms, |out, at_ms| out.varint(*at_ms));
    write_some(out, &description.expires_after_ms, |out, after_ms| out.varint(*after_ms));
}

fn read_description_of_generation(input: &mut Reader) -> Result<Description, CodecError> {
    let description = read_description(input)?;
    Ok(Description {
        first_version: input.varint()?,
        expires_at_ms: read_some(input, Reader::varint)?,
        expires_after_ms: read_some(input, Reader::varint)?,
        ..description
    })
}

fn write_description(out: &mut Writer, description: &Description) {
    out.varint(description.token_budget);
    out.fixed_u64(description.trigger_ratio.to_bits());
    out.bytes(&description.policy);
    out.bytes(&description.metadata);
    out.flag(description.status == Status::Tombstoned);
    out.varint(description.version);
    out.varint(description.last_seq);
    out.varint(description.created_at_ms);
    out.varint(description.updated_at_ms);
}

fn read_description(input: &mut Reader) -> Result<Description, CodecError> {
    Ok(Description {
        token_budget: input.varint()?,
        trigger_ratio: f64::from_bits(input.fixed_u64()?),
        policy: input.bytes()?,
        metadata: input.bytes()?,
        status: if input.flag()? { Status::Tombstoned } else { Status::Active },
        version: input.varint()?,
        last_seq: input.varint()?,
        created_at_ms: input.varint()?,
        updated_at_ms: input.varint()?,
        first_version: 0,
        expires_at_ms: None,
        expires_after_ms: None,
        is_replying: false,
        retention: None,
        queue: None,
        losses: None,
        due_since_ms: None,
    })
}

fn write_rejection(out: &mut Writer, rejection: &Rejection) {
    match rejection {
        Rejection::NotFound => out.u8(NOT_FOUND),
        Rejection::Conflict { expected, current } => {
            out.u8(CONFLICT);
            out.varint(*expected);
            out.varint(*current);
        }
        Rejection::Tombstoned => out.u8(IS_TOMBSTONED),
        Rejection::IdempotencyConflict => out.u8(IDEMPOTENCY_CONFLICT),
        Rejection::InvalidRange { message, covering } => {
            out.u8(INVALID_RANGE);
            out.bytes(message.as_bytes());
            out.flag(covering.is_some());
            if let Some((from, to)) = covering {
                out.varint(*from);
                out.varint(*to);
            }
        }
        Rejection::StaleCheckpoints => out.u8(STALE_CHECKPOINTS),
        Rejection::TooManyCheckpoints => out.u8(TOO_MANY_CHECKPOINTS),
        Rejection::TooManySummaries => out.u8(TOO_MANY_SUMMARIES),
        Rejection::StaleSummary => out.u8(STALE_SUMMARY),
        Rejection::TooManyKeys { retry_after_ms } => {
            out.u8(TOO_MANY_KEYS);
            out.varint(*retry_after_ms);
        }
        Rejection::InvalidMetadata { message } => {
            out.u8(INVALID_METADATA);
            out.bytes(message.as_bytes());
        }
        Rejection::PreconditionFailed { current } => {
            out.u8(PRECONDITION_FAILED);
            write_some(out, current, |out, current| out.varint(*current));
        }
        Rejection::Erased { retry_after_ms } => {
            out.u8(ERASED_LATELY);
            out.varint(*retry_after_ms);
        }
        Rejection::ErasedSince => out.u8(ERASED_SINCE),
        Rejection::MovedOn { current, rewritten } => {
            out.u8(MOVED_ON);
            out.varint(*current);
            out.flag(*rewritten);
        }
        Rejection::EventIdTaken { seq } => {
            out.u8(EVENT_ID_TAKEN);
            out.varint(*seq);
        }
        Rejection::ConversationExists => out.u8(CONVERSATION_EXISTS),
        Rejection::TooManyPins => out.u8(TOO_MANY_PINS),
        Rejection::BeingCopied => out.u8(BEING_COPIED),
        Rejection::Replying { replies } => {
            out.u8(REPLYING);
            write_list(out, replies, write_reply_id);
        }
        Rejection::StopFirst { replies, version } => {
            out.u8(STOP_FIRST);
            write_list(out, replies, write_reply_id);
            out.varint(*version);
        }
        Rejection::ReplyEnded { status } => out.raw(&[REPLY_ENDED, *status as u8]),
        Rejection::TakenOver => out.u8(TAKEN_OVER),
        Rejection::ChunkGap { next } => {
            out.u8(CHUNK_GAP);
            out.varint(*next);
        }
        Rejection::NoSuchReply => out.u8(NO_SUCH_REPLY),
        Rejection::TooManyReplies => out.u8(TOO_MANY_REPLIES),
        Rejection::Queue(QueueRejection::TakeFirst { version }) => {
            out.u8(TAKE_FIRST);
            out.varint(*version);
        }
        Rejection::Queue(why) => {
            out.raw(&[OF_QUEUE, OF_QUEUES.iter().take_while(|it| *it != why).count() as u8])
        }
    }
}

fn read_rejection(input: &mut Reader) -> Result<Rejection, CodecError> {
    Ok(match input.u8()? {
        NOT_FOUND => Rejection::NotFound,
        CONFLICT => Rejection::Conflict { expected: input.varint()?, current: input.varint()? },
        IS_TOMBSTONED => Rejection::Tombstoned,
        IDEMPOTENCY_CONFLICT => Rejection::IdempotencyConflict,
        INVALID_RANGE => Rejection::InvalidRange {
            message: input.text()?.to_owned(),
            covering: if input.flag()? { Some((input.varint()?, input.varint()?)) } else { None },
        },
        STALE_CHECKPOINTS => Rejection::StaleCheckpoints,
        TOO_MANY_CHECKPOINTS => Rejection::TooManyCheckpoints,
        TOO_MANY_SUMMARIES => Rejection::TooManySummaries,
        STALE_SUMMARY => Rejection::StaleSummary,
        TOO_MANY_KEYS => Rejection::TooManyKeys { retry_after_ms: input.varint()? },
        INVALID_METADATA => Rejection::InvalidMetadata { message: input.text()?.to_owned() },
        PRECONDITION_FAILED => Rejection::PreconditionFailed { current: read_some(input, Reader::varint)? },
        ERASED_LATELY => Rejection::Erased { retry_after_ms: input.varint()? },
        ERASED_SINCE => Rejection::ErasedSince,
        MOVED_ON => Rejection::MovedOn { current: input.varint()?, rewritten: input.flag()? },
        EVENT_ID_TAKEN => Rejection::EventIdTaken { seq: input.varint()? },
        CONVERSATION_EXISTS => Rejection::ConversationExists,
        TOO_MANY_PINS => Rejection::TooManyPins,
        BEING_COPIED => Rejection::BeingCopied,
        REPLYING => Rejection::Replying { replies: read_list(input, read_reply_id)? },
        STOP_FIRST => {
            Rejection::StopFirst { replies: read_list(input, read_reply_id)?, version: input.varint()? }
        }
        REPLY_ENDED => Rejection::ReplyEnded { status: read_status(input)? },
        TAKEN_OVER => Rejection::TakenOver,
        CHUNK_GAP => Rejection::ChunkGap { next: input.varint()? },
        NO_SUCH_REPLY => Rejection::NoSuchReply,
        TOO_MANY_REPLIES => Rejection::TooManyReplies,
        TAKE_FIRST => QueueRejection::TakeFirst { version: input.varint()? }.into(),
        OF_QUEUE => Rejection::Queue(
            *OF_QUEUES.get(usize::from(input.u8()?)).ok_or(CodecError::Invalid("rejection"))?,
        ),
        other => return Err(CodecError::UnknownOrdinal { what: "rejection", value: other.into() }),
    })
}
