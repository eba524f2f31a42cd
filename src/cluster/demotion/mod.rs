//! Demoted nodes, as the cluster state records them. Pure.
//!
//! A *demoted* node keeps its replicas and its votes, but leads no group while another voter can. No data
//! moves, so a false alarm costs little. [`detector`] decides from evidence, which [`prober`] gathers.
//!
//! - An operator's demotion lasts until an operator ends it.
//! - Any demotion ends when its node is removed, or when a drain has moved all its replicas away.
//! - A node is demoted automatically only while no other one is demoted. If several nodes are slow, the rest
//!   could probably not take their work.
//! - An automatic demotion ends once the node has been healthy for [`WAIT_MIN`]. A node without work looks
//!   healthy, so each relapse doubles that time.
//! - A demotion does not make an upgrade final.

pub(super) mod detector;
pub(super) mod prober;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use self::detector::{LATE_AFTER, OUTAGES_WITHIN};
use super::change::Rejection;
use super::state::{ClusterState, NodeId, Replica, Role};
use crate::metrics::DEMOTIONS;

/// How long a node must be healthy before its first automatic demotion ends.
pub(super) const WAIT_MIN: Duration = Duration::from_secs(60);
/// The longest time that a node must be healthy before its demotion ends. A node that is demoted again within
/// this time after its return has relapsed.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// The part of the cluster state that is about demotions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demotions {
    pub nodes: BTreeMap<NodeId, Demotion>,
    /// The last automatic demotion that ended by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_return: Option<Return>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demotion {
    /// Unix milliseconds.
    pub since_ms: u64,
    /// `None` if an operator has demoted the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evidence: Option<Evidence>,
    /// How many automatic demotions of the node have led up to this one.
    pub relapses: u32,
}

/// Why a node is demoted automatically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    pub symptom: Symptom,
    /// The names of the nodes that suspected it.
    pub witnesses: Vec<String>,
}

/// What one node has observed of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Symptom {
    Slow { late_percent: usize },
    Flapping { outages: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Return {
    node: NodeId,
    /// Unix milliseconds.
    at_ms: u64,
    relapses: u32,
}

impl Demotions {
    pub(super) fn is_empty(&self) -> bool {
        *self == Demotions::default()
    }

    /// The node that is demoted automatically, and how long it must be healthy before that ends.
    pub(super) fn automatic(&self) -> Option<(NodeId, Duration)> {
        let (node, demotion) = self.nodes.iter().find(|(_, demotion)| demotion.evidence.is_some())?;
        Some((*node, demotion.wait()))
    }
}

impl Demotion {
    /// The name of its cause in logs, metrics and the status.
    pub(super) fn reason(&self) -> &'static str {
        let [operator, slow, flapping] = DEMOTIONS;
        match self.evidence.as_ref().map(|evidence| evidence.symptom) {
            None => operator,
            Some(Symptom::Slow { .. }) => slow,
            Some(Symptom::Flapping { .. }) => flapping,
        }
    }

    /// Why the node is demoted and what ends that, in words for an operator.
    pub(super) fn detail(&self) -> String {
        let Some(Evidence { symptom, witnesses }) = &self.evidence else {
            return "An operator demoted it. It leads again after `fastpaca cluster undemote`.".to_owned();
        };
        let observed = match symptom {
            Symptom::Slow { late_percent } => {
                format!("{late_percent}% of its responses took over {} ms", LATE_AFTER.as_millis())
            }
            Symptom::Flapping { outages } => {
                format!("It had {outages} outages within {} min", OUTAGES_WITHIN.as_secs() / 60)
            }
        };
        let witnesses = witnesses.join(", ");
        let minutes = self.wait().as_secs() / 60;
        format!(
            "{observed} (seen by {witnesses}). It leads again once it has been healthy for {minutes} min."
        )
    }

    fn wait(&self) -> Duration {
        WAIT_MIN.saturating_mul(2_u32.saturating_pow(self.relapses)).min(WAIT_MAX)
    }
}

impl ClusterState {
    pub fn is_demoted(&self, node: NodeId) -> bool {
        self.demotions.nodes.contains_key(&node)
    }

    /// The voter that should lead a conversation group. This is the preferred leader, unless it is demoted
    /// and another voter is not. A hash chooses among the other voters, so that they share the demoted node's
    /// groups.
    pub fn leader_for(&self, group: u16) -> Option<Replica> {
        let placement = &self.groups[usize::from(group)];
        let preferred = placement.preferred()?;
        if !self.is_demoted(preferred.node) {
            return Some(preferred);
        }
        let others = Vec::from_iter(placement.with(Role::Voter).filter(|voter| !self.is_demoted(voter.node)));
        let chosen = (xxh3_64(&group.to_le_bytes()) as usize).checked_rem(others.len());
        Some(chosen.map_or(preferred, |at| others[at]))
    }

    /// Demotes a node: automatically if there is `evidence`, and otherwise for an operator. Returns whether
    /// anything changed.
    pub fn demote(&mut self, name: &str, evidence: Option<Evidence>, now_ms: u64) -> Result<bool, Rejection> {
        let node = self.find(name)?;
        if self.active().all(|other| other == node || self.is_demoted(other)) {
            return Err(Rejection::LastLeader(name.to_owned()));
        }
        let Demotions { nodes, last_return } = &mut self.demotions;
        let is_needless = match evidence {
            Some(_) => !nodes.is_empty(),
            None => nodes.get(&node).is_some_and(|demotion| demotion.evidence.is_none()),
        };
        if is_needless {
            return Ok(false);
        }
        let is_recent = |at_ms| Duration::from_millis(now_ms.saturating_sub(at_ms)) < WAIT_MAX;
        let earlier = last_return.filter(|last| last.node == node && is_recent(last.at_ms));
        let relapses = earlier.map_or(0, |earlier| earlier.relapses + 1);
        nodes.insert(node, Demotion { since_ms: now_ms, evidence, relapses });
        Ok(true)
    }

    /// Ends any demotion of a node, for an operator. Returns whether anything changed.
    pub fn undemote(&mut self, name: &str) -> Result<bool, Rejection> {
        let node = self.find(name)?;
        Ok(self.demotions.nodes.remove(&node).is_some())
    }

    /// Ends the automatic demotion of a node that has recovered. Returns whether anything changed.
    pub fn reinstate(&mut self, name: &str, now_ms: u64) -> Result<bool, Rejection> {
        let node = self.find(name)?;
        let Demotions { nodes, last_return } = &mut self.demotions;
        // An operator may have demoted the node meanwhile.
        let Some(Demotion { evidence: Some(_), relapses, .. }) = nodes.get(&node) else { return Ok(false) };
        *last_return = Some(Return { node, at_ms: now_ms, relapses: *relapses });
        nodes.remove(&node);
        Ok(true)
    }
}
