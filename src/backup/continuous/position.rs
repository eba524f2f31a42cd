//! Tells whether a cluster is *behind* an earlier backup of its own. A cluster never goes back, so it is then
//! a copy of the original's volumes, as for staging, or it was rolled back.
//!
//! Either of these proves it:
//!
//! - A group has applied fewer entries than the backup says.
//! - The cluster lacks a conversation of the backup, and has not erased it. This finds a copy of a quiet
//!   cluster, whose restarts have added more entries than the original's writes.
//!
//! A group that cannot be read proves nothing, and neither does an erasure that may have been forgotten.

use std::collections::BTreeSet;
use std::path::Path;

use super::erasures::set_of;
use crate::backup::BackupError;
use crate::backup::erased::ErasureSet;
use crate::backup::file::{End, Header, Reader};
use crate::backup::inventory::{Inventory, id_of};

/// What a backup says about its cluster, apart from the messages.
pub(super) struct Position {
    pub(super) header: Header,
    pub(super) inventory: Inventory,
    pub(super) remembered: ErasureSet,
    pub(super) end: End,
}

impl Position {
    pub(super) fn of(backup: &Path) -> Result<Position, BackupError> {
        let mut reader = Reader::open(backup)?;
        let inventory = reader.inventory()?;
        let mut remembered = ErasureSet::new();
        while let Some(block) = reader.next_erased()? {
            remembered.extend(set_of(&block)?);
        }
        Ok(Position { header: reader.header().clone(), inventory, remembered, end: reader.end()? })
    }

    /// `earlier` must have been stored before this backup began. Otherwise the slower of two runners would
    /// seem to be behind.
    pub(super) fn is_behind(&self, earlier: &Position) -> bool {
        let has_fewer = |(group, now)| earlier.end.applied.get(group).is_some_and(|before| now < before);
        self.end.applied.iter().any(has_fewer) || self.lacks_a_conversation_of(earlier)
    }

    fn lacks_a_conversation_of(&self, earlier: &Position) -> bool {
        // The time is unknown if a group could not be read.
        let forgotten_ms = self.end.forgotten_ms.zip(earlier.end.forgotten_ms);
        if forgotten_ms.is_none_or(|(now, before)| now > before) {
            return false;
        }
        let erased = BTreeSet::from_iter(self.remembered.keys().filter(|it| it.seq == 0).map(|it| it.id));
        earlier
            .inventory
            .0
            .iter()
            .map(id_of)
            .any(|id| self.inventory.get(id).is_none() && !erased.contains(id))
    }
}
