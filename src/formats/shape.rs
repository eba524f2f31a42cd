//! What a message may have in each format: its roles, its members, and its parts and their place.
//!
//! If only one vendor has a kind of part, it may have any members. So members that the vendor adds later are
//! accepted. If several vendors have the same kind, such as `text`, its members tell them apart.

use std::borrow::Cow;

use super::Format;
use super::json::{items, members};
use super::stored::{SentAs, Stored, is_call, kind, text_alone};
use crate::conversation::ERASED_PART;

/// A kind of part: its `type`, where `*` stands for any text, the member that it must have, and other members
/// that it may have. `None` allows any.
struct Kind(&'static str, &'static str, Option<&'static [&'static str]>);

/// The roles, members and parts of a format. Metadata and the token count belong to the server and are always
/// allowed.
struct Shape {
    roles: &'static [&'static str],
    members: &'static [&'static str],
    parts: &'static [Kind],
}

const CHAT: Shape = Shape {
    roles: &["system", "developer", "user", "assistant", "tool", "function"],
    members: &[
        "name",
        "tool_calls",
        "tool_call_id",
        "refusal",
        "audio",
        "annotations",
        "function_call",
        "parsed",
        // Members of other servers with the same API.
        "reasoning",
        "reasoning_content",
        "reasoning_details",
    ],
    parts: &[
        Kind("text", "text", Some(&[])),
        Kind("image_url", "image_url", None),
        Kind("input_audio", "input_audio", None),
        Kind("file", "file", None),
        Kind("refusal", "refusal", None),
        Kind("video_url", "video_url", None),
    ],
};

const RESPONSES: Shape = Shape {
    roles: &["system", "developer", "user", "assistant"],
    members: &["type", "id", "status", "phase"],
    parts: &[
        Kind("input_*", "type", None),
        Kind("output_text", "text", None),
        Kind("refusal", "refusal", None),
    ],
};

const ANTHROPIC: Shape = Shape {
    roles: &["system", "user", "assistant"],
    // Members of a whole response from the API.
    members: &[
        "id",
        "type",
        "model",
        "stop_reason",
        "stop_sequence",
        "stop_details",
        "usage",
        "container",
        "context_management",
    ],
    parts: &[
        Kind("text", "text", Some(&["cache_control", "citations", "parsed_output"])),
        Kind("image", "source", None),
        Kind("document", "source", None),
        Kind("search_result", "source", None),
        Kind("thinking", "thinking", None),
        Kind("redacted_thinking", "data", None),
        Kind("tool_use", "id", None),
        Kind("tool_result", "tool_use_id", None),
        Kind("server_tool_use", "id", None),
        Kind("mcp_tool_use", "id", None),
        Kind("*_tool_result", "tool_use_id", None),
        Kind("container_upload", "type", None),
        Kind("compaction", "type", None),
    ],
};

const GEMINI: Shape = Shape { roles: &["user", "model", "function", "system"], members: &[], parts: &[] };

const BEDROCK: Shape = Shape { roles: &["user", "assistant", "system"], members: &[], parts: &[] };

const UI_MESSAGE: Shape = Shape {
    roles: &["system", "user", "assistant", "data"],
    // All except `id` are from version 4 of the AI SDK.
    members: &[
        "id",
        "createdAt",
        "content",
        "annotations",
        "data",
        "experimental_attachments",
        "reasoning",
        "revisionId",
        "toolInvocations",
    ],
    parts: &[
        Kind("text", "text", Some(&["state", "providerMetadata"])),
        Kind("reasoning", "type", None),
        Kind("file", "type", None),
        Kind("source*", "type", None),
        Kind("step-start", "type", None),
        Kind("dynamic-tool", "toolCallId", None),
        Kind("tool-invocation", "toolInvocation", None),
        Kind("tool-*", "toolCallId", None),
        Kind(ERASED_PART, "type", None),
        Kind("data-*", "data", None),
        Kind("reasoning-file", "type", None),
        Kind("custom", "kind", None),
    ],
};

