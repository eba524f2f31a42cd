//! Simulates a cluster that grows, shrinks, drains, loses and replaces nodes while replicas are planned and
//! moved. No step loses data. In the end everything is balanced and there is nothing left to do.
//!
//! In a world with zones, nodes also change or lose their zones, disks fill up, and whole zones fail.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use xxhash_rust::xxh3::xxh3_64;

use super::super::membership::*;
use super::super::placement::*;
use super::super::plan::*;
use super::super::state::*;
use super::super::zones;
use super::zones::assert_spread;
use super::{record, records};
use crate::testing::{Rng, for_seeds};

const SEEDS: u64 = 200;
const STORMY: usize = 150;
const CALM_MAX: usize = 1500;
/// Fewer groups than a real cluster has, to be fast.
const GROUPS: u16 = 20;
const NODES_MAX: usize = 9;
/// The zones that nodes draw from. Repeated names make the zones uneven.
const ZONE_POOLS: [&str; 4] = ["abc", "aaabbc", "aabcd", "abcdef"];

#[test]
fn moves_are_safe_and_end_in_balance() {
    for_seeds(SEEDS, |seed| World::new(seed, GROUPS).run());
}

#[test]
fn a_cluster_of_full_size_too() {
    for_seeds(2, |seed| World::new(seed, META_GROUP).run());
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in 0..5 {
        assert_eq!(World::new(seed, GROUPS).run(), World::new(seed, GROUPS).run());
    }
}

#[test]
fn moves_between_zones_are_safe_and_end_spread() {
    for_seeds(SEEDS / 2, |seed| World::with_zones(seed, GROUPS).run());
}

/// The digest was recorded with the planner of release 0.7.0. The traces contain every planned placement.
#[test]
fn plans_without_zones_are_those_of_the_release_before_zones() {
    let trace = |seed| {
        let mut world = World::new(seed, GROUPS);
        world.full = [NodeId(2), NodeId(5)].into();
        world.run()
    };
    let traces: String = (0..20).map(trace).collect();
    assert_eq!(xxh3_64(traces.as_bytes()), 11174707952319004038);
}

struct World {
    rng: Rng,
    state: ClusterState,
    /// The groups' actual Raft memberships.
    actual: Vec<Membership>,
    /// Replicas on the nodes' disks, and all replicas that were dropped.
    hosted: BTreeMap<(u16, NodeId), ReplicaId>,
    forgotten: BTreeSet<(u16, ReplicaId)>,
    liveness: BTreeMap<NodeId, Reachability>,
    /// For each group, a node that its leader does not reach although others do.
    cut: BTreeMap<u16, NodeId>,
    /// The nodes that report a full disk.
    full: BTreeSet<NodeId>,
    /// One of [`ZONE_POOLS`], or empty in a world without zones.
    zone_pool: Vec<char>,
    nodes: u128,
    /// The last state for which nothing was left to do.
    last_final: Option<ClusterState>,
    trace: String,
}

impl World {
    fn new(seed: u64, groups: u16) -> World {
        let mut rng = Rng::new(seed);
        let count = 1 + rng.below(4) as u128;
        World::of(rng, count, groups)
    }

    fn with_zones(seed: u64, groups: u16) -> World {
        let mut rng = Rng::new(seed);
        let count = 3 + rng.below(7) as u128;
        let mut world = World::of(rng, count, groups);
        world.zone_pool = world.rng.pick(&ZONE_POOLS).chars().collect();
        (1..=count).for_each(|node| world.draw_zone(NodeId(node)));
        world
    }

    fn of(rng: Rng, count: u128, groups: u16) -> World {
        let nodes = records(count);
        let placement = initial_placement(&nodes.keys().copied().collect(), groups);
        let member = |group: &GroupPlacement| {
            let voters = group.voters();
            let learners = group.learners();
            let caught_up = voters.keys().chain(learners.keys()).copied().collect();
            Membership { voters, learners, caught_up }
        };
        let mut world = World {
            rng,
            actual: placement.iter().map(member).collect(),
            hosted: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            liveness: nodes.keys().map(|node| (*node, Reachability::Up)).collect(),
            cut: BTreeMap::new(),
            state: ClusterState {
                cluster: ClusterId(1),
                needs: 0,
                nodes,
                groups: placement,
                demotions: Default::default(),
            },
            full: BTreeSet::new(),
            zone_pool: Vec::new(),
            nodes: count,
            last_final: None,
            trace: format!("{count} nodes\n"),
        };
        world.host();
        world
    }

