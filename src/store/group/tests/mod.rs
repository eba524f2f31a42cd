//! When a group caches new messages, what it counts as memory, and when it rejects reads.

mod erase;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use super::*;
use crate::conversation::{
    Action, EVENT_RUN, EventId, History, Idempotency, NewMessage, Outcome, PartKind, PartMeta, Rejection,
    RoleKind, ToolRef, Write,
};
use crate::store::Batch;
use crate::store::index::{keys, value};
use crate::store::testing::{Fixture, head_key, id};

#[test]
fn a_removed_replica_is_not_read_as_empty() {
    let mut fixture = Fixture::new(1 << 20);
    fixture.put(0);
    fixture.store.checkpoint().unwrap();
    fixture.put(1);
    let ids = |store: &GroupStore| store.ids_after("", None, 10);
    assert_eq!(ids(&fixture.store).unwrap(), [id("c0"), id("c1")]);
    fixture.store.retire().unwrap();
    assert!(matches!(ids(&fixture.store), Err(StoreError::Retired { group: 0 })));
    let read = |store: &GroupStore| store.read(&id("c0"), |_, _| ());
    assert!(matches!(read(&fixture.store), Err(StoreError::Retired { .. })));
    fixture.store.begin();
    assert_eq!(ids(&fixture.store).unwrap(), []);
    assert!(read(&fixture.store).unwrap().is_none());
}

/// The API responds to a panic as to any other error, and the node keeps running.
#[test]
fn a_panic_while_reading_loses_no_record() {
    let mut fixture = Fixture::new(0);
    fixture.put(0);
    fixture.append(0, 1);
    let read = || fixture.store.read(&id("c0"), |c, _| assert_eq!(c.last_seq(), 7, "as asked"));
    assert!(catch_unwind(AssertUnwindSafe(read)).is_err());
    assert_eq!(fixture.store.read(&id("c0"), |c, _| c.last_seq()).unwrap(), Some(1));
}

#[test]
fn new_messages_are_cached_only_where_they_are_read() {
    let mut fixture = Fixture::new(0);
    fixture.put(0);
    let mut key = 0;
    let mut is_cached = |prepare: &dyn Fn(&GroupStore)| {
        prepare(&fixture.store);
        fixture.store.shared.bodies.empty_cache();
        key += 1;
        fixture.append(0, key);
        fixture.store.shared.bodies.empty_cache() > 0
    };
    let checkpoint = |store: &GroupStore| assert!(store.checkpoint().unwrap());
    assert!(!is_cached(&checkpoint));
    assert!(is_cached(&GroupStore::expect_reads));
    assert!(!is_cached(&checkpoint));
    assert!(is_cached(&|store| drop(store.cached_bodies([].into_iter()))));
    let followed = |store: &GroupStore| {
        let _watching = store.watch(&id("c0")).unwrap();
        checkpoint(store);
    };
    assert!(is_cached(&followed));
}

/// Counting visits all open messages, whichever way a message comes.
#[test]
fn appends_are_counted_as_memory_now_and_then() {
    let part = PartMeta { kind: PartKind::TEXT, tokens: 1, marker_tokens: 0, tool: ToolRef::None };
    let message = NewMessage {
        body: "said".into(),
        token_count: 1,
        role: RoleKind::User,
        parts: vec![part; 2],
        hints: Default::default(),
    };
    let append = |messages| Action::Append { messages, idempotency: None, if_version: None };
    let write = |messages| Action::Write(Box::new(Write { messages, ..Write::default() }));
    for say in [&append as &dyn Fn(Vec<NewMessage>) -> Action, &write] {
        let mut fixture = Fixture::new(1 << 20);
        fixture.put(0);
        fixture.command("c0", say(vec![message.clone(); 100]));
        let counted = fixture.store.shared.record_bytes();
        fixture.command("c0", say(vec![message.clone()]));
        assert_eq!(fixture.store.shared.record_bytes(), counted);
        fixture.command("c0", say(vec![message.clone(); 14]));
        assert!(fixture.store.shared.record_bytes() > counted);
    }
}

#[test]
fn a_checkpoint_brings_records_within_their_limit() {
    for (limit, is_kept) in [(1 << 20, true), (10_000, false)] {
        let mut fixture = Fixture::new(limit);
        (0..100).for_each(|name| fixture.put(name));
        let unsaved = fixture.store.shared.record_bytes();
        assert!(unsaved > 100 * size_of::<crate::conversation::Conversation>());
        assert_eq!(fixture.store.shared.needs_checkpoint(), !is_kept);
        fixture.store.checkpoint_synced().unwrap();
        assert!(!fixture.store.shared.needs_checkpoint());
        assert_eq!(fixture.store.shared.record_bytes(), if is_kept { unsaved } else { 0 });
        assert_eq!(fixture.append(7, 1), (false, 1));
        for name in 0..100 {
            let id = id(&format!("c{name}"));
            fixture.store.relocate_in_record(&id, &mut |_| {}).unwrap();
        }
        assert_eq!(fixture.store.shared.needs_checkpoint(), !is_kept);
    }
}

