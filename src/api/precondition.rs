//! The preconditions of a request.
//!
//! | Precondition | Holds if | Otherwise |
//! | --- | --- | --- |
//! | `since=V` | the conversation was not erased after version V. Reads take it too. | `409 erased` |
//! | `if_transcript=V` | in addition, its transcript has not changed | `409 moved_on` |
//! | `if_version=V` | nothing has changed | `409 conflict` |
//! | `If-Match`, `If-None-Match` | as in RFC 9110, 13.1 | `412` |
//!
//! The preconditions of a write are checked when it is applied. So if several clients write at the same
//! moment under the same precondition, only one of them succeeds.
//!
//! For compactions, and for appends that do nothing else, `If-Match` stands for an `if_version`. So a retry
//! under the same idempotency key still gets its first response, although the first attempt has changed the
//! version.

use axum::extract::FromRequestParts;
use http::request::Parts as Head;
use http::{Uri, header};

use super::error::ApiError;
use super::scope::Scope;
use super::wire::etag;
use super::wire::query::Query;
use super::wire::request::{Expected, IF_REPLYING, QUEUE};
use crate::conversation::{Action, ConversationId, Guard, IfReplying, Outcome, Rejection, Revisions};

/// Applies `since` to everything that the request reads and writes of the conversation in its path. A write's
/// `if_transcript` implies it.
pub(super) fn fence(scope: &mut Scope, uri: &Uri, is_write: bool) -> Result<(), ApiError> {
    let Some(query) = uri.query() else { return Ok(()) };
    // The handler rejects an invalid ID.
    let Some(Ok(id)) = scope.param(uri.path(), "id").map(|id| ConversationId::parse(&id)) else {
        return Ok(());
    };
    let query = Query::new(Some(query));
    scope.fence(&id, query.number("since", 0..=u64::MAX)?);
    if is_write {
        scope.fence(&id, query.number("if_transcript", 0..=u64::MAX)?);
    }
    Ok(())
}

/// The conditions in the headers and the query of a write.
#[derive(Clone, Default)]
pub(crate) struct Preconditions {
    if_match: Option<Revisions>,
    if_none_match: Option<Revisions>,
    in_query: Expected,
    if_replying: Option<IfReplying>,
    /// `if_replying` is `queue`, which only an append accepts.
    queues: bool,
}

impl<S: Send + Sync> FromRequestParts<S> for Preconditions {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, _: &S) -> Result<Preconditions, ApiError> {
        let query = Query::new(head.uri.query());
        let queues = query.text("if_replying")? == Some(QUEUE);
        Ok(Preconditions {
            if_match: etag::revisions(&head.headers, header::IF_MATCH),
            if_none_match: etag::revisions(&head.headers, header::IF_NONE_MATCH),
            in_query: Expected {
                version: query.number("if_version", 0..=u64::MAX)?,
                transcript: query.number("if_transcript", 0..=u64::MAX)?,
            },
            if_replying: if queues { None } else { query.choice("if_replying", &IF_REPLYING)? },
            queues,
        })
    }
}

impl Preconditions {
    /// `if_version` and `if_transcript` of the body or the query. Every write accepts them in both, since
    /// ignoring a condition would allow a write that the client wanted to prevent.
    pub(crate) fn expected(&self, in_body: Expected) -> Result<Expected, ApiError> {
        let either = |name: &str, in_body: Option<u64>, in_query| match (in_body, in_query) {
            (Some(in_body), Some(in_query)) if in_body != in_query => {
                Err(ApiError::InvalidRequest(format!("{name} differs between the body and the query")))
            }
            _ => Ok(in_body.or(in_query)),
        };
        Ok(Expected {
            version: either("if_version", in_body.version, self.in_query.version)?,
            transcript: either("if_transcript", in_body.transcript, self.in_query.transcript)?,
        })
    }

    /// Adds `if_replying` of the body to that of the query.
    pub(crate) fn with_if_replying(self, in_body: Option<IfReplying>) -> Result<Preconditions, ApiError> {
        if in_body.zip(self.if_replying).is_some_and(|(in_body, in_query)| in_body != in_query) {
            return Err(ApiError::InvalidRequest(
                "if_replying differs between the body and the query".into(),
            ));
        }
        Ok(Preconditions { if_replying: in_body.or(self.if_replying), ..self })
    }

    /// Returns whether `if_replying` is `queue` in the body or the query, and clears that flag. The caller
    /// must then queue the write.
    pub(crate) fn take_queue(&mut self, in_body: bool) -> Result<bool, ApiError> {
        let queues = std::mem::take(&mut self.queues) || in_body;
        if queues && self.if_replying.is_some() {
            return Err(ApiError::InvalidRequest(
                "if_replying differs between the body and the query".into(),
            ));
        }
        Ok(queues)
    }

    pub(crate) fn if_replying(&self) -> IfReplying {
        self.if_replying.unwrap_or_default()
    }

    /// `if_replying`, if the request has it.
    pub(crate) fn stated_if_replying(&self) -> Option<IfReplying> {
        self.if_replying
    }

    /// Takes `if_version` of the body or the query out of the conditions, for a caller that checks it itself.
    /// `if_transcript` of the body becomes one of the conditions.
    pub(crate) fn take_version(&mut self, in_body: Expected) -> Result<Option<u64>, ApiError> {
        self.in_query = self.expected(in_body)?;
        Ok(self.in_query.version.take())
    }

    /// Drops `If-Match`, `If-None-Match` and `if_transcript`, after an earlier step of the same request has
    /// satisfied them and changed the conversation.
    pub(crate) fn forget_revisions(&mut self) {
        self.if_match = None;
        self.if_none_match = None;
        self.in_query.transcript = None;
    }

