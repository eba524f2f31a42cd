//! Compaction replaces a range of messages, and the summaries within that range, with one summary. The
//! log itself does not change.
//!
//! A summary without messages takes the range out of the window. A summary never covers only part of a
//! rewound range: its own range is widened instead. So clients can compact without knowing what was rewound.

use std::ops::Range;

use super::apply::{ChangeTo, Effects};
use super::outcome::Outcome;
use super::remove::Along;
use crate::messages::message::{Location, MessageMeta, NewMessage};
use crate::messages::pairing::RecentCalls;
use crate::record::in_force::join_rewound;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::{ChangeKind, ChangeRun, CompactRange, Summary};
use crate::record::state::{Counted, MAX_RANGES, MAX_SUMMARIES, MAX_SUMMARY_MESSAGES, MAX_SUMMARY_PARTS};

impl ChangeTo<'_> {
    /// Applies a compaction. `read_version` is the version that the summariser read. Messages that were
    /// appended since do not invalidate the summary, and are not in the default range.
    pub(crate) fn compact(
        &mut self,
        mut range: CompactRange,
        replacement: &[NewMessage],
        if_version: Option<u64>,
        read_version: Option<u64>,
        counted: Counted,
    ) -> Result<Effects, Stopped> {
        self.may_write(if_version)?;
        if let Some(read_version) = read_version {
            range.to = Some(self.unchanged_end(range, read_version)?);
        }
        let range = self.compactable(range, replacement, counted)?;
        if replacement.is_empty() && self.rules().follows_copies() {
            return self.remove(range, Along::Texts);
        }
        let full_changes = self.summarise(range, replacement, self.entry.locations);
        let version = self.conversation.version();
        Ok(Effects { changed: true, full_changes, ..Effects::of(Outcome::Compacted { version }) })
    }

    /// The last seq of the range. Rejects if anything in it was rewound, redacted or summarised after
    /// `read_version`, or if that is a version of another generation.
    fn unchanged_end(&self, range: CompactRange, read_version: u64) -> Result<u64, Stopped> {
        let conversation = &*self.conversation;
        if !(conversation.first_version()..=conversation.version()).contains(&read_version) {
            return Err(Rejection::StaleSummary.into());
        }
        let read_version = conversation.inner(read_version);
        let from = range.from.unwrap_or(1);
        let to = range.to.map_or_else(|| self.log().last_seq_at(read_version), Ok)?;
        for change in self.log().changes(read_version + 1..)? {
            let touches_range = match change?.1.kind {
                ChangeKind::Compaction(Summary { from_seq, to_seq, .. })
                | ChangeKind::Rewound { from_seq, to_seq } => from_seq <= to && from <= to_seq,
                ChangeKind::Redacted { seq } | ChangeKind::RedactedQuote { seq, .. } => {
                    (from..=to).contains(&seq)
                }
                _ => false,
            };
            if touches_range {
                return Err(Rejection::StaleSummary.into());
            }
        }
        Ok(to)
    }

    /// Adds a summary of the range. Summaries within the range are removed.
    pub(crate) fn summarise(
        &mut self,
        (from_seq, to_seq): (u64, u64),
        replacement: &[NewMessage],
        locations: &[Location],
    ) -> Vec<ChangeRun> {
        assert_eq!(replacement.len(), locations.len(), "a location for every message");
        let mut calls = RecentCalls::default();
        let metas = replacement.iter().zip(locations).enumerate().map(|(index, (message, location))| {
            let parts = calls.link(index as u64 + 1, message);
            MessageMeta::new(message.role, parts, message.token_count, *location, self.at_ms)
        });
        let summary = Summary { from_seq, to_seq, replacement: metas.collect() };
        let summaries = &mut self.conversation.summaries;
        let contained = contained(summaries, from_seq, to_seq);
        summaries.splice(contained, [summary.clone()]);
        debug_assert!(
            summaries.windows(2).all(|pair| pair[0].to_seq < pair[1].from_seq),
            "summaries are sorted and do not overlap"
        );
        if summary.is_gap() {
            join_rewound(summaries);
            self.conversation.lose_joined(from_seq..=to_seq);
        }
        self.record(ChangeKind::Compaction(summary))
    }

    /// Splits a rewound range so that a restored summary can begin at `seq`, or end before it. Rejects if a
    /// summary with messages spans that boundary.
    pub(crate) fn split_before(&mut self, seq: u64) -> Result<(), Rejection> {
        let summaries = &mut self.conversation.summaries;
        let at = summaries.partition_point(|summary| summary.to_seq < seq);
        let Some(across) = summaries.get_mut(at).filter(|summary| summary.from_seq < seq) else {
            return Ok(());
        };
        let from = across.from_seq;
        let to = across.to_seq;
        if !across.is_gap() {
            let message = format!("a restored summary cuts through the summary of {from} to {to}");
            return Err(Rejection::InvalidRange { message, covering: Some((from, to)) });
        }
        across.to_seq = seq - 1;
        summaries.insert(at + 1, Summary::gap(seq, to));
        Ok(())
    }

    /// Validates a compaction, and returns its range with the defaults filled in, widened to whole rewound
    /// ranges.
    pub(crate) fn compactable(
        &self,
        range: CompactRange,
        replacement: &[NewMessage],
        counted: Counted,
    ) -> Result<(u64, u64), Rejection> {
        let conversation = &self.conversation;
        let last_seq = conversation.last_seq;
        let from_seq = range.from.unwrap_or(1);
        let to_seq = range.to.unwrap_or(last_seq);
        let invalid = |message: String, covering| Err(Rejection::InvalidRange { message, covering });
        if last_seq == 0 {
            return invalid("there is nothing to compact yet".to_owned(), None);
        }
        if from_seq == 0 || from_seq > to_seq || to_seq > last_seq {
            let message =
                format!("from_seq {from_seq} to to_seq {to_seq} is not a range within 1 to {last_seq}");
            return invalid(message, None);
        }
        let cut = |summary: &&Summary| {
            let overlaps = summary.from_seq <= to_seq && from_seq <= summary.to_seq;
            overlaps && (summary.from_seq < from_seq || to_seq < summary.to_seq)
        };
        let mut range = (from_seq, to_seq);
        for summary in conversation.summaries.iter().filter(cut) {
            let from = summary.from_seq;
            let to = summary.to_seq;
            if !summary.is_gap() {
                let message = format!(
                    "from_seq {from_seq} to to_seq {to_seq} cuts through the summary of {from} to {to}"
                );
                return invalid(message, Some((from, to)));
            }
            range = (range.0.min(from), range.1.max(to));
        }
        let replaced = contained(&conversation.summaries, range.0, range.1);
        check_room(&conversation.summaries, replaced, replacement, counted)?;
        Ok(range)
    }
}

