//! Names of query parameters and body fields that are not spelled as the API has them.
//!
//! A name in camelCase counts as its snake_case form, unless that is sent too. Any other unknown name is
//! ignored, and listed in the `Fastpaca-Ignored` header of a successful response.
//!
//! An unknown name is rejected instead where ignoring it does harm:
//! - In the query of a listing with a key, where a misspelt filter would list every user's conversations.
//! - In a `DELETE`, which would erase more or less than was meant.
//! - `owned_by` or a camelCase expiry in a body, because the caller relies on a check or an erasure.
//!
//! Even there, a field that is `null` is ignored, and so are the names of [`is_harmless`].
//!
//! The parsers record the names that they use in a task-local value, so no separate list of names has to be
//! maintained.

use std::borrow::Cow;
use std::cell::RefCell;

use axum::response::Response;
use http::{HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::value::{BorrowedStrDeserializer, MapAccessDeserializer};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};
use serde_json::Value;
use serde_json::value::RawValue;

pub(crate) const IGNORED: HeaderName = HeaderName::from_static("fastpaca-ignored");

/// Maximum number of names in the header, and of characters of each.
const LISTED_MAX: usize = 16;
const NAME_CHARS_MAX: usize = 64;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b'.').remove(b'[').remove(b']');
/// Authentication reads this parameter before any handler runs.
const TOKEN: &str = "token";

/// What the parsers of one request have noted.
#[derive(Default)]
pub(crate) struct Notes {
    /// One bit for each of the first parameters of the query. It is set once the parameter is read.
    read_parameters: u64,
    ignored_fields: Vec<String>,
}

tokio::task_local! {
    static NOTES: RefCell<Notes>;
}

/// Runs the handler of a request with this query, and adds the header if the handler has ignored any names.
pub(crate) fn listing_ignored(
    query: Option<&str>,
    handler: impl Future<Output = Response>,
) -> impl Future<Output = Response> {
    NOTES.scope(RefCell::default(), async move {
        let mut response = handler.await;
        let notes = NOTES.with(RefCell::take);
        // A request that is rejected may not have been read to its end.
        if response.status().as_u16() < 400
            && let Some(header) = notes.header(query.unwrap_or_default())
        {
            response.headers_mut().insert(IGNORED, header);
        }
        response
    })
}

impl Notes {
    /// Runs a parser outside its request's task, and returns its notes. The request merges them with
    /// [`Notes::adopt`].
    pub(crate) fn of<T>(parse: impl FnOnce() -> T) -> (T, Notes) {
        NOTES.sync_scope(RefCell::default(), || (parse(), NOTES.with(RefCell::take)))
    }

    /// Whether the parameter at this position was read.
    pub(super) fn has_read(&self, position: usize) -> bool {
        position < u64::BITS as usize && self.read_parameters >> position & 1 == 1
    }

    pub(crate) fn adopt(self) {
        self.ignored_fields.iter().for_each(|name| note_ignored(name));
    }

    /// The names of the parameters that were not read so far.
    fn unread<'q>(&self, query: &'q str) -> impl Iterator<Item = Cow<'q, str>> {
        let parameters = form_urlencoded::parse(query.as_bytes()).zip(0..u64::BITS);
        let unread =
            parameters.filter(|((name, _), bit)| self.read_parameters >> bit & 1 == 0 && name != TOKEN);
        unread.map(|((name, _), _)| name)
    }

    fn header(&self, query: &str) -> Option<HeaderValue> {
        let names = self.unread(query).chain(self.ignored_fields.iter().map(Cow::from));
        let escaped = |name: Cow<'_, str>| utf8_percent_encode(beginning(&name), ESCAPED).to_string();
        let names: Vec<String> = names.take(LISTED_MAX).map(escaped).collect();
        if names.is_empty() { None } else { HeaderValue::try_from(names.join(", ")).ok() }
    }
}

/// Returns a parameter that is unknown and not harmless. Call it once all known ones have been read.
pub(crate) fn unknown_parameter(query: Option<&str>) -> Option<String> {
    let first = |notes: &Notes| notes.unread(query?).find(|name| !is_harmless(name));
    let unknown = NOTES.try_with(|notes| first(&notes.borrow())).ok()??;
    Some(beginning(&unknown).to_owned())
}

/// Whether a name is a cache buster, or an option that a JavaScript caller has passed on by accident.
pub(super) fn is_harmless(name: &str) -> bool {
    name.starts_with('_') || ["signal", "onConnection"].contains(&name)
}

/// Why a field of a body must not be ignored. `None` if it may be.
fn harm_of_ignoring(field: &str) -> Option<&'static str> {
    match field {
        "owned_by" | "ownedBy" => Some(
            "the server checks no owner, so owned_by works only as an option of a package's handle. To \
             store an owner, use metadata",
        ),
        "expiresAt" => Some("write expires_at instead of expiresAt, in a PUT or in create"),
        "expiresInSeconds" => {
            Some("write expires_in_seconds instead of expiresInSeconds, in a PUT or in create")
        }
        _ => None,
    }
}

