//! Versions of a conversation with their message bodies, as an archive keeps them and a restore writes them
//! back.

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use crate::conversation::{ChangeKind, EventId, MessageMeta, Settings, ToolLinks};

/// First byte of the input of [`StoredVersion::digest`]. Archives keep these digests, so they must not
/// change.
const DIGEST_FORMAT: u8 = 1;

/// A message with its body and everything that was recorded with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredMessage {
    /// A JSON object without its braces.
    pub body: Bytes,
    pub token_count: u32,
    pub inserted_at_ms: u64,
    /// For each part, its tokens and those of the marker that may replace it. `None` for a message with one
    /// `text` part.
    pub part_tokens: Option<Vec<(u32, u32)>>,
}

impl StoredMessage {
    pub(in crate::shards) fn new(meta: &MessageMeta, body: Bytes) -> Self {
        Self {
            body,
            token_count: meta.token_count,
            inserted_at_ms: meta.inserted_at_ms,
            part_tokens: meta.parts.token_counts(),
        }
    }
}

/// One version of a conversation.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredVersion {
    pub version: u64,
    pub kind: StoredKind,
}

/// What a version is.
#[derive(Debug, Clone, PartialEq)]
pub enum StoredKind {
    Event {
        seq: u64,
        /// The ID that the client gave the message.
        event_id: Option<EventId>,
        message: StoredMessage,
        /// `None` for a single text part, and in rows that older versions archived.
        links: Option<ToolLinks>,
        /// The earlier event that has the same body, if this one is a copy and is not redacted.
        copy_of: Option<u64>,
    },
    /// A change other than an event. A change of metadata carries no value: only the conversation's newest
    /// metadata is kept.
    Change(ChangeKind<StoredSummary>),
}

/// A summary with the bodies of its messages.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredSummary {
    pub from_seq: u64,
    pub to_seq: u64,
    pub replacement: Vec<StoredMessage>,
}

impl StoredVersion {
    /// A digest of the version. It covers every byte that a restore writes back, except for tool links.
    pub fn digest(&self) -> u128 {
        let mut hasher = Digest(Xxh3::new());
        hasher.0.update(&[DIGEST_FORMAT]);
        hasher.number(self.version);
        match &self.kind {
            StoredKind::Event { seq, event_id, message, .. } => {
                hasher.tag(1).number(*seq);
                hasher.message(message);
                // An event without an ID keeps the digest that it had in releases without event IDs.
                if let Some(event_id) = event_id {
                    hasher.0.update(&event_id.to_bytes());
                }
            }
            StoredKind::Change(change) => hasher.change(change),
        }
        hasher.0.digest128()
    }
}

struct Digest(Xxh3);

impl Digest {
    fn tag(&mut self, tag: u8) -> &mut Self {
        self.0.update(&[tag]);
        self
    }

    fn number(&mut self, number: u64) {
        self.0.update(&number.to_le_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.update(bytes);
    }

    fn change(&mut self, change: &ChangeKind<StoredSummary>) {
        match change {
            ChangeKind::Created(settings) => self.tag(0).settings(settings),
            ChangeKind::Settings(settings) => self.tag(2).settings(settings),
            ChangeKind::Metadata => self.0.update(&[3]),
            ChangeKind::Compaction(StoredSummary { from_seq, to_seq, replacement }) => {
                self.tag(4).number(*from_seq);
                self.number(*to_seq);
                self.number(replacement.len() as u64);
                replacement.iter().for_each(|message| self.message(message));
            }
            ChangeKind::EndedSummary => self.0.update(&[11]),
            ChangeKind::Tombstoned => self.0.update(&[5]),
            ChangeKind::Rewound { from_seq, to_seq } => {
                self.tag(6).number(*from_seq);
                self.number(*to_seq);
            }
            ChangeKind::Redacted { seq } => self.tag(7).number(*seq),
            ChangeKind::RedactedQuote { seq, of_seq } => {
                self.tag(12).number(*seq);
                self.number(*of_seq);
            }
            ChangeKind::LiftedSummaries { from_seq } => self.tag(13).number(*from_seq),
            ChangeKind::Related(relation) => {
                self.tag(8).tag(relation.kind as u8);
                [relation.from_seq, relation.to_seq, relation.of_seq]
                    .into_iter()
                    .for_each(|seq| self.number(seq));
            }
            ChangeKind::Queue(change) => self.tag(72).number(change.code()),
            ChangeKind::Patched { seq } => self.tag(9).number(*seq),
            ChangeKind::Overflow { max_tokens } => self.tag(10).number(*max_tokens),
        }
    }

    fn settings(&mut self, settings: &Settings) {
        self.number(settings.token_budget);
        self.number(settings.trigger_ratio.to_bits());
        self.bytes(settings.policy.json());
    }

    fn message(&mut self, message: &StoredMessage) {
        self.bytes(&message.body);
        self.number(message.token_count.into());
        self.number(message.inserted_at_ms);
        match &message.part_tokens {
            None => {
                self.tag(0);
            }
            Some(parts) => {
                self.tag(1).number(parts.len() as u64);
                for (tokens, marker) in parts {
                    self.number((*tokens).into());
                    self.number((*marker).into());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn golden_digests() {
        let message = StoredMessage {
            body: Bytes::from_static(br#""role":"user","parts":[],"metadata":{}"#),
            token_count: 7,
            inserted_at_ms: 1_700_000_000_123,
            part_tokens: Some(vec![(3, 0)]),
        };
        let plain = StoredMessage { part_tokens: None, ..message.clone() };
        let kinds = [
            StoredKind::Change(ChangeKind::Created(Arc::default())),
            StoredKind::Event {
                seq: 1,
                event_id: None,
                message: message.clone(),
                links: None,
                copy_of: None,
            },
            StoredKind::Event { seq: 1, event_id: None, message: plain.clone(), links: None, copy_of: None },
            StoredKind::Event {
                seq: 1,
                event_id: Some(EventId { id: 1, content: 2 }),
                message: plain,
                links: None,
                copy_of: None,
            },
            StoredKind::Change(ChangeKind::Settings(Arc::default())),
            StoredKind::Change(ChangeKind::Metadata),
            StoredKind::Change(ChangeKind::Compaction(StoredSummary {
                from_seq: 1,
                to_seq: 1,
                replacement: vec![message],
            })),
            StoredKind::Change(ChangeKind::Tombstoned),
            StoredKind::Change(ChangeKind::Rewound { from_seq: 1, to_seq: 2 }),
            StoredKind::Change(ChangeKind::Redacted { seq: 1 }),
        ];
        let found: Vec<String> = kinds
            .into_iter()
            .map(|kind| format!("{:032x}", StoredVersion { version: 1, kind }.digest()))
            .collect();
        assert_eq!(found, GOLDEN);
    }

    const GOLDEN: [&str; 10] = [
        "aeb769e5ab4fb29945711a429ec26f17",
        "59d698202f67b461232e1c461308cdb4",
        "765f4d7430fe3ca432188abcb953ca21",
        "f69fa5d260f0eb24eb33ce07064d929f",
        "b2f90eff932e9a7772161e6d4d8f71e4",
        "44688191d29570aace7a10cf168104a0",
        "e1efe9225360dbbf9b846c73f008dab1",
        "e45cba412341044f91241c6617de25b2",
        "7f8df4b3ddd3d2afa27f99570ba13fa8",
        "3ab216bf388626ed96ca4f0d576ce6a1",
    ];
}
