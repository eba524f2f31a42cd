//! Tells whether a node has all the groups that it should have. Until then it is not ready. So an operator
//! who restarts nodes one by one, and waits for each to be ready, never takes away a group's majority.

use std::time::Duration;

use super::known_state::KnownState;
use super::state::{ClusterState, NodeId, NodeState, REPLICATION, Role};
use super::zones::Zones;
use crate::raft::Node;
use crate::shards::placement::GROUPS;

/// If the cluster state has not changed for this long, the planner is assumed to have no more replicas for
/// this node.
const PLANNED_AFTER: Duration = Duration::from_secs(60);

/// Describes what this node still lacks before it is ready. `None` if it has everything.
pub(super) fn lacking(me: NodeId, node: &Node, known: &KnownState) -> Option<String> {
    if let Some(healing) = node.healing() {
        return Some(healing);
    }
    let document = known.document()?;
    let placed = placed_on(&document.state, me)?;
    let is_here = |(group, replica): &(u16, u64)| {
        node.group(*group).is_some_and(|group| group.voters().contains_key(replica))
            || node.is_halted_on(me.0, *group)
    };
    let share = share(&document.state, me);
    let expects_more = placed.len() < share && known.age() <= PLANNED_AFTER && !known.is_balanced(&document);
    let wanted = if expects_more { share } else { placed.len() };
    let here = placed.iter().filter(|replica| is_here(replica)).count();
    (here < wanted).then(|| format!("the node has got {here} of its {wanted} groups so far"))
}

/// The conversation groups where a node should be a voter, with its replica ids. `None` if the node is not
/// active.
pub(super) fn placed_on(state: &ClusterState, node: NodeId) -> Option<Vec<(u16, u64)>> {
    let voters = state.hosted_by(node).filter(|(_, replica)| replica.role == Role::Voter);
    let voters = voters.filter(|(group, _)| *group < GROUPS).map(|(group, replica)| (group, replica.id));
    state.is(node, NodeState::Active).then(|| voters.collect())
}

/// The number of conversation groups that an active node can expect. Without zones, it has at least that
/// many in the end. With zones, the planner may stop earlier, if further moves would cost a group a zone.
pub(super) fn share(state: &ClusterState, node: NodeId) -> usize {
    if let Some(share) = Zones::of(state).and_then(|zones| zones.share(node)) {
        return share;
    }
    let active = state.active().count().max(1);
    usize::from(GROUPS) * active.min(REPLICATION) / active
}
