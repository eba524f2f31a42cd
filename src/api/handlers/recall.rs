//! Runs the recall tool for a model: searches the transcript, or reads one message in pages.
//!
//! The arguments come from a model, so one that finds nothing gets a text that says so, and not an error.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::dialect::Dialect;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, Params};
use crate::api::openapi::{Kind, Operation, body, describe};
use crate::api::scope::Scope;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::response;
use crate::conversation::ConversationId;
use crate::formats::recall::Recalled;
use crate::formats::search::Terms;
use crate::formats::view::View;
use crate::shards::{EventPage, EventsQuery, ReadOptions, Search};
use crate::tokens::Estimator;

const TOKENS_DEFAULT: u64 = 2_000;
const TOKENS_MIN: u32 = 200;
const TOKENS_MAX: u32 = 100_000;
/// Most messages that one scan returns, and most scans of one call.
const HITS_MAX: usize = 32;
const SCANS_MAX: usize = 8;

#[derive(Serialize, ToSchema)]
struct RecallResult {
    /// To return to the model as it is.
    text: String,
}

pub(crate) struct RecallRequest {
    search: Option<Search>,
    before: Option<u64>,
    seq: Option<u64>,
    offset: usize,
    max_tokens: u64,
    options: ReadOptions,
}

pub(crate) async fn recall(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(request): Params<RecallRequest>,
) -> Result<Response, ApiError> {
    let RecallRequest { search, before, seq, offset, max_tokens, options } = request;
    let estimator = Estimator::new(&scope.app.config.token_estimator).map_err(internal)?;
    let result = Recalled::new(max_tokens, move |text: &str| estimator.count(text).into());
    let text = match (seq, search) {
        (Some(seq), _) => {
            let query = EventsQuery { skip_rewound: true, ..EventsQuery::only(seq) };
            let page = events(&scope, &id, query, options).await?;
            let event = page.events.into_iter().find(|event| event.seq == seq);
            compute(move || result.page(seq, event.as_ref().map(|event| &*event.body), offset)).await?
        }
        (None, Some(search)) => find(&scope, &id, result, search, before, options).await?,
        (None, None) => result.usage(),
    };
    Ok(response::json(StatusCode::OK, &RecallResult { text }))
}

/// Adds hits, the newest first, until the result is full.
async fn find(
    scope: &Scope,
    id: &ConversationId,
    mut result: Recalled<impl Fn(&str) -> u64 + Send + 'static>,
    search: Search,
    mut cursor: Option<u64>,
    options: ReadOptions,
) -> Result<String, ApiError> {
    let search = Search { searcher: scope.principal.searcher(id), ..search };
    let mut has_skipped_trimmed = false;
    for _ in 0..SCANS_MAX {
        let words = search.text.clone();
        let search = Some(Box::new(search.clone()));
        let query =
            EventsQuery { cursor, descending: true, limit: HITS_MAX, search, ..EventsQuery::default() };
        let page = events(scope, id, query, options).await?;
        has_skipped_trimmed |= page.scan.is_some_and(|scan| scan.has_skipped_trimmed);
        cursor = if page.has_more { page.last_read() } else { None };
        let add = move || {
            let terms = Terms::parse(&words);
            let mut events = page.events.iter();
            let left = terms
                .and_then(|terms| events.find(|hit| !result.add_hit(hit.seq, &hit.body, &words, &terms)));
            (result, left.map(|hit| hit.seq))
        };
        let left_out;
        (result, left_out) = compute(add).await?;
        if let Some(seq) = left_out {
            return Ok(result.end_search(Some(seq + 1), has_skipped_trimmed));
        } else if cursor.is_none() {
            break;
        }
    }
    Ok(result.end_search(cursor, has_skipped_trimmed))
}

async fn events(
    scope: &Scope,
    id: &ConversationId,
    query: EventsQuery,
    options: ReadOptions,
) -> Result<EventPage, ApiError> {
    scope.app.shards.events(id, query, options).await?.ok_or(ApiError::NotFound)
}

/// A message may have megabytes.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ApiError> {
    tokio::task::spawn_blocking(work).await.map_err(internal)
}

fn internal(error: impl ToString) -> ApiError {
    ApiError::Internal(error.to_string())
}

pub(crate) fn recall_doc(dialect: Dialect) -> Operation {
    describe(&format!("recall_from_{}", dialect.resource()), "Search or read the transcript for a model")
        .id()
        .query("q", Kind::Text, "Words that a message must all have.")
        .query("before", Kind::Number, "Search only the messages before this seq.")
        .query("seq", Kind::Number, "Read this message instead.")
        .query("offset", Kind::Number, "Read it from this character on.")
        .query(
            "max_tokens",
            Kind::Within(TOKENS_MIN, TOKENS_MAX),
            "Most tokens of the text. 2,000 by default.",
        )
        .freshness()
        .responds(200, "The result of the recall tool.", body::<RecallResult>())
        .may_be_trimmed()
        .fails(&[400, 404])
}

impl FromQuery for RecallRequest {
    fn from_query(params: &Query<'_>) -> Result<RecallRequest, ApiError> {
        // Models fill the arguments that they do not need with 0 or nothing.
        let number = |name| params.number(name, 1..=i64::MAX as u64).ok().flatten();
        let max_tokens = params.number("max_tokens", u64::from(TOKENS_MIN)..=u64::from(TOKENS_MAX))?;
        Ok(RecallRequest {
            search: params.search(View::All).ok().flatten().map(|search| Search { in_all: true, ..search }),
            before: number("before"),
            seq: number("seq"),
            offset: number("offset").map_or(0, |offset| offset as usize),
            max_tokens: max_tokens.unwrap_or(TOKENS_DEFAULT),
            options: ReadOptions::from_query(params)?,
        })
    }
}
