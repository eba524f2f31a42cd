//! A fork equals a copy of the first events: immediately, while it is filled in, and after.

use crate::record::in_force;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, prop_oneof, proptest};
use proptest::sample::select;
use proptest::strategy::Strategy;

use super::super::*;
use super::{FIRST_VERSIONS, Harness, append, put, text, without_positions};

/// Messages that are appended together.
const BATCH: usize = 10;

/// Maximum number of events that are rewound in one step. Of the calls that are more than 500 events old, a
/// fork and a copy may know different ones. Without newer calls, the next result would be paired with another
/// one in the fork.
const REWOUND_MAX: u64 = 300;

const ALL: EventRange =
    EventRange { from_seq: 1, to_seq: u64::MAX, newest_first: true, limit: 1_000_000, limit_bytes: u64::MAX };

/// A change to earlier events.
#[derive(Clone, Copy, Debug)]
enum Amendment {
    Summed {
        from_seq: u64,
        to_seq: u64,
    },
    /// Everything after this is rewound.
    Rewound {
        upto_seq: u64,
    },
}

/// The message at `seq`. Every call has an id of its own. `back` says how far away the call of a result is.
fn message(seq: u64, which: u8, back: u64) -> NewMessage {
    let part =
        |kind, tool| PartMeta { kind: PartKind::new(kind).unwrap(), tokens: 9, marker_tokens: 3, tool };
    let (role, part) = match which {
        0 => (RoleKind::User, part("text", ToolRef::None)),
        1 => (RoleKind::System, part("text", ToolRef::None)),
        2 => (RoleKind::Other, part("tool_result", ToolRef::Result(Some(seq.saturating_sub(back))))),
        3 => (RoleKind::Other, part("tool_result", ToolRef::Result(None))),
        // There are always calls without a result.
        4..8 => (RoleKind::Other, part("tool_call", ToolRef::Call(Some(seq)))),
        _ => (RoleKind::Other, part("text", ToolRef::None)),
    };
    NewMessage {
        body: Bytes::from(format!("message {seq}")),
        token_count: 9,
        role,
        parts: vec![part],
        hints: Default::default(),
    }
}

fn summary(from_seq: u64) -> NewMessage {
    NewMessage { body: Bytes::from(format!("summary from {from_seq}")), ..text(5) }
}

/// Appends messages. Every other one has an id of its own.
fn say(chat: &mut Harness, messages: &[NewMessage]) {
    let first_seq = chat.current().last_seq() + 1;
    let own = |seq: u64| seq.is_multiple_of(2).then_some(EventId { id: seq, content: 1 });
    let event_ids = (first_seq..).map(own).take(messages.len()).collect();
    let write = Write { messages: messages.to_vec(), event_ids, ..Write::default() };
    let outcome = chat.apply(Action::Write(Box::new(write)));
    assert!(matches!(outcome, Outcome::Written(Written { deduped: false, .. })), "{outcome:?}");
}

/// Appends messages, and makes each change after its number of batches. Leaves out what concerns events after
/// `at_seq`. Returns the changes that were accepted.
fn repeat(
    chat: &mut Harness,
    messages: &[NewMessage],
    changes: &[(usize, Amendment)],
    at_seq: u64,
) -> Vec<(usize, Amendment)> {
    let mut accepted = Vec::new();
    for (batches, batch) in (1..).zip(messages.chunks(BATCH)) {
        chat.now_ms += 1_000;
        let left = (at_seq - chat.current().last_seq()).min(batch.len() as u64);
        if left > 0 {
            say(chat, &batch[..left as usize]);
        }
        let last_seq = chat.current().last_seq();
        for (_, change) in changes.iter().filter(|(after, _)| *after == batches) {
            let action = match *change {
                // A summary of what was rewound would hide that.
                Amendment::Summed { from_seq, to_seq }
                    if to_seq <= at_seq && !is_gap(chat, from_seq, to_seq) =>
                {
                    let range = CompactRange { from: Some(from_seq), to: Some(to_seq) };
                    Action::summarise(range, vec![summary(from_seq)], None, None)
                }
                // A fork at a rewound event gets the conversation as it was before that rewind.
                Amendment::Rewound { upto_seq } if upto_seq < at_seq && last_seq == at_seq => {
                    return accepted;
                }
                Amendment::Rewound { upto_seq }
                    if upto_seq < at_seq && last_seq <= upto_seq + REWOUND_MAX =>
                {
                    Action::rewind(upto_seq as i64, None)
                }
                _ => continue,
            };
            if !matches!(chat.apply(action), Outcome::Rejected(_)) {
                accepted.push((batches, *change));
            }
        }
    }
    accepted
}

