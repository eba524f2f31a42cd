//! Shared by the tests of the conversation core: a store in memory, and a harness that applies commands like
//! a replica. It encodes and decodes every command and every record.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::record::history::Log;

/// First versions with which tests run: that of an id's first generation, and that of a later one.
pub(super) const FIRST_VERSIONS: [u64; 2] = [0, 1_000];

/// Stores full runs and idempotency keys in their encoded form, and ids of events.
#[derive(Default)]
pub(super) struct MemoryStore {
    /// What the last generation of the conversation has left behind.
    pub(super) erasure: Option<Erasure>,
    pub(super) events: BTreeMap<(ConversationId, u64), Bytes>,
    pub(super) changes: BTreeMap<(ConversationId, u64), Bytes>,
    pub(super) keys: BTreeMap<(ConversationId, [u8; 16]), Bytes>,
    pub(super) numbers: BTreeMap<(ConversationId, u64), [u8; 16]>,
    pub(super) event_ids: BTreeMap<(ConversationId, u64), EventId>,
}

impl History for MemoryStore {
    fn event_run(&self, id: &ConversationId, first_seq: u64) -> Result<Arc<EventRun>, HistoryError> {
        let bytes = self.events.get(&(id.clone(), first_seq));
        let bytes =
            bytes.ok_or(HistoryError::Missing { what: "event run", key: first_seq, id: id.clone() })?;
        EventRun::decode(bytes.clone())
            .map(Arc::new)
            .map_err(|error| HistoryError::Storage(error.to_string()))
    }

    fn change_run(&self, id: &ConversationId, number: u64) -> Result<Arc<ChangeRun>, HistoryError> {
        let bytes = self.changes.get(&(id.clone(), number));
        let bytes = bytes.ok_or(HistoryError::Missing { what: "change run", key: number, id: id.clone() })?;
        ChangeRun::decode(bytes.clone())
            .map(Arc::new)
            .map_err(|error| HistoryError::Storage(error.to_string()))
    }
}

impl IdempotencyIndex for MemoryStore {
    fn get(&self, id: &ConversationId, key: &[u8; 16]) -> Result<Option<IdempotencyRecord>, HistoryError> {
        let bytes = self.keys.get(&(id.clone(), *key));
        Ok(bytes.map(|bytes| IdempotencyRecord::decode(bytes.clone()).unwrap()))
    }

    fn nth(
        &self,
        id: &ConversationId,
        number: u64,
    ) -> Result<Option<([u8; 16], IdempotencyRecord)>, HistoryError> {
        let Some(key) = self.numbers.get(&(id.clone(), number)) else { return Ok(None) };
        Ok(self.get(id, key)?.map(|record| (*key, record)))
    }
}

impl EventIds for MemoryStore {
    fn events_with(&self, id: &ConversationId, event_id: u64) -> Result<Vec<(u64, EventId)>, HistoryError> {
        let all = self.event_ids(id, 1..u64::MAX)?;
        Ok(all.into_iter().filter(|(_, own)| own.id == event_id).collect())
    }

    fn event_ids(&self, id: &ConversationId, seqs: Range<u64>) -> Result<Vec<(u64, EventId)>, HistoryError> {
        let found = self.event_ids.range((id.clone(), seqs.start)..(id.clone(), seqs.end));
        Ok(found.map(|((_, seq), own)| (*seq, *own)).collect())
    }
}

impl Erasures for MemoryStore {
    fn erasure(&self, _: &ConversationId) -> Result<Option<Erasure>, HistoryError> {
        Ok(self.erasure)
    }
}

/// One conversation and its store.
pub(super) struct Harness {
    pub(super) id: ConversationId,
    pub(super) store: MemoryStore,
    pub(super) conversation: Option<Conversation>,
    pub(super) index: u64,
    pub(super) now_ms: u64,
    /// For the commands that depend on them.
    pub(super) rules: Rules,
    pub(super) latest_clock_ms: Option<u64>,
}

impl Harness {
    pub(super) fn new() -> Harness {
        Harness {
            id: ConversationId::parse("chat").unwrap(),
            store: MemoryStore::default(),
            conversation: None,
            index: 0,
            now_ms: 1_700_000_000_000,
            rules: Rules::Protocol18,
            latest_clock_ms: None,
        }
    }

