//! Whether a group's state can be read.

use crate::store::StoreError;

/// What keeps a group's state from being read. If it were read anyway, existing conversations would seem not
/// to exist.
#[derive(Default)]
pub(in crate::store) struct Condition {
    /// Set while an entry is applied. If it is set when the lock is taken, an earlier apply failed.
    is_applying: bool,
    /// A snapshot is replacing the whole state.
    is_installing: bool,
    /// The replica was removed, and the next one has not started.
    is_retired: bool,
    #[cfg(test)]
    pub(in crate::store) panics: bool,
}

impl Condition {
    /// Fails if the state of this group cannot be read.
    pub(in crate::store) fn check(&self, group: u16) -> Result<(), StoreError> {
        self.check_applied(group)?;
        if self.is_installing {
            return Err(StoreError::Installing { group });
        }
        if self.is_retired {
            return Err(StoreError::Retired { group });
        }
        Ok(())
    }

    /// Fails if an entry could not be applied.
    pub(in crate::store) fn check_applied(&self, group: u16) -> Result<(), StoreError> {
        if self.is_applying { Err(StoreError::Broken { group }) } else { Ok(()) }
    }

    pub(in crate::store) fn begin_entry(&mut self) {
        self.is_applying = true;
    }

    pub(in crate::store) fn end_entry(&mut self) {
        #[cfg(test)]
        assert!(!self.panics, "as the test wants");
        self.is_applying = false;
    }

    /// An entry has failed, possibly before it began to change the state.
    pub(in crate::store) fn set_broken(&mut self) {
        self.is_applying = true;
    }

    pub(in crate::store) fn is_installing(&self) -> bool {
        self.is_installing
    }

    pub(super) fn begin_install(&mut self) {
        self.is_installing = true;
    }

    pub(super) fn end_install(&mut self) {
        self.is_installing = false;
    }

    /// Notes whether the replica was removed.
    pub(in crate::store) fn set_retired(&mut self, is_retired: bool) {
        self.is_retired = is_retired;
    }

    pub(super) fn after_reset(&self) -> Self {
        Self { is_retired: self.is_retired, ..Self::default() }
    }
}
