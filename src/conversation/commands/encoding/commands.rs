//! Encodes commands.
//!
//! A command without a guard, whose id and action the first release knew, is written in format 1. All
//! others are in format 2, which has a guard before the action.
//!
//! `Pin`, `Unpin`, `Fork` and `Fill` also refer to a conversation in another group. An empty id means that
//! they identify that conversation by its group or pin instead.
//!
//! Formats 3 to 5 have the layout of format 2, and stand for newer [`Rules`].

use bytes::Bytes;

use crate::ConversationId;
use crate::codec::{CodecError, Reader, Writer, read_list, read_some, write_list, write_some};
use crate::commands::checkpoints::{WriteCheckpoints, read_entries, write_entries};
use crate::commands::command::{Action, Command, Idempotency, Put};
use crate::commands::edit::EditEvent;
use crate::commands::guard::Guard;
use crate::commands::patch_event::PatchEvent;
use crate::commands::queue::TakeQueued;
use crate::commands::redact_quote::RedactQuote;
use crate::commands::replies::{BeginReply, ChangeReply};
use crate::commands::retention_period::RetentionPeriod;
use crate::commands::rules::Rules;
use crate::commands::switch::Switch;
use crate::commands::write::Write;
use crate::commands::{rewind, times};
use crate::fork::{Fill, Fork};
use crate::messages::codec::{FrameLocation, read_messages, read_one_message, write_messages};
use crate::messages::hints::Hints;
use crate::messages::message::{Location, NewMessage};
use crate::policy::{read_policy, read_ratio, write_policy};
use crate::record::annotations::Patches;
use crate::record::obligation::Rescue;
use crate::record::pins::{ForkPin, ForkRef};
use crate::record::queue::Queued;
use crate::record::relations::Relation;
use crate::record::runs::CompactRange;
use crate::record::state::Counted;
use crate::restore::{Restore, RestoredCheckpoints};

const FORMAT: u8 = 1;
/// First byte of a command with a guard, or with an id or an action that the first release does not know.
const FORMAT_GUARDED: u8 = 2;
const FORMAT_OF_PROTOCOL_8: u8 = 3;
const FORMAT_OF_PROTOCOL_15: u8 = 4;
const FORMAT_OF_PROTOCOL_16: u8 = 5;
/// The layout of `FORMAT_OF_PROTOCOL_16`, followed by `latest_clock_ms`. Added in peer protocol 17.
const FORMAT_WITH_CLOCK: u8 = 6;
/// Ends with a flag that says whether the latest clock follows.
const FORMAT_OF_PROTOCOL_18: u8 = 7;
/// The layout of `FORMAT_OF_PROTOCOL_18`.
const FORMAT_OF_PROTOCOL_22: u8 = 8;

