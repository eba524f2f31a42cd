//! A sample of each command, and the peer protocol that it needs.

use super::*;

pub(super) fn commands() -> Vec<(&'static str, Command)> {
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
        ("compact", command(Action::summarise(range, vec![text(9)], Some(0), None).of_protocol_6())),
        ("tombstone", command(Action::Tombstone)),
        ("restore", command(Action::Restore(restored()))),
        (
            "restore with keys",
            command(Action::Restore(Restore { keys: Some(restored_keys()), ..restored() })),
        ),
    ]
}

/// Commands that came with generations of ids. The first release does not know them.
pub(super) fn commands_of_generations() -> Vec<(&'static str, Command)> {
    let revisions = vec![Revision { version: 300, generation: 0x0102_0304 }];
    let guard = Guard {
        version: Some(u64::MAX),
        one_of: Some(Revisions::These(revisions)),
        none_of: Some(Revisions::Any),
        ..Guard::default()
    };
    let expiry = Expiry { due_ms: 1_700_000_000_500, after_ms: Some(60_000) };
    let rewound = vec![Summary::gap(1, 1)];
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
        (
            "erase_event",
            command(Action::Redact {
                seq: 300,
                placeholder: text(5),
                at_version: None,
                ends_summaries: false,
            }),
        ),
        (
            "erase_event_as_read",
            command(Action::Redact {
                seq: 300,
                placeholder: text(5),
                at_version: Some(305),
                ends_summaries: false,
            }),
        ),
        ("rewind", command(Action::rewind(-1, None).of_protocol_6())),
        ("lend", command(Action::Pin { fork: pin("b").fork, at_seq: 129 })),
        ("repay", command(Action::Unpin(pin("b")))),
        ("fork", command(Action::Fork(Box::new(fork())))),
        ("fork_taken_back", command(Action::Fork(Box::new(Fork { rewound, ..fork() })))),
        ("fill_nothing", filled(FillPart::Nothing)),
        ("fill_records", filled(FillPart::Records(records()))),
        ("fill_bodies", filled(FillPart::Bodies { first_seq: 129, bodies: vec![tool_message().body] })),
        (
            "fill_erased",
            filled(FillPart::Redacted {
                version: 305,
                seq: 129,
                placeholder: text(5),
                ends_summaries: false,
            }),
        ),
        ("lend_by_loan", command(Action::Pin { fork: ForkRef::In(7), at_seq: 129 })),
        ("repay_by_loan", command(Action::Unpin(numbered_pin()))),
        ("fork_by_loan", command(Action::Fork(Box::new(Fork { source: source_by_pin(), ..fork() })))),
        ("fill_by_loan", command(Action::Fill(Fill { source: source_by_pin(), part: FillPart::Nothing }))),
        ("restore_life", command(Action::Restore(restore))),
        (
            "take_out",
            command(
                Action::summarise(CompactRange { from: Some(300), to: None }, Vec::new(), None, None)
                    .of_protocol_6(),
            ),
        ),
    ]
}

