//! Reads the log: pages forwards and backwards, and long polls. An export is in `export`, a single event in
//! `one_event`.

use std::time::Duration;

use axum::extract::{FromRequestParts, Request, State};
use axum::response::Response;
use http::HeaderName;
use http::request::Parts as Head;
use tokio::time::timeout;

use super::{export, one_event};
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, Params};
use crate::api::openapi::{Kind, Operation, body, describe, schema};
use crate::api::scope::{Scope, StreamPermit};
use crate::api::transport::admission::hold_until_sent;
use crate::api::wire::etag::ConditionalGet;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::{media_type, response};
use crate::conversation::{ConversationId, Revision, Status};
use crate::formats::Format;
use crate::shards::{Consistency, EventPage, EventsQuery, ReadOptions, Selection, Shards, Watcher};

/// Events per page: by default, and at most.
const PAGE_DEFAULT: usize = 100;
pub(super) const PAGE_MAX: usize = 1_000;
/// Bytes of message bodies on a page. A page that reaches this limit ends early, with `has_more`.
pub(super) const PAGE_BYTES_MAX: u64 = 8 << 20;
/// The upper bound for the bytes of stored messages on a page with `media=link`.
const LINKED_PAGE_BYTES_MAX: u64 = 32 << 20;
/// The longest wait of a long poll.
const WAIT_SECONDS_MAX: u64 = 60;
/// The conversation's version when a page was read. With it, a client needs no second read to pass `since`.
const VERSION: HeaderName = HeaderName::from_static("fastpaca-conversation-version");
const INCLUDE_REWOUND: &str =
    "Whether to return rewound messages, and count them for `limit`. True by default.";

pub(crate) async fn read(
    State(scope): State<Scope>,
    Id(id): Id,
    request: EventsRequest,
    form: EventsForm,
    cached: ConditionalGet,
) -> Result<Response, ApiError> {
    let mut request = request.resolve_id(&scope, &id).await?;
    scope.confine(&id, &mut request.query, &mut request.options).await?;
    if let Some(search) = &mut request.query.search {
        search.searcher = scope.principal.searcher(&id);
    }
    match (form, request.wait) {
        (EventsForm::Lines, _) => export::lines(&scope, id, request).await,
        (EventsForm::Page, Some(wait)) => poll(&scope, &id, request, wait, &cached).await,
        (EventsForm::Page, None) => page(&scope, &id, request, &cached).await,
    }
}

pub(crate) fn read_doc() -> Operation {
    let page = "A page. The header `Fastpaca-Conversation-Version` is the version at which it was read.";
    let lines = "The whole range, as lines of JSON. The header `Fastpaca-First-Version` is the version at \
                 which the conversation began.";
    describe("read_events", "Read the log by range or cursor; long poll; export")
        .id()
        .query(
            "from_seq",
            Kind::Integer,
            "The first seq to return, 1 by default. `-100` returns the last 100 messages.",
        )
        .query("to_seq", Kind::Number, "The last seq to return. The default is the newest.")
        .query(
            "cursor",
            Kind::Number,
            "Only messages after this seq, or before it in descending order. In ascending order, it excludes \
             `from_seq`.",
        )
        .query(
            "history",
            Kind::Text,
            "The `Fastpaca-History` that the cursor belongs to. After a restore, the response is then the first \
             page, with `reset`.",
        )
        .query("order", Kind::OneOf(&["asc", "desc"]), "Oldest first (`asc`, the default), or newest first.")
        .limit()
        .query("include_taken_back", Kind::Flag, INCLUDE_REWOUND)
        .query(
            "wait",
            Kind::Within(0, 60),
            "How many seconds to wait for a message if there is none yet. Needs `cursor` and `order=asc`.",
        )
        .query("id", Kind::Text, "Only the message with this id, which the client gave it.")
        .query("after", Kind::Text, "Like `cursor`, but names the message by the ID that the client gave it.")
        .query("copy", Kind::Flag, "In lines of JSON, adds the `part_tokens` that an exact copy needs.")
        .query("branch", Kind::Number, "Reads only the branch that contains the message with this seq.")
        .search()
        .in_format()
        .for_chats()
        .freshness()
        .conditional()
        .responds(200, page, body::<schema::EventPage>())
        .streams(200, media_type::NDJSON, lines)
        .may_be_trimmed()
        .fails(&[400, 404])
}

