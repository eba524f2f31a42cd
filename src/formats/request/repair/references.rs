//! Sends a result with the key `$ref` to Gemini as text. In an object, Gemini reads that key as the name of
//! an attached file, and rejects the request if there is none. JSON Schemas and OpenAPI documents have such
//! keys.

use std::collections::BTreeSet;

use super::super::block::{Block, MessagePart, Output, Served};
use crate::json::fields::{is_spelling, json_as_text};
use crate::json::{get_field, strings};

const KEY: &str = "\"$ref\"";
/// In the result of a remote MCP tool, the field with all of it as text. The other fields repeat that.
const WHOLE_MCP_RESULT: &str = "call_tool_result_json";

/// Returns whether the part has changed.
pub(super) fn quote(piece: &mut MessagePart<'_>) -> bool {
    match &mut piece.block {
        Block::ToolResult(result) => match result.output {
            Output::Json(json) if json.contains(KEY) => {
                result.output = Output::Text(json_as_text(json).into());
                result.is_edited = true;
            }
            // The writer turns the response of an edited result into text, and puts its files after it.
            Output::Pieces(_) if piece.is_native && names_a_missing_file(&piece.raw) => {
                result.is_edited = true
            }
            _ => return false,
        },
        Block::Served(Served::ToolResult(_)) => {
            let result = piece.raw.contains(KEY).then(|| get_field(&piece.raw, "result")).flatten();
            let Some(result) = result.filter(|result| result.starts_with('{') && result.contains(KEY)) else {
                return false;
            };
            let quoted = match get_field(result, WHOLE_MCP_RESULT) {
                Some(whole) => format!(r#"{{"{WHOLE_MCP_RESULT}":{whole}}}"#),
                None => json_as_text(result),
            };
            piece.set(&["result"], Some(&quoted));
        }
        _ => return false,
    }
    true
}

fn names_a_missing_file(result: &str) -> bool {
    let values = |field: &'static str| {
        strings(result).filter(move |(name, _)| is_spelling(name, field)).map(|(_, value)| value)
    };
    result.contains(KEY) && {
        let attached = BTreeSet::from_iter(values("displayName"));
        values("$ref").any(|name| !attached.contains(name))
    }
}
