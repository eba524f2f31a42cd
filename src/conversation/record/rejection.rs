//! Why a command changes nothing.

use super::queue::{MAX_QUEUED, MAX_QUEUED_BYTES};
use super::runs::HistoryError;
use crate::messages::part::MAX_PARTS;
use crate::replies::{ReplyId, ReplyStatus};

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
    /// The conversation has too many summaries, or its summaries have too many messages or parts in total.
    #[error("the conversation has too many summaries: compact a range that contains some of them")]
    TooManySummaries,
    /// Something in the range has changed since the summariser read it, or the conversation was erased.
    #[error("the range has changed since it was read")]
    StaleSummary,
    #[error("checkpoints have changed since the cursor: read them again")]
    StaleCheckpoints,
    #[error("the conversation has too many checkpoints: prune them")]
    TooManyCheckpoints,
    /// The conversation has the maximum number of idempotency keys, and all are less than ten minutes old.
    #[error("too many idempotency keys within ten minutes")]
    TooManyKeys { retry_after_ms: u64 },
    #[error("{message}")]
    InvalidMetadata { message: String },
    /// The command's precondition does not hold. `current` is the conversation's version, or `None` if the
    /// conversation does not exist.
    #[error("the conversation is not as the request requires it")]
    PreconditionFailed { current: Option<u64> },
    /// The conversation was erased a moment ago. Until `retry_after_ms` has passed, only a `Put` creates it
    /// again.
    #[error("the conversation was erased a moment ago")]
    Erased { retry_after_ms: u64 },
    /// The conversation does not exist, or began after the version that the command names.
    #[error("the conversation was erased since that version")]
    ErasedSince,
    /// The transcript has changed since the version that the command names. `rewritten` is false if a
    /// tool's result still has its call.
    #[error("the transcript has changed since that version")]
    MovedOn { current: u64, rewritten: bool },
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
    /// The command asks to stop these replies first. It could otherwise be applied at `version`.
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
    #[error(transparent)]
    Queue(#[from] QueueRejection),
}

/// A rejection that concerns the queue. Clients read these texts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QueueRejection {
    #[error(
        "The queue is full: it takes {MAX_QUEUED} messages, with {MAX_PARTS} parts and {MAX_QUEUED_BYTES} bytes \
         in all. Wait until they have joined the transcript, or withdraw some"
    )]
    Full,
    #[error("This id belongs to a queued message, which has another content. Withdraw that one first")]
    IdTaken,
    #[error("No message was queued with this number")]
    Unknown,
    #[error("The message has joined the transcript already. Rewind or redact it")]
    Joined,
    #[error("A tool call awaits its result. Append that first, or give the call up with interrupt=true")]
    AwaitsResults,
    #[error(
        "Messages are queued. They join the transcript when the reply stops, and this request would rewind them. \
         Withdraw them, or stop the reply first"
    )]
    WouldRewind,
    #[error(
        "The reply has output that is not in the log, and the queued messages would come before it. Append \
         that output and restart the reply, or end the reply"
    )]
    UnsavedOutput,
    /// The queued messages must join the transcript first. The command could otherwise be applied at
    /// `version`.
    #[error("queued messages must join the transcript first")]
    TakeFirst { version: u64 },
}

impl From<QueueRejection> for Stopped {
    fn from(rejection: QueueRejection) -> Stopped {
        Stopped::Rejected(rejection.into())
    }
}

/// Why a command could not be applied: it was rejected, or history could not be read.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum Stopped {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    History(#[from] HistoryError),
}
