//! Reads what the metadata of a message tells the planner of windows.

use fastpaca_conversation::Hints;

use crate::json::get_field;
use crate::receipt;
use crate::stored::Stored;
use crate::tokens::Bill;

/// The hints of a stored message.
pub fn hints_of(body: &str) -> Hints {
    let Some(stored) = Stored::read(body) else { return Hints::NONE };
    let bill =
        Bill::read(&stored.role, stored.metadata, stored.extra_fields.into_iter(), stored.parts.into_iter());
    hints(bill, stored.metadata)
}

pub(crate) fn hints(bill: Option<Bill>, metadata: &str) -> Hints {
    let reserved = bill.and_then(|bill| bill.reserved_tokens);
    // At least 1, since 0 stands for no bill.
    let without_reserved = |bill: Bill| u64::from(bill.input_tokens).saturating_sub(reserved.unwrap_or(0));
    let billed_tokens = bill.map_or(0, |bill| without_reserved(bill).max(1) as u32);
    let receipt = receipt::in_metadata(metadata).map(|receipt| receipt.window);
    Hints { billed_tokens, is_net: reserved.is_some(), is_pinned: is_pinned(metadata), receipt }
}

/// Whether metadata has `"window": {"pinned": true}`.
pub fn is_pinned(metadata: &str) -> bool {
    let pinned = get_field(metadata, "window").and_then(|window| get_field(window, "pinned"));
    matches!(pinned, Some("true" | r#""true""#))
}
