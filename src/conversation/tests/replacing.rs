//! Writes that rewind: the decided cases, a model of the rules that old logs need, and the limits of rewinds.
//! `tests/api_edge/collisions.rs` checks the current rules as a user would.

use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::Strategy;

use super::{Harness, append, put, text};
use crate::*;

#[derive(Clone, Debug)]
enum Op {
    /// Stores messages with `replace`.
    Replace(Vec<EventId>),
    /// Replaces this many of the newest events by one message, under an idempotency key.
    Regenerate(usize, EventId),
    /// Sends an earlier request again.
    Retry(prop::sample::Index),
    Summarise,
    Redact(prop::sample::Index),
}

fn op() -> impl Strategy<Value = Op> {
    let message = || (0..8_u64, 1..5_u64).prop_map(|(id, content)| EventId { id, content });
    let batch = vec(message(), 1..4).prop_map(|mut messages| {
        messages.sort_by_key(|own| own.id);
        messages.dedup_by_key(|own| own.id);
        messages
    });
    prop_oneof![
        8 => batch.prop_map(Op::Replace),
        3 => (1..3_usize, message()).prop_map(|(count, own)| Op::Regenerate(count, own)),
        4 => any::<prop::sample::Index>().prop_map(Op::Retry),
        2 => Just(Op::Summarise),
        1 => any::<prop::sample::Index>().prop_map(Op::Redact),
    ]
}

#[derive(Default)]
struct Chat {
    log: Vec<EventId>,
    /// Positions in the log of what the user sees.
    shown: Vec<usize>,
}

impl Chat {
    fn position_of(&self, own: EventId) -> Option<usize> {
        self.shown.iter().position(|at| self.log[*at].id == own.id)
    }

    fn is_redacted(&self, own: EventId) -> bool {
        self.log.contains(&EventId { content: EventId::ERASED, ..own })
    }

    fn push(&mut self, own: EventId) {
        self.shown.push(self.log.len());
        self.log.push(own);
    }

    fn replace(&mut self, messages: &[EventId]) {
        let messages: Vec<EventId> = messages.iter().copied().filter(|own| !self.is_redacted(*own)).collect();
        let changed = messages.iter().filter(|own| !self.log.contains(own));
        let kept = changed.filter_map(|own| self.position_of(*own)).min().unwrap_or(self.shown.len());
        let is_appended = |own: &EventId| !self.log.contains(own) || self.position_of(*own) >= Some(kept);
        let appended: Vec<EventId> = messages.into_iter().filter(is_appended).collect();
        self.shown.truncate(kept);
        appended.into_iter().for_each(|own| self.push(own));
    }

    /// Changes nothing if another message that stays has the id.
    fn regenerate(&mut self, count: usize, own: EventId) {
        let kept = self.shown.len().saturating_sub(count);
        match self.position_of(own).filter(|at| *at < kept).map(|at| self.log[self.shown[at]]) {
            Some(known) if ![own.content, EventId::ERASED].contains(&known.content) => {}
            Some(_) => self.shown.truncate(kept),
            None => {
                self.shown.truncate(kept);
                self.push(own);
            }
        }
    }
}

fn write(messages: &[EventId]) -> Write {
    let event_ids = messages.iter().copied().map(Some).collect();
    Write { messages: vec![text(1); messages.len()], event_ids, ..Write::default() }
}

