//! What a model reads has the words that were sent, however they were encoded.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use encoding_rs::SHIFT_JIS;

use super::*;
use crate::intake::Message;
use crate::tokens::Estimator;

const CSV: &str = "商品名,在庫数\r\nりんご,12\r\n";
const PICTURE: &str = "data:image/gif;base64,R0lGODlhAQABAAAAACw=";

fn bodies_of(messages: &[String]) -> Vec<String> {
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
