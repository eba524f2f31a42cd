//! How replicas move: computes the next cluster state from the current one and what was observed. Pure.
//!
//! The leader of the meta group uses it like this: gather [`Observed`] from the group leaders, call [`plan`],
//! write the returned state by compare and set, and begin again. **Each observed membership must come from a
//! leader that knew the same version of the state**, so old reports are dropped whenever the state changes.
//! Each group leader then brings its group to the document, as [`super::membership`] says. Nothing else is
//! remembered anywhere, so everything resumes after a crash.
//!
//! What always holds:
//! - At most [`MOVES_MAX`] groups move concurrently, that is, differ from their placement.
//! - A moving group finishes its move before it is planned again, with two exceptions. The move cannot finish
//!   if the new voter died or is unreachable for the leader, or if one of the group's nodes was removed. The
//!   move is pointless if the new voter's node is being drained.
//! - No change leaves a group with fewer caught-up voters than it had, unless the operator left fewer nodes
//!   than that.
//! - No replica is taken off a dead node just because it is dead. Only an operator, or a node that replaces
//!   the dead one, does that.
//! - In the end every group has [`REPLICATION`] voters on active nodes, if there are enough nodes. The
//!   numbers of voters on active nodes differ by at most one, and so do the numbers of groups they should
//!   lead.
//!
//! With zones (see `zones.rs`), spreading a group comes before balance, so the numbers of voters are even
//! only within each zone. The meta group may go from five voters to three. A move to a full disk is given up.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use xxhash_rust::xxh3::xxh3_64;

use super::membership::Membership;
use super::placement::meta_voters;
use super::state::{ClusterState, GroupPlacement, NodeId, NodeState, REPLICATION, Replica, ReplicaId, Role};
use super::zones::Zones;

/// Maximum number of groups that move concurrently. Each sends a snapshot to some node, and all of them share
/// the nodes' bulk links.
pub const MOVES_MAX: usize = 8;

/// What was observed of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// A node that is not listed counts as silent.
    pub nodes: BTreeMap<NodeId, Reachability>,
    /// Reported by the group leaders. A group is missing if no leader responds or its membership is changing.
    pub groups: BTreeMap<u16, Membership>,
    /// The nodes that each group's leader reaches. A group is missing if its leader does not report this.
    pub reached: BTreeMap<u16, BTreeSet<NodeId>>,
    /// The nodes that each group's leader has not reached for so long that they count as dead.
    pub lost: BTreeMap<u16, BTreeSet<NodeId>>,
    /// The nodes whose disks have no room for new replicas.
    pub full: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    Up,
    /// Unreachable for a short time, or not heard from yet. The node keeps its replicas and gets no new ones.
    Silent,
    /// Out of reach for so long that no one should wait for it.
    Dead,
}

impl Observed {
    /// All nodes are up, and all groups have the members that the state says.
    pub fn all_well(state: &ClusterState) -> Observed {
        let groups = (0..).zip(&state.groups).map(|(number, group)| {
            let voters = group.voters();
            let learners = group.learners();
            let caught_up = voters.keys().chain(learners.keys()).copied().collect();
            (number, Membership { voters, learners, caught_up })
        });
        Observed {
            nodes: state.nodes.keys().map(|node| (*node, Reachability::Up)).collect(),
            groups: groups.collect(),
            ..Observed::default()
        }
    }

    pub fn reachability(&self, node: NodeId) -> Reachability {
        self.nodes.get(&node).copied().unwrap_or(Reachability::Silent)
    }

    /// Whether the group's leader could reach a new replica on this node.
    fn is_reached(&self, node: NodeId, group: u16) -> bool {
        self.reached.get(&group).is_none_or(|reached| reached.contains(&node))
    }
}

/// Returns the state to write next, or `None` if there is nothing to do at present.
pub fn plan(state: &ClusterState, seen: &Observed) -> Option<ClusterState> {
    let mut planner = Planner::new(state, seen);
    planner.forget_departed();
    planner.repair();
    planner.balance_voters();
    planner.balance_leaders();
    (planner.state != *state).then_some(planner.state)
}

