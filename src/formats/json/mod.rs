//! Walks over JSON text that was parsed before. Builds no tree, does not recurse and copies nothing.
//!
//! The grammar is not checked again. Text that is not JSON ends a walk early or gives wrong pieces, but never
//! causes a panic.

pub mod check;
pub(crate) mod digest;
pub(crate) mod fields;

use std::borrow::Cow;
use std::ops::Range;

use memchr::memchr;

/// A field of an object, as it is written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Field<'a> {
    pub name: Cow<'a, str>,
    /// The JSON of the value.
    pub value: &'a str,
    /// Name, colon and value, as written.
    pub text: &'a str,
}

/// The fields of an object in order. Stored messages have no braces, so they may be missing.
pub fn fields_of(object: &str) -> Fields<'_> {
    let mut walk = Walk::new(object);
    walk.enter(b'{');
    Fields(walk)
}

/// The items of an array, each as JSON. Nothing for any other value.
pub fn items(array: &str) -> Items<'_> {
    let mut walk = Walk::new(array);
    let is_array = walk.enter(b'[');
    Items(if is_array { walk } else { Walk::new("") })
}

/// The value of a field. If there are several with this name, the last one.
pub fn get_field<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let mut walk = Walk::new(object);
    walk.enter(b'{');
    let mut found = None;
    while let Some(next) = walk.name() {
        let value = walk.value();
        if next == name {
            found = Some(value);
        }
    }
    found
}

/// The value of a JSON integer. JSON Schema counts `7.0` as one, and data frames write them that way.
pub fn integer<T: std::str::FromStr>(json: &str) -> Option<T> {
    let whole = || json.trim_end_matches('0').strip_suffix('.')?.parse().ok();
    json.parse().ok().or_else(whole)
}

/// The content of a JSON string. `None` for any other value.
pub fn string(json: &str) -> Option<Cow<'_, str>> {
    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    match memchr(b'\\', inner.as_bytes()) {
        None => Some(Cow::Borrowed(inner)),
        Some(_) => serde_json::from_str(json).ok().map(Cow::Owned),
    }
}

/// The length of the JSON string that begins here, with its quotes. `None` if it does not end. Texts have
/// many more escapes than quotes within them, so the search is for quotes only.
pub(crate) fn string_len(json: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        let quote = at + memchr(b'"', json.get(at..)?)?;
        at = quote + 1;
        let backslashes = json[1..quote].iter().rev().take_while(|byte| **byte == b'\\').count();
        if backslashes % 2 == 0 {
            return Some(at);
        }
    }
}

/// What [`tokens`] finds.
pub(crate) enum Token {
    /// An object or an array begins.
    Open,
    Close,
    /// A string that is a value, with its quotes.
    String(Range<usize>),
}

/// The brackets and string values of JSON text at any depth, each with the name of its field as it is
/// written. The name is empty for the items of an array.
pub(crate) fn tokens(json: &str) -> impl Iterator<Item = (&str, Token)> {
    let bytes = json.as_bytes();
    let mut at = 0;
    std::iter::from_fn(move || {
        let mut name = "";
        loop {
            let start = at;
            at += 1;
            match bytes.get(start)? {
                b'{' | b'[' => return Some((name, Token::Open)),
                b'}' | b']' => return Some(("", Token::Close)),
                b',' => name = "",
                b'"' => {
                    at = start + string_len(&bytes[start..])?;
                    if !bytes[at..].trim_ascii_start().starts_with(b":") {
                        return Some((name, Token::String(start..at)));
                    }
                    name = &json[start + 1..at - 1];
                }
                _ => {}
            }
        }
    })
}

/// The string values of JSON text at any depth, as JSON, each with the name of its field.
pub(crate) fn strings(json: &str) -> impl Iterator<Item = (&str, &str)> {
    tokens(json).filter_map(
        |(name, token)| if let Token::String(at) = token { Some((name, &json[at])) } else { None },
    )
}

pub struct Fields<'a>(Walk<'a>);

impl<'a> Iterator for Fields<'a> {
    type Item = Field<'a>;

