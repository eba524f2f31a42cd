//! Switches the transcript to another branch of the conversation.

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
use crate::api::wire::request::Switch;
use crate::api::wire::response;
use crate::conversation::{Action, Outcome, Written};

/// The state after a switch.
#[derive(Serialize, ToSchema)]
struct Switched {
    /// The conversation's version.
    version: u64,
    /// The seq of the named message in the new transcript. It differs from `to_seq` if the switch has copied
    /// the message.
    seq: u64,
    /// False if the branch was the transcript already.
    changed: bool,
}

pub(crate) async fn switch(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let Switch { to_seq, expected, if_replying } = Switch::parse(&body.bytes)?;
    let conditions = conditions.with_if_replying(if_replying)?;
    if conditions.if_replying().proceeds() {
        return Err(ApiError::InvalidRequest("if_replying of a switch must be reject or stop".into()));
    }
    let switch = scope.shards().plan_switch(&id, to_seq).await?.ok_or(ApiError::NotFound)?;
    match conditions.propose(&scope, &id, expected, Action::Switch(switch)).await? {
        Outcome::Written(Written { seqs, version, deduped, .. }) => {
            let seq = seqs.first().copied().unwrap_or(to_seq);
            Ok(response::json(StatusCode::OK, &Switched { version, seq, changed: !deduped }))
        }
        other => Err(ApiError::unexpected(other)),
    }
}

pub(crate) fn switch_doc() -> Operation {
    describe("switch_conversation", "Switch the transcript to the branch that contains a message")
        .id()
        .guarded()
        .takes(body::<schema::Switch>(), true)
        .responds(200, "The branch is the transcript.", body::<Switched>())
        .may_be_trimmed()
        .fails(&[400, 404, 408, 409, 413, 415])
}
