//! Removes invalid parts, and parts that exceed a size limit, from assembled messages of any format.
//!
//! Parts are kept in the order of [`Rank`], each either whole or not at all. The exceptions are that a text
//! may be shortened, and that a tool call of the AI SDK may stay without its result. `stored` is the
//! continued message, or empty. Nothing of the continued message is removed.

use super::draft::{PartialJson, field};
use crate::json::fields::{content, literal};
use crate::json::items;
use crate::stored::step::MODEL_OUTPUT;
use fastpaca_conversation::MAX_PARTS;

/// Fields of a message that are never cut.
const ENVELOPE: [&str; 4] = ["role", "id", "type", "status"];
/// Fields of a message that hold its parts.
const PARTS: [&str; 3] = ["content", "parts", "tool_calls"];
/// Extra fields that hold a model's output.
const EXTRA_OUTPUT_FIELDS: [&str; 7] =
    ["refusal", "function_call", "audio", "images", "reasoning", "reasoning_content", "reasoning_details"];

/// The priority of a part when room is short, highest first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rank {
    /// A part of the continued message.
    Stored,
    /// Text for the user.
    Text,
    Other,
    /// An application's `data-*` part, which no model reads.
    Data,
}

/// Whether a message has any content that is worth appending to the log.
pub(super) fn says_something(message: &mut PartialJson) -> bool {
    if message.is_absent() {
        return false;
    }
    let is_void = |part: &PartialJson| {
        let is_signed = part.has("thoughtSignature") || part.has("thought_signature");
        part.is_absent()
            || part.kind() == "step-start"
            || part.get("text") == Some("\"\"") && is_text(part) && !is_signed
    };
    // Claude may reply with an empty text. Its response still has a model and a usage.
    let is_deliberate = message.get("stop_reason") == Some(r#""end_turn""#) && message.has("content");
    is_item(message)
        || is_deliberate
        || EXTRA_OUTPUT_FIELDS.iter().any(|name| message.has(name))
        || message.fields().filter(|(name, _)| PARTS.contains(name)).any(|(_, parts)| {
            if parts.is_list() { !parts.list().iter().all(is_void) } else { !parts.is_empty() }
        })
}

pub(super) fn has_too_many_parts(message: &mut PartialJson) -> bool {
    let count = |parts: &mut PartialJson| if parts.is_list() { parts.list().len() } else { 1 };
    let parts = message.fields().filter(|(name, parts)| PARTS.contains(name) && !parts.is_absent());
    parts.map(|(_, parts)| count(parts)).sum::<usize>() > MAX_PARTS
}

/// Removes the parts and fields that `check` rejects when each is tested alone in a message. Returns the
/// first reason.
pub(super) fn prune(
    message: &mut PartialJson,
    stored: &str,
    check: impl Fn(&PartialJson) -> Result<(), String>,
) -> Option<String> {
    if is_item(message) {
        return check(message).err().inspect(|_| *message = PartialJson::Absent);
    }
    let role = if message.get("role") == Some(r#""model""#) { r#""model""# } else { r#""assistant""# };
    let mut envelope = PartialJson::wrapping("role", PartialJson::of(role));
    if message.get("id").is_some() && message.has("parts") {
        envelope.set("id", r#""""#);
    }
    let mut first_reason = None;
    let mut is_valid = |name: &str, value: PartialJson| {
        let reason = check(&envelope.clone().with(name, value)).err();
        reason.map(|reason| _ = first_reason.get_or_insert(reason)).is_none()
    };
    for (name, value) in message.fields().filter(|(name, _)| *name != "role") {
        if PARTS.contains(&name) && value.is_list() {
            let mut is_valid = |part: &PartialJson| is_valid(name, PartialJson::List(vec![part.clone()]));
            value.list().retain_mut(|part| is_valid(part) || drop_result(part) && is_valid(part));
        } else if !is_valid(name, value.clone()) {
            *value = field(stored, &[name]).map(PartialJson::of).unwrap_or_default();
        }
    }
    first_reason
}

/// Removes and shortens parts until their `cost` is within `room`. Returns false if the continued message
/// alone exceeds `room`.
pub(super) fn cut(
    messages: &mut [&mut PartialJson],
    stored: &str,
    mut room: usize,
    cost: impl Fn(&PartialJson) -> usize,
) -> bool {
    let mut has_room = true;
    for turn in [Rank::Stored, Rank::Text, Rank::Other, Rank::Data] {
        each_part(messages, stored, |part, rank, before| {
            if rank != turn {
                return;
            }
            let mut whole = cost(part);
            if whole > room && part.json().is_none_or(|json| Some(json) != before) && drop_result(part) {
                whole = cost(part);
            }
            if whole <= room || rank == Rank::Stored {
                has_room &= whole <= room;
                room = room.saturating_sub(whole);
            } else if rank == Rank::Text && room > 0 && shorten(part, whole - room) {
                room = 0;
            } else {
                *part = before.map(PartialJson::of).unwrap_or_default();
            }
        });
    }
    has_room
}

/// Visits each part or field that can be removed, with its rank and with the continued message's value at the
/// same position.
fn each_part(
    messages: &mut [&mut PartialJson],
    stored: &str,
    mut visit: impl FnMut(&mut PartialJson, Rank, Option<&str>),
) {
    for message in messages.iter_mut().filter(|message| !message.is_absent()) {
        if is_item(message) {
            visit(message, Rank::Other, None);
            continue;
        }
        for (name, value) in
            message.fields().filter(|(name, value)| !ENVELOPE.contains(name) && !value.is_empty())
        {
            let before = field(stored, &[name]);
            let has_parts = PARTS.contains(&name);
            if !value.is_list() || before.is_some() && !has_parts {
                let is_text = matches!(name, "content" | "refusal") && before.is_none();
                visit(value, if is_text { Rank::Text } else { Rank::Other }, before);
                continue;
            }
            let mut before = items(before.unwrap_or_default());
            for part in value.list() {
                let before = before.next();
                let rank = match before {
                    Some(_) => Rank::Stored,
                    None if has_parts && is_text(part) => Rank::Text,
                    None if part.kind().starts_with("data-") => Rank::Data,
                    None => Rank::Other,
                };
                visit(part, rank, before);
            }
            value.list().retain(|part| !part.is_absent());
        }
    }
}

/// Replaces the result in a tool part of the AI SDK by an error, so that the tool is known to have run.
/// False if the part has no result.
fn drop_result(part: &mut PartialJson) -> bool {
    let has_result = part.has("toolCallId") && part.get("output").is_some();
    if has_result {
        ["output", "preliminary"].into_iter().for_each(|name| part.remove(name));
        part.set("state", r#""output-error""#);
        part.set("errorText", r#""The tool ran, but its result could not be stored.""#);
    }
    has_result
}

/// Whether the value is an item or a step that has no parts of its own.
fn is_item(message: &PartialJson) -> bool {
    !message.has("role") && message.kind() != MODEL_OUTPUT
}

fn is_text(part: &PartialJson) -> bool {
    let has_text = part.get("text").is_some() || part.has("citationsContent");
    has_text && matches!(part.kind(), "" | "text" | "output_text") && !part.has("thought")
}

/// Removes about `excess` bytes from the end of a text. Returns whether anything is left of it.
fn shorten(part: &mut PartialJson, excess: usize) -> bool {
    let text = match () {
        () if part.has("citationsContent") => part.at("citationsContent").at("content").item(0).at("text"),
        () if part.has("text") => part.at("text"),
        () => part,
    };
    let Some((json, whole)) = text.json().and_then(|json| Some((json, content(json)?))) else { return false };
    let share = json.len().saturating_sub(excess + 2) as u64;
    let kept = &whole[..whole.floor_char_boundary((whole.len() as u64 * share / json.len() as u64) as usize)];
    let is_left = !kept.is_empty();
    *text = PartialJson::Json(literal(kept));
    is_left
}
