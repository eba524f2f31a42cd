//! Rebuilds what is left of each group from a data directory that cannot start. Changes nothing there.
//!
//! A group begins with the newest state that can be verified: a copy of an index, or a snapshot in the
//! journal. [`plan`] finds that state and the entries after it, and [`replay`] applies them. Unlike recovery,
//! both continue after damage, and record what may be missing.

mod plan;
mod replay;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustix::io::Errno;

use self::plan::Plans;
pub use self::replay::{Loss, SalvagedGroup};
use super::recovery::witness::Witness;
use crate::journal::{Journal, OpenError};
use crate::metrics::Metrics;
use crate::store::{CacheSizes, GroupStore, IndexError, ListSettings, SharedStore, SledIndex, StoreError};

/// The size of each cache of each index.
const CACHE_BYTES: usize = 32 << 20;

/// What is left in a data directory.
pub struct Salvage {
    /// The groups in the order of their numbers. An error says why nothing is left of a group.
    pub groups: Vec<Result<SalvagedGroup, String>>,
    /// The names of the damaged segments, each with the offset of its first damage.
    pub damage: BTreeMap<String, u32>,
}

/// Why a directory cannot be salvaged. Damage is never the reason.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    #[error(transparent)]
    Journal(#[from] OpenError),
    #[error("copying {dir}: {source}")]
    Copy { dir: String, source: io::Error },
    #[error("the temporary index: {0}")]
    Store(#[from] StoreError),
}

/// Reads the first `groups` groups. Their stores keep files in `scratch`, an empty directory. Blocks.
pub fn salvage(
    journal_dir: &Path,
    index_dir: &Path,
    scratch: &Path,
    groups: u16,
) -> Result<Salvage, SalvageError> {
    let journal = Journal::read_only(journal_dir)?;
    let mut indexes = Vec::new();
    for (number, dir) in SledIndex::directories(index_dir).iter().filter(|dir| dir.is_dir()).enumerate() {
        indexes.extend(open_copy(dir, &scratch.join(number.to_string()), &journal)?);
    }
    let empty = open_index(&scratch.join("new"), &journal)?;
    let found: Vec<Indexed> =
        (0..groups).map(|group| Indexed::find(group, &indexes)).collect::<Result<_, _>>()?;
    let oldest = journal.segment_files()?.first().copied().unwrap_or(u32::MAX);
    let indexed = found.iter().map(|found| Some(found.newest.as_ref()?.applied()?.index));
    let mut plans = Plans::new(indexed, oldest);
    let end = journal.scan_remains(&mut |remains| plans.take(remains))?;
    let (plans, damage) = plans.finish(end, Witness::of_any_node(index_dir));
    let mut salvaged = Vec::new();
    for ((group, plan), Indexed { newest, all }) in (0..).zip(plans).zip(found) {
        let store = match newest.filter(|_| !plan.replaces_index()) {
            Some(store) => store,
            None => Arc::new(GroupStore::open(group, empty.clone())?),
        };
        let replayed = unless_denied(replay::run(store, plan, &all, &journal))?;
        salvaged.push(match replayed {
            Ok(Some(group)) => Ok(group),
            Ok(None) => Err("the directory has nothing of it".to_owned()),
            Err(error) => Err(error.to_string()),
        });
    }
    Ok(Salvage { groups: salvaged, damage })
}

/// What the indexes have of one group.
struct Indexed {
    /// The newest state whose records are all as they were written.
    newest: Option<Arc<GroupStore>>,
    /// The group's state in every index, even if damaged, because it may have the only record of an erasure.
    all: Vec<Arc<GroupStore>>,
}

impl Indexed {
    fn find(group: u16, indexes: &[Arc<SharedStore>]) -> Result<Indexed, StoreError> {
        let mut found = Indexed { newest: None, all: Vec::new() };
        for index in indexes {
            let Ok(store) = unless_denied(GroupStore::open(group, index.clone()))? else { continue };
            let store = Arc::new(store);
            let is_newer = store.applied() > found.newest.as_ref().and_then(|newest| newest.applied());
            if is_newer && unless_denied(store.ensure_verified())?.is_ok() {
                found.newest = Some(store.clone());
            }
            found.all.push(store);
        }
        Ok(found)
    }
}

/// Returns the outer error if the machine lacks memory or disk space, so that this is not mistaken for
/// damage.
fn unless_denied<T>(result: Result<T, StoreError>) -> Result<Result<T, StoreError>, StoreError> {
    match result {
        Err(error @ StoreError::Index(IndexError::Denied(_))) => Err(error),
        result => Ok(result),
    }
}

/// Opens a copy of an index, since opening writes to it. `None` if it is too damaged.
fn open_copy(dir: &Path, copy: &Path, journal: &Journal) -> Result<Option<Arc<SharedStore>>, SalvageError> {
    match copy_dir(dir, copy) {
        Ok(()) => Ok(unless_denied(open_index(copy, journal))?.ok()),
        Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Ok(None),
        Err(source) => Err(SalvageError::Copy { dir: dir.display().to_string(), source }),
    }
}

fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else {
            // Unlike `fs::copy`, this leaves the copy of a read-only file writable.
            io::copy(&mut fs::File::open(entry.path())?, &mut fs::File::create(target)?)?;
        }
    }
    Ok(())
}

fn open_index(dir: &Path, journal: &Journal) -> Result<Arc<SharedStore>, StoreError> {
    let index = Arc::new(SledIndex::open(dir, CACHE_BYTES as u64)?);
    let caches = CacheSizes { records: CACHE_BYTES, messages: CACHE_BYTES };
    let shared = Arc::new(SharedStore::new(index, Metrics::new(), caches));
    // No group is listed, so damage to the saved lists does not matter.
    let _ = shared.lists.open(ListSettings { metadata_keys: Vec::new(), groups: 0 });
    shared.attach(journal.clone());
    Ok(shared)
}
