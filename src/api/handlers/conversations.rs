//! Conversations themselves: create or update, describe, delete or erase, change metadata, and list.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::StatusCode;

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, JsonBody, Params, VersionInBody};
use crate::api::mixed_cluster;
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::etag::ConditionalGet;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::{answer, cursor, request};
use crate::conversation::{Action, ConversationId, Outcome, Revision, Status};
use crate::shards::{ListOrder, ListQuery, ReadOptions, erasure_number};

/// Conversations per page of a listing: by default, and at most.
const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;

pub(crate) async fn put(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let request::Settings { put, fork_of, if_version } = request::Settings::parse(&body.bytes)?;
    if let Some(fork_of) = fork_of {
        // Boxed, since hardly any request is one.
        let forked = Box::pin(conditions.fork(&scope, &id, if_version, &fork_of)).await?;
        return settled(&id, forked);
    }
    let action = Action::Put(mixed_cluster::storable(&scope, put).await);
    settled(&id, conditions.propose_or_create(&scope, &id, if_version, action).await?)
}

pub(crate) async fn patch_metadata(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let (patch, if_version) = request::metadata_patch(&body.bytes)?;
    settled(&id, conditions.propose(&scope, &id, if_version, Action::PatchMetadata { patch }).await?)
}

fn settled(id: &ConversationId, reply: Outcome) -> Result<Response, ApiError> {
    match reply {
        Outcome::Settled { created, description, .. } => {
            let status = if created { StatusCode::CREATED } else { StatusCode::OK };
            Ok(answer::conversation(status, id, &description))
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
    let description = scope.app.shards.describe(&id, options).await?.ok_or(ApiError::NotFound)?;
    let revision = Revision::from(&description);
    if cached.has(revision) {
        return Ok(cached.not_modified(revision));
    }
    Ok(cached.mark(answer::conversation(StatusCode::OK, &id, &description), revision))
}

pub(crate) async fn delete(
    State(scope): State<Scope>,
    Id(id): Id,
    Params(Deletion { erase }): Params<Deletion>,
    conditions: Preconditions,
    VersionInBody(if_version): VersionInBody,
) -> Result<Response, ApiError> {
    let action = if erase { Action::Erase } else { Action::Tombstone };
    match conditions.propose(&scope, &id, if_version, action).await? {
        Outcome::Tombstoned { .. } => Ok(StatusCode::NO_CONTENT.into_response()),
        Outcome::Erased { index } => Ok(answer::erasing(erasure_number(&id, index))),
        other => Err(ApiError::unexpected(other)),
    }
}

/// The parameters of a deletion.
pub(crate) struct Deletion {
    /// Nothing of the conversation remains, and its id is free again. Else reads go on.
    erase: bool,
}

impl FromQuery for Deletion {
    fn from_query(params: &Query<'_>) -> Result<Deletion, ApiError> {
        Ok(Deletion { erase: params.flag("erase", false)? })
    }
}

pub(crate) async fn list(
    State(scope): State<Scope>,
    _: AcceptsJson,
    Params(query): Params<ListQuery>,
) -> Result<Response, ApiError> {
    let page = scope.app.shards.list(query).await?;
    Ok(answer::listing(scope.dialect, &page))
}

impl FromQuery for ListQuery {
    fn from_query(params: &Query<'_>) -> Result<ListQuery, ApiError> {
        let consistency = ReadOptions::from_query(params)?.consistency;
        let statuses = [Status::Active, Status::Tombstoned].map(|status| (status.as_str(), status));
        let orders = [("id", ListOrder::Id), ("updated", ListOrder::Updated)];
        let order = params.choice("order", &orders)?.unwrap_or_default();
        let place = |text| {
            let wrong = "cursor must be a next_cursor of an earlier page in the same order";
            cursor::place(order, text).ok_or_else(|| ApiError::InvalidRequest(wrong.into()))
        };
        Ok(ListQuery {
            order,
            prefix: params.text("prefix")?.map(String::from),
            status: params.choice("status", &statuses)?,
            metadata: params.prefixed("metadata.").map(|(key, value)| (key.into(), value.into())).collect(),
            limit: params.number("limit", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT),
            cursor: params.text("cursor")?.map(place).transpose()?,
            consistency,
        })
    }
}
