//! Encodes commands.
//!
//! Each message body is one contiguous range of bytes. So the location of the command gives the location of
//! each body.
//!
//! A command without a guard, whose id and action the first release knew, is still written in format 1, byte
//! for byte. All others are in format 2, which has a guard before the action. So are compactions that take
//! events out of the window: older nodes would plan other windows after them.
//!
//! `Pin`, `Unpin`, `Fork` and `Fill` are about a conversation of another group, too. An empty id says that
//! they do not name it. Nodes up to protocol 4 cannot read that.
//!
//! Format 3 has the layout of format 2, and stands for [`Rules::Current`].

use bytes::Bytes;

use super::codec::{CodecError, Reader, Writer};
use crate::ConversationId;
use crate::commands::command::{Action, Command, CompactRange, FrameLocation, Idempotency, Put, Rules};
use crate::commands::compaction::Counted;
use crate::commands::guard::Guard;
use crate::commands::patch_event::PatchEvent;
use crate::commands::rewind;
use crate::commands::switch::Switch;
use crate::commands::write::Write;
use crate::fork::pins::{ForkPin, ForkRef};
use crate::fork::{Fill, FillPart, Fork};
use crate::messages::hints::{read_head, write_head};
use crate::messages::message::{Location, NewMessage, read_kind, write_kind};
use crate::messages::part::{PartMeta, ToolRef};
use crate::policy::{read_policy, read_ratio, write_policy};
use crate::record::annotations::Patches;
use crate::record::relations::Relation;
use crate::record::times;
use crate::replies::turns::IfReplying;
use crate::replies::{BeginReply, ChangeReply};
use crate::restore::Restore;

const FORMAT: u8 = 1;
/// First byte of a command with a guard, or with an id or an action that the first release does not know.
const FORMAT_GUARDED: u8 = 2;
const FORMAT_OF_CURRENT_RULES: u8 = 3;

/// Fewest bytes of an encoded message, and of one part. They bound how much memory is reserved before
/// reading.
const MIN_MESSAGE_BYTES: usize = 8;
const MIN_PART_BYTES: usize = 4;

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
const SWITCH: u8 = 56;
const RELATE: u8 = 57;
const PATCH_EVENT: u8 = 58;
const FORK_WITH_LINEAGE: u8 = 59;
/// Patches, and then the ordinal and the fields of a restored piece.
const RESTORE_WITH_PATCHES: u8 = 60;
/// The layout of `FORK_WITH_LINEAGE`, for a source with pinned messages.
const FORK_WITH_PINNED: u8 = 61;
const OVERFLOW: u8 = 62;

impl Action {
    fn ordinal(&self) -> u8 {
        match self {
            Action::Put(put) if put.has_times() => PUT_WITH_TIMES,
            Action::Put(_) => PUT,
            Action::PatchMetadata { .. } => PATCH_METADATA,
            Action::PatchUntouched { .. } => PATCH_UNTOUCHED,
            Action::Append { .. } => APPEND,
            Action::Compact { .. } => COMPACT,
            Action::Summarise { .. } => SUMMARISE,
            Action::Tombstone => TOMBSTONE,
            Action::Restore(Restore { recorded: Some(recorded), .. }) => match recorded.counted {
                Counted::AlsoRewinds => RESTORE_AS_RECORDED,
                Counted::Summaries => RESTORE_WITH_MANY_RANGES,
            },
            Action::Restore(restore) if restore.is_of_generation() => RESTORE_OF_GENERATION,
            Action::Restore(Restore { keys: Some(_), .. }) => RESTORE_WITH_KEYS,
            Action::Restore(_) => RESTORE,
            Action::Write(_) => WRITE,
            Action::Erase => ERASE,
            Action::Expire => EXPIRE,
            Action::Redact { at_version: None, .. } => REDACT,
            Action::Redact { .. } => REDACT_AS_READ,
            Action::Rewind { .. } => REWIND,
            Action::RewindOnce { .. } => REWIND_ONCE,
            Action::Pin { .. } => PIN,
            Action::Unpin(_) => UNPIN,
            Action::Fork(fork) if fork.has_pinned => FORK_WITH_PINNED,
            Action::Fork(fork) if fork.has_lineage() => FORK_WITH_LINEAGE,
            Action::Fork(fork) if fork.superseded.is_empty() => FORK,
            Action::Fork(_) => FORK_WITH_SUPERSEDED,
            Action::Fill(_) => FILL,
            Action::BeginReply(_) => BEGIN_REPLY,
            Action::ChangeReply(_) => CHANGE_REPLY,
            Action::Switch(_) => SWITCH,
            Action::Relate(_) => RELATE,
            Action::PatchEvent(_) => PATCH_EVENT,
            Action::Overflow { .. } => OVERFLOW,
        }
    }

