//! The *manifest* of a request says what became of each event of the log. A reply stores it in its receipt.
//!
//! It lists stretches from seq 1 on. Seqs stay the same in forks, backups and imports, but versions do not.
//! So a manifest names no version, and the rest of the log's state is recognised by digests:
//!
//! - Gaps belong to the stretch before them, so that many regenerated replies take no room. Gaps only grow,
//!   so the reader repeats the rewinds and removals until the log has the manifest's `check`.
//! - The `check` also covers the newest events. So a receipt that was copied into another log does not
//!   resolve.
//! - Each summary is found by its own digest, among all that the log has had.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::folds::unfolded;
use super::prefix::Digest;
use super::view::View;
use super::{Edit, PartEdit, PlanError, PlannedMessage, Reason, Segment, Shortened, WindowPlan};
use crate::messages::hints::Receipt;
use crate::messages::part::REDACTED_PART;
use crate::record::gaps::Gaps;
use crate::record::history::Log;
use crate::record::runs::{History, HistoryError, Summary, run_of};
use crate::record::transcript::{ChangedRange, Transcript};
use crate::{Conversation, ConversationId, MessageMeta};

/// The size of a manifest's digests.
pub const CHECK_BITS: u32 = 20;
/// How many of the newest events the `check` covers.
const CHECKED_EVENTS: u64 = 4;

/// What became of a message. Nodes exchange it, so the names must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fate {
    Sent(Reductions),
    Summarised,
    LeftOut(Reason),
    /// Left out by a cut that an overflow has caused.
    Overflow,
    /// Left out by the fallback's step `half`.
    Halved,
    /// Emptied by a fallback step other than `half`.
    Emptied,
    /// The fate was not recorded, because the manifest had no room for it.
    Unknown,
}

impl Fate {
    pub fn is_folded(self) -> bool {
        matches!(self, Fate::Sent(reductions) if reductions.has(Reductions::FOLDED))
    }
}

/// A set of ways in which a message was sent with less than the log has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Reductions(pub u8);

impl Reductions {
    pub const NONE: Reductions = Reductions(0);
    pub const SHORTENED: Reductions = Reductions(1);
    pub const RESULTS_CLEARED: Reductions = Reductions(2);
    pub const PARTS_SKIPPED: Reductions = Reductions(4);
    pub const FILES_REPLACED: Reductions = Reductions(8);
    pub const REWRITTEN: Reductions = Reductions(16);
    /// The other reductions apply only to some messages of the stretch.
    pub const APPROXIMATE: Reductions = Reductions(32);
    /// The stretch is [folded](super::folds). A [`Resolved`] manifest has no such range.
    pub const FOLDED: Reductions = Reductions(64);

    pub fn has(self, other: Reductions) -> bool {
        self.0 & other.0 != 0
    }

    #[must_use]
    pub fn with(self, other: Reductions) -> Reductions {
        Reductions(self.0 | other.0)
    }
}

/// Consecutive events with the same fate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stretch {
    pub len: u64,
    pub fate: Fate,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// A digest of the log's gaps and newest events.
    pub check: u32,
    pub budget_tokens: u64,
    /// A digest of each summary that was sent, and then that of any [folded](super::folds) stretches.
    pub summaries: Vec<u32>,
    pub stretches: Vec<Stretch>,
}

/// The data that a manifest takes from the stored records. It is read separately, because the planner may
/// only see recounted records.
#[derive(Clone, Debug)]
pub struct ManifestBase {
    pub version: u64,
    last_seq: u64,
    check: u32,
    token_budget: u64,
    /// The first seq and the digest of each summary.
    summaries: Vec<(u64, u32)>,
}