    fn run(mut self) -> String {
        for _ in 0..STORMY {
            if self.rng.one_in(6) {
                self.disturb();
            }
            if !self.zone_pool.is_empty() && self.rng.one_in(15) {
                self.disturb_zones();
            }
            self.round(true);
        }
        self.full.clear();
        let silent = |liveness: &mut Reachability| *liveness = Reachability::Up;
        self.liveness.values_mut().for_each(silent);
        if self.rng.one_in(2) {
            self.cut.clear();
        }
        let mut idle = 0;
        for round in 0.. {
            assert!(round < CALM_MAX, "it never comes to rest\n{}", self.trace);
            idle = if self.round(false) { 0 } else { idle + 1 };
            if idle > 30 {
                break;
            }
        }
        self.check_rest();
        self.trace
    }

    /// Observes the cluster, lets the group leaders work, then plans with the earlier observation. Returns
    /// whether anything changed.
    fn round(&mut self, stormy: bool) -> bool {
        let seen = self.observe(stormy);
        let mut moved = false;
        for group in 0..self.actual.len() {
            if self.rng.one_in(2) && seen.groups.contains_key(&(group as u16)) {
                moved |= self.converge(group);
            }
        }
        let was_final = self.last_final.as_ref() == Some(&self.state);
        if let Some(next) = plan(&self.state, &seen) {
            assert!(!was_final, "nothing was left to do\n{}", self.trace);
            self.check_plan(&next, &seen);
            self.state = next;
            self.host();
            moved = true;
        } else if !was_final && is_final(&self.state, &seen) {
            self.last_final = Some(self.state.clone());
        }
        moved
    }

    fn observe(&mut self, stormy: bool) -> Observed {
        let mut groups = BTreeMap::new();
        for (number, actual) in (0u16..).zip(&mut self.actual) {
            // Replicas on dead nodes fall behind. Others catch up sooner or later.
            for (id, node) in actual.voters.iter().chain(&actual.learners) {
                if self.liveness[node] != Reachability::Up || self.cut.get(&number) == Some(node) {
                    actual.caught_up.remove(id);
                } else if !stormy || self.rng.one_in(4) {
                    actual.caught_up.insert(*id);
                }
            }
            let led = actual.voters.keys().any(|id| actual.caught_up.contains(id))
                && has_quorum(actual, &self.liveness);
            let leader_crashed = stormy && self.rng.one_in(20);
            if led && !leader_crashed {
                groups.insert(number, actual.clone());
            }
        }
        let reached = |cut| self.liveness.keys().copied().filter(|node| *node != cut).collect();
        Observed {
            nodes: self.liveness.clone(),
            groups,
            reached: self.cut.iter().map(|(group, cut)| (*group, reached(*cut))).collect(),
            lost: self.cut.iter().map(|(group, cut)| (*group, [*cut].into())).collect(),
            full: self.full.clone(),
        }
    }

    fn converge(&mut self, group: usize) -> bool {
        let placement = &self.state.groups[group];
        let actual = &self.actual[group];
        let mut next = actual.clone();
        match next_change(placement, actual) {
            MembershipStep::Settled | MembershipStep::Wait => return false,
            MembershipStep::Learn(learners) => next.learners.extend(learners),
            MembershipStep::Replace => {
                next.voters = placement.voters();
                next.learners = placement.learners();
                next.learners
                    .retain(|id, _| actual.voters.contains_key(id) || actual.learners.contains_key(id));
            }
        }
        next.caught_up.retain(|id| next.voters.contains_key(id) || next.learners.contains_key(id));
        if !has_quorum(actual, &self.liveness) || !has_quorum(&next, &self.liveness) {
            return false;
        }
        let live = |m: &Membership| m.voters.keys().filter(|id| m.caught_up.contains(id)).count();
        assert!(live(&next) >= live(actual).min(next.voters.len()), "group {group}: {actual:?} -> {next:?}");
        writeln!(self.trace, "group {group}: {:?} -> {:?}", actual.voters, next.voters).unwrap();
        self.actual[group] = next;
        true
    }

    /// Nodes follow the document: they drop replicas that it does not list, and start those that it does.
    fn host(&mut self) {
        for (number, group) in (0u16..).zip(&self.state.groups) {
            let listed = |node: NodeId| group.on(node).map(|replica| replica.id);
            let hosted = self.hosted.range((number, NodeId(0))..=(number, NodeId(u128::MAX)));
            let gone = hosted.filter(|((_, node), id)| listed(*node) != Some(**id));
            let gone: Vec<_> = gone.map(|(key, id)| (*key, *id)).collect();
            for (key, id) in gone {
                let actual = &self.actual[usize::from(number)];
                assert!(
                    !actual.voters.contains_key(&id) && !actual.learners.contains_key(&id),
                    "a member forgot"
                );
                self.hosted.remove(&key);
                self.forgotten.insert((number, id));
            }
            for replica in &group.replicas {
                assert!(!self.forgotten.contains(&(number, replica.id)), "replica {} came back", replica.id);
                self.hosted.insert((number, replica.node), replica.id);
            }
        }
    }

