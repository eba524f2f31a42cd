//! What the streams of conversations and of replies have in common: their headers, and when they ping.

use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::TryStreamExt;
use http::{HeaderName, HeaderValue, header};
use memchr::memmem;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::api::EVENT_STREAM_UTF8;

/// A response of server-sent events, which proxies must neither cache nor buffer.
pub(crate) fn event_stream(events: Body) -> Response {
    let mut response = Response::new(Body::from_stream(events.into_data_stream().map_ok(escape_separators)));
    let mut set = |name, value| response.headers_mut().insert(name, HeaderValue::from_static(value));
    set(header::CONTENT_TYPE, EVENT_STREAM_UTF8);
    set(header::CACHE_CONTROL, "no-cache");
    set(HeaderName::from_static("x-accel-buffering"), "no");
    response
}

/// Python's `splitlines`, and with it `requests`, also ends a line at these characters. They occur only
/// inside JSON strings, where an escape means the same.
fn escape_separators(mut events: Bytes) -> Bytes {
    for (separator, escape) in [("\u{85}", r"\u0085"), ("\u{2028}", r"\u2028"), ("\u{2029}", r"\u2029")] {
        if memmem::find(&events, separator.as_bytes()).is_some()
            && let Ok(text) = str::from_utf8(&events)
        {
            events = text.replace(separator, escape).into();
        }
    }
    events
}

/// When to send `ping`, which tells the client that the connection works. The first tick comes after one
/// period, and missed ticks are not made up for.
pub(crate) fn pings(every: Duration) -> Interval {
    let mut interval = interval_at(Instant::now() + every, every);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
