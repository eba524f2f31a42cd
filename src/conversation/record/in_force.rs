//! Finds the summaries that are in force by reading the changes of a conversation, the newest first.
//!
//! - A summary is in force unless a newer one covers it.
//! - When events are rewound, every summary that reaches beyond what is left is lifted. Older summaries
//!   that it had replaced are in force again.
//! - A removal lifts the summaries of its events in the same way, and so does a redaction that ends them.
//! - The removal of a user message also lifts the summaries that begin directly after it.
//! - Rewound events stay rewound, even if a summary that covered them is lifted.

use std::collections::{BTreeMap, BTreeSet};

use super::history::Log;
use super::runs::{ChangeKind, HistoryError, Summary};
use super::transcript::ChangedRange;

pub(crate) struct InForce {
    /// Summaries of older changes are in force only if they end here or before.
    upto_seq: u64,
    /// Summaries of older changes are not in force if they begin at one of these seqs.
    lifted: BTreeSet<u64>,
    /// By their first seq. They do not overlap.
    found: BTreeMap<u64, Summary>,
}

impl InForce {
    /// Summaries that reach beyond `upto_seq` are lifted.
    pub(crate) fn upto(upto_seq: u64) -> InForce {
        InForce { upto_seq, lifted: BTreeSet::new(), found: BTreeMap::new() }
    }

    /// Reads the next older change.
    pub(crate) fn read(&mut self, change: &ChangeKind) {
        if let ChangeKind::LiftedSummaries { from_seq } = change {
            self.lifted.insert(*from_seq);
        }
        match change.range() {
            Some(ChangedRange::Summarised(summary)) if !self.is_lifted(summary) => {
                self.insert_unless_covered(summary)
            }
            Some(ChangedRange::Removed((from_seq, to_seq))) => {
                self.insert_unless_covered(&Summary::gap(from_seq, to_seq))
            }
            Some(ChangedRange::Rewound((from_seq, to_seq))) => {
                self.insert_unless_covered(&Summary::gap(from_seq, to_seq));
                self.upto_seq = self.upto_seq.min(from_seq - 1);
            }
            Some(ChangedRange::Summarised(_)) | None => {}
        }
    }

    fn is_lifted(&self, summary: &Summary) -> bool {
        summary.to_seq > self.upto_seq || self.lifted.contains(&summary.from_seq)
    }

    /// Whether a summary of the next older change is in force.
    pub(crate) fn admits(&self, summary: &Summary) -> bool {
        !self.is_lifted(summary) && !self.covers(summary)
    }

    /// Whether a summary of the next older change would be in force if no newer one covered it.
    pub(crate) fn has_replaced(&self, summary: &Summary) -> bool {
        !self.is_lifted(summary) && self.covers(summary)
    }

    /// Whether a newer summary or gap overlaps `summary`. Any overlap counts: a newer summary never covers
    /// only part of an older one, but a removal may.
    pub(crate) fn covers(&self, summary: &Summary) -> bool {
        let later = self.found.range(..=summary.to_seq).next_back();
        later.is_some_and(|(_, later)| summary.from_seq <= later.to_seq)
    }

    fn insert_unless_covered(&mut self, summary: &Summary) {
        if !self.covers(summary) {
            self.found.insert(summary.from_seq, summary.clone());
        }
    }

    fn read_all(mut self, log: Log<'_>) -> Result<Vec<Summary>, HistoryError> {
        for change in log.changes(..)?.rev() {
            self.read(&change?.1.kind);
        }
        Ok(self.finish())
    }

    /// The summaries by position.
    pub(crate) fn finish(self) -> Vec<Summary> {
        let mut summaries = self.found.into_values().collect();
        join_rewound(&mut summaries);
        summaries
    }
}

/// The summaries that would be in force if everything after `upto_seq` were rewound. Reads every change.
pub(crate) fn summaries_upto(upto_seq: u64, log: Log<'_>) -> Result<Vec<Summary>, HistoryError> {
    InForce::upto(upto_seq).read_all(log)
}

/// The summaries that would be in force without those that begin at `from_seq`. Reads every change.
pub(crate) fn summaries_lifting(from_seq: u64, log: Log<'_>) -> Result<Vec<Summary>, HistoryError> {
    InForce { lifted: [from_seq].into(), ..InForce::upto(u64::MAX) }.read_all(log)
}

/// The summaries that would be in force after a removal of this range, with its gap, and without those that
/// begin at `lifted`. Reads every change.
pub(crate) fn summaries_without(
    range: (u64, u64),
    lifted: Option<u64>,
    log: Log<'_>,
) -> Result<Vec<Summary>, HistoryError> {
    let mut in_force = InForce { lifted: lifted.into_iter().collect(), ..InForce::upto(u64::MAX) };
    in_force.insert_unless_covered(&Summary::gap(range.0, range.1));
    in_force.read_all(log)
}

/// Merges adjacent rewound ranges. A client that often rewinds its newest message would otherwise soon exceed
/// the limit on ranges.
pub(crate) fn join_rewound(summaries: &mut Vec<Summary>) {
    summaries.dedup_by(|next, range| {
        let continues = range.is_gap() && next.is_gap() && range.to_seq + 1 == next.from_seq;
        if continues {
            range.to_seq = next.to_seq;
        }
        continues
    });
}
