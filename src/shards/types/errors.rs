//! Why requests fail.
//!
//! Inside a node, causes are values. They become text at the edges only: in responses to clients and other
//! nodes, and in logs.

use std::time::Duration;

use crate::conversation::{CodecError, HistoryError, PlanError};
use crate::peer::CallError;
use crate::raft::ReadFailure;
use crate::store::StoreError;

/// Why a write has no outcome.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// Certainly not applied. Safe to retry.
    #[error(transparent)]
    NotApplied(#[from] Unavailable),
    /// May have been applied, or may still be.
    #[error(transparent)]
    UnknownOutcome(#[from] UnknownOutcome),
    /// Not applied: the node is draining.
    #[error("the node is draining")]
    Draining,
    /// Not applied: no disk space is left for data.
    #[error("no disk space is left for appends")]
    Full,
    /// Not applied: no segment of the journal has room for the command.
    #[error("the command takes more than {bytes_max} bytes")]
    TooLarge { bytes_max: usize },
    /// Not applied: replicas could not read the command. That is a bug in the node that encoded it.
    #[error("the command cannot be decoded: {0}")]
    Undecodable(CodecError),
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error("version {requested} lies in the future (current {current})")]
    VersionInFuture { requested: u64, current: u64 },
    /// The conversation is not the one that a [fenced](crate::shards::Shards::since) handle asks for.
    #[error("the conversation was erased since that version")]
    ErasedSince,
    /// The window takes more than `bytes_max` in a response between nodes.
    #[error("the window takes more than {bytes_max} bytes")]
    WindowTooLarge { bytes_max: u64 },
    /// Part of what was asked for was trimmed, and the archive cannot be read at present.
    #[error("the archive cannot be read: {0}")]
    ArchiveUnavailable(String),
    /// A body is damaged, and no replica in reach has it. The text is for the log.
    #[error("{0}")]
    Lost(String),
    /// Other data is damaged or unreadable. The text is for the log, not for the client.
    #[error("{0}")]
    Internal(String),
}

/// Why a request was not served at present. It had no effect, so another attempt is safe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    // Causes on this node.
    #[error("the node is recovering its files")]
    Starting,
    #[error("the node has failed and is stopping")]
    Failed,
    #[error("the node is stopping")]
    Stopping,
    #[error(
        "the clock of the node that got the request differs from the others (see clock_wrong in docs/operations.md)"
    )]
    WrongClock,

    // Causes in the group, as this node knows it.
    #[error("its group has no leader")]
    NoLeader,
    #[error("a majority of the group's nodes is out of reach")]
    NoMajority,
    #[error(
        "group {group} is halted, because it could not apply a committed log entry: an operator must repair it (see groups_halted in docs/operations.md)"
    )]
    Halted { group: u16 },
    #[error("no node that hosts the group can be reached")]
    NoHost,
    #[error("no node that hosts some of the groups can be reached")]
    NoHostOfSome,
    #[error("a group is not hosted here, or not filled yet")]
    NotHosted,
    #[error("the group moves")]
    Moving,
    #[error("a quorum did not confirm the read in time")]
    Unconfirmed,
    /// The leader did not confirm a read, or this node did not catch up.
    #[error(transparent)]
    Group(#[from] ReadFailure),
    #[error("version {version} was not reached within {waited:?}")]
    Behind { version: u64, waited: Duration },
    /// A fork lacks some of the requested data, and its source cannot supply it at present.
    #[error("the conversation is still being copied")]
    BeingCopied,
    #[error("a message is damaged on this node, and no other replica has supplied it yet")]
    Damaged,

    // Causes on another node. `NotLeader` is for a write.
    #[error("this node does not lead its group")]
    NotLeader,
    /// The node that was asked for a read does not lead the group.
    #[error("the node asked does not lead the group")]
    PeerNotLeader,
    #[error("the group is not hosted by the node asked")]
    PeerNotHost,
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the leader responded for other groups")]
    OtherGroups,
    #[error(
        "{bytes} bytes, and another node takes {bytes_max}: is FASTPACA_BATCH_BODY_MAX_BYTES the same on all nodes?"
    )]
    CommandTooLarge { bytes: usize, bytes_max: usize },

    // Causes during an upgrade: a member of the cluster cannot read the command.
    #[error("{name} speaks protocol {protocol}: upgrade it, or finish the upgrade if it is held")]
    OlderNode { name: String, protocol: u16 },
    #[error("the cluster did not agree in time that all nodes can read this command")]
    ProtocolUnsettled,

    // Limits that were reached.
    #[error("too many bytes wait to be replicated")]
    TooManyProposals,
    #[error("too many large responses are being made")]
    TooManyLargeResponses,
    #[error("too many requests wait for other nodes")]
    TooManyForwarded,
    #[error("the search was not served in time")]
    SearchLate,
    #[error("the leader has too much to do")]
    LeaderBusy,
    #[error("the node asked has too many reads of other nodes")]
    HostBusy,

    /// An error message from another node or from a lower layer.
    #[error("{0}")]
    Reported(String),
}

/// Why it is unknown whether a write was applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnknownOutcome {
    #[error("the command got no response in time")]
    Late,
    /// An error message from the leader or from the link to it.
    #[error("{0}")]
    Reported(String),
}

impl ReadError {
    /// The archive lacks a trimmed event, or has it with other bytes.
    pub(in crate::shards) fn not_archived(seq: u64) -> ReadError {
        ReadError::ArchiveUnavailable(format!("it does not hold seq {seq} as it was appended"))
    }
}

impl From<StoreError> for ReadError {
    fn from(error: StoreError) -> Self {
        match error {
            error if error.is_unreadable() => Unavailable::Reported(error.to_string()).into(),
            StoreError::Damaged { is_transient: true, .. } => Unavailable::Damaged.into(),
            StoreError::Damaged { .. } => Self::Lost(error.to_string()),
            StoreError::History(error @ HistoryError::NotCopied) => error.into(),
            error => Self::Internal(error.to_string()),
        }
    }
}

impl From<HistoryError> for ReadError {
    fn from(error: HistoryError) -> Self {
        match error {
            HistoryError::NotCopied => Unavailable::BeingCopied.into(),
            error => Self::Internal(error.to_string()),
        }
    }
}

impl From<PlanError> for ReadError {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::VersionInFuture { requested, current } => Self::VersionInFuture { requested, current },
            error @ PlanError::TooManyMessages { .. } => Self::Internal(error.to_string()),
            PlanError::History(error) => error.into(),
        }
    }
}
