//! The changes that a copy of a log must repeat, at the same positions, to give the same window.
//!
//! Summaries that are no longer in force are left out: they may repeat what was redacted since.

use super::history::{Events, Log};
use super::in_force::InForce;
use super::log::StreamedVersion;
use super::runs::{Change, ChangeKind, History, HistoryError, Summary};
use super::transcript::ChangedRange;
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
        let log = Log::new(self, id, history);
        let mut old_fork = OldFork::of(log)?;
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
                (Some(ChangedRange::Removed((from_seq, to_seq))), _) => {
                    if let Some(fork) = &mut old_fork
                        && fork.was_rewound_in_source(to_seq, after_seq)?
                    {
                        edits.push((to_seq, StreamedVersion::Rewound { version, from_seq, to_seq }));
                    }
                    true
                }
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
        edits.sort_by_key(|(after_seq, edit)| {
            (*after_seq, edit.version(), matches!(edit, StreamedVersion::Compaction { .. }))
        });
        summaries.reverse();
        Ok((edits, summaries))
    }
}

/// A fork without a lineage has the rewinds of its source as removals. Only the times of its events tell
/// them apart: inherited events are older than their conversation.
struct OldFork<'a> {
    events: Events<'a>,
    created_at_ms: u64,
}

impl<'a> OldFork<'a> {
    /// `None` if the conversation has a lineage: an inherited event follows its first rewind.
    fn of(log: Log<'a>) -> Result<Option<OldFork<'a>>, HistoryError> {
        let mut fork = OldFork { events: log.events(), created_at_ms: log.conversation.created_at_ms };
        for change in log.changes(..)? {
            let (after_seq, change) = change?;
            if matches!(change.kind, ChangeKind::Rewound { .. }) && after_seq < log.conversation.last_seq {
                return Ok((!fork.is_inherited(after_seq + 1)?).then_some(fork));
            }
        }
        Ok(Some(fork))
    }

    fn is_inherited(&mut self, seq: u64) -> Result<bool, HistoryError> {
        Ok(self.events.get(seq)?.inserted_at_ms < self.created_at_ms)
    }

    /// Whether the removal up to `to_seq` stands for a rewind. If a tool result follows directly, the range
    /// may hold its call, so it was more likely removed.
    fn was_rewound_in_source(&mut self, to_seq: u64, after_seq: u64) -> Result<bool, HistoryError> {
        Ok(self.is_inherited(to_seq)?
            && self.events.get(after_seq)?.inserted_at_ms <= self.created_at_ms
            && (to_seq == after_seq || self.events.get(to_seq + 1)?.side() != Some(Side::Results)))
    }
}
