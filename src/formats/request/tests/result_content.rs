//! What the application's tool has put into a result: MCP's content, and the parts of other products.

use serde_json::{Value, json};

use super::rare::{said, user_message};
use super::sdk::stored;
use super::{Change, Target, changes, made, messages, shown, written};
use crate::Format;
use crate::family::Model;

const PNG: &str =
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNkYPhfDwAChwGA60e6kgAAAABJRU5ErkJggg==";
/// The formats whose results hold a list of parts.
const WITH_LISTS: [Format; 6] = [
    Format::OpenaiChat,
    Format::OpenaiResponses,
    Format::Anthropic,
    Format::GeminiInteractions,
    Format::Bedrock,
    Format::AiSdk,
];

/// A stored chat in which a tool has returned `content`.
fn round(format: Format, content: &Value) -> Vec<String> {
    let question = json!({"type": "user_input", "content": [{"type": "text", "text": "Well?"}]});
    let sent = match format {
        Format::OpenaiChat => json!([
            user_message(),
            {"role": "assistant", "tool_calls": [
                {"id": "c", "type": "function", "function": {"name": "see", "arguments": "{}"}}]},
            {"role": "tool", "tool_call_id": "c", "content": content},
        ]),
        Format::OpenaiResponses => json!([
            user_message(),
            {"type": "function_call", "call_id": "c", "name": "see", "arguments": "{}"},
            {"type": "function_call_output", "call_id": "c", "output": content},
        ]),
        Format::Anthropic => json!([
            user_message(),
            said("assistant", json!([{"type": "tool_use", "id": "c", "name": "see", "input": {}}])),
            said("user", json!([{"type": "tool_result", "tool_use_id": "c", "content": content}])),
        ]),
        Format::Gemini => json!([
            {"role": "user", "parts": [{"text": "Well?"}]},
            {"role": "model", "parts": [{"functionCall": {"name": "see", "args": {}}}]},
            {"role": "user", "parts": [{"functionResponse": {"name": "see", "response": content}}]},
        ]),
        Format::GeminiInteractions => json!([
            question,
            {"type": "function_call", "id": "c", "name": "see", "arguments": {}},
            {"type": "function_result", "call_id": "c", "name": "see", "result": content},
        ]),
        Format::Bedrock => json!([
            said("user", json!([{"text": "Well?"}])),
            said("assistant", json!([{"toolUse": {"toolUseId": "c", "name": "see", "input": {}}}])),
            said("user", json!([{"toolResult": {"toolUseId": "c", "content": content}}])),
        ]),
        Format::AiSdk => json!([
            user_message(),
            said(
                "assistant",
                json!([{"type": "tool-call", "toolCallId": "c", "toolName": "see", "input": {}}])
            ),
            said(
                "tool",
                json!([{"type": "tool-result", "toolCallId": "c", "toolName": "see",
                "output": {"type": "content", "value": content}}])
            ),
        ]),
    };
    sent.as_array().unwrap().iter().map(|message| stored(message, Some(format))).collect()
}

/// The request in each format for `content` that was stored in each format. None breaks a rule.
fn all_requests(content: &Value) -> impl Iterator<Item = (Format, String)> {
    WITH_LISTS.into_iter().flat_map(move |from| {
        let bodies = round(from, content);
        Format::ALL.map(|to| (to, made(&shown(&bodies), to, false).unwrap().to_string()))
    })
}

#[test]
fn the_content_of_an_mcp_server_is_translated() {
    let content = json!([
        {"type": "text", "text": "Two files.", "annotations": {"audience": ["assistant"]}},
        {"type": "image", "data": PNG, "mimeType": "image/png"},
        {"type": "resource", "resource": {"uri": "file:///a.txt", "text": "Ferry at noon."}},
        {"type": "resource", "resource": {"uri": "file:///b.pdf",
            "mimeType": "application/pdf", "blob": "JVBERi0x"}},
        {"type": "resource", "resource": {"uri": "file:///c.zip",
            "mimeType": "application/zip", "blob": "UEsDBAoA"}},
        {"type": "resource_link", "uri": "file:///d.csv", "name": "tides"},
    ]);
    for (format, request) in all_requests(&content) {
        let zip = if format == Format::AiSdk { "UEsDBAoA" } else { "[file: c.zip]" };
        for kept in ["Two files.", PNG, "Ferry at noon.", "JVBERi0x", zip, "file:///d.csv"] {
            assert!(request.contains(kept), "{kept}: {request}");
        }
        for foreign in [r#""type":"resource"#, "audience", r#""mimeType":"image/png","type""#] {
            assert!(!request.contains(foreign), "{foreign}: {request}");
        }
    }
}

#[test]
fn a_text_loses_the_unset_fields_of_mcps_python_sdk() {
    let content = json!([{"type": "text", "text": "Noon.", "annotations": null, "meta": null}]);
    let request = made(&shown(&round(Format::Anthropic, &content)), Format::Anthropic, false).unwrap();
    assert_eq!(messages(&request)[2]["content"][0]["content"], json!([{"type": "text", "text": "Noon."}]));
}

