//! The eraser: removes from the archive what was erased in the groups that are led here.
//!
//! Each node keeps in memory how far it has come, and begins again after a start: the archive tells at once
//! what is gone already. It also begins again when another database answers, since a backup of it may have
//! brought rows back. Until the rows of an erased conversation are gone, a new one by the same id is not
//! archived.
//!
//! While Postgres is down or refuses, the eraser tries again and again. The erasures stay open meanwhile, and
//! `GET /v1/erasures/{n}` gives the reason.
//!
//! Postgres keeps the bytes of deleted rows until their space is used again. Once in a while the eraser has
//! it clear that space. Its backups, replicas and write-ahead logs are out of reach here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::backoff::Backoff;
use super::erased::Doomed;
use super::gaps::GapError;
use super::pace::IDLE_INTERVALS;
use super::postgres::{Postgres, WriteError};
use super::rows::{EventRows, Rows};
use super::service::ClusterView;
use crate::conversation::{ConversationId, ErasureRecord};
use crate::logging::Retried;
use crate::metrics::Metrics;
use crate::shards::{AskArchive, ErasuresHere, SettledErasures, Shards};

/// About how many erasures to handle at a time.
const ERASURES_AT_A_TIME: usize = 500;
/// If clearing space fails, it is tried again after this part of [`Eraser::clear_after`].
const CLEAR_RETRY_PART: u32 = 10;

pub(super) struct Eraser {
    shards: Shards,
    postgres: Postgres,
    metrics: Metrics,
    cluster: Arc<dyn ClusterView>,
    flush_interval: Duration,
    /// How long after rows were deleted their space is cleared.
    clear_after: Duration,
    progress: Arc<Progress>,
    /// Whether the schema was checked since the start.
    prepared: bool,
    /// The database that answered last, when it was asked, and [`Postgres::uses`] before that.
    database: Option<(String, Instant, u64)>,
    /// Up to where the archive has forgotten erasures, by group.
    forgotten: BTreeMap<u16, u64>,
    /// The group at which the last pass failed. The next one begins behind it, so that it does not hold up
    /// the others.
    failed: Option<u16>,
    /// Told whenever rows were deleted or replaced.
    deleted: Arc<Notify>,
}

impl Eraser {
    /// `erase_within` is the time after which nothing that was erased may be left.
    pub(super) fn new(
        shards: Shards,
        postgres: Postgres,
        metrics: Metrics,
        cluster: Arc<dyn ClusterView>,
        flush_interval: Duration,
        erase_within: Duration,
    ) -> Self {
        Self {
            shards,
            postgres,
            metrics,
            cluster,
            flush_interval,
            clear_after: erase_within / 2,
            progress: Arc::default(),
            prepared: false,
            database: None,
            forgotten: BTreeMap::new(),
            failed: None,
            deleted: Arc::default(),
        }
    }

