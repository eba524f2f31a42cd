//! The *transcript* is the chat as its user sees it: the log without the events that were rewound or removed.
//! Summaries do not change it. They change only the window.
//!
//! ```text
//! log          1 2 3 4 5 6 7 8      1 and 2 are summarised, 4 is removed, 6 and 7 are rewound
//! transcript   1 2 3   5     8
//! window       S   3   5     8
//! ```
//!
//! The record lists rewound and removed ranges alike as *gaps*, and only those that no summary covers. The
//! changes contain the other gaps, and distinguish rewinds from removals. So the transcript can be derived
//! from the records of every release.

use std::borrow::Cow;

use super::gaps::Gaps;
use super::history::Log;
use super::runs::{ChangeKind, History, HistoryError, Summary};
use crate::{Conversation, ConversationId};

/// The events up to `last_seq`, without the `skipped` ones.
#[derive(Clone, Debug, Default)]
pub struct Transcript<'a> {
    pub last_seq: u64,
    pub skipped: Cow<'a, Gaps>,
}

/// What a change does to a range of events. A pair is the first and the last seq.
#[derive(Clone, Copy)]
pub(crate) enum ChangedRange<'a> {
    /// The events stay in the transcript, and the summary replaces them in windows.
    Summarised(&'a Summary),
    /// The events were the newest ones, and become another branch.
    Rewound((u64, u64)),
    /// The events were compacted without a summary, and leave every branch.
    Removed((u64, u64)),
}

impl ChangeKind {
    pub(crate) fn range(&self) -> Option<ChangedRange<'_>> {
        match self {
            ChangeKind::Rewound { from_seq, to_seq } => Some(ChangedRange::Rewound((*from_seq, *to_seq))),
            ChangeKind::Compaction(gap) if gap.is_gap() => {
                Some(ChangedRange::Removed((gap.from_seq, gap.to_seq)))
            }
            ChangeKind::Compaction(summary) => Some(ChangedRange::Summarised(summary)),
            _ => None,
        }
    }

    /// The events that this change takes out of the transcript.
    pub(crate) fn gap(&self) -> Option<(u64, u64)> {
        match self.range()? {
            ChangedRange::Rewound(seqs) | ChangedRange::Removed(seqs) => Some(seqs),
            ChangedRange::Summarised(_) => None,
        }
    }
}

impl<'a> Transcript<'a> {
    /// The transcript at a version of the record. An earlier version reads every change up to there. The
    /// current one does so at most once, and is then kept in memory.
    pub(crate) fn at(log: Log<'a>, version: u64) -> Result<Transcript<'a>, HistoryError> {
        let Conversation { summaries, rewound, last_seq, .. } = log.conversation;
        if version < log.conversation.version {
            return Ok(Transcript {
                last_seq: log.last_seq_at(version)?,
                skipped: Cow::Owned(gaps(log, version)?),
            });
        }
        if summaries.is_empty() {
            return Ok(Transcript { last_seq: *last_seq, ..Transcript::default() });
        }
        let skipped = rewound.get_or_find(|| {
            if summaries.iter().all(Summary::is_gap) {
                return Ok(summaries.iter().map(|gap| (gap.from_seq, gap.to_seq)).collect());
            }
            gaps(log, version)
        })?;
        Ok(Transcript { last_seq: *last_seq, skipped: Cow::Borrowed(skipped) })
    }

    pub fn contains(&self, seq: u64) -> bool {
        (1..=self.last_seq).contains(&seq) && !self.skipped.contains(seq)
    }

    /// The newest event up to `seq`. 0 if there is none.
    pub fn last_upto(&self, seq: u64) -> u64 {
        self.skipped.at_or_before(seq.min(self.last_seq))
    }

    /// The seqs of the events after `seq`, in order.
    pub fn after(&self, seq: u64) -> impl Iterator<Item = u64> {
        let next = |seq: &u64| Some(self.skipped.at_or_after(seq + 1)).filter(|next| *next <= self.last_seq);
        std::iter::successors(next(&seq), next)
    }
}

fn gaps(log: Log<'_>, version: u64) -> Result<Gaps, HistoryError> {
    let losses = log.losses()?;
    let earlier = losses.iter().take_while(|(_, change)| change.version <= version);
    let mut gaps = Vec::from_iter(earlier.filter_map(|(_, change)| change.kind.gap()));
    gaps.sort_unstable();
    Ok(gaps.into_iter().collect())
}

impl<'a> Log<'a> {
    /// The current transcript.
    pub(crate) fn transcript(self) -> Result<Transcript<'a>, HistoryError> {
        Transcript::at(self, self.conversation.version)
    }
}

impl Conversation {
    /// The transcript at a version of this generation.
    pub fn transcript_at<'a>(
        &'a self,
        id: &'a ConversationId,
        history: &'a dyn History,
        version: u64,
    ) -> Result<Transcript<'a>, HistoryError> {
        Transcript::at(Log::new(self, id, history), self.inner(version))
    }
}
