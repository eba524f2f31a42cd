//! Replies against a plain model, and the decided cases one by one. The harness encodes and decodes every
//! command and record, and checks that only a command that says so changes the record.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use crate::record::replies::PACK_FROM;
use crate::replies::state::{CHUNKS_KEPT_MS, MAX_ENDED, MAX_PIECES, OUTCOME_KEPT_MS};
use crate::shared_testing::hex;
use crate::testing::{Harness, append, put, text};
use crate::*;

/// A conversation, and the entries of its log by their offset in the journal.
struct Rig {
    real: Harness,
    journal: BTreeMap<u32, Bytes>,
}

fn id(name: &str) -> ReplyId {
    ReplyId::parse(name).unwrap()
}

fn beginning(name: &str) -> BeginReply {
    BeginReply {
        reply: id(name),
        format: "text".into(),
        estimator: None,
        metadata: None,
        idle_seconds: 30,
        continues: None,
        chunks: Vec::new(),
        take_over: false,
        write: None,
        rescue: None,
    }
}

fn user() -> NewMessage {
    NewMessage { role: RoleKind::User, ..text(1) }
}

fn events(own: Option<(u64, u64)>) -> Write {
    let event_ids = own.map(|(id, content)| Some(EventId { id, content })).into_iter().collect();
    Write { messages: vec![text(2)], event_ids, ..Write::default() }
}

fn writing(write: Write) -> Action {
    Action::Write(Box::new(write))
}

fn guard(if_replying: IfReplying) -> Guard {
    Guard { if_replying, ..Guard::default() }
}

/// The chunk with this number. Some are empty.
fn chunk(number: u64) -> Bytes {
    number.to_string().repeat(number as usize % 3).into()
}

impl Rig {
    fn new() -> Rig {
        let mut real = Harness::new();
        real.apply(put());
        Rig { real, journal: BTreeMap::new() }
    }

    fn under(rules: Rules) -> Rig {
        let mut rig = Rig::new();
        rig.real.rules = rules;
        rig
    }

    /// Stores the next entry where the harness says that it is.
    fn log(&mut self, encoded: Bytes) -> FrameLocation {
        let offset = (self.real.index as u32 + 1) * 4096;
        self.journal.insert(offset, encoded);
        FrameLocation { segment: 3, offset }
    }

    fn apply(&mut self, guard: Guard, action: Action) -> Result<ReplyInfo, Rejection> {
        self.log(self.real.command(guard.clone(), action.clone()).encode());
        let outcome = self.real.apply_if(guard, action);
        assert_eq!(Outcome::decode(outcome.encode()).as_ref(), Ok(&outcome));
        match outcome {
            Outcome::Replied { reply, .. } => Ok(*reply),
            Outcome::Rejected(rejection) => Err(rejection),
            other => panic!("{other:?}"),
        }
    }

    fn begin(&mut self, begin: BeginReply) -> Result<ReplyInfo, Rejection> {
        self.apply(guard(IfReplying::Proceed), Action::BeginReply(Box::new(begin)))
    }

    fn step(&mut self, name: &str, step: ReplyStep) -> Result<ReplyInfo, Rejection> {
        let change = ChangeReply { reply: id(name), begun: None, step };
        self.apply(Guard::default(), Action::ChangeReply(Box::new(change)))
    }

    /// Stops and finishes a reply, and returns its seqs.
    fn finish(&mut self, name: &str, events: Write) -> Vec<u64> {
        let status = self.step(name, ReplyStep::Stop).unwrap().status;
        self.step(name, ReplyStep::Finish { status, events, report: None }).unwrap().end.unwrap().seqs
    }

