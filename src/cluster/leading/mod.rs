//! What the node that leads the meta group does: it plans where replicas go, and writes the cluster state.

pub(super) mod reports;
pub(super) mod state_writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{info, warn};

use self::reports::Reports;
use self::state_writer::StateWriter;
use super::bootstrap::Bootstrap;
use super::calls::Report;
use super::document::{self, Document, SaveError};
use super::known_state::KnownState;
use super::last_seen::LastSeen;
use super::plan::{Reachability, is_final, is_settled, plan};
use super::settings::NodeParts;
use super::state::{META_GROUP, NodeId, NodeRecord};
use crate::logging::Retried;
use crate::raft::Node;
use crate::shards::Shards;

/// Time between two plans while nothing moves.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two plans while replicas move.
const BUSY_INTERVAL: Duration = Duration::from_millis(300);
/// Time between two plans if nothing is left to do. Plans are still needed, because a group's new leader may
/// have briefly followed an older state and changed the members.
const FINAL_INTERVAL: Duration = Duration::from_secs(60);

/// Plans while this node leads the meta group.
pub(super) struct Leading {
    node: Arc<Node>,
    shards: Shards,
    bootstrap: Arc<Bootstrap>,
    known: Arc<KnownState>,
    last_seen: Arc<LastSeen>,
    reports: Arc<Reports>,
    writer: Arc<StateWriter>,
    plans: Retried,
    /// The version of the state for which nothing was left to do, and when that was found.
    done: Mutex<Option<(u64, Instant)>>,
}

impl Leading {
    pub(super) fn new(
        parts: &NodeParts,
        bootstrap: &Arc<Bootstrap>,
        known: &Arc<KnownState>,
        last_seen: &Arc<LastSeen>,
        reports: &Arc<Reports>,
        writer: &Arc<StateWriter>,
    ) -> Leading {
        let node = parts.node.clone();
        let shards = parts.shards.clone();
        Leading {
            node,
            shards,
            bootstrap: bootstrap.clone(),
            known: known.clone(),
            last_seen: last_seen.clone(),
            reports: reports.clone(),
            writer: writer.clone(),
            plans: Retried::default(),
            done: Mutex::default(),
        }
    }

    pub(super) async fn run(self) {
        loop {
            let leads = self.node.group(META_GROUP).is_some_and(|group| group.is_leader());
            let moving = if leads {
                document::give_up_lost(&self.node, &self.shards).await;
                !self.is_done() && self.plan_once().await
            } else {
                self.known.document().is_none()
            };
            if moving {
                tokio::time::sleep(BUSY_INTERVAL).await;
            } else {
                self.node.beats().wait(IDLE_INTERVAL).await;
            }
        }
    }

    /// Whether no plan is needed: nothing was left to do, the state has not changed since, and all members
    /// are in reach. This spares the reports of all nodes, which a plan needs.
    fn is_done(&self) -> bool {
        let (Some((version, found)), Some(document)) = (*self.done.lock(), self.known.document()) else {
            return false;
        };
        let is_up = |(node, _): (NodeId, &NodeRecord)| self.last_seen.reachability(node) == Reachability::Up;
        version == document.version && found.elapsed() < FINAL_INTERVAL && document.state.members().all(is_up)
    }

    /// Makes one plan. Returns true if another may follow soon.
    async fn plan_once(&self) -> bool {
        let Some(document) = self.known.document() else {
            self.bootstrap.write_first_state().await;
            return true;
        };
        let _turn = self.writer.turn().await;
        let reports = self.reports.gather(&document).await;
        if self.pass_on_lead(&document, &reports).await {
            return true;
        }
        let seen = self.reports.combine(&document, reports);
        let Some(next) = plan(&document.state, &seen) else {
            self.plans.succeeded();
            let is_final = is_final(&document.state, &seen);
            *self.done.lock() = is_final.then(|| (document.version, Instant::now()));
            return !is_settled(&document.state, &seen);
        };
        match document::save(&self.shards, Some(document.version), &next).await {
            Ok(version) => {
                self.plans.succeeded();
                info!(event = "cluster_planned", version);
            }
            Err(SaveError::Conflict) => {}
            Err(error) if self.plans.failed() => warn!(event = "cluster_plan_failed", %error),
            Err(_) => {}
        }
        true
    }

    /// Transfers the leadership of the meta group to a node that reaches more members, if this node has been
    /// unable to reach some for a while. Almost nothing can be planned without the reports of all group
    /// leaders. Returns true if a node was asked to take over.
    ///
    /// Each new leader misses fewer nodes than the one before. It keeps the lead until it has missed more
    /// nodes than another for [`super::last_seen::DEAD_AFTER`]. So the lead settles, and links that come and
    /// go do not move it all the time.
    async fn pass_on_lead(&self, document: &Document, reports: &BTreeMap<NodeId, Report>) -> bool {
        let Some(group) = self.node.group(META_GROUP) else { return false };
        let lost =
            |(node, _): &(NodeId, &NodeRecord)| self.last_seen.reachability(*node) == Reachability::Dead;
        let lost = document.state.members().filter(lost).count();
        let heirs = group.voters().into_iter().filter(|(replica, _)| group.could_lead(*replica));
        let heirs = heirs.filter(|(_, node)| !document.state.is_demoted(NodeId(*node)));
        let heirs = heirs.filter_map(|(replica, node)| {
            let Report { reached, .. } = reports.get(&NodeId(node))?;
            let lacked = document.state.members().filter(|(node, _)| !reached.contains(node)).count();
            Some((lacked, replica, NodeId(node)))
        });
        let Some((_, replica, node)) = heirs.min().filter(|(lacked, ..)| *lacked < lost) else {
            return false;
        };
        info!(event = "cluster_lead_passed_on", %node, lost, reason = "it reaches nodes that this one does not");
        group.transfer(replica).await;
        true
    }
}