impl ManifestBase {
    /// Reads the base as of a version. `None` for an empty log. Unless `names_a_call` is set, also `None` if
    /// the newest replies lack receipts, since the client evidently does not store them.
    pub fn at(
        conversation: &Conversation,
        id: &ConversationId,
        history: &dyn History,
        at_version: Option<u64>,
        names_a_call: bool,
    ) -> Result<Option<ManifestBase>, PlanError> {
        let log = Log::new(conversation, id, history);
        if !names_a_call {
            let replies = super::newest_replies(conversation, id, history, at_version)?;
            let mut events = log.events();
            let mut stores_receipts = replies.is_empty();
            for (seq, _) in replies {
                stores_receipts |= events.get(seq)?.hints.receipt.is_some_and(|it| it != Receipt::UNKNOWN);
            }
            if !stores_receipts {
                return Ok(None);
            }
        }
        let view = View::at(at_version, log)?;
        if view.last_seq == 0 {
            return Ok(None);
        }
        let gaps = Transcript::at(log, view.version)?.skipped;
        let gaps = gaps.ranges().iter().copied().map(weight).fold(0, u64::wrapping_add);
        let summaries = view.summaries.iter().filter(|summary| !summary.is_gap());
        Ok(Some(ManifestBase {
            version: conversation.outer(view.version),
            last_seq: view.last_seq,
            check: check(newest_events(log, view.last_seq)?, gaps),
            token_budget: view.settings.token_budget,
            summaries: summaries.map(|summary| (summary.from_seq, summary_check(summary))).collect(),
        }))
    }
}

impl Manifest {
    /// The manifest of a plan that was made with `explain`, for the version of `base`.
    pub fn of(plan: &WindowPlan, base: &ManifestBase, budget_tokens: Option<u64>) -> Manifest {
        let summarised = Vec::from_iter(plan.segments.iter().filter_map(|segment| match *segment {
            Segment::Summary { from_seq, to_seq } => Some((from_seq, to_seq, Fate::Summarised)),
            Segment::Live { .. } => None,
        }));
        let is_sent = |seq: &u64| summarised.binary_search_by_key(seq, |(from_seq, ..)| *from_seq).is_ok();
        let summaries = base.summaries.iter().filter(|(seq, _)| is_sent(seq)).map(|(_, check)| *check);
        let mut manifest = Manifest {
            check: base.check,
            budget_tokens: budget_tokens.unwrap_or(base.token_budget),
            summaries: summaries.collect(),
            stretches: Vec::new(),
        };
        let left_out = plan.left_out.iter().map(|range| {
            let fate = match range.reason {
                Reason::OverBudget | Reason::OverMaxTokens if plan.is_cut_by_overflow => Fate::Overflow,
                // A message with one of these reasons is missing from the window only if edits have emptied
                // it.
                Reason::PartsSkipped | Reason::ResultsCleared => Fate::LeftOut(Reason::MessageSkipped),
                reason => Fate::LeftOut(reason),
            };
            (range.from_seq, range.to_seq, fate)
        });
        let mut others = Vec::from_iter(left_out.chain(summarised));
        others.sort_by_key(|(from_seq, ..)| *from_seq);
        let mut others = others.into_iter().peekable();
        let own = plan.messages.iter().filter(|message| message.to_seq.is_none());
        let sent = own.map(|message| (message.seq, Some(reductions(plan, message))));
        // The next event without a fate, and how many gap events before it belong to no stretch yet.
        let mut next = 1;
        let mut leading = 0;
        for (seq, reductions) in sent.chain([(base.last_seq + 1, None)]) {
            while next < seq {
                while others.next_if(|(_, to_seq, _)| *to_seq < next).is_some() {}
                let (end, fate) = match others.peek() {
                    Some(&(from_seq, to_seq, fate)) if from_seq <= next => (seq.min(to_seq + 1), fate),
                    other => (other.map_or(seq, |(from_seq, ..)| seq.min(*from_seq)), Fate::Unknown),
                };
                match manifest.stretches.last_mut() {
                    Some(last) if fate == Fate::LeftOut(Reason::Rewound) => last.len += end - next,
                    None if fate == Fate::LeftOut(Reason::Rewound) => leading += end - next,
                    _ => manifest.push(std::mem::take(&mut leading) + end - next, fate),
                }
                next = end;
            }
            match reductions {
                Some(reductions) => manifest.push(std::mem::take(&mut leading) + 1, Fate::Sent(reductions)),
                None => manifest.push(leading, Fate::LeftOut(Reason::Rewound)),
            }
            next += 1;
        }
        manifest
    }

