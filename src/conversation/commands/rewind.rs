//! Rewinding the newest events: they leave the window, and the log keeps them.
//!
//! The window is then as if they had never been appended. Their range is stored as a summary without
//! messages, so that later appends continue from the remaining events. `in_force` describes what happens to
//! other summaries. Old changes are read only if a summary is lifted.

use super::apply::{ChangeTo, Effects};
use super::command::Idempotency;
use super::compaction::check_room;
use super::guard::Revisions;
use super::outcome::Outcome;
use super::replies::turns::begins_turn;
use crate::messages::side::Side;
use crate::record::history::Log;
use crate::record::idempotency::IdempotencyRecord;
use crate::record::in_force::{join_rewound, summaries_upto};
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::{ChangeKind, ChangeRun, Summary};
use crate::record::state::Counted;
use crate::record::transcript::Transcript;
use crate::{Conversation, NewMessage, RoleKind};

/// What a conversation is like without its newest events.
pub(crate) struct RewindPlan {
    /// The last seq that stays.
    pub(crate) upto_seq: u64,
    /// The newest event that is rewound. `upto_seq` if none is.
    pub(crate) to_seq: u64,
    /// Ranges in between that had been rewound before.
    earlier: Vec<(u64, u64)>,
    summaries: Vec<Summary>,
}

impl RewindPlan {
    /// Works out what is left if every event after `upto_seq` is rewound.
    pub(crate) fn plan(upto_seq: u64, counted: Counted, log: Log<'_>) -> Result<RewindPlan, Stopped> {
        let Conversation { last_seq, summaries: current, .. } = log.conversation;
        if upto_seq > *last_seq {
            let message = format!("to_seq {upto_seq} is after the last event ({last_seq})");
            return Err(Rejection::InvalidRange { message, covering: None }.into());
        }
        let is_lifted = |summary: &Summary| !summary.is_gap() && summary.to_seq > upto_seq;
        let summaries =
            if current.iter().any(is_lifted) { summaries_upto(upto_seq, log)? } else { current.clone() };
        Ok(RewindPlan::within(upto_seq, *last_seq, summaries, counted)?)
    }

    /// Whether any event is rewound.
    pub(crate) fn changes(&self) -> bool {
        self.upto_seq < self.to_seq
    }

    /// `summaries` are those that stay in force, with everything that was rewound before.
    fn within(
        upto_seq: u64,
        last_seq: u64,
        mut summaries: Vec<Summary>,
        counted: Counted,
    ) -> Result<RewindPlan, Rejection> {
        let around = |range: &&Summary| range.from_seq <= upto_seq && upto_seq < range.to_seq;
        if let Some(Summary { from_seq: from, to_seq: to, .. }) = summaries.iter().find(around) {
            let message = format!("to_seq {upto_seq} is in what was rewound before: {from} to {to}");
            return Err(Rejection::InvalidRange { message, covering: Some((*from, *to)) });
        }
        let to_seq = match summaries.last() {
            Some(last) if last.to_seq == last_seq => last.from_seq - 1,
            _ => last_seq,
        };
        if to_seq <= upto_seq {
            return Ok(RewindPlan { upto_seq, to_seq: upto_seq, earlier: Vec::new(), summaries });
        }
        let earlier = summaries.iter().filter(|range| upto_seq < range.from_seq && range.to_seq < to_seq);
        let earlier = earlier.map(|range| (range.from_seq, range.to_seq)).collect();
        summaries.retain(|summary| summary.to_seq <= upto_seq);
        summaries.push(Summary::gap(upto_seq + 1, last_seq));
        join_rewound(&mut summaries);
        // The last entry is the new rewound range, which `check_room` counts itself.
        check_room(&summaries[..summaries.len() - 1], 0..0, &[], counted)?;
        Ok(RewindPlan { upto_seq, to_seq, earlier, summaries })
    }
}