    /// Makes an open reply reject the write, instead of being stopped.
    pub(crate) fn without_stop(self) -> Preconditions {
        Preconditions { if_replying: None, ..self }
    }

    /// Whether the write may update a conversation, although the client has not said that it expects one.
    pub(crate) fn may_update_unseen(&self, in_body: Expected) -> bool {
        in_body.version.or(self.in_query.version).is_none()
            && self.if_match.is_none()
            && self.if_none_match != Some(Revisions::Any)
    }

    /// Adds the condition that the conversation does not exist.
    pub(crate) fn if_absent(self) -> Preconditions {
        Preconditions { if_none_match: Some(Revisions::Any), ..self }
    }

    /// What must hold for the conversation when the write is applied.
    pub(crate) fn guard(self, in_body: Expected) -> Result<Guard, ApiError> {
        if self.queues {
            return Err(ApiError::InvalidRequest("if_replying can be queue only in an append".into()));
        }
        let versions = self.expected(in_body)?.into();
        let if_replying = self.if_replying();
        Ok(Guard { one_of: self.if_match, none_of: self.if_none_match, if_replying, ..versions })
    }

    /// Replicates a write that is applied only if the conversation is as the client expects it.
    pub(crate) async fn propose(
        self,
        scope: &Scope,
        id: &ConversationId,
        expected: Expected,
        action: Action,
    ) -> Result<Outcome, ApiError> {
        Ok(scope.shards().propose_if(id, self.guard(expected)?, action).await?)
    }

    /// Proposes an action that creates the conversation if it does not exist.
    pub(crate) async fn propose_or_create(
        self,
        scope: &Scope,
        id: &ConversationId,
        expected: Expected,
        action: Action,
    ) -> Result<Outcome, ApiError> {
        match self.unless_misleading(id).propose(scope, id, expected, action).await? {
            Outcome::Rejected(missing @ Rejection::PreconditionFailed { current: None }) => {
                Err(not_created(id, missing.into()))
            }
            outcome => Ok(outcome),
        }
    }

    /// Keeps a write from creating a conversation whose ID can be mistaken for another ID. Existing
    /// conversations with such IDs keep working. [`not_created`] explains the rejection.
    pub(crate) fn unless_misleading(mut self, id: &ConversationId) -> Preconditions {
        if id.new_id_fault().is_some() {
            self.if_match.get_or_insert(Revisions::Any);
        }
        self
    }

    /// Creates a conversation as a copy of another one's first events.
    pub(crate) async fn fork(
        self,
        scope: &Scope,
        id: &ConversationId,
        expected: Expected,
        source: &ConversationId,
        at_seq: u64,
    ) -> Result<Outcome, ApiError> {
        if let Some(fault) = id.new_id_fault() {
            return Err(ApiError::invalid_id(fault));
        }
        Ok(scope.shards().fork(id, self.guard(expected)?, source, at_seq).await?)
    }

    /// Returns the version that `If-Match` requires before an append or a compaction. That version is checked
    /// again when the write is applied. `If-None-Match` is checked only here, because a conversation never
    /// returns to an earlier revision.
    pub(crate) async fn expected_version(
        &self,
        scope: &Scope,
        id: &ConversationId,
    ) -> Result<Option<u64>, ApiError> {
        let required = match &self.if_match {
            Some(Revisions::These(required)) => Some(required),
            Some(Revisions::Any) | None => None,
        };
        if required.is_none() && self.if_none_match.is_none() {
            return Ok(None);
        }
        // Boxed, so that this rarely needed future does not enlarge the future of every append.
        let current = Box::pin(scope.revision(id)).await?.ok_or(ApiError::NotFound)?;
        let guard = Guard { none_of: self.if_none_match.clone(), ..Guard::default() };
        guard.check_revision(Some(current))?;
        let Some(required) = required else { return Ok(None) };
        if required.contains(&current) {
            return Ok(Some(current.version));
        }
        // This may be a retry of an attempt that changed the version. If so, its idempotency key is found
        // when the write is applied.
        let mut versions = required.iter().map(|revision| revision.version);
        let earlier = versions.find(|version| *version < current.version);
        earlier.map(Some).ok_or(ApiError::PreconditionFailed { current: Some(current.version) })
    }
}

/// The error of a write that was to create a conversation, under [`Preconditions::unless_misleading`].
pub(crate) fn not_created(id: &ConversationId, error: ApiError) -> ApiError {
    match (id.new_id_fault(), error) {
        (Some(fault), ApiError::PreconditionFailed { current: None }) => ApiError::invalid_id(fault),
        (_, error) => error,
    }
}

/// The version that the write requires, by its body and its header. An error if they name different ones.
pub(crate) fn agreed(if_version: Option<u64>, expected: Option<u64>) -> Result<Option<u64>, ApiError> {
    match (if_version, expected) {
        (Some(in_body), Some(expected)) if in_body != expected => {
            Err(ApiError::InvalidRequest("if_version and If-Match name different versions".into()))
        }
        _ => Ok(if_version.or(expected)),
    }
}

/// The error for an outcome that is not a success. A version conflict is `412` if the request had `If-Match`.
pub(crate) fn rejection(expected: Option<u64>, outcome: Outcome) -> ApiError {
    match outcome {
        Outcome::Rejected(Rejection::Conflict { current, .. }) if expected.is_some() => {
            ApiError::PreconditionFailed { current: Some(current) }
        }
        other => ApiError::unexpected(other),
    }
}
