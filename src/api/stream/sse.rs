//! Server-sent events: every frame is sent as `data` with its version as `id`, so that a client that
//! reconnects resumes there. The first block has an `id` too, so that a client that is cut off before the
//! first frame misses nothing.
//!
//! Frames have no `event:` name, so that `onmessage` gets them all. A shutdown ends the response, and an
//! `EventSource` then reconnects by itself.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::{BoxFuture, Fuse};
use futures_util::{FutureExt, stream};
use http::{HeaderName, HeaderValue, header};
use tokio::time::Interval;
use tokio_util::sync::CancellationToken;

use super::frame::Frame;
use super::ping::pings;
use super::source::Source;
use crate::api::scope::{Scope, StreamPermit};
use crate::api::wire::media_type;

/// Frames that are ready are sent together up to this size.
const CHUNK_BYTES: usize = 64 << 10;
/// How long clients wait before they reconnect.
const RETRY: &[u8] = b"retry: 1000\n";

/// Answers with the frames of a source until it ends or the node shuts down.
pub(super) fn respond(source: Source, permit: StreamPermit, scope: &Scope) -> Response {
    let events = Events {
        source,
        ping: pings(scope.app.config.ping_interval),
        closing: scope.app.closing.child_token(),
        expired: scope.principal.expired().boxed().fuse(),
        has_begun: false,
        _permit: permit,
    };
    let chunks = stream::unfold(events, async |mut events| {
        let chunk = events.next().await?;
        Some((Ok::<_, Infallible>(chunk), events))
    });
    event_stream(Body::from_stream(chunks))
}

/// A response of server-sent events, which proxies must neither cache nor buffer.
pub(crate) fn event_stream(events: Body) -> Response {
    let mut response = Response::new(events);
    let mut set = |name, value| response.headers_mut().insert(name, HeaderValue::from_static(value));
    set(header::CONTENT_TYPE, media_type::EVENT_STREAM);
    set(header::CACHE_CONTROL, "no-cache");
    set(HeaderName::from_static("x-accel-buffering"), "no");
    response
}

struct Events {
    source: Source,
    ping: Interval,
    closing: CancellationToken,
    expired: Fuse<BoxFuture<'static, ()>>,
    has_begun: bool,
    _permit: StreamPermit,
}

impl Events {
    async fn next(&mut self) -> Option<Bytes> {
        if !std::mem::replace(&mut self.has_begun, true) {
            return Some(self.first_block());
        }
        tokio::select! {
            // Frames come first: a ping before a `reset` would already have the position after it.
            biased;
            () = self.closing.cancelled() => None,
            () = &mut self.expired => {
                self.source.expire();
                let frame = self.source.next().await.ok()??;
                Some(self.chunk(frame))
            }
            frame = self.source.next() => match frame {
                Ok(Some(frame)) => Some(self.chunk(frame)),
                Ok(None) => None,
                Err(error) => {
                    self.source.broken_off(&error);
                    None
                }
            },
            _ = self.ping.tick() => {
                let ping = Frame::ping(self.source.position());
                Some(self.chunk(ping))
            }
        }
    }

    /// The first block, which comes before the first frame.
    fn first_block(&self) -> Bytes {
        let mut first_block = RETRY.to_vec();
        // If a `reset` is waiting, the position is already the one after it. A client that got it and was cut
        // off before the `reset` would never learn of it.
        if !self.source.has_ready() {
            push_id(&mut first_block, self.source.position());
        }
        first_block.push(b'\n');
        first_block.into()
    }

    /// A frame, and those after it that are ready.
    fn chunk(&mut self, first: Frame) -> Bytes {
        let mut chunk = Vec::with_capacity(first.text.len() + 64);
        push(&mut chunk, &first);
        while chunk.len() < CHUNK_BYTES
            && let Some(frame) = self.source.take_ready()
        {
            push(&mut chunk, &frame);
        }
        chunk.into()
    }
}

fn push(chunk: &mut Vec<u8>, frame: &Frame) {
    push_id(chunk, frame.version);
    chunk.extend_from_slice(b"data: ");
    chunk.extend_from_slice(frame.text.as_bytes());
    chunk.extend_from_slice(b"\n\n");
}

fn push_id(chunk: &mut Vec<u8>, version: u64) {
    chunk.extend_from_slice(b"id: ");
    chunk.extend_from_slice(itoa::Buffer::new().format(version).as_bytes());
    chunk.push(b'\n');
}