    fn write_these(&mut self, name: &str, writer: u64, from: u64, chunks: &[Bytes]) -> ChunksWritten {
        let write = ChunkWrite {
            id: self.real.id.clone(),
            reply: id(name),
            writer,
            from,
            chunks: Chunks::new(chunks),
        };
        // It comes second in its entry.
        let entry = ChunkWrite::join([write.encode(), write.encode()].iter());
        let base = self.log(entry.clone());
        self.real.index += 1;
        let Ok(GroupCommand::Chunks(writes)) = GroupCommand::decode(entry, base) else {
            panic!("undecodable")
        };
        assert_eq!(writes[1].0, write);
        let conversation = self.real.conversation.as_mut().unwrap();
        let before = conversation.clone();
        let written = conversation.write_chunks(self.real.index, &write, writes[1].1);
        assert_eq!(written.changed, *conversation != before);
        let outcome = Outcome::Chunks(vec![written.next.clone().map(|next| (next, next as u32 % 2))]);
        assert_eq!(Outcome::decode(outcome.encode()), Ok(outcome));
        written
    }

    fn write(&mut self, name: &str, writer: u64, numbers: std::ops::Range<u64>) -> Result<u64, Rejection> {
        self.write_these(name, writer, numbers.start, &numbers.map(chunk).collect::<Vec<_>>()).next
    }

    fn read(&self, query: RepliesQuery) -> RepliesPage {
        assert_eq!(RepliesQuery::decode(query.encode()).as_ref(), Ok(&query));
        let plan = self.real.current().plan_replies(&query);
        let read = |at: &Location| {
            let (base, entry) = self.journal.range(..=at.offset).next_back().unwrap();
            let body = entry.slice((at.offset - base) as usize..).slice(..at.len as usize);
            assert!(at.is_of(&body));
            body
        };
        let pieces = plan.locations.iter().map(read).collect();
        let page = plan.fill(pieces).unwrap();
        assert_eq!(RepliesPage::decode(page.encode()).as_ref(), Ok(&page));
        page
    }

    fn chunks(&self, name: &str, from: u64) -> Vec<Bytes> {
        self.read(RepliesQuery::Chunks(id(name), from)).chunks
    }

    fn info(&self, name: &str) -> Option<ReplyInfo> {
        self.read(RepliesQuery::One(id(name))).replies.pop()
    }

    fn needs(&self) -> Vec<ReplyNeed> {
        self.real.current().reply_needs(self.real.now_ms).into_iter().map(|(_, need)| need).collect()
    }

    fn is_rejected_as_replying(&mut self, guard: Guard, action: Action) -> bool {
        matches!(
            self.real.apply_if(guard, action),
            Outcome::Rejected(Rejection::Replying { .. } | Rejection::StopFirst { .. })
        )
    }
}

#[derive(Default)]
struct Modelled {
    writer: u64,
    next: u64,
    closed: Option<ReplyStatus>,
    seq: Option<u64>,
}

