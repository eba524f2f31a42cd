//! Parses and validates request bodies. They are read once and borrowed from the received bytes. Errors use
//! the names that the client used.
//!
//! The contents of a message are checked by [`formats::intake`](crate::formats::intake). Decisions where the
//! API contract is silent:
//! - A field that the server reads must not occur twice in one object (400). Inside parts and metadata,
//!   duplicates are allowed, and the last one counts where the server looks.
//! - `null` for an optional field means that it is absent. The exception is an expiry, for which it means
//!   never.
//! - Go and .NET write a time that nobody has set as the year 1. In settings, that counts as absent too.

mod call;
mod checkpoints;
mod compact;
mod edit;
mod fields;
mod fork;
mod replies;
mod sync;
mod tree;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::value::RawValue;

pub(crate) use self::call::{CallStage, ModelCall, OverflowReport, RecoveryReport, References};
pub(crate) use self::checkpoints::checkpoints;
pub(crate) use self::compact::{Compact, CompactOptions};
pub(crate) use self::edit::Edit;
use self::fields::{
    EXACT_MAX, EXPIRY_SECONDS_MAX, SIGNED, any_date_ms, bounded_metadata, checked, digest, even_null, expiry,
    flag, is_set, key_digest, named_estimator, named_format, object, optional, optional_number, parse_fields,
    policy_in_snake_case, positive, ratio, rewind_to, syntax,
};
use self::fork::ForkFields;
pub(crate) use self::fork::{ForkOf, SharedVersion};
pub(crate) use self::replies::{Begin, End, IF_REPLYING, QUEUE, chunk_too_large, chunks};
use self::replies::{if_replying, if_replying_or_queue};
pub(crate) use self::sync::{Batch, SyncRequest, batches, check_history};
pub(crate) use self::tree::{Switch, relation};
use super::names::{self, beginning, is_harmless};
use super::shape::{Items, List, Object, is_object, must_be};
use crate::api::error::{ApiError, BODY_SETTING};
use crate::conversation::{
    EventId, Guard, Idempotency, IfReplying, MAX_PARTS, Policy, Put, RetentionKeys, RetentionPeriod,
};
use crate::formats::Format;
pub(crate) use crate::formats::intake::Message;
use crate::formats::intake::{Rejected, digest_of};
use crate::formats::json::check::KEPT_DEPTH_MAX;
use crate::formats::json::{get_field, integer};
use crate::formats::stored::date::date;
use crate::tokens::Estimator;

/// Maximum number of events of one batch, and of messages of one replacement.
pub(crate) const BATCH_MAX: usize = 1_000;
/// Maximum number of parts of all messages in a batch together. However small a part is, it costs some
/// hundred bytes of memory and some time.
const BATCH_PARTS_MAX: usize = 64 * MAX_PARTS;
/// How many levels a body may have around stored JSON: one if it is a field of the body, two if it is in a
/// list.
const ALONE: usize = 1;
const IN_LIST: usize = 2;

/// `POST .../events`.
pub(crate) struct Append<'a> {
    pub messages: Vec<Message<'a>>,
    /// Replaces the node's estimator for these messages.
    pub estimator: Option<Estimator>,
    pub options: AppendOptions,
}

/// How messages are appended.
pub(crate) struct AppendOptions {
    /// The own id of each message. Empty if none has one.
    pub event_ids: Vec<Option<EventId>>,
    /// Whether the events came as a list. Then the response has a list too.
    pub is_batch: bool,
    pub idempotency: Option<Idempotency>,
    pub expected: Expected,
    pub if_replying: Option<IfReplying>,
    pub queues: bool,
    /// `None` for a plain append. Boxed, so that plain appends do not need memory for it.
    pub extras: Option<Box<Extras>>,
}

