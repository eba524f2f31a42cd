//! What this node knows of damage to its files: which files are damaged, and which conversations have a
//! message that no replica can read.
//!
//! A read that meets damage notes the file here, which wakes `raft/reclaim/repair.rs`. A file stays noted
//! until it is removed. `damaged.json` lists the files' numbers, so that a restart hides nothing. It contains
//! no conversation IDs, which an erasure would have to remove.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{error, info};

use super::StoreError;
use crate::conversation::{ConversationId, Location};
use crate::files;
use crate::journal::{NO_FILE, segment_file};
use crate::metrics::Metrics;

/// Maximum number of bytes of bodies from a backup that wait for the next repair.
const OFFERED_BYTES_MAX: usize = 128 << 20;

/// Identifies a body independently of its location: by its conversation, its length and its checksum.
pub(crate) type BodyKey = (ConversationId, u32, u32);

/// The damage that this node knows of.
pub(crate) struct Damage {
    /// Unset in tests that save nothing.
    file: OnceLock<PathBuf>,
    state: Mutex<State>,
    wanted: Notify,
    metrics: Metrics,
}

#[derive(Default)]
struct State {
    files: BTreeSet<u32>,
    /// The content of `damaged.json`.
    saved: BTreeSet<u32>,
    findings: Findings,
    offered: HashMap<BodyKey, Bytes>,
    offered_bytes: usize,
    /// Whether a repair was requested since the last one began.
    has_news: bool,
    is_repairing: bool,
    /// Why the last repair failed.
    failure: Option<String>,
}

/// What the last repair has found out about the damaged files.
#[derive(Debug, Clone, Default)]
pub(crate) struct Findings {
    /// The conversations with bodies that no replica in reach has, each with the files of those bodies.
    pub(crate) lost: BTreeMap<ConversationId, BTreeSet<u32>>,
    /// The files in which every damaged body is lost on all replicas. Vacating them would gain nothing.
    pub(crate) hopeless: BTreeSet<u32>,
    /// All other damaged files. The next round of reclaiming vacates them.
    pub(crate) repairable: BTreeSet<u32>,
}

/// The name of a damaged file, for people.
pub(crate) fn file_name(number: u32) -> String {
    if number == NO_FILE { "a received snapshot".to_owned() } else { segment_file(number) }
}

impl Damage {
    pub(super) fn new(metrics: Metrics) -> Self {
        Self { file: OnceLock::new(), state: Mutex::default(), wanted: Notify::new(), metrics }
    }

    /// Reads `damaged.json`. Without it, reads and scrubs find the damage again.
    pub(crate) fn attach(&self, file: &Path) {
        let _ = self.file.set(file.to_owned());
        let saved = std::fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let saved: BTreeSet<u32> = saved.unwrap_or_default();
        saved.iter().for_each(|file| self.note(*file, None));
        self.state.lock().saved = saved;
    }

    /// Writes `damaged.json` if it has changed. Does IO.
    pub(crate) fn save(&self) -> io::Result<()> {
        let files = self.files();
        let is_saved = files == self.state.lock().saved;
        let Some(path) = self.file.get().filter(|_| !is_saved) else { return Ok(()) };
        if files.is_empty() {
            files::remove(path)?;
        } else {
            files::replace(path, &serde_json::to_vec(&files)?)?;
        }
        self.state.lock().saved = files;
        Ok(())
    }

    /// Notes that a file is damaged or missing. Only the first time is logged. Does no IO.
    pub(crate) fn note(&self, file: u32, offset: Option<u32>) {
        if self.state.lock().files.contains(&file) {
            return;
        }
        error!(event = "message_damaged", file = file_name(file), offset);
        self.metrics.damaged_reads_total.inc();
        self.change(|state| _ = state.files.insert(file));
        self.ask_for_repair();
    }

    /// Forgets the files that were removed. Nothing refers to them any more.
    pub(crate) fn forget(&self, is_removed: impl Fn(u32) -> bool) {
        self.change(|state| {
            for file in state.files.iter().filter(|file| is_removed(**file)) {
                info!(event = "damage_repaired", file = file_name(*file));
                self.metrics.repaired_files_total.inc();
            }
            state.files.retain(|file| !is_removed(*file));
        });
    }

    pub(crate) fn files(&self) -> BTreeSet<u32> {
        self.state.lock().files.clone()
    }

    pub(crate) fn findings(&self) -> Findings {
        self.state.lock().findings.clone()
    }

    pub(crate) fn set_findings(&self, findings: Findings) {
        self.change(|state| state.findings = findings);
    }

    /// Makes the next repair check all bodies in the damaged files, not only those that are known to be lost.
    pub(crate) fn assess_again(&self) {
        self.state.lock().findings.hopeless.clear();
        self.ask_for_repair();
    }

    /// Keeps a body from a backup until a repair has written it.
    pub(super) fn offer(&self, id: &ConversationId, at: &Location, body: &[u8]) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        if state.offered_bytes > OFFERED_BYTES_MAX {
            return Err(io::Error::other("too many messages wait for a repair").into());
        }
        state.offered_bytes += body.len();
        state.offered.insert((id.clone(), at.len, at.crc), Bytes::copy_from_slice(body));
        drop(state);
        self.ask_for_repair();
        Ok(())
    }

    pub(super) fn offered(&self, id: &ConversationId, at: &Location) -> Option<Bytes> {
        self.state.lock().offered.get(&(id.clone(), at.len, at.crc)).cloned()
    }

    /// Schedules a repair.
    pub(crate) fn ask_for_repair(&self) {
        self.state.lock().has_news = true;
        self.wanted.notify_one();
    }

    /// Waits until a repair is asked for.
    pub(crate) async fn wanted(&self) {
        self.wanted.notified().await;
    }

    /// Marks a repair as running. Returns the keys of the offered bodies that it covers.
    pub(crate) fn begin_repair(&self) -> Vec<BodyKey> {
        let mut state = self.state.lock();
        state.has_news = false;
        state.is_repairing = true;
        state.offered.keys().cloned().collect()
    }

    /// Marks the repair as ended, and drops the `offered` bodies. After a `failure`, they stay for the next
    /// attempt.
    pub(crate) fn end_repair(&self, offered: &[BodyKey], failure: Option<String>) {
        let mut state = self.state.lock();
        if failure.is_none() {
            offered.iter().for_each(|key| _ = state.offered.remove(key));
            state.offered_bytes = state.offered.values().map(Bytes::len).sum();
        }
        state.is_repairing = false;
        state.failure = failure;
    }

    /// Whether a repair is running or about to begin.
    pub(crate) fn is_repairing(&self) -> bool {
        let state = self.state.lock();
        state.has_news || state.is_repairing
    }

    /// Why the last repair failed.
    pub(crate) fn failure(&self) -> Option<String> {
        self.state.lock().failure.clone()
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let State { files, findings, .. } = &mut *state;
        findings.lost.retain(|_, of_bodies| !of_bodies.is_disjoint(files));
        findings.hopeless.retain(|file| files.contains(file));
        findings.repairable.retain(|file| files.contains(file));
        self.metrics.damaged_files.set(files.len() as i64);
        self.metrics.lost_conversations.set(findings.lost.len() as i64);
    }
}
