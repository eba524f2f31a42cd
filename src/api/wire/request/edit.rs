//! The body of `PUT .../events/{seq}`.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::fields::{digest, key_digest, named_estimator, named_format, parse_fields};
use super::{ALONE, Expected, Message, if_replying};
use crate::api::error::ApiError;
use crate::conversation::{Idempotency, IfReplying};
use crate::formats::Format;
use crate::formats::stored::timed;
use crate::tokens::Estimator;

pub(crate) struct Edit<'a> {
    /// The new message's raw JSON. It is parsed later, once the fields that it inherits from the old message
    /// are added.
    pub message: &'a str,
    pub format: Option<Format>,
    pub estimator: Option<Estimator>,
    pub idempotency: Option<Idempotency>,
    pub expected: Expected,
    pub if_replying: Option<IfReplying>,
}

impl<'a> Edit<'a> {
    /// `name` is the seq or the ID in the path.
    pub(crate) fn parse(bytes: &'a [u8], name: &str) -> Result<Edit<'a>, ApiError> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            event: Option<&'a RawValue>,
            format: Option<&'a RawValue>,
            estimator: Option<&'a RawValue>,
            idempotency_key: Option<&'a RawValue>,
            if_version: Option<&'a RawValue>,
            if_transcript: Option<&'a RawValue>,
            if_replying: Option<&'a RawValue>,
        }
        let (fields, _): (Fields<'a>, _) = parse_fields(bytes, ALONE)?;
        let required = || ApiError::InvalidRequest("event is required".into());
        let message = fields.event.ok_or_else(required)?.get();
        let idempotency = key_digest(fields.idempotency_key)?.map(|key| {
            let message = timed::without_date(message);
            let request = format!("edit {name:?} {:x}", xxhash_rust::xxh3::xxh3_128(message.as_bytes()));
            Idempotency { key, body: digest(request.as_bytes()) }
        });
        Ok(Edit {
            message,
            format: named_format(fields.format)?,
            estimator: named_estimator(fields.estimator)?,
            idempotency,
            expected: Expected::read(fields.if_version, fields.if_transcript)?,
            if_replying: if_replying(fields.if_replying)?,
        })
    }

    /// Reads the completed message, with its ID.
    pub(crate) fn read<'m>(&self, json: &'m str) -> Result<Message<'m>, ApiError> {
        let mut message = Message::read(json, self.format)
            .map_err(|why| ApiError::InvalidRequest(format!("event{why}")))?;
        message.find_id();
        Ok(message)
    }
}
