//! What the generated conversations lack, as SDKs have it: rare blocks, fields and states.

use serde_json::{Value, json};

use super::super::super::Format;
use super::super::{Unready, request};
use super::sdk::stored;
use super::{made, messages, shown, window};
use crate::stored::original::original;

pub(super) fn said(role: &str, content: Value) -> Value {
    json!({"role": role, "content": content})
}

pub(super) fn user_message() -> Value {
    said("user", json!("Well?"))
}

pub(super) fn bodies(sent: &[Value]) -> Vec<String> {
    sent.iter().map(|message| stored(message, None)).collect()
}

/// The messages of the request that follows these.
pub(super) fn asked(sent: &[Value], format: Format) -> Result<Vec<Value>, Unready> {
    made(&shown(&bodies(sent)), format, false).map(|request| messages(&request).to_vec())
}

#[test]
fn openai_gets_no_id_of_a_ui_message() {
    let sent = json!({"id": "aB3xK9", "role": "user", "parts": [{"type": "text", "text": "Well?"}]});
    assert_eq!(asked(&[sent], Format::OpenaiResponses).unwrap(), [user_message()]);
}

#[test]
fn an_empty_reply_leaves_its_message_unanswered() {
    let marker = json!({"type": "custom", "kind": "anthropic.message_start"});
    let reply = |parts: Value| json!({"id": "a", "role": "assistant", "parts": parts});
    let empty = reply(json!([{"type": "step-start"}, marker]));
    for format in Format::ALL {
        assert_eq!(asked(&[user_message(), empty.clone()], format), asked(&[user_message()], format));
    }
    let finished = reply(json!([marker, {"type": "text", "text": "Yes."}]));
    assert_eq!(
        asked(&[user_message(), finished, empty], Format::AiSdk),
        Err(Unready::NothingToAnswer { seq: 2 })
    );
}

#[test]
fn images_of_googles_python_sdk_become_standard_base64() {
    let image = json!({"inlineData": {"mimeType": "image/png", "data": "a-b_"}});
    let sent = [json!({"role": "user", "parts": [image]})];
    for format in Format::ALL {
        let request = json!(asked(&sent, format).unwrap()).to_string();
        assert!(request.contains(if format == Format::Gemini { "a-b_" } else { "a+b/" }), "{request}");
    }
}

#[test]
fn a_compaction_of_anthropic_is_not_one_of_openai() {
    let sent = [
        user_message(),
        said("assistant", json!([{"type": "compaction", "content": "Much."}])),
        user_message(),
    ];
    assert_eq!(asked(&sent, Format::Anthropic).unwrap(), sent);
    assert_eq!(asked(&sent, Format::OpenaiResponses).unwrap()[1], said("assistant", json!("Much.")));
}

#[test]
fn a_tool_of_anthropic_waits_for_those_of_the_client() {
    let caller = json!({"type": "code_execution_20250825", "tool_id": "s"});
    let call = |id| json!({"type": "tool_use", "id": id, "name": "see", "input": {}, "caller": caller});
    let result = |id| said("user", json!([{"type": "tool_result", "tool_use_id": id, "content": "41"}]));
    let code = json!({"type": "server_tool_use", "id": "s", "name": "code_execution", "input": {}});
    let done = json!({"type": "code_execution_tool_result", "tool_use_id": "s", "content": {}});
    let sent = [
        user_message(),
        said("assistant", json!([code, call("a")])),
        result("a"),
        said("assistant", json!([call("b")])),
        result("b"),
        said("assistant", json!([done, {"type": "text", "text": "82."}])),
        user_message(),
    ];
    for end in [3, 5, 7] {
        assert_eq!(asked(&sent[..end], Format::Anthropic).unwrap(), sent[..end]);
    }
    // The user interrupts it, or the window has lost its call.
    for sent in [[&sent[..5], &[user_message()]].concat(), [&sent[..1], &sent[3..]].concat()] {
        let request = json!(asked(&sent, Format::Anthropic).unwrap()).to_string();
        assert!(request.contains("tool_use") && !request.contains("code_execution"), "{request}");
    }
}

