//! Requests for the checkpoints of a graph. Keys and cursors are hexadecimal, and data is in base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::fields::{flag, optional, parse_fields};
use super::{BATCH_MAX, Expected, Extras, IN_LIST};
use crate::api::error::ApiError;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::shape::{List, Object, must_be, string};
use crate::conversation::{
    CheckpointCursor, CheckpointEntry, CheckpointsQuery, EventId, MAX_CHECKPOINT_ENTRIES, WriteCheckpoints,
};

const KEY: &str = "16 lowercase hexadecimal digits";
const CURSOR: &str = "the cursor of an earlier response";

impl FromQuery for CheckpointsQuery {
    fn from_query(params: &Query<'_>) -> Result<CheckpointsQuery, ApiError> {
        let given = params.text("cursor")?.map(|text| cursor(text).ok_or_else(|| must_be("cursor", CURSOR)));
        let keys = params.text("keys")?.unwrap_or_default().split_terminator(',');
        Ok(CheckpointsQuery {
            cursor: given.transpose()?.unwrap_or_default(),
            keys: keys
                .map(|text| key(text).ok_or_else(|| must_be("Each key", KEY)))
                .collect::<Result<_, _>>()?,
        })
    }
}

#[derive(Deserialize)]
struct EntryFields<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    data: Option<&'a RawValue>,
    lazy: Option<&'a RawValue>,
    copy_of: Option<&'a RawValue>,
}

/// `POST .../checkpoints`: the write, and its preconditions.
pub(crate) fn checkpoints(bytes: &[u8]) -> Result<(WriteCheckpoints, Expected), ApiError> {
    #[derive(Deserialize)]
    struct Fields<'a> {
        #[serde(borrow)]
        cursor: Option<&'a RawValue>,
        add: Option<List<Object<EntryFields<'a>>, BATCH_MAX>>,
        remove: Option<List<&'a RawValue, MAX_CHECKPOINT_ENTRIES>>,
        create: Option<&'a RawValue>,
        if_version: Option<&'a RawValue>,
        if_transcript: Option<&'a RawValue>,
    }
    let (fields, _): (Fields<'_>, _) = parse_fields(bytes, IN_LIST)?;
    let removed = |raw| string(raw).and_then(|text| key(&text)).ok_or_else(|| must_be("Each of remove", KEY));
    let write = WriteCheckpoints {
        cursor: optional(fields.cursor, "cursor", CURSOR, |raw| cursor(&string(raw)?))?.unwrap_or_default(),
        remove: items(fields.remove, "remove")?.into_iter().map(removed).collect::<Result<_, _>>()?,
        add: items(fields.add, "add")?.into_iter().map(entry).collect::<Result<_, _>>()?,
        create: Extras::read(fields.create, None, None)?.create,
    };
    Ok((write, Expected::read(fields.if_version, fields.if_transcript)?))
}

fn items<T, const MAX: usize>(list: Option<List<T, MAX>>, field: &str) -> Result<Vec<T>, ApiError> {
    let Some(items) = list.map(|list| list.expect(field)).transpose()? else { return Ok(Vec::new()) };
    if items.count > MAX {
        return Err(must_be(field, &format!("a list of at most {MAX} items")));
    }
    Ok(items.kept)
}

fn entry(fields: Object<EntryFields<'_>>) -> Result<CheckpointEntry, ApiError> {
    let fields = fields.expect("Each of add")?;
    let data = fields.data.and_then(string).and_then(|text| STANDARD.decode(text.as_bytes()).ok());
    Ok(CheckpointEntry {
        key: fields.key.and_then(string).and_then(|text| key(&text)).ok_or_else(|| must_be("key", KEY))?,
        is_lazy: flag(fields.lazy, "lazy")?,
        copy_of: optional(fields.copy_of, "copy_of", "a message ID", string)?.map(|id| EventId::digest(&id)),
        data: data
            .filter(|data| !data.is_empty())
            .ok_or_else(|| must_be("data", "base64, and not empty"))?
            .into(),
    })
}

/// Accepts only the spelling that responses have.
fn key(text: &str) -> Option<u64> {
    let is_exact = text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if is_exact { u64::from_str_radix(text, 16).ok() } else { None }
}

fn cursor(text: &str) -> Option<CheckpointCursor> {
    let (epoch, number) = text.split_once('-')?;
    Some(CheckpointCursor { epoch: key(epoch)?, number: number.parse().ok()? })
}
