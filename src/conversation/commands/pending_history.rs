//! The history of a conversation in the middle of a command. The store still lacks the runs that the command
//! has filled or replaced.

use std::sync::Arc;

use super::apply::{ApplyContext, Effects};
use crate::ConversationId;
use crate::record::runs::{ChangeRun, EventRun, History, HistoryError};

pub(super) struct PendingHistory<'a> {
    pub(super) effects: &'a Effects,
    pub(super) stored: &'a dyn ApplyContext,
}

impl History for PendingHistory<'_> {
    fn event_run(&self, id: &ConversationId, first_seq: u64) -> Result<Arc<EventRun>, HistoryError> {
        let mut pending = self.effects.full_events.iter().chain(&self.effects.replaced_events);
        match pending.find(|run| run.first_seq() == first_seq) {
            Some(run) => Ok(Arc::new(run.clone())),
            None => self.stored.event_run(id, first_seq),
        }
    }

    fn change_run(&self, id: &ConversationId, number: u64) -> Result<Arc<ChangeRun>, HistoryError> {
        match self.effects.full_changes.iter().find(|run| run.number() == number) {
            Some(run) => Ok(Arc::new(run.clone())),
            None => self.stored.change_run(id, number),
        }
    }
}
