//! Finds other nodes: resolves the seeds again and again, and dials every known address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::net::lookup_host;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::cluster::bootstrap::protocol::View;
use crate::cluster::calls::{self, NodeIdentity};
use crate::cluster::state::{ClusterId, ClusterState, NodeId, NodeState};
use crate::peer::{LinkInfo, LinkState, Peers};

/// How long to wait for DNS.
const RESOLVE_MAX: Duration = Duration::from_secs(5);
/// How often to resolve names again while a link is missing.
const RESOLVE_EVERY: Duration = Duration::from_secs(2);

/// Resolves names and tells the links which addresses to dial.
pub(in crate::cluster) struct Discovery {
    me: NodeId,
    peers: Peers,
    seeds: Vec<String>,
    resolved: BTreeMap<String, BTreeSet<SocketAddr>>,
    resolved_at: Option<Instant>,
    targets: BTreeSet<SocketAddr>,
    /// Names that could not be resolved. Each is logged once.
    unresolved: BTreeSet<String>,
}

impl Discovery {
    pub(in crate::cluster) fn new(me: NodeId, peers: Peers, seeds: Vec<String>) -> Discovery {
        Discovery {
            me,
            peers,
            seeds,
            resolved: BTreeMap::new(),
            resolved_at: None,
            targets: BTreeSet::new(),
            unresolved: BTreeSet::new(),
        }
    }

    pub(in crate::cluster) fn has_seeds(&self) -> bool {
        !self.seeds.is_empty()
    }

    /// Updates the addresses to dial, from the seeds, the cluster state and the nodes that have dialled this
    /// node. Returns whether a link is missing, in which case names must be resolved again later.
    pub(in crate::cluster) async fn refresh(&mut self, state: Option<&ClusterState>) -> bool {
        let lacks_links = self.lacks_links(state);
        let mut names: BTreeSet<String> = self.seeds.iter().cloned().collect();
        let members = state.into_iter().flat_map(|state| state.members());
        let others = members.filter(|(node, _)| *node != self.me);
        names.extend(others.map(|(_, record)| record.address.clone()));
        let unknown = names.iter().any(|name| !self.resolved.contains_key(name));
        let stale = self.resolved_at.is_none_or(|at| at.elapsed() >= RESOLVE_EVERY);
        if unknown || (stale && lacks_links) {
            self.resolve(names).await;
        }
        let mut targets: BTreeSet<SocketAddr> = self.resolved.values().flatten().copied().collect();
        targets.extend(self.inbound(state));
        if targets != self.targets {
            self.peers.set_targets(targets.iter().copied().collect());
            self.targets = targets;
        }
        lacks_links
    }

    /// What this node sees of the nodes that the seeds resolve to.
    pub(in crate::cluster) async fn view(&self) -> View {
        let addresses: BTreeSet<SocketAddr> =
            self.seeds.iter().filter_map(|seed| self.resolved.get(seed)).flatten().copied().collect();
        let links = self.peers.links().borrow().clone();
        let links: Vec<&LinkInfo> = links.iter().filter(|link| addresses.contains(&link.address)).collect();
        let responded =
            |link: &&LinkInfo| matches!(link.state, LinkState::Up | LinkState::Myself | LinkState::Duplicate);
        let resolved = |seed: &String| self.resolved.get(seed).is_some_and(|found| !found.is_empty());
        let complete = self.seeds.iter().all(resolved)
            && addresses
                .iter()
                .all(|address| links.iter().any(|link| link.address == *address && responded(link)));
        let mut nodes: BTreeMap<NodeId, Option<ClusterId>> = BTreeMap::new();
        for remote in links.iter().filter(|link| link.state != LinkState::Myself && responded(link)) {
            if let Some(remote) = &remote.remote {
                let known = nodes.entry(NodeId(remote.node_id)).or_default();
                *known = known.or(remote.cluster.map(ClusterId));
            }
        }
        // The node may have joined a cluster since the link's handshake, so ask for its current cluster.
        for (node, cluster) in nodes.iter_mut().filter(|(_, cluster)| cluster.is_none()) {
            if let Ok(NodeIdentity { cluster: now, .. }) =
                calls::call(&self.peers, *node, calls::STATUS, &()).await
            {
                *cluster = now;
            }
        }
        View { complete, nodes }
    }

    fn lacks_links(&self, state: Option<&ClusterState>) -> bool {
        let links = self.peers.links().borrow().clone();
        let missing = |node: &NodeId| *node != self.me && !self.peers.is_up(node.0);
        state.is_none_or(|state| state.active().any(|node| missing(&node)))
            || links.iter().any(|link| matches!(link.state, LinkState::Down(_)))
    }

    async fn resolve(&mut self, names: BTreeSet<String>) {
        self.resolved_at = Some(Instant::now());
        let mut resolved = BTreeMap::new();
        for name in names {
            let found: BTreeSet<SocketAddr> = match timeout(RESOLVE_MAX, lookup_host(&name)).await {
                Ok(Ok(addresses)) => addresses.collect(),
                _ => BTreeSet::new(),
            };
            if found.is_empty() {
                if self.unresolved.insert(name.clone()) {
                    warn!(event = "seed_unresolved", seed = name);
                }
            } else if self.unresolved.remove(&name) {
                info!(event = "seed_resolved", seed = name);
            }
            resolved.insert(name, found);
        }
        self.resolved = resolved;
    }

    /// The addresses from which members have dialled this node. A member may have moved, so this node dials
    /// it back at that address.
    fn inbound(&self, state: Option<&ClusterState>) -> Vec<SocketAddr> {
        let seen = self.peers.seen_inbound().borrow().clone();
        let member = |id: NodeId| {
            state.is_none_or(|state| {
                state.nodes.get(&id).is_some_and(|record| record.state != NodeState::Removed)
            })
        };
        seen.values().filter(|remote| member(NodeId(remote.node_id))).map(|remote| remote.address).collect()
    }
}
