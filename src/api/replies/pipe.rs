//! The pipe: one request whose body is a provider's stream, and whose response is the reply's outcome.
//!
//! The pipe acts like a client that writes batches: it keeps one write in flight, collects the next batch
//! meanwhile, and sends heartbeats. It also retries, because its sender cannot. If writes fall behind, it
//! stops reading, which applies backpressure to the sender.
//!
//! The same body always becomes the same chunks with the same numbers. So a sender that has kept the body can
//! repeat a broken pipe at any node.

use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{HeaderValue, header};
use http_body_util::BodyExt;
use serde::de::IgnoredAny;
use serde_json::Value;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout_at};

use super::assembler::error_signal;
use super::call::Call;
use super::ending::Ending;
use super::event_stream::{Event, EventReader};
use super::{RETRY_PAUSE, find, read, write};
use crate::api::error::ApiError;
use crate::api::handlers::recovery;
use crate::api::scope::{Scope, StreamPermit};
use crate::api::transport::body::require_no_encoding;
use crate::api::wire::media_type;
use crate::api::wire::request::chunk_too_large;
use crate::api::wire::writer::Writer;
use crate::conversation::{ConversationId, EndReply, Guard, ReplyId, ReplyInfo, ReplyStatus};
use crate::formats::json::check::check_json;
use crate::formats::json::{get_field, items};
use crate::formats::receipt::in_chunk;
use crate::formats::reply::{ReplyFormat, Signal};

/// Reading of the body pauses while this many bytes wait to be written.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// The first heartbeat comes early, because most of the reply's idle time may have passed when the pipe
/// connects.
const FIRST_HEARTBEAT: Duration = Duration::from_millis(100);
/// How long an unfinished request body stays open after the response. A client that receives the response and
/// a connection reset together may report only the reset.
const LINGER: Duration = Duration::from_millis(200);
/// The error of a reply whose body had no events, and no error of its own.
const NOT_A_STREAM: &str =
    "The piped body is not an event stream: ask the provider for one, with \"stream\": true or alt=sse";
/// The error of a reply whose body was not text.
const BINARY: &str = "The piped body is binary, not an event stream: decompress it, or decode its frames";

/// Whether a request to write chunks is a pipe.
pub(super) fn is_pipe(request: &Request) -> bool {
    media_type::is_sent(request.headers(), media_type::EVENT_STREAM)
}

pub(super) async fn pipe(
    scope: Scope,
    id: ConversationId,
    reply: &ReplyId,
    writer: Writer,
    from: Option<u64>,
    ending: Ending,
    request: Request,
) -> Result<Response, ApiError> {
    require_no_encoding(request.headers())?;
    let permit = StreamPermit::to_write_reply(&scope)?;
    let reply = find(&scope, &id, reply).await?;
    // Without `from`, the body is a new model call, which replaces what an earlier writer left unfinished.
    let restarts = from.is_none() && writer.start > 0 && reply.writer != reply.begun;
    let from = from.unwrap_or(writer.start);
    if (Writer { start: writer.start, ..Writer::of(&reply) }) != writer {
        return Err(ApiError::TakenOver);
    } else if reply.status != ReplyStatus::Open {
        return Err(ApiError::ReplyEnded(reply.status));
    } else if from > reply.next {
        return Err(ApiError::ChunkGap { next: reply.next });
    }
    let pipe = Pipe { scope, id, reply, writer };
    let mut inlet = Inlet::new(request.into_body(), writer.format, &ending);
    inlet.batch.extend(restarts.then(|| Signal::Restart.to_chunk().into()));
    // Run in a separate task, so that received chunks are written even if the sender disconnects.
    let piped = tokio::spawn(async move {
        let _permit = permit;
        let outcome = tokio::select! {
            ended = read::ended(&pipe.scope, &pipe.id, &pipe.reply) => ended,
            outcome = pipe.relay(&mut inlet, from) => outcome,
        };
        let mut response = match outcome {
            Ok(reply) => pipe
                .retried(|| read::respond(&pipe.scope, &pipe.id, &reply, ending.with_messages))
                .await
                .into_response(),
            Err(error) => error.into_response(),
        };
        if inlet.state != State::Ended {
            // Some HTTP clients look at a response only when they can no longer send.
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            tokio::spawn(async move {
                sleep(LINGER).await;
                drop(inlet);
            });
        }
        response
    });
    piped.await.map_err(|error| ApiError::Internal(format!("a pipe failed: {error}")))
}

struct Pipe {
    scope: Scope,
    id: ConversationId,
    reply: ReplyInfo,
    writer: Writer,
}

