//! How a new group gets its first leader.
//!
//! Every replica writes the same first entry, which lists the voters, before it takes part in the group. So
//! any majority can elect a leader. With openraft's `initialize`, only one replica would have that entry. If
//! that replica stopped around its election, the others would know no members, or would assume that they had
//! lost their logs (see [`Group::is_emptied`]).
//!
//! The voter with the lowest id is the *first candidate*. The entry's log id names it.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::EntryPayload;

use super::{Group, Members};
use crate::raft::types::{Entry, Host, LeaderId, LogId, ReplicaId};

/// How long the other voters wait for a first candidate that is alive.
const HEAD_START: Duration = Duration::from_secs(10);

/// The first entry of a group with these voters. It equals the one that `initialize` writes on the first
/// candidate.
pub(in crate::raft) fn first_entry(voters: &Members) -> Entry {
    let first_candidate = *voters.keys().next().expect("a group has a voter");
    let hosts: BTreeMap<ReplicaId, Host> =
        voters.iter().map(|(replica, node_id)| (*replica, Host { node_id: *node_id })).collect();
    Entry {
        log_id: LogId { leader_id: LeaderId { term: 0, node_id: first_candidate }, index: 0 },
        payload: EntryPayload::Membership(hosts.into()),
    }
}

impl Group {
    /// The first candidate, until this replica has heard from a leader.
    fn first_candidate(&self) -> Option<ReplicaId> {
        let (vote, last) = self.log.with(|log| (log.vote, log.last()));
        let knows_leader = vote.is_some_and(|vote| vote.committed);
        last.filter(|last| last.index == 0 && !knows_leader).map(|first| first.leader_id.node_id)
    }

    /// Whether this replica is the first candidate, and has not taken part in an election yet.
    pub(super) fn calls_first_election(&self) -> bool {
        self.first_candidate() == Some(self.replica) && self.log.with(|log| log.vote.is_none())
    }

    /// Whether this replica leaves the election to the first candidate for now. Otherwise the node that
    /// starts its replicas fastest would lead most groups, and would have to hand them over again.
    pub(in crate::raft) fn awaits_first_candidate(&self) -> bool {
        if self.started.elapsed() >= HEAD_START {
            return false;
        }
        let other = self.first_candidate().filter(|candidate| *candidate != self.replica);
        let node = other.and_then(|candidate| self.voters().remove(&candidate));
        node.is_some_and(|node| self.node.liveness.may_lead(node))
    }
}
