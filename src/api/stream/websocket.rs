//! Sends frames over a websocket. One task per connection writes what the source has, and listens for signs
//! of life.
//!
//! tungstenite's defaults would accept 64 MiB from a client, and it copies each frame into a buffer that
//! never shrinks. Here a client may send only little, large messages go out in fragments, and a client that
//! reads nothing is dropped by the connection's write deadline.
//!
//! The close codes; the reason names the cursor to resume from:
//! - 1000: after `tombstoned`, or `erased` for the whole conversation
//! - 1001: the node shuts down
//! - 1008: after `expired`
//! - 1011: the log cannot be read
//! - 1013: what comes next is only in the archive, which cannot be read

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::{
    BoxStream, FuturesUnordered, SelectAll, SplitSink, SplitStream, poll_fn, select_all,
};
use futures_util::{FutureExt, SinkExt, StreamExt, future};
use http::{HeaderValue, Request, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame as Fragment;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::sync::CancellationToken;

use super::source::Source;
use crate::api::access::{Principal, SUBPROTOCOL};
use crate::api::error::ApiError;
use crate::api::frames::Frame;
use crate::api::scope::{Scope, StreamPermit};
use crate::api::transport::connection_caps::ConnectionPermit;
use crate::api::transport::streaming::pings;
use crate::api::transport::websocket_handshake::{accept_key, lists, switching};
use crate::shards::ReadError;

type WebSocket = WebSocketStream<TokioIo<Upgraded>>;

/// Largest message that a client may send. Only pongs are expected.
const INBOUND_BYTES_MAX: usize = 64 << 10;
/// Kept small, because tungstenite zeroes its free read buffer each time it polls for a message.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// Frames are written to the socket once this many bytes are buffered, or when no more frames are ready.
const WRITE_BUFFER_BYTES: usize = 64 << 10;
/// Longer messages are sent in fragments.
const FRAGMENT_BYTES: usize = 64 << 10;
/// Maximum number of bytes that are buffered towards a client: the write buffer, one fragment, and room for
/// their headers.
const WRITE_BUFFER_BYTES_MAX: usize = WRITE_BUFFER_BYTES + FRAGMENT_BYTES + (1 << 10);
/// A client that sends nothing during this many pings is gone.
const MISSED_PINGS_MAX: u32 = 3;
/// How long the closing handshake may take.
const CLOSE_MAX: Duration = Duration::from_secs(5);

/// Upgrades the connection and sends the source's frames on it.
pub(super) fn respond(
    mut request: Request<()>,
    source: Source,
    permit: StreamPermit,
    scope: &Scope,
    ping_every: Duration,
) -> Result<Response, ApiError> {
    if request.headers().get(header::SEC_WEBSOCKET_VERSION).is_none_or(|version| version != "13") {
        return Err(ApiError::WebSocketVersion);
    }
    let invalid = || ApiError::InvalidRequest("Not a websocket handshake over HTTP/1.1".into());
    let mut response = switching(accept_key(&request).ok_or_else(invalid)?);
    if lists(request.headers(), header::SEC_WEBSOCKET_PROTOCOL, SUBPROTOCOL) {
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(SUBPROTOCOL));
    }
    let config = WebSocketConfig::default()
        .max_message_size(Some(INBOUND_BYTES_MAX))
        .max_frame_size(Some(INBOUND_BYTES_MAX))
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(WRITE_BUFFER_BYTES)
        .max_write_buffer_size(WRITE_BUFFER_BYTES_MAX);
    let connection = request.extensions_mut().remove::<Arc<ConnectionPermit>>();
    let upgrade = hyper::upgrade::on(request);
    let Scope { app, principal, .. } = scope.clone();
    tokio::spawn(async move {
        let _held = (permit, connection);
        let Ok(upgraded) = upgrade.await else { return };
        let socket = WebSocket::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await;
        session(socket, source, ping_every, &app.closing, &principal).await;
    });
    Ok(response)
}

