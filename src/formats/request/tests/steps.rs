//! Requests for Gemini's Interactions API, and its steps in the requests of other formats.

use super::*;
use crate::intake::Message;
use crate::stored::original::original;
use crate::tokens::{BilledInput, Estimator};
use crate::view::View;

const FORMAT: Format = Format::GeminiInteractions;

fn says(kind: &str, text: &str) -> Value {
    json!({"type": kind, "content": [{"type": "text", "text": text}]})
}

fn call(id: &str) -> Value {
    json!({"type": "function_call", "id": id, "name": "tide", "arguments": {"port": "Brest"}})
}

fn thought(signature: &str) -> Value {
    json!({"type": "thought", "signature": signature})
}

/// The request with these messages, and its changes.
fn request_of(sent: &[Value], named: Option<Format>, format: Format) -> (Value, Vec<Change>) {
    let bodies: Vec<String> = sent.iter().map(|message| stored(message, named)).collect();
    let changes = changes(&shown(&bodies), format).into_iter().map(|(_, change)| change).collect();
    (made(&shown(&bodies), format, true).unwrap(), changes)
}

#[test]
fn another_models_round_gets_a_thought_and_the_names_of_its_tools() {
    let function = json!({"name": "tide", "arguments": r#"{"port":"Brest"}"#});
    let calls = ["a", "b"].map(|id| json!({"id": id, "type": "function", "function": function}));
    let sent = [
        json!({"role": "system", "content": "Be brief."}),
        json!({"role": "user", "content": "Tides?"}),
        json!({"role": "assistant", "content": "I look.", "tool_calls": calls}),
        json!({"role": "tool", "tool_call_id": "a", "content": "High."}),
        json!({"role": "system", "content": "Use metres."}),
        json!({"role": "user", "content": "Stop."}),
    ];
    let input = json!([
        says("user_input", "Tides?"),
        thought("skip_thought_signature_validator"),
        says("model_output", "I look."),
        call("a"),
        call("b"),
        {"type": "function_result", "call_id": "a", "name": "tide", "result": "High."},
        {"type": "function_result", "call_id": "b", "name": "tide", "is_error": true,
            "result": "Interrupted: there is no result."},
        says("user_input", "Use metres."),
        says("user_input", "Stop."),
    ]);
    let expected = json!({"store": false, "system_instruction": "Be brief.", "input": input});
    assert_eq!(request_of(&sent, None, FORMAT).0, expected);
}

#[test]
fn a_signature_of_generate_content_becomes_a_thought() {
    let sent = [
        json!({"role": "user", "parts": [{"text": "Tides?"}]}),
        json!({"role": "model", "parts": [{"functionCall": {"name": "tide"}, "thoughtSignature": "c2ln"}]}),
        json!({"role": "user", "parts": [{"functionResponse": {"name": "tide", "response": {"m": 6}}}]}),
    ];
    let (request, changes) = request_of(&sent, None, FORMAT);
    assert_eq!((&request["input"][1], &changes[..]), (&thought("c2ln"), &[][..]));
}

#[test]
fn an_unsigned_thought_is_replaced_and_a_late_one_stays() {
    let result = json!({"type": "function_result", "call_id": "a", "name": "tide", "result": "High."});
    let sent = [says("user_input", "Tides?"), thought(""), call("a"), thought("bGF0ZQ=="), result];
    let mut expected = sent.clone();
    expected[1] = thought("skip_thought_signature_validator");
    let (request, changes) = request_of(&sent, Some(FORMAT), FORMAT);
    assert_eq!((messages(&request), &changes[..]), (&expected[..], &[Change::UnsignedReasoning][..]));
}

#[test]
fn unknown_steps_and_fields_return_only_to_their_format() {
    let sent = [
        json!({"type": "system_input", "added_tools": [{"type": "function", "name": "novel"}]}),
        json!({"type": "user_input", "content": [{"type": "text", "text": "Go."}], "novel": 1}),
        thought("c2ln"),
        json!({"type": "shell_call", "id": "s", "text": "novel"}),
        json!({"type": "shell_result", "call_id": "s", "result": "novel"}),
        says("model_output", "Done."),
        says("user_input", "Thanks."),
    ];
    // The rules of today's API do not know the new field.
    let bodies = sent.clone().map(|step| stored(&step, Some(FORMAT)));
    assert_eq!(messages(&written(&shown(&bodies), FORMAT, false).unwrap()), sent);
    assert_eq!(changes(&shown(&bodies), FORMAT), []);
    for format in Format::ALL.into_iter().filter(|format| *format != FORMAT) {
        let (request, changes) = request_of(&sent, Some(FORMAT), format);
        let text = request.to_string();
        assert!(text.contains("Done.") && !text.contains("novel") && !text.contains("c2ln"), "{text}");
        assert_eq!(changes.len(), 5, "{changes:?}");
    }
}

#[test]
fn steps_are_told_from_the_items_of_openai() {
    let format_of = |sent: &Value| {
        let body = stored(sent, None);
        Format::ALL.into_iter().find(|format| original(&body, *format).is_some())
    };
    let search = json!({"type": "file_search_call", "id": "s", "signature": "c2ln"});
    for step in [call("a"), search, thought("c2ln"), says("user_input", "Hi")] {
        assert_eq!(format_of(&step), Some(FORMAT), "{step}");
        let json = step.to_string();
        assert_eq!(Message::read(&json, Some(FORMAT)).unwrap().event_id, None, "{step}");
    }
    let function = json!({"type": "function_call", "id": "f", "call_id": "a", "arguments": "{}"});
    for item in [&function, &json!({"type": "file_search_call", "id": "s", "queries": []})] {
        assert_eq!(format_of(item), Some(Format::OpenaiResponses), "{item}");
    }
    for (sent, why) in [
        (function, ".call_id belongs to another format"),
        (json!({"type": "reasoning", "summary": []}), ".type belongs to another format"),
        (
            json!({"type": "user_input", "content": [{"type": "input_text", "text": ""}]}),
            ".content[0] belongs",
        ),
        (json!({"type": "user_input", "text": "Hi"}), ".content must be"),
        (json!({"type": "text", "text": "Hi"}), " is content, not a step"),
        (json!({"type": "human", "text": "Hi"}), ".role is missing"),
        (json!({"status": "completed", "steps": []}), " is a response"),
    ] {
        let rejected = Message::read(&sent.to_string(), Some(FORMAT)).unwrap_err().to_string();
        assert!(rejected.starts_with(why), "{sent}: {rejected}");
    }
}

#[test]
fn the_view_text_has_only_texts_and_files() {
    let summary =
        json!({"type": "thought", "signature": "c2ln", "summary": [{"type": "text", "text": "Hm."}]});
    let result = json!({"type": "function_result", "call_id": "a", "result": "High."});
    let search = json!({"type": "google_search_result", "call_id": "s", "result": []});
    for step in [summary, call("a"), result, search, says("system_input", "Be brief.")] {
        assert_eq!(View::Text.message(&stored(&step, None)), None, "{step}");
    }
    let image = json!({"type": "image", "mime_type": "image/png", "uri": "https://example.com/a.png"});
    let reply = json!({"type": "model_output", "content": [image], "error": {"message": "Internal."}});
    let body = stored(&reply, None);
    let seen = original(&View::Text.message(&body).unwrap(), FORMAT).unwrap();
    assert_eq!(seen.parse::<Value>().unwrap(), json!({"type": "model_output", "content": [image]}));
}

#[test]
fn signatures_count_only_as_far_as_they_are_reasoning() {
    let estimator = Estimator::parse("gemini-3-flash").unwrap();
    let tokens = |step: &Value| estimator.measure_stored(&stored(step, None)).unwrap().total;
    let signature = "Q2k5".repeat(1_000);
    assert!((750..780).contains(&tokens(&thought(&signature))));
    assert!(tokens(&json!({"type": "google_search_call", "id": "s", "signature": signature})) < 30);
    let of_image = thought(&signature.repeat(100));
    assert!(tokens(&of_image) < 30);
    let (reduced, _) = crate::reduce::without_media(&stored(&of_image, None)).unwrap();
    assert_eq!(reduced, stored(&thought("skip_thought_signature_validator"), None));
}

#[test]
fn a_link_counts_as_a_file_only_as_the_content_of_a_result() {
    let estimator = Estimator::parse("gemini-3-flash").unwrap();
    let tokens = |sent: Value| estimator.measure_stored(&stored(&sent, None)).unwrap().total;
    let files = json!([{"type": "image", "mime_type": "image/png", "uri": "https://example.com/a.png"}]);
    let step = |result: &Value| json!({"type": "function_result", "call_id": "a", "result": result});
    let listing = json!({"files": files});
    assert!(tokens(step(&files)) > 200);
    assert!(tokens(step(&listing)) < 100);
    let response = json!({"functionResponse": {"name": "list", "response": listing}});
    assert!(tokens(json!({"role": "user", "parts": [response]})) < 100);
}

#[test]
fn only_the_input_of_one_request_is_a_bill() {
    for (usage, billed) in [
        (json!({"total_input_tokens": 90, "total_tool_use_tokens": 0}), Some(90)),
        (json!({"total_input_tokens": 90, "initial_input_tokens": 10}), Some(10)),
        (json!({"total_input_tokens": 90, "total_tool_use_tokens": 40}), None),
        (json!({"total_input_tokens": 90, "grounding_tool_count": [{"count": 1}]}), None),
    ] {
        let mut step = says("model_output", "At noon.");
        step["metadata"] = json!({"usage": usage});
        assert_eq!(BilledInput::of(&stored(&step, None)).map(|bill| bill.input_tokens), billed, "{usage}");
    }
}

#[test]
fn a_turn_that_begins_with_a_signed_call_gets_no_thought() {
    let sent = [
        says("user_input", "Tides?"),
        json!({"type": "google_search_call", "id": "s", "arguments": {}, "signature": "c2ln"}),
        json!({"type": "google_search_result", "call_id": "s", "result": [{}], "signature": "c2ln"}),
        thought("c2ln"),
        says("model_output", "High."),
        says("user_input", "When?"),
        json!({"type": "function_call", "id": "a", "name": "tide", "arguments": {}, "signature": "c2ln"}),
        json!({"type": "function_result", "call_id": "a", "name": "tide", "result": "Noon."}),
    ];
    let (request, changes) = request_of(&sent, Some(FORMAT), FORMAT);
    assert_eq!((messages(&request), &changes[..]), (&sent[..], &[][..]));
}

#[test]
fn a_remote_mcp_result_with_a_ref_keeps_only_its_text() {
    let whole = json!({"call_tool_result_json": r#"{"content":[]}"#});
    let mut result = whole.clone();
    result["structured_content"] = json!({"result": [{"$ref": "structured_content.result[0]"}]});
    let sent = [
        says("user_input", "Draw it."),
        json!({"type": "mcp_server_tool_call", "id": "m", "name": "draw", "signature": "c2ln"}),
        json!({"type": "mcp_server_tool_result", "call_id": "m", "result": result, "signature": "c2ln"}),
        says("user_input", "Again."),
    ];
    let (request, changes) = request_of(&sent, Some(FORMAT), FORMAT);
    assert_eq!((&request["input"][2]["result"], &changes[..]), (&whole, &[Change::ReferenceAsText][..]));
}

#[test]
fn a_text_file_other_than_csv_is_sent_as_text() {
    for (kind, mime, stays) in [
        ("document", "text/plain", false),
        ("document", "text/html", false),
        ("document", "text/csv", true),
        ("image", "image/avif", true),
    ] {
        let file = json!({"type": kind, "mime_type": mime, "data": "Tm9vbi4="});
        let (request, _) =
            request_of(&[json!({"type": "user_input", "content": [file]})], Some(FORMAT), FORMAT);
        let expected = if stays { file } else { json!({"type": "text", "text": "[file]\nNoon."}) };
        assert_eq!(request["input"][0]["content"][0], expected);
    }
}