/// What an append does other than appending, in the same step.
#[derive(Default, PartialEq)]
pub(crate) struct Extras {
    /// Creates the conversation with these settings, unless it exists.
    pub create: Option<Put>,
    /// Merged into the metadata.
    pub metadata: Option<Bytes>,
    /// Deletes the conversation after everything else, so that it can only be read.
    pub close: bool,
    /// See [`Write`](crate::conversation::Write) for these three.
    pub rewind_to: Option<i64>,
    pub keep_ids: bool,
    pub due: bool,
}

impl<'a> Append<'a> {
    /// `one_bytes_max` limits a body with a single event, and each event of a batch.
    pub(crate) fn parse(bytes: &'a [u8], one_bytes_max: usize) -> Result<Append<'a>, ApiError> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            event: Option<&'a RawValue>,
            events: Option<Messages<'a>>,
            format: Option<&'a RawValue>,
            estimator: Option<&'a RawValue>,
            idempotency_key: Option<&'a RawValue>,
            if_version: Option<&'a RawValue>,
            if_transcript: Option<&'a RawValue>,
            if_replying: Option<&'a RawValue>,
            create: Option<&'a RawValue>,
            metadata: Option<&'a RawValue>,
            close: Option<&'a RawValue>,
            rewind_to: Option<&'a RawValue>,
            replace: Option<&'a RawValue>,
            keep_ids: Option<&'a RawValue>,
            due: Option<&'a RawValue>,
        }
        let (fields, depth): (Fields<'a>, _) = parse_fields(bytes, IN_LIST)?;
        let format = named_format(fields.format)?;
        let (mut messages, is_batch) = match (fields.event, fields.events) {
            (Some(one), None) => (vec![read(one, format, Location::One("event"))?], false),
            (None, Some(many)) => {
                (read_list(many, 1, format, "events", one_bytes_max, ApiError::InvalidRequest)?, true)
            }
            _ => return Err(ApiError::InvalidRequest("either event or events is required".into())),
        };
        if !is_batch && depth > KEPT_DEPTH_MAX + ALONE {
            checked(bytes, ALONE)?;
        }
        if !is_batch && bytes.len() > one_bytes_max {
            return Err(too_large("The request body".into(), one_bytes_max));
        }
        let expected = Expected::read(fields.if_version, fields.if_transcript)?;
        let (if_replying, queues) = if_replying_or_queue(fields.if_replying)?;
        let extras = Extras {
            rewind_to: rewind_to(fields.rewind_to)?,
            keep_ids: flag(fields.keep_ids, "keep_ids")?,
            due: flag(fields.due, "due")?,
            ..Extras::read(fields.create, fields.metadata, fields.close)?
        };
        if flag(fields.replace, "replace")? {
            let message = "replace was removed: send the messages to POST .../sync, with \"rewind\": true";
            return Err(ApiError::InvalidRequest(message.into()));
        }
        if extras.keep_ids {
            messages.iter_mut().for_each(Message::find_id);
        }
        let event_ids = event_ids(&messages, "events", extras.keep_ids)?;
        let extras = (extras != Extras::default()).then(|| Box::new(extras));
        let idempotency = key_digest(fields.idempotency_key)?.map(|key| {
            let body = digest_of(&messages);
            Idempotency { key, body: extras.as_ref().map_or(body, |extras| extras.digest_with(body)) }
        });
        let options =
            AppendOptions { event_ids, is_batch, idempotency, expected, if_replying, queues, extras };
        Ok(Append { messages, estimator: named_estimator(fields.estimator)?, options })
    }
}

