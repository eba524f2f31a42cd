//! Entries of the lists: bytes that sort by list, then newest first, then by id.
//!
//! `label (u64 BE) | time, inverted (u64 BE) | conversation id`

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::conversation::{Conversation, ConversationId, QueueState};
use crate::store::index::IndexError;

pub(super) type ListEntry = Box<[u8]>;

/// Names one list. Its lowest bit says that it is ordered by creation, and not by the last change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Label(u64);

/// Where a conversation stands in a list: the newest first, then by id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListPosition {
    time_ms: Reverse<u64>,
    id: ConversationId,
}

impl ListPosition {
    pub fn new(time_ms: u64, id: ConversationId) -> Self {
        Self { time_ms: Reverse(time_ms), id }
    }

    /// Converts a time so that older ones come first in a list, and converts such a time back.
    pub fn oldest_first(time_ms: u64) -> u64 {
        !time_ms
    }

    pub fn time_ms(&self) -> u64 {
        self.time_ms.0
    }

    pub fn id(&self) -> &ConversationId {
        &self.id
    }
}

impl Label {
    /// The list of all conversations.
    pub(crate) const ALL: Self = Self(0);
    /// The list of the conversations whose queue needs attention. Like the next two, it has no counterpart in
    /// the order of creation.
    pub(crate) const QUEUES: Self = Self(2);
    /// The conversations in which a reply is due, the one that has waited longest first.
    pub(crate) const DUE: Self = Self(4);
    /// The conversations whose turn has failed. They are not in [`Label::QUEUES`], because they accumulate.
    pub(crate) const FAILED: Self = Self(6);
    /// The lowest label of a metadata value.
    const FIRST_OF_VALUES: u64 = 8;

    /// The list that has the conversations whose queue is in this state, by their last change.
    pub(crate) fn of_queue(state: QueueState) -> Self {
        if state == QueueState::Failed { Self::FAILED } else { Self::QUEUES }
    }

    /// The list of the same conversations in the order of their creation.
    pub(crate) fn by_creation(self) -> Self {
        Self(self.0 | 1)
    }

    /// The time by which this list orders a conversation. `None` if its queue does not belong in this list.
    pub(in crate::store) fn time_of(self, conversation: &Conversation) -> Option<u64> {
        let is_in = |state| conversation.queue_state() == Some(state);
        let updated_at_ms = conversation.updated_at_ms();
        match self {
            Self::DUE => is_in(QueueState::Due)
                .then(|| ListPosition::oldest_first(conversation.due_since_ms().unwrap_or(updated_at_ms))),
            Self::FAILED => is_in(QueueState::Failed).then_some(updated_at_ms),
            _ if self == self.by_creation() => Some(conversation.created_at_ms()),
            _ => Some(updated_at_ms),
        }
    }

    /// The list of the conversations with this text under this metadata key. Two values may share a list, so
    /// readers compare the metadata too.
    pub(super) fn of_value(key: &str, text: &str) -> Self {
        let mut hasher = Xxh3::new();
        hasher.update(key.as_bytes());
        hasher.update(&[0]);
        hasher.update(text.as_bytes());
        Self(hasher.digest().max(Self::FIRST_OF_VALUES) & !1)
    }

    pub(super) fn entry(self, time_ms: u64, id: &ConversationId) -> ListEntry {
        let id = id.as_str().as_bytes();
        let mut entry = Vec::with_capacity(16 + id.len());
        entry.extend_from_slice(&self.0.to_be_bytes());
        entry.extend_from_slice(&(!time_ms).to_be_bytes());
        entry.extend_from_slice(id);
        entry.into()
    }

    /// Sorts before all entries of the list.
    pub(super) fn beginning(self) -> ListEntry {
        self.0.to_be_bytes().into()
    }

    /// Sorts before the entries of the list that are not newer than this.
    pub(super) fn since(self, time_ms: u64) -> ListEntry {
        [self.0.to_be_bytes(), (!time_ms).to_be_bytes()].concat().into()
    }

    pub(super) fn has(self, entry: &[u8]) -> bool {
        entry.starts_with(&self.0.to_be_bytes())
    }
}

/// The time in an entry. `None` if the entry is malformed.
pub(super) fn time_of(entry: &[u8]) -> Option<u64> {
    entry.get(8..)?.first_chunk::<8>().map(|time| !u64::from_be_bytes(*time))
}

/// The list and the position that an entry stands for.
pub(super) fn decode(entry: &[u8]) -> Result<(Label, ListPosition), IndexError> {
    let decoded = || {
        let label = Label(u64::from_be_bytes(*entry.first_chunk()?));
        let id = std::str::from_utf8(entry.get(16..)?).ok()?;
        Some((label, ListPosition::new(time_of(entry)?, ConversationId::parse(id).ok()?)))
    };
    decoded().ok_or_else(|| IndexError::corrupt(entry, "undecodable entry of a list"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn position((time_ms, id): (u64, String)) -> ListPosition {
        ListPosition::new(time_ms, ConversationId::parse(&id).unwrap())
    }

    proptest! {
        #[test]
        fn entries_sort_as_their_positions(a in (0..4_u64, "[a-c]{1,3}"), b in (0..4_u64, "[a-c]{1,3}")) {
            let a = position(a);
            let b = position(b);
            let entry = |position: &ListPosition| Label(7).entry(position.time_ms(), position.id());
            prop_assert_eq!(entry(&a).cmp(&entry(&b)), a.cmp(&b));
            prop_assert_eq!(decode(&entry(&a)).ok(), Some((Label(7), a)));
        }

        #[test]
        fn arbitrary_bytes_never_panic(entry in proptest::collection::vec(any::<u8>(), 0..24)) {
            let _ = (decode(&entry), time_of(&entry));
        }
    }

    #[test]
    fn lists_begin_with_their_newest_entry() {
        let id = ConversationId::parse("a").unwrap();
        let newest = Label(7).entry(u64::MAX, &id);
        let older = Label(7).entry(9, &id);
        assert!(Label(7).beginning() < newest && newest < older);
        assert!(newest < Label(7).since(9) && Label(7).since(9) < older && older < Label(7).since(8));
        assert!(Label(7).has(&older) && !Label(8).has(&older));
        assert_eq!(older[..], [0, 0, 0, 0, 0, 0, 0, 7, 255, 255, 255, 255, 255, 255, 255, 246, b'a']);
    }

    #[test]
    fn golden_labels() {
        assert_eq!(Label::of_value("user", "7"), Label(0x9573_5219_d116_e57a));
        assert_ne!(Label::of_value("a", "bc"), Label::of_value("ab", "c"));
        assert_ne!(Label::of_value("", ""), Label::ALL);
    }
}
