//! Selects the backup that an operator asks for.

use jiff::Timestamp;

use super::catalog::Catalog;
use super::name::Name;

/// Selects a backup.
#[derive(Debug, Clone, Copy)]
pub(crate) enum At {
    Number(u64),
    Time(Timestamp),
}

/// Returns the backup at a number or a time, or by default the owner's newest complete one.
pub(crate) fn select(catalog: &Catalog, at: Option<At>) -> Option<Name> {
    match at {
        None => catalog.complete_of_owner().next_back(),
        Some(At::Number(number)) => {
            // Two runners may have used the number. Prefer a complete backup, then the owner's, then the last
            // in the catalog, as without `--at`.
            let numbered = catalog.backups().filter(|name| name.number == number);
            numbered.max_by_key(|name| (name.is_complete_backup(), Some(name.cluster) == catalog.owner()))
        }
        Some(At::Time(time)) => {
            let earlier = catalog.backups().filter(|name| name.is_complete_backup() && name.time <= time);
            earlier.max_by_key(|name| name.time)
        }
    }
}
