//! The bodies of requests that write replies.

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::fields::{
    bounded_metadata, checked, flag, key_digest, named_estimator, named_format, object, optional,
    optional_number, parse_fields, rewind_to,
};
use super::{Expected, Extras, IN_LIST, Location, Message, Messages, event_ids, read, read_list, too_large};
use crate::api::error::ApiError;
use crate::api::wire::shape::{Items, List, must_be, string, whole_number};
use crate::conversation::{EventId, Idempotency, IfReplying, Rescue, Write};
use crate::formats::Format;
use crate::formats::intake::digest_of;
use crate::formats::receipt::in_chunk;
use crate::formats::reply::ReplyFormat;
use crate::tokens::Estimator;

const IDLE_SECONDS: RangeInclusive<u32> = 5..=600;
const IDLE_SECONDS_DEFAULT: u32 = 30;
const ATTEMPTS: RangeInclusive<u32> = 1..=20;
const TOOL_SECONDS: RangeInclusive<u32> = 5..=3_600;
/// Maximum number of chunks of one request. However small a chunk is, it costs some tens of bytes of memory.
const CHUNKS_MAX: usize = 100_000;

/// The values of `if_replying`.
pub(crate) const IF_REPLYING: [(&str, IfReplying); 3] =
    [("reject", IfReplying::Reject), ("stop", IfReplying::Stop), ("proceed", IfReplying::Proceed)];
/// The additional value of `if_replying` that only an append accepts.
pub(crate) const QUEUE: &str = "queue";

/// `PUT .../replies/{reply}`.
pub(crate) struct Begin {
    pub format: ReplyFormat,
    /// The name of the token estimator, already validated.
    pub estimator: Option<String>,
    pub metadata: Option<Bytes>,
    pub idle_seconds: u32,
    pub rescue: Option<Rescue>,
    pub continues: Option<u64>,
    pub take_over: bool,
    /// The new writer begins a new attempt. Implies `take_over`.
    pub restart: bool,
    pub expected: Expected,
    pub if_replying: Option<IfReplying>,
    /// What to apply before the reply begins. It lacks its messages, whose tokens are not counted yet.
    pub write: Option<Write>,
    /// The model call for which to return a request.
    pub call: Option<String>,
}