impl Pipe {
    /// Writes the whole body, and ends the reply.
    async fn relay(&self, inlet: &mut Inlet, from: u64) -> Result<ReplyInfo, ApiError> {
        let shards = self.scope.shards();
        let id = &self.id;
        let reply = &self.reply.id;
        let next = match self.write_all(inlet, from).await {
            Err(ApiError::ReplyEnded(_)) => return read::ended(&self.scope, id, &self.reply).await,
            written => written?,
        };
        let error = inlet.error();
        if let Some((receipt, error)) = inlet.call.rejection(error.as_deref()) {
            // Before the end, so that the next turn cannot read the same request. The reply must end even if
            // this fails.
            let _ = self.retried(|| recovery::record_if_overflow(&self.scope, id, receipt, error)).await;
        }
        let error = error.map(|json| error_signal(&json));
        let failed = error.is_some();
        let note = error.or(inlet.is_done.then(|| Signal::Done.to_chunk())).map(Bytes::from);
        let writer = self.writer.number;
        let end = || EndReply { writer, next: Some(next), failed, events: None, note: note.clone() };
        self.retried(|| async { Ok(shards.end_reply(id, reply, Guard::default(), end()).await?) }).await
    }

    /// Writes the body's chunks, numbered from `next`, and heartbeats. Returns the number after the last
    /// chunk.
    async fn write_all(&self, inlet: &mut Inlet, mut next: u64) -> Result<u64, ApiError> {
        let Pipe { scope, id, reply, writer } = self;
        let heartbeat = Duration::from_secs(reply.idle_seconds.into()) / 3;
        // A model call cannot be repeated, so it gets some time to finish when the node shuts down.
        let mut too_late = pin!(async {
            scope.app.closing.cancelled().await;
            sleep(scope.app.limits.finish / 2).await;
        });
        let mut heartbeat_at = Instant::now() + FIRST_HEARTBEAT;
        loop {
            while inlet.batch.is_empty() && inlet.state == State::Open {
                tokio::select! {
                    biased;
                    () = &mut too_late => return Err(ApiError::Draining),
                    received = timeout_at(heartbeat_at, inlet.receive(scope)) => if received.is_err() { break },
                }
            }
            let batch = inlet.take();
            match &inlet.state {
                State::Ended if batch.is_empty() => return Ok(next),
                State::Broken(error) if batch.is_empty() => return Err(error.clone()),
                _ => {}
            }
            let from = next;
            let mut written =
                pin!(self.retried(|| write::commit(scope, id, &reply.id, *writer, from, &batch)));
            loop {
                tokio::select! {
                    biased;
                    written = &mut written => break written.map(drop)?,
                    () = inlet.receive(scope), if inlet.has_room() => {}
                }
            }
            next += batch.len() as u64;
            heartbeat_at = Instant::now() + heartbeat;
        }
    }

