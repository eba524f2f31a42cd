//! What a model sees of a part: text that is counted, and the cost of content that is not text.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::{Map, Value};

use super::models::Model;
use super::{encrypted, media};
use crate::reduce::IMAGE_SIGNATURE_BYTES_MIN;
use crate::stored::bare::SENT_TYPE;
use crate::stored::step::built_in;

/// Fields that hold the text of a text or reasoning part. A model does not see the other fields of such a
/// part.
const TEXT_KEYS: [&str; 4] = ["text", "reasoning", "thinking", "refusal"];

/// Fields for clients and SDKs, which a model does not see.
const HIDDEN_KEYS: [&str; 11] = [
    "type",
    "state",
    "cache_control",
    "providerMetadata",
    "providerOptions",
    "callProviderMetadata",
    "providerExecuted",
    "toolMetadata",
    "signature",
    "encrypted_content",
    "thoughtSignature",
];

/// Types of parts whose content is one field with the same name as the type (an envelope).
const ENVELOPES: [&str; 9] = [
    "function",
    "custom",
    "functionCall",
    "functionResponse",
    "executableCode",
    "codeExecutionResult",
    "toolUse",
    "toolResult",
    "guardContent",
];
/// Fields inside an envelope that link a call to its result.
const ENVELOPE_IDS: [&str; 2] = ["id", "toolUseId"];

/// Fields that hold the call or result of a tool that Google ran.
const GOOGLE_TOOL_KEYS: [&str; 4] = ["toolCall", "tool_call", "toolResponse", "tool_response"];

/// What a model sees of a part.
pub(super) struct Visible<'a> {
    pub(super) text: Cow<'a, str>,
    /// What the binary or encrypted content costs that the text leaves out.
    pub(super) other_tokens: u32,
    /// Whether it is a document with citations enabled.
    pub(super) is_citable: bool,
}

impl<'a> Visible<'a> {
    /// Reads the JSON of a part. JSON that is not an object is the text itself.
    pub(super) fn of(json: &'a str, model: &Model) -> Visible<'a> {
        if let Ok(part) = serde_json::from_str::<TextPart<'_>>(json)
            && is_text(&part.kind.0)
            && !part.text.0.is_empty()
        {
            return Visible::text(part.text.0);
        }
        match serde_json::from_str(json) {
            Ok(Value::Object(part)) => Visible::of_object(part, model),
            _ => Visible::text(Cow::Borrowed(json)),
        }
    }

    fn text(text: Cow<'a, str>) -> Visible<'a> {
        Visible { text, other_tokens: 0, is_citable: false }
    }

    fn tokens(other_tokens: u32) -> Visible<'a> {
        Visible { other_tokens, ..Visible::text(Cow::Borrowed("")) }
    }

    fn of_object(mut part: Map<String, Value>, model: &Model) -> Visible<'static> {
        let kind = part.get("type").and_then(Value::as_str).unwrap_or_default();
        if is_never_sent(kind) {
            return Visible::tokens(0);
        }
        if let Some(visible) = Visible::of_words(kind, &part) {
            return visible;
        }
        let is_citable = media::is_citable(&part);
        if let Some(tokens) = media::part_tokens(&part, model) {
            return Visible { is_citable, ..Visible::tokens(tokens) };
        }
        // Google does not bill the signatures of the tools that it ran itself.
        let sent_type = part.get(SENT_TYPE).and_then(Value::as_str).unwrap_or(kind);
        let is_built_in = built_in(sent_type).is_some() && part.contains_key("signature");
        // The signature of a thought that led to an image contains that image, which its own step counts.
        let has_image = kind == "thought"
            && part
                .get("signature")
                .and_then(Value::as_str)
                .is_some_and(|it| it.len() >= IMAGE_SIGNATURE_BYTES_MIN);
        if is_built_in
            || has_image
            || GOOGLE_TOOL_KEYS.iter().any(|key| part.get(*key).is_some_and(Value::is_object))
        {
            part.retain(|key, _| !encrypted::is_encrypted(key));
        }
        let encrypted =
            part.iter_mut().map(|(key, value)| encrypted::take(key, value)).fold(0, u32::saturating_add);
        let linked = take_linked_results(&mut part, model);
        let mut shown = out_of_envelope(part);
        // SDKs dump unset fields as null.
        shown.retain(|key, value| !HIDDEN_KEYS.contains(&key.as_str()) && !value.is_null());
        let binaries = shown.values_mut().map(|value| take_binaries(value, model));
        let other_tokens = binaries.fold(encrypted.saturating_add(linked), u32::saturating_add);
        Visible { text: Cow::Owned(fields_text(&shown)), other_tokens, is_citable }
    }

