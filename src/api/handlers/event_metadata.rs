//! Merges keys into the metadata of one message, such as a rating.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::one_event::named;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, EventName, Id, JsonBody};
use crate::api::openapi::{Operation, body, describe};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::viewed::Viewer;
use crate::api::wire::{request, response};
use crate::conversation::{Action, MAX_PATCHES_BYTES, Outcome, PatchEvent, Rejection, Written};
use crate::formats::intake::edit::RESERVED_KEYS;
use crate::formats::intake::hints::is_pinned;
use crate::formats::json::{fields_of, get_field};
use crate::formats::stored::timed::is_timed;
use crate::shards::{ReadOptions, at_least};

/// The metadata of a message after a patch.
#[derive(Serialize, ToSchema)]
struct PatchedMessage {
    /// The conversation's version.
    version: u64,
    /// The message's seq. If an edit or a switch has copied the message, this is the seq of the newest copy.
    seq: u64,
    #[schema(value_type = Object)]
    metadata: Box<RawValue>,
}

pub(crate) async fn patch(
    State(scope): State<Scope>,
    name: EventName,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let (patch, expected) = request::metadata_patch(&body.bytes)?;
    let keys = || fields_of(std::str::from_utf8(&patch).unwrap_or_default());
    if let Some(reserved) = keys().find(|key| RESERVED_KEYS.contains(&&*key.name)) {
        let message = format!("metadata.{} belongs to the server or an adapter", reserved.name);
        return Err(ApiError::InvalidRequest(message));
    }
    let (event, at_version) = named(&scope, &id, name, ReadOptions::default(), false).await?;
    let appended = std::str::from_utf8(&event.body).ok().and_then(|body| get_field(body, "metadata"));
    // Pinning is stored in the message's record, so a patch would only change the metadata that reads show.
    let is_about_pin = |window| get_field(window, "pinned").is_some() || appended.is_some_and(is_pinned);
    if keys().any(|key| key.name == "window" && is_about_pin(key.value)) {
        let message = "A message is pinned or not when it is appended. To change that, append it again";
        return Err(ApiError::InvalidRequest(message.into()));
    }
    // Model requests are built from the stored message, which a patch does not change.
    let is_about_time = |window| get_field(window, "timed").is_some() || appended.is_some_and(is_timed);
    if keys().any(|key| key.name == "window" && is_about_time(key.value)) {
        let message = "A patch cannot change metadata.window.timed. Set it when you append the message";
        return Err(ApiError::InvalidRequest(message.into()));
    }
    let appended: std::collections::BTreeSet<_> =
        fields_of(appended.unwrap_or_default()).map(|key| key.name).collect();
    let keeps_nulls = keys().any(|key| key.value == "null" && appended.contains(&key.name));
    let action =
        Action::PatchEvent(PatchEvent { seq: event.seq, at_version, patch: patch.clone(), keeps_nulls });
    let (seq, version) = match conditions.propose(&scope, &id, expected, action).await {
        Ok(Outcome::Written(Written { seqs, version, .. })) => {
            (seqs.first().copied().unwrap_or(event.seq), version)
        }
        Ok(Outcome::Rejected(Rejection::InvalidMetadata { .. })) => {
            let what = "The patched metadata of all messages together".into();
            return Err(ApiError::TooLarge { what, limit_bytes: MAX_PATCHES_BYTES, setting: None });
        }
        other => return Err(ApiError::unexpected(other?)),
    };
    // Other keys may have been patched meanwhile.
    let (event, _) = named(&scope, &id, EventName::Seq(seq), at_least(version), false).await?;
    let metadata = Viewer::ALL.event(&event).ok_or(ApiError::NoSuchEvent)?.metadata();
    let metadata =
        serde_json::from_slice(&metadata).map_err(|error| ApiError::Internal(error.to_string()))?;
    Ok(response::json(StatusCode::OK, &PatchedMessage { version, seq, metadata }))
}

pub(crate) fn patch_doc() -> Operation {
    describe(
        "patch_metadata_of_event",
        "Merge top-level keys into the metadata of one event; `null` removes a key",
    )
    .id()
    .seq()
    .if_version()
    .guarded()
    .takes_any_object()
    .responds(200, "Merged.", body::<PatchedMessage>())
    .may_be_trimmed()
    .fails(&[400, 404, 408, 409, 413, 415])
}
