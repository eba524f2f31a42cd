//! For operators: shows the cluster, and changes its members.

mod status;
mod tasks;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::timeout;
use tracing::info;

pub(super) use self::status::{StatusView, link_to};
pub(super) use self::tasks::Tasks;
use super::calls::{self, ChangeFailure, FailureKind};
use super::change::StateChange;
use super::document::Document;
use super::known_state::KnownState;
use super::leading::state_writer::{ChangeError, StateWriter};
use super::settings::NodeParts;
use super::state::{ClusterState, NodeId, NodeState};
use crate::clock::now_ms;
use crate::shards::{ClusterControl, ClusterStatus, ControlError, NodeTask, Shards, TaskReport};

/// How long to wait until a change is visible on this node. The change takes effect even after a timeout.
const SEEN_MAX: Duration = Duration::from_secs(1);

const NOT_JOINED: &str = "the node has not joined a cluster yet";

/// Does what operators ask of this node.
pub(super) struct Control {
    me: NodeId,
    shards: Shards,
    known: Arc<KnownState>,
    writer: Arc<StateWriter>,
    status: StatusView,
    tasks: Arc<Tasks>,
}

impl ClusterControl for Control {
    fn id(&self) -> Option<u128> {
        self.status.cluster()
    }

    fn status(&self) -> BoxFuture<'_, ClusterStatus> {
        Box::pin(self.status.gather())
    }

    fn drain<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ControlError>> {
        Box::pin(self.set_draining(name, true))
    }

    fn undrain<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ControlError>> {
        Box::pin(self.set_draining(name, false))
    }

    fn demote<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ControlError>> {
        Box::pin(self.set_demoted(name, true))
    }

    fn undemote<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ControlError>> {
        Box::pin(self.set_demoted(name, false))
    }

    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ControlError>> {
        Box::pin(async move {
            self.change(StateChange::Remove { name: name.to_owned() }).await?;
            self.wait_until_seen(|state| state.named(name).is_none()).await;
            Ok(())
        })
    }

    fn delegate(&self, task: NodeTask) -> BoxFuture<'_, Result<BTreeMap<String, TaskReport>, ControlError>> {
        Box::pin(async move { Ok(self.tasks.delegate(&self.document()?.state, &task).await) })
    }
}

impl Control {
    pub(super) fn new(
        me: NodeId,
        parts: &NodeParts,
        known: &Arc<KnownState>,
        writer: &Arc<StateWriter>,
        status: StatusView,
        tasks: &Arc<Tasks>,
    ) -> Control {
        Control {
            me,
            shards: parts.shards.clone(),
            known: known.clone(),
            writer: writer.clone(),
            status,
            tasks: tasks.clone(),
        }
    }

    async fn set_draining(&self, name: &str, draining: bool) -> Result<(), ControlError> {
        let document = self.document()?;
        let state = &document.state;
        let is_here = state.nodes.get(&self.me).is_some_and(|record| record.name == name);
        if is_here && (!draining || state.has_one_member()) {
            // A cluster of one has nowhere to move replicas to. Draining it only rejects writes.
            self.shards.reject_writes(draining);
            info!(event = if draining { "writes_refused" } else { "writes_taken" });
            if state.has_one_member() {
                return Ok(());
            }
        }
        let (change, wanted) = if draining {
            (StateChange::Drain { name: name.to_owned() }, NodeState::Draining)
        } else {
            (StateChange::Undrain { name: name.to_owned() }, NodeState::Active)
        };
        self.change(change).await?;
        self.wait_until_seen(|state| state.named(name).is_none_or(|node| state.is(node, wanted))).await;
        Ok(())
    }

    async fn set_demoted(&self, name: &str, demoted: bool) -> Result<(), ControlError> {
        let change = if demoted {
            StateChange::Demote { name: name.to_owned(), evidence: None, at_ms: now_ms() }
        } else {
            StateChange::Undemote { name: name.to_owned() }
        };
        self.change(change).await?;
        self.wait_until_seen(|state| {
            let demotion = state.named(name).and_then(|node| state.demotions.nodes.get(&node));
            demotion.map_or(!demoted, |demotion| demoted && demotion.evidence.is_none())
        })
        .await;
        Ok(())
    }

    async fn change(&self, change: StateChange) -> Result<(), ControlError> {
        self.document()?;
        self.writer.change(change, calls::HOPS_MAX).await.map_err(for_operators)
    }

    fn document(&self) -> Result<Arc<Document>, ControlError> {
        self.known.document().ok_or_else(|| ControlError::Unavailable(NOT_JOINED.into()))
    }

    /// Waits until a change is visible on this node, so that the operator's next status request shows the
    /// change.
    async fn wait_until_seen(&self, is_seen: impl Fn(&ClusterState) -> bool) {
        let mut documents = self.known.subscribe();
        let seen = documents.wait_for(|document| document.as_ref().is_some_and(|d| is_seen(&d.state)));
        let _ = timeout(SEEN_MAX, seen).await;
    }
}

fn for_operators(error: ChangeError) -> ControlError {
    let ChangeFailure { kind, why } = error.describe();
    match kind {
        FailureKind::NoSuchNode => ControlError::NoSuchNode(why),
        FailureKind::Rejected => ControlError::Rejected(why),
        FailureKind::Unavailable => ControlError::Unavailable(why),
        FailureKind::UnknownOutcome => ControlError::UnknownOutcome(why),
    }
}
