//! The plan of the next summary: its range, its size, and its input.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, BatchBody, Id, Params};
use crate::api::openapi::{Kind, Operation, OperationDraft, body, describe, schema};
use crate::api::scope::Scope;
use crate::api::windows::WholeRequest;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::response;
use crate::api::wire::shape::must_be;
use crate::conversation::{CompactionQuery, ConversationId, MAX_INPUT_TOKENS, MIN_INPUT_TOKENS};
use crate::formats::Format;
use crate::formats::family::Model;
use crate::formats::reduce::converted::ConvertedTools;
use crate::shards::{CompactionRead, CompactionStep, ReadOptions};
use crate::tokens::EstimatorSpec;

/// The next summary to write. Send it to `compact` with `from_seq`, `to_seq` and `read_version`.
#[derive(Serialize, ToSchema)]
pub(crate) struct CompactionPlan {
    /// The first seq of the range.
    from_seq: u64,
    /// The last seq of the range, inclusive.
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
    Params(request): Params<PlanRequest>,
) -> Result<Response, ApiError> {
    respond(&scope, &id, request, None, Model::default(), None).await
}

/// Plans a summary for windows that are read with the model call in the request body.
pub(crate) async fn plan_to_fit(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(FitRequest { plan: mut request, format }): Params<FitRequest>,
    BatchBody(call): BatchBody,
) -> Result<Response, ApiError> {
    let described = scope.shards().describe(&id, request.options).await?.ok_or(ApiError::NotFound)?;
    let (whole, model) = WholeRequest::read(
        &scope.app.body_parser,
        &call,
        format,
        described.token_budget,
        request.query.budget_tokens,
        request.query.messages_only,
    )
    .await?;
    request.query.budget_tokens = Some(whole.budget_tokens);
    request.query.reserved_tokens = Some(whole.reserved_tokens);
    let rules = Model::of(model.as_deref(), whole.family).with_stated(whole.old_reasoning);
    request.query.reasoning = rules.binding;
    respond(&scope, &id, request, model, rules, format).await
}

async fn respond(
    scope: &Scope,
    id: &ConversationId,
    request: PlanRequest,
    model: Option<String>,
    rules: Model,
    format: Option<Format>,
) -> Result<Response, ApiError> {
    let PlanRequest { query, estimator, converted, options } = request;
    let estimator = estimator.as_ref().unwrap_or(&scope.app.config.token_estimator).to_string();
    let (is_alias, template) = (rules.is_unknown(), rules.template());
    let format = format.map(|format| format.name().to_owned());
    let asked = CompactionRead { query, estimator, model, is_alias, template, format, converted };
    let step = scope.shards().compaction(id, asked, options).await?;
    let Some(step) = step.ok_or(ApiError::NotFound)? else {
        return Ok(StatusCode::NO_CONTENT.into_response());
    };
    let CompactionStep { from_seq, to_seq, read_version, max_tokens, summary_input } = step;
    let plan = CompactionPlan { from_seq, to_seq, read_version, max_tokens, transcript: summary_input };
    Ok(response::respond(StatusCode::OK, serde_json::json!(plan).to_string()))
}

pub(crate) fn plan_doc() -> Operation {
    let plan = describe("plan_conversation_compaction", "Plan the next summary");
    compaction_doc(plan).fails(&[400, 404])
}

pub(crate) fn plan_to_fit_doc() -> Operation {
    let summary = "Plan the next summary for a model's context, instructions, tools and output";
    compaction_doc(describe("plan_conversation_compaction_to_fit", summary))
        .query("format", Kind::FORMAT, "The format in which windows are read.")
        .takes(body::<schema::ModelCall>(), false)
        .fails(&[400, 404, 408, 413, 415])
}

fn compaction_doc(operation: OperationDraft) -> OperationDraft {
    let input = Kind::Within(MIN_INPUT_TOKENS as u32, MAX_INPUT_TOKENS as u32);
    operation
        .id()
        .query(
            "keep_tokens",
            Kind::Number,
            "How many tokens of the newest turns stay unsummarised. A third of the budget by default.",
        )
        .query(
            "input_tokens",
            input,
            "The maximum tokens of the text to summarise. The default is the budget.",
        )
        .query("budget_tokens", Kind::Number, "Plan for windows that are read with this budget.")
        .query(
            "messages_only",
            Kind::Flag,
            "Plan for windows that are read with this flag. False by default.",
        )
        .query(
            "estimator",
            Kind::Text,
            "The token estimator for the text to summarise. The default is the node's estimator.",
        )
        .converted()
        .freshness()
        .responds(200, "A summary is due.", body::<CompactionPlan>())
        .empty(204, "No summary is due.")
}

/// The parameters of a request for a plan.
pub(crate) struct PlanRequest {
    query: CompactionQuery,
    estimator: Option<EstimatorSpec>,
    converted: ConvertedTools,
    options: ReadOptions,
}

/// The parameters of a request for a plan that fits a call.
pub(crate) struct FitRequest {
    plan: PlanRequest,
    /// The format of the windows, on which the count of the tools depends.
    format: Option<Format>,
}

impl FromQuery for PlanRequest {
    fn from_query(params: &Query<'_>) -> Result<PlanRequest, ApiError> {
        let query = CompactionQuery {
            budget_tokens: params.number("budget_tokens", 0..=u64::MAX)?,
            keep_tokens: params.number("keep_tokens", 0..=u64::MAX)?,
            input_tokens: params.number("input_tokens", MIN_INPUT_TOKENS..=MAX_INPUT_TOKENS)?,
            messages_only: params.flag("messages_only", false)?,
            ..CompactionQuery::default()
        };
        let estimator = params.text("estimator")?.map(str::parse).transpose();
        let estimator = estimator.map_err(|_| must_be("estimator", &EstimatorSpec::accepted()))?;
        Ok(PlanRequest {
            query,
            estimator,
            converted: params.converted()?,
            options: ReadOptions::from_query(params)?,
        })
    }
}

impl FromQuery for FitRequest {
    fn from_query(params: &Query<'_>) -> Result<FitRequest, ApiError> {
        Ok(FitRequest { plan: PlanRequest::from_query(params)?, format: params.format()? })
    }
}
