//! Restores the groups from a node's files: opens index and journal, and replays what the index lacks. If the
//! index cannot be trusted, rebuilds it from the whole journal.
//!
//! The index is set aside only if the journal is intact, since the index may be the only record of the
//! damaged data.
//!
//! [`self::replay`] describes how the journal's frames are read, and [`damaged`] how a damaged journal
//! starts.

pub(super) mod checkpoint;
pub(super) mod clean_stop;
mod damaged;
pub(super) mod local_snapshot;
mod replay;
pub(super) mod witness;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tracing::{info, warn};

pub(super) use self::damaged::{end_healing, is_healing};
use self::replay::{Replay, ReplayError};
use self::witness::Witness;
use super::log::group_log::GroupLog;
use crate::files;
use crate::journal::{
    Disk, FIRST_SEGMENT, Inspection, Journal, OpenError, Options, Payloads, Position, REMEDY, ScanFrom,
    oldest_segment,
};
use crate::metrics::Metrics;
use crate::store::{CacheSizes, GroupStore, IndexError, ListSettings, SharedStore, SledIndex, StoreError};

/// The file that tracks wipes, stored alongside the index. See [`crate::store::Wipes`].
const WIPED_FILE: &str = "wiped.json";
/// The file that lists damaged files, stored alongside the index. See `store/damage.rs`.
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
    /// Whether the node is configured for a cluster of several nodes. Used only if the index no longer shows
    /// the groups' voters.
    pub expects_peers: bool,
}

/// The result of recovery.
pub(crate) struct Recovered {
    pub(crate) journal: Journal,
    pub(crate) shared: Arc<SharedStore>,
    /// The groups in the order of their numbers.
    pub(crate) groups: Vec<(Arc<GroupStore>, GroupLog)>,
    /// The reason, if the index was rebuilt.
    pub(crate) rebuilt: Option<String>,
    /// Whether the journal is damaged, so that the recovered logs begin later than the journal's frames
    /// indicate.
    pub(crate) was_damaged: bool,
}

/// Why a node cannot start with its files.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Journal(#[from] OpenError),
    /// The journal is damaged, and neither the index nor another node can make up for it.
    #[error(
        "{found}. {missing}. {REMEDY}. If you have unpacked an older copy over this directory, unpack it into \
         an empty one instead: newer files, such as `witness`, contradict it"
    )]
    Lost { found: String, missing: String },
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
    let witness = Witness::read(&settings.index_dir, options.node_id);
    let synced_to = witness.as_ref().map_or(Position::ZERO, |witness| witness.end);
    let options = &Options { synced_to, ..options.clone() };
    let files = Files { settings, options, disk, metrics, witness: witness.as_ref() };
    let recovered = files.recover()?;
    let _ = std::fs::remove_file(rebuild_marker(&settings.index_dir));
    let cleared = witness.clone().map_or(Ok(()), |witness| witness.clear_final(&settings.index_dir));
    cleared.map_err(|error| files.dir_error(error))?;
    Ok(recovered)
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
    /// The index is at fault.
    Rebuild(String),
    /// The journal is at fault.
    Damaged(String),
    Fatal(RecoveryError),
}

impl AttemptError {
    /// Converts the error of the last attempt, after which nothing else can be tried.
    fn into_fatal(self) -> RecoveryError {
        match self {
            Self::Rebuild(why) | Self::Damaged(why) => StoreError::Index(IndexError::Engine(why)).into(),
            Self::Fatal(error) => error,
        }
    }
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
            ReplayError::Lost(why) => Self::Damaged(why),
            ReplayError::Store(error) => error.into(),
            ReplayError::Record { .. } => Self::Rebuild(error.to_string()),
        }
    }
}

impl From<OpenError> for AttemptError {
    fn from(error: OpenError) -> Self {
        if let OpenError::Corrupt { file, offset, reason } = &error {
            return Self::Damaged(corrupt(file, *offset, reason));
        }
        rebuild_reason(&error).map_or_else(|| Self::Fatal(error.into()), Self::Rebuild)
    }
}

fn corrupt(file: &str, offset: u64, reason: &str) -> String {
    format!("{file} is corrupt at offset {offset}: {reason}")
}

fn rebuild_reason(error: &OpenError) -> Option<String> {
    let OpenError::Visit { source, .. } = error else { return None };
    match source.downcast_ref::<ReplayError>()? {
        ReplayError::Rebuild(why) => Some(why.clone()),
        ReplayError::Store(error) if error.wants_rebuild() => Some(error.to_string()),
        _ => None,
    }
}

/// The files of a node that starts.
struct Files<'a> {
    settings: &'a RecoverySettings,
    options: &'a Options,
    disk: &'a Arc<dyn Disk>,
    metrics: &'a Metrics,
    witness: Option<&'a Witness>,
}