    /// The oldest version of the peer protocol whose nodes read it and carry it out alike.
    fn required_protocol(&self) -> u16 {
        match self {
            Action::Compact { replacement, .. } if replacement.is_empty() => 4,
            Action::Fork(fork) if fork.has_lineage() => 10,
            Action::Restore(restore) if restore.has_annotations() => 10,
            Action::Fork(fork) if fork.needs_protocol_6() => 6,
            Action::Write(write) if write.needs_protocol_7() => 7,
            Action::Restore(restore) if restore.has_keys_of_rewinds() => 7,
            Action::ChangeReply(change) if change.note().is_some() => 8,
            _ => match self.ordinal() {
                ..=LAST_OF_FORMAT_1 => 1,
                PUT_WITH_TIMES..=REDACT_AS_READ => 4,
                FORK_WITH_SUPERSEDED..=RESTORE_AS_RECORDED => 6,
                SWITCH.. => 10,
                _ => 7,
            },
        }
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
            Action::Compact { range, replacement, if_version }
            | Action::Summarise { range, replacement, if_version, .. } => {
                if let Action::Summarise { read_version, .. } = self {
                    write_some(out, read_version, |out, version| out.varint(*version));
                }
                out.optional(*if_version);
                out.optional(range.from);
                out.optional(range.to);
                write_messages(out, replacement);
            }
            Action::Restore(restore) => restore.write(out),
            Action::Write(write) => write.write_to(out),
            Action::Redact { seq, stand_in, at_version } => {
                at_version.iter().for_each(|version| out.varint(*version));
                out.varint(*seq);
                write_messages(out, std::slice::from_ref(stand_in));
            }
            Action::Rewind { to_seq } => out.varint(rewind::encoded(*to_seq)),
            Action::RewindOnce { to_seq, idempotency } => {
                out.varint(rewind::encoded(*to_seq));
                write_some(out, idempotency, write_idempotency);
            }
            Action::Pin { fork, at_seq } => {
                fork.write_to(out);
                out.varint(*at_seq);
            }
            Action::Unpin(pin) => pin.write_to(out),
            Action::Fork(fork) => fork.write_to(out),
            Action::Fill(fill) => fill.write_to(out),
            Action::BeginReply(begin) => begin.write_to(out),
            Action::ChangeReply(change) => change.write_to(out),
            Action::Switch(switch) => switch.write_to(out),
            Action::Relate(relation) => relation.write_to(out),
            Action::PatchEvent(change) => change.write_to(out),
            Action::Overflow { max_tokens } => out.varint(*max_tokens),
            Action::Tombstone | Action::Erase | Action::Expire => {}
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
            COMPACT => Action::Compact {
                if_version: input.optional()?,
                range: CompactRange { from: input.optional()?, to: input.optional()? },
                replacement: read_messages(input, base, locations)?,
            },
            SUMMARISE => Action::Summarise {
                read_version: read_some(input, Reader::varint)?,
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
            ERASE => Action::Erase,
            EXPIRE => Action::Expire,
            REDACT | REDACT_AS_READ => Action::Redact {
                at_version: (ordinal == REDACT_AS_READ).then(|| input.varint()).transpose()?,
                seq: input.varint()?,
                stand_in: read_one_message(input, base, locations)?,
            },
            REWIND => Action::Rewind { to_seq: rewind::decoded(input.varint()?) },
            REWIND_ONCE => Action::RewindOnce {
                to_seq: rewind::decoded(input.varint()?),
                idempotency: read_some(input, read_idempotency)?,
            },
            PIN => Action::Pin { fork: ForkRef::read_from(input)?, at_seq: input.varint()? },
            UNPIN => Action::Unpin(ForkPin::read_from(input)?),
            FORK | FORK_WITH_SUPERSEDED | FORK_WITH_LINEAGE | FORK_WITH_PINNED => {
                let (has_superseded, has_lineage) = (ordinal != FORK, ordinal >= FORK_WITH_LINEAGE);
                let fork = Fork::read_from(input, has_superseded, has_lineage, base, locations)?;
                Action::Fork(Box::new(Fork { has_pinned: ordinal == FORK_WITH_PINNED, ..fork }))
            }
            FILL => Action::Fill(Fill::read_from(input, base, locations)?),
            BEGIN_REPLY => Action::BeginReply(Box::new(BeginReply::read_from(input, base, locations)?)),
            CHANGE_REPLY => Action::ChangeReply(Box::new(ChangeReply::read_from(input, base, locations)?)),
            SWITCH => Action::Switch(Switch::read_from(input)?),
            RELATE => Action::Relate(Relation::read_from(input)?),
            PATCH_EVENT => Action::PatchEvent(PatchEvent::read_from(input)?),
            OVERFLOW => Action::Overflow { max_tokens: input.varint()? },
            RESTORE_WITH_PATCHES => {
                let (patches, ordinal) = (Patches::read_from(input)?, input.u8()?);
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
    /// See [`GroupCommand::required_protocol`](crate::GroupCommand::required_protocol).
    pub fn required_protocol(&self) -> u16 {
        if self.action.has_overflows() || self.action.has_receipts() {
            return 12;
        }
        if self.action.needs_protocol_11() {
            return 11;
        }
        if self.guard.if_replying == IfReplying::Beside {
            return 10;
        }
        if self.rules == Rules::Current {
            return self.action.required_protocol().max(8);
        }
        if self.guard.if_replying != IfReplying::Reject {
            return self.action.required_protocol().max(7);
        }
        let is_plain = self.guard.is_empty() && self.id.is_plain();
        self.action.required_protocol().max(if is_plain { 1 } else { 4 })
    }

    /// Encodes the command for the log. Copies each body once and computes its checksum.
    pub fn encode(&self) -> Bytes {
        let is_guarded = self.required_protocol() > 1;
        let format = match self.rules {
            Rules::Current => FORMAT_OF_CURRENT_RULES,
            Rules::Protocol7 if is_guarded => FORMAT_GUARDED,
            Rules::Protocol7 => FORMAT,
        };
        let mut out = Writer::new(format, self.encoded_capacity());
        out.bytes(self.id.as_str().as_bytes());
        out.varint(self.now_ms);
        if is_guarded {
            self.guard.write_to(&mut out);
        }
        if let Action::Restore(Restore { patches, .. }) = &self.action
            && !patches.is_empty()
        {
            out.u8(RESTORE_WITH_PATCHES);
            patches.write_to(&mut out);
        }
        out.u8(self.action.ordinal());
        self.action.write_to(&mut out);
        out.finish()
    }

    /// The conversation that an encoded command names. `None` for other entries of a log.
    pub fn id_of(encoded: &Bytes) -> Option<ConversationId> {
        let (mut input, _) = Reader::up_to(encoded.clone(), FORMAT_OF_CURRENT_RULES).ok()?;
        input.id().ok()
    }

    /// Whether an encoded entry begins a reply. Reads only its first bytes, since every write is looked at.
    pub fn begins_reply(encoded: &Bytes) -> bool {
        let ordinal = || {
            let (mut input, _) = Reader::up_to(encoded.clone(), FORMAT_OF_CURRENT_RULES)?;
            let (_id, _now_ms, _guard) = (input.bytes()?, input.varint()?, Guard::read_from(&mut input)?);
            input.u8()
        };
        matches!(encoded.first(), Some(&(FORMAT_GUARDED | FORMAT_OF_CURRENT_RULES)))
            && ordinal() == Ok(BEGIN_REPLY)
    }

    /// Reads a command back. `base` is where its encoding begins in the journal. Also returns the location of
    /// every message body, in order.
    pub fn decode(bytes: Bytes, base: FrameLocation) -> Result<(Command, Vec<Location>), CodecError> {
        let (mut input, format) = Reader::up_to(bytes, FORMAT_OF_CURRENT_RULES)?;
        let mut locations = Vec::new();
        let id = input.id()?;
        let now_ms = input.varint()?;
        let guard = if format == FORMAT { Guard::default() } else { Guard::read_from(&mut input)? };
        let ordinal = input.u8()?;
        if format == FORMAT && ordinal > LAST_OF_FORMAT_1 {
            return Err(CodecError::UnknownOrdinal { what: "action", value: ordinal.into() });
        }
        let action = Action::read_from(&mut input, ordinal, base, &mut locations)?;
        input.expect_end()?;
        let rules = if format == FORMAT_OF_CURRENT_RULES { Rules::Current } else { Rules::Protocol7 };
        if guard.stopped_at.is_some() && rules != Rules::Current {
            return Err(CodecError::Invalid("flag"));
        }
        Ok((Command { id, now_ms, guard, action, rules }, locations))
    }

    fn encoded_capacity(&self) -> usize {
        let of = |message: &NewMessage| message.body.len() + 16 + message.parts.len() * 8;
        let bodies: usize = match &self.action {
            Action::Append { messages, .. } => messages.iter().map(of).sum(),
            Action::Compact { replacement, .. } | Action::Summarise { replacement, .. } => {
                replacement.iter().map(of).sum()
            }
            Action::Restore(restore) => restore.messages().map(of).sum(),
            Action::Write(write) => write.messages.iter().map(of).sum(),
            Action::Fork(fork) => fork.bodies.iter().map(|body| body.len() + 16).sum(),
            Action::Fill(Fill { part: FillPart::Bodies { bodies, .. }, .. }) => {
                bodies.iter().map(|body| body.len() + 16).sum()
            }
            _ => 64,
        };
        self.id.as_str().len() + 64 + bodies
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

pub(crate) fn write_some<T>(out: &mut Writer, value: &Option<T>, write: impl FnOnce(&mut Writer, &T)) {
    out.flag(value.is_some());
    if let Some(value) = value {
        write(out, value);
    }
}

pub(crate) fn read_some<T>(
    input: &mut Reader,
    read: impl FnOnce(&mut Reader) -> Result<T, CodecError>,
) -> Result<Option<T>, CodecError> {
    if input.flag()? { read(input).map(Some) } else { Ok(None) }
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
