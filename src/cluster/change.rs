//! Changes to the cluster state. Joining nodes and operators admit, drain, undrain and remove nodes. The
//! first command that older nodes cannot read makes the state require a version of the peer protocol. Pure.
//!
//! No change moves replicas; [`crate::cluster::plan`] does that afterwards. A rejected change leaves the
//! state as it was.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::demotion::Evidence;
use super::last_seen::DEAD_AFTER;
use super::plan::{Observed, Reachability};
use super::state::{ClusterState, NodeId, NodeRecord, NodeState, Role};

/// Maximum number of nodes in a cluster, not counting removed ones.
pub const NODES_MAX: usize = 64;
/// Maximum number of removed nodes to remember. Beyond that, the one that joined first is forgotten.
pub const REMOVED_MAX: usize = 64;

/// A change to the cluster state. In JSON, between nodes: `{"kind":"drain","name":"node-1"}`. The last
/// three kinds exist since protocol 20, and [`super::demotion`] has their rules.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum StateChange {
    Admit { node: NodeId, record: NodeRecord, replace: bool },
    Drain { name: String },
    Undrain { name: String },
    Remove { name: String },
    Require { protocol: u16 },
    Demote { name: String, evidence: Option<Evidence>, at_ms: u64 },
    Undemote { name: String },
    Reinstate { name: String, at_ms: u64 },
}

/// Formats the change for the log, such as `drain node-1`.
impl fmt::Display for StateChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StateChange::Admit { node, record: NodeRecord { name, address, .. }, .. } => {
                write!(f, "admit or update {name} at {address}, node id {node}")
            }
            StateChange::Drain { name } => write!(f, "drain {name}"),
            StateChange::Undrain { name } => write!(f, "undrain {name}"),
            StateChange::Remove { name } => write!(f, "remove {name}"),
            StateChange::Require { protocol } => write!(f, "require protocol {protocol}"),
            StateChange::Demote { name, evidence: None, .. } => write!(f, "demote {name}"),
            StateChange::Demote { name, .. } => write!(f, "demote {name} automatically"),
            StateChange::Undemote { name } => write!(f, "undemote {name}"),
            StateChange::Reinstate { name, .. } => write!(f, "undemote {name}, which has recovered"),
        }
    }
}

/// Why a change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error(
        "two nodes are called `{0}`: another node of that name is up, or was until a moment ago; give each its own FASTPACA_NODE_NAME, or, where this one replaces a node whose disk is lost, start it with FASTPACA_REPLACE=true"
    )]
    NameTaken(String),
    /// A replacement asks for the name of a node that does not count as dead yet, and may still be running.
    #[error(
        "another node called `{0}` was up a moment ago: this one replaces it once that one has been out of reach for {seconds} s; if both are to run, give each its own FASTPACA_NODE_NAME",
        seconds = DEAD_AFTER.as_secs()
    )]
    NotLost(String),
    #[error("`{0}` is the name of another node: give this one its own FASTPACA_NODE_NAME")]
    Renamed(String),
    #[error(
        "`{0}` is known, but its data is not here: bring the data back, or run `fastpaca cluster remove {0}`, or start with FASTPACA_REPLACE=true"
    )]
    NameKnown(String),
    #[error("`{0}` was removed from this cluster: start it with an empty data directory to join again")]
    WasRemoved(String),
    #[error("a later start of `{0}` is known: this comes from an earlier one")]
    Outdated(String),
    #[error("there is no node called `{0}` in this cluster")]
    Unknown(String),
    #[error("`{name}` speaks protocol {speaks}, and the cluster needs {needs}: upgrade it")]
    Older { name: String, speaks: u16, needs: u16 },
    #[error("a cluster has at most {NODES_MAX} nodes")]
    Full,
    #[error("`{0}` is the last active node: nothing could take over what it holds")]
    LastActive(String),
    #[error("`{0}` cannot be demoted: no other active node is left to lead its groups")]
    LastLeader(String),
    #[error("`{0}` is up and holds replicas: drain it first and wait until it is empty, or stop it")]
    NotDrained(String),
    #[error("`{name}` cannot be spared: without it, group {group} has no majority of its voters")]
    Majority { name: String, group: u16 },
    #[error(
        "group {0} has no leader that responds and reaches a majority of its voters, so no node can be spared; try again once enough of them are back"
    )]
    NoLeader(u16),
}

impl NodeRecord {
    fn too_old(&self, needs: u16) -> Rejection {
        Rejection::Older { name: self.name.clone(), speaks: self.protocol.1, needs }
    }
}

impl ClusterState {
    /// Makes a change. Returns whether anything changed.
    pub fn apply(&mut self, change: &StateChange, seen: &Observed) -> Result<bool, Rejection> {
        match change {
            StateChange::Admit { node, record, replace } => self.admit(*node, record.clone(), *replace, seen),
            StateChange::Drain { name } => self.drain(name),
            StateChange::Undrain { name } => self.undrain(name),
            StateChange::Remove { name } => self.remove(name, seen).map(|()| true),
            StateChange::Require { protocol } => self.require(*protocol),
            StateChange::Demote { name, evidence, at_ms } => self.demote(name, evidence.clone(), *at_ms),
            StateChange::Undemote { name } => self.undemote(name),
            StateChange::Reinstate { name, at_ms } => self.reinstate(name, *at_ms),
        }
    }

    /// Keeps out nodes that do not speak this version of the peer protocol. Rejected while any member, even
    /// one that is down, speaks only older versions. Returns whether anything changed.
    pub fn require(&mut self, protocol: u16) -> Result<bool, Rejection> {
        if let Some(older) = self.older_than(protocol) {
            return Err(older.too_old(protocol));
        }
        let changed = self.needs < protocol;
        self.needs = self.needs.max(protocol);
        Ok(changed)
    }

