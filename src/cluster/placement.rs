//! Where the groups of a new cluster go. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::demotion::Demotions;
use super::state::{
    ClusterId, ClusterState, GroupPlacement, META_GROUP, NodeId, NodeRecord, REPLICATION, Role,
};

impl ClusterState {
    /// The state of a new cluster. The placement depends on nothing but the members' ids and must never
    /// change, since nodes of different versions compute it independently when they bootstrap a cluster.
    pub fn initial(cluster: ClusterId, nodes: BTreeMap<NodeId, NodeRecord>) -> ClusterState {
        let groups = initial_placement(&nodes.keys().copied().collect(), META_GROUP);
        ClusterState { cluster, needs: 0, nodes, groups, demotions: Demotions::default() }
    }
}

/// Number of voters of the meta group. Every node hosts this group; the other replicas are learners.
pub(super) fn meta_voters(nodes: usize) -> usize {
    match nodes {
        0..=2 => nodes,
        3 | 4 => 3,
        _ => 5,
    }
}

/// Places the groups of a new cluster. Consecutive members host a group, which balances the replicas. The
/// host that leads the fewest groups is the preferred leader. In every other pass over the members, the
/// second and third host swap positions, so that a lost node's groups do not all go to the same node.
pub(super) fn initial_placement(members: &BTreeSet<NodeId>, conversations: u16) -> Vec<GroupPlacement> {
    let members: Vec<NodeId> = members.iter().copied().collect();
    let nodes = members.len();
    let width = members.len().min(REPLICATION);
    let mut leads = vec![0; nodes];
    let place = |hosts: &[usize], voters: usize| {
        let mut group = GroupPlacement { next_replica: 1, ..GroupPlacement::default() };
        for (at, host) in hosts.iter().enumerate() {
            group.add(members[*host], if at < voters { Role::Voter } else { Role::Learner });
        }
        group
    };
    let mut groups = Vec::new();
    for group in 0..usize::from(conversations) {
        let mut hosts: Vec<usize> = (0..width).map(|at| (group * width + at) % nodes).collect();
        let first = (0..width).min_by_key(|at| (leads[hosts[*at]], *at)).expect("a cluster has a member");
        hosts.rotate_left(first);
        if group / nodes % 2 == 1 && width > 2 {
            hosts.swap(1, 2);
        }
        leads[hosts[0]] += 1;
        groups.push(place(&hosts, width));
    }
    groups.push(place(&(0..nodes).collect::<Vec<_>>(), meta_voters(nodes)));
    groups
}