proptest! {
    #[test]
    fn writes_of_protocol_7_apply_as_they_did(ops in vec(op(), 1..60)) {
        let mut real = Harness { rules: Rules::Protocol7, ..Harness::new() };
        let mut chat = Chat::default();
        let mut sent = Vec::new();
        real.apply(put());
        for op in ops {
            let request = match op {
                Op::Replace(messages) => {
                    chat.replace(&messages);
                    Write { replace: true, ..write(&messages) }
                }
                Op::Regenerate(count, own) => {
                    chat.regenerate(count, own);
                    let key = u128::from(real.index).to_le_bytes();
                    let idempotency = Some(Idempotency { key, body: key });
                    Write { rewind_to: Some(-(count as i64)), idempotency, ..write(&[own]) }
                }
                Op::Retry(which) if !sent.is_empty() => {
                    let retried = real.apply(Action::Write(Box::new(Write::clone(which.get(&sent)))));
                    assert!(matches!(retried, Outcome::Written(Written { deduped: true, .. })), "{retried:?}");
                    continue;
                }
                Op::Summarise => {
                    let range = CompactRange::default();
                    let replacement = vec![text(1)];
                    real.apply(Action::summarise(range, replacement, None, None));
                    continue;
                }
                Op::Redact(which) if !chat.log.is_empty() => {
                    let at = which.index(chat.log.len());
                    real.apply(Action::Redact { seq: at as u64 + 1, placeholder: text(0), at_version: None, ends_summaries: false });
                    chat.log[at].content = EventId::ERASED;
                    continue;
                }
                Op::Retry(_) | Op::Redact(_) => continue,
            };
            if let Outcome::Written(_) = real.apply(Action::Write(Box::new(request.clone()))) {
                sent.push(request);
            }
            let log = real.store.event_ids(&real.id, 1..u64::MAX).unwrap();
            assert_eq!(log, Vec::from_iter((1..).zip(chat.log.iter().copied())));
            assert_eq!(real.transcript_seqs(), Vec::from_iter(chat.shown.iter().map(|at| *at as u64 + 1)));
        }
    }
}

#[test]
fn a_write_is_a_repetition_or_applied_as_a_whole_or_rejected() {
    let own = |id, content| EventId { id, content };
    let replacing = |ids: &[EventId]| Write { replace: true, ..write(ids) };
    let unkeyed = |to_seq, ids: &[EventId]| Write { rewind_to: Some(to_seq), ..replacing(ids) };
    let idempotency = Some(Idempotency { key: [1; 16], body: [1; 16] });
    let edit = |to_seq, ids: &[EventId]| Write { idempotency, ..unkeyed(to_seq, ids) };
    // Event 2 has replaced event 1. Event 3 was rewound. `None` means that the write is rejected.
    for (case, redacted, request, expected) in [
        ("late retry", None, replacing(&[own(1, 1)]), Some(vec![2, 4])),
        ("late retry of a rewound message", None, replacing(&[own(2, 1)]), Some(vec![2, 4])),
        ("outdated history", None, replacing(&[own(1, 1), own(9, 1)]), Some(vec![2, 4, 5])),
        ("history with a rewound message", None, replacing(&[own(2, 1), own(9, 1)]), Some(vec![2, 4, 5])),
        ("the same if nothing stays after it", None, replacing(&[own(2, 1), own(3, 2)]), Some(vec![2, 5, 6])),
        ("edit back to an earlier text", None, edit(1, &[own(1, 1)]), Some(vec![5])),
        ("the same without a key", None, unkeyed(1, &[own(1, 1)]), Some(vec![5])),
        ("back to a rewound reply", None, edit(3, &[own(2, 1)]), Some(vec![2, 5])),
        ("edit after an older revision was redacted", Some(1), edit(1, &[own(1, 3)]), Some(vec![5])),
        ("the same may be the redacted text", Some(1), replacing(&[own(1, 3)]), None),
        ("redacted message again", Some(2), replacing(&[own(1, 3)]), Some(vec![2, 4])),
        ("edit of a redacted message", Some(2), edit(1, &[own(1, 3)]), None),
    ] {
        let mut real = Harness::new();
        real.apply(put());
        for write in [replacing(&[own(1, 1)]), replacing(&[own(1, 2), own(2, 1)]), unkeyed(2, &[own(3, 1)])] {
            real.apply(Action::Write(Box::new(write)));
        }
        if let Some(seq) = redacted {
            real.apply(Action::Redact { seq, placeholder: text(0), at_version: None, ends_summaries: false });
        }
        let is_applied = matches!(real.apply(Action::Write(Box::new(request))), Outcome::Written(_));
        assert_eq!(is_applied.then(|| real.transcript_seqs()), expected, "{case}");
    }
}

