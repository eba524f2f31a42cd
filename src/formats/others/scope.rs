//! A value of metadata that all chats of a scope have.
//!
//! A listing also finds a value among the elements of a list. A scope must not: a chat of the users 7 and 8
//! belongs to neither of them alone.

use std::borrow::Cow;

use fastpaca_conversation::field_texts;
use serde::de::IgnoredAny;

use crate::json::{items, string};

#[derive(Clone, Debug, Hash)]
pub struct Stated {
    key: String,
    /// The value, or the elements of a list. A string is without its quotes, as in a listing's filter.
    texts: Vec<String>,
    is_list: bool,
}

impl Stated {
    /// Parses a stated value: a text, or a list as JSON. `None` for an object, and for a value that is or
    /// contains an empty text or `null`, since all chats without an owner might share such a value.
    pub fn parse(key: &str, value: &str) -> Option<Stated> {
        let is_nested =
            |text: &str| text.starts_with(['[', '{']) && serde_json::from_str::<IgnoredAny>(text).is_ok();
        let is_list = value.starts_with('[') && is_nested(value);
        let texts = if is_list { elements(value).map(Cow::into_owned).collect() } else { vec![value.into()] };
        let is_value = |text: &String| !matches!(text.trim(), "" | "null") && !is_nested(text);
        let is_valid = !key.is_empty() && !texts.is_empty() && texts.iter().all(is_value);
        is_valid.then(|| Stated { key: key.into(), texts, is_list })
    }

    /// A filter with which a listing finds all chats that have the value, and maybe others.
    pub fn filter(&self) -> (String, String) {
        (self.key.clone(), self.texts[0].clone())
    }

    pub fn is_in(&self, metadata: &[u8]) -> bool {
        // The whole value comes first, and then the elements of a list.
        match &field_texts(metadata, [&*self.key])[0][..] {
            [] => false,
            [value] => !self.is_list && *value == self.texts[0],
            [list, ..] => self.is_list && elements(list).eq(self.texts.iter().map(String::as_str)),
        }
    }
}

fn elements(list: &str) -> impl Iterator<Item = Cow<'_, str>> {
    items(list).map(|item| string(item).unwrap_or(Cow::Borrowed(item)))
}