/// Whether every group was observed with the members that it should have.
pub fn is_settled(state: &ClusterState, seen: &Observed) -> bool {
    let settled = |(number, placement): (u16, &GroupPlacement)| {
        seen.groups.get(&number).is_some_and(|actual| actual.matches(placement))
    };
    (0..).zip(&state.groups).all(settled)
}

/// Whether nothing will be planned before the state changes, whatever is observed until then: every group has
/// the members that it should have, and nothing would be planned if all nodes were up.
pub fn is_final(state: &ClusterState, seen: &Observed) -> bool {
    is_settled(state, seen) && is_balanced(state)
}

/// Whether nothing would be planned if all nodes were up, and all groups had the members that the state says.
pub(super) fn is_balanced(state: &ClusterState) -> bool {
    plan(state, &Observed::all_well(state)).is_none()
}

struct Planner<'a> {
    state: ClusterState,
    seen: &'a Observed,
    active: BTreeSet<NodeId>,
    /// `None` if zones are ignored.
    zones: Option<Zones<'a>>,
    /// Number of voters of conversation groups on each active node.
    load: BTreeMap<NodeId, usize>,
    /// Groups that differ from their placement, or were not observed.
    moving: BTreeSet<u16>,
    meta: u16,
}

impl<'a> Planner<'a> {
    fn new(state: &'a ClusterState, seen: &'a Observed) -> Planner<'a> {
        let meta = u16::try_from(state.groups.len() - 1).expect("group numbers are 16 bits wide");
        let settled = |group: &u16| {
            seen.groups.get(group).is_some_and(|actual| actual.matches(&state.groups[usize::from(*group)]))
        };
        let active: BTreeSet<NodeId> = state.active().collect();
        let mut load: BTreeMap<NodeId, usize> = active.iter().map(|node| (*node, 0)).collect();
        for node in state.groups[..usize::from(meta)].iter().flat_map(|group| group.voters().into_values()) {
            load.entry(node).and_modify(|load| *load += 1);
        }
        let moving = (0..=meta).filter(|group| !settled(group)).collect();
        Planner { state: state.clone(), seen, active, zones: Zones::of(state), load, moving, meta }
    }

    /// Removes leaving replicas from the list once the membership was observed without them.
    fn forget_departed(&mut self) {
        for (number, actual) in &self.seen.groups {
            let group = &mut self.state.groups[usize::from(*number)];
            group.replicas.retain(|replica| replica.role != Role::Leaving || actual.has(replica.id));
        }
    }

    /// Gives groups the members that they should have: first the meta group, then the groups with the fewest
    /// live voters. This also spreads groups over zones.
    fn repair(&mut self) {
        let live = |group: u16| {
            let voters = self.state.groups[usize::from(group)].voters();
            voters.values().filter(|node| self.can_host_new(**node)).count()
        };
        let mut groups: Vec<u16> = (0..=self.meta).filter(|group| self.may_move(*group)).collect();
        groups.sort_by_cached_key(|group| (*group != self.meta, live(*group), *group));
        for group in groups {
            let room = self.moving.len() < MOVES_MAX || self.moving.contains(&group);
            let wanted = room.then(|| self.wanted(group)).flatten();
            if let Some(wanted) = wanted {
                self.place(group, wanted);
            }
        }
    }

    /// Whether a group may be planned: it has settled, or it cannot or need not finish its current move.
    fn may_move(&self, group: u16) -> bool {
        let Some(actual) = self.seen.groups.get(&group) else { return false };
        let stuck = |replica: &Replica| match replica.role {
            Role::Leaving => false,
            _ if self.state.is(replica.node, NodeState::Removed) => true,
            // A replica that is not a voter yet need not become one on a node that is being drained.
            Role::Voter => {
                let is_missing = !actual.voters.contains_key(&replica.id);
                self.is_lost(group, replica, actual) || (is_missing && !self.active.contains(&replica.node))
            }
            Role::Learner => false,
        };
        !self.moving.contains(&group) || self.state.groups[usize::from(group)].replicas.iter().any(stuck)
    }

    /// Whether a replica's node died, was lost to the group's leader, or ran out of room, before the replica
    /// became a voter.
    fn is_lost(&self, group: u16, replica: &Replica, actual: &Membership) -> bool {
        let is_gone = self.seen.reachability(replica.node) == Reachability::Dead
            || self.seen.lost.get(&group).is_some_and(|lost| lost.contains(&replica.node));
        (is_gone || self.lacks_room(replica.node, group)) && !actual.voters.contains_key(&replica.id)
    }

    /// Whether to keep a group's new replica away from a node because its disk is full. Zones can assign a
    /// node far more than an even share, and moves that wait for its disk would block all others. With only
    /// three nodes there is no other place, so the moves wait. The meta group always fits.
    fn lacks_room(&self, node: NodeId, group: u16) -> bool {
        let avoids_full_nodes = self.zones.is_some() && self.active.len() > REPLICATION;
        avoids_full_nodes && group != self.meta && self.seen.full.contains(&node)
    }

    /// Whether a node may get new replicas.
    fn can_host_new(&self, node: NodeId) -> bool {
        self.active.contains(&node) && self.seen.reachability(node) == Reachability::Up
    }

    /// Whether a node may get a new replica of this group.
    fn is_free(&self, node: NodeId, group: u16) -> bool {
        self.can_host_new(node)
            && self.state.groups[usize::from(group)].on(node).is_none()
            && self.seen.is_reached(node, group)
            && !self.lacks_room(node, group)
    }

    /// The number of voters that a group should have.
    fn voter_count(&self, group: u16) -> usize {
        if group != self.meta {
            return self.active.len().min(REPLICATION);
        }
        let usual = meta_voters(self.active.len());
        let meta = &self.state.groups[usize::from(group)];
        self.zones.as_ref().map_or(usual, |zones| zones.meta_voters(meta, usual))
    }

    /// The placement that a group should have. `None` if it has it already, or if the change is not safe.
    fn wanted(&self, group: u16) -> Option<GroupPlacement> {
        let old = &self.state.groups[usize::from(group)];
        let actual = self.seen.groups.get(&group)?;
        let count = self.voter_count(group);
        let (stay, fall_back) = self.candidates(group, actual);
        let candidates = stay.into_iter().chain(self.free_nodes(group));
        let mut hosts = match &self.zones {
            Some(zones) => zones.choose(old, candidates.collect(), count),
            None => candidates.take(count).collect(),
        };
        // Voters on nodes that are being drained stay if no other node can take over.
        let short = count - hosts.len();
        hosts.extend(fall_back.into_iter().take(short));
        let mut new = old.clone();
        for node in hosts.iter().filter(|node| old.on(**node).is_none()) {
            new.add(*node, Role::Voter);
        }
        if group == self.meta {
            let member = |node: &NodeId| !self.state.is(*node, NodeState::Removed);
            let up = |node: &NodeId| self.seen.reachability(*node) == Reachability::Up;
            for node in self.state.nodes.keys().filter(|node| member(node) && up(node)) {
                if new.on(*node).is_none() {
                    new.add(*node, Role::Learner);
                }
            }
        }
        for replica in &mut new.replicas {
            let hosts_meta = group == self.meta && !self.state.is(replica.node, NodeState::Removed);
            replica.role = if hosts.contains(&replica.node) {
                Role::Voter
            } else if hosts_meta {
                Role::Learner
            } else {
                Role::Leaving
            };
        }
        let voters = new.voters().into_keys().collect();
        (new != *old && is_safe(&voters, actual, count)).then_some(new)
    }

    /// The nodes whose replicas can be voters, in two lists: the nodes that should stay voters, best first,
    /// and the fallback nodes to use if the first list is too short.
    fn candidates(&self, group: u16, actual: &Membership) -> (Vec<NodeId>, Vec<NodeId>) {
        let replicas = &self.state.groups[usize::from(group)].replicas;
        let usable = replicas.iter().filter(|replica| !self.is_lost(group, replica, actual));
        let (mut stay, mut fall_back): (Vec<&Replica>, Vec<&Replica>) =
            usable.partition(|replica| self.active.contains(&replica.node));
        let load = |replica: &Replica| self.load[&replica.node];
        let up = |replica: &Replica| self.seen.reachability(replica.node) == Reachability::Up;
        // Making a learner on a dead or silent node a voter would gain nothing.
        stay.retain(|replica| {
            replica.role == Role::Voter || up(replica) || actual.voters.contains_key(&replica.id)
        });
        stay.sort_by_key(|replica| (replica.role, !actual.caught_up.contains(&replica.id), load(replica)));
        let is_removed = |replica: &&Replica| self.state.is(replica.node, NodeState::Removed);
        let is_voter = |replica: &&Replica| actual.voters.contains_key(&replica.id);
        // A new replica on a draining or removed node may have become a voter by now.
        fall_back
            .retain(|replica| is_voter(replica) || (replica.role == Role::Voter && !is_removed(replica)));
        fall_back.sort_by_key(|replica| (!is_voter(replica), is_removed(replica)));
        let nodes = |replicas: Vec<&Replica>| replicas.into_iter().map(|replica| replica.node).collect();
        (nodes(stay), nodes(fall_back))
    }

    /// Nodes that may get a new replica of a group, the least loaded first. Equally loaded nodes are in a
    /// different order for each group, so that a node's groups are spread over many others.
    fn free_nodes(&self, group: u16) -> Vec<NodeId> {
        let free = |node: &NodeId| self.is_free(*node, group);
        let mut nodes: Vec<NodeId> = self.active.iter().copied().filter(free).collect();
        nodes.sort_by_cached_key(|node| (self.load[node], shuffle(group, *node)));
        nodes
    }

    fn place(&mut self, group: u16, placement: GroupPlacement) {
        let old = std::mem::replace(&mut self.state.groups[usize::from(group)], placement);
        let new = &self.state.groups[usize::from(group)];
        if group != self.meta {
            for node in old.voters().values() {
                self.load.entry(*node).and_modify(|load| *load -= 1);
            }
            for node in new.voters().values() {
                self.load.entry(*node).and_modify(|load| *load += 1);
            }
        }
        self.moving.insert(group);
    }

    /// Moves voters from the fullest to the emptiest nodes. Each move reduces the sum of the squared loads,
    /// so the loop terminates. No move reduces the number of a group's zones, so `repair` never has to undo a
    /// move.
    fn balance_voters(&mut self) {
        while self.moving.len() < MOVES_MAX {
            let Some((group, from, to)) = self.best_shift() else { return };
            let mut placement = self.state.groups[usize::from(group)].clone();
            placement.add(to, Role::Voter);
            let leaving = placement.replicas.iter_mut().find(|replica| replica.node == from);
            leaving.expect("it was found there").role = Role::Leaving;
            self.place(group, placement);
        }
    }

    fn best_shift(&self) -> Option<(u16, NodeId, NodeId)> {
        let mut nodes: Vec<NodeId> = self.active.iter().copied().collect();
        nodes.sort_by_key(|node| self.load[node]);
        let hosts: Vec<NodeId> = nodes.iter().copied().filter(|node| self.can_host_new(*node)).collect();
        for &from in nodes.iter().rev() {
            for &to in hosts.iter().take_while(|to| self.load[*to] + 1 < self.load[&from]) {
                let groups = (0..self.meta).filter(|group| self.can_shift(*group, from, to));
                // Avoid moving the preferred leader, which would also cost a transfer of the leadership.
                let leads = |group: &u16| {
                    self.state.groups[usize::from(*group)].preferred().is_some_and(|first| first.node == from)
                };
                if let Some(group) = groups.min_by_key(|group| (leads(group), shuffle(*group, to))) {
                    return Some((group, from, to));
                }
            }
        }
        None
    }

    fn can_shift(&self, group: u16, from: NodeId, to: NodeId) -> bool {
        let placement = &self.state.groups[usize::from(group)];
        placement.has_voter_on(from)
            && self.is_free(to, group)
            && !self.moving.contains(&group)
            && self.zones.as_ref().is_none_or(|zones| zones.allows_move(placement, from, to))
    }

    /// Changes the preferred leaders so that each active node is preferred equally often, and no other node
    /// is. This only reorders replicas and moves no data, so it may change any group.
    fn balance_leaders(&mut self) {
        let mut leads: BTreeMap<NodeId, usize> = self.active.iter().map(|node| (*node, 0)).collect();
        let mut without_leader = Vec::new();
        for group in 0..self.meta {
            let preferred = self.state.groups[usize::from(group)].preferred();
            match preferred.and_then(|replica| leads.get_mut(&replica.node)) {
                Some(count) => *count += 1,
                None => without_leader.push(group),
            }
        }
        for group in without_leader {
            let voters = self.state.groups[usize::from(group)].voters().into_values();
            let least = voters.filter(|node| leads.contains_key(node)).min_by_key(|node| leads[node]);
            if let Some(node) = least {
                self.prefer(group, node);
                *leads.entry(node).or_default() += 1;
            }
        }
        while let Some((from, path)) = self.relief_path(&leads) {
            let to = path.iter().fold(from, |_, (group, node)| {
                self.prefer(*group, *node);
                *node
            });
            *leads.entry(from).or_default() -= 1;
            *leads.entry(to).or_default() += 1;
        }
    }

    /// Finds a chain of groups in which each can pass its leadership to the next node. It goes from a node
    /// that leads too many groups to one that leads at least two fewer. If there is no such chain, the
    /// leaders cannot be spread more evenly.
    fn relief_path(&self, leads: &BTreeMap<NodeId, usize>) -> Option<(NodeId, Vec<(u16, NodeId)>)> {
        let least = leads.values().min()?;
        let mut heavy: Vec<NodeId> = leads.keys().copied().filter(|node| leads[node] > least + 1).collect();
        if heavy.is_empty() {
            return None;
        }
        heavy.sort_by_key(|node| Reverse(leads[node]));
        let mut handovers: BTreeMap<NodeId, BTreeMap<NodeId, u16>> = BTreeMap::new();
        for group in 0..self.meta {
            let placement = &self.state.groups[usize::from(group)];
            let Some(first) = placement.preferred() else { continue };
            for to in
                placement.voters().into_values().filter(|to| leads.contains_key(to) && *to != first.node)
            {
                handovers.entry(first.node).or_default().entry(to).or_insert(group);
            }
        }
        heavy.into_iter().find_map(|from| {
            let goal = |node: NodeId| leads[&node] + 1 < leads[&from];
            shortest_path(from, &handovers, goal).map(|path| (from, path))
        })
    }

    fn prefer(&mut self, group: u16, node: NodeId) {
        let replicas = &mut self.state.groups[usize::from(group)].replicas;
        let at = replicas.iter().position(|replica| replica.node == node).expect("it is a voter there");
        replicas[..=at].rotate_right(1);
    }
}

