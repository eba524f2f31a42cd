//! Restores a conversation in memory, by the same code that replicas run, to verify that a cluster could
//! restore it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::apply::apply;
use crate::{
    ChangeRun, Command, Conversation, ConversationId, Erasure, Erasures, EventId, EventIds, EventRun, Expiry,
    FrameLocation, History, HistoryError, IdempotencyIndex, IdempotencyRecord, Outcome, Rules,
};

/// One conversation in an empty cluster. It keeps no message bodies.
#[derive(Default)]
pub struct DryRun {
    conversation: Option<Conversation>,
    stored: Stored,
}

impl DryRun {
    /// Applies the next piece, as an encoded command. Returns the version that it reaches.
    ///
    /// # Errors
    /// If a cluster would reject the piece, or could not decode the resulting record.
    pub fn apply(&mut self, encoded: Bytes) -> Result<u64, String> {
        let (command, locations) =
            Command::decode(encoded, FrameLocation::default()).map_err(|error| error.to_string())?;
        let command = command.under(Rules::Protocol16);
        let effects = apply(self.conversation.as_mut(), 1, &command, &locations, &self.stored);
        let effects = effects.map_err(|error| error.to_string())?;
        let version = match effects.outcome {
            Outcome::Restored { version } => version,
            Outcome::Rejected(rejection) => return Err(rejection.to_string()),
            _ => return Err("the command restores nothing".to_owned()),
        };
        if let Some(created) = effects.created {
            self.conversation = Some(*created);
        }
        if let Some(conversation) = &self.conversation {
            Conversation::decode(conversation.encode()).map_err(|error| error.to_string())?;
        }
        self.stored
            .events
            .extend(effects.full_events.into_iter().map(|run| (run.first_seq(), Arc::new(run))));
        self.stored.changes.extend(effects.full_changes.into_iter().map(Arc::new));
        self.stored.keys.extend(effects.idempotency_put.into_iter().map(|(_, key, record)| (key, record)));
        Ok(version)
    }

    /// When the conversation expires, once its last piece is applied.
    pub fn expiry(&self) -> Option<Expiry> {
        self.conversation.as_ref()?.expiry()
    }
}

/// What a restore reads other than the record: full runs of events and changes, and keys by their digest.
#[derive(Default)]
struct Stored {
    events: BTreeMap<u64, Arc<EventRun>>,
    changes: Vec<Arc<ChangeRun>>,
    keys: BTreeMap<[u8; 16], IdempotencyRecord>,
}

fn not_kept<T>() -> Result<T, HistoryError> {
    Err(HistoryError::Storage("a dry run keeps only what a restore reads".to_owned()))
}

impl History for Stored {
    fn event_run(&self, _: &ConversationId, first_seq: u64) -> Result<Arc<EventRun>, HistoryError> {
        self.events.get(&first_seq).cloned().map_or_else(not_kept, Ok)
    }

    fn change_run(&self, _: &ConversationId, number: u64) -> Result<Arc<ChangeRun>, HistoryError> {
        self.changes.get(number as usize).cloned().map_or_else(not_kept, Ok)
    }
}

impl IdempotencyIndex for Stored {
    fn get(&self, _: &ConversationId, key: &[u8; 16]) -> Result<Option<IdempotencyRecord>, HistoryError> {
        Ok(self.keys.get(key).copied())
    }

    fn nth(&self, _: &ConversationId, _: u64) -> Result<Option<([u8; 16], IdempotencyRecord)>, HistoryError> {
        not_kept()
    }
}

impl EventIds for Stored {
    fn events_with(&self, _: &ConversationId, _: u64) -> Result<Vec<(u64, EventId)>, HistoryError> {
        not_kept()
    }

    fn event_ids(&self, _: &ConversationId, _: Range<u64>) -> Result<Vec<(u64, EventId)>, HistoryError> {
        not_kept()
    }
}

impl Erasures for Stored {
    fn erasure(&self, _: &ConversationId) -> Result<Option<Erasure>, HistoryError> {
        Ok(None)
    }
}