impl Begin {
    /// Also returns the messages to append. They are in the reply's format.
    pub(crate) fn parse(bytes: &[u8], one_bytes_max: usize) -> Result<(Begin, Vec<Message<'_>>), ApiError> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            format: Option<&'a RawValue>,
            estimator: Option<&'a RawValue>,
            metadata: Option<&'a RawValue>,
            idle_seconds: Option<&'a RawValue>,
            attempts: Option<&'a RawValue>,
            tool_seconds: Option<&'a RawValue>,
            continues: Option<&'a RawValue>,
            take_over: Option<&'a RawValue>,
            restart: Option<&'a RawValue>,
            if_version: Option<&'a RawValue>,
            if_transcript: Option<&'a RawValue>,
            if_replying: Option<&'a RawValue>,
            event: Option<&'a RawValue>,
            events: Option<Messages<'a>>,
            rewind_to: Option<&'a RawValue>,
            create: Option<&'a RawValue>,
            idempotency_key: Option<&'a RawValue>,
            call: Option<&'a RawValue>,
        }
        let (fields, _): (Fields<'_>, _) = parse_fields(bytes, IN_LIST)?;
        let format = fields.format.and_then(string).and_then(|name| ReplyFormat::parse(&name));
        let format = format.ok_or_else(|| {
            must_be("format", &format!("one of {}", ReplyFormat::ALL.map(ReplyFormat::name).join(", ")))
        })?;
        let continues = optional_number(fields.continues, "continues")?;
        if continues.is_some() && format != ReplyFormat::Of(Format::AiSdk) {
            return Err(ApiError::InvalidRequest("continues requires the format ai-sdk".into()));
        }
        named_estimator(fields.estimator)?;
        let idle_seconds = within(fields.idle_seconds, "idle_seconds", IDLE_SECONDS)?;
        let attempts = within(fields.attempts, "attempts", ATTEMPTS)?;
        let tool_seconds = within(fields.tool_seconds, "tool_seconds", TOOL_SECONDS)?;
        if tool_seconds.is_some() && attempts.is_none() {
            return Err(ApiError::InvalidRequest("tool_seconds requires attempts".into()));
        }
        let metadata = optional(fields.metadata, "metadata", "an object", object)?;
        // The metadata will lie one level deep in a message.
        metadata.map(|json| checked(format!("[{json}]").as_bytes(), 0).map(drop)).transpose()?;
        let restart = flag(fields.restart, "restart")?;

        let of_messages = format.of_messages();
        let messages = match (fields.event, fields.events) {
            (None, None) => Vec::new(),
            (None, Some(many)) => {
                read_list(many, 0, of_messages, "events", one_bytes_max, ApiError::InvalidRequest)?
            }
            (Some(one), None) if one.get().len() > one_bytes_max => {
                return Err(too_large("event".into(), one_bytes_max));
            }
            (Some(one), None) => {
                checked(one.get().as_bytes(), 0)?;
                vec![read(one, of_messages, Location::One("event"))?]
            }
            (Some(_), Some(_)) => return Err(ApiError::InvalidRequest("event excludes events".into())),
        };
        let extras =
            Extras { rewind_to: rewind_to(fields.rewind_to)?, ..Extras::read(fields.create, None, None)? };
        let key = key_digest(fields.idempotency_key)?;
        let has_write = !messages.is_empty() || extras != Extras::default();
        if has_write && continues.is_some() {
            return Err(ApiError::InvalidRequest("continues excludes events, rewind_to and create".into()));
        }
        let write = Write {
            event_ids: event_ids(&messages, "events", false)?,
            idempotency: key.map(|key| Idempotency { key, body: extras.digest_with(digest_of(&messages)) }),
            create: extras.create,
            rewind_to: extras.rewind_to,
            ..Write::default()
        };
        let begin = Begin {
            format,
            estimator: fields.estimator.and_then(string).map(String::from),
            metadata: metadata.map(bounded_metadata).transpose()?,
            idle_seconds: idle_seconds.unwrap_or(IDLE_SECONDS_DEFAULT),
            rescue: attempts.map(|attempts| Rescue { attempts, tool_seconds }),
            continues,
            take_over: flag(fields.take_over, "take_over")? || restart,
            restart,
            expected: Expected::read(fields.if_version, fields.if_transcript)?,
            if_replying: if_replying(fields.if_replying)?,
            write: has_write.then_some(write),
            call: optional(fields.call, "call", "an object", object)?.map(String::from),
        };
        Ok((begin, messages))
    }
}

/// Reads an optional whole number that must lie in a range.
fn within(raw: Option<&RawValue>, field: &str, range: RangeInclusive<u32>) -> Result<Option<u32>, ApiError> {
    let read = |raw| {
        let number = whole_number(raw).and_then(|number| number.try_into().ok());
        let expected = || format!("a whole number from {} to {}", range.start(), range.end());
        number.filter(|number| range.contains(number)).ok_or_else(|| must_be(field, &expected()))
    };
    raw.map(read).transpose()
}

