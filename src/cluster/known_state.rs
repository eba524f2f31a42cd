//! The cluster state that this node follows, and the subscribers to its changes.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::bootstrap::Bootstrap;
use super::calls::{self, StateRequest, StateResponse};
use super::demotion::Demotion;
use super::document::{self, Document, DocumentError};
use super::last_seen::LastSeen;
use super::own::markers;
use super::plan;
use super::settings::NodeParts;
use super::state::{ClusterState, META_GROUP, NodeId, NodeState, Role};
use super::zones;
use crate::metrics::DEMOTIONS;
use crate::shards::Placement;

/// Once the state requires this protocol, no release that cannot read sealed files starts with this data.
const SEALING_PROTOCOL: u16 = 19;

/// Time between two checks for a newer state, if no replica here reports one.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two checks for a state while this node has none yet.
const FIRST_INTERVAL: Duration = Duration::from_millis(100);

/// The newest cluster state that this node knows.
pub(super) struct KnownState {
    me: NodeId,
    parts: NodeParts,
    bootstrap: Arc<Bootstrap>,
    last_seen: Arc<LastSeen>,
    document: watch::Sender<Option<Arc<Document>>>,
    placement: watch::Sender<Arc<Placement>>,
    /// When this process last learnt of a new version. Locked until all parts of the node use that version.
    published: Mutex<Instant>,
    /// The last result of [`KnownState::is_balanced`], with the version of its state.
    balanced: Mutex<Option<(u64, bool)>>,
}

impl KnownState {
    /// `placement` receives who hosts which group.
    pub(super) fn new(
        me: NodeId,
        parts: &NodeParts,
        bootstrap: &Arc<Bootstrap>,
        last_seen: &Arc<LastSeen>,
        placement: watch::Sender<Arc<Placement>>,
    ) -> KnownState {
        let document = watch::Sender::new(None);
        let published = Mutex::new(Instant::now());
        KnownState {
            me,
            parts: parts.clone(),
            bootstrap: bootstrap.clone(),
            last_seen: last_seen.clone(),
            document,
            placement,
            published,
            balanced: Mutex::default(),
        }
    }

    /// `None` until this node knows a state.
    pub(super) fn document(&self) -> Option<Arc<Document>> {
        self.document.borrow().clone()
    }

    /// Receives every new version.
    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Arc<Document>>> {
        self.document.subscribe()
    }

    /// How long this process has known of no newer version.
    pub(super) fn age(&self) -> Duration {
        self.published.lock().elapsed()
    }

    /// Whether the planner has no more moves for this state. The result is cached, because it takes a whole
    /// plan, and every readiness probe of a joining node asks for it.
    pub(super) fn is_balanced(&self, document: &Document) -> bool {
        let mut cached = self.balanced.lock();
        if let Some((version, is_balanced)) = *cached
            && version == document.version
        {
            return is_balanced;
        }
        let is_balanced = plan::is_balanced(&document.state);
        *cached = Some((document.version, is_balanced));
        is_balanced
    }

    /// Follows the cluster state.
    pub(super) async fn follow(self: Arc<Self>) {
        loop {
            match self.newest().await {
                Ok(Some(document)) => self.publish(document),
                // The newest state is damaged here, and no other replica has responded yet.
                Ok(None) if self.is_behind() => sleep(FIRST_INTERVAL).await,
                Ok(None) => {}
                Err(error) => {
                    self.parts.failure.raise(error.to_string(), false);
                    return;
                }
            }
            self.wait_for_news().await;
        }
    }

    /// Whether the replica here has applied a newer state.
    fn is_behind(&self) -> bool {
        document::versions(&self.parts.node).is_some_and(|versions| *versions.borrow() > self.version())
    }

