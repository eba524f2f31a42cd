//! The schemas of operators' requests and answers in the API document. The code does not use them otherwise.
#![allow(dead_code, reason = "only their schemas are used")]

use serde::Deserialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;

#[derive(ToSchema)]
pub(super) struct Health {
    #[schema(pattern = "^(ok|starting|draining|degraded)$")]
    status: String,
    reason: Option<String>,
}

/// Names a node. By default, the one that receives the request.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeName {
    name: Option<String>,
}

/// How far an erasure is.
#[derive(ToSchema)]
pub(super) struct Erasure {
    erasure: u64,
    #[schema(pattern = "^(conversation|event)$")]
    of: String,
    #[schema(format = DateTime)]
    erased_at: String,
    /// When it must be done.
    #[schema(format = DateTime)]
    due_at: String,
    /// When no file of any node and no row of the archive had it any more. Null until then.
    #[schema(required, format = DateTime)]
    done_at: Option<String>,
    /// What still has something of it.
    waits_for: Vec<Obstacle>,
    /// Nodes that were removed from the cluster before they had wiped their files.
    left_with: Vec<String>,
}

/// What delays an erasure: a `node` and `why` it is not done, the reason why the `archive` still has rows, or
/// what `forks` still need.
#[derive(ToSchema)]
pub(super) struct Obstacle {
    #[schema(nullable = false)]
    node: Option<String>,
    #[schema(nullable = false)]
    why: Option<String>,
    #[schema(nullable = false)]
    archive: Option<String>,
    #[schema(nullable = false)]
    forks: Option<String>,
}

#[derive(ToSchema)]
pub(super) struct Cluster {
    /// Null until the node belongs to a cluster.
    cluster_id: Option<String>,
    /// The name of the node that answers. Links and lag are as it sees them.
    answered_by: String,
    /// The version of the cluster state. It rises with every change.
    version: u64,
    /// Number of groups that conversations are spread over. Here and below, the group of the cluster state
    /// does not count.
    groups: u64,
    /// Groups that no node in reach leads.
    groups_without_leader: u64,
    /// The numbers of the groups that cannot elect a leader, because most of their nodes are unreachable.
    groups_without_quorum: Vec<u16>,
    /// The numbers of the groups of which no node is reachable.
    groups_without_replica: Vec<u16>,
    /// Groups that do not have all the members they should have.
    moving: u64,
    /// For each group number, the name of the node that leads it. 256 is the group of the cluster state.
    leaders_by_group: Map<String, Value>,
    nodes: Vec<Node>,
}

#[derive(ToSchema)]
pub(super) struct Node {
    name: String,
    id: String,
    address: String,
    #[schema(pattern = "^(joining|active|draining)$")]
    state: String,
    /// Whether the node that answers has a link to this one.
    #[schema(pattern = "^(up|down)$")]
    link: String,
    /// For how long the link has been up or down.
    link_seconds: Option<u64>,
    /// Why the link is down.
    link_error: Option<String>,
    /// Round-trip time of the last ping.
    rtt_us: Option<u64>,
    /// Conversation groups that the node hosts. If it does not answer, those that it should host.
    groups: u64,
    /// Conversation groups that the node leads.
    leaders: u64,
    /// Committed log entries that the node has not applied yet. Null if it does not answer.
    lag: Option<u64>,
    /// Rises with every start of the node.
    incarnation: Option<u64>,
    /// The lowest and the highest version of the peer protocol that the node speaks.
    #[schema(min_items = 2, max_items = 2)]
    protocol: Vec<u16>,
}
