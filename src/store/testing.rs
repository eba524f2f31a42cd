//! A group's store over an empty index, for tests.

use std::sync::Arc;

use bytes::Bytes;

use super::index::{keys, value};
use super::{Applied, CacheSizes, GroupStore, Index, SharedStore, SledIndex, StoreError};
use crate::conversation::{
    Action, Command, ConversationId, EventId, FrameLocation, Idempotency, NewMessage, Outcome, Put, RoleKind,
    Write, Written,
};
use crate::metrics::Metrics;

pub(super) struct Fixture {
    pub(super) store: GroupStore,
    engine: Arc<SledIndex>,
    /// See [`Fixture::new`].
    records: usize,
    /// The log index of the last entry.
    pub(super) index: u64,
    pub(super) now_ms: u64,
    _dir: tempfile::TempDir,
}

pub(super) fn id(text: &str) -> ConversationId {
    ConversationId::parse(text).unwrap()
}

/// The physical key of a conversation's record, for tests that damage it.
pub(crate) fn head_key(group: u16, id: &ConversationId) -> Vec<u8> {
    value::chunk_key(&keys::head(group, id), 0)
}

/// Opens the store of group 0, with empty caches.
pub(super) fn open_store(engine: Arc<dyn Index>, records: usize) -> GroupStore {
    let sizes = CacheSizes { records, messages: 1 << 20 };
    GroupStore::open(0, Arc::new(SharedStore::new(engine, Metrics::new(), sizes))).unwrap()
}

impl Fixture {
    /// `records`: bytes of records in memory above which saved ones are evicted.
    pub(super) fn new(records: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let engine = Arc::new(SledIndex::open(dir.path(), 1 << 20).unwrap());
        let store = open_store(engine.clone(), records);
        Self { store, engine, records, index: 0, now_ms: 1, _dir: dir }
    }

    /// Opens the store again. What no checkpoint has saved is lost.
    pub(super) fn restart(&mut self) {
        self.store = open_store(self.engine.clone(), self.records);
    }

    /// Applies the next entry of the log.
    pub(super) fn apply(&mut self, encoded: Bytes) -> Outcome {
        self.try_apply(encoded).unwrap()
    }

    fn try_apply(&mut self, encoded: Bytes) -> Result<Outcome, StoreError> {
        self.index += 1;
        let at = Applied { term: 1, leader: 1, index: self.index };
        Ok(self.store.apply_or_halt(at, encoded, FrameLocation::default())?.unwrap())
    }

    pub(super) fn command(&mut self, name: &str, action: Action) -> Outcome {
        self.try_command(name, action).unwrap()
    }

    fn try_command(&mut self, name: &str, action: Action) -> Result<Outcome, StoreError> {
        self.try_apply(Command::new(id(name), self.now_ms, action).encode())
    }

    /// Creates a conversation.
    pub(super) fn put(&mut self, name: usize) {
        let action = Action::Put(Put::default());
        self.command(&format!("c{name}"), action);
    }

    /// Appends a message under an idempotency key. Returns whether the key was known, and the message's seq.
    pub(super) fn append(&mut self, name: usize, key: u64) -> (bool, u64) {
        match self.try_append(name, key).unwrap() {
            Outcome::Appended { first_seq, deduped, .. } => (deduped, first_seq),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn try_append(&mut self, name: usize, key: u64) -> Result<Outcome, StoreError> {
        let message = message();
        let digest = u128::from(key).to_le_bytes();
        let idempotency = Some(Idempotency { key: digest, body: digest });
        let action = Action::Append { messages: vec![message], idempotency, if_version: None };
        self.try_command(&format!("c{name}"), action)
    }

    /// Appends a message with an id of its own. Returns whether it was there already, and its seq.
    pub(super) fn append_with_id(&mut self, name: usize, event_id: u64) -> (bool, u64) {
        match self.try_append_with_id(name, event_id).unwrap() {
            Outcome::Written(Written { seqs, deduped, .. }) => (deduped, seqs[0]),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn try_append_with_id(&mut self, name: usize, event_id: u64) -> Result<Outcome, StoreError> {
        let event_ids = vec![Some(EventId { id: event_id, content: 1 })];
        let write = Write { messages: vec![message()], event_ids, ..Write::default() };
        self.try_command(&format!("c{name}"), Action::Write(Box::new(write)))
    }
}

fn message() -> NewMessage {
    let body = r#""role":"user","parts":[],"metadata":{}"#;
    NewMessage {
        body: body.into(),
        token_count: 1,
        role: RoleKind::User,
        parts: Vec::new(),
        hints: Default::default(),
    }
}