    pub fn push(&mut self, len: u64, fate: Fate) {
        match self.stretches.last_mut() {
            _ if len == 0 => {}
            Some(last) if last.fate == fate => last.len += len,
            _ => self.stretches.push(Stretch { len, fate }),
        }
    }

    /// Notes what happened to sent messages after planning. The ranges must be in order.
    pub fn amend(&mut self, ranges: impl IntoIterator<Item = (u64, u64, Fate)>) {
        let mut ranges = ranges.into_iter().peekable();
        if ranges.peek().is_none() {
            return;
        }
        let mut next = 1;
        for Stretch { len, fate } in std::mem::take(&mut self.stretches) {
            let stretch_end = next + len;
            while next < stretch_end {
                while ranges.next_if(|(_, to_seq, _)| *to_seq < next).is_some() {}
                let (end, fate) = match (fate, ranges.peek()) {
                    (Fate::Sent(_), Some(&(from_seq, ..))) if from_seq > next => (from_seq, fate),
                    (Fate::Sent(old), Some(&(_, to_seq, Fate::Sent(new)))) => {
                        (to_seq + 1, Fate::Sent(old.with(new)))
                    }
                    (Fate::Sent(_), Some(&(_, to_seq, new))) => (to_seq + 1, new),
                    _ => (stretch_end, fate),
                };
                let end = end.min(stretch_end);
                self.push(end - next, fate);
                next = end;
            }
        }
    }

    /// The newest event of the log when the request was made.
    pub fn last_seq(&self) -> u64 {
        self.stretches.iter().map(|stretch| stretch.len).fold(0, u64::saturating_add)
    }

    /// Finds the manifest's gaps and summaries in a log. `None` if it describes another log.
    pub fn resolve(
        &self,
        conversation: &Conversation,
        id: &ConversationId,
        history: &dyn History,
    ) -> Result<Option<Resolved>, HistoryError> {
        let log = Log::new(conversation, id, history);
        let last_seq = self.last_seq();
        if !(1..=conversation.last_seq).contains(&last_seq) {
            return Ok(None);
        }
        let events = newest_events(log, last_seq)?;
        let mut gaps = Gaps::default();
        let mut gaps_weight = 0_u64;
        let mut summaries = vec![None; self.summaries.len()];
        for change in log.changes(..)? {
            let kind = change?.1.kind;
            if let Some(ChangedRange::Summarised(summary)) = kind.range() {
                let own = summary_check(summary);
                if let Some(at) = self.summaries.iter().position(|check| *check == own)
                    && summary.to_seq <= last_seq
                {
                    summaries[at] = Some(summary.clone());
                }
            } else if let Some((from_seq, to_seq)) = kind.gap()
                && from_seq <= last_seq
                && check(events, gaps_weight) != self.check
            {
                let gap = (from_seq, to_seq.min(last_seq));
                gaps_weight = gaps.outside(gap).map(weight).fold(gaps_weight, u64::wrapping_add);
                gaps.insert(gap);
            }
        }
        if check(events, gaps_weight) != self.check {
            return Ok(None);
        }
        let rewound = |&(from_seq, to_seq): &(u64, u64)| (from_seq, to_seq, Fate::LeftOut(Reason::Rewound));
        let mut ranges = Vec::from_iter(gaps.ranges().iter().map(rewound));
        let mut next = 1;
        for &Stretch { len, fate } in &self.stretches {
            ranges.extend(gaps.outside((next, next + len - 1)).map(|(from, to)| (from, to, fate)));
            next += len;
        }
        let mut ranges = unfolded(ranges, self.summaries.last().copied(), log)?;
        ranges.sort_unstable_by_key(|(from_seq, ..)| *from_seq);
        Ok(Some(Resolved { ranges, summaries: summaries.into_iter().flatten().collect() }))
    }
}

