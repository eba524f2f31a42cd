//! Probes the other nodes for the [`Detector`], and carries out its verdicts while this node leads the meta
//! group.
//!
//! Heartbeats have threads of their own, so they miss a node whose request threads are starved. A probe is
//! served by those threads. It does not wait behind log entries or snapshots, and touches no disk, so
//! uploads, backups and wipes do not make it late. Requests pay nothing for this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::detector::{Detector, LATE_AFTER, Opinion, Phase, ROUND, Sample, Verdict};
use crate::clock::now_ms;
use crate::cluster::calls;
use crate::cluster::change::StateChange;
use crate::cluster::document::Document;
use crate::cluster::known_state::KnownState;
use crate::cluster::leading::state_writer::StateWriter;
use crate::cluster::settings::{ClusterSettings, NodeParts};
use crate::cluster::state::{ClusterState, META_GROUP, NodeId, NodeState};
use crate::logging::Retried;
use crate::peer::Peers;
use crate::raft::Node;

pub(in crate::cluster) struct Prober {
    me: NodeId,
    node: Arc<Node>,
    peers: Peers,
    known: Arc<KnownState>,
    writer: Arc<StateWriter>,
    detector: Mutex<Detector>,
    is_stopping: AtomicBool,
    changes: Retried,
    started: Instant,
}

impl Prober {
    pub(in crate::cluster) fn new(
        settings: &ClusterSettings,
        parts: &NodeParts,
        known: &Arc<KnownState>,
        writer: &Arc<StateWriter>,
    ) -> Prober {
        let me = NodeId(settings.node_id);
        Prober {
            me,
            node: parts.node.clone(),
            peers: parts.peers.clone(),
            known: known.clone(),
            writer: writer.clone(),
            detector: Mutex::new(Detector::new(me, settings.auto_demote)),
            is_stopping: AtomicBool::new(false),
            changes: Retried::default(),
            started: Instant::now(),
        }
    }

    /// Serves a peer's probe.
    pub(in crate::cluster) fn heard(&self, from: NodeId, opinion: Opinion) {
        self.detector.lock().heard(from, opinion, self.started.elapsed());
    }

    /// Tells the peers that this node stops on purpose, so that they count no outage.
    pub(in crate::cluster) async fn leave(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        if let Some(document) = self.known.document().filter(|document| is_probed(document)) {
            self.probe(&document.state, Opinion { phase: Phase::Stopping, ..Opinion::default() }).await;
        }
    }

    pub(in crate::cluster) async fn run(self: Arc<Self>) {
        let mut documents = self.known.subscribe();
        let mut was_ready = false;
        let mut changing: Option<AbortOnDropHandle<()>> = None;
        loop {
            self.node.beats().wait(ROUND).await;
            let probed = documents.wait_for(|document| document.as_deref().is_some_and(is_probed));
            let Ok(Some(document)) = probed.await.map(|document| document.clone()) else { return };
            let state = &document.state;
            // After a drain, the node has to get its replicas again.
            was_ready = (was_ready || self.node.is_ready()) && state.is(self.me, NodeState::Active);
            let phase = if self.is_stopping.load(Ordering::Relaxed) {
                Phase::Stopping
            } else if was_ready {
                Phase::Steady
            } else {
                Phase::Starting
            };
            let opinion = self.detector.lock().opine(state, phase, self.started.elapsed());
            // A change may take seconds, and the probes must go on meanwhile.
            if changing.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
                let change = self.due_change(state);
                changing =
                    change.map(|change| AbortOnDropHandle::new(tokio::spawn(self.clone().make(change))));
            }
            let samples = self.probe(state, opinion).await;
            self.detector.lock().record(&samples, self.started.elapsed());
        }
    }

    /// Sends this node's opinion to the other active nodes. Returns after [`LATE_AFTER`] at the latest.
    async fn probe(&self, state: &ClusterState, opinion: Opinion) -> BTreeMap<NodeId, Sample> {
        let probes = state.active().filter(|node| *node != self.me).map(|node| async move {
            let response = calls::call::<()>(&self.peers, node, calls::PROBE, &opinion);
            match timeout(LATE_AFTER, response).await {
                Ok(Ok(())) => (node, Sample::OnTime),
                _ if self.node.is_heard(node.0) => (node, Sample::Late),
                _ => (node, Sample::Silent),
            }
        });
        join_all(probes).await.into_iter().collect()
    }

    fn due_change(&self, state: &ClusterState) -> Option<StateChange> {
        self.node.group(META_GROUP).filter(|group| group.is_leader())?;
        let name = |node: NodeId| Some(state.nodes.get(&node)?.name.clone());
        let verdict = self.detector.lock().verdict(state, self.started.elapsed())?;
        Some(match verdict {
            Verdict::Demote(node, evidence) => {
                StateChange::Demote { name: name(node)?, evidence: Some(evidence), at_ms: now_ms() }
            }
            Verdict::Reinstate(node) => StateChange::Reinstate { name: name(node)?, at_ms: now_ms() },
            Verdict::Release(node) => StateChange::Undemote { name: name(node)? },
        })
    }

    /// Makes a change without forwarding it, because another leader of the meta group reaches its own
    /// verdict.
    async fn make(self: Arc<Self>, change: StateChange) {
        let Err(error) = self.writer.change(change, 0).await else {
            self.changes.succeeded();
            return;
        };
        let still_leads = self.node.group(META_GROUP).is_some_and(|group| group.claims_lead());
        if still_leads && self.changes.failed() {
            warn!(event = "demotion_change_failed", %error, "it is tried again");
        }
    }
}

/// Whether the nodes probe each other. Two nodes cannot tell which of them is slow, but must still be able to
/// end a demotion.
fn is_probed(document: &Document) -> bool {
    let state = &document.state;
    state.active().count() > 2 || !state.demotions.nodes.is_empty()
}
