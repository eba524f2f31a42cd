//! Records that a provider rejected a request as too long, so that the next one fits.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, JsonBody};
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::request::{Expected, OverflowReport};
use crate::api::wire::response;
use crate::conversation::{Action, ConversationId, Outcome, OverBudget, WindowQuery, Written};
use crate::formats::receipt::RequestReceipt;
use crate::formats::receipt::overflow::Overflow;

#[derive(Serialize, ToSchema)]
pub(super) struct OverflowRecorded {
    /// The conversation's version.
    version: u64,
    /// The token limit for the next request, including its instructions and tools, as the server counts them.
    max_tokens: u64,
    /// The size of the model's context, if the provider has named it.
    #[serde(skip_serializing_if = "Option::is_none")]
    context_tokens: Option<u64>,
    /// The tokens that the request asked for as output, if the provider has named them.
    #[serde(skip_serializing_if = "Option::is_none")]
    output_tokens: Option<u64>,
    /// Present if no request can be smaller than the rejected one. It names a required message that cannot be
    /// shortened.
    #[serde(skip_serializing_if = "Option::is_none")]
    over_budget: Option<RequiredMessage>,
}

#[derive(Serialize, ToSchema)]
struct RequiredMessage {
    /// The message's position in the log, counted from 1.
    seq: u64,
    /// The number of tokens in the message.
    token_count: u32,
}

pub(crate) async fn report(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let OverflowReport { receipt, overflow, added_tokens, expected } = OverflowReport::parse(&body.bytes)?;
    let overflow = overflow.ok_or(ApiError::NotAnOverflow)?;
    // A tokens-per-minute limit applies to later requests, even if this window cannot explain the excess.
    let per_minute = overflow.context_tokens.filter(|_| overflow.is_per_minute);
    let max_tokens = overflow.max_tokens(receipt, added_tokens.into()).or(per_minute);
    let max_tokens = max_tokens.ok_or(ApiError::NotAnOverflow)?;
    let recorded = record(&scope, &id, conditions, expected, max_tokens).await?;
    Ok(response::json(StatusCode::OK, &recorded.explained(&scope, &id, overflow, receipt).await))
}

impl OverflowRecorded {
    /// Adds the provider's token figures, and any required message that keeps the `rejected` request from
    /// shrinking.
    pub(super) async fn explained(
        self,
        scope: &Scope,
        id: &ConversationId,
        Overflow { context_tokens, output_tokens, .. }: Overflow,
        rejected: RequestReceipt,
    ) -> OverflowRecorded {
        let smaller = WindowQuery {
            budget_tokens: Some(u64::from(rejected.window.tokens).saturating_sub(1)),
            reserved_tokens: rejected.reserved.map(|reserved| reserved.preamble),
            ..WindowQuery::default()
        };
        // The report is recorded, so it succeeds even if this read fails.
        let window = scope.shards().window_since(id, smaller, self.version).await.ok().flatten();
        let over_budget = window.and_then(|window| window.over_budget);
        let over_budget =
            over_budget.map(|OverBudget { seq, token_count, .. }| RequiredMessage { seq, token_count });
        OverflowRecorded { context_tokens, output_tokens, over_budget, ..self }
    }
}

/// Limits the next request to `max_tokens`.
pub(super) async fn record(
    scope: &Scope,
    id: &ConversationId,
    conditions: Preconditions,
    expected: Expected,
    max_tokens: u64,
) -> Result<OverflowRecorded, ApiError> {
    match conditions.propose(scope, id, expected, Action::Overflow { max_tokens }).await? {
        Outcome::Written(Written { version, .. }) => Ok(OverflowRecorded {
            version,
            max_tokens,
            context_tokens: None,
            output_tokens: None,
            over_budget: None,
        }),
        other => Err(ApiError::unexpected(other)),
    }
}

pub(crate) fn report_doc() -> Operation {
    describe("report_conversation_overflow", "Report that a request was too long for the model")
        .id()
        .guarded()
        .takes(body::<schema::OverflowReport>(), true)
        .responds(200, "Recorded. Read the window again.", body::<OverflowRecorded>())
        .fails(&[400, 404, 408, 409, 413, 415])
}
