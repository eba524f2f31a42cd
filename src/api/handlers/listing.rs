//! Lists and searches conversations, and waits for a list to change. A caller with a prefix sees only the
//! conversations with that prefix.

use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use tokio::time::{Instant, sleep_until};

use crate::api::error::ApiError;
use crate::api::extract::AcceptsJson;
use crate::api::openapi::{Kind, Operation, body, describe, schema};
use crate::api::scope::{Scope, StreamPermit};
use crate::api::transport::admission::hold_until_sent;
use crate::api::wire::etag::ListingEtag;
use crate::api::wire::json_writer::Json;
use crate::api::wire::query::{FromQuery, Query, Wait};
use crate::api::wire::{cursor, names, response};
use crate::conversation::{QueueState, Status};
use crate::shards::{ListOrder, ListPage, ListQuery, ReadOptions, Resume, SearchPage, SearchQuery};

/// Conversations per page of a listing: by default, and at most.
const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;

pub(crate) async fn list(
    State(scope): State<Scope>,
    _: AcceptsJson,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let params = Query::new(uri.query());
    let search = params.search(scope.principal.view())?;
    let selection = params.searched_versions()?;
    let (mut query, resume) = parse(&scope, &params, search.is_some())?;
    if let Some(visible) = scope.principal.visible_metadata()
        && !query.metadata.iter().chain(&query.not_metadata).all(|(key, _)| visible.contains(key))
    {
        return Err(ApiError::Forbidden("The token may filter only by the metadata keys that it sees"));
    }
    let Wait(wait) = Wait::from_query(&params)?;
    // A token lists only its own user's conversations, whatever its filters are.
    if let Some(name) = names::unknown_parameter(uri.query()).filter(|_| !scope.principal.is_token()) {
        return Err(unknown_filter(&name));
    }
    if let Some(wait) = wait {
        if search.is_some() || query.cursor.is_some() {
            return Err(ApiError::InvalidRequest("wait cannot be combined with q or cursor".into()));
        }
        // Boxed, so that the long poll does not enlarge the future of other listings.
        return Box::pin(poll(&scope, query, wait, &headers)).await;
    }
    let Some(mut search) = search else { return Page::read(&scope, query).await?.respond(&scope, &headers) };
    if !confine(&scope, &mut query) {
        return respond(&scope, &ListPage::default());
    }
    search.searcher = scope.principal.searcher((&query.prefix, &query.metadata));
    let order = query.order;
    let metadata_keys = scope.principal.visible_metadata().map(<[String]>::to_vec);
    let page = scope
        .app
        .shards
        .search(&SearchQuery { list: query, search, selection, metadata_keys, resume })
        .await?;
    respond_with_hits(&scope, order, page)
}

fn unknown_filter(name: &str) -> ApiError {
    let key = match name {
        "metadata" => "KEY",
        _ => name.strip_prefix("metadata_").unwrap_or(name),
    };
    ApiError::InvalidRequest(format!(
        "A listing has no parameter {name:?}. To filter by metadata, write metadata.{key}=VALUE. Other \
         parameters are prefix, status, queue, q, order, limit, cursor and wait"
    ))
}

/// Narrows a query to the caller's prefix. Returns false if the query asks for IDs outside that prefix.
fn confine(scope: &Scope, query: &mut ListQuery) -> bool {
    let Some(own) = scope.principal.prefix() else { return true };
    let requested = query.prefix.get_or_insert_default();
    if own.starts_with(requested.as_str()) {
        own.clone_into(requested);
    }
    requested.starts_with(own)
}

