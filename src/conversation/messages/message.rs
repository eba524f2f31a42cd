//! Messages, as a client sends them and as the log keeps them. The bodies stay in the journal. The log keeps
//! their locations and what planning needs.

use bytes::Bytes;

use super::hints::{Hints, read_head, write_head};
use super::kinds::is_file;
use super::part::{PartKind, PartMeta};
use super::side::Side;
use super::tool_use::{PackedToolUse, ToolUse};
use crate::codec::{CodecError, Reader, Writer};

/// Where the body of a message is in the journal. `crc` is the CRC32C of exactly these bytes, so a body can
/// be verified without reading its whole frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Location {
    pub segment: u32,
    pub offset: u32,
    pub len: u32,
    pub crc: u32,
}

impl Location {
    /// Clears the position in the journal, which differs between replicas. Length and checksum stay.
    pub(crate) fn forget_position(&mut self) {
        self.segment = 0;
        self.offset = 0;
    }

    /// Whether the body is in this node's journal. If not, the message was trimmed and the archive has the
    /// body. Position (0, 0) encodes that: no body can be there, because a segment begins with its header.
    pub fn is_local(&self) -> bool {
        (self.segment, self.offset) != (0, 0)
    }

    /// Whether `body` is the one that was appended, wherever it was read from.
    pub fn is_of(&self, body: &[u8]) -> bool {
        body.len() == self.len as usize && crc32c::crc32c(body) == self.crc
    }
}

/// Who speaks in a message, by whatever name its SDK has for that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Speaker {
    System,
    User,
    Assistant,
    Tool,
}

impl Speaker {
    /// `None` for an unknown role. Case does not matter.
    #[inline]
    pub fn of(role: &[u8]) -> Option<Speaker> {
        match role {
            b"user" | b"human" => Some(Speaker::User),
            b"assistant" | b"model" | b"ai" | b"bot" | b"gpt" => Some(Speaker::Assistant),
            b"system" | b"developer" => Some(Speaker::System),
            b"tool" | b"function" => Some(Speaker::Tool),
            _ => Speaker::of_capitals(role),
        }
    }

    #[cold]
    fn of_capitals(role: &[u8]) -> Option<Speaker> {
        role.iter().any(u8::is_ascii_uppercase).then(|| Speaker::of(&role.to_ascii_lowercase()))?
    }
}

/// The roles that planning tells apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RoleKind {
    /// `system`, or `developer`, as some providers call it. If the first message of a log has this role, it
    /// stays in the window.
    System,
    /// `user` or `human`. Such a message begins a new exchange, which matters for tool results without an id.
    User,
    #[default]
    Other,
}

impl RoleKind {
    pub fn of(role: &str) -> RoleKind {
        match Speaker::of(role.as_bytes()) {
            Some(Speaker::System) => RoleKind::System,
            Some(Speaker::User) => RoleKind::User,
            _ => RoleKind::Other,
        }
    }

    pub(crate) fn ordinal(self) -> u8 {
        match self {
            RoleKind::System => 0,
            RoleKind::User => 1,
            RoleKind::Other => 2,
        }
    }

    pub(crate) fn from_ordinal(ordinal: u8) -> Result<RoleKind, CodecError> {
        match ordinal {
            0 => Ok(RoleKind::System),
            1 => Ok(RoleKind::User),
            2 => Ok(RoleKind::Other),
            _ => Err(CodecError::UnknownOrdinal { what: "role", value: ordinal.into() }),
        }
    }
}

/// A message that the edge has validated and counted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewMessage {
    /// The fields of a JSON object without its braces, copied from the received bytes:
    /// `"role":"user","parts":[...],"metadata":{...}`. `metadata` is `{}` if the client sent none.
    pub body: Bytes,
    pub token_count: u32,
    pub role: RoleKind,
    pub parts: Vec<PartMeta>,
    pub hints: Hints,
}

/// The call that a result belongs to. Decided once, when the message is appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ToolLink {
    #[default]
    None,
    Call,
    /// A result. `None` if no call was found for it.
    Result(Option<CallRef>),
}

/// Where the call of a result is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallRef {
    /// How many messages before the result the call is. 0 means the same message.
    pub back: u32,
    /// Index of the call among the parts of its message.
    pub part: u32,
}

/// One part as the log keeps it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredPart {
    pub kind: PartKind,
    pub tokens: u32,
    pub marker_tokens: u32,
    pub tool: ToolLink,
}

/// The parts of a message. A single `text` part is the common case and takes no heap memory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Parts(Option<Box<[StoredPart]>>);

impl Parts {
    pub fn new(parts: Vec<StoredPart>) -> Parts {
        match parts.as_slice() {
            [only] if only.kind == PartKind::TEXT => Parts(None),
            _ => Parts(Some(parts.into_boxed_slice())),
        }
    }

    /// One `text` part. Its tokens are not kept: they are only needed to drop a part and keep others.
    pub const TEXT: Parts = Parts(None);

