//! The metadata of a conversation: a JSON object, kept as the received bytes. Merging keeps the bytes of
//! every value.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;

use bytes::Bytes;
use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use super::rejection::Rejection;
use super::state::MAX_METADATA_BYTES;

/// A copy of the metadata, if it is a JSON object and not too long.
pub(crate) fn checked(metadata: &Bytes) -> Result<Bytes, Rejection> {
    fields(metadata)?;
    sized(metadata.to_vec())
}

/// Whether two JSON values mean the same. Spelling and the order of fields do not matter.
pub(crate) fn equal(a: &[u8], b: &[u8]) -> bool {
    // `Value` cannot hold numbers beyond f64. Texts with such numbers are only equal byte for byte.
    let value = |json| serde_json::from_slice::<Value>(json).ok();
    a == b || value(a).is_some_and(|a| Some(a) == value(b))
}

/// Maximum number of elements of an array that filters can match. Each element may be an index entry, which
/// every append has to move.
const ELEMENTS_MAX: usize = 64;

/// For each of these top-level fields, the texts that filters match: its value, and the elements of an array.
/// Strings are unquoted and unescaped, and other values stay as written.
pub fn field_texts<'m, 'k>(
    metadata: &'m [u8],
    keys: impl IntoIterator<Item = &'k str>,
) -> Vec<Vec<Cow<'m, str>>> {
    let fields = fields(metadata).unwrap_or_default();
    let text =
        |value: &'m str| serde_json::from_str::<String>(value).map_or(Cow::Borrowed(value), Cow::Owned);
    let texts = |&(_, value): &(usize, &'m str)| {
        let array = Some(value).filter(|value| value.starts_with('['));
        let elements = array.and_then(|array| serde_json::from_str::<Vec<&RawValue>>(array).ok());
        let elements = elements.into_iter().flatten().take(ELEMENTS_MAX).map(RawValue::get);
        [value].into_iter().chain(elements).map(text).collect()
    };
    keys.into_iter().map(|key| fields.get(key).map(texts).unwrap_or_default()).collect()
}

/// The metadata of a message with its [patched keys](crate::Patches). It may have any length.
pub fn patched(metadata: &[u8], patch: &[u8]) -> Vec<u8> {
    merge(metadata, patch, false).ok().flatten().unwrap_or_else(|| metadata.to_vec())
}

/// Merges the fields of `patch` into `metadata`. A field that is `null` in `patch` is removed. Returns
/// `None` if nothing changes.
pub(crate) fn merged(metadata: &[u8], patch: &[u8]) -> Result<Option<Bytes>, Rejection> {
    merge(metadata, patch, false)?.map(sized).transpose()
}

/// Like [`merged`], at any length. With `keeps_nulls`, `null` is a value like any other.
pub(crate) fn merge(metadata: &[u8], patch: &[u8], keeps_nulls: bool) -> Result<Option<Vec<u8>>, Rejection> {
    let mut result = fields(metadata)?;
    let end = result.len();
    let mut changed = false;
    for (key, (position, new)) in fields(patch)? {
        let removes = new == "null" && !keeps_nulls;
        match result.entry(key) {
            Entry::Occupied(known) if removes => {
                known.remove();
                changed = true;
            }
            Entry::Occupied(mut known) if !equal(known.get().1.as_bytes(), new.as_bytes()) => {
                known.get_mut().1 = new;
                changed = true;
            }
            Entry::Vacant(unknown) if !removes => {
                unknown.insert((end + position, new));
                changed = true;
            }
            _ => {}
        }
    }
    Ok(changed.then(|| written(&result)))
}

/// Fields by key, each with its position in the object and its value as written.
type Fields<'a> = BTreeMap<Cow<'a, str>, (usize, &'a str)>;

fn written(fields: &Fields<'_>) -> Vec<u8> {
    let mut in_order: Vec<_> = fields.iter().map(|(key, (position, value))| (position, key, value)).collect();
    in_order.sort_unstable();
    let mut out = String::from("{");
    for (index, (_, key, value)) in in_order.into_iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        out.push_str(&Value::from(&**key).to_string());
        out.push(':');
        out.push_str(value);
    }
    out.push('}');
    out.into_bytes()
}

