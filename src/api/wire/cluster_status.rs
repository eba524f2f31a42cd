//! The status of the cluster as JSON.

use std::time::Duration;

use axum::response::Response;
use http::StatusCode;
use serde_json::{Map, Value, json};

use super::answer::respond;
use crate::shards::placement::GROUPS;
use crate::shards::{ClusterStatus, LinkStatus, NodeState, NodeStatus};

/// `answered_by` is the name of the node that was asked.
pub(crate) fn answer(answered_by: &str, status: &ClusterStatus) -> Response {
    let leaders: Map<String, Value> =
        status.leaders.iter().map(|(group, name)| (group.to_string(), json!(name))).collect();
    let json = json!({
        "cluster_id": status.cluster.map(hex),
        "answered_by": answered_by,
        "version": status.version,
        "groups": GROUPS,
        "groups_without_leader": status.groups_without_leader,
        "groups_without_quorum": status.groups_without_quorum,
        "groups_without_replica": status.groups_without_replica,
        "moving": status.moving,
        "leaders_by_group": leaders,
        "nodes": status.nodes.iter().map(describe_node).collect::<Vec<_>>(),
    });
    respond(StatusCode::OK, json.to_string())
}

fn describe_node(node: &NodeStatus) -> Value {
    let state = match node.standing {
        NodeState::Joining => "joining",
        NodeState::Active => "active",
        NodeState::Draining => "draining",
    };
    let (link, lasting, why, round_trip) = match &node.link {
        LinkStatus::Here => ("up", None, None, None),
        LinkStatus::Up { lasting, round_trip } => ("up", Some(*lasting), None, *round_trip),
        LinkStatus::Down { lasting, why } => ("down", *lasting, why.as_deref(), None),
    };
    json!({
        "name": node.name,
        "id": hex(node.id),
        "address": node.address,
        "state": state,
        "link": link,
        "link_seconds": lasting.map(|lasting| lasting.as_secs()),
        "link_error": why,
        "rtt_us": round_trip.as_ref().map(Duration::as_micros),
        "groups": node.groups,
        "leaders": node.leaders,
        "lag": node.lag,
        "incarnation": node.incarnation,
        "protocol": [node.protocol.0, node.protocol.1],
    })
}

fn hex(id: u128) -> String {
    format!("{id:032x}")
}