impl Extras {
    fn read(
        create: Option<&RawValue>,
        metadata: Option<&RawValue>,
        close: Option<&RawValue>,
    ) -> Result<Extras, ApiError> {
        let create = optional(create, "create", "an object", object)?;
        let create = create.map(|json| Settings::parse(json.as_bytes())).transpose()?;
        if create.as_ref().is_some_and(|settings| settings.fork_of.is_some()) {
            return Err(ApiError::InvalidRequest("create must not have fork_of: only PUT can fork".into()));
        }
        if create.as_ref().is_some_and(|settings| settings.expected != Expected::default()) {
            let message = "create must not have if_version or if_transcript: put them beside it";
            return Err(ApiError::InvalidRequest(message.into()));
        }
        let metadata = optional(metadata, "metadata", "an object", object)?;
        let metadata = metadata.map(|json| {
            checked(json.as_bytes(), 0)?;
            bounded_metadata(json)
        });
        let metadata = metadata.transpose()?;
        let close = flag(close, "close")?;
        Ok(Extras { create: create.map(|settings| settings.put), metadata, close, ..Extras::default() })
    }

    /// Extends the digest of the `messages` with the extras that a retry must repeat. A retry may omit
    /// `create`, because the conversation exists by then.
    fn digest_with(&self, mut messages: [u8; 16]) -> [u8; 16] {
        if self.rewind_to.is_some() {
            // Stored digests cover this text, so it must not change.
            let rewinds = format!("rewind_to {:?} replace false", self.rewind_to);
            messages = digest(&[&messages[..], rewinds.as_bytes()].concat());
        }
        if self.due {
            messages = digest(&[&messages[..], b"due"].concat());
        }
        if self.metadata.is_none() && !self.close {
            return messages;
        }
        let metadata = self.metadata.as_deref().unwrap_or_default();
        digest(&[&messages[..], &[u8::from(self.close)][..], metadata].concat())
    }
}

/// `POST .../rewind`.
#[derive(Debug, PartialEq)]
pub(crate) struct Rewind {
    /// The last event that stays. A negative number rewinds as many of the newest events.
    pub to_seq: i64,
    /// The format in which the response returns the rewound messages.
    pub format: Option<Format>,
    pub expected: Expected,
    pub idempotency: Option<Idempotency>,
    pub if_replying: Option<IfReplying>,
}

impl Rewind {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Rewind, ApiError> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            to_seq: Option<&'a RawValue>,
            format: Option<&'a RawValue>,
            if_version: Option<&'a RawValue>,
            if_transcript: Option<&'a RawValue>,
            idempotency_key: Option<&'a RawValue>,
            if_replying: Option<&'a RawValue>,
        }
        let (fields, _): (Fields<'_>, _) = parse_fields(bytes, ALONE)?;
        let to_seq =
            fields.to_seq.and_then(|raw| integer(raw.get())).ok_or_else(|| must_be("to_seq", SIGNED))?;
        let body = digest(format!("rewind {to_seq}").as_bytes());
        Ok(Rewind {
            to_seq,
            idempotency: key_digest(fields.idempotency_key)?.map(|key| Idempotency { key, body }),
            format: named_format(fields.format)?,
            expected: Expected::read(fields.if_version, fields.if_transcript)?,
            if_replying: if_replying(fields.if_replying)?,
        })
    }
}

/// `PUT` of a conversation.
#[derive(Debug)]
pub(crate) struct Settings {
    pub put: Put,
    /// With a copy of the log, `put` is empty.
    pub fork_of: Option<ForkOf>,
    pub expected: Expected,
}

