//! Reads the fields of a request body. Each parser checks one kind of value, and its error names the field.

use bytes::Bytes;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use crate::api::error::ApiError;
use crate::api::wire::names::in_snake_case;
use crate::api::wire::shape::{Object, is_object, must_be, string, whole_number};
use crate::api::wire::time;
use crate::conversation::{MAX_METADATA_BYTES, MAX_POLICY_BYTES, NewExpiry, valid_trigger_ratio};
use crate::formats::Format;
use crate::formats::json::check::check_json;
use crate::formats::json::integer;
use crate::formats::stored::date::date;
use crate::tokens::{Estimator, EstimatorSpec};

/// Longest idempotency key in bytes.
pub(super) const KEY_BYTES_MAX: usize = 128;

/// Describes a valid seq to rewind to, for error messages.
pub(super) const SIGNED: &str = "a whole number, which may be negative";

/// The longest time after its last write at which a conversation may end: a hundred years.
pub(super) const EXPIRY_SECONDS_MAX: u64 = 100 * 365 * 24 * 3_600;

/// The year 2000. An earlier expiry is an unset time, or seconds that were taken for milliseconds, and would
/// erase the conversation at once.
const EXPIRY_DATE_MIN_MS: u64 = 946_684_800_000;

/// Largest whole number that every JSON reader keeps exact (2^53 - 1).
pub(super) const EXACT_MAX: u64 = (1 << 53) - 1;

/// Reads the fields of a body that must be an object. Also returns how deep it is nested.
pub(super) fn parse_fields<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
    wraps: usize,
) -> Result<(T, usize), ApiError> {
    let (text, depth) = checked(bytes, wraps)?;
    let object: Object<T> = serde_json::from_str(text).map_err(syntax)?;
    Ok((object.expect("The body")?, depth))
}

pub(super) fn checked(bytes: &[u8], wraps: usize) -> Result<(&str, usize), ApiError> {
    check_json(bytes, wraps).map_err(|fault| ApiError::InvalidJson(fault.to_string()))
}

/// The error for text that is not JSON, or JSON with a field twice.
pub(super) fn syntax(error: serde_json::Error) -> ApiError {
    if error.is_data() {
        ApiError::InvalidRequest(format!("The body is not accepted: {error}"))
    } else {
        ApiError::InvalidJson(format!("The body is not valid JSON: {error}"))
    }
}

/// Reads a field that may be absent, but must not have a wrong type.
pub(super) fn optional<'a, T>(
    raw: Option<&'a RawValue>,
    field: &str,
    expected: &str,
    read: impl Fn(&'a RawValue) -> Option<T>,
) -> Result<Option<T>, ApiError> {
    raw.map(|raw| read(raw).ok_or_else(|| must_be(field, expected))).transpose()
}

/// Reads a whole number that may be absent.
pub(super) fn optional_number(raw: Option<&RawValue>, field: &str) -> Result<Option<u64>, ApiError> {
    optional(raw, field, "a whole number", whole_number)
}

/// Reads a boolean that is false if it is absent.
pub(super) fn flag(raw: Option<&RawValue>, field: &str) -> Result<bool, ApiError> {
    Ok(optional(raw, field, "true or false", |raw| raw.get().parse().ok())?.unwrap_or(false))
}

pub(super) fn object(raw: &RawValue) -> Option<&str> {
    is_object(raw).then_some(raw.get())
}

pub(super) fn positive(raw: &RawValue) -> Option<u64> {
    whole_number(raw).filter(|number| *number > 0)
}

/// Deserialises a field so that `null` can be distinguished from an absent field.
pub(super) fn even_null<'de, D: Deserializer<'de>>(field: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(field).map(Some)
}

/// `format`: the format in which the client says that it sends messages.
pub(super) fn named_format(raw: Option<&RawValue>) -> Result<Option<Format>, ApiError> {
    let Some(raw) = raw else { return Ok(None) };
    let format = string(raw).and_then(|name| Format::parse(&name));
    format.map(Some).ok_or_else(|| {
        let names = Format::ALL.map(Format::name).join(", ");
        must_be("format", &format!("one of {names}"))
    })
}

pub(super) fn named_estimator(raw: Option<&RawValue>) -> Result<Option<Estimator>, ApiError> {
    let Some(raw) = raw else { return Ok(None) };
    let estimator = string(raw).and_then(|name| Estimator::parse(&name).ok());
    estimator.map(Some).ok_or_else(|| must_be("estimator", &EstimatorSpec::accepted()))
}