/// Checks that the conversation may have one more summary or rewound range, once those at the positions
/// `replaced` are removed.
pub(crate) fn check_room(
    summaries: &[Summary],
    replaced: Range<usize>,
    replacement: &[NewMessage],
    counted: Counted,
) -> Result<(), Rejection> {
    let mut count = 1;
    let mut ranges = usize::from(replacement.is_empty());
    let mut messages = replacement.len();
    let mut parts: usize = replacement.iter().map(|message| message.parts.len()).sum();
    for summary in summaries[..replaced.start].iter().chain(&summaries[replaced.end..]) {
        count += 1;
        ranges += usize::from(summary.is_gap());
        messages += summary.replacement.len();
        parts += summary.replacement.iter().map(|meta| meta.parts.count()).sum::<usize>();
    }
    if counted == Counted::Summaries {
        count -= ranges;
    }
    if count > MAX_SUMMARIES || messages > MAX_SUMMARY_MESSAGES || parts > MAX_SUMMARY_PARTS {
        return Err(Rejection::TooManySummaries);
    }
    if ranges > MAX_RANGES && replacement.is_empty() {
        let message = format!("{MAX_RANGES} separate ranges are rewound: compact over some of them");
        return Err(Rejection::InvalidRange { message, covering: None });
    }
    Ok(())
}

