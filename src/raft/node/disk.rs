//! What operators see of this node's disk, and what they can do about damage.

use serde::{Deserialize, Serialize};

use super::Node;
use crate::conversation::ConversationId;
use crate::store::file_name;

/// The state of a node's scrubs and repairs. Nodes exchange it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStatus {
    /// How much of the current scrub is done.
    pub scrub_percent: u32,
    /// When the last scrub ended, as a Unix time in milliseconds.
    pub scrubbed_ms: Option<u64>,
    /// Whether a repair is running, or a scrub that an operator has requested.
    pub is_busy: bool,
    pub damaged_files: u64,
    /// How many files were repaired since the node started.
    pub repaired_files: u64,
    /// Conversations with a damaged message that no replica in reach has.
    pub lost_conversations: u64,
    /// Why the last repair failed.
    pub repair_error: Option<String>,
}

impl Node {
    /// Scrubs all files now, without the pauses of a scrub in the background. Returns immediately.
    pub fn scrub(&self) {
        self.scrubber.hurry();
    }

    /// Waits until a scrub may have read this many bytes.
    pub(crate) async fn keep_scrub_pace(&self, bytes: usize) {
        self.scrubber.pace.take(bytes).await;
    }

    /// Replaces the local snapshots of all groups with ones of the current state. Returns false if the node
    /// has stopped before that.
    pub(crate) async fn renew_local_snapshots(&self) -> bool {
        self.services.spawn(self.reclaimer.clone().renew_local_snapshots()).await.unwrap_or(false)
    }

    pub fn disk_status(&self) -> DiskStatus {
        let damage = &self.shared.damage;
        let metrics = &self.shared.metrics;
        DiskStatus {
            // Read the scrubber first, then the repair, then the results: a scrub ends by requesting a
            // repair, and the repair produces the results.
            is_busy: self.scrubber.is_hurrying() || damage.is_repairing(),
            scrub_percent: self.scrubber.percent(),
            scrubbed_ms: self.scrubber.finished_ms(),
            damaged_files: metrics.damaged_files.get() as u64,
            repaired_files: metrics.repaired_files_total.get(),
            lost_conversations: metrics.lost_conversations.get() as u64,
            repair_error: damage.failure(),
        }
    }

    /// The conversations with a damaged message that no replica in reach has, each with the files' names.
    pub fn lost_conversations(&self) -> impl Iterator<Item = (ConversationId, Vec<String>)> {
        let lost = self.shared.damage.findings().lost.into_iter();
        lost.map(|(id, files)| (id, files.into_iter().map(file_name).collect()))
    }
}
