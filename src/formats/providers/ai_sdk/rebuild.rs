//! Turns a stored `UIMessage` back into chunks, for a reply that continues it. A client that resumes the
//! reply starts with an empty message.

use super::async_tools::{LATE, RUNNING};
use super::stream::{APPROVAL_REQUEST, APPROVAL_RESPONSE, TOOL_FIELDS, WHOLE_PARTS};
use crate::Format;
use crate::json::fields::{inner, literal};
use crate::json::{fields_of, get_field, items};
use crate::reply::draft::{PartialJson, field, kind};
use crate::reply::report::is_report;
use crate::stored::original::Original;

/// The chunks that add up to a stored message. `None` unless it is a `UIMessage` of the assistant that was
/// not redacted, and whose parts all have a chunk.
pub fn rebuilding_chunks(body: &str) -> Option<Vec<String>> {
    chunks_of(&continued_message(body)?)
}

/// The stored message from which a continuing reply starts. The new reply has its own ending, so the metadata
/// about the earlier ending (`interrupted` and the report) is removed.
pub(crate) fn continued_message(body: &str) -> Option<String> {
    let original = Original::of(body, Format::AiSdk).filter(|original| !original.is_redacted)?;
    let mut message = PartialJson::of(&original.message);
    let metadata = fields_of(field(&original.message, &["metadata"]).unwrap_or_default());
    for field in metadata.filter(|field| field.name == "interrupted" || is_report(field)) {
        message.at("metadata").remove(&field.name);
    }
    if let Some(date) = original.created_at {
        message.set("created_at", date);
    }
    Some(message.to_string())
}

pub(super) fn chunks_of(message: &str) -> Option<Vec<String>> {
    field(message, &["role"]).filter(|role| *role == r#""assistant""#)?;
    let mut start = chunk("start", message, &[("messageId", "id"), ("messageMetadata", "metadata")]);
    if !start.has("messageMetadata") {
        start.remove("messageMetadata");
    }
    let mut chunks = vec![start];
    let finish = |step| chunk("finish-step", step, &[(RUNNING, RUNNING), (LATE, LATE)]);
    let mut step = None;
    for (part, position) in items(field(message, &["parts"])?).zip(0..) {
        match &*kind(part) {
            "step-start" => {
                chunks.extend(step.replace(part).map(finish));
                chunks.push(chunk("start-step", part, &[]));
            }
            words @ ("text" | "reasoning") => {
                let id = field(part, &["id"])
                    .map_or_else(|| PartialJson::Json(format!("\"part-{position}\"")), PartialJson::of);
                for (event, fields) in [
                    ("start", &[("providerMetadata", "providerMetadata")][..]),
                    ("delta", &[("delta", "text")]),
                    ("end", &[("citations", "citations")]),
                ] {
                    chunks.push(chunk(&format!("{words}-{event}"), part, fields).with("id", id.clone()));
                }
            }
            tool if tool == "dynamic-tool" || tool.starts_with("tool-") => add_tool(&mut chunks, tool, part)?,
            whole if whole.starts_with("data-") || WHOLE_PARTS.contains(&whole) => {
                chunks.push(PartialJson::of(part))
            }
            _ => return None,
        }
    }
    chunks.push(finish(step.unwrap_or_default()));
    Some(chunks.iter().map(PartialJson::to_string).collect())
}

/// Builds a chunk from fields of `from`. Each pair in `fields` is a name in the chunk and the name in `from`.
fn chunk(kind: &str, from: &str, fields: &[(&str, &str)]) -> PartialJson {
    let given = fields.iter().filter_map(|(name, source)| Some((name, field(from, &[source])?)));
    given.fold(PartialJson::wrapping("type", PartialJson::Json(literal(kind))), |chunk, (name, json)| {
        chunk.with(name, PartialJson::of(json))
    })
}

fn add_tool(chunks: &mut Vec<PartialJson>, kind: &str, part: &str) -> Option<()> {
    const ID: (&str, &str) = ("toolCallId", "toolCallId");
    const ERROR: (&str, &str) = ("errorText", "errorText");
    const OF_CALL: (&str, &str) = ("providerMetadata", "callProviderMetadata");
    const OF_RESULT: (&str, &str) = ("providerMetadata", "resultProviderMetadata");
    let about_input = |event, fields: &[(&str, &str)]| {
        let mut chunk = chunk(event, part, fields);
        chunk.copy(part, &TOOL_FIELDS);
        match kind.strip_prefix("tool-") {
            Some(name) => chunk.set("toolName", &literal(name)),
            None => {
                chunk.copy(part, &["toolName"]);
                chunk.set("dynamic", "true");
            }
        }
        chunk
    };
    let state = inner(field(part, &["state"])?);
    let input = get_field(part, "input");
    chunks.push(about_input("tool-input-start", &[OF_CALL]));
    if state == "input-available" {
        chunks.push(
            about_input("tool-input-available", &[]).with("input", PartialJson::of(input.unwrap_or("{}"))),
        );
    } else if let Some(input) = input {
        // Send the input as a delta, since `tool-input-available` would make a browser run its own tools
        // again.
        chunks.push(
            chunk("tool-input-delta", part, &[ID]).with("inputTextDelta", PartialJson::Json(literal(input))),
        );
    }
    if let Some(approval) = field(part, &["approval"]) {
        let mut request = chunk("tool-approval-request", approval, APPROVAL_REQUEST);
        let response = chunk("tool-approval-response", approval, APPROVAL_RESPONSE);
        request.copy(part, &["toolCallId"]);
        chunks.push(request);
        chunks.extend(field(approval, &["approved"]).map(|_| response));
    }
    chunks.extend(match state {
        "output-available" => {
            let output = PartialJson::of(get_field(part, "output").unwrap_or("null"));
            let fields = [ID, OF_RESULT, ("preliminary", "preliminary")];
            Some(chunk("tool-output-available", part, &fields).with("output", output))
        }
        "output-error" if field(part, &["rawInput"]).is_some() => {
            Some(about_input("tool-input-error", &[ERROR, OF_RESULT, ("input", "rawInput")]))
        }
        "output-error" => Some(chunk("tool-output-error", part, &[ID, ERROR, OF_RESULT])),
        "output-denied" => Some(chunk("tool-output-denied", part, &[ID])),
        _ => None,
    });
    Some(())
}
