//! Halts a group whose committed entry cannot be applied.
//!
//! Skipping the entry would make this replica diverge from one that can apply it. Stopping the node would
//! take all other groups down, and on every node, since all replicas fail alike. So only this state stops: it
//! applies nothing, serves no reads and is left out of checkpoints. The next start tries the entry again.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tracing::error;

use super::GroupStore;
use crate::conversation::{FrameLocation, Outcome};
use crate::store::{Applied, StoreError};

impl GroupStore {
    /// Applies a committed command, see [`Self::apply`]. After an error, [`Self::is_halted`] tells whether
    /// only this group is affected. If not, the node's disk or index is at fault.
    pub(crate) fn apply_or_halt(
        &self,
        at: Applied,
        encoded: Bytes,
        frame: FrameLocation,
    ) -> Result<Option<Outcome>, StoreError> {
        let group = self.group();
        let index = at.index;
        // Nothing reads what a panic leaves behind: the state counts as broken until the entry is complete.
        let applied = catch_unwind(AssertUnwindSafe(|| self.apply(at, encoded, frame)));
        applied.unwrap_or(Err(StoreError::Panicked { group, index })).inspect_err(|error| {
            if self.is_fault_of_entry(error) {
                error!(event = "group_halted", group, index, %error);
                self.halt();
            }
        })
    }

    /// Whether a committed entry could not be applied. Takes no lock, since every request asks.
    pub(crate) fn is_halted(&self) -> bool {
        self.is_halted.load(Ordering::Acquire)
    }

    /// Whether checkpoints leave this group out. That begins with the failure, shortly before the halt.
    pub(crate) fn is_broken(&self) -> bool {
        self.state.lock().condition.check_applied(self.group()).is_err()
    }

    fn is_fault_of_entry(&self, error: &StoreError) -> bool {
        if error.wants_rebuild() {
            // A missing or undecodable record is a bug, not damage, if the index is exactly as it was
            // written.
            return self.verify().is_ok();
        }
        matches!(error, StoreError::Command { .. } | StoreError::Panicked { .. } | StoreError::History(_))
    }

    fn halt(&self) {
        let mut state = self.state.lock();
        state.condition.set_broken();
        self.is_halted.store(true, Ordering::Release);
        // Streams reconnect to another replica, if one still runs.
        state.watchers.close();
    }

    /// Makes the next entry panic after it has changed the state.
    #[cfg(test)]
    pub(crate) fn panic_in_next_entry(&self) {
        self.state.lock().condition.panics = true;
    }
}
