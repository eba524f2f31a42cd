//! Translates the transcript into a provider's format, whatever formats its messages were sent in.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, Params};
use crate::api::openapi::{Kind, Operation, body, describe, schema};
use crate::api::scope::Scope;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::response;
use crate::formats::Format;
use crate::formats::request::{self, Shown};
use crate::shards::{COMPARED_MAX, EventPage, EventsQuery, ReadOptions};

/// Maximum number of bytes of messages in one transcript.
const BYTES_MAX: u64 = 16 << 20;

pub(crate) struct TranscriptRequest {
    query: EventsQuery,
    format: Format,
    options: ReadOptions,
}

pub(crate) async fn read(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(TranscriptRequest { query, format, options }): Params<TranscriptRequest>,
) -> Result<Response, ApiError> {
    let page = scope.shards().events(&id, query, options).await?.ok_or(ApiError::NotFound)?;
    if page.has_more {
        let what = "The transcript, which from_seq and to_seq can divide,".into();
        return Err(ApiError::TooLarge { what, limit_bytes: BYTES_MAX as usize, setting: None });
    }
    let json = tokio::task::spawn_blocking(move || translated(&page, format)).await;
    let json = json.map_err(|error| ApiError::Internal(format!("translating: {error}")))??;
    Ok(response::respond(StatusCode::OK, json))
}

pub(crate) fn read_doc() -> Operation {
    describe("transcript_of_conversation", "Translate the transcript into a provider's format")
        .id()
        .query("from_seq", Kind::Number, "The first seq to return, 1 by default.")
        .query("to_seq", Kind::Number, "The last seq to return. The default is the newest.")
        .in_format()
        .freshness()
        .responds(200, "The messages that were not rewound.", body::<schema::Transcript>())
        .may_be_trimmed()
        .fails(&[400, 404, 413])
}

fn translated(page: &EventPage, format: Format) -> Result<Vec<u8>, ApiError> {
    let shown = page.events.iter().map(|event| Shown { seq: event.seq, to_seq: None, body: &event.body });
    let shown: Vec<_> = shown.collect();
    let mut request =
        request::history(&shown, format).map_err(|error| ApiError::Internal(error.to_string()))?;
    let mut json = format!(r#"{{"version":{},"request":"#, page.version).into_bytes();
    request.write(&mut json);
    json.push(b'}');
    Ok(json)
}

impl FromQuery for TranscriptRequest {
    fn from_query(params: &Query<'_>) -> Result<TranscriptRequest, ApiError> {
        let query = EventsQuery {
            from_seq: params.number("from_seq", 0..=i64::MAX)?,
            to_seq: params.number("to_seq", 0..=u64::MAX)?,
            skip_rewound: true,
            limit: COMPARED_MAX,
            limit_bytes: BYTES_MAX,
            ..EventsQuery::default()
        };
        let format = params.format()?.ok_or_else(|| ApiError::InvalidRequest("format is required".into()))?;
        Ok(TranscriptRequest { query, format, options: ReadOptions::from_query(params)? })
    }
}
