//! Watching a group's conversations for new versions.

use std::sync::atomic::Ordering;

use tokio::sync::watch;

use super::GroupStore;
use crate::conversation::ConversationId;
use crate::store::{ERASED, StoreError, Topic};

impl GroupStore {
    /// Watches a conversation's version. The value is the newest version applied here. It is 0 if there is no
    /// conversation, and [`ERASED`] once it is erased. The channel closes then, and when a snapshot replaces
    /// the state or the replica is removed. A channel that begins with [`ERASED`] goes on with a new
    /// generation.
    pub(crate) fn watch(&self, id: &ConversationId) -> Result<watch::Receiver<u64>, StoreError> {
        self.watch_topic(id, Topic::Version)
    }

    /// Watches a conversation's number for a topic. [`Self::watch`] describes the channel.
    pub(crate) fn watch_topic(
        &self,
        id: &ConversationId,
        topic: Topic,
    ) -> Result<watch::Receiver<u64>, StoreError> {
        let mut state = self.lock_verified_for([id])?;
        // Load and subscribe under one lock, so that no change is missed in between.
        self.load(&mut state, id)?;
        let version = match state.records.get(id) {
            Some(conversation) if conversation.is_hidden() => ERASED,
            Some(conversation) if topic == Topic::Replies => conversation.changed_index(),
            Some(conversation) => conversation.version(),
            None if self.view(&state.unsaved, &state.erasures).newest_erasure(id)?.is_some() => ERASED,
            None => 0,
        };
        let watching = state.watchers.add(topic, id, version);
        self.may_have_listeners.store(true, Ordering::Relaxed);
        Ok(watching)
    }

    /// Whether a client follows a conversation here, or did until a moment ago: a polling client is not
    /// subscribed between two polls.
    pub(crate) fn has_listeners(&self) -> bool {
        if !self.may_have_listeners.load(Ordering::Relaxed) {
            return false;
        }
        let mut state = self.state.lock();
        let has_listeners = state.watchers.any_lately();
        self.may_have_listeners.store(has_listeners, Ordering::Relaxed);
        has_listeners
    }
}
