//! The body of a sync.

use std::ops::Range;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::fields::{digest, flag, key_digest, named_estimator, named_format, optional_number, parse_fields};
use super::{
    BATCH_MAX, BATCH_PARTS_MAX, Expected, Extras, IN_LIST, Location, Message, if_replying, too_large,
};
use crate::api::error::ApiError;
use crate::api::wire::file_links::LinkedFile;
use crate::api::wire::shape::{Items, List, must_be};
use crate::conversation::{Compared, Copies, Fingerprint, Idempotency, IfReplying, Put};
use crate::formats::Format;
use crate::formats::files::slots;
use crate::formats::intake::Rejected;
use crate::formats::json::string;
use crate::formats::stored::timed;
use crate::formats::sync::{History, NewEvent};
use crate::shards::{COMPARED_MAX, ComparedQuery};
use crate::tokens::Estimator;

/// `POST .../sync`. Most of its messages are in the log already, so they are not parsed here.
pub(crate) struct SyncRequest {
    /// Where each message is in the body.
    messages: Vec<Range<usize>>,
    format: Format,
    may_rewind: bool,
    is_loose: bool,
    pub base_count: Option<usize>,
    pub base_fingerprint: Option<Fingerprint>,
    pub wants_fingerprint: bool,
    pub query: ComparedQuery,
    pub estimator: Option<Estimator>,
    pub idempotency: Option<Idempotency>,
    pub expected: Expected,
    pub if_replying: Option<IfReplying>,
    pub create: Option<Put>,
    pub metadata: Option<Bytes>,
}

#[derive(Deserialize)]
struct Fields<'a> {
    #[serde(borrow)]
    messages: Option<List<&'a RawValue, COMPARED_MAX>>,
    format: Option<&'a RawValue>,
    rewind: Option<&'a RawValue>,
    loose: Option<&'a RawValue>,
    base_version: Option<&'a RawValue>,
    base_count: Option<&'a RawValue>,
    base_fingerprint: Option<&'a RawValue>,
    fingerprint: Option<&'a RawValue>,
    partial: Option<&'a RawValue>,
    estimator: Option<&'a RawValue>,
    idempotency_key: Option<&'a RawValue>,
    if_version: Option<&'a RawValue>,
    if_transcript: Option<&'a RawValue>,
    if_replying: Option<&'a RawValue>,
    create: Option<&'a RawValue>,
    metadata: Option<&'a RawValue>,
}

impl SyncRequest {
    pub(crate) fn parse(bytes: &[u8]) -> Result<SyncRequest, ApiError> {
        let (fields, _): (Fields<'_>, _) = parse_fields(bytes, IN_LIST)?;
        let required = |field: &str| ApiError::InvalidRequest(format!("{field} is required"));
        let Items { kept, count } =
            fields.messages.ok_or_else(|| required("messages"))?.expect("messages")?;
        if count > COMPARED_MAX {
            return Err(must_be("messages", &format!("an array of at most {COMPARED_MAX}, not {count}")));
        }
        let format = named_format(fields.format)?.ok_or_else(|| required("format"))?;
        let base_version = optional_number(fields.base_version, "base_version")?;
        let base_count = optional_number(fields.base_count, "base_count")?.map(|count| count as usize);
        let is_partial = flag(fields.partial, "partial")?;
        let may_rewind = flag(fields.rewind, "rewind")?;
        if base_version.is_none() && (is_partial || base_count.is_some()) {
            return Err(ApiError::InvalidRequest("partial and base_count need base_version".into()));
        }
        let base_fingerprint = fields.base_fingerprint.map(|json| {
            let parsed = base_version.and(string(json.get())).and_then(|text| Fingerprint::parse(&text));
            parsed.ok_or_else(|| must_be("base_fingerprint", "the fingerprint of base_version"))
        });
        if is_partial && base_count.is_some() {
            return Err(ApiError::InvalidRequest("partial and base_count exclude each other".into()));
        }
        let messages: Vec<&str> = kept.into_iter().map(RawValue::get).collect();
        let is_loose = flag(fields.loose, "loose")?;
        let first_id =
            History { messages: &messages, format, is_partial, base_count: 0, may_rewind, is_loose }
                .first_id();
        let Extras { create, metadata, .. } = Extras::read(fields.create, fields.metadata, None)?;
        // The digest omits the preconditions, so that a retry may change them, as it may for an append.
        let idempotency = key_digest(fields.idempotency_key)?.map(|key| {
            let mut hash = xxhash_rust::xxh3::Xxh3::new();
            messages.iter().for_each(|message| hash.update(timed::without_date(message).as_bytes()));
            let request = format!("sync {:x} {may_rewind} {is_partial} {metadata:?}", hash.digest128());
            Idempotency { key, body: digest(request.as_bytes()) }
        });
        let start = |message: &str| message.as_ptr().addr() - bytes.as_ptr().addr();
        Ok(SyncRequest {
            messages: messages.iter().map(|message| start(message)..start(message) + message.len()).collect(),
            format,
            may_rewind,
            is_loose,
            base_count,
            base_fingerprint: base_fingerprint.transpose()?,
            wants_fingerprint: flag(fields.fingerprint, "fingerprint")?,
            query: ComparedQuery {
                base_version,
                is_partial,
                first_id,
                with_branches: !is_partial,
                maps_edits: !is_partial,
            },
            estimator: named_estimator(fields.estimator)?,
            idempotency,
            expected: Expected::read(fields.if_version, fields.if_transcript)?,
            if_replying: if_replying(fields.if_replying)?,
            create,
            metadata,
        })
    }

    /// The JSON of each message. `bytes` are those that were parsed.
    pub(crate) fn messages<'a>(&self, bytes: &'a [u8]) -> Vec<&'a str> {
        let text = str::from_utf8(bytes).unwrap_or_default();
        self.messages.iter().filter_map(|range| text.get(range.clone())).collect()
    }

    pub(crate) fn history<'a>(&self, messages: &'a [&'a str]) -> History<'a> {
        let is_partial = self.query.is_partial;
        let base_count = self.base_count.unwrap_or(0);
        History {
            messages,
            format: self.format,
            is_partial,
            base_count,
            may_rewind: self.may_rewind,
            is_loose: self.is_loose,
        }
    }
}