    /// What the shards ask when they want to know whether an erasure is done.
    pub(super) fn progress(&self) -> Arc<Progress> {
        self.progress.clone()
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        let clearing = clear(self.postgres.clone(), self.deleted.clone(), self.clear_after);
        let erasing = async {
            let (mut backoff, failures) = (Backoff::default(), Retried::default());
            loop {
                let pause = match self.pass().await {
                    Ok(()) => {
                        backoff.succeeded();
                        self.progress.0.lock().failure = None;
                        if failures.succeeded() {
                            info!(event = "archive_erase_recovered");
                        }
                        self.flush_interval
                    }
                    Err(error) => {
                        self.metrics.archive_failures.of(error.kind() as usize).inc();
                        if failures.failed() {
                            warn!(event = "archive_erase_failed", kind = ?error.kind(), %error);
                        }
                        self.progress.0.lock().failure = Some(reason(&error));
                        // Without a source of randomness there is no jitter.
                        backoff.failed(getrandom::u32().unwrap_or(0))
                    }
                };
                sleep(pause).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = clearing => {}
            () = erasing => {}
        }
    }

    /// Removes everything that was erased since the last pass. Without erasures, Postgres is not asked.
    async fn pass(&mut self) -> Result<(), GapError> {
        let Some(cluster) = self.cluster.id() else { return Ok(()) };
        let mut led = self.shards.erasures_of_led_groups();
        if led.is_empty() {
            return Ok(());
        }
        self.notice_another_database().await?;
        led.sort_unstable_by_key(|here| (Some(here.group) <= self.failed, here.group));
        for here in &led {
            self.failed = Some(here.group);
            while self.erase_some(cluster, here).await? {}
        }
        self.failed = None;
        self.forget(cluster, &led).await?;
        Ok(())
    }

    /// Begins again if another database answers than before, or the same one after a restart. While the
    /// archive is not used, it is not asked for that, because some databases sleep without queries.
    async fn notice_another_database(&mut self) -> Result<(), WriteError> {
        let uses = self.postgres.uses();
        let is_due = |(_, at, uses_before): &(String, Instant, u64)| {
            uses != *uses_before && at.elapsed() >= self.flush_interval * IDLE_INTERVALS
        };
        if !self.database.as_ref().is_none_or(is_due) {
            return Ok(());
        }
        if !self.prepared {
            self.postgres.prepare(false).await?;
            self.prepared = true;
        }
        let database = self.postgres.instance().await?;
        if self.database.as_ref().is_some_and(|(before, ..)| *before != database) {
            self.progress.0.lock().upto.clear();
            self.forgotten.clear();
        }
        self.database = Some((database, Instant::now(), uses));
        Ok(())
    }

    /// Removes the oldest of what is left of a group's erasures. Returns false if nothing is left, or if the
    /// group is not led here any more.
    async fn erase_some(&self, cluster: u128, here: &ErasuresHere) -> Result<bool, GapError> {
        let ErasuresHere { group, newest, .. } = *here;
        let after = self.progress.upto(group);
        if after >= newest {
            return Ok(false);
        }
        let settled = self.shards.look_for_erased(group, after, ERASURES_AT_A_TIME).await?;
        let Some(SettledErasures { erasures: mut found, upto }) = settled else { return Ok(false) };
        let Some((last, _)) = found.last().copied() else {
            // The cluster has forgotten the rest, or forks still need it.
            self.progress.reached(group, upto);
            return Ok(false);
        };
        // Other records are for entries that only brought an erased message once more, and changed nothing.
        // The archive must not know them: it would refuse all that is read of the conversation as older than
        // they are.
        found.retain(|(_, record)| record.erasure.index > 0);
        let doomed = self.postgres.note_erased(cluster, group, &found).await?;
        let rows = self.postgres.delete_erased(cluster, &doomed).await?;
        for event in doomed.iter().filter(|doomed| doomed.erased.seq > 0) {
            self.replace_event(cluster, event).await?;
        }
        self.postgres.erased_is_gone(cluster, &found).await?;
        if !doomed.is_empty() {
            info!(event = "archive_erased", group, erasures = doomed.len(), rows);
            self.deleted.notify_one();
        }
        self.progress.reached(group, last);
        Ok(true)
    }

    /// Replaces the row of an erased event by what stands in its place in the log.
    async fn replace_event(&self, cluster: u128, event: &Doomed) -> Result<(), GapError> {
        let Ok(id) = ConversationId::parse(&event.id) else { return Ok(()) };
        let Some(page) = self.shards.event_version(&id, event.erased.seq).await? else {
            // The whole conversation was erased since.
            return Ok(());
        };
        let mut rows = Rows::default();
        rows.add(&id, &page)?;
        // If the archive does not have the event yet, it gets it in its turn.
        rows.events = EventRows::default();
        match self.postgres.write_one(cluster, &mut rows).await {
            // The whole conversation was erased since.
            Ok(_) | Err(WriteError::Erased(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Has the archive forget what the cluster has forgotten.
    async fn forget(&mut self, cluster: u128, led: &[ErasuresHere]) -> Result<(), WriteError> {
        let known = |group: &u16| self.forgotten.get(group).copied().unwrap_or(0);
        let new = led.iter().filter(|here| here.forgotten > known(&here.group));
        let new: Vec<(u16, u64)> = new.map(|here| (here.group, here.forgotten)).collect();
        if !new.is_empty() {
            self.postgres.forget_erased(cluster, &new).await?;
            self.forgotten.extend(new);
        }
        Ok(())
    }
}

/// The cause of a failure, for people who ask how far an erasure is.
fn reason(error: &GapError) -> String {
    match error {
        GapError::Archive(error) => error.reason(),
        error => error.to_string(),
    }
}

/// Has Postgres clear the space of deleted rows, this long after they were deleted. Repeats what fails, since
/// the next erasure may be far away.
async fn clear(postgres: Postgres, deleted: Arc<Notify>, delay: Duration) {
    let failures = Retried::default();
    loop {
        deleted.notified().await;
        sleep(delay).await;
        while let Err(error) = postgres.vacuum().await {
            if failures.failed() {
                warn!(event = "archive_vacuum_failed", kind = ?error.kind(), %error);
            }
            sleep(delay / CLEAR_RETRY_PART).await;
        }
        failures.succeeded();
    }
}

/// How far the archive has nothing left of what was erased.
#[derive(Default)]
pub(super) struct Progress(Mutex<ProgressState>);

#[derive(Default)]
struct ProgressState {
    /// Nothing is left of what entries up to this log index have erased, by group.
    upto: BTreeMap<u16, u64>,
    /// Why the last attempt failed.
    failure: Option<String>,
}

impl Progress {
    fn reached(&self, group: u16, index: u64) {
        self.0.lock().upto.insert(group, index);
    }

    fn upto(&self, group: u16) -> u64 {
        self.0.lock().upto.get(&group).copied().unwrap_or(0)
    }
}

impl AskArchive for Progress {
    fn oldest_with_rows(&self, group: u16, erased: &[(u64, ErasureRecord)]) -> Option<(u64, String)> {
        let upto = self.upto(group);
        let (at, _) = erased.iter().find(|(at, _)| *at > upto)?;
        let failure = self.0.lock().failure.clone();
        Some((*at, failure.unwrap_or_else(|| "its rows are being deleted".to_owned())))
    }
}
