//! The text that a chat stores in place of excerpts: `[excerpts of other chats, 1874 tokens: Qm9v…]`.
//!
//! Erasing a source chat does not change the references to it, so a reference contains no text, no ID, and no
//! digest of either. References are stored in logs, so their encoding must never change.

use std::fmt::{self, Display};
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use fastpaca_conversation::{PartFacts, Reader, Speaker, ToolRef, Writer};
use memchr::memmem;
use serde::{Deserialize, Serialize};

use super::{TOKENS_MAX, TOOL};
use crate::json::{get_field, string, strings};
use crate::reduce::{output_of, unwrapped};
use crate::stored::{Stored, kind};

const OPENING: &str = "[excerpts of other chats, ";
const VERSION: u8 = 1;
/// Maximum number of hits of a reference.
pub(super) const HITS_MAX: usize = 256;
/// A reference that names more bytes for each of its tokens was not made by a search.
pub(super) const BYTES_PER_TOKEN_MAX: usize = 8;
/// The maximum length of the encoded hits: five numbers for each, of at most ten bytes.
const ENCODED_LEN_MAX: usize = HITS_MAX * 50 * 4 / 3;

/// Identifies a chat without its ID: by its creation time in milliseconds, and its Raft group in the lowest
/// byte.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ChatKey(pub(super) u64);

impl ChatKey {
    pub fn new(created_at_ms: u64, group: u16) -> ChatKey {
        ChatKey(created_at_ms << 8 | u64::from(group))
    }

    pub fn created_at_ms(self) -> u64 {
        self.0 >> 8
    }

    pub fn group(self) -> u16 {
        (self.0 & 0xff) as u16
    }
}

/// A range of what was [said](super::Said) in a message. Nodes exchange it, so the names must not change.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Hit {
    pub chat: ChatKey,
    pub seq: u64,
    /// A checksum of the message's append time and text length. It detects a wrong message: two chats may
    /// have the same key, and after a restore, another message may have the seq.
    pub check: u16,
    pub bytes: Range<usize>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reference {
    /// An upper bound on the tokens of the reference's [expansion](super::excerpts), in OpenAI's newest
    /// encoding.
    pub tokens: u32,
    /// The hits, best first.
    pub hits: Vec<Hit>,
}

impl Reference {
    /// Reads the reference with which a text begins.
    pub fn parse(text: &str) -> Option<Reference> {
        let (tokens, rest) = text.strip_prefix(OPENING)?.split_once(" tokens: ")?;
        let tokens = tokens.parse().ok().filter(|tokens| *tokens <= TOKENS_MAX)?;
        let (encoded, _) = rest[..rest.floor_char_boundary(ENCODED_LEN_MAX)].split_once(']')?;
        let mut reader = Reader::new(BASE64.decode(encoded).ok()?.into(), VERSION).ok()?;
        let mut number = || reader.varint().ok();
        let count = number().filter(|count| *count <= HITS_MAX as u64)?;
        let hit = |_| {
            let (chat, seq, check) = (ChatKey(number()?), number()?, number()?.try_into().ok()?);
            let (start, len) = (u32::try_from(number()?).ok()? as usize, u32::try_from(number()?).ok()?);
            Some(Hit { chat, seq, check, bytes: start..start + len as usize })
        };
        let hits: Vec<Hit> = (0..count).map(hit).collect::<Option<_>>()?;
        Some(Reference { tokens, hits }).filter(|it| it.bytes() <= tokens as usize * BYTES_PER_TOKEN_MAX)
    }

    /// The size of its excerpts, without their labels.
    pub(crate) fn bytes(&self) -> usize {
        self.hits.iter().map(|hit| hit.bytes.len()).sum()
    }

    /// The reference with which a tool's output begins, in the JSON of any format.
    pub(crate) fn in_output(output: &str) -> Option<Reference> {
        let (_, first) = strings(output).find(|(name, _)| !matches!(*name, "type" | "sent_type"))?;
        Reference::parse(first.strip_prefix('"')?)
    }

    /// The reference in a part of a stored message. Most formats do not say which tool a result is from. So
    /// a fetched page that begins with a reference counts too, which costs no more than a longer page would.
    pub(crate) fn in_part(role: &str, part: &str) -> Option<Reference> {
        memmem::find(part.as_bytes(), OPENING.as_bytes())?;
        let holder = unwrapped(part);
        let kind = kind(part);
        let name = ["toolName", "name"].iter().find_map(|field| string(get_field(holder, field)?));
        let is_result = match (&*kind, name) {
            (_, Some(name)) => name == TOOL,
            ("text" | "input_text" | "output_text" | "reasoning", None) => {
                Speaker::of(role.as_bytes()) == Some(Speaker::Tool)
            }
            (kind, None) => kind.strip_prefix("tool-").is_none_or(|name| name == TOOL || name == "result"),
        };
        Reference::in_output(output_of(holder).filter(|_| is_result)?)
    }
}

impl Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut writer = Writer::new(VERSION, 16 * self.hits.len());
        writer.varint(self.hits.len() as u64);
        for Hit { chat, seq, check, bytes } in &self.hits {
            for number in [chat.0, *seq, u64::from(*check), bytes.start as u64, bytes.len() as u64] {
                writer.varint(number);
            }
        }
        write!(f, "{OPENING}{} tokens: {}]", self.tokens, BASE64.encode(writer.finish()))
    }
}

/// Tells the planner which results of a message are references, given the JSON and the facts of each part.
pub fn mark_references<'p>(parts: impl Iterator<Item = (&'p str, &'p mut PartFacts)>, role: &str) {
    for (json, facts) in parts {
        let is_result = matches!(facts.tool, ToolRef::Result(_) | ToolRef::Exchange(_));
        if is_result && Reference::in_part(role, json).is_some() {
            facts.mark_all_or_nothing();
        }
    }
}

/// Whether a stored message has a tool result that stands for excerpts.
pub fn has_reference(body: &[u8]) -> bool {
    let stored =
        memmem::find(body, OPENING.as_bytes()).and_then(|_| Stored::read(str::from_utf8(body).ok()?));
    stored.is_some_and(|it| it.parts.iter().any(|part| Reference::in_part(&it.role, part).is_some()))
}
