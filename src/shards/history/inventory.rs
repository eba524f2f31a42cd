//! Lists a group's conversations with the digests of their records. By comparing two such lists, an
//! incremental backup finds what has changed, and what is gone. Reads no message.

use std::sync::Arc;

use crate::clock::now_ms;
use crate::conversation::Conversation;
use crate::shards::blocking::run_blocking;
use crate::shards::reads::read::none;
use crate::shards::routing::placement::any_id_in;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{InventoryPage, ReadError, ReadOptions, Shards};
use crate::store::{GroupStore, StoreError};

/// Maximum number of conversations in a page. Their IDs are read under the group's lock.
const PAGE: usize = 512;

impl Shards {
    /// A page of a group's conversations, with every change that was acknowledged before.
    pub async fn inventory(&self, group: u16, after: Option<String>) -> Result<InventoryPage, ReadError> {
        let Some(any) = any_id_in(group) else { return Ok(InventoryPage::default()) };
        match self.ask(&any, ReadOptions::default(), ReadRequest::Inventory { after }).await? {
            Some(ReadResponse::Inventory(page)) => Ok(page),
            other => none(other)?.ok_or_else(|| ReadError::Internal("another node sent no inventory".into())),
        }
    }
}

pub(in crate::shards) async fn read(
    store: Arc<GroupStore>,
    after: Option<String>,
) -> Result<InventoryPage, ReadError> {
    run_blocking(move || page(&store, after.as_deref())).await
}

fn page(store: &GroupStore, after: Option<&str>) -> Result<InventoryPage, StoreError> {
    let ids = store.ids_after("", after, PAGE)?;
    let mut conversations = Vec::with_capacity(ids.len());
    for id in &ids {
        if let Some(digest) = store.peek(id, |conversation, _| digest(conversation))? {
            conversations.push((id.as_str().to_owned(), digest));
        }
    }
    let next = ids.get(PAGE - 1).map(|last| last.as_str().to_owned());
    Ok(InventoryPage { conversations, next })
}

/// Digests a record, which contains the log index of its last change. That index alone is not enough: a
/// cluster that was rolled back to a snapshot of its volumes reuses indexes for other changes.
fn digest(conversation: &Conversation) -> u64 {
    // A fork that is being copied reads from its source, where a message may be redacted meanwhile. So it
    // always counts as changed.
    let salt = if conversation.copied_from().is_some() { now_ms() } else { 0 };
    conversation.logical_digest() ^ salt
}