    /// Waits until there may be a newer state.
    async fn wait_for_news(&self) {
        let known = self.version();
        let versions = document::versions(&self.parts.node);
        // The local replica receives every new state, except for a state that removes this node, which
        // `learn_of_removal` fetches. A node without a replica has to poll other nodes.
        let is_told = known > 0 && versions.is_some() && self.hosts_meta();
        let told = async {
            match versions {
                // The channel closes when a snapshot replaces the state or the replica is removed. Check for
                // a newer state in those cases too.
                Some(mut versions) => drop(versions.wait_for(|version| *version > known).await),
                None => pending().await,
            }
        };
        let pause = if known == 0 { FIRST_INTERVAL } else { IDLE_INTERVAL };
        tokio::select! {
            () = told => {}
            () = sleep(pause), if !is_told => {}
        }
    }

    /// Asks other nodes whether this node was removed. A removed node's replica of the meta group receives no
    /// more entries, so it cannot tell.
    pub(super) async fn learn_of_removal(&self) {
        let newer = self.newest_elsewhere().await;
        if let Some(newer) = newer.filter(|newer| newer.state.is(self.me, NodeState::Removed)) {
            self.publish(newer);
        }
    }

    /// The version of the known state, or 0 if there is no state yet.
    fn version(&self) -> u64 {
        self.document.borrow().as_ref().map_or(0, |document| document.version)
    }

    /// Returns a newer state, if there is one: from this node's replica or, if it has none, from other nodes.
    async fn newest(&self) -> Result<Option<Arc<Document>>, DocumentError> {
        let here = document::load_newer(&self.parts.node, self.version()).await?;
        if here.is_some() || self.hosts_meta() {
            return Ok(here);
        }
        Ok(self.newest_elsewhere().await)
    }

    /// Whether this node has a replica of the meta group that has got its state.
    fn hosts_meta(&self) -> bool {
        self.parts.node.group(META_GROUP).is_some_and(|group| !group.voters().is_empty())
    }

    /// Asks other nodes for a newer state.
    async fn newest_elsewhere(&self) -> Option<Arc<Document>> {
        let request = StateRequest { known: self.version() };
        for remote in self.parts.peers.reached() {
            let response =
                calls::call(&self.parts.peers, NodeId(remote.node_id), calls::STATE, &request).await;
            let Ok(Some(StateResponse { version, state })) = response else { continue };
            // Skip a state that this release cannot read: another node may still have an older, readable
            // state.
            if let Ok(state) = ClusterState::decode(&state)
                && self.bootstrap.cluster() == Some(state.cluster)
            {
                return Some(Arc::new(Document { version, state }));
            }
        }
        None
    }

    /// Makes this node follow a state, unless its current state is at least as new. Two tasks look for newer
    /// states, and the other task may have been faster.
    fn publish(&self, document: Arc<Document>) {
        let mut published = self.published.lock();
        if document.version <= self.version() {
            return;
        }
        debug!(event = "cluster_state", version = document.version);
        self.parts.shards.set_moving_out(document.state.is(self.me, NodeState::Draining));
        if !document.state.has_one_member() {
            // Only a cluster of one rejects writes to drain its node. With a second member, replicas can
            // move.
            self.parts.shards.reject_writes(false);
        }
        self.parts.shards.protocol_is_required(document.state.needs);
        if document.state.needs >= SEALING_PROTOCOL {
            self.parts.node.allow_sealing();
            self.parts.node.compress_snapshots();
        }
        self.parts.peers.set_markers(markers::of(&document.state));
        // Only voters confirm the cluster's time. A drained member may be switched off, which must not keep
        // the others from confirming the time.
        let replicas = document.state.groups.iter().flat_map(|placement| &placement.replicas);
        let voters = replicas.filter(|replica| replica.role == Role::Voter);
        self.parts.node.set_members(voters.map(|replica| replica.node.0));
        self.last_seen.expect_members(&document.state);
        let at_risk = zones::status(&document.state).map_or(0, |zones| zones.groups_at_risk);
        self.parts.node.shared.metrics.groups_at_zone_risk.set(at_risk as i64);
        self.show_demotions(&document.state);
        let demoted = Vec::from_iter(document.state.demotions.nodes.keys().map(|node| node.0));
        self.parts.node.set_demoted(demoted.clone());
        let hosts = (0..=META_GROUP).map(|group| (group, hosts_in_order(&document.state, group)));
        let leaving = (0..).zip(&document.state.groups).flat_map(|(group, placement)| {
            placement.with(Role::Leaving).map(move |replica| (group, replica.node.0))
        });
        let placement = Arc::new(Placement::new(hosts).with_demoted(demoted).with_leaving(leaving));
        *published = Instant::now();
        self.document.send_replace(Some(document));
        // Publish the placement last, since the node may count as ready from then on.
        self.placement.send_replace(placement);
    }

