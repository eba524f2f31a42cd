//! Merges the IDs of many groups into one order, for a listing.
//!
//! IDs are spread evenly, so each group has only a few of a page. Each is read in small batches, and again
//! only when the page has used up its batch.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use crate::conversation::ConversationId;
use crate::shards::ListQuery;
use crate::store::{GroupStore, StoreError};

/// An ID, and the group that has it.
pub(super) type Found<'a> = (ConversationId, &'a Arc<GroupStore>);

/// The IDs after a query's cursor that have its prefix, in order.
pub(super) struct MergedIds<'a> {
    stores: &'a [Arc<GroupStore>],
    prefix: &'a str,
    batch_len: usize,
    waiting: BinaryHeap<Reverse<Waiting>>,
}

/// An ID that was read, but not yet returned.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Waiting {
    id: ConversationId,
    /// The position of its group in `stores`.
    store: usize,
    /// Whether it ends a full batch, so that its group may have more.
    ends_batch: bool,
}

impl<'a> MergedIds<'a> {
    pub(super) fn of(stores: &'a [Arc<GroupStore>], query: &'a ListQuery) -> Result<Self, StoreError> {
        let prefix = query.prefix.as_deref().unwrap_or("");
        let batch_len = query.limit / stores.len().max(1) + 2;
        let mut merged = MergedIds { stores, prefix, batch_len, waiting: BinaryHeap::new() };
        let after = query.cursor.as_ref().map(|position| position.id().as_str());
        (0..stores.len()).try_for_each(|store| merged.read_batch(store, after))?;
        Ok(merged)
    }

    fn read_batch(&mut self, store: usize, after: Option<&str>) -> Result<(), StoreError> {
        let ids = self.stores[store].ids_after(self.prefix, after, self.batch_len)?;
        for (id, count) in ids.into_iter().zip(1..) {
            self.waiting.push(Reverse(Waiting { id, store, ends_batch: count == self.batch_len }));
        }
        Ok(())
    }
}

impl<'a> Iterator for MergedIds<'a> {
    type Item = Result<Found<'a>, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        let Reverse(Waiting { id, store, ends_batch }) = self.waiting.pop()?;
        let read = if ends_batch { self.read_batch(store, Some(id.as_str())) } else { Ok(()) };
        Some(read.map(|()| (id, &self.stores[store])))
    }
}
