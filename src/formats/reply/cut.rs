//! Cuts assembled messages of any format down to a size.
//!
//! The text is kept first, from its beginning. The other parts share the room that is left: each stays whole
//! or is left out.

use super::draft::Draft;
use crate::conversation::MAX_PARTS;
use crate::formats::fields::{content, literal};

/// Fields of a message that are never cut.
const ENVELOPE: [&str; 4] = ["role", "id", "type", "status"];
/// Fields of a message that hold its parts.
const PARTS: [&str; 3] = ["content", "parts", "tool_calls"];
/// Other fields in which a model says something.
const SAID_BESIDE: [&str; 7] =
    ["refusal", "function_call", "audio", "images", "reasoning", "reasoning_content", "reasoning_details"];

/// Whether a message is worth an event.
pub(super) fn says_something(message: &mut Draft) -> bool {
    let is_void = |part: &Draft| {
        let is_signed = part.has("thoughtSignature") || part.has("thought_signature");
        part.is_absent()
            || part.kind() == "step-start"
            || part.get("text") == Some("\"\"") && is_text(part) && !is_signed
    };
    is_item(message)
        || SAID_BESIDE.iter().any(|name| message.has(name))
        || message.fields().filter(|(name, _)| PARTS.contains(name)).any(|(_, parts)| {
            if parts.is_list() { !parts.list().iter().all(is_void) } else { !parts.is_empty() }
        })
}

pub(super) fn has_too_many_parts(message: &mut Draft) -> bool {
    let count = |parts: &mut Draft| if parts.is_list() { parts.list().len() } else { 1 };
    let parts = message.fields().filter(|(name, parts)| PARTS.contains(name) && !parts.is_absent());
    parts.map(|(_, parts)| count(parts)).sum::<usize>() > MAX_PARTS
}

/// Removes and shortens parts until their `cost` is within `room`.
pub(super) fn cut(messages: &mut Vec<Draft>, mut room: usize, cost: impl Fn(&Draft) -> usize) {
    for takes_texts in [true, false] {
        each_part(messages, |part, is_text| {
            if is_text != takes_texts {
                return;
            }
            let whole = cost(part);
            if whole <= room {
                room -= whole;
            } else if is_text && room > 0 && shorten(part, whole - room) {
                room = 0;
            } else {
                *part = Draft::Absent;
            }
        });
    }
    messages.retain_mut(|message| !message.is_absent() && says_something(message));
}

/// Visits all that can be left out, and says whether it is text for the user.
fn each_part(messages: &mut [Draft], mut visit: impl FnMut(&mut Draft, bool)) {
    for message in messages.iter_mut().filter(|message| !message.is_absent()) {
        if is_item(message) {
            visit(message, false);
            continue;
        }
        for (name, value) in
            message.fields().filter(|(name, value)| !ENVELOPE.contains(name) && !value.is_empty())
        {
            if !value.is_list() {
                visit(value, matches!(name, "content" | "refusal"));
                continue;
            }
            for part in value.list() {
                let is_text = PARTS.contains(&name) && is_text(part);
                visit(part, is_text);
            }
            value.list().retain(|part| !part.is_absent());
        }
    }
}

/// Whether it is an item of OpenAI Responses that is no message.
fn is_item(message: &Draft) -> bool {
    !message.has("role")
}

fn is_text(part: &Draft) -> bool {
    let has_text = part.get("text").is_some() || part.has("citationsContent");
    has_text && matches!(part.kind(), "" | "text" | "output_text") && !part.has("thought")
}

/// Removes about `excess` bytes from the end of a text. Returns whether anything is left of it.
fn shorten(part: &mut Draft, excess: usize) -> bool {
    let text = match () {
        () if part.has("citationsContent") => part.at("citationsContent").at("content").item(0).at("text"),
        () if part.has("text") => part.at("text"),
        () => part,
    };
    let Some((json, whole)) = text.json().and_then(|json| Some((json, content(json)?))) else { return false };
    let share = json.len().saturating_sub(excess + 2) as u64;
    let kept = &whole[..whole.floor_char_boundary((whole.len() as u64 * share / json.len() as u64) as usize)];
    let is_left = !kept.is_empty();
    *text = Draft::Json(literal(kept));
    is_left
}
