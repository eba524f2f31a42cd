//! Replays the chunks of one reply as server-sent events in its format's own framing, and follows it.
//!
//! A reader holds one page of chunks, and reads the next when the client has taken it, so a slow client
//! delays no other. A large page counts against the node's memory for unsent responses. A response ends
//! normally only if nothing more will come. Otherwise it is aborted, because the formats cannot ask a client
//! to reconnect.

use std::io;

use axum::body::Body;
use axum::extract::{FromRequestParts, Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::time::Interval;

use super::lens::{Focus, Lens};
use super::{CURRENT, ReplyName, find, read};
use crate::api::error::ApiError;
use crate::api::extract::Id;
use crate::api::log_detail::Detail;
use crate::api::openapi::{Kind, Operation, describe};
use crate::api::scope::{Scope, StreamPermit};
use crate::api::transport::response_budget::StreamMemory;
use crate::api::transport::streaming::{event_stream, pings};
use crate::api::wire::media_type;
use crate::api::wire::query::Query;
use crate::api::wire::viewed::hides;
use crate::conversation::{ConversationId, ReplyId, ReplyInfo, ReplyStatus};
use crate::formats::Format;
use crate::formats::reply::{Attempts, ReplyFormat};
use crate::formats::view::View;
use crate::shards::{EventsQuery, ReadError, ReadOptions, ReplyNews, ReplyReader};

/// An SSE comment. No blank line follows, because OpenAI's SDK would read that as an event without data.
const PING: Bytes = Bytes::from_static(b": ping\n");

pub(crate) async fn open(
    State(scope): State<Scope>,
    Id(id): Id,
    request: Request,
) -> Result<Response, ApiError> {
    let mut head = request.into_parts().0;
    let is_current = scope.param(head.uri.path(), "reply").is_some_and(|name| name == CURRENT);
    let named =
        if is_current { None } else { Some(ReplyName::from_request_parts(&mut head, &scope).await?.0) };
    let query = Query::new(head.uri.query());
    let lens = Lens::new(scope.principal.view(), &query)?;
    let from = query.number("from", 0..=u64::MAX)?;
    let after_version = query.number("after_version", 0..=u64::MAX)?;
    // A client that reconnects automatically repeats the URL, whose `current` may now mean another reply.
    let resumed =
        last_event_id(&head.headers)?.filter(|(reply, _)| named.as_ref().is_none_or(|id| id == reply));
    let from = resumed.as_ref().map(|(_, last)| last.saturating_add(1)).or(from).unwrap_or(0);
    let permit = StreamPermit::to_read_reply(&scope)?;
    let reply = match named {
        Some(reply) => Some(find(&scope, &id, &reply).await?),
        None => current(&scope, &id, resumed.as_ref().map(|(reply, _)| reply), after_version).await?,
    };
    let is_spent = |reply: &ReplyInfo| resumed.is_some() && reply.end.is_some() && from >= reply.next;
    let Some(reply) = reply.filter(|reply| !is_spent(reply)) else {
        // An erased conversation has no current reply either.
        return Ok(Detail::Unchecked.on(StatusCode::NO_CONTENT.into_response()));
    };
    if !reply.has_chunks || is_hidden(&scope, &id, &reply).await? {
        return Err(ApiError::NoSuchReply);
    }
    let focus = lens.on(&reply);
    let replay = Replay {
        // `since` is checked when the stream opens. Later, the stream ends with the reply.
        reader: scope.app.shards.follow_reply(&id, &reply, Some(0))?,
        memory: scope.app.unsent.for_stream(),
        from,
        attempts: focus.attempts(),
        id,
        reply,
        focus,
        last_hidden: None,
        is_over: false,
        interrupted: [
            scope.app.closing.child_token().cancelled_owned().boxed(),
            scope.principal.revoked().boxed(),
        ]
        .into_iter()
        .collect(),
        ping: pings(scope.app.config.ping_interval),
        scope,
        _permit: permit,
    };
    let blocks = stream::unfold(replay, async |mut replay| Some((replay.next().await?, replay)));
    let mut response = event_stream(Body::from_stream(blocks));
    if focus.format() == ReplyFormat::Of(Format::AiSdk) {
        response.headers_mut().insert("x-vercel-ai-ui-message-stream", HeaderValue::from_static("v1"));
    }
    Ok(response)
}

pub(crate) fn open_doc() -> Operation {
    let summary = "Replay the chunks of a reply and follow it; `current` is the newest open one";
    describe("stream_reply_of_conversation", summary)
        .id()
        .reply()
        .query("from", Kind::Number, "The number of the first chunk, 0 by default.")
        .query("as", Kind::OneOf(&["text"]), "`text`: only the text, as JSON strings.")
        .query(
            "after_version",
            Kind::Number,
            "Lets `current` also select a finished reply, if it ended after this version.",
        )
        .header("Last-Event-ID", "`REPLY:NUMBER`: resume after this chunk.")
        .streams(200, media_type::EVENT_STREAM, "Server-sent events in the framing of the reply's format.")
        .empty(204, "There is no current reply, or nothing follows `Last-Event-ID`.")
        .fails(&[400, 404])
}

/// Whether the reply has become a message that is hidden from the caller. Its chunks have the same text.
async fn is_hidden(scope: &Scope, id: &ConversationId, reply: &ReplyInfo) -> Result<bool, ApiError> {
    let view = scope.principal.view();
    let seqs = reply.end.as_ref().filter(|_| view != View::All).map_or(&[][..], |end| &end.seqs);
    let (Some(&first), Some(&last)) = (seqs.iter().min(), seqs.iter().max()) else { return Ok(false) };
    let query = EventsQuery {
        to_seq: Some(last),
        limit: seqs.len(),
        as_placeholders: true,
        ..EventsQuery::only(first)
    };
    Ok(scope.events(id, query, ReadOptions::default()).await?.events.iter().any(|event| hides(view, event)))
}

/// The reply that `current` stands for.
async fn current(
    scope: &Scope,
    id: &ConversationId,
    resumed: Option<&ReplyId>,
    after_version: Option<u64>,
) -> Result<Option<ReplyInfo>, ApiError> {
    let Some(page) = scope.shards().replies(id, ReadOptions::default()).await? else { return Ok(None) };
    let is_meant = |reply: &ReplyInfo| match (resumed, &reply.end) {
        (Some(resumed), _) => reply.id == *resumed,
        (None, Some(end)) => after_version.is_some_and(|version| end.version > version),
        (None, None) => true,
    };
    let reply = page.replies.into_iter().rfind(|reply| reply.has_chunks && is_meant(reply));
    // Skip a finished reply that was rewound since. A page would show it after the messages that replaced it.
    let ended = reply.as_ref().and_then(|reply| reply.end.as_ref()).filter(|end| end.version < page.version);
    if let (None, Some(seq)) = (resumed, ended.and_then(|end| end.seqs.last())) {
        let read = scope.shards().events(id, EventsQuery::only(*seq), ReadOptions::default()).await?;
        if read.is_none_or(|page| page.events.iter().all(|event| event.rewound)) {
            return Ok(None);
        }
    }
    Ok(reply)
}

/// The reply and the number of the last chunk that the client has.
fn last_event_id(headers: &HeaderMap) -> Result<Option<(ReplyId, u64)>, ApiError> {
    // An `EventSource` sends an empty value if it has received no event yet.
    let Some(value) = headers.get("last-event-id").filter(|value| !value.is_empty()) else { return Ok(None) };
    let parse = |text: &str| {
        let (reply, number) = text.rsplit_once(':')?;
        Some((ReplyId::parse(reply).ok()?, number.parse().ok()?))
    };
    let parsed = str::from_utf8(value.as_bytes()).ok().and_then(parse);
    parsed.map(Some).ok_or_else(|| ApiError::InvalidRequest("Last-Event-ID must be REPLY:NUMBER".into()))
}

struct Replay {
    scope: Scope,
    id: ConversationId,
    /// The reply's state when the reader connected.
    reply: ReplyInfo,
    reader: ReplyReader,
    memory: StreamMemory,
    /// The first chunk to send. Earlier ones are read only to recognise a new attempt.
    from: u64,
    attempts: Attempts,
    focus: Focus,
    /// The number of the last chunk, if the client was not sent it.
    last_hidden: Option<u64>,
    is_over: bool,
    /// Resolves when the node shuts down or the caller's key is revoked. The set polls these futures only
    /// when they are woken, not for every chunk.
    interrupted: FuturesUnordered<BoxFuture<'static, ()>>,
    ping: Interval,
    _permit: StreamPermit,
}

impl Replay {
    async fn next(&mut self) -> Option<io::Result<Bytes>> {
        while !self.is_over {
            let broken_off = || Some(Err(io::ErrorKind::ConnectionAborted.into()));
            let news = tokio::select! {
                biased;
                _ = self.interrupted.next() => return broken_off(),
                news = async {
                    self.memory.ready().await;
                    read::news(&self.scope, &mut self.reader).await
                } => news,
                _ = self.ping.tick() => return Some(Ok(PING)),
            };
            match news.and_then(|news| self.block(news)) {
                Ok(block) if block.is_empty() => {}
                Ok(block) => return Some(Ok(block)),
                Err(error) => {
                    tracing::warn!(event = "reply_stream_broken_off", %error);
                    return broken_off();
                }
            }
        }
        None
    }

    /// Encodes `news` as server-sent events. The result is empty if there is nothing to send yet.
    fn block(&mut self, news: ReplyNews) -> Result<Bytes, ReadError> {
        let mut block = Vec::new();
        match news {
            ReplyNews::Chunks { from, chunks } => return self.chunks_block(from, &chunks),
            ReplyNews::Ended(reply) => self.write_end(&mut block, reply.status),
            ReplyNews::Gone => self.is_over = true,
        }
        Ok(block.into())
    }

    /// Encodes chunks as server-sent events. If there is no memory for the block, the chunks are read again
    /// later.
    fn chunks_block(&mut self, from: u64, chunks: &[Bytes]) -> Result<Bytes, ReadError> {
        let app = &self.scope.app;
        let format = self.focus.format();
        let reply = self.reply.id.as_str();
        let mut block = Vec::with_capacity(chunks.iter().map(|chunk| chunk.len() + reply.len() + 32).sum());
        let mut attempts = self.attempts.clone();
        for (chunk, number) in chunks.iter().zip(from..) {
            let replaced = str::from_utf8(chunk).ok().and_then(|chunk| attempts.see(number, chunk));
            if number < self.from {
                continue;
            }
            if let Some(replaced) = replaced {
                format.write_restart(&mut block, replaced);
            }
            let visible = self.focus.chunk(chunk);
            self.last_hidden = visible.is_none().then_some(number);
            if let Some(chunk) = visible {
                format.write_event(&mut block, reply, number, &chunk);
            }
        }
        let Some(block) = self.memory.hold(block) else {
            self.reader = app.shards.follow_reply(&self.id, &self.reply, Some(from))?;
            return Ok(Bytes::new());
        };
        self.attempts = attempts;
        app.metrics
            .reply_chunks_sent_total
            .inc_by((from + chunks.len() as u64).saturating_sub(self.from.max(from)));
        Ok(block)
    }

    fn write_end(&mut self, block: &mut Vec<u8>, status: ReplyStatus) {
        // Without this id, an `EventSource` would come back for the hidden chunks again and again.
        if let Some(number) = self.last_hidden {
            block.extend_from_slice(format!("id: {}:{number}\n\n", self.reply.id.as_str()).as_bytes());
        }
        self.focus.format().write_end(block, (status != ReplyStatus::Completed).then(|| status.as_str()));
        self.is_over = true;
    }
}
