//! Tells a client what to do after a provider has failed a model call, and learns what has helped.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use super::overflow::{self, OverflowRecorded};
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, JsonBody};
use crate::api::log_detail::Detail;
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::request::{CallStage, Expected, RecoveryReport};
use crate::api::wire::response;
use crate::conversation::{self, ConversationId, NO_LIMIT, Outcome, Write};
use crate::formats::fallback::{Attempt, Limit, Probe, Recipe, Rejection, Retry, Step};
use crate::metrics::{MODEL_ERRORS, RECOVERIES};
use crate::shards::{EventsQuery, ReadOptions};

#[derive(Serialize, ToSchema, Default)]
struct Recovery {
    /// Read the window again with this as `retry`, and call the model. `null` if no other request would help.
    retry: Option<String>,
    /// The kind of the reported error: `overflow`, `invalid`, `content`, `account` or `other`.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    /// True if the request was a probe that has failed or must be skipped. The retry then applies the active
    /// fallback steps again.
    #[serde(skip_serializing_if = "Option::is_none")]
    probe: Option<bool>,
    /// For a success: `overflow`, or the step of the fallback that has helped.
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<&'static str>,
    /// A sentence for your log: what has helped, or why no shorter request would.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    /// The overflow that this report has recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    overflow: Option<OverflowRecorded>,
}

pub(crate) async fn report(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    // Otherwise a late worker would be told to call its model again.
    scope.shards().check_fence(&id).await?;
    let recovery = match RecoveryReport::parse(&body.bytes)? {
        Some(report) => match report.stage {
            CallStage::Announced => announced(&scope, &id, report).await?,
            CallStage::Failed(rejection) => failed(&scope, &id, conditions, report, rejection).await?,
            CallStage::Succeeded => succeeded(&scope, &id, conditions, report).await?,
        },
        None => overflow::record(&scope, &id, conditions, Expected::default(), NO_LIMIT)
            .await
            .map(|_| Recovery::default())?,
    };
    // Most reports are judged without reading the conversation.
    Ok(Detail::Unchecked.on(response::json(StatusCode::OK, &recovery)))
}

/// Records that the client is about to send a probe. If the same probe was announced before, it led to no
/// reply, so the client is told to skip it.
///
/// The announcement is stored as the idempotency key of a write that keeps the whole transcript and appends
/// nothing. That adds no version, and every node finds it.
async fn announced(scope: &Scope, id: &ConversationId, report: RecoveryReport) -> Result<Recovery, ApiError> {
    if report.attempt.probe == Probe::None {
        return Ok(Recovery::default());
    }
    let newest = EventsQuery {
        descending: true,
        skip_rewound: true,
        as_placeholders: true,
        limit: 1,
        ..EventsQuery::default()
    };
    let page = scope.events(id, newest, ReadOptions::default()).await?;
    let Some(last_seq) = page.events.first().map(|event| event.seq) else { return Ok(Recovery::default()) };
    let mut nonce = [0; 16];
    getrandom::fill(&mut nonce).map_err(|error| ApiError::Internal(error.to_string()))?;
    let write = Write {
        rewind_to: i64::try_from(last_seq).ok(),
        // Keyed by the log's last seq, not the transcript's: a probe did complete even if its reply was
        // rewound.
        idempotency: Some(report.announcement(page.last_seq, nonce)),
        ..Write::default()
    };
    // The version keeps this write from rewinding a message that has arrived since the read.
    match scope.shards().write(id, write, Some(page.version)).await? {
        Outcome::Written(_) => Ok(Recovery::default()),
        Outcome::Rejected(conversation::Rejection::IdempotencyConflict) => {
            let retry = Retry::Exactly(Recipe::default(), Limit::None).to_string();
            Ok(Recovery { retry: Some(retry), probe: Some(true), ..Recovery::default() })
        }
        other => Err(ApiError::unexpected(other)),
    }
}

