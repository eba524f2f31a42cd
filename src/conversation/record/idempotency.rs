//! Remembers the idempotency keys of a conversation: those of the newest 1,000 requests, and all that are
//! younger than ten minutes.
//!
//! Keys are numbered in the order of their requests. The record only keeps the range of numbers. The store
//! keeps the keys.

use bytes::Bytes;

use super::rejection::{Rejection, Stopped};
use super::runs::{HistoryError, MAX_COUNT};
use crate::ConversationId;
use crate::codec::{CodecError, Reader, Writer};

/// Number of newest keys that are kept, however old they are.
pub const KEPT_KEYS: u64 = 1_000;
/// Keys that are younger than this are kept too.
pub const KEPT_MS: u64 = 10 * 60 * 1_000;
/// Maximum number of keys in all. Once they are reached, requests with new keys are rejected until old ones
/// may be forgotten.
pub const MAX_KEYS: u64 = 100_000;
/// Old keys are removed only once there are this many above [`KEPT_KEYS`], so that most appends do not look
/// for them.
const REMOVAL_BATCH: u64 = 64;

const FORMAT: u8 = 1;
/// Format 2 has flags at the end. Records without any are written in format 1, for older nodes.
const FORMAT_WITH_FLAGS: u8 = 2;
/// The request created the conversation.
const CREATED: u64 = 1;
/// The request was a rewind. Its range follows.
const REWOUND: u64 = 1 << 1;

/// Identifies a request that may be sent again. Both are truncated SHA-256 digests: of the client's key and
/// of the request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Idempotency {
    pub key: [u8; 16],
    pub body: [u8; 16],
}

/// What is remembered about a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IdempotencyRecord {
    pub first_seq: u64,
    /// The number of appended events. 0 if the request only rewound events: `first_seq` is then the seq that
    /// was next at that time.
    pub count: u32,
    /// The version after the request, as the record counts it.
    pub version: u64,
    /// Digest of the request. It distinguishes a retry from a different request with the same key.
    /// [`IdempotencyRecord::ERASED`] matches every request.
    pub body: [u8; 16],
    pub at_ms: u64,
    /// Whether the request created the conversation.
    pub created: bool,
    /// The range in the outcome of a rewind.
    pub rewound: Option<(u64, u64)>,
}

impl IdempotencyRecord {
    /// Replaces the digest of a request once one of its messages is redacted. No request has this digest.
    pub const ERASED: [u8; 16] = [0; 16];

    /// The last of the messages that the request has appended.
    pub(crate) fn last_seq(&self) -> u64 {
        self.first_seq + u64::from(self.count) - 1
    }

    pub fn encode(&self) -> Bytes {
        let flags = if self.created { CREATED } else { 0 } | self.rewound.map_or(0, |_| REWOUND);
        let has_flags = flags != 0 || self.count == 0;
        let mut out = Writer::new(if has_flags { FORMAT_WITH_FLAGS } else { FORMAT }, 40);
        out.varint(self.first_seq);
        out.varint(self.count.into());
        out.varint(self.version);
        out.raw(&self.body);
        out.varint(self.at_ms);
        if has_flags {
            out.varint(flags);
        }
        if let Some((from_seq, to_seq)) = self.rewound {
            out.varint(from_seq);
            out.varint(to_seq);
        }
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<IdempotencyRecord, CodecError> {
        let (mut input, format) = Reader::up_to(bytes, FORMAT_WITH_FLAGS)?;
        let mut record = IdempotencyRecord {
            first_seq: input.varint()?,
            count: input.varint_u32()?,
            version: input.varint()?,
            body: input.digest()?,
            at_ms: input.varint()?,
            created: false,
            rewound: None,
        };
        if format == FORMAT_WITH_FLAGS {
            let flags = input.varint()?;
            if flags & !(CREATED | REWOUND) != 0 {
                return Err(CodecError::UnknownOrdinal {
                    what: "part of an idempotency record",
                    value: flags,
                });
            }
            record.created = flags & CREATED != 0;
            if flags & REWOUND != 0 {
                record.rewound = Some((input.varint()?, input.varint()?));
            }
        }
        input.expect_end()?;
        if record.first_seq == 0 || record.first_seq > MAX_COUNT || record.count == 0 && format == FORMAT {
            return Err(CodecError::Invalid("idempotency record"));
        }
        Ok(record)
    }
}

/// Reads remembered keys from the store.
pub trait IdempotencyIndex {
    /// The record of a key. Called only while a command is applied, never by reads.
    fn get(&self, id: &ConversationId, key: &[u8; 16]) -> Result<Option<IdempotencyRecord>, HistoryError>;
    /// The key with this number, and its record.
    fn nth(
        &self,
        id: &ConversationId,
        number: u64,
    ) -> Result<Option<([u8; 16], IdempotencyRecord)>, HistoryError>;
}

/// What the store has to do after a request: keep one key and remove others.
#[derive(Default)]
pub(crate) struct Remembered {
    pub(crate) put: Option<(u64, [u8; 16], IdempotencyRecord)>,
    pub(crate) remove: Vec<(u64, [u8; 16])>,
}

/// The range of numbers of the remembered keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct KeyWindow {
    first: u64,
    next: u64,
    /// Time of the oldest key, or an earlier time.
    oldest_ms: u64,
}