impl Settings {
    /// An empty body is allowed, and sets nothing.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Settings, ApiError> {
        #[derive(Deserialize, Default)]
        struct Fields<'a> {
            #[serde(borrow)]
            token_budget: Option<&'a RawValue>,
            trigger_ratio: Option<&'a RawValue>,
            policy: Option<&'a RawValue>,
            metadata: Option<&'a RawValue>,
            created_at: Option<&'a RawValue>,
            updated_at: Option<&'a RawValue>,
            #[serde(default, deserialize_with = "even_null")]
            expires_in_seconds: Option<&'a RawValue>,
            #[serde(default, deserialize_with = "even_null")]
            expires_at: Option<&'a RawValue>,
            if_version: Option<&'a RawValue>,
            if_transcript: Option<&'a RawValue>,
            fork_of: Option<Object<ForkFields<'a>>>,
        }
        let fields: Fields<'_> =
            if bytes.trim_ascii().is_empty() { Fields::default() } else { parse_fields(bytes, ALONE)?.0 };
        let budget = |raw: &RawValue| positive(raw).filter(|budget| *budget <= EXACT_MAX);
        let token_budget =
            optional(fields.token_budget, "token_budget", "a whole number from 1 to 2^53 - 1", budget)?;
        let trigger_ratio =
            optional(fields.trigger_ratio, "trigger_ratio", "a number above 0 and at most 1", ratio)?;
        let policy = fields.policy.map(|raw| Policy::parse_new(policy_in_snake_case(raw.get())));
        let policy = policy.transpose().map_err(|error| ApiError::InvalidRequest(error.to_string()))?;
        let metadata =
            optional(fields.metadata, "metadata", "an object", object)?.map(bounded_metadata).transpose()?;
        // A ratio alongside the policy takes precedence over one inside it.
        let trigger_ratio = trigger_ratio.or_else(|| policy.as_ref().and_then(Policy::trigger_ratio));
        let expected = Expected::read(fields.if_version, fields.if_transcript)?;
        // The Unix epoch is the other common value of an unset time.
        let is_date = |raw: &&RawValue| is_set(raw) && date(raw.get()) != Some(Timestamp::UNIX_EPOCH);
        let time = |raw: Option<&RawValue>, field: &str| {
            optional(raw.filter(is_date), field, "a date in RFC 3339, or a Unix time", any_date_ms)
        };
        let put = Put {
            token_budget,
            trigger_ratio,
            policy,
            metadata,
            created_at_ms: time(fields.created_at, "created_at")?,
            updated_at_ms: time(fields.updated_at, "updated_at")?,
            expiry: expiry(fields.expires_in_seconds, fields.expires_at.filter(is_set))?,
        };
        let fork_of = fields.fork_of.map(ForkOf::read).transpose()?;
        if matches!(fork_of, Some(ForkOf::Log { .. })) && put != Put::default() {
            let message = "fork_of goes with no other settings: a fork begins with those of its source";
            return Err(ApiError::InvalidRequest(message.into()));
        }
        Ok(Settings { put, fork_of, expected })
    }
}

/// `PATCH .../metadata`: a JSON object, as received. If its only field is an object called `metadata`, that
/// object is the patch. Preconditions may be sent alongside it, as in a `PUT`, and are returned with it.
pub(crate) fn metadata_patch(bytes: &[u8]) -> Result<(Bytes, Expected), ApiError> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Wrapped<'a> {
        #[serde(borrow)]
        metadata: &'a RawValue,
        #[serde(alias = "ifVersion")]
        if_version: Option<&'a RawValue>,
        #[serde(alias = "ifTranscript")]
        if_transcript: Option<&'a RawValue>,
    }
    let raw: &RawValue = serde_json::from_str(checked(bytes, 0)?.0).map_err(syntax)?;
    if !is_object(raw) {
        return Err(must_be("The body", "an object"));
    }
    let wrapped =
        serde_json::from_str::<Wrapped>(raw.get()).ok().filter(|wrapped| is_object(wrapped.metadata));
    if wrapped.is_none() {
        check_bare_patch(raw.get())?;
    }
    let wrapped = wrapped.unwrap_or(Wrapped { metadata: raw, if_version: None, if_transcript: None });
    Ok((
        bounded_metadata(wrapped.metadata.get())?,
        Expected::read(wrapped.if_version, wrapped.if_transcript)?,
    ))
}

