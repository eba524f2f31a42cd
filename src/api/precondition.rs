//! Conditional writes: `If-Match` and `If-None-Match` (RFC 9110, 13.1), and `if_version`. If a header does
//! not hold, the response is `412`. If the version differs, it is `409`.
//!
//! Preconditions are checked when the write is applied. So if several clients write at the same moment under
//! the same precondition, only one of them succeeds.
//!
//! For compactions, and for appends that do nothing else, `If-Match` stands for an `if_version`. So a retry
//! under the same idempotency key still gets its first response, although the first attempt has changed the
//! version.

use axum::extract::FromRequestParts;
use http::header;
use http::request::Parts as Head;

use super::error::ApiError;
use super::scope::Scope;
use super::wire::etag;
use super::wire::query::Query;
use super::wire::request::{IF_REPLYING, QUEUE};
use crate::conversation::{Action, ConversationId, Guard, IfReplying, Outcome, Rejection, Revisions};

/// The conditions in the headers and the query of a write.
#[derive(Clone)]
pub(crate) struct Preconditions {
    if_match: Option<Revisions>,
    if_none_match: Option<Revisions>,
    in_query: Option<u64>,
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
            in_query: query.number("if_version", 0..=u64::MAX)?,
            if_replying: if queues { None } else { query.choice("if_replying", &IF_REPLYING)? },
            queues,
        })
    }
}

impl Preconditions {
    /// `if_version` of the body or the query. Every write accepts it in both, since ignoring a condition
    /// would allow a write that the client wanted to prevent.
    pub(crate) fn if_version(&self, in_body: Option<u64>) -> Result<Option<u64>, ApiError> {
        match (in_body, self.in_query) {
            (Some(in_body), Some(in_query)) if in_body != in_query => {
                Err(ApiError::InvalidRequest("if_version differs between the body and the query".into()))
            }
            _ => Ok(in_body.or(self.in_query)),
        }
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

    /// Takes `if_version` of the body or the query out of the conditions, for a caller that checks it itself.
    pub(crate) fn take_version(&mut self, in_body: Option<u64>) -> Result<Option<u64>, ApiError> {
        let version = self.if_version(in_body);
        self.in_query = None;
        version
    }

    /// Drops `If-Match` and `If-None-Match`, after an earlier step of the same request has satisfied them and
    /// changed the conversation.
    pub(crate) fn forget_revisions(&mut self) {
        self.if_match = None;
        self.if_none_match = None;
    }

    /// Makes an open reply reject the write, instead of being stopped.
    pub(crate) fn without_stop(self) -> Preconditions {
        Preconditions { if_replying: None, ..self }
    }

    /// Adds the condition that the conversation does not exist.
    pub(crate) fn if_absent(self) -> Preconditions {
        Preconditions { if_none_match: Some(Revisions::Any), ..self }
    }

    /// What must hold for the conversation when the write is applied.
    pub(crate) fn guard(self, in_body: Option<u64>) -> Result<Guard, ApiError> {
        if self.queues {
            return Err(ApiError::InvalidRequest("if_replying can be queue only in an append".into()));
        }
        let version = self.if_version(in_body)?;
        let if_replying = self.if_replying();
        Ok(Guard {
            version,
            one_of: self.if_match,
            none_of: self.if_none_match,
            if_replying,
            stopped_at: None,
        })
    }

    /// Replicates a write that is applied only if the conversation is as the client expects it.
    pub(crate) async fn propose(
        self,
        scope: &Scope,
        id: &ConversationId,
        if_version: Option<u64>,
        action: Action,
    ) -> Result<Outcome, ApiError> {
        Ok(scope.app.shards.propose_if(id, self.guard(if_version)?, action).await?)
    }

    /// Proposes an action that creates the conversation if it does not exist. A new conversation is rejected
    /// if its ID can be mistaken for another ID. Existing conversations with such IDs keep working.
    pub(crate) async fn propose_or_create(
        mut self,
        scope: &Scope,
        id: &ConversationId,
        if_version: Option<u64>,
        action: Action,
    ) -> Result<Outcome, ApiError> {
        let Some(fault) = id.new_id_fault() else {
            return self.propose(scope, id, if_version, action).await;
        };
        self.if_match.get_or_insert(Revisions::Any);
        match self.propose(scope, id, if_version, action).await {
            Ok(Outcome::Rejected(Rejection::PreconditionFailed { current: None }))
            | Err(ApiError::PreconditionFailed { current: None }) => Err(ApiError::invalid_id(fault)),
            result => result,
        }
    }

    /// Creates a conversation as a copy of another one's first events.
    pub(crate) async fn fork(
        self,
        scope: &Scope,
        id: &ConversationId,
        if_version: Option<u64>,
        source: &ConversationId,
        at_seq: u64,
    ) -> Result<Outcome, ApiError> {
        if let Some(fault) = id.new_id_fault() {
            return Err(ApiError::invalid_id(fault));
        }
        Ok(scope.app.shards.fork(id, self.guard(if_version)?, source, at_seq).await?)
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
