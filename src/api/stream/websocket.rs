//! Sends frames over a websocket. One task per connection writes what the source has, and listens for signs
//! of life.
//!
//! tungstenite's defaults would accept 64 MiB from a client and buffer without limit towards it. Here a
//! client may send only little, at most one page and one event are buffered towards it, and a client that
//! reads nothing is dropped by the connection's write deadline.
//!
//! The close codes; the reason names the cursor to resume from:
//! - 1000: after `tombstoned`, or `erased` for the whole conversation
//! - 1001: the node shuts down
//! - 1008: after `expired`
//! - 1011: the log cannot be read, or a frame is too large to be written
//! - 1013: what comes next is only in the archive, which cannot be read

use std::error::Error as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{CloseFrame, Message, Utf8Bytes, WebSocket, WebSocketUpgrade, close_code};
use axum::response::Response;
use futures_util::stream::{
    BoxStream, FuturesUnordered, SelectAll, SplitSink, SplitStream, poll_fn, select_all,
};
use futures_util::{FutureExt, SinkExt, StreamExt, future};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite;
use tokio_util::sync::CancellationToken;

use super::frame::Frame;
use super::ping::pings;
use super::source::Source;
use crate::api::access::{Principal, SUBPROTOCOL};
use crate::api::scope::{Scope, StreamPermit};
use crate::api::transport::connection_caps::ConnectionPermit;
use crate::config::BODY_BYTES_MAX;
use crate::shards::ReadError;

/// Largest message that a client may send. Only pongs are expected.
const INBOUND_BYTES_MAX: usize = 64 << 10;
/// tungstenite fills its free read buffer with zeros each time it looks for a message.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// Frames are written to the socket once this many bytes are buffered, or when no more frames are ready.
const WRITE_BUFFER_BYTES: usize = 64 << 10;
/// Bytes of a frame's JSON besides the event's body.
const FRAME_BYTES: usize = 1 << 10;
/// Most bytes that are buffered towards a client: the write buffer, and the largest event that any setting
/// allows. An event may be older than the current limit.
const WRITE_BUFFER_BYTES_MAX: usize = WRITE_BUFFER_BYTES + BODY_BYTES_MAX as usize + FRAME_BYTES;
/// A client that sends nothing during this many pings is gone.
const PINGS_UNANSWERED_MAX: u32 = 3;
/// How long the closing handshake may take.
const CLOSE_MAX: Duration = Duration::from_secs(5);

/// Upgrades the connection and sends the source's frames on it. `held` is kept until the connection ends.
pub(super) fn respond(
    upgrade: WebSocketUpgrade,
    source: Source,
    held: (StreamPermit, Option<Arc<ConnectionPermit>>),
    scope: &Scope,
) -> Response {
    let closing = scope.app.closing.clone();
    let ping_every = scope.app.config.ping_interval;
    let caller = scope.principal.clone();
    upgrade
        .protocols([SUBPROTOCOL])
        .max_message_size(INBOUND_BYTES_MAX)
        .max_frame_size(INBOUND_BYTES_MAX)
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(WRITE_BUFFER_BYTES)
        .max_write_buffer_size(WRITE_BUFFER_BYTES_MAX)
        .on_upgrade(async move |socket| {
            let _held = held;
            session(socket, source, ping_every, &closing, &caller).await;
        })
}

// All streams of a conversation wake for each of its frames. So what they wait for besides is in sets, which
// poll a future only once it was woken itself. Otherwise each frame would read the socket, and take the locks
// of timers and tokens.
async fn session(
    socket: WebSocket,
    mut source: Source,
    ping_every: Duration,
    closing: &CancellationToken,
    caller: &Principal,
) {
    let silence_max = PINGS_UNANSWERED_MAX * ping_every;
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
        // A client that does not answer is dropped.
        future::select(pin!(timeout(CLOSE_MAX, closing_handshake)), too_late).await;
    }
}

/// What comes between two frames of the source.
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
        let cursor = source.position();
        tokio::select! {
            biased;
            Some(interruption) = interruptions.next() => match interruption {
                Interruption::Shutdown => return Some(close_frame(close_code::AWAY, source.position())),
                Interruption::Expiry => source.expire(),
                Interruption::Ping => {
                    // The frame is for clients that read frames, the control message for libraries that
                    // answer by themselves.
                    let frame = Frame::ping(source.position());
                    sink.feed(Message::Text(frame.text)).await.ok()?;
                    sink.send(Message::Ping(bytes::Bytes::new())).await.ok()?;
                }
            },
            frame = source.next() => match frame {
                Ok(Some(frame)) => {
                    match sink.feed(Message::Text(frame.text)).await {
                        Ok(()) => {}
                        Err(error) if is_too_large(&error) => {
                            source.broken_off(&error);
                            return Some(close_frame(close_code::ERROR, cursor));
                        }
                        Err(_) => return None,
                    }
                    if !source.has_ready() {
                        sink.flush().await.ok()?;
                    }
                }
                Ok(None) => {
                    let code = if source.is_expired() { close_code::POLICY } else { close_code::NORMAL };
                    return Some(close_frame(code, source.position()));
                }
                Err(error) => {
                    source.broken_off(&error);
                    let code = match error {
                        ReadError::ArchiveUnavailable(_) => close_code::AGAIN,
                        _ => close_code::ERROR,
                    };
                    return Some(close_frame(code, source.position()));
                }
            }
        }
    }
}

/// Reads until the client is gone, has closed, or has been silent for too long. Its messages are ignored.
async fn listen(stream: &mut SplitStream<WebSocket>, silence_max: Duration) {
    while let Ok(Some(Ok(_))) = timeout(silence_max, stream.next()).await {}
}

/// Whether the connection works but the frame is too large for it. No client can get past such a frame.
fn is_too_large(error: &axum::Error) -> bool {
    let error = error.source().and_then(|error| error.downcast_ref::<tungstenite::Error>());
    matches!(error, Some(tungstenite::Error::WriteBufferFull(_) | tungstenite::Error::Capacity(_)))
}

fn close_frame(code: u16, cursor: u64) -> CloseFrame {
    CloseFrame { code, reason: Utf8Bytes::from(format!("cursor={cursor}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_that_is_too_large_is_not_taken_for_a_lost_connection() {
        let frame = Box::new(tungstenite::Message::Ping(bytes::Bytes::new()));
        assert!(is_too_large(&axum::Error::new(tungstenite::Error::WriteBufferFull(frame))));
        let reset = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
        for gone in [tungstenite::Error::Io(reset), tungstenite::Error::ConnectionClosed] {
            assert!(!is_too_large(&axum::Error::new(gone)));
        }
    }
}
