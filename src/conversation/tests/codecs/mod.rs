//! Tests encodings: golden bytes, round trips, and hostile input. Other tests also encode and decode each
//! record after every command.

mod commands;
mod damaged;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use self::commands::*;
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
    let compact = |range, replacement| Action::summarise(range, replacement, None, None).of_protocol_6();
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
    real.apply(Action::summarise(range, vec![text(2)], None, None).of_protocol_6());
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
        retention: None,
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
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden_bytes.txt");
    let real = rich();
    let body = [5; 16];
    let at_ms = 1_700_000_000_000;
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
    encodings.push(("conversation_with_retention", commands::with_retention(&[]).encode()));
    encodings.push(("conversation_with_retention_keys", commands::with_retention(&["plan"]).encode()));
    encodings.push(("idempotency", record.encode()));
    encodings.push(("conversation_with_queue", super::queue::with_queue(Rules::Protocol8).encode()));
    let shortened = trimmed();
    encodings.push(("trimmed_conversation", shortened.current().encode()));
    encodings.push(("trimmed_run", shortened.store.event_run(&real.id, 1).unwrap().encode()));
    encodings.push(("conversation_of_life", in_a_later_generation().encode()));
    encodings.push(("conversation_with_loans", with_pins().encode()));
    encodings.push(("changes_of_life", changes_of_generation().encode()));
    let creating = IdempotencyRecord { created: true, ..record };
    encodings.push(("idempotency_created", creating.encode()));
    encodings.push(("annotated_conversation", annotated().encode()));
    let unanswered = super::queue::with_queue(Rules::Protocol15);
    encodings.push(("conversation_with_unanswered", unanswered.encode()));
    let stages = super::obligations::in_each_stage();
    encodings.extend(stages.iter().map(|(name, record)| (*name, record.encode())));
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
    assert_eq!(Conversation::decode(read("conversation_with_retention")), Ok(commands::with_retention(&[])));
    let with_keys = commands::with_retention(&["plan"]);
    assert_eq!(Conversation::decode(read("conversation_with_retention_keys")), Ok(with_keys));
    assert_eq!(Conversation::decode(read("conversation_with_unanswered")), Ok(unanswered));
    for (name, record) in stages {
        assert_eq!(Conversation::decode(read(name)), Ok(record));
    }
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
        assert_eq!(command.encode()[0], 1, "{name}");
    }
    for (name, command) in commands_of_generations() {
        assert_eq!(command.encode()[0], 2, "{name}");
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
    largest.version = MAX_COUNT;
    largest.last_seq = MAX_COUNT;
    largest.generation.first_version = MAX_COUNT;
    largest.archived_version = Some(MAX_COUNT);
    largest.trimmed_seq = MAX_COUNT;
    largest.created_at_ms = u64::MAX;
    largest.updated_at_ms = u64::MAX;
    largest.changed_index = u64::MAX;
    for conversation in [archived(), in_a_later_generation(), largest] {
        let beginning = conversation.encode().slice(..PROGRESS_BYTES);
        let progress = conversation.archive_progress();
        assert_eq!(Conversation::peek(beginning), Ok(progress));
        assert_eq!(progress.archived_version(), conversation.archived_version());
        assert_eq!(progress.unarchived(), conversation.unarchived());
    }
}

/// One file for each format that earlier versions wrote and this one does not.
#[test]
fn records_of_older_formats_are_read() {
    let format_1 = include_str!("../record_format_1.txt");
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
            assert_eq!(encoded[start..start + location.len as usize], body[..]);
            assert_eq!((location.segment, location.crc), (7, crc32c::crc32c(body)));
        }
        let beyond = FrameLocation { segment: 7, offset: u32::MAX - 3 };
        assert_eq!(Command::decode(encoded, beyond).is_err(), !bodies.is_empty());
    }
}

#[test]
fn versions_and_ordinals_from_the_future_are_rejected() {
    let mut encoded = command(Action::Tombstone).encode().to_vec();
    encoded[0] = 9;
    let decoded = Command::decode(encoded.clone().into(), FrameLocation::default());
    assert_eq!(decoded, Err(CodecError::UnknownVersion(9)));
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