    /// Retries an operation during a leader change, for up to the request timeout.
    async fn retried<T, F>(&self, write: impl Fn() -> F) -> Result<T, ApiError>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let deadline = Instant::now() + self.scope.app.config.request_timeout;
        loop {
            match write().await {
                Err(ApiError::Unavailable(_) | ApiError::UnknownOutcome(_)) if Instant::now() < deadline => {}
                result => return result,
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Turns the body into batches of chunks.
struct Inlet {
    body: Body,
    events: EventReader,
    format: ReplyFormat,
    /// Waits for the first chunk. So a pipe that is dropped after a provider's rejection has written nothing,
    /// and the next one can begin at the same number with another receipt.
    receipt: Option<String>,
    /// The data of the first event named `error`. Errors inside ordinary chunks are detected during assembly.
    error_event: Option<Vec<u8>>,
    has_events: bool,
    /// The last event was `[DONE]`.
    is_done: bool,
    call: Call,
    state: State,
    batch: Vec<Bytes>,
    batch_bytes: usize,
    /// The bytes of the batch that is being written.
    taken_bytes: usize,
    /// This pipe's share of the memory for request bodies.
    memory: Option<OwnedSemaphorePermit>,
}

#[derive(PartialEq)]
enum State {
    Open,
    Ended,
    Broken(ApiError),
}

impl Inlet {
    fn new(body: Body, format: ReplyFormat, ending: &Ending) -> Inlet {
        Inlet {
            body,
            events: EventReader::default(),
            format,
            receipt: ending.receipt_chunk(),
            error_event: None,
            has_events: false,
            is_done: false,
            call: Call::new(ending.receipt()),
            state: State::Open,
            batch: Vec::new(),
            batch_bytes: 0,
            taken_bytes: 0,
            memory: None,
        }
    }

    fn has_room(&self) -> bool {
        self.state == State::Open && self.batch_bytes < BATCH_BYTES_MAX
    }

    fn take(&mut self) -> Vec<Bytes> {
        self.taken_bytes = std::mem::take(&mut self.batch_bytes);
        std::mem::take(&mut self.batch)
    }

    /// Waits for more of the body. Dropping the future loses nothing.
    async fn receive(&mut self, scope: &Scope) {
        let state = match self.body.frame().await {
            Some(Ok(frame)) => {
                self.read(frame.data_ref().map_or(&[], |data| data), scope).map(|()| State::Open)
            }
            Some(Err(_)) => Err(ApiError::InvalidRequest("The request body ended early".into())),
            None => self.events.finish().map_or(Ok(()), |last| self.push(last, scope)).map(|()| State::Ended),
        };
        self.state = state.unwrap_or_else(State::Broken);
    }

    fn read(&mut self, mut bytes: &[u8], scope: &Scope) -> Result<(), ApiError> {
        while let Some(event) = self.events.next(&mut bytes) {
            self.push(event, scope)?;
        }
        let held = self.events.held_bytes();
        let bytes_max = scope.app.limits.body_bytes;
        if held > bytes_max + "data: ".len() {
            return Err(chunk_too_large(bytes_max));
        }
        self.memory = None;
        self.memory = Some(scope.app.bodies.reserve(held + self.batch_bytes + self.taken_bytes)?);
        Ok(())
    }

    fn push(&mut self, event: Event, scope: &Scope) -> Result<(), ApiError> {
        self.has_events = true;
        self.is_done = event.data.trim_ascii() == b"[DONE]";
        // In the format `text`, an error event must not become a chunk, or it would appear as the model's
        // output.
        let is_chunk = !(self.is_done || event.is_error && self.format == ReplyFormat::Text);
        let chunk = is_chunk.then(|| chunk_of(&event.data, self.format)).flatten();
        if event.is_error {
            self.error_event.get_or_insert(event.data);
        }
        let Some(chunk) = chunk else { return Ok(()) };
        if chunk.len() > scope.app.limits.body_bytes {
            return Err(chunk_too_large(scope.app.limits.body_bytes));
        }
        self.call.see(&chunk, self.format);
        self.batch_bytes += chunk.len();
        self.batch.extend(self.receipt.take().into_iter().chain([chunk]).map(Bytes::from));
        Ok(())
    }

    /// Why the stream has failed, as JSON: it had an error event, or an error instead of events.
    fn error(&self) -> Option<String> {
        if let Some(data) = &self.error_event {
            return Some(json_of(data).map_or_else(|| string_of(data), str::to_owned));
        }
        let stray = self.events.stray.trim_ascii();
        match json_of(stray) {
            Some(json) if is_error_body(json) => Some(json.to_owned()),
            _ if self.has_events || stray.is_empty() => None,
            _ if stray.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace()) => {
                Some(string_of(BINARY.as_bytes()))
            }
            // JSON that is no error: a non-streaming response, or Gemini's list of chunks.
            _ if stray.starts_with(b"{") || stray.starts_with(b"[") => {
                Some(string_of(NOT_A_STREAM.as_bytes()))
            }
            _ => Some(string_of(stray)),
        }
    }
}

/// The chunk that an event's data stands for. Data that is no chunk of the format is taken as a string if the
/// format has strings, and is skipped otherwise.
fn chunk_of(data: &[u8], format: ReplyFormat) -> Option<String> {
    let chunk = json_of(data)
        .filter(|json| format.accepts(json) || in_chunk(json.as_bytes()).is_some())
        .map(str::to_owned);
    chunk.or_else(|| Some(string_of(data)).filter(|string| format.accepts(string)))
}

fn json_of(data: &[u8]) -> Option<&str> {
    let (text, _) = check_json(data.trim_ascii(), 0).ok()?;
    serde_json::from_str::<IgnoredAny>(text).is_ok().then_some(text)
}

fn string_of(data: &[u8]) -> String {
    Value::from(String::from_utf8_lossy(data)).to_string()
}

/// Whether JSON has the shape of a provider's or a gateway's error response. Gemini puts it into a list.
fn is_error_body(json: &str) -> bool {
    let object = if json.starts_with('[') { items(json).last().unwrap_or_default() } else { json };
    let is_set = |name| get_field(object, name).is_some_and(|value| value != "null");
    let is_message = get_field(object, "message").is_some_and(|message| message.starts_with('"'));
    is_set("error") || is_set("detail") || is_message
}
