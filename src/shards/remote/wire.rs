//! Reads between nodes, as MessagePack maps.
//!
//! Nodes of adjacent versions exchange these types:
//! - Names of fields and variants must not change.
//! - New fields need `#[serde(default)]`. Older nodes ignore them.
//! - An unknown variant makes the whole message invalid.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::conversation::{Harm, SummaryDraft};
use crate::shards::{CompactionAsked, CompactionStep, Cursor, Edits, ErasurePage, ErasureStatus, Excerpt};

/// One read of a conversation, for a node that hosts its group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct ReadCall {
    pub id: String,
    /// If false, whatever the node has applied is enough.
    pub linearizable: bool,
    pub min_version: Option<u64>,
    /// How long to wait for `min_version`. Five seconds if it is not set, and on nodes that do not know this
    /// field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
    pub question: Question,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) enum Question {
    Describe,
    Version,
    Window(WindowAsked),
    Usage {
        at_version: u64,
    },
    /// `Compaction` and `Harm` are only sent while all nodes know them.
    Compaction(CompactionAsked),
    Harm(SummaryDraft),
    Events(EventsAsked),
    Changes {
        after_version: u64,
        limit_bytes: u64,
    },
    Digests {
        first: u64,
        limit: u64,
    },
    Excerpt(Cursor),
    FindEvent {
        event_id: u64,
    },
    /// Only sent once all nodes know it.
    Edits {
        at_version: Option<u64>,
    },
    /// `Fork` and `Bodies` are only sent once all nodes know them: until then there are no forks.
    Fork {
        at_seq: u64,
    },
    Bodies(Vec<u64>),
    /// `AtPlace` and `ForkOf` are only sent once all nodes know them: until then no fork is made.
    AtPlace(u64),
    ForkOf {
        source: [u8; 16],
        at_seq: u64,
    },
    /// An encoded [`RepliesQuery`](crate::conversation::RepliesQuery).
    Replies(Bytes),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct WindowAsked {
    pub budget_tokens: Option<u64>,
    pub at_version: Option<u64>,
    pub explain: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub for_request: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct EventsAsked {
    pub from_seq: Option<i64>,
    pub to_seq: Option<u64>,
    pub cursor: Option<u64>,
    pub descending: bool,
    pub tail_offset: Option<u64>,
    /// Only set when all nodes know it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_taken_back: bool,
    pub limit: u64,
    pub limit_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) enum ReadAnswer {
    /// The conversation does not exist.
    Absent,
    Description(Description),
    Version(u64),
    Window(Window),
    Usage {
        used_tokens: u64,
        needs_compaction: bool,
    },
    Compaction(Option<CompactionStep>),
    Harm {
        version: u64,
        harm: Option<Harm>,
    },
    Events(EventPage),
    Changes(ChangePage),
    Digests(DigestPage),
    Excerpt(Excerpt),
    FoundEvent {
        seq: Option<u64>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        earlier: Vec<u64>,
        version: u64,
    },
    Edits(Edits),
    /// An encoded [`Fork`](crate::conversation::Fork).
    Fork(Bytes),
    Bodies(Vec<Bytes>),
    /// The id of a conversation.
    AtPlace(String),
    ForkOf(Description),
    /// An encoded [`RepliesPage`](crate::conversation::RepliesPage).
    Replies(Bytes),
    /// The read needs the leader. Contains the leader, if known.
    NotLeader {
        leader: Option<Node>,
    },
    /// This node cannot answer at present.
    Unavailable(String),
    /// This node did not reach `min_version` in time.
    Behind(String),
    VersionInFuture {
        requested: u64,
        current: u64,
    },
    Internal(String),
    /// Trimmed messages cannot be read from the archive. Only sent when all nodes know this variant, since
    /// nothing is trimmed before.
    ArchiveUnavailable(String),
    /// A node that does not know this variant retries until its deadline.
    WindowTooLarge {
        bytes_max: u64,
    },
}

/// A node's id in two halves, the higher one first. MessagePack has no 128-bit numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::shards) struct Node(u64, u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::shards) enum Status {
    Active,
    Tombstoned,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct Description {
    pub token_budget: u64,
    pub trigger_ratio: f64,
    pub policy: Bytes,
    pub metadata: Bytes,
    pub status: Status,
    pub version: u64,
    pub last_seq: u64,
    pub created_at_ms: u64,
    pub updated_at_ms: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub first_version: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_after_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct Window {
    pub version: u64,
    pub used_tokens: u64,
    pub needs_compaction: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compaction_due: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub over_budget: Option<OverBudget>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut: Option<Cut>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut_to: Option<f64>,
    pub segments: Vec<Segment>,
    pub messages: Vec<WindowMessage>,
    pub left_out: Vec<LeftOut>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub summaries_left_out: Vec<(u64, u64)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<WindowNote>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct WindowNote {
    pub seq: u64,
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct OverBudget {
    pub seq: u64,
    pub token_count: u32,
    pub budget_tokens: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct Cut {
    pub seq: u64,
    pub version: u64,
    pub rebound: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct Segment {
    pub is_summary: bool,
    pub from_seq: u64,
    pub to_seq: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct WindowMessage {
    pub seq: u64,
    pub to_seq: Option<u64>,
    pub body: Bytes,
    pub token_count: u32,
    pub inserted_at_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct LeftOut {
    pub from_seq: u64,
    pub to_seq: u64,
    pub reason: Reason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::shards) enum Reason {
    OverLimit,
    OverMaxTokens,
    OverBudget,
    ExceedsBudget,
    /// Version 0.1.0 has a reason of its own for tool results whose call was compacted away.
    #[serde(alias = "CallCompacted")]
    MessageSkipped,
    PartsSkipped,
    ResultCompacted,
    /// Only sent when all nodes know it, since nothing is taken back before.
    TakenBack,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct Event {
    pub seq: u64,
    pub body: Bytes,
    pub token_count: u32,
    pub inserted_at_ms: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub taken_back: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct EventPage {
    pub events: Vec<Event>,
    pub has_more: bool,
    pub version: u64,
    pub last_seq: u64,
    pub status: Status,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub first_version: u64,
}

pub(in crate::shards) type StreamedVersion = crate::conversation::StreamedVersion<Event>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct ChangePage {
    pub changes: Vec<StreamedVersion>,
    pub version: u64,
    pub status: Status,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub first_version: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct DigestPage {
    pub version: u64,
    pub archived_version: Option<u64>,
    /// Each in two halves, the higher one first.
    pub digests: Vec<(u64, u64)>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub first_version: u64,
}

/// Waits until the conversation's version is greater than `seen`, for `wait_ms` at most. The answer is the
/// version, as a number.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct WaitCall {
    pub id: String,
    pub seen: u64,
    pub wait_ms: u64,
    /// Waits for the mark of the replies instead of the version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replies: bool,
}

/// Asks for a page of the listing of some groups.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct ListCall {
    pub groups: Vec<u16>,
    pub linearizable: bool,
    pub prefix: Option<String>,
    pub status: Option<Status>,
    pub metadata: Vec<(String, String)>,
    pub cursor: Option<String>,
    /// Most conversations to return.
    pub limit: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) enum ListAnswer {
    Page {
        conversations: Vec<(String, Description)>,
        /// No id up to this one is missing; after it, ids may be. `None` if the listing is complete.
        upto: Option<String>,
    },
    Unavailable(String),
    Internal(String),
}

/// How far an erasure is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) enum ErasureAnswer {
    Known(ErasureStatus),
    Unknown,
    /// Only the leader can tell. Contains the leader, if known.
    NotLeader {
        leader: Option<Node>,
    },
    /// This node cannot answer at present.
    Unavailable(String),
    Internal(String),
}

/// A part of the erasures of a group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) enum ErasuresAnswer {
    Page(ErasurePage),
    /// Only the leader can tell. Contains the leader, if known.
    NotLeader {
        leader: Option<Node>,
    },
    /// This node cannot answer at present.
    Unavailable(String),
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl From<u128> for Node {
    fn from(id: u128) -> Self {
        Node((id >> 64) as u64, id as u64)
    }
}

impl From<Node> for u128 {
    fn from(Node(high, low): Node) -> Self {
        u128::from(high) << 64 | u128::from(low)
    }
}
