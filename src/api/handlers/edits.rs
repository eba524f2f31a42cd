//! Lists what was done to a log other than appending. With the events, that is enough to copy a conversation.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::api::dialect::Dialect;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, Params};
use crate::api::openapi::{Kind, Operation, body, describe};
use crate::api::scope::Scope;
use crate::api::wire::json_writer::Json;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::response;
use crate::conversation::{LogEdit, StreamedVersion};
use crate::shards::{Edits, ReadOptions, SummaryMessage};

/// What a copy of the log must repeat to give the same window.
#[derive(Serialize, ToSchema)]
pub(crate) struct EditList {
    version: u64,
    /// Whether messages were appended with ids, which a copy keeps with `keep_ids`.
    has_ids: bool,
    /// Rewinds, redactions, the summaries in force and the last change of settings, in order.
    #[schema(inline)]
    edits: Vec<Edit>,
}

#[derive(Serialize, ToSchema)]
struct Edit {
    /// `rewind`, `compaction`, `redaction` or `settings`.
    r#type: &'static str,
    /// The last message of the log at that time.
    after_seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    from_seq: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to_seq: Option<u64>,
    /// The messages of a summary, as they are stored. Absent if the range was compacted without one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Option<Vec<Object>>)]
    replacement: Vec<Box<RawValue>>,
}

pub(crate) struct EditsRequest {
    at_version: Option<u64>,
    is_for_copy: bool,
    options: ReadOptions,
}

impl FromQuery for EditsRequest {
    fn from_query(params: &Query<'_>) -> Result<EditsRequest, ApiError> {
        let at_version = params.number("at_version", 0..=u64::MAX)?;
        Ok(EditsRequest {
            at_version,
            is_for_copy: params.is_for_copy()?,
            options: ReadOptions::from_query(params)?,
        })
    }
}

pub(crate) async fn read(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(EditsRequest { at_version, is_for_copy, options }): Params<EditsRequest>,
) -> Result<Response, ApiError> {
    let found = scope.app.shards.edits(&id, at_version, options).await?;
    let Edits { version, has_ids, edits, mut messages } = found.ok_or(ApiError::NotFound)?;
    if !is_for_copy {
        messages.iter_mut().for_each(|message| message.part_tokens.clear());
    }
    let edits = edits.into_iter().filter_map(|edit| Edit::of(edit, &messages)).collect::<Result<_, _>>();
    let edits = edits.map_err(|error| ApiError::Internal(format!("a summary cannot be read: {error}")))?;
    Ok(response::json(StatusCode::OK, &EditList { version, has_ids, edits }))
}

pub(crate) fn read_doc(dialect: Dialect) -> Operation {
    describe(&format!("read_{}_edits", dialect.resource()), "List rewinds, summaries and redactions")
        .id()
        .query("at_version", Kind::Number, "Only those up to this version.")
        .query("copy", Kind::Flag, "Adds the `part_tokens` that an exact copy needs to the summaries.")
        .freshness()
        .responds(200, "The edits.", body::<EditList>())
        .fails(&[400, 404])
}

impl Edit {
    /// `messages` are those of all summaries, by version.
    fn of((after_seq, edit): LogEdit, messages: &[SummaryMessage]) -> Option<serde_json::Result<Edit>> {
        let (r#type, range) = match edit {
            StreamedVersion::Rewound { from_seq, to_seq, .. } => ("rewind", Some((from_seq, to_seq))),
            StreamedVersion::Compaction { from_seq, to_seq, .. } => ("compaction", Some((from_seq, to_seq))),
            StreamedVersion::Redacted { seq, .. } => ("redaction", Some((seq, seq))),
            StreamedVersion::Settings { .. } => ("settings", None),
            StreamedVersion::Event { .. } | StreamedVersion::Tombstoned { .. } => return None,
        };
        let (from_seq, to_seq) = range.unzip();
        let later = &messages[messages.partition_point(|message| message.version < edit.version())..];
        let own = later.iter().take_while(|message| message.version == edit.version()).map(|message| {
            let mut json = Json::with_capacity(message.body.len() + 32);
            json.raw("{")
                .raw(&message.body)
                .part_tokens(&message.part_tokens)
                .raw(r#","token_count":"#)
                .number(message.token_count.into())
                .raw("}");
            serde_json::from_slice(&json.finish())
        });
        Some(own.collect::<Result<_, _>>().map(|replacement| Edit {
            r#type,
            after_seq,
            from_seq,
            to_seq,
            replacement,
        }))
    }
}
