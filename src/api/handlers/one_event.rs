//! Reads one event, which is named by its seq or by the id that its client gave it.
//!
//! Ids are looked up by their digests. So an event is also found after it was redacted.

use axum::extract::State;
use axum::response::Response;

use super::log_pages::{revision, unchanged, with_etag};
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, EventName, Id, Params};
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::scope::Scope;
use crate::api::wire::etag::ConditionalGet;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::response;
use crate::conversation::ConversationId;
use crate::formats::Format;
use crate::formats::view::View;
use crate::shards::{EventPage, EventsQuery, ReadOptions, StoredEvent, at_least};

pub(crate) async fn read(
    State(scope): State<Scope>,
    name: EventName,
    Id(id): Id,
    _: AcceptsJson,
    Params(EventRequest { format, options, with_versions, links }): Params<EventRequest>,
    cached: ConditionalGet,
) -> Result<Response, ApiError> {
    if let Some(unchanged) = unchanged(&scope, &id, options, &cached).await? {
        return Ok(unchanged);
    }
    let (event, version) = named(&scope, &id, name, options, with_versions).await?;
    let event = scope.viewer(&id, links).event(&event).ok_or(ApiError::NoSuchEvent)?;
    Ok(with_etag(&cached, response::event(format, &event), revision(&scope, &id, version).await))
}

pub(crate) fn read_doc() -> Operation {
    describe("read_event", "Read one event")
        .id()
        .seq()
        .in_format()
        .for_chats()
        .freshness()
        .conditional()
        .responds(200, "The message.", body::<schema::Message>())
        .may_be_trimmed()
        .fails(&[400, 404])
}

/// The event with this name, and the version at which it was read.
pub(super) async fn named(
    scope: &Scope,
    id: &ConversationId,
    name: EventName,
    options: ReadOptions,
    with_versions: bool,
) -> Result<(StoredEvent, u64), ApiError> {
    let (seq, found_at, options) = match name {
        EventName::Seq(seq) => (Some(seq), None, options),
        EventName::Id(event_id) => {
            let (seq, options) = find(scope, id, &event_id, options).await?;
            (seq, options.min_version, options)
        }
    };
    let query = EventsQuery { with_versions, ..EventsQuery::only(seq.ok_or(ApiError::NoSuchEvent)?) };
    let page = scope.events(id, query, options).await?;
    check_generation(&page, found_at)?;
    let event = page.events.into_iter().next().ok_or(ApiError::NoSuchEvent)?;
    Ok((event, page.version))
}

/// The parameters of a request for one event.
pub(crate) struct EventRequest {
    format: Option<Format>,
    options: ReadOptions,
    with_versions: bool,
    links: bool,
}

impl FromQuery for EventRequest {
    fn from_query(params: &Query<'_>) -> Result<EventRequest, ApiError> {
        let with_versions = params.flag("versions", false)?;
        let links = params.wants_links()?;
        Ok(EventRequest {
            format: params.format()?,
            options: ReadOptions::from_query(params)?,
            with_versions,
            links,
        })
    }
}

/// Finds the newest event with this id. Returns its seq, if any, and read options that make the next read at
/// least as fresh as this lookup.
pub(super) async fn find(
    scope: &Scope,
    id: &ConversationId,
    event_id: &str,
    options: ReadOptions,
) -> Result<(Option<u64>, ReadOptions), ApiError> {
    let is_shared = scope.principal.shared_version().is_some();
    let options = if is_shared { ReadOptions::default() } else { options };
    let found = scope.shards().find_event(id, event_id, options).await?.ok_or(ApiError::NotFound)?;
    let as_fresh = at_least(found.version);
    if scope.principal.view() == View::All && !is_shared {
        return Ok((found.seq, as_fresh));
    }
    // Check that the caller may see the event. Otherwise a cursor would confirm a guess at a hidden event's
    // id.
    let mut seq = found.seq;
    if is_shared {
        // The shared version may have an older event with this id.
        let last_seq = scope.events(id, EventsQuery::only(0), as_fresh).await?.last_seq;
        seq = found.earlier.into_iter().chain(seq).rfind(|seq| *seq <= last_seq);
    }
    let Some(seq) = seq else { return Ok((None, as_fresh)) };
    let page = scope.events(id, EventsQuery::only(seq), as_fresh).await?;
    let viewer = scope.viewer(id, false);
    Ok((page.events.iter().find_map(|event| Some(viewer.event(event)?.seq)), as_fresh))
}

/// Fails if the conversation was erased after an event was found in it, at version `found_at`. Its id may
/// have a new generation, in which another event has the same seq.
pub(super) fn check_generation(page: &EventPage, found_at: Option<u64>) -> Result<(), ApiError> {
    match found_at {
        Some(version) if !page.was_at(version) => Err(ApiError::NoSuchEvent),
        _ => Ok(()),
    }
}
