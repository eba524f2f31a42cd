//! Plants the word "secret" in everything that a view must hide, and looks for it in what passes.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::reply::tests::{assembly, stored, streams};
use crate::stored::original::original;
use crate::stored::redacted::{is_redacted, placeholder};

/// Messages that no stream has, each after its format. The view `text` shows each "seen" in them.
const MESSAGES: &str = r#"
openai-chat {"role":"user","name":"secret","content":[{"type":"text","text":"seen"},{"type":"image_url","image_url":{"url":"seen"}},{"type":"file","file":{"filename":"seen","file_data":"seen"}}]}
openai-chat {"role":"assistant","content":"seen","annotations":[{"type":"url_citation","url_citation":{"url":"seen","content":"secret"}}],"created_at":7}
openai-chat {"role":"assistant","content":null,"function_call":{"name":"secret","arguments":"secret"}}
openai-chat {"role":"assistant","content":null,"audio":{"id":"secret","transcript":"seen"}}
openai-chat {"role":"tool","tool_call_id":"secret","content":"secret"}
openai-chat {"role":"function","name":"secret","content":"secret"}
openai-responses {"role":"user","content":[{"type":"input_text","text":"seen"},{"type":"input_image","image_url":"seen"},{"type":"input_file","filename":"seen","file_id":"seen"}]}
openai-responses {"type":"function_call_output","call_id":"secret","output":[{"type":"input_text","text":"secret"}]}
openai-responses {"type":"image_generation_call","id":"secret","result":"secret"}
anthropic {"role":"user","content":[{"type":"tool_result","tool_use_id":"a","content":[{"type":"text","text":"secret"}]},{"type":"document","title":"seen","context":"secret","source":{"type":"text","data":"seen"}},{"type":"search_result","title":"secret","source":"secret","content":[]}]}
anthropic {"role":"assistant","content":[{"type":"compaction","content":"secret"},{"type":"text","text":"seen"}]}
gemini {"role":"user","parts":[{"functionResponse":{"name":"secret","response":{}}},{"inline_data":{"mime_type":"seen","data":"seen"}}]}
gemini {"role":"model","parts":[{"thought":true,"inlineData":{"data":"secret"}},{"executableCode":{"code":"secret"}},{"text":"seen","thoughtSignature":"secret"}]}
bedrock {"role":"user","content":[{"toolResult":{"toolUseId":"a","content":[{"text":"secret"}]}},{"document":{"name":"seen","context":"secret","source":{"bytes":"seen"}}},{"guardContent":{"text":{"text":"seen"}}}]}
ai-sdk {"id":"seen","role":"user","metadata":{"by":"secret","interrupted":"seen"},"parts":[{"type":"file","mediaType":"seen","url":"seen","providerMetadata":{"p":{"url":"secret"}}},{"type":"data-x","data":"secret"}]}
ai-sdk {"id":"m","role":"assistant","content":"secret","toolInvocations":[{"result":"secret"}],"parts":[{"type":"text","text":"seen"},{"type":"reasoning-file","mediaType":"secret","url":"secret"}]}
ai-sdk {"role":"tool","content":[{"type":"tool-result","toolCallId":"a","output":{"type":"text","value":"secret"}}]}
"#;

/// Stored messages of all formats.
fn bodies() -> Vec<(Option<Format>, String)> {
    let written = MESSAGES.lines().filter_map(|line| line.split_once(' '));
    let mut all: Vec<_> =
        written.map(|(format, message)| (Format::parse(format), message.to_owned())).collect();
    for stream in streams() {
        let messages = assembly(stream.format, None).of(stream.chunks).messages;
        all.extend(messages.into_iter().map(|message| (stream.format.of_messages(), message)));
    }
    all.into_iter().map(|(format, message)| (format, stored(&message, format))).collect()
}

fn object(body: &str) -> Value {
    serde_json::from_str(&format!("{{{body}}}")).unwrap_or_else(|error| panic!("{error}: {body}"))
}

