//! Reads and edits single fields of JSON. Values are copied as they were written, so that numbers, order and
//! bytes stay.
//!
//! The text was checked when it was received, and text that is not JSON counts as absent. A *literal* is a
//! JSON string with its quotes.

use std::borrow::Cow;
use std::cell::Cell;

use crate::json::{Walk, fields_of, string, string_len};

/// Deepest nesting that is accepted in JSON that came within a text. Tools need less, and parsers accept
/// more.
const DEPTH_MAX: usize = 64;

/// The fields of an object. It remembers which ones were read, so that a translation can report the rest.
#[derive(Default, Debug)]
pub(crate) struct Object<'a>(Vec<TrackedField<'a>>);

#[derive(Debug)]
struct TrackedField<'a> {
    name: Cow<'a, str>,
    value: &'a str,
    is_read: Cell<bool>,
}

impl<'a> Object<'a> {
    /// Reads a value, if it is an object.
    pub(crate) fn read(json: &'a str) -> Option<Object<'a>> {
        let mut object = Object::default();
        object.refill(&mut Walk::new(json)).then_some(object)
    }

    /// Reads fields without braces around them.
    pub(crate) fn bare(fields: &'a str) -> Object<'a> {
        let mut object = Object::default();
        object.add(&mut Walk::new(fields));
        object
    }

    /// Replaces the fields with those of the walk's next value, and advances past that value. If the value is
    /// not an object, returns false without advancing.
    pub(crate) fn refill(&mut self, walk: &mut Walk<'a>) -> bool {
        self.0.clear();
        let is_object = walk.enter(b'{');
        if is_object {
            self.add(walk);
        }
        is_object
    }

    fn add(&mut self, walk: &mut Walk<'a>) {
        while let Some(name) = walk.name() {
            self.0.push(TrackedField { name, value: walk.value(), is_read: Cell::new(false) });
        }
    }

    /// Adds the fields of the nested object `name`, which take precedence over the others. Providers differ
    /// in how deep they nest a value more than in what they call it. Returns whether there is such an object.
    pub(crate) fn open(&mut self, name: &str) -> bool {
        let is_it =
            |field: &&TrackedField<'_>| field.value.starts_with('{') && is_spelling(&field.name, name);
        let Some(field) = self.0.iter().rfind(is_it) else { return false };
        field.is_read.set(true);
        let mut walk = Walk::new(field.value);
        walk.enter(b'{');
        self.add(&mut walk);
        true
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &'a str)> {
        self.0.iter().map(|field| (&*field.name, field.value))
    }

    /// The fields that hold something and were never read.
    pub(crate) fn unread(&self) -> impl Iterator<Item = &Cow<'a, str>> {
        self.0.iter().filter(|field| !field.is_read.get() && !is_empty(field.value)).map(|field| &field.name)
    }

    /// Whether there is such a field, even if it is `null`. This does not count as reading it.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|field| field.name == name)
    }

    /// Reads the first of these fields that `read` accepts. `null` counts as absent. Of several fields with
    /// one name, the last one counts.
    fn first<T>(&self, names: &[&str], read: impl Fn(&'a str) -> Option<T>) -> Option<T> {
        names.iter().find_map(|name| {
            let field = self.0.iter().rfind(|field| field.name == *name && field.value != "null")?;
            read(field.value).inspect(|_| field.is_read.set(true))
        })
    }

    /// The first of these fields, as written.
    pub(crate) fn any(&self, names: &[&str]) -> Option<&'a str> {
        self.first(names, Some)
    }

    /// The first of these fields that is a string or a number, as text.
    pub(crate) fn text(&self, names: &[&str]) -> Option<Cow<'a, str>> {
        self.first(names, scalar)
    }

    /// The first of these fields that is a string, as written.
    pub(crate) fn literal(&self, names: &[&str]) -> Option<&'a str> {
        self.first(names, |json| json.starts_with('"').then_some(json))
    }

    pub(crate) fn is(&self, name: &str, value: &str) -> bool {
        self.any(&[name]) == Some(value)
    }
}

/// Whether two names differ at most as `functionCall` and `function_call` do. Google's SDKs use both.
pub(crate) fn is_spelling(one: &str, other: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    one == other || letters(one).eq(letters(other))
}

/// Whether a value is `null`, `false` or empty, so that omitting it loses nothing.
pub(crate) fn is_empty(json: &str) -> bool {
    matches!(json, "null" | "false" | "\"\"" | "[]" | "{}")
}

/// An object in which the field at `path` has this value, or is removed. All other bytes of its fields stay.
pub(crate) fn with_field(object: &str, path: &[&str], value: Option<&str>) -> String {
    let mut fields: Vec<Cow<'_, str>> = Vec::new();
    let Some((name, deeper)) = path.split_first() else { return object.to_owned() };
    let changed = |old: &str| match deeper {
        [] => value.map(str::to_owned),
        _ => Some(with_field(if old.starts_with('{') { old } else { "{}" }, deeper, value)),
    };
    let mut is_found = false;
    for field in fields_of(object) {
        if !is_spelling(&field.name, name) {
            fields.push(field.text.into());
            continue;
        }
        is_found = true;
        let head = &field.text[..field.text.len() - field.value.len()];
        fields.extend(changed(field.value).map(|new| format!("{head}{new}").into()));
    }
    if !is_found && value.is_some() {
        fields.extend(changed("{}").map(|new| format!("\"{name}\":{new}").into()));
    }
    format!("{{{}}}", fields.join(","))
}

