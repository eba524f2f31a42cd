//! Removes messages from the transcript and from every branch.
//!
//! A message is removed together with its other texts, and on request with its tool calls and results.
//! Otherwise these would take its place in the tree, and reappear as message versions. Each removal is
//! recorded separately, so that readers of the history need not know this rule.

use std::collections::BTreeSet;

use super::apply::{Applying, ChangeTo, Effects};
use super::compaction::check_room;
use super::outcome::Outcome;
use crate::messages::message::{MessageMeta, RoleKind, ToolLink};
use crate::messages::pairing::PAIR_REACH;
use crate::messages::side::{Side, user_speaks};
use crate::record::gaps::Gaps;
use crate::record::in_force::{summaries_lifting, summaries_without};
use crate::record::rejection::{Rejection, Stopped};
use crate::record::relations::{Relation, RelationKind};
use crate::record::runs::{ChangeKind, ChangeRun, CompactRange, HistoryError, Summary};
use crate::record::state::Counted;

/// What a removal also removes from other branches.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Along {
    Texts,
    TextsAndRounds,
}

/// Maximum number of scans for calls and results that widen the range. Real rounds need two or three.
const SCANS_MAX: usize = 8;

impl ChangeTo<'_> {
    /// Removes the smallest range of whole rounds that contains these events. Rejects if widening the range
    /// would also remove text that the user wrote.
    pub(crate) fn remove_rounds(&mut self, from_seq: u64, to_seq: u64) -> Result<Effects, Stopped> {
        self.may_write(None)?;
        self.has_event(from_seq)?;
        self.has_event(to_seq)?;
        let transcript = self.log().transcript()?;
        let versions = removal_of((from_seq, to_seq));
        if self.rules().follows_copies() && versions.is_valid() && transcript.last_upto(to_seq) < from_seq {
            return self.remove_versions(versions, Along::TextsAndRounds);
        }
        let mut events = self.log().events();
        let invalid = |message| Err(Rejection::InvalidRange { message, covering: None }.into());
        let mut range = (from_seq, to_seq);
        let mut scanned = (0, 0);
        for _ in 0..SCANS_MAX {
            if range == scanned {
                break;
            }
            scanned = range;
            for seq in transcript.after(range.0 - 1) {
                if seq > range.1 + PAIR_REACH {
                    break;
                }
                for call in events.get(seq)?.calls_of_results(seq).filter(|call| transcript.contains(*call)) {
                    if [call, seq].iter().any(|it| (range.0..=range.1).contains(it)) {
                        range = (range.0.min(call), range.1.max(seq));
                    }
                }
            }
        }
        let (from, to) = range;
        if range != scanned {
            return invalid(format!("the rounds from {from} to {to} overlap with further ones"));
        }
        let removed = transcript.after(range.0 - 1).take_while(|seq| *seq <= range.1);
        for seq in removed.filter(|seq| !(from_seq..=to_seq).contains(seq)) {
            if has_words_of_user(events.get(seq)?) {
                return invalid(format!(
                    "the round from {from} to {to} has words of the user in event {seq}"
                ));
            }
        }
        if self.rules().follows_copies() && from <= to {
            let range = match self.cut_summary(from, to) {
                // Trim the gaps from both ends of the range, because the summary may hide them.
                Some(_) => (transcript.skipped.at_or_after(from), transcript.last_upto(to)),
                None => self.compactable(
                    CompactRange { from: Some(from), to: Some(to) },
                    &[],
                    Counted::Summaries,
                )?,
            };
            return self.remove(range, Along::TextsAndRounds);
        }
        if let Some((from_seq, to_seq)) = self.cut_summary(from, to) {
            let message = format!(
                "the summary of {from_seq} to {to_seq} may repeat the message: edit the message first, which ends \
                 that summary, or remove the whole range"
            );
            return Err(Rejection::InvalidRange { message, covering: Some((from_seq, to_seq)) }.into());
        }
        let range = CompactRange { from: Some(from), to: Some(to) };
        self.compact(range, &[], None, None, Counted::Summaries)
    }

    /// The range of a summary that has some of these events, and others too.
    pub(super) fn cut_summary(&self, from: u64, to: u64) -> Option<(u64, u64)> {
        let overlaps = |it: &&Summary| !it.is_gap() && it.from_seq <= to && from <= it.to_seq;
        let mut ranges =
            self.conversation.summaries.iter().filter(overlaps).map(|it| (it.from_seq, it.to_seq));
        ranges.find(|(from_seq, to_seq)| *from_seq < from || to < *to_seq)
    }

    /// Removes a range of the transcript. A summary that covers part of the range is lifted, since it may
    /// repeat that part. So is one that has read a removed user message as its task.
    pub(super) fn remove(&mut self, range: (u64, u64), along: Along) -> Result<Effects, Stopped> {
        let log = self.log();
        let others = self.removed_along(range, &log.transcript()?.skipped, along)?;
        let lifted = self.summary_of_task(range)?;
        let is_cut = self.cut_summary(range.0, range.1).is_some();
        let after_lift = lifted.map(|from_seq| summaries_lifting(from_seq, log)).transpose()?;
        let after_removal =
            (is_cut || lifted.is_some()).then(|| summaries_without(range, lifted, log)).transpose()?;
        if let Some(summaries) = &after_removal {
            check_room(summaries, 0..0, &[], Counted::Summaries)?;
        }
        let empties_turn = self.empties_turn(|seq| (range.0..=range.1).contains(&seq))?;
        let mut full_changes = match lifted.zip(after_lift) {
            Some((from_seq, summaries)) => self.lift_summaries(from_seq, summaries),
            None => Vec::new(),
        };
        full_changes.extend(match after_removal.filter(|_| is_cut) {
            Some(summaries) => self.remove_summarised(range, summaries),
            None => self.summarise(range, &[], &[]),
        });
        full_changes.extend(others.into_iter().flat_map(|other| self.record(ChangeKind::Related(other))));
        if empties_turn {
            full_changes.extend(self.end_empty_turn());
        }
        let version = self.conversation.version();
        Ok(Effects { changed: true, full_changes, ..Effects::of(Outcome::Compacted { version }) })
    }

    /// The seq after `range`, if the range ends with a user message and a summary that begins there would
    /// stay.
    fn summary_of_task(&self, range: (u64, u64)) -> Result<Option<u64>, HistoryError> {
        let (log, from_seq) = (self.log(), range.1 + 1);
        let is_summarised = |it: &Summary| !it.is_gap() && (it.from_seq..=it.to_seq).contains(&from_seq);
        let is_lifted = self.rules().reaches_all_summaries()
            && self.conversation.summaries.iter().any(is_summarised)
            && log.events().get(range.1)?.side() == Some(Side::User)
            && summaries_without(range, None, log)?.iter().any(is_summarised);
        Ok(is_lifted.then_some(from_seq))
    }

    /// Lifts the summaries that begin at `from_seq`. `summaries` are the ones in force afterwards.
    pub(super) fn lift_summaries(&mut self, from_seq: u64, summaries: Vec<Summary>) -> Vec<ChangeRun> {
        self.conversation.summaries = summaries;
        self.record(ChangeKind::LiftedSummaries { from_seq })
    }

    /// Removes a range that a summary partly covers. `summaries` are the ones in force afterwards.
    pub(super) fn remove_summarised(&mut self, range: (u64, u64), summaries: Vec<Summary>) -> Vec<ChangeRun> {
        self.conversation.summaries = summaries;
        self.conversation.lose_joined(range.0..=range.1);
        self.record(ChangeKind::Compaction(Summary::gap(range.0, range.1)))
    }

    /// Removes messages that are not in the transcript.
    pub(super) fn remove_versions(&mut self, removal: Relation, along: Along) -> Result<Effects, Stopped> {
        if self.check_removal(removal)? {
            return Ok(self.wrote(removal.from_seq, false));
        }
        let others = self.removed_along((removal.from_seq, removal.to_seq), &Gaps::NONE, along)?;
        let removals = [removal].into_iter().chain(others);
        let full_changes = removals.flat_map(|removal| self.record(ChangeKind::Related(removal))).collect();
        Ok(Effects { full_changes, ..self.wrote(removal.from_seq, true) })
    }

    /// The removals of the versions that go with the events of a range, other than the `skipped` ones.
    fn removed_along(
        &self,
        range: (u64, u64),
        skipped: &Gaps,
        along: Along,
    ) -> Result<Vec<Relation>, Stopped> {
        let Applying { command, outside, .. } = *self.entry;
        if self.log().transcript()?.skipped.ranges().is_empty() {
            return Ok(Vec::new());
        }
        // Finding revisions needs the IDs of older events, which a fork may not have copied yet.
        if self.conversation.lacks_records() {
            return Err(Rejection::BeingCopied.into());
        }
        let tree = self.conversation.tree(&command.id, outside)?;
        let runs = self.log().relations()?.runs(range.0, range.1, skipped);
        let mut originals = Vec::from_iter(runs.iter().map(|run| (run.original, run.original + run.len - 1)));
        originals.sort_unstable();
        let own: Gaps = originals.into_iter().collect();
        let mut all = own.clone();
        all.extend(tree.other_texts_of(&all)?);
        if along == Along::TextsAndRounds {
            all.extend(self.calls_of(range, skipped)?);
            all.extend(tree.other_texts_of(&all)?);
            all.extend(self.results_of(&all)?);
            all.extend(tree.other_texts_of(&all)?);
        }
        let others =
            all.ranges().iter().flat_map(|range| own.outside(*range)).flat_map(|(from, to)| from..=to);
        let others: Gaps = others.filter(|seq| !tree.is_removed(*seq)).map(|seq| (seq, seq)).collect();
        Ok(others.ranges().iter().copied().map(removal_of).collect())
    }

    /// The originals of the calls that the results in a range belong to, unless the transcript has them.
    fn calls_of(&self, range: (u64, u64), skipped: &Gaps) -> Result<BTreeSet<u64>, Stopped> {
        let relations = self.log().relations()?;
        let shown = relations.places(&self.log().transcript()?);
        let mut events = self.log().events();
        let mut calls = BTreeSet::new();
        for seq in skipped.outside(range).flat_map(|(from_seq, to_seq)| from_seq..=to_seq) {
            calls.extend(events.get(seq)?.calls_of_results(seq).map(|call| relations.original(call)));
        }
        calls.retain(|call| shown.get(*call).is_none());
        Ok(calls)
    }

    /// The originals of the results that these messages have on other branches.
    fn results_of(&self, originals: &Gaps) -> Result<BTreeSet<u64>, Stopped> {
        let relations = self.log().relations()?;
        let shown = relations.places(&self.log().transcript()?);
        let mut events = self.log().events();
        let mut calls = Vec::new();
        for original in originals.ranges().iter().flat_map(|(from_seq, to_seq)| *from_seq..=*to_seq) {
            let parts = events.get(original)?.parts.listed().unwrap_or_default();
            calls.extend(parts.iter().any(|part| part.tool == ToolLink::Call).then_some(original));
        }
        let calls = relations.instances_of(calls);
        let last_seq = self.conversation.last_seq;
        let in_reach: Gaps = calls.iter().map(|call| (*call, last_seq.min(call + PAIR_REACH))).collect();
        let mut results = BTreeSet::new();
        for seq in in_reach.ranges().iter().flat_map(|(from_seq, to_seq)| *from_seq..=*to_seq) {
            let meta = events.get(seq)?;
            if !meta.calls_of_results(seq).any(|call| calls.binary_search(&call).is_ok()) {
                continue;
            }
            let original = relations.original(seq);
            if originals.contains(original) || shown.get(original).is_some() {
                continue;
            }
            // A message that also has the user's text stays, and windows show its result as text.
            if !has_words_of_user(meta) {
                results.insert(original);
            }
        }
        Ok(results)
    }
}

fn removal_of((from_seq, to_seq): (u64, u64)) -> Relation {
    Relation { kind: RelationKind::Removed, from_seq, to_seq, of_seq: from_seq }
}

fn has_words_of_user(meta: &MessageMeta) -> bool {
    meta.parts.listed().map_or(meta.role == RoleKind::User, |parts| user_speaks(meta.role, parts))
}
