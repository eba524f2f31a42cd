//! Rows and parts of other products that resemble those of a provider.

use serde_json::{Value, json};

use super::rare::{asked, bodies, said, user_message};
use super::sdk::stored;
use super::{Change, changes, made, messages, shown, written};
use crate::Format;

fn text() -> Value {
    json!({"type": "text", "text": "See."})
}

#[test]
fn a_part_without_the_providers_fields_is_not_copied() {
    for part in [
        json!({"type": "text", "text": {"value": "Hm.", "annotations": []}}),
        json!({"type": "thinking", "content": "Hm."}),
        json!({"type": "redacted_thinking"}),
        json!({"type": "thought", "content": "Hm."}),
        json!({"type": "reasoning", "reasoning": "Hm."}),
        json!({"type": "refusal", "reason": "No."}),
        json!({"type": "output_text", "value": "Hm."}),
        json!({"type": "custom", "data": {}}),
        json!({"type": "fallback", "html": "<p>"}),
        json!({"type": "program", "language": "c"}),
        json!({"type": "video_call", "room": 7}),
        json!({"type": "cachePoint"}),
        json!({"type": "search_result", "source": "web", "hits": []}),
    ] {
        // The unknown part must not become a provider's either.
        let chat = |content| [user_message(), said("assistant", content), user_message()];
        let sent = chat(json!([part, {"type": "chart"}, text()]));
        for format in Format::ALL {
            let expected = asked(&chat(json!([{"type": "chart"}, text()])), format);
            assert_eq!(asked(&sent, format), expected, "{part} in {format:?}");
            assert!(changes(&shown(&bodies(&sent)), format).iter().any(|(seq, _)| *seq == 2), "{part}");
        }
    }
}

#[test]
fn a_picture_of_another_product_is_translated() {
    let url = "data:image/png;base64,AA==";
    let picture = |part: Value| [said("user", json!([part, text()]))];
    for part in [
        json!({"type": "image", "image": {"url": url}}),
        json!({"type": "input_image", "image": url}),
        json!({"type": "image", "source": "upload", "url": url}),
        json!({"type": "file", "file": {"uri": url}}),
    ] {
        for format in Format::ALL {
            let expected = asked(&picture(json!({"type": "image", "url": url})), format);
            assert_eq!(asked(&picture(part.clone()), format), expected, "{part} in {format:?}");
        }
    }
}

#[test]
fn media_that_only_an_id_refers_to_are_copied() {
    for (format, mut part) in [
        (Format::OpenaiResponses, json!({"type": "input_audio", "file_id": "f"})),
        (Format::OpenaiChat, json!({"type": "image_url", "image_url": null, "uuid": "u"})),
        (Format::OpenaiChat, json!({"type": "input_audio", "input_audio": null, "uuid": "u"})),
    ] {
        let sent = said("user", json!([part]));
        let request = written(&shown(&[stored(&sent, Some(format))]), format, false).unwrap();
        // No request has the unset fields of a part.
        part.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        assert_eq!(messages(&request), [said("user", json!([part]))]);
    }
}

#[test]
fn a_row_that_was_stored_as_an_item_is_not_sent_as_one() {
    for row in [
        json!({"id": "1", "type": "human", "body": "Hi."}),
        json!({"lc": 1, "type": "constructor", "id": ["HumanMessage"], "kwargs": {"content": "Hi."}}),
    ] {
        let old = format!(r#""role":"assistant","parts":[{row}],"metadata":{{}},"sent_as":"item""#);
        let bodies = [old, stored(&user_message(), None)];
        let request = made(&shown(&bodies), Format::OpenaiResponses, false).unwrap();
        assert_eq!(messages(&request), [user_message()]);
    }
}

#[test]
fn a_part_of_a_ui_message_whose_name_ends_with_call_is_no_item() {
    let request = |name: &str, format: Format| {
        let tool = json!({
            "type": format!("tool-{name}"),
            "toolCallId": "c",
            "state": "output-available",
            "input": {},
            "output": "Done.",
        });
        let data = json!({"type": format!("data-{name}"), "data": {}});
        let reply = json!({"id": "a", "role": "assistant", "parts": [tool, data, text()]});
        json!(asked(&[user_message(), reply, user_message()], format).unwrap()).to_string()
    };
    for format in Format::ALL {
        let expected = request("book", format).replace("book", "book_call");
        assert_eq!(request("book_call", format), expected, "{format:?}");
    }
}

/// `model_dump()` of LangChain's messages.
#[test]
fn messages_whose_type_names_the_speaker_keep_their_roles() {
    let call = json!({"name": "stock", "args": {"item": "M8"}, "id": "call_1", "type": "tool_call"});
    let dumped = [
        json!({"type": "human", "content": "Well?", "additional_kwargs": {}, "id": null}),
        json!({"type": "ai", "content": "", "tool_calls": [call], "invalid_tool_calls": []}),
        json!({"type": "tool", "content": "41", "tool_call_id": "call_1", "status": "success"}),
    ];
    for format in Format::ALL {
        let request = json!(asked(&dumped, format).unwrap()).to_string();
        assert!(["Well?", "M8", "41"].iter().all(|said| request.contains(said)), "{request}");
        assert!(!request.contains("human"), "{request}");
    }
    let roles = asked(&dumped, Format::OpenaiChat).unwrap().into_iter().map(|it| it["role"].clone());
    assert_eq!(Vec::from_iter(roles), ["user", "assistant", "tool"]);
}

/// Letta's messages have `type`, `id` and `model`, like Anthropic's responses.
#[test]
fn the_parts_of_lettas_messages_are_not_taken_for_anthropics() {
    let of_letta = |role: &str, part: Value| {
        let content = [part, text()];
        json!({"type": "message", "id": "m", "role": role, "content": content, "model": "m", "agent_id": "a"})
    };
    let source = |kind: &str| json!({"type": kind, "media_type": "image/png", "data": "AA=="});
    let sent = [
        of_letta("user", json!({"type": "image", "source": source("letta")})),
        of_letta("assistant", json!({"type": "reasoning", "is_native": true, "reasoning": "Hm."})),
        user_message(),
        of_letta("assistant", json!({"type": "summarized_reasoning", "id": "rs_1", "summary": []})),
        user_message(),
    ];
    let picture = said("user", json!([{"type": "image", "source": source("base64")}, text()]));
    let reply = said("assistant", json!([text()]));
    let expected = [picture, reply.clone(), user_message(), reply, user_message()];
    assert_eq!(asked(&sent, Format::Anthropic).unwrap(), expected);
    let noted = changes(&shown(&bodies(&sent)), Format::Anthropic);
    assert_eq!(noted, [(1, Change::UnnamedField), (2, Change::ForeignReasoning), (4, Change::ForeignPart)]);
}

#[test]
fn the_empty_arguments_of_php_and_go_are_an_empty_object() {
    let chat = |arguments: &str| {
        let call =
            json!({"id": "c", "type": "function", "function": {"name": "clock", "arguments": arguments}});
        let result = json!({"role": "tool", "tool_call_id": "c", "content": "Noon"});
        [user_message(), json!({"role": "assistant", "tool_calls": [call]}), result]
    };
    for format in Format::ALL {
        assert_eq!(asked(&chat("[]"), format), asked(&chat("{}"), format));
        assert_eq!(asked(&chat("null"), format), asked(&chat("{}"), format));
    }
    let call = json!({"type": "tool_use", "id": "c", "name": "clock", "input": []});
    let request =
        asked(&[user_message(), said("assistant", json!([call])), user_message()], Format::Anthropic);
    assert_eq!(request.unwrap()[1]["content"][0]["input"], json!({}));
}