#[test]
fn any_other_part_of_a_result_is_json_text_without_its_binary_data() {
    let mesh = "aB3+".repeat(200);
    let chart = json!({"type": "chart", "text": "Sales", "peak": 41});
    for content in [json!([chart]), json!([chart, {"type": "model_3d", "mesh": mesh}])] {
        for (format, request) in all_requests(&content) {
            // The AI SDK has an output of its own for data.
            let is_data =
                format == Format::AiSdk && request.contains(&format!(r#""json","value":{content}"#));
            assert!(is_data || request.contains(r#"\"text\":\"Sales\",\"peak\":41"#), "{request}");
            assert_eq!(request.contains("[file omitted]"), content[1].is_object(), "{request}");
            assert!(!request.contains(&mesh), "{request}");
        }
    }
}

#[test]
fn a_row_with_the_type_of_a_file_is_data_in_a_tool_message_too() {
    let content = json!([{"type": "document", "title": "Tides", "content": "High at noon."}]);
    let bodies = round(Format::OpenaiChat, &content);
    for format in Format::ALL {
        let request = made(&shown(&bodies), format, false).unwrap().to_string();
        assert!(request.contains("High at noon."), "{request}");
    }
}

#[test]
fn data_that_a_provider_takes_only_as_text_becomes_text() {
    for (format, data) in [
        (Format::Anthropic, json!({"stock": 41})),
        (Format::Anthropic, json!([{"stock": 41}])),
        (Format::OpenaiResponses, json!({"stock": 41})),
        (Format::Gemini, json!([{"stock": 41}])),
    ] {
        let bodies = round(format, &data);
        let request = made(&shown(&bodies), format, false).unwrap().to_string();
        assert!(request.contains(r#"{\"stock\":41}"#), "{request}");
        assert_eq!(changes(&shown(&bodies), format), [(3, Change::ResultContent)]);
    }
}

#[test]
fn a_whole_mcp_result_with_a_picture_shows_the_picture() {
    let whole =
        json!({"content": [{"type": "image", "data": PNG, "mimeType": "image/png"}], "isError": false});
    let part = json!({"type": "dynamic-tool", "toolName": "see", "toolCallId": "c",
        "state": "output-available", "input": {}, "output": whole});
    let of_interface = [user_message(), json!({"id": "a", "role": "assistant", "parts": [part]})];
    let of_interface = of_interface.iter().map(|message| stored(message, None)).collect();
    for bodies in [round(Format::Anthropic, &whole), round(Format::Gemini, &whole), of_interface] {
        let request = made(&shown(&bodies), Format::Anthropic, false).unwrap();
        assert_eq!(messages(&request)[2]["content"][0]["content"][0]["source"]["data"], PNG, "{request}");
    }
}

#[test]
fn a_providers_own_parts_return_to_it_unchanged() {
    let novel = json!({"type": "novel", "text": "New.", "data": "aB3+".repeat(200)});
    let source = json!({"type": "novel", "file_id": "f"});
    let sent = [
        said("user", json!([novel, {"type": "image", "source": source}])),
        said(
            "assistant",
            json!([
                novel,
                {"type": "server_tool_use", "id": "s", "name": "novel", "input": {}},
                {"type": "novel_tool_result", "tool_use_id": "s", "content": [novel]},
                {"type": "tool_use", "id": "a", "name": "zoom", "input": {}, "toolset_name": "computer"},
                {"type": "tool_use", "id": "b", "name": "find_tools", "input": {}},
            ]),
        ),
        said(
            "user",
            json!([
                {"type": "tool_result", "tool_use_id": "a", "toolset_name": "computer", "content": [novel]},
                {"type": "tool_result", "tool_use_id": "b",
                    "content": [{"type": "tool_reference", "tool_name": "see"}]},
            ]),
        ),
    ];
    let bodies = sent.each_ref().map(|message| stored(message, Some(Format::Anthropic)));
    assert_eq!(messages(&written(&shown(&bodies), Format::Anthropic, false).unwrap()), sent);
    assert_eq!(changes(&shown(&bodies), Format::Anthropic), []);
}

#[test]
fn a_result_with_a_ref_is_text_for_gemini() {
    let schema = json!({"order": {"$ref": "#/$defs/Order"}});
    for format in [Format::Gemini, Format::GeminiInteractions] {
        let bodies = round(format, &schema);
        let request = made(&shown(&bodies), format, false).unwrap().to_string();
        assert!(request.contains(r#"{\"order\":{\"$ref\":"#), "{request}");
        assert_eq!(changes(&shown(&bodies), format), [(3, Change::ReferenceAsText)]);
    }
    for (name, expected) in [("a.png", vec![]), ("b.png", vec![(3, Change::ReferenceAsText)])] {
        let file = json!({"inlineData": {"mimeType": "image/png", "data": PNG, "displayName": "a.png"}});
        let result = json!({"name": "see", "response": {"chart": {"$ref": name}}, "parts": [file]});
        let mut bodies = round(Format::Gemini, &schema);
        bodies[2] = stored(&json!({"role": "user", "parts": [{"functionResponse": result}]}), None);
        assert_eq!(changes(&shown(&bodies), Format::Gemini), expected);
        assert!(made(&shown(&bodies), Format::Gemini, false).unwrap().to_string().contains(PNG));
    }
}

#[test]
fn gemini_2_gets_a_tools_picture_after_the_result() {
    let picture = json!({"type": "image", "mime_type": "image/png", "data": PNG});
    let bodies = round(Format::GeminiInteractions, &json!([picture]));
    for (model, expected) in [("gemini-2.5-flash", "user_input"), ("gemini-3.8-flash", "function_result")] {
        let model = Model::named(model);
        let target = Target { model, ..Format::GeminiInteractions.into() };
        let request = written(&shown(&bodies), target, false).unwrap();
        let with_picture = messages(&request).iter().filter(|step| step.to_string().contains(PNG));
        assert_eq!(Vec::from_iter(with_picture.map(|step| &step["type"])), [expected]);
    }
}