/// Fails if a message of the history is invalid.
pub(crate) fn check_history(history: History<'_>) -> Result<(), ApiError> {
    history.messages.iter().enumerate().try_for_each(|(position, json)| {
        Message::read(json, Some(history.format)).map(drop).map_err(|rejected| invalid(position, &rejected))
    })
}

/// What one write appends.
#[derive(Default)]
pub(crate) struct Batch<'a> {
    pub messages: Vec<Message<'a>>,
    pub copies: Copies,
}

/// Parses the messages to append, in batches that each fit into one write. There is always at least one
/// batch. `copied_at` is the version of the compared log, or `None` if the conversation does not exist.
pub(crate) fn batches<'a>(
    new: &'a [NewEvent<'_>],
    copied_at: Option<u64>,
    one_bytes_max: usize,
) -> Result<Vec<Batch<'a>>, ApiError> {
    let mut batches = Vec::new();
    let mut batch = Batch::default();
    let mut parts = 0;
    let mut trimmed = Vec::new();
    for event in new {
        let position = event.position.unwrap_or_default();
        let message = event.read().map_err(|rejected| invalid(position, &rejected))?;
        if let (Some(copied @ &Compared { seq, original: Some(original), .. }), Some(version)) =
            (event.copy_of, copied_at)
        {
            batch.copies.push(batch.messages.len(), seq);
            batch.copies.from_bodies.add_calls(original, message.parts.iter().map(|part| part.facts.tool));
            trimmed.extend(copied.is_trimmed.then_some((batches.len(), original, copied.message, version)));
            continue;
        }
        if event.position.is_some() && message.body_bytes() > one_bytes_max {
            return Err(too_large(Location::Item("messages", position).to_string().into(), one_bytes_max));
        }
        // Links were replaced by their files earlier, so any remaining link could not be followed.
        if event.copy_of.is_none()
            && event.json.contains("/files/")
            && slots(&event.json).iter().any(|slot| LinkedFile::of(slot).is_some())
        {
            let at = Location::Item("messages", position);
            return Err(ApiError::InvalidRequest(format!(
                "{at} links to a file that was redacted or erased, or to another conversation's file \
                 without its signature: send the file, or leave it out"
            )));
        }
        parts += message.parts.len();
        if batch.messages.len() == BATCH_MAX || parts > BATCH_PARTS_MAX {
            batches.push(std::mem::take(&mut batch));
            parts = message.parts.len();
        }
        batch.messages.push(message);
    }
    batches.push(batch);
    for (at, original, body, version) in trimmed.into_iter().rev().take(BATCH_MAX) {
        batches[at].copies.from_bodies.add_trimmed(
            original,
            Bytes::copy_from_slice(body.as_bytes()),
            version,
        );
    }
    Ok(batches)
}

fn invalid(position: usize, rejected: &Rejected) -> ApiError {
    ApiError::InvalidRequest(format!("{}{rejected}", Location::Item("messages", position)))
}
