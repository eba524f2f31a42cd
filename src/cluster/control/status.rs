//! The status of the cluster, gathered from its nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use crate::cluster::bootstrap::Bootstrap;
use crate::cluster::calls::Report;
use crate::cluster::known_state::KnownState;
use crate::cluster::leading::reports::Reports;
use crate::cluster::own::record::OwnRecord;
use crate::cluster::settings::NodeParts;
use crate::cluster::state::{ClusterState, GroupPlacement, META_GROUP, NodeId, NodeRecord, NodeState, Role};
use crate::cluster::upgrade::newest_protocol;
use crate::cluster::zones;
use crate::peer::{LinkInfo, LinkState, Peers};
use crate::raft::Node;
use crate::shards::placement::GROUPS;
use crate::shards::{self, ClusterStatus, DemotionStatus, LinkStatus, NodeStatus, Shards, UpgradeStatus};

/// The cluster as this node sees it.
pub(in crate::cluster) struct StatusView {
    me: NodeId,
    node: Arc<Node>,
    peers: Peers,
    shards: Shards,
    own: Arc<OwnRecord>,
    bootstrap: Arc<Bootstrap>,
    known: Arc<KnownState>,
    reports: Arc<Reports>,
}

impl StatusView {
    pub(in crate::cluster) fn new(
        me: NodeId,
        parts: &NodeParts,
        own: &Arc<OwnRecord>,
        bootstrap: &Arc<Bootstrap>,
        known: &Arc<KnownState>,
        reports: &Arc<Reports>,
    ) -> StatusView {
        let NodeParts { node, peers, shards, .. } = parts.clone();
        StatusView {
            me,
            node,
            peers,
            shards,
            own: own.clone(),
            bootstrap: bootstrap.clone(),
            known: known.clone(),
            reports: reports.clone(),
        }
    }

    pub(super) fn cluster(&self) -> Option<u128> {
        self.bootstrap.cluster().map(|cluster| cluster.0)
    }

    pub(super) async fn gather(&self) -> ClusterStatus {
        let Some(document) = self.known.document() else { return self.status_alone() };
        let reports = self.reports.gather(&document).await;
        let leaders = self.leaders(&reports);
        let links = self.peers.links().borrow().clone();
        let state = &document.state;
        let node = |(id, record): (NodeId, &NodeRecord)| {
            let report = reports.get(&id);
            let placed = || state.hosted_by(id).filter(|(group, _)| *group < META_GROUP).count();
            NodeStatus {
                name: record.name.clone(),
                id: id.0,
                address: record.address.clone(),
                zone: record.zone.clone(),
                state: self.standing(id, record),
                demotion: state.demotions.nodes.get(&id).map(|demotion| DemotionStatus {
                    reason: demotion.reason(),
                    since_ms: demotion.since_ms,
                    detail: demotion.detail(),
                }),
                link: if id == self.me { LinkStatus::Here } else { link_to(id, &links) },
                groups: report.map_or_else(placed, |report| report.hosted as usize),
                leaders: leaders.iter().filter(|(group, leader)| **group < GROUPS && **leader == id).count(),
                lag: report.map(|report| report.unapplied),
                incarnation: record.incarnation,
                protocol: record.protocol,
                disk: report.and_then(|report| report.disk.clone()),
            }
        };
        let mut nodes: Vec<NodeStatus> = state.members().map(node).collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let leaderless = || (0..GROUPS).filter(|group| !leaders.contains_key(group));
        let is_up = |node: NodeId| node == self.me || self.peers.is_up(node.0);
        let lacking = |has: fn(&GroupPlacement, &dyn Fn(NodeId) -> bool) -> bool| {
            leaderless().filter(|group| !has(&state.groups[usize::from(*group)], &is_up)).collect()
        };
        ClusterStatus {
            cluster: Some(state.cluster.0),
            version: document.version,
            groups_without_leader: leaderless().count(),
            groups_without_quorum: lacking(has_quorum),
            groups_without_replica: lacking(has_replica),
            moving: moving(state, &reports),
            leaders: named(&leaders, state),
            upgrade: upgrade(state, &reports, newest_protocol(&self.peers)),
            zones: zones::status(state),
            nodes,
        }
    }

    /// The status of a node that has not joined a cluster.
    fn status_alone(&self) -> ClusterStatus {
        let NodeRecord { name, address, zone, incarnation, protocol, .. } = self.own.current();
        let node = NodeStatus {
            name,
            id: self.me.0,
            address,
            zone,
            state: shards::NodeState::Joining,
            demotion: None,
            link: LinkStatus::Here,
            groups: 0,
            leaders: 0,
            lag: None,
            incarnation,
            protocol,
            disk: Some(self.node.disk_status()),
        };
        ClusterStatus {
            cluster: self.bootstrap.cluster().map(|cluster| cluster.0),
            groups_without_leader: usize::from(GROUPS),
            nodes: vec![node],
            ..ClusterStatus::default()
        }
    }

