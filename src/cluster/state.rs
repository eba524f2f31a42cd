//! The cluster state: the one document that says which nodes there are and which of them host which replicas.
//!
//! It is the newest event of the meta group's only conversation. It is written by compare and set, so all
//! nodes agree on one history. A placement says which members a group *should* have. The group's leader then
//! changes the Raft membership accordingly. A replica stays listed until the group's committed membership was
//! seen without it. A node drops a replica when, and only when, the document no longer lists it.
//!
//! In JSON, a group is a short array: the next replica id, then `[replica id, node, role]` for each replica,
//! in order of preference. A node is its position in `nodes`. Roles are 0 = voter, 1 = learner, 2 = leaving.
//! The document takes 8.5 KB for 3 nodes and 9.9 KB for 9. Unknown fields are ignored. `format` is raised
//! only for changes that older versions must not ignore.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::demotion::Demotions;
use crate::peer::PROTOCOLS;
pub use crate::shards::placement::META_GROUP;

/// Voters of a conversation group, if there are enough nodes.
///
/// With two nodes both are voters, and losing either stops writes until it is back or a third node joins. One
/// voter and a learner could go on without the learner, but would lose acknowledged writes with the voter's
/// disk. Two nodes are a stage between one and three, where keeping writes matters more than taking them.
pub const REPLICATION: usize = 3;

const FORMAT: u32 = 1;
/// The format of a state that requires a version of the peer protocol. Releases that do not know this
/// requirement must reject such a state.
const FORMAT_WITH_NEEDS: u32 = 2;

macro_rules! hex_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<$name, D::Error> {
                let text = String::deserialize(deserializer)?;
                let id = (text.len() == 32).then(|| u128::from_str_radix(&text, 16).ok()).flatten();
                id.map($name).ok_or_else(|| serde::de::Error::custom("an id is 32 hexadecimal digits"))
            }
        }
    };
}

hex_id! {
    /// A node's permanent id. A node with an emptied data directory gets a new one. As text: 32 hexadecimal
    /// digits.
    NodeId
}
hex_id! {
    /// A cluster's permanent ID, which is that of its bootstrap attempt. As text: 32 hexadecimal digits.
    ClusterId
}

/// A replica's id within its group. Never reused, so that an emptied node cannot pass for its former self.
pub type ReplicaId = u64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterState {
    pub cluster: ClusterId,
    /// The required version of the peer protocol. All members speak it or a newer one, and no older node may
    /// join. The value never decreases. It is 0 until something was written that older nodes cannot read.
    pub needs: u16,
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// By group number. The last one is [`META_GROUP`].
    pub groups: Vec<GroupPlacement>,
    /// Nodes before protocol 20 drop this field.
    pub demotions: Demotions,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    pub name: String,
    /// `host:port` where other nodes reach it.
    pub address: String,
    /// Its failure domain, if one is configured. Nodes before protocol 19 drop this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    pub state: NodeState,
    /// The number of the node's start during which the node last sent this record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<u64>,
    /// Proves after a restart that the node has its newest data.
    #[serde(default, rename = "mark", skip_serializing_if = "Option::is_none")]
    pub marker: Option<RestoreMarker>,
    /// The lowest and the highest peer protocol it speaks.
    pub protocol: (u16, u16),
    /// Unix milliseconds.
    pub joined_ms: i64,
    /// When it was removed, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed_ms: Option<i64>,
}

/// A node writes a marker to its own disk before it puts it into the state. If the node comes back without
/// the marker, its data is older than the marker. See [`crate::peer::RestoreMarker`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreMarker {
    pub value: u64,
    /// Random number of the process that reported it.
    pub instance: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    Active,
    /// Goes on serving while its replicas move to other nodes.
    Draining,
    /// The node may not rejoin under this ID. Its record is kept so that the node can learn of its removal.
    Removed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupPlacement {
    /// In order of preference. The first voter is the preferred leader.
    pub replicas: Vec<Replica>,
    pub next_replica: ReplicaId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    pub id: ReplicaId,
    pub node: NodeId,
    pub role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Voter,
    Learner,
    /// The replica should not be a member. Its node keeps it until a committed membership without it was
    /// observed.
    Leaving,
}

