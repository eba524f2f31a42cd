//! What the nodes report of themselves and of the groups they lead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::cluster::calls::{self, Report};
use crate::cluster::comparison::Comparisons;
use crate::cluster::document::Document;
use crate::cluster::keeper::Keeper;
use crate::cluster::last_seen::LastSeen;
use crate::cluster::own::record::OwnRecord;
use crate::cluster::plan::{Observed, Reachability};
use crate::cluster::settings::NodeParts;
use crate::cluster::state::NodeId;
use crate::cluster::upgrade::UpgradeReport;
use crate::peer::Peers;
use crate::raft::Node;
use crate::shards::placement::GROUPS;

/// How long to wait for reports. One silent node must not use up the time of a change.
const REPORT_MAX: Duration = Duration::from_secs(1);

/// Gathers and combines reports.
pub(in crate::cluster) struct Reports {
    me: NodeId,
    node: Arc<Node>,
    peers: Peers,
    last_seen: Arc<LastSeen>,
    own: Arc<OwnRecord>,
    comparisons: Arc<Comparisons>,
}

impl Reports {
    pub(in crate::cluster) fn new(
        me: NodeId,
        parts: &NodeParts,
        last_seen: &Arc<LastSeen>,
        own: &Arc<OwnRecord>,
        comparisons: &Arc<Comparisons>,
    ) -> Reports {
        let NodeParts { node, peers, .. } = parts.clone();
        Reports {
            me,
            node,
            peers,
            last_seen: last_seen.clone(),
            own: own.clone(),
            comparisons: comparisons.clone(),
        }
    }

    /// Gathers the reports of all nodes that respond in time, and of this one.
    pub(in crate::cluster) async fn gather(&self, document: &Document) -> BTreeMap<NodeId, Report> {
        let others = document.state.members().map(|(node, _)| node);
        let others = others.filter(|node| *node != self.me && self.peers.is_up(node.0));
        let reports = join_all(others.map(|node| async move {
            let asked = calls::call::<Report>(&self.peers, node, calls::REPORT, &());
            Some((node, timeout(REPORT_MAX, asked).await.ok()?.ok()?))
        }));
        let mut reports: BTreeMap<_, _> = reports.await.into_iter().flatten().collect();
        reports.insert(self.me, self.own(Some(document)));
        reports
    }

    /// What this node knows of itself and of the groups it leads.
    pub(in crate::cluster) fn own(&self, document: Option<&Document>) -> Report {
        let hosted = self.node.hosted();
        // Skip groups where this leader reaches no majority: it may have been replaced without knowing.
        let leads = || hosted.iter().filter(|group| group.leads_majority());
        let led = leads().filter_map(|group| Some((group.number(), Keeper::membership(group)?))).collect();
        let terms = leads().map(|group| (group.number(), group.term())).collect();
        let unapplied = hosted.iter().map(|group| group.unapplied()).sum();
        let conversations = hosted.iter().filter(|group| group.number() < GROUPS);
        let reached = self.peers.reached().into_iter().map(|remote| NodeId(remote.node_id));
        let reached = reached.chain([self.me]).collect();
        let known = document.into_iter().flat_map(|document| document.state.members()).map(|(node, _)| node);
        let lost = known.filter(|node| self.last_seen.reachability(*node) == Reachability::Dead).collect();
        let version = document.map_or(0, |document| document.version);
        let hosted = conversations.count() as u32;
        let mut disk = self.node.disk_status();
        disk.is_busy |= self.comparisons.is_hurrying();
        let upgrade = Some(UpgradeReport::of(self.own.upgrade()));
        let is_full = !self.node.has_space();
        Report { version, led, terms, hosted, unapplied, reached, lost, disk: Some(disk), upgrade, is_full }
    }

    /// Gathers what the nodes report for a state, and which nodes are up.
    pub(super) async fn observe(&self, document: &Document) -> Observed {
        self.combine(document, self.gather(document).await)
    }

    /// Combines the reports. An old leader that does not know yet that it was replaced may report a group,
    /// too. The report with the highest term wins.
    pub(super) fn combine(&self, document: &Document, reports: BTreeMap<NodeId, Report>) -> Observed {
        let nodes = document.state.members().map(|(node, _)| (node, self.last_seen.reachability(node)));
        let full = reports.iter().filter(|(_, report)| report.is_full).map(|(node, _)| *node);
        let mut seen = Observed { nodes: nodes.collect(), full: full.collect(), ..Observed::default() };
        let mut newest: BTreeMap<u16, u64> = BTreeMap::new();
        let current = reports.into_values().filter(|report| report.version == document.version);
        for Report { led, terms, reached, lost, .. } in current {
            for (group, membership) in led {
                let term = terms.get(&group).copied().unwrap_or_default();
                if newest.get(&group).is_none_or(|held| *held <= term) {
                    newest.insert(group, term);
                    seen.groups.insert(group, membership);
                    seen.reached.insert(group, reached.clone());
                    seen.lost.insert(group, lost.clone());
                }
            }
        }
        seen
    }
}