impl ChangeTo<'_> {
    /// Rewinds every event after `to_seq`. If there is none, only the key is remembered.
    pub(crate) fn rewind(
        &mut self,
        to_seq: i64,
        idempotency: Option<Idempotency>,
        counted: Counted,
    ) -> Result<Effects, Stopped> {
        if let Some(first) = self.applied_before(idempotency)? {
            return self.rewound_before(&first).map(Effects::of);
        }
        let entry = self.entry;
        entry.check_guard(Some(&*self.conversation))?;
        self.may_write(None)?;
        let upto_seq = self.last_seq_kept(to_seq, None)?;
        let rewound = self.plan_rewind(upto_seq, counted)?;
        self.check_no_reply(Some(upto_seq))?;
        let from_seq = rewound.upto_seq + 1;
        let to_seq = rewound.to_seq;
        let earlier = rewound.earlier.clone();
        let changes = rewound.changes();
        let with_range = |record| IdempotencyRecord { rewound: Some((from_seq, to_seq)), ..record };
        let remembered = self.remember(idempotency, 0, changes.into(), with_range)?;
        let full_changes = if changes { self.apply_rewind(rewound) } else { Vec::new() };
        let outcome = Outcome::Rewound { version: self.conversation.version(), from_seq, to_seq, earlier };
        Ok(Effects {
            changed: changes || remembered.put.is_some(),
            full_changes,
            idempotency_put: remembered.put.into_iter().collect(),
            idempotency_remove: remembered.remove,
            ..Effects::of(outcome)
        })
    }

    /// The last seq that a rewind to `to_seq` keeps. A negative one counts back from the newest event of
    /// the transcript. `next` is the first message that the command appends.
    pub(crate) fn last_seq_kept(&self, to_seq: i64, next: Option<&NewMessage>) -> Result<u64, Stopped> {
        let Ok(seq) = u64::try_from(to_seq) else {
            let Transcript { last_seq, skipped } = self.transcript_at(self.entry.command.guard.stopped_at)?;
            return Ok(skipped.before_newest(to_seq.unsigned_abs(), last_seq));
        };
        if self.rules().follows_copies() && self.conversation.has_relations() {
            self.current_seq(seq, next)
        } else {
            Ok(seq)
        }
    }

    /// The seq that a message has now, if an edit or a switch has given it another one since.
    ///
    /// Clients also replace an event by rewinding to its seq minus 1. After an edit, that number may also be
    /// the old seq of a copied message, so it is ambiguous. It is taken literally if the client requires a
    /// version, or replaces a user message with another.
    fn current_seq(&self, seq: u64, next: Option<&NewMessage>) -> Result<u64, Stopped> {
        let guard = &self.entry.command.guard;
        let transcript = self.transcript_at(guard.stopped_at)?;
        let has_next = transcript.contains(seq + 1);
        let names_version =
            guard.version.or(guard.transcript).is_some() || matches!(guard.one_of, Some(Revisions::These(_)));
        if has_next && names_version {
            return Ok(seq);
        }
        let current = self.log().relations()?.position_in(seq, &transcript);
        if current == seq || !has_next {
            return Ok(if transcript.contains(current) { current } else { seq });
        }
        if self.rules().replaces_user_message() && next.is_some_and(begins_turn) {
            let mut events = self.log().events();
            let replaced = events.get(seq + 1)?;
            // Check the role, because a redacted message has no side.
            if replaced.role == RoleKind::User && replaced.side() != Some(Side::Results) {
                return Ok(seq);
            }
        }
        let message = format!(
            "to_seq {seq} is an old seq of event {current}: rewind to that, or to {} to drop event {} and all after it",
            transcript.last_upto(seq),
            seq + 1
        );
        Err(Rejection::InvalidRange { message, covering: transcript.skipped.around(seq) }.into())
    }

    /// What a write rewinds if it keeps the events up to `upto_seq`. `None` if that is nothing.
    pub(crate) fn rewound_after(&self, upto_seq: Option<u64>) -> Result<Option<RewindPlan>, Stopped> {
        let rewound = upto_seq.map(|upto_seq| self.plan_rewind(upto_seq, Counted::Summaries));
        Ok(rewound.transpose()?.filter(RewindPlan::changes))
    }

    fn plan_rewind(&self, mut upto_seq: u64, counted: Counted) -> Result<RewindPlan, Stopped> {
        self.check_rewinds_none_queued()?;
        // A stopped reply that replaced its message may have extended the rewound range that ended here.
        if self.entry.command.guard.stopped_at.is_some() {
            upto_seq = self.log().transcript()?.skipped.at_or_before(upto_seq);
        }
        RewindPlan::plan(upto_seq, counted, self.log())
    }

    /// The outcome of a rewind that was applied before.
    fn rewound_before(&self, first: &IdempotencyRecord) -> Result<Outcome, Stopped> {
        let (from_seq, to_seq) = first.rewound.ok_or(Rejection::IdempotencyConflict)?;
        let before = Transcript::at(self.log(), first.version.saturating_sub(1))?.skipped;
        let earlier = before.ranges().iter().filter(|(from, to)| from_seq <= *from && *to < to_seq);
        let version = self.conversation.outer(first.version);
        Ok(Outcome::Rewound { version, from_seq, to_seq, earlier: earlier.copied().collect() })
    }

    pub(crate) fn apply_rewind(&mut self, rewound: RewindPlan) -> Vec<ChangeRun> {
        let RewindPlan { upto_seq, to_seq, summaries, .. } = rewound;
        self.conversation.summaries = summaries;
        self.conversation.go_on();
        self.conversation.calls.rewind_after(upto_seq);
        self.record(ChangeKind::Rewound { from_seq: upto_seq + 1, to_seq })
    }
}

