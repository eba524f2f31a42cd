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
use crate::conversation::{Action, ConversationId, Outcome, Written};
use crate::formats::overflow::Overflow;

#[derive(Serialize, ToSchema)]
pub(super) struct OverflowRecorded {
    version: u64,
    /// Most tokens of the next request by the server's counts, with its instructions and tools.
    max_tokens: u64,
    /// The size of the model's context, if the provider has named it.
    #[serde(skip_serializing_if = "Option::is_none")]
    context_tokens: Option<u64>,
    /// The tokens that the request asked for as output, if the provider has named them.
    #[serde(skip_serializing_if = "Option::is_none")]
    output_tokens: Option<u64>,
}

impl OverflowRecorded {
    /// Adds the provider's figures.
    pub(super) fn with(self, Overflow { context_tokens, output_tokens, .. }: Overflow) -> OverflowRecorded {
        OverflowRecorded { context_tokens, output_tokens, ..self }
    }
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
    let recorded = record(&scope, &id, conditions, if_version, max_tokens).await?;
    Ok(response::json(StatusCode::OK, &recorded.with(overflow)))
}

/// Limits the next request to `max_tokens`.
pub(super) async fn record(
    scope: &Scope,
    id: &ConversationId,
    conditions: Preconditions,
    if_version: Option<u64>,
    max_tokens: u64,
) -> Result<OverflowRecorded, ApiError> {
    match conditions.propose(scope, id, if_version, Action::Overflow { max_tokens }).await? {
        Outcome::Written(Written { version, .. }) => {
            Ok(OverflowRecorded { version, max_tokens, context_tokens: None, output_tokens: None })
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
