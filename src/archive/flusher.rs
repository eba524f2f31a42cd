//! The flusher: finds what the archive lacks of the groups led here, and writes it in batches.

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::backoff::Backoff;
use super::batch::{self, Context, Failure, Report};
use super::plan::Planner;
use super::postgres::{FailureKind, Postgres, WriteError};
use super::service::{ArchiveSettings, ClusterView};
use crate::clock::now_ms;
use crate::metrics::Metrics;
use crate::shards::{Lagging, Shards};

/// Maximum number of batches written at the same time. The pool may allow fewer.
const BATCHES_MAX: usize = 4;
/// Maximum number of conversations in the queue. Others are found by a later scan, when there is room.
const QUEUE_MAX: usize = 50_000;

/// Whether the schema was checked or migrated since the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Prepared {
    No,
    UnderWay,
    Yes,
}

/// The result of a task.
enum Done {
    Prepared(Result<Vec<&'static str>, WriteError>),
    Batch(Report),
}

pub(super) struct Flusher {
    settings: ArchiveSettings,
    shards: Shards,
    metrics: Metrics,
    postgres: Postgres,
    cluster: Arc<dyn ClusterView>,
    planner: Planner,
    /// Conversations that the reconciler found to lack versions.
    lost: mpsc::Receiver<Vec<Lagging>>,
    tasks: JoinSet<Done>,
    backoff: Backoff,
    /// After a failure, nothing is tried before this time.
    not_before: Option<Instant>,
    prepared: Prepared,
    /// Another scan of the groups would find more.
    more: bool,
    /// The kind of the last failure; `None` after a success.
    failing: Option<FailureKind>,
}

impl Flusher {
    /// `lost` brings the conversations that the reconciler found to lack versions.
    pub(super) fn new(
        settings: ArchiveSettings,
        shards: Shards,
        metrics: Metrics,
        postgres: Postgres,
        cluster: Arc<dyn ClusterView>,
        lost: mpsc::Receiver<Vec<Lagging>>,
    ) -> Self {
        Self {
            planner: Planner::new(settings.batch_rows, QUEUE_MAX),
            settings,
            shards,
            metrics,
            postgres,
            cluster,
            lost,
            tasks: JoinSet::new(),
            backoff: Backoff::default(),
            not_before: None,
            prepared: Prepared::No,
            more: false,
            failing: None,
        }
    }

    /// Writes what is lacking until `stop` is cancelled.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let mut tick = interval(self.settings.flush_interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let retry_at = self.not_before;
            let has_room = self.planner.room() > 0;
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(done) = self.tasks.join_next() => match done {
                    Ok(Done::Prepared(done)) => self.on_prepared(done),
                    Ok(Done::Batch(report)) => self.on_batch(report),
                    Err(error) => warn!(event = "archive_task_failed", %error),
                },
                () = wait_until(retry_at), if retry_at.is_some() => self.not_before = None,
                // This branch precedes the tick, which is always due if a scan takes longer than the
                // interval.
                Some(lost) = self.lost.recv(), if has_room => self.lags(lost),
                _ = tick.tick() => {
                    self.planner.release(now_ms());
                    self.look().await;
                }
                () = tokio::task::yield_now(), if has_room && self.more => self.look().await,
            }
            self.dispatch();
            self.measure();
        }
        self.tasks.shutdown().await;
    }

    /// Queues the conversations that changed in the groups led here.
    async fn look(&mut self) {
        self.more = false;
        for group in self.shards.archived_here() {
            let room = self.planner.room();
            if room == 0 {
                self.more = true;
                return;
            }
            match self.shards.look_for_unarchived(group, room).await {
                Ok(look) => {
                    self.more |= look.more;
                    self.lags(look.lagging);
                }
                Err(error) => warn!(event = "archive_look_failed", group, %error),
            }
        }
    }

    fn lags(&mut self, lagging: Vec<Lagging>) {
        let now = now_ms();
        lagging.into_iter().for_each(|lag| self.planner.lags(lag.id, lag.behind, now));
    }

    /// Prepares the schema first, then starts as many batches as allowed.
    fn dispatch(&mut self) {
        let Some(cluster) = self.cluster.id() else { return };
        if self.not_before.is_some() {
            return;
        }
        match self.prepared {
            Prepared::Yes => {}
            Prepared::UnderWay => return,
            Prepared::No => {
                self.prepared = Prepared::UnderWay;
                let postgres = self.postgres.clone();
                let migrate = self.settings.migrate;
                self.tasks.spawn(async move { Done::Prepared(postgres.prepare(migrate).await) });
                return;
            }
        }
        while self.tasks.len() < BATCHES_MAX.min(self.settings.connections) {
            let ids = self.planner.next_batch();
            if ids.is_empty() {
                return;
            }
            let context = Context {
                shards: self.shards.clone(),
                postgres: self.postgres.clone(),
                metrics: self.metrics.clone(),
                cluster,
                batch_rows: self.settings.batch_rows,
                // Compact rows depend on a setting, because older nodes could not read them back.
                is_compact: self.settings.is_compact,
            };
            self.tasks.spawn(async move { Done::Batch(batch::paced(context, ids).await) });
        }
    }

    fn on_prepared(&mut self, done: Result<Vec<&'static str>, WriteError>) {
        match done {
            Ok(applied) => {
                info!(event = "archive_ready", applied = applied.join(","));
                self.prepared = Prepared::Yes;
                self.succeeded();
            }
            Err(error) => {
                self.prepared = Prepared::No;
                self.failed(&error.into());
            }
        }
    }

    fn on_batch(&mut self, report: Report) {
        let now = now_ms();
        report.outcomes.into_iter().for_each(|(id, outcome)| self.planner.settle(id, outcome, now));
        match &report.failure {
            Some(failure) => self.failed(failure),
            None => self.succeeded(),
        }
    }

    fn succeeded(&mut self) {
        self.backoff.succeeded();
        if let Some(kind) = self.failing.take() {
            info!(event = "archive_recovered", after = ?kind);
        }
    }

    /// Pauses all work for the backoff delay. Failures during that delay do not lengthen it.
    fn failed(&mut self, failure: &Failure) {
        let Failure { kind, why } = failure;
        self.metrics.archive_failures.of(*kind as usize).inc();
        if self.not_before.is_some() {
            return;
        }
        // Without a source of randomness there is no jitter.
        let delay = self.backoff.failed(getrandom::u32().unwrap_or(0));
        self.not_before = Some(Instant::now() + delay);
        self.failing = Some(*kind);
        warn!(event = "archive_failed", kind = ?kind, error = %why, retry_ms = delay.as_millis() as u64);
    }

    fn measure(&self) {
        let pending = i64::try_from(self.shards.unarchived_versions()).unwrap_or(i64::MAX);
        self.metrics.raft_pending_flush_messages.set(pending);
        let lag = self.planner.oldest_ms().map_or(0, |oldest| now_ms().saturating_sub(oldest));
        self.metrics.archive_lag_seconds.set(lag as f64 / 1_000.0);
        self.metrics.archive_stopped_conversations.set(self.planner.stopped() as i64);
    }
}

async fn wait_until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}