pub(super) fn rewind_to(raw: Option<&RawValue>) -> Result<Option<i64>, ApiError> {
    optional(raw, "rewind_to", SIGNED, |raw| integer(raw.get()))
}

/// When a conversation is to end: some time after its last write, or at a date.
pub(super) fn expiry(
    seconds: Option<&RawValue>,
    at: Option<&RawValue>,
) -> Result<Option<NewExpiry>, ApiError> {
    let is_value = |raw: &&RawValue| raw.get() != "null";
    let in_bounds = |raw: &RawValue| positive(raw).filter(|seconds| *seconds <= EXPIRY_SECONDS_MAX);
    let expected = format!("a whole number from 1 to {EXPIRY_SECONDS_MAX}, or null");
    let after = optional(seconds.filter(is_value), "expires_in_seconds", &expected, in_bounds)?;
    let due = optional(at.filter(is_value), "expires_at", "a date in RFC 3339, or null", date_ms)?;
    match (after, due) {
        (Some(_), Some(_)) => {
            let text = "expires_in_seconds and expires_at must not both be set";
            Err(ApiError::InvalidRequest(text.into()))
        }
        (Some(seconds), None) => Ok(Some(NewExpiry::After { after_ms: seconds * 1_000 })),
        (None, Some(..EXPIRY_DATE_MIN_MS)) => {
            Err(must_be("expires_at", "in the year 2000 or later, or null for never"))
        }
        (None, Some(due_ms)) => Ok(Some(NewExpiry::At { due_ms })),
        (None, None) => Ok(seconds.or(at).map(|_| NewExpiry::Never)),
    }
}

pub(super) fn ratio(raw: &RawValue) -> Option<f64> {
    serde_json::from_str(raw.get()).ok().filter(|ratio| valid_trigger_ratio(*ratio))
}

/// False for the year 1, whose first moment is in the year 0 west of Greenwich.
pub(super) fn is_set(time: &&RawValue) -> bool {
    const YEAR_2_SECOND: i64 = -62_104_060_800;
    date(time.get()).is_none_or(|time| time.as_second() >= YEAR_2_SECOND)
}

fn date_ms(raw: &RawValue) -> Option<u64> {
    time::parse(&string(raw)?)
}

pub(super) fn any_date_ms(raw: &RawValue) -> Option<u64> {
    date_ms(raw).or_else(|| Some(date(raw.get())?.as_millisecond().max(0).unsigned_abs()))
}

/// Renames a policy's camelCase fields, and expands a bare strategy name to an object. This happens here,
/// because a policy is stored as received, and every node must interpret it alike.
pub(super) fn policy_in_snake_case(json: &str) -> Bytes {
    if json.starts_with('"') {
        return format!(r#"{{"strategy":{json}}}"#).into();
    }
    let names = [
        "max_tokens",
        "skip_kinds",
        "cut_to",
        "trigger_ratio",
        "oversized_results",
        "pin_task",
        "cache_breakpoints",
    ];
    let corrected = || {
        let mut policy: Value = serde_json::from_str(json).ok()?;
        let in_config = policy.get_mut("config").is_some_and(|config| in_snake_case(config, &names));
        (in_snake_case(&mut policy, &names) || in_config).then(|| policy.to_string())
    };
    let corrected = if json.len() <= MAX_POLICY_BYTES { corrected() } else { None };
    corrected.unwrap_or_else(|| json.to_owned()).into()
}

/// Reads `idempotency_key`, which may be absent.
pub(super) fn key_digest(raw: Option<&RawValue>) -> Result<Option<[u8; 16]>, ApiError> {
    let read = |raw: &RawValue| {
        string(raw).filter(|key| (1..=KEY_BYTES_MAX).contains(&key.len())).map(|key| digest(key.as_bytes()))
    };
    optional(raw, "idempotency_key", "a string of 1 to 128 bytes", read)
}

pub(super) fn bounded_metadata(json: &str) -> Result<Bytes, ApiError> {
    if json.len() > MAX_METADATA_BYTES {
        return Err(ApiError::TooLarge {
            what: "metadata".into(),
            limit_bytes: MAX_METADATA_BYTES,
            setting: None,
        });
    }
    Ok(Bytes::copy_from_slice(json.as_bytes()))
}

pub(super) fn digest(text: &[u8]) -> [u8; 16] {
    let mut digest = [0; 16];
    digest.copy_from_slice(&Sha256::digest(text)[..16]);
    digest
}
