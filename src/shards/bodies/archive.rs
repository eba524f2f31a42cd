//! Reads trimmed messages from the archive.
//!
//! The log keeps the length and checksum of each trimmed message. Bytes that do not match them are never
//! served. Every read is planned on the records here first, so a page or window takes no more memory than
//! from the journal.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;

use crate::conversation::{ConversationId, Location};
use crate::shards::ReadError;
use crate::store::GroupStore;

/// Maximum number of concurrent reads of the archive. More wait.
const READS_MAX: usize = 8;

/// Where the bodies of trimmed messages are.
pub trait ColdStore: Send + Sync + 'static {
    /// Returns the bodies of these messages in the same order, `None` for one that is missing. Returns within
    /// seconds. The error says why nothing could be read.
    fn bodies<'a>(
        &'a self,
        id: &'a ConversationId,
        seqs: Vec<u64>,
    ) -> BoxFuture<'a, Result<Vec<Option<Bytes>>, String>>;
}

/// Reads trimmed bodies from the archive, with a limit on concurrent reads.
pub(in crate::shards) struct Archive {
    store: OnceLock<Arc<dyn ColdStore>>,
    reads: Semaphore,
}

impl Archive {
    pub(in crate::shards) fn new() -> Self {
        Self { store: OnceLock::new(), reads: Semaphore::new(READS_MAX) }
    }

    /// Sets the store that trimmed bodies are read from. Later calls have no effect.
    pub(in crate::shards) fn set(&self, store: Arc<dyn ColdStore>) {
        let _ = self.store.set(store);
    }

    /// Returns the bodies of trimmed messages, exactly as they were appended.
    pub(super) async fn read(
        &self,
        store: &GroupStore,
        id: &ConversationId,
        wanted: &[(u64, Location)],
    ) -> Result<Vec<Bytes>, ReadError> {
        let found = self.try_read(id, wanted).await?.into_iter().zip(wanted);
        let checked = found.map(|(body, (seq, _))| {
            body.ok_or_else(|| {
                // If the conversation was erased meanwhile, its rows are gone, and the log must not name it.
                let exists = matches!(store.read(id, |_, _| ()), Ok(Some(())));
                tracing::error!(
                    event = "archive_differs",
                    conversation_id = exists.then(|| id.as_str()),
                    seq
                );
                ReadError::not_archived(*seq)
            })
        });
        checked.collect()
    }

    /// Returns the bodies of trimmed messages, with `None` for a body that is missing from the archive or
    /// differs from what was appended.
    pub(super) async fn try_read(
        &self,
        id: &ConversationId,
        wanted: &[(u64, Location)],
    ) -> Result<Vec<Option<Bytes>>, ReadError> {
        let unavailable = ReadError::ArchiveUnavailable;
        let store =
            self.store.get().ok_or_else(|| unavailable("this node has no FASTPACA_POSTGRES_URL".into()))?;
        let _permit = self.reads.acquire().await.map_err(|error| unavailable(error.to_string()))?;
        let seqs = wanted.iter().map(|(seq, _)| *seq).collect();
        let bodies = store.bodies(id, seqs).await.map_err(unavailable)?;
        if bodies.len() != wanted.len() {
            return Err(ReadError::Internal("the archive's response does not match the request".into()));
        }
        let as_appended =
            |(body, (_, at)): (Option<Bytes>, &(u64, Location))| body.filter(|body| at.is_of(body));
        Ok(bodies.into_iter().zip(wanted).map(as_appended).collect())
    }
}