#[test]
fn text_shows_words_and_files_in_their_own_format() {
    for (format, body) in bodies() {
        let shown = View::Text.message(&body).unwrap_or_default();
        assert!(!shown.contains("secret"), "{shown}");
        let in_parts = |body: &str| object(body)["parts"].to_string().matches("seen").count();
        assert_eq!(in_parts(&shown), in_parts(&body), "{shown}");
        assert!(
            body.contains("transcript") || shown.matches("seen").count() == body.matches("seen").count(),
            "{shown}"
        );
        assert!(
            shown.is_empty() || format.is_none_or(|format| original(&shown, format).is_some()),
            "{shown}"
        );
    }
}

#[test]
fn messages_shows_all_parts_and_metadata() {
    for (format, body) in bodies() {
        let shown = View::Messages.message(&body).unwrap();
        let [mut seen, mut all] = [&*shown, &body].map(object);
        let report = seen["metadata"]["reply"].take();
        assert!(!report.to_string().contains("secret"), "{report}");
        assert_eq!(report["finish_reason"], all["metadata"]["reply"].take()["finish_reason"]);
        for name in ["role", "parts", "metadata", "tool_call_id", "reasoning_content"] {
            assert_eq!(seen[name], all[name], "{shown}");
        }
        assert!(format.is_none_or(|format| original(&shown, format).is_some()), "{shown}");
        assert_eq!(View::All.message(&body).unwrap(), body);
    }
}

#[test]
fn a_report_shows_that_a_reply_failed_but_not_the_words_of_its_error() {
    let source = json!({"url": "u", "title": "t", "citations": [{"start": 0, "end": 1}]});
    let text = json!({"finish_reason": "error", "sources": [source]});
    let mut messages = text.clone();
    messages["provider_finish_reason"] = json!("OTHER");
    messages["error"] = json!({"type": "overloaded", "code": "529"});
    let mut all = messages.clone();
    all["provider_finish_details"] = json!({"fallback_credit_token": "secret"});
    all["model"] = json!("secret");
    all["usage"] = json!({"input_tokens": 1});
    all["error"]["message"] = json!("secret");
    let with = |reply| {
        stored(&json!({"role": "assistant", "content": "Hi", "metadata": {"reply": reply}}).to_string(), None)
    };
    for (view, expected) in [(View::Text, &text), (View::Messages, &messages), (View::All, &all)] {
        assert_eq!(view.report(&all.to_string()).parse::<Value>().unwrap(), *expected);
        assert_eq!(object(&view.message(&with(&all)).unwrap())["metadata"]["reply"], *expected);
    }
    // An application's own field of that name is ordinary metadata.
    let own = json!({"to": 7, "sources": [source]});
    let seen = [View::Text, View::Messages]
        .map(|view| object(&view.message(&with(&own)).unwrap())["metadata"].take());
    assert_eq!(seen, [json!({}), json!({"reply": own})]);
}

#[test]
fn no_view_shows_signals_or_empty_chunks() {
    let signals = [Signal::Restart, Signal::Done, Signal::Error("\"secret\"")].map(Signal::to_chunk);
    for (view, format) in [View::Text, View::Messages, View::All]
        .into_iter()
        .flat_map(|view| ReplyFormat::ALL.map(|format| (view, format)))
    {
        for chunk in signals.iter().map(String::as_str).chain([""]) {
            assert_eq!(view.chunk(format, chunk), None, "{chunk}");
        }
    }
}

