//! What encrypted content costs: reasoning, signatures and search results that only their provider can read.
//! The provider decrypts them for the model, so they count by their length.

use serde_json::Value;

/// Fields in which a reasoning part holds encrypted reasoning.
const REASONING_KEYS: [&str; 6] = [
    "encrypted_content",
    "reasoningEncryptedContent",
    "signature",
    "data",
    "redactedData",
    "redactedContent",
];
/// The minimum length of encrypted content. Shorter values are IDs or checksums.
const ENCRYPTED_CHARS_MIN: usize = 64;
/// Characters per token in encrypted results, as measured with Claude's web search.
const RESULT_CHARS_PER_TOKEN: usize = 3;

/// What the encrypted reasoning in a field of a reasoning part costs, at any depth.
pub(super) fn reasoning_tokens(key: &str, value: &Value) -> u32 {
    match value {
        Value::String(text) if REASONING_KEYS.contains(&key) => as_reasoning(text),
        Value::Object(fields) => sum(fields.iter().map(|(key, value)| reasoning_tokens(key, value))),
        Value::Array(items) => sum(items.iter().map(|item| reasoning_tokens(key, item))),
        _ => 0,
    }
}

/// Replaces the encrypted content in a field of any other part with null, and returns its cost.
pub(super) fn take(key: &str, value: &mut Value) -> u32 {
    match value {
        Value::String(text)
            if is_encrypted(key) && text.len() >= ENCRYPTED_CHARS_MIN && !text.contains(' ') =>
        {
            let as_result = || u32::try_from(text.len() / RESULT_CHARS_PER_TOKEN).unwrap_or(u32::MAX);
            let tokens = if key.starts_with("encrypted") { as_result() } else { as_reasoning(text) };
            *value = Value::Null;
            tokens
        }
        Value::Object(fields) => sum(fields.iter_mut().map(|(key, value)| take(key, value))),
        Value::Array(items) => sum(items.iter_mut().map(|item| take(key, item))),
        _ => 0,
    }
}

/// Whether a field with this name holds encrypted content.
pub(super) fn is_encrypted(key: &str) -> bool {
    key.starts_with("encrypted") || matches!(key, "signature" | "thoughtSignature" | "thought_signature")
}

/// Four characters of base64 hold three bytes, and four bytes count as one token, as for text.
fn as_reasoning(base64: &str) -> u32 {
    u32::try_from((base64.len() * 3).div_ceil(16)).unwrap_or(u32::MAX)
}

fn sum(tokens: impl Iterator<Item = u32>) -> u32 {
    tokens.fold(0, u32::saturating_add)
}
