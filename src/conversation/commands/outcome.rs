//! The outcomes of commands.

use crate::record::checkpoints::CheckpointCursor;
use crate::record::description::Description;
use crate::record::origin::Uncopied;
use crate::record::queue::QueueState;
use crate::record::rejection::Rejection;
use crate::replies::ReplyInfo;

/// The result of applying a command. A rejection is an outcome too. Every replica computes the same one.
#[derive(Clone, PartialEq, Debug)]
pub enum Outcome {
    /// The outcome of `Put`, `PatchMetadata` and `Fork`.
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
    /// The outcome of advancing watermarks. `moved` is the number of conversations whose watermark advanced.
    WatermarksMoved {
        moved: u32,
    },
    /// The outcome of trims. `events` is the number of trimmed messages.
    Trimmed {
        events: u64,
    },
    /// The outcome of restoring a piece. `version` is the version after it.
    Restored {
        version: u64,
    },
    Written(Written),
    /// The outcome of a write of checkpoints: the cursor after it.
    Checkpointed(CheckpointCursor),
    /// `index` is the Raft index of the entry that erased the conversation.
    Erased {
        index: u64,
    },
    /// `index` is the Raft index of the entry. `summaries` are the ranges of the summaries that the command
    /// has ended. If it was not to end any, they are those in force that cover the event.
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
    /// The outcome of expiring overdue conversations. `conversations` is the number that have ended.
    Ended {
        conversations: u32,
    },
    /// The outcome of marking erasures as done. `erasures` is the number that were still open.
    ErasuresDone {
        erasures: u32,
    },
    /// The outcome of a reply's command: the reply's state afterwards, and whether the command had an effect.
    Replied {
        reply: Box<ReplyInfo>,
        changed: bool,
    },
    /// The outcome of a new reply that has begun with a write.
    Begun {
        reply: Box<ReplyInfo>,
        written: Written,
    },
    /// The outcome of an entry with chunks. For each write, the number of chunks that its reply has
    /// afterwards, and the number of queued messages.
    Chunks(Vec<Result<(u64, u32), Rejection>>),
    /// The outcome of a write whose messages are queued under `number`, and of their withdrawal.
    Queued {
        number: u64,
        version: u64,
        state: Option<QueueState>,
        changed: bool,
    },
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
