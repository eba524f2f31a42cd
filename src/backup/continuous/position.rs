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

use crate::backup::BackupError;
use crate::backup::file::{End, Header, Reader};
use crate::backup::inventory::{Inventory, id_of};

/// What a backup says about its cluster, apart from the messages and the erasures.
pub(super) struct Position {
    pub(super) header: Header,
    pub(super) inventory: Inventory,
    pub(super) end: End,
}

impl Position {
    pub(super) fn of(backup: &Path) -> Result<Position, BackupError> {
        let mut reader = Reader::open(backup)?;
        let inventory = reader.inventory()?;
        Ok(Position { header: reader.header().clone(), inventory, end: reader.end()? })
    }

    /// `backup` is the file of this position, with all its erasures. `earlier` must have been stored before
    /// it began. Otherwise the slower of two runners would seem to be behind.
    pub(super) fn is_behind(&self, backup: &Path, earlier: &Position) -> Result<bool, BackupError> {
        let has_fewer = |(group, now)| earlier.end.applied.get(group).is_some_and(|before| now < before);
        Ok(self.end.applied.iter().any(has_fewer) || self.lacks_a_conversation_of(backup, earlier)?)
    }

    fn lacks_a_conversation_of(&self, backup: &Path, earlier: &Position) -> Result<bool, BackupError> {
        // The time is unknown if a group could not be read.
        let forgotten_ms = self.end.forgotten_ms.zip(earlier.end.erasures_known_after_ms());
        if forgotten_ms.is_none_or(|(now, before)| now > before) {
            return Ok(false);
        }
        let ids = earlier.inventory.0.iter().map(id_of);
        let mut lacking = BTreeSet::from_iter(ids.filter(|id| self.inventory.get(id).is_none()).copied());
        let mut reader = Reader::open(backup)?;
        while !lacking.is_empty()
            && let Some(erasures) = reader.next_erased()?
        {
            for erasure in erasures {
                let erasure = erasure.restored()?;
                if erasure.seq == 0 {
                    lacking.remove(&erasure.id);
                }
            }
        }
        Ok(!lacking.is_empty())
    }
}