    fn check_plan(&mut self, next: &ClusterState, seen: &Observed) {
        let differs = |state: &ClusterState, group: usize| {
            self.actual[group].voters != state.groups[group].voters()
                || self.actual[group].learners != state.groups[group].learners()
        };
        let roles = |state: &ClusterState, group: usize| {
            (state.groups[group].voters(), state.groups[group].learners())
        };
        let moving = (0..self.actual.len()).filter(|group| differs(next, *group)).count();
        let before = (0..self.actual.len()).filter(|group| differs(&self.state, *group)).count();
        assert!(moving <= before.max(MOVES_MAX), "{moving} groups in motion");
        for (number, (old, new)) in self.state.groups.iter().zip(&next.groups).enumerate() {
            let changed = roles(&self.state, number) != roles(next, number);
            assert!(!changed || seen.groups.contains_key(&(number as u16)), "planned in the dark");
            assert!(new.next_replica >= old.next_replica);
            let ids: BTreeSet<ReplicaId> = new.replicas.iter().map(|replica| replica.id).collect();
            let nodes: BTreeSet<NodeId> = new.replicas.iter().map(|replica| replica.node).collect();
            assert!(ids.len() == new.replicas.len() && nodes.len() == new.replicas.len(), "{new:?}");
            for replica in new.replicas.iter().filter(|replica| replica.id >= old.next_replica) {
                assert!(!next.is(replica.node, NodeState::Removed));
                assert!(
                    seen.reachability(replica.node) == Reachability::Up,
                    "a replica for a node that is away"
                );
            }
            // A replica that is not a member yet may be given up.
            let due = self.fewest_voters(number).min(self.actual[number].voters.len());
            assert!(!changed || new.voters().len() >= due, "{old:?} -> {new:?}");
            // Only the loss of a node may cost a settled group a zone.
            let is_settled = seen.groups.get(&(number as u16)).is_some_and(|actual| actual.matches(old));
            let is_whole = || old.voters().values().all(|node| next.is(*node, NodeState::Active));
            if changed && is_settled && number + 1 < next.groups.len() && self.has_three_zones() && is_whole()
            {
                let zones = |group: &GroupPlacement| self.count_zones(group.voters().into_values());
                assert!(zones(new) >= zones(old), "{old:?} -> {new:?}");
            }
            if new != old {
                writeln!(self.trace, "plan {number}: {:?}", new.replicas).unwrap();
            }
        }
    }

    fn check_rest(&self) {
        let active: Vec<NodeId> = self.state.active().collect();
        let conversations = &self.state.groups[..self.state.groups.len() - 1];
        let voters =
            |node| conversations.iter().filter(|group| group.voters().values().any(|v| *v == node)).count();
        let leads =
            |node| conversations.iter().filter(|group| group.preferred().unwrap().node == node).count();
        let spread = |counts: Vec<usize>| counts.iter().max().unwrap() - counts.iter().min().unwrap();
        let all_have_zones = active.iter().all(|node| self.state.nodes[node].zone.is_some());
        if self.cut.is_empty() && self.has_three_zones() && all_have_zones {
            assert_spread(&self.state);
            assert_eq!(zones::status(&self.state).unwrap().obstacle, None);
        }
        if self.cut.is_empty() && !self.has_three_zones() {
            assert!(spread(active.iter().map(|node| voters(*node)).collect()) <= 1, "{}", self.trace);
            assert!(spread(active.iter().map(|node| leads(*node)).collect()) <= 1, "{}", self.trace);
        }
        for (number, (placement, actual)) in self.state.groups.iter().zip(&self.actual).enumerate() {
            assert_eq!(
                next_change(placement, actual),
                MembershipStep::Settled,
                "group {number}\n{}",
                self.trace
            );
            // The group's leader may reach too few nodes.
            if self.cut.contains_key(&(number as u16)) {
                continue;
            }
            assert!(placement.replicas.iter().all(|replica| replica.role != Role::Leaving));
            assert!(
                placement.voters().values().all(|node| active.contains(node)),
                "group {number}: {placement:?}"
            );
            assert!(
                [self.fewest_voters(number), self.voters_due(number)].contains(&placement.voters().len())
            );
        }
        assert!(!self.cut.is_empty() || self.last_final.as_ref() == Some(&self.state), "{}", self.trace);
        let meta = self.state.groups.last().unwrap();
        let members = self.state.nodes.iter().filter(|(_, record)| record.state != NodeState::Removed);
        assert_eq!(meta.replicas.len(), members.count());
        assert_eq!(
            plan(&self.state, &Observed { nodes: self.liveness.clone(), ..Observed::default() }),
            None
        );
    }