/// Whether a request for events is a long poll.
pub(crate) fn waits(request: &Request) -> bool {
    form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()).any(|(key, _)| key == "wait")
}

async fn page(
    scope: &Scope,
    id: &ConversationId,
    request: EventsRequest,
    cached: &ConditionalGet,
) -> Result<Response, ApiError> {
    let EventsRequest { mut query, format, options, found_at, links, is_reset, .. } = request;
    if !is_reset && let Some(unchanged) = unchanged(scope, id, options, cached).await? {
        return Ok(unchanged);
    }
    let (page, is_past_the_end) = first_page(scope.shards(), id, &mut query, options).await?;
    let reset = is_reset || is_past_the_end;
    one_event::check_generation(&page, found_at)?;
    let response =
        response::event_page(&scope.viewer(id, links), format, &page, next_cursor(&query, &page), reset);
    let response = with_version(scope, response, &page);
    Ok(with_etag(cached, response, revision(scope, id, page.version).await))
}

/// Reads the requested page. If the cursor is from an earlier generation of the conversation, the client
/// knows none of the current events, so this returns the first page and `true`.
///
/// Only a cursor past the end of the log is recognised as outdated. Any other cursor may be current.
async fn first_page(
    shards: &Shards,
    id: &ConversationId,
    query: &mut EventsQuery,
    options: ReadOptions,
) -> Result<(EventPage, bool), ApiError> {
    let page = shards.events(id, query.clone(), options).await?.ok_or(ApiError::NotFound)?;
    check_branch(query, &page)?;
    let is_past_the_end = |page: &EventPage| {
        query.cursor.is_some_and(|cursor| page.first_version > 0 && cursor > page.last_seq)
    };
    if query.descending || query.selection.is_some() || !is_past_the_end(&page) {
        return Ok((page, false));
    }
    // On a lagging replica, a valid cursor is also past the end. So confirm with a linearizable read.
    let from_first = EventsQuery { cursor: Some(0), ..query.clone() };
    match shards.events(id, from_first.clone(), ReadOptions::default()).await {
        Ok(Some(first)) if is_past_the_end(&first) => {
            *query = from_first;
            Ok((first, true))
        }
        // If there is no leader, a later request detects the outdated cursor.
        _ => Ok((page, false)),
    }
}

/// Fails if the query is for the branch through an event that does not exist.
pub(super) fn check_branch(query: &EventsQuery, page: &EventPage) -> Result<(), ApiError> {
    match query.selection {
        Some(Selection::Branch(seq)) if !(1..=page.last_seq).contains(&seq) => Err(ApiError::NoSuchEvent),
        _ => Ok(()),
    }
}

/// Long-polls for the page after a cursor. If the page is empty, waits until an event arrives, the
/// conversation is deleted, or the time is up.
async fn poll(
    scope: &Scope,
    id: &ConversationId,
    request: EventsRequest,
    wait: Duration,
    cached: &ConditionalGet,
) -> Result<Response, ApiError> {
    let EventsRequest { mut query, format, options, found_at, links, is_reset, .. } = request;
    let permit = StreamPermit::take(scope)?;
    let shards = scope.shards();
    // Watch before the first read: a replica on this node may get entries late until it reports that somebody
    // follows a conversation.
    let watcher = shards.watch(id)?;
    let (first, is_past_the_end) = first_page(shards, id, &mut query, options).await?;
    let reset = is_reset || is_past_the_end;
    one_event::check_generation(&first, found_at)?;
    let page = if is_awaited(&first) && !reset {
        let later = tokio::select! {
            later = timeout(wait, arrival(shards, watcher, id, &query, &first)) => later.ok(),
            () = scope.app.closing.cancelled() => None,
        };
        later.transpose()?.unwrap_or(first)
    } else {
        first
    };
    let revision = revision(scope, id, page.version).await;
    if let Some(revision) = revision.filter(|revision| !is_reset && cached.has(*revision)) {
        return Ok(cached.not_modified(revision));
    }
    let response =
        response::event_page(&scope.viewer(id, links), format, &page, next_cursor(&query, &page), reset);
    let response = with_version(scope, response, &page);
    Ok(hold_until_sent(with_etag(cached, response, revision), permit))
}

