//! Gives a `type` to parts that were sent without one, and removes it again. Stored parts always have one.
//!
//! - In Gemini and Bedrock no part has a `type`. Its kind is the name of the field that holds the content.
//!   That is added as the first field, so that removing it restores exactly the bytes that were sent.
//! - In the other formats, servers that imitate an API may omit the `type` or use their own. Such a part gets
//!   the usual one, and keeps what it had in [`SENT_TYPE`].

use std::borrow::Cow;

use crate::json::fields::{is_spelling, with_field};
use crate::json::{Field, fields_of, get_field, string};
use fastpaca_conversation::MAX_KIND_BYTES;

/// The `type` that a part was sent with, or `null`.
pub(crate) const SENT_TYPE: &str = "sent_type";

/// Fields that hold the content of a Gemini part. If a part has several fields, one of these names its type.
const GEMINI: [&str; 9] = [
    "text",
    "inlineData",
    "fileData",
    "functionCall",
    "functionResponse",
    "executableCode",
    "codeExecutionResult",
    "toolCall",
    "toolResponse",
];

/// The type for a part of Gemini. Thoughts are texts with `"thought": true`.
pub(crate) fn gemini(part: &str) -> Cow<'_, str> {
    let given = || fields_of(part).filter(|field| field.value != "null");
    let known = given().find_map(|field| GEMINI.into_iter().find(|name| is_spelling(name, &field.name)));
    let unknown = || given().find(|field| !field.name.starts_with("thought")).map(|field| field.name);
    match known.map(Cow::Borrowed).or_else(unknown) {
        Some(kind) if kind != "text" => usable(kind),
        _ if get_field(part, "thought") == Some("true") => Cow::Borrowed("thought"),
        Some(text) => text,
        None => Cow::Borrowed("thoughtSignature"),
    }
}

/// The type for a part of Bedrock, which has only one field.
pub(crate) fn bedrock(part: &str) -> Cow<'_, str> {
    let mut given = fields_of(part).filter(|field| field.value != "null").map(|field| field.name);
    let first = given.next().unwrap_or_default();
    // Other programs add fields of their own, such as an index.
    given.find(|name| name == "text").unwrap_or_else(|| usable(first))
}

/// Returns a field's name if it can be written as a `type` without escapes, and `unknown` otherwise.
fn usable(name: Cow<'_, str>) -> Cow<'_, str> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_plain && (1..=MAX_KIND_BYTES).contains(&name.len()) { name } else { Cow::Borrowed("unknown") }
}

/// Adds a type as the first field of an object.
pub(crate) fn with_type(part: &str, kind: &str) -> String {
    let rest = part.trim_start().strip_prefix('{').unwrap_or(part);
    let comma = if rest.trim_start().starts_with('}') { "" } else { "," };
    format!(r#"{{"type":"{kind}"{comma}{rest}"#)
}

/// Undoes [`with_type`]. Returns the part and its type.
pub(crate) fn without_type(part: &str) -> (Cow<'_, str>, Cow<'_, str>) {
    let is_type = |field: &Field<'_>| field.name == "type";
    let Some(kind) = fields_of(part).find(is_type) else { return (part.into(), Cow::Borrowed("")) };
    let kind_name = string(kind.value).unwrap_or_default();
    let rest = part.strip_prefix('{').and_then(|rest| rest.strip_prefix(kind.text)?.strip_prefix(','));
    // If another program has reordered the fields, the type is not the first one.
    (rest.map_or_else(|| with_field(part, &["type"], None), |rest| format!("{{{rest}")).into(), kind_name)
}

/// Gives a part another type, and records the one that it had.
pub(crate) fn retyped(part: &str, kind: &str) -> String {
    let sent = get_field(part, "type").unwrap_or("null");
    with_type(&with_field(&with_field(part, &["type"], None), &[SENT_TYPE], Some(sent)), kind)
}

/// Undoes [`retyped`]. Any other part is returned as it is.
pub(crate) fn as_sent(part: &str) -> Cow<'_, str> {
    let Some(sent) = get_field(part, SENT_TYPE) else { return Cow::Borrowed(part) };
    let sent = Some(sent).filter(|sent| *sent != "null");
    Cow::Owned(with_field(&with_field(part, &[SENT_TYPE], None), &["type"], sent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_gives_the_type() {
        for (part, kind) in [
            (r#"{"text":"a"}"#, "text"),
            (r#"{"thought":true,"text":"a"}"#, "thought"),
            (r#"{"thought":true,"thoughtSignature":"c2ln"}"#, "thought"),
            (r#"{"thoughtSignature":"c2ln","functionCall":{}}"#, "functionCall"),
            (r#"{"text":null,"video_metadata":{},"tool_call":{"id":"a"},"thought":null}"#, "toolCall"),
            (r#"{"thoughtSignature":"c2ln","hologram":{}}"#, "hologram"),
            (r#"{"a\"b":1}"#, "unknown"),
            (r#"{"thoughtSignature":"c2ln"}"#, "thoughtSignature"),
        ] {
            assert_eq!(gemini(part), kind, "{part}");
        }
        assert_eq!([r#"{"toolUse":{"text":"a"}}"#, r#"{"n":0,"text":""}"#].map(bedrock), ["toolUse", "text"]);
    }

    #[test]
    fn an_added_type_is_removed_again() {
        for part in [r#"{"text":"a"}"#, "{ \"text\" : \"a\", \"n\":1.50 }", "{}"] {
            let typed = with_type(part, "text");
            assert!(typed.starts_with(r#"{"type":"text""#));
            assert_eq!(without_type(&typed), (part.into(), "text".into()));
        }
        let sorted = r#"{"functionCall":{}, "type":"functionCall","z":1}"#;
        assert_eq!(without_type(sorted), (r#"{"functionCall":{},"z":1}"#.into(), "functionCall".into()));
        for call in [r#"{"id":"a","function":{}}"#, r#"{"type":"builtin","id":"a","function":{}}"#] {
            assert_eq!(as_sent(&retyped(call, "function")), call);
        }
    }
}