/// Whether any of these events was rewound.
fn is_gap(chat: &Harness, from_seq: u64, to_seq: u64) -> bool {
    let mut ranges = chat.current().summaries().iter().filter(|summary| summary.is_gap());
    ranges.any(|range| range.from_seq <= to_seq && from_seq <= range.to_seq)
}

fn fork_of(source: &Harness, messages: &[NewMessage], at_seq: u64) -> Fork {
    let plan = source.current().plan_fork(&source.id, &source.store, at_seq).unwrap();
    let bodies = plan.summaries().iter().map(|(from_seq, _)| summary(*from_seq).body).collect();
    let calls: Vec<_> = plan.calls().iter().map(|(seq, _)| messages[*seq as usize - 1].clone()).collect();
    plan.finish(bodies, &calls)
}

/// Redacts a message of the source.
fn redact(source: &mut Harness, messages: &mut [NewMessage], seq: u64) {
    let said = &mut messages[seq as usize - 1];
    said.body = Bytes::from(format!("erased {seq}"));
    let outcome = source.apply(Action::Redact {
        seq,
        placeholder: said.clone(),
        at_version: None,
        ends_summaries: false,
    });
    assert!(matches!(outcome, Outcome::Redacted { .. }), "{outcome:?}");
}

/// What a fork with the first `at_seq` events lacks next.
fn next_part(source: &Harness, messages: &[NewMessage], at_seq: u64, uncopied: Uncopied) -> FillPart {
    let Uncopied { records_before, bodies_before, erased_after } = uncopied;
    if records_before > 1 {
        let first_seq = records_before - EVENT_RUN;
        let records = source.current().records(&source.id, &source.store, first_seq..records_before);
        return FillPart::Records(records.unwrap());
    }
    let redacted = source.current().next_erased(&source.id, &source.store, erased_after, at_seq);
    if let Some((version, seq)) = redacted.unwrap() {
        return FillPart::Redacted {
            version,
            seq,
            placeholder: messages[seq as usize - 1].clone(),
            ends_summaries: true,
        };
    }
    let first_seq = bodies_before.saturating_sub(150).max(1);
    let messages = &messages[first_seq as usize - 1..bodies_before as usize - 1];
    FillPart::Bodies { first_seq, bodies: messages.iter().map(|message| message.body.clone()).collect() }
}

/// Fills in a part, as two nodes do that both believe to be the leader. Returns what is missing then.
fn fill(fork: &mut Harness, source: &ForkSource, part: &FillPart) -> Uncopied {
    let fill = || Action::Fill(Fill { source: source.clone(), part: part.clone() });
    let outcome = fork.apply(fill());
    assert_eq!(fork.apply(fill()), outcome, "the second one changes nothing");
    let Outcome::Filled(uncopied) = outcome else { panic!("{outcome:?}") };
    uncopied
}

/// Checks that both have the same window and the same events. They count versions differently, and have
/// their bodies at other positions. A fork may not have its oldest records yet.
fn check_same(fork: &Harness, copy: &Harness, is_filled: bool) {
    let is_missing = |error: &HistoryError| !is_filled && *error == HistoryError::NotCopied;
    let of_content = |plan| WindowPlan { version: 0, ..without_positions(plan) };
    for budget_tokens in [None, Some(2_000), Some(90)] {
        let query = WindowQuery { budget_tokens, explain: true, ..WindowQuery::default() };
        match fork.window(&query) {
            Err(PlanError::History(error)) if is_missing(&error) => {}
            plan => assert_eq!(of_content(plan.unwrap()), of_content(copy.window(&query).unwrap())),
        }
    }
    let events = |chat: &Harness| {
        let mut events = plan_events(chat.current(), &chat.id, &chat.store, &ALL)?;
        events.iter_mut().for_each(|event| event.location.forget_position());
        Ok::<_, HistoryError>(events)
    };
    match events(fork) {
        Err(error) if is_missing(&error) => {}
        all => assert_eq!(all, events(copy)),
    }
    let [ours, theirs] = [fork, copy].map(|chat| chat.current().describe());
    assert_eq!((&ours.metadata, &ours.policy), (&theirs.metadata, &theirs.policy));
    assert_eq!((ours.token_budget, ours.last_seq), (theirs.token_budget, theirs.last_seq));
    if is_filled {
        let [ours, theirs] = [fork, copy].map(|chat| chat.store.event_ids(&chat.id, 1..u64::MAX).unwrap());
        assert_eq!(ours, theirs);
        assert_eq!(fork.current().events_with_id(), ours.len() as u64);
    }
}

