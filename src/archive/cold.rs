//! Reads single messages back from the archive, after they were trimmed from the log.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::postgres::Postgres;
use super::service::{ClusterView, InvalidUrl};
use crate::conversation::ConversationId;
use crate::metrics::Metrics;
use crate::shards::ColdStore;

/// Longest wait for one read, including the wait for a connection.
const READ_MAX: Duration = Duration::from_secs(5);
/// For this long after a failure, reads fail immediately with the same error, so that not every client waits
/// for a timeout.
const FAILURE_KEPT: Duration = Duration::from_secs(1);

/// Reads message bodies from the archive's rows.
pub(super) struct ColdRows {
    pub(super) postgres: Postgres,
    pub(super) cluster: Arc<dyn ClusterView>,
    pub(super) metrics: Metrics,
    /// Time and cause of the last failed read.
    pub(super) failed: Mutex<Option<(Instant, String)>>,
}

/// Reads the trimmed messages of a cluster that does not run.
pub fn cold_store(url: &str, cluster: Option<u128>) -> Result<Arc<dyn ColdStore>, InvalidUrl> {
    let postgres = Postgres::new(url, 1).map_err(|error| InvalidUrl(error.to_string()))?;
    let cluster = Arc::new(StoppedCluster(cluster));
    Ok(Arc::new(ColdRows { postgres, cluster, metrics: Metrics::new(), failed: Mutex::default() }))
}

struct StoppedCluster(Option<u128>);

impl ClusterView for StoppedCluster {
    fn id(&self) -> Option<u128> {
        self.0
    }
}

impl ColdRows {
    async fn read(&self, id: &ConversationId, seqs: Vec<u64>) -> Result<Vec<Option<Bytes>>, String> {
        let recently = self.failed.lock().clone().filter(|(at, _)| at.elapsed() < FAILURE_KEPT);
        if let Some((_, why)) = recently {
            return Err(why);
        }
        let cluster = self.cluster.id().ok_or("this node belongs to no cluster yet")?;
        let found = match timeout(READ_MAX, self.postgres.bodies(cluster, id, &seqs)).await {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => return Err(self.note(error.to_string())),
            Err(_) => return Err(self.note(format!("it did not respond within {READ_MAX:?}"))),
        };
        self.metrics.archive_reads_total.inc_by(found.len() as u64);
        let found: HashMap<u64, Bytes> = found.into_iter().collect();
        // Clone the bodies, since a seq may be repeated: a window asks for a call once for each result that
        // it turns into text.
        Ok(seqs.iter().map(|seq| found.get(seq).cloned()).collect())
    }

    fn note(&self, why: String) -> String {
        self.metrics.archive_read_failures_total.inc();
        tracing::warn!(event = "archive_read_failed", error = %why);
        *self.failed.lock() = Some((Instant::now(), why.clone()));
        why
    }
}

impl ColdStore for ColdRows {
    fn bodies<'a>(
        &'a self,
        id: &'a ConversationId,
        seqs: Vec<u64>,
    ) -> BoxFuture<'a, Result<Vec<Option<Bytes>>, String>> {
        Box::pin(self.read(id, seqs))
    }
}
