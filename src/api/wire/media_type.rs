//! Media types: those that the API responds with, and which of them a client accepts (`Accept`).

use std::cmp::Reverse;

use http::{HeaderMap, header};

use crate::api::error::ApiError;

pub(crate) const JSON: &str = "application/json";
/// JSON lines.
pub(crate) const NDJSON: &str = "application/x-ndjson";
/// Server-sent events.
pub(crate) const EVENT_STREAM: &str = "text/event-stream";

/// Whether a request's body is of this media type.
pub(crate) fn is_sent(headers: &HeaderMap, media: &str) -> bool {
    let sent = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    sent.is_some_and(|sent| sent.trim().eq_ignore_ascii_case(media))
}

/// Rejects a client that does not accept JSON.
pub(crate) fn check_accepts_json(headers: &HeaderMap) -> Result<(), ApiError> {
    if accepts(headers, JSON) {
        Ok(())
    } else {
        Err(ApiError::NotAcceptable("This route responds with application/json only"))
    }
}

/// Whether a client accepts a media type. Without an `Accept` header it accepts any.
fn accepts(headers: &HeaderMap, media: &str) -> bool {
    let mut quality = None;
    for (range, q) in ranges(headers) {
        let specificity = match range {
            _ if range.eq_ignore_ascii_case(media) => 2,
            "*/*" => 0,
            _ => match (range.strip_suffix("/*"), media.split_once('/')) {
                (Some(wanted), Some((kind, _))) if wanted.eq_ignore_ascii_case(kind) => 1,
                _ => continue,
            },
        };
        if quality.is_none_or(|(best, _)| specificity >= best) {
            quality = Some((specificity, q));
        }
    }
    match quality {
        Some((_, q)) => q > 0.0,
        None => !headers.contains_key(header::ACCEPT),
    }
}

/// Whether a client names a media type itself, not by a wildcard, and so asks for it instead of the default.
pub(crate) fn asks_for(headers: &HeaderMap, media: &str) -> bool {
    quality(headers, media) > 0.0
}

/// Whether a client asks for a media type, and wants it more than JSON. Of two equal qualities, the type that
/// is named first wins: generated clients name every type of an operation, and parse the first.
pub(crate) fn prefers(headers: &HeaderMap, media: &str) -> bool {
    let rank = |media: &str| {
        let position = ranges(headers).position(|(range, _)| range.eq_ignore_ascii_case(media));
        (quality(headers, media), Reverse(position))
    };
    asks_for(headers, media) && rank(media) > rank(JSON)
}

/// The quality (`q`) of a media type that a client names itself; 0 if it does not name it.
fn quality(headers: &HeaderMap, media: &str) -> f32 {
    let named = ranges(headers).filter(|(range, _)| range.eq_ignore_ascii_case(media));
    named.map(|(_, q)| q).fold(0.0, f32::max)
}

/// The media ranges of all `Accept` headers, each with its quality.
fn ranges(headers: &HeaderMap) -> impl Iterator<Item = (&str, f32)> {
    let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(|range| {
        let mut pieces = range.split(';').map(str::trim);
        let media = pieces.next().unwrap_or_default();
        let quality = pieces.find_map(|piece| piece.strip_prefix("q=")?.parse().ok());
        (media, quality.unwrap_or(1.0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(accept: &str) -> HeaderMap {
        HeaderMap::from_iter([(header::ACCEPT, accept.parse().expect("a header value"))])
    }

    #[test]
    fn json_is_accepted_unless_excluded() {
        assert!(check_accepts_json(&HeaderMap::new()).is_ok());
        for good in
            ["*/*", "application/json", "text/html, */*;q=0.1", "application/*", "Application/JSON;q=0.5"]
        {
            assert!(check_accepts_json(&headers(good)).is_ok(), "{good}");
        }
        for bad in ["text/html", "text/event-stream", "application/json;q=0, */*", "text/*"] {
            assert!(check_accepts_json(&headers(bad)).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_wildcard_accepts_but_does_not_ask() {
        assert!(asks_for(&headers("text/event-stream"), EVENT_STREAM));
        assert!(!asks_for(&headers("*/*"), EVENT_STREAM));
        assert!(!asks_for(&headers("text/event-stream;q=0"), EVENT_STREAM));
    }

    #[test]
    fn another_type_is_preferred_only_if_wanted_more_than_json_or_named_first() {
        for wanted in [
            "application/x-ndjson",
            "application/x-ndjson, application/json",
            "application/json;q=0.5, application/x-ndjson;q=0.6",
            "application/x-ndjson;q=0.1, */*",
        ] {
            assert!(prefers(&headers(wanted), NDJSON), "{wanted}");
        }
        for json in [
            "application/json, application/x-ndjson;q=0.1",
            "application/json, application/x-ndjson",
            "*/*",
            "application/x-ndjson;q=0",
            "application/json",
        ] {
            assert!(!prefers(&headers(json), NDJSON), "{json}");
        }
    }
}