/// Positions of the summaries that lie within the range.
fn contained(summaries: &[Summary], from_seq: u64, to_seq: u64) -> Range<usize> {
    let start = summaries.partition_point(|summary| summary.from_seq < from_seq);
    let end = summaries.partition_point(|summary| summary.to_seq <= to_seq);
    start..end.max(start)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::runs::CHANGE_RUN_BYTES;
    use crate::testing::{Harness, append, put, text};
    use crate::{Action, EVENT_RUN, MAX_KIND_BYTES, MAX_PARTS, PartKind, PartMeta, RoleKind, ToolRef};

    fn listed(parts: usize) -> NewMessage {
        let kind = PartKind::new(&"x".repeat(MAX_KIND_BYTES)).unwrap();
        let part = PartMeta { kind, tokens: 1, marker_tokens: 0, tool: ToolRef::None };
        NewMessage { parts: vec![part; parts], ..text(0) }
    }

    fn compact(from: u64, to: u64, replacement: Vec<NewMessage>) -> Action {
        let range = CompactRange { from: Some(from), to: Some(to) };
        Action::summarise(range, replacement, None, None)
    }

    #[test]
    fn parts_of_summaries_are_bounded() {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append((0..9).map(text).collect()));
        let half = MAX_SUMMARY_PARTS / 2;
        let too_many = Outcome::Rejected(Rejection::TooManySummaries);
        assert_eq!(real.apply(compact(1, 1, vec![listed(MAX_SUMMARY_PARTS), text(1)])), too_many);
        assert_eq!(real.apply(compact(1, 2, vec![listed(half)])), Outcome::Compacted { version: 10 });
        assert_eq!(real.apply(compact(5, 5, vec![listed(half), text(1)])), too_many);
        let full = real.apply(compact(5, 5, vec![listed(half - 2), text(1), text(1)]));
        assert_eq!(full, Outcome::Compacted { version: 11 });
        assert_eq!(real.apply(compact(8, 8, vec![text(1)])), too_many);
        assert_eq!(real.apply(compact(8, 8, Vec::new())), Outcome::Compacted { version: 12 });
        // A summary that is compacted over makes room for another.
        assert_eq!(real.apply(compact(1, 3, vec![listed(half)])), Outcome::Compacted { version: 13 });
        assert_eq!(real.apply(compact(8, 9, vec![text(1)])), too_many);
        assert_eq!(real.apply(compact(4, 9, vec![text(1)])), Outcome::Compacted { version: 14 });
    }

    #[test]
    fn summaries_of_many_parts_leave_the_record() {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append(vec![text(1)]));
        for runs in 1..4 {
            real.apply(compact(1, 1, vec![listed(CHANGE_RUN_BYTES / MAX_KIND_BYTES)]));
            assert_eq!(real.current().full_change_runs(), runs);
        }
    }

    /// A snapshot has room for a record of 24 MiB, unless a smaller size is set for batches.
    #[test]
    fn the_longest_record_is_bounded() {
        let mut real = Harness::new();
        real.apply(put());
        let open = EVENT_RUN as usize - 1;
        real.apply(append(vec![NewMessage { role: RoleKind::System, ..listed(MAX_PARTS) }]));
        real.apply(append(vec![listed(MAX_PARTS); 2 * open]));
        real.apply(compact(1, 1, vec![listed(MAX_PARTS); MAX_SUMMARY_PARTS / MAX_PARTS]));
        let record = real.current();
        assert_eq!((record.open.len(), record.leading_system.is_some()), (open, true));
        assert!(record.encode().len() < 16 << 20);
    }
}
