//! Queued messages against a plain model, among replies, tool calls, withdrawals and retries.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_assert_eq, prop_oneof, proptest};

use super::{FIRST_VERSIONS, Harness, append, put, text};
use crate::*;

#[derive(Clone, Copy, Debug)]
enum Op {
    /// Sends the request with this key, which may be a retry.
    Queue(u8),
    Withdraw(u8),
    Begin,
    End {
        calls: bool,
        is_stopped: bool,
    },
    Result,
    /// Begins a reply, and appends the awaited result in the same command.
    BeginWithResult,
    StopTurn,
    Take {
        interrupts: bool,
    },
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => (1..120_u8).prop_map(Op::Queue),
        3 => (1..120_u8).prop_map(Op::Withdraw),
        3 => Just(Op::Begin),
        2 => any::<(bool, bool)>().prop_map(|(calls, is_stopped)| Op::End { calls, is_stopped }),
        1 => Just(Op::Result),
        1 => Just(Op::BeginWithResult),
        1 => Just(Op::StopTurn),
        1 => any::<bool>().prop_map(|interrupts| Op::Take { interrupts }),
    ]
}

/// The tokens of all messages but the user's. Those have the key of their request as their tokens.
const OTHER: u32 = 1_000;

pub(super) fn tool(kind: &str, tool: ToolRef) -> NewMessage {
    let mut message = text(OTHER);
    message.parts[0].kind = PartKind::new(kind).unwrap();
    message.parts[0].tool = tool;
    message
}

pub(super) fn queueing(key: u8) -> Action {
    let message = NewMessage { role: RoleKind::User, ..text(key.into()) };
    let idempotency = Some(Idempotency { key: [key; 16], body: [1; 16] });
    Action::Write(Box::new(Write {
        messages: vec![message],
        idempotency,
        queue: Some(0),
        ..Write::default()
    }))
}

pub(super) fn beginning(reply: &ReplyId, write: Option<Write>) -> Action {
    Action::BeginReply(Box::new(BeginReply {
        reply: reply.clone(),
        format: "text".into(),
        estimator: None,
        metadata: None,
        idle_seconds: 30,
        continues: None,
        chunks: Vec::new(),
        take_over: false,
        write,
        rescue: None,
    }))
}

/// A record with a message that has joined, and one that waits.
pub(super) fn with_queue(rules: Rules) -> Conversation {
    let mut real = Harness { rules, ..Harness::new() };
    let take = Action::TakeQueued(TakeQueued { by: None, interrupts: true });
    let reply = ReplyId::parse("r").unwrap();
    let call = tool("text", ToolRef::Call(Some(1)));
    for action in [put(), append(vec![call]), queueing(1), take, beginning(&reply, None)] {
        real.apply(action);
    }
    real.apply(queueing(2));
    real.current().clone()
}

#[derive(Default)]
struct Model {
    /// The tokens of each event.
    log: Vec<u32>,
    waiting: Vec<u8>,
    /// Each request that was accepted, and its number if it was queued.
    accepted: BTreeMap<u8, Option<u64>>,
    reply: Option<(ReplyId, u64)>,
    /// The call that holds the queue.
    call: Option<u64>,
}

impl Model {
    fn join(&mut self) {
        self.call.take_if(|_| !self.waiting.is_empty());
        self.log.extend(self.waiting.drain(..).map(u32::from));
    }

    fn queue(&mut self, real: &mut Harness, key: u8) {
        let before = real.current().version();
        let outcome = real.apply(queueing(key));
        if let Some(number) = self.accepted.get(&key) {
            assert_eq!(real.current().version(), before);
            match outcome {
                Outcome::Written(written) => {
                    assert_eq!(self.log[written.seqs[0] as usize - 1], u32::from(key))
                }
                Outcome::Queued { number: same, .. } => assert_eq!(Some(same), *number),
                other => panic!("{other:?}"),
            }
        } else if self.waiting.len() == MAX_QUEUED {
            assert_eq!(outcome, Outcome::Rejected(QueueRejection::Full.into()));
        } else {
            let waits = self.reply.is_some() || self.call.is_some();
            assert_eq!(matches!(outcome, Outcome::Queued { number, .. } if number == before + 1), waits);
            self.accepted.insert(key, waits.then_some(before + 1));
            self.waiting.push(key);
        }
    }

