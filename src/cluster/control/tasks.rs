//! Tasks that an operator gives to every member: scrubs, the last resorts for lost messages, and holding an
//! upgrade.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::cluster::calls;
use crate::cluster::comparison::Comparisons;
use crate::cluster::settings::NodeParts;
use crate::cluster::state::{ClusterState, NodeId, NodeRecord};
use crate::cluster::upgrade::Upgrade;
use crate::conversation::{Action, Command, ConversationId, FrameLocation, Location, Outcome};
use crate::formats::stored::redacted::{placeholder, placeholder_for_lost};
use crate::peer::{CallError, Lane, Rejected};
use crate::shards::placement::group_of;
use crate::shards::{NodeTask, TaskReport};
use crate::store::{GroupStore, StoreError};

/// How long a member may take. The command line waits a little longer.
const TASK_MAX: Duration = Duration::from_secs(25);
/// Maximum number of conversations that a member lists.
const LISTED_MAX: usize = 10_000;

const UNCERTAIN: &str = "a replica that may have these messages does not respond: start or upgrade its node";

/// Does tasks here, and passes them to the other members.
pub(in crate::cluster) struct Tasks {
    me: NodeId,
    parts: NodeParts,
    upgrade: Arc<Upgrade>,
    pub(in crate::cluster) comparisons: Arc<Comparisons>,
}

impl Tasks {
    pub(in crate::cluster) fn new(
        me: NodeId,
        parts: &NodeParts,
        upgrade: &Arc<Upgrade>,
        comparisons: &Arc<Comparisons>,
    ) -> Tasks {
        Tasks { me, parts: parts.clone(), upgrade: upgrade.clone(), comparisons: comparisons.clone() }
    }

    /// Runs a task on the members, and returns their reports by node name.
    pub(super) async fn delegate(
        &self,
        state: &ClusterState,
        task: &NodeTask,
    ) -> BTreeMap<String, TaskReport> {
        let ask = |(node, record): (NodeId, &NodeRecord)| {
            let name = record.name.clone();
            async move { (name, reported(self.ask(node, task).await)) }
        };
        let members: Vec<_> = state.members().map(ask).collect();
        if !matches!(task, NodeTask::GiveUp(_)) {
            return join_all(members).await.into_iter().collect();
        }
        let mut reports = BTreeMap::new();
        for member in members {
            let (name, report) = member.await;
            let is_done = report.has_judged_lost();
            reports.insert(name, report);
            if is_done {
                break;
            }
        }
        reports
    }

    async fn ask(&self, node: NodeId, task: &NodeTask) -> Result<TaskReport, String> {
        if node == self.me {
            return self.run(task.clone()).await;
        }
        let body = Bytes::from(rmp_serde::to_vec_named(task).map_err(text)?);
        match self.parts.peers.call(node.0, Lane::Bulk, calls::TASK, &[body], TASK_MAX).await {
            Ok(report) => rmp_serde::from_slice(&report).map_err(text),
            Err(CallError::NotSent(_)) => Err("out of reach".to_owned()),
            Err(CallError::Rejected(_)) => Err("starting, or not upgraded yet".to_owned()),
            Err(error) => Err(text(error)),
        }
    }

    /// Does a task for another node.
    pub(in crate::cluster) async fn serve(&self, body: &[u8]) -> Result<Bytes, Rejected> {
        let task = rmp_serde::from_slice(body).map_err(|error| Rejected(text(error)))?;
        let report = reported(self.run(task).await);
        rmp_serde::to_vec_named(&report).map(Bytes::from).map_err(|error| Rejected(text(error)))
    }

    async fn run(&self, task: NodeTask) -> Result<TaskReport, String> {
        let node = &self.parts.node;
        let mut report = TaskReport::default();
        match task {
            NodeTask::Scrub => {
                node.scrub();
                self.comparisons.hurry();
            }
            NodeTask::ListLost => {
                let lost = node.lost_conversations().take(LISTED_MAX);
                report.lost = lost.map(|(id, files)| (id.as_str().to_owned(), files)).collect();
                self.comparisons.report(&mut report);
            }
            NodeTask::Repair(piece) => report.repaired = self.repair(piece).await?,
            NodeTask::GiveUp(id) => return self.give_up(&id).await,
            NodeTask::HoldUpgrade => self.upgrade.hold(true).await?,
            NodeTask::FinishUpgrade => self.upgrade.finish().await?,
        }
        Ok(report)
    }

    /// Offers the message bodies in a command from a backup to the command's conversation. Returns how many
    /// of them the replica was missing.
    async fn repair(&self, piece: Bytes) -> Result<u64, String> {
        let (command, locations) = Command::decode(piece.clone(), FrameLocation::default()).map_err(text)?;
        let body = |at: &Location| piece.slice(at.offset as usize..(at.offset + at.len) as usize);
        let bodies: Vec<Bytes> = locations.iter().map(body).collect();
        let taken = self.on_replica(&command.id, move |store, id| {
            // Also offer each body's placeholder, in case the message was redacted after the backup.
            let placeholders =
                bodies.iter().filter_map(|body| Some(placeholder(str::from_utf8(body).ok()?)?.body));
            store.offer(id, &Vec::from_iter(placeholders.chain(bodies.iter().cloned())))
        });
        Ok(taken.await?.unwrap_or(0) as u64)
    }

