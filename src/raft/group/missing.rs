//! Missing acknowledged entries: committed entries that a replica had acknowledged, but its log has lost. See
//! [`crate::raft::replication::losses`].
//!
//! The missing range is kept only in memory. After a restart the leader tells the replica again which entries
//! are missing. If the only node with these entries is permanently gone, a restart lets the group continue
//! without them.

use tracing::warn;

use super::Group;
use crate::raft::log::group_log::GroupLog;
use crate::raft::log::log_store::Healing;
use crate::raft::types::LogId;

impl Group {
    /// Handles the leader's report that this replica had acknowledged all entries up to `upto`, and that
    /// `upto` is committed.
    pub(in crate::raft) fn had_acknowledged(&self, upto: LogId) {
        let last = self.log.with(GroupLog::last);
        // Entries that came as a snapshot are applied, but may not be in the log's state yet.
        if last >= Some(upto) || self.applied_index() >= upto.index {
            return;
        }
        let mut missing_upto = self.missing_upto.lock();
        if missing_upto.is_none() && !self.is_healing() {
            let group = self.number();
            let ends_at = last.map(|id| id.index);
            let upto = upto.index;
            warn!(
                event = "acknowledged_entries_missing",
                group, ends_at, upto, "this node's disk lost what it had taken; the leader sends it again"
            );
        }
        *missing_upto = (*missing_upto).max(Some(upto));
    }

    /// Whether this replica knows that it may lack entries that it had acknowledged.
    pub fn has_lost_entries(&self) -> bool {
        self.is_healing() || self.missing_upto().is_some()
    }

    /// The last entry that this replica had acknowledged and now lacks. While it [heals](super::healing),
    /// that may be any entry up to the barrier.
    pub(in crate::raft) fn missing_upto(&self) -> Option<LogId> {
        let mut missing_upto = self.missing_upto.lock();
        if let Healing::CatchingUp { barrier, .. } = self.log.healing() {
            *missing_upto = (*missing_upto).max(Some(barrier));
        }
        if missing_upto.is_some() && self.log.with(GroupLog::last) >= *missing_upto {
            *missing_upto = None;
        }
        *missing_upto
    }
}
