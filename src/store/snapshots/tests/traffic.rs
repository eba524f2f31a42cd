//! Random entries of every kind for a few long conversations, for tests.
//!
//! Conversations are often filled up to the end of a run, and commands mostly name the last few events. So
//! apply often reads a run that another command changes.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::conversation::*;
use crate::journal::sim::Rng;
use crate::store::GroupStore;
use crate::store::testing::id;

pub(super) const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// How many kinds of entries [`kind_of`] knows.
pub(super) const KINDS: usize = 39;

/// A new kind of entry does not compile here until it has a number. [`Traffic`] must then make it.
pub(super) fn kind_of(entry: &GroupCommand) -> usize {
    let action = match entry {
        GroupCommand::Command(command, _) => &command.action,
        GroupCommand::Watermarks(_) => return 0,
        GroupCommand::Trims(_) => return 1,
        GroupCommand::Overdue(_) => return 2,
        GroupCommand::ErasuresDone(_) => return 3,
        GroupCommand::RestoredErasures(_) => return 4,
        GroupCommand::Chunks(_) => return 5,
        GroupCommand::AbsentArchive(_) => return 34,
    };
    match action {
        Action::Put(_) => 6,
        Action::PatchMetadata { .. } => 7,
        Action::PatchUntouched { .. } => 8,
        Action::Append { .. } => 9,
        Action::Summarise { .. } => 10,
        Action::Tombstone => 11,
        Action::Restore(_) => 12,
        Action::Write(_) => 13,
        Action::WriteCheckpoints(_) => 14,
        Action::Erase => 15,
        Action::Expire => 16,
        Action::Redact { .. } => 17,
        Action::GiveUpSummary { .. } => 18,
        Action::Rewind { .. } => 19,
        Action::Pin { .. } => 20,
        Action::Unpin(_) => 21,
        Action::Fork(_) => 22,
        Action::Fill(_) => 23,
        Action::BeginReply(_) => 24,
        Action::ChangeReply(_) => 25,
        Action::Switch(_) => 26,
        Action::Edit(_) => 27,
        Action::RemoveRounds { .. } => 28,
        Action::Relate(_) => 29,
        Action::PatchEvent(_) => 30,
        Action::TakeQueued(_) => 31,
        Action::Withdraw { .. } => 32,
        Action::Overflow { .. } => 33,
        Action::Retain(_) => 35,
        Action::StopTurn => 36,
        Action::ExpireLease { .. } => 37,
        Action::RedactQuote(_) => 38,
    }
}

/// Makes entries that suit the state of a store.
pub(super) struct Traffic<'a> {
    pub(super) store: &'a GroupStore,
    pub(super) rng: &'a mut Rng,
}