/// A manifest whose gaps and summaries have been found in a log.
#[derive(Clone, Debug)]
pub struct Resolved {
    /// The first and last seq and the fate of all events up to the request, in order.
    pub ranges: Vec<(u64, u64, Fate)>,
    /// The request's summaries that the log still contains.
    pub summaries: Vec<Summary>,
}

impl Resolved {
    /// For each summary, whether it covers a redacted message. Then it may repeat that message's text.
    pub fn find_redactions(
        &self,
        conversation: &Conversation,
        id: &ConversationId,
        history: &dyn History,
    ) -> Result<Vec<bool>, HistoryError> {
        let log = Log::new(conversation, id, history);
        let relations = log.relations()?;
        let originals = log.redacted(..)?.into_iter().map(|seq| relations.original(seq));
        let redacted = relations.instances_of(originals.collect());
        let covers_one = |summary: &Summary| {
            let seqs = summary.from_seq..=summary.to_seq;
            let mut is_found = redacted.iter().any(|seq| seqs.contains(seq));
            // The changes of a fork do not name what was redacted in its source.
            let inherited = summary.from_seq..=summary.to_seq.min(conversation.forked_at().unwrap_or(0));
            let visit = |_, meta: &MessageMeta| {
                let parts = meta.parts.listed().unwrap_or_default();
                is_found |= parts.iter().any(|part| part.kind.as_str() == REDACTED_PART);
            };
            log.events().walk(inherited, |_| false, visit)?;
            Ok(is_found)
        };
        self.summaries.iter().map(covers_one).collect()
    }
}

fn reductions(plan: &WindowPlan, message: &PlannedMessage) -> Reductions {
    let is_lost = |edit: &PartEdit| matches!(edit, PartEdit::Drop | PartEdit::Marker);
    let lacks_parts = matches!(&message.edit, Edit::Parts { parts, .. } if parts.iter().any(is_lost))
        || plan.without_reasoning.binary_search(&message.seq).is_ok();
    let replaced_files = Shortened::of_message(&plan.replaced_files, message).len();
    let all = [
        (Shortened::of_message(&plan.shortened, message).len() > replaced_files, Reductions::SHORTENED),
        (replaced_files > 0, Reductions::FILES_REPLACED),
        (!Shortened::of_message(&plan.cleared, message).is_empty(), Reductions::RESULTS_CLEARED),
        (lacks_parts, Reductions::PARTS_SKIPPED),
    ];
    all.into_iter().filter(|(applies, _)| *applies).fold(Reductions::NONE, |all, (_, one)| all.with(one))
}

// Replies store the digests below, so they must never change.

/// A digest of what neither a redaction nor an import changes about the events up to `last_seq`.
fn newest_events(log: Log<'_>, last_seq: u64) -> Result<Digest, HistoryError> {
    let mut digest = Digest::new(last_seq);
    let mut events = log.events();
    // Stay within the run of `last_seq`, because a new fork may not have copied the previous run yet.
    for seq in (last_seq + 1).saturating_sub(CHECKED_EVENTS).max(run_of(last_seq))..=last_seq {
        let meta = events.get(seq)?;
        digest.add(u64::from(meta.token_count) << 8 | u64::from(meta.role.ordinal()));
    }
    Ok(digest)
}

/// A gap's contribution to the digest. The weights of adjacent gaps add up to the weight of their union, so
/// the sum does not depend on which changes created the gaps.
fn weight((from_seq, to_seq): (u64, u64)) -> u64 {
    let at = |edge: u64| xxh3_64(&edge.to_le_bytes());
    at(to_seq + 1).wrapping_sub(at(from_seq))
}

pub(super) fn check(mut digest: Digest, word: u64) -> u32 {
    digest.add(word);
    digest.finish() >> (u32::BITS - CHECK_BITS)
}

fn summary_check(summary: &Summary) -> u32 {
    let mut digest = Digest::new(summary.from_seq);
    summary.replacement.iter().for_each(|meta| digest.add_body(meta.location));
    check(digest, summary.to_seq)
}