/// Notes that the parameter at this position of the query was read.
pub(super) fn note_read(position: usize) {
    if position < u64::BITS as usize {
        _ = NOTES.try_with(|notes| notes.borrow_mut().read_parameters |= 1 << position);
    }
}

fn note_ignored(field: &str) {
    _ = NOTES.try_with(|notes| {
        let fields = &mut notes.borrow_mut().ignored_fields;
        let field = beginning(field);
        if fields.len() < LISTED_MAX && !fields.iter().any(|noted| noted == field) {
            fields.push(field.to_owned());
        }
    });
}

pub(super) fn beginning(name: &str) -> &str {
    name.char_indices().nth(NAME_CHARS_MAX).map_or(name, |(end, _)| &name[..end])
}

/// Whether `given` is the camelCase form of `name`. Never for an expiry: earlier releases have ignored
/// `expiresAt`, so a client that sends it would begin to lose conversations.
pub(super) fn is_camel_case_of(given: &str, name: &str) -> bool {
    let mut bytes = name.bytes();
    let camel_case = std::iter::from_fn(|| match bytes.next()? {
        b'_' => bytes.next().map(|first| first.to_ascii_uppercase()),
        byte => Some(byte),
    });
    given.len() < name.len() && given.bytes().eq(camel_case) && !name.starts_with("expires")
}

/// Renames the fields of an object that are the camelCase form of one of `names`. Returns whether it had any.
pub(super) fn in_snake_case(object: &mut Value, names: &[&str]) -> bool {
    let Some(object) = object.as_object_mut() else { return false };
    let mut is_changed = false;
    for name in names {
        let given = object.keys().find(|given| is_camel_case_of(given, name)).cloned();
        if !object.contains_key(*name)
            && let Some(value) = given.and_then(|given| object.shift_remove(&given))
        {
            object.insert((*name).to_owned(), value);
            is_changed = true;
        }
    }
    is_changed
}

/// Reads the fields of a JSON object into a struct, by the rules above.
pub(super) struct Lenient<A>(pub A);

impl<'de, A: MapAccess<'de>> Deserializer<'de> for Lenient<A> {
    type Error = A::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, A::Error> {
        MapAccessDeserializer::new(self.0).deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        visitor.visit_map(Fields { object: Some(self.0), names, seen: 0, camel_case: Vec::new() })
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

struct Fields<'de, A> {
    /// The JSON object that is being read. `None` once it is exhausted.
    object: Option<A>,
    names: &'static [&'static str],
    /// One bit for each of `names` that was sent in snake_case.
    seen: u64,
    /// Fields in camelCase, by their position in `names`. They are held back until the end of the object,
    /// because a snake_case field of the same name takes precedence.
    camel_case: Vec<(usize, Cow<'de, str>, &'de RawValue)>,
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de, A: MapAccess<'de>> Fields<'de, A> {
    /// Returns the position in `names` of the next field to deserialise, and skips ignored fields.
    fn next_name(&mut self) -> Result<Option<usize>, A::Error> {
        while let Some(object) = &mut self.object {
            let Some(Name(given)) = object.next_key()? else {
                self.object = None;
                break;
            };
            if let Some(position) = self.names.iter().position(|name| *name == given) {
                self.seen |= 1 << position;
                return Ok(Some(position));
            }
            match self.names.iter().position(|name| is_camel_case_of(&given, name)) {
                Some(position) if self.camel_case.iter().any(|(other, ..)| *other == position) => {
                    return Err(A::Error::duplicate_field(self.names[position]));
                }
                Some(position) => self.camel_case.push((position, given, object.next_value()?)),
                None => {
                    let is_null = object.next_value::<Option<IgnoredAny>>()?.is_none();
                    if let Some(harm) = harm_of_ignoring(&given).filter(|_| !is_null) {
                        return Err(A::Error::custom(harm));
                    }
                    note_ignored(&given);
                }
            }
        }
        while let Some((_, given, _)) =
            self.camel_case.pop_if(|(position, ..)| self.seen >> *position & 1 == 1)
        {
            note_ignored(&given);
        }
        Ok(self.camel_case.last().map(|(position, ..)| *position))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Fields<'de, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        let name = self.next_name()?.map(|position| BorrowedStrDeserializer::new(self.names[position]));
        name.map(|name| seed.deserialize(name)).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        if let Some(object) = &mut self.object {
            return object.next_value_seed(seed);
        }
        let (.., value) = self.camel_case.pop().ok_or_else(|| A::Error::custom("a value without a name"))?;
        seed.deserialize(value).map_err(A::Error::custom)
    }
}
