//! Tests of the pure code: golden bytes, single changes, and two simulations that are fully determined by a
//! seed. `FASTPACA_SEED=7 cargo test --lib cluster:: -- --nocapture` runs one seed and prints its trace.
//! Other modules have their own tests, for which `lone` starts a node.

mod bootstrap_sim;
mod changes;
mod demotion;
mod golden;
pub(super) mod lone;
mod plan_sim;
mod zones;

use std::collections::BTreeMap;

use super::state::{ClusterId, ClusterState, NodeId, NodeRecord, NodeState, RestoreMarker};

fn record(name: &str) -> NodeRecord {
    NodeRecord {
        name: name.to_owned(),
        address: format!("{name}.example:4000"),
        zone: None,
        state: NodeState::Active,
        incarnation: Some(1),
        marker: Some(RestoreMarker { value: u64::MAX - 1, instance: u64::MAX }),
        protocol: (1, 1),
        joined_ms: 1_800_000_000_000,
        removed_ms: None,
    }
}

/// Nodes 1, 2, ... named a, b, ...
fn records(count: u128) -> BTreeMap<NodeId, NodeRecord> {
    let name = |node: u128| char::from(b'a' + (node as u8 - 1)).to_string();
    (1..=count).map(|node| (NodeId(node), record(&name(node)))).collect()
}

pub(super) fn initial_state(count: u128) -> ClusterState {
    ClusterState::initial(ClusterId(0xc1), records(count))
}
