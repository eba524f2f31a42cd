//! The commands of [replies](crate::replies), and how they are applied.

use bytes::Bytes;

use super::write::Write;
use crate::record::obligation::Rescue;
use crate::replies::chunks::Chunks;
use crate::replies::{ReplyId, ReplyStatus};

pub(crate) mod apply;
pub(super) mod begin;
mod finish;
#[cfg(test)]
mod tests;
pub(crate) mod turns;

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
    /// Applied first, in the same step. It neither closes, queues nor copies, and excludes `continues`.
    pub write: Option<Write>,
    /// Makes a reply due again if this one loses its worker.
    pub rescue: Option<Rescue>,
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

impl EndReply {
    /// The status with which this closes a reply.
    pub fn status(&self) -> ReplyStatus {
        if self.failed { ReplyStatus::Failed } else { ReplyStatus::Completed }
    }
}

/// Changes a reply that has begun. All steps can be repeated.
#[derive(Clone, PartialEq, Debug)]
pub struct ChangeReply {
    pub reply: ReplyId,
    /// If set, the command applies only to the reply that began at this index, and not to a later one with
    /// the same id. See [`ReplyInfo::begun`].
    pub begun: Option<u64>,
    pub step: ReplyStep,
}

#[derive(Clone, PartialEq, Debug)]
pub enum ReplyStep {
    /// Closes the reply at the request of its writer.
    End(EndReply),
    /// Closes the reply at the request of any client.
    Stop,
    /// Closes the reply, unless its writer has been active since the entry with the index `heard`.
    Abandon { heard: u64 },
    /// Appends the events of a closed reply. Only the messages of the write and their ids count. The
    /// report says how the reply ended, and is kept with the outcome.
    Finish { status: ReplyStatus, events: Write, report: Option<Bytes> },
    /// Stores chunks again in one piece, so that the record needs one location for them instead of many.
    Pack { from: u64, chunks: Chunks },
    /// Drops the chunks of an ended reply, and later its outcome, once their retention times have passed.
    Forget,
}
