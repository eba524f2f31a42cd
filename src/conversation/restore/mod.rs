//! Restores a conversation from an archive or a backup. Its versions are written again piece by piece, with
//! their original times.
//!
//! A piece names the version that it follows. A piece with idempotency keys also names how many keys come
//! before them. A piece is rejected if it does not fit, so sending one twice does no harm. Archives contain
//! no idempotency keys. Only the newest metadata can be restored, because no older one is kept anywhere.
//!
//! `replay` makes the pieces that are sent from those that are stored. `commands::restore` applies them.
//! `originals` finds the events that a piece can restore without their bodies.

mod codec;
mod originals;
mod replay;

use bytes::Bytes;

pub use self::replay::{Lookahead, Recorded, Replay, ToolLinks};
use super::messages::message::NewMessage;
use super::record::annotations::Patches;
use super::record::checkpoints::CheckpointEntry;
use super::record::event_ids::EventId;
use super::record::idempotency::IdempotencyRecord;
use super::record::queue::{QueueChange, Queued};
use super::record::runs::ChangeKind;
use super::record::times::Expiry;

/// One piece of a restored conversation: consecutive versions.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Restore {
    /// The version before this piece. `None` if the piece begins with creation.
    pub after: Option<u64>,
    pub versions: Vec<RestoredVersion>,
    pub keys: Option<RestoredKeys>,
    /// A page of graph checkpoints. Their locations follow those of the messages. Archives have no
    /// checkpoints.
    pub checkpoints: Option<RestoredCheckpoints>,
    /// Only in the last piece: what the versions do not contain.
    pub end: Option<RestoreEnd>,
    /// The version of the creation. Only counts in the first piece.
    pub first_version: u64,
    /// Ids of restored events, each with the event's seq.
    pub event_ids: Vec<(u64, EventId)>,
    /// The queued messages of one request. Such a piece follows all versions, and has nothing else.
    pub queued: Vec<Queued>,
    /// Only with `queued`: these messages wait for no tool call up to this seq. The versions do not show
    /// that, since a reply that breaks off may leave no trace in them. Added in peer protocol 22.
    pub interrupted_upto: u64,
    /// The conversation's expiry. Only in the last piece.
    pub expiry: Option<Expiry>,
    /// The patched metadata of messages. Only in the last piece.
    pub patches: Patches,
    /// If set, the versions are written as they were recorded. Otherwise they are validated again like
    /// clients' commands, which fails for some forks. Stored pieces, and pieces in logs up to protocol 5,
    /// lack this field.
    pub recorded: Option<Recorded>,
}

/// One version, or several messages with the same time.
#[derive(Clone, PartialEq, Debug)]
pub enum RestoredVersion {
    Events {
        inserted_at_ms: u64,
        messages: Vec<NewMessage>,
    },
    /// An event with the body of the earlier event `of_seq`. The body of its own `message` is empty.
    Copy {
        of_seq: u64,
        inserted_at_ms: u64,
        message: NewMessage,
    },
    /// A version that is not an event. A creation gets the time of the command. A redaction carries no
    /// message, because the event is restored with its placeholder.
    Change(ChangeKind<RestoredSummary>),
}

/// A summary as it is written again.
#[derive(Clone, PartialEq, Debug)]
pub struct RestoredSummary {
    pub from_seq: u64,
    pub to_seq: u64,
    pub inserted_at_ms: u64,
    pub replacement: Vec<NewMessage>,
}

/// Idempotency keys in the order of their requests. The messages of these requests must be restored already,
/// or be in the same piece.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoredKeys {
    /// Number of keys that were restored before these.
    pub after: u64,
    pub keys: Vec<([u8; 16], IdempotencyRecord)>,
}

/// A page of the entries of a graph's checkpoints.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoredCheckpoints {
    /// Discards earlier pages: a pruning or a redaction has outdated them while the backup was taken.
    pub is_reset: bool,
    pub entries: Vec<CheckpointEntry>,
}

/// What the versions do not contain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoreEnd {
    /// A JSON object, as received.
    pub metadata: Bytes,
    pub updated_at_ms: u64,
}

impl Restore {
    /// All messages, in the same order as their locations.
    pub fn messages(&self) -> impl Iterator<Item = &NewMessage> {
        self.versions.iter().flat_map(|version| match version {
            RestoredVersion::Events { messages, .. } => messages.as_slice(),
            RestoredVersion::Copy { message, .. } => std::slice::from_ref(message),
            RestoredVersion::Change(ChangeKind::Compaction(RestoredSummary { replacement, .. })) => {
                replacement
            }
            _ => &[],
        })
    }

    /// Whether the piece has none of the features that were added after the first release without a new
    /// ordinal.
    pub(crate) fn fits_format_1(&self) -> bool {
        let is_added = |version: &RestoredVersion| match version {
            RestoredVersion::Change(ChangeKind::Created(then) | ChangeKind::Settings(then)) => {
                then.policy.auto().is_some()
            }
            RestoredVersion::Change(
                ChangeKind::Related(_)
                | ChangeKind::Patched { .. }
                | ChangeKind::Overflow { .. }
                | ChangeKind::EndedSummary
                | ChangeKind::Queue(_),
            ) => true,
            _ => false,
        };
        let has_keys_of_rewinds = self.keys.iter().flat_map(|keys| &keys.keys).any(|(_, key)| key.count == 0);
        self.patches.is_empty()
            && self.checkpoints.is_none()
            && !has_keys_of_rewinds
            && !self.needs_protocol_22()
            && !self.versions.iter().any(is_added)
    }

    pub(crate) fn needs_protocol_22(&self) -> bool {
        use ChangeKind::{LiftedSummaries, Queue, RedactedQuote};
        let is_new = |it: &_| {
            matches!(
                it,
                RestoredVersion::Change(
                    Queue(QueueChange::Due) | RedactedQuote { .. } | LiftedSummaries { .. }
                )
            )
        };
        self.interrupted_upto > 0 || self.versions.iter().any(is_new)
    }

    /// Whether the piece has anything that the first release did not know.
    pub(crate) fn is_of_generation(&self) -> bool {
        let is_new = |version: &RestoredVersion| match version {
            RestoredVersion::Change(ChangeKind::Rewound { .. })
            | RestoredVersion::Change(ChangeKind::Redacted { .. }) => true,
            RestoredVersion::Change(ChangeKind::Compaction(RestoredSummary { replacement, .. })) => {
                replacement.is_empty()
            }
            _ => false,
        };
        let created = |keys: &RestoredKeys| keys.keys.iter().any(|(_, record)| record.created);
        self.first_version > 0
            || !self.event_ids.is_empty()
            || self.expiry.is_some()
            || self.versions.iter().any(is_new)
            || self.keys.as_ref().is_some_and(created)
    }
}
