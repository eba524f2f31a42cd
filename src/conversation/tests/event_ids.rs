//! Compares writes whose messages bring ids with a simple model: the list of all events, each with its id.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::Strategy;

use super::super::*;
use super::{FIRST_VERSIONS, Harness, append, put, text};

#[derive(Clone, Debug)]
enum Op {
    Write {
        messages: Vec<Option<EventId>>,
        key: Option<u8>,
        version_off_by: Option<u64>,
    },
    /// Appends messages without ids.
    Append(usize),
    /// Bounds in thousandths of the log.
    Compact {
        from: u64,
        to: u64,
        rewinds: bool,
    },
    /// Rewinds this many of the newest events.
    Rewind(i64),
    Tombstone,
}

/// A message with one of few ids, and mostly with the same content.
fn message() -> impl Strategy<Value = Option<EventId>> {
    let content = prop_oneof![6 => Just(1), 1 => Just(2)];
    let own = (0..9_u64, content).prop_map(|(id, content)| EventId { id, content });
    proptest::option::weighted(0.8, own)
}

fn op() -> impl Strategy<Value = Op> {
    let key = proptest::option::weighted(0.3, 0..4_u8);
    let version_off_by = proptest::option::weighted(0.2, 0..2_u64);
    prop_oneof![
        12 => (vec(message(), 0..7), key, version_off_by)
            .prop_map(|(messages, key, version_off_by)| Op::Write { messages, key, version_off_by }),
        2 => (1..90_usize).prop_map(Op::Append),
        4 => (0..1_000_u64, 0..1_000_u64, any::<bool>())
            .prop_map(|(from, to, rewinds)| Op::Compact { from, to, rewinds }),
        2 => (1..9_i64).prop_map(Op::Rewind),
    ]
}

#[derive(Default)]
struct Model {
    events: Vec<Option<EventId>>,
    /// The ranges that are rewound, as the conversation has them: other tests check these.
    rewound: Vec<(u64, u64)>,
    /// For each key: the messages of its request, the last seq before it, and the outcome.
    outcomes: BTreeMap<u8, (Vec<Option<EventId>>, u64, Written)>,
    is_closed: bool,
}

impl Model {
    /// The expected outcome of a write. `version` is that of the conversation before it.
    fn write(
        &mut self,
        messages: &[Option<EventId>],
        key: Option<u8>,
        version: u64,
        if_version: Option<u64>,
    ) -> Outcome {
        if let Some((request, last_seq, first)) = key.and_then(|key| self.outcomes.get(&key)) {
            if request != messages {
                return Outcome::Rejected(Rejection::IdempotencyConflict);
            }
            // What was there before the request may have been rewound and sent again since.
            let seqs = messages.iter().zip(&first.seqs).map(|(own, seq)| match own {
                Some(own) if seq <= last_seq => newest(&self.events, own.id).unwrap(),
                _ => *seq,
            });
            return self.written(seqs.collect(), first.version, true);
        }
        let mut events = self.events.clone();
        let mut seqs = Vec::new();
        for own in messages {
            let known = own.and_then(|own| newest(&events, own.id)).filter(|seq| !self.is_gap(*seq));
            match known {
                Some(seq) if events[seq as usize - 1] != *own => {
                    return Outcome::Rejected(Rejection::EventIdTaken { seq });
                }
                Some(seq) => seqs.push(seq),
                None => {
                    events.push(*own);
                    seqs.push(events.len() as u64);
                }
            }
        }
        let last_seq = self.events.len() as u64;
        let appended = events.len() as u64 - last_seq;
        if appended == 0 {
            return self.written(seqs, version, true);
        }
        if self.is_closed {
            return Outcome::Rejected(Rejection::Tombstoned);
        }
        if let Some(expected) = if_version.filter(|expected| *expected != version) {
            return Outcome::Rejected(Rejection::Conflict { expected, current: version });
        }
        self.events = events;
        let outcome = self.written(seqs, version + appended, false);
        if let (Some(key), Outcome::Written(written)) = (key, &outcome) {
            self.outcomes.insert(key, (messages.to_vec(), last_seq, written.clone()));
        }
        outcome
    }

    fn written(&self, seqs: Vec<u64>, version: u64, deduped: bool) -> Outcome {
        let token_counts = seqs.iter().map(|seq| tokens(self.events[*seq as usize - 1])).collect();
        Outcome::Written(Written { seqs, token_counts, version, created: false, deduped })
    }

    fn is_gap(&self, seq: u64) -> bool {
        self.rewound.iter().any(|(from, to)| (*from..=*to).contains(&seq))
    }

    /// The ids of all events that have one.
    fn event_ids(&self) -> Vec<(u64, EventId)> {
        (1..).zip(&self.events).filter_map(|(seq, own)| Some((seq, (*own)?))).collect()
    }
}

/// The seq of the newest event with this id.
fn newest(events: &[Option<EventId>], id: u64) -> Option<u64> {
    let position = events.iter().rposition(|event| event.is_some_and(|event| event.id == id))?;
    Some(position as u64 + 1)
}

