//! Lists a log's changes other than appends. Together with the events, they suffice to copy a conversation.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, JsonBody, Params};
use crate::api::openapi::{Kind, Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::json_writer::Json;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::shape::must_be;
use crate::api::wire::{request, response};
use crate::conversation::{Action, LogEdit, Outcome, StreamedVersion, Write};
use crate::shards::{Edits, ReadOptions, SummaryMessage};

/// The changes other than appends. Repeat them in a copy of the log, so that it has the same window.
#[derive(Serialize, ToSchema)]
pub(crate) struct EditList {
    /// The conversation's version.
    version: u64,
    /// Whether messages were appended with ids, which a copy keeps with `keep_ids`.
    has_ids: bool,
    /// Rewinds, redactions, relations, the summaries in force and the last change of settings, in order. The
    /// patched metadata of messages comes last.
    #[schema(inline)]
    edits: Vec<Edit>,
}

#[derive(Serialize, ToSchema)]
struct Related {
    /// The conversation's version.
    version: u64,
}

#[derive(Default, Serialize, ToSchema)]
struct Edit {
    /// `rewind`, `compaction`, `redaction`, `settings`, `copy`, `moved`, `edited`, `alternative`, `removed`
    /// or `metadata`.
    r#type: &'static str,
    /// The seq of the log's last message when the change was made.
    after_seq: u64,
    /// The first seq of the range.
    #[serde(skip_serializing_if = "Option::is_none")]
    from_seq: Option<u64>,
    /// The last seq of the range, inclusive.
    #[serde(skip_serializing_if = "Option::is_none")]
    to_seq: Option<u64>,
    /// The first event that was copied or edited, or the first message of the reply that an alternative was
    /// written alongside.
    #[serde(skip_serializing_if = "Option::is_none")]
    of_seq: Option<u64>,
    /// The keys that were merged into the metadata of the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    metadata: Option<Box<RawValue>>,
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
    let found = scope.shards().edits(&id, at_version, options).await?;
    let Edits { version, has_ids, edits, mut messages, patches, last_seq } =
        found.ok_or(ApiError::NotFound)?;
    if !is_for_copy {
        messages.iter_mut().for_each(|message| message.part_tokens.clear());
    }
    let patches = patches.into_iter().map(|(seq, patch)| {
        let after_seq = last_seq.unwrap_or(seq);
        let seq = Some(seq);
        let metadata = Some(serde_json::from_slice(&patch)?);
        Ok(Edit { r#type: "metadata", after_seq, from_seq: seq, to_seq: seq, metadata, ..Edit::default() })
    });
    let edits = edits.into_iter().filter_map(|edit| Edit::of(edit, &messages)).chain(patches);
    let edits = edits
        .collect::<Result<_, _>>()
        .map_err(|error| ApiError::Internal(format!("an edit cannot be read: {error}")))?;
    Ok(response::json(StatusCode::OK, &EditList { version, has_ids, edits }))
}

pub(crate) fn read_doc() -> Operation {
    describe("read_conversation_edits", "List rewinds, summaries and redactions")
        .id()
        .query("at_version", Kind::Number, "Lists only the edits up to this version. By default, lists all.")
        .query("copy", Kind::Flag, "Adds the `part_tokens` that an exact copy needs to the summaries.")
        .freshness()
        .responds(200, "The edits.", body::<EditList>())
        .fails(&[400, 404])
}

/// Records a relation from a log that is being copied. With `append`, also appends the copies that the
/// relation describes.
pub(crate) async fn relate(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let (relation, appends, expected) = request::relation(&body.bytes)?;
    let mut action = Action::Relate(relation);
    let mut expected = conditions.expected(expected)?;
    if appends {
        let planned = scope.shards().plan_copies(&id, relation).await?;
        let (copies, last_seq, current) = planned.ok_or(ApiError::NotFound)?;
        let expected = *expected.version.get_or_insert(current);
        if expected != current {
            return Err(ApiError::Conflict { expected, current });
        }
        if relation.from_seq != last_seq + 1 {
            return Err(must_be("from_seq", "the next seq to append"));
        }
        action = Action::Write(Box::new(Write { copies, ..Write::default() }));
    }
    match conditions.propose(&scope, &id, expected, action).await? {
        Outcome::Written(written) => {
            Ok(response::json(StatusCode::OK, &Related { version: written.version }))
        }
        other => Err(ApiError::unexpected(other)),
    }
}

pub(crate) fn relate_doc() -> Operation {
    let summary = "In a copy of a log, declare messages as copies or alternatives of earlier ones";
    describe("repeat_conversation_edit", summary)
        .id()
        .guarded()
        .takes(body::<schema::Relation>(), true)
        .responds(200, "Recorded, by this request or an earlier one.", body::<Related>())
        .may_be_trimmed()
        .fails(&[400, 404, 408, 409, 413, 415])
}

impl Edit {
    /// `messages` contains the messages of all summaries, sorted by version.
    fn of((after_seq, edit): LogEdit, messages: &[SummaryMessage]) -> Option<serde_json::Result<Edit>> {
        let (r#type, range) = match edit {
            StreamedVersion::Rewound { from_seq, to_seq, .. } => ("rewind", Some((from_seq, to_seq))),
            StreamedVersion::Compaction { from_seq, to_seq, .. } => ("compaction", Some((from_seq, to_seq))),
            StreamedVersion::Redacted { seq, .. } => ("redaction", Some((seq, seq))),
            StreamedVersion::Settings { .. } => ("settings", None),
            StreamedVersion::Related { relation, .. } => {
                (relation.kind.name(), Some((relation.from_seq, relation.to_seq)))
            }
            StreamedVersion::Event { .. }
            | StreamedVersion::Tombstoned { .. }
            | StreamedVersion::Queue { .. }
            | StreamedVersion::Patched { .. } => return None,
        };
        let of_seq =
            if let StreamedVersion::Related { relation, .. } = edit { Some(relation.of_seq) } else { None };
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
            of_seq,
            metadata: None,
            replacement,
        }))
    }
}