/// Whether these voters are safe: at least as many of them are caught up as at present, or as many as the
/// group should have. New voters count, since they catch up before they become voters.
fn is_safe(voters: &BTreeSet<ReplicaId>, actual: &Membership, count: usize) -> bool {
    let counts = |id: &ReplicaId| actual.caught_up.contains(id) || !actual.voters.contains_key(id);
    let after = voters.iter().filter(|id| counts(id)).count();
    !voters.is_empty() && after >= actual.caught_up_voters().min(count)
}

/// Breadth-first search for the nearest node that is a goal.
fn shortest_path(
    from: NodeId,
    edges: &BTreeMap<NodeId, BTreeMap<NodeId, u16>>,
    goal: impl Fn(NodeId) -> bool,
) -> Option<Vec<(u16, NodeId)>> {
    let mut paths = BTreeMap::from([(from, Vec::new())]);
    let mut queue = VecDeque::from([from]);
    while let Some(node) = queue.pop_front() {
        if goal(node) {
            return paths.remove(&node);
        }
        for (next, group) in edges.get(&node).into_iter().flatten() {
            if !paths.contains_key(next) {
                let mut path = paths[&node].clone();
                path.push((*group, *next));
                paths.insert(*next, path);
                queue.push_back(*next);
            }
        }
    }
    None
}

fn shuffle(group: u16, node: NodeId) -> u64 {
    let mut bytes = [0; 18];
    bytes[..2].copy_from_slice(&group.to_le_bytes());
    bytes[2..].copy_from_slice(&node.0.to_le_bytes());
    xxh3_64(&bytes)
}
