//! Recognises messages of Gemini's Interactions API, which nodes before peer protocol 21 would misread.
//!
//! The last fields of the stored form show the format, so no body is parsed.

/// The name of the format, in a reply and in a message's `sent_format`.
pub const GEMINI_INTERACTIONS: &str = "gemini-interactions";

/// How such a body ends: it was a step, or a message with a role for which the client named the format.
const ENDINGS: [&str; 5] = [
    r#","sent_as":"step""#,
    r#","sent_as":"step_content""#,
    r#","sent_format":"gemini-interactions""#,
    r#","sent_format":"gemini-interactions","sent_as":"content""#,
    r#","sent_format":"gemini-interactions","sent_as":"beside""#,
];

pub(crate) fn is_of_interactions(body: &[u8]) -> bool {
    ENDINGS.iter().any(|ending| body.ends_with(ending.as_bytes()))
}
