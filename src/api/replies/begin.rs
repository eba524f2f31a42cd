//! Begins a reply, or takes it over. The same request may append messages first, and return the request for
//! the model.
//!
//! The call is validated before anything is stored. If no request can be made afterwards, the reply does not
//! block its conversation:
//!
//! | The window fails with | The reply |
//! | --- | --- |
//! | `awaiting_results` | ends empty and `completed`, since a failure would interrupt the awaited calls |
//! | another `4xx` | fails |
//! | `5xx` | stays open, and `take_over` returns a new request |

use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

use super::assembler::{error_signal, report_of_failure};
use super::write::commit;
use super::{ReplyName, read};
use crate::api::body_parser::Counter;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, MessageBytes, PacedBody};
use crate::api::handlers::window::WindowRequest;
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::precondition::{self, Preconditions};
use crate::api::returned::{self, Purpose};
use crate::api::scope::Scope;
use crate::api::transport::admission::hold_until_sent;
use crate::api::transport::body::Received;
use crate::api::wire::request::Begin;
use crate::api::wire::response;
use crate::api::wire::writer::Writer;
use crate::conversation::{
    BeginReply, ConversationId, DEFAULT_TOKEN_BUDGET, EndReply, Guard, IfReplying, PROTOCOL_22, Policy, Put,
    ReplyInfo, Write,
};
use crate::formats::json::get_field;
use crate::formats::reply::{ReplyFormat, Signal, rebuilding_chunks};
use crate::shards::{Begun, EventsQuery, ReadOptions};
use crate::tokens::Estimator;

/// A reply that was begun or taken over. With `call`, it also has the other fields of a window.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct ReplyBegun {
    /// The value to pass as `writer` with each write. Absent if the reply already existed and was not taken
    /// over.
    #[serde(skip_serializing_if = "Option::is_none")]
    writer: Option<String>,
    /// The number of the next chunk.
    next: u64,
    /// Only without `writer`: the status of the reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<&'static str>,
    /// If this request has appended `events`: their seqs.
    #[serde(skip_serializing_if = "Option::is_none")]
    seqs: Option<Vec<u64>>,
    /// Present (`true`) if the request created the conversation.
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<bool>,
    /// With `events`, `rewind_to`, `create` or `call`: the conversation's version.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// With `call`: the request for the model, with the instructions. Add the model, the tools and `stream`.
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<Map<String, Value>>,
    /// With `call`: identifies the request. Pass it when you pipe or end the reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    receipt: Option<String>,
    /// With `call`: whether the server has a summary planned.
    #[serde(skip_serializing_if = "Option::is_none")]
    compaction_due: Option<bool>,
}