const PUT: u8 = 0;
const PATCH_METADATA: u8 = 1;
const APPEND: u8 = 2;
const COMPACT: u8 = 3;
const TOMBSTONE: u8 = 4;
const RESTORE: u8 = 5;
const RESTORE_WITH_KEYS: u8 = 6;
/// The last action of format 1.
const LAST_OF_FORMAT_1: u8 = RESTORE_WITH_KEYS;
const PUT_WITH_TIMES: u8 = 7;
const WRITE: u8 = 8;
const ERASE: u8 = 9;
const REDACT: u8 = 10;
const REWIND: u8 = 11;
const PIN: u8 = 12;
const UNPIN: u8 = 13;
const FORK: u8 = 14;
const FILL: u8 = 15;
const RESTORE_OF_GENERATION: u8 = 16;
const EXPIRE: u8 = 17;
const REDACT_AS_READ: u8 = 18;
const FORK_WITH_SUPERSEDED: u8 = 19;
const RESTORE_AS_RECORDED: u8 = 20;
const REWIND_ONCE: u8 = 32;
const RESTORE_WITH_MANY_RANGES: u8 = 33;
const SUMMARISE: u8 = 40;
const PATCH_UNTOUCHED: u8 = 41;
const BEGIN_REPLY: u8 = 48;
const CHANGE_REPLY: u8 = 49;
/// A write, followed by the layout of `BEGIN_REPLY`.
const WRITE_AND_BEGIN_REPLY: u8 = 50;
const STOP_TURN: u8 = 51;
/// Whether a write follows, the layout of one of the two other begins, and the rescue.
const BEGIN_REPLY_WITH_RESCUE: u8 = 52;
const EXPIRE_LEASE: u8 = 53;
/// The layout of `REDACT`, after an optional `at_version`.
const REDACT_WITH_SUMMARIES: u8 = 55;
const SWITCH: u8 = 56;
const RELATE: u8 = 57;
const PATCH_EVENT: u8 = 58;
const FORK_WITH_LINEAGE: u8 = 59;
/// A restore of part of a conversation whose messages have patched metadata. The patches come first, followed
/// by the tag and the fields of a restore without patches.
const RESTORE_WITH_PATCHES: u8 = 60;
/// The layout of `FORK_WITH_LINEAGE`, for a source with pinned messages.
const FORK_WITH_PINNED: u8 = 61;
const OVERFLOW: u8 = 62;
const SWITCH_TO_NEWEST_REVISION: u8 = 63;
const EDIT: u8 = 64;
const REMOVE_ROUNDS: u8 = 65;
const TAKE_QUEUED: u8 = 72;
const WITHDRAW: u8 = 73;
/// A restored piece that has only queued messages.
const RESTORE_QUEUED: u8 = 74;
/// The layout of `RESTORE_QUEUED`, followed by `interrupted_upto`.
const RESTORE_QUEUED_WITH_INTERRUPTED: u8 = 75;
const WRITE_CHECKPOINTS: u8 = 80;
/// A restore of part of a conversation with checkpoints. They follow the tag and the fields of a restore
/// without checkpoints.
const RESTORE_WITH_CHECKPOINTS: u8 = 81;
const GIVE_UP_SUMMARY: u8 = 104;
const RETAIN: u8 = 105;
const RETAIN_WITH_KEYS: u8 = 112;
const REDACT_QUOTE: u8 = 113;

impl Action {
    fn ordinal(&self) -> u8 {
        match self {
            Action::Put(put) if put.has_times() => PUT_WITH_TIMES,
            Action::Put(_) => PUT,
            Action::PatchMetadata { .. } => PATCH_METADATA,
            Action::PatchUntouched { .. } => PATCH_UNTOUCHED,
            Action::Append { .. } => APPEND,
            Action::Summarise { counted: Counted::AlsoRewinds, .. } => COMPACT,
            Action::Summarise { .. } => SUMMARISE,
            Action::Tombstone => TOMBSTONE,
            Action::Restore(restore) if !restore.queued.is_empty() => match restore.interrupted_upto {
                0 => RESTORE_QUEUED,
                _ => RESTORE_QUEUED_WITH_INTERRUPTED,
            },
            Action::Restore(Restore { recorded: Some(recorded), .. }) => match recorded.counted {
                Counted::AlsoRewinds => RESTORE_AS_RECORDED,
                Counted::Summaries => RESTORE_WITH_MANY_RANGES,
            },
            Action::Restore(restore) if restore.is_of_generation() => RESTORE_OF_GENERATION,
            Action::Restore(Restore { keys: Some(_), .. }) => RESTORE_WITH_KEYS,
            Action::Restore(_) => RESTORE,
            Action::Write(_) => WRITE,
            Action::WriteCheckpoints(_) => WRITE_CHECKPOINTS,
            Action::Erase => ERASE,
            Action::Expire => EXPIRE,
            Action::Redact { ends_summaries: true, .. } => REDACT_WITH_SUMMARIES,
            Action::Redact { at_version: None, .. } => REDACT,
            Action::Redact { .. } => REDACT_AS_READ,
            Action::RedactQuote(_) => REDACT_QUOTE,
            Action::Rewind { counted: Counted::AlsoRewinds, .. } => REWIND,
            Action::Rewind { .. } => REWIND_ONCE,
            Action::Pin { .. } => PIN,
            Action::Unpin(_) => UNPIN,
            Action::Fork(fork) if fork.has_pinned => FORK_WITH_PINNED,
            Action::Fork(fork) if fork.has_lineage() => FORK_WITH_LINEAGE,
            Action::Fork(fork) if fork.superseded.is_empty() => FORK,
            Action::Fork(_) => FORK_WITH_SUPERSEDED,
            Action::Fill(_) => FILL,
            Action::BeginReply(begin) if begin.rescue.is_some() => BEGIN_REPLY_WITH_RESCUE,
            Action::BeginReply(begin) if begin.write.is_some() => WRITE_AND_BEGIN_REPLY,
            Action::BeginReply(_) => BEGIN_REPLY,
            Action::StopTurn => STOP_TURN,
            Action::ExpireLease { .. } => EXPIRE_LEASE,
            Action::ChangeReply(_) => CHANGE_REPLY,
            Action::Switch(switch) if switch.knows_revisions => SWITCH_TO_NEWEST_REVISION,
            Action::Switch(_) => SWITCH,
            Action::Edit(_) => EDIT,
            Action::RemoveRounds { .. } => REMOVE_ROUNDS,
            Action::Relate(_) => RELATE,
            Action::PatchEvent(_) => PATCH_EVENT,
            Action::TakeQueued(_) => TAKE_QUEUED,
            Action::GiveUpSummary { .. } => GIVE_UP_SUMMARY,
            Action::Withdraw { .. } => WITHDRAW,
            Action::Overflow { .. } => OVERFLOW,
            Action::Retain(Some(period)) if !period.keys.is_empty() => RETAIN_WITH_KEYS,
            Action::Retain(_) => RETAIN,
        }
    }