/// Commands that nodes up to protocol 5 cannot read.
pub(super) fn commands_of_protocol_6() -> Vec<(&'static str, Command)> {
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
pub(super) fn commands_that_summarise() -> Vec<(&'static str, Command)> {
    let range = CompactRange { from: Some(300), to: None };
    let summarise = Action::summarise(range, vec![text(9)], None, Some(305));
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
        ("rewind_once", command(Action::rewind(-1, idempotency))),
        ("write_rewinding", command(Action::Write(Box::new(write)))),
        ("restore_many_ranges", command(Action::Restore(Restore { recorded, ..restored() }))),
        ("restore_key_of_rewind", command(Action::Restore(Restore { keys, ..restored() }))),
    ]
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
                knows_revisions: false,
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

fn checkpoint_entries() -> Vec<CheckpointEntry> {
    let entry = CheckpointEntry { key: 7, is_lazy: false, copy_of: None, data: Bytes::from_static(b"step") };
    vec![entry.clone(), CheckpointEntry { key: u64::MAX, is_lazy: true, copy_of: Some(9), ..entry }]
}

fn commands_of_checkpoints() -> Vec<(&'static str, Command)> {
    let cursor = CheckpointCursor { epoch: 5, number: 300 };
    let create = Some(timed(NewExpiry::Never));
    let write = WriteCheckpoints { cursor, remove: [3].into(), add: checkpoint_entries(), create };
    let checkpoints = Some(RestoredCheckpoints { is_reset: true, entries: checkpoint_entries() });
    vec![
        ("write_checkpoints", command(Action::WriteCheckpoints(Box::new(write)))),
        ("restore_with_checkpoints", command(Action::Restore(Restore { checkpoints, ..restored() }))),
    ]
}

#[test]
fn outcomes_of_checkpoints_keep_their_encoding() {
    let rejected = [Rejection::StaleCheckpoints, Rejection::TooManyCheckpoints].map(Outcome::Rejected);
    let written = Outcome::Checkpointed(CheckpointCursor { epoch: 5, number: 300 });
    for (outcome, bytes) in
        rejected.into_iter().chain([written]).zip(["010450", "010451", "01500500000000000000ac02"])
    {
        assert_eq!((outcome.encode(), Outcome::decode(unhex(bytes))), (unhex(bytes), Ok(outcome)));
    }
}

pub(super) fn with_checkpoints() -> Conversation {
    let mut real = Harness::new();
    let write =
        WriteCheckpoints { add: checkpoint_entries(), create: Some(Put::default()), ..Default::default() };
    real.apply(Action::WriteCheckpoints(Box::new(write)));
    real.current().clone()
}

fn retain(keys: &[&str]) -> Action {
    let keys = crate::RetentionKeys::new(keys.iter().map(|key| key.to_string()).collect()).unwrap();
    Action::Retain(Some(crate::RetentionPeriod { after_ms: 300, grace_ms: 7, keys }))
}

pub(super) fn with_retention(keys: &[&str]) -> Conversation {
    let mut real = Harness::new();
    real.apply(Action::Put(Put::default()));
    real.apply(retain(keys));
    real.current().clone()
}

/// A record with a copy and a patch.
pub(super) fn annotated() -> Conversation {
    let mut real = Harness::new();
    real.apply(put());
    real.apply(append(vec![text(1), text(2)]));
    real.apply(Action::rewind(0, None).of_protocol_6());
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
        ("write_that_queues", command(crate::tests::queue::queueing(3))),
        ("take_queued", command(Action::TakeQueued(take))),
        ("give_up_summary", command(Action::GiveUpSummary { lost: (300, u32::MAX), placeholder: text(0) })),
        ("withdraw", command(Action::Withdraw { number: 300 })),
        ("restore_queue_changes", command(Action::Restore(Restore { versions, ..restored() }))),
    ]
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
            "switch_to_newest_revision",
            command(Action::Switch(Switch { to_seq: 300, from_bodies, knows_revisions: true })),
        ),
        (
            "relate_removed",
            command(Action::Relate(Relation { kind: RelationKind::Removed, of_seq: 3, ..moved })),
        ),
        ("restore_moved", command(Action::Restore(Restore { versions, ..restored() }))),
    ]
}

fn write_with_declared_copies() -> (&'static str, Command) {
    let mut copies = Copies { declared: Some(RelationKind::Moved), ..Copies::default() };
    copies.push(0, 300);
    ("write_with_declared_copies", command(Action::Write(Box::new(Write { copies, ..Write::default() }))))
}

fn commands_that_edit() -> Vec<(&'static str, Command)> {
    let from_bodies =
        FromBodies { trimmed: [(4, tool_message().body)].into(), read_version: 305, ..FromBodies::default() };
    let idempotency = Some(Idempotency { key: [1; 16], body: [2; 16] });
    let edit =
        EditEvent { at_version: 300, idempotency, from_bodies, ..crate::testing::edit_of(3, tool_message()) };
    let edited = Relation { kind: RelationKind::Edited, from_seq: 3, to_seq: 3, of_seq: 1 };
    let versions = vec![RestoredVersion::Change(ChangeKind::Related(edited))];
    vec![
        ("edit", command(Action::Edit(Box::new(edit)))),
        ("remove_rounds", command(Action::RemoveRounds { from_seq: 2, to_seq: 300 })),
        ("rewind_of_protocol_15", command(Action::rewind(3, None)).under(Rules::Protocol15)),
        ("relate_edited", command(Action::Relate(edited))),
        ("restore_edited", command(Action::Restore(Restore { versions, ..restored() }))),
    ]
}

fn commands_of_protocol_16() -> Vec<(&'static str, Command)> {
    let write = Write { messages: vec![text(1)], rewind_to: Some(3), ..Write::default() };
    let versions = vec![RestoredVersion::Change(ChangeKind::Queue(QueueChange::Answered))];
    vec![
        ("write_of_protocol_16", command(Action::Write(Box::new(write))).under(Rules::Protocol16)),
        ("restore_answered_queue", command(Action::Restore(Restore { versions, ..restored() }))),
    ]
}