    fn step(&mut self, real: &mut Harness, op: Op) {
        match op {
            Op::Queue(key) => self.queue(real, key),
            Op::Withdraw(from) => {
                let known = self.accepted.range(from..).find_map(|(key, number)| Some((*key, (*number)?)));
                let Some((key, number)) = known else { return };
                match real.apply(Action::Withdraw { number }) {
                    Outcome::Queued { changed, .. } => assert_eq!(changed, self.waiting.contains(&key)),
                    outcome => {
                        assert_eq!(outcome, Outcome::Rejected(QueueRejection::Joined.into()));
                        assert!(self.log.contains(&key.into()));
                    }
                }
                self.waiting.retain(|other| *other != key);
            }
            Op::Begin if self.reply.is_none() && self.call.is_none() => {
                let id = ReplyId::parse(&format!("r{}", real.index)).unwrap();
                let Outcome::Replied { reply, .. } = real.apply(beginning(&id, None)) else {
                    panic!("rejected")
                };
                self.reply = Some((id, reply.writer));
            }
            Op::Begin => {}
            Op::End { calls, is_stopped } => {
                let Some((reply, writer)) = self.reply.take() else { return };
                let call = calls.then_some(real.index);
                let messages =
                    vec![call.map_or(text(OTHER), |id| tool("tool_call", ToolRef::Call(Some(id))))];
                let events = Write { messages, ..Write::default() };
                let steps = if is_stopped {
                    vec![
                        ReplyStep::Stop,
                        ReplyStep::Finish { status: ReplyStatus::Stopped, events, report: None },
                    ]
                } else {
                    let end =
                        EndReply { writer, next: None, failed: false, events: Some(events), note: None };
                    vec![ReplyStep::End(end)]
                };
                for step in steps {
                    real.apply(Action::ChangeReply(Box::new(ChangeReply {
                        reply: reply.clone(),
                        begun: None,
                        step,
                    })));
                }
                self.log.push(OTHER);
                self.call = if is_stopped { None } else { call };
            }
            Op::Result => {
                let Some(call) = self.call.take() else { return };
                real.apply(append(vec![tool("tool_result", ToolRef::Result(Some(call)))]));
                self.log.push(OTHER);
            }
            Op::BeginWithResult => {
                let id = ReplyId::parse(&format!("r{}", real.index)).unwrap();
                let messages = vec![tool("tool_result", ToolRef::Result(self.call))];
                let begin = beginning(&id, Some(Write { messages, ..Write::default() }));
                if let Some((open, _)) = &self.reply {
                    let replies = vec![open.clone()];
                    return assert_eq!(real.apply(begin), Outcome::Rejected(Rejection::Replying { replies }));
                }
                let Some(_) = self.call.take() else { return };
                let Outcome::Begun { reply, written } = real.apply(begin.clone()) else { panic!("rejected") };
                self.log.push(OTHER);
                assert_eq!(written.seqs, [self.log.len() as u64]);
                assert!(matches!(real.apply(begin), Outcome::Replied { changed: false, .. }));
                self.join();
                self.reply = Some((id, reply.writer));
            }
            Op::StopTurn => match real.apply(Action::StopTurn) {
                Outcome::Rejected(Rejection::StopFirst { .. }) => assert!(self.reply.is_some()),
                Outcome::Written(written) => assert!(self.call.take().is_none() || !written.deduped),
                other => panic!("{other:?}"),
            },
            Op::Take { interrupts } => {
                let outcome =
                    real.apply(Action::TakeQueued(TakeQueued { by: self.reply.clone(), interrupts }));
                if self.call.is_some() && !interrupts && !self.waiting.is_empty() {
                    return assert_eq!(outcome, Outcome::Rejected(QueueRejection::AwaitsResults.into()));
                }
                self.join();
            }
        }
        if self.reply.is_none() && self.call.is_none() {
            self.join();
        }
    }
}

proptest! {
    #[test]
    fn queued_messages_join_once_and_in_order(ops in vec(op(), 0..250), is_later: bool) {
        let mut real = Harness::of_generation(FIRST_VERSIONS[usize::from(is_later)]);
        let mut model = Model::default();
        real.apply(put());
        for op in ops {
            model.step(&mut real, op);
            let queued = real.current().queued().iter().map(|(queued, _)| queued.message.token_count as u8);
            prop_assert_eq!(&queued.collect::<Vec<_>>(), &model.waiting, "{:?}", op);
            prop_assert_eq!(real.current().last_seq, model.log.len() as u64, "{:?}", op);
        }
        let mut events = real.log().events();
        let log = (1..=real.current().last_seq).map(|seq| events.get(seq).unwrap().token_count);
        prop_assert_eq!(log.collect::<Vec<_>>(), model.log);
    }
}

#[test]
fn a_full_queue_takes_no_more() {
    let mut real = Harness::new();
    let mut model = Model::default();
    real.apply(put());
    model.step(&mut real, Op::Begin);
    (1..40).for_each(|key| model.step(&mut real, Op::Queue(key)));
    assert_eq!(real.current().queued().len(), MAX_QUEUED);
}
