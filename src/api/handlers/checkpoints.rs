//! Reads and writes the entries in which a checkpointer keeps the state of an agent's graph.

use axum::extract::State;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, JsonBody, Params};
use crate::api::openapi::{Kind, Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::{request, response};
use crate::conversation::{Action, CheckpointCursor, CheckpointsQuery, Outcome};

#[derive(Serialize, ToSchema)]
struct CheckpointPage {
    /// If true, discard the entries that you read earlier: the request's cursor is no longer valid, or there
    /// are no entries.
    reset: bool,
    /// The entries, oldest first.
    entries: Vec<StoredCheckpointEntry>,
    cursor: String,
    /// Whether another page follows.
    has_more: bool,
}

#[derive(Serialize, ToSchema)]
struct StoredCheckpointEntry {
    key: String,
    /// The entry's content, in base64. Absent for a lazy entry, unless `keys` names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct CheckpointsWritten {
    /// The cursor after the new entries. If others have added entries since the request's cursor, that cursor
    /// is returned unchanged.
    cursor: String,
}

pub(crate) async fn read(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(query): Params<CheckpointsQuery>,
) -> Result<Response, ApiError> {
    let page = scope.shards().checkpoints(&id, query).await?.ok_or(ApiError::NotFound)?;
    let entries = page.entries.into_iter().map(|entry| StoredCheckpointEntry {
        key: format!("{:016x}", entry.key),
        data: entry.data.map(|data| STANDARD.encode(data)),
    });
    let reset = page.is_reset;
    let cursor = text_of(page.cursor);
    let has_more = page.has_more;
    Ok(response::json(
        StatusCode::OK,
        &CheckpointPage { reset, entries: entries.collect(), cursor, has_more },
    ))
}

pub(crate) async fn write(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let (change, expected) = request::checkpoints(&body.bytes)?;
    let seen = change.cursor;
    let added = change.add.len() as u64;
    let creates = change.create.is_some();
    let action = Action::WriteCheckpoints(Box::new(change));
    let outcome = if creates {
        conditions.propose_or_create(&scope, &id, expected, action).await?
    } else {
        conditions.propose(&scope, &id, expected, action).await?
    };
    let Outcome::Checkpointed(after) = outcome else { return Err(ApiError::unexpected(outcome)) };
    let has_unseen = after.epoch == seen.epoch && after.number != seen.number.saturating_add(added);
    let cursor = text_of(if has_unseen { seen } else { after });
    Ok(response::json(StatusCode::OK, &CheckpointsWritten { cursor }))
}

fn text_of(CheckpointCursor { epoch, number }: CheckpointCursor) -> String {
    format!("{epoch:016x}-{number}")
}

pub(crate) fn read_doc() -> Operation {
    describe("read_conversation_checkpoints", "Read the checkpoints of a graph")
        .id()
        .query(
            "cursor",
            Kind::Text,
            "The `cursor` of an earlier response: returns only later entries. By default, returns all.",
        )
        .query(
            "keys",
            Kind::Text,
            "Returns only the entries with these comma-separated keys, including lazy data.",
        )
        .responds(200, "A page of entries.", body::<CheckpointPage>())
        .fails(&[400, 404])
}

pub(crate) fn write_doc() -> Operation {
    describe("write_conversation_checkpoints", "Add or prune the checkpoints of a graph")
        .id()
        .guarded()
        .takes(body::<schema::WriteCheckpoints>(), true)
        .responds(200, "Written.", body::<CheckpointsWritten>())
        .fails(&[400, 404, 408, 409, 413, 415])
}
