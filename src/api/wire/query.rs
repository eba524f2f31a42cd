//! Query parameters with types; errors name the parameter. Unknown ones are ignored, see `names`. A known one
//! that is given twice or has a wrong value is rejected, and so is a query string that is not UTF-8 once
//! percent-decoded.

use std::borrow::Cow;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use axum::extract::Request;
use percent_encoding::percent_decode_str;

use super::names::{Notes, is_camel_case_of, note_read};
use crate::api::error::ApiError;
use crate::formats::Format;
use crate::formats::json::{fields_of, string};
use crate::formats::reduce::converted::ConvertedTools;
use crate::formats::search::{TERMS_MAX, Terms};
use crate::formats::view::View;
use crate::shards::{Consistency, ReadOptions, Search, Selection};

const SEARCH_BYTES_MAX: usize = 1_024;

/// The parameters of one request.
pub(crate) struct Query<'a> {
    pairs: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// The first parameter that is not UTF-8.
    not_utf8: Option<Cow<'a, str>>,
}

impl<'a> Query<'a> {
    /// Splits a raw query string. Errors in it are reported when a parameter is read.
    pub(crate) fn new(raw: Option<&'a str>) -> Query<'a> {
        let raw = raw.unwrap_or_default();
        let mut pairs = raw.split('&');
        let not_utf8 = pairs.find(|pair| percent_decode_str(pair).decode_utf8().is_err());
        let name = |pair: &'a str| pair.split_once('=').map_or(pair, |(name, _)| name);
        Query {
            pairs: form_urlencoded::parse(raw.as_bytes()).collect(),
            not_utf8: not_utf8.map(|pair| percent_decode_str(name(pair)).decode_utf8_lossy()),
        }
    }

    /// Parses parameters that were sent as the fields of a JSON object, apart from the fields that are
    /// `skipped`. Also returns the object without the fields that `parse` has read.
    pub(crate) fn in_object<T>(
        object: &str,
        skipped: &[&str],
        parse: impl FnOnce(&Query<'_>) -> Result<T, ApiError>,
    ) -> Result<(T, String), ApiError> {
        let is_skipped = |name: &str| skipped.iter().any(|it| *it == name || is_camel_case_of(name, it));
        let fields = fields_of(object).filter(|field| field.value != "null");
        let (mut rest, parameters): (Vec<_>, Vec<_>) = fields.partition(|field| is_skipped(&field.name));
        let pairs =
            parameters.iter().map(|it| (it.name.clone(), string(it.value).unwrap_or(it.value.into())));
        let (parsed, notes) = Notes::of(|| parse(&Query { pairs: pairs.collect(), not_utf8: None }));
        rest.extend(
            parameters.into_iter().enumerate().filter(|(at, _)| !notes.has_read(*at)).map(|(_, it)| it),
        );
        let rest = Vec::from_iter(rest.iter().map(|field| field.text));
        Ok((parsed?, format!("{{{}}}", rest.join(","))))
    }

    pub(crate) fn check_utf8(&self) -> Result<(), ApiError> {
        match &self.not_utf8 {
            Some(name) => Err(ApiError::InvalidRequest(format!("{name} must be UTF-8 once percent-decoded"))),
            None => Ok(()),
        }
    }

    /// The text of a parameter.
    pub(crate) fn text(&self, name: &str) -> Result<Option<&str>, ApiError> {
        self.check_utf8()?;
        let has_snake_case = self.pairs.iter().any(|(key, _)| key == name);
        let is_named = |key: &str| if has_snake_case { key == name } else { is_camel_case_of(key, name) };
        let mut values = self.read(|key, value| is_named(key).then_some(value));
        let first = values.next();
        match values.next() {
            Some(_) => Err(ApiError::InvalidRequest(format!("{name} is given twice"))),
            None => Ok(first),
        }
    }

    /// A whole number within bounds.
    pub(crate) fn number<T>(&self, name: &str, bounds: RangeInclusive<T>) -> Result<Option<T>, ApiError>
    where
        T: FromStr + PartialOrd + Display,
    {
        self.text(name)?.map(|text| whole_number(name, text, bounds)).transpose()
    }

    /// `true`/`1` or `false`/`0`.
    pub(crate) fn flag(&self, name: &str, default: bool) -> Result<bool, ApiError> {
        match self.text(name)? {
            None => Ok(default),
            Some("true" | "1") => Ok(true),
            Some("false" | "0") => Ok(false),
            Some(text) => {
                Err(ApiError::InvalidRequest(format!("{name} must be true or false, not {text:?}")))
            }
        }
    }

    /// One of a list of words.
    pub(crate) fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, ApiError> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        match choices.iter().find(|(word, _)| *word == text) {
            Some((_, value)) => Ok(Some(*value)),
            None => {
                let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
                let message = format!("{name} must be one of {}, not {text:?}", words.join(", "));
                Err(ApiError::InvalidRequest(message))
            }
        }
    }

    /// `format`: the provider's format in which the client wants messages.
    pub(crate) fn format(&self) -> Result<Option<Format>, ApiError> {
        self.choice("format", &Format::ALL.map(|format| (format.name(), format)))
    }

    /// `media=link`: the client wants links instead of files.
    pub(crate) fn wants_links(&self) -> Result<bool, ApiError> {
        Ok(self.choice("media", &[("inline", false), ("link", true)])?.unwrap_or_default())
    }

    /// `q` and `q_in`. An empty search box is no filter.
    pub(crate) fn search(&self, view: View) -> Result<Option<Search>, ApiError> {
        let in_all = self.choice("q_in", &[("text", false), ("all", true)])?.unwrap_or_default();
        let Some(text) = self.text("q")?.filter(|text| !Terms::is_blank(text)) else { return Ok(None) };
        if text.len() > SEARCH_BYTES_MAX || Terms::parse(text).is_none() {
            let message = format!("q must have 1 to {TERMS_MAX} terms, and at most {SEARCH_BYTES_MAX} bytes");
            return Err(ApiError::InvalidRequest(message));
        }
        Ok(Some(Search { text: text.to_owned(), view, in_all, found: None, keeps_all: false, searcher: 0 }))
    }

    /// `converted`: the tools whose stored outputs no model may read.
    pub(crate) fn converted(&self) -> Result<ConvertedTools, ApiError> {
        Ok(self.text("converted")?.map(ConvertedTools::parse).unwrap_or_default())
    }

    /// `q_versions`: what a search reads instead of the transcript.
    pub(crate) fn searched_versions(&self) -> Result<Option<Selection>, ApiError> {
        Ok(self.choice("q_versions", &[("current", None), ("all", Some(Selection::AllVersions))])?.flatten())
    }

    /// `copy`: the request reads or writes messages in order to copy a conversation.
    pub(crate) fn is_for_copy(&self) -> Result<bool, ApiError> {
        self.flag("copy", false)
    }

    /// Every `PREFIX.KEY=VALUE`, `PREFIX[KEY]=VALUE` or `PREFIX=KEY=VALUE`, as (KEY, VALUE), in the given
    /// order. Generated clients can send only the last form, whose name is fixed.
    pub(crate) fn prefixed(&self, prefix: &str) -> impl Iterator<Item = (&str, &str)> {
        self.read(move |name, value| match name.strip_prefix(prefix)? {
            "" => value.split_once('='),
            rest => {
                Some((rest.strip_prefix('.').or_else(|| rest.strip_prefix('[')?.strip_suffix(']'))?, value))
            }
        })
    }

    /// Returns what `meaning` makes of each name and value, and marks those parameters as read.
    fn read<'q, T>(&'q self, meaning: impl Fn(&'q str, &'q str) -> Option<T>) -> impl Iterator<Item = T> {
        self.pairs.iter().enumerate().filter_map(move |(position, (name, value))| {
            meaning(name, value).inspect(|_| note_read(position))
        })
    }
}