// All streams of a conversation wake for each of its frames. So a session keeps its other futures in sets,
// which poll a future only after it was woken itself. Otherwise each frame would read the socket, and take
// the locks of timers and tokens.
async fn session(
    socket: WebSocket,
    mut source: Source,
    ping_every: Duration,
    closing: &CancellationToken,
    caller: &Principal,
) {
    let silence_max = MISSED_PINGS_MAX * ping_every;
    let (mut sink, mut stream) = socket.split();
    let mut too_late = pin!(async {
        closing.cancelled().await;
        tokio::time::sleep(CLOSE_MAX).await;
    });
    let close_frame = {
        let listening = pin!(listen(&mut stream, silence_max));
        let mut dropped = FuturesUnordered::from_iter([future::select(too_late.as_mut(), listening)]);
        tokio::select! {
            _ = dropped.next() => None,
            close_frame = write(&mut sink, &mut source, interruptions(ping_every, closing, caller)) => close_frame,
        }
    };
    if let Some(frame) = close_frame {
        let closing_handshake = async {
            if sink.send(Message::Close(Some(frame))).await.is_ok() {
                listen(&mut stream, silence_max).await;
            }
        };
        // A client that does not respond is dropped.
        future::select(pin!(timeout(CLOSE_MAX, closing_handshake)), too_late).await;
    }
}

/// An event that a session handles between two frames of the source.
enum Interruption {
    Shutdown,
    Expiry,
    Ping,
}

fn interruptions<'a>(
    ping_every: Duration,
    closing: &'a CancellationToken,
    caller: &Principal,
) -> SelectAll<BoxStream<'a, Interruption>> {
    let expiry = caller.expired().map(|()| Interruption::Expiry).into_stream();
    let shutdown = closing.cancelled().map(|()| Interruption::Shutdown).into_stream();
    let mut pings = pings(ping_every);
    let pings = poll_fn(move |cx| pings.poll_tick(cx).map(|_| Some(Interruption::Ping)));
    select_all([shutdown.boxed(), expiry.boxed(), pings.boxed()])
}

/// Writes frames until there are no more, and returns why. `None` if the connection is gone.
async fn write(
    sink: &mut SplitSink<WebSocket, Message>,
    source: &mut Source,
    mut interruptions: SelectAll<BoxStream<'_, Interruption>>,
) -> Option<CloseFrame> {
    loop {
        tokio::select! {
            biased;
            Some(interruption) = interruptions.next() => match interruption {
                Interruption::Shutdown => return Some(close_frame(CloseCode::Away, source.position())),
                Interruption::Expiry => source.expire(),
                Interruption::Ping => {
                    // The frame is for clients that read frames, the control message for libraries that
                    // respond automatically.
                    feed(sink, Frame::ping(source.position())).await.ok()?;
                    sink.send(Message::Ping(Bytes::new())).await.ok()?;
                }
            },
            frame = source.next() => match frame {
                Ok(Some(frame)) => {
                    feed(sink, frame).await.ok()?;
                    if !source.has_ready() {
                        sink.flush().await.ok()?;
                    }
                }
                Ok(None) => {
                    let code = if source.is_expired() { CloseCode::Policy } else { CloseCode::Normal };
                    return Some(close_frame(code, source.position()));
                }
                Err(error) => {
                    source.broken_off(&error);
                    let code = match error {
                        ReadError::ArchiveUnavailable(_) => CloseCode::Again,
                        _ => CloseCode::Error,
                    };
                    return Some(close_frame(code, source.position()));
                }
            }
        }
    }
}

/// Writes a frame as one text message.
async fn feed(sink: &mut SplitSink<WebSocket, Message>, frame: Frame) -> Result<(), Error> {
    let mut rest = frame.text;
    let mut kind = Data::Text;
    while rest.len() > FRAGMENT_BYTES {
        let fragment = Fragment::message(rest.split_to(FRAGMENT_BYTES), OpCode::Data(kind), false);
        sink.feed(Message::Frame(fragment)).await?;
        kind = Data::Continue;
    }
    sink.feed(Message::Frame(Fragment::message(rest, OpCode::Data(kind), true))).await
}

/// Reads until the client is gone, has closed, or has been silent for too long. Its messages are ignored.
async fn listen(stream: &mut SplitStream<WebSocket>, silence_max: Duration) {
    while let Ok(Some(Ok(_))) = timeout(silence_max, stream.next()).await {}
}

fn close_frame(code: CloseCode, cursor: u64) -> CloseFrame {
    CloseFrame { code, reason: format!("cursor={cursor}").into() }
}