/// Zigzag-encodes a seq that may be negative, so that values near 0 take few bytes: 0, -1, 1, -2 become 0, 1,
/// 2, 3.
pub(crate) fn encoded(seq: i64) -> u64 {
    ((seq << 1) ^ (seq >> 63)) as u64
}

pub(crate) fn decoded(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{Action, CompactRange, MAX_SUMMARIES, Restore, RestoredSummary, RestoredVersion};

    #[test]
    fn older_summaries_are_found_in_full_runs() {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append((0..20).map(text).collect()));
        let compact = |from, to| {
            let range = CompactRange { from: Some(from), to: Some(to) };
            Action::summarise(range, vec![text(1)], None, None)
        };
        real.apply(compact(2, 4));
        for n in 0..300 {
            real.apply(Action::PatchMetadata { patch: format!(r#"{{"n":{n}}}"#).into() });
        }
        assert!(real.current().full_change_runs() > 1);
        real.apply(compact(1, 9));
        let rewound = real.apply(Action::rewind(5, None));
        assert!(matches!(rewound, Outcome::Rewound { from_seq: 6, to_seq: 20, .. }), "{rewound:?}");
        let summaries = real.current().summaries().iter();
        let ranges = summaries.map(|summary| (summary.from_seq, summary.to_seq, summary.is_gap()));
        assert_eq!(ranges.collect::<Vec<_>>(), [(2, 4, false), (6, 20, true)]);
    }

    #[test]
    fn no_more_summaries_come_back_than_a_conversation_may_have() {
        let last_seq = MAX_SUMMARIES as u64 + 1;
        let summary = |from_seq, to_seq| {
            RestoredVersion::Change(ChangeKind::Compaction(RestoredSummary {
                from_seq,
                to_seq,
                inserted_at_ms: 1,
                replacement: vec![text(1)],
            }))
        };
        let events =
            RestoredVersion::Events { inserted_at_ms: 1, messages: vec![text(1); last_seq as usize] };
        let mut versions = vec![RestoredVersion::Change(ChangeKind::Created(Arc::default())), events];
        versions.extend((1..last_seq).map(|seq| summary(seq, seq)));
        versions.push(summary(1, last_seq));
        let mut real = Harness::new();
        real.apply(Action::Restore(Restore { versions, ..Restore::default() }));
        let rejected = Outcome::Rejected(Rejection::TooManySummaries);
        assert_eq!(real.apply(Action::rewind(-1, None).of_protocol_6()), rejected);
        let rewound = real.apply(Action::rewind(-2, None).of_protocol_6());
        assert!(matches!(rewound, Outcome::Rewound { .. }), "{rewound:?}");
        assert_eq!(real.current().summaries().len(), MAX_SUMMARIES);
    }

    #[test]
    fn seqs_near_zero_take_few_bytes() {
        assert_eq!([0, -1, 1, -2, 2].map(encoded), [0, 1, 2, 3, 4]);
        for seq in [0, 1, -1, 40, -300, i64::MAX, i64::MIN] {
            assert_eq!(decoded(encoded(seq)), seq);
        }
    }
}