fn commands_with_latest_clock() -> [(&'static str, Command); 2] {
    let mut with_clock = command(Action::Tombstone);
    with_clock.count_expiry_from(1_700_000_000_999);
    let mut identifying = Command { action: Action::Erase, ..with_clock.clone() };
    identifying.identify_erased();
    [("with_latest_clock", with_clock), ("erase_of_protocol_18", identifying)]
}

fn commands_of_protocol_21() -> [(&'static str, Command); 7] {
    let guard = Guard { since: Some(300), transcript: Some(305), ..Guard::default() };
    let write = Write { close: false, metadata: None, rewind_to: Some(3), ..written() };
    let begin = crate::tests::queue::beginning(&ReplyId::parse("r").unwrap(), Some(write));
    let restoring = |change| {
        command(Action::Restore(Restore { versions: vec![RestoredVersion::Change(change)], ..restored() }))
    };
    let part = FillPart::Redacted { version: 305, seq: 129, placeholder: text(5), ends_summaries: true };
    let redact =
        Action::Redact { seq: 300, placeholder: text(5), at_version: Some(305), ends_summaries: true };
    [
        ("fenced", Command { guard, ..command(Action::Tombstone) }),
        ("write_and_begin_reply", command(begin)),
        ("stop_turn", command(Action::StopTurn)),
        ("restore_stopped_turn", restoring(ChangeKind::Queue(QueueChange::Stopped))),
        ("fill_with_summaries", filled(part)),
        ("redact_with_summaries", command(redact)),
        ("restore_ended_summary", restoring(ChangeKind::EndedSummary)),
    ]
}

fn redactions_of_protocol_22() -> [(&'static str, Command); 3] {
    let quote = crate::RedactQuote {
        seq: 300,
        of_seq: 7,
        at_version: 305,
        replaced: (300, u32::MAX),
        body: "new".into(),
    };
    let mut removal = command(Action::RemoveRounds { from_seq: 3, to_seq: 4 });
    removal.reach_all_summaries();
    let changes =
        [ChangeKind::RedactedQuote { seq: 300, of_seq: 7 }, ChangeKind::LiftedSummaries { from_seq: 300 }];
    let versions = changes.map(RestoredVersion::Change).into();
    [
        ("redact_quote", command(Action::RedactQuote(quote))),
        ("removal_of_protocol_22", removal),
        ("restore_quote_and_lift", command(Action::Restore(Restore { versions, ..restored() }))),
    ]
}

fn commands_of_obligations() -> [(&'static str, Command); 6] {
    use crate::tests::obligations::{asking, attempt};
    let reply = ReplyId::parse("r").unwrap();
    let taking_turn = Write { messages: vec![text(5)], takes_turn: true, ..Write::default() };
    let versions = vec![RestoredVersion::Change(ChangeKind::Queue(QueueChange::Due))];
    [
        ("write_with_due", command(Action::Write(Box::new(asking())))),
        ("write_that_takes_turn", command(Action::Write(Box::new(taking_turn)))),
        ("begin_with_attempts", command(attempt(&reply, None, None))),
        ("write_and_begin_with_lease", command(attempt(&reply, Some(asking()), Some(300)))),
        ("expire_lease", command(Action::ExpireLease { begun: 300 })),
        ("restore_due", command(Action::Restore(Restore { versions, ..restored() }))),
    ]
}

fn restore_of_interrupted_calls() -> (&'static str, Command) {
    let queued = Queued { number: 300, queued_at_ms: 7, request: None, event_id: None, message: text(5) };
    let piece =
        Restore { after: Some(300), queued: vec![queued], interrupted_upto: 200, ..Restore::default() };
    ("restore_interrupted_calls", command(Action::Restore(piece)))
}

#[test]
fn only_the_new_commands_need_the_new_protocol() {
    let new = redactions_of_protocol_22().into_iter().chain(commands_of_obligations());
    let new = Vec::from_iter(new.chain([restore_of_interrupted_calls()]).map(|(name, _)| name));
    for (name, command) in all_commands() {
        let expected = if new.contains(&name) { crate::PROTOCOL_22 } else { OLDEST_PROTOCOL };
        assert_eq!(command.required_protocol(), expected, "{name}");
    }
}

pub(super) fn all_commands() -> Vec<(&'static str, Command)> {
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
        .chain(commands_of_protocol_16())
        .chain(commands_with_latest_clock())
        .chain([("retain_with_keys", command(retain(&["pinned", "plan"])))])
        .chain([("retain", command(retain(&[]))), ("cancel_retention", command(Action::Retain(None)))])
        .chain(commands_of_protocol_21())
        .chain(redactions_of_protocol_22())
        .chain(commands_of_obligations())
        .chain([restore_of_interrupted_calls()])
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

pub(super) fn pin(fork: &str) -> ForkPin {
    let fork = ForkRef::Id(ConversationId::parse(fork).unwrap());
    ForkPin { fork, at_seq: 129, number: 1_700_000_000_600 }
}

pub(super) fn numbered_pin() -> ForkPin {
    ForkPin { fork: ForkRef::In(7), at_seq: 129, number: 300 }
}

pub(super) fn source() -> ForkSource {
    let id = ConversationId::parse("a").unwrap();
    ForkSource { reference: SourceRef::Id { id, first_version: 300 }, at_seq: 129 }
}

pub(super) fn source_by_pin() -> ForkSource {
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
    let body = [6; 16];
    let at_ms = 1_700_000_000_200;
    let record =
        IdempotencyRecord { first_seq: 1, count: 2, version: 2, body, at_ms, created: false, rewound: None };
    RestoredKeys { after: 0, keys: vec![([5; 16], record)] }
}
