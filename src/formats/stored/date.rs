//! The optional date of a message: its field `created_at`.
//!
//! ISO 8601, in UTC unless it names an offset, and seconds or milliseconds since 1970 are dates. SDKs send
//! other values under this name too. Those are ordinary fields.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::json::{Field, string};

/// The name of the field.
const NAME: &str = "created_at";
/// The years 0 to 9999, which RFC 3339 can write, in milliseconds since 1970.
const RANGE_MS: RangeInclusive<i64> = -62_167_219_200_000..=253_402_300_799_999;

/// Larger numbers are milliseconds. As seconds they would be after the year 5000.
const SECONDS_MAX: f64 = 1e11;

/// Parses a JSON value as a date. `None` if the value is not a date.
pub fn date(json: &str) -> Option<Timestamp> {
    let in_utc = |text: &str| Offset::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    let date = match string(json) {
        // A string of only digits is a valid date in ISO 8601's basic format, but is more likely an ID.
        Some(text) => text.parse().ok().or_else(|| in_utc(&text).filter(|_| text.contains('-')))?,
        None => {
            let number: f64 = json.parse().ok()?;
            from_ms(if number > SECONDS_MAX { number } else { number * 1e3 })?
        }
    };
    RANGE_MS.contains(&date.as_millisecond()).then_some(date)
}

fn from_ms(ms: f64) -> Option<Timestamp> {
    Timestamp::from_millisecond(ms.round() as i64).ok()
}

/// Whether digests omit this date: a string with an offset, or a number of seconds. Earlier releases
/// recognised only these forms as dates, and stored digests must never change.
pub(crate) fn is_left_out_of_digests(json: &str) -> bool {
    match string(json) {
        Some(text) => text.parse::<Timestamp>().is_ok(),
        None => json.parse::<f64>().ok().is_none_or(|seconds| from_ms(seconds * 1e3).is_some()),
    }
}

/// Whether a field of a message is its date. A `created_at` of `null` also counts, and means "no date".
pub(crate) fn is_date(field: &Field<'_>) -> bool {
    field.name == NAME && (field.value == "null" || date(field.value).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_and_numbers_are_dates() {
        let ms = |json| date(json).map(Timestamp::as_millisecond);
        for (json, expected) in [
            (r#""2029-05-11T08:00:01Z""#, 1_873_180_801_000),
            (r#""2029-05-11T10:00:01.250+02:00""#, 1_873_180_801_250),
            (r#""2029-05-11T08:00:01\u005a""#, 1_873_180_801_000),
            ("1873180801", 1_873_180_801_000),
            ("1873180801.25", 1_873_180_801_250),
            ("0", 0),
            (r#""2029-05-11T08:00:01""#, 1_873_180_801_000),
            (r#""2029-05-11 08:00:01.250000""#, 1_873_180_801_250),
            (r#""2029-05-11""#, 1_873_152_000_000),
            ("1873180801250", 1_873_180_801_250),
            ("100000000000", 100_000_000_000_000),
            ("100000000001", 100_000_000_001),
        ] {
            assert_eq!(ms(json), Some(expected), "{json}");
        }
    }

    #[test]
    fn other_values_are_no_dates() {
        for json in [
            "null",
            "true",
            "{}",
            "[1873180801]",
            r#""""#,
            r#""yesterday""#,
            r#""1873180801""#,
            r#""20290511""#,
            r#""2029-02-30T08:00:01""#,
            r#""-009999-01-02T00:00:00Z""#,
            // Microseconds.
            "1873180801000000",
            "-1e12",
            "1e400",
        ] {
            assert_eq!(date(json), None, "{json}");
        }
    }
}
