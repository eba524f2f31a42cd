//! `since` and `if_transcript` against a plain model, across erasures, trims and full runs.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};

use super::{Harness, append, put, text};
use crate::*;

#[derive(Clone, Copy, Debug)]
enum Op {
    Say,
    Call,
    Notes(usize),
    Titles(usize),
    Summarise,
    Overflow,
    Rewind,
    Remove,
    Redact,
    Stop,
    Trim,
    Clear,
    Erase,
    /// Tries both preconditions with the version that lies this far back.
    Check(u64),
}

fn op() -> impl Strategy<Value = Op> {
    let rare = [Op::Summarise, Op::Overflow, Op::Rewind, Op::Remove, Op::Redact, Op::Clear, Op::Erase];
    prop_oneof![
        3 => Just(Op::Say),
        1 => Just(Op::Call),
        4 => (1..150_usize).prop_map(Op::Notes),
        2 => (1..150_usize).prop_map(Op::Titles),
        4 => proptest::sample::select(rare.to_vec()),
        2 => Just(Op::Stop),
        1 => Just(Op::Trim),
        6 => (0..4_u64).prop_map(Op::Check),
        6 => any::<u8>().prop_map(|back| Op::Check(u64::from(back) * 2)),
    ]
}

fn part(kind: &str, tool: ToolRef) -> NewMessage {
    let mut message = text(1);
    message.parts[0].kind = PartKind::new(kind).unwrap();
    message.parts[0].tool = tool;
    message
}

fn notes(count: usize) -> Action {
    append(vec![part("data-progress", ToolRef::None); count])
}

fn patch(json: String) -> Action {
    Action::PatchMetadata { patch: Bytes::from(json) }
}

fn transcript(version: u64) -> Guard {
    Guard { transcript: Some(version), ..Guard::default() }
}

/// Applies a command that changes nothing, and returns its rejection.
fn probe(real: &mut Harness, guard: Guard) -> Option<Rejection> {
    match real.apply_if(guard, patch("{}".into())) {
        Outcome::Rejected(rejection) => Some(rejection),
        _ => None,
    }
}

#[derive(Default)]
struct Model {
    /// `None` while the conversation is erased.
    first_version: Option<u64>,
    version: u64,
    /// The last versions that changed the transcript, and that took something out of it.
    changed: u64,
    rewritten: u64,
    /// The last version that redacted anything.
    redacted: u64,
    /// The seq of each event of the transcript, and whether it is a call. No call gets a result here.
    events: Vec<(u64, bool)>,
    /// The calls that were not rewound.
    calls: Vec<u64>,
    /// The versions at which a call was open.
    with_calls: BTreeSet<u64>,
}

impl Model {
    fn check(&self, real: &mut Harness, version: u64) {
        let erased = self.first_version.is_none_or(|first| version < first).then_some(Rejection::ErasedSince);
        assert_eq!(probe(real, Guard { since: Some(version), ..Guard::default() }), erased);
        let rewritten =
            version < self.rewritten || version < self.redacted && !self.with_calls.contains(&version);
        let moved_on = Rejection::MovedOn { current: self.version, rewritten };
        assert_eq!(probe(real, transcript(version)), erased.or((version < self.changed).then_some(moved_on)));
    }

