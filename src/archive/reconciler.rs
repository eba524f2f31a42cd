//! The reconciler: finds conversations whose archive watermark is ahead of what Postgres holds, and has the
//! missing versions sent again.
//!
//! This happens when a standby is promoted without the newest commits, when the database is restored to an
//! earlier time, or when the URL names another database. Postgres itself tells: the `archived_version` of a
//! conversation is committed with its rows. Each batch compares it for the conversations it writes. The
//! reconciler covers the conversations that get no writes: it checks them once after this node starts to
//! lead them, and again whenever another or a restarted database responds. It passes what is missing to the
//! flusher, as if the conversation had changed.
//!
//! While the archive is not used, the reconciler sends no queries, because some databases sleep without
//! queries and cost nothing then.
//!
//! It does not compare the rows themselves. Deleted rows are found by `verify` and by the trimmer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::gaps::GapError;
use super::pace::{IDLE_INTERVALS, SCAN_PAUSE};
use super::postgres::{Postgres, WriteError};
use super::service::ClusterView;
use crate::conversation::{ConversationId, unarchived};
use crate::shards::{Lagging, Shards};

pub(super) struct Reconciler {
    pub(super) shards: Shards,
    pub(super) postgres: Postgres,
    pub(super) flush_interval: Duration,
    pub(super) cluster: Arc<dyn ClusterView>,
    /// Tells the flusher what the archive lacks.
    pub(super) lost: mpsc::Sender<Vec<Lagging>>,
    /// For each group that was checked: the number of the leadership it was checked in, and the database that
    /// responded.
    pub(super) asked: HashMap<u16, (u64, String)>,
    /// The value of [`Postgres::uses`] before the last check of all groups.
    pub(super) asked_at_use: u64,
}

impl Reconciler {
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let passes = async {
            loop {
                sleep(self.flush_interval * IDLE_INTERVALS).await;
                if let Err(error) = self.pass().await {
                    warn!(event = "archive_reconcile_failed", kind = ?error.kind(), %error);
                }
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = passes => {}
        }
    }

    /// Checks the groups that were not yet checked against the current database.
    async fn pass(&mut self) -> Result<(), WriteError> {
        let Some(cluster) = self.cluster.id() else { return Ok(()) };
        let uses = self.postgres.uses();
        let followed = self.shards.followed_for_archive();
        let was_asked = |(group, following): &(u16, u64)| {
            self.asked.get(group).is_some_and(|(asked, _)| asked == following)
        };
        if uses == self.asked_at_use && followed.iter().all(was_asked) {
            return Ok(());
        }
        let archive = self.postgres.instance().await?;
        for (group, following) in followed {
            let asked = (following, archive.clone());
            if self.asked.get(&group) == Some(&asked) {
                continue;
            }
            match self.look(cluster, group).await {
                Ok(()) => drop(self.asked.insert(group, asked)),
                Err(GapError::Archive(error)) => return Err(error),
                Err(error) => warn!(event = "archive_reconcile_failed", group, %error),
            }
        }
        self.asked_at_use = uses;
        Ok(())
    }

    /// Checks every conversation of a group.
    async fn look(&self, cluster: u128, group: u16) -> Result<(), GapError> {
        let mut after: Option<ConversationId> = None;
        loop {
            let begun = Instant::now();
            let (watermarks, last) = self.shards.look_for_archived(group, after).await?;
            let ids: Vec<&ConversationId> = watermarks.iter().map(|(id, _)| id).collect();
            let held = self.postgres.archived(cluster, &ids).await?;
            let lacks = |(id, upto): (ConversationId, u64)| {
                let held = held.get(id.as_str()).copied();
                // The archive may hold more than the watermark says, because the watermark follows the write.
                (held < Some(upto)).then(|| Lagging { id, behind: unarchived(upto, held) })
            };
            let lost: Vec<Lagging> = watermarks.into_iter().filter_map(lacks).collect();
            sleep(begun.elapsed() * SCAN_PAUSE).await;
            if let Some(first) = lost.first() {
                warn!(event = "archive_lost", conversations = lost.len(), first = %first.id, "sent again");
                // Waits while the flusher's queue is full. An error means that the flusher has ended because
                // the node is stopping.
                let _ = self.lost.send(lost).await;
            }
            after = last;
            if after.is_none() {
                return Ok(());
            }
        }
    }
}