    fn voters_due(&self, group: usize) -> usize {
        let active = self.state.active().count();
        if group + 1 == self.state.groups.len() { meta_voters(active) } else { active.min(REPLICATION) }
    }

    /// Like `voters_due`, except that zones may limit the meta group to three voters.
    fn fewest_voters(&self, group: usize) -> usize {
        if self.has_three_zones() { REPLICATION } else { self.voters_due(group) }
    }

    fn has_three_zones(&self) -> bool {
        self.count_zones(self.state.active()) >= 3
    }

    fn count_zones(&self, nodes: impl Iterator<Item = NodeId>) -> usize {
        nodes.filter_map(|node| self.state.nodes[&node].zone.as_ref()).collect::<BTreeSet<_>>().len()
    }

    /// Gives a node a random zone, or sometimes none.
    fn draw_zone(&mut self, node: NodeId) {
        if self.zone_pool.is_empty() {
            return;
        }
        let zone = self.rng.chance(95).then(|| self.rng.pick(&self.zone_pool).to_string());
        writeln!(self.trace, "{node} is in zone {zone:?}").unwrap();
        self.state.nodes.get_mut(&node).unwrap().zone = zone;
    }

    /// Changes the zone of a random node, fills its disk, or makes its whole zone fail or return.
    fn disturb_zones(&mut self) {
        let members: Vec<NodeId> = self.state.members().map(|(node, _)| node).collect();
        let node = self.rng.pick(&members);
        match self.rng.below(3) {
            0 => self.draw_zone(node),
            1 => self.full = [node].into(),
            _ => {
                let all_are_up = members.iter().all(|node| self.liveness[node] == Reachability::Up);
                for (other, record) in self.state.members() {
                    let fails = all_are_up && record.zone == self.state.nodes[&node].zone;
                    self.liveness.insert(other, if fails { Reachability::Dead } else { Reachability::Up });
                }
            }
        }
    }

    /// Changes a random thing in the cluster, unless the change is rejected.
    fn disturb(&mut self) {
        let members: Vec<NodeId> = self
            .state
            .nodes
            .iter()
            .filter(|(_, r)| r.state != NodeState::Removed)
            .map(|(id, _)| *id)
            .collect();
        let node = self.rng.pick(&members);
        let name = self.state.nodes[&node].name.clone();
        let down = members.iter().copied().find(|node| self.liveness[node] != Reachability::Up);
        let seen = self.observe(true);
        let what = self.rng.below(10);
        let done = match (what, down) {
            (0 | 1, _) if members.len() < NODES_MAX => {
                self.join(&format!("n{}", self.nodes + 1), false, &seen)
            }
            (2, _) => self.state.drain(&name).is_ok(),
            (3, _) => self.state.undrain(&name).is_ok(),
            (4, _) => self.state.remove(&name, &seen).is_ok(),
            (5, None) => self.liveness.insert(node, Reachability::Silent).is_some(),
            (5, Some(down)) => self.liveness.insert(down, Reachability::Dead).is_some(),
            (6, Some(down)) => self.liveness.insert(down, Reachability::Up).is_some(),
            (7, Some(down)) => {
                let name = self.state.nodes[&down].name.clone();
                self.join(&name, true, &seen)
            }
            (8, Some(down)) => {
                let name = self.state.nodes[&down].name.clone();
                self.state.remove(&name, &seen).is_ok()
            }
            (9, _) => self.cut_off(node),
            _ => false,
        };
        if done {
            writeln!(self.trace, "{what} happens to {name} or {down:?}").unwrap();
        }
    }

    /// Cuts the leader of a random group off from a node that is not one of its voters, or ends such a cut.
    fn cut_off(&mut self, node: NodeId) -> bool {
        let group = self.rng.below(self.actual.len() as u64 - 1) as u16;
        if self.cut.remove(&group).is_some() {
            return true;
        }
        let actual = &mut self.actual[usize::from(group)];
        if actual.voters.values().any(|voter| *voter == node) {
            return false;
        }
        actual.caught_up.retain(|id| actual.learners.get(id) != Some(&node));
        self.cut.insert(group, node).is_none()
    }

    fn join(&mut self, name: &str, replace: bool, seen: &Observed) -> bool {
        let node = NodeId(self.nodes + 1);
        let record = record(name);
        let admitted = self.state.admit(node, record, replace, seen).is_ok();
        if admitted {
            self.nodes += 1;
            self.draw_zone(node);
            self.liveness.insert(node, Reachability::Up);
        }
        admitted
    }
}

fn has_quorum(membership: &Membership, liveness: &BTreeMap<NodeId, Reachability>) -> bool {
    let up = membership.voters.values().filter(|node| liveness[node] == Reachability::Up).count();
    up > membership.voters.len() / 2
}
