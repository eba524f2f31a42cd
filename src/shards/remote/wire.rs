//! The calls with which nodes read from each other, and their responses. [`crate::shards::types::request`]
//! says how they may change.

use serde::{Deserialize, Serialize};

use crate::conversation::{ConversationId, Description, QueueState, Status};
use crate::shards::message_pack::Wide;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{ErasurePage, ErasureStatus};

/// One read of a conversation, for a node that hosts its group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct ReadCall<R = ReadRequest> {
    pub id: ConversationId,
    /// If false, whatever the node has applied is enough.
    pub linearizable: bool,
    pub min_version: Option<u64>,
    /// How long to wait for `min_version`. Five seconds if it is not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
    /// A conversation that was created after this version counts as absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    #[serde(rename = "question")]
    pub request: R,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
#[expect(clippy::large_enum_variant, reason = "nearly all are responses, and none is stored")]
pub(in crate::shards) enum ReadResult {
    Some(ReadResponse),
    None(ReadFailed),
}

/// Why a read has no [`ReadResponse`]. No variant may share its name with a variant of [`ReadResponse`].
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::shards) enum ReadFailed {
    /// The conversation does not exist.
    Absent,
    /// The read needs the leader. Contains the leader, if known.
    NotLeader {
        leader: Option<Wide>,
    },
    /// This node cannot serve the call at present.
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

/// Waits until the conversation's version is greater than `seen`, for `wait_ms` at most. The response is the
/// version, as a number.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) struct WaitCall {
    pub id: ConversationId,
    pub seen: u64,
    pub wait_ms: u64,
    /// Waits for the change counter of the replies instead of the version.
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
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_metadata: Vec<(String, String)>,
    pub cursor: Option<String>,
    /// Maximum number of conversations to return.
    pub limit: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueState>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) enum ListResponse {
    Page {
        conversations: Vec<(ConversationId, Description)>,
        /// No id up to this one is missing; after it, ids may be. `None` if the listing is complete.
        upto: Option<String>,
    },
    Unavailable(String),
    Internal(String),
}

/// The progress of an erasure.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) enum ErasureResponse {
    Known(ErasureStatus),
    Unknown,
    /// Only the leader can tell. Contains the leader, if known.
    NotLeader {
        leader: Option<Wide>,
    },
    /// This node cannot serve the call at present.
    Unavailable(String),
    Internal(String),
}

/// A part of the erasures of a group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::shards) enum ErasuresResponse {
    Page(ErasurePage),
    /// Only the leader can tell. Contains the leader, if known.
    NotLeader {
        leader: Option<Wide>,
    },
    /// This node cannot serve the call at present.
    Unavailable(String),
}
