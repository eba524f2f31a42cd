//! Reads or redacts one event, which is named by its seq or by the id that its client gave it.
//!
//! Ids are looked up by their digests. So an event is also found after it was redacted.

use std::collections::BTreeSet;

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use super::log_pages::{revision, unchanged, with_etag};
use super::queue;
use crate::api::app::access_log::Detail;
use crate::api::error::ApiError;
use crate::api::error::body::Range;
use crate::api::extract::{AcceptsJson, EventName, Id, Params, VersionInBody};
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::etag::ConditionalGet;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::response;
use crate::conversation::{Action, ConversationId, Outcome, QueueRejection};
use crate::formats::Format;
use crate::formats::redacted::{is_redacted, placeholder};
use crate::formats::view::View;
use crate::shards::{
    Consistency, EventPage, EventsQuery, ReadError, ReadOptions, StoredEvent, erasure_number,
};

/// The redaction of one message. Its erasure from the files has begun.
#[derive(Serialize, ToSchema)]
#[schema(as = ErasedWords)]
struct Redaction {
    /// The number of the erasure. `GET /v1/erasures/{erasure}` reports its progress.
    erasure: u64,
    /// The conversation's version.
    version: u64,
    /// The ranges of summaries that cover the message. They may still repeat its content.
    summaries: Vec<Range>,
}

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

/// Redacts an event with its copies, and the other texts that its message has had. By id, also every other
/// event with that id, and a queued message with it is withdrawn. Erasures of a conversation finish in order,
/// so the response names the last one.
pub(crate) async fn redact(
    State(scope): State<Scope>,
    name: EventName,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    VersionInBody(expected): VersionInBody,
) -> Result<Response, ApiError> {
    let Target { event, version, .. } = target(&scope, &id, name.clone(), ReadOptions::default()).await?;
    let first = conditions.propose(&scope, &id, expected, redaction(&event, version)?).await?;
    let Outcome::Redacted { mut index, mut version, mut summaries } = first else {
        return Err(ApiError::unexpected(first));
    };
    // Withdraw before searching the log, so that no queued message joins the log unnoticed.
    let is_still_queued = match &name {
        EventName::Id(event_id) => queue::withdraw_by_id(&scope, &id, event_id, &mut version).await?,
        EventName::Seq(_) => false,
    };
    // From now on `replace` adds no copy, so this finds all of them.
    let (others, searched) = others(&scope, &id, &name, event.seq, version).await?;
    for seq in others {
        let copy = target(&scope, &id, EventName::Seq(seq), ReadOptions::default()).await?;
        if !copy.is_lost && is_redacted(&copy.event.body) {
            continue;
        }
        match scope.shards().propose(&id, redaction(&copy.event, version)?).await? {
            Outcome::Redacted { index: at, version: now, summaries: covering } => {
                index = at;
                version = now;
                summaries.extend(covering);
            }
            other => return Err(ApiError::unexpected(other)),
        }
    }
    searched?;
    if is_still_queued {
        return Err(ApiError::Queue(QueueRejection::IdTaken));
    }
    summaries.sort_unstable();
    summaries.dedup();
    let summaries = summaries.into_iter().map(Range::from).collect();
    let accepted = Redaction { erasure: erasure_number(&id, index), version, summaries };
    Ok(Detail::Erasure(accepted.erasure).on(response::json(StatusCode::ACCEPTED, &accepted)))
}

/// An event that is to be redacted.
struct Target {
    event: StoredEvent,
    /// The version at which it was read.
    version: u64,
    /// Whether the message is lost. `event` then has a placeholder as its body, but must still be redacted,
    /// or a repair would restore the content.
    is_lost: bool,
}

async fn target(
    scope: &Scope,
    id: &ConversationId,
    name: EventName,
    options: ReadOptions,
) -> Result<Target, ApiError> {
    let read = named(scope, id, name.clone(), options, false).await;
    let is_lost = matches!(read, Err(ApiError::Lost(_)));
    let as_placeholder = |seq| EventsQuery { as_placeholders: true, ..EventsQuery::only(seq) };
    let (event, version) =
        if is_lost { read_named(scope, id, name, options, as_placeholder).await? } else { read? };
    Ok(Target { event, version, is_lost })
}

/// Builds the command that redacts an event, which was read at `version`. The placeholder is created here, so
/// that replicas need not read the original message.
fn redaction(StoredEvent { seq, body, .. }: &StoredEvent, version: u64) -> Result<Action, ApiError> {
    let placeholder = std::str::from_utf8(body).ok().and_then(placeholder);
    let placeholder = placeholder.ok_or_else(|| ApiError::Internal(format!("event {seq} cannot be read")))?;
    Ok(Action::Redact { seq: *seq, placeholder, at_version: Some(version) })
}

/// Finds the other events that must be redacted along with `seq`, at `version` or later. Also returns whether
/// the whole log could be searched: if the archive is down, the events that were found must still be
/// redacted.
async fn others(
    scope: &Scope,
    id: &ConversationId,
    name: &EventName,
    seq: u64,
    version: u64,
) -> Result<(BTreeSet<u64>, Result<(), ReadError>), ApiError> {
    let query = EventsQuery { with_other_texts: true, as_placeholders: true, ..EventsQuery::only(seq) };
    let page = scope.events(id, query, at_least(version)).await?;
    let mut others = BTreeSet::from_iter(page.events.into_iter().flat_map(|event| event.other_texts));
    let mut searched = Ok(());
    if let EventName::Id(event_id) = name {
        let shards = scope.shards();
        searched = shards.find_all_events(id, event_id).await.map(|all| others.extend(all));
        if searched.is_err()
            && let Some(found) = shards.find_event(id, event_id, at_least(version)).await?
        {
            others.extend(found.earlier.into_iter().chain(found.seq));
        }
    }
    others.remove(&seq);
    Ok((others, searched))
}

/// Reads from any replica that has this version.
pub(super) fn at_least(version: u64) -> ReadOptions {
    ReadOptions { consistency: Consistency::Local, min_version: Some(version) }
}

pub(crate) fn redact_doc() -> Operation {
    describe("erase_event", "Redact one event; it keeps its seq")
        .id()
        .seq()
        .if_version()
        .guarded()
        .responds(202, "The message's content can no longer be read.", body::<Redaction>())
        .may_be_trimmed()
        .fails(&[400, 404, 409])
}

/// The event with this name, and the version at which it was read.
pub(super) async fn named(
    scope: &Scope,
    id: &ConversationId,
    name: EventName,
    options: ReadOptions,
    with_versions: bool,
) -> Result<(StoredEvent, u64), ApiError> {
    read_named(scope, id, name, options, |seq| EventsQuery { with_versions, ..EventsQuery::only(seq) }).await
}

/// Reads the named event with the query that `query_for` builds from its seq. Also returns the version at
/// which it was read.
async fn read_named(
    scope: &Scope,
    id: &ConversationId,
    name: EventName,
    options: ReadOptions,
    query_for: impl FnOnce(u64) -> EventsQuery,
) -> Result<(StoredEvent, u64), ApiError> {
    let (seq, found_at, options) = match name {
        EventName::Seq(seq) => (Some(seq), None, options),
        EventName::Id(event_id) => {
            let (seq, options) = find(scope, id, &event_id, options).await?;
            (seq, options.min_version, options)
        }
    };
    let query = query_for(seq.ok_or(ApiError::NoSuchEvent)?);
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