/// `POST .../replies/{reply}/chunks`. The chunks share the body's memory.
pub(crate) fn chunks(
    body: &Bytes,
    format: ReplyFormat,
    one_bytes_max: usize,
) -> Result<Vec<Bytes>, ApiError> {
    #[derive(Deserialize)]
    struct Fields<'a> {
        #[serde(borrow)]
        chunks: Option<List<&'a RawValue, CHUNKS_MAX>>,
    }
    let (fields, _): (Fields<'_>, _) = parse_fields(body, IN_LIST)?;
    let Items { kept, count } =
        fields.chunks.ok_or_else(|| must_be("chunks", "an array"))?.expect("chunks")?;
    if count > CHUNKS_MAX {
        return Err(must_be("chunks", &format!("an array of at most {CHUNKS_MAX}, not {count}")));
    }
    let checked = |(index, chunk): (usize, &str)| {
        if !format.accepts(chunk) && in_chunk(chunk.as_bytes()).is_none() {
            let kind = if format == ReplyFormat::Text { "a string" } else { "an object" };
            Err(must_be(&format!("chunks[{index}]"), &format!("{kind} in the format {}", format.name())))
        } else if chunk.len() > one_bytes_max {
            Err(chunk_too_large(one_bytes_max))
        } else {
            Ok(body.slice_ref(chunk.as_bytes()))
        }
    };
    kept.into_iter().map(RawValue::get).enumerate().map(checked).collect()
}

pub(crate) fn chunk_too_large(limit_bytes: usize) -> ApiError {
    too_large("A chunk".into(), limit_bytes)
}

/// `POST .../replies/{reply}/end`.
pub(crate) struct End<'a> {
    pub next: Option<u64>,
    /// Whether the model call has failed. An `error` implies it.
    pub failed: bool,
    /// Any JSON that says why the model call has failed.
    pub error: Option<&'a str>,
    /// Appended instead of the assembled message.
    pub messages: Option<Vec<Message<'a>>>,
    pub event_ids: Vec<Option<EventId>>,
    pub estimator: Option<Estimator>,
    pub expected: Expected,
}

impl<'a> End<'a> {
    /// An empty body is allowed. Messages are in the reply's format unless the body names another.
    pub(crate) fn parse(bytes: &'a [u8], of: ReplyFormat, one_bytes_max: usize) -> Result<End<'a>, ApiError> {
        #[derive(Deserialize, Default)]
        struct Fields<'a> {
            #[serde(borrow)]
            next: Option<&'a RawValue>,
            failed: Option<&'a RawValue>,
            error: Option<&'a RawValue>,
            events: Option<Messages<'a>>,
            messages: Option<Messages<'a>>,
            format: Option<&'a RawValue>,
            estimator: Option<&'a RawValue>,
            if_version: Option<&'a RawValue>,
            if_transcript: Option<&'a RawValue>,
        }
        let fields: Fields<'a> =
            if bytes.trim_ascii().is_empty() { Fields::default() } else { parse_fields(bytes, IN_LIST)?.0 };
        let format = named_format(fields.format)?.or(of.of_messages());
        let field = if fields.events.is_some() { "events" } else { "messages" };
        let read = |list| read_list(list, 0, format, field, one_bytes_max, ApiError::InvalidRequest);
        let messages = fields.events.or(fields.messages).map(read).transpose()?;
        Ok(End {
            next: optional_number(fields.next, "next")?,
            failed: flag(fields.failed, "failed")? || fields.error.is_some(),
            error: fields.error.map(RawValue::get),
            event_ids: event_ids(messages.as_deref().unwrap_or_default(), field, false)?,
            messages,
            estimator: named_estimator(fields.estimator)?,
            expected: Expected::read(fields.if_version, fields.if_transcript)?,
        })
    }
}

pub(super) fn if_replying(raw: Option<&RawValue>) -> Result<Option<IfReplying>, ApiError> {
    let read = |raw| {
        let word = string(raw)?;
        IF_REPLYING.into_iter().find_map(|(name, value)| (name == word).then_some(value))
    };
    optional(raw, "if_replying", "one of reject, stop, proceed", read)
}

/// Reads `if_replying` of an append, and also returns whether its value is `queue`.
pub(super) fn if_replying_or_queue(raw: Option<&RawValue>) -> Result<(Option<IfReplying>, bool), ApiError> {
    if raw.and_then(string).is_some_and(|word| word == QUEUE) {
        return Ok((None, true));
    }
    Ok((if_replying(raw).map_err(|_| must_be("if_replying", "one of reject, stop, proceed, queue"))?, false))
}
