//! Which replicas of a group may become its leader, and in which order they try.

use openraft::RaftMetrics;

use super::leadership::leader_replica;
use crate::raft::types::{ReplicaId, TypeConfig};

/// 2^16 divided by the golden ratio. Its multiples are spread evenly, even if only every n-th multiple is
/// used.
const GOLDEN_STEP: u16 = 40_503;

/// All replicas that may vote. This includes voters that a change of members removes, until that change is
/// committed: one of them may be the only replica with the whole log.
pub(in crate::raft) fn voters(metrics: &RaftMetrics<TypeConfig>) -> impl Iterator<Item = &ReplicaId> {
    let configs = [&metrics.membership_config, &metrics.committed_membership_config];
    let sets = configs.into_iter().flat_map(|config| config.membership().get_joint_config());
    // This runs for each request to a follower. Building a set of all voters would cost more than checking
    // the earlier configurations for duplicates.
    sets.clone().enumerate().flat_map(move |(position, set)| {
        let before = sets.clone().take(position);
        set.iter().filter(move |id| !before.clone().any(|earlier| earlier.contains(id)))
    })
}

/// The position of a replica in the election order, and how many replicas are in that order. The leader is
/// not in it. The order rotates from group to group, so that the survivors share the leaderships of a lost
/// node. The rotation has no short period: placement has one, and the two could cancel each other.
/// Replicas on `demoted` nodes come after all others.
pub(in crate::raft) fn rank(
    metrics: &RaftMetrics<TypeConfig>,
    group: u16,
    replica: ReplicaId,
    demoted: &[u128],
) -> (u32, usize) {
    let leader = leader_replica(metrics);
    let stands = |id: &&ReplicaId| leader != Some(**id) || **id == replica;
    let rivals = || voters(metrics).filter(stands);
    let count = rivals().count();
    let rotation = (usize::from(group.wrapping_mul(GOLDEN_STEP)) * count) >> u16::BITS;
    let rotated = |id: ReplicaId| (rivals().filter(|other| **other < id).count() + rotation) % count.max(1);
    if demoted.is_empty() {
        return (rotated(replica) as u32, count);
    }
    let membership = metrics.membership_config.membership();
    let is_demoted = |id| membership.get_node(&id).is_some_and(|host| demoted.contains(&host.node_id));
    let order = |id: ReplicaId| (is_demoted(id), rotated(id));
    (rivals().filter(|other| order(**other) < order(replica)).count() as u32, count)
}
