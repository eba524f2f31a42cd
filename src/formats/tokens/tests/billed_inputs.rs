//! Which usage is a billed input.

use serde_json::{Value, json};

use crate::intake::Message;
use crate::tokens::BilledInput;

/// The billed input of a message, which must be the same before and after it is stored.
fn billed_input(message: Value) -> Option<BilledInput> {
    let json = message.to_string();
    let message = Message::read(&json, None).unwrap();
    let billed_input = BilledInput::of(std::str::from_utf8(&message.body()).unwrap());
    assert_eq!(
        message.hints(),
        crate::intake::hints::hints_of(str::from_utf8(&message.body()).unwrap()),
        "{json}"
    );
    assert_eq!(message.hints().billed_tokens > 0, billed_input.is_some(), "{json}");
    billed_input
}

fn billed(metadata: Value) -> Option<u32> {
    billed_input(json!({"role": "assistant", "content": "Hi", "metadata": metadata}))
        .map(|billed_input| billed_input.input_tokens)
}

#[test]
fn a_billed_input_has_all_input_whoever_reports_it() {
    for usage in [
        json!({"prompt_tokens": 100, "prompt_tokens_details": {"cached_tokens": 60}}),
        json!({"prompt_tokens": 100, "cache_read_input_tokens": 60}),
        json!({"input_tokens": 100, "input_tokens_details": {"cached_tokens": 60}}),
        json!({"input_tokens": 10, "cache_read_input_tokens": 60, "cache_creation_input_tokens": 30}),
        json!({"input_tokens": 100, "cache_read_input_tokens": null, "server_tool_use": null}),
        json!({"inputTokens": 10, "cacheReadInputTokens": 60, "cacheWriteInputTokens": 30}),
        json!({"promptTokenCount": 100, "cachedContentTokenCount": 60}),
        json!({"prompt_token_count": 100.0, "tool_use_prompt_token_count": null}),
        json!({"input_tokens": 100, "input_token_details": {"cache_read": 60}}),
        json!({"input_tokens": 100, "cache_read_tokens": 60, "details": {"cache_read_input_tokens": 60}}),
        json!({"inputTokens": 100, "cachedInputTokens": 60}),
        json!({"inputTokens": {"total": 100, "cacheRead": 60}}),
        json!({"promptTokens": 100}),
    ] {
        assert_eq!(billed(json!({"usage": usage})), Some(100), "{usage}");
    }
    let streamed = json!({"input_tokens": 100, "cache_read_tokens": 60, "provider": {"input_tokens": 40}});
    assert_eq!(billed(json!({"reply": {"usage": streamed}})), Some(100));
    let dumped = billed_input(json!({"role": "assistant", "content": [], "usage": {"input_tokens": 100}}));
    assert_eq!(dumped, Some(BilledInput { input_tokens: 100, reserved_tokens: None, window_tokens: None }));
}

#[test]
fn an_explicit_billed_input_wins() {
    let window = json!({"billed_tokens": 70, "reserved_tokens": 20});
    let metadata = json!({"window": window, "usage": {"input_tokens": 100, "requests": 2}});
    let found = billed_input(json!({"role": "model", "content": "Hi", "metadata": metadata}));
    assert_eq!(found, Some(BilledInput { input_tokens: 70, reserved_tokens: Some(20), window_tokens: None }));
    assert_eq!(billed_input(json!({"role": "user", "content": "Hi", "metadata": metadata})), None);
}

#[test]
fn nonsense_and_sums_are_no_billed_input() {
    for usage in [
        json!("many"),
        json!({"input_tokens": 0}),
        json!({"input_tokens": -5}),
        json!({"input_tokens": "100"}),
        json!({"input_tokens": u64::MAX, "cache_read_input_tokens": 2}),
        json!({"input_tokens": 100, "requests": 2}),
        json!({"input_tokens": 100, "iterations": [{"type": "compaction"}, {"type": "message"}]}),
        json!({"input_tokens": 100, "provider": {"server_tool_use": {"web_search_requests": 1}}}),
        json!({"promptTokenCount": 100, "toolUsePromptTokenCount": 900}),
    ] {
        assert_eq!(billed(json!({"usage": usage})), None, "{usage}");
    }
    let has_billed_input = |parts: Value| {
        billed_input(
            json!({"role": "assistant", "parts": parts, "metadata": {"usage": {"inputTokens": 100}}}),
        )
        .is_some()
    };
    let step = json!({"type": "step-start"});
    let text = json!({"type": "text", "text": "Hi"});
    assert!(has_billed_input(json!([step, text])));
    assert!(!has_billed_input(json!([step, text, step, text])));
    assert!(!has_billed_input(
        json!([{"type": "server_tool_use", "id": "a", "name": "web_search", "input": {}}])
    ));
    assert!(!has_billed_input(
        json!([{"type": "output_text", "text": "Hi", "annotations": [{"type": "url_citation"}]}])
    ));
}
