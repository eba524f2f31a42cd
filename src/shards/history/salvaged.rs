//! Reads conversations for a backup from the stores of a salvaged data directory, which no node serves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::backup::read_excerpt;
use crate::conversation::{ConversationId, Due, ForkSource, SourceRef};
use crate::shards::bodies::BodyReader;
use crate::shards::bodies::archive::{Archive, ColdStore};
use crate::shards::bodies::source::Sources;
use crate::shards::reads::fork::bodies_from_source;
use crate::shards::routing::placement::group_of;
use crate::shards::{Cursor, Excerpt, ReadError, Unavailable};
use crate::store::GroupStore;

/// The conversations of some groups.
pub struct SalvagedHistory {
    stores: BTreeMap<u16, Arc<GroupStore>>,
    archive: Archive,
}

impl SalvagedHistory {
    /// Trimmed messages are read from `cold`.
    pub fn new(stores: impl Iterator<Item = Arc<GroupStore>>, cold: Option<Arc<dyn ColdStore>>) -> Self {
        let archive = Archive::new();
        if let Some(cold) = cold {
            archive.set(cold);
        }
        Self { stores: stores.map(|store| (store.group(), store)).collect(), archive }
    }

    /// The excerpt that begins at `from`. Damaged messages get placeholders, and are counted in `replaced`.
    pub async fn excerpt(
        &self,
        id: &ConversationId,
        from: Cursor,
        replaced: &AtomicU64,
    ) -> Result<Option<Excerpt>, ReadError> {
        read_excerpt(self.reader(id)?.skipping_lost(replaced), from, false).await
    }

    fn store(&self, group: u16) -> Result<&Arc<GroupStore>, Unavailable> {
        self.stores.get(&group).ok_or(Unavailable::NotHosted)
    }

    fn reader<'a>(&'a self, id: &'a ConversationId) -> Result<BodyReader<'a>, Unavailable> {
        Ok(BodyReader::new(self.store(group_of(id))?, id, &self.archive, self))
    }
}

impl Sources for SalvagedHistory {
    fn bodies<'a>(
        &'a self,
        source: &'a ForkSource,
        seqs: Vec<u64>,
    ) -> BoxFuture<'a, Result<Vec<Bytes>, ReadError>> {
        Box::pin(async move {
            let id = match source.reference {
                SourceRef::Id { ref id, .. } => Some(id.clone()),
                SourceRef::Pin { group, pin, .. } => self.store(group)?.by_lookup_key(Due::Source { pin })?,
            };
            let id = id.ok_or(Unavailable::BeingCopied)?;
            Ok(bodies_from_source(self.reader(&id)?, &seqs).await?.ok_or(Unavailable::BeingCopied)?)
        })
    }
}
