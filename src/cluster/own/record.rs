//! This node's record, as it should be in the cluster state.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::file::{DurableFile, UpgradeNotes};
use super::markers::OwnMarkers;
use crate::clock::now_ms;
use crate::cluster::calls::{self, NodeIdentity};
use crate::cluster::settings::{ClusterSettings, NodeParts};
use crate::cluster::state::{NodeId, NodeRecord, NodeState};
use crate::peer::Peers;

/// What the record is made of. Its address and its marker may change while the node runs.
pub(in crate::cluster) struct OwnRecord {
    name: String,
    zone: Option<String>,
    /// The configured address. If there is none, the address that other nodes see is used.
    advertise: Option<String>,
    /// The address at which others see this node, once one has reported it.
    seen_at: Mutex<Option<String>>,
    /// Used until `seen_at` is known.
    listen: String,
    file: Arc<DurableFile>,
    markers: OwnMarkers,
    peers: Peers,
}

impl OwnRecord {
    pub(in crate::cluster) fn new(
        settings: &ClusterSettings,
        parts: &NodeParts,
        file: &Arc<DurableFile>,
    ) -> OwnRecord {
        OwnRecord {
            name: settings.name.clone(),
            zone: settings.zone.clone(),
            advertise: settings.advertise.clone(),
            seen_at: Mutex::default(),
            listen: settings.listen.clone(),
            file: file.clone(),
            markers: OwnMarkers::new(file, parts),
            peers: parts.peers.clone(),
        }
    }

    /// The record as it should be now.
    pub(in crate::cluster) fn current(&self) -> NodeRecord {
        let seen_at = self.seen_at.lock().clone();
        let address = self.advertise.clone().or(seen_at).unwrap_or(self.listen.clone());
        let (oldest, newest) = self.peers.protocols();
        NodeRecord {
            name: self.name.clone(),
            address,
            zone: self.zone.clone(),
            state: NodeState::Active,
            incarnation: Some(self.file.incarnation()),
            marker: self.markers.newest(),
            protocol: (oldest, self.file.upgrade().held_at.map_or(newest, |held| held.max(oldest))),
            joined_ms: now_ms() as i64,
            removed_ms: None,
        }
    }

    /// What this node remembers of an upgrade.
    pub(in crate::cluster) fn upgrade(&self) -> UpgradeNotes {
        self.file.upgrade()
    }

    /// Whether another node has reported at which address it sees this one.
    pub(in crate::cluster) fn was_seen(&self) -> bool {
        self.seen_at.lock().is_some()
    }

    /// Asks another node at which address it sees this one.
    pub(in crate::cluster) async fn learn_address(&self, from: NodeId) {
        if let Ok(NodeIdentity { you, .. }) = calls::call(&self.peers, from, calls::STATUS, &()).await {
            *self.seen_at.lock() = Some(you);
        }
    }

    /// Makes a new marker if it is time for one. `known` is this node's record in the cluster state.
    pub(in crate::cluster) fn renew_marker(
        &self,
        known: &NodeRecord,
        is_with_others: bool,
    ) -> io::Result<()> {
        self.markers.renew(known, is_with_others)
    }
}