const MODEL_MESSAGE: Shape = Shape {
    roles: &["system", "user", "assistant", "tool"],
    members: &["providerOptions", "experimental_providerMetadata"],
    parts: &[
        Kind("text", "text", Some(&["providerOptions", "experimental_providerMetadata"])),
        Kind("image", "image", None),
        Kind("file", "data", None),
        Kind("reasoning", "text", None),
        Kind("reasoning-file", "data", None),
        Kind("redacted-reasoning", "data", None),
        Kind("tool-call", "toolCallId", None),
        Kind("tool-result", "toolCallId", None),
        Kind("tool-approval-*", "approvalId", None),
        Kind("custom", "kind", None),
    ],
};

/// Items of OpenAI Responses that [`is_item`] does not find by the end of their name.
const ITEMS: [&str; 10] = [
    "reasoning",
    "compaction",
    "compaction_trigger",
    "configuration_update",
    "item_reference",
    "mcp_approval_request",
    "mcp_approval_response",
    "mcp_list_tools",
    "program",
    "tool_search_output",
];

/// Whether this is the `type` of an item that is not a message.
pub(super) fn is_item(kind: &str) -> bool {
    kind.ends_with("_call") && kind != "tool_call" || kind.ends_with("_call_output") || ITEMS.contains(&kind)
}

/// The role of the message for an item.
pub(super) fn role_of_item(kind: &str) -> &'static str {
    if kind.ends_with("_output") || kind == "mcp_approval_response" { "tool" } else { "assistant" }
}