#[test]
fn keys_count_as_memory_once_they_are_read() {
    let mut fixture = Fixture::new(1 << 20);
    fixture.put(0);
    for key in 0..1_100 {
        fixture.append(0, key);
    }
    fixture.store.checkpoint().unwrap();
    fixture.restart();
    fixture.append(0, 1_100);
    let counted = fixture.store.shared.record_bytes();
    // A change of the settings has everything counted.
    fixture.put(0);
    let missing = fixture.store.shared.record_bytes().saturating_sub(counted);
    assert!(missing < 10_000, "{missing} bytes were not counted");
}

/// Windows are planned from cached runs and outlines.
#[test]
fn what_is_cached_of_a_message_changes_when_it_is_redacted() {
    let mut fixture = Fixture::new(0);
    fixture.put(0);
    let said = |kind: &'static str| NewMessage {
        body: kind.into(),
        token_count: 1,
        role: RoleKind::User,
        parts: vec![PartMeta {
            kind: PartKind::new(kind).unwrap(),
            tokens: 1,
            marker_tokens: 0,
            tool: ToolRef::None,
        }],
        hints: Default::default(),
    };
    let append = |body| Action::Append {
        messages: vec![said("image"); EVENT_RUN as usize],
        idempotency: Some(Idempotency { key: [1; 16], body: [body; 16] }),
        if_version: None,
    };
    fixture.command("c0", append(1));
    fixture.store.checkpoint().unwrap();
    let look = |store: &GroupStore| {
        let cached = store.with_view(|view| {
            let run = view.event_run(&id("c0"), 1)?;
            Ok((run.metas()[4].location.crc, view.outline(&id("c0"), 1, 1)?))
        });
        cached.unwrap()
    };
    let before = look(&fixture.store);
    fixture.command(
        "c0",
        Action::Redact { seq: 5, placeholder: said("file"), at_version: None, ends_summaries: false },
    );
    for _ in 0..2 {
        let after = look(&fixture.store);
        assert!(after.0 != before.0 && after.1 != before.1);
        fixture.store.checkpoint().unwrap();
    }
    // A client that sends the message again brings it back into the journal.
    for pending in 1..3 {
        assert_eq!(fixture.store.open_erasures().map(|open| open.count), Some(pending));
        let again = fixture.command("c0", append(2));
        assert!(matches!(again, Outcome::Appended { deduped: true, .. }), "{again:?}");
    }
}

/// The content is in the journal again, although no client can read it.
#[test]
fn a_rejected_write_may_bring_back_redacted_content() {
    let mut fixture = Fixture::new(0);
    fixture.put(0);
    fixture.append_with_id(0, 7);
    let message = NewMessage {
        body: "said".into(),
        token_count: 1,
        role: RoleKind::User,
        parts: Vec::new(),
        hints: Default::default(),
    };
    fixture.command(
        "c0",
        Action::Redact { seq: 1, placeholder: message.clone(), at_version: None, ends_summaries: false },
    );
    fixture.command("c0", Action::Tombstone);
    let event_ids = vec![Some(EventId { id: 7, content: 1 }), None];
    let write = Write { messages: vec![message; 2], event_ids, ..Write::default() };
    let rejected = fixture.command("c0", Action::Write(Box::new(write)));
    assert_eq!(rejected, Outcome::Rejected(Rejection::Tombstoned));
    assert_eq!(fixture.store.open_erasures().map(|open| open.count), Some(2));
}

/// Some clients send their whole history with each request.
#[test]
fn a_write_that_changes_nothing_may_bring_back_redacted_content() {
    let mut fixture = Fixture::new(0);
    fixture.put(0);
    fixture.append_with_id(0, 7);
    let message = NewMessage {
        body: "said".into(),
        token_count: 1,
        role: RoleKind::User,
        parts: Vec::new(),
        hints: Default::default(),
    };
    let request = |content, key| {
        let event_ids = vec![Some(EventId { id: 7, content: 1 }), Some(EventId { id: 8, content })];
        let idempotency = Some(Idempotency { key: [key; 16], body: [key; 16] });
        let messages = vec![message.clone(); 2];
        Action::Write(Box::new(Write { messages, event_ids, idempotency, ..Write::default() }))
    };
    fixture.command("c0", request(1, 1));
    fixture.command(
        "c0",
        Action::Redact { seq: 1, placeholder: message.clone(), at_version: None, ends_summaries: false },
    );
    let again = fixture.command("c0", request(1, 1));
    assert!(matches!(&again, Outcome::Written(written) if written.deduped), "{again:?}");
    assert_eq!(fixture.store.open_erasures().map(|open| open.count), Some(2));
    let taken = fixture.command("c0", request(2, 2));
    assert_eq!(taken, Outcome::Rejected(Rejection::EventIdTaken { seq: 2 }));
    assert_eq!(fixture.store.open_erasures().map(|open| open.count), Some(3));
}

