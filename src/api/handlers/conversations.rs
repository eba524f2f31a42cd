//! Conversations themselves: create or update, describe, delete or erase, and change metadata.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use super::{kept_keys, shared_copy};
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, JsonBody, Params, VersionInBody};
use crate::api::log_detail::Detail;
use crate::api::openapi::{Kind, Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::etag::ConditionalGet;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::request::{self, ForkOf};
use crate::api::wire::response;
use crate::conversation::{Action, ConversationId, Outcome, Revision};
use crate::shards::{ReadOptions, erasure_number};

/// An erasure that has begun.
#[derive(Serialize, ToSchema)]
struct Erasing {
    /// The number of the erasure. `GET /v1/erasures/{erasure}` reports its progress.
    erasure: u64,
}

pub(crate) async fn put(
    State(mut scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let request::Settings { put, fork_of, expected } = request::Settings::parse(&body.bytes)?;
    let source = fork_of.as_ref().map(|fork_of| match fork_of {
        ForkOf::Log { id, .. } => id.clone(),
        ForkOf::Shared(shared) => shared.id.clone(),
    });
    // The futures of forks and shared copies are boxed, since few requests need them.
    let outcome = match fork_of {
        None => kept_keys::put(&scope, &id, conditions, expected, put).await?,
        Some(ForkOf::Log { id: source, at_seq, since }) => {
            scope.principal.check_id(source.as_str())?;
            scope.fence(&source, since);
            Box::pin(conditions.fork(&scope, &id, expected, &source, at_seq)).await?
        }
        Some(ForkOf::Shared(shared)) => {
            scope.principal.check_id(shared.id.as_str())?;
            scope.fence(&shared.id, shared.since);
            Box::pin(shared_copy::create(&scope, &id, conditions, expected, &shared, put)).await?
        }
    };
    // A repeated request copies nothing, and its source may have been erased since.
    let source = source.filter(|_| matches!(outcome, Outcome::Settled { created: true, .. }));
    let response = settled(&scope, &id, outcome)?;
    Ok(match source {
        Some(source) => Detail::ForkOf(source).on(response),
        None => response,
    })
}

pub(crate) fn put_doc() -> Operation {
    describe("put_conversation", "Create or update a conversation")
        .id()
        .guarded()
        .header("If-None-Match", "`*`: only create, never update.")
        .takes(body::<schema::Settings>(), false)
        .responds(200, "Updated, or unchanged.", body::<schema::Conversation>())
        .responds(201, "Created.", body::<schema::Conversation>())
        .fails(&[400, 404, 408, 409, 413, 415])
}

pub(crate) async fn patch_metadata(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(Touch(touch)): Params<Touch>,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let (patch, expected) = request::metadata_patch(&body.bytes)?;
    let action = if touch { Action::PatchMetadata { patch } } else { Action::PatchUntouched { patch } };
    settled(&scope, &id, conditions.propose(&scope, &id, expected, action).await?)
}

/// Whether a patch moves `updated_at`.
pub(crate) struct Touch(bool);

impl FromQuery for Touch {
    fn from_query(params: &Query<'_>) -> Result<Touch, ApiError> {
        params.flag("touch", true).map(Touch)
    }
}

pub(crate) fn patch_metadata_doc() -> Operation {
    describe("patch_metadata_of_conversation", "Merge top-level keys into the metadata; `null` removes a key")
        .id()
        .query(
            "touch",
            Kind::Flag,
            "`false` keeps `updated_at`, the position in listings and the expiry. True by default.",
        )
        .if_version()
        .guarded()
        .takes_any_object()
        .responds(200, "Merged.", body::<schema::Conversation>())
        .fails(&[400, 404, 408, 409, 413, 415])
}

pub(super) fn settled(scope: &Scope, id: &ConversationId, reply: Outcome) -> Result<Response, ApiError> {
    match reply {
        Outcome::Settled { created, description, .. } => {
            let status = if created { StatusCode::CREATED } else { StatusCode::OK };
            Ok(response::conversation(&scope.principal, status, id, &description))
        }
        other => Err(ApiError::unexpected(other)),
    }
}

pub(crate) async fn get(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(options): Params<ReadOptions>,
    cached: ConditionalGet,
) -> Result<Response, ApiError> {
    let description = scope.shards().describe(&id, options).await?.ok_or(ApiError::NotFound)?;
    let revision = Revision::from(&description);
    if cached.has(revision) {
        return Ok(cached.not_modified(revision));
    }
    Ok(cached
        .with_etag(response::conversation(&scope.principal, StatusCode::OK, &id, &description), revision))
}

pub(crate) fn get_doc() -> Operation {
    describe("get_conversation", "Describe a conversation")
        .id()
        .freshness()
        .conditional()
        .responds(200, "Settings and state.", body::<schema::Conversation>())
        .fails(&[400, 404])
}

pub(crate) async fn delete(
    State(scope): State<Scope>,
    Id(id): Id,
    Params(Deletion { erase }): Params<Deletion>,
    conditions: Preconditions,
    VersionInBody(expected): VersionInBody,
) -> Result<Response, ApiError> {
    let action = if erase { Action::Erase } else { Action::Tombstone };
    match conditions.propose(&scope, &id, expected, action).await? {
        Outcome::Tombstoned { .. } => Ok(StatusCode::NO_CONTENT.into_response()),
        Outcome::Erased { index } => {
            let erasure = erasure_number(&id, index);
            Ok(Detail::Erasure(erasure).on(response::json(StatusCode::ACCEPTED, &Erasing { erasure })))
        }
        other => Err(ApiError::unexpected(other)),
    }
}

pub(crate) fn delete_doc() -> Operation {
    describe("delete_conversation", "Delete (it can still be read, but rejects writes), or erase")
        .id()
        .if_version()
        .query(
            "erase",
            Kind::Flag,
            "Removes all of the conversation's data, and frees its ID. False by default.",
        )
        .guarded()
        .empty(204, "Deleted, by this request or before.")
        .responds(
            202,
            "The conversation can no longer be read, and is being removed from all files and the archive.",
            body::<Erasing>(),
        )
        .fails(&[400, 404, 409])
}

/// The parameters of a deletion.
pub(crate) struct Deletion {
    /// True erases the conversation and frees its id. False tombstones it, so it can still be read.
    erase: bool,
}

impl FromQuery for Deletion {
    fn from_query(params: &Query<'_>) -> Result<Deletion, ApiError> {
        Ok(Deletion { erase: params.flag("erase", false)? })
    }
}
