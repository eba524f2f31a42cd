//! Recognises a refusal: an error of a content filter, a safety system or a guardrail. Sending the request in
//! another form would be an attempt to evade it.
//!
//! An error may quote the request, such as a tool named `get_refund_policy`. So general words count only in
//! an error's code or type, and its message needs a specific phrase. All texts here are in lower case.

use crate::receipt::overflow::has_number_as_code;

/// Z.ai's error code for a refusal. Its message cannot be matched, because it depends on the account's
/// language.
const GLM_REFUSAL: &str = "1301";
/// Words that indicate a refusal in the code or type of an error, or in the name of an exception.
const WORDS: [&str; 11] = [
    "policy",
    "policies",
    "safety",
    "moderation",
    "guardrail",
    "content_filter",
    "content_blocked",
    "prohibited_content",
    "recitation",
    "blocklist",
    "spii",
];
/// Phrases that indicate a refusal in an error's message. They come from the providers' documentation, their
/// SDKs and public reports.
const PHRASES: [&str; 34] = [
    "content_filter",
    "content filter",
    "content management policy",
    "content_policy",
    "contentpolicyviolation",
    "responsibleaipolicyviolation",
    "usage policy",
    "our safety system",
    "misalignment_policy_violation",
    "image_content_policy_violation",
    "cyber_policy",
    "bio_policy",
    "flagged_input",
    "data_inspection_failed",
    "datainspectionfailed",
    "content exists risk",
    "considered high risk",
    "violates usage guidelines",
    "safety_check_type",
    "violated guardrail",
    "violated content safety policy",
    "violated openai moderation policy",
    "guardrail violation",
    "guardrail_intervened",
    "guardrail raised an exception",
    "blocked by guardrail",
    "blocked by the guardrail",
    "guardrail_name",
    "content blocked: ",
    "blocked due to security configurations",
    "access to this content for safety reasons",
    "potentially unsafe or sensitive content",
    "不安全或敏感内容",
    "new_sensitive",
];

pub(super) fn has_phrase(error: &str) -> bool {
    mentions(error, &PHRASES)
}

/// Whether the error has one of these phrases, other than as the end of a name such as a tool's.
pub(super) fn mentions(error: &str, phrases: &[&str]) -> bool {
    phrases.iter().any(|phrase| error.match_indices(phrase).any(|(at, _)| !error[..at].ends_with('_')))
}

/// Whether the error's code, type or exception name indicates a refusal.
pub(super) fn has_code(error: &str) -> bool {
    let is_exception = |word: &&str| word.ends_with("error") || word.ends_with("exception");
    let whole = error.trim_matches('"');
    is_name(whole) && speaks_of_refusal(whole)
        || has_number_as_code(error, GLM_REFUSAL)
        || error.split(|char: char| !char.is_ascii_alphabetic()).filter(is_exception).any(speaks_of_refusal)
        || has_code_in_a_field(error)
}

/// An object whose end has not been read yet.
#[derive(Default)]
struct Object {
    /// Whether the object is the provider's error. Any other object may be a quoted part of the request.
    is_error: bool,
    has_code: bool,
}

/// Whether a code or type field of the provider's error indicates a refusal. Gateways and SDKs embed that
/// error in a text, as JSON, as escaped JSON or as Python prints it, and may truncate it. So instead of
/// parsing, this looks at the pieces between single or double quotes.
fn has_code_in_a_field(error: &str) -> bool {
    let pieces: Vec<&str> = error.split(['"', '\'']).map(|piece| piece.trim_end_matches('\\')).collect();
    let mut open = Vec::<Object>::new();
    for (at, piece) in pieces.iter().enumerate() {
        let piece = piece.trim();
        let key = if at > 0 && piece.starts_with(':') { pieces[at - 1] } else { "" };
        if let Some(object) = open.last_mut() {
            let value = pieces.get(at + 1).filter(|_| piece == ":").copied().unwrap_or_default();
            let is_code = ["code", "type", "status"].iter().any(|name| key.ends_with(name));
            object.is_error |= matches!(key, "message" | "msg" | "error");
            object.has_code |= (is_code || key == "error" && is_name(value)) && speaks_of_refusal(value);
        }
        // An object begins with a brace before a quote, perhaps with an escaped line break between them.
        let before_object = piece.trim_end_matches(['\\', 'n', ' ']).strip_suffix('{');
        for _ in piece.matches('}').skip(before_object.unwrap_or(piece).matches('{').count()) {
            if open.pop().is_some_and(|object| object.is_error && object.has_code) {
                return true;
            }
        }
        if let Some(before) = before_object {
            let is_whole_text = at == 0 && before.is_empty();
            open.push(Object { is_error: is_whole_text || key.contains("error"), has_code: false });
        }
    }
    open.iter().any(|object| object.is_error && object.has_code)
}

fn is_name(text: &str) -> bool {
    text.chars().all(|char| char.is_ascii_alphanumeric() || "_-.".contains(char))
}

fn speaks_of_refusal(text: &str) -> bool {
    WORDS.iter().any(|word| text.contains(word))
}
