//! Taking back the newest events: they leave the window, and the log keeps them.
//!
//! The window is then as if they had never been said. The range that they were in stays a summary without
//! messages, so that what is appended later goes on from what is left. `in_force` says what becomes of other
//! summaries. Old changes are read only if one of them is lifted.

use super::apply::{ChangeTo, Effects, Stopped};
use super::compaction::has_room;
use super::outcome::{Outcome, Refusal};
use crate::record::in_force::{join_taken_back, summaries_upto};
use crate::record::runs::{ChangeKind, ChangeRun, History, Summary};
use crate::{Conversation, ConversationId};

/// What a conversation is like without its newest events.
pub(crate) struct Rewound {
    /// The last seq that stays.
    upto_seq: u64,
    /// The newest event that is taken back. `upto_seq` if none is.
    pub(crate) to_seq: u64,
    /// Ranges in between that had been taken back before.
    earlier: Vec<(u64, u64)>,
    summaries: Vec<Summary>,
}

impl Rewound {
    /// Works out what is left if every event after `to_seq` is taken back. A negative one counts back from
    /// the newest event that still stands.
    pub(crate) fn plan(
        to_seq: i64,
        conversation: &Conversation,
        id: &ConversationId,
        history: &dyn History,
    ) -> Result<Rewound, Stopped> {
        let Conversation { last_seq, summaries: current, .. } = conversation;
        let upto_seq = match u64::try_from(to_seq) {
            Ok(to_seq) => to_seq,
            Err(_) => match before_newest(to_seq.unsigned_abs(), *last_seq, current) {
                Some(seq) => seq,
                // The summary may cover events that were taken back before. They do not count.
                None => {
                    let taken_back = summaries_upto(0, conversation, id, history)?;
                    before_newest(to_seq.unsigned_abs(), *last_seq, &taken_back).unwrap_or(0)
                }
            },
        };
        if upto_seq > *last_seq {
            let message = format!("to_seq {upto_seq} is after the last event ({last_seq})");
            return Err(Refusal::InvalidRange { message, covering: None }.into());
        }
        let is_lifted = |summary: &Summary| !summary.is_taken_back() && summary.to_seq > upto_seq;
        let summaries = if current.iter().any(is_lifted) {
            summaries_upto(upto_seq, conversation, id, history)?
        } else {
            current.clone()
        };
        Ok(Rewound::within(upto_seq, *last_seq, summaries)?)
    }

    /// `summaries` are those that stay in force, with everything that was taken back before.
    fn within(upto_seq: u64, last_seq: u64, mut summaries: Vec<Summary>) -> Result<Rewound, Refusal> {
        let around = |range: &&Summary| range.from_seq <= upto_seq && upto_seq < range.to_seq;
        if let Some(Summary { from_seq: from, to_seq: to, .. }) = summaries.iter().find(around) {
            let message = format!("to_seq {upto_seq} is in what was taken back before: {from} to {to}");
            return Err(Refusal::InvalidRange { message, covering: Some((*from, *to)) });
        }
        let to_seq = match summaries.last() {
            Some(last) if last.to_seq == last_seq => last.from_seq - 1,
            _ => last_seq,
        };
        if to_seq <= upto_seq {
            return Ok(Rewound { upto_seq, to_seq: upto_seq, earlier: Vec::new(), summaries });
        }
        let earlier = summaries.iter().filter(|range| upto_seq < range.from_seq && range.to_seq < to_seq);
        let earlier = earlier.map(|range| (range.from_seq, range.to_seq)).collect();
        summaries.retain(|summary| summary.to_seq <= upto_seq);
        summaries.push(Summary::taken_back(upto_seq + 1, last_seq));
        join_taken_back(&mut summaries);
        // The last one is what is taken back now.
        if !has_room(&summaries[..summaries.len() - 1], 0..0, &[]) {
            return Err(Refusal::TooManySummaries);
        }
        Ok(Rewound { upto_seq, to_seq, earlier, summaries })
    }
}