fn created(first_version: u64) -> Harness {
    let mut chat = Harness::of_generation(first_version);
    let metadata = Some(Bytes::from_static(br#"{"user":"u1"}"#));
    chat.apply(Action::Put(Put { token_budget: Some(5_000), metadata, ..Put::default() }));
    chat
}

fn id(name: &str) -> ConversationId {
    ConversationId::parse(name).unwrap()
}

fn change() -> impl Strategy<Value = Amendment> {
    prop_oneof![
        3 => (1..900u64, 0..300u64)
            .prop_map(|(from_seq, more)| Amendment::Summed { from_seq, to_seq: from_seq + more }),
        1 => (0..900u64).prop_map(|upto_seq| Amendment::Rewound { upto_seq }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn a_fork_equals_a_copy(
        said in vec((0..12u8, 0..9u64), 1..900), more in vec((0..12u8, 0..9u64), 1..200),
        changes in vec((1..90usize, change()), 0..8), at in 0..=1_000u64,
        mut redacted in vec(0..1_000u64, 0..4), first_version in select(&FIRST_VERSIONS[..]), has_id: bool,
    ) {
        let messages = (1..).zip(&said).map(|(seq, (which, back))| message(seq, *which, *back));
        let mut messages: Vec<_> = messages.collect();
        let mut source = created(first_version);
        let changes = repeat(&mut source, &messages, &changes, u64::MAX);
        let at_seq = messages.len() as u64 * at / 1_000;
        let mut copy = created(0);
        repeat(&mut copy, &messages, &changes, at_seq);

        let mut begun = fork_of(&source, &messages, at_seq);
        let reference = |pin| SourceRef::Pin { group: 7, first_pin: 20, pin };
        if !has_id {
            begun.source.reference = reference(30);
        }
        let from = begun.source.clone();
        let mut fork = Harness { id: id("fork"), now_ms: source.now_ms, ..Harness::of_generation(first_version) };
        let outcome = fork.apply(Action::Fork(Box::new(begun.clone())));
        assert!(matches!(outcome, Outcome::Settled { created: true, .. }), "{outcome:?}");
        if !has_id {
            begun.source.reference = reference(31);
        }
        let again = fork.apply(Action::Fork(Box::new(begun)));
        assert!(matches!(again, Outcome::Settled { created: false, changed: false, .. }), "{again:?}");
        check_same(&fork, &copy, false);

        // It grows while it is filled in.
        let more = (at_seq + 1..).zip(&more).map(|(seq, (which, back))| message(seq, *which, *back));
        let mut more = more.collect::<Vec<_>>().into_iter();
        fork.now_ms = source.now_ms + 1;
        copy.now_ms = source.now_ms + 1;
        let mut uncopied = fill(&mut fork, &from, &FillPart::Nothing);
        loop {
            let next: Vec<_> = more.by_ref().take(50).collect();
            if !next.is_empty() {
                for chat in [&mut fork, &mut copy] {
                    let outcome = chat.apply(append(next.clone()));
                    assert!(matches!(outcome, Outcome::Appended { .. }), "{outcome:?}");
                }
            }
            check_same(&fork, &copy, uncopied.records_before == 1);
            if uncopied == Uncopied::NOTHING {
                break;
            }
            if uncopied.records_before == 1 {
                for at in redacted.drain(..) {
                    redact(&mut source, &mut messages, 1 + at * (said.len() as u64 - 1) / 1_000);
                }
            }
            let part = next_part(&source, &messages, at_seq, uncopied);
            if let FillPart::Redacted { seq, placeholder, .. } = &part {
                let placeholder = placeholder.clone();
                copy.apply(Action::Redact { seq: *seq, placeholder, at_version: None, ends_summaries: true });
            }
            uncopied = fill(&mut fork, &from, &part);
        }
        let events = plan_events(fork.current(), &fork.id, &fork.store, &ALL).unwrap();
        assert!(events.iter().all(|event| event.location.is_local()));
        assert!(fork.current().copied_from().is_none());
        assert_eq!(fork.current().was_fork_of(source.id.digest(), at_seq), has_id);
        let lookup_keys = if has_id { Vec::new() } else { vec![Due::Fork { group: 7, pin: 30 }] };
        assert_eq!(fork.current().due().into_iter().collect::<Vec<_>>(), lookup_keys);
    }
}

/// A conversation with this number of events, and its messages.
fn long(events: u64) -> (Harness, Vec<NewMessage>) {
    let messages: Vec<_> = (1..=events).map(|seq| message(seq, 0, 0)).collect();
    let mut source = created(0);
    repeat(&mut source, &messages, &[], u64::MAX);
    (source, messages)
}

#[test]
fn the_window_of_a_long_fork_is_available_immediately() {
    let (source, messages) = long(3_000);
    let mut fork = Harness { id: id("fork"), ..Harness::new() };
    fork.apply(Action::Fork(Box::new(fork_of(&source, &messages, 2_900))));
    assert_eq!(
        fork.window(&WindowQuery::default()).unwrap().messages.last().map(|last| last.seq),
        Some(2_900)
    );
    let uncopied = fill(&mut fork, &fork_of(&source, &messages, 2_900).source, &FillPart::Nothing);
    assert!(uncopied.records_before > 2_000 && uncopied.bodies_before == 2_901, "{uncopied:?}");
}

/// A summary has covered it before the fork, and is lifted after.
#[test]
fn what_was_rewound_does_not_return_in_a_fork() {
    let messages: Vec<_> = (1..=30).map(|seq| message(seq, 0, 0)).collect();
    let mut source = created(0);
    repeat(&mut source, &messages, &[(2, Amendment::Rewound { upto_seq: 15 })], u64::MAX);
    let range = CompactRange { from: Some(1), to: Some(25) };
    let compacted = source.apply(Action::summarise(range, vec![summary(1)], None, None));
    assert!(matches!(compacted, Outcome::Compacted { .. }), "{compacted:?}");
    let mut fork = Harness { id: id("fork"), now_ms: source.now_ms, ..Harness::new() };
    fork.apply(Action::Fork(Box::new(fork_of(&source, &messages, 30))));
    for chat in [&mut source, &mut fork] {
        let rewound = chat.apply(Action::rewind(22, None));
        assert!(matches!(rewound, Outcome::Rewound { from_seq: 23, to_seq: 30, .. }), "{rewound:?}");
    }
    check_same(&fork, &source, true);
}

/// Appends events, and after each makes the change that `changes` has for it, if the rules allow that.
fn amended(changes: &[(u8, u64, u64)]) -> (Harness, Vec<NewMessage>) {
    let mut chat = created(0);
    let mut messages = Vec::new();
    for (last_seq, &(which, back, length)) in (1..).zip(changes) {
        messages.push(message(last_seq, 0, 0));
        chat.apply(append(messages[messages.len() - 1..].to_vec()));
        let to_seq = last_seq.saturating_sub(back).max(1);
        let from_seq = to_seq.saturating_sub(length).max(1);
        let range = CompactRange { from: Some(from_seq), to: Some(to_seq) };
        chat.apply(match which {
            0..3 => Action::summarise(range, vec![text(last_seq as u32)], None, None),
            3 => Action::summarise(range, Vec::new(), None, None),
            4..6 => Action::rewind(to_seq as i64 - 1, None),
            _ => continue,
        });
    }
    (chat, messages)
}

fn forked(source: &Harness, messages: &[NewMessage], at_seq: u64) -> Harness {
    let mut fork = Harness { id: id("fork"), now_ms: source.now_ms, ..Harness::new() };
    fork.apply(Action::Fork(Box::new(fork_of(source, messages, at_seq))));
    fork
}

/// The summaries in force, each with the token count by which it is told from others.
fn in_force(chat: &Harness, upto_seq: u64) -> Vec<(u64, u64, Option<u32>)> {
    let summaries = in_force::summaries_upto(upto_seq, chat.log()).unwrap();
    let shown = summaries.iter().filter(|summary| summary.from_seq <= upto_seq);
    let tokens = |summary: &Summary| summary.replacement.first().map(|meta| meta.token_count);
    shown.map(|summary| (summary.from_seq, summary.to_seq.min(upto_seq), tokens(summary))).collect()
}

proptest! {
    #[test]
    fn a_rewind_uncovers_the_same_in_source_and_forks(
        changes in vec((0..9u8, 0..3u64, prop_oneof![0..4u64, 0..60u64]), 1..60), at in 0..=100u64,
    ) {
        let (source, messages) = amended(&changes);
        // A fork at a rewound event gets another branch.
        let rewound = source.current().transcript_at(&source.id, &source.store, u64::MAX).unwrap().skipped;
        let [at_seq, last_seq] = [at, 100].map(|at| rewound.at_or_before(messages.len() as u64 * at / 100));
        let fork = forked(&source, &messages, last_seq);
        let of_fork = forked(&fork, &messages, at_seq);
        for upto_seq in 0..=at_seq {
            let expected = in_force(&source, upto_seq);
            assert_eq!([in_force(&fork, upto_seq), in_force(&of_fork, upto_seq)], [expected.clone(), expected]);
        }
        let from_history = in_force::summaries_upto(at_seq, of_fork.log());
        assert_eq!(of_fork.current().summaries(), from_history.unwrap());
    }
}

#[test]
fn a_fork_inherits_only_the_newest_superseded_summaries() {
    let (mut source, mut messages) = long(9);
    for to in 1..=6 {
        let replacement = vec![NewMessage { body: vec![b'x'; 300 << 10].into(), ..text(1) }];
        let range = CompactRange { from: Some(1), to: Some(to) };
        source.apply(Action::summarise(range, replacement, None, None));
    }
    let inherited = |source: &Harness, messages: &[NewMessage]| -> Vec<u64> {
        fork_of(source, messages, 9).superseded.iter().map(|summary| summary.to_seq).collect()
    };
    assert_eq!(inherited(&source, &messages), [3, 4, 5]);
    redact(&mut source, &mut messages, 4);
    assert_eq!(inherited(&source, &messages), [3], "the others may repeat what was redacted");
}

#[test]
fn a_fork_of_a_fork_takes_no_superseded_summary_of_a_redacted_message() {
    let summarise = |chat: &mut Harness, from, to| {
        let range = CompactRange { from: Some(from), to: Some(to) };
        chat.apply(Action::summarise(range, vec![summary(from)], None, None));
    };
    let (mut source, mut messages) = long(9);
    summarise(&mut source, 1, 2);
    summarise(&mut source, 3, 4);
    messages[0].parts[0].kind = PartKind::new(crate::REDACTED_PART).unwrap();
    redact(&mut source, &mut messages, 1);
    let mut fork = forked(&source, &messages, 9);
    summarise(&mut fork, 1, 6);
    let superseded = fork_of(&fork, &messages, 9).superseded;
    assert_eq!(Vec::from_iter(superseded.iter().map(|summary| summary.from_seq)), [3]);
}

#[test]
fn the_source_of_an_erased_fork_learns_of_it() {
    let (source, messages) = long(20);
    let mut fork = Harness { id: id("fork"), ..Harness::new() };
    let begun = fork_of(&source, &messages, 15);
    let part = || Action::Fill(Fill { source: begun.source.clone(), part: FillPart::Nothing });
    fork.apply(Action::Fork(Box::new(begun.clone())));
    let erased = fork.apply(Action::Erase);
    assert!(matches!(erased, Outcome::Erased { .. }) && fork.current().is_hidden());
    assert_eq!(fork.apply(append(vec![text(1)])), Outcome::Rejected(Rejection::NotFound));
    assert_eq!(fork.apply(part()), Outcome::Filled(Uncopied::NOTHING), "nothing more is wanted");
    assert!(fork.conversation.is_none());
    assert_eq!(fork.apply(part()), Outcome::Rejected(Rejection::NotFound));
    assert_eq!(fork.apply(Action::Erase), erased);
}

/// Otherwise the pin of the new one would end before that exists.
#[test]
fn an_erased_fork_does_not_pass_for_a_new_one() {
    let (source, messages) = long(20);
    let mut fork = Harness { id: id("fork"), ..Harness::new() };
    let begun = fork_of(&source, &messages, 15);
    let from = begun.source.clone();
    fork.apply(Action::Fork(Box::new(begun)));
    let mut uncopied = fill(&mut fork, &from, &FillPart::Nothing);
    while uncopied != Uncopied::NOTHING {
        uncopied = fill(&mut fork, &from, &next_part(&source, &messages, 15, uncopied));
    }
    let pinned = fork.apply(Action::Pin { fork: ForkRef::In(7), at_seq: 15 });
    assert!(matches!(pinned, Outcome::Pinned { .. }), "{pinned:?}");
    fork.apply(Action::Erase);
    assert!(fork.current().is_hidden(), "it stays for its own fork");
    let asked = Action::Fill(Fill { source: from, part: FillPart::Nothing });
    assert_eq!(fork.apply(asked), Outcome::Rejected(Rejection::NotFound));
}

/// The event with that id may be among those that come later.
#[test]
fn a_message_with_an_id_waits_for_the_records() {
    let (source, messages) = long(900);
    let mut fork = Harness { id: id("fork"), ..Harness::new() };
    let begun = fork_of(&source, &messages, 900);
    let from = begun.source.clone();
    fork.apply(Action::Fork(Box::new(begun)));
    let write = |seq| {
        let event_ids = vec![Some(EventId { id: seq, content: 1 })];
        Action::Write(Box::new(Write { messages: vec![text(1)], event_ids, ..Write::default() }))
    };
    let seqs = |outcome| match outcome {
        Outcome::Written(written) => written.seqs,
        outcome => panic!("{outcome:?}"),
    };
    assert_eq!(seqs(fork.apply(write(800))), [800]);
    assert_eq!(fork.apply(write(100)), Outcome::Rejected(Rejection::BeingCopied));
    let mut uncopied = fill(&mut fork, &from, &FillPart::Nothing);
    while uncopied.records_before > 1 {
        uncopied = fill(&mut fork, &from, &next_part(&source, &messages, 900, uncopied));
    }
    assert_eq!(seqs(fork.apply(write(100))), [100]);
    assert_eq!(seqs(fork.apply(write(1_000))), [901]);
}

#[test]
fn a_redaction_in_the_source_during_the_copy_reaches_the_fork() {
    let (mut source, mut messages) = long(900);
    let mut fork = Harness { id: id("fork"), ..Harness::new() };
    redact(&mut source, &mut messages, 7);
    source.apply(Action::summarise(CompactRange { from: Some(1), to: Some(6) }, vec![text(1)], None, None));
    let begun = fork_of(&source, &messages, 800);
    let from = begun.source.clone();
    fork.apply(Action::Fork(Box::new(begun)));
    assert_eq!(fork.current().summaries().len(), 1);
    // The fork does not have the record of the first one yet, and the last one is none of its events.
    for seq in [5, 700, 850] {
        redact(&mut source, &mut messages, seq);
    }
    let again = Action::Redact { seq: 700, placeholder: text(0), at_version: None, ends_summaries: false };
    assert_eq!(fork.apply(again.clone()), Outcome::Rejected(Rejection::BeingCopied));
    let version = fork.current().version();
    let mut uncopied = fill(&mut fork, &from, &FillPart::Nothing);
    while uncopied != Uncopied::NOTHING {
        uncopied = fill(&mut fork, &from, &next_part(&source, &messages, 800, uncopied));
    }
    let changes = changes_after(fork.current(), &fork.id, &fork.store, version, 9, u64::MAX).unwrap();
    let redacted = [(version + 1, 5), (version + 2, 700)];
    assert_eq!(changes, redacted.map(|(version, seq)| StreamedVersion::Redacted { version, seq }));
    let events = plan_events(fork.current(), &fork.id, &fork.store, &ALL).unwrap();
    assert!(events.iter().all(|event| event.location.is_of(&messages[event.seq as usize - 1].body)));
    assert!(events.len() == 800 && events.iter().all(|event| event.location.is_local()));
    assert!(fork.current().summaries().is_empty(), "the summary may repeat event 5");
    assert!(matches!(fork.apply(again), Outcome::Redacted { .. }));
}

#[test]
fn a_fork_takes_nothing_that_does_not_belong_to_it() {
    let (source, messages) = long(20);
    let mut fork = Harness { id: id("fork"), ..Harness::new() };
    let begun = fork_of(&source, &messages, 15);
    let from = begun.source.clone();
    fork.apply(Action::Fork(Box::new(begun)));
    let taken = Outcome::Rejected(Rejection::ConversationExists);
    assert_eq!(fork.apply(Action::Fork(Box::new(fork_of(&source, &messages, 14)))), taken);
    let of_other = Fill { source: ForkSource { at_seq: 14, ..from.clone() }, part: FillPart::Nothing };
    assert_eq!(fork.apply(Action::Fill(of_other)), taken);
    let uncopied = fill(&mut fork, &from, &FillPart::Nothing);
    for (first_seq, count) in [(1, 14), (2, 15), (1, 0)] {
        let part = FillPart::Bodies { first_seq, bodies: vec![Bytes::new(); count] };
        assert_eq!(fill(&mut fork, &from, &part), uncopied, "it does not come next");
    }
    let mut other = Harness::new();
    other.apply(put());
    assert_eq!(other.apply(Action::Fork(Box::new(fork_of(&source, &messages, 15)))), taken);
}