    /// Whether the first release could read it.
    fn fits_format_1(&self) -> bool {
        let lacks_hints = |message: &NewMessage| message.hints == Hints::NONE;
        let is_known = match self {
            Action::Put(put) => put.policy.as_ref().is_none_or(|policy| policy.auto().is_none()),
            Action::Append { messages, .. } => messages.iter().all(lacks_hints),
            Action::Summarise { replacement, .. } => {
                !replacement.is_empty() && replacement.iter().all(lacks_hints)
            }
            Action::Restore(piece) => piece.fits_format_1() && piece.messages().all(lacks_hints),
            _ => true,
        };
        is_known && self.ordinal() <= LAST_OF_FORMAT_1
    }

    /// Writes everything but the ordinal.
    fn write_to(&self, out: &mut Writer) {
        match self {
            Action::Put(put) => {
                put.write_settings_to(out);
                if put.has_times() {
                    times::write_to(put, out);
                }
            }
            Action::PatchMetadata { patch } | Action::PatchUntouched { patch } => out.bytes(patch),
            Action::Append { messages, idempotency, if_version } => {
                out.optional(*if_version);
                write_some(out, idempotency, write_idempotency);
                write_messages(out, messages);
            }
            Action::Summarise { range, replacement, if_version, read_version, counted } => {
                if *counted == Counted::Summaries {
                    write_some(out, read_version, |out, version| out.varint(*version));
                }
                out.optional(*if_version);
                out.optional(range.from);
                out.optional(range.to);
                write_messages(out, replacement);
            }
            Action::Restore(Restore { after, queued, interrupted_upto, .. }) if !queued.is_empty() => {
                out.optional(*after);
                write_list(out, queued, |out, queued| queued.write_to(out));
                if *interrupted_upto > 0 {
                    out.varint(*interrupted_upto);
                }
            }
            Action::Restore(restore) => restore.write(out),
            Action::Write(write) => write.write_to(out),
            Action::WriteCheckpoints(change) => change.write_to(out),
            Action::Redact { seq, placeholder, at_version, ends_summaries } => {
                if *ends_summaries {
                    out.optional(*at_version);
                } else if let Some(version) = at_version {
                    out.varint(*version);
                }
                out.varint(*seq);
                write_messages(out, std::slice::from_ref(placeholder));
            }
            Action::RedactQuote(quote) => quote.write_to(out),
            Action::Rewind { to_seq, idempotency, counted } => {
                out.varint(rewind::encoded(*to_seq));
                if *counted == Counted::Summaries {
                    write_some(out, idempotency, write_idempotency);
                }
            }
            Action::Pin { fork, at_seq } => {
                fork.write_to(out);
                out.varint(*at_seq);
            }
            Action::Unpin(pin) => pin.write_to(out),
            Action::Fork(fork) => fork.write_to(out),
            Action::Fill(fill) => fill.write_to(out),
            Action::BeginReply(begin) => match begin.rescue {
                None => begin.write_to(out),
                Some(rescue) => {
                    out.flag(begin.write.is_some());
                    begin.write_to(out);
                    rescue.write_to(out);
                }
            },
            Action::ExpireLease { begun } => out.varint(*begun),
            Action::ChangeReply(change) => change.write_to(out),
            Action::Switch(switch) => switch.write_to(out),
            Action::Edit(edit) => edit.write_to(out),
            Action::RemoveRounds { from_seq, to_seq } => {
                out.varint(*from_seq);
                out.varint(*to_seq);
            }
            Action::GiveUpSummary { lost: (len, crc), placeholder } => {
                out.varint((*len).into());
                out.varint((*crc).into());
                write_messages(out, std::slice::from_ref(placeholder));
            }
            Action::Relate(relation) => relation.write_to(out),
            Action::PatchEvent(change) => change.write_to(out),
            Action::TakeQueued(take) => take.write_to(out),
            Action::Withdraw { number } => out.varint(*number),
            Action::Retain(period) => write_some(out, period, |out, period| period.write_to(out)),
            Action::Overflow { max_tokens } => out.varint(*max_tokens),
            Action::Tombstone | Action::Erase | Action::Expire | Action::StopTurn => {}
        }
    }

