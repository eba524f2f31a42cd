//! Sets and cancels an operator's retention period of one conversation, for `fastpaca expire`.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::StatusCode;

use super::conversations::settled;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, JsonBody, VersionInBody};
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::request;
use crate::conversation::{Action, Outcome};

pub(crate) async fn set(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let (period, expected) = request::retention_period(&body.bytes)?;
    settled(&scope, &id, conditions.propose(&scope, &id, expected, Action::Retain(Some(period))).await?)
}

pub(crate) async fn cancel(
    State(scope): State<Scope>,
    Id(id): Id,
    conditions: Preconditions,
    VersionInBody(expected): VersionInBody,
) -> Result<Response, ApiError> {
    match conditions.propose(&scope, &id, expected, Action::Retain(None)).await? {
        Outcome::Settled { .. } => Ok(StatusCode::NO_CONTENT.into_response()),
        other => Err(ApiError::unexpected(other)),
    }
}

pub(crate) fn set_doc() -> Operation {
    describe(
        "set_retention",
        "Make a conversation expire after a retention period, and keep its `updated_at`",
    )
    .id()
    .guarded()
    .takes(body::<schema::RetentionPeriod>(), true)
    .responds(
        200,
        "Set, or unchanged if the conversation has this period or an expiry of its own.",
        body::<schema::Conversation>(),
    )
    .fails(&[400, 404, 408, 409, 413, 415])
}

pub(crate) fn cancel_doc() -> Operation {
    describe("cancel_retention", "Cancel the retention period of a conversation")
        .id()
        .guarded()
        .empty(204, "The conversation has no retention period. An expiry of its own stays.")
        .fails(&[400, 404])
}
