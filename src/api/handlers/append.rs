//! Appends one event or a batch. The same request may create the conversation, change its metadata, rewind
//! it and delete it.

use std::time::Instant;

use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use super::queue;
use crate::api::body_parser::Counter;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, MessageBytes, PacedBody};
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::precondition::{self, Preconditions};
use crate::api::returned::{self, Purpose};
use crate::api::scope::Scope;
use crate::api::transport::body::Received;
use crate::api::wire::request::{self, AppendOptions, Expected, Extras};
use crate::api::wire::{names, response};
use crate::conversation::{
    Action, ConversationId, Copies, IfReplying, NewMessage, Outcome, PROTOCOL_22, Write, Written,
};

/// Where the appended messages are in the log.
#[derive(Default, Serialize, ToSchema)]
struct Appended {
    /// The message's seq, if one message was sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    seq: Option<u64>,
    /// The seq of the first message, if a list was sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    first_seq: Option<u64>,
    /// The seq of the last message, if a list was sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_seq: Option<u64>,
    /// The conversation's version.
    version: u64,
    /// The message's tokens, if one message was sent.
    #[schema(maximum = 4_294_967_295_u64)]
    #[serde(skip_serializing_if = "Option::is_none")]
    token_estimate: Option<u64>,
    /// The tokens of each message, if a list was sent.
    #[schema(value_type = Option<Vec<u64>>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    token_estimates: Option<Vec<u32>>,
    /// The seq of each message, if a list was sent in which a message has an ID. A message that was already
    /// stored keeps its seq.
    #[serde(skip_serializing_if = "Option::is_none")]
    seqs: Option<Vec<u64>>,
    /// Present (`true`) if the request created the conversation.
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<bool>,
    /// Present (`true`) if an earlier request had already appended all messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    deduped: Option<bool>,
}

impl Appended {
    /// A client that sent a list of events gets lists.
    fn new(
        [first, last]: [u64; 2],
        version: u64,
        tokens: Vec<u32>,
        deduped: bool,
        is_batch: bool,
    ) -> Appended {
        let common = Appended { version, deduped: deduped.then_some(true), ..Appended::default() };
        if is_batch {
            Appended { first_seq: Some(first), last_seq: Some(last), token_estimates: Some(tokens), ..common }
        } else {
            let token_estimate = Some(tokens.first().copied().unwrap_or_default().into());
            Appended { seq: Some(first), token_estimate, ..common }
        }
    }
}

pub(crate) async fn append(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    MessageBytes(one_bytes_max): MessageBytes,
    PacedBody(body): PacedBody,
) -> Result<Response, ApiError> {
    let body = returned::with_files(&scope, &id, body, Purpose::Store).await?;
    let mut body = returned::without_patches(&scope, &id, body).await?;
    let (messages, mut options) = parse(&scope, &body, one_bytes_max).await?;
    // The messages are copies. They take over the body's share of the memory limit.
    body.bytes = Bytes::new();
    scope.app.uploads.admit(&messages).await?;
    let is_batch = options.is_batch;
    let mut conditions = conditions.with_if_replying(options.if_replying)?;
    options.queues = conditions.take_queue(options.queues)?;
    let started = Instant::now();
    let has_ids = !options.event_ids.is_empty();
    let appended = match apply(&scope, &id, conditions, messages, options).await? {
        Outcome::Appended { first_seq, last_seq, version, token_counts, deduped } => {
            Appended::new([first_seq, last_seq], version, token_counts, deduped, is_batch)
        }
        Outcome::Written(Written { seqs, token_counts, version, created, deduped }) => {
            let ends = [seqs.first(), seqs.last()].map(|seq| seq.copied().unwrap_or(0));
            let appended = Appended::new(ends, version, token_counts, deduped, is_batch);
            Appended {
                seqs: (is_batch && has_ids).then_some(seqs),
                created: created.then_some(true),
                ..appended
            }
        }
        other => return queue::respond(StatusCode::ACCEPTED, other),
    };
    let deduped = appended.deduped.is_some();
    let metrics = &scope.app.metrics;
    metrics.append_latency_ms.observe(started.elapsed().as_secs_f64() * 1_000.0);
    if deduped {
        metrics.idempotent_replays_total.inc();
    }
    let seq = appended.seq.or(appended.last_seq);
    tracing::debug!(event = "appended", conversation_id = id.as_str(), seq, deduped);
    Ok(response::json(if deduped { StatusCode::OK } else { StatusCode::CREATED }, &appended))
}

