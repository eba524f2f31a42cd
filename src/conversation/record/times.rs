//! The times that a client sets for a conversation: when it was created and last changed in another system,
//! and when it expires.
//!
//! The dates are part of the record, but not of the history: setting them creates no version. They only move
//! back, so they are never in the future. The date of the last change is never before that of the creation.
//!
//! Setting the expiry creates a version, because the archive receives only versions, and a conversation
//! restored from it must not expire too early. Later writes may move the expiry without an extra version.
//! This module erases nothing: see `overdue`.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::metadata::field_texts;
use crate::Conversation;
use crate::codec::{CodecError, Reader, Writer, read_list, read_some, write_list, write_some};

/// When a conversation expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expiry {
    pub due_ms: u64,
    /// Every write moves `due_ms` to this long after the write. `None` if the expiry is fixed.
    pub after_ms: Option<u64>,
}

/// The state of an operator's [retention period](crate::RetentionPeriod).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Retention {
    pub after_ms: u64,
    pub due_ms: u64,
    /// See [`RetentionKeys`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
}

/// The metadata keys that a retention period depends on, in order. A changed value of one cancels the period.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RetentionKeys(Box<[String]>);

/// The expiry that a client requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NewExpiry {
    /// The conversation no longer expires.
    Never,
    /// The conversation expires at this time.
    At { due_ms: u64 },
    /// The conversation expires this long after its last write.
    After { after_ms: u64 },
}

impl Conversation {
    /// The expiry that the application has set.
    pub fn expiry(&self) -> Option<Expiry> {
        self.generation.expiry.filter(|_| self.generation.retention.is_none())
    }

    pub(crate) fn retention(&self) -> Option<Retention> {
        let Expiry { due_ms, after_ms } = self.generation.expiry?;
        Some(Retention { after_ms: after_ms?, due_ms, keys: self.generation.retention.as_ref()?.0.to_vec() })
    }

    /// How long after its last write the conversation expires, by its own expiry or by a retention period.
    pub fn expires_after_ms(&self) -> Option<u64> {
        self.generation.expiry?.after_ms
    }

    /// Replaces the metadata, and cancels a retention period that depends on a value which changes.
    pub(crate) fn replace_metadata(&mut self, metadata: Bytes) {
        let is_outdated = |keys: &mut RetentionKeys| {
            let keys = || keys.0.iter().map(String::as_str);
            field_texts(&self.metadata, keys()) != field_texts(&metadata, keys())
        };
        if self.generation.retention.take_if(is_outdated).is_some() {
            self.generation.expiry = None;
        }
        self.metadata = metadata;
    }

    /// When the conversation expires. An expiry that depends on the last write waits for open replies.
    pub fn due_ms(&self) -> Option<u64> {
        let waits = |expiry: &Expiry| expiry.after_ms.is_some() && self.open_replies() > 0;
        self.generation.expiry.filter(|expiry| !waits(expiry)).map(|expiry| expiry.due_ms)
    }

    /// Sets the application's expiry, which replaces a retention period. `at_ms` is the time of the last
    /// write. Returns whether anything changed.
    pub(crate) fn set_expiry(&mut self, expiry: Option<NewExpiry>, at_ms: u64) -> bool {
        let Some(expiry) = expiry else { return false };
        let before = self.expiry();
        let after = match expiry {
            NewExpiry::Never => None,
            NewExpiry::At { due_ms } => Some(Expiry { due_ms, after_ms: None }),
            NewExpiry::After { after_ms } => {
                Some(Expiry { due_ms: at_ms.saturating_add(after_ms), after_ms: Some(after_ms) })
            }
        };
        if after != before {
            self.generation.expiry = after;
            self.generation.retention = None;
        }
        after != before
    }

    /// Postpones the expiry for a write at `at_ms`, if the expiry is relative to the last write.
    pub(crate) fn renew_expiry(&mut self, at_ms: u64) {
        self.generation.expiry = self.generation.expiry.map(|expiry| expiry.renewed(at_ms));
    }

    /// Sets each given date if it is earlier than the current one. Returns whether anything changed.
    pub(crate) fn date_back(&mut self, created_at_ms: Option<u64>, updated_at_ms: Option<u64>) -> bool {
        let before = (self.created_at_ms, self.updated_at_ms);
        self.created_at_ms = created_at_ms.unwrap_or(u64::MAX).min(self.created_at_ms);
        self.updated_at_ms =
            updated_at_ms.unwrap_or(u64::MAX).min(self.updated_at_ms).max(self.created_at_ms);
        (self.created_at_ms, self.updated_at_ms) != before
    }
}

impl RetentionKeys {
    /// The most keys of a period, and the most bytes of each. Every record with the period has them.
    pub const COUNT_MAX: usize = 32;
    pub const BYTES_MAX: usize = 128;

    /// `None` if the keys are too many or too long.
    pub fn new(keys: BTreeSet<String>) -> Option<RetentionKeys> {
        let fits = keys.len() <= Self::COUNT_MAX && keys.iter().all(|key| key.len() <= Self::BYTES_MAX);
        fits.then(|| RetentionKeys(keys.into_iter().collect()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the `earlier` keys, unless they would be too many.
    pub(crate) fn with(self, earlier: &RetentionKeys) -> RetentionKeys {
        RetentionKeys::new(self.0.iter().chain(&earlier.0).cloned().collect()).unwrap_or(self)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.0.iter().map(|key| size_of::<String>() + key.len()).sum()
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        write_list(out, &self.0, |out, key| out.bytes(key.as_bytes()));
    }

    /// Reads at least one key, since a period without keys has an encoding of its own.
    pub(crate) fn read_from(input: &mut Reader) -> Result<RetentionKeys, CodecError> {
        let read = read_list(input, |input| input.text().map(str::to_owned))?;
        let keys = RetentionKeys::new(read.iter().cloned().collect());
        keys.filter(|keys| !keys.is_empty() && *keys.0 == *read).ok_or(CodecError::Invalid("retention keys"))
    }
}

const NEVER: u8 = 0;
const AT: u8 = 1;
const AFTER: u8 = 2;

impl NewExpiry {
    pub(crate) fn write_to(self, out: &mut Writer) {
        match self {
            NewExpiry::Never => out.u8(NEVER),
            NewExpiry::At { due_ms } => {
                out.u8(AT);
                out.varint(due_ms);
            }
            NewExpiry::After { after_ms } => {
                out.u8(AFTER);
                out.varint(after_ms);
            }
        }
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<NewExpiry, CodecError> {
        Ok(match input.u8()? {
            NEVER => NewExpiry::Never,
            AT => NewExpiry::At { due_ms: input.varint()? },
            AFTER => NewExpiry::After { after_ms: input.varint()? },
            other => return Err(CodecError::UnknownOrdinal { what: "expiry", value: other.into() }),
        })
    }
}

impl Expiry {
    /// The expiry after a write at `at_ms`.
    pub fn renewed(self, at_ms: u64) -> Expiry {
        let renewed_ms = self.after_ms.map_or(0, |after_ms| at_ms.saturating_add(after_ms));
        Expiry { due_ms: self.due_ms.max(renewed_ms), ..self }
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.due_ms);
        write_some(out, &self.after_ms, |out, after_ms| out.varint(*after_ms));
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Expiry, CodecError> {
        Ok(Expiry { due_ms: input.varint()?, after_ms: read_some(input, Reader::varint)? })
    }
}