    /// For a part of text or reasoning; `None` for other parts, and if the part has none of those fields.
    fn of_words(kind: &str, part: &Map<String, Value>) -> Option<Visible<'static>> {
        let texts = || TEXT_KEYS.iter().filter_map(|key| part.get(*key)?.as_str()).filter(|_| is_text(kind));
        let inner = || part.get(kind)?.pointer("/reasoningText/text")?.as_str();
        if let Some(text) = texts().chain(inner()).find(|text| !text.is_empty()) {
            return Some(Visible::text(Cow::Owned(text.to_owned())));
        }
        let encrypted = part
            .iter()
            .map(|(key, value)| encrypted::reasoning_tokens(key, value))
            .fold(0, u32::saturating_add);
        if encrypted > 0 && is_reasoning(kind) {
            return Some(Visible::tokens(encrypted));
        }
        // All texts are empty.
        texts().next().map(|_| Visible::tokens(0))
    }
}

/// A part with a plain text, which is the common case. It is read without allocating unless the text has
/// escapes.
#[derive(Deserialize)]
struct TextPart<'a> {
    #[serde(rename = "type", borrow)]
    kind: JsonString<'a>,
    #[serde(borrow)]
    text: JsonString<'a>,
}

/// A JSON string, borrowed if it has no escapes.
#[derive(Deserialize)]
struct JsonString<'a>(#[serde(borrow)] Cow<'a, str>);

fn is_text(kind: &str) -> bool {
    matches!(kind, "text" | "reasoning" | "thinking" | "input_text" | "output_text" | "refusal" | "thought")
}

fn is_reasoning(kind: &str) -> bool {
    matches!(kind, "reasoning" | "thinking" | "redacted_thinking" | "reasoningContent" | "compaction")
}

/// Parts for an application's user interface, which the AI SDK leaves out of requests, and cache markers.
fn is_never_sent(kind: &str) -> bool {
    kind.starts_with("data-") || kind.starts_with("source-") || matches!(kind, "step-start" | "cachePoint")
}

/// The content of an envelope, without the ids that link a call to its result. Other parts are returned
/// unchanged.
fn out_of_envelope(mut part: Map<String, Value>) -> Map<String, Value> {
    let kind =
        part.get("type").and_then(Value::as_str).filter(|kind| ENVELOPES.contains(kind)).map(str::to_owned);
    match kind.and_then(|kind| part.get_mut(&kind)) {
        Some(Value::Object(inside)) => {
            inside.retain(|key, _| !ENVELOPE_IDS.contains(&key.as_str()));
            std::mem::take(inside)
        }
        _ => part,
    }
}

/// Compact JSON without the outer braces. A string field appears as its content, without quotes and escapes:
/// a model sees that content, which is often JSON itself, without the escapes of the envelope.
fn fields_text(part: &Map<String, Value>) -> String {
    let mut text = String::new();
    for (key, value) in part {
        if !text.is_empty() {
            text.push(',');
        }
        text.push_str(key);
        text.push(':');
        match value {
            Value::String(content) => text.push_str(content),
            other => text.push_str(&other.to_string()),
        }
    }
    text
}

/// Removes the linked files among the content of a result of Gemini's Interactions API, and returns their
/// cost. Anywhere else, an object with a `uri` is data, such as a row in a list of files.
fn take_linked_results(part: &mut Map<String, Value>, model: &Model) -> u32 {
    let is_result = part.get("type").is_some_and(|kind| kind == "function_result");
    let Some(Value::Array(content)) = part.get_mut("result").filter(|_| is_result) else { return 0 };
    let mut tokens = 0_u32;
    content.retain(|block| {
        let linked = block.as_object().filter(|block| block.get("uri").is_some_and(Value::is_string));
        let cost = linked.and_then(|block| media::part_tokens(block, model));
        tokens = tokens.saturating_add(cost.unwrap_or(0));
        cost.is_none()
    });
    tokens
}

/// Replaces binary content in `value` by null and returns its cost. The JSON parser has limited the depth of
/// the recursion.
pub(super) fn take_binaries(value: &mut Value, model: &Model) -> u32 {
    let tokens = match value {
        Value::String(text) => media::string_tokens(text, model),
        Value::Object(object) => media::nested_tokens(object, model),
        _ => None,
    };
    if let Some(tokens) = tokens {
        *value = Value::Null;
        return tokens;
    }
    match value {
        Value::Array(items) => {
            items.iter_mut().map(|item| take_binaries(item, model)).fold(0, u32::saturating_add)
        }
        Value::Object(fields) => {
            fields.values_mut().map(|value| take_binaries(value, model)).fold(0, u32::saturating_add)
        }
        _ => 0,
    }
}
