//! The eraser: removes from the archive what was erased in the groups that are led here.
//!
//! Each node keeps in memory how far it has come, and begins again after a start: the archive immediately
//! reports what is gone already. It also begins again when another database responds, since a backup of it
//! may have brought rows back. Until the rows of an erased conversation are gone, a new one by the same id is
//! not archived.
//!
//! While Postgres is down or rejects the deletes, the eraser keeps retrying. The erasures stay open
//! meanwhile, and `GET /v1/erasures/{n}` gives the reason.
//!
//! Deleting the cluster's own rows is not enough for an erasure to be done: the database must also have no
//! [copies](super::copies) under other clusters' ids and no [statistics](super::statistics) with samples of
//! content. A [`vacuum`] follows later. Backups, replicas and write-ahead logs of Postgres are out of reach.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::backoff::Backoff;
use super::copies::ForeignCopy;
use super::erased::Doomed;
use super::gaps::GapError;
use super::pace::IDLE_INTERVALS;
use super::postgres::{Postgres, WriteError};
use super::rows::{EventRows, Rows};
use super::service::{ArchiveSettings, ClusterView};
use super::vacuum;
use crate::conversation::{ConversationId, ErasureRecord};
use crate::logging::Retried;
use crate::metrics::Metrics;
use crate::shards::{AskArchive, ErasuresHere, SettledErasures, Shards};

/// About how many erasures to handle at a time.
const ERASURES_AT_A_TIME: usize = 500;

pub(super) struct Eraser {
    shards: Shards,
    postgres: Postgres,
    metrics: Metrics,
    cluster: Arc<dyn ClusterView>,
    settings: ArchiveSettings,
    progress: Arc<Progress>,
    /// Whether the schema was checked since the start.
    prepared: bool,
    /// The database that responded last, when it was asked, and [`Postgres::uses`] before that.
    database: Option<(String, Instant, u64)>,
    /// For each group, the log index up to which the archive has forgotten erasures.
    forgotten: BTreeMap<u16, u64>,
    /// The group at which the last pass failed. The next one begins after it, so that it does not hold up
    /// the others.
    failed: Option<u16>,
    /// Notified whenever a `VACUUM` may be pending, including one from before the start.
    erased: Arc<Notify>,
}

impl Eraser {
    pub(super) fn new(
        settings: ArchiveSettings,
        shards: Shards,
        postgres: Postgres,
        metrics: Metrics,
        cluster: Arc<dyn ClusterView>,
    ) -> Self {
        Self {
            shards,
            postgres,
            metrics,
            cluster,
            settings,
            progress: Arc::default(),
            prepared: false,
            database: None,
            forgotten: BTreeMap::new(),
            failed: None,
            erased: Arc::default(),
        }
    }

