//! What a reply says about its end.

use super::*;
use crate::reply::report::Failure;

const CHAT: ReplyFormat = ReplyFormat::Of(Format::OpenaiChat);

fn report_in(message: &str) -> Value {
    value(message)["metadata"]["reply"].take()
}

#[test]
fn streams_report_what_happened() {
    for Recorded { name, format, chunks, report, .. } in streams() {
        let assembled = completed(format, &chunks);
        if let Some(expected) = report {
            assert_eq!(value(&assembled.report), value(expected), "{name}");
        }
        let reports: Vec<_> = assembled.messages.iter().map(|message| report_in(message)).collect();
        match &reports[..] {
            [.., last] if reports.iter().filter(|report| !report.is_null()).count() == 1 => {
                // The last response may have left no message.
                assert!(*last == value(&assembled.report) || report.is_none(), "{name}: {last}");
            }
            [first, second] => {
                let facts =
                    |report: &Value| json!([report["finish_reason"], report["usage"]["input_tokens"]]);
                assert_eq!([facts(first), facts(second)], [json!(["length", 1]), json!(["stop", 10])]);
            }
            _ => assert!(reports.is_empty(), "{name}"),
        }
    }
}

#[test]
fn an_answer_has_the_report_although_its_search_follows_it() {
    let citation = json!({"type": "url_citation", "url": "https://example.com/a"});
    let text = json!({"type": "text", "text": "Open.", "annotations": [citation]});
    let start = |index: u32, step: Value| json!({"event_type": "step.start", "index": index, "step": step});
    let chunks = [
        start(0, json!({"type": "model_output", "content": [text]})),
        start(1, json!({"type": "google_search_call", "id": "s", "arguments": {"queries": ["hours"]}})),
        start(2, json!({"type": "google_search_result", "call_id": "s", "result": []})),
        json!({"event_type": "interaction.completed", "interaction": {"status": "completed"}}),
    ];
    let assembled = completed(ReplyFormat::Of(Format::GeminiInteractions), &chunks);
    let report = value(&assembled.report);
    assert_eq!(report["sources"][0]["url"], "https://example.com/a");
    let reports: Vec<Value> = assembled.messages.iter().map(|message| report_in(message)).collect();
    assert_eq!(reports, [report, Value::Null, Value::Null]);
}

#[test]
fn an_interruption_is_the_reason_even_without_a_message() {
    for format in ReplyFormat::ALL {
        for (status, reason) in
            [("stopped", "interrupted"), ("abandoned", "interrupted"), ("failed", "error")]
        {
            let report = value(&assembly(format, Some(status)).of([]).report);
            assert_eq!(report["finish_reason"], reason, "{format:?}");
            assert_eq!(report["error"]["message"].is_string(), status == "failed", "{format:?}");
        }
    }
}

#[test]
fn a_refusal_without_a_message_keeps_its_explanation() {
    let details = json!({"type": "refusal", "category": "cyber", "explanation": "Declined."});
    let chunks = [
        json!({"type": "message_start", "message": {"content": [], "stop_details": null}}),
        json!({"type": "message_delta", "delta": {"stop_reason": "refusal", "stop_details": details}}),
        json!({"type": "message_stop"}),
    ];
    let assembled = completed(ReplyFormat::Of(Format::Anthropic), &chunks);
    assert!(assembled.messages.is_empty());
    assert_eq!(value(&assembled.report)["provider_finish_details"], details);
}

#[test]
fn the_output_of_a_providers_tool_resolves_no_call_of_the_client() {
    let output = json!({"type": "program_output", "id": "po", "call_id": "p", "result": "41"});
    let call = json!({"type": "function_call", "call_id": "c", "name": "see", "arguments": "{}"});
    let response = json!({"status": "completed", "output": [output, call]});
    let chunks = [json!({"type": "response.completed", "response": response})];
    let assembled = completed(ReplyFormat::Of(Format::OpenaiResponses), &chunks);
    assert_eq!(value(&assembled.report)["finish_reason"], "tool_calls");
}

#[test]
fn errors_of_all_providers_have_the_same_fields() {
    for (error, expected) in [
        (json!("Busy"), json!({"message": "Busy"})),
        (json!({"error": "Busy"}), json!({"message": "Busy"})),
        (
            json!({"error": {"message": "Busy", "type": "limit", "code": null}}),
            json!({"message": "Busy", "type": "limit"}),
        ),
        (
            json!({"type": "error", "error": {"type": "limit", "message": "Busy"}}),
            json!({"message": "Busy", "type": "limit"}),
        ),
        (
            json!([{"error": {"code": 429, "message": "Busy", "status": "LIMIT"}}]),
            json!({"message": "Busy", "type": "LIMIT", "code": "429"}),
        ),
        (
            json!({"type": "error", "code": "limit", "message": "Busy"}),
            json!({"message": "Busy", "code": "limit"}),
        ),
        (
            json!({"choices": [{"error": {"code": 502, "message": "Busy"}}]}),
            json!({"message": "Busy", "code": "502"}),
        ),
        (json!({"Message": "Busy"}), json!({"message": "Busy"})),
        (json!({"why": "Busy"}), json!({"message": r#"{"why":"Busy"}"#})),
    ] {
        assert_eq!(json!(Failure::reported(&error.to_string())), expected, "{error}");
    }
}

#[test]
fn a_report_is_bounded() {
    // Each of these characters takes six bytes in JSON.
    let long = "\u{1}".repeat(3_000);
    let sources: Vec<_> =
        (0..300).map(|n| json!({"url": format!("{n}{}", &long[..300]), "title": long})).collect();
    let chunk = json!({
        "model": long, "usage": {"prompt_tokens": u64::MAX, "note": long}, "search_results": sources,
        "choices": [{"delta": {"content": "Hi"}, "finish_reason": long}],
    });
    let error = Signal::Error(&json!({"message": long, "type": long, "code": long}).to_string()).to_chunk();
    let assembled =
        completed(CHAT, &[chunk.to_string(), Signal::Restart.to_chunk(), chunk.to_string(), error]);
    let report = value(&assembled.report);
    assert!(assembled.report.len() < 64 << 10, "{}", assembled.report.len());
    assert_eq!(
        (&report["usage"], report["sources"][9].is_object()),
        (&json!({"input_tokens": u64::MAX}), true)
    );
}

#[test]
fn an_applications_own_field_is_not_replaced() {
    let own =
        Assembly { metadata: Some(r#"{"reply":7}"#), ..assembly(ReplyFormat::Text, None) }.of([r#""Hi""#]);
    assert_eq!((report_in(&own.messages[0]), &*own.report), (json!(7), r#"{"finish_reason":"stop"}"#));
    let chunks = [
        json!({"type": "text-delta", "id": "0", "delta": "Hi"}),
        json!({"type": "finish", "messageMetadata": {"reply": 7}}),
    ];
    assert_eq!(report_in(&completed(ReplyFormat::Of(Format::AiSdk), &chunks).messages[0]), 7);
}

#[test]
fn a_report_reaches_no_model() {
    for Recorded { name, format, chunks, .. } in streams() {
        for target in Format::ALL {
            let request = next_request(format, &completed(format, &chunks).messages, target);
            assert!(!request.contains("finish_reason"), "{name}: {request}");
        }
    }
}
