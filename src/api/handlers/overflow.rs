//! Records that a provider rejected a request as too long, so that the next one fits.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::dialect::Dialect;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, JsonBody};
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::request::OverflowReport;
use crate::api::wire::response;
use crate::conversation::{Action, Outcome, Written};

#[derive(Serialize, ToSchema)]
struct OverflowRecorded {
    version: u64,
    /// Most tokens of the next request by the server's counts, with its instructions and tools.
    max_tokens: u64,
    /// The size of the model's context, if the provider has named it.
    #[serde(skip_serializing_if = "Option::is_none")]
    context_tokens: Option<u64>,
}

pub(crate) async fn report(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let OverflowReport { receipt, overflow, added_tokens, if_version } = OverflowReport::parse(&body.bytes)?;
    let overflow = overflow.ok_or(ApiError::NotAnOverflow)?;
    let max_tokens = overflow.max_tokens(receipt, added_tokens.into());
    let context_tokens = overflow.context_tokens;
    match conditions.propose(&scope, &id, if_version, Action::Overflow { max_tokens }).await? {
        Outcome::Written(Written { version, .. }) => {
            Ok(response::json(StatusCode::OK, &OverflowRecorded { version, max_tokens, context_tokens }))
        }
        other => Err(ApiError::unexpected(other)),
    }
}

pub(crate) fn report_doc(dialect: Dialect) -> Operation {
    describe(
        &format!("report_{}_overflow", dialect.resource()),
        "Report that a request was too long for the model",
    )
    .id()
    .guarded()
    .takes(body::<schema::OverflowReport>(), true)
    .responds(200, "Recorded. Read the window again.", body::<OverflowRecorded>())
    .fails(&[400, 404, 408, 409, 413, 415])
}
