//! The state of a group's snapshot transfers to other replicas. It affects where the group should be led,
//! because only the leader sends snapshots.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::GroupStore;
use crate::store::StoreError;

#[derive(Default)]
pub(in crate::store) struct Exports {
    /// Each running export holds a clone.
    running: Arc<()>,
    has_met_damage: AtomicBool,
}

impl Exports {
    pub(in crate::store) fn run(
        &self,
        export: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let _running = self.running.clone();
        let exported = export();
        if matches!(exported, Err(StoreError::Damaged { .. })) {
            self.has_met_damage.store(true, Ordering::Relaxed);
        }
        exported
    }
}

impl GroupStore {
    /// Whether a snapshot is being sent to another replica.
    pub fn is_exporting(&self) -> bool {
        Arc::strong_count(&self.exports.running) > 1
    }

    /// Whether a snapshot has failed on a damaged message since the last call.
    pub fn take_export_damage(&self) -> bool {
        self.exports.has_met_damage.swap(false, Ordering::Relaxed)
    }
}
