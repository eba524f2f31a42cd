//! The steps of Gemini's Interactions API, which have a `type` and no role. Each is stored as one message.
//!
//! | Step | Role | Parts | `sent_as` |
//! | --- | --- | --- | --- |
//! | `user_input`, `model_output`, `system_input` | that of its type | its `content` | `step_content` |
//! | `function_result` | `tool` | the step | `step` |
//! | any other | `assistant`, or `user` if its type ends in `_input` | the step | `step` |
//!
//! A step has no message ID. The `id` of a call is short, and recurs in a long conversation.

use fastpaca_conversation::Speaker;

use super::bare::as_sent;
use super::{SentAs, Stored, kind};

pub(crate) const USER_INPUT: &str = "user_input";
pub(crate) const MODEL_OUTPUT: &str = "model_output";
pub(crate) const SYSTEM_INPUT: &str = "system_input";

/// The tools that Google runs itself. Their steps have the types `TOOL_call` and `TOOL_result`.
const BUILT_IN_TOOLS: [&str; 9] = [
    "code_execution",
    "file_search",
    "google_maps",
    "google_search",
    "mcp_server_tool",
    "processing",
    "retrieval",
    "tool_search",
    "url_context",
];

/// A step of a tool that Google runs itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BuiltIn {
    Call,
    Result,
}

/// `None` if this is the type of another step.
pub(crate) fn built_in(kind: &str) -> Option<BuiltIn> {
    match kind.rsplit_once('_').filter(|(tool, _)| BUILT_IN_TOOLS.contains(tool))? {
        (_, "call") => Some(BuiltIn::Call),
        (_, "result") => Some(BuiltIn::Result),
        _ => None,
    }
}

/// The type of the step that holds this speaker's texts and files.
pub(crate) fn type_of_content(speaker: Speaker) -> &'static str {
    match speaker {
        Speaker::Assistant => MODEL_OUTPUT,
        Speaker::System => SYSTEM_INPUT,
        Speaker::User | Speaker::Tool => USER_INPUT,
    }
}

/// A stored step as it was sent. A policy may have replaced the step by a text.
pub(super) fn original(stored: &Stored<'_>) -> String {
    if let (Some(SentAs::Step), [step]) = (stored.sent_as, stored.parts.as_slice())
        && kind(step) != "text"
    {
        return as_sent(step).into_owned();
    }
    let kind = type_of_content(Speaker::of(stored.role.as_bytes()).unwrap_or(Speaker::User));
    let mut step = format!(r#"{{"type":"{kind}""#);
    if !stored.parts.is_empty() {
        let content: Vec<_> = stored.parts.iter().map(|part| as_sent(part)).collect();
        step.extend([r#","content":["#, &content.join(","), "]"]);
    }
    step.extend(stored.extra_fields.iter().flat_map(|field| [",", field.text]));
    step + "}"
}