/// Otherwise a message that is sent again would be appended again, on this replica only.
#[test]
fn ids_of_events_that_the_index_lost_are_noticed() {
    let mut fixture = Fixture::new(0);
    fixture.put(0);
    assert_eq!(fixture.append_with_id(0, 7), (false, 1));
    fixture.store.checkpoint().unwrap();
    fixture.restart();
    assert_eq!(fixture.append_with_id(0, 7), (true, 1));

    let ids = keys::numbered(0, keys::Kind::EventIds, &id("c0"), 1);
    let mut batch = Batch::default();
    batch.remove(value::chunk_key(&ids, 0));
    fixture.store.shared.index.write(batch).unwrap();
    fixture.restart();
    let rejected = fixture.try_append_with_id(0, 7);
    assert!(matches!(rejected, Err(StoreError::History(_))), "{rejected:?}");
}

#[test]
fn a_half_applied_entry_blocks_reads_and_checkpoints() {
    let mut fixture = Fixture::new(0);
    fixture.put(0);
    fixture.append(0, 1);
    fixture.store.checkpoint().unwrap();
    let keys = keys::numbered(0, keys::Kind::KeyRun, &id("c0"), 0);
    let mut batch = Batch::default();
    batch.put(value::chunk_key(&keys, 0), b"damaged".to_vec());
    fixture.store.shared.index.write(batch).unwrap();
    fixture.restart();

    let rejected = fixture.try_append(0, 2);
    assert!(matches!(rejected, Err(StoreError::History(_))), "{rejected:?}");
    let broken = |error| matches!(error, StoreError::Broken { group: 0 });
    assert!(fixture.store.read(&id("c0"), |_, _| ()).is_err_and(broken));
    assert!(fixture.store.checkpoint().is_err_and(broken));
    fixture.store.reset().unwrap();
    assert!(fixture.store.read(&id("c0"), |_, _| ()).unwrap().is_none());
}

/// A rebuild repairs a damaged index, so that must stop the node. It would not help against a bug.
#[test]
fn a_group_halts_on_a_missing_record_only_if_its_index_is_intact() {
    for is_damaged in [true, false] {
        let mut fixture = Fixture::new(0);
        fixture.put(0);
        fixture.append(0, 1);
        fixture.store.checkpoint().unwrap();
        let store = &fixture.store;
        let keys = keys::numbered(0, keys::Kind::KeyRun, &id("c0"), 0);
        if is_damaged {
            let mut batch = Batch::default();
            batch.put(value::chunk_key(&keys, 0), b"damaged".to_vec());
            store.shared.index.write(batch).unwrap();
        } else {
            let meta = store.state.lock().progress.saved().clone();
            let mut writer = store.index.writer(meta.tally);
            writer.put(&keys, b"written wrongly").unwrap();
            store.index.commit(writer, meta).unwrap();
        }
        fixture.restart();
        let rejected = fixture.try_append(0, 2);
        assert!(matches!(rejected, Err(StoreError::History(_))), "{rejected:?}");
        assert_eq!(fixture.store.is_halted(), !is_damaged);
    }
}

/// After a start, many requests may need the verification concurrently.
#[test]
fn an_index_is_not_read_again_if_it_was_verified_meanwhile() {
    let mut fixture = Fixture::new(0);
    fixture.put(0);
    fixture.store.checkpoint().unwrap();
    fixture.restart();
    let store = &fixture.store;
    let waiting = AtomicUsize::new(0);
    thread::scope(|scope| {
        let verifying = store.index_lock.lock();
        for _ in 0..4 {
            scope.spawn(|| {
                waiting.fetch_add(1, Ordering::SeqCst);
                store.ensure_verified().unwrap();
            });
        }
        while waiting.load(Ordering::SeqCst) < 4 {
            thread::yield_now();
        }
        store.state.lock().progress.set_verified();
        // A thread that verifies the index once more finds that a record is missing.
        let mut batch = Batch::default();
        batch.remove(head_key(0, &id("c0")));
        store.shared.index.write(batch).unwrap();
        drop(verifying);
    });
}
