//! Reads the content of a tool result.
//!
//! The application's tool has written that content, so the format of the result says nothing about it. It
//! often comes from an MCP server. So a part is only copied if the provider is known to accept it in a
//! result. Other texts and files are translated, and anything else is sent as JSON text.
//!
//! A provider's own new parts are not affected. They are in its replies, or in the results of the tools that
//! it defines, and are copied whatever their type.

use std::borrow::Cow;

use super::super::block::{Block, MessagePart, Output, ToolResult};
use super::super::note::Change;
use super::Reader;
use super::part::Nesting;
use crate::Format;
use crate::json::fields::{Object, is_blank, json_as_text};
use crate::json::{fields_of, items};
use crate::reduce::without_base64;
use crate::stored::kind;
use crate::stored::required::is_complete;

/// The fields of MCP's `CallToolResult`, as its SDKs spell them.
const OF_MCP_RESULT: [&str; 7] =
    ["content", "isError", "is_error", "structuredContent", "structured_content", "_meta", "meta"];

/// Which parts of a result are copied into the request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Copied {
    /// The result is translated.
    None,
    /// Those that the provider [accepts](is_accepted). The application has defined the tool.
    Accepted,
    /// The result is an object, which the provider reads as data even if it looks like a part.
    Data,
    /// The provider has defined the tool, and so what it returns.
    All,
}

impl<'a> Reader<'a> {
    /// Reads a list of parts, or a single one, as the output of a result. Unless it `is_certain` to hold
    /// parts, it may be data that the tool has returned. Returns whether it has a part that the provider
    /// would reject.
    pub(super) fn result_content(
        &mut self,
        list: &'a str,
        is_certain: bool,
        copied: Copied,
        result: &mut ToolResult<'a>,
    ) -> bool {
        let format = self.target.format;
        let all = || list.starts_with('{').then_some(list).into_iter().chain(items(list));
        let is_typed =
            |item: &str| item.starts_with('{') && fields_of(item).any(|field| field.name == "type");
        if !is_certain && !all().next().is_some_and(is_typed) {
            return false;
        }
        let mut pieces = Vec::new();
        let mut is_content = is_certain;
        let mut has_foreign = false;
        for item in all() {
            let is_native = match copied {
                Copied::None => false,
                Copied::Accepted => Object::read(item).is_some_and(|part| is_accepted(format, &part)),
                Copied::Data | Copied::All => true,
            };
            has_foreign |= copied == Copied::Accepted && !is_native;
            is_content |= self.nested(item, Nesting { is_native, depth: 1 }, &mut pieces);
        }
        if !is_content {
            return false;
        }
        let count = pieces.len();
        pieces.retain(|piece| !matches!(&piece.block, Block::Text(text) if is_blank(text)));
        result.is_edited = pieces.len() < count
            || format == Format::Bedrock && count == 0
            || format == Format::AiSdk && pieces.iter().any(|piece| !piece.is_native);
        result.output = Output::Pieces(pieces);
        has_foreign
    }

    /// If the output is a whole `CallToolResult` of MCP with a file, reads its content. As JSON, the model
    /// would get the file's base64 as text.
    pub(crate) fn unwrap_mcp_result(&mut self, result: &mut ToolResult<'a>) {
        let Output::Json(json) = result.output else { return };
        let Some(whole) = json.contains("\"content\"").then(|| Object::read(json)).flatten() else { return };
        let content = whole.any(&["content"]).filter(|content| content.starts_with('[')).unwrap_or_default();
        let is_file = |part: Object<'_>| is_mcp_file(&part);
        if whole.iter().all(|(name, _)| OF_MCP_RESULT.contains(&name))
            && items(content).filter_map(Object::read).any(is_file)
        {
            self.result_content(content, true, Copied::None, result);
            result.failed |= whole.any(&["isError", "is_error"]) == Some("true");
            result.is_edited = true;
            self.note_unread(&whole);
        }
    }

