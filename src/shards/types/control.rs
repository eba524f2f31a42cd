//! What the API asks of the cluster, as plain types and a trait. So the API does not depend on the code that
//! implements it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::conversation::ConversationId;
use crate::raft::DiskStatus;

/// Shows and changes the members of the cluster. Any node can be asked about any node.
pub trait ClusterControl: Send + Sync + 'static {
    /// `None` until this node belongs to a cluster.
    fn id(&self) -> Option<u128>;
    /// Returns after about a second at most, even if nodes are out of reach.
    fn status(&self) -> BoxFuture<'_, ClusterStatus>;
    /// Starts to move a node's replicas elsewhere. The only node of a cluster stops taking writes instead.
    fn drain<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ControlError>>;
    /// Cancels a drain.
    fn undrain<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ControlError>>;
    /// Moves a node's leaderships to the others, until [`ClusterControl::undemote`].
    fn demote<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ControlError>>;
    /// Ends a demotion, also an automatic one.
    fn undemote<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ControlError>>;
    /// Removes a node from the cluster for good.
    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ControlError>>;
    /// Runs a task on the members. Returns each member's report, by the member's name.
    fn delegate(&self, task: NodeTask) -> BoxFuture<'_, Result<BTreeMap<String, TaskReport>, ControlError>>;
}

/// What an operator asks of every member. Nodes exchange it as MessagePack. Each task is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeTask {
    /// Begin a scrub, and compare all replicas.
    Scrub,
    /// Name the conversations with a damaged message that no replica has, and those on which replicas differ.
    ListLost,
    /// Repair lost messages from this encoded command of a backup.
    Repair(Bytes),
    /// Redact the lost messages of a conversation. Members are asked in turn, until one has done it.
    GiveUp(ConversationId),
    /// Keep the upgrade from becoming final.
    HoldUpgrade,
    /// End the hold, and make the upgrade final.
    FinishUpgrade,
}

/// What a member has done for a [`NodeTask`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskReport {
    /// Why the member failed or did not respond.
    pub error: Option<String>,
    /// The conversations with lost messages, each with the damaged files.
    pub lost: BTreeMap<String, Vec<String>>,
    /// The conversations on which the member's replicas differ from another node's, by that node's name.
    pub differing: BTreeMap<String, BTreeSet<String>>,
    /// The groups that the member could not compare in full, by the other node and the reason.
    pub uncompared: BTreeMap<String, Vec<u16>>,
    /// How many messages the member has repaired from the backup.
    pub repaired: u64,
    /// The seqs that the member has redacted.
    pub redacted: Vec<u64>,
    /// How many messages of summaries the member has replaced.
    pub summaries: u64,
    /// How many lost bodies the member could not give up, because they are neither events nor summaries.
    pub others: u64,
}

impl TaskReport {
    /// Whether the member has given up a conversation's lost messages, or has found that it cannot.
    pub fn has_judged_lost(&self) -> bool {
        !self.redacted.is_empty() || self.summaries > 0 || self.others > 0
    }
}

/// Why the cluster was not changed, or why that is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// No node has the name.
    #[error("{0}")]
    NoSuchNode(String),
    /// Not possible in the cluster's current state.
    #[error("{0}")]
    Rejected(String),
    /// Not done. Safe to retry.
    #[error("{0}")]
    Unavailable(String),
    /// May have been done. Safe to repeat.
    #[error("{0}")]
    UnknownOutcome(String),
}

/// The cluster as one node sees it.
#[derive(Debug, Clone, Default)]
pub struct ClusterStatus {
    /// `None` until the node belongs to a cluster.
    pub cluster: Option<u128>,
    /// Version of the cluster state. It rises with every change.
    pub version: u64,
    /// Conversation groups that no node in reach leads.
    pub groups_without_leader: usize,
    /// The leaderless groups that cannot elect a leader, because too few of their voters are reachable.
    pub groups_without_quorum: Vec<u16>,
    /// The leaderless groups of which no node with the data is reachable.
    pub groups_without_replica: Vec<u16>,
    /// Conversation groups that do not have all the members they should have.
    pub moving: usize,
    /// The name of the node that leads each group, including the meta group.
    pub leaders: BTreeMap<u16, String>,
    /// Sorted by name.
    pub nodes: Vec<NodeStatus>,
    /// `None` unless an upgrade can still be rolled back.
    pub upgrade: Option<UpgradeStatus>,
    /// `None` if no node has a zone, or if the cluster has only one node.
    pub zones: Option<ZoneStatus>,
}

/// How well the cluster would survive the loss of a zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZoneStatus {
    /// Groups that could lose their majority with one zone, including the meta group.
    pub groups_at_risk: usize,
    /// `None` if no group is at risk, and every active node has a zone.
    pub obstacle: Option<ZoneObstacle>,
}

/// Why the replicas are not fully placed by zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ZoneObstacle {
    /// Contains the names of the active nodes that have no zone.
    NodesWithoutZone(Vec<String>),
    /// The active nodes are in fewer than three zones.
    TooFewZones,
    /// The zones are in order, and replicas have yet to move.
    Moving,
}

/// An upgrade that is not final yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UpgradeStatus {
    /// When the upgrade becomes final at the latest, as a Unix time in milliseconds. `None` while it waits.
    pub final_at_ms: Option<u64>,
    /// The names of the nodes that are not upgraded yet.
    pub waits_for: Vec<String>,
    /// The names of the nodes on which an operator holds the upgrade.
    pub held_by: Vec<String>,
}

/// One node of the cluster.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    pub name: String,
    pub id: u128,
    pub address: String,
    pub zone: Option<String>,
    pub state: NodeState,
    pub demotion: Option<DemotionStatus>,
    pub link: LinkStatus,
    /// Conversation groups it hosts. If it does not respond, those that it should host.
    pub groups: usize,
    /// Conversation groups it leads.
    pub leaders: usize,
    /// Committed entries that it has not applied yet. `None` if it does not respond.
    pub lag: Option<u64>,
    /// Rises with every start of the node.
    pub incarnation: Option<u64>,
    /// The lowest and the highest version of the peer protocol that it speaks.
    pub protocol: (u16, u16),
    /// `None` if it does not respond.
    pub disk: Option<DiskStatus>,
}

/// Why a node leads no group while another one can.
#[derive(Debug, Clone)]
pub struct DemotionStatus {
    /// `operator`, `slow` or `flapping`.
    pub reason: &'static str,
    /// A Unix time in milliseconds.
    pub since_ms: u64,
    /// The evidence, and what ends the demotion, in words for an operator.
    pub detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// Does not belong to a cluster yet.
    Joining,
    Active,
    Draining,
}

/// How the node that was asked reaches another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkStatus {
    /// It is the node that was asked.
    Here,
    Up {
        lasting: Duration,
        round_trip: Option<Duration>,
    },
    Down {
        /// How long the link has been down. `None` if no connection was attempted yet.
        lasting: Option<Duration>,
        why: Option<String>,
    },
}
