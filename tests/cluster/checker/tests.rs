//! Tests the checker: what it must reject, what it must accept, and that it ends.

use support::rng::Rng;

use super::linear::{Interval, Model, check as check_order};
use super::log_model::{Log, Step};
use super::{Final, check};
use crate::history::{Operation, Outcome, Request, Shown, Time};

fn at(called: Time, returned: Time, operation: Step) -> Interval<Step> {
    Interval { called, returned: Some(returned), operation }
}

fn open(called: Time, operation: Step) -> Interval<Step> {
    Interval { called, returned: None, operation }
}

fn append(first_seq: u64) -> Step {
    Step::Append { count: 1, first_seq: Some(first_seq), version: None }
}

fn no_response() -> Step {
    Step::Append { count: 1, first_seq: None, version: None }
}

fn read(version: u64) -> Step {
    Step::Read { version, last_seq: version }
}

const LOG: Log = Log { first_version: 0 };

fn is_linearizable(intervals: &[Interval<Step>]) -> bool {
    check_order(&LOG, intervals).is_ok()
}

#[test]
fn orders_in_sequence_and_overlapping_are_found() {
    assert!(is_linearizable(&[]));
    assert!(is_linearizable(&[at(0, 1, append(1)), at(2, 3, append(2)), at(4, 5, read(2))]));
    // The appends overlap: the later call took effect first, and the read happened between them.
    assert!(is_linearizable(&[at(0, 9, append(2)), at(1, 8, append(1)), at(2, 7, read(1))]));
}

#[test]
fn a_stale_read_is_rejected() {
    let stale = [at(0, 1, append(1)), at(2, 3, append(2)), at(4, 5, read(1))];
    let stuck = check_order(&LOG, &stale).unwrap_err();
    assert_eq!((stuck.linearized, stuck.candidates), (2, vec![2]));
}

#[test]
fn a_read_that_goes_back_is_rejected() {
    // Each response alone is valid during the append, but not in this order.
    assert!(!is_linearizable(&[at(0, 9, append(1)), at(1, 2, read(1)), at(3, 4, read(0))]));
    assert!(is_linearizable(&[at(0, 9, append(1)), at(1, 2, read(0)), at(3, 4, read(1))]));
}

#[test]
fn a_lost_append_is_rejected() {
    assert!(!is_linearizable(&[at(0, 1, append(1)), at(2, 3, read(0))]));
    assert!(!is_linearizable(&[at(0, 1, append(1)), at(2, 3, append(1))]));
}

#[test]
fn a_position_given_twice_is_rejected() {
    assert!(!is_linearizable(&[at(0, 9, append(1)), at(1, 8, append(1))]));
}

#[test]
fn an_append_without_a_response_may_happen_at_any_time_after_its_call() {
    assert!(is_linearizable(&[open(0, no_response()), at(5, 6, read(0))]));
    assert!(is_linearizable(&[open(0, no_response()), at(5, 6, read(1)), at(7, 8, append(2))]));
    assert!(is_linearizable(&[open(0, no_response()), at(1, 2, read(0)), at(5, 6, read(1))]));
    // But not before its call, and not twice.
    assert!(!is_linearizable(&[at(0, 1, read(1)), open(2, no_response())]));
    assert!(!is_linearizable(&[open(0, no_response()), at(1, 2, read(2))]));
}

#[test]
fn compactions_compare_and_set() {
    let compact = |if_version, version| Step::Cut { if_version, to_seq: 0, version };
    assert!(is_linearizable(&[
        at(0, 1, compact(0, Some(1))),
        at(2, 3, Step::Conflict { if_version: 0, version: 1 })
    ]));
    assert!(!is_linearizable(&[at(0, 1, compact(0, Some(1))), at(2, 3, compact(0, Some(1)))]));
    assert!(!is_linearizable(&[at(0, 1, Step::Conflict { if_version: 0, version: 0 })]));
    // Without a response, the compaction is applied if the version still matches.
    let bumped = Step::Read { version: 1, last_seq: 0 };
    assert!(is_linearizable(&[open(0, compact(0, None)), at(1, 2, bumped)]));
    assert!(is_linearizable(&[open(0, compact(0, None)), at(1, 2, append(1)), at(3, 4, read(1))]));
}

