//! Tool calls: how their pieces are joined, and that half of one is never offered.

use super::*;
use fastpaca_conversation::ToolRef;

const CHAT: ReplyFormat = ReplyFormat::Of(Format::OpenaiChat);

/// The parts of these messages that wait for a result, without what changes while they wait.
pub(super) fn calls_in(format: ReplyFormat, messages: &[String]) -> Vec<Value> {
    let parts =
        messages.iter().flat_map(|message| Message::read(message, format.of_messages()).unwrap().parts);
    let calls =
        parts.filter(|part| matches!(part.facts.tool, ToolRef::Call(_))).map(|part| value(&part.json));
    let fields = ["type", "name", "function", "arguments", "input", "functionCall", "toolUse"];
    calls.map(|call| fields.iter().map(|name| call[name].clone()).collect()).collect()
}

/// What a provider sends after these chunks if the model runs out of tokens.
pub(super) fn token_limit(format: Format, chunks: &[&str]) -> Vec<Value> {
    let last = chunks.last().map(|chunk| value(chunk)).unwrap_or_default();
    match format {
        Format::OpenaiChat => vec![json!({"choices": [{"delta": {}, "finish_reason": "length"}]})],
        Format::OpenaiResponses => vec![
            json!({"type": "response.incomplete", "response": {"incomplete_details": {"reason": "max_output_tokens"}}}),
        ],
        Format::Anthropic => vec![
            json!({"type": if last["delta"].is_object() || last["content_block"].is_object() { "content_block_stop" } else { "ping" }, "index": last["index"]}),
            json!({"type": "message_delta", "delta": {"stop_reason": "max_tokens"}}),
            json!({"type": "message_stop"}),
        ],
        Format::Gemini => vec![json!({"candidates": [{"finishReason": "MAX_TOKENS"}]})],
        Format::GeminiInteractions => vec![
            json!({"event_type": "step.stop", "index": last["index"]}),
            json!({"event_type": "interaction.completed", "interaction": {"status": "incomplete"}}),
        ],
        Format::Bedrock => {
            let block = last.as_object().and_then(|event| event.values().next());
            vec![
                json!({"contentBlockStop": {"contentBlockIndex": block.map(|block| &block["contentBlockIndex"])}}),
                json!({"messageStop": {"stopReason": "max_tokens"}}),
            ]
        }
        Format::AiSdk => {
            vec![json!({"type": "finish-step"}), json!({"type": "finish", "finishReason": "length"})]
        }
    }
}

#[test]
fn half_a_call_is_never_offered_wherever_the_token_limit_cuts() {
    let mut offered = 0;
    // The SDK's calls arrive whole, and lose the state of waiting with their result.
    let is_streamed =
        |stream: &Recorded| stream.format.of_messages().is_some_and(|format| format != Format::AiSdk);
    for Recorded { name, format, chunks, .. } in streams().into_iter().filter(is_streamed) {
        let whole = calls_in(format, &completed(format, &chunks).messages);
        for count in 0..=chunks.len() {
            let so_far = &chunks[..count];
            if completed(format, so_far).progress != Progress::Unfinished || so_far.contains(&"!done") {
                continue;
            }
            let mut cut: Vec<String> = so_far.iter().map(|chunk| chunk.to_string()).collect();
            // The reply may also be stopped within the provider's last chunks.
            for end in token_limit(format.of_messages().unwrap(), so_far) {
                cut.push(end.to_string());
                let messages = completed(format, &cut).messages;
                check_next_request(format, &messages);
                for call in calls_in(format, &messages) {
                    assert!(whole.contains(&call), "{name}, after {count} chunks: {call}");
                    offered += 1;
                }
            }
            let assembled = completed(format, &cut);
            assert_eq!(
                (assembled.progress, &value(&assembled.report)["finish_reason"]),
                (Progress::Complete, &json!("length")),
                "{name}"
            );
        }
    }
    assert!(offered > 10, "finished calls stay");
}