/// A document that this version cannot use.
#[derive(Debug, thiserror::Error)]
pub enum BadDocument {
    #[error("the cluster state is not valid JSON of its kind: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the cluster state has format {0}, this version reads {FORMAT_WITH_NEEDS}: upgrade this node")]
    Format(u32),
    #[error(
        "the cluster needs protocol {0}, this version speaks {newest}: upgrade this node",
        newest = PROTOCOLS.1
    )]
    Needs(u16),
    #[error("the cluster state contradicts itself: {0}")]
    Inconsistent(String),
}

impl ClusterState {
    /// All nodes that were not removed.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &NodeRecord)> {
        let nodes = self.nodes.iter().filter(|(_, record)| record.state != NodeState::Removed);
        nodes.map(|(node, record)| (*node, record))
    }

    /// Whether the cluster has only one member.
    pub fn has_one_member(&self) -> bool {
        self.members().count() == 1
    }

    /// The first member by id that does not speak this version of the peer protocol yet.
    pub fn older_than(&self, protocol: u16) -> Option<&NodeRecord> {
        self.members().map(|(_, record)| record).find(|record| record.protocol.1 < protocol)
    }

    pub fn encode(&self) -> String {
        debug_assert_eq!(self.check(), Ok(()));
        let position = |node: NodeId| self.nodes.range(..node).count();
        let short = |replica: &Replica| (replica.id, position(replica.node), replica.role as u8);
        let group = |group: &GroupPlacement| (group.next_replica, group.replicas.iter().map(short).collect());
        let wire = Wire {
            format: if self.needs == 0 { FORMAT } else { FORMAT_WITH_NEEDS },
            cluster: self.cluster,
            needs: self.needs,
            nodes: self.nodes.clone(),
            groups: self.groups.iter().map(group).collect(),
            demotions: self.demotions.clone(),
        };
        serde_json::to_string(&wire).expect("strings, numbers and maps with string keys")
    }

    pub fn decode(text: &str) -> Result<ClusterState, BadDocument> {
        let Probe { format } = serde_json::from_str(text)?;
        if !(FORMAT..=FORMAT_WITH_NEEDS).contains(&format) {
            return Err(BadDocument::Format(format));
        }
        let wire: Wire = serde_json::from_str(text)?;
        if wire.needs > PROTOCOLS.1 {
            return Err(BadDocument::Needs(wire.needs));
        }
        let ids: Vec<NodeId> = wire.nodes.keys().copied().collect();
        let replica = |(id, node, role): (ReplicaId, usize, u8)| {
            let node =
                *ids.get(node).ok_or_else(|| format!("replica {id} is on node {node} of {}", ids.len()))?;
            Ok(Replica { id, node, role: Role::from_ordinal(role)? })
        };
        let group = |(next_replica, replicas): ShortGroup| {
            let replicas = replicas.into_iter().map(replica).collect::<Result<_, String>>()?;
            Ok(GroupPlacement { replicas, next_replica })
        };
        let groups = wire.groups.into_iter().map(group).collect::<Result<_, String>>();
        let groups = groups.map_err(BadDocument::Inconsistent)?;
        let Wire { cluster, needs, nodes, demotions, .. } = wire;
        let state = ClusterState { cluster, needs, nodes, groups, demotions };
        state.check().map_err(BadDocument::Inconsistent)?;
        Ok(state)
    }

    /// Checks what every document must hold:
    /// - it has all conversation groups and the meta group;
    /// - within a group, no replica id and no node occurs twice;
    /// - a group's next replica id is greater than all that it lists.
    fn check(&self) -> Result<(), String> {
        if self.groups.len() != usize::from(META_GROUP) + 1 {
            return Err(format!("{} groups", self.groups.len()));
        }
        for (number, group) in self.groups.iter().enumerate() {
            let ids: BTreeSet<ReplicaId> = group.replicas.iter().map(|replica| replica.id).collect();
            let nodes: BTreeSet<NodeId> = group.replicas.iter().map(|replica| replica.node).collect();
            if ids.len() != group.replicas.len() || nodes.len() != group.replicas.len() {
                return Err(format!("group {number} names a replica or a node twice"));
            }
            if ids.last().is_some_and(|id| *id >= group.next_replica) {
                return Err(format!("group {number} would reuse a replica id"));
            }
        }
        Ok(())
    }

    /// Nodes that should host replicas.
    pub fn active(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().filter(|(_, record)| record.state == NodeState::Active).map(|(id, _)| *id)
    }

    pub fn is(&self, node: NodeId, state: NodeState) -> bool {
        self.nodes.get(&node).is_some_and(|record| record.state == state)
    }

    /// The node that has this name, unless it was removed.
    pub fn named(&self, name: &str) -> Option<NodeId> {
        let holds = |record: &NodeRecord| record.name == name && record.state != NodeState::Removed;
        self.nodes.iter().find(|(_, record)| holds(record)).map(|(id, _)| *id)
    }

    /// The replicas that a node should host, each with its group.
    pub fn hosted_by(&self, node: NodeId) -> impl Iterator<Item = (u16, Replica)> + '_ {
        let here = move |group: &GroupPlacement| group.on(node);
        (0u16..).zip(&self.groups).filter_map(move |(number, group)| Some((number, here(group)?)))
    }
}

