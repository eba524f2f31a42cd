//! Reports how far each member of the cluster has wiped erased data from its files.

use std::sync::{Arc, Weak};

use futures_util::future::{BoxFuture, join_all};

use super::calls;
use super::control::link_to;
use super::known_state::KnownState;
use super::settings::NodeParts;
use super::state::NodeId;
use crate::peer::Peers;
use crate::raft::Node;
use crate::shards::{AskMembers, LinkStatus, MemberReports, Shards, Unavailable, rounded};
use crate::store::WipeReport;

/// Asks the members, and reports for this one.
pub(super) struct Wiped {
    me: NodeId,
    node: Arc<Node>,
    peers: Peers,
    shards: Shards,
    known: Arc<KnownState>,
}

impl Wiped {
    pub(super) fn new(me: NodeId, parts: &NodeParts, known: &Arc<KnownState>) -> Wiped {
        let NodeParts { node, peers, shards, .. } = parts.clone();
        Wiped { me, node, peers, shards, known: known.clone() }
    }

    pub(super) fn own(&self) -> WipeReport {
        WipeReport {
            forking_ms: Some(self.shards.forking_for().as_millis() as u64),
            has_archive: Some(self.shards.has_archive()),
            ..self.node.wipe_report()
        }
    }

    async fn gather(&self) -> Result<MemberReports, Unavailable> {
        let document = self.known.document().ok_or(Unavailable::Starting)?;
        let reports = document.state.members().map(async |(node, record)| {
            let report = if node == self.me { Ok(self.own()) } else { self.ask(node).await };
            (record.name.clone(), report)
        });
        let removed = document.state.nodes.values();
        let removed = removed.filter_map(|record| Some((record.name.clone(), record.removed_ms? as u64)));
        let own_name =
            document.state.nodes.get(&self.me).map(|record| record.name.clone()).unwrap_or_default();
        Ok(MemberReports { reports: join_all(reports).await, own_name, removed: removed.collect() })
    }

    /// Asks another member for its report. The error is a message for operators.
    async fn ask(&self, node: NodeId) -> Result<WipeReport, String> {
        let asked = calls::call(&self.peers, node, calls::WIPED, &()).await;
        let links = self.peers.links().borrow().clone();
        asked.map_err(|error| match link_to(node, &links) {
            LinkStatus::Down { lasting: Some(lasting), .. } => {
                format!("out of reach for {}", rounded(lasting))
            }
            LinkStatus::Down { lasting: None, .. } => "out of reach".to_owned(),
            LinkStatus::Here | LinkStatus::Up { .. } => error.to_string(),
        })
    }
}

/// Uses a weak reference to avoid a cycle: the shards hold this value, and [`Wiped`] holds the shards.
pub(super) struct AskAll(pub(super) Weak<Wiped>);

impl AskMembers for AskAll {
    fn wiped(&self) -> BoxFuture<'_, Result<MemberReports, Unavailable>> {
        Box::pin(async { self.0.upgrade().ok_or(Unavailable::Stopping)?.gather().await })
    }
}