    /// The parts, or `None` for a single `text` part.
    pub fn listed(&self) -> Option<&[StoredPart]> {
        self.0.as_deref()
    }

    /// For each part, its tokens and those of the marker that may replace it. `None` for one `text` part.
    pub fn token_counts(&self) -> Option<Vec<(u32, u32)>> {
        Some(self.listed()?.iter().map(|part| (part.tokens, part.marker_tokens)).collect())
    }

    pub(crate) fn count(&self) -> usize {
        self.listed().map_or(1, <[_]>::len)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let listed = self.listed().unwrap_or_default();
        let names = listed.iter().map(|part| match &part.kind {
            PartKind::Known(_) => 0,
            PartKind::Other(kind) => kind.len(),
        });
        size_of_val(listed) + names.sum::<usize>()
    }
}

/// A message as the log keeps it. A plain text takes 64 bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MessageMeta {
    pub location: Location,
    pub inserted_at_ms: u64,
    pub parts: Parts,
    pub token_count: u32,
    pub role: RoleKind,
    pub(crate) hints: Hints,
    // `side` and `tool_use` are derived from `role` and `parts`. They are cached, because planning needs them
    // for every message of every window.
    side: Option<Side>,
    tool_use: PackedToolUse,
}

const _: () = assert!(size_of::<MessageMeta>() <= 64);

/// What is needed to read a message: its location and what the server stamped on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EventRef {
    pub seq: u64,
    pub location: Location,
    pub token_count: u32,
    pub inserted_at_ms: u64,
}

impl MessageMeta {
    pub(crate) fn new(
        role: RoleKind,
        parts: Parts,
        token_count: u32,
        location: Location,
        at_ms: u64,
    ) -> Self {
        let side = Side::of(role, &parts);
        let tool_use = PackedToolUse::of(role, &parts);
        let hints = Hints::NONE;
        MessageMeta { location, inserted_at_ms: at_ms, parts, token_count, role, hints, side, tool_use }
    }

    pub(crate) fn with_hints(self, hints: Hints) -> MessageMeta {
        MessageMeta { hints, ..self }
    }

    /// `None` if the message has nothing that a model is shown.
    pub(crate) fn side(&self) -> Option<Side> {
        self.side
    }

    pub(crate) fn tool_use(&self) -> ToolUse {
        self.tool_use.unpack()
    }

    pub(crate) fn with_parts(&self, parts: Parts) -> MessageMeta {
        MessageMeta::new(self.role, parts, self.token_count, self.location, self.inserted_at_ms)
            .with_hints(self.hints)
    }

    /// Tokens of the files that the user has attached to this message. 0 for other speakers.
    pub(crate) fn user_file_tokens(&self) -> u64 {
        let parts = self.parts.listed().filter(|_| self.role == RoleKind::User).unwrap_or_default();
        parts.iter().filter(|part| is_file(part.kind.as_str())).map(|part| u64::from(part.tokens)).sum()
    }

    /// Replaces the token counts with those of another estimator: in all, and of each part.
    pub fn set_counts(&mut self, token_count: u32, of_parts: &[u32]) {
        self.token_count = token_count;
        let parts = self.parts.0.iter_mut().flatten();
        parts.zip(of_parts).for_each(|(part, tokens)| part.tokens = *tokens);
    }

    /// This message with the body of `other`, which is at `location`. Token counts and links stay, so that
    /// windows are cut where they were. `None` if `other` has a different number of parts.
    pub(crate) fn with_body_of(&self, other: &NewMessage, location: Location) -> Option<MessageMeta> {
        if other.parts.len() != self.parts.count() {
            return None;
        }
        let text = StoredPart {
            kind: PartKind::TEXT,
            tokens: self.token_count,
            marker_tokens: 0,
            tool: ToolLink::None,
        };
        let parts = self.parts.listed().unwrap_or(std::slice::from_ref(&text)).iter().zip(&other.parts);
        let parts = parts.map(|(own, other)| StoredPart { kind: other.kind.clone(), ..own.clone() });
        Some(MessageMeta { location, hints: other.hints, ..self.with_parts(Parts::new(parts.collect())) })
    }

    pub(crate) fn event(&self, seq: u64) -> EventRef {
        EventRef {
            seq,
            location: self.location,
            token_count: self.token_count,
            inserted_at_ms: self.inserted_at_ms,
        }
    }
}

/// How [`Parts`] are encoded. The shape is in the high 4 bits of a message's first byte.
const SHAPE_TEXT: u8 = 0;
const SHAPE_LISTED: u8 = 1;

/// Fewest bytes of an encoded message.
const MIN_META_BYTES: usize = 10;