impl Traffic<'_> {
    /// A few entries for one conversation.
    pub(super) fn next(&mut self) -> Vec<Bytes> {
        let id = id(NAMES[self.rng.below(4) as usize]);
        let Some(state) = self.store.read_also_hidden(&id, |c, _| c.clone()).unwrap() else {
            let actions = self.creation();
            return self.encode(&id, actions);
        };
        if self.rng.chance(15) {
            return vec![self.group_entry(&id, &state)];
        }
        let actions = match self.rng.below(100) {
            _ if state.is_hidden() || state.copied_from().is_some() => vec![self.copying(&state)],
            0..20 => vec![self.fill_run(state.last_seq(), 0)],
            20..45 => self.hazard(&id, &state),
            _ => vec![self.action(&id, &state)],
        };
        self.encode(&id, actions)
    }

    /// Creates a conversation with three full runs.
    pub(super) fn long(&mut self, name: &str) -> Vec<Bytes> {
        let actions = vec![Action::Put(Put::default()), self.fill_run(0, 2 * EVENT_RUN)];
        self.encode(&id(name), actions)
    }

    fn encode(&mut self, id: &ConversationId, actions: Vec<Action>) -> Vec<Bytes> {
        let now_ms = self.applied() + 1;
        let version = self.store.read(id, |c, _| c.version()).unwrap().unwrap_or(0);
        let seen = Some(version.saturating_sub(self.rng.below(3)));
        let guard = match self.rng.below(8) {
            0 => Guard { since: seen, ..Guard::default() },
            1 => Guard { transcript: seen, ..Guard::default() },
            _ => Guard::default(),
        };
        let command = |action| Command { now_ms, ..Command::proposed(id.clone(), guard.clone(), action) };
        actions.into_iter().map(|action| command(action).encode()).collect()
    }

    fn applied(&self) -> u64 {
        self.store.applied().map_or(0, |at| at.index)
    }

    fn creation(&mut self) -> Vec<Action> {
        let source = id(NAMES[self.rng.below(4) as usize]);
        let plan = |c: &Conversation, history: &dyn ApplyContext| {
            let plan = c.plan_fork(&source, history, c.last_seq()).ok()?;
            let bodies = plan.summaries().iter().map(|_| text(0).body).collect();
            plan.calls().is_empty().then(|| plan.finish(bodies, &[]))
        };
        let put = Action::Put(Put::default());
        match (self.rng.below(6), self.store.read(&source, plan).unwrap().flatten()) {
            (0 | 1, Some(fork)) => vec![Action::Fork(Box::new(fork))],
            (2, _) => {
                let versions = vec![RestoredVersion::Change(ChangeKind::Created(Default::default()))];
                vec![Action::Restore(Restore { versions, ..Restore::default() })]
            }
            (3, _) => vec![put, pin(0), Action::Erase],
            _ => vec![put, self.fill_run(0, EVENT_RUN)],
        }
    }

    /// The next step for a conversation that is hidden, or a fork that is being copied.
    fn copying(&mut self, state: &Conversation) -> Action {
        match (state.copied_from(), state.pins()) {
            _ if self.rng.chance(40) => Action::Put(Put::default()),
            (Some(_), _) if self.rng.chance(40) => Action::Erase,
            (Some(source), _) => Action::Fill(Fill { source: source.clone(), part: FillPart::Nothing }),
            (None, pins) => Action::Unpin(pins[0].clone()),
        }
    }

    /// Appends up to the end of a run and `more` events. The last two are a user message and maybe a call.
    fn fill_run(&mut self, last_seq: u64, more: u64) -> Action {
        let count = EVENT_RUN - last_seq % EVENT_RUN + more;
        let mut messages: Vec<_> = (0..count).rev().map(text).collect();
        if self.rng.chance(60) {
            messages.pop();
            messages.push(tool("tool_call", ToolRef::Call(Some(1))));
        }
        Action::Append { messages, idempotency: self.key(), if_version: None }
    }

    /// A command whose effect depends on an event, and then one that changes this event.
    fn hazard(&mut self, id: &ConversationId, state: &Conversation) -> Vec<Action> {
        let seq = state.last_seq().saturating_sub(self.rng.below(2)).max(1);
        let first = match self.rng.below(4) {
            0 => {
                Action::Write(Box::new(Write { messages: vec![text(1)], queue: Some(0), ..Write::default() }))
            }
            1 => self.edit(seq, state),
            2 => Action::RemoveRounds { from_seq: seq, to_seq: seq },
            _ => self.action(id, state),
        };
        vec![first, redaction(seq)]
    }

    fn action(&mut self, id: &ConversationId, state: &Conversation) -> Action {
        let back = if self.rng.chance(80) { 4 } else { state.last_seq() + 1 };
        let seq = state.last_seq().saturating_sub(self.rng.below(back)).max(1);
        let number = self.rng.below(4);
        let patch = Bytes::from(format!(r#"{{"n":{number}}}"#));
        let at_version = state.version();
        let reply = ReplyId::parse("r").unwrap();
        match self.rng.below(32) {
            0 => Action::Put(Put { expiry: Some(NewExpiry::After { after_ms: 9 }), ..Put::default() }),
            1 => Action::PatchMetadata { patch },
            2 => Action::PatchUntouched { patch },
            3 => {
                let messages = vec![tool("tool_result", ToolRef::Result(Some(1)))];
                Action::Append { messages, idempotency: self.key(), if_version: None }
            }
            4 => Action::summarise(CompactRange { from: None, to: Some(seq) }, vec![text(0)], None, None),
            5 if number == 0 => Action::Tombstone,
            5..8 => Action::Write(Box::new(Write {
                messages: vec![text(1)],
                event_ids: vec![Some(EventId { id: number, content: self.rng.below(2) + 1 })],
                idempotency: self.key(),
                replace: self.rng.chance(50),
                due: self.rng.chance(30),
                ..Write::default()
            })),
            8 => {
                let add = vec![CheckpointEntry { key: number, is_lazy: false, copy_of: None, data: patch }];
                let all = CheckpointsQuery { cursor: CheckpointCursor::default(), keys: BTreeSet::new() };
                let cursor = state.plan_checkpoints(&all, false, 0).cursor;
                Action::WriteCheckpoints(Box::new(WriteCheckpoints {
                    cursor,
                    remove: BTreeSet::new(),
                    add,
                    create: None,
                }))
            }
            9 | 10 => Action::Erase,
            11 => Action::Expire,
            12 => redaction(seq),
            13 => {
                let body = text(0).body;
                Action::GiveUpSummary {
                    lost: (body.len() as u32, crc32c::crc32c(&body)),
                    placeholder: text(2),
                }
            }
            14 => Action::rewind(seq as i64, self.key()),
            15 | 16 => pin(seq),
            17 if !state.pins().is_empty() => Action::Unpin(state.pins()[0].clone()),
            17 | 18 if state.has_reply(&reply) => {
                let statuses = [ReplyStatus::Stopped, ReplyStatus::Completed, ReplyStatus::Abandoned];
                let finish = ReplyStep::Finish {
                    status: statuses[self.rng.below(3) as usize],
                    events: Write::default(),
                    report: None,
                };
                let step =
                    [ReplyStep::Stop, ReplyStep::Forget, finish.clone(), finish][number as usize].clone();
                Action::ChangeReply(Box::new(ChangeReply { reply, begun: None, step }))
            }
            17 | 18 => Action::BeginReply(Box::new(BeginReply {
                reply,
                format: "text".into(),
                estimator: None,
                metadata: None,
                idle_seconds: 30,
                continues: (number == 0).then_some(seq),
                chunks: Vec::new(),
                take_over: false,
                write: (number == 1).then(|| Write { messages: vec![text(1)], ..Write::default() }),
                rescue: self.rng.chance(50).then_some(Rescue { attempts: 2, tool_seconds: Some(5) }),
            })),
            19 | 20 => {
                Action::Switch(Switch { to_seq: seq, from_bodies: self.bodies(id), knows_revisions: true })
            }
            21 => self.edit(seq, state),
            22 => Action::RemoveRounds { from_seq: seq, to_seq: seq },
            23 => Action::Relate(Relation {
                kind: RelationKind::Copy,
                from_seq: seq + 1,
                to_seq: seq + 1,
                of_seq: seq,
            }),
            24 => Action::PatchEvent(PatchEvent { seq, at_version, patch, keeps_nulls: false }),
            25 => Action::TakeQueued(TakeQueued { by: None, interrupts: number > 0 }),
            26 => Action::Withdraw { number: state.queued().first().map_or(1, |(queued, _)| queued.number) },
            27 => {
                let keys = crate::conversation::RetentionKeys::new(["a".to_owned()].into()).unwrap();
                Action::Retain((number > 0).then_some(RetentionPeriod {
                    after_ms: number,
                    grace_ms: 9,
                    keys,
                }))
            }
            28 => Action::StopTurn,
            29 => Action::ExpireLease { begun: state.lease().map_or(1, |lease| lease.begun) },
            30 => {
                let old = text(number).body;
                let replaced = (old.len() as u32, crc32c::crc32c(&old));
                let body = text(number + 2).body;
                Action::RedactQuote(crate::conversation::RedactQuote {
                    seq,
                    of_seq: 1,
                    at_version,
                    replaced,
                    body,
                })
            }
            _ => Action::Overflow { max_tokens: 1_000 },
        }
    }

    /// It may change nothing, since the text may be the same.
    fn edit(&mut self, seq: u64, state: &Conversation) -> Action {
        let from_bodies = FromBodies { read_version: state.version(), ..FromBodies::default() };
        let message = text(self.rng.below(2));
        Action::Edit(Box::new(EditEvent {
            seq,
            at_version: state.version(),
            message,
            content: 7,
            idempotency: None,
            from_bodies,
        }))
    }

    fn bodies(&self, id: &ConversationId) -> FromBodies {
        let read_version = self.store.read(id, |c, _| c.version()).unwrap().unwrap_or(0);
        FromBodies { read_version, ..FromBodies::default() }
    }

    fn group_entry(&mut self, id: &ConversationId, state: &Conversation) -> Bytes {
        let now_ms = self.applied();
        let id = id.clone();
        match self.rng.below(7) {
            0 | 1 => Watermarks::new(vec![Watermark { id, archived_version: state.version() }]).encode(),
            2 => Trims::new(3, vec![Trim { id, upto_seq: EVENT_RUN, changes: None, system_seq: None }])
                .encode(),
            3 => OverdueConversations::new(now_ms, vec![OverdueConversation { id, due_ms: now_ms }]).encode(),
            4 if now_ms.is_multiple_of(3) => AbsentArchive.encode(),
            4 => {
                let assumes_no_archive = now_ms.is_multiple_of(5);
                ErasuresDone { assumes_no_archive, ..ErasuresDone::new(now_ms / 2, now_ms) }.encode()
            }
            5 => {
                let identity = now_ms.is_multiple_of(2).then(Default::default);
                let below_version = 9 * now_ms;
                let erasures =
                    vec![RestoredErasure { id: id.digest(), seq: 0, below_version, at_ms: 1, identity }];
                RestoredErasures { group: 0, now_ms, forgotten_ms: 0, erasures }.encode()
            }
            _ => {
                let writer = state.reply_needs(u64::MAX).first().map_or(0, |(reply, _)| reply.writer);
                let reply = ReplyId::parse("r").unwrap();
                ChunkWrite { id, reply, writer, from: self.rng.below(2), chunks: Chunks::new(&["x"]) }
                    .encode()
            }
        }
    }

    fn key(&mut self) -> Option<Idempotency> {
        let key = [self.rng.below(40) as u8; 16];
        self.rng.chance(50).then_some(Idempotency { key, body: key })
    }
}

fn pin(at_seq: u64) -> Action {
    Action::Pin { fork: ForkRef::In(7), at_seq }
}

fn redaction(seq: u64) -> Action {
    Action::Redact {
        seq,
        placeholder: message("redacted", RoleKind::Other, REDACTED_PART, ToolRef::None),
        at_version: None,
        ends_summaries: seq.is_multiple_of(2),
    }
}

/// Odd numbers are the user's.
fn text(number: u64) -> NewMessage {
    let role = if number % 2 == 1 { RoleKind::User } else { RoleKind::Other };
    message(&format!("text {number}"), role, "text", ToolRef::None)
}

fn tool(kind: &str, tool: ToolRef) -> NewMessage {
    message(kind, RoleKind::Other, kind, tool)
}

fn message(text: &str, role: RoleKind, kind: &str, tool: ToolRef) -> NewMessage {
    let body = format!(r#""role":"any","parts":[{{"type":"{kind}","text":"{text}"}}],"metadata":{{}}"#);
    let parts = vec![PartMeta { kind: PartKind::new(kind).unwrap(), tokens: 3, marker_tokens: 0, tool }];
    NewMessage { body: body.into(), token_count: 7, role, parts, hints: Hints::default() }
}
