//! The types that openraft is configured with.

use std::fmt;
use std::time::SystemTime;

use bytes::Bytes;
use openraft::type_config::alias;

use super::runtime::Runtime;
use crate::conversation::{FrameLocation, Outcome};
use crate::journal::Position;
use crate::store::Applied;

openraft::declare_raft_types!(
    /// Raft over encoded conversation commands.
    pub(crate) TypeConfig:
        D = Proposal,
        R = AppliedProposal,
        NodeId = u64,
        Node = Host,
        AsyncRuntime = Runtime,
);

/// What the proposer of an entry gets once the entry is applied.
#[derive(Debug)]
pub(crate) struct AppliedProposal {
    /// `None` for Raft's own entries.
    pub outcome: Option<Outcome>,
    /// When applying the entry began and ended. Only measured while tracing is on.
    pub times: Option<(SystemTime, SystemTime)>,
}

/// The id of a replica of one group. An id is never used again in its group, so a node that lost its data
/// cannot pass for the replica it used to hold.
pub(crate) type ReplicaId = u64;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<ReplicaId, Host>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type LeaderId = alias::CommittedLeaderIdOf<TypeConfig>;

/// Converts a log id to the store's own type, since the store does not depend on openraft.
pub(crate) fn applied(id: &LogId) -> Applied {
    Applied { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

/// Converts the store's [`Applied`] back to a log id.
pub(crate) fn log_id(at: Applied) -> LogId {
    LogId { leader_id: LeaderId { term: at.term, node_id: at.leader }, index: at.index }
}

/// The conversation core does not know the journal and has its own type for locations in it.
impl From<Position> for FrameLocation {
    fn from(at: Position) -> Self {
        Self { segment: at.segment, offset: at.offset }
    }
}

/// The node that hosts a replica, by its permanent id. Its address is kept elsewhere, since it can change.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Host {
    pub node_id: u128,
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.node_id)
    }
}

/// Formats the ID like `Display`, because openraft's errors contain the debug form, and are logged.
impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// An encoded command that is an entry of the log, or will be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Proposal {
    /// Made by [`crate::conversation::Command::encode`].
    pub command: Bytes,
    /// Where the encoding begins in this node's journal. Known once the entry is appended here.
    pub at: Option<Position>,
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes", self.command.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_logged_as_its_id_in_hexadecimal() {
        let host = Host { node_id: 0xab };
        let expected = "000000000000000000000000000000ab";
        assert_eq!([format!("{host}"), format!("{host:?}")], [expected, expected]);
    }
}