/// Made from the parameters of a request.
pub(crate) trait FromQuery: Sized {
    fn from_query(query: &Query<'_>) -> Result<Self, ApiError>;
}

impl<A: FromQuery, B: FromQuery> FromQuery for (A, B) {
    fn from_query(query: &Query<'_>) -> Result<(A, B), ApiError> {
        Ok((A::from_query(query)?, B::from_query(query)?))
    }
}

/// `consistency` and `min_version`.
/// Whether the request has `copy=true`.
pub(crate) struct ForCopy(pub bool);

impl FromQuery for ForCopy {
    fn from_query(params: &Query<'_>) -> Result<ForCopy, ApiError> {
        params.is_for_copy().map(ForCopy)
    }
}

impl FromQuery for ReadOptions {
    fn from_query(query: &Query<'_>) -> Result<ReadOptions, ApiError> {
        let choices = [("linearizable", Consistency::Linearizable), ("local", Consistency::Local)];
        Ok(ReadOptions {
            consistency: query.choice("consistency", &choices)?.unwrap_or_default(),
            min_version: query.number("min_version", 0..=u64::MAX)?,
        })
    }
}

/// How long a request may wait for a change: the parameter `wait`, unless it is 0.
pub(crate) struct Wait(pub Option<Duration>);

impl Wait {
    pub(crate) const SECONDS_MAX: u32 = 60;