fn sized(metadata: Vec<u8>) -> Result<Bytes, Rejection> {
    if metadata.len() > MAX_METADATA_BYTES {
        let message = format!("metadata must not be longer than {MAX_METADATA_BYTES} bytes");
        return Err(Rejection::InvalidMetadata { message });
    }
    Ok(Bytes::from(metadata))
}

/// The top-level fields. If a key occurs twice, the first one gives the position and the last one the value.
fn fields(object: &[u8]) -> Result<Fields<'_>, Rejection> {
    let mut deserializer = serde_json::Deserializer::from_slice(object);
    let fields = deserializer.deserialize_map(FieldsVisitor);
    fields
        .and_then(|fields| deserializer.end().map(|()| fields))
        .map_err(|_| Rejection::InvalidMetadata { message: "metadata must be a JSON object".to_owned() })
}

struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Fields<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        #[derive(serde::Deserialize)]
        struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

        let mut fields = Fields::new();
        while let Some((Key(key), value)) = map.next_entry::<Key<'de>, &'de RawValue>()? {
            let end = fields.len();
            fields.entry(key).or_insert((end, "")).1 = value.get();
        }
        Ok(fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patched(metadata: &str, patch: &str) -> Option<String> {
        let merged = merged(metadata.as_bytes(), patch.as_bytes()).unwrap();
        merged.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap())
    }

    #[test]
    fn values_keep_their_bytes_and_keys_their_position() {
        let before = r#"{ "a" : 1e2 , "\u0062": {"x": [1 , 2]}, "n": 12345678901234567890123 }"#;
        let after = r#"{"a":1e2,"b":{"x": [1 , 2]},"n":2,"\n":"\u00e9"}"#;
        assert_eq!(patched(before, r#"{"n":2,"\n":"\u00e9"}"#).as_deref(), Some(after));
        assert_eq!(patched(before, r#"{"b":null,"n":null,"a":null,"zz":null}"#).as_deref(), Some("{}"));
    }

    #[test]
    fn new_keys_come_last_and_duplicates_stay_where_the_first_was() {
        let before = r#"{"z":1,"a":1,"m":1,"a":2}"#;
        assert_eq!(
            patched(before, r#"{"y":3,"m":null,"b":4,"y":5}"#).as_deref(),
            Some(r#"{"z":1,"a":2,"y":5,"b":4}"#)
        );
        assert_eq!(patched(before, r#"{"z":null,"z":2}"#).as_deref(), Some(r#"{"z":2,"a":2,"m":1}"#));
    }

    #[test]
    fn equal_values_are_no_change() {
        assert_eq!(patched(r#"{"a":{"x":1,"y":2}}"#, r#"{"a":{"y":2, "x":1}}"#), None);
        assert_eq!(patched(r#"{"a":1}"#, "{}"), None);
        // A double cannot hold these numbers, so only their text is compared.
        assert_eq!(patched(r#"{"a":1e999}"#, r#"{"a":1e999}"#), None);
        assert!(patched(r#"{"a":1e999}"#, r#"{"a":1e998}"#).is_some());
    }

    #[test]
    fn fields_are_compared_as_text() {
        let metadata =
            r#"{"a": "\u0062\"", "n": 1e2, "o": {"x": "1"}, "twice": 1, "twice": 2, "l": ["\u0062", 1]}"#;
        let keys = ["a", "n", "o", "twice", "none", "l"];
        let expected: [&[&str]; 6] =
            [&["b\""], &["1e2"], &[r#"{"x": "1"}"#], &["2"], &[], &[r#"["\u0062", 1]"#, "b", "1"]];
        let found = field_texts(metadata.as_bytes(), keys);
        assert_eq!(found, expected);
        assert!(field_texts(b"[]", ["a"])[0].is_empty(), "no object");
    }

    #[test]
    fn metadata_must_be_an_object_and_not_too_long() {
        for patch in ["[]", "1", "", "{", "{} {}", "\u{1}"] {
            assert!(
                matches!(merged(b"{}", patch.as_bytes()), Err(Rejection::InvalidMetadata { .. })),
                "{patch:?}"
            );
        }
        let long = format!(r#"{{"x":"{}"}}"#, "y".repeat(MAX_METADATA_BYTES));
        assert!(matches!(merged(b"{}", long.as_bytes()), Err(Rejection::InvalidMetadata { .. })));
        assert!(matches!(checked(&Bytes::from(long)), Err(Rejection::InvalidMetadata { .. })));
    }
}
