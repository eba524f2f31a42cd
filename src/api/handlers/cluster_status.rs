//! The status of the cluster, as operators get it.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

use crate::api::wire::time::Timestamps;
use crate::shards::placement::GROUPS;
use crate::shards::{
    ClusterStatus, DemotionStatus, DiskStatus, LinkStatus, NodeState, NodeStatus, UpgradeStatus,
    ZoneObstacle, ZoneStatus,
};

#[derive(Serialize, ToSchema)]
pub(super) struct Cluster {
    /// Null until the node belongs to a cluster.
    cluster_id: Option<String>,
    /// The name of the responding node. Links and lag are as it sees them.
    answered_by: String,
    /// The version of the cluster state. It rises with every change.
    version: u64,
    /// Number of groups that conversations are spread over. Here and below, the group of the cluster state
    /// does not count.
    groups: u64,
    /// Groups that no node in reach leads.
    groups_without_leader: u64,
    /// The numbers of the groups that cannot elect a leader, because most of their nodes are unreachable.
    groups_without_quorum: Vec<u16>,
    /// The numbers of the groups of which no node is reachable.
    groups_without_replica: Vec<u16>,
    /// Groups that do not have all the members they should have.
    moving: u64,
    /// For each group number, the name of the node that leads it. 256 is the group of the cluster state.
    #[schema(value_type = Object)]
    leaders_by_group: BTreeMap<u16, String>,
    nodes: Vec<Node>,
    /// Null unless an upgrade can still be rolled back.
    upgrade: Option<Upgrade>,
    /// Omitted if no node has a zone, or if the cluster has only one node.
    #[serde(skip_serializing_if = "Option::is_none")]
    zones: Option<Zones>,
}