    /// A part as JSON text, with placeholders for its binary data. Also returns whether it had any.
    pub(super) fn json_text(&mut self, json: &str) -> (Block<'a>, bool) {
        let reduced = without_base64(json);
        if reduced.is_some() {
            self.notes.about(self.source.seq, Change::UnsupportedMedia, "a placeholder");
        }
        (Block::Text(Cow::Owned(json_as_text(reduced.as_deref().unwrap_or(json)))), reduced.is_some())
    }

    /// Reads a part of a message as JSON text.
    pub(super) fn part_as_text(&mut self, raw: &'a str, kind: Cow<'a, str>) -> MessagePart<'a> {
        self.notes.about(self.source.seq, Change::PartAsText, kind);
        MessagePart::made(self.json_text(raw).0)
    }
}

/// Whether the provider accepts this part in the result of the application's tool.
pub(super) fn is_accepted(format: Format, part: &Object<'_>) -> bool {
    let kind = part.text(&["type"]).unwrap_or_default();
    let is_known = match format {
        // Their parts have no `type`.
        Format::Gemini | Format::Bedrock => return kind.is_empty(),
        Format::Anthropic => {
            matches!(
                &*kind,
                "text" | "image" | "document" | "search_result" | "tool_reference" | "browser_state"
            )
        }
        // LiteLLM and Mistral have added the references.
        Format::OpenaiChat => matches!(&*kind, "text" | "tool_reference" | "reference"),
        Format::OpenaiResponses => kind.starts_with("input_"),
        Format::GeminiInteractions => matches!(&*kind, "text" | "image" | "audio" | "video" | "document"),
        Format::AiSdk => {
            matches!(&*kind, "text" | "custom") || kind.starts_with("file") || kind.starts_with("image-")
        }
    };
    // MCP's Python SDK writes its unset fields as `null`, which only Google ignores.
    let has_unset_field = format != Format::GeminiInteractions
        && ["annotations", "_meta", "meta"].iter().any(|name| part.has(name));
    is_known
        && !has_unset_field
        && !is_mcp(format, &kind, part)
        && (format == Format::AiSdk || is_complete(format, &kind, part))
}

/// Whether a part is MCP's content, in a shape that this format does not have. The types are not enough to
/// tell, since providers use the same ones.
pub(super) fn is_mcp(format: Format, kind: &str, part: &Object<'_>) -> bool {
    let is_object =
        |names: &[&str]| part.iter().any(|(name, value)| names.contains(&name) && value.starts_with('{'));
    match kind {
        // The providers' `annotations` are lists.
        "text" => is_object(&["annotations", "_meta", "meta"]),
        "image" | "audio" if format == Format::GeminiInteractions => part.has("mimeType"),
        "image" | "audio" => part.has("data") && (part.has("mimeType") || part.has("mime_type")),
        "resource" => is_object(&["resource"]),
        "resource_link" => part.has("uri"),
        _ => false,
    }
}

fn is_mcp_file(part: &Object<'_>) -> bool {
    match part.text(&["type"]).as_deref() {
        Some("image" | "audio") => part.has("data"),
        Some("resource") => part.any(&["resource"]).and_then(Object::read).is_some_and(|it| it.has("blob")),
        _ => false,
    }
}

/// Whether the provider accepts this JSON as the output of the application's tool. The writer of Gemini's
/// Interactions API checks that itself.
pub(super) fn is_valid_output(format: Format, output: &str) -> bool {
    match format {
        Format::Anthropic | Format::OpenaiResponses if output.starts_with('[') => {
            items(output).all(|item| Object::read(item).is_some_and(|part| is_accepted(format, &part)))
        }
        Format::Anthropic | Format::OpenaiResponses => output.starts_with('"'),
        Format::Gemini => output.starts_with('{'),
        Format::AiSdk => {
            let types = ["text", "json", "error-text", "error-json", "execution-denied", "content"];
            output.starts_with('{') && types.contains(&&*kind(output))
        }
        Format::OpenaiChat | Format::Bedrock | Format::GeminiInteractions => true,
    }
}
