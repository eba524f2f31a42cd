//! The files of a destination, and what follows from their names: the chains, the owner, and the next backup.
//!
//! ```text
//! full ◄── hourly ◄── hourly ◄── recent       A chain leads from any backup to a full one.
//!                        ▲────── recent       A new full backup is due every day.
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

use super::name::{Kind, Name};

pub(crate) const HOUR: Duration = Duration::from_secs(3_600);
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
/// The daily full backup may begin this much early. Otherwise a daily round that comes a second too soon
/// would postpone it, and all pruning, by another day.
const FULL_TOLERANCE: Duration = Duration::from_secs(600);
/// Maximum number of files in a chain. A restore holds one block of each in memory.
pub(crate) const CHAIN_MAX: usize = 25;

/// The result of a complete listing. Its iterators begin with the oldest file.
#[derive(Debug, Clone, Default)]
pub(crate) struct Catalog {
    sizes: BTreeMap<Name, u64>,
    by_id: BTreeMap<u64, Name>,
}

/// An incremental backup to take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Increment {
    pub(crate) kind: Kind,
    pub(crate) parent: Name,
}

impl Catalog {
    pub(crate) fn insert(&mut self, name: Name, size: u64) {
        self.sizes.insert(name, size);
        self.by_id.insert(name.id, name);
    }

    pub(crate) fn remove(&mut self, name: &Name) {
        self.sizes.remove(name);
        self.by_id.remove(&name.id);
    }

    pub(crate) fn contains(&self, name: &Name) -> bool {
        self.sizes.contains_key(name)
    }

    /// The size of a file in bytes, or 0 if it is not listed.
    pub(crate) fn size(&self, name: &Name) -> u64 {
        self.sizes.get(name).copied().unwrap_or(0)
    }

    pub(crate) fn files(&self) -> impl DoubleEndedIterator<Item = Name> {
        self.sizes.keys().copied()
    }

    pub(crate) fn of_kind(&self, kind: Kind) -> impl DoubleEndedIterator<Item = Name> {
        self.files().filter(move |name| name.kind == kind)
    }

    /// All backups, including those that only their number selects.
    pub(crate) fn backups(&self) -> impl DoubleEndedIterator<Item = Name> {
        self.files().filter(|name| name.kind != Kind::Erasures)
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.files().next_back().map_or(1, |newest| newest.number + 1)
    }

    pub(crate) fn newest_full(&self) -> Option<Name> {
        self.of_kind(Kind::Full).next_back()
    }

    /// The only cluster that may store backups here: the one of the newest full backup, or else of the newest
    /// backup of any kind.
    pub(crate) fn owner(&self) -> Option<u128> {
        self.newest_full().or_else(|| self.backups().next_back()).map(|name| name.cluster)
    }

    /// The owner's complete backups. Files of their chains may be missing.
    pub(crate) fn complete_of_owner(&self) -> impl DoubleEndedIterator<Item = Name> {
        let owner = self.owner();
        self.files().filter(move |name| name.is_complete_backup() && Some(name.cluster) == owner)
    }

    /// The owner's newest complete backup whose chain is whole.
    pub(crate) fn newest_restorable(&self) -> Option<Name> {
        self.complete_of_owner().rfind(|name| self.chain(name).is_some())
    }

    /// The files that a restore of this backup needs, the full backup first. `None` if one is missing.
    pub(crate) fn chain(&self, backup: &Name) -> Option<Vec<Name>> {
        let mut chain = vec![*backup];
        while let Some(parent) = chain[0].parent {
            // The numbers must fall, so that renamed files cannot form a cycle.
            let parent = self.by_id.get(&parent).filter(|parent| parent.number < chain[0].number)?;
            chain.insert(0, *parent);
        }
        Some(chain)
    }

    /// Whether the daily full backup is due. An incomplete one is retried after an hour.
    pub(crate) fn is_full_due(&self, now: Timestamp) -> bool {
        let is_recent_attempt = |name: Name| name.parent.is_none() && name.age(now) < HOUR;
        self.newest_full().is_none_or(|full| full.age(now) + FULL_TOLERANCE >= DAY)
            && !self.of_kind(Kind::Incomplete).any(is_recent_attempt)
    }

    /// How to extend the chain of the newest full backup. `None` if there is none, or a link is missing.
    pub(crate) fn next_increment(&self, now: Timestamp) -> Option<Increment> {
        let full = self.newest_full()?;
        for parent in self.complete_of_owner().rev().filter(|name| name.kind != Kind::Recent) {
            let chain = self.chain(&parent)?;
            // A second runner may have extended an older chain meanwhile.
            if chain[0] == full {
                // The last place in a chain is reserved for a recent backup.
                let is_hourly = parent.age(now) >= HOUR && chain.len() + 1 < CHAIN_MAX;
                return Some(Increment { kind: if is_hourly { Kind::Hourly } else { Kind::Recent }, parent });
            }
        }
        None
    }
}
