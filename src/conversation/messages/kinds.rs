//! What the kind of a part means for windows, in the spelling of any provider.
//!
//! A kind is the `type` of a part, or a more specific label that is assigned when the message is received.
//! See [`PartKind`].

use super::message::{StoredPart, ToolLink};
use super::part::PartKind;

/// One bit for each well-known kind that is neither silent, nor reasoning, nor a whole exchange. Planning
/// asks about every part of a window, and a bit is cheaper to test than a name.
const ORDINARY: u32 = 0b0_1100_1111_0011_1111;

#[inline]
fn is_special(kind: &PartKind, by_name: fn(&str) -> bool) -> bool {
    !matches!(kind, PartKind::Known(code) if ORDINARY >> code & 1 == 1) && by_name(kind.as_str())
}

/// Whether models are never shown such a part: markers and data of user interfaces, and blank texts.
#[inline]
pub(crate) fn is_silent(kind: &PartKind) -> bool {
    is_special(kind, |kind| {
        matches!(kind, "step-start" | "text-blank" | "cachePoint")
            || kind.starts_with("data-")
            || kind.starts_with("source-")
    })
}

#[inline]
pub(crate) fn is_reasoning(kind: &PartKind) -> bool {
    is_special(kind, |kind| {
        kind.starts_with("reasoning") || matches!(kind, "thinking" | "redacted_thinking" | "thought")
    })
}

/// Whether the provider signs this reasoning together with everything before it. The provider rejects it if
/// anything before it has changed.
#[inline]
pub(crate) fn is_signed(kind: &PartKind) -> bool {
    is_special(kind, |kind| {
        matches!(kind, "thinking" | "redacted_thinking" | "reasoningContent" | "reasoning-signed")
    })
}

/// Whether a `signature` in the options of this provider of the AI SDK may be Claude's. Gateways pass that
/// on under their own names. Gemini's Interactions API has a field of the same name, which binds nothing.
pub fn may_bind_reasoning(provider: &str) -> bool {
    provider != "google"
}

/// Whether this is the result of a tool that the provider runs itself, such as `web_search_tool_result`.
pub(crate) fn is_served_result(kind: &str) -> bool {
    kind.ends_with("_tool_result")
}

/// Whether a provider rejects this result unless it is whole: it is encrypted, or cannot be a text.
pub(crate) fn is_indivisible(kind: &str) -> bool {
    is_served_result(kind)
        || matches!(kind, "computer_call_output" | "tool_search_output" | "mcp_approval_response")
        || kind == BROWSER_STATE_RESULT
}

/// The kind of a result that [lists a browser's tabs](super::part::is_browser_state) and has nothing else.
pub(crate) const BROWSER_STATE_RESULT: &str = "tool_result#browser_state";

/// The suffix that marks the kind of the output of a tool that OpenAI runs within one response.
pub(crate) const HOSTED: &str = "#hosted";

/// The suffix that marks the kind of a result which is useless if truncated, such as a reference to other
/// chats.
pub(crate) const ALL_OR_NOTHING: &str = "#whole";
/// The kind of an all-or-nothing result of the AI SDK. Its type `tool-result` cannot simply get the suffix,
/// since that would be the kind of a user interface's tool.
pub(crate) const WHOLE_SDK_RESULT: &str = "tool_result#sdk#whole";

/// Whether this call's arguments may be shortened, because they are free-form, a patch or a command.
/// Providers validate the arguments of their other tools.
pub(crate) fn has_free_arguments(kind: &str) -> bool {
    let of_providers = ["function", "custom", "function_call", "custom_tool_call", "functionCall", "toolUse"];
    matches!(kind, "tool_call" | "tool_use" | "tool-call")
        || matches!(kind, "apply_patch_call" | "shell_call" | "local_shell_call")
        || of_providers.contains(&kind)
        || is_of_interface(kind)
        || is_async(kind)
}

/// Kinds of OpenAI's calls with `"async": true`.
pub(crate) const ASYNC_FUNCTION_CALL: &str = "function_call-async";
pub(crate) const ASYNC_CUSTOM_CALL: &str = "custom_tool_call-async";

/// Whether the conversation may go on while this call waits for its result.
pub(crate) fn is_async(kind: &str) -> bool {
    matches!(kind, ASYNC_FUNCTION_CALL | ASYNC_CUSTOM_CALL)
}

pub(crate) fn is_text(kind: &str) -> bool {
    matches!(kind, "text" | "input_text" | "output_text")
}

/// Whether a part is an image, a recording, a video or another file, whatever its media type.
pub fn is_file(kind: &str) -> bool {
    let kind = kind.strip_prefix("input_").unwrap_or(kind);
    let noun = kind.strip_suffix("_url").unwrap_or(kind);
    matches!(noun, "file" | "document" | "image" | "audio" | "video" | "inlineData" | "inline_data")
}

/// Last character of the kind of a user interface's call that has no result yet.
pub(crate) const UNRESOLVED: char = '?';

/// Whether a part comes from a message of a user interface. Such parts hold a call together with its result.
pub(crate) fn is_of_interface(kind: &str) -> bool {
    let others = ["tool-call", "tool-result", "tool-approval-request", "tool-approval-response"];
    kind.starts_with("dynamic-tool") || kind.starts_with("tool-") && !others.contains(&kind)
}

/// Whether a part holds a call and its result, so that it needs no result in another part.
#[inline]
pub(crate) fn is_whole_exchange(kind: &PartKind) -> bool {
    is_special(kind, |kind| is_of_interface(kind) && !kind.ends_with(UNRESOLVED))
}

/// Whether a part is a call whose result is a part of its own.
pub(crate) fn needs_result(part: &StoredPart) -> bool {
    let kind = &part.kind;
    part.tool == ToolLink::Call && !is_whole_exchange(kind) && !is_silent(kind)
}

/// Names for a part in `skip_kinds`, other than the prefix of its type.
fn aliases(part: &StoredPart) -> [&'static str; 2] {
    match part.tool {
        ToolLink::Call => ["tool", "tool_call"],
        ToolLink::Result(_) => ["tool", "tool_result"],
        ToolLink::None if is_reasoning(&part.kind) => ["reasoning", "reasoning"],
        ToolLink::None => ["", ""],
    }
}

/// Whether the type of a part of this kind begins with `prefix`.
pub(crate) fn has_type_prefix(kind: &PartKind, prefix: &str) -> bool {
    match kind.as_str() {
        WHOLE_SDK_RESULT => "tool-result".starts_with(prefix),
        kind => kind.starts_with(prefix),
    }
}

/// Whether `skip_kinds` contains a name for this part.
pub(crate) fn is_skipped(skip_kinds: &[String], part: &StoredPart) -> bool {
    let names =
        |skipped: &String| has_type_prefix(&part.kind, skipped) || aliases(part).contains(&skipped.as_str());
    skip_kinds.iter().any(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_means_the_same_as_its_name() {
        for known in (0..).map_while(PartKind::from_code) {
            let named = PartKind::Other(known.as_str().into());
            for is in [is_silent, is_reasoning, is_signed, is_whole_exchange] {
                assert_eq!(is(&known), is(&named), "{named:?}");
            }
        }
    }
}
