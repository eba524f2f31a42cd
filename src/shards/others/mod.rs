//! Reads the other chats of a scope, for [recall across chats](crate::formats::others).
//!
//! - `search` lists the chats and collects what was said in them. It may read an older state, because it only
//!   leads to references.
//! - `expand` finds the hits of references again. It reads only the current state, and applies the scope to
//!   that, because its text reaches a model.
//! - `host` is what both ask of the node that hosts a chat.
//!
//! Neither fails because of another chat: what cannot be read in time is reported as missing.

mod expand;
pub(super) mod host;
mod search;

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

pub use self::expand::Expanded;
pub use self::search::{Period, Scanned};
use super::{ListOrder, ListQuery};
use crate::conversation::{ConversationId, Description, Status};
use crate::formats::others::Stated;

/// Maximum number of searches at a time. Each holds the text of its chats, and twice that while it ranks.
const SEARCHES_MAX: usize = 8;

/// The active chats with certain metadata, except the calling one.
#[derive(Clone, Debug)]
pub struct Others {
    pub calling: ConversationId,
    /// The metadata values that a chat must have. Never empty.
    pub stated: Vec<Stated>,
    pub not_metadata: Vec<(String, String)>,
    pub prefix: Option<String>,
    /// See [`Search::searcher`](super::Search::searcher).
    pub searcher: u64,
}

impl Others {
    pub fn are_stated_in(&self, description: &Description) -> bool {
        self.stated.iter().all(|stated| stated.is_in(&description.metadata))
    }

    /// A query that lists all these chats, and also some that [`Self::include`] rejects.
    fn listing(&self, order: ListOrder, limit: usize) -> ListQuery {
        ListQuery {
            order,
            limit,
            prefix: self.prefix.clone(),
            status: Some(Status::Active),
            metadata: self.stated.iter().map(Stated::filter).collect(),
            not_metadata: self.not_metadata.clone(),
            ..ListQuery::default()
        }
    }

    fn include(&self, (id, description): &Listed) -> bool {
        *id != self.calling && self.are_stated_in(description)
    }
}

type Listed = (ConversationId, Description);

/// The state that all of a node's reads of other chats share.
pub(super) struct OthersState {
    searches: Semaphore,
    /// The groups that an expansion has last failed to reach, and when.
    missed_groups: Mutex<HashMap<u16, Instant>>,
}

impl OthersState {
    pub(super) fn new() -> OthersState {
        OthersState { searches: Semaphore::new(SEARCHES_MAX), missed_groups: Mutex::default() }
    }
}
