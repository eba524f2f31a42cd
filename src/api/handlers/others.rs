//! Recall across chats: runs the tool for a model, and expands the references that it has returned.
//!
//! The application states the scope, and a model supplies the other arguments. So an invalid scope causes an
//! HTTP error, but an invalid argument causes a tool result that explains the mistake to the model.

use std::collections::HashMap;
use std::hash::Hash;

use axum::extract::State;
use axum::response::Response;
use http::{StatusCode, Uri};
use serde::Serialize;
use utoipa::ToSchema;
use xxhash_rust::xxh3::Xxh3;

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, JsonBody, Params};
use crate::api::openapi::{Kind, Operation, OperationDraft, body, describe};
use crate::api::scope::Scope;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::request::References;
use crate::api::wire::{names, response};
use crate::conversation::ConversationId;
use crate::formats::others::{Hit, Page, PageWriter, Place, Reference, Source, Stated, TOKENS_MAX, excerpts};
use crate::formats::recall::has_words;
use crate::formats::stored::date::date;
use crate::shards::{Expanded, Others, Period, ReadOptions, Scanned};

const TOKENS_DEFAULT: u32 = 2_000;
const TOKENS_MIN: u32 = 200;
/// The limits of one expansion.
const EXPANDED_HITS_MAX: usize = 4_096;
const EXPANDED_TOKENS_MAX: u64 = 1_000_000;
const FILTER_ADVICE: &str = "To narrow the scope, write metadata.KEY=VALUE in the query";

#[derive(Default, Serialize, ToSchema)]
struct OthersFound {
    /// The tool's result, to store as it is. It contains a reference in place of the excerpts.
    result: String,
    /// The messages that were found, best first. Do not store them in the calling chat, where an erasure
    /// would not reach them.
    hits: Vec<OthersHit>,
    /// True if some chats could not be searched.
    partial: bool,
}

#[derive(Serialize, ToSchema)]
struct OthersHit {
    conversation: String,
    /// The message's position in the log, counted from 1.
    seq: u64,
}

#[derive(Default, Serialize, ToSchema)]
struct OthersExpanded {
    /// For each reference, the text that replaces it in one model call.
    texts: Vec<String>,
    /// For each reference, the sources that are still available.
    hits: Vec<Vec<OthersHit>>,
    /// A digest of the excerpts that are not available, or null if all are. Add it to the window's
    /// `preamble_id`.
    lacks: Option<String>,
    /// True if some sources could not be reached.
    partial: bool,
}

/// The scope, as the application states it.
pub(crate) struct Filters {
    stated: Vec<Stated>,
    not_metadata: Vec<(String, String)>,
    prefix: Option<String>,
}

pub(crate) struct SearchRequest {
    filters: Filters,
    max_tokens: u32,
    /// What the model asked for, or the advice to return to it if its arguments are invalid.
    wanted: Result<Wanted, &'static str>,
}

enum Wanted {
    /// A search. Without a query, returns the beginnings of the chats.
    Hits {
        query: Option<String>,
        period: Period,
        offset: usize,
    },
    ReadOn(Place),
}

pub(crate) async fn search(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(SearchRequest { filters, max_tokens, wanted }): Params<SearchRequest>,
    uri: Uri,
) -> Result<Response, ApiError> {
    names::reject_unknown(uri.query(), FILTER_ADVICE)?;
    let outside =
        ApiError::Forbidden("The calling conversation does not have the scope's metadata and prefix");
    let others = filters.others_of(&scope, id).await?.ok_or(outside)?;
    let shards = scope.shards();
    let found = match wanted {
        Ok(Wanted::Hits { query, period, offset }) => {
            let write = move |writer: PageWriter<'_>| match query {
                Some(query) => writer.search(&query, offset),
                None => writer.openings(offset),
            };
            shards.search_others(&others, period, move |scanned| found(&scanned, max_tokens, write)).await?
        }
        Ok(Wanted::ReadOn(at)) => {
            let write = move |scanned: Scanned| {
                found(&scanned, max_tokens, |writer| writer.read_on(at, scanned.unread_seq))
            };
            shards.read_other(&others, at, write).await?
        }
        Err(advice) => OthersFound { result: advice.into(), ..OthersFound::default() },
    };
    Ok(response::json(StatusCode::OK, &found))
}

