//! `/internal/...`: the tasks that `fastpaca scrub`, `repair` and `cluster` give to every member. Each
//! response has the members' reports by their names.

use axum::extract::State;
use axum::response::Response;
use http::{StatusCode, Uri};

use super::{cluster, internal};
use crate::api::error::ApiError;
use crate::api::extract::PieceBody;
use crate::api::scope::Scope;
use crate::api::wire::query::Query;
use crate::api::wire::response;
use crate::shards::NodeTask;

pub(crate) async fn scrub(State(scope): State<Scope>) -> Result<Response, ApiError> {
    delegate(&scope, NodeTask::Scrub).await
}

pub(crate) async fn list_lost(State(scope): State<Scope>) -> Result<Response, ApiError> {
    delegate(&scope, NodeTask::ListLost).await
}

/// Repairs lost messages from a backup. The body is an encoded restore command.
pub(crate) async fn repair(
    State(scope): State<Scope>,
    PieceBody(body): PieceBody,
) -> Result<Response, ApiError> {
    delegate(&scope, NodeTask::Repair(body.bytes.clone())).await
}

/// Redacts the lost messages of the conversation that `?id=` names.
pub(crate) async fn give_up(State(scope): State<Scope>, uri: Uri) -> Result<Response, ApiError> {
    let id = internal::id(&Query::new(uri.query()))?;
    delegate(&scope, NodeTask::GiveUp(id)).await
}

pub(crate) async fn hold_upgrade(State(scope): State<Scope>) -> Result<Response, ApiError> {
    delegate(&scope, NodeTask::HoldUpgrade).await
}

pub(crate) async fn finish_upgrade(State(scope): State<Scope>) -> Result<Response, ApiError> {
    delegate(&scope, NodeTask::FinishUpgrade).await
}

async fn delegate(scope: &Scope, task: NodeTask) -> Result<Response, ApiError> {
    Ok(response::json(StatusCode::OK, &cluster::control(scope)?.delegate(task).await?))
}
