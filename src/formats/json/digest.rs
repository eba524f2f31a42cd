//! Digests of JSON values. Equal values have the same digest, however they are written: whitespace, the order
//! of fields, escapes in strings and the spelling of numbers make no difference.
//!
//! The log and the archive keep these digests, so they must never change.
//!
//! The text is read once, by recursion. So its depth must have been checked (see
//! [`check`](crate::json::check)). Text that is not JSON gives some digest, but never causes a panic.

use std::borrow::Cow;
use std::iter::from_fn;

use memchr::memchr2;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::json::string;

/// Seeds that tell apart values of different kinds with the same content. Strings have none.
const SCALAR: u64 = 1;
const ITEM: u64 = 2;
const ARRAY: u64 = 3;
const FIELD: u64 = 4;
const OBJECT: u64 = 5;

/// The digest of one JSON value.
pub(crate) fn digest(json: &str) -> u64 {
    let mut rest = json;
    value(&mut rest)
}

/// The digest of a string with this content.
pub(crate) fn of_string(content: &str) -> u64 {
    xxh3_64(content.as_bytes())
}

/// The digest of an array, from those of its items.
pub(crate) fn of_array(items: impl Iterator<Item = u64>) -> u64 {
    let (count, all) = items.fold((0, 0), |(count, all), item| (count + 1, pair(ITEM, all, item)));
    pair(ARRAY, count, all)
}

/// The digest of an object, from those of its names and values. A sum does not depend on their order.
pub(crate) fn of_object(fields: impl Iterator<Item = (u64, u64)>) -> u64 {
    let (count, all) = fields.fold((0, 0_u64), |(count, all), (name, value)| {
        (count + 1, all.wrapping_add(pair(FIELD, name, value)))
    });
    pair(OBJECT, count, all)
}

fn pair(seed: u64, first: u64, second: u64) -> u64 {
    xxh3_64_with_seed([first, second].map(u64::to_le_bytes).as_flattened(), seed)
}

/// Returns the digest of the value at the beginning of `rest`, and advances past the value.
fn value(rest: &mut &str) -> u64 {
    match peek_token(rest) {
        Some(b'{') => {
            *rest = &rest[1..];
            of_object(from_fn(|| get_field(rest)))
        }
        Some(b'[') => {
            *rest = &rest[1..];
            of_array(from_fn(|| item(rest)))
        }
        Some(b'"') => text(rest),
        _ => scalar(rest),
    }
}

/// The digest of an array's next item. At the end of the array, skips the bracket and returns `None`.
fn item(rest: &mut &str) -> Option<u64> {
    match peek_token(rest)? {
        b']' | b'}' => {
            *rest = &rest[1..];
            None
        }
        _ => Some(value(rest)),
    }
}

/// The digests of the name and value of an object's next field. At the end of the object, skips the brace and
/// returns `None`.
fn get_field(rest: &mut &str) -> Option<(u64, u64)> {
    if peek_token(rest)? != b'"' {
        *rest = rest.get(1..).unwrap_or_default();
        return None;
    }
    Some((text(rest), value(rest)))
}

/// Skips whitespace, commas and colons. Returns the byte after them.
fn peek_token(rest: &mut &str) -> Option<u8> {
    *rest = rest.trim_start_matches([' ', '\n', '\r', '\t', ',', ':']);
    rest.as_bytes().first().copied()
}

fn text(rest: &mut &str) -> u64 {
    let len = string_len(rest);
    let json = take(rest, len);
    of_string(&string(json).unwrap_or(Cow::Borrowed(json)))
}

/// The length of the string at the beginning of `text`, with its quotes.
fn string_len(text: &str) -> usize {
    let bytes = text.as_bytes();
    let mut at = 1;
    while let Some(found) = memchr2(b'"', b'\\', bytes.get(at..).unwrap_or_default()) {
        at += found;
        if bytes[at] == b'"' {
            return at + 1;
        }
        at += 2;
    }
    bytes.len()
}

/// The digest of `null`, `true`, `false` or a number.
fn scalar(rest: &mut &str) -> u64 {
    let ends = [',', ']', '}', ' ', '\n', '\r', '\t'];
    let len = rest.find(ends).unwrap_or(rest.len());
    let json = take(rest, len);
    xxh3_64_with_seed(plain(json).as_bytes(), SCALAR)
}

