//! A conversation as of a version: the settings, the summaries and the length from which a window is planned.

use std::borrow::Cow;
use std::sync::Arc;

use super::{NO_LIMIT, PlanError};
use crate::messages::message::{MessageMeta, RoleKind};
use crate::policy::Settings;
use crate::record::history::Log;
use crate::record::in_force::InForce;
use crate::record::runs::{ChangeKind, HistoryError, Summary};

/// A conversation as of one version. Versions are the record's internal ones, which count from 0.
pub(super) struct View<'a> {
    pub(super) log: Log<'a>,
    pub(super) version: u64,
    pub(super) last_seq: u64,
    pub(super) settings: Arc<Settings>,
    /// Sorted by position. They do not overlap.
    pub(super) summaries: Cow<'a, [Summary]>,
}

/// The last change of what is shown, other than by new messages.
pub(super) struct Changed {
    /// The version of the newest change of any kind.
    pub(super) version: u64,
    /// The log's last seq at the newest change to the window's beginning, that is, before messages that are
    /// still shown.
    pub(super) last_seq: u64,
    /// The last message at the time of that change, identified by the seq of its newest copy or edit.
    pub(super) made_after: u64,
}

/// A report that a provider rejected a request as too long.
#[derive(Clone, Copy)]
pub(super) struct Overflow {
    /// The newest message at that time. It may be rewound, as it is before a regenerate.
    pub(super) after_seq: u64,
    /// Maximum number of tokens that the request may have, with its instructions and tools.
    pub(super) max_tokens: u64,
}

