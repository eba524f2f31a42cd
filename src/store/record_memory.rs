//! Tracks the memory of all groups' conversation records against its limit.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::metrics::Metrics;

/// The memory for conversation records, which all groups of a node share.
pub(super) struct RecordMemory {
    /// Bytes of all records in memory, saved or not.
    bytes: AtomicUsize,
    /// Bytes of the records that wait for the next checkpoint. They cannot be evicted before it.
    unsaved_bytes: AtomicUsize,
    /// Limit above which groups evict records that the index has, too.
    bytes_max: usize,
    metrics: Metrics,
}

impl RecordMemory {
    pub(super) fn new(bytes_max: usize, metrics: Metrics) -> Self {
        Self { bytes: AtomicUsize::new(0), unsaved_bytes: AtomicUsize::new(0), bytes_max, metrics }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn is_over_limit(&self) -> bool {
        self.bytes() > self.bytes_max
    }

    /// Whether only a checkpoint can bring the records within their limit.
    pub(super) fn needs_checkpoint(&self) -> bool {
        self.unsaved_bytes.load(Ordering::Relaxed) > self.bytes_max
    }

    /// Counts a record that takes `after` bytes now and took `before` so far.
    pub(super) fn resized(&self, before: usize, after: usize) {
        self.bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Counts a record whose unsaved bytes have changed from `before` to `after`.
    pub(super) fn resized_unsaved(&self, before: usize, after: usize) {
        self.unsaved_bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Counts a lookup of a record, which was in memory or not.
    pub(super) fn looked_up(&self, was_in_memory: bool) {
        let lookups =
            if was_in_memory { &self.metrics.record_cache_hits } else { &self.metrics.record_cache_misses };
        lookups.inc();
    }
}
