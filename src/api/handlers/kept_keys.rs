//! Keeps a `PUT` from dropping keys of the metadata by accident.
//!
//! A `PUT` replaces all metadata. So one that stores a title would drop the owner, and that user's erasure
//! would miss the conversation. It is rejected, unless `if_version` or `If-Match` shows that the client means
//! to replace what exists. Merging instead would keep a key, such as `public`, that a client means to drop.
//!
//! The rule is checked before the write is proposed, so the log has an ordinary conditional `Put`.

use std::collections::BTreeSet;

use crate::api::error::ApiError;
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::names::beginning;
use crate::api::wire::request::Expected;
use crate::conversation::{Action, ConversationId, Outcome, Put, Rejection, Status};
use crate::formats::json::fields_of;
use crate::shards::ReadOptions;

/// How often the write is tried on condition that nothing has changed since the check. The next attempt has
/// no such condition, because a busy conversation changes all the time.
const CONDITIONAL_ATTEMPTS: usize = 3;

/// Creates or updates a conversation.
pub(super) async fn put(
    scope: &Scope,
    id: &ConversationId,
    conditions: Preconditions,
    expected: Expected,
    put: Put,
) -> Result<Outcome, ApiError> {
    if let Some(metadata) = &put.metadata
        && conditions.may_update_unseen(expected)
    {
        for _ in 0..CONDITIONAL_ATTEMPTS {
            let (conditions, expected) = match check(scope, id, metadata).await? {
                version @ Some(_) => (conditions.clone(), Expected { version, ..expected }),
                None => (conditions.clone().if_absent(), expected),
            };
            match conditions.propose_or_create(scope, id, expected, Action::Put(put.clone())).await? {
                Outcome::Rejected(
                    Rejection::Conflict { .. } | Rejection::NotFound | Rejection::PreconditionFailed { .. },
                ) => {}
                outcome => return Ok(outcome),
            }
        }
        check(scope, id, metadata).await?;
    }
    conditions.propose_or_create(scope, id, expected, Action::Put(put)).await
}

/// Fails if the conversation has a key that `metadata` lacks. Otherwise returns its version, if it exists.
async fn check(scope: &Scope, id: &ConversationId, metadata: &[u8]) -> Result<Option<u64>, ApiError> {
    let Some(current) = scope.shards().describe(id, ReadOptions::default()).await? else { return Ok(None) };
    let given = fields_of(str::from_utf8(metadata).unwrap_or_default());
    let given = BTreeSet::from_iter(given.map(|field| field.name));
    let mut stored = fields_of(str::from_utf8(&current.metadata).unwrap_or_default());
    match stored.find(|field| field.value != "null" && !given.contains(&field.name)) {
        // A deleted conversation rejects the write itself.
        Some(dropped) if current.status == Status::Active => Err(ApiError::InvalidRequest(format!(
            "This PUT would drop the metadata key {:?}. To change some keys, PATCH .../metadata. To only \
             create, send If-None-Match: *. To replace all metadata, send If-Match: * or if_version",
            beginning(&dropped.name)
        ))),
        _ => Ok(Some(current.version)),
    }
}
