//! Keeps the last response for each window. Reading an unchanged window then costs only a lookup, and reading
//! a changed one costs only its new messages.
//!
//! A window depends only on conversation, version, budget and format, so an entry of the current version and
//! budget is never stale.

use prometheus::IntCounter;
use quick_cache::sync::Cache;
use quick_cache::{OptionsBuilder, Weighter};

use super::response::WindowResponse;
use crate::conversation::ConversationId;
use crate::formats::request::Target;
use crate::metrics::Metrics;

/// The conversation, the budget, and the format with its options.
type Key = (ConversationId, Budget, Option<Target>);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Budget {
    /// The `budget_tokens` parameter.
    OfWindow(Option<u64>),
    /// Instructions may change with every call. Such calls share one entry, and so its sections.
    OfWholeRequest,
}

/// Bytes that an entry takes besides the response.
const ENTRY_OVERHEAD_BYTES: u64 = 256;
/// The assumed size of a response, to size the cache's own tables.
const TYPICAL_RESPONSE_BYTES: u64 = 16 * 1024;

/// The newest response for each key, up to a limit in bytes.
pub(crate) struct WindowCache {
    responses: Cache<Key, WindowResponse, Weight>,
    hits: IntCounter,
    misses: IntCounter,
}

impl WindowCache {
    pub(crate) fn new(bytes: u64, metrics: &Metrics) -> WindowCache {
        // An entry must fit into one shard of the cache. With the default of four shards per core, large
        // windows, which gain most from the cache, would never be kept.
        let options = OptionsBuilder::new()
            .shards(1)
            .estimated_items_capacity((bytes / TYPICAL_RESPONSE_BYTES) as usize + 16)
            .weight_capacity(bytes)
            .build()
            .expect("both capacities are set");
        WindowCache {
            responses: Cache::with_options(options, Weight, Default::default(), Default::default()),
            hits: metrics.window_cache_hits.clone(),
            misses: metrics.window_cache_misses.clone(),
        }
    }

    pub(super) fn get(&self, key: &Key) -> Option<WindowResponse> {
        let response = self.responses.get(key);
        let counter = if response.is_some() { &self.hits } else { &self.misses };
        counter.inc();
        response
    }

    pub(super) fn put(&self, key: Key, response: WindowResponse) {
        self.responses.insert(key, response);
    }

    pub(crate) fn clear(&self) {
        self.responses.clear();
    }
}

#[derive(Clone)]
struct Weight;

impl Weighter<Key, WindowResponse> for Weight {
    fn weight(&self, (id, ..): &Key, response: &WindowResponse) -> u64 {
        ENTRY_OVERHEAD_BYTES + (id.as_str().len() + response.heap_bytes()) as u64
    }
}