async fn failed(
    scope: &Scope,
    id: &ConversationId,
    conditions: Preconditions,
    report: RecoveryReport,
    rejection: Rejection,
) -> Result<Recovery, ApiError> {
    let reason = match rejection {
        Rejection::Overflow(_) => "overflow",
        Rejection::Invalid | Rejection::TooLarge | Rejection::Forbidden => "invalid",
        Rejection::Content => "content",
        Rejection::Account => "account",
        Rejection::Other => "other",
    };
    scope.app.metrics.model_errors.of(position(&MODEL_ERRORS, reason)).inc();
    let reason = Some(reason);
    let retry = Retry::after(report.attempt, report.receipt.window.tokens, rejection);
    // A request with a lifted limit counts as a rejected probe if it meets an outage, or if its retry applies
    // the limit again.
    let was_lifted = matches!(report.attempt.passed_on.limit, Limit::Lifted(_))
        && (rejection == Rejection::Other || matches!(retry, Some(Retry::Exactly(_, Limit::Held(_)))));
    let retry = retry.map(|retry| retry.to_string());
    let retry = retry.filter(|_| report.may_fall_back || matches!(rejection, Rejection::Overflow(_)));
    if report.attempt.probe != Probe::None || was_lifted {
        // The active fallback steps, which the probe omitted, may prevent an overflow too. So none is
        // recorded.
        return Ok(Recovery { retry, reason, probe: Some(true), ..Recovery::default() });
    }
    let Rejection::Overflow(figures) = rejection else {
        return Ok(Recovery { retry, reason, ..Recovery::default() });
    };
    let Some(max_tokens) = figures.max_tokens(report.receipt, report.added_tokens.into()) else {
        let message =
            "The call asks for so much output that no request fits. Lower its limit of output tokens.";
        return Ok(Recovery { reason, message: Some(message.into()), ..Recovery::default() });
    };
    let recorded = overflow::record(scope, id, conditions, Expected::default(), max_tokens).await?;
    let overflow = Some(recorded.explained(scope, id, figures, report.receipt).await);
    Ok(Recovery { retry, reason, overflow, ..Recovery::default() })
}

/// Reports an error in a piped stream, if it is an overflow. Other errors need a sender that retries.
/// `receipt` and `error` are JSON.
pub(crate) async fn record_if_overflow(
    scope: &Scope,
    id: &ConversationId,
    receipt: &str,
    error: &str,
) -> Result<(), ApiError> {
    let report = RecoveryReport::parse(format!(r#"{{"receipt":{receipt},"error":{error}}}"#).as_bytes())?;
    if let Some(report) = report
        && let CallStage::Failed(overflow @ Rejection::Overflow(_)) = report.stage
    {
        failed(scope, id, Preconditions::default(), report, overflow).await?;
    }
    Ok(())
}

async fn succeeded(
    scope: &Scope,
    id: &ConversationId,
    conditions: Preconditions,
    report: RecoveryReport,
) -> Result<Recovery, ApiError> {
    let Attempt { recipe, passed_on, .. } = report.attempt;
    if recipe.step == Step::First && !recipe.has_overflowed {
        return Ok(Recovery::default());
    }
    let mut overflow = None;
    if let (Step::Half, Limit::Once(budget_tokens)) = (recipe.step, passed_on.limit) {
        // The halved request succeeded, which shows that the size caused the rejection.
        let preamble = report.receipt.reserved.map_or(0, |reserved| reserved.preamble);
        let max_tokens = preamble + u64::from(budget_tokens) + u64::from(report.added_tokens);
        overflow = Some(overflow::record(scope, id, conditions, Expected::default(), max_tokens).await?);
    }
    let step = if recipe.step == Step::First { "overflow" } else { recipe.step.name() };
    scope.app.metrics.recoveries.of(position(&RECOVERIES, step)).inc();
    let message = format!("The provider accepted the request when it was sent {}.", recipe.description());
    Ok(Recovery { step: Some(step), message: Some(message), overflow, ..Recovery::default() })
}

fn position(labels: &[&str], label: &str) -> usize {
    labels.iter().position(|known| *known == label).unwrap_or_default()
}

pub(crate) fn report_doc() -> Operation {
    describe(
        "recover_conversation",
        "Report the outcome of a model call, announce a probe, or reset the fallback",
    )
    .id()
    .takes(body::<schema::RecoveryReport>(), true)
    .responds(200, "What to do next.", body::<Recovery>())
    .fails(&[400, 404, 408, 409, 413, 415])
}
