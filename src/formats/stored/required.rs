//! The fields that a provider requires of a part.
//!
//! Other products use the same names for their own parts, such as `{"type": "thinking", "content": "..."}`. A
//! provider rejects a request that has one, so such a part is translated instead of copied.
//!
//! Only what every server with that API requires is listed, and a part that is not listed requires nothing.
//! Tool calls and results need few entries, because a request repairs their IDs and names.

use crate::Format;
use crate::json::fields::{Object, is_spelling};
use crate::json::fields_of;

/// Whether a part has the fields that this format requires of its `type`.
pub(crate) fn is_complete(format: Format, kind: &str, part: &Object<'_>) -> bool {
    // `Object::any` would mark the fields as read, and a translation would then drop them without a note.
    let value = |name: &str| {
        let mut given = part.iter().filter(|(_, value)| *value != "null");
        given.find(|(field, _)| is_spelling(field, name)).map_or("", |(_, value)| value)
    };
    let has = |names: &[&str]| names.iter().any(|name| !value(name).is_empty());
    let is_text = |name| value(name).starts_with('"');
    let is_object = |name| value(name).starts_with('{');
    let has_within = |name, names: &[&str]| {
        is_object(name)
            && fields_of(value(name)).any(|field| names.iter().any(|name| is_spelling(&field.name, name)))
    };
    match format {
        _ if kind == "text" => is_text(kind),
        Format::OpenaiChat => match kind {
            "refusal" => is_text(kind),
            // vLLM takes media from its cache by their `uuid`.
            _ if has(&["uuid"]) && (kind.ends_with("_url") || kind == "input_audio") => true,
            "image_url" | "video_url" | "audio_url" => is_text(kind) || has_within(kind, &["url"]),
            "input_audio" => is_text(kind) || has_within(kind, &["data", "url"]),
            "file" if part.has(kind) => has_within(kind, &["file_id", "file_data", "file_url"]),
            _ => true,
        },
        Format::OpenaiResponses => match kind {
            "refusal" => is_text(kind),
            "input_text" | "output_text" => is_text("text"),
            "input_image" => is_text("image_url") || has(&["file_id"]),
            "input_file" => has(&["file_id", "file_data", "file_url"]),
            "input_audio" => has(&[kind, "data", "audio_url", "file_id"]),
            "program" | "program_output" | "item_reference" => has(&["id", "call_id"]),
            // A client that stores nothing at OpenAI may drop the IDs of calls that OpenAI has run.
            _ if kind.ends_with("_call") => has(&["id", "call_id", "status", "name", "arguments", "action"]),
            _ => true,
        },
        Format::Anthropic => match kind {
            "image" | "document" => has_within("source", &["data", "url", "file_id", "content"]),
            "search_result" => is_text("source") && has(&["content"]),
            "thinking" => has(&[kind, "signature"]),
            "redacted_thinking" => is_text("data"),
            "tool_use" => has(&["input"]),
            "container_upload" => has(&["file_id"]),
            "fallback" => has(&["from", "to"]),
            _ => true,
        },
        Format::Gemini => match kind {
            "thought" => value(kind) == "true",
            "functionCall" | "functionResponse" | "executableCode" | "codeExecutionResult" => is_object(kind),
            "inlineData" => has_within(kind, &["data"]),
            "fileData" => has_within(kind, &["fileUri"]),
            _ => true,
        },
        Format::GeminiInteractions => match kind {
            "image" | "document" | "video" | "audio" => is_text("data") || is_text("uri"),
            _ => true,
        },
        Format::Bedrock => match kind {
            "image" | "document" | "video" | "audio" => has_within(kind, &["source"]),
            "toolUse" | "toolResult" | "reasoningContent" | "cachePoint" | "guardContent" => is_object(kind),
            _ => true,
        },
        Format::AiSdk => match kind {
            "reasoning" => is_text("text"),
            "custom" => is_text("kind"),
            "file" | "reasoning-file" => has(&["data", "url", "providerReference"]),
            _ => true,
        },
    }
}
