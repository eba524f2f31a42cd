//! The changes that a copy of a log must repeat, at the same positions, to give the same window.
//!
//! Summaries that are no longer in force are left out: they may repeat what was redacted since.

use super::history::{Changes, Events};
use super::in_force::InForce;
use super::log::StreamedVersion;
use super::runs::{ChangeKind, History, HistoryError, Summary};
use crate::messages::side::Side;
use crate::{Conversation, ConversationId};

/// A change other than an append, after the seq of the event that it followed.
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
        let changes = Changes::new(self, id, history);
        let at_version = self.inner(at_version).min(self.version);
        let mut events = Events::new(self, id, history);
        let has_lineage = self.has_inherited_rewinds(&changes, &mut events)?;
        let (mut edits, mut summaries) = (Vec::new(), Vec::new());
        let (mut in_force, mut has_settings) = (InForce::upto(u64::MAX), false);
        for number in (0..=changes.chunk_at(at_version)?).rev() {
            let chunk = changes.chunk(number)?;
            for change in chunk.changes().iter().rev().filter(|change| change.version <= at_version) {
                let after_seq = change.version + 1 - chunk.count_up_to(change.version);
                let version = self.outer(change.version);
                let is_needed = match &change.kind {
                    ChangeKind::Settings(_) => !std::mem::replace(&mut has_settings, true),
                    ChangeKind::Compaction(summary) if !summary.is_rewound() => {
                        let counts = in_force.admits(summary);
                        summaries.extend(counts.then(|| (version, summary.clone())));
                        counts
                    }
                    ChangeKind::Compaction(range @ Summary { from_seq, to_seq, .. }) => {
                        if !has_lineage && self.was_rewound_in_source(range, after_seq, &mut events)? {
                            let (from_seq, to_seq) = (*from_seq, *to_seq);
                            edits.push((to_seq, StreamedVersion::Rewound { version, from_seq, to_seq }));
                        }
                        true
                    }
                    ChangeKind::Rewound { .. } | ChangeKind::Redacted { .. } | ChangeKind::Related(_) => true,
                    ChangeKind::Created(_)
                    | ChangeKind::Metadata
                    | ChangeKind::Tombstoned
                    | ChangeKind::Patched { .. }
                    | ChangeKind::Overflow { .. } => false,
                };
                let edit = StreamedVersion::of(version, &change.kind).filter(|_| is_needed);
                edits.extend(edit.map(|edit| (after_seq, edit)));
                in_force.read(&change.kind);
            }
        }
        edits.sort_by_key(|(after_seq, edit)| {
            (*after_seq, edit.version(), matches!(edit, StreamedVersion::Compaction { .. }))
        });
        summaries.reverse();
        Ok((edits, summaries))
    }

    /// Whether this is a fork that has the rewinds of its source as such. Inherited events follow them.
    fn has_inherited_rewinds(
        &self,
        changes: &Changes<'_>,
        events: &mut Events<'_>,
    ) -> Result<bool, HistoryError> {
        let mut first = None;
        changes.each(|after_seq, change| {
            if matches!(change.kind, ChangeKind::Rewound { .. }) && after_seq < self.last_seq {
                first.get_or_insert(after_seq + 1);
            }
        })?;
        first.map_or(Ok(false), |seq| Ok(events.get(seq)?.inserted_at_ms < self.created_at_ms))
    }

    /// Whether a range without a summary stands for a rewind that a fork has inherited. Only inherited events
    /// are older than their conversation. If a tool result follows directly, the range may hold its call, so
    /// it was more likely compacted away.
    fn was_rewound_in_source(
        &self,
        range: &Summary,
        after_seq: u64,
        events: &mut Events<'_>,
    ) -> Result<bool, HistoryError> {
        let is_inherited = events.get(range.to_seq)?.inserted_at_ms < self.created_at_ms
            && events.get(after_seq)?.inserted_at_ms <= self.created_at_ms;
        let is_last = range.to_seq == after_seq;
        Ok(is_inherited && (is_last || events.get(range.to_seq + 1)?.side() != Some(Side::Results)))
    }
}