/// The seq before the `n`th newest event that stands, or 0 if there are not as many. `None` if it is behind a
/// summary.
fn before_newest(n: u64, last_seq: u64, summaries: &[Summary]) -> Option<u64> {
    let (mut seq, mut left) = (last_seq, n);
    for summary in summaries.iter().rev() {
        let after_summary = seq.saturating_sub(summary.to_seq);
        if after_summary >= left {
            break;
        }
        if !summary.is_taken_back() {
            return None;
        }
        left -= after_summary;
        seq = summary.from_seq - 1;
    }
    Some(seq.saturating_sub(left))
}

impl ChangeTo<'_> {
    /// Takes back every event after `to_seq`. If there is none, nothing changes.
    pub(crate) fn rewind(&mut self, to_seq: i64) -> Result<Effects, Stopped> {
        self.may_write(None)?;
        let entry = self.entry;
        let rewound = Rewound::plan(to_seq, self.conversation, &entry.command.id, entry.outside)?;
        self.check_no_reply()?;
        let (from_seq, to_seq, earlier) = (rewound.upto_seq + 1, rewound.to_seq, rewound.earlier.clone());
        let changed = from_seq <= to_seq;
        let sealed_changes = if changed { self.take_back(rewound) } else { Vec::new() };
        let reply = Outcome::Rewound { version: self.conversation.version(), from_seq, to_seq, earlier };
        Ok(Effects { changed, sealed_changes, ..Effects::reply(reply) })
    }

    pub(crate) fn take_back(&mut self, rewound: Rewound) -> Vec<ChangeRun> {
        let Rewound { upto_seq, to_seq, summaries, .. } = rewound;
        self.conversation.summaries = summaries;
        self.conversation.calls.take_back_after(upto_seq);
        self.record(ChangeKind::Rewound { from_seq: upto_seq + 1, to_seq })
    }
}

/// A seq that may be negative, as a number that takes few bytes near 0: 0, -1, 1, -2 become 0, 1, 2, 3.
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
    use crate::{Action, CompactRange, MAX_SUMMARIES, Restore, RestoredVersion};

    #[test]
    fn older_summaries_are_found_in_sealed_runs() {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append((0..20).map(text).collect()));
        let compact = |from, to| {
            let range = CompactRange { from: Some(from), to: Some(to) };
            Action::Compact { range, replacement: vec![text(1)], if_version: None }
        };
        real.apply(compact(2, 4));
        for n in 0..300 {
            real.apply(Action::PatchMetadata { patch: format!(r#"{{"n":{n}}}"#).into() });
        }
        assert!(real.current().sealed_change_runs() > 1);
        real.apply(compact(1, 9));
        let rewound = real.apply(Action::Rewind { to_seq: 5 });
        assert!(matches!(rewound, Outcome::Rewound { from_seq: 6, to_seq: 20, .. }), "{rewound:?}");
        let summaries = real.current().summaries().iter();
        let ranges = summaries.map(|summary| (summary.from_seq, summary.to_seq, summary.is_taken_back()));
        assert_eq!(ranges.collect::<Vec<_>>(), [(2, 4, false), (6, 20, true)]);
    }

    #[test]
    fn no_more_summaries_come_back_than_a_conversation_may_have() {
        let last_seq = MAX_SUMMARIES as u64 + 1;
        let summary = |from_seq, to_seq| RestoredVersion::Compaction {
            from_seq,
            to_seq,
            inserted_at_ms: 1,
            replacement: vec![text(1)],
        };
        let events =
            RestoredVersion::Events { inserted_at_ms: 1, messages: vec![text(1); last_seq as usize] };
        let mut versions = vec![RestoredVersion::Created(Arc::default()), events];
        versions.extend((1..last_seq).map(|seq| summary(seq, seq)));
        versions.push(summary(1, last_seq));
        let mut real = Harness::new();
        real.apply(Action::Restore(Restore { versions, ..Restore::default() }));
        let refused = Outcome::Refused(Refusal::TooManySummaries);
        assert_eq!(real.apply(Action::Rewind { to_seq: -1 }), refused);
        let rewound = real.apply(Action::Rewind { to_seq: -2 });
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