    /// Reads the action with this ordinal. Adds the location of every message body to `locations`.
    fn read_from(
        input: &mut Reader,
        ordinal: u8,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<Action, CodecError> {
        Ok(match ordinal {
            PUT => Action::Put(Put::read_settings_from(input)?),
            PUT_WITH_TIMES => Action::Put(times::read_from(input)?),
            PATCH_METADATA => Action::PatchMetadata { patch: input.bytes()? },
            PATCH_UNTOUCHED => Action::PatchUntouched { patch: input.bytes()? },
            APPEND => Action::Append {
                if_version: input.optional()?,
                idempotency: read_some(input, read_idempotency)?,
                messages: read_messages(input, base, locations)?,
            },
            COMPACT | SUMMARISE => Action::Summarise {
                counted: if ordinal == COMPACT { Counted::AlsoRewinds } else { Counted::Summaries },
                read_version: if ordinal == COMPACT { None } else { read_some(input, Reader::varint)? },
                if_version: input.optional()?,
                range: CompactRange { from: input.optional()?, to: input.optional()? },
                replacement: read_messages(input, base, locations)?,
            },
            TOMBSTONE => Action::Tombstone,
            RESTORE => Action::Restore(Restore::read(input, false, base, locations)?),
            RESTORE_WITH_KEYS => Action::Restore(Restore::read(input, true, base, locations)?),
            RESTORE_OF_GENERATION => Action::Restore(Restore::read_of_generation(input, base, locations)?),
            RESTORE_AS_RECORDED | RESTORE_WITH_MANY_RANGES => {
                let counted =
                    if ordinal == RESTORE_AS_RECORDED { Counted::AlsoRewinds } else { Counted::Summaries };
                Action::Restore(Restore::read_as_recorded(input, counted, base, locations)?)
            }
            WRITE => Action::Write(Box::new(Write::read_from(input, base, locations)?)),
            WRITE_CHECKPOINTS => {
                Action::WriteCheckpoints(Box::new(WriteCheckpoints::read_from(input, base, locations)?))
            }
            RESTORE_WITH_CHECKPOINTS => {
                let ordinal = input.u8()?;
                let is_plain = ordinal <= RESTORE_WITH_MANY_RANGES;
                let piece = is_plain.then(|| Action::read_from(input, ordinal, base, locations));
                let Some(Action::Restore(piece)) = piece.transpose()? else {
                    return Err(CodecError::Invalid("piece with checkpoints"));
                };
                let is_reset = input.flag()?;
                let entries = read_entries(input, base, locations)?;
                Action::Restore(Restore {
                    checkpoints: Some(RestoredCheckpoints { is_reset, entries }),
                    ..piece
                })
            }
            ERASE => Action::Erase,
            EXPIRE => Action::Expire,
            REDACT | REDACT_AS_READ | REDACT_WITH_SUMMARIES => Action::Redact {
                ends_summaries: ordinal == REDACT_WITH_SUMMARIES,
                at_version: match ordinal {
                    REDACT => None,
                    REDACT_AS_READ => Some(input.varint()?),
                    _ => input.optional()?,
                },
                seq: input.varint()?,
                placeholder: read_one_message(input, base, locations)?,
            },
            REDACT_QUOTE => Action::RedactQuote(RedactQuote::read_from(input, base, locations)?),
            GIVE_UP_SUMMARY => Action::GiveUpSummary {
                lost: (input.varint_u32()?, input.varint_u32()?),
                placeholder: read_one_message(input, base, locations)?,
            },
            REWIND | REWIND_ONCE => Action::Rewind {
                counted: if ordinal == REWIND { Counted::AlsoRewinds } else { Counted::Summaries },
                to_seq: rewind::decoded(input.varint()?),
                idempotency: if ordinal == REWIND { None } else { read_some(input, read_idempotency)? },
            },
            PIN => Action::Pin { fork: ForkRef::read_from(input)?, at_seq: input.varint()? },
            UNPIN => Action::Unpin(ForkPin::read_from(input)?),
            FORK | FORK_WITH_SUPERSEDED | FORK_WITH_LINEAGE | FORK_WITH_PINNED => {
                let has_superseded = ordinal != FORK;
                let has_lineage = ordinal >= FORK_WITH_LINEAGE;
                let fork = Fork::read_from(input, has_superseded, has_lineage, base, locations)?;
                Action::Fork(Box::new(Fork { has_pinned: ordinal == FORK_WITH_PINNED, ..fork }))
            }
            FILL => Action::Fill(Fill::read_from(input, base, locations)?),
            BEGIN_REPLY | WRITE_AND_BEGIN_REPLY => {
                let has_write = ordinal == WRITE_AND_BEGIN_REPLY;
                Action::BeginReply(Box::new(BeginReply::read_from(input, has_write, base, locations)?))
            }
            BEGIN_REPLY_WITH_RESCUE => {
                let has_write = input.flag()?;
                let begin = BeginReply::read_from(input, has_write, base, locations)?;
                Action::BeginReply(Box::new(BeginReply { rescue: Some(Rescue::read_from(input)?), ..begin }))
            }
            STOP_TURN => Action::StopTurn,
            EXPIRE_LEASE => Action::ExpireLease { begun: input.varint()? },
            CHANGE_REPLY => Action::ChangeReply(Box::new(ChangeReply::read_from(input, base, locations)?)),
            SWITCH | SWITCH_TO_NEWEST_REVISION => {
                Action::Switch(Switch::read_from(input, ordinal != SWITCH, base, locations)?)
            }
            EDIT => Action::Edit(Box::new(EditEvent::read_from(input, base, locations)?)),
            REMOVE_ROUNDS => Action::RemoveRounds { from_seq: input.varint()?, to_seq: input.varint()? },
            RELATE => Action::Relate(Relation::read_from(input)?),
            PATCH_EVENT => Action::PatchEvent(PatchEvent::read_from(input)?),
            TAKE_QUEUED => Action::TakeQueued(TakeQueued::read_from(input)?),
            RETAIN | RETAIN_WITH_KEYS => Action::Retain(read_some(input, |input| {
                RetentionPeriod::read_from(input, ordinal != RETAIN)
            })?),
            WITHDRAW => Action::Withdraw { number: input.varint()? },
            RESTORE_QUEUED | RESTORE_QUEUED_WITH_INTERRUPTED => {
                let after = input.optional()?;
                let read = read_list(input, |input| Queued::read_from(input, base))?;
                locations.extend(read.iter().map(|(_, location)| *location));
                let queued = read.into_iter().map(|(queued, _)| queued).collect();
                let interrupted_upto = if ordinal == RESTORE_QUEUED { 0 } else { input.varint()? };
                Action::Restore(Restore { after, queued, interrupted_upto, ..Restore::default() })
            }
            OVERFLOW => Action::Overflow { max_tokens: input.varint()? },
            RESTORE_WITH_PATCHES => {
                let patches = Patches::read_from(input)?;
                let ordinal = input.u8()?;
                let is_piece = ordinal != RESTORE_WITH_PATCHES;
                match is_piece.then(|| Action::read_from(input, ordinal, base, locations)).transpose()? {
                    Some(Action::Restore(piece)) => Action::Restore(Restore { patches, ..piece }),
                    _ => return Err(CodecError::Invalid("piece with patches")),
                }
            }
            other => return Err(CodecError::UnknownOrdinal { what: "action", value: other.into() }),
        })
    }
}

impl Command {
    /// Encodes the command for the log. Copies each body once and computes its checksum.
    pub fn encode(&self) -> Bytes {
        let is_plain = self.guard.is_empty() && self.id.is_plain() && self.action.fits_format_1();
        let format = match self.rules {
            Rules::Protocol22 => FORMAT_OF_PROTOCOL_22,
            Rules::Protocol18 => FORMAT_OF_PROTOCOL_18,
            _ if self.latest_clock_ms.is_some() => FORMAT_WITH_CLOCK,
            Rules::Protocol16 => FORMAT_OF_PROTOCOL_16,
            Rules::Protocol15 => FORMAT_OF_PROTOCOL_15,
            Rules::Protocol8 => FORMAT_OF_PROTOCOL_8,
            Rules::Protocol7 if is_plain => FORMAT,
            Rules::Protocol7 => FORMAT_GUARDED,
        };
        let mut out = Writer::new(format, self.encoded_capacity());
        out.bytes(self.id.as_str().as_bytes());
        out.varint(self.now_ms);
        if format != FORMAT {
            self.guard.write_to(&mut out);
        }
        if let Action::Restore(Restore { patches, .. }) = &self.action
            && !patches.is_empty()
        {
            out.u8(RESTORE_WITH_PATCHES);
            patches.write_to(&mut out);
        }
        let checkpoints = match &self.action {
            Action::Restore(piece) => piece.checkpoints.as_ref(),
            _ => None,
        };
        if checkpoints.is_some() {
            out.u8(RESTORE_WITH_CHECKPOINTS);
        }
        out.u8(self.action.ordinal());
        self.action.write_to(&mut out);
        if let Some(RestoredCheckpoints { is_reset, entries }) = checkpoints {
            out.flag(*is_reset);
            write_entries(&mut out, entries);
        }
        if format >= FORMAT_OF_PROTOCOL_18 {
            out.flag(self.latest_clock_ms.is_some());
        }
        if let Some(latest_ms) = self.latest_clock_ms {
            out.varint(latest_ms);
        }
        out.finish()
    }