/// The content of a string, or a number as written. `None` for any other value.
pub(crate) fn scalar(json: &str) -> Option<Cow<'_, str>> {
    match json.as_bytes().first()? {
        b'"' => content(json),
        b'-' | b'0'..=b'9' => Some(Cow::Borrowed(json)),
        _ => None,
    }
}

/// The content of a literal. Half a surrogate pair is valid JSON but not valid text, so such a literal is
/// returned as written.
pub(crate) fn content(json: &str) -> Option<Cow<'_, str>> {
    string(json).or_else(|| json.starts_with('"').then(|| Cow::Borrowed(inner(json))))
}

/// A text as a literal.
pub(crate) fn literal(text: &str) -> String {
    // Fast path for IDs and names, which rarely need escapes.
    if text.len() <= 64 && text.bytes().all(|byte| byte >= b' ' && byte != b'"' && byte != b'\\') {
        return ["\"", text, "\""].concat();
    }
    serde_json::to_string(text).expect("writing text to memory cannot fail")
}

/// JSON as a literal, for a model to read. Python escapes all non-ASCII characters, and PHP escapes slashes
/// too. Escapes cost many tokens and are hard to read, so they are decoded.
pub(crate) fn json_as_text(json: &str) -> String {
    if !json.contains("\\u") && !json.contains("\\/") {
        return literal(json);
    }
    let mut text = String::with_capacity(json.len());
    let mut rest = json;
    while let Some((start, len)) =
        rest.find('"').and_then(|at| Some((at, string_len(&rest.as_bytes()[at..])?)))
    {
        let written = &rest[start..start + len];
        text.push_str(&rest[..start]);
        text.push_str(&string(written).map_or_else(|| written.to_owned(), |content| literal(&content)));
        rest = &rest[start + len..];
    }
    literal(&(text + rest))
}

/// A literal without its quotes.
pub(crate) fn inner(literal: &str) -> &str {
    literal.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or_default()
}

/// Whether a literal is empty or only whitespace.
pub(crate) fn is_blank(literal: &str) -> bool {
    match inner(literal).trim_start().as_bytes().first() {
        None => true,
        Some(b'\\') => content(literal).is_none_or(|text| text.trim().is_empty()),
        Some(_) => false,
    }
}

/// Joins literals into one, with an empty line between them.
pub(crate) fn joined(literals: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut out = String::from("\"");
    for (index, literal) in literals.into_iter().enumerate() {
        out.push_str(if index > 0 { "\\n\\n" } else { "" });
        out.push_str(inner(literal.as_ref()));
    }
    out.push('"');
    out
}

/// Whether a text is a JSON object that is valid and not nested too deeply.
pub(crate) fn is_object(text: &str) -> bool {
    // A text cannot be nested deeper than half its length.
    let fits =
        text.trim_start().starts_with('{') && (text.len() <= 2 * DEPTH_MAX || depth(text) <= DEPTH_MAX);
    fits && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

fn depth(json: &str) -> usize {
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut at = 0;
    let mut inside = false;
    let bytes = json.as_bytes();
    while let Some(byte) = bytes.get(at) {
        at += 1;
        match byte {
            b'"' => inside = !inside,
            b'\\' => at += 1,
            _ if inside => {}
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_by_any_of_their_names_and_the_rest_is_reported() {
        let json = r#"{"in_a":{"b":[1],"c":[]},"n":1.50,"t":"x\"","gone":null,"more":1}"#;
        let mut object = Object::read(json).unwrap();
        assert!(object.open("inA") && !object.open("n"));
        assert_eq!((object.any(&["n"]), object.any(&["gone"])), (Some("1.50"), None));
        assert_eq!(object.text(&["b", "t"]).unwrap(), "x\"");
        assert_eq!(object.unread().collect::<Vec<_>>(), ["more", "b"]);
    }

    #[test]
    fn an_edit_changes_one_field() {
        let json = r#"{"n" : 1.50,"function_call":{"name":"a"}}"#;
        for (path, value, expected) in [
            (&["functionCall", "name"][..], Some("1"), r#"{"n" : 1.50,"function_call":{"name":1}}"#),
            (&["functionCall", "id"], Some("1"), r#"{"n" : 1.50,"function_call":{"name":"a","id":1}}"#),
            (&["functionCall"], None, r#"{"n" : 1.50}"#),
            (&["other", "id"], None, json),
        ] {
            assert_eq!(with_field(json, path, value), expected);
        }
    }

    #[test]
    fn deep_objects_in_texts_are_rejected() {
        let deep = format!("{}1{}", "{\"a\":".repeat(100_000), "}".repeat(100_000));
        assert_eq!(
            [" {\"a\":1} ", "{\"a\":", "[1]", "{}{}", &deep].map(is_object),
            [true, false, false, false, false]
        );
    }

    #[test]
    fn json_for_a_model_has_characters_instead_of_escapes() {
        assert_eq!(json_as_text(r#"{"t": "15\u00b0\n", "n":1.50}"#), literal(r#"{"t": "15°\n", "n":1.50}"#));
    }

    #[test]
    fn a_blank_string_has_only_whitespace() {
        for blank in [r#""""#, r#"" ""#, r#""\n\t \u00a0""#] {
            assert!(is_blank(blank), "{blank}");
        }
        assert!(!is_blank(r#""\n.""#) && !is_blank(r#"" a""#));
        assert_eq!(joined([r#""a""#, r#""b""#]), r#""a\n\nb""#);
    }
}