impl KeyWindow {
    pub(crate) fn numbers(&self) -> std::ops::Range<u64> {
        self.first..self.next
    }

    pub(crate) fn len(&self) -> u64 {
        self.next - self.first
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.next == self.first
    }

    /// Adds one key and decides which old keys to remove. Rejects if there are too many.
    pub(crate) fn remember(
        &mut self,
        id: &ConversationId,
        key: [u8; 16],
        record: IdempotencyRecord,
        index: &dyn IdempotencyIndex,
    ) -> Result<Remembered, Stopped> {
        let mut after = self.clone();
        let remove = after.outdated(id, record.at_ms, index)?;
        if after.len() >= MAX_KEYS {
            let forgettable_ms = after.oldest_ms.saturating_add(KEPT_MS + 1);
            let retry_after_ms = forgettable_ms.saturating_sub(record.at_ms);
            return Err(Rejection::TooManyKeys { retry_after_ms }.into());
        }
        if after.is_empty() {
            after.oldest_ms = record.at_ms;
        }
        let number = after.next;
        after.next += 1;
        *self = after;
        Ok(Remembered { put: Some((number, key, record)), remove })
    }

    /// Adds keys that another cluster remembered, in their order, and numbers them.
    pub(crate) fn restore(
        &mut self,
        keys: &[([u8; 16], IdempotencyRecord)],
    ) -> Vec<(u64, [u8; 16], IdempotencyRecord)> {
        if let (true, Some((_, oldest))) = (self.is_empty(), keys.first()) {
            self.oldest_ms = oldest.at_ms;
        }
        let first = self.next;
        self.next += keys.len() as u64;
        (first..).zip(keys).map(|(number, (key, record))| (number, *key, *record)).collect()
    }

    /// Removes the oldest keys that need not be kept at `now_ms`, once there are enough of them.
    fn outdated(
        &mut self,
        id: &ConversationId,
        now_ms: u64,
        index: &dyn IdempotencyIndex,
    ) -> Result<Vec<(u64, [u8; 16])>, HistoryError> {
        let mut removed = Vec::new();
        if self.len() < KEPT_KEYS + REMOVAL_BATCH || now_ms.saturating_sub(self.oldest_ms) <= KEPT_MS {
            return Ok(removed);
        }
        // Removes up to twice as many as can have been added since the last time. So the range shrinks again
        // after a burst.
        while self.len() >= KEPT_KEYS && (removed.len() as u64) < 2 * REMOVAL_BATCH {
            let missing =
                || HistoryError::Missing { what: "idempotency key", key: self.first, id: id.clone() };
            let (key, record) = index.nth(id, self.first)?.ok_or_else(missing)?;
            self.oldest_ms = record.at_ms;
            if now_ms.saturating_sub(record.at_ms) <= KEPT_MS {
                break;
            }
            removed.push((self.first, key));
            self.first += 1;
        }
        Ok(removed)
    }

