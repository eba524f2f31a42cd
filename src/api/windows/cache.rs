//! Keeps windows as they were last rendered. An unchanged window then costs only a lookup, and the next one
//! only what is new in it.
//!
//! A window depends only on conversation, version, budget and format, so an entry of the current version is
//! never stale.

use quick_cache::sync::Cache;
use quick_cache::{OptionsBuilder, Weighter};

use super::rendered::Rendered;
use crate::conversation::ConversationId;
use crate::formats::request::Target;

/// What a request for a current window asks for: the conversation, `budget_tokens` and whom it is for.
type Key = (ConversationId, Option<u64>, Option<Target>);

/// Bytes that an entry takes besides the answer.
const ENTRY_OVERHEAD_BYTES: u64 = 256;
/// The assumed size of an answer, to size the cache's own tables.
const TYPICAL_ANSWER_BYTES: u64 = 16 * 1024;

/// The newest answer for each key, up to a limit in bytes.
pub(crate) struct WindowCache(Cache<Key, Rendered, Weight>);

impl WindowCache {
    pub(crate) fn new(bytes: u64) -> WindowCache {
        // An entry must fit into its shard. By default there are four for each core, so that large windows,
        // which gain most from the cache, would never be kept.
        let options = OptionsBuilder::new()
            .shards(1)
            .estimated_items_capacity((bytes / TYPICAL_ANSWER_BYTES) as usize + 16)
            .weight_capacity(bytes)
            .build()
            .expect("both capacities are set");
        WindowCache(Cache::with_options(options, Weight, Default::default(), Default::default()))
    }

    pub(super) fn get(&self, key: &Key) -> Option<Rendered> {
        self.0.get(key)
    }

    pub(super) fn put(&self, key: Key, rendered: Rendered) {
        self.0.insert(key, rendered);
    }

    pub(crate) fn clear(&self) {
        self.0.clear();
    }
}

#[derive(Clone)]
struct Weight;

impl Weighter<Key, Rendered> for Weight {
    fn weight(&self, (id, ..): &Key, rendered: &Rendered) -> u64 {
        ENTRY_OVERHEAD_BYTES + (id.as_str().len() + rendered.heap_bytes()) as u64
    }
}
