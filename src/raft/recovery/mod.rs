//! Restores the groups from a node's files: opens index and journal, and replays what the index lacks. If the
//! index cannot be trusted, rebuilds it from the whole journal.
//!
//! [`self::replay`] describes how the journal's frames are read.

pub(super) mod checkpoint;
pub(super) mod clean_stop;
pub(super) mod local_snapshot;
mod replay;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tracing::{info, warn};

use self::replay::{Replay, ReplayError};
use super::log::group_log::GroupLog;
use crate::files;
use crate::journal::{Disk, FIRST_SEGMENT, Journal, OpenError, Options, Payloads, ScanFrom, oldest_segment};
use crate::metrics::Metrics;
use crate::store::{CacheSizes, GroupStore, IndexError, ListSettings, SharedStore, SledIndex, StoreError};

/// Stored alongside the index. See [`crate::store::Wipes`].
const WIPED_FILE: &str = "wiped.json";
/// Stored alongside the index. See `store/damage.rs`.
const DAMAGED_FILE: &str = "damaged.json";

/// Where a node's files are, and how much memory the store may use.
pub struct RecoverySettings {
    pub index_dir: PathBuf,
    pub index_cache_bytes: u64,
    pub caches: CacheSizes,
    pub lists: ListSettings,
    pub groups: u16,
    /// The kernel's current boot id. It changes when the machine restarts.
    pub boot_id: String,
}

/// The result of recovery.
pub(crate) struct Recovered {
    pub(crate) journal: Journal,
    pub(crate) shared: Arc<SharedStore>,
    /// The groups in the order of their numbers.
    pub(crate) groups: Vec<(Arc<GroupStore>, GroupLog)>,
    /// The reason, if the index was rebuilt.
    pub(crate) rebuilt: Option<String>,
}

/// Why a node cannot start with its files.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Journal(#[from] OpenError),
    #[error("index: {0}")]
    Store(#[from] StoreError),
    #[error("index directory {dir}: {source}")]
    IndexDir { dir: String, source: std::io::Error },
}

/// Opens journal and index, and applies to the index everything that is known to be committed.
pub(crate) fn recover(
    settings: &RecoverySettings,
    options: &Options,
    disk: &Arc<dyn Disk>,
    metrics: &Metrics,
) -> Result<Recovered, RecoveryError> {
    let marker = rebuild_marker(&settings.index_dir);
    let why = if marker.exists() {
        std::fs::read_to_string(&marker).unwrap_or_else(|_| "asked for".into())
    } else {
        match attempt(settings, options, disk, metrics, ScanFrom::Checkpoint) {
            Ok(recovered) => return Ok(recovered),
            Err(AttemptError::Rebuild(why)) => why,
            Err(AttemptError::Fatal(error)) => return Err(error),
        }
    };
    warn!(event = "index_rebuild_started", reason = %why);
    // This must be durable, because the marker that asked for the rebuild is deleted once there is a new
    // index.
    SledIndex::set_aside(&settings.index_dir).map_err(|source| index_dir_error(settings, source))?;
    match attempt(settings, options, disk, metrics, ScanFrom::Beginning) {
        Ok(mut recovered) => {
            let _ = std::fs::remove_file(&marker);
            info!(event = "index_rebuild_finished");
            recovered.rebuilt = Some(why);
            Ok(recovered)
        }
        Err(AttemptError::Fatal(error)) => Err(error),
        Err(AttemptError::Rebuild(why)) => {
            Err(RecoveryError::Store(StoreError::Index(IndexError::Engine(why))))
        }
    }
}

fn index_dir_error(settings: &RecoverySettings, source: std::io::Error) -> RecoveryError {
    RecoveryError::IndexDir { dir: settings.index_dir.display().to_string(), source }
}

/// Leaves a marker file, so that the next start rebuilds the index.
pub(crate) fn request_rebuild(index_dir: &Path, reason: &str) {
    if let Err(error) = files::note(&rebuild_marker(index_dir), reason.as_bytes()) {
        warn!(event = "index_rebuild_marker_failed", %error);
    }
}

fn rebuild_marker(index_dir: &Path) -> PathBuf {
    index_dir.with_extension("rebuild")
}

enum AttemptError {
    Rebuild(String),
    Fatal(RecoveryError),
}

impl From<StoreError> for AttemptError {
    fn from(error: StoreError) -> Self {
        if error.wants_rebuild() { Self::Rebuild(error.to_string()) } else { Self::Fatal(error.into()) }
    }
}

impl From<ReplayError> for AttemptError {
    fn from(error: ReplayError) -> Self {
        match error {
            ReplayError::Rebuild(why) => Self::Rebuild(why),
            ReplayError::Store(error) => error.into(),
            ReplayError::Record { .. } => Self::Rebuild(error.to_string()),
        }
    }
}

fn attempt(
    settings: &RecoverySettings,
    options: &Options,
    disk: &Arc<dyn Disk>,
    metrics: &Metrics,
    from: ScanFrom,
) -> Result<Recovered, AttemptError> {
    let stopped_at = clean_stop::take(&settings.index_dir)
        .map_err(|source| AttemptError::Fatal(index_dir_error(settings, source)))?;
    let index = SledIndex::open(&settings.index_dir, settings.index_cache_bytes)
        .map_err(|error| AttemptError::from(StoreError::from(error)))?;
    let shared = Arc::new(SharedStore::new(Arc::new(index), metrics.clone(), settings.caches));
    let is_noted = shared.wipes.attach(&settings.index_dir.with_file_name(WIPED_FILE));
    let stores = (0..settings.groups)
        .map(|group| GroupStore::open(group, shared.clone()).map(Arc::new))
        .collect::<Result<Vec<_>, StoreError>>()?;
    shared.lists.open(settings.lists.clone()).map_err(StoreError::from)?;
    let oldest = oldest_segment(&**disk).map_err(|e| AttemptError::Fatal(StoreError::from(e).into()))?;
    let is_new = oldest.is_none();
    let oldest = oldest.unwrap_or(FIRST_SEGMENT);
    let rebuilding = matches!(from, ScanFrom::Beginning);
    let mut replay = Replay::new(settings, Payloads::of(disk.clone()), oldest, stores, rebuilding);
    let opened = Journal::open(options.clone(), disk.clone(), from, &mut |frame| Ok(replay.frame(frame)?));
    let (journal, _) = opened.map_err(|error| match rebuild_reason(&error) {
        Some(why) => AttemptError::Rebuild(why),
        None => AttemptError::Fatal(error.into()),
    })?;
    shared.damage.attach(&settings.index_dir.with_file_name(DAMAGED_FILE));
    shared.attach(journal.clone());
    let groups = replay.finish(stopped_at)?;
    if !is_noted {
        // The journal may still have data of replicas that were removed before anybody noted it.
        let absent = groups.iter().filter(|(_, log)| !is_new && log.replica == 0);
        let noted = shared.wipes.schedule_removed(absent.map(|(store, _)| store.group()));
        noted.map_err(|e| AttemptError::Fatal(StoreError::from(e).into()))?;
    }
    Ok(Recovered { journal, shared, groups, rebuilt: None })
}

fn rebuild_reason(error: &OpenError) -> Option<String> {
    let OpenError::Visit { source, .. } = error else { return None };
    match source.downcast_ref::<ReplayError>()? {
        ReplayError::Rebuild(why) => Some(why.clone()),
        ReplayError::Store(error) if error.wants_rebuild() => Some(error.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