/// Where a format has the parts of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PartsLayout<'a> {
    /// The message is this item.
    Item(&'a str),
    Parts,
    BareParts,
    BareContent,
    /// In `content`, as a text.
    Text(&'a str),
    /// In `content`. From this index on, in `tool_calls`.
    Content(usize),
    /// Nowhere: other members say the same.
    Beside,
}

/// Why a message does not have a format.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Misfit<'a> {
    Role(Cow<'a, str>),
    Member(Cow<'a, str>),
    Missing(&'static str),
    Kind {
        field: &'static str,
        index: usize,
        kind: Cow<'a, str>,
    },
    PartMember {
        field: &'static str,
        index: usize,
        member: Cow<'a, str>,
    },
    /// Its parts have a `type`, which this format does not have.
    Typed(&'static str),
    Untyped,
}

impl Misfit<'_> {
    /// The reason as text. It begins with a member's name, so that it can follow the name of the message.
    pub(super) fn text(&self, format: Format) -> String {
        let format = format.name();
        match self {
            Misfit::Role(role) => format!(".role {role:?} is unknown to {format}"),
            Misfit::Member(name) => format!(".{name} is unknown to {format}"),
            Misfit::Missing(name) => format!(".{name} is required by {format}"),
            Misfit::Kind { field, index, kind } => {
                format!(".{field}[{index}] is unknown to {format}, with type {kind:?} and its members")
            }
            Misfit::PartMember { field, index, member } => {
                format!(".{field}[{index}].{member} is unknown to {format}")
            }
            Misfit::Typed(field) => format!(".{field}[0].type is unknown to {format}"),
            Misfit::Untyped => format!(".content[0].type is required by {format}"),
        }
    }
}

/// Checks whether a message has a format. Returns where that format has the parts.
pub(super) fn check<'a>(stored: &Stored<'a>, format: Format) -> Result<PartsLayout<'a>, Misfit<'a>> {
    use SentAs::{BareContent, BareParts, Beside, Content, Item};
    let shape = match format {
        Format::OpenaiChat => &CHAT,
        Format::OpenaiResponses => &RESPONSES,
        Format::Anthropic => &ANTHROPIC,
        Format::Gemini => &GEMINI,
        Format::Bedrock => &BEDROCK,
        Format::AiSdk if is_ui_message(stored) => &UI_MESSAGE,
        Format::AiSdk => &MODEL_MESSAGE,
    };
    match (format, stored.sent_as) {
        (Format::OpenaiResponses, Some(Item) | None) if is_item_alone(stored) => {
            return Ok(PartsLayout::Item(stored.parts[0]));
        }
        (Format::Gemini, Some(BareParts)) | (Format::Bedrock, Some(BareContent)) => {}
        (Format::Gemini | Format::Bedrock, None) if stored.parts.is_empty() => {}
        (Format::Gemini, _) => return Err(Misfit::Typed("parts")),
        (Format::Bedrock, _) => return Err(Misfit::Typed("content")),
        (_, Some(BareParts | BareContent)) => return Err(Misfit::Untyped),
        (_, None | Some(Content | Item | Beside)) => {}
    }
    if !shape.roles.contains(&&*stored.role) {
        return Err(Misfit::Role(stored.role.clone()));
    }
    for member in &stored.beside {
        // An empty `content` beside calls, or in place of them.
        let is_silent = member.name == "content"
            && match member.value {
                "null" => format == Format::OpenaiChat,
                list => format != Format::Gemini && list.starts_with('[') && items(list).next().is_none(),
            };
        if !is_silent && !shape.members.contains(&&*member.name) {
            return Err(Misfit::Member(member.name.clone()));
        }
    }
    match format {
        // Only whole responses have an `id` here, and they also have `"type": "message"`. Without that it is
        // a `UIMessage`.
        Format::OpenaiResponses | Format::Anthropic
            if stored.beside("id").is_some() && stored.beside("type") != Some(r#""message""#) =>
        {
            return Err(Misfit::Member("id".into()));
        }
        Format::OpenaiChat if stored.sent_as == Some(Beside) => return Ok(PartsLayout::Beside),
        Format::Gemini => return Ok(PartsLayout::BareParts),
        Format::Bedrock if !stored.parts.is_empty() => return Ok(PartsLayout::BareContent),
        Format::OpenaiChat if stored.role == "tool" && stored.beside("tool_call_id").is_none() => {
            return Err(Misfit::Missing("tool_call_id"));
        }
        _ => {}
    }
    let is_ui = format == Format::AiSdk && is_ui_message(stored);
    let calls = match format {
        Format::OpenaiChat => stored.parts.iter().rev().take_while(|part| is_call(part)).count(),
        _ => 0,
    };
    let content = &stored.parts[..stored.parts.len() - calls];
    if let ([part], None | Some(Item), false) = (content, stored.sent_as, is_ui)
        && let Some(text) = text_alone(part)
        && !(format == Format::AiSdk && stored.role == "tool")
    {
        return Ok(PartsLayout::Text(text));
    }
    let field = if is_ui { "parts" } else { "content" };
    for (index, part) in content.iter().enumerate() {
        check_part(part, shape.parts, field, index)?;
    }
    Ok(if is_ui { PartsLayout::Parts } else { PartsLayout::Content(content.len()) })
}

/// A message of the AI SDK with an `id` is a `UIMessage`. One without is a `ModelMessage`.
fn is_ui_message(stored: &Stored<'_>) -> bool {
    stored.sent_as.is_none() && stored.beside("id").is_some()
}

fn is_item_alone(stored: &Stored<'_>) -> bool {
    let [item] = stored.parts.as_slice() else { return false };
    let kind = kind(item);
    let is_item = if stored.sent_as.is_some() { kind != "text" } else { is_item(&kind) };
    is_item && stored.beside.is_empty() && stored.role == role_of_item(&kind)
}

fn check_part<'a>(
    part: &'a str,
    kinds: &[Kind],
    field: &'static str,
    index: usize,
) -> Result<(), Misfit<'a>> {
    let found = kind(part);
    let matches = |Kind(name, ..): &&Kind| match name.split_once('*') {
        Some((start, end)) => found.starts_with(start) && found.ends_with(end),
        None => found == *name,
    };
    let Some(Kind(_, needed, others)) = kinds.iter().find(matches) else {
        return Err(Misfit::Kind { field, index, kind: found });
    };
    let mut has_needed = false;
    for member in members(part) {
        let is_needed = member.name == *needed;
        has_needed |= is_needed;
        let is_known =
            is_needed || member.name == "type" || others.is_none_or(|others| others.contains(&&*member.name));
        if !is_known {
            return Err(Misfit::PartMember { field, index, member: member.name });
        }
    }
    // If the member is missing, it is another vendor's part with the same `type`.
    if has_needed { Ok(()) } else { Err(Misfit::Kind { field, index, kind: found }) }
}
