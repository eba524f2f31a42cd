//! Exports a range of the log as lines (`application/x-ndjson`), one event per line.
//!
//! The range ends at the last event that existed when the export began. One chunk is in memory at a time, and
//! the next is read only when the client has taken it. An error aborts the transfer, so that an incomplete
//! export cannot look complete. Erasing the conversation or revoking the caller's key also aborts it.

use std::io;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderName, HeaderValue, header};

use super::log_pages::{EventsRequest, check_branch};
use super::one_event::check_generation;
use crate::api::access::Principal;
use crate::api::error::ApiError;
use crate::api::scope::{Scope, StreamPermit};
use crate::api::transport::response_budget::StreamMemory;
use crate::api::wire::json_writer::Json;
use crate::api::wire::media_type;
use crate::api::wire::viewed::Viewer;
use crate::conversation::ConversationId;
use crate::formats::Format;
use crate::formats::view::View;
use crate::shards::{Consistency, EventPage, EventsQuery, ReadError, ReadOptions, Shards};

/// Events that are read in one batch.
const CHUNK_EVENTS: usize = 1_000;
/// Bytes of message bodies that are read in one batch (at least one event).
const CHUNK_BYTES: u64 = 256 << 10;
/// About how many bytes a line adds to its message.
const FIELDS_BYTES: usize = 128;

/// The version at which the exported conversation began. A client that saw a lower one saw an earlier
/// generation.
const FIRST_VERSION: HeaderName = HeaderName::from_static("fastpaca-first-version");

/// Responds with a range of events as lines.
pub(super) async fn lines(
    scope: &Scope,
    id: ConversationId,
    request: EventsRequest,
) -> Result<Response, ApiError> {
    let EventsRequest { mut query, format, options, found_at, links, .. } = request;
    let permit = StreamPermit::take(scope)?;
    let skips = query.skip_rewound || query.selection.is_some() || query.search.is_some();
    if let (true, Some(from_seq @ ..0)) = (skips, query.from_seq) {
        // Only a node that hosts the conversation can resolve a negative `from_seq` within the transcript.
        let oldest = EventsQuery {
            from_seq: Some(from_seq),
            skip_rewound: true,
            selection: query.selection,
            ..EventsQuery::only(u64::MAX)
        };
        let page = scope.shards().events(&id, oldest, options).await?.ok_or(ApiError::NotFound)?;
        query.from_seq = page.events.first().and_then(|event| i64::try_from(event.seq).ok());
    }
    query.limit = CHUNK_EVENTS;
    query.limit_bytes = CHUNK_BYTES;
    // Read before the response begins, so that errors can still be reported.
    let first = scope.shards().events(&id, query.clone(), options).await?.ok_or(ApiError::NotFound)?;
    check_generation(&first, found_at)?;
    check_branch(&query, &first)?;
    fix_range(&mut query, first.last_seq);
    let shards = scope.shards().clone();
    let version = first.version;
    let first_version = first.first_version;
    let mut export = Export {
        shards,
        viewer: scope.viewer(&id, links),
        id,
        query,
        format,
        caller: scope.principal.clone(),
        version,
        first_version,
        memory: scope.app.unsent.for_stream(),
        chunk: None,
        has_more: true,
        _permit: permit,
    };
    export.encode(first);
    let chunks = stream::try_unfold(export, async |mut export| {
        let chunk = export.next().await.map_err(|error| export.broken_off(&error))?;
        Ok::<_, io::Error>(chunk.map(|chunk| (chunk, export)))
    });
    let mut response = Response::new(Body::from_stream(chunks));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type::NDJSON));
    response.headers_mut().insert(FIRST_VERSION, first_version.into());
    Ok(response)
}

/// Makes a range absolute, so that events appended during the export do not move it.
fn fix_range(query: &mut EventsQuery, last_seq: u64) {
    query.to_seq = Some(query.to_seq.unwrap_or(last_seq).min(last_seq));
    if let Some(from @ ..0) = query.from_seq {
        let from = (last_seq + 1).saturating_sub(from.unsigned_abs());
        query.from_seq = i64::try_from(from).ok();
    }
}