/// Whether a poll that finds this page has something to wait for.
fn is_awaited(page: &EventPage) -> bool {
    page.events.is_empty() && page.status == Status::Active
}

/// Waits for the first page that ends the poll, once this node can read it. Fails if the conversation is
/// erased meanwhile, even if its id has a new generation by then.
async fn arrival(
    shards: &Shards,
    mut watcher: Watcher,
    id: &ConversationId,
    query: &EventsQuery,
    first: &EventPage,
) -> Result<EventPage, ApiError> {
    let mut seen = first.version;
    loop {
        watcher.beyond(seen).await;
        // This read may go to another node, which must not return an older version.
        let local = ReadOptions { consistency: Consistency::Local, min_version: Some(seen) };
        let page = shards.events(id, query.clone(), local).await?;
        let page = page.filter(|page| page.first_version == first.first_version).ok_or(ApiError::NotFound)?;
        if !is_awaited(&page) {
            return Ok(page);
        }
        seen = page.version;
    }
}

pub(crate) async fn tail(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(request): Params<TailRequest>,
    cached: ConditionalGet,
) -> Result<Response, ApiError> {
    let TailRequest { offset, limit, skip_rewound, with_versions, links, format, options } = request;
    if let Some(unchanged) = unchanged(&scope, &id, options, &cached).await? {
        return Ok(unchanged);
    }
    let query = EventsQuery {
        tail_offset: Some(offset),
        skip_rewound,
        with_versions,
        limit,
        limit_bytes: page_bytes(&scope, links),
        ..EventsQuery::default()
    };
    let page = scope.events(&id, query, options).await?;
    // Older hosts, which never skip events, only report whether the page was cut short.
    let is_older_left = if skip_rewound || scope.principal.shared_version().is_some() {
        page.has_more
    } else {
        page.events.first().is_some_and(|event| event.seq > 1)
    };
    let next_offset = is_older_left.then_some(offset.saturating_add(page.events.len() as u64));
    let response = response::event_tail(&scope.viewer(&id, links), format, &page, next_offset);
    Ok(with_etag(&cached, response, revision(&scope, &id, page.version).await))
}

pub(crate) fn tail_doc() -> Operation {
    describe("tail_events", "Read pages from the newest backwards, each in order")
        .id()
        .query("offset", Kind::Number, "How many of the newest messages to skip. 0 by default.")
        .limit()
        .query("include_taken_back", Kind::Flag, INCLUDE_REWOUND)
        .in_format()
        .for_chats()
        .freshness()
        .conditional()
        .responds(200, "A page. It is empty if all messages are skipped.", body::<schema::EventTail>())
        .may_be_trimmed()
        .fails(&[400, 404])
}

/// The form in which a client wants events.
pub(crate) enum EventsForm {
    Page,
    /// The whole range, one event a line.
    Lines,
}

impl FromRequestParts<Scope> for EventsForm {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, _: &Scope) -> Result<EventsForm, ApiError> {
        if media_type::prefers(&head.headers, media_type::NDJSON) {
            return Ok(EventsForm::Lines);
        }
        media_type::check_accepts_json(&head.headers).map(|()| EventsForm::Page)
    }
}

/// An event that the client names by the id that it gave it.
enum Named {
    /// `id=`: only this event is returned.
    Only(String),
    /// `after=`: this event is the cursor.
    Cursor(String),
}

impl Named {
    fn from_query(params: &Query<'_>) -> Result<Option<Named>, ApiError> {
        let (name, others, named): (_, &[&str], _) = match (params.text("id")?, params.text("after")?) {
            (Some(id), _) => {
                ("id", &["after", "cursor", "from_seq", "to_seq", "wait"], Named::Only(id.to_owned()))
            }
            (None, Some(id)) => ("after", &["cursor"], Named::Cursor(id.to_owned())),
            (None, None) => return Ok(None),
        };
        for other in others {
            if params.text(other)?.is_some() {
                return Err(ApiError::InvalidRequest(format!("{name} and {other} exclude each other")));
            }
        }
        Ok(Some(named))
    }
}