fn take<'a>(rest: &mut &'a str, len: usize) -> &'a str {
    let (taken, after) = rest.split_at(len);
    *rest = after;
    taken
}

/// A number as its significant digits and the power of ten after them: `1.50`, `15e-1` and `0.15E1` are
/// `15e-1`, and `100` is `1e2`. Other scalars stay as they are.
fn plain(json: &str) -> Cow<'_, str> {
    let is_number = json.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    if !is_number || !json.ends_with('0') && !json.contains(['.', 'e', 'E']) {
        return Cow::Borrowed(json);
    }
    let (sign, number) = json.strip_prefix('-').map_or(("", json), |number| ("-", number));
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    // An exponent beyond 64 bits is not normalised, since no program can read such a number.
    let Ok(exponent) = exponent.parse::<i64>() else { return Cow::Borrowed(json) };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    let significant = digits.trim_end_matches('0');
    let exponent = i128::from(exponent) + (digits.len() - significant.len()) as i128 - fraction.len() as i128;
    match (significant.trim_start_matches('0'), exponent) {
        ("", _) => Cow::Borrowed("0"),
        (significant, 0) => format!("{sign}{significant}").into(),
        (significant, exponent) => format!("{sign}{significant}e{exponent}").into(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn equal_values_have_the_same_digest() {
        for (left, right) in [
            (r#"{"a":1,"b":[true,null]}"#, " { \"b\" : [ true ,\n null ] , \"a\" : 1 } "),
            (r#""h\u00e9\/""#, r#""hé/""#),
            (r#"{"\u0061":""}"#, r#"{"a":""}"#),
            ("[1.50,100,-0.0,0,-2.5e3,7]", "[15e-1,1E+2,0,0e7,-2500,7.0]"),
        ] {
            assert_eq!(digest(left), digest(right), "{left}");
        }
    }

    #[test]
    fn different_values_have_different_digests() {
        let values = [
            "null",
            "true",
            "false",
            "0",
            "1",
            "-1",
            "10",
            "1e400",
            "1e-1",
            r#""""#,
            r#""null""#,
            r#""1""#,
            "[]",
            "[[]]",
            "[1]",
            "[1,2]",
            "[2,1]",
            "[[1],2]",
            "{}",
            r#"{"a":1}"#,
            r#"{"a":2}"#,
            r#"{"b":1}"#,
            r#"{"a":1,"b":2}"#,
            r#"{"a":2,"b":1}"#,
            r#"{"a":{"b":2}}"#,
            r#"["a",1]"#,
        ];
        let mut digests = values.map(digest).to_vec();
        digests.sort_unstable();
        digests.dedup();
        assert_eq!(digests.len(), values.len());
    }

    #[test]
    fn golden_digests() {
        let found = ["null", "1.50", r#""a""#, r#"["a",null]"#, r#"{"a":[1.50],"b":{}}"#].map(digest);
        assert_eq!(found.map(|digest| format!("{digest:016x}")), GOLDEN);
    }

    const GOLDEN: [&str; 5] =
        ["65c6f126df5f4498", "288e5822761f1915", "e6c632b61e964e1f", "6054b94898b3c4dd", "70b0a2a7c4c43023"];

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i32>().prop_map(Value::from),
            r#"[a"\\{}\[\],:é\n]{0,4}"#.prop_map(Value::from),
        ];
        leaf.prop_recursive(3, 20, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::vec(("[a-c]{0,2}", inner), 0..4)
                    .prop_map(|fields| Value::Object(fields.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn a_value_has_the_same_digest_wherever_it_stands(value in value(), other in value()) {
            let text = value.to_string();
            prop_assert_eq!(digest(&serde_json::to_string_pretty(&value).unwrap()), digest(&text));
            prop_assert_eq!(digest(&other.to_string()) == digest(&text), other == value);
            let array = json!([value, other]).to_string();
            let items = [&text, &other.to_string()].map(|json| digest(json));
            prop_assert_eq!(digest(&array), of_array(items.into_iter()));
        }

        #[test]
        fn any_text_is_read_without_a_panic(text in r#"[\[\]{}",:\\é a1.e-]{0,40}"#) {
            digest(&text);
        }
    }
}
