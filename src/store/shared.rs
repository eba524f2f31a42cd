//! What all groups of a node share: the index, the lists of conversations, caches with their limits, and what
//! has to be wiped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::sync::watch;

use super::bodies::Bodies;
use super::damage::Damage;
use super::index::Index;
use super::index::runs::RunCaches;
use super::lists::Lists;
use super::readers::Readers;
use super::record_memory::RecordMemory;
use super::wipes::Wipes;
use crate::journal::Journal;
use crate::metrics::Metrics;

/// Limits of the store's memory, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct CacheSizes {
    /// Conversation records. Those that wait for a checkpoint count too, but are never evicted. So they may
    /// take more than this.
    pub records: usize,
    /// Message bodies and full runs.
    pub messages: usize,
}

/// What all groups of a node share.
pub(crate) struct SharedStore {
    pub(crate) index: Arc<dyn Index>,
    pub(crate) metrics: Metrics,
    /// Tracks the readers of message bodies, for which reclaimed segments wait.
    pub(crate) readers: Readers,
    pub(crate) lists: Lists,
    pub(crate) wipes: Wipes,
    pub(crate) damage: Damage,
    /// Whether snapshots travel compressed and are sealed as they arrive. Release 0.3.0 can read neither.
    pub(crate) compresses_snapshots: AtomicBool,
    /// Notified when a conversation may have been pinned by a fork, or hidden. See
    /// [`GroupStore::may_be_pinned`](super::GroupStore::may_be_pinned).
    pub(crate) new_pins: watch::Sender<()>,
    /// Notified when a conversation may end before all others of its group. See
    /// [`GroupStore::next_end_ms`](super::GroupStore::next_end_ms).
    pub(crate) earlier_ends: watch::Sender<()>,
    /// The groups whose replica here is due to be compared with the others, because a snapshot has filled it
    /// or a scrub has reached it. `cluster/comparison` removes them.
    pub(crate) to_compare: watch::Sender<BTreeSet<u16>>,
    pub(super) bodies: Bodies,
    pub(super) record_memory: RecordMemory,
    pub(super) runs: RunCaches,
}

impl SharedStore {
    pub(crate) fn new(index: Arc<dyn Index>, metrics: Metrics, sizes: CacheSizes) -> Self {
        Self {
            lists: Lists::new(index.clone()),
            index,
            readers: Readers::default(),
            wipes: Wipes::default(),
            damage: Damage::new(metrics.clone()),
            compresses_snapshots: AtomicBool::new(false),
            new_pins: watch::Sender::new(()),
            earlier_ends: watch::Sender::new(()),
            to_compare: watch::Sender::default(),
            bodies: Bodies::new(sizes.messages / 4 * 3, metrics.clone()),
            record_memory: RecordMemory::new(sizes.records, metrics.clone()),
            metrics,
            runs: RunCaches::new(sizes.messages / 4),
        }
    }

    /// Sets the journal, after which bodies can be read. Recovery applies entries before the journal is open.
    pub(crate) fn attach(&self, journal: Journal) {
        journal.set_aside().into_iter().for_each(|segment| self.damage.note(segment, None));
        self.bodies.attach(journal);
    }

    /// Empties the caches of all that a wipe has removed from the disk: messages before this segment, and
    /// runs.
    pub(crate) fn forget_before(&self, segment: u32) {
        self.bodies.forget_before(segment);
        self.runs.clear();
    }

    pub(crate) fn ask_for_comparison(&self, group: u16) {
        self.to_compare.send_if_modified(|groups| groups.insert(group));
    }

    /// Bytes of all conversation records in memory, saved or not.
    pub(crate) fn record_bytes(&self) -> usize {
        self.record_memory.bytes()
    }

    /// Whether the records that changed since the last checkpoint take more memory than all records may.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.record_memory.needs_checkpoint()
    }
}
