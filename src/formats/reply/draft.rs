//! JSON that grows chunk by chunk, and helpers to read chunks.
//!
//! Values stay text until something inside them changes. So numbers keep their digits, and a character that
//! is split between two chunks is whole again once they are joined.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::json::fields::{content, inner, is_blank, is_empty, is_object, literal};
use crate::json::{Walk, fields_of, get_field, integer, items, string};
use fastpaca_conversation::MAX_PARTS;

/// The maximum number of parts that assembly collects, which bounds its memory. No message can hold that
/// many.
pub(crate) const PARTS_MAX: usize = 4 * MAX_PARTS;

/// Whether a message with `count` parts accepts no further part. Parts that have priority when a message is
/// cut are accepted up to twice the limit.
pub(crate) fn is_full(count: usize, is_kept_first: impl FnOnce() -> bool) -> bool {
    count >= 2 * PARTS_MAX || count >= PARTS_MAX && !is_kept_first()
}

/// A JSON value that can be edited. Each edit first converts the value to the type that it needs, so that no
/// chunk can cause a panic.
#[derive(Clone, Default, Debug)]
pub(crate) enum PartialJson {
    /// Left out of an object or a list.
    #[default]
    Absent,
    Json(String),
    /// The fields by name, each with its position in the object.
    Object(BTreeMap<String, (usize, PartialJson)>),
    List(Vec<PartialJson>),
}

impl PartialJson {
    pub(crate) fn of(json: &str) -> PartialJson {
        PartialJson::Json(json.to_owned())
    }

    /// An object with one field.
    pub(crate) fn wrapping(name: &str, value: PartialJson) -> PartialJson {
        PartialJson::Absent.with(name, value)
    }

    pub(crate) fn with(mut self, name: &str, value: PartialJson) -> PartialJson {
        *self.at(name) = value;
        self
    }

    pub(crate) fn is_absent(&self) -> bool {
        matches!(self, PartialJson::Absent)
    }

    /// The value's JSON text. `None` once an object or a list was parsed for an edit. Strings and numbers
    /// stay text.
    pub(crate) fn json(&self) -> Option<&str> {
        if let PartialJson::Json(json) = self { Some(json) } else { None }
    }

    /// The [`json`](Self::json) of a field, unless that is `null`.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        match self {
            PartialJson::Json(json) => field(json, &[name]),
            PartialJson::Object(fields) => fields.get(name)?.1.json().filter(|json| *json != "null"),
            PartialJson::Absent | PartialJson::List(_) => None,
        }
    }

    /// Whether a field holds something.
    pub(crate) fn has(&self, name: &str) -> bool {
        match self {
            PartialJson::Object(fields) => fields.get(name).is_some_and(|(_, value)| !value.is_empty()),
            _ => self.get(name).is_some_and(|json| !is_empty(json)),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        match self {
            PartialJson::Absent => true,
            PartialJson::Json(json) => is_empty(json),
            PartialJson::Object(fields) => fields.values().all(|(_, value)| value.is_absent()),
            PartialJson::List(items) => items.iter().all(PartialJson::is_absent),
        }
    }

    pub(crate) fn is_list(&self) -> bool {
        matches!(self, PartialJson::List(_)) || self.json().is_some_and(|json| json.starts_with('['))
    }

    /// Its `type`. Empty if it has none.
    pub(crate) fn kind(&self) -> &str {
        inner(self.get("type").unwrap_or_default())
    }

    /// The field with this name, which is created as [`Self::Absent`] if it is new.
    pub(crate) fn at(&mut self, name: &str) -> &mut PartialJson {
        let fields = self.open();
        let position = fields.len();
        &mut fields.entry(name.to_owned()).or_insert((position, PartialJson::Absent)).1
    }

    pub(crate) fn set(&mut self, name: &str, json: &str) {
        *self.at(name) = PartialJson::of(json);
    }

    pub(crate) fn remove(&mut self, name: &str) {
        *self.at(name) = PartialJson::Absent;
    }

    /// Copies the named fields from `object`, except those that are missing or `null`.
    pub(crate) fn copy(&mut self, object: &str, names: &[&str]) {
        given(object)
            .filter(|(name, _)| names.contains(&&**name))
            .for_each(|(name, json)| self.set(&name, json));
    }

    /// All fields, by name.
    pub(crate) fn fields(&mut self) -> impl Iterator<Item = (&str, &mut PartialJson)> {
        self.open().iter_mut().map(|(name, (_, value))| (name.as_str(), value))
    }

    fn open(&mut self) -> &mut BTreeMap<String, (usize, PartialJson)> {
        match self {
            PartialJson::Object(fields) => fields,
            _ => {
                let fields = fields_of(self.json().filter(|json| json.starts_with('{')).unwrap_or_default());
                let fields = fields
                    .zip(0..)
                    .map(|(field, at)| (field.name.into(), (at, PartialJson::of(field.value))));
                *self = PartialJson::Object(fields.collect());
                self.open()
            }
        }
    }

    pub(crate) fn list(&mut self) -> &mut Vec<PartialJson> {
        match self {
            PartialJson::List(items) => items,
            _ => {
                *self =
                    PartialJson::List(items(self.json().unwrap_or_default()).map(PartialJson::of).collect());
                self.list()
            }
        }
    }

    /// The list item at `index`. If the index is beyond the end, one item is appended and returned.
    pub(crate) fn item(&mut self, index: usize) -> &mut PartialJson {
        let items = self.list();
        let index = index.min(items.len());
        if index == items.len() {
            items.push(PartialJson::Absent);
        }
        &mut items[index]
    }

    /// Appends a string to a string, or a list to a list. In any other case, `more` replaces the value.
    pub(crate) fn append(&mut self, more: &str) {
        let first = more.chars().next().filter(|first| matches!(first, '"' | '['));
        match (self, first) {
            (PartialJson::Json(json), Some('"')) if json.starts_with('"') => {
                json.pop();
                json.push_str(&more[1..]);
            }
            (PartialJson::Json(json), Some('[')) if json.starts_with('[') && is_empty_list(more) => {}
            (PartialJson::Json(json), Some('[')) if json.starts_with('[') && !is_empty_list(json) => {
                json.pop();
                json.extend([",", &more[1..]]);
            }
            (other, _) => *other = PartialJson::of(more),
        }
    }

    /// Adds an item to the end of a list.
    pub(crate) fn push(&mut self, item: &str) {
        self.append(&format!("[{item}]"));
    }

    /// Adds a piece of base64 to a string. Padding may only stand at the end, so a padded group is encoded
    /// again together with the piece.
    pub(crate) fn append_base64(&mut self, more: &str) {
        // Some encoders escape `=` and `/`.
        let Some(piece) = string(more) else { return self.append(more) };
        if let PartialJson::Json(json) = self
            && json.ends_with("=\"")
            && let Some(start) = json.len().checked_sub(5)
            && let Ok(mut bytes) = STANDARD.decode(&json.as_bytes()[start..start + 4])
            && STANDARD.decode_vec(&*piece, &mut bytes).is_ok()
            && !json[..start].ends_with('\\')
        {
            json.truncate(start);
            STANDARD.encode_string(bytes, json);
            return json.push('"');
        }
        self.append(&literal(&piece));
    }

    /// The input of a tool, from the string in which it was streamed. `None` unless it is a whole object. No
    /// text at all means `{}`.
    pub(crate) fn whole_input(&self) -> Option<PartialJson> {
        let json = self.to_string();
        if json.starts_with('{') {
            Some(PartialJson::Json(json))
        } else if is_blank(&json) {
            Some(PartialJson::of("{}"))
        } else {
            content(&json).filter(|json| is_object(json)).map(|json| PartialJson::of(json.trim()))
        }
    }
}

