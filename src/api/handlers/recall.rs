//! Runs the recall tool for a model: searches the transcript, or reads one message in pages.
//!
//! The arguments come from a model. So if they match nothing, the tool's result says so, and the request does
//! not fail.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, Params};
use crate::api::log_detail::Detail;
use crate::api::openapi::{Kind, Operation, body, describe};
use crate::api::scope::Scope;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::response;
use crate::conversation::ConversationId;
use crate::formats::recall::{Recallable, Recalled, Searched, has_words};
use crate::formats::reduce::converted::ConvertedTools;
use crate::formats::view::View;
use crate::shards::{EventPage, EventsQuery, ReadOptions, Search, StoredEvent};
use crate::tokens::Estimator;

const TOKENS_DEFAULT: u64 = 2_000;
const TOKENS_MIN: u32 = 200;
const TOKENS_MAX: u32 = 100_000;
/// The maximum number of scans for one tool call. Each reads a few thousand messages or a few megabytes.
const SCANS_MAX: usize = 4;

#[derive(Serialize, ToSchema)]
struct RecallResult {
    /// The tool's result. Return it to the model unchanged.
    text: String,
}

pub(crate) struct RecallRequest {
    query: Option<String>,
    before: Option<u64>,
    seq: Option<u64>,
    offset: usize,
    max_tokens: u64,
    converted: ConvertedTools,
    options: ReadOptions,
}

pub(crate) async fn recall(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(request): Params<RecallRequest>,
) -> Result<Response, ApiError> {
    let RecallRequest { query, before, seq, offset, max_tokens, converted, options } = request;
    let estimator = Estimator::new(&scope.app.config.token_estimator).map_err(internal)?;
    let result = Recalled::new(max_tokens, move |text: &str| estimator.count(text).into());
    let text = match (seq, query) {
        (Some(seq), _) => {
            let query = EventsQuery { skip_rewound: true, ..EventsQuery::only(seq) };
            let page = events(&scope, &id, query, options).await?;
            let event = page.events.into_iter().find(|event| event.seq == seq);
            let message = move || event.and_then(|event| recallable(&event, &converted));
            compute(move || result.page(seq, message(), offset)).await?
        }
        (None, Some(query)) => {
            let searched = scan(&scope, &id, &query, before, &converted, options).await?;
            compute(move || result.search(&query, searched, offset)).await?
        }
        (None, None) => {
            return Ok(
                Detail::Unchecked.on(response::json(StatusCode::OK, &RecallResult { text: result.usage() }))
            );
        }
    };
    Ok(response::json(StatusCode::OK, &RecallResult { text }))
}

/// Reads the newest messages before the seq `before`. All are collected first, because each message's rank
/// depends on the others.
async fn scan(
    scope: &Scope,
    id: &ConversationId,
    query: &str,
    before: Option<u64>,
    converted: &ConvertedTools,
    options: ReadOptions,
) -> Result<Searched, ApiError> {
    let search = Search {
        text: query.to_owned(),
        view: View::All,
        in_all: true,
        found: None,
        keeps_all: true,
        searcher: scope.principal.searcher(id),
    };
    let mut searched = Searched { before, ..Searched::default() };
    for _ in 0..SCANS_MAX {
        let query = EventsQuery {
            cursor: searched.before,
            descending: true,
            limit: u16::MAX.into(),
            search: Some(Box::new(search.clone())),
            ..EventsQuery::default()
        };
        let page = events(scope, id, query, options).await?;
        searched.has_skipped_trimmed |= page.scan.is_some_and(|scan| scan.has_skipped_trimmed);
        searched.has_skipped_damaged |= page.scan.is_some_and(|scan| scan.has_skipped_damaged);
        searched.before = if page.has_more { page.last_read() } else { None };
        let converted = converted.clone();
        let read =
            move || Vec::from_iter(page.events.iter().filter_map(|event| recallable(event, &converted)));
        searched.messages.extend(compute(read).await?);
        if searched.before.is_none() {
            break;
        }
    }
    Ok(searched)
}

fn recallable(event: &StoredEvent, converted: &ConvertedTools) -> Option<Recallable> {
    Recallable::read(event.seq, &event.body, event.inserted_at_ms, converted)
}

async fn events(
    scope: &Scope,
    id: &ConversationId,
    query: EventsQuery,
    options: ReadOptions,
) -> Result<EventPage, ApiError> {
    scope.shards().events(id, query, options).await?.ok_or(ApiError::NotFound)
}

/// Runs `work` on a blocking thread, because a message may be megabytes long.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ApiError> {
    tokio::task::spawn_blocking(work).await.map_err(internal)
}

fn internal(error: impl ToString) -> ApiError {
    ApiError::Internal(error.to_string())
}

pub(crate) fn recall_doc() -> Operation {
    describe("recall_from_conversation", "Search or read the transcript for a model")
        .id()
        .query("q", Kind::Text, "Words to search for. The passages that suit them best come first.")
        .query("before", Kind::Number, "Search only the messages before this seq.")
        .query("seq", Kind::Number, "Reads the message with this seq instead of searching.")
        .query(
            "offset",
            Kind::Number,
            "With `seq`, how many characters to skip. With `q`, how many hits. 0 by default.",
        )
        .query(
            "max_tokens",
            Kind::Within(TOKENS_MIN, TOKENS_MAX),
            "The maximum tokens of the result, 2,000 by default.",
        )
        .converted()
        .freshness()
        .responds(200, "The result of the recall tool.", body::<RecallResult>())
        .may_be_trimmed()
        .fails(&[400, 404])
}

impl FromQuery for RecallRequest {
    fn from_query(params: &Query<'_>) -> Result<RecallRequest, ApiError> {
        // Models fill unused arguments with 0 or an empty value, so treat those as absent.
        let number = |name| params.number(name, 1..=i64::MAX as u64).ok().flatten();
        let max_tokens = params.number("max_tokens", u64::from(TOKENS_MIN)..=u64::from(TOKENS_MAX))?;
        Ok(RecallRequest {
            query: params.text("q").ok().flatten().filter(|query| has_words(query)).map(str::to_owned),
            before: number("before"),
            seq: number("seq"),
            offset: number("offset").map_or(0, |offset| offset as usize),
            max_tokens: max_tokens.unwrap_or(TOKENS_DEFAULT),
            converted: params.converted()?,
            options: ReadOptions::from_query(params)?,
        })
    }
}