    /// The conversation that an encoded command names. `None` for other entries of a log.
    pub fn id_of(encoded: &Bytes) -> Option<ConversationId> {
        let (mut input, _) = Reader::up_to(encoded.clone(), FORMAT_OF_PROTOCOL_22).ok()?;
        input.id().ok()
    }

    /// Whether an encoded entry begins a reply. Reads only the first bytes, since this is checked for every
    /// write.
    pub fn begins_reply(encoded: &Bytes) -> bool {
        let ordinal = || {
            let (mut input, _) = Reader::up_to(encoded.clone(), FORMAT_OF_PROTOCOL_22)?;
            let _id = input.bytes()?;
            let _now_ms = input.varint()?;
            let _guard = Guard::read_from(&mut input)?;
            input.u8()
        };
        matches!(encoded.first(), Some(&(FORMAT_GUARDED..=FORMAT_OF_PROTOCOL_22)))
            && matches!(ordinal(), Ok(BEGIN_REPLY | WRITE_AND_BEGIN_REPLY | BEGIN_REPLY_WITH_RESCUE))
    }

    /// Reads a command back. `base` is where its encoding begins in the journal. Also returns the location of
    /// every message body, in order.
    pub fn decode(bytes: Bytes, base: FrameLocation) -> Result<(Command, Vec<Location>), CodecError> {
        let (mut input, format) = Reader::up_to(bytes, FORMAT_OF_PROTOCOL_22)?;
        let mut locations = Vec::new();
        let id = input.id()?;
        let now_ms = input.varint()?;
        let guard = if format == FORMAT { Guard::default() } else { Guard::read_from(&mut input)? };
        let ordinal = input.u8()?;
        if format == FORMAT && ordinal > LAST_OF_FORMAT_1 {
            return Err(CodecError::UnknownOrdinal { what: "action", value: ordinal.into() });
        }
        let action = Action::read_from(&mut input, ordinal, base, &mut locations)?;
        let has_clock = format == FORMAT_WITH_CLOCK || format >= FORMAT_OF_PROTOCOL_18 && input.flag()?;
        let latest_clock_ms = has_clock.then(|| input.varint()).transpose()?;
        input.expect_end()?;
        let rules = match format {
            FORMAT_OF_PROTOCOL_22 => Rules::Protocol22,
            FORMAT_OF_PROTOCOL_18 => Rules::Protocol18,
            FORMAT_OF_PROTOCOL_16 | FORMAT_WITH_CLOCK => Rules::Protocol16,
            FORMAT_OF_PROTOCOL_15 => Rules::Protocol15,
            FORMAT_OF_PROTOCOL_8 => Rules::Protocol8,
            _ => Rules::Protocol7,
        };
        if guard.stopped_at.is_some() && rules == Rules::Protocol7 {
            return Err(CodecError::Invalid("flag"));
        }
        Ok((Command { id, now_ms, guard, action, rules, latest_clock_ms }, locations))
    }

