//! Finds other nodes for as long as this one runs. Until it belongs to a cluster, it bootstraps or joins
//! one.
//! From then on it keeps its record in the cluster state up to date.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::bootstrap::Bootstrap;
use super::bootstrap::discovery::Discovery;
use super::bootstrap::protocol::Event;
use super::calls;
use super::change::StateChange;
use super::known_state::KnownState;
use super::leading::state_writer::StateWriter;
use super::own::record::OwnRecord;
use super::settings::NodeParts;
use super::state::{ClusterState, NodeId};
use crate::logging::Retried;
use crate::peer::Peers;
use crate::store::Failure;

/// Time between two discovery rounds while this node is not a member, lacks a link or has an outdated record.
const MEET_INTERVAL: Duration = Duration::from_millis(500);
/// How often a node logs why it has no cluster yet.
const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(20);
/// How often a node asks others whether it was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often a member without seeds warns about it.
const SEEDS_WARNING_INTERVAL: Duration = Duration::from_secs(3_600);

pub(super) struct Meeting {
    me: NodeId,
    peers: Peers,
    failure: Failure,
    discovery: Discovery,
    own: Arc<OwnRecord>,
    bootstrap: Arc<Bootstrap>,
    known: Arc<KnownState>,
    writer: Arc<StateWriter>,
    updates: Retried,
    warned_of_seeds: Option<Instant>,
}

impl Meeting {
    pub(super) fn new(
        me: NodeId,
        parts: &NodeParts,
        seeds: Vec<String>,
        own: &Arc<OwnRecord>,
        bootstrap: &Arc<Bootstrap>,
        known: &Arc<KnownState>,
        writer: &Arc<StateWriter>,
    ) -> Meeting {
        let peers = parts.peers.clone();
        let failure = parts.failure.clone();
        let discovery = Discovery::new(me, peers.clone(), seeds);
        Meeting {
            me,
            peers,
            failure,
            discovery,
            own: own.clone(),
            bootstrap: bootstrap.clone(),
            known: known.clone(),
            writer: writer.clone(),
            updates: Retried::default(),
            warned_of_seeds: None,
        }
    }

    pub(super) async fn run(mut self) {
        let mut links = self.peers.links();
        let mut inbound = self.peers.seen_inbound();
        let mut documents = self.known.subscribe();
        let mut logged_at = Instant::now();
        let mut checked_at = Instant::now();
        loop {
            let document = self.known.document();
            let state = document.as_deref().map(|document| &document.state);
            let lacks_links = self.discovery.refresh(state).await;
            self.warn_without_seeds(state);
            // Whether this node can rest until something changes or the next check is due.
            let may_rest = if self.bootstrap.is_member().await {
                let is_current = self.update_own_record().await;
                if checked_at.elapsed() >= REMOVAL_CHECK_INTERVAL {
                    checked_at = Instant::now();
                    self.known.learn_of_removal().await;
                }
                is_current && !lacks_links
            } else {
                let view = self.discovery.view().await;
                if logged_at.elapsed() > WAIT_LOG_INTERVAL {
                    logged_at = Instant::now();
                    self.bootstrap.log_wait(&view).await;
                }
                self.bootstrap.on(Event::Saw(view)).await;
                self.bootstrap.on(Event::Tick).await;
                if document.is_some() {
                    self.bootstrap.on(Event::Hosted).await;
                }
                false
            };
            let until_check = REMOVAL_CHECK_INTERVAL.saturating_sub(checked_at.elapsed());
            tokio::select! {
                () = tokio::time::sleep(if may_rest { until_check } else { MEET_INTERVAL }) => {}
                // Check immediately when another node comes into reach, and after any other news.
                changed = links.changed() => if changed.is_err() { return },
                changed = inbound.changed(), if may_rest => if changed.is_err() { return },
                changed = documents.changed(), if may_rest => if changed.is_err() { return },
            }
        }
    }

