//! Reads dates as databases and programming languages write them.
//!
//! The server knows only [ISO 8601 and Unix time](crate::formats::stored::date), and dates a message with any
//! other `created_at` by its append. So `import` and `append --ndjson` convert the other spellings, and
//! reject what they would have to guess, such as the month in `03/01/2024` or the offset of `CST`.

use std::borrow::Cow;
use std::ops::Range;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;

use crate::formats::json::{get_field, string};
use crate::formats::stored::date::date;

/// The layouts of a date and time other than ISO 8601, without the zone.
const LAYOUTS: [&str; 10] = [
    // HTTP, JavaScript's `toUTCString`, and Rails's `inspect`.
    "%a, %d %b %Y %H:%M:%S%.f",
    "%a, %d %b %Y",
    "%d %b %Y %H:%M:%S%.f",
    // JavaScript's `toString` and `toDateString`.
    "%a %b %d %Y %H:%M:%S",
    "%a %b %d %Y",
    // Postgres with `DateStyle = Postgres`.
    "%a %b %d %H:%M:%S%.f %Y",
    "%a %d %b %H:%M:%S%.f %Y",
    // Rails's `:long`, and its older JSON.
    "%B %d, %Y %H:%M",
    "%Y/%m/%d %H:%M:%S%.f",
    "%Y/%m/%d",
];
/// The values of SQLite's `julianday` from 1970 to 2132. As Unix times, they would all be on one day in 1970.
const JULIAN_DAYS: Range<f64> = 2_440_587.5..2_500_000.0;
/// The serial dates of Excel, Google Sheets and LibreOffice from 1970 to 2099, which are numbers of days.
const SPREADSHEET_DAYS: Range<f64> = 25_569.0..73_051.0;
const MS_PER_DAY: f64 = 86_400_000.0;
/// MySQL's `20240301` and `20240301090000`. They are rejected as ambiguous, because they are also Unix times.
const CALENDAR_DIGITS: [Range<f64>; 2] = [1900e4..2100e4, 1900e10..2100e10];
/// The smallest quoted number that is read as a Unix time, in 1973. A smaller one may be a year or an ID.
const QUOTED_SECONDS_MIN: f64 = 1e8;
/// Maximum number of characters of a value that an error repeats.
const SHOWN_CHARS_MAX: usize = 80;

/// Returns the JSON of a date in a spelling that the server reads, or `null` if the date is missing. A value
/// that needs no conversion stays as it is.
pub(super) fn normalised(json: &str) -> Result<Cow<'_, str>, String> {
    if matches!(json, "" | "null" | r#""""#) {
        return Ok("null".into());
    }
    converted(json).filter(|json| date(json).is_some()).ok_or_else(|| {
        format!(
            "the date {json:.SHOWN_CHARS_MAX$} is ambiguous or unreadable: write it as in \
             2024-03-01T10:00:00+01:00"
        )
    })
}

/// Reads a date from its JSON. `None` if it is missing.
pub(super) fn read(json: &str) -> Result<Option<Timestamp>, String> {
    Ok(date(&normalised(json)?))
}

fn converted(json: &str) -> Option<Cow<'_, str>> {
    if json.starts_with('{') {
        return from_mongodb(json);
    }
    let text = string(json).unwrap_or(json.into());
    match text.trim().parse::<f64>() {
        Ok(days) if JULIAN_DAYS.contains(&days) => from_ms((days - JULIAN_DAYS.start) * MS_PER_DAY),
        Ok(days) if SPREADSHEET_DAYS.contains(&days) => from_ms((days - SPREADSHEET_DAYS.start) * MS_PER_DAY),
        Ok(digits) if CALENDAR_DIGITS.iter().any(|range| range.contains(&digits)) => None,
        _ if date(json).is_some() => Some(json.into()),
        Ok(micros @ 1e15..1e16) => from_ms(micros / 1e3),
        Ok(nanos @ 1e18..1e19) => from_ms(nanos / 1e6),
        Ok(number) => (number >= QUOTED_SECONDS_MIN).then(|| number.to_string().into()),
        Err(_) => from_text(text.trim()).map(|text| format!("\"{text}\"").into()),
    }
}

/// Reads MongoDB's Extended JSON, whose `$date` is ISO 8601, or milliseconds with or without `$numberLong`.
fn from_mongodb(object: &str) -> Option<Cow<'_, str>> {
    let value = get_field(object, "$date")?;
    match value.chars().next()? {
        '"' => Some(value.into()),
        '{' => from_ms(string(get_field(value, "$numberLong")?)?.parse().ok()?),
        _ => from_ms(value.parse().ok()?),
    }
}

fn from_ms(ms: f64) -> Option<Cow<'static, str>> {
    Some(format!("\"{}\"", Timestamp::from_millisecond(ms.round() as i64).ok()?).into())
}

/// Converts a text to RFC 3339, with the same offset.
fn from_text(text: &str) -> Option<String> {
    if text.parse::<Timestamp>().is_ok() {
        return Some(text.to_owned());
    }
    let (local, offset) = split_zone(text)?;
    let local: DateTime = match Pieces::parse(local) {
        // A second offset may contradict the first.
        Ok(iso) if iso.offset().is_some() => return None,
        Ok(_) => local.parse().ok()?,
        Err(_) => LAYOUTS.iter().find_map(|layout| DateTime::strptime(layout, local).ok())?,
    };
    let offset = Pieces::parse(&format!("{local}{offset}")).ok()?.to_numeric_offset()?;
    // With two digits, as in `03/01/24`, any of the numbers may be the year.
    let instant = offset.to_timestamp(local).ok().filter(|_| local.year() >= 1_000)?;
    Some(instant.display_with_offset(offset).to_string())
}

/// Splits a text into the local time and its offset, which is `Z` if the text has no zone. `None` if it only
/// names a zone other than UTC.
fn split_zone(text: &str) -> Option<(&str, &str)> {
    // JavaScript adds the zone's full name in parentheses.
    let (mut local, mut names_zone) = text.split_once(" (").map_or((text, false), |(rest, _)| (rest, true));
    let mut offset = None;
    while let Some((before, word)) = local.rsplit_once(' ') {
        match word.trim_start_matches("GMT").trim_start_matches("UTC") {
            "" | "Z" => {}
            number if number.starts_with(['+', '-']) => offset = offset.or(Some(number)),
            name if name.len() >= 3 && name.bytes().all(|byte| byte.is_ascii_alphabetic()) => {
                names_zone = true
            }
            _ => break,
        }
        local = before;
    }
    Some((local, offset.or((!names_zone).then_some("Z"))?))
}
