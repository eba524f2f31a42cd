//! Changes a group's members, step by step, to those that the cluster state lists. Pure.
//!
//! The leader of each group asks [`next_change`] for one step at a time.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::state::{GroupPlacement, NodeId, ReplicaId};

/// The committed membership of a group that is not changing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub voters: BTreeMap<ReplicaId, NodeId>,
    pub learners: BTreeMap<ReplicaId, NodeId>,
    /// Replicas that are up and have nearly all of the leader's log, including the leader.
    pub caught_up: BTreeSet<ReplicaId>,
}

/// The next step that a group's leader takes to make the membership match the placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipStep {
    /// Nothing: the membership matches the placement.
    Settled,
    /// Nothing yet: a replica has to catch up first.
    Wait,
    /// Add these replicas as learners.
    Learn(BTreeMap<ReplicaId, NodeId>),
    /// Make the placement's voters the voters, in one change. Its learners stay or become learners. All
    /// other replicas are removed.
    Replace,
}

impl Membership {
    pub(super) fn has(&self, replica: ReplicaId) -> bool {
        self.voters.contains_key(&replica) || self.learners.contains_key(&replica)
    }

    pub(super) fn caught_up_voters(&self) -> usize {
        self.voters.keys().filter(|id| self.caught_up.contains(id)).count()
    }

    pub(super) fn matches(&self, placement: &GroupPlacement) -> bool {
        self.voters == placement.voters() && self.learners == placement.learners()
    }
}

/// The next step from the actual membership towards the placement. The leader asks again after each step.
pub fn next_change(placement: &GroupPlacement, actual: &Membership) -> MembershipStep {
    if actual.matches(placement) {
        return MembershipStep::Settled;
    }
    let voters = placement.voters();
    let mut missing = placement.voters();
    missing.extend(placement.learners());
    missing.retain(|id, _| !actual.has(*id));
    if !missing.is_empty() {
        return MembershipStep::Learn(missing);
    }
    let new = voters.keys().filter(|id| !actual.voters.contains_key(id));
    let behind = new.filter(|id| !actual.caught_up.contains(id)).count();
    let after = voters.keys().filter(|id| actual.caught_up.contains(id)).count();
    if behind > 0 || after < actual.caught_up_voters().min(voters.len()) {
        return MembershipStep::Wait;
    }
    MembershipStep::Replace
}
