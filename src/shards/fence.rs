//! Keeps a request away from a conversation that was created after the one that its client has seen.
//!
//! [`Shards::since`] returns a *fenced* handle. Every read and write through it is checked, so a handler
//! cannot forget one:
//!
//! - A write carries the version in its [`Guard`](crate::conversation::Guard), and is checked when it is
//!   applied.
//! - A read is checked afterwards, against the replica that has served it. That suffices, because a
//!   conversation's first version only grows.

use super::{Consistency, ReadError, ReadOptions, Shards};
use crate::conversation::ConversationId;
use crate::store::GroupStore;

/// For each fenced conversation, a version that its generation must have had.
#[derive(Clone, Default)]
pub(super) struct Fences(Vec<(ConversationId, u64)>);

impl Fences {
    pub(super) fn of(&self, id: &ConversationId) -> Option<u64> {
        self.0.iter().filter(|(fenced, _)| fenced == id).map(|(_, version)| *version).min()
    }
}

/// Whether a replica has the generation that a fenced read asks for. True for other reads.
pub(super) fn holds(store: &GroupStore, id: &ConversationId, since: Option<u64>) -> Result<bool, ReadError> {
    let Some(version) = since else { return Ok(true) };
    Ok(store.read(id, |conversation, _| conversation.exists_since(version))? == Some(true))
}

impl Shards {
    /// Returns a handle whose reads and writes of `id` fail if that conversation is missing, or was created
    /// after `version`.
    pub fn since(&self, id: &ConversationId, version: u64) -> Shards {
        let mut fenced = self.clone();
        fenced.fences.0.push((id.clone(), version));
        fenced
    }

    /// Fails with [`ReadError::ErasedSince`] if this handle's fence excludes the conversation now.
    pub async fn check_fence(&self, id: &ConversationId) -> Result<(), ReadError> {
        let Some(version) = self.fences.of(id) else { return Ok(()) };
        // Boxed, because reads call this in turn.
        match Box::pin(Shards::of(self.state.clone()).describe(id, ReadOptions::default())).await? {
            Some(described) if described.first_version <= version => Ok(()),
            _ => Err(ReadError::ErasedSince),
        }
    }

    /// Like [`Self::check_fence`], but asks the leader only if a replica suggests a failure.
    pub(super) async fn check_fence_nearby(&self, id: &ConversationId) -> Result<(), ReadError> {
        if self.fences.of(id).is_some() {
            let options = ReadOptions { consistency: Consistency::Local, min_version: None };
            Box::pin(self.version(id, options)).await?;
        }
        Ok(())
    }
}