pub(crate) fn append_doc() -> Operation {
    describe("append_events", "Append one event or a batch")
        .id()
        .guarded()
        .takes_copies()
        .takes(body::<schema::AppendEvents>(), true)
        .responds(201, "Appended.", body::<Appended>())
        .responds(
            202,
            "The messages were queued, by this request or an earlier one.",
            body::<queue::QueueChanged>(),
        )
        .responds(
            200,
            "Appended by an earlier request with this key, or with the same ids.",
            body::<Appended>(),
        )
        .fails(&[400, 404, 408, 409, 413, 415])
}

async fn parse(
    scope: &Scope,
    body: &Received,
    one_bytes_max: usize,
) -> Result<(Vec<NewMessage>, AppendOptions), ApiError> {
    let read = move |bytes: &[u8], counter: &Counter<'_>| {
        let request::Append { messages, estimator, options } = request::Append::parse(bytes, one_bytes_max)?;
        Ok((counter.count(messages, estimator)?, options))
    };
    scope.app.body_parser.parse(body, read).await
}

async fn apply(
    scope: &Scope,
    id: &ConversationId,
    conditions: Preconditions,
    messages: Vec<NewMessage>,
    options: AppendOptions,
) -> Result<Outcome, ApiError> {
    let AppendOptions { event_ids, idempotency, expected, queues, extras, .. } = options;
    let expected = conditions.expected(expected)?;
    let only_appends = extras.is_none()
        && expected.transcript.is_none()
        && !queues
        && conditions.if_replying() == IfReplying::Reject;
    let Extras { create, metadata, close, rewind_to, keep_ids, due } =
        extras.map(|extras| *extras).unwrap_or_default();
    let mut write = Write {
        messages,
        event_ids,
        idempotency,
        create,
        metadata,
        close,
        rewind_to,
        replace: false,
        keep_ids,
        queue: None,
        copies: Copies::default(),
        due,
        takes_turn: false,
    };
    let if_replying = conditions.stated_if_replying();
    if due && (close || if_replying == Some(IfReplying::Proceed)) {
        return Err(ApiError::InvalidRequest("due excludes close and if_replying: proceed".into()));
    }
    if queues || if_replying.is_some() {
        heed_if_replying(scope, &mut write, if_replying);
    }
    if !only_appends {
        // Boxed, so that this rarely needed future does not enlarge the future of every append.
        return Box::pin(write_guarded(scope, id, conditions, expected, Box::new(write), queues)).await;
    }
    // For a plain append, `If-Match` is converted to an expected version. See `precondition`.
    let matched = conditions.expected_version(scope, id).await?;
    let if_version = precondition::agreed(expected.version, matched)?;
    match scope.shards().write(id, write, if_version).await? {
        rejected @ Outcome::Rejected(_) => Err(precondition::rejection(matched, rejected)),
        outcome => Ok(outcome),
    }
}

/// Handles an explicit `if_replying` on a message of the assistant, which by default passes an open reply.
/// `stop` applies, as when a person takes over from the model. `reject` and `queue` do not.
fn heed_if_replying(scope: &Scope, write: &mut Write, if_replying: Option<IfReplying>) {
    if write.due || write.close || write.may_rewind() || !write.only_answers() {
        return;
    }
    match if_replying {
        Some(IfReplying::Proceed) => {}
        // The last release accepts this request, so it must not make an upgrade final.
        Some(IfReplying::Stop) if scope.shards().requires_protocol(PROTOCOL_22) => write.takes_turn = true,
        _ => names::note_ignored("if_replying"),
    }
}

/// Proposes a write that does more than append. All its preconditions are checked when it is applied.
async fn write_guarded(
    scope: &Scope,
    id: &ConversationId,
    conditions: Preconditions,
    expected: Expected,
    mut write: Box<Write>,
    queues: bool,
) -> Result<Outcome, ApiError> {
    if queues {
        queue::prepare(scope, id, &mut write).await?;
    }
    if write.create.is_some() {
        conditions.propose_or_create(scope, id, expected, Action::Write(write)).await
    } else {
        conditions.propose(scope, id, expected, Action::Write(write)).await
    }
}
