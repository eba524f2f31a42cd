//! What clients may send while the cluster still has nodes of version 0.1.0.
//!
//! Such nodes cannot judge a [`Guard`]. So the condition is checked just before the write. If several clients
//! write at the same moment, more than one may pass.
//!
//! They also ignore the dates of a conversation, and the ids that messages bring.

use super::error::ApiError;
use super::scope::Scope;
use crate::conversation::{Action, ConversationId, Guard, Outcome, Put, Revisions, Write};

/// Replicates a write if the conversation is as `guard` requires it. Its `version` does not count.
pub(super) async fn propose(
    scope: &Scope,
    id: &ConversationId,
    guard: &Guard,
    action: Action,
) -> Result<Outcome, ApiError> {
    guard.check_revision(scope.revision(id).await?)?;
    match action {
        Action::Put(settings) if guard.none_of == Some(Revisions::Any) => create(scope, id, settings).await,
        action => Ok(scope.app.shards.propose(id, action).await?),
    }
}

/// The settings as all nodes can store them: without dates if there are such nodes. A client can send the
/// dates again later.
pub(super) async fn storable(scope: &Scope, put: Put) -> Result<Put, ApiError> {
    let has_dates = put.created_at_ms.is_some() || put.updated_at_ms.is_some();
    if has_dates && scope.app.shards.has_older_nodes().await? {
        return Ok(Put { created_at_ms: None, updated_at_ms: None, ..put });
    }
    Ok(put)
}

/// Appends the messages that are not there yet. While there are older nodes, appends all of them.
pub(super) async fn append_new(
    scope: &Scope,
    id: &ConversationId,
    write: Box<Write>,
    if_version: Option<u64>,
) -> Result<Outcome, ApiError> {
    let shards = &scope.app.shards;
    if shards.has_older_nodes().await? {
        let Write { messages, idempotency, .. } = *write;
        return Ok(shards.propose(id, Action::Append { messages, idempotency, if_version }).await?);
    }
    let guard = Guard { version: if_version, ..Guard::default() };
    Ok(shards.propose_if(id, guard, Action::Write(write)).await?)
}

/// Creates a conversation. Fails if it exists. The settings are written after the creation: if several
/// clients create it concurrently, only the one that succeeds may write its settings.
async fn create(scope: &Scope, id: &ConversationId, settings: Put) -> Result<Outcome, ApiError> {
    let shards = &scope.app.shards;
    let outcome = shards.propose(id, Action::Put(Put::default())).await?;
    match outcome {
        Outcome::Settled { created: false, description, .. } => {
            Err(ApiError::PreconditionFailed { current: Some(description.version) })
        }
        Outcome::Settled { .. } if settings != Put::default() => {
            let outcome = shards.propose(id, Action::Put(settings)).await?;
            Ok(match outcome {
                Outcome::Settled { changed, description, .. } => {
                    Outcome::Settled { created: true, changed, description }
                }
                other => other,
            })
        }
        outcome => Ok(outcome),
    }
}
