//! The changes that a copy of a log must repeat, at the same positions, to give the same window.
//!
//! Summaries that are no longer in force are left out: they may repeat what was redacted since.

use super::history::Log;
use super::in_force::InForce;
use super::log::StreamedVersion;
use super::runs::{Change, ChangeKind, History, HistoryError, Summary};
use super::transcript::ChangedRange;
use crate::{Conversation, ConversationId};

/// A change other than an append, paired with the seq of the event that it followed.
pub type LogEdit = (u64, StreamedVersion<()>);

/// A summary, with the version that made it.
type SummaryAt = (u64, Summary);

impl Conversation {
    /// The rewinds, redactions and relations, the summaries in force and the last change of settings, up to a
    /// version and in order. Also returns those summaries, each with its version.
    pub fn edits(
        &self,
        id: &ConversationId,
        history: &dyn History,
        at_version: u64,
    ) -> Result<(Vec<LogEdit>, Vec<SummaryAt>), HistoryError> {
        let log = Log::new(self, id, history);
        let mut edits = Vec::new();
        let mut summaries = Vec::new();
        let mut in_force = InForce::upto(u64::MAX);
        let mut has_settings = false;
        for change in log.changes(..=self.inner(at_version))?.rev() {
            let (after_seq, Change { version, kind }) = change?;
            let version = self.outer(version);
            let is_needed = match (kind.range(), &kind) {
                (Some(ChangedRange::Summarised(summary)), _) => {
                    let is_in_force = in_force.admits(summary);
                    summaries.extend(is_in_force.then(|| (version, summary.clone())));
                    is_in_force
                }
                (Some(ChangedRange::Removed(_)), _) => true,
                (_, ChangeKind::Settings(_)) => !std::mem::replace(&mut has_settings, true),
                (_, kind) => matches!(
                    kind,
                    ChangeKind::Rewound { .. } | ChangeKind::Redacted { .. } | ChangeKind::Related(_)
                ),
            };
            if is_needed {
                edits.extend(StreamedVersion::of(version, &kind).map(|edit| (after_seq, edit)));
            }
            in_force.read(&kind);
        }
        edits.reverse();
        summaries.reverse();
        Ok((edits, summaries))
    }
}
