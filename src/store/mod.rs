//! Conversation state on this node: records in memory, over an index that can be rebuilt from the journal.
//!
//! The journal is the only truth. The index (sled) holds small records and the journal locations of message
//! bodies. Deleting it loses nothing. Apply waits for the index only to load what is not in memory.
//!
//! From top to bottom:
//! - `snapshots` copies the state of a whole group, and moves its bodies out of files that will be removed.
//! - `group` applies, reads and saves it. Only this folder takes a group's locks.
//! - `state` is what a group has in memory.
//! - `shared` is what all groups share: the index, the lists of conversations, caches, and `wipes`.
//! - `lists` tells which conversations changed last.
//! - `wipes` knows what must leave the disk, and `damage` what must be repaired.
//! - `index` is on disk.

mod bodies;
mod damage;
mod error;
mod event_ids;
mod failure;
mod group;
mod idempotency;
mod index;
mod lists;
mod readers;
mod record_memory;
mod shared;
mod snapshots;
mod state;
#[cfg(test)]
mod testing;
mod wipes;

pub(crate) use self::damage::{Findings, file_name};
pub use self::error::StoreError;
pub use self::failure::{Failure, FailureReason};
pub(crate) use self::group::{
    ConversationDigest, ErasureDigests, Found, KnownErasure, OpenErasures, OwnCopy, Replicas, UnlockedRead,
};
pub use self::group::{GroupStore, Trimmable};
pub use self::index::{Applied, Batch, Copied, Index, IndexError, Records, SledIndex};
pub(crate) use self::lists::{ChangedLists, Label, ListSubscription, Lists};
pub use self::lists::{ListPosition, ListSettings};
pub(crate) use self::readers::Reading;
pub use self::shared::CacheSizes;
pub(crate) use self::shared::SharedStore;
pub(crate) use self::snapshots::arrivals::Arrivals;
pub(crate) use self::snapshots::block::{Block, by_block, completes, newest_erased};
pub(crate) use self::snapshots::export::{Receiver, Resume};
pub(crate) use self::snapshots::install::Extent;
pub(crate) use self::snapshots::moves::Vacated;
pub(crate) use self::snapshots::survey::{SealedUse, Survey};
pub(crate) use self::state::watchers::{ERASED, Topic};
#[cfg(test)]
pub(crate) use self::testing::head_key;
pub(crate) use self::wipes::Covered;
pub use self::wipes::{WipeReport, Wipes};

/// The groups below this number hold clients' conversations. The cluster state is in the next one.
pub(crate) const CONVERSATION_GROUPS: u16 = 256;