    /// Enough for a command whose messages have a few parts each.
    fn encoded_capacity(&self) -> usize {
        let mut bytes = self.id.as_str().len() + 64;
        self.action.visit_bodies(|body| bytes += body.len() + 48);
        bytes.max(128)
    }
}

impl Put {
    /// Writes the settings and the metadata.
    pub(crate) fn write_settings_to(&self, out: &mut Writer) {
        write_some(out, &self.token_budget, |out, budget| out.varint(*budget));
        write_some(out, &self.trigger_ratio, |out, ratio| out.fixed_u64(ratio.to_bits()));
        write_some(out, &self.policy, write_policy);
        write_some(out, &self.metadata, |out, metadata| out.bytes(metadata));
    }

    pub(crate) fn read_settings_from(input: &mut Reader) -> Result<Put, CodecError> {
        Ok(Put {
            token_budget: read_some(input, Reader::varint)?,
            trigger_ratio: read_some(input, read_ratio)?,
            policy: read_some(input, read_policy)?,
            metadata: read_some(input, Reader::bytes)?,
            ..Put::default()
        })
    }
}

pub(crate) fn write_idempotency(out: &mut Writer, idempotency: &Idempotency) {
    out.raw(&idempotency.key);
    out.raw(&idempotency.body);
}

pub(crate) fn read_idempotency(input: &mut Reader) -> Result<Idempotency, CodecError> {
    Ok(Idempotency { key: input.digest()?, body: input.digest()? })
}
