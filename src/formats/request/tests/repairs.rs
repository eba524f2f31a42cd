//! One bad message never blocks a conversation, and its repair changes nothing else.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::super::super::Format;
use super::super::{Change, RequestInput, Shown, Target, Unready, request};
use super::rare::{asked, bodies, said, user_message};
use super::{changes, messages, shown, window, written};
use crate::providers::rules;

/// Makes a strict request, and checks it as the chat templates of Mistral and Gemma do.
pub(super) fn strict(shown: &[Shown<'_>]) -> Result<Value, Unready> {
    let request = written(shown, Target { strict: true, ..Format::OpenaiChat.into() }, false)?;
    assert_eq!(rules::broken(Format::OpenaiChat, &request), [""; 0], "{request:#}");
    let all = messages(&request);
    let after_system = &all[usize::from(all[0]["role"] == "system")..];
    let words =
        after_system.iter().filter(|message| message["role"] != "tool" && message["tool_calls"].is_null());
    assert!(
        words.zip(["user", "assistant"].iter().cycle()).all(|(said, role)| said["role"] == *role),
        "{request:#}"
    );
    for id in all.iter().filter_map(|message| message["tool_call_id"].as_str()) {
        assert!(id.len() == 9 && id.bytes().all(|byte| byte.is_ascii_alphanumeric()), "{id}");
    }
    Ok(request)
}

#[test]
fn a_repaired_call_keeps_its_other_fields() {
    let call = |id: &str, name: &str, arguments: &str| {
        let function = json!({"name": name, "arguments": arguments});
        json!({"id": id, "type": "function", "function": function, "extra_content": {"google": "c2ln"}})
    };
    let repaired = |call: Value| {
        let result = json!({"role": "tool", "tool_call_id": call["id"], "content": "41"});
        let bodies = bodies(&[user_message(), json!({"role": "assistant", "tool_calls": [call]}), result]);
        let request = written(&shown(&bodies), Format::OpenaiChat, false).unwrap();
        let call = &messages(&request)[1]["tool_calls"][0];
        let result = &messages(&request)[2];
        assert_eq!(call["id"], result["tool_call_id"]);
        (call.clone(), changes(&shown(&bodies), Format::OpenaiChat))
    };
    let wrapped = json!({"input": "{\"pa"}).to_string();
    assert_eq!(repaired(call("a", "f", "{\"pa")), (call("a", "f", &wrapped), vec![(2, Change::Arguments)]));
    assert_eq!(repaired(call("a", "f", "")), (call("a", "f", "{}"), vec![(2, Change::Arguments)]));
    assert_eq!(repaired(call("a", "", "{}")), (call("a", "tool", "{}"), vec![(2, Change::Name)]));
    assert_eq!(repaired(call("", "f", "{}")), (call("call", "f", "{}"), vec![(2, Change::CallId)]));
    let signed = call(&format!("a__thought__{}", "c2ln".repeat(20)), "f", "{}");
    assert_eq!(repaired(signed.clone()), (signed, vec![]));
}

#[test]
fn parsed_output_is_sent_as_text() {
    let bodies = bodies(&[user_message(), said("assistant", json!({"age": 3})), user_message()]);
    let request = written(&shown(&bodies), Format::OpenaiChat, false).unwrap();
    assert_eq!(messages(&request)[1]["content"], r#"{"age":3}"#);
    assert_eq!(changes(&shown(&bodies), Format::OpenaiChat), [(2, Change::ContentAsText)]);
}

/// An image block of Anthropic. Only the header of its PNG is there.
fn image(width: u32, padding: usize) -> Value {
    let header =
        [&b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR"[..], &width.to_be_bytes(), &100_u32.to_be_bytes()].concat();
    let data = STANDARD.encode([header, vec![0; padding + 6]].concat());
    json!({"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": data}})
}

/// The number of images in the request after each message, and for which message images last had to go.
fn attached(images: &[Value], format: Format, cut_to: Option<f64>) -> (usize, u64) {
    let bodies = bodies(&images.iter().map(|image| said("user", json!([image]))).collect::<Vec<_>>());
    let shown = shown(&bodies);
    let mut request = request(RequestInput { cut_to, ..window(&shown) }, format.into()).unwrap();
    let mut json = Vec::new();
    request.write(&mut json);
    let count = String::from_utf8(json).unwrap().matches("iVBOR").count();
    assert_eq!(count + request.notes.len(), images.len());
    (count, request.displaced_by)
}

#[test]
fn the_oldest_images_give_way() {
    let small = |count| vec![image(640, 0); count];
    assert_eq!(attached(&small(100), Format::Anthropic, None), (100, 0));
    assert_eq!(attached(&small(102), Format::Anthropic, None), (100, 102));
    assert_eq!(attached(&[small(30), vec![image(2_560, 0)]].concat(), Format::Anthropic, None), (20, 31));
    assert_eq!(attached(&small(21), Format::Bedrock, None), (20, 21));
    assert_eq!(attached(&[image(8_001, 0), image(640, 4 << 20)], Format::Bedrock, None), (0, 0));
    let batches = [20, 21, 22, 31, 32].map(|count| attached(&small(count), Format::Bedrock, Some(0.5)));
    assert_eq!(batches, [(20, 0), (10, 21), (11, 21), (20, 21), (10, 32)]);
}

#[test]
fn a_media_type_follows_the_content() {
    let mut wrong = image(640, 0);
    wrong["cache_control"] = json!({"type": "ephemeral"});
    let right = wrong.clone();
    wrong["source"]["media_type"] = json!("image/jpeg");
    let result =
        |image| said("user", json!([{"type": "tool_result", "tool_use_id": "a", "content": [image]}]));
    let call = said("assistant", json!([{"type": "tool_use", "id": "a", "name": "see", "input": {}}]));
    let sent = [user_message(), call, result(wrong)];
    assert_eq!(asked(&sent, Format::Anthropic).unwrap()[2], result(right));
    assert_eq!(changes(&shown(&bodies(&sent)), Format::Anthropic), [(3, Change::MediaType)]);
}

#[test]
fn a_link_gets_a_type_or_becomes_text() {
    let link = |url| [said("user", json!([{"type": "image_url", "image_url": {"url": url}}]))];
    let file =
        &asked(&link("https://example.com/a.webp?s=1"), Format::Gemini).unwrap()[0]["parts"][0]["fileData"];
    assert_eq!(file["mimeType"], "image/webp");
    let text = &asked(&link("gs://shop/a.jpg"), Format::Anthropic).unwrap()[0]["content"][0]["text"];
    assert_eq!(text, "[image: gs://shop/a.jpg]");
}

#[test]
fn gemini_gets_only_files_that_it_reads() {
    for (mime, is_sent) in [
        ("image/svg+xml", false),
        ("image/x-icon", false),
        ("application/zip", false),
        ("application/octet-stream", false),
        ("application/msword", false),
        ("image/heif", true),
        ("audio/aiff", true),
        ("text/csv", true),
        ("application/pdf", true),
    ] {
        let own = json!({"inlineData": {"mimeType": mime, "data": "AAAA"}});
        let foreign = said("user", json!([{"type": "file", "mediaType": mime, "data": "AAAA"}]));
        for sent in [[json!({"role": "user", "parts": [own]})], [foreign]] {
            assert_eq!(asked(&sent, Format::Gemini).unwrap()[0]["parts"][0] == own, is_sent, "{sent:?}");
            let notes = changes(&shown(&bodies(&sent)), Format::Gemini);
            assert_eq!(notes.contains(&(1, Change::UnsupportedMedia)), !is_sent, "{sent:?}");
        }
    }
    let pdf =
        |mime| json!({"role": "user", "parts": [{"inlineData": {"mimeType": mime, "data": "JVBERi0x"}}]});
    assert_eq!(asked(&[pdf("application/octet-stream")], Format::Gemini).unwrap(), [pdf("application/pdf")]);
}

#[test]
fn no_provider_gets_an_archive() {
    let source = json!({"type": "base64", "media_type": "application/zip", "data": "UEsDBA=="});
    let url = "data:application/x-zip-compressed;base64,UEsDBA==";
    for part in [
        json!({"type": "document", "source": source}),
        json!({"type": "file", "file": {"filename": "a.zip", "file_data": url}}),
        json!({"type": "input_file", "filename": "a.zip", "file_data": url}),
        json!({"type": "input_file", "file_url": "https://example.com/a.tar.gz"}),
    ] {
        let bodies = bodies(&[said("user", json!([part]))]);
        for format in Format::ALL.into_iter().filter(|format| *format != Format::AiSdk) {
            let notes = changes(&shown(&bodies), format);
            assert!(notes.contains(&(1, Change::UnsupportedMedia)), "{part} for {}", format.name());
        }
    }
}

#[test]
fn claude_gets_a_text_file_in_base64_as_text() {
    let source = json!({"type": "base64", "media_type": "text/csv", "data": STANDARD.encode("a,b")});
    let sent = [said("user", json!([{"type": "document", "source": source}]))];
    assert_eq!(asked(&sent, Format::Anthropic).unwrap()[0]["content"][0]["text"], "[file]\na,b");
}

#[test]
fn chat_templates_get_one_system_message_and_alternating_roles() {
    let sent = [
        ("system", "A"),
        ("system", "B"),
        ("assistant", "C"),
        ("user", "D"),
        ("assistant", ""),
        ("system", "E"),
    ];
    let bodies = bodies(&sent.map(|(role, text)| said(role, json!(text))));
    let opening = said("user", json!("(The assistant speaks first.)"));
    let expected = [said("system", json!("A\n\nB")), opening, said("assistant", json!("C"))];
    assert_eq!(messages(&written(&shown(&bodies), Format::OpenaiChat, false).unwrap())[..3], expected);
    let expected = [&expected[..], &[said("user", json!("D\n\nE"))]].concat();
    assert_eq!(messages(&strict(&shown(&bodies)).unwrap()), expected);
}
