//! The placeholder that replaces a redacted message.
//!
//! It keeps the message's role, number of parts, ID and date, and the IDs of its tool calls, so that calls
//! and results still pair up.
//!
//! | Original part | Placeholder |
//! | --- | --- |
//! | a result that a client has delivered | a result with the content `erased` |
//! | anything else | `{"type":"data-redacted"}`, which no model is shown |

use bytes::Bytes;

use crate::json::get_field;
use crate::stored::{Stored, kind};
use fastpaca_conversation::{
    Hints, MessageMeta, NewMessage, PartFacts, PartMeta, REDACTED_PART, RoleKind, Speaker, ToolRef,
    inspect_part, names_of_call,
};

/// The last field of a placeholder, as it is stored.
const MARKER: &str = r#","erased":true"#;
/// The content of a redacted result.
const REDACTED_CONTENT: &str = r#""erased""#;
/// Fields in which a message, or its metadata, names the call that it belongs to.
const CALL_IDS: [&str; 4] = ["tool_call_id", "toolCallId", "tool_use_id", "call_id"];

/// Whether a stored message is the placeholder of a redacted one.
pub fn is_redacted(body: &[u8]) -> bool {
    body.ends_with(MARKER.as_bytes())
}

/// Makes the placeholder for a stored message. Its tokens are not counted: the log keeps the counts of the
/// original. `None` if `body` is not a stored message.
pub fn placeholder(body: &str) -> Option<NewMessage> {
    let stored = Stored::read(body)?;
    let tools = stored.parts.iter().map(|part| inspect_part(part).map_or(ToolRef::None, |facts| facts.tool));
    let tools: Vec<ToolRef> = tools.collect();
    // In a `tool` message without result parts, all parts together are the result of the call that the
    // message names.
    let speaker = Speaker::of(stored.role.as_bytes());
    let is_result = speaker == Some(Speaker::Tool)
        && tools.iter().all(|tool| *tool == ToolRef::None)
        && !stored.parts.iter().any(|part| kind(part) == "tool-approval-response");
    let speaks = !matches!(speaker, Some(Speaker::Tool | Speaker::User));
    let parts = stored.parts.iter().zip(tools).map(|(part, tool)| match tool {
        ToolRef::None if is_result => format!(r#"{{"type":"text","text":{REDACTED_CONTENT}}}"#),
        // The provider ran this tool. The placeholder of the call is hidden from models, so hide the result
        // too.
        ToolRef::Result(_) if speaks => redacted_part(part, ToolRef::None),
        tool => redacted_part(part, tool),
    });
    let parts: Vec<String> = parts.collect();
    let call_id = CALL_IDS.iter().find_map(|name| id(stored.extra_field(name)?));
    let call_id = call_id.or_else(|| CALL_IDS.iter().find_map(|name| id(get_field(stored.metadata, name)?)));
    let extra_fields = [
        ("tool_call_id", call_id.filter(|_| is_result)),
        ("name", stored.extra_field("name").and_then(id).filter(|_| is_result)),
        ("id", stored.extra_field("id").and_then(id)),
        ("created_at", stored.created_at),
    ];
    let extra_fields: String = extra_fields
        .into_iter()
        .filter_map(|(name, value)| Some(format!(r#","{name}":{}"#, value?)))
        .chain([MARKER.to_owned()])
        .collect();
    let facts: Result<Vec<PartFacts>, _> = parts.iter().map(|part| inspect_part(part)).collect();
    let mut facts = facts.ok()?;
    PartFacts::link_to_call(&mut facts, &stored.role, call_id, "{}");
    let uncounted =
        |PartFacts { kind, tool, .. }: PartFacts| PartMeta { kind, tokens: 0, marker_tokens: 0, tool };
    let role = stored.role_json;
    let body = format!(r#""role":{role},"parts":[{}],"metadata":{{}}{extra_fields}"#, parts.join(","));
    Some(NewMessage {
        body: Bytes::from(body),
        token_count: 0,
        role: RoleKind::of(&stored.role),
        parts: facts.into_iter().map(uncounted).collect(),
        hints: Hints::NONE,
    })
}

/// Makes the placeholder for a message whose body is lost. The log knows only its number of parts, and
/// whether the system or a user sent it. Any other message becomes the assistant's.
pub fn placeholder_for_lost(meta: &MessageMeta) -> Option<NewMessage> {
    let role = match meta.role {
        RoleKind::System => "system",
        RoleKind::User => "user",
        RoleKind::Other => "assistant",
    };
    let parts = vec![format!(r#"{{"type":"{REDACTED_PART}"}}"#); meta.parts.listed().map_or(1, <[_]>::len)];
    placeholder(&format!(r#""role":"{role}","parts":[{}],"metadata":{{}}"#, parts.join(",")))
}

/// Returns the JSON value if it can be an ID: a string or a number.
fn id(json: &str) -> Option<&str> {
    json.starts_with(|first: char| first == '"' || first.is_ascii_digit()).then_some(json)
}

/// The placeholder for a part.
fn redacted_part(part: &str, tool: ToolRef) -> String {
    let json = |text: Option<String>| serde_json::Value::from(text).to_string();
    match (tool, names_of_call(part)) {
        (ToolRef::None, _) => format!(r#"{{"type":"{REDACTED_PART}"}}"#),
        (ToolRef::Call(_), (id, _)) => format!(r#"{{"type":"{REDACTED_PART}","toolCallId":{}}}"#, json(id)),
        (ToolRef::Exchange(_), (id, _)) => {
            format!(r#"{{"type":"{REDACTED_PART}","toolCallId":{},"state":"output-available"}}"#, json(id))
        }
        (ToolRef::Result(_), (None, Some(name))) => {
            // Without an ID, the tool's name pairs the result with its call.
            format!(r#"{{"type":"tool_result","name":{},"content":{REDACTED_CONTENT}}}"#, json(Some(name)))
        }
        (ToolRef::Result(_), (None, None)) => {
            format!(r#"{{"type":"tool_result","content":{REDACTED_CONTENT}}}"#)
        }
        (ToolRef::Result(_), (id, _)) => {
            format!(r#"{{"type":"tool_result","tool_use_id":{},"content":{REDACTED_CONTENT}}}"#, json(id))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Format;
    use crate::stored::original::Original;

    fn redacted(body: &str) -> String {
        let placeholder = placeholder(body).expect("a stored message");
        assert!(is_redacted(&placeholder.body) && !is_redacted(body.as_bytes()));
        assert_eq!(placeholder.parts.len(), Stored::read(body).expect("the same").parts.len());
        let text = std::str::from_utf8(&placeholder.body).expect("text").to_owned();
        assert_eq!(super::placeholder(&text), Some(placeholder), "redacting again changes nothing");
        text
    }

    #[test]
    fn only_ids_role_and_date_stay() {
        for (body, expected) in [
            (
                r#""role":"user","parts":[{"type":"text","text":"X1234567"}],"metadata":{"by":"Jane"},"name":"Jane""#,
                r#""role":"user","parts":[{"type":"data-erased"}],"metadata":{},"erased":true"#,
            ),
            (
                r#""role":"assistant","parts":[{"type":"text","text":"I look."},{"type":"tool_use","id":"a","name":"see","input":{"who":"Jane"}}],"metadata":{},"sent_as":"content""#,
                r#""role":"assistant","parts":[{"type":"data-erased"},{"type":"data-erased","toolCallId":"a"}],"metadata":{},"erased":true"#,
            ),
            (
                r#""role":"user","parts":[{"type":"tool_result","tool_use_id":"a","content":"Jane"},{"type":"text","text":"And?"}],"metadata":{}"#,
                r#""role":"user","parts":[{"type":"tool_result","tool_use_id":"a","content":"erased"},{"type":"data-erased"}],"metadata":{},"erased":true"#,
            ),
            (
                r#""role":"assistant","parts":[{"type":"web_search_tool_result","tool_use_id":"s","content":[]}],"metadata":{}"#,
                r#""role":"assistant","parts":[{"type":"data-erased"}],"metadata":{},"erased":true"#,
            ),
            (
                r#""role":"tool","parts":[{"type":"text","text":"Jane"}],"metadata":{"tool_call_id":"a","x":1},"created_at":7"#,
                r#""role":"tool","parts":[{"type":"text","text":"erased"}],"metadata":{},"tool_call_id":"a","created_at":7,"erased":true"#,
            ),
            (
                r#""role":"assistant","parts":[{"type":"tool-see","toolCallId":"u","input":"Jane","output":1}],"metadata":{},"id":"m1""#,
                r#""role":"assistant","parts":[{"type":"data-erased","toolCallId":"u","state":"output-available"}],"metadata":{},"id":"m1","erased":true"#,
            ),
            (
                r#""role":"user","parts":[{"type":"functionResponse","functionResponse":{"name":"see","response":{}}}],"metadata":{},"sent_as":"bare_parts""#,
                r#""role":"user","parts":[{"type":"tool_result","name":"see","content":"erased"}],"metadata":{},"erased":true"#,
            ),
        ] {
            assert_eq!(redacted(body), expected);
        }
        assert_eq!(placeholder(r#""role":"user""#), None);
    }

    /// A client that sends the history directly to a provider needs a result for each call. A page in a
    /// browser needs the message's ID.
    #[test]
    fn results_and_messages_of_pages_keep_their_format() {
        let result = redacted(
            r#""role":"tool","parts":[{"type":"text","text":"41"}],"metadata":{},"tool_call_id":"a""#,
        );
        let message =
            redacted(r#""role":"user","parts":[{"type":"text","text":"41"}],"metadata":{},"id":"m1""#);
        for (body, format, expected) in [
            (&result, Format::OpenaiChat, r#"{"role":"tool","content":"erased","tool_call_id":"a"}"#),
            (&message, Format::AiSdk, r#"{"role":"user","parts":[{"type":"data-erased"}],"id":"m1"}"#),
        ] {
            let original = Original::of(body, format).expect("of this format");
            assert_eq!((&*original.message, original.is_redacted), (expected, true));
        }
    }
}