/// Responds with the page once it differs from the client's. Responds with `304` if the wait times out or the
/// node shuts down.
async fn poll(
    scope: &Scope,
    query: ListQuery,
    wait: Duration,
    headers: &HeaderMap,
) -> Result<Response, ApiError> {
    let has_empty_page = Page::of(scope, &ListPage::default()).etag().is_known(headers);
    let Some(mut watcher) = scope.app.shards.watch_list(&query, has_empty_page)? else {
        let message = "wait needs the filter queue, or metadata.KEY with a key in FASTPACA_INDEXED_METADATA";
        return Err(ApiError::InvalidRequest(message.into()));
    };
    let permit = StreamPermit::take(scope)?;
    let deadline = Instant::now() + wait;
    let read = || async { Page::read(scope, query.clone()).await?.respond(scope, headers) };
    let mut response = read().await?;
    while response.status() == StatusCode::NOT_MODIFIED {
        let read_again = async {
            watcher.next_read().await;
            read().await
        };
        tokio::select! {
            newer = read_again => response = newer?,
            () = sleep_until(deadline) => break,
            () = scope.app.closing.cancelled() => break,
        }
    }
    // A browser would add the ETag of a cached response to a page's first request, which would then wait.
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(hold_until_sent(response, permit))
}

/// A page of a listing, as the caller sees it.
struct Page {
    /// The response's body, up to the end of the rows.
    rows: Json,
    order: ListOrder,
    next_cursor: Option<String>,
}

impl Page {
    async fn read(scope: &Scope, mut query: ListQuery) -> Result<Page, ApiError> {
        if !confine(scope, &mut query) {
            return Ok(Page::of(scope, &ListPage::default()));
        }
        Ok(Page::of(scope, &scope.app.shards.list(query).await?))
    }

    fn of(scope: &Scope, page: &ListPage) -> Page {
        let ListPage { order, conversations, next_cursor } = page;
        let rows = conversations.iter().map(|(id, description)| (id, description, None));
        let (rows, count) = response::listing(&scope.principal, rows);
        let cut_after = if count < conversations.len() { conversations[..count].last() } else { None };
        let next = cut_after.map(|(id, last)| order.position_of(id, last)).or(next_cursor.clone());
        Page { rows, order: *order, next_cursor: next.map(|position| cursor::after(*order, &position)) }
    }

    fn etag(&self) -> ListingEtag {
        ListingEtag::of(self.rows.as_bytes(), self.next_cursor.is_some())
    }

    /// Responds with the page and its ETag, or with `304` if the request names that ETag.
    fn respond(self, scope: &Scope, request: &HeaderMap) -> Result<Response, ApiError> {
        let etag = self.etag();
        if etag.is_known(request) {
            return Ok(etag.add_to(StatusCode::NOT_MODIFIED.into_response()));
        }
        Ok(etag.add_to(finish(scope, self.rows, self.order, self.next_cursor)?))
    }
}

/// Responds with a page that has no ETag.
pub(super) fn respond(scope: &Scope, page: &ListPage) -> Result<Response, ApiError> {
    let Page { rows, order, next_cursor } = Page::of(scope, page);
    finish(scope, rows, order, next_cursor)
}

