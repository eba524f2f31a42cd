//! Calls between nodes about the cluster. They use the control lane and have JSON bodies.
//!
//! Unknown fields are ignored, so that adjacent versions understand each other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::change::StateChange;
use super::membership::Membership;
use super::state::{ClusterId, NodeId};
use super::upgrade::UpgradeReport;
use crate::peer::{CallError, Lane, Peers, Rejected};
use crate::raft::DiskStatus;

/// The range of these methods.
pub(super) const METHODS: RangeInclusive<u16> = 32..=47;
/// Carries a [`super::bootstrap::protocol::BootstrapMessage`]. The response is empty.
pub(super) const BOOTSTRAP: u16 = 32;
/// Returns [`NodeIdentity`].
pub(super) const STATUS: u16 = 33;
/// Carries a [`ChangeRequest`] and returns [`ChangeResponse`].
pub(super) const CHANGE: u16 = 34;
/// Carries a [`StateRequest`] and returns the newest state that the node knows, as a [`StateResponse`].
/// Returns `null` if the caller already has that state.
pub(super) const STATE: u16 = 35;
/// Returns [`Report`].
pub(super) const REPORT: u16 = 36;
/// Returns a [`WipeReport`](crate::store::WipeReport).
pub(super) const WIPED: u16 = 37;
/// Carries a [`NodeTask`](crate::shards::NodeTask) and returns its report. Both are MessagePack on the bulk
/// lane, since a task may have messages.
pub(super) const TASK: u16 = 38;
/// Returns digests of a replica's conversations, on the bulk lane. See [`super::comparison`].
pub(super) const DIGESTS: u16 = 39;
/// Carries an [`Opinion`](super::demotion::detector::Opinion). The response is empty.
pub(super) const PROBE: u16 = 40;

/// A change may pass through one node that knows the leader of the meta group.
pub(super) const HOPS_MAX: u8 = 2;
/// Timeout of each call.
pub(super) const LIMIT: Duration = Duration::from_secs(5);

/// Which cluster a node belongs to, and which address it sees of the caller.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodeIdentity {
    pub(super) cluster: Option<ClusterId>,
    /// The caller's address as the called node sees it.
    pub(super) you: String,
}

/// A change on its way to the leader of the meta group.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ChangeRequest {
    pub(super) change: StateChange,
    /// How many more times the request may be forwarded.
    pub(super) hops_left: u8,
}

/// The result of a change.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ChangeResponse {
    /// `None` if the change was made.
    pub(super) failure: Option<ChangeFailure>,
}

/// Why a change was not made, or why that is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ChangeFailure {
    pub(super) kind: FailureKind,
    pub(super) why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FailureKind {
    NoSuchNode,
    #[serde(rename = "refused")]
    Rejected,
    /// Not made, but may succeed later.
    Unavailable,
    UnknownOutcome,
}

/// The body of [`STATE`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StateRequest {
    /// The version that the caller has.
    pub(super) known: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StateResponse {
    pub(super) version: u64,
    /// Encoded by [`super::state::ClusterState::encode`].
    pub(super) state: String,
}

/// A node's report about itself and the groups that it leads.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    /// The version of the cluster state that the node follows.
    pub(super) version: u64,
    /// The membership of each group that the node leads, unless that membership is changing.
    pub(super) led: BTreeMap<u16, Membership>,
    /// The term of each group that the node leads, even if the group's membership is changing.
    pub(super) terms: BTreeMap<u16, u64>,
    /// The number of conversation groups with a running replica on the node.
    pub(super) hosted: u32,
    /// Committed entries that its replicas have not applied yet, in total.
    pub(super) unapplied: u64,
    /// The node itself, and all nodes that it reaches.
    pub(super) reached: BTreeSet<NodeId>,
    /// The nodes that the reporting node has not reached for [`super::last_seen::DEAD_AFTER`], and so counts
    /// as dead.
    pub(super) lost: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) disk: Option<DiskStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) upgrade: Option<UpgradeReport>,
    /// Whether its disk has no room for new replicas.
    pub(super) is_full: bool,
}

/// Calls a method and decodes the response.
pub(super) async fn call<A: DeserializeOwned>(
    peers: &Peers,
    to: NodeId,
    method: u16,
    body: &impl Serialize,
) -> Result<A, CallError> {
    let body = encode(body).map_err(|rejected| CallError::NotSent(rejected.0))?;
    let response = peers.call(to.0, Lane::Control, method, &[body], LIMIT).await?;
    // The call was served, even if its response cannot be read.
    decode(&response).map_err(|rejected| CallError::Lost(rejected.0))
}

pub(super) fn encode(value: &impl Serialize) -> Result<Bytes, Rejected> {
    serde_json::to_vec(value).map(Bytes::from).map_err(|e| Rejected(e.to_string()))
}

pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Rejected> {
    serde_json::from_slice(body).map_err(|e| Rejected(format!("undecodable body: {e}")))
}
