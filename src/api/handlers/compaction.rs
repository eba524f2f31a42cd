//! The plan of the next summary: its range, its size, and the transcript to summarise.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::dialect::Dialect;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, Params};
use crate::api::openapi::{Kind, Operation, body, describe};
use crate::api::scope::Scope;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::response;
use crate::api::wire::shape::must_be;
use crate::conversation::{CompactionQuery, MAX_INPUT_TOKENS, MIN_INPUT_TOKENS};
use crate::shards::{CompactionRead, CompactionStep, ReadOptions};
use crate::tokens::EstimatorSpec;

/// The next summary to write. Send it to `compact` with `from_seq`, `to_seq` and `read_version`.
#[derive(Serialize, ToSchema)]
pub(crate) struct CompactionPlan {
    from_seq: u64,
    to_seq: u64,
    read_version: u64,
    /// A summary of at most this many tokens fits the window.
    max_tokens: u64,
    /// The summaries and messages of the range, as plain text for any model.
    transcript: String,
}

pub(crate) async fn plan(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(PlanRequest { query, estimator, options }): Params<PlanRequest>,
) -> Result<Response, ApiError> {
    let estimator = estimator.as_ref().unwrap_or(&scope.app.config.token_estimator).to_string();
    let step = scope.app.shards.compaction(&id, CompactionRead { query, estimator }, options).await?;
    let Some(step) = step.ok_or(ApiError::NotFound)? else {
        return Ok(StatusCode::NO_CONTENT.into_response());
    };
    let CompactionStep { from_seq, to_seq, read_version, max_tokens, transcript } = step;
    let plan = CompactionPlan { from_seq, to_seq, read_version, max_tokens, transcript };
    Ok(response::respond(StatusCode::OK, serde_json::json!(plan).to_string()))
}

pub(crate) fn plan_doc(dialect: Dialect) -> Operation {
    let input = Kind::Within(MIN_INPUT_TOKENS as u32, MAX_INPUT_TOKENS as u32);
    describe(&format!("plan_{}_compaction", dialect.resource()), "Plan the next summary")
        .id()
        .query("keep_tokens", Kind::Number, "Most tokens that stay live. A third of the budget by default.")
        .query("input_tokens", input, "Most tokens of the transcript. The budget by default.")
        .query("budget_tokens", Kind::Number, "Plan for windows that are read with this budget.")
        .query("estimator", Kind::Text, "Counts the transcript instead of the node's estimator.")
        .freshness()
        .responds(200, "A summary is due.", body::<CompactionPlan>())
        .empty(204, "No summary is due.")
        .fails(&[400, 404])
}

/// The parameters of a request for a plan.
pub(crate) struct PlanRequest {
    query: CompactionQuery,
    estimator: Option<EstimatorSpec>,
    options: ReadOptions,
}

impl FromQuery for PlanRequest {
    fn from_query(params: &Query<'_>) -> Result<PlanRequest, ApiError> {
        let query = CompactionQuery {
            budget_tokens: params.number("budget_tokens", 0..=u64::MAX)?,
            keep_tokens: params.number("keep_tokens", 0..=u64::MAX)?,
            input_tokens: params.number("input_tokens", MIN_INPUT_TOKENS..=MAX_INPUT_TOKENS)?,
        };
        let estimator = params.text("estimator")?.map(str::parse).transpose();
        let estimator = estimator.map_err(|_| must_be("estimator", &EstimatorSpec::accepted()))?;
        Ok(PlanRequest { query, estimator, options: ReadOptions::from_query(params)? })
    }
}
