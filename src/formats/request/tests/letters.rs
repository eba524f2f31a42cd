//! What a model reads has the words that were sent, however they were encoded.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use encoding_rs::SHIFT_JIS;

use super::*;
use crate::intake::Message;
use crate::tokens::Estimator;

const CSV: &str = "商品名,在庫数\r\nりんご,12\r\n";
const PICTURE: &str = "data:image/gif;base64,R0lGODlhAQABAAAAACw=";

pub(super) fn bodies_of(messages: &[String]) -> Vec<String> {
    let body = |json: &String| Message::read(json, None).unwrap().body();
    messages.iter().map(|json| String::from_utf8(body(json).to_vec()).unwrap()).collect()
}

/// The request as text, and its changes.
fn sent(messages: &[String], format: Format) -> (String, Vec<Change>) {
    let bodies = bodies_of(messages);
    let shown = shown(&bodies);
    let changes = changes(&shown, format).into_iter().map(|(_, change)| change);
    (made(&shown, format, false).unwrap().to_string(), changes.collect())
}

#[test]
fn arguments_get_letters_unless_a_provider_wrote_their_text() {
    let input = r#"{"city":"\u672d\u5e4c","path":"a\/b"}"#;
    let round = |call: String| {
        let result = json!({"role": "tool", "tool_call_id": "c1", "content": "done"});
        [json!({"role": "user", "content": "Go"}).to_string(), call, result.to_string()]
    };
    let part = format!(r#"{{"type":"tool_use","id":"c1","name":"go","input":{input}}}"#);
    let of_claude = round(format!(r#"{{"role":"assistant","content":[{part}]}}"#));
    let call = json!({"id": "c1", "type": "function", "function": {"name": "go", "arguments": input}});
    let of_openai = round(json!({"role": "assistant", "tool_calls": [call]}).to_string());
    for format in [Format::OpenaiChat, Format::OpenaiResponses] {
        for (messages, arguments) in [(&of_claude, r#"{"city":"札幌","path":"a/b"}"#), (&of_openai, input)]
        {
            let (request, _) = sent(messages, format);
            assert!(request.contains(&json!(arguments).to_string()), "{request}");
        }
    }
}

#[test]
fn a_text_file_is_sent_in_utf8_or_named() {
    let shift_jis = STANDARD.encode(SHIFT_JIS.encode(CSV).0);
    let file = |mime: &str, data: &str| {
        let part = json!({"type": "file", "mediaType": mime, "url": format!("data:text/csv;base64,{data}")});
        json!({"id": "q", "role": "user", "parts": [{"type": "text", "text": "Sum it."}, part]})
    };
    let document = json!({"document": {"format": "csv", "name": "a", "source": {"bytes": shift_jis}}});
    let of_bedrock = json!({"role": "user", "content": [{"text": "Sum it."}, document]});
    let binary = STANDARD.encode(Vec::from_iter(0..=255));
    for format in Format::ALL {
        for (message, note) in [
            (file("text/csv", &STANDARD.encode(CSV)), None),
            (file("text/csv; charset=Shift_JIS", &shift_jis), None),
            (file("text/csv", &shift_jis), Some(Change::GuessedEncoding)),
            (of_bedrock.clone(), Some(Change::GuessedEncoding)),
            (file("text/csv", &binary), Some(Change::UndecodableText)),
        ] {
            let (request, changes) = sent(&[message.to_string()], format);
            let has_words = request.contains("在庫数") || request.contains(&STANDARD.encode(CSV));
            assert_eq!(has_words, note != Some(Change::UndecodableText), "{request}");
            assert!(!request.contains(&shift_jis) && !request.contains(&binary), "{request}");
            assert_eq!(changes, Vec::from_iter(note), "{request}");
        }
    }
}

#[test]
fn decoding_changes_nothing_else_of_a_part() {
    let parts = |data: &str, charset: &str| {
        let options = json!({"anthropic": {"citations": {"enabled": true}}});
        let mime = format!("text/csv; charset={charset}");
        let url = format!("data:text/csv;charset={charset};base64,{data}");
        let citations = json!({"enabled": true});
        [
            (
                Format::Bedrock,
                json!({"document": {"format": "csv", "name": "a", "source": {"bytes": data}, "context": "Stock", "citations": citations}}),
            ),
            (
                Format::AiSdk,
                json!({"type": "file", "mediaType": mime, "data": data, "providerOptions": options}),
            ),
            (
                Format::OpenaiResponses,
                json!({"type": "input_file", "filename": "a.csv", "file_data": url, "detail": "high"}),
            ),
        ]
    };
    let stored = parts(&STANDARD.encode(SHIFT_JIS.encode(CSV).0), "Shift_JIS");
    for ((format, stored), (_, expected)) in stored.into_iter().zip(parts(&STANDARD.encode(CSV), "utf-8")) {
        let bodies = bodies_of(&[json!({"role": "user", "content": [stored]}).to_string()]);
        let request = written(&shown(&bodies), format, false).unwrap();
        assert_eq!(messages(&request)[0]["content"][0], expected);
    }
}

#[test]
fn a_csv_with_the_media_type_of_excel_is_read_and_counted_as_text() {
    let csv = STANDARD.encode(CSV.repeat(100));
    let file = |mime: &str, name: &str, data: &str| {
        let part = json!({"type": "file", "mediaType": mime, "filename": name, "data": data});
        [json!({"role": "user", "content": [part]}).to_string()]
    };
    let count = |file: &[String]| Estimator::parse("gpt-4o").unwrap().measure_stored(&bodies_of(file)[0]);
    let excel = "application/vnd.ms-excel";
    let (of_windows, usual) = (file(excel, "a.CSV", &csv), file("text/csv", "a.CSV", &csv));
    assert_eq!(count(&of_windows), count(&usual));
    for format in Format::ALL.into_iter().filter(|format| *format != Format::AiSdk) {
        assert_eq!(sent(&of_windows, format), sent(&usual, format));
    }
    for workbook in [file(excel, "a.xls", &csv), file(excel, "a.csv", "0M8R4KGxGuE=")] {
        assert_eq!(sent(&workbook, Format::OpenaiChat).1, [Change::UnsupportedMedia]);
    }
    let of_gemini = json!({"role": "user", "parts": [{"inlineData": {"mimeType": excel, "data": csv}}]});
    assert!(sent(&[of_gemini.to_string()], Format::Gemini).0.contains(r#""mimeType":"text/csv""#));
}

#[test]
fn files_and_calls_of_ai_sdk_4_are_sent_once_and_counted() {
    let attachments = json!([{"name": "a.gif", "contentType": "image/gif", "url": PICTURE}]);
    let asks =
        json!({"id": "q", "role": "user", "content": "This?", "experimental_attachments": attachments});
    let call = |step: u64| {
        let id = format!("c{step}");
        json!({"state": "result", "step": step, "toolCallId": id, "toolName": "stock", "args": {}, "result": [step]})
    };
    let reply =
        json!({"id": "a", "role": "assistant", "content": "Yes.", "toolInvocations": [call(0), call(1)]});
    let with_parts = |message: &Value, parts: Value| {
        let mut message = message.clone();
        message["parts"] = parts;
        message.to_string()
    };
    let text = |text: &str| json!({"type": "text", "text": text});
    let file = json!({"type": "file", "mediaType": "image/gif", "filename": "a.gif", "url": PICTURE});
    let part = |step| json!({"type": "tool-invocation", "toolInvocation": call(step)});
    let step = json!({"type": "step-start"});
    let next = json!({"role": "user", "content": "How many?"}).to_string();
    let migrated = [
        with_parts(&asks, json!([text("This?"), file])),
        with_parts(&reply, json!([part(0), step, part(1), step, text("Yes.")])),
        next.clone(),
    ];
    let old = [asks.to_string(), reply.to_string(), next];
    for format in Format::ALL {
        let (request, changes) = sent(&old, format);
        // The AI SDK takes base64 with or without the head of a URL.
        let parsed = |request: &str| request.replace("data:image/gif;base64,", "").parse::<Value>().unwrap();
        assert_eq!(parsed(&request), parsed(&sent(&migrated, format).0));
        assert_eq!((request.matches("R0lGOD").count(), &changes[..]), (1, &[][..]), "{request}");
    }

    let estimator = Estimator::parse("chars:4").unwrap();
    for (json, body) in old.iter().zip(bodies_of(&old[..2])) {
        let extra = estimator.count_extra_fields(&Message::read(json, None).unwrap());
        assert!(extra > 20 && estimator.measure_stored(&body).unwrap().total > extra, "{json}");
    }
}