impl fmt::Display for PartialJson {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (brackets, values): (_, Vec<_>) = match self {
            PartialJson::Absent => return Ok(()),
            PartialJson::Json(json) => return out.write_str(json),
            PartialJson::List(items) => {
                (["[", "]"], items.iter().map(|item| (String::new(), item)).collect())
            }
            PartialJson::Object(fields) => {
                let mut fields: Vec<_> = fields.iter().collect();
                fields.sort_by_key(|(_, (position, _))| *position);
                (["{", "}"], fields.iter().map(|(name, (_, value))| (literal(name) + ":", value)).collect())
            }
        };
        out.write_str(brackets[0])?;
        for (index, (name, value)) in values.iter().filter(|(_, value)| !value.is_absent()).enumerate() {
            write!(out, "{}{name}{value}", if index > 0 { "," } else { "" })?;
        }
        out.write_str(brackets[1])
    }
}

/// Whether a JSON array is empty. Looks only at the end, so that repeated appends do not rescan whitespace.
fn is_empty_list(json: &str) -> bool {
    json.strip_suffix(']').is_some_and(|open| open.trim_ascii_end().ends_with('['))
}

/// The value at a path of nested objects, unless it is `null`. Python's SDKs write `null` for all that is
/// missing.
pub(crate) fn field<'a>(json: &'a str, path: &[&str]) -> Option<&'a str> {
    let found =
        path.iter().try_fold(json, |json, name| json.starts_with('{').then(|| get_field(json, name))?);
    found.filter(|json| *json != "null")
}

/// Like [`field`] for each of these names, but walks the object only once.
pub(crate) fn fields<'a, const N: usize>(json: &'a str, names: [&str; N]) -> [Option<&'a str>; N] {
    let mut values = [None; N];
    let mut walk = Walk::new(json);
    if json.starts_with('{') && walk.enter(b'{') {
        while let Some(name) = walk.name() {
            let value = Some(walk.value()).filter(|value| *value != "null");
            if let Some(at) = names.iter().position(|wanted| *wanted == name) {
                values[at] = value;
            }
        }
    }
    values
}

/// The fields of an object that are not `null`. Nothing for any other value.
pub(crate) fn given(json: &str) -> impl Iterator<Item = (Cow<'_, str>, &str)> {
    let fields = fields_of(if json.starts_with('{') { json } else { "" });
    fields.filter(|field| field.value != "null").map(|field| (field.name, field.value))
}

/// Reads a field as an index. 0 if it is missing or no integer.
pub(crate) fn index(json: &str, name: &str) -> usize {
    as_index(field(json, &[name]))
}

pub(crate) fn as_index(value: Option<&str>) -> usize {
    value.and_then(integer).unwrap_or(0)
}

/// The `type` of an object. Empty if it has none.
pub(crate) fn kind(json: &str) -> Cow<'_, str> {
    given(json).find(|(name, _)| name == "type").and_then(|(_, kind)| string(kind)).unwrap_or_default()
}

/// Joins JSON strings into one. Other values are left out.
pub(crate) fn concatenated<'a>(texts: impl IntoIterator<Item = &'a str>) -> Cow<'a, str> {
    let mut texts = texts.into_iter().filter(|text| text.starts_with('"'));
    let mut all = Cow::Borrowed(texts.next().unwrap_or("\"\""));
    for text in texts {
        all.to_mut().pop();
        all.to_mut().push_str(&text[1..]);
    }
    all
}