/// The index, before the journal is replayed.
struct OpenIndex {
    shared: Arc<SharedStore>,
    stores: Vec<Arc<GroupStore>>,
    /// Whether `wiped.json` could be read.
    has_noted_wipes: bool,
}

impl Files<'_> {
    fn recover(&self) -> Result<Recovered, RecoveryError> {
        let marker = rebuild_marker(&self.settings.index_dir);
        let attempt = if marker.exists() {
            Err(AttemptError::Rebuild(
                std::fs::read_to_string(&marker).unwrap_or_else(|_| "asked for".into()),
            ))
        } else {
            self.attempt(ScanFrom::Checkpoint)
        };
        let (why, is_damaged) = match attempt {
            Ok(recovered) => return Ok(recovered),
            Err(AttemptError::Fatal(error)) => return Err(error),
            Err(AttemptError::Rebuild(why)) => (why, false),
            Err(AttemptError::Damaged(why)) => (why, true),
        };
        let inspection = Inspection::of(self.options, &**self.disk)?;
        if is_damaged || !inspection.damaged.is_empty() {
            return damaged::recover(self, inspection, &why);
        }
        self.rebuild(why)
    }

    fn rebuild(&self, why: String) -> Result<Recovered, RecoveryError> {
        warn!(event = "index_rebuild_started", reason = %why);
        let index_dir = &self.settings.index_dir;
        // Leave the marker first, so that no later start continues with a half-built index.
        request_rebuild(index_dir, &why);
        // Setting the old index aside must be durable, because the marker is deleted once there is a new
        // index.
        SledIndex::set_aside(index_dir).map_err(|error| self.dir_error(error))?;
        let recovered = self.attempt(ScanFrom::Beginning).map_err(|error| {
            // Remove the partial index. Otherwise the next start would set it aside in place of the last
            // complete index.
            let _ = files::remove_dir(index_dir);
            error.into_fatal()
        })?;
        info!(event = "index_rebuild_finished");
        Ok(Recovered { rebuilt: Some(why), ..recovered })
    }

    fn attempt(&self, from: ScanFrom) -> Result<Recovered, AttemptError> {
        let Self { settings, disk, .. } = *self;
        let stopped_at = self.take_clean_stop()?;
        let OpenIndex { shared, stores, has_noted_wipes } = self.open_index()?;
        let oldest = oldest_segment(&**disk).map_err(StoreError::from)?;
        let is_new = oldest.is_none();
        let oldest = oldest.unwrap_or(FIRST_SEGMENT);
        let rebuilding = matches!(from, ScanFrom::Beginning);
        let mut replay = Replay::new(settings, Payloads::of(disk.clone()), oldest, stores, rebuilding);
        let (journal, _) =
            Journal::open(self.options.clone(), disk.clone(), from, &mut |frame| Ok(replay.frame(frame)?))?;
        self.attach_damage(&shared);
        shared.attach(journal.clone());
        let groups = replay.finish(stopped_at)?;
        if !has_noted_wipes {
            schedule_absent(&shared, if is_new { &[] } else { &groups })?;
        }
        Ok(Recovered { journal, shared, groups, rebuilt: None, was_damaged: false })
    }

    fn take_clean_stop(&self) -> Result<Option<Position>, AttemptError> {
        clean_stop::take(&self.settings.index_dir).map_err(|error| AttemptError::Fatal(self.dir_error(error)))
    }

    fn open_index(&self) -> Result<OpenIndex, AttemptError> {
        let settings = self.settings;
        let index =
            SledIndex::open(&settings.index_dir, settings.index_cache_bytes).map_err(StoreError::from)?;
        let shared = Arc::new(SharedStore::new(Arc::new(index), self.metrics.clone(), settings.caches));
        let has_noted_wipes = shared.wipes.attach(&settings.index_dir.with_file_name(WIPED_FILE));
        let stores = (0..settings.groups)
            .map(|group| GroupStore::open(group, shared.clone()).map(Arc::new))
            .collect::<Result<Vec<_>, StoreError>>()?;
        shared.lists.open(settings.lists.clone()).map_err(StoreError::from)?;
        Ok(OpenIndex { shared, stores, has_noted_wipes })
    }

    fn attach_damage(&self, shared: &SharedStore) {
        shared.damage.attach(&self.settings.index_dir.with_file_name(DAMAGED_FILE));
    }

    fn dir_error(&self, source: std::io::Error) -> RecoveryError {
        RecoveryError::IndexDir { dir: self.settings.index_dir.display().to_string(), source }
    }
}

/// Schedules a wipe for each group without a replica here. Without `wiped.json`, the journal may still hold
/// data of replicas whose removal was never recorded.
fn schedule_absent(shared: &SharedStore, groups: &[(Arc<GroupStore>, GroupLog)]) -> Result<(), StoreError> {
    let absent = groups.iter().filter(|(_, log)| log.replica == 0);
    Ok(shared.wipes.schedule_removed(absent.map(|(store, _)| store.group()))?)
}

#[cfg(test)]
mod tests;
