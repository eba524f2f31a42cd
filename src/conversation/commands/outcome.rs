//! The outcomes of commands, and the description of a conversation.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::fork::Uncopied;
use crate::replies::{ReplyId, ReplyInfo, ReplyStatus};

/// Whether a conversation accepts writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Status {
    #[default]
    Active,
    /// Deleted. It can still be read, but rejects writes.
    Tombstoned,
}

impl Status {
    pub fn as_str(self) -> &'static str {
        match self {
            Status::Active => "active",
            Status::Tombstoned => "tombstoned",
        }
    }
}

/// Everything about a conversation except its messages.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Description {
    pub token_budget: u64,
    pub trigger_ratio: f64,
    /// A JSON object: the policy as the client sent it, or the default one.
    pub policy: Bytes,
    /// A JSON object.
    pub metadata: Bytes,
    pub status: Status,
    pub version: u64,
    pub last_seq: u64,
    pub created_at_ms: u64,
    pub updated_at_ms: u64,
    /// The version of the creation. It is not 0 if the id had an earlier generation.
    #[serde(default)]
    pub first_version: u64,
    /// When the conversation expires.
    #[serde(default)]
    pub expires_at_ms: Option<u64>,
    /// Every write moves that time to this long after its own. `None`: nothing moves it.
    #[serde(default)]
    pub expires_after_ms: Option<u64>,
    /// Whether a reply is open. Only listings set it, because it changes without a version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replying: bool,
}

/// The result of applying a command. A rejection is an outcome too. Every replica computes the same one.
#[derive(Clone, PartialEq, Debug)]
pub enum Outcome {
    /// To `Put`, `PatchMetadata` and `Fork`.
    Settled {
        created: bool,
        changed: bool,
        description: Description,
    },
    Appended {
        first_seq: u64,
        last_seq: u64,
        version: u64,
        token_counts: Vec<u32>,
        /// The same request was applied before, and this is its outcome.
        deduped: bool,
    },
    Compacted {
        version: u64,
    },
    Tombstoned {
        changed: bool,
    },
    /// To watermarks. `moved` is the number of conversations whose watermark advanced.
    WatermarksMoved {
        moved: u32,
    },
    /// To trims. `events` is the number of trimmed messages.
    Trimmed {
        events: u64,
    },
    /// To a restored piece. `version` is the version after it.
    Restored {
        version: u64,
    },
    Written(Written),
    /// `index` is the Raft index of the entry that erased the conversation.
    Erased {
        index: u64,
    },
    /// `index` is the Raft index of the entry. `summaries` are the ranges of those that cover the event.
    Redacted {
        index: u64,
        version: u64,
        summaries: Vec<(u64, u64)>,
    },
    /// The events from `from_seq` to `to_seq` were rewound. If there was none, `to_seq` is before
    /// `from_seq`.
    Rewound {
        version: u64,
        from_seq: u64,
        to_seq: u64,
        /// Ranges in between that had been rewound before.
        earlier: Vec<(u64, u64)>,
    },
    /// `version` is that of the conversation, and `number` that of the pin. `first_pin` is 0 if the fork is
    /// known by its id.
    Pinned {
        version: u64,
        number: u64,
        first_pin: u64,
    },
    /// `left` is the number of pins that have not ended.
    Unpinned {
        left: u32,
    },
    /// What the fork lacks now.
    Filled(Uncopied),
    /// To overdue conversations. `conversations` is the number of those that have ended.
    Ended {
        conversations: u32,
    },
    /// To finished erasures. `erasures` is the number of those that were still open.
    ErasuresDone {
        erasures: u32,
    },
    /// To the commands of a reply: its state afterwards, and whether the command had an effect.
    Replied {
        reply: Box<ReplyInfo>,
        changed: bool,
    },
    /// To an entry with chunks. For each write, the number of chunks that its reply has afterwards.
    Chunks(Vec<Result<u64, Rejection>>),
    Rejected(Rejection),
}

/// What a write has done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    /// One for each message, in order. Messages that were there already have their old seqs.
    pub seqs: Vec<u64>,
    pub token_counts: Vec<u32>,
    pub version: u64,
    /// The write created the conversation.
    pub created: bool,
    /// The same request was applied before, and this is its outcome.
    pub deduped: bool,
}

/// Why a command changed nothing.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Rejection {
    #[error("no such conversation")]
    NotFound,
    #[error("Conversation version changed (expected {expected}, found {current})")]
    Conflict { expected: u64, current: u64 },
    #[error("the conversation is tombstoned and takes no more writes")]
    Tombstoned,
    #[error("the idempotency key was used before with another request")]
    IdempotencyConflict,
    /// `covering` is the existing summary that the range would cut through.
    #[error("{message}")]
    InvalidRange { message: String, covering: Option<(u64, u64)> },
    /// Also if the summaries have too many messages or parts in all.
    #[error("the conversation has too many summaries: compact a range that contains some of them")]
    TooManySummaries,
    /// Something in the range has changed since the summariser read it, or the conversation was erased.
    #[error("the range has changed since it was read")]
    StaleSummary,
    /// The conversation already has as many keys as it may, and all of the last ten minutes must be kept.
    #[error("too many idempotency keys within ten minutes")]
    TooManyKeys { retry_after_ms: u64 },
    #[error("{message}")]
    InvalidMetadata { message: String },
    /// The guard names other revisions. `current` is the conversation's version, or `None` if it does not
    /// exist.
    #[error("the conversation is not as the request requires it")]
    PreconditionFailed { current: Option<u64> },
    /// Somebody erased the conversation a moment ago. For this long, only a `Put` creates it again.
    #[error("the conversation was erased a moment ago")]
    Erased { retry_after_ms: u64 },
    /// The event at `seq` has this id, and another content.
    #[error("another event has this id")]
    EventIdTaken { seq: u64 },
    /// A fork was asked for, and the id has a conversation that is not this fork.
    #[error("another conversation has this id")]
    ConversationExists,
    #[error("too many forks still copy from the conversation")]
    TooManyPins,
    /// A fork lacks what the command needs, or the id belongs to an erased conversation that forks copy from.
    #[error("the conversation is still being copied")]
    BeingCopied,
    #[error("a reply is in progress")]
    Replying { replies: Vec<ReplyId> },
    /// The command asks to stop these replies. Nothing else keeps it from being applied at `version`.
    #[error("replies must be stopped first")]
    StopFirst { replies: Vec<ReplyId>, version: u64 },
    #[error("the reply has ended as {}", status.as_str())]
    ReplyEnded { status: ReplyStatus },
    #[error("another writer has taken the reply over")]
    TakenOver,
    #[error("chunks are missing: the next number is {next}")]
    ChunkGap { next: u64 },
    #[error("no such reply")]
    NoSuchReply,
    #[error("too many replies are open")]
    TooManyReplies,
}
