//! Which single changes are rejected, and what a new and a growing cluster look like.

use std::collections::BTreeSet;

use super::super::change::{Rejection, StateChange};
use super::super::plan::{MOVES_MAX, Observed, Reachability, plan};
use super::super::share::{placed_on, share};
use super::super::state::*;
use super::*;

fn spread(counts: impl IntoIterator<Item = usize>) -> usize {
    let counts: Vec<usize> = counts.into_iter().collect();
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

fn dead(state: &ClusterState, node: u128) -> Observed {
    let mut seen = Observed::all_well(state);
    seen.nodes.insert(NodeId(node), Reachability::Dead);
    seen
}

#[test]
fn a_new_cluster_is_balanced() {
    for nodes in 1..=20 {
        let state = initial_state(nodes);
        let conversations = &state.groups[..usize::from(META_GROUP)];
        let ids: Vec<NodeId> = state.active().collect();
        let load = |node| conversations.iter().filter(|group| group.on(node).is_some()).count();
        let leads =
            |node| conversations.iter().filter(|group| group.preferred().unwrap().node == node).count();
        assert!(spread(ids.iter().map(|node| load(*node))) <= 1, "{nodes} nodes");
        assert!(spread(ids.iter().map(|node| leads(*node))) <= 1, "{nodes} nodes");
        assert_eq!(state.groups[256].replicas.len(), nodes as usize);
        assert_eq!(plan(&state, &Observed::all_well(&state)), None, "{nodes} nodes");
    }
}

/// The replica could never catch up, and would keep others from moving.
#[test]
fn replicas_move_only_to_nodes_that_the_leader_reaches() {
    let mut state = initial_state(3);
    state.admit(NodeId(4), record("d"), false, &Observed::all_well(&state)).unwrap();
    let former: BTreeSet<NodeId> = (1..=3).map(NodeId).collect();
    let mut seen = Observed::all_well(&state);
    seen.reached = (0..META_GROUP).step_by(2).map(|group| (group, former.clone())).collect();
    let next = plan(&state, &seen).unwrap();
    let moved: Vec<u16> =
        (0..META_GROUP).filter(|group| next.groups[usize::from(*group)].on(NodeId(4)).is_some()).collect();
    assert_eq!(moved.len(), MOVES_MAX - 1, "in addition to the meta group: {moved:?}");
    assert!(moved.iter().all(|group| group % 2 == 1), "{moved:?}");
}

/// The group keeps its former voters, and another group may move instead.
#[test]
fn a_move_ends_when_the_leader_has_lost_the_new_node() {
    let mut state = initial_state(3);
    state.admit(NodeId(4), record("d"), false, &Observed::all_well(&state)).unwrap();
    let before = state.clone();
    let moving = plan(&state, &Observed::all_well(&state)).unwrap();
    let moves = |state: &ClusterState| -> Vec<u16> {
        (0..META_GROUP).filter(|group| state.groups[usize::from(*group)].on(NodeId(4)).is_some()).collect()
    };
    let cut = moves(&moving);
    let mut seen = Observed::all_well(&before);
    let former: BTreeSet<NodeId> = (1..=3).map(NodeId).collect();
    for group in &cut {
        seen.reached.insert(*group, former.clone());
    }
    let waiting = plan(&moving, &seen).unwrap_or_else(|| moving.clone());
    assert_eq!(moves(&waiting), cut, "a link that has just gone may come back");

    for group in &cut {
        seen.lost.insert(*group, [NodeId(4)].into());
    }
    let next = plan(&waiting, &seen).unwrap();
    for group in &cut {
        let was = &before.groups[usize::from(*group)];
        let is = &next.groups[usize::from(*group)];
        assert_eq!(was.voters(), is.voters());
    }
    let others = moves(&plan(&next, &seen).unwrap());
    assert!(!others.is_empty() && others.iter().all(|group| !cut.contains(group)), "{others:?}");
}

/// A node may be drained because it cannot take its replicas, and other moves wait for these to end.
#[test]
fn draining_a_node_ends_moves_to_it() {
    let mut state = initial_state(3);
    state.admit(NodeId(4), record("d"), false, &Observed::all_well(&state)).unwrap();
    let seen = Observed::all_well(&state);
    let mut moving = plan(&state, &seen).unwrap();
    let listed = |state: &ClusterState| {
        let voters = state.groups.iter().flat_map(|group| group.voters().into_values());
        voters.filter(|node| *node == NodeId(4)).count()
    };
    assert_eq!(listed(&moving), MOVES_MAX - 1);
    moving.drain("d").unwrap();
    assert_eq!(listed(&plan(&moving, &seen).unwrap()), 0);
}

#[test]
fn a_new_node_gets_its_fair_share_and_no_more() {
    let mut state = initial_state(3);
    state.admit(NodeId(4), record("d"), false, &Observed::all_well(&state)).unwrap();
    let mut moved = 0;
    while let Some(next) = plan(&state, &Observed::all_well(&state)) {
        let new = |group: usize| next.groups[group].next_replica > state.groups[group].next_replica;
        let started = (0..256).filter(|group| new(*group)).count();
        assert!(started <= MOVES_MAX);
        moved += started;
        state = next;
    }
    assert_eq!(moved, 256 * 3 / 4);
    assert_eq!(state.groups[256].learners().into_values().collect::<Vec<_>>(), [NodeId(4)]);
}

#[test]
fn a_protocol_version_counts_once_all_nodes_speak_it() {
    let mut state = initial_state(3);
    assert!(state.older_than(1).is_none() && state.older_than(2).is_some());
    let versions = [(1, 2), (2, 3), (1, 2)];
    for (n, (node, protocol)) in state.nodes.clone().keys().zip(versions).enumerate() {
        assert!(state.older_than(2).is_some(), "{n} of 3 do");
        state.nodes.get_mut(node).unwrap().protocol = protocol;
    }
    assert!(state.older_than(2).is_none() && state.older_than(3).is_some());
    let removed = state.nodes.values_mut().next().unwrap();
    removed.protocol = (1, 1);
    removed.state = NodeState::Removed;
    assert!(state.older_than(2).is_none(), "removed nodes do not count");
}

#[test]
fn older_nodes_are_kept_out_once_the_cluster_needs_more() {
    let mut state = initial_state(3);
    let well = Observed::all_well(&state);
    let speaks = |name: &str, newest| NodeRecord { protocol: (1, newest), ..record(name) };
    for (node, name, newest) in [(1, "a", 5), (2, "b", 3), (3, "c", 4)] {
        assert!(state.admit(NodeId(node), speaks(name, newest), false, &well).unwrap());
    }
    let before = state.clone();
    let older = Rejection::Older { name: "b".to_owned(), speaks: 3, needs: 4 };
    assert_eq!(state.require(4).unwrap_err(), older);
    assert!(older.to_string().contains("`b` speaks protocol 3"), "{older}");
    assert_eq!(state, before);
    assert!(!state.require(0).unwrap(), "nothing changed");

    assert!(state.admit(NodeId(2), speaks("b", 4), false, &well).unwrap());
    assert!(state.require(4).unwrap() && !state.require(3).unwrap() && !state.require(4).unwrap());
    assert_eq!(state.needs, 4);
    let rejected = Rejection::Older { name: "d".to_owned(), speaks: 3, needs: 4 };
    assert_eq!(state.admit(NodeId(4), speaks("d", 3), false, &well).unwrap_err(), rejected);
    assert_eq!(state.admit(NodeId(2), speaks("b", 3), false, &well).unwrap_err(), older);
    assert!(state.admit(NodeId(4), speaks("d", 4), false, &well).unwrap());
}

#[test]
fn a_name_belongs_to_one_node() {
    let state = initial_state(3);
    let admit = |node, name, replace, seen: &Observed| {
        let mut state = state.clone();
        state.admit(NodeId(node), record(name), replace, seen).map(|changed| (changed, state))
    };
    let well = Observed::all_well(&state);
    assert_eq!(admit(9, "b", false, &well).unwrap_err(), Rejection::NameTaken("b".to_owned()));
    let waits = admit(9, "b", true, &well).unwrap_err();
    assert_eq!(waits, Rejection::NotLost("b".to_owned()));
    // It has what it would be told to set.
    assert!(!waits.to_string().contains("FASTPACA_REPLACE"), "{waits}");
    assert_eq!(admit(9, "b", false, &dead(&state, 2)).unwrap_err(), Rejection::NameKnown("b".to_owned()));
    assert_eq!(admit(1, "b", true, &dead(&state, 2)).unwrap_err(), Rejection::Renamed("b".to_owned()));
    assert!(!admit(1, "a", false, &well).unwrap().0, "nothing changed");
    let (changed, replaced) = admit(9, "b", true, &dead(&state, 2)).unwrap();
    assert!(changed && replaced.is(NodeId(2), NodeState::Removed) && replaced.named("b") == Some(NodeId(9)));
    let again = replaced.clone().admit(NodeId(2), record("b"), true, &well);
    assert_eq!(again.unwrap_err(), Rejection::WasRemoved("b".to_owned()));

    let mut moved = state.clone();
    let elsewhere = NodeRecord { address: "10.0.0.9:4000".to_owned(), ..record("b") };
    moved.drain("b").unwrap();
    assert!(moved.admit(NodeId(2), elsewhere.clone(), false, &well).unwrap());
    assert_eq!(moved.nodes[&NodeId(2)].address, elsewhere.address);
    assert!(moved.is(NodeId(2), NodeState::Draining), "a new address undrains nothing");
    let restarted = NodeRecord { incarnation: Some(2), ..elsewhere.clone() };
    assert!(moved.admit(NodeId(2), restarted, false, &well).unwrap());
    let late = moved.admit(NodeId(2), elsewhere, false, &well);
    assert_eq!(late.unwrap_err(), Rejection::Outdated("b".to_owned()));
}

#[test]
fn a_node_that_is_needed_is_not_removed() {
    let mut state = initial_state(3);
    let well = Observed::all_well(&state);
    assert_eq!(state.remove("x", &well).unwrap_err(), Rejection::Unknown("x".to_owned()));
    assert_eq!(state.remove("a", &well).unwrap_err(), Rejection::NotDrained("a".to_owned()));

    let mut seen = dead(&state, 1);
    seen.groups.remove(&7);
    assert_eq!(state.remove("a", &seen).unwrap_err(), Rejection::NoLeader(7));
    let mut seen = dead(&state, 1);
    seen.nodes.insert(NodeId(2), Reachability::Silent);
    assert_eq!(state.remove("a", &seen).unwrap_err(), Rejection::Majority { name: "a".to_owned(), group: 0 });
    state.remove("a", &dead(&state, 1)).unwrap();
    assert!(state.is(NodeId(1), NodeState::Removed));

    // With two voters neither can be spared. The last active node has nowhere to move its replicas.
    let mut two = initial_state(2);
    assert!(matches!(two.remove("a", &dead(&two, 1)), Err(Rejection::Majority { .. })));
    two.drain("a").unwrap();
    assert_eq!(two.drain("b").unwrap_err(), Rejection::LastActive("b".to_owned()));
    assert!(two.undrain("a").unwrap() && !two.undrain("a").unwrap());
}

/// Erasures tell which nodes left the cluster before they had wiped their files.
#[test]
fn a_removal_has_its_first_date() {
    let mut state = initial_state(3);
    state.remove("a", &dead(&state, 1)).unwrap();
    for now_ms in [7, 8] {
        state.date_removals(now_ms);
    }
    let dates: Vec<_> = state.nodes.values().map(|node| node.removed_ms).collect();
    assert_eq!(dates, [Some(7), None, None]);
}

#[test]
fn a_full_cluster_admits_no_node() {
    let nodes: u128 = super::super::change::NODES_MAX as u128;
    let mut state = initial_state(1);
    for node in 2..=nodes {
        state.admit(NodeId(node), record(&format!("node-{node}")), false, &Observed::default()).unwrap();
    }
    let late = state.admit(NodeId(nodes + 1), record("late"), false, &Observed::default());
    assert_eq!(late.unwrap_err(), Rejection::Full);
}

#[test]
fn an_initial_member_has_its_whole_share_and_a_new_node_has_none() {
    for (nodes, least) in [(1, 256), (2, 256), (3, 256), (4, 192), (5, 153), (7, 109)] {
        let mut state = initial_state(nodes);
        assert_eq!(share(&state, NodeId(1)), least, "of {nodes} nodes");
        let placed = placed_on(&state, NodeId(1)).unwrap().len();
        assert!((least..=least + 1).contains(&placed), "{placed} of {nodes} nodes");
        let joiner = NodeId(nodes + 1);
        state.admit(joiner, record("joiner"), false, &Observed::default()).unwrap();
        assert_eq!(placed_on(&state, joiner), Some(vec![]));
        state.drain("joiner").unwrap();
        assert_eq!(placed_on(&state, joiner), None);
    }
}

#[test]
fn the_log_names_changes_as_operators_do() {
    let admit = StateChange::Admit { node: NodeId(2), record: record("b"), replace: false };
    let text = "admit or update b at b.example:4000, node id 00000000000000000000000000000002";
    assert_eq!(admit.to_string(), text);
    assert_eq!(StateChange::Drain { name: "b".to_owned() }.to_string(), "drain b");
}
