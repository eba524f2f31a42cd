//! The role of a received message.
//!
//! Spaces around a role are trimmed, since a `CHAR` column or a CSV file adds them, and `"assistant "` would
//! be an unknown role. A copy of a stored message keeps its role, so that an export imports unchanged.

use std::borrow::Cow;

use crate::json::fields::literal;
use crate::json::string;

/// A role as it was sent.
#[derive(Clone, Debug)]
pub(super) struct Role<'a> {
    /// Digests cover this, because releases up to 0.9.0 did not trim it.
    pub(super) json: &'a str,
    text: Cow<'a, str>,
    needs_trimming: bool,
}

impl<'a> Role<'a> {
    pub(super) const ASSISTANT: Role<'a> = Role::known(r#""assistant""#, "assistant");
    pub(super) const TOOL: Role<'a> = Role::known(r#""tool""#, "tool");
    pub(super) const USER: Role<'a> = Role::known(r#""user""#, "user");
    pub(super) const SYSTEM: Role<'a> = Role::known(r#""system""#, "system");

    const fn known(json: &'a str, text: &'a str) -> Role<'a> {
        Role { json, text: Cow::Borrowed(text), needs_trimming: false }
    }

    /// `None` unless the value is a string, and the role to store is not empty.
    pub(super) fn read(json: &'a str, is_copy: bool) -> Option<Role<'a>> {
        let text = string(json)?;
        let needs_trimming = !is_copy && text.trim().len() < text.len();
        Some(Role { json, text, needs_trimming }).filter(|role| !role.stored().is_empty())
    }

    pub(super) fn sent(&self) -> &str {
        &self.text
    }

    pub(super) fn stored(&self) -> Cow<'a, str> {
        if self.needs_trimming { self.text.trim().to_owned().into() } else { self.text.clone() }
    }

    pub(super) fn stored_json(&self) -> Cow<'a, str> {
        if self.needs_trimming { literal(self.text.trim()).into() } else { self.json.into() }
    }
}
