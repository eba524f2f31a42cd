//! The rules that keep a group's majority alive when all nodes of one zone fail. Pure.
//!
//! The planner uses zones in three stages:
//! - It **ignores** them while the active nodes are in fewer than three zones, since no placement could then
//!   survive the loss of each zone.
//! - It **preserves** each group's zones while some active node has no zone, but starts no move to add one.
//!   Otherwise the rolling restart that sets the zones would pile replicas on a few nodes.
//! - It **spreads** every group once all active nodes have a zone.

use std::collections::{BTreeMap, BTreeSet};

use super::state::{ClusterState, GroupPlacement, NodeId, NodeState, REPLICATION, Role};
use crate::shards::placement::GROUPS;
use crate::shards::{ZoneObstacle, ZoneStatus};

/// The zones of the active nodes. There are at least [`REPLICATION`] different ones.
pub(super) struct Zones<'a> {
    by_node: BTreeMap<NodeId, &'a str>,
    /// The number of active nodes in each zone.
    sizes: BTreeMap<&'a str, usize>,
    /// The active nodes that have no zone.
    without_zone: BTreeSet<NodeId>,
}

impl<'a> Zones<'a> {
    /// Returns the zones to plan with, or `None` if the planner ignores zones.
    pub(super) fn of(state: &'a ClusterState) -> Option<Zones<'a>> {
        let by_node: BTreeMap<NodeId, &str> =
            state.active().filter_map(|node| Some((node, zone_of(state, node)?))).collect();
        let sizes = count_by_zone(by_node.values().copied());
        let without_zone = state.active().filter(|node| !by_node.contains_key(node)).collect();
        (sizes.len() >= REPLICATION).then_some(Zones { by_node, sizes, without_zone })
    }

    /// Chooses the nodes of up to `count` voters of a group from `candidates`, which lists the best first.
    /// A node that could give one zone a majority is chosen only if no other candidate is left.
    pub(super) fn choose(
        &self,
        group: &GroupPlacement,
        mut candidates: Vec<NodeId>,
        count: usize,
    ) -> Vec<NodeId> {
        let keeps_voters = !self.is_spreading() && group.voters().len() <= count;
        let is_preserved = |node: &NodeId| keeps_voters && group.has_voter_on(*node);
        let mut chosen = Vec::new();
        while chosen.len() < count && !candidates.is_empty() {
            let fits = |node: &NodeId| {
                let zone = self.by_node.get(node);
                let in_zone = chosen.iter().filter(|other| self.by_node.get(*other) == zone).count();
                zone.is_some() && in_zone < largest_minority(count)
            };
            let best = candidates.iter().position(|node| is_preserved(node) || fits(node));
            chosen.push(candidates.remove(best.unwrap_or(0)));
        }
        chosen
    }

    /// Returns how many voters the meta group should have: `usual`, or three if one zone would otherwise
    /// have a majority. For example, five voters do not fit into zones of three, one and one nodes.
    pub(super) fn meta_voters(&self, meta: &GroupPlacement, usual: usize) -> usize {
        let capacity: usize = self.sizes.values().map(|size| largest_minority(usual).min(*size)).sum();
        let is_active = |node: &NodeId| self.by_node.contains_key(node) || self.without_zone.contains(node);
        let is_preserved =
            !self.is_spreading() && meta.voters().into_values().filter(is_active).count() == usual;
        if capacity >= usual || is_preserved { usual } else { REPLICATION }
    }

    /// Whether a group is in at least as many zones after its voter on `from` has moved to `to`.
    pub(super) fn allows_move(&self, group: &GroupPlacement, from: NodeId, to: NodeId) -> bool {
        let voters = group.voters();
        let moved = voters.values().map(|node| if *node == from { &to } else { node });
        self.spread(moved) >= self.spread(voters.values())
    }

    /// Returns how many conversation groups a node hosts if the loads are as even as the zones allow. `None`
    /// if the node has no zone.
    pub(super) fn share(&self, node: NodeId) -> Option<usize> {
        let own_size = self.sizes[self.by_node.get(&node)?];
        let mut sizes: Vec<usize> = self.sizes.values().copied().collect();
        sizes.sort_unstable();
        // However large a zone is, it hosts only one replica of each group. The other nodes share the rest.
        let mut replicas = REPLICATION;
        let mut nodes = self.by_node.len();
        while let Some(largest) = sizes.pop()
            && largest * replicas > nodes
        {
            replicas -= 1;
            nodes -= largest;
        }
        let groups = usize::from(GROUPS);
        Some((groups / own_size).min(groups * replicas / nodes))
    }

    fn is_spreading(&self) -> bool {
        self.without_zone.is_empty()
    }

    /// Counts the different zones of these nodes.
    fn spread<'n>(&self, nodes: impl Iterator<Item = &'n NodeId>) -> usize {
        nodes.filter_map(|node| self.by_node.get(node)).collect::<BTreeSet<_>>().len()
    }
}

/// Reports how many groups the loss of one zone could stop, and why. `None` if no member has a zone, or if
/// the cluster has only one member.
pub(super) fn status(state: &ClusterState) -> Option<ZoneStatus> {
    if state.has_one_member() || state.members().all(|(_, record)| record.zone.is_none()) {
        return None;
    }
    let groups_at_risk = state.groups.iter().filter(|group| is_at_risk(state, group)).count();
    let without_zone = state.active().filter(|node| zone_of(state, *node).is_none());
    let without_zone: BTreeSet<String> = without_zone.map(|node| state.nodes[&node].name.clone()).collect();
    let obstacle = if groups_at_risk == 0 && without_zone.is_empty() {
        None
    } else if !without_zone.is_empty() {
        Some(ZoneObstacle::NodesWithoutZone(without_zone.into_iter().collect()))
    } else if Zones::of(state).is_none() {
        Some(ZoneObstacle::TooFewZones)
    } else {
        Some(ZoneObstacle::Moving)
    };
    Some(ZoneStatus { groups_at_risk, obstacle })
}

/// Whether the loss of one zone could leave a group without a majority. A group that is moving may still have
/// its former voters, which are the replicas with the lowest IDs.
fn is_at_risk(state: &ClusterState, group: &GroupPlacement) -> bool {
    let planned: Vec<NodeId> = group.voters().into_values().collect();
    let mut replicas = group.replicas.clone();
    replicas.retain(|replica| replica.role != Role::Learner);
    replicas.sort_by_key(|replica| replica.id);
    let former: Vec<NodeId> = replicas.iter().take(planned.len()).map(|replica| replica.node).collect();
    !survives_any_zone(state, &planned) || !survives_any_zone(state, &former)
}

/// Whether a majority of these voters is outside each zone. A node without a zone could be in any of them.
fn survives_any_zone(state: &ClusterState, voters: &[NodeId]) -> bool {
    let counts = count_by_zone(voters.iter().filter_map(|node| zone_of(state, *node)));
    let survivors = counts.values().sum::<usize>() - counts.values().max().unwrap_or(&0);
    survivors > voters.len() / 2
}

/// Returns a node's zone, unless the node was removed.
fn zone_of(state: &ClusterState, node: NodeId) -> Option<&str> {
    state.nodes.get(&node).filter(|record| record.state != NodeState::Removed)?.zone.as_deref()
}

fn count_by_zone<'a>(zones: impl Iterator<Item = &'a str>) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for zone in zones {
        *counts.entry(zone).or_default() += 1;
    }
    counts
}

/// Returns how many of its voters a group can lose and keep a majority.
fn largest_minority(voters: usize) -> usize {
    (voters - 1) / 2
}
