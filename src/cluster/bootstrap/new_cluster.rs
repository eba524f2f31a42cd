//! What the members of a bootstrap attempt do once it is committed: they host its groups, and one of them
//! writes the first cluster state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use tracing::{info, warn};

use crate::clock::now_ms;
use crate::cluster::document::{self, SaveError};
use crate::cluster::own::record::OwnRecord;
use crate::cluster::placement::initial_placement;
use crate::cluster::settings::NodeParts;
use crate::cluster::state::{ClusterId, ClusterState, META_GROUP, NodeId, NodeRecord, NodeState};
use crate::peer::{PROTOCOLS, Peers};
use crate::raft::Node;
use crate::shards::Shards;

pub(super) struct NewCluster {
    me: NodeId,
    node: Arc<Node>,
    peers: Peers,
    shards: Shards,
    own: Arc<OwnRecord>,
}

impl NewCluster {
    pub(super) fn new(me: NodeId, parts: &NodeParts, own: &Arc<OwnRecord>) -> NewCluster {
        let NodeParts { node, peers, shards, .. } = parts.clone();
        NewCluster { me, node, peers, shards, own: own.clone() }
    }

    /// Hosts this node's part of the initial placement. The preferred leader of each group has the lowest
    /// replica id, so it calls the first election.
    pub(super) async fn host(&self, members: &BTreeSet<NodeId>) {
        let placement = initial_placement(members, META_GROUP);
        let here =
            (0u16..).zip(&placement).filter_map(|(number, group)| Some((number, group, group.on(self.me)?)));
        let hosted = join_all(here.map(|(number, group, replica)| async move {
            let voters = group.voters().into_iter().map(|(id, node)| (id, node.0)).collect();
            self.node.bootstrap(number, replica.id, &voters).await
        }));
        if let Some(Err(error)) = hosted.await.into_iter().find(Result::is_err) {
            warn!(event = "founding_incomplete", %error);
        }
    }

    /// Writes the first cluster state, unless this node has not met all members yet.
    pub(super) async fn write_state(&self, cluster: ClusterId, members: &BTreeSet<NodeId>) {
        let records = self.records(members);
        if records.len() < members.len() {
            return;
        }
        let mut state = ClusterState::initial(cluster, records);
        // A new cluster has no release to roll back to, and must seal while a backup is restored into it.
        // A version is rejected if an older node takes part.
        let _ = state.require(PROTOCOLS.1).or_else(|_| state.require(PROTOCOLS.0));
        match document::save(&self.shards, None, &state).await {
            Ok(_) => info!(event = "cluster_founded", %cluster, nodes = members.len()),
            Err(SaveError::Conflict) => {}
            Err(error) => warn!(event = "cluster_founding_failed", %error),
        }
    }

    /// The records of the members that this node has seen.
    fn records(&self, members: &BTreeSet<NodeId>) -> BTreeMap<NodeId, NodeRecord> {
        let links = self.peers.links().borrow().clone();
        let remotes = links.iter().filter_map(|link| link.remote.as_ref()).map(|remote| {
            let record = NodeRecord {
                name: remote.name.clone(),
                address: remote.address.to_string(),
                // Each node adds its zone when it updates its own record.
                zone: None,
                state: NodeState::Active,
                incarnation: Some(remote.incarnation),
                marker: None,
                protocol: remote.protocols,
                joined_ms: now_ms() as i64,
                removed_ms: None,
            };
            (NodeId(remote.node_id), record)
        });
        let mut records: BTreeMap<NodeId, NodeRecord> = remotes.collect();
        records.insert(self.me, self.own.current());
        records.retain(|node, _| members.contains(node));
        records
    }
}