    /// A harness whose conversation will begin at this version, as after an erasure.
    pub(super) fn of_generation(first_version: u64) -> Harness {
        let erasure = Erasure { next_version: first_version, ..Erasure::default() };
        let erasure = (first_version > 0).then_some(erasure);
        let store = MemoryStore { erasure, ..MemoryStore::default() };
        Harness { store, ..Harness::new() }
    }

    /// Encodes, decodes and applies a command. Checks that the record can be encoded and decoded.
    pub(super) fn apply(&mut self, action: Action) -> Outcome {
        self.apply_if(Guard::default(), action)
    }

    /// The command that a proposer would make.
    pub(super) fn command(&self, guard: Guard, action: Action) -> Command {
        let command = Command { guard, ..Command::new(self.id.clone(), self.now_ms, action) };
        let mut command = command.under(self.rules.min(Rules::Protocol16));
        self.latest_clock_ms.inspect(|latest_ms| command.count_expiry_from(*latest_ms));
        if self.rules >= Rules::Protocol18 {
            command.identify_erased();
        }
        if self.rules >= Rules::Protocol22 {
            command.reach_all_summaries();
        }
        command
    }

    /// As [`Harness::apply`], with a guard.
    pub(super) fn apply_if(&mut self, guard: Guard, action: Action) -> Outcome {
        self.index += 1;
        let command = self.command(guard, action);
        let base = FrameLocation { segment: 3, offset: (self.index as u32).wrapping_mul(4096) };
        let encoded = command.encode();
        let (decoded, locations) = Command::decode(encoded.clone(), base).unwrap();
        assert_eq!(decoded, command);
        let bodies = bodies_of(&decoded);
        assert_eq!(bodies.len(), locations.len(), "a body for every location");
        for (expected, location) in bodies.iter().zip(&locations) {
            let start = (location.offset - base.offset) as usize;
            let body = &encoded[start..start + location.len as usize];
            assert_eq!((body, location.crc), (&**expected, crc32c::crc32c(body)));
        }
        let before = self.conversation.clone();
        let mut effects = apply(self.conversation.as_mut(), self.index, &decoded, &locations, &self.store)
            .expect("the store reads");
        if let Some(created) = effects.created.take() {
            assert_eq!(self.conversation.replace(*created), None);
        }
        if let Some(erasure) = effects.erased {
            self.conversation = None;
            self.store = MemoryStore { erasure: Some(erasure), ..MemoryStore::default() };
        }
        if let Some(erasure) = effects.hidden {
            self.store.erasure = Some(erasure);
        }
        assert_eq!(effects.changed, before != self.conversation, "{:?}", effects.outcome);
        let outcome = effects.outcome.clone();
        self.keep(effects);
        if let Some(conversation) = &self.conversation {
            assert_eq!(Conversation::decode(conversation.encode()).as_ref(), Ok(conversation));
        }
        outcome
    }

    /// Trims as far as the rules and `upto_seq` allow. Returns the number of trimmed messages.
    pub(super) fn trim(&mut self, keep: u64, upto_seq: u64) -> u64 {
        let changes = self.current().changes_so_far();
        let planned = self.current().trimmable(&self.id, &self.store, keep).unwrap();
        let (most, system_seq) = planned.map_or((0, None), |trim| (trim.upto_seq, trim.system_seq));
        let id = self.id.clone();
        let upto_seq = most.min(upto_seq);
        self.apply_trim(keep, Trim { id, upto_seq, changes: Some(changes), system_seq })
    }

    /// Encodes, decodes and applies a trim. Returns the number of trimmed messages.
    pub(super) fn apply_trim(&mut self, keep: u64, trim: Trim) -> u64 {
        self.index += 1;
        let trims = Trims::new(keep, vec![trim.clone()]);
        assert_eq!(
            GroupCommand::decode(trims.encode(), FrameLocation::default()),
            Ok(GroupCommand::Trims(trims))
        );
        let conversation = self.conversation.as_mut().expect("the conversation was created");
        let before = (conversation.version(), conversation.trimmed_seq());
        let runs = conversation.trim(self.index, &self.store, keep, &trim).unwrap();
        assert_eq!(conversation.changed_index() == self.index, !runs.is_empty());
        assert_eq!(conversation.version(), before.0);
        assert_eq!(Conversation::decode(conversation.encode()).as_ref(), Ok(&*conversation));
        for run in runs {
            self.store.events.insert((self.id.clone(), run.first_seq()), run.encode());
        }
        self.current().trimmed_seq() - before.1
    }

