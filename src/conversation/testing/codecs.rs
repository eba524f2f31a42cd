//! Tests encodings: golden bytes, round trips, and hostile input. Other tests also encode and decode each
//! record after every command.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::super::*;
use super::generate::message;
use super::{Harness, MemoryStore, append, bodies_of, put, text};
use crate::messages::pairing::RecentCalls;
use crate::record::generation::Generation;
use crate::record::runs::MAX_COUNT;
use crate::shared_testing::hex;

fn unhex(text: &str) -> Bytes {
    let digit = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(digit).collect()
}

fn id() -> ConversationId {
    ConversationId::parse("chat:1").unwrap()
}

fn command(action: Action) -> Command {
    Command::new(id(), 1_700_000_000_123, action)
}

fn tool_message() -> NewMessage {
    let part = |kind: &str, tool| PartMeta {
        kind: PartKind::new(kind).unwrap(),
        tokens: 200,
        marker_tokens: 6,
        tool,
    };
    NewMessage {
        body: Bytes::from_static(br#""role":"assistant","parts":[],"metadata":{}"#),
        token_count: 70_000,
        role: RoleKind::User,
        parts: vec![
            part("tool_call", ToolRef::Call(Some(0x0123_4567_89ab_cdef))),
            part("x-thing", ToolRef::Result(None)),
            part("tool-a", ToolRef::Exchange(Some(2))),
        ],
        hints: Default::default(),
    }
}

fn commands() -> Vec<(&'static str, Command)> {
    let policy = Policy::parse(Bytes::from_static(br#"{"strategy":"manual"}"#)).unwrap();
    let metadata = Some(Bytes::from_static(br#"{"a":1}"#));
    let idempotency = Some(Idempotency { key: [1; 16], body: [2; 16] });
    let range = CompactRange { from: Some(300), to: None };
    vec![
        ("put_nothing", command(put())),
        (
            "put",
            command(Action::Put(Put {
                token_budget: Some(1_000_000),
                trigger_ratio: Some(0.5),
                policy: Some(policy),
                metadata,
                ..Put::default()
            })),
        ),
        ("patch", command(Action::PatchMetadata { patch: Bytes::from_static(br#"{"a":null}"#) })),
        (
            "append",
            command(Action::Append {
                messages: vec![tool_message(), text(5)],
                idempotency,
                if_version: Some(u64::MAX - 1),
            }),
        ),
        ("compact", command(Action::Compact { range, replacement: vec![text(9)], if_version: Some(0) })),
        ("tombstone", command(Action::Tombstone)),
        ("restore", command(Action::Restore(restored()))),
        (
            "restore with keys",
            command(Action::Restore(Restore { keys: Some(restored_keys()), ..restored() })),
        ),
    ]
}

/// Commands that came with generations of ids. The first release does not know them.
fn commands_of_generations() -> Vec<(&'static str, Command)> {
    let revisions = vec![Revision { version: 300, generation: 0x0102_0304 }];
    let guard = Guard {
        version: Some(u64::MAX),
        one_of: Some(Revisions::These(revisions)),
        none_of: Some(Revisions::Any),
        ..Guard::default()
    };
    let expiry = Expiry { due_ms: 1_700_000_000_500, after_ms: Some(60_000) };
    let rewound = vec![Summary::rewound(1, 1)];
    let mut versions = restored().versions;
    versions.push(RestoredVersion::Change(ChangeKind::Rewound { from_seq: 2, to_seq: 2 }));
    versions.push(RestoredVersion::Change(ChangeKind::Redacted { seq: 1 }));
    let restore = Restore {
        versions,
        keys: Some(restored_keys()),
        first_version: 300,
        event_ids: vec![(1, EventId { id: 1, content: 2 })],
        expiry: Some(expiry),
        ..restored()
    };
    vec![
        ("guarded", Command { guard, ..command(Action::Tombstone) }),
        ("put_times", command(Action::Put(timed(NewExpiry::After { after_ms: 60_000 })))),
        ("put_end", command(Action::Put(timed(NewExpiry::At { due_ms: 1_700_000_000_500 })))),
        ("put_no_end", command(Action::Put(timed(NewExpiry::Never)))),
        ("write", command(Action::Write(Box::new(written())))),
        ("write_nothing", command(Action::Write(Box::default()))),
        ("erase", command(Action::Erase)),
        ("expire", command(Action::Expire)),
        ("erase_event", command(Action::Redact { seq: 300, stand_in: text(5), at_version: None })),
        (
            "erase_event_as_read",
            command(Action::Redact { seq: 300, stand_in: text(5), at_version: Some(305) }),
        ),
        ("rewind", command(Action::Rewind { to_seq: -1 })),
        ("lend", command(Action::Pin { fork: pin("b").fork, at_seq: 129 })),
        ("repay", command(Action::Unpin(pin("b")))),
        ("fork", command(Action::Fork(Box::new(fork())))),
        ("fork_taken_back", command(Action::Fork(Box::new(Fork { rewound, ..fork() })))),
        ("fill_nothing", filled(FillPart::Nothing)),
        ("fill_records", filled(FillPart::Records(records()))),
        ("fill_bodies", filled(FillPart::Bodies { first_seq: 129, bodies: vec![tool_message().body] })),
        ("fill_erased", filled(FillPart::Erased { version: 305, seq: 129, stand_in: text(5) })),
        ("lend_by_loan", command(Action::Pin { fork: ForkRef::In(7), at_seq: 129 })),
        ("repay_by_loan", command(Action::Unpin(numbered_pin()))),
        ("fork_by_loan", command(Action::Fork(Box::new(Fork { source: source_by_pin(), ..fork() })))),
        ("fill_by_loan", command(Action::Fill(Fill { source: source_by_pin(), part: FillPart::Nothing }))),
        ("restore_life", command(Action::Restore(restore))),
        (
            "take_out",
            command(Action::Compact {
                range: CompactRange { from: Some(300), to: None },
                replacement: Vec::new(),
                if_version: None,
            }),
        ),
    ]
}

/// Commands that nodes up to protocol 5 cannot read.
fn commands_of_protocol_6() -> Vec<(&'static str, Command)> {
    let superseded = vec![Summary { from_seq: 1, to_seq: 1, replacement: vec![meta(RoleKind::User)].into() }];
    let fork = Fork { superseded, bodies: vec![tool_message().body; 2], ..fork() };
    let links = [(1, ToolLinks(Bytes::from_static(b"\x01\x01")))].into();
    let recorded = Some(Recorded { links, rewound: [(2, 1)].into(), ..Recorded::default() });
    vec![
        ("fork_superseded", command(Action::Fork(Box::new(fork)))),
        ("restore_as_recorded", command(Action::Restore(Restore { recorded, ..restored() }))),
    ]
}

/// Commands that nodes up to protocol 6 cannot read.
fn commands_that_summarise() -> Vec<(&'static str, Command)> {
    let range = CompactRange { from: Some(300), to: None };
    let summarise =
        Action::Summarise { range, replacement: vec![text(9)], if_version: None, read_version: Some(305) };
    vec![
        ("summarise", command(summarise)),
        ("patch_untouched", command(Action::PatchUntouched { patch: Bytes::from_static(br#"{"a":null}"#) })),
    ]
}

fn commands_that_rewind() -> Vec<(&'static str, Command)> {
    let idempotency = Some(Idempotency { key: [1; 16], body: [2; 16] });
    let write = Write { rewind_to: Some(-2), replace: true, keep_ids: true, ..written() };
    let recorded = Some(Recorded { counted: Counted::Summaries, ..Recorded::default() });
    let record = IdempotencyRecord {
        first_seq: 3,
        count: 0,
        version: 3,
        body: [2; 16],
        at_ms: 7,
        created: false,
        rewound: Some((2, 2)),
    };
    let keys = Some(RestoredKeys { after: 0, keys: vec![([1; 16], record)] });
    vec![
        ("rewind_once", command(Action::RewindOnce { to_seq: -1, idempotency })),
        ("write_rewinding", command(Action::Write(Box::new(write)))),
        ("restore_many_ranges", command(Action::Restore(Restore { recorded, ..restored() }))),
        ("restore_key_of_rewind", command(Action::Restore(Restore { keys, ..restored() }))),
    ]
}

#[test]
fn commands_that_rewind_need_protocol_7() {
    for (name, command) in commands_that_rewind() {
        assert_eq!(command.required_protocol(), 7, "{name}");
    }
}

fn commands_of_trees() -> Vec<(&'static str, Command)> {
    let patch = Bytes::from_static(br#"{"a":null}"#);
    let patches: Patches = [(2, patch.clone())].into_iter().collect();
    let copy = Relation { kind: RelationKind::Copy, from_seq: 3, to_seq: 3, of_seq: 1 };
    let rewind = ChangeKind::Rewound { from_seq: 1, to_seq: 2 };
    let lineage =
        vec![Change { version: 3, kind: rewind }, Change { version: 5, kind: ChangeKind::Related(copy) }];
    let changes = [ChangeKind::Related(copy), ChangeKind::Patched { seq: 3 }];
    let versions = changes.into_iter().map(RestoredVersion::Change).collect();
    let guard = Guard { if_replying: IfReplying::Beside, ..Guard::default() };
    vec![
        (
            "switch",
            command(Action::Switch(Switch {
                to_seq: 300,
                from_bodies: FromBodies { call_ids: [((2, 1), 7)].into(), ..FromBodies::default() },
                knows_saves: false,
            })),
        ),
        ("relate", command(Action::Relate(Relation { kind: RelationKind::Alternative, ..copy }))),
        (
            "patch_event",
            command(Action::PatchEvent(PatchEvent { seq: 2, at_version: 300, patch, keeps_nulls: true })),
        ),
        (
            "fork_with_lineage",
            command(Action::Fork(Box::new(Fork { lineage, patches: patches.clone(), ..fork() }))),
        ),
        ("restore_with_patches", command(Action::Restore(Restore { versions, patches, ..restored() }))),
        ("guard_beside", Command { guard, ..command(Action::Tombstone) }),
    ]
}

#[test]
fn commands_of_trees_need_protocol_10() {
    for (name, command) in commands_of_trees() {
        assert_eq!(command.required_protocol(), 10, "{name}");
        assert_eq!(Command { rules: Rules::Current, ..command }.required_protocol(), 10, "{name}");
    }
}

fn commands_of_requests() -> Vec<(&'static str, Command)> {
    let receipt = Some(Receipt { prefix: 0x0c1e_09aa, tokens: 840, messages: Receipt::count(300) });
    let reply = NewMessage { hints: Hints { billed_tokens: 900, receipt, ..Hints::NONE }, ..text(1) };
    let versions = vec![RestoredVersion::Change(ChangeKind::Overflow { max_tokens: 300 })];
    vec![
        ("append_with_receipt", command(append(vec![reply]))),
        ("overflow", command(Action::Overflow { max_tokens: 300 })),
        ("restore_with_overflow", command(Action::Restore(Restore { versions, ..restored() }))),
    ]
}

#[test]
fn receipts_and_overflows_need_protocol_12() {
    for (name, command) in commands_of_requests() {
        assert_eq!(command.required_protocol(), 12, "{name}");
    }
}

fn checkpoint_entries() -> Vec<CheckpointEntry> {
    let entry = CheckpointEntry { key: 7, is_lazy: false, copy_of: None, data: Bytes::from_static(b"step") };
    vec![entry.clone(), CheckpointEntry { key: u64::MAX, is_lazy: true, copy_of: Some(9), ..entry }]
}

fn commands_of_checkpoints() -> Vec<(&'static str, Command)> {
    let (cursor, create) = (CheckpointCursor { epoch: 5, number: 300 }, Some(timed(NewExpiry::Never)));
    let write = WriteCheckpoints { cursor, remove: [3].into(), add: checkpoint_entries(), create };
    let checkpoints = Some(RestoredCheckpoints { is_reset: true, entries: checkpoint_entries() });
    vec![
        ("write_checkpoints", command(Action::WriteCheckpoints(Box::new(write)))),
        ("restore_with_checkpoints", command(Action::Restore(Restore { checkpoints, ..restored() }))),
    ]
}

#[test]
fn checkpoints_need_protocol_13() {
    for (name, command) in commands_of_checkpoints() {
        assert_eq!(command.required_protocol(), 13, "{name}");
    }
    let rejected = [Rejection::StaleCheckpoints, Rejection::TooManyCheckpoints].map(Outcome::Rejected);
    let written = Outcome::Checkpointed(CheckpointCursor { epoch: 5, number: 300 });
    for (outcome, bytes) in
        rejected.into_iter().chain([written]).zip(["010450", "010451", "01500500000000000000ac02"])
    {
        assert_eq!((outcome.encode(), Outcome::decode(unhex(bytes))), (unhex(bytes), Ok(outcome)));
    }
}

fn with_checkpoints() -> Conversation {
    let mut real = Harness::new();
    let write =
        WriteCheckpoints { add: checkpoint_entries(), create: Some(Put::default()), ..Default::default() };
    real.apply(Action::WriteCheckpoints(Box::new(write)));
    real.current().clone()
}

/// A record with a copy and a patch.
fn annotated() -> Conversation {
    let mut real = Harness::new();
    real.apply(put());
    real.apply(append(vec![text(1), text(2)]));
    real.apply(Action::Rewind { to_seq: 0 });
    real.apply(Action::Switch(Switch { to_seq: 1, ..Switch::default() }));
    let patch = Bytes::from_static(br#"{"a":1}"#);
    real.apply(Action::PatchEvent(PatchEvent { seq: 4, at_version: 0, patch, keeps_nulls: false }));
    real.current().clone()
}

fn commands_of_queues() -> Vec<(&'static str, Command)> {
    let take = TakeQueued { by: Some((ReplyId::parse("r").unwrap(), 300)), interrupts: true };
    let changes = [QueueChange::Added, QueueChange::Withdrawn { queued: 300 }, QueueChange::Joined];
    let versions = changes.map(|change| RestoredVersion::Change(ChangeKind::Queue(change))).into();
    vec![
        ("write_that_queues", command(super::queue::queueing(3))),
        ("take_queued", command(Action::TakeQueued(take))),
        ("withdraw", command(Action::Withdraw { number: 300 })),
        ("restore_queue_changes", command(Action::Restore(Restore { versions, ..restored() }))),
    ]
}

#[test]
fn commands_of_queues_need_protocol_13() {
    for (name, command) in commands_of_queues() {
        assert_eq!(command.required_protocol(), 13, "{name}");
    }
}

fn commands_with_copies() -> Vec<(&'static str, Command)> {
    let trimmed = [(2, tool_message().body)].into();
    let from_bodies = FromBodies { call_ids: [((2, 1), 7)].into(), trimmed, read_version: 305 };
    let ranges = vec![CopiedRange { after_messages: 1, from_seq: 2, to_seq: 300 }];
    let copies = Copies { ranges, from_bodies: from_bodies.clone(), declared: None };
    let moved = Relation { kind: RelationKind::Moved, from_seq: 3, to_seq: 3, of_seq: 1 };
    let versions = vec![RestoredVersion::Change(ChangeKind::Related(moved))];
    vec![
        ("write_with_copies", command(Action::Write(Box::new(Write { copies, ..written() })))),
        (
            "switch_to_newest_save",
            command(Action::Switch(Switch { to_seq: 300, from_bodies, knows_saves: true })),
        ),
        (
            "relate_removed",
            command(Action::Relate(Relation { kind: RelationKind::Removed, of_seq: 3, ..moved })),
        ),
        ("restore_moved", command(Action::Restore(Restore { versions, ..restored() }))),
    ]
}

#[test]
fn commands_with_copies_need_protocol_12() {
    for (name, command) in commands_with_copies() {
        assert_eq!(command.required_protocol(), 12, "{name}");
    }
}

fn write_with_declared_copies() -> (&'static str, Command) {
    let mut copies = Copies { declared: Some(RelationKind::Moved), ..Copies::default() };
    copies.push(0, 300);
    ("write_with_declared_copies", command(Action::Write(Box::new(Write { copies, ..Write::default() }))))
}

#[test]
fn declared_copies_need_protocol_13() {
    assert_eq!(write_with_declared_copies().1.required_protocol(), 13);
}

fn commands_that_edit() -> Vec<(&'static str, Command)> {
    let from_bodies =
        FromBodies { trimmed: [(4, tool_message().body)].into(), read_version: 305, ..FromBodies::default() };
    let idempotency = Some(Idempotency { key: [1; 16], body: [2; 16] });
    let edit = EditEvent { at_version: 300, idempotency, from_bodies, ..super::edit_of(3, tool_message()) };
    let edited = Relation { kind: RelationKind::Edited, from_seq: 3, to_seq: 3, of_seq: 1 };
    let versions = vec![RestoredVersion::Change(ChangeKind::Related(edited))];
    vec![
        ("edit", command(Action::Edit(Box::new(edit)))),
        ("remove_rounds", command(Action::RemoveRounds { from_seq: 2, to_seq: 300 })),
        ("relate_edited", command(Action::Relate(edited))),
        ("restore_edited", command(Action::Restore(Restore { versions, ..restored() }))),
    ]
}

#[test]
fn commands_that_edit_need_protocol_13() {
    for (name, command) in commands_that_edit() {
        assert_eq!(command.required_protocol(), 13, "{name}");
    }
}

fn all_commands() -> Vec<(&'static str, Command)> {
    commands()
        .into_iter()
        .chain(commands_of_generations())
        .chain(commands_of_protocol_6())
        .chain(commands_that_rewind())
        .chain(commands_that_summarise())
        .chain(commands_of_queues())
        .chain(commands_of_trees())
        .chain(commands_of_requests())
        .chain(commands_of_checkpoints())
        .chain([write_with_declared_copies()])
        .chain(commands_with_copies())
        .chain(commands_that_edit())
        .collect()
}

/// A `Put` of times alone.
fn timed(expiry: NewExpiry) -> Put {
    Put {
        created_at_ms: Some(1_600_000_000_000),
        updated_at_ms: Some(1_600_000_000_001),
        expiry: Some(expiry),
        ..Put::default()
    }
}

fn written() -> Write {
    Write {
        messages: vec![tool_message(), text(5)],
        event_ids: vec![Some(EventId { id: 1, content: 2 }), None],
        idempotency: Some(Idempotency { key: [1; 16], body: [2; 16] }),
        create: Some(timed(NewExpiry::Never)),
        metadata: Some(Bytes::from_static(br#"{"a":null}"#)),
        close: true,
        ..Write::default()
    }
}

fn pin(fork: &str) -> ForkPin {
    let fork = ForkRef::Id(ConversationId::parse(fork).unwrap());
    ForkPin { fork, at_seq: 129, number: 1_700_000_000_600 }
}

fn numbered_pin() -> ForkPin {
    ForkPin { fork: ForkRef::In(7), at_seq: 129, number: 300 }
}

fn source() -> ForkSource {
    let id = ConversationId::parse("a").unwrap();
    ForkSource { reference: SourceRef::Id { id, first_version: 300 }, at_seq: 129 }
}

fn source_by_pin() -> ForkSource {
    ForkSource { reference: SourceRef::Pin { group: 7, first_pin: 299, pin: 300 }, at_seq: 129 }
}

fn filled(part: FillPart) -> Command {
    command(Action::Fill(Fill { source: source(), part }))
}

fn fork() -> Fork {
    let summary = Summary { from_seq: 1, to_seq: 2, replacement: vec![meta(RoleKind::User)].into() };
    Fork {
        has_pinned: false,
        source: source(),
        version: 305,
        settings: Arc::default(),
        metadata: Bytes::from_static(br#"{"a":1}"#),
        expiry: Some(Expiry { due_ms: 1_700_000_000_500, after_ms: None }),
        newest: records(),
        leading_system: Some(meta(RoleKind::System)),
        rewound: Vec::new(),
        summaries: vec![summary],
        superseded: Vec::new(),
        bodies: vec![tool_message().body],
        calls: RecentCalls::default(),
        lineage: Vec::new(),
        patches: Patches::default(),
    }
}

fn records() -> Records {
    Records {
        first_seq: 129,
        events: vec![meta(RoleKind::User)],
        event_ids: vec![Some(EventId { id: 1, content: 2 })],
    }
}

/// A message that is trimmed, or whose body is elsewhere.
fn meta(role: RoleKind) -> MessageMeta {
    let location = Location { len: 43, crc: 0x0102_0304, ..Location::default() };
    MessageMeta::new(role, Parts::TEXT, 5, location, 1_700_000_000_200)
}

fn restored() -> Restore {
    let settings = Arc::new(Settings::default());
    let versions = vec![
        RestoredVersion::Change(ChangeKind::Created(settings.clone())),
        RestoredVersion::Events {
            inserted_at_ms: 1_700_000_000_200,
            messages: vec![tool_message(), text(5)],
        },
        RestoredVersion::Change(ChangeKind::Settings(settings)),
        RestoredVersion::Change(ChangeKind::Metadata),
        RestoredVersion::Change(ChangeKind::Compaction(RestoredSummary {
            from_seq: 1,
            to_seq: 2,
            inserted_at_ms: 1_700_000_000_300,
            replacement: vec![text(9)],
        })),
        RestoredVersion::Change(ChangeKind::Tombstoned),
    ];
    let end = RestoreEnd { metadata: Bytes::from_static(br#"{"a":1}"#), updated_at_ms: 1_700_000_000_400 };
    Restore { versions, end: Some(end), ..Restore::default() }
}

fn restored_keys() -> RestoredKeys {
    let (body, at_ms) = ([6; 16], 1_700_000_000_200);
    let record =
        IdempotencyRecord { first_seq: 1, count: 2, version: 2, body, at_ms, created: false, rewound: None };
    RestoredKeys { after: 0, keys: vec![([5; 16], record)] }
}

/// A conversation with every kind of content, and more than one run of messages and of changes.
fn rich() -> Harness {
    let mut real = Harness::new();
    real.apply(put());
    let system = NewMessage { role: RoleKind::System, ..text(3) };
    real.apply(append(vec![system, tool_message()]));
    real.apply(append((0..140).map(text).collect()));
    let idempotency = Some(Idempotency { key: [3; 16], body: [4; 16] });
    real.apply(Action::Append { messages: vec![text(8), tool_message()], idempotency, if_version: None });
    for n in 0..140 {
        let patch = Bytes::from(format!(r#"{{"n":{n}}}"#));
        real.apply(Action::PatchMetadata { patch });
    }
    let range = |from, to| CompactRange { from: Some(from), to: Some(to) };
    let compact = |range, replacement| Action::Compact { range, replacement, if_version: None };
    real.apply(compact(range(3, 90), vec![text(2), tool_message()]));
    let (name, settings) = commands().remove(1);
    assert_eq!(name, "put");
    real.apply(settings.action);
    real
}

/// Like [`rich`], but archived up to version 200.
fn archived() -> Conversation {
    let mut conversation = rich().current().clone();
    assert!(conversation.mark_archived(1_000, 200));
    conversation
}

/// Like [`rich`], but trimmed as far as its window allows.
fn trimmed() -> Harness {
    let mut real = rich();
    let range = CompactRange { from: Some(2), to: Some(142) };
    real.apply(Action::Compact { range, replacement: vec![text(2)], if_version: None });
    let version = real.current().version();
    assert!(real.conversation.as_mut().unwrap().mark_archived(1_000, version));
    assert_eq!(real.trim(0, u64::MAX), EVENT_RUN);
    real
}

/// Like [`archived`], with everything that belongs to one generation of the id.
fn in_a_later_generation() -> Conversation {
    let uncopied = Uncopied { records_before: 129, bodies_before: 130, erased_after: 305 };
    let origin = Origin::Known { source: source(), uncopied };
    let generation = Generation {
        first_version: 300,
        expiry: Some(Expiry { due_ms: 1_700_000_000_500, after_ms: Some(60_000) }),
        pins: vec![pin("b"), pin("c")],
        first_pin: 0,
        origin: Some(Box::new(origin)),
        hidden: Some(Hidden { index: 300, at_ms: 1_700_000_000_700 }),
        events_with_id: 2,
    };
    Conversation { generation, ..archived() }
}

/// Like [`in_a_later_generation`], but source and forks are known by their pins.
fn with_pins() -> Conversation {
    let mut conversation = in_a_later_generation();
    let origin = Origin::Known { source: source_by_pin(), uncopied: Uncopied::NOTHING };
    conversation.generation = Generation {
        pins: vec![numbered_pin()],
        first_pin: 299,
        origin: Some(Box::new(origin)),
        ..conversation.generation
    };
    conversation
}

/// `golden_bytes.txt` holds what this version writes. If it changes, data on disk is written differently.
/// That needs a new format version, and the old bytes must still be readable. `BLESS=1` writes the file
/// again.
#[test]
fn encodings_have_not_changed() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testing/golden_bytes.txt");
    let real = rich();
    let (body, at_ms) = ([5; 16], 1_700_000_000_000);
    let record = IdempotencyRecord {
        first_seq: 300,
        count: 2,
        version: 305,
        body,
        at_ms,
        created: false,
        rewound: None,
    };
    let mut encodings: Vec<(&str, Bytes)> =
        all_commands().into_iter().map(|(name, command)| (name, command.encode())).collect();
    encodings.push(("conversation", archived().encode()));
    encodings.push(("event_run", real.store.event_run(&real.id, 1).unwrap().encode()));
    encodings.push(("change_run", real.store.change_run(&real.id, 0).unwrap().encode()));
    encodings.push(("conversation_with_checkpoints", with_checkpoints().encode()));
    encodings.push(("idempotency", record.encode()));
    encodings.push(("conversation_with_queue", super::queue::with_queue().encode()));
    let shortened = trimmed();
    encodings.push(("trimmed_conversation", shortened.current().encode()));
    encodings.push(("trimmed_run", shortened.store.event_run(&real.id, 1).unwrap().encode()));
    encodings.push(("conversation_of_life", in_a_later_generation().encode()));
    encodings.push(("conversation_with_loans", with_pins().encode()));
    encodings.push(("changes_of_life", changes_of_generation().encode()));
    let creating = IdempotencyRecord { created: true, ..record };
    encodings.push(("idempotency_created", creating.encode()));
    encodings.push(("annotated_conversation", annotated().encode()));
    let found: String = encodings.iter().map(|(name, bytes)| format!("{name} {}\n", hex(bytes))).collect();
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, &found).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap();
    assert_eq!(found, golden);

    let read = |name: &str| {
        unhex(golden.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap())
    };
    for (name, command) in all_commands() {
        assert_eq!(Command::decode(read(name), FrameLocation::default()).unwrap().0, command);
    }
    assert_eq!(Conversation::decode(read("conversation")), Ok(archived()));
    assert_eq!(Conversation::decode(read("conversation_with_checkpoints")), Ok(with_checkpoints()));
    assert_eq!(Conversation::decode(read("annotated_conversation")), Ok(annotated()));
    assert_eq!(
        EventRun::decode(read("event_run")).map(Arc::new),
        Ok(real.store.event_run(&real.id, 1).unwrap())
    );
    assert_eq!(
        ChangeRun::decode(read("change_run")).map(Arc::new),
        Ok(real.store.change_run(&real.id, 0).unwrap())
    );
    assert_eq!(IdempotencyRecord::decode(read("idempotency")), Ok(record));
    assert_eq!(Conversation::decode(read("trimmed_conversation")).as_ref(), Ok(shortened.current()));
    assert_eq!(
        EventRun::decode(read("trimmed_run")).map(Arc::new),
        Ok(shortened.store.event_run(&real.id, 1).unwrap())
    );
    assert_eq!(Conversation::decode(read("conversation_of_life")), Ok(in_a_later_generation()));
    assert_eq!(Conversation::decode(read("conversation_with_loans")), Ok(with_pins()));
    assert_eq!(ChangeRun::decode(read("changes_of_life")), Ok(changes_of_generation()));
    assert_eq!(IdempotencyRecord::decode(read("idempotency_created")), Ok(creating));
}

/// Changes that the first release does not know.
fn changes_of_generation() -> ChangeRun {
    let rewound = Change { version: 300, kind: ChangeKind::Rewound { from_seq: 2, to_seq: 300 } };
    let redacted = Change { version: 301, kind: ChangeKind::Redacted { seq: 300 } };
    ChangeRun::new(2, 130, vec![rewound, redacted])
}

#[test]
fn only_what_needs_it_is_written_in_a_new_format() {
    for (name, command) in commands() {
        let encoded = command.encode();
        assert_eq!((encoded[0], command.required_protocol()), (1, 7), "{name}");
    }
    for (name, command) in commands_of_generations() {
        let encoded = command.encode();
        assert_eq!((encoded[0], command.required_protocol()), (2, 7), "{name}");
    }
    for (name, command) in commands_of_protocol_6().into_iter().chain(commands_that_summarise()) {
        assert_eq!(command.required_protocol(), 7, "{name}");
    }
    let any_id = Command { id: ConversationId::parse("users/7").unwrap(), ..command(Action::Tombstone) };
    assert_eq!(any_id.encode()[0], 2);
    assert_eq!(Command::decode(any_id.encode(), FrameLocation::default()).unwrap().0, any_id);
    let first = |conversation: &Conversation| conversation.encode()[0];
    assert_eq!([first(&archived()), first(trimmed().current()), first(&in_a_later_generation())], [2, 3, 4]);
    assert_eq!(first(&with_pins()), 5);
}

/// The store reads only the beginning of a record to learn how far it is archived.
#[test]
fn the_beginning_of_a_record_tells_how_far_it_is_archived() {
    let mut largest = in_a_later_generation();
    (largest.version, largest.last_seq, largest.generation.first_version) = (MAX_COUNT, MAX_COUNT, MAX_COUNT);
    (largest.archived_version, largest.trimmed_seq) = (Some(MAX_COUNT), MAX_COUNT);
    (largest.created_at_ms, largest.updated_at_ms, largest.changed_index) = (u64::MAX, u64::MAX, u64::MAX);
    for conversation in [archived(), in_a_later_generation(), largest] {
        let beginning = conversation.encode().slice(..PROGRESS_BYTES);
        let progress = conversation.standing();
        assert_eq!(Conversation::peek(beginning), Ok(progress));
        assert_eq!(progress.archived_version(), conversation.archived_version());
        assert_eq!(progress.unarchived(), conversation.unarchived());
    }
}

/// One file for each format that earlier versions wrote and this one does not.
#[test]
fn records_of_older_formats_are_read() {
    let format_1 = include_str!("record_format_1.txt");
    assert_eq!(Conversation::decode(unhex(format_1.trim())).as_ref(), Ok(rich().current()));
}

#[test]
fn a_text_message_is_small() {
    assert!(size_of::<MessageMeta>() <= 64);
    let mut real = Harness::new();
    real.apply(put());
    let empty = real.current().encode().len();
    for n in 0..127 {
        real.now_ms += 2_000;
        real.apply(append(vec![text(100 + n)]));
    }
    let metas = real.current().encode().len() - empty;
    assert!(metas <= 20 * 127, "{metas}");
    let heap = real.current().heap_bytes();
    assert!((48 * 127..48 * 127 + 4_096).contains(&heap), "{heap}");
}

#[test]
fn decoding_a_command_locates_its_bodies() {
    for (_, command) in all_commands() {
        let encoded = command.encode();
        let base = FrameLocation { segment: 7, offset: 1_000 };
        let (decoded, locations) = Command::decode(encoded.clone(), base).unwrap();
        assert_eq!(decoded, command);
        let bodies = bodies_of(&command);
        assert_eq!(locations.len(), bodies.len());
        for (body, location) in bodies.iter().zip(locations) {
            let start = (location.offset - base.offset) as usize;
            assert_eq!(encoded[start..start + location.len as usize], **body);
            assert_eq!((location.segment, location.crc), (7, crc32c::crc32c(body)));
        }
        let beyond = FrameLocation { segment: 7, offset: u32::MAX - 3 };
        assert_eq!(Command::decode(encoded, beyond).is_err(), !bodies.is_empty());
    }
}

#[test]
fn versions_and_ordinals_from_the_future_are_rejected() {
    let mut encoded = command(Action::Tombstone).encode().to_vec();
    encoded[0] = 4;
    let decoded = Command::decode(encoded.clone().into(), FrameLocation::default());
    assert_eq!(decoded, Err(CodecError::UnknownVersion(4)));
    encoded[0] = 1;
    *encoded.last_mut().unwrap() = 9;
    let decoded = Command::decode(encoded.into(), FrameLocation::default());
    assert_eq!(decoded, Err(CodecError::UnknownOrdinal { what: "action", value: 9 }));
}

#[test]
fn digests_ignore_positions_in_the_journal() {
    let real = rich();
    let mut elsewhere = real.current().clone();
    elsewhere.visit_locations(&mut |location| location.offset += 77);
    assert_ne!(&elsewhere, real.current());
    assert_eq!(elsewhere.logical_digest(), real.current().logical_digest());
    elsewhere.visit_locations(&mut |location| location.crc += 1);
    assert_ne!(elsewhere.logical_digest(), real.current().logical_digest());
    let mut run = EventRun::clone(&real.store.event_run(&real.id, 1).unwrap());
    let digest = run.logical_digest();
    run.visit_locations(&mut |location| location.segment += 1);
    assert_eq!(run.logical_digest(), digest);
}

#[test]
fn truncated_encodings_are_rejected() {
    let real = rich();
    let of_generation = [in_a_later_generation(), with_pins()].map(|conversation| conversation.encode());
    for encoded in [real.current().encode(), trimmed().current().encode()].into_iter().chain(of_generation) {
        for len in 0..encoded.len() {
            assert!(Conversation::decode(encoded.slice(..len)).is_err(), "{len}");
        }
    }
    for (_, command) in all_commands() {
        let encoded = command.encode();
        for len in 0..encoded.len() {
            assert!(Command::decode(encoded.slice(..len), FrameLocation::default()).is_err(), "{len}");
        }
    }
}

/// A store that returns runs decoded from hostile bytes.
struct Hostile {
    events: Option<Arc<EventRun>>,
    changes: Option<Arc<ChangeRun>>,
}

impl History for Hostile {
    fn event_run(&self, id: &ConversationId, first_seq: u64) -> Result<Arc<EventRun>, HistoryError> {
        self.events.clone().ok_or(HistoryError::Missing { what: "event run", key: first_seq, id: id.clone() })
    }

    fn change_run(&self, id: &ConversationId, number: u64) -> Result<Arc<ChangeRun>, HistoryError> {
        self.changes.clone().ok_or(HistoryError::Missing { what: "change run", key: number, id: id.clone() })
    }
}

/// Decodes any bytes and uses the result. It only has to avoid panics.
fn survive(bytes: &Bytes) {
    let _ = GroupCommand::decode(bytes.clone(), FrameLocation::default());
    let _ = IdempotencyRecord::decode(bytes.clone());
    let events = EventRun::decode(bytes.clone()).ok().map(Arc::new);
    let changes = ChangeRun::decode(bytes.clone()).ok().map(Arc::new);
    let Ok(conversation) = Conversation::decode(bytes.clone()) else { return };
    let history = Hostile { events, changes };
    for at_version in [None, Some(0), Some(conversation.version() / 2)] {
        let query = WindowQuery { at_version, explain: true, ..WindowQuery::default() };
        let _ = plan_window(&conversation, &id(), &history, &query, u64::MAX);
    }
    let _ = changes_after(&conversation, &id(), &history, 0, 500, u64::MAX);
    let _ = (conversation.describe(), conversation.heap_bytes(), conversation.encode());
    for changes in [None, Some(conversation.changes_so_far())] {
        let trim = Trim { id: id(), upto_seq: u64::MAX, changes, system_seq: None };
        let _ = conversation.clone().trim(1, &history, 0, &trim);
    }
    let mut changed = conversation;
    for (_, command) in all_commands() {
        let locations = vec![Location::default(); bodies_of(&command).len()];
        let _ = apply(Some(&mut changed), 1, &command, &locations, &MemoryStore::default());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn any_bytes_are_decoded_or_rejected(mut bytes in vec(any::<u8>(), 0..300), versioned: bool) {
        if let Some(first) = bytes.first_mut().filter(|_| versioned) {
            *first = [1, 2, 3, 4, 5, 0x81, 0x82, 0x84, 0x85, 0x86][usize::from(*first) % 10];
        }
        survive(&Bytes::from(bytes));
    }

    /// Changes are sealed by their estimated size, so the estimate must be close.
    #[test]
    fn the_size_of_a_change_is_estimated_closely(replacement in vec(message(), 0..20)) {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append(vec![text(1)]));
        real.apply(Action::Compact { range: CompactRange::default(), replacement, if_version: None });
        let summary = real.current().summaries()[0].clone();
        let plain = summary.replacement.iter().map(|meta| meta.with_parts(Parts::TEXT));
        let plain = Summary { replacement: plain.collect(), ..summary.clone() };
        let messages = plain.replacement.len();
        let change = |summary| Change { version: 2, kind: ChangeKind::Compaction(summary) };
        let [listed, plain] = [summary, plain].map(change);
        let said = [&listed, &plain].map(Change::encoded_len);
        let taken = [listed, plain].map(|change| ChangeRun::new(0, 0, vec![change]).encode().len());
        prop_assert_eq!(said[0] - said[1], taken[0] - taken[1]);
        prop_assert!(said[1].abs_diff(taken[1]) <= 16 + 14 * messages, "{said:?} {taken:?}");
    }
}

#[test]
fn damaged_records_are_decoded_or_rejected() {
    let [plain, later, pinning] =
        [rich().current(), &in_a_later_generation(), &with_pins()].map(Conversation::encode);
    // What belongs to one generation is near the beginning. The rest is the same in all.
    for (encoded, upto) in [(&plain, plain.len()), (&later, 300), (&pinning, 300)] {
        for position in 0..upto {
            for damage in [0x01, 0x80, 0xff] {
                let mut damaged = encoded.to_vec();
                damaged[position] ^= damage;
                survive(&Bytes::from(damaged));
            }
        }
    }
}

/// No memory must be reserved for a count that the input cannot hold.
#[test]
fn counts_beyond_the_input_are_rejected() {
    let mut run = vec![1, 1];
    run.extend([0xff; 9]);
    run.push(1);
    assert_eq!(EventRun::decode(run.into()), Err(CodecError::Truncated));
}