impl GroupPlacement {
    /// Adds a replica with a new id.
    pub fn add(&mut self, node: NodeId, role: Role) {
        self.replicas.push(Replica { id: self.next_replica, node, role });
        self.next_replica += 1;
    }

    pub fn on(&self, node: NodeId) -> Option<Replica> {
        self.replicas.iter().find(|replica| replica.node == node).copied()
    }

    pub fn has_voter_on(&self, node: NodeId) -> bool {
        self.with(Role::Voter).any(|replica| replica.node == node)
    }

    pub fn voters(&self) -> BTreeMap<ReplicaId, NodeId> {
        self.with(Role::Voter).map(|replica| (replica.id, replica.node)).collect()
    }

    pub fn learners(&self) -> BTreeMap<ReplicaId, NodeId> {
        self.with(Role::Learner).map(|replica| (replica.id, replica.node)).collect()
    }

    /// The preferred leader.
    pub fn preferred(&self) -> Option<Replica> {
        self.with(Role::Voter).next()
    }

    pub(super) fn with(&self, role: Role) -> impl Iterator<Item = Replica> + '_ {
        self.replicas.iter().filter(move |replica| replica.role == role).copied()
    }
}

impl Role {
    fn from_ordinal(ordinal: u8) -> Result<Role, String> {
        let roles = [Role::Voter, Role::Learner, Role::Leaving];
        roles.get(usize::from(ordinal)).copied().ok_or_else(|| format!("there is no role {ordinal}"))
    }
}

type ShortGroup = (ReplicaId, Vec<(ReplicaId, usize, u8)>);

#[derive(Deserialize)]
struct Probe {
    format: u32,
}

#[derive(Serialize, Deserialize)]
struct Wire {
    format: u32,
    cluster: ClusterId,
    #[serde(default, skip_serializing_if = "is_zero")]
    needs: u16,
    nodes: BTreeMap<NodeId, NodeRecord>,
    groups: Vec<ShortGroup>,
    #[serde(default, skip_serializing_if = "Demotions::is_empty")]
    demotions: Demotions,
}

fn is_zero(number: &u16) -> bool {
    *number == 0
}