    fn keep(&mut self, effects: Effects) {
        let id = &self.id;
        for run in effects.full_events.iter().chain(&effects.replaced_events) {
            self.store.events.insert((id.clone(), run.first_seq()), run.encode());
        }
        for run in effects.full_changes.iter().chain(&effects.replaced_changes) {
            self.store.changes.insert((id.clone(), run.number()), run.encode());
        }
        for (number, key, record) in effects.idempotency_put {
            self.store.keys.insert((id.clone(), key), record.encode());
            self.store.numbers.insert((id.clone(), number), key);
        }
        for (number, key) in effects.idempotency_remove {
            assert!(self.store.keys.remove(&(id.clone(), key)).is_some());
            assert_eq!(self.store.numbers.remove(&(id.clone(), number)), Some(key));
        }
        let event_ids = effects.event_ids.into_iter();
        self.store.event_ids.extend(event_ids.map(|(seq, own)| ((id.clone(), seq), own)));
    }

    pub(super) fn current(&self) -> &Conversation {
        self.conversation.as_ref().expect("the conversation was created")
    }

    pub(super) fn log(&self) -> Log<'_> {
        Log::new(self.current(), &self.id, &self.store)
    }

    /// The seqs of the transcript.
    pub(super) fn transcript_seqs(&self) -> Vec<u64> {
        self.log().transcript().unwrap().after(0).collect()
    }

    pub(super) fn window(&self, query: &WindowQuery) -> Result<WindowPlan, PlanError> {
        self.window_of(query, u64::MAX)
    }

    pub(super) fn window_of(&self, query: &WindowQuery, messages_max: u64) -> Result<WindowPlan, PlanError> {
        plan_window(self.current(), &self.id, &self.store, query, messages_max)
    }
}

/// The bodies in a command, in order.
pub(super) fn bodies_of(command: &Command) -> Vec<Bytes> {
    let mut bodies = Vec::new();
    command.action.visit_bodies(|body| bodies.push(body.clone()));
    bodies
}

impl Action {
    /// A summary or a rewind as the logs of peer protocol 6 have it.
    pub(super) fn of_protocol_6(mut self) -> Action {
        let (Action::Summarise { counted, .. } | Action::Rewind { counted, .. }) = &mut self else {
            panic!("{self:?} has no such rule")
        };
        *counted = Counted::AlsoRewinds;
        self
    }
}

/// The window without the positions of its messages in the journal.
pub(super) fn without_positions(mut plan: WindowPlan) -> WindowPlan {
    for message in &mut plan.messages {
        message.location.forget_position();
        if let Edit::Parts { calls, .. } = &mut message.edit {
            calls.iter_mut().for_each(|call| call.location.forget_position());
        }
    }
    plan
}

/// A message with one part of type `text`.
pub(super) fn text(tokens: u32) -> NewMessage {
    let part = PartMeta { kind: PartKind::TEXT, tokens, marker_tokens: 0, tool: ToolRef::None };
    NewMessage {
        body: Bytes::from_static(b""),
        token_count: tokens,
        role: RoleKind::Other,
        parts: vec![part],
        hints: Default::default(),
    }
}

pub(super) fn append(messages: Vec<NewMessage>) -> Action {
    Action::Append { messages, idempotency: None, if_version: None }
}

pub(super) fn put() -> Action {
    Action::Put(Put::default())
}

/// An edit without a key.
pub(super) fn edit_of(seq: u64, message: NewMessage) -> EditEvent {
    let content = crc32c::crc32c(&message.body).into();
    let from_bodies = FromBodies::default();
    EditEvent { seq, at_version: 0, message, content, idempotency: None, from_bodies }
}
