//! What the kind of a part means for windows, in the spelling of any vendor.
//!
//! A kind is the `type` of a part, or a label that intake gives where the `type` does not tell enough. See
//! [`PartKind`](crate::PartKind).

use super::message::{StoredPart, ToolLink};

/// Whether models are never shown such a part: markers and data of user interfaces, and blank texts.
pub(crate) fn is_silent(kind: &str) -> bool {
    matches!(kind, "step-start" | "text-blank" | "cachePoint")
        || kind.starts_with("data-")
        || kind.starts_with("source-")
}

pub(crate) fn is_reasoning(kind: &str) -> bool {
    kind.starts_with("reasoning") || matches!(kind, "thinking" | "redacted_thinking" | "thought")
}

/// Whether the vendor signs this reasoning together with everything before it. The vendor refuses it if
/// anything before it has changed.
pub(crate) fn is_signed(kind: &str) -> bool {
    matches!(kind, "thinking" | "redacted_thinking" | "reasoningContent" | "reasoning-signed")
}

/// Whether this is the result of a tool that the vendor runs itself, such as `web_search_tool_result`.
pub(crate) fn is_served_result(kind: &str) -> bool {
    kind.ends_with("_tool_result")
}

/// Whether a provider rejects this result unless it is whole: it is sealed, or cannot be a text.
pub(crate) fn is_indivisible(kind: &str) -> bool {
    is_served_result(kind)
        || matches!(kind, "computer_call_output" | "tool_search_output" | "mcp_approval_response")
}

/// Last character of the kind of a user interface's call that has no result yet.
pub(crate) const UNANSWERED: char = '?';

/// Whether a part comes from a message of a user interface. Such parts hold a call together with its result.
pub(crate) fn is_of_interface(kind: &str) -> bool {
    let others = ["tool-call", "tool-result", "tool-approval-request", "tool-approval-response"];
    kind.starts_with("dynamic-tool") || kind.starts_with("tool-") && !others.contains(&kind)
}

/// Whether a part holds a call and its result, so that no other part has to answer it.
pub(crate) fn is_whole_exchange(kind: &str) -> bool {
    is_of_interface(kind) && !kind.ends_with(UNANSWERED)
}

/// Names for a part in `skip_kinds`, beside the beginning of its type.
fn aliases(part: &StoredPart) -> [&'static str; 2] {
    match part.tool {
        ToolLink::Call => ["tool", "tool_call"],
        ToolLink::Result(_) => ["tool", "tool_result"],
        ToolLink::None if is_reasoning(part.kind.as_str()) => ["reasoning", "reasoning"],
        ToolLink::None => ["", ""],
    }
}

/// Whether `skip_kinds` contains a name for this part.
pub(crate) fn is_skipped(skip_kinds: &[String], part: &StoredPart) -> bool {
    let names = |skipped: &String| {
        part.kind.as_str().starts_with(skipped.as_str()) || aliases(part).contains(&skipped.as_str())
    };
    skip_kinds.iter().any(names)
}
