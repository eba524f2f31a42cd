//! Where the planner puts replicas in given layouts of zones, and what operators are told.
//!
//! A layout has one letter for each node: its zone, or `-` for none.

use super::super::plan::{Observed, Reachability, plan};
use super::super::share::share;
use super::super::state::*;
use super::super::zones::status;
use super::{initial_state, record};
use crate::shards::ZoneObstacle;

#[test]
fn groups_are_spread_and_each_node_gets_its_share() {
    let layouts =
        [("aabc", 128, 3), ("aaabc", 206, 3), ("aabbc", 205, 5), ("aabbcc", 256, 5), ("aaabcd", 384, 5)];
    for (layout, fewest_moves, meta_voters) in layouts {
        let mut state = cluster(layout);
        assert_eq!(settle(&mut state), fewest_moves, "{layout}");
        assert_spread(&state);
        assert_eq!(state.groups[256].voters().len(), meta_voters, "{layout}");
        for node in state.active() {
            let share = share(&state, node);
            assert!((share..=share + 1).contains(&load(&state, node)), "{layout}: {:?}", loads(&state));
        }
    }
}

#[test]
fn nothing_moves_before_all_nodes_have_one_of_three_zones() {
    for layout in ["a-----", "ab-c--", "aaabc-", "aaaaaa", "aaabbb"] {
        let state = cluster(layout);
        assert_eq!(plan(&state, &Observed::all_well(&state)), None, "{layout}");
    }
}

#[test]
fn a_growing_cluster_is_never_at_risk() {
    let mut state = cluster("abc");
    for zone in "abc".chars() {
        join(&mut state, zone);
        while let Some(next) = plan(&state, &Observed::all_well(&state)) {
            state = next;
            assert_eq!(report(&state), (0, None));
        }
    }
    assert_eq!(loads(&state), [128; 6]);
}

#[test]
fn nodes_without_a_zone_take_no_zone_from_a_group() {
    let mut state = cluster("abcabc");
    join(&mut state, '-');
    assert_eq!(settle(&mut state), 0);
    state.drain("a").unwrap();
    state.drain("b").unwrap();
    settle(&mut state);
    assert_eq!(loads(&state), [0, 0, 128, 256, 256, 128, 0]);
    assert_eq!(report(&state), (0, Some(ZoneObstacle::NodesWithoutZone(vec!["n7".to_owned()]))));
}

#[test]
fn a_lost_zone_moves_nothing_until_its_nodes_are_removed() {
    let mut state = cluster("abcab");
    settle(&mut state);
    let mut seen = Observed::all_well(&state);
    seen.nodes.insert(NodeId(3), Reachability::Dead);
    assert_eq!(plan(&state, &seen), None);
    state.remove("c", &seen).unwrap();
    settle(&mut state);
    assert_eq!(loads(&state), [192, 192, 0, 192, 192]);
    assert_eq!(report(&state), (257, Some(ZoneObstacle::TooFewZones)));
}

#[test]
fn a_full_node_does_not_block_a_drain() {
    let mut state = cluster("aabb");
    let full = join(&mut state, 'c');
    let mut seen = Observed::all_well(&state);
    state = plan(&state, &seen).unwrap();
    assert!(load(&state, full) > 0, "moves to it have begun");
    state.drain("a").unwrap();
    seen.full.insert(full);
    while let Some(next) = plan(&state, &seen) {
        state = next;
        // All moves finish, except those to the full node.
        let mut finished = Observed::all_well(&state).groups;
        finished
            .retain(|group, _| *group == META_GROUP || !state.groups[usize::from(*group)].has_voter_on(full));
        seen.groups.extend(finished);
    }
    assert_eq!(loads(&state), [0, 256, 256, 256, 0]);
    settle(&mut state);
    assert_spread(&state);
}

#[test]
fn a_group_is_at_risk_until_its_move_has_ended() {
    let state = cluster("aabbcc");
    let moving = plan(&state, &Observed::all_well(&state)).unwrap();
    assert_eq!(report(&moving), (256, Some(ZoneObstacle::Moving)));
}

#[test]
fn the_status_is_silent_without_zones_and_for_a_single_node() {
    assert_eq!(status(&cluster("---")), None);
    assert_eq!(status(&cluster("a")), None);
    assert_eq!(report(&cluster("ab-")), (257, Some(ZoneObstacle::NodesWithoutZone(vec!["c".to_owned()]))));
}

/// Asserts that every group has a majority outside each zone, and that the loads within each zone are even.
pub(super) fn assert_spread(state: &ClusterState) {
    for node in state.active() {
        let is_neighbour = |other: &NodeId| state.nodes[other].zone == state.nodes[&node].zone;
        for group in &state.groups {
            let lost = group.voters().into_values().filter(is_neighbour).count();
            assert!(2 * lost < group.voters().len(), "{group:?} depends on the zone of {node}");
        }
        for other in state.active().filter(is_neighbour) {
            assert!(load(state, node).abs_diff(load(state, other)) <= 1, "{:?}", loads(state));
        }
    }
}

/// Returns a new cluster, whose placement does not consider the zones yet.
fn cluster(layout: &str) -> ClusterState {
    let mut state = initial_state(layout.len() as u128);
    for (record, letter) in state.nodes.values_mut().zip(layout.chars()) {
        record.zone = zone(letter);
    }
    state
}

fn zone(letter: char) -> Option<String> {
    (letter != '-').then(|| letter.to_string())
}

fn join(state: &mut ClusterState, letter: char) -> NodeId {
    let node = NodeId(state.nodes.len() as u128 + 1);
    let record = NodeRecord { zone: zone(letter), ..record(&format!("n{}", node.0)) };
    state.admit(node, record, false, &Observed::default()).unwrap();
    node
}

/// Plans until nothing is left to do. Returns how many replicas of conversation groups have moved.
fn settle(state: &mut ClusterState) -> usize {
    let created =
        |state: &ClusterState| conversations(state).iter().map(|group| group.next_replica).sum::<u64>();
    let before = created(state);
    while let Some(next) = plan(state, &Observed::all_well(state)) {
        *state = next;
    }
    (created(state) - before) as usize
}

fn report(state: &ClusterState) -> (usize, Option<ZoneObstacle>) {
    let status = status(state).unwrap();
    (status.groups_at_risk, status.obstacle)
}

fn conversations(state: &ClusterState) -> &[GroupPlacement] {
    &state.groups[..state.groups.len() - 1]
}

fn load(state: &ClusterState, node: NodeId) -> usize {
    conversations(state).iter().filter(|group| group.has_voter_on(node)).count()
}

fn loads(state: &ClusterState) -> Vec<usize> {
    state.nodes.keys().map(|node| load(state, *node)).collect()
}