#[test]
fn windows_have_what_was_not_rewound() {
    let window = |version, seqs: &[u64]| Step::ReadWindow { version, seqs: seqs.into() };
    let rewind = |version| Step::Cut { if_version: 3, to_seq: 1, version };
    let three = Step::Append { count: 3, first_seq: Some(1), version: Some(3) };
    let after = |rewind, read| is_linearizable(&[at(0, 1, three.clone()), rewind, at(4, 5, read)]);
    let rewound = at(2, 3, rewind(Some(4)));
    assert!(after(rewound.clone(), window(4, &[1])));
    assert!(after(rewound.clone(), Step::Read { version: 4, last_seq: 3 }));
    assert!(!after(rewound.clone(), Step::Read { version: 4, last_seq: 1 }), "the log stays whole");
    assert!(!after(rewound.clone(), window(4, &[1, 2, 3])));
    assert!(!after(rewound, window(4, &[1, 2])), "all of it leaves together");
    // Without a response it has happened, or it has not.
    let no_response = open(2, rewind(None));
    assert!(after(no_response.clone(), window(4, &[1])));
    assert!(after(no_response.clone(), window(3, &[1, 2, 3])));
    assert!(!after(no_response, window(3, &[1])));
}

/// A valid history: the model runs each operation at a moment within its interval.
fn valid_history(seed: u64, operations: u64, overlap: u64) -> Vec<Interval<Step>> {
    let mut rng = Rng::new(seed);
    let mut state = LOG.initial();
    let mut intervals = Vec::new();
    for moment in 1..=operations {
        let if_version = state.version;
        let version = state.version;
        let last_seq = state.last_seq;
        let before = (moment * 1000).saturating_sub(rng.next_u64() % (overlap * 1000));
        let after = moment * 1000 + rng.next_u64() % (overlap * 1000);
        let step = match rng.below(7) {
            0 | 1 => Step::Append { count: 1, first_seq: Some(last_seq + 1), version: Some(version + 1) },
            2 => Step::Append { count: 3, first_seq: Some(last_seq + 1), version: None },
            3 => Step::Cut { if_version, to_seq: 0, version: Some(version + 1) },
            4 => Step::Cut { if_version, to_seq: last_seq.saturating_sub(1), version: Some(version + 1) },
            5 => Step::ReadWindow { version, seqs: state.window.clone() },
            _ => Step::Read { version, last_seq },
        };
        state = LOG.step(&state, &step).expect("the step is made for this state");
        intervals.push(at(before, after, step));
    }
    intervals
}

#[test]
fn long_valid_histories_pass() {
    for seed in 0..3 {
        assert!(is_linearizable(&valid_history(seed, 2_000, 16)), "seed {seed}");
    }
    assert!(is_linearizable(&valid_history(99, 20_000, 12)));
}

#[test]
fn one_wrong_response_in_a_long_history_is_found() {
    for seed in 0..20 {
        let mut intervals = valid_history(seed, 2_000, 8);
        let mut rng = Rng::new(seed);
        let victim = loop {
            let index = 100 + rng.below(1_800);
            if matches!(intervals[index].operation, Step::Read { .. }) {
                break index;
            }
        };
        // The read claims a state that was only true long before.
        intervals[victim].operation = read(1);
        assert!(!is_linearizable(&intervals), "seed {seed}");
    }
}

fn operation(called: Time, request: Request, outcome: Outcome) -> Operation {
    Operation {
        client: 0,
        conversation: 0,
        node: 0,
        called,
        returned: called + 1,
        request,
        outcome,
        attempts: 1,
    }
}