#[test]
fn the_ai_sdk_learns_what_the_user_has_decided() {
    let message = |state, approval| {
        let call =
            json!({"type": "tool-pay", "toolCallId": "c", "state": state, "input": {}, "approval": approval});
        json!({"id": "2", "role": "assistant", "parts": [{"type": "step-start"}, call]})
    };
    let undecided = message("approval-requested", json!({"id": "ok"}));
    let decided = message("approval-responded", json!({"id": "ok", "approved": false, "reason": "Dear."}));
    let call = json!({"type": "tool-call", "toolCallId": "c", "toolName": "pay", "input": {}});
    let asks = json!({"type": "tool-approval-request", "approvalId": "ok", "toolCallId": "c"});
    let denies =
        json!({"type": "tool-approval-response", "approvalId": "ok", "approved": false, "reason": "Dear."});
    let expected = [user_message(), said("assistant", json!([call, asks])), said("tool", json!([denies]))];
    let waits = Err(Unready::AwaitingResults { ids: vec!["c".into()] });

    assert_eq!(asked(&[user_message(), undecided.clone()], Format::AiSdk), waits);
    assert_eq!(asked(&[user_message(), decided.clone()], Format::AiSdk).unwrap(), expected);
    let both = [user_message(), undecided, decided];
    assert_eq!(asked(&both, Format::AiSdk).unwrap(), expected);
    for (sent, format) in
        [(both.to_vec(), Format::Anthropic), ([&both[..], &[user_message()]].concat(), Format::AiSdk)]
    {
        let request = json!(asked(&sent, format).unwrap()).to_string();
        assert_eq!(request.matches("did not allow").count(), 1, "{request}");
    }
    let allowed = message("approval-responded", json!({"id": "ok", "approved": true}));
    assert_eq!(asked(&[user_message(), allowed], Format::Anthropic), waits);
}

#[test]
fn what_an_sdk_has_parsed_does_not_go_back() {
    let function = json!({"name": "see", "arguments": "{}", "parsed_arguments": {}});
    let sent = [
        user_message(),
        json!({"role": "assistant", "tool_calls": [{"id": "a", "type": "function", "function": function}]}),
        json!({"type": "function_call", "call_id": "b", "name": "see", "arguments": "{}", "parsed_arguments": {}}),
        said("assistant", json!([{"type": "output_text", "text": "1", "parsed": 1}])),
        said("assistant", json!([{"type": "text", "text": "1", "parsed_output": 1}])),
        user_message(),
    ];
    for format in Format::ALL {
        let request = json!(asked(&sent, format).unwrap()).to_string();
        assert!(!request.contains("parsed"), "{request}");
    }
}

#[test]
fn an_empty_reply_of_gemini_is_taken_and_left_out() {
    for empty in [json!({"role": "model"}), json!({"role": "model", "parts": null})] {
        assert_eq!(stored(&empty, Some(Format::Gemini)), stored(&empty, None));
        assert_eq!(asked(&[user_message(), empty], Format::Gemini).unwrap().len(), 1);
    }
}

#[test]
fn a_reply_without_content_is_shown_and_given_back() {
    let audio = json!({"id": "audio_1", "data": "AA==", "expires_at": 1, "transcript": "No."});
    let call = json!({"name": "see", "arguments": "{}"});
    for (field, value) in [("refusal", json!("No.")), ("audio", audio), ("function_call", call.clone())] {
        let reply = json!({"role": "assistant", "content": null, "tool_calls": null, field: value});
        let body = stored(&reply, Some(Format::OpenaiChat));
        assert_eq!(original(&body, Format::OpenaiChat), Some(reply.to_string()));
        assert_eq!(stored(&serde_json::from_str(&format!("{{{body}}}")).unwrap(), None), body, "a copy");
        if field == "function_call" {
            let result = json!({"role": "function", "name": "see", "content": "41"});
            let request = asked(&[user_message(), reply, result], Format::OpenaiChat).unwrap();
            assert_eq!(
                (&request[1]["tool_calls"][0]["function"], &request[2]["role"]),
                (&call, &json!("tool"))
            );
            continue;
        }
        for format in [Format::OpenaiChat, Format::Anthropic] {
            let request = asked(&[user_message(), reply.clone(), user_message()], format).unwrap();
            assert_eq!(request[1], said("assistant", json!("No.")));
        }
    }
}

#[test]
fn a_file_of_text_is_read_and_what_no_model_gets_is_noted() {
    let file = |kind, name| json!({"type": "file", "mediaType": kind, "filename": name, "data": "YSxi"});
    let sent = [said("user", json!([file("text/csv", "a.csv"), file("video/mp4", "b.mp4")]))];
    let bodies = bodies(&sent);
    for format in [Format::OpenaiChat, Format::OpenaiResponses, Format::Anthropic, Format::Gemini] {
        let text = json!(asked(&sent, format).unwrap()).to_string();
        let shown = shown(&bodies);
        let notes = request(window(&shown), format.into()).unwrap().notes;
        if format == Format::Gemini {
            assert_eq!((text.matches("YSxi").count(), notes.len()), (2, 0), "{text}");
        } else {
            assert!(text.contains(r"[file: a.csv]\na,b"), "{text}");
            assert!(matches!(&notes[..], [note] if note.text().contains("[video: b.mp4]")), "{notes:?}");
        }
    }
}