    /// Whether a request may wait, and so counts as a long poll.
    pub(crate) fn is_requested(request: &Request) -> bool {
        Wait::from_query(&Query::new(request.uri().query())).is_ok_and(|wait| wait.0.is_some())
    }
}

impl FromQuery for Wait {
    fn from_query(query: &Query<'_>) -> Result<Wait, ApiError> {
        let seconds = query.number("wait", 0..=Wait::SECONDS_MAX)?.filter(|seconds| *seconds > 0);
        Ok(Wait(seconds.map(|seconds| Duration::from_secs(seconds.into()))))
    }
}

/// Parses a whole number within bounds. Errors call it `name`.
pub(crate) fn whole_number<T>(name: &str, text: &str, bounds: RangeInclusive<T>) -> Result<T, ApiError>
where
    T: FromStr + PartialOrd + Display,
{
    match text.parse::<T>() {
        Ok(value) if bounds.contains(&value) => Ok(value),
        _ => {
            let (least, most) = bounds.into_inner();
            let message = format!("{name} must be a whole number from {least} to {most}, not {text:?}");
            Err(ApiError::InvalidRequest(message))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn wrong_values_name_the_parameter() {
        let query = Query::new(Some("limit=0&from_seq=-5&order=up&explain=yes&wait=1&wait=2"));
        let message = |error: ApiError| match error {
            ApiError::InvalidRequest(message) => message,
            other => panic!("{other:?}"),
        };
        assert_eq!(query.number("from_seq", i64::MIN..=i64::MAX), Ok(Some(-5)));
        assert_eq!(
            message(query.number::<usize>("limit", 1..=1_000).expect_err("0")),
            "limit must be a whole number from 1 to 1000, not \"0\""
        );
        assert!(message(query.flag("explain", false).expect_err("yes")).starts_with("explain must be"));
        assert!(
            message(query.choice("order", &[("asc", 1), ("desc", 2)]).expect_err("up")).contains("asc, desc")
        );
        assert_eq!(message(query.text("wait").expect_err("twice")), "wait is given twice");
        assert_eq!(query.text("absent"), Ok(None));
    }

    #[test]
    fn prefixed_parameters_are_collected() {
        let query = Query::new(Some(
            "metadata.a=1&metadata.b%20c=x%26y&metadata=z&metadata%5Bd%5D=2&metadata=e%3D3%3D",
        ));
        let found: Vec<_> = query.prefixed("metadata").collect();
        assert_eq!(found, [("a", "1"), ("b c", "x&y"), ("d", "2"), ("e", "3=")]);
    }

    #[test]
    fn a_parameter_that_is_not_utf8_is_rejected_by_name() {
        let rejection = |raw| match Query::new(Some(raw)).text("limit") {
            Err(ApiError::InvalidRequest(message)) => message,
            other => panic!("{raw}: {other:?}"),
        };
        for (raw, name) in [
            ("limit=1&prefix=a%ff", "prefix"),
            ("metadata.kind=%C3&limit=1", "metadata.kind"),
            ("%c3=%a9", "\u{fffd}"),
        ] {
            assert_eq!(rejection(raw), format!("{name} must be UTF-8 once percent-decoded"));
        }
        let query = Query::new(Some("prefix=%C3%A9+%EF%BF%BD%"));
        assert_eq!(query.text("prefix"), Ok(Some("é \u{fffd}%")));
    }

    proptest! {
        #[test]
        fn no_query_causes_a_panic(raw in ".{0,80}") {
            let query = Query::new(Some(&raw));
            let _ = (query.number::<u64>("limit", 0..=9), query.flag("explain", true), query.prefixed("a").count());
        }
    }
}