fn sent(called: Time, text: &str, outcome: Outcome) -> Operation {
    operation(called, Request::Append { key: text.into(), texts: vec![text.into()] }, outcome)
}

const TAIL: Request = Request::ReadTail { limit: 5 };

fn log(texts: &[&str]) -> Vec<(u64, String)> {
    (1..).zip(texts.iter().map(|text| (*text).to_owned())).collect()
}

fn end(texts: &[&str]) -> Final {
    Final::new(1_000, texts.len() as u64, texts.len() as u64, log(texts))
}

fn acknowledged(seq: u64) -> Outcome {
    Outcome::Appended { first_seq: seq, version: Some(seq) }
}

#[test]
fn a_sound_history_has_no_findings() {
    let history = [
        sent(0, "a", acknowledged(1)),
        sent(2, "b", Outcome::Unknown),
        sent(4, "c", Outcome::NotApplied),
        sent(6, "d", Outcome::Unknown),
        operation(8, TAIL, Outcome::SawTail(vec![(1, "a".into()), (2, "b".into())])),
        operation(10, Request::ReadLocal { min_version: None }, Outcome::Saw { version: 1, last_seq: 1 }),
    ];
    assert_eq!(check(&history, &[], &[end(&["a", "b"])]), Vec::<String>::new());
}

#[test]
fn a_read_sees_what_was_shown_elsewhere_before() {
    let saw =
        |called, request, seen| operation(called, request, Outcome::Saw { version: seen, last_seq: seen });
    let tail = |called, texts: &[&str]| operation(called, TAIL, Outcome::SawTail(log(texts)));
    let local = Request::ReadLocal { min_version: None };
    let streamed = |at| Shown { conversation: 0, at, version: 1, last_seq: 1 };
    let append = Operation { returned: 9, ..sent(0, "a", acknowledged(1)) };
    let findings = |reads: &[Operation], shown: &[Shown]| {
        let history: Vec<Operation> = [std::slice::from_ref(&append), reads].concat();
        check(&history, shown, &[end(&["a"])]).len()
    };
    // During the append, both responses are valid. Once a client was shown the event, only one is.
    for late in [saw(5, Request::Read, 0), tail(5, &[])] {
        let late = Operation { client: 1, ..late };
        assert_eq!(findings(&[saw(5, local.clone(), 1), late.clone()], &[streamed(6)]), 0);
        assert_eq!(findings(&[saw(2, local.clone(), 1), late.clone()], &[]), 1);
        assert_eq!(findings(&[late], &[streamed(4)]), 1);
    }
    assert_eq!(
        findings(&[saw(2, local.clone(), 1), saw(5, local, 0)], &[streamed(4)]),
        0,
        "it may be behind"
    );
}

#[test]
fn every_broken_guarantee_is_found() {
    let found = |history: &[Operation], texts: &[&str], word: &str| {
        let findings = check(history, &[], &[end(texts)]);
        assert!(findings.iter().any(|finding| finding.contains(word)), "no {word:?} in {findings:?}");
    };
    let a = sent(0, "a", acknowledged(1));
    found(std::slice::from_ref(&a), &[], "is at [None]");
    found(std::slice::from_ref(&a), &["a", "a"], "twice");
    found(std::slice::from_ref(&a), &["a", "x"], "nobody sent");
    found(&[a.clone(), sent(2, "b", Outcome::NotApplied)], &["a", "b"], "is at [Some(2)]");
    let batch = Request::Append { key: "k".into(), texts: vec!["a".into(), "b".into()] };
    found(&[operation(0, batch, Outcome::Unknown)], &["a"], "is at [Some(1), None]");
    let tail = operation(2, TAIL, Outcome::SawTail(vec![(1, "b".into())]));
    found(&[a.clone(), tail], &["a"], "where it is not");
    let old = operation(2, Request::Read, Outcome::Saw { version: 0, last_seq: 0 });
    found(&[a.clone(), old.clone()], &["a"], "is not between 1 and 1");
    found(&[a.clone(), old], &["a"], "not linearizable");
    let early = Request::ReadLocal { min_version: Some(1) };
    found(
        &[a, operation(2, early, Outcome::Saw { version: 0, last_seq: 0 })],
        &["a"],
        "is not between 1 and 1",
    );
    let mut hole = end(&["a"]);
    hole.events[0].0 = 2;
    assert!(check(&[], &[], &[hole])[0].contains("where 1 belongs"));
}