proptest! {
    #[test]
    fn replies_behave_like_the_model(steps in prop::collection::vec((0..12_u8, 0..3_usize, 0..4_u64, 0..5_u64), 1..120)) {
        let mut rig = Rig::new();
        let mut model = BTreeMap::<&str, Modelled>::new();
        let mut last_seq = 0;
        for (step, name, a, b) in steps {
            let name = ["a", "b", "c"][name];
            let is_replying = model.values().any(|reply| reply.seq.is_none());
            match (step, model.get_mut(name)) {
                (0, _) => {
                    prop_assert_eq!(rig.is_rejected_as_replying(Guard::default(), append(vec![user()])), is_replying);
                    last_seq += u64::from(!is_replying);
                }
                (1..4, None) => {
                    let writer = rig.begin(beginning(name)).unwrap().writer;
                    model.insert(name, Modelled { writer, ..Modelled::default() });
                }
                (_, None) => prop_assert_eq!(rig.step(name, ReplyStep::Stop), Err(Rejection::NoSuchReply)),
                (1, Some(reply)) => {
                    let taken = rig.begin(BeginReply { take_over: true, ..beginning(name) });
                    if let Some(status) = reply.closed {
                        prop_assert_eq!(taken, Err(Rejection::ReplyEnded { status }));
                    } else {
                        let old = std::mem::replace(&mut reply.writer, taken.unwrap().writer);
                        prop_assert_eq!(rig.write(name, old, reply.next..reply.next + 1), Err(Rejection::TakenOver));
                    }
                }
                (2, Some(reply)) => prop_assert_eq!(rig.begin(beginning(name)).unwrap().writer, reply.writer),
                (3..8, Some(reply)) => {
                    let from = (reply.next + 1).saturating_sub(a);
                    let expected = match reply.closed {
                        Some(status) => Err(Rejection::ReplyEnded { status }),
                        None if from > reply.next => Err(Rejection::ChunkGap { next: reply.next }),
                        None => Ok(reply.next.max(from + b)),
                    };
                    reply.next = expected.clone().unwrap_or(reply.next);
                    prop_assert_eq!(rig.write(name, reply.writer, from..from + b), expected);
                }
                (8, Some(_)) => {
                    // Most of these do not fit the pieces, and then change nothing.
                    let chunks = Chunks::new(&(a..a + b).map(chunk).collect::<Vec<_>>());
                    rig.step(name, ReplyStep::Pack { from: a, chunks }).unwrap();
                }
                (9, Some(reply)) if b == 0 => {
                    let end = EndReply { writer: reply.writer, next: Some(reply.next), failed: false, events: None, note: None };
                    let (step, status) = match a {
                        0 => (ReplyStep::End(end), ReplyStatus::Completed),
                        1 => (ReplyStep::End(EndReply { failed: true, ..end }), ReplyStatus::Failed),
                        2 => (ReplyStep::Abandon { heard: u64::MAX }, ReplyStatus::Abandoned),
                        _ => (ReplyStep::Stop, ReplyStatus::Stopped),
                    };
                    prop_assert_eq!(rig.step(name, step).unwrap().status, *reply.closed.get_or_insert(status));
                }
                (_, Some(reply)) => {
                    let status = reply.closed.unwrap_or(ReplyStatus::Completed);
                    if reply.closed.is_some() && reply.seq.is_none() {
                        last_seq += 1;
                        reply.seq = Some(last_seq);
                    }
                    rig.step(name, ReplyStep::Finish { status, events: events(None), report: None }).unwrap();
                }
            }
            prop_assert_eq!((rig.real.current().last_seq(), rig.real.current().version()), (last_seq, last_seq));
            for (name, reply) in &model {
                let info = rig.info(name).unwrap();
                prop_assert_eq!((info.next, info.status), (reply.next, reply.closed.unwrap_or(ReplyStatus::Open)));
                prop_assert_eq!(info.end.map(|end| end.seqs), reply.seq.map(|seq| vec![seq]));
                prop_assert_eq!(rig.chunks(name, a), (a..reply.next).map(chunk).collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn damaged_encodings_never_panic(which in 0..6_usize, at in any::<usize>(), byte in any::<u8>()) {
        let mut bytes = encodings(Rules::Protocol8).swap_remove(which).to_vec();
        let at = at % bytes.len();
        bytes[at] = byte;
        let _ = GroupCommand::decode(bytes.clone().into(), FrameLocation::default());
        if let Ok(conversation) = Conversation::decode(bytes.into()) {
            conversation.reply_needs(u64::MAX);
            conversation.plan_replies(&RepliesQuery::Chunks(id("r"), 1));
        }
    }
}

#[test]
fn beginning_and_writing_leave_the_description_alone() {
    let mut rig = Rig::new();
    let before = rig.real.current().describe();
    rig.real.now_ms += 5;
    let options = ReplyOptions {
        estimator: Some("o200k".into()),
        metadata: Some("{}".into()),
        ..ReplyOptions::default()
    };
    let ReplyOptions { estimator, metadata, .. } = options.clone();
    let begun =
        rig.begin(BeginReply { estimator, metadata, chunks: vec![chunk(0), chunk(1)], ..beginning("r") });
    assert_eq!(rig.write("r", begun.unwrap().writer, 2..4), Ok(4));
    assert_eq!(rig.chunks("r", 0), [0, 1, 2, 3].map(chunk));
    assert_eq!(ReplyOptions::from_chunks(rig.read(RepliesQuery::Options(id("r"))).chunks), options);
    assert_eq!(rig.real.current().describe(), before);
}

#[test]
fn only_turns_wait_for_a_reply() {
    let mut rig = Rig::new();
    let keyed = Action::Append {
        messages: vec![user()],
        idempotency: Some(Idempotency { key: [1; 16], body: [2; 16] }),
        if_version: None,
    };
    rig.real.apply(keyed.clone());
    rig.begin(beginning("r")).unwrap();
    // Closed is not enough.
    rig.step("r", ReplyStep::Stop).unwrap();
    let with_part = |kind: &str, tool| {
        let part = PartMeta { kind: PartKind::new(kind).unwrap(), tokens: 1, marker_tokens: 0, tool };
        append(vec![NewMessage { parts: vec![part], ..user() }])
    };
    // Whether it is rejected by default, and if it is to proceed.
    for (action, rejected) in [
        (keyed, [false, false]),
        (append(vec![text(1)]), [false, false]),
        (with_part("tool_result", ToolRef::Result(Some(7))), [false, false]),
        (with_part("data-rating", ToolRef::None), [false, false]),
        (Action::BeginReply(Box::new(beginning("r"))), [false, false]),
        (append(vec![text(1), user()]), [true, false]),
        (writing(Write { messages: vec![user()], ..Write::default() }), [true, false]),
        (Action::BeginReply(Box::new(beginning("other"))), [true, false]),
        (Action::rewind(0, None), [true, true]),
        (Action::rewind(0, None), [true, true]),
        (writing(Write { rewind_to: Some(0), ..events(None) }), [true, true]),
        (writing(Write { close: true, ..events(None) }), [true, true]),
        (Action::Tombstone, [true, true]),
    ] {
        let mut is_rejected = |if_replying| rig.is_rejected_as_replying(guard(if_replying), action.clone());
        assert_eq!([IfReplying::Reject, IfReplying::Proceed].map(&mut is_rejected), rejected, "{action:?}");
    }
    let stale = Guard { version: Some(0), ..guard(IfReplying::Stop) };
    let rejected = rig.real.apply_if(stale, append(vec![user()]));
    assert!(matches!(rejected, Outcome::Rejected(Rejection::Conflict { .. })), "so that it stops nothing");
}

#[test]
fn an_edit_passes_one_reply_unless_that_continues_a_message_and_needs_protocol_16() {
    let masked = NewMessage { body: Bytes::from_static(b"masked"), ..text(1) };
    let edit = || Action::Edit(Box::new(crate::testing::edit_of(1, masked.clone())));
    for (continues, is_rejected) in [(None, false), (Some(2), true)] {
        let mut rig = Rig::new();
        rig.real.apply(append(vec![text(1), text(2)]));
        rig.begin(BeginReply { continues, ..beginning("r") }).unwrap();
        assert!(rig.is_rejected_as_replying(guard(IfReplying::Reject), edit()));
        assert_eq!(rig.is_rejected_as_replying(guard(IfReplying::Proceed), edit()), is_rejected);
    }
}

#[test]
fn under_protocol_7_a_taken_id_is_dropped_and_a_continued_event_is_replaced() {
    let mut rig = Rig::under(Rules::Protocol7);
    rig.real.apply(writing(events(Some((7, 1)))));
    for (name, continues, own, seqs, version) in [
        ("same", None, Some((7, 1)), 1, 1),
        ("continued", Some(1), Some((7, 2)), 2, 3),
        ("taken", None, Some((7, 3)), 3, 4),
        ("nameless", Some(3), None, 4, 6),
    ] {
        rig.begin(BeginReply { continues, ..beginning(name) }).unwrap();
        assert_eq!(
            (rig.finish(name, events(own)), rig.real.current().version()),
            (vec![seqs], version),
            "{name}"
        );
    }
    assert_eq!(rig.real.current().events_with_id(), 2);
    rig.begin(BeginReply { continues: Some(4), ..beginning("empty") }).unwrap();
    assert_eq!((rig.finish("empty", Write::default()), rig.real.current().version()), (vec![], 6));
}

#[test]
fn a_reply_is_appended_whoever_has_its_id() {
    let mut rig = Rig::new();
    rig.real.apply(writing(events(Some((7, 1)))));
    let reply = |rig: &mut Rig, continues, content| {
        let name = rig.real.index.to_string();
        rig.begin(BeginReply { continues, ..beginning(&name) }).unwrap();
        (rig.finish(&name, events(Some((7, content)))), rig.real.transcript_seqs())
    };
    assert_eq!(reply(&mut rig, None, 1), (vec![1], vec![1]), "the client has just stored it");
    assert_eq!(reply(&mut rig, Some(1), 2), (vec![2], vec![2]));
    assert_eq!(reply(&mut rig, Some(2), 1), (vec![3], vec![3]), "as a rewound revision");
    rig.real.apply(Action::Redact { seq: 1, placeholder: text(0), at_version: None, ends_summaries: false });
    assert_eq!(reply(&mut rig, Some(3), 3), (vec![4], vec![4]), "an older revision was redacted");
    rig.real.apply(append(vec![user()]));
    assert_eq!(reply(&mut rig, None, 3), (vec![6], vec![4, 5, 6]), "as the reply of an earlier turn");
    assert_eq!(rig.real.current().events_with_id(), 5, "so that a redaction by ID finds each");
    let outdated = rig.begin(BeginReply { continues: Some(3), ..beginning("outdated") });
    assert!(matches!(outdated, Err(Rejection::InvalidRange { .. })), "{outdated:?}");
}

#[test]
fn a_continuation_keeps_what_was_appended_meanwhile() {
    let mut rig = Rig::new();
    rig.real.apply(append(vec![user(), text(1), text(1)]));
    rig.begin(BeginReply { continues: Some(2), ..beginning("r") }).unwrap();
    rig.real.apply(append(vec![text(1)]));
    assert_eq!((rig.finish("r", events(None)), rig.real.transcript_seqs()), (vec![5], vec![1, 4, 5]));
}

#[test]
fn a_message_that_was_redacted_meanwhile_does_not_come_back() {
    let mut rig = Rig::new();
    rig.begin(BeginReply { chunks: vec![chunk(1)], ..beginning("r") }).unwrap();
    rig.real.apply(writing(events(Some((7, 1)))));
    rig.real.apply(Action::Redact { seq: 1, placeholder: text(0), at_version: None, ends_summaries: false });
    let writer = rig.info("r").unwrap().writer;
    let events = Some(events(Some((7, 2))));
    let note = Some("report".into());
    let ended =
        rig.step("r", ReplyStep::End(EndReply { writer, next: None, failed: false, events, note })).unwrap();
    assert_eq!(
        (ended.status, ended.has_chunks, rig.real.transcript_seqs()),
        (ReplyStatus::Stopped, false, vec![1])
    );
    assert_eq!(rig.read(RepliesQuery::Options(id("r"))).chunks, [""; 0]);
}

#[test]
fn a_stop_changes_neither_the_meaning_nor_the_conditions_of_a_command() {
    for (is_overtaken, expected) in [(false, vec![1, 5]), (true, vec![1, 2, 3, 4, 5])] {
        let mut rig = Rig::new();
        rig.real.apply(append(vec![user(), text(1), user()]));
        rig.begin(beginning("r")).unwrap();
        let edit = writing(Write { rewind_to: Some(-2), ..events(Some((7, 1))) });
        let first = Guard { version: Some(3), ..guard(IfReplying::Stop) };
        let stop_first = Outcome::Rejected(Rejection::StopFirst { replies: vec![id("r")], version: 3 });
        assert_eq!(rig.real.apply_if(first.clone(), edit.clone()), stop_first);
        assert_eq!(Outcome::decode(stop_first.encode()), Ok(stop_first));
        if is_overtaken {
            rig.real.apply(append(vec![text(1)]));
        }
        rig.finish("r", events(Some((7, 2))));
        let second = rig.real.apply_if(Guard { stopped_at: Some(3), ..first }, edit);
        assert_eq!(
            matches!(second, Outcome::Rejected(Rejection::Conflict { .. })),
            is_overtaken,
            "{second:?}"
        );
        assert_eq!(rig.real.transcript_seqs(), expected);
    }
}

#[test]
fn a_history_that_stops_a_reply_does_not_store_its_message_twice() {
    // The client's copy of the reply differs, is the same, or is the message that the reply continues.
    for (continues, content, seqs) in [(None, 3, [3, 4]), (None, 2, [2, 3]), (Some(1), 1, [2, 3])] {
        let mut rig = Rig::new();
        let id = if continues.is_some() { 7 } else { 6 };
        rig.real.apply(writing(events(Some((id, 1)))));
        rig.begin(BeginReply { continues, ..beginning("r") }).unwrap();
        rig.finish("r", events(Some((7, 2))));
        let messages = vec![text(2), user()];
        let event_ids = vec![Some(EventId { id: 7, content }), None];
        let history = writing(Write { messages, event_ids, replace: true, ..Write::default() });
        let outcome = rig.real.apply_if(Guard { stopped_at: Some(1), ..guard(IfReplying::Stop) }, history);
        assert!(matches!(&outcome, Outcome::Written(written) if written.seqs == seqs), "{outcome:?}");
        assert_eq!(rig.real.transcript_seqs()[usize::from(continues.is_none())..], seqs);
    }
}

#[test]
fn the_report_of_an_empty_reply_stays_until_the_conversation_goes_on() {
    let rating = PartMeta { kind: PartKind::new("data-rating").unwrap(), ..text(1).parts[0].clone() };
    for (next, stays) in [
        (append(vec![NewMessage { parts: vec![rating], ..user() }]), true),
        (Action::PatchMetadata { patch: r#"{"title":"t"}"#.into() }, true),
        (append(vec![user()]), false),
        (Action::rewind(0, None), false),
        (Action::Redact { seq: 1, placeholder: text(0), at_version: None, ends_summaries: false }, false),
        (Action::BeginReply(Box::new(beginning("r"))), false),
    ] {
        let mut rig = Rig::new();
        rig.real.apply(append(vec![user()]));
        let writer = rig.begin(beginning("r")).unwrap().writer;
        let end = EndReply { writer, next: None, failed: true, events: None, note: Some("why".into()) };
        let status = rig.step("r", ReplyStep::End(end)).unwrap().status;
        assert_eq!(
            ReplyOptions::from_chunks(rig.read(RepliesQuery::Options(id("r"))).chunks).note.unwrap(),
            "why"
        );
        rig.step("r", ReplyStep::Finish { status, events: Write::default(), report: Some("report".into()) })
            .unwrap();
        assert_eq!(rig.read(RepliesQuery::Options(id("r"))).chunks, ["report"]);
        rig.real.now_ms += OUTCOME_KEPT_MS;
        rig.step("r", ReplyStep::Forget).unwrap();
        assert_eq!((rig.info("r"), rig.real.current().due().len()), (None, 0));
        rig.real.apply(next.clone());
        assert_eq!(rig.read(RepliesQuery::Last).chunks, ["report"][..stays.into()], "{next:?}");
    }
}

#[test]
fn a_redaction_removes_the_chunks_and_ends_a_continuation() {
    let mut rig = Rig::new();
    let writer = rig.begin(beginning("r")).unwrap().writer;
    rig.write("r", writer, 0..3).unwrap();
    rig.finish("r", events(Some((7, 1))));
    let continuing = |name| BeginReply { continues: Some(1), chunks: vec![chunk(1)], ..beginning(name) };
    rig.begin(continuing("more")).unwrap();
    rig.real.apply(Action::Redact { seq: 1, placeholder: text(0), at_version: None, ends_summaries: false });
    for name in ["r", "more"] {
        let info = rig.info(name).unwrap();
        assert!(!info.has_chunks && info.end.is_some() && rig.chunks(name, 0).is_empty(), "{info:?}");
    }
    let mut locations = 0;
    rig.real.current().clone().visit_locations(&mut |_| locations += 1);
    assert_eq!(locations, 1, "only that of the placeholder");
    assert!(
        rig.write_these("r", writer, 0, &[chunk(1)]).redacted_event.is_some(),
        "a late retry is wiped, too"
    );
    assert!(matches!(rig.begin(continuing("late")), Err(Rejection::InvalidRange { .. })));

    rig.real.apply(append(vec![user()]));
    rig.begin(BeginReply { chunks: vec!["an error that quotes it".into()], ..beginning("empty") }).unwrap();
    let status = rig.step("empty", ReplyStep::Stop).unwrap().status;
    rig.step("empty", ReplyStep::Finish { status, events: Write::default(), report: Some("it".into()) })
        .unwrap();
    rig.real.apply(Action::Redact { seq: 2, placeholder: text(0), at_version: None, ends_summaries: false });
    assert_eq!(
        (rig.chunks("empty", 0), rig.read(RepliesQuery::Options(id("empty"))).chunks),
        (vec![], vec![])
    );
}

#[test]
fn a_writer_that_was_heard_meanwhile_is_not_abandoned() {
    let mut rig = Rig::new();
    let writer = rig.begin(beginning("r")).unwrap().writer;
    let [ReplyNeed::Watch { heard, .. }] = rig.needs()[..] else { panic!("{:?}", rig.needs()) };
    assert_eq!(rig.write("r", writer, 0..0), Ok(0));
    assert_eq!(rig.step("r", ReplyStep::Abandon { heard }).unwrap().status, ReplyStatus::Open);
    rig.real.now_ms += 60 * 60 * 1_000;
    assert_eq!(rig.needs(), [ReplyNeed::Abandon]);
}

#[test]
fn chunks_are_forgotten_first_and_then_the_outcome() {
    let mut rig = Rig::new();
    let without_replies = rig.real.current().encode().len();
    rig.begin(BeginReply { chunks: vec![chunk(1)], ..beginning("r") }).unwrap();
    rig.finish("r", Write::default());
    let ended_ms = rig.real.now_ms;
    for (passed, has_chunks) in [
        (CHUNKS_KEPT_MS - 1, Some(true)),
        (CHUNKS_KEPT_MS, Some(false)),
        (OUTCOME_KEPT_MS - 1, Some(false)),
        (OUTCOME_KEPT_MS, None),
    ] {
        rig.real.now_ms = ended_ms + passed;
        assert_eq!(rig.needs().len(), usize::from(passed % 1_000 == 0));
        rig.step("r", ReplyStep::Forget).unwrap();
        assert_eq!(rig.info("r").map(|info| info.has_chunks), has_chunks);
    }
    assert_eq!((rig.real.current().encode().len(), rig.real.current().due().len()), (without_replies, 0));
}

#[test]
fn only_a_sliding_expiry_waits_for_a_reply() {
    for (expiry, waits) in [(NewExpiry::After { after_ms: 5 }, true), (NewExpiry::At { due_ms: 5 }, false)] {
        let mut rig = Rig::new();
        rig.real.apply(Action::Put(Put { expiry: Some(expiry), ..Put::default() }));
        rig.begin(beginning("r")).unwrap();
        assert_eq!(rig.real.current().due_ms().is_none(), waits);
        rig.finish("r", Write::default());
        assert!(rig.real.current().due_ms().is_some());
    }
}

#[test]
fn packing_keeps_the_record_small() {
    let mut rig = Rig::new();
    let writer = rig.begin(beginning("r")).unwrap().writer;
    let count = 3 * PACK_FROM as u64;
    let mut largest = 0;
    for number in 0..count {
        rig.write_these("r", writer, number, &["x".into()]).next.unwrap();
        if let [ReplyNeed::Watch { pack_from: Some(from), .. }] = rig.needs()[..] {
            largest = largest.max(rig.real.current().encode().len());
            let chunks = Chunks::new(&rig.chunks("r", from));
            rig.step("r", ReplyStep::Pack { from, chunks }).unwrap();
        }
    }
    assert!((1..16 * PACK_FROM).contains(&largest) && rig.real.current().encode().len() < 256, "{largest}");
    assert_eq!(rig.chunks("r", 700).len() as u64, count - 700);
}

#[test]
fn limits_end_or_reject_replies() {
    let too_large = Err(Rejection::ReplyEnded { status: ReplyStatus::TooLarge });
    let mut rig = Rig::new();
    let writers: Vec<_> =
        (0..MAX_OPEN_REPLIES).map(|n| rig.begin(beginning(&n.to_string())).unwrap().writer).collect();
    assert_eq!(rig.begin(beginning("more")), Err(Rejection::TooManyReplies));

    let all = Bytes::from(vec![0; MAX_REPLY_BYTES as usize - Chunks::stored_len(b"")]);
    assert_eq!(rig.write_these("0", writers[0], 0, &[all]).next, Ok(1));
    assert_eq!(rig.write("0", writers[0], 1..2), too_large);
    let mut older = Rig::under(Rules::Protocol7);
    let writer = older.begin(beginning("r")).unwrap().writer;
    assert_eq!(older.write_these("r", writer, 0, &[vec![0; 32 << 20].into()]).next, too_large);
    let pieces = MAX_PIECES as u64;
    (0..pieces).for_each(|number| assert!(rig.write("1", writers[1], number..number + 1).is_ok()));
    assert_eq!(rig.write("1", writers[1], pieces..pieces + 1), too_large);
    assert_eq!(rig.needs()[..2], [ReplyNeed::Finish; 2]);

    let mut rig = Rig::new();
    for name in (0..=MAX_ENDED).map(|n| n.to_string()) {
        rig.begin(beginning(&name)).unwrap();
        rig.finish(&name, Write::default());
    }
    assert_eq!((rig.read(RepliesQuery::All).replies.len(), rig.info("0")), (MAX_ENDED, None));
}

/// A beginning, an entry with chunks, an end, a finish, and the record of the open reply. Under the current
/// rules the reply ends with a report and no events, and the record after that comes last.
fn encodings(rules: Rules) -> Vec<Bytes> {
    let mut rig = Rig::under(rules);
    let writer = rig.begin(BeginReply { metadata: Some("{}".into()), ..beginning("r") }).unwrap().writer;
    rig.write("r", writer, 0..2).unwrap();
    let record = rig.real.current().encode();
    let note = (rules == Rules::Protocol8).then(|| Bytes::from("note"));
    let end = EndReply { writer, next: Some(2), failed: false, events: None, note: note.clone() };
    rig.step("r", ReplyStep::End(end)).unwrap();
    let events = if note.is_some() { Write::default() } else { events(None) };
    rig.step("r", ReplyStep::Finish { status: ReplyStatus::Completed, events, report: note.clone() })
        .unwrap();
    let ended = note.map(|_| rig.real.current().encode());
    rig.journal.into_values().chain([record]).chain(ended).collect()
}

#[test]
fn encodings_have_not_changed() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/commands/replies/golden_bytes.txt");
    let both = [Rules::Protocol7, Rules::Protocol8].map(encodings);
    let stopping = Guard { stopped_at: Some(300), ..guard(IfReplying::Stop) };
    let stopping = Harness::new().command(stopping, Action::Tombstone).encode();
    let found: String = both.iter().flatten().chain([&stopping]).map(|bytes| hex(bytes) + "\n").collect();
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(path, &found).unwrap();
    }
    assert_eq!(found, std::fs::read_to_string(path).unwrap());
    for encodings in &both {
        assert_eq!([0, 1, 2, 3].map(|at| Command::begins_reply(&encodings[at])), [true, false, false, false]);
    }
}
