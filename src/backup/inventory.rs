//! The inventory of a backup: which conversations there were when it began, and in which state.
//!
//! An incremental backup reads the conversations whose entries the previous inventory lacks. An inventory is
//! taken before any conversation is read. So one that changes in between is read again by the next backup.
//!
//! A conversation that was erased is simply absent, so it does not matter whether the cluster still remembers
//! the erasure. Entries have digests instead of IDs.

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::client::rescue::Rescue;
use crate::client::responses;
use crate::client::{ClientError, encoded};
use crate::conversation::{ConversationId, IdDigest};
use crate::shards::InventoryPage;

/// Number of groups that are listed concurrently.
const CONCURRENCY: usize = 16;

/// The digest of a conversation's ID, then that of its record.
pub(crate) type Entry = [u8; 24];

/// Sorted entries.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Inventory(pub(crate) Vec<Entry>);

impl Inventory {
    /// Lists the groups that can be read, and gives up the others. Also returns the sorted IDs of the
    /// conversations that have changed since `previous`, if there is one.
    pub(crate) async fn take(
        rescue: &Rescue<'_>,
        previous: Option<Inventory>,
    ) -> Result<(Inventory, Vec<String>), ClientError> {
        let groups = stream::iter(rescue.groups().0).map(|group| of_group(rescue, group));
        let mut groups = groups.buffer_unordered(CONCURRENCY);
        let mut entries = Vec::new();
        let mut changed = Vec::new();
        while let Some(listed) = groups.try_next().await? {
            for (id, entry) in listed {
                if previous.as_ref().is_some_and(|previous| !previous.has(&entry)) {
                    changed.push(id);
                }
                entries.push(entry);
            }
        }
        entries.sort_unstable();
        changed.sort_unstable();
        Ok((Inventory(entries), changed))
    }

    pub(crate) fn has(&self, entry: &Entry) -> bool {
        self.0.binary_search(entry).is_ok()
    }

    /// Where the entry of a conversation is.
    pub(crate) fn position(&self, id: &str) -> Option<usize> {
        self.position_of_digest(&ConversationId::parse(id).ok()?.digest())
    }

    /// Returns the entry of the conversation whose ID has this digest.
    pub(crate) fn get(&self, id: &IdDigest) -> Option<&Entry> {
        self.position_of_digest(id).map(|at| &self.0[at])
    }

    fn position_of_digest(&self, id: &IdDigest) -> Option<usize> {
        self.0.binary_search_by(|entry| id_of(entry).cmp(id)).ok()
    }
}

/// Returns the digest of the conversation's ID.
pub(crate) fn id_of(entry: &Entry) -> &IdDigest {
    entry.first_chunk().expect("an entry begins with the digest of its ID")
}

/// Lists the IDs and entries of one group. If the group cannot be read, it is given up and the list is empty.
pub(crate) async fn of_group(rescue: &Rescue<'_>, group: u16) -> Result<Vec<(String, Entry)>, ClientError> {
    match read_pages(rescue, group).await {
        Err(error) => rescue.lose([group], &rescue.reason(error).await?).map(|()| Vec::new()),
        listed => listed,
    }
}

async fn read_pages(rescue: &Rescue<'_>, group: u16) -> Result<Vec<(String, Entry)>, ClientError> {
    let mut listed = Vec::new();
    let mut after = String::new();
    // The group may have been given up together with another one.
    while rescue.lost(|lost| lost == group).is_empty() {
        let path = format!("/internal/inventory?group={group}{after}");
        let InventoryPage { conversations, next } = responses::parse(&rescue.get(&path).await?, &path)?;
        for (id, record) in conversations {
            let parsed = ConversationId::parse(&id)
                .map_err(|error| ClientError::Unreadable { what: path.clone(), why: error.to_string() })?;
            listed.push((id, entry(parsed.digest(), record)));
        }
        match next {
            Some(id) => after = format!("&after={}", encoded(&id)),
            None => return Ok(listed),
        }
    }
    Ok(Vec::new())
}

fn entry(id: IdDigest, record: u64) -> Entry {
    let mut entry = Entry::default();
    entry[..id.len()].copy_from_slice(&id);
    entry[id.len()..].copy_from_slice(&record.to_le_bytes());
    entry
}