/// The token count of a message, so that outcomes show which event they mean.
fn tokens(own: Option<EventId>) -> u32 {
    own.map_or(0, |own| own.content as u32)
}

fn write(messages: &[Option<EventId>], idempotency: Option<Idempotency>) -> Action {
    Action::Write(Box::new(Write {
        messages: messages.iter().map(|own| text(tokens(*own))).collect(),
        event_ids: messages.to_vec(),
        idempotency,
        ..Write::default()
    }))
}

fn run(real: &mut Harness, model: &mut Model, op: Op) {
    let has_conflict = |ids: &[Option<EventId>]| {
        ids.iter().flatten().any(|a| ids.iter().flatten().any(|b| a.id == b.id && a != b))
    };
    match op {
        // The API rejects these, so the current rules say nothing about them.
        Op::Write { messages, .. } if real.rules >= Rules::Protocol8 && has_conflict(&messages) => {}
        Op::Write { messages, key, version_off_by } => {
            let version = real.current().version();
            let if_version = version_off_by.map(|off_by| version + off_by);
            let request = u128::from(tool_digest(&format!("{messages:?}"))).to_le_bytes();
            let idempotency = key.map(|key| Idempotency { key: [key; 16], body: request });
            let guard = Guard { version: if_version, ..Guard::default() };
            let outcome = real.apply_if(guard, write(&messages, idempotency));
            assert_eq!(outcome, model.write(&messages, key, version, if_version));
        }
        Op::Append(count) => {
            if matches!(real.apply(append(vec![text(0); count])), Outcome::Appended { .. }) {
                model.events.resize(model.events.len() + count, None);
            }
        }
        Op::Compact { from, to, rewinds } => {
            let last_seq = model.events.len() as u64;
            let [from, to] = [from, to].map(|bound| last_seq * bound / 1_000 + 1);
            let range = CompactRange { from: Some(from), to: Some(to) };
            let replacement = if rewinds { Vec::new() } else { vec![text(1)] };
            real.apply(Action::summarise(range, replacement, None, None));
        }
        Op::Rewind(count) => drop(real.apply(Action::rewind(-count, None))),
        Op::Tombstone => {
            real.apply(Action::Tombstone);
            model.is_closed = true;
        }
    }
    let rewound = real.current().summaries().iter().filter(|summary| summary.is_gap());
    model.rewound = match real.rules {
        // A summary over a rewound message kept its ID taken.
        Rules::Protocol7 => rewound.map(|summary| (summary.from_seq, summary.to_seq)).collect(),
        _ => real.current().transcript_at(&real.id, &real.store, u64::MAX).unwrap().skipped.ranges().to_vec(),
    };
}

proptest! {
    #[test]
    fn an_id_stands_for_one_event(
        first_version in select(&FIRST_VERSIONS[..]), ops in vec(op(), 1..40), late in vec(op(), 0..6),
        rules in select(&[Rules::Protocol7, Rules::Protocol8, Rules::Protocol15, Rules::Protocol16][..]),
    ) {
        let mut real = Harness { rules, ..Harness::of_generation(first_version) };
        let mut model = Model::default();
        real.apply(put());
        for op in ops.into_iter().chain([Op::Tombstone]).chain(late) {
            run(&mut real, &mut model, op);
        }
        let expected = model.event_ids();
        assert_eq!(real.current().events_with_id(), expected.len() as u64);
        assert_eq!(real.store.event_ids(&real.id, 1..u64::MAX), Ok(expected));
    }
}

#[test]
fn restored_ids_are_known() {
    let mut restored = Harness::new();
    let piece = |event_ids: Vec<(u64, EventId)>| {
        let created = RestoredVersion::Change(ChangeKind::Created(Arc::default()));
        let events = RestoredVersion::Events { inserted_at_ms: 1, messages: vec![text(7), text(8)] };
        Action::Restore(Restore { versions: vec![created, events], event_ids, ..Restore::default() })
    };
    let own = |id, content| EventId { id, content };
    for misplaced in [vec![(0, own(1, 1))], vec![(3, own(1, 1))], vec![(2, own(1, 1)), (1, own(2, 1))]] {
        let rejected = restored.apply(piece(misplaced));
        assert!(matches!(rejected, Outcome::Rejected(Rejection::InvalidRange { .. })), "{rejected:?}");
    }
    let outcome = restored.apply(piece(vec![(1, own(1, EventId::ERASED)), (2, own(2, 5))]));
    assert_eq!(outcome, Outcome::Restored { version: 2 });

    let known = |seq: u64, tokens| {
        let seqs = vec![seq];
        let token_counts = vec![tokens];
        Outcome::Written(Written { seqs, token_counts, version: 2, created: false, deduped: true })
    };
    assert_eq!(
        restored.apply(write(&[Some(own(1, 99))], None)),
        known(1, 7),
        "any content matches the redacted one"
    );
    assert_eq!(restored.apply(write(&[Some(own(2, 5))], None)), known(2, 8));
    let taken = restored.apply(write(&[Some(own(2, 6))], None));
    assert_eq!(taken, Outcome::Rejected(Rejection::EventIdTaken { seq: 2 }));
}
