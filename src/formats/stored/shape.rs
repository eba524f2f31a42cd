//! Recognises the format of a message by its shape.
//!
//! The tables here list what *identifies* a format, not what a format allows. An unlisted part or field is
//! not an error: it belongs to the format that the client named, or that the rest of the message identifies.
//! So the tables need not follow each release of an SDK.

use std::ops::{BitAnd, BitOr};

use crate::Format;
use crate::json::fields::Object;
use crate::json::{Field, items, string};
use crate::stored::LOADED_TOOLS;
use crate::stored::required::is_complete;
use crate::stored::{SentAs, Stored, is_call, kind, text_alone};
use fastpaca_conversation::{REDACTED_PART, Speaker};

/// A set of formats. The AI SDK has two kinds of messages, so it counts twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Formats(u8);

const NONE: Formats = Formats(0);
const CHAT: Formats = Formats::of(Format::OpenaiChat);
const RESPONSES: Formats = Formats::of(Format::OpenaiResponses);
const ANTHROPIC: Formats = Formats::of(Format::Anthropic);
const GEMINI: Formats = Formats::of(Format::Gemini);
const INTERACTIONS: Formats = Formats::of(Format::GeminiInteractions);
const BEDROCK: Formats = Formats::of(Format::Bedrock);
/// The AI SDK's `ModelMessage`, which requests have.
const MODEL: Formats = Formats::of(Format::AiSdk);
/// The AI SDK's `UIMessage`, which applications store.
const UI: Formats = Formats(1 << Format::ALL.len());
const ALL: Formats = Formats(u8::MAX);
/// The formats whose messages have a role, and whose parts have a `type`.
const TYPED: Formats = Formats(ALL.0 & !GEMINI.0 & !INTERACTIONS.0 & !BEDROCK.0);

impl Formats {
    pub(crate) const fn of(format: Format) -> Formats {
        Formats(1 << format as u8)
    }

    /// Whether the set contains this format's request messages. The AI SDK's `UIMessage` does not count.
    pub(crate) fn has(self, format: Format) -> bool {
        self & Formats::of(format) != NONE
    }

    /// Whether the set contains any kind of message of this format, including the AI SDK's `UIMessage`.
    pub(crate) fn admits(self, format: Format) -> bool {
        self.has(format) || format == Format::AiSdk && self & UI != NONE
    }

    /// The format, if there is exactly one.
    pub(crate) fn only(self) -> Option<Format> {
        let mut formats = Format::ALL.into_iter().filter(|format| self.admits(*format));
        formats.next().filter(|_| formats.next().is_none())
    }
}

impl BitOr for Formats {
    type Output = Formats;

    fn bitor(self, other: Formats) -> Formats {
        Formats(self.0 | other.0)
    }
}

impl BitAnd for Formats {
    type Output = Formats;

    fn bitand(self, other: Formats) -> Formats {
        Formats(self.0 & other.0)
    }
}

/// The formats that have such a part. `None` if it is unknown, or if it lacks their
/// [required fields](super::required).
pub(crate) fn of_part(kind: &str, part: &Object<'_>) -> Option<Formats> {
    of_type(kind, part).filter(|formats| {
        Format::ALL.into_iter().all(|format| !formats.admits(format) || is_complete(format, kind, part))
    })
}

