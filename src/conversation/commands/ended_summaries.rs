//! Ends the summaries that may repeat a redacted message.
//!
//! A summary may repeat the messages of its range, and the user message directly before it, which the summary
//! input of a long turn quotes as the task. It can do so only if the message was in the transcript, and not
//! yet redacted, when the summary was stored. A summary may also repeat each summary that it has *absorbed*:
//! one in its range that was in force when it was stored.
//!
//! Such a summary leaves the history, whether it is in force or superseded. Its version stays, as
//! [`ChangeKind::EndedSummary`], so nothing refers to its text any more, and a wipe deletes that text.
//! Whatever the summary had replaced returns to the window.

use std::collections::BTreeMap;

use super::apply::ChangeTo;
use crate::messages::message::RoleKind;
use crate::record::history::Log;
use crate::record::in_force::InForce;
use crate::record::runs::{Change, ChangeKind, ChangeRun, History, HistoryError, Summary};
use crate::record::transcript::ChangedRange;
use crate::{Conversation, ConversationId};

/// What ending some summaries changes. It is found first, so that a failed read leaves the record as it was.
pub(super) struct EndedSummaries {
    /// The range of each summary, by the version that stored it.
    ranges: BTreeMap<u64, (u64, u64)>,
    /// The full runs that had one of them.
    runs: Vec<ChangeRun>,
    /// The summaries and gaps that are in force without them.
    in_force: Vec<Summary>,
}

impl EndedSummaries {
    pub(super) fn ranges(&self) -> Vec<(u64, u64)> {
        self.ranges.values().copied().collect()
    }
}

fn end_if_among(ranges: &BTreeMap<u64, (u64, u64)>, change: &mut Change) {
    if ranges.contains_key(&change.version) {
        change.kind = ChangeKind::EndedSummary;
    }
}

impl ChangeTo<'_> {
    /// Finds the summaries that may repeat the message with these instances. `None` if there are none.
    pub(super) fn summaries_repeating(
        &self,
        instances: &[u64],
    ) -> Result<Option<EndedSummaries>, HistoryError> {
        let log = self.log();
        let may_be_task = log.events().get(instances[0])?.role == RoleKind::User;
        let mut readable = instances.to_vec();
        let mut ranges = BTreeMap::new();
        // The ranges of the ended summaries that were not lifted yet.
        let mut absorbable: Vec<(u64, u64)> = Vec::new();
        for change in log.changes(..)? {
            let (_, Change { version, kind }) = change?;
            if let Some(ChangedRange::Summarised(&Summary { from_seq, to_seq, .. })) = kind.range() {
                let read = from_seq - u64::from(may_be_task)..=to_seq;
                let absorbs = self.rules().reaches_all_summaries()
                    && absorbable.iter().any(|&(from, to)| from_seq <= from && to <= to_seq);
                if absorbs || readable.iter().any(|seq| read.contains(seq)) {
                    ranges.insert(version, (from_seq, to_seq));
                    absorbable.push((from_seq, to_seq));
                }
            } else if let Some((from_seq, to_seq)) = kind.gap() {
                readable.retain(|seq| !(from_seq..=to_seq).contains(seq));
                // A rewind also lifts the summaries after its range. They cover only rewound events.
                let is_rewind = matches!(kind, ChangeKind::Rewound { .. });
                absorbable.retain(|&(from, to)| to < from_seq || to_seq < from && !is_rewind);
            } else if let ChangeKind::LiftedSummaries { from_seq } = kind {
                absorbable.retain(|(from, _)| *from != from_seq);
            } else if let ChangeKind::Redacted { seq: redacted } = kind {
                readable.retain(|seq| *seq != redacted);
            }
        }
        if ranges.is_empty() {
            return Ok(None);
        }

        let mut in_force = InForce::upto(u64::MAX);
        for change in log.changes(..)?.rev() {
            let (_, Change { version, kind }) = change?;
            if !ranges.contains_key(&version) {
                in_force.read(&kind);
            }
        }
        let runs = self.rewritten_runs(|change| end_if_among(&ranges, change))?;
        Ok(Some(EndedSummaries { ranges, runs, in_force: in_force.finish() }))
    }

    /// Returns the full runs that have changed.
    pub(super) fn end_summaries(&mut self, ended: EndedSummaries) -> Vec<ChangeRun> {
        self.conversation.changes.iter_mut().for_each(|change| end_if_among(&ended.ranges, change));
        self.conversation.summaries = ended.in_force;
        ended.runs
    }
}

impl Conversation {
    /// The versions whose summaries were ended. Reads every change.
    pub fn ended_summaries(
        &self,
        id: &ConversationId,
        history: &dyn History,
    ) -> Result<Vec<u64>, HistoryError> {
        let mut versions = Vec::new();
        for change in Log::new(self, id, history).changes(..)? {
            if let (_, Change { version, kind: ChangeKind::EndedSummary }) = change? {
                versions.push(self.outer(version));
            }
        }
        Ok(versions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{Action, CompactRange, Counted, NewMessage, Outcome, Rules};

    fn summarise(real: &mut Harness, (from, to): (u64, u64), replacement: Vec<NewMessage>) {
        let range = CompactRange { from: Some(from), to: Some(to) };
        let counted = Counted::Summaries;
        let action = Action::Summarise { range, replacement, if_version: None, read_version: None, counted };
        assert!(matches!(real.apply(action), Outcome::Compacted { .. }));
    }

    /// The task is removed after its turn was summarised, and then everything is summarised.
    #[test]
    fn a_summary_ends_if_it_has_absorbed_an_ended_one() {
        use Rules::{Protocol18 as Old, Protocol22 as New};
        for (of_removal, of_redaction, ended) in
            [(Old, Old, vec![(3, 4)]), (Old, New, vec![(3, 4), (1, 5)]), (New, New, vec![(3, 4)])]
        {
            let mut real = Harness::new();
            let task = NewMessage { role: RoleKind::User, ..text(5) };
            real.apply(put());
            real.apply(append(vec![text(5), task, text(5), text(5), text(5), text(5)]));
            summarise(&mut real, (3, 4), vec![text(1)]);
            real.rules = of_removal;
            summarise(&mut real, (2, 2), Vec::new());
            assert_eq!(real.current().summaries.iter().all(Summary::is_gap), of_removal == New);
            summarise(&mut real, (1, 5), vec![text(1)]);
            real.rules = of_redaction;
            let redact =
                Action::Redact { seq: 2, placeholder: text(0), at_version: None, ends_summaries: true };
            let outcome = real.apply(redact);
            assert!(
                matches!(&outcome, Outcome::Redacted { summaries, .. } if *summaries == ended),
                "{outcome:?}"
            );
        }
    }

    #[test]
    fn a_summary_does_not_absorb_one_that_a_rewind_has_lifted() {
        let mut real = Harness { rules: Rules::Protocol22, ..Harness::new() };
        real.apply(put());
        real.apply(append(vec![text(5), NewMessage { role: RoleKind::User, ..text(5) }, text(5)]));
        real.apply(Action::rewind(2, None));
        summarise(&mut real, (3, 3), vec![text(1)]);
        real.apply(Action::rewind(1, None));
        summarise(&mut real, (1, 3), vec![text(1)]);
        let redact = Action::Redact { seq: 2, placeholder: text(0), at_version: None, ends_summaries: true };
        let outcome = real.apply(redact);
        assert!(
            matches!(&outcome, Outcome::Redacted { summaries, .. } if *summaries == [(3, 3)]),
            "{outcome:?}"
        );
    }
}