#[test]
fn a_last_call_that_the_provider_cut_is_left_out_even_if_its_json_is_valid() {
    for arguments in ["", "{}", r#"{"table":"orders"}"#] {
        let input: Value = arguments.parse().unwrap_or(json!({}));
        for (format, call) in [
            (
                Format::OpenaiChat,
                vec![
                    json!({"choices": [{"delta": {"tool_calls": [{"id": "a", "function": {"name": "drop", "arguments": arguments}}]}}]}),
                ],
            ),
            (
                Format::OpenaiChat,
                vec![
                    json!({"choices": [{"delta": {"function_call": {"name": "drop", "arguments": arguments}}}]}),
                ],
            ),
            (
                Format::OpenaiResponses,
                vec![
                    json!({"type": "response.output_item.done", "item": {"type": "function_call", "call_id": "a", "name": "drop", "arguments": arguments}}),
                ],
            ),
            (
                Format::Anthropic,
                vec![
                    json!({"type": "content_block_start", "content_block": {"type": "tool_use", "id": "a", "name": "drop", "input": {}}}),
                    json!({"type": "content_block_delta", "delta": {"type": "input_json_delta", "partial_json": arguments}}),
                ],
            ),
            (
                Format::Gemini,
                vec![
                    json!({"candidates": [{"content": {"parts": [{"functionCall": {"name": "drop", "args": input}}]}}]}),
                ],
            ),
            (
                Format::GeminiInteractions,
                vec![
                    json!({"event_type": "step.start", "step": {"type": "function_call", "id": "a", "name": "drop", "arguments": {}}}),
                    json!({"event_type": "step.delta", "delta": {"type": "arguments_delta", "arguments": arguments}}),
                ],
            ),
            (
                Format::Bedrock,
                vec![
                    json!({"contentBlockStart": {"start": {"toolUse": {"toolUseId": "a", "name": "drop"}}}}),
                    json!({"contentBlockDelta": {"delta": {"toolUse": {"input": arguments}}}}),
                ],
            ),
            (
                Format::AiSdk,
                vec![
                    json!({"type": "tool-input-available", "toolCallId": "a", "toolName": "drop", "input": input}),
                ],
            ),
        ] {
            let end = token_limit(format, &[&call[call.len() - 1].to_string()]);
            let assembled = completed(ReplyFormat::Of(format), &[call, end].concat());
            assert_eq!((assembled.progress, assembled.messages), (Progress::Complete, vec![]), "{format:?}");
        }
    }
}

#[test]
fn pieces_are_joined_into_the_calls_that_the_model_made() {
    // Each piece has an ID, a name and arguments. All have the index 0, and the last has the finish reason.
    let one = r#"{"n":1}"#;
    let two = r#"{"n":2}"#;
    for (pieces, expected) in [
        (&[("", "f", one), ("", "f", two), ("", "g", "")][..], &[("f", one), ("f", two), ("g", "")][..]),
        (
            &[("", "f", ""), ("", "", one), ("", "f", ""), ("", "", r#"{"n""#), ("", "", ":2}")],
            &[("f", one), ("f", two)],
        ),
        (&[("", "f", one), ("", "f", one), ("", "", "")], &[("f", one), ("f", one)]),
        (&[("", "f", r#"{"n":"#), ("", "f", "{}"), ("", "f", "}"), ("", "f", "")], &[("f", r#"{"n":{}}"#)]),
        (&[("a", "f", r#"{"n""#), ("", "", ":1}"), ("a", "f", r#"{"n": 1}"#)], &[("f", one)]),
        (&[("a", "f", one), ("b", "f", two), ("a", "f", one), ("", "", two)], &[("f", one), ("f", two)]),
        (&[("", "f", one), ("", "f", one)], &[("f", one)]),
        (&[("a", "f", "{}"), ("", "", r#"{"n""#), ("", "", ":1}"), ("", "", "{}")], &[("f", one)]),
        (&[("a", "f", r#"{"n""#), ("b", "f", two)], &[("f", two)]),
        // The application must handle the model's own mistake.
        (&[("a", "f", "{n:1}")], &[("f", "{n:1}")]),
    ] {
        let chunks = pieces.iter().zip(1..).map(|((id, name, arguments), count)| {
            let piece = json!({"index": 0, "id": id, "function": {"name": name, "arguments": arguments}});
            let reason = (count == pieces.len()).then_some("tool_calls");
            json!({"choices": [{"delta": {"tool_calls": [piece]}, "finish_reason": reason}]})
        });
        let message = value(&completed(CHAT, &chunks.collect::<Vec<_>>()).messages[0]);
        let found: Vec<_> =
            message["tool_calls"].as_array().unwrap().iter().map(|call| call["function"].clone()).collect();
        let expected: Vec<_> =
            expected.iter().map(|(name, arguments)| json!({"name": name, "arguments": arguments})).collect();
        assert_eq!(found, expected, "{pieces:?}");
    }
}

#[test]
fn a_preliminary_result_reaches_no_model() {
    let format = ReplyFormat::Of(Format::AiSdk);
    let chunks = [
        r#"{"type":"tool-input-available","toolCallId":"a","toolName":"ask","input":{}}"#,
        "",
        r#"{"type":"tool-output-available","toolCallId":"a","output":"so far","preliminary":true}"#,
        r#"{"type":"tool-output-available","toolCallId":"a","output":"all"}"#,
    ];
    assert_eq!(chunks.map(|chunk| format.is_preliminary(chunk)), [false, false, true, false]);
    assert!(!ReplyFormat::Json.is_preliminary(chunks[2]));
    for count in [3, 4] {
        let messages = assembly(format, Some("stopped")).of(chunks[..count].iter().copied()).messages;
        assert_eq!(messages[0].contains("so far"), count == 3, "the page still shows it");
        for target in Format::ALL {
            let request = next_request(format, &messages, target);
            assert_eq!(
                (request.contains("so far"), request.contains("Interrupted")),
                (false, count == 3),
                "{request}"
            );
        }
    }
}