impl<'a> View<'a> {
    /// The view at `version`, as clients count versions, or at the current version for `None`. A version of
    /// an earlier generation counts as the creation.
    pub(super) fn at(version: Option<u64>, log: Log<'a>) -> Result<View<'a>, PlanError> {
        let conversation = log.conversation;
        let current = log.conversation.version;
        match version.map(|version| conversation.inner(version)) {
            Some(requested) if requested > current => Err(PlanError::VersionInFuture {
                requested: conversation.outer(requested),
                current: conversation.version(),
            }),
            Some(requested) if requested < current => Ok(View::past(requested, log)?),
            _ => Ok(View::current(log)),
        }
    }

    pub(super) fn current(log: Log<'a>) -> View<'a> {
        let conversation = log.conversation;
        View {
            log,
            version: conversation.version,
            last_seq: conversation.last_seq,
            settings: conversation.settings.clone(),
            summaries: Cow::Borrowed(&conversation.summaries),
        }
    }

    /// Reads every change up to `version`, the newest first. The newest settings count.
    fn past(version: u64, log: Log<'a>) -> Result<View<'a>, HistoryError> {
        let conversation = log.conversation;
        let mut settings = None;
        let mut in_force = InForce::upto(u64::MAX);
        for change in log.changes(..=version)?.rev() {
            let (_, change) = change?;
            if let ChangeKind::Created(then) | ChangeKind::Settings(then) = &change.kind {
                settings.get_or_insert_with(|| then.clone());
            }
            in_force.read(&change.kind);
        }
        Ok(View {
            log,
            version,
            last_seq: log.last_seq_at(version)?.min(conversation.last_seq),
            settings: settings.unwrap_or_else(|| conversation.settings.clone()),
            summaries: Cow::Owned(in_force.finish()),
        })
    }

    /// The last change up to this version. If there is none, the creation.
    ///
    /// Rewinding the newest events changes nothing before the remaining messages. That holds even if the
    /// rewind lifts a summary, since all remaining messages are older than the summary. But a copy that a
    /// switch has appended is as old as its original, which may have been generated with the lifted summary.
    pub(super) fn last_change(&self) -> Result<Changed, HistoryError> {
        let mut newest = 0;
        let mut upto_seq = u64::MAX;
        let mut copied_upto = 0;
        let mut oldest_original = u64::MAX;
        for change in self.log.changes(..=self.version)?.rev() {
            let (last_seq, change) = change?;
            let changes_the_beginning = match &change.kind {
                ChangeKind::Created(_) | ChangeKind::Metadata | ChangeKind::Tombstoned => continue,
                ChangeKind::Related(relation) if relation.is_copy() => {
                    copied_upto = copied_upto.max(relation.to_seq.min(upto_seq));
                    oldest_original = oldest_original.min(relation.of_seq);
                    continue;
                }
                ChangeKind::Related(_) | ChangeKind::Patched { .. } | ChangeKind::Queue(_) => continue,
                ChangeKind::Settings(_)
                | ChangeKind::Redacted { .. }
                | ChangeKind::RedactedQuote { .. }
                | ChangeKind::EndedSummary
                | ChangeKind::LiftedSummaries { .. }
                | ChangeKind::Overflow { .. } => true,
                ChangeKind::Compaction(summary) => summary.to_seq <= upto_seq || copied_upto > 0,
                ChangeKind::Rewound { from_seq, .. } => {
                    upto_seq = upto_seq.min(from_seq - 1);
                    false
                }
            };
            newest = newest.max(change.version);
            if changes_the_beginning {
                let is_lifted =
                    matches!(&change.kind, ChangeKind::Compaction(summary) if summary.to_seq > upto_seq);
                let reaches_copies = is_lifted || last_seq > 0 && last_seq + 1 >= oldest_original;
                let made_after = self.log.relations()?.newest_form(last_seq, self.last_seq);
                let last_seq = if reaches_copies { last_seq.max(copied_upto) } else { last_seq };
                return Ok(Changed { version: newest, last_seq, made_after });
            }
        }
        Ok(Changed { version: newest, last_seq: 0, made_after: 0 })
    }

    /// The newest overflow that was reported since the message at `since_seq`. If the message that an
    /// overflow followed was copied, the overflow applies to the newest copy.
    pub(super) fn overflow(&self, since_seq: u64) -> Result<Option<Overflow>, HistoryError> {
        Ok(self.newest_report(since_seq, |_| true)?.filter(|report| report.max_tokens != NO_LIMIT))
    }

    /// The newest message at the last [reset](NO_LIMIT) since the message at `since_seq`, or 0.
    pub(super) fn reset_after(&self, since_seq: u64) -> Result<u64, HistoryError> {
        let reset = self.newest_report(since_seq, |max_tokens| max_tokens == NO_LIMIT)?;
        Ok(reset.map_or(0, |reset| reset.after_seq))
    }

    fn newest_report(
        &self,
        since_seq: u64,
        is_wanted: fn(u64) -> bool,
    ) -> Result<Option<Overflow>, HistoryError> {
        let mut oldest_seq = since_seq;
        for change in self.log.changes(..=self.version)?.rev() {
            let (after_seq, change) = change?;
            match change.kind {
                _ if after_seq < oldest_seq => break,
                ChangeKind::Related(related) if related.repeats() => {
                    oldest_seq = oldest_seq.min(related.of_seq)
                }
                ChangeKind::Overflow { max_tokens } if is_wanted(max_tokens) => {
                    let after_seq = self.log.relations()?.newest_form(after_seq, self.last_seq);
                    return Ok((after_seq >= since_seq).then_some(Overflow { after_seq, max_tokens }));
                }
                _ => {}
            }
        }
        Ok(None)
    }

    /// The lowest limit of the overflows that were reported before the message at `before_seq`.
    pub(super) fn lowest_limit_before(&self, before_seq: u64) -> Result<Option<u64>, HistoryError> {
        let mut limits = Vec::new();
        for change in self.log.changes(..=self.version)? {
            let (after_seq, change) = change?;
            if after_seq >= before_seq {
                break;
            } else if let ChangeKind::Overflow { max_tokens } = change.kind {
                if max_tokens == NO_LIMIT { limits.clear() } else { limits.push(max_tokens) }
            }
        }
        let lowest = limits.into_iter().min();
        // Few conversations have such a limit, so only they pay for the search of a reset.
        Ok(if lowest.is_some() && self.reset_after(before_seq)? > 0 { None } else { lowest })
    }

    /// The first seq after the rewound and removed events with which the log begins.
    pub(super) fn first_seq(&self) -> u64 {
        let gaps = self.summaries.iter().take_while(|range| range.is_gap());
        gaps.fold(1, |seq, gap| if gap.from_seq == seq { gap.to_seq + 1 } else { seq })
    }

    /// The system message that begins the transcript, with its seq, unless a summary replaces it.
    pub(super) fn leading_system(&self) -> Result<Option<(u64, Cow<'a, MessageMeta>)>, HistoryError> {
        let seq = self.first_seq();
        if seq > self.last_seq || self.covering(seq).is_some() {
            return Ok(None);
        }
        let first = match seq {
            // The record keeps the first message if it is a system message, so that most windows read no old
            // run.
            1 => self.log.conversation.leading_system.as_deref().map(Cow::Borrowed),
            _ => Some(Cow::Owned(self.log.events().get(seq)?.clone())),
        };
        Ok(first.filter(|meta| meta.role == RoleKind::System).map(|meta| (seq, meta)))
    }

    /// The summary whose range contains `seq`.
    pub(super) fn covering(&self, seq: u64) -> Option<&Summary> {
        let after = self.summaries.partition_point(|summary| summary.from_seq <= seq);
        self.summaries[..after].last().filter(|summary| seq <= summary.to_seq)
    }

    /// First seq of the stretch around `seq` without a summary. `seq` itself must not be in one.
    pub(super) fn live_since(&self, seq: u64) -> u64 {
        let before = self.summaries.partition_point(|summary| summary.from_seq <= seq);
        self.summaries[..before].last().map_or(1, |summary| summary.to_seq + 1)
    }

    /// The newest message up to `seq` that is in no summary. 0 if there is none.
    pub(super) fn live_at_or_below(&self, seq: u64) -> u64 {
        self.next_live(seq).0
    }

    /// Returns the newest live seq at or below `seq`, and whether a summary with messages lies between the
    /// two.
    pub(super) fn next_live(&self, mut seq: u64) -> (u64, bool) {
        let mut crossed_summary = false;
        while let Some(summary) = self.covering(seq) {
            crossed_summary |= !summary.is_gap();
            seq = summary.from_seq - 1;
        }
        (seq, crossed_summary)
    }

    /// The next newer message that was not rewound. `None` if a summary or the end of the log comes first.
    pub(super) fn next_newer(&self, seq: u64) -> Option<u64> {
        self.next_live_after(seq).and_then(|(next, crossed_summary)| (!crossed_summary).then_some(next))
    }

    /// Returns the next newer live seq, and whether a summary with messages lies before it. `None` at the end
    /// of the log.
    pub(super) fn next_live_after(&self, seq: u64) -> Option<(u64, bool)> {
        let mut next = seq + 1;
        let mut crossed_summary = false;
        while let Some(range) = self.covering(next) {
            crossed_summary |= !range.is_gap();
            next = range.to_seq + 1;
        }
        (next <= self.last_seq).then_some((next, crossed_summary))
    }

    /// Number of messages that are neither rewound nor summarised.
    pub(super) fn live_count(&self) -> u64 {
        self.last_seq - self.summaries.iter().map(|range| range.to_seq + 1 - range.from_seq).sum::<u64>()
    }

    /// The seq of the `n`th message that is neither rewound nor summarised.
    pub(super) fn nth_live(&self, n: u64) -> u64 {
        let passed = |seq, range: &Summary| {
            seq + u64::from(range.from_seq <= seq) * (range.to_seq + 1 - range.from_seq)
        };
        self.summaries.iter().fold(n, passed)
    }

    /// The ranges that were rewound, by position.
    pub(super) fn rewound(&self) -> impl Iterator<Item = &Summary> {
        self.summaries.iter().filter(|summary| summary.is_gap())
    }

    /// Number of messages from `from_seq` to `to_seq` that were not rewound.
    pub(super) fn in_transcript_between(&self, from_seq: u64, to_seq: u64) -> u64 {
        let within =
            |range: &Summary| (range.to_seq.min(to_seq) + 1).saturating_sub(range.from_seq.max(from_seq));
        (to_seq + 1).saturating_sub(from_seq) - self.rewound().map(within).sum::<u64>()
    }

    /// The seq of the `n`th message after `seq`, without those that were rewound.
    pub(super) fn nth_in_transcript_after(&self, seq: u64, n: u64) -> u64 {
        let mut found = seq + n;
        for range in self.rewound().filter(|range| range.from_seq > seq) {
            if range.from_seq > found {
                break;
            }
            found += range.to_seq + 1 - range.from_seq;
        }
        found
    }
}