/// Encodes consecutive messages. Each time is written as the difference to the one before, and the first as
/// the difference to `base_ms`.
pub(crate) fn write_metas(out: &mut Writer, base_ms: u64, metas: &[MessageMeta]) {
    out.count(metas.len());
    let mut before_ms = base_ms;
    for meta in metas {
        let shape = if meta.parts.listed().is_some() { SHAPE_LISTED } else { SHAPE_TEXT };
        write_head(out, meta.role, meta.hints, shape);
        out.varint(meta.location.segment.into());
        out.varint(meta.location.offset.into());
        out.varint(meta.location.len.into());
        out.fixed_u32(meta.location.crc);
        out.varint(meta.token_count.into());
        out.varint(meta.inserted_at_ms.wrapping_sub(before_ms));
        if let Some(parts) = meta.parts.listed() {
            write_parts(out, parts);
        }
        before_ms = meta.inserted_at_ms;
    }
}

pub(crate) fn read_metas(input: &mut Reader, base_ms: u64) -> Result<Vec<MessageMeta>, CodecError> {
    let count = input.count()?;
    let mut metas = Vec::with_capacity(input.plausible(count, MIN_META_BYTES));
    let mut before_ms = base_ms;
    for _ in 0..count {
        let (role, hints, shape) = read_head(input)?;
        let location = Location {
            segment: input.varint_u32()?,
            offset: input.varint_u32()?,
            len: input.varint_u32()?,
            crc: input.fixed_u32()?,
        };
        let token_count = input.varint_u32()?;
        before_ms = before_ms.wrapping_add(input.varint()?);
        let parts = match shape {
            SHAPE_TEXT => Parts::TEXT,
            SHAPE_LISTED => Parts::new(read_parts(input)?),
            shape => return Err(CodecError::UnknownOrdinal { what: "message shape", value: shape.into() }),
        };
        metas.push(MessageMeta::new(role, parts, token_count, location, before_ms).with_hints(hints));
    }
    Ok(metas)
}

/// Estimates the bytes that [`write_metas`] takes. This size decides when a run is full, so it must be the
/// same on every replica. Locations differ between replicas, so each message counts as 24 bytes plus the
/// exact size of its parts.
pub(crate) fn metas_encoded_len(metas: &[MessageMeta]) -> usize {
    let listed = metas.iter().filter_map(|meta| meta.parts.listed());
    24 * metas.len() + Writer::measure(|out| listed.for_each(|parts| write_parts(out, parts)))
}

const LINK_NONE: u8 = 0;
const LINK_CALL: u8 = 1;
const LINK_RESULT: u8 = 2;
const LINK_RESULT_OF: u8 = 3;

impl ToolLink {
    pub(crate) fn write_to(self, out: &mut Writer) {
        match self {
            ToolLink::None => out.u8(LINK_NONE),
            ToolLink::Call => out.u8(LINK_CALL),
            ToolLink::Result(None) => out.u8(LINK_RESULT),
            ToolLink::Result(Some(call)) => {
                out.u8(LINK_RESULT_OF);
                out.varint(call.back.into());
                out.varint(call.part.into());
            }
        }
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<ToolLink, CodecError> {
        Ok(match input.u8()? {
            LINK_NONE => ToolLink::None,
            LINK_CALL => ToolLink::Call,
            LINK_RESULT => ToolLink::Result(None),
            LINK_RESULT_OF => {
                ToolLink::Result(Some(CallRef { back: input.varint_u32()?, part: input.varint_u32()? }))
            }
            other => return Err(CodecError::UnknownOrdinal { what: "tool link", value: other.into() }),
        })
    }
}

fn write_parts(out: &mut Writer, parts: &[StoredPart]) {
    out.count(parts.len());
    for part in parts {
        write_kind(out, &part.kind);
        out.varint(part.tokens.into());
        part.tool.write_to(out);
        out.varint(part.marker_tokens.into());
    }
}

fn read_parts(input: &mut Reader) -> Result<Vec<StoredPart>, CodecError> {
    let count = input.count()?;
    let mut parts = Vec::new();
    for _ in 0..count {
        let kind = read_kind(input)?;
        let tokens = input.varint_u32()?;
        let tool = ToolLink::read_from(input)?;
        parts.push(StoredPart { kind, tokens, tool, marker_tokens: input.varint_u32()? });
    }
    Ok(parts)
}

/// Writes the code of a well-known kind plus one. For any other kind, writes 0 and then its text.
pub(crate) fn write_kind(out: &mut Writer, kind: &PartKind) {
    match kind {
        PartKind::Known(code) => out.varint(u64::from(*code) + 1),
        PartKind::Other(kind) => {
            out.varint(0);
            out.bytes(kind.as_bytes());
        }
    }
}

pub(crate) fn read_kind(input: &mut Reader) -> Result<PartKind, CodecError> {
    match input.optional()? {
        Some(code) => {
            PartKind::from_code(code).ok_or(CodecError::UnknownOrdinal { what: "part kind", value: code })
        }
        None => PartKind::new(input.text()?).ok_or(CodecError::Invalid("part kind")),
    }
}