/// How well the cluster would survive the loss of a zone.
#[derive(Serialize, ToSchema)]
struct Zones {
    /// Number of groups that could lose their majority if one zone failed, including the group of the cluster
    /// state. A node without a zone is assumed to fail with any zone.
    groups_at_risk: u64,
    /// Why the replicas are not fully placed by zone. Null if no group is at risk, and every active node has
    /// a zone.
    #[schema(pattern = "^(nodes_without_zone|too_few_zones|moving)$")]
    cause: Option<&'static str>,
    /// The cause and its remedy, in words for an operator. Null if `cause` is null.
    advice: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Upgrade {
    /// When the upgrade becomes final, unless a request makes it final earlier. Null while it waits or is
    /// held.
    #[schema(format = DateTime)]
    final_at: Option<String>,
    /// The nodes that are not upgraded yet.
    waits_for: Vec<String>,
    /// The nodes on which an operator holds the upgrade.
    held_by: Vec<String>,
}

/// Why a node leads no group while another one can.
#[derive(Serialize, ToSchema)]
struct Demotion {
    #[schema(pattern = "^(operator|slow|flapping)$")]
    reason: &'static str,
    #[schema(format = DateTime)]
    since: String,
    /// The evidence, and what ends the demotion, in words for an operator.
    detail: String,
}

/// The scrubs and repairs of a node.
#[derive(Serialize, ToSchema)]
struct Disk {
    /// How much of the current scrub is done.
    scrub_percent: u32,
    /// When the last scrub ended.
    #[schema(format = DateTime)]
    scrubbed_at: Option<String>,
    /// Whether a repair is running, or a scrub that an operator has asked for.
    busy: bool,
    /// Damaged or missing files that are not repaired yet.
    damaged_files: u64,
    /// Files that were repaired since the node started.
    repaired_files: u64,
    /// Conversations with a damaged message that no replica in reach has.
    lost_conversations: u64,
    /// Why the last repair failed.
    repair_error: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Node {
    name: String,
    id: String,
    address: String,
    /// The node's failure domain, from `FASTPACA_ZONE`. Omitted if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    #[schema(pattern = "^(joining|active|draining)$")]
    state: &'static str,
    /// Omitted unless the node is demoted.
    #[serde(skip_serializing_if = "Option::is_none")]
    demotion: Option<Demotion>,
    /// Whether the responding node has a link to this one.
    #[schema(pattern = "^(up|down)$")]
    link: &'static str,
    /// For how long the link has been up or down.
    link_seconds: Option<u64>,
    /// Why the link is down.
    link_error: Option<String>,
    /// Round-trip time of the last ping.
    rtt_us: Option<u64>,
    /// Conversation groups that the node hosts. If it does not respond, those that it should host.
    groups: u64,
    /// Conversation groups that the node leads.
    leaders: u64,
    /// Committed log entries that the node has not applied yet. Null if it does not respond.
    lag: Option<u64>,
    /// Rises with every start of the node.
    incarnation: Option<u64>,
    /// The lowest and the highest version of the peer protocol that the node speaks.
    #[schema(min_items = 2, max_items = 2)]
    protocol: Vec<u16>,
    /// Null if the node does not respond.
    disk: Option<Disk>,
}

impl Cluster {
    pub(super) fn new(answered_by: &str, status: ClusterStatus) -> Cluster {
        Cluster {
            cluster_id: status.cluster.map(hex),
            answered_by: answered_by.to_owned(),
            version: status.version,
            groups: GROUPS.into(),
            groups_without_leader: status.groups_without_leader as u64,
            groups_without_quorum: status.groups_without_quorum,
            groups_without_replica: status.groups_without_replica,
            moving: status.moving as u64,
            leaders_by_group: status.leaders,
            nodes: status.nodes.into_iter().map(Node::from).collect(),
            upgrade: status.upgrade.map(Upgrade::from),
            zones: status.zones.map(Zones::from),
        }
    }
}

impl From<NodeStatus> for Node {
    fn from(node: NodeStatus) -> Node {
        let (link, lasting, link_error, round_trip) = match node.link {
            LinkStatus::Here => ("up", None, None, None),
            LinkStatus::Up { lasting, round_trip } => ("up", Some(lasting), None, round_trip),
            LinkStatus::Down { lasting, why } => ("down", lasting, why, None),
        };
        Node {
            name: node.name,
            id: hex(node.id),
            address: node.address,
            zone: node.zone,
            state: match node.state {
                NodeState::Joining => "joining",
                NodeState::Active => "active",
                NodeState::Draining => "draining",
            },
            demotion: node.demotion.map(Demotion::from),
            link,
            link_seconds: lasting.map(|lasting| lasting.as_secs()),
            link_error,
            rtt_us: round_trip.map(|round_trip| round_trip.as_micros() as u64),
            groups: node.groups as u64,
            leaders: node.leaders as u64,
            lag: node.lag,
            incarnation: node.incarnation,
            protocol: vec![node.protocol.0, node.protocol.1],
            disk: node.disk.map(Disk::from),
        }
    }
}

impl From<DemotionStatus> for Demotion {
    fn from(DemotionStatus { reason, since_ms, detail }: DemotionStatus) -> Demotion {
        Demotion { reason, since: time(since_ms), detail }
    }
}

impl From<UpgradeStatus> for Upgrade {
    fn from(UpgradeStatus { final_at_ms, waits_for, held_by }: UpgradeStatus) -> Upgrade {
        Upgrade { final_at: final_at_ms.map(time), waits_for, held_by }
    }
}

impl From<ZoneStatus> for Zones {
    fn from(status: ZoneStatus) -> Zones {
        let (cause, advice) = status.obstacle.map(cause_and_advice).unzip();
        Zones { groups_at_risk: status.groups_at_risk as u64, cause, advice }
    }
}

fn cause_and_advice(obstacle: ZoneObstacle) -> (&'static str, String) {
    match obstacle {
        ZoneObstacle::NodesWithoutZone(names) => (
            "nodes_without_zone",
            format!("Every node needs a zone: set FASTPACA_ZONE on {}.", names.join(", ")),
        ),
        ZoneObstacle::TooFewZones => (
            "too_few_zones",
            "The active nodes are in fewer than three zones: add nodes in other zones.".to_owned(),
        ),
        ZoneObstacle::Moving => (
            "moving",
            "Replicas have yet to move. If they do not, look for a node that is down or full.".to_owned(),
        ),
    }
}

impl From<DiskStatus> for Disk {
    fn from(disk: DiskStatus) -> Disk {
        Disk {
            scrub_percent: disk.scrub_percent,
            scrubbed_at: disk.scrubbed_ms.map(time),
            busy: disk.is_busy,
            damaged_files: disk.damaged_files,
            repaired_files: disk.repaired_files,
            lost_conversations: disk.lost_conversations,
            repair_error: disk.repair_error,
        }
    }
}

fn time(ms: u64) -> String {
    let mut text = Vec::new();
    Timestamps::new().push(&mut text, ms);
    String::from_utf8_lossy(&text).into_owned()
}

fn hex(id: u128) -> String {
    format!("{id:032x}")
}
