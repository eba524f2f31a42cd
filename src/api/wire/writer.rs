//! The `writer` that a client gets when it begins a reply, and sends with each write.

use std::fmt;

use crate::api::error::ApiError;
use crate::api::wire::query::{FromQuery, Query};
use crate::conversation::ReplyInfo;
use crate::formats::reply::ReplyFormat;

/// Encoded in hexadecimal: the writer's number, then one digit for the reply's format. Including the format
/// lets a batch of chunks be validated without reading the reply first. A `start` above 0 follows a dot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Writer {
    pub(crate) number: u64,
    pub(crate) format: ReplyFormat,
    /// The number of the writer's first chunk, where a pipe starts by default.
    pub(crate) start: u64,
}

impl Writer {
    /// The writer of a reply that has just begun or was just taken over.
    pub(crate) fn of(reply: &ReplyInfo) -> Writer {
        Writer { number: reply.writer, format: format_named(&reply.format), start: reply.next }
    }

    fn parse(text: &str) -> Option<Writer> {
        let (both, start) = text.split_once('.').unwrap_or((text, "0"));
        let both = u128::from_str_radix(both, 16).ok()?;
        Some(Writer {
            number: (both >> 4).try_into().ok()?,
            format: ReplyFormat::from_tag(both as u8 & 0xf)?,
            start: u64::from_str_radix(start, 16).ok()?,
        })
    }
}

/// Parses a reply's stored format. A format that only a later release knows is relayed like `json`.
pub(crate) fn format_named(name: &str) -> ReplyFormat {
    ReplyFormat::parse(name).unwrap_or(ReplyFormat::Json)
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}{:x}", self.number, self.format.tag())?;
        if self.start > 0 {
            write!(f, ".{:x}", self.start)?;
        }
        Ok(())
    }
}

impl FromQuery for Writer {
    fn from_query(query: &Query<'_>) -> Result<Writer, ApiError> {
        query.text("writer")?.and_then(Writer::parse).ok_or_else(|| {
            ApiError::InvalidRequest("writer must be the value that beginning the reply returned".into())
        })
    }
}