pub(crate) async fn begin(
    State(mut scope): State<Scope>,
    Id(id): Id,
    ReplyName(reply): ReplyName,
    _: AcceptsJson,
    conditions: Preconditions,
    MessageBytes(one_bytes_max): MessageBytes,
    PacedBody(body): PacedBody,
) -> Result<Response, ApiError> {
    let Begin {
        format,
        estimator,
        metadata,
        idle_seconds,
        rescue,
        continues,
        take_over,
        restart,
        expected,
        if_replying,
        mut write,
        call,
    } = parse(&scope, &id, body, one_bytes_max).await?;
    let new_events = write.as_ref().map_or(0, |write| write.messages.len() as u64);
    if let Some(write) = &mut write {
        // A user message begins a new turn, which a restore must find and which has lost no worker yet.
        write.due = rescue.is_some() && write.begins_turn();
    }
    let create = write.as_mut().and_then(|write| write.create.as_mut());
    let conditions = if create.is_some() { conditions.unless_misleading(&id) } else { conditions };
    let guard = conditions.with_if_replying(if_replying)?.guard(expected)?;
    if rescue.is_some() && guard.if_replying == IfReplying::Proceed {
        return Err(ApiError::InvalidRequest("attempts excludes if_replying: proceed".into()));
    }
    scope.fence(&id, expected.transcript);
    let window = match call {
        Some(call) => Some(window_for(&scope, &id, &call, format, create).await?),
        None => None,
    };
    if let Some(required) = window.as_ref().and_then(WindowRequest::required_version) {
        check_reached(&scope, &id, required, new_events).await?;
    }
    let chunks = match continues {
        Some(seq) => rebuilt(&scope, &id, seq).await?,
        None => Vec::new(),
    };
    let format = format.name().to_owned();
    let begin = BeginReply {
        reply,
        format,
        estimator,
        metadata,
        idle_seconds,
        continues,
        chunks,
        take_over,
        write,
        rescue,
    };
    let begun = scope.shards().begin_reply(&id, guard, begin).await;
    let (code, reply, mut begun) =
        match begun.map_err(|error| precondition::not_created(&id, error.into()))? {
            Begun::Repeated(reply) => {
                let status = Some(read::status_of(&reply));
                return Ok(response::json(
                    StatusCode::OK,
                    &ReplyBegun { next: reply.next, status, ..ReplyBegun::default() },
                ));
            }
            Begun::TakenOver(mut reply) => {
                if restart {
                    let signal = [Signal::Restart.to_chunk().into()];
                    reply.next =
                        commit(&scope, &id, &reply.id, Writer::of(&reply), reply.next, &signal).await?.next;
                }
                (StatusCode::OK, reply, ReplyBegun::default())
            }
            Begun::New(reply, written) => {
                scope.app.metrics.replies_begun_total.inc();
                let begun = written.map(|written| ReplyBegun {
                    seqs: Some(written.seqs).filter(|seqs| !seqs.is_empty()),
                    created: written.created.then_some(true),
                    version: Some(written.version),
                    ..ReplyBegun::default()
                });
                (StatusCode::CREATED, reply, begun.unwrap_or_default())
            }
        };
    begun.writer = Some(writer_of(&scope, &reply).to_string());
    begun.next = reply.next;
    let Some(window) = window else { return Ok(response::json(code, &begun)) };
    // The window has the version, and must be of the conversation that was written.
    scope.fence(&id, begun.version.take());
    match with_request(&scope, &id, &window, code, &begun).await {
        Err(error) if error.status().is_client_error() && error.status() != StatusCode::TOO_MANY_REQUESTS => {
            let version = end_unanswered(&scope, &id, &reply, &error).await?.end.map(|end| end.version);
            Err(match error {
                ApiError::AwaitingResults { ids, .. } => ApiError::AwaitingResults { ids, version },
                error => error,
            })
        }
        response => response,
    }
}

pub(crate) fn begin_doc() -> Operation {
    let summary = "Begin a reply, or take it over. May append messages, and return the request for the model";
    describe("begin_reply_of_conversation", summary)
        .id()
        .reply()
        .guarded()
        .takes(body::<schema::BeginReply>(), true)
        .responds(200, "Taken over, or begun before.", body::<ReplyBegun>())
        .responds(201, "Begun.", body::<ReplyBegun>())
        .fails(&[400, 404, 408, 409, 413, 415])
}

/// The writer may use any node, and older nodes cannot read its `start`.
fn writer_of(scope: &Scope, reply: &ReplyInfo) -> Writer {
    let writer = Writer::of(reply);
    if writer.start == 0 || scope.shards().all_speak(PROTOCOL_22) {
        writer
    } else {
        Writer { start: 0, ..writer }
    }
}

async fn parse(
    scope: &Scope,
    id: &ConversationId,
    body: Received,
    one_bytes_max: usize,
) -> Result<Begin, ApiError> {
    let body = returned::with_files(scope, id, body, Purpose::Store).await?;
    let body = returned::without_patches(scope, id, body).await?;
    let read = move |bytes: &[u8], counter: &Counter<'_>| {
        let (mut begin, messages) = Begin::parse(bytes, one_bytes_max)?;
        if let Some(write) = &mut begin.write {
            let estimator = begin.estimator.as_deref().and_then(|name| Estimator::parse(name).ok());
            write.messages = counter.count(messages, estimator)?;
        }
        Ok(begin)
    };
    let begin = scope.app.body_parser.parse(&body, read).await?;
    if let Some(write) = &begin.write {
        scope.app.uploads.admit(&write.messages).await?;
    }
    Ok(begin)
}

