//! Lenient access to JSON whose shape no product guarantees: a value of the wrong type is treated as missing.
//!
//! Nothing is copied and nothing recurses, so a chat takes little more memory than its text, at any depth.

use std::borrow::Cow;

use jiff::Timestamp;

use crate::cli::conversations::import::dates;
use crate::formats::json::{fields_of, items, string};

/// The text of a value. Empty if there is none.
#[derive(Clone, Copy, Default)]
pub(super) struct Json<'a>(pub(super) &'a str);

impl<'a> Json<'a> {
    /// The value at a path such as `author.role`.
    pub(super) fn get(self, path: &str) -> Json<'a> {
        let field = |object: Json<'a>, name: &str| object.fields().find(|(found, _)| found == name);
        path.split('.').fold(self, |object, name| field(object, name).unwrap_or_default().1)
    }

    pub(super) fn fields(self) -> impl Iterator<Item = (Cow<'a, str>, Json<'a>)> {
        fields_of(if self.is_object() { self.0 } else { "" }).map(|field| (field.name, Json(field.value)))
    }

    pub(super) fn items(self) -> impl Iterator<Item = Json<'a>> {
        items(self.0).map(Json)
    }

    /// A string that is not blank.
    pub(super) fn text(self) -> Option<String> {
        string(self.0).filter(|text| !text.trim().is_empty()).map(Cow::into_owned)
    }

    /// A string as it is written. For the names of types and roles, which have no escapes.
    pub(super) fn word(self) -> &'a str {
        self.0.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or_default()
    }

    /// Reads a date, which may be missing. An unreadable value is an error, because the message would
    /// otherwise get today's date.
    pub(super) fn date(self) -> Result<Option<Timestamp>, String> {
        dates::read(self.0)
    }

    pub(super) fn is_true(self) -> bool {
        self.0 == "true"
    }

    pub(super) fn is_missing(self) -> bool {
        matches!(self.0, "" | "null")
    }

    pub(super) fn is_object(self) -> bool {
        self.0.starts_with('{')
    }

    pub(super) fn is_array(self) -> bool {
        self.0.starts_with('[')
    }
}
