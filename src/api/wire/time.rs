//! Timestamps: RFC 3339 in UTC with milliseconds, `2026-01-31T23:59:59.999Z`.
//!
//! Every event of a page has one, so they are formatted by hand, which is fast. The calendar arithmetic is
//! Howard Hinnant's `civil_from_days` (<https://howardhinnant.github.io/date_algorithms.html>).

use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;

const DAY_MS: u64 = 86_400_000;
/// The last instant with a year of four digits. Later ones are written as this one.
const LAST_MS: u64 = 253_402_300_799_999;

/// Parses an RFC 3339 timestamp into milliseconds since 1970, clamped to what can be formatted again.
///
/// `jiff::Timestamp` ends a day before the year 9999 does, so it rejects `9999-12-31T23:59:59Z`, a common way
/// to write "never".
pub(crate) fn parse(text: &str) -> Option<u64> {
    let pieces = Pieces::parse(text).ok().filter(|pieces| pieces.date().year() >= 0)?;
    let local = pieces.date().to_datetime(pieces.time()?);
    let since_1970 = local.duration_since(DateTime::constant(1970, 1, 1, 0, 0, 0, 0));
    let ms = since_1970.as_millis() - i128::from(pieces.to_numeric_offset()?.seconds()) * 1_000;
    Some(ms.clamp(0, LAST_MS.into()) as u64)
}

/// Milliseconds since 1970, as a field of a response.
pub(crate) struct Time(pub u64);

impl serde::Serialize for Time {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut text = Vec::new();
        Timestamps::new().push(&mut text, self.0);
        serializer.serialize_str(&String::from_utf8_lossy(&text))
    }
}

/// Formats timestamps. The timestamps of one response are mostly of one day, so the last date is cached.
pub(crate) struct Timestamps {
    days: u32,
    /// The formatted date, packed into the first two of a timestamp's three 64-bit words.
    date: [u64; 2],
}

/// Places a character at byte `at` of a little-endian 64-bit word. Timestamps are built from words, because
/// the processor stalls if bytes are written one by one and then copied together.
fn char(char: u8, at: u32) -> u64 {
    u64::from(char) << (8 * at)
}

fn two(value: u32, at: u32) -> u64 {
    char(b'0' + (value / 10) as u8, at) | char(b'0' + (value % 10) as u8, at + 1)
}

impl Timestamps {
    pub(crate) const fn new() -> Timestamps {
        Timestamps { days: u32::MAX, date: [0; 2] }
    }

    fn of(days: u32) -> Timestamps {
        let (year, month, day) = civil_from_days(days);
        let first = two(year / 100, 0) | two(year % 100, 2) | char(b'-', 4) | two(month, 5) | char(b'-', 7);
        Timestamps { days, date: [first, two(day, 0) | char(b'T', 2)] }
    }

    /// Appends the timestamp of `ms` milliseconds since 1970, without quotes.
    pub(crate) fn push(&mut self, out: &mut Vec<u8>, ms: u64) {
        let ms = ms.min(LAST_MS);
        // Both fit into 32 bits, in which divisions are cheaper.
        let days = (ms / DAY_MS) as u32;
        let in_day = (ms % DAY_MS) as u32;
        if days != self.days {
            *self = Timestamps::of(days);
        }
        let seconds = in_day / 1_000;
        let ms = in_day % 1_000;
        let words = [
            self.date[0],
            self.date[1] | two(seconds / 3_600, 3) | char(b':', 5) | two(seconds / 60 % 60, 6),
            char(b':', 0)
                | two(seconds % 60, 1)
                | char(b'.', 3)
                | two(ms / 10, 4)
                | char(b'0' + (ms % 10) as u8, 6)
                | char(b'Z', 7),
        ];
        out.reserve(24);
        words.iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
    }
}

/// Converts days since 1970-01-01 to (year, month, day).
fn civil_from_days(days: u32) -> (u32, u32, u32) {
    let days = days + 719_468;
    let era = days / 146_097;
    let day_of_era = days % 146_097;
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    let year = year_of_era + era * 400 + u32::from(month <= 2);
    (year, month, day)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn text(ms: u64) -> String {
        let mut out = Vec::new();
        Timestamps::new().push(&mut out, ms);
        String::from_utf8(out).expect("ASCII")
    }

    #[test]
    fn known_instants() {
        assert_eq!(text(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(text(951_782_400_001), "2000-02-29T00:00:00.001Z");
        assert_eq!(text(LAST_MS), "9999-12-31T23:59:59.999Z");
        assert_eq!(text(u64::MAX), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn the_whole_range_of_rfc_3339_is_parsed() {
        assert_eq!(parse("9999-12-31T23:59:59Z"), Some(LAST_MS - 999));
        assert_eq!(parse("9999-12-31T23:59:59.9999999-08:00"), Some(LAST_MS));
        assert_eq!(parse("0001-01-01T00:00:00Z"), Some(0));
        assert_eq!(parse("1970-01-01T02:00:00.250+02:00"), Some(250));
        for other in
            ["", "2029-05-11", "2029-05-11T08:00:01", "2029-02-30T00:00:00Z", "-009999-01-02T00:00:00Z"]
        {
            assert_eq!(parse(other), None, "{other}");
        }
    }

    #[test]
    fn each_has_its_own_date() {
        let mut timestamps = Timestamps::new();
        let mut out = Vec::new();
        [DAY_MS, DAY_MS + 1, 0].into_iter().for_each(|ms| timestamps.push(&mut out, ms));
        assert_eq!(out, b"1970-01-02T00:00:00.000Z1970-01-02T00:00:00.001Z1970-01-01T00:00:00.000Z");
    }

    proptest! {
        #[test]
        fn agrees_with_a_calendar_library(ms in 0..LAST_MS) {
            let expected = jiff::Timestamp::from_millisecond(ms as i64).expect("in range");
            prop_assert_eq!(text(ms), format!("{expected:.3}"));
        }
    }
}
