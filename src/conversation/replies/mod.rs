//! Replies: numbered chunks alongside the log, which become events when the reply ends.
//!
//! ```text
//! begin ──► open ── close ──► closed ── finish ──► ended ── forget ──► without chunks ── forget ──► gone
//! ```
//!
//! Assembling a message needs the providers' formats, which this crate does not know. So one entry *closes* a
//! reply, which fixes its chunks and its status, and a second one *finishes* it with the events. Only the
//! first finish has an effect. Until then the reply counts as open for the rule of one turn at a time
//! (`turns`).
//!
//! Chunks stay in the journal. The conversation's record has their locations, as it has those of messages. So
//! checkpoints, snapshots, local snapshots, digests and erasures cover replies without knowing of them.

pub(crate) mod apply;
pub(crate) mod chunks;
pub(crate) mod codec;
mod finish;
pub(crate) mod read;
pub(crate) mod state;
#[cfg(test)]
mod tests;
pub(crate) mod turns;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use self::chunks::Chunks;
use crate::Write;

/// Longest id of a reply, and longest name of its format.
pub const MAX_REPLY_ID_BYTES: usize = 128;
/// Most open replies of one conversation.
pub const MAX_OPEN_REPLIES: usize = 8;
/// A reply ends as too large before its chunks take more than this.
pub const MAX_REPLY_BYTES: u64 = 128 << 20;
/// The same for a reply that began under [`Rules::Protocol7`](crate::Rules).
const MAX_REPLY_BYTES_OF_PROTOCOL_7: u64 = 32 << 20;

/// The name that a client gave a reply. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct ReplyId(Arc<str>);

/// Why a text is not the id of a reply. The client reads this text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidReplyId {
    #[error("a reply id must have 1 to {MAX_REPLY_ID_BYTES} bytes, this one has {0}")]
    Length(usize),
    #[error("a reply id must not contain the control character {0:?}")]
    Control(char),
    #[error("the reply id \"current\" is reserved")]
    Reserved,
}

impl ReplyId {
    /// Checks an id. It must be percent-decoded already.
    pub fn parse(text: &str) -> Result<ReplyId, InvalidReplyId> {
        if !(1..=MAX_REPLY_ID_BYTES).contains(&text.len()) {
            return Err(InvalidReplyId::Length(text.len()));
        }
        match text.chars().find(|c| c.is_control()) {
            Some(c) => Err(InvalidReplyId::Control(c)),
            None if text == "current" => Err(InvalidReplyId::Reserved),
            None => Ok(ReplyId(Arc::from(text))),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ReplyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Whether a reply takes chunks, or why it no longer does. The ordinals are persisted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyStatus {
    Open = 0,
    Completed = 1,
    Stopped = 2,
    Failed = 3,
    Abandoned = 4,
    TooLarge = 5,
}

impl ReplyStatus {
    pub const ALL: [ReplyStatus; 6] =
        [Self::Open, Self::Completed, Self::Stopped, Self::Failed, Self::Abandoned, Self::TooLarge];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Completed => "completed",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
            Self::Abandoned => "abandoned",
            Self::TooLarge => "too_large",
        }
    }
}

/// Everything about a reply except its chunks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplyInfo {
    pub id: ReplyId,
    pub format: String,
    /// The Raft index of the beginning. It orders replies, and tells apart those that used the same id.
    pub begun: u64,
    /// The Raft index of the beginning or of the last takeover. So a writer is never reused.
    pub writer: u64,
    /// Number of chunks.
    pub next: u64,
    /// Bytes of all chunks, as they are stored.
    pub bytes: u64,
    pub idle_seconds: u32,
    /// Not `Open` once the reply is closed. Finishing may still change it.
    pub status: ReplyStatus,
    /// Set once the events are appended.
    pub end: Option<ReplyEnd>,
    /// False once the chunks are forgotten or redacted.
    pub has_chunks: bool,
}

/// What a reply has become in the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplyEnd {
    /// Empty if nothing was left to append.
    pub seqs: Vec<u64>,
    /// The version of the conversation after the append.
    pub version: u64,
}

/// Begins a reply, or takes it over. Repeated without `take_over`, it changes nothing.
#[derive(Clone, PartialEq, Debug)]
pub struct BeginReply {
    pub reply: ReplyId,
    pub format: String,
    /// `estimator` and `metadata` are kept for whoever assembles the events.
    pub estimator: Option<String>,
    pub metadata: Option<Bytes>,
    /// How long the writer may be silent.
    pub idle_seconds: u32,
    /// The event that the reply's events replace.
    pub continues: Option<u64>,
    /// The first chunks.
    pub chunks: Vec<Bytes>,
    pub take_over: bool,
}

/// What the writer says at the end of its reply.
#[derive(Clone, PartialEq, Debug)]
pub struct EndReply {
    pub writer: u64,
    /// The number of chunks that it has sent. Rejected if some are missing.
    pub next: Option<u64>,
    pub failed: bool,
    /// Finishes the reply with these messages, instead of the assembled ones.
    pub events: Option<Write>,
    /// With `events`, the reply's report. Otherwise a last chunk that only the assembler gets.
    pub note: Option<Bytes>,
}

/// Changes a reply that has begun. All steps can be repeated.
#[derive(Clone, PartialEq, Debug)]
pub struct ChangeReply {
    pub reply: ReplyId,
    /// If set, a later reply with the same id is not meant. See [`ReplyInfo::begun`].
    pub begun: Option<u64>,
    pub step: ReplyStep,
}

#[derive(Clone, PartialEq, Debug)]
pub enum ReplyStep {
    /// Closes the reply for its writer.
    End(EndReply),
    /// Closes the reply for anybody.
    Stop,
    /// Closes the reply, unless its writer was heard after the entry with this index.
    Abandon { heard: u64 },
    /// Appends the events of a closed reply. Only the messages of the write and their ids count. The
    /// report says how the reply ended, and is kept with the outcome.
    Finish { status: ReplyStatus, events: Write, report: Option<Bytes> },
    /// Stores chunks again in one piece, so that the record needs one location for them instead of many.
    Pack { from: u64, chunks: Chunks },
    /// Drops the chunks of an ended reply, or all of it, if their time is over.
    Forget,
}