fn fork(called: Time, at_seq: u64, texts: &[&str]) -> Operation {
    operation(called, Request::Fork { id: "fork".into(), at_seq }, Outcome::Forked(log(texts)))
}

fn window(called: Time, version: u64, seqs: &[u64]) -> Operation {
    operation(called, Request::ReadWindow, Outcome::SawWindow { version, seqs: seqs.into() })
}

/// A sound history of two generations. The first ends at version 3. The second has the events `b` and `c`,
/// and ends at version 6.
fn two_generations() -> Vec<Operation> {
    let start_over = Request::StartOver { if_version: 3, log: log(&["a", "b"]) };
    let local = Request::ReadLocal { min_version: None };
    vec![
        sent(0, "a", acknowledged(1)),
        // The first attempt was applied in the first generation, the second one in the second generation.
        Operation {
            returned: 20,
            attempts: 2,
            ..sent(2, "b", Outcome::Appended { first_seq: 1, version: Some(5) })
        },
        operation(4, Request::Rewind { if_version: 2, to_seq: 1 }, Outcome::Changed { version: 3 }),
        window(6, 3, &[1]),
        fork(8, 2, &["a", "b"]),
        Operation { returned: 16, ..operation(10, start_over, Outcome::StartedOver { erased_at: 14 }) },
        operation(12, Request::Read, Outcome::Missing),
        // A node may be behind if it is asked for what it has itself.
        operation(18, local, Outcome::Saw { version: 3, last_seq: 2 }),
        sent(22, "c", Outcome::Appended { first_seq: 2, version: Some(6) }),
        window(24, 6, &[1, 2]),
        fork(26, 1, &["b"]),
    ]
}

#[test]
fn erasures_rewinds_and_forks_may_be_in_a_sound_history() {
    let end = Final::new(1_000, 6, 2, log(&["b", "c"]));
    assert_eq!(check(&two_generations(), &[], &[end]), Vec::<String>::new());
}

#[test]
fn what_erasures_rewinds_and_forks_must_not_do_is_found() {
    let found = |more: &[Operation], end: Final, word: &str| {
        let findings = check(&[two_generations().as_slice(), more].concat(), &[], &[end]);
        assert!(findings.iter().any(|finding| finding.contains(word)), "no {word:?} in {findings:?}");
    };
    let old = operation(30, Request::Read, Outcome::Saw { version: 3, last_seq: 2 });
    let old_tail = operation(30, TAIL, Outcome::SawTail(log(&["a", "b"])));
    let old_versions = sent(30, "d", Outcome::Appended { first_seq: 3, version: Some(3) });
    let missing = operation(30, Request::Read, Outcome::Missing);
    let lost = sent(5, "x", Outcome::Appended { first_seq: 3, version: Some(3) });
    for (wrong, word) in [
        (old, "shows what was erased before"),
        (old_tail, "where it is not"),
        (old_versions, "shows what was erased before"),
        (missing, "it was not being erased"),
        (lost, "is at [None]"),
        (window(7, 3, &[1, 2]), "not linearizable"),
        (fork(9, 1, &["c"]), "another beginning"),
        (fork(9, 2, &["a"]), "another beginning"),
        // Of the generation that was erased before.
        (fork(28, 1, &["a"]), "another beginning"),
    ] {
        found(&[wrong], Final::new(1_000, 6, 2, log(&["b", "c"])), word);
    }
    found(&[], Final::new(1_000, 7, 3, log(&["a", "b", "c"])), "\"a\", which nobody sent");
}
