//! Makes changes to the cluster state, here or on the node that leads the meta group.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{sleep, timeout};
use tracing::info;

use super::reports::Reports;
use crate::clock::now_ms;
use crate::cluster::calls::{self, ChangeFailure, ChangeRequest, ChangeResponse, FailureKind};
use crate::cluster::change::{Rejection, StateChange};
use crate::cluster::document::{self, SaveError};
use crate::cluster::known_state::KnownState;
use crate::cluster::settings::NodeParts;
use crate::cluster::state::{META_GROUP, NodeId};
use crate::peer::{CallError, Peers};
use crate::raft::Node;
use crate::shards::{Shards, WriteError};

/// How many times to try a change when the state was changed by someone else meanwhile.
const CONFLICTS_MAX: usize = 16;
/// How long a node that is to be demoted waits for another one to lead the meta group.
const STEP_ASIDE_MAX: Duration = Duration::from_secs(3);
/// How often a node that is to be demoted checks whether another node leads the meta group.
const STEP_ASIDE_POLL: Duration = Duration::from_millis(10);

/// Why a change to the cluster state was not made, or why that is unknown.
#[derive(Debug, thiserror::Error)]
pub(in crate::cluster) enum ChangeError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The remote node that was asked to make the change reported this failure.
    #[error("{}", .0.why)]
    There(ChangeFailure),
    #[error("the meta group has no leader in reach; try again")]
    NoLeader,
    #[error(transparent)]
    Save(#[from] SaveError),
    #[error(transparent)]
    Call(CallError),
}

impl ChangeError {
    pub(in crate::cluster) fn describe(self) -> ChangeFailure {
        let kind = match &self {
            ChangeError::Rejected(Rejection::Unknown(_)) => FailureKind::NoSuchNode,
            ChangeError::Rejected(Rejection::NoLeader(_) | Rejection::NotLost(_)) => FailureKind::Unavailable,
            ChangeError::Rejected(_) => FailureKind::Rejected,
            ChangeError::Save(SaveError::Write(WriteError::UnknownOutcome(_)))
            | ChangeError::Call(CallError::Lost(_)) => FailureKind::UnknownOutcome,
            ChangeError::There(failure) => failure.kind,
            ChangeError::NoLeader | ChangeError::Save(_) | ChangeError::Call(_) => FailureKind::Unavailable,
        };
        ChangeFailure { kind, why: self.to_string() }
    }
}

pub(in crate::cluster) struct StateWriter {
    me: NodeId,
    node: Arc<Node>,
    peers: Peers,
    shards: Shards,
    known: Arc<KnownState>,
    reports: Arc<Reports>,
    /// Held while this node changes the cluster state.
    changing: Mutex<()>,
}

impl StateWriter {
    pub(in crate::cluster) fn new(
        me: NodeId,
        parts: &NodeParts,
        known: &Arc<KnownState>,
        reports: &Arc<Reports>,
    ) -> StateWriter {
        let NodeParts { node, peers, shards, .. } = parts.clone();
        StateWriter {
            me,
            node,
            peers,
            shards,
            known: known.clone(),
            reports: reports.clone(),
            changing: Mutex::default(),
        }
    }

    /// Waits until this node is making no other change. No other change starts while the guard is held.
    pub(super) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.changing.lock().await
    }

    /// Makes a change if the meta group is led here. Otherwise asks its leader to make it.
    pub(in crate::cluster) async fn change(
        &self,
        change: StateChange,
        hops_left: u8,
    ) -> Result<(), ChangeError> {
        if let StateChange::Demote { name, .. } = &change
            && self.known.document().is_some_and(|document| document.state.named(name) == Some(self.me))
        {
            self.step_aside().await;
        }
        let leader = self.node.group(META_GROUP).and_then(|group| group.leader());
        match leader {
            Some(leader) if leader == self.me.0 => self.change_here(&change).await,
            _ if hops_left == 0 => Err(ChangeError::NoLeader),
            // If this node does not host the meta group, another node knows its leader.
            leader => {
                let to = leader.map(NodeId).or_else(|| self.any_member()).ok_or(ChangeError::NoLeader)?;
                let request = ChangeRequest { change, hops_left: hops_left - 1 };
                let response = calls::call(&self.peers, to, calls::CHANGE, &request).await;
                match response.map_err(ChangeError::Call)? {
                    ChangeResponse { failure: None } => Ok(()),
                    ChangeResponse { failure: Some(failure) } => Err(ChangeError::There(failure)),
                }
            }
        }
    }

    /// Hands over the leadership of the meta group, if this node has it and another node can take it. A slow
    /// node may be unable to write its own demotion, because its lease ends before it is renewed.
    async fn step_aside(&self) {
        let led = self.node.group(META_GROUP).filter(|group| group.is_leader() && group.voters().len() > 1);
        let Some(group) = led else { return };
        let succeeded = async {
            while group.leader().is_none_or(|leader| leader == self.me.0) {
                // With a round trip of over a second, other nodes count as responsive only for moments.
                if group.claims_lead()
                    && let Some(heir) = group.heir()
                {
                    group.transfer(heir).await;
                }
                sleep(STEP_ASIDE_POLL).await;
            }
        };
        let _ = timeout(STEP_ASIDE_MAX, succeeded).await;
    }

    fn any_member(&self) -> Option<NodeId> {
        let document = self.known.document()?;
        document.state.active().find(|node| *node != self.me && self.peers.is_up(node.0))
    }

    async fn change_here(&self, change: &StateChange) -> Result<(), ChangeError> {
        let _turn = self.turn().await;
        for _ in 0..CONFLICTS_MAX {
            let newest = document::load_newer(&self.node, 0).await;
            let document = newest.map_err(|_| ChangeError::NoLeader)?.ok_or(ChangeError::NoLeader)?;
            let seen = self.reports.observe(&document).await;
            let mut state = document.state.clone();
            if !state.apply(change, &seen)? {
                return Ok(());
            }
            state.date_removals(now_ms() as i64);
            match document::save(&self.shards, Some(document.version), &state).await {
                Ok(version) => {
                    info!(event = "cluster_changed", version, %change);
                    return Ok(());
                }
                Err(SaveError::Conflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(SaveError::Conflict.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_waits_to_replace_another_may_try_again() {
        let kind = |rejection: Rejection| ChangeError::Rejected(rejection).describe().kind;
        assert_eq!(kind(Rejection::NotLost("a".to_owned())), FailureKind::Unavailable);
        assert_eq!(kind(Rejection::NameKnown("a".to_owned())), FailureKind::Rejected);
    }
}