    /// Logs the demotions that begin or end with a new state, and sets this node's metric.
    fn show_demotions(&self, state: &ClusterState) {
        let previous = self.document();
        for (node, record) in state.members() {
            let before = previous.as_ref().and_then(|previous| previous.state.demotions.nodes.get(&node));
            let name = &record.name;
            match state.demotions.nodes.get(&node) {
                now if now == before => {}
                Some(now) => warn!(event = "node_demoted", name, reason = now.reason(), "{}", now.detail()),
                None => info!(event = "node_undemoted", name),
            }
        }
        let own = state.demotions.nodes.get(&self.me).map(Demotion::reason);
        for (number, reason) in DEMOTIONS.into_iter().enumerate() {
            self.parts.node.shared.metrics.demoted.of(number).set(i64::from(own == Some(reason)));
        }
    }
}

/// The hosts of a group in the order in which requests try them. That is the order of the state, except that
/// demoted nodes come last, and a node that leads in place of a demoted one comes first.
pub(super) fn hosts_in_order(state: &ClusterState, group: u16) -> Vec<u128> {
    let placement = &state.groups[usize::from(group)];
    let stand_in = state.leader_for(group).filter(|leader| Some(*leader) != placement.preferred());
    let mut replicas = placement.replicas.clone();
    replicas.sort_by_key(|replica| (state.is_demoted(replica.node), Some(*replica) != stand_in));
    replicas.iter().map(|replica| replica.node.0).collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::cluster::tests::initial_state;
    use crate::cluster::tests::lone::LoneNode;
    use crate::raft::testing::PATIENCE;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_older_state_never_replaces_a_newer_one() {
        let LoneNode { parts, known, .. } = &LoneNode::start().await;
        let hosts = |known: &KnownState| known.placement.borrow().hosts(0).to_vec();
        known.publish(Arc::new(Document { version: 5, state: initial_state(1) }));
        assert_eq!((known.version(), hosts(known)), (5, vec![1]));
        for version in [4, 5] {
            known.publish(Arc::new(Document { version, state: initial_state(3) }));
            assert_eq!((known.version(), hosts(known)), (5, vec![1]), "after version {version}");
        }
        known.publish(Arc::new(Document { version: 6, state: initial_state(3) }));
        assert_eq!((known.version(), hosts(known).len()), (6, 3));
        parts.node.shutdown().await;
    }

    /// Once this node has a state, nothing else makes it look for the next one.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_replica_here_tells_of_new_states() {
        let LoneNode { parts, known, .. } = &LoneNode::start().await;
        tokio::spawn(known.clone().follow());
        let mut documents = known.subscribe();
        let mut version = None;
        for _ in 0..3 {
            version = Some(document::save(&parts.shards, version, &initial_state(1)).await.unwrap());
            let is_known = |document: &Option<Arc<Document>>| {
                document.as_ref().map(|document| document.version) == version
            };
            timeout(PATIENCE, documents.wait_for(is_known)).await.expect("it is told").unwrap();
        }
        parts.node.shutdown().await;
    }
}
