mod billed_inputs;
mod requests;

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::files::base64::encode;

fn gpt_4o() -> Estimator {
    Estimator::parse("tiktoken:gpt-4o").expect("the default estimator")
}

/// One token per character, so that expected counts can be checked by hand.
fn letters() -> Estimator {
    Estimator::parse("chars:1").expect("known")
}

fn part(estimator: Estimator, part: serde_json::Value) -> u32 {
    raw_part(estimator, &part.to_string())
}

fn raw_part(estimator: Estimator, json: &str) -> u32 {
    estimator.measure("", &[json], None).parts[0]
}

#[test]
fn only_models_encodings_and_characters_are_estimators() {
    for name in [
        "tiktoken:gpt-4",
        "tiktoken:gpt2",
        "tiktoken:r50k_base",
        "tiktoken:ft:gpt-4o:org",
        "tiktoken:gpt-5.6",
        "tiktoken:o4-mini",
        "tiktoken:gpt-6-astra",
        "openai:gpt-5",
        "GPT-5-mini",
        "openai/gpt-4o",
        "anthropic:claude-sonnet-4-5-20250929",
        "anthropic:opus-5.5",
        "Claude-3-5-Haiku-latest",
        "anthropic/claude-opus-4.7",
        "us.anthropic.claude-sonnet-4-20250514-v1:0",
        "gemini:gemini-2.5-pro",
        "gemini:3-pro-preview",
        "Gemini-Flash-Latest",
        "chars:4",
    ] {
        assert!(Estimator::parse(name).is_ok(), "{name}");
    }
    for name in [
        "",
        "tiktoken",
        "tiktoken:",
        "tiktoken:llama",
        "tiktoken:o200k_bas",
        "anthropic:",
        "claude-",
        "gemini:",
        "gemini-",
        "chars:0",
        "chars:x",
        "chars:101",
        "llama-3",
    ] {
        assert!(matches!(Estimator::parse(name), Err(LoadError::Unknown(_))), "{name}");
    }
}

#[test]
fn an_unknown_model_counts_as_the_newest_of_its_provider() {
    let photo = json!({"type": "image", "url": "https://example.org/a", "width": 4032, "height": 3024});
    let counts = |name: &str| {
        let estimator = Estimator::parse(name).expect("accepted");
        (estimator.count(&"hello world ".repeat(50)), part(estimator, photo.clone()))
    };
    for (unknown, newest) in [
        ("tiktoken:gpt-99", "gpt-6"),
        ("o9-mini", "gpt-6"),
        ("openai:aurora", "gpt-6"),
        ("anthropic:ballad", "claude-opus-5-5"),
        ("claude-opus-10-1", "claude-opus-5-5"),
        ("us.anthropic.claude-next-v1:1", "claude-opus-5-5"),
        ("gemini:pro", "gemini-3-pro"),
        ("gemini-exp-1206", "gemini-3-pro"),
    ] {
        assert_eq!(counts(unknown), counts(newest), "{unknown}");
    }
}

#[test]
fn text_counts_as_published() {
    let estimator = gpt_4o();
    assert_eq!(estimator.count(""), 0);
    assert_eq!(estimator.count("hello world"), 2);
    assert_eq!(estimator.count("antidisestablishmentarianism"), 6);
    // Special tokens are text when a user types them.
    assert!(estimator.count("<|endoftext|>") > 1);
    assert_eq!(Estimator::parse("chars:4").expect("known").count("héllo"), 2);
}

#[test]
fn other_providers_count_by_a_factor() {
    let text = "The quick brown fox jumps over the lazy dog. ".repeat(10); // 101 tokens
    let count = |name: &str| Estimator::parse(name).expect("known").count(&text);
    let expected =
        [("gpt-4o", 101), ("claude-sonnet-4-6", 117), ("claude-opus-4-7", 152), ("gemini-3-pro", 107)];
    assert_eq!(expected.map(|(name, _)| (name, count(name))), expected);
}

