//! The messages that wait for a turn to end: queues them, lists them, takes them early, and withdraws them.

use axum::extract::State;
use axum::response::Response;
use http::{StatusCode, Uri};
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, Params, VersionInBody};
use crate::api::openapi::{Kind, Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::json_writer::Json;
use crate::api::wire::query::{FromQuery, Query, whole_number};
use crate::api::wire::response;
use crate::api::wire::writer::Writer;
use crate::conversation::{
    Action, ConversationId, Outcome, QueuePage, QueueState, Queued, ReplyId, TakeQueued, Write, Written,
};
use crate::shards::{ReadOptions, StoredEvent};

/// Messages were queued or withdrawn.
#[derive(Serialize, ToSchema)]
pub(super) struct QueueChanged {
    /// The number that identifies these messages in the queue. Use it to withdraw them.
    queued: u64,
    /// The conversation's version.
    version: u64,
    /// What the queued messages wait for. Absent if the queue is empty now.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<schema::QueueState>, nullable = false)]
    queue: Option<QueueState>,
    /// Present (`true`) if an earlier request had already made this change.
    #[serde(skip_serializing_if = "Option::is_none")]
    deduped: Option<bool>,
}

#[derive(Serialize, ToSchema)]
struct QueueTaken {
    /// The conversation's version.
    version: u64,
    /// The seqs of the queued messages that last joined the transcript. Empty if the conversation has
    /// continued since.
    seqs: Vec<u64>,
}

/// Marks a write to be queued if it cannot be appended at once. Fails if such a write cannot be queued.
pub(super) async fn prepare(scope: &Scope, id: &ConversationId, write: &mut Write) -> Result<(), ApiError> {
    let fault = if write.may_rewind() || write.close {
        "if_replying: queue excludes rewind_to and close"
    } else if write.mixes_turn_and_tools() {
        "A user message cannot be queued together with tool calls or results. Append those separately"
    } else {
        write.queue = Some(scope.shards().interrupted_seq(id).await?);
        return Ok(());
    };
    Err(ApiError::InvalidRequest(fault.into()))
}

pub(super) fn respond(status: StatusCode, outcome: Outcome) -> Result<Response, ApiError> {
    let Outcome::Queued { number, version, state, changed } = outcome else {
        return Err(ApiError::unexpected(outcome));
    };
    let deduped = (!changed).then_some(true);
    Ok(response::json(status, &QueueChanged { queued: number, version, queue: state, deduped }))
}

pub(crate) async fn read(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(options): Params<ReadOptions>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let format = Query::new(uri.query()).format()?;
    let viewer = scope.viewer(&id, false);
    let QueuePage { version, state, messages, losses } =
        scope.shards().queue(&id, options).await?.ok_or(ApiError::NotFound)?;
    let as_event = |Queued { number, queued_at_ms, message, .. }| StoredEvent {
        seq: number,
        body: message.body,
        token_count: message.token_count,
        inserted_at_ms: queued_at_ms,
        ..StoredEvent::default()
    };
    let events: Vec<_> = messages.into_iter().map(as_event).collect();
    let mut json = Json::with_capacity(events.iter().map(|event| event.body.len() + 128).sum());
    json.raw(r#"{"version":"#).number(version);
    if let Some(state) = state {
        json.raw(r#","queue":"#).string(state.as_str());
    }
    if let Some(losses) = losses {
        json.raw(r#","losses":"#).number(losses.into());
    }
    let visible = events.iter().filter_map(|event| viewer.event(event));
    json.raw(r#","messages":"#).list(visible, |json, message| _ = json.queued(format, &message));
    json.raw("}");
    Ok(response::respond(StatusCode::OK, json))
}

pub(crate) fn read_doc() -> Operation {
    describe("read_queue_of_conversation", "List the queued messages")
        .id()
        .in_format()
        .freshness()
        .responds(200, "The messages that wait, oldest first.", body::<schema::Queue>())
        .fails(&[400, 404])
}

impl FromQuery for TakeQueued {
    fn from_query(query: &Query<'_>) -> Result<TakeQueued, ApiError> {
        let reply = query.text("reply")?.map(ReplyId::parse).transpose();
        let by = match reply.map_err(|error| ApiError::InvalidId(error.to_string()))? {
            Some(reply) => Some((reply, Writer::from_query(query)?.number)),
            None => None,
        };
        Ok(TakeQueued { by, interrupts: query.flag("interrupt", false)? })
    }
}

pub(crate) async fn take(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(take): Params<TakeQueued>,
    conditions: Preconditions,
    VersionInBody(expected): VersionInBody,
) -> Result<Response, ApiError> {
    if let Some((reply, _)) = &take.by {
        scope.shards().check_between_rounds(&id, reply).await?;
    }
    match conditions.without_stop().propose(&scope, &id, expected, Action::TakeQueued(take)).await? {
        Outcome::Written(Written { seqs, version, .. }) => {
            Ok(response::json(StatusCode::OK, &QueueTaken { version, seqs }))
        }
        other => Err(ApiError::unexpected(other)),
    }
}

pub(crate) fn take_doc() -> Operation {
    describe("take_queue_of_conversation", "Let the queued messages join the transcript now")
        .id()
        .query(
            "reply",
            Kind::Text,
            "The ID of an open reply that takes the messages between two rounds of tool calls.",
        )
        .query("writer", Kind::Text, "The `writer` of the open reply. Required with `reply`.")
        .query(
            "interrupt",
            Kind::Flag,
            "Stops waiting for the results of unfinished tool calls. False by default.",
        )
        .if_version()
        .guarded()
        .responds(200, "The queue is empty.", body::<QueueTaken>())
        .fails(&[400, 404, 409])
}

pub(crate) async fn withdraw(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    uri: Uri,
    conditions: Preconditions,
    VersionInBody(expected): VersionInBody,
) -> Result<Response, ApiError> {
    let number = scope.param(uri.path(), "queued").unwrap_or_default();
    let number = whole_number("The number of a queued message", &number, 0..=u64::MAX)?;
    respond(StatusCode::OK, conditions.propose(&scope, &id, expected, Action::Withdraw { number }).await?)
}

pub(crate) fn withdraw_doc() -> Operation {
    describe("withdraw_from_queue_of_conversation", "Withdraw the messages of a queued append")
        .id()
        .path("queued", Kind::Number, "The number that the append returned.")
        .if_version()
        .guarded()
        .responds(200, "Withdrawn, by this request or an earlier one.", body::<QueueChanged>())
        .fails(&[400, 404, 409])
}