    /// Warns if this node has no seeds although its cluster has other members, as can happen to the first
    /// node of a cluster that grew. Such a node works until it loses its disk.
    fn warn_without_seeds(&mut self, state: Option<&ClusterState>) {
        let is_at_risk = !self.discovery.has_seeds() && state.is_some_and(|state| !state.has_one_member());
        if is_at_risk && self.warned_of_seeds.is_none_or(|at| at.elapsed() >= SEEDS_WARNING_INTERVAL) {
            self.warned_of_seeds = Some(Instant::now());
            warn!(
                event = "seeds_missing",
                "set FASTPACA_CLUSTER_SEED to the addresses of all nodes and restart this one: without seeds, \
                 it would bootstrap a second cluster if it lost its disk"
            );
        }
    }

    /// Updates this node's record in the cluster state if its address, zone or restore marker has changed.
    /// Returns whether nothing is left to do until the state changes or the next check is due.
    async fn update_own_record(&self) -> bool {
        let Some(document) = self.known.document() else { return false };
        let other = document.state.active().find(|node| *node != self.me && self.peers.is_up(node.0));
        if !self.own.was_seen()
            && let Some(other) = other
        {
            self.own.learn_address(other).await;
        }
        let Some(known) = document.state.nodes.get(&self.me) else { return false };
        if let Err(error) = self.own.renew_marker(known, other.is_some()) {
            self.failure.raise(format!("cluster.json: {error}"), false);
            return false;
        }
        let may_be_unseen = other.is_some() && !self.own.was_seen();
        let mut now = self.own.current();
        now.state = known.state;
        now.joined_ms = known.joined_ms;
        if now == *known {
            if self.updates.succeeded() {
                info!(event = "record_updated");
            }
            return !may_be_unseen;
        }
        if may_be_unseen {
            return false;
        }
        let change = StateChange::Admit { node: self.me, record: now, replace: false };
        if let Err(error) = self.writer.change(change, calls::HOPS_MAX).await {
            if self.updates.failed() {
                warn!(event = "record_update_failed", %error);
            }
            self.known.learn_of_removal().await;
        }
        // The next state shows whether the update took effect.
        false
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::cluster::document;
    use crate::cluster::leading::reports::Reports;
    use crate::cluster::tests::initial_state;
    use crate::cluster::tests::lone::LoneNode;
    use crate::raft::testing::PATIENCE;

    /// A member whose record is right rests until the state changes. The next check would come too late.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_member_at_rest_corrects_its_record_immediately() {
        let LoneNode { me, parts, own, bootstrap, last_seen, known, comparisons, .. } =
            &LoneNode::start().await;
        let reports = Arc::new(Reports::new(*me, parts, last_seen, own, comparisons));
        let writer = Arc::new(StateWriter::new(*me, parts, known, &reports));
        tokio::spawn(known.clone().follow());
        tokio::spawn(Meeting::new(*me, parts, Vec::new(), own, bootstrap, known, &writer).run());
        document::save(&parts.shards, None, &initial_state(1)).await.unwrap();
        let is_correct = || {
            let document = known.document()?;
            let record = &document.state.nodes[me];
            let wanted = own.current();
            let is_correct = record.address == wanted.address && record.marker == wanted.marker;
            (is_correct && record.marker.is_some()).then_some(document.clone())
        };
        let corrected = async || {
            let mut documents = known.subscribe();
            loop {
                match is_correct() {
                    Some(document) => return document,
                    None => documents.changed().await.unwrap(),
                }
            }
        };
        let document = timeout(PATIENCE, corrected()).await.expect("it corrects the first state");
        // It rests after one more look.
        sleep(2 * MEET_INTERVAL).await;
        let mut wrong = document.state.clone();
        wrong.nodes.get_mut(me).unwrap().address = "elsewhere:4000".into();
        let version = document::save(&parts.shards, Some(document.version), &wrong).await.unwrap();
        let begun = Instant::now();
        while timeout(PATIENCE, corrected()).await.expect("it corrects the next one").version <= version {
            sleep(MEET_INTERVAL / 100).await;
        }
        assert!(begun.elapsed() < REMOVAL_CHECK_INTERVAL / 2, "{:?}", begun.elapsed());
        parts.node.shutdown().await;
    }
}