#[test]
fn a_message_costs_its_framing_its_role_and_its_parts() {
    let text = r#"{"type":"text","text":"hello world"}"#;
    let measured = gpt_4o().measure("user", &[text, text], None);
    assert_eq!(measured, Measured { total: MESSAGE_OVERHEAD_TOKENS + 1 + 2 + 2, parts: vec![2, 2] });
    assert_eq!(gpt_4o().measure("user", &[], None).total, MESSAGE_OVERHEAD_TOKENS + 1);
}

#[test]
fn a_text_part_costs_only_its_text() {
    let estimator = letters();
    assert_eq!(part(estimator, json!({"type": "text", "text": "four"})), 4);
    assert_eq!(part(estimator, json!({"text": "a\nb\"", "type": "text", "state": "done", "n": [1]})), 4);
    assert_eq!(part(estimator, json!({"type": "thinking", "thinking": "hmm", "signature": "EqQBCg=="})), 3);
    // Duplicate fields: the last one counts, as for other readers.
    assert_eq!(raw_part(estimator, r#"{"type":"text","text":"long","text":"x"}"#), 1);
    assert_eq!(raw_part(estimator, r#"{"type":"text","text":"\u00e9\ud83d\ude00"}"#), 2);
}

#[test]
fn a_tool_part_costs_its_compact_json() {
    let estimator = letters();
    let pretty = "{ \"type\": \"tool_call\",\n \"name\": \"lookup\", \"payload\": { \"sku\": \"A-19\" } }";
    assert_eq!(raw_part(estimator, pretty), "name:lookup,payload:{\"sku\":\"A-19\"}".len() as u32);
    // A model sees JSON in a string without the escapes of the JSON around it.
    let call = json!({"type": "tool-call", "arguments": "{\"a\":\"b\"}"});
    assert_eq!(part(estimator, call), "arguments:{\"a\":\"b\"}".len() as u32);
    // A text part whose text is not a string is counted like any other part.
    assert_eq!(part(estimator, json!({"type": "text", "text": 5})), "text:5".len() as u32);
}

#[test]
fn binary_parts_cost_the_same_whatever_their_base64_text() {
    let estimator = gpt_4o();
    let base64 = "iVBORw0KGgo".repeat(1000);
    let url = format!("data:image/png;base64,{base64}");
    for image in [
        json!({"type": "image", "image": base64}),
        json!({"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": base64}}),
        json!({"type": "image_url", "image_url": {"url": url}}),
        json!({"type": "image_url", "image_url": {"url": "https://example.org/a.png"}}),
        json!({"type": "file", "mediaType": "image/png", "url": url, "filename": "a.png"}),
    ] {
        assert_eq!(part(estimator, image.clone()), 765, "{image}");
    }
    assert_eq!(part(estimator, json!({"type": "image_url", "image_url": {"url": url, "detail": "low"}})), 85);
    assert_eq!(
        part(estimator, json!({"type": "image", "image": base64, "width": 1024, "height": 1024})),
        765
    );
    assert_eq!(part(estimator, json!({"type": "image", "image": url, "width": 4096, "height": 8192})), 1105);
}

#[test]
fn files_cost_by_class_and_size() {
    let estimator = letters();
    let base64 = "AAAA".repeat(1_000); // 3,000 bytes
    let file = |media_type: &str| json!({"type": "file", "mediaType": media_type, "data": base64});
    assert_eq!(part(estimator, file("application/pdf")), 1_515);
    assert_eq!(part(estimator, file("application/zip")), 60);
    assert_eq!(part(estimator, file("text/csv")), 750);
    assert_eq!(part(estimator, file("audio/wav")), 2);
    assert_eq!(part(estimator, json!({"type": "file", "file_id": "file-7"})), 1_515);
    let document = json!({"type": "document", "source": {"type": "text", "data": "plain words"}});
    assert_eq!(part(estimator, document), 3);
}

#[test]
fn base64_within_a_tool_result_is_not_text_but_long_words_are() {
    let estimator = letters();
    let base64: String = "aB3/".repeat(500); // 1,500 bytes
    let result = |content: serde_json::Value| json!({"type": "tool_result", "content": content});
    let empty = part(estimator, result(json!([null])));
    assert_eq!(part(estimator, result(json!([base64]))), empty + 30);
    let image = json!([{"type": "image", "source": {"data": base64}}]);
    assert_eq!(part(estimator, result(image)), empty + 765);
    assert_eq!(part(estimator, result(json!(["f0".repeat(500)]))), empty - 4 + 1_002);
}

#[test]
fn tool_results_that_list_or_contain_files_are_text() {
    let estimator = letters();
    let result =
        |payload: serde_json::Value| part(estimator, json!({"type": "tool_result", "payload": payload}));
    let listed = json!([{"type": "file", "name": "a.rs", "url": "https://example.com/a.rs"}]);
    assert_eq!(result(listed.clone()), format!("payload:{listed}").len() as u32);
    let content = "fn main() {} ".repeat(1_000);
    let read = json!({"type": "file", "path": "a.rs", "mimeType": "text/rust", "content": content});
    assert_eq!(result(read.clone()), format!("payload:{read}").len() as u32);
    for sent in [
        json!({"type": "image", "source": {"type": "url", "url": "https://example.com/a.png"}}),
        json!({"type": "image", "data": "AAAA", "mimeType": "image/png"}),
        json!({"type": "image_url", "image_url": {"url": "https://example.com/a.png"}}),
        json!({"type": "image", "image": {"url": "https://example.com/a.png"}}),
        json!({"type": "image", "image": "https://example.com/a.png"}),
        json!({"type": "image", "url": "https://example.com/a.png"}),
        json!({"type": "file", "url": "https://example.com/a.png", "mediaType": "image/png"}),
    ] {
        assert_eq!(result(json!([sent])), result(json!([null])) + 765, "{sent}");
    }
}

#[test]
fn a_given_count_is_kept_and_spread() {
    let text = r#"{"type":"text","text":"hello world"}"#;
    let image = r#"{"type":"image","url":"https://example.org/a.png"}"#;
    let one = letters().measure("user", &[text], Some(77));
    assert_eq!(one, Measured { total: 77, parts: vec![77] });
    let two = letters().measure("user", &[text, image], Some(800));
    assert_eq!(two.total, 800);
    assert!(two.parts[0] < 10 && two.parts[0] + two.parts[1] == 800, "{two:?}");
    assert_eq!(letters().measure("user", &[], Some(5)).parts, Vec::<u32>::new());
}

#[test]
fn an_image_costs_by_its_pixels_wherever_its_size_is_given() {
    let estimator = Estimator::parse("tiktoken:gpt-5.6").expect("known");
    let png = encode(b"\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR\0\0\x0f\xc0\0\0\x0b\xd0\x08\x02\0\0\0");
    let name = "https://example.org/deck-4032x3024.jpg?v=2";
    for image in [
        json!({"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": png}}),
        json!({"type": "input_image", "image_url": format!("data:image/png;base64,{png}")}),
        json!({"type": "image", "image": {"format": "png", "source": {"bytes": png}}}),
        json!({"type": "inlineData", "inlineData": {"mimeType": "image/png", "data": png}}),
        json!({"type": "input_image", "image_url": name}),
        json!({"type": "image_url", "image_url": {"url": "https://example.org/a", "width": 4032, "height": 3024}}),
    ] {
        assert_eq!(part(estimator, image.clone()), 11_970, "{image}");
        let result = json!({"type": "tool_result", "content": [image, null]});
        let empty = json!({"type": "tool_result", "content": [null, null]});
        if result.to_string().contains("\"type\":\"i") {
            assert_eq!(part(estimator, result), part(estimator, empty) + 11_970);
        }
    }
}

#[test]
fn reasoning_that_only_its_provider_can_read_costs_by_its_length() {
    let encrypted = "Z0FB".repeat(40); // 120 bytes
    for reasoning in [
        json!({"type": "reasoning", "id": "rs_3", "summary": [], "encrypted_content": encrypted}),
        json!({"type": "thinking", "thinking": "", "signature": encrypted}),
        json!({"type": "reasoningContent", "reasoningContent": {"reasoningText": {"text": "", "signature": encrypted}}}),
        json!({"type": "redacted_thinking", "data": encrypted}),
        json!({"type": "reasoningContent", "reasoningContent": {"redactedContent": encrypted}}),
        json!({"type": "reasoning", "text": "", "providerMetadata": {"openai": {"reasoningEncryptedContent": encrypted}}}),
    ] {
        assert_eq!(part(letters(), reasoning.clone()), 30, "{reasoning}");
    }
    let bedrock = json!({"reasoningText": {"text": "hmm", "signature": encrypted}});
    assert_eq!(part(letters(), json!({"type": "reasoningContent", "reasoningContent": bedrock})), 3);
    assert_eq!(part(letters(), json!({"type": "text", "text": "four", "thoughtSignature": encrypted})), 4);
}

#[test]
fn encrypted_content_in_other_parts_costs_by_its_length() {
    let encrypted = "Z0FB".repeat(600);
    let call = json!({"name": "f"});
    for (mut sent, at, tokens) in [
        (
            json!({"type": "web_search_tool_result", "content": [{"encrypted_content": null}]}),
            "/content/0/encrypted_content",
            800,
        ),
        (
            json!({"type": "tool-result", "output": [{"encryptedContent": null}]}),
            "/output/0/encryptedContent",
            800,
        ),
        (
            json!({"type": "functionCall", "functionCall": call, "thoughtSignature": null}),
            "/thoughtSignature",
            450,
        ),
        (
            json!({"type": "function", "function": call, "extra_content": {"google": {"thought_signature": null}}}),
            "/extra_content/google/thought_signature",
            450,
        ),
        (
            json!({"type": "toolResponse", "toolResponse": {}, "thoughtSignature": null}),
            "/thoughtSignature",
            0,
        ),
        (json!({"type": "not_invented_yet", "signature": null}), "/signature", 450),
    ] {
        let without = part(letters(), sent.clone());
        *sent.pointer_mut(at).expect("a field") = json!(encrypted);
        assert_eq!(part(letters(), sent), without + tokens, "{at}");
    }
}

#[test]
fn an_unknown_part_costs_its_content() {
    let unknown = json!({"type": "program", "code": "print(1)", "caller": null});
    assert_eq!(part(letters(), unknown), "code:print(1)".len() as u32);
    let drawn = json!({"type": "sketch", "png": "iVBORw0KGgo".repeat(1_000)});
    assert_eq!(part(letters(), drawn), "png:null".len() as u32 + 765);
    let ids = "Order1\n".repeat(200);
    assert_eq!(part(letters(), json!({"type": "list", "ids": ids})), 4 + 1_400, "not base64");
}

#[test]
fn a_document_costs_its_text_and_its_citations() {
    let text = "plain words ".repeat(100);
    for content in [json!(text), json!("x".repeat(1_200)), json!([{"type": "text", "text": text}])] {
        let document = json!({"type": "document", "source": {"type": "content", "content": content}});
        assert_eq!(part(letters(), document.clone()), 300);
        assert_eq!(part(Estimator::parse("claude-opus-4-7").expect("known"), document), 450);
    }
    let cited =
        json!({"type": "document", "source": {"data": text}, "citations": {"enabled": true}}).to_string();
    let total = letters().measure("", &[&cited, &cited], None).total;
    assert_eq!(total, MESSAGE_OVERHEAD_TOKENS + CITATIONS_TOKENS + 2 * 300);
}

#[test]
fn a_video_costs_by_the_duration_in_its_header() {
    let boxed = |name: &str, content: &[u8]| {
        [&(content.len() as u32 + 8).to_be_bytes(), name.as_bytes(), content].concat()
    };
    let header = [[0; 4], [0; 4], [0; 4], 1_000u32.to_be_bytes(), 13_500u32.to_be_bytes()].concat();
    let file =
        [boxed("ftyp", b"isom"), boxed("mdat", &[7; 5_000]), boxed("moov", &boxed("mvhd", &header))].concat();
    let video = json!({"type": "inlineData", "inlineData": {"mimeType": "video/mp4", "data": encode(&file)}});
    assert_eq!(part(Estimator::parse("gemini-2.5-flash").expect("known"), video), 14 * (263 + 32));
}

#[test]
fn parts_that_no_model_sees_cost_nothing() {
    for unsent in [
        json!({"type": "step-start"}),
        json!({"type": "data-chart", "id": "c1", "data": {"points": [[1, 210], [2, 198]]}}),
        json!({"type": "source-url", "sourceId": "s", "url": "https://example.org"}),
        json!({"type": "cachePoint", "cachePoint": {"type": "default"}}),
    ] {
        assert_eq!(part(letters(), unsent.clone()), 0, "{unsent}");
    }
}

#[test]
fn a_call_in_an_envelope_costs_its_name_and_arguments() {
    let arguments = r#"{"sku":"A-19"}"#;
    let input: serde_json::Value = serde_json::from_str(arguments).expect("JSON");
    let expected = |field: &str| format!("name:lookup,{field}:{arguments}").len() as u32;
    for (call, field) in [
        (
            json!({"type": "function", "id": "call_1", "function": {"name": "lookup", "arguments": arguments}}),
            "arguments",
        ),
        (
            json!({"type": "functionCall", "functionCall": {"id": "1", "name": "lookup", "args": input}}),
            "args",
        ),
        (
            json!({"type": "toolUse", "toolUse": {"toolUseId": "1", "name": "lookup", "input": input}}),
            "input",
        ),
        (
            json!({"type": "functionResponse", "functionResponse": {"name": "lookup", "response": input}}),
            "response",
        ),
    ] {
        assert_eq!(part(letters(), call.clone()), expected(field), "{call}");
    }
    assert_eq!(part(letters(), json!({"type": "refusal", "refusal": "No."})), 3);
}

#[test]
fn a_pdf_costs_by_its_pages_and_never_by_its_size_alone() {
    let estimator = Estimator::parse("claude-sonnet-4-5").expect("known");
    let page = 1_568 + 750 * 115 / 100;
    let pdf = |content: &[u8]| {
        let source = json!({"media_type": "application/pdf", "data": encode(content)});
        json!({"type": "document", "source": source})
    };
    let object = b"7 0 obj\n<< /Type /Page /Parent 2 0 R >>\nendobj\n";
    let tree = b"%PDF-1.7\n<< /Type /Pages /Count 12 >>\n".to_vec();
    assert_eq!(part(estimator, pdf(&[tree, object.repeat(12)].concat())), 12 * page);
    let padded = [object.as_slice(), &[b' '; 9_973]].concat();
    assert_eq!(part(estimator, pdf(&padded.repeat(40))), 40 * page);
    assert_eq!(part(estimator, pdf(&vec![7; 9_000])), page);
    let scan = pdf(&vec![7; 600_000]);
    assert_eq!(part(estimator, scan.clone()), 2 * page);
    for model in ["gpt-4o", "gpt-5.6", "claude-opus-4-7", "gemini-3-pro"] {
        let tokens = part(Estimator::parse(model).expect("known"), scan.clone());
        assert!(tokens < 8_000, "{model}: {tokens} do not fit the default budget");
    }
    assert_eq!(
        part(estimator, json!({"type": "file", "mediaType": "application/pdf", "url": "x", "pages": 5})),
        5 * page
    );
}

proptest! {
    #[test]
    fn shares_of_a_given_count_add_up_to_it(total in any::<u32>(), texts in prop::collection::vec(".{0,40}", 1..8)) {
        let parts: Vec<String> = texts.iter().map(|text| json!({"type": "text", "text": text}).to_string()).collect();
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        let shares = letters().spread(total, &parts);
        prop_assert_eq!(shares.iter().map(|share| u64::from(*share)).sum::<u64>(), u64::from(total));
    }

    #[test]
    fn any_text_is_a_part_that_can_be_counted(text in "\\PC{0,60}") {
        raw_part(letters(), &text);
        raw_part(letters(), &json!({"type": "tool_result", "content": [text, {"type": "image", "data": text}]}).to_string());
    }
}