    /// Replaces the events and summaries whose bodies no replica has with placeholders. Every replica must
    /// have confirmed the loss. Changes nothing if other bodies would stay lost.
    async fn give_up(&self, id: &ConversationId) -> Result<TaskReport, String> {
        let found = self.on_replica(id, |store, id| {
            // Read the version first, so that a later generation of the ID is not redacted.
            let version = store.read(id, |c, _| c.version())?;
            let assessment = store.assess_now(id)?;
            let summaries = store.read(id, |c, history| c.summary_messages(id, history))?.transpose()?;
            Ok((version, store.events_with(id, &assessment.lost)?, summaries.unwrap_or_default(), assessment))
        });
        let mut report = TaskReport::default();
        let Some((at_version @ Some(_), events, summaries, assessment)) = found.await? else {
            return Ok(report);
        };
        if assessment.is_uncertain && !assessment.lost.is_empty() {
            return Err(UNCERTAIN.to_owned());
        }
        let content = |at: &Location| (at.len, at.crc);
        let lost: HashSet<_> = assessment.lost.iter().map(content).collect();
        let summaries = summaries.into_iter().filter(|meta| assessment.lost.contains(&meta.location));
        let summaries: BTreeMap<_, _> = summaries.map(|meta| (content(&meta.location), meta)).collect();
        let of_events = events.iter().map(|(_, meta)| content(&meta.location));
        report.others = lost.difference(&of_events.chain(summaries.keys().copied()).collect()).count() as u64;
        if report.others > 0 {
            return Ok(report);
        }
        // Replace summaries first: if an older node prevents this command, nothing may have changed yet.
        for (lost, meta) in summaries {
            let placeholder = placeholder_for_lost(&meta).ok_or("the summary has no placeholder")?;
            match self
                .parts
                .shards
                .propose(id, Action::GiveUpSummary { lost, placeholder })
                .await
                .map_err(text)?
            {
                Outcome::Compacted { .. } => report.summaries += 1,
                other => return Err(format!("the summary was not replaced: {other:?}")),
            }
        }
        for (seq, meta) in events {
            let placeholder = placeholder_for_lost(&meta).ok_or("the event has no placeholder")?;
            match self
                .parts
                .shards
                // A summary may be all that is left of a lost message, so it stays.
                .propose(id, Action::Redact { seq, placeholder, at_version, ends_summaries: false })
                .await
                .map_err(text)?
            {
                Outcome::Redacted { .. } => report.redacted.push(seq),
                other => return Err(format!("event {seq} was not redacted: {other:?}")),
            }
        }
        self.parts.node.shared.damage.ask_for_repair();
        Ok(report)
    }

    /// Runs blocking work on this node's replica of a conversation's group. `None` if there is none.
    async fn on_replica<T: Send + 'static>(
        &self,
        id: &ConversationId,
        work: impl FnOnce(&GroupStore, &ConversationId) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<Option<T>, String> {
        let Some(group) = self.parts.node.group(group_of(id)) else { return Ok(None) };
        let id = id.clone();
        let done = tokio::task::spawn_blocking(move || work(&group.store, &id)).await;
        done.map_err(text)?.map(Some).map_err(text)
    }
}

fn reported(done: Result<TaskReport, String>) -> TaskReport {
    done.unwrap_or_else(|error| TaskReport { error: Some(error), ..TaskReport::default() })
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let id = ConversationId::parse("c").unwrap();
        let tasks: [(NodeTask, &[u8]); 6] = [
            (NodeTask::Scrub, b"\xa5Scrub"),
            (NodeTask::ListLost, b"\xa8ListLost"),
            (NodeTask::Repair(Bytes::from_static(b"x")), b"\x81\xa6Repair\xc4\x01x"),
            (NodeTask::GiveUp(id), b"\x81\xa6GiveUp\xa1c"),
            (NodeTask::HoldUpgrade, b"\xabHoldUpgrade"),
            (NodeTask::FinishUpgrade, b"\xadFinishUpgrade"),
        ];
        for (task, bytes) in tasks {
            assert_eq!(rmp_serde::to_vec_named(&task).unwrap(), bytes);
            assert_eq!(rmp_serde::from_slice::<NodeTask>(bytes).unwrap(), task);
        }
        let report: TaskReport = rmp_serde::from_slice(b"\x82\xa8repaired\x02\xa5later\x00").unwrap();
        assert_eq!(report, TaskReport { repaired: 2, ..TaskReport::default() });
    }
}
