//! Reads what the metadata of a message tells the planner of windows.

use fastpaca_conversation::Hints;

use crate::json::get_field;
use crate::stored::Stored;
use crate::tokens::Bill;

/// The hints of a stored message.
pub fn hints_of(body: &str) -> Hints {
    let Some(stored) = Stored::read(body) else { return Hints::NONE };
    let is_pinned = is_pinned(stored.metadata);
    let bill =
        Bill::read(&stored.role, stored.metadata, stored.extra_fields.into_iter(), stored.parts.into_iter());
    Hints { billed_tokens: bill.map_or(0, |bill| bill.input_tokens), is_pinned }
}

/// Whether metadata has `"window": {"pinned": true}`.
pub fn is_pinned(metadata: &str) -> bool {
    get_field(metadata, "window").and_then(|window| get_field(window, "pinned")) == Some("true")
}