    fn next(&mut self) -> Option<Field<'a>> {
        let Fields(walk) = self;
        let start = walk.next_start();
        let name = walk.name()?;
        let value = walk.value();
        Some(Field { name, value, text: walk.since(start) })
    }
}

pub struct Items<'a>(Walk<'a>);

impl<'a> Iterator for Items<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let Items(walk) = self;
        walk.has_item().then(|| walk.value())
    }
}

/// A position in JSON text, which only moves forwards. Nested values are read in one pass: each value is
/// either entered or skipped.
#[derive(Clone, Debug)]
pub struct Walk<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Walk<'a> {
    pub fn new(text: &'a str) -> Walk<'a> {
        Walk { text, at: 0 }
    }

    /// Advances past `text` if the input continues with exactly that text. Returns whether it does.
    pub fn pass(&mut self, text: &str) -> bool {
        let is_next = self.text.as_bytes()[self.at..].starts_with(text.as_bytes());
        self.at += if is_next { text.len() } else { 0 };
        is_next
    }

    /// Advances past the next field if it begins with exactly `name`, which includes the quotes and the
    /// colon. Returns the field's value.
    pub fn get_field(&mut self, name: &str) -> Option<&'a str> {
        self.pass(name).then(|| self.value())
    }

    /// The text after the current position.
    pub fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    /// Enters the next value if it begins with this bracket.
    pub fn enter(&mut self, bracket: u8) -> bool {
        let is_next = self.skip(b' ') == Some(bracket);
        self.at += usize::from(is_next);
        is_next
    }

    /// Reads the name of the next field, and stops at its value. At the end of the object, skips the closing
    /// brace and returns `None`.
    pub fn name(&mut self) -> Option<Cow<'a, str>> {
        if self.skip(b',') != Some(b'"') {
            self.leave();
            return None;
        }
        let rest = self.text.get(self.at + 1..)?;
        // Names are short, so a vectorised search would not pay off.
        let len = rest.as_bytes().iter().position(|byte| matches!(byte, b'"' | b'\\'))?;
        let name = if rest.as_bytes()[len] == b'"' {
            self.at += len + 2;
            Cow::Borrowed(&rest[..len])
        } else {
            self.escaped_name()?
        };
        self.skip(b':');
        Some(name)
    }

    /// Reads a name that has escapes. Hardly any have, so this is kept out of [`Walk::name`].
    #[cold]
    fn escaped_name(&mut self) -> Option<Cow<'a, str>> {
        string(self.value())
    }

    /// Whether the array has another item. Stops at that item, or else skips the closing bracket.
    pub fn has_item(&mut self) -> bool {
        let has_item = !matches!(self.skip(b','), None | Some(b']' | b'}'));
        if !has_item {
            self.leave();
        }
        has_item
    }

    /// Returns the next value, and advances past it.
    pub fn value(&mut self) -> &'a str {
        let start = self.at;
        match self.byte() {
            Some(b'"') => self.pass_string(),
            Some(b'{' | b'[') => self.pass_container(),
            _ => {
                let ends = |byte: &u8| is_space(*byte) || matches!(byte, b',' | b'}' | b']');
                let rest = &self.text.as_bytes()[start..];
                self.at += rest.iter().position(ends).unwrap_or(rest.len());
            }
        }
        self.since(start)
    }

    /// The position of the next field or item.
    pub fn next_start(&mut self) -> usize {
        self.skip(b',');
        self.at
    }

    /// The text from a position up to here.
    pub fn since(&self, start: usize) -> &'a str {
        self.text.get(start..self.at).unwrap_or_default()
    }

    fn byte(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// Skips whitespace and `separator`. Returns the byte after them.
    fn skip(&mut self, separator: u8) -> Option<u8> {
        let rest = self.text.as_bytes().get(self.at..)?;
        let len = rest.iter().position(|byte| !is_space(*byte) && *byte != separator)?;
        self.at += len;
        Some(rest[len])
    }

    /// Skips the bracket that closes an object or array.
    fn leave(&mut self) {
        self.at += usize::from(matches!(self.byte(), Some(b'}' | b']')));
    }

    fn pass_container(&mut self) {
        let mut depth = 0_usize;
        while let Some(byte) = self.byte() {
            match byte {
                b'"' => {
                    self.pass_string();
                    continue;
                }
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            self.at += 1;
            if depth == 0 {
                return;
            }
        }
    }

    fn pass_string(&mut self) {
        let rest = &self.text.as_bytes()[self.at..];
        self.at += string_len(rest).unwrap_or(rest.len());
    }
}

/// Whitespace. In valid JSON, there are no other control characters between values.
fn is_space(byte: u8) -> bool {
    byte <= b' '
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    #[test]
    fn fields_are_given_as_they_are_written() {
        let text = r#"{ "a" : [1, {"b":"]}"}] ,"\u0062":"x\"y\\", "c":1e400,"d":{},"e":null }"#;
        let found: Vec<_> = fields_of(text).map(|field| (field.name.into_owned(), field.value)).collect();
        let expected =
            [("a", r#"[1, {"b":"]}"}]"#), ("b", r#""x\"y\\""#), ("c", "1e400"), ("d", "{}"), ("e", "null")];
        assert_eq!(found, expected.map(|(name, value)| (name.to_owned(), value)));
        assert_eq!(fields_of(text).next().map(|field| field.text), Some(r#""a" : [1, {"b":"]}"}]"#));
        let bare = text.trim_matches(['{', '}']);
        assert_eq!(fields_of(bare).collect::<Vec<_>>(), fields_of(text).collect::<Vec<_>>());
        assert_eq!(get_field(r#"{"a":1,"a":2}"#, "a"), Some("2"));
        assert_eq!(items(" [ ] ").chain(items("null")).next(), None);
        assert_eq!(items("[\"a,\" ,2,[3] ]").collect::<Vec<_>>(), ["\"a,\"", "2", "[3]"]);
        assert_eq!(string(r#""\u00e9\n""#).as_deref(), Some("é\n"));
        assert_eq!(string("1"), None);
    }

    #[test]
    fn nested_values_are_read_in_one_pass() {
        let mut walk = Walk::new(r#""a":[ {"b\n":1}, "]" ] ,"c":{"d":[2]}"#);
        assert_eq!(walk.name().unwrap(), "a");
        assert!(walk.enter(b'[') && walk.has_item() && walk.enter(b'{'));
        assert_eq!((walk.name().unwrap(), walk.value()), ("b\n".into(), "1"));
        assert_eq!(walk.name(), None);
        assert!(walk.has_item());
        assert_eq!(walk.value(), r#""]""#);
        assert!(!walk.has_item());
        assert_eq!(walk.get_field(r#","c":"#), None);
        assert_eq!((walk.name().unwrap(), walk.value(), walk.rest()), ("c".into(), r#"{"d":[2]}"#, ""));
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            r#"[a"\\{}\[\],:é\n]{0,6}"#.prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 40, 5, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
                prop::collection::vec((r#"[a-c"\\é]{0,3}"#, inner), 0..5)
                    .prop_map(|fields| Value::Object(fields.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn walks_find_the_same_as_a_parser(value in value(), pretty: bool) {
            let text = if pretty { serde_json::to_string_pretty(&value) } else { serde_json::to_string(&value) };
            let text = text.expect("JSON");
            let read = |json: &str| serde_json::from_str::<Value>(json).expect("JSON");
            match &value {
                Value::Object(expected) => {
                    let found: Vec<_> = fields_of(&text).map(|m| (m.name.into_owned(), read(m.value))).collect();
                    let expected: Vec<_> = expected.clone().into_iter().collect();
                    prop_assert_eq!(found, expected);
                }
                Value::Array(expected) => {
                    let found: Vec<_> = items(&text).map(read).collect();
                    prop_assert_eq!(&found, expected);
                }
                _ => {}
            }
        }

        #[test]
        fn any_text_is_walked_without_a_panic(text in r#"[\[\]{}",:\\é a1]{0,40}"#) {
            prop_assert!(fields_of(&text).count() <= text.len());
            prop_assert!(items(&text).count() <= text.len());
        }
    }
}