    fn standing(&self, id: NodeId, record: &NodeRecord) -> shards::NodeState {
        let rejects = id == self.me && self.shards.rejects_writes();
        let is_draining = rejects || record.state == NodeState::Draining;
        if is_draining { shards::NodeState::Draining } else { shards::NodeState::Active }
    }

    /// The leader of each group: the reported leader with the highest term. If the leader sent no report, the
    /// leader that this node's replica knows.
    fn leaders(&self, reports: &BTreeMap<NodeId, Report>) -> BTreeMap<u16, NodeId> {
        let mut claims: BTreeMap<u16, (u64, NodeId)> = BTreeMap::new();
        for (node, report) in reports {
            for (group, term) in &report.terms {
                let claim = claims.entry(*group).or_insert((*term, *node));
                *claim = (*claim).max((*term, *node));
            }
        }
        let mut leaders: BTreeMap<u16, NodeId> =
            claims.into_iter().map(|(group, (_, node))| (group, node)).collect();
        for group in self.node.hosted() {
            let leader = group.leader().map(NodeId).filter(|leader| !reports.contains_key(leader));
            if let Some(leader) = leader {
                leaders.entry(group.number()).or_insert(leader);
            }
        }
        leaders
    }
}

/// The status of the upgrade to `protocol`. `None` if the upgrade is final.
fn upgrade(state: &ClusterState, reports: &BTreeMap<NodeId, Report>, protocol: u16) -> Option<UpgradeStatus> {
    if state.needs >= protocol {
        return None;
    }
    let mut status = UpgradeStatus::default();
    for (node, record) in state.members() {
        let report = reports.get(&node).and_then(|report| report.upgrade).unwrap_or_default();
        if report.is_held {
            status.held_by.push(record.name.clone());
        } else if record.protocol.1 < protocol {
            status.waits_for.push(record.name.clone());
        }
    }
    status.held_by.sort();
    status.waits_for.sort();
    if status.held_by.is_empty() && status.waits_for.is_empty() {
        status.final_at_ms = reports.values().filter_map(|report| report.upgrade?.final_at_ms).min();
    }
    Some(status)
}

fn has_quorum(group: &GroupPlacement, is_up: &dyn Fn(NodeId) -> bool) -> bool {
    let voters = || group.replicas.iter().filter(|replica| replica.role == Role::Voter);
    2 * voters().filter(|replica| is_up(replica.node)).count() > voters().count()
}

/// Whether any replica of the group is up. Learners do not count, because they may still be empty.
fn has_replica(group: &GroupPlacement, is_up: &dyn Fn(NodeId) -> bool) -> bool {
    group.replicas.iter().any(|replica| replica.role != Role::Learner && is_up(replica.node))
}

fn named(leaders: &BTreeMap<u16, NodeId>, state: &ClusterState) -> BTreeMap<u16, String> {
    let name = |node: &NodeId| state.nodes.get(node).map(|record| record.name.clone());
    leaders.iter().filter_map(|(group, node)| Some((*group, name(node)?))).collect()
}

/// Counts the conversation groups that still have to change: their placement is not final, or their
/// membership does not match it yet.
fn moving(state: &ClusterState, reports: &BTreeMap<NodeId, Report>) -> usize {
    let is_final = |group: usize| {
        let placement = &state.groups[group];
        let roles: BTreeSet<Role> = placement.replicas.iter().map(|replica| replica.role).collect();
        let group = group as u16;
        let led = reports.values().find(|report| report.terms.contains_key(&group));
        let there = led.is_none_or(|report| report.led.get(&group).is_some_and(|is| is.matches(placement)));
        roles.iter().all(|role| *role == Role::Voter) && there
    };
    (0..usize::from(GROUPS)).filter(|group| !is_final(*group)).count()
}

/// How this node reaches another one.
pub(in crate::cluster) fn link_to(node: NodeId, links: &[LinkInfo]) -> LinkStatus {
    let there = |link: &&LinkInfo| link.remote.as_ref().is_some_and(|remote| remote.node_id == node.0);
    let up = links.iter().filter(there).find(|link| link.is_up());
    let Some(link) = up.or_else(|| links.iter().find(there)) else {
        return LinkStatus::Down { lasting: None, why: None };
    };
    let lasting = Instant::now().saturating_duration_since(link.since);
    match &link.state {
        LinkState::Up => LinkStatus::Up { lasting, round_trip: link.rtt() },
        LinkState::Down(why) => LinkStatus::Down { lasting: Some(lasting), why: Some(why.clone()) },
        _ => LinkStatus::Down { lasting: Some(lasting), why: None },
    }
}
