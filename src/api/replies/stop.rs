//! Stops one reply, or the whole turn.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use super::{ReplyName, read};
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id};
use crate::api::openapi::{Operation, body, describe};
use crate::api::scope::Scope;
use crate::api::wire::response;
use crate::conversation::{Action, Outcome, QueueState, Written};
use crate::shards::{Consistency, ReadOptions};

/// The turn is over: no reply is open, and the queue waits for no tool call.
#[derive(Serialize, ToSchema)]
pub(crate) struct TurnStopped {
    /// The conversation's version.
    version: u64,
    /// If queued messages await a reply: begin it with this as `if_transcript`.
    #[serde(skip_serializing_if = "Option::is_none")]
    due_version: Option<u64>,
}

pub(crate) async fn stop(
    State(scope): State<Scope>,
    Id(id): Id,
    ReplyName(reply): ReplyName,
    _: AcceptsJson,
) -> Result<Response, ApiError> {
    read::respond(&scope, &id, &scope.shards().stop_reply(&id, &reply).await?, false).await
}

pub(crate) fn stop_doc() -> Operation {
    describe("stop_reply_of_conversation", "Stop a reply and append its text so far")
        .id()
        .reply()
        .responds(200, "The outcome, also if the reply had ended before.", body::<read::ReplyState>())
        .fails(&[400, 404])
}

pub(crate) async fn stop_turn(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
) -> Result<Response, ApiError> {
    let outcome = scope.shards().propose(&id, Action::StopTurn).await?;
    let Outcome::Written(Written { version, .. }) = outcome else {
        return Err(ApiError::unexpected(outcome));
    };
    let options = ReadOptions { consistency: Consistency::Local, min_version: Some(version) };
    let page = scope.shards().replies(&id, options).await?.ok_or(ApiError::NotFound)?;
    let due_version = (page.queue == Some(QueueState::Due)).then_some(page.version);
    Ok(response::json(StatusCode::OK, &TurnStopped { version: page.version, due_version }))
}

pub(crate) fn stop_turn_doc() -> Operation {
    describe("stop_turn_of_conversation", "Stop the turn, while a reply is open or between two model calls")
        .id()
        .responds(200, "Stopped, or there was nothing to stop.", body::<TurnStopped>())
        .fails(&[400, 404])
}