fn respond_with_hits(scope: &Scope, order: ListOrder, page: SearchPage) -> Result<Response, ApiError> {
    let rows = page.hits.iter().map(|(id, description, hit)| (id, description, Some(hit)));
    let (mut json, count) = response::listing(&scope.principal, rows);
    let cut_after = if count < page.hits.len() { page.hits[..count].last() } else { None };
    let next = cut_after.map(|(id, last, _)| (Some(order.position_of(id, last)), None)).or(page.next);
    if page.has_skipped_trimmed {
        json.raw(r#","trimmed":true"#);
    }
    if page.has_skipped_damaged {
        json.raw(r#","damaged":true"#);
    }
    finish(
        scope,
        json,
        order,
        next.map(|(position, resume)| cursor::of_search(order, position.as_ref(), resume)),
    )
}

fn finish(
    scope: &Scope,
    mut json: Json,
    order: ListOrder,
    next_cursor: Option<String>,
) -> Result<Response, ApiError> {
    json.raw(r#","next_cursor":"#);
    match (next_cursor, scope.cursor_seal(order)) {
        (Some(cursor), Some(seal)) => json.string(&seal.seal(&cursor)?),
        (Some(cursor), None) => json.string(&cursor),
        (None, _) => json.raw("null"),
    };
    json.raw("}");
    Ok(response::respond(StatusCode::OK, json))
}

pub(crate) fn list_doc() -> Operation {
    describe("list_conversations", "List conversations by id, or the newest first")
        .query(
            "order",
            Kind::OneOf(&["id", "updated", "created", "oldest"]),
            "`id`: in the order of ids (the default). `updated`: the newest change first (the default with `q` or \
             `queue`). `created`: the most recently created first. `oldest`: with `queue=due`, the one \
             that has waited longest first.",
        )
        .query("prefix", Kind::Text, "Only conversations whose id begins with this.")
        .query(
            "status",
            Kind::OneOf(&["active", "tombstoned", "all"]),
            "Only conversations with this status. The default is `all` for a key, and `active` for a token.",
        )
        .query(
            "queue",
            Kind::OneOf(&["awaits_reply", "awaits_results", "due", "failed"]),
            "Only conversations whose queue has this state.",
        )
        .query(
            "metadata",
            Kind::Texts,
            "Only conversations whose metadata has these values, or arrays with them. Each is `KEY=VALUE`. \
             `metadata.KEY=VALUE` works too.",
        )
        .query("not.metadata", Kind::Texts, "Excludes the conversations that `metadata` would select.")
        .search()
        .limit()
        .query("cursor", Kind::Text, "The `next_cursor` of the page before, in the same order.")
        .query(
            "wait",
            Kind::Within(0, Wait::SECONDS_MAX),
            "With `If-None-Match`: how many seconds to wait for the page to change. Requires `queue` or an \
             indexed `metadata.KEY`, and excludes `q` and `cursor`. The default is 0.",
        )
        .consistency()
        .conditional()
        .responds(
            200,
            "A page. An empty page may have a `next_cursor`.",
            body::<schema::ConversationList>(),
        )
        .fails(&[400])
}

/// The parameters of a listing without a search.
pub(super) fn query(scope: &Scope, uri: &Uri) -> Result<ListQuery, ApiError> {
    Ok(parse(scope, &Query::new(uri.query()), false)?.0)
}

fn parse(
    scope: &Scope,
    params: &Query<'_>,
    is_search: bool,
) -> Result<(ListQuery, Option<Resume>), ApiError> {
    let consistency = ReadOptions::from_query(params)?.consistency;
    let only = |status: Status| (status.as_str(), Some(status));
    let statuses = [only(Status::Active), only(Status::Tombstoned), ("all", None)];
    // A user expects a deleted chat to be gone. A backend must find it, in order to erase it.
    let default_status = scope.principal.is_token().then_some(Status::Active);
    let orders = [
        ("id", ListOrder::Id),
        ("updated", ListOrder::Updated),
        ("created", ListOrder::Created),
        ("oldest", ListOrder::Oldest),
    ];
    let queue = params.choice("queue", &QueueState::ALL.map(|state| (state.as_str(), state)))?;
    // Only the order `updated` has an index of queues.
    let implied = (is_search || queue.is_some()).then_some(ListOrder::Updated);
    let order = params.choice("order", &orders)?.or(implied).unwrap_or_default();
    if order == ListOrder::Oldest && queue != Some(QueueState::Due) {
        return Err(ApiError::InvalidRequest("order=oldest requires queue=due".into()));
    }
    let parse_cursor = |text: &str| {
        let opened = scope.cursor_seal(order).map_or(Some(text.into()), |seal| seal.open(text));
        let parsed = opened.and_then(|text| match is_search {
            true => cursor::parse_search(order, &text),
            false => Some((Some(cursor::parse(order, &text)?), None)),
        });
        let wrong = "cursor must be a next_cursor of an earlier page in the same order";
        parsed.ok_or_else(|| ApiError::InvalidRequest(wrong.into()))
    };
    let filters = |prefix| params.prefixed(prefix).map(|(key, value)| (key.into(), value.into())).collect();
    let (cursor, resume) = params.text("cursor")?.map(parse_cursor).transpose()?.unwrap_or_default();
    let query = ListQuery {
        order,
        prefix: params.text("prefix")?.map(String::from),
        status: params.choice("status", &statuses)?.unwrap_or(default_status),
        queue,
        metadata: filters("metadata"),
        not_metadata: filters("not.metadata"),
        limit: params.number("limit", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT),
        cursor,
        consistency,
    };
    Ok((query, resume))
}
