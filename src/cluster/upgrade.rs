//! When an upgrade becomes final.
//!
//! An upgrade is final once the cluster state requires the new version of the peer protocol. The first
//! request that needs the new version sets this requirement. Otherwise this module sets it, a day after the
//! last node was upgraded.
//!
//! An operator can *hold* an upgrade. The node's record then names the previous version as its newest. So the
//! cluster behaves exactly as if that node were not upgraded yet, and older nodes need to know nothing of it.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tracing::info;

use super::calls;
use super::change::StateChange;
use super::known_state::KnownState;
use super::leading::state_writer::StateWriter;
use super::own::file::{DurableFile, UpgradeNotes};
use super::own::record::OwnRecord;
use super::state::{ClusterState, NodeId, NodeRecord};
use crate::clock::now_ms;
use crate::peer::{PROTOCOLS, Peers};
use crate::raft::Node;

/// How long an upgrade can be rolled back if no request needs the new version.
const FINAL_AFTER: Duration = Duration::from_secs(24 * 3_600);
/// How often it is checked whether an upgrade can become final.
const POLL: Duration = Duration::from_secs(1);

/// This node's part in an upgrade.
pub(super) struct Upgrade {
    pub(super) me: NodeId,
    pub(super) peers: Peers,
    pub(super) file: Arc<DurableFile>,
    pub(super) own: Arc<OwnRecord>,
    pub(super) known: Arc<KnownState>,
    pub(super) writer: Arc<StateWriter>,
}

/// What a node reports about the upgrade.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct UpgradeReport {
    /// When the node will make the upgrade final, as a Unix time in milliseconds.
    pub(super) final_at_ms: Option<u64>,
    pub(super) is_held: bool,
}

impl UpgradeReport {
    pub(super) fn of(notes: UpgradeNotes) -> UpgradeReport {
        let spoken = notes.spoken.filter(|(protocol, _)| *protocol > PROTOCOLS.0);
        let final_at_ms = spoken.map(|(_, since_ms)| since_ms + FINAL_AFTER.as_millis() as u64);
        UpgradeReport { final_at_ms, is_held: notes.held_at.is_some() }
    }
}

/// The version that an upgrade of this node leads to.
pub(super) fn newest_protocol(peers: &Peers) -> u16 {
    peers.protocols().1.min(PROTOCOLS.1)
}

/// Replaces the local snapshots that an earlier release has written. They may have parts of a conversation
/// that are newer than its record, so a rebuild of the index from them could change its history.
pub(super) async fn renew_local_snapshots(node: Arc<Node>, file: Arc<DurableFile>) {
    if file.open_checks().local_snapshots && node.renew_local_snapshots().await {
        info!(event = "local_snapshots_renewed");
        // After a failure, the next start renews them again.
        let note = move || file.change_open_checks(|checks| checks.local_snapshots = false);
        let _ = tokio::task::spawn_blocking(note).await;
    }
}

impl Upgrade {
    /// Makes the upgrade final when it is time.
    pub(super) async fn finalise(self: Arc<Self>) {
        let newest = newest_protocol(&self.peers);
        loop {
            tokio::time::sleep(POLL).await;
            let Some(document) = self.known.document() else { continue };
            let state = &document.state;
            // After a failure of any step, the next round tries again.
            if state.needs >= newest && self.note(|notes| *notes = UpgradeNotes::default()).await.is_ok() {
                return;
            }
            if state.older_than(PROTOCOLS.0).is_none() && state.needs < PROTOCOLS.0 {
                // This node proposes commands that releases older than the previous one cannot read. If such
                // a release is reinstalled, it must reject the cluster state instead of halting at such a
                // command.
                let _ = self.change(StateChange::Require { protocol: PROTOCOLS.0 }).await;
            }
            let is_due = self.spoken_for(state, newest).await.is_some_and(|time| time >= FINAL_AFTER);
            if is_due && self.change(StateChange::Require { protocol: newest }).await.is_ok() {
                info!(event = "upgrade_final", protocol = newest, "older versions can no longer join");
            }
        }
    }

    /// Notes since when all members have spoken `protocol`, and returns how long that is.
    async fn spoken_for(&self, state: &ClusterState, protocol: u16) -> Option<Duration> {
        let now = now_ms();
        let is_spoken = state.older_than(protocol).is_none();
        let noted = self.note(move |notes| {
            let earlier = notes.spoken.filter(|(spoken, _)| *spoken == protocol);
            notes.spoken = (is_spoken && notes.held_at.is_none()).then(|| earlier.unwrap_or((protocol, now)));
        });
        let (_, since_ms) = noted.await.ok()?.spoken?;
        Some(Duration::from_millis(now.saturating_sub(since_ms)))
    }

    /// Ends this node's hold, and makes the upgrade final unless another node prevents that.
    pub(super) async fn finish(&self) -> Result<(), String> {
        self.hold(false).await?;
        // Ignore a rejection: the cluster status names the nodes that prevent the change.
        let _ = self.change(StateChange::Require { protocol: newest_protocol(&self.peers) }).await;
        Ok(())
    }

    /// Holds the upgrade, or releases the hold. On return, the cluster state has this node's new record.
    pub(super) async fn hold(&self, is_held: bool) -> Result<(), String> {
        let document = self.known.document().ok_or("the node has not joined a cluster yet")?;
        let known = document.state.nodes.get(&self.me).ok_or("the node is no member")?;
        let previous = newest_protocol(&self.peers) - 1;
        if is_held && document.state.needs > previous {
            return Err("the upgrade is final already".to_owned());
        }
        self.note(move |notes| notes.held_at = is_held.then_some(previous)).await?;
        let record = NodeRecord { address: known.address.clone(), ..self.own.current() };
        self.change(StateChange::Admit { node: self.me, record, replace: false }).await?;
        info!(event = if is_held { "upgrade_held" } else { "upgrade_released" });
        Ok(())
    }

    async fn note(
        &self,
        change: impl FnOnce(&mut UpgradeNotes) + Send + 'static,
    ) -> Result<UpgradeNotes, String> {
        let file = self.file.clone();
        let noted = tokio::task::spawn_blocking(move || file.change_upgrade(change)).await;
        noted.map_err(|error| error.to_string())?.map_err(|error| format!("cluster.json: {error}"))
    }

    async fn change(&self, change: StateChange) -> Result<(), String> {
        self.writer.change(change, calls::HOPS_MAX).await.map_err(|error| error.to_string())
    }
}
