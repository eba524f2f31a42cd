//! The body of `POST .../compact`.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::fields::{flag, named_estimator, named_format, optional, optional_number, parse_fields};
use super::{Expected, IN_LIST, Location, Message, Messages, read, read_list, too_large};
use crate::api::error::ApiError;
use crate::api::wire::shape::{must_be, string};
use crate::conversation::{CompactRange, Harm};
use crate::tokens::Estimator;

pub(crate) struct Compact<'a> {
    pub range: CompactRange,
    pub replacement: Vec<Message<'a>>,
    /// Replaces the node's estimator for these messages.
    pub estimator: Option<Estimator>,
    pub expected: Expected,
    pub options: CompactOptions,
}

#[derive(Clone, Copy)]
pub(crate) struct CompactOptions {
    /// The version of the log that the summary was written from.
    pub read_version: Option<u64>,
    /// Whether the system message at the beginning of the log is replaced too.
    pub replaces_system: bool,
    /// Whether the summary is stored without checking it for a [`Harm`].
    pub is_forced: bool,
    /// Whether a removal is widened, so that it separates no tool call from its results.
    pub has_whole_rounds: bool,
}

impl<'a> Compact<'a> {
    /// `one_bytes_max` limits each message of the replacement. The message for a `summary` is written to
    /// `buffer`.
    pub(crate) fn parse(
        bytes: &'a [u8],
        one_bytes_max: usize,
        buffer: &'a mut String,
    ) -> Result<Compact<'a>, ApiError> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            from_seq: Option<&'a RawValue>,
            to_seq: Option<&'a RawValue>,
            summary: Option<&'a RawValue>,
            replacement: Option<Messages<'a>>,
            format: Option<&'a RawValue>,
            if_version: Option<&'a RawValue>,
            if_transcript: Option<&'a RawValue>,
            read_version: Option<&'a RawValue>,
            system: Option<&'a RawValue>,
            estimator: Option<&'a RawValue>,
            force: Option<&'a RawValue>,
            whole_rounds: Option<&'a RawValue>,
            // A client may send its whole plan back.
            #[serde(rename = "max_tokens")]
            _max_tokens: Option<IgnoredAny>,
            #[serde(rename = "transcript")]
            _transcript: Option<IgnoredAny>,
        }
        let (fields, _): (Fields<'a>, _) = parse_fields(bytes, IN_LIST)?;
        let system = |raw: &'a RawValue| match &*string(raw)? {
            "keep" => Some(false),
            "replace" => Some(true),
            _ => None,
        };
        let options = CompactOptions {
            read_version: optional_number(fields.read_version, "read_version")?,
            replaces_system: optional(fields.system, "system", "\"keep\" or \"replace\"", system)?
                == Some(true),
            is_forced: flag(fields.force, "force")?,
            has_whole_rounds: flag(fields.whole_rounds, "whole_rounds")?,
        };
        let range = CompactRange {
            from: optional_number(fields.from_seq, "from_seq")?,
            to: optional_number(fields.to_seq, "to_seq")?,
        };
        let expected = Expected::read(fields.if_version, fields.if_transcript)?;
        let format = named_format(fields.format)?;
        let too_many = |message| ApiError::InvalidRange { message, covering: None };
        // Released versions ignored `summary` alongside `replacement`.
        let replacement = match (fields.replacement, fields.summary) {
            (Some(list), _) => read_list(list, 0, format, "replacement", one_bytes_max, too_many)?,
            (None, Some(text)) => vec![summary(text, one_bytes_max, buffer)?],
            (None, None) => {
                return Err(must_be("replacement", "an array of messages, unless summary is given"));
            }
        };
        let is_removal = replacement.is_empty() && options.read_version.is_none();
        if options.has_whole_rounds && !(is_removal && range.from.is_some() && range.to.is_some()) {
            let message =
                "whole_rounds needs from_seq, to_seq and an empty replacement, and excludes read_version";
            return Err(ApiError::InvalidRequest(message.into()));
        }
        let estimator = named_estimator(fields.estimator)?;
        Ok(Compact { range, replacement, estimator, expected, options })
    }
}

/// Builds the system message that contains the summary's `text`.
fn summary<'a>(
    text: &RawValue,
    one_bytes_max: usize,
    buffer: &'a mut String,
) -> Result<Message<'a>, ApiError> {
    if !text.get().starts_with('"') {
        return Err(must_be("summary", "a string"));
    }
    if string(text).is_some_and(|text| text.trim().is_empty()) {
        return Err(ApiError::InvalidRequest(Harm::Blank.to_string()));
    }
    *buffer = format!(r#"{{"role":"system","content":{}}}"#, text.get());
    let message = read(serde_json::from_str(buffer).map_err(super::syntax)?, None, Location::One("summary"))?;
    if message.body_bytes() > one_bytes_max {
        return Err(too_large("summary".into(), one_bytes_max));
    }
    Ok(message)
}
