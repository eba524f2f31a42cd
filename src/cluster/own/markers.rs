//! Detects a node whose data is old, because its volume was restored from a copy.
//!
//! Since the copy was made, the node may have given votes and acknowledged entries that it does not know of.
//! It could break these promises. So after each start, and from time to time, a node writes a numbered random
//! marker to its disk and then puts it into the cluster state. Its peers reject a node under its id unless it
//! has the marker in the state or one with a higher number.
//!
//! So a copy from before the newest marker is rejected, however often it is started. What is not detected: a
//! copy that is newer than the marker, and any copy if the peer was away itself and its state is older than
//! the copy.
//!
//! A node keeps two markers: the marker in the cluster state, and the next marker, which may not have reached
//! the state yet. The node makes no third marker until it has seen the second in the state.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::file::DurableFile;
use crate::cluster::document::{self, DocumentError};
use crate::cluster::settings::NodeParts;
use crate::cluster::state::{ClusterState, NodeRecord, RestoreMarker};
use crate::peer::{self, Peers};
use crate::raft::Node;

/// How often a running node makes a new marker. Each marker is a new version of the cluster state.
const MARKER_EVERY: Duration = Duration::from_secs(6 * 3_600);

/// The markers in a state, in the form that the links need.
pub(in crate::cluster) fn of(state: &ClusterState) -> BTreeMap<u128, peer::RestoreMarker> {
    let marker = |record: &NodeRecord| {
        record.marker.map(|RestoreMarker { value, instance }| peer::RestoreMarker { value, instance })
    };
    state.nodes.iter().filter_map(|(id, record)| Some((id.0, marker(record)?))).collect()
}

/// Tells the links the markers in the state on this node's disk. Call it before other nodes are served.
///
/// # Errors
/// If the state cannot be read.
pub async fn remember(node: &Node, peers: &Peers) -> Result<(), String> {
    let newest = document::load_newer(node, 0).await;
    let newest = newest.map_err(|error: DocumentError| error.to_string())?;
    if let Some(document) = newest {
        peers.set_markers(of(&document.state));
    }
    Ok(())
}

/// The markers of this node's data.
pub(super) struct OwnMarkers {
    file: Arc<DurableFile>,
    peers: Peers,
    /// When this process last made a marker.
    made_at: Mutex<Option<Instant>>,
}

impl OwnMarkers {
    pub(super) fn new(file: &Arc<DurableFile>, parts: &NodeParts) -> OwnMarkers {
        OwnMarkers { file: file.clone(), peers: parts.peers.clone(), made_at: Mutex::default() }
    }

    /// The newest marker, as it should be in the cluster state.
    pub(super) fn newest(&self) -> Option<RestoreMarker> {
        let value = *self.file.markers().last()?;
        Some(RestoreMarker { value, instance: self.peers.instance() })
    }

    /// Makes a new marker if it is time for one and the state has the last one. `known` is this node's record
    /// in the state.
    pub(super) fn renew(&self, known: &NodeRecord, is_with_others: bool) -> io::Result<()> {
        let made_at = *self.made_at.lock();
        let is_due = made_at.is_none_or(|at| is_with_others && at.elapsed() > MARKER_EVERY);
        let is_said = self.file.markers().last().copied() == known.marker.map(|marker| marker.value);
        if is_due && is_said {
            self.peers.set_own_markers(self.file.add_marker()?);
            *self.made_at.lock() = Some(Instant::now());
        }
        Ok(())
    }
}
