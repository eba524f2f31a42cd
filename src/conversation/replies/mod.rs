//! Replies: numbered chunks alongside the log, which become events when the reply ends.
//!
//! ```text
//! begin ──► open ── close ──► closed ── finish ──► ended ── forget ──► without chunks ── forget ──► gone
//! ```
//!
//! Assembling a message needs the providers' formats, which this crate does not know. So one entry *closes* a
//! reply, which fixes its chunks and its status, and a second one *finishes* it with the events. Only the
//! first finish has an effect. Until then the reply counts as open for the rule of one turn at a time
//! (`commands::replies::turns`).
//!
//! Chunks stay in the journal. The conversation's record has their locations, as it has those of messages. So
//! index checkpoints, snapshots, local snapshots, digests and erasures cover replies without special
//! handling.

pub(crate) mod chunks;
pub(crate) mod codec;
pub(crate) mod state;

use std::fmt;
use std::sync::Arc;

/// Longest id of a reply, and longest name of its format.
pub const MAX_REPLY_ID_BYTES: usize = 128;
/// Maximum number of open replies of one conversation.
pub const MAX_OPEN_REPLIES: usize = 8;
/// A reply ends as too large before its chunks take more than this.
pub const MAX_REPLY_BYTES: u64 = 128 << 20;
/// The limit for a reply that began under [`Rules::Protocol7`](crate::Rules).
pub(crate) const MAX_REPLY_BYTES_OF_PROTOCOL_7: u64 = 32 << 20;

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
    /// The Raft index at which the reply began. It orders replies, and distinguishes those that used the same
    /// id.
    pub begun: u64,
    /// Identifies the current writer by the Raft index of the beginning or of the last takeover, so the value
    /// is never reused.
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
