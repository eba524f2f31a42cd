//! Turns that outlive their worker against a plain model, among stops, queued messages and late results.

use proptest::collection::vec;
use proptest::prelude::proptest;
use proptest::sample::select;

use super::queue::{beginning, tool};
use super::{FIRST_VERSIONS, Harness, append, put, text};
use crate::*;

const ATTEMPTS: u32 = 3;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Op {
    /// Appends a user message with `due`, or queues it.
    Ask,
    /// Appends a user message that asks for nothing.
    Say,
    /// Appends a message of the assistant outside a reply.
    Staff,
    Stop,
    Claim,
    BeginWithResult,
    LateResult,
    End(Output),
    Fail,
    /// The worker is lost, with the complete stream of this output, if any.
    Abandon(Option<Output>),
    ExpireLease,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Output {
    Answer,
    Call,
}

/// Operations that continue a turn come more often, so that turns reach their last attempt.
fn ops() -> Vec<Op> {
    let rare = [Op::Say, Op::Staff, Op::Stop, Op::LateResult, Op::Fail, Op::End(Output::Answer)];
    let complete = [Output::Answer, Output::Call].map(|output| Op::Abandon(Some(output)));
    let frequent = [
        Op::Claim,
        Op::Claim,
        Op::BeginWithResult,
        Op::End(Output::Call),
        Op::Abandon(None),
        Op::ExpireLease,
    ];
    [&rare[..], &complete, &[Op::Ask; 3], &frequent, &frequent, &frequent].concat()
}

fn user() -> NewMessage {
    NewMessage { role: RoleKind::User, ..text(1) }
}

fn result(call: u64) -> NewMessage {
    tool("tool_result", ToolRef::Result(Some(call)))
}

pub(super) fn asking() -> Write {
    Write { messages: vec![user()], due: true, ..Write::default() }
}

pub(super) fn attempt(reply: &ReplyId, write: Option<Write>, tool_seconds: Option<u32>) -> Action {
    let Action::BeginReply(begin) = beginning(reply, write) else { unreachable!() };
    Action::BeginReply(Box::new(BeginReply {
        rescue: Some(Rescue { attempts: ATTEMPTS, tool_seconds }),
        ..*begin
    }))
}

fn holds(real: &mut Harness, version: u64) -> bool {
    let guard = Guard { transcript: Some(version), ..Guard::default() };
    !matches!(real.apply_if(guard, Action::PatchMetadata { patch: "{}".into() }), Outcome::Rejected(_))
}

struct OpenReply {
    info: ReplyInfo,
    is_over_call: bool,
    /// The version by which the turn was claimed.
    claimed: u64,
}

#[derive(Default)]
struct Model {
    tool_seconds: Option<u32>,
    reply: Option<OpenReply>,
    /// The call that holds the queue.
    call: Option<u64>,
    has_waiting: bool,
    has_joined: bool,
    is_asked: bool,
    is_leased: bool,
    has_failed: bool,
    losses: u32,
}

impl Model {
    fn is_held(&self) -> bool {
        self.reply.is_some() || self.call.is_some()
    }

    fn state(&self) -> Option<QueueState> {
        match self.reply {
            Some(_) => self.has_waiting.then_some(QueueState::AwaitsReply),
            None if self.is_asked || self.has_joined && !self.is_held() => Some(QueueState::Due),
            None if self.has_waiting => Some(QueueState::AwaitsResults),
            None => self.has_failed.then_some(QueueState::Failed),
        }
    }

    fn settle(&mut self) {
        self.is_asked = false;
        self.is_leased = false;
        self.has_failed = false;
        self.losses = 0;
    }

    fn join(&mut self) {
        if self.has_waiting && !self.is_held() {
            self.has_waiting = false;
            self.has_joined = true;
            if !self.is_asked {
                self.settle();
            }
        }
    }

    fn fail(&mut self) {
        self.is_leased = false;
        self.has_failed = true;
        self.call = None;
    }

    fn lose(&mut self) {
        self.losses += 1;
        self.is_leased = false;
        if self.losses < ATTEMPTS { self.is_asked = true } else { self.fail() }
    }

    fn begin(&mut self, real: &mut Harness, write: Option<Write>) {
        let claimed = real.current().version();
        let id = ReplyId::parse(&format!("r{}", real.index)).unwrap();
        let guard = Guard { transcript: Some(claimed), ..Guard::default() };
        let (Outcome::Replied { reply, .. } | Outcome::Begun { reply, .. }) =
            real.apply_if(guard, attempt(&id, write, self.tool_seconds))
        else {
            panic!("rejected")
        };
        let losses = self.losses;
        self.join();
        self.settle();
        self.losses = losses;
        self.reply = Some(OpenReply { info: *reply, is_over_call: self.call.is_some(), claimed });
    }

    /// Closes the open reply by the first step, and finishes it with this status and this output.
    fn finish(&mut self, real: &mut Harness, close: ReplyStep, status: ReplyStatus, output: Option<Output>) {
        let reply = self.reply.take().unwrap().info.id;
        let message = |output| match output {
            Output::Answer => text(1),
            Output::Call => tool("tool_call", ToolRef::Call(Some(*self.call.insert(real.index)))),
        };
        let events = Write { messages: Vec::from_iter(output.map(message)), ..Write::default() };
        for step in [close, ReplyStep::Finish { status, events, report: None }] {
            real.apply(Action::ChangeReply(Box::new(ChangeReply {
                reply: reply.clone(),
                begun: None,
                step,
            })));
        }
        self.has_joined = false;
    }

    fn step_in_reply(&mut self, real: &mut Harness, op: Op) {
        let Some(OpenReply { info, is_over_call, claimed }) = &self.reply else { return };
        let (is_over_call, claimed) = (*is_over_call, *claimed);
        let end = ReplyStep::End(EndReply {
            writer: info.writer,
            next: None,
            failed: false,
            events: None,
            note: None,
        });
        let before = real.current().version();
        match op {
            // No request can be made while a call is open, so such a reply has no output.
            Op::End(output) => {
                self.finish(real, end, ReplyStatus::Completed, Some(output).filter(|_| !is_over_call));
                if is_over_call || output == Output::Call {
                    self.is_leased = self.tool_seconds.is_some();
                } else {
                    self.settle();
                }
            }
            Op::Fail => {
                self.finish(real, end, ReplyStatus::Failed, None);
                self.fail();
            }
            Op::Stop => {
                self.finish(real, ReplyStep::Stop, ReplyStatus::Stopped, None);
                self.call = None;
                self.settle();
            }
            Op::Abandon(output) => {
                let output = output.filter(|_| !is_over_call);
                let status = output.map_or(ReplyStatus::Abandoned, |_| ReplyStatus::Completed);
                self.finish(real, ReplyStep::Abandon { heard: u64::MAX }, status, output);
                if output == Some(Output::Answer) {
                    self.settle()
                } else {
                    self.lose()
                }
                if self.is_asked && output.is_none() {
                    return assert!(self.has_waiting || holds(real, before), "a loss moves nothing");
                }
            }
            _ => return,
        }
        assert!(!holds(real, claimed), "a version is claimed once");
    }

    fn step_between_replies(&mut self, real: &mut Harness, op: Op) {
        let before = real.current().version();
        match (op, self.call) {
            (Op::Say, _) if !self.has_waiting => {
                real.apply(append(vec![user()]));
                self.call = None;
                if !(self.is_asked || self.is_leased || self.has_failed) {
                    self.settle();
                }
            }
            (Op::Staff, None) => {
                real.apply(append(vec![text(1)]));
                self.has_joined = false;
                self.settle();
            }
            (Op::Stop, _) => {
                real.apply(Action::StopTurn);
                assert!(!(self.is_asked || self.is_leased) || !holds(real, before), "a stop fences workers");
                self.call = None;
                self.settle();
            }
            (Op::Claim, _) if self.state() == Some(QueueState::Due) => self.begin(real, None),
            (Op::BeginWithResult, Some(call)) => {
                self.call = None;
                self.begin(real, Some(Write { messages: vec![result(call)], ..Write::default() }));
            }
            (Op::ExpireLease, _) => {
                let begun = real.current().lease().map_or(0, |lease| lease.begun);
                real.apply(Action::ExpireLease { begun: begun + 1 });
                assert_eq!(real.current().lease().is_some(), self.is_leased, "another lease has expired");
                real.apply(Action::ExpireLease { begun });
                if self.is_leased {
                    self.lose();
                    assert_eq!(holds(real, before), !self.has_failed, "only a failure fences a slow worker");
                }
            }
            _ => {}
        }
    }

    fn step(&mut self, real: &mut Harness, op: Op) {
        match (op, self.call) {
            (Op::Ask, _) if real.current().queued().len() == MAX_QUEUED => {}
            (Op::Ask, _) => {
                real.apply(Action::Write(Box::new(Write { queue: Some(0), ..asking() })));
                if self.is_held() {
                    self.has_waiting = true;
                } else {
                    self.settle();
                    self.is_asked = true;
                }
            }
            (Op::LateResult, Some(call)) => {
                real.apply(append(vec![result(call)]));
                self.call = None;
            }
            _ if self.reply.is_some() => self.step_in_reply(real, op),
            _ => self.step_between_replies(real, op),
        }
        self.join();
    }
}

/// Applies the operations, and compares the record with the model after each.
fn run(mut real: Harness, tool_seconds: Option<u32>, ops: &[Op]) -> Harness {
    let mut model = Model { tool_seconds, ..Model::default() };
    real.apply(put());
    for (at, op) in ops.iter().enumerate() {
        model.step(&mut real, *op);
        let record = real.current();
        let found = (record.queue_state(), record.losses(), record.lease().is_some());
        assert_eq!(found, (model.state(), model.losses, model.is_leased), "{:?}", &ops[..=at]);
        assert!(!model.is_leased || record.due().contains(&Due::Replies { at_ms: 0 }), "the leader times it");
    }
    real
}

proptest! {
    #[test]
    fn a_turn_is_owed_until_it_is_answered_stopped_or_failed(
        ops in vec(select(ops()), 0..80), has_lease: bool, is_later: bool,
    ) {
        run(Harness::of_generation(FIRST_VERSIONS[usize::from(is_later)]), has_lease.then_some(5), &ops);
    }
}

/// A record in each stage of a turn.
pub(super) fn in_each_stage() -> [(&'static str, Conversation); 5] {
    let lost = [Op::Ask, Op::Claim, Op::Abandon(None), Op::Claim];
    let after = |tool_seconds, ops: &[Op]| {
        run(Harness::new(), tool_seconds, &[&lost, ops].concat()).current().clone()
    };
    [
        ("conversation_due", after(None, &[Op::Abandon(None)])),
        ("conversation_in_attempt", after(Some(5), &[])),
        ("conversation_leased", after(Some(5), &[Op::End(Output::Call)])),
        ("conversation_paused", after(None, &[Op::End(Output::Call)])),
        ("conversation_failed", after(None, &[Op::Fail])),
    ]
}

#[test]
fn a_rewind_or_a_deletion_ends_an_obligation() {
    for action in [Action::rewind(-1, None), Action::Tombstone] {
        let mut real = run(Harness::new(), Some(5), &[Op::Ask, Op::Claim, Op::End(Output::Call)]);
        real.apply(action);
        assert_eq!(real.current().queue, None);
    }
}

#[test]
fn a_turn_ends_when_its_last_user_message_is_removed_or_redacted() {
    let removal = |seq| Action::RemoveRounds { from_seq: seq, to_seq: seq };
    let redaction = |seq| Action::Redact { seq, placeholder: user(), at_version: None, ends_summaries: true };
    let answered = [Op::Ask, Op::Claim, Op::End(Output::Answer)];
    for take_out in [removal, redaction] {
        for (before, seqs) in [(&[][..], [1, 2]), (&answered[..], [4, 3])] {
            let mut real = run(Harness::new(), None, &[before, &[Op::Ask, Op::Ask]].concat());
            for (seq, state) in seqs.into_iter().zip([Some(QueueState::Due), None]) {
                real.apply(take_out(seq));
                assert_eq!(real.current().queue_state(), state, "{:?}", take_out(seq));
            }
        }
        // A turn in a tool round goes on without an earlier message, and without a later one.
        let leased = [Op::Ask, Op::Claim, Op::End(Output::Call), Op::Say];
        for seq in [1, 5] {
            let mut real = run(Harness::new(), Some(5), &[&answered[..], &leased].concat());
            real.apply(take_out(seq));
            assert!(real.current().lease().is_some(), "{:?}", take_out(seq));
        }
    }
}

#[test]
fn a_begin_without_attempts_is_the_last_one() {
    let reply = ReplyId::parse("r").unwrap();
    for status in [ReplyStatus::Completed, ReplyStatus::Failed, ReplyStatus::Abandoned] {
        let mut real = run(Harness::new(), None, &[Op::Ask]);
        let listed = real.current().version();
        real.apply(beginning(&reply, None));
        for step in [ReplyStep::Stop, ReplyStep::Finish { status, events: Write::default(), report: None }] {
            real.apply(Action::ChangeReply(Box::new(ChangeReply {
                reply: reply.clone(),
                begun: None,
                step,
            })));
        }
        assert_eq!(real.current().queue, None, "{status:?}");
        assert_eq!(holds(&mut real, listed), status == ReplyStatus::Abandoned, "{status:?}");
    }
}

/// An adapter holds one reply for the whole turn, and appends the rounds itself.
#[test]
fn a_reply_that_answers_beside_its_chunks_adds_no_lease_and_no_version() {
    let mut real = Harness::new();
    let mut model = Model { tool_seconds: Some(5), ..Model::default() };
    real.apply(put());
    for op in [Op::Ask, Op::Claim, Op::End(Output::Call), Op::ExpireLease, Op::Claim, Op::LateResult] {
        model.step(&mut real, op);
    }
    real.apply(append(vec![text(1)]));
    let answered = real.current().version();
    model.finish(&mut real, ReplyStep::Stop, ReplyStatus::Completed, None);
    assert_eq!((real.current().version(), &real.current().queue), (answered, &None));
}