    /// Admits a new node, or updates the record of a known one. Neither may speak an older protocol than the
    /// cluster needs. The name of a new node must be free. With `replace` it may also be the name of a dead
    /// node that can be spared, which is then removed. Ignores `record.state`. Returns whether anything
    /// changed.
    pub fn admit(
        &mut self,
        node: NodeId,
        record: NodeRecord,
        replace: bool,
        seen: &Observed,
    ) -> Result<bool, Rejection> {
        if record.protocol.1 < self.needs {
            return Err(record.too_old(self.needs));
        }
        let holder = self.named(&record.name).filter(|holder| *holder != node);
        if let Some(known) = self.nodes.get(&node) {
            if known.state == NodeState::Removed {
                return Err(Rejection::WasRemoved(record.name));
            }
            if holder.is_some() {
                return Err(Rejection::Renamed(record.name));
            }
            // A message of an earlier start may arrive after one of a later start.
            if record.incarnation < known.incarnation {
                return Err(Rejection::Outdated(record.name));
            }
            let updated = NodeRecord { state: known.state, joined_ms: known.joined_ms, ..record };
            let changed = *known != updated;
            self.nodes.insert(node, updated);
            return Ok(changed);
        }
        if let Some(holder) = holder {
            match (seen.reachability(holder) == Reachability::Dead, replace) {
                (false, false) => return Err(Rejection::NameTaken(record.name)),
                (false, true) => return Err(Rejection::NotLost(record.name)),
                (true, false) => return Err(Rejection::NameKnown(record.name)),
                (true, true) => self.can_spare(holder, seen)?,
            }
        }
        if self.members().count() - usize::from(holder.is_some()) >= NODES_MAX {
            return Err(Rejection::Full);
        }
        if let Some(holder) = holder {
            self.mark_removed(holder);
        }
        self.nodes.insert(node, NodeRecord { state: NodeState::Active, ..record });
        Ok(true)
    }

    /// Starts to move a node's replicas elsewhere. The node goes on serving. Returns whether anything
    /// changed.
    pub fn drain(&mut self, name: &str) -> Result<bool, Rejection> {
        let node = self.find(name)?;
        if self.active().all(|other| other == node) {
            return Err(Rejection::LastActive(name.to_owned()));
        }
        Ok(self.set(node, NodeState::Draining))
    }

    /// Lets a node host replicas again. Returns whether anything changed.
    pub fn undrain(&mut self, name: &str) -> Result<bool, Rejection> {
        let node = self.find(name)?;
        Ok(self.set(node, NodeState::Active))
    }

    /// Removes a node permanently. The node must be drained, or else be dead and not needed for any majority.
    pub fn remove(&mut self, name: &str, seen: &Observed) -> Result<(), Rejection> {
        let node = self.find(name)?;
        if self.active().all(|other| other == node) {
            return Err(Rejection::LastActive(name.to_owned()));
        }
        if seen.reachability(node) == Reachability::Dead {
            self.can_spare(node, seen)?;
        } else if !self.is_empty(node) {
            return Err(Rejection::NotDrained(name.to_owned()));
        }
        self.mark_removed(node);
        Ok(())
    }

    /// Notes the time of removals that have none yet.
    pub fn date_removals(&mut self, now_ms: i64) {
        for record in self.nodes.values_mut().filter(|record| record.state == NodeState::Removed) {
            record.removed_ms.get_or_insert(now_ms);
        }
    }

    /// Whether a node hosts nothing but a learner of the meta group, as after a drain.
    pub fn is_empty(&self, node: NodeId) -> bool {
        let meta = self.groups.len() - 1;
        self.hosted_by(node).all(|(group, replica)| usize::from(group) == meta && replica.role != Role::Voter)
    }

    /// Checks that every group can go on without the node. In each group where it is a voter, the other
    /// voters that are up must be a majority, since they have to agree to its removal.
    fn can_spare(&self, node: NodeId, seen: &Observed) -> Result<(), Rejection> {
        for (group, _) in self.hosted_by(node) {
            let actual = seen.groups.get(&group).ok_or(Rejection::NoLeader(group))?;
            let others = actual.voters.values().filter(|voter| **voter != node);
            let up = others.filter(|voter| seen.reachability(**voter) == Reachability::Up).count();
            if actual.voters.values().any(|voter| *voter == node) && up <= actual.voters.len() / 2 {
                return Err(Rejection::Majority { name: self.nodes[&node].name.clone(), group });
            }
        }
        Ok(())
    }

    pub(super) fn find(&self, name: &str) -> Result<NodeId, Rejection> {
        self.named(name).ok_or_else(|| Rejection::Unknown(name.to_owned()))
    }

    fn set(&mut self, node: NodeId, state: NodeState) -> bool {
        let record = self.nodes.get_mut(&node).expect("the caller found it");
        std::mem::replace(&mut record.state, state) != state
    }

    fn mark_removed(&mut self, node: NodeId) {
        self.set(node, NodeState::Removed);
        self.demotions.nodes.remove(&node);
        let removed = |(_, record): &(&NodeId, &NodeRecord)| record.state == NodeState::Removed;
        let oldest = self.nodes.iter().filter(removed).min_by_key(|(_, record)| record.joined_ms);
        let oldest = oldest.map(|(id, _)| *id);
        let count = self.nodes.iter().filter(removed).count();
        if let Some(oldest) = oldest.filter(|id| count > REMOVED_MAX && self.hosted_by(*id).next().is_none())
        {
            self.nodes.remove(&oldest);
        }
    }
}
