//! Names of query parameters and body fields that are not spelled as the API has them.
//!
//! A name in camelCase counts as its snake_case form, unless that is sent too. Any other unknown name is
//! ignored, and listed in the `Fastpaca-Ignored` header of a successful response.
//!
//! An unknown name is rejected instead where ignoring it does harm:
//! - A name of [`NARROWING`] or a camelCase expiry, on any route, because the caller relies on it.
//! - In the query of a listing with a key, and in recall across chats, where a misspelt filter would show
//!   other users' conversations.
//! - In a `DELETE` or a compaction, which would remove more or less than was meant.
//!
//! Even there, a field that is `null` is ignored, and so are the names of [`is_harmless`].
//!
//! The parsers record the names that they use in a task-local value, so no separate list of names has to be
//! maintained. Only a query is checked before its handler runs, so the table of routes says which names of
//! [`NARROWING`] each query may have.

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

use crate::api::error::ApiError;
use crate::formats::json::fields_of;

/// The names that narrow a request, or make it conditional. A route either honours or rejects each of them.
pub const NARROWING: [&str; 9] = [
    "owned_by",
    "since",
    "if_version",
    "if_transcript",
    "if_replying",
    "read_version",
    "at_version",
    "from_seq",
    "to_seq",
];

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
    /// The first field of the body that is unknown, and neither `null` nor harmless.
    unknown_field: Option<String>,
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
        self.unknown_field.iter().for_each(|name| note_unknown(name));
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

/// Rejects a request that has any unknown parameter or field. Call it once its query and body have been read.
pub(crate) fn reject_unknown(query: Option<&str>, advice: &str) -> Result<(), ApiError> {
    let in_body = || NOTES.try_with(|notes| notes.borrow().unknown_field.clone()).ok().flatten();
    match unknown_parameter(query).or_else(in_body) {
        Some(name) => Err(ApiError::InvalidRequest(format!("This request does not take {name:?}. {advice}"))),
        None => Ok(()),
    }
}

/// Rejects a query that has a name which must not be ignored, unless the route `honours` that name.
pub(crate) fn check_query(query: &str, honours: impl Fn(&str) -> bool) -> Result<(), ApiError> {
    for (given, _) in form_urlencoded::parse(query.as_bytes()) {
        // An object becomes `owned_by.user=42` or `owned_by[user]=42` in a query.
        let (name, is_plain) =
            given.split_once(['.', '[']).map_or((&*given, true), |(name, _)| (name, false));
        let is_honoured = is_plain && narrowing(name).is_some_and(&honours);
        if let Some(harm) = harm_of_ignoring(name, "query").filter(|_| !is_honoured) {
            return Err(ApiError::InvalidRequest(harm));
        }
    }
    Ok(())
}

/// Rejects a body that is not parsed into a struct, if [`in_body`] finds a name in it.
pub(crate) fn check_body(body: &[u8], is_read: impl Fn(&str) -> bool) -> Result<(), ApiError> {
    match in_body(body, is_read).and_then(|name| harm_of_ignoring(name, "body")) {
        Some(harm) => Err(ApiError::InvalidRequest(harm)),
        None => Ok(()),
    }
}

/// The first name of [`NARROWING`] at the top of a body, apart from those for which `is_read` holds. The body
/// need not be JSON.
pub(super) fn in_body(body: &[u8], is_read: impl Fn(&str) -> bool) -> Option<&'static str> {
    let json: &RawValue = serde_json::from_slice(body).ok()?;
    let given = fields_of(json.get()).filter(|field| field.value != "null");
    given.filter_map(|field| narrowing(&field.name)).find(|name| !is_read(name))
}

/// Whether a name is a cache buster, or an option that a JavaScript caller has passed on by accident.
pub(super) fn is_harmless(name: &str) -> bool {
    name.starts_with('_') || ["signal", "onConnection"].contains(&name)
}

/// The name of [`NARROWING`] that `given` is, in either spelling.
fn narrowing(given: &str) -> Option<&'static str> {
    NARROWING.into_iter().find(|name| given == *name || is_camel_case_of(given, name))
}

/// Why a name in this `place` of a request must not be ignored. `None` if it may be.
fn harm_of_ignoring(given: &str, place: &str) -> Option<String> {
    let advice = match narrowing(given).unwrap_or(given) {
        "owned_by" => {
            "The server checks no owner, so owned_by works only as an option of a package's handle. To \
             store an owner, use metadata. To filter by it, write metadata.KEY=VALUE"
        }
        "since" => {
            "It belongs in the query of a request about one conversation, or in the options of a handle"
        }
        "expiresAt" => "Write expires_at, in a PUT or in create",
        "expiresInSeconds" => "Write expires_in_seconds, in a PUT or in create",
        name if NARROWING.contains(&name) => "Without it, the request could do more than was meant",
        _ => return None,
    };
    Some(format!("{given} has no effect at this place in the {place}. {advice}"))
}

/// Notes that the parameter at this position of the query was read.
pub(super) fn note_read(position: usize) {
    if position < u64::BITS as usize {
        _ = NOTES.try_with(|notes| notes.borrow_mut().read_parameters |= 1 << position);
    }
}

pub(crate) fn note_ignored(field: &str) {
    _ = NOTES.try_with(|notes| {
        let fields = &mut notes.borrow_mut().ignored_fields;
        let field = beginning(field);
        if fields.len() < LISTED_MAX && !fields.iter().any(|noted| noted == field) {
            fields.push(field.to_owned());
        }
    });
}

fn note_unknown(field: &str) {
    _ = NOTES.try_with(|notes| {
        notes.borrow_mut().unknown_field.get_or_insert_with(|| beginning(field).to_owned());
    });
}

pub(crate) fn beginning(name: &str) -> &str {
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
                    if !is_null && !is_harmless(&given) {
                        if let Some(harm) = harm_of_ignoring(&given, "body") {
                            return Err(A::Error::custom(harm));
                        }
                        note_unknown(&given);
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
