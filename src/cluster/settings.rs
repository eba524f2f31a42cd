//! What a node's membership in its cluster starts with.

use std::sync::Arc;
use std::time::Duration;

use crate::peer::Peers;
use crate::raft::Node;
use crate::shards::Shards;
use crate::store::Failure;

/// A node's settings for its cluster.
pub struct ClusterSettings {
    pub node_id: u128,
    pub name: String,
    /// This node's failure domain.
    pub zone: Option<String>,
    pub seeds: Vec<String>,
    /// How many nodes must meet before they bootstrap a cluster.
    pub cluster_size: usize,
    /// Whether to take over the name of a node whose data is lost.
    pub replace: bool,
    /// Whether this node helps to demote a slow or flapping one.
    pub auto_demote: bool,
    /// Address where others reach this node. `None` lets them find out.
    pub advertise: Option<String>,
    /// Listen address. Used until another node has reported the address it sees.
    pub listen: String,
    /// The time between two rounds of replica comparisons. A round compares only the groups that are due.
    pub comparison_interval: Duration,
}

/// The parts of the node that the cluster works with.
#[derive(Clone)]
pub struct NodeParts {
    pub node: Arc<Node>,
    pub peers: Peers,
    pub shards: Shards,
    pub failure: Failure,
}
