//! Tells a model when a user message was sent.
//!
//! A message is *timed* if its metadata has `"window": {"timed": true}`. The model then reads a line such as
//! `[Sent Friday 2027-03-26 10:00 +01:00]` before it. The line is never stored. It is made from the message's
//! `created_at`, in that date's own offset, so it is the same in every request and needs no clock.
//!
//! Token counts, prompt caches and signed reasoning depend on the line, so its wording must never change. The
//! Python package and the console write the same line.

use std::borrow::Cow;

use fastpaca_conversation::Speaker;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

use crate::json::fields::with_field;
use crate::json::{get_field, string};
use crate::stored::date::date;

/// Whether metadata has `"window": {"timed": true}`.
pub fn is_timed(metadata: &str) -> bool {
    get_field(metadata, "window").and_then(|window| get_field(window, "timed")) == Some("true")
}

/// Returns the line that a model reads before a message. `None` unless it is a timed user message with a
/// date. `created_at` looks up the JSON of that date, and is called only for a timed message.
pub(crate) fn line<'a>(
    role: &str,
    metadata: &str,
    created_at: impl FnOnce() -> Option<&'a str>,
) -> Option<String> {
    if Speaker::of(role.as_bytes()) != Some(Speaker::User) || !is_timed(metadata) {
        return None;
    }
    let created_at = created_at()?;
    let own_offset = string(created_at).and_then(|text| Pieces::parse(&*text).ok()?.to_numeric_offset());
    let sent = date(created_at)?.to_zoned(own_offset.unwrap_or(Offset::UTC).to_time_zone());
    Some(sent.strftime("[Sent %A %Y-%m-%d %H:%M %:z]").to_string())
}

/// Returns the metadata without the `timed` flag, for digests. A page resends its messages without the flag.
pub(crate) fn without_flag(metadata: Cow<'_, str>) -> Cow<'_, str> {
    if !is_timed(&metadata) {
        return metadata;
    }
    let window = get_field(&metadata, "window").map(|window| with_field(window, &["timed"], None));
    with_field(&metadata, &["window"], window.as_deref().filter(|window| *window != "{}")).into()
}

/// Returns the JSON of a message without its date if it is timed, for the digest of an idempotency key. A
/// client that retries a request dates the message again.
pub fn without_date(message: &str) -> Cow<'_, str> {
    // A sync passes its whole history, and a substring search is much cheaper than parsing the fields.
    if message.contains(r#""timed""#) && get_field(message, "metadata").is_some_and(is_timed) {
        with_field(message, &["created_at"], None).into()
    } else {
        message.into()
    }
}
