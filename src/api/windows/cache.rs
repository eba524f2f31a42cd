//! Keeps the last response for each window. Reading an unchanged window then costs only a lookup, and reading
//! a changed one costs only its new messages.
//!
//! A window depends only on conversation, version, budget and format, so an entry of the current version and
//! budget is never stale.
//!
//! Agents read their windows in rotation. If the windows do not all fit, LRU eviction would drop each just
//! before its next read. So a response evicts only entries that were not read since its own previous read, or
//! for [`IDLE`]. The cached windows then stay, and only the others are rendered again.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus::IntCounter;
use quick_cache::unsync::Cache;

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
    /// The budget is derived from a posted model call. Its instructions may change with every call, so all
    /// such calls share one entry and reuse its sections.
    OfWholeRequest,
}

/// Bytes that an entry takes besides the response and its ID.
const ENTRY_OVERHEAD_BYTES: u64 = 512;
/// A response that was not read for this long may be evicted by any other.
const IDLE: Duration = Duration::from_secs(60);
/// The maximum number of uncached keys whose last read time is remembered.
const UNCACHED_MAX: usize = 4_096;

/// The newest response for each key, up to a limit in bytes.
pub(crate) struct WindowCache {
    bytes_max: u64,
    started: Instant,
    entries: Mutex<Entries>,
    hits: IntCounter,
    misses: IntCounter,
}

/// Times are nanoseconds since the cache was created, and no two reads have the same.
struct Entries {
    by_key: HashMap<Key, Entry>,
    by_read: BTreeMap<u64, Key>,
    /// When the responses that did not fit were read.
    uncached: Cache<Key, u64>,
    bytes: u64,
    now: u64,
}

struct Entry {
    response: WindowResponse,
    bytes: u64,
    read_at: u64,
}

impl WindowCache {
    pub(crate) fn new(bytes_max: u64, metrics: &Metrics) -> WindowCache {
        WindowCache {
            bytes_max,
            started: Instant::now(),
            entries: Mutex::new(Entries::new()),
            hits: metrics.window_cache_hits.clone(),
            misses: metrics.window_cache_misses.clone(),
        }
    }

    pub(super) fn get(&self, key: &Key) -> Option<WindowResponse> {
        let response = self.entries.lock().read(key, self.started.elapsed());
        let counter = if response.is_some() { &self.hits } else { &self.misses };
        counter.inc();
        response
    }

    pub(super) fn put(&self, key: Key, response: WindowResponse) {
        let bytes = ENTRY_OVERHEAD_BYTES + (key.0.as_str().len() + response.heap_bytes()) as u64;
        let entry = Entry { response, bytes, read_at: 0 };
        self.entries.lock().put(key, entry, self.started.elapsed(), self.bytes_max);
    }

    pub(crate) fn clear(&self) {
        // The old entries are freed after the lock is released, because freeing a large cache is slow.
        let _cleared = std::mem::replace(&mut *self.entries.lock(), Entries::new());
    }
}

impl Entries {
    fn new() -> Entries {
        let (by_key, by_read) = Default::default();
        Entries { by_key, by_read, uncached: Cache::new(UNCACHED_MAX), bytes: 0, now: 0 }
    }

    fn advance(&mut self, time: Duration) -> u64 {
        self.now = (self.now + 1).max(time.as_nanos() as u64);
        self.now
    }

    fn read(&mut self, key: &Key, time: Duration) -> Option<WindowResponse> {
        let now = self.advance(time);
        let entry = self.by_key.get_mut(key)?;
        let key = self.by_read.remove(&entry.read_at)?;
        self.by_read.insert(now, key);
        entry.read_at = now;
        Some(entry.response.clone())
    }

    fn put(&mut self, key: Key, entry: Entry, time: Duration, bytes_max: u64) {
        let now = self.advance(time);
        let last_read = self.remove(&key).or_else(|| self.uncached.remove(&key).map(|(_, read_at)| read_at));
        let displaces_before = last_read.unwrap_or(0).max(now.saturating_sub(IDLE.as_nanos() as u64));
        if entry.bytes > bytes_max {
            return;
        }
        while self.bytes + entry.bytes > bytes_max {
            let Some((_, oldest)) = self.by_read.range(..displaces_before).next() else {
                self.uncached.insert(key, now);
                return;
            };
            let oldest = oldest.clone();
            self.remove(&oldest);
        }
        self.bytes += entry.bytes;
        self.by_read.insert(now, key.clone());
        self.by_key.insert(key, Entry { read_at: now, ..entry });
    }

    /// Returns when the entry was last read, if there was one.
    fn remove(&mut self, key: &Key) -> Option<u64> {
        let Entry { bytes, read_at, .. } = self.by_key.remove(key)?;
        self.by_read.remove(&read_at);
        self.bytes -= bytes;
        Some(read_at)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Takes a turn in each conversation, with room for ten. Returns how many found their last response.
    fn hits(entries: &mut Entries, conversations: Range<u32>, time: Duration) -> usize {
        let is_hit = |number: &u32| {
            let key = (ConversationId::parse(&number.to_string()).unwrap(), Budget::OfWindow(None), None);
            let is_hit = entries.read(&key, time).is_some();
            entries.put(
                key,
                Entry { response: WindowResponse::default(), bytes: 100, read_at: 0 },
                time,
                1_000,
            );
            assert!(entries.bytes <= 1_000 && entries.by_key.len() == entries.by_read.len());
            is_hit
        };
        conversations.filter(is_hit).count()
    }

    #[test]
    fn a_rotation_that_does_not_fit_keeps_its_cached_part() {
        let mut entries = Entries::new();
        assert_eq!([(); 4].map(|()| hits(&mut entries, 0..15, Duration::ZERO)), [0, 10, 10, 10]);
    }

    #[test]
    fn new_conversations_displace_those_that_have_stopped() {
        let mut entries = Entries::new();
        hits(&mut entries, 0..10, Duration::ZERO);
        assert_eq!([(); 3].map(|()| hits(&mut entries, 10..20, Duration::ZERO)), [0, 0, 10]);
        assert_eq!([(); 2].map(|()| hits(&mut entries, 20..30, 2 * IDLE)), [0, 10]);
    }
}
