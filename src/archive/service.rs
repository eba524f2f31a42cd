//! Starts and stops the archive's tasks.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::cold::ColdRows;
use super::eraser::Eraser;
use super::flusher::Flusher;
use super::postgres::Postgres;
use super::reconciler::Reconciler;
use super::trimmer::Trimmer;
use crate::config::Secret;
use crate::logging::Retried;
use crate::metrics::Metrics;
use crate::shards::Shards;

#[derive(Debug, Clone)]
pub struct ArchiveSettings {
    pub url: Secret,
    /// Time between two scans for changes.
    pub flush_interval: Duration,
    /// Rows in one batch.
    pub batch_rows: usize,
    pub connections: usize,
    /// Whether to bring the schema up to date, or only to check it.
    pub migrate: bool,
    /// Number of newest messages that stay in a conversation's log after they are archived. `None` keeps all
    /// of them.
    pub tail_keep: Option<u64>,
    /// Whether the row of a copy omits its body, which readers then take from the row of the original.
    pub is_compact: bool,
    /// The time within which erased data must be gone.
    pub erase_within: Duration,
}

/// What the archive needs to know about the cluster.
pub trait ClusterView: Send + Sync + 'static {
    /// The cluster's id, which the rows carry; `None` until it is known.
    fn id(&self) -> Option<u128>;
}

/// FASTPACA_POSTGRES_URL cannot be parsed. The text does not contain the URL.
#[derive(Debug, thiserror::Error)]
#[error("FASTPACA_POSTGRES_URL: {0}")]
pub struct InvalidUrl(pub(super) String);

/// The running tasks of the archive.
pub struct Archive {
    stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
    postgres: Postgres,
}

impl Archive {
    /// Starts the tasks, and lets the shards read trimmed messages from the archive and ask it for erasures.
    /// Postgres need not be reachable.
    pub fn start(
        settings: ArchiveSettings,
        shards: Shards,
        metrics: Metrics,
        cluster: Arc<dyn ClusterView>,
    ) -> Result<Self, InvalidUrl> {
        let postgres = Postgres::new(settings.url.expose(), settings.connections)
            .map_err(|error| InvalidUrl(error.to_string()))?;
        let stop = CancellationToken::new();
        let mut tasks = Vec::new();
        shards.set_cold_store(Arc::new(ColdRows {
            postgres: postgres.clone(),
            cluster: cluster.clone(),
            metrics: metrics.clone(),
            failed: Mutex::default(),
        }));
        let (found, lost) = mpsc::channel(1);
        let reconciler = Reconciler {
            shards: shards.clone(),
            postgres: postgres.clone(),
            flush_interval: settings.flush_interval,
            cluster: cluster.clone(),
            lost: found,
            asked: HashMap::new(),
            asked_at_use: 0,
        };
        tasks.push(tokio::spawn(reconciler.run(stop.clone())));
        let eraser =
            Eraser::new(settings.clone(), shards.clone(), postgres.clone(), metrics.clone(), cluster.clone());
        shards.ask_archive_by(eraser.progress());
        tasks.push(tokio::spawn(eraser.run(stop.clone())));
        if let Some(keep) = settings.tail_keep {
            let trimmer = Trimmer {
                shards: shards.clone(),
                postgres: postgres.clone(),
                metrics: metrics.clone(),
                keep,
                batch_rows: settings.batch_rows,
                flush_interval: settings.flush_interval,
                cluster: cluster.clone(),
                trims: Retried::default(),
            };
            tasks.push(tokio::spawn(trimmer.run(stop.clone())));
        }
        let flusher = Flusher::new(settings, shards, metrics, postgres.clone(), cluster, lost);
        tasks.push(tokio::spawn(flusher.run(stop.clone())));
        Ok(Self { stop, tasks, postgres })
    }

    /// Stops the tasks, even in the middle of a batch. The next leader writes it again, or finds that it was
    /// written.
    pub async fn stop(self) {
        self.stop.cancel();
        for task in self.tasks {
            let _ = task.await;
        }
        self.postgres.close().await;
    }
}