    fn step(&mut self, real: &mut Harness, op: Op) {
        match op {
            Op::Check(back) => return self.check(real, self.version.saturating_sub(back)),
            Op::Clear | Op::Erase => {
                real.apply(Action::Erase);
                *self = Model { version: self.version, ..Model::default() };
                if matches!(op, Op::Erase) {
                    return;
                }
            }
            _ => {}
        }
        if self.first_version.is_none() {
            real.apply(put());
            self.first_version = Some(real.current().version());
        }
        let before = real.current().version();
        let last_seq = real.current().last_seq;
        let newest = CompactRange { from: Some(last_seq), to: Some(last_seq) };
        let actions = match op {
            Op::Say => vec![append(vec![text(1)])],
            Op::Call => vec![append(vec![part("tool_call", ToolRef::Call(Some(before)))])],
            Op::Notes(count) => vec![notes(count)],
            Op::Titles(count) => (0..count).map(|n| patch(format!(r#"{{"title":{n}}}"#))).collect(),
            Op::Summarise => vec![Action::summarise(CompactRange::default(), vec![text(1)], None, None)],
            Op::Overflow => vec![Action::Overflow { max_tokens: 1_000 + before }],
            Op::Rewind => vec![Action::rewind(-1, None)],
            Op::Remove => vec![Action::summarise(newest, Vec::new(), None, None)],
            Op::Redact => vec![Action::Redact {
                seq: last_seq,
                placeholder: text(0),
                at_version: None,
                ends_summaries: false,
            }],
            Op::Stop => vec![Action::StopTurn],
            Op::Trim => {
                real.conversation.as_mut().unwrap().mark_archived(real.index, before);
                real.trim(0, u64::MAX);
                Vec::new()
            }
            Op::Clear | Op::Erase | Op::Check(_) => Vec::new(),
        };
        actions.into_iter().for_each(|action| drop(real.apply(action)));
        self.version = real.current().version();
        for version in before + 1..=self.version {
            self.follow(op, version, last_seq + version - before);
        }
    }

    /// Follows one version that `op` has made. `seq` is the one after the last event before that version.
    fn follow(&mut self, op: Op, version: u64, seq: u64) {
        match op {
            Op::Say | Op::Notes(_) => self.events.push((seq, false)),
            Op::Call => {
                self.events.push((seq, true));
                self.calls.push(seq);
            }
            Op::Rewind => {
                self.events.pop();
                let kept = self.events.last().map_or(0, |(seq, _)| *seq);
                self.calls.retain(|call| *call <= kept);
                self.rewritten = version;
            }
            Op::Remove => {
                self.events.retain(|(other, _)| *other != seq - 1);
                self.rewritten = version;
            }
            Op::Redact if self.calls.contains(&(seq - 1)) => self.rewritten = version,
            Op::Redact => self.redacted = version,
            _ => {}
        }
        if matches!(op, Op::Say | Op::Call | Op::Stop | Op::Rewind | Op::Remove | Op::Redact) {
            self.changed = version;
        }
        // A round is searched only so far back.
        if self.events.iter().rev().take(4 * MAX_PENDING_CALLS).any(|(_, is_call)| *is_call) {
            self.with_calls.insert(version);
        }
    }
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(48))]
    #[test]
    fn preconditions_agree_with_a_plain_model(ops in vec(op(), 0..50)) {
        let mut real = Harness::new();
        let mut model = Model::default();
        ops.into_iter().for_each(|op| model.step(&mut real, op));
    }
}

#[test]
fn a_version_in_the_future_or_long_ago_counts_as_rewritten() {
    let mut real = Harness::new();
    real.apply(put());
    real.apply(notes(MAX_TRANSCRIPT_AGE as usize + 1));
    let current = real.current().version();
    for version in [0, current + 1] {
        let moved_on = Rejection::MovedOn { current, rewritten: true };
        assert_eq!(probe(&mut real, transcript(version)), Some(moved_on));
        assert_eq!(probe(&mut real, Guard { since: Some(version), ..Guard::default() }), None);
    }
    assert_eq!(probe(&mut real, transcript(1)), None);
}

#[test]
fn a_conversation_that_is_kept_for_its_forks_counts_as_erased() {
    let mut real = Harness::new();
    real.apply(put());
    real.apply(Action::Pin { fork: ForkRef::In(7), at_seq: 0 });
    real.apply(Action::Erase);
    assert!(real.current().is_hidden());
    let again = real.apply_if(Guard { since: Some(0), ..Guard::default() }, Action::Erase);
    assert_eq!(again, Outcome::Rejected(Rejection::ErasedSince));
}

#[test]
fn the_reply_that_a_write_has_stopped_does_not_fail_it() {
    let user = NewMessage { role: RoleKind::User, ..text(1) };
    let moved_on = Outcome::Rejected(Rejection::MovedOn { current: 2, rewritten: false });
    for (meanwhile, rejected) in [(notes(1), None), (append(vec![text(1)]), Some(moved_on))] {
        let mut real = Harness::new();
        let reply = ReplyId::parse("r").unwrap();
        real.apply(put());
        real.apply(super::queue::beginning(&reply, None));
        let events = Write { messages: vec![text(1)], ..Write::default() };
        for step in
            [ReplyStep::Stop, ReplyStep::Finish { status: ReplyStatus::Stopped, events, report: None }]
        {
            real.apply(Action::ChangeReply(Box::new(ChangeReply {
                reply: reply.clone(),
                begun: None,
                step,
            })));
        }
        real.apply(meanwhile);
        let guard = Guard { if_replying: IfReplying::Stop, stopped_at: Some(0), ..transcript(0) };
        let write = Write { messages: vec![user.clone()], ..Write::default() };
        let outcome = real.apply_if(guard, Action::Write(Box::new(write)));
        assert_eq!(Some(outcome).filter(|outcome| !matches!(outcome, Outcome::Written(_))), rejected);
    }
}