/// The formats that have a part of this `type`. Where providers share a `type`, a field tells them apart.
fn of_type(kind: &str, part: &Object<'_>) -> Option<Formats> {
    let has = |name| part.has(name);
    Some(match kind {
        "text" if has("text") => return of_text(part),
        "function" | "custom" | "file" | "input_audio" if has(kind) => CHAT,
        "image_url" | "video_url" | "audio_url" | "file_url" | "document_url" if has(kind) => CHAT,
        LOADED_TOOLS => CHAT,
        "refusal" => CHAT | RESPONSES,
        "input_text" | "output_text" | "input_image" | "input_file" | "input_audio" => RESPONSES,
        "image" | "document" | "search_result" if has("source") && !has(kind) => ANTHROPIC,
        // Mistral's `thinking` is a list of texts.
        "thinking" if part.iter().any(|(name, value)| name == kind && value.starts_with('[')) => CHAT,
        "thinking" | "redacted_thinking" | "container_upload" | "fallback" => ANTHROPIC,
        "tool_addition" | "tool_removal" | "mcp_tool_listing" | "output_config" => ANTHROPIC,
        "tool_use" | "server_tool_use" | "mcp_tool_use" if has("id") && has("name") => ANTHROPIC,
        "compaction" if has("content") || !has("encrypted_content") => ANTHROPIC,
        _ if kind.ends_with("tool_result") && has("tool_use_id") => ANTHROPIC,
        "reasoning" if has("summary") || has("encrypted_content") => RESPONSES,
        "reasoning" | "reasoning-file" | "redacted-reasoning" | "custom" => MODEL | UI,
        "image" if part.iter().any(|(name, value)| name == kind && value.starts_with('"')) => MODEL,
        "file" if has("mediaType") || has("mimeType") => (if has("data") { MODEL } else { NONE }) | UI,
        "tool-call" | "tool-result" if has("toolCallId") && !has("state") => MODEL,
        "tool-approval-request" | "tool-approval-response" if has("approvalId") => MODEL,
        "step-start" | "steering-message" | "dynamic-tool" | REDACTED_PART => UI,
        _ if ["tool-", "data-", "source"].iter().any(|prefix| kind.starts_with(prefix)) => UI,
        // Gemini's and Bedrock's parts received their `type` when they were stored.
        "thought" | "functionCall" | "functionResponse" | "inlineData" | "fileData" => GEMINI,
        "executableCode" | "codeExecutionResult" => GEMINI,
        "toolUse" | "toolResult" | "reasoningContent" | "cachePoint" | "guardContent" => BEDROCK,
        "image" | "document" | "video" | "audio" | "citationsContent" if has(kind) => BEDROCK,
        // The server's own calls and results, and those of LangChain.
        "tool_call" | "tool_use" | "tool_result" => NONE,
        "function_call" if !has("call_id") => NONE,
        _ if is_item(kind) => RESPONSES,
        _ => return None,
    })
}

fn of_text(part: &Object<'_>) -> Option<Formats> {
    part.iter().try_fold(CHAT | ANTHROPIC | MODEL | UI, |formats, (name, value)| {
        let of_field = match name {
            "type" | "text" => ALL,
            "citations" | "parsed_output" => ANTHROPIC,
            // Gateways take Anthropic's cache breakpoints in Chat Completions.
            "cache_control" => ANTHROPIC | CHAT,
            "prompt_cache_breakpoint" => CHAT,
            "providerOptions" | "experimental_providerMetadata" => MODEL,
            "providerMetadata" | "state" => UI,
            _ if value == "null" => ALL,
            _ => return None,
        };
        Some(formats & of_field)
    })
}

/// What an extra field of a message is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// The provider reads the field.
    Request,
    /// The field identifies an item of OpenAI Responses.
    Envelope,
    /// The field has content, but no request format has a place for it.
    Unsendable,
    /// The field repeats the parts, or describes a response.
    Bookkeeping,
}

/// The formats that have such an extra field, and its purpose. `None` if it is unknown.
pub(crate) fn of_field(name: &str, value: &str) -> Option<(Formats, Purpose)> {
    use Purpose::{Bookkeeping, Envelope, Request, Unsendable};
    Some(match name {
        "name" | "refusal" | "audio" | "reasoning_content" | "reasoning_details" | "extra_content" => {
            (CHAT, Request)
        }
        "annotations" | "reasoning" => (CHAT | UI, Request),
        "clear_at" | "output_config" => (ANTHROPIC, Request),
        "providerOptions" => (MODEL, Request),
        "type" if value == r#""message""# => (RESPONSES | ANTHROPIC, Envelope),
        "type" if string(value).is_some_and(|kind| names_speaker(&kind)) => (ALL, Bookkeeping),
        "id" => (RESPONSES | ANTHROPIC | UI, Envelope),
        "phase" => (RESPONSES, Envelope),
        "status" if matches!(value, r#""completed""# | r#""incomplete""# | r#""in_progress""# | "null") => {
            (RESPONSES, Envelope)
        }
        "function_call" | "executed_tools" => (CHAT, Unsendable),
        "experimental_providerMetadata" => (MODEL, Unsendable),
        "data" | "experimental_attachments" | "toolInvocations" => (UI, Unsendable),
        "tool_calls" | "tool_call_id" | "parsed" | "finish_reason" | "logprobs" => (CHAT, Bookkeeping),
        "content" if value == "null" => (CHAT | UI, Bookkeeping),
        "content" if items(value).next().is_none() && value.starts_with('[') => {
            (TYPED | BEDROCK, Bookkeeping)
        }
        "content" | "createdAt" | "revisionId" => (UI, Bookkeeping),
        "model" | "stop_reason" | "stop_sequence" | "stop_details" | "usage" => (ANTHROPIC, Bookkeeping),
        "container" | "context_management" => (ANTHROPIC, Bookkeeping),
        _ => return None,
    })
}

