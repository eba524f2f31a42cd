//! Live streams: one source of frames, sent over a websocket or as server-sent events.
//!
//! Authentication, the limit on streams and the lookup of the conversation come before the upgrade, so that
//! their errors are plain HTTP responses.

mod replies;
mod source;
mod sse;
mod websocket;

use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, StatusCode, header};

use self::replies::Replies;
use self::source::{Cursor, Source};
use super::error::ApiError;
use super::extract::Id;
use super::frames::Wanted;
use super::openapi::{Kind, Operation, describe};
use super::replies::Lens;
use super::scope::{Scope, StreamPermit};
use super::wire::media_type;
use super::wire::query::{Query, whole_number};

pub(super) async fn open(
    State(scope): State<Scope>,
    Id(id): Id,
    request: Request,
) -> Result<Response, ApiError> {
    let head = request.map(drop);
    let transport = Transport::of(head.headers())?;
    let params = Query::new(head.uri().query());
    if params.text("include_messages")?.is_some() {
        return Err(ApiError::InvalidRequest("include_messages was removed: use includeEvents".into()));
    }
    let wanted =
        Wanted { events: params.flag("includeEvents", true)?, rewrites: params.flag("rewrites", false)? };
    let lens =
        params.flag("replies", false)?.then(|| Lens::new(scope.principal.view(), &params)).transpose()?;
    let from_query =
        Cursor { version: params.number("cursor", 0..=u64::MAX)?, history: params.text("history")? };
    // A client that reconnects automatically repeats the URL. How far it got is in the header.
    let cursor = match transport {
        Transport::Sse => resumed(head.headers(), from_query)?,
        Transport::WebSocket => from_query,
    };
    let asked = params.number("ping_seconds", 1..=u64::MAX)?.map_or(Duration::MAX, Duration::from_secs);
    let ping_every = scope.app.config.ping_interval.min(asked);
    let permit = StreamPermit::take(&scope)?;
    let replies = lens.map(|lens| Replies::new(&scope, id.clone(), lens)).transpose()?;
    let viewer = scope.viewer(&id, params.wants_links()?);
    let source = Source::open(&scope, id, cursor, viewer, wanted, replies).await?;
    match transport {
        // This response makes an `EventSource` stop reconnecting.
        Transport::Sse if source.is_spent() => Ok(StatusCode::NO_CONTENT.into_response()),
        Transport::Sse => {
            // Clients that name no history parse an event's `id` as a number, so the history is left out for
            // them.
            let history = cursor.history.map(|_| scope.app.history()).transpose()?;
            Ok(sse::respond(source, history, permit, &scope, ping_every))
        }
        Transport::WebSocket => websocket::respond(head, source, permit, &scope, ping_every),
    }
}

pub(super) fn open_doc() -> Operation {
    describe(
        "stream_conversation",
        "Replay and follow, by websocket or server-sent events",
    )
    .id()
    .query(
        "cursor",
        Kind::Number,
        "The last version that you have processed. 0: from the beginning. Omitted: from now on.",
    )
    .query(
        "history",
        Kind::Text,
        "The `Fastpaca-History` that `cursor` belongs to. After a restore, the stream then begins with `reset`. \
         Empty: the first frame names it.",
    )
    .query("replies", Kind::Flag, "Adds the frames `replies`, `chunks` and `reply_ended`. False by default.")
    .query(
        "rewrites",
        Kind::Flag,
        "Sends an edit or a switch as one `rewrite` frame, without the copied messages. False by \
             default.",
    )
    .query("as", Kind::OneOf(&["text"]), "With `replies`: only the text of each chunk, or `null`.")
    .query(
        "includeEvents",
        Kind::Flag,
        "`false` leaves out the frames of messages. `true` by default.",
    )
    .query("ping_seconds", Kind::Number, "Ping at least this often, to notice sooner that a node hangs.")
    .media()
    .query("token", Kind::Text, "A short-lived token, for browsers that can send no `Authorization` header.")
    .header("Last-Event-ID", "The same as `cursor`, for server-sent events. Takes precedence.")
    .empty(101, "Websocket frames follow.")
    .streams(200, media_type::EVENT_STREAM, "Frames as `data`. The `id` is the version, or `VERSION@HISTORY` with `history`.")
    .empty(204, "For server-sent events: the conversation is deleted, and the client has everything.")
    .fails(&[400, 404])
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    WebSocket,
    Sse,
}

impl Transport {
    fn of(headers: &HeaderMap) -> Result<Transport, ApiError> {
        let upgrade = headers.get(header::UPGRADE).and_then(|value| value.to_str().ok());
        if upgrade.is_some_and(|protocol| protocol.eq_ignore_ascii_case("websocket")) {
            Ok(Transport::WebSocket)
        } else if media_type::asks_for(headers, media_type::EVENT_STREAM) {
            Ok(Transport::Sse)
        } else {
            Err(ApiError::NotAcceptable("Connect by websocket, or send Accept: text/event-stream"))
        }
    }
}

/// The cursor of the query, updated by the header `Last-Event-ID`.
fn resumed<'a>(headers: &'a HeaderMap, from_query: Cursor<'a>) -> Result<Cursor<'a>, ApiError> {
    let Some(value) = headers.get("last-event-id") else { return Ok(from_query) };
    let text = value.to_str().unwrap_or("\u{fffd}").trim();
    // An `EventSource` sends an empty value if it has received no event yet.
    if text.is_empty() {
        return Ok(from_query);
    }
    let (version, history) = match text.split_once('@') {
        Some((version, history)) => (version, Some(history)),
        None => (text, from_query.history),
    };
    Ok(Cursor { version: Some(whole_number("Last-Event-ID", version, 0..=u64::MAX)?), history })
}
