use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use fastpaca_conversation::Shortened;

fn body(parts: &Value) -> String {
    format!(r#""role":"user","parts":{parts},"metadata":{{}}"#)
}

fn parts(body: &str) -> Value {
    serde_json::from_str::<Value>(&format!("{{{body}}}")).unwrap()["parts"].take()
}

fn base64() -> String {
    "iVBORw0KGgo/+1aZ".repeat(100)
}

#[test]
fn a_file_becomes_a_text_of_the_same_provider() {
    let data = base64();
    let url = format!("data:image/png;base64,{}", base64());
    let text = |text: &str| json!({"type": "text", "text": text});
    let source = json!({"type": "base64", "media_type": "application/pdf", "data": data});
    let cached = json!({"type": "ephemeral"});
    for (part, expected) in [
        (json!({"type": "image_url", "image_url": {"url": url}}), text("[image omitted]")),
        (json!({"type": "input_audio", "input_audio": {"data": data}}), text("[audio omitted]")),
        (
            json!({"type": "file", "file": {"filename": "a.pdf", "file_data": data}}),
            text("[file omitted: a.pdf]"),
        ),
        (json!({"type": "file", "mediaType": "image/png", "url": url}), text("[image omitted]")),
        (
            json!({"type": "guardContent", "guardContent": {"image": {"source": {"bytes": data}}}}),
            text("[image omitted]"),
        ),
        (json!({"type": "image_generation_call", "id": "ig_1", "result": data}), text("[image omitted]")),
        (
            json!({"type": "inlineData", "inlineData": {"mimeType": "video/mp4", "data": data}}),
            text("[video omitted]"),
        ),
        (
            json!({"type": "image", "image": {"format": "png", "source": {"bytes": data}}}),
            text("[image omitted]"),
        ),
        (
            json!({"type": "input_image", "image_url": url}),
            json!({"type": "input_text", "text": "[image omitted]"}),
        ),
        (
            json!({"type": "document", "source": source, "cache_control": cached}),
            json!({"type": "text", "text": "[file omitted]", "cache_control": cached}),
        ),
        (json!({"type": "hologram", "blob": data}), json!({"type": "hologram", "blob": "[file omitted]"})),
    ] {
        let (reduced, files) = without_media(&body(&json!([text("See:"), part]))).unwrap();
        assert_eq!((parts(&reduced), files), (json!([text("See:"), expected]), 1));
    }
}

#[test]
fn a_result_stays_valid_without_its_files() {
    let data = base64();
    let url = format!("data:image/png;base64,{}", base64());
    let image = json!({"type": "image", "source": {"type": "base64", "data": data}});
    let inline = json!({"inlineData": {"mimeType": "image/png", "data": data, "displayName": "a"}});
    let clip = json!({"frames": [{"image_url": url}]});
    let fetched = json!({"content": {"type": "document", "source": {"type": "base64", "data": data}}});
    for (part, at, expected) in [
        (
            json!({"type": "tool_result", "content": [image]}),
            "/content/0",
            json!({"type": "text", "text": "[image omitted]"}),
        ),
        (
            json!({"type": "toolResult", "toolResult": {"content": [{"image": {"source": {"bytes": data}}}]}}),
            "/toolResult/content/0",
            json!({"text": "[image omitted]"}),
        ),
        (
            json!({"type": "functionResponse", "functionResponse": {"parts": [inline]}}),
            "/functionResponse/parts/0/inlineData",
            json!({"mimeType": "text/plain", "data": "W2ltYWdlIG9taXR0ZWQ6IGFd", "displayName": "a"}),
        ),
        (
            json!({"type": "web_fetch_tool_result", "content": fetched}),
            "/content/content/source",
            json!({"type": "text", "media_type": "text/plain", "data": "[file omitted]"}),
        ),
        (
            json!({"type": "video_read_call_output", "call_id": "a", "output": clip}),
            "/output",
            json!("[video omitted]"),
        ),
        (
            json!({"type": "code_interpreter_call", "outputs": [{"type": "image", "url": url}]}),
            "/outputs/0",
            json!({"type": "logs", "logs": "[image omitted]"}),
        ),
        (json!({"type": "tool-read_file", "output": {"png": data}}), "/output/png", json!("[file omitted]")),
    ] {
        let (reduced, _) = without_media(&body(&json!([part]))).unwrap();
        assert_eq!(parts(&reduced)[0].pointer(at), Some(&expected), "{reduced}");
    }
    let output = json!({"type": "computer_screenshot", "image_url": url});
    let (reduced, _) =
        without_media(&body(&json!([{"type": "computer_call_output", "output": output}]))).unwrap();
    assert!(reduced.len() < 300 && reduced.contains("data:image/png;base64,iVBOR"), "{reduced}");
}

#[test]
fn an_item_is_no_file_because_its_type_names_one() {
    let kept = json!([
        {"type": "video_read_call", "call_id": "a", "video_id": "v"},
        {"type": "video_metadata_call_output", "call_id": "a", "output": {"duration_seconds": 9}},
        {"type": "output_text", "text": "Yes.", "annotations": [{"type": "file_citation", "file_id": "f"}]},
        {"type": "additional_tools", "tools": [{"type": "image_generation"}]},
        {"type": "guardContent", "guardContent": {"text": {"text": "Well?"}}},
    ]);
    assert_eq!(media::without_files(&body(&kept)), None);
}

#[test]
fn text_links_and_encrypted_content_are_not_media() {
    let data = base64();
    let kept = json!([
        {"type": "text", "text": data},
        {"type": "image_url", "image_url": {"url": format!("https://example.org/{data}.png")}},
        {"type": "thinking", "thinking": "", "signature": data},
        {"type": "redacted_thinking", "data": data},
        {"type": "reasoning", "encrypted_content": data},
        {"type": "functionCall", "functionCall": {}, "thoughtSignature": data},
        {"type": "tool_result", "content": "Order1\n".repeat(200)},
    ]);
    assert_eq!(without_media(&body(&kept)), None);
}

#[test]
fn a_signature_that_holds_a_generated_image_is_media() {
    let signed = |signature: &str| json!([{"type": "text", "text": "Here.", "thoughtSignature": signature}]);
    let (reduced, _) = without_media(&body(&signed(&base64().repeat(200)))).unwrap();
    assert_eq!(parts(&reduced), signed("skip_thought_signature_validator"));
}

fn shorten(part: &Value, tokens: u32, whole: u32) -> Value {
    let result = Shortened { seq: 1, part: 0, tokens, whole };
    parts(&with_shortened(&body(&json!([part])), &[result], false))[0].take()
}

#[test]
fn a_long_text_keeps_its_ends_and_its_position() {
    let log = format!("first {} last", "é\n".repeat(10_000));
    let content = json!([{"type": "text", "text": log}]);
    for (part, at) in [
        (json!({"type": "text", "text": log}), "/text"),
        (json!({"type": "tool_result", "tool_use_id": "a", "content": content}), "/content/0/text"),
        (json!({"type": "function_call_output", "call_id": "a", "output": log}), "/output"),
        (json!({"type": "tool-result", "output": {"type": "text", "value": log}}), "/output/value"),
        (
            json!({"type": "tool-read", "input": {"path": "a"}, "output": {"log": log, "ok": true}}),
            "/output/log",
        ),
        (json!({"type": "tool-write", "input": {"text": log}, "output": "ok"}), "/input/text"),
        (
            json!({"type": "toolResult", "toolResult": {"content": [{"text": log}]}}),
            "/toolResult/content/0/text",
        ),
        (
            json!({"type": "functionResponse", "functionResponse": {"response": {"log": log}}}),
            "/functionResponse/response/log",
        ),
    ] {
        let mut short = shorten(&part, 1_040, 10_000);
        let text = std::mem::replace(short.pointer_mut(at).unwrap(), json!(log));
        assert_eq!(short, part, "nothing else changes");
        let (head, rest) = text.as_str().unwrap().split_once("\n[... ").unwrap();
        let (omitted, tail) = rest.split_once(" characters omitted ...]\n").unwrap();
        assert!(
            log.starts_with(head)
                && log.ends_with(tail)
                && (2_900..=3_010).contains(&(head.len() + tail.len()))
        );
        let kept = head.chars().count() + tail.chars().count();
        assert_eq!(omitted.parse(), Ok(log.chars().count() - kept));
    }
}

#[test]
fn many_small_values_become_a_text_in_the_shape_of_the_provider() {
    let rows = json!({"rows": (0..5_000).collect::<Vec<_>>()});
    let commands = vec![json!({"stdout": "ok", "stderr": "", "outcome": {"type": "timeout"}}); 500];
    let reports = vec![json!({"type": "output_text", "text": "Done."}); 500];
    for (part, at) in [
        (json!({"type": "tool_result", "content": rows}), "/content"),
        (json!({"type": "tool-result", "output": {"type": "json", "value": rows}}), "/output/value"),
        (
            json!({"type": "toolResult", "toolResult": {"content": [{"json": rows}]}}),
            "/toolResult/content/0/text",
        ),
        (
            json!({"type": "functionResponse", "functionResponse": {"response": rows}}),
            "/functionResponse/response/output",
        ),
        (json!({"type": "shell_call_output", "output": commands}), "/output/0/stdout"),
        (json!({"type": "multi_agent_call_output", "output": reports}), "/output/0/text"),
    ] {
        let short = shorten(&part, 140, 10_000);
        let text = short.pointer(at).and_then(Value::as_str).unwrap();
        assert!(text.len() < 350 && text.contains("characters omitted"), "{short}");
    }
}

#[test]
fn a_patch_and_a_command_keep_their_shape() {
    let long = "line\n".repeat(5_000);
    let operation = json!({"type": "create_file", "path": "a.txt", "diff": long});
    for (mut part, at) in [
        (json!({"type": "apply_patch_call", "operation": operation}), "/operation/diff"),
        (json!({"type": "shell_call", "action": {"commands": ["ls", long]}}), "/action/commands/1"),
    ] {
        let short = shorten(&part, 140, 10_000);
        let text = short.pointer(at).and_then(Value::as_str).unwrap();
        assert!(text.len() < 350 && text.contains("characters omitted"), "{short}");
        *part.pointer_mut(at).unwrap() = text.into();
        assert_eq!(short, part);
    }
}

#[test]
fn a_result_that_is_large_because_of_images_keeps_its_text() {
    let image = json!({"type": "image", "source": {"type": "url", "url": "https://example.org/a.png"}});
    let text = |text: &str| json!({"type": "text", "text": text});
    let short = shorten(&json!({"type": "tool_result", "content": [text("Page 1"), image]}), 500, 9_000);
    assert_eq!(short["content"], json!([text("Page 1"), text("[image omitted]")]));
}

fn any_value() -> impl Strategy<Value = Value> {
    let names = ["type", "content", "output", "input", "source", "inlineData", "toolResult", "image", "data"];
    let words = ["image", "base64", "tool-result", "computer_screenshot", "é\"\\"].map(String::from);
    let leaf =
        prop::sample::select([&words[..], &[base64(), "é ".repeat(400)]].concat()).prop_map(Value::from);
    leaf.prop_recursive(4, 24, 4, move |inner| {
        let field = (prop::sample::select(names.to_vec()).prop_map(String::from), inner.clone());
        prop_oneof![
            1 => prop::collection::vec(inner, 0..4).prop_map(Value::from),
            3 => prop::collection::vec(field, 0..4).prop_map(|fields| Value::Object(fields.into_iter().collect())),
        ]
    })
}

proptest! {
    #[test]
    fn any_part_stays_one_part(part in any_value(), tokens in 0..200u32) {
        let body = body(&json!([part]));
        let short = with_shortened(&body, &[Shortened { seq: 1, part: 0, tokens, whole: 200 }], tokens % 2 == 0);
        for reduced in without_media(&body).map(|(body, _)| body).into_iter().chain([short]) {
            prop_assert_eq!(parts(&reduced).as_array().map(Vec::len), Some(1));
        }
    }
}

#[test]
fn an_approved_call_keeps_the_file_in_its_input() {
    let input = json!({"data": base64()});
    let of_interface =
        |state| json!([{"type": "tool-save", "toolCallId": "c", "state": state, "input": input}]);
    let call = json!({"type": "tool-call", "toolCallId": "c", "input": input});
    let asks = json!({"type": "tool-approval-request", "approvalId": "ok", "toolCallId": "c"});
    for (parts, stays) in [
        (of_interface("approval-responded"), true),
        (of_interface("output-available"), false),
        (json!([call, asks]), true),
        (json!([call]), false),
    ] {
        assert_eq!(without_media(&body(&parts)).is_none(), stays, "{parts}");
    }
}

#[test]
fn a_cleared_result_with_a_picture_keeps_its_first_words() {
    let text = json!({"type": "text", "text": format!("Page one. {}", "More words. ".repeat(50))});
    let image =
        json!({"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": base64()}});
    let result = json!([{"type": "tool_result", "tool_use_id": "a", "content": [text, image]}]);
    let cleared = Shortened { seq: 1, part: 0, tokens: 80, whole: 1_800 };
    let shown = parts(&with_shortened(&body(&result), &[cleared], false));
    let shown = shown[0]["content"].as_str().unwrap();
    assert!(shown.starts_with("Page one.") && shown.ends_with("[image omitted]"), "{shown}");
}