    /// The eraser's progress, from which the shards learn whether an erasure is done.
    pub(super) fn progress(&self) -> Arc<Progress> {
        self.progress.clone()
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        let delay = self.settings.erase_within / 2;
        let vacuuming = vacuum::run(self.postgres.clone(), self.cluster.clone(), self.erased.clone(), delay);
        let statistics =
            remove_statistics(self.postgres.clone(), self.progress.clone(), self.settings.migrate);
        let erasing = async {
            let mut backoff = Backoff::default();
            let failures = Retried::default();
            loop {
                let pause = match self.pass().await {
                    Ok(()) => {
                        backoff.succeeded();
                        self.progress.0.lock().failure = None;
                        if failures.succeeded() {
                            info!(event = "archive_erase_recovered");
                        }
                        self.settings.flush_interval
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
        stop.run_until_cancelled(async { tokio::join!(erasing, vacuuming, statistics) }).await;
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
            while self.look_for_copies(cluster, here).await? {}
        }
        self.failed = None;
        self.forget(cluster, &led).await?;
        Ok(())
    }

    /// Starts over if a different database responds, or the same one after a restart. An unused archive is
    /// not checked, because some databases sleep without queries.
    async fn notice_another_database(&mut self) -> Result<(), WriteError> {
        let uses = self.postgres.uses();
        let is_due = |(_, at, uses_before): &(String, Instant, u64)| {
            uses != *uses_before && at.elapsed() >= self.settings.flush_interval * IDLE_INTERVALS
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
            self.progress.0.lock().groups.clear();
            self.forgotten.clear();
        }
        self.database = Some((database, Instant::now(), uses));
        Ok(())
    }

    /// Removes the oldest of what is left of a group's erasures. Returns false if nothing is left, or if the
    /// group is not led here any more.
    async fn erase_some(&self, cluster: u128, here: &ErasuresHere) -> Result<bool, GapError> {
        let ErasuresHere { group, newest, .. } = *here;
        let after = self.progress.of(group).deleted;
        if after >= newest {
            return Ok(false);
        }
        let settled = self.shards.look_for_erased(group, after, ERASURES_AT_A_TIME).await?;
        let Some(SettledErasures { erasures: mut found, upto }) = settled else { return Ok(false) };
        let Some((last, _)) = found.last().copied() else {
            // The cluster has forgotten the remaining erasures, or forks still need their data.
            self.progress.update(group, |progress| progress.deleted = upto);
            return Ok(false);
        };
        // Skip records that erased nothing in this cluster. If the archive noted them, it would reject every
        // later read of the conversation as older than their entries.
        found.retain(|(_, record)| record.was_erased_here());
        let doomed = self.postgres.note_erased(cluster, group, &found).await?;
        let rows = self.postgres.delete_erased(cluster, &doomed).await?;
        for event in doomed.iter().filter(|doomed| doomed.erased.seq > 0) {
            self.replace_event(cluster, event).await?;
        }
        self.postgres.erased_is_gone(cluster, &found).await?;
        if !doomed.is_empty() {
            info!(event = "archive_erased", group, erasures = doomed.len(), rows);
        }
        self.erased.notify_one();
        self.progress.update(group, |progress| progress.deleted = last);
        Ok(true)
    }

    /// Checks the next open erasures whose own rows are gone for copies under other clusters' ids. Returns
    /// false if all are checked, or if one has to wait.
    async fn look_for_copies(&self, cluster: u128, here: &ErasuresHere) -> Result<bool, GapError> {
        let ErasuresHere { group, done, .. } = *here;
        let GroupProgress { deleted, clear, .. } = self.progress.of(group);
        let after = clear.max(done);
        if after >= deleted {
            return Ok(false);
        }
        let settled = self.shards.look_for_erased(group, after, ERASURES_AT_A_TIME).await?;
        let Some(SettledErasures { erasures: mut found, upto }) = settled else { return Ok(false) };
        let last = found.last().map_or(upto, |(at, _)| *at).min(deleted);
        found.retain(|(at, record)| *at <= last && record.was_erased_here());
        let copy = if found.is_empty() { None } else { self.postgres.first_copy(cluster, &found).await? };
        self.progress.update(group, |progress| {
            progress.clear = copy.map_or(last, |copy| copy.index - 1);
            progress.copy = copy;
        });
        Ok(copy.is_none() && last > after)
    }

    /// Replaces the rows of a redacted message, and of the summaries that it has ended, with those from the
    /// log.
    async fn replace_event(&self, cluster: u128, event: &Doomed) -> Result<(), GapError> {
        let Ok(id) = ConversationId::parse(&event.id) else { return Ok(()) };
        let Some(page) = self.shards.event_version(&id, event.erased.seq).await? else {
            // The whole conversation was erased since.
            return Ok(());
        };
        let mut rows = Rows::default();
        rows.add(&id, &page)?;
        // Only replace existing rows. If the archive does not have the event yet, the flusher writes it
        // later.
        rows.events = EventRows::default();
        match self.postgres.write_one(cluster, &mut rows).await {
            // The whole conversation was erased since.
            Ok(_) | Err(WriteError::Erased(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Deletes the archive's notes of the erasures that the cluster has forgotten.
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

/// The cause of a failure, worded for the status of an erasure.
fn reason(error: &GapError) -> String {
    match error {
        GapError::Archive(error) => error.reason(),
        error => error.to_string(),
    }
}

/// Returns once `pg_stats` has no samples of content. No erasure is done before that.
async fn remove_statistics(postgres: Postgres, progress: Arc<Progress>, may_alter: bool) {
    let mut backoff = Backoff::default();
    let failures = Retried::default();
    loop {
        let removed = match postgres.prepare(false).await {
            Ok(_) => postgres.remove_statistics(may_alter).await,
            Err(error) => Err(error),
        };
        let Err(error) = removed else { break };
        // The flusher logs what is wrong with the connection or the schema.
        if matches!(error, WriteError::Statistics(_)) && failures.failed() {
            warn!(event = "archive_statistics_remain", %error);
        }
        progress.0.lock().statistics = Some(error.reason());
        sleep(backoff.failed(getrandom::u32().unwrap_or(0))).await;
    }
    progress.0.lock().statistics = None;
}

/// How far the archive is free of erased data, for each group.
pub(super) struct Progress(Mutex<ProgressState>);

struct ProgressState {
    groups: BTreeMap<u16, GroupProgress>,
    /// Why the last attempt failed.
    failure: Option<String>,
    /// Why `pg_stats` may still have samples of content.
    statistics: Option<String>,
}

#[derive(Clone, Copy, Default)]
struct GroupProgress {
    /// The cluster's own rows are gone for erasures up to this log index.
    deleted: u64,
    /// Up to this log index, no other cluster has a copy either.
    clear: u64,
    /// The copy that holds up the next erasure.
    copy: Option<ForeignCopy>,
}

impl Default for Progress {
    fn default() -> Self {
        let statistics = Some("pg_stats has not been checked yet".to_owned());
        Self(Mutex::new(ProgressState { groups: BTreeMap::new(), failure: None, statistics }))
    }
}

impl Progress {
    fn of(&self, group: u16) -> GroupProgress {
        self.0.lock().groups.get(&group).copied().unwrap_or_default()
    }

    fn update(&self, group: u16, change: impl FnOnce(&mut GroupProgress)) {
        change(self.0.lock().groups.entry(group).or_default());
    }
}

impl AskArchive for Progress {
    fn oldest_with_rows(&self, group: u16, erased: &[(u64, ErasureRecord)]) -> Option<(u64, String)> {
        let GroupProgress { clear, copy, .. } = self.of(group);
        let state = self.0.lock();
        let clear = if state.statistics.is_some() { 0 } else { clear };
        let (at, _) = erased.iter().find(|(at, _)| *at > clear)?;
        let why =
            state.failure.clone().or_else(|| state.statistics.clone()).or(copy.map(|copy| copy.reason()));
        Some((*at, why.unwrap_or_else(|| "its rows are being deleted".to_owned())))
    }
}