/// Validates a call, and returns the window to read for it. A conversation that is created for a call gets
/// the policy `auto` and the model's context as its budget, unless `create` has a policy.
async fn window_for(
    scope: &Scope,
    id: &ConversationId,
    call: &str,
    format: ReplyFormat,
    create: Option<&mut Put>,
) -> Result<WindowRequest, ApiError> {
    let (mut window, call) = WindowRequest::in_call(call, format.of_messages())?;
    // The conversation's budget counts only if the call states no context, so this read is usually spared.
    let described = match get_field(&call, "context_tokens") {
        Some(_) => None,
        None => scope.shards().describe(id, ReadOptions::default()).await?,
    };
    let budget = described.map(|it| it.token_budget).or(create.as_ref().and_then(|it| it.token_budget));
    let call = scope.app.bodies.keep(call.into())?;
    let context_tokens = window.fit_beside(scope, &call, budget.unwrap_or(DEFAULT_TOKEN_BUDGET)).await?;
    if let Some(create) = create.filter(|create| create.policy.is_none()) {
        create.policy = Policy::parse(Bytes::from_static(br#"{"strategy":"auto"}"#)).ok();
        create.token_budget = create.token_budget.or(context_tokens);
    }
    Ok(window)
}

/// Rejects a call that names a version which the conversation will not have after the begin's `new_events`.
async fn check_reached(
    scope: &Scope,
    id: &ConversationId,
    (version, name): (u64, &str),
    new_events: u64,
) -> Result<(), ApiError> {
    let current = scope.shards().version(id, ReadOptions::default()).await?.unwrap_or(0);
    if version > current + new_events {
        let message = format!("call.{name} is {version}, but the conversation is at version {current}");
        return Err(ApiError::InvalidRequest(message));
    }
    Ok(())
}

/// Responds with the fields of `begun` and those of the window.
async fn with_request(
    scope: &Scope,
    id: &ConversationId,
    window: &WindowRequest,
    code: StatusCode,
    begun: &ReplyBegun,
) -> Result<Response, ApiError> {
    let described = window.describe(scope, id).await?;
    let rendered = window.render(scope, id, &described).await?;
    let response = response::respond(code, window.body(rendered.with_fields_of(&json!(begun).to_string()))?);
    Ok(match scope.app.unsent.reserve(&response)? {
        Some(memory) => hold_until_sent(response, memory),
        None => response,
    })
}

/// Ends a reply for which there is no request.
async fn end_unanswered(
    scope: &Scope,
    id: &ConversationId,
    reply: &ReplyInfo,
    why: &ApiError,
) -> Result<ReplyInfo, ApiError> {
    let failed = !matches!(why, ApiError::AwaitingResults { .. });
    let error = error_signal(&json!({"code": why.code(), "message": why.message()}).to_string());
    let note = failed.then(|| report_of_failure(Some(&error)).into());
    let end = EndReply { writer: reply.writer, next: None, failed, events: Some(Write::default()), note };
    Ok(scope.shards().end_reply(id, &reply.id, Guard::default(), end).await?)
}

/// Returns the chunks that rebuild a continued message, for readers that do not have the message.
async fn rebuilt(scope: &Scope, id: &ConversationId, seq: u64) -> Result<Vec<Bytes>, ApiError> {
    let query = EventsQuery {
        from_seq: i64::try_from(seq).ok(),
        to_seq: Some(seq),
        limit: 1,
        ..EventsQuery::default()
    };
    let page = scope.shards().events(id, query, ReadOptions::default()).await?.ok_or(ApiError::NotFound)?;
    let event = page.events.iter().find(|event| event.seq == seq);
    let chunks = event.and_then(|event| rebuilding_chunks(str::from_utf8(&event.body).ok()?));
    let chunks = chunks.ok_or_else(|| {
        ApiError::InvalidRequest("continues must be the seq of an assistant message of the AI SDK".into())
    })?;
    Ok(chunks.into_iter().map(Bytes::from).collect())
}
