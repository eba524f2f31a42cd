//! Server-sent events: every frame is sent as `data` with its version as `id`, so that a client that
//! reconnects resumes there. The first block has an `id` too, so that a client that is cut off before the
//! first frame misses nothing. For a client that has named a history, an `id` is `VERSION@HISTORY`.
//!
//! Frames have no `event:` name, so that `onmessage` gets them all. A shutdown ends the response, and an
//! `EventSource` then reconnects automatically.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::{BoxFuture, Fuse};
use futures_util::{FutureExt, stream};
use tokio::time::Interval;
use tokio_util::sync::CancellationToken;

use super::source::Source;
use crate::api::frames::Frame;
use crate::api::history::History;
use crate::api::scope::{Scope, StreamPermit};
use crate::api::transport::streaming::{event_stream, pings};

/// Frames that are ready are sent together up to this size.
const CHUNK_BYTES: usize = 64 << 10;
/// How long clients wait before they reconnect.
const RETRY: &[u8] = b"retry: 1000\n";
const END_OF_EVENT: &[u8] = b"\n\n";

/// Responds with the frames of a source until it ends or the node shuts down.
pub(super) fn respond(
    source: Source,
    history: Option<&History>,
    permit: StreamPermit,
    scope: &Scope,
    ping_every: Duration,
) -> Response {
    let id_suffix = history.map(|history| format!("@{}", history.as_str())).unwrap_or_default();
    let events = Events {
        queued: [first_block(&source, &id_suffix)].into(),
        source,
        id_suffix,
        ping: pings(ping_every),
        closing: scope.app.closing.child_token(),
        expired: scope.principal.expired().boxed().fuse(),
        _permit: permit,
    };
    let chunks = stream::unfold(events, async |mut events| {
        let chunk = events.next().await?;
        Some((Ok::<_, Infallible>(chunk), events))
    });
    event_stream(Body::from_stream(chunks))
}

struct Events {
    source: Source,
    /// What follows the version in each `id`.
    id_suffix: String,
    ping: Interval,
    closing: CancellationToken,
    expired: Fuse<BoxFuture<'static, ()>>,
    /// What must be sent before the next frame.
    queued: VecDeque<Bytes>,
    _permit: StreamPermit,
}

impl Events {
    async fn next(&mut self) -> Option<Bytes> {
        if let Some(bytes) = self.queued.pop_front() {
            return Some(bytes);
        }
        tokio::select! {
            // Frames take priority: a ping sent before a pending `reset` would carry the position after the
            // reset.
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

    /// A frame, and those after it that are ready. A large frame is queued instead of copied.
    fn chunk(&mut self, mut frame: Frame) -> Bytes {
        let mut chunk = Vec::with_capacity(64 + if frame.is_large() { 0 } else { frame.text.len() });
        loop {
            push_id(&mut chunk, frame.version, &self.id_suffix);
            chunk.extend_from_slice(b"data: ");
            if frame.is_large() {
                self.queued.extend([frame.text, END_OF_EVENT.into()]);
                return chunk.into();
            }
            chunk.extend_from_slice(&frame.text);
            chunk.extend_from_slice(END_OF_EVENT);
            match (chunk.len() < CHUNK_BYTES).then(|| self.source.take_ready()).flatten() {
                Some(next) => frame = next,
                None => return chunk.into(),
            }
        }
    }
}

/// The first block, which comes before the first frame.
fn first_block(source: &Source, id_suffix: &str) -> Bytes {
    let mut first_block = RETRY.to_vec();
    // Omit the `id` if a `reset` is pending, because the position is already past it. A client that received
    // this `id` and was disconnected before the `reset` would never learn of the reset.
    if !source.has_ready() {
        push_id(&mut first_block, source.position(), id_suffix);
    }
    first_block.push(b'\n');
    first_block.into()
}

fn push_id(chunk: &mut Vec<u8>, version: u64, suffix: &str) {
    chunk.extend_from_slice(b"id: ");
    chunk.extend_from_slice(itoa::Buffer::new().format(version).as_bytes());
    chunk.extend_from_slice(suffix.as_bytes());
    chunk.push(b'\n');
}
