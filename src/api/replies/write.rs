//! Adds batches of chunks to a reply, and ends it.

use std::time::Instant;

use axum::extract::{FromRequest, Request, State};
use axum::response::Response;
use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use super::assembler::{error_signal, note_with_receipt, report_of_failure};
use super::ending::Ending;
use super::{ReplyName, find, pipe, read};
use crate::api::body_parser::Counter;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, BatchBody, Id, Params};
use crate::api::openapi::{Kind, Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::returned::{self, Purpose};
use crate::api::scope::{Scope, StreamPermit};
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::request::{self, End};
use crate::api::wire::response;
use crate::api::wire::writer::Writer;
use crate::conversation::{ConversationId, EndReply, Guard, ReplyId, ReplyStatus, Write};
use crate::formats::receipt::in_chunk;
use crate::formats::reply::Signal;
use crate::shards::{Consistency, ReadOptions};

const WRITER: &str = "Required: the `writer` from the response to the `PUT`.";
/// Preliminary tool results are sampled once a reply has more bytes than this.
const SAMPLED_FROM_BYTES: u64 = 32 << 20;
/// The average number of bytes that a preliminary tool result takes once sampling has begun.
const SAMPLED_CHUNK_BYTES: usize = 512;

/// The chunks are committed.
#[derive(Serialize, ToSchema)]
pub(crate) struct ChunksWritten {
    /// The number of the next chunk.
    pub(super) next: u64,
    /// How many messages are queued. Absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting: Option<u64>,
}

pub(crate) async fn chunks(
    State(scope): State<Scope>,
    Id(id): Id,
    ReplyName(reply): ReplyName,
    _: AcceptsJson,
    Params(writer): Params<Writer>,
    request: Request,
) -> Result<Response, ApiError> {
    let query = Query::new(request.uri().query());
    let from = query.number("from", 0..=i64::MAX as u64)?;
    if pipe::is_pipe(&request) {
        let ending = Ending::from_query(&query)?;
        return Box::pin(pipe::pipe(scope, id, &reply, writer, from, ending, request)).await;
    }
    let _permit = StreamPermit::to_write_reply(&scope)?;
    let BatchBody(body) = BatchBody::from_request(request, &scope).await?;
    let whole = body.bytes.clone();
    let bytes_max = scope.app.limits.body_bytes;
    let parse = move |_: &[u8], _: &Counter<'_>| Ok(request::chunks(&whole, writer.format, bytes_max)?);
    let chunks = scope.app.body_parser.parse(&body, parse).await?;
    // `from` has no default: with 0, every batch but the first would be skipped as a duplicate.
    let from = from.or(chunks.is_empty().then_some(0)).ok_or_else(|| {
        ApiError::InvalidRequest("from is required: it is the number of the first of these chunks".into())
    })?;
    Ok(response::json(StatusCode::OK, &commit(&scope, &id, &reply, writer, from, &chunks).await?))
}

pub(crate) fn chunks_doc() -> Operation {
    let summary =
        "Add chunks. With `Content-Type: text/event-stream`, pipe a provider's stream and end the reply";
    Ending::doc(describe("write_reply_of_conversation", summary))
        .id()
        .reply()
        .query("writer", Kind::Text, WRITER)
        .query(
            "from",
            Kind::Number,
            "The number of the first chunk. Required, except for a heartbeat, and for a pipe, which starts at the \
             `next` of its begin.",
        )
        .takes(body::<schema::Chunks>(), true)
        .responds(200, "Committed. A pipe gets the outcome instead, as from `/end`.", body::<ChunksWritten>())
        .fails(&[400, 404, 408, 409, 413, 415])
}

/// Writes a batch.
pub(super) async fn commit(
    scope: &Scope,
    id: &ConversationId,
    reply: &ReplyId,
    writer: Writer,
    from: u64,
    chunks: &[Bytes],
) -> Result<ChunksWritten, ApiError> {
    let started = Instant::now();
    let metrics = &scope.app.metrics;
    let sampled = sampled(scope, id, reply, writer, from, chunks).await?;
    let stored = sampled.as_deref().unwrap_or(chunks);
    let with_receipts = with_receipts(stored);
    let stored = with_receipts.as_deref().unwrap_or(stored);
    let (next, queued) = scope.shards().write_chunks(id, reply, writer.number, from, stored).await?;
    metrics.reply_write_latency_ms.observe(started.elapsed().as_secs_f64() * 1_000.0);
    metrics.reply_chunks_written_total.inc_by(chunks.len() as u64);
    Ok(ChunksWritten { next, waiting: (queued > 0).then_some(queued.into()) })
}

/// Returns the batch with its receipts converted to signals. `None` if it contains no receipt.
fn with_receipts(chunks: &[Bytes]) -> Option<Vec<Bytes>> {
    let receipt = |chunk: &Bytes| in_chunk(chunk).map(|json| Signal::Receipt(json).to_chunk());
    chunks.iter().find_map(receipt)?;
    let stored = |chunk: &Bytes| receipt(chunk).map_or_else(|| chunk.clone(), Bytes::from);
    Some(chunks.iter().map(stored).collect())
}

/// Returns the batch with only a sample of its preliminary tool results, or `None` unless the reply has grown
/// large. Each such result repeats the tool's whole output so far, so their total size grows quadratically.
/// Omitted results become empty chunks, so that the numbering is kept.
async fn sampled(
    scope: &Scope,
    id: &ConversationId,
    reply: &ReplyId,
    writer: Writer,
    from: u64,
    chunks: &[Bytes],
) -> Result<Option<Vec<Bytes>>, ApiError> {
    let is_left_out = |(number, chunk): &(u64, &Bytes)| {
        let every = (chunk.len() / SAMPLED_CHUNK_BYTES).max(1) as u64;
        number % every != 0 && str::from_utf8(chunk).is_ok_and(|chunk| writer.format.is_preliminary(chunk))
    };
    let numbered = || (from..).zip(chunks);
    if !numbered().any(|chunk| is_left_out(&chunk)) {
        return Ok(None);
    }
    let options = ReadOptions { consistency: Consistency::Local, min_version: None };
    let page = scope.shards().reply(id, reply, None, options).await?;
    let is_large = page.is_some_and(|page| page.replies.iter().any(|reply| reply.bytes > SAMPLED_FROM_BYTES));
    let sample = |chunk| if is_left_out(&chunk) { Bytes::new() } else { chunk.1.clone() };
    Ok(is_large.then(|| numbered().map(sample).collect()))
}

pub(crate) async fn end(
    State(scope): State<Scope>,
    Id(id): Id,
    ReplyName(reply): ReplyName,
    _: AcceptsJson,
    Params((writer, ending)): Params<(Writer, Ending)>,
    conditions: Preconditions,
    BatchBody(body): BatchBody,
) -> Result<Response, ApiError> {
    let mut body = returned::with_files(&scope, &id, body, Purpose::Store).await?;
    if let Some(changed) = ending.with_receipts(&body.bytes) {
        body = scope.app.bodies.keep(changed)?;
    }
    let receipt = ending.receipt_chunk();
    let bytes_max = scope.app.limits.body_bytes;
    let parse = move |bytes: &[u8], counter: &Counter<'_>| {
        let End { next, failed, error, messages, event_ids, estimator, expected } =
            End::parse(bytes, writer.format, bytes_max)?;
        let messages = messages.map(|messages| counter.count(messages, estimator)).transpose()?;
        let events = messages.map(|messages| Write { messages, event_ids, ..Write::default() });
        let signal = error.map(error_signal);
        // Nothing is assembled if the writer supplies the events, so their report is made here.
        let note = match events {
            Some(_) => failed.then(|| report_of_failure(signal.as_deref())),
            None => note_with_receipt(receipt.as_deref(), signal),
        };
        let end = EndReply { writer: writer.number, next, failed, events, note: note.map(Bytes::from) };
        Ok((end, expected))
    };
    let (end, expected) = scope.app.body_parser.parse(&body, parse).await?;
    let guard = conditions.expected(expected)?.into();
    if let Some(events) = &end.events {
        scope.app.uploads.admit(&events.messages).await?;
    }
    let shards = scope.shards();
    let ended = match shards.end_reply(&id, &reply, guard, end.clone()).await.map_err(ApiError::from) {
        Err(conflict @ (ApiError::Conflict { .. } | ApiError::MovedOn { .. })) => {
            if find(&scope, &id, &reply).await?.status == ReplyStatus::Open {
                return Err(conflict);
            }
            // The reply has ended before, which changed the version. A retry must still receive the outcome.
            shards.end_reply(&id, &reply, Guard::default(), end).await?
        }
        ended => ended?,
    };
    read::respond(&scope, &id, &ended, ending.with_messages).await
}

pub(crate) fn end_doc() -> Operation {
    Ending::doc(describe("end_reply_of_conversation", "End a reply and append its message"))
        .if_transcript()
        .id()
        .reply()
        .query("writer", Kind::Text, WRITER)
        .takes(body::<schema::EndReply>(), false)
        .responds(200, "The outcome, also if the reply had ended before.", body::<read::ReplyState>())
        .fails(&[400, 404, 408, 409, 413, 415])
}
