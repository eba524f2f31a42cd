//! The read requests that a host of a conversation's group serves, and their responses.
//!
//! Nodes of adjacent versions exchange these types and all that they contain, as MessagePack maps.
//! `remote/reads.golden` has examples.
//! - Names of fields and variants must not change.
//! - New fields need `#[serde(default)]`. Older nodes ignore them.
//! - An unknown variant makes the whole message invalid, so send a new one only once all nodes know it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backup::{Cursor, DigestPage, Excerpt, InventoryPage};
use super::reads::{
    ChangePage, CompactionRead, CompactionStep, EventPage, EventsQuery, FoundEvent, Usage, Window, WindowRead,
};
use crate::conversation::{
    CheckpointsPage, CheckpointsQuery, ConversationId, Description, Fingerprint, Fork, Harm, IdDigest,
    QueuePage, RepliesPage, SummaryDraft,
};
use crate::shards::others::host::{SaidPage, SaidQuery};
use crate::shards::{ComparedLog, ComparedQuery, Edits, IdUse, SentPage, SentQuery};

/// A read of one conversation. Its response is the variant of [`ReadResponse`] at the same position.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::shards) enum ReadRequest {
    Describe,
    Version,
    Window(WindowRead),
    /// How full the window was at a version.
    Usage {
        at_version: u64,
    },
    Compaction(CompactionRead),
    /// What harm a summary would do.
    Harm(SummaryDraft),
    Events(EventsQuery),
    /// What follows a version, up to about `limit_bytes`.
    Changes {
        after_version: u64,
        limit_bytes: u64,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        with_rewrites: bool,
    },
    /// The digests of about `limit` versions.
    Digests {
        first: u64,
        limit: u64,
    },
    Excerpt(Cursor),
    /// Which event has this id, see [`EventId::digest`](crate::conversation::EventId::digest).
    FindEvent {
        event_id: u64,
        /// Reads every message whose id was not recorded, to find them all.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_exhaustive: bool,
    },
    Edits {
        at_version: Option<u64>,
    },
    /// What a fork with the first `at_seq` events begins with.
    Fork {
        at_seq: u64,
    },
    /// The bodies of these events, for a fork that lacks them. Also served for a hidden conversation.
    Bodies(Vec<u64>),
    /// The conversation with this lookup key, which a pin holds. The conversation ID of the request only
    /// selects the group.
    #[serde(rename = "AtPlace")]
    ByLookupKey(u64),
    /// The description of the conversation if it is a fork that has forgotten the id of its source.
    ForkOf {
        source: IdDigest,
        at_seq: u64,
    },
    /// An encoded [`RepliesQuery`](crate::conversation::RepliesQuery).
    Replies(Bytes),
    Checkpoints(CheckpointsQuery),
    Queue,
    Compared(ComparedQuery),
    Fingerprint {
        at_version: u64,
    },
    /// The conversations after this ID. The conversation ID of the request only selects the group.
    Inventory {
        after: Option<String>,
    },
    Sent(SentQuery),
    Said(SaidQuery),
    /// Also served if the conversation does not exist.
    IdUse,
    /// Where a summary ends if its writer has named no end.
    SummaryEnd {
        from_seq: u64,
    },
}

impl ReadRequest {
    /// Whether a read of a fork waits for the response. Such requests have limits of their own.
    pub(in crate::shards) fn is_for_a_fork(&self) -> bool {
        matches!(self, ReadRequest::Bodies(_) | ReadRequest::ByLookupKey(_))
    }
}

/// The result of a [`ReadRequest`] for a conversation that exists.
#[derive(Debug, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant)] // Most reads are windows, which a box would only slow down.
pub(in crate::shards) enum ReadResponse {
    Description(Description),
    Version(u64),
    Window(Window),
    Usage(Usage),
    Compaction(Option<CompactionStep>),
    Harm {
        version: u64,
        harm: Option<Harm>,
    },
    Events(EventPage),
    Changes(ChangePage),
    Digests(DigestPage),
    Excerpt(Excerpt),
    FoundEvent(FoundEvent),
    Edits(Edits),
    Fork(#[serde(with = "fork")] Box<Fork>),
    Bodies(Vec<Bytes>),
    #[serde(rename = "AtPlace")]
    ByLookupKey(ConversationId),
    ForkOf(Description),
    Replies(#[serde(with = "replies")] RepliesPage),
    Checkpoints(CheckpointsPage),
    Queue(#[serde(with = "queue")] QueuePage),
    Compared(ComparedLog),
    Fingerprint(Fingerprint),
    Inventory(InventoryPage),
    Sent(SentPage),
    Said(SaidPage),
    IdUse(IdUse),
    SummaryEnd(Option<u64>),
}

/// Defines a module for `#[serde(with)]` that sends a value in its own binary encoding.
macro_rules! encoded {
    ($module:ident, $type:ident) => {
        mod $module {
            use serde::{Deserializer, Serializer, de::Error};

            use super::*;

            pub(super) fn serialize<S: Serializer>(value: &$type, to: S) -> Result<S::Ok, S::Error> {
                value.encode().serialize(to)
            }

            pub(super) fn deserialize<'de, D: Deserializer<'de>, T: From<$type>>(
                from: D,
            ) -> Result<T, D::Error> {
                $type::decode(Bytes::deserialize(from)?).map(T::from).map_err(Error::custom)
            }
        }
    };
}

encoded!(fork, Fork);
encoded!(queue, QueuePage);
encoded!(replies, RepliesPage);