/// Rejects a patch that would store a narrowing name which was meant for the server. Keys such as `since` or
/// `owned_by` are ordinary metadata, unless they stand beside an object called `metadata`.
fn check_bare_patch(patch: &str) -> Result<(), ApiError> {
    let is_wrapped = get_field(patch, "metadata").is_some_and(|metadata| metadata.starts_with('{'));
    let is_metadata = |name: &str| !is_wrapped && !name.starts_with("if_");
    let Some(name) = names::in_body(patch.as_bytes(), is_metadata) else { return Ok(()) };
    Err(ApiError::InvalidRequest(format!(
        "{name} would be stored as a key. Send {{\"metadata\": {{...}}}}, with nothing but if_version or \
         if_transcript beside it"
    )))
}

/// The versions that a write expects.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(crate) struct Expected {
    /// `if_version`.
    pub version: Option<u64>,
    /// `if_transcript`.
    pub transcript: Option<u64>,
}

impl Expected {
    pub(crate) fn version(version: Option<u64>) -> Expected {
        Expected { version, transcript: None }
    }

    /// Reads them from a body of any shape, and ignores everything else.
    pub(crate) fn in_any(bytes: &[u8]) -> Result<Expected, ApiError> {
        let given = serde_json::from_slice::<BTreeMap<String, &RawValue>>(bytes).unwrap_or_default();
        let field = |name, camel_case| given.get(name).or(given.get(camel_case)).copied();
        Expected::read(field("if_version", "ifVersion"), field("if_transcript", "ifTranscript"))
    }

    fn read(version: Option<&RawValue>, transcript: Option<&RawValue>) -> Result<Expected, ApiError> {
        Ok(Expected {
            version: optional_number(version, "if_version")?,
            transcript: optional_number(transcript, "if_transcript")?,
        })
    }
}

impl From<Expected> for Guard {
    fn from(Expected { version, transcript }: Expected) -> Guard {
        Guard { version, transcript, ..Guard::default() }
    }
}

/// Rejects the body of a `DELETE` if it has a field other than those of [`Expected`].
pub(crate) fn check_deletion(bytes: &[u8]) -> Result<(), ApiError> {
    const KNOWN: [&str; 4] = ["if_version", "ifVersion", "if_transcript", "ifTranscript"];
    let mut fields = serde_json::from_slice::<BTreeMap<String, &RawValue>>(bytes).unwrap_or_default();
    fields
        .retain(|name, value| !KNOWN.contains(&name.as_str()) && !is_harmless(name) && value.get() != "null");
    let Some(name) = fields.keys().next().map(|name| beginning(name)) else { return Ok(()) };
    Err(ApiError::InvalidRequest(format!(
        "The body of a DELETE takes only if_version and if_transcript, not {name:?}. Other options go into \
         the query, as in ?erase=true"
    )))
}

/// The messages of a batch or a replacement.
type Messages<'a> = List<&'a RawValue, BATCH_MAX>;

/// Reads `least` messages or more. None may be larger than `one_bytes_max`, so that a stream can deliver each
/// in one frame. `too_many` makes the error for too many parts in total.
fn read_list<'a>(
    list: Messages<'a>,
    least: usize,
    format: Option<Format>,
    field: &'static str,
    one_bytes_max: usize,
    too_many: impl FnOnce(String) -> ApiError,
) -> Result<Vec<Message<'a>>, ApiError> {
    let Items { kept, count } = list.expect(field)?;
    if count < least || count > BATCH_MAX {
        return Err(must_be(field, &format!("an array of {least} to {BATCH_MAX}, not {count}")));
    }
    let mut messages = Vec::with_capacity(count);
    let mut parts = 0;
    for (index, json) in kept.into_iter().enumerate() {
        let location = Location::Item(field, index);
        let message = read(json, format, location)?;
        if message.body_bytes() > one_bytes_max {
            return Err(too_large(location.to_string().into(), one_bytes_max));
        }
        parts += message.parts.len();
        if parts > BATCH_PARTS_MAX {
            return Err(too_many(format!("{field} must not have more than {BATCH_PARTS_MAX} parts in all")));
        }
        messages.push(message);
    }
    Ok(messages)
}