/// The parameters of a request for events.
pub(crate) struct EventsRequest {
    pub(super) query: EventsQuery,
    /// An event that the request names by id. Once looked up, its seq becomes the query's range or cursor.
    named: Option<Named>,
    /// The conversation version at which the named event was looked up.
    pub(super) found_at: Option<u64>,
    pub(super) format: Option<Format>,
    pub(super) links: bool,
    pub(super) options: ReadOptions,
    wait: Option<Duration>,
    /// The client's cursor was of another history, and has been dropped.
    is_reset: bool,
}

impl FromRequestParts<Scope> for EventsRequest {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, scope: &Scope) -> Result<EventsRequest, ApiError> {
        let params = &Query::new(head.uri.query());
        let search = params.search(scope.principal.view())?.map(Box::new);
        let links = params.wants_links()?;
        let branch = params.number("branch", 0..=u64::MAX)?.map(Selection::Branch);
        let searched = params.searched_versions()?.filter(|_| search.is_some());
        if branch.is_some() && searched.is_some() {
            return Err(ApiError::InvalidRequest("branch and q_versions=all exclude each other".into()));
        }
        let mut query = EventsQuery {
            from_seq: params.number("from_seq", i64::MIN..=i64::MAX)?,
            to_seq: params.number("to_seq", 0..=u64::MAX)?,
            cursor: params.number("cursor", 0..=u64::MAX)?,
            // A long poll follows the log, so it gets the copies too.
            cursor_follows_copies: params.text("wait")?.is_none(),
            descending: params
                .choice("order", &[("asc", false), ("desc", true)])?
                .unwrap_or(search.is_some()),
            tail_offset: None,
            skip_rewound: skips_rewound(params)?,
            with_part_tokens: params.is_for_copy()?,
            limit: params.number("limit", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT),
            limit_bytes: page_bytes(scope, links),
            selection: branch.or(searched),
            with_versions: params.flag("versions", false)?,
            only_originals: false,
            with_closed_calls: false,
            with_other_texts: false,
            as_placeholders: false,
            search,
        };
        let wait = params.number("wait", 0..=WAIT_SECONDS_MAX)?.map(Duration::from_secs);
        let mut named = Named::from_query(params)?;
        let cursor = match &named {
            Some(Named::Cursor(_)) => Some("after"),
            _ => query.cursor.map(|_| "cursor"),
        };
        let ascending = !query.descending;
        if let (true, Some(cursor), Some(_)) = (ascending, cursor, query.from_seq) {
            let message = format!("{cursor} and from_seq exclude each other with order=asc");
            return Err(ApiError::InvalidRequest(message));
        }
        if wait.is_some() && scope.principal.shared_version().is_some() {
            return Err(ApiError::Forbidden("A share token sees no later messages"));
        }
        if wait.is_some() && (query.selection.is_some() || query.search.is_some()) {
            return Err(ApiError::InvalidRequest("wait excludes branch and q".into()));
        }
        if wait.is_some() && (cursor.is_none() || !ascending) {
            return Err(ApiError::InvalidRequest("wait needs a cursor and order=asc".into()));
        }
        let format = params.format()?;
        let options = ReadOptions::from_query(params)?;
        let is_reset = match params.text("history")? {
            Some(history) => cursor.is_some() && scope.app.history()?.replaces(history),
            None => false,
        };
        if is_reset {
            named = None;
            query.cursor = ascending.then_some(0);
        }
        Ok(EventsRequest { query, named, found_at: None, format, links, options, wait, is_reset })
    }
}

