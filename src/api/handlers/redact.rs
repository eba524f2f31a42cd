//! The redaction of one message. `shards/redaction.rs` finds all that it must reach.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::error::ApiError;
use crate::api::error::body::Range;
use crate::api::extract::{AcceptsJson, EventName, Id, Params, VersionInBody};
use crate::api::log_detail::Detail;
use crate::api::openapi::{Kind, Operation, body, describe};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::query::ForCopy;
use crate::api::wire::response;
use crate::shards::erasure_number;

/// The redaction of one message. Its erasure from the files has begun.
#[derive(Serialize, ToSchema)]
#[schema(as = ErasedWords)]
struct Redaction {
    /// The number of the erasure. `GET /v1/erasures/{erasure}` reports its progress.
    erasure: u64,
    /// The conversation's version.
    version: u64,
    /// The ranges of the summaries that were ended, because they may have repeated the message.
    ended_summaries: Vec<Range>,
    /// The seqs of the events in which a result of the recall tool quoted the message, and was redacted too.
    redacted_results: Vec<u64>,
    /// The seqs of events that still quote the message in such a result. Empty once an upgrade is final.
    quoted_by: Vec<u64>,
    /// The ranges of summaries that cover the message and stay. Repeating a redaction ends no summary.
    summaries: Vec<Range>,
}

pub(crate) async fn redact(
    State(scope): State<Scope>,
    name: EventName,
    Id(id): Id,
    _: AcceptsJson,
    Params(ForCopy(is_for_copy)): Params<ForCopy>,
    conditions: Preconditions,
    VersionInBody(expected): VersionInBody,
) -> Result<Response, ApiError> {
    let redacted = scope.shards().redact(&id, &name, conditions.guard(expected)?, is_for_copy).await?;
    let accepted = Redaction {
        erasure: erasure_number(&id, redacted.index),
        version: redacted.version,
        ended_summaries: redacted.ended_summaries.into_iter().map(Range::from).collect(),
        redacted_results: redacted.results,
        quoted_by: redacted.quoted_by,
        summaries: redacted.kept_summaries.into_iter().map(Range::from).collect(),
    };
    Ok(Detail::Erasure(accepted.erasure).on(response::json(StatusCode::ACCEPTED, &accepted)))
}

pub(crate) fn redact_doc() -> Operation {
    describe("erase_event", "Redact one event; it keeps its seq")
        .id()
        .seq()
        .if_version()
        .guarded()
        .query(
            "copy",
            Kind::Flag,
            "Repeats a redaction in a copy of a log, and redacts no event that consists of quotes of it.",
        )
        .responds(202, "The message's content can no longer be read.", body::<Redaction>())
        .may_be_trimmed()
        .fails(&[400, 404, 409])
}
