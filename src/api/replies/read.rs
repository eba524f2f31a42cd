//! Reports on replies: the open ones of a conversation, and the status or the outcome of one.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use tokio::time::{Instant, sleep, timeout};
use utoipa::ToSchema;

use super::{RETRY_PAUSE, ReplyName, find};
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, Params};
use crate::api::openapi::{Kind, Operation, body, describe};
use crate::api::scope::{Scope, StreamPermit};
use crate::api::wire::query::Wait;
use crate::api::wire::response;
use crate::api::wire::writer::format_named;
use crate::conversation::{ConversationId, QueueState, ReplyEnd, ReplyInfo, ReplyStatus};
use crate::formats::Format;
use crate::formats::stored::original::Original;
use crate::formats::view::View;
use crate::shards::{Consistency, EventsQuery, ReadError, ReadOptions, ReplyNews, ReplyReader};

/// The state of a reply. Once it has ended, this is its outcome, which also has the fields of the message's
/// `metadata.reply`.
#[derive(Default, Deserialize, Serialize, ToSchema)]
pub(crate) struct ReplyState {
    /// The reply's ID. Present only in a list of replies.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// `open`, `completed`, `stopped`, `failed`, `abandoned` or `too_large`.
    #[serde(default)]
    #[schema(required = true)]
    status: String,
    /// While the reply is open: the number of its next chunk.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<u64>,
    /// Once the reply has ended: the seqs of the messages that it became, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    seqs: Option<Vec<u64>>,
    /// Once the reply has ended: the conversation's version after its messages were appended.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// Once the reply has ended: what the conversation's queued messages wait for, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<crate::api::openapi::schema::QueueState>, nullable = false)]
    queue: Option<QueueState>,
    /// If the queue is `due`: begin the next reply with this as `if_transcript`.
    #[serde(skip_serializing_if = "Option::is_none")]
    due_version: Option<u64>,
    /// With `messages=true`: the messages that the reply became, in its format.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<Map<String, Value>>>, nullable = false)]
    messages: Option<Vec<Box<RawValue>>>,
    /// Why the model's output ended, in the same words for all formats.
    #[serde(skip_serializing_if = "Option::is_none")]
    finish_reason: Option<String>,
    /// Why the model's output ended, as the provider has named it.
    #[serde(skip_serializing_if = "Option::is_none")]
    provider_finish_reason: Option<String>,
    /// The provider's explanation of that reason, such as the `stop_details` of Claude's refusal.
    #[serde(skip_serializing_if = "Option::is_none")]
    provider_finish_details: Option<Map<String, Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<String>,
    /// The tokens that the provider has counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<Map<String, Value>>,
    /// What the model has cited.
    #[serde(skip_serializing_if = "Option::is_none")]
    sources: Option<Vec<Value>>,
    /// Why the reply has failed, with at least a `message`.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Map<String, Value>>,
}

impl ReplyState {
    /// Builds a reply's state, including the parts of its `report` that `view` may see.
    fn new(reply: &ReplyInfo, report: Option<&[u8]>, view: View) -> ReplyState {
        let report = report.and_then(|report| str::from_utf8(report).ok());
        let reported = report.and_then(|report| serde_json::from_str(&view.report(report)).ok());
        let end = reply.end.as_ref();
        ReplyState {
            id: None,
            status: status_of(reply).to_owned(),
            queue: None,
            due_version: None,
            next: end.is_none().then_some(reply.next),
            seqs: end.map(|end| end.seqs.clone()),
            version: end.map(|end| end.version),
            ..reported.unwrap_or_default()
        }
    }
}

/// The replies of a conversation that are not in its log.
#[derive(Serialize, ToSchema)]
pub(crate) struct OpenReplies<'a> {
    /// The open replies, oldest first.
    replies: Vec<OpenReply<'a>>,
    /// The outcome of the last reply, if it ended without a message and the conversation has not gone on.
    #[serde(skip_serializing_if = "Option::is_none")]
    last: Option<ReplyState>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct OpenReply<'a> {
    id: &'a str,
    /// The format of the reply's chunks.
    format: &'a str,
    /// Always `open`.
    status: &'static str,
    /// The number of its next chunk.
    next: u64,
}

/// A reply counts as open until its messages are appended.
pub(super) fn status_of(reply: &ReplyInfo) -> &'static str {
    if reply.end.is_some() { reply.status } else { ReplyStatus::Open }.as_str()
}

/// Responds with a reply's state, and with its report if it has ended.
pub(super) async fn respond(
    scope: &Scope,
    id: &ConversationId,
    reply: &ReplyInfo,
    with_messages: bool,
) -> Result<Response, ApiError> {
    let page = match reply.end {
        Some(_) => scope.shards().reply_report(id, reply).await?,
        None => None,
    };
    let report = page.as_ref().and_then(|page| page.chunks.last());
    let mut state = ReplyState::new(reply, report.map(|report| &report[..]), scope.principal.view());
    if let Some(page) = page {
        state.queue = page.queue;
        state.due_version = (page.queue == Some(QueueState::Due)).then_some(page.version);
    }
    if let Some(end) = reply.end.as_ref().filter(|_| with_messages) {
        state.messages = Some(messages(scope, id, end, format_named(&reply.format).of_messages()).await?);
    }
    Ok(response::json(StatusCode::OK, &state))
}

