//! Parses values as people write them: with quotes, whitespace, units, capitals or separators.
//!
//! Ambiguous spellings are rejected: `1.000` (a thousand to some, one to others), `1,500MiB`, `64M` (a
//! million to some, 2^20 to others) and `64Mb` (bits).

use std::collections::BTreeMap;
use std::path::Path;

use serde::de::IgnoredAny;

/// Prefixes of units of bytes. Each is 1,000 or 1,024 times the one before.
const PREFIXES: &str = "kmgt";

/// Units of time, in milliseconds.
const TIMES: [(&[&str], u64); 6] = [
    (&["", "ms"], 1),
    (&["s", "sec", "second", "seconds"], 1_000),
    (&["m", "min", "minute", "minutes"], 60_000),
    (&["h", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w", "week", "weeks"], 604_800_000),
];

/// Returns the value without surrounding quotes and whitespace. `docker --env-file` keeps quotes, and lines
/// of files from Windows end in `\r`.
pub(super) fn meant(raw: &str) -> &str {
    let text = raw.trim();
    let inner = |quote: char| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        // In `"a","b"` the quotes are those of the items.
        (!inner.contains(quote) || !inner.contains(',')).then_some(inner)
    };
    inner('"').or_else(|| inner('\'')).map_or(text, str::trim)
}

/// A list with commas, without quotes around it or around its items.
pub(super) fn meant_list(raw: &str) -> String {
    meant(raw).split(',').map(meant).collect::<Vec<_>>().join(",")
}

/// Whether a path contains something that a shell would have replaced or removed.
pub(super) fn is_left_to_a_shell(path: &str) -> bool {
    let home = path == "~" || path.starts_with("~/");
    let is_name = |next: char| next.is_ascii_alphabetic() || matches!(next, '_' | '{' | '(');
    let variable = path.split('$').skip(1).any(|rest| rest.starts_with(is_name));
    let half_quoted = path.starts_with('"') != path.ends_with('"');
    home || variable || half_quoted || path.contains(" #")
}

/// Parses a whole number: `5000`, `5_000`, `5,000` or `5000.0`.
pub(crate) fn number(raw: &str) -> Option<u64> {
    let whole = [".0", ".00"].iter().find_map(|zeros| raw.strip_suffix(zeros)).unwrap_or(raw);
    let Some((first, rest)) = whole.split_once(',') else { return digits(whole) };
    let is_grouped = (1..=3).contains(&first.len())
        && !first.starts_with('0')
        && rest.split(',').all(|group| group.len() == 3);
    is_grouped.then(|| digits(&whole.replace(',', ""))).flatten()
}

/// Parses TOML into its top-level keys and values. A float is returned as a string, spelled as in the text:
/// once parsed, `50.000` (fifty thousand in much of the world) could not be told from `50`.
pub(crate) fn toml_table(text: &str) -> Result<toml::Table, toml::de::Error> {
    let mut table: toml::Table = text.parse()?;
    // Tables that are declared only by a dotted key have no position.
    let spans: BTreeMap<String, toml::Spanned<IgnoredAny>> = toml::from_str(text).unwrap_or_default();
    for (key, spanned) in spans {
        if let Some(value @ toml::Value::Float(_)) = table.get_mut(&key) {
            *value = toml::Value::String(text[spanned.span()].to_owned());
        }
    }
    Ok(table)
}

/// Parses `5000` or `5_000`.
pub(super) fn digits(raw: &str) -> Option<u64> {
    let ends_in_digits = !raw.is_empty() && !raw.starts_with('_') && !raw.ends_with('_');
    // `u64::from_str` would also accept a leading plus.
    let fits = ends_in_digits && raw.bytes().all(|byte| byte.is_ascii_digit() || byte == b'_');
    fits.then(|| raw.replace('_', "").parse().ok()).flatten()
}

/// Parses `67108864`, `64MiB`, `64 MiB`, `64Mi` or `64MB` into bytes.
pub(crate) fn size(raw: &str) -> Option<u64> {
    let (count, unit) = with_unit(raw)?;
    count.checked_mul(bytes_of(unit)?)
}

fn bytes_of(unit: &str) -> Option<u64> {
    let mut letters = unit.chars();
    let Some(prefix) = letters.next() else { return Some(1) };
    let rest = letters.as_str();
    if prefix.is_ascii_uppercase() && rest == "b" {
        return None;
    }
    let power = PREFIXES.find(prefix.to_ascii_lowercase())? as u32 + 1;
    match rest.to_ascii_lowercase().as_str() {
        "ib" | "i" => Some(1_024_u64.pow(power)),
        "b" => Some(1_000_u64.pow(power)),
        _ => None,
    }
}

/// Parses `5000`, `5s`, `500 ms` or `1h` into milliseconds.
pub(super) fn millis(raw: &str) -> Option<u64> {
    let (count, unit) = with_unit(raw)?;
    let (_, millis) = TIMES.iter().find(|(names, _)| names.contains(&unit))?;
    count.checked_mul(*millis)
}

/// Parses `90`, `90s`, `15min` or `30 days` into whole seconds.
pub(crate) fn seconds(raw: &str) -> Option<u64> {
    number(raw).or_else(|| millis(raw).filter(|millis| millis % 1_000 == 0).map(|millis| millis / 1_000))
}

/// Splits a value into its number and its unit, which may be empty.
fn with_unit(raw: &str) -> Option<(u64, &str)> {
    if let Some(number) = number(raw) {
        return Some((number, ""));
    }
    let end = raw.find(|c: char| !c.is_ascii_digit() && c != '_')?;
    Some((digits(&raw[..end])?, raw[end..].trim()))
}

pub(crate) fn flag(raw: &str) -> Option<bool> {
    match raw.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Returns the `host:port` of an address that may be given as a URL.
pub(super) fn without_scheme(raw: &str) -> &str {
    let rest = ["http://", "https://"].iter().find_map(|scheme| raw.strip_prefix(scheme));
    rest.map_or(raw, |rest| rest.strip_suffix('/').unwrap_or(rest))
}

/// Whether the path exists. An existing path is used as it is, even if it looks like text for a shell.
pub(super) fn is_there(path: &str) -> bool {
    !path.contains('\0') && Path::new(path).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_whitespace_around_a_value_are_removed() {
        for raw in ["a b", "\"a b\"", "'a b'", " a b ", "a b\r", "\"a b\"\r", "\"a b \" "] {
            assert_eq!(meant(raw), "a b", "{raw:?}");
        }
        for kept in ["", "\"", "\"a", "a\"", "a'b"] {
            assert_eq!(meant(kept), kept);
        }
        assert_eq!(meant("\"\""), "");
    }

    #[test]
    fn paths_for_a_shell_are_recognised() {
        for left in
            ["~", "~/data", "$HOME/data", "/a/${B}", "$(pwd)/data", "\"/data", "/data\"", "/data # here"]
        {
            assert!(is_left_to_a_shell(left), "{left}");
        }
        for name in ["/data", "./data", "/a~b", "/cost$/1", "/a#b", "/o'brien"] {
            assert!(!is_left_to_a_shell(name), "{name}");
        }
    }

    #[test]
    fn whole_numbers_may_have_separators_or_a_zero_fraction() {
        for raw in ["50000", "50_000", "50,000", "50000.0", "50,000.00"] {
            assert_eq!(
                (number(raw), size(raw), seconds(raw)),
                (Some(50_000), Some(50_000), Some(50_000)),
                "{raw}"
            );
        }
        for ambiguous in ["50.000", "0,500", "1,5", "1,50", "1000,000", ",000", "1,", "1.5", ".0", "1.0.0"] {
            assert_eq!(number(ambiguous), None, "{ambiguous}");
        }
        assert_eq!(
            ["30d", "30 days", "2w", "1500ms"].map(seconds),
            [Some(2_592_000), Some(2_592_000), Some(1_209_600), None]
        );
    }

    #[test]
    fn floats_in_toml_keep_their_spelling() {
        let table =
            toml_table(&crate::text::with_line_feeds("a = 50.000 # users\rb = 7\r\nc = 0.5\r")).unwrap();
        assert_eq!(
            (table["a"].as_str(), table["b"].as_integer(), table["c"].as_str()),
            (Some("50.000"), Some(7), Some("0.5"))
        );
    }

    #[test]
    fn common_numbers_and_units_are_parsed() {
        for (raw, bytes) in [
            ("17", Some(17)),
            ("5_000", Some(5_000)),
            ("64MiB", Some(64 << 20)),
            ("64mib", Some(64 << 20)),
            ("1 GiB", Some(1 << 30)),
            ("64Mi", Some(64 << 20)),
            ("2MB", Some(2_000_000)),
            ("2kb", Some(2_000)),
        ] {
            assert_eq!(size(raw), bytes, "{raw}");
        }
        for bad in [
            "",
            "+1",
            "-1",
            "1.5MiB",
            "MiB",
            "64M",
            "64Mb",
            "1,500MiB",
            "99999999TiB",
            "0x10",
            "_1",
            "1_",
            "1s",
        ] {
            assert_eq!(size(bad), None, "{bad:?}");
        }
        let times = ["250", "250ms", "5s", "5 s", "2min", "1h", "1d"].map(millis);
        assert_eq!(times, [250, 250, 5_000, 5_000, 120_000, 3_600_000, 86_400_000].map(Some));
        assert_eq!(["", "s", "5y", "1.5s", "5MiB"].map(millis), [None; 5]);
    }
}
