//! Replies that continue a message of the AI SDK.

use super::*;

const AI_SDK: ReplyFormat = ReplyFormat::Of(Format::AiSdk);

/// A message with a finished call and an approved one.
fn message() -> Value {
    json!({
        "id": "m", "role": "assistant", "created_at": "2020-01-01T00:00:00Z", "agent": "billing",
        "metadata": {"by": 7, "interrupted": "stopped", "reply": {"finish_reason": "interrupted"}},
        "parts": [
            {"type": "tool-pay", "toolCallId": "a", "state": "output-available", "input": {}, "output": "receipt", "own": 1},
            {"type": "tool-pay", "toolCallId": "b", "state": "approval-responded", "input": {}, "approval": {"id": "p", "approved": true}},
        ],
    })
}

/// Continues [`message`] with these chunks and a text.
fn continued(chunks: Vec<Value>, text: &str, max_bytes: usize) -> (Assembled, Value) {
    let body = stored(&message().to_string(), Some(Format::AiSdk));
    let end = [json!({"type": "text-delta", "id": "t", "delta": text}), json!({"type": "finish"})];
    let mut all = rebuilding_chunks(&body).unwrap();
    all.extend(chunks.iter().chain(&end).map(Value::to_string));
    let assembly = Assembly { continued: Some(&body), max_bytes, ..assembly(AI_SDK, None) };
    let assembled = assembly.of(all.iter().map(String::as_str));
    let message = assembled.messages.first().map(|message| value(message)).unwrap_or_default();
    (assembled, message)
}

#[test]
fn what_cannot_be_kept_costs_nothing_of_the_continued_message() {
    let deep = (0..126).fold(json!(1), |inner, _| json!([inner]));
    let long = "x".repeat(5_000);
    for (chunks, status) in [
        (vec![json!({"type": "start", "messageId": "other"}), json!({"type": "reset-step"})], None),
        (
            vec![
                json!({"type": "tool-input-available", "toolCallId": "c", "toolName": "n".repeat(68), "input": {}}),
            ],
            Some("failed"),
        ),
        (vec![json!({"type": "message-metadata", "messageMetadata": {"deep": deep}})], Some("failed")),
        (vec![json!({"type": "message-metadata", "messageMetadata": {"long": long}})], Some("too_large")),
        (vec![json!({"type": "data-n", "data": long})], Some("too_large")),
    ] {
        let (assembled, mut found) = continued(chunks, "Next.", 2_000);
        assert_eq!(found["parts"].as_array_mut().unwrap().pop().unwrap()["text"], "Next.");
        let mut expected = message();
        expected["metadata"] = json!({"by": 7, "reply": value(&assembled.report)});
        status.into_iter().for_each(|status| expected["metadata"]["interrupted"] = json!(status));
        assert_eq!(found, expected);
    }
    for output in [deep, json!(long)] {
        let result = json!({"type": "tool-output-available", "toolCallId": "b", "output": output});
        let (_, found) = continued(vec![result], "Next.", 2_000);
        let [first, second, text] = &found["parts"].as_array().unwrap()[..] else { panic!("{found}") };
        assert_eq!(
            (first, &second["state"], &text["text"]),
            (&message()["parts"][0], &json!("output-error"), &json!("Next."))
        );
    }
}

#[test]
fn a_long_text_is_cut_before_the_continued_message_is() {
    let (assembled, found) = continued(Vec::new(), &"x".repeat(5_000), 2_000);
    assert!(assembled.is_cut && found["parts"][2]["text"].as_str().unwrap().len() > 1_000, "{found}");
    assert_eq!(found["parts"].as_array().unwrap()[..2], message()["parts"].as_array().unwrap()[..]);
    // Without a new message, the old one stays.
    let (assembled, _) = continued(Vec::new(), "Next.", 300);
    assert_eq!((assembled.is_cut, assembled.messages), (true, vec![]));
}

#[test]
fn the_chunks_for_a_continuation_rebuild_the_message() {
    let without_report = |message: &str| value(&with_field(message, &["metadata", "reply"], None));
    for Recorded { name, chunks, .. } in streams().into_iter().filter(|stream| stream.format == AI_SDK) {
        for count in 0..=chunks.len() {
            for message in assembly(AI_SDK, Some("stopped")).of(chunks[..count].iter().copied()).messages {
                let rebuilding = rebuilding_chunks(&stored(&message, Some(Format::AiSdk))).unwrap();
                let again = Assembly { id: "other", ..assembly(AI_SDK, Some("stopped")) };
                let again = again.of(rebuilding.iter().map(String::as_str)).messages;
                assert_eq!(
                    without_report(&again[0]),
                    without_report(&message),
                    "{name}, after {count} chunks"
                );
                assert!(!rebuilding[0].contains("interrupted") && !rebuilding[0].contains("finish_reason"));
                // A browser would run such a tool again.
                let runs = rebuilding.iter().filter(|chunk| chunk.contains("tool-input-available")).count();
                assert_eq!(runs, message.matches("input-available").count());
            }
        }
    }
    for other in [r#"{"id":"m","role":"user","parts":[]}"#, r#"{"role":"assistant","content":"Hi"}"#] {
        assert_eq!(rebuilding_chunks(&stored(other, Some(Format::AiSdk))), None);
    }
}
