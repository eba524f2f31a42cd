//! Reads the hints for the window planner from a message's metadata.

use fastpaca_conversation::Hints;

use crate::json::get_field;
use crate::receipt;
use crate::stored::Stored;
use crate::tokens::BilledInput;

/// The hints of a stored message.
pub fn hints_of(body: &str) -> Hints {
    let Some(stored) = Stored::read(body) else { return Hints::NONE };
    let billed_input = BilledInput::read(
        &stored.role,
        stored.metadata,
        stored.extra_fields.into_iter(),
        stored.parts.into_iter(),
    );
    hints(billed_input, stored.metadata)
}

pub(crate) fn hints(billed_input: Option<BilledInput>, metadata: &str) -> Hints {
    let reserved = billed_input.and_then(|billed_input| billed_input.reserved_tokens);
    // At least 1, since 0 stands for no billed input.
    let without_reserved = |billed_input: BilledInput| {
        u64::from(billed_input.input_tokens).saturating_sub(reserved.unwrap_or(0))
    };
    let billed_tokens = billed_input.map_or(0, |billed_input| without_reserved(billed_input).max(1) as u32);
    let receipt = receipt::in_metadata(metadata).map(|receipt| receipt.window);
    Hints { billed_tokens, is_net: reserved.is_some(), is_pinned: is_pinned(metadata), receipt }
}

/// Whether metadata has `"window": {"pinned": true}`.
pub fn is_pinned(metadata: &str) -> bool {
    let pinned = get_field(metadata, "window").and_then(|window| get_field(window, "pinned"));
    matches!(pinned, Some("true" | r#""true""#))
}