fn found(scanned: &Scanned, max_tokens: u32, write: impl FnOnce(PageWriter<'_>) -> Page) -> OthersFound {
    let Scanned { chats, ids, coverage, .. } = scanned;
    let Page { result, hits } =
        write(PageWriter { chats, coverage: *coverage, max_tokens: max_tokens.into() });
    let hits = hits.into_iter().map(|(chat, seq)| OthersHit { conversation: ids[chat].to_string(), seq });
    OthersFound { result, hits: hits.collect(), partial: coverage.is_partial }
}

pub(crate) async fn expand(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(filters): Params<Filters>,
    uri: Uri,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let References { references: texts } = References::parse(&body.bytes)?;
    names::reject_unknown(uri.query(), FILTER_ADVICE)?;
    let references = Vec::from_iter(texts.iter().map(|text| Reference::parse(text)));
    let first_read = references.len() - within_limits(&references);
    let hits = references[first_read..].iter().flatten().flat_map(|reference| reference.hits.clone());
    let found = match filters.others_of(&scope, id).await? {
        Some(others) => scope.shards().expand(&others, hits.collect()).await,
        None => HashMap::new(),
    };
    let write = move || {
        let mut expanded = OthersExpanded::default();
        let mut lacks = None;
        for (at, reference) in references.into_iter().enumerate() {
            let (hits, each) = match reference {
                Some(Reference { hits, .. }) if at >= first_read => {
                    let of = |hit| found.get(hit).cloned().unwrap_or(Expanded::GONE);
                    let each = hits.iter().map(of).collect();
                    (hits, each)
                }
                Some(_) => (Vec::new(), vec![Expanded::UNREACHABLE]),
                None => (Vec::new(), vec![Expanded::GONE]),
            };
            // The digest covers only missing excerpts, so adding a fully available reference does not change
            // it.
            for (position, missing) in each.iter().enumerate().filter(|(_, it)| it.place.is_none()) {
                let is_gone = matches!(missing.source, Source::Gone);
                (&texts[at], position, is_gone).hash(lacks.get_or_insert_with(Xxh3::new));
            }
            expanded.add(&hits, each);
        }
        OthersExpanded { lacks: lacks.map(|digest| format!("{:016x}", digest.digest())), ..expanded }
    };
    let expanded = tokio::task::spawn_blocking(write).await;
    Ok(response::json(StatusCode::OK, &expanded.map_err(|error| ApiError::Internal(error.to_string()))?))
}

/// Returns how many references, counted from the end, fit within the limits of one expansion.
fn within_limits(references: &[Option<Reference>]) -> usize {
    let (mut hits, mut tokens) = (0, 0);
    let has_room = |reference: &&Option<Reference>| {
        hits += reference.as_ref().map_or(0, |it| it.hits.len());
        tokens += reference.as_ref().map_or(0, |it| u64::from(it.tokens));
        hits <= EXPANDED_HITS_MAX && tokens <= EXPANDED_TOKENS_MAX
    };
    references.iter().rev().take_while(has_room).count()
}

impl OthersExpanded {
    fn add(&mut self, hits: &[Hit], each: Vec<Expanded>) {
        let (sources, places): (Vec<_>, Vec<_>) = each.into_iter().map(|it| (it.source, it.place)).unzip();
        self.partial |= sources.iter().any(|source| matches!(source, Source::Unreachable));
        self.texts.push(excerpts(hits, &sources));
        let places = places.into_iter().flatten();
        self.hits.push(places.map(|(id, seq)| OthersHit { conversation: id.to_string(), seq }).collect());
    }
}

impl Filters {
    /// Returns the scope to search. `None` if the calling chat is not in that scope itself, so that a wrong
    /// ID does not expose another user's history.
    async fn others_of(self, scope: &Scope, calling: ConversationId) -> Result<Option<Others>, ApiError> {
        let Filters { stated, not_metadata, prefix } = self;
        let described = scope.shards().describe(&calling, ReadOptions::default()).await?;
        let described = described.ok_or(ApiError::NotFound)?;
        if prefix.as_ref().is_some_and(|prefix| !calling.as_str().starts_with(prefix)) {
            return Ok(None);
        }
        // The calling chat has both prefixes, so the longer one implies the other.
        let of_key = scope.principal.prefix().map(str::to_owned);
        let prefix = prefix.into_iter().chain(of_key).max_by_key(String::len);
        let searcher = scope.principal.searcher((&prefix, &stated));
        let others = Others { calling, stated, not_metadata, prefix, searcher };
        Ok(Some(others).filter(|others| others.are_stated_in(&described)))
    }
}

impl FromQuery for Filters {
    fn from_query(params: &Query<'_>) -> Result<Filters, ApiError> {
        // Otherwise two users' names might decode alike.
        params.check_utf8()?;
        let stated = params.prefixed("metadata").map(|(key, value)| {
            let why =
                format!("metadata.{key} must be a value or a list of values, and none may be empty or null");
            Stated::parse(key, value).ok_or(ApiError::InvalidRequest(why))
        });
        let stated: Vec<Stated> = stated.collect::<Result<_, _>>()?;
        if stated.is_empty() {
            let why = "State the scope with at least one metadata.KEY, as in metadata.user=42";
            return Err(ApiError::InvalidRequest(why.into()));
        }
        let not_metadata = params.prefixed("not.metadata").map(|(key, value)| (key.into(), value.into()));
        let prefix = params.text("prefix")?.map(str::to_owned);
        Ok(Filters { stated, not_metadata: not_metadata.collect(), prefix })
    }
}

impl FromQuery for SearchRequest {
    fn from_query(params: &Query<'_>) -> Result<SearchRequest, ApiError> {
        Ok(SearchRequest {
            filters: Filters::from_query(params)?,
            max_tokens: params.number("max_tokens", TOKENS_MIN..=TOKENS_MAX)?.unwrap_or(TOKENS_DEFAULT),
            wanted: Wanted::from_query(params),
        })
    }
}

impl Wanted {
    fn from_query(params: &Query<'_>) -> Result<Wanted, &'static str> {
        // Models fill unused arguments with 0 or an empty value, so treat those as absent.
        let is_given = |text: &&str| !matches!(*text, "" | "0" | "null" | "None");
        let [at, after, before, older, offset] = ["at", "after", "before", "older", "offset"]
            .map(|name| params.text(name).ok().flatten().map(str::trim).filter(is_given));
        let query = params.text("q").ok().flatten().filter(|query| has_words(query)).map(str::to_owned);
        match at.map(Place::parse) {
            Some(Some(at)) => return Ok(Wanted::ReadOn(at)),
            Some(None) if query.is_none() => return Err("Pass `at` exactly as a heading has it."),
            _ => {}
        }
        let time = |text: &str| {
            let time = date(&serde_json::Value::from(text).to_string());
            time.map(|time| time.as_millisecond())
                .ok_or("Pass `after` and `before` as days, as in 2026-10-06.")
        };
        let (after, before) = (after.map(time).transpose()?, before.map(time).transpose()?);
        if after.zip(before).is_some_and(|(after, before)| after >= before) {
            return Err("`before` must be later than `after`. For one day, pass the next day as `before`.");
        }
        let period = Period { after, before, older: older.and_then(|older| older.parse().ok()) };
        Ok(Wanted::Hits { query, period, offset: offset.and_then(|offset| offset.parse().ok()).unwrap_or(0) })
    }
}

pub(crate) fn search_doc() -> Operation {
    with_scope(describe("search_other_chats", "Search the user's other chats for a model"))
        .query(
            "q",
            Kind::Text,
            "Words to search for. Without `q` and `at`, returns the beginnings of the newest chats.",
        )
        .query("after", Kind::Text, "Only messages from this day on, as in `2026-10-06`.")
        .query("before", Kind::Text, "Only messages before this day.")
        .query("offset", Kind::Number, "How many hits to skip, 0 by default.")
        .query(
            "at",
            Kind::Text,
            "Reads on in one chat, from a position that the heading of an excerpt names.",
        )
        .query("older", Kind::Text, "Continues a search in older chats. The previous result names the value.")
        .query(
            "max_tokens",
            Kind::Within(TOKENS_MIN, TOKENS_MAX),
            "The maximum tokens of the result once its excerpts are expanded, 2,000 by default.",
        )
        .responds(200, "The result of the tool, and its sources.", body::<OthersFound>())
        .fails(&[400, 404])
}

pub(crate) fn expand_doc() -> Operation {
    with_scope(describe("expand_references", "Read the excerpts that references stand for"))
        .takes(body::<References>(), true)
        .responds(200, "The excerpts, as far as their sources still exist.", body::<OthersExpanded>())
        .fails(&[400, 404, 408, 413, 415])
}

fn with_scope(operation: OperationDraft) -> OperationDraft {
    let stated = "Required. Searches only chats with these values, each as `KEY=VALUE`. The calling chat must \
                  have them too.";
    let excluded = "Excludes chats that have one of these values, or an array that contains it.";
    let prefix = "Searches only chats whose IDs begin with this. The calling chat's ID must too.";
    operation.id().query("metadata", Kind::Texts, stated).query("not.metadata", Kind::Texts, excluded).query(
        "prefix",
        Kind::Text,
        prefix,
    )
}
