//! The bodies of requests about the versions of messages.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::fields::{flag, optional_number, parse_fields};
use super::{ALONE, Expected, if_replying};
use crate::api::error::ApiError;
use crate::api::wire::shape::{must_be, string};
use crate::conversation::{IfReplying, Relation, RelationKind};

/// `POST .../switch`.
pub(crate) struct Switch {
    pub to_seq: u64,
    pub expected: Expected,
    pub if_replying: Option<IfReplying>,
}

impl Switch {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Switch, ApiError> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            to_seq: Option<&'a RawValue>,
            if_version: Option<&'a RawValue>,
            if_transcript: Option<&'a RawValue>,
            if_replying: Option<&'a RawValue>,
        }
        let (fields, _): (Fields<'_>, _) = parse_fields(bytes, ALONE)?;
        Ok(Switch {
            to_seq: seq(fields.to_seq, "to_seq")?,
            expected: Expected::read(fields.if_version, fields.if_transcript)?,
            if_replying: if_replying(fields.if_replying)?,
        })
    }
}

/// `POST .../edits`: a relation, `append` and the preconditions.
pub(crate) fn relation(bytes: &[u8]) -> Result<(Relation, bool, Expected), ApiError> {
    #[derive(Deserialize)]
    struct Fields<'a> {
        #[serde(borrow)]
        r#type: Option<&'a RawValue>,
        from_seq: Option<&'a RawValue>,
        to_seq: Option<&'a RawValue>,
        of_seq: Option<&'a RawValue>,
        append: Option<&'a RawValue>,
        if_version: Option<&'a RawValue>,
        if_transcript: Option<&'a RawValue>,
    }
    let (fields, _): (Fields<'_>, _) = parse_fields(bytes, ALONE)?;
    let name = fields.r#type.and_then(string).unwrap_or_default();
    let relation = Relation {
        kind: RelationKind::named(&name)
            .ok_or_else(|| must_be("type", "copy, moved, edited, alternative or removed"))?,
        from_seq: seq(fields.from_seq, "from_seq")?,
        to_seq: seq(fields.to_seq, "to_seq")?,
        of_seq: seq(fields.of_seq, "of_seq")?,
    };
    if !relation.is_valid() {
        return Err(must_be("from_seq to to_seq", "a range after the events that of_seq begins"));
    }
    let appends = flag(fields.append, "append")?;
    if appends && !relation.is_copy() {
        return Err(must_be("type", "copy or moved to append"));
    }
    Ok((relation, appends, Expected::read(fields.if_version, fields.if_transcript)?))
}

fn seq(raw: Option<&RawValue>, field: &'static str) -> Result<u64, ApiError> {
    optional_number(raw, field)?.ok_or_else(|| must_be(field, "a seq"))
}