#[test]
fn other_roles_are_hidden() {
    for role in ["system", "System", "developer", "data", "critic", "user "] {
        let body = format!(r#""role":"{role}","parts":[{{"type":"text","text":"secret"}}],"metadata":{{}}"#);
        assert_eq!([View::Text, View::Messages].map(|view| view.message(&body)), [None, None], "{role}");
    }
}

#[test]
fn a_redacted_message_keeps_its_position() {
    let body =
        stored(r#"{"id":"m","role":"user","parts":[{"type":"text","text":"a"}]}"#, Some(Format::AiSdk));
    let body = placeholder(&body).unwrap().body;
    assert!(is_redacted(View::Text.message(std::str::from_utf8(&body).unwrap()).unwrap().as_bytes()));
}

#[test]
fn chunks_keep_their_text_and_nothing_hidden() {
    for stream in streams() {
        for (view, chunk) in
            stream.chunks.iter().flat_map(|chunk| [(View::Text, chunk), (View::Messages, chunk)])
        {
            let shown = view.chunk(stream.format, chunk);
            let text = shown.as_deref().and_then(|shown| view.format(stream.format).text_delta(shown));
            assert_eq!(text, stream.format.text_delta(chunk), "{}", stream.name);
            if (view, stream.format) == (View::Messages, ReplyFormat::Of(Format::AiSdk)) {
                assert_eq!(shown.unwrap(), *chunk);
            } else {
                assert!(!shown.unwrap_or_default().contains("secret"), "{chunk}");
            }
        }
    }
}

/// Adds the field `name` to one of the objects within a value, counting from the outside in.
fn plant(value: &mut Value, left: &mut usize, name: &str, marker: &Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| plant(item, left, name, marker)),
        Value::Object(fields) => {
            let is_here = *left == 0;
            *left = left.wrapping_sub(1);
            fields.values_mut().for_each(|field| plant(field, left, name, marker));
            fields.extend(is_here.then(|| (name.to_owned(), marker.clone())));
        }
        _ => {}
    }
}

/// A new field with any value, or a field that passes with a new one inside.
fn marker() -> impl Strategy<Value = (&'static str, Value)> {
    let new =
        prop::sample::select(&["secret", "providerMetadata", "messageMetadata", "instructions", "usage"][..]);
    let known =
        prop::sample::select(&["url", "title", "id", "state", "source", "citations", "interrupted"][..]);
    let shapes = vec![json!("secret"), json!({"type": "text", "text": "secret"}), json!(["secret"])];
    let wrapped =
        vec![json!({"new": "secret"}), json!([{"new": "secret"}]), json!(["secret"]), json!([["secret"]])];
    prop_oneof![(new, prop::sample::select(shapes)), (known, prop::sample::select(wrapped))]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 4, ..ProptestConfig::default() })]

    #[test]
    fn whatever_is_new_stays_hidden(markers in prop::collection::vec((0..8_usize, marker()), 1..6)) {
        let planted = |mut value: Value| {
            markers.iter().for_each(|(nth, (name, marker))| plant(&mut value, &mut { *nth }, name, marker));
            value.to_string()
        };
        for (_, body) in bodies() {
            let message = planted(object(&body));
            let shown = View::Text.message(&message[1..message.len() - 1]).unwrap_or_default();
            prop_assert!(!object(&shown).to_string().contains("secret"), "{shown}");
        }
        for stream in streams() {
            for chunk in stream.chunks.iter().filter_map(|chunk| serde_json::from_str(chunk).ok()).map(planted) {
                let shown = View::Text.chunk(stream.format, &chunk).unwrap_or_default();
                prop_assert!(!shown.contains("secret"), "{shown}");
            }
        }
    }
}

#[test]
fn a_guests_copy_still_keeps_a_converted_output_from_the_model() {
    let part = r#"{"type":"tool-find","state":"output-available","output":"RECORD","toolMetadata":{"modelOutput":"NOTE"}}"#;
    let body = format!(r#""role":"assistant","parts":[{part}],"metadata":{{}}"#);
    let copy = View::Messages.message(&body).unwrap();
    assert!(copy.contains("RECORD") && !copy.contains("NOTE"), "{copy}");
    let for_model = crate::reduce::converted::ConvertedTools::default().hide_outputs(copy.as_bytes());
    assert!(!String::from_utf8_lossy(&for_model).contains("RECORD"));
}