impl EventsRequest {
    /// Looks up the event that the request names, and asks for seqs instead.
    async fn resolve_id(mut self, scope: &Scope, id: &ConversationId) -> Result<EventsRequest, ApiError> {
        let Some(named) = self.named.take() else { return Ok(self) };
        let (Named::Only(event_id) | Named::Cursor(event_id)) = &named;
        let (seq, options) = one_event::find(scope, id, event_id, self.options).await?;
        self.options = options;
        self.found_at = options.min_version;
        match named {
            // No event has the seq 0, so the page is empty if none was found.
            Named::Only(_) => {
                let EventsQuery { from_seq, to_seq, .. } = EventsQuery::only(seq.unwrap_or(0));
                self.query.from_seq = from_seq;
                self.query.to_seq = to_seq;
            }
            Named::Cursor(_) => self.query.cursor = Some(seq.ok_or(ApiError::NoSuchEvent)?),
        }
        Ok(self)
    }
}

/// The parameters of a request for the end of the log.
pub(crate) struct TailRequest {
    offset: u64,
    limit: usize,
    skip_rewound: bool,
    with_versions: bool,
    links: bool,
    format: Option<Format>,
    options: ReadOptions,
}

impl FromQuery for TailRequest {
    fn from_query(params: &Query<'_>) -> Result<TailRequest, ApiError> {
        Ok(TailRequest {
            offset: params.number("offset", 0..=u64::MAX)?.unwrap_or(0),
            limit: params.number("limit", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT),
            skip_rewound: skips_rewound(params)?,
            with_versions: params.flag("versions", false)?,
            links: params.wants_links()?,
            format: params.format()?,
            options: ReadOptions::from_query(params)?,
        })
    }
}

/// Returns the limit for the bytes of stored messages on a page. It is higher with `links`, because files
/// that become links do not enlarge the response.
fn page_bytes(scope: &Scope, links: bool) -> u64 {
    // The page may come from another node, which sends it with the files, so the limit between nodes applies.
    if links {
        scope.shards().window_bytes_max().saturating_sub(1 << 20).clamp(PAGE_BYTES_MAX, LINKED_PAGE_BYTES_MAX)
    } else {
        PAGE_BYTES_MAX
    }
}

fn skips_rewound(params: &Query<'_>) -> Result<bool, ApiError> {
    Ok(!params.flag("include_taken_back", true)?)
}

/// Returns the next cursor: the last event that was read or, for an empty page, the position where the page
/// would have begun.
fn next_cursor(query: &EventsQuery, page: &EventPage) -> Option<u64> {
    let last_read = page.last_read().or(query.cursor);
    last_read.or(match (query.descending, query.from_seq) {
        (true, _) => None,
        (false, Some(back)) if back < 0 => Some(page.last_seq.saturating_sub(back.unsigned_abs())),
        (false, from) => Some(from.map_or(0, |from| from.unsigned_abs().saturating_sub(1))),
    })
}

/// `304` for a client that already has the response. Only the version is looked up for this.
pub(super) async fn unchanged(
    scope: &Scope,
    id: &ConversationId,
    options: ReadOptions,
    cached: &ConditionalGet,
) -> Result<Option<Response>, ApiError> {
    if !cached.is_conditional() {
        return Ok(None);
    }
    let description = scope.shards().describe(id, options).await?.ok_or(ApiError::NotFound)?;
    let revision = Revision::from(&description);
    Ok(cached.has(revision).then(|| cached.not_modified(revision)))
}

/// Returns the conversation's revision at `version`, which was just read. `None` if the conversation has
/// changed since, because the newer ETag would later mark this stale page as current.
pub(super) async fn revision(scope: &Scope, id: &ConversationId, version: u64) -> Option<Revision> {
    let options = ReadOptions { consistency: Consistency::Local, min_version: Some(version) };
    let described = scope.shards().describe(id, options).await.ok()??;
    Some(Revision::from(&described)).filter(|revision| revision.version == version)
}

/// Adds the page's version, except for a share token, which must not learn of later changes.
fn with_version(scope: &Scope, mut response: Response, page: &EventPage) -> Response {
    if scope.principal.shared_version().is_none() {
        response.headers_mut().insert(VERSION, page.version.into());
    }
    response
}

/// Adds the ETag of the conversation as it was when the page was read, if that is known.
pub(super) fn with_etag(cached: &ConditionalGet, response: Response, revision: Option<Revision>) -> Response {
    match revision {
        Some(revision) => cached.with_etag(response, revision),
        None => response,
    }
}