/// Whether these fields are those of a whole response of Anthropic. All of them describe the response.
pub(crate) fn is_response<'a>(field: impl Fn(&str) -> Option<&'a str>) -> bool {
    field("type") == Some(r#""message""#)
        && ["model", "stop_reason", "usage"].iter().any(|name| field(name).is_some())
}

fn of_role(role: &str) -> Option<Formats> {
    Some(match role {
        "user" | "system" => ALL,
        "assistant" => TYPED | BEDROCK,
        "developer" => CHAT | RESPONSES,
        "tool" => CHAT | MODEL,
        "function" => CHAT | GEMINI,
        "model" => GEMINI,
        "data" => UI,
        _ => return None,
    })
}

/// Whether the `type` of a message says who speaks, as LangChain's `human` and `ai` do. `function` does not,
/// since it is also the `type` of a call.
pub(crate) fn names_speaker(kind: &str) -> bool {
    let kind = kind.trim();
    Speaker::of(kind.as_bytes()).is_some() && !kind.eq_ignore_ascii_case("function")
}

/// Whether an object with this `type` and `id` can be a provider's item, even one that is newer than this
/// server. A row of an application's table, or a serialised object of LangChain, cannot.
pub(crate) fn can_be_item(kind: &str, id: Option<&str>) -> bool {
    is_item(kind) || !names_speaker(kind) && id.is_none_or(|id| id == "null" || id.starts_with('"'))
}

/// Whether this is the `type` of a known item of OpenAI Responses that is not a message.
pub(crate) fn is_item(kind: &str) -> bool {
    const OTHERS: [&str; 15] = [
        "additional_tools",
        "agent_message",
        "compaction",
        "compaction_trigger",
        "configuration_update",
        "current_time_reminder",
        "item_reference",
        "mcp_approval_request",
        "mcp_approval_response",
        "mcp_list_tools",
        "program",
        "program_output",
        "reasoning",
        "reasoning_deadline",
        "tool_search_output",
    ];
    // The type of such a `UIMessage` part ends with the application's own name, as in `tool-book_call`.
    if kind.starts_with("tool-") || kind.starts_with("data-") {
        return false;
    }
    let is_of_tool = kind.ends_with("_call") && kind != "tool_call" || kind.ends_with("_call_output");
    is_of_tool || kind.starts_with("openrouter:") || OTHERS.contains(&kind)
}

/// What a message shows about its format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    /// The formats that have all of its known parts and fields.
    formats: Formats,
    has_unknown_part: bool,
    /// Whether the message has an unknown extra field or an unknown role.
    has_unknown_field: bool,
    /// The formats that its layout and parts admit, if its fields may be those of another product. Letta's
    /// messages have `type`, `id` and `model`, as Anthropic's responses do, but also fields of their own.
    by_parts_alone: Option<Formats>,
}

impl Shape {
    pub(crate) fn of(stored: &Stored<'_>) -> Shape {
        let formats = of_layout(stored);
        let mut shape =
            Shape { formats, has_unknown_part: false, has_unknown_field: false, by_parts_alone: None };
        if is_item_alone(stored) || shape.formats == INTERACTIONS {
            return shape;
        }
        let is_text = stored.sent_as != Some(SentAs::Content) && is_text_and_calls(&stored.parts);
        let typed = stored.parts.iter().filter(|_| !stored.sent_as.is_some_and(SentAs::is_bare));
        let mut has_unknown_part = false;
        for part in typed.skip(usize::from(is_text)) {
            has_unknown_part |= shape.narrow(of_part(&kind(part), &Object::read(part).unwrap_or_default()));
        }
        let mut has_unknown_field = shape.narrow(of_role(&stored.role));
        let is_unknown =
            |field: &Field<'_>| field.value != "null" && of_field(&field.name, field.value).is_none();
        if stored.extra_field("stop_reason").is_none() && stored.extra_fields.iter().any(is_unknown) {
            shape.by_parts_alone = Some(shape.formats);
        }
        if is_response(|name| stored.extra_field(name)) {
            shape.narrow(Some(ANTHROPIC));
        } else if stored.sent_as != Some(SentAs::Beside) {
            for field in &stored.extra_fields {
                let known = of_field(&field.name, field.value).map(|(formats, _)| formats);
                has_unknown_field |= shape.narrow(known) && field.value != "null";
            }
        }
        Shape { has_unknown_part, has_unknown_field, ..shape }
    }

    /// Keeps only the formats that have a part or a field. Returns whether that is unknown instead.
    fn narrow(&mut self, known: Option<Formats>) -> bool {
        known.map(|formats| self.formats = self.formats & formats).is_none()
    }