    pub(crate) fn write(&self, out: &mut Writer) {
        out.varint(self.first);
        out.varint(self.len());
        out.varint(self.oldest_ms);
    }

    pub(crate) fn read(input: &mut Reader) -> Result<KeyWindow, CodecError> {
        let first = input.varint()?;
        let kept = input.varint()?;
        if first > MAX_COUNT || kept > MAX_KEYS {
            return Err(CodecError::Invalid("idempotency keys"));
        }
        Ok(KeyWindow { first, next: first + kept, oldest_ms: input.varint()? })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Default)]
    struct Index(BTreeMap<u64, ([u8; 16], IdempotencyRecord)>);

    impl IdempotencyIndex for Index {
        fn get(&self, _: &ConversationId, _: &[u8; 16]) -> Result<Option<IdempotencyRecord>, HistoryError> {
            unreachable!("remembering asks by number only")
        }

        fn nth(
            &self,
            _: &ConversationId,
            number: u64,
        ) -> Result<Option<([u8; 16], IdempotencyRecord)>, HistoryError> {
            Ok(self.0.get(&number).copied())
        }
    }

    /// Remembers one more key and updates the index like a store.
    fn remember(keys: &mut KeyWindow, index: &mut Index, at_ms: u64) {
        let id = ConversationId::parse("chat").unwrap();
        let record = IdempotencyRecord {
            first_seq: 1,
            count: 1,
            version: 1,
            body: [0; 16],
            at_ms,
            created: false,
            rewound: None,
        };
        let remembered = keys.remember(&id, [7; 16], record, index).unwrap();
        let (number, key, record) = remembered.put.unwrap();
        assert_eq!(index.0.insert(number, (key, record)), None);
        for (number, key) in remembered.remove {
            assert_eq!(index.0.remove(&number).map(|(key, _)| key), Some(key));
        }
        assert!(index.0.keys().copied().eq(keys.numbers()));
    }

    #[test]
    fn keeps_the_newest_thousand_and_all_of_ten_minutes() {
        let mut keys = KeyWindow::default();
        let mut index = Index::default();
        // First one key per second: ten minutes hold 600. Then ten per second: ten minutes hold 6,000.
        let times: Vec<u64> =
            (0..2_000).map(|n| n * 1_000).chain((0..8_000).map(|n| 2_000_000 + n * 100)).collect();
        for (number, now_ms) in times.iter().enumerate() {
            remember(&mut keys, &mut index, *now_ms);
            let kept = keys.numbers();
            if let Some(forgotten) = kept.start.checked_sub(1) {
                assert!(keys.len() >= KEPT_KEYS);
                assert!(now_ms - times[forgotten as usize] > KEPT_MS);
            }
            let too_old = times.partition_point(|at| at + KEPT_MS < *now_ms);
            let needed = KEPT_KEYS.max((number + 1 - too_old) as u64);
            assert!(keys.len() <= needed + 2 * REMOVAL_BATCH, "{} of {needed}", keys.len());
        }
    }

    #[test]
    fn rejects_beyond_the_bound_until_the_oldest_may_go() {
        let mut keys = KeyWindow::default();
        let mut index = Index::default();
        let id = ConversationId::parse("chat").unwrap();
        let record = |at_ms| IdempotencyRecord {
            first_seq: 1,
            count: 1,
            version: 1,
            body: [0; 16],
            at_ms,
            created: false,
            rewound: None,
        };
        for number in 0..MAX_KEYS {
            let remembered = keys.remember(&id, [0; 16], record(1_000 + number), &index).unwrap();
            index.0.insert(number, ([0; 16], remembered.put.unwrap().2));
        }
        let before = keys.clone();
        let rejected = keys.remember(&id, [0; 16], record(200_000), &index).err();
        let retry_after_ms = 1_000 + KEPT_MS + 1 - 200_000;
        assert_eq!(rejected, Some(Stopped::Rejected(Rejection::TooManyKeys { retry_after_ms })));
        assert_eq!(keys, before);
        let remembered = keys.remember(&id, [0; 16], record(200_000 + retry_after_ms), &index).unwrap();
        assert_eq!(remembered.remove.len(), 1);
    }
}