/// Reads the messages of an ended reply, as their provider's SDK has them.
async fn messages(
    scope: &Scope,
    id: &ConversationId,
    end: &ReplyEnd,
    format: Option<Format>,
) -> Result<Vec<Box<RawValue>>, ApiError> {
    // Another conversation with this ID would have other messages under these seqs.
    let shards = scope.shards().since(id, end.version);
    let options = ReadOptions { consistency: Consistency::Local, min_version: Some(end.version) };
    let mut messages = Vec::new();
    for seq in &end.seqs {
        let page = shards.events(id, EventsQuery::only(*seq), options).await?;
        let event = page.and_then(|mut page| page.events.pop()).ok_or(ApiError::NotFound)?;
        let body = String::from_utf8_lossy(&event.body);
        let original = format.and_then(|format| Original::of(&body, format));
        let json = original.map_or_else(|| format!("{{{body}}}"), |original| original.message.to_string());
        messages.push(RawValue::from_string(json).map_err(|error| ApiError::Internal(error.to_string()))?);
    }
    Ok(messages)
}

pub(crate) async fn list(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(options): Params<ReadOptions>,
) -> Result<Response, ApiError> {
    let page = scope.shards().replies(&id, options).await?.ok_or(ApiError::NotFound)?;
    let open = page.replies.iter().filter(|reply| reply.end.is_none()).map(|reply| OpenReply {
        id: reply.id.as_str(),
        format: &reply.format,
        status: status_of(reply),
        next: reply.next,
    });
    let last = scope.shards().last_empty_reply(&id, options).await?.map(|(reply, report)| ReplyState {
        id: Some(reply.id.to_string()),
        ..ReplyState::new(&reply, Some(&report), scope.principal.view())
    });
    Ok(response::json(StatusCode::OK, &OpenReplies { replies: open.collect(), last }))
}

pub(crate) fn list_doc() -> Operation {
    describe("list_replies_of_conversation", "List the open replies")
        .id()
        .freshness()
        .responds(200, "The open replies, and the last one if it left no message.", body::<OpenReplies>())
        .fails(&[400, 404])
}

pub(crate) async fn get(
    State(scope): State<Scope>,
    Id(id): Id,
    ReplyName(reply): ReplyName,
    _: AcceptsJson,
    Params(Wait(wait)): Params<Wait>,
) -> Result<Response, ApiError> {
    let _permit = wait.map(|_| StreamPermit::to_read_reply(&scope)).transpose()?;
    let found = find(&scope, &id, &reply).await?;
    let state = match wait.filter(|_| found.end.is_none()) {
        None => found,
        Some(wait) => tokio::select! {
            ended = ended(&scope, &id, &found) => ended?,
            _ = timeout(wait, scope.app.closing.cancelled()) => find(&scope, &id, &reply).await?,
        },
    };
    respond(&scope, &id, &state, false).await
}

pub(crate) fn get_doc() -> Operation {
    describe("get_reply_of_conversation", "Get the status of a reply, or its outcome")
        .id()
        .reply()
        .query(
            "wait",
            Kind::Within(0, Wait::SECONDS_MAX),
            "How many seconds to wait for the reply to end, 0 by default.",
        )
        .responds(
            200,
            "The status of the open reply, or the outcome of the finished one.",
            body::<ReplyState>(),
        )
        .fails(&[400, 404])
}

/// Waits until a reply has ended and its messages are appended.
pub(super) async fn ended(
    scope: &Scope,
    id: &ConversationId,
    reply: &ReplyInfo,
) -> Result<ReplyInfo, ApiError> {
    let mut reader = scope.shards().follow_reply(id, reply, None)?;
    loop {
        match news(scope, &mut reader).await? {
            ReplyNews::Ended(reply) => return Ok(reply),
            // The reply was erased with its conversation, or only its chunks are gone.
            ReplyNews::Gone => {
                let found = find(scope, id, &reply.id).await?;
                return Some(found).filter(|found| found.begun == reply.begun).ok_or(ApiError::NoSuchReply);
            }
            ReplyNews::Chunks { .. } => {}
        }
    }
}

/// Waits for the reply's next chunks or its end. Retries during a leader change, since many readers do not
/// reconnect. Dropping the future loses nothing.
pub(super) async fn news(scope: &Scope, reader: &mut ReplyReader) -> Result<ReplyNews, ReadError> {
    let mut failing_since = None;
    loop {
        match reader.next().await {
            Err(ReadError::Unavailable(_))
                if failing_since.get_or_insert_with(Instant::now).elapsed()
                    < scope.app.config.request_timeout => {}
            news => return news,
        }
        sleep(RETRY_PAUSE).await;
    }
}
