//! Replaces a range of the window by a summary.

use axum::extract::State;
use axum::response::Response;

use super::event::only;
use crate::api::body_parser::Counter;
use crate::api::dialect::Dialect;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, BatchBody, Id};
use crate::api::openapi::{Operation, describe};
use crate::api::precondition::{self, Preconditions};
use crate::api::scope::Scope;
use crate::api::transport::body::Received;
use crate::api::wire::answer;
use crate::api::wire::request::Compact;
use crate::conversation::{Action, CompactRange, ConversationId, Outcome, Refusal, RoleKind};
use crate::formats::json::{member, string};
use crate::shards::{ReadError, ReadOptions};

pub(crate) async fn compact(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    BatchBody(body): BatchBody,
) -> Result<Response, ApiError> {
    let expected = conditions.expected_version(&scope, &id).await?;
    let (action, replaces_system) = parse(&scope, &body, conditions, expected).await?;
    match propose(&scope, &id, action, replaces_system).await? {
        Outcome::Compacted { version } => {
            scope.app.metrics.compaction_requests_total.inc();
            Ok(answer::version(version))
        }
        other => Err(precondition::refusal(expected, other)),
    }
}

pub(crate) fn compact_doc(dialect: Dialect) -> Operation {
    describe(&format!("compact_{}", dialect.resource()), "Replace a range of the window by a summary")
        .id()
        .guarded()
        .takes("Compact", true)
        .answers(200, "Compacted.", "Compacted")
        .fails(&[400, 404, 408, 409, 413, 415])
}

/// Also returns whether the system message at the beginning of the log is to be replaced.
async fn parse(
    scope: &Scope,
    body: &Received,
    conditions: Preconditions,
    expected: Option<u64>,
) -> Result<(Action, bool), ApiError> {
    let one_bytes_max = scope.app.limits.body_bytes;
    let read = move |bytes: &[u8], counter: &Counter<'_>| {
        let Compact { range, replacement, estimator, if_version, replaces_system } =
            Compact::parse(bytes, one_bytes_max)?;
        let replacement = counter.count(replacement, estimator)?;
        let if_version = precondition::agreed(conditions.if_version(if_version)?, expected)?;
        Ok((Action::Compact { range, replacement, if_version }, replaces_system))
    };
    scope.app.body_parser.parse(body, read).await
}

/// Proposes a compaction. If its range begins with the first message of the log, and that is a system
/// message, the range begins after it instead, so that the system message stays in force. Exceptions: it is
/// to be replaced, or it is all there is to compact.
async fn propose(
    scope: &Scope,
    id: &ConversationId,
    action: Action,
    replaces_system: bool,
) -> Result<Outcome, ApiError> {
    let shards = &scope.app.shards;
    let Action::Compact { range: CompactRange { from: None | Some(1), to }, replacement, if_version } =
        action
    else {
        return Ok(shards.propose(id, action).await?);
    };
    let compact = |from, replacement| {
        let range = CompactRange { from, to };
        Action::Compact { range, replacement, if_version }
    };
    if replaces_system || to == Some(1) || !begins_with_system(scope, id).await? {
        return Ok(shards.propose(id, compact(Some(1), replacement)).await?);
    }
    match shards.propose(id, compact(Some(2), replacement.clone())).await? {
        // An older summary covers the system message too. The new summary replaces that one.
        Outcome::Refused(Refusal::InvalidRange { covering: Some((1, _)), .. }) => {
            Ok(shards.propose(id, compact(Some(1), replacement)).await?)
        }
        reply => Ok(reply),
    }
}

/// Whether the log begins with a system message and has more events. Its first event never changes.
async fn begins_with_system(scope: &Scope, id: &ConversationId) -> Result<bool, ApiError> {
    let page = match scope.app.shards.events(id, only(1), ReadOptions::default()).await {
        // The first event was trimmed. A system message at the beginning of a log never is.
        Err(ReadError::ArchiveUnavailable(_)) => return Ok(false),
        page => page?.ok_or(ApiError::NotFound)?,
    };
    let first = page.events.first().and_then(|event| std::str::from_utf8(&event.body).ok());
    let role = first.and_then(|message| string(member(message, "role")?));
    Ok(page.last_seq > 1 && role.is_some_and(|role| RoleKind::of(&role) == RoleKind::System))
}