/// The error for a message above the limit.
fn too_large(what: Cow<'static, str>, limit_bytes: usize) -> ApiError {
    ApiError::TooLarge { what, limit_bytes, setting: Some(BODY_SETTING) }
}

fn read<'a>(json: &'a RawValue, format: Option<Format>, location: Location) -> Result<Message<'a>, ApiError> {
    let named = |rejected: Rejected| ApiError::InvalidRequest(format!("{location}{rejected}"));
    Message::read(json.get(), format).map_err(named)
}

/// Returns the client-given ids of messages, for [`AppendOptions::event_ids`]. Rejects two different messages
/// with the same id, with two exceptions: items of OpenAI Responses, because some compatible servers repeat
/// ids within a response, and a copy of a log, with `keep_ids`.
pub(crate) fn event_ids(
    messages: &[Message<'_>],
    field: &'static str,
    keep_ids: bool,
) -> Result<Vec<Option<EventId>>, ApiError> {
    if messages.iter().all(|message| message.event_id.is_none()) {
        return Ok(Vec::new());
    }
    let mut known = BTreeMap::new();
    let unique = |(index, message): (usize, &Message<'_>)| {
        let Some(own) = message.event_id else { return Ok(None) };
        let (first, content) = *known.entry(own.id).or_insert((index, own.content));
        if own.content == content {
            Ok(Some(own))
        } else if message.is_item() {
            // Derive a distinct id from the content, so that a repeated delivery gets the same id again.
            Ok(Some(EventId { id: own.id ^ own.content, ..own }))
        } else if keep_ids {
            Ok(Some(own))
        } else {
            let one = Location::Item(field, index);
            let other = Location::Item(field, first);
            Err(ApiError::InvalidRequest(format!("{one} has the id of {other}, and another content")))
        }
    };
    messages.iter().enumerate().map(unique).collect()
}

/// Where a message is in the body, for errors.
#[derive(Clone, Copy)]
enum Location {
    One(&'static str),
    Item(&'static str, usize),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::One(field) => f.write_str(field),
            Location::Item(field, index) => write!(f, "{field}[{index}]"),
        }
    }
}

/// A retention period, and the preconditions of its request.
pub(crate) fn retention_period(bytes: &[u8]) -> Result<(RetentionPeriod, Expected), ApiError> {
    #[derive(Deserialize)]
    struct Fields<'a> {
        #[serde(borrow)]
        seconds: Option<&'a RawValue>,
        grace_seconds: Option<&'a RawValue>,
        keys: Option<&'a RawValue>,
        if_version: Option<&'a RawValue>,
        if_transcript: Option<&'a RawValue>,
    }
    let (fields, _): (Fields<'_>, _) = parse_fields(bytes, ALONE)?;
    let in_ms = |raw: Option<&RawValue>, field: &str| {
        let seconds = raw.and_then(positive).filter(|seconds| *seconds <= EXPIRY_SECONDS_MAX);
        let invalid = || format!("{field} must be a whole number from 1 to {EXPIRY_SECONDS_MAX}");
        seconds.map(|seconds| seconds * 1_000).ok_or_else(|| ApiError::InvalidRequest(invalid()))
    };
    let (count, bytes) = (RetentionKeys::COUNT_MAX, RetentionKeys::BYTES_MAX);
    let expected = format!("an array of at most {count} strings of at most {bytes} bytes");
    let keys = |raw: &RawValue| RetentionKeys::new(serde_json::from_str(raw.get()).ok()?);
    let period = RetentionPeriod {
        keys: optional(fields.keys, "keys", &expected, keys)?.unwrap_or_default(),
        after_ms: in_ms(fields.seconds, "seconds")?,
        grace_ms: in_ms(fields.grace_seconds, "grace_seconds")?,
    };
    Ok((period, Expected::read(fields.if_version, fields.if_transcript)?))
}

#[cfg(test)]
mod tests;