struct Export {
    shards: Shards,
    id: ConversationId,
    query: EventsQuery,
    /// The provider's format in which the client wants the messages, as they were sent.
    format: Option<Format>,
    caller: Principal,
    viewer: Viewer,
    /// The version of the conversation when the first page was read.
    version: u64,
    /// The version at which the conversation began. It differs if the id is erased and created again.
    first_version: u64,
    memory: StreamMemory,
    /// Lines that were not handed out yet.
    chunk: Option<Bytes>,
    /// Whether events may follow the query's cursor.
    has_more: bool,
    _permit: StreamPermit,
}

impl Export {
    async fn next(&mut self) -> Result<Option<Bytes>, BrokenOff> {
        // A search may have found nothing in a page.
        while self.chunk.as_ref().is_none_or(Bytes::is_empty) && self.has_more {
            self.memory.ready().await;
            // The first read had the consistency that the client asked for. Any node that serves a later read
            // must have reached the same version, because missing events would look like the end of the
            // range.
            let local = ReadOptions { consistency: Consistency::Local, min_version: Some(self.version) };
            let page = self.shards.events(&self.id, self.query.clone(), local).await;
            let page = page.map_err(BrokenOff::Unreadable)?;
            self.encode(
                page.filter(|page| page.first_version == self.first_version).ok_or(BrokenOff::Erased)?,
            );
        }
        if self.caller.is_revoked() { Err(BrokenOff::Revoked) } else { Ok(self.chunk.take()) }
    }

    /// Makes the next chunk, and moves the cursor past the page. Does neither if there is no memory for it.
    fn encode(&mut self, page: EventPage) {
        let Some(last) = page.last_read() else {
            self.has_more = false;
            return;
        };
        let mut lines =
            Json::with_capacity(page.events.iter().map(|event| event.body.len() + FIELDS_BYTES).sum());
        for stored in &page.events {
            let Some(mut event) = self.viewer.event(stored) else { continue };
            // Other views hide parts, whose sizes the counts would reveal.
            if !stored.part_tokens.is_empty() && self.viewer.view == View::All && self.format.is_none() {
                let mut body = Json::with_capacity(stored.body.len());
                body.raw(&stored.body).part_tokens(&stored.part_tokens);
                event.body = body.finish().into();
            }
            match self.format {
                None => lines.event_on_one_line(&event),
                Some(format) => lines.event_as(&event, format),
            };
            lines.raw("\n");
        }
        self.chunk = self.memory.hold(lines.finish());
        if self.chunk.is_some() {
            self.query.cursor = Some(last);
            self.has_more = page.has_more;
        }
    }

    fn broken_off(&self, why: &BrokenOff) -> io::Error {
        let id = self.id.as_str();
        let seq = self.query.cursor;
        match why {
            BrokenOff::Unreadable(error) => {
                tracing::error!(event = "export_broken_off", conversation_id = id, seq, %error);
            }
            BrokenOff::Revoked => tracing::info!(event = "export_broken_off", error = "the key was revoked"),
            // The log must not name an erased conversation.
            BrokenOff::Erased => {
                tracing::info!(event = "export_broken_off", error = "the conversation was erased");
            }
        }
        io::Error::other("export broken off")
    }
}

/// Why an export ends before the end of its range.
enum BrokenOff {
    Unreadable(ReadError),
    Revoked,
    Erased,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relative_range_is_fixed_once() {
        let fixed = |from_seq, to_seq| {
            let mut query = EventsQuery { from_seq, to_seq, ..EventsQuery::default() };
            fix_range(&mut query, 10);
            (query.from_seq, query.to_seq)
        };
        assert_eq!(fixed(None, None), (None, Some(10)));
        assert_eq!(fixed(Some(-3), None), (Some(8), Some(10)));
        assert_eq!(fixed(Some(-30), Some(4)), (Some(0), Some(4)));
        assert_eq!(fixed(Some(3), Some(40)), (Some(3), Some(10)));
    }
}
