//! How this node comes into a cluster: carries out what [`protocol`] decides.
//!
//! `discovery` finds the other nodes. `joining` asks a cluster to admit this node. `new_cluster` does what
//! the members of a bootstrap attempt have to do once it is committed.

pub(super) mod discovery;
mod joining;
mod new_cluster;
pub mod protocol;

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::{info, warn};
use uuid::Uuid;

use self::joining::Joining;
use self::new_cluster::NewCluster;
use self::protocol::{Action, BootstrapMessage, BootstrapProtocol, Durable, Event, View};
use super::calls;
use super::own::file::DurableFile;
use super::own::record::OwnRecord;
use super::settings::{ClusterSettings, NodeParts};
use super::state::{ClusterId, NodeId};
use crate::peer::{LinkState, Peers};
use crate::store::Failure;

/// Bootstraps or joins a cluster, and remembers to which one this node belongs.
pub(super) struct Bootstrap {
    me: NodeId,
    peers: Peers,
    failure: Failure,
    file: Arc<DurableFile>,
    joining: Joining,
    new_cluster: NewCluster,
    /// Locked until all actions of an event are carried out.
    protocol: tokio::sync::Mutex<BootstrapProtocol>,
    /// The cluster that this node belongs to, if any. Can be read while `protocol` is locked.
    cluster: Mutex<Option<ClusterId>>,
}

impl Bootstrap {
    /// `durable` is the membership record that is stored in `file`.
    pub(super) fn new(
        settings: &ClusterSettings,
        parts: &NodeParts,
        file: &Arc<DurableFile>,
        durable: Durable,
        own: &Arc<OwnRecord>,
    ) -> Bootstrap {
        let me = NodeId(settings.node_id);
        let size = (!settings.seeds.is_empty()).then_some(settings.cluster_size);
        let cluster = durable.cluster();
        if let Some(ClusterId(cluster)) = cluster {
            parts.peers.set_cluster(cluster);
        }
        let protocol = BootstrapProtocol::restore(me, size, durable);
        Bootstrap {
            me,
            peers: parts.peers.clone(),
            failure: parts.failure.clone(),
            file: file.clone(),
            joining: Joining::new(me, settings.replace, parts, own),
            new_cluster: NewCluster::new(me, parts, own),
            protocol: tokio::sync::Mutex::new(if settings.replace { protocol.join_only() } else { protocol }),
            cluster: Mutex::new(cluster),
        }
    }

    /// The cluster that this node belongs to, if any.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        *self.cluster.lock()
    }

    /// Whether this node is a full member, for which the cluster state lists the replicas to host.
    pub(super) async fn is_member(&self) -> bool {
        matches!(self.protocol.lock().await.durable(), Durable::Member { .. })
    }

    /// Passes an event to `protocol` and carries out the returned actions, in order.
    pub(super) async fn on(&self, event: Event) {
        let mut protocol = self.protocol.lock().await;
        let new_id = ClusterId(Uuid::new_v4().as_u128());
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            for action in protocol.on(event, new_id) {
                match action {
                    Action::Persist(durable) => {
                        if let Err(error) = self.file.save(&durable) {
                            // The following actions rely on the saved record.
                            self.failure.raise(format!("cluster.json: {error}"), false);
                            return;
                        }
                        log_membership(&durable);
                        if let Some(ClusterId(cluster)) = durable.cluster() {
                            *self.cluster.lock() = Some(ClusterId(cluster));
                            self.peers.set_cluster(cluster);
                        }
                    }
                    Action::Send(to, message) => self.send(to, message),
                    Action::Join { through, cluster } => {
                        if self.joining.ask(through).await {
                            events.push(Event::Joined(cluster));
                        }
                    }
                    Action::Host { members, .. } => self.new_cluster.host(&members).await,
                }
            }
        }
    }

    /// Writes the first state of a cluster that was just bootstrapped. For the leader of the meta group.
    pub(super) async fn write_first_state(&self) {
        let Some((cluster, members)) = self.bootstrapped().await else { return };
        self.new_cluster.write_state(cluster, &members).await;
    }

    /// The cluster that was bootstrapped and its first members, until this node hosts its part of it.
    async fn bootstrapped(&self) -> Option<(ClusterId, BTreeSet<NodeId>)> {
        match self.protocol.lock().await.durable() {
            Durable::Bootstrapped { cluster, members } => Some((*cluster, members.clone())),
            _ => None,
        }
    }

    /// Logs why this node has no cluster yet. If a lost disk blocks a bootstrap attempt for good, only this
    /// log shows it.
    pub(super) async fn log_wait(&self, view: &View) {
        let protocol = self.protocol.lock().await;
        let (reason, members) = match protocol.durable() {
            // `joining` logs why the cluster does not admit this node.
            Durable::Nothing if view.nodes.values().any(Option::is_some) => return,
            Durable::Nothing if !protocol.may_bootstrap() => (
                "FASTPACA_REPLACE is set, and no seed belongs to a cluster. Unset it to bootstrap a new one",
                None,
            ),
            Durable::Nothing if !view.complete => ("not every seed responds", None),
            Durable::Nothing => ("fewer nodes than FASTPACA_CLUSTER_SIZE are there, or see the same", None),
            Durable::Promised { members, .. } => {
                ("the coordinator of the bootstrap has not reported its outcome", Some(members))
            }
            Durable::Coordinating { members, .. } => ("not every member has promised", Some(members)),
            Durable::Bootstrapped { members, .. } => ("the cluster has no state yet", Some(members)),
            Durable::Member { .. } => return,
        };
        let in_sight = view.nodes.len() + 1;
        let is_silent = |node: &&NodeId| **node != self.me && !view.nodes.contains_key(node);
        let silent: Vec<&NodeId> = members.into_iter().flatten().filter(is_silent).collect();
        let links = self.peers.links().borrow().clone();
        let down = links.iter().filter(|link| matches!(link.state, LinkState::Dialling | LinkState::Down(_)));
        let unreachable: Vec<_> = down.map(|link| link.address).collect();
        warn!(event = "founding_waits", reason, in_sight, ?silent, ?unreachable);
    }

    /// Sends in the background. Messages may be lost, so there is no need to wait.
    fn send(&self, to: NodeId, message: BootstrapMessage) {
        if let BootstrapMessage::Reject { why, .. } = &message {
            info!(event = "founding_refused", founder = %to, why);
        }
        let peers = self.peers.clone();
        tokio::spawn(async move {
            let _ = calls::call::<()>(&peers, to, calls::BOOTSTRAP, &message).await;
        });
    }
}

/// Logs what this node remembers of its membership from now on.
fn log_membership(durable: &Durable) {
    let list = |members: &BTreeSet<NodeId>| members.iter().copied().collect::<Vec<_>>();
    match durable {
        Durable::Nothing => info!(event = "cluster_membership", membership = "none"),
        Durable::Promised { coordinator, attempt, members } => {
            let members = list(members);
            info!(
                event = "cluster_membership",
                membership = "promised",
                founder = %coordinator,
                founding = %attempt,
                ?members
            );
        }
        Durable::Coordinating { attempt, members } => {
            let members = list(members);
            info!(event = "cluster_membership", membership = "founding", founding = %attempt, ?members);
        }
        Durable::Bootstrapped { cluster, members } => {
            info!(event = "cluster_membership", membership = "founded", %cluster, members = ?list(members));
        }
        Durable::Member { cluster } => info!(event = "cluster_membership", membership = "member", %cluster),
    }
}