    /// Whether the message has fields that may be those of another product.
    pub(crate) fn has_foreign_fields(self) -> bool {
        self.by_parts_alone.is_some()
    }

    /// The format that the unknown parts of the message belong to, if the rest of it shows that.
    pub(crate) fn origin(self) -> Option<Format> {
        self.only().filter(|_| self.by_parts_alone.is_none_or(|formats| formats.only().is_some()))
    }

    /// The format, if the message can be of only one.
    pub(crate) fn only(self) -> Option<Format> {
        self.formats.only()
    }

    pub(crate) fn admits(self, format: Format) -> bool {
        self.formats.admits(format)
    }

    /// Whether the shape alone shows that the message is valid in this format.
    pub(crate) fn fits(self, format: Format) -> bool {
        let has_known_parts = !self.has_unknown_part || self.only() == Some(format);
        self.formats.admits(format) && has_known_parts && !self.has_unknown_field
    }
}

/// The formats that put a message's parts in the field in which this message was sent with them.
fn of_layout(stored: &Stored<'_>) -> Formats {
    // An item or a whole response has `"type": "message"` alongside its ID. Without that it is a `UIMessage`.
    let has_own_id = stored.extra_field("id").is_some() && stored.extra_field("type").is_none();
    match stored.sent_as {
        _ if is_item_alone(stored) => RESPONSES,
        Some(SentAs::BareParts) => GEMINI,
        Some(SentAs::BareContent) => BEDROCK,
        Some(SentAs::Step | SentAs::StepContent) => INTERACTIONS,
        Some(SentAs::Beside)
            if stored.role == "system" && !stored.parts.iter().any(|it| kind(it) == LOADED_TOOLS) =>
        {
            ANTHROPIC
        }
        Some(SentAs::Beside) => CHAT,
        None if has_own_id => UI,
        Some(_) if has_own_id => NONE,
        None if stored.parts.is_empty() => Formats(ALL.0 & !INTERACTIONS.0 & !UI.0),
        // Both formats with the role `tool` need more than a text: a `tool_call_id`, or result parts.
        _ if stored.role == "tool" && stored.extra_field("tool_call_id").is_some() => CHAT,
        _ if stored.role == "tool" && is_text_and_calls(&stored.parts) => NONE,
        _ => Formats(TYPED.0 & !UI.0),
    }
}

/// Whether the parts are one plain text, followed by nothing but entries of `tool_calls`.
fn is_text_and_calls(parts: &[&str]) -> bool {
    parts
        .split_first()
        .is_some_and(|(text, calls)| text_alone(text).is_some() && calls.iter().all(|part| is_call(part)))
}

/// Whether the message is an item of OpenAI Responses. A policy may have replaced the item by a text.
pub(crate) fn is_item_alone(stored: &Stored<'_>) -> bool {
    let [item] = stored.parts.as_slice() else { return false };
    stored.extra_fields.is_empty()
        && match stored.sent_as {
            Some(SentAs::Item) => kind(item) != "text",
            None => matches!(&*stored.role, "assistant" | "tool") && is_item(&kind(item)),
            Some(_) => false,
        }
}

/// The first part or field that clearly belongs to another format than this one, as a path.
pub(crate) fn foreign(stored: &Stored<'_>, format: Format) -> Option<String> {
    if format != Format::OpenaiChat {
        let has_calls = stored.parts.last().is_some_and(|part| is_call(part));
        let is_result = stored.extra_field("tool_call_id").is_some_and(|id| id != "null");
        if has_calls || is_result {
            return Some(if has_calls { "tool_calls" } else { "tool_call_id" }.to_owned());
        }
    }
    match stored.sent_as {
        None | Some(SentAs::Content) => {}
        Some(SentAs::Beside) => return None,
        Some(SentAs::Item) => return (format != Format::OpenaiResponses).then(|| "type".to_owned()),
        Some(_) => return (!of_layout(stored).has(format)).then(|| "parts[0]".to_owned()),
    }
    let field = if stored.sent_as.is_some() { "content" } else { "parts" };
    stored
        .parts
        .iter()
        .position(|part| is_foreign_part(part, format))
        .map(|index| format!("{field}[{index}]"))
}

/// Whether a part clearly belongs to another format than this one.
pub(crate) fn is_foreign_part(part: &str, format: Format) -> bool {
    let kind = kind(part);
    // Servers that imitate an API adopt these from other formats.
    let is_shared = matches!(&*kind, "text" | "thinking" | "reasoning" | "refusal" | "input_audio");
    let formats = of_type(&kind, &Object::read(part).unwrap_or_default());
    !is_shared && formats.is_some_and(|formats| !formats.admits(format))
}
