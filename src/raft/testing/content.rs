//! What tests write to conversations, and how they read it.

use bytes::Bytes;

use crate::conversation::{
    Action, CompactRange, ConversationId, EventId, EventRange, Idempotency, Location, NewMessage, PartKind,
    PartMeta, Policy, Put, RoleKind, ToolRef, Trim, Trims, Watermark, Watermarks, WindowQuery, Write,
    plan_events, plan_window,
};
use crate::store::{GroupStore, ListPosition};

pub(crate) fn id(n: usize) -> ConversationId {
    ConversationId::parse(&format!("conversation-{n}")).unwrap()
}

fn message(text: &str) -> NewMessage {
    let part = PartMeta { kind: PartKind::TEXT, tokens: 3, marker_tokens: 0, tool: ToolRef::None };
    NewMessage {
        body: Bytes::from(format!(
            r#""role":"user","parts":[{{"type":"text","text":"{text}"}}],"metadata":{{}}"#
        )),
        token_count: 7,
        role: RoleKind::Other,
        parts: vec![part],
        hints: Default::default(),
    }
}

/// As many different texts as `count` says.
pub(crate) fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|i| format!("{prefix}.{i}")).collect()
}

pub(crate) fn put() -> Action {
    Action::Put(Put::default())
}

/// Sets a policy with a window so small that most of the log can be trimmed.
pub(crate) fn narrow() -> Action {
    let policy = Bytes::from_static(br#"{"strategy":"last_n","config":{"limit":9}}"#);
    let policy = Some(Policy::parse(policy).unwrap());
    Action::Put(Put { policy, ..Put::default() })
}

pub(crate) fn append(texts: &[String], key: Option<u8>) -> Action {
    Action::Append {
        messages: texts.iter().map(|text| message(text)).collect(),
        idempotency: key.map(idempotency),
        if_version: None,
    }
}

/// Like [`append`], but each message has an id of its own.
pub(crate) fn append_with_ids(texts: &[String], key: Option<u8>) -> Action {
    Action::Write(Box::new(Write {
        messages: texts.iter().map(|text| message(text)).collect(),
        event_ids: texts.iter().map(|text| Some(EventId::new(text, 1))).collect(),
        idempotency: key.map(idempotency),
        ..Write::default()
    }))
}

fn idempotency(key: u8) -> Idempotency {
    Idempotency { key: [key; 16], body: [key; 16] }
}

pub(crate) fn compact(text: &str) -> Action {
    Action::summarise(CompactRange { from: Some(1), to: Some(2) }, vec![message(text)], None, None)
}

/// The command that marks conversations as archived up to a version.
pub(crate) fn watermark(conversations: impl Iterator<Item = (usize, u64)>) -> Bytes {
    let watermarks = conversations.map(|(n, archived_version)| Watermark { id: id(n), archived_version });
    Watermarks::new(watermarks.collect()).encode()
}

/// The command that trims as much of a conversation as possible.
pub(crate) fn trim(n: usize) -> Bytes {
    Trims::new(3, vec![Trim { id: id(n), upto_seq: 1_000, changes: None, system_seq: None }]).encode()
}

/// Everything that a client could see of a conversation, as text, and how far it is archived and trimmed.
pub(crate) fn dump(store: &GroupStore, n: usize) -> String {
    let id = id(n);
    let reading = store.reading();
    let seen = store.read(&id, |c, history| {
        let events = plan_events(c, &id, history, &events_to(u64::MAX)).unwrap();
        let query = WindowQuery { explain: true, ..WindowQuery::default() };
        let window = plan_window(c, &id, history, &query, u64::MAX).unwrap();
        let window: Vec<_> = window.messages.iter().map(|m| (m.seq, m.to_seq, m.token_count)).collect();
        let ids = history.event_ids(&id, 1..c.last_seq() + 1).unwrap();
        (format!("{:?} {:?} {window:?} {ids:?}", c.describe(), c.archive_progress()), events)
    });
    let Some((text, events)) = seen.unwrap() else { return "absent".into() };
    let body = |at: Location| at.is_local().then(|| store.bodies(&reading, &id, &[at]).unwrap());
    let events: Vec<_> =
        events.iter().map(|e| (e.seq, e.inserted_at_ms, e.location.crc, body(e.location))).collect();
    format!("{text} {events:?}")
}

/// The positions of some groups' conversations in the list of all conversations, computed from their records.
pub(crate) fn newest_first<'a>(stores: impl Iterator<Item = &'a GroupStore>) -> Vec<ListPosition> {
    let mut positions = Vec::new();
    for store in stores {
        for id in store.ids_after("", None, 10_000).unwrap() {
            let updated_at_ms = store.read(&id, |c, _| c.updated_at_ms()).unwrap().unwrap();
            positions.push(ListPosition::new(updated_at_ms, id));
        }
    }
    positions.sort();
    positions
}

/// Where the events of a conversation lie, up to a sequence number. Empty if the conversation does not exist.
pub(crate) fn locations(store: &GroupStore, n: usize, to_seq: u64) -> Vec<Location> {
    let id = id(n);
    let planned = store.read(&id, |c, history| plan_events(c, &id, history, &events_to(to_seq)).unwrap());
    planned.unwrap().unwrap_or_default().iter().map(|event| event.location).collect()
}

fn events_to(to_seq: u64) -> EventRange {
    EventRange { from_seq: 1, to_seq, newest_first: false, limit: usize::MAX, limit_bytes: u64::MAX }
}