#[test]
fn a_retry_rewinds_nothing_although_its_first_attempt_changed_nothing() {
    let mut real = Harness::new();
    real.apply(put());
    let message = write(&[EventId { id: 1, content: 1 }]);
    let idempotency = Some(Idempotency { key: [1; 16], body: [1; 16] });
    let regenerate = Action::Write(Box::new(Write { rewind_to: Some(1), idempotency, ..message.clone() }));
    for action in [Action::Write(Box::new(message)), regenerate.clone(), append(vec![text(1)]), regenerate] {
        real.apply(action);
    }
    assert_eq!(real.transcript_seqs(), [1, 2]);
}

#[test]
fn ids_show_a_retry_that_has_no_key() {
    let mut real = Harness::new();
    real.apply(put());
    let own = |id| EventId { id, content: 1 };
    let mut send = |rewind_to, ids: &[EventId]| {
        real.apply(Action::Write(Box::new(Write { rewind_to, ..write(ids) })));
        real.transcript_seqs()
    };
    send(None, &[own(1), own(2)]);
    assert_eq!(send(Some(0), &[own(1)]), [3], "the user message is sent again, for another reply");
    assert_eq!(send(None, &[own(3)]), [3, 4]);
    assert_eq!(send(Some(0), &[own(1)]), [3, 4], "a late retry");
    assert_eq!(send(Some(-1), &[own(4)]), [3, 5]);
    assert_eq!(send(Some(-1), &[own(4)]), [3, 5]);
}

#[test]
fn only_older_commands_count_rewinds_as_summaries() {
    let mut real = Harness::new();
    real.apply(put());
    let mut piece = Restore {
        versions: vec![RestoredVersion::Change(ChangeKind::Created(Arc::default()))],
        ..Restore::default()
    };
    for turn in 1..=MAX_SUMMARIES as u64 + 1 {
        real.apply(append(vec![text(1); 2]));
        if turn > MAX_SUMMARIES as u64 {
            assert_eq!(
                real.apply(Action::rewind(-1, None).of_protocol_6()),
                Outcome::Rejected(Rejection::TooManySummaries)
            );
        }
        let rewound = real.apply(Action::rewind(-1, None));
        assert!(matches!(rewound, Outcome::Rewound { .. }), "{rewound:?}");
        piece.versions.push(RestoredVersion::Events { inserted_at_ms: 1, messages: vec![text(1); 2] });
        piece
            .versions
            .push(RestoredVersion::Change(ChangeKind::Rewound { from_seq: 2 * turn, to_seq: 2 * turn }));
    }
    let mut restored = Harness::new();
    let as_in_old_logs = Restore { recorded: Some(Recorded::default()), ..piece.clone() };
    assert_eq!(
        restored.apply(Action::Restore(as_in_old_logs)),
        Outcome::Rejected(Rejection::TooManySummaries)
    );
    Replay::default().complete(&mut piece, &[]);
    restored.apply(Action::Restore(piece));
    assert_eq!(restored.transcript_seqs(), real.transcript_seqs());
}

#[test]
fn the_most_ranges_fit_into_the_smallest_segment() {
    let mut real = Harness::new();
    real.apply(put());
    let mut full = real.current().clone();
    full.summaries = (1..=MAX_RANGES as u64).map(|n| Summary::gap(20 * n, 20 * n)).collect();
    assert!(full.encode().len() < (1 << 20) - 2 * MAX_METADATA_BYTES);
    let room =
        |count| commands::compaction::check_room(&full.summaries[..count], 0..0, &[], Counted::Summaries);
    assert_eq!(room(MAX_RANGES - 1), Ok(()));
    assert!(room(MAX_RANGES).unwrap_err().to_string().contains("ranges are rewound"));
}
